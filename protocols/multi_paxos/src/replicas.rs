//! The consensus behind `replicas = 3` in a deployment file: MultiPaxos, whose state machine replays a node's WAL.
//!
//! A program that uses `anabranch-cli` needs only that crate's feature `replicas`. Any other program calls [`provide`]
//! before it starts nodes. `docs/internals/replicas.md` has the design and the safety argument.

mod leader;
mod member;
mod part;
mod replayed;
mod standby;
mod stored;

use anabranch::core::node::Protocol;
use anabranch::core::replica::{Notes, Replica, ReplicaSetup, Replication, Seed, Slots, WriteSnapshot};
use anabranch::core::wal::{RebuildError, Recovered};
use leader::Report;
use standby::{Command, Outcome, Standby, prepare_snapshot};
use std::sync::Arc;

#[allow(missing_docs, dead_code, reason = "only the nodes of this protocol are used")]
mod rules {
    include!(concat!(env!("OUT_DIR"), "/standby.rs"));
}

/// Lets this process run the nodes of roles with `replicas`.
pub fn provide() {
    anabranch::provide_replicas(&MultiPaxos);
}

/// The consensus, for simulators.
#[doc(hidden)]
pub struct MultiPaxos;

impl Replication for MultiPaxos {
    fn protocol(&self) -> &'static dyn Protocol {
        rules::standby::protocol()
    }

    fn replica(&self, setup: ReplicaSetup) -> Arc<dyn Replica> {
        Arc::new(member::Member::new(setup))
    }

    fn seed(&self, seed: Seed) -> [WriteSnapshot; 3] {
        stored::seed(seed)
    }

    fn log_end(&self, acceptor: Recovered, standby: Recovered) -> Result<Option<Vec<u8>>, RebuildError> {
        stored::log_end(acceptor, standby)
    }

    fn complete_log(&self, log_ends: &[(u8, &[u8])], is_stopped: bool) -> Option<(u8, Vec<u8>)> {
        stored::complete_log(log_ends, is_stopped)
    }

    fn read(
        &self,
        standby: Recovered,
        tail: Option<&[u8]>,
        until: Option<u64>,
    ) -> Result<(Recovered, Notes), RebuildError> {
        stored::read(standby, tail, until)
    }
}

/// The instances in the member slots whose bits are set.
fn instances<A>(bits: u64, at: impl Fn(u64) -> A) -> Vec<A> {
    Slots(bits as u8).iter().map(|slot| at(slot.into())).collect()
}
