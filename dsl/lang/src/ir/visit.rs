//! The one traversal of the IR.
//!
//! A pass implements [`Visit`] or [`VisitMut`], overrides the methods for the nodes that it cares about, and calls
//! the matching `walk_*` method to descend. The order is that of the canonical text, except that a rule's body comes
//! before its head. [`number_leaves`](super::number_leaves) depends on this order, and so do fingerprints and seeds.
//!
//! The reference interpreter has traversals of its own, so that it cannot share a bug with the compiler.

use super::{Atom, Expr, Head, Hole, Literal, Pattern, Protocol, RelId, RelationKind, Routing, Rule};

macro_rules! visitor {
    ($(#[$doc:meta])* $name:ident $(<$ir:lifetime>)? $(, $mut:tt)?) => {
        $(#[$doc])*
        #[allow(missing_docs)] // Each method is named after the node that it visits.
        pub trait $name $(<$ir>)? {
            /// Called for every relation that a rule, an atom or a lookup names.
            fn relation(&mut self, _: & $($ir)? $($mut)? RelId) {}
            fn rule(&mut self, rule: & $($ir)? $($mut)? Rule) {
                self.body(& $($mut)? rule.body);
                self.head(& $($mut)? rule.head);
            }
            fn body(&mut self, body: & $($ir)? $($mut)? [Literal]) {
                for literal in body {
                    self.literal(literal);
                }
            }
            fn literal(&mut self, literal: & $($ir)? $($mut)? Literal) {
                self.walk_literal(literal);
            }
            fn atom(&mut self, atom: & $($ir)? $($mut)? Atom) {
                self.walk_atom(atom);
            }
            fn pattern(&mut self, pattern: & $($ir)? $($mut)? Pattern) {
                self.walk_pattern(pattern);
            }
            fn expr(&mut self, expr: & $($ir)? $($mut)? Expr) {
                self.walk_expr(expr);
            }
            fn hole(&mut self, hole: & $($ir)? $($mut)? Hole) {
                self.walk_hole(hole);
            }
            fn exprs(&mut self, exprs: & $($ir)? $($mut)? [Expr]) {
                for expr in exprs {
                    self.expr(expr);
                }
            }

            /// Visits `require`s, initial values, timers, routings and equations, then rules, then properties.
            fn protocol(&mut self, protocol: & $($ir)? $($mut)? Protocol) {
                self.exprs(& $($mut)? protocol.requires);
                for relation in & $($mut)? protocol.relations {
                    match & $($mut)? relation.kind {
                        RelationKind::Var(Some(first)) => self.expr(first),
                        RelationKind::Timer(timer) => self.body(& $($mut)? timer.rows),
                        _ => {}
                    }
                    if let Some(Routing::By(e) | Routing::To(e)) = & $($mut)? relation.routing {
                        self.expr(e);
                    }
                    self.exprs(& $($mut)? relation.equations);
                }
                for rule in & $($mut)? protocol.rules {
                    self.rule(rule);
                }
                for invariant in & $($mut)? protocol.invariants {
                    self.body(& $($mut)? invariant.body);
                    self.exprs(& $($mut)? invariant.args);
                }
            }

            fn head(&mut self, head: & $($ir)? $($mut)? Head) {
                match head {
                    Head::Now { rel, args } | Head::Next { rel, args } => {
                        self.relation(rel);
                        self.exprs(args);
                    }
                    Head::Delete { rel, args, .. } => {
                        self.relation(rel);
                        for arg in IntoIterator::into_iter(args).flatten() {
                            self.expr(arg);
                        }
                    }
                    Head::Send { rel, args, to } => {
                        self.relation(rel);
                        self.exprs(args);
                        self.expr(to);
                    }
                    Head::Reply { rel, req, args } => {
                        self.relation(rel);
                        self.expr(req);
                        self.exprs(args);
                    }
                    Head::Refuse { rel, req, error: other } | Head::Redirect { rel, req, to: other } => {
                        self.relation(rel);
                        self.expr(req);
                        self.expr(other);
                    }
                    Head::Nothing => {}
                }
            }

            fn walk_literal(&mut self, literal: & $($ir)? $($mut)? Literal) {
                match literal {
                    Literal::Atom(atom) => self.atom(atom),
                    Literal::NewJoin(inner, _) => self.body(inner),
                    Literal::If(condition) => self.expr(condition),
                    Literal::Let(pattern, expr) | Literal::For(pattern, expr) => {
                        self.pattern(pattern);
                        self.expr(expr);
                    }
                }
            }
            fn walk_atom(&mut self, atom: & $($ir)? $($mut)? Atom) {
                self.relation(& $($mut)? atom.rel);
                for pattern in IntoIterator::into_iter(& $($mut)? atom.args).chain(& $($mut)? atom.at) {
                    self.pattern(pattern);
                }
            }
            fn walk_pattern(&mut self, pattern: & $($ir)? $($mut)? Pattern) {
                if let Pattern::Value(expr) = pattern {
                    self.expr(expr);
                }
            }
            fn walk_expr(&mut self, expr: & $($ir)? $($mut)? Expr) {
                for hole in & $($mut)? expr.holes {
                    self.hole(hole);
                }
            }
            fn walk_hole(&mut self, hole: & $($ir)? $($mut)? Hole) {
                match hole {
                    Hole::Lookup { rel, args, .. } => {
                        self.relation(rel);
                        self.exprs(args);
                    }
                    Hole::Aggregate(aggregate) => {
                        self.body(& $($mut)? aggregate.over);
                        self.exprs(& $($mut)? aggregate.args);
                    }
                    Hole::Unique | Hole::NowMs | Hole::Random => {}
                }
            }
        }
    };
}

visitor! {
    /// Reads the IR.
    Visit<'ir>
}
visitor! {
    /// Changes the IR in place.
    VisitMut, mut
}

/// Calls a function for every relation that the visited nodes name.
pub(crate) struct Relations<'f>(pub &'f mut dyn FnMut(RelId));

impl Visit<'_> for Relations<'_> {
    fn relation(&mut self, rel: &RelId) {
        (self.0)(*rel);
    }
}

/// Lets a function replace every relation that the visited nodes name.
pub struct Rename<'f>(pub &'f mut dyn FnMut(&mut RelId));

impl VisitMut for Rename<'_> {
    fn relation(&mut self, rel: &mut RelId) {
        (self.0)(rel);
    }
}
