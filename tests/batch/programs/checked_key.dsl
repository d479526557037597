// Between the deletions and the insertions of a tick a keyed view has two rows, and a look-up in it two derivations.
protocol random;
role node;
message open(k: u64) to node;
message flip(k: u64) to node;
at node {
    table a(k: u64);
    table b(k: u64);
    table c(k: u64);
    view v(k: u64 => x: u64);
    v(k, 1) <= a(k), !b(k);
    v(k, 2) <= a(k), !c(k);
    view w(k) <= a(k), if v[k].is_some();
    event seen(k) <= open(k), w(k);
    on open(k), !old a(k) { a(k) <=; b(k) <=; }
    on flip(k), old b(k) { b(k) <-; c(k) <+; }
}
