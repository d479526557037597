//! Which nodes there are now: what the deployment file says, and what nodes of this machine have heard since.
//!
//! A node keeps what it knows of the [directory](anabranch_core::session::directory) in a file `NODE.directory` of the data
//! folder, so that after a restart it finds those that have moved meanwhile, and lets nobody in who has left. Nodes stand there
//! by name: their numbers are others when the deployment has grown.

use super::{Deployment, Durability};
use crate::storage::{summed, unsummed, write_whole};
use anabranch_core::node::{NodeIndex, Seat};
use anabranch_core::session::directory::Directory;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

impl Deployment {
    /// Whether the deployment begins without this node: it joins later (`anabranch member add`).
    pub fn is_spare(&self, node: NodeIndex) -> bool {
        self.layout().seat(node).is_some_and(|seat| {
            let role = &self.roles[usize::from(seat.role)];
            seat.instance >= role.instances.saturating_sub(role.spare)
        })
    }

    /// The nodes that there are, as far as this machine knows: at first those that are not spare.
    pub fn present_nodes(&self) -> Vec<NodeIndex> {
        // What cannot be read is told by the nodes that keep it.
        let known = self.directory().ok();
        let absent =
            |node: NodeIndex| known.as_ref().map_or(self.is_spare(node), |known| known.is_absent(node.0));
        (0..self.layout().nodes()).map(NodeIndex).filter(|&node| !absent(node)).collect()
    }

    /// What is known on this machine of the [directory](anabranch_core::session::directory). Fails if the data folder cannot be
    /// read.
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
            if path.extension() != Some(OsStr::new("directory")) {
                continue;
            }
            match self.read_directory(&path) {
                Ok(heard) => _ = known.merge(&heard),
                // All nodes and clients of a machine read it: damage must not stop them, and others say again what it said.
                Err(why) => tracing::warn!("{} is ignored, and may be deleted: {why}", path.display()),
            }
        }
        Ok(known)
    }

    /// Takes over where nodes have moved.
    pub fn follow(&mut self, directory: &Directory) {
        if let Some(mut addresses) = self.addresses() {
            move_to(directory, &mut addresses);
            self.set_addresses(&addresses);
        }
    }

    /// Notes in the data folder that nodes which have joined or moved on this machine are at the addresses of this deployment. None may run.
    pub fn undo_moves(&self) -> io::Result<()> {
        let mut directory = self.directory()?;
        for (node, address) in (0..).zip(self.addresses().unwrap_or_default()) {
            if directory.address(node).is_some_and(|old| old.ip().is_loopback())
                && let Some(file) =
                    self.layout().seat(NodeIndex(node)).and_then(|seat| self.directory_file(seat))
            {
                directory.readdress(node, address);
                file.keep(&directory)?;
            }
        }
        Ok(())
    }

    fn read_directory(&self, path: &Path) -> io::Result<Directory> {
        let text = fs::read_to_string(path)?;
        // Earlier versions wrote no sum.
        if text.starts_with('#') && unsummed(&text).is_none() {
            return Err(io::Error::other("it is damaged"));
        }
        let numbered = text.lines().filter_map(|line| {
            let (name, rest) = line.split_once(' ').unwrap_or((line, ""));
            let seat = self.find_seat(name)?;
            Some(format!("{} {rest}\n", self.layout().index(seat).0))
        });
        numbered.collect::<String>().parse().map_err(io::Error::other)
    }

    /// Where a node keeps what it knows of it, if it keeps anything.
    pub(crate) fn directory_file(&self, seat: Seat) -> Option<DirectoryFile> {
        let path = self.data_dir.join(format!("{}.directory", self.seat_name(seat)));
        (self.durability != Durability::Off).then(|| DirectoryFile { path, names: self.node_names() })
    }

    /// The names of all nodes, by number.
    pub(crate) fn node_names(&self) -> Vec<String> {
        (0..self.layout().nodes()).map(|node| self.node_name(NodeIndex(node))).collect()
    }
}

/// A node's file.
pub(crate) struct DirectoryFile {
    path: PathBuf,
    /// Of all nodes, by number.
    names: Vec<String>,
}

impl DirectoryFile {
    /// Writes it, durably when this returns. Readers see the old one or the new one.
    pub fn keep(&self, directory: &Directory) -> io::Result<()> {
        self.write(directory).map_err(crate::storage::unwritten(&self.path))
    }

    fn write(&self, directory: &Directory) -> io::Result<()> {
        let mut text = String::new();
        for line in directory.changes().to_string().lines() {
            let (number, rest) = line.split_once(' ').expect("an entry has several words");
            let number: usize = number.parse().expect("an entry begins with a number");
            text += &format!("{} {rest}\n", self.names[number]);
        }
        write_whole(&self.path, &summed(&text))
    }
}

/// Puts nodes where the directory says that they are, in a list of addresses by number.
pub(crate) fn move_to(directory: &Directory, addresses: &mut [SocketAddr]) {
    for (node, address) in addresses.iter_mut().enumerate() {
        *address = directory.address(node as u32).unwrap_or(*address);
    }
}
