//! Runs the reference interpreter beside every compiled node, and compares each tick.

use super::plan::Plan;
use super::tester::Thunks;
use crate::compiled::RoleShapes;
use crate::engine::difference;
use crate::engine::{Engine as _, Facts, Input};
use crate::interp::{Interp, Machines, Origins};
use crate::sim::oracle::items;
use anabranch_core::id::Req;
use anabranch_core::node::{Broken, Ids, Layout, Node, NodeIndex, Outbox, Protocol, Setup, TickArgs};
use anabranch_core::value::Value;
use anabranch_lang::ir::{self, RelId, RoleId, RuleId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The name under which a difference is reported.
pub(super) const INTERPRETER: &str = "interpreter";

/// Interpreters of all nodes.
pub(super) struct Shadow {
    protocol: &'static dyn Protocol,
    ir: Arc<ir::Protocol>,
    layout: Arc<Layout>,
    roles: Vec<RoleShapes>,
    nodes: Vec<ShadowNode>,
    /// Ticks compared.
    pub ticks: u64,
    /// The watched rules that fired.
    pub fired: BTreeSet<RuleId>,
}

struct ShadowNode {
    role: u16,
    interp: Interp,
    /// The incarnation to restart the interpreter with, before its first tick.
    restart: Option<u64>,
    arrived: Facts,
    fired: Facts,
    /// If the role has state machines: their states after each round that wrote a WAL record.
    machines: Option<Vec<(u64, Machines)>>,
}

impl Shadow {
    /// Creates the interpreters for a run. Rules in `known` have fired before, and need not be watched.
    pub fn new(
        protocol: &'static dyn Protocol,
        ir: &Arc<ir::Protocol>,
        plan: &Plan,
        known: &BTreeSet<RuleId>,
    ) -> Shadow {
        let layout = plan.layout.clone();
        let defaults: BTreeMap<String, Value> = protocol
            .params
            .clone()
            .into_iter()
            .filter_map(|p| Some((p.name.to_string(), p.default?)))
            .collect();
        let nodes = (0..layout.nodes()).filter_map(|n| layout.position(NodeIndex(n)));
        let nodes = nodes.map(|position| {
            let (layout, params) = (layout.clone(), plan.params.clone());
            let setup = Setup { params, ids: Ids::Hashed, ..Setup::first(layout, position) };
            let mut interp = Interp::new(ir.clone(), Arc::new(Thunks(protocol)), &setup, &defaults);
            interp.lazy(plan.vary.forgets);
            let own = ir.rules_of(RoleId(u32::from(position.role))).map(|(id, _)| id);
            interp.watch(own.filter(|id| !known.contains(id)).collect());
            let machines = ir.machines.iter().any(|m| m.role.0 == u32::from(position.role));
            ShadowNode {
                role: position.role,
                interp,
                restart: None,
                arrived: Facts::new(),
                fired: Facts::new(),
                machines: machines.then(Vec::new),
            }
        });
        let nodes = nodes.collect();
        let roles = (0..layout.roles.len() as u16).map(|role| RoleShapes::new(ir, protocol, role)).collect();
        Shadow { protocol, ir: ir.clone(), layout, roles, nodes, ticks: 0, fired: BTreeSet::new() }
    }

    /// Makes the interpreters record which rule derived each row.
    pub(crate) fn with_origins(mut self) -> Shadow {
        self.nodes.iter_mut().for_each(|half| half.interp.note_origins());
        self
    }

    pub(crate) fn origins(&self, node: u32) -> &Origins {
        self.nodes[node as usize].interp.origins()
    }

    pub fn start(&mut self, node: u32, incarnation: u64) {
        self.nodes[node as usize].restart = (incarnation > 1).then_some(incarnation);
    }

    pub fn crash(&mut self, node: u32) {
        let half = &mut self.nodes[node as usize];
        (half.arrived, half.fired) = (Facts::new(), Facts::new());
    }

    /// Saves the state machines after a round that wrote a WAL record, for a later recovery to that round.
    pub fn logged(&mut self, node: u32, round: u64) {
        let half = &mut self.nodes[node as usize];
        if let Some(known) = &mut half.machines {
            known.push((round, half.interp.machines()));
        }
    }

    pub fn messages(&mut self, node: u32, bytes: &[u8]) {
        let half = &mut self.nodes[node as usize];
        for (rel, row) in self.roles[usize::from(half.role)].messages(bytes) {
            half.arrived.entry(rel).or_default().insert(row);
        }
    }

    pub fn request(&mut self, node: u32, tag: u16, req: Req, args: &[u8]) {
        let half = &mut self.nodes[node as usize];
        let mut row = vec![Value::Req(req)];
        row.extend(self.roles[usize::from(half.role)].args(tag, args));
        half.arrived.entry(RelId(u32::from(tag))).or_default().insert(row);
    }

    pub fn fired(&mut self, node: u32, timer: u16, row: &Value) {
        let half = &mut self.nodes[node as usize];
        half.fired.entry(RelId(u32::from(timer))).or_default().insert(items(row.clone()));
    }

    /// Restarts the interpreter from the state that the node recovered up to `round`. Call before the node's first
    /// tick.
    pub fn recovered(&mut self, node: u32, round: u64, replaced: bool, compiled: &dyn Node) {
        let half = &mut self.nodes[node as usize];
        let Some(incarnation) = half.restart.take() else { return };
        let mut durable = self.roles[usize::from(half.role)].stored_state(&self.ir, compiled);
        durable.retain(|rel, _| {
            let relation = self.ir.relation(*rel);
            relation.is_table() && relation.durable
        });
        // Later rounds were lost.
        let machines = half.machines.as_mut().and_then(|known| {
            known.retain(|(at, _)| *at <= round);
            known.last().map(|(_, machines)| machines.clone())
        });
        half.interp.restart(incarnation, durable, machines.unwrap_or_default());
        if replaced {
            half.interp.replaced();
        }
    }

    /// Runs the tick on the interpreter, and describes any difference from the compiled node.
    pub fn tick(
        &mut self,
        node: u32,
        args: &TickArgs,
        result: &Result<(), Broken>,
        out: &Outbox,
        compiled: &dyn Node,
    ) -> Option<String> {
        let half = &mut self.nodes[node as usize];
        let (arrived, fired) = (std::mem::take(&mut half.arrived), std::mem::take(&mut half.fired));
        let interp = &mut half.interp;
        self.ticks += 1;
        let expected = interp.tick(&Input { args: *args, arrived, fired });
        match (expected, result) {
            (Err(_), Err(_)) => None,
            (Ok(_), Err(broken)) => {
                Some(format!("the compiled node failed, but the interpreter did not: {broken}"))
            }
            (Err(broken), Ok(())) => {
                Some(format!("the interpreter failed, but the compiled node did not: {broken}"))
            }
            (Ok(expected), Ok(())) => {
                self.fired.extend(interp.fired());
                let shapes = &self.roles[usize::from(half.role)];
                let found = shapes.outcome(&self.ir, self.protocol, &self.layout, compiled, out);
                let after = shapes.stored_state(&self.ir, compiled);
                difference(&self.ir, &expected, &interp.resting(), &found, &after)
            }
        }
    }
}
