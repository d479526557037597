//! The model that the model checker and the equivalence check explore. Nodes hold facts instead of bytes.
//!
//! The model works with any [`Engine`]. A run is a sequence of *moves* from an initial state: a node processes some of
//! its inputs, a node crashes, or a client times out. Within a [`Scope`], the model has all behaviours that
//! `docs/language.md` permits:
//!
//! - **Network.** A multiset of messages in flight. Any of them may arrive next, and several may arrive in one tick
//!   ([`Scope::together`]). A message that is never delivered is merely slow. A crash puts all messages in flight to
//!   and from the node *at risk*: they may or may not arrive. A run is complete only if all messages that are not at
//!   risk have arrived. So message loss needs no move of its own.
//! - **Copies.** A message with *n* derivations in a tick is in flight up to *n* times ([`Scope::copies`]), and all
//!   copies but one are at risk. Equal messages received in one tick merge into one fact, as if a copy were lost.
//! - **A macro-step** is one move: deferred ticks follow immediately, unless the node crashes between two of them.
//! - **Parts that share fate** crash together and restart behind a barrier, so earlier messages between them are lost.
//! - **Crashes** restart the node immediately. A node that stays down is equivalent to a slow node that crashes later.
//! - **Durability.** A tick's outputs are sent when it ends. A real crash may also roll back ticks that have released
//!   no output. That is equivalent to a run in which the node crashed before those ticks, and their inputs were lost.
//! - **Timers.** Any subset of the pending rows may fire at any time, regardless of the clock. While anything else is
//!   in flight, firings are bounded ([`Scope::timers`]). Once nothing else can happen, rows fire freely.
//! - **The clock** is shared by all nodes. It advances only by [`Scope::pause`], once between a response and that
//!   client's next request. So clients can observe that time has passed, and the move can be aligned with the same move
//!   in another protocol's run.
//! - **Clients** send one request at a time. A request begins when a node receives it, and ends when a node responds.
//!   Other runs differ only in that requests begin earlier and end later, so their histories are implied
//!   ([`crate::equivalence`]). A client whose node crashed may time out, with an unknown outcome, or retry with the
//!   same `Req` if the request is declared `resend`. A waiting client may also retry while nothing is in flight
//!   ([`Scope::repeats`]), just as timers fire then. A request may contain parts of earlier responses ([`response_part`](crate::workload::response_part)), which
//!   are filled in when it is sent.
//! - **External functions** complete each call at any later tick, with one of several results or a failure
//!   (`external.rs`). A crash of the calling node loses the result.
//! - **Limits.** A program that counts its timer firings has infinitely many states. [`Scope::limits`] bounds how many
//!   rows of a timer fire in a run, and [`Scope::limits_after_crash`] how many fire after a crash. Like the number of crashes, these
//!   bounds define the scope.
//! - **Ids** are generated from a tick's inputs, not from a counter, so that different interleavings can reach the same
//!   state.
//!
//! Node states are interned, and a node's transition for a given state and input is computed once ([`local`]). A search
//! over millions of global states therefore runs each engine only some thousands of times.
//!
//! Streams are first expanded into plain rules, as in compilation. `logged` messages survive crashes.
//!
//! Not modelled: the behaviours that [`System::unmodelled`] lists, clock skew, and duplicated or corrupted frames. The
//! session layer filters out such frames, and the simulator tests that.
//!
//! [`Engine`]: crate::engine::Engine

mod ask;
mod copies;
pub(crate) mod coverage;
mod describe;
mod error;
mod external;
pub mod flow;
pub mod history;
pub(crate) mod intern;
pub mod local;
pub mod moves;
pub mod retries;
pub(crate) mod sizes;
pub mod state;
pub mod system;
mod trace;

pub use error::SetupError;
pub(crate) use external::is_effect;
pub use history::{History, Operation, Response};
pub use moves::{Move, Moved};
pub use state::State;
pub use system::{Scope, System};

use crate::property::{NodeState, Properties, Violation};
use crate::workload::Call;
use anabranch_core::node::{NodeIndex, NodePosition};
use anabranch_lang::ir::RoleId;
use ask::Ask;
use history::Histories;
use intern::{Facts, Interner};
use local::Locals;
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;

/// The cost of running a macro-step on an engine, in units of moves whose result is cached.
pub(crate) const STEP: usize = 50;

/// A system with its clients, and the caches that all states of a search share.
pub struct World {
    /// The protocol and its layout.
    pub system: System,
    /// The clients, faults and bounds of the search.
    pub scope: Scope,
    /// The nodes, by dense index.
    pub positions: Vec<NodePosition>,
    pub(crate) facts: Facts,
    pub(crate) messages: Interner<Message>,
    pub(crate) answers: Interner<Response>,
    pub(crate) locals: Locals,
    pub(crate) histories: Histories,
    /// The index of each client's first operation in a history.
    pub(crate) offsets: Vec<usize>,
    /// See [`System::attempts`].
    attempts: u32,
    /// The requests of each client.
    pub(crate) calls: Vec<Vec<Ask>>,
    /// For each node, the nodes that crash together with it.
    pub(crate) fates: Vec<Vec<usize>>,
    /// For each node, whether it may crash.
    crashable: Vec<bool>,
    /// If set, moves omit the variants of a tick (response orders, crashes within a macro-step), so that listing moves
    /// runs no engine.
    pub(crate) brief: bool,
    /// The name of a request that got two different responses in some run.
    pub ambiguous_request: Option<String>,
    /// Requests after which a long run was too large to continue.
    pub(crate) too_large: BTreeSet<String>,
    /// The cost limit of a search, in moves. A macro-step that an engine has to run counts as [`STEP`].
    pub(crate) cost_limit: usize,
    checked: FxHashMap<Vec<u32>, Option<usize>>,
    /// For each property, a bit set of the atoms that have matched a row in the checked states.
    pub(crate) matched: Vec<u64>,
    violations: Vec<Violation>,
}

/// A message: the indexes of its sender and receiver (clients come after the nodes), and its fact.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub(crate) struct Message {
    pub from: u32,
    pub to: u32,
    pub fact: u32,
}

impl World {
    /// Creates a world with empty caches. Fails if the program is unsupported, or the scope does not fit it.
    pub fn new(system: System, scope: Scope) -> Result<World, SetupError> {
        if let Some(what) = system.unsupported() {
            return Err(SetupError::Unsupported(format!("the model checker does not support {what}")));
        }
        sizes::have_timers(&[&system.protocol], &scope.limits)?;
        let layout = system.layout.clone();
        let positions: Vec<NodePosition> =
            (0..layout.nodes()).map_while(|i| layout.position(NodeIndex(i))).collect();
        let (facts, locals) = (Facts::new(&system), Locals::new(&system, &positions));
        let fates = system.fates(&positions);
        let mut world = World {
            attempts: system.attempts(),
            system,
            scope: Scope::default(),
            positions,
            facts,
            messages: Interner::default(),
            answers: Interner::default(),
            locals,
            histories: Histories::new(0),
            offsets: Vec::new(),
            calls: Vec::new(),
            fates,
            crashable: Vec::new(),
            brief: false,
            ambiguous_request: None,
            too_large: BTreeSet::new(),
            cost_limit: usize::MAX,
            checked: FxHashMap::default(),
            matched: Vec::new(),
            violations: Vec::new(),
        };
        world.again(scope)?;
        Ok(world)
    }

    /// Switches to another scope. The cached transitions of single nodes are kept, which saves most of the work of a
    /// similar search. Fails if the scope's requests do not fit the program.
    pub fn again(&mut self, scope: Scope) -> Result<(), SetupError> {
        let (mut calls, mut offsets, mut total) = (Vec::new(), Vec::new(), 0);
        for (client, script) in scope.clients.iter().enumerate() {
            offsets.push(total);
            total += script.len();
            let call = |(op, call): (usize, &Call)| Ask::new(&self.system, client, op, call, &mut self.facts);
            calls.push(script.iter().enumerate().map(call).collect::<Result<Vec<_>, _>>()?);
        }
        // The order of requests and the responses that a crash loses are 64-bit sets. A single client without crashes
        // needs neither.
        if total > 64 && (scope.clients.len() > 1 || scope.crashes > 0) {
            return Err(SetupError::Scope(
                "with several clients or a crash, the model checker supports at most 64 requests".into(),
            ));
        }
        if (scope.crashes > 0, scope.seeds) != (self.scope.crashes > 0, self.scope.seeds) {
            self.locals.forget_steps();
        }
        let whole =
            |role: u16| &self.system.protocol.role(self.system.protocol.family(RoleId(role.into()))).name;
        self.crashable = self
            .positions
            .iter()
            .map(|s| scope.crashing_role.as_ref().is_none_or(|name| name == whole(s.role)))
            .collect();
        self.histories = Histories::new(total);
        (self.scope, self.calls, self.offsets, self.ambiguous_request) = (scope, calls, offsets, None);
        Ok(())
    }

    /// The largest number of groups of nodes that crash independently within one instance.
    pub(crate) fn apart(&self) -> usize {
        let whole = |node: usize| {
            let position = self.positions[node];
            (self.system.protocol.family(RoleId(position.role.into())), position.instance)
        };
        let first = |node: &usize| self.fates[*node][0] == *node;
        let groups = || (0..self.positions.len()).filter(first).map(whole);
        groups().map(|one| groups().filter(|other| *other == one).count()).max().unwrap_or(1)
    }

    /// The number of macro-steps that engines have run, and the number of distinct node states.
    pub fn effort(&self) -> (usize, usize) {
        (self.locals.runs, self.locals.len())
    }

    /// The total number of rows in all cached node states. A row takes a few hundred bytes.
    pub(crate) fn kept(&self) -> usize {
        self.locals.kept
    }

    /// The operation that a client's attempt belongs to. `attempt` is the number of its `Req` minus one.
    pub(crate) fn op_of(&self, attempt: u32) -> u32 {
        attempt / self.attempts
    }

    /// A client's peer number: clients come after the nodes.
    pub(crate) fn client(&self, client: usize) -> u32 {
        (self.positions.len() + client) as u32
    }

    /// The first `never` that a state violates. The result is cached for each combination of the rows that properties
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
        let states: Vec<NodeState<'_>> = self
            .positions
            .iter()
            .zip(&rows)
            .map(|(position, rows)| NodeState { position: *position, rows })
            .collect();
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
        let states: Vec<NodeState<'_>> = self
            .positions
            .iter()
            .zip(&rows)
            .map(|(position, rows)| NodeState { position: *position, rows })
            .collect();
        properties.holds(property, &states).is_some()
    }
}
