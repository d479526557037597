//! Rolling a node back when records that it depends on are lost, and compacting the journal that makes this possible.
//!
//! Until a node learns of a loss, its state may be one that no run of the program reaches: it holds the lost facts
//! beside those that replaced them, which came through a third node, a client, or a node that does not speculate. So a
//! broken rule or a panic counts as the program's fault only in a state that is certain.

use super::Speculation;
use super::journal::{State, Taken};
use crate::host::{Environment, Exit, Host, HostObserver, Limits};
use crate::link::points::{Point, Points, Verdict};
use crate::node::{Broken, TickArgs};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Copying the state is cheap while it takes one part in this many of the node's time.
const COPY_SHARE: u32 = 200;

impl<O: Environment> Host<O> {
    /// Whether the state may be rolled back in this incarnation: by a peer's crash, or because this node is fenced.
    fn may_roll_back(&self) -> bool {
        self.speculation.as_ref().is_some_and(|speculation| {
            let unacknowledged = self.durability.changed() > self.durability.durable();
            !speculation.on.is_empty() || speculation.fencing.other().is_some() && unacknowledged
        })
    }

    /// Runs a tick. In a state that may be rolled back, a panic in a user's function counts as a broken rule.
    pub(in crate::host) fn tick(&mut self, args: &TickArgs) -> Result<(), Broken> {
        let may_roll_back = self.may_roll_back();
        let mut tick = || self.node.tick(args, &mut self.out);
        if !may_roll_back {
            return tick();
        }
        // The state that a panic leaves is not used: the node is rebuilt from the journal.
        catch_unwind(AssertUnwindSafe(tick)).unwrap_or_else(|panic| {
            let reason =
                panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
            Err(Broken {
                message: format!("a function panicked: {}", reason.unwrap_or("it did not say why")),
            })
        })
    }

    /// Handles a broken rule. If the state may be rolled back, the round is undone and the node waits for the verdict.
    #[cold]
    pub(in crate::host) fn suspect(&mut self, broken: Broken) -> Result<(), Exit<O::Error>> {
        let may_roll_back = self.may_roll_back();
        let Some(mut speculation) = self.speculation.take_if(|_| may_roll_back) else {
            return Err(broken.into());
        };
        tracing::warn!(
            node = %self.config.name(),
            "the program broke its own rules, perhaps because another node lost changes that this node \
             depends on: waiting to learn whether to roll back"
        );
        self.close_frames();
        self.out = speculation.journal.outbox();
        self.durability.discard_round();
        self.tracer.take_spans();
        let (on, own) =
            (speculation.on.clone(), speculation.fencing.other().map_or(0, |_| self.durability.changed()));
        let cut = speculation.journal.last_round();
        let result = self.roll_back(&mut speculation, cut);
        speculation.wait_for(own, &on, &mut self.net);
        speculation.broken = Some((broken, on, own));
        self.speculation = Some(speculation);
        result.map(drop)
    }

    /// Acts on what was learned of WALs, between reading the input and processing it.
    #[inline(never)]
    pub(in crate::host) fn handle_losses<L: HostObserver>(
        &mut self,
        observer: &mut L,
    ) -> Result<(), Exit<O::Error>> {
        let Some(mut speculation) = self.speculation.take() else { return Ok(()) };
        let result = self.apply_verdicts(&mut speculation, observer);
        self.speculation = Some(speculation);
        result
    }

    fn apply_verdicts<L: HostObserver>(
        &mut self,
        speculation: &mut Speculation,
        observer: &mut L,
    ) -> Result<(), Exit<O::Error>> {
        if let Some(record) = speculation.fencing.ends_at {
            return Err(Exit::Fenced { record });
        }
        let doubt = std::mem::take(&mut speculation.doubt);
        let is_lost = |point: &Point| speculation.verdict(point) == Verdict::Lost;
        if doubt && let Some(cut) = speculation.journal.first_lost(is_lost) {
            let peer = speculation.on.iter().find(|point| is_lost(point));
            tracing::warn!(
                node = %self.config.name(), peer = peer.and_then(|point| self.config.names.get(point.node as usize)),
                "another node lost changes that this node's state depends on: rolling back to the state before them"
            );
            self.counters.undone += 1;
            observer.undone(self.roll_back(speculation, cut)?);
        }
        // A broken rule is a fault if its state has become certain. If that state is rolled back, so is the fault.
        let Some((broken, on, own)) = speculation.broken.take() else { return Ok(()) };
        if speculation.certain(&on) && own <= self.durability.durable() {
            return Err(broken.into());
        }
        if !on.iter().any(|point| speculation.verdict(point) == Verdict::Lost) {
            speculation.broken = Some((broken, on, own));
            return Ok(());
        }
        // What arrived meanwhile gets a macro-step of its own, because the inbox may hold `start`.
        let cut = speculation.journal.last_round();
        self.roll_back(speculation, cut).map(drop)
    }

    /// Restores the state after `cut` entries of the journal, and keeps the later inputs for [`Host::redeliver`].
    /// Returns the last record that is kept.
    #[cold]
    fn roll_back(&mut self, speculation: &mut Speculation, cut: usize) -> Result<u64, Exit<O::Error>> {
        let began = self.outside.clock();
        let mut state = speculation.journal.state(cut).map_err(|_| Exit::Differs)?;
        let since = speculation.journal.clock_ms(cut).unwrap_or(self.clock.wall_ms());
        self.durability.withdraw_after(state.round, &mut self.net);
        let is_later = |early: &&mut Option<(u64, Points)>| early.as_ref().is_some_and(|e| e.0 > state.round);
        speculation.early.values_mut().filter(is_later).for_each(|early| *early = None);
        let kept = state.record;
        speculation.on = std::mem::take(&mut state.on);
        speculation.prune();
        self.counters.undone_records += self.durability.roll_back(kept, speculation, &mut self.outside);
        state.record = self.durability.appended();
        speculation.journal.cut(cut, &mut state, self.node.ids_generated());
        (self.node, self.steps.own, self.steps.own_count) = (state.node, state.own, state.own_count);
        self.steps.inputs = 0;
        // A traced input is redelivered together with others.
        self.tracer.take_pending();
        self.counters.undone_ms += self.clock.wall_ms().saturating_sub(since);
        self.counters.undoing_us += self.outside.clock().saturating_sub(began).as_micros() as u64;
        Ok(kept)
    }

    /// Processes the inputs of the macro-steps that were rolled back, except those that depend on lost records.
    #[cold]
    pub(in crate::host) fn redeliver<L: HostObserver>(
        &mut self,
        now_ms: u64,
        observer: &mut L,
    ) -> Result<(), Exit<O::Error>> {
        let Some(speculation) = &mut self.speculation else { return Ok(()) };
        let mut retaken = std::mem::take(&mut speculation.journal.retaken);
        for step in &mut retaken {
            step.retain_mut(|(_, on)| {
                on.retain(|point| speculation.verdict(point) != Verdict::Certain);
                on.iter().all(|point| speculation.verdict(point) == Verdict::Open)
            });
            // A round is one record, and is rolled back whole. So its first macro-step depends on the last one's
            // inputs.
            step.iter().for_each(|(_, on)| speculation.on.unite(on));
        }
        // Each step stays in the journal until its turn, since an earlier tick may break a rule.
        speculation.journal.retaken = retaken;
        // The inbox may hold `start`, which comes first.
        self.macro_steps(now_ms, observer)?;
        while let Some(step) = self.speculation.as_mut().and_then(|s| s.journal.retaken.pop_front()) {
            for (taken, on) in step {
                let delivered = match taken {
                    Taken::Messages(messages) => self.deliver(&messages, on).map(drop),
                    Taken::Request(tag, req, args) => self.deliver_request(tag, req, &args, &on),
                };
                delivered.expect("the input was decoded before");
            }
            self.macro_steps(now_ms, observer)?;
        }
        Ok(())
    }

    /// Moves the journal's base forward, to a state that can no longer be rolled back. Snapshots are of that state.
    pub(in crate::host) fn compact_journal(&mut self) {
        let (is_full, is_suspended) = (self.is_full(), self.is_suspended());
        let Some(speculation) = &mut self.speculation else { return };
        if is_full {
            // Requests are waiting for the journal to shrink.
            speculation.wait_for_state(self.durability.appended(), &mut self.net);
        }
        let wants_snapshot = self.outside.wants_snapshot(self.node.incoming_snapshot_bytes());
        // With `queue_bytes` in the journal the node takes no more input.
        let Limits { snapshot_bytes, queue_bytes, .. } = self.config.limits;
        if let Some(next) = speculation.journal.next() {
            let (record, durable) = (next.record, self.durability.durable());
            if record > durable || !speculation.certain(&next.on) || self.durability.holds_events(record) {
                return;
            }
            if wants_snapshot && !speculation.keeps_ends_after(record, durable) {
                return;
            }
            if let Some(base) = speculation.journal.advance()
                && wants_snapshot
            {
                self.outside.snapshot(&*base.node, base.record);
                self.counters.snapshots += 1;
            }
        } else if !is_suspended
            && (wants_snapshot
                || speculation.has_grown(self.clock.now())
                || speculation.journal.len() as u64 > snapshot_bytes.min(queue_bytes as u64 / 4))
        {
            let (began, node) = (self.outside.clock(), self.node.fork());
            speculation.copy_at = self.clock.now() + COPY_SHARE * self.outside.clock().saturating_sub(began);
            speculation.journal.propose(State {
                node,
                own: self.steps.own.clone(),
                own_count: self.steps.own_count,
                record: self.durability.appended(),
                round: self.counters.rounds,
                on: speculation.on.clone(),
            });
        }
    }
}
