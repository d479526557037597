//! What `status` concludes about each group of replicas.

use super::Row;
use anabranch::core::count;
use anabranch::core::replica::letter;
use anabranch::metrics::ReplicaStatus;
use std::collections::BTreeMap;

/// A group, as its most up-to-date replica sees it.
pub(super) struct Group {
    pub primary: Option<String>,
    /// Whether there is a primary, and it reports nothing that keeps it from serving.
    pub serves: bool,
    /// How many more replicas may fail, unless the primary responds and so gives that warning itself.
    tolerance: Option<i32>,
}

/// The groups, by the names of their nodes. The rows of a group must be adjacent.
pub(super) fn of(rows: &[Row]) -> BTreeMap<&str, Group> {
    let groups = rows.chunk_by(|one, other| one.group() == other.group()).filter_map(|rows| {
        let (name, views) = (rows[0].group()?, rows.iter().filter_map(Row::replica));
        let view = views.max_by_key(|it| (it.epoch, it.is_primary, it.primary.is_some(), it.live.len()));
        let primary = view.and_then(|it| it.primary).map(|slot| format!("{name}{}", letter(slot)));
        let serves = primary.is_some() && rows.iter().all(|row| !row.is_primary() || row.ready());
        let tolerance = view.filter(|it| !it.is_primary).map(|it| it.voting.tolerance(it.live));
        Some((name, Group { primary, serves, tolerance }))
    });
    groups.collect()
}

impl Group {
    /// The problems that no primary reports.
    pub fn problems(&self) -> impl Iterator<Item = &'static str> {
        let outage = self.primary.is_none().then_some(match self.tolerance {
            Some(0..) => "it does not serve until its replicas have elected a primary",
            _ => "it does not serve, because no majority of its replicas is healthy and reachable",
        });
        let is_at_risk = self.tolerance == Some(0);
        outage
            .into_iter()
            .chain(is_at_risk.then_some("it is one failure from an outage: bring its other replicas back"))
    }
}

/// Whether a replica is the primary, or else how far it lags.
pub(crate) fn duty(status: &ReplicaStatus) -> String {
    match status.primary {
        _ if status.is_primary => "primary".into(),
        Some(_) if status.is_healthy => format!("standby, {} behind", count(status.lag as usize, "record")),
        _ => "standby, lag unknown".into(),
    }
}
