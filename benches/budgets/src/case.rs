//! One line of `budgets.txt`: what runs, and what is counted.

use crate::cluster::Cluster;
use crate::counted;
use crate::ledger_scaled::ledger_scaled;
use crate::object_store::objects;
use crate::ordered::ordered;
use crate::pages;
use anabranch::core::host::Counters;
use anabranch::core::node::Protocol;
use anabranch::deploy::Durability;
use anyhow::{Result, anyhow, bail};
use std::process::Command;

/// The number of warm-up requests, which fill tables and buffers, and also the number of counted requests.
const REQUESTS: u64 = 32 << 10;

/// Puts of new keys of 200 bytes. The range of sizes makes the workload prepare a different one for each request.
const PUTS: &str = "
    [[setup]]
    name = 'create'
    args = { bucket = { uniform = 16 }, quota = { constant = 1000000000000 } }
    [[request]]
    name = 'put'
    args.bucket = { uniform = 16 }
    args.key = { payload = 200 }
    args.size = { uniform = 20000 }
    args.condition = { variant = 'Any' }";

#[derive(Clone, Copy)]
pub struct Case<'a> {
    pub protocol: &'a str,
    pub durability: &'a str,
    /// For `ordered`, this is the backlog of the stream. For `pages`, it is the number of objects.
    pub clients: &'a str,
    pub measure: &'a str,
}

impl Case<'_> {
    pub fn words(&self) -> [&str; 4] {
        [self.protocol, self.durability, self.clients, self.measure]
    }

    fn requests(&self) -> u64 {
        if matches!(self.protocol, "pages" | "two_pc_64k") { REQUESTS / 16 } else { REQUESTS }
    }

    /// The figure that the budget limits.
    pub fn count(&self) -> Result<u64> {
        let counter: fn(&Counters) -> u64 = match self.measure {
            "wake-ups" => |counters| counters.rounds,
            "ticks" => |counters| counters.ticks,
            _ => return self.instructions(),
        };
        let (mut cluster, _) = self.warm_up()?;
        cluster.is_staggered = true;
        let before = cluster.total(counter);
        self.serve(&mut cluster)?;
        Ok((cluster.total(counter) - before) * 1000 / REQUESTS)
    }

    /// Runs [`Case::run`] under callgrind.
    fn instructions(&self) -> Result<u64> {
        let (program, name) = (std::env::current_exe()?, self.words().join("."));
        let profile = program.with_file_name(format!("callgrind.{name}"));
        let output = Command::new("valgrind")
            .args(["--tool=callgrind", "--collect-atstart=no", "--toggle-collect=anabranch_budgets::counted"])
            .arg(format!("--callgrind-out-file={}", profile.display()))
            // Callgrind counts `rep movsb` once for each byte.
            .env("GLIBC_TUNABLES", "glibc.cpu.x86_rep_movsb_threshold=1000000000")
            .arg(program)
            .arg("--run")
            .args(self.words())
            .output()
            .map_err(|error| anyhow!("`valgrind` cannot be started: {error}\n  help: install it"))?;
        let log = String::from_utf8_lossy(&output.stderr);
        let total = log.lines().find_map(|line| line.split_once("Collected :")?.1.trim().parse::<u64>().ok());
        let total = total.filter(|total| *total > 0 && output.status.success());
        Ok(total.ok_or_else(|| anyhow!("{name} was not counted:\n{log}"))? / self.requests())
    }

    /// Serves the requests, with the measured nodes inside [`counted`].
    pub fn run(&self) -> Result<()> {
        let (mut cluster, protocol) = self.warm_up()?;
        if self.measure == "all" {
            return counted(&mut || self.serve(&mut cluster));
        }
        let role = protocol.roles.iter().position(|role| *role == self.measure);
        cluster.count_role(role.ok_or_else(|| anyhow!("there is no role `{}`", self.measure))? as u16);
        self.serve(&mut cluster)
    }

    fn warm_up(&self) -> Result<(Cluster, &'static dyn Protocol)> {
        let listing = pages::workload(self.clients);
        let (protocol, workload) = match self.protocol {
            "two_pc" => (
                anabranch_protocols::two_pc::two_pc::protocol(),
                include_str!("../../../protocols/two_pc/workload.toml"),
            ),
            "two_pc_64k" => (
                anabranch_protocols::two_pc::two_pc::protocol(),
                "payload = 65536\ninstances.participant = 3",
            ),
            "bank" => (ledger_scaled::protocol(), include_str!("../../../tests/cases/ledger.workload.toml")),
            "objects" => (objects::protocol(), PUTS),
            "multi_paxos" => (
                anabranch_multi_paxos::multi_paxos::protocol(),
                include_str!("../../../protocols/multi_paxos/workload.toml"),
            ),
            "log" => (anabranch_log::log::protocol(), include_str!("../../../protocols/log/workload.toml")),
            "ordered" => {
                (ordered::protocol(), "[[request]]\nname = \"put\"\nargs.payload = { payload = 16 }")
            }
            "pages" => (pages::pages::protocol(), listing.as_str()),
            other => bail!("there is no protocol `{other}`"),
        };
        let durability = match self.durability {
            "off" => Durability::Off,
            "group-commit" => Durability::GroupCommit,
            "speculative" => Durability::Speculative,
            other => bail!("there is no durability `{other}`"),
        };
        let mut cluster = Cluster::new(protocol, workload, durability)?;
        self.serve(&mut cluster)?;
        Ok((cluster, protocol))
    }

    fn serve(&self, cluster: &mut Cluster) -> Result<()> {
        match self.protocol {
            "ordered" => cluster.serve_backlogs(1, self.clients.parse()?, REQUESTS),
            "pages" => cluster.serve(16, self.requests()),
            _ => cluster.serve(self.clients.parse()?, self.requests()),
        }
    }
}
