//! The inputs of a search: a [`System`] is a protocol with its layout and engines, and a [`Scope`] bounds its runs.

use super::SetupError;
use super::copies::Counted;
use super::external::Results;
use super::flow::Analyses;
use super::intern::Facts;
use crate::compiled::Compiled;
use crate::engine::Engine;
use crate::eval::symbol::IGNORED_ROUTE_BITS;
use crate::eval::{Closed, Items};
use crate::exec::{Exec, Fired};
use crate::interp::{DerivationCounter, Interp};
use crate::property::Properties;
use crate::random::Rng;
use crate::routing;
use crate::workload::{Call, Constants, Pool, RequestError};
use anabranch_core::count;
use anabranch_core::data::Schema;
use anabranch_core::id::Req;
use anabranch_core::node::{self, Env, Ids, Layout, Leaves, NodePosition, Setup, instance_of};
use anabranch_core::value::Value;
use anabranch_lang::ir::*;
use anabranch_lang::keys::Keys;
use anabranch_lang::plan::{RolePlan, lower};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

/// Makes a node's engine.
type EngineFactory = Arc<dyn Fn(&Setup) -> Box<dyn Engine>>;

/// A protocol in a layout, ready to run.
#[derive(Clone)]
pub struct System {
    /// The rules.
    pub protocol: Arc<Protocol>,
    /// The evaluator of the protocol's expressions.
    pub leaves: Arc<dyn Leaves>,
    /// Instances and partitions.
    pub layout: Arc<Layout>,
    /// All parameters.
    pub params: BTreeMap<String, Value>,
    maker: EngineFactory,
    /// The location of each rule in the user's file, if the rules were compiled.
    pub places: Vec<String>,
    /// Column schemas, by the text of their type. Descriptions of runs use them to name structs and fields.
    pub(crate) schemas: Arc<BTreeMap<String, Schema>>,
    /// The results of external functions.
    pub(super) results: Results,
    /// Which rules have fired so far, if the engine records that.
    pub fired: Option<Fired>,
    /// Every error that has halted a node in any run of this system or of its clones.
    pub halt_errors: Arc<std::sync::Mutex<BTreeSet<String>>>,
    /// The messages that may have several derivations in a tick, computed on demand.
    repeated: Arc<OnceLock<BTreeSet<RelId>>>,
    /// Computed on demand, once for all searches.
    analyses: Rc<OnceCell<Rc<Analyses>>>,
    /// A copy of the rules without their properties, made on demand.
    without_properties: Rc<OnceCell<Arc<Protocol>>>,
    /// The number of low bits of a route that are ignored when choosing a partition ([`IGNORED_ROUTE_BITS`]).
    pub(crate) ignored_route_bits: u32,
    /// Whether clients use alternative sessions, so that facts routed by a `Req`, or by an id generated for it, go to
    /// another partition.
    pub(crate) mirrored: bool,
}

/// A client stops following redirects after this number of attempts, which keeps the state space finite.
const ATTEMPTS: u32 = 4;

/// The index of the client that sent `req`, or a very large number if no client did.
pub(super) fn client_of(req: Req) -> usize {
    (req.session as u32).wrapping_sub(1) as usize
}

/// Defines the runs that a search covers. These bounds limit the model; they do not cut a search short.
#[derive(Clone, Debug)]
pub struct Scope {
    /// The requests of each client, which it sends one at a time.
    pub clients: Vec<Vec<Call>>,
    /// The maximum number of crashes.
    pub crashes: u32,
    /// The maximum number of timer rows that fire while anything else is in flight.
    pub timers: u32,
    /// Whether timer rows fire once nothing else can happen.
    pub quiet_timers: bool,
    /// The maximum total number of rows that fire, by timer name. Needed for timers that would create new states
    /// forever.
    pub limits: BTreeMap<String, u32>,
    /// The maximum number of rows that fire after a crash, by timer name, regardless of earlier firings. A crash is
    /// delayed until the timers with a limit of 0 here have fired. It also resets the clients' retry counts, because
    /// only later activity reveals what the crash lost.
    pub limits_after_crash: BTreeMap<String, u32>,
    /// Whether the limits ignore rows that fire while something is in flight and have no effect, as at a frozen
    /// partition.
    pub spare_idle: bool,
    /// The role whose nodes may crash, including its parts. `None` means any role.
    pub crashing_role: Option<String>,
    /// Whether nodes crash only while nothing is in flight.
    pub quiescent_crashes: bool,
    /// Whether clients may be slow to send, retry and time out, so that timers do not wait for them.
    pub slow_clients: bool,
    /// How often a waiting client retries a `resend` request while nothing else is in flight. Retries that were
    /// redirected do not count.
    pub repeats: u32,
    /// How often a waiting client retries a `resend` request while something is in flight, possibly its response.
    pub early_repeats: u32,
    /// Whether any client may keep waiting for another response after a crash has lost one. Otherwise only a client
    /// that retries does. If set, a crash of any node may lose a response in flight.
    pub persistent: bool,
    /// The maximum number of messages, requests and timer rows in one tick.
    pub together: usize,
    /// The maximum number of copies of a message that has several derivations in a tick.
    pub copies: u32,
    /// The number of seeds tried for ticks that use `choose`, `index()` or `random()`.
    pub seeds: u32,
    /// The number of values that `random()` may return in a search from source.
    pub random_values: u32,
    /// Whether clients send, and the clock advances, only when no node has any input other than timer rows.
    pub settled: bool,
    /// The milliseconds by which the clock advances between each response and that client's next request.
    pub pause: u64,
    /// Whether the history of requests and replies is part of the state.
    pub histories: bool,
}

impl Default for Scope {
    fn default() -> Scope {
        Scope {
            clients: Vec::new(),
            crashes: 0,
            timers: 0,
            quiet_timers: true,
            limits: BTreeMap::new(),
            limits_after_crash: BTreeMap::new(),
            spare_idle: false,
            crashing_role: None,
            quiescent_crashes: false,
            slow_clients: false,
            repeats: 1,
            early_repeats: 0,
            persistent: false,
            together: 1,
            copies: 2,
            seeds: 1,
            random_values: 1,
            settled: false,
            pause: 0,
            histories: false,
        }
    }
}

/// The expressions of a compiled protocol.
struct Thunks(&'static dyn node::Protocol);

impl Leaves for Thunks {
    fn eval(&self, leaf: u32, values: &[Value], env: &Env) -> Result<Value, anabranch_core::arith::Error> {
        self.0.leaves().eval(leaf, values, env)
    }
    fn matches(&self, leaf: u32, value: &Value, env: &Env) -> Option<Option<Vec<Value>>> {
        self.0.leaves().matches(leaf, value, env)
    }
    fn machine(&self, machine: u32) -> Option<Box<dyn anabranch_core::machine::ErasedMachine>> {
        self.0.leaves().machine(machine)
    }
}

/// Parses a protocol. On failure, returns the first error as one line.
fn parse(text: &str) -> Result<Arc<Protocol>, SetupError> {
    anabranch_lang::reparse(text).map(Arc::new).map_err(|errors| {
        SetupError::Program(errors.first().map_or_else(
            || "no protocol".into(),
            |error| format!("{}: {}", error.primary.0.start().line, error.message),
        ))
    })
}

/// The rules of a compiled protocol, with the integers in `params` as defaults, so that `require`s use those values.
///
/// # Errors
/// If the protocol's embedded text does not parse.
pub fn rules_of(
    descriptor: &dyn node::Protocol,
    params: &BTreeMap<String, Value>,
) -> Result<Protocol, SetupError> {
    let mut rules = Arc::unwrap_or_clone(parse(descriptor.text)?);
    for (name, value) in params {
        if let Value::Int(n) = value {
            rules.set_default(name, *n);
        }
    }
    Ok(rules)
}

/// Expands a protocol into plain rules, as compilation does. `logged` is kept, because the model supports it directly.
///
/// # Errors
/// If the protocol uses a construct that cannot be expanded.
pub fn plain(protocol: Arc<Protocol>) -> Result<Arc<Protocol>, SetupError> {
    let mut rest = (*protocol).clone();
    let mut logged = BTreeSet::new();
    for relation in &mut rest.relations {
        if std::mem::take(&mut relation.delivery.logged) {
            logged.insert(relation.name.clone());
        }
    }
    let mut out = anabranch_lang::expand::expand(&rest).map_err(|all| {
        SetupError::Program(Vec::from_iter(all.iter().map(|d| d.message.clone())).join("; "))
    })?;
    for relation in out.relations.iter_mut().filter(|r| r.kind == RelationKind::Message) {
        relation.delivery.logged = logged.contains(&relation.name);
    }
    Ok(Arc::new(out))
}

impl System {
    /// Runs a program's text on the reference interpreter. Its expressions must be in the closed subset of
    /// [`crate::eval`].
    pub fn interpreted(text: &str, instances: &[u32]) -> Result<System, SetupError> {
        System::of_protocol(parse(text)?, instances, false)
    }

    /// Like [`System::interpreted`], but on the plan executor, which is faster.
    pub fn planned(text: &str, instances: &[u32]) -> Result<System, SetupError> {
        System::of_protocol(parse(text)?, instances, true)
    }

    /// Like [`System::planned`], but expands all constructs of scaled protocols into plain rules
    /// ([`anabranch_lang::expand`]), as compilation does. The other constructors assume that no crash loses a `logged`
    /// message.
    pub fn in_plain_rules(text: &str, instances: &[u32]) -> Result<System, SetupError> {
        let written = parse(text)?;
        let plain = anabranch_lang::expand::expand(&written)
            .map_err(|errors| SetupError::Program(errors[0].message.clone()))?;
        System::of_protocol(Arc::new(plain), instances, true)
    }

    /// Runs a checked protocol on the interpreter or, if `planned`, on the executor. Streams and similar constructs are
    /// first expanded into plain rules.
    pub fn of_protocol(
        protocol: Arc<Protocol>,
        instances: &[u32],
        planned: bool,
    ) -> Result<System, SetupError> {
        if instances.len() != protocol.roles.len() {
            return Err(SetupError::Scope(format!(
                "{} roles, but {} sizes",
                protocol.roles.len(),
                instances.len()
            )));
        }
        let protocol = plain(protocol)?;
        let closed =
            Closed::new(&protocol).map_err(|errors| SetupError::Unsupported(errors[0].to_string()))?;
        Ok(System::evaluated(protocol, closed, BTreeMap::new(), Layout::of(instances), planned))
    }

    /// Runs any protocol in plain rules ([`plain`]) on the plan executor, without compiling anything. The Rust items
    /// that its rules use are interpreted, or treated as uninterpreted functions ([`crate::eval::symbol`]).
    ///
    /// `interpretation` numbers the meaning that the uninterpreted functions get. `given` overrides the defaults of
    /// parameters.
    pub fn with_symbols(
        protocol: Arc<Protocol>,
        items: &Items,
        interpretation: u64,
        layout: Layout,
        given: &BTreeMap<String, Value>,
    ) -> System {
        let closed = Closed::with_symbols(&protocol, items, interpretation);
        let known = closed.defaults();
        let usual = protocol.params.iter().filter(|p| !known.contains_key(&p.name));
        let usual = usual.map(|p| (p.name.clone(), crate::eval::closed::usual(&p.ty, &protocol)));
        let given = usual.chain(given.clone()).collect();
        System {
            ignored_route_bits: IGNORED_ROUTE_BITS,
            ..System::evaluated(protocol, closed, given, layout, true).on_executor()
        }
    }

    /// Switches to the plan executor, which reports the firings of all rules, and lets two protocols generate the same
    /// random values.
    pub(crate) fn on_executor(self) -> System {
        self.executed(true)
    }

    /// Switches to the plan executor. Unless `has_few_random_values` is set, `random()` returns the same values as in compiled
    /// nodes.
    pub(crate) fn executed(self, has_few_random_values: bool) -> System {
        let protocol = self.protocol.clone();
        // A tick's facts are needed only to count derivations of messages, complete calls, or compare effects.
        let is_observed = |role| self.may_send_duplicates(role) || self.has_effects(role);
        let omits_facts: Vec<bool> =
            (0..protocol.roles.len()).map(|r| !is_observed(RoleId(r as u32))).collect();
        // Each role is planned once: a search makes many engines.
        let plans: Vec<Arc<RolePlan>> =
            (0..protocol.roles.len()).map(|role| lower(&protocol, RoleId(role as u32)).into()).collect();
        let fired: Fired = protocol.rules.iter().map(|_| AtomicBool::new(false)).collect();
        let (leaves, params, noted) = (self.leaves.clone(), self.params.clone(), fired.clone());
        let maker: EngineFactory = Arc::new(move |setup| {
            let plan = plans[usize::from(setup.position.role)].clone();
            let mut exec = Exec::with_plan(protocol.clone(), plan, leaves.clone(), setup, &params);
            exec.has_few_random_values = has_few_random_values;
            Box::new(exec.note(noted.clone(), omits_facts[usize::from(setup.position.role)]))
        });
        System { maker, fired: Some(fired), ..self }
    }

    /// Builds a system whose expressions `closed` evaluates, on the executor if `planned`, or else on the interpreter.
    fn evaluated(
        protocol: Arc<Protocol>,
        closed: Closed,
        given: BTreeMap<String, Value>,
        layout: Layout,
        planned: bool,
    ) -> System {
        let mut params = closed.defaults();
        params.extend(given);
        let closed = Arc::new(closed);
        let leaves: Arc<dyn Leaves> = closed.clone();
        let layout = Arc::new(layout);
        let rules = protocol.clone();
        let results: Results = Arc::new(move |(rel, column), call, variant| {
            closed.result(&rules.relation(rel).columns[column].ty, &rules, call, variant)
        });
        let (rules, evaluator, defaults) = (protocol.clone(), leaves.clone(), params.clone());
        let maker: EngineFactory = if planned {
            Arc::new(move |s| Box::new(Exec::new(rules.clone(), evaluator.clone(), s, &defaults)))
        } else {
            Arc::new(move |s| Box::new(Interp::new(rules.clone(), evaluator.clone(), s, &defaults)))
        };
        let repeated = Arc::default();
        System {
            protocol,
            leaves,
            layout,
            params,
            maker,
            results,
            places: Vec::new(),
            schemas: Arc::default(),
            fired: None,
            halt_errors: Arc::default(),
            repeated,
            analyses: Rc::default(),
            without_properties: Rc::default(),
            ignored_route_bits: 0,
            mirrored: false,
        }
    }

    /// Runs compiled nodes. `params` gives the parameters that have no default, or whose default is overridden.
    pub fn compiled(
        descriptor: &'static dyn node::Protocol,
        instances: &[u32],
        params: BTreeMap<String, Value>,
    ) -> Result<System, SetupError> {
        let protocol = Arc::new(rules_of(descriptor, &params)?);
        if instances.len() != protocol.roles.len() {
            return Err(SetupError::Scope(format!(
                "{} roles, but {} sizes",
                protocol.roles.len(),
                instances.len()
            )));
        }
        let layout = Layout::of(instances);
        if let Some(problem) = descriptor.check(&layout, &params).into_iter().next() {
            return Err(SetupError::Scope(problem));
        }
        let defaults =
            descriptor.params.iter().filter_map(|p| Some((p.name.to_string(), p.default.clone()?)));
        let mut all: BTreeMap<String, Value> = defaults.collect();
        all.extend(params);
        // A `<=` rule may be inlined into the rules that read it, so its firings are unknown. Count it as fired.
        let unknown = |rule: &Rule| AtomicBool::new(matches!(rule.head, Head::Now { .. }));
        let fired: Fired = protocol.rules.iter().map(unknown).collect();
        let (rules, noted) = (protocol.clone(), fired.clone());
        let maker: EngineFactory =
            Arc::new(move |s| Box::new(Compiled::new(rules.clone(), descriptor, s).note(noted.clone())));
        let leaves = Arc::new(Thunks(descriptor));
        let (layout, repeated) = (Arc::new(layout), Arc::default());
        // The pool has no constants, so that all protocols that make the same calls get the same results.
        let pool = Pool::new(&Constants::default(), Arc::default());
        let shapes: BTreeMap<u32, Vec<Schema>> = descriptor
            .messages
            .clone()
            .into_iter()
            .map(|m| (u32::from(m.tag), m.columns.into_iter().map(|(_, schema)| schema).collect()))
            .collect();
        let results: Results = Arc::new(move |(rel, column), call, variant| {
            let mut rng = Rng::part(crate::tick_values::hash(&[call], 0), column as u64);
            let mut generate = |variant| pool.generate(&shapes[&rel.0][column], &mut rng, variant);
            // The second result should differ in kind from the first, such as `None` and `Some`, or another variant.
            let sort = |value: &Value| match value {
                Value::Option(inner) => Value::Bool(inner.is_some()),
                Value::Variant(index, ..) => Value::Int((*index).into()),
                other => other.clone(),
            };
            let first = generate(0);
            let other =
                (variant > 0).then(|| (0..64).map(|_| generate(variant)).find(|v| sort(v) != sort(&first)));
            other.flatten().unwrap_or(first)
        });
        Ok(System {
            protocol,
            leaves,
            layout,
            params: all,
            maker,
            results,
            places: Vec::new(),
            schemas: Arc::default(),
            fired: Some(fired),
            halt_errors: Arc::default(),
            repeated,
            analyses: Rc::default(),
            without_properties: Rc::default(),
            ignored_route_bits: 0,
            mirrored: false,
        })
    }

    /// Sets the number of partitions of a role.
    pub fn partitioned(mut self, role: &str, partitions: u32) -> Result<System, SetupError> {
        let found = self.protocol.roles.iter().position(|r| r.name == role);
        let place = found.ok_or_else(|| SetupError::UnknownRole(role.into()))?;
        let mut layout = (*self.layout).clone();
        layout.roles[place].partitions = partitions.max(1);
        self.layout = Arc::new(layout);
        Ok(self)
    }

    /// Makes an arithmetic error halt its node. Equivalence checks do not use this, since the language defines that case.
    pub(crate) fn halting_on_arithmetic_errors(self) -> System {
        let maker = self.maker.clone();
        let maker: EngineFactory = Arc::new(move |setup| {
            let mut engine = maker(setup);
            engine.insist();
            engine
        });
        System { maker, ..self }
    }

    /// Fails if a `require` does not hold. For a compiled protocol, the constructor checks this.
    pub(crate) fn meets_requirements(&self) -> Result<(), SetupError> {
        let position = NodePosition { role: 0, instance: 0, partition: 0 };
        let env = Env { layout: self.layout.clone(), position, params: self.params.clone() };
        let fails = |e: &&Expr| self.leaves.eval(e.leaf.0, &[], &env) != Ok(Value::Bool(true));
        self.protocol.requires.iter().find(fails).map_or(Ok(()), |e| {
            Err(SetupError::Scope(format!(
                "`require {}` does not hold\n  help: see `--nodes`, `--partitions` and `--param`",
                e.tokens.stream()
            )))
        })
    }

    /// Whether some rule calls `random()`.
    pub(crate) fn calls_random(&self) -> bool {
        (0..self.protocol.roles.len() as u32)
            .any(|role| super::flow::calls_random(&self.protocol, RoleId(role)))
    }

    /// Replaces the layout.
    pub fn sized(mut self, layout: Layout) -> System {
        self.layout = Arc::new(layout);
        self
    }

    pub(crate) fn analyses(&self) -> &Rc<Analyses> {
        self.analyses.get_or_init(|| Rc::new(Analyses::of(&self.protocol)))
    }

    fn repeated(&self) -> &BTreeSet<RelId> {
        self.repeated.get_or_init(|| Keys::of(&self.protocol).repeated())
    }

    /// Whether a role may derive the same message several times in a tick.
    fn may_send_duplicates(&self, role: RoleId) -> bool {
        let repeats =
            |rule: &Rule| matches!(&rule.head, Head::Send { rel, .. } if self.repeated().contains(rel));
        self.protocol.rules_of(role).any(|(_, rule)| repeats(rule))
    }

    /// Creates the engine of a node in its first incarnation.
    pub(crate) fn engine(&self, position: NodePosition) -> Box<dyn Engine> {
        let setup = Setup {
            params: self.params.clone(),
            ids: Ids::Seeded,
            ..Setup::first(self.layout.clone(), position)
        };
        let engine = (self.maker)(&setup);
        if !self.may_send_duplicates(RoleId(u32::from(position.role))) {
            return engine;
        }
        let like = Interp::new(self.protocol.clone(), self.leaves.clone(), &setup, &self.params);
        match DerivationCounter::new(&like, self.repeated()) {
            Some(counter) => Box::new(Counted { engine, counter, incarnation: 1, tick: 0 }),
            None => engine,
        }
    }

    /// The protocol's properties.
    pub fn properties(&self) -> Properties {
        Properties::new(self.protocol.clone(), self.leaves.clone(), self.layout.clone(), self.params.clone())
            .with_places(self.places.clone())
    }

    /// An empty set of properties.
    pub(crate) fn no_properties(&self) -> Properties {
        let copy = || Arc::new(Protocol { invariants: Vec::new(), ..(*self.protocol).clone() });
        let protocol = self.without_properties.get_or_init(copy).clone();
        Properties::new(protocol, self.leaves.clone(), self.layout.clone(), self.params.clone())
    }

    /// The first construct that the model does not support.
    pub fn unsupported(&self) -> Option<String> {
        let p = &self.protocol;
        if let Some(role) = p.roles.iter().find(|r| r.held || r.sequencer) {
            return Some(format!("the words before `{}`", role.name));
        }
        let odd = |r: &&Relation| r.delivery.ordered || r.delivery.sealed || r.replicated;
        p.relations.iter().find(odd).map(|r| format!("how `{}` travels", r.name))
    }

    /// The nodes of an instance that receive a message or request: one partition, or all of them.
    pub(crate) fn receivers(&self, rel: RelId, instance: u32, row: &[Value]) -> Vec<u32> {
        let nodes = routing::receivers(
            &self.protocol,
            &*self.leaves,
            &self.layout,
            rel,
            row,
            instance,
            self.ignored_route_bits,
        );
        nodes.into_iter().map(|n| n.0).collect()
    }

    /// A client's session, which [`client_of`] maps back to the client. A mirrored session routes its first requests to
    /// the opposite partition.
    fn session(&self, client: usize) -> u64 {
        let (usual, attempts) = (client as u64 + 1, u64::from(self.attempts()));
        let partition =
            |session, number| (Value::Req(Req { session, number }).route() >> self.ignored_route_bits) & 1;
        let fits = |other: &u64| {
            !self.mirrored
                || (1..=4)
                    .map(|n| (n - 1) * attempts + 1)
                    .all(|n| partition(*other, n) != partition(usual, n))
        };
        (0..1000).map(|high| high << 32 | usual).find(fits).unwrap_or(usual)
    }

    /// The number of `Req`s reserved for each operation. Without `resend`, a client follows a redirect with a new
    /// `Req`.
    pub(super) fn attempts(&self) -> u32 {
        let renews = |rule: &Rule| matches!(rule.head, Head::Redirect { rel, .. } if self.is_asked_once(rel));
        if self.protocol.rules.iter().any(renews) { ATTEMPTS } else { 1 }
    }

    /// Whether this is a request without `resend`.
    pub(super) fn is_asked_once(&self, rel: RelId) -> bool {
        matches!(self.protocol.relation(rel).kind, RelationKind::Request(Request { resend: false, .. }))
    }

    /// The behaviours that the language permits for this protocol, but that no scope includes. Verdicts list them.
    pub fn unmodelled(&self) -> Vec<&'static str> {
        let p = &self.protocol;
        let early = |r: &Relation| matches!(r.kind, RelationKind::Request(Request { early: true, .. }));
        let forgets = |rule: &Rule| matches!(rule.head, Head::Delete { forget: true, .. });
        let repeats =
            |rule: &Rule| matches!(rule.head, Head::Redirect { rel, .. } if !self.is_asked_once(rel));
        let all = [
            (p.rules.iter().any(forgets), "a `forget` that does not happen"),
            (p.relations.iter().any(early), "a crash between an `early` response and its write"),
            (p.roles.iter().any(|role| role.replaced.is_some()), "lost disks"),
            (!self.repeated().is_empty(), "more than two copies of a message from one tick"),
            (self.attempts() > 1, "more than three redirects of a request without `resend`"),
            (p.rules.iter().any(repeats), "a client with `resend` that is redirected in a loop"),
        ];
        all.into_iter().filter_map(|(has, what)| has.then_some(what)).collect()
    }

    /// The `Req` of a client's attempt. Attempts are counted from 0 across all its operations.
    pub(super) fn req(&self, client: usize, attempt: u32) -> Req {
        Req { session: self.session(client), number: u64::from(attempt) + 1 }
    }

    /// Resolves a call to the index of its receiving node and the number of its interned fact.
    pub(crate) fn call(
        &self,
        client: usize,
        op: usize,
        call: &Call,
        facts: &mut Facts,
    ) -> Result<(u32, u32), RequestError> {
        let name = &call.request;
        let found = self
            .protocol
            .relations
            .iter()
            .position(|r| r.name == *name && matches!(r.kind, RelationKind::Request(_)));
        let rel = RelId(found.ok_or_else(|| RequestError::Unknown(name.clone()))? as u32);
        let columns = self.protocol.relation(rel).columns.len() - 1;
        if columns != call.args.len() {
            return Err(RequestError::Invalid(format!(
                "`{name}` has {}, not {}",
                count(columns, "argument"),
                call.args.len()
            )));
        }
        let req = self.req(client, op as u32 * self.attempts());
        facts.pin(&call.args);
        let row: Vec<Value> = std::iter::once(Value::Req(req)).chain(call.args.iter().cloned()).collect();
        let relation = self.protocol.relation(rel);
        let size = relation.role.map_or(0, |r| self.layout.roles[r.index()].instances);
        let at = match &relation.kind {
            RelationKind::Request(Request { by: Some(column), .. }) if size > 0 => {
                instance_of(row.get(*column).map_or(0, Value::route), size)
            }
            _ => call.at,
        };
        match self.receivers(rel, at, &row)[..] {
            [node] => Ok((node, facts.number(rel, &row))),
            _ => Err(RequestError::Invalid(format!(
                "`{name}` is sent to instance {at}, but there are only {size}, numbered from 0\n  help: add instances with `--nodes ROLE=N`"
            ))),
        }
    }

    /// For each node, the nodes that crash together with it: the parts of its instance that share fate.
    pub(super) fn fates(&self, positions: &[NodePosition]) -> Vec<Vec<usize>> {
        let role = |s: &NodePosition| self.protocol.role(RoleId(u32::from(s.role)));
        let family = |s: &NodePosition| self.protocol.family(RoleId(u32::from(s.role)));
        let group = |s: &NodePosition| {
            let same = |t: &NodePosition| {
                t == s
                    || role(s).shares_fate
                        && role(t).shares_fate
                        && family(s) == family(t)
                        && s.instance == t.instance
            };
            positions.iter().enumerate().filter(|(_, t)| same(t)).map(|(i, _)| i).collect()
        };
        positions.iter().map(group).collect()
    }

    /// The name of the node with this index.
    pub fn node_name(&self, node: u32) -> String {
        let roles: Vec<&str> = self.protocol.roles.iter().map(|role| role.name.as_str()).collect();
        crate::routing::place_name(&roles, &self.layout, node)
    }
}
