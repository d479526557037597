//! Wraps the MultiPaxos rules under the names that deployment files use for the store, `kv` and `kv_scaled`. With a
//! different state machine, the rules are a different protocol from `multi_paxos`.

use crate::multi_paxos::{multi_paxos, multi_paxos_scaled::multi_paxos_scaled};
use anabranch::core::node::{Customized, Descriptor, Protocol};
use anabranch::core::wire::Reader;
use std::sync::LazyLock;

static PLAIN: LazyLock<Customized> = LazyLock::new(|| named("kv", multi_paxos::protocol()));
static SCALED: LazyLock<Customized> = LazyLock::new(|| named("kv_scaled", multi_paxos_scaled::protocol()));

/// The protocol that orders the store's commands: the original or, if `scaled`, the output of `anabranch rewrite`.
pub fn protocol(scaled: bool) -> &'static dyn Protocol {
    if scaled { &*SCALED } else { &*PLAIN }
}

fn named(name: &'static str, rules: &'static dyn Protocol) -> Customized {
    // A command begins with its time. The other request, `membership`, begins with a short length.
    let time = |_: u16, args: &[u8]| Reader::new(args).varint().unwrap_or(0);
    let descriptor =
        Descriptor { name, module: module_path!(), request_time: Some(time), ..rules.descriptor().clone() };
    Customized { rules, descriptor }
}
