//! Wraps the rules in macros, so that `replicate!` can compile them in another crate with another state machine.
//!
//! The rules stay in plain `protocol!` blocks, where `anabranch check`, `explain` and `rewrite` find them.

use std::path::Path;

/// Returns a macro that expands to the protocol in `file`. `$name` names the protocol, and `$root` is the module that
/// its imports come from.
fn template(file: &str, protocol: &str) -> String {
    println!("cargo::rerun-if-changed={file}");
    let source = std::fs::read_to_string(file).expect("the rules can be read");
    let rules = &source[source.find("\nanabranch::protocol! {").expect("the file has a protocol")..];
    let rules = rules
        .replace(&format!("protocol {protocol};"), "protocol $name;")
        .replace("use crate::", "use $root::");
    format!(
        "#[doc(hidden)] #[macro_export] macro_rules! __{protocol} {{ ($name:tt, $root:tt) => {{ {rules} }} }}\n"
    )
}

fn main() {
    let text = template("src/lib.rs", "multi_paxos")
        + &template("src/multi_paxos_scaled.rs", "multi_paxos_scaled")
        + &template("src/multi_paxos_sharded.rs", "multi_paxos_sharded");
    let out = std::env::var("OUT_DIR").expect("Cargo sets OUT_DIR");
    std::fs::write(Path::new(&out).join("templates.rs"), text).expect("OUT_DIR is writable");
}
