//! Infers the purpose of a stored relation. A catalog has only names and columns, so this is where the names that the
//! compiler and the rewriter generate are recognised.

use super::Catalog;
use crate::node::Purpose;

impl Catalog {
    /// What the rows of a stored relation are.
    pub fn purpose(&self, relation: &str) -> Purpose {
        let columns = self.column_names(relation);
        let prefix = |suffix: &str, needed: &[&str]| {
            let has_columns = needed.iter().all(|name| columns.contains(name));
            relation.strip_suffix(suffix).filter(|_| has_columns).map(str::to_string)
        };
        let receipt = ["sender", "part", "era", "unit"];
        let is_carried = prefix("_visitors", &["high", "low", "brought"]).is_some()
            || prefix("_guests", &["low", "present"]).is_some();
        (prefix("_kept", &["era", "unit", "facts"]).or(prefix("_self_own", &["what"])).map(Purpose::Outbox))
            .or(prefix("_have", &receipt).or(prefix("_below", &receipt)).map(Purpose::Receipts))
            .or(is_carried.then_some(Purpose::Carried))
            .or(prefix(".load", &[]).map(Purpose::MachineSnapshots))
            .or(prefix(".part", &[]).map(Purpose::MachineParts))
            .or(self.has_machine(relation).then(|| Purpose::MachineCommands(relation.to_string())))
            .unwrap_or(Purpose::Data)
    }

    /// Whether it has a durable state machine of this name.
    pub(super) fn has_machine(&self, machine: &str) -> bool {
        self.relation_names().any(|name| name.strip_suffix(".load") == Some(machine))
    }
}
