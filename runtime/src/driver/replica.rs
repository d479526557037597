//! What the drivers of a replica do around each round. The one that tools reach follows the replica's [`Duty`]: it
//! exchanges its host when the replica becomes the primary, and when that ends.

use super::{Driver, Exit, World};
use crate::calls::Calling;
use crate::data_dir::{Sampler, Store};
use crate::metrics::{DiskStats, NodeStats};
use crate::replicas::Local;
use crate::wal::sync_linked;
use anabranch_core::host::{Config, Host};
use anabranch_core::node::Node;
use anabranch_core::replica::{Duty, Promoted, ReplicaStatus, Slots, letter};
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

/// A graceful stop waits this long at most for another replica to take over.
const LAST_HANDOVER: Duration = Duration::from_secs(2);
/// The interval of rounds during a handover.
const POLL: Duration = Duration::from_millis(1);
/// The delay before a primary that its peers have rejected starts again.
const REJECTED: Duration = Duration::from_secs(1);
/// A new replica is ready once it lags by fewer records.
const CAUGHT_UP: u64 = 5000;

/// What a host starts with.
pub(crate) struct Incarnation {
    pub config: Config,
    pub node: Box<dyn Node>,
    pub calling: Option<Calling>,
    pub sampler: Sampler,
}

type Incarnations = Box<dyn Fn(Option<Promoted>) -> io::Result<Incarnation> + Send>;

/// What a replica needs in order to become the primary.
pub(crate) struct Primary {
    local: Arc<Local>,
    incarnations: Incarnations,
    /// Must be fsynced before the group forgets durable events.
    event_file: Option<Arc<File>>,
    syncing: Option<JoinHandle<io::Result<()>>>,
    /// The last record whose events may be forgotten, or else the one before the primary's first.
    delivered: u64,
    promote_at: Duration,
}

impl Primary {
    pub fn new(local: Arc<Local>, incarnations: Incarnations, event_file: Option<Arc<File>>) -> Primary {
        Primary { local, incarnations, event_file, syncing: None, delivered: 0, promote_at: Duration::ZERO }
    }

    /// Lets the group forget the events up to `record`, once the event file is fsynced. After a failure the replica
    /// must exit, so that a primary writes them again: a later fsync might succeed without them.
    fn forget_events(&mut self, record: u64) -> io::Result<()> {
        if let Some(thread) = self.syncing.take_if(|thread| thread.is_finished()) {
            let synced = thread.join().unwrap_or_else(|_| Err(io::Error::other("its thread panicked")));
            synced.map_err(|error| io::Error::other(format!("the event file cannot be fsynced: {error}")))?;
        }
        if record > self.delivered && self.syncing.is_none() {
            self.delivered = record;
            let (replica, file) = (self.local.replica.clone(), self.event_file.clone());
            match file {
                Some(file) => {
                    let sync = move || sync_linked(&file).map(|()| replica.forget_events(record));
                    self.syncing = Some(crate::worker::spawn("events", sync)?);
                }
                None => replica.forget_events(record),
            }
        }
        Ok(())
    }
}

impl Drop for Primary {
    fn drop(&mut self) {
        self.local.replica.resign();
    }
}

impl World {
    /// The environment of the next host. This one can then only be dropped.
    fn take(&mut self, calling: Option<Calling>) -> World {
        World {
            worker: self.worker.clone(),
            layout: self.layout.clone(),
            addresses: self.addresses.clone(),
            groups: self.groups.clone(),
            located: self.located.clone(),
            moved: self.moved.clone(),
            names: self.names.clone(),
            directory: self.directory.take(),
            security: self.security.clone(),
            store: None,
            replica: self.replica.take(),
            subscription: self.subscription.take(),
            traces: self.traces.take(),
            calling,
            ..*self
        }
    }
}

impl Driver {
    /// Makes this the driver of a replica.
    pub fn with_primary(mut self, primary: Primary) -> Driver {
        self.host.stand_by(None, Duration::ZERO);
        self.primary = Some(Box::new(primary));
        self
    }

    fn local(&self) -> Option<Arc<Local>> {
        self.host.outside.replica.as_ref().map(|(local, _)| local.clone())
    }

    /// [`Driver::try_round`] for a replica or one of its parts.
    pub(super) fn replica_round(&mut self, now: Duration) -> Result<Option<Duration>, Exit> {
        let (local, is_part) = (self.local().expect("a replica's driver"), self.primary.is_none());
        let version = local.version.load(Ordering::Acquire);
        if std::mem::replace(&mut self.members_version, version) != version {
            let directory =
                if is_part { local.directory_of_parts() } else { local.known().directory.clone() };
            self.host.learn(&directory.changes());
        }
        let is_stopping = self.remote.shared.stop.load(Ordering::Acquire);
        if is_stopping
            && (local.replica.stop() || now > *self.stopping_since.get_or_insert(now) + LAST_HANDOVER)
        {
            if !is_part {
                return Ok(None);
            }
            self.host.stop(now);
        }
        let duty = if is_part { Duty::Serve } else { self.follow_duty(&local, now)? };
        let wait = match self.try_round(now) {
            Err(exit @ (Exit::Outlived { .. } | Exit::Evicted { .. } | Exit::Superseded { .. }))
                if !is_part =>
            {
                tracing::warn!(node = %self.name, "the primary restarts, unless another replica has taken over: {exit}");
                if let (Exit::Superseded { .. }, Some(primary)) = (exit, &mut self.primary) {
                    primary.promote_at = now + REJECTED;
                }
                self.exchange_host(None, now)?;
                Some(Duration::ZERO)
            }
            other => other?,
        };
        if let Duty::HandOver(to) = duty
            && self.host.hand_over(to, now)
        {
            self.keep_samples(None);
            self.exchange_host(None, now)?;
        }
        Ok(wait
            .map(|wait| if is_stopping || matches!(duty, Duty::HandOver(_)) { wait.min(POLL) } else { wait }))
    }

    fn follow_duty(&mut self, local: &Local, now: Duration) -> Result<Duty, Exit> {
        let duty = local.replica.duty();
        match duty {
            Duty::Serve => self.host.serve(now),
            Duty::Halt => self.host.stand_by(None, now),
            Duty::HandOver(_) => {}
            Duty::Standby(primary) => {
                if self.incarnation > 0 {
                    self.exchange_host(None, now)?;
                }
                self.host.stand_by(primary, now);
            }
            Duty::Promote if self.primary.as_ref().is_some_and(|primary| now < primary.promote_at) => {}
            Duty::Promote => {
                if let Some(promoted) = local.replica.promote() {
                    self.exchange_host(Some(promoted), now)?;
                }
            }
        }
        Ok(duty)
    }

    /// Ends the host as a crash would, and starts that of a primary, or else of a standby.
    #[cold]
    fn exchange_host(&mut self, promoted: Option<Promoted>, now: Duration) -> Result<(), Exit> {
        let (primary, is_primary) = (self.primary.as_mut().expect("a replica's driver"), promoted.is_some());
        if !is_primary {
            primary.local.replica.resign();
        }
        let Incarnation { mut config, node, calling, sampler } = (primary.incarnations)(promoted)?;
        (config.directory, self.incarnation, self.sampler) =
            (self.host.directory().clone(), config.incarnation, sampler);
        self.host.stand_by(None, now);
        let mut host = Host::new(config, node, self.host.outside.take(calling), now)?;
        host.set_group_policy(self.policy);
        if !is_primary {
            host.stand_by(None, now);
        }
        (primary.delivered, self.members_version, self.publish_at) = (host.outside.committed, 0, now);
        tracing::info!(node = %self.name, "{}", if is_primary { "is the primary" } else { "is no longer the primary" });
        // Freeing a large state takes long. If there is no thread for that, it happens here.
        let (old, remote) = (std::mem::replace(&mut self.host, host), self.remote.clone());
        let _ = crate::worker::spawn("exit", move || (drop(old), remote.wake()).1);
        Ok(())
    }

    /// Runs once a second.
    pub(super) fn tend_replica(&mut self) -> io::Result<()> {
        let world = &self.host.outside;
        if let (Some((local, Some(role))), Some(store)) = (&world.replica, &world.store) {
            let mut known = local.known();
            known.highest_incarnation = known.highest_incarnation.max(self.host.highest_incarnation());
            (known.down[usize::from(*role)], known.disks[usize::from(*role)]) =
                (None, (store.disk_stats(), store.warning()));
        }
        // The host has delivered the events of all records that it has seen committed.
        self.primary.as_mut().map_or(Ok(()), |primary| primary.forget_events(world.committed))
    }

    /// A replica is ready once it votes, and has caught up with a primary. It then stays ready without the others.
    pub(super) fn is_ready(&self) -> bool {
        let Some(primary) = &self.primary else {
            return self.host.is_ready() || self.host.outside.replica.is_some();
        };
        let (status, slot) = (primary.local.replica.status(), primary.local.index.slot().unwrap_or(0));
        status.is_healthy
            && status.primary.is_some()
            && status.lag < CAUGHT_UP
            && status.voting.contains(slot)
    }

    /// Makes the statistics of the host those of the replica.
    pub(super) fn describe_replica(&self, stats: &mut NodeStats) {
        let Some(Primary { local, .. }) = self.primary.as_deref() else { return };
        let (status, known) = (local.status(), local.known());
        if !status.is_primary {
            (stats.peers, stats.alarms, stats.waiting) = (Vec::new(), Vec::new(), false);
        }
        stats.ready = self.remote.ready();
        stats.disk =
            known.disks.iter().map(|(disk, _)| disk.clone()).max_by_key(|disk: &DiskStats| disk.busy_ms);
        stats.warnings.extend(known.disks.iter().filter_map(|(_, warning)| warning.clone()));
        let alarm = match known.down.iter().flatten().next() {
            _ if status.is_healthy && stats.ready => None,
            Some(why) if !status.is_healthy => Some(why.clone()),
            _ if !status.is_healthy => {
                Some("it is recovering its state, from its disk or from a majority of its group".into())
            }
            _ => Some(
                "it has not caught up with a primary yet: check that a majority of its group runs".into(),
            ),
        };
        stats.alarms.extend(alarm);
        stats.warnings.extend(self.group_warning(&status).filter(|_| stats.ready));
        stats.replica = Some(status);
    }

    fn group_warning(&self, status: &ReplicaStatus) -> Option<String> {
        let node = &self.name[..self.name.len() - 1];
        let missing =
            Slots(status.voting.0 & !status.live.0).iter().map(|slot| format!("{node}{}", letter(slot)));
        let missing = Vec::from_iter(missing).join(", ");
        let help =
            "start them, `replace` those that have lost their disks, or move them with `place --running`";
        match status.voting.tolerance(status.live) {
            // A replica that was removed, or that has just caught up, has no full view of its group.
            ..0 if status.primary.is_none() && !missing.is_empty() => Some(format!(
                "{node} has no majority, and does not serve without one of {missing}: {help}; if a majority has \
                     lost its disks, run `restore --from-replica`"
            )),
            0 if status.is_primary => {
                Some(format!("{node} is one failure from an outage, because it lacks {missing}: {help}"))
            }
            _ => None,
        }
    }
}

impl Store {
    pub(super) fn disk_stats(&self) -> DiskStats {
        let (waiting_bytes, busy_ms) = (self.waiting_bytes() as u64, self.busy_for().as_millis() as u64);
        DiskStats { waiting_bytes, busy_ms, in_log: self.contested() }
    }
}
