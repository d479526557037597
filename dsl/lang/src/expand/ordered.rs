//! Expands `ordered` messages into numbered units.
//!
//! For every pair of a sending and a receiving part:
//! - A *unit* is everything that a tick of the sender sends to one node of the receiver. It travels as one message,
//!   numbered within the incarnation. The message is `once`, because each fact is another derivation of it.
//! - The receiver buffers a unit until it is next, then sends itself a `go`. That message is taken in a later
//!   macro-step, so two units never merge. With the `go`, the unit's facts become events with the messages' names.
//! - If the sender is `held` ([`super::held`]), the receiver acknowledges each unit in the tick that takes it.
//! - Numbers restart with each incarnation. Both ends share fate, so messages of an earlier incarnation never arrive.
//!   Their `start(n)` need not agree.
//!
//! A unit here is a tick, not a macro-step. A receiver takes its own deferred facts before the sender's next tick, and
//! its own inputs may come in between. A protocol that uses streams must not be able to observe this, which the
//! rewrites require. Units from different partitions of one sender are taken one at a time, but units from different
//! parts are not.

// A diagnostic is large, but is only built on an error.
#![allow(clippy::result_large_err)]

use super::held::Held;
use super::{Carried, divert, nested};
use crate::diag::Diagnostic;
use crate::driver::with_modules_traced;
use crate::fresh::Names;
use crate::ir::Origins;
use crate::ir::{Expr, Head, Protocol, RelId, Relation, RoleId};
use crate::use_module;
use std::collections::BTreeMap;

/// Expands all ordered messages and held parts into plain rules.
///
/// # Errors
/// One for each use of an option that is not implemented.
pub fn expand(p: &Protocol) -> Result<Protocol, Vec<Diagnostic>> {
    expand_traced(p).map(|(plain, _)| plain)
}

pub(super) fn expand_traced(p: &Protocol) -> Result<(Protocol, Origins), Vec<Diagnostic>> {
    for rule in &p.rules {
        let Head::Send { rel, to, .. } = &rule.head else { continue };
        let message = p.relation(*rel);
        if let (true, Some(receiver)) = (message.delivery.ordered, message.role) {
            suits(p, message, rule.role, receiver, to).map_err(|e| vec![e])?;
        }
    }
    let mut out = p.clone();
    let mut names = Names::of(p);
    let mut streams: BTreeMap<(RoleId, RoleId), Vec<(RelId, RelId)>> = BTreeMap::new();
    for ((message, sender), sent) in divert(&mut out, &mut names, |delivery| delivery.ordered) {
        let receiver = p.relation(message).role.expect("a message is sent to a role");
        streams.entry((sender, receiver)).or_default().push((message, sent));
    }
    let mut uses = Vec::new();
    let mut held = BTreeMap::new();
    for ((sender, receiver), kinds) in streams {
        let (source, target) = (&p.role(sender).name, &p.role(receiver).name);
        let called = names.stem(&format!("{source}_{target}"));
        let [used, numbered, taken] =
            ["used", "numbered", "taken"].map(|name| names.fresh(&format!("{called}_{name}")));
        let [lane, list] = ["lane", "list"].map(|name| names.clone().fresh(name));
        let (mut gathered, mut types) = (Vec::new(), Vec::new());
        for (i, (message, sent)) in kinds.iter().enumerate() {
            let (sent, arrived) = (&out.relation(*sent).name, &p.relation(*message).name);
            let Carried { row, fact, facts_type, partitions, .. } =
                Carried::of(p, p.relation(*message), [source, sent], &mut names, &mut uses);
            let bundle = names.fresh(&format!("{called}_all{i}"));
            let mut content = vec!["_".to_owned(); kinds.len()];
            content[i].clone_from(&list);
            let content = nested(&content, "");
            uses.push(use_module!("kind", bundle;
                source, target, sent, arrived, row, fact, Facts = facts_type, partitions, bundle, used, taken,
                list = format!("({list})"), content));
            gathered.push(format!("{bundle}[{lane}].unwrap_or_default()"));
            types.push(facts_type);
        }
        let (gathered, ty) = (nested(&gathered, ""), nested(&types, ""));
        uses.push(use_module!("stream", called;
            source, target, lane = format!("({lane}: u64)"), used, gathered, Content = ty, numbered, taken));
        if p.role(sender).held {
            let Held { streams, now, open } =
                held.entry(sender).or_insert_with(|| Held::new(&mut out, sender, &mut names, &mut uses));
            uses.push(use_module!("receipts", format!("{called}_receipts");
                source, target, numbered, taken, streams, now, open));
        }
    }
    out.roles.iter_mut().for_each(|r| r.held = false);
    let (out, origins) =
        with_modules_traced(&out, &[include_str!("ordered.anabranch"), super::ROUTED].concat(), &uses)?;
    Ok((out, Origins::identity(p).then(&origins)))
}

fn suits(
    p: &Protocol,
    message: &Relation,
    sender: RoleId,
    receiver: RoleId,
    at: &Expr,
) -> Result<(), Diagnostic> {
    let refuse = |what: String| {
        Err(Diagnostic::error(
            "does-not-run",
            message.place.0,
            format!("ordered message `{}`: {what}", message.name),
        ))
    };
    let (from, to) = (p.role(sender), p.role(receiver));
    if p.family(sender) != p.family(receiver) || !from.shares_fate || !to.shares_fate {
        return refuse(format!(
            "`{}` and `{}` do not share fate, so their stream would need a log",
            from.name, to.name
        ));
    }
    if at.tokens.stream().to_string() != "me" {
        return refuse("a stream to another instance than `me` would need a log".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    fn plain(program: &str) -> Result<String, Vec<crate::diag::Diagnostic>> {
        let outcome = crate::parse_str(program);
        let p = outcome.protocol.unwrap_or_else(|| panic!("{:?}", outcome.diagnostics));
        let plain = super::expand(&p)?;
        assert!(plain.relations.iter().all(|r| !r.delivery.ordered) && plain.roles.iter().all(|r| !r.held));
        Ok(crate::print::print(&plain).split_whitespace().collect::<Vec<_>>().join(" "))
    }

    /// A held sender, partitioned, with two kinds of facts and three kinds of outputs.
    const HELD: &str = "protocol p; role a, partitioned, shares fate, held; role b of a, partitioned, shares fate; \
        request ask(x: u64) -> (y: u64) else String at a routed by req; message one(x: u64) to b routed by x, ordered; \
        message none() to b routed to 0, ordered; message tell(to: a, x: u64) to a routed by x; \
        at a { on ask(r, x) { one(x) @ me <~; none() @ me <~ if x > 3; reply ask(r, x) <~; \
        refuse ask(r, String::new()) <~ if x > 5; tell(o, x) @ o <~ a(o); } on tell(..) {} } \
        at b { durable table t(x: u64); t(x) <= one(x); t(0) <= none(); }";

    #[test]
    fn ordered_units_and_held_outputs() {
        let text = plain(HELD).expect("it runs");
        for part in [
            "for q in [b.partition_of(c0)]",
            "message a_b_receipts_ack(part: u64, p: u64, number: u64) to a routed to part;",
            "one(c0) <= a_b_taken(_, _, (list, _)), for c0 in list;",
            "none() <= a_b_taken(_, _, (_, list)), for true in list;",
            "ask_hold_kept(n, c0, c1) <= ask_hold(c0, c1), a_held_now(n);",
            "ask_hold_leaves(c0, c1) <= new a_held_free(n), ask_hold_kept(n, c0, c1);",
            "reply ask(c0, c1) <~ ask_hold_leaves(c0, c1);",
            "refuse ask(c0, c1) <~ ask_hold_2_leaves(c0, c1);",
            "tell(c1, c2) @ c0 <~ tell_hold_leaves(c0, c1, c2);",
        ] {
            assert!(text.contains(part), "{part}\nis not in\n{text}");
        }
    }

    #[test]
    fn other_streams_need_a_log() {
        for (from, to) in [(", shares fate, held", ", held"), ("one(x) @ me", "one(x) @ a.at(0)")] {
            let errors = plain(&HELD.replacen(from, to, 1)).expect_err("a log");
            assert!(errors[0].message.contains("would need a log"), "{errors:?}");
        }
    }
}
