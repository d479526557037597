//! Coverage of a protocol by runs, so that a campaign can report what it did not exercise.

use super::client::{Call, End};
use super::pace::longest_timer;
use super::tester::Tester;
use anabranch_core::node::NodeIndex;
use anabranch_lang::ir::{Literal, Pattern, Protocol, RelationKind, RoleId, Rule, RuleId};
use std::collections::{BTreeMap, BTreeSet};

/// Something that a campaign did not exercise.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Untried {
    /// What it is.
    pub kind: UntriedKind,
    /// A description for the report.
    pub text: String,
}

/// The kinds of [`Untried`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UntriedKind {
    /// A request that was never sent, or never got a response.
    Request,
    /// A property that was not tested in full.
    Property,
    /// A timer that waits longer than a run lasts.
    Timer,
    /// Links between two roles that carried no message.
    Link,
    /// A rule that the params switch off.
    DisabledRule,
    /// Anything else, such as a rule that never fired or a node that received nothing.
    Other,
}

impl UntriedKind {
    /// An entry of this kind.
    pub fn entry(self, text: impl Into<String>) -> Untried {
        Untried { kind: self, text: text.into() }
    }
}

/// The coverage of one or several runs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Coverage {
    /// By receiver and sender: whether a message or request was delivered. All clients count as one sender, after the
    /// nodes.
    met: Vec<bool>,
    /// By property, which of its atoms have matched some row.
    pub(super) matched: Vec<u64>,
    /// By request tag: the number of requests that got a response, and the number that did not.
    pub(super) requests: BTreeMap<u16, [u64; 2]>,
    /// Rules that fired in runs compared with the interpreter.
    pub(super) fired: BTreeSet<RuleId>,
    /// The number of runs compared with the interpreter.
    pub(super) watched: u64,
    /// Runs that ended in a speculative state, which properties did not see.
    pub(super) uncertain: u64,
    /// Runs in which properties saw no state after the faults.
    pub(super) never_certain: u64,
}

/// A role that a property reads `at` two different variables.
fn of_two_nodes(protocol: &Protocol, body: &[Literal]) -> Option<RoleId> {
    let mut first = BTreeMap::new();
    body.iter().find_map(|literal| {
        let Literal::Atom(atom) = literal else { return None };
        let (Some(Pattern::Var(at)), Some(role)) = (&atom.at, protocol.relation(atom.rel).role) else {
            return None;
        };
        (*first.entry(role).or_insert(&at.name) != &at.name).then_some(role)
    })
}

impl Coverage {
    pub(super) fn new(nodes: u32) -> Coverage {
        Coverage { met: vec![false; (nodes * (nodes + 1)) as usize], ..Coverage::default() }
    }

    /// Records a delivery from a node or client to a node.
    pub(super) fn passed(&mut self, nodes: u32, from: u32, to: u32) {
        self.met[(to * (nodes + 1) + from.min(nodes)) as usize] = true;
    }

    pub(super) fn called(&mut self, calls: &[Call]) {
        for call in calls {
            let ended = self.requests.entry(call.tag).or_default();
            ended[usize::from(!matches!(call.end, End::Ok(_)))] += 1;
        }
    }

    /// Adds the coverage of other runs with the same layout.
    pub fn merge(&mut self, other: &Coverage) {
        fn each<X: Copy + Default>(to: &mut Vec<X>, from: &[X], join: impl Fn(X, X) -> X) {
            to.resize(to.len().max(from.len()), X::default());
            to.iter_mut().zip(from).for_each(|(a, b)| *a = join(*a, *b));
        }
        each(&mut self.met, &other.met, |a, b| a | b);
        each(&mut self.matched, &other.matched, |a, b| a | b);
        for (tag, [ok, not]) in &other.requests {
            let ended = self.requests.entry(*tag).or_default();
            (ended[0], ended[1]) = (ended[0] + ok, ended[1] + not);
        }
        self.fired.extend(&other.fired);
        self.watched += other.watched;
        self.uncertain += other.uncertain;
        self.never_certain += other.never_certain;
    }

    /// Rules that should have fired in the compared runs, but did not. Ghost rules are exempt: a ghost may record only
    /// forbidden events.
    pub(super) fn unfired_rules<'a>(&'a self, tester: &'a Tester) -> impl Iterator<Item = (usize, &'a Rule)> {
        let unfired_rules = |(i, rule): &(usize, &Rule)| {
            self.watched > 0
                && rule.head.relation().is_some_and(|rel| !tester.ir().relation(rel).ghost)
                && !self.fired.contains(&RuleId(*i as u32))
                && !tester.properties().is_switched_off(rule)
        };
        tester.ir().rules.iter().enumerate().filter(unfired_rules)
    }

    /// Describes the properties that read rows which never existed, in two lists:
    /// 1. Vacuous `never` properties: none of their atoms ever matched.
    /// 2. `never` properties of which only some atoms matched, and `eventually` properties. Here the missing rows may
    ///    be exactly what the property forbids.
    pub(crate) fn unexercised_properties(&self, tester: &Tester) -> [Vec<String>; 2] {
        let properties = tester.properties();
        let mut out = [Vec::new(), Vec::new()];
        for i in 0..properties.len() {
            let Some(name) = properties.needs_rows(i) else { continue };
            let matched = self.matched.get(i).copied().unwrap_or(0);
            let missing = properties.unmatched_atoms(i, matched);
            if !missing.is_empty() {
                let all: Vec<String> = missing.iter().map(|r| format!("`{r}`")).collect();
                out[usize::from(!properties.is_untested(i, matched))]
                    .push(format!("`{name}` reads {}: no such row ever existed", all.join(" and ")));
            }
        }
        out
    }

    /// Describes, in one sentence each, the requests, nodes, links and rules that were never exercised.
    pub fn missing(&self, tester: &Tester) -> Vec<Untried> {
        let mut out = Vec::new();
        for request in &tester.protocol.requests {
            match self.requests.get(&request.tag) {
                None => {
                    out.push(UntriedKind::Request.entry(format!("`{}` was never requested", request.name)))
                }
                Some([0, n]) => out.push(UntriedKind::Request.entry(format!(
                    "`{}` was never answered: {n} refused, lost or still pending",
                    request.name
                ))),
                Some(_) => {}
            }
        }
        for property in &tester.ir().invariants {
            let is_alone = |role: &RoleId| tester.layout.roles[role.index()].instances == 1;
            if let Some(role) = of_two_nodes(tester.ir(), &property.body).filter(is_alone) {
                let (name, role) = (&property.name, &tester.ir().role(role).name);
                out.push(UntriedKind::Property.entry(format!(
                    "`{name}` compares two instances of `{role}`, but there is only one (use `--nodes {role}=3`)"
                )));
            }
        }
        let most = tester.pace.most();
        if let Some((delay, name)) =
            longest_timer(tester.ir(), &tester.params).filter(|(delay, _)| *delay > most)
        {
            out.push(UntriedKind::Timer.entry(format!(
                "`{name}` waits {delay:?}, but a faster timer limits waits in a run to about {most:.0?}: shorten it for some seeds with `--param`"
            )));
        }
        if self.uncertain > 0 && !tester.properties().is_empty() {
            out.push(UntriedKind::Other.entry(format!(
                "properties at the end of {} runs, in which some node's state was still speculative",
                self.uncertain
            )));
        }
        self.unused_links(tester, &mut out);
        for (i, rule) in self.unfired_rules(tester) {
            let text = anabranch_lang::print::rule_text(tester.ir(), rule);
            let (place, runs) = (tester.place(i), self.watched);
            out.push(
                UntriedKind::Other
                    .entry(format!("the rule at {place}, in the {runs} runs with rule coverage: {text}")),
            );
        }
        out
    }

    /// Reports nodes that received nothing, and unused links between two roles whose other instances did communicate.
    fn unused_links(&self, tester: &Tester, out: &mut Vec<Untried>) {
        let (layout, infos) = (&tester.layout, tester.protocol.role_infos);
        let nodes = layout.nodes();
        let met =
            |from: u32, to: u32| self.met.get((to * (nodes + 1) + from) as usize).copied().unwrap_or(false);
        // Links are grouped by their two roles, and by whether they stay within an instance. All clients count as one.
        type Place = Option<(u16, u32)>;
        let place = |node: u32| -> Place {
            layout.position(NodeIndex(node)).map(|position| (position.role, position.instance))
        };
        let whole = |(role, instance): (u16, u32)| (infos[usize::from(role)].whole.unwrap_or(role), instance);
        let takes = |node: u32| {
            let mut own = tester
                .ir()
                .relations
                .iter()
                .filter(|r| r.role.map(|role| role.0 as u16) == place(node).map(|p| p.0));
            own.any(|r| matches!(r.kind, RelationKind::Message | RelationKind::Request(_)))
        };
        type Kind = (Option<u16>, Option<u16>, bool);
        type Links = BTreeMap<(Place, Place), bool>;
        let mut kinds: BTreeMap<Kind, Links> = BTreeMap::new();
        for to in 0..nodes {
            if takes(to) && !(0..=nodes).any(|from| met(from, to)) {
                let name = tester.shapes.place(layout, to);
                out.push(
                    UntriedKind::Other
                        .entry(format!("{name} never took part: no message or request reached it")),
                );
            }
            for from in (0..=nodes).filter(|from| *from != to) {
                let (here, there) = (place(from), place(to));
                let within = here.map(whole) == there.map(whole);
                let kind = (here.map(|p| p.0), there.map(|p| p.0), within);
                *kinds.entry(kind).or_default().entry((here, there)).or_default() |= met(from, to);
            }
        }
        let name = |place: &Place| match place {
            Some((role, instance)) => format!("{}.{instance}", tester.shapes.roles()[usize::from(*role)]),
            None => "clients".to_string(),
        };
        for links in kinds.into_values().filter(|links| links.values().any(|met| *met)) {
            let unused = links.iter().filter(|(_, met)| !**met).map(|((from, to), _)| (name(from), name(to)));
            let unused: Vec<String> = unused.map(|(from, to)| format!("{from} to {to}")).collect();
            if !unused.is_empty() {
                let more =
                    if unused.len() > 4 { format!(" and {} more", unused.len() - 4) } else { String::new() };
                let some = unused[..unused.len().min(4)].join(", ");
                let alike =
                    links.iter().all(|((from, to), met)| *met == (from.map(|p| p.1) == to.map(|p| p.1)));
                let why = if alike && links.len() > unused.len() + 1 {
                    ". The same key may choose both sender and receiver: give the two roles different numbers of instances (`--nodes`)"
                } else {
                    ""
                };
                out.push(UntriedKind::Link.entry(format!(
                    "no message went from {some}{more}, although other instances communicated{why}"
                )));
            }
        }
    }
}
