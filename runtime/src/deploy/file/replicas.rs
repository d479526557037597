//! The `addresses` of a role with `replicas`: for each node, a list with the address in each member slot.

use super::{Parser, VACANT, array_items};
use crate::deploy::RoleDeployment;
use anabranch_core::replica::{SLOTS, Slots};
use toml_edit::Item;

impl Parser<'_> {
    /// Parses the `groups` of the list `found`.
    pub(super) fn groups(&mut self, found: &Item, groups: &[Item], role: &mut RoleDeployment) {
        let (name, replicas) = (role.name.clone(), role.replicas as usize);
        let help = || {
            let example =
                Vec::from_iter((1..=replicas.min(5)).map(|host| format!("\"db{host}:7000\""))).join(", ");
            Some(format!(
                "let `anabranch place` write the addresses, or give a list for each node, as in [[{example}]]"
            ))
        };
        let nodes = role.instances as usize * role.partitions as usize;
        if groups.len() != nodes || !groups.iter().all(Item::is_array) {
            let lists = anabranch_core::count(nodes, "list");
            return self.error(
                found.span(),
                format!("`{name}` has `replicas`, so it needs {lists} of addresses"),
                help(),
            );
        }
        for group in groups {
            let items = array_items(group).unwrap_or_default();
            let taken = (0..SLOTS).zip(&items).filter(|(_, item)| item.as_str() != Some(VACANT));
            let slots = Slots::from_iter(taken.clone().map(|(slot, _)| slot));
            if slots.len() != replicas || items.len() > SLOTS.into() {
                let count = items.iter().filter(|item| item.as_str() != Some(VACANT)).count();
                let message = format!(
                    "{count} addresses in {} member slots for {replicas} replicas of `{name}`",
                    items.len()
                );
                return self.error(group.span(), message, help());
            }
            role.slots.push(slots);
            role.addresses.extend(taken.filter_map(|(_, item)| self.address(item)));
        }
    }
}
