//! Counts the instructions, wake-ups and ticks of a request, and compares them with `budgets.txt`.
//!
//! ```text
//! cargo run --release -p anabranch-budgets                # fails if a count is over 5% above its budget
//! cargo run --release -p anabranch-budgets -- log         # only the lines that contain `log`
//! cargo run --release -p anabranch-budgets -- --update    # writes the counts as the new budgets
//! ```
//!
//! Callgrind's profiles stay beside the binary, as `callgrind.PROTOCOL.DURABILITY.CLIENTS.MEASURE`.

mod case;
mod cluster;
mod ordered;
mod wal;
mod world;

use case::Case;
use std::error::Error;
use std::process::ExitCode;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const BUDGETS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/budgets.txt");
const TOLERANCE_PERCENT: u64 = 5;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let done = match Vec::from_iter(args.iter().map(String::as_str))[..] {
        [] => check("", false),
        ["--update"] => check("", true),
        ["--run", protocol, durability, clients, measure] => {
            Case { protocol, durability, clients, measure }.run()
        }
        [filter] if !filter.starts_with('-') => check(filter, false),
        _ => Err("usage: anabranch-budgets [--update | FILTER]".into()),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn check(filter: &str, updates: bool) -> Result<()> {
    if !cfg!(target_arch = "x86_64") || !std::env::current_exe()?.with_file_name("").ends_with("release") {
        return Err("the budgets apply to `--release` builds for x86-64".into());
    }
    let (mut updated, mut checked, mut exceeded) = (String::new(), 0, 0);
    for line in std::fs::read_to_string(BUDGETS)?.lines() {
        if line.is_empty() || line.starts_with('#') || !line.contains(filter) {
            updated += &format!("{line}\n");
            continue;
        }
        let [protocol, durability, clients, measure, budget] = Vec::from_iter(line.split_whitespace())[..]
        else {
            return Err(
                format!("{BUDGETS}: {line:?} is not PROTOCOL DURABILITY CLIENTS MEASURE BUDGET").into()
            );
        };
        let case = Case { protocol, durability, clients, measure };
        let (budget, count): (u64, u64) = (budget.parse()?, case.count()?);
        let change = 100.0 * (count as f64 / budget as f64 - 1.0);
        println!(
            "{protocol:12} {durability:12} {clients:>5} {measure:12} {count:>6}, budget {budget:>6} ({change:+.1}%)"
        );
        checked += 1;
        exceeded += u32::from(100 * count > (100 + TOLERANCE_PERCENT) * budget);
        updated += &format!("{} {count}\n", case.words().join(" "));
    }
    match (updates, exceeded) {
        _ if checked == 0 => Err(format!("no line of {BUDGETS} contains `{filter}`").into()),
        (true, _) => Ok(std::fs::write(BUDGETS, updated)?),
        (false, 0) => Ok(()),
        (false, _) => Err(format!(
            "{exceeded} counts are over {TOLERANCE_PERCENT}% above their budgets\n  \
             help: read the profiles with `callgrind_annotate`; if the cost is intended, pass `--update`"
        )
        .into()),
    }
}

/// Callgrind counts the instructions within this function.
#[inline(never)]
fn counted(work: &mut dyn FnMut() -> Result<()>) -> Result<()> {
    // No tail call, so that callgrind sees this function return.
    std::hint::black_box(work())
}
