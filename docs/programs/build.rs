//! Makes a module of each Rust block on the pages of `docs/` that promise to be compiled: `PAGE::at_LINE`. Protocols stand there
//! without the macro around them. The last one of each name is found at the crate's root, where other blocks use it.

#[path = "src/blocks.rs"]
mod blocks;

use blocks::{blocks, protocol};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

/// Paths from `docs/`, without the extension.
const PAGES: [&str; 4] = ["tutorial", "cookbook", "client", "../examples/recipes"];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=src/blocks.rs");
    let (mut out, mut list, mut last) = (String::new(), String::new(), BTreeMap::new());
    for page in PAGES {
        let path = format!("../{page}.md");
        println!("cargo::rerun-if-changed={path}");
        let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
        let module = page.rsplit_once('/').map_or(page, |(_, name)| name);
        writeln!(out, "pub mod {module} {{").expect("memory");
        for block in blocks(&text).into_iter().filter(|block| block.kind == "rust") {
            let (line, code) = (block.line, &text[block.text]);
            match protocol(code) {
                Some(name) => {
                    writeln!(out, "pub mod at_{line} {{ ::anabranch::protocol! {{\n{code}}} }}")
                        .expect("memory");
                    writeln!(list, "({page:?}, {line}, {module}::at_{line}::{name}::protocol as fn() -> _),")
                        .expect("memory");
                    last.insert(name.to_string(), format!("{module}::at_{line}::{name}"));
                }
                None => {
                    writeln!(out, "pub mod at_{line} {{\n{code}}}\npub use at_{line}::*;").expect("memory")
                }
            }
        }
        writeln!(out, "}}").expect("memory");
    }
    for path in last.values() {
        writeln!(out, "pub use {path};").expect("memory");
    }
    write!(
        out,
        "/// Page, line and protocol of each program.\n\
         pub static PROGRAMS: &[(&str, usize, fn() -> &'static dyn ::anabranch::core::node::Protocol)] = &[\n{list}];\n"
    )
    .expect("memory");
    let directory = std::env::var("OUT_DIR").expect("cargo sets it");
    std::fs::write(Path::new(&directory).join("pages.rs"), out).expect("the output can be written");
}
