//! Checks of a resolved protocol, each a diagnostic that names every rule involved.
//!
//! Errors: events and state ([`events`]), aggregates and look-ups ([`aggregates`]), stratification
//! ([`cycles`]), keys ([`keys`]), ghost state ([`ghosts`]), parts and
//! partitions ([`scale`]). Warnings: [`lints`] on rules that may not mean
//! what was intended, [`unused`] on what is never read or written, [`requests`] on requests that may be lost,
//! [`repeats`] on messages whose repetition would be noticed, [`endless`] on macro-steps that never end.
//!
//! What needs types or names (unknown relations, arity, unbound variables, operators that do not suit) was
//! found before, in [`crate::resolve`].

pub mod aggregates;
pub mod cycles;
pub mod endless;
pub mod events;
pub mod ghosts;
pub mod keys;
pub mod lints;
pub mod repeats;
pub mod requests;
pub mod scale;
pub mod scope;
pub mod unused;

use crate::diag::Diagnostic;
use crate::ir::Protocol;

/// Finds errors. `whole` says that nothing was left out because of earlier ones: checks that look at
/// the whole program (what is unused, what is lost) would otherwise report consequences of those.
pub fn errors(protocol: &Protocol, whole: bool, errors: &mut Vec<Diagnostic>) {
    events::check(protocol, errors);
    aggregates::check(protocol, errors);
    cycles::check(protocol, errors);
    keys::check(protocol, errors);
    ghosts::check(protocol, errors);
    scale::check(protocol, errors);
    if whole {
        keys::timers(protocol, errors);
        requests::wrong(protocol, errors);
    }
}

/// Finds what is allowed and may be a mistake, which takes longer than all else.
pub fn warnings(protocol: &Protocol, whole: bool, found: &mut Vec<Diagnostic>) {
    lints::check(protocol, found);
    if whole {
        unused::check(protocol, found);
        requests::lost(protocol, found);
        repeats::check(protocol, found);
        endless::check(protocol, found);
    }
}
