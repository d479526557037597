//! Long sequences of requests, which both protocols run once.
//!
//! Many bugs need a long history: a row is written, overwritten and read, or the third item in a queue is served before
//! the second. Short sequences rarely have one, and [growing](super::growth) sequences stop when no further relation
//! becomes non-empty. Here the client waits for all messages before each request, so both protocols usually give the
//! same responses.
//!
//! One run does not show all behaviours of the original, so diverging responses only select a script to compare.

use crate::equivalence::Worlds;
use crate::equivalence::timed::{self, Profile};
use crate::model::{SetupError, World};
use crate::random::Rng;
use crate::workload::Call;
use crate::workload::call::without;

/// Requests in a sequence.
pub(super) const LENGTH: usize = 24;
/// Up to this number of requests that the original does not answer are left out. The sequence ends before the next one.
const UNANSWERED: usize = 6;

/// The clock's advance between requests, and the [restarts](Profile::restart).
#[derive(Clone, Default)]
pub(super) struct Conditions {
    pub pause: u64,
    pub restart: Option<(u64, String)>,
}

impl Conditions {
    pub fn prepare(&self, world: &mut World, calls: &[Call]) -> Result<Profile<'static>, SetupError> {
        Ok(Profile { restart: self.restart.clone(), ..Profile::quiescent(world, calls, self.pause)? })
    }
}

/// Runs a sequence. If the responses diverge, returns a short subsequence for which they still do.
pub(super) fn diverging(
    Worlds { base, derived }: &mut Worlds,
    mut calls: Vec<Call>,
    conditions: &Conditions,
    rng: &mut Rng,
    cost: &mut usize,
) -> Result<Option<Vec<Call>>, SetupError> {
    let mut responses = |world: &mut World, calls: &[Call]| {
        let profile = conditions.prepare(world, calls)?;
        let history = timed::run(world, &profile, rng, cost).history;
        Ok::<_, SetupError>(Vec::from_iter(history.0.into_iter().map_while(|operation| operation.response)))
    };
    for _ in 0..UNANSWERED {
        match responses(base, &calls)?.len() {
            answered if answered < calls.len() => calls = without(&calls, answered),
            _ => break,
        }
    }
    let mut prefix = |calls: &[Call]| {
        let theirs = responses(base, calls)?;
        let ours = responses(derived, &calls[..theirs.len()])?;
        let first = (0..theirs.len()).find(|n| ours.get(*n) != theirs.get(*n));
        Ok::<_, SetupError>(first.map(|last| calls[..=last].to_vec()))
    };
    let Some(mut least) = prefix(&calls)? else { return Ok(None) };
    // A divergence that does not repeat was caused by a timer.
    if prefix(&least)?.as_ref() != Some(&least) {
        return Ok(None);
    }
    // Two passes, since a request may be needed only by one that is removed later. Each attempt runs the whole sequence.
    for index in (0..least.len() - 1).rev().cycle().take(2 * (least.len() - 1).min(LENGTH)) {
        if index + 1 < least.len()
            && let Some(fewer) = prefix(&without(&least, index))?
        {
            least = fewer;
        }
    }
    Ok(Some(least))
}
