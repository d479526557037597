//! The plan executor: runs a [`RolePlan`] on type-erased values.
//!
//! It follows the plan exactly, with the simplest data structures, so that bugs in plans become visible. Views are
//! maintained only by their delta pipelines, reads use the index that the plan names, and lists of events keep
//! duplicates wherever the plan does not remove them. The plan's claims (single derivations, distinct heads, group
//! sizes and so on) are asserted at run time.
//!
//! [`pipe`] runs a pipeline, [`apply`] changes state and releases views, and [`tick`] orders the phases of a tick.
//! [`aggregate`], [`machines`] and [`timers`] implement those features. There is no WAL and no wire format.

pub mod aggregate;
pub mod apply;
pub mod machines;
pub mod pipe;
pub mod store;
pub mod tick;
pub mod timers;

pub(crate) use crate::engine::Fired;
use crate::engine::{Engine, Facts, Failure, Input, Outcome, Row};
use crate::machines::MachineState;
use anabranch_core::arith::Overflows;
use anabranch_core::node::{Broken, Env, Ids, Leaves, Setup, TickArgs};
use anabranch_core::value::Value;
use anabranch_lang::ir::LeafId;
use anabranch_lang::ir::{MachineId, Protocol, RelId, RoleId};
use anabranch_lang::plan::*;
use apply::ViewState;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use store::Store;
use timers::Waits;

/// The executor of one node.
#[derive(Clone)]
pub struct Exec {
    protocol: Arc<Protocol>,
    plan: Arc<RolePlan>,
    leaves: Arc<dyn Leaves>,
    env: Env,
    node: u32,
    ids: Ids,
    incarnation: u64,
    replaced: bool,
    tick: u64,
    args: TickArgs,
    /// The stored relations. Each is copy-on-write, and shared with the forks of this node.
    stores: Vec<Arc<Store>>,
    views: BTreeMap<RelIx, Arc<ViewState>>,
    /// Rows derived for insert-only recursive views since their last release.
    candidates: BTreeMap<RelIx, BTreeSet<Row>>,
    /// Recursive units with changed inputs.
    dirty_units: BTreeSet<usize>,
    /// The rows of a recursive unit's members while it is recomputed.
    work: BTreeMap<RelIx, BTreeSet<Row>>,
    /// For each standing rule, the rows to insert when the rule is next run.
    pending: Vec<BTreeSet<Row>>,
    /// The worklist of a recursive stratum.
    queue: Option<VecDeque<(RelIx, Row)>>,
    /// Contributions to aggregated events of this tick.
    contributed: BTreeMap<RelIx, Vec<pipe::Contribution>>,
    machines: BTreeMap<MachineId, MachineState>,
    waits: Waits,
    /// A tick fails if a relation has more rows than this.
    bound: usize,
    /// Rows of events that the last tick scheduled.
    scheduled: BTreeMap<RelIx, BTreeSet<Row>>,
    /// Records which rules have fired. Shared with all forks.
    fired: Option<Fired>,
    /// Whether `random()` returns one of two numbers, so that two protocols can generate the same.
    pub(crate) has_few_random_values: bool,
    /// Whether outcomes omit their facts.
    lean: bool,
    /// See [`Engine::insist`]. `no_value` is the gravest arithmetic error.
    insists: bool,
    no_value: Cell<Option<Failure>>,
    /// The expressions that have overflowed since this was last emptied, if their errors may stop the node.
    overflowed: RefCell<Vec<LeafId>>,
    overflows: Overflows,
    /// The durable tables and state machines after the last successful tick.
    durable: (BTreeMap<RelIx, Arc<Store>>, BTreeMap<MachineId, MachineState>),
}

impl Exec {
    /// Creates a node with empty state. `setup.params` must hold all parameters without a default, and `defaults` the
    /// others.
    pub fn new(
        protocol: Arc<Protocol>,
        leaves: Arc<dyn Leaves>,
        setup: &Setup,
        defaults: &BTreeMap<String, Value>,
    ) -> Exec {
        let plan = lower(&protocol, RoleId(u32::from(setup.position.role)));
        Exec::with_plan(protocol, plan, leaves, setup, defaults)
    }

    /// Like [`Exec::new`], with a plan from the caller, which may have been modified.
    pub fn with_plan(
        protocol: Arc<Protocol>,
        plan: impl Into<Arc<RolePlan>>,
        leaves: Arc<dyn Leaves>,
        setup: &Setup,
        defaults: &BTreeMap<String, Value>,
    ) -> Exec {
        let plan = plan.into();
        let mut params = defaults.clone();
        params.extend(setup.params.clone());
        let env = Env { layout: setup.layout.clone(), position: setup.position, params };
        let mut exec = Exec {
            protocol,
            plan,
            leaves,
            env,
            node: setup.layout.index(setup.position).0,
            ids: setup.ids,
            incarnation: setup.incarnation,
            replaced: setup.replaced,
            tick: 0,
            args: TickArgs { now_ms: 0, seed: 0 },
            stores: vec![],
            views: BTreeMap::new(),
            candidates: BTreeMap::new(),
            dirty_units: BTreeSet::new(),
            work: BTreeMap::new(),
            pending: vec![],
            queue: None,
            contributed: BTreeMap::new(),
            machines: BTreeMap::new(),
            waits: Waits::default(),
            bound: usize::MAX,
            scheduled: BTreeMap::new(),
            fired: None,
            has_few_random_values: false,
            lean: false,
            insists: false,
            no_value: Cell::new(None),
            overflowed: RefCell::default(),
            overflows: Overflows::default(),
            durable: (BTreeMap::new(), BTreeMap::new()),
        };
        exec.begin();
        exec
    }

    /// Configures the executor for searches: it records in `fired` which rules fire, and skips the assertions about its
    /// plan. If `lean` is set, outcomes also omit their facts.
    pub fn note(mut self, fired: Fired, lean: bool) -> Exec {
        (self.fired, self.lean) = (Some(fired), lean);
        self
    }

    /// The plan that is executed.
    pub fn plan(&self) -> &RolePlan {
        &self.plan
    }

    /// Starts an incarnation from the durable state.
    fn begin(&mut self) {
        let plan = self.plan.clone();
        let (tables, machines) = self.durable.clone();
        self.stores = plan.relations.iter().map(|r| Arc::new(Store::new(r))).collect();
        self.views.clear();
        self.overflows = Overflows::default();
        self.candidates.clear();
        self.dirty_units = (0..plan.recursive.len()).filter(|n| !plan.recursive[*n].insert_only).collect();
        self.pending = vec![BTreeSet::new(); plan.standing.len()];
        self.queue = None;
        self.waits = Waits::default();
        self.scheduled.clear();
        self.tick = 0;
        self.machines = crate::machines::fresh(&self.protocol, plan.role, &*self.leaves);
        self.machines.extend(machines);

        for (i, relation) in plan.relations.iter().enumerate() {
            let Class::Instances(role) = &relation.class else { continue };
            let whole = self.protocol.family(*role).0 as u16;
            for instance in 0..self.env.layout.roles[role.index()].instances {
                self.apply(RelIx(i as u32), &vec![Value::Addr(whole, instance)], true);
            }
        }
        for p in &plan.init {
            for emitted in self.run_weighted(p, None, 1) {
                self.accumulate(emitted, 1);
            }
        }
        for (i, relation) in plan.relations.iter().enumerate() {
            let rel = RelIx(i as u32);
            let rows: Vec<Row> = match &relation.class {
                Class::MachineNext(m) => {
                    self.machines.get(m).map(|m| vec![Value::Int(i128::from(m.next))]).into_iter().collect()
                }
                Class::Var(first) => match tables.get(&rel) {
                    Some(store) => store.rows.iter().cloned().collect(),
                    None => vec![self.first_value(rel, first.as_ref())],
                },
                Class::Table => tables.get(&rel).into_iter().flat_map(|s| s.rows.iter().cloned()).collect(),
                _ => vec![],
            };
            for row in rows {
                self.apply(rel, &row, true);
            }
        }
        self.release_all();
        self.overflows.recovered(&Default::default());
        for store in &mut self.stores {
            let store = Arc::make_mut(store);
            store.news.clear();
            store.lost.clear();
            store.added.clear();
            store.removed.clear();
        }
        self.remember();
    }

    fn first_value(&self, rel: RelIx, first: Option<&PExpr>) -> Row {
        let relation = self.plan.relation(rel);
        let Some(first) = first else {
            let declared = self.protocol.relation(relation.source.expect("variables are declared"));
            return crate::eval::closed::bottom(declared, &self.protocol);
        };
        let value = self.evaluate(first, &|_| unreachable!("a constant"));
        match value.unwrap_or_else(|| panic!("the first value of `{}`", relation.name)) {
            Value::Tuple(items) if relation.columns.len() > 1 => items.to_vec(),
            value => vec![value],
        }
    }

    /// Saves the state that survives a crash.
    fn remember(&mut self) {
        let mut tables = BTreeMap::new();
        for (i, relation) in self.plan.relations.iter().enumerate() {
            if relation.durable && matches!(relation.class, Class::Table | Class::Var(_)) {
                tables.insert(RelIx(i as u32), self.stores[i].clone());
            }
        }
        let durable = |m: &MachineId| self.protocol.machines[m.index()].durable;
        let machines =
            self.machines.iter().filter(|(m, _)| durable(m)).map(|(m, s)| (*m, s.clone())).collect();
        self.durable = (tables, machines);
    }

    /// Mutable access to a relation's store.
    fn store(&mut self, rel: RelIx) -> &mut Store {
        Arc::make_mut(&mut self.stores[rel.index()])
    }

    fn is_event(&self, rel: RelIx) -> bool {
        matches!(
            self.plan.relation(rel).class,
            Class::Input(_) | Class::Event { .. } | Class::MachineInput(_) | Class::MachineOutput(_)
        )
    }

    /// Rows of all declared relations for which `is_included` holds.
    fn rows_of(&self, is_included: impl Fn(&Relation) -> bool) -> Facts {
        let mut facts = Facts::new();
        for (relation, store) in self.plan.relations.iter().zip(&self.stores) {
            let Some(source) = relation.source else { continue };
            let static_ = matches!(relation.class, Class::Instances(_));
            if !static_ && is_included(relation) && !store.rows.is_empty() {
                facts.insert(source, store.rows.clone());
            }
        }
        facts
    }

    fn rel(&self, source: RelId) -> Option<RelIx> {
        self.plan.of.get(&source).copied()
    }
}

impl Engine for Exec {
    fn tick(&mut self, input: &Input) -> Result<Outcome, Broken> {
        self.run_tick(input)
    }

    fn resting(&self) -> Facts {
        let event = |r: &Relation| {
            matches!(
                r.class,
                Class::Input(_) | Class::Event { .. } | Class::MachineInput(_) | Class::MachineOutput(_)
            )
        };
        self.rows_of(|r| !event(r))
    }

    fn fork(&self) -> Box<dyn Engine> {
        Box::new(self.clone())
    }

    fn hidden(&self) -> Option<Vec<Value>> {
        Some(self.machines.values().flat_map(MachineState::image).collect())
    }

    fn bound(&mut self, rows: usize) -> bool {
        self.bound = rows;
        true
    }

    fn insist(&mut self) {
        self.insists = true;
    }

    fn recover(&mut self, durable: &Facts) -> bool {
        for (table, rows) in durable {
            let mut store = Store::default();
            store.rows.clone_from(rows);
            self.durable.0.extend(self.rel(*table).map(|rel| (rel, Arc::new(store))));
        }
        self.crash();
        true
    }

    fn crash(&mut self) {
        self.incarnation += 1;
        self.replaced = false;
        self.begin();
    }
}
