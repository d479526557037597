use super::parse;
use anabranch_rewriter::dependencies::Dependencies;

const G: &str = "protocol p; use crate::{f, g}; role node; role peer; message m(k: u64, v: u64) to node; \
    message n(x: u64, y: u64) to node; message out(x: u64, y: u64) to peer; request put(a: u64, b: u64) -> () at node;";

/// All dependencies, as `relation: column = value`.
fn check(node: &str, peer: &str, expect: &[&str]) {
    let text = format!("{G} at node {{ {node} }} at peer {{ {peer} }}");
    let p = parse(&text);
    let found = Dependencies::of(&p);
    let mut all = Vec::new();
    for rel in (0..p.relations.len() as u32).map(anabranch_lang::ir::RelId) {
        let name = &p.relation(rel).name;
        all.extend(found.text(&p, rel).into_iter().map(|t| format!("{name}: {t}")));
    }
    assert_eq!(all, expect, "{text}");
}

#[test]
fn functions() {
    let s = "table s(h: u64, v: u64); s(f(&v), v) <= m(_, v);";
    check(s, "", &["s: h = f(&v)"]);
    check(&format!("{s} view w(h, v) <= s(h, v), if h > 1;"), "", &["s: h = f(&v)", "w: h = f(&v)"]);
    check(&format!("{s} s(h, v) <= s(h, v), m(h, _);"), "", &["s: h = f(&v)"]);
    check(&format!("{s} s(g(&v), v) <= m(_, v);"), "", &[]);
    check(&format!("{s} s(h, v) <= m(h, v);"), "", &[]);
    check("table s(h: u64, v: u64); s(f(&v) + now_ms(), v) <= m(_, v);", "", &[]);
}

#[test]
fn through_messages() {
    let send = "out(f(&x), x) @ p <~ put(_, x, _), peer(p);";
    check(send, "table t(a: u64, b: u64); t(a, b) <= out(a, b);", &["out: x = f(&y)", "t: a = f(&b)"]);
    check(&format!("{send} out(1, x) @ p <~ put(_, x, _), peer(p);"), "", &[]);
}

#[test]
fn arguments_of_a_request() {
    check("event e(a: u64, req: Req); e(a, choose(req)) <= put(req, a, _);", "", &["e: a = req's a"]);
    check("event e(req: Req, h: u64); e(req, f(&b)) <= put(req, _, b);", "", &["e: h = f(&req's b)"]);
    // Two aggregates may look at two requests, and two rules at two arguments.
    check("event e(min(a), choose(req)) <= put(req, a, _);", "", &[]);
    check("event e(req: Req, x: u64); e(req, a) <= put(req, a, _); e(req, b) <= put(req, _, b);", "", &[]);
    check("event e(req, x) <= put(req, ..), put(_, x, _);", "", &[]);
}

#[test]
fn tables_that_stay() {
    let owner = "durable table owner(k: u64 => s: u64); owner(k, s) <= put(_, k, s); table data(k: u64, s: u64, v: u64);";
    let data = "data(k, s, v) <= m(k, v), owner(k, s);";
    check(&format!("{owner} {data}"), "", &["data: s = owner[k]"]);
    // Overwritten, deleted from, or emptied by a crash.
    check(&format!("{} {data}", owner.replace("owner(k, s) <=", "owner(k, s) <+")), "", &[]);
    check(&format!("{owner} {data} owner(k, _) <- n(k, _);"), "", &[]);
    check(&format!("{} {data}", owner.replace("durable", "")), "", &[]);
    check(&format!("{owner} {data} data(k, s, v) <= m(k, v), put(_, k, s);"), "", &[]);
}
