//! Pins what other programs depend on: the fingerprints of the library's protocols, and the command line.

use std::process::Command;

/// Nodes compare fingerprints in their handshake, and counterexamples store them. A fingerprint hashes the
/// tokens that the printer gives and the schemas, so a change to the printer can change the wire format.
#[test]
fn fingerprints() {
    let all = anabranch_cli::library::protocols();
    let lines: String = all.iter().map(|p| format!("{:016x} {}\n", p.fingerprint, p.name)).collect();
    insta::with_settings!({ prepend_module_to_snapshot => false, omit_expression => true }, {
        insta::assert_snapshot!("fingerprints", lines);
    });
}

/// The subcommands that the output of `--help` lists.
pub fn subcommands(help: &str) -> Vec<&str> {
    let section =
        help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    // The further lines of a description are indented more deeply, and so give an empty name.
    let names = section.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !["", "help"].contains(name)).collect()
}

/// Appends the help of a subcommand and of all subcommands below it.
fn help_of(path: &[&str], out: &mut String) {
    let mut process = Command::new(env!("CARGO_BIN_EXE_anabranch"));
    let output = process.args(path).arg("--help").env_clear().env("COLUMNS", "100").output().unwrap();
    assert!(output.status.success(), "{path:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    *out += &format!("$ {} --help\n{text}\n", [&["anabranch"], path].concat().join(" "));
    for below in subcommands(&text) {
        help_of(&[path, &[below]].concat(), out);
    }
}

#[test]
fn help() {
    let mut text = String::new();
    help_of(&[], &mut text);
    insta::with_settings!({ prepend_module_to_snapshot => false, omit_expression => true }, {
        insta::assert_snapshot!("help", text);
    });
}
