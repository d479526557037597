//! Accumulators of aggregates. Those of views take retractions; events only ever add.

use super::multi::SmallSet;
use super::range::{Integer, RangeSet};
use crate::data::{Data, StableHasher};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::hash::Hash;

/// How far from its ends the run of a [`Bag`] is searched and shifted.
const NEAR: usize = 64;

/// A multiset in order: `min`, `max`, `min(b => v)`, `max(b => v)`, `collect`.
///
/// What is counted up and forgotten in order (slots, rounds, times) comes and goes near the ends, where a row of
/// values costs a tenth of a tree; what comes elsewhere is kept in a tree.
#[derive(Clone, Debug)]
pub struct Bag<T> {
    /// In order, with multiplicities. Where one is zero the value is not there; never at the ends.
    run: VecDeque<(T, i64)>,
    /// Zeros in the run: at most half of it.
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
    /// Adds `sign` times x.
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
    /// Where x is in this part of the run, or would be.
    fn search(&self, x: &T, from: usize, to: usize) -> Result<usize, usize> {
        let (mut low, mut high) = (from, to);
        while low < high {
            let middle = (low + high) / 2;
            if self.run[middle].0 < *x { low = middle + 1 } else { high = middle }
        }
        if low < self.run.len() && self.run[low].0 == *x { Ok(low) } else { Err(low) }
    }
    /// Adds what is not in the run, where it would be at `at`.
    fn add_absent(&mut self, at: usize, x: T, sign: i64) {
        let near = at <= NEAR || at + NEAR >= self.run.len();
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
    /// Takes a value out whose multiplicity has become zero: at once near the ends, otherwise some time.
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
    /// The least.
    pub fn min(&self) -> Option<&T> {
        let (run, rest) = (self.run.front().map(|e| &e.0), self.rest.first_key_value().map(|e| e.0));
        if run.is_some() && rest.is_some() { run.min(rest) } else { run.or(rest) }
    }
    /// The greatest.
    pub fn max(&self) -> Option<&T> {
        let (run, rest) = (self.run.back().map(|e| &e.0), self.rest.last_key_value().map(|e| e.0));
        run.max(rest)
    }
    /// A copy of the least.
    pub fn least(&self) -> Option<T> {
        self.min().cloned()
    }
    /// A copy of the greatest.
    pub fn greatest(&self) -> Option<T> {
        self.max().cloned()
    }
    /// How many different ones there are.
    pub fn distinct(&self) -> u64 {
        (self.run.len() - self.zeros + self.rest.len()) as u64
    }
    /// Different ones, with how often each is there, in order.
    fn iter(&self) -> impl Iterator<Item = (&T, i64)> {
        let mut run = self.run.iter().filter(|(_, n)| *n != 0).map(|(x, n)| (x, *n)).peekable();
        let mut rest = self.rest.iter().map(|(x, n)| (x, *n)).peekable();
        std::iter::from_fn(move || match (run.peek(), rest.peek()) {
            (Some(a), Some(b)) if b.0 < a.0 => rest.next(),
            (Some(_), _) => run.next(),
            (None, _) => rest.next(),
        })
    }
    /// Different ones, in order.
    pub fn keys(&self) -> impl Iterator<Item = &T> {
        self.iter().map(|(x, _)| x)
    }
    /// All in order, with repetitions.
    pub fn collect(&self) -> Vec<T> {
        self.iter().flat_map(|(x, n)| (0..n).map(|_| x.clone())).collect()
    }
}

/// A multiset of numbers, of which the least and the greatest are asked for. Slots that lie densely share a word, whatever the order in
/// which they come: from several partitions, say, which a [`Bag`] would keep one by one in its tree.
#[derive(Clone, Debug, Default)]
pub struct Ends {
    /// Which numbers are there, by sixty-fours, from the word `first` on. No word at an end is 0.
    run: VecDeque<u64>,
    first: u64,
    /// Words that were far from the run when they came; none is 0. A number is in one of the two.
    rest: BTreeMap<u64, u64>,
    /// How often, where that is not once.
    times: BTreeMap<u64, i64>,
}

impl Ends {
    /// The most words in the run.
    const LONGEST: u64 = 1 << 12;

    /// Adds `sign` times x.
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
    /// Lets the run grow up to a word, if that is near; says whether it has it then.
    fn reach(&mut self, at: u64) -> bool {
        if self.run.is_empty() {
            self.first = at;
        }
        let end = self.first + self.run.len() as u64;
        // The run is bounded, since numbers may leave from its middle, where their words stay.
        let room = Ends::LONGEST.saturating_sub(self.run.len() as u64).min(NEAR as u64);
        if at + room < self.first || at >= end + room {
            return false;
        }
        (end..=at).for_each(|at| self.run.push_back(self.rest.remove(&at).unwrap_or(0)));
        (at..self.first).rev().for_each(|at| self.run.push_front(self.rest.remove(&at).unwrap_or(0)));
        self.first = self.first.min(at);
        true
    }
    /// The least.
    pub fn least(&self) -> Option<u64> {
        let words =
            self.run.front().map(|word| (&self.first, word)).into_iter().chain(self.rest.first_key_value());
        words.map(|(at, word)| at * 64 + u64::from(word.trailing_zeros())).min()
    }
    /// The greatest.
    pub fn greatest(&self) -> Option<u64> {
        let run = self.run.back().map(|word| (self.first + self.run.len() as u64 - 1, *word));
        let words = run.into_iter().chain(self.rest.last_key_value().map(|(at, word)| (*at, *word)));
        words.map(|(at, word)| at * 64 + u64::from(word.ilog2())).max()
    }
}

/// `min(b => v)` on a bag of pairs: the v of the least b, of those the least.
pub fn min_by<B: Ord + Clone, V: Ord + Clone>(bag: &Bag<(B, V)>) -> Option<V> {
    bag.min().map(|e| e.1.clone())
}

/// `max(b => v)` on a bag of pairs: the v of the greatest b, of those the greatest.
pub fn max_by<B: Ord + Clone, V: Ord + Clone>(bag: &Bag<(B, V)>) -> Option<V> {
    bag.max().map(|e| e.1.clone())
}

/// `count(x)`: different x, with multiplicities so that retractions are exact.
#[derive(Clone, Debug)]
pub struct Distinct<T>(SmallSet<T>);

impl<T> Default for Distinct<T> {
    fn default() -> Self {
        Distinct(SmallSet::default())
    }
}

impl<T: Hash + Eq + Clone> Distinct<T> {
    /// Adds `sign` times x.
    #[inline]
    pub fn add(&mut self, x: T, sign: i64) {
        self.0.add(x, sign);
    }
    /// How many different ones there are.
    #[inline]
    pub fn count(&self) -> u64 {
        self.0.len() as u64
    }
}

/// `first_gap(n)`: the least natural number missing.
#[derive(Clone, Debug)]
pub struct Gaps<T> {
    set: RangeSet<T>,
    /// How much more often a number was added than `set` says; less than 0 for what was retracted before it was.
    more: BTreeMap<T, i64>,
}

impl<T> Default for Gaps<T> {
    fn default() -> Self {
        Gaps { set: RangeSet::default(), more: BTreeMap::new() }
    }
}

impl<T: Integer> Gaps<T> {
    /// Adds n `sign` times. A retraction may come before what it takes back.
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

/// The place of x in the order of `choose(x)`: least hash first, then least x.
pub fn lot<T: Data>(seed: u64, x: &T) -> u64 {
    let mut hasher = StableHasher::new(seed);
    x.stable_hash(&mut hasher);
    hasher.finish()
}

/// `choose(x)` over a bag: the one whose lot is drawn.
pub fn choose<T: Data>(bag: &Bag<T>, seed: u64) -> Option<T> {
    bag.keys().min_by_key(|x| (lot(seed, *x), *x)).cloned()
}

/// Numbers that can be summed up.
pub trait Summand: Copy + Default {
    /// The sum modulo the type's size, and how often that was passed: upwards 1, downwards -1.
    fn plus(self, x: Self) -> (Self, i64);
    /// The difference in the same way.
    fn minus(self, x: Self) -> (Self, i64);
    /// Adds `x` `times` times, and panics on overflow. Kept for programs of release 9982fdd5.
    #[doc(hidden)]
    fn add_times(&mut self, x: Self, times: i64) {
        for _ in 0..times.unsigned_abs() {
            let (sum, wraps) = if times < 0 { Summand::minus(*self, x) } else { Summand::plus(*self, x) };
            assert_eq!(wraps, 0, "a sum overflows its type");
            *self = sum;
        }
    }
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

/// `sum(n)`, whatever its size: a sum beyond its type has no value, and gets one again when enough is taken back.
#[derive(Clone, Copy, Debug, Default)]
pub struct Total<T> {
    /// The sum modulo the type's size.
    sum: T,
    /// How many times that size is missing.
    over: i64,
}

impl<T: Summand> Total<T> {
    /// Adds x so many times.
    #[inline]
    pub fn add(&mut self, x: T, times: i64) {
        for _ in 0..times.unsigned_abs() {
            let (sum, over) = if times > 0 { self.sum.plus(x) } else { self.sum.minus(x) };
            (self.sum, self.over) = (sum, self.over + over);
        }
    }
    /// The sum, if its type holds it.
    #[inline]
    pub fn get(&self) -> Option<T> {
        (self.over == 0).then_some(self.sum)
    }
}

/// `min(x)` of something that is never taken back.
#[inline]
pub fn keep_min<T: Ord>(into: &mut Option<T>, x: T) {
    if into.as_ref().is_none_or(|best| x < *best) {
        *into = Some(x);
    }
}

/// `max(x)` of something that is never taken back.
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

/// `sum(n)`, which panics on overflow. Kept for programs of release 9982fdd5.
#[doc(hidden)]
pub fn sum<T: Summand>(into: &mut T, x: T, sign: i64) {
    into.add_times(x, sign);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::Dice;

    #[test]
    fn ends_are_those_of_a_bag() {
        let mut dice = Dice::new(17);
        let (mut ends, mut bag, mut added) = (Ends::default(), Bag::<u64>::default(), Vec::new());
        for step in 0..60_000 {
            // Within few words; then on both sides of what is near the run; then counting up, past numbers that stay.
            let (stride, from) = [(21, 0), (1500, 0), (40, step * 30)][step as usize / 20_000];
            if step == 40_000 {
                for x in (from..).step_by(3000).take(4) {
                    ends.add(x, 1);
                    bag.add(x, 1);
                }
            }
            let (x, sign) = match dice.below(12) < added.len() as u64 {
                true => added.swap_remove(dice.below(added.len() as u64) as usize),
                false => {
                    // Retractions may come first.
                    let x = (from + dice.below(9) * stride).wrapping_sub(64);
                    let sign = [1, 1, 1, 1, 1, 1, 2, -1][dice.below(8) as usize];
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
        let mut dice = Dice::new(13);
        let (mut bag, mut distinct, mut gaps) =
            (Bag::<u64>::default(), Distinct::<u64>::default(), Gaps::<u64>::default());
        let mut twin = Vec::new();
        for _ in 0..20_000 {
            let x = dice.below(25);
            let sign = if dice.below(2) == 0 && twin.contains(&x) { -1 } else { 1 };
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
    fn sums_may_pass_the_ends_of_their_type() {
        let (mut total, mut signed) = (Total::<u8>::default(), Total::<i8>::default());
        let (mut exact, mut exact_signed) = (0i64, 0i64);
        let mut dice = Dice::new(5);
        for _ in 0..5_000 {
            let (x, times) = (dice.below(256) as u8, dice.below(3) as i64 - 1);
            total.add(x, times);
            exact += i64::from(x) * times;
            assert_eq!(total.get(), u8::try_from(exact).ok());
            signed.add(x as i8, times);
            exact_signed += i64::from(x as i8) * times;
            assert_eq!(signed.get(), i8::try_from(exact_signed).ok());
        }
    }

    /// Values that come nearly in order and go in order, as slots do, and some from anywhere.
    #[test]
    fn a_bag_of_many_follows_a_multiset() {
        for anywhere in [0, 5, 50] {
            let mut dice = Dice::new(anywhere);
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
                let x = match dice.below(100) < anywhere {
                    true => dice.below(front + 500),
                    false => front - dice.below(8),
                };
                add(&mut bag, &mut twin, x, 1);
                let goes = match dice.below(100) < anywhere {
                    // From the middle, too.
                    true => twin.keys().nth(dice.below(twin.len() as u64) as usize).copied(),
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
