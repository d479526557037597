//! The first stage: short random sequences of requests and timer firings, in which each step [settles](crate::equivalence::settle).
//!
//! Most wrong rewrites give a wrong value without any race. So this stage tries many values and few schedules, and compares
//! state as well as outputs. For a sharded protocol, it is the test of `commute`.
//!
//! Some sequences of a rewrite start from [`stored`] rows. A protocol that was written by hand may keep other state and have
//! other timers, so its mismatches are only candidates.
//!
//! A new sequence extends an earlier one by a step, so it costs only that step. A mismatch is a difference only in an aspect
//! in which the original always settles alike. Otherwise its requests are a candidate for the methods that know all
//! behaviours of the original.

use super::engine::Comparison;
use super::{Evidence, Options};
use crate::engine::Row;
use crate::equivalence::Difference;
use crate::equivalence::settle::stored::{self, StoredRow};
use crate::equivalence::settle::{Action, Aspect, Observation, Observer, Runner, State, Step};
use crate::model::{Scope, SetupError, World};
use crate::random::Rng;
use crate::workload::call::{filled, replaced};
use crate::workload::explicit::{dealt, have_places};
use crate::workload::{Call, Requests};
use anabranch_core::value::Value;
use anabranch_lang::ir::{Head, Protocol, Reconstruction, TableSource};
use std::collections::BTreeSet;
use std::fmt::Write;

/// The budget for each sequence. [`super::QUICK`] gives 3,000.
const BUDGET: usize = 200;
/// The sequences that share their sizes and values, and the most steps in one.
const EPISODE: usize = 50;
const LONGEST: usize = 16;
/// The sequences that start from the same stored rows.
const FROM_STORED: usize = 10;
/// How many other ids and choices are tried before a difference is reported: in the original, and in the new protocol.
const SALTS: [u64; 2] = [24, 8];
/// The most candidates that are passed on.
const CANDIDATES: usize = 3;

/// What this stage covered.
#[derive(Clone, Debug, Default)]
pub struct Settled {
    /// The number of sequences that were compared.
    pub sequences: usize,
    /// How many of them started from stored rows.
    pub stored: usize,
    /// The tables that had rows and were compared, as `role.table`.
    pub tables: BTreeSet<String>,
    /// The tables and outputs that were not compared, or not always, each with the reason.
    pub omitted: BTreeSet<(String, String)>,
    /// Whether the difference includes rows that are not where their routing says. No assumption permits that.
    pub has_misplaced_rows: bool,
    /// Whether the original stops at the end of the difference.
    pub has_original_stopped: bool,
    candidates: usize,
}

/// A sequence after which neither protocol has stopped.
#[derive(Clone)]
struct Prefix {
    steps: Vec<Step>,
    states: [State; 2],
    replies: Vec<Reply>,
}

#[derive(Clone)]
struct Reply {
    /// The index of the request's step, and its kind.
    step: usize,
    kind: usize,
    args: Row,
    values: Row,
}

/// Both protocols, with the original first.
struct Episode<'a> {
    runners: [Runner<'a>; 2],
    sources: &'a [TableSource],
    /// The tables that a `forget` rule may or may not clear.
    forgetful: &'a [bool],
    /// The aspects in which the original has settled in several ways.
    varying: BTreeSet<Aspect>,
    /// The rows with which the nodes start.
    stored: Vec<StoredRow>,
}

/// Runs one episode, and returns whether more should follow.
pub(super) fn episode(c: &mut Comparison<'_>, number: usize) -> Result<bool, SetupError> {
    let Options { tables, seed, budget, asks, examples, .. } = c.options;
    let (sources, mut rng) =
        (tables.as_deref().unwrap_or_default(), Rng::part(seed ^ 0x5e771ed, number as u64));
    let size = if number.is_multiple_of(2) { c.smallest } else { number / 2 % c.sizes.len() };
    c.select(&c.sizes[size].clone(), number / 2 % c.readings, false)?;
    let is_rewrite = c.is_rewrite();
    let values = match number % 3 {
        0 => c.requests.narrow(&mut rng),
        1 => c.requests.some(&mut rng),
        _ => c.requests.some(&mut rng).with_extremes(c.options.extremes && is_rewrite),
    };
    // Random steps extend the user's examples, but not named requests.
    let (given, layout) =
        (if asks.is_empty() && number.is_multiple_of(5) { examples } else { asks }, c.layout(size));
    let given = match have_places(given, c.base, &layout) {
        true => dealt(given, 1, c.base, &layout).remove(0).remove(0),
        false => Vec::new(),
    };
    // A world passes on responses only for the requests of its scope.
    let any = Call { at: 0, ..ask(&values, &[], None, &c.worlds.base, &c.roles, &mut rng) };
    c.worlds.mirror(number % 4 == 3);
    c.worlds.again(&Scope { clients: vec![vec![any; LONGEST.max(given.len()) + 1]], ..Scope::default() })?;
    let mut settled = c.checked.settled.take().unwrap_or_else(|| Settled::of(sources));
    let (placed, unplaced): (Vec<_>, Vec<_>) = c
        .durable_tables()
        .iter()
        .filter(|_| is_rewrite)
        .partition(|(table, _)| stored::has_place(c.base, c.derived, *table));
    for (table, _) in unplaced {
        let what = format!("stored rows of `{}`", c.base.relation(*table).name);
        settled.omitted.insert((what, "they have no routing".into()));
    }
    let is_stored = matches!(number % 5, 1 | 3) && !placed.is_empty() && given.is_empty();
    let (worlds, with_alarms) = (&mut c.worlds, tables.is_some() && !c.derived.is_sharded());
    let observers = [(&mut worlds.base, true), (&mut worlds.derived, false)]
        .map(|(world, is_original)| Observer::new(world, sources, is_original, with_alarms));
    let runners = [(&mut worlds.base, &observers[0]), (&mut worlds.derived, &observers[1])]
        .map(|(world, observer)| Runner { world, observer, cost: 0, recovered: None });
    let forgetful = Vec::from_iter(sources.iter().map(|source| is_forgetful(c.base, source)));
    let mut episode =
        Episode { runners, sources, forgetful: &forgetful, varying: BTreeSet::new(), stored: Vec::new() };
    if c.derived.is_sharded() && c.base.relations.iter().any(|relation| relation.is_alarm()) {
        settled
            .omitted
            .insert(("alarms and warnings".into(), "each shard raises its own, from its own rows".into()));
    }

    let (mut prefixes, mut candidate, is_linear) = (Vec::new(), None, number % 5 == 4);
    for trial in 0..given.len() + if asks.is_empty() { EPISODE } else { 1 } {
        let trial = if is_stored { trial % FROM_STORED } else { trial };
        if trial == 0 {
            if is_stored {
                let worlds = episode.runners.each_ref().map(|runner| &*runner.world);
                episode.start_from(stored::generate(worlds, &placed, &values, &mut rng));
            }
            let states = episode.runners.each_mut().map(Runner::first);
            prefixes = vec![Prefix { steps: Vec::new(), states, replies: Vec::new() }];
        }
        let is_given = trial <= given.len();
        let is_latest = is_linear || is_given || rng.percent(40);
        let at = if is_latest || trial == 0 { prefixes.len() - 1 } else { rng.below(prefixes.len()) };
        let at = if prefixes[at].steps.len() > LONGEST.max(given.len()) { 0 } else { at };
        let mut next = prefixes[at].clone();
        let firings = episode.runners[0].firings(&next.states[0]);
        let action = match trial {
            0 => Action::Start,
            _ if is_given => {
                Action::Ask(filled(&given[trial - 1], &mut |request, _| next.first_id(request as usize + 1)))
            }
            _ if !firings.is_empty() && rng.percent(30) => rng.pick(&firings).clone(),
            _ => {
                // A request that was only refused so far gets more attempts.
                let refused = c.checked.refused();
                let name = (!refused.is_empty() && rng.percent(30)).then(|| *rng.pick(&refused));
                let kind = values.all.iter().position(|request| Some(&*request.name) == name);
                let mut call =
                    ask(&values, &next.replies, kind, episode.runners[0].world, &c.roles, &mut rng);
                if !episode.stored.is_empty() && rng.percent(50) {
                    rng.pick(&episode.stored).lend(&mut call, &placed, &values, &mut rng);
                }
                Action::Ask(call)
            }
        };
        let step = Step { action, pause: values.pause(&mut rng), seed: rng.word() };
        let [theirs, ours] = [0, 1].map(|side| episode.runners[side].run(&next.states[side], &step, 0));
        let Some(((original, theirs), (derived, ours))) = theirs.zip(ours) else {
            settled.omitted.insert(("some steps".into(), "they did not settle".into()));
            if trial == 0 { break } else { continue }
        };
        next.steps.push(step);
        let differing = BTreeSet::from_iter(mismatches(&theirs, &ours).cloned());
        if !differing.is_subset(&episode.varying) {
            if is_rewrite && let Some(difference) = episode.difference(&next.steps) {
                (c.checked.different, c.checked.evidence) = (Some(difference), Evidence::Settled);
                settled.has_original_stopped = original.has_stopped;
                settled.has_misplaced_rows =
                    differing.iter().any(|aspect| matches!(aspect, Aspect::Misplaced(_)));
                break;
            }
            // The other methods start from empty tables.
            if episode.stored.is_empty()
                && differing.iter().any(|aspect| matches!(aspect, Aspect::Response(_)))
            {
                candidate.get_or_insert_with(|| next.steps.clone());
            }
            for aspect in differing.iter().filter(|_| is_rewrite) {
                let why = "the original may settle in several ways, so only some sequences were compared";
                settled.omitted.insert((episode.name(aspect, &next.steps), why.into()));
            }
            episode.varying.extend(differing.iter().filter(|aspect| **aspect != Aspect::Stop).cloned());
        }
        settled.sequences += 1;
        settled.stored += usize::from(!episode.stored.is_empty());
        for (aspect, rows) in theirs.iter().filter(|(aspect, _)| !differing.contains(aspect)) {
            match (aspect, rows.first()) {
                (Aspect::Table(number, _), _) => _ = settled.tables.insert(qualified(&sources[*number])),
                (Aspect::Response(step), Some(row))
                    if let Action::Ask(call) = &next.steps[*step as usize].action =>
                {
                    let is_reply = is_reply(row);
                    let kind = values.all.iter().position(|request| request.name == call.request);
                    let reply = |kind| Reply {
                        step: *step as usize,
                        kind,
                        args: call.args.clone(),
                        values: row.clone(),
                    };
                    next.replies.extend(kind.filter(|_| is_reply).map(reply));
                    c.checked.add_response(&call.request, is_reply, next.steps.len() - 1);
                }
                _ => {}
            }
        }
        let is_new =
            is_linear || is_given || prefixes.iter().all(|known| known.states[0].locals != original.locals);
        let has_stopped = original.has_stopped || derived.has_stopped;
        next.states = [original, derived];
        match trial {
            0 if has_stopped => break,
            0 => prefixes[0] = next,
            _ if is_new && !has_stopped => prefixes.push(next),
            _ => {}
        }
    }
    c.checked.cost += 1000 + episode.runners.iter().map(|runner| runner.cost).sum::<usize>();
    let candidate = candidate.filter(|_| c.checked.different.is_none() && settled.candidates < CANDIDATES);
    settled.candidates += usize::from(candidate.is_some());
    let has_more =
        settled.sequences < budget / BUDGET && asks.is_empty() && c.options.scripts != Some(number + 1);
    c.checked.settled = Some(settled);
    c.checked.add_worlds(&c.worlds);
    if let Some(steps) = candidate {
        let pause = steps.iter().map(|step| step.pause).max().unwrap_or(0);
        let calls = steps
            .into_iter()
            .filter_map(|step| if let Action::Ask(call) = step.action { Some(call) } else { None });
        let conditions = super::lockstep::Conditions { pause, restart: None };
        match is_rewrite {
            true => c.confirm(calls.collect(), &conditions)?,
            false => _ = c.lockstep(calls.collect(), &conditions)?,
        }
    }
    Ok(has_more)
}

impl Prefix {
    /// The first id in the reply to the request of a step.
    fn first_id(&self, step: usize) -> Option<Value> {
        let mut found = None;
        for value in &self.replies.iter().find(|reply| reply.step == step)?.values {
            replaced(value, &mut |part| {
                found = found.take().or_else(|| matches!(part, Value::Id(_)).then(|| part.clone()));
                None
            });
        }
        found
    }
}

/// A request of the given or a random kind, whose arguments may come from earlier requests and their replies.
fn ask(
    values: &Requests,
    replies: &[Reply],
    kind: Option<usize>,
    world: &World,
    roles: &[usize],
    rng: &mut Rng,
) -> Call {
    let number = rng.below(4) as u32;
    let mut generated = match kind {
        Some(kind) => values.one(kind, rng, number),
        None => values.generate(rng, number),
    };
    let request = &values.all[generated.request];
    for after in generated.after.iter().flat_map(|after| after.all()) {
        let earlier = replies.iter().rev().filter(|reply| reply.kind == after.request);
        let earlier = earlier.map(|reply| (reply.args.clone(), reply.values.clone()));
        after.fill(&values.all, &request.args, &mut generated.args, earlier);
    }
    while !replies.is_empty() && rng.percent(if kind.is_some() { 60 } else { 25 }) {
        let earlier = if rng.percent(50) { &replies[replies.len() - 1] } else { rng.pick(replies) };
        values.reuse(&mut generated, (earlier.kind, &earlier.args, &earlier.values), rng);
    }
    let at = rng.below(world.system.layout.roles[roles[generated.request]].instances as usize) as u32;
    Call { request: request.name.clone(), at, args: generated.args }
}

/// Whether a response is neither a refusal nor a redirect.
fn is_reply(response: &Row) -> bool {
    !matches!(response.first(), Some(Value::Variant(0, word, _)) if ["refused", "redirected"].contains(&&**word))
}

fn mismatches<'o>(one: &'o Observation, other: &'o Observation) -> impl Iterator<Item = &'o Aspect> {
    one.keys().chain(other.keys()).filter(|aspect| one.get(aspect) != other.get(aspect))
}

fn qualified(source: &TableSource) -> String {
    format!("{}.{}", source.role, source.table)
}

fn is_forgetful(base: &Protocol, source: &TableSource) -> bool {
    let forgets = |head: &Head| matches!(head, Head::Delete { rel, forget: true, .. } if base.relation(*rel).name == source.table);
    base.rules.iter().any(|rule| forgets(&rule.head))
}

impl Settled {
    fn of(sources: &[TableSource]) -> Settled {
        let omitted = sources.iter().filter_map(|source| match &source.how {
            Reconstruction::Impossible(why) => Some((format!("`{}`", qualified(source)), why.clone())),
            _ => None,
        });
        Settled { omitted: omitted.collect(), ..Settled::default() }
    }
}

impl Episode<'_> {
    /// Lets the nodes start with these rows, if their engines can.
    fn start_from(&mut self, rows: Vec<StoredRow>) {
        let base = self.runners[0].world.system.protocol.clone();
        for runner in &mut self.runners {
            runner.recovered = Some(&rows)
                .filter(|rows| !rows.is_empty())
                .and_then(|rows| stored::recovered(runner.world, &base, rows));
        }
        // Rows on which the original cannot run, as when they break the key of a view, were never stored.
        let Runner { world, recovered, .. } = &mut self.runners[0];
        let is_possible =
            recovered.as_ref().is_some_and(|locals| locals.iter().all(|local| !world.fails_at_once(*local)));
        self.stored = if is_possible { rows } else { Vec::new() };
        self.runners.iter_mut().filter(|_| !is_possible).for_each(|runner| runner.recovered = None);
    }

    /// Shortens and describes a sequence whose last step shows a difference.
    fn difference(&mut self, steps: &[Step]) -> Option<Difference> {
        let (mut steps, mut found) = (steps.to_vec(), self.certain(steps)?);
        for index in (1..steps.len() - 1).rev() {
            let fewer = [&steps[..index], &steps[index + 1..]].concat();
            if let Some(same) = self.certain(&fewer) {
                (steps, found) = (fewer, same);
            }
        }
        for index in (0..self.stored.len()).rev() {
            let all = self.stored.clone();
            self.start_from([&all[..index], &all[index + 1..]].concat());
            match self.certain(&steps) {
                Some(same) => found = same,
                None => self.start_from(all),
            }
        }
        let (aspect, rows) = found;
        let (world, mut client_view) = (&*self.runners[0].world, String::new());
        let show = |row: &Row| Vec::from_iter(row.iter().map(|value| world.show(value))).join(", ");
        for StoredRow { instance, table, row } in &self.stored {
            let (p, table) = (&world.system.protocol, world.system.protocol.relation(*table));
            let role = table.role.map_or("", |role| &p.role(role).name);
            let _ = writeln!(
                client_view,
                "  {role}.{instance} starts with the stored row {}({})",
                table.name,
                show(row)
            );
        }
        for step in &steps[1..] {
            let after = if step.pause > 0 { format!("after {} ms, ", step.pause) } else { String::new() };
            let _ = match &step.action {
                Action::Ask(call) if call.at > 0 => writeln!(
                    client_view,
                    "  {after}a client asks {}({}) at instance {}",
                    call.request,
                    show(&call.args),
                    call.at
                ),
                Action::Ask(call) => {
                    writeln!(client_view, "  {after}a client asks {}({})", call.request, show(&call.args))
                }
                Action::Fire { timer, row, .. } => {
                    writeln!(client_view, "  {after}the timer {timer}({}) fires", show(row))
                }
                Action::Start => Ok(()),
            };
        }
        let _ = writeln!(client_view, "    {}:", self.name(&aspect, &steps));
        for (runner, rows) in self.runners.iter().zip(rows) {
            let text = match (&aspect, rows.is_empty()) {
                (Aspect::Stop, is_running) => if is_running { "no" } else { "yes" }.into(),
                (_, true) => "none".into(),
                _ => Vec::from_iter(rows.iter().map(|row| format!("({})", show(row)))).join(", "),
            };
            let _ = writeln!(client_view, "      `{}`: {text}", runner.world.system.protocol.name);
        }
        Some(Difference {
            complete: true,
            history: client_view.clone(),
            client_view,
            moves: Vec::new(),
            steps_text: String::new(),
        })
    }

    /// An aspect in which the last step always differs from the only way in which the original settles, with the rows of
    /// both protocols.
    fn certain(&mut self, steps: &[Step]) -> Option<(Aspect, [BTreeSet<Row>; 2])> {
        let [original, derived] = &mut self.runners;
        // Timers may elect different leaders in different shards, and make some respond later.
        let system = &derived.world.system;
        let is_timed = system.protocol.is_sharded()
            && steps.iter().any(|step| matches!(step.action, Action::Fire { .. }));
        if is_timed && system.layout.roles.iter().any(|role| role.instances > 1) {
            return None;
        }
        let ours = derived.replay(steps, 0)?;
        let mut variants = vec![original.replay(steps, 0).filter(|theirs| *theirs != ours)?];
        variants.extend(original.variants(steps)?);
        let has_salts = original.world.seeded() || original.world.generates_ids();
        let salted = |runner: &mut Runner<'_>, salts: u64| {
            (1..=salts * u64::from(has_salts))
                .map(|salt| runner.replay(steps, salt))
                .collect::<Option<Vec<_>>>()
        };
        variants.extend(salted(original, SALTS[0])?);
        let (theirs, again) = (&variants[0], salted(derived, SALTS[1])?);
        let is_certain = |aspect: &&Aspect| {
            let has_replied =
                |seen: &Observation| seen.get(aspect).and_then(BTreeSet::first).is_some_and(is_reply);
            !matches!(aspect, Aspect::Table(number, _) if self.forgetful[*number])
                && (!is_timed
                    || matches!(aspect, Aspect::Response(_)) && has_replied(theirs) && has_replied(&ours))
                && variants.iter().all(|variant| {
                    variant.get(aspect) == theirs.get(aspect)
                        && variant.get(&Aspect::Stop) == theirs.get(&Aspect::Stop)
                })
                && again.iter().all(|run| run.get(aspect) != theirs.get(aspect))
        };
        let aspect =
            mismatches(theirs, &ours).filter(is_certain).min().filter(|_| !variants.contains(&ours))?;
        Some((aspect.clone(), [theirs, &ours].map(|seen| seen.get(aspect).cloned().unwrap_or_default())))
    }

    fn name(&self, aspect: &Aspect, steps: &[Step]) -> String {
        match aspect {
            Aspect::Stop => "whether a node stops".into(),
            Aspect::Response(step) => match &steps[*step as usize].action {
                Action::Ask(call) => format!("the response to `{}`", call.request),
                _ => "a response without a request".into(),
            },
            Aspect::Effect(name) => format!("`{name}`"),
            Aspect::Alarm { of, is_final: true } => of.clone(),
            Aspect::Alarm { of, .. } => format!("{of}, during the step"),
            Aspect::Table(number, _) => format!("the rows of `{}`", qualified(&self.sources[*number])),
            Aspect::Misplaced(table) => {
                format!("the rows of `{table}` that are not where their routing says")
            }
        }
    }
}
