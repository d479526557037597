//! A replica within its process: what the drivers of its parts and of its primary share.
//!
//! A replica takes four slots of one worker. The driver with the replica's own index always runs, and is the one that
//! peers, clients and tools reach. It runs the node while the replica is the primary.

use crate::data_dir::{self, Nodes};
use crate::deploy::{Deployment, names::Names};
use crate::metrics::DiskStats;
use crate::start::Site;
use crate::worker::Station;
use anabranch_core::link::directory::{Directory, Entry};
use anabranch_core::node::{NodeIndex, Protocol, Setup, fate_of};
use anabranch_core::replica::{PARTS, Replica, ReplicaSetup, ReplicaStatus, Replication, SLOTS, Slots};
use anabranch_core::wal::Catalog;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// More starts than a part makes while its peers do not notice.
const MARGIN: u64 = 100;

static REPLICATION: OnceLock<&'static dyn Replication> = OnceLock::new();

/// Registers the consensus for this process's replicas. The crate `anabranch-multi-paxos`, which depends on this one,
/// calls it.
pub fn provide_replicas(replication: &'static dyn Replication) {
    // The first registration wins.
    let _ = REPLICATION.set(replication);
}

/// The registered consensus, or what to do about its absence.
pub(crate) fn replication() -> Result<&'static dyn Replication, &'static str> {
    REPLICATION.get().copied().ok_or(
        "this program was built without support for `replicas`\n  \
         help: add \"replicas\" to the `features` of `anabranch-cli` in Cargo.toml. A program without that crate calls \
         `anabranch_multi_paxos::replicas::provide()` first in `main`",
    )
}

/// A node, and the parts that run beside it if it is a replica.
pub(crate) fn with_parts(node: NodeIndex) -> impl Iterator<Item = NodeIndex> {
    [node]
        .into_iter()
        .chain(PARTS.map(|role| node.part(role)).into_iter().filter(move |_| node.slot().is_some()))
}

/// The nodes that a supervisor restarts together with `node`, including it. Replicas are restarted singly, and a
/// primary resets by itself if a node that shares its fate restarts.
pub(crate) fn restarted_with(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    node: NodeIndex,
) -> Vec<NodeIndex> {
    let (layout, mut group) = (deployment.layout(), fate_of(protocol.role_infos, &deployment.layout(), node));
    group.retain(|&other| {
        layout.position(other).is_none_or(|at| deployment.roles[usize::from(at.role)].replicas == 1)
    });
    group
}

/// The address at which to dial a replica. If its `given` one is not that of the membership directory, either may be
/// outdated, so attempts choose at random.
pub(crate) fn locate(
    replica: NodeIndex,
    given: &BTreeMap<NodeIndex, SocketAddr>,
    moved: Option<SocketAddr>,
) -> io::Result<SocketAddr> {
    let address = match (given.get(&replica).copied(), moved) {
        (Some(given), Some(moved)) if given != moved && crate::transport::fresh_boot() & 2 == 0 => {
            Some(moved)
        }
        (given, moved) => given.or(moved),
    };
    address.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "its member slot is empty"))
}

pub(crate) struct Local {
    pub index: NodeIndex,
    pub replica: Arc<dyn Replica>,
    /// The member slots in the deployment file.
    pub given: Slots,
    /// Changes whenever [`Known::directory`] does.
    pub version: AtomicU64,
    known: Mutex<Known>,
    /// Held while a part checks the node list, which all three would write.
    pub admission: Mutex<()>,
    wake: Arc<dyn Fn(Option<u16>) + Send + Sync>,
}

#[derive(Default)]
pub(crate) struct Known {
    /// The changes to the group's member slots, by the indices of replicas.
    pub directory: Directory,
    pub highest_incarnation: u64,
    /// By role: why the part does not run, or else the state of its disk with any warning.
    pub down: [Option<String>; 3],
    pub disks: [(DiskStats, Option<String>); 3],
}

impl Local {
    pub fn new(site: &Site, station: &Station, index: NodeIndex) -> io::Result<Local> {
        let (protocol, deployment) = (&site.protocol, &*site.deployment);
        let position = deployment.position(index).expect("a node of the layout");
        // Nothing that a stateless node has done is lost if it gets replicas, but its peers remember its incarnations.
        let incarnation = match Catalog::of(&**protocol, position.role).is_empty()
            && data_dir::has_run(deployment, index.logical())
        {
            true => Nodes::of(&deployment.data_dir)?.later(&deployment.node_name(position)),
            false => 1,
        };
        let remotes = Vec::from_iter(with_parts(index).map(|node| station.remote(node)));
        let wake: Arc<dyn Fn(Option<u16>) + Send + Sync> =
            Arc::new(move |part| remotes[part.map_or(0, |role| usize::from(role) + 1)].wake());
        let (shares_fate, shared) = (protocol.role(position.role).shares_fate, wake.clone());
        let replica = replication().map_err(io::Error::other)?.replica(ReplicaSetup {
            protocol: protocol.clone(),
            node: Setup {
                params: deployment.params.clone(),
                incarnation,
                ..Setup::first(deployment.layout(), position)
            },
            slot: index.slot().expect("a replica"),
            boot: crate::transport::fresh_boot(),
            // The nodes of a group that shares fate are restarted by each other's failovers, so they keep together.
            turn: if shares_fate { position.instance } else { index.logical().0 },
            wake: Box::new(move |part| shared(part)),
            spool: Some(deployment.data_dir.clone()),
            bug: None,
        });
        let given = site.groups[index.logical().0 as usize];
        let (version, known, admission) = Default::default();
        let local = Local { index, replica, given, version, known, admission, wake };
        local.merge(&deployment.directory()?);
        Ok(local)
    }

    pub fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adopts the changes that concern this group, and passes them on to the replica's drivers.
    pub fn merge(&self, directory: &Directory) {
        let mut known = self.known();
        if !known.directory.merge(&directory.of_group(self.index)).is_empty() {
            self.replica.set_removed(
                (0..SLOTS).filter(|&slot| known.directory.is_absent(self.index.replica(slot).0)).collect(),
            );
            self.version.fetch_add(1, Ordering::Release);
            PARTS.map(Some).into_iter().chain([None]).for_each(&*self.wake);
        }
    }

    /// The part that has this number in the [deployment of parts](Deployment::of_parts).
    pub fn part(&self, number: u32) -> NodeIndex {
        self.index.replica((number % u32::from(SLOTS)) as u8).part((number / u32::from(SLOTS)) as u16)
    }

    /// Like [`Local::merge`], for the directory of a part.
    pub fn merge_parts(&self, directory: &Directory) {
        for (number, entry) in directory.iter() {
            self.merge(&Directory::from_iter([(self.part(number).whole().0, entry.clone())]));
        }
    }

    /// The member slots, as the parts number them.
    pub fn directory_of_parts(&self) -> Directory {
        let (known, numbers) = (self.known(), 0..PARTS.len() as u32 * u32::from(SLOTS));
        let is_vacant =
            |&number: &u32| self.part(number).slot().is_some_and(|slot| !self.given.contains(slot));
        let mut directory = Directory::without(numbers.clone().filter(is_vacant));
        directory.merge(
            &numbers
                .filter_map(|number| Some((number, known.directory.entry(self.part(number).whole().0)?)))
                .collect(),
        );
        directory
    }

    /// Gives a member slot to a new replica at `address`, or empties it.
    ///
    /// The first change records all slots, since hosts with different deployment files will then take part.
    pub fn change(
        &self,
        slot: u8,
        address: Option<SocketAddr>,
        given: &BTreeMap<NodeIndex, SocketAddr>,
        names: &Names,
        clock_ms: u64,
    ) {
        let initial = |slot| {
            let address = given.get(&self.index.replica(slot)).map(|&at| names.locate(at).unwrap_or(at));
            (self.index.replica(slot).0, Entry { version: 1, since: 0, address, ends: Vec::new() })
        };
        let (known, replica) = (self.known().directory.clone(), self.index.replica(slot).0);
        let mut directory = if known.is_empty() { (0..SLOTS).map(initial).collect() } else { known };
        let version = clock_ms.max(directory.version(replica) + 1);
        let entry = Entry { version, since: self.status().next_incarnation, address, ends: Vec::new() };
        directory.merge(&Directory::from_iter([(replica, entry)]));
        self.merge(&directory);
    }

    pub fn status(&self) -> ReplicaStatus {
        let known = self.known();
        let highest =
            known.directory.iter().map(|(_, entry)| entry.since).fold(known.highest_incarnation, u64::max);
        ReplicaStatus {
            present: known.directory.replicas(self.index, self.given),
            next_incarnation: (highest + MARGIN).max(data_dir::fresh_incarnation()),
            ..self.replica.status()
        }
    }
}

/// The replicas that have moved to the worker at `address`, and that the deployment file may not have there.
pub(crate) fn adopted(deployment: &Deployment, directory: &Directory, address: SocketAddr) -> Vec<NodeIndex> {
    let here = directory.iter().filter(|(_, entry)| entry.version > 1 && entry.address == Some(address));
    let replicas = here.map(|(node, _)| NodeIndex(node)).filter(|node| node.slot().is_some());
    replicas.filter(|&replica| data_dir::has_run(deployment, replica)).collect()
}
