//! The environment of a host or a client, with buffers for sockets.

use crate::wal::Wal;
use anabranch::core::host::{Environment, Sock};
use anabranch::core::node::{Batch, Node};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, IoSlice, Read};
use std::rc::Rc;

/// The connections of a node or client that have something to read.
pub type Readable = Rc<RefCell<Vec<usize>>>;

/// One direction of a connection.
#[derive(Default)]
struct Buffer {
    bytes: VecDeque<u8>,
    reader: Option<(Readable, usize)>,
}

#[derive(Default)]
pub struct Pipe {
    incoming: Rc<RefCell<Buffer>>,
    outgoing: Rc<RefCell<Buffer>>,
}

impl Pipe {
    fn other_end(&self) -> Pipe {
        Pipe { incoming: self.outgoing.clone(), outgoing: self.incoming.clone() }
    }

    pub fn registered(self, readable: &Readable, link: usize) -> Pipe {
        self.incoming.borrow_mut().reader = Some((readable.clone(), link));
        readable.borrow_mut().push(link);
        self
    }
}

impl Sock for Pipe {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = &mut self.incoming.borrow_mut().bytes;
        // A short read must mean that the socket is empty.
        if bytes.make_contiguous().is_empty() {
            Err(io::ErrorKind::WouldBlock.into())
        } else {
            bytes.read(into)
        }
    }
    fn write(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut buffer = self.outgoing.borrow_mut();
        buffer.reader.iter().for_each(|(readable, link)| readable.borrow_mut().push(*link));
        io::Write::write_vectored(&mut buffer.bytes, from)
    }
    fn connected(&mut self) -> io::Result<bool> {
        Ok(true)
    }
}

#[derive(Default)]
pub struct World {
    pub readable: Readable,
    pub dialled: Vec<(u32, Pipe)>,
    pub wal: Option<Wal>,
}

impl World {
    /// The next connection that has something to read.
    pub fn next_readable(&self) -> Option<usize> {
        self.readable.borrow_mut().pop()
    }
}

impl Environment for World {
    type Sock = Pipe;
    type Error = io::Error;

    fn dial(&mut self, node: u32, link: usize) -> io::Result<Pipe> {
        let pipe = Pipe::default().registered(&self.readable, link);
        self.dialled.push((node, pipe.other_end()));
        Ok(pipe)
    }
    fn is_volatile(&self) -> bool {
        self.wal.is_none()
    }
    fn append(&mut self, record: &mut Vec<u8>) -> u64 {
        self.wal.as_mut().map_or(0, |wal| wal.append(record))
    }
    fn sync(&mut self) {
        self.wal.iter_mut().for_each(Wal::sync);
    }
    fn durable(&mut self) -> io::Result<u64> {
        self.wal.as_mut().map_or(Ok(0), Wal::stable)
    }
    fn unsynced_bytes(&self) -> usize {
        self.wal.as_ref().map_or(0, Wal::unsynced_bytes)
    }
    fn wants_snapshot(&self, _: u64) -> bool {
        self.wal.as_ref().is_some_and(Wal::wants_snapshot)
    }
    fn snapshot(&mut self, node: &dyn Node, record: u64) {
        self.wal.iter_mut().for_each(|wal| wal.snapshot(node, record));
    }
    fn has_subscriber(&self) -> bool {
        false
    }
    fn deliver_events(&mut self, _: &Batch) -> io::Result<()> {
        Ok(())
    }
    fn call(&mut self, _: &Batch) {}
}
