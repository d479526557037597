//! Long lists of requests, of which both protocols get the same.
//!
//! Many faults take a history: a row is written, overwritten and read; the third in a queue is served before the second. Short lists
//! seldom have that, and one that [grows](super::deep) stops where no other relation fills. So each protocol also runs a long list once, each
//! request when the nodes have come to rest, and in some lists after a restart. Where the answers part, requests are left out for as long as they still do.
//!
//! This gives no verdict, since one run of the base is not all that it may do. It chooses a list, which is then compared in all orders of events.

use super::long::Settled;
use super::script::long_script;
use super::{Worlds, long};
use crate::random::Dice;
use crate::workload::Requests;
use crate::world::Call;
use crate::world::ask::without;

/// Requests in a list.
pub(super) const LENGTH: usize = 24;
/// So many for which the base lets its client wait are left out; the list ends before the next.
const WAITS: usize = 6;

/// Requests for which two protocols answered differently.
pub(super) struct Parting {
    pub calls: Vec<Call>,
    pub how: Settled,
}

/// Draws a list and runs it, with restarts if nodes `may_crash`. `roles`: who takes each request. Runs count into `looked`.
pub(super) fn parting(
    pair: &mut Worlds,
    requests: &Requests,
    roles: &[usize],
    may_crash: bool,
    dice: &mut Dice,
    looked: &mut usize,
) -> Result<Option<Parting>, String> {
    let calls = long_script(requests, LENGTH, &pair.base.system.layout, roles, dice);
    let victim = long::instance(&pair.base, dice.below(pair.base.seats.len()) as u32);
    let restart = (may_crash && dice.percent(35)).then(|| (victim, dice.pick(&calls).request.clone()));
    let how = Settled { pause: requests.pause(dice), restart };
    parting_of(pair, calls, how, dice, looked)
}

/// Runs a list. If the responses diverge, returns a part of it for which they still do.
pub(super) fn parting_of(
    pair: &mut Worlds,
    mut calls: Vec<Call>,
    how: Settled,
    dice: &mut Dice,
    looked: &mut usize,
) -> Result<Option<Parting>, String> {
    for _ in 0..WAITS {
        let answers = long::answers(&mut pair.base, &calls, &how, dice, looked)?;
        if answers.len() == calls.len() {
            break;
        }
        calls = without(&calls, answers.len());
    }
    // The requests up to the first whose answers differ.
    let mut parts = |calls: &[Call]| {
        let theirs = long::answers(&mut pair.base, calls, &how, dice, looked)?;
        let ours = long::answers(&mut pair.derived, &calls[..theirs.len()], &how, dice, looked)?;
        let first = (0..theirs.len()).find(|n| ours.get(*n) != theirs.get(*n));
        Ok::<_, String>(first.map(|last| calls[..=last].to_vec()))
    };
    let Some(mut least) = parts(&calls)? else { return Ok(None) };
    // Else it was a timer's luck.
    if parts(&least)?.as_ref() != Some(&least) {
        return Ok(None);
    }
    // Twice, since one may be needed only by another that goes later. Each attempt runs the whole list, so their number is bounded.
    for spare in (0..least.len() - 1).rev().cycle().take(2 * (least.len() - 1).min(LENGTH)) {
        if spare + 1 < least.len()
            && let Some(fewer) = parts(&without(&least, spare))?
        {
            least = fewer;
        }
    }
    Ok(Some(Parting { calls: least, how }))
}
