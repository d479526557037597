//! A model-checking session: searches many request lists, first in the requested scope and then in wider ones.

use super::keys::Keys;
use super::outcome::{Exploration, Outcome, Searched, Searches, WiderScope};
use super::search::search;
use super::{Bound, Options, Settings, Verdict};
use crate::engine::{Panic, catch_quietly};
use crate::model::coverage::{texts_of, unfired_rules};
use crate::model::local::SEEDS;
use crate::model::retries::outlast_clients;
use crate::model::{Scope, SetupError, System, World};
use crate::workload::enumerate::Enumeration;
use crate::workload::explicit::{check_addresses, placed, print_requests};
use crate::workload::{Call, Constants, Request, parse_requests};
use anabranch_lang::ir;

/// The bound on the states of each wider scope.
const WIDER_STATES: usize = 100_000;
/// All choices of requests after the first share `max_states / FURTHER` states, which take a few seconds by default.
const FURTHER: usize = 50;
/// The fixed cost of starting a search, in states.
const SEARCH: usize = 200;

impl Settings {
    /// Searches all request lists.
    pub(super) fn search_all(&self, system: System, requests: &[Request]) -> Result<Outcome, SetupError> {
        let explicit = parse_requests(&system.protocol, requests, &self.asks, self.clients)?;
        check_addresses(&explicit, &system.protocol, &system.layout)?;
        let lists = Enumeration {
            protocol: &system.protocol,
            layout: &system.layout,
            ignored_route_bits: system.ignored_route_bits,
            requests,
            explicit: &explicit,
            length: self.requests,
            clients: self.clients,
        };
        let (searches, wider) =
            match catch_quietly(|| self.widening(&lists, &system.clone().halting_on_arithmetic_errors())) {
                Ok(searches) => searches?,
                Err(Panic(message)) => return Ok(Outcome::Panic(message)),
            };
        let unfired_rules = texts_of(&system.protocol, unfired_rules([&system].into_iter()));
        Ok(Outcome::Explored(Box::new(Exploration { system, searches, wider, unfired_rules })))
    }

    /// Searches the scope, and then the wider ones. Only a violation in one of those replaces the first result.
    fn widening(
        &self,
        lists: &Enumeration<'_>,
        system: &System,
    ) -> Result<(Searches, Vec<WiderScope>), SetupError> {
        // The key reduction does not hold if a client may retry while messages are in flight.
        let keys =
            &self.keys.filter(|_| self.repeats <= 1).map(|find| find(&system.protocol)).unwrap_or_default();
        let (first, mut tried) = (self.searches(lists, system, keys)?, Vec::<WiderScope>::new());
        let is_violated = |searches: &Searches| searches.find(Verdict::Violation).is_some();
        let Some((crashes, together)) = self.wider.filter(|_| !is_violated(&first) && !first.is_stopped())
        else {
            return Ok((first, tried));
        };
        for (crashes, together) in [(self.crashes, together), (crashes, self.together), (crashes, together)] {
            let is_known = |scope: &WiderScope| {
                crashes >= scope.crashes
                    && together >= scope.together
                    && (!scope.is_complete || (crashes, together) == (scope.crashes, scope.together))
            };
            if (crashes, together) == (self.crashes, self.together) || tried.iter().any(is_known) {
                continue;
            }
            let max_states = self.max_states.min(WIDER_STATES);
            let searches =
                Settings { crashes, together, max_states, ..self.clone() }.searches(lists, system, keys)?;
            if is_violated(&searches) {
                return Ok((
                    searches,
                    vec![WiderScope { crashes, together, states: None, is_complete: true }],
                ));
            }
            let states = Some(searches.all.iter().map(|searched| searched.report.states).sum());
            let is_complete = !searches.is_stopped() && searches.skipped.is_none();
            tried.push(WiderScope { crashes, together, states, is_complete });
        }
        Ok((first, tried))
    }

    /// Searches the request lists up to the first violation. If rules read the clock, searches each list again with
    /// pauses longer than any duration in the rules.
    fn searches(
        &self,
        lists: &Enumeration<'_>,
        system: &System,
        keys: &Keys,
    ) -> Result<Searches, SetupError> {
        let (kinds, mut constants) = (lists.requests, Constants::of(&system.protocol));
        constants.set(&system.params);
        let (mut done, mut known) = (Searches::default(), Vec::new());
        // A user who lowers the bound wants the search to terminate, not to try fewer lists.
        let mut left =
            (self.max_states / FURTHER).max(self.max_states.min(Settings::default().max_states / FURTHER));
        for (number, mut scripts) in lists.batches(&constants).enumerate() {
            scripts.retain(|script| !known.contains(script));
            for (pause, clients) in
                constants.pauses().into_iter().flat_map(|pause| scripts.iter().map(move |s| (pause, s)))
            {
                let most = if number == 0 { self.max_states } else { left };
                let mut searched = self.search(system, keys, kinds, clients, pause, most)?;
                let states = searched.report.states + SEARCH;
                if number == 0 {
                    done.first += 1;
                } else if searched.report.stopped == Some(Bound::States) {
                    return Ok(Searches { skipped: Some(searched.description), ..done });
                } else {
                    left = left.saturating_sub(states);
                }
                // Prefer a counterexample without crashes, because an irrelevant crash would mislead the reader.
                if searched.report.verdict() == Verdict::Violation && self.crashes > 0 {
                    let plain = Settings { crashes: 0, ..self.clone() }.search(
                        system,
                        keys,
                        kinds,
                        clients,
                        pause,
                        2 * states,
                    )?;
                    searched = if plain.report.verdict() == Verdict::Violation { plain } else { searched };
                }
                if done.all.push_mut(searched).report.verdict() == Verdict::Violation {
                    return Ok(done);
                }
            }
            if done.is_stopped() {
                break;
            }
            known.extend(scripts);
        }
        Ok(done)
    }

    fn search(
        &self,
        system: &System,
        keys: &Keys,
        kinds: &[Request],
        clients: &[Vec<Call>],
        pause: u64,
        max_states: usize,
    ) -> Result<Searched, SetupError> {
        let mut scope = Scope {
            clients: clients.to_vec(),
            pause,
            crashes: self.crashes,
            timers: self.timers,
            limits: self.limits.clone(),
            repeats: self.repeats,
            early_repeats: self.repeats.saturating_sub(1),
            together: self.together,
            ..Scope::default()
        };
        let lists = print_requests(&system.protocol, &system.layout, kinds, clients, &self.asks);
        let asks = lists.iter().enumerate().map(|(i, list)| format!("client.{i} asks {}", list.join(", ")));
        let waits =
            (pause > 0).then(|| format!("`now_ms()` advances by {pause} ms after each round of responses"));
        let description = asks.chain(waits).collect::<Vec<_>>().join("; ");
        let late = outlast_clients(system, &scope);
        scope.limits.extend(late.iter().map(|name| (name.clone(), 0)));
        let mut notes = String::from_iter(late.iter().map(|name| {
            format!("`{name}` does not fire, because clients have stopped retrying by then; `--firings {name}=1` lets it fire\n")
        }));
        if system.protocol.relations.iter().any(|r| r.call == Some(ir::Call::Made)) {
            notes += "each call fails or returns one of two results, which differ in every column; no other results are tried\n";
        }
        if system.analyses().seeded.contains(&true) {
            scope.seeds = SEEDS;
            notes += &format!(
                "`random()`, `choose` and `index()` are tried with {SEEDS} seeds in each tick, and no others\n"
            );
        }
        let mut world = World::new(system.clone(), scope)?;
        let options = Options {
            keys: keys.clone(),
            max_states,
            max_seconds: self.max_seconds,
            seen: self.seen.clone(),
            ..Options::default()
        };
        let report = search(&mut world, &options);
        let mut requests = Vec::new();
        for (client, (calls, texts)) in (0..).zip(clients.iter().zip(&lists)) {
            for (op, (call, text)) in (0..).zip(calls.iter().zip(texts)) {
                let request = if self.asks.is_empty() {
                    (None, call.request.clone())
                } else {
                    (Some((client, op)), placed(text).0.into())
                };
                requests.push((request, report.answered.contains(&(client, op))));
            }
        }
        let mut traces = String::new();
        for found in report.violations.iter().chain(&report.not_reached).chain(&report.cut_short) {
            traces += &world.describe_moves(&found.moves);
            traces += &world.rows_after(&found.moves);
        }
        Ok(Searched { lists, pause, description, notes, report, requests, traces })
    }
}
