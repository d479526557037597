//! What `deploy --target` generates, run in real containers. The tests need root, Docker, Compose and debootstrap.
//!
//! ```text
//! cargo test --test containers -- --ignored
//! ANABRANCH_FAULTS=100 cargo test --test containers -- --ignored compose
//! ANABRANCH_SCALE=1 cargo test --test containers -- --ignored compose
//! ```
//!
//! With `ANABRANCH_SCALE`, the scaled programs come from `anabranch scale`, which takes several release builds.
//! This program runs without libtest's harness, since it is also the `anabranch` command of the tested protocols.

#[path = "rescale/checks.rs"]
mod checks;
#[path = "containers/compose.rs"]
mod compose;
#[path = "containers/hosts.rs"]
mod hosts;
#[path = "rescale/load.rs"]
mod load;
#[path = "rescale/shell.rs"]
mod shell;

use anabranch_protocols::multi_paxos::{multi_paxos, multi_paxos_sharded::multi_paxos_sharded};
use anabranch_protocols::two_pc::{two_pc, two_pc_scaled::two_pc_scaled};
use libtest_mimic::{Arguments, Trial};
use shell::{eventually, must, sh};
use std::process::ExitCode;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

const TESTS: [(&str, fn()); 5] = [
    ("compose::two_pc", compose::two_pc),
    ("compose::multi_paxos", compose::multi_paxos),
    ("compose::replicas", compose::replicas),
    ("hosts::ssh", hosts::ssh),
    ("hosts::systemd", hosts::systemd),
];

fn main() -> ExitCode {
    let protocols = [
        two_pc::protocol(),
        two_pc_scaled::protocol(),
        multi_paxos::protocol(),
        multi_paxos_sharded::protocol(),
    ];
    if !std::env::current_exe().unwrap().file_name().unwrap().to_string_lossy().starts_with("containers-") {
        return anabranch_cli::run(&protocols);
    }
    let trial = |(name, test): (&str, fn())| {
        let run = move || {
            match std::env::var_os("ANABRANCH_WITHOUT_DOCKER") {
                Some(_) => eprintln!("SKIPPED: ANABRANCH_WITHOUT_DOCKER is set"),
                None => test(),
            }
            Ok(())
        };
        Trial::test(name, run).with_ignored_flag(true)
    };
    let arguments = Arguments { test_threads: Some(1), ..Arguments::from_args() };
    libtest_mimic::run(&arguments, TESTS.map(trial).into()).exit_code()
}

/// Builds the images if necessary, and returns a new directory that holds this program as `program`.
fn prepare(name: &str) -> String {
    let (dir, own) =
        (format!("{}/containers-{name}", env!("CARGO_TARGET_TMPDIR")), std::env::current_exe().unwrap());
    must(&format!(
        "set -e; docker compose version; sh '{ROOT}/tests/containers/images.sh'
         rm -rf '{dir}'; mkdir -p '{dir}'; strip -o '{dir}/program' '{}'",
        own.display()
    ));
    dir
}
