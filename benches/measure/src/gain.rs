//! The measured gain of a scaled protocol, and how it is shown. [`sweep`](crate::sweep) measures it.

use crate::page::{self, Bar, Line, Point};
use serde::{Deserialize, Serialize};
use std::fmt::{self, Write};

/// A load is enough for a deployment if it gives this share of the best throughput.
const NEAR_BEST: f64 = 0.9;
/// A ratio of throughputs between this and 1 is within the noise.
const SLOWER: f64 = 0.95;

/// The method, in the words of every output.
pub fn method(has_workers: bool) -> String {
    let (slowed, own) = if has_workers { ("workers", "core") } else { ("nodes", "machine") };
    format!(
        "The {slowed} were slowed so that each ran as if on a {own} of its own, and the figures are scaled back to full \
         speed. They include no network delay."
    )
}

/// A figure, and its range over the rounds.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Spread {
    /// The figure.
    pub value: f64,
    /// The lowest.
    pub low: f64,
    /// The highest.
    pub high: f64,
}

impl Spread {
    pub(crate) fn around(value: f64, rounds: impl Iterator<Item = f64>) -> Spread {
        let (low, high) = rounds.fold((value, value), |(low, high), x| (low.min(x), high.max(x)));
        Spread { value, low, high }
    }
}

/// As a ratio: `2.10× (1.95–2.31)`.
impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2}× ({:.2}–{:.2})", self.value, self.low, self.high)
    }
}

/// The figures of one deployment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Gain {
    /// The protocol.
    pub name: String,
    /// Its number of nodes. Each replica counts as one.
    pub nodes: usize,
    /// The workers that run them, if nodes share workers.
    pub workers: Option<usize>,
    /// Its best throughput relative to the first deployment's best.
    pub gain: Spread,
    /// The same without slowing, if that was measured.
    pub as_run: Option<AsRun>,
    /// By ascending number of clients.
    pub curve: Vec<Load>,
    /// Each role at the best load, in the protocol's order.
    pub roles: Vec<RoleTime>,
    /// The highest share of requests, at any load, that were refused or got no response. They are not counted.
    pub failed: f64,
}

/// A deployment at full speed, on cores that it shares with the load generator.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct AsRun {
    /// Its throughput relative to the first deployment's.
    pub gain: Spread,
    /// Closed-loop clients.
    pub clients: usize,
    /// Operations per second.
    pub throughput: f64,
    /// The share of a core that the load generator used.
    pub load_generator: f64,
}

/// A deployment under one load: medians over the rounds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Load {
    /// Closed-loop clients, which is the number of open requests.
    pub clients: usize,
    /// Operations per second.
    pub throughput: f64,
    /// The median latency in microseconds.
    pub latency_us: f64,
    /// The factor by which the nodes were slowed.
    pub slowdown: u32,
}

/// The busiest node of a role, or the busiest worker that runs one of its nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RoleTime {
    /// The role.
    pub role: String,
    /// Its number of nodes.
    pub nodes: usize,
    /// Microseconds of CPU time per operation of the whole deployment.
    pub cpu_us: f64,
}

impl Gain {
    /// The role that limits the throughput.
    pub fn bottleneck(&self) -> &RoleTime {
        self.roles.iter().max_by(|a, b| a.cpu_us.total_cmp(&b.cpu_us)).expect("a deployment has a role")
    }

    /// The load with the highest throughput.
    pub fn best(&self) -> &Load {
        self.curve.iter().max_by(|a, b| a.throughput.total_cmp(&b.throughput)).expect("a load was measured")
    }

    /// The figures with this many clients.
    pub fn at(&self, clients: usize) -> Option<&Load> {
        self.curve.iter().find(|load| load.clients == clients)
    }

    /// The throughput relative to the original's, both with this many clients.
    pub fn ratio_at(&self, original: &Gain, clients: usize) -> Option<f64> {
        Some(self.at(clients)?.throughput / original.at(clients)?.throughput)
    }

    /// The fewest clients with which the throughput is near its best.
    pub fn needed_clients(&self) -> usize {
        let best = self.best();
        self.curve.iter().find(|load| load.throughput >= NEAR_BEST * best.throughput).unwrap_or(best).clients
    }

    /// At which loads the deployment is slower than the original.
    pub(crate) fn slower(&self, original: &Gain) -> Slower {
        let ratio = |load: &Load| Some((load.clients as f64, self.ratio_at(original, load.clients)?));
        // Past its peak a deployment is overloaded, and the ratio says nothing about the plan.
        let rising = self.curve.iter().filter(|load| load.clients <= self.best().clients);
        let ratios = Vec::from_iter(rising.filter_map(ratio));
        let Some(last) = ratios.iter().rposition(|(_, ratio)| *ratio < SLOWER) else { return Slower::Never };
        let Some(&(more, above)) = ratios.get(last + 1) else { return Slower::AtPeak };
        let (fewer, below) = ratios[last];
        // Loads grow by a factor, so interpolate their logarithms, and keep two digits.
        let clients = fewer * (more / fewer).powf(((1.0 - below) / (above - below)).min(1.0));
        let unit = 10_usize.pow((clients.log10() as u32).saturating_sub(1));
        Slower::Below((clients.ceil() as usize).next_multiple_of(unit))
    }

    /// The best gain, the load that it needs, and the load below which the original is faster.
    pub fn verdict(&self, original: &Gain) -> [String; 2] {
        let Spread { value, low, high } = self.gain;
        let needed = self.needed_clients();
        [
            format!(
                "Best gain: {value:.2}× the original's best throughput (single rounds: {low:.2} to {high:.2}), with about {} open {}.",
                grouped(needed as f64),
                if needed == 1 { "request" } else { "requests" }
            ),
            match self.slower(original) {
                Slower::Never => {
                    "The result is not slower than the original at any measured load up to that.".into()
                }
                Slower::Below(clients) => {
                    format!("Below about {} open requests, the original is faster.", grouped(clients as f64))
                }
                Slower::AtPeak => "The original is faster even at that load.".into(),
            },
        ]
    }

    /// For each number of clients: that number, the throughput and latency of both deployments, and the gain.
    pub fn rows(&self, original: &Gain) -> Vec<[String; 6]> {
        let row = |scaled: &Load| {
            let original = original.at(scaled.clients);
            let or_dash =
                |cell: fn(&Load, &Load) -> String| original.map_or("-".into(), |load| cell(load, scaled));
            [
                grouped(scaled.clients as f64),
                or_dash(|original, _| grouped(original.throughput)),
                or_dash(|original, _| milliseconds(original.latency_us)),
                grouped(scaled.throughput),
                milliseconds(scaled.latency_us),
                or_dash(|original, scaled| format!("{:.2}×", scaled.throughput / original.throughput)),
            ]
        };
        self.curve.iter().map(row).collect()
    }

    /// A table that compares the deployment with the original, and the verdict.
    pub fn table(&self, original: &Gain) -> String {
        let [before, after] = [original, self].map(Gain::label);
        let width = before.len().max(after.len()).max(24) - 10;
        let mut out = format!("{before:>0$}  {after:>1$}\n", width + 21, width + 12);
        let header = ["clients", "op/s", "median ms", "op/s", "median ms", "gain"].map(String::from);
        for [clients, a, b, c, d, gain] in [header].into_iter().chain(self.rows(original)) {
            let _ = writeln!(out, "{clients:>7}  {a:>width$}  {b:>10}  {c:>width$}  {d:>10}  {gain:>7}");
        }
        out += &format!("\n{}\n", self.verdict(original).join("\n"));
        for gain in [original, self] {
            let RoleTime { role, cpu_us, .. } = gain.bottleneck();
            let busiest = match gain.workers {
                Some(workers) => format!("worker of `{}`, out of {workers}, runs `{role}`", gain.name),
                None => format!("node of `{}` is `{role}`", gain.name),
            };
            let _ = writeln!(out, "The busiest {busiest}, with {cpu_us:.2} µs per operation.");
            if gain.failed >= 0.005 {
                let _ = writeln!(
                    out,
                    "  Up to {:.0}% of its requests failed, and are not counted.",
                    100.0 * gain.failed
                );
            }
        }
        out
    }

    fn label(&self) -> String {
        format!("{}, {}", self.name, anabranch::core::count(self.nodes, "node"))
    }

    /// The CPU time of each role's busiest node.
    pub fn bars(&self) -> Vec<Bar> {
        let bar = |role: &RoleTime| Bar {
            name: format!("{} × {}", role.role, role.nodes),
            value: role.cpu_us,
            is_marked: role.role == self.bottleneck().role,
        };
        self.roles.iter().map(bar).collect()
    }
}

/// The loads at which a scaled protocol is slower than its original.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Slower {
    /// At none that was measured.
    Never,
    /// With fewer clients than about this number.
    Below(usize),
    /// Even at its best load.
    AtPeak,
}

/// A chart of latency against throughput. Each curve ends one load past its peak, where latency only grows.
pub fn chart<'a>(name: &str, gains: impl IntoIterator<Item = &'a Gain>) -> String {
    let line = |gain: &Gain| {
        let shown = gain.curve.iter().filter(|load| load.clients <= 4 * gain.needed_clients());
        let points =
            shown.map(|load| Point { x: load.throughput / 1000.0, y: load.latency_us / 1000.0, range: None });
        Line { name: gain.name.clone(), points: points.collect(), is_joined: true }
    };
    let lines = Vec::from_iter(gains.into_iter().map(line));
    page::lines(&format!("{name}: median latency in ms"), "thousand operations per second", &lines)
}

/// A whole number with commas between its thousands.
pub fn grouped(number: f64) -> String {
    match number.round() as u64 {
        small @ ..1000 => small.to_string(),
        large => format!("{},{:03}", grouped((large / 1000) as f64), large % 1000),
    }
}

fn milliseconds(us: f64) -> String {
    format!("{:.*}", if us < 1000.0 { 3 } else { 1 }, us / 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gain(throughputs: &[f64]) -> Gain {
        let load = |(clients, &throughput)| Load { clients, throughput, latency_us: 120.0, slowdown: 4 };
        Gain {
            name: "p".into(),
            nodes: 4,
            workers: None,
            gain: Spread::default(),
            as_run: None,
            curve: [64, 256, 1024, 4096].into_iter().zip(throughputs).map(load).collect(),
            roles: vec![RoleTime { role: "server".into(), nodes: 4, cpu_us: 1.0 }],
            failed: 0.0,
        }
    }

    #[test]
    fn the_verdict_has_the_load_that_a_gain_needs_and_the_break_even_load() {
        let (original, scaled) = (gain(&[1000.0; 3]), gain(&[500.0, 1500.0, 3800.0, 4000.0]));
        assert_eq!((scaled.needed_clients(), scaled.slower(&original)), (1024, Slower::Below(130)));
        assert_eq!(gain(&[980.0, 2000.0]).slower(&original), Slower::Never);
        assert_eq!(gain(&[500.0, 800.0, 900.0]).slower(&original), Slower::AtPeak);
        assert_eq!(gain(&[500.0, 1500.0, 900.0]).slower(&original), Slower::Below(130));
        let rows = scaled.rows(&original);
        assert_eq!(rows[2], ["1,024", "1,000", "0.120", "3,800", "0.120", "3.80×"]);
        assert_eq!(rows[3], ["4,096", "-", "-", "4,000", "0.120", "-"]);
    }
}
