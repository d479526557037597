//! The protocols that the installed command ships with.

pub(crate) mod checks;

/// All protocols of the library.
#[cfg(feature = "protocols")]
pub fn protocols() -> Vec<&'static dyn anabranch::core::node::Protocol> {
    use anabranch_protocols::{craq, multi_paxos, primary_backup, two_pc, voting};

    vec![
        two_pc::two_pc::protocol(),
        two_pc::two_pc_scaled::two_pc_scaled::protocol(),
        two_pc::two_pc_ender::two_pc_ender::protocol(),
        multi_paxos::multi_paxos::protocol(),
        multi_paxos::multi_paxos_scaled::multi_paxos_scaled::protocol(),
        multi_paxos::multi_paxos_sharded::multi_paxos_sharded::protocol(),
        craq::craq::protocol(),
        primary_backup::primary_backup::protocol(),
        voting::voting::protocol(),
        voting::voting_scaled::voting_scaled::protocol(),
        // Only for inspecting and signalling runs. The workflow functions are in the users' programs.
        anabranch_workflows::protocol([]),
        anabranch_log::log::protocol(),
        anabranch_log::log_sharded::log_sharded::protocol(),
        anabranch_kv::protocol(false),
        anabranch_kv::protocol(true),
        // These nodes take their storage from the environment.
        anabranch_read_atomic::service::processes(None),
    ]
}
