//! A timer queue for rows that are nearly all removed before they are due.

use super::{Handle, Queue, Tick};
use crate::tables::map::Map;
use std::hash::Hash;

/// A waiting row, or the gap that a removed row left.
#[derive(Clone, Debug)]
struct Place<R> {
    row: Option<R>,
    due: u64,
}

/// The rows of a timer without jitter, by handle. A removed row must not return in the same tick.
///
/// Rows are due in insertion order, so they are kept in a vector, and a handle is a row's sequence number. A removed
/// row leaves a gap, and leading gaps are dropped. A row that is out of order, fires, or waits much longer than later
/// rows moves to the overflow [`Queue`] `apart`, and `moved` maps its number to its handle there.
#[derive(Clone, Debug)]
pub struct Line<R> {
    places: Vec<Place<R>>,
    /// All positions before this index are gaps.
    head: usize,
    /// The sequence number of `places[0]`. Numbers wrap around.
    first: u32,
    /// The number of positions that are not gaps.
    held: usize,
    /// How many of the next sequence numbers are certainly not used by rows in `apart`.
    unused: u32,
    /// Whether rows added in this tick are due no earlier than all rows in the vector.
    in_order: bool,
    opened: bool,
    /// The due time of rows added in this tick.
    due: u64,
    /// The greatest due time since the vector was last empty.
    latest: u64,
    apart: Queue<R>,
    moved: Map<u32, Handle>,
}

/// This many gaps are always tolerated.
const GAPS: usize = 256;
/// The additional positions tolerated per waiting row. While a broadcast waits for its last acknowledgements, only one
/// row per message is left, and moving those to `apart` would be wasted work.
const SPARSE: usize = 8;
/// Beyond this many positions, the oldest rows move to `apart`. This bounds the pause for growing or shifting the vector.
const LONGEST: usize = 1 << 16;

impl<R> Default for Line<R> {
    fn default() -> Self {
        Line {
            places: Vec::new(),
            head: 0,
            first: 0,
            held: 0,
            unused: u32::MAX,
            in_order: false,
            opened: false,
            due: 0,
            latest: 0,
            apart: Queue::default(),
            moved: Map::default(),
        }
    }
}

impl<R: Hash + Eq + Clone> Line<R> {
    /// See [`Queue::open`].
    #[inline]
    pub fn open(&mut self, tick: Tick) {
        debug_assert!(tick.jitter == 0, "jitter does not keep the order");
        self.opened = true;
        self.due = tick.now.saturating_add(tick.delay);
        self.in_order = self.due >= self.latest;
        self.latest = self.latest.max(self.due);
        self.apart.open(tick);
    }
    /// A row begins to hold.
    #[inline(always)]
    pub fn plus(&mut self, row: R) -> Handle {
        if self.unused == 0 {
            self.skip();
        }
        self.unused -= 1;
        let number = self.first.wrapping_add(self.places.len() as u32);
        if self.in_order {
            self.places.push(Place { row: Some(row), due: self.due });
            self.held += 1;
        } else {
            // With a clone, the usual path keeps the row in registers.
            self.stand_apart(number, row.clone());
        }
        Handle(number)
    }
    /// Skips the sequence numbers that rows in `apart` still use.
    #[cold]
    fn skip(&mut self) {
        loop {
            let next = self.first.wrapping_add(self.places.len() as u32);
            let free = self.moved.iter().map(|(number, _)| number.wrapping_sub(next)).min();
            // Less than a full wrap, because rows now in the vector may move to `apart` in the meantime.
            self.unused = free.unwrap_or(u32::MAX).min(1 << 31);
            if self.unused > 0 {
                return;
            }
            self.gap();
        }
    }
    /// Skips a sequence number. Before the first tick, which drops leading gaps, those must not accumulate.
    fn gap(&mut self) {
        if self.places.is_empty() {
            self.first = self.first.wrapping_add(1);
        } else {
            self.places.push(Place { row: None, due: self.due });
        }
    }
    #[cold]
    fn stand_apart(&mut self, number: u32, row: R) {
        self.gap();
        let handle = self.apart.plus(row);
        self.moved.insert(number, handle);
    }
    #[inline(always)]
    fn place(&mut self, handle: Handle) -> Option<&mut Place<R>> {
        let at = handle.0.wrapping_sub(self.first) as usize;
        self.places.get_mut(at)
    }
    /// See [`Queue::cease`].
    #[inline(always)]
    pub fn cease(&mut self, handle: Handle) {
        if let Some(place) = self.place(handle)
            && place.row.is_some()
        {
            place.row = None;
            self.held -= 1;
        } else {
            self.cease_apart(handle);
        }
    }
    #[inline(never)]
    fn cease_apart(&mut self, handle: Handle) {
        if let Some(apart) = self.moved.remove(&handle.0) {
            self.apart.cease(apart);
        }
    }
    /// The index of the first waiting row in the vector.
    #[inline]
    fn front(&self) -> Option<usize> {
        (self.head..self.places.len()).find(|&at| self.places[at].row.is_some())
    }
    /// See [`Queue::next_due`].
    pub fn next_due(&self) -> Option<u64> {
        let front = self.front().map(|at| self.places[at].due);
        front.into_iter().chain(self.apart.next_due()).min()
    }
    /// See [`Queue::fire_next`].
    pub fn fire_next(&mut self, now: u64) -> Option<R> {
        self.pass_gaps();
        let front = self.front();
        let due = front.map(|at| self.places[at].due);
        if due.is_none_or(|due| self.apart.next_due().is_some_and(|other| other < due)) {
            return self.apart.fire_next(now);
        }
        if due.is_none_or(|due| due > now) {
            return None;
        }
        self.fire_at(front?)
    }
    fn fire_at(&mut self, at: usize) -> Option<R> {
        let row = self.places[at].row.take()?;
        self.held -= 1;
        let handle = self.apart.adopt(row.clone(), None);
        self.moved.insert(self.first.wrapping_add(at as u32), handle);
        Some(row)
    }
    /// Fires one row, due or not; false if it does not wait.
    pub fn fire(&mut self, handle: Handle) -> bool {
        let at = handle.0.wrapping_sub(self.first) as usize;
        if self.places.get(at).is_some_and(|place| place.row.is_some()) {
            return self.fire_at(at).is_some();
        }
        let apart = self.moved.get(&handle.0).copied();
        apart.is_some_and(|apart| self.apart.fire(apart))
    }
    /// See [`Queue::rest`].
    #[inline]
    pub fn rest(&mut self, most: Option<u64>) {
        self.pass_gaps();
        if self.head * 2 > self.places.len() {
            self.close_up();
        }
        if self.places.is_empty() {
            self.latest = 0;
        }
        if self.places.len() - self.head > LONGEST.min(SPARSE * self.held) + GAPS {
            self.thin_out();
        }
        self.apart.rest(most);
    }
    #[inline]
    fn pass_gaps(&mut self) {
        if self.held == 0 {
            self.head = self.places.len();
        }
        while let Some(place) = self.places.get(self.head)
            && place.row.is_none()
        {
            self.head += 1;
        }
    }
    /// Drops the leading gaps.
    fn close_up(&mut self) {
        self.places.drain(..self.head);
        self.first = self.first.wrapping_add(self.head as u32);
        self.head = 0;
    }
    /// Moves long-waiting rows at the front to `apart`, so that the gaps after them can be dropped.
    #[cold]
    fn thin_out(&mut self) {
        while self.places.len() - self.head > (LONGEST / 2).min(SPARSE * self.held) + GAPS / 2 {
            let place = &mut self.places[self.head];
            if let Some(row) = place.row.take() {
                self.held -= 1;
                let handle = self.apart.adopt(row, Some(place.due));
                self.moved.insert(self.first.wrapping_add(self.head as u32), handle);
            }
            self.head += 1;
        }
        self.close_up();
    }
    /// All waiting rows with their due times, in arbitrary order.
    pub fn waiting(&self) -> impl Iterator<Item = (u64, &R)> {
        let line = self.places[self.head..].iter();
        line.filter_map(|place| Some((place.due, place.row.as_ref()?))).chain(self.apart.waiting())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_test_support::Rng;
    use std::collections::BTreeMap;

    /// Each row's handle, due time and delay. `None` if it has fired and does not repeat.
    type Twin = BTreeMap<(u64,), (Handle, Option<(u64, u64)>)>;

    #[test]
    fn many_rows_fire_in_order_from_a_bounded_vector() {
        let (mut line, rows) = (Line::<(u64,)>::default(), 2 * LONGEST as u64);
        for row in 0..100 {
            let handle = line.plus((row,));
            line.cease(handle);
        }
        assert!(line.places.is_empty());
        // The last rows come after the clock has gone back, when `apart` has a long list.
        for now in (0..rows).step_by(2).chain((1..rows).step_by(4)).flat_map(|now| [now, now]) {
            line.open(Tick { now, delay: rows, jitter: 0, seed: 0 });
            line.plus((now,));
            line.rest(None);
            assert!(line.places.len() <= LONGEST + GAPS);
        }
        let fired = Vec::from_iter(std::iter::from_fn(|| line.fire_next(u64::MAX)));
        assert!(fired.is_sorted() && fired.len() == 3 * LONGEST);
    }

    #[test]
    fn rows_fire_when_due_and_only_while_they_hold() {
        // Covers long-lived and short-lived rows, number wraparound, a clock that goes back, and rows from before the
        // first tick.
        for (seed, first, back) in [(1, 0, false), (2, u32::MAX - 900, false), (3, 5, true)] {
            let mut rng = Rng(seed);
            let mut line = Line::<(u64,)> { first, ..Line::default() };
            let mut twin = Twin::new();
            for row in 0..4 {
                twin.insert((row,), (line.plus((row,)), Some((20, 20))));
            }
            let mut now = 0;
            for step in 0..20_000 {
                now = match () {
                    _ if step == 0 => 0,
                    _ if back && rng.below(50) == 0 => now - now.min(9),
                    _ => now + rng.below(2),
                };
                let tick = Tick { now, delay: 20, jitter: 0, seed: step };
                line.open(tick);
                assert_eq!(line.next_due(), twin.values().filter_map(|t| t.1).map(|w| w.0).min());
                let mut fired = BTreeMap::new();
                while let Some(row) = line.fire_next(now) {
                    let (due, delay) = twin.get_mut(&row).and_then(|t| t.1.take()).expect("it waits");
                    assert!(due <= now);
                    fired.insert(row, delay);
                }
                assert!(twin.values().filter_map(|t| t.1).all(|w| w.0 > now));
                for _ in 0..rng.below(4) {
                    let row = (rng.below(60),);
                    match twin.get_mut(&row) {
                        None => {
                            let handle = line.plus(row);
                            twin.insert(row, (handle, Some((now + 20, 20))));
                        }
                        // A few rows are long-lived.
                        Some(_) if row.0 < 4 && rng.below(40) > 0 => {}
                        Some((handle, waits)) if rng.below(9) == 0 => {
                            assert_eq!(line.fire(*handle), waits.is_some());
                            if let Some((_, delay)) = waits.take() {
                                fired.insert(row, delay);
                            }
                        }
                        Some((handle, _)) => {
                            line.cease(*handle);
                            twin.remove(&row);
                            fired.remove(&row);
                        }
                    }
                }
                let most = (seed < 3).then_some(80);
                line.rest(most);
                for (row, delay) in fired {
                    let delay = (2 * delay).min(80);
                    let waits = most.map(|_| (now + delay, delay));
                    twin.get_mut(&row).expect("it holds").1 = waits;
                }
                let mut waiting: Vec<_> = line.waiting().map(|(due, row)| (*row, due)).collect();
                waiting.sort_unstable();
                let expected = twin.iter().filter_map(|(row, t)| Some((*row, t.1?.0)));
                assert!(waiting.into_iter().eq(expected));
            }
            assert!(line.places.len() < 1000, "{}", line.places.len());
        }
    }

    #[test]
    fn long_lived_rows_do_not_retain_gaps() {
        let mut line = Line::<(u64,)>::default();
        line.open(Tick { now: 1, delay: 1_000_000, jitter: 0, seed: 0 });
        let stays = line.plus((0,));
        for row in 1..100_000 {
            line.open(Tick { now: row, delay: 1_000_000, jitter: 0, seed: 0 });
            let handle = line.plus((row,));
            line.cease(handle);
            line.rest(None);
            assert!(line.places.len() < 3 * GAPS);
        }
        assert_eq!(line.next_due(), Some(1_000_001));
        assert!(line.fire(stays));
        assert_eq!(line.waiting().count(), 0);
    }
}
