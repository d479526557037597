//! The findings and coverage of a comparison, and the verdict that follows from them.

use super::Options;
use crate::equivalence::statistical::{Aspect, Outcome};
use crate::equivalence::{Compared, Difference, Verdict, Worlds};
use crate::model::local::endless;
use crate::workload::Call;
use anabranch_core::value::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The overhead of comparing one script (the requests that each client sends). Costs are measured in moves.
pub(super) const FIXED: usize = 100;

/// The result of a comparison, with what it covered.
#[derive(Clone, Debug, Default)]
pub struct Checked {
    /// The first difference.
    pub different: Option<Difference>,
    /// The stage that found it.
    pub stage: Option<&'static str>,
    /// The number of scripts for which all interleavings were compared, and the number of other scripts.
    pub scripts: (usize, usize),
    /// Whether the user listed the requests to send. Otherwise they are generated.
    pub named: bool,
    /// Stages that options have switched off.
    pub left_out: Option<&'static str>,
    /// What else the caller has left out, for the report.
    pub omitted: Vec<String>,
    /// See [`System::unmodelled`](crate::model::System::unmodelled).
    pub unmodelled: Vec<&'static str>,
    /// The largest number of requests in a script.
    pub longest: usize,
    /// The largest number of clients in a script.
    pub(super) clients: usize,
    /// Histories of concurrent clients that were compared.
    pub(super) concurrent: usize,
    /// How many of the concurrent histories come from random runs of both protocols.
    pub(super) sampled_concurrent: usize,
    /// Whether the options permit concurrent clients.
    pub(super) expects_concurrency: bool,
    /// Whether the difference is in calls or durable events, rather than in what clients see.
    pub(super) in_effects: bool,
    /// Integer constants in the rules that may be untested thresholds: no script repeated a request that many times.
    pub(super) untested_thresholds: BTreeSet<i128>,
    /// Functions that took too many steps to interpret. They are among the `symbols`.
    pub(super) expensive: BTreeSet<String>,
    /// The largest number of requests that nodes received in a compared history.
    pub(super) taken: usize,
    /// The requirements of the options that no run met.
    pub(crate) unmet_requirements: Vec<String>,
    /// Requests that the new protocol answered in `undecided` runs. These responses were not compared, but they show
    /// that the new protocol does answer the request.
    pub(super) uncompared: BTreeSet<String>,
    /// Requests after which a long run was too large to continue.
    pub(super) too_large: BTreeSet<String>,
    /// If some scripts were not compared exhaustively, the reason for the first of them.
    pub open: Option<String>,
    /// States of the original and of the new protocol.
    pub states: (usize, usize),
    /// The number of histories, and of complete histories.
    pub histories: (usize, usize),
    /// By request: how often it was sent, and in how many scripts it got a response.
    pub requests: BTreeMap<String, (usize, usize)>,
    /// Requests that the original answers in a scope in which the new protocol was explored exhaustively.
    pub(crate) answerable: BTreeSet<String>,
    /// Requests that got a response other than a refusal.
    pub served: BTreeSet<String>,
    /// Requests that were refused or redirected in a settled sequence.
    pub(super) refusals: BTreeSet<String>,
    /// Requests to which the original has no reply, so that no arguments make them succeed.
    pub(super) never_replied: BTreeSet<String>,
    /// Pairs of requests, sorted by name, that two clients never sent in a compared history.
    pub(crate) never_concurrent: BTreeSet<(String, String)>,
    /// Whether some scope had a crash.
    pub crashes: bool,
    /// Whether searches limited timers to a few firings, because the state space is infinite otherwise.
    pub(crate) timers_limited: bool,
    /// Timed runs of one client that were compared.
    pub long_runs: usize,
    /// Random runs, long or short, that were neither matched nor refuted.
    pub undecided: usize,
    /// Long sequences that both protocols ran once.
    pub lockstep: usize,
    /// The params that were reduced where the difference was found.
    pub params: BTreeMap<String, Value>,
    /// All values that params had.
    pub values: BTreeMap<String, BTreeSet<Value>>,
    /// Which runs of the original lack the difference.
    pub evidence: Evidence,
    /// Rules of the new protocol that never fired, each with its role.
    pub unfired_rules: Vec<String>,
    /// Whether the nodes were compiled. Those do not report all firings.
    pub compiled: bool,
    /// Messages of the new protocol that were never sent.
    pub(crate) unsent_messages: BTreeSet<String>,
    /// The new protocol's durable events and calls that occurred in no run whose effects were compared.
    pub events: Vec<String>,
    /// By role of the original: the numbers of instances that were tried.
    pub sizes: BTreeMap<String, BTreeSet<u32>>,
    /// The partitions of each partitioned role of the new protocol.
    pub partitions: BTreeMap<String, u32>,
    /// The longest time that passed between two requests, in milliseconds.
    pub pause: u64,
    /// Whether no rule that the rewrite added or partitioned ever fired.
    pub(crate) is_rewrite_unused: bool,
    /// Uninterpreted functions and state machines.
    pub symbols: Vec<String>,
    /// Expressions that would panic in some run, and were given a value instead.
    pub panics: Vec<String>,
    /// Expressions that would panic only in the new protocol.
    pub new_panics: Vec<String>,
    /// A request to which the original may give two different responses.
    pub ambiguous_request: Option<String>,
    /// The rules that answer the request in `ambiguous_request`.
    pub(crate) ambiguous_rules: Vec<String>,
    /// The cost so far.
    pub cost: usize,
    /// Every error that halts a node of the original in some run.
    pub halt_errors: BTreeSet<String>,
    /// Every error that halts a node of the new protocol in some run.
    pub derived_halt_errors: BTreeSet<String>,
    /// What the settled sequences covered, if there were any.
    pub settled: Option<super::Settled>,
    /// Set if the new protocol is sharded.
    pub(super) sharded: Option<ShardCoverage>,
}

/// What the comparison of a sharded protocol covered.
#[derive(Clone, Debug, Default)]
pub(super) struct ShardCoverage {
    /// The numbers of shards that were simulated.
    pub shards: Vec<u32>,
    /// Sequences of one client in which all responses were equal.
    pub sequences: usize,
    /// Responses that were equal in the simulator, and the runs in which they came from several shards.
    pub responses: usize,
    pub across: usize,
    /// Commands that state machines applied without the protocol.
    pub commands: usize,
    /// Requests to which the original itself gives different responses in different runs.
    pub(crate) varying: BTreeSet<String>,
    /// Kinds of generated requests that have no key.
    pub keyless: BTreeSet<String>,
    /// Requests that name their shard, which the original does not have in that form.
    pub per_shard: Vec<String>,
}

impl ShardCoverage {
    pub fn of(sharded: &anabranch_lang::ir::Protocol) -> ShardCoverage {
        let per_shard =
            sharded.relations.iter().filter(|r| sharded.is_per_shard(r)).map(|r| r.name.clone()).collect();
        ShardCoverage { per_shard, ..ShardCoverage::default() }
    }
}

/// The runs of the original among which a history of the new protocol was not found.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Evidence {
    /// All interleavings.
    #[default]
    AllOrders,
    /// All runs in which the client waits for all messages before each request.
    AtRest,
    /// All runs in which each step settles. The difference may be in state that no client has read.
    Settled,
    /// This number of timed runs.
    Sample(usize),
}

/// The verdict of a comparison.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Judgement {
    /// No difference.
    Matched,
    /// A difference.
    Different,
    /// Nothing was compared.
    Vacuous,
    /// Named requests were not compared exhaustively; or a generated request was only ever refused; or a request causes too much work to be compared; or no
    /// history of concurrent clients was compared ([`Checked::lacks_only_concurrency`]); or the responses of a sharded protocol's
    /// original vary from run to run.
    Incomplete,
}

impl Checked {
    /// The verdict.
    pub fn judgement(&self) -> Judgement {
        if self.lacks_only_concurrency() { Judgement::Incomplete } else { self.judgement_of_compared() }
    }

    /// Whether the verdict is incomplete only because no history of concurrent clients was compared. All else matched.
    pub fn lacks_only_concurrency(&self) -> bool {
        self.lacks_concurrency() && self.judgement_of_compared() == Judgement::Matched
    }

    pub(super) fn lacks_concurrency(&self) -> bool {
        self.expects_concurrency && self.concurrent == 0
    }

    /// The verdict, whether or not the histories that were compared include concurrent ones.
    fn judgement_of_compared(&self) -> Judgement {
        // A user who names the requests may expect their refusal.
        let answered = !self.served.is_empty() || self.named && !self.refused().is_empty();
        match () {
            () if self.different.is_some() || !self.withheld().is_empty() => Judgement::Different,
            () if !self.new_panics.is_empty() || self.stops_alone().is_some() => Judgement::Different,
            () if self.endless() => Judgement::Vacuous,
            () if self.is_too_large() || self.named && self.open.is_some() => Judgement::Incomplete,
            () if self.sharded.as_ref().is_some_and(|sharded| !sharded.varying.is_empty()) => {
                Judgement::Incomplete
            }
            () if self.histories.1 == 0 || !answered || self.is_rewrite_unused => Judgement::Vacuous,
            () if !self.unmet_requirements.is_empty() => Judgement::Vacuous,
            () if !self.named && !self.refused().is_empty() => Judgement::Incomplete,
            () => Judgement::Matched,
        }
    }

    /// Whether some request has no compared response because its runs were too large.
    pub(super) fn is_too_large(&self) -> bool {
        self.unanswered().iter().any(|name| self.too_large.contains(*name))
    }

    /// Describes the numbers of clients and requests that the options require, but that no run had.
    pub(super) fn lacks(&self, options: &Options) -> Vec<String> {
        let (clients, asks) = (options.clients.unwrap_or(0), options.asks.len());
        let all = [
            (self.clients < clients, format!("{clients} clients")),
            (
                self.taken < asks,
                format!("more than {} of the {asks} requests, because a client waits forever", self.taken),
            ),
        ];
        all.into_iter().filter_map(|(lacks, what)| lacks.then_some(what)).collect()
    }

    /// Whether a macro-step of the original seems endless. That stops all its rules, while a part would continue.
    pub(super) fn endless(&self) -> bool {
        self.halt_errors.contains(&endless())
    }

    /// The error that halts a node of the new protocol, if no node of the original has halted.
    pub(super) fn stops_alone(&self) -> Option<&String> {
        self.derived_halt_errors.first().filter(|_| self.halt_errors.is_empty())
    }

    /// The reason to report if the original halts.
    pub(super) fn stops(&self) -> Option<&String> {
        self.halt_errors.get(&endless()).or(self.halt_errors.first())
    }

    /// Requests that were never answered. If the user gave a list of requests, only those in the list count.
    pub fn unanswered(&self) -> Vec<&str> {
        self.requests
            .iter()
            .filter(|(_, (_, answered))| *answered == 0)
            .map(|(name, _)| name.as_str())
            .collect()
    }

    /// Requests whose only responses were refusals, although a rule could reply.
    pub fn refused(&self) -> Vec<&str> {
        let answered = self.requests.iter().filter(|(_, (_, answered))| *answered > 0).map(|(name, _)| name);
        let all = BTreeSet::from_iter(answered.chain(&self.refusals));
        let could_succeed = |name: &&String| self.served.is_empty() || !self.never_replied.contains(*name);
        all.into_iter()
            .filter(|name| !self.served.contains(*name))
            .filter(could_succeed)
            .map(String::as_str)
            .collect()
    }

    /// Requests that only the original answers.
    pub(super) fn withheld(&self) -> Vec<&str> {
        self.unanswered()
            .into_iter()
            .filter(|name| self.answerable.contains(*name) && !self.uncompared.contains(*name))
            .collect()
    }

    /// Records the sizes and the messages of worlds that have been compared.
    pub(super) fn add_worlds(&mut self, Worlds { base, derived }: &Worlds) {
        self.too_large.extend(base.too_large.union(&derived.too_large).cloned());
        self.pause = self.pause.max(base.scope.pause);
        self.params.clone_from(&base.system.params);
        self.params.extend(derived.system.params.clone());
        for (role, size) in base.system.protocol.roles.iter().zip(&base.system.layout.roles) {
            self.sizes.entry(role.name.clone()).or_default().insert(size.instances);
        }
        let roles = derived.system.protocol.roles.iter().zip(&derived.system.layout.roles);
        for (role, size) in roles.filter(|(role, _)| role.partitioned) {
            self.partitions.insert(role.name.clone(), size.partitions);
        }
        if !self.unsent_messages.is_empty() {
            let sent: BTreeSet<_> =
                derived.messages.all().iter().map(|m| derived.facts.get(m.fact).rel).collect();
            sent.iter().for_each(|rel| {
                _ = self.unsent_messages.remove(&derived.system.protocol.relation(*rel).name)
            });
        }
    }

    fn count(&mut self, script: &[Vec<Call>], answered: &BTreeMap<String, bool>) {
        self.served.extend(answered.iter().filter(|(_, served)| **served).map(|(name, _)| name.clone()));
        for request in script.iter().flatten().map(|call| call.request.clone()) {
            let answered = answered.contains_key(&request);
            let count = self.requests.entry(request).or_default();
            *count = (count.0 + 1, count.1 + usize::from(answered));
        }
    }

    /// Records the pairs of requests that different clients have sent in a compared history.
    fn met(&mut self, script: &[Vec<Call>]) {
        let [one, others @ ..] = script else { return };
        for (a, b) in one.iter().flat_map(|a| others.iter().flatten().map(|b| (&a.request, &b.request))) {
            self.never_concurrent.remove(&(a.min(b).clone(), a.max(b).clone()));
        }
    }

    /// Records an exhaustive comparison of a script.
    pub(super) fn add_search(&mut self, script: &[Vec<Call>], compared: Compared) {
        self.cost += compared.cost + FIXED;
        self.longest = self.longest.max(script.iter().map(Vec::len).sum());
        self.clients = self.clients.max(script.len());
        self.taken = self.taken.max(compared.taken);
        if !compared.open[0] {
            self.met(script);
        }
        if script.len() > 1 && !compared.answered.is_empty() {
            self.concurrent += compared.histories.0.saturating_sub(compared.undecided);
        }
        self.states.0 += compared.states.0;
        self.states.1 += compared.states.1;
        self.histories.0 += compared.histories.0;
        self.histories.1 += compared.histories.1;
        self.ambiguous_request = self.ambiguous_request.take().or(compared.ambiguous_request.clone());
        self.answerable.extend(compared.answerable.into_keys());
        self.undecided += compared.undecided;
        self.count(script, &compared.answered);
        match compared.verdict {
            Verdict::Matched => self.scripts.0 += 1,
            Verdict::NotMatched { why } => {
                self.scripts.1 += 1;
                self.open.get_or_insert(why);
            }
            Verdict::Counterexample(found) => self.different = Some(*found),
        }
    }

    /// Records a response that both protocols gave in a settled sequence of this length. Only for a sharded protocol
    /// does it count as a history: any other must also be compared with concurrency and faults.
    pub(super) fn add_response(&mut self, request: &str, is_reply: bool, length: usize) {
        if is_reply { &mut self.served } else { &mut self.refusals }.insert(request.into());
        if let Some(sharded) = &mut self.sharded {
            sharded.sequences += 1;
            self.histories = (self.histories.0 + 1, self.histories.1 + 1);
            (self.longest, self.taken) = (self.longest.max(length), self.taken.max(length));
            let (sent, answered) = self.requests.entry(request.into()).or_default();
            (*sent, *answered) = (*sent + 1, *answered + 1);
        }
    }

    /// Records a statistical comparison of a script.
    pub(super) fn add_sample(&mut self, script: &[Vec<Call>], outcome: Outcome) {
        self.cost += outcome.cost + FIXED;
        self.undecided += outcome.undecided;
        self.uncompared.extend(outcome.uncompared.into_keys());
        self.events.retain(|event| !outcome.effects.contains(event));
        self.count(script, &outcome.answered);
        if script.len() > 1 && outcome.compared > 0 {
            self.concurrent += outcome.compared;
            self.sampled_concurrent += outcome.compared;
            self.met(script);
        }
        if let Some((found, aspect, runs)) = outcome.different {
            (self.different, self.evidence) = (Some(found), Evidence::Sample(runs));
            self.in_effects = aspect == Aspect::Effects;
        }
    }
}
