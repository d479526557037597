//! Tests the command from a user's view: its output, its exit codes, and the files that it must not change.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

fn anabranch(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_anabranch")).args(args).output().expect("the command starts")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn directory(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = std::fs::remove_dir_all(&path);
    std::fs::create_dir_all(&path).unwrap();
    path
}

fn file(directory: &Path, name: &str, text: &str) -> String {
    let path = directory.join(name);
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_string()
}

const GOOD: &str = "anabranch::protocol! {
    protocol p;
    role a;
    message m(x: u64) to a;
    at a {
        table t(x: u64 => n: u64); // a comment
        t(x, 1) <= m(x), !old t(x, _);
    }
}
";

const BAD: &str = "anabranch::protocol! {
    protocol p;
    role a;
    message m(x: u64) to a;
    at a {
        table t(x: u64);
        t(y) <= m(x);
        t(x) <= mm(x);
    }
}
";

#[test]
fn check_points_at_every_error() {
    let dir = directory("check");
    let bad = file(&dir, "bad.rs", BAD);
    let out = anabranch(&["check", &bad]);
    let printed = text(&out.stderr);
    assert_eq!(out.status.code(), Some(1), "{printed}");
    assert!(printed.contains("bad.rs:7:11"), "{printed}");
    assert!(printed.contains("bad.rs:8:17"), "{printed}");
    assert!(printed.contains("7 |         t(y) <= m(x);"), "{printed}");
    assert!(printed.contains("1 protocol, 2 errors, 0 warnings"), "{printed}");
}

#[test]
fn check_speaks_json() {
    let dir = directory("json");
    let bad = file(&dir, "bad.rs", BAD);
    let out = anabranch(&["check", "--format", "json", &bad]);
    assert_eq!(out.status.code(), Some(1));
    let lines: Vec<serde_json::Value> =
        text(&out.stdout).lines().map(|l| serde_json::from_str(l).expect("one object a line")).collect();
    assert_eq!(lines.len(), 2);
    assert_eq!(lines[0]["primary"]["start"]["line"], 7);
    assert_eq!(lines[0]["severity"], "error");
}

#[test]
fn explain_begins_with_a_table() {
    let dir = directory("explain");
    let good = file(&dir, "good.rs", GOOD);
    let printed = text(&anabranch(&["explain", &good]).stdout);
    assert!(printed.starts_with("p\n\n  ROLE"), "{printed}");
    assert!(printed.contains("  a     partition by `x`"), "{printed}");
    assert!(!printed.contains("== a"), "{printed}");
    let details = text(&anabranch(&["explain", &good, "a"]).stdout);
    assert!(details.contains("== a") && details.contains("key = \"x\""), "{details}");
    let json = anabranch(&["explain", &good, "--format", "json"]);
    let json: serde_json::Value = serde_json::from_slice(&json.stdout).expect("a document");
    assert_eq!(json["roles"][0]["ways"][0]["gain"]["rules"], 1, "{json}");
}

#[test]
fn fmt_changes_blocks_only_and_check_changes_nothing() {
    let dir = directory("fmt");
    let messy = GOOD.replace("t(x, 1) <= m(x)", "t(x,1)<=m( x )");
    let path = file(&dir, "a.rs", &format!("fn  main( ) {{}}\n{messy}"));
    let out = anabranch(&["fmt", "--check", &path]);
    assert_eq!(out.status.code(), Some(1));
    assert!(text(&out.stdout).contains("a.rs"));
    assert!(std::fs::read_to_string(&path).unwrap().contains("m( x )"), "--check writes nothing");
    assert_eq!(anabranch(&["fmt", &path]).status.code(), Some(0));
    let expect = format!("fn  main( ) {{}}\n{}", GOOD);
    assert_eq!(std::fs::read_to_string(&path).unwrap(), expect);
    assert_eq!(anabranch(&["fmt", "--check", &path]).status.code(), Some(0));
    let broken = file(&dir, "b.rs", "protocol! { t(x; }");
    let out = anabranch(&["fmt", &broken]);
    assert_eq!(out.status.code(), Some(1));
    assert!(text(&out.stderr).contains("line 1"), "{}", text(&out.stderr));
}

/// A protocol imports a module file by a path relative to its own file.
#[test]
fn modules_in_a_file_are_found_and_formatted() {
    let dir = directory("modules");
    std::fs::create_dir(dir.join("shared")).unwrap();
    let modules = "module keep(given: relation, seen: relation) {\n    table seen(x: u64);\n    seen(x) <= given(x);\n}\n";
    let path =
        file(&dir, "shared/keep.anabranch", &modules.replace("seen(x) <= given(x)", "seen(x)<=given( x )"));
    assert_eq!(anabranch(&["fmt", &path]).status.code(), Some(0));
    assert_eq!(std::fs::read_to_string(&path).unwrap(), modules);

    let program = "protocol! {
        protocol p;
        use \"shared/keep.anabranch\";
        role a;
        message m(x: u64) to a;
        at a { use module keep(m, kept); m(x) @ me <~ m(x), kept(x); }
    }";
    let good = file(&dir, "good.rs", program);
    let out = anabranch(&["check", &good]);
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    let bad = file(&dir, "bad.rs", &program.replace("shared/", "lost/"));
    let out = anabranch(&["check", &bad]);
    let printed = text(&out.stderr);
    assert_eq!(out.status.code(), Some(1), "{printed}");
    assert!(printed.contains("bad.rs:3:13") && printed.contains("1 error,"), "{printed}");
}

#[test]
fn graph_writes_three_formats() {
    let dir = directory("graph");
    let path = file(&dir, "a.rs", GOOD);
    for (format, begins) in [("svg", "<svg"), ("dot", "digraph"), ("mermaid", "flowchart")] {
        let out = anabranch(&["graph", &path, "--format", format]);
        assert_eq!(out.status.code(), Some(0));
        let picture = text(&out.stdout);
        assert!(picture.starts_with(begins) && picture.contains("a.rs:7"), "{picture}");
    }
    let out = anabranch(&["graph", &path, "--protocol", "q"]);
    assert_eq!(out.status.code(), Some(2));
    assert!(text(&out.stderr).contains("it contains p"));
}

#[test]
fn exit_codes_tell_usage_from_failure() {
    let code = |args: &[&str]| anabranch(args).status.code();
    assert_eq!(code(&["--help"]), Some(0));
    assert_eq!(code(&["frobnicate"]), Some(2));
    assert_eq!(code(&["check"]), Some(2));
    assert_eq!(code(&["check", "/nowhere.rs"]), Some(3));
    assert_eq!(code(&["bench", "nothing"]), Some(2));
    let dir = directory("codes");
    let path = file(&dir, "d.toml", "protocol = \"two_pc\"\n[roles.coordinater]\ninstances = 1\n");
    let out = anabranch(&["deploy", &path]);
    assert_eq!(out.status.code(), Some(2));
    assert!(text(&out.stderr).contains("d.toml:2:"), "{}", text(&out.stderr));
    assert!(text(&anabranch(&["--help"]).stdout).contains("Exit codes:"));
}

#[test]
fn a_broken_pipe_exits_with_141() {
    let path = file(&directory("gone"), "a.rs", GOOD);
    for args in [&["graph", &path][..], &["explain", &path], &["fmt", "-"]] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = Command::new(env!("CARGO_BIN_EXE_anabranch"));
        let out =
            command.args(args).stdin(std::fs::File::open(&path).unwrap()).stdout(writer).output().unwrap();
        assert_eq!((out.status.code(), text(&out.stderr)), (Some(141), String::new()), "{args:?}");
    }
}

#[test]
fn the_reference_has_every_subcommand() {
    let page = include_str!("../docs/commands.md");
    let help = text(&anabranch(&["--help"]).stdout);
    let subcommands = crate::pinned::subcommands(&help);
    assert!(subcommands.contains(&"gateway"), "{help}");
    for subcommand in subcommands {
        assert!([' ', '`'].iter().any(|end| page.contains(&format!("| `{subcommand}{end}"))), "{subcommand}");
    }
}

#[test]
fn rescale_reports_that_a_role_is_not_partitioned() {
    let roles = "[roles.coordinator]\ninstances = 1\n[roles.participant]\ninstances = 3\n";
    let path = file(&directory("whole"), "d.toml", &format!("protocol = \"two_pc\"\n{roles}"));
    let out = anabranch(&["rescale", &path, "--partitions", "coordinator=2,participant=2"]);
    let printed = text(&out.stderr);
    assert!(
        out.status.code() == Some(2) && printed.contains("`coordinator` is not partitioned"),
        "{printed}"
    );
}

#[test]
fn ask_rejects_an_unknown_instance() {
    let rules = "protocol p; role n; request go(to: n) -> () at n; at n { reply go(req) <~ go(req, _); }";
    let path = file(&directory("absent"), "a.rs", &format!("anabranch::protocol! {{ {rules} }}"));
    let out = anabranch(&["verify", &path, "--exhaustive", "--nodes", "n=2", "--ask", "go(n.2)"]);
    let printed = text(&out.stderr);
    assert!(out.status.code() == Some(2) && printed.contains("there is no n.2"), "{printed}");
}

#[test]
fn new_refuses_what_cannot_work() {
    let dir = directory("new");
    let at = |name: &str| dir.join(name).to_str().unwrap().to_string();
    for name in ["9lives", "a b", "fn", "kv"] {
        assert_eq!(anabranch(&["new", &at(name)]).status.code(), Some(2), "{name}");
    }
    assert_eq!(anabranch(&["new", &at("hello")]).status.code(), Some(0));
    assert_eq!(anabranch(&["new", &at("hello")]).status.code(), Some(2), "it exists");
    let lib = dir.join("hello/src/lib.rs");
    let lib = lib.to_str().unwrap();
    assert_eq!(anabranch(&["check", lib]).status.code(), Some(0));
    assert_eq!(anabranch(&["fmt", "--check", lib]).status.code(), Some(0));
}

#[test]
#[ignore = "slow; CI runs it"]
fn rewrite_tests_the_keys_that_it_assumes() {
    let dir = directory("trusted_key");
    // An earlier, unrelated key violation in the original must not hide the violation of the assumed key.
    let rules = "protocol p; role s; role r; request clash(k: u64) -> () at s; request put(k: u64, v: u64) -> () at s;
        message out(k: u64, v: u64) to r;
        at s { event e(k, v) <= put(_, k, v); reply put(req) <~ put(req, ..);
            table t(k: u64, v: Max<u64>); t(k, v) <= e(k, v); out(k, v) @ r.at(0) <~ new t(k, v);
            table a(k: u64 => v: u64); a(k, v) <= clash(_, k), for v in 0..2u64; reply clash(req) <~ clash(req, _); }
        at r { table got(k: u64, v: u64); got(k, v) <= out(k, v); }";
    let plan = "name = 'q'\n[[step]]\nrewrite = 'echo'\nrole = 's'\npart = 'part'\nmove = ['t', 'out']\n";
    let rewrite = |rules: &str| {
        anabranch(&["rewrite", &file(&dir, "p.anabranch", rules), "--plan", &file(&dir, "plan.toml", plan)])
    };
    let with = |rule: &str| {
        rules.replace("event e(k, v) <= put(_, k, v)", &format!("event e(k: u64, v: u64); {rule}"))
    };
    let first = "table had(k: u64); had(k) <= put(_, k, _); e(k, 1) <= put(_, k, _), !old had(k)";
    let alone = |rules: String| rules.replace("role r;", "role r; require s.len() == 1;");
    // A key must also not recur with an equal row, at a second instance, or after a crash.
    for rules in
        [rules.into(), with("e(k, 1) <= put(_, k, _)"), with(&format!("durable {first}")), alone(with(first))]
    {
        let out = rewrite(&rules);
        let printed = text(&out.stderr);
        assert!(
            !out.status.success() && printed.contains("two values for a key of `e`"),
            "{rules}\n{printed}"
        );
    }
    let out = rewrite(&alone(with(&format!("durable {first}"))));
    assert!(out.status.success(), "{}", text(&out.stderr));
    let token = format!("durable {first}").replace("e(k, 1) <=", "table token(k: u64); token(k) <=")
        + "; e(k, 1) <= put(_, k, _), token(k); forget token(k) <- put(_, k, _)";
    let printed = text(&rewrite(&alone(with(&token))).stderr);
    assert!(printed.contains("when no `forget` happened"), "{printed}");

    // The key holds with the param's default, but not with its deployed value.
    let rules = alone(with(&format!("durable {first}; e(k, 1) <= put(_, k, _), if again")));
    let rules = rules.replace("role s;", "role s; param again: bool = false;");
    file(&dir, "Cargo.toml", "");
    for again in [true, false] {
        file(&dir, "deployment.toml", &format!("protocol = 'p'\nparams.again = {again}"));
        let out = rewrite(&rules);
        assert_eq!(out.status.success(), !again, "{}", text(&out.stderr));
    }
}

/// The comparison must use instance counts that satisfy `require`: no other size can be deployed.
#[test]
fn nothing_is_compared_in_a_size_that_is_not_permitted() {
    let dir = directory("required");
    let plan = "name = 'q'\n[[step]]\nrewrite = 'independent'\nrole = 's'\npart = 'part'\nmove = ['b']\n";
    let rewrite = |require: &str, more: &[&str]| {
        let rules = format!(
            "protocol p; role s; role t; require {require}; request a() -> () at s; request b() -> () at s;
            at s {{ reply a(r) <~ a(r); reply b(r) <~ b(r); }}"
        );
        let (rules, plan) = (file(&dir, "p.anabranch", &rules), file(&dir, "plan.toml", plan));
        let out = anabranch(&[&["rewrite", &rules, "--plan", &plan], more].concat());
        text(&out.stdout) + &text(&out.stderr)
    };
    assert!(rewrite("s.len() == 1 && t.len() - 2 == s.len()", &[]).contains("scope: 1 s, 3 t\n"));
    assert!(rewrite("s.len() > 20", &[]).contains("`require` needs 21 instances of `s`"));
    assert!(rewrite("s.len() < s.len()", &[]).contains("any numbers of instances that were tried"));
    rewrite("s.len() > 20", &["--check", "none", "--out", dir.to_str().expect("text")]);
    assert!(std::fs::read_to_string(dir.join("q.toml")).expect("it was written").contains("instances = 21"));
}

#[test]
fn rewrite_lists_preconditions_in_the_header_and_on_request() {
    let dir = directory("preconditions");
    let rules = "protocol p; role s; request a(k: u64) -> (n: u64) at s; request b() -> () at s;
        at s { reply a(r, k) <~ a(r, k); reply b(r) <~ b(r); }";
    let plan = "name = 'q'\n[[step]]\nrewrite = 'independent'\nrole = 's'\npart = 'part'\nmove = ['b']\n";
    let (rules, plan) = (file(&dir, "p.anabranch", rules), file(&dir, "plan.toml", plan));
    let rewrite = |more: &[&str]| {
        let out = anabranch(&[&["rewrite", &rules, "--plan", &plan], more].concat());
        assert!(out.status.success(), "{}", text(&out.stderr));
        text(&out.stdout)
    };
    let (step, precondition) = ("1. independent: split part off s\n", "no input is read by both parts");

    let brief = rewrite(&["--out", dir.to_str().unwrap()]);
    assert!(brief.starts_with(step) && !brief.contains(precondition), "{brief}");
    assert!(brief.contains("matched: no difference found in a bounded scope\n  "), "{brief}");
    let written = std::fs::read_to_string(dir.join("q.rs")).unwrap();
    assert!(written.contains(precondition), "{written}");

    let full = rewrite(&["--preconditions", "--check", "none"]);
    assert!(full.starts_with(step) && full.contains(precondition), "{full}");
    assert!(text(&anabranch(&["rewrite", "--help"]).stdout).contains("--preconditions"));
}

#[test]
fn the_comparison_handles_recursive_types_and_extreme_constants() {
    let dir = directory("extremes");
    let plan = "name = 'q'\n[[step]]\nrewrite = 'independent'\nrole = 's'\npart = 'part'\nmove = ['b']\n";
    for (ty, test) in [("Tree", String::new()), ("i128", format!(", if n < {}", i128::MAX))] {
        let source = format!(
            "enum Tree {{ Leaf, Node(Vec<Tree>) }} anabranch::protocol! {{ protocol p; role s; request a(n: {ty}) -> () at s;
            request b() -> () at s; at s {{ reply a(r) <~ a(r, n){test}; reply b(r) <~ b(r); }} }}"
        );
        let out =
            anabranch(&["rewrite", &file(&dir, "p.rs", &source), "--plan", &file(&dir, "plan.toml", plan)]);
        assert!(out.status.success(), "{ty}: {}", text(&out.stderr));
    }
}

#[test]
fn a_firing_that_a_frozen_partition_drops_is_no_difference() {
    let dir = directory("dropped_firing");
    let rules = "protocol p; role s; request up(b: u64) -> () at s; request put(k: u64) -> (v: u64) at s;
        at s { var top(b: Max<u64>); top(b) <= up(_, b); reply up(req) <~ up(req, _);
            table w(k: u64, req: Req); w(k, req) <= put(req, k); timer tm(k: u64) every 1s while w(k, _);
            on tm(k), w(k, req), top(t) { reply put(req, t) <~; w(k, req) <-; } }";
    let plan = "name = 'q'\n[[step]]\nrewrite = 'partial'\nrole = 's'\nkey = 'k'\nsequencer = 'first'\n";
    let out =
        anabranch(&["rewrite", &file(&dir, "p.anabranch", rules), "--plan", &file(&dir, "plan.toml", plan)]);
    assert!(out.status.success(), "{}", text(&out.stdout));
}

#[test]
fn a_scaled_protocol_imports_the_types_and_addresses_of_its_original() {
    let dir = directory("addresses");
    std::fs::create_dir(dir.join("src")).unwrap();
    file(&dir, "Cargo.toml", "");
    let rules = "pub struct Owner(pub p::s);
        anabranch::protocol! { protocol p; use super::Owner; role s; request take(k: u64) -> (was: Option<Owner>) at s;
            at s { table t(k: u64 => by: Owner); on take(r, k) { t(k, Owner(me)) <+; reply take(r, t[k]) <~; } } }";
    let (base, scaled) = (file(&dir, "src/locks.rs", rules), dir.join("p_scaled.rs"));
    let out = anabranch(&["rewrite", &base, "--auto", "--check", "none", "--out", dir.to_str().unwrap()]);
    assert!(out.status.success(), "{}", text(&out.stderr));
    let written = std::fs::read_to_string(&scaled).unwrap();
    assert!(
        written.contains("use crate::locks::Owner;") && written.contains("use crate::locks::p::s;"),
        "{written}"
    );
    let search = ["verify", scaled.to_str().unwrap(), "--exhaustive", "--rust", &base];
    assert!(text(&anabranch(&search[..3]).stderr).contains("--rust FILE"));
    assert!(anabranch(&search).status.success());
}

#[test]
fn a_scaled_protocol_finds_an_original_within_a_module() {
    let dir = directory("inline_module");
    std::fs::create_dir(dir.join("src")).unwrap();
    file(&dir, "Cargo.toml", "");
    let rules = "pub struct Owner(pub inner::p::s);
        pub mod inner { anabranch::protocol! { protocol p; use super::super::Owner; role s;
            request take(k: u64) -> (was: Option<Owner>) at s;
            at s { table t(k: u64 => by: Owner); on take(r, k) { t(k, Owner(me)) <+; reply take(r, t[k]) <~; } } } }";
    let base = file(&dir, "src/locks.rs", rules);
    let out = anabranch(&["rewrite", &base, "--auto", "--check", "none", "--out", dir.to_str().unwrap()]);
    assert!(out.status.success(), "{}", text(&out.stderr));
    let written = std::fs::read_to_string(dir.join("p_scaled.rs")).unwrap();
    assert!(
        written.contains("use crate::locks::Owner;") && written.contains("use crate::locks::inner::p::s;"),
        "{written}"
    );
}

#[test]
fn a_generic_function_routes_only_with_its_type() {
    for (call, accepted) in [("number(&s, 0)", false), ("number::<u64>(&s, 0)", true)] {
        let rules = format!(
            "fn number<T: FromStr>(s: &str, or: T) -> T {{ s.parse().unwrap_or(or) }}
            anabranch::protocol! {{ protocol p; use crate::number; role a; request put(s: String) -> (n: Option<u64>) at a;
                at a {{ table t(k: u64 => n: u64); on put(r, s), let k = {call} {{ t(k, 1) <+; reply put(r, t[k]) <~; }} }} }}"
        );
        let out = anabranch(&[
            "rewrite",
            &file(&directory("generic"), "lib.rs", &rules),
            "--auto",
            "--check",
            "none",
        ]);
        assert_eq!(out.status.success(), accepted, "{}", text(&out.stderr));
        assert!(accepted || text(&out.stderr).contains("`number::<u64>(..)`"));
    }
}

#[test]
fn an_unknown_option_after_records_is_not_appended() {
    let out = anabranch(&["log", "append", "log.toml", "orders", "3 pears", "--epoc", "1"]);
    assert!(text(&out.stderr).contains("unexpected argument '--epoc'"), "{}", text(&out.stderr));
}
