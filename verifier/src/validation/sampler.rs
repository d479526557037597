//! Random states and inputs of a role.
//!
//! Each trial has very few values, so that rows join, and different rows collide under expressions such as `x % 2` or
//! `qty * price`. Half of the trials also have constants of the program, so that guards pass.

use crate::engine::{Facts, Row};
use crate::eval::Items;
use crate::eval::items::schema;
use crate::eval::ty::{Ty, Width};
use crate::random::Rng;
use crate::workload::{Constants, compose, made_up_id};
use anabranch_core::data::{Bytes, Schema};
use anabranch_core::id::Req;
use anabranch_core::node::Layout;
use anabranch_core::value::Value;
use anabranch_lang::ir::summary::mentions;
use anabranch_lang::ir::{Protocol, RelId, RelationKind, RoleId, Rule};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of rows of a table or an input.
const ROWS: usize = 4;

pub(super) struct Sampler<'a> {
    protocol: &'a Protocol,
    layout: &'a Layout,
    constants: Constants,
    /// The column types of the role's tables and events.
    relations: BTreeMap<RelId, Vec<Schema>>,
    /// The relations that the changed rules read, directly or through views. These usually get rows.
    focus: BTreeSet<RelId>,
    /// How many ids, requests and durations this trial has.
    range: usize,
    ints: Vec<i128>,
    texts: Vec<String>,
}

impl<'a> Sampler<'a> {
    pub fn new(
        protocol: &'a Protocol,
        role: RoleId,
        changed: &[&Rule],
        items: &Items,
        layout: &'a Layout,
    ) -> Sampler<'a> {
        let shapes = items.shapes(protocol);
        let mut relations = BTreeMap::new();
        for (rel, relation) in (0..).map(RelId).zip(&protocol.relations) {
            // The interpreter raises `start` itself, and a state machine accepts only consistent inputs.
            let is_free = relation.kind != RelationKind::Start && !relation.kind.is_machine_input();
            if relation.role == Some(role) && (relation.is_table() || relation.is_event() && is_free) {
                let columns = relation.columns.iter().map(|c| schema(&Ty::parse(&c.ty, protocol), &shapes));
                relations.insert(rel, columns.collect());
            }
        }
        let (mut focus, mut open) = (BTreeSet::new(), changed.to_vec());
        while let Some(rule) = open.pop() {
            for rel in mentions(rule).into_iter().map(|mention| mention.rel) {
                if focus.insert(rel) && protocol.relation(rel).kind == RelationKind::View {
                    open.extend(protocol.rules.iter().filter(|rule| rule.head.relation() == Some(rel)));
                }
            }
        }
        let mut constants = Constants::of(protocol);
        items.used_by(protocol).into_iter().for_each(|body| constants.tokens(body));
        Sampler {
            protocol,
            layout,
            constants,
            relations,
            focus,
            range: 1,
            ints: Vec::new(),
            texts: Vec::new(),
        }
    }

    /// Chooses the values of the next trial.
    pub(crate) fn choose_values(&mut self, rng: &mut Rng) {
        self.range = rng.within(1, 4);
        let least = i128::from(rng.percent(25));
        self.ints = (least..).take(self.range).collect();
        self.texts = ["a", "b", "", "ab"].into_iter().take(self.range).map(String::from).collect();
        if rng.percent(50) {
            let (ints, texts) = (Vec::from_iter(&self.constants.ints), Vec::from_iter(&self.constants.strs));
            for _ in 0..rng.within(1, 3) {
                let near = |rng: &mut Rng| rng.pick(&ints).saturating_add(*rng.pick(&[-1, 0, 0, 1]));
                self.ints.extend((!ints.is_empty()).then(|| near(rng)));
                self.texts.extend((!texts.is_empty()).then(|| rng.pick(&texts).to_string()));
            }
        }
    }

    /// Rows for the role's tables and variables.
    pub fn state(&self, rng: &mut Rng) -> Facts {
        let mut state = Facts::new();
        for rel in self.relations.keys().filter(|rel| self.protocol.relation(**rel).is_table()) {
            if rng.percent(if self.focus.contains(rel) { 75 } else { 30 }) {
                state.insert(*rel, self.rows(*rel, &BTreeSet::new(), rng));
            }
        }
        state
    }

    /// The inputs of a tick. They include derived events, and new rows of tables, as if other rules had derived them.
    pub fn inputs(&self, state: &Facts, rng: &mut Rng) -> Facts {
        let mut inputs = Facts::new();
        for rel in self.relations.keys() {
            let percent = match (self.focus.contains(rel), self.protocol.relation(*rel).is_table()) {
                (true, false) => 65,
                (true, true) => 25,
                (false, false) => 8,
                (false, true) => 0,
            };
            if rng.percent(percent) {
                inputs.insert(*rel, self.rows(*rel, state.get(rel).unwrap_or(&BTreeSet::new()), rng));
            }
        }
        inputs
    }

    /// Some rows whose keys differ from each other, and from those of the `stored` rows.
    fn rows(&self, rel: RelId, stored: &BTreeSet<Row>, rng: &mut Rng) -> BTreeSet<Row> {
        let columns = &self.relations[&rel];
        let relation = self.protocol.relation(rel);
        // A client sends one list of arguments with each `Req`.
        let is_request = matches!(relation.kind, RelationKind::Request(_));
        let key = if is_request { 1 } else { relation.key.unwrap_or(columns.len()) };
        let mut rows = BTreeSet::<Row>::new();
        for _ in 0..rng.within(1, ROWS) {
            let row = Vec::from_iter(columns.iter().map(|column| self.value(column, rng)));
            if rows.iter().chain(stored).all(|other| other[..key] != row[..key]) {
                rows.insert(row);
            }
        }
        rows
    }

    fn value(&self, schema: &Schema, rng: &mut Rng) -> Value {
        let composed = |choice, rng: &mut Rng| compose(schema, choice, |part| self.value(part, rng));
        match schema {
            Schema::Bool => Value::Bool(rng.percent(50)),
            Schema::Int { signed, bits } => {
                let n = *rng.pick(&self.ints);
                let n = if *signed && rng.percent(20) { n.saturating_neg() } else { n };
                Value::Int(if (Width { signed: *signed, bits: *bits }).holds(n) { n } else { 0 })
            }
            Schema::Duration => Value::Duration(Duration::from_millis(rng.below(self.range) as u64)),
            Schema::Str => Value::str(rng.pick(&self.texts).as_str()),
            Schema::Bytes => Value::Bytes(Bytes::from(rng.pick(&self.texts).clone())),
            Schema::Addr(role) => {
                Value::Addr(*role, rng.below(self.layout.roles[usize::from(*role)].instances as usize) as u32)
            }
            Schema::Id => made_up_id(rng.below(self.range)),
            Schema::Req => Value::Req(Req { session: 1, number: rng.within(1, self.range) as u64 }),
            Schema::Option(_) => composed(usize::from(rng.percent(70)), rng),
            Schema::List(_) => composed(rng.below(3), rng),
            Schema::Enum(_, variants) if !variants.is_empty() => composed(rng.below(variants.len()), rng),
            _ => composed(0, rng),
        }
    }
}
