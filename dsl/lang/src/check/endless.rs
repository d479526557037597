//! Warns of macro-steps that visibly never end, such as `n(x + 1) <+ new n(x)`.
//!
//! Only unconditional rules are followed (one event, and otherwise only literals that always hold), so a reported cycle
//! runs forever once it starts. Cycles with a condition are left to the limit at run time.
//!
//! A deletion also loops if a rule without an event reinserts the row: `k(x) <= m(x); k(x) <- new k(x);`

use crate::components::components;
use crate::diag::Diagnostic;
use crate::ir::query::{is_fresh, vars};
use crate::ir::{
    Atom, Expr, Head, Indexed, Literal, Pattern, Protocol, RelId, RelationKind, Rule, RuleId, Version,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

struct Step {
    from: RelId,
    to: RelId,
    rule: RuleId,
    /// The head is written at the next tick.
    deferred: bool,
    /// The derived row may differ from the row that caused it.
    changes: bool,
    /// The derived row equals the row that caused it.
    same: bool,
    /// The rule deletes that row, which is then reinserted and becomes new again.
    deletes: bool,
}

/// Warns of each such cycle once, at the rule that crosses into the next tick.
pub fn check(p: &Protocol, errors: &mut Vec<Diagnostic>) {
    let p = &Indexed::new(p);
    let steps: Vec<Step> =
        p.rules.iter().enumerate().filter_map(|(i, r)| step(p, RuleId(i as u32), r)).collect();
    let steps = on_cycles(p, steps);
    within_tick(p, &steps, errors);
    let mut reported = BTreeSet::new();
    for first in steps.iter().filter(|s| s.deferred) {
        let Some(rest) = path(&steps, first.to, first.from) else { continue };
        let cycle: Vec<&Step> = std::iter::once(first).chain(rest).collect();
        // The deleted row must be the row that returns, and no table on the cycle may retain it.
        if first.deletes && cycle[1..].iter().any(|s| !s.same || p.relation(s.to).is_table()) {
            continue;
        }
        let all_transient =
            cycle.iter().all(|s| p.relation(s.from).is_event() || deleted_when_new(p, s.from));
        if !(all_transient || cycle.iter().any(|s| s.changes)) {
            continue;
        }
        let members: BTreeSet<RelId> = cycle.iter().map(|s| s.from).collect();
        if !reported.insert(members) {
            continue;
        }
        let name = &p.relation(first.to).name;
        let mut warning = Diagnostic::warning(
            "endless",
            p.rules[first.rule.index()].place.0,
            format!(
                "once begun, this never ends: every tick causes the next one through `{name}`, and nothing else is taken in between"
            ),
        );
        for step in cycle.iter().skip(1) {
            warning = warning.label(
                p.rules[step.rule.index()].place.0,
                format!("which leads to `{}`", p.relation(step.to).name),
            );
        }
        errors.push(warning.help("add a condition that ends it, or wait with a timer"));
    }
}

/// Keeps the steps that are on a cycle. Searching from the others would take quadratic time on a long chain.
fn on_cycles(p: &Protocol, mut steps: Vec<Step>) -> Vec<Step> {
    let mut needs = vec![Vec::new(); p.relations.len()];
    steps.iter().for_each(|step| needs[step.to.index()].push(step.from.index()));
    let mut component = vec![0; needs.len()];
    for (number, members) in components(&needs).into_iter().enumerate() {
        members.into_iter().for_each(|rel| component[rel] = number);
    }
    steps.retain(|step| component[step.from.index()] == component[step.to.index()]);
    steps
}

/// Whether each row of a table is deleted when it is new, so that it can become new again.
fn deleted_when_new(p: &Indexed<'_>, rel: RelId) -> bool {
    p.with_head(rel).any(|rule| match (&rule.head, &rule.body[..]) {
        (Head::Delete { rel: gone, args, forget: false }, [Literal::Atom(edge)]) => {
            let edged = *gone == rel && edge.rel == rel && edge.version == Version::New && !edge.negated;
            edged && whole(edge, args)
        }
        _ => false,
    })
}

/// Whether a deletion with `args` deletes the row that the atom `edge` matched.
fn whole(edge: &Atom, args: &[Option<Expr>]) -> bool {
    edge.args.len() == args.len()
        && edge.args.iter().zip(args).all(|(pattern, arg)| match (pattern, arg) {
            (_, None) => true,
            (Pattern::Var(v), Some(arg)) => arg.var.as_ref() == Some(&v.name),
            _ => false,
        })
}

fn step(p: &Indexed<'_>, id: RuleId, rule: &Rule) -> Option<Step> {
    let (to, args, deferred) = match &rule.head {
        Head::Now { rel, args } => (*rel, args, false),
        Head::Next { rel, args } => (*rel, args, true),
        Head::Delete { rel, args, forget: false } => return deletion(p, id, rule, *rel, args),
        _ => return None,
    };
    let mut from = None;
    let mut seen: Vec<String> = Vec::new();
    for literal in &rule.body {
        match literal {
            Literal::Atom(a) if a.negated || !a.args.iter().all(|pattern| is_fresh(pattern, &seen)) => {
                return None;
            }
            Literal::Atom(a) => {
                let relation = p.relation(a.rel);
                let always = matches!(relation.kind, RelationKind::Var(_) | RelationKind::MachineNext(_))
                    && a.version != Version::New;
                let stands = !deferred && a.version == Version::Now;
                if a.version == Version::New || relation.is_event() || stands {
                    if from.replace((a.rel, &a.args)).is_some() {
                        return None;
                    }
                } else if !always {
                    return None;
                }
                seen.extend(a.args.iter().flat_map(vars));
            }
            Literal::Let(pattern, _) if is_fresh(pattern, &seen) => seen.extend(vars(pattern)),
            _ => return None,
        }
    }
    let (from, patterns) = from?;
    let same = patterns.len() == args.len()
        && patterns
            .iter()
            .zip(args)
            .all(|(pattern, arg)| matches!(pattern, Pattern::Var(v) if arg.var.as_ref() == Some(&v.name)));
    // A cycle continues only if it passes on the row itself, or a different row each time. Halving, for example, ends
    // at 0.
    let changes = !same && args.iter().any(counts);
    Some(Step { from, to, rule: id, deferred, changes, same, deletes: false })
}

/// Whether an argument adds, subtracts or multiplies with a variable, as in `x + 1`.
fn counts(arg: &Expr) -> bool {
    use syn::{BinOp, Expr};
    let sum = |e: &Expr| matches!(e, Expr::Binary(e) if matches!(e.op, BinOp::Add(_) | BinOp::Sub(_) | BinOp::Mul(_)));
    !arg.vars.is_empty() && arg.tokens.expr().is_some_and(sum)
}

/// The step for a rule such as `k(x) <- new k(x)`, whose body holds again each time the row is reinserted.
fn deletion(p: &Indexed<'_>, id: RuleId, rule: &Rule, to: RelId, args: &[Option<Expr>]) -> Option<Step> {
    let stays = |rel: RelId| {
        let taken = |r: &Rule| matches!(r.head, Head::Delete { .. } | Head::Next { .. });
        let relation = p.relation(rel);
        matches!(relation.kind, RelationKind::Instances(_))
            || relation.is_table() && !p.with_head(rel).any(taken)
    };
    // Whether a literal stays true once it is true.
    let persists = |l: &Literal| match l {
        Literal::Atom(a) => !a.negated && a.version == Version::Now && stays(a.rel),
        Literal::If(e) | Literal::Let(_, e) | Literal::For(_, e) => e.holes.is_empty(),
        Literal::NewJoin(..) => false,
    };
    let returns = |r: &Rule| matches!(r.head, Head::Now { .. }) && r.body.iter().all(persists);
    let mut changing = rule.body.iter().filter(|l| !persists(l));
    let (Some(Literal::Atom(edge)), None) = (changing.next(), changing.next()) else { return None };
    let edged = crate::ir::summary::is_driver(p, edge) && whole(edge, args);
    let step =
        Step { from: edge.rel, to, rule: id, deferred: true, changes: true, same: true, deletes: true };
    (edged && p.with_head(to).any(returns)).then_some(step)
}

/// Warns of cycles such as `e(x + 1) <= e(x)`, whose fixpoint within one tick is infinite.
fn within_tick(p: &Protocol, steps: &[Step], errors: &mut Vec<Diagnostic>) {
    let now: Vec<&Step> = steps.iter().filter(|s| !s.deferred).collect();
    let mut reported = BTreeSet::new();
    for first in now.iter().filter(|s| s.changes) {
        let Some(rest) = path(steps, first.to, first.from) else { continue };
        let cycle: Vec<&Step> = std::iter::once(*first).chain(rest).collect();
        if cycle.iter().any(|s| s.deferred)
            || !reported.insert(cycle.iter().map(|s| s.from).collect::<BTreeSet<_>>())
        {
            continue;
        }
        let mut warning = Diagnostic::warning(
            "endless",
            p.rules[first.rule.index()].place.0,
            format!(
                "once begun, this never ends: every row of `{}` gives another one within the same tick",
                p.relation(first.to).name
            ),
        );
        for step in cycle.iter().skip(1) {
            warning = warning.label(
                p.rules[step.rule.index()].place.0,
                format!("which leads to `{}`", p.relation(step.to).name),
            );
        }
        errors.push(warning.help("add a condition that ends it"));
    }
}

fn path<'a>(steps: &'a [Step], from: RelId, to: RelId) -> Option<Vec<&'a Step>> {
    let mut came: BTreeMap<RelId, &'a Step> = BTreeMap::new();
    let mut queue = VecDeque::from([from]);
    while let Some(at) = queue.pop_front() {
        if at == to {
            break;
        }
        for step in steps.iter().filter(|s| s.from == at && !s.deletes) {
            if step.to != from && !came.contains_key(&step.to) {
                came.insert(step.to, step);
                queue.push_back(step.to);
            }
        }
    }
    let mut out = Vec::new();
    let mut at = to;
    while at != from {
        let step = came.get(&at)?;
        out.push(*step);
        at = step.from;
    }
    out.reverse();
    Some(out)
}
