//! In-order decoupling: the part is an executor that reads a growing relation through a cursor.
//!
//! ```text
//! view runnable(seq, op) <= done(seq), committed(seq, op);     // `committed` crosses the split
//! on new runnable(seq, op) { done(seq + 1) <+;  result(seq, op) @ client <~; }
//! ```
//!
//! **Precondition**, in addition to the obligations of every cut ([`crate::obligations`]):
//!
//! | item | requires |
//! |---|---|
//! | `entries` | one relation crosses, as state; its rows only accumulate |
//! | `cursor` | one view of the part reads it, joined with a `var` of the part, and has the shared columns in its head |
//! | `one-entry` | these columns are a key of the crossing relation for the whole incarnation |
//! | `steps` | the part has no inputs and no alarm, and every effect is triggered by `new` of that view within the same tick |
//! | `volatile` | neither the crossing relation nor the part's state survives a crash |
//!
//! **Mechanism.** Each row crosses once, in any order, into a table of the part.
//!
//! **Argument.** The part reads only the entry at its cursor. While that entry is absent, no rule fires and the part's state
//! stays as it is. Once the entry is present it never changes. So the part takes the same sequence of steps as the
//! original, each no earlier, and sends the same messages and responses. The original may deliver these as late. The
//! parts share fate, so a crash loses the entries in flight together with the state at both ends; in the original it
//! loses the outputs of the corresponding steps.

use crate::analysis::accumulate::Monotonicity;
use crate::analysis::walk::{self, Form};
use crate::analysis::{Cone, CrossingKind, Side, Sides, Violation};
use crate::cut::Cut;
use crate::decouple::{Carries, Established, Method};
use crate::verdict::Outcome;
use anabranch_lang::ir::{Atom, Head, Literal, Pattern, Protocol, RelId, RelationKind, RuleId, Version};
use anabranch_lang::keys::{Keys, Span};

/// The rewrite's name in precondition items and plans.
pub(crate) const NAME: &str = "in_order";

const METHOD: Method = Method { name: NAME, carries: Carries::Facts { once: true }, check_precondition };

/// Splits off a part that executes the rows of a relation in the order of a cursor.
pub fn in_order(p: &Protocol, cut: &Cut) -> Outcome {
    METHOD.split(p, cut)
}

/// The view that joins the cursor with the entries.
struct Gate {
    view: RelId,
    /// The view's columns that hold the cursor.
    cursor: Vec<usize>,
}

fn check_precondition(s: &Sides<'_>, _: &Cone, _: &Cut) -> Result<Established, Violation> {
    let (entries, reader) = entries(s)?;
    let gate = gate(s, entries, reader)?;
    let rules: Vec<RuleId> = s.rules_on(Side::Moves).collect();
    rules.iter().try_for_each(|id| step(s, &gate, *id))?;
    if let Some(alarm) = crate::analysis::units::alarm(s) {
        return Err(Violation::new("steps", alarm, "the part might raise this while it waits for an entry")
            .here("the original takes several steps in one macro-step")
            .help("keep alarms, and the state that they read, in the part that stays"));
    }
    volatile(s, entries)?;
    let (entries, view) = (s.name(entries), s.name(gate.view));
    let mut established = Established { pure: rules.clone(), ..Established::default() };
    established.record(
        "cursor",
        format!("the part reads `{entries}` only at its cursor, where it has one row"),
        &[reader],
    );
    established.record("steps", format!("all effects of the part follow from `new {view}`"), &rules);
    Ok(established)
}

/// The relation that crosses, and the only rule of the part that reads it.
fn entries(s: &Sides<'_>) -> Result<(RelId, RuleId), Violation> {
    let refuse = |place| {
        Violation::new(
            "entries",
            place,
            "an in-order executor reads one relation of the other part, as state",
        )
        .help("join the cursor with a single table or view that has everything that a step needs")
    };
    let [crossing] = &s.crossings[..] else {
        return Err(refuse(s.crossings.last().map_or(s.p.role(s.role).place, |c| c.place)));
    };
    let merges = s.relation(crossing.rel).columns.iter().any(|column| column.lattice.is_some());
    let readers = Vec::from_iter(crossing.rules.iter().copied());
    let (&[reader], CrossingKind::Level, false) = (&readers[..], &crossing.kind, merges) else {
        return Err(refuse(crossing.place));
    };
    crate::monotone::level(s, &mut Monotonicity::new(s), crossing.rel).map_err(|why| why.under("entries"))?;
    Ok((crossing.rel, reader))
}

fn gate(s: &Sides<'_>, entries: RelId, reader: RuleId) -> Result<Gate, Violation> {
    let rule = s.rule(reader);
    let refuse = || {
        let message = format!("`{}` is not read through a cursor", s.name(entries));
        Violation::new("cursor", rule.place, message).here("this may see rows in any order").help(
            "read it in one view, joined with a `var` that holds the next position, and keep that position in the view",
        )
    };
    let Head::Now { rel: view, args } = &rule.head else { return Err(refuse()) };
    let atoms = || {
        rule.body.iter().filter_map(|literal| match literal {
            Literal::Atom(atom) if !atom.negated && atom.version == Version::Now => Some(atom),
            _ => None,
        })
    };
    let is_cursor = |atom: &&Atom| {
        let relation = s.relation(atom.rel);
        matches!(relation.kind, RelationKind::Var(_))
            && s.side(atom.rel) == Some(Side::Moves)
            && relation.columns.iter().all(|column| column.lattice.is_none())
    };
    let positions: Vec<&str> =
        atoms().filter(is_cursor).flat_map(|atom| &atom.args).filter_map(variable).collect();
    let is_plain_view = s.relation(*view).kind == RelationKind::View
        && walk::writers(s.p, *view) == [reader]
        && !walk::aggregates(rule)
        && s.reads(reader).iter().filter(|m| m.rel == entries).count() == 1;
    let entry = atoms().find(|atom| atom.rel == entries).filter(|_| is_plain_view).ok_or_else(refuse)?;
    let at_cursor = |(column, pattern)| Some((column, variable(pattern).filter(|v| positions.contains(v))?));
    let (key, names): (Vec<usize>, Vec<&str>) = entry.args.iter().enumerate().filter_map(at_cursor).unzip();
    let in_head = |name: &&str| args.iter().position(|e| e.var.as_deref() == Some(*name));
    let cursor: Option<Vec<usize>> = names.iter().map(in_head).collect();
    let cursor = cursor.filter(|cursor| !cursor.is_empty()).ok_or_else(refuse)?;
    if !Keys::of(s.p).keyed(entries, &key, Span::Incarnation) {
        let message = format!("`{}` may have two rows for one `{}`", s.name(entries), names.join("`, `"));
        return Err(Violation::new("one-entry", entry.place, message)
            .here("the part would execute whichever arrives first")
            .help(
                "derive it from a table that has these columns as its key, and whose rows are never replaced",
            ));
    }
    Ok(Gate { view: *view, cursor })
}

fn variable(pattern: &Pattern) -> Option<&str> {
    match pattern {
        Pattern::Var(v) => Some(&v.name),
        _ => None,
    }
}

/// Checks that a rule of the part is a view, or runs in the tick of a step. No rule may notice ticks between two steps.
fn step(s: &Sides<'_>, gate: &Gate, id: RuleId) -> Result<(), Violation> {
    let rule = s.rule(id);
    let refuse = |place, here: &str| {
        Violation::new(
            "steps",
            place,
            "this may run between two steps of the executor, or notice when one is late",
        )
        .here(here)
        .help(format!("trigger all rules of the part with `new {}(..)`", s.name(gate.view)))
    };
    for m in s.reads(id) {
        let relation = s.relation(m.rel);
        let names_cursor = |atom: &Atom| gate.cursor.iter().all(|i| variable(&atom.args[*i]).is_some());
        let allowed = match m.form {
            _ if m.joined => false,
            _ if relation.is_event() => relation.kind == RelationKind::Event && relation.call.is_none(),
            Form::Atom { version: Version::New, .. } => {
                m.rel == gate.view && m.atom.is_some_and(names_cursor)
            }
            Form::Atom { version: Version::Old, .. } => relation.is_table(),
            _ => relation.is_table() || relation.kind == RelationKind::View,
        };
        if !allowed {
            return Err(refuse(m.place, "read here"));
        }
    }
    let head = crate::analysis::local_head(s.p, rule).map(|rel| s.relation(rel));
    match (&rule.head, head) {
        (Head::Next { .. }, Some(event)) if event.is_event() => Err(refuse(rule.place, "it defers an event")),
        (Head::Delete { forget: true, .. }, _) => Err(refuse(rule.place, "a `forget` may run at any time")),
        (_, Some(machine)) if machine.kind.is_machine_input() => {
            Err(refuse(rule.place, "it feeds a state machine"))
        }
        (_, Some(table)) if table.is_table() && !walk::is_driven(s.p, rule) => {
            Err(refuse(rule.place, "it has no event"))
        }
        _ => Ok(()),
    }
}

fn volatile(s: &Sides<'_>, entries: RelId) -> Result<(), Violation> {
    let own = s.relations.iter().filter(|(_, side)| **side == Side::Moves).map(|(rel, _)| *rel);
    let mut state = own.chain(crate::analysis::fate::stored(s, entries)).map(|rel| s.relation(rel));
    let Some(durable) = state.find(|relation| relation.durable) else { return Ok(()) };
    let message = format!("a crash would keep `{}`, but lose the entries in flight", durable.name);
    Err(Violation::new("volatile", durable.place, message)
        .here("it survives crashes")
        .help("keep a durable executor with the rules that feed it"))
}
