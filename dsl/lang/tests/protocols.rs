//! The shipped protocols: they have no diagnostics, and their rules and plans are pinned.
//!
//! The rules are hashed into the fingerprint that nodes compare in their handshake. If the hash of a protocol's rules
//! changes, its nodes of two releases cannot talk to each other without a declared upgrade.

use anabranch_lang::ir::{Protocol, RoleId};
use anabranch_lang::{expand::expand, parse_file, plan::lower, print::tokens_without_comments};
use std::path::Path;

/// The protocols in a directory, apart from those of tests. Fails on any diagnostic.
fn protocols(directory: &Path) -> Vec<Protocol> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && !path.ends_with("tests") {
            all.extend(protocols(&path));
        } else if path.extension().is_some_and(|e| e == "rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            // The rewriter has expanded the module `turns` in this file, which causes a warning that `check` omits.
            let is_generated = path.ends_with("objects_scaled.rs");
            for found in parse_file(&text) {
                let messages: Vec<_> = found.outcome.diagnostics.iter().map(ToString::to_string).collect();
                let is_clean = messages.is_empty() || is_generated && found.outcome.protocol.is_some();
                assert!(is_clean, "{}:\n{}", path.display(), messages.join("\n"));
                all.extend(found.outcome.protocol);
            }
        }
    }
    all
}

/// The plans that are pinned in full, so that a change to the planner shows in a diff that can be read.
const IN_FULL: [&str; 4] = ["raft", "two_pc", "two_pc_scaled", "voting"];

#[test]
fn shipped_protocols_are_clean_and_their_plans_unchanged() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut all = Vec::from_iter(
        ["protocols", "benches/paper/src/micro", "examples"].iter().flat_map(|d| protocols(&root.join(d))),
    );
    all.sort_by(|a, b| a.name.cmp(&b.name));
    let hash = |text: &str| crc::Crc::<u32>::new(&crc::CRC_32_ISCSI).checksum(text.as_bytes());
    let mut hashes = String::from("rules    plan\n");
    let mut settings = insta::Settings::clone_current();
    settings.set_snapshot_path("snapshots/protocols");
    settings.set_prepend_module_to_snapshot(false);
    settings.set_omit_expression(true);
    let _bound = settings.bind_to_scope();
    for written in all {
        let plain = expand(&written).unwrap();
        let plans = (0..plain.roles.len() as u32).map(|role| lower(&plain, RoleId(role)).to_string());
        let plan = Vec::from_iter(plans).join("\n");
        let rules = tokens_without_comments(&plain).join(" ");
        hashes += &format!("{:08x} {:08x} {}\n", hash(&rules), hash(&plan), written.name);
        if IN_FULL.contains(&&*written.name) {
            insta::assert_snapshot!(format!("{}.plan", written.name), plan);
        }
    }
    insta::assert_snapshot!("hashes", hashes);
}
