//! A real WAL in a temporary directory, whose fsyncs take a fixed virtual time.

use anabranch::core::node::{Node, Protocol};
use anabranch::core::wal::{Batch, Catalog, Identity, Log, LogOptions, Recovered};
use anabranch::wal::FsDisk;
use anyhow::Result;
use std::io;
use std::time::Duration;
use tempfile::TempDir;

const FSYNC: Duration = Duration::from_millis(1);
/// Less than the default, so that the counted requests cause snapshots.
const SNAPSHOT_BYTES: u64 = 1 << 20;

/// Group commit as in `anabranch::wal::Wal`, without its threads.
pub struct Wal {
    log: Log<FsDisk>,
    batch: Batch,
    spare: Option<Batch>,
    /// The group in flight, and when it is durable.
    in_flight: Option<(Batch, Duration)>,
    /// Records up to this one are written as soon as the disk is free.
    sync_requested: u64,
    /// A snapshot that waits until its record is durable.
    snapshot: Option<(u64, Vec<u8>)>,
    now: Duration,
    _directory: TempDir,
}

impl Wal {
    pub fn create(protocol: &dyn Protocol, role: u16, node: &str) -> Result<(Recovered, Wal)> {
        let identity = Identity {
            deployment: "budgets".into(),
            protocol: protocol.name.into(),
            node: node.into(),
            catalog: Catalog::of(protocol, role).encode(),
        };
        let directory = TempDir::new()?;
        let (recovered, log) = Log::open(FsDisk::open(directory.path())?, &identity, LogOptions::default())?;
        let wal = Wal {
            batch: log.batch(),
            log,
            spare: None,
            in_flight: None,
            sync_requested: 0,
            snapshot: None,
            now: Duration::ZERO,
            _directory: directory,
        };
        Ok((recovered, wal))
    }

    pub fn append(&mut self, record: &mut Vec<u8>) -> u64 {
        self.batch.push(self.batch.next(), record, self.log.durable())
    }

    pub fn sync(&mut self) {
        self.sync_requested = self.batch.next() - 1;
        self.begin_group();
    }

    fn begin_group(&mut self) {
        if self.in_flight.is_none() && self.sync_requested > self.log.durable() {
            self.in_flight = Some((self.batch.take(self.spare.take()), self.now + FSYNC));
        }
    }

    /// Advances the clock, and returns whether the node must wake up for a finished fsync.
    pub fn advance(&mut self, now: Duration) -> bool {
        self.now = now;
        self.in_flight.as_ref().is_some_and(|(_, at)| *at <= now)
    }

    /// The last durable record.
    pub fn stable(&mut self) -> io::Result<u64> {
        if let Some((group, _)) = self.in_flight.take_if(|(_, at)| *at <= self.now) {
            self.log.commit(&group).map_err(io::Error::other)?;
            self.log.mark();
            self.spare = Some(group);
            self.begin_group();
        }
        if let Some((record, snapshot)) = self.snapshot.take_if(|(record, _)| *record <= self.log.durable()) {
            self.log.snapshot_at(record, record, &snapshot).map_err(io::Error::other)?;
        }
        Ok(self.log.durable())
    }

    pub fn unsynced_bytes(&self) -> usize {
        self.batch.bytes().len() + self.in_flight.as_ref().map_or(0, |(group, _)| group.bytes().len())
    }

    pub fn wants_snapshot(&self) -> bool {
        self.snapshot.is_none() && self.log.since_snapshot() > SNAPSHOT_BYTES
    }

    pub fn snapshot(&mut self, node: &dyn Node, record: u64) {
        let mut snapshot = Vec::new();
        node.snapshot(&mut |piece| snapshot.extend_from_slice(piece));
        self.snapshot = Some((record, snapshot));
    }
}
