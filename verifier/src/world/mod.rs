//! An abstract world: nodes as facts, not as bytes, for searches that go through every order of events.
//!
//! Over anything that is an [`Engine`], a run is a sequence of *moves* from a first
//! state: a node takes some of what is there for it, a node crashes, a client gives up. What may happen is what
//! `docs/language.md` permits, and no less, within a [`Scope`]:
//!
//! - **Network.** A set with repetitions of messages in flight; any of them may arrive next, also several in one tick
//!   ([`Scope::together`]). A message that is never delivered is merely slow. A crash puts everything in flight
//!   to and from the node *at risk*: it may still arrive, or not; only a run in which all that is not at
//!   risk has arrived counts as complete. So losses need no move of their own.
//! - **Copies.** A message that a tick gives in *n* ways is in flight up to *n* times ([`Scope::copies`]), all copies but one
//!   at risk. Equal ones that a tick takes together are one fact, like one copy that is lost.
//! - **Macro-steps** are one move: deferred ticks follow at once, unless the node crashes between two of them.
//! - **Parts that share fate** crash together, behind a barrier: what one has sent another before is lost.
//! - **Crashes** restart the node at once: a node that is down is a slow one whose crash comes later.
//! - **Durability.** A tick's outputs leave with its end. That a crash may also take back ticks of which nothing has
//!   left is covered: it is the run in which the node crashed before them, and what they took was lost.
//! - **Timers.** Any subset of the rows that wait may fire, at any time, whatever the clock says. While anything else is
//!   under way this is bounded ([`Scope::timers`]); once nothing else can happen, rows fire freely.
//! - **The clock** is one for all nodes, and stands still but for [`Scope::pause`]: it goes on once between an answer and that client's next
//!   request. So clients can tell that time has passed, and the move may fall wherever it does in another protocol's run.
//! - **Clients** ask one thing after the other. A request counts as asked when a node takes it and as answered when a
//!   node answers: other runs only differ in that requests were asked earlier and answers came later, and
//!   what they show follows from these ([`crate::equivalence`]). A client whose node crashed may give up (the outcome is
//!   unknown), or ask again under the same identity where the request is declared `resend`; so may one that waits while
//!   nothing is under way ([`Scope::repeats`]), as timers then fire.
//!   What a client asks may hold parts of earlier answers ([`told`]): they are filled in when it asks.
//! - **Functions outside** answer each call at any later tick, with different results or a failure (`outside.rs`). A crash of the
//!   node that called takes the answer with it.
//! - **Limits.** A program that counts its firings has no end of states. [`Scope::limits`] bounds how many rows of a timer
//!   fire in a run, and [`Scope::anew`] how many after a crash: bounds on what is searched, like the number of crashes.
//! - **Ids** are drawn from what a tick takes, not from how many came before, so that orders that come to the same
//!   state are seen to do so.
//!
//! Nodes' states are interned, and what a node does with an input in a state is computed once
//! ([`local`]): a search over millions of world states runs each engine some thousands of times.
//!
//! Streams are put into plain rules first, as when a program is compiled; `logged` messages outlive crashes.
//!
//! Omitted: what [`System::unmodelled`] names; clocks that differ; duplicates and corruption, which the session
//! layer keeps away and the byte-level simulator tests.
//!
//! [`Engine`]: crate::engine::Engine

pub mod ask;
mod copies;
pub(crate) mod coverage;
pub mod flow;
pub mod history;
pub mod intern;
pub mod local;
pub mod moves;
mod outside;
pub(crate) mod sizes;
pub mod state;
mod story;
pub mod system;
mod trace;

pub use ask::told;
pub use history::{Given, History, Operation};
pub use moves::{Move, Moved};
pub(crate) use outside::is_effect;
pub use state::State;
pub use system::{Call, Scope, System};

use crate::property::{NodeState, Properties, Violation};
use anabranch_core::node::{NodeIndex, Seat};
use anabranch_lang::ir::RoleId;
use ask::Ask;
use history::Histories;
use intern::{Facts, Interner};
use local::Locals;
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;

/// What running a macro-step costs, in moves whose steps are known.
pub const STEP: usize = 50;

/// A system with its clients, and everything that is remembered about it from state to state.
pub struct World {
    /// What runs.
    pub system: System,
    /// How far a search goes.
    pub scope: Scope,
    /// Nodes, by dense number.
    pub seats: Vec<Seat>,
    pub(crate) facts: Facts,
    pub(crate) messages: Interner<Message>,
    pub(crate) answers: Interner<Given>,
    pub(crate) locals: Locals,
    pub(crate) histories: Histories,
    /// Number of each client's first operation.
    pub(crate) offsets: Vec<usize>,
    /// See [`System::attempts`].
    attempts: u32,
    /// What each client asks.
    pub(crate) calls: Vec<Vec<Ask>>,
    /// Nodes that crash together, by node.
    pub(crate) fates: Vec<Vec<usize>>,
    /// Whether a node may crash.
    frail: Vec<bool>,
    /// Moves are offered without the ways in which a tick may answer, or crash in its midst: nothing is run to know them.
    pub(crate) brief: bool,
    /// A request that some run answered when it had been answered otherwise.
    pub contradicted: Option<String>,
    /// Requests after which a long run was too large to go on.
    pub(crate) too_large: BTreeSet<String>,
    /// A search here stops after so many moves, a macro-step that an engine has to run counting as [`STEP`].
    pub patience: usize,
    checked: FxHashMap<Vec<u32>, Option<usize>>,
    /// By property, the atoms that a row has fitted in these states.
    pub(crate) matched: Vec<u64>,
    violations: Vec<Violation>,
}

/// A message: sender and receiver by node number (clients come after the nodes), and the fact.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub(crate) struct Message {
    pub from: u32,
    pub to: u32,
    pub fact: u32,
}

impl World {
    /// A world in which nothing has happened. An error says what of the program or the calls does not fit.
    pub fn new(system: System, scope: Scope) -> Result<World, String> {
        if let Some(what) = system.unsupported() {
            return Err(format!("the model checker does not support {what}"));
        }
        sizes::have_timers(&[&system.protocol], &scope.limits)?;
        let layout = system.layout.clone();
        let seats: Vec<Seat> = (0..layout.nodes()).map_while(|i| layout.seat(NodeIndex(i))).collect();
        let (facts, locals) = (Facts::new(&system), Locals::new(&system, &seats));
        let fates = system.fates(&seats);
        let mut world = World {
            attempts: system.attempts(),
            system,
            scope: Scope::default(),
            seats,
            facts,
            messages: Interner::default(),
            answers: Interner::default(),
            locals,
            histories: Histories::new(0),
            offsets: Vec::new(),
            calls: Vec::new(),
            fates,
            frail: Vec::new(),
            brief: false,
            contradicted: None,
            too_large: BTreeSet::new(),
            patience: usize::MAX,
            checked: FxHashMap::default(),
            matched: Vec::new(),
            violations: Vec::new(),
        };
        world.again(scope)?;
        Ok(world)
    }

    /// Begins anew with another scope. What is known of single nodes' steps stays known, which spares most of the work of a
    /// search that is like an earlier one. An error says what of the calls does not fit.
    pub fn again(&mut self, scope: Scope) -> Result<(), String> {
        let (mut calls, mut offsets, mut total) = (Vec::new(), Vec::new(), 0);
        for (client, script) in scope.clients.iter().enumerate() {
            offsets.push(total);
            total += script.len();
            let call = |(op, call): (usize, &Call)| Ask::new(&self.system, client, op, call, &mut self.facts);
            calls.push(script.iter().enumerate().map(call).collect::<Result<Vec<_>, String>>()?);
        }
        // The order of requests, and the responses that a crash loses, are sets of 64 bits. One client needs neither without a crash.
        if total > 64 && (scope.clients.len() > 1 || scope.crashes > 0) {
            return Err(
                "with several clients or a crash, the model checker supports at most 64 requests".into()
            );
        }
        if (scope.crashes > 0, scope.seeds) != (self.scope.crashes > 0, self.scope.seeds) {
            self.locals.forget_steps();
        }
        let whole =
            |role: u16| &self.system.protocol.role(self.system.protocol.family(RoleId(role.into()))).name;
        self.frail = self
            .seats
            .iter()
            .map(|s| scope.frail.as_ref().is_none_or(|name| name == whole(s.role)))
            .collect();
        self.histories = Histories::new(total);
        (self.scope, self.calls, self.offsets, self.contradicted) = (scope, calls, offsets, None);
        Ok(())
    }

    /// How many groups of an instance's nodes there are that crash apart; of the instance that has most.
    pub(crate) fn apart(&self) -> usize {
        let whole = |node: usize| {
            let seat = self.seats[node];
            (self.system.protocol.family(RoleId(seat.role.into())), seat.instance)
        };
        let first = |node: &usize| self.fates[*node][0] == *node;
        let groups = || (0..self.seats.len()).filter(first).map(whole);
        groups().map(|one| groups().filter(|other| *other == one).count()).max().unwrap_or(1)
    }

    /// How often an engine ran a macro-step, and how many different states of nodes there are.
    pub fn effort(&self) -> (usize, usize) {
        (self.locals.runs, self.locals.len())
    }

    /// How many rows all those states have together. A row takes some hundred bytes.
    pub(crate) fn kept(&self) -> usize {
        self.locals.kept
    }

    /// The operation that an attempt of a client is for: one less than the number of its `Req`.
    pub(crate) fn op_of(&self, attempt: u32) -> u32 {
        attempt / self.attempts
    }

    /// A client's peer number: clients come after the nodes.
    pub(crate) fn client(&self, client: usize) -> u32 {
        (self.seats.len() + client) as u32
    }

    /// The first `never` that a state violates. Looked at once for each combination of rows that properties
    /// read.
    pub fn violation(&mut self, state: &State, properties: &Properties) -> Option<Violation> {
        if properties.is_empty() {
            return None;
        }
        let (locals, facts) = (&mut self.locals, &self.facts);
        let key: Vec<u32> = state.locals.iter().map(|l| locals.view(*l, facts, properties)).collect();
        if let Some(known) = self.checked.get(&key) {
            return known.map(|i| self.violations[i].clone());
        }
        let rows: Vec<_> = state.locals.iter().map(|l| self.locals.resting(*l, &self.facts)).collect();
        let states: Vec<NodeState<'_>> =
            self.seats.iter().zip(&rows).map(|(seat, rows)| NodeState { seat: *seat, rows }).collect();
        properties.note_matches(&states, &mut self.matched);
        let found = properties.check(&states).into_iter().next();
        let place = found.clone().map(|v| {
            self.violations.push(v);
            self.violations.len() - 1
        });
        self.checked.insert(key, place);
        found
    }

    /// Whether a property's body holds in a state, whatever its kind.
    pub fn holds(&self, state: &State, properties: &Properties, property: usize) -> bool {
        let rows: Vec<_> = state.locals.iter().map(|l| self.locals.resting(*l, &self.facts)).collect();
        let states: Vec<NodeState<'_>> =
            self.seats.iter().zip(&rows).map(|(seat, rows)| NodeState { seat: *seat, rows }).collect();
        properties.holds(property, &states).is_some()
    }
}
