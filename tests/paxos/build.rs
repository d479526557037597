//! Injects bugs into the shipped text of MultiPaxos. The parameter `bug` selects one at run time, so that the rules
//! are compiled only once.

const SHIPPED: &str = "../../protocols/multi_paxos/src/lib.rs";

/// A piece of the shipped text, and its replacement.
const EDITS: &[(&str, &str)] = &[
    ("role replica;", "role replica; param bug: u64 = 0; use crate::{Bug, all_at_once, damaged};"),
    (
        "highest_vote[b, slot].unwrap_or(Err(None))",
        "highest_vote[b, slot].filter(|_| !Bug::NoReproposal.is(bug)).unwrap_or(Err(None))",
    ),
    (
        "durable var promised(ballot: Max<Ballot>);",
        "var promised(ballot: Max<Ballot>);
         durable var kept(ballot: Max<Ballot>);
         kept(b) <= new promised(b);
         promised(b) <= start(_), old kept(b), if !Bug::VolatilePromise.is(bug);",
    ),
    ("won, enough = b.3)", "won, enough = if Bug::QuorumOfOne.is(bug) { 1 } else { b.3 })"),
    (
        "if slot - n < at_once.max(1);
        }",
        "if slot - n < at_once.max(1), if !Bug::OutOfOrder.is(bug);
        }
        event turn_of(index(slot), slot, v) <= chosen(slot, v), !old log(slot, _), if Bug::OutOfOrder.is(bug);
        kv(n + i, v.ok()) <= turn_of(i, _, v), old kv.next(n);",
    ),
    ("send_chunks(r, n, 0, 1, state, m)", "send_chunks(r, n, 0, 1, damaged(&state, bug), m)"),
    ("next_members(&m.1, &a, c)", "all_at_once(&m.1, &a, c, bug)"),
    (
        "confirm_read_index(b, n, r, batch) @ a <~",
        "read_index_confirmed(batch, b, n, a) @ r <~ read_index_request(r, batch), owns_top(b),
             next_slot(b, n), acceptor(a), if Bug::UnconfirmedRead.is(bug);
         confirm_read_index(b, n, r, batch) @ a <~",
    ),
];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed={SHIPPED}");
    let shipped = std::fs::read_to_string(SHIPPED).expect("the rules are there");
    let mut rules = shipped[shipped.find("anabranch::protocol!").expect("the rules")..].to_string();
    for (right, wrong) in EDITS {
        assert_eq!(rules.matches(right).count(), 1, "{SHIPPED} has changed: where is `{right}` now?");
        rules = rules.replace(right, wrong);
    }
    let out = std::env::var("OUT_DIR").expect("cargo says where");
    std::fs::write(format!("{out}/rules.rs"), rules).expect("it can be written");
}
