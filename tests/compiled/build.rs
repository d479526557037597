//! Derives variants of the protocols in `tests/injected_bugs`. Each is a separate protocol, because some bugs are in
//! declarations, which a parameter cannot switch.

#[path = "../mutants/patch.rs"]
mod patch;

use patch::Edit;

const VOLATILE_PROMISE: Edit<'_> = ("durable var promised", "var promised");

/// A quorum is f acceptors, not f + 1.
const PAXOS_F: &[Edit<'_>] = &[
    ("protocol paxos;", "protocol paxos_f;"),
    ("backers(b, n, v), if n >= acceptor.majority()", "backers(b, n, v), if n >= acceptor.len() / 2"),
    ("proposed(b, v), if n >= acceptor.majority()", "proposed(b, v), if n >= acceptor.len() / 2"),
];

/// An acceptor loses its promise in a crash. Proposers retry later, so that an old ballot stays in flight.
const PAXOS_UNPROMISED: &[Edit<'_>] = &[
    ("protocol paxos;", "protocol paxos_unpromised;"),
    VOLATILE_PROMISE,
    ("every 40ms..800ms", "every 500ms..800ms"),
];

/// An acceptor loses its promise and its vote in a crash.
const PAXOS_AMNESIA: &[Edit<'_>] =
    &[("protocol paxos;", "protocol paxos_amnesia;"), VOLATILE_PROMISE, ("durable var voted", "var voted")];

/// The store ignores fencing tokens.
const LOCK_UNFENCED: &[Edit<'_>] =
    &[("protocol lock;", "protocol lock_unfenced;"), (", old newest(n), if t >= n;", ";")];

/// The fix: the message is declared `once`.
const TALLY_ONCE: &[Edit<'_>] =
    &[("protocol tally;", "protocol tally_once;"), ("to book;", "to book, once;")];

/// The collector drops votes that arrive before their poll is opened, so the poll never ends.
const DROPPING: &[Edit<'_>] = &[
    ("protocol keeping;", "protocol dropping;"),
    ("<= vote(id, v);", "<= vote(id, v), polls(id, _);"),
    ("new (full(id, n), polls(id, req))", "new full(id, n), polls(id, req)"),
];

fn write_variants(name: &str, variants: &[&[Edit<'_>]]) {
    let file = format!("tests/injected_bugs/{name}.rs");
    let text: String = variants.iter().map(|edits| patch::patched(&file, edits)).collect();
    patch::write(name, &text);
}

fn main() {
    write_variants("paxos", &[PAXOS_F, PAXOS_UNPROMISED, PAXOS_AMNESIA]);
    write_variants("lock", &[LOCK_UNFENCED]);
    write_variants("tally", &[TALLY_ONCE]);
    write_variants("poll", &[DROPPING]);
}
