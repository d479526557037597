//! Delivers the rows of `durable event` relations to the application that hosts a node.
//!
//! Delivery is at least once, and in tick order. A row is delivered when its WAL record is durable. After a crash, the
//! rows of all records since the last snapshot are delivered again. Once an observer returns, it is responsible for the
//! rows, and the node may forget them.

use crate::wal::{open_lines, sync_directories, unwritten};
use anabranch_core::data::Schema;
use anabranch_core::node::{Batch, NodePosition, Protocol};
use anabranch_core::value::Value;
use anabranch_core::wire::{Reader, WireError};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// One row of a durable event.
#[derive(Clone, Debug)]
pub struct DurableEvent<'a> {
    /// The node that emitted it.
    pub position: NodePosition,
    /// The event's name.
    pub name: &'a str,
    /// The encoded columns, concatenated.
    pub columns: &'a [u8],
    /// The schema of the columns.
    pub schema: &'a Schema,
}

impl DurableEvent<'_> {
    /// The columns as a tuple.
    pub fn decode(&self) -> Result<Value, WireError> {
        self.schema.decode(&mut Reader::new(self.columns))
    }
}

/// Receives durable events. An observer runs on the node's thread, and blocks the node until it returns. An error stops
/// the node.
pub trait Observer: Send {
    /// Receives one row.
    fn on_event(&mut self, row: &DurableEvent<'_>) -> io::Result<()>;
    /// Called at the end of a round. When it returns, the node may forget all rows delivered so far.
    fn settle(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<F: FnMut(&DurableEvent<'_>) + Send> Observer for F {
    fn on_event(&mut self, row: &DurableEvent<'_>) -> io::Result<()> {
        self(row);
        Ok(())
    }
}

/// An observer with what is needed to name and decode rows.
pub(crate) struct Subscription {
    observer: Box<dyn Observer>,
    position: NodePosition,
    events: BTreeMap<u64, (&'static str, Schema)>,
}

impl Subscription {
    pub fn new(protocol: &dyn Protocol, position: NodePosition, observer: Box<dyn Observer>) -> Subscription {
        let of_role = protocol.events.iter().filter(|event| event.role == position.role);
        let events = of_role.map(|event| {
            let columns = event.columns.clone().into_iter().map(|(_, schema)| schema).collect();
            (u64::from(event.tag), (event.name, Schema::Tuple(columns)))
        });
        Subscription { observer, position, events: events.collect() }
    }

    pub fn deliver_events(&mut self, batch: &Batch) -> io::Result<()> {
        let mut start = 0;
        for &end in &batch.ends {
            let mut row = Reader::new(&batch.bytes[start..end as usize]);
            start = end as usize;
            let tag = row.varint().map_err(|error| io::Error::other(error.to_string()))?;
            let (name, schema) = self.events.get(&tag).expect("a node tells only events of its role");
            self.observer.on_event(&DurableEvent {
                position: self.position,
                name,
                columns: row.rest(),
                schema,
            })?;
        }
        self.observer.settle()
    }
}

/// Appends rows to a file as text, one per line: `applied(#0.100000001, b"payload")`.
pub(crate) struct EventFile {
    path: PathBuf,
    file: Arc<File>,
    roles: Vec<&'static str>,
    lines: String,
}

impl EventFile {
    pub fn open(path: &Path, protocol: &dyn Protocol) -> io::Result<EventFile> {
        let file = Arc::new(open_lines(path).map_err(unwritten(path))?);
        sync_directories(path).map_err(unwritten(path))?;
        Ok(EventFile { path: path.to_owned(), file, roles: protocol.roles.to_vec(), lines: String::new() })
    }

    /// The file to fsync before the node forgets rows. `None` for a pipe, which cannot be fsynced.
    pub fn unsynced(&self) -> Option<Arc<File>> {
        self.file.metadata().is_ok_and(|it| it.is_file()).then(|| self.file.clone())
    }
}

impl Observer for EventFile {
    fn on_event(&mut self, row: &DurableEvent<'_>) -> io::Result<()> {
        let value = row.decode().map_err(|error| io::Error::other(error.to_string()))?;
        self.lines.push_str(row.name);
        self.lines.push_str(&row.schema.print(&value, &self.roles));
        self.lines.push('\n');
        Ok(())
    }
    fn settle(&mut self) -> io::Result<()> {
        if !self.lines.is_empty() {
            self.file.write_all(self.lines.as_bytes()).map_err(unwritten(&self.path))?;
            self.lines.clear();
        }
        Ok(())
    }
}
