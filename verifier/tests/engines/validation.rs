//! The validation of local steps, on versions of a role that are written by hand.

use anabranch_verifier::eval::Items;
use anabranch_verifier::validation::{Validation, validate};

/// Applies the replacements in `changes` to `text`, and validates the result against the original.
fn of(text: &str, changes: &[(&str, &str)]) -> Validation {
    let changed = changes.iter().fold(text.to_owned(), |text, (from, to)| {
        assert!(text.contains(from), "{from}");
        text.replace(from, to)
    });
    let [before, after] = [text, &changed].map(|text| {
        let parsed = anabranch_lang::parse_str(text);
        parsed.protocol.unwrap_or_else(|| panic!("{text}: {:?}", parsed.diagnostics))
    });
    validate(&before, &after, "s", &Items::default(), 0).unwrap()
}

#[track_caller]
fn assert_different(found: Validation, words: &str) {
    assert!(matches!(&found, Validation::Different(text) if text.contains(words)), "{found:?}");
}

/// Two groups merge only for two orders with one product and prices of at least 100.
const ORDERS: &str = "protocol orders; role s;
    request order(qty: u64, price: u64) -> () at s;
    request lines() -> (n: u64) at s;
    at s {
        table line(req: Req => qty: u64, price: u64);
        line(req, qty, price) <= order(req, qty, price), if qty > 0 && price >= 100;
        reply order(req) <~ order(req, ..);
        event kind(req: Req, total: u64, orders: u64);
        kind(req, qty * price, count(o)) <= lines(req), line(o, qty, price);
        reply lines(req, max(n)) <~ kind(req, _, n);
    }";

#[test]
fn merged_groups_are_found() {
    let bind = ("line(o, qty, price);", "line(o, qty, price), let value = qty * price;");
    assert_different(of(ORDERS, &[("qty * price", "value"), bind]), "only after the step: derives kind(");
    let kept = of(ORDERS, &[("qty * price", "(qty, price, value).2"), bind]);
    assert!(matches!(kept, Validation::Same(ticks) if ticks >= 200), "{kept:?}");
}

const BUCKETS: &str = "protocol buckets; role s; role log; param width: u64 = 2;
    request seen(t: u64) -> (odd: bool) at s;
    message note(b: u64) to log;
    at s {
        table slot(b: u64);
        slot(t / width) <+ seen(_, t);
        note(t % width) @ l <~ seen(_, t), log(l);
        reply seen(req, matches!(t, width if width % 2 == 1)) <~ seen(req, t);
    }
    at log { on note(_) {} }";

#[test]
fn responses_messages_and_state_are_compared() {
    let right = of(BUCKETS, &[("t / width", "t / 2u64"), ("t % width", "t % 2u64")]);
    assert!(matches!(right, Validation::Same(_)), "{right:?}");
    assert_different(of(BUCKETS, &[("if width % 2", "if 2u64 % 2")]), "replies seen(");
    assert_different(of(BUCKETS, &[("t % width", "t % 3u64")]), "sends note(");
    assert_different(of(BUCKETS, &[("t / width", "t / 3u64")]), "slot(");
}

#[test]
fn a_rule_that_never_fires_is_reported() {
    let text = BUCKETS.replace("<+ seen(_, t)", "<+ seen(_, t), if t * t == 1369 + t % 1");
    let found = of(&text, &[("t / width", "t / 3u64")]);
    assert!(matches!(&found, Validation::Incomplete(why) if why.contains("never fired")), "{found:?}");
}

#[test]
fn a_request_has_one_list_of_arguments() {
    let text = "protocol sums; role s;
        request add(x: u64, y: u64) -> (sum: u64, n: u64) at s;
        at s { reply add(req, x + y, count()) <~ add(req, x, y); }";
    let found = of(text, &[("x + y", "value"), ("add(req, x, y);", "add(req, x, y), let value = x + y;")]);
    assert!(matches!(found, Validation::Same(_)), "{found:?}");
}

#[test]
fn literals_in_a_bound_tuple_have_the_types_of_their_columns() {
    let text = "protocol pairs; role s; message m(x: u64) to s;
        at s { table t(pair: (u64, u8)); t((x + 1, 200 + 100)) <= m(x); }";
    let found =
        of(text, &[("t((x + 1, 200 + 100)) <= m(x)", "t(value) <= m(x), let value = (x + 1, 200 + 100)")]);
    assert!(!matches!(found, Validation::Different(_)), "{found:?}");
}
