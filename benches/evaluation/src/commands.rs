//! The CPU time of the subcommands that analyse a protocol, for a generated protocol at two sizes.

use crate::Context;
use crate::peers::programs;
use anabranch_measure::report::median;
use anyhow::Result;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use serde_json::json;
use std::process::Command;

/// Each subcommand, with its options.
pub const ALL: [(&str, &[&str]); 4] = [
    ("check", &[]),
    ("explain", &[]),
    ("verify", &["--exhaustive"]),
    ("rewrite", &["--auto", "--check", "none"]),
];

/// The sizes of the protocol, in rules.
const SIZES: [usize; 2] = [50, 500];

/// One table with its requests. `#` stands for the table's number.
const TABLE: &str = "
request put#(key: u64, value: u64) -> () at store;
request get#(key: u64) -> (value: Option<u64>) at store;
request remove#(key: u64) -> () at store;
at store {
    durable table rows#(key: u64 => value: u64);
    rows#(key, max(req => value)) <+ put#(req, key, value);
    reply put#(req) <~ put#(req, ..);
    reply get#(req, rows#[key]) <~ get#(req, key);
    rows#(key, _) <- remove#(_, key);
    reply remove#(req) <~ remove#(req, _);
}
";
const RULES_PER_TABLE: usize = 5;

/// A store with independent tables.
fn protocol(rules: usize) -> String {
    let tables = (0..rules / RULES_PER_TABLE).map(|number| TABLE.replace('#', &number.to_string()));
    format!("anabranch::protocol! {{\nprotocol tables;\nrole store;\n{}}}\n", String::from_iter(tables))
}

/// The CPU seconds of all child processes that have been waited for.
fn children_seconds() -> Result<f64> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    Ok((usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6)
}

/// Times one of [`ALL`]. The sizes take turns.
pub fn run(context: &mut Context<'_>, subcommand: &str, options: &[&str]) -> Result<()> {
    let (program, directory) = (programs::build_command(context)?, context.options.data_directory()?);
    let (file, mut seconds) = (directory.path().join("tables.rs"), SIZES.map(|_| Vec::new()));
    for _ in 0..context.options.effort().store_rounds {
        for (rules, runs) in SIZES.into_iter().zip(&mut seconds) {
            context.progress.step(&format!("{rules} rules"));
            std::fs::write(&file, protocol(rules))?;
            let before = children_seconds()?;
            programs::output(Command::new(&program).arg(subcommand).arg(&file).args(options))?;
            runs.push(children_seconds()? - before);
        }
    }
    context.findings.measurements.push(json!({ "rules": SIZES, "cpu_seconds": seconds }));
    let [small, large] = seconds.map(|runs| median(runs).unwrap_or(f64::NAN));
    context.findings.row(
        "CPU time of the command, for a store with many tables",
        [
            ("Subcommand", format!("`{}`", [&[subcommand][..], options].concat().join(" "))),
            ("50 rules", format!("{small:.2} s")),
            ("500 rules", format!("{large:.2} s")),
            ("Ratio", format!("{:.1}×", large / small)),
        ],
    );
    Ok(())
}
