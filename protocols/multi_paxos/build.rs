//! Wraps the rules in macros, so that `replicate!` can compile them in another crate with another state machine.
//!
//! The rules stay in plain `protocol!` blocks, where `anabranch check`, `explain` and `rewrite` find them.

use std::path::Path;

/// The `protocol!` block that ends a file.
fn rules(file: &str) -> String {
    println!("cargo::rerun-if-changed={file}");
    let source = std::fs::read_to_string(file).expect("the rules can be read");
    source[source.find("\nanabranch::protocol! {").expect("the file has a protocol")..].into()
}

/// Returns a macro that expands to the protocol in `file`. `$name` names the protocol, and `$root` is the module that
/// its imports come from.
fn template(file: &str, protocol: &str) -> String {
    let rules = rules(file)
        .replace(&format!("protocol {protocol};"), "protocol $name;")
        .replace("use crate::", "use $root::");
    format!(
        "#[doc(hidden)] #[macro_export] macro_rules! __{protocol} {{ ($name:tt, $root:tt) => {{ {rules} }} }}\n"
    )
}

/// Returns the protocol `multi_paxos` over a standby, with the rules that a group of replicas adds to it.
fn standby() -> String {
    println!("cargo::rerun-if-changed=src/replicas/rules.in");
    let added = std::fs::read_to_string("src/replicas/rules.in").expect("the rules can be read");
    let edits = [
        ("protocol multi_paxos;", "protocol standby;"),
        (
            "use crate::kv::{Command, Outcome, KvStore};",
            "use crate::replicas::{Command, Outcome, Report, Standby, instances, prepare_snapshot};",
        ),
        // Commands are idempotent, so they need no sessions.
        ("= Sessions<KvStore>;", "= Standby;"),
        ("agreed param acceptors: u64 = u64::MAX;", "param acceptors: u64 = 0;"),
        ("agreed param replicas: u64 = u64::MAX;", "param replicas: u64 = 0;"),
        ("kv.save(r) <= snapshot_ack(r, _, 0);", ""),
        ("    // Agreement:", &(added + "    // Agreement:")),
    ];
    edits.iter().fold(rules("src/lib.rs"), |rules, (old, new)| {
        assert!(rules.contains(old), "the rules have `{old}`");
        rules.replace(old, new)
    })
}

fn main() {
    let text = template("src/lib.rs", "multi_paxos")
        + &template("src/multi_paxos_scaled.rs", "multi_paxos_scaled")
        + &template("src/multi_paxos_sharded.rs", "multi_paxos_sharded");
    let out = std::env::var("OUT_DIR").expect("Cargo sets OUT_DIR");
    for (file, text) in [("templates.rs", text), ("standby.rs", standby())] {
        std::fs::write(Path::new(&out).join(file), text).expect("OUT_DIR is writable");
    }
}
