//! The simulator's entry point: a protocol prepared for running plans.

use super::copies::{self, Copies};
use super::event_loop::World;
use super::oracle::{Check, Checks};
use super::pace::Pace;
use super::plan::{Plan, Shape};
use super::shadow::Shadow;
use super::shapes::Shapes;
use super::tracer::Tracer;
use super::workload::Workload;
use super::{Outcome, Violation};
use crate::engine::{Panic, catch_quietly};
use crate::property::Properties;
use crate::trace::Trace;
use anabranch_core::machine::ErasedMachine;
use anabranch_core::node::{Env, Layout, Leaves, Protocol, Setup};
use anabranch_core::value::Value;
use anabranch_core::wire::Reader;
use anabranch_lang::ir;
use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// Makes a check for a run.
pub type CheckMaker = Arc<dyn Fn() -> Box<dyn Check> + Send + Sync>;

/// Converts parameters to their declared types. A caller may give a duration as milliseconds, and a saved
/// counterexample must parse again.
fn typed(protocol: &dyn Protocol, params: BTreeMap<String, Value>) -> BTreeMap<String, Value> {
    let infos = &protocol.params;
    let typed = |(name, value): (String, Value)| {
        let found = infos.iter().find(|info| info.name == name).and_then(|info| {
            let mut bytes = Vec::new();
            info.schema.encode(&value, &mut bytes).ok()?;
            info.schema.decode(&mut Reader::new(&bytes)).ok()
        });
        (name, found.unwrap_or(value))
    };
    params.into_iter().map(typed).collect()
}

/// A protocol with its deployment and checks. A tester cannot leave its thread, so each thread makes its own.
pub struct Tester {
    /// The protocol.
    pub protocol: &'static dyn Protocol,
    /// The number of nodes of each role.
    pub layout: Arc<Layout>,
    /// Parameters that differ from their defaults.
    pub params: BTreeMap<String, Value>,
    /// The protocol's schemas.
    pub shapes: Shapes,
    /// The time scales of the protocol's timers.
    pub pace: Pace,
    ir: Arc<ir::Protocol>,
    /// Messages that a tick may derive more than once, computed on first use.
    repeated: OnceCell<BTreeSet<ir::RelId>>,
    properties: Rc<Properties>,
    /// The properties for other layouts, which shrinking tries.
    others: RefCell<Vec<(Arc<Layout>, Rc<Properties>)>>,
    skips_barrier: bool,
    /// See [`Tester::for_comparison`].
    compares: bool,
    pub(super) checks: Vec<CheckMaker>,
    /// Rules that have fired in some run. The interpreter watches only the others.
    fired: RefCell<BTreeSet<ir::RuleId>>,
    /// Properties are evaluated after this number of macro-steps of a node, before a crash, and at the end.
    pub every: u32,
    /// Whether a request that no fault obstructs must get a response.
    pub answers: bool,
    /// Requests that may stay unanswered even so, such as long polls.
    pub may_wait: Vec<String>,
}

/// The expressions of a compiled protocol, shared.
pub(super) struct Thunks(pub &'static dyn Protocol);

impl Leaves for Thunks {
    fn eval(&self, leaf: u32, values: &[Value], env: &Env) -> Result<Value, anabranch_core::arith::Error> {
        self.0.leaves().eval(leaf, values, env)
    }
    fn matches(&self, leaf: u32, value: &Value, env: &Env) -> Option<Option<Vec<Value>>> {
        self.0.leaves().matches(leaf, value, env)
    }
    fn machine(&self, machine: u32) -> Option<Box<dyn ErasedMachine>> {
        self.0.leaves().machine(machine)
    }
}

fn properties(
    protocol: &'static dyn Protocol,
    ir: &Arc<ir::Protocol>,
    layout: &Arc<Layout>,
    params: &BTreeMap<String, Value>,
) -> Properties {
    let mut all: BTreeMap<String, Value> =
        protocol.params.iter().filter_map(|p| Some((p.name.to_string(), p.default.clone()?))).collect();
    all.extend(params.clone());
    let places = (0..ir.rules.len()).map(|i| place(protocol, ir, i)).collect();
    let columns = (0..ir.roles.len() as u16)
        .flat_map(|role| crate::compiled::RoleShapes::new(ir, protocol, role).columns);
    Properties::new(ir.clone(), Arc::new(Thunks(protocol)), layout.clone(), all)
        .with_places(places)
        .with_columns(columns.collect())
}

/// A rule's location in the user's file.
pub(super) fn place(protocol: &dyn Protocol, ir: &ir::Protocol, rule: usize) -> String {
    let known = protocol.rule_places.get(rule).map(ToString::to_string);
    known.unwrap_or_else(|| format!("{}:{}", ir.name, ir.rules[rule].place.0.start().line))
}

impl Tester {
    /// Prepares a protocol for simulation. The error lists the problems with the layout or parameters, one sentence
    /// each.
    pub fn new(
        protocol: &'static dyn Protocol,
        layout: Layout,
        params: BTreeMap<String, Value>,
    ) -> Result<Tester, Vec<String>> {
        let problems = protocol.check(&layout, &params);
        if !problems.is_empty() {
            return Err(problems);
        }
        let params = typed(protocol, params);
        let ir = rules_of(protocol)?;
        let layout = Arc::new(layout);
        let properties = Rc::new(properties(protocol, &ir, &layout, &params));
        let mut shapes = Shapes::new(protocol);
        shapes.constants.set(&params);
        Ok(Tester {
            protocol,
            pace: Pace::of(&ir, &params),
            layout,
            params,
            shapes,
            repeated: OnceCell::new(),
            ir,
            properties,
            others: RefCell::default(),
            skips_barrier: false,
            compares: false,
            checks: Vec::new(),
            fired: RefCell::default(),
            every: 4,
            answers: true,
            may_wait: Vec::new(),
        })
    }

    /// Whether the protocol permits `layout`.
    pub(crate) fn allows(&self, layout: &Layout) -> bool {
        *layout == *self.layout || self.protocol.check(layout, &self.params).is_empty()
    }

    fn properties_for(&self, layout: &Arc<Layout>) -> Rc<Properties> {
        if *layout == self.layout {
            return self.properties.clone();
        }
        let mut others = self.others.borrow_mut();
        if let Some((_, known)) = others.iter().find(|(l, _)| l == layout) {
            return known.clone();
        }
        let made = Rc::new(properties(self.protocol, &self.ir, layout, &self.params));
        others.push((layout.clone(), made.clone()));
        made
    }

    /// Adds a check to every run.
    pub fn with_check(mut self, maker: CheckMaker) -> Tester {
        self.checks.push(maker);
        self
    }

    /// Injects a bug, for tests of the simulator: nodes that share fate tick without waiting for each other.
    #[doc(hidden)]
    pub fn without_barrier(self) -> Tester {
        Tester { skips_barrier: true, ..self }
    }

    /// For runs whose responses are compared with those of another protocol. Nothing is checked, and a client has the same session
    /// in all shards, so that its requests have equal `Req`s in both protocols.
    pub(crate) fn for_comparison(self) -> Tester {
        Tester { compares: true, answers: false, ..self }
    }

    /// Whether runs are checked for the property with this name.
    pub(crate) fn looks_for(&self, property: &str) -> bool {
        self.is_built_in(property) || self.checks.iter().any(|make| make().name() == property)
    }

    pub(super) fn must_answer(&self, request: &str) -> bool {
        self.answers && !self.may_wait.iter().any(|waits| waits == request)
    }

    /// Whether a property is built in or declared by the protocol, and so needs no check written in Rust.
    pub(super) fn is_built_in(&self, property: &str) -> bool {
        const BUILT_IN: &str =
            "answered broken fate interpreter log no-value once panic recovery repeated wire";
        BUILT_IN.split(' ').any(|name| name == property)
            || self.ir.invariants.iter().any(|own| own.name == property)
    }

    /// The rules.
    pub fn ir(&self) -> &ir::Protocol {
        &self.ir
    }

    /// A rule's location in the user's file.
    pub fn place(&self, rule: usize) -> String {
        place(self.protocol, &self.ir, rule)
    }

    /// The protocol's properties.
    pub fn properties(&self) -> &Properties {
        &self.properties
    }

    /// Generates the plan for `seed`.
    pub fn plan(&self, shape: &Shape, workload: &Workload, seed: u64) -> Plan {
        let (layout, params) = (self.layout.clone(), self.params.clone());
        Plan::generate(self.protocol, layout, params, shape, &self.pace, workload, seed)
    }

    /// Runs a plan.
    pub fn run(&self, plan: &Plan) -> Outcome {
        self.go(plan, None, None, self.every, u64::MAX).0
    }

    /// Runs a plan and compares every tick of every node with the reference interpreter. Speculation is switched off,
    /// because the interpreter cannot roll back.
    pub fn run_compared(&self, plan: &Plan) -> Outcome {
        let mut plan = plan.clone();
        plan.vary.speculates = false;
        let plan = &plan;
        let shadow = Shadow::new(self.protocol, &self.ir, plan, &self.fired.borrow());
        self.go(plan, Some(Box::new(shadow)), None, self.every, u64::MAX).0
    }

    /// Runs a plan and records a trace. Properties are evaluated after every macro-step.
    pub fn replay(&self, plan: &Plan) -> (Outcome, Trace) {
        let tracer = Tracer::new(self.protocol, &self.ir, plan);
        // The interpreter knows which rule derived a row, but cannot roll back with a speculating node.
        let shadow = || Box::new(Shadow::new(self.protocol, &self.ir, plan, &BTreeSet::new()).with_origins());
        let (outcome, trace) = self.go(plan, (!plan.vary.speculates).then(shadow), Some(tracer), 1, u64::MAX);
        (outcome, trace.unwrap_or_default())
    }

    /// Like [`Tester::replay`], but much faster: without the interpreter, the trace does not say which of a relation's
    /// rules derived a row.
    pub fn trace(&self, plan: &Plan) -> (Outcome, Trace) {
        let (outcome, trace) =
            self.go(plan, None, Some(Tracer::new(self.protocol, &self.ir, plan)), 1, u64::MAX);
        (outcome, trace.unwrap_or_default())
    }

    /// Runs a plan and evaluates properties after every macro-step. The first violating state ends the run.
    pub fn run_closely(&self, plan: &Plan) -> Outcome {
        self.run_closely_for(plan, u64::MAX)
    }

    /// Like [`Tester::run_closely`], for at most `events` events. A run that hits the limit skips the end-of-run
    /// checks.
    pub(crate) fn run_closely_for(&self, plan: &Plan, events: u64) -> Outcome {
        self.go(plan, None, None, 1, events).0
    }

    /// Runs a plan, and also returns whether a node has an alarm at the end.
    pub(super) fn run_for_alarm(&self, plan: &Plan) -> (Outcome, bool) {
        self.with_world(plan, None, None, self.every, u64::MAX, |world| {
            let mut nodes = world.homes.iter().filter_map(|home| home.running.as_ref());
            let has_alarm = nodes
                .any(|running| running.node().some_rows("alarm", 0, 1).is_some_and(|rows| !rows.is_empty()));
            (world.outcome, has_alarm)
        })
    }

    fn go(
        &self,
        plan: &Plan,
        shadow: Option<Box<Shadow>>,
        tracer: Option<Tracer>,
        every: u32,
        events: u64,
    ) -> (Outcome, Option<Trace>) {
        self.with_world(plan, shadow, tracer, every, events, |world| {
            (world.outcome, world.tracer.map(Tracer::finish))
        })
    }

    /// Runs a plan, and passes its final state to `end`.
    fn with_world<T>(
        &self,
        plan: &Plan,
        shadow: Option<Box<Shadow>>,
        tracer: Option<Tracer>,
        every: u32,
        events: u64,
        end: fn(World<'_>) -> T,
    ) -> T {
        let own = self.checks.iter().map(|make| make()).collect();
        let properties = self.properties_for(&plan.layout);
        let names = self.shapes.requests.iter().flatten().map(|request| request.name);
        let owed = names.filter(|name| self.must_answer(name)).collect();
        let mut checks = Checks::new(
            &self.shapes,
            (!self.compares).then_some(&properties),
            &plan.layout,
            own,
            every,
            owed,
        );
        checks.begin(|position| {
            self.protocol
                .node(Setup { params: plan.params.clone(), ..Setup::first(plan.layout.clone(), position) })
        });
        let mut world = World::new(self.protocol, plan, &self.shapes, checks);
        world.clients.iter_mut().filter(|_| self.compares).for_each(|client| client.core.share_session());
        world.shadow = shadow;
        world.skips_barrier = self.skips_barrier;
        // For duplicates, nodes report all rows at every tick. A run of minutes would cost as much as hundreds of
        // others.
        if plan.vary.repeats && plan.calm_us < 20_000_000 {
            let repeated = self.repeated.get_or_init(|| copies::kinds(&self.ir));
            if !repeated.is_empty() {
                world.copies = Some(Copies::new(self.protocol, &self.ir, repeated, plan));
            }
        }
        // Message keys are not checked under speculation, where a received message may be rolled back.
        let messages = self
            .ir
            .relations
            .iter()
            .filter(|r| r.kind == ir::RelationKind::Message && r.call.is_none() && !plan.vary.speculates);
        world.keyed = messages.filter_map(|r| Some((r.name.clone(), (r.key?, BTreeMap::new())))).collect();
        world.tracer = tracer;
        world.most_events = events;
        // A node's panic is a violation too. Afterwards, only the run's results and trace are read.
        if let Err(Panic(text)) = catch_quietly(|| world.run()) {
            let violation =
                Violation { property: "panic".into(), text, time_us: world.now_us, nodes: Vec::new() };
            world.trace_violation(&violation);
            world.outcome.violation = Some(violation);
        }
        world.outcome.held = world.checks.held();
        world.outcome.checking_cost += world.checks.checking_cost;
        world.outcome.coverage.matched = world.checks.matched();
        let calls = std::mem::take(&mut world.outcome.calls);
        world.outcome.coverage.called(&calls);
        world.outcome.calls = calls;
        if let Some(shadow) = &mut world.shadow {
            (world.outcome.compared, world.outcome.coverage.watched) = (shadow.ticks, 1);
            world.outcome.coverage.fired = std::mem::take(&mut shadow.fired);
            self.fired.borrow_mut().extend(&world.outcome.coverage.fired);
        }
        end(world)
    }
}

/// Parses the rules of a compiled protocol. That takes as long as several runs, so each thread caches the last result.
pub(super) fn rules_of(protocol: &dyn Protocol) -> Result<Arc<ir::Protocol>, Vec<String>> {
    thread_local! {
        static LAST: RefCell<Option<(&'static str, Arc<ir::Protocol>)>> = const { RefCell::new(None) };
    }
    let text = protocol.text;
    if let Some((_, rules)) = LAST.with_borrow(Clone::clone).filter(|(last, _)| *last == text) {
        return Ok(rules);
    }
    let parsed = anabranch_lang::reparse(text);
    let rules = Arc::new(parsed.map_err(|errors| Vec::from_iter(errors.into_iter().map(|d| d.message)))?);
    LAST.set(Some((text, rules.clone())));
    Ok(rules)
}
