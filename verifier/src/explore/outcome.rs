//! The results of a model-checking session.

use super::{Report, Verdict};
use crate::model::System;
use std::collections::BTreeMap;

/// The outcome of model checking.
pub enum Outcome {
    /// The searches ran.
    Explored(Box<Exploration>),
    /// A rule or a property panicked, with this message.
    Panic(String),
}

/// The searches of a session, and what they covered.
pub struct Exploration {
    /// The protocol and its layout.
    pub system: System,
    /// The searches of the requested scope, or of the wider scope in which a violation was found.
    pub searches: Searches,
    /// The wider scopes that were searched.
    pub wider: Vec<WiderScope>,
    /// The text of each rule that never fired.
    pub unfired_rules: Vec<String>,
}

/// A scope with more crashes, or more inputs per tick, than were requested.
pub struct WiderScope {
    /// The maximum number of crashes.
    pub crashes: u32,
    /// The maximum number of inputs per tick.
    pub together: usize,
    /// The number of states, unless the search found a violation.
    pub states: Option<usize>,
    /// Whether no bound stopped the search.
    pub is_complete: bool,
}

/// All searches of one scope.
#[derive(Default)]
pub struct Searches {
    /// One search for each request list and pause, up to the first violation.
    pub all: Vec<Searched>,
    /// The number of searches that belong to the first choice of requests.
    pub first: usize,
    /// The description of the request list at which the budget ran out.
    pub skipped: Option<String>,
}

impl Searches {
    /// The first search with this verdict.
    pub fn find(&self, verdict: Verdict) -> Option<&Searched> {
        self.all.iter().find(|searched| searched.report.verdict() == verdict)
    }

    /// Whether a bound or a violation stopped any search.
    pub fn is_stopped(&self) -> bool {
        self.all.iter().any(|searched| searched.report.stopped.is_some())
    }

    /// Merges the reports. Requires that no search found a violation or was stopped.
    pub fn merged(&self) -> Report {
        self.all[1..].iter().fold(self.all[0].report.clone(), |sum, one| sum.and(&one.report))
    }

    /// The requests that got no response in any search, except a refusal.
    pub fn unanswered(&self) -> Vec<&str> {
        let mut answered: BTreeMap<&RequestKey, bool> = BTreeMap::new();
        for (request, was) in self.all.iter().flat_map(|searched| &searched.requests) {
            *answered.entry(request).or_default() |= was;
        }
        answered.into_iter().filter(|(_, was)| !was).map(|((_, text), _)| text.as_str()).collect()
    }
}

/// An explicit request with its client and position, or else the name of a kind of request.
type RequestKey = (Option<(u32, u32)>, String);

/// One search, with the texts that describe it.
pub struct Searched {
    /// The requests of each client, in the syntax of `--ask`.
    pub lists: Vec<Vec<String>>,
    /// The milliseconds by which the clock advances after each round of responses.
    pub pause: u64,
    /// `lists` and `pause` as one line of text.
    pub description: String,
    /// Notes on what the scope leaves out, one per line.
    pub notes: String,
    /// The result.
    pub report: Report,
    /// Each request, and whether it got a response in some run.
    pub(super) requests: Vec<(RequestKey, bool)>,
    /// The traces of the counterexamples.
    pub traces: String,
}
