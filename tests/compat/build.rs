//! Turns each list `paths/RELEASE.txt` into a module that imports every path in it.

use std::error::Error;
use std::fmt::Write;
use std::path::Path;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=paths");
    let removed = fs::read_to_string("paths/removed.txt")?;
    let gone: Vec<&str> = removed.lines().filter_map(|line| line.strip_prefix("gone ")).collect();

    let mut lists = Vec::new();
    for entry in fs::read_dir("paths")? {
        lists.push(entry?.file_name().to_string_lossy().into_owned());
    }
    lists.sort();

    let mut code = String::new();
    for release in lists.iter().filter_map(|name| name.strip_suffix(".txt")).filter(|r| *r != "removed") {
        writeln!(code, "#[allow(unused_imports, deprecated)]")?;
        writeln!(code, "mod release_{} {{", release.replace(['.', '-'], "_"))?;
        for path in fs::read_to_string(format!("paths/{release}.txt"))?.lines() {
            if !gone.iter().any(|item| is_within(path, item)) {
                writeln!(code, "    use ::{path} as _;")?;
            }
        }
        writeln!(code, "}}")?;
    }
    fs::write(Path::new(&env::var("OUT_DIR")?).join("paths.rs"), code)?;
    Ok(())
}

/// Whether `path` names `item` or something inside it.
fn is_within(path: &str, item: &str) -> bool {
    path.strip_prefix(item).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}
