// Equal rows that come from a probed event, a recursion, or the draws of an aggregate.
protocol random;
role node;
message go(a: u64) to node;
at node {
    event halves(x: u64);
    halves(i / 2) <= go(_), for i in 0..2u64;
    event both(a: u64, x: u64);
    both(a, x) <= go(a), halves(x);
    both(a, i / 2) <= go(a), if a > 9, for i in 0..2u64;
    event rows(a, count()) <= both(a, _);

    event reached(x: u64);
    event drawn(x: u64, id: Id);
    reached(a) <= go(a);
    reached(x) <= drawn(x, _);
    drawn(x, unique()) <= reached(x), reached(x);

    event order(0, index(random())) <= go(_), for i in 0..4u64;
    event groups(g) <= order(g, _);
    event total(count()) <= groups(_);

    table t(x: u64);
    t(a) <= go(a);
    event routed(unique()) <= new (let y = 1u64, t(x), if x > y);
}
