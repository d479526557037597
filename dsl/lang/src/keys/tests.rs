//! Tests of the form `check(program, question, answer)`: which columns the given ones determine, and over which span.

use super::*;
use crate::parse_str;

const HEAD: &str = "protocol p; use crate::{f, index, Key}; role node; role peer; param limit: u64 = 3; \
    request get(k: u64, v: u64) -> () at node; request again(k: u64) -> () at node, resend; \
    request moved(k: u64) -> () at node; message m(k: u64, v: u64) to node; message at_peer(k: u64) to peer; \
    message ids(i: Id => r: Req, k: u64) to node;";

fn parse(node: &str) -> Protocol {
    let text = format!("{HEAD} at node {{ redirect moved(r, node.at(k)) <~ moved(r, k); {node} }}");
    let outcome = parse_str(&text);
    outcome.protocol.unwrap_or_else(|| panic!("{:#?}\n{text}", outcome.diagnostics))
}

/// `question` is a span, a relation and the given columns. `answer` lists the columns that they determine, followed by
/// `tick` if rows that agree in them occur in only one tick.
#[track_caller]
fn check(node: &str, question: &str, answer: &str) {
    let p = parse(node);
    let keys = Keys::of(&p);
    let mut words = question.split_whitespace();
    let span = match words.next() {
        Some("tick") => Span::Tick,
        Some("incarnation") => Span::Incarnation,
        Some("ever") => Span::Ever,
        other => panic!("no span {other:?}"),
    };
    let name = words.next().expect("a relation");
    let rel = RelId(p.relations.iter().position(|r| r.name == name).expect("a relation") as u32);
    let columns = &p.relation(rel).columns;
    let given: Vec<usize> =
        words.map(|w| columns.iter().position(|c| c.name == w).expect("a column")).collect();
    let fixed = keys.columns(rel, &given.iter().copied().collect(), span);
    let mut found: Vec<&str> = fixed.iter().map(|c| columns[*c].name.as_str()).collect();
    if span != Span::Tick && keys.comes_once(rel, &given, span) {
        found.push("tick");
    }
    assert_eq!(found.join(" "), answer, "{question}, in {node}");
}

#[test]
fn requests() {
    check("", "ever get req", "req k v tick");
    check("", "incarnation get k", "k");
    check("", "incarnation again req", "req k");
    check("", "incarnation moved req", "req k");
    check("event e(r: Req, k: u64); e(r, k + 1) <= get(r, k, _);", "ever e r", "r k tick");
}

#[test]
fn generated_ids() {
    let e = "event e(i: Id, r: Req, k: u64); e(unique(), r, k) <= get(r, k, _);";
    check(e, "ever e i", "i r k tick");
    check(e, "tick e r", "i r k");
    // The rules of a block share an id that its prefix generates. Later literals may multiply the matches.
    let on = "table t(x: u64); event e(i: Id, x: u64); on get(r, k, v), let i = unique()";
    check(&format!("{on} {{ e(i, k) <=; }}"), "ever e i", "i x tick");
    check(&format!("{on} {{ e(i, k) <=; e(i, v) <=; }}"), "ever e i", "i");
    check(&format!("{on} {{ e(i, x) <= t(x); }}"), "ever e i", "i tick");
    let two = "event e(i: Id, x: u64); e(unique(), k) <= get(_, k, _); e(unique(), v) <= m(_, v);";
    check(two, "ever e i", "i x tick");
    let next = "event e(i: Id, x: u64); e(unique(), k) <+ get(_, k, _);";
    check(next, "ever e i", "i x tick");
    // Whatever an id determines within its tick, it determines forever.
    let state = "var n(n: u64) = 0; event e(i: Id, n: u64, c: node); e(unique(), n, me) <= get(..), n(n);";
    check(state, "ever e i", "i n c tick");
    check("event e(i: u64, n: u64); e(random(), k) <= get(_, k, _);", "ever e i", "i");
}

#[test]
fn tables() {
    let keyed = "table t(k: u64 => v: u64);";
    check(&format!("{keyed} t(k, v) <+ get(_, k, v);"), "tick t k", "k v");
    check(&format!("{keyed} t(k, v) <+ get(_, k, v);"), "incarnation t k", "k");
    check(&format!("{keyed} t(k, v) <= get(_, k, v);"), "incarnation t k", "k v");
    check(&format!("{keyed} t(k, v) <= get(_, k, v); t(k, _) <- m(k, _);"), "incarnation t k", "k");
    check(&format!("{keyed} t(k, v) <= get(_, k, v);"), "ever t k", "k");
    let open = "table t(r: Req, k: u64, n: u64); var n(n: u64) = 0;";
    check(&format!("{open} t(r, k, n) <= get(r, k, _), n(n);"), "incarnation t r", "r k n");
    check(&format!("{open} t(r, k, n) <= get(r, k, _), n(n);"), "ever t r", "r k n");
    check(&format!("{open} t(r, k, n) <= again(r, k), n(n);"), "incarnation t r", "r k");
    check(&format!("{open} t(r, k, n) <= moved(r, k), n(n);"), "incarnation t r", "r k");
    check(&format!("durable {open} t(r, k, n) <= get(r, k, _), n(n);"), "incarnation t r", "r k n");
    check("table t(k: u64, v: Max<u64>); t(k, v) <= get(_, k, v);", "tick t k", "k v");
    check("table t(r: Req, v: Max<u64>); t(r, v) <= get(r, _, v);", "incarnation t r", "r");
}

#[test]
fn inherited() {
    let t = "table t(k: u64 => v: u64); t(k, v) <+ m(k, v);";
    check(&format!("{t} event e(k: u64, v: u64); e(k, v) <= m(k, _), t(k, v);"), "tick e k", "k v");
    check(&format!("{t} event e(k: u64, v: u64); e(k, v) <= m(k, _), t(_, v);"), "tick e k", "k");
    check(&format!("{t} event e(k: u64, v: u64); e(k, v) <= m(k, _), t(_, v), t(k, v);"), "tick e k", "k v");
    check(&format!("{t} event e(k: u64, v: u64); e(k, v) <= m(k, v), t(k, _);"), "tick e k", "k");
    check(&format!("{t} view w(k: u64, v: u64); w(k, v) <= t(k, v), if v > 1;"), "tick w k", "k v");
    check(&format!("{t} view w(k: u64, v: u64); w(k, v) <= t(k, v), if v > 1;"), "incarnation w k", "k");
    check(&format!("{t} event e(k: u64, v: Option<u64>); e(k, t[k]) <= m(k, _);"), "tick e k", "k v");
    check(&format!("{t} event e(k: u64, v: u64); e(k, v) <= new t(k, v);"), "tick e k", "k v");
    check("event e(k: u64, v: u64); e(k, v) <= m(k, v), if k == v;", "ever e k", "k v");
    check("event e(k: u64, v: u64); e(k, v) <= m(k, v), if k == v || v > 1;", "ever e k", "k");
    check("event e(k: u64, v: u64); e(k, x) <= m(k, _), for x in 0..k;", "tick e k", "k");
    // A declared key.
    check("event e(k: u64 => v: u64); e(k, v) <= m(k, v);", "tick e k", "k v");
    check("event e(k: u64 => v: u64); e(k, v) <= m(k, v);", "ever e k", "k");
}

#[test]
fn several_rules() {
    let e = "event e(k: u64, v: u64, w: u64);";
    check(&format!("{e} e(k, 1, 2) <= m(k, _); e(k, 2, 1) <= m(k, _);"), "ever e k", "k");
    check(&format!("{e} e(k, 1, 2) <= m(k, _); e(k, 2, 1) <= m(k, _);"), "ever e k v", "k v w");
    check(&format!("{e} e(k, 1, 2) <= m(k, _); e(k, 1u64, 1) <= m(k, _);"), "ever e k v", "k v");
}

#[test]
fn aggregates() {
    check("event e(k => choose(r)) <= get(r, k, _);", "tick e k", "k choose");
    check("event e(k => choose(r)) <= get(r, k, _);", "ever e k", "k");
    // The chosen request arrived in this tick, and arrives only once.
    check("event e(k, choose(r)) <= get(r, k, _);", "incarnation e choose", "k choose tick");
    check("event e(choose(r)) <= get(r, _, _);", "tick e", "choose");
    check("event e(choose(r)) <= again(r, _);", "incarnation e choose", "choose");
    check("event e(k, count(r)) <= get(r, k, _);", "incarnation e count", "count");
    check("event e(index(), r, k) <= get(r, k, _);", "tick e index", "index r k");
    check("event e(index(), r, k) <= get(r, k, _);", "incarnation e index", "index");
    check("event e(index(v), k) <= get(_, k, v);", "tick e index", "index");
    check("event e(k, index(k)) <= get(_, k, _);", "tick e index", "k index");
}

#[test]
fn injective_expressions_determine_their_variables() {
    let e = |value: &str| format!("event e(k: Req, v: u64); e(r, x) <= get(r, k, _), let x = {value};");
    check(&e("k + 1"), "tick e v", "v");
    let recoverable = |body: &str, value: &str| {
        let p = parse(&format!(
            "table s(k: Key, n: node, u: u64); event e(v: u64); e(1) <= {body}, let x = {value};"
        ));
        Keys::of(&p)
            .rule(p.rules.last().expect("a rule"))
            .fixed(["x"], Span::Ever)
            .into_iter()
            .collect::<String>()
    };
    let s = "m(_, _), s(k, n, u)";
    assert_eq!(recoverable(s, "(k, Some(u))"), "kux");
    assert_eq!(recoverable(s, "n.index()"), "nx");
    assert_eq!(recoverable(s, "u.clone()"), "ux");
    assert_eq!(recoverable(s, "(n.index(), [u, 1])"), "nux");
    assert_eq!(recoverable(s, "Key { a: u, b: k }"), "kux");
    // User-defined methods and functions need not be injective.
    assert_eq!(recoverable(s, "k.index()"), "x");
    assert_eq!(recoverable(s, "k.clone()"), "x");
    assert_eq!(recoverable(s, "u.index()"), "x");
    assert_eq!(recoverable(s, "Key(u)"), "x");
    assert_eq!(recoverable(s, "index(n)"), "x");
    assert_eq!(recoverable(s, "Key { a: u, ..f(k) }"), "x");
    assert_eq!(recoverable(s, "format!(\"{u}\")"), "x");
}

#[test]
fn names_in_format_strings_are_variables() {
    let fixed = |value: &str, given: &str| {
        let p = parse(&format!("event e(s: String); e(s) <= m(k, v), let s = {value};"));
        let keys = Keys::of(&p);
        keys.rule(p.rules.last().expect("a rule")).fixed(given.split(' '), Span::Ever).contains("s")
    };
    for value in [
        "format!(\"{k}-{}\", v)",
        "format!(\"{:>v$}\", k)",
        "format!(\"{k:.*}\", v)",
        "{ println!(\"{k}\"); v.to_string() }",
        "{ panic!(r#\"{v:?}\"#, k) }",
        "crate::f!(\"\\x7bk}\", 0..v)",
    ] {
        assert!(fixed(value, "k v"), "{value}");
        assert!(!fixed(value, "k"), "{value}");
        assert!(!fixed(value, "v"), "{value}");
    }
}

#[test]
fn incarnation_and_tick() {
    let e = |value: &str| format!("event e(k: u64, v: u64); e(k, {value}) <= m(k, _);");
    check(&e("k * 2"), "ever e k", "k v");
    check(&e("k + limit"), "ever e k", "k");
    check(&e("k + limit"), "incarnation e k", "k v");
    check(&e("k + peer.len()"), "incarnation e k", "k v");
    check(&e("k + now_ms()"), "incarnation e k", "k");
    check(&e("k + now_ms()"), "tick e k", "k v");
    check("event e(n) <= start(n);", "incarnation e", "n tick");
    check("event e(i: Id, r: Req, k: u64); e(i, r, k) <= ids(i, r, k);", "ever e i", "i r k");
    check("event e(i: Id, r: Req, k: u64); e(i, r, k) <= ids(i, r, k);", "incarnation e r", "r");
}

#[test]
fn messages_that_come_once() {
    let once = |rules: &str| {
        let e = "event e(i: Id, r: Req, k: u64); e(unique(), r, k) <= get(r, k, _);";
        let p = parse(&format!("{e} {rules}"));
        let rel = p.relations.iter().position(|r| r.name == "ids").expect("a message");
        Keys::of(&p).sent_once().contains(&RelId(rel as u32))
    };
    assert!(once("ids(i, r, k) @ n <~ e(i, r, k), node(n);"));
    assert!(once("ids(i, r, 1) @ me <~ e(i, r, 1); ids(i, r, 2) @ me <~ e(i, r, 2);"));
    assert!(once("event f(i: Id, r: Req); f(i, r) <= e(i, r, _); ids(i, r, 1) @ me <~ f(i, r);"));
    // Duplicates from two rules, from several matches, from an event with several derivations, and from retries.
    assert!(!once("ids(i, r, k) @ me <~ e(i, r, k), if k > 1; ids(i, r, k) @ me <~ e(i, r, k), if k < 9;"));
    assert!(!once("ids(i, r, k) @ me <~ e(i, r, k), m(_, _);"));
    let f = "event f(i: Id, r: Req); f(i, r) <= e(i, r, k), if k > 1; f(i, r) <= e(i, r, _);";
    assert!(!once(&format!("{f} ids(i, r, 1) @ me <~ f(i, r);")));
    let open = "table open(i: Id, r: Req); open(i, r) <= e(i, r, _); timer nag(i: Id, r: Req) every 1s while open(i, r);";
    assert!(!once(&format!("{open} ids(i, r, 1) @ me <~ nag(i, r);")));
    assert!(!once("ids(i, r, k) @ me <~ ids(i, r, k);"));
}

#[test]
fn combinations() {
    let single = |body: &str, given: &str| {
        let p = parse(&format!(
            "table t(k: u64 => v: u64); t(1, 1) <+ m(..); table s(a: u64, b: u64); event e(x: u64); e(1) <= {body};"
        ));
        let keys = Keys::of(&p);
        keys.rule(p.rules.last().expect("a rule")).single(given.split(' '), Span::Tick)
    };
    assert!(single("m(k, v)", "k v"));
    assert!(!single("m(k, _)", "k"));
    assert!(single("m(k, v), t(v, _)", "k v"));
    assert!(!single("m(k, v), s(v, _)", "k v"));
    assert!(single("m(k, v), new s(v, _)", "k v"));
    assert!(single("get(r, ..)", "r"));
    assert!(single("m(k, v), for x in 0..k", "k v x"));
    assert!(!single("m(k, v), for x in vec![k, k]", "k v x"));
    assert!(single("new (t(k, v), s(v, _))", "k v"));
}

/// Asserts which events and messages may have several derivations in a tick.
#[track_caller]
fn repeated(rules: &str, answer: &str) {
    let p = parse(&format!(
        "event e(k: u64); event f(k: u64); table t(k: u64, v: u64); t(k, v) <= m(k, v); {rules}"
    ));
    let found = Keys::of(&p).repeated();
    let names: Vec<&str> = found.iter().map(|rel| p.relation(*rel).name.as_str()).collect();
    assert_eq!(names.join(" "), answer, "{rules}");
}

#[test]
fn derivations() {
    repeated("e(k) <= get(_, k, _);", "e");
    repeated("e(k) <= m(k, 3); at_peer(k) @ x <~ e(k), peer(x);", "");
    repeated("e(k) <= m(k, _); at_peer(k) @ x <~ e(k), peer(x);", "at_peer e");
    repeated("e(k) <= m(k, 3), t(k, _);", "e");
    repeated("e(k) <= m(k, 3), t(k, 1);", "");
    repeated("e(k) <= m(k, 3); e(k) <= m(k, 4); f(1) <= m(1, 1); f(2) <= m(1, 1);", "e");
    repeated("e(k) <+ m(k, 3); f(k) <= e(k);", "");
    repeated("e(count(v)) <= m(_, v); f(k) <= e(k);", "");
    repeated("e(count(v)) <= m(k, v), let _ = k; f(count(v) + k - k) <= m(k, v);", "f");
    repeated("on m(k, v), let i = unique() { e(k) <=; ids(i, r, k) @ me <~ again(r, _); }", "e");
}
