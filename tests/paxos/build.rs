//! Injects bugs into the shipped text of MultiPaxos. The parameter `bug` selects one at run time, so that the rules
//! are compiled only once.

#[path = "../mutants/patch.rs"]
mod patch;

const SHIPPED: &str = "../../protocols/multi_paxos/src/lib.rs";

const EDITS: &[patch::Edit<'_>] = &[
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
    patch::write("rules", &patch::patched(SHIPPED, EDITS));
}
