//! The membership directory: which member slots have a node, and at which address.
//!
//! The layout fixes the numbers of the slots. At run time a node may join an empty slot, leave, or move to another
//! machine. Each slot has a version, and the newest entry wins. So nodes that have received the same changes agree,
//! whatever the order, path or duplication of those changes.
//!
//! A version is the time of the change, or the previous version plus one if that is greater (a hybrid logical clock,
//! Kulkarni et al. 2014). A counter would not work: a change that reached only one node before it went down would
//! compete with a later change that the others made without it.
//!
//! The same text format is used on the wire, on disk and by tools. It has a line for each slot that was ever changed:
//! its number, version, first valid incarnation, address or `-`, and the WAL ends of its former nodes if others may
//! depend on them.

use crate::node::NodeIndex;
use crate::replica::{SLOTS, Slots};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

/// The state of one member slot.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Entry {
    /// Increases with each change. 0 means that the entry comes from the deployment file.
    pub version: u64,
    /// The first valid incarnation. Earlier ones ended when the node left or moved.
    pub since: u64,
    /// The address of the slot's node, or `None` if the slot is empty.
    pub address: Option<SocketAddr>,
    /// The WAL ends of the node that left, if others may depend on them
    /// ([`WalStatus::ends`](super::points::WalStatus::ends)).
    pub ends: Vec<(u64, u64)>,
}

/// The state of all member slots. A slot without an entry is as in the deployment file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Directory {
    entries: BTreeMap<u32, Entry>,
}

impl Directory {
    /// A directory in which `slots` are initially empty.
    pub fn without(slots: impl IntoIterator<Item = u32>) -> Directory {
        let empty = Entry { version: 0, since: 0, address: None, ends: Vec::new() };
        Directory { entries: slots.into_iter().map(|slot| (slot, empty.clone())).collect() }
    }

    /// The entry of a slot, or `None` if the slot is as in the deployment file.
    pub fn entry(&self, slot: u32) -> Option<Entry> {
        self.entries.get(&slot).cloned()
    }

    /// Whether a slot is empty.
    pub fn is_absent(&self, slot: u32) -> bool {
        self.entry(slot).is_some_and(|entry| entry.address.is_none())
    }

    /// The address of a node that has joined or moved. `None` if the slot is empty, or as in the deployment file.
    pub fn address(&self, slot: u32) -> Option<SocketAddr> {
        self.entry(slot)?.address
    }

    /// The version of a slot, or 0 if it was never changed.
    pub fn version(&self, slot: u32) -> u64 {
        self.entries.get(&slot).map_or(0, |entry| entry.version)
    }

    /// The first incarnation that may occupy the slot.
    pub fn since(&self, slot: u32) -> u64 {
        self.entry(slot).map_or(0, |entry| entry.since)
    }

    /// The member slots of a replicated node that have a replica. `given` are those in the deployment file.
    pub fn replicas(&self, node: NodeIndex, given: Slots) -> Slots {
        let entry = |slot| self.entries.get(&node.replica(slot).0);
        (0..SLOTS)
            .filter(|&slot| entry(slot).map_or(given.contains(slot), |it| it.address.is_some()))
            .collect()
    }

    /// All entries, with the numbers of their slots.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &Entry)> {
        self.entries.iter().map(|(slot, entry)| (*slot, entry))
    }

    /// The changes that concern the replicas of `node`.
    pub fn of_group(&self, node: NodeIndex) -> Directory {
        let slots = (0..SLOTS).map(|slot| node.replica(slot).0);
        slots.filter_map(|slot| Some((slot, self.entry(slot).filter(|entry| entry.version > 0)?))).collect()
    }

    /// Gives a node that has joined or moved another address, and keeps its incarnations.
    pub fn readdress(&mut self, slot: u32, address: SocketAddr) {
        if let Some(entry) = self.entries.get_mut(&slot) {
            (entry.version, entry.address) = (entry.version.saturating_add(1), Some(address));
        }
    }

    /// Changes a slot. If the slot had a node, this invalidates its incarnations up to `incarnation`, the last one
    /// seen. Incarnation 1 is invalidated even if the caller never saw it, so that an empty data directory is not
    /// accepted as the node's.
    pub fn set(&mut self, slot: u32, address: Option<SocketAddr>, incarnation: u64, clock_ms: u64) {
        let nobody = Entry { version: 0, since: 0, address: None, ends: Vec::new() };
        let old = self.entry(slot).unwrap_or(nobody);
        let since = if self.is_absent(slot) { old.since } else { old.since.max(incarnation.max(1) + 1) };
        let version = old.version.saturating_add(1).max(clock_ms);
        self.entries.insert(slot, Entry { version, since, address, ends: old.ends });
    }

    /// Like [`Directory::set`], for a node that leaves. `ends` says where its WAL ended.
    pub fn leave(&mut self, slot: u32, incarnation: u64, ends: Vec<(u64, u64)>, clock_ms: u64) {
        self.set(slot, None, incarnation, clock_ms);
        self.entries.entry(slot).and_modify(|entry| entry.ends = ends);
    }

    /// Merges in the newer entries of `other`, and returns the slots that changed.
    pub fn merge(&mut self, other: &Directory) -> Vec<u32> {
        let mut changed = Vec::new();
        for (&slot, theirs) in &other.entries {
            let ours = self.entries.get(&slot);
            let mut newest = ours.map_or(theirs, |ours| ours.max(theirs)).clone();
            // A newer entry may lack the ends. Keep those of the node that left last.
            let ends = ours.into_iter().chain([theirs]).map(|entry| &entry.ends);
            newest.ends = ends.max_by_key(|&ends| (ends.last(), ends)).cloned().unwrap_or_default();
            if ours != Some(&newest) {
                self.entries.insert(slot, newest);
                changed.push(slot);
            }
        }
        changed
    }

    /// Only the changed slots. Omits entries from the deployment file, since every node has its own.
    pub fn changes(&self) -> Directory {
        let entries = self.entries.iter().filter(|(_, entry)| entry.version > 0);
        Directory { entries: entries.map(|(&slot, entry)| (slot, entry.clone())).collect() }
    }

    /// The change to one slot, for handshakes. Omits the ends, which are unbounded and follow after the handshake.
    pub fn change_of(&self, slot: u32) -> Directory {
        let entry = self.entry(slot).filter(|entry| entry.version > 0);
        let entry = entry.map(|entry| Entry { ends: Vec::new(), ..entry });
        Directory { entries: entry.map(|entry| (slot, entry)).into_iter().collect() }
    }

    /// The entry for a node's own slot in its handshake. A departure must not become known without its ends, so it is
    /// sent only after the handshake.
    pub(crate) fn handshake_entry(&self, slot: u32) -> Directory {
        match self.entries.get(&slot) {
            Some(Entry { address: None, ends, .. }) if !ends.is_empty() => Directory::default(),
            _ => self.change_of(slot),
        }
    }

    /// Whether the directory has no entries.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Decodes the wire form. Returns `None` if it is malformed, or concerns a node number of `slots` or more.
    pub fn decode(bytes: &[u8], slots: u32) -> Option<Directory> {
        let directory: Directory = std::str::from_utf8(bytes).ok()?.parse().ok()?;
        let is_replica =
            |slot: NodeIndex| slot.whole() == slot && slot.slot() < Some(SLOTS) && slot.logical().0 < slots;
        directory.entries.keys().all(|&slot| slot < slots || is_replica(NodeIndex(slot))).then_some(directory)
    }
}

impl FromIterator<(u32, Entry)> for Directory {
    fn from_iter<I: IntoIterator<Item = (u32, Entry)>>(entries: I) -> Directory {
        Directory { entries: entries.into_iter().collect() }
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (slot, Entry { version, since, address, ends }) in &self.entries {
            match address {
                Some(address) => write!(f, "{slot} {version} {since} {address}")?,
                None => write!(f, "{slot} {version} {since} -")?,
            }
            ends.iter().try_for_each(|(upto, record)| write!(f, " {upto}:{record}"))?;
            writeln!(f)?;
        }
        Ok(())
    }
}

/// The error for a line that is not a valid directory entry.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0:?} does not say of a node where it is: a number, a version, an incarnation, an address")]
pub struct InvalidEntry(pub String);

impl FromStr for Directory {
    type Err = InvalidEntry;

    fn from_str(text: &str) -> Result<Directory, InvalidEntry> {
        let entry = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            let [slot, version, since, address, ref ends @ ..] = words[..] else { return None };
            let address = if address == "-" { None } else { Some(address.parse().ok()?) };
            let (version, since) = (version.parse().ok()?, since.parse().ok()?);
            let end = |text: &&str| {
                let (upto, record) = text.split_once(':')?;
                Some((upto.parse().ok()?, record.parse().ok()?))
            };
            let ends = ends.iter().map(end).collect::<Option<Vec<_>>>()?;
            Some((slot.parse::<u32>().ok()?, Entry { version, since, address, ends }))
        };
        let entries = text.lines().map(|line| entry(line).ok_or_else(|| InvalidEntry(line.to_string())));
        Ok(Directory { entries: entries.collect::<Result<BTreeMap<_, _>, _>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u16) -> Option<SocketAddr> {
        Some(SocketAddr::from(([10, 0, 0, 7], port)))
    }

    /// A base directory and three concurrent changes, two of which affect the same slot.
    fn changes() -> Vec<Directory> {
        let mut base = Directory::without([3]);
        base.set(3, at(1), 0, 0);
        let (mut one, mut other, mut third) = (base.clone(), base.clone(), base.clone());
        one.set(1, None, 5, 0);
        other.set(1, at(2), 6, 0);
        third.leave(3, 9, vec![(4, 7), (9, 12)], 0);
        vec![base, one, other, third]
    }

    #[test]
    fn a_handshake_does_not_erase_wal_ends() {
        let mut missed = Directory::default();
        missed.leave(1, 3, vec![(3, 7)], 0);
        let mut later = missed.clone();
        later.set(1, at(1), 0, 0);
        missed.merge(&later.change_of(1));
        assert_eq!(missed, later);
    }

    #[test]
    fn the_order_of_changes_does_not_matter() {
        let all = changes();
        let merged = |order: &[usize]| {
            let mut directory = Directory::without([3]);
            order.iter().for_each(|&i| drop(directory.merge(&all[i])));
            directory
        };
        let there = merged(&[0, 1, 2, 3]);
        for order in [&[3, 2, 1, 0][..], &[2, 0, 3, 1], &[1, 1, 3, 2, 3, 0, 2]] {
            assert_eq!(merged(order), there, "{order:?}");
        }
        assert!(there.clone().merge(&there).is_empty(), "nothing is news twice");
        assert_eq!(
            (there.since(1), there.address(1)),
            (7, at(2)),
            "of two decisions one counts, everywhere the same"
        );
        assert_eq!((there.since(3), there.is_absent(3)), (10, true));
    }

    #[test]
    fn a_change_supersedes_known_ones_even_if_the_clock_is_behind() {
        let mut first = Directory::default();
        first.set(1, at(2), 1, 9000);
        let mut second = first.clone();
        second.set(1, at(1), 1, 1000);
        first.merge(&second);
        assert_eq!(first.address(1), at(1));
    }

    #[test]
    fn a_slot_that_was_never_filled_accepts_any_incarnation() {
        let mut directory = Directory::without([2]);
        assert!(directory.is_absent(2) && directory.changes().is_empty());
        directory.set(2, at(1), 0, 0);
        assert_eq!((directory.since(2), directory.address(2)), (0, at(1)));
        directory.set(2, None, 4, 0);
        directory.set(2, at(3), 0, 0);
        assert_eq!((directory.since(2), directory.address(2)), (5, at(3)), "excludes the node that left");
    }

    #[test]
    fn the_text_format_round_trips() {
        for directory in changes() {
            assert_eq!(directory.to_string().parse(), Ok(directory.clone()));
            let bytes = directory.to_string().into_bytes();
            assert_eq!(Directory::decode(&bytes, 4), Some(directory));
            assert_eq!(Directory::decode(&bytes, 3), None, "there is no seat 3");
        }
        assert_eq!("1 1 0 here".parse::<Directory>(), Err(InvalidEntry("1 1 0 here".into())));
        assert!(
            "1 1 0 - -".parse::<Directory>().is_err() && "".parse::<Directory>() == Ok(Directory::default())
        );
    }
}
