//! Which arithmetic errors stop a node, and the warnings about inputs that collide or overflow.

use anabranch_lang::effects::stopping;
use anabranch_lang::ir::RoleId;

/// Whether an error stops the node, and the codes of the warnings.
fn judge(rules: &str) -> (bool, String) {
    let outcome = anabranch_lang::parse_str(&format!(
        "protocol p; role bank;
        request pay(k: u64, n: u64) -> (done: bool) else u8 at bank;
        at bank {{
            table purse(k: u64 => n: u64); table log(n: u64); var total(n: u64) = 0; ghost table seen(n: u64);
            event turn(choose(req)) <= pay(req, ..);
            {rules}
        }}"
    ));
    let protocol = outcome.protocol.unwrap_or_else(|| panic!("{rules}: {:?}", outcome.diagnostics));
    let codes = outcome.diagnostics.iter().map(|warning| warning.code);
    let codes = codes.filter(|code| ["arithmetic", "conflict", "lost-update"].contains(code));
    (!stopping(&protocol, RoleId(0)).is_empty(), Vec::from_iter(codes).join(" "))
}

const REPLY: &str = "reply pay(req, true) <~ pay(req, ..);";

#[test]
fn an_error_that_cancels_all_effects_of_its_input_stops_nothing() {
    for rules in [
        "log(n - 1) <= pay(_, _, n);",
        "on turn(req), pay(req, k, n), purse(k, have) { purse(k, have - n) <+; reply pay(req, true) <~; }",
        "event rest(req, 5 - n) <= pay(req, _, n); log(n) <= rest(_, n); reply pay(req, true) <~ rest(req, _);
         refuse pay(req, 0) <~ pay(req, ..), !rest(req, _);",
        "log(n - 1) <= pay(_, 0, n); reply pay(req, true) <~ pay(req, k, _), if k != 0;",
        "log(rest) <= pay(_, _, n), let rest = 5 - n; reply pay(req, true) <~ pay(req, _, m), let _ = 5 - m;",
        "reply pay(req, sum(n) > 0) <~ pay(req, ..), purse(_, n);",
        &format!("seen(n - 1) <= pay(_, _, n); view less(n / 2) <= log(n); {REPLY}"),
        &format!("log(or_cancel!(n - 1)) <= pay(_, _, n); {REPLY}"),
    ] {
        assert_eq!(judge(rules), (false, String::new()), "{rules}");
    }
}

#[test]
fn an_error_that_would_cancel_some_effects_stops_the_node() {
    for rules in [
        &format!("log(n - 1) <= pay(_, _, n); {REPLY}"),
        &format!("log(sum(n)) <= pay(_, _, n); {REPLY}"),
        &format!("log(k / n) <= pay(_, k, n), if k > 0; {REPLY}"),
        &format!("log(n) <= pay(_, k, n), let _ = k - n, if k >= n; {REPLY}"),
        "log(n - i) <= pay(_, _, n), for i in 0..3;",
        "on pay(req, k, n) { log(have - n) <= purse(k, have); reply pay(req, true) <~; }",
        "log(n) <= pay(_, _, n); reply pay(req, n * 2 > 9) <~ pay(req, _, n);",
        "event by(n: u64); by(k) <= pay(_, k, _); by(n) <= pay(_, _, n); log(5 - n) <= by(n);",
        "event large(req) <= pay(req, k, n), if k + n > 9; log(n) <= pay(req, _, n), !large(req);",
        "event rest(req, 5 - n) <= pay(req, _, n); log(k) <= pay(req, k, _), rest(req, _); reply pay(req, false) <~ pay(req, ..), !rest(req, _);",
        "event price(req => n * 2) <= pay(req, _, n); on pay(req, ..) { log(price[req].unwrap_or(0)) <=; reply pay(req, true) <~; }",
        "event over(req) <= pay(req, k, n), if k + n > 9; reply pay(req, true) <~ pay(req, ..), !over(req); refuse pay(req, 0) <~ over(req);",
        "log(n) <= pay(_, _, n); purse(n, n + 1) <+ new log(n);",
    ] {
        assert_eq!(judge(rules), (true, "arithmetic".into()), "{rules}");
    }
}

#[test]
fn a_guard_or_a_small_range_needs_no_warning() {
    for rules in [
        "log(n - 1) <= pay(_, _, n), if n > 0;",
        "log(have - n) <= pay(_, k, n), purse(k, have), if have >= n;",
        "event may(k, n) <= pay(_, k, n), if n <= k; log(k - n) <= may(k, n);",
        "log(if k >= n { k - n } else { n - k }) <= pay(_, k, n);",
        "log(n * 2 + k % 7) <= pay(_, k, n), if n < 1000;",
        "log(k / n) <= pay(_, k, n), if n != 0;",
        "total(n + count(req)) <+ pay(req, ..), total(n);",
        "log(k - n) <= pay(_, k, n), if !(k < n);",
        "log(1 << n) <= pay(_, _, n), if n < 64;",
        "} request close(k: u64) -> () at bank; at bank {
         event claim(k: u64, req: Req); claim(k, req) <= pay(req, k, _); claim(k, req) <= close(req, k);
         event winner(k => min(req)) <= claim(k, req); reply close(req) <~ close(req, _);
         event may(k, n) <= pay(req, k, n), winner(k, req), if purse[k].unwrap_or(0) >= n;
         log(purse[k].unwrap_or(0) - n) <= may(k, n);",
    ] {
        assert_eq!(judge(&format!("{rules} {REPLY}")), (true, String::new()), "{rules}");
    }
}

#[test]
fn requests_of_one_tick_may_collide() {
    for (rules, expected) in [
        ("purse(k, n) <+ pay(_, k, n);", "conflict"),
        ("event put(k, n) <= pay(_, k, n); purse(k, n) <= put(k, n), !old purse(k, _);", "conflict"),
        ("purse(k, n + 1) <+ pay(_, k, _), purse(k, n);", "lost-update"),
        ("purse(k, purse[k].unwrap_or(0).saturating_add(1)) <+ pay(_, k, _);", "lost-update"),
        ("} message vote(by: u64) to bank; at bank { total(n + 1) <+ vote(_), total(n);", "lost-update"),
        ("purse(k, max(n)) <+ pay(_, k, n);", ""),
        ("purse(k, n) <+ turn(req), pay(req, k, n);", ""),
        ("purse(k, 0) <+ pay(_, k, _);", ""),
        ("table open(req: Req => n: u64); open(req, n) <= pay(req, _, n);", ""),
    ] {
        assert_eq!(judge(rules).1, expected, "{rules}");
    }
}
