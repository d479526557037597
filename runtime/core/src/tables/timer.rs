//! The rows of a timer and when they are due.
//!
//! A row *holds* while the timer's condition derives it. In each tick, a node calls `open`, adds and removes rows with
//! `plus` and `minus`, and ends the tick with `rest`.
//!
//! A [`Queue`] identifies rows by handles. If a timer's rows correspond one to one to those of a table, the table's
//! rows store the handles. Otherwise a [`Timer`] finds them in its own map. A [`Line`] is a queue optimized for rows
//! that arrive in order and are removed soon.

mod line;

pub use line::Line;

use super::chunked::Chunked;
use super::map::{Map, hash_of};
use super::positions::{FEW, Positions};
use std::collections::{BTreeSet, VecDeque};
use std::hash::Hash;

/// The state of a slot in a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// The slot has no row.
    Free,
    /// The row waits until it is due, in the list or in the tree.
    Waits,
    /// The row has fired. If the timer repeats, the row is rescheduled at the end of the tick.
    Fired,
    /// The row has fired and does not repeat, but still holds.
    Spent,
    /// The row held before the first tick, and is scheduled in that tick.
    Unscheduled,
}

/// Identifies a row of a [`Queue`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Handle(u32);

#[derive(Clone, Debug)]
struct Slot<R> {
    row: Option<R>,
    due: u64,
    /// In a free slot, the next free slot.
    next_free: u32,
    /// A generation counter. List entries with an older stamp are stale.
    stamp: u32,
    state: State,
    /// Whether the row ceased to hold in this tick.
    is_removed: bool,
    /// How often its delay was doubled.
    doublings: u8,
}

const NONE: u32 = u32::MAX;

/// A list with more entries is not moved into the tree, because that would be a long pause.
const LONG: usize = 1 << 14;

/// A timer's rows by handle. They form a FIFO list while they are due in insertion order, and otherwise a search tree.
/// Most rows are removed before they are due. Their list entries are skipped, and purged once they are the majority.
#[derive(Debug)]
pub struct Queue<R> {
    slots: Chunked<Slot<R>>,
    /// The head of the free list, which is linked through `next_free`.
    free: u32,
    /// Slots in order of due time, each with its stamp at insertion.
    list: VecDeque<(u32, u32)>,
    /// The number of list entries that are not stale.
    listed: usize,
    /// The due time of the last list entry.
    latest: u64,
    /// Whether `by_due` has rows. New rows then go there instead of into `list`.
    uses_tree: bool,
    by_due: BTreeSet<(u64, u32)>,
    /// Slots that fired since the last [`Queue::rest`].
    fired: Vec<u32>,
    /// Slots whose rows were removed in this tick. A row that returns in the same tick keeps its schedule.
    removed: Vec<u32>,
    /// A hash index over `removed`, built once that has more than a few entries.
    removed_index: Positions,
    /// Whether the first tick has begun.
    has_started: bool,
    /// The time, delay, seed and maximum jitter of the current tick.
    tick: Tick,
    /// The due time, before jitter, of a row that is added in the current tick.
    due: u64,
    /// Reads a row's own durations, if the timer's rows carry them.
    own: Option<fn(&R) -> Own>,
}

super::clone_container!(Queue<R> { [], slots, free, list, listed, latest, uses_tree, by_due, fired, removed, removed_index, has_started, tick, due, own });

/// The parameters for scheduling rows in a tick. Times are in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tick {
    /// The tick's time.
    pub now: u64,
    /// The first delay.
    pub delay: u64,
    /// The greatest jitter.
    pub jitter: u64,
    /// The seed for the jitter.
    pub seed: u64,
}

/// The durations that a row carries itself. `None` means the timer's default.
#[derive(Clone, Copy, Debug, Default)]
pub struct Own {
    /// The first delay.
    pub delay: Option<u64>,
    /// The greatest delay.
    pub most: Option<u64>,
    /// The greatest jitter.
    pub jitter: Option<u64>,
}

impl Tick {
    /// A row's jitter.
    #[inline]
    pub fn jitter(&self, row: &impl Hash) -> u64 {
        if self.jitter == 0 { 0 } else { self.random_jitter(row) }
    }
    #[inline(never)]
    fn random_jitter(&self, row: &impl Hash) -> u64 {
        crate::code::jitter(self.seed, self.jitter, row)
    }
}

impl<R> Default for Queue<R> {
    fn default() -> Self {
        Queue {
            slots: Chunked::default(),
            free: NONE,
            list: VecDeque::new(),
            listed: 0,
            latest: 0,
            uses_tree: false,
            by_due: BTreeSet::new(),
            fired: Vec::new(),
            removed: Vec::new(),
            removed_index: Positions::default(),
            has_started: false,
            tick: Tick::default(),
            due: 0,
            own: None,
        }
    }
}

impl<R: Hash + Eq + Clone> Queue<R> {
    /// Begins a tick.
    #[inline]
    pub fn open(&mut self, tick: Tick) {
        self.tick = tick;
        self.due = tick.now.saturating_add(tick.delay);
        if !self.has_started {
            self.has_started = true;
            for number in 0..self.slots.len() as u32 {
                if self.slots[number as usize].state == State::Unscheduled {
                    self.schedule(number, 0, None);
                }
            }
        }
    }
    /// Begins a tick of a timer whose rows carry durations.
    #[inline]
    pub fn open_own(&mut self, tick: Tick, own: fn(&R) -> Own) {
        self.own = Some(own);
        self.open(tick);
    }
    /// A row begins to hold.
    #[inline(always)]
    pub fn plus(&mut self, row: R) -> Handle {
        if !self.removed.is_empty()
            && let Some(handle) = self.restore(&row)
        {
            return handle;
        }
        let state = if self.has_started { State::Waits } else { State::Unscheduled };
        let due = match self.own {
            None => self.due.saturating_add(self.tick.jitter(&row)),
            Some(_) => self.due_of(&row, 0, None),
        };
        let number = self.allocate(row, due, state);
        if self.has_started {
            self.link(number, due);
        }
        Handle(number)
    }
    /// Takes over a row that is due at `waits`, or has just fired if that is `None`.
    fn adopt(&mut self, row: R, waits: Option<u64>) -> Handle {
        let state = if waits.is_some() { State::Waits } else { State::Fired };
        let due = waits.unwrap_or_default();
        let number = self.allocate(row, due, state);
        match waits {
            Some(due) => self.link(number, due),
            None => self.fired.push(number),
        }
        Handle(number)
    }
    /// Allocates a slot for a row.
    #[inline(always)]
    fn allocate(&mut self, row: R, due: u64, state: State) -> u32 {
        match self.slots.get_mut(self.free as usize) {
            Some(slot) => {
                let number = std::mem::replace(&mut self.free, slot.next_free);
                (slot.row, slot.due, slot.state, slot.doublings) = (Some(row), due, state, 0);
                number
            }
            None => self.push_slot(row, due, state),
        }
    }
    /// Appends a slot, when none is free.
    #[inline(never)]
    fn push_slot(&mut self, row: R, due: u64, state: State) -> u32 {
        let slot =
            Slot { row: Some(row), due, next_free: NONE, stamp: 0, state, is_removed: false, doublings: 0 };
        self.slots.push(slot);
        self.slots.len() as u32 - 1
    }
    /// A row ceases to hold.
    #[inline]
    pub fn minus(&mut self, handle: Handle) {
        self.slots[handle.0 as usize].is_removed = true;
        self.removed.push(handle.0);
        if !self.has_started {
            self.free_removed();
        }
    }
    /// Like `minus`, for a row that does not return in the same tick.
    #[inline(always)]
    pub fn cease(&mut self, handle: Handle) {
        let slot = &mut self.slots[handle.0 as usize];
        slot.row = None;
        if std::mem::replace(&mut slot.state, State::Free) == State::Waits {
            self.unlink(handle.0);
        }
        self.release(handle.0);
    }
    /// Adds a slot to the free list.
    #[inline(always)]
    fn release(&mut self, number: u32) {
        self.slots[number as usize].next_free = std::mem::replace(&mut self.free, number);
    }
    /// Restores a row that was removed in this tick.
    #[inline(never)]
    fn restore(&mut self, row: &R) -> Option<Handle> {
        let slots = &self.slots;
        let is = |number: u32| {
            let slot = &slots[number as usize];
            slot.is_removed && slot.row.as_ref() == Some(row)
        };
        let number = if self.removed.len() <= FEW {
            self.removed.iter().copied().find(|&number| is(number))?
        } else {
            let removed = &self.removed;
            let hash_at = |at: u32, _| slots[removed[at as usize] as usize].row.as_ref().map_or(0, hash_of);
            self.removed_index.catch_up(removed.len(), &hash_at);
            removed[self.removed_index.find(hash_of(row), |&at| is(removed[at as usize]))?]
        };
        self.slots[number as usize].is_removed = false;
        Some(Handle(number))
    }

    /// The due time of a row whose delay was doubled `doublings` times, up to the limit `most`.
    #[inline(never)]
    fn due_of(&self, row: &R, doublings: u8, most: Option<u64>) -> u64 {
        let own = self.own.map(|own| own(row)).unwrap_or_default();
        let first = own.delay.unwrap_or(self.tick.delay);
        let doubled =
            1u64.checked_shl(doublings.into()).and_then(|by| first.checked_mul(by)).unwrap_or(u64::MAX);
        let delay = most.map_or(doubled, |most| doubled.min(own.most.unwrap_or(most)));
        let jitter = Tick { jitter: own.jitter.unwrap_or(self.tick.jitter), ..self.tick }.jitter(row);
        self.tick.now.saturating_add(delay).saturating_add(jitter)
    }
    /// Schedules a slot whose delay was doubled `doublings` times.
    fn schedule(&mut self, number: u32, doublings: u8, most: Option<u64>) {
        let row = self.slots[number as usize].row.as_ref();
        let due = row.map_or(self.tick.now, |row| self.due_of(row, doublings, most));
        let slot = &mut self.slots[number as usize];
        (slot.state, slot.doublings, slot.due) = (State::Waits, doublings, due);
        self.link(number, due);
    }
    #[inline(always)]
    fn link(&mut self, number: u32, due: u64) {
        if self.uses_tree || due < self.latest {
            self.link_in_tree(number, due);
        } else {
            self.latest = due;
            self.listed += 1;
            self.list.push_back((number, self.slots[number as usize].stamp));
        }
    }
    /// Inserts into the search tree. Converts a short list first, when a row is due before one that was added earlier.
    #[cold]
    fn link_in_tree(&mut self, number: u32, due: u64) {
        self.uses_tree = true;
        self.by_due.insert((due, number));
        if self.list.len() > LONG {
            return;
        }
        for (number, stamp) in self.list.drain(..) {
            let slot = &self.slots[number as usize];
            if slot.stamp == stamp {
                self.by_due.insert((slot.due, number));
            }
        }
        (self.listed, self.latest) = (0, 0);
    }
    #[inline(always)]
    fn unlink(&mut self, number: u32) {
        let slot = &mut self.slots[number as usize];
        if self.uses_tree && self.by_due.remove(&(slot.due, number)) {
            // Switch back to the list once the tree is empty, so that one backward clock step has no lasting cost.
            self.uses_tree = !self.by_due.is_empty();
            return;
        }
        slot.stamp = slot.stamp.wrapping_add(1);
        self.listed -= 1;
    }
    /// Drops stale entries from the front of the list.
    #[inline]
    fn skip_stale(&mut self) {
        while let Some(&(number, stamp)) = self.list.front()
            && self.slots[number as usize].stamp != stamp
        {
            self.list.pop_front();
        }
    }
    /// Drops all stale entries from the list.
    #[cold]
    fn purge(&mut self) {
        let slots = &self.slots;
        self.list.retain(|&(number, stamp)| slots[number as usize].stamp == stamp);
    }
    /// The first list entry that is not stale.
    #[inline]
    fn first(&self) -> Option<u32> {
        let waits = |e: &&(u32, u32)| self.slots[e.0 as usize].stamp == e.1;
        self.list.iter().find(waits).map(|e| e.0)
    }
    /// The due time and the slot of the next row, in the tree or in the list.
    fn earliest(&self) -> Option<(u64, u32)> {
        let listed = self.first().map(|number| (self.slots[number as usize].due, number));
        listed.into_iter().chain(self.by_due.first().copied()).min()
    }

    /// When the next row is due.
    pub fn next_due(&self) -> Option<u64> {
        if self.uses_tree {
            return self.earliest().map(|e| e.0);
        }
        if self.listed == 0 {
            return None;
        }
        self.first().map(|first| self.slots[first as usize].due)
    }
    /// Fires the next row that is due.
    pub fn fire_next(&mut self, now: u64) -> Option<R> {
        // Drop the entries that have already fired, so that they are not scanned again.
        self.skip_stale();
        let number = if self.uses_tree { self.earliest()?.1 } else { self.list.front()?.0 };
        if self.slots[number as usize].due > now {
            return None;
        }
        self.fire(Handle(number));
        self.slots[number as usize].row.clone()
    }
    /// Fires one row, due or not; false if it does not wait.
    pub fn fire(&mut self, handle: Handle) -> bool {
        let number = handle.0;
        if self.slots[number as usize].state != State::Waits {
            return false;
        }
        self.unlink(number);
        self.slots[number as usize].state = State::Fired;
        self.fired.push(number);
        true
    }
    /// Ends a tick: frees removed rows, and reschedules fired rows that still hold with twice the delay, up to `most`.
    /// If `most` is `None`, they do not fire again.
    #[inline]
    pub fn rest(&mut self, most: Option<u64>) {
        if !self.removed.is_empty() {
            self.free_removed();
        }
        self.skip_stale();
        if self.list.len() > 2 * self.listed + 64 {
            self.purge();
        }
        if self.list.is_empty() {
            self.latest = 0;
        }
        if !self.fired.is_empty() {
            self.reschedule_fired(most);
        }
    }
    /// Frees the slots of removed rows.
    fn free_removed(&mut self) {
        for at in 0..self.removed.len() {
            let number = self.removed[at];
            let slot = &mut self.slots[number as usize];
            if !slot.is_removed {
                continue;
            }
            slot.is_removed = false;
            slot.row = None;
            if std::mem::replace(&mut slot.state, State::Free) == State::Waits {
                self.unlink(number);
            }
            self.release(number);
        }
        self.removed.clear();
        self.removed_index.clear();
    }
    /// Reschedules the rows that fired in this tick, or marks them as spent if `most` is `None`.
    fn reschedule_fired(&mut self, most: Option<u64>) {
        let mut fired = std::mem::take(&mut self.fired);
        for number in fired.drain(..) {
            let slot = &mut self.slots[number as usize];
            if slot.state != State::Fired {
                continue;
            }
            match most {
                Some(_) => {
                    let doublings = slot.doublings.saturating_add(1);
                    self.schedule(number, doublings, most);
                }
                None => slot.state = State::Spent,
            }
        }
        self.fired = fired;
    }
    /// All waiting rows with their due times, in arbitrary order.
    pub fn waiting(&self) -> impl Iterator<Item = (u64, &R)> {
        let waits = |slot: &&Slot<R>| slot.state == State::Waits;
        self.slots.iter().filter(waits).filter_map(|slot| Some((slot.due, slot.row.as_ref()?)))
    }
}

/// A [`Queue`] with a map from rows to their handles.
#[derive(Clone, Debug)]
pub struct Timer<R> {
    queue: Queue<R>,
    rows: Map<R, Handle>,
}

impl<R> Default for Timer<R> {
    fn default() -> Self {
        Timer { queue: Queue::default(), rows: Map::default() }
    }
}

impl<R: Hash + Eq + Clone> Timer<R> {
    /// See [`Queue::open`].
    #[inline]
    pub fn open(&mut self, tick: Tick) {
        self.queue.open(tick);
    }
    /// See [`Queue::open_own`].
    #[inline]
    pub fn open_own(&mut self, tick: Tick, own: fn(&R) -> Own) {
        self.queue.open_own(tick, own);
    }
    /// A row begins to hold.
    #[inline]
    pub fn plus(&mut self, row: &R) {
        let handle = self.queue.plus(row.clone());
        self.rows.insert(row.clone(), handle);
    }
    /// A row ceases to hold.
    #[inline]
    pub fn minus(&mut self, row: &R) {
        if let Some(handle) = self.rows.remove(row) {
            self.queue.minus(handle);
        }
    }
    /// See [`Queue::next_due`].
    pub fn next_due(&self) -> Option<u64> {
        self.queue.next_due()
    }
    /// See [`Queue::fire_next`].
    pub fn fire_next(&mut self, now: u64) -> Option<R> {
        self.queue.fire_next(now)
    }
    /// Fires one row, due or not; false if it does not wait.
    pub fn fire(&mut self, row: &R) -> bool {
        self.rows.get(row).is_some_and(|handle| self.queue.fire(*handle))
    }
    /// See [`Queue::rest`].
    #[inline]
    pub fn rest(&mut self, most: Option<u64>) {
        self.queue.rest(most);
    }
    /// See [`Queue::waiting`].
    pub fn waiting(&self) -> impl Iterator<Item = (u64, &R)> {
        self.queue.waiting()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_test_support::Rng;
    use std::collections::BTreeMap;

    #[test]
    fn rows_fire_when_due_and_only_while_they_hold() {
        for spread in [0, 40] {
            let mut rng = Rng(spread + 1);
            let mut timer = Timer::<(u64,)>::default();
            // The due time and delay of each waiting row. `None` for a row that has fired and does not repeat.
            let mut twin = BTreeMap::<(u64,), Option<(u64, u64)>>::new();
            for now in 0..30_000 {
                let tick = Tick { now, delay: 20, jitter: spread, seed: now };
                timer.open(tick);
                assert_eq!(timer.next_due(), twin.values().flatten().map(|w| w.0).min());
                let mut fired = BTreeMap::new();
                while let Some(row) = timer.fire_next(now) {
                    let (due, delay) = twin.insert(row, None).flatten().expect("only waiting rows fire");
                    assert!(due <= now);
                    fired.insert(row, delay);
                }
                assert!(twin.values().flatten().all(|w| w.0 > now));
                // Another one fires early.
                let row = (rng.below(50),);
                let waits = twin.get(&row).copied().flatten();
                assert_eq!(timer.fire(&row), waits.is_some());
                if let Some((_, delay)) = waits {
                    fired.insert(row, delay);
                    twin.insert(row, None);
                }
                // Rows come and go.
                let row = (rng.below(50),);
                if let std::collections::btree_map::Entry::Vacant(absent) = twin.entry(row) {
                    timer.plus(&row);
                    absent.insert(Some((now + 20 + tick.jitter(&row), 20)));
                } else if rng.below(2) == 0 {
                    timer.minus(&row);
                    if rng.below(3) == 0 {
                        // The row returns before the tick ends, so its schedule does not change.
                        timer.plus(&row);
                    } else {
                        twin.remove(&row);
                        fired.remove(&row);
                    }
                }
                // They repeat, doubling up to 80, or do not.
                let most = (spread > 0).then_some(80);
                timer.rest(most);
                for (row, delay) in fired {
                    if most.is_some() {
                        let delay = (2 * delay).min(80);
                        twin.insert(row, Some((now + delay + tick.jitter(&row), delay)));
                    }
                }
                let mut waiting: Vec<_> = timer.waiting().map(|(due, row)| (*row, due)).collect();
                waiting.sort_unstable();
                assert!(
                    waiting.iter().copied().eq(twin.iter().filter_map(|(r, w)| Some((*r, w.as_ref()?.0))))
                );
                assert!(twin.keys().all(|row| timer.rows.contains(row)));
            }
            assert!(timer.queue.slots.len() <= 50);
        }
    }

    #[test]
    fn rows_can_carry_their_own_delays() {
        // A name and a delay; they repeat, the delay doubling up to five times the first.
        let own =
            |row: &(u64, u64)| Own { delay: Some(row.1), most: Some(row.1.saturating_mul(5)), jitter: None };
        let mut timer = Timer::<(u64, u64)>::default();
        // This row holds before the first tick, as after a restart.
        timer.plus(&(1, 30));
        let mut fired = Vec::new();
        for now in 0..100 {
            timer.open_own(Tick { now, delay: 7, jitter: 0, seed: 0 }, own);
            while let Some(row) = timer.fire_next(now) {
                fired.push((now, row.0));
            }
            if now == 0 {
                timer.plus(&(2, 10));
                timer.plus(&(3, u64::MAX));
            }
            timer.rest(Some(7));
        }
        assert_eq!(fired, [(10, 2), (30, 1), (30, 2), (70, 2), (90, 1)]);
        assert_eq!(timer.waiting().filter(|(due, _)| *due == u64::MAX).count(), 1, "for ever is no overflow");
    }
}
