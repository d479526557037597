// Variables that are bound to literals have the types of their columns, wherever the rules are put.
protocol random;
role node;
message go(a: u64) to node;
at node {
    table out(v: u64);
    table names(k: String => v: u64);
    event first(a) <= go(a);
    event wide(a: u64, x: u64);
    event narrow(a: u64, x: u8);
    wide(a, x) <= first(a), for x in 0..3;
    narrow(a, x) <= first(a), for x in 0..3;
    out(1) <+ wide(_, x), if x * 2_000_000_000 > 2_000_000_000;
    out((!x) as u64) <+ narrow(_, x);
    out(big) <+ go(_), let half = 2_000_000_000, let big = half + half;
    out(big) <+ go(_), let big = 1 << 40;
    names("a", 1) <+ go(_);
    out(names["a"].unwrap_or(0) + count(a)) <+ go(a);
}
