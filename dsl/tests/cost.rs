//! Tests of the cost notes that `anabranch check` prints.

use anabranch_dsl::plan::cost::costly;

#[track_caller]
fn check(rules: &str, expected: &[&str]) {
    let text = format!(
        "protocol p; role n; message go(q: u64, x: u64) to n; message out(x: u64) to n; at n {{
            table waiting(q: u64, who: u64); table line(q: u64, pos: u64 => job: u64); table votes(q: u64, by: n);
            on go(q, x) {{ waiting(q, x) <=; line(q, x, x) <=; votes(q, me) <=; }} waiting(_, x) <- out(x); {rules} }}"
    );
    let outcome = anabranch_dsl::parse_str(&text);
    let p = outcome.protocol.unwrap_or_else(|| panic!("{:?}", outcome.diagnostics));
    let found: Vec<String> = costly(&p).iter().map(|c| format!("{} | {}", c.what, c.order)).collect();
    assert_eq!(found, expected);
}

#[test]
fn work_proportional_to_the_change_is_not_reported() {
    check("out(j) @ me <~ go(q, pos), line(q, pos, j);", &[]);
    check("out(who) @ me <~ go(q, _), waiting(q, who);", &[]);
    check("out(q) @ me <~ go(q, _), waiting(q, _), !line(q, ..);", &[]);
    check("out(q) @ by <~ go(q, _), votes(q, by), if by != me;", &[]);
    check("out(j) @ me <~ go(q, low), for pos in low..low + 9, line(q, pos, j);", &[]);
    check("out(who) @ me <~ start(_), waiting(_, who);", &[]);
    check("view idle(q, who) <= waiting(q, who), !line(q, ..); out(who) @ me <~ new idle(_, who);", &[]);
    check(
        "view idle(q) <= waiting(q, _); view some(q) <= line(q, ..); out(q) @ me <~ new (idle(q), some(q));",
        &[],
    );
}

#[test]
fn work_that_grows_with_a_table_is_reported() {
    check(
        "out(q) @ me <~ new (waiting(q, ..), line(q, ..));",
        &[
            "for each change of `line` this reads all rows of `waiting` with one `q`, though many give the same | line -> waiting[q]",
            "for each change of `waiting` this reads all rows of `line` with one `q`, though many give the same | waiting -> line[q]",
        ],
    );
    check(
        "out(j) @ me <~ go(q, low), line(q, pos, j), if pos >= low;",
        &["for each `go` this reads all rows of `line` with one `q`, and tests each | go -> line[q] -> if"],
    );
    check(
        "timer t every 1s; out(q + who) @ me <~ t(), waiting(q, who);",
        &["for each `t` this reads all rows of `waiting` | t -> waiting"],
    );
    check(
        "view all(q => collect(who)) <= waiting(q, who);",
        &["`all` rebuilds a group's whole list when one of its rows changes | "],
    );
    check(
        "view far(a, b) <= waiting(a, b); far(a, c) <= far(a, b), waiting(b, c);",
        &["`far` is recursive over rows that can be deleted, so each change recomputes all of it | "],
    );
}
