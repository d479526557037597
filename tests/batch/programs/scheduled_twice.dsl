// Equal messages of one tick are one fact, also on their way through `<+`: in what is sent, and in what is counted.
protocol random;
role node;
role peer;
message m(x: u64) to node;
message pair(x: u64, y: u64) to node;
message out(x: u64) to peer;
message counted(n: u64) to peer;
at node {
    event look(x: u64);
    look(x) <+ m(x);
    out(x) @ p <~ look(x), peer(p);
    event first(x: u64);
    first(x) <+ pair(x, _);
    event many(count()) <= first(_);
    counted(n) @ p <~ many(n), peer(p);
}
