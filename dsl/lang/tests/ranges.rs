//! Which conditions and heads make a rule read an ordered index.

use anabranch_lang::diag::Severity;
use anabranch_lang::ir::RoleId;
use anabranch_lang::plan::{Op, Step, lower};

/// The columns of the index that `event e(q, {head}) <= go(..), {body}` reads, with `<` for each upper bound, `>` for
/// each lower bound, and the direction of a page.
#[track_caller]
fn range(head: &str, body: &str) -> String {
    let text = format!(
        "protocol p; use crate::f; type Key = String; role n; param low: u64 = 1;
        message go(q: u64, x: u64, p: Key, o: Option<u64>, d: Duration) to n;
        at n {{
            table t(q: u64, key: Key => size: u64, age: Duration); table votes(q: u64, by: n);
            view largest(q, max(s)) <= t(q, _, s, _);
            event e(q, {head}) <= go(q, x, p, o, d), {body};
        }}"
    );
    let outcome = anabranch_lang::parse_str(&text);
    let plan = lower(&outcome.protocol.unwrap_or_else(|| panic!("{:?}", outcome.diagnostics)), RoleId(0));
    let Some(Step::Run(pipelines)) = plan.steps.iter().find(|step| matches!(step, Step::Run(_))) else {
        panic!("{plan}")
    };
    let mut found = String::new();
    for op in &pipelines[0].ops {
        let Op::Probe(access) = op else { continue };
        let relation = plan.relation(access.rel);
        assert_eq!(relation.ordered.len(), usize::from(access.range.is_some()));
        if let Some(range) = &access.range {
            let names = relation.ordered[range.index].iter().map(|c| relation.columns[*c].name.as_str());
            let page = range.page.map_or("", |page| if page.is_descending { " last" } else { " first" });
            let (lower, upper) = (">".repeat(range.lower.len()), "<".repeat(range.upper.len()));
            found += &format!("{}{lower}{upper}{page}", Vec::from_iter(names).join(" "));
        }
    }
    found
}

#[test]
fn comparisons_with_known_values_are_bounds() {
    for (condition, expected) in [
        ("k > p", "q key>"),
        ("p >= k && s > 3", "q key<"),
        ("k.starts_with(&p), if k > p", "q key>><"),
        ("k.starts_with(\"logs/\")", "q key><"),
        ("s < now_ms() - low", "q size key<"),
        ("(x..x.saturating_add(9)).contains(&s)", "q size key><"),
        ("o.is_none() || Some(s) < o", "q size key<"),
        ("s >= x, if (s, k) > (x, p)", "q size key>>"),
        ("a <= d", "q age key<"),
    ] {
        assert_eq!(range("k, s, a", &format!("t(q, k, s, a), if {condition}")), expected, "{condition}");
    }
    assert_eq!(range("s", "let y = f(x), old t(_, _, s, _), if s > y as u64"), "size q key>");
    // The user's `PartialOrd` with another type need not follow the column's order.
    assert_eq!(range("s", "let y = f(x), old t(_, _, s, _), if s > y"), "");
}

#[test]
fn other_conditions_add_no_index() {
    for condition in [
        "s == x",
        "s + 1 > x",
        "s > x || s == 0",
        "s > k.len() as u64",
        "p.starts_with(&k)",
        "k.starts_with('a')",
        // These could panic without their guards.
        "o.is_some() && s > o.unwrap()",
        "s > f(x)",
        "a < d - d",
    ] {
        assert_eq!(range("k, s, a", &format!("t(q, k, s, a), if {condition}")), "", "{condition}");
    }
    assert_eq!(range("s", "t(q, p, s, _), if s > x"), "");
    assert_eq!(range("s", "largest(q, s), if s > x"), "");
    assert_eq!(range("by", "votes(q, by), if by > me"), "");
    assert_eq!(range("s", "t(q, _, s, _), if or_stop!(9 / s > 1), if s > x"), "");
}

#[test]
fn a_page_is_read_in_the_order_of_its_values() {
    for (head, rest, expected) in [
        ("least(x, (k, s))", ", if k > p", "q key> first"),
        ("greatest(9, (q, s, k))", "", "q size key last"),
        ("least(x, k)", ", if s > x", "q key first"),
        ("max(s => k)", ", if s < x", "q size key< last"),
        ("min(k)", "", ""),
        ("min(k)", ", if s > x", "q size key>"),
        // The length or the group differs between rows.
        ("least(s, k)", "", ""),
        ("s, least(x, k)", ", if k > p", "q key>"),
    ] {
        assert_eq!(range(head, &format!("t(q, k, s, _){rest}")), expected, "{head}{rest}");
    }
}

#[test]
fn a_page_needs_an_integer_length_and_yields_to_an_imported_function() {
    let errors = |uses: &str, value: &str| {
        let text = format!(
            "protocol p; {uses} role n; message go(x: u64, s: String) to n;
            at n {{ event e(v: Vec<u64>); e({value}) <= go(x, s); }}"
        );
        let all = anabranch_lang::parse_str(&text).diagnostics;
        String::from_iter(all.into_iter().filter(|d| d.severity == Severity::Error).map(|d| d.message))
    };
    assert_eq!(errors("", "least(3, x)"), "");
    assert!(errors("", "least(s, x)").contains("the length of the list, an integer"));
    assert!(errors("", "greatest(x)").contains("takes a length and a value"));
    assert_eq!(errors("use crate::greatest;", "greatest(x)"), "");
}
