// Elements that are written, iterators that borrow or calculate, and guards behind a scan: these did not compile, or panicked.
protocol random;
role node;
message go(k: u64) to node;
at node {
    table out(v: u64);
    out(y) <= go(k), let xs = vec![k, 1], for y in xs.iter().copied();
    out(y) <= go(k), for y in (0..3u64).map(|i| i * k);
    out(y) <= go(k), for y in { let mut ys = vec![1u64, 2]; ys[k as usize] += 7; ys };
    out(y) <= go(k), for y in { let mut ys = vec![vec![k, 2]]; ys[0].sort_unstable(); ys.remove(0) };
    out(sum(1 << (k % 8 + 30))) <= go(k);
    out(k) <= go(k), let None = k.checked_sub(2);
    table a(y: u64);
    table bad(y: u64, o: Option<u64>);
    event e(o: Option<u64>);
    on go(_) { a(0) <=; bad(0, None) <=; e(None) <=; }
    out(v) <= e(o), a(y), !bad(y, o), let v = o.unwrap();
}
