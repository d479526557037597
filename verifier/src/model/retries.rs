//! Which requests clients retry, and which timers outlast the retries.

use super::{Scope, System};
use crate::durations::first_ms;
use anabranch_core::sessions::REMEMBERED_FOR;
use anabranch_lang::ir::{Protocol, RelationKind, Timer};

/// Whether any request is declared `resend`, so that clients retry it.
pub fn resends(p: &Protocol) -> bool {
    p.relations.iter().any(|r| matches!(&r.kind, RelationKind::Request(request) if request.resend))
}

/// The timers that fire only after clients have stopped retrying. The model has no time, so it could fire them before a
/// retry, and would falsely report that a deduplication record expires too early.
pub(crate) fn outlast_clients(system: &System, scope: &Scope) -> Vec<String> {
    let p = &system.protocol;
    let repeats = resends(p);
    let is_late =
        |timer: &Timer| u128::from(first_ms(p, &system.params, timer)) > REMEMBERED_FOR.as_millis() / 2;
    let late = p
        .relations
        .iter()
        .filter(|r| repeats && matches!(&r.kind, RelationKind::Timer(timer) if is_late(timer)));
    late.map(|r| r.name.clone()).filter(|name| !scope.limits.contains_key(name)).collect()
}
