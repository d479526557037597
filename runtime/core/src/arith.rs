//! Detects arithmetic errors in rules: overflow, division by zero, and out-of-range indices.
//!
//! Rust panics or wraps on these errors, depending on the build profile. Neither is acceptable in a rule: one client's
//! number would stop every replica, or give a wrong result in all of them. So compiled code checks each operation
//! before it performs it. `a + b` becomes
//! ```text
//! match (a, b) { (mut l, mut r) => { Two(&mut l, &mut r).may_add(fault); l + r } }
//! ```
//!
//! A failed check records a [`Fault`] and substitutes a safe operand. It needs no early return, so it works anywhere,
//! including in closures. The code that evaluates the expression tests the fault once at the end, and discards the
//! match. After optimization, only the branch on overflow remains.
//!
//! A macro does not know types, so autoref specialization selects the types to check. The by-value methods of [`Two`]
//! ([`Checks`]) take precedence over the by-reference ones ([`Passes`]), which exist for every type and do nothing.

mod overflows;

pub use overflows::Overflows;

use crate::data::Bytes;
use crate::node::Broken;
use std::cell::{Cell, RefCell};
use std::slice::SliceIndex;
use std::time::Duration;

/// The kind of an arithmetic error.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Error {
    /// The result does not fit its type.
    Overflow,
    /// There is no result: a division has failed, or an index is out of range.
    Undefined,
}

/// Records whether an operation in an expression had an arithmetic error.
#[derive(Debug, Default)]
pub struct Fault(Cell<u32>);

impl Fault {
    /// The bit that is set if the first error was an overflow. The other bits count.
    const OVERFLOW: u32 = 1 << 31;

    /// Records an arithmetic error, unless there has been one.
    #[cold]
    pub fn note(&self, error: Error) {
        if !self.is_noted() {
            self.0.set(if error == Error::Overflow { Fault::OVERFLOW | 1 } else { 1 });
        }
    }
    /// The first error of an expression that has failed. An index fails without being recorded.
    pub fn error(&self) -> Error {
        if self.0.get() & Fault::OVERFLOW == 0 { Error::Undefined } else { Error::Overflow }
    }
    /// Whether an arithmetic error was recorded.
    #[inline(always)]
    pub fn is_noted(&self) -> bool {
        self.0.get() > 0
    }
    /// Counts a closure call or `loop` iteration after an error. The error does not exit these, and with substituted
    /// operands they may never terminate.
    ///
    /// # Panics
    /// After 2^28 such iterations. A node that exits is restarted, but a node that hangs is not.
    #[inline(always)]
    pub fn count_iteration(&self) {
        if self.is_noted() {
            self.0.set(self.0.get() + 1);
            assert!(
                self.0.get() & !Fault::OVERFLOW < 1 << 28,
                "an iterator or loop cannot end because of an arithmetic error (overflow or division by zero)"
            );
        }
    }
}

/// Counts the rule matches that were discarded because of an arithmetic error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lost(Cell<(u64, &'static str)>, RefCell<Vec<(&'static str, i64)>>, Cell<Option<&'static str>>);

impl Lost {
    /// Adds or retracts a failed match of the view rule at `place`. Views are updated row by row, so a match may come
    /// from a transient combination of rows that is never visible.
    #[cold]
    pub fn weigh(&self, place: &'static str, weight: i64) {
        let mut open = self.1.borrow_mut();
        match open.iter_mut().find(|(known, _)| *known == place) {
            Some((_, sum)) => *sum += weight,
            None => open.push((place, weight)),
        }
    }
    /// Counts the failed view matches that were not retracted. Call this when all views are up to date.
    #[inline]
    pub fn settle(&mut self) {
        while let Some((place, sum)) = self.1.get_mut().pop() {
            (0..sum).for_each(|_| self.add(place));
        }
    }
    /// Counts one discarded match of the rule at the source location `place`.
    #[cold]
    pub fn add(&self, place: &'static str) {
        let (count, _) = self.0.get();
        self.0.set((count.saturating_add(1), place));
    }
    /// Records an error of the rule at `place` that would cancel only some effects of an input.
    #[cold]
    pub fn stop(&self, place: &'static str) {
        self.2.set(self.2.get().or(Some(place)));
    }
    /// Fails the tick if [`Lost::stop`] was called.
    #[inline]
    pub fn check(&self) -> Result<(), Broken> {
        self.2.get().map_or(Ok(()), |place| Err(stopped(place)))
    }
    /// Returns and resets the count, with the source location of the last match's rule.
    #[inline]
    pub fn take(&self) -> Option<(u64, &'static str)> {
        if self.0.get().0 == 0 { None } else { Some(self.0.take()) }
    }
    /// Moves the count of `other` into this one.
    #[inline]
    pub fn join(&self, other: &Lost) {
        if let Some((more, place)) = other.take() {
            self.0.set((self.0.get().0.saturating_add(more), place));
        }
    }
}

/// The failure of a tick in which an error of `rule` would cancel only some effects of an input.
#[cold]
pub fn stopped(rule: &str) -> Broken {
    let message = format!(
        "{rule}: arithmetic error (overflow or division by zero) that would cancel only some effects of an input; \
         nothing of this tick was stored or sent"
    );
    Broken { message }
}

/// An integer type.
pub trait Int: Copy + 'static {
    /// 0, a safe right operand for addition, subtraction, multiplication and shifts.
    const ZERO: &'static Self;
    /// 1, a safe divisor.
    const ONE: &'static Self;
    /// Whether `self + other` is defined.
    fn adds(self, other: Self) -> bool;
    /// Whether `self - other` is defined.
    fn subtracts(self, other: Self) -> bool;
    /// Whether `self * other` is defined.
    fn multiplies(self, other: Self) -> bool;
    /// Whether `self / other` and `self % other` are defined.
    fn divides(self, other: Self) -> bool;
    /// Whether `self.next_multiple_of(other)` is defined.
    fn aligns(self, other: Self) -> bool;
    /// Whether `self.pow(n)` is defined.
    fn powers(self, n: u32) -> bool;
    /// Whether `-self` and the absolute value are defined.
    fn negates(self) -> bool;
    /// Whether a shift by `by` bits is defined.
    fn shifts(by: Option<u32>) -> bool;
    /// The value as a shift amount, if it fits in a `u32`.
    fn bits(self) -> Option<u32>;
}

/// An integer or a reference to one.
pub(crate) trait Operand {
    /// The integer type.
    type Int: Int;
    /// The integer's value.
    fn int(&self) -> Self::Int;
    /// Replaces the operand with `value`, which is 0 or 1.
    fn put(&mut self, value: &'static Self::Int);
}

macro_rules! ints {
    ($($t:ty)*) => {$(
        impl Int for $t {
            const ZERO: &'static $t = &0;
            const ONE: &'static $t = &1;
            #[inline(always)]
            fn adds(self, other: $t) -> bool {
                self.checked_add(other).is_some()
            }
            #[inline(always)]
            fn subtracts(self, other: $t) -> bool {
                self.checked_sub(other).is_some()
            }
            #[inline(always)]
            fn multiplies(self, other: $t) -> bool {
                self.checked_mul(other).is_some()
            }
            #[inline(always)]
            fn divides(self, other: $t) -> bool {
                self.checked_div(other).is_some()
            }
            fn aligns(self, other: $t) -> bool {
                match self.checked_rem(other) {
                    None => false,
                    Some(0) => true,
                    Some(rest) => other.checked_sub(rest).and_then(|more| self.checked_add(more)).is_some(),
                }
            }
            fn powers(self, n: u32) -> bool {
                self.checked_pow(n).is_some()
            }
            #[inline(always)]
            fn negates(self) -> bool {
                self.checked_neg().is_some()
            }
            #[inline(always)]
            fn shifts(by: Option<u32>) -> bool {
                by.is_some_and(|by| by < <$t>::BITS)
            }
            #[inline(always)]
            fn bits(self) -> Option<u32> {
                u32::try_from(self).ok()
            }
        }
        impl Operand for $t {
            type Int = $t;
            #[inline(always)]
            fn int(&self) -> $t {
                *self
            }
            #[inline(always)]
            fn put(&mut self, value: &'static $t) {
                *self = *value;
            }
        }
        impl Operand for &$t {
            type Int = $t;
            #[inline(always)]
            fn int(&self) -> $t {
                **self
            }
            #[inline(always)]
            fn put(&mut self, value: &'static $t) {
                *self = value;
            }
        }
        impl Operand for &&$t {
            type Int = $t;
            #[inline(always)]
            fn int(&self) -> $t {
                ***self
            }
            #[inline(always)]
            fn put(&mut self, value: &'static $t) {
                *self = if *value == 0 { &&0 } else { &&1 };
            }
        }
        impl Operand for &mut $t {
            type Int = $t;
            #[inline(always)]
            fn int(&self) -> $t {
                **self
            }
            #[inline(always)]
            fn put(&mut self, value: &'static $t) {
                **self = *value;
            }
        }
    )*};
}
ints!(u8 u16 u32 u64 u128 usize i8 i16 i32 i64 i128 isize);

/// The operands of an operation.
#[derive(Debug)]
pub struct Two<'a, A, B>(pub &'a mut A, pub &'a mut B);
/// The operand of an operation.
#[derive(Debug)]
pub struct One<'a, A>(pub &'a mut A);
/// A collection and an index or range.
#[derive(Debug)]
pub struct At<'a, C: ?Sized, I>(pub &'a C, pub &'a I);

macro_rules! checks {
    ($($(#[$doc:meta])* $name:ident)*) => {
        /// Checks an operation for an arithmetic error. The default methods check nothing.
        pub trait Checks: Sized {
            $($(#[$doc])* #[inline(always)] fn $name(self, _fault: &Fault) {})*
        }
        /// The no-op fallback for types that do not implement [`Checks`].
        pub trait Passes: Sized {
            $($(#[$doc])* #[inline(always)] fn $name(self, _fault: &Fault) {})*
        }
    };
}
checks! {
    /// `+`
    may_add
    /// `-`
    may_sub
    /// `*`
    may_mul
    /// `/`, `%` and related methods.
    may_div
    /// `next_multiple_of`
    may_align
    /// `-x`, `abs`
    may_neg
}
impl<A, B> Passes for &Two<'_, A, B> {}
impl<A> Passes for &One<'_, A> {}

/// Unless `has_value`, records a fault and replaces the operand `right` with `by`.
#[inline(always)]
fn guard<B: Operand>(has_value: bool, right: &mut B, by: &'static B::Int, fault: &Fault) {
    if !has_value {
        // Only a divisor is replaced by 1.
        fault.note(if by.bits() == Some(1) { Error::Undefined } else { Error::Overflow });
        right.put(by);
    }
}

impl<A: Operand, B: Operand<Int = A::Int>> Checks for Two<'_, A, B> {
    #[inline(always)]
    fn may_add(self, fault: &Fault) {
        guard(self.0.int().adds(self.1.int()), self.1, A::Int::ZERO, fault);
    }
    #[inline(always)]
    fn may_sub(self, fault: &Fault) {
        guard(self.0.int().subtracts(self.1.int()), self.1, A::Int::ZERO, fault);
    }
    #[inline(always)]
    fn may_mul(self, fault: &Fault) {
        guard(self.0.int().multiplies(self.1.int()), self.1, A::Int::ZERO, fault);
    }
    #[inline(always)]
    fn may_div(self, fault: &Fault) {
        guard(self.0.int().divides(self.1.int()), self.1, A::Int::ONE, fault);
    }
    #[inline(always)]
    fn may_align(self, fault: &Fault) {
        let aligns = self.0.int().aligns(self.1.int());
        if !aligns && self.1.int().bits() != Some(0) {
            fault.note(Error::Overflow);
        }
        guard(aligns, self.1, A::Int::ONE, fault);
    }
}
impl<A: Operand> Checks for One<'_, A> {
    #[inline(always)]
    fn may_neg(self, fault: &Fault) {
        guard(self.0.int().negates(), self.0, A::Int::ZERO, fault);
    }
}

impl Checks for Two<'_, Duration, Duration> {
    fn may_add(self, fault: &Fault) {
        if self.0.checked_add(*self.1).is_none() {
            fault.note(Error::Overflow);
            *self.1 = Duration::ZERO;
        }
    }
    fn may_sub(self, fault: &Fault) {
        if self.0.checked_sub(*self.1).is_none() {
            fault.note(Error::Overflow);
            *self.1 = Duration::ZERO;
        }
    }
}
impl Checks for Two<'_, Duration, u32> {
    fn may_mul(self, fault: &Fault) {
        guard(self.0.checked_mul(*self.1).is_some(), self.1, u32::ZERO, fault);
    }
    fn may_div(self, fault: &Fault) {
        guard(*self.1 != 0, self.1, u32::ONE, fault);
    }
}
impl Checks for Two<'_, u32, Duration> {
    fn may_mul(self, fault: &Fault) {
        guard(self.1.checked_mul(*self.0).is_some(), self.0, u32::ZERO, fault);
    }
}

/// Checks shifts, whose operands may have different types.
pub trait Shifts: Sized {
    /// `<<`, `>>`
    fn may_shift(self, fault: &Fault);
}
impl<A: Operand, B: Operand> Shifts for Two<'_, A, B> {
    #[inline(always)]
    fn may_shift(self, fault: &Fault) {
        guard(A::Int::shifts(self.1.int().bits()), self.1, B::Int::ZERO, fault);
    }
}
/// Checks `pow`.
pub trait Powers: Sized {
    /// `pow`
    fn may_pow(self, fault: &Fault);
}
impl<A: Operand> Powers for Two<'_, A, u32> {
    fn may_pow(self, fault: &Fault) {
        guard(self.0.int().powers(*self.1), self.1, u32::ZERO, fault);
    }
}
/// Checks the bounds of `c[i]` and `c[a..b]`.
pub trait Reaches: Sized {
    /// Whether the index or range is in bounds.
    fn reaches(self) -> bool;
}
macro_rules! reaches {
    (@ [$($generic:tt)*] $collection:ty => $slice:ty) => {
        impl<I: SliceIndex<$slice> + Clone, $($generic)*> Reaches for At<'_, $collection, I> {
            #[inline(always)]
            fn reaches(self) -> bool {
                self.0.get(self.1.clone()).is_some()
            }
        }
    };
    ($($generic:tt $collection:ty => $slice:ty;)*) => {$(
        reaches!(@ $generic $collection => $slice);
        reaches!(@ $generic &$collection => $slice);
        reaches!(@ $generic &&$collection => $slice);
        reaches!(@ $generic &mut $collection => $slice);
    )*};
}
reaches! {
    [T] Vec<T> => [T];
    [T] [T] => [T];
    [T, const N: usize] [T; N] => [T];
    [] Bytes => [u8];
    [] String => str;
    [] str => str;
    [T] std::sync::Arc<Vec<T>> => [T];
    [T, const N: usize] std::sync::Arc<[T; N]> => [T];
    [] std::sync::Arc<Bytes> => [u8];
    [] std::sync::Arc<String> => str;
}

/// The no-op fallback for [`Shifts`], [`Powers`] and [`Reaches`].
pub trait PassesToo: Sized {
    /// `<<`, `>>`
    #[inline(always)]
    fn may_shift(self, _fault: &Fault) {}
    /// `pow`
    #[inline(always)]
    fn may_pow(self, _fault: &Fault) {}
    /// `c[i]`
    #[inline(always)]
    fn reaches(self) -> bool {
        true
    }
}
impl<A, B> PassesToo for &Two<'_, A, B> {}
impl<C: ?Sized, I> PassesToo for &At<'_, C, I> {}

#[cfg(test)]
mod tests {
    use super::*;

    /// Evaluates an operation as compiled code does. Gives `None` on an arithmetic error.
    macro_rules! checked {
        ($method:ident, $left:expr, $right:expr, |$l:ident, $r:ident| $value:expr) => {{
            let fault = Fault::default();
            let value = match ($left, $right) {
                (mut $l, mut $r) => {
                    Two(&mut $l, &mut $r).$method(&fault);
                    $value
                }
            };
            (!fault.is_noted()).then_some(value)
        }};
    }

    #[test]
    fn arithmetic_errors_are_detected() {
        assert_eq!(checked!(may_add, 2u64, 3, |l, r| l + r), Some(5));
        assert_eq!(checked!(may_add, u64::MAX, 1, |l, r| l + r), None);
        assert_eq!(checked!(may_add, &u8::MAX, &1u8, |l, r| l + r), None);
        assert_eq!(checked!(may_add, 4u8, &1u8, |l, r| l + r), Some(5));
        assert_eq!(checked!(may_pow, &&(1u64 << 32), 2, |l, r| l.pow(r)), None);
        assert_eq!(checked!(may_sub, 0u64, 1, |l, r| l - r), None);
        assert_eq!(checked!(may_mul, i64::MIN, -1, |l, r| l * r), None);
        assert_eq!(checked!(may_div, 7u32, 0, |l, r| l / r), None);
        assert_eq!(checked!(may_div, i8::MIN, -1, |l, r| l % r), None);
        assert_eq!(checked!(may_div, 7u32, 2, |l, r| l % r), Some(1));
        assert_eq!(checked!(may_shift, 1u64, 64, |l, r| l << r), None);
        assert_eq!(checked!(may_shift, 1u64, -1i32, |l, r| l >> r), None);
        assert_eq!(checked!(may_shift, 1u64, 63, |l, r| l << r), Some(1 << 63));
        assert_eq!(checked!(may_pow, 10u8, 3, |l, r| l.pow(r)), None);
        assert_eq!(checked!(may_align, 250u8, 100, |l, r| l.next_multiple_of(r)), None);
        assert_eq!(checked!(may_align, 200u8, 100, |l, r| l.next_multiple_of(r)), Some(200));
    }

    #[test]
    fn other_types_are_unchecked_or_have_their_own_checks() {
        assert_eq!(checked!(may_add, String::from("a"), "b", |l, r| l + r), Some("ab".to_owned()));
        let second = Duration::from_secs(1);
        assert_eq!(checked!(may_add, second, second, |l, r| l + r), Some(second * 2));
        assert_eq!(checked!(may_sub, Duration::ZERO, second, |l, r| l - r), None);
        assert_eq!(checked!(may_mul, Duration::MAX, 2, |l, r| l * r), None);
        assert_eq!(checked!(may_mul, 2, Duration::MAX, |l, r| l * r), None);
        assert_eq!(checked!(may_div, second, 0, |l, r| l / r), None);
        let fault = Fault::default();
        let mut least = i64::MIN;
        One(&mut least).may_neg(&fault);
        assert!(fault.is_noted() && -least == 0);
    }

    #[test]
    fn indices_are_bounds_checked() {
        let list = vec![1, 2, 3];
        assert!(At(&list, &2).reaches() && !At(&list, &3).reaches());
        assert!(At(&list, &(1..)).reaches() && !At(&list, &(2..5)).reaches());
        assert!(!At(&"ä", &(1..)).reaches(), "in the middle of a letter");
        let map = std::collections::BTreeMap::from([(1, 2)]);
        assert!(At(&map, &&7).reaches(), "of other collections nothing is known");
    }

    #[test]
    fn losses_are_counted() {
        let (one, all) = (Lost::default(), Lost::default());
        assert_eq!(one.take(), None);
        one.add("a.rs:1");
        one.add("a.rs:2");
        all.add("a.rs:3");
        all.join(&one);
        assert_eq!((one.take(), all.take()), (None, Some((3, "a.rs:2"))));
    }
}
