//! The plan of a conversion: which stored rows go to which new nodes. All refusals that need no rows are here.
//!
//! Relations are matched by name within a *family*: an original role with its parts. Rows never leave their instance.

mod roles;

use super::drain::in_flight;
use super::error::{RescaleError, Result, foreign_rows, refused};
use super::members::{Members, partly_removed};
use super::read::OldNode;
use crate::data_dir::Samples;
use crate::deploy::Deployment;
use anabranch_core::node::Purpose;
use anabranch_core::node::{CopyInfo, LoggedInfo, NodeIndex, NodePosition, Protocol, TableRouting, shards};
use anabranch_core::wal::Catalog;
use roles::OldRole;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What may happen to data that is in another shard than its key. By default, the conversion is refused.
#[derive(Clone, Copy, Debug, Default)]
pub struct ForeignRows {
    /// Shards are cloned even if the clones cannot remove each other's data.
    pub are_kept: bool,
    /// What becomes of the rows of an old shard that their routing gives to another old shard.
    pub misplaced: Option<Misplaced>,
}

impl From<bool> for ForeignRows {
    fn from(are_kept: bool) -> ForeignRows {
        ForeignRows { are_kept, misplaced: None }
    }
}

/// What becomes of a row that is in another shard than its routing selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Misplaced {
    /// It is deleted, as an outdated copy.
    Drop,
    /// It moves to its shard.
    Move,
}

/// The part of a new node's state that rows are for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Section {
    /// A table.
    Table(String),
    /// The partial results of a variable, and the function that combines them.
    Total(String, String),
    /// State machines and durable events, whose entries keep their order.
    Ordered,
    /// The rows from which a copied view is derived, by the index of the copy.
    ViewInput(usize),
}

/// Where the rows of one old relation go.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Route {
    pub relation: String,
    /// The new role whose catalog encodes the rows.
    pub holder: u16,
    /// The new role that receives them.
    pub role: u16,
    /// The partitions that receive every row, or `None` if the table's routing decides. Of a shard's clones, only the
    /// owner receives a routed row.
    pub partitions: Option<Vec<u32>>,
    pub section: Section,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Plan {
    /// By old node.
    pub routes: BTreeMap<String, Vec<Route>>,
    /// By old node: the tables that must be empty at the stop.
    pub drained: BTreeMap<String, Vec<String>>,
    /// The new nodes that get a data directory, and whether each continues one that was replaced.
    pub targets: BTreeMap<String, bool>,
    /// The incarnation of the new data directories. Ids contain node numbers, which change, so it exceeds all old ones.
    pub incarnation: u64,
    /// The new membership directory.
    pub membership: String,
    /// The routing samples of all old nodes.
    pub samples: Vec<Samples>,
    /// Whether a state machine must be able to remove the keys of other shards.
    pub(crate) must_prune: bool,
    pub misplaced: Option<Misplaced>,
}

/// The positions of all nodes.
pub(super) fn positions(deployment: &Deployment) -> impl Iterator<Item = NodePosition> + use<> {
    let layout = deployment.layout();
    (0..layout.nodes()).filter_map(move |node| layout.position(NodeIndex(node)))
}

/// The inputs of a plan.
pub(super) struct Planner<'a> {
    pub protocol: &'a dyn Protocol,
    pub deployment: &'a Deployment,
    /// The name of the old protocol.
    pub from: &'a str,
    /// The roles whose rows are routed again even if nothing seems to have changed.
    pub rerouted: &'a [String],
    /// The partitions of the roles in the old deployment file, if that is known.
    pub written: Option<&'a BTreeMap<String, u32>>,
    pub members: &'a Members,
    pub nodes: &'a [OldNode],
    pub foreign_rows: ForeignRows,
    /// The nodes have stopped, so their state is final.
    pub is_stopped: bool,
}

impl Planner<'_> {
    pub fn plan(&self) -> Result<Plan> {
        let roles = self.old_roles()?;
        self.check_shards(&roles)?;
        let directory = self.members.convert(self.protocol, self.deployment, &|role| self.family(role))?;
        let incarnations = self.nodes.iter().map(|node| node.incarnation);
        let mut plan = Plan {
            incarnation: incarnations.chain([self.members.least_incarnation(), 1]).max().unwrap_or(1),
            membership: directory.to_string(),
            samples: self.nodes.iter().map(|node| node.samples.clone()).collect(),
            must_prune: self.must_prune(&roles),
            misplaced: self.foreign_rows.misplaced,
            ..Plan::default()
        };
        let mut used = BTreeSet::new();
        for relation in &self.protocol.logged {
            self.fill(&roles, relation, &mut plan, &mut used)?;
        }
        self.check_unused(&roles, &used, &mut plan)?;
        let layout = self.deployment.layout();
        for (old, node) in roles.iter().flat_map(|old| old.nodes.iter().map(move |node| (old, node))) {
            let position =
                old.family.map(|role| NodePosition { role, instance: node.name.instance, partition: 0 });
            if position.is_some_and(|position| directory.is_absent(layout.index(position).0)) {
                return partly_removed(old.name, node.name.instance);
            }
        }
        for position in
            positions(self.deployment).filter(|position| !directory.is_absent(layout.index(*position).0))
        {
            let (node, is_replaced) =
                (self.deployment.node_name(position), self.is_replaced(&roles, position));
            // A primary never sees `replaced()`.
            if is_replaced && self.deployment.roles[usize::from(position.role)].replicas > 1 {
                return refused(format!(
                    "{node} was replaced, and cannot get replicas before it has stored something again\n  \
                     help: run the old deployment until the node has recovered"
                ));
            }
            plan.targets.insert(node, is_replaced);
        }
        Ok(plan)
    }

    fn whole(&self, role: u16) -> u16 {
        self.protocol.role_infos[usize::from(role)].whole.unwrap_or(role)
    }

    fn role_name(&self, role: u16) -> &'static str {
        self.protocol.roles[usize::from(role)]
    }

    fn partitions(&self, role: u16) -> u32 {
        self.deployment.roles[usize::from(role)].partitions
    }

    fn check_shards(&self, roles: &[OldRole<'_>]) -> Result<()> {
        let now = shards(self.protocol, &self.deployment.layout());
        let before = roles.iter().map(OldRole::shards).max().unwrap_or(now);
        if !now.is_multiple_of(before) {
            return refused(format!(
                "{before} shards cannot become {now}: each new shard is a clone of one old shard\n  \
                 help: choose a sharded protocol with a multiple of {before} shards"
            ));
        }
        let output = self.protocol.calls.first().map(|call| call.name).or(self
            .protocol
            .events
            .first()
            .map(|e| e.name));
        match output.filter(|_| now > before) {
            Some(name) => refused(format!(
                "shards cannot be cloned, because each clone could repeat the call or durable event `{name}`\n  \
                 help: keep the number of shards, or start a new deployment"
            )),
            None => Ok(()),
        }
    }

    /// Whether shards are cloned, and must then keep only their own data.
    fn must_prune(&self, roles: &[OldRole<'_>]) -> bool {
        let now = shards(self.protocol, &self.deployment.layout());
        !self.foreign_rows.are_kept && roles.iter().any(|old| old.shards() < now)
    }

    /// Whether the nodes of an old role keep their own rows.
    fn is_unchanged(&self, old: &OldRole<'_>) -> bool {
        let Some(role) = self.protocol.roles.iter().position(|name| *name == old.name) else {
            return false;
        };
        let is_routed = old.partitions == 1 || old.nodes.iter().all(|node| node.is_same_version);
        self.from == self.protocol.name
            && self.partitions(role as u16) == old.partitions
            && is_routed
            && !self.rerouted.iter().any(|name| name == old.name)
    }

    /// Whether a channel of `logged` messages keeps its outbox: it has the same ends, and both are unchanged.
    fn is_kept(&self, roles: &[OldRole<'_>], channel: &str) -> bool {
        let is_of_channel = |purpose: &Purpose| matches!(purpose, Purpose::Outbox(of) | Purpose::Receipts(of) if of == channel);
        let logged = &self.protocol.logged;
        roles.iter().all(|old| {
            let mut tables = old.relations().filter(|(_, purpose)| is_of_channel(purpose));
            tables.all(|(name, _)| {
                self.is_unchanged(old)
                    && logged.iter().any(|new| new.name == name && self.role_name(new.role) == old.name)
            })
        })
    }

    /// Adds the routes that fill one relation of the new program, and records the old relations that they use.
    fn fill(
        &self,
        roles: &[OldRole<'_>],
        relation: &LoggedInfo,
        plan: &mut Plan,
        used: &mut BTreeSet<(String, String)>,
    ) -> Result<()> {
        let (role, name) = (relation.role, relation.name);
        match &relation.purpose {
            Purpose::Outbox(channel) | Purpose::Receipts(channel) if !self.is_kept(roles, channel) => {
                return Ok(());
            }
            _ => {}
        }
        let mut add = |old: &OldRole<'_>, stored: &str, holder: u16, section: Section| {
            used.insert((old.name.to_string(), stored.to_string()));
            for node in self.holders_of_rows(old, stored, role, &section)? {
                let partitions = self.receivers(old, node, stored, role, &section)?;
                let route =
                    Route { relation: stored.into(), holder, role, partitions, section: section.clone() };
                plan.routes.entry(node.node.clone()).or_default().push(route);
            }
            Ok(())
        };
        let copy = self.copy_into(relation);
        let source = match copy {
            Some((index, copy)) => match self.old_copy(roles, copy, name) {
                Some(old) => Some(old),
                None if copy.stored == [name] => self.source(roles, copy.role, name)?,
                None => {
                    for stored in copy.stored {
                        if let Some(old) = self.source(roles, copy.role, stored)? {
                            add(old, stored, copy.role, Section::ViewInput(index))?;
                        }
                    }
                    return Ok(());
                }
            },
            None => self.source(roles, role, name)?,
        };
        let Some(old) = source else { return Ok(()) };
        let is_table = self.protocol.tables.iter().any(|t| t.role == role && t.name == name && t.durable);
        let own_total = self.protocol.totals.iter().find(|total| total.role == role && total.name == name);
        let total = old
            .nodes
            .iter()
            .find_map(|node| node.program.totals.get(name))
            .map(String::as_str)
            .or(own_total.map(|total| total.function));
        let section = match total.filter(|_| !self.stays(old, role)) {
            Some(function) => Section::Total(name.into(), function.into()),
            None if is_table => Section::Table(name.into()),
            None => Section::Ordered,
        };
        let is_unrouted = match self.routing(role, name) {
            Some(routing) => relation.key > 0 && matches!(routing, TableRouting::Undeclared),
            None => self
                .protocol
                .machines
                .iter()
                .any(|m| m.role == role && !m.is_sharded && name.split('.').next() == Some(m.name)),
        };
        if is_unrouted && self.must_prune(roles) && old.nodes.iter().any(|node| node.rows(name) > 0) {
            return foreign_rows(&format!(
                "`{name}` does not say which shard its data belongs to\n  \
                 help: generate the sharded protocol again. If that leaves a table `routed to partition`, add a column \
                 with the key to it, or declare it `routed to all` if it holds no key's data"
            ));
        }
        add(old, name, role, section)
    }

    /// Whether the rows of `old` that are for `role` stay in their partitions.
    fn stays(&self, old: &OldRole<'_>, role: u16) -> bool {
        old.name == self.role_name(role) && self.is_unchanged(old)
    }

    /// The copy whose receiving table is `relation`, with its index.
    fn copy_into(&self, relation: &LoggedInfo) -> Option<(usize, &'static CopyInfo)> {
        let logged = &self.protocol.logged;
        self.protocol.copies.iter().enumerate().find(|(_, copy)| {
            let is_receiver = logged.iter().any(|l| l.role == relation.role && l.name == receipts_of(copy));
            is_receiver
                && copy.role != relation.role
                && self.whole(copy.role) == self.whole(relation.role)
                && copy.source.replace('.', "_") == relation.name
        })
    }

    /// The old role that already had this copy, fed by the same rules. Its own rules may have changed the rows since.
    fn old_copy<'r>(
        &self,
        roles: &'r [OldRole<'r>],
        copy: &CopyInfo,
        table: &str,
    ) -> Option<&'r OldRole<'r>> {
        let catalog = Catalog::of(self.protocol, copy.role);
        let is_marker = |name: &&str| name.split_once(' ').is_some_and(|(outbox, _)| outbox == copy.outbox);
        // Directories without markers do not say how their views were defined.
        let old_marker = roles.iter().flat_map(OldRole::relations).map(|(name, _)| name).find(is_marker);
        let is_same = old_marker.is_none() || old_marker == catalog.relation_names().find(is_marker);
        roles.iter().find(|old| is_same && old.has(&receipts_of(copy)) && old.has(table))
    }

    /// The old role that has the original of a relation of `role`.
    fn source<'r>(&self, roles: &'r [OldRole<'r>], role: u16, name: &str) -> Result<Option<&'r OldRole<'r>>> {
        let mut all =
            Vec::from_iter(roles.iter().filter(|old| old.family == Some(self.whole(role)) && old.has(name)));
        if all.iter().any(|old| !old.is_copy(name, roles)) {
            all.retain(|old| !old.is_copy(name, roles));
        }
        match (all.iter().find(|old| old.name == self.role_name(role)), &all[..]) {
            (Some(old), _) | (_, [old]) => Ok(Some(old)),
            (_, []) => Ok(None),
            (_, [one, other, ..]) => refused(format!(
                "`{name}` of `{}` could continue that of `{}` or that of `{}`\n  help: give these tables different names",
                self.role_name(role),
                one.name,
                other.name
            )),
        }
    }

    /// The nodes of `old` whose rows of a relation are converted. Partitions with the same rows count once.
    fn holders_of_rows<'r>(
        &self,
        old: &OldRole<'r>,
        name: &str,
        role: u16,
        section: &Section,
    ) -> Result<Vec<&'r OldNode>> {
        let is_divided = old.partitions > 1 && old.shards() == 1 && !self.stays(old, role);
        let is_table = self.protocol.tables.iter().any(|table| table.name == name && table.durable);
        let mut holders = Vec::new();
        for instance in old.nodes.chunk_by(|one, other| one.name.instance == other.name.instance) {
            let digest =
                |node: &OldNode| node.relations.get(name).map(|relation| (relation.rows, relation.digest));
            let agree = instance.iter().all(|node| digest(node) == digest(instance[0]));
            let may_repeat = is_divided && is_table && !matches!(section, Section::Total(..));
            let was_replicated = self.from == self.protocol.name
                && matches!(self.routing(role, name), Some(TableRouting::All));
            if may_repeat && was_replicated && !agree && self.is_stopped {
                let instance = format!("{}.{}", old.name, instance[0].name.instance);
                return Err(RescaleError::Disagree { table: name.into(), instance });
            }
            let count = if may_repeat && (agree || was_replicated) { 1 } else { instance.len() };
            // A total that was never written still has its initial value.
            let counts = |node: &&OldNode| node.rows(name) > 0 || matches!(section, Section::Total(..));
            holders.extend(instance[..count].iter().copied().filter(counts));
        }
        Ok(holders)
    }

    fn routing(&self, role: u16, table: &str) -> Option<TableRouting> {
        self.protocol.tables.iter().find(|t| t.role == role && t.name == table).map(|table| table.routing)
    }

    /// The partitions of `role` that receive all of a node's rows, or `None` if the rows are routed one by one.
    fn receivers(
        &self,
        old: &OldRole<'_>,
        node: &OldNode,
        name: &str,
        role: u16,
        section: &Section,
    ) -> Result<Option<Vec<u32>>> {
        let (own, partitions) = (node.name.partition.unwrap_or(0), self.partitions(role));
        let is_machine = *section == Section::Ordered && self.protocol.events.iter().all(|e| e.name != name);
        let is_divided = old.partitions > old.shards() || partitions > 1 && !self.protocol.is_sharded;
        let is_same_role = old.name == self.role_name(role) && old.partitions == partitions;
        Ok(Some(match (section, self.routing(role, name)) {
            _ if self.stays(old, role) && !matches!(section, Section::ViewInput(_)) => vec![own],
            (Section::Ordered, _) if is_same_role && self.protocol.is_sharded == (old.shards() > 1) => {
                vec![own]
            }
            _ if is_machine && is_divided => {
                let machine = name.split('.').next().unwrap_or(name);
                return refused(format!("the state machine `{machine}` cannot be divided"));
            }
            // A key of shard `own` belongs to one of these shards now, since the new number is a multiple of the old.
            _ if self.protocol.is_sharded => {
                (0..partitions).filter(|shard| shard % old.shards() == own % old.shards()).collect()
            }
            (Section::Ordered, _) => vec![own % partitions],
            (Section::Total(..) | Section::ViewInput(_), _) | (_, Some(TableRouting::All)) => {
                (0..partitions).collect()
            }
            (_, Some(TableRouting::By(_))) => return Ok(None),
            _ if partitions == 1
                && (old.partitions == 1 || !self.protocol.role_infos[usize::from(role)].partitioned) =>
            {
                vec![0]
            }
            _ if is_same_role && self.from == self.protocol.name => vec![own],
            _ => {
                return Err(RescaleError::Unrouted {
                    table: name.into(),
                    node: node.node.clone(),
                    rows: node.rows(name),
                });
            }
        }))
    }

    /// Fails if rows would be lost: messages in flight, or data for which the new program has no relation.
    fn check_unused(
        &self,
        roles: &[OldRole<'_>],
        used: &BTreeSet<(String, String)>,
        plan: &mut Plan,
    ) -> Result<()> {
        for old in roles {
            for (name, purpose) in old.relations() {
                let is_used = used.contains(&(old.name.to_string(), name.to_string()));
                let holder = old.nodes.iter().find(|node| node.rows(name) > 0);
                if purpose.is_in_flight() && !(is_used && self.is_unchanged(old)) {
                    if let Some(node) = holder.filter(|_| self.is_stopped) {
                        return Err(in_flight(&node.node, name));
                    }
                    old.nodes.iter().for_each(|node| {
                        plan.drained.entry(node.node.clone()).or_default().push(name.into())
                    });
                    continue;
                }
                // A key is away only while messages are in flight, and the lock table of `carry` may not exist any
                // more.
                let may_drain =
                    !self.is_stopped && old.relations().any(|(_, other)| *other == Purpose::Carried);
                let is_lost = !is_used
                    && !purpose.is_of_channel()
                    && *purpose != Purpose::Carried
                    && !old.is_copy(name, roles);
                let Some(node) = holder.filter(|_| is_lost && !(may_drain && name.starts_with("away")))
                else {
                    continue;
                };
                let owner = name.split('.').next().unwrap_or(name);
                return refused(format!(
                    "`{}` has no durable `{name}` for the rows of {}\n  \
                     help: scale the version of `{}` that runs; or write `rename {owner} to NEW_NAME;` or `drop {owner};` \
                     in the role's `at` block",
                    self.protocol.name, node.node, self.from
                ));
            }
        }
        Ok(())
    }

    /// Whether a new node takes over only from nodes that lost their state, and have not yet recorded that.
    fn is_replaced(&self, roles: &[OldRole<'_>], position: NodePosition) -> bool {
        let family = roles.iter().filter(|old| old.family == Some(self.whole(position.role)));
        let own = family.clone().find(|old| self.stays(old, position.role));
        let mut sources = family.filter(|old| own.is_none_or(|own| own.name == old.name)).flat_map(|old| {
            let groups = if own.is_some() { old.partitions } else { old.shards() };
            old.nodes.iter().filter(move |node| {
                node.name.instance == position.instance
                    && node.name.partition.unwrap_or(0) % groups == position.partition % groups
            })
        });
        sources.next().is_some_and(|first| first.is_replaced) && sources.all(|node| node.is_replaced)
    }
}

/// The table in which the receiver of a copy records its messages.
fn receipts_of(copy: &CopyInfo) -> String {
    format!("{}_have", copy.outbox.trim_end_matches("_kept"))
}
