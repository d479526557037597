//! Compares each scaled protocol of the library with its original.
//!
//! Larger scopes take minutes, and are run manually; `protocols/multi_paxos/README.md` shows one.

use std::process::Command;

/// Runs `anabranch verify X_scaled --against X` with more arguments; it must match.
#[track_caller]
fn matches(base: &str, args: &[&str]) {
    derived_matches(&format!("{base}_scaled"), base, args);
}

#[track_caller]
fn derived_matches(derived: &str, base: &str, args: &[&str]) {
    let output = Command::new(env!("CARGO_BIN_EXE_anabranch"))
        .args(["verify", derived, "--against", base])
        .args(args)
        .output()
        .expect("the command starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.starts_with("matched"), "{derived} {args:?}: {text}");
}

/// The compiled nodes are not optimised, so the tests explore only a small part of the default budget.
const SOME: [&str; 2] = ["--max-states", "40000"];

#[test]
#[ignore = "slow; `.ci/campaigns` runs it"]
fn scaled_protocols_match_their_originals() {
    for base in ["voting", "two_pc"] {
        matches(base, &SOME);
    }
    derived_matches("two_pc_ender", "two_pc", &SOME);
}

#[test]
#[ignore = "slow; `.ci/campaigns` runs it"]
fn sharded_protocols_match_their_originals() {
    for base in ["multi_paxos", "log"] {
        derived_matches(&format!("{base}_sharded"), base, &["--seeds", "8"]);
    }
}

/// Two clients at once, and one with a crash, in all orders of events.
#[test]
fn two_phase_commit_matches_in_all_orders() {
    for derived in ["two_pc_scaled", "two_pc_ender"] {
        let all = ["--max-states", "1000000", "--seeds", "2"];
        derived_matches(
            derived,
            "two_pc",
            &[&all[..], &["--crashes", "0", "--requests", "2", "--clients", "2"]].concat(),
        );
        derived_matches(derived, "two_pc", &[&all[..], &["--crashes", "1", "--requests", "1"]].concat());
    }
}

/// Ballots, heartbeats and the sequencer's steps are unbounded, so the scope limits how often their timers fire.
#[test]
#[ignore = "slow; `.ci/campaigns` runs it"]
fn multi_paxos_scaled_matches_with_two_leaders() {
    let two = ["--nodes", "proposer=2,acceptor=1,replica=1", "--partitions", "proxy=1", "--seeds", "2"];
    let elections = [
        "--firings",
        "election_timer=2,heartbeat_timer=0,progress_timer=1,catch_up_timer=0,resend_timer=0,read_index_timer=0,read_timeout=0,progress_check=0",
    ];
    matches(
        "multi_paxos",
        &[&two[..], &elections, &["--requests", "2", "--clients", "2", "--crashes", "0"]].concat(),
    );
}
