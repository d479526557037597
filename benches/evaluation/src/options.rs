//! The command line.

use serde::Serialize;
use std::path::PathBuf;
use std::time::Duration;

pub const USAGE: &str = "\
usage: cargo bench -- [OPTIONS] [FILTER]...

Runs the parts whose names contain any FILTER, or all parts.

  --skip FILTER  leave out the parts whose names contain FILTER
  --list         print the names of the selected parts
  --smoke        one very short round, only to check that everything runs
  --long         more and longer rounds
  --out DIR      where results and temporary data go (default: target/evaluation)";

/// The number and length of the measurements.
#[derive(Clone, Copy, Serialize)]
pub struct Effort {
    pub name: &'static str,
    pub rounds: usize,
    /// Rounds against Redis and etcd, each of which starts new servers.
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

pub struct Options {
    filters: Vec<String>,
    skips: Vec<String>,
    pub help: bool,
    pub list: bool,
    pub effort: Effort,
    /// Cargo's target directory.
    pub target: PathBuf,
    pub out: PathBuf,
}

impl Options {
    pub fn parse(mut args: impl Iterator<Item = String>) -> Result<Options, String> {
        let program = std::env::current_exe().unwrap_or_default();
        let target = program.ancestors().nth(2).ok_or("cannot find Cargo's target directory")?;
        let mut options = Options {
            filters: Vec::new(),
            skips: Vec::new(),
            help: false,
            list: false,
            effort: Effort::DEFAULT,
            target: target.to_owned(),
            out: target.join("evaluation"),
        };
        while let Some(arg) = args.next() {
            match arg.as_str() {
                "--help" | "-h" => options.help = true,
                "--list" => options.list = true,
                "--smoke" => options.effort = Effort::SMOKE,
                "--long" => options.effort = Effort::LONG,
                "--skip" => options.skips.push(args.next().ok_or("`--skip` needs a filter")?),
                "--out" => options.out = args.next().ok_or("`--out` needs a directory")?.into(),
                _ if arg.starts_with('-') => return Err(format!("there is no option `{arg}`")),
                _ => options.filters.push(arg),
            }
        }
        Ok(options)
    }

    /// Keeps the selected parts. A filter that matches nothing is probably misspelled, so it is an error.
    pub fn select<T>(&self, parts: &mut Vec<T>, name: impl Fn(&T) -> &str) -> Result<(), String> {
        for filter in self.filters.iter().chain(&self.skips) {
            if !parts.iter().any(|part| name(part).contains(filter.as_str())) {
                return Err(format!("no part's name contains `{filter}`"));
            }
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

    fn selected(args: &str) -> Result<String, String> {
        let mut parts = Vec::from(["paper/paxos", "paper/pbft", "peers/etcd"].map(String::from));
        Options::parse(args.split_whitespace().map(String::from))?.select(&mut parts, String::as_str)?;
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
