//! Supervises the nodes of a durable store, as members join and leave.

use super::directory::DEPLOYMENT;
use crate::args::Kv;
use crate::deployment::shared;
use crate::exit::{OrUsage, Result};
use crate::operating::deploy::{Report, this_program};
use anabranch::core::link::directory::Directory;
use anabranch::core::node::{NodeIndex, fate_of};
use anabranch::deploy::Deployment;
use anabranch::launch::Supervised;
use std::time::Duration;

/// The nodes that this process supervises. Each is supervised separately, because members can join and leave. With
/// `--workers`, a shard has one process, which also runs the nodes of empty member slots.
pub(super) struct Members<'a> {
    args: &'a Kv,
    pub groups: Vec<Deployment>,
    /// For each shard, all membership information read from its data directory so far. Kept in memory so that a removed
    /// node does not restart and create a new data directory if the old one disappears.
    known: Vec<Option<Directory>>,
    /// For each supervised entry, in order: its shard, and the first of the nodes that share fate or a process.
    supervised: Vec<(usize, NodeIndex)>,
}

impl<'a> Members<'a> {
    pub fn new(args: &'a Kv, groups: Vec<Deployment>) -> Members<'a> {
        Members { args, known: vec![None; groups.len()], groups, supervised: Vec::new() }
    }

    /// Starts members that are not running, and stops nodes that have left or moved. `anabranch member` announces such
    /// changes to the other nodes, which record them in the data directory.
    pub fn reconcile(&mut self, all: &mut Vec<(Supervised, Report)>) -> Result<()> {
        let protocol = anabranch_kv::protocol(self.args.scaled);
        for (number, group) in self.groups.iter_mut().enumerate() {
            let (layout, infos) = (group.layout(), protocol.role_infos);
            let read = group.directory()?;
            let known = self.known[number].get_or_insert_with(|| read.clone());
            known.merge(&read);
            let before = group.addresses().unwrap_or_default();
            group.follow(known);
            let has_moved =
                |node: &NodeIndex| known.address(node.0).is_some_and(|at| at != before[node.0 as usize]);
            for node in (0..layout.nodes()).map(NodeIndex) {
                let (mut together, is_absent) = match group.workers {
                    Some(_) => (Vec::from_iter((0..layout.nodes()).map(NodeIndex)), false),
                    None => (fate_of(infos, &layout, node), known.is_absent(node.0)),
                };
                let place = self.supervised.iter().position(|supervised| *supervised == (number, node));
                match (place, is_absent) {
                    _ if together[0] != node => {}
                    (None, false) => {
                        together.retain(|one| group.workers.is_none() || !known.is_absent(one.0));
                        let file = group.data_dir.join(DEPLOYMENT);
                        let mut report = Report::new(self.args.format, &file, group, &together).for_subset();
                        let mut program = this_program("kv", self.args.log)?;
                        if self.args.shards > 1 {
                            report = report.with_deployment_name();
                            program.args.push(format!("--group={}", group.name).into());
                        }
                        let nodes = Supervised::some(shared(protocol), group.clone(), program, &together)
                            .or_usage()?;
                        all.push((nodes, report));
                        self.supervised.push((number, node));
                    }
                    (Some(place), absent) if absent || together.iter().any(has_moved) => {
                        self.supervised.remove(place);
                        all.remove(place).0.stop(Duration::from_secs(1));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }
}
