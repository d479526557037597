//! The tables `[resources]` and `[roles.NAME.resources]` of a deployment file.

use super::{Parser, Table, kind};
use crate::metrics::parse_size;
use toml_edit::Item;

/// Docker refuses lower limits.
const FEWEST_MILLICPUS: u64 = 10;
const LEAST_MEMORY: u64 = 6 << 20;

/// The limits of one process, which a deployment target applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Resources {
    /// `cpus`, in thousandths of a CPU.
    pub millicpus: Option<u64>,
    /// `memory`, in bytes.
    pub memory: Option<u64>,
}

impl Resources {
    /// These limits, with those of `other` where they are missing.
    pub fn or(self, other: Resources) -> Resources {
        Resources { millicpus: self.millicpus.or(other.millicpus), memory: self.memory.or(other.memory) }
    }
}

impl Parser<'_> {
    /// Parses the key `resources` of a table.
    pub(super) fn resources(&mut self, parent: Table<'_>) -> Resources {
        let Some(table) = parent.get("resources").and_then(|found| self.table(found)) else {
            return Resources::default();
        };
        self.known(table, "[resources]", &["cpus", "memory"]);
        Resources {
            millicpus: table.get("cpus").and_then(|found| self.millicpus(found)),
            memory: table.get("memory").and_then(|found| self.memory(found)),
        }
    }

    fn millicpus(&mut self, found: &Item) -> Option<u64> {
        let cpus = found.as_float().or(found.as_integer().map(|whole| whole as f64));
        let millicpus = cpus.filter(|cpus| *cpus <= 1e4).map(|cpus: f64| (cpus * 1000.0).round() as u64);
        let valid = millicpus.filter(|millicpus| *millicpus >= FEWEST_MILLICPUS);
        if valid.is_none() {
            let what = cpus.map_or(kind(found.type_name()).into(), |cpus| cpus.to_string());
            let help = "write a number from 0.01 to 10000, as in `cpus = 0.5`";
            self.error(found.span(), format!("{what} is not a number of CPUs"), Some(help.into()));
        }
        valid
    }

    fn memory(&mut self, found: &Item) -> Option<u64> {
        let valid = found.as_str().and_then(parse_size).filter(|bytes| *bytes >= LEAST_MEMORY);
        if valid.is_none() {
            let help =
                "write a whole number of MiB, GiB, MB or GB, at least 6 MiB, as in `memory = \"512MiB\"`";
            self.error(found.span(), "`memory` is not a valid size", Some(help.into()));
        }
        valid
    }
}
