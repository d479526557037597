//! The history checkers and workloads with which the simulator tests the library's protocols.

use anabranch::core::node::{Layout, Protocol};
use anabranch::core::value::Value;
use anabranch_verifier::check::models::Builtin;
use anabranch_verifier::sim::checks::AtomicCommit;
use anabranch_verifier::sim::kv::{self, Linearizable};
use anabranch_verifier::sim::{CheckMaker, Workload};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name of `protocol` if it belongs to the library. Empty for a user's protocol, which may have the same name.
fn in_library(protocol: &dyn Protocol) -> &str {
    let module = protocol.module;
    let path = module.strip_prefix("anabranch_protocols::").or(module.strip_prefix("anabranch_"));
    let home = path.and_then(|path| path.split("::").next());
    if home.is_some_and(|home| protocol.name.starts_with(home)) { protocol.name } else { "" }
}

/// The checks of client histories that the library's protocols get in addition to their own properties.
pub fn usual_checks(protocol: &dyn Protocol) -> Vec<CheckMaker> {
    match in_library(protocol) {
        "two_pc" | "two_pc_scaled" | "two_pc_ender" => {
            vec![AtomicCommit::maker("commit", "applied", 1, "participant")]
        }
        "multi_paxos" | "multi_paxos_scaled" | "multi_paxos_sharded" => {
            vec![Linearizable::of(kv::Store, &["submit", "read"])]
        }
        "primary_backup" => vec![Linearizable::of(kv::Store, &["submit"])],
        "craq" => vec![Linearizable::of(Builtin::Map, &["put", "get"])],
        _ => Vec::new(),
    }
}

/// The default workload: specific requests for the library's protocols, and random arguments for any other protocol.
pub fn usual_workload(
    protocol: &dyn Protocol,
    layout: Arc<Layout>,
    params: &BTreeMap<String, Value>,
) -> Workload {
    match in_library(protocol) {
        "multi_paxos" | "multi_paxos_scaled" | "multi_paxos_sharded" | "primary_backup" => {
            let reads = protocol.requests.iter().any(|request| request.name == "read");
            Workload::of(protocol, layout, if reads { kv::commands_and_reads() } else { kv::commands() })
        }
        "craq" => Workload::of(protocol, layout, kv::puts_and_gets()),
        _ => Workload::with_params(protocol, layout, params),
    }
}
