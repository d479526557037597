//! `anabranch rescale --to`: conversions of stopped deployments, and the whole [story] of a running service.
//!
//! It runs without libtest's harness, since this program is also the `anabranch` command of the tested protocols.

#[path = "rescale/checks.rs"]
mod checks;
#[path = "cases/club.rs"]
mod club;
#[path = "cases/club_scaled.rs"]
#[rustfmt::skip] // `tests/rewritten.rs` compares the scaled cases with the output of the command.
mod club_scaled;
#[path = "rescale/convert.rs"]
mod convert;
#[path = "rescale/figures.rs"]
mod figures;
#[path = "rescale/hosts.rs"]
mod hosts;
#[path = "cases/ledger.rs"]
mod ledger;
#[path = "cases/ledger_scaled.rs"]
#[rustfmt::skip]
mod ledger_scaled;
#[path = "rescale/load.rs"]
mod load;
#[path = "machines/network.rs"]
mod network;
#[path = "rescale/payer.rs"]
mod payer;
#[path = "rescale/shell.rs"]
mod shell;
#[path = "rescale/story.rs"]
mod story;
#[path = "cases/till.rs"]
mod till;
#[path = "cases/till_scaled.rs"]
#[rustfmt::skip]
mod till_scaled;

use anabranch::core::node::Protocol;
use anabranch_protocols::multi_paxos::{multi_paxos, multi_paxos_sharded::multi_paxos_sharded};
use anabranch_protocols::two_pc::{two_pc, two_pc_scaled::two_pc_scaled};
use libtest_mimic::{Arguments, Trial};
use shell::{eventually, must, sh};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

fn protocol(name: &str) -> Option<&'static dyn Protocol> {
    let all = [
        club::club::protocol(),
        club_scaled::club_scaled::protocol(),
        figures::store::protocol(),
        figures::store_scaled::protocol(),
        ledger::ledger::protocol(),
        ledger_scaled::ledger_scaled::protocol(),
        multi_paxos::protocol(),
        multi_paxos_sharded::protocol(),
        till::till::protocol(),
        till_scaled::till_scaled::protocol(),
        two_pc::protocol(),
        two_pc_scaled::protocol(),
    ];
    all.into_iter().chain(payer::protocols()).find(|protocol| protocol.name == name)
}

/// A program in `dir` that has only this protocol, as a user's would. It is this program under the protocol's name.
fn program(dir: &Path, protocol: &str) -> PathBuf {
    let (own, path) = (std::env::current_exe().unwrap(), dir.join(protocol));
    if !path.exists() {
        std::fs::hard_link(&own, &path).or_else(|_| std::fs::copy(&own, &path).map(drop)).unwrap();
    }
    path
}

fn main() -> ExitCode {
    let own = std::env::current_exe().unwrap();
    if let Some(protocol) = protocol(&own.file_name().unwrap().to_string_lossy()) {
        return anabranch_cli::run(&[protocol]);
    }
    network::unshare();
    match &Vec::from_iter(std::env::args().skip(1))[..] {
        [flag, rows] if flag == "--rows" => figures::rescaling(rows.parse().unwrap()),
        [flag] if flag == "--gateway" => figures::gateway(),
        _ => return run_tests(),
    }
    ExitCode::SUCCESS
}

fn run_tests() -> ExitCode {
    let trial = |(name, test): (&str, fn())| {
        Trial::test(name, move || {
            test();
            Ok(())
        })
    };
    let scenarios = story::TESTS.map(|story| trial(story).with_ignored_flag(true));
    let arguments = Arguments { test_threads: Some(1), ..Arguments::from_args() };
    libtest_mimic::run(&arguments, convert::TESTS.map(trial).into_iter().chain(scenarios).collect())
        .exit_code()
}
