//! The shipped protocols: they have no diagnostics, and their canonical texts and plans are pinned.
//!
//! The canonical text is hashed into the fingerprint that nodes compare in their handshake. A change to a `text`
//! snapshot therefore stops nodes of two releases from talking to each other without a declared upgrade.

use anabranch_lang::ir::{Protocol, RoleId};
use anabranch_lang::{expand::expand, parse_file, plan::lower, print::print};
use std::path::Path;

/// The protocols in a directory, apart from those of tests. Fails on any diagnostic.
fn protocols(directory: &Path) -> Vec<Protocol> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && !path.ends_with("tests") {
            all.extend(protocols(&path));
        } else if path.extension().is_some_and(|e| e == "rs") {
            for found in parse_file(&std::fs::read_to_string(&path).unwrap()) {
                let messages: Vec<_> = found.outcome.diagnostics.iter().map(ToString::to_string).collect();
                assert!(messages.is_empty(), "{}:\n{}", path.display(), messages.join("\n"));
                all.extend(found.outcome.protocol);
            }
        }
    }
    all
}

#[track_caller]
fn pin(directory: &str, least: usize) {
    let all = protocols(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(directory));
    assert!(all.len() >= least, "{} protocols", all.len());
    for written in all {
        let plain = expand(&written).unwrap();
        let plans = (0..plain.roles.len() as u32).map(|role| lower(&plain, RoleId(role)).to_string());
        insta::with_settings!({
            snapshot_path => format!("snapshots/{directory}"),
            prepend_module_to_snapshot => false,
            omit_expression => true,
        }, {
            insta::assert_snapshot!(format!("{}.text", written.name), print(&plain));
            insta::assert_snapshot!(format!("{}.plan", written.name), plans.collect::<Vec<_>>().join("\n"));
        });
    }
}

#[test]
fn the_library_is_clean_and_unchanged() {
    pin("protocols", 14);
    pin("benches/paper/src/micro", 14);
}

#[test]
fn the_examples_are_clean_and_unchanged() {
    pin("examples", 6);
}
