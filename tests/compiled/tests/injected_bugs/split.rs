//! An incorrect rewrite: a node that was split although a precondition fails.

anabranch::protocol! {
    /// Two tables on one node, which both store the first note for each key.
    protocol whole;
    role writer;
    role left;
    request write(k: u64, v: u64) -> (sent: bool) at writer;
    request read(k: u64) -> (a: u64, b: u64) at left;
    message note(k: u64, v: u64) to left;
    at writer {
        note(k, v) @ l <~ write(_, k, v), left(l);
        reply write(req, true) <~ write(req, _, _);
    }
    at left {
        durable table first(k: u64 => v: u64);
        durable table again(k: u64 => v: u64);
        event pick(k, min(v)) <= note(k, v);
        first(k, v) <= pick(k, v), !old first(k, _);
        again(k, v) <= pick(k, v), !old again(k, _);
        reply read(req, a, b) <~ read(req, k), first(k, a), again(k, b);
        reply read(req, 0, 0) <~ read(req, k), !first(k, _);
    }
}

anabranch::protocol! {
    /// The second table is on a separate node, which may receive the notes in a different order.
    protocol halves;
    role writer;
    role left;
    role right;
    request write(k: u64, v: u64) -> (sent: bool) at writer;
    request read(k: u64) -> (a: u64, b: u64) at left;
    message note(k: u64, v: u64) to left;
    message copy(k: u64, v: u64) to right;
    message ask(req: Req, k: u64, a: u64) to right;
    at writer {
        note(k, v) @ l <~ write(_, k, v), left(l);
        copy(k, v) @ r <~ write(_, k, v), right(r);
        reply write(req, true) <~ write(req, _, _);
    }
    at left {
        durable table first(k: u64 => v: u64);
        event pick(k, min(v)) <= note(k, v);
        first(k, v) <= pick(k, v), !old first(k, _);
        ask(req, k, a) @ r <~ read(req, k), first(k, a), right(r);
        reply read(req, 0, 0) <~ read(req, k), !first(k, _);
    }
    at right {
        durable table again(k: u64 => v: u64);
        event pick(k, min(v)) <= copy(k, v);
        again(k, v) <= pick(k, v), !old again(k, _);
        reply read(req, a, b) <~ ask(req, k, a), again(k, b);
        reply read(req, 0, 0) <~ ask(req, k, _), !again(k, _);
    }
}
