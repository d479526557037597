//! Derives the program's second version from its first, so that the drill has two real programs and the repository has
//! only one copy of the rules. A real service would edit `src/lib.rs`, and run `anabranch rewrite` again.

use std::error::Error;
use std::{env, fs};

/// Each edit replaces all occurrences of a text.
const EDITS: &[(&str, &str)] = &[
    // A new variant.
    ("    Etag(u128),\n", "    Etag(u128),\n    /// There is an object.\n    Exists,\n"),
    ("(Condition::Absent, None)", "(Condition::Absent, None) | (Condition::Exists, Some(_))"),
    // A new column, which counts the writes to a key.
    ("Option<(u64, u128)>", "Option<(u64, u128, u64)>"),
    ("etag: u128) routed by bucket;", "etag: u128, writes: u64 = 0) routed by bucket;"),
    ("object(bucket, _, size, _)", "object(bucket, _, size, ..)"),
    (", object(b, key, size, etag)", ", object(b, key, size, etag, _)"),
    ("etag) <+ write(", "etag, object[b, key].map_or(0, |it| it.2).saturating_add(1)) <+ write("),
    // A new request.
    (
        "    at store {\n",
        "    /// Reads the number of writes to an object since the upgrade.
             request version(bucket: String, key: String) -> (number: u64) else Error at store by bucket routed by bucket;
             at store {
                 reply version(req, writes) <~ version(req, b, key), object(b, key, _, _, writes);
                 refuse version(req, Error::NotFound) <~ version(req, b, key), !object(b, key, ..);\n",
    ),
];

fn main() -> Result<(), Box<dyn Error>> {
    let read = |file| {
        println!("cargo::rerun-if-changed={file}");
        fs::read_to_string(file)
    };
    let (library, rules) = (read("src/lib.rs")?, read("src/objects_scaled.rs")?);
    let (types, _) = library.split_once("anabranch::protocol!").ok_or("src/lib.rs has no protocol")?;
    let lines = types.lines().chain(rules.lines()).filter(|line| !line.starts_with("//!"));
    let mut text = String::from_iter(lines.flat_map(|line| [line, "\n"]));
    for (old, new) in EDITS {
        if !text.contains(old) {
            return Err(format!("the sources no longer contain {old:?}: update EDITS in build.rs").into());
        }
        text = text.replace(old, new);
    }
    Ok(fs::write(format!("{}/v2.rs", env::var("OUT_DIR")?), text)?)
}
