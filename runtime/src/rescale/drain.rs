//! Draining: before a rescale stops the nodes, they finish the `logged` messages in flight.
//!
//! While `data_dir` has the directory `rescaling`, a node of a protocol with such messages takes no requests. It lists
//! its tables that still have rows in flight in the file `rescaling/NODE.busy`. Files work for every deployment target,
//! and need neither the old layout nor a certificate.

use super::error::{RescaleError, Result};
use crate::data_dir::RESCALING;
use crate::deploy::{Deployment, Durability};
use anabranch_core::node::{Node, NodePosition, Protocol};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How often a node looks for the directory, and reports.
const INTERVAL: Duration = Duration::from_millis(50);
/// How long a node may take for its first report. Nodes that are down or of an earlier release never report.
const FIRST_REPORT: Duration = Duration::from_secs(1);
/// How long the nodes may take to drain.
const TIMEOUT: Duration = Duration::from_secs(10);

fn report_file(data_dir: &Path, node: &str) -> PathBuf {
    data_dir.join(RESCALING).join(format!("{node}.busy"))
}

/// A node's side of draining.
pub(crate) struct Drain {
    file: PathBuf,
    tables: Vec<&'static str>,
    next: Duration,
    /// The tables that had rows at any time since the last report.
    busy: Vec<&'static str>,
    is_draining: bool,
}

impl Drain {
    /// `None` if the protocol has nothing to drain.
    pub fn new(protocol: &dyn Protocol, deployment: &Deployment, position: NodePosition) -> Option<Drain> {
        let logged = Vec::from_iter(protocol.logged.iter().filter(|table| table.purpose.is_in_flight()));
        (!logged.is_empty() && deployment.durability != Durability::Off).then(|| Drain {
            file: report_file(&deployment.data_dir, &deployment.node_name(position)),
            tables: logged
                .iter()
                .filter(|table| table.role == position.role)
                .map(|table| table.name)
                .collect(),
            next: Duration::ZERO,
            busy: Vec::new(),
            is_draining: false,
        })
    }

    /// Call it after each round. Returns whether the node must not take requests.
    #[inline]
    pub fn poll(&mut self, node: &dyn Node, now: Duration) -> bool {
        if self.is_draining || now >= self.next {
            self.observe(node, now);
        }
        self.is_draining
    }

    #[cold]
    fn observe(&mut self, node: &dyn Node, now: Duration) {
        let has_rows = |table: &&str| node.some_rows(table, 0, 1).is_some_and(|rows| !rows.is_empty());
        let more = Vec::from_iter(
            self.tables.iter().copied().filter(|table| !self.busy.contains(table)).filter(has_rows),
        );
        self.busy.extend(more);
        if now < self.next {
            return;
        }
        let (report, was_draining) = (std::mem::take(&mut self.busy).join("\n"), self.is_draining);
        (self.next, self.is_draining) = (now + INTERVAL, self.file.with_file_name("").exists());
        // The first report covers an interval without requests. If it cannot be written, the rescale finds the rows
        // after the stop.
        if was_draining && self.is_draining {
            let _ = crate::wal::replace_file(&self.file, &report, false);
        }
    }
}

/// Waits until each of `nodes` sends a new report that none of its listed tables has rows.
pub(super) fn wait(data_dir: &Path, nodes: &[(String, Vec<String>)]) -> Result<()> {
    nodes.iter().for_each(|(node, _)| drop(fs::remove_file(report_file(data_dir, node))));
    let began = Instant::now();
    loop {
        let (mut is_silent, mut busy) = (false, None);
        for (node, tables) in nodes {
            match fs::read_to_string(report_file(data_dir, node)) {
                Ok(report) => {
                    busy = busy.or(tables.iter().find(|t| report.lines().any(|l| l == *t)).map(|t| (node, t)))
                }
                Err(_) => is_silent = true,
            }
        }
        match busy {
            Some((node, table)) if began.elapsed() > TIMEOUT => return Err(in_flight(node, table)),
            None if !is_silent || began.elapsed() > FIRST_REPORT => return Ok(()),
            _ => std::thread::sleep(Duration::from_millis(10)),
        }
    }
}

/// The error for a node that has rows in a table of messages in flight.
pub(super) fn in_flight(node: &str, table: &str) -> RescaleError {
    let message = table.rsplit_once("_log").map_or(table, |(message, _)| message);
    RescaleError::InFlight { message: message.to_string(), node: node.to_string() }
}
