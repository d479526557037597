// A literal under an aggregate, `let None`, and a guard behind a scan: these had two types, did not compile, or panicked.
protocol random;
role node;
message go(k: u64) to node;
at node {
    table out(v: u64);
    out(sum(1 << (k % 8 + 30))) <= go(k);
    out(k) <= go(k), let None = k.checked_sub(2);
    table a(y: u64);
    table bad(y: u64, o: Option<u64>);
    event e(o: Option<u64>);
    on go(_) { a(0) <=; bad(0, None) <=; e(None) <=; }
    out(v) <= e(o), a(y), !bad(y, o), let v = o.unwrap();
}
