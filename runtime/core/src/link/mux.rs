//! Multiplexes the connections of many nodes over one connection between two workers.
//!
//! A [`Channel`] behaves like a TCP connection, so handshakes, TLS and sessions run inside it unchanged. A frame is a
//! channel's number (4 bytes), a kind (1 byte) and a value (3 bytes), followed by the payload if it has one.
//!
//! **Invariant.** No channel delays another for long:
//! - A sender has at most [`WINDOW`] bytes that the receiving node has not read. So the shared connection is always
//!   read, even while a node applies backpressure or is busy.
//! - Each channel adds at most [`TURN`] bytes to the output before all of that has been written.

use super::hello::{Dialler, Refusal};
use crate::host::{Fill, Sock};
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

const HEADER: usize = 8;
/// A channel's flow control window. Like TCP's, it takes memory only while the receiver is behind.
const WINDOW: usize = 4 << 20;
const TURN: usize = 256 << 10;
/// An empty buffer keeps at most this capacity.
const KEPT: usize = 2 * TURN;
/// The output shrinks only after every this many writes. A busy one would grow again at once, which copies it twice.
const SHRINK_EVERY: u64 = 64;

/// The value is the node that the channel leads to.
const OPEN: u8 = 1;
/// The value is the length of the payload.
const DATA: u8 = 2;
/// The value is the number of bytes that the receiver has read.
const CREDIT: u8 = 3;
const CLOSE: u8 = 4;

/// The other side has sent bytes that are no frames, or has ignored the window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the other side is not a worker: give all hosts the same deployment file, with its `workers`")]
pub struct Malformed;

/// Identifies a channel in events: its node, and that node's number for the connection.
pub type Owner = (u32, usize);

/// What the worker must act on.
#[derive(Debug)]
pub enum Event {
    /// The other side has opened a channel to this node. Dropping the channel refuses it.
    Opened(u32, Channel),
    /// A channel may have input, or accept output again.
    Ready(Owner),
}

#[derive(Debug)]
struct ChannelState {
    owner: Option<Owner>,
    input: VecDeque<u8>,
    /// The bytes that may still be sent.
    credit: usize,
    /// The bytes that were read, and not yet credited to the other side.
    consumed: usize,
    /// The bytes that it has written during the output's current generation.
    written: (u64, usize),
    has_received: bool,
    is_closed: bool,
    is_queued: bool,
}

#[derive(Debug, Default)]
struct State {
    channels: FxHashMap<u32, ChannelState>,
    /// The dialling side uses even numbers, and the other side odd ones.
    next: u32,
    /// The header that is arriving, or the channel and the remaining length of a payload.
    header: Vec<u8>,
    payload: Option<(u32, usize)>,
    output: Vec<u8>,
    sent: usize,
    /// How often the output has been written completely.
    generation: u64,
    opened: Vec<(u32, u32)>,
    ready: Vec<u32>,
    /// The channels that have used up their turn.
    waiting: Vec<u32>,
    is_broken: bool,
    authenticated: Option<u32>,
    other_end: Option<SocketAddr>,
}

impl State {
    fn push(&mut self, channel: u32, kind: u8, value: usize) {
        let header = u64::from(channel) | u64::from(kind) << 32 | (value as u64) << 40;
        self.output.extend_from_slice(&header.to_le_bytes());
    }

    fn insert(&mut self, number: u32) {
        let state = ChannelState {
            owner: None,
            input: VecDeque::new(),
            credit: WINDOW,
            consumed: 0,
            written: (0, 0),
            has_received: false,
            is_closed: self.is_broken,
            is_queued: false,
        };
        self.channels.insert(number, state);
    }

    /// Changes a channel and reports it as ready, unless this side has closed it.
    fn update<T>(&mut self, number: u32, change: impl FnOnce(&mut ChannelState) -> T) -> Option<T> {
        let channel = self.channels.get_mut(&number)?;
        if !std::mem::replace(&mut channel.is_queued, true) {
            self.ready.push(number);
        }
        Some(change(channel))
    }

    fn on_header(&mut self, header: u64) -> Result<(), Malformed> {
        let (number, kind, value) = (header as u32, (header >> 32) as u8, (header >> 40) as usize);
        match kind {
            OPEN if number % 2 != self.next % 2 && !self.channels.contains_key(&number) => {
                self.insert(number);
                self.opened.push((value as u32, number));
            }
            DATA if value > 0 => self.payload = Some((number, value)),
            CREDIT => _ = self.update(number, |channel| channel.credit = WINDOW.min(channel.credit + value)),
            CLOSE => _ = self.update(number, |channel| channel.is_closed = true),
            _ => return Err(Malformed),
        }
        Ok(())
    }
}

/// One end of a shared connection. Clones are handles to the same end.
#[derive(Clone, Debug)]
pub struct Mux(Arc<Mutex<State>>);

impl Mux {
    /// Exactly one end must be the dialler. `other_end` is for log output.
    pub fn new(is_dialler: bool, other_end: Option<SocketAddr>) -> Mux {
        Mux(Arc::new(Mutex::new(State { next: u32::from(!is_dialler), other_end, ..State::default() })))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a channel to the node `to` at the other end. It can be written at once.
    pub fn open(&self, to: u32, owner: Owner) -> Channel {
        let mut state = self.lock();
        let number = state.next;
        state.next = number.wrapping_add(2);
        state.insert(number);
        state.push(number, OPEN, to as usize);
        state.update(number, |channel| channel.owner = Some(owner));
        Channel { mux: self.clone(), number }
    }

    /// Takes bytes from the connection, in pieces of any size. After an error, the connection must be closed.
    pub fn receive(&self, mut bytes: &[u8]) -> Result<(), Malformed> {
        let state = &mut *self.lock();
        while !bytes.is_empty() {
            if let Some((number, length)) = state.payload {
                let piece = bytes.split_off(..length.min(bytes.len())).unwrap_or_default();
                state.payload = (piece.len() < length).then(|| (number, length - piece.len()));
                let unacknowledged = state.update(number, |channel| {
                    channel.input.extend(piece);
                    channel.has_received = true;
                    channel.input.len() + channel.consumed
                });
                if unacknowledged > Some(WINDOW) {
                    return Err(Malformed);
                }
                continue;
            }
            let missing = (HEADER - state.header.len()).min(bytes.len());
            state.header.extend_from_slice(bytes.split_off(..missing).unwrap_or_default());
            if let Ok(header) = <[u8; HEADER]>::try_from(&state.header[..]) {
                state.header.clear();
                state.on_header(u64::from_le_bytes(header))?;
            }
        }
        Ok(())
    }

    /// Passes the pending output, if there is any, to `write`, which returns how much it has taken. Returns whether
    /// nothing is left.
    pub fn send<E>(&self, write: impl FnOnce(&[u8]) -> Result<usize, E>) -> Result<bool, E> {
        let state = &mut *self.lock();
        if state.output.is_empty() {
            return Ok(true);
        }
        state.sent += write(&state.output[state.sent..])?;
        if state.sent < state.output.len() {
            return Ok(false);
        }
        state.output.clear();
        if state.generation.is_multiple_of(SHRINK_EVERY) {
            state.output.shrink_to(KEPT);
        }
        (state.sent, state.generation) = (0, state.generation + 1);
        while let Some(number) = state.waiting.pop() {
            state.update(number, |_| ());
        }
        Ok(true)
    }

    /// Appends the events since the last call.
    pub fn events(&self, events: &mut Vec<Event>) {
        let state = &mut *self.lock();
        let opened = state.opened.drain(..);
        events.extend(opened.map(|(to, number)| Event::Opened(to, Channel { mux: self.clone(), number })));
        for number in state.ready.drain(..) {
            let Some(channel) = state.channels.get_mut(&number) else { continue };
            channel.is_queued = false;
            events.extend(channel.owner.map(Event::Ready));
        }
    }

    /// Reports that the connection has ended. All channels end after the input that has arrived.
    pub fn close(&self) {
        let state = &mut *self.lock();
        state.is_broken = true;
        let mut numbers = Vec::from_iter(state.channels.keys().copied());
        numbers.sort_unstable();
        for number in numbers {
            state.update(number, |channel| channel.is_closed = true);
        }
    }

    /// The number of channels that this side has not closed.
    pub fn channels(&self) -> usize {
        self.lock().channels.len()
    }

    /// Whether the connection must be replaced, because its channel numbers are nearly used up.
    pub fn is_exhausted(&self) -> bool {
        self.lock().next > u32::MAX / 2
    }

    /// The last node at the other end that has passed a handshake on a channel that it opened.
    pub fn authenticated(&self) -> Option<u32> {
        self.lock().authenticated
    }
}

/// A connection between two nodes, inside a shared one. Dropping it closes it, after what was written.
#[derive(Debug)]
pub struct Channel {
    mux: Mux,
    number: u32,
}

impl Channel {
    /// Accepts a channel that the other side has opened. It is reported as ready.
    pub fn accept(&self, owner: Owner) {
        self.mux.lock().update(self.number, |channel| channel.owner = Some(owner));
    }

    /// Removes up to `room` bytes of input, and passes them to `copy` as two slices.
    fn take_input(&self, room: usize, copy: impl FnOnce(&[u8], &[u8])) -> io::Result<usize> {
        let state = &mut *self.mux.lock();
        let channel = state.channels.get_mut(&self.number).expect("only a drop removes a channel");
        if channel.input.is_empty() {
            return match (channel.is_closed, channel.has_received) {
                (false, _) => Err(ErrorKind::WouldBlock.into()),
                (true, false) => Err(ErrorKind::ConnectionRefused.into()),
                (true, true) => Ok(0),
            };
        }
        let (count, (front, back)) = (room.min(channel.input.len()), channel.input.as_slices());
        let front = &front[..count.min(front.len())];
        copy(front, &back[..count - front.len()]);
        channel.input.drain(..count);
        channel.consumed += count;
        if channel.input.is_empty() {
            channel.input.shrink_to(KEPT);
        }
        if channel.is_closed {
            // A short read ends a node's reading, so it needs another event to find the end.
            state.update(self.number, |_| ());
        } else if channel.consumed >= WINDOW / 4 {
            let consumed = std::mem::take(&mut channel.consumed);
            state.push(self.number, CREDIT, consumed);
        }
        Ok(count)
    }
}

impl Sock for Channel {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.take_input(into.len(), |front, back| {
            into[..front.len()].copy_from_slice(front);
            into[front.len()..][..back.len()].copy_from_slice(back);
        })
    }

    fn append(&mut self, to: &mut Vec<u8>) -> io::Result<Fill> {
        let room = to.capacity() - to.len();
        let count = self.take_input(room, |front, back| {
            to.extend_from_slice(front);
            to.extend_from_slice(back);
        })?;
        Ok(Fill::of(count, room))
    }

    fn write(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
        let state = &mut *self.mux.lock();
        let channel = state.channels.get_mut(&self.number).expect("only a drop removes a channel");
        let offered: usize = from.iter().map(|slice| slice.len()).sum();
        if channel.is_closed {
            // The node must still read what has arrived, such as the reason for a refusal.
            return Ok(offered);
        }
        let written = if channel.written.0 == state.generation { channel.written.1 } else { 0 };
        let count = offered.min(channel.credit).min(TURN - written);
        channel.credit -= count;
        channel.written = (state.generation, written + count);
        if count < offered && written + count == TURN && !state.waiting.contains(&self.number) {
            state.waiting.push(self.number);
        }
        if count == 0 {
            return Err(ErrorKind::WouldBlock.into());
        }
        state.push(self.number, DATA, count);
        let end = state.output.len() + count;
        for slice in from {
            state.output.extend_from_slice(&slice[..slice.len().min(end - state.output.len())]);
        }
        Ok(count)
    }

    fn connected(&mut self) -> io::Result<bool> {
        Ok(true)
    }

    /// The layer above has checked the identity. This only records it.
    fn permits(&self, who: Dialler) -> Result<(), Refusal> {
        if let Dialler::Node(node) = who {
            self.mux.lock().authenticated = Some(node);
        }
        Ok(())
    }

    fn other_end(&self) -> Option<SocketAddr> {
        self.mux.lock().other_end
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        let mut state = self.mux.lock();
        if state.channels.remove(&self.number).is_some_and(|channel| !channel.is_closed) {
            state.push(self.number, CLOSE, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Moves the output of one end to the other, in pieces of `step` bytes, and returns the events there.
    fn carry(from: &Mux, to: &Mux, step: usize) -> Vec<Event> {
        let piece =
            |bytes: &[u8]| to.receive(&bytes[..step.min(bytes.len())]).map(|()| step.min(bytes.len()));
        while !from.send(piece).unwrap() {}
        let mut events = Vec::new();
        to.events(&mut events);
        events
    }

    fn connect(a: &Mux, b: &Mux, node: u32) -> (Channel, Channel) {
        let near = a.open(node, (node, 0));
        let Event::Opened(to, far) = carry(a, b, 3).remove(0) else { panic!("it was not opened") };
        far.accept((to, 1));
        (near, far)
    }

    #[test]
    fn a_channel_that_is_not_read_blocks_only_itself() {
        let (a, b) = (Mux::new(true, None), Mux::new(false, None));
        let ((mut bulk, mut stalled), (mut beat, mut listening)) = (connect(&a, &b, 1), connect(&a, &b, 2));
        let (bytes, mut sent) = (Vec::from_iter((0..2 * WINDOW).map(|at| (at % 251) as u8)), 0);
        for _ in 0..2 * WINDOW / TURN {
            sent += bulk.write(&[IoSlice::new(&bytes[sent..])]).unwrap_or(0);
            assert_eq!(beat.write(&[IoSlice::new(b"be"), IoSlice::new(b"at")]).unwrap(), 4);
            carry(&a, &b, 70_001);
            assert_eq!(listening.read(&mut [0; 9]).unwrap(), 4);
        }
        assert_eq!(sent, WINDOW);
        a.events(&mut Vec::new());
        let mut received = vec![0; WINDOW];
        assert_eq!(stalled.read(&mut received).unwrap(), WINDOW);
        assert!(received == bytes[..WINDOW]);
        assert!(matches!(carry(&b, &a, 1)[..], [Event::Ready((1, 0))]));
        assert_eq!(bulk.write(&[IoSlice::new(&bytes[sent..])]).unwrap(), TURN);
    }

    #[test]
    fn input_that_wraps_around_its_buffer_is_read_in_order() {
        let (a, b) = (Mux::new(true, None), Mux::new(false, None));
        let (mut near, mut far) = connect(&a, &b, 1);
        let (bytes, mut received) = (Vec::from_iter((0..7000).map(|at| (at % 251) as u8)), Vec::new());
        for (turn, piece) in bytes.chunks(70).enumerate() {
            near.write(&[IoSlice::new(piece)]).unwrap();
            carry(&a, &b, 100);
            let mut into = vec![0; 67];
            if turn % 2 == 0 {
                assert_eq!(far.read(&mut into).unwrap(), 67);
            } else {
                into.clear();
                assert_eq!(far.append(&mut into).unwrap(), Fill::More);
            }
            received.extend(into);
        }
        received.reserve(1000);
        assert_eq!(far.append(&mut received).unwrap(), Fill::Drained);
        assert!(received == bytes);
    }

    #[test]
    fn a_channel_ends_after_its_input() {
        let (a, b) = (Mux::new(true, None), Mux::new(false, None));
        let (mut near, mut far) = connect(&a, &b, 1);
        far.write(&[IoSlice::new(b"why")]).unwrap();
        drop(far);
        carry(&b, &a, 1);
        assert_eq!(near.read(&mut [0; 9]).unwrap(), 3);
        assert!(matches!(carry(&b, &a, 1)[..], [Event::Ready((1, 0))]));
        assert_eq!(near.read(&mut [0; 9]).unwrap(), 0);
        let mut unanswered = a.open(2, (1, 1));
        a.close();
        assert_eq!(unanswered.read(&mut [0; 9]).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    }

    #[test]
    fn other_protocols_and_overruns_are_malformed() {
        assert_eq!(Mux::new(true, None).receive(b"GET / HTTP/1.1\r\n"), Err(Malformed));
        let (a, b) = (Mux::new(true, None), Mux::new(false, None));
        let _channels = connect(&a, &b, 1);
        b.receive(&[0, 0, 0, 0, DATA, 0xff, 0xff, 0xff]).unwrap();
        assert_eq!(b.receive(&vec![0; WINDOW + 1]), Err(Malformed));
    }
}
