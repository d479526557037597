//! The header of a generated protocol, which lets `check` notice that the original has changed since.

use crate::source;
use anabranch_lang::ir::Protocol;
use std::path::{Path, PathBuf};

const ORIGINAL: &str = "//! Original: ";

/// Whether a file was written by `rewrite` or `scale`, as its first line says.
pub fn has_written(text: &str) -> bool {
    text.lines().take(1).any(|line| {
        ["rewrite", "scale"].iter().any(|by| line.contains(&format!("Written by `anabranch {by}`")))
    })
}

/// Adds the line that names the original, which is in the file at `path`, to the Rust text of a scaled protocol.
#[cfg(feature = "rewrite")]
pub fn with_original(rust: &str, original: &Protocol, path: &Path) -> String {
    let (name, checksum) = (&original.name, rules_checksum(original));
    rust.replacen('\n', &format!("\n//!\n{ORIGINAL}`{name}`, checksum {checksum}, in {path:?}\n"), 1)
}

/// FNV-1a, which stays the same in every release.
pub fn checksum(text: &str) -> String {
    let hash = text
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
    format!("{hash:016x}")
}

/// A checksum of the rules that ignores comments and layout.
fn rules_checksum(protocol: &Protocol) -> String {
    let text = anabranch_lang::print::print(protocol);
    let lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    checksum(&lines.flat_map(str::split_whitespace).collect::<String>())
}

/// A warning if a generated file's original has changed. Looks for the original at the path in the header, and next to
/// the file, because users copy the file into their `src/`.
pub fn stale(file: &Path, text: &str) -> Option<String> {
    let line = text.lines().take(3).find_map(|line| line.strip_prefix(ORIGINAL))?;
    let (name, rest) = line.strip_prefix('`')?.split_once("`, checksum ")?;
    let (recorded, path) = rest.split_once(", in ")?;
    let path = PathBuf::from(path.trim().trim_matches('"'));
    let find = |path: PathBuf| {
        let text = source::read(&path).ok().filter(|text| !has_written(text))?;
        let mut protocols =
            source::protocols(&path, &text).into_iter().filter_map(|outcome| outcome.protocol);
        Some((rules_checksum(&protocols.find(|protocol| protocol.name == name)?), path))
    };
    let beside = path.file_name().map(|name| file.with_file_name(name));
    let (now, original) = std::iter::once(file.with_file_name(&path)).chain(beside).find_map(find)?;
    (now != recorded).then(|| {
        format!(
            "{} no longer matches its original: `{name}` in {} has changed\n  help: run `anabranch scale` or `anabranch rewrite` again",
            file.display(),
            original.display()
        )
    })
}
