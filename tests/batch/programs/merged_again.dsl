// A deleted row stays if `<+` gives it again. Rows of one key count as what they merge to.
protocol random;
role node;
message go(k: u64) to node;
at node {
    table t(k: u64, a: Max<u64>, b: Min<u64>);
    t(k, 1, 1) <= go(k);
    on go(k) { t(k, ..) <-; t(k, 1, k) <+; t(k, k, 1) <+; t(k, 1, 1) <+; }
    event fresh(k) <= new t(k, ..);
    table seen(k: u64);
    seen(k) <= fresh(k);
}
