//! Counts the matches that views lack because of an overflow.
//!
//! Views are updated row by row, so an overflow may go away before any rule could see it. One that lasts to the end of a
//! macro-step fails that macro-step. One that a node has recovered is only reported, until it has gone away once.

use super::{Error, Lost};
use crate::node::Broken;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

/// The overflows in the present state of a node. Expressions are named by their numbers.
#[derive(Clone, Debug, Default)]
pub struct Overflows {
    expressions: RefCell<BTreeMap<u32, Expression>>,
    /// For each view and the hash of each of its groups that overflows, the expression.
    groups: RefCell<BTreeMap<(u32, u64), u32>>,
}

#[derive(Clone, Debug, Default)]
struct Expression {
    /// The source location of its rule.
    place: &'static str,
    matches: i64,
    /// The recursive unit that counts its matches from nothing each time.
    unit: Option<usize>,
    is_recovered: bool,
}

impl Overflows {
    /// Adds or retracts a match on which an expression has failed.
    #[cold]
    pub fn weigh(&self, error: Error, expression: u32, place: &'static str, weight: i64) {
        if error == Error::Overflow {
            let mut all = self.expressions.borrow_mut();
            all.entry(expression).or_insert(Expression { place, ..Expression::default() }).matches += weight;
        }
    }

    /// Adds a failed match of a recursive unit that is being recomputed.
    #[cold]
    pub fn recount(&self, error: Error, expression: u32, place: &'static str, unit: usize) {
        self.weigh(error, expression, place, 1);
        self.expressions.borrow_mut().entry(expression).and_modify(|known| known.unit = Some(unit));
    }

    /// Retracts all matches of a recursive unit.
    pub fn forget(&self, unit: usize) {
        let mut all = self.expressions.borrow_mut();
        all.values_mut().filter(|known| known.unit == Some(unit)).for_each(|known| known.matches = 0);
    }

    /// Records which expression overflows for a group of an aggregated view, if any.
    #[inline]
    pub fn group(&self, view: u32, group: &impl Hash, expression: Option<u32>, place: &'static str) {
        if expression.is_some() || !self.groups.borrow().is_empty() {
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(group);
            self.replace((view, hash), expression, place);
        }
    }

    #[cold]
    fn replace(&self, group: (u32, u64), expression: Option<u32>, place: &'static str) {
        let mut groups = self.groups.borrow_mut();
        groups.remove(&group).into_iter().for_each(|old| self.weigh(Error::Overflow, old, place, -1));
        if let Some(new) = expression {
            groups.insert(group, new);
            self.weigh(Error::Overflow, new, place, 1);
        }
    }

    /// Accepts the overflows of a state that has just been recovered, and reports them to `lost`.
    pub fn recovered(&mut self, lost: &Lost) {
        for known in self.expressions.get_mut().values_mut().filter(|known| known.matches > 0) {
            known.is_recovered = true;
            lost.add(known.place);
        }
    }

    /// Ends a macro-step. Returns an expression that it has made overflow, with the source location of its rule.
    pub fn lasting(&mut self) -> Option<(u32, &'static str)> {
        let all = self.expressions.get_mut();
        all.retain(|_, known| known.matches > 0);
        all.iter().find(|(_, known)| !known.is_recovered).map(|(number, known)| (*number, known.place))
    }

    /// Ends a macro-step, which fails if it has made an expression overflow.
    #[inline]
    pub fn check(&mut self) -> Result<(), Broken> {
        if self.expressions.get_mut().is_empty() {
            return Ok(());
        }
        self.lasting().map_or(Ok(()), |(_, place)| Err(Overflows::failure(place)))
    }

    /// The failure of a macro-step after which `rule` overflows.
    #[cold]
    pub fn failure(rule: &str) -> Broken {
        let message = format!(
            "{rule}: arithmetic error (overflow) that would leave a row missing after this input; \
             nothing of this macro-step was stored or sent"
        );
        Broken { message }
    }
}
