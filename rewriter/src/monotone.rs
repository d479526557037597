//! Monotone decoupling: the downstream part only accumulates the crossing facts.
//!
//! **Precondition**, in addition to the obligations of every cut ([`crate::obligations`]): the remaining part is
//! independent of the new part, and every rule of the cone is of one of these kinds:
//!
//! | kind | body | head |
//! |---|---|---|
//! | map | as in [`crate::functional()`] | likewise |
//! | store | one fact that crosses or derives from a crossing fact | a table that only grows |
//! | join | positive atoms over state that only grows; thresholds on counts | a table that only grows, or a view |
//! | edge | only `new r`, where a join could read `r` | an event, message or response; a table that only grows |
//! | timer | one timer whose rows only grow, and relations of the part outside the cone | anything |
//! | forgetting | as in [`crate::analysis::forget`], or a `forget` rule with one crossing event | |
//!
//! | item | requires |
//! |---|---|
//! | `independent` | the remaining part reads nothing that the new part derives |
//! | `own-event` | no rule of the cone joins one of the part's own events with crossing state: the event could overtake its cause |
//! | `one-atom`, `pure`, `head` | as in the functional rewrite, for maps, stores and edges |
//! | `edge-alone` | an edge is not joined with other state, since facts may be reordered |
//! | `negation`, `lookup`, `old`, `aggregate` | no rule reads the absence or the exact contents of crossing state |
//! | `replaces`, `forgets` | no relation that is read loses or replaces rows, except by harmless deletions |
//! | `ceiling`, `exported-count`, `exported-lattice` | counts and lattices are only tested against thresholds; their values are not exported |
//! | `timer` | of the cone, a timer's rule reads only the rows that fired |
//! | `machine` | crossing facts feed no state machine |
//!
//! **Mechanism.** Events cross, as do edges, which are evaluated upstream. State crosses as insertions, which the part
//! stores. Each fact crosses once: a duplicate that arrived after its row was deleted would restore the row, and a
//! timer would see it.
//!
//! **Argument.** Let the original run the remaining part's ticks, and take the new part's own inputs and timer firings,
//! at the same times as the rewritten protocol. The original sees crossing facts immediately, and everything outside
//! the cone evolves identically. Facts of the cone appear in the original no later than in the part, and never vanish.
//! So each edge fires once in both, and no later in the original. A timer's row fires in the original exactly when it
//! fires in the part, which is possible because the row is already there.
//!
//! The language lets `forget` rules see their event late, so the delay is allowed. But a relation that they delete from
//! does not count as only growing.

use crate::analysis::accumulate::{Growth, Monotonicity};
use crate::analysis::forget::{Forgetting, Spent, forgetting};
use crate::analysis::rust::may_stop;
use crate::analysis::walk::Form;
use crate::analysis::{Cone, CrossingKind, Sides, Violation, cone, maps, sides, walk};
use crate::cut::Cut;
use crate::decouple::{Carries, Established, Method};
use crate::functional;
use crate::verdict::Outcome;
use anabranch_lang::ir::{Head, Literal, Protocol, RelId, RelationKind, RuleId, Version};
use anabranch_lang::keys::{Keys, Span};
use std::collections::BTreeMap;

/// The rewrite's name in precondition items.
pub(crate) const NAME: &str = "monotone";

const METHOD: Method = Method { name: NAME, carries: Carries::Facts { once: true }, check_precondition };

/// Splits off a part that accumulates the crossing facts.
pub fn monotone(p: &Protocol, cut: &Cut) -> Outcome {
    METHOD.split(p, cut)
}

fn check_precondition(s: &Sides<'_>, cone: &Cone, _: &Cut) -> Result<Established, Violation> {
    let forgetting = forgetting(s, &cone.relations);
    let mut growing = Monotonicity::new(s);
    growing.harmless = forgetting.rules.clone();
    growing.answers = forgetting.answers.clone();
    growing.because = forgetting.against.clone();
    let mut kinds: BTreeMap<&'static str, Vec<RuleId>> = BTreeMap::new();
    for id in &cone.rules {
        kinds.entry(kind(s, cone, &forgetting, &mut growing, *id)?).or_default().push(*id);
    }
    for id in &cone.timed {
        timed(s, cone, &mut growing, *id)?;
        kinds.entry("timer").or_default().push(*id);
    }
    for c in s.crossings.iter().filter(|c| c.kind == CrossingKind::Level) {
        level(s, &mut growing, c.rel)
            .map_err(|why| why.label(c.place, "it crosses the split as state, because it is read here"))?;
    }
    machines(s, cone)?;
    let pure = cone.rules.iter().chain(&cone.timed).copied().collect();
    let mut established =
        Established { pure, assumptions: forgetting.assumptions.clone(), ..Established::default() };
    for (kind, rules) in kinds {
        established.record(
            kind,
            format!("rules of this kind that depend on crossing facts: {}", rules.len()),
            &rules,
        );
    }
    Ok(established)
}

/// Checks that state can cross as insertions: it starts empty, and only gains rows.
pub(crate) fn level(s: &Sides<'_>, growing: &mut Monotonicity<'_, '_>, rel: RelId) -> Result<(), Violation> {
    match growing.relation(rel)? {
        Growth::Rows if s.relation(rel).kind == RelationKind::View && sides::given(s.p).contains(&rel) => {
            let message = format!(
                "`{}` may have initial rows, which are never `new` and would not cross the split",
                s.name(rel)
            );
            Err(Violation::new("start", s.relation(rel).place, message)
                .here("one of its rules reads only instances and variables")
                .help("move the view, and send its inputs across the split"))
        }
        Growth::Rows => Ok(()),
        Growth::Count => Err(Violation::new(
            "exported-count",
            s.relation(rel).place,
            format!("`{}` takes intermediate values that the original skips", s.name(rel)),
        )
        .here("a count crosses the split")
        .help("test the threshold where the count is computed, and send the result across the split")),
    }
}

/// The kind of a rule of the cone, as in the table in the module documentation.
type Kind = &'static str;

fn kind(
    s: &Sides<'_>,
    cone: &Cone,
    forgetting: &Forgetting,
    growing: &mut Monotonicity<'_, '_>,
    id: RuleId,
) -> Result<Kind, Violation> {
    let rule = s.rule(id);
    if let Head::Delete { forget, .. } = &rule.head {
        if *forget {
            return forgets(s, cone, growing, id).map(|()| "forget");
        }
        return match forgetting.against.get(&id) {
            Some(why) => Err(why.clone()),
            None if forgetting.rules.contains(&id) => Ok("forgetting"),
            None => Err(Violation::new(
                "forgets",
                rule.place,
                "a fact that crosses the split makes this delete the part's own rows",
            )
            .here("deleted at a different time than in the original")
            .help("a `forget` rule may run late; other rules may delete only spent or answered rows")),
        };
    }
    if crate::analysis::local_head(s.p, rule).is_some_and(|h| forgetting.answers.contains(&h)) {
        return Ok("answer");
    }
    let reads = s.reads(id);
    let drivers: Vec<_> = reads.iter().filter(|m| m.drives(s.p)).collect();
    if drivers.is_empty() {
        return join(s, growing, id).map(|()| "join");
    }
    // An edge that the part evaluates on its own state or copies: `new r`, or a join that does not cross as a whole.
    let edge = |m: &&&walk::Mention<'_>| !s.relation(m.rel).is_event() && !crosses_as_event(s, id, m);
    if drivers.iter().all(|m| edge(&m)) {
        return edged(s, growing, id);
    }
    if let Some(m) = drivers.iter().find(|m| !cone.relations.contains(&m.rel)) {
        let with = reads.iter().find(|r| cone.relations.contains(&r.rel)).map_or(rule.place, |r| r.place);
        return Err(Violation::new(
            "own-event",
            with,
            "one of the part's own events may overtake the crossing fact that caused it",
        )
        .here("this crosses the split, or depends on a fact that does")
        .label(m.place, format!("`{}` reaches the part directly", s.name(m.rel)))
        .help("receive the event in the part that stays, and join there; or make the event an echo of the crossing fact"));
    }
    stored(s, forgetting, growing, id)
}

/// Whether `new ..` is evaluated upstream.
fn crosses_as_event(s: &Sides<'_>, id: RuleId, m: &walk::Mention<'_>) -> bool {
    let side = s.rules[&id];
    if s.side(m.rel) == Some(side) {
        return false;
    }
    match m.form {
        Form::Atom { joined: true, .. } => s.rule(id).body.iter().any(|l| {
            s.crossing_join(l, side)
                .is_some_and(|_| walk::body_mentions(std::slice::from_ref(l)).iter().any(|i| i.rel == m.rel))
        }),
        Form::Atom { version: Version::New, .. } => true,
        _ => false,
    }
}

/// Checks a rule that maps or stores one fact.
fn stored(
    s: &Sides<'_>,
    forgetting: &Forgetting,
    growing: &mut Monotonicity<'_, '_>,
    id: RuleId,
) -> Result<Kind, Violation> {
    let rule = s.rule(id);
    let table = match &rule.head {
        Head::Now { rel, .. } | Head::Next { rel, .. } if s.relation(*rel).is_table() => *rel,
        Head::Now { rel, .. } if s.relation(*rel).kind.is_machine_input() => {
            return Err(machine(s, id));
        }
        _ => return functional::map(s, id).map(|()| "map"),
    };
    growing
        .relation(table)
        .map_err(|why| why.label(rule.place, "this rule stores facts that cross the split"))?;
    // A storing rule may skip rows that are already spent.
    let spent = |l: &Literal| match (l, forgetting.spent.get(&table)) {
        (Literal::Atom(a), Some(spent)) if a.negated && a.rel == spent.by && a.version == Version::Now => {
            let args = anabranch_lang::ir::query::head_exprs(&rule.head);
            spent.key.iter().zip(&spent.by_key).all(|(k, b)| {
                matches!((&args[*k].var, &a.args[*b]), (Some(v), anabranch_lang::ir::Pattern::Var(w)) if *v == w.name)
            }) && a.args.len() == spent.by_key.len()
        }
        _ => false,
    };
    if rule.body.iter().any(spent) && !walk::exprs(rule).into_iter().any(may_stop) {
        let mut bare = s.p.clone();
        bare.rules[id.index()].body.retain(|l| !spent(l));
        // A row that it skips may overtake the others, and must then be harmless.
        let Spent { is_order_sensitive, key, .. } = &forgetting.spent[&table];
        if !is_order_sensitive || Keys::of(&bare).keyed(table, key, Span::Incarnation) {
            let sides = Sides { p: &bare, ..s.clone() };
            maps::source(&sides, id).map_err(|why| why.label(rule.place, "in this rule"))?;
            return Ok("store");
        }
    }
    maps::source(s, id)?;
    Ok("store")
}

fn join(s: &Sides<'_>, growing: &mut Monotonicity<'_, '_>, id: RuleId) -> Result<(), Violation> {
    let rule = s.rule(id);
    maps_only_counts(s, id)?;
    if walk::aggregates(rule) && rule.head.relation().is_some_and(|head| s.relation(head).is_table()) {
        return Err(Violation::new("aggregate", rule.place, "a table would keep values that the original skips")
            .here("aggregated over what has arrived so far")
            .help("count in a view, and store only that a threshold was reached; or write each value into a `Max` or `Min`"));
    }
    growing.rule(id)?;
    if let Head::Now { rel, .. } = &rule.head {
        growing
            .relation(*rel)
            .map_err(|why| why.label(rule.place, "this rule stores facts that cross the split"))?;
    }
    Ok(())
}

/// A rule that is re-evaluated may neither generate values nor read the clock.
fn maps_only_counts(s: &Sides<'_>, id: RuleId) -> Result<(), Violation> {
    if walk::aggregates(s.rule(id)) { Ok(()) } else { maps::pure(s, id) }
}

fn edged(s: &Sides<'_>, growing: &mut Monotonicity<'_, '_>, id: RuleId) -> Result<Kind, Violation> {
    let rule = s.rule(id);
    maps::pure(s, id)?;
    let mut driven = false;
    for literal in &rule.body {
        let inside: Vec<_> = walk::body_mentions(std::slice::from_ref(literal))
            .into_iter()
            .filter(|m| !s.is_static(m.rel))
            .collect();
        let Some(first) = inside.first() else { continue };
        let drives = matches!(literal, Literal::NewJoin(..)) || first.drives(s.p);
        if !drives || driven {
            let item = match first.form {
                Form::Atom { negated: true, .. } => "negation",
                Form::Lookup => "lookup",
                _ => "edge-alone",
            };
            return Err(Violation::new(
                item,
                first.place,
                format!("this happens once, and `{}` may arrive later", s.name(first.rel)),
            )
            .here("read together with the `new` atom")
            .label(rule.place, "in this rule")
            .help("name the join: `view both(..) <= ..`, and trigger the rule with `new both(..)`, or use `new (.., ..)`"));
        }
        driven = true;
    }
    if let Some(m) = walk::mentions(rule)
        .into_iter()
        .skip(walk::body_mentions(&rule.body).len())
        .find(|m| !s.is_static(m.rel))
    {
        return Err(Violation::new(
            "lookup",
            m.place,
            format!("`{}` may arrive after this rule has fired", s.name(m.rel)),
        )
        .here("looked up here")
        .help("name the join as a view, and trigger the rule with `new` of that view"));
    }
    growing.body(id, &rule.body)?;
    growing.edge(id, &rule.body)?;
    match &rule.head {
        Head::Now { rel, .. } | Head::Next { rel, .. } if s.relation(*rel).is_table() => {
            growing.relation(*rel)?;
            Ok("edge")
        }
        Head::Now { rel, .. } if s.relation(*rel).kind.is_machine_input() => Err(machine(s, id)),
        _ => {
            functional::leaves(s, id)?;
            Ok("edge")
        }
    }
}

fn forgets(
    s: &Sides<'_>,
    cone: &Cone,
    growing: &mut Monotonicity<'_, '_>,
    id: RuleId,
) -> Result<(), Violation> {
    cone::forgets_early(s, cone, id, "negation")?;
    let rule = s.rule(id);
    let mut event = None;
    for m in s.reads(id).into_iter().filter(|m| cone.relations.contains(&m.rel)) {
        if m.drives(s.p) && !matches!(m.form, Form::Atom { joined: true, .. }) {
            if event.is_some() {
                return Err(Violation::new(
                    "one-atom",
                    m.place,
                    "two events that cross the split may come from different ticks",
                )
                .here("a second one")
                .label(rule.place, "in this rule")
                .help("join them in the part that sends them"));
            }
            // An edge that the part evaluates itself may be of a value that the original skips.
            if let Some(atom) =
                m.atom.filter(|_| !s.relation(m.rel).is_event() && !crosses_as_event(s, id, &m))
            {
                growing.atom(rule, atom, &rule.body)?;
                growing.edge(id, &rule.body)?;
            }
            event = Some(m);
        } else {
            let Some(atom) = m.atom else { return growing.rule(id) };
            growing
                .atom(rule, atom, &rule.body)
                .map_err(|why| why.label(m.place, "read by a `forget` rule"))?;
        }
    }
    match event {
        Some(_) => Ok(()),
        None => Err(Violation::new(
            "own-event",
            rule.place,
            "state that crosses the split may arrive too late for this `forget`",
        )
        .here("this rule is triggered by one of the part's own events")
        .help("trigger it with the fact that crosses the split")),
    }
}

fn timed(
    s: &Sides<'_>,
    cone: &Cone,
    growing: &mut Monotonicity<'_, '_>,
    id: RuleId,
) -> Result<(), Violation> {
    let rule = s.rule(id);
    let timer = cone::timer_of(s, id).expect("a timer's rule has a timer");
    let RelationKind::Timer(rows) = &s.relation(timer).kind else { unreachable!("a timer") };
    growing
        .rows(timer, &rows.rows)
        .map_err(|why| why.label(s.relation(timer).place, "the rows of this timer"))?;
    for m in s.reads(id) {
        if m.rel == timer || !cone.relations.contains(&m.rel) {
            continue;
        }
        return Err(Violation::new(
            "timer",
            m.place,
            format!("`{}` may hold less here than in the original when the timer fires", s.name(m.rel)),
        )
        .here("read together with the timer")
        .label(rule.place, "in this rule")
        .help("give the timer the columns that the rule needs"));
    }
    if let Some(head) = crate::analysis::local_head(s.p, rule)
        && cone.relations.contains(&head)
    {
        growing.relation(head).map_err(|why| why.label(rule.place, "a timer writes it"))?;
    }
    Ok(())
}

fn machine(s: &Sides<'_>, id: RuleId) -> Violation {
    Violation::new(
        "machine",
        s.rule(id).place,
        "the output of a state machine would depend on which crossing facts have arrived",
    )
    .here("fed here")
    .help("keep the state machine with the rules that feed it, or use the state-machine rewrite")
}

fn machines(s: &Sides<'_>, cone: &Cone) -> Result<(), Violation> {
    for id in &cone.rules {
        if s.rule(*id).head.relation().is_some_and(|h| s.relation(h).kind.is_machine_input()) {
            return Err(machine(s, *id));
        }
    }
    Ok(())
}
