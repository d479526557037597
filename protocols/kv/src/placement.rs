//! Records in each shard which store it belongs to, and where. A proxy with another list of shards would not find keys.
//!
//! The first proxy claims all shards in order, and then confirms them. So a shard without a placement is accepted only
//! while none is confirmed.

use crate::commands::Op;
use crate::kv::{Command, Unit};
use crate::proxy::{Lanes, Remote};
use crate::slot::{SLOTS, shard};
use anabranch::client::CallError;
use anabranch::core::wire::WireError;
use anabranch::{Bytes, Data};
use std::hash::{BuildHasher, RandomState};

/// A shard's place in its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub(crate) struct Placement {
    store: u64,
    position: u64,
    count: u64,
    is_confirmed: bool,
}

/// A deployment does not belong at its position in the list of shards.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the deployment that is given as shard {position} of {count}, counted from 0, {why}\n  \
     help: pass `--deployment` once for each shard, always in the same order. If this list is right, and an \
     earlier one was wrong or a shard is lost, pass `--reassign` once. To change the number of shards, \
     restore a backup into a new store"
)]
pub struct PlacementError {
    position: u64,
    count: u64,
    why: String,
}

/// Why a shard gave no [`Report`].
#[derive(Debug, thiserror::Error)]
enum QueryError {
    #[error(transparent)]
    Call(#[from] CallError<Bytes>),
    #[error(transparent)]
    Malformed(#[from] WireError),
    #[error("no response in time")]
    Timeout,
}

/// What a shard reports: its encoded placement, and the hash slots of some of its keys, sorted.
struct Report(Bytes, Vec<u64>);

/// With keys in this many slots, they would not all lie in one half of the shard's range by chance.
const MIN_SAMPLE_SLOTS: usize = 24;

impl Placement {
    fn encoded(self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode(&mut out);
        out
    }

    /// Fails unless a shard has this place, or has none and its keys fit it.
    fn check(self, Report(stored, slots): &Report) -> Result<(), PlacementError> {
        let Placement { position, count, .. } = self;
        let is_own = |slot: &u64| shard(*slot as usize, count as usize) == position as usize;
        let is_narrow = || {
            slots.len() >= MIN_SAMPLE_SLOTS && 2 * count * (slots[slots.len() - 1] - slots[0]) < SLOTS as u64
        };
        let why = match Placement::decode_all(stored).ok() {
            Some(it) if (it.position, it.count) != (position, count) => {
                format!("is shard {} of {}", it.position, it.count)
            }
            Some(it) if it.store != self.store => "belongs to another store".into(),
            Some(_) => return Ok(()),
            None if self.is_confirmed => "is new, and the others already form a store".into(),
            None if !slots.iter().all(is_own) => "has the keys of another position".into(),
            None if is_narrow() => {
                "has only some of that shard's hash slots, as if the store had more shards".into()
            }
            None => return Ok(()),
        };
        Err(PlacementError { position, count, why })
    }

    /// Fails unless the lane leads to the shard with this place.
    pub(crate) async fn verify(self, lane: &mut Remote) -> Result<(), CallError<Bytes>> {
        let report =
            query(lane, Op::Placement, &[]).await.map_err(|error| CallError::NotSent(error.to_string()))?;
        self.check(&report).map_err(|error| CallError::NotSent(error.to_string().replace("\n ", ";")))
    }
}

async fn query(lane: &mut Remote, op: Op, args: &[&[u8]]) -> Result<Report, QueryError> {
    let mut unit = Unit::default();
    unit.push(op, args);
    let outcome = lane.send(Command::encoded(0, [&unit].into_iter())).await?;
    let (stored, slots) = Data::decode_all(&outcome.replies)?;
    Ok(Report(stored, slots))
}

/// Checks that `shards` are those of one store, in order, and records that if they do not know it yet. With `reassign`,
/// the recorded places do not count, only the keys.
///
/// Each of several shards is checked again before its first command, and after a restart of one of its nodes. So one
/// that does not respond does not hold up the others, provided that they are confirmed.
pub async fn verify_or_assign(shards: &mut [Lanes<Remote>], reassign: bool) -> Result<(), PlacementError> {
    let (count, mut store_id) = (shards.len() as u64, RandomState::new().hash_one(0));
    let place = |store, position: usize, is_confirmed| Placement {
        store,
        position: position as u64,
        count,
        is_confirmed,
    };
    loop {
        let mut reports = Vec::new();
        for lanes in shards.iter_mut() {
            let response = tokio::time::timeout(
                std::time::Duration::from_secs(3),
                query(&mut lanes.log[0], Op::Placement, &[]),
            );
            reports.push(response.await.unwrap_or(Err(QueryError::Timeout)));
        }
        let stored =
            Vec::from_iter(reports.iter().map(|it| Placement::decode_all(&it.as_ref().ok()?.0).ok()));
        let known = stored.iter().flatten().max_by_key(|placement| placement.is_confirmed);
        // Keeping the id lets the other proxies go on, if their list is the same.
        store_id = known.map_or(store_id, |known| known.store);
        let is_confirmed = !reassign && known.is_some_and(|known| known.is_confirmed);
        for (position, report) in reports.iter().enumerate() {
            let Ok(Report(stored, slots)) = report else { continue };
            let stored = if reassign { Bytes::new() } else { stored.clone() };
            // One shard of a larger store may hold all keys that exist.
            let slots = if reassign && count == 1 { Vec::new() } else { slots.clone() };
            place(store_id, position, is_confirmed).check(&Report(stored, slots))?;
        }
        let is_at =
            |position: usize, is_confirmed| stored[position] == Some(place(store_id, position, is_confirmed));
        let is_done = (0..shards.len()).all(|at| is_at(at, true) || is_confirmed && reports[at].is_err());
        if is_done {
            for (position, lanes) in shards.iter_mut().enumerate().filter(|_| count > 1) {
                let lanes = lanes.log.iter_mut().chain(&mut lanes.reads);
                lanes.for_each(|lane| lane.placement = Some(place(store_id, position, true)));
            }
            return Ok(());
        }
        if let Some(Err(why)) = reports.iter().find(|report| report.is_err()).filter(|_| !is_confirmed) {
            tracing::warn!("a shard does not respond, and must be checked first: {why}; trying again");
            continue;
        }
        let confirms = is_confirmed || (0..shards.len()).all(|at| is_at(at, false) || is_at(at, true));
        for (position, report) in reports.iter().enumerate().filter(|(at, _)| !is_at(*at, true)) {
            let (Ok(Report(expected, _)), new) = (report, place(store_id, position, confirms).encoded())
            else {
                continue;
            };
            // Another proxy has come first, or the shard has failed. The next round shows which.
            if !query(&mut shards[position].log[0], Op::Place, &[expected, &new])
                .await
                .is_ok_and(|now| now.0[..] == new)
            {
                break;
            }
        }
    }
}
