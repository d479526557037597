//! Counts the instructions of a request under callgrind, and compares them with `budgets.txt`.
//!
//! ```text
//! cargo run --release -p anabranch-budgets                # fails if a count is over 5% above its budget
//! cargo run --release -p anabranch-budgets -- --update    # writes the counts as the new budgets
//! ```
//!
//! The profiles stay beside the binary, as `callgrind.PROTOCOL.CLIENTS`.

mod cluster;

use cluster::Cluster;
use std::error::Error;
use std::process::{Command, ExitCode};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const BUDGETS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/budgets.txt");
/// The number of warm-up requests, which fill tables and buffers, and also the number of counted requests.
const REQUESTS: u64 = 32 << 10;
const TOLERANCE_PERCENT: u64 = 5;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let done = match Vec::from_iter(args.iter().map(String::as_str))[..] {
        [] => check(false),
        ["--update"] => check(true),
        ["--run", protocol, clients] => run(protocol, clients),
        _ => Err("usage: anabranch-budgets [--update]".into()),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn check(updates: bool) -> Result<()> {
    if !cfg!(target_arch = "x86_64") || !std::env::current_exe()?.with_file_name("").ends_with("release") {
        return Err("the budgets apply to `--release` builds for x86-64".into());
    }
    let (mut updated, mut exceeded) = (String::new(), 0);
    for line in std::fs::read_to_string(BUDGETS)?.lines() {
        if line.starts_with('#') {
            updated += &format!("{line}\n");
            continue;
        }
        let [protocol, clients, budget] = Vec::from_iter(line.split_whitespace())[..] else {
            return Err(format!("{BUDGETS}: {line:?} is not PROTOCOL CLIENTS INSTRUCTIONS").into());
        };
        let (budget, counted): (u64, u64) = (budget.parse()?, count(protocol, clients)?);
        let change = 100.0 * (counted as f64 / budget as f64 - 1.0);
        println!(
            "{protocol:12} {clients:>5} clients: {counted:>6} instructions, budget {budget:>6} ({change:+.1}%)"
        );
        exceeded += u32::from(100 * counted > (100 + TOLERANCE_PERCENT) * budget);
        updated += &format!("{protocol} {clients} {counted}\n");
    }
    match (updates, exceeded) {
        (true, _) => Ok(std::fs::write(BUDGETS, updated)?),
        (false, 0) => Ok(()),
        (false, _) => Err(format!(
            "{exceeded} counts are over {TOLERANCE_PERCENT}% above their budgets\n  \
             help: read the profiles with `callgrind_annotate`; if the cost is intended, pass `--update`"
        )
        .into()),
    }
}

fn count(protocol: &str, clients: &str) -> Result<u64> {
    let program = std::env::current_exe()?;
    let profile = program.with_file_name(format!("callgrind.{protocol}.{clients}"));
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--collect-atstart=no", "--toggle-collect=anabranch_budgets::counted*"])
        .arg(format!("--callgrind-out-file={}", profile.display()))
        // Callgrind counts `rep movsb` once for each byte.
        .env("GLIBC_TUNABLES", "glibc.cpu.x86_rep_movsb_threshold=1000000000")
        .arg(program)
        .args(["--run", protocol, clients])
        .output()
        .map_err(|error| format!("`valgrind` cannot be started: {error}\n  help: install it"))?;
    let log = String::from_utf8_lossy(&output.stderr);
    let total = log.lines().find_map(|line| line.split_once("Collected :")?.1.trim().parse::<u64>().ok());
    let total = total.filter(|total| *total > 0 && output.status.success());
    Ok(total.ok_or_else(|| format!("{protocol} was not counted:\n{log}"))? / REQUESTS)
}

fn run(protocol: &str, clients: &str) -> Result<()> {
    let mut cluster = match protocol {
        "two_pc" => Cluster::new(anabranch_two_pc::two_pc::protocol(), &[1, 3])?,
        "multi_paxos" => Cluster::new(anabranch_multi_paxos::multi_paxos::protocol(), &[2, 3, 3])?,
        _ => return Err(format!("there is no protocol `{protocol}`").into()),
    };
    cluster.serve(clients.parse()?, REQUESTS)?;
    counted(&mut cluster, clients.parse()?)
}

#[inline(never)]
fn counted(cluster: &mut Cluster, clients: usize) -> Result<()> {
    // No tail call, so that callgrind sees this function return.
    std::hint::black_box(cluster.serve(clients, REQUESTS))
}
