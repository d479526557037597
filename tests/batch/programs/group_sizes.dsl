// Two counts of one table, a condition on a count that names its group twice, and a gap that is retracted before it is added.
protocol random;
role node;
message put(x: u64, y: u64) to node;
message take(x: u64, y: u64) to node;
at node {
    table t(x: u64, y: u64);
    t(x, y) <= put(x, y);
    t(x, y) <- take(x, y);
    view one(x => count(y)) <= t(x, y);
    view other(x => count(y)) <= t(x, y);
    view some(x) <= one(x, n), if n >= 1;
    view many(x) <= other(x, n), if n >= 2;
    view pair(x: u64, y: u64);
    pair(x, x) <= one(x, n), if n >= 1;
    event grew(x) <= new some(x);
    event filled(x) <= new many(x);
    event paired(x, y) <= put(x, y), pair(x, y);

    table s(x: u64, y: u64);
    s(x, y) <= put(x, y);
    s(x, y) <- take(x, y);
    view gap(first_gap(x)) <= s(x, y), !s(y, x);
}
