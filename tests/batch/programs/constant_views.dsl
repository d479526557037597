// Instances are there from the beginning: a view counts each way once, and loses its row with the last one.
protocol random;
role node;
role peer;
message go(a: u64) to node;
at node {
    table down(who: node);
    down(me) <= go(0);
    down(me) <- go(1);
    view pairs(count()) <= node(p), peer(q);
    view twice(count()) <= node(p), node(q);
    view up(p) <= node(p), peer(_), !down(p);
    view none(p) <= down(p), !node(p);
    timer probe(p: node, q: peer) every 5ms while node(p), peer(q), !down(p);
    event seen(p) <= probe(p, _), up(p), pairs(_), twice(_), !none(p);
}
