//! The current membership: the deployment file, merged with the changes that this machine's nodes have learned since.
//!
//! Each node stores its view of the [directory](anabranch_core::link::directory) as `NODE.directory` in `data_dir`.
//! After a restart it can then find peers that have moved, and reject those that have left. The file identifies nodes
//! by name, because their numbers change when the deployment grows.

use super::{Deployment, Durability, NodeRef};
use crate::wal::{summed, unsummed, write_atomically};
use anabranch_core::link::directory::Directory;
use anabranch_core::node::NodeIndex;
use anabranch_core::replica::{Slots, letter};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

impl Deployment {
    /// Whether `node`'s member slot starts empty. Such a node joins with `anabranch member add`.
    pub fn is_spare(&self, node: NodeIndex) -> bool {
        // This is asked for every node at each start, so the common case builds no layout.
        self.roles.iter().any(|role| role.spare > 0)
            && self.layout().position(node).is_some_and(|position| {
                let role = &self.roles[usize::from(position.role)];
                position.instance >= role.instances.saturating_sub(role.spare)
            })
    }

    /// The current members, as far as this machine knows. Initially these are all nodes that are not spare.
    pub fn present_nodes(&self) -> Vec<NodeIndex> {
        // The nodes that own an unreadable file report the error.
        let known = self.directory().ok();
        let absent =
            |node: NodeIndex| known.as_ref().map_or(self.is_spare(node), |known| known.is_absent(node.0));
        self.nodes().into_iter().filter(|&node| !absent(node)).collect()
    }

    /// This machine's view of the membership [directory](anabranch_core::link::directory). Fails if `data_dir`
    /// cannot be read.
    pub fn directory(&self) -> io::Result<Directory> {
        let spares = (0..self.layout().nodes()).filter(|&node| self.is_spare(NodeIndex(node)));
        let mut known = Directory::without(spares);
        if self.durability == Durability::Off {
            return Ok(known);
        }
        let files = match fs::read_dir(&self.data_dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(known),
            files => files?,
        };
        for file in files {
            let path = file?.path();
            let is_ours = |group: &String| {
                path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(group.as_bytes()))
            };
            if path.extension() != Some(OsStr::new("directory")) || !self.group.as_ref().is_none_or(is_ours) {
                continue;
            }
            match self.read_directory(&path) {
                Ok(heard) => _ = known.merge(&heard),
                // All nodes and clients of a machine read this file, so damage must not stop them. Peers resend its
                // contents.
                Err(why) => tracing::warn!("{} is ignored, and may be deleted: {why}", path.display()),
            }
        }
        Ok(known)
    }

    /// Updates the addresses of the nodes that have moved according to `directory`, and the member slots of replicas.
    /// A replica keeps the address that it has in this deployment.
    pub fn follow(&mut self, directory: &Directory) {
        let mut located = if directory.is_empty() { return } else { self.located() };
        let nodes = BTreeSet::from_iter(located.keys().map(|node| (node.logical(), node.slot().is_some())));
        for (node, entry) in directory.iter().map(|(node, entry)| (NodeIndex(node), entry)) {
            match (node.slot(), entry.address) {
                _ if !nodes.contains(&(node.logical(), node.slot().is_some())) => {}
                (None, Some(address)) => _ = located.insert(node, address),
                (Some(_), Some(address)) => _ = located.entry(node).or_insert(address),
                (Some(_), None) if !directory.replicas(node, Slots::default()).is_empty() => {
                    _ = located.remove(&node)
                }
                (_, None) => {}
            }
        }
        if !located.is_empty() {
            self.set_located(&located);
        }
    }

    /// Resets the recorded addresses of nodes that joined or moved on loopback to this deployment's addresses. No node
    /// may be running.
    pub fn undo_moves(&self) -> io::Result<()> {
        let mut directory = self.directory()?;
        for (NodeIndex(node), address) in self.located() {
            if directory.address(node).is_some_and(|old| old.ip().is_loopback())
                && let Some(file) = self
                    .layout()
                    .position(NodeIndex(node))
                    .and_then(|position| self.directory_file(position, self.node_names().into()))
            {
                directory.readdress(node, address);
                file.keep(&directory)?;
            }
        }
        Ok(())
    }

    fn read_directory(&self, path: &Path) -> io::Result<Directory> {
        let text = fs::read_to_string(path)?;
        // Older files have no checksum.
        if text.starts_with('#') && unsummed(&text).is_none() {
            return Err(io::Error::other("it is damaged"));
        }
        let numbered = text.lines().filter_map(|line| {
            let (name, rest) = line.split_once(' ').unwrap_or((line, ""));
            Some(format!("{} {rest}\n", self.find(name)?.0))
        });
        numbered.collect::<String>().parse().map_err(io::Error::other)
    }

    /// The file in which a node stores its view of the membership, unless durability is off.
    pub(crate) fn directory_file(&self, node: impl NodeRef, names: Arc<[String]>) -> Option<DirectoryFile> {
        let name = self.node_name(node);
        // A replica's standby has the file without this suffix.
        let suffix = if self.find_node(&name).is_some() { "" } else { ".primary" };
        let path = self.data_dir.join(format!("{name}{suffix}.directory"));
        (self.durability != Durability::Off).then_some(DirectoryFile { path, names })
    }

    /// The names of all nodes, by number.
    pub(crate) fn node_names(&self) -> Vec<String> {
        (0..self.layout().nodes()).map(|node| self.node_name(NodeIndex(node))).collect()
    }
}

/// A node's `NODE.directory` file.
pub(crate) struct DirectoryFile {
    path: PathBuf,
    /// All node names, by node number.
    names: Arc<[String]>,
}

impl DirectoryFile {
    /// Writes the file atomically and durably.
    pub fn keep(&self, directory: &Directory) -> io::Result<()> {
        self.write(directory).map_err(crate::wal::unwritten(&self.path))
    }

    fn write(&self, directory: &Directory) -> io::Result<()> {
        let mut text = String::new();
        for line in directory.changes().to_string().lines() {
            let (number, rest) = line.split_once(' ').expect("an entry has several words");
            let node = NodeIndex(number.parse().expect("an entry begins with a number"));
            let letter = String::from_iter(node.slot().map(letter));
            text += &format!("{}{letter} {rest}\n", self.names[node.logical().0 as usize]);
        }
        write_atomically(&self.path, &summed(&text))
    }
}

/// Updates `addresses`, which is indexed by node number, from `directory`.
pub(crate) fn move_to(directory: &Directory, addresses: &mut [SocketAddr]) {
    for (node, address) in addresses.iter_mut().enumerate() {
        *address = directory.address(node as u32).unwrap_or(*address);
    }
}
