//! The driver's view of a node's data directory: recovery, WAL records and snapshots.

mod checks;
mod error;
mod founding;
mod nodes;
mod preflight;
mod program;
mod replicas;
mod routing;

use crate::deploy::Deployment;
use crate::wal::journal::SharedJournal;
use crate::wal::{End, Identity, OpenError, Recovered, Wal, WalOptions};
use crate::wal::{in_use, read_note, summed, write_note};
use anabranch_core::disk::Disk;
use anabranch_core::link::extent::{Extent, PeerIncarnation};
use anabranch_core::node::{Node, NodePosition, Protocol, SplitSnapshot};
use anabranch_core::wal::{Compaction, LogOptions, RebuildError, RecoveredHistory, is_settled};
pub(crate) use checks::*;
pub use error::StoreError;
pub use founding::{found, found_new_roles, founders, has_run};
pub(crate) use nodes::{Nodes, STARTS, size_line};
pub use preflight::preflight;
pub(crate) use program::{PROGRAM, Program};
pub(crate) use replicas::{FOUNDERS, admit_replica};
pub(crate) use routing::{ROUTING, Sampler, Samples, check_routing};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// File in a partition's data directory: the fingerprint of the program that last ran there.
pub(crate) const VERSION: &str = "version";

/// The contents of [`VERSION`].
pub(crate) fn version(protocol: &dyn Protocol) -> String {
    format!("{:016x}", protocol.fingerprint)
}

/// File in a speculating node's data directory: all node names, in the order in which its records number them.
const NUMBERS: &str = "numbers";

/// Marker in a data directory during a start that changes [`NUMBERS`]. It records that the last incarnation that served
/// was settled, because an incarnation that fails to start is not.
const RENUMBERING: &str = "renumbering";

/// An incarnation higher than any in a lost data directory: the minutes since the start of 2025. No node starts that
/// often, and the 24 bits that ids reserve for the incarnation last until 2056.
pub(crate) fn fresh_incarnation() -> u64 {
    let begin = SystemTime::UNIX_EPOCH + Duration::from_secs(1_735_689_600);
    SystemTime::now().duration_since(begin).unwrap_or_default().as_secs() / 60
}

/// The rows or bytes from which a snapshot is merged from the files. Smaller states are quicker to copy.
const MANY_ROWS: usize = 100_000;
const MANY_BYTES: u64 = 64 << 20;
/// Rows count as short if the snapshot and the WAL together have fewer than this many bytes per row.
const SHORT_ROW: u64 = 256;

pub(crate) struct Store {
    wal: Wal,
    recovered: Option<Recovered>,
    identity: Identity,
    /// Absent if the node speculates.
    compaction: Option<Arc<Compaction>>,
    incarnation: u64,
    replaced: bool,
    may_lose: bool,
    rounds: u64,
    /// An open handle to the data directory, for writing [`SUPERSEDED`]: by then the path may name another directory.
    node_dir: Box<dyn Disk>,
    data_dir: PathBuf,
    contested: bool,
    /// Whether a fencing coordinator may still discard records of the last incarnation.
    unsettled: bool,
    /// Whether nodes were numbered differently when this node last speculated.
    renumbered: bool,
    /// All node names, by node number. The numbers change when the deployment grows.
    names: Arc<[String]>,
    /// The contents of [`MET`] at startup.
    met: BTreeMap<u32, PeerIncarnation>,
    /// The small files next to the WAL that must be preserved.
    notes: BTreeMap<&'static str, String>,
    extent: Extent,
}

impl Store {
    /// Opens a node's data directory. `names` are those of all nodes. `wake` is called from another thread when records
    /// become durable. `journal` is called once the directory is accepted.
    pub fn open(
        protocol: &dyn Protocol,
        deployment: &Deployment,
        position: NodePosition,
        names: Arc<[String]>,
        wake: impl Fn() + Send + 'static,
        journal: impl FnOnce(WalOptions) -> Result<Option<(Arc<SharedJournal>, usize)>, OpenError>,
    ) -> Result<Store, StoreError> {
        if deployment.data_dir.join(RESCALING).exists() {
            return Err(StoreError::Rescaling(deployment.data_dir.clone()));
        }
        let (mut disk, incarnation) = open_node_dir(protocol, deployment, position)?;
        let contested = deployment.storage.is_some();
        let (before, fencing_coordinator) = (
            read_note(&mut disk, FENCING_COORDINATOR)?,
            deployment.fencing_coordinator_of(protocol, position),
        );
        // A node that already uses this fencing coordinator must be able to run, so that the fencing coordinator can
        // rejoin.
        if let Some(fencing_coordinator) =
            fencing_coordinator.as_ref().filter(|_| fencing_coordinator != before)
            && !deployment.present_nodes().iter().any(|node| names[node.0 as usize] == *fencing_coordinator)
        {
            return Err(StoreError::NoFencingCoordinator(fencing_coordinator.clone()));
        }
        let unsettled =
            before.is_some() && !is_settled(&mut disk) && read_note(&mut disk, RENUMBERING)?.is_none();
        let renumbered = read_note(&mut disk, NUMBERS)?.is_some_and(|before| before != names.join("\n"));
        if renumbered && fencing_coordinator.is_some() && !unsettled && !contested {
            write_note(&mut disk, RENUMBERING, "")?;
        }
        follow_fencing_coordinator(&mut disk, fencing_coordinator)?;
        let mut notes = BTreeMap::new();
        for name in [MET, FENCING_COORDINATOR, VERSION, NUMBERS, PROGRAM, ROUTING, DIVERGED, ARCHIVE] {
            notes.extend(read_note(&mut disk, name)?.map(|text| (name, text)));
        }
        let met = notes.get(MET).map_or(Some(BTreeMap::new()), |file| parse_met(file, &names));
        let met = met.ok_or_else(|| StoreError::Met(deployment.node_dir(position).join(MET)))?;
        let (mut log, mut snapshot_bytes) = (LogOptions::default(), deployment.limits.snapshot_bytes);
        if contested {
            // The log service keeps each record in memory, with much overhead, until its segment is deleted.
            // Preallocating or reusing a file would cost it that memory again.
            snapshot_bytes = snapshot_bytes.min(2 << 20);
            log = LogOptions { segment_bytes: 2 * snapshot_bytes, reserve_bytes: 0 };
        }
        let options = WalOptions { log, snapshot_bytes, incarnation, delay: deployment.syncs.delay };
        let identity = identity(protocol, deployment, position);
        let mut node_dir = disk.beside()?;
        in_use::renew(&mut node_dir, false)?;
        let journal = if contested { None } else { journal(WalOptions { incarnation: 0, ..options })? };
        let (recovered, wal) = Wal::open_shared(disk, &identity, options, Box::new(wake), journal)?;
        // All nodes of a machine share the node list, so a full disk under it must not stop them.
        if !contested && let Err(error) = draw_origin(&mut node_dir, &deployment.data_dir, &identity.node) {
            tracing::warn!(node = %identity.node, "this start could not be recorded in the file `nodes`: {error}");
        }
        if let Some(cut) = &recovered.cut {
            tracing::warn!(node = %identity.node, ?cut, "the WAL's torn tail was truncated");
        }
        let data_dir = deployment.data_dir.clone();
        anabranch_core::machine::set_spool(Arc::new(move |pieces| {
            crate::wal::spool(&data_dir, |put| pieces.for_each(|piece| put(&piece))).ok()
        }));
        let (incarnation, rounds) = (recovered.incarnation, recovered.tick);
        let may_lose = may_lose(protocol, deployment, position);
        Ok(Store {
            wal,
            incarnation,
            replaced: recovered.replaced,
            may_lose,
            extent: if may_lose { Extent::of(&recovered.ends) } else { Extent::default() },
            rounds,
            recovered: Some(recovered),
            identity,
            compaction: None,
            node_dir,
            data_dir: deployment.data_dir.clone(),
            contested,
            unsettled,
            renumbered,
            names,
            met,
            notes,
        })
    }

    /// The peers' incarnations that earlier incarnations of this node have seen.
    pub fn met(&self) -> BTreeMap<u32, PeerIncarnation> {
        self.met.clone()
    }

    /// Persists the peers' incarnations for later incarnations of this node.
    pub(crate) fn keep_met(&mut self, incarnations: &BTreeMap<u32, PeerIncarnation>) {
        let line = |(node, peer): (&u32, &PeerIncarnation)| {
            let PeerIncarnation { incarnation, boot, slot_version, durable: Extent { epoch, record } } = peer;
            format!("{} {incarnation} {boot} {slot_version} {epoch} {record}\n", self.names[*node as usize])
        };
        self.note(MET, summed(&incarnations.iter().map(line).collect::<String>()));
    }

    /// Queues the write of a small file.
    pub fn note(&mut self, name: &'static str, text: String) {
        self.notes.insert(name, text.clone());
        self.wal.note(name, text);
    }

    /// Fails if this program would look for the stored data in other partitions. Returns the node's sampler.
    pub(crate) fn check_routing(
        &mut self,
        protocol: &dyn Protocol,
        position: NodePosition,
        partitions: u32,
        node: &dyn Node,
    ) -> Result<Sampler, StoreError> {
        let (version, samples) =
            (version(protocol), Samples::parse(self.notes.get(ROUTING).map(String::as_str)));
        routing::check_routing(protocol, position, partitions, node, &samples)?;
        if partitions > 1 && self.notes.get(VERSION) != Some(&version) {
            self.note(VERSION, version);
        }
        Ok(Sampler::new(protocol, position, partitions, &[samples]))
    }

    /// See [`archive_id`].
    pub fn archive(&self) -> u64 {
        archive_id(self.notes.get(ARCHIVE))
    }

    /// Whether a majority has contradicted the node's state machine.
    pub fn has_diverged(&self) -> bool {
        self.notes.contains_key(DIVERGED)
    }

    /// Records that a copy of the directory may be outdated, until the node stops gracefully.
    pub(crate) fn mark_in_use(&mut self) -> Result<(), StoreError> {
        let matters = self.may_lose && !self.contested;
        Ok(if matters {
            in_use::mark(&mut self.node_dir, true)
        } else {
            in_use::release(&mut self.node_dir)
        }?)
    }

    pub fn extent(&self) -> Extent {
        self.extent
    }

    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Whether the node may have been started elsewhere on the same state. If so, an output is valid only once the WAL
    /// has accepted a later record.
    pub fn contested(&self) -> bool {
        self.contested
    }

    /// Whether the node lost its state and was allowed to restart with empty state.
    pub fn replaced(&self) -> bool {
        self.replaced
    }

    /// Marks the data directory as out of date, because the peer `by` knows an incarnation that it lacks. State in the
    /// log service is not marked, since that incarnation usually owns it now.
    pub(crate) fn supersede(&mut self, by: &str) {
        if self.contested {
            return;
        }
        // Create the file under its final name: a full disk may accept only the directory entry.
        let node_dir = &mut self.node_dir;
        let marked = node_dir.create(SUPERSEDED).and_then(|()| node_dir.sync_dir());
        let noted = marked.and_then(|()| node_dir.write(SUPERSEDED, 0, by.as_bytes()));
        if let Err(error) = noted.and_then(|()| node_dir.sync(SUPERSEDED)) {
            tracing::error!(node = %self.identity.node, "marking the data directory as out of date may have failed: {error}");
        }
        // Mark these origins as rejected. Otherwise the correct directory would look foreign, with a misleading error
        // message.
        if let (Ok(origins), Ok(begun)) = (origins(node_dir), Nodes::of(&self.data_dir)) {
            // A directory that has met no peer may have had several starts.
            let mut all = origins.into_iter().take(if self.met.is_empty() { ORIGINS } else { 1 });
            let _ = all.try_for_each(|origin| begun.list(&self.identity.node, REFUSED, origin));
        }
    }

    /// Rebuilds a new node's state from the WAL. If the node speculates, returns the history that it needs for
    /// rollbacks.
    pub fn recover(
        &mut self,
        protocol: &dyn Protocol,
        position: NodePosition,
        node: &mut dyn Node,
        speculates: bool,
    ) -> Result<Option<(RecoveredHistory, Vec<(u64, u64)>)>, StoreError> {
        let Some(recovered) = self.recovered.take() else { return Ok(None) };
        // Fencing may discard the records that committed earlier ones.
        let uncertain = || recovered.is_uncertain() || self.unsettled && recovered.has_dependencies();
        if speculates && self.renumbered && uncertain() {
            return Err(StoreError::Rebuild(RebuildError::Uncertain));
        }
        if !speculates {
            let compaction =
                Compaction::new(self.identity.clone(), &recovered, (protocol, position.role), node);
            self.compaction = Some(Arc::new(compaction.map_err(StoreError::Rebuild)?));
        }
        let ends = recovered.ends.clone();
        let (dropped, past) = match speculates {
            true => recovered.rebuild_past(protocol, position.role, node).map(|(d, past)| (d, Some(past))),
            false => recovered.rebuild(protocol, position.role, node).map(|dropped| (dropped, None)),
        }
        .map_err(StoreError::Rebuild)?;
        if !dropped.is_empty() {
            for what in dropped {
                tracing::info!("another version of the program wrote this data directory: {what}");
            }
            // The snapshot replaces what the other version wrote.
            self.wal.want_snapshot();
        }
        Ok(past.map(|past| (past, ends)))
    }

    /// Records what a rescale must know of the program, if that has changed.
    pub(crate) fn keep_program(&mut self, program: &Program) -> Result<(), StoreError> {
        let text = program.text();
        if *self.notes.get(PROGRAM).unwrap_or(&Program::default().text()) != text {
            if !self.contested {
                program.write(&mut self.node_dir)?;
            }
            self.note(PROGRAM, text);
        }
        Ok(())
    }

    /// Records the current node numbering. This is the last step of a start, so that the change can be reverted after a
    /// rejected start.
    pub(crate) fn keep_numbers(&mut self, speculates: bool) -> Result<(), StoreError> {
        let names = speculates.then(|| self.names.join("\n"));
        if let Some(names) = names.filter(|names| self.notes.get(NUMBERS) != Some(names)) {
            // The WAL thread only warns if it cannot write a file, and without this file the next start may be
            // rejected.
            if !self.contested {
                write_note(&mut self.node_dir, NUMBERS, &names)?;
            }
            self.note(NUMBERS, names);
        }
        if !self.contested && read_note(&mut self.node_dir, RENUMBERING)?.is_some() {
            self.node_dir.remove(RENUMBERING).and_then(|()| self.node_dir.sync_dir())?;
        }
        Ok(())
    }

    /// Appends a round's record, and returns its number.
    pub fn append(&mut self, record: &mut Vec<u8>) -> u64 {
        self.rounds += 1;
        self.wal.append(self.rounds, record)
    }

    /// Starts writing the appended records.
    pub fn sync(&mut self) {
        self.wal.sync();
    }

    /// The WAL, for a backup.
    pub(crate) fn wal(&mut self) -> &mut Wal {
        &mut self.wal
    }

    /// The path of the data directory.
    pub(crate) fn path(&self) -> PathBuf {
        self.data_dir.join(&self.identity.node)
    }

    /// See [`Wal::tend`].
    pub fn tend(&mut self) {
        self.wal.tend();
    }

    /// The number of the last durable record.
    pub fn durable(&mut self) -> Result<u64, StoreError> {
        Ok(self.wal.poll()?)
    }

    pub fn waiting_bytes(&self) -> usize {
        self.wal.unsynced_bytes()
    }

    /// How long the write in flight has taken so far.
    pub(crate) fn busy_for(&self) -> Duration {
        self.wal.busy_for()
    }

    /// A warning if the last snapshot failed.
    pub fn warning(&self) -> Option<String> {
        self.wal
            .snapshot_error()
            .map(|error| format!("the snapshot failed, so its WAL keeps growing: {error}"))
    }

    /// Sets the file that receives the node's durable events. It is fsynced before a snapshot replaces their records.
    pub(crate) fn sync_before_snapshots(&mut self, event_file: Arc<File>) {
        self.wal.sync_before_snapshots(event_file);
    }

    /// Whether the WAL has grown enough for a snapshot, and none is in progress.
    pub fn wants_snapshot(&self, incoming: u64) -> bool {
        self.wal.wants_snapshot(incoming)
    }

    /// Replaces the records up to `record` with a snapshot of the node.
    ///
    /// Another thread writes it. Large tables are merged from the files, unless that has just failed, as it does if
    /// they are damaged. Otherwise short rows are encoded immediately, which takes less time and memory than copying
    /// them, and a node with long rows is forked, which shares their values.
    pub fn snapshot(&mut self, node: &dyn Node, record: u64) {
        if self.contested {
            // The replicated log is kept only from the start of the oldest file, so rewrite the small files.
            self.notes.iter().for_each(|(name, text)| self.wal.note(name, text.clone()));
        }
        let round = self.rounds - (self.wal.last() - record);
        // A fork would also copy the tables that are not durable.
        let rows = node.durable_rows().max(node.table_sizes().iter().map(|(_, rows)| rows).sum());
        let is_large = |compaction: &Arc<Compaction>| {
            rows >= MANY_ROWS || self.wal.last_snapshot_bytes() >= MANY_BYTES && !compaction.has_machines()
        };
        let has_failed = self.wal.snapshot_error().is_some_and(|error| error.op == Compaction::OPERATION);
        if let Some(compaction) = self.compaction.clone().filter(|it| is_large(it) && !has_failed)
            && let Some(SplitSnapshot { tables, machines }) = node.split_snapshot()
        {
            let disk = self.node_dir.beside();
            let image = move |put: &mut dyn FnMut(&[u8])| {
                machines(put);
                compaction.write(&mut disk?, record, tables, put)
            };
            return self.wal.snapshot(record, round, Box::new(image));
        }
        let mut pieces = Vec::new();
        let fork = if self.wal.replayed_bytes() < SHORT_ROW * node.durable_rows() as u64 {
            node.snapshot(&mut |piece| pieces.push(piece.to_vec()));
            None
        } else {
            Some(node.fork())
        };
        let image = move |put: &mut dyn FnMut(&[u8])| {
            pieces.iter().for_each(|piece| put(piece));
            fork.iter().for_each(|fork| fork.snapshot(put));
            Ok(())
        };
        self.wal.snapshot(record, round, Box::new(image));
    }

    pub(crate) fn writes_and_syncs(&self) -> (u64, u64) {
        let stats = self.wal.stats();
        (stats.groups, stats.groups + stats.snapshots)
    }

    /// Closes the WAL, and discards all records after `record`.
    pub fn end_at(self, record: u64) -> Result<(), StoreError> {
        Ok(self.wal.end(End::At(record))?)
    }

    /// Closes the WAL gracefully. `settled` is [`Host::settled`](anabranch_core::host::Host::settled).
    pub fn close(mut self, settled: Option<u64>) -> Result<(), StoreError> {
        self.wal.flush()?;
        Ok(self.wal.end(settled.map_or(End::Orderly, End::Settled))?)
    }
}
