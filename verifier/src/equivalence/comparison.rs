//! Compares a protocol with its original in many small scopes, within a budget.
//!
//! One list of requests covers little, so the `stages` try many [scripts](super::script), each in many
//! [scopes](mod@super::scopes). Arguments come from the [workload generator](crate::workload): the program's constants and
//! their neighbours, few enough that keys collide, and parts of earlier responses. Each script uses one
//! [interpretation](crate::eval::symbol), called a *reading*, of the uninterpreted functions.
//!
//! The first stage is `sequences`, which compares a rewrite on its state too. From source, that is the only stage for a sharded protocol. A compiled
//! one runs in the simulator (`shards`).
//!
//! The budget counts moves and ticks, not time, so a verdict is the same on every machine.
//!
//! If a generated request was only ever refused, the verdict is *incomplete*.
//! If no run was complete, or no request got a response, the verdict is *vacuous*. With limited timers the original may leave any
//! client waiting, so a protocol that never responds has only permitted histories. It is *different* nonetheless if it never answers
//! a request that the original answers, in a scope that was explored exhaustively.

mod engine;
mod growth;
mod lockstep;
mod order;
mod report;
mod result;
mod sequences;
mod shards;
mod stages;

pub use anabranch_lang::ir::TableSource;
pub use result::{Checked, Evidence, Judgement};
pub use sequences::Settled;
pub use stages::names as stages;

use super::late::late;
use super::scopes::layout;
use crate::eval::closed::none_guessed;
use crate::eval::ty::Ty;
use crate::eval::{Closed, Items, steps};
use crate::model::coverage::{rule_text, texts_of, unfired_rules};
use crate::model::system::{plain, rules_of};
use crate::model::{SetupError, System, is_effect};
use crate::workload::{Call, Constants, Request, Requests};
use anabranch_core::data::Schema;
use anabranch_core::node::{self, Layout};
use anabranch_core::value::Value;
use anabranch_lang::expr::idents;
use anabranch_lang::ir::{Constant, Head, Param, Protocol, RelId, Relation, RelationKind, Tokens};
use anabranch_lang::print::print;
use engine::Comparison;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A protocol and its original, under one [interpretation](crate::eval::symbol) of their uninterpreted functions.
#[derive(Clone)]
pub struct Systems {
    /// The original.
    pub base: System,
    /// The new protocol.
    pub derived: System,
    /// The original with delayed `forget` rules, if it has any.
    pub late: Option<System>,
    /// The original's durable tables, with the schemas of their columns. Empty if nodes cannot start from stored rows.
    pub durable_tables: Vec<(RelId, Vec<Schema>)>,
}

/// What to compare, and how much.
#[derive(Clone, Debug)]
pub struct Options {
    /// The total cost, as in [`Compared::cost`](super::Compared::cost).
    pub budget: usize,
    /// The seed from which scripts are generated.
    pub seed: u64,
    /// Instances by role. [`layout`] gives the defaults.
    pub instances: BTreeMap<String, u32>,
    /// Partitions by role; two by default.
    pub partitions: BTreeMap<String, u32>,
    /// A fixed number of requests for each script.
    pub requests: Option<usize>,
    /// A fixed number of clients.
    pub clients: Option<usize>,
    /// A fixed number of crashes.
    pub crashes: Option<u32>,
    /// A fixed number of timer rows that fire while messages are in flight.
    pub timers: Option<u32>,
    /// The maximum number of rows that fire, by timer.
    pub limits: BTreeMap<String, u32>,
    /// How often a client retries while nothing is in flight.
    pub repeats: u32,
    /// The maximum number of inputs of a tick.
    pub together: usize,
    /// The maximum number of scripts.
    pub scripts: Option<usize>,
    /// If not empty, only these requests are compared. They come from one client, unless `clients` is greater.
    pub asks: Vec<Call>,
    /// Requests of one client with which some [settled sequences](Settled) begin.
    pub examples: Vec<Call>,
    /// Overrides the defaults of parameters, when running from source.
    pub defaults: BTreeMap<String, Constant>,
    /// The parameters that are not reduced to small values, when running from source.
    pub fixed: BTreeSet<String>,
    /// If the new protocol is a rewrite of the original: where it keeps the original's tables. [Settled sequences](Settled) then
    /// require equal state, and some start from stored rows.
    pub tables: Option<Vec<TableSource>>,
    /// Whether those sequences use the extremes of integer types. Compiled functions never get them, since they might not return.
    pub extremes: bool,
    /// Whether the comparison ends after those sequences.
    pub only_settled: bool,
    /// A stage to switch off, in order to measure what only that stage finds.
    pub without: Option<&'static str>,
}

/// The budget after each rewrite: about five seconds.
pub const QUICK: usize = 600_000;
/// The budget of `verify --against`: under a minute.
pub const USUAL: usize = 3_000_000;
/// The budget of a long check: some minutes.
pub const LONG: usize = 20_000_000;

impl Default for Options {
    fn default() -> Options {
        Options {
            budget: QUICK,
            seed: 0,
            instances: BTreeMap::new(),
            partitions: BTreeMap::new(),
            requests: None,
            clients: None,
            crashes: None,
            timers: None,
            limits: BTreeMap::new(),
            repeats: 1,
            together: 1,
            scripts: None,
            defaults: BTreeMap::new(),
            fixed: BTreeSet::new(),
            asks: Vec::new(),
            examples: Vec::new(),
            without: None,
            tables: None,
            extremes: true,
            only_settled: false,
        }
    }
}

/// Compares two protocols in many small scopes. `two(i)` returns them under interpretation `i` of their uninterpreted
/// functions, for `i` in `0..readings`. `requests` are the requests of the original.
///
/// # Errors
/// If the options name an unknown timer or role, or the model checker does not support a construct.
pub fn check(
    two: &dyn Fn(u64) -> Systems,
    readings: u64,
    requests: &Requests,
    options: &Options,
) -> Result<Checked, SetupError> {
    // Prepare each interpretation lazily, because that is slow for a large protocol.
    let all: Vec<OnceCell<Systems>> = (0..readings.max(1)).map(|_| OnceCell::new()).collect();
    let read = |variant: usize| all[variant].get_or_init(|| two(variant as u64));
    let (base, derived) = (read(0).base.protocol.clone(), read(0).derived.protocol.clone());
    fits(&base, &derived, options)?;
    // Small scopes do not reach large limits, so they would not distinguish two different defaults.
    let Systems { base: System { params: ours, .. }, derived: System { params: theirs, .. }, .. } = read(0);
    if let Some(name) = ours.keys().find(|name| theirs.get(*name).is_some_and(|value| *value != ours[*name]))
    {
        return Err(SetupError::Incomparable(format!(
            "the param `{name}` has different defaults in `{}` and `{}`: rewrite again, or set it for both with `--param`",
            base.name, derived.name
        )));
    }
    let mut checked = Checked { named: !options.asks.is_empty(), ..Checked::default() };
    checked.unmodelled = read(0).derived.unmodelled();
    if requests.all.is_empty() {
        return Ok(checked);
    }
    let sends = derived.rules.iter().filter_map(|rule| match rule.head {
        Head::Send { rel, .. } => Some(derived.relation(rel)),
        _ => None,
    });
    checked.unsent_messages = sends.filter(|r| r.call.is_none()).map(|r| r.name.clone()).collect();
    checked.events = derived.relations.iter().filter(|r| is_effect(r)).map(|r| r.name.clone()).collect();
    checked.expects_concurrency = !checked.named && options.clients != Some(1) && options.requests != Some(1);
    checked.never_replied = never_replied(&base);
    if derived.is_sharded() {
        (checked.sharded, checked.expects_concurrency) = (Some(result::ShardCoverage::of(&derived)), false);
    } else if !checked.named {
        let names = || requests.all.iter().map(|request| &request.name);
        checked.never_concurrent =
            names().flat_map(|a| names().map(move |b| (a.min(b).clone(), a.max(b).clone()))).collect();
    }
    // Rules whose firings the nodes do not report count as fired from the beginning.
    let watched = unfired_rules([&read(0).derived].into_iter());
    let mut checked = Comparison::new(&read, all.len(), requests, options, checked)?.run()?;
    checked.unmet_requirements = checked.lacks(options);
    if !checked.named {
        requests.all.iter().for_each(|request| _ = checked.requests.entry(request.name.clone()).or_default());
    }
    for Systems { base, derived, late, .. } in all.iter().filter_map(OnceCell::get) {
        let halt_errors =
            |system: &System| system.halt_errors.lock().expect("the lock is not poisoned").clone();
        checked.halt_errors.extend([base].into_iter().chain(late).flat_map(halt_errors));
        checked.derived_halt_errors.extend(halt_errors(derived));
        for (name, value) in base.params.iter().chain(&derived.params) {
            checked.values.entry(name.clone()).or_default().insert(value.clone());
        }
    }
    let differs = checked.different.is_some();
    checked.params.retain(|name, value| differs && ours.get(name).or(theirs.get(name)) != Some(value));
    let answers = |rule: &usize| {
        let request = base.rules[*rule].head.relation().map(|rel| &base.relation(rel).name);
        request.is_some() && request == checked.ambiguous_request.as_ref()
    };
    checked.ambiguous_rules =
        (0..base.rules.len()).filter(answers).map(|rule| rule_text(&base, rule)).collect();
    let unfired_rules = unfired_rules(all.iter().filter_map(OnceCell::get).map(|two| &two.derived));
    let mut made: Vec<usize> =
        watched.iter().copied().filter(|rule| is_made(&base, &derived, *rule)).collect();
    if made.is_empty() {
        // Partitioning adds no rule; it changes where its role's rules run.
        let divided = |role: &anabranch_lang::ir::Role| {
            role.partitioned && base.roles.iter().any(|r| r.name == role.name && !r.partitioned)
        };
        made.extend(watched.into_iter().filter(|rule| divided(derived.role(derived.rules[*rule].role))));
    }
    checked.is_rewrite_unused = !made.is_empty() && made.iter().all(|rule| unfired_rules.contains(rule));
    checked.unfired_rules = texts_of(&derived, unfired_rules);
    Ok(checked)
}

/// The requests for which no rule has a reply.
fn never_replied(p: &Protocol) -> BTreeSet<String> {
    let has_reply =
        |request| p.rules.iter().any(|rule| matches!(rule.head, Head::Reply { rel, .. } if rel == request));
    let requests =
        (0..).map(RelId).zip(&p.relations).filter(|(_, r)| matches!(r.kind, RelationKind::Request(_)));
    requests.filter(|(rel, _)| !has_reply(*rel)).map(|(_, r)| r.name.clone()).collect()
}

/// Whether the protocols have the roles and timers that the options name.
fn fits(base: &Protocol, derived: &Protocol, options: &Options) -> Result<(), SetupError> {
    let role = |name: &String| base.roles.iter().chain(&derived.roles).any(|r| r.name == *name);
    if let Some(name) = options.instances.keys().chain(options.partitions.keys()).find(|name| !role(name)) {
        return Err(SetupError::UnknownRole(name.clone()));
    }
    crate::model::sizes::have_timers(&[base, derived], &options.limits)
}

/// Whether a rule runs in a role, or writes a relation, that the original does not have.
fn is_made(base: &Protocol, derived: &Protocol, rule: usize) -> bool {
    let rule = &derived.rules[rule];
    let role = &derived.role(rule.role).name;
    let head = rule.head.relation().map(|head| &derived.relation(head).name);
    !base.roles.iter().any(|known| known.name == *role)
        || head.is_some_and(|head| !base.relations.iter().any(|known| known.name == *head))
}

/// Compares two compiled protocols. Parameters that have no default get their values from `params`.
///
/// # Errors
/// As [`check`].
pub fn of_compiled(
    base: &'static dyn node::Protocol,
    derived: &'static dyn node::Protocol,
    params: &BTreeMap<String, Value>,
    options: &Options,
) -> Result<Checked, SetupError> {
    if derived.is_sharded {
        let rules = [rules_of(base, params)?, rules_of(derived, params)?];
        fits(&rules[0], &rules[1], options)?;
        return shards::compare([base, derived], rules.each_ref(), params, options);
    }
    let system = |descriptor: &'static dyn node::Protocol, params: &BTreeMap<String, Value>| {
        let (mut params, declared) = (params.clone(), descriptor.params.clone());
        params.retain(|name, _| declared.iter().any(|param| param.name == name));
        let layout = layout(&rules_of(descriptor, &params)?, &options.instances, &options.partitions);
        let sizes: Vec<u32> = layout.roles.iter().map(|r| r.instances).collect();
        let system = System::compiled(descriptor, &sizes, params)?.sized(layout);
        // In compiled nodes, random values depend on an expression's position, which differs between the protocols.
        Ok::<System, SetupError>(if system.calls_random() { system.on_executor() } else { system })
    };
    let (original, new) = (system(base, params)?, system(derived, params)?);
    let fixed = fixed_params(&original.protocol, &new.protocol)
        .filter_map(|param| new.params.get_key_value(&param.name));
    let params = &fixed.chain(params).map(|(name, value)| (name.clone(), value.clone())).collect();
    let two = Systems { base: system(base, params)?, derived: new, late: None, durable_tables: Vec::new() };
    let both = [&*two.base.protocol, &*two.derived.protocol];
    let defaults = two.base.params.clone().into_iter().chain(two.derived.params.clone());
    let reduced = reduced(&both, defaults.filter(|(name, _)| !params.contains_key(name)).collect());
    let other = reduced.into_iter().chain(params.clone()).collect();
    let other = Systems { base: system(base, &other)?, derived: system(derived, &other)?, ..two.clone() };
    // A protocol that was edited by hand may have constants of its own.
    let mut constants = Constants::of(both[0]).and(both[1]);
    constants.set(params);
    let places = places(&two.base.protocol, &two.derived.protocol, options);
    let requests = Requests::new(Request::all(base), &constants, places);
    let compiled = !two.derived.calls_random();
    let readings =
        1 + u64::from(other.base.params != two.base.params || other.derived.params != two.derived.params);
    let two = |reading| if reading == 0 { two.clone() } else { other.clone() };
    Ok(Checked {
        compiled,
        ..check(&two, readings, &requests, &Options { extremes: false, ..options.clone() })?
    })
}

/// The nodes over which keys must spread: those of the original, then those of the new protocol.
fn places(base: &Protocol, derived: &Protocol, options: &Options) -> Arc<Layout> {
    let mut all = layout(base, &options.instances, &options.partitions);
    all.roles.extend(layout(derived, &options.instances, &options.partitions).roles);
    Arc::new(all)
}

/// Small values for the parameters whose defaults no small scope reaches, such as `keep = 10_000`. Each is the smallest
/// value that every `require` is known to permit.
fn reduced(protocols: &[&Protocol], defaults: BTreeMap<String, Value>) -> BTreeMap<String, Value> {
    const SMALL: i128 = 8;
    let large = defaults.into_iter().filter(|(_, value)| matches!(value, Value::Int(n) if *n > SMALL));
    let least = |name: &str| (1..=SMALL).find(|n| protocols.iter().all(|p| p.permits(name, *n)));
    large.filter_map(|(name, _)| least(&name).map(|n| (name, Value::Int(n)))).collect()
}

/// The parameters that only the new protocol fixes at their defaults with a `require`, as in `width == 10u64`.
/// Partitioning adds this for a parameter in its key, with the deployment's value. The original is compared with the
/// same value.
fn fixed_params<'p>(base: &Protocol, derived: &'p Protocol) -> impl Iterator<Item = &'p Param> {
    let text = |tokens: &Tokens| tokens.stream().to_string().replace([' ', '_'], "");
    derived.params.iter().filter(move |param| {
        let Some(Constant::Rust(default)) = &param.default else { return false };
        let (name, ty) = (param.name.replace('_', ""), text(&param.ty));
        let condition = format!("{name}=={}{ty}", text(default).trim_end_matches(&ty));
        let is_in = |p: &Protocol| p.requires.iter().any(|require| text(&require.tokens) == condition);
        is_in(derived) && !is_in(base)
    })
}

/// The original with the defaults of the [`fixed_params`].
fn with_fixed_params(base: &Protocol, derived: &Protocol) -> Protocol {
    let mut out = base.clone();
    for fixed in fixed_params(base, derived) {
        out.params
            .iter_mut()
            .filter(|param| param.name == fixed.name)
            .for_each(|param| param.default.clone_from(&fixed.default));
    }
    out
}

/// How many interpretations of uninterpreted functions are tried.
const READINGS: u64 = 5;

/// [`of_sources`] for two files that may differ in anything, so that no uninterpreted function can be assumed equal in both.
///
/// # Errors
/// As [`of_sources`], and if something cannot be run.
pub fn of_files(
    base: &Protocol,
    derived: &Protocol,
    items: &Items,
    options: &Options,
) -> Result<Checked, SetupError> {
    let [ours, theirs] = [base, derived].map(|p| {
        let types = |r: &Relation| {
            let RelationKind::Request(request) = &r.kind else { return None };
            let all = r.columns.iter().chain(&request.reply).map(|column| &column.ty).chain(&request.error);
            Some((r.name.clone(), Vec::from_iter(all.map(|ty| Ty::parse(ty, p)))))
        };
        Vec::from_iter(p.relations.iter().filter_map(types))
    });
    let is_per_shard =
        |name: &String| derived.relations.iter().any(|r| r.name == *name && derived.is_per_shard(r));
    if let Some((name, _)) =
        ours.iter().find(|request| !theirs.contains(request) && !is_per_shard(&request.0))
    {
        return Err(SetupError::Incomparable(format!(
            "`{}` has no request `{name}` with the same types as in the original protocol",
            derived.name
        )));
    }
    for p in [&with_fixed_params(base, derived), derived] {
        Closed::require_exact(p, items)?;
        let layout = layout(p, &options.instances, &options.partitions);
        System::with_symbols(plain(Arc::new(p.clone()))?, items, 0, layout, &BTreeMap::new())
            .meets_requirements()?;
    }
    let mut checked = of_sources(base, derived, items, options)?;
    // One file may call an expensive function whose work the other does differently. Only real results show whether
    // they agree.
    let [ours, theirs] = [base, derived].map(|p| {
        let mut words = BTreeSet::new();
        idents(&print(p).parse().unwrap_or_default(), &mut words);
        words
    });
    let one_sided = |path: &String| path.split("::").any(|name| ours.contains(name) != theirs.contains(name));
    if checked.judgement() == Judgement::Different && checked.expensive.iter().any(one_sided) {
        checked = interpreted(base, derived, items, options)?;
    }
    none_guessed(checked.symbols.iter().filter(|name| !checked.expensive.contains(*name)))?;
    Ok(checked)
}

/// Compares two protocols as they are written, without compiling anything. `items` is the Rust around them. A function
/// is uninterpreted for the arguments on which it takes too many steps.
///
/// # Errors
/// As [`check`], and if a protocol has a construct that cannot be run from source.
pub fn of_sources(
    base: &Protocol,
    derived: &Protocol,
    items: &Items,
    options: &Options,
) -> Result<Checked, SetupError> {
    let (checked, expensive) = steps::limited(|| interpreted(base, derived, items, options));
    let mut checked = checked?;
    checked.symbols =
        BTreeSet::from_iter(checked.symbols.iter().chain(&expensive).cloned()).into_iter().collect();
    Ok(Checked { expensive, ..checked })
}

/// [`of_sources`] without a bound on the steps of a function.
fn interpreted(
    base: &Protocol,
    derived: &Protocol,
    items: &Items,
    options: &Options,
) -> Result<Checked, SetupError> {
    let deployed = |mut p: Protocol| {
        for param in &mut p.params {
            param.default = options.defaults.get(&param.name).cloned().or(param.default.take());
        }
        plain(Arc::new(p))
    };
    let (base, derived) = (deployed(with_fixed_params(base, derived))?, deployed(derived.clone())?);
    [&base, &derived].into_iter().for_each(|p| Closed::learn(p, items));
    if let Some(machine) = base.machines.first().filter(|_| derived.is_sharded()) {
        return Err(SetupError::Unsupported(format!(
            "only compiled code shows whether the keys of the state machine `{}` are independent",
            machine.name
        )));
    }
    let mut all = items.requests(&base);
    all.retain(|request| {
        !derived.relations.iter().any(|r| r.name == request.name && derived.is_per_shard(r))
    });
    let sizes = layout(&base, &options.instances, &options.partitions);
    let mut constants = Constants::of(&base).and(&derived);
    [&base, &derived].into_iter().flat_map(|p| items.used_by(p)).for_each(|body| constants.tokens(body));
    let requests = Requests::new(all, &constants, places(&base, &derived, options));
    let closed = Closed::with_symbols(&base, items, 0);
    if let Some(what) = &closed.unsupported {
        return Err(SetupError::Unsupported(format!(
            "{what} cannot be run from the source; `verify --against` compares compiled protocols"
        )));
    }
    let mut defaults = Closed::with_symbols(&derived, items, 0).defaults();
    defaults.extend(closed.defaults());
    let mut reduced = reduced(&[&base, &derived], defaults);
    reduced.retain(|name, _| !options.fixed.contains(name));
    let late = late(&base).map(Arc::new);
    late.iter().for_each(|p| Closed::learn(p, items));
    let mut own = items.clone();
    own.panics = Arc::default();
    let two = |reading: u64| {
        let given = if reading % 2 == 1 { reduced.clone() } else { BTreeMap::new() };
        let system =
            |p: &Arc<Protocol>, items, sizes| System::with_symbols(p.clone(), items, reading, sizes, &given);
        let late = late.as_ref().map(|late| system(late, items, sizes.clone()));
        Systems {
            base: system(&base, items, sizes.clone()),
            derived: system(&derived, &own, Layout::default()),
            late,
            durable_tables: items.durable_tables(&base),
        }
    };
    let symbols = closed.symbols();
    let readings = if symbols.is_empty() { 1 + u64::from(!reduced.is_empty()) } else { READINGS };
    let mut checked = check(&two, readings, &requests, options)?;
    let [before, after, guessed] = [&items.panics, &own.panics, &items.guessed]
        .map(|seen| seen.lock().map(|mut seen| std::mem::take(&mut *seen)).unwrap_or_default());
    checked.symbols = symbols.union(&guessed).cloned().collect();
    // A rewrite may change an expression's text. If a panic of the original is missing, any new one may correspond to
    // it.
    if before.is_subset(&after) {
        checked.new_panics = after.difference(&before).cloned().collect();
    }
    checked.panics = before.union(&after).filter(|e| !checked.new_panics.contains(e)).cloned().collect();
    Ok(checked)
}
