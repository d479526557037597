//! Reading protocols from files: `protocol!` blocks of Rust files, or the bare text of one protocol.
//!
//! Source, plan, deployment, counterexample and transcript files may have a byte order mark, CRLF line ends and tabs.
//! Updates keep the mark and the line ends.

pub use crate::deployment::read;
use crate::exit::{Exit, Result, describe, usage};
use anabranch::core::saved::BOM;
use anabranch::deploy::parse_duration;
use anabranch_lang::Outcome;
use anabranch_lang::fmt::protocol_blocks;
use anabranch_lang::ir::{Constant, Param, Place, Protocol, Tokens};
use anabranch_lang::token::limits::STACK_BYTES;
use anabranch_verifier::eval::Items;
use anabranch_verifier::eval::ty::Ty;
use anyhow::Context;
#[cfg(feature = "rewrite")]
use proc_macro2::{TokenStream, TokenTree};
use std::path::Path;
use toml_edit::Value;

/// Runs a subcommand with enough stack for all source within the language's limits. The whole subcommand moves to the
/// new thread, because spans are valid only on the thread that parsed them.
pub fn on_large_stack(command: impl Fn() -> Result + Sync) -> Result {
    std::thread::scope(|scope| {
        match std::thread::Builder::new()
            .name("main".into())
            .stack_size(STACK_BYTES)
            .spawn_scoped(scope, &command)
        {
            Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            // Address space is limited. The current stack is enough for ordinary source.
            Err(_) => command(),
        }
    })
}

/// The text of a file without a byte order mark, and with LF line ends.
#[cfg(feature = "rewrite")]
pub fn read_normalized(path: &Path) -> Result<String> {
    read(path).map(|text| anabranch::core::saved::normalize(&text))
}

/// Whether a file holds a protocol's text itself, as the printer writes it, rather than Rust.
pub fn is_bare(text: &str) -> bool {
    begins(text, "protocol")
}

/// Whether a file holds modules, which protocols import with `use "path";`.
pub fn is_modules(text: &str) -> bool {
    begins(text, "module")
}

fn begins(text: &str, word: &str) -> bool {
    let text = text.strip_prefix(BOM).unwrap_or(text);
    let mut lines = text.lines().map(str::trim).filter(|l| !l.is_empty() && !l.starts_with("//"));
    lines.next().and_then(|l| l.split_whitespace().next()) == Some(word)
}

/// Reads a file that the protocols in the file `importer` import.
pub fn read_import(importer: &Path, name: &str) -> std::io::Result<String> {
    read(&importer.with_file_name(name)).map_err(|error| std::io::Error::other(describe(&error)))
}

/// Parses and checks all protocols in a file. Spans are relative to the start of the file, and imports to its
/// directory.
pub fn protocols(path: &Path, text: &str) -> Vec<Outcome> {
    let files = |named: &str| read_import(path, named);
    if is_bare(text) {
        return vec![anabranch_lang::driver::parse_str_with(text, &files)];
    }
    anabranch_lang::parse_file_with(text, &files).into_iter().map(|found| found.outcome).collect()
}

/// The protocol that a subcommand works on: the one called `name`, or else the only one in the file.
pub fn one(path: &Path, text: &str, name: Option<&str>) -> Result<Protocol> {
    choose(path, text, name, "--protocol")
}

/// Like [`one`]. `syntax` is how the subcommand's user names a protocol.
pub fn choose(path: &Path, text: &str, name: Option<&str>, syntax: &str) -> Result<Protocol> {
    let file = path.display();
    let mut found = Vec::new();
    for outcome in protocols(path, text) {
        if let Some(limit) = outcome.diagnostics.iter().find(|d| d.code == "limit") {
            let help = limit.help.as_ref().map_or(String::new(), |help| format!("\n  help: {help}"));
            let message = format!("{file}:{:?}: {}{help}", Place(limit.primary.0), limit.message);
            return Err(Exit::Violation.error(message));
        }
        match outcome
            .protocol
            .filter(|protocol| anabranch_codegen::generate(protocol, &Default::default()).is_ok())
        {
            Some(protocol) => found.push(protocol),
            None => {
                let message =
                    format!("a protocol in {file} has errors\n  help: see `anabranch check {file}`");
                return Err(Exit::Violation.error(message));
            }
        }
    }
    let names = found.iter().map(|p| p.name.clone()).collect::<Vec<_>>().join(", ");
    match (name, found.len()) {
        (_, 0) => Err(usage(format!("{file} contains no `protocol!` block"))),
        (None, 1) => Ok(found.remove(0)),
        (None, _) => Err(usage(format!(
            "{file} contains several protocols\n  help: choose one with {syntax}: {names}"
        ))),
        (Some(name), _) => found.into_iter().find(|p| p.name == name).ok_or_else(|| {
            usage(format!("{file} contains no protocol `{name}`\n  help: it contains {names}"))
        }),
    }
}

/// Adds the Rust items that a protocol can use: those of its file, of the crate root, and of the sibling modules from
/// which it imports.
pub fn add_items(items: &mut Items, path: &Path, text: &str, protocol: &Protocol) {
    items.add_file(text);
    let root = if path.with_file_name("lib.rs").exists() { "lib" } else { "main" };
    let mut modules = [root.to_string()].into();
    protocol.uses.iter().for_each(|import| anabranch_lang::expr::idents(import.stream(), &mut modules));
    let files =
        modules.iter().map(|module| path.with_file_name(format!("{module}.rs"))).filter(|file| file != path);
    files.filter_map(|file| std::fs::read_to_string(file).ok()).for_each(|text| items.add_file(&text));
}

/// The path of the module that contains a protocol: the file's path below `src/`, followed by each enclosing `mod`. A
/// file outside `src/` is treated as the crate root.
#[cfg(feature = "rewrite")]
pub fn module_path(file: &Path, text: &str, protocol: &str) -> String {
    let file = std::path::absolute(file).unwrap_or_default().with_extension("");
    let is_sources =
        |directory: &&Path| directory.ends_with("src") && directory.with_file_name("Cargo.toml").exists();
    let within = file.ancestors().find(is_sources).and_then(|src| file.strip_prefix(src).ok());
    let names = within.into_iter().filter(|path| !path.starts_with("bin")).flatten();
    let modules = names.filter(|name| !["lib", "main", "mod"].iter().any(|root| name == root));
    let outer = modules.fold(String::from("crate"), |path, name| format!("{path}::{}", name.display()));
    let inner = text.parse::<TokenStream>().ok().and_then(|tokens| modules_around(tokens, protocol));
    format!("{outer}{}", inner.unwrap_or_default())
}

/// `::a::b` if the protocol is inside `mod a { mod b { … } }`; `None` if it is not among the tokens.
#[cfg(feature = "rewrite")]
fn modules_around(tokens: TokenStream, protocol: &str) -> Option<String> {
    let trees: Vec<TokenTree> = tokens.into_iter().collect();
    trees.iter().enumerate().find_map(|(at, tree)| match (&trees[..at], tree) {
        ([.., TokenTree::Ident(word), TokenTree::Ident(name)], TokenTree::Punct(end))
            if word == "protocol" && name == protocol && end.as_char() == ';' =>
        {
            Some(String::new())
        }
        ([.., TokenTree::Ident(word), TokenTree::Ident(name)], TokenTree::Group(body)) if word == "mod" => {
            modules_around(body.stream(), protocol).map(|rest| format!("::{name}{rest}"))
        }
        (_, TokenTree::Group(group)) => modules_around(group.stream(), protocol),
        _ => None,
    })
}

/// Converts a param's TOML value to the form of a default. Supports only simple types and lists of them.
pub fn constant(protocol: &Protocol, param: &Param, value: &Value) -> Option<Constant> {
    fn rust(ty: &Ty, value: &Value) -> Option<String> {
        match (ty, value) {
            (Ty::Str, Value::String(text)) => Some(format!("String::from({:?})", text.value())),
            (Ty::Bytes, Value::String(text)) => Some(format!("Bytes::from({:?})", text.value())),
            (Ty::Bool, Value::Boolean(flag)) => Some(flag.value().to_string()),
            (Ty::Int(width), Value::Integer(n)) if width.holds((*n.value()).into()) => {
                Some(n.value().to_string())
            }
            (Ty::List(ty), Value::Array(items)) => {
                let items: Option<Vec<String>> = items.iter().map(|item| rust(ty, item)).collect();
                Some(format!("vec![{}]", items?.join(", ")))
            }
            _ => None,
        }
    }
    match Ty::parse(&param.ty, protocol) {
        Ty::Duration => parse_duration(value.as_str()?).map(Constant::Millis),
        ty => Some(Constant::Rust(Tokens::new(rust(&ty, value)?.parse().ok()?))),
    }
}

/// Writes output derived from the file `from`. Refuses to overwrite that file, or any file that contains a protocol.
pub fn write_output(from: &Path, path: &Path, text: &str) -> Result<()> {
    let is_input = path.canonicalize().is_ok_and(|path| from.canonicalize().is_ok_and(|from| from == path));
    let has_rules = |old: String| protocol_blocks(&old).is_ok_and(|blocks| !blocks.is_empty());
    if path.is_file() && (is_input || read(path).is_ok_and(has_rules)) {
        return Err(usage(format!(
            "{} is the input or contains a protocol, and would be overwritten: choose another output file",
            path.display()
        )));
    }
    std::fs::write(path, text).with_context(|| format!("{} cannot be written", path.display()))
}
