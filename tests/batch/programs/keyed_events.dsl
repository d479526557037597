// The key of an event holds whatever writes it.
protocol random;
role node;
message go(a: u64, b: u64) to node;
at node {
    event later(k: u64 => v: u64);
    later(0, v) <+ go(2, b), for v in 0..b;
    event folded(k: u64 => v: u64);
    folded(0, b + count(a)) <= go(a, b), if a == 1;
    table seen(v: u64);
    seen(v) <= later(_, v);
    seen(v) <= folded(_, v);
}
