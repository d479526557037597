//! Checks that the checked-in scaled protocols are current. Every `*.plan.toml` under `protocols`, `benches/paper`, `examples/raft`
//! and `examples/objects` is applied to the named protocol in its crate, and compared with the `.rs` and `.toml` beside it.
//! `ANABRANCH_UPDATE=1` rewrites the `.rs` files. The command writes deployment files, so only their sizes are compared.

use anabranch_rewriter::plan;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

fn files(dir: &Path, out: &mut Vec<PathBuf>) {
    let mut entries: Vec<PathBuf> =
        fs::read_dir(dir).expect("a directory").map(|e| e.expect("an entry").path()).collect();
    entries.sort();
    for path in entries {
        match path.is_dir() {
            true => files(&path, out),
            false => out.push(path),
        }
    }
}

/// Finds the named protocol among the files of a directory.
fn original(dir: &Path, name: &str) -> anabranch_lang::ir::Protocol {
    let mut all = Vec::new();
    files(dir, &mut all);
    let declaration = format!("protocol {name};");
    for path in all.iter().filter(|p| p.extension().is_some_and(|e| e == "rs" || e == "anabranch")) {
        let text = fs::read_to_string(path).expect("a file");
        if text.contains(&declaration) {
            if path.extension().is_some_and(|e| e == "anabranch") {
                return anabranch_lang::reparse(&text).unwrap_or_else(|errors| panic!("{errors:?}"));
            }
            let found = anabranch_lang::parse_file(&text).into_iter().filter_map(|f| f.outcome.protocol);
            return found.into_iter().find(|p| p.name == name).expect("the file holds it");
        }
    }
    panic!("{} holds no protocol `{name}`", dir.display());
}

#[test]
fn plans_give_what_is_checked_in() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../protocols");
    let mut all = Vec::new();
    files(&root, &mut all);
    files(&root.join("../benches/paper/src"), &mut all);
    files(&root.join("../examples/raft/tests"), &mut all);
    files(&root.join("../examples/objects/src"), &mut all);
    let plans: Vec<&PathBuf> = all.iter().filter(|p| p.to_string_lossy().ends_with(".plan.toml")).collect();
    assert!(!plans.is_empty());
    let mut stale = Vec::new();
    for path in plans {
        let dir = path.parent().expect("in a directory");
        let shown = path.file_name().expect("a file").to_string_lossy();
        let text = fs::read_to_string(path).expect("a plan");
        let plan = plan::parse(&text).unwrap_or_else(|e| panic!("{shown}: {e}"));
        let original = original(
            &if dir.ends_with("tests") { dir.with_file_name("src") } else { dir.into() },
            plan.protocol.as_deref().expect("plans here name their protocol"),
        );
        let derivation = crate::accepted::apply(&original, &plan).unwrap_or_else(|stuck| {
            let before = stuck.text.unwrap_or_default();
            panic!(
                "{shown}: step {}: {}: {}\n{before}",
                stuck.step + 1,
                stuck.refusal.item,
                stuck.refusal.diagnostic
            )
        });
        let (target, made) = (dir.join(format!("{}.rs", plan.name)), plan::emit::rust(&derivation, None));
        let deployment: toml::Table =
            fs::read_to_string(target.with_extension("toml")).expect("a file").parse().expect("TOML");
        let size = |role: &toml::Value| {
            let number = |key: &str| Some(role.get(key)?.as_integer()? as u32);
            plan::Size { instances: number("instances"), partitions: number("partitions") }
        };
        let roles = deployment["roles"].as_table().expect("a table");
        let written = BTreeMap::from_iter(roles.iter().map(|(name, role)| (name.as_str(), size(role))));
        assert_eq!(written, BTreeMap::from_iter(plan::emit::sizes(&derivation, &plan)), "{shown}");
        if fs::read_to_string(&target).unwrap_or_default() != made {
            if std::env::var_os("ANABRANCH_UPDATE").is_some() {
                fs::write(&target, made).expect("written");
            } else {
                stale.push(target);
            }
        }
    }
    assert!(stale.is_empty(), "not what the plans give: {stale:?}; ANABRANCH_UPDATE=1 updates them");
}
