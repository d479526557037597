//! `anabranch new`: creates a crate with a small protocol, a test and a `main.rs`.

mod source;

use crate::args::New;
use crate::exit::{Exit, Result, usage};
use anyhow::Context;
use source::Source;
use std::path::Path;

/// The path and the template of each file of the new crate.
const FILES: &[(&str, &str)] = &[
    ("Cargo.toml", include_str!("template/Cargo.toml.in")),
    ("src/lib.rs", include_str!("template/src/lib.rs.in")),
    ("src/main.rs", include_str!("template/src/main.rs.in")),
    ("tests/kv.rs", include_str!("template/tests/kv.rs.in")),
    ("tests/put_and_get.transcript", include_str!("template/tests/put_and_get.transcript")),
    ("deployment.toml", include_str!("template/deployment.toml")),
    (".cargo/config.toml", include_str!("template/config.toml")),
    (".gitignore", include_str!("template/gitignore")),
];

/// Runs the subcommand.
pub fn run(args: &New) -> Result {
    let name = args.name.file_name().unwrap_or_default().to_string_lossy().to_string();
    if let Err(why) = check_name(&name) {
        return Err(usage(format!("`{name}` cannot be a crate's name: {why}")));
    }
    if args.name.exists() {
        return Err(usage(format!("{} exists already", args.name.display())));
    }
    let source = match &args.path {
        Some(path) => Source::checkout(path)?,
        None => Source::of_this_program()?,
    };
    let dependency = |directory: &str| source.dependency(directory);
    let workspace = if inside_workspace(&args.name) {
        "\n# Not a member of the workspace around it.\n[workspace]\n"
    } else {
        ""
    };
    let fill = |text: &str| {
        text.replace("{name}", &name)
            .replace("{installation}", &anabranch::deploy::Installation::name_from(&name))
            .replace("{crate}", &name.replace('-', "_"))
            .replace("{anabranch}", &dependency("runtime"))
            .replace("{anabranch_cli}", &dependency(""))
            .replace("{anabranch_verifier}", &dependency("verifier"))
            .replace("{workspace}", workspace)
    };
    for (file, text) in FILES {
        let path = args.name.join(file);
        let text = fill(text);
        let made = path.parent().map_or(Ok(()), std::fs::create_dir_all);
        made.and_then(|()| std::fs::write(&path, text.trim_end().to_string() + "\n"))
            .with_context(|| format!("{} cannot be written", path.display()))?;
    }
    println!("made {}\n\n  cd {0}", args.name.display());
    println!("  cargo test                               # runs the transcript in tests/");
    println!("  cargo run -- deploy deployment.toml      # two nodes; then from another shell:");
    println!("  cargo run -- call deployment.toml put colour green");
    println!(
        "  cargo anabranch verify kv                # many runs with faults; builds the tools first, once"
    );
    Ok(Exit::Ok)
}

fn check_name(name: &str) -> std::result::Result<(), &'static str> {
    if !name.starts_with(|c: char| c.is_ascii_alphabetic()) {
        return Err("it must begin with a letter");
    }
    if !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_') {
        return Err("letters, digits, `-` and `_` only");
    }
    let taken = [
        "anabranch",
        "anabranch-cli",
        "anabranch_cli",
        "kv",
        "test",
        "std",
        "core",
        "alloc",
        "self",
        "super",
        "crate",
    ];
    if taken.contains(&name) {
        return Err("it would hide another crate");
    }
    if is_keyword(name) {
        return Err("it is a word of Rust");
    }
    Ok(())
}

fn is_keyword(name: &str) -> bool {
    const WORDS: &[&str] = &[
        "as", "async", "await", "break", "const", "continue", "dyn", "else", "enum", "extern", "false", "fn",
        "for", "if", "impl", "in", "let", "loop", "match", "mod", "move", "mut", "pub", "ref", "return",
        "static", "struct", "trait", "true", "type", "unsafe", "use", "where", "while", "abstract", "become",
        "box", "do", "final", "gen", "macro", "override", "priv", "try", "typeof", "unsized", "virtual",
        "yield",
    ];
    WORDS.contains(&name)
}

/// Whether `path` is inside a Cargo workspace, in which Cargo would treat a new crate as an unlisted member.
fn inside_workspace(path: &Path) -> bool {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf());
    absolute.ancestors().skip(1).any(|dir| {
        let manifest = std::fs::read_to_string(dir.join("Cargo.toml")).unwrap_or_default();
        manifest.parse::<toml::Table>().is_ok_and(|table| table.contains_key("workspace"))
    })
}
