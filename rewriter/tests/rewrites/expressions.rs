//! Expressions that a rewrite writes keep their groups, scopes and types.

use crate::rewrites::relaxed::{accepted, named, refused, split};

const ORDERS: &str = "protocol orders; role s;
    request order(qty: u64, price: u64) -> () at s;
    request lines() -> (n: u64) at s;
    at s {
        table line(req: Req => qty: u64, price: u64);
        line(req, qty, price) <= order(req, qty, price);
        reply order(req) <~ order(req, ..);
        event kind(req: Req, total: u64, orders: u64);
        table seen(qty: u64);
        on lines(req), line(o, qty, price) {
            kind(req, qty * price, count(o)) <=;
            seen(qty) <=;
        }
        reply lines(req, max(n)) <~ kind(req, _, n);
    }";
const HOIST: &str = "name = 's'\n[[step]]\nrewrite = 'hoist'\nrole = 's'\nmove = ['kind']";

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no `{part}` in\n{text}");
}

#[test]
fn hoist_keeps_the_groups_of_an_aggregate() {
    for aggregate in ["count(o)", "sum(qty)", "choose(price)", "index() + count(o)"] {
        let scaled = accepted(&ORDERS.replace("count(o)", aggregate), HOIST, "hoist.unconditional");
        assert_has(&scaled, &format!("kind(req, (qty, price, value).2, {aggregate})"));
    }
}

#[test]
fn hoist_writes_the_variable_alone_where_the_groups_stay() {
    let plain = ORDERS.replace("count(o)", "1");
    assert_has(&accepted(&plain, HOIST, "hoist.unconditional"), "kind(req, value, 1)");
    let numbered = ORDERS.replace("count(o)", "index()");
    assert_has(&accepted(&numbered, HOIST, "hoist.unconditional"), "kind(req, value, index())");
    let sum = ORDERS.replace("qty * price", "qty + 1");
    assert_has(&accepted(&sum, HOIST, "hoist.unconditional"), "kind(req, value, count(o))");
    // The key of `line` determines `qty` and `price`.
    let by_key = ORDERS.replace("kind(req, qty * price, count(o))", "kind(o, qty * price, count(req))");
    assert_has(&accepted(&by_key, HOIST, "hoist.unconditional"), "kind(o, value, count(req))");
}

#[test]
fn hoist_does_not_reuse_a_variable_of_the_block() {
    let scaled = accepted(&ORDERS.replace("price", "value"), HOIST, "hoist.unconditional");
    assert_has(&scaled, "let value_2 = qty * value");
}

#[test]
fn hoist_refuses_a_calculation_with_two_types() {
    let text = ORDERS.replace("qty * price", "256 >> qty").replace("seen(qty) <=", "seen(256 >> qty) <=");
    accepted(&text, HOIST, "hoist.unconditional");
    refused(&text, ("seen(qty: u64)", "seen(qty: u16)"), HOIST, "hoist.types", "256 >> qty");
    let text = text.replace("256 >> qty", "(qty + 1, 1)").replace("total: u64", "total: (u64, u8)");
    refused(&text, ("seen(qty: u64)", "seen(qty: (u64, u16))"), HOIST, "hoist.types", "(qty + 1, 1)");
}

const BUCKETS: &str = "protocol buckets; role s; param width: u64 = 2;
    request add(t: u64) -> () at s;
    request seen(t: u64) -> (yes: bool) at s;
    at s {
        table slot(b: u64 => yes: bool);
        slot(t / width, true) <= add(_, t);
        reply add(req) <~ add(req, _);
        reply seen(req, slot[t / width].is_some()) <~ seen(req, t);
    }";

fn cohash(key: &str) -> String {
    format!("name = 's'\n[[step]]\nrewrite = 'cohash'\nrole = 's'\nkey = '{key}'")
}

#[test]
fn a_param_is_replaced_only_where_its_name_means_the_param() {
    for (written, expected) in [
        ("matches!(t, width if width % 2 == 1)", None),
        ("matches!(Some(t), Some(width) if (width + 1) % 2 == 1)", None),
        ("Some(t).is_some_and(|width| width % 2 == 1)", None),
        ("(match t { width => width % 2 == 1 })", None),
        ("matches!(t % width, width if width % 2 == 1)", Some("matches!(t % 2u64, width if width % 2 == 1)")),
        ("matches!(t, n if n % width == 1)", Some("matches!(t, n if n % 2u64 == 1)")),
    ] {
        let text = BUCKETS.replace(".is_some())", &format!(".is_some() && {written})"));
        let scaled = accepted(&text, &cohash("add by t / width"), "cohash.param");
        assert_has(&Vec::from_iter(scaled.split_whitespace()).join(" "), expected.unwrap_or(written));
    }
}

#[test]
fn several_params_are_fixed_together() {
    let text =
        BUCKETS.replace("t / width", "(t + base) / width").replace("role s;", "role s; param base: u64 = 1;");
    assert_has(&accepted(&text, &cohash("b"), "cohash.param"), "routed by ((t + 1u64) / 2u64)");
}

#[test]
fn partial_fixes_a_param_in_its_key() {
    let (text, plan) = named("partial_param");
    assert_has(&accepted(&text, &plan, "partial.param"), "require width == 2u64;");
}

#[test]
fn a_constant_in_a_routing_has_the_type_of_its_column() {
    for (ty, constant, key, routing) in [
        ("u64", "7", "shard(&k)", "shard(&7u64)"),
        ("Key", "7", "shard(&k)", "shard(&7u16)"),
        ("u64", "5000000000", "k / 10", "(5000000000u64 / 10)"),
        ("u64", "300", "k as u8", "300u64 as u8"),
        ("(u64, u64)", "(1, 5000000000)", "k", "(1u64, 5000000000u64)"),
        ("String", "\"motd\"", "k", "String::from(\"motd\")"),
        ("i64", "-1", "k", "(-1i64)"),
        ("u64", "ROOT", "k", "routed by ROOT"),
        // Every integer type gives this one the same hash.
        ("u64", "70", "k / 10", "(70 / 10)"),
    ] {
        let text = format!(
            "protocol store; use super::{{ROOT, shard}}; type Key = u16; role s;
            request put(k: {ty}, v: u64) -> () at s;
            request motd() -> (v: Option<u64>) at s;
            at s {{
                durable table kv(k: {ty} => v: u64);
                kv(k, max(v)) <+ put(_, k, v);
                reply put(req) <~ put(req, ..);
                reply motd(req, kv[{constant}]) <~ motd(req);
            }}"
        );
        let scaled = accepted(&text, &cohash(&format!("put by {key}")), "cohash.constant");
        assert_has(scaled.lines().find(|line| line.starts_with("request motd")).unwrap(), routing);
    }
}

#[test]
fn an_event_whose_first_rule_has_a_keyword_can_be_sent() {
    let text = "protocol set; role s;
        request put(k: u64) -> (fresh: bool) at s;
        at s {
            table kv(k: u64);
            kv(k) <= put(_, k);
            reply put(req, true) <~ put(req, k), !old kv(k);
            reply put(req, false) <~ put(req, k), old kv(k);
        }";
    let naming = "[[step]]\nrewrite = 'naming'\nrole = 's'\nhead = 'put'\nevent = 'answer'\n[[step]]";
    let plan = split("functional", "s", "['put']").replace("[[step]]", naming);
    assert_has(&accepted(text, &plan, "naming.draws"), "message answer_to_other(req: Req, c1: bool)");
}
