//! Checks the programs in `docs/`. Each has no diagnostics except `unused`, which short examples often cause, or it
//! gives the diagnostic that is named above it.

use anabranch_lang::{ir::RoleId, parse_str, plan::lower};
use std::path::{Path, PathBuf};

/// Reads a page, given its path from the root of the repository.
fn page(name: &str) -> (PathBuf, String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(name);
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{name}: {error}"));
    (path, text)
}

/// Blocks of code with the line they begin on and the error code they expect, if any.
fn blocks(page: &str) -> Vec<(usize, Option<String>, String)> {
    let (mut found, mut expected, mut open) = (Vec::new(), None, None::<(usize, String)>);
    for (number, line) in page.lines().enumerate() {
        match &mut open {
            None if line.starts_with("<!-- gives: ") => {
                let code = line.trim_start_matches("<!-- gives: ").trim_end_matches(" -->");
                expected = Some(code.to_string());
            }
            None if line == "```rust" => open = Some((number + 2, String::new())),
            None => {}
            Some((begin, text)) if line == "```" => {
                found.push((*begin, expected.take(), std::mem::take(text)));
                open = None;
            }
            Some((_, text)) => {
                text.push_str(line);
                text.push('\n');
            }
        }
    }
    found
}

/// Whether a block is a program, and not some other Rust.
fn is_program(text: &str) -> bool {
    text.lines().any(|line| line.starts_with("protocol "))
}

#[test]
fn every_program_gives_its_expected_diagnostics() {
    let mut problems = Vec::new();
    for (name, least) in [
        ("README.md", 1),
        ("docs/language.md", 6),
        ("docs/modules.md", 1),
        ("docs/diagnostics.md", 1),
        ("docs/internals/compiler.md", 3),
        ("docs/tutorial.md", 3),
        ("docs/cookbook.md", 5),
        ("examples/recipes.md", 15),
    ] {
        let mut programs = blocks(&page(name).1);
        programs.retain(|(_, _, text)| is_program(text));
        assert!(programs.len() >= least, "{name}: found only {} programs", programs.len());
        for (line, expected, text) in programs {
            problems.extend(complaints(&text, expected.as_deref()).into_iter().map(|(at, what)| {
                let at = at + line - 1;
                format!("{name}:{at}: {what}")
            }));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// A program's unexpected or missing diagnostics, with line numbers from 1.
fn complaints(text: &str, expected: Option<&str>) -> Vec<(usize, String)> {
    let outcome = parse_str(text);
    let mut found = Vec::new();
    let mut seen = false;
    let misplaced = Vec::from_iter(outcome.protocol.iter().flat_map(anabranch_lang::placement::check));
    for d in outcome.diagnostics.iter().chain(&misplaced).filter(|d| d.code != "unused") {
        if expected == Some(d.code) {
            seen = true;
            continue;
        }
        found.push((d.primary.0.start().line, format!("{:?} {}: {}", d.severity, d.code, d.message)));
    }
    if let (Some(code), false) = (expected, seen) {
        found.push((1, format!("this does not give `{code}`")));
    }
    if let Some(protocol) = outcome.protocol {
        for role in 0..protocol.roles.len() {
            lower(&protocol, RoleId(role as u32));
        }
    }
    found
}
