// The event is inlined into its writer, and then the prefix, whose draws must not be copied for each of its rules.
protocol random;
role node;
role peer;
message make(x: u64) to node;
message made(id: Id) to peer;
at node {
    table first(id: Id);
    table second(id: Id, lot: u64);
    event wanted(x) <= make(x);
    on wanted(x), let id = unique(), let lot = random() % 3 {
        first(id) <=;
        second(id, lot) <=;
        made(id) @ p <~ peer(p);
    }
}
