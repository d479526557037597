// Rules of one block whose variables have one name, and stand for other columns or have other types.
protocol random;
role node;
message go(a: u64, b: u64) to node;
at node {
    table t(x: u64, y: u64);
    table left(v: u64);
    table right(v: u64);
    table narrow(v: u8);
    event seen(v: u64);
    table ways(n: u64);
    t(a, b) <= go(a, b);
    on go(..) {
        left(v) <+ t(v, _);
        right(v) <+ t(_, v);
        seen(v) <+ t(_, _), right(v);
    }
    ways(count()) <+ seen(_);
    on t(_, _) {
        left(v + 10) <+ go(v, _);
        right(v + 10) <+ go(_, v);
    }
    on go(0, _) {
        narrow(k) <+ for k in 0..2;
        right(k) <+ for k in 0..2;
    }
}
