//! Tests input files with byte order marks, CRLF and tabs, and files at and beyond the stated limits.

use std::fmt::Write;
use std::path::Path;
use std::process::Command;

/// The exit code, and all output.
type Outcome = (Option<i32>, String);

/// Runs the command in a directory, with caps on its address space and its CPU time.
fn anabranch(directory: &Path, args: &[&str]) -> Outcome {
    let capped = r#"ulimit -v 4194304; ulimit -t 30; exec "$@""#;
    let mut command = Command::new("sh");
    command.args(["-c", capped, "sh", env!("CARGO_BIN_EXE_anabranch")]).args(args).current_dir(directory);
    let out = command.output().expect("the command starts");
    (out.status.code(), String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned())
}

/// Runs the command in a new directory with these files.
fn with_files(files: &[(&str, &str)], args: &[&str]) -> Outcome {
    let directory = tempfile::tempdir().unwrap();
    files.iter().for_each(|(name, text)| std::fs::write(directory.path().join(name), text).unwrap());
    anabranch(directory.path(), args)
}

/// A text with a byte order mark, with CRLF, and with both.
fn saved_forms(text: &str) -> [String; 3] {
    let crlf = text.replace('\n', "\r\n");
    [format!("\u{feff}{text}"), format!("\u{feff}{crlf}"), crlf]
}

const BARE: &str = "/// Greets.
protocol greet;
role n;
request hello(name: String) -> (text: String) at n;
at n {
    /* A comment
       of two lines. */
    reply hello(req, format!(r\"hello,
{name}\")) <~ hello(req, name);
}
";

fn in_macro(bare: &str) -> String {
    format!("// Rust.\nanabranch::protocol! {{\n{bare}}}\n")
}

#[test]
fn source_files_are_read_alike_however_they_are_saved() {
    let wrong = "protocol p; role n; at m {}\nmessage m(x: u64) to nobody;\n";
    for (text, code) in [(BARE.to_string(), 0), (in_macro(BARE), 0), (wrong.to_string(), 1)] {
        for subcommand in ["check", "explain", "graph"] {
            let clean = with_files(&[("p.rs", &text)], &[subcommand, "p.rs"]);
            assert_eq!(clean.0, Some(code), "{}", clean.1);
            for saved in saved_forms(&text) {
                assert_eq!(
                    with_files(&[("p.rs", &saved)], &[subcommand, "p.rs"]),
                    clean,
                    "{subcommand} {saved:?}"
                );
            }
        }
    }
    let tabs = with_files(&[("p.rs", &BARE.replace(' ', "\t"))], &["check", "p.rs"]);
    assert_eq!(tabs, (Some(0), "1 protocol, 0 errors, 0 warnings\n".into()));
}

#[test]
fn the_canonical_text_does_not_depend_on_how_files_are_saved() {
    let protocol = "protocol p;\nuse \"m\";\nrole n;\nuse module m(n);\n";
    let module = "module m(r: role) {\nrequest f() -> (s: String) at r;\nat r { reply f(req, \"a\nb\") <~ f(req); }\n}\n";
    let canonical = |protocol: &str, module: &str| {
        let outcome = anabranch_lang::driver::parse_str_with(protocol, &|_| Ok(module.to_string()));
        anabranch_lang::print::print(&outcome.protocol.expect("it has no errors"))
    };
    for (saved, saved_module) in saved_forms(protocol).iter().zip(saved_forms(module)) {
        assert_eq!(canonical(saved, &saved_module), canonical(protocol, module));
    }
}

#[test]
fn fmt_keeps_a_byte_order_mark_and_line_ends() {
    let directory = tempfile::tempdir().unwrap();
    let formatted = |text: &str| {
        let path = directory.path().join("p.rs");
        std::fs::write(&path, text).unwrap();
        assert_eq!(anabranch(directory.path(), &["fmt", "p.rs"]), (Some(0), String::new()));
        assert_eq!(anabranch(directory.path(), &["fmt", "--check", "p.rs"]).0, Some(0));
        std::fs::read_to_string(path).unwrap()
    };
    let untidy = BARE.replace("role n;", "role\tn ;");
    for text in [in_macro(&untidy), untidy] {
        let clean = formatted(&text);
        assert!(clean.contains("role n;\n"), "{clean}");
        assert_eq!(saved_forms(&text).map(|saved| formatted(&saved)), saved_forms(&clean));
    }
    let indented = formatted("\tprotocol! {\n\t\tprotocol p;\n\t}\n");
    assert_eq!(indented, "\tprotocol! {\n        protocol p;\n    }\n");
}

#[test]
fn plans_and_deployments_are_read_alike_however_they_are_saved() {
    let cases: [(&str, &[&str], &str); 2] = [
        ("name = 7\n", &["rewrite", "p.rs", "--plan", "f.toml", "--out", "out"], "f.toml:1:8"),
        (
            "protocol = \"two_pc\"\n[roles.coordinator]\n\tinstances = 0\n",
            &["deploy", "f.toml"],
            "f.toml:3:14",
        ),
    ];
    for (text, args, place) in cases {
        let clean = with_files(&[("p.rs", BARE), ("f.toml", text)], args);
        assert!(clean.0 == Some(2) && clean.1.contains(place), "{clean:?}");
        for saved in saved_forms(text) {
            assert_eq!(with_files(&[("p.rs", BARE), ("f.toml", &saved)], args), clean, "{saved:?}");
        }
    }
}

#[test]
fn check_is_vacuous_if_no_file_has_a_protocol() {
    let files = [("p.rs", BARE), ("main.rs", "fn main() {}\n")];
    assert_eq!(with_files(&files, &["check", "main.rs"]).0, Some(4));
    assert_eq!(with_files(&files, &["check", "--format", "json", "main.rs"]).0, Some(4));
    assert_eq!(with_files(&files, &["check", "main.rs", "p.rs"]).0, Some(0));
}

/// A protocol whose request has a column of type `ty`, and whose response is `expression`.
fn responding(expression: &str, ty: &str) -> String {
    format!(
        "protocol p;\nrole n;\nrequest r(k: u64, t: {ty}) -> (k: u64) at n;\n\
         at n {{ reply r(req, {expression}) <~ r(req, k, _); }}\n"
    )
}

fn nested(open: &str, inner: &str, close: &str, depth: usize) -> String {
    format!("{}{inner}{}", open.repeat(depth), close.repeat(depth))
}

#[test]
fn source_beyond_the_limits_is_refused() {
    let cases = [
        (responding(&nested("(", "k", ")", 4000), "u64"), "limit of 2048 levels"),
        (responding("k", &nested("Vec<", "u64", ">", 4000)), "limit of 2048 levels"),
        (responding(&nested("", "k", " + k", 50_000), "u64"), "limit of 20000 tokens"),
    ];
    for (bare, limit) in cases {
        for text in [in_macro(&bare), bare] {
            for subcommand in ["check", "explain", "graph"] {
                let (code, printed) = with_files(&[("p.rs", &text)], &[subcommand, "p.rs"]);
                assert!(code == Some(1) && printed.contains(limit), "{subcommand}: {code:?} {printed}");
            }
        }
    }
}

#[test]
fn source_within_the_limits_is_accepted() {
    for text in [
        responding(&nested("(", "k", ")", 2040), "u64"),
        responding("k", &nested("Vec<", "u64", ">", 2040)),
        responding(&nested("!", "k", "", 19_900), "u64"),
        responding(&nested("", "k", " + k", 2000), "u64"),
    ] {
        let checked = with_files(&[("p.rs", &text)], &["check", "p.rs"]);
        assert_eq!(checked, (Some(0), "1 protocol, 0 errors, 0 warnings\n".into()));
    }
}

/// A pass with cubic cost would take minutes on these, which exceeds the cap on CPU time.
#[test]
fn long_chains_of_rules_are_checked() {
    const LENGTH: usize = 2000;
    for (kind, first) in
        [("view", "table r0(k: u64); r0(k) <= ask(_, k);"), ("event", "event r0(k) <= ask(_, k);")]
    {
        let mut text =
            format!("protocol p;\nrole n;\nrequest ask(k: u64) -> (yes: bool) at n;\nat n {{\n{first}\n");
        for i in 0..LENGTH {
            writeln!(text, "{kind} r{}(k) <= r{i}(k);", i + 1).unwrap();
        }
        writeln!(text, "reply ask(req, true) <~ ask(req, k), r{LENGTH}(k);").unwrap();
        writeln!(text, "reply ask(req, false) <~ ask(req, k), !r{LENGTH}(k);\n}}").unwrap();
        let checked = with_files(&[("p.rs", &text)], &["check", "p.rs"]);
        assert_eq!(checked, (Some(0), "1 protocol, 0 errors, 0 warnings\n".into()), "{kind}");
    }
}

#[test]
fn a_deployment_beyond_the_limits_is_refused() {
    for (instances, partitions, limit) in [
        (1000, 1000, "1000000 nodes, more than the limit of 50000"),
        (10_001, 1, "the limit is 10000"),
        (1, 10_001, "the limit is 10000"),
    ] {
        let file = format!(
            "protocol = \"workflows\"\ninsecure = true\n[roles.shard]\ninstances = {instances}\npartitions = {partitions}\n"
        );
        let (code, printed) =
            with_files(&[("d.toml", &file)], &["deploy", "d.toml", "--target", "compose", "--out", "out"]);
        assert!(code == Some(2) && printed.contains(limit), "{code:?} {printed}");
    }
}
