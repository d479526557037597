//! Drives a state machine: applies each slot once and in order, and buffers commands that arrive early.

use crate::code::{PUT, log, pass_on};
use crate::data::{Bytes, Data};
use crate::machine::{Held, History, Image, Machine, NOT_IMPLEMENTED, PIECE};
use crate::node::partition_of;
use crate::wire::put_varint;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

/// How many slots, from the next one on, are buffered in a deque.
const WINDOW: u64 = 4096;

/// While a snapshot of this many bytes arrives, the state machine that it will replace is [spilled](Held::spill).
const LARGE: u64 = 4 << 20;

/// A state machine with its next slot and its buffered commands.
#[derive(Clone, Debug)]
pub struct Runner<M: Machine> {
    machine: Held<M>,
    next: u64,
    /// Buffered commands from slot `next` on, for at most [`WINDOW`] slots. Nearly all commands arrive only slightly
    /// out of order.
    window: VecDeque<Option<M::Command>>,
    /// Buffered commands beyond the window.
    early: BTreeMap<u64, M::Command>,
    incoming: Option<Box<Incoming<M>>>,
    recorder: Option<Box<Recorder>>,
}

impl<M: Machine> Default for Runner<M> {
    fn default() -> Runner<M> {
        let (machine, next, window, early, incoming, recorder) = Default::default();
        Runner { machine, next, window, early, incoming, recorder }
    }
}

/// A shard's number, and the number of shards.
type Shard = (u32, u32);

fn is_in(key: &Option<Bytes>, (shard, shards): Shard) -> bool {
    partition_of(key.route().into(), shards) == shard
}

/// Keeps the history of a replicated state machine.
#[derive(Clone, Debug)]
struct Recorder {
    history: History,
    shard: Shard,
    scratch: Vec<u8>,
}

impl Recorder {
    #[inline]
    fn record<M: Machine>(&mut self, command: &M::Command, output: &M::Output) {
        // After shards are cloned, replicas may still apply commands of other shards, to data that only some have.
        if self.shard.1 == 1 || is_in(&M::key(command), self.shard) {
            M::digest(command, output, &mut self.scratch);
        }
        self.history.push(&self.scratch);
        self.scratch.clear();
        self.scratch.shrink_to(1 << 20);
    }
}

/// A row of `kv.part`, which is one chunk of a snapshot: the next slot after the snapshot, its total length, the
/// chunk's offset, and the chunk.
pub type Part = (u64, u64, u64, Bytes);

/// A snapshot that is partly received.
#[derive(Clone, Debug, Default)]
struct Incoming<M> {
    next: u64,
    length: u64,
    machine: M,
    /// How many bytes the state machine has consumed. `rest` holds the received bytes after them.
    taken: usize,
    rest: Vec<u8>,
    /// How many bytes the last `load_some` left. The next call waits for twice as many, so that a long row is not
    /// parsed from its start many times.
    left: usize,
}

impl<M> Incoming<M> {
    fn have(&self) -> u64 {
        (self.taken + self.rest.len()) as u64
    }
}

/// Passes the contents of `out` to `put`, followed by `pieces` as one byte string of `length` bytes.
fn put_pieces(
    length: usize,
    pieces: impl Iterator<Item = Bytes>,
    out: &mut Vec<u8>,
    put: &mut dyn FnMut(&[u8]),
) {
    put_varint(length as u64, out);
    put(out);
    out.clear();
    let given: usize = pieces.inspect(|piece| put(piece)).map(|piece| piece.len()).sum();
    // Otherwise an unreadable snapshot would replace the WAL.
    assert_eq!(given, length, "the pieces of a machine's image have the length that it says, or has taken");
}

/// Why a command is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unfed {
    /// A different command is already buffered for the slot.
    Conflict,
    /// Only a later version of the state machine can execute the command. See [`Machine::knows`].
    Later,
}

impl<M: Machine> Runner<M> {
    /// The first slot not yet applied.
    pub fn next(&self) -> u64 {
        self.next
    }
    /// The machine.
    pub fn machine(&self) -> &M {
        self.machine.get()
    }
    /// Takes the machine.
    pub fn into_machine(self) -> M {
        self.machine.into_inner()
    }
    /// Starts to keep a history of the commands of this shard.
    pub fn record_history(&mut self, shard: Shard) {
        self.recorder =
            Some(Box::new(Recorder { history: History::new(self.next), shard, scratch: Vec::new() }));
    }
    /// The history, if one is kept.
    pub fn history(&self) -> Option<&History> {
        self.recorder.as_ref().map(|recorder| &recorder.history)
    }
    /// Removes the keys of other shards. Returns false if the state machine does not implement that.
    pub fn retain(&mut self, shard: Shard) -> bool {
        let is_implemented = std::cell::Cell::new(true);
        self.machine.get_mut().retain(|key| {
            is_implemented.set(is_implemented.get() && !std::ptr::eq(key, &NOT_IMPLEMENTED[..]));
            is_in(&Some(Bytes::copy_from_slice(key)), shard)
        });
        is_implemented.get()
    }
    /// Buffers a command for `slot`.
    #[inline]
    pub fn feed(&mut self, slot: u64, command: M::Command) -> Result<(), Unfed> {
        if !M::knows(&command) {
            return Err(Unfed::Later);
        }
        self.keep(slot, command).then_some(()).ok_or(Unfed::Conflict)
    }
    /// Returns false if a different command is already buffered for the slot.
    fn keep(&mut self, slot: u64, command: M::Command) -> bool {
        let Some(ahead) = slot.checked_sub(self.next) else { return true };
        if ahead >= WINDOW {
            return match self.early.entry(slot) {
                Entry::Vacant(place) => {
                    place.insert(command);
                    true
                }
                Entry::Occupied(waiting) => *waiting.get() == command,
            };
        }
        let ahead = ahead as usize;
        if ahead >= self.window.len() {
            (self.window.len()..ahead).for_each(|_| self.window.push_back(None));
            self.window.push_back(Some(command));
            return true;
        }
        match &mut self.window[ahead] {
            Some(waiting) => *waiting == command,
            free => {
                *free = Some(command);
                true
            }
        }
    }
    /// Moves buffered commands from `early` into the window, as far as it now reaches.
    fn advance(&mut self) {
        while let Some(entry) = self.early.first_entry()
            && *entry.key() < self.next + WINDOW
        {
            let (slot, command) = entry.remove_entry();
            self.keep(slot, command);
        }
    }
    /// Whether a command for `slot` is buffered.
    pub fn waits(&self, slot: u64) -> bool {
        let ahead = slot.checked_sub(self.next).and_then(|ahead| self.window.get(ahead as usize));
        ahead.is_some_and(Option::is_some) || self.early.contains_key(&slot)
    }
    /// Applies the buffered commands up to the first missing slot.
    pub fn run(&mut self, mut done: impl FnMut(u64, M::Output)) {
        loop {
            if !self.early.is_empty() {
                self.advance();
            }
            let Some(Some(command)) = self.window.front() else { break };
            let output = self.machine.get_mut().apply(self.next, command);
            if let Some(recorder) = &mut self.recorder {
                recorder.record::<M>(command, &output);
            }
            done(self.next, output);
            self.window.pop_front();
            self.next += 1;
        }
        self.incoming.take_if(|incoming| incoming.next <= self.next);
    }
    /// Executes a read-only command. See [`Machine::ask`].
    pub fn ask(&self, command: &M::Command) -> Option<M::Output> {
        self.machine.get().ask(command)
    }
    /// A snapshot of the state before slot [`Runner::next`].
    pub fn save(&self) -> Bytes {
        self.machine.get().save()
    }
    /// Like [`Runner::save`], but produces the bytes lazily.
    pub fn image(&self) -> Image {
        Image::new(self.machine.get().pieces())
    }
    /// Appends to `out` the entries of the snapshot, of a partly received one, and of the buffered commands, which
    /// have the tags `load`, `part` and `feed`. Passes full chunks on to `put`.
    pub fn snapshot(
        &self,
        load: u64,
        part: &[u64],
        feed: u64,
        out: &mut Vec<u8>,
        put: &mut dyn FnMut(&[u8]),
    ) {
        let (length, pieces) = self.machine.pieces();
        log(out, load, PUT);
        self.next.encode(out);
        put_pieces(length, pieces, out, put);
        part.iter().for_each(|tag| self.snapshot_parts(*tag, out, put));
        for (slot, command) in self.early() {
            log(out, feed, PUT);
            slot.encode(out);
            command.encode(out);
            pass_on(out, put);
        }
    }
    /// The total length of the snapshot that is being received, or 0 if there is none.
    pub fn incoming(&self) -> u64 {
        self.incoming.as_ref().map_or(0, |incoming| incoming.length)
    }
    /// Passes the partly received snapshot to `put`, as one entry with this `tag`.
    pub fn snapshot_parts(&self, tag: u64, out: &mut Vec<u8>, put: &mut dyn FnMut(&[u8])) {
        let Some(incoming) = &self.incoming else { return };
        log(out, tag, PUT);
        (incoming.next, incoming.length, 0u64).encode(out);
        let taken = (incoming.taken > 0).then(|| incoming.machine.pieces().1).into_iter().flatten();
        let rest = incoming.rest.chunks(PIECE).map(Bytes::copy_from_slice);
        put_pieces(incoming.have() as usize, taken.chain(rest), out, put);
    }
    /// Whether a chunk starts a snapshot that is ahead of the state machine, or continues the one being received.
    pub fn wants(&self, &(next, length, at, _): &Part) -> bool {
        let goes_on =
            self.incoming.as_ref().is_some_and(|c| (c.next, c.length, c.have()) == (next, length, at));
        next > self.next && (at == 0 || goes_on)
    }
    /// Loads a chunk if [`Runner::wants`] it, and installs the snapshot after its last chunk. Returns false if the
    /// snapshot is invalid.
    pub fn load_part(&mut self, part: &Part) -> bool {
        if !self.wants(part) {
            return true;
        }
        let (next, length, at, ref bytes) = *part;
        let begun = self.incoming.take().filter(|_| at > 0);
        let mut incoming =
            begun.unwrap_or_else(|| Box::new(Incoming { next, length, ..Incoming::default() }));
        incoming.rest.extend_from_slice(bytes);
        if incoming.have() >= length {
            return match incoming.taken {
                0 => self.load(next, &incoming.rest),
                taken => self.jump(next, incoming.machine.load_rest(taken, &incoming.rest)),
            };
        }
        if at == 0 && length >= LARGE && self.next > 0 {
            self.machine.spill();
        }
        if incoming.rest.len() >= 2 * incoming.left {
            let taken = incoming.machine.load_some(incoming.taken, &incoming.rest);
            incoming.rest.drain(..taken);
            (incoming.taken, incoming.left) = (incoming.taken + taken, incoming.rest.len());
        }
        self.incoming = Some(incoming);
        true
    }
    /// Installs a snapshot, unless it is not ahead of the state machine. Returns false if the snapshot is invalid.
    pub fn load(&mut self, next: u64, image: &[u8]) -> bool {
        next <= self.next || self.jump(next, M::load(image))
    }
    fn jump(&mut self, next: u64, machine: Option<M>) -> bool {
        let Some(machine) = machine else { return false };
        self.machine = Held::new(machine);
        let passed = (next - self.next).min(self.window.len() as u64);
        self.window.drain(..passed as usize);
        self.next = next;
        self.recorder.iter_mut().for_each(|recorder| recorder.history = History::new(next));
        self.early = self.early.split_off(&next);
        self.advance();
        true
    }
    /// The buffered commands, in slot order.
    pub fn early(&self) -> impl Iterator<Item = (u64, &M::Command)> {
        let window = (self.next..).zip(&self.window);
        let window = window.filter_map(|(slot, command)| Some((slot, command.as_ref()?)));
        window.chain(self.early.iter().map(|(slot, command)| (*slot, command)))
    }
}
