//! CPU affinity on systems other than Linux, where a process cannot be pinned to a core.

use std::io::Result;

/// A division of the machine's cores. There is none on this system.
#[derive(Clone, Debug)]
pub enum Cores {}

impl Cores {
    /// Always `None`.
    pub fn divided() -> Result<Option<Cores>> {
        Ok(None)
    }

    /// Gives a core to one process, and the other cores to the rest.
    pub fn alone(&self, _one: u32, _rest: &[u32]) -> Result<()> {
        match *self {}
    }

    /// Lets processes run on any core again.
    pub fn together(&self, _all: &[u32]) -> Result<()> {
        match *self {}
    }
}
