//! Checks of a resolved protocol. Each diagnostic names every rule involved.
//!
//! Errors: events and state ([`events`]), aggregates and lookups ([`aggregates`]), stratification ([`cycles`]), keys
//! ([`keys`]), ghost state ([`ghosts`]), parts and partitions ([`scale`]). Warnings: [`lints`] for suspicious rules,
//! [`unused`] for items that are never read or written, [`requests`] for requests that may be lost, [`repeats`] for
//! duplicate messages that have an effect, [`races`] for inputs that collide or overflow, and [`endless`] for
//! macro-steps that never end.
//!
//! Errors of names and types (unknown relations, arity, unbound variables, wrong operators) are found earlier, in
//! [`crate::resolve`].

pub mod aggregates;
pub(crate) mod cycles;
pub mod endless;
pub mod events;
pub mod ghosts;
pub mod keys;
pub(crate) mod lints;
mod migrations;
pub mod races;
pub mod repeats;
pub mod requests;
pub mod scale;
pub mod scope;
pub mod unused;

use crate::diag::Diagnostic;
use crate::ir::Protocol;

/// Finds errors. `whole` means that no item was dropped because of an earlier error. Without it, whole-program checks
/// are skipped, because they would report follow-on errors.
pub fn errors(protocol: &Protocol, whole: bool, errors: &mut Vec<Diagnostic>) {
    events::check(protocol, errors);
    aggregates::check(protocol, errors);
    cycles::check(protocol, errors);
    keys::check(protocol, errors);
    ghosts::check(protocol, errors);
    scale::check(protocol, errors);
    if whole {
        migrations::check(protocol, errors);
        keys::timers(protocol, errors);
        requests::wrong(protocol, errors);
    }
}

/// Finds warnings. This takes longer than all the rest of the front end.
pub fn warnings(protocol: &Protocol, whole: bool, found: &mut Vec<Diagnostic>) {
    lints::check(protocol, found);
    if whole {
        unused::check(protocol, found);
        requests::lost(protocol, found);
        repeats::check(protocol, found);
        endless::check(protocol, found);
        races::check(protocol, found);
    }
}
