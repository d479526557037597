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
#[path = "../../../tests/cases/ledger_scaled.rs"]
#[rustfmt::skip]
mod ledger_scaled;
#[path = "../../../examples/objects/src/lib.rs"]
#[allow(dead_code)]
mod object_store;
mod ordered;
mod pages;
mod wal;
mod world;

use anyhow::{Result, bail};
use case::Case;
use clap::Parser;
use comfy_table::{CellAlignment, Table, presets};
use object_store::{Condition, Error, Job, Step, may_delete, may_put, may_upload, part_number};
use std::process::ExitCode;

const BUDGETS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/budgets.txt");
const TOLERANCE_PERCENT: u64 = 5;

/// Counts the instructions, wake-ups and ticks of a request, and compares them with `budgets.txt`.
#[derive(Parser)]
struct Options {
    /// Check only the lines that contain this text
    filter: Option<String>,
    /// Write the counts as the new budgets
    #[arg(long, conflicts_with = "filter")]
    update: bool,
    /// Run one case, as under callgrind
    #[arg(long, hide = true, num_args = 4, action = clap::ArgAction::Set)]
    run: Vec<String>,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let done = match &options.run[..] {
        [protocol, durability, clients, measure] => Case { protocol, durability, clients, measure }.run(),
        _ => check(options.filter.as_deref().unwrap_or_default(), options.update),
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
        bail!("the budgets apply to `--release` builds for x86-64");
    }
    let (mut updated, mut table, mut exceeded) = (String::new(), Table::new(), 0);
    table.load_style(presets::NOTHING);
    table.set_header(["protocol", "durability", "clients", "measure", "count", "budget", "change"]);
    for (i, column) in table.column_iter_mut().enumerate() {
        if i == 2 || i > 3 {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    for line in std::fs::read_to_string(BUDGETS)?.lines() {
        if line.is_empty() || line.starts_with('#') || !line.contains(filter) {
            updated += &format!("{line}\n");
            continue;
        }
        let [protocol, durability, clients, measure, budget] = Vec::from_iter(line.split_whitespace())[..]
        else {
            bail!("{BUDGETS}: {line:?} is not PROTOCOL DURABILITY CLIENTS MEASURE BUDGET");
        };
        let case = Case { protocol, durability, clients, measure };
        let (budget, count): (u64, u64) = (budget.parse()?, case.count()?);
        let change = 100.0 * (count as f64 / budget as f64 - 1.0);
        let figures = [count.to_string(), budget.to_string(), format!("{change:+.1}%")];
        table.add_row(Vec::from_iter(case.words().map(String::from).into_iter().chain(figures)));
        exceeded += u32::from(100 * count > (100 + TOLERANCE_PERCENT) * budget);
        updated += &format!("{} {count}\n", case.words().join(" "));
    }
    if table.is_empty() {
        bail!("no line of {BUDGETS} contains `{filter}`");
    }
    println!("{}", table.trim_fmt());
    match (updates, exceeded) {
        (true, _) => Ok(std::fs::write(BUDGETS, updated)?),
        (false, 0) => Ok(()),
        (false, _) => bail!(
            "{exceeded} counts are over {TOLERANCE_PERCENT}% above their budgets\n  \
             help: read the profiles with `callgrind_annotate`; if the cost is intended, pass `--update`"
        ),
    }
}

/// Callgrind counts the instructions within this function.
#[inline(never)]
fn counted(work: &mut dyn FnMut() -> Result<()>) -> Result<()> {
    // No tail call, so that callgrind sees this function return.
    std::hint::black_box(work())
}
