//! Checks that a module expands to the rules that one would write by hand, even if names collide.

use anabranch_lang::ir::Protocol;
use anabranch_lang::print::print;
use anabranch_lang::syntax::modules::LIBRARY;
use anabranch_lang::{fmt, parse_file_with, parse_str};
use std::path::Path;

#[track_caller]
fn parse(text: &str) -> Protocol {
    let outcome = parse_str(text);
    let complaints = outcome.diagnostics.iter().filter(|d| d.code != "unused");
    let complaints: Vec<String> = complaints.map(ToString::to_string).collect();
    assert!(complaints.is_empty(), "{}\n--- in ---\n{text}", complaints.join("\n"));
    outcome.protocol.expect("no errors")
}

/// Asserts that both programs have the same canonical text, so that their nodes are compatible.
#[track_caller]
fn same(with: &str, plain: &str) {
    assert_eq!(print(&parse(with)), print(&parse(plain)));
}

/// A protocol whose role `a` counts votes of `b`, with the additional `rules`.
fn votes(slot: &str, global: &str, rules: &str) -> String {
    format!(
        "protocol p; role a; role b; {global}
         message vote({slot}: u64, by: b) to a; message won(slot: u64) to b;
         at a {{ table got({slot}: u64, by: b); got(s, v) <= vote(s, v); {rules} won(s) @ v <~ new full(s), b(v); }}
         at b {{ on won(..) {{}} vote(s, me) @ x <~ start(s), a(x); }}"
    )
}

#[test]
fn a_module_of_the_library() {
    same(
        &votes("slot", "", "use module quorum(got, b, (slot), full);"),
        &votes(
            "slot",
            "",
            "view quorum_voters(slot => count(m)) <= got(slot, m);
             view full(slot) <= quorum_voters(slot, n), if n >= b.majority();",
        ),
    );
}

#[test]
fn a_module_of_the_protocol_sees_its_names() {
    let module = "param least: u64 = 2;
        /// Counts.
        module enough(key: columns, votes: relation, reached: relation) {
            view tally(key => count(m)) <= votes(key, m);
            view reached(key) <= tally(key, n), if n >= least;
        }";
    same(
        &votes("slot", module, "use module enough((slot), reached = full, votes = got) as most;"),
        &votes(
            "slot",
            "param least: u64 = 2;",
            "view most_tally(slot => count(m)) <= got(slot, m);
             view full(slot) <= most_tally(slot, n), if n >= least;",
        ),
    );
}

/// The module's variables are `m` and `n`.
#[test]
fn shadowing_a_param_of_an_argument_is_an_error() {
    let errors = |condition: &str| {
        let module = format!(
            "param least: u64 = 2;
             module enough(votes: relation, reached: relation, many: value) {{
                 view tally(s => count(m)) <= votes(s, m);
                 view reached(s) <= tally(s, n), if {condition};
             }}"
        );
        let outcome = parse_str(&votes("slot", &module, "use module enough(got, full, least + 1);"));
        outcome.diagnostics.iter().filter(|d| d.code == "module").count()
    };
    assert_eq!(errors("Some(n).is_some_and(|least| least >= many)"), 1);
    assert_eq!(errors("match n { 0 => false, least => least >= many }"), 1);
    assert_eq!(errors("{ let least = n; least >= many }"), 1);
    assert_eq!(errors("Some(n).is_some_and(|least| least > 0) && n >= many + least"), 0);
}

#[test]
fn library_variables_avoid_params() {
    let rules = |rules: &str| votes("slot", "param n: u64 = 1; param m: u64 = 1;", rules);
    same(
        &rules("use module quorum(got, b, (slot), full, enough = n + m);"),
        &rules(
            "view quorum_voters(slot => count(m_2)) <= got(slot, m_2);
             view full(slot) <= quorum_voters(slot, n_2), if n_2 >= (n + m);",
        ),
    );
}

#[test]
fn column_arguments_avoid_module_variables() {
    same(
        &votes("n", "", "use module quorum(got, b, (n), full, enough = n + 1);"),
        &votes(
            "n",
            "",
            "view quorum_voters(n_2 => count(m)) <= got(n_2, m);
             view full(n_2) <= quorum_voters(n_2, n), if n >= (n_2 + 1);",
        ),
    );
}

#[test]
fn a_module_has_rules_for_several_roles_and_global_items() {
    let program = |module: &str, inside: &str, outside: &str| {
        format!(
            "protocol p; role a; role b; {module} message go(x: u64) to a;
             at a {{ {inside} go(x) @ me <~ go(x), up(_); }} {outside}"
        )
    };
    let module = "module probe(asker: role, other: role, alive: relation, data: columns = ()) {
            param pause: Duration = 1s;
            message ping(from: asker, data) to other;
            message pong(by: other) to asker;
            timer beat every pause;
            ping(me, data) @ o <~ beat(), other(o);
            table alive(who: other);
            alive(o) <= pong(o);
            at other { pong(me) @ f <~ ping(f, data); }
        }";
    same(
        &program(module, "use module probe(a, b, up);", ""),
        &program(
            "",
            "timer probe_beat every probe_pause; probe_ping(me) @ o <~ probe_beat(), b(o);
             table up(who: b); up(o) <= probe_pong(o);",
            "param probe_pause: Duration = 1s; message probe_ping(from: a) to b; message probe_pong(by: b) to a;
             at b { probe_pong(me) @ f <~ probe_ping(f); }",
        ),
    );
}

#[test]
fn a_module_uses_another() {
    let module = "module twice(votes: relation, key: columns, reached: relation) {
            use module quorum(votes, b, (key), most);
            use module quorum(votes, b, (key), whole, enough = b.len()) as everybody;
            view reached(key) <= most(key);
            reached(key) <= whole(key);
        }";
    same(
        &votes("slot", module, "use module twice(got, (slot), full);"),
        &votes(
            "slot",
            "",
            "view twice_quorum_voters(slot => count(m)) <= got(slot, m);
             view twice_most(slot) <= twice_quorum_voters(slot, n), if n >= b.majority();
             view twice_everybody_voters(slot => count(m)) <= got(slot, m);
             view twice_whole(slot) <= twice_everybody_voters(slot, n), if n >= b.len();
             view full(slot) <= twice_most(slot); full(slot) <= twice_whole(slot);",
        ),
    );
}

/// Modules in a file use each other and the library, regardless of the names of the protocol's own modules.
#[test]
fn modules_in_a_file() {
    let module = "use \"shared/most.anabranch\"; module quorum(x: relation) {}";
    let text = votes("slot", module, "use module most(got, b, (slot), full);");
    let read = |path: &str| match path {
        "shared/most.anabranch" => Ok("/// Most.
            module most(votes: relation, members: role, key: columns, reached: relation) {
                use module quorum(votes, members, (key), reached);
            }"
        .to_owned()),
        _ => Err(std::io::Error::other(format!("there is no {path}"))),
    };
    let outcome = parse_file_with(&format!("protocol! {{ {text} }}"), &read).remove(0).outcome;
    let plain = "view most_quorum_voters(slot => count(m)) <= got(slot, m);
        view full(slot) <= most_quorum_voters(slot, n), if n >= b.majority();";
    let found = outcome.protocol.unwrap_or_else(|| panic!("{:?}", outcome.diagnostics));
    assert_eq!(print(&found), print(&parse(&votes("slot", "", plain))));
    // A module in a file cannot read the protocol's relations.
    let read = |_: &str| Ok("module most(reached: relation) { view reached(s) <= got(s, _); }".to_owned());
    let text = votes("slot", "use \"most.anabranch\";", "use module most(full);");
    let errors = parse_file_with(&format!("protocol! {{ {text} }}"), &read).remove(0).outcome.diagnostics;
    assert!(errors.iter().any(|d| d.message.contains("reads `got`")), "{errors:?}");
    // A protocol that is not in a file cannot load module files.
    let errors = parse_str(&text).diagnostics;
    assert!(errors.iter().any(|d| d.message.contains("`most.anabranch` is not looked for")), "{errors:?}");
}

#[test]
fn errors_and_rules_have_their_lines_in_a_module_file() {
    let with = |rule: &str| {
        let text = "protocol p; use \"m.anabranch\"; role a; message m(x: u64) to a;
            at a { use module keep(m, seen); m(x) @ me <~ new seen(x); }";
        let module =
            format!("module keep(given: relation, kept: relation) {{\ntable kept(x: u64);\n{rule}\n}}");
        anabranch_lang::driver::parse_str_with(text, &|_| Ok(module.clone()))
    };
    let good = with("kept(x) <= given(x);");
    let lines = [0, 1].map(|rule| good.module_line(anabranch_lang::ir::RuleId(rule)));
    assert_eq!(lines, [Some(("m.anabranch", 3)), None], "{:?}", good.diagnostics);
    for rule in ["kept(y) <= given(x);", "kept(x) <= given(x, x);", "kept(x) given(x);", "kept(x) <= \"x;"] {
        let errors = with(rule).diagnostics;
        assert!(errors.iter().any(|d| d.primary.1.starts_with("in m.anabranch:3:")), "{rule}: {errors:?}");
    }
}

/// The simulator's test protocols for the library's modules have no diagnostics, and the modules are formatted.
#[test]
fn the_library_is_right_and_formatted() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/compiled/tests");
    let read = |path: &Path| std::fs::read_to_string(path);
    let text = read(&tests.join("modules.rs")).expect("the simulator's tests");
    for found in parse_file_with(&text, &|path| read(&tests.join(path))) {
        let complaints: Vec<String> = found.outcome.diagnostics.iter().map(ToString::to_string).collect();
        assert!(complaints.is_empty(), "{}", complaints.join("\n"));
        let printed = print(&found.outcome.protocol.expect("no errors"));
        assert_eq!(print(&parse(&printed)), printed);
    }
    let users = ["examples/ledger", "examples/membership", "protocols/two_pc", "protocols/multi_paxos"];
    let text = text
        + &users
            .map(|user| read(&tests.join(format!("../../../{user}/src/lib.rs"))).expect("a crate"))
            .concat();
    for (name, module) in LIBRARY {
        assert!(text.contains(&format!("use module {name}(")), "`{name}` is not tried");
        assert_eq!(fmt::format_body(module).unwrap(), *module, "{name}");
    }
}

#[test]
fn a_module_rule_has_its_span_in_the_module() {
    let p = parse(
        "protocol p; role a; message m(x: u64) to a;
        module keep(kept: relation, most: value) { table kept(x: u64);
            kept(x) <= m(x), if x < most;
        }

        at a { use module keep(seen, 3); m(x) @ me <~ new seen(x); }",
    );
    let place = p.rules[0].place.0;
    assert_eq!((place.start().line, place.end().line), (3, 3));
}

#[test]
fn arguments_are_valid_in_every_position() {
    let module = "module m(T: type, key: columns, need: value, full: relation) {
        require need <= b.len();
        type Own = T;
        var cell(v: Own) = T::default();
        use module quorum(got, b, (key), full, enough = (key).min(need));
    }";
    for ty in ["Vec<u64>", "(u64, u64)"] {
        parse(&votes("slot", module, &format!("use module m({ty}, (slot: u64), 1 + 1, full) as _2pc;")));
    }
}

#[test]
fn names_do_not_capture_those_of_the_protocol() {
    let inner = "param n: u64 = 1;
        module m(need: value, full: relation) { use module quorum(got, b, (n), full, need); }";
    let omitted = "module m(need: value, full: relation, got: relation = _) { view full(s) <= got(s, _); }";
    for (module, why) in [(inner, "`n` may mean"), (omitted, "`m_got`")] {
        let errors = parse_str(&votes("slot", module, "use module m(n + 1, full);")).diagnostics;
        assert!(errors.iter().any(|d| d.message.contains(why)), "{errors:?}");
    }
}
