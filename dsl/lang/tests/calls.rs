//! Tests of calls to external functions: their IR, generated code and diagnostics.

use anabranch_codegen::{Options, generate};
use anabranch_lang::ir::{Call, Head, RelationKind};
use anabranch_lang::parse_str;

fn program(rules: &str) -> String {
    format!(
        "protocol p;
        role a;
        role b;
        message m(x: u64) to a;
        message n(x: u64) to b;
        call charge(x: u64 => y: u64) -> (z: String) at a;
        at a {{
            n(x) @ i <~ m(x), b(i);
            {rules}
        }}
        at b {{
            m(x) @ i <~ n(x), a(i);
        }}"
    )
}

const WHOLE: &str = "charge(x, 1) <~ m(x); on charge.done(_, _) {} on charge.failed(_, _) {}";

#[test]
fn a_call_is_an_event_with_done_and_failed() {
    let outcome = parse_str(&program(WHOLE));
    assert!(outcome.diagnostics.is_empty(), "{:?}", outcome.diagnostics);
    let p = outcome.protocol.expect("no errors");
    let found = |name: &str| p.relations.iter().find(|r| r.name == name).expect("declared with the call");
    let columns = |name: &str| found(name).columns.iter().map(|c| c.name.clone()).collect::<Vec<_>>();
    assert_eq!((&found("charge").kind, found("charge").call), (&RelationKind::Event, Some(Call::Made)));
    assert_eq!(found("charge.done").kind, RelationKind::Message);
    assert_eq!(columns("charge"), ["x", "y"]);
    assert_eq!(columns("charge.done"), ["x", "z"], "the answer repeats the key");
    assert_eq!(columns("charge.failed"), ["x", "why"]);
    let makes = |head: &Head| matches!(head, Head::Now { rel, .. } if p.relation(*rel).name == "charge");
    assert!(p.rules.iter().any(|rule| makes(&rule.head)));
    let code = generate(&p, &Options::default()).expect("it runs").to_string();
    assert!(code.contains("CallInfo"), "the descriptor names it");
}

#[track_caller]
fn complains(rules: &str, code: &str, words: &str) {
    let outcome = parse_str(&program(rules));
    let found = outcome.diagnostics.iter().any(|d| d.code == code && d.message.contains(words));
    assert!(found, "no {code} about {words:?}: {:?}", outcome.diagnostics);
}

#[test]
fn misused_calls_are_diagnosed() {
    let with = |rule: &str| format!("{WHOLE} {rule}");
    complains(&with("charge(x, 2) <= m(x);"), "operator", "it is made with `<~`");
    complains(&with("charge(x, 2) @ me <~ m(x);"), "operator", "the function that the program registers");
    complains(&with("charge.done(x, String::new()) <~ m(x);"), "operator", "comes from outside");
    complains(&with("n(x) @ i <~ charge(x, _), b(i);"), "misplaced", "stands only in heads");
    complains(&with("on charge.gone(_) {}"), "unknown-relation", "charge.gone");
    complains("on charge.done(_, _) {} on charge.failed(_, _) {}", "unused", "no rule makes the call");
    complains("charge(x, 1) <~ m(x); on charge.done(_, _) {}", "unused", "no rule takes `charge.failed`");
    complains("table t(x: u64); t(x) <= m(x); charge(x, 1) <~ t(x);", "missing-event", "needs an event");
}
