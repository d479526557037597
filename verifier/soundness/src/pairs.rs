//! Enumerates the rewrites of a program, and their compositions.

use anabranch_lang::ir::{Head, Protocol, RelationKind, RoleId};
use anabranch_lang::print::print;
use anabranch_rewriter::plan::{Plan, Rewrite, Step, apply_rewrite, file};
use anabranch_rewriter::{Assumption, Cut, Moved, Naming, carry, cuts, split_message};
use anabranch_verifier::random::Rng;
use std::collections::BTreeSet;

/// A sequence of accepted rewrites, with its result.
#[derive(Clone, Debug)]
pub struct Rewriting {
    /// The rewrites.
    pub steps: Vec<Rewrite>,
    /// The result.
    pub protocol: Protocol,
    /// The result's text, by which duplicates are detected.
    pub text: String,
    /// The assumptions of the steps.
    pub assumptions: Vec<Assumption>,
    /// Which of the [`RELAXATIONS`] the steps needed.
    pub relaxations: BTreeSet<&'static str>,
}

/// The items that a step establishes only if it needs an exception to a precondition, or is a preparation or mechanism of its
/// own.
pub const RELAXATIONS: [&str; 13] = [
    "passive",
    "seed",
    "unconditional",
    "param",
    "constant",
    "switched",
    "one-answer",
    "cursor",
    "carried-key",
    "total",
    "timed-step",
    "redirect",
    "guard",
];

impl Rewriting {
    /// A program before any rewrite.
    pub fn none(base: &Protocol) -> Rewriting {
        let text = print(base);
        Rewriting {
            steps: Vec::new(),
            protocol: base.clone(),
            text,
            assumptions: Vec::new(),
            relaxations: BTreeSet::new(),
        }
    }

    /// Appends a step, if the rewriter accepts it.
    pub fn then(&self, step: Rewrite) -> Option<Rewriting> {
        let rewritten = apply_rewrite(&self.protocol, &step).ok()?;
        let text = print(&rewritten.protocol);
        let mut next = Rewriting { protocol: rewritten.protocol, text, ..self.clone() };
        next.steps.push(step);
        let items = rewritten.justification.established.iter().map(|evidence| evidence.item.name);
        next.relaxations.extend(items.filter(|item| RELAXATIONS.contains(item)));
        next.assumptions.extend(rewritten.justification.assumptions);
        Some(next)
    }

    /// Applies the same steps to another program.
    pub fn replay(&self, base: &Protocol) -> Option<Rewriting> {
        self.steps.iter().try_fold(Rewriting::none(base), |done, step| done.then(step.clone()))
    }

    /// The name of its row in the table.
    pub fn name(&self) -> String {
        match &self.steps[..] {
            [one] => one.name().into(),
            [Rewrite::Naming(_), second] => format!("naming, then {}", second.name()),
            many => format!("{} in a row", many.len()),
        }
    }

    /// The steps as a plan.
    pub fn plan(&self) -> String {
        let steps = self.steps.iter().map(|rewrite| Step { rewrite: rewrite.clone(), place: 0..0 });
        file::write(&Plan { name: "p".into(), steps: steps.collect(), ..Plan::default() })
    }
}

/// Every rewrite to attempt: all decouplings along all cuts of all roles; co-hashing, `carry` and partial partitioning
/// by every `u64` column of an input or table; every split of a message by guards; and naming of every message and response.
pub fn all(p: &Protocol) -> Vec<Rewrite> {
    let mut steps = Vec::new();
    for (i, role) in p.roles.iter().enumerate() {
        let id = RoleId(i as u32);
        for cut in cuts::cuts(p, &role.name) {
            let cut = Cut { general: true, ..cut };
            steps.extend(cuts::DECOUPLINGS.iter().map(|(name, ..)| Rewrite::Split(name, cut.clone())));
        }
        let mut keys = BTreeSet::new();
        for relation in p.relations.iter().filter(|r| r.role == Some(id)) {
            if matches!(relation.kind, RelationKind::Message | RelationKind::Request(_) | RelationKind::Table)
            {
                let numbers = relation.columns.iter().filter(|c| c.ty.0.to_string() == "u64");
                keys.extend(numbers.map(|c| c.name.clone()));
            }
        }
        for key in keys {
            let role = role.name.clone();
            let sequencer = format!("order{}", p.roles.len());
            steps.push(Rewrite::cohash(&role, &key));
            steps.push(carry::step(&role, &key, Default::default()));
            steps.push(Rewrite::Partial { role, key, sequencer });
        }
        steps.extend(split_message::candidates(p, id, |_| 1.0).into_iter().map(Rewrite::from));
    }
    steps.extend(namings(p));
    let in_blocks =
        p.rules.iter().filter(|rule| !anabranch_lang::strata::fallible_prefix_exprs(rule).is_empty());
    let heads =
        in_blocks.filter_map(|rule| Some((&p.role(rule.role).name, &p.relation(rule.head.relation()?).name)));
    let hoist = |(role, head): (&String, &String)| {
        Rewrite::hoist(role, vec![Moved { head: head.clone(), rule: None }])
    };
    steps.extend(heads.collect::<BTreeSet<_>>().into_iter().map(hoist));
    steps
}

/// The naming steps for each message and response: for all its rules together and, if there are several, for each rule.
pub fn namings(p: &Protocol) -> Vec<Rewrite> {
    let mut out = Vec::new();
    let leaves =
        |h: &Head| !matches!(h, Head::Now { .. } | Head::Next { .. } | Head::Delete { .. } | Head::Nothing);
    for (i, role) in p.roles.iter().enumerate() {
        let heads = p.rules_of(RoleId(i as u32)).filter(|(_, r)| leaves(&r.head));
        let mut counts = std::collections::BTreeMap::new();
        for rel in heads.filter_map(|(_, r)| r.head.relation()) {
            *counts.entry(p.relation(rel).name.clone()).or_insert(0usize) += 1;
        }
        for (head, rules) in counts {
            let event = format!("named{}", p.relations.len());
            let one = |rules: Vec<usize>| {
                let (role, head, event) = (role.name.clone(), head.clone(), event.clone());
                Rewrite::Naming(Naming { role, head, rules, event })
            };
            out.push(one(Vec::new()));
            if rules > 1 {
                out.extend((0..rules).map(|n| one(vec![n])));
            }
        }
    }
    out
}

/// The accepted rewritings of a program: each single rewrite, the splits that follow one naming step, and up to three
/// compositions of up to four steps. `asked` is called for every single rewrite, with whether it was accepted.
pub fn rewritings(base: &Protocol, dice: &mut Rng, asked: &mut dyn FnMut(&Rewrite, bool)) -> Vec<Rewriting> {
    let start = Rewriting::none(base);
    let mut found = Vec::new();
    for step in all(&start.protocol) {
        let accepted = start.then(step.clone());
        asked(&step, accepted.is_some());
        found.extend(accepted);
    }
    let single = found.len();
    let named: Vec<usize> =
        (0..single).filter(|i| matches!(found[*i].steps[0], Rewrite::Naming(_))).collect();
    if !named.is_empty() {
        // Naming prepares a split, so try to move the named head.
        let first = found[*dice.pick(&named)].clone();
        let Rewrite::Naming(naming) = &first.steps[0] else { unreachable!("filtered") };
        let moves = |step: &Rewrite| match step {
            Rewrite::Naming(_) | Rewrite::Cohash { .. } | Rewrite::Partial { .. } => false,
            Rewrite::Split(_, cut) => cut.heads.iter().any(|h| h.head == naming.head),
        };
        found.extend(all(&first.protocol).into_iter().filter(moves).filter_map(|step| first.then(step)));
    }
    for _ in 0..if single == 0 { 0 } else { 3 } {
        let first = found[dice.below(single)].clone();
        found.extend(composition(first, dice));
    }
    found
}

/// Appends random accepted rewrites, up to a total of four.
fn composition(first: Rewriting, dice: &mut Rng) -> Option<Rewriting> {
    let mut now = first;
    let most = dice.within(2, 4);
    while now.steps.len() < most {
        let mut more = all(&now.protocol);
        let mut next = None;
        while next.is_none() && !more.is_empty() {
            let step = more.swap_remove(dice.below(more.len()));
            // Naming changes no behaviour, so one such step is enough.
            next = if matches!(step, Rewrite::Naming(_)) { None } else { now.then(step) };
        }
        let Some(next) = next else { break };
        now = next;
    }
    (now.steps.len() > 1).then_some(now)
}
