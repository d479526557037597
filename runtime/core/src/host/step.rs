//! The second step of a round: running macro-steps on the node's inbox.

use super::shard::SPARE_BATCHES;
use super::{Environment, Exit, Host, HostObserver, Input, Span, Throttle, WARN_EVERY};
use crate::id::Req;
use crate::link::frame::Cause;
use crate::link::points::Points;
use crate::node::{Broken, TickArgs};
use crate::wire::{Reader, WireError};

/// The macro-steps on a node's messages to itself, after which the network is read again.
const SELF_STEPS: u32 = 16;

/// What is carried from one macro-step to the next.
pub(super) struct Steps {
    /// The node's undelivered messages to itself, and their number.
    pub own: Vec<u8>,
    pub(crate) own_count: u64,
    /// The number of inputs in the node's inbox.
    pub inputs: u64,
    /// The header of the macro-step's frames to receivers that speculate: its cause and its dependencies.
    pub head: Vec<u8>,
    seed: u64,
    /// The first tick runs without input, because a recovered node may have something to send.
    is_first: bool,
    arithmetic_warning: Throttle,
}

impl Steps {
    pub fn new(seed: u64) -> Steps {
        let arithmetic_warning = Throttle::default();
        Steps {
            own: Vec::new(),
            own_count: 0,
            inputs: 0,
            head: Vec::new(),
            seed,
            is_first: true,
            arithmetic_warning,
        }
    }

    /// Whether a macro-step is due even if the inbox is empty.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        self.is_first || !self.own.is_empty()
    }
}

impl<O: Environment> Host<O> {
    /// Puts messages into the node's inbox that did not come by a connection, and returns their number. They may have
    /// been sent at any earlier time.
    pub fn hand(&mut self, messages: &[u8]) -> Result<u32, WireError> {
        self.deliver(messages, Points::default())
    }

    /// Puts a request into the node's inbox that did not come by a connection.
    pub fn ask(&mut self, tag: u16, req: Req, args: &[u8]) -> Result<(), WireError> {
        self.deliver_request(tag, req, args, &Points::default())
    }

    /// Puts the result of a [call](Environment::call) into the node's inbox, unless the call was rolled back. Returns
    /// whether it did.
    pub fn answered(&mut self, call: u64, answer: &[u8]) -> Result<bool, WireError> {
        match self.speculation.as_mut().map_or(Some(Points::default()), |s| s.call_returned(call)) {
            Some(on) => self.deliver(answer, on).map(|_| true),
            None => Ok(false),
        }
    }

    pub(super) fn deliver(&mut self, messages: &[u8], on: Points) -> Result<u32, WireError> {
        let count = self.node.deliver(&mut Reader::new(messages))?;
        self.steps.inputs += u64::from(count);
        if let Some(speculation) = &mut self.speculation {
            speculation.took_messages(messages, on);
        }
        Ok(count)
    }

    pub(super) fn deliver_request(
        &mut self,
        tag: u16,
        req: Req,
        args: &[u8],
        on: &Points,
    ) -> Result<(), WireError> {
        self.node.request(tag, req, &mut Reader::new(args))?;
        self.steps.inputs += 1;
        if let Some(speculation) = &mut self.speculation {
            speculation.took_request(tag, req, args, on);
        }
        Ok(())
    }

    /// Runs a macro-step on the inputs that have arrived and the timers that are due.
    pub(super) fn step<L: HostObserver>(
        &mut self,
        now_ms: u64,
        observer: &mut L,
    ) -> Result<(), Exit<O::Error>> {
        if self.speculation.is_some() {
            self.handle_losses(observer)?;
        }
        if self.is_suspended() {
            return Ok(());
        }
        match self.work(now_ms, observer) {
            Err(Exit::Broken(broken)) => self.suspect(broken),
            other => other,
        }
    }

    /// Whether timers must not fire. A leader that is shutting down would keep others from taking over with its
    /// heartbeats, and a full journal would grow for as long as another node is down.
    pub(super) fn holds_timers(&self) -> bool {
        self.shutdown.is_some() || self.backpressure.is_behind() && self.is_full()
    }

    fn work<L: HostObserver>(&mut self, now_ms: u64, observer: &mut L) -> Result<(), Exit<O::Error>> {
        // Before timers fire, since those inputs may have cancelled them in time.
        if self.speculation.as_ref().is_some_and(|speculation| !speculation.journal.retaken.is_empty()) {
            self.redeliver(now_ms, observer)?;
        }
        if let Some(traced) = self.tracer.take_pending() {
            return self.traced_step(traced, now_ms, observer);
        }
        let mut rows = Vec::new();
        let fired =
            if self.holds_timers() { 0 } else { observer.fire(&mut *self.node, now_ms, &mut rows) as u64 };
        if let (1.., Some(speculation)) = (fired, &mut self.speculation) {
            speculation.journal.fired(now_ms, rows);
        }
        self.counters.timers_fired += fired;
        self.steps.inputs += fired;
        self.macro_steps(now_ms, observer)?;
        if self.watched.any_gone() {
            self.deliver_gone(observer);
            self.macro_steps(now_ms, observer)?;
        }
        Ok(())
    }

    /// Runs a macro-step on the inbox, and further ones on the node's messages to itself.
    pub(super) fn macro_steps<L: HostObserver>(
        &mut self,
        now_ms: u64,
        observer: &mut L,
    ) -> Result<(), Exit<O::Error>> {
        self.out.shared = (!L::READS_BATCHES).then(Vec::new);
        self.out.discards_events = !L::READS_BATCHES && !self.outside.has_subscriber();
        self.steps.head.clear();
        if let Some(cause) = self.tracer.cause() {
            self.steps.head.extend(cause.bytes());
        }
        if let Some(speculation) = &mut self.speculation {
            speculation.push_head(&mut self.steps.head);
        }
        for _ in 0..SELF_STEPS {
            if !self.steps.own.is_empty() {
                let messages = observer.messages(self.config.me, &self.steps.own);
                let count = self.node.deliver(&mut Reader::new(&messages));
                observer.taken(self.config.me, count.expect("a node understands its own messages"));
                self.steps.inputs += std::mem::take(&mut self.steps.own_count);
                self.steps.own.clear();
                if let Some(speculation) = &mut self.speculation {
                    speculation.journal.own();
                }
            }
            if !self.node.has_input() && !std::mem::take(&mut self.steps.is_first) {
                return Ok(());
            }
            self.counters.batch(std::mem::take(&mut self.steps.inputs));
            self.counters.steps += 1;
            if self.out.batches.is_empty() {
                self.take_batches();
            }
            self.ticks(now_ms, observer)?;
            if !self.config.shard.is_only() {
                SPARE_BATCHES.set(std::mem::take(&mut self.out.batches));
            }
            observer.stepped(&*self.node);
            if self.steps.own.is_empty() || self.has_long_responses() {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Gives the outbox an empty batch for each node.
    #[cold]
    fn take_batches(&mut self) {
        if !self.config.shard.is_only() {
            self.out.batches = SPARE_BATCHES.take();
        }
        self.out.batches.resize_with(self.config.names.len(), Default::default);
    }

    /// Runs the ticks of one macro-step.
    #[inline(always)]
    fn ticks<L: HostObserver>(&mut self, now_ms: u64, observer: &mut L) -> Result<(), Broken> {
        let mut ticks = 0;
        loop {
            self.steps.seed = observer.seed().unwrap_or(self.steps.seed.wrapping_add(0x9e37_79b9_7f4a_7c15));
            let args = TickArgs { now_ms, seed: self.steps.seed };
            observer.before(&*self.node);
            let result = self.tick(&args);
            observer.after(&args, &result, &mut self.out, &*self.node);
            result?;
            if let Some(speculation) = &mut self.speculation {
                speculation.journal.tick(args, &self.out);
            }
            ticks += 1;
            self.counters.ticks += 1;
            if let Some((count, rule)) = self.out.lost.take() {
                self.arithmetic_failed(count, rule);
            }
            self.durability.check_room(&self.out, &self.outside)?;
            self.collect();
            if !self.node.deferred() {
                return Ok(());
            }
            if ticks == self.config.endless {
                let message = format!(
                    "a macro-step of {} did not end within {ticks} ticks: a rule keeps deferring to the next tick (`<+` fed by its own effect)",
                    self.config.name()
                );
                return Err(Broken { message });
            }
        }
    }

    #[cold]
    fn traced_step<L: HostObserver>(
        &mut self,
        (parent, input): (Cause, Input),
        now_ms: u64,
        observer: &mut L,
    ) -> Result<(), Exit<O::Error>> {
        let cause = self.tracer.begin(parent, self.config.boot, self.counters.steps);
        self.node.fired();
        let (began, replies) = (self.outside.clock(), self.counters.replies_out);
        let result = self.macro_steps(now_ms, observer);
        let (rules, answers) = (self.node.fired(), self.counters.replies_out - replies);
        self.tracer.end(Span {
            cause,
            parent: parent.span,
            input,
            rules,
            answers,
            began,
            worked: self.outside.clock(),
        });
        result
    }

    /// Puts the events `gone` into the node's inbox. The node has processed all earlier input.
    #[cold]
    fn deliver_gone<L: HostObserver>(&mut self, observer: &mut L) {
        for (message, on) in self.watched.take_gone() {
            let on = match &self.speculation {
                Some(speculation) => speculation.dependencies(self.config.me, 0, (0, on)),
                None => Some(on),
            };
            let Some(on) = on else { continue };
            observer.gone(&message);
            self.deliver(&message, on).expect("the message holds what the node has decoded as a request");
        }
    }

    /// Whether the round has so much for some client that it should be written before more is derived.
    fn has_long_responses(&self) -> bool {
        self.net.clients.dirty().any(|(_, client)| client.stream.queued() > self.config.limits.pressure_bytes)
    }

    /// Counts matches with an arithmetic error. Warns at once for a new rule, and then periodically.
    #[cold]
    fn arithmetic_failed(&mut self, count: u64, rule: &str) {
        self.counters.no_value += count;
        if self.counters.no_value_rule != rule {
            (self.counters.no_value_rule, self.steps.arithmetic_warning) =
                (rule.to_owned(), Throttle::default());
        }
        if self.steps.arithmetic_warning.allows(self.clock.now(), WARN_EVERY) {
            tracing::warn!(
                node = %self.config.name(), %rule, so_far = self.counters.no_value,
                "arithmetic error (overflow or division by zero): the rule derived nothing for that match"
            );
        }
    }
}
