//! Reading protocols from files: `protocol!` blocks of Rust files, or the bare text of one protocol.

pub use crate::deployment::read;
use crate::exit::{CommandError, Exit, Result};
use anabranch_dsl::Outcome;
use anabranch_dsl::ir::Protocol;
use std::path::Path;

/// Whether a file holds a protocol's text itself, as the printer writes it, rather than Rust.
pub fn is_bare(text: &str) -> bool {
    begins(text, "protocol ")
}

/// Whether a file holds modules, which protocols name by `use "path";`.
pub fn is_modules(text: &str) -> bool {
    begins(text, "module ")
}

fn begins(text: &str, word: &str) -> bool {
    let mut lines = text.lines().map(str::trim).filter(|l| !l.is_empty() && !l.starts_with("//"));
    lines.next().is_some_and(|l| l.starts_with(word))
}

/// All protocols in a file, checked; spans count from the beginning of the file. Files that they name are found from there.
pub fn protocols(path: &Path, text: &str) -> Vec<Outcome> {
    if is_bare(text) {
        return vec![anabranch_dsl::parse_str(text)];
    }
    let files = |named: &str| read(&path.with_file_name(named)).map_err(|error| error.message);
    anabranch_dsl::parse_file_with(text, &files).into_iter().map(|found| found.outcome).collect()
}

/// The protocol that a command is about: the only one in a file, or the one of that name.
pub fn one(path: &Path, text: &str, name: Option<&str>) -> Result<Protocol> {
    let file = path.display();
    let mut found = Vec::new();
    for outcome in protocols(path, text) {
        match outcome
            .protocol
            .filter(|protocol| anabranch_dsl::codegen::generate(protocol, &Default::default()).is_ok())
        {
            Some(protocol) => found.push(protocol),
            None => {
                let message =
                    format!("a protocol in {file} has errors\n  help: see `anabranch check {file}`");
                return Err(CommandError { exit: Exit::Violation, message });
            }
        }
    }
    let names = found.iter().map(|p| p.name.clone()).collect::<Vec<_>>().join(", ");
    match (name, found.len()) {
        (_, 0) => Err(CommandError::usage(format!("{file} holds no `protocol!` block"))),
        (None, 1) => Ok(found.remove(0)),
        (None, _) => Err(CommandError::usage(format!(
            "{file} holds several protocols\n  help: choose one with --protocol: {names}"
        ))),
        (Some(name), _) => found.into_iter().find(|p| p.name == name).ok_or_else(|| {
            CommandError::usage(format!("{file} holds no protocol `{name}`\n  help: there is {names}"))
        }),
    }
}
