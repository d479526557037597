//! The entry points for model checking a compiled protocol, or a protocol from source.

use super::{Outcome, Settings};
use crate::eval::closed::none_guessed;
use crate::eval::items::schema;
use crate::eval::ty::Ty;
use crate::eval::{Closed, Items};
use crate::model::sizes::layout;
use crate::model::system::{plain, rules_of};
use crate::model::{SetupError, System};
use crate::workload::Request;
use anabranch_core::node::{self, Layout};
use anabranch_lang::ir::{Protocol, Relation, RoleId};
use std::sync::Arc;

impl Settings {
    /// Model-checks a compiled protocol.
    pub fn explore(&self, descriptor: &'static dyn node::Protocol) -> Result<Outcome, SetupError> {
        let layout = self.layout(&rules_of(descriptor, &self.params)?)?;
        let sizes: Vec<u32> = layout.roles.iter().map(|r| r.instances).collect();
        let mut system = System::compiled(descriptor, &sizes, self.params.clone())?.sized(layout);
        let places = (0..system.protocol.rules.len() as u32)
            .map_while(|rule| descriptor.rule_places.get(rule as usize).copied());
        system.places = places.map(String::from).collect();
        let tables = descriptor.tables.iter().map(|table| (table.role, table.name, table.columns.clone()));
        let messages = descriptor
            .messages
            .clone()
            .into_iter()
            .map(|message| (message.role, message.name, message.columns));
        for (role, name, columns) in tables.chain(messages) {
            let is_it = |r: &&Relation| r.name == name && r.role == Some(RoleId(role.into()));
            let written = system.protocol.relations.iter().filter(is_it).flat_map(|r| &r.columns);
            Arc::make_mut(&mut system.schemas)
                .extend(written.zip(columns).map(|(c, (_, schema))| (c.ty.stream().to_string(), schema)));
        }
        self.search_all(system, &Request::all(descriptor))
    }

    /// Model-checks a protocol from source. `items` is the Rust code around it, and `file` names its source file in
    /// reports.
    pub fn explore_source(
        &self,
        written: &Protocol,
        items: &Items,
        file: &str,
    ) -> Result<Outcome, SetupError> {
        let p = plain(Arc::new(written.clone()))?;
        Closed::require_exact(&p, items)?;
        let mut system =
            System::with_symbols(p.clone(), items, 0, self.layout(&p)?, &self.params).executed(false);
        system.meets_requirements()?;
        let (shapes, columns) = (items.shapes(&p), p.relations.iter().flat_map(|r| &r.columns));
        system.schemas = Arc::new(
            columns.map(|c| (c.ty.stream().to_string(), schema(&Ty::parse(&c.ty, &p), &shapes))).collect(),
        );
        // If streams were expanded into plain rules, the line numbers refer to generated text.
        if p.rules.len() == written.rules.len() {
            system.places =
                p.rules.iter().map(|rule| format!("{file}:{}", rule.place.0.start().line)).collect();
        }
        let outcome = self.search_all(system, &items.requests(&p))?;
        let [guessed, panics] = [&items.guessed, &items.panics]
            .map(|seen| seen.lock().expect("the lock is not poisoned").clone());
        none_guessed(&guessed)?;
        // A run in which an expression panicked continued with an invented value, so report the panic instead.
        Ok(panics.first().map_or(outcome, |expression| Outcome::Panic(format!("in `{expression}`"))))
    }

    fn layout(&self, p: &Protocol) -> Result<Layout, SetupError> {
        let mut named = self.instances.keys().chain(self.partitions.keys());
        if let Some(name) = named.find(|name| p.roles.iter().all(|role| role.name != **name)) {
            return Err(SetupError::UnknownRole(name.clone()));
        }
        let usual =
            |role| if p.has_unrelated_instances(role) { 1 } else { p.several_instances(&p.role(role).name) };
        Ok(layout(p, &p.permitted_instances(&self.instances, usual), &self.partitions))
    }
}
