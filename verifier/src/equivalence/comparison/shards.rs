//! Tests what `shard` assumes: that a response depends only on requests with the same key.
//!
//! A search cannot compare a sharded protocol: it would explore the product of the shards' interleavings, and a limit on timers
//! would starve all shards but one. So both compiled protocols run in the [simulator](crate::sim), without faults.
//!
//! - **State machines** get the same commands, once in one machine, and once in a machine for each shard ([`machines`]).
//! - **Sequential requests** have time to settle, and every response must be equal.
//! - **Concurrent clients** must get responses that the original gives, in some serial order or in some concurrent run.
//!
//! Generated ids are compared up to renaming. No other column is masked.

mod machines;
mod runs;

use super::result::ShardCoverage;
use super::{Checked, Evidence, Options};
use crate::equivalence::scopes::{each_role, layout};
use crate::equivalence::{Difference, progress};
use crate::model::SetupError;
use crate::random::Rng;
use crate::sim::{Ask, Workload};
use anabranch_core::node::Protocol;
use anabranch_core::value::Value;
use anabranch_lang::ir;
use runs::{Pair, Response, Run, Script};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// The numbers of shards to try, unless the options give one. Keys that share a shard under one number can differ under
/// the other.
const SHARDS: [u32; 2] = [2, 3];
/// The lengths of sequences. The long ones let counters grow.
const LENGTHS: [usize; 4] = [16, 40, 24, 100];
/// The bounds on the length of a last sequence, whose keys are mostly distinct. It fills tables and reaches quotas.
const GROWING: [usize; 2] = [200, 5000];
/// The number of sequences, and of concurrent scripts, that run regardless of the budget.
const LEAST: usize = 4;
/// The moves that shrinking a sequence may cost.
const SHRINKING: usize = 3_000_000;
/// Runs of the original before a difference is reported: of a sequence, and of concurrent clients.
const SAMPLES: [u64; 2] = [16, 100];
/// A concurrent difference must recur this often in this number of runs, or it may be a rare race of the original.
const RECURS: (usize, u64) = (3, 24);
/// The orders in which three concurrent requests can take effect.
const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// Compares a compiled sharded protocol with its original. `rules` are those of the two protocols.
pub(super) fn compare(
    protocols: [&'static dyn Protocol; 2],
    rules: [&ir::Protocol; 2],
    params: &BTreeMap<String, Value>,
    options: &Options,
) -> Result<Checked, SetupError> {
    let instances = each_role(options, rules[0], rules[1], &|_| 3)?;
    let pair = |shards: u32| {
        let partitions = BTreeMap::from_iter(rules[1].roles.iter().map(|role| (role.name.clone(), shards)));
        Pair::new(protocols, rules.map(|p| layout(p, &instances, &partitions)), params)
    };
    let counts = options.partitions.values().max().map_or(SHARDS.to_vec(), |given| vec![*given]);
    let pairs = counts.iter().map(|shards| pair(*shards)).collect::<Result<Vec<_>, _>>()?;
    let coverage = ShardCoverage { shards: counts, ..ShardCoverage::of(rules[1]) };
    let checked = Checked {
        compiled: true,
        named: !options.asks.is_empty(),
        expects_concurrency: options.asks.is_empty()
            && options.clients != Some(1)
            && options.requests != Some(1),
        sizes: instances.into_iter().map(|(role, n)| (role, [n].into())).collect(),
        left_out: Some(match rules[0].relations.iter().any(has_effect) {
            true => {
                "calls and durable events; and faults, since shards crash separately (`verify` simulates them)"
            }
            false => "faults, since shards crash separately (`verify` simulates them)",
        }),
        never_replied: super::never_replied(rules[0]),
        ..Checked::default()
    };
    let mut test = Test { checked, coverage, rng: Rng::new(options.seed) };
    match test.checked.named {
        true => pairs
            .iter()
            .try_for_each(|pair| pair.named(&options.asks).map(|asks| test.sequence(pair, asks)))?,
        false => {
            for pair in pairs.iter().filter(|_| !options.examples.is_empty()) {
                test.sequence(pair, pair.named(&options.examples)?);
            }
            test.generated(&pairs, params, options);
        }
    }
    let Test { mut checked, coverage, .. } = test;
    for pair in &pairs {
        let [base, derived] = pair.halts();
        checked.halt_errors.extend(base);
        checked.derived_halt_errors.extend(derived);
    }
    if coverage.across == 0 && !checked.named {
        checked.unmet_requirements.push("responses from two shards".into());
    }
    Ok(Checked { sharded: Some(coverage), ..checked })
}

fn has_effect(relation: &ir::Relation) -> bool {
    relation.call.is_some() || relation.durable && relation.kind == ir::RelationKind::Event
}

struct Test {
    checked: Checked,
    coverage: ShardCoverage,
    rng: Rng,
}

impl Test {
    fn generated(&mut self, pairs: &[Pair], params: &BTreeMap<String, Value>, options: &Options) {
        let workloads = Vec::from_iter(pairs.iter().map(|pair| pair.workload(params)));
        pairs[0].keyed().for_each(|name| _ = self.checked.requests.entry(name.to_owned()).or_default());
        if self.checked.requests.is_empty() || self.checked.different.is_some() {
            return;
        }
        let asks = self.asks(&pairs[0], &workloads[0], machines::COMMANDS);
        match machines::alone(&pairs[0], &asks) {
            ControlFlow::Continue(commands) => self.coverage.commands = commands,
            ControlFlow::Break(client_view) => return self.report(client_view, Evidence::AllOrders),
        }
        let cost = || pairs.iter().map(Pair::cost).sum::<usize>();
        for concurrent in [false].into_iter().chain(self.checked.expects_concurrency.then_some(true)) {
            let until = cost() + options.budget / 2;
            for number in 0..options.scripts.unwrap_or(usize::MAX) {
                // A script is discarded if it has a slow request, so the first few may compare nothing.
                let is_lacking = concurrent && self.checked.concurrent == 0 && number < 4 * LEAST;
                if self.checked.different.is_some() || number >= LEAST && !is_lacking && cost() >= until {
                    break;
                }
                progress::note(|| {
                    format!("{} script {}", if concurrent { "concurrent" } else { "sequential" }, number + 1)
                });
                let (pair, workload) = (&pairs[number % pairs.len()], &workloads[number % pairs.len()]);
                // The first sequence has all kinds of requests. Later ones have few values, so that requests conflict.
                let workload =
                    if number == 0 && !concurrent { workload.clone() } else { workload.some(&mut self.rng) };
                let length = options.requests.unwrap_or(LENGTHS[number % LENGTHS.len()]);
                let asks = self.asks(pair, &workload, if concurrent { runs::RACE } else { length });
                if concurrent { self.race(pair, &asks) } else { self.sequence(pair, asks) }
            }
        }
        if self.checked.different.is_none() && options.requests.is_none() {
            progress::note(|| "a long sequence".into());
            let sent: usize = self.checked.requests.values().map(|(sent, _)| sent).sum();
            let length = (options.budget / 2 * sent / cost().max(1)).clamp(GROWING[0], GROWING[1]);
            let asks = self.asks(&pairs[0], &workloads[0], length);
            let with_key =
                |(number, ask): (usize, &Ask)| pairs[0].with_key(ask, self.rng.below(number / 2 + 1));
            let asks = asks.iter().enumerate().map(with_key).collect();
            self.sequence(&pairs[0], asks);
        }
        self.checked.cost = cost();
    }

    /// Up to `length` random requests that have a key.
    fn asks(&mut self, pair: &Pair, workload: &Workload, length: usize) -> Vec<Ask> {
        let mut asks = Vec::new();
        for number in 0..8 * length as u32 {
            let ask = workload.generate(pair.original(), &mut self.rng, number);
            match pair.shard(ask.tag, &ask.args) {
                _ if asks.len() == length => break,
                _ if pair.is_per_shard(ask.tag) => {}
                Some(_) => asks.push(ask),
                None => _ = self.coverage.keyless.insert(pair.kind(&ask)),
            }
        }
        asks
    }

    fn sequence(&mut self, pair: &Pair, asks: Vec<Ask>) {
        let seed = self.rng.word();
        let both = |asks: &[Ask]| {
            [
                pair.run_original(&Script::sequential(asks), seed),
                pair.run_sharded(&Script::sequential(asks), seed),
            ]
        };
        let [theirs, ours] = both(&asks);
        let Some(first) = pair.first_difference(&theirs, &ours) else {
            self.coverage.sequences += 1;
            return self.count(pair, &ours);
        };
        let until = pair.cost() + SHRINKING;
        let asks = shrunk(asks[..=first].to_vec(), |asks| {
            let [theirs, ours] = (pair.cost() < until).then(|| both(asks))?;
            pair.first_difference(&theirs, &ours)
        });
        let ([theirs, ours], script) = (both(&asks), Script::sequential(&asks));
        let sample =
            Vec::from_iter((1..=SAMPLES[0]).map(|n| pair.run_original(&script, seed.wrapping_add(n))));
        match sample.iter().find_map(|run| pair.first_difference(run, &theirs)) {
            None => self.report(pair.describe(&ours, Some(&theirs)), Evidence::Sample(sample.len())),
            // The outcome depends on timing, and also occurs in the original.
            Some(_) if sample.iter().any(|run| run.responses == ours.responses) => {
                self.checked.undecided += 1
            }
            Some(varies) => _ = self.coverage.varying.insert(pair.name(asks[varies].tag).to_owned()),
        }
    }

    /// Three clients send a request at the same time, between sequential requests.
    fn race(&mut self, pair: &Pair, asks: &[Ask]) {
        let (Some(script), seed) = (Script::race(asks, None), self.rng.word()) else { return };
        let ours = pair.run_sharded(&script, seed);
        if !ours.is_on_schedule() {
            return;
        }
        let in_order = |order| Script::race(asks, Some(order)).map(|serial| pair.run_original(&serial, seed));
        let mut serial = Vec::new();
        let mut is_matched = ORDERS.into_iter().filter_map(in_order).any(|run| {
            serial.push(run.responses);
            serial.last() == Some(&ours.responses)
        });
        let (mut is_serial, mut samples) = (true, 0);
        while !is_matched && samples < SAMPLES[usize::from(is_serial)] {
            let run = pair.run_original(&script, seed.wrapping_add(samples));
            (is_matched, samples) = (run.responses == ours.responses, samples + 1);
            is_serial &= serial.contains(&run.responses);
        }
        let is_new = |n: &u64| !serial.contains(&pair.run_sharded(&script, seed.wrapping_add(*n)).responses);
        if is_matched {
            self.checked.concurrent += 1;
            self.count(pair, &ours);
        } else if is_serial && (1..=RECURS.1).filter(is_new).nth(RECURS.0 - 1).is_some() {
            self.report(pair.describe(&ours, None), Evidence::Sample(samples as usize));
        } else {
            self.checked.undecided += 1;
        }
    }

    /// Records a run of the sharded protocol that the original has, too.
    fn count(&mut self, pair: &Pair, run: &Run) {
        let mut shards = BTreeSet::new();
        for (call, response) in run.calls.iter().zip(&run.responses) {
            let (name, is_answered) = (pair.name(call.tag), *response != Response::Missing);
            let (sent, answered) = self.checked.requests.entry(name.into()).or_default();
            (*sent, *answered) = (*sent + 1, *answered + usize::from(is_answered));
            self.checked.served.extend(matches!(response, Response::Reply(_)).then(|| name.to_owned()));
            self.coverage.responses += usize::from(is_answered);
            shards.extend(pair.shard(call.tag, &call.args).filter(|_| is_answered));
        }
        self.coverage.across += usize::from(shards.len() > 1);
        self.checked.longest = self.checked.longest.max(run.calls.len());
        self.checked.histories = (self.checked.histories.0 + 1, self.checked.histories.1 + 1);
    }

    fn report(&mut self, client_view: String, evidence: Evidence) {
        let (history, moves, steps_text) = (client_view.clone(), Vec::new(), String::new());
        self.checked.different = Some(Difference { complete: true, history, client_view, moves, steps_text });
        self.checked.evidence = evidence;
    }
}

/// Removes items while `differs` still finds a difference. `differs` returns the index of the first item that shows
/// one.
fn shrunk<T: Clone>(mut items: Vec<T>, differs: impl Fn(&[T]) -> Option<usize>) -> Vec<T> {
    let mut chunk = items.len() / 2;
    while chunk > 0 {
        let mut start = 0;
        while start + chunk < items.len() {
            let fewer = [&items[..start], &items[start + chunk..]].concat();
            match differs(&fewer) {
                Some(last) => items = fewer[..=last].to_vec(),
                None => start += chunk,
            }
        }
        chunk /= 2;
    }
    items
}
