//! `anabranch fmt`: formats `protocol!` blocks and module files.

use crate::args::Fmt;
use crate::exit::{Exit, Result, print};
use crate::source;
use anyhow::Context;
use std::io::Read;
use std::path::Path;

/// Runs the subcommand. Files are written only if all of them can be formatted.
pub fn run(args: &Fmt) -> Result {
    if args.files.iter().any(|f| f == Path::new("-")) {
        return standard_input(args);
    }
    let mut changed = Vec::new();
    let mut wrong = false;
    for file in &args.files {
        let text = source::read(file)?;
        match format(&text) {
            Ok(new) if new != text => changed.push((file, new)),
            Ok(_) => {}
            Err(error) => {
                eprintln!("error: {}: {error}", file.display());
                wrong = true;
            }
        }
    }
    for (file, text) in &changed {
        if args.check {
            println!("{}", file.display());
        } else if !wrong {
            std::fs::write(file, text).with_context(|| format!("{} cannot be written", file.display()))?;
        }
    }
    Ok(if wrong || (args.check && !changed.is_empty()) { Exit::Violation } else { Exit::Ok })
}

fn standard_input(args: &Fmt) -> Result {
    let mut text = String::new();
    std::io::stdin().read_to_string(&mut text).context("standard input cannot be read")?;
    match format(&text) {
        Ok(new) if args.check => Ok(if new == text { Exit::Ok } else { Exit::Violation }),
        Ok(new) => {
            print(&new)?;
            Ok(Exit::Ok)
        }
        Err(error) => {
            eprintln!("error: standard input: {error}");
            Ok(Exit::Violation)
        }
    }
}

fn format(text: &str) -> std::result::Result<String, anabranch_lang::fmt::FormatError> {
    if source::is_bare(text) || source::is_modules(text) {
        anabranch_lang::fmt::format_body(text)
    } else {
        anabranch_lang::fmt::format_file(text)
    }
}
