//! The simulator's faults: their kinds, their rates, and individual faults with their times.
//!
//! A campaign selects kinds with [`Faults`], and each run generates a list of [`Fault`]s from its seed. The list is
//! plain data, so shrinking can remove entries and a counterexample can store the rest.

use super::pace::Span;
use super::tester::Tester;
use crate::random::Rng;
use anabranch_lang::ir::{Head, Relation};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A node's process stops, as after `kill -9`. Its writes survive.
    Crash,
    /// A host loses power, possibly during an fsync. Unsynced writes are dropped, torn or reordered.
    Power,
    /// Two groups of nodes and clients are partitioned in both directions, for a while.
    Partition,
    /// Two groups are partitioned in one direction only.
    Oneway,
    /// A connection breaks. Data in flight may be lost, and the session retransmits it.
    Break,
    /// A node's rounds are slow for a while.
    Slow,
    /// One link is slow for a while.
    #[serde(rename = "lag")]
    Delay,
    /// Messages on one connection are reordered.
    Reorder,
    /// A node's clock is wrong, and runs fast or slow.
    Skew,
    /// A node's fsyncs are slow.
    Disk,
    /// A node loses its disk and restarts with empty state. Not in [`Faults::all`]: only some protocols survive this.
    Replace,
    /// Messages of one name are delayed while all others pass. Not in [`Faults::all`]; makes runs
    /// [storms](Faults::storm).
    Hold,
    /// A message with several derivations is delivered several times. This is normal variation
    /// ([`super::Vary::repeats`]) rather than a fault, but is counted with the faults.
    Repeat,
    /// An external call fails. Some calls fail while any other fault is active.
    Call,
}

impl Kind {
    /// All kinds that a campaign can request.
    pub const ALL: [Kind; 12] = [
        Kind::Crash,
        Kind::Power,
        Kind::Partition,
        Kind::Oneway,
        Kind::Break,
        Kind::Slow,
        Kind::Delay,
        Kind::Reorder,
        Kind::Skew,
        Kind::Disk,
        Kind::Replace,
        Kind::Hold,
    ];

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Crash => "crash",
            Kind::Power => "power",
            Kind::Partition => "partition",
            Kind::Oneway => "oneway",
            Kind::Break => "break",
            Kind::Slow => "slow",
            Kind::Delay => "lag",
            Kind::Reorder => "reorder",
            Kind::Skew => "skew",
            Kind::Disk => "disk",
            Kind::Replace => "replace",
            Kind::Hold => "hold",
            Kind::Repeat => "repeat",
            Kind::Call => "call",
        }
    }

    /// A one-line description.
    pub fn about(self) -> &'static str {
        match self {
            Kind::Crash => "processes crash and restart; their writes survive",
            Kind::Power => {
                "hosts lose power, even during an fsync; unsynced writes are dropped, torn or reordered"
            }
            Kind::Partition => "the network is partitioned into two groups for a while",
            Kind::Oneway => "the network is partitioned in one direction only",
            Kind::Break => "connections break and are reopened",
            Kind::Slow => "nodes run slowly for a while",
            Kind::Delay => "messages on one link are delayed for a while",
            Kind::Reorder => "messages on a connection are reordered",
            Kind::Skew => "clocks are wrong, and run fast or slow",
            Kind::Disk => "fsyncs are slow",
            Kind::Replace => "a node loses its disk and restarts with empty state",
            Kind::Hold => "messages of one type are held back while all others are delivered",
            Kind::Repeat => "a message with several derivations is delivered once per derivation",
            Kind::Call => "external calls fail",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A text is not a valid fault profile.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ParseFaultsError {
    /// A preset, such as `all`, has a rate.
    #[error("`{0}` takes no number; only a kind of fault does: write {0},crash=2")]
    PresetWithRate(String),
    /// A name is neither a preset nor a kind of fault.
    #[error(
        "there is no kind of fault `{name}`; the choices are none, delay, all, storm, {kinds}",
        kinds = Vec::from_iter(Kind::ALL.iter().map(|kind| kind.name())).join(", ")
    )]
    UnknownKind {
        /// The name.
        name: String,
    },
    /// A rate is not a number from 0 to 1000.
    #[error("`{rate}` is not a valid number of faults per run: write {kind}=0.5")]
    Rate {
        /// The kind of fault.
        kind: String,
        /// The rate, as written.
        rate: String,
    },
}

/// A fault profile: the enabled kinds, each with its average count per run.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Faults {
    rates: BTreeMap<Kind, f64>,
}

impl Faults {
    /// No faults. Delays, tick boundaries and timers still vary.
    pub fn none() -> Faults {
        Faults::default()
    }
    /// All kinds that every protocol has to survive.
    pub fn all() -> Faults {
        let kinds = Kind::ALL.into_iter().filter(|kind| !matches!(kind, Kind::Replace | Kind::Hold));
        kinds.fold(Faults::none(), |f, kind| f.with(kind, Faults::usual(kind)))
    }
    /// [`Faults::all`] plus held messages. Every run then lasts as long as the protocol's timers need.
    pub fn storm() -> Faults {
        Faults::all().with(Kind::Hold, 1.0)
    }
    /// The rate of holds, if runs are storms.
    pub(super) fn holds(&self) -> Option<f64> {
        self.rates.get(&Kind::Hold).copied()
    }
    /// The profile for adding faults to a run that already has `generated`: no further disk loss if the run has one.
    pub(super) fn beside(&self, generated: &[Fault]) -> Faults {
        let is_lost = generated.iter().any(|fault| fault.kind() == Kind::Replace);
        if is_lost { self.clone().with(Kind::Replace, 0.0) } else { self.clone() }
    }
    /// Only the faults of a healthy network and host, which delay but lose nothing.
    pub fn delay() -> Faults {
        [Kind::Slow, Kind::Delay, Kind::Reorder, Kind::Disk]
            .into_iter()
            .fold(Faults::none(), |f, kind| f.with(kind, Faults::usual(kind)))
    }
    fn usual(kind: Kind) -> f64 {
        match kind {
            Kind::Break | Kind::Delay | Kind::Reorder => 2.0,
            Kind::Crash | Kind::Power => 1.5,
            _ => 1.0,
        }
    }
    /// Sets the average count per run of `kind`. A rate of 0 disables the kind.
    pub fn with(mut self, kind: Kind, rate: f64) -> Faults {
        if rate > 0.0 {
            self.rates.insert(kind, rate);
        } else {
            self.rates.remove(&kind);
        }
        self
    }
    /// The enabled kinds.
    pub fn kinds(&self) -> impl Iterator<Item = Kind> + '_ {
        self.rates.keys().copied()
    }

    /// A profile of the kinds that never happened, with their rates multiplied by `times`.
    pub(super) fn missing(&self, happened: &Tally, times: f64) -> Faults {
        let missing = self.rates.iter().filter(|(kind, _)| !happened.0.contains_key(kind));
        // Do not lose more disks per run than requested. Holds are already frequent.
        let dense = |(&kind, &rate): (&Kind, &f64)| match kind {
            Kind::Replace | Kind::Hold => (kind, rate.max(1.0)),
            _ => (kind, (rate * times).min(1000.0)),
        };
        Faults { rates: missing.map(dense).collect() }
    }

    /// Removes the kinds that cannot affect the protocol in its deployment, and returns the reasons.
    pub(crate) fn leave_out(&mut self, tester: &Tester, speculates: bool) -> Vec<String> {
        let ir = tester.ir();
        let sends = ir.rules.iter().any(|rule| matches!(rule.head, Head::Send { .. }));
        let logs = |r: &Relation| r.durable || r.delivery.logged;
        let durable = ir.relations.iter().any(logs) || ir.machines.iter().any(|m| m.durable);
        let mut out = Vec::new();
        let mut leave = |kind: Kind, why: &str| {
            if self.rates.remove(&kind).is_some() {
                out.push(format!("{kind}: {why}"));
            }
        };
        for kind in [Kind::Reorder, Kind::Hold] {
            if !sends {
                leave(kind, "no rule sends a message");
            }
            if speculates {
                leave(kind, "speculating nodes record their inputs in order");
            }
        }
        if !durable {
            leave(Kind::Disk, "nothing is durable");
            leave(Kind::Replace, "nothing is durable");
        }
        out
    }

    /// Parses `none`, `delay`, `all`, `storm`, or a list of kinds with optional rates: `crash,partition=0.5`. A kind
    /// listed with a preset overrides it: `all,skew=0`.
    pub fn parse(text: &str) -> Result<Faults, ParseFaultsError> {
        let (mut faults, mut kinds) = (Faults::none(), Vec::new());
        for word in text.split(',').map(str::trim).filter(|w| !w.is_empty()) {
            let (name, rate) = word.split_once('=').map_or((word, None), |(n, r)| (n.trim(), Some(r.trim())));
            let preset = match name {
                "none" => Some(Faults::none()),
                "all" => Some(Faults::all()),
                "storm" => Some(Faults::storm()),
                "delay" => Some(Faults::delay()),
                _ => None,
            };
            if let Some(preset) = preset {
                if rate.is_some() {
                    return Err(ParseFaultsError::PresetWithRate(name.into()));
                }
                faults.rates.extend(preset.rates);
                continue;
            }
            let Some(kind) = Kind::ALL.into_iter().find(|k| k.name() == name) else {
                return Err(ParseFaultsError::UnknownKind { name: name.into() });
            };
            let rate = match rate {
                None => Faults::usual(kind),
                Some(rate) => rate
                    .parse()
                    .ok()
                    .filter(|r: &f64| r.is_finite() && (0.0..=1000.0).contains(r))
                    .ok_or_else(|| ParseFaultsError::Rate { kind: name.into(), rate: rate.into() })?,
            };
            kinds.push((kind, rate));
        }
        Ok(kinds.into_iter().fold(faults, |faults, (kind, rate)| faults.with(kind, rate)))
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.rates.is_empty() {
            return f.write_str("none");
        }
        let kinds: Vec<String> = self
            .rates
            .iter()
            .map(|(k, r)| if *r == Faults::usual(*k) { k.to_string() } else { format!("{k}={r}") })
            .collect();
        f.write_str(&kinds.join(","))
    }
}

/// A crash point: the moment in a node's work at which a crash happens.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Point {
    /// At the fault's time, whatever the node is doing.
    Now,
    /// Right after a round, before its WAL record is written.
    Unwritten,
    /// Right after a send. The sent data may arrive, while state that is not in the WAL is lost.
    Sent,
    /// During the node's next fsync.
    Flushing,
    /// After the next fsync, before the outputs that waited for it are sent.
    Flushed,
    /// Right after the outputs that waited for the next fsync are sent.
    Released,
}

impl Point {
    fn when(self) -> &'static str {
        match self {
            Point::Now => "",
            Point::Unwritten => " after its next round, before the WAL write",
            Point::Sent => " right after its next send",
            Point::Flushing => " during its next fsync",
            Point::Flushed => " after its next fsync, before any output is sent",
            Point::Released => " after it sends the output that waits for its next fsync",
        }
    }
}

/// One fault in a run. Nodes are numbered as in the layout, and clients follow the nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fault {
    /// The start time, in virtual microseconds.
    pub at_us: u64,
    /// The kind of fault and its parameters.
    #[serde(flatten)]
    pub what: FaultKind,
}

/// A kind of fault with its parameters.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "lowercase")]
pub enum FaultKind {
    /// A node crashes and restarts.
    Crash {
        /// The node.
        node: u32,
        /// The crash point.
        point: Point,
        /// Whether the host loses power, and with it unsynced writes.
        power: bool,
        /// The downtime.
        down_us: u64,
    },
    /// The network is partitioned.
    Partition {
        /// The senders that cannot reach `to`.
        from: Vec<u32>,
        /// The receivers that `from` cannot reach.
        to: Vec<u32>,
        /// Whether the opposite direction is blocked too.
        both: bool,
        /// Whether connections break at once. Otherwise sent data waits until the partition heals.
        broken: bool,
        /// The fault's duration.
        for_us: u64,
    },
    /// A connection breaks.
    Break {
        /// One end.
        a: u32,
        /// The other end.
        b: u32,
    },
    /// A node's rounds are slow.
    Slow {
        /// The node.
        node: u32,
        /// The extra delay of a round.
        by_us: u64,
        /// The fault's duration.
        for_us: u64,
    },
    /// One direction of a link is slow.
    #[serde(rename = "lag")]
    Delay {
        /// The sender.
        from: u32,
        /// The receiver.
        to: u32,
        /// The maximum extra delay.
        by_us: u64,
        /// The fault's duration.
        for_us: u64,
    },
    /// Messages that arrive at a node are delayed individually, and so reordered.
    Reorder {
        /// The receiving node.
        node: u32,
        /// The maximum delay.
        by_us: u64,
        /// The fault's duration.
        for_us: u64,
    },
    /// Messages of one name are delayed until the fault ends. They may reach a later incarnation of the receiver.
    Hold {
        /// The message's name.
        message: String,
        /// The affected senders.
        from: Vec<u32>,
        /// The affected receivers.
        to: Vec<u32>,
        /// The fault's duration.
        for_us: u64,
    },
    /// A node's clock jumps, and then drifts.
    Skew {
        /// The node.
        node: u32,
        /// The forward jump. A restart may set the clock back.
        by_ms: u64,
        /// The drift in parts per thousand: positive for fast, negative for slow.
        rate: i32,
    },
    /// A node and all nodes that share its fate lose their disks, and restart with empty state.
    Replace {
        /// The node.
        node: u32,
        /// The downtime.
        down_us: u64,
    },
    /// A node's fsyncs are slow.
    Disk {
        /// The node.
        node: u32,
        /// The extra delay of an fsync.
        by_us: u64,
        /// The fault's duration.
        for_us: u64,
    },
}

impl Fault {
    /// Its kind.
    pub fn kind(&self) -> Kind {
        match &self.what {
            FaultKind::Crash { power: false, .. } => Kind::Crash,
            FaultKind::Crash { power: true, .. } => Kind::Power,
            FaultKind::Partition { both: true, .. } => Kind::Partition,
            FaultKind::Partition { both: false, .. } => Kind::Oneway,
            FaultKind::Break { .. } => Kind::Break,
            FaultKind::Slow { .. } => Kind::Slow,
            FaultKind::Delay { .. } => Kind::Delay,
            FaultKind::Reorder { .. } => Kind::Reorder,
            FaultKind::Hold { .. } => Kind::Hold,
            FaultKind::Skew { .. } => Kind::Skew,
            FaultKind::Disk { .. } => Kind::Disk,
            FaultKind::Replace { .. } => Kind::Replace,
        }
    }

    /// The endpoints that the fault affects, each with whether it may be a client.
    pub fn places(&self) -> Vec<(u32, bool)> {
        match &self.what {
            FaultKind::Crash { node, .. }
            | FaultKind::Slow { node, .. }
            | FaultKind::Reorder { node, .. }
            | FaultKind::Skew { node, .. }
            | FaultKind::Disk { node, .. }
            | FaultKind::Replace { node, .. } => vec![(*node, false)],
            FaultKind::Break { a, b } | FaultKind::Delay { from: a, to: b, .. } => {
                vec![(*a, true), (*b, true)]
            }
            FaultKind::Partition { from, to, .. } => from.iter().chain(to).map(|&p| (p, true)).collect(),
            FaultKind::Hold { from, to, .. } => from.iter().chain(to).map(|&p| (p, false)).collect(),
        }
    }

    /// Describes the fault in one line. `name` gives the names of nodes and clients.
    pub fn describe(&self, name: &dyn Fn(&u32) -> String) -> String {
        let ms = |us: &u64| format!("{} ms", *us as f64 / 1e3);
        let all = |places: &[u32]| places.iter().map(name).collect::<Vec<_>>().join(", ");
        let what = match &self.what {
            FaultKind::Crash { node, point, .. } => name(node) + point.when(),
            FaultKind::Partition { from, to, .. } => format!("{} | {}", all(from), all(to)),
            FaultKind::Hold { message, from, to, .. } => {
                format!("`{message}` from {} to {} (some arrive sooner)", all(from), all(to))
            }
            FaultKind::Break { a, b } => all(&[*a, *b]),
            FaultKind::Delay { from, to, by_us, .. } => {
                format!("{} to {} by {}", name(from), name(to), ms(by_us))
            }
            FaultKind::Slow { node, by_us, .. }
            | FaultKind::Reorder { node, by_us, .. }
            | FaultKind::Disk { node, by_us, .. } => format!("{} by {}", name(node), ms(by_us)),
            FaultKind::Skew { node, by_ms, rate } => {
                format!("{} by {by_ms} ms, and its rate by {:+}%", name(node), f64::from(*rate) / 10.0)
            }
            FaultKind::Replace { node, .. } => name(node),
        };
        let lasts = self.ends_us() - self.at_us;
        let lasts = if lasts > 0 { format!(", for {}", ms(&lasts)) } else { String::new() };
        format!("from {}: {} {what}{lasts}", ms(&self.at_us), self.kind())
    }

    /// The time at which the fault ends.
    pub fn ends_us(&self) -> u64 {
        let lasts = match self.what {
            FaultKind::Crash { down_us, .. } | FaultKind::Replace { down_us, .. } => down_us,
            FaultKind::Partition { for_us, .. }
            | FaultKind::Slow { for_us, .. }
            | FaultKind::Delay { for_us, .. }
            | FaultKind::Reorder { for_us, .. }
            | FaultKind::Hold { for_us, .. }
            | FaultKind::Disk { for_us, .. } => for_us,
            FaultKind::Break { .. } | FaultKind::Skew { .. } => 0,
        };
        self.at_us.saturating_add(lasts)
    }
}

impl Faults {
    /// Generates a run's faults, sorted by time. Holds depend on the protocol, and are generated separately.
    pub fn generate(&self, rng: &mut Rng, nodes: u32, clients: u32, span: Span) -> Vec<Fault> {
        let mut faults = Vec::new();
        for (&kind, &rate) in &self.rates {
            let mut count = rate.floor() as usize;
            count += usize::from((rng.below(1000) as f64) < rate.fract() * 1000.0);
            // Vary the count between runs, from none to twice the average.
            let count = if count > 0 && rng.percent(70) { rng.within(0, 2 * count) } else { count };
            // Most protocols survive a second disk loss only after repairing the first, and the time of that is
            // unknown.
            let count = if kind == Kind::Replace && rate <= 1.0 { count.min(1) } else { count };
            for _ in 0..count {
                let at_us = rng.word() % span.us.max(1);
                if let Some(what) = generate(kind, rng, nodes, clients, span.us - at_us, span) {
                    faults.push(Fault { at_us, what });
                }
            }
        }
        faults.sort_by_key(|fault| fault.at_us);
        faults
    }
}

fn generate(
    kind: Kind,
    rng: &mut Rng,
    nodes: u32,
    clients: u32,
    left_us: u64,
    span: Span,
) -> Option<FaultKind> {
    let all = (nodes + clients) as usize;
    let node = rng.below(nodes as usize) as u32;
    // A mix of short and long durations, which mostly end within the run's span.
    let mut lasting = |shortest: u64, thousandths: u64| {
        let longest = span.longest_us / 1000 * thousandths;
        if span.slow && rng.percent(60) {
            return longest / 4 + rng.word() % longest.max(1);
        }
        let scale = [1, 4, 16, 64][rng.below(4)];
        let most = (longest * scale / 64).max(shortest + 1).min(left_us.max(shortest + 1).max(2000));
        shortest + rng.word() % (most - shortest).max(1)
    };
    Some(match kind {
        Kind::Crash | Kind::Power => {
            let down_us = lasting(500, 530);
            let points =
                [Point::Now, Point::Unwritten, Point::Sent, Point::Flushing, Point::Flushed, Point::Released];
            FaultKind::Crash { node, point: *rng.pick(&points), power: kind == Kind::Power, down_us }
        }
        Kind::Partition | Kind::Oneway => {
            let for_us = lasting(1000, 470);
            let mut side: Vec<bool> = (0..all).map(|_| rng.percent(50)).collect();
            side[node as usize] = true;
            if nodes > 1 {
                side[((node + 1 + rng.below(nodes as usize - 1) as u32) % nodes) as usize] = false;
            }
            let part = |of: bool| (0..all as u32).filter(|&n| side[n as usize] == of).collect::<Vec<u32>>();
            let (from, to) = (part(true), part(false));
            if to.is_empty() {
                return None;
            }
            FaultKind::Partition { from, to, both: kind == Kind::Partition, broken: rng.percent(50), for_us }
        }
        Kind::Break | Kind::Delay => {
            let (by_us, for_us) = (lasting(1000, 270), lasting(5000, 330));
            let mut other = rng.below(all) as u32;
            if other == node {
                other = (node + 1) % all as u32;
            }
            if other == node {
                return None;
            }
            match kind {
                Kind::Break => FaultKind::Break { a: node, b: other },
                _ if rng.percent(50) => FaultKind::Delay { from: node, to: other, by_us, for_us },
                _ => FaultKind::Delay { from: other, to: node, by_us, for_us },
            }
        }
        Kind::Slow => FaultKind::Slow { node, by_us: lasting(500, 67), for_us: lasting(5000, 270) },
        Kind::Reorder => {
            // Long enough for a retry and its effects to overtake the original message.
            let by_us = lasting(500, if span.slow { 600 } else { 200 });
            // Only messages that arrive during the fault are affected, and a quiet protocol sends few.
            let brief = lasting(5000, 400);
            FaultKind::Reorder {
                node,
                by_us,
                for_us: if rng.percent(50) { brief } else { brief.max(left_us) },
            }
        }
        Kind::Skew => FaultKind::Skew { node, by_ms: rng.word() % 20_000, rate: rng.below(401) as i32 - 200 },
        Kind::Disk => FaultKind::Disk { node, by_us: lasting(1000, 100), for_us: lasting(5000, 270) },
        Kind::Replace => FaultKind::Replace { node, down_us: lasting(500, 530) },
        Kind::Hold | Kind::Repeat | Kind::Call => return None,
    })
}

/// The number of faults of each kind that actually happened.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Tally(pub BTreeMap<Kind, u64>);

impl Tally {
    /// Counts one fault.
    pub fn count(&mut self, kind: Kind) {
        *self.0.entry(kind).or_default() += 1;
    }
    /// Adds another run's counts.
    pub fn merge(&mut self, other: &Tally) {
        for (kind, n) in &other.0 {
            *self.0.entry(*kind).or_default() += n;
        }
    }
    /// The total count, without repeated messages and failed calls.
    pub fn total(&self) -> u64 {
        self.0.iter().filter(|(kind, _)| Kind::ALL.contains(kind)).map(|(_, n)| n).sum()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds: Vec<String> = self.0.iter().map(|(kind, n)| format!("{n} {kind}")).collect();
        f.write_str(&if kinds.is_empty() { "none".into() } else { kinds.join(", ") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_of_faults_are_read_and_printed() {
        assert_eq!(Faults::parse("none").unwrap(), Faults::none());
        assert_eq!(Faults::parse("all").unwrap(), Faults::all());
        assert_eq!(Faults::parse("delay").unwrap(), Faults::delay());
        let some = Faults::parse("crash, partition=0.5").unwrap();
        assert_eq!(some.to_string(), "crash,partition=0.5");
        assert_eq!(Faults::parse(&some.to_string()).unwrap(), some);
        assert!(!Faults::parse("all,skew=0").unwrap().kinds().any(|k| k == Kind::Skew));
        assert!(!Faults::all().kinds().any(|k| k == Kind::Replace));
        assert!(Faults::parse("all,replace").unwrap().kinds().any(|k| k == Kind::Replace));
        assert!(Faults::parse("crsh").unwrap_err().to_string().contains("there is no kind of fault `crsh`"));
        assert!(Faults::parse("crash=-1").is_err());
        assert_eq!(Faults::parse("hold=2,skew=0,storm"), Faults::parse("storm,hold=2,skew=0"));
        assert!(Faults::parse("storm=2").unwrap_err().to_string().contains("takes no number"));
    }

    #[test]
    fn several_disks_are_lost_only_on_request() {
        let span = Span { us: 1_000_000, longest_us: 1_500_000, slow: false };
        let most = |asked: &str| {
            let dense = Faults::parse(asked).unwrap().missing(&Tally::default(), 20.0);
            (0..50).map(|seed| dense.generate(&mut Rng::new(seed), 4, 8, span).len()).max()
        };
        assert_eq!(["replace=0.1", "replace", "replace=2"].map(most), [Some(1), Some(1), Some(4)]);
    }

    #[test]
    fn all_faults_of_a_run_end_in_time() {
        let span = Span { us: 1_000_000, longest_us: 1_500_000, slow: false };
        for seed in 0..200 {
            for fault in Faults::all().generate(&mut Rng::new(seed), 4, 8, span) {
                assert!(fault.at_us < 1_000_000 && fault.ends_us() < 1_100_000, "{fault:?}");
            }
        }
    }
}
