//! The structure of the repository: modules import downwards only, and every test file is compiled.

use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// All files below a directory.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let entries = entries.filter(|path| !path.ends_with("target") && !path.ends_with(".git"));
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// The code of a file, without comments and unit tests.
fn code(file: &Path) -> String {
    let text = fs::read_to_string(file).unwrap();
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    text.lines().map(|line| line.split("//").next().unwrap()).collect::<Vec<_>>().join("\n")
}

/// Asserts that each module of a crate names only modules that come before it in `layers`.
#[track_caller]
fn assert_layered(source: &str, layers: &str) {
    let (source, layers) = (root().join(source), Vec::from_iter(layers.split_whitespace()));
    let mut upwards = Vec::new();
    for file in files(&source) {
        let path = file.strip_prefix(&source).unwrap().to_str().unwrap();
        if !path.ends_with(".rs") || path == "lib.rs" || path.contains("tests") {
            continue;
        }
        let module = path.split(['/', '.']).next().unwrap();
        let own =
            layers.iter().position(|layer| *layer == module).unwrap_or_else(|| panic!("{path} has no layer"));
        for used in code(&file).split("crate::").skip(1) {
            let name = used.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
            // Functions at the root are those of the driver.
            let name = if name.starts_with("parse_") || name == "reparse" { "driver" } else { name };
            if layers[own + 1..].contains(&name) {
                upwards.push(format!("{path} imports {name}"));
            }
        }
    }
    assert!(upwards.is_empty(), "{}", upwards.join("\n"));
}

#[test]
fn the_language_is_layered() {
    assert_layered(
        "dsl/lang/src",
        "diag components names token expr layout substitute ir print syntax resolve strata effects keys check driver fresh expand \
         facts file fmt placement plan",
    );
}

#[test]
fn the_generator_is_layered() {
    assert_layered("dsl/codegen/src", "tokens analysis emit entry");
}

#[test]
fn the_verifier_is_layered() {
    assert_layered(
        "verifier/src",
        "random tick_values routing durations history trace check diagram engine machines compiled eval interp exec \
         property workload model sim explore validation equivalence",
    );
}

#[test]
fn the_reference_interpreter_shares_no_analysis_with_the_compiler() {
    for file in files(&root().join("verifier/src/interp")) {
        for shared in
            ["ir::query", "ir::summary", "ir::visit", "lang::strata", "lang::plan", " query::", "petgraph"]
        {
            assert!(!code(&file).contains(shared), "{} uses {shared}", file.display());
        }
    }
}

/// A crate with one test binary does not discover its test files, so one that nothing declares would never run.
#[test]
fn every_test_file_is_compiled() {
    for main in files(&root()).into_iter().filter(|file| file.ends_with("tests/main.rs")) {
        let tests = main.parent().unwrap();
        let package = tests.ancestors().find(|directory| directory.join("Cargo.toml").exists()).unwrap();
        let declared = code(&main) + &fs::read_to_string(package.join("Cargo.toml")).unwrap();
        for file in fs::read_dir(tests).unwrap().map(|entry| entry.unwrap().path()) {
            let name = file.file_stem().unwrap().to_str().unwrap();
            let path = file.strip_prefix(package).unwrap().display();
            let forms = [format!("mod {name};"), format!("name = \"{name}\""), format!("path = \"{path}\"")];
            let is_declared = forms.iter().any(|form| declared.contains(form));
            assert!(
                file.extension().is_none_or(|e| e != "rs") || is_declared,
                "{} is not declared",
                file.display()
            );
        }
    }
}
