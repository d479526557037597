//! The result of a comparison, as text and as JSON.

use super::result::ShardCoverage;
use super::{Checked, Evidence, Judgement, Settled};
use crate::equivalence::timed::ROWS;
use crate::model::local::endless;
use anabranch_core::count;
use anabranch_core::value::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The most items of a list that a report names.
const LISTED: usize = 5;

fn joined(items: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}

/// The first items of a list, and the number of the others.
fn abridged(items: impl ExactSizeIterator<Item = impl ToString>) -> String {
    match items.len().saturating_sub(LISTED) {
        0 => joined(items),
        more => format!("{}, and {more} more", joined(items.take(LISTED))),
    }
}

/// A list after its label, or nothing if the list is empty.
fn labelled(label: &str, items: impl ExactSizeIterator<Item = impl ToString>) -> String {
    if items.len() == 0 { String::new() } else { format!("{label} {}", abridged(items)) }
}

/// Joins the phrases that apply and are not empty.
fn phrases(all: impl IntoIterator<Item = (bool, String)>) -> String {
    Vec::from_iter(
        all.into_iter().filter(|(applies, text)| *applies && !text.is_empty()).map(|(_, text)| text),
    )
    .join("; ")
}

impl Checked {
    /// The values that the parameters had, as text, or `None` if there are no parameters.
    pub fn params_text(&self) -> Option<String> {
        let one = |(name, values): (&String, &BTreeSet<Value>)| {
            format!(
                "{name} = {}",
                Vec::from_iter(values.iter().map(|value| format!("{value:?}"))).join(" or ")
            )
        };
        (!self.values.is_empty()).then(|| Vec::from_iter(self.values.iter().map(one)).join(", "))
    }

    /// What was compared, in one line, without the verdict.
    pub fn covered(&self) -> String {
        phrases([(true, self.sequential()), (true, self.interleaved())])
    }

    /// What was compared for one client at a time.
    fn sequential(&self) -> String {
        let settled =
            self.settled.as_ref().map_or(String::new(), |Settled { sequences, stored, tables, .. }| {
                let stored =
                    if *stored > 0 { format!(" ({stored} from stored rows)") } else { String::new() };
                let tables = if tables.is_empty() {
                    String::new()
                } else {
                    format!(", and equal rows in {}", count(tables.len(), "table"))
                };
                format!("{sequences} settled sequences{stored} with equal outputs{tables}")
            });
        let (long, sharded) = (self.long_runs + self.lockstep, self.sharded.clone().unwrap_or_default());
        let ShardCoverage { shards, sequences, responses, commands, .. } = sharded;
        let shards = Vec::from_iter(shards.iter().map(u32::to_string)).join(" and ");
        let is_simulated = self.sharded.is_some() && self.compiled;
        phrases([
            (true, settled),
            (
                long > 0,
                format!(
                    "{long} long runs{}",
                    if self.timers_limited { ", in which timers fire freely" } else { "" }
                ),
            ),
            (
                is_simulated,
                format!("{sequences} sequences of up to {} requests, without faults", self.longest),
            ),
            (is_simulated, format!("{responses} equal responses in the simulator, with {shards} shards")),
            (commands > 0, format!("{commands} commands to the state machine alone")),
        ])
    }

    /// What was compared in several orders of events.
    fn interleaved(&self) -> String {
        let (all, some) = self.scripts;
        let orders = match (all, some) {
            (_, 0) => "all interleavings".to_string(),
            (0, _) => "some interleavings".to_string(),
            _ => format!("all interleavings of {all} sequences, some of the other {some}"),
        };
        let (histories, crashes) = (self.histories.0, if self.crashes { "with" } else { "without" });
        let sampled = if self.sharded.is_some() { self.concurrent } else { self.sampled_concurrent };
        phrases([
            (
                all + some > 0,
                format!(
                    "{histories} histories from {} selected sequences of up to {} requests",
                    all + some,
                    self.longest
                ),
            ),
            (all + some > 0, format!("{orders}, {crashes} crashes")),
            (sampled > 0, format!("{sampled} histories of concurrent clients from random runs")),
        ])
    }

    /// The bounds of the comparison.
    fn scope(&self) -> String {
        phrases([
            (true, self.instances()),
            (true, joined(self.partitions.iter().map(|(role, n)| format!("{n} partitions of {role}")))),
            (true, labelled("params:", self.params_text().into_iter())),
            (self.timers_limited, "each timer fired at most a few times".into()),
            (
                self.pause > 0,
                format!("`now_ms()` advanced only between requests, by up to {} ms", self.pause),
            ),
            (true, labelled("treated as uninterpreted functions:", self.symbols.iter())),
        ])
    }

    /// What was not compared.
    fn gaps(&self) -> String {
        let mut settled: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (what, why) in self.settled.iter().flat_map(|settled| &settled.omitted) {
            settled.entry(why).or_default().push(what);
        }
        let settled = settled.iter().map(|(why, what)| format!("{} ({why})", abridged(what.iter())));
        let heads = BTreeSet::from_iter(self.unfired_rules.iter().filter_map(|rule| rule.split('(').next()));
        let (sharded, untracked) = (
            self.sharded.clone().unwrap_or_default(),
            if self.compiled { " (`<=` rules are not tracked)" } else { "" },
        );
        let unanswered =
            if self.histories.1 == 0 { "never answered in a complete run:" } else { "never answered:" };
        let lists = [
            labelled("only refused:", self.refused().into_iter()),
            labelled(unanswered, self.unanswered().into_iter()),
            labelled("these have no key, and fail:", sharded.keyless.iter()),
            labelled("these name a shard:", sharded.per_shard.iter()),
            labelled(
                &format!("{} that never fired{untracked}, for:", count(self.unfired_rules.len(), "rule")),
                heads.iter(),
            ),
            labelled("never sent:", self.unsent_messages.iter()),
            labelled(
                "never sent concurrently by two clients:",
                self.never_concurrent.iter().map(|(a, b)| format!("{a} with {b}")),
            ),
            labelled("durable events and calls:", self.events.iter()),
            labelled("constants not crossed by repeating a request:", self.untested_thresholds.iter()),
            labelled(
                &format!("runs were truncated at {ROWS} rows or messages, after:"),
                self.too_large.iter(),
            ),
            labelled("assumed not to panic, although it would in some runs:", self.panics.iter()),
            labelled("covered only by simulation (`verify`):", self.unmodelled.iter()),
        ];
        let runs = [
            (self.lacks_concurrency(), "concurrent clients".into()),
            (self.undecided > 0, format!("{} random runs were undecided", self.undecided)),
        ];
        let all = lists
            .into_iter()
            .chain(settled)
            .chain(self.left_out.map(String::from))
            .chain(self.omitted.clone());
        phrases(all.map(|text| (true, text)).chain(runs))
    }

    /// How many instances of each role there were: `1 or 2 front, 3 witness`.
    pub fn instances(&self) -> String {
        let size = |(role, sizes): (&String, &BTreeSet<u32>)| {
            format!("{} {role}", sizes.iter().map(u32::to_string).collect::<Vec<_>>().join(" or "))
        };
        self.sizes.iter().map(size).collect::<Vec<_>>().join(", ")
    }

    /// The report as JSON.
    pub fn json(&self) -> serde_json::Value {
        serde_json::json!({
            "verdict": match self.judgement() {
                Judgement::Matched => "matched",
                Judgement::Different => "counterexample",
                Judgement::Vacuous => "vacuous",
                Judgement::Incomplete => "incomplete",
            },
            "scripts": { "all_orders": self.scripts.0, "some_orders": self.scripts.1 },
            "longest_script": self.longest,
            "long_runs": self.long_runs + self.lockstep,
            "undecided_runs": self.undecided,
            "states": { "base": self.states.0, "derived": self.states.1 },
            "histories": { "finite": self.histories.0, "complete": self.histories.1 },
            "concurrent_histories": self.concurrent,
            "constants_not_crossed": Vec::from_iter(self.untested_thresholds.iter().map(i128::to_string)),
            "never_answered": self.unanswered(),
            "never_from_two_clients": self.never_concurrent,
            "too_large": self.too_large,
            "only_refused": self.refused(),
            "answered_by_base_alone": self.withheld(),
            "base_answers_twice": self.ambiguous_request,
            "events_not_compared": self.events,
            "crashes": self.crashes,
            "timers_limited": self.timers_limited,
            "missed": self.unmet_requirements,
            "left_out": self.left_out,
            "left_to_random_runs": self.unmodelled,
            "report": self.to_string(),
            "silent_rules": self.unfired_rules,
            "never_sent": self.unsent_messages,
            "instances": self.sizes,
            "partitions": self.partitions,
            "symbols": self.symbols,
            "panics": self.panics,
            "base_stops": self.stops(),
            "derived_stops": self.derived_halt_errors.first().or(self.new_panics.first()),
            "params": BTreeMap::from_iter(self.params.iter().map(|(name, value)| (name, format!("{value:?}")))),
            "difference": self.different.as_ref().map(|found| found.client_view.clone()),
        })
    }

    fn write_difference(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(found) = &self.different else {
            let what = match (self.stops_alone(), self.new_panics.join("`, `")) {
                (Some(why), _) => format!(
                    "a node halts in some run, but no node of the original did\n  cause: {why}\n  help: run `verify` on each protocol to see how, and whether the original has the same bug"
                ),
                (None, panics) if !panics.is_empty() => {
                    format!(
                        "an expression panics in some run, but in no run of the original\n  expression: `{panics}`"
                    )
                }
                _ => format!(
                    "the original answers `{}`, but this protocol never did",
                    self.withheld().join("`, `")
                ),
            };
            return writeln!(f, "DIFFERENT: {what}");
        };
        let runs = match self.evidence {
            Evidence::Sample(runs) => {
                format!(
                    "any of {runs} runs with the same client pauses (in which timers fire) and the same faults"
                )
            }
            Evidence::AtRest | Evidence::Settled => {
                "any run in which all messages arrive before the client's next request".into()
            }
            Evidence::AllOrders if self.sharded.is_some() => "its state machine".into(),
            Evidence::AllOrders => "any run of this scope".into(),
        };
        let what =
            if self.in_effects { "calls or durable events distinguish" } else { "clients can distinguish" };
        if self.evidence == Evidence::Settled {
            write!(
                f,
                "DIFFERENT: the protocols disagree after these steps, although all messages arrive between them\n{}",
                found.client_view
            )?;
        } else {
            writeln!(f, "DIFFERENT: {what} this protocol from the original")?;
            write!(
                f,
                "  the original did not produce the following history in {runs}\n{}",
                found.client_view
            )?;
        }
        if !self.params.is_empty() {
            let flags = String::from_iter(
                self.params.iter().map(|(name, value)| format!(" --param {name}={value:?}")),
            );
            writeln!(f, "  large params were reduced in both protocols:{flags}")?;
        }
        if self.sharded.is_some() && !self.settled.as_ref().is_some_and(|settled| settled.has_misplaced_rows)
        {
            return writeln!(
                f,
                "  help: a response depends on other keys. It must not expose a slot, a count or another key's state; a coarser key keeps related keys together"
            );
        }
        if found.steps_text.is_empty() {
            Ok(())
        } else {
            writeln!(f, "steps that lead to it:\n{}", found.steps_text)
        }
    }

    /// The first line of a report without a difference, with its remedy.
    fn verdict(&self) -> String {
        match self.judgement() {
            Judgement::Matched | Judgement::Different => "matched: no difference found in a bounded scope",
            Judgement::Incomplete if self.lacks_only_concurrency() => {
                "INCOMPLETE: no difference found, but no history of concurrent clients was compared"
            }
            Judgement::Incomplete if let Some(sharded) = self.sharded.as_ref().filter(|sharded| !sharded.varying.is_empty()) => {
                return format!(
                    "INCOMPLETE: the original's responses to {} vary from run to run, so they cannot be compared\n  \
                     help: they may depend on the clock, on random values or on external calls",
                    joined(&sharded.varying)
                );
            }
            Judgement::Incomplete if self.is_too_large() => {
                "INCOMPLETE: a request causes too much work to compare\n  help: bound the work with a param, and give that param a small value"
            }
            Judgement::Incomplete if !self.named => {
                return format!(
                    "INCOMPLETE: no difference found, but `{}` was only ever refused\n  help: use `--ask` to give a sequence of requests in which it succeeds",
                    self.refused().join("`, `")
                );
            }
            Judgement::Incomplete => {
                "INCOMPLETE: these requests have too many interleavings, so only some were compared\n  help: raise `--max-states`, or bound timers with `--firings`"
            }
            Judgement::Vacuous if self.endless() => {
                return format!("VACUOUS: in the original, {}\n  nothing after that point was compared", endless());
            }
            Judgement::Vacuous if self.is_rewrite_unused => "VACUOUS: no rule that the rewrite added or partitioned ever fired",
            Judgement::Vacuous if !self.unmet_requirements.is_empty() && !self.served.is_empty() => {
                return format!("VACUOUS: no compared run had {}", self.unmet_requirements.join(", or "));
            }
            Judgement::Vacuous if !self.refused().is_empty() => {
                "VACUOUS: all responses were refusals\n  help: use `--ask` to give requests that succeed"
            }
            Judgement::Vacuous => "VACUOUS: no request was answered in a complete run, so nothing was compared",
        }
        .into()
    }
}

/// Without a difference, the report has five lines: the verdict, two on what was compared, the scope, and what was not
/// compared. Remedies and warnings follow only if there is something to do.
impl fmt::Display for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.judgement() == Judgement::Different {
            self.write_difference(f)?;
            if !self.symbols.is_empty() {
                writeln!(f, "  treated as uninterpreted functions: {}", self.symbols.join(", "))?;
            }
        } else {
            let verdict = self.verdict();
            let (verdict, help) = verdict.split_at(verdict.find('\n').unwrap_or(verdict.len()));
            write!(f, "{verdict}")?;
            let lines = [
                ("one client", self.sequential(), "nothing"),
                ("interleaved", self.interleaved(), "nothing"),
                ("scope", self.scope(), "none"),
                ("not compared", self.gaps(), "anything beyond this scope"),
            ];
            for (label, text, otherwise) in &lines {
                write!(f, "\n  {label}: {}", if text.is_empty() { otherwise } else { text.as_str() })?;
            }
            writeln!(f, "{help}")?;
        }
        if self.lacks_only_concurrency() && self.sharded.is_none() {
            writeln!(
                f,
                "  help: name concurrent requests with `verify --against --ask --clients 2`, or raise `--max-states` and omit `--seeds`"
            )?;
        }
        if let Some(why) = self.stops() {
            let unless = if self.symbols.is_empty() { "" } else { ", unless your functions rule it out" };
            writeln!(
                f,
                "  warning: the original itself halts in some runs ({why}), which are compared up to that point. Its parts would halt separately, so fix that first{unless}"
            )?;
        }
        if let Some(request) = &self.ambiguous_request {
            writeln!(
                f,
                "  the original may give two different responses to a request such as `{request}` (with `resend`: to its retry)\n  assumed: it does not matter which response arrives first"
            )?;
            self.ambiguous_rules.iter().try_for_each(|rule| writeln!(f, "    {rule}"))?;
        }
        Ok(())
    }
}
