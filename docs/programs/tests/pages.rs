//! Checks that the transcripts in the manual match their programs. `ANABRANCH_UPDATE=1` updates them.

use anabranch::core::node::Protocol;
use anabranch::transcript;
use anabranch_docs::PROGRAMS;
use anabranch_docs::blocks::blocks;

/// Runs each transcript of a page with the program above it. Returns the updated page, the problems, and the number of
/// programs that have a transcript.
fn run_transcripts(page: &str, text: &str) -> (String, Vec<String>, usize) {
    let (mut out, mut problems, mut tried) = (String::new(), Vec::new(), Vec::new());
    let (mut program, mut at) = (None::<(usize, &'static dyn Protocol)>, 0);
    for block in blocks(text) {
        if let Some((_, line, protocol)) =
            PROGRAMS.iter().find(|(p, line, _)| *p == page && *line == block.line)
        {
            program = Some((*line, protocol()));
        }
        let script = &text[block.text.clone()];
        if !script.lines().any(|line| line.starts_with("> deploy")) {
            continue;
        }
        let (line, protocol) = program.expect("a transcript stands below its program");
        tried.push(line);
        match transcript::run(protocol, script) {
            Ok(got) => {
                if got != script {
                    problems
                        .push(format!("docs/{page}.md:{}: the nodes do something else:\n{got}", block.line));
                }
                out += &text[at..block.text.start];
                out += &got;
                at = block.text.end;
            }
            Err(error) => {
                problems.push(format!("docs/{page}.md:{}: {}", block.line + error.line - 1, error.message))
            }
        }
    }
    out += &text[at..];
    tried.dedup();
    (out, problems, tried.len())
}

#[test]
fn programs_do_what_the_pages_say() {
    let mut problems = Vec::new();
    for page in ["tutorial", "cookbook", "../examples/recipes"] {
        let path = format!("{}/../{page}.md", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(&path).expect("the page is there");
        let (new, wrong, tried) = run_transcripts(page, &text);
        if std::env::var_os("ANABRANCH_UPDATE").is_some_and(|value| !value.is_empty()) {
            std::fs::write(&path, new).expect("the page can be written");
            // Updating does not fix a step that could not be executed.
            problems.extend(wrong.into_iter().filter(|text| !text.contains("the nodes do something else")));
        } else {
            problems.extend(wrong);
        }
        let programs = PROGRAMS.iter().filter(|(p, ..)| *p == page).count();
        if tried < programs {
            problems.push(format!("docs/{page}.md: {} programs have no transcript", programs - tried));
        }
    }
    assert!(
        problems.is_empty(),
        "{}\nIf this is as it should be, record it: ANABRANCH_UPDATE=1",
        problems.join("\n")
    );
}

#[test]
fn the_page_shows_the_test_that_runs() {
    let (_, shown) = include_str!("linearizable.rs")
        .split_once("// The manual shows the rest of this file.\n")
        .expect("the mark");
    assert!(
        include_str!("../../histories.md").contains(shown),
        "docs/histories.md has another version of tests/linearizable.rs"
    );
}
