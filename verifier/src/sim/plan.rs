//! What a run is: everything that decides it, as data.
//!
//! A [`Plan`] holds what was drawn as a whole (requests, faults) and the seed from which the rest follows: delays,
//! tick boundaries, which due timers fire. Each of those is drawn by a generator of its own place (a node's
//! incarnation, a direction of a connection), so that leaving out a request or a fault changes little elsewhere.
//! That is what shrinking lives on.

use super::faults::{Fault, FaultKind, Faults, Point};
use super::pace::{Pace, Span};
use super::workload::Workload;
use crate::random::Dice;
use crate::workload::After;
use anabranch_core::host::Breach;
use anabranch_core::node::{Layout, Protocol};
use anabranch_core::sessions::REMEMBERED_FOR;
use anabranch_core::value::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How large and how long runs are.
#[derive(Clone, Debug)]
pub struct Shape {
    /// Clients, each with one request open at a time.
    pub clients: u32,
    /// Requests of all clients together.
    pub requests: u32,
    /// Faults happen, and requests are spread, within so much virtual time, or as much as the protocol's timers ask for.
    pub span_us: u64,
    /// After that, clients may take so long to end, and `eventually` is waited for.
    pub settle_us: u64,
    /// A client gives up after so long without an answer, or later if the protocol's timers take longer.
    pub patience_us: u64,
    /// The kinds of faults.
    pub faults: Faults,
    /// Whether nodes speculate ([`Vary::speculates`]). By default they do if `ANABRANCH_SPECULATIVE=1`: so all tests can be run in that mode.
    pub speculates: bool,
    /// What half of the runs have for [`Vary::committing`] and [`Vary::cuts_off`]: those of a deployment. Else they are drawn.
    pub deployed: Option<(u64, bool)>,
    /// Whether clients ask again until they know ([`Vary::insists`]).
    pub insists: bool,
    /// Whether half of the runs repeat what may repeat ([`Vary::repeats`]). Nodes tell all their rows at each tick for that.
    pub repeats: bool,
    /// Deliberate faults of the runtime: for tests of the verifier itself.
    pub runtime: Runtime,
}

impl Default for Shape {
    fn default() -> Shape {
        Shape {
            clients: 8,
            requests: 60,
            span_us: 1_500_000,
            settle_us: 60_000_000,
            patience_us: 10_000_000,
            faults: Faults::all(),
            speculates: std::env::var_os("ANABRANCH_SPECULATIVE").is_some_and(|set| set == "1"),
            deployed: None,
            insists: false,
            repeats: true,
            runtime: Runtime::default(),
        }
    }
}

/// Deliberate faults of the runtime. With one of them the contract of section *Durability* or *Network* is broken,
/// and a verifier that does not notice is worth nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Runtime {
    /// Messages and replies leave before their log record is stable.
    pub releases_early: bool,
    /// Some frames are taken twice.
    pub takes_twice: bool,
    /// A restarted node lacks the last stable record.
    pub loses_a_record: bool,
    /// Some requests are taken twice.
    pub asks_twice: bool,
    /// Nodes that speculate break this rule.
    pub breach: Option<Breach>,
    /// Nobody hears of what was lost: `replaced()` never happens, and nodes that speculate say after a crash that all is there.
    pub hides_losses: bool,
}

/// What varies in a run without being a fault. Switched off one by one to make counterexamples plain.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct Vary {
    /// Delays of network and disk; else each takes always the same time.
    pub delays: bool,
    /// How much of what has arrived a tick takes; else all.
    pub batches: bool,
    /// Which due timers fire; else all.
    pub timers: bool,
    /// Which events `forget` rules see; else all.
    #[serde(default)]
    pub forgets: bool,
    /// How far apart places are: some ways take a hundred times as long as others, from the beginning to the end.
    #[serde(default)]
    pub uneven: bool,
    /// How often messages arrive that a tick gives in several ways; else as often as the node sends them.
    #[serde(default)]
    pub repeats: bool,
    /// Whether messages between nodes leave before the log is stable, as under speculative durability. Then messages keep their order,
    /// and none is repeated.
    #[serde(default)]
    pub speculates: bool,
    /// The roles that stay under group commit while the others speculate, as bits.
    #[serde(default)]
    pub committing: u64,
    /// Whether nodes that speculate are cut off when they fall silent.
    #[serde(default)]
    pub cuts_off: bool,
    /// Whether clients ask again until they know how a request ended.
    #[serde(default)]
    pub insists: bool,
    /// If not 0, clients ask only at multiples of it, and nodes take what has come within a millisecond together: so requests meet in one tick.
    /// If a timer is due soon, most ask then.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub beat_us: u64,
    /// For so long at least the run goes on after the last answer: some timers fire only if nobody asks anything.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub silence_us: u64,
}

fn is_zero(n: &u64) -> bool {
    *n == 0
}

impl Vary {
    /// Nodes have their rounds at multiples of this.
    pub(super) fn gather_us(self) -> u64 {
        if self.beat_us > 0 { 1000 } else { 1 }
    }

    /// For so long at most a client holds a request back, that it may meet a timer.
    pub(super) fn wait_for_timer_us(self) -> u64 {
        4 * self.beat_us
    }

    /// Everything varies; nodes do not speculate.
    pub const ALL: Vary = Vary {
        delays: true,
        batches: true,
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
    pub fn role_speculates(&self, role: u16) -> bool {
        self.speculates && self.committing.unbounded_shr(role.into()) & 1 == 0
    }
}

/// In half of the runs some roles stay under group commit, never all.
fn committing(roles: usize, dice: &mut Dice) -> u64 {
    let all = (1 << roles.min(63)) - 1;
    if dice.percent(50) { 0 } else { dice.word() % all }
}

/// When faults are over.
pub(super) fn calm_us(faults: &[Fault]) -> u64 {
    let held = |fault: &Fault| if let FaultKind::Reorder { by_us, .. } = fault.what { by_us } else { 0 };
    faults.iter().map(|fault| fault.ends_us().saturating_add(held(fault))).max().unwrap_or(0)
}

/// Within how much virtual time the run of a seed asks its requests and has its faults.
///
/// What a mistake needs often happens within the few milliseconds that one round of a protocol takes. Faults that are
/// spread over seconds hardly ever strike two at a time there; those that are spread over milliseconds do, but never
/// while timers fire. So there are both, and every fourth run takes as long as the protocol's own timers ask for.
fn span(shape: &Shape, pace: &Pace, seed: u64) -> Span {
    let mut dice = Dice::part(seed, 4);
    let hurried = |by: u64| Span { us: shape.span_us / by, longest_us: shape.span_us, slow: false };
    match if shape.faults.holds().is_some() { 0 } else { dice.below(4) } {
        0 => pace.span(&mut dice).unwrap_or(hurried(1)),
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
    /// What it takes from an earlier answer, once it is sent.
    pub after: Option<After>,
    /// How long the client thinks before.
    pub think_us: u64,
}

/// A run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Whatever is not written below follows from it.
    pub seed: u64,
    /// How many nodes.
    pub layout: Arc<Layout>,
    /// Parameters that differ from their defaults.
    pub params: BTreeMap<String, Value>,
    /// By client, what it asks for one after the other.
    pub clients: Vec<Vec<Ask>>,
    /// What goes wrong, in order of time.
    pub faults: Vec<Fault>,
    /// No fault lasts beyond this time.
    pub calm_us: u64,
    /// The run ends at the latest so long after that.
    pub settle_us: u64,
    /// Clients' patience.
    pub patience_us: u64,
    /// What varies.
    pub vary: Vary,
    /// Deliberate faults of the runtime.
    pub runtime: Runtime,
}

impl Plan {
    /// Draws the run of a seed.
    pub fn draw(
        protocol: &dyn Protocol,
        layout: Arc<Layout>,
        params: BTreeMap<String, Value>,
        shape: &Shape,
        pace: &Pace,
        workload: &Workload,
        seed: u64,
    ) -> Plan {
        // Deployments of a sharded protocol cannot speculate.
        let shape = &Shape { speculates: shape.speculates && !protocol.is_sharded(), ..shape.clone() };
        let count = shape.clients.max(1);
        let each = u64::from(shape.requests / count).max(1);
        let mut dice = Dice::part(seed, 1);
        let span = span(shape, pace, seed);
        let span_us = span.us;
        // Some runs hurry, some dawdle.
        let think = span_us / each * [1, 2, 4][dice.below(3)] / 2;
        let mut clients = vec![Vec::new(); count as usize];
        let workload = workload.some(&mut Dice::part(seed, 9));
        for number in 0..shape.requests {
            let mut dice = Dice::part(seed, 1000 + u64::from(number));
            let think_us = dice.word() % (2 * think).max(1);
            let ask = workload.draw(protocol, &mut dice, number);
            clients[(number % count) as usize].push(Ask { think_us, ..ask });
        }
        let mut faults = shape.faults.draw(&mut Dice::part(seed, 2), layout.nodes(), count, span);
        if let Some(rate) = shape.faults.holds() {
            faults.extend(super::storm::draw(protocol, &layout, rate, span_us, &mut Dice::part(seed, 12)));
            faults.sort_by_key(|fault| fault.at_us);
        }
        super::fate::disturb_barriers(
            protocol,
            &layout,
            &shape.faults,
            &mut faults,
            &mut Dice::part(seed, 22),
        );
        pace.leap(&mut faults, &mut Dice::part(seed, 20));
        let calm_us = calm_us(&faults);
        let patience_us = shape.patience_us.max(2 * pace.whole_us());
        let roles = layout.roles.len();
        // Only slow runs have requests meet the longer timers.
        let together = Dice::part(seed, 11).percent(if span.slow { 66 } else { 33 });
        let drawn = (committing(roles, &mut Dice::part(seed, 10)), Dice::part(seed, 8).percent(50));
        let (committing, cuts_off) =
            shape.deployed.filter(|_| Dice::part(seed, 21).percent(50)).unwrap_or(drawn);
        // In half of the runs all is forgotten that may be, as nodes outside of this world do.
        let vary = Vary {
            forgets: Dice::part(seed, 3).percent(50),
            uneven: Dice::part(seed, 6).percent(40),
            repeats: Dice::part(seed, 7).percent(50) && shape.repeats && !shape.speculates,
            speculates: shape.speculates,
            committing: if shape.speculates { committing } else { 0 },
            insists: shape.insists,
            beat_us: if together { think.next_multiple_of(1000) } else { 0 },
            // A slow span is four times as long as the timers that it is for.
            silence_us: if span.slow { span_us / 3 } else { 0 },
            cuts_off: cuts_off && shape.speculates,
            ..Vary::ALL
        };
        // Each request may take a client's whole patience.
        let slowest = |asks: &Vec<Ask>| {
            asks.iter().map(|ask| ask.think_us + vary.wait_for_timer_us() + patience_us).sum::<u64>()
        };
        let busy_us = clients.iter().map(slowest).max().unwrap_or(0);
        let settle_us = shape.settle_us.max(2 * span_us + busy_us + patience_us);
        Plan {
            seed,
            layout,
            params,
            clients,
            faults,
            calm_us,
            settle_us,
            patience_us,
            vary,
            runtime: shape.runtime,
        }
    }

    /// The same run with more faults, for the `more`th time.
    pub fn more_faults(&mut self, protocol: &dyn Protocol, shape: &Shape, pace: &Pace, more: u64) {
        let (nodes, clients) = (self.layout.nodes(), self.clients.len() as u32);
        let mut dice = Dice::part(self.seed, 5 << 32 | more);
        let span = span(shape, pace, self.seed);
        let mut further = shape.faults.beside(&self.faults).draw(&mut dice, nodes, clients, span);
        pace.leap(&mut further, &mut Dice::part(self.seed, 20 << 32 | more));
        self.faults.extend(further);
        if let Some(rate) = shape.faults.holds() {
            self.faults.extend(super::storm::draw(protocol, &self.layout, rate, span.us, &mut dice));
        }
        self.faults.sort_by_key(|fault| fault.at_us);
        self.calm();
    }

    /// How long a client waits who asks now. If it repeats, or no fault to come can lose its request, an answer is owed once the faults are
    /// over: so its patience begins then. Where faults go on for long, clients give up meanwhile, which is to be tried as well.
    pub(super) fn patience_at(&self, now_us: u64, repeats: bool) -> u64 {
        let may_lose = |fault: &Fault| match fault.what {
            FaultKind::Crash { point, .. } if point != Point::Now => true,
            FaultKind::Crash { .. } | FaultKind::Replace { .. } | FaultKind::Partition { .. } => {
                fault.ends_us() >= now_us
            }
            _ => self.vary.cuts_off,
        };
        // A crash that waits for its point may strike just when faults stop.
        let overhang = self.faults.iter().map(|fault| match fault.what {
            FaultKind::Crash { point, down_us, .. } if point != Point::Now => down_us,
            _ => 0,
        });
        let left = (self.calm_us + overhang.max().unwrap_or(0)).saturating_sub(now_us);
        let is_owed = left <= self.patience_us && (repeats || !self.faults.iter().any(may_lose));
        self.patience_us + if is_owed { left } else { 0 }
    }

    /// For how long nothing must have stood in the way of a request that counts as unanswered. A client that repeats gives up after half of
    /// [`REMEMBERED_FOR`] whatever its patience, and faults may have taken some of that.
    pub(super) fn overdue_us(&self, repeats: bool) -> u64 {
        self.patience_us.min(if repeats { REMEMBERED_FOR.as_micros() as u64 * 2 / 5 } else { u64::MAX })
    }

    /// Faults have changed: when they are over.
    pub(super) fn calm(&mut self) {
        self.calm_us = calm_us(&self.faults);
    }

    /// The number of requests.
    pub fn requests(&self) -> usize {
        self.clients.iter().map(Vec::len).sum()
    }
}
