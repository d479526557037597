// A look-up that finds nothing was taken for a row of the view, which has one: so all keys were taken to be one.
// And the numbers of one group left as so many copies.
protocol random;
role node;
message go(k: u64) to node;
message told(k: u64, n: u64) to node;
at node {
    var cur(k: u64, v: u64) = (0, 0);
    view w(k: u64 => v: u64);
    w(k, v) <= cur(k, v);
    table a(k: u64);
    a(k) <= go(_), for k in 1u64..4;
    event e() <= new (a(k), if w[k].is_none());
    event c(count()) <= e();
    table out(n: u64);
    out(n) <= c(n);
    told(k, index() / 100) @ me <~ go(k), for i in 0u64..3;
    event copies(k, count()) <= told(k, _);
    out(n) <= copies(_, n);
}
