//! Tests every block of `docs/rewriting.md`. Programs are checked, and each plan is applied to the program before it. A
//! plan that is marked as refused must be refused for the named item. Text blocks must equal the output of
//! `anabranch explain`.

use anabranch_lang::ir::RoleId;
use anabranch_rewriter::explain::{outlook, table};
use anabranch_rewriter::plan;

enum Block<'a> {
    Program(&'a str),
    Plan(&'a str, Option<&'a str>),
    Explained(&'a str),
}

fn blocks(page: &str) -> Vec<(usize, Block<'_>)> {
    let mut found = Vec::new();
    let mut refused = None;
    let mut rest = page;
    while let Some(at) = rest.find('\n') {
        let line = &rest[..at];
        let after = &rest[at + 1..];
        let number = page[..page.len() - rest.len()].matches('\n').count() + 1;
        if let Some(item) = line.strip_prefix("<!-- refused: ").and_then(|l| l.strip_suffix(" -->")) {
            refused = Some(item);
        } else if let Some(language) = line.strip_prefix("```") {
            let end = after.find("\n```").expect("blocks end") + 1;
            let text = &after[..end];
            match language {
                "rust" => found.push((number, Block::Program(text))),
                "text" => found.push((number, Block::Explained(text))),
                "toml" => found.push((number, Block::Plan(text, refused.take()))),
                _ => {}
            }
            rest = after[end..].split_once('\n').map_or("", |(_, rest)| rest);
            continue;
        }
        rest = after;
    }
    found
}

#[test]
fn plans_do_what_the_manual_says() {
    check(include_str!("../../docs/rewriting.md"));
}

#[test]
fn plans_do_what_the_internals_say() {
    check(include_str!("../../docs/internals/rewrites.md"));
}

fn check(page: &str) {
    let mut program = None;
    let (mut applied, mut refused) = (0, 0);
    for (line, block) in blocks(page) {
        match block {
            Block::Program(text) => {
                let outcome = anabranch_lang::parse_str(text);
                let errors: Vec<String> = outcome.diagnostics.iter().map(ToString::to_string).collect();
                program = Some(outcome.protocol.unwrap_or_else(|| panic!("line {line}: {errors:?}")));
            }
            Block::Explained(text) => {
                let p = program.as_ref().expect("a program stands before");
                let roles: Vec<_> = (0..p.roles.len()).map(|n| outlook(p, RoleId(n as u32))).collect();
                let output = table(&p.name, &format!("{}.rs", p.name), &roles);
                assert_eq!(output, text, "line {line}: the output is:\n{output}");
            }
            Block::Plan(text, expected) => {
                let plan = plan::parse(text).unwrap_or_else(|e| panic!("line {line}: {e}"));
                let original = program.as_ref().expect("a program stands before");
                let got = crate::accepted::apply(original, &plan);
                match (got, expected) {
                    (Ok(_), None) => applied += 1,
                    (Err(stuck), Some(item)) => {
                        assert_eq!(
                            stuck.refusal.item.to_string(),
                            item,
                            "line {line}: {}",
                            stuck.refusal.diagnostic
                        );
                        refused += 1;
                    }
                    (Ok(_), Some(item)) => panic!("line {line}: not refused for {item}"),
                    (Err(stuck), None) => {
                        panic!("line {line}: {}: {}", stuck.refusal.item, stuck.refusal.diagnostic)
                    }
                }
            }
        }
    }
    assert!(applied >= 5 && refused >= 4, "{applied} applied, {refused} refused");
}
