//! Connections that behave like TCP: a partition delays their bytes, and only closing loses any.

use anabranch::core::{host::Sock, node::NodeIndex};
use anabranch_verifier::random::Rng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind, IoSlice};
use std::{cell::RefCell, rc::Rc};

/// One direction of a connection. `link` is its number at the reader.
#[derive(Default)]
pub struct Pipe {
    pub link: usize,
    in_flight: VecDeque<u8>,
    arrived: VecDeque<u8>,
    is_closed: bool,
    has_ended: bool,
}

/// Its input and its output.
pub struct Socket(pub Rc<RefCell<Pipe>>, Rc<RefCell<Pipe>>);

impl Sock for Socket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let pipe = &mut *self.0.borrow_mut();
        let waits = pipe.arrived.is_empty() && !pipe.has_ended;
        if waits { Err(ErrorKind::WouldBlock.into()) } else { io::Read::read(&mut pipe.arrived, into) }
    }
    fn write(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
        io::Write::write_vectored(&mut self.1.borrow_mut().in_flight, from)
    }
    fn connected(&mut self) -> io::Result<bool> {
        Ok(true)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.1.borrow_mut().is_closed = true;
    }
}

#[derive(Default)]
pub struct Net {
    /// With their writers and readers.
    pipes: Vec<(NodeIndex, NodeIndex, Rc<RefCell<Pipe>>)>,
    pub unaccepted: Vec<(NodeIndex, Socket)>,
    /// By sending and receiving machine: until when nothing passes.
    pub cuts: BTreeMap<(NodeIndex, NodeIndex), u64>,
    pub ready: BTreeMap<NodeIndex, BTreeSet<usize>>,
}

impl Net {
    pub fn dial(&mut self, own: NodeIndex, link: usize, peer: NodeIndex) -> Socket {
        let [input, output] = [link, 0].map(|link| Rc::new(RefCell::new(Pipe { link, ..Pipe::default() })));
        self.pipes.extend([(peer, own, input.clone()), (own, peer, output.clone())]);
        self.unaccepted.push((peer, Socket(output.clone(), input.clone())));
        self.ready.entry(own).or_default().insert(link);
        Socket(input, output)
    }

    pub fn carry(&mut self, rng: &mut Rng, now_ms: u64) {
        self.pipes.retain(|(.., pipe)| Rc::strong_count(pipe) > 1);
        for (from, to, pipe) in &self.pipes {
            let passes = || self.cuts.get(&(from.whole(), to.whole())).is_none_or(|&until| now_ms >= until);
            let pipe = &mut *pipe.borrow_mut();
            if (!pipe.in_flight.is_empty() || pipe.is_closed) && passes() && rng.percent(70) {
                pipe.arrived.append(&mut pipe.in_flight);
                pipe.has_ended = pipe.is_closed;
            }
            if !pipe.arrived.is_empty() || pipe.has_ended {
                self.ready.entry(*to).or_default().insert(pipe.link);
            }
        }
    }
}
