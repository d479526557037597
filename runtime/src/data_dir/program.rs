//! The file `program` of a data directory: what a rescale must know of the program that wrote it, beyond its catalog.
//!
//! A program without parts, shards and totals has no such file.

use crate::wal::write_note;
use anabranch_core::disk::{Disk, DiskError, DiskErrorKind};
use anabranch_core::node::Protocol;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub(crate) const PROGRAM: &str = "program";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Program {
    /// For each part, the role that it was split from.
    pub wholes: BTreeMap<String, String>,
    pub is_sharded: bool,
    /// The totals of the node's role, each with the function that combines its partial results.
    pub totals: BTreeMap<String, String>,
}

impl Program {
    pub fn of(protocol: &dyn Protocol, role: u16) -> Program {
        let names = protocol.roles;
        let parts = names.iter().zip(protocol.role_infos);
        let wholes = parts
            .filter_map(|(part, info)| Some((part.to_string(), names[usize::from(info.whole?)].to_string())));
        let totals = protocol.totals.iter().filter(|total| total.role == role);
        Program {
            wholes: wholes.collect(),
            is_sharded: protocol.is_sharded,
            totals: totals.map(|total| (total.name.to_string(), total.function.to_string())).collect(),
        }
    }

    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("plain data")
    }

    pub fn parse(text: Option<&str>) -> Result<Program, DiskError> {
        let damaged = |error: serde_json::Error| DiskError {
            op: "read",
            name: PROGRAM.into(),
            kind: DiskErrorKind::Other(format!("{error}; a start of the node writes it again")),
        };
        text.map_or(Ok(Program::default()), |text| serde_json::from_str(text).map_err(damaged))
    }

    pub fn write(&self, disk: &mut Box<dyn Disk>) -> Result<(), DiskError> {
        write_note(disk, PROGRAM, &self.text())
    }
}
