//! The result of a comparison, as text and as JSON.

use super::result::ShardCoverage;
use super::{Checked, Evidence, Judgement, Settled};
use crate::equivalence::timed::ROWS;
use crate::model::local::endless;
use anabranch_core::value::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The most items of a list that a report names.
const LISTED: usize = 8;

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

    /// What was covered, in a line or two, without the verdict.
    pub fn covered(&self) -> String {
        self.coverage().join("; ")
    }

    /// What was covered, as one short phrase per aspect.
    fn coverage(&self) -> Vec<String> {
        if let Some(sharded) = &self.sharded {
            return self.shard_coverage(sharded);
        }
        let (all, some) = self.scripts;
        let mut out = vec![format!(
            "{} histories from {} selected sequences of up to {} requests",
            self.histories.0,
            all + some,
            self.longest
        )];
        if let Some(Settled { sequences, tables, .. }) = &self.settled {
            let tables = anabranch_core::count(tables.len(), "table");
            out.insert(
                0,
                format!("{sequences} settled sequences with equal outputs, and equal rows in {tables}"),
            );
        }
        let orders = match (all, some) {
            (_, 0) => "all interleavings".to_string(),
            (0, _) => "some interleavings".to_string(),
            _ => format!("all interleavings of {all} sequences, some of the other {some}"),
        };
        out.push(format!("{orders}, {} crashes", if self.crashes { "with" } else { "without" }));
        if self.timers_limited {
            out.push("each timer fired at most a few times".to_string());
        }
        if self.long_runs + self.lockstep > 0 {
            let timers = if self.timers_limited { ", in which timers fire freely" } else { "" };
            out.push(format!("{} additional long runs{timers}", self.long_runs + self.lockstep));
        }
        if self.sampled_concurrent > 0 {
            out.push(format!("{} histories of concurrent clients from random runs", self.sampled_concurrent));
        }
        if self.lacks_concurrency() {
            out.push("no history of concurrent clients".to_string());
        }
        if self.undecided > 0 {
            out.push(format!(
                "{} random runs were undecided, as is every run in which a crash makes the client time out",
                self.undecided
            ));
        }
        if let Some(why) = self.stops() {
            let unless = if self.symbols.is_empty() { "" } else { ", which your functions may rule out" };
            out.push(format!(
                "runs in which the original halts are compared up to that point ({why}){unless}"
            ));
        }
        out
    }

    fn shard_coverage(&self, sharded: &ShardCoverage) -> Vec<String> {
        let ShardCoverage { shards, sequences, responses, commands, keyless, per_shard, .. } = sharded;
        let shards = Vec::from_iter(shards.iter().map(u32::to_string)).join(" and ");
        let lines = [
            (true, format!("{sequences} sequences of up to {} requests, without faults", self.longest)),
            (self.compiled, format!("{responses} equal responses in the simulator, with {shards} shards")),
            (self.concurrent > 0, format!("{} histories of concurrent clients", self.concurrent)),
            (self.concurrent == 0, "no history of concurrent clients".into()),
            (*commands > 0, format!("{commands} commands to the state machine alone")),
            (self.undecided > 0, format!("{} random runs were undecided", self.undecided)),
            (!keyless.is_empty(), format!("these have no key, and fail: {}", abridged(keyless.iter()))),
            (
                !per_shard.is_empty(),
                format!("not compared, because they name a shard: {}", joined(per_shard)),
            ),
        ];
        lines.into_iter().filter_map(|(applies, line)| applies.then_some(line)).collect()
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
        if self.sharded.is_some() {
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

    /// The size of the comparison, and what it left out.
    fn write_scope(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ((base, derived), complete) = (self.states, self.histories.1);
        let explored = format!(
            "{base} states of the original, {derived} of the scaled protocol; {complete} complete histories"
        );
        let clock = if self.pause > 0 { format!("by up to {} ms", self.pause) } else { String::new() };
        let lines = [
            ("instances:", self.instances()),
            ("explored:", if self.sharded.is_none() { explored } else { String::new() }),
            ("partitions:", joined(self.partitions.iter().map(|(role, n)| format!("{n} of {role}")))),
            ("left out:", joined(self.left_out)),
            (&format!("runs were truncated at {ROWS} rows or messages, after:"), joined(&self.too_large)),
            (
                "never sent concurrently by two clients:",
                abridged(self.never_concurrent.iter().map(|(a, b)| format!("{a} with {b}"))),
            ),
            ("params:", joined(self.params_text())),
            ("covered only by simulation (`verify`):", self.unmodelled.join("; ")),
            ("`now_ms()` advanced only between requests,", clock),
            ("durable events and calls that were not compared:", joined(&self.events)),
            ("constants not crossed by repeating a request:", abridged(self.untested_thresholds.iter())),
            ("never sent:", joined(&self.unsent_messages)),
            ("only refused:", joined(self.refused())),
            (
                if complete == 0 { "never answered in a complete run:" } else { "never answered:" },
                joined(self.unanswered()),
            ),
        ];
        lines
            .iter()
            .filter(|(_, text)| !text.is_empty())
            .try_for_each(|(label, text)| writeln!(f, "  {label} {text}"))?;
        let mut omitted: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (what, why) in self.settled.iter().flat_map(|settled| &settled.omitted) {
            omitted.entry(why).or_default().push(what);
        }
        for (why, what) in omitted {
            writeln!(f, "  not compared in settled sequences: {} ({why})", abridged(what.iter()))?;
        }
        if !self.unfired_rules.is_empty() {
            let which = if self.compiled { " (`<=` rules are not tracked)" } else { "" };
            writeln!(f, "  rules that never fired{which}: {}", self.unfired_rules.len())?;
            self.unfired_rules.iter().take(LISTED).try_for_each(|rule| writeln!(f, "    {rule}"))?;
        }
        if self.unfired_rules.len() > LISTED {
            writeln!(f, "    and {} more", self.unfired_rules.len() - LISTED)?;
        }
        Ok(())
    }
}

impl fmt::Display for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let judgement = self.judgement();
        match judgement {
            Judgement::Different => self.write_difference(f)?,
            _ => writeln!(f, "{}", self.verdict())?,
        }
        if judgement == Judgement::Matched || self.lacks_only_concurrency() {
            self.coverage().iter().try_for_each(|line| writeln!(f, "  {line}"))?;
        }
        if self.lacks_only_concurrency() && self.sharded.is_none() {
            writeln!(
                f,
                "  help: name concurrent requests with `verify --against --ask --clients 2`, or raise `--max-states` and omit `--seeds`"
            )?;
        }
        if self.different.is_none() {
            self.write_scope(f)?;
        }
        if judgement == Judgement::Matched && !self.unsent_messages.is_empty() && !self.named {
            writeln!(
                f,
                "  help: behaviour that never occurred was not compared; reach it with `verify --against --ask`"
            )?;
        }
        if !self.symbols.is_empty() {
            writeln!(f, "  treated as uninterpreted functions: {}", self.symbols.join(", "))?;
        }
        for expression in &self.panics {
            writeln!(f, "  assumed not to panic, although it would in some runs: {expression}")?;
        }
        if let Some(why) = self.stops() {
            let unless = if self.symbols.is_empty() { "" } else { ", unless your functions rule it out" };
            writeln!(
                f,
                "  warning: the original itself halts in some runs ({why}). Its parts would halt separately, so fix that first{unless}"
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
