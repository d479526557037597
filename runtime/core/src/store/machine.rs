//! Runs a machine: slots in order, each once, early ones kept.

use crate::code::{PUT, log};
use crate::data::{Bytes, Data};
use crate::machine::{Image, Machine, PIECE};
use crate::wire::put_varint;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

/// Slots from the next one on for which a place is kept in a row.
const WINDOW: u64 = 4096;

/// A machine with its next slot and the commands that came early.
#[derive(Clone, Debug, Default)]
pub struct Runner<M: Machine> {
    machine: M,
    next: u64,
    /// Commands for `next` and the slots that follow it, as far as one of them has come: nearly all come a little out
    /// of order only. Shorter than [`WINDOW`].
    window: VecDeque<Option<M::Command>>,
    /// Commands behind the window.
    early: BTreeMap<u64, M::Command>,
    coming: Option<Box<Coming<M>>>,
}

/// A row of `kv.part`: the slot that an image leads to, its length, a place in it, and bytes from there on.
pub type Part = (u64, u64, u64, Bytes);

/// An image of which the first parts have come.
#[derive(Clone, Debug, Default)]
struct Coming<M> {
    next: u64,
    length: u64,
    machine: M,
    /// How many bytes the machine has taken, and those behind them.
    taken: usize,
    rest: Vec<u8>,
    /// How many it left last time. It is asked again when there are twice as many, so that a long row is not begun again and again.
    left: usize,
}

impl<M> Coming<M> {
    fn have(&self) -> u64 {
        (self.taken + self.rest.len()) as u64
    }
}

/// Gives a snapshot what `out` holds, and then a byte string of this length.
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
    // Or the log would be replaced by what nobody can read.
    assert_eq!(given, length, "the pieces of a machine's image have the length that it says, or has taken");
}

/// Why a command is not taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unfed {
    /// Its slot waits already with another one.
    Conflict,
    /// See [`Machine::knows`].
    Later,
}

impl<M: Machine> Runner<M> {
    /// The first slot not yet applied.
    pub fn next(&self) -> u64 {
        self.next
    }
    /// The machine.
    pub fn machine(&self) -> &M {
        &self.machine
    }
    /// Takes a command.
    #[inline]
    pub fn feed(&mut self, slot: u64, command: M::Command) -> Result<(), Unfed> {
        if !M::knows(&command) {
            return Err(Unfed::Later);
        }
        self.keep(slot, command).then_some(()).ok_or(Unfed::Conflict)
    }
    /// False if the slot waits already with another command.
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
    /// Takes into the window what the next slot has brought near.
    fn advance(&mut self) {
        while let Some(entry) = self.early.first_entry()
            && *entry.key() < self.next + WINDOW
        {
            let (slot, command) = entry.remove_entry();
            self.keep(slot, command);
        }
    }
    /// Whether a command for a slot waits for earlier ones.
    pub fn waits(&self, slot: u64) -> bool {
        let ahead = slot.checked_sub(self.next).and_then(|ahead| self.window.get(ahead as usize));
        ahead.is_some_and(Option::is_some) || self.early.contains_key(&slot)
    }
    /// Applies what has become contiguous.
    pub fn run(&mut self, mut done: impl FnMut(u64, M::Output)) {
        loop {
            if !self.early.is_empty() {
                self.advance();
            }
            let Some(Some(command)) = self.window.front() else { break };
            done(self.next, self.machine.apply(self.next, command));
            self.window.pop_front();
            self.next += 1;
        }
        self.coming.take_if(|coming| coming.next <= self.next);
    }
    /// What a command gives that changes nothing: see [`Machine::ask`].
    pub fn ask(&self, command: &M::Command) -> Option<M::Output> {
        self.machine.ask(command)
    }
    /// The machine's image, to go with [`Runner::next`].
    pub fn save(&self) -> Bytes {
        self.machine.save()
    }
    /// The same, made as it is read.
    pub fn image(&self) -> Image {
        Image::new(self.machine.pieces())
    }
    /// Gives a snapshot what `out` holds, and then the next slot and the image, as a log record has them.
    pub fn snapshot(&self, out: &mut Vec<u8>, put: &mut dyn FnMut(&[u8])) {
        let (length, pieces) = self.machine.pieces();
        self.next.encode(out);
        put_pieces(length, pieces, out, put);
    }
    /// The length of the image whose parts are coming; 0 if none is.
    pub fn coming(&self) -> u64 {
        self.coming.as_ref().map_or(0, |coming| coming.length)
    }
    /// Gives a snapshot the parts that have come, as one entry with this tag.
    pub fn snapshot_parts(&self, tag: u64, out: &mut Vec<u8>, put: &mut dyn FnMut(&[u8])) {
        let Some(coming) = &self.coming else { return };
        log(out, tag, PUT);
        (coming.next, coming.length, 0u64).encode(out);
        let taken = (coming.taken > 0).then(|| coming.machine.pieces().1).into_iter().flatten();
        let rest = coming.rest.chunks(PIECE).map(Bytes::copy_from_slice);
        put_pieces(coming.have() as usize, taken.chain(rest), out, put);
    }
    /// Whether a part begins an image that is progress, or goes on with the one that is coming.
    pub fn wants(&self, &(next, length, at, _): &Part) -> bool {
        let goes_on =
            self.coming.as_ref().is_some_and(|c| (c.next, c.length, c.have()) == (next, length, at));
        next > self.next && (at == 0 || goes_on)
    }
    /// Takes a part, if it wants it, and jumps forward with the last one. False if they are not an image.
    pub fn load_part(&mut self, part: &Part) -> bool {
        if !self.wants(part) {
            return true;
        }
        let (next, length, at, ref bytes) = *part;
        let begun = self.coming.take().filter(|_| at > 0);
        let mut coming = begun.unwrap_or_else(|| Box::new(Coming { next, length, ..Coming::default() }));
        coming.rest.extend_from_slice(bytes);
        if coming.have() >= length {
            return match coming.taken {
                0 => self.load(next, &coming.rest),
                taken => self.jump(next, coming.machine.load_rest(taken, &coming.rest)),
            };
        }
        if coming.rest.len() >= 2 * coming.left {
            let taken = coming.machine.load_some(coming.taken, &coming.rest);
            coming.rest.drain(..taken);
            (coming.taken, coming.left) = (coming.taken + taken, coming.rest.len());
        }
        self.coming = Some(coming);
        true
    }
    /// Jumps forward to an image; ignored if it is no progress. False if it is not an image.
    pub fn load(&mut self, next: u64, image: &[u8]) -> bool {
        next <= self.next || self.jump(next, M::load(image))
    }
    fn jump(&mut self, next: u64, machine: Option<M>) -> bool {
        let Some(machine) = machine else { return false };
        self.machine = machine;
        let passed = (next - self.next).min(self.window.len() as u64);
        self.window.drain(..passed as usize);
        self.next = next;
        self.early = self.early.split_off(&next);
        self.advance();
        true
    }
    /// Commands that wait, by slot.
    pub fn early(&self) -> impl Iterator<Item = (u64, &M::Command)> {
        let window = (self.next..).zip(&self.window);
        let window = window.filter_map(|(slot, command)| Some((slot, command.as_ref()?)));
        window.chain(self.early.iter().map(|(slot, command)| (*slot, command)))
    }
}
