//! Runs a pipeline as a nested loop over the current state, and collects what it emits.

use super::Exec;
use super::store::project;
use crate::engine::{Failure, Row};
use crate::eval::symbol::plain;
use crate::eval::ty::Ty;
use crate::tick_values::small_random;
use crate::tick_values::{self, Minter};
use anabranch_core::arith::Error;
use anabranch_core::node::Broken;
use anabranch_core::value::Value;
use anabranch_lang::ir;
use anabranch_lang::ir::LeafId;
use anabranch_lang::plan::*;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

/// One emission of a pipeline, with its expressions evaluated.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Emitted {
    /// [`Emit::Row`].
    Row(RelIx, Row),
    /// [`Emit::Contribute`].
    Contribute(RelIx, Contribution),
    /// [`Emit::Next`].
    Next(RelIx, Row),
    /// [`Emit::Delete`]: the index and the values given.
    Delete(RelIx, IndexIx, Vec<Option<Value>>),
    /// [`Emit::Send`].
    Send(ir::RelId, Row, Value),
    /// [`Emit::Reply`].
    Reply(ir::RelId, Value, Row),
    /// [`Emit::Refuse`].
    Refuse(ir::RelId, Value, Value),
    /// [`Emit::Redirect`].
    Redirect(ir::RelId, Value, Value),
}

/// One match of an aggregated rule's body.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Contribution {
    /// Values of the group's variables.
    pub group: Vec<Value>,
    /// The arguments of each aggregate.
    pub args: Vec<Vec<Value>>,
    /// The binding that `index()` assigns a number to.
    pub binding: Vec<Value>,
}

/// The values of a pipeline's slots.
type Slots = Vec<Option<Value>>;

struct Run<'e> {
    exec: &'e Exec,
    /// The emissions, each with the index of its tail.
    out: Vec<(usize, Emitted)>,
    start: Option<(RelIx, &'e Row)>,
}

impl Exec {
    /// Runs a pipeline from a row (`Source::Change`) or from all rows of its start.
    pub fn run(&self, p: &Pipeline, change: Option<&Row>) -> Vec<Emitted> {
        let mut run = Run { exec: self, out: vec![], start: None };
        let mut slots: Slots = vec![None; p.vars.len()];
        let mut distinct_start = true;
        match &p.start {
            Start::Unit => run.ops(p, 0, &mut slots),
            Start::Rows { rel, source, cols } => {
                let store = &self.stores[rel.index()];
                let rows: Vec<&Row> = match source {
                    Source::Change => {
                        let row = change.expect("a row to start from");
                        run.start = Some((*rel, row));
                        vec![row]
                    }
                    Source::New => store.news.iter().collect(),
                    Source::All if self.is_event(*rel) => store.list.iter().collect(),
                    Source::All => store.rows.iter().collect(),
                };
                distinct_start =
                    self.fired.is_none() && rows.iter().collect::<BTreeSet<_>>().len() == rows.len();
                for row in rows {
                    let mut slots = slots.clone();
                    if self.columns(p, cols, row, &mut slots) {
                        run.ops(p, 0, &mut slots);
                    }
                }
            }
        }
        if self.fired.is_some() {
            return run.out.into_iter().map(|(_, e)| e).collect();
        }
        let reads_lists = p.ops.iter().any(|op| matches!(op, Op::Probe(a) if self.is_event(a.rel)));
        for (t, tail) in p.tails.iter().enumerate() {
            if tail.distinct && distinct_start && !reads_lists {
                let own: Vec<&Emitted> = run.out.iter().filter(|(n, _)| *n == t).map(|(_, e)| e).collect();
                let set: BTreeSet<&&Emitted> = own.iter().collect();
                assert_eq!(set.len(), own.len(), "not distinct: {}\n{own:?}", self.plan.text(p));
            }
        }
        run.out.into_iter().map(|(_, e)| e).collect()
    }

    /// Matches the columns of a row, and binds slots.
    fn columns(&self, p: &Pipeline, cols: &[Col], row: &[Value], slots: &mut Slots) -> bool {
        cols.iter().zip(row).all(|(col, value)| self.column(p, col, value, slots))
    }

    fn column(&self, p: &Pipeline, col: &Col, value: &Value, slots: &mut Slots) -> bool {
        match col {
            Col::Skip => true,
            Col::Bind(s) => {
                assert!(slots[s.index()].is_none(), "bound twice: {}", p.vars[s.index()].name);
                slots[s.index()] = Some(value.clone());
                true
            }
            Col::Check(e) => self.value(p, e, slots).as_ref() == Some(value),
            Col::Same(s) => slots[s.index()].as_ref().expect("bound to the left") == value,
            Col::Match(n, vars) => {
                let matched = self.leaves.matches(n.leaf.0, value, &self.env);
                let matched =
                    matched.unwrap_or_else(|| panic!("the pattern {:?} does not fit {value:?}", n.tokens));
                let Some(values) = matched else { return false };
                vars.iter().zip(values).all(|((slot, binds), value)| {
                    if *binds {
                        slots[slot.index()] = Some(value);
                        return true;
                    }
                    *slots[slot.index()].as_ref().expect("bound before") == value
                })
            }
        }
    }

    /// Evaluates an expression. Returns `None` on an arithmetic error.
    pub fn value(&self, p: &Pipeline, e: &PExpr, slots: &Slots) -> Option<Value> {
        self.evaluate(e, &|s| match &slots[s.index()] {
            Some(value) => value.clone(),
            None => panic!("`{}` is not bound in {}", p.vars[s.index()].name, self.plan.text(p)),
        })
    }

    /// Evaluates an expression over the given slots. Returns `None` on an arithmetic error.
    pub fn evaluate(&self, e: &PExpr, slot: &dyn Fn(Slot) -> Value) -> Option<Value> {
        let tuple = |slots: &[Slot]| match slots {
            [one] => slot(*one),
            all => Value::tuple(all.iter().map(|s| slot(*s))),
        };
        let e = match e {
            PExpr::Var(s) => return Some(slot(*s)),
            PExpr::Found(_, slots) => return Some(Value::Option(Some(Box::new(tuple(slots))))),
            PExpr::Missing(_) => return Some(Value::Option(None)),
            PExpr::Sound(all) => {
                'next: for c in all {
                    for condition in &c.conditions {
                        match plain(&Ty::Bool, self.evaluate(condition, slot)?) {
                            Value::Bool(true) => {}
                            Value::Bool(false) => continue 'next,
                            other => panic!("`if` on {other:?}"),
                        }
                    }
                    self.evaluate(&c.value, slot)?;
                }
                return Some(Value::Bool(true));
            }
            PExpr::Rust(e) => e,
        };
        let mut values: Vec<Value> = e.vars.iter().map(|s| slot(*s)).collect();
        for (i, hole) in e.holes.iter().enumerate() {
            let all = |binding: &[Slot]| binding.iter().map(|s| slot(*s)).collect::<Vec<_>>();
            values.push(match hole {
                Hole::Lookup { rel, index, key } => {
                    let key = key.iter().map(|k| self.evaluate(k, slot)).collect::<Option<Vec<Value>>>()?;
                    let row = self.stores[rel.index()].probe(index.index(), &key).next();
                    Value::Option(row.map(|row| {
                        Box::new(match &row[key.len()..] {
                            [one] => one.clone(),
                            all => Value::tuple(all.iter().cloned()),
                        })
                    }))
                }
                Hole::Slot(s) => slot(*s),
                Hole::Unique { binding, route, .. } => {
                    let minter =
                        Minter::new(self.ids, self.node, self.incarnation, self.tick, self.args.seed);
                    let key = route.map(slot);
                    Value::Id(tick_values::unique(minter, e.expr.leaf, i, &all(binding), key.as_ref()))
                }
                Hole::Random { .. } if self.has_few_random_values => small_random(self.args.seed),
                Hole::Random { binding } => {
                    let number = tick_values::random(self.args.seed, e.expr.leaf, i, &all(binding));
                    Value::Int(i128::from(number))
                }
                Hole::NowMs => Value::Int(i128::from(self.args.now_ms)),
            });
        }
        let value = self.leaves.eval(e.expr.leaf.0, &values, &self.env);
        if let (Err(error), false) = (&value, e.early) {
            self.note_error(Failure { stops: e.stops, leaf: e.expr.leaf }, *error);
        }
        value.ok()
    }

    pub(super) fn note_error(&self, failure: Failure, error: Error) {
        self.no_value.set(self.no_value.get().max(Some(failure)));
        self.overflowed
            .borrow_mut()
            .extend((failure.stops && error == Error::Overflow).then_some(failure.leaf));
    }

    /// Runs `work` for rules over state, and lists each overflow in it that may stop the node.
    pub(super) fn with_overflows<T>(&self, work: impl FnOnce() -> T) -> (T, Vec<LeafId>) {
        self.overflowed.take();
        (work(), self.overflowed.take())
    }

    /// Runs a pipeline for a row that comes or goes with `weight`.
    pub(super) fn run_weighted(&self, p: &Pipeline, row: Option<&Row>, weight: i64) -> Vec<Emitted> {
        let (emitted, overflowed) = self.with_overflows(|| self.run(p, row));
        overflowed.iter().for_each(|leaf| self.overflows.weigh(Error::Overflow, leaf.0, "", weight));
        emitted
    }

    /// Runs a pipeline of a recursive unit that is being recomputed.
    pub(super) fn run_again(&self, p: &Pipeline, row: Option<&Row>, unit: usize) -> Vec<Emitted> {
        let (emitted, overflowed) = self.with_overflows(|| self.run(p, row));
        overflowed.iter().for_each(|leaf| self.overflows.recount(Error::Overflow, leaf.0, "", unit));
        emitted
    }

    /// Runs `work` for rules with a driving event. An arithmetic error in it fails the tick if it stops the node, or
    /// `insists` is set. Views are exempt, because their maintenance also sees combinations of rows that exist in no tick.
    pub(super) fn insisting<T>(&self, work: impl FnOnce() -> T) -> Result<T, Broken> {
        self.no_value.take();
        let done = work();
        let failure = self.no_value.take().filter(|failure| failure.stops || self.insists);
        failure.map_or(Ok(done), |failure| Err(failure.broken(&self.protocol)))
    }
}

impl<'e> Run<'e> {
    fn ops(&mut self, p: &Pipeline, at: usize, slots: &mut Slots) {
        match p.ops.get(at) {
            Some(op) => self.op(p, op, slots, &mut |run, slots| run.ops(p, at + 1, slots)),
            None => (0..p.tails.len()).for_each(|t| self.tail(p, t, 0, slots)),
        }
    }

    fn tail(&mut self, p: &Pipeline, t: usize, at: usize, slots: &mut Slots) {
        match p.tails[t].ops.get(at) {
            Some(op) => self.op(p, op, slots, &mut |run, slots| run.tail(p, t, at + 1, slots)),
            None => {
                let Some(emitted) = self.emitted(p, &p.tails[t].emit, slots) else { return };
                if let (Some(fired), Some(rule)) = (&self.exec.fired, p.tails[t].rule.or(p.rule)) {
                    fired[rule.index()].store(true, Relaxed);
                }
                self.out.push((t, emitted));
            }
        }
    }

    fn op(&mut self, p: &Pipeline, op: &Op, slots: &mut Slots, go: &mut dyn FnMut(&mut Self, &mut Slots)) {
        match op {
            Op::Probe(access) => {
                let Some(found) = self.matches(p, access, slots) else { return };
                assert!(!access.unique || found.len() <= 1, "not unique: {}", self.exec.plan.text(p));
                let limit = if access.once { 1 } else { usize::MAX };
                found.into_iter().take(limit).for_each(|mut slots| go(self, &mut slots));
            }
            Op::Absent(access) => {
                if self.matches(p, access, slots).is_some_and(|found| found.is_empty()) {
                    go(self, slots);
                }
            }
            Op::If(e) => match self.exec.value(p, e, slots).map(|value| plain(&Ty::Bool, value)) {
                Some(Value::Bool(true)) => go(self, slots),
                Some(Value::Bool(false)) | None => {}
                Some(other) => panic!("`if` on {other:?}"),
            },
            Op::Let(col, e) => {
                let Some(value) = self.exec.value(p, e, slots) else { return };
                let mut slots = slots.clone();
                if self.exec.column(p, col, &value, &mut slots) {
                    go(self, &mut slots);
                }
            }
            Op::For(col, e) => {
                let Some(list) = self.exec.value(p, e, slots) else { return };
                let list = plain(&Ty::List(Box::new(Ty::Unknown)), list);
                let Value::List(items) = list else { panic!("`for` on no list") };
                for item in items.iter() {
                    let mut slots = slots.clone();
                    if self.exec.column(p, col, item, &mut slots) {
                        go(self, &mut slots);
                    }
                }
            }
        }
    }

    /// The slots for each row that an access matches. Returns `None` if its key has an arithmetic error.
    fn matches(&self, p: &Pipeline, access: &Access, slots: &Slots) -> Option<Vec<Slots>> {
        let exec = self.exec;
        let store = &exec.stores[access.rel.index()];
        let index = &exec.plan.relation(access.rel).indexes[access.index.index()];
        let rows: Vec<&Row> = match access.version {
            Version::Now => {
                let key: Option<Vec<Value>> = (index.columns.iter())
                    .map(|c| match &access.cols[*c] {
                        Col::Check(e) => exec.value(p, e, slots),
                        other => panic!("column {c} of an index is {other:?}"),
                    })
                    .collect();
                exec.assert_probed(access.rel);
                store.probe(access.index.index(), &key?).collect()
            }
            Version::Old => {
                assert!(index.old && exec.plan.relation(access.rel).track.old, "old is not kept");
                store.old().collect()
            }
            Version::New => {
                assert!(index.new && exec.plan.relation(access.rel).track.new, "news are not kept");
                store.news.iter().collect()
            }
            Version::Work => exec.work[&access.rel].iter().collect(),
        };
        let mut found = vec![];
        for row in rows {
            if access.exclude_start {
                let (rel, start) = self.start.expect("a pipeline that starts from a change");
                assert_eq!(rel, access.rel, "the start is of the same relation");
                if start == row {
                    continue;
                }
            }
            let mut slots = slots.clone();
            if exec.columns(p, &access.cols, row, &mut slots) {
                found.push(slots);
            }
        }
        Some(found)
    }

    /// Evaluates a head. Returns `None` on an arithmetic error.
    fn emitted(&self, p: &Pipeline, emit: &Emit, slots: &Slots) -> Option<Emitted> {
        let one = |e: &PExpr| self.exec.value(p, e, slots);
        let all = |es: &[PExpr]| es.iter().map(one).collect::<Option<Row>>();
        let slot = |s: &Slot| slots[s.index()].clone().expect("bound");
        Some(match emit {
            Emit::Row { rel, args } => Emitted::Row(*rel, all(args)?),
            Emit::Contribute { rel, group, args, binding } => Emitted::Contribute(
                *rel,
                Contribution {
                    group: group.iter().map(slot).collect(),
                    args: args.iter().map(|a| all(a)).collect::<Option<_>>()?,
                    binding: binding.iter().map(slot).collect(),
                },
            ),
            Emit::Next { rel, args } => Emitted::Next(*rel, all(args)?),
            Emit::Delete { rel, index, args, .. } => {
                let given = args.iter().map(|e| match e {
                    None => Some(None),
                    Some(e) => one(e).map(Some),
                });
                Emitted::Delete(*rel, *index, given.collect::<Option<_>>()?)
            }
            Emit::Send { rel, args, to } => Emitted::Send(*rel, all(args)?, one(to)?),
            Emit::Reply { rel, req, args } => Emitted::Reply(*rel, one(req)?, all(args)?),
            Emit::Refuse { rel, req, error } => Emitted::Refuse(*rel, one(req)?, one(error)?),
            Emit::Redirect { rel, req, to } => Emitted::Redirect(*rel, one(req)?, one(to)?),
        })
    }
}

/// Projects a deletion's pattern onto the columns of an index.
pub(crate) fn delete_key(columns: &[usize], given: &[Option<Value>]) -> Vec<Value> {
    let row: Row = given.iter().map(|v| v.clone().unwrap_or(Value::Unit)).collect();
    project(&row, columns)
}
