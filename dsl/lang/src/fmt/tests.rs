use super::*;

/// Asserts that formatting gives `expect`, and is idempotent.
fn check(source: &str, expect: &str) {
    let once = format_body(source).unwrap();
    assert_eq!(once, expect, "\n--- got ---\n{once}");
    assert_eq!(format_body(&once).unwrap(), once, "not idempotent");
}

#[test]
fn each_statement_gets_its_own_line() {
    check(
        "protocol p;role a;role b;\n\n\n\nat a{table t( k:u64=>v : u64 ) ;\n\n  t(k,v)<=m(k,v),!old t(k,_);}",
        "protocol p;\nrole a;\nrole b;\n\nat a {\n    table t(k: u64 => v: u64);\n\n    t(k, v) <= m(k, v), !old t(k, _);\n}\n",
    );
}

#[test]
fn blocks_nest_and_empty_ones_stay_short() {
    check(
        "at a { on e(x), let y = match x { 0 => 1, n => n } { f(y) <=; } on g() {} on h() { // why\n } }",
        "at a {\n    on e(x), let y = match x { 0 => 1, n => n } {\n        f(y) <=;\n    }\n    on g() {}\n    on h() { // why\n    }\n}\n",
    );
}

#[test]
fn comments_stay_where_they_are() {
    check(
        "// first\nrole a;      // aside\nrole bbbbbbb;// tight\n\n/* two\n   lines */\nat a { // open\n  /// doc\n  t(x) <= e(x), // one\n f(x);\n  // last\n}\n// end\n",
        "// first\nrole a;      // aside\nrole bbbbbbb; // tight\n\n/* two\n   lines */\nat a { // open\n    /// doc\n    t(x) <= e(x), // one\n        f(x);\n    // last\n}\n// end\n",
    );
}

#[test]
fn long_bodies_are_broken_after_commas() {
    check(
        "at proposer { promise_of_a_quorum(ballot, by, floor, votes) <= phase1b(ballot, by, floor, votes), running(ballot), if votes > 0; \
         on very_long_event_name(with, several, arguments), another_relation(several, and, more), let value = compute(with, several) { x(a) <=; } }",
        "\
at proposer {
    promise_of_a_quorum(ballot, by, floor, votes) <= phase1b(ballot, by, floor, votes), running(ballot),
        if votes > 0;
    on very_long_event_name(with, several, arguments), another_relation(several, and, more),
        let value = compute(with, several) {
        x(a) <=;
    }
}
",
    );
    check(
        "message a_rather_long_name(first_column: Option<(Req, Command)>, second_column: Option<(Req, Command)>, third: u64) to proposer;",
        "\
message a_rather_long_name(first_column: Option<(Req, Command)>, second_column: Option<(Req, Command)>,
        third: u64) to proposer;
",
    );
}

#[test]
fn a_short_statement_is_joined_and_braces_on_lines_stay() {
    check(
        "t(x)\n  <= e(x),\n  let y = match x {\n 0 => 1,\n n => n },\n  f(y);",
        "t(x) <= e(x), let y = match x {\n        0 => 1,\n        n => n\n    }, f(y);\n",
    );
    check("t(x)\n  <= e(x),\n\n  f(x);", "t(x) <= e(x), f(x);\n");
}

#[test]
fn only_blocks_are_touched() {
    let source = "use  a ;\nmod m {\n    anabranch::protocol!   {\n  protocol p;\n        role  a; }\n}\nfn f( ) { let s = \"protocol! { x }\"; } // protocol! { y }\n";
    let expect = "use  a ;\nmod m {\n    anabranch::protocol!   {\n        protocol p;\n        role a;\n    }\n}\nfn f( ) { let s = \"protocol! { x }\"; } // protocol! { y }\n";
    assert_eq!(format_file(source).unwrap(), expect);
    assert_eq!(format_file(expect).unwrap(), expect);
    assert_eq!(format_file("protocol! {}").unwrap(), "protocol! {}");
}

#[test]
fn lexer_errors_report_their_line() {
    let error = format_file("protocol! {\n role a;\n t(x <= e(x);\n}").unwrap_err();
    assert_eq!(error.to_string(), "line 3: `(` has no partner");
    let error = format_file("protocol! {\n role \"a; }").unwrap_err();
    assert_eq!(error.to_string(), "line 2: this string does not end");
}

#[test]
fn half_written_rules_keep_their_tokens() {
    for source in
        ["t(x) <=", "at { x", "on e(x) , }", "<= <= ; ; a b c", "on on at at;", "t(x) <= e(x) { y } { z }"]
    {
        if let Ok(text) = format_body(source) {
            assert_eq!(format_body(&text).unwrap(), text, "{source}");
        }
    }
}

#[test]
fn an_attribute_has_a_line_of_its_own() {
    check(
        "at a { #[allow(repeats)] on e(x) { #[allow(cast, new-again)] f(x) <=; } }",
        "at a {\n    #[allow(repeats)]\n    on e(x) {\n        #[allow(cast, new-again)]\n        f(x) <=;\n    }\n}\n",
    );
}

#[test]
fn a_comment_may_stand_between_any_two_tokens() {
    let source = r#"anabranch::protocol! {
        protocol desk;
        use crate::{one, two};
        role clerk, partitioned;
        param wait: Duration = 500ms;
        request take(who: String, n: u64) -> (ok: bool) else String at clerk by n;
        module count(source, total) { view total(count(x)) <= source(x); }
        at clerk {
            durable table held(n: u64 => who: String);
            timer late(n: u64) every 1s..5s while held(n, _);
            #[allow(repeats)]
            on take(req, who, n), !old held(n, _), if (if n < 9 { one() } else { two::<u8>() }) {
                held(n, min(req => who)) <=;
                on (late(n), held(n, _)) {}
            }
            forget on late(n), let m = match n { 0 => 1, _ => -n } { held(m, ..) <-; }
            reply take(req, held[n] == Some(who)) <~ take(req, who, n);
        }
        never twice(n) <= held(n, a) at _, held(n, b) at _, if a != b;
    }"#;
    for token in crate::token::lex::lex(source).unwrap() {
        for comment in
            [" // note\n", "\n// note\n", " /* note */ ", "\n/* note\n */\n", " // note\n// more\n"]
        {
            let (before, after) = source.split_at(token.start);
            let text = format!("{before}{comment}{after}");
            assert_eq!(protocol_blocks(&text).unwrap().len(), 1, "{text}");
            let once = format_file(&text).unwrap_or_else(|error| panic!("{error}\n{text}"));
            assert_eq!(once.matches("note").count(), 1, "{once}");
            assert_eq!(format_file(&once).unwrap(), once, "{text}");
        }
    }
}
