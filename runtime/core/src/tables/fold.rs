//! Accumulators for aggregates. Those of views support retraction; those of events only add.

use super::multi::SmallSet;
use super::range::{Integer, RangeSet};
use crate::data::{Data, StableHasher};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::hash::Hash;

/// Within this distance of its ends, the run of a [`Bag`] is shifted to insert or remove a value.
const NEAR: usize = 64;

/// The most values in the run of a [`Bag`], which bounds the pause for growing it.
const LONGEST_RUN: usize = 1 << 16;

/// An ordered multiset, for `min`, `max`, `min(b => v)`, `max(b => v)` and `collect`.
///
/// Values that increase and are removed in order (slots, rounds, times) change only near the ends. They are kept in a
/// sorted deque, the *run*, at a tenth of the cost of a tree. Other values are kept in a tree.
#[derive(Clone, Debug)]
pub struct Bag<T> {
    /// Sorted values with their multiplicities. Multiplicity zero is a tombstone, which is never at an end.
    run: VecDeque<(T, i64)>,
    /// The number of tombstones, at most half of the run.
    zeros: usize,
    /// Values that are not in the run, with multiplicities that are not zero.
    rest: BTreeMap<T, i64>,
}

impl<T> Default for Bag<T> {
    fn default() -> Self {
        Bag { run: VecDeque::new(), zeros: 0, rest: BTreeMap::new() }
    }
}

impl<T: Ord + Clone> Bag<T> {
    /// Adds `x` with multiplicity `sign`.
    pub fn add(&mut self, x: T, sign: i64) {
        let len = self.run.len();
        let place = if self.run.back().is_some_and(|last| last.0 < x) {
            Err(len)
        } else if self.run.front().is_some_and(|first| first.0 == x) {
            Ok(0)
        } else if len <= NEAR || x > self.run[len - NEAR].0 {
            self.search(&x, len.saturating_sub(NEAR), len)
        } else if x <= self.run[NEAR].0 {
            self.search(&x, 0, NEAR + 1)
        } else {
            self.search(&x, NEAR, len - NEAR + 1)
        };
        match place {
            Ok(at) => {
                let times = &mut self.run[at].1;
                let was = *times;
                *times += sign;
                match (was, *times) {
                    (0, _) => self.zeros -= 1,
                    (_, 0) => self.drop_zero(at),
                    _ => {}
                }
            }
            Err(at) => self.add_absent(at, x, sign),
        }
    }
    /// Binary search for `x` in `from..to` of the run.
    fn search(&self, x: &T, from: usize, to: usize) -> Result<usize, usize> {
        let (mut low, mut high) = (from, to);
        while low < high {
            let middle = (low + high) / 2;
            if self.run[middle].0 < *x { low = middle + 1 } else { high = middle }
        }
        if low < self.run.len() && self.run[low].0 == *x { Ok(low) } else { Err(low) }
    }
    /// Adds a value that is not in the run. `at` is its sorted position there.
    fn add_absent(&mut self, at: usize, x: T, sign: i64) {
        let near = (at <= NEAR || at + NEAR >= self.run.len()) && self.run.len() < LONGEST_RUN;
        match if near && self.rest.is_empty() { None } else { Some(self.rest.entry(x.clone())) } {
            Some(Entry::Occupied(mut found)) => {
                *found.get_mut() += sign;
                if *found.get() == 0 {
                    found.remove();
                }
            }
            Some(Entry::Vacant(gap)) if !near => drop(gap.insert(sign)),
            _ => self.run.insert(at, (x, sign)),
        }
    }
    /// Removes a value whose multiplicity has become zero: immediately near the ends, and lazily elsewhere.
    fn drop_zero(&mut self, at: usize) {
        if at <= NEAR || at + NEAR >= self.run.len() {
            self.run.remove(at);
        } else {
            self.zeros += 1;
        }
        while self.run.front().is_some_and(|(_, times)| *times == 0) {
            self.run.pop_front();
            self.zeros -= 1;
        }
        while self.run.back().is_some_and(|(_, times)| *times == 0) {
            self.run.pop_back();
            self.zeros -= 1;
        }
        if self.zeros * 2 > self.run.len() {
            self.run.retain(|(_, times)| *times != 0);
            self.zeros = 0;
        }
    }
    /// The minimum.
    pub fn min(&self) -> Option<&T> {
        let (run, rest) = (self.run.front().map(|e| &e.0), self.rest.first_key_value().map(|e| e.0));
        if run.is_some() && rest.is_some() { run.min(rest) } else { run.or(rest) }
    }
    /// The maximum.
    pub fn max(&self) -> Option<&T> {
        let (run, rest) = (self.run.back().map(|e| &e.0), self.rest.last_key_value().map(|e| e.0));
        run.max(rest)
    }
    /// A clone of the minimum.
    pub fn least(&self) -> Option<T> {
        self.min().cloned()
    }
    /// A clone of the maximum.
    pub fn greatest(&self) -> Option<T> {
        self.max().cloned()
    }
    /// The number of distinct values.
    pub fn distinct(&self) -> u64 {
        (self.run.len() - self.zeros + self.rest.len()) as u64
    }
    /// The distinct values with their multiplicities, in order.
    fn iter(&self) -> impl Iterator<Item = (&T, i64)> {
        let mut run = self.run.iter().filter(|(_, n)| *n != 0).map(|(x, n)| (x, *n)).peekable();
        let mut rest = self.rest.iter().map(|(x, n)| (x, *n)).peekable();
        std::iter::from_fn(move || match (run.peek(), rest.peek()) {
            (Some(a), Some(b)) if b.0 < a.0 => rest.next(),
            (Some(_), _) => run.next(),
            (None, _) => rest.next(),
        })
    }
    /// The distinct values, in order.
    pub fn keys(&self) -> impl Iterator<Item = &T> {
        self.iter().map(|(x, _)| x)
    }
    /// All values in order, including duplicates.
    pub fn collect(&self) -> Vec<T> {
        self.iter().flat_map(|(x, n)| (0..n).map(|_| x.clone())).collect()
    }
}

/// `collect(x)` in an event: values are only added, and then taken once.
#[derive(Clone, Debug)]
pub struct Gathered<T>(Vec<T>);

impl<T> Default for Gathered<T> {
    fn default() -> Self {
        Gathered(Vec::new())
    }
}

impl<T: Ord> Gathered<T> {
    /// Adds `x` once.
    #[inline]
    pub fn add(&mut self, x: T, times: i64) {
        debug_assert_eq!(times, 1, "an event has no retractions");
        self.0.push(x);
    }
    /// Takes all values in order, including duplicates.
    pub fn collect(&mut self) -> Vec<T> {
        if !self.0.is_sorted() {
            // A heap sort is much less code for each type than the standard sorts.
            return BinaryHeap::from(std::mem::take(&mut self.0)).into_sorted_vec();
        }
        std::mem::take(&mut self.0)
    }
}

/// `least(n, x)` and `greatest(n, x)`. `V` holds the values: a [`Bag`] in a view, or [`Gathered`] in an event.
#[derive(Clone, Debug, Default)]
pub struct Page<V> {
    lengths: Bag<usize>,
    values: V,
}

/// The length of a [`Page`], from an integer of any type.
#[inline]
pub fn length<N: TryInto<usize> + PartialOrd + Default>(n: N) -> usize {
    if n < N::default() { 0 } else { n.try_into().unwrap_or(usize::MAX) }
}

impl<V> Page<V> {
    fn length(&self) -> usize {
        self.lengths.least().unwrap_or(0)
    }
}

impl<T: Ord + Clone> Page<Bag<T>> {
    /// Adds `x` with multiplicity `sign`.
    pub fn add(&mut self, length: usize, x: T, sign: i64) {
        self.lengths.add(length, sign);
        self.values.add(x, sign);
    }
    /// The least distinct values, ascending.
    pub fn least(&self) -> Vec<T> {
        self.values.keys().take(self.length()).cloned().collect()
    }
    /// The greatest distinct values, descending.
    pub fn greatest(&self) -> Vec<T> {
        let (length, Bag { run, rest, .. }) = (self.length(), &self.values);
        let run = run.iter().rev().filter(|(_, times)| *times != 0).map(|(x, _)| x).take(length);
        let mut both = BinaryHeap::from_iter(run.chain(rest.keys().rev().take(length)));
        std::iter::from_fn(|| both.pop()).take(length).cloned().collect()
    }
}

impl<T: Ord> Page<Gathered<T>> {
    /// Adds `x` once.
    #[inline]
    pub fn add(&mut self, length: usize, x: T, times: i64) {
        self.lengths.add(length, times);
        self.values.add(x, times);
    }
    /// Takes the least distinct values, ascending.
    pub fn least(&mut self) -> Vec<T> {
        let mut values = self.values.collect();
        values.dedup();
        values.truncate(self.length());
        values
    }
    /// Takes the greatest distinct values, descending.
    pub fn greatest(&mut self) -> Vec<T> {
        // Values from an ordered index then need no sorting.
        self.values.0.reverse();
        let mut values = self.values.collect();
        values.dedup();
        values.reverse();
        values.truncate(self.length());
        values
    }
}

/// A bitmap multiset of integers, for `min` and `max`. Dense numbers share a word in whatever order they arrive. A
/// [`Bag`] would put each into its tree if they came out of order, as slots from several partitions do.
#[derive(Clone, Debug, Default)]
pub struct Ends {
    /// A bitmap of 64 numbers per word, starting at word `first`. The words at the ends are never 0.
    run: VecDeque<u64>,
    first: u64,
    /// Nonzero words that were far from the run when they were added. Each number is either here or in the run.
    rest: BTreeMap<u64, u64>,
    /// The multiplicities other than 1.
    times: BTreeMap<u64, i64>,
}

impl Ends {
    /// The most words in the run.
    const LONGEST: u64 = 1 << 12;

    /// Adds `x` with multiplicity `sign`.
    #[inline]
    pub fn add(&mut self, x: u64, sign: i64) {
        let bit = 1 << (x % 64);
        if let Some(word) =
            usize::try_from((x / 64).wrapping_sub(self.first)).ok().and_then(|at| self.run.get_mut(at))
            && self.times.is_empty()
            && *word != bit
            && sign == if *word & bit == 0 { 1 } else { -1 }
        {
            *word ^= bit;
        } else {
            self.add_slowly(x, sign);
        }
    }
    fn add_slowly(&mut self, x: u64, sign: i64) {
        let (at, bit) = (x / 64, 1 << (x % 64));
        let word = match self.reach(at) {
            true => &mut self.run[(at - self.first) as usize],
            false => self.rest.entry(at).or_default(),
        };
        let times = sign + if *word & bit == 0 { 0 } else { self.times.remove(&x).unwrap_or(1) };
        *word = if times == 0 { *word & !bit } else { *word | bit };
        if *word == 0 {
            self.rest.remove(&at);
        }
        while self.run.pop_back_if(|word| *word == 0).is_some() {}
        while self.run.pop_front_if(|word| *word == 0).is_some() {
            self.first += 1;
        }
        if !matches!(times, 0 | 1) {
            self.times.insert(x, times);
        }
    }
    /// Extends the run to the word `at`, if that is near. Returns whether the run then contains the word.
    fn reach(&mut self, at: u64) -> bool {
        if self.run.is_empty() {
            self.first = at;
        }
        let end = self.first + self.run.len() as u64;
        // Bound the run, because words in its middle stay allocated after their numbers are removed.
        let room = Ends::LONGEST.saturating_sub(self.run.len() as u64).min(NEAR as u64);
        if at + room < self.first || at >= end + room {
            return false;
        }
        (end..=at).for_each(|at| self.run.push_back(self.rest.remove(&at).unwrap_or(0)));
        (at..self.first).rev().for_each(|at| self.run.push_front(self.rest.remove(&at).unwrap_or(0)));
        self.first = self.first.min(at);
        true
    }
    /// The minimum.
    pub fn least(&self) -> Option<u64> {
        let words =
            self.run.front().map(|word| (&self.first, word)).into_iter().chain(self.rest.first_key_value());
        words.map(|(at, word)| at * 64 + u64::from(word.trailing_zeros())).min()
    }
    /// The maximum.
    pub fn greatest(&self) -> Option<u64> {
        let run = self.run.back().map(|word| (self.first + self.run.len() as u64 - 1, *word));
        let words = run.into_iter().chain(self.rest.last_key_value().map(|(at, word)| (*at, *word)));
        words.map(|(at, word)| at * 64 + u64::from(word.ilog2())).max()
    }
}

/// `min(b => v)` on a bag of pairs: the `v` of the least `b`, and the least such `v` on a tie.
pub fn min_by<B: Ord + Clone, V: Ord + Clone>(bag: &Bag<(B, V)>) -> Option<V> {
    bag.min().map(|e| e.1.clone())
}

/// `max(b => v)` on a bag of pairs: the `v` of the greatest `b`, and the greatest such `v` on a tie.
pub fn max_by<B: Ord + Clone, V: Ord + Clone>(bag: &Bag<(B, V)>) -> Option<V> {
    bag.max().map(|e| e.1.clone())
}

/// `count(x)`: the distinct values, with multiplicities so that retractions are exact.
#[derive(Clone, Debug)]
pub struct Distinct<T>(SmallSet<T>);

impl<T> Default for Distinct<T> {
    fn default() -> Self {
        Distinct(SmallSet::default())
    }
}

impl<T: Hash + Eq + Clone> Distinct<T> {
    /// Adds `x` with multiplicity `sign`.
    #[inline]
    pub fn add(&mut self, x: T, sign: i64) {
        self.0.add(x, sign);
    }
    /// The number of distinct values.
    #[inline]
    pub fn count(&self) -> u64 {
        self.0.len() as u64
    }
}

/// `first_gap(n)`: the least natural number missing.
#[derive(Clone, Debug)]
pub struct Gaps<T> {
    set: RangeSet<T>,
    /// Each number's multiplicity beyond its presence in `set`. It is negative if a retraction came before its
    /// addition.
    more: BTreeMap<T, i64>,
}

impl<T> Default for Gaps<T> {
    fn default() -> Self {
        Gaps { set: RangeSet::default(), more: BTreeMap::new() }
    }
}

impl<T: Integer> Gaps<T> {
    /// Adds `n` with multiplicity `sign`. A retraction may come before the addition that it cancels.
    pub fn add(&mut self, n: T, sign: i64) {
        let more = self.more.remove(&n).unwrap_or(0) + sign;
        let more = match more.signum() {
            1 => more - i64::from(self.set.insert(n)),
            -1 => more + i64::from(self.set.remove(n)),
            _ => 0,
        };
        if more != 0 {
            self.more.insert(n, more);
        }
    }
    /// The least natural number missing, if its type has one.
    pub fn first(&self) -> Option<T> {
        self.set.first_gap()
    }
}

/// The sort key of `x` for `choose(x)`, which picks the least key, and then the least `x`.
pub fn lot<T: Data>(seed: u64, x: &T) -> u64 {
    let mut hasher = StableHasher::new(seed);
    x.stable_hash(&mut hasher);
    hasher.finish()
}

/// `choose(x)` over a bag: the value with the least [`lot`].
pub fn choose<T: Data>(bag: &Bag<T>, seed: u64) -> Option<T> {
    bag.keys().min_by_key(|x| (lot(seed, *x), *x)).cloned()
}

/// Numbers that can be summed up.
pub trait Summand: Copy + Default {
    /// The wrapping sum, and the direction of the wrap: 1 upwards, -1 downwards, or 0.
    fn plus(self, x: Self) -> (Self, i64);
    /// The wrapping difference, and the direction of the wrap.
    fn minus(self, x: Self) -> (Self, i64);
}

macro_rules! summands {
    ($($t:ty)*) => {$(
        #[allow(unused_comparisons)]
        impl Summand for $t {
            #[inline]
            fn plus(self, x: $t) -> ($t, i64) {
                let (sum, over) = self.overflowing_add(x);
                (sum, i64::from(over) * if x < 0 { -1 } else { 1 })
            }
            #[inline]
            fn minus(self, x: $t) -> ($t, i64) {
                let (sum, over) = self.overflowing_sub(x);
                (sum, i64::from(over) * if x < 0 { 1 } else { -1 })
            }
        }
    )*};
}
summands!(u8 u16 u32 u64 u128 i8 i16 i32 i64 i128);

/// An exact `sum(n)`. While the sum overflows its type it has no result, but retractions can bring it back into range.
#[derive(Clone, Copy, Debug, Default)]
pub struct Total<T> {
    /// The sum modulo the type's size.
    sum: T,
    /// The net number of wraps.
    over: i64,
}

impl<T: Summand> Total<T> {
    /// Adds `x` with multiplicity `times`.
    #[inline]
    pub fn add(&mut self, x: T, times: i64) {
        for _ in 0..times.unsigned_abs() {
            let (sum, over) = if times > 0 { self.sum.plus(x) } else { self.sum.minus(x) };
            (self.sum, self.over) = (sum, self.over + over);
        }
    }
    /// The sum, or `None` if it overflows its type.
    #[inline]
    pub fn get(&self) -> Option<T> {
        (self.over == 0).then_some(self.sum)
    }
}

/// `min(x)` without retractions.
#[inline]
pub fn keep_min<T: Ord>(into: &mut Option<T>, x: T) {
    if into.as_ref().is_none_or(|best| x < *best) {
        *into = Some(x);
    }
}

/// `max(x)` without retractions.
#[inline]
pub fn keep_max<T: Ord>(into: &mut Option<T>, x: T) {
    if into.as_ref().is_none_or(|best| x > *best) {
        *into = Some(x);
    }
}

/// Keeps the greater value; true if that changed it.
#[inline]
pub fn merge_max<T: Ord + Clone>(into: &mut T, with: &T) -> bool {
    let grows = *with > *into;
    if grows {
        into.clone_from(with);
    }
    grows
}

/// Keeps the smaller value; true if that changed it.
#[inline]
pub fn merge_min<T: Ord + Clone>(into: &mut T, with: &T) -> bool {
    let shrinks = *with < *into;
    if shrinks {
        into.clone_from(with);
    }
    shrinks
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_test_support::Rng;

    #[test]
    fn ends_are_those_of_a_bag() {
        let mut rng = Rng(17);
        let (mut ends, mut bag, mut added) = (Ends::default(), Bag::<u64>::default(), Vec::new());
        for step in 0..60_000 {
            // Three phases: within a few words; around the limit of the run's reach; counting up past numbers that
            // stay.
            let (stride, from) = [(21, 0), (1500, 0), (40, step * 30)][step as usize / 20_000];
            if step == 40_000 {
                for x in (from..).step_by(3000).take(4) {
                    ends.add(x, 1);
                    bag.add(x, 1);
                }
            }
            let (x, sign) = match rng.below(12) < added.len() as u64 {
                true => added.swap_remove(rng.below(added.len() as u64) as usize),
                false => {
                    // Retractions may come first.
                    let x = (from + rng.below(9) * stride).wrapping_sub(64);
                    let sign = [1, 1, 1, 1, 1, 1, 2, -1][rng.below(8) as usize];
                    added.push((x, -sign));
                    (x, sign)
                }
            };
            ends.add(x, sign);
            bag.add(x, sign);
            assert_eq!((ends.least(), ends.greatest()), (bag.least(), bag.greatest()));
            assert!(ends.run.len() as u64 <= Ends::LONGEST);
        }
    }

    #[test]
    fn accumulators_follow_a_multiset() {
        let mut rng = Rng(13);
        let (mut bag, mut distinct, mut gaps) =
            (Bag::<u64>::default(), Distinct::<u64>::default(), Gaps::<u64>::default());
        let mut twin = Vec::new();
        for _ in 0..20_000 {
            let x = rng.below(25);
            let sign = if rng.below(2) == 0 && twin.contains(&x) { -1 } else { 1 };
            match sign {
                1 => twin.push(x),
                _ => drop(twin.swap_remove(twin.iter().position(|y| *y == x).expect("it is there"))),
            }
            if twin.len() > 60 {
                twin.clear();
                (bag, distinct, gaps) = Default::default();
                continue;
            }
            bag.add(x, sign);
            distinct.add(x, sign);
            gaps.add(x, sign);
            twin.sort_unstable();
            assert_eq!(bag.collect(), twin);
            assert_eq!((bag.min(), bag.max()), (twin.first(), twin.last()));
            let mut different = twin.clone();
            different.dedup();
            assert_eq!(distinct.count(), different.len() as u64);
            assert_eq!(bag.distinct(), different.len() as u64);
            assert_eq!(gaps.first(), (0..).find(|n| !twin.contains(n)));
        }
    }

    #[test]
    fn a_page_has_the_distinct_values_at_one_end() {
        let mut rng = Rng(3);
        let added = Vec::from_iter((0..2_000).map(|_| rng.below(1_500)));
        let sorted = Vec::from_iter(std::collections::BTreeSet::from_iter(added[500..].iter().copied()));
        for n in [0, 1, 300, usize::MAX] {
            let (mut view, mut event) = (Page::<Bag<u64>>::default(), Page::<Gathered<u64>>::default());
            added[..500].iter().for_each(|x| view.add(0, *x, 1));
            for (at, x) in added[500..].iter().enumerate() {
                view.add(n.saturating_add(at % 2), *x, 1);
                event.add(n.saturating_add(at % 2), *x, 1);
            }
            added[..500].iter().for_each(|x| view.add(0, *x, -1));
            let least = Vec::from_iter(sorted.iter().copied().take(n));
            let greatest = Vec::from_iter(sorted.iter().copied().rev().take(n));
            assert_eq!((&view.least(), &event.clone().least()), (&least, &least));
            assert_eq!((&view.greatest(), &event.greatest()), (&greatest, &greatest));
        }
        assert_eq!((length(-1i8), length(7u8), length(u128::MAX)), (0, 7, usize::MAX));
    }

    #[test]
    fn sums_may_pass_the_ends_of_their_type() {
        let (mut total, mut signed) = (Total::<u8>::default(), Total::<i8>::default());
        let (mut exact, mut exact_signed) = (0i64, 0i64);
        let mut rng = Rng(5);
        for _ in 0..5_000 {
            let (x, times) = (rng.below(256) as u8, rng.below(3) as i64 - 1);
            total.add(x, times);
            exact += i64::from(x) * times;
            assert_eq!(total.get(), u8::try_from(exact).ok());
            signed.add(x as i8, times);
            exact_signed += i64::from(x as i8) * times;
            assert_eq!(signed.get(), i8::try_from(exact_signed).ok());
        }
    }

    /// Most values are added nearly in order and removed in order, as slots are. Some are random.
    #[test]
    fn a_bag_of_many_follows_a_multiset() {
        for anywhere in [0, 5, 50] {
            let mut rng = Rng(anywhere);
            let (mut bag, mut twin) = (Bag::<u64>::default(), BTreeMap::<u64, i64>::new());
            let add = |bag: &mut Bag<u64>, twin: &mut BTreeMap<u64, i64>, x: u64, sign: i64| {
                bag.add(x, sign);
                let times = twin.entry(x).or_default();
                *times += sign;
                if *times == 0 {
                    twin.remove(&x);
                }
            };
            let mut in_tree = 0;
            for step in 0..12_000 {
                let front = 1000 + step;
                let x = match rng.below(100) < anywhere {
                    true => rng.below(front + 500),
                    false => front - rng.below(8),
                };
                add(&mut bag, &mut twin, x, 1);
                let goes = match rng.below(100) < anywhere {
                    // From the middle, too.
                    true => twin.keys().nth(rng.below(twin.len() as u64) as usize).copied(),
                    false => twin.keys().next().copied().filter(|x| *x + 400 < front),
                };
                if let Some(x) = goes {
                    add(&mut bag, &mut twin, x, -1);
                }
                assert_eq!((bag.min(), bag.max()), (twin.keys().next(), twin.keys().next_back()));
                assert_eq!(bag.distinct(), twin.len() as u64);
                assert!(bag.zeros * 2 <= bag.run.len(), "{} of {}", bag.zeros, bag.run.len());
                in_tree += bag.rest.len();
                if step % 500 == 0 {
                    assert!(bag.iter().eq(twin.iter().map(|(x, n)| (x, *n))));
                }
            }
            assert_eq!(in_tree == 0, anywhere == 0, "what comes in order needs no tree");
        }
    }
}
