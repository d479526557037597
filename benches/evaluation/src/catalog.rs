//! The protocols that are measured, with their deployments, workloads and published figures.

use crate::durability::chain;
use crate::ledger::ledger;
use crate::ledger_scaled::ledger_scaled;
use crate::object_store::objects;
use crate::peers::objects::in_rust::objects_in_rust;
use crate::replicas::stores::{in_rules, in_rust};
use crate::setup::{Pair, Scaled};
use anabranch::core::node::Protocol;
use anabranch_protocols::two_pc;
use std::sync::Arc;

/// The numbers of partitions in the published evaluation.
pub const PARTITIONS: [u32; 3] = [1, 3, 5];

/// A program of the published evaluation.
#[derive(Clone, Copy)]
pub struct Program {
    pub pair: Pair,
    /// The scaled protocol that `anabranch scale` finds.
    pub searched: Scaled,
    /// Peak commands per second: the original, then each of [`PARTITIONS`].
    pub published: [u32; 4],
}

/// A protocol that `anabranch rewrite` has written into a package, with the deployment file beside it.
macro_rules! scaled {
    ($package:ident, $directory:literal, $name:ident) => {
        Scaled {
            protocol: $package::$name::$name::protocol(),
            file: include_str!(concat!("../../../", $directory, "/src/", stringify!($name), ".toml")),
        }
    };
}

/// The published figures are the peaks in the authors' result files (github.com/rithvikp/autocomp, commit bfe775a8).
pub fn paper() -> [Program; 4] {
    macro_rules! program {
        ($module:ident, $original:ident, $scaled:ident, $searched:ident, $published:expr) => {
            Program {
                pair: Pair {
                    name: stringify!($module),
                    original: anabranch_paper::$module::$original::protocol(),
                    scaled: scaled!(anabranch_paper, "benches/paper", $scaled),
                    workload: include_str!(concat!("../../paper/workloads/", stringify!($module), ".toml")),
                },
                searched: scaled!(anabranch_paper, "benches/paper", $searched),
                published: $published,
            }
        };
    }
    [
        program!(
            voting,
            paper_voting,
            paper_voting_scaled,
            paper_voting_searched,
            [106_829, 129_401, 232_648, 249_251]
        ),
        program!(
            two_pc,
            paper_two_pc,
            paper_two_pc_scaled,
            paper_two_pc_searched,
            [29_508, 35_454, 127_299, 166_349]
        ),
        program!(
            paxos,
            paper_paxos,
            paper_paxos_scaled,
            paper_paxos_searched,
            [53_850, 79_267, 149_693, 143_250]
        ),
        program!(pbft, paper_pbft, paper_pbft_scaled, paper_pbft_searched, [11_100, 25_530, 54_357, 52_797]),
    ]
}

/// One protocol for each rewrite.
pub fn micro() -> [Pair; 7] {
    macro_rules! pair {
        ($original:ident, $scaled:ident) => {
            Pair {
                name: stringify!($original),
                original: anabranch_paper::micro::$original::$original::protocol(),
                scaled: Scaled {
                    protocol: anabranch_paper::micro::$scaled::$scaled::protocol(),
                    file: include_str!(concat!("../../paper/src/micro/", stringify!($scaled), ".toml")),
                },
                workload: "[[request]]\nname = 'put'",
            }
        };
    }
    [
        pair!(independent, independent_scaled),
        pair!(functional, functional_scaled),
        pair!(monotone, monotone_scaled),
        pair!(state_machine, state_machine_scaled),
        pair!(cohash, cohash_scaled),
        pair!(dependencies, dependencies_scaled),
        pair!(partial, partial_scaled),
    ]
}

/// The library's protocols, which also handle failures.
pub fn complete() -> [Pair; 2] {
    [
        Pair {
            name: "two_pc",
            original: two_pc::two_pc::protocol(),
            scaled: scaled!(two_pc, "protocols/two_pc", two_pc_scaled),
            workload: include_str!("../../../protocols/two_pc/workload.toml"),
        },
        Pair {
            name: "multi_paxos",
            original: anabranch_multi_paxos::multi_paxos::protocol(),
            scaled: scaled!(anabranch_multi_paxos, "protocols/multi_paxos", multi_paxos_scaled),
            workload: "[[request]]\nname = 'submit'",
        },
    ]
}

/// The library's sharded protocols. Their workloads have uniform keys.
pub fn sharded() -> [Pair; 2] {
    [
        Pair {
            name: "multi_paxos",
            original: anabranch_multi_paxos::multi_paxos::protocol(),
            scaled: scaled!(anabranch_multi_paxos, "protocols/multi_paxos", multi_paxos_sharded),
            workload: include_str!("../../../protocols/multi_paxos/workload.toml"),
        },
        Pair {
            name: "log",
            original: anabranch_log::log::protocol(),
            scaled: scaled!(anabranch_log, "protocols/log", log_sharded),
            workload: include_str!("../../../protocols/log/workload.toml"),
        },
    ]
}

/// A bank that `carry` has partitioned. A fifth of its requests are transfers.
pub fn bank() -> Pair {
    Pair {
        name: "bank",
        original: ledger::protocol(),
        scaled: Scaled {
            protocol: ledger_scaled::protocol(),
            file: "protocol = 'ledger_scaled'\n[roles.bank]\ninstances = 1\npartitions = 20",
        },
        workload: include_str!("../../../tests/cases/ledger.workload.toml"),
    }
}

fn pairs() -> impl Iterator<Item = Pair> {
    let of_paper = paper()
        .into_iter()
        .flat_map(|program| [program.pair, Pair { scaled: program.searched, ..program.pair }]);
    of_paper.chain(micro()).chain(complete()).chain(sharded()).chain([bank()])
}

/// The protocol that a node process runs.
pub fn find(name: &str) -> Option<Arc<dyn Protocol>> {
    let others = [
        chain::protocol(),
        in_rules::protocol(),
        in_rust::protocol(),
        objects::protocol(),
        objects_in_rust::protocol(),
    ];
    let mut all = pairs().flat_map(|pair| [pair.original, pair.scaled.protocol]).chain(others);
    let protocol = all.find(|protocol| protocol.name == name)?;
    Some(Arc::new(protocol))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_workload_fits_its_protocols() {
        for pair in pairs() {
            pair.original().unwrap().workload().unwrap();
            pair.planned("scaled", pair.scaled).unwrap().workload().unwrap();
        }
    }

    #[test]
    fn plans_have_the_published_numbers_of_nodes() {
        let nodes = paper()
            .map(|program| Vec::from_iter(program.pair.series().unwrap().iter().map(|setup| setup.nodes())));
        assert_eq!(nodes[..3], [[4, 6, 16, 26], [4, 10, 28, 46], [8, 15, 29, 43]]);
        for (program, nodes) in paper().iter().zip(nodes) {
            assert!(program.pair.planned("searched", program.searched).unwrap().nodes() <= nodes[3]);
        }
    }
}
