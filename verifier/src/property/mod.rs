//! Evaluates a protocol's `never`, `sometimes` and `eventually` properties over the states of all nodes.
//!
//! A property's body is a join over the rows of any nodes, and `at p` binds the address of the node that holds the row.
//! A part or a partition has the address of the instance that it belongs to, so a property means the same before and
//! after a rewrite. Positive atoms are joined in order, and look up their rows by the columns bound so far. Negated
//! atoms are checked last, on all matching nodes.
//!
//! In a sharded protocol, a body is joined within each shard. A `never` or `sometimes` holds if it does in any shard.
//! An `eventually` must hold in every shard that has received a request.
//!
//! [`Properties::check`] examines whole states. [`Monitor`] is incremental: it receives changes, and examines only the
//! matches that a new row can complete. The caller decides when an `eventually` must hold, since only the caller knows
//! about faults and time. The language has no lookups in properties, so they are not supported.

mod monitor;
mod solve;

pub use monitor::{Change, Monitor};

use crate::engine::{Facts, Row};
use anabranch_core::data::Schema;
use anabranch_core::node::{Env, Layout, Leaves, NodePosition};
use anabranch_core::value::Value;
use anabranch_lang::ir::query::atoms;
use anabranch_lang::ir::*;
use anabranch_lang::print::body_text;
use proc_macro2::TokenTree;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// The state of one node.
#[derive(Clone, Copy, Debug)]
pub struct NodeState<'a> {
    /// The node.
    pub position: NodePosition,
    /// Its state relations, at least those in [`Properties::reads`].
    pub rows: &'a Facts,
}

/// A row that takes part in a witness.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Held {
    /// The node that holds it.
    pub position: NodePosition,
    /// The relation.
    pub rel: RelId,
    /// The row.
    pub row: Row,
}

/// A match of a property's body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Witness {
    /// Values of the variables, in order of first appearance.
    pub binding: Vec<(String, Value)>,
    /// The values of the property's arguments.
    pub args: Vec<Value>,
    /// One row per positive atom.
    pub rows: Vec<Held>,
    /// The values of the sums and counts in its conditions.
    pub(crate) totals: Vec<Value>,
}

/// A violation: the body of a `never` property held.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The property's index in the protocol's list.
    pub property: usize,
    /// The property's name.
    pub name: String,
    /// The match that violates the property.
    pub witness: Witness,
    /// A description of the violation, with the protocol's names.
    pub message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// All properties of a protocol, prepared for evaluation.
pub struct Properties {
    protocol: Arc<Protocol>,
    leaves: Arc<dyn Leaves>,
    env: Env,
    reads: BTreeSet<RelId>,
    /// By property, whether it has sums or counts.
    sums: Vec<bool>,
    /// The source location of each rule, if it differs from the rule's span.
    places: Vec<String>,
    /// The column schemas, where known. They supply the field names that values lack.
    columns: BTreeMap<RelId, Vec<Schema>>,
}

impl Properties {
    /// The properties of a protocol. `params` must hold every parameter that they mention.
    pub fn new(
        protocol: Arc<Protocol>,
        leaves: Arc<dyn Leaves>,
        layout: Arc<Layout>,
        params: BTreeMap<String, Value>,
    ) -> Properties {
        let env = Env { layout, position: NodePosition { role: 0, instance: 0, partition: 0 }, params };
        let atoms = protocol.invariants.iter().flat_map(|i| atoms(&i.body));
        let kept = |rel: &RelId| !matches!(protocol.relation(*rel).kind, RelationKind::Instances(_));
        let reads = atoms.map(|(atom, _)| atom.rel).filter(kept).collect();
        let holes = |l: &Literal| match l {
            Literal::If(e) | Literal::Let(_, e) | Literal::For(_, e) => !e.holes.is_empty(),
            Literal::Atom(_) | Literal::NewJoin(..) => false,
        };
        let sums = protocol.invariants.iter().map(|i| i.body.iter().any(holes)).collect();
        Properties { protocol, leaves, env, reads, sums, places: Vec::new(), columns: BTreeMap::new() }
    }

    /// Sets the source location of each rule, for rules that were parsed from a copy of their source.
    pub(crate) fn with_places(self, places: Vec<String>) -> Properties {
        Properties { places, ..self }
    }

    /// Sets the schemas with which rows are printed.
    pub(crate) fn with_columns(self, columns: BTreeMap<RelId, Vec<Schema>>) -> Properties {
        Properties { columns, ..self }
    }

    /// The protocol whose properties these are.
    pub fn protocol(&self) -> &Arc<Protocol> {
        &self.protocol
    }

    /// The relations that some property reads: nothing else need be kept for it.
    pub fn reads(&self) -> &BTreeSet<RelId> {
        &self.reads
    }

    /// Formats up to three of a node's rows, if the property reads their relation.
    pub(crate) fn some<'r>(
        &self,
        property: usize,
        rel: RelId,
        position: NodePosition,
        rows: impl Iterator<Item = &'r Value>,
    ) -> Vec<String> {
        let mut read = atoms(&self.protocol.invariants[property].body).into_iter();
        if !read.any(|(atom, _)| atom.rel == rel) {
            return Vec::new();
        }
        rows.take(3).map(|row| self.show_row(&Held { position, rel, row: row.columns().to_vec() })).collect()
    }

    /// A property's positive atoms over state relations, each with its own bit.
    fn asks<'p>(&'p self, property: &'p Invariant) -> impl Iterator<Item = (u64, &'p Atom)> {
        let asks = atoms(&property.body).into_iter().map(|(atom, _)| atom);
        let asks = asks.filter(|atom| !atom.negated && self.reads.contains(&atom.rel));
        asks.enumerate().map(|(i, atom)| (1u64.checked_shl(i as u32).unwrap_or(0), atom))
    }

    /// For each property, adds to `matched` the bits of the atoms that match some row of `states`.
    pub(crate) fn note_matches(&self, states: &[NodeState<'_>], matched: &mut Vec<u64>) {
        matched.resize(self.len(), 0);
        for (property, matched) in self.protocol.invariants.iter().zip(matched) {
            for (bit, atom) in self.asks(property) {
                let fits = |node: &NodeState<'_>| {
                    node.rows
                        .get(&atom.rel)
                        .into_iter()
                        .flatten()
                        .any(|row| self.fits(atom, node.position, row))
                };
                if *matched & bit == 0 && states.iter().any(fits) {
                    *matched |= bit;
                }
            }
        }
    }

    /// The atoms of a property that never matched a row. `matched` comes from [`Monitor::matched`]. A property that
    /// forbids single rows (`never late(t) <= late(t) at _`) reports none, because a correct run has no such row.
    pub(crate) fn unmatched_atoms(&self, property: usize, matched: u64) -> Vec<String> {
        let invariant = &self.protocol.invariants[property];
        if let [Literal::Atom(_)] = &invariant.body[..] {
            return Vec::new();
        }
        let open = self.asks(invariant).filter(|(bit, _)| bit & !matched != 0);
        let text = |atom: &Atom| body_text(&self.protocol, &[Literal::Atom(atom.clone())]);
        let mut names: Vec<String> = open.map(|(_, atom)| text(atom)).collect();
        names.dedup();
        names
    }

    /// Whether the property is a vacuous `never`: none of its atoms ever matched a row.
    pub(crate) fn is_untested(&self, property: usize, matched: u64) -> bool {
        self.of(property).1 == PropertyKind::Never
            && matched == 0
            && !self.unmatched_atoms(property, matched).is_empty()
    }

    /// The property's keyword and name, if its kind passes more easily when relations stay empty.
    pub(crate) fn needs_rows(&self, property: usize) -> Option<String> {
        match self.of(property) {
            (name, PropertyKind::Never) => Some(format!("never {name}")),
            (name, PropertyKind::Eventually { .. }) => Some(format!("eventually {name}")),
            (_, PropertyKind::Sometimes) => None,
        }
    }

    /// Whether a property has sums or counts, which any row may change.
    fn adds_up(&self, property: usize) -> bool {
        self.sums[property]
    }

    /// The number of properties.
    pub fn len(&self) -> usize {
        self.protocol.invariants.len()
    }

    /// Whether the protocol has no properties.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A property's name and kind.
    pub fn of(&self, property: usize) -> (&str, PropertyKind) {
        let invariant = &self.protocol.invariants[property];
        (&invariant.name, invariant.kind)
    }

    /// The `never`s that hold in a state, with one witness each.
    pub fn check(&self, states: &[NodeState<'_>]) -> Vec<Violation> {
        let never = |i: &usize| self.of(*i).1 == PropertyKind::Never;
        let found = (0..self.len())
            .filter(never)
            .filter_map(|i| Some(self.violation(i, self.holds(i, states)?, states)));
        found.collect()
    }

    /// A witness for a property's body in a state, if the body holds, regardless of the property's kind.
    pub fn holds(&self, property: usize, states: &[NodeState<'_>]) -> Option<Witness> {
        self.solve(property, states, None)
    }

    /// A violation with its message.
    pub fn violation(&self, property: usize, witness: Witness, states: &[NodeState<'_>]) -> Violation {
        let name = self.of(property).0.to_string();
        let args: Vec<String> = witness.args.iter().map(|v| self.show(v)).collect();
        let mut message = format!("`{name}({})` holds, but is declared `never`", args.join(", "));
        for held in &witness.rows {
            message += &format!("\n  {}", self.show_row(held));
            let writers: Vec<String> = self.writers(held).collect();
            if !writers.is_empty() {
                message += &format!(", by the rule at {}", writers.join(" or "));
            }
        }
        for literal in &self.protocol.invariants[property].body {
            if let Literal::Atom(atom @ Atom { negated: true, .. }) = literal {
                message += &format!("\n  and no {}", self.show_atom(atom, &witness.binding));
            }
        }
        if !witness.totals.is_empty() {
            let totals: Vec<String> = witness.totals.iter().map(|v| self.show(v)).collect();
            message += &format!("\n  its sums and counts, from the left: {}", totals.join(", "));
        }
        if let Some(counted) = self.counted(property, states, &witness.binding) {
            message += &format!("\n  it counts {counted}");
        }
        Violation { property, name, witness, message }
    }

    /// An atom with the values of its variables.
    fn show_atom(&self, atom: &Atom, binding: &[(String, Value)]) -> String {
        let show = |pattern: &Pattern| match pattern {
            Pattern::Wild(_) => "_".into(),
            Pattern::Var(var) => {
                binding.iter().find(|(name, _)| *name == var.name).map_or("_".into(), |(_, v)| self.show(v))
            }
            Pattern::Value(e) => {
                self.constant(e).map_or_else(|| e.tokens.stream().to_string(), |v| self.show(&v))
            }
            Pattern::Nested(nested) => nested.tokens.stream().to_string(),
        };
        let args = Vec::from_iter(atom.args.iter().map(show)).join(", ");
        let at = atom.at.as_ref().map(show).filter(|at| at != "_").unwrap_or("any node".into());
        format!("{}({args}) at {at}", self.protocol.relation(atom.rel).name)
    }

    fn show_row(&self, held: &Held) -> String {
        let roles: Vec<&str> = self.protocol.roles.iter().map(|role| &*role.name).collect();
        let shown = |(i, value): (usize, &Value)| match self.columns.get(&held.rel).and_then(|all| all.get(i))
        {
            Some(schema @ (Schema::Enum(..) | Schema::Struct(..))) => schema.print(value, &roles),
            _ => self.show(value),
        };
        let values: Vec<String> = held.row.iter().enumerate().map(shown).collect();
        format!(
            "{}({}) at {}",
            self.protocol.relation(held.rel).name,
            values.join(", "),
            self.show_position(held.position)
        )
    }

    /// The value of an expression of literals and params, without a call.
    fn constant(&self, e: &Expr) -> Option<Value> {
        let fixed = |token: TokenTree| match token {
            TokenTree::Ident(name) => name != "me" && name != "partition",
            other => !matches!(other, TokenTree::Group(_)),
        };
        let is_constant =
            e.vars.is_empty() && e.holes.is_empty() && e.tokens.stream().clone().into_iter().all(fixed);
        is_constant.then(|| self.leaves.eval(e.leaf.0, &[], &self.env).ok())?
    }

    /// Whether the parameters alone make a condition of `rule` false.
    pub(crate) fn is_switched_off(&self, rule: &Rule) -> bool {
        let is_false = |e: &Expr| {
            e.tokens.stream().to_string() != "false" && self.constant(e) == Some(Value::Bool(false))
        };
        rule.body.iter().any(|literal| matches!(literal, Literal::If(e) if is_false(e)))
    }

    /// The locations of the rules that may have written a row.
    fn writers(&self, held: &Held) -> impl Iterator<Item = String> {
        let fits = |(e, value): (&Expr, &Value)| self.constant(e).is_none_or(|constant| constant == *value);
        let writes = move |rule: &&Rule| match &rule.head {
            Head::Now { rel, args } | Head::Next { rel, args } => {
                *rel == held.rel && args.iter().zip(&held.row).all(fits) && !self.is_switched_off(rule)
            }
            _ => false,
        };
        let writers = self.protocol.rules.iter().enumerate().filter(move |(_, rule)| writes(rule));
        writers.map(|(i, rule)| self.places.get(i).cloned().unwrap_or_else(|| format!("{:?}", rule.place)))
    }

    /// Formats a value, with role names in addresses.
    fn show(&self, value: &Value) -> String {
        value.named(&self.protocol.roles.iter().map(|role| &*role.name).collect::<Vec<_>>())
    }

    fn show_position(&self, position: NodePosition) -> String {
        let name = &self.protocol.role(RoleId(u32::from(position.role))).name;
        match self.env.layout.roles.get(usize::from(position.role)) {
            Some(role) if role.partitions > 1 => {
                format!("{name}.{}.{}", position.instance, position.partition)
            }
            _ => format!("{name}.{}", position.instance),
        }
    }

    /// The address that `at p` binds for a node.
    fn location(&self, position: NodePosition) -> Value {
        let family = self.protocol.family(RoleId(u32::from(position.role)));
        Value::Addr(family.0 as u16, position.instance)
    }
}
