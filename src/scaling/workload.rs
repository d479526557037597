//! The files of a measurement by `bench` or `scale`: its workload, and a directory for its nodes' data.

use crate::exit::{Result, usage};
use anabranch_lang::ir::{Protocol, RelationKind};
use anabranch_measure::WorkloadFile;
use std::path::{Path, PathBuf};

/// Reads a workload file, and checks its names against the protocol.
pub fn read_workload(path: &Path, protocol: &Protocol) -> Result<WorkloadFile> {
    let roles: Vec<&str> =
        protocol.roles.iter().filter(|role| role.part_of.is_none()).map(|role| &*role.name).collect();
    let requests =
        protocol.relations.iter().filter(|relation| matches!(relation.kind, RelationKind::Request(_)));
    let requests: Vec<_> =
        requests.map(|r| (&*r.name, r.columns[1..].iter().map(|c| &*c.name).collect())).collect();
    let file = WorkloadFile::parse(&anabranch::core::saved::normalize(&crate::deployment::read(path)?));
    let file = file.and_then(|file| file.check_names(&roles, &requests).map(|()| file));
    file.map_err(|error| usage(format!("{}:{error}", path.display())))
}

/// A directory that is removed when this is dropped.
pub struct Scratch(PathBuf);

impl Scratch {
    /// Removes any leftovers of an interrupted run at `path`.
    pub fn new(path: PathBuf) -> Scratch {
        let _ = std::fs::remove_dir_all(&path);
        Scratch(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
