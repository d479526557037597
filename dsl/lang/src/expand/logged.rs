//! Expands `logged` messages into a durable outbox at the sender and a durable record of received units at the
//! receiver.
//!
//! For every logged message and every role that sends it:
//! - A *unit* is everything that a tick sends to one node. It is stored in a durable table and numbered within the
//!   sender's incarnation. If the tick survives a crash, so does the unit.
//! - The receiver records the units that it took in a durable table. Numbers have no gaps, so it keeps little more than
//!   the last one for each incarnation of a sender. It acknowledges each copy. Like any output, the acknowledgement
//!   waits until the tick that took the unit is durable. The sender then deletes the unit.
//! - No timer retransmits. Between two live incarnations a message arrives exactly once, so only a crash can lose one.
//!   A restarted sender resends its outbox, and a restarted receiver asks for it. Duplicates are harmless, so these are
//!   plain messages.
//!
//! Each fact of a surviving tick is therefore taken exactly once, in a surviving tick. The cost is one durable row, one
//! acknowledgement and one entry in a range for each tick and receiver, regardless of the number of facts. The facts of
//! a unit are taken in one tick, which the network could also have caused.
//!
//! A message from a node to itself waits in one durable table, until a plain message to the node triggers its delivery.
//!
//! Messages that are both `ordered` and `logged` are not supported. The outbox has no [`Routing`], so it must be empty
//! before rescaling: stop the nodes when they are idle.

// A diagnostic is large, but is only built on an error.
#![allow(clippy::result_large_err)]

use super::{Carried, ROUTED, divert};
use crate::diag::Diagnostic;
use crate::driver::with_modules_traced;
use crate::fresh::Names;
use crate::ir::Origins;
use crate::ir::{Constant, Head, Protocol, RelId, RoleId, Routing, Tokens};
use crate::names::numbered;
use crate::use_module;
use std::collections::BTreeSet;

/// A logged message together with one role that sends it.
pub struct Channel {
    /// The message.
    pub message: RelId,
    /// The role that sends it.
    pub sender: RoleId,
    /// The prefix of the generated names. Data directories identify the tables by it, so it must not depend on other
    /// declarations.
    pub name: String,
}

impl Channel {
    /// The sender's table of units that are not acknowledged.
    pub fn outbox(&self) -> String {
        format!("{}_kept", self.name)
    }
    /// The table in which messages wait that a node sends to itself.
    pub fn loopback(&self) -> String {
        format!("{}_self_own", self.name)
    }
    /// The receiver's tables of the units that have arrived.
    pub fn receipts(&self) -> [String; 2] {
        ["have", "below"].map(|table| format!("{}_{table}", self.name))
    }
}

/// The channels of a protocol that is not yet expanded, ordered by message and sender.
pub fn channels(p: &Protocol) -> Vec<Channel> {
    let sent = p.rules.iter().filter_map(|rule| match rule.head {
        Head::Send { rel, .. } if p.relation(rel).delivery.logged => Some((rel, rule.role)),
        _ => None,
    });
    let mut all: Vec<Channel> = Vec::new();
    for (message, sender) in BTreeSet::from_iter(sent) {
        let is_free = |name: &str| all.iter().all(|channel| channel.name != name);
        let name = numbered(&format!("{}_log", p.relation(message).name), is_free);
        all.push(Channel { message, sender, name });
    }
    all
}

/// Expands all logged messages into plain rules.
///
/// # Errors
/// One for each use of an option that is not implemented.
pub fn expand(p: &Protocol) -> Result<Protocol, Vec<Diagnostic>> {
    expand_traced(p).map(|(plain, _)| plain)
}

pub(super) fn expand_traced(p: &Protocol) -> Result<(Protocol, Origins), Vec<Diagnostic>> {
    let both = p.relations.iter().filter(|r| r.delivery.logged && r.delivery.ordered);
    let refused: Vec<Diagnostic> = both
        .map(|r| {
            let message = format!("`{}` is ordered and logged, which does not run yet", r.name);
            let help = "keep what is durable with the half that sends, or let the parts share fate";
            Diagnostic::error("does-not-run", r.place.0, message).help(help)
        })
        .collect();
    if !refused.is_empty() {
        return Err(refused);
    }
    let mut out = p.clone();
    let mut names = Names::of(p);
    let (mut uses, mut lanes) = (Vec::new(), Vec::new());
    // Within a shard, an instance is one node.
    let this_partition = if p.is_sharded() { "0u64" } else { "partition" };
    let diverted = divert(&mut out, &mut names, |delivery| delivery.logged);
    for channel in channels(p) {
        let (message, sender, called) = (channel.message, channel.sender, &channel.name);
        let sent = diverted[&(message, sender)];
        let m = p.relation(message);
        let receiver = m.role.expect("a message is sent to a role");
        let [source, target, from, to] =
            [sender, receiver, p.family(sender), p.family(receiver)].map(|role| &p.role(role).name);
        let (mut sent, arrived) = (out.relation(sent).name.clone(), &m.name);
        let Carried { row, typed_row, fact, fact_type, facts_type, partitions } =
            Carried::of(p, m, [source, &sent], &mut names, &mut uses);
        let lane = names.clone().variable("p");
        let has_lanes = p.role(receiver).partitioned && !p.is_sharded();
        let (lane, there) =
            if has_lanes { (format!("({lane}: u64)"), lane) } else { ("()".into(), "0".into()) };
        lanes.extend(has_lanes.then(|| channel.outbox()));
        if sender == receiver && m.routing != Some(Routing::All) {
            let all = std::mem::replace(&mut sent, names.declare(&format!("{arrived}_away")));
            uses.push(use_module!("loopback", format!("{called}_self");
                node = source, To = to, sent = all, away = sent, arrived, row = typed_row, fact, Fact = fact_type,
                partitions, this_partition));
        }
        uses.push(use_module!("outbox", called;
            source, target, From = from, To = to, sent, arrived, row, fact, Facts = facts_type, partitions, lane,
            there, this_partition));
    }
    let modules = [include_str!("logged.anabranch"), ROUTED].concat();
    let (mut out, origins) = with_modules_traced(&out, &modules, &uses)?;
    // Rows stored before the receiver was partitioned belong to its only partition.
    for kept in out.relations.iter_mut().filter(|relation| lanes.contains(&relation.name)) {
        kept.columns[1].first = Some(Constant::Rust(Tokens::new(quote::quote!(0))));
    }
    Ok((out, Origins::identity(p).then(&origins)))
}

#[cfg(test)]
mod tests {
    use crate::ir::Protocol;

    fn plain(program: &str) -> Protocol {
        let outcome = crate::parse_str(program);
        let p = outcome.protocol.unwrap_or_else(|| panic!("{:?}", outcome.diagnostics));
        crate::expand::expand(&p).unwrap_or_else(|e| panic!("{e:?}"))
    }

    #[test]
    fn a_message_becomes_units() {
        let p = plain(
            "protocol p; role a; role b of a; message go(x: u64) to a; message tell(from: a, x: u64) to b logged; \
             at a { tell(me, x) @ me <~ go(x); } at b { durable table t(x: u64); t(x) <= tell(_, x); }",
        );
        assert!(p.relations.iter().all(|r| !r.delivery.logged));
        let text = crate::print::print(&p).split_whitespace().collect::<Vec<_>>().join(" ");
        for rule in [
            "tell_log_bundle(to, collect((c0, c1))) <= tell_out(to, c0, c1)",
            "tell(c0, c1) <= !old tell_log_have(s, r, e, u), for (c0, c1) in f;",
            // Data directories identify the tables by these names.
            "durable table tell_log_kept(to: a, era: u64, unit: u64 => facts: Vec<(a, u64)>);",
            "durable table tell_log_have(sender: a, part: u64, era: u64, unit: u64);",
        ] {
            assert!(text.contains(rule), "{rule}\nis not in\n{text}");
        }
    }

    #[test]
    fn durable_names_do_not_depend_on_others() {
        let p = plain(
            "protocol p; role a; role b; param unit: u64; message go(x: u64) to a; message tell(x: u64) to b logged; \
             at a { tell(count(x)) @ o <~ go(x), b(o); tell(max(x)) @ o <~ go(x), b(o), if x < unit; } \
             at b { durable table tell_logins(x: u64); tell_logins(x) <= tell(x); }",
        );
        let kept = "durable table tell_log_kept(to: b, era: u64, unit: u64 => facts: Vec<u64>);";
        assert!(crate::print::print(&p).contains(kept), "{}", crate::print::print(&p));
    }

    /// Covers routing by an expression, to a number and to all, a message without columns, and names that clash with
    /// variables.
    #[test]
    fn partitions_on_both_sides() {
        let p = plain(
            "protocol p; role era, partitioned; role unit, partitioned; param facts: u64; message go(x: u64) to era routed by x; \
             message one(to: unit, x: u64) to unit routed by x + 1, logged; message two(x: u64) to unit routed to x, logged; \
             message all() to unit routed to all, logged; message back(x: u64) to era routed by x, logged; \
             at era { on go(x), unit(u) { one(u, x) @ u <~; two(x) @ u <~; all() @ u <~ if x < facts; } on back(x) {} } \
             at unit { on one(u, x) { back(x) @ a <~ era(a); } on two(x) {} on all() {} }",
        );
        let text = crate::print::print(&p);
        for part in [
            "for p in [one_out_there[c0, c1].unwrap_or(unit.partition_of(0u64))]",
            "for p in [(c0) % unit.partitions()]",
            "for p in 0..unit.partitions()",
            "collect(true)",
        ] {
            assert!(text.contains(part), "{part}\nis not in\n{text}");
        }
    }

    #[test]
    fn messages_to_the_same_node_need_no_unit() {
        let p = plain(
            "protocol p; role a, partitioned; message go(x: u64) to a routed by x; message on_key(x: u64) to a routed by x / 2, logged; \
             message bare() to a routed to 0, logged; message all() to a routed to all, logged; \
             at a { on go(x) { on_key(x) @ me <~; bare() @ me <~; all() @ me <~; } on on_key(x) {} on bare() {} on all() {} }",
        );
        let own = p.relations.iter().filter(|r| r.durable && r.name.ends_with("_own"));
        // `rescale` identifies the tables by these names.
        assert_eq!(own.map(|r| &*r.name).collect::<Vec<_>>(), ["on_key_log_self_own", "bare_log_self_own"]);
    }

    #[test]
    fn more_columns_than_a_tuple_has() {
        let columns: Vec<String> = (0..17).map(|i| format!("x{i}: u64")).collect();
        let names: Vec<String> = (0..17).map(|i| format!("x{i}")).collect();
        let (columns, names) = (columns.join(", "), names.join(", "));
        let p = plain(&format!(
            "protocol p; role a; role b; message go({columns}) to a; message tell({columns}) to b logged; \
             at a {{ tell({names}) @ x <~ go({names}), b(x); }} at b {{ durable table t({columns}); t({names}) <= tell({names}); }}"
        ));
        assert!(crate::print::print(&p).contains("(c7, c8, c9, c10, c11, c12, c13, (c14, c15, c16))"));
    }
}
