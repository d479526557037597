//! The protocols that the installed command ships with.

pub(crate) mod checks;

/// All protocols of the library.
#[cfg(feature = "protocols")]
pub fn protocols() -> Vec<&'static dyn anabranch::core::node::Protocol> {
    use anabranch_protocols::micro::{
        cohash, cohash_scaled, dependencies, dependencies_scaled, functional, functional_scaled, independent,
        independent_scaled, monotone, monotone_scaled, partial, partial_scaled, state_machine,
        state_machine_scaled,
    };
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
        independent::independent::protocol(),
        independent_scaled::independent_scaled::protocol(),
        functional::functional::protocol(),
        functional_scaled::functional_scaled::protocol(),
        monotone::monotone::protocol(),
        monotone_scaled::monotone_scaled::protocol(),
        state_machine::state_machine::protocol(),
        state_machine_scaled::state_machine_scaled::protocol(),
        cohash::cohash::protocol(),
        cohash_scaled::cohash_scaled::protocol(),
        dependencies::dependencies::protocol(),
        dependencies_scaled::dependencies_scaled::protocol(),
        partial::partial::protocol(),
        partial_scaled::partial_scaled::protocol(),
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
