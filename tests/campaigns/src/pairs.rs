//! Handwritten pairs of programs: rewrites that break because their precondition does not hold, and correct rewrites
//! for comparison.

use anabranch_core::value::Value;
use anabranch_verifier::equivalence::Pair;
use anabranch_verifier::model::{Scope, SetupError, System};
use anabranch_verifier::workload::Call;

/// A pair of programs and the expected verdict.
#[derive(Clone, Copy, Debug)]
pub struct Handwritten {
    /// What the pair demonstrates.
    pub name: &'static str,
    /// Whether `derived` is a correct rewrite of `base`.
    pub right: bool,
    /// The original program.
    pub base: &'static str,
    /// The rewritten program.
    pub derived: &'static str,
    /// Number of instances of each role, in `base` and in `derived`.
    pub instances: (&'static [u32], &'static [u32]),
    /// Each client's requests, as a name and numeric arguments.
    pub clients: &'static [&'static [(&'static str, &'static [u64])]],
    /// Maximum number of crashes.
    pub crashes: u32,
}

impl Handwritten {
    /// Builds the pair, on the plan executor if `planned` and otherwise on the reference interpreter.
    pub fn pair(&self, planned: bool) -> Result<Pair, SetupError> {
        let system = |text: &str, instances: &[u32]| {
            let full = format!("protocol p;\n{text}");
            let system = match planned {
                true => System::planned(&full, instances)?,
                false => System::interpreted(&full, instances)?,
            };
            let roles = system.protocol.clone();
            let mut divided = roles.roles.iter().filter(|r| r.partitioned);
            divided.try_fold(system, |system, role| system.partitioned(&role.name, 2))
        };
        let call = |(request, args): &(&str, &[u64])| Call {
            request: request.to_string(),
            at: 0,
            args: args.iter().map(|n| Value::Int(i128::from(*n))).collect(),
        };
        let scope = Scope {
            clients: self.clients.iter().map(|script| script.iter().map(call).collect()).collect(),
            crashes: self.crashes,
            ..Scope::default()
        };
        Ok(Pair {
            base: system(self.base, self.instances.0)?,
            derived: system(self.derived, self.instances.1)?,
            scope,
        })
    }
}

const KV: &str = "role c; request put(k: u64, v: u64) -> () at c; request get(k: u64) -> (v: u64) at c;
    at c {
        table kv(k: u64 => v: u64);
        kv(k, v) <+ put(_, k, v);
        reply put(r) <~ put(r, _, _);
        event got(r: Req, v: u64);
        got(r, v) <= get(r, k), kv(k, v);
        reply get(r, v) <~ got(r, v);
    }";

const SEEN: &str = "role c; request put(k: u64) -> () at c; request get(k: u64) -> (k: u64) at c;
    at c {
        table seen(k: u64);
        reply put(r) <~ put(r, _);
        seen(k) <= put(_, k);
        reply get(r, k) <~ get(r, k), seen(k);
    }";

const COLLECT: &str = "role c; role v; request commit(t: u64) -> (ok: bool) at c;
    message prepare(t: u64) to v; message vote(t: u64) to c;
    at v { vote(t) @ p <~ prepare(t), c(p); }";

const COLLECTOR: &str =
    "role c, shares fate; role d of c, shares fate; role v; request commit(t: u64) -> (ok: bool) at c;
    message prepare(t: u64) to v; message vote(t: u64) to d; message ask(t: u64, r: Req) to d;
    at v { vote(t) @ p <~ prepare(t), c(p); }
    at c { ask(t, r) @ me <~ commit(r, t); prepare(t) @ p <~ commit(_, t), v(p); }";

/// Concatenates string constants.
macro_rules! text {
    ($name:ident = $($part:expr),+) => {
        const $name: &str = {
            const PARTS: &[&str] = &[$($part),+];
            const LEN: usize = { let mut n = 0; let mut i = 0; while i < PARTS.len() { n += PARTS[i].len(); i += 1; } n };
            const BYTES: [u8; LEN] = {
                let mut out = [0u8; LEN];
                let (mut at, mut i) = (0, 0);
                while i < PARTS.len() {
                    let bytes = PARTS[i].as_bytes();
                    let mut k = 0;
                    while k < bytes.len() { out[at] = bytes[k]; at += 1; k += 1; }
                    i += 1;
                }
                out
            };
            match std::str::from_utf8(&BYTES) { Ok(text) => text, Err(_) => panic!("concatenated text") }
        };
    };
}

text!(
    EDGE = COLLECT,
    "at c {
    table asked(t: u64, r: Req); table committed(t: u64);
    asked(t, r) <= commit(r, t); prepare(t) @ p <~ commit(_, t), v(p);
    committed(t) <= vote(t);
    reply commit(r, true) <~ new committed(t), asked(t, r); }"
);
text!(
    EDGE_SPLIT = COLLECTOR,
    "at d {
    table asked(t: u64, r: Req); table committed(t: u64);
    asked(t, r) <= ask(t, r); committed(t) <= vote(t);
    reply commit(r, true) <~ new committed(t), asked(t, r); }"
);
text!(
    ANSWER = COLLECT,
    "at c {
    table asked(t: u64, r: Req); table committed(t: u64); view answer(r, t) <= committed(t), asked(t, r);
    asked(t, r) <= commit(r, t); prepare(t) @ p <~ commit(_, t), v(p);
    committed(t) <= vote(t);
    reply commit(r, true) <~ new answer(r, _); }"
);
text!(
    ANSWER_SPLIT = COLLECTOR,
    "at d {
    table asked(t: u64, r: Req); table committed(t: u64); view answer(r, t) <= committed(t), asked(t, r);
    asked(t, r) <= ask(t, r); committed(t) <= vote(t);
    reply commit(r, true) <~ new answer(r, _); }"
);
text!(
    FORGET = COLLECT,
    "at c {
    table asked(t: u64, r: Req); table votes(t: u64); view committed(t) <= votes(t);
    asked(t, r) <= commit(r, t); prepare(t) @ p <~ commit(_, t), v(p);
    votes(t) <= vote(t);
    reply commit(r, true) <~ new (committed(t), asked(t, r));
    on new committed(t) { asked(t, _) <-; votes(t) <-; } }"
);
text!(
    FORGET_SPLIT = COLLECTOR,
    "at d {
    table asked(t: u64, r: Req); table votes(t: u64); view committed(t) <= votes(t);
    asked(t, r) <= ask(t, r); votes(t) <= vote(t);
    reply commit(r, true) <~ new (committed(t), asked(t, r));
    on new committed(t) { asked(t, _) <-; votes(t) <-; } }"
);
text!(
    ANSWERED = COLLECT,
    "at c {
    table asked(t: u64, r: Req); table committed(t: u64); table done(t: u64);
    view answer(r, t) <= committed(t), asked(t, r), !done(t);
    asked(t, r) <= commit(r, t); prepare(t) @ p <~ commit(_, t), v(p);
    committed(t) <= vote(t);
    reply commit(r, true) <~ new answer(r, _);
    done(t) <+ new answer(_, t); asked(t, r) <- new answer(r, t); }"
);
text!(
    ANSWERED_SPLIT = COLLECTOR,
    "at d {
    table asked(t: u64, r: Req); table committed(t: u64); table done(t: u64);
    view answer(r, t) <= committed(t), asked(t, r), !done(t);
    asked(t, r) <= ask(t, r); committed(t) <= vote(t);
    reply commit(r, true) <~ new answer(r, _);
    done(t) <+ new answer(_, t); asked(t, r) <- new answer(r, t); }"
);

/// A `go` request makes the node derive rows that are counted or merged. Each pair appends the rules that do so.
const GO: &str = "role c; request go(x: u64) -> (n: u64) at c;";
const GO_SPLIT: &str =
    "role c, shares fate; role d of c, shares fate; request go(x: u64) -> (n: u64) at c; message f(r: Req, y: u64) to d;
    at c { f(r, 3) @ me <~ go(r, _); f(r, 5) @ me <~ go(r, _); }";
text!(
    CEILING = GO,
    "at c { table s(r: Req, y: u64); s(r, 3) <= go(r, _); s(r, 5) <= go(r, _);
    view n(r => count(y)) <= s(r, y); view one(r) <= n(r, k), if k == 1; reply go(r, 1) <~ new one(r); }"
);
text!(
    CEILING_SPLIT = GO_SPLIT,
    "at d { table s(r: Req, y: u64); s(r, y) <= f(r, y);
    view n(r => count(y)) <= s(r, y); view one(r) <= n(r, k), if k == 1; reply go(r, 1) <~ new one(r); }"
);
text!(
    COUNT = GO,
    "at c { table s(r: Req, y: u64); s(r, 3) <= go(r, _); s(r, 5) <= go(r, _);
    view n(r => count(y)) <= s(r, y); reply go(r, k) <~ new n(r, k), if k >= 1; }"
);
text!(
    COUNT_SPLIT = GO_SPLIT,
    "at d { table s(r: Req, y: u64); s(r, y) <= f(r, y);
    view n(r => count(y)) <= s(r, y); reply go(r, k) <~ new n(r, k), if k >= 1; }"
);
text!(
    LATTICE = GO,
    "at c { table s(r: Req, y: Max<u64>); s(r, 3) <= go(r, _); s(r, 5) <= go(r, _);
    reply go(r, k) <~ new s(r, k); }"
);
text!(
    LATTICE_SPLIT = GO_SPLIT,
    "at d { table s(r: Req, y: Max<u64>); s(r, y) <= f(r, y);
    reply go(r, k) <~ new s(r, k); }"
);
text!(ENOUGH = GO, "at c { table s(r: Req, y: u64); s(r, 3) <= go(r, _); s(r, 5) <= go(r, _);
    view n(r => count(y)) <= s(r, y); view enough(r) <= n(r, k), if k >= 2; reply go(r, 2) <~ new enough(r); }");
text!(ENOUGH_SPLIT = GO_SPLIT, "at d { table s(r: Req, y: u64); s(r, y) <= f(r, y);
    view n(r => count(y)) <= s(r, y); view enough(r) <= n(r, k), if k >= 2; reply go(r, 2) <~ new enough(r); }");

const LOGS: &str =
    "role c; request put(x: u64) -> () at c; request check(x: u64) -> (seen: bool, work: bool) at c;
    at c {
        durable table seen(x: u64); durable table work(x: u64);
        seen(x) <= put(_, x); work(x) <= put(_, x);
        reply put(r) <~ put(r, _);
        reply check(r, true, true) <~ check(r, x), seen(x), work(x);
        reply check(r, true, false) <~ check(r, x), seen(x), !work(x);
        reply check(r, false, true) <~ check(r, x), !seen(x), work(x);
        reply check(r, false, false) <~ check(r, x), !seen(x), !work(x);
    }";

/// Both parts contribute to the response to `check`: `c` forwards the request with its own result, and the request
/// reaches `d` after the earlier writes.
const LOGS_SPLIT: &str = "role c; role d; request put(x: u64) -> () at c;
    request check(x: u64) -> (seen: bool, work: bool) at c;
    message f(x: u64, r: Req) to d; message q(r: Req, x: u64, s: bool) to d;
    at c {
        durable table seen(x: u64);
        seen(x) <= put(_, x); f(x, r) @ p <~ put(r, x), d(p);
        q(r, x, true) @ p <~ check(r, x), seen(x), d(p);
        q(r, x, false) @ p <~ check(r, x), !seen(x), d(p);
    }
    at d {
        durable table work(x: u64);
        work(x) <= f(x, _); reply put(r) <~ f(_, r);
        reply check(r, s, true) <~ q(r, x, s), work(x);
        reply check(r, s, false) <~ q(r, x, s), !work(x);
    }";

text!(CHOOSE = "role c; request bid(k: u64) -> (won: bool) at c;", CHOOSE_RULES);
text!(
    CHOOSE_SPLIT = "role c, partitioned; request bid(k: u64) -> (won: bool) at c routed by k;",
    CHOOSE_RULES
);
const CHOOSE_RULES: &str = "at c {
        table taken(k: u64);
        taken(k) <= bid(_, k);
        reply bid(r, true) <~ bid(r, _), !old taken(_);
        reply bid(r, false) <~ bid(r, _), old taken(_);
    }";

text!(
    BY_KEY = "role c; request put(k: u64, v: u64) -> () at c; request get(k: u64) -> (v: u64) at c;",
    BY_KEY_RULES
);
text!(
    BY_KEY_SPLIT = "role c, partitioned; request put(k: u64, v: u64) -> () at c routed by k;
    request get(k: u64) -> (v: u64) at c routed by k;",
    BY_KEY_RULES
);
const BY_KEY_RULES: &str = "at c {
        table kv(k: u64 => v: u64);
        kv(k, v) <+ put(_, k, v);
        reply put(r) <~ put(r, _, _);
        reply get(r, v) <~ get(r, k), kv(k, v);
    }";

/// All pairs.
pub const ALL: &[Handwritten] = &[
    Handwritten {
        name: "mutually independent halves",
        right: true,
        base: "role c; request a(x: u64) -> (n: u64) at c; request b(x: u64) -> (n: u64) at c;
            at c { var n(x: u64) = 0; var m(x: u64) = 0;
                on a(r, _), n(x) { n(x + 1) <+; reply a(r, x) <~; }
                on b(r, _), m(x) { m(x + 1) <+; reply b(r, x) <~; } }",
        derived: "role c, shares fate; role d of c, shares fate;
            request a(x: u64) -> (n: u64) at c; request b(x: u64) -> (n: u64) at d;
            at c { var n(x: u64) = 0; on a(r, _), n(x) { n(x + 1) <+; reply a(r, x) <~; } }
            at d { var m(x: u64) = 0; on b(r, _), m(x) { m(x + 1) <+; reply b(r, x) <~; } }",
        instances: (&[1], &[1, 1]),
        clients: &[&[("a", &[1]), ("b", &[1])], &[("b", &[2]), ("a", &[2])]],
        crashes: 0,
    },
    Handwritten {
        name: "halves that share what both count",
        right: false,
        base: "role c; request a(x: u64) -> (n: u64) at c; request b(x: u64) -> (n: u64) at c;
            at c { var n(x: u64) = 0;
                on a(r, _), n(x) { n(x + 1) <+; reply a(r, x) <~; }
                on b(r, _), n(x) { reply b(r, x) <~; } }",
        derived: "role c; role d; request a(x: u64) -> (n: u64) at c; request b(x: u64) -> (n: u64) at d;
            at c { var n(x: u64) = 0; on a(r, _), n(x) { n(x + 1) <+; reply a(r, x) <~; } }
            at d { var n(x: u64) = 0; on b(r, _), n(x) { reply b(r, x) <~; } }",
        instances: (&[1], &[1, 1]),
        clients: &[&[("a", &[1]), ("b", &[1])]],
        crashes: 0,
    },
    Handwritten {
        name: "functional: an event crosses",
        right: true,
        base: KV,
        derived: "role c, shares fate; role d of c, shares fate;
            request put(k: u64, v: u64) -> () at c; request get(k: u64) -> (v: u64) at c; message got(r: Req, v: u64) to d;
            at c { table kv(k: u64 => v: u64); kv(k, v) <+ put(_, k, v); reply put(r) <~ put(r, _, _);
                got(r, v) @ me <~ get(r, k), kv(k, v); }
            at d { reply get(r, v) <~ got(r, v); }",
        instances: (&[1], &[1, 1]),
        clients: &[&[("put", &[1, 1]), ("put", &[1, 2]), ("get", &[1])], &[("get", &[1])]],
        crashes: 1,
    },
    Handwritten {
        name: "functional without `one atom`: the table crosses",
        right: false,
        base: KV,
        derived: "role c; role d; request put(k: u64, v: u64) -> () at c; request get(k: u64) -> (v: u64) at d;
            message f(k: u64, v: u64) to d;
            at c { reply put(r) <~ put(r, _, _); f(k, v) @ p <~ put(_, k, v), d(p); }
            at d { table kv(k: u64 => v: u64); kv(k, v) <+ f(k, v); reply get(r, v) <~ get(r, k), kv(k, v); }",
        instances: (&[1], &[1, 1]),
        clients: &[&[("put", &[1, 1]), ("put", &[1, 2]), ("get", &[1])]],
        crashes: 0,
    },
    Handwritten {
        name: "a request overtakes what it reads",
        right: false,
        base: SEEN,
        derived: "role c; role d; request put(k: u64) -> () at c; request get(k: u64) -> (k: u64) at d;
            message f(k: u64) to d;
            at c { reply put(r) <~ put(r, _); f(k) @ p <~ put(_, k), d(p); }
            at d { table seen(k: u64); seen(k) <= f(k); reply get(r, k) <~ get(r, k), seen(k); }",
        instances: (&[1], &[1, 1]),
        clients: &[&[("put", &[1]), ("get", &[1])]],
        crashes: 0,
    },
    Handwritten {
        name: "monotone: an answer is a view",
        right: true,
        base: ANSWER,
        derived: ANSWER_SPLIT,
        instances: (&[1, 1], &[1, 1, 1]),
        clients: &[&[("commit", &[1])], &[("commit", &[2])]],
        crashes: 0,
    },
    Handwritten {
        name: "monotone without `edge alone`",
        right: false,
        base: EDGE,
        derived: EDGE_SPLIT,
        instances: (&[1, 1], &[1, 1, 1]),
        clients: &[&[("commit", &[1])]],
        crashes: 0,
    },
    Handwritten {
        name: "a value is replaced in the wrong order",
        right: false,
        base: KV,
        derived: "role c; role d; request put(k: u64, v: u64) -> () at c; request get(k: u64) -> (v: u64) at c;
            message f(k: u64, v: u64) to d; message g(r: Req, k: u64) to d;
            at c { reply put(r) <~ put(r, _, _); f(k, v) @ p <~ put(_, k, v), d(p); g(r, k) @ p <~ get(r, k), d(p); }
            at d { table kv(k: u64 => v: u64); kv(k, v) <+ f(k, v); reply get(r, v) <~ g(r, k), kv(k, v); }",
        instances: (&[1], &[1, 1]),
        clients: &[&[("put", &[1, 1]), ("put", &[1, 2]), ("get", &[1])]],
        crashes: 0,
    },
    Handwritten {
        name: "a threshold without a ceiling",
        right: false,
        base: CEILING,
        derived: CEILING_SPLIT,
        instances: (&[1], &[1, 1]),
        clients: &[&[("go", &[1])]],
        crashes: 0,
    },
    Handwritten {
        name: "an exported count",
        right: false,
        base: COUNT,
        derived: COUNT_SPLIT,
        instances: (&[1], &[1, 1]),
        clients: &[&[("go", &[1])]],
        crashes: 0,
    },
    Handwritten {
        name: "an exported lattice value",
        right: false,
        base: LATTICE,
        derived: LATTICE_SPLIT,
        instances: (&[1], &[1, 1]),
        clients: &[&[("go", &[1])]],
        crashes: 0,
    },
    Handwritten {
        name: "monotone: a threshold",
        right: true,
        base: ENOUGH,
        derived: ENOUGH_SPLIT,
        instances: (&[1], &[1, 1]),
        clients: &[&[("go", &[1])], &[("go", &[2])]],
        crashes: 0,
    },
    Handwritten {
        name: "negation of what crosses",
        right: false,
        base: "role c; request take(x: u64) -> () at c; request want(x: u64) -> (free: bool) at c;
            at c { table taken(x: u64); taken(x) <= take(_, x); reply take(r) <~ take(r, _);
                reply want(r, true) <~ want(r, x), !taken(x); reply want(r, false) <~ want(r, x), taken(x); }",
        derived: "role c; role d; request take(x: u64) -> () at c; request want(x: u64) -> (free: bool) at d;
            message f(x: u64) to d;
            at c { f(x) @ p <~ take(_, x), d(p); reply take(r) <~ take(r, _); }
            at d { table taken(x: u64); taken(x) <= f(x);
                reply want(r, true) <~ want(r, x), !taken(x); reply want(r, false) <~ want(r, x), taken(x); }",
        instances: (&[1], &[1, 1]),
        clients: &[&[("take", &[1]), ("want", &[1])]],
        crashes: 0,
    },
    Handwritten {
        name: "a collector forgets before what it answers has come",
        right: false,
        base: FORGET,
        derived: FORGET_SPLIT,
        instances: (&[1, 1], &[1, 1, 1]),
        clients: &[&[("commit", &[1])]],
        crashes: 0,
    },
    Handwritten {
        name: "forgetting what is answered",
        right: true,
        base: ANSWERED,
        derived: ANSWERED_SPLIT,
        instances: (&[1, 1], &[1, 1, 1]),
        clients: &[&[("commit", &[1])], &[("commit", &[2])]],
        crashes: 0,
    },
    Handwritten {
        name: "a state machine without its sub-ticks",
        right: false,
        base: "role c; request m(x: u64) -> (x: u64) at c;
            at c { event a(r: Req); event f(r: Req); event b(r: Req);
                a(r) <+ m(r, _); f(r) <= m(r, _); b(r) <+ f(r); reply m(r, 1) <~ a(r), b(r); }",
        derived: "role c; role d; request m(x: u64) -> (x: u64) at c;
            message am(r: Req) to d; message fm(r: Req) to d;
            at c { event a(r: Req); a(r) <+ m(r, _); fm(r) @ p <~ m(r, _), d(p); am(r) @ p <~ a(r), d(p); }
            at d { event b(r: Req); b(r) <+ fm(r); reply m(r, 1) <~ am(r), b(r); }",
        instances: (&[1], &[1, 1]),
        clients: &[&[("m", &[1])]],
        crashes: 0,
    },
    Handwritten {
        name: "co-hashing by the key",
        right: true,
        base: BY_KEY,
        derived: BY_KEY_SPLIT,
        instances: (&[1], &[1]),
        clients: &[&[("put", &[1, 7]), ("get", &[1])], &[("put", &[2, 8]), ("get", &[1])]],
        crashes: 0,
    },
    Handwritten {
        name: "one winner per partition",
        right: false,
        base: CHOOSE,
        derived: CHOOSE_SPLIT,
        instances: (&[1], &[1]),
        clients: &[&[("bid", &[1]), ("bid", &[2]), ("bid", &[3]), ("bid", &[4])]],
        crashes: 0,
    },
    Handwritten {
        name: "a crash takes what crosses into a durable table",
        right: false,
        base: LOGS,
        derived: LOGS_SPLIT,
        instances: (&[1], &[1, 1]),
        clients: &[&[("put", &[1]), ("check", &[1])]],
        crashes: 1,
    },
];
