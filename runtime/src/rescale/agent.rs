//! The agent: carries out the steps of a rescale in one `data_dir`.
//!
//! Between export and import, rows are only in the spool. After a crash they are read again, which is safe because no
//! node can start while the directory `rescaling` exists. An agent has at most one node's state in memory.

use super::directories::{Directories, remove, sync};
use super::error::{RescaleError, Result, refused, storage_error};
use super::export::{Chunk, export};
use super::import::Target;
use super::journal::{Journal, Phase};
use super::plan::{Plan, positions};
use super::read::{self, Inventory, OldNode, Origin};
use super::replicas::{self, OldReplica, directories_of, logical, split};
use super::spool::{Block, SPOOL, Spool};
use super::transfer::{Chunks, Input, Piece, Transfer, by_target};
use super::{drain, in_parallel};
use crate::data_dir::{self, FOUNDERS, RESCALING};
use crate::deploy::Deployment;
use crate::wal::Unlocked;
use anabranch_core::node::Protocol;
use anabranch_core::wal::{self, Catalog};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How many nodes are converted at once, if their rows only stream through. Each waits for fsyncs much of the time.
const THREADS: usize = 4;
/// How long an agent waits for the agent of an interrupted command to finish its step.
const LOCK_TIMEOUT: Duration = Duration::from_secs(120);

/// A step, in the order of a rescale.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Step {
    /// Reports the journal.
    State,
    /// Finds the data directories of this protocol.
    List(String),
    /// Reports what these replicas of that protocol know of their groups' logs.
    ReadReplicas {
        from: String,
        replicas: Vec<String>,
        is_stopped: bool,
    },
    /// Reads these nodes of that protocol, and these replicas with the tails of their groups' logs.
    Read {
        from: String,
        nodes: Vec<String>,
        tails: BTreeMap<String, Vec<u8>>,
        is_stopped: bool,
    },
    /// Converts the rows of these nodes and recovers from them. Writes only a spool.
    Check(Plan, Vec<String>),
    /// Starts the journal with this id, and keeps nodes from starting.
    Freeze(String),
    /// Waits until these tables of these nodes are empty.
    Drain(Vec<(String, Vec<String>)>),
    /// Converts and spools the rows of the nodes `old`, for this host's nodes `new` and those `elsewhere`.
    Export {
        plan: Plan,
        old: Vec<String>,
        new: Vec<String>,
        elsewhere: Vec<String>,
    },
    /// Returns the next pieces for other hosts, or none at the end.
    Send,
    /// Spools pieces from another host.
    Receive,
    /// Stages the data directories of the nodes and replicas `new`, which replace the directories `old`.
    Import {
        plan: Plan,
        old: Vec<String>,
        new: Vec<String>,
    },
    Switch,
    Release,
    Finish,
    /// Checks that the old data directories still exist.
    CheckUndo,
    /// Keeps nodes from starting again.
    Refreeze,
    /// Commits this host to undoing.
    BeginUndo,
    /// Puts the old data directories back.
    Restore,
    /// Lets the old nodes start.
    Thaw,
    /// Removes the journal.
    Forget,
}

/// The result of a step. Most steps fill one field, or none.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub journal: Option<Journal>,
    /// A new node that has started.
    pub started: Option<String>,
    pub(crate) inventory: Inventory,
    pub old_replicas: Vec<OldReplica>,
    pub nodes: Vec<OldNode>,
    /// By new node and table.
    pub rows: BTreeMap<String, BTreeMap<String, usize>>,
    /// By new role.
    pub moved: BTreeMap<String, usize>,
}

/// Works on the data directories in one `data_dir`, which it locks against other agents.
pub struct Agent<'a> {
    protocol: &'a dyn Protocol,
    deployment: &'a Deployment,
    data_dir: PathBuf,
    lock: Option<File>,
    old: Vec<(OldNode, Origin)>,
    transfer: Option<Transfer>,
}

impl<'a> Agent<'a> {
    /// An agent for the new program and deployment.
    pub fn new(protocol: &'a dyn Protocol, deployment: &'a Deployment, data_dir: &Path) -> Agent<'a> {
        Agent { protocol, deployment, data_dir: data_dir.into(), lock: None, old: Vec::new(), transfer: None }
    }

    /// Carries out a step. `pieces` are for the new nodes of this host, and the returned ones for other hosts.
    pub(super) fn run(&mut self, step: Step, pieces: Vec<Piece>) -> Result<(Report, Vec<Piece>)> {
        self.lock()?;
        // A step that fails or has no use for the spool frees it, so that an undo finds room on a full disk.
        let transfer = self.transfer.take();
        let transfer = || transfer.map_or_else(|| refused("the exported rows are gone".into()), Ok);
        let (protocol, deployment, mut report) = (self.protocol, self.deployment, Report::default());
        let directories = Directories { deployment, data_dir: &self.data_dir };
        match step {
            Step::State => return Ok((self.state()?, Vec::new())),
            Step::List(from) => report.inventory = read::inventory(&directories, &from)?,
            Step::ReadReplicas { from, replicas, is_stopped } => {
                let hear =
                    |replica: String| replicas::read_replica(&directories, (&from, &replica), is_stopped);
                report.old_replicas = replicas.into_iter().map(hear).collect::<Result<_>>()?;
            }
            Step::Read { from, nodes, tails, is_stopped } => {
                let replicas = tails.into_iter().map(|(name, tail)| (name, Some(tail)));
                let all = nodes.into_iter().map(|name| (name, None)).chain(replicas);
                let origins = all.map(|(name, tail)| Origin { from: from.clone(), name, tail, is_stopped });
                self.old = in_bounded_memory(
                    origins.collect(),
                    |origin: &Origin| self.is_loaded(origin),
                    |origin| Ok((read::describe(protocol, &directories, &origin)?, origin)),
                )?;
                report.nodes = self.old.iter().map(|(node, _)| node.clone()).collect();
            }
            Step::Check(plan, nodes) => {
                for old in self.old.iter().filter(|(old, _)| nodes.contains(&old.node)) {
                    let spool = Spool::create(&self.data_dir)?;
                    let chunks = Chunks::from_iter(self.export(&plan, old, &spool)?);
                    for (node, inputs) in by_target(&chunks) {
                        let target = self.target(node, &spool);
                        target.recover(target.assemble(&plan, inputs)?.state)?;
                    }
                }
            }
            Step::Drain(nodes) => drain::wait(&self.data_dir, &nodes)?,
            Step::Export { plan, old, new, elsewhere } => {
                let spool = Spool::create(&self.data_dir)?;
                let exported = in_bounded_memory(
                    Vec::from_iter(self.old.iter().filter(|(node, _)| old.contains(&node.node))),
                    |old| self.is_loaded(&old.1),
                    |old| self.export(&plan, old, &spool),
                )?;
                self.transfer = Some(Transfer::new(spool, exported.into_iter().flatten(), &new, &elsewhere)?);
            }
            Step::Send | Step::Receive => {
                let mut transfer = transfer()?;
                transfer.receive(pieces)?;
                let batch = if matches!(step, Step::Send) { transfer.send()? } else { Vec::new() };
                self.transfer = Some(transfer);
                return Ok((report, batch));
            }
            Step::Import { plan, old, new } => report = self.import(&plan, transfer()?, old, new)?,
            other => self.advance(other).map_err(|error| match error.downcast() {
                Ok(known) => *known,
                Err(error) => storage_error(self.data_dir.display())(error),
            })?,
        }
        Ok((report, Vec::new()))
    }

    fn lock(&mut self) -> Result<()> {
        if self.lock.is_none() {
            let opened = fs::create_dir_all(&self.data_dir).and_then(|()| File::open(&self.data_dir));
            let (dir, began) = (opened.map_err(storage_error(self.data_dir.display()))?, Instant::now());
            // Not every file system can lock a directory.
            while matches!(dir.try_lock(), Err(fs::TryLockError::WouldBlock)) {
                if began.elapsed() > LOCK_TIMEOUT {
                    return refused(format!(
                        "another `anabranch rescale` is running in {}",
                        self.data_dir.display()
                    ));
                }
                std::thread::sleep(Duration::from_millis(20));
            }
            self.lock = Some(dir);
            // It is left over if an agent was killed while it created the spool.
            _ = fs::remove_file(self.data_dir.join(SPOOL));
            // One process may have an agent, with a lock and a spool, for each of a thousand volumes.
            crate::start::raise_file_limit();
        }
        Ok(())
    }

    /// Whether reading an old node holds its whole state in memory.
    fn is_loaded(&self, origin: &Origin) -> bool {
        origin.tail.is_some() || self.deployment.storage.is_some()
    }

    fn export(
        &self,
        plan: &Plan,
        old: &(OldNode, Origin),
        spool: &Spool,
    ) -> Result<Vec<(Chunk, Vec<Block>)>> {
        let (node, origin) = old;
        if !plan.routes.contains_key(&node.node) {
            return Ok(Vec::new());
        }
        let directories = Directories { deployment: self.deployment, data_dir: &self.data_dir };
        read::read(self.protocol, &directories, origin, |_, contents| {
            export(self.protocol, self.deployment, plan, (node, contents), spool)
        })
    }

    fn target(&self, node: &str, spool: &Arc<Spool>) -> Target<'a> {
        let position = self.deployment.find_node(node).expect("the plan names nodes of the new deployment");
        Target { protocol: self.protocol, deployment: self.deployment, position, spool: spool.clone() }
    }

    fn state(&self) -> Result<Report> {
        let (journal, marker) = (Journal::read(&self.data_dir)?, self.data_dir.join(RESCALING));
        if marker.exists() && journal.as_ref().is_none_or(|journal| journal.phase >= Phase::Released) {
            return Err(RescaleError::Leftover(marker));
        }
        let installed =
            journal.iter().filter(|journal| journal.phase >= Phase::Switched && !journal.is_undoing);
        let started = installed.into_iter().find_map(|journal| {
            let has_started = |node: &&String| {
                wal::incarnation(&mut Unlocked(self.data_dir.join(node))) > journal.incarnation
            };
            journal.new.iter().find(has_started).cloned()
        });
        Ok(Report { journal, started, ..Report::default() })
    }

    fn import(
        &self,
        plan: &Plan,
        transfer: Transfer,
        mut old: Vec<String>,
        new: Vec<String>,
    ) -> Result<Report> {
        let directories = Directories { deployment: self.deployment, data_dir: &self.data_dir };
        let (mut report, mut chunks) = (Report::default(), by_target(&transfer.own));
        let target = |node: &str| self.target(node, &transfer.spool);
        // Only the host of a group's first replica counts its rows.
        let is_first = |node: &str| {
            let first = target(node).founders().iter().next();
            first.is_none_or(|slot| new.iter().any(|name| split(name) == Some((node, slot))))
        };
        for (node, chunks) in chunks.iter().filter(|(node, _)| is_first(node)) {
            let role = &self.deployment.roles[usize::from(target(node).position.role)].name;
            *report.moved.entry(role.clone()).or_default() +=
                chunks.iter().map(|(chunk, _)| chunk.moved).sum::<usize>();
        }
        let Some(mut journal) = Journal::read(&self.data_dir)? else {
            return refused("the journal is gone".into());
        };
        journal.enter(Phase::Frozen, &self.data_dir)?;
        remove(&directories.staged("")).map_err(storage_error(self.data_dir.display()))?;
        // A node that has left gets no data directory, and is listed so that it must be replaced before it rejoins.
        let members = Vec::from_iter(new.iter().filter(|name| plan.targets.contains_key(logical(name))));
        let nodes = BTreeSet::from_iter(members.iter().map(|name| logical(name)));
        let work =
            Vec::from_iter(nodes.into_iter().map(|node| (node, chunks.remove(node).unwrap_or_default())));
        let replicas = Vec::from_iter(members.iter().filter_map(|name| Some((name, split(name)?))));
        let builds_node = |(node, inputs): &(&str, Vec<Input<'_>>)| target(node).builds_node(inputs);
        let written = in_bounded_memory(work, builds_node, |(node, inputs)| {
            let target = target(node);
            let mut image = target.assemble(plan, inputs)?;
            let rows = std::mem::take(&mut image.rows);
            let here = replicas.iter().filter_map(|&(_, (of, slot))| (of == node).then_some(slot));
            target.write(image, &directories, plan, here.collect())?;
            Ok((node.to_string(), rows))
        });
        report.rows = written?.into_iter().collect();

        let new = Vec::from_iter(new.iter().flat_map(|name| directories_of(name)));
        journal.whole = old.clone();
        let is_in_the_way = |node: &&String| !old.contains(node) && self.data_dir.join(node).exists();
        old.extend(Vec::from_iter(new.iter().filter(is_in_the_way).cloned()));
        let is_durable = |role: u16| !Catalog::of(self.protocol, role).is_empty();
        let firsts = positions(self.deployment)
            .filter(|position| position.instance + position.partition == 0 && is_durable(position.role));
        journal.listed = firsts
            .map(|position| data_dir::size_line(&self.deployment.roles[usize::from(position.role)]))
            .collect();
        journal.listed.extend(new.iter().map(|node| format!("{node} {}", plan.incarnation)));
        for (replica, (node, _)) in &replicas {
            journal.listed.push(format!("{replica}.{FOUNDERS} {}", target(node).founders().0));
        }
        (journal.old, journal.new) = (old, members.iter().flat_map(|name| directories_of(name)).collect());
        (journal.incarnation, journal.membership) = (plan.incarnation, plan.membership.clone());
        journal.enter(Phase::Imported, &self.data_dir)?;
        Ok(report)
    }

    /// Carries out a step that only moves the journal and the directories on. A step that is already done does nothing.
    fn advance(&self, step: Step) -> std::result::Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let (data_dir, marker) = (&*self.data_dir, self.data_dir.join(RESCALING));
        let directories = Directories { deployment: self.deployment, data_dir };
        let set_frozen = |is_frozen: bool| {
            if is_frozen { fs::create_dir_all(&marker) } else { remove(&marker) }
                .and_then(|()| sync(data_dir))
        };
        if let Step::Freeze(id) = step {
            Journal::new(id).enter(Phase::Frozen, data_dir)?;
            return Ok(set_frozen(true)?);
        }
        let Some(mut journal) = Journal::read(data_dir)? else { return Ok(()) };
        match step {
            Step::Switch => {
                if journal.phase == Phase::Imported {
                    directories.make_room()?;
                    journal.enter(Phase::Retiring, data_dir)?;
                }
                if journal.phase == Phase::Retiring {
                    directories.retire(&journal)?;
                    journal.enter(Phase::Installing, data_dir)?;
                }
                if journal.phase == Phase::Installing {
                    directories.install(&journal)?;
                    journal.enter(Phase::Switched, data_dir)?;
                }
            }
            Step::Release if journal.phase == Phase::Switched => {
                set_frozen(false)?;
                journal.enter(Phase::Released, data_dir)?;
            }
            Step::Finish => journal.enter(Phase::Finished, data_dir)?,
            Step::CheckUndo if journal.phase >= Phase::Installing => directories.check_retired(&journal)?,
            Step::Refreeze => {
                journal.enter(journal.phase.min(Phase::Switched), data_dir)?;
                set_frozen(true)?;
            }
            Step::BeginUndo => {
                journal.is_undoing = true;
                // Whatever was staged is obsolete once the old nodes run again.
                journal.enter(
                    if journal.phase == Phase::Imported { Phase::Frozen } else { journal.phase },
                    data_dir,
                )?;
            }
            Step::Restore => {
                if journal.phase >= Phase::Installing {
                    directories.uninstall(&journal)?;
                    journal.enter(Phase::Retiring, data_dir)?;
                }
                if journal.phase == Phase::Retiring {
                    directories.restore(&journal)?;
                    journal.enter(Phase::Frozen, data_dir)?;
                }
            }
            Step::Thaw => set_frozen(false)?,
            Step::Forget => Journal::remove(data_dir)?,
            _ => {}
        }
        Ok(())
    }
}

/// Applies `work` to all items: in parallel to those that need only buffers, and then to each of those for which it
/// holds a node's state.
fn in_bounded_memory<T: Send, R: Send>(
    items: Vec<T>,
    holds_state: impl Fn(&T) -> bool,
    work: impl Fn(T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let (large, small): (Vec<T>, Vec<T>) = items.into_iter().partition(holds_state);
    let mut results = in_parallel(THREADS, small, &work)?;
    for item in large {
        results.push(work(item)?);
    }
    Ok(results)
}
