//! Enumerates the candidate cuts of a role, and tries every decoupling on them.
//!
//! Candidates follow the role's dependencies, instead of covering all subsets of its rules. For each relation that
//! rules read, they are: the rules that depend on it, with and without its own rules, and the messages and responses
//! that it alone triggers. Each message by itself and each independent group of rules is a candidate too. That makes at
//! most four cuts per relation, in an order that depends only on the protocol.

use crate::analysis::{local_head, sides, walk};
use crate::cut::{Cut, Moved};
use crate::verdict::Outcome;
use anabranch_lang::fresh::Names;
use anabranch_lang::ir::{Head, Protocol, RelId, RoleId, RuleId};
use petgraph::unionfind::UnionFind;
use std::collections::{BTreeMap, BTreeSet};

/// A rewrite that splits a role in two. Plan files, `explain`, the plan search and the campaigns all use this type.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Decoupling {
    /// See [`mod@crate::independent`].
    Independent,
    /// See [`mod@crate::functional`].
    Functional,
    /// See [`mod@crate::monotone`].
    Monotone,
    /// See [`mod@crate::echo`].
    Echo,
    /// See [`mod@crate::in_order`].
    InOrder,
    /// See [`mod@crate::state_machine`].
    StateMachine,
    /// See [`mod@crate::asymmetric`].
    Asymmetric,
}

impl Decoupling {
    /// All decouplings, the cheapest to deploy first.
    pub const ALL: [Decoupling; 7] = [
        Decoupling::Independent,
        Decoupling::Functional,
        Decoupling::Monotone,
        Decoupling::Echo,
        Decoupling::InOrder,
        Decoupling::StateMachine,
        Decoupling::Asymmetric,
    ];

    /// The decoupling that plans call `name`.
    pub fn named(name: &str) -> Option<Decoupling> {
        Decoupling::ALL.into_iter().find(|decoupling| decoupling.name() == name)
    }

    /// Its name in plans and precondition items.
    pub fn name(self) -> &'static str {
        match self {
            Decoupling::Independent => crate::independent::NAME,
            Decoupling::Functional => crate::functional::NAME,
            Decoupling::Monotone => crate::monotone::NAME,
            Decoupling::Echo => crate::echo::NAME,
            Decoupling::InOrder => crate::in_order::NAME,
            Decoupling::StateMachine => crate::state_machine::NAME,
            Decoupling::Asymmetric => crate::asymmetric::NAME,
        }
    }

    /// Applies it to a cut, or refuses the cut.
    pub fn apply(self, p: &Protocol, cut: &Cut) -> Outcome {
        match self {
            Decoupling::Independent => crate::independent(p, cut),
            Decoupling::Functional => crate::functional(p, cut),
            Decoupling::Monotone => crate::monotone(p, cut),
            Decoupling::Echo => crate::echo(p, cut),
            Decoupling::InOrder => crate::in_order(p, cut),
            Decoupling::StateMachine => crate::state_machine(p, cut),
            Decoupling::Asymmetric => crate::asymmetric(p, cut),
        }
    }

    /// Whether responses then wait for an acknowledgement. Only the author of a plan may choose such a decoupling, and
    /// may also set [`Cut::general`].
    pub(crate) fn delays_responses(self) -> bool {
        self == Decoupling::Asymmetric
    }
}

/// A cut, with the verdict of each decoupling.
#[derive(Clone, Debug)]
pub struct Explained {
    /// The cut, with a generated name for the part.
    pub cut: Cut,
    /// By decoupling, in the order of [`Decoupling::ALL`].
    pub(crate) verdicts: Vec<(Decoupling, Outcome)>,
}

impl Explained {
    /// The first decoupling that accepts the cut.
    pub fn fires(&self) -> Option<(Decoupling, &crate::Rewritten)> {
        self.verdicts.iter().find_map(|(decoupling, outcome)| Some((*decoupling, outcome.as_ref().ok()?)))
    }
}

/// Tries every decoupling on each candidate cut of a role.
pub fn explain_role(p: &Protocol, role: &str) -> Vec<Explained> {
    let explain = |cut: Cut| {
        let verdicts = Decoupling::ALL.map(|decoupling| (decoupling, decoupling.apply(p, &cut))).to_vec();
        Explained { cut, verdicts }
    };
    cuts(p, role).into_iter().map(explain).collect()
}

/// The candidate cuts of a role; none if there is no such role.
pub fn cuts(p: &Protocol, role: &str) -> Vec<Cut> {
    let Some(id) = p.roles.iter().position(|r| r.name == role).map(|i| RoleId(i as u32)) else {
        return Vec::new();
    };
    let graph = Graph::of(p, id);
    let mut found: Vec<(String, BTreeSet<RuleId>)> = Vec::new();
    for rel in &graph.read {
        let name = p.relation(*rel).name.replace('.', "_");
        let reads: BTreeSet<RuleId> = graph.readers(*rel).collect();
        let leaves: BTreeSet<RuleId> =
            reads.iter().copied().filter(|id| graph.leaves.contains(id) && graph.driven(*id, *rel)).collect();
        found.push((name.clone(), leaves));
        found.push((name.clone(), graph.closed(reads.clone())));
        let own: BTreeSet<RuleId> = graph.writers(*rel).collect();
        if !own.is_empty() {
            found.push((name, graph.closed(reads.union(&own).copied().collect())));
        }
    }
    let mut heads: BTreeMap<RelId, BTreeSet<RuleId>> = BTreeMap::new();
    for id in &graph.leaves {
        heads.entry(graph.head(*id)).or_default().insert(*id);
    }
    found.extend(heads.into_iter().map(|(rel, rules)| (p.relation(rel).name.clone(), rules)));
    found.extend(graph.components().into_iter().map(|rules| {
        let first = rules
            .first()
            .map(|id| graph.head(*id))
            .map_or(String::new(), |r| p.relation(r).name.replace('.', "_"));
        (first, rules)
    }));

    // Static relations are copied and ghosts are not deployed, so neither counts as work.
    let statics = sides::statics(p);
    let idle =
        |head: &Head| head.relation().is_none_or(|rel| statics.contains(&rel) || p.relation(rel).ghost);
    let mut seen = BTreeSet::new();
    let mut out = Vec::new();
    for (name, rules) in found {
        let whole = graph.rules.iter().all(|id| rules.contains(id) || idle(&p.rules[id.index()].head));
        if rules.iter().all(|id| idle(&p.rules[id.index()].head)) || whole || !seen.insert(rules.clone()) {
            continue;
        }
        out.push((rules.len(), name, graph.moved(&rules)));
    }
    out.retain(|(.., heads)| !heads.is_empty());
    out.sort();
    let mut names = Names::of(p);
    let mut cuts = Vec::new();
    for (_, name, heads) in out {
        let part = names.declare(&format!("{role}_{name}"));
        cuts.push(Cut { role: role.to_string(), part, heads, general: true, force: false });
    }
    cuts
}

/// A role's rules and what they read.
struct Graph<'p> {
    p: &'p Protocol,
    rules: Vec<RuleId>,
    /// The relations that each rule reads, including those that its timers' rows read.
    reads: BTreeMap<RuleId, BTreeSet<RelId>>,
    /// All non-static relations that are read.
    read: BTreeSet<RelId>,
    /// Rules that send a message or a response.
    leaves: BTreeSet<RuleId>,
    readers: BTreeMap<RelId, Vec<RuleId>>,
    /// By relation. The writers of a state machine are listed under its `feed`.
    writers: BTreeMap<RelId, Vec<RuleId>>,
    /// The rules of each head, by the name that cuts use.
    heads: BTreeMap<&'p str, Vec<RuleId>>,
}

impl<'p> Graph<'p> {
    fn of(p: &'p Protocol, role: RoleId) -> Graph<'p> {
        let statics = sides::statics(p);
        let rules: Vec<RuleId> = p.rules_of(role).map(|(id, _)| id).collect();
        let mut reads = BTreeMap::new();
        let mut read = BTreeSet::new();
        for id in &rules {
            let mut rule_reads: BTreeSet<RelId> = walk::mentions(&p.rules[id.index()])
                .iter()
                .map(|m| m.rel)
                .filter(|r| !statics.contains(r))
                .collect();
            for timer in rule_reads.clone() {
                rule_reads.extend(
                    walk::timer_mentions(p, timer).iter().map(|m| m.rel).filter(|r| !statics.contains(r)),
                );
            }
            read.extend(rule_reads.iter().copied());
            reads.insert(*id, rule_reads);
        }
        let leaf = |id: &RuleId| {
            let rule = &p.rules[id.index()];
            local_head(p, rule).is_none() && rule.head != Head::Nothing
        };
        let leaves = rules.iter().copied().filter(leaf).collect();
        let (readers, writers, heads) = Default::default();
        let mut graph = Graph { p, rules, reads, read, leaves, readers, writers, heads };
        for (id, rule) in p.rules_of(role).filter(|(_, rule)| rule.head != Head::Nothing) {
            graph.reads[&id].iter().for_each(|rel| graph.readers.entry(*rel).or_default().push(id));
            if let Some(head) = local_head(p, rule) {
                graph.writers.entry(graph.bundle(head)).or_default().push(id);
            }
            graph.heads.entry(graph.name(id)).or_default().push(id);
        }
        graph
    }

    fn bundle(&self, rel: RelId) -> RelId {
        self.p.relation(rel).kind.machine().map_or(rel, |m| self.p.machines[m.index()].feed)
    }
    fn name(&self, id: RuleId) -> &'p str {
        self.p.relation(self.head(id)).name.split('.').next().unwrap_or_default()
    }

    fn head(&self, id: RuleId) -> RelId {
        let rule = &self.p.rules[id.index()];
        rule.head.relation().unwrap_or_else(|| self.p.role(rule.role).relation)
    }
    fn readers(&self, rel: RelId) -> impl Iterator<Item = RuleId> {
        self.readers.get(&rel).into_iter().flatten().copied()
    }
    /// The rules that write a relation or a state machine.
    fn writers(&self, rel: RelId) -> impl Iterator<Item = RuleId> {
        self.writers.get(&self.bundle(rel)).into_iter().flatten().copied()
    }
    /// Whether a relation is the only event of a rule.
    fn driven(&self, id: RuleId, rel: RelId) -> bool {
        let all = walk::mentions(&self.p.rules[id.index()]);
        let mut drivers = all.iter().filter(|m| m.drives(self.p)).map(|m| m.rel);
        drivers.all(|r| r == rel)
    }

    /// Adds all rules that depend on `start`, and all other rules with the same local heads.
    fn closed(&self, start: BTreeSet<RuleId>) -> BTreeSet<RuleId> {
        let (mut out, mut heads) = (BTreeSet::new(), BTreeSet::new());
        let mut todo: Vec<RuleId> = start.into_iter().collect();
        while let Some(id) = todo.pop() {
            if !out.insert(id) {
                continue;
            }
            let Some(head) = local_head(self.p, &self.p.rules[id.index()]) else { continue };
            if !heads.insert(head) {
                continue;
            }
            todo.extend(self.writers(head));
            let machine = self.p.machines.iter().find(|m| m.inputs().contains(&head));
            let outputs = machine.map_or_else(|| vec![head], |m| m.outputs().to_vec());
            todo.extend(outputs.into_iter().flat_map(|r| self.readers(r)));
        }
        out
    }

    /// The groups of rules that share no relation.
    fn components(&self) -> Vec<BTreeSet<RuleId>> {
        let mut joined = UnionFind::new(self.p.rules.len());
        let mut first_user = BTreeMap::new();
        for id in &self.rules {
            for rel in self.reads[id].iter().copied().chain(local_head(self.p, &self.p.rules[id.index()])) {
                joined.union(*first_user.entry(rel).or_insert(id.0), id.0);
            }
        }
        let mut groups: BTreeMap<u32, BTreeSet<RuleId>> = BTreeMap::new();
        for id in &self.rules {
            groups.entry(joined.find(id.0)).or_default().insert(*id);
        }
        let mut out = Vec::from_iter(groups.into_values());
        out.sort();
        if out.len() > 1 { out } else { Vec::new() }
    }

    /// The heads that name these rules. A rule gets an index only if other rules with its head stay.
    fn moved(&self, rules: &BTreeSet<RuleId>) -> Vec<Moved> {
        let named = rules.iter().filter(|id| self.p.rules[id.index()].head != Head::Nothing);
        let mut out = Vec::new();
        for head in named.map(|id| self.name(*id)).collect::<BTreeSet<_>>() {
            let all = &self.heads[head];
            let found: Vec<usize> = (0..all.len()).filter(|n| rules.contains(&all[*n])).collect();
            match found.len() == all.len() {
                true => out.push(Moved { head: head.into(), rule: None }),
                false => out.extend(found.into_iter().map(|n| Moved { head: head.into(), rule: Some(n) })),
            }
        }
        out
    }
}
