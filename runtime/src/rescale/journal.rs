//! The journal: how far a rescale has come in one `data_dir`, so that it can be completed or undone after a crash.

use super::error::{Result, storage_error};
use crate::wal::write_atomically;
use serde::{Deserialize, Serialize};
use std::io::ErrorKind;
use std::path::Path;

const FILE: &str = "rescaling.json";

/// The phases, in order. No host enters `Retiring` before all are `Imported`, and none enters `Released` before all are
/// `Switched`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Phase {
    /// No node can start.
    Frozen,
    /// The new data directories are staged.
    Imported,
    /// The old data directories are being moved aside.
    Retiring,
    /// The new data directories are being moved into place.
    Installing,
    /// The new data directories are in place.
    Switched,
    /// The new nodes can start.
    Released,
    /// All new nodes have been ready.
    Finished,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Journal {
    /// Identifies the old protocol, the new program and its layout.
    pub id: String,
    pub phase: Phase,
    /// The phases are being reversed.
    pub(crate) is_undoing: bool,
    /// The data directories to move aside.
    pub old: Vec<String>,
    /// Those of them that hold a node's state. The others were only in the way.
    pub whole: Vec<String>,
    /// The staged data directories.
    pub new: Vec<String>,
    /// Their incarnation. A higher one means that a node has started.
    pub incarnation: u64,
    /// The lines to append to the node list.
    pub listed: Vec<String>,
    /// The new membership directory.
    pub membership: String,
}

impl Journal {
    pub fn new(id: String) -> Journal {
        let (old, whole, new, listed, membership) = Default::default();
        Journal {
            id,
            phase: Phase::Frozen,
            is_undoing: false,
            old,
            whole,
            new,
            incarnation: 0,
            listed,
            membership,
        }
    }

    pub fn read(data_dir: &Path) -> Result<Option<Journal>> {
        let path = data_dir.join(FILE);
        match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => serde_json::from_slice(&read.map_err(storage_error(path.display()))?)
                .map_err(storage_error(path.display())),
        }
    }

    /// Durably enters a phase.
    pub fn enter(&mut self, phase: Phase, data_dir: &Path) -> Result<()> {
        self.phase = phase;
        let (path, text) = (data_dir.join(FILE), serde_json::to_string(self).expect("plain data"));
        write_atomically(&path, &text).map_err(storage_error(path.display()))
    }

    pub fn remove(data_dir: &Path) -> Result<()> {
        let removed = std::fs::remove_file(data_dir.join(FILE));
        removed.and_then(|()| super::directories::sync(data_dir)).map_err(storage_error(data_dir.display()))
    }
}
