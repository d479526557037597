//! Numbers the leaves of a protocol in the order of the [visitor](super::visit). The prefix of an `on` block is
//! numbered again in each of its rules, and an expression comes before those in its holes.

use super::visit::VisitMut;
use super::{Expr, LeafId, Pattern, Protocol};

/// Gives all leaves fresh numbers. Two protocols that differ in numbers only are equal afterwards.
pub fn number_leaves(p: &mut Protocol) {
    Counter(0).protocol(p);
}

struct Counter(u32);

impl Counter {
    fn next(&mut self) -> LeafId {
        self.0 += 1;
        LeafId(self.0 - 1)
    }
}

impl VisitMut for Counter {
    fn expr(&mut self, expr: &mut Expr) {
        expr.leaf = self.next();
        self.walk_expr(expr);
    }
    fn pattern(&mut self, pattern: &mut Pattern) {
        if let Pattern::Nested(nested) = pattern {
            nested.leaf = self.next();
        }
        self.walk_pattern(pattern);
    }
}
