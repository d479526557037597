//! The node list of a deployment.
//!
//! A deployment's `data_dir` has a file `nodes`, the *node list*, which records:
//! - Every node that has started there. A listed node with an empty data directory has lost its state, and would break
//!   its promises to its peers. It starts only if it has nothing to lose ([`may_lose`]), or after [`crate::replace`].
//! - Each role's numbers of instances and partitions. With other numbers, rows would be looked up on the wrong nodes
//!   and two majorities might not intersect, so a role with durable state must keep them ([`crate::rescale`] moves its
//!   rows).
//! - The hash of each `agreed` parameter's value, which must not change either.
//! - The nodes that may start for the first time ([`super::founding`]).
//! - The *origin* of each start: a random number that is also written to the data directory. It detects a directory
//!   that was last used in another deployment with the same name, or in a copy of this one.

use super::{StoreError, fresh_incarnation};
use crate::deploy::RoleDeployment;
use crate::wal;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// How much the lowest incarnation grows at each restart with empty state. Must exceed the number of starts in between.
pub(crate) const STARTS: u64 = 1000;

/// What the lines of parameters begin with.
pub(super) const AGREED: &str = "agreed";

/// What the size of a replicated role ends with.
pub(super) const WITH_REPLICAS: &str = " and with replicas";

/// A role's size, in the format of the node list.
fn size(role: &RoleDeployment) -> String {
    let replicas = if role.replicas > 1 { WITH_REPLICAS } else { "" };
    format!("{} instances with {} partitions each{replicas}", role.instances, role.partitions)
}

/// The line that records a role's size.
pub(crate) fn size_line(role: &RoleDeployment) -> String {
    format!("{}: {}", role.name, size(role))
}

/// The node list: the nodes that have started in a `data_dir`, one per line. Each restart with empty state adds a line
/// with the node's lowest incarnation, because the clock alone is too coarse if the node soon loses its data directory
/// again.
pub(crate) struct Nodes {
    pub path: PathBuf,
    names: String,
}

impl Nodes {
    pub fn of(data: &Path) -> io::Result<Nodes> {
        let path = data.join("nodes");
        let names = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            // All nodes of a machine share this file, so damage to it must not stop nodes whose directories are intact.
            read => String::from_utf8_lossy_owned(read?),
        };
        Ok(Nodes { path, names })
    }

    /// Whether `node` has started here. If the list is damaged, any node may have.
    pub fn has(&self, node: &str) -> bool {
        let written = |c: char| matches!(c, '_' | '.' | ':' | ' ' | '\n') || c.is_alphanumeric();
        self.lines(node).next().is_some() || !self.names.chars().all(written)
    }

    /// An incarnation higher than any that `node` has had, even if it has lost its data directory repeatedly.
    pub fn later(&self, node: &str) -> u64 {
        let before = self.lines(node).filter_map(|least| least.parse::<u64>().ok()).max();
        before.map_or(0, |least| least + STARTS).max(fresh_incarnation())
    }

    pub fn lines(&self, node: &str) -> impl Iterator<Item = &str> {
        let named = move |line: &&str| {
            line.strip_prefix(node).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
        };
        self.names.lines().filter(named).map(|line| line.split_once(' ').map_or("", |(_, least)| least))
    }

    /// The origins that are listed for `node` under the tag `kind`, oldest first.
    pub fn listed(&self, node: &str, kind: &str) -> Vec<u64> {
        self.lines(&format!("{node}.{kind}")).filter_map(|origin| origin.parse().ok()).collect()
    }

    pub fn list(&self, node: &str, kind: &str, origin: u64) -> Result<(), StoreError> {
        self.add(&format!("{node}.{kind}"), origin)
            .map_err(|error| StoreError::Data(self.path.clone(), error))
    }

    pub fn size(&self, role: &str) -> Option<&str> {
        self.names.lines().rev().find_map(|line| line.strip_prefix(role)?.strip_prefix(": "))
    }

    /// Fails if the role has run with other numbers of instances or partitions.
    pub fn check_size(&self, role: &RoleDeployment) -> Result<(), StoreError> {
        let Some(before) = self.size(&role.name).filter(|before| *before != size(role)) else {
            return Ok(());
        };
        let (role, before, now) = (role.name.clone(), before.to_string(), size(role));
        Err(StoreError::Resized { role, before, now, list: self.path.clone() })
    }

    /// Fails if an `agreed` parameter had another value. Returns those that are not recorded yet.
    pub(crate) fn check_params(
        &self,
        params: Vec<(&'static str, u64)>,
    ) -> Result<Vec<(&'static str, u64)>, StoreError> {
        let before = |name| self.listed(AGREED, name).pop();
        match params.iter().find(|(name, hash)| before(name).is_some_and(|before| before != *hash)) {
            Some((name, _)) => Err(StoreError::ParamChanged { name, list: self.path.clone() }),
            None => Ok(params.into_iter().filter(|(name, _)| before(name).is_none()).collect()),
        }
    }

    pub fn text(&self) -> &str {
        &self.names
    }

    /// The recorded number of instances of `role`.
    pub fn instances(&self, role: &str) -> Option<u32> {
        self.size(role)?.split(' ').next()?.parse().ok()
    }

    /// The recorded number of partitions per instance of `role`.
    pub fn partitions(&self, role: &str) -> Option<u32> {
        self.size(role)?.split(' ').nth(3)?.parse().ok()
    }

    /// Records a role's numbers of instances and partitions.
    pub(crate) fn set_size(&self, role: &RoleDeployment) -> io::Result<()> {
        self.add(&size_line(role), 0)
    }

    /// Appends a line and fsyncs it. The nodes of a machine append concurrently, so each line is a single write.
    pub fn add(&self, node: &str, least: u64) -> io::Result<()> {
        let data = self.path.parent().expect("the node list has a parent directory");
        fs::create_dir_all(data)?;
        let mut file = OpenOptions::new().create(true).append(true).open(&self.path)?;
        let least = if least > 0 { format!(" {least}") } else { String::new() };
        // A full disk may have torn the last line.
        let torn = fs::read(&self.path)?.last().is_some_and(|last| *last != b'\n');
        file.write_all(format!("{}{node}{least}\n", if torn { "\n" } else { "" }).as_bytes())?;
        file.sync_all()?;
        wal::sync_directories(data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_test_support::TempDir;

    /// The incarnation grows even if a node loses its data directory twice in a minute, with many starts in between.
    #[test]
    fn incarnation_grows_after_each_loss() {
        let data = TempDir::new("nodes");
        let nodes = || Nodes::of(&data).expect("readable");
        nodes().add("store.1", 0).expect("written");
        let first = nodes().later("store.1");
        nodes().add("store.1", first).expect("written");
        nodes().add("store.10", first + 5 * STARTS).expect("written");
        assert!(nodes().has("store.10") && !nodes().has("store"));
        assert_eq!(nodes().later("store.1"), first + STARTS);
    }
}
