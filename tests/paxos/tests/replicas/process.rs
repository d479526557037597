//! The process of a replica. It does what the runtime's `start/replicas.rs` and `driver/replica.rs` do.

use super::net::{Net, Socket};
use super::world::Run;
use anabranch::core::disk::{Crash, SimDisk};
use anabranch::core::host::{Config, Environment, Exit, GroupPolicy, Host, Pace};
use anabranch::core::link::{directory::Directory, extent::Extent};
use anabranch::core::node::{Batch, Layout, Node, NodeIndex, NodePosition, Protocol, Setup};
use anabranch::core::replica::{Duty, PARTS, Promoted, Replica, ReplicaSetup, Replication, SLOTS};
use anabranch::core::value::Value;
use anabranch::core::wal::{self, Catalog, Identity, Log, LogError, LogOptions};
use anabranch_multi_paxos::replicas::MultiPaxos;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::{cell::RefCell, io, rc::Rc, sync::Arc};

/// Limits are small, so that lagging standbys need snapshots, and crashes meet snapshots of WALs.
const PARAMS: [(&str, i128); 2] = [("keep", 20), ("piece_bytes", 100)];
const OPTIONS: LogOptions = LogOptions { segment_bytes: 5000, reserve_bytes: 500 };
/// Hosts are numbered by the role of their part. This one may be the primary.
const MAIN: usize = PARTS.len();

struct Shell {
    index: NodeIndex,
    net: Rc<RefCell<Net>>,
    replica: Arc<dyn Replica>,
    /// In a part: its WAL, with what waits for the disk.
    wal: Option<(Log<SimDisk>, wal::Batch)>,
    snapshot: Option<(u64, Vec<u8>)>,
    is_syncing: bool,
    /// In a primary: the records that the checks have not taken.
    appended: Vec<Vec<u8>>,
}

impl Shell {
    fn write(&mut self) -> Result<(), LogError> {
        let Some((log, records)) = &mut self.wal else { return Ok(()) };
        log.commit(&records.take(None))?;
        self.snapshot.take().map_or(Ok(()), |(last, image)| log.snapshot_at(last, last, &image))
    }
}

impl Environment for Shell {
    type Sock = Socket;
    type Error = LogError;

    fn dial(&mut self, node: u32, link: usize) -> io::Result<Socket> {
        let part = || self.index.replica(node as u8 % SLOTS).part((node as u8 / SLOTS).into());
        let peer = if self.wal.is_some() { part() } else { NodeIndex(node) };
        Ok(self.net.borrow_mut().dial(self.index, link, peer))
    }
    fn is_volatile(&self) -> bool {
        false
    }
    fn contested(&self) -> bool {
        self.wal.is_none()
    }
    fn append(&mut self, record: &mut Vec<u8>) -> u64 {
        if let Some((log, records)) = &mut self.wal {
            return records.push(records.next(), record, log.durable());
        }
        self.appended.push(record.clone());
        self.replica.append(record)
    }
    fn sync(&mut self) {
        if self.wal.is_some() { self.is_syncing = true } else { self.replica.sync() }
    }
    fn durable(&mut self) -> Result<u64, LogError> {
        Ok(self.wal.as_ref().map_or_else(|| self.replica.durable(), |(log, _)| log.durable()))
    }
    fn unsynced_bytes(&self) -> usize {
        self.wal.as_ref().map_or_else(|| self.replica.unsynced_bytes(), |(_, records)| records.bytes().len())
    }
    fn wants_snapshot(&self, _: u64) -> bool {
        self.snapshot.is_none() && self.wal.as_ref().is_some_and(|(log, _)| log.since_snapshot() > 8000)
    }
    fn snapshot(&mut self, node: &dyn Node, record: u64) {
        (self.snapshot, self.is_syncing) = (Some((record, node.image())), true);
    }
    fn has_subscriber(&self) -> bool {
        false
    }
    fn deliver_events(&mut self, _: &Batch) -> Result<(), LogError> {
        Ok(())
    }
    fn call(&mut self, _: &Batch) {}
}

pub struct Process {
    index: NodeIndex,
    pub replica: Arc<dyn Replica>,
    /// Each with the time of its next round.
    hosts: Vec<(Host<Shell>, u64)>,
    /// A bit for each host that the replica has woken.
    woken: Arc<AtomicU8>,
    /// The incarnation of the primary, or 0 in a standby.
    pub epoch: u64,
}

pub fn identity(role: u16) -> Identity {
    Identity { catalog: Catalog::of(MultiPaxos.protocol(), role).encode(), ..Identity::default() }
}

fn config(protocol: &dyn Protocol, setup: &Setup, boot: u64) -> Config {
    let names = (0..setup.layout.nodes()).map(|node| format!("node.{node}")).collect();
    Config::new(protocol, &setup.layout, setup.position, names, setup.incarnation, boot)
}

impl Process {
    pub fn start(index: NodeIndex, disks: &[SimDisk; 3], run: &mut Run) -> Process {
        let (slot, woken) = (index.slot().expect("a replica"), Arc::new(AtomicU8::new(0)));
        let (protocol, node, boot, bits) =
            (Arc::new(run.protocol), run.setup(index), run.rng.word(), woken.clone());
        let wake = Box::new(move |part: Option<u16>| {
            _ = bits.fetch_or(1 << part.map_or(MAIN, usize::from), Relaxed)
        });
        let setup = ReplicaSetup { protocol, node, slot, boot, turn: 0, wake, spool: None, bug: run.bug };
        let mut process =
            Process { index, replica: MultiPaxos.replica(setup), hosts: vec![], woken, epoch: 0 };
        let (parts, layout) = (process.replica.clone().parts(), Arc::new(Layout::of(&[u32::from(SLOTS); 3])));
        for (disk, role) in disks.iter().zip(PARTS) {
            let (found, log) = Log::open(disk.clone(), &identity(role), OPTIONS).expect("an intact WAL");
            let position = NodePosition { role, instance: slot.into(), partition: 0 };
            let mut setup = Setup::first(layout.clone(), position);
            let params = PARAMS.into_iter().chain([("founders", i128::from(run.slots.0))]);
            setup.params = params.map(|(name, value)| (name.to_owned(), Value::Int(value))).collect();
            (setup.incarnation, setup.replaced) = (found.incarnation, found.replaced);
            let mut config = config(&*parts, &setup, run.rng.word());
            (config.replaced, config.extent) = (found.replaced, Extent::of(&found.ends));
            config.stateless = Catalog::of(&*parts, role).is_empty();
            let vacant = (0..layout.nodes()).filter(|&node| !run.slots.contains(node as u8 % SLOTS));
            config.directory = Directory::without(vacant);
            let (mut node, records) = (parts.node(setup), log.batch());
            found.rebuild(&*parts, role, &mut *node).expect("a part reads its own WAL");
            node.begin();
            let shell = Shell { index: index.part(role), wal: Some((log, records)), ..process.shell(run) };
            process.hosts.push((Host::new(config, node, shell, run.now()).expect("a WAL"), 0));
        }
        process.exchange_host(None, run);
        process
    }

    fn shell(&self, run: &Run) -> Shell {
        let (index, net, replica) = (self.index, run.net.clone(), self.replica.clone());
        Shell { index, net, replica, wal: None, snapshot: None, is_syncing: false, appended: Vec::new() }
    }

    /// Ends the main host as a crash would, and starts that of a primary, or else of a standby.
    fn exchange_host(&mut self, promoted: Option<Promoted>, run: &mut Run) {
        self.epoch = promoted.as_ref().map_or(0, |promoted| promoted.incarnation);
        let setup = Setup { incarnation: self.epoch, ..run.setup(self.index) };
        let (mut config, role) = (config(run.protocol, &setup, run.rng.word()), setup.position.role);
        config.replicas = vec![run.slots; run.layout.nodes() as usize].into();
        let node = if let Some(Promoted { mut node, extent, .. }) = promoted {
            run.promoted((self.index.logical(), self.epoch), extent.record, &*node);
            let is_stateless = Catalog::of(run.protocol, role).is_empty();
            (config.pace, config.extent) = (Pace::PRIMARY, if is_stateless { config.extent } else { extent });
            node.renew(&setup);
            node.begin();
            node
        } else {
            self.replica.resign();
            run.protocol.node(setup)
        };
        let mut host = Host::new(config, node, self.shell(run), run.now()).expect("a WAL");
        host.set_group_policy(GroupPolicy::of(run.protocol, &run.layout, role));
        self.hosts.truncate(MAIN);
        self.hosts.push((host, 0));
    }

    pub fn accept(&mut self, to: NodeIndex, socket: Socket, run: &Run) {
        let (host, input) = (&mut self.hosts[to.part_role().map_or(MAIN, usize::from)].0, socket.0.clone());
        input.borrow_mut().link = host.accept(run.now(), |_, _| Ok(socket)).expect("a socket");
    }

    /// A millisecond passes. As in the runtime, a host runs a round only if it has a reason.
    pub fn turn(&mut self, run: &mut Run) {
        let (now, clock_ms) = (run.now(), run.now_ms + u64::from(self.index.0 >> 16) * 700);
        run.count("snapshot transfers", self.replica.may_stall());
        for number in 0..=MAIN {
            let (host, due_ms) = &mut self.hosts[number];
            if host.outside.is_syncing && run.rng.percent(50) {
                run.count("snapshots of WALs", host.outside.snapshot.is_some());
                host.outside.write().expect("the disk works");
                (host.outside.is_syncing, *due_ms) = (false, 0);
            }
            let ready = run.net.borrow_mut().ready.remove(&host.outside.index);
            let is_woken = self.woken.fetch_and(!(1 << number), Relaxed) & (1 << number) != 0;
            if ready.is_none() && !is_woken && run.now_ms < *due_ms {
                continue;
            }
            let duty = (number == MAIN).then(|| self.replica.duty());
            match duty {
                Some(Duty::Standby(_)) if self.epoch > 0 => self.exchange_host(None, run),
                Some(Duty::Promote) => self.exchange_host(self.replica.promote(), run),
                _ => {}
            }
            let (host, due_ms) = &mut self.hosts[number];
            match duty {
                Some(Duty::Standby(primary)) => host.stand_by(primary, now),
                Some(duty) if duty == Duty::Halt && run.halts || self.epoch == 0 => host.stand_by(None, now),
                Some(Duty::Serve) => host.serve(now),
                _ => {}
            }
            ready.into_iter().flatten().for_each(|link| host.ready(link, true, now));
            let result = host.round(now, clock_ms, &mut ());
            *due_ms = run.now_ms + host.idle(now, clock_ms).as_millis() as u64;
            if number == MAIN && self.epoch > 0 {
                let (key, records) =
                    ((self.index.logical(), self.epoch), std::mem::take(&mut host.outside.appended));
                run.ran(key, records, self.replica.durable(), host.node());
            }
            match (result, duty) {
                (Err(Exit::Outlived { .. }), Some(_)) => run.count("resets", true),
                (Err(Exit::Superseded { .. }), Some(_)) => {}
                (Err(exit), _) => return run.check("runs", false, || exit.to_string()),
                (_, Some(Duty::HandOver(to))) if host.hand_over(to, now) => run.count("handovers", true),
                _ => continue,
            }
            self.exchange_host(None, run);
        }
    }

    /// Any part of a write that was in flight may have reached the disk.
    pub fn lose_power(self, disks: &[SimDisk; 3], run: &mut Run) {
        for ((mut host, _), disk) in self.hosts.into_iter().zip(disks) {
            disk.crash_after(run.rng.below(4) as u64);
            let _ = host.outside.write();
            let has_lost = disk.restart(Crash::Power(run.rng.word()));
            run.count("lost writes", has_lost);
        }
    }
}
