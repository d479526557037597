//! The table of stages. A stage chooses cases, and hands each to a method of the [engine](super::engine).
//!
//! To add a stage, write a function for its cases, and add a row to [`GENERATED`]. Each stage must find a wrong protocol
//! that all others miss.

use super::engine::Comparison;
use super::growth;
use super::lockstep::{Conditions, LENGTH};
use super::order::{Turn, most_cases};
use super::result::{Checked, FIXED};
use super::sequences;
use crate::equivalence::scopes::timers;
use crate::equivalence::script::{Template, across, ending_with, script, templates};
use crate::equivalence::timed::{self, Faults};
use crate::model::{Scope, SetupError};
use crate::random::Rng;
use crate::workload::call::has_placeholder;
use crate::workload::explicit::{dealt, have_places};
use crate::workload::script::{Between, long_script, repeated_script, respelled_script};
use crate::workload::text::has_text;
use crate::workload::{Call, Requests};
use anabranch_lang::expr::idents;
use anabranch_lang::ir::{RoleId, query};
use std::collections::BTreeSet;

/// Runs the case with a number. Returns false if the stage has no further cases.
pub(super) type Case<'f> = dyn FnMut(&mut Comparison<'_>, usize) -> Result<bool, SetupError> + 'f;

#[derive(Clone, Copy)]
pub(super) enum Cases {
    /// Scopes of the smallest size, which are searched until one is too large.
    Scopes(fn(&mut Comparison<'_>) -> Vec<Scope>),
    /// A [`Case`].
    Each(fn(&mut Comparison<'_>, usize) -> Result<bool, SetupError>),
}

pub(super) struct Stage {
    pub name: &'static str,
    pub applies: fn(&Comparison<'_>) -> bool,
    /// The stage's budget. The case that exceeds it is the last one.
    pub share: fn(&Comparison<'_>) -> usize,
    pub cases: Cases,
}

/// Each row has a name, a condition, a percentage of the budget with an optional minimum, and the cases.
macro_rules! stages {
    ($c:ident: $($name:literal if $applies:expr, $percent:expr $(, min $least:literal)? => $kind:ident($cases:expr);)*) => {
        &[$(Stage {
            name: $name,
            applies: |$c| $applies,
            share: |$c| ($c.options.budget.saturating_mul($percent) / 100)$(.max($least))?,
            cases: Cases::$kind($cases),
        }),*]
    };
}

/// The stages for requests that the comparison generates. A sharded protocol has only the first, also for named requests.
pub(super) const GENERATED: &[Stage] = stages! { c:
    "settled sequences"            if c.is_rewrite() && c.options.scripts != Some(0) || is_full(c), if c.is_rewrite() { 500 } else { 20 }, min 1 => Each(sequences::episode);
    "long runs with faults"        if is_free(c) && needs_three(c), if c.is_finite { 33 } else { 67 } => Each(long_runs);
    "short sequences"              if c.options.scripts != Some(0), if is_free(c) && !c.is_finite { 33 } else { 100 } => Each(short);
    "growing sequences"            if is_full(c), 20 => Each(growing);
    "repeated reads"               if is_full(c), 10 => Scopes(repeated_reads);
    "lost messages"                if is_full(c) && may_crash(c) && has_free_timers(c), 20 => Each(lost_messages);
    "long sequences"               if is_full(c), 20 => Each(long_sequences);
    "timers in a request's tick"   if is_full(c) && has_free_timers(c), 10 => Scopes(timer_in_tick);
    "a second client"              if is_full(c) && c.options.clients.is_none() && c.is_finite, 10 => Scopes(second_client);
    "single requests"              if is_full(c) && needs_three(c), 10 => Each(single_requests);
    "calls and durable events"     if !c.effects.is_empty(), 10, min 1 => Each(effects);
    "concurrent clients"           if needs_races(c), if c.checked.lacks_concurrency() { 33 } else { 10 }, min 1 => Each(races);
    "respelled texts"              if is_full(c) && has_texts(c), 5 => Each(respelled);
    "repeated requests"            if is_full(c), 10 => Each(repeated);
};

/// The stages for requests that the user names.
pub(super) const NAMED: &[Stage] = stages! { c:
    "the named requests"           if c.checked.named, 100, min 1 => Each(named);
    "calls and durable events"     if !c.effects.is_empty(), 10, min 1 => Each(named_effects);
    "other timer schedules"        if c.checked.open.is_none(), 10 => Each(named_schedules);
};

/// The names of the stages for generated requests.
pub fn names() -> impl Iterator<Item = &'static str> {
    GENERATED.iter().map(|stage| stage.name)
}

/// Scripts of concurrent clients that are tried beyond the budget, while no concurrent history has been compared.
const RACE_ATTEMPTS: usize = 4;
/// Requests are repeated to cross the constants in this range. Short sequences cross smaller ones.
const CROSSED: [i128; 2] = [3, 100];

/// The dimensions of a search: the index of its size, then its requests, clients, crash points and timer firings.
type Shape = (usize, [usize; 4]);

/// The state that a stage keeps between cases.
#[derive(Default)]
pub(super) struct Scratch {
    /// Whether a search of the original was too large. `too_large_quiescent` is for a client that waits for all
    /// messages.
    pub too_large: bool,
    pub(crate) too_large_quiescent: bool,
    /// The shapes that were too large for the original, and for the new protocol.
    shapes: [Vec<Shape>; 2],
    /// The templates that go before those of the order, once half of the stage's budget is spent.
    extras: Option<Box<dyn Iterator<Item = Template>>>,
    /// The pairs of requests that two clients had not sent when the stage began.
    pairs: Vec<Template>,
    /// The sequences that remain to be tried. They are taken from the end.
    sequences: Vec<Vec<Call>>,
    scopes: Vec<Scope>,
    /// How often sequences have grown.
    rounds: usize,
    /// The cached redundant roles, with the kind of long run that they were computed for.
    redundant_roles: Option<(usize, Vec<u64>)>,
}

/// Whether the options leave the number of scripts and of clients open, so that long runs are possible.
fn is_free(c: &Comparison<'_>) -> bool {
    c.options.scripts.is_none() && c.options.clients.is_none_or(|n| n == 1)
}

/// Whether the options also leave the length of sequences open.
fn is_full(c: &Comparison<'_>) -> bool {
    is_free(c) && c.options.requests.is_none()
}

/// The stages that the options switch off.
pub(super) fn left_out(c: &Comparison<'_>) -> Option<&'static str> {
    if c.derived.is_sharded() {
        return Some("concurrent clients and faults (`scale` and `verify` test them on compiled protocols)");
    }
    (!c.checked.named && !is_full(c)).then_some(match is_free(c) {
        true => "longer request sequences (omit `--requests` to include them)",
        false => "longer request sequences and long runs (omit `--seeds` and `--clients` to include them)",
    })
}

/// Whether searches, which have one or two instances and few timer firings, miss too much. For example, a majority of
/// two instances is both of them.
fn needs_three(c: &Comparison<'_>) -> bool {
    let has_peers = c.base.roles.iter().zip(0..).any(|(role, id)| {
        let instances = c.options.instances.get(&role.name).copied();
        c.base.has_peers(RoleId(id)) && instances.unwrap_or_else(|| c.base.several_instances(&role.name)) > 1
    });
    let mut words = BTreeSet::new();
    c.base.rules.iter().flat_map(query::exprs).for_each(|e| idents(e.tokens.stream(), &mut words));
    !c.is_finite || has_peers || words.contains("majority")
}

fn needs_races(c: &Comparison<'_>) -> bool {
    c.options.scripts.is_none() && (c.checked.lacks_concurrency() || c.needs_races)
}

fn may_crash(c: &Comparison<'_>) -> bool {
    c.options.crashes != Some(0)
}

fn has_free_timers(c: &Comparison<'_>) -> bool {
    c.is_finite && !timers(c.base).is_empty()
}

fn has_texts(c: &Comparison<'_>) -> bool {
    c.requests.all.iter().flat_map(|request| &request.args).any(|(_, schema)| has_text(schema))
}

fn one_client(c: &Comparison<'_>, calls: &[Call]) -> Scope {
    c.plain_scope(&[calls.to_vec()], 0, 0)
}

/// Templates for the pairs of requests that two clients have not sent yet.
fn never_concurrent<'c>(checked: &'c Checked, requests: &'c Requests) -> impl Iterator<Item = Template> {
    let kind = move |name: &String| requests.all.iter().position(|request| request.name == *name);
    checked.never_concurrent.iter().map(move |(a, b)| Template {
        first: [kind(a), kind(b), None],
        requests: 2,
        clients: 2,
        ..Template::alone(0)
    })
}

/// Timed runs of short sequences, with one to three instances of each role.
fn long_runs(c: &mut Comparison<'_>, _: usize) -> Result<bool, SetupError> {
    // For each kind: instances, interpretation, whether instances are paused, and its end in sixteenths of the budget.
    const KINDS: [(u32, usize, bool, usize); 6] = [
        (2, 0, false, 2),
        (1, 0, false, 4),
        (2, 0, true, 11),
        (3, 0, true, 12),
        (3, 0, false, 14),
        (2, 1, false, 16),
    ];
    let spent = 16 * (c.checked.cost - c.began) / (c.until - c.began).max(1);
    let kind = KINDS.iter().position(|(.., end)| spent < *end).unwrap_or(0);
    let (instances, reading, pauses, _) = KINDS[kind];
    c.select(&c.uniform(instances).unwrap_or(c.sizes[0].clone()), reading % c.readings, false)?;
    if c.scratch.redundant_roles.as_ref().is_none_or(|(known, _)| *known != kind) {
        let mut rng = Rng::new(c.options.seed);
        let calls = c.script(Template::alone(0), &mut rng).remove(0);
        let roles =
            if pauses { timed::redundant_roles(&mut c.worlds.base, calls, &mut rng)? } else { Vec::new() };
        c.scratch.redundant_roles = Some((kind, roles));
    }
    // The next pair of requests, which a third one sometimes follows.
    let (number, kinds) = (c.checked.long_runs, c.requests.all.len());
    let (mut rng, first) = (
        Rng::part(!c.options.seed, number as u64),
        [Some(number % kinds), Some(number / kinds % kinds), None],
    );
    let template =
        Template { first, requests: c.options.requests.unwrap_or(rng.within(2, 3)), ..Template::alone(0) };
    let (calls, faults) =
        (c.script(template, &mut rng).remove(0), if may_crash(c) { Faults::Any } else { Faults::Delays });
    let (_, redundant) = c.scratch.redundant_roles.clone().unwrap_or_default();
    c.timed(calls, c.requests.pause(&mut rng), faults, &redundant, &mut rng)
}

/// Single requests, pairs and a few longer sequences, each in many scopes. A smaller scope replaces one that is too large.
fn short(c: &mut Comparison<'_>, number: usize) -> Result<bool, SetupError> {
    let (options, kinds, sizes) = (c.options, c.requests.all.len(), c.sizes.len());
    // The second half of the budget starts with the requests that pairs leave unanswered, and with cases that pairs
    // cannot show.
    if c.scratch.extras.is_none() && options.requests.is_none() && c.checked.cost >= c.began.midpoint(c.until)
    {
        let names = c.checked.unanswered();
        let unanswered = Vec::from_iter((0..kinds).filter(|n| names.contains(&&*c.requests.all[*n].name)));
        let across =
            across(if c.is_partitioned() { kinds } else { 0 }, c.worlds.derived.system.ignored_route_bits);
        c.scratch.extras = Some(Box::new(across.chain(ending_with(kinds, unanswered)).rev()));
    }
    let has_more = options.scripts != Some(number + 1);
    let extra = c
        .scratch
        .extras
        .as_mut()
        .and_then(|extras| extras.next())
        .map(|template| c.order.besides(number, template));
    let Some(Turn { number, mut template, profile, rng, step }) = extra.or_else(|| c.order.turn(number))
    else {
        return Ok(has_more);
    };
    let (start, mut tried) = (step + if c.order.timed { c.smallest } else { 0 }, 0);
    loop {
        let (size, moments) = (
            (start + tried) % sizes,
            template.crashes as usize * if profile.quiescent_crashes { 1 } else { 2 },
        );
        let shape = (size, [template.requests, template.clients, moments, profile.weight(options)]);
        let is_within = |(at, known): &Shape| *at == size && known.iter().zip(&shape.1).all(|(a, b)| a <= b);
        let [too_large, too_many] = c.scratch.shapes.each_ref().map(|known| known.iter().any(is_within));
        let last = tried + 1 >= sizes && (template.requests < 2 || options.requests.is_some());
        if too_large && !last {
            tried = (tried + 1) % sizes;
            template.requests -= usize::from(tried == 0);
            template.clients = template.clients.min(template.requests);
            continue;
        }
        if too_large && c.checked.histories.1 > 0 {
            c.checked.cost += FIXED;
            return Ok(has_more);
        }
        // Without the shift, each size could always get the same interpretation.
        let shift = if sizes.is_multiple_of(c.readings) { step / sizes } else { 0 };
        c.select(&c.sizes[size].clone(), (step + shift) % c.readings, template.crashes > 0)?;
        let mut rng = rng.clone();
        let clients = c.script(template, &mut rng);
        let scope = Scope { pause: c.requests.pause(&mut rng), ..c.scope(&clients, template, &profile) };
        let compared = c.explore(&scope, !too_many, last, options.seed ^ number as u64)?;
        // Finding a size that fits is bounded, and not charged.
        if compared.open[0] && !last {
            c.scratch.shapes[0].push(shape);
            continue;
        }
        c.scratch.shapes[1].extend((compared.open[1] && !too_many).then_some(shape));
        c.record(&scope, compared);
        return Ok(has_more);
    }
}

/// Sequences that [grow](growth). Once the original is too large to search, timed runs compare them.
fn growing(c: &mut Comparison<'_>, _: usize) -> Result<bool, SetupError> {
    // An unlucky argument blocks a path, so grow sequences again while the stage's budget lasts.
    if c.scratch.sequences.is_empty() {
        let (until, pairs) =
            (c.checked.cost + c.until.saturating_sub(c.checked.cost) / 3, c.scratch.rounds % 2 == 1);
        let found = growth::lists(
            &mut c.worlds.base,
            c.requests,
            &c.roles,
            pairs,
            &mut c.rng,
            &mut c.checked.cost,
            until,
        )?;
        c.scratch.rounds += 1;
        c.scratch.sequences = found.deep.iter().rev().filter(|calls| calls.len() > 2).cloned().collect();
        c.grown.deep.extend(found.deep);
        c.grown.watched.extend(found.watched);
    }
    let Some(calls) = c.scratch.sequences.pop() else { return Ok(false) };
    c.alternate_partitions();
    c.scratch.too_large = c.scratch.too_large || !c.is_finite || !c.search(&one_client(c, &calls))?;
    if c.scratch.too_large {
        with_rng(c, |c, rng| c.timed(calls, 0, Faults::Delays, &[], rng))?;
    }
    Ok(true)
}

/// Lends the comparison's generator to a function that also needs the comparison.
fn with_rng<T>(c: &mut Comparison<'_>, work: impl FnOnce(&mut Comparison<'_>, &mut Rng) -> T) -> T {
    let mut rng = c.rng.clone();
    let result = work(c, &mut rng);
    c.rng = rng;
    result
}

/// Writes, and then the same read twice. No timed run would hit the one interleaving in which the second read goes back in time.
fn repeated_reads(c: &mut Comparison<'_>) -> Vec<Scope> {
    c.grown.watched.sort_by_key(Vec::len);
    c.grown.watched.iter().map(|calls| one_client(c, calls)).collect()
}

/// Grown sequences with a crash that loses messages. With limited timers the original may leave a client waiting, too, so only
/// timed runs show that a loss is never repaired.
fn lost_messages(c: &mut Comparison<'_>, number: usize) -> Result<bool, SetupError> {
    let calls = c.grown.deep.iter().cycle().nth(number).cloned();
    calls.map_or(Ok(false), |calls| with_loss(c, calls))
}

fn with_loss(c: &mut Comparison<'_>, calls: Vec<Call>) -> Result<bool, SetupError> {
    c.worlds.mirror(c.rng.percent(50));
    with_rng(c, |c, rng| c.timed(calls, 0, Faults::Loss, &[], rng))
}

/// Random sequences in [lockstep](super::lockstep), some with restarts.
fn long_sequences(c: &mut Comparison<'_>, number: usize) -> Result<bool, SetupError> {
    let (size, reading) = (c.rng.pick(&c.sizes).clone(), c.rng.below(c.readings));
    c.select(&size, reading, false)?;
    let calls = long_script(c.requests, LENGTH, &c.worlds.base.system.layout, &c.roles, &mut c.rng);
    let victim = timed::instance(&c.worlds.base, c.rng.below(c.worlds.base.positions.len()) as u32);
    let restart = (may_crash(c) && c.rng.percent(35)).then(|| (victim, c.rng.pick(&calls).request.clone()));
    let conditions = Conditions { pause: c.requests.pause(&mut c.rng), restart };
    c.lockstep(calls, &conditions)?;
    c.request_cost = (c.checked.cost - c.began) / ((number + 1) * LENGTH);
    Ok(true)
}

/// Lets a timer fire in the tick of a request, if a scope's ticks take only one input.
fn with_timer(c: &Comparison<'_>, scope: &Scope) -> Option<Scope> {
    (has_free_timers(c) && scope.together < 2).then(|| Scope { together: 2, ..scope.clone() })
}

fn timer_in_tick(c: &mut Comparison<'_>) -> Vec<Scope> {
    c.grown.deep.iter().filter_map(|calls| with_timer(c, &one_client(c, calls))).collect()
}

/// A second client sends one request of a grown sequence, too. It may share a tick with any other, in a state that pairs do not reach.
fn second_client(c: &mut Comparison<'_>) -> Vec<Scope> {
    let mut scripts: Vec<[Vec<Call>; 2]> = Vec::new();
    for calls in &c.grown.deep {
        for (index, call) in calls.iter().enumerate().skip(1) {
            let script = [calls[..=index].to_vec(), vec![call.clone()]];
            if !call.args.iter().any(has_placeholder) && !scripts.contains(&script) {
                scripts.push(script);
            }
        }
    }
    scripts.sort_by_key(|[first, _]| first.len());
    scripts.iter().map(|clients| c.plain_scope(clients, 0, 0)).collect()
}

/// Each request alone, with many arguments and three instances of each role. Other runs of that size cost so much that there are few.
fn single_requests(c: &mut Comparison<'_>, number: usize) -> Result<bool, SetupError> {
    let Some(size) = c.uniform(3) else { return Ok(false) };
    c.select(&size, 0, false)?;
    let calls = with_rng(c, |c, rng| c.script(Template::alone(number % c.requests.all.len()), rng)).remove(0);
    // With a fixed seed all runs have the same prefix, so their first ticks are cached.
    c.timed(calls, 0, Faults::None, &[], &mut Rng::new(c.options.seed))
}

/// The effects of single requests, of grown sequences and of pairs.
fn effects(c: &mut Comparison<'_>, number: usize) -> Result<bool, SetupError> {
    if number == 0 {
        let (kinds, mut rng) = (c.requests.all.len(), Rng::part(c.options.seed, 1));
        let mut scope =
            |template: Template| c.plain_scope(&c.script(template, &mut rng), template.crashes, 0);
        // Each request three times, since an argument such as 0 hides a wrong factor.
        let mut scopes =
            Vec::from_iter((0..3 * kinds).map(|n| scope(Template::alone(n % kinds).fixed(c.options))));
        scopes.extend(c.grown.deep.iter().map(|calls| one_client(c, calls)));
        scopes.extend(templates(c.requests, c.options).take(most_cases(c.options)).map(scope));
        scopes.truncate(c.options.scripts.unwrap_or(usize::MAX));
        c.scratch.scopes = scopes;
    }
    next_effects(c, number)
}

fn next_effects(c: &mut Comparison<'_>, number: usize) -> Result<bool, SetupError> {
    let Some(scope) = c.scratch.scopes.get(number).cloned() else { return Ok(false) };
    c.worlds.mirror(c.is_partitioned() && number % 2 == 1);
    let fits = c.compare_effects(&scope)? || number > 0;
    // With limited timers, only timed runs show that an effect is missing.
    c.needs_races |= !fits || !c.is_finite;
    Ok(fits)
}

/// Timed runs of two or three concurrent clients.
fn races(c: &mut Comparison<'_>, number: usize) -> Result<bool, SetupError> {
    if number == 0 {
        c.scratch.pairs = never_concurrent(&c.checked, c.requests).collect();
    }
    let size = number % c.sizes.len();
    c.select(&c.sizes[size].clone(), number % c.readings, false)?;
    let first = c.scratch.pairs.get(number).map_or([None; 3], |template| template.first);
    let template =
        Template { first, requests: 3, clients: if number % 3 == 2 { 2 } else { 3 }, ..Template::alone(0) };
    // Equal requests contend for one key, but only distinct ones show in which order they took effect.
    let (layout, warm) = (c.layout(size), number.is_multiple_of(2));
    let distinct = |clients: &Vec<Vec<Call>>| {
        BTreeSet::from_iter(clients.iter().flatten().map(|call| (&call.request, &call.args))).len()
    };
    let scripts = (0..if warm { 32 } else { 1 })
        .map(|_| script(c.requests, template.fixed(c.options), &layout, &c.roles, &mut c.rng));
    let clients = scripts.max_by_key(distinct).unwrap_or_default();
    c.race(&clients, warm)?;
    if c.checked.lacks_concurrency() && number + 1 < RACE_ATTEMPTS {
        c.until = c.until.max(c.checked.cost + 1);
    }
    Ok(true)
}

/// Sequences whose texts differ in case and in surrounding spaces.
fn respelled(c: &mut Comparison<'_>, _: usize) -> Result<bool, SetupError> {
    let calls = respelled_script(c.requests, LENGTH / 2, &c.layout(c.smallest), &c.roles, &mut c.rng);
    c.lockstep(calls, &Conditions::default())
}

/// Repeats each request until a counter has crossed a constant of the rules. All constants are crossed before any is crossed again.
fn repeated(c: &mut Comparison<'_>, number: usize) -> Result<bool, SetupError> {
    if number == 0 {
        c.checked.untested_thresholds = c.requests.integers().range(CROSSED[0]..).copied().collect();
    }
    let constants = Vec::from_iter(c.requests.integers().range(CROSSED[0]..=CROSSED[1]).copied());
    let betweens = Vec::from_iter((0..c.requests.all.len()).map(|kind| Between::all(c.requests, kind)));
    let (Some(pass), variants) =
        (number.checked_div(constants.len()), betweens.iter().map(Vec::len).max().unwrap_or(1))
    else {
        return Ok(false);
    };
    let (times, round) = (constants[number % constants.len()] as usize, pass / variants);
    if round < 3 && c.checked.cost + times * c.request_cost * betweens.len() < c.until {
        for (kind, all) in betweens.iter().enumerate() {
            let Some(between) = all.get(pass % variants).filter(|_| c.checked.different.is_none()) else {
                continue;
            };
            let calls = repeated_script(
                c.requests,
                (kind, between),
                times,
                round,
                &c.layout(c.smallest),
                &c.roles,
                &mut c.rng,
            );
            c.lockstep(calls, &Conditions::default())?;
        }
        c.checked.untested_thresholds.remove(&(times as i128));
    }
    Ok(round < 3)
}

/// All assignments of the named requests to clients and instances, each with the index of a size that has the instances
/// they name.
fn named_scripts(c: &Comparison<'_>) -> Result<Vec<(usize, Vec<Vec<Call>>)>, SetupError> {
    let mut all = Vec::new();
    for size in (0..c.sizes.len()).filter(|size| have_places(&c.options.asks, c.base, &c.layout(*size))) {
        let scripts = dealt(&c.options.asks, c.options.clients.unwrap_or(1), c.base, &c.layout(size));
        all.extend(scripts.into_iter().map(|script| (size, script)));
    }
    match all.is_empty() {
        true => Err(SetupError::Scope(
            "a request names an instance that does not exist\n  help: add instances with `--nodes ROLE=N`"
                .into(),
        )),
        false => Ok(all),
    }
}

/// Compares each of the [`named_scripts`], for both partitions and with the usual pauses, regardless of the cost.
fn named(c: &mut Comparison<'_>, number: usize) -> Result<bool, SetupError> {
    let (scripts, pauses, sides) =
        (named_scripts(c)?, c.requests.pauses(), 1 + usize::from(c.is_partitioned()));
    let Some((size, clients)) = scripts.get(number / (pauses.len() * sides)) else { return Ok(false) };
    let scope = c.plain_scope(clients, c.options.crashes.unwrap_or(0), pauses[number % pauses.len()]);
    c.until = usize::MAX;
    c.select(&c.sizes[*size].clone(), 0, false)?;
    c.worlds.mirror(number / pauses.len() % sides == 1);
    let compared = c.explore(&scope, true, true, c.options.seed)?;
    let too_large = compared.open[0];
    c.record(&scope, compared);
    if too_large && clients.len() == 1 && scope.crashes > 0 {
        c.repeat(c.options.budget / 10, &mut |c, _| with_loss(c, clients[0].clone()))?;
    }
    if let Some(scope) = with_timer(c, &scope).filter(|_| !too_large && c.checked.different.is_none()) {
        c.search(&scope)?;
    }
    if clients.len() == 1 && c.options.asks.len() > 1 && c.checked.different.is_none() {
        c.search_quiescent(&scope)?;
    }
    Ok(true)
}

/// Selects the first size of the named requests, and returns their scripts in it.
fn first_named(c: &mut Comparison<'_>) -> Result<Vec<Vec<Vec<Call>>>, SetupError> {
    let all = named_scripts(c)?;
    let first = all[0].0;
    c.select(&c.sizes[first].clone(), 0, false)?;
    Ok(all.into_iter().filter(|(size, _)| *size == first).map(|(_, script)| script).collect())
}

fn named_effects(c: &mut Comparison<'_>, number: usize) -> Result<bool, SetupError> {
    if number == 0 {
        let (scripts, crashes) = (first_named(c)?, BTreeSet::from([0, c.options.crashes.unwrap_or(0)]));
        c.scratch.scopes = scripts
            .iter()
            .flat_map(|clients| crashes.iter().map(|n| c.plain_scope(clients, *n, 0)))
            .collect();
    }
    next_effects(c, number)
}

/// The first script with the shorter pauses, with the other timers, and with a timer that overtakes messages.
fn named_schedules(c: &mut Comparison<'_>, number: usize) -> Result<bool, SetupError> {
    if number == 0 {
        let (clients, crashes) = (first_named(c)?.remove(0), c.options.crashes.unwrap_or(0));
        let template = Template {
            clients: clients.len(),
            crashes,
            timers: c.options.timers.unwrap_or(0),
            ..Template::alone(0)
        };
        let pauses = c.requests.all_pauses().filter(|pause| !c.requests.pauses().contains(pause));
        let mut scopes = Vec::from_iter(pauses.map(|pause| c.plain_scope(&clients, crashes, pause)));
        // In a finite original, all timers have fired freely already.
        let profiles = c.order.fault_profiles(&template);
        scopes.extend(
            profiles
                .iter()
                .skip(1)
                .filter(|_| !c.is_finite)
                .map(|profile| c.scope(&clients, template, profile)),
        );
        let overtakes = c.options.timers.is_none() && !timers(c.base).is_empty();
        scopes.extend(overtakes.then(|| c.scope(&clients, Template { timers: 1, ..template }, &profiles[0])));
        c.scratch.scopes = scopes;
    }
    let Some(scope) = c.scratch.scopes.get(number).cloned() else { return Ok(false) };
    let fits = c.search(&scope)?;
    // The requests themselves were compared exhaustively, so the verdict is not incomplete.
    let is_cut =
        c.checked.open.take().is_some() || c.checked.cost >= c.until && number + 1 < c.scratch.scopes.len();
    if is_cut && c.checked.different.is_none() {
        c.checked.left_out = Some("some timer schedules (raise `--max-states` to include them)");
    }
    Ok(fits)
}
