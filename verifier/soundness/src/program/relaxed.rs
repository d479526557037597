//! Programs near the exceptions to the preconditions. Each shape has variants that an exception must admit, and
//! neighbours that it must not.

use super::Source;
use anabranch_verifier::random::Rng;

/// For each line of the role `node`, its alternatives. An empty one leaves the line out.
type Shape = &'static [&'static [&'static str]];

/// Durable writes at `start`, beside rules that may move.
const START: Shape = &[
    &["durable table kv(k: u64 => v: u64); durable var boots(n: u64) = 0; table seen(k: u64);"],
    &[
        "kv(1, 5) <= start(_), !old kv(1, _);",
        "kv(1, 5) <= start(_), !old kv(..);",
        "kv(1, 5) <= start(_), !old kv(1, _);",
        "boots(n + 1) <+ start(_), boots(n);",
        "kv(1, n) <+ start(n);",
    ],
    &[
        "",
        "",
        "",
        "seen(k) <= new kv(k, _);",
        "ping(k) @ p <~ start(_), kv(k, _), peer(p);",
        "seen(1) <= start(_);",
    ],
    &["", "kv(k, 7) <+ a(_, k);", "kv(k, _) <- a(_, k);"],
    &["event got(r, v) <= a(r, k), boots(n), let v = kv[k].unwrap_or(0) + n;"],
    &["reply a(r, v) <~ got(r, v);"],
    &["", "ping(k) @ p <~ a(_, k), peer(p);", "ping(v) @ p <~ got(_, v), peer(p);"],
    &[
        "reply b(r, k) <~ b(r, k);",
        "table own(k: u64); own(k) <= b(_, k); reply b(r, 1) <~ b(r, k), old own(k); reply b(r, 0) <~ b(r, k), !old own(k);",
        "reply b(r, 1) <~ b(r, k), seen(k); reply b(r, 0) <~ b(r, k), !seen(k);",
    ],
];

/// A block that arithmetic may cancel.
const HOIST: Shape = &[
    &["var have(n: u64) = 2;", "durable var have(n: u64) = 1;"],
    &["event turn(choose(r)) <= a(r, _);"],
    &["event sale(r, k, n) <= turn(r), a(r, k), have(n);"],
    &[
        "on sale(r, k, n) { have(n - k) <+; reply a(r, n - k) <~; }",
        "on sale(r, k, n) { have(n - k) <+; reply a(r, n) <~; ping(k) @ p <~ peer(p); }",
        "on sale(r, k, n) { have(k) <+ if n - k > 0; reply a(r, k / n) <~; }",
        "on sale(r, k, n) { have(n - k) <+ if k > 1; reply a(r, n) <~; }",
        "on sale(r, k, n) { have(n) <+; ping(n - k) @ peer.at(0) <~; reply a(r, 4 / k) <~; }",
    ],
    &["reply b(r, n) <~ b(r, _), have(n);"],
];

/// Keys that are computed with a param, or constant.
const KEYS: Shape = &[
    &["table slot(h: u64 => v: Max<u64>);", "durable table slot(h: u64 => v: Max<u64>);"],
    &[
        "slot(k / width, k) <= a(_, k);",
        "slot(k % width, k) <= a(_, k);",
        "slot(k, k) <= a(_, k);",
        "slot(k, k) <= a(_, k);",
    ],
    &["reply a(r, 0) <~ a(r, _);"],
    &[
        "reply b(r, slot[k / width].unwrap_or(9)) <~ b(r, k);",
        "reply b(r, slot[k % width].unwrap_or(9)) <~ b(r, k);",
        "reply b(r, slot[1].unwrap_or(9)) <~ b(r, _);",
        "reply b(r, v) <~ b(r, _), slot(0, v);",
        "reply b(r, slot[1].unwrap_or(9) + slot[2].unwrap_or(9)) <~ b(r, _);",
    ],
];

/// Shared state that is replaced.
const SWITCH: Shape = &[
    &["var mode(n: u64) = 0; table seen(k: u64);", "durable var mode(n: u64) = 1; table seen(k: u64);"],
    &["mode(max(n)) <+ c(_, n);", "mode(max(n)) <+ c(_, n);", "mode(m + 1) <+ c(..), mode(m);"],
    &["reply c(r, m) <~ c(r, _), mode(m);", "reply c(r, n) <~ c(r, n);"],
    &["", "", "", "ping(m) @ p <~ new mode(m), peer(p);", "seen(k) <- new mode(_), seen(k);"],
    &["seen(k) <= a(_, k), mode(m), if m < 2;", "seen(k) <= a(_, k);"],
    &["reply a(r, m) <~ a(r, _), mode(m);"],
    &["reply b(r, m) <~ b(r, k), seen(k), mode(m); reply b(r, 9) <~ b(r, k), !seen(k);"],
];

/// A response that races its timeout.
const TIMEOUT: Shape = &[
    &["table waiting(k: u64, r: Req); timer late(k: u64, r: Req) after 1s while waiting(k, r);"],
    &["waiting(k, r) <= a(r, k);"],
    &["event news(k, v) <= b(_, k), let v = k + 1;"],
    &["event wake(r, v) <= news(k, v), waiting(k, r);"],
    &["reply a(r, v) <~ wake(r, v);"],
    &[
        "waiting(k, _) <- news(k, _);",
        "waiting(k, _) <- news(k, _);",
        "waiting(k, _) <- news(k, 2);",
        "waiting(k, _) <- pong(k);",
    ],
    &[
        "on late(k, r), !news(k, _) { reply a(r, 9) <~; waiting(k, r) <-; }",
        "on late(k, r) { reply a(r, 9) <~; waiting(k, _) <-; }",
        "reply a(r, 9) <~ late(_, r);",
    ],
    &["reply b(r, 0) <~ b(r, _);"],
];

/// An executor that takes entries in order.
const EXECUTOR: Shape = &[
    &[
        "table log(k: u64 => r: Req); event first(k => min(r)) <= a(r, k); log(k, r) <= first(k, r), !old log(k, _);",
        "table log(k: u64 => r: Req); event first(k => min(r)) <= a(r, k); log(k, r) <= first(k, r), !old log(k, _);",
        "table log(k: u64 => r: Req); log(k, min(r)) <+ a(r, k);",
        "table log(k: u64, r: Req); log(k, r) <= a(r, k);",
    ],
    &["table sure(k: u64);"],
    &["sure(k) <= a(_, k);", "sure(k) <= a(_, k);", "sure(k) <= b(_, k);"],
    &["view entry(k, r) <= log(k, r), sure(k);"],
    &["var done(k: u64, v: u64) = (0, 0);", "var done(k: u64, v: u64) = (1, 0);"],
    &["view runnable(k, r, v) <= done(k, v), entry(k, r);"],
    &[
        "on new runnable(k, r, v) { done(k + 1, v + k) <+; reply a(r, v) <~; }",
        "on new runnable(k, r, v) { done(k + 1, k) <+; reply a(r, v) <~; ping(k) @ p <~ peer(p); }",
        "on new runnable(k, r, v) { done(1 - k, 3) <+ if v == 0; reply a(r, v) <~; }",
    ],
    &[
        "reply b(r, 0) <~ b(r, _);",
        "reply b(r, 0) <~ b(r, _);",
        "reply b(r, 0) <~ b(r, _);",
        "reply b(r, k) <~ b(r, _), done(k, _);",
    ],
];

/// A request with two keys.
const CARRY: Shape = &[
    &["table kv(k: u64 => v: u64);", "durable table kv(k: u64 => v: u64);"],
    &["event claim(k: u64, r: Req); claim(k, r) <= a(r, k); event first(k => min(r)) <= claim(k, r);"],
    &["claim(k, r) <= two(r, x, y), for k in [x, y];"],
    &["kv(k, k + 1) <+ a(r, k), first(k, r);", "kv(k, 7) <= a(r, k), first(k, r), !old kv(k, _);"],
    &["event go(r, x, y) <= two(r, x, y), first(x, r), first(y, r);"],
    &[
        "on go(_, x, y), kv(x, v) { kv(y, v) <+; kv(x, _) <-; }",
        "kv(x, kv[y].unwrap_or(3)) <+ go(_, x, y); kv(y, kv[x].unwrap_or(3)) <+ go(_, x, y);",
        "kv(x.max(y), 5) <+ go(_, x, y), !old kv(x, _);",
        "kv(v, 5) <+ go(_, x, y), kv(x, v), !kv(y, _);",
        "kv(x + 1, 5) <+ go(_, x, y), !kv(y, _);",
    ],
    &["", "", "", "ping(k) @ p <~ go(_, _, k), peer(p);", "ping(k) @ p <~ new kv(k, _), peer(p);"],
    &["reply two(r, kv[x].unwrap_or(0) + kv[y].unwrap_or(0)) <~ two(r, x, y);"],
    &[
        "reply a(r, kv[k].unwrap_or(9)) <~ a(r, k);",
        "reply a(r, v) <~ a(r, k), old kv(k, v); reply a(r, 9) <~ a(r, k), !old kv(k, _);",
    ],
];

/// An aggregate over all keys, and a rule that clears them.
const TOTALS: Shape = &[
    &["table kv(k: u64 => v: u64);", "table kv(k: u64 => v: u64);", "durable table kv(k: u64 => v: u64);"],
    &["kv(k, k % 2 + 1) <+ a(_, k);", "kv(k, k + 1) <= a(_, k);"],
    &["reply a(r, kv[k].unwrap_or(0)) <~ a(r, k);"],
    &[
        "view all(=> max(v)) <= kv(_, v);",
        "view all(=> sum(v)) <= kv(_, v);",
        "view all(=> count()) <= kv(_, _);",
        "view all(=> count(v)) <= kv(_, v);",
        "var all(n: u64) = 3; all(n + count()) <+ a(_, k), !old kv(k, _), all(n);",
        "durable var all(n: u64) = 1; all(n + sum(k)) <+ a(_, k), all(n);",
        "var all(n: u64) = 1; all(n * 2) <+ a(..), all(n);",
        "var all(n: u64) = 2; all(n + 1) <+ a(..), all(n), !c(_, 0); all(4) <+ c(_, 0);",
        "var all(n: Max<u64>); all(k) <= a(_, k);",
    ],
    &[
        "reply c(r, all[].unwrap_or(9)) <~ c(r, _);",
        "event got(r, t) <= c(r, _), all(t); reply c(r, t) <~ got(r, t); reply c(r, 9) <~ c(r, _), !got(r, _);",
        "reply c(r, n) <~ c(r, n);",
    ],
    &[
        "",
        "kv(_, _) <- c(_, 1);",
        "timer late every 1s; kv(_, _) <- late();",
        "timer late after 1s; kv(_, _) <- late();",
    ],
];

/// A request that is redirected, or answered after a message.
const REDIRECT: Shape = &[
    &["table seen(k: u64); seen(k) <= b(_, k), !old seen(k); reply b(r, 0) <~ b(r, _);"],
    &["redirect a(r, me) <~ a(r, k), seen(k); seen(k) <- a(_, k), seen(k);"],
    &[
        "pass(k, r) @ me <~ a(r, k), !seen(k);",
        "pass(k, r) @ me <~ a(r, k), !seen(k);",
        "pass(k, r) @ me <~ a(r, k);",
        "pass(k, r) @ me <~ a(r, k), !old seen(k);",
    ],
    &["reply a(r, 1) <~ pass(_, r);"],
];

/// A message whose readers have guards.
const GUARDS: Shape = &[
    &["table low(k: u64); var high(n: Max<u64>);"],
    &["pair(k, 1) @ me <~ a(_, k);", "pair(x, y) @ me <~ two(_, x, y); reply two(r, 0) <~ two(r, ..);"],
    &[
        "low(k) <= pair(k, n), if k < n; high(k) <= pair(k, n), if k >= n;",
        "on pair(k, n) { low(k) <= if k == n; high(k + 1) <= if n != k; }",
        "on pair(k, n) { low(k) <= if k == n; high(k) <= if n != k; }",
        "low(k) <= pair(k, n), if k <= n; high(k) <= pair(k, n), if k >= n;",
    ],
    &["reply a(r, 1) <~ a(r, k), low(k); reply a(r, 0) <~ a(r, k), !low(k);"],
    &["reply b(r, n) <~ b(r, _), high(n);"],
];

/// The shapes of the exceptions to the preconditions.
pub const EXCEPTIONS: &[Shape] =
    &[START, START, HOIST, KEYS, KEYS, KEYS, SWITCH, SWITCH, TIMEOUT, EXECUTOR, EXECUTOR];
/// The shapes of rules that span keys, and of guards.
pub const ACROSS_KEYS: &[Shape] = &[CARRY, CARRY, TOTALS, TOTALS, TOTALS, REDIRECT, GUARDS];

/// A program of one of these shapes. Its peer counts what it is sent.
pub fn program(d: &mut Rng, shapes: &[Shape]) -> Source {
    let shape = *d.pick(shapes);
    let lines: Vec<String> =
        shape.iter().map(|line| d.pick(line).to_string()).filter(|line| !line.is_empty()).collect();
    let uses = |word: &str| lines.iter().any(|line| line.contains(word));
    let mut frame: Vec<String> =
        ["message ping(k: u64) to peer;", "message pong(k: u64) to node;"].map(String::from).into();
    let mut calls = Vec::new();
    for (request, column) in
        [("a", "k"), ("b", "k"), ("c", "n")].into_iter().filter(|(name, _)| uses(&format!(" {name}(")))
    {
        frame.push(format!("request {request}({column}: u64) -> (n: u64) at node;"));
        calls.push((request.to_owned(), 1));
    }
    if uses(" two(") {
        frame.push("request two(x: u64, y: u64) -> (n: u64) at node;".into());
        calls.extend([("two".to_owned(), 2), ("two".to_owned(), 2)]);
    }
    frame.extend(uses("pass(").then(|| "message pass(k: u64, r: Req) to node;".to_owned()));
    frame.extend(uses("pair(").then(|| "message pair(k: u64, n: u64) to node;".to_owned()));
    frame.extend(uses("width").then(|| "param width: u64 = 2;".to_owned()));
    let mut peer = vec!["var heard(n: u64) = 0;".to_owned(), "heard(n + 1) <+ ping(_), heard(n);".to_owned()];
    if uses("ping") {
        frame.push("request get() -> (n: u64) at peer;".into());
        calls.push(("get".into(), 0));
        peer.push("reply get(r, n) <~ get(r), heard(n);".into());
    }
    Source {
        frame,
        roles: vec![("node", lines), ("peer", peer)],
        calls,
        values: vec![0, 1, 2],
        sizes: Vec::new(),
    }
}
