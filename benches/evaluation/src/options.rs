//! The command line.

use crate::baseline::cluster::Role;
use anabranch_measure::deployed::NODE;
use anyhow::{Result, ensure};
use clap::{Parser, Subcommand};
use serde::Serialize;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;

/// The number and length of the measurements.
#[derive(Clone, Copy, Serialize)]
pub struct Effort {
    pub name: &'static str,
    pub rounds: usize,
    /// Rounds that start new programs: Redis, etcd or the command.
    pub store_rounds: usize,
    /// Multiplies the length of every measurement.
    pub length: f64,
}

impl Effort {
    const SMOKE: Effort = Effort { name: "smoke test", rounds: 1, store_rounds: 1, length: 0.2 };
    const DEFAULT: Effort = Effort { name: "default", rounds: 7, store_rounds: 3, length: 1.0 };
    const LONG: Effort = Effort { name: "long", rounds: 15, store_rounds: 5, length: 2.0 };

    /// The duration of a measurement that takes `default` milliseconds by default.
    pub fn millis(self, default: u64) -> Duration {
        Duration::from_millis(default).mul_f64(self.length)
    }
}

/// Runs the parts of Anabranch's evaluation, and writes a report.
#[derive(Parser)]
#[command(bin_name = "cargo bench --", disable_help_subcommand = true)]
pub struct Options {
    /// Run only the parts whose names contain any FILTER
    #[arg(value_name = "FILTER")]
    filters: Vec<String>,
    /// Leave out the parts whose names contain FILTER
    #[arg(long = "skip", value_name = "FILTER")]
    skips: Vec<String>,
    /// Print the names of the selected parts
    #[arg(long)]
    pub list: bool,
    /// One very short round, only to check that everything runs
    #[arg(long, conflicts_with = "long")]
    smoke: bool,
    /// More and longer rounds
    #[arg(long)]
    long: bool,
    /// Where results and temporary data go
    #[arg(long, value_name = "DIR", default_value_os_t = target_directory().join("evaluation"))]
    pub out: PathBuf,
    /// The numbers of clients in `services/workflows`
    #[arg(long, value_name = "N,N", value_delimiter = ',', default_values_t = [1, 64, 1024])]
    pub workflow_clients: Vec<usize>,
    /// In `services/workflows`, also measure this driver from benches/peers/workflows
    #[arg(long, value_name = "COMMAND")]
    pub beside: Vec<String>,
    /// Instead of the parts, measure the memory of N sleeping workflows
    #[arg(long, value_name = "N", conflicts_with = "unfinished", value_parser = clap::value_parser!(u64).range(1..))]
    pub sleeping: Option<u64>,
    /// Instead of the parts, measure the time to resume N unfinished workflows
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub unfinished: Option<u64>,
    #[command(subcommand)]
    pub node: Option<Node>,
}

/// The evaluation starts its own executable for each node.
#[derive(Subcommand)]
pub enum Node {
    /// A node of a compiled protocol.
    #[command(name = NODE, hide = true)]
    Protocol,
    /// A replica without a supervisor.
    #[command(name = "replica-node", hide = true)]
    Replica { slot: u8, ports: Vec<u16> },
    /// A node of the hand-written baseline.
    #[command(name = "baseline-node", hide = true)]
    Baseline {
        #[command(subcommand)]
        role: Role,
    },
}

/// Cargo's target directory.
pub fn target_directory() -> PathBuf {
    let program = std::env::current_exe().unwrap_or_default();
    program.ancestors().nth(2).map_or_else(|| "target".into(), PathBuf::from)
}

impl Options {
    pub fn effort(&self) -> Effort {
        match (self.smoke, self.long) {
            (true, _) => Effort::SMOKE,
            (_, true) => Effort::LONG,
            _ => Effort::DEFAULT,
        }
    }

    /// A directory for durable data, which is removed when it is dropped.
    pub fn data_directory(&self) -> Result<TempDir> {
        std::fs::create_dir_all(&self.out)?;
        Ok(TempDir::with_prefix_in("data-", &self.out)?)
    }

    /// Keeps the selected parts. A filter that matches nothing is probably misspelled, so it is an error.
    pub fn select<T>(&self, parts: &mut Vec<T>, name: impl Fn(&T) -> &str) -> Result<()> {
        for filter in self.filters.iter().chain(&self.skips) {
            let is_matched = parts.iter().any(|part| name(part).contains(filter.as_str()));
            ensure!(is_matched, "no part's name contains `{filter}`");
        }
        parts.retain(|part| {
            let matches =
                |filters: &[String]| filters.iter().any(|filter| name(part).contains(filter.as_str()));
            (self.filters.is_empty() || matches(&self.filters)) && !matches(&self.skips)
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(args: &str) -> Result<String> {
        let mut parts = Vec::from(["paper/paxos", "paper/pbft", "peers/etcd"].map(String::from));
        let options = Options::try_parse_from(["evaluation"].into_iter().chain(args.split_whitespace()))?;
        options.select(&mut parts, String::as_str)?;
        Ok(parts.join(" "))
    }

    #[test]
    fn filters_select_parts() {
        assert_eq!(selected("--skip peers").unwrap(), "paper/paxos paper/pbft");
        assert_eq!(selected("paper etcd --skip pbft").unwrap(), "paper/paxos peers/etcd");
        for wrong in ["raft", "--skip raft", "--skip", "--fast"] {
            assert!(selected(wrong).is_err(), "{wrong}");
        }
    }
}
