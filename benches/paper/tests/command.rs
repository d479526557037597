//! Runs `anabranch verify` and `anabranch bench` on the microbenchmarks.
//!
//! The installed command lacks these protocols, so this program starts itself as a command that has them.

use anabranch::core::node::Protocol;
use anabranch_measure::Gain;
use anabranch_paper::micro;
use libtest_mimic::{Arguments, Failed, Trial};
use std::process::{Command, ExitCode};

/// The environment variable that makes this program the command. Its nodes inherit the variable.
const AS_COMMAND: &str = "PAPER_TEST_AS_COMMAND";

/// Each original protocol with its scaled protocol.
fn pairs() -> [[&'static dyn Protocol; 2]; 7] {
    macro_rules! pair {
        ($original:ident, $scaled:ident) => {
            [micro::$original::$original::protocol(), micro::$scaled::$scaled::protocol()]
        };
    }
    [
        pair!(independent, independent_scaled),
        pair!(functional, functional_scaled),
        pair!(monotone, monotone_scaled),
        pair!(state_machine, state_machine_scaled),
        pair!(cohash, cohash_scaled),
        pair!(dependencies, dependencies_scaled),
        pair!(partial, partial_scaled),
    ]
}

fn main() -> ExitCode {
    if std::env::var_os(AS_COMMAND).is_some() {
        return anabranch_cli::run(pairs().as_flattened());
    }
    let trials = vec![
        // Slow; `.ci/campaigns` runs it.
        Trial::test(
            "against::scaled_protocols_match_their_originals",
            scaled_protocols_match_their_originals,
        )
        .with_ignored_flag(true),
        Trial::test(
            "gains_come_from_slowed_nodes_at_several_loads",
            gains_come_from_slowed_nodes_at_several_loads,
        ),
    ];
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}

/// The standard output of a command line that must succeed.
fn output(line: &str) -> Result<String, Failed> {
    let directory = tempfile::tempdir()?;
    let mut command = Command::new(std::env::current_exe()?);
    let output = command.env(AS_COMMAND, "1").args(line.split(' ')).current_dir(&directory).output()?;
    let stdout = String::from_utf8(output.stdout)?;
    assert!(output.status.success(), "{line}: {stdout}{}", String::from_utf8_lossy(&output.stderr));
    Ok(stdout)
}

/// The compiled nodes are not optimised, so this explores only a small part of the default budget.
fn scaled_protocols_match_their_originals() -> Result<(), Failed> {
    for [original, scaled] in pairs() {
        let text = output(&format!("verify {} --against {} --max-states 40000", scaled.name, original.name))?;
        assert!(text.starts_with("matched"), "{}: {text}", scaled.name);
    }
    Ok(())
}

fn gains_come_from_slowed_nodes_at_several_loads() -> Result<(), Failed> {
    let line = "bench functional functional_scaled --clients 3 --duration 0.2 --rounds 1 --format json";
    let all: serde_json::Value = serde_json::from_str(&output(line)?)?;
    let [original, scaled] = &serde_json::from_value::<[Gain; 2]>(all["gains"].clone())?;
    assert_eq!((original.nodes, scaled.nodes), (1, 2));
    assert!((scaled.gain.value - scaled.best().throughput / original.best().throughput).abs() < 1e-9);
    for clients in [1, 3] {
        let slowdowns = [original, scaled].map(|gain| gain.at(clients).unwrap().slowdown);
        assert!(slowdowns[0] == slowdowns[1] && slowdowns[0] > 1, "{all}");
    }
    assert!(scaled.roles.iter().all(|role| role.cpu_us > 0.0), "{all}");
    Ok(())
}
