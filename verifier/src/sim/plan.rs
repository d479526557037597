//! Plans: everything that determines a run, as data.
//!
//! A [`Plan`] lists the requests and faults, and has the seed for all other choices: delays, tick boundaries, and which
//! due timers fire. Each node incarnation and each direction of a link has its own RNG, so removing a request or a
//! fault changes little elsewhere. Shrinking depends on that.

use super::faults::{Fault, FaultKind, Faults, Point};
use super::pace::{Pace, Span};
use super::workload::Workload;
use crate::random::Rng;
use crate::workload::After;
use anabranch_core::host::Breach;
use anabranch_core::node::{Layout, Protocol};
use anabranch_core::sessions::REMEMBERED_FOR;
use anabranch_core::value::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The size, length and faults of a campaign's runs.
#[derive(Clone, Debug)]
pub struct Shape {
    /// Clients, each with one request open at a time.
    pub clients: u32,
    /// Requests of all clients together.
    pub requests: u32,
    /// The virtual time over which requests and faults are spread, unless the protocol's timers need longer.
    pub span_us: u64,
    /// The time after the faults for clients to finish and for `eventually` properties to hold.
    pub settle_us: u64,
    /// The clients' timeout. It is extended if the protocol's timers take longer.
    pub timeout_us: u64,
    /// The kinds of faults.
    pub faults: Faults,
    /// Whether nodes speculate ([`Vary::speculates`]). `ANABRANCH_SPECULATIVE=1` makes this the default, so that all
    /// tests can run in that mode.
    pub speculates: bool,
    /// A deployment's values of [`Vary::committing`] and [`Vary::cuts_off`], for half of the runs. The other runs use
    /// random values.
    pub deployed: Option<(u64, bool)>,
    /// The value of [`Plan::workers`].
    pub workers: u32,
    /// Whether clients retry until they know the outcome ([`Vary::insists`]).
    pub insists: bool,
    /// Whether half of the runs duplicate messages ([`Vary::repeats`]). Nodes must then report all rows at each tick.
    pub repeats: bool,
    /// Bugs to inject into the runtime, for tests of the verifier itself.
    pub runtime: Runtime,
}

impl Default for Shape {
    fn default() -> Shape {
        Shape {
            clients: 8,
            requests: 60,
            span_us: 1_500_000,
            settle_us: 60_000_000,
            timeout_us: 10_000_000,
            faults: Faults::all(),
            speculates: std::env::var_os("ANABRANCH_SPECULATIVE").is_some_and(|set| set == "1"),
            deployed: None,
            workers: 0,
            insists: false,
            repeats: true,
            runtime: Runtime::default(),
        }
    }
}

/// Bugs to inject into the runtime. Each breaks the durability or network guarantees, and the verifier must detect it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Runtime {
    /// Messages and replies are sent before their WAL record is durable.
    pub releases_early: bool,
    /// Some frames are delivered twice.
    pub takes_twice: bool,
    /// A restarted node lacks its last durable record.
    pub loses_a_record: bool,
    /// Some requests are delivered twice.
    pub asks_twice: bool,
    /// The rule of speculative durability that nodes break, if any.
    pub breach: Option<Breach>,
    /// Losses are not reported: `replaced()` never fires, and a speculating node claims after a crash that it lost
    /// nothing.
    pub hides_losses: bool,
    /// On workers: records count as durable before the journal's fsync.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reports_journal_early: bool,
    /// On workers: the journal is trimmed without a checkpoint.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub trims_journal_early: bool,
}

/// The variation in a run that is not a fault. Shrinking switches off one field at a time, to simplify counterexamples.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct Vary {
    /// Whether network and disk delays vary. Otherwise they are constant.
    pub delays: bool,
    /// Whether a tick may read only part of the pending input.
    pub batches: bool,
    /// With `batches`, and if not 0: the bound on the requests of a tick. Deployed nodes derive it from their speed.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub requests_per_tick: u64,
    /// Whether a tick may fire only some of the due timers.
    pub timers: bool,
    /// Whether `forget` rules may miss events.
    #[serde(default)]
    pub forgets: bool,
    /// Whether some links are up to 64 times slower than others, for the whole run.
    #[serde(default)]
    pub uneven: bool,
    /// Whether a message with several derivations may arrive once for each. Otherwise it arrives as often as it is
    /// sent.
    #[serde(default)]
    pub repeats: bool,
    /// Whether nodes use speculative durability: messages between nodes are sent before the WAL is durable. Messages
    /// are then neither reordered nor duplicated.
    #[serde(default)]
    pub speculates: bool,
    /// A bit set of the roles that use group commit while the others speculate.
    #[serde(default)]
    pub committing: u64,
    /// Whether speculating nodes are fenced when they fall silent.
    #[serde(default)]
    pub cuts_off: bool,
    /// Whether clients retry until they know a request's outcome.
    #[serde(default)]
    pub insists: bool,
    /// If not 0, clients send only at multiples of this time, and nodes batch the input of each millisecond, so that
    /// requests meet in one tick. If a timer is due soon, most clients send at that time instead.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub beat_us: u64,
    /// The minimum time that the run continues after the last response. Some timers fire only while clients are idle.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub silence_us: u64,
}

fn is_zero(n: &u64) -> bool {
    *n == 0
}

impl Vary {
    /// Nodes run their rounds at multiples of this time.
    pub(super) fn gather_us(self) -> u64 {
        if self.beat_us > 0 { 1000 } else { 1 }
    }

    /// The maximum time that a client delays a request so that it coincides with a timer.
    pub(super) fn wait_for_timer_us(self) -> u64 {
        4 * self.beat_us
    }

    /// Everything varies; nodes do not speculate.
    pub const ALL: Vary = Vary {
        delays: true,
        batches: true,
        requests_per_tick: 0,
        timers: true,
        forgets: true,
        uneven: true,
        repeats: true,
        speculates: false,
        committing: 0,
        cuts_off: false,
        insists: false,
        beat_us: 0,
        silence_us: 0,
    };

    /// Whether the nodes of a role speculate.
    pub(crate) fn role_speculates(&self, role: u16) -> bool {
        self.speculates && self.committing.unbounded_shr(role.into()) & 1 == 0
    }
}

/// Picks the roles that use group commit: none in half of the runs, and never all.
fn committing(roles: usize, rng: &mut Rng) -> u64 {
    let all = (1 << roles.min(63)) - 1;
    if rng.percent(50) { 0 } else { rng.word() % all }
}

/// The time at which all faults have ended.
pub(super) fn calm_us(faults: &[Fault]) -> u64 {
    let held = |fault: &Fault| if let FaultKind::Reorder { by_us, .. } = fault.what { by_us } else { 0 };
    faults.iter().map(|fault| fault.ends_us().saturating_add(held(fault))).max().unwrap_or(0)
}

/// Picks the virtual time over which a run spreads its requests and faults.
///
/// A bug often needs several events within the few milliseconds of one protocol round. Faults spread over seconds
/// rarely coincide there. Faults spread over milliseconds do, but never overlap with timers. Runs therefore use both
/// scales, and one run in four lasts as long as the protocol's timers need.
fn span(shape: &Shape, pace: &Pace, seed: u64) -> Span {
    let mut rng = Rng::part(seed, 4);
    let hurried = |by: u64| Span { us: shape.span_us / by, longest_us: shape.span_us, slow: false };
    match if shape.faults.holds().is_some() { 0 } else { rng.below(4) } {
        0 => pace.span(&mut rng).unwrap_or(hurried(1)),
        n => hurried([1, 8, 64][n - 1]),
    }
}

/// A request of a client's script.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ask {
    /// The request's tag.
    pub tag: u16,
    /// Its arguments, encoded.
    pub args: Vec<u8>,
    /// Arguments to take from an earlier response when the request is sent.
    pub after: Option<After>,
    /// The client's think time before the request.
    pub think_us: u64,
}

/// Everything that determines a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed for all choices that the other fields do not fix.
    pub seed: u64,
    /// The number of nodes of each role.
    pub layout: Arc<Layout>,
    /// The number of workers over which the seed spreads the nodes. With 0, nodes share nothing.
    pub workers: u32,
    /// Parameters that differ from their defaults.
    pub params: BTreeMap<String, Value>,
    /// Each client's requests, in order.
    pub clients: Vec<Vec<Ask>>,
    /// The faults, sorted by time.
    pub faults: Vec<Fault>,
    /// No fault lasts beyond this time.
    pub calm_us: u64,
    /// The maximum time that the run continues after `calm_us`.
    pub settle_us: u64,
    /// The clients' timeout.
    pub timeout_us: u64,
    /// The variation apart from faults.
    pub vary: Vary,
    /// Bugs injected into the runtime.
    pub runtime: Runtime,
}

impl Plan {
    /// Generates the plan for `seed`.
    pub fn generate(
        protocol: &dyn Protocol,
        layout: Arc<Layout>,
        params: BTreeMap<String, Value>,
        shape: &Shape,
        pace: &Pace,
        workload: &Workload,
        seed: u64,
    ) -> Plan {
        // Deployments of a sharded protocol cannot speculate.
        let shape = &Shape { speculates: shape.speculates && !protocol.is_sharded, ..shape.clone() };
        let count = shape.clients.max(1);
        let each = u64::from(shape.requests / count).max(1);
        let mut rng = Rng::part(seed, 1);
        let span = span(shape, pace, seed);
        let span_us = span.us;
        // The mean think time varies between runs.
        let think = span_us / each * [1, 2, 4][rng.below(3)] / 2;
        let mut clients = vec![Vec::new(); count as usize];
        let workload = workload.some(&mut Rng::part(seed, 9));
        for number in 0..shape.requests {
            let mut rng = Rng::part(seed, 1000 + u64::from(number));
            let think_us = rng.word() % (2 * think).max(1);
            let ask = workload.generate(protocol, &mut rng, number);
            clients[(number % count) as usize].push(Ask { think_us, ..ask });
        }
        let mut faults = shape.faults.generate(&mut Rng::part(seed, 2), layout.nodes(), count, span);
        if let Some(rate) = shape.faults.holds() {
            faults.extend(super::storm::generate(protocol, &layout, rate, span_us, &mut Rng::part(seed, 12)));
            faults.sort_by_key(|fault| fault.at_us);
        }
        super::fate::disturb_barriers(
            protocol,
            &layout,
            &shape.faults,
            &mut faults,
            &mut Rng::part(seed, 22),
        );
        pace.leap(&mut faults, &mut Rng::part(seed, 20));
        let calm_us = calm_us(&faults);
        let timeout_us = shape.timeout_us.max(2 * pace.whole_us());
        let roles = layout.roles.len();
        // Only in slow runs can requests coincide with the longer timers.
        let together = Rng::part(seed, 11).percent(if span.slow { 66 } else { 33 });
        let generated = (committing(roles, &mut Rng::part(seed, 10)), Rng::part(seed, 8).percent(50));
        let (committing, cuts_off) =
            shape.deployed.filter(|_| Rng::part(seed, 21).percent(50)).unwrap_or(generated);
        // In half of the runs `forget` rules see every event, as they do in deployed nodes.
        let vary = Vary {
            forgets: Rng::part(seed, 3).percent(50),
            requests_per_tick: [1, 2, 3, 0, 0, 0, 0, 0, 0, 0, 0, 0][Rng::part(seed, 23).below(12)],
            uneven: Rng::part(seed, 6).percent(40),
            repeats: Rng::part(seed, 7).percent(50) && shape.repeats && !shape.speculates,
            speculates: shape.speculates,
            committing: if shape.speculates { committing } else { 0 },
            insists: shape.insists,
            beat_us: if together { think.next_multiple_of(1000) } else { 0 },
            // A slow span is four times as long as the timers that it covers.
            silence_us: if span.slow { span_us / 3 } else { 0 },
            cuts_off: cuts_off && shape.speculates,
            ..Vary::ALL
        };
        // Each request may take a client's whole timeout.
        let slowest = |asks: &Vec<Ask>| {
            asks.iter().map(|ask| ask.think_us + vary.wait_for_timer_us() + timeout_us).sum::<u64>()
        };
        let busy_us = clients.iter().map(slowest).max().unwrap_or(0);
        let settle_us = shape.settle_us.max(2 * span_us + busy_us + timeout_us);
        Plan {
            seed,
            layout,
            workers: shape.workers,
            params,
            clients,
            faults,
            calm_us,
            settle_us,
            timeout_us,
            vary,
            runtime: shape.runtime,
        }
    }

    /// Adds more faults to the plan. `more` numbers the attempt, and selects the RNG stream.
    pub(crate) fn more_faults(&mut self, protocol: &dyn Protocol, shape: &Shape, pace: &Pace, more: u64) {
        let (nodes, clients) = (self.layout.nodes(), self.clients.len() as u32);
        let mut rng = Rng::part(self.seed, 5 << 32 | more);
        let span = span(shape, pace, self.seed);
        let mut further = shape.faults.beside(&self.faults).generate(&mut rng, nodes, clients, span);
        pace.leap(&mut further, &mut Rng::part(self.seed, 20 << 32 | more));
        self.faults.extend(further);
        if let Some(rate) = shape.faults.holds() {
            self.faults.extend(super::storm::generate(protocol, &self.layout, rate, span.us, &mut rng));
        }
        self.faults.sort_by_key(|fault| fault.at_us);
        self.calm();
    }

    /// The timeout for a request sent at `now_us`.
    ///
    /// If the client retries, or no remaining fault can lose the request, a response is due once the faults have ended,
    /// so the timeout starts then. If the faults go on for long, clients time out in the meantime, which must be tested
    /// too.
    pub(super) fn timeout_at(&self, now_us: u64, repeats: bool) -> u64 {
        let may_lose = |fault: &Fault| match fault.what {
            FaultKind::Crash { point, .. } if point != Point::Now => true,
            FaultKind::Crash { .. } | FaultKind::Replace { .. } | FaultKind::Partition { .. } => {
                fault.ends_us() >= now_us
            }
            _ => self.vary.cuts_off,
        };
        // A crash that waits for its crash point may happen just before the faults stop.
        let overhang = self.faults.iter().map(|fault| match fault.what {
            FaultKind::Crash { point, down_us, .. } if point != Point::Now => down_us,
            _ => 0,
        });
        let left = (self.calm_us + overhang.max().unwrap_or(0)).saturating_sub(now_us);
        let is_owed = left <= self.timeout_us && (repeats || !self.faults.iter().any(may_lose));
        self.timeout_us + if is_owed { left } else { 0 }
    }

    /// How long a request must have been unobstructed to count as unanswered. A client that retries stops after half of
    /// [`REMEMBERED_FOR`] regardless of its timeout, and faults may have used some of that time.
    pub(super) fn overdue_us(&self, repeats: bool) -> u64 {
        self.timeout_us.min(if repeats { REMEMBERED_FOR.as_micros() as u64 * 2 / 5 } else { u64::MAX })
    }

    /// Recomputes `calm_us` after the faults have changed.
    pub(super) fn calm(&mut self) {
        self.calm_us = calm_us(&self.faults);
    }

    /// The number of requests.
    pub fn requests(&self) -> usize {
        self.clients.iter().map(Vec::len).sum()
    }
}
