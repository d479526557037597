//! Compares an original protocol with a scaled one as they ran, with the same number of clients.
//!
//! Nodes on one machine share its cores, so this says little about separate machines. [`gains`](crate::gains) does.

use super::report::{Measurement, NodeFigures, Report, median};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The figures of one target at one number of clients: medians over the rounds.
#[derive(Clone, Debug, Serialize)]
pub struct Side {
    /// The target.
    pub target: String,
    /// Closed-loop clients.
    pub clients: usize,
    /// Measured operations per second.
    pub throughput: f64,
    /// Measured median latency in microseconds.
    pub(crate) p50_us: f64,
    /// The role of the busiest node.
    pub busiest: String,
    /// Its CPU time, microseconds per operation of the whole deployment.
    pub(crate) busiest_cpu_us: f64,
    /// The operations per second that the busiest node would sustain on its own CPU.
    pub allowed: f64,
    /// The messages and requests that the busiest node receives per tick.
    pub(crate) busiest_batch: f64,
    /// CPU time of all nodes together, microseconds per operation.
    pub(crate) total_cpu_us: f64,
    /// Operations that failed or have an unknown outcome, in all rounds.
    pub failed: u64,
    /// Every role.
    pub roles: Vec<RoleFigures>,
}

/// One role's CPU time and batch size.
#[derive(Clone, Debug, Serialize)]
pub struct RoleFigures {
    /// The role.
    pub role: String,
    /// How many nodes it has.
    pub nodes: usize,
    /// CPU time of all its nodes, microseconds per operation.
    pub cpu_us: f64,
    /// CPU time of its busiest node, microseconds per operation.
    pub(crate) busiest_cpu_us: f64,
    /// The messages and requests that its busiest node receives per tick.
    pub batch: f64,
}

/// Two sides and their ratios.
#[derive(Clone, Debug, Serialize)]
pub struct Comparison {
    /// The original protocol.
    pub base: Side,
    /// The scaled protocol.
    pub scaled: Side,
    /// The ratio of measured throughputs, scaled to original.
    pub throughput: f64,
    /// The ratio of the total CPU times, scaled to original.
    pub(crate) total_cpu: f64,
}

/// Messages and requests per macro-step. Deferred ticks take no new input, so they are not counted.
fn batch(node: &NodeFigures) -> f64 {
    let of = |name: &str| node.counters.get(name).copied().unwrap_or(0.0);
    let ticks = of("steps");
    if ticks > 0.0 { (of("messages_in") + of("requests_in")) / ticks } else { 0.0 }
}

/// A node's role, or a worker's host.
fn role(node: &NodeFigures) -> &str {
    node.name.rsplit_once(':').or_else(|| node.name.split_once('.')).map_or(&*node.name, |(group, _)| group)
}

impl Side {
    /// The figures of `target` with `clients` clients, or `None` if there was no such run.
    pub fn of(report: &Report, target: &str, clients: usize) -> Option<Side> {
        let runs: Vec<&Measurement> = report.runs_of(target, clients).collect();
        let mid = |figure: &dyn Fn(&Measurement) -> f64| median(runs.iter().map(|m| figure(m)).collect());
        let busiest_of =
            |m: &Measurement| m.nodes.iter().max_by(|a, b| a.cpu_us.total_cmp(&b.cpu_us)).cloned();
        let mut names: BTreeMap<&str, usize> = BTreeMap::new();
        let mut order = Vec::new();
        for node in &runs.first()?.nodes {
            *names.entry(role(node)).or_insert_with(|| {
                order.push(role(node));
                0
            }) += 1;
        }
        let roles = order.iter().map(|&name| {
            let nodes_of_role = |m: &Measurement| -> Vec<NodeFigures> {
                m.nodes.iter().filter(|n| role(n) == name).cloned().collect()
            };
            let top =
                |m: &Measurement| nodes_of_role(m).into_iter().max_by(|a, b| a.cpu_us.total_cmp(&b.cpu_us));
            Some(RoleFigures {
                role: name.to_owned(),
                nodes: names[name],
                cpu_us: mid(&|m| nodes_of_role(m).iter().map(|n| n.cpu_us).sum())?,
                busiest_cpu_us: mid(&|m| top(m).map_or(0.0, |n| n.cpu_us))?,
                batch: mid(&|m| top(m).map_or(0.0, |n| batch(&n)))?,
            })
        });
        let roles: Vec<RoleFigures> = roles.collect::<Option<_>>()?;
        let most = roles.iter().max_by(|a, b| a.busiest_cpu_us.total_cmp(&b.busiest_cpu_us))?;
        let busiest_cpu_us = mid(&Measurement::busiest_cpu_us)?;
        Some(Side {
            target: target.to_owned(),
            clients,
            throughput: mid(&|m| m.throughput)?,
            p50_us: mid(&|m| m.latency_us.p50)?,
            busiest: most.role.clone(),
            busiest_cpu_us,
            allowed: if busiest_cpu_us > 0.0 { 1e6 / busiest_cpu_us } else { 0.0 },
            busiest_batch: mid(&|m| busiest_of(m).map_or(0.0, |n| batch(&n)))?,
            total_cpu_us: mid(&|m| m.nodes.iter().map(|n| n.cpu_us).sum())?,
            failed: runs.iter().map(|m| m.unknown + m.refused).sum(),
            roles,
        })
    }
}

/// Compares a scaled target with its original, `base`, at each number of clients.
pub fn comparisons(report: &Report, base: &str, scaled: &str) -> Vec<Comparison> {
    let sides = |clients| Some(pair(&Side::of(report, base, clients)?, &Side::of(report, scaled, clients)?));
    report.clients().into_iter().filter_map(sides).collect()
}

fn pair(base: &Side, scaled: &Side) -> Comparison {
    let over = |a: f64, b: f64| if b > 0.0 { a / b } else { 0.0 };
    Comparison {
        throughput: over(scaled.throughput, base.throughput),
        total_cpu: over(scaled.total_cpu_us, base.total_cpu_us),
        base: base.clone(),
        scaled: scaled.clone(),
    }
}

impl Comparison {
    /// Both sides, their ratios, and every role's CPU time before and after.
    pub fn text(&self) -> String {
        let mut out = String::new();
        let Comparison { base, scaled, .. } = self;
        let width = base.target.len().max(scaled.target.len()).max(8);
        let _ = writeln!(out, "{} against {}, as run", scaled.target, base.target);
        let _ = writeln!(
            out,
            "  {:width$} {:>7} {:>9} {:>9}  {:16} {:>9} {:>9} {:>9} {:>10}",
            "", "clients", "op/s", "p50 µs", "busiest", "its µs/op", "limit/s", "its batch", "all µs/op"
        );
        for side in [base, scaled] {
            let _ = writeln!(
                out,
                "  {:width$} {:>7} {:>9.0} {:>9.1}  {:16} {:>9.3} {:>9.0} {:>9.1} {:>10.3}",
                side.target,
                side.clients,
                side.throughput,
                side.p50_us,
                side.busiest,
                side.busiest_cpu_us,
                side.allowed,
                side.busiest_batch,
                side.total_cpu_us,
            );
            if side.failed > 0 {
                let _ = writeln!(out, "  {:width$} {} operations failed", "", side.failed);
            }
        }
        let _ = writeln!(
            out,
            "  {:width$} {:>7} {:>8.2}× {:>9}  {:16} {:>9} {:>9} {:>9} {:>9.2}×",
            "ratio", "", self.throughput, "", "", "", "", "", self.total_cpu
        );
        let _ = writeln!(
            out,
            "\n  {:16} {:>6} {:>11} {:>9} {:>7}   {:>6} {:>11} {:>9} {:>7}",
            "role", "nodes", "µs/op each", "all", "batch", "nodes", "µs/op each", "all", "batch"
        );
        let mut names: Vec<&str> = base.roles.iter().map(|r| r.role.as_str()).collect();
        names.extend(scaled.roles.iter().map(|r| r.role.as_str()));
        let mut seen = Vec::new();
        names.retain(|name| !seen.contains(name) && (seen.push(*name), true).1);
        let cells = |side: &Side, name: &str| match side.roles.iter().find(|r| r.role == name) {
            None => format!("{:>6} {:>11} {:>9} {:>7}", "-", "-", "-", "-"),
            Some(r) => {
                format!("{:>6} {:>11.3} {:>9.3} {:>7.1}", r.nodes, r.busiest_cpu_us, r.cpu_us, r.batch)
            }
        };
        for name in names {
            let _ = writeln!(out, "  {name:16} {}   {}", cells(base, name), cells(scaled, name));
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Latency;

    /// A run of nodes with (name, CPU per operation, batch).
    fn run(target: &str, clients: usize, throughput: f64, nodes: &[(&str, f64, f64)]) -> Measurement {
        let node = |&(name, cpu_us, batch): &(&str, f64, f64)| NodeFigures {
            name: name.into(),
            pid: 1,
            cpu_us,
            user_us: 0.0,
            system_us: 0.0,
            wakeups: 0.0,
            preemptions: 0.0,
            load: 0.0,
            rss_mib: 0.0,
            batch: None,
            tick_us: None,
            counters: [("steps", 0.5), ("messages_in", batch / 2.0)].map(|(k, v)| (k.to_string(), v)).into(),
        };
        Measurement {
            target: target.into(),
            clients,
            seconds: 1.0,
            operations: 1,
            refused: 0,
            unknown: 0,
            throughput,
            latency_us: Latency::default(),
            nodes: nodes.iter().map(node).collect(),
            client_cpu_us: 0.0,
            wakeups: 0.0,
            busiest: None,
            allowed: None,
        }
    }

    #[test]
    fn ratios_are_scaled_over_base() {
        let runs = vec![
            run("p", 10, 100.0, &[("c.0", 4.0, 20.0), ("q.0", 1.0, 5.0)]),
            run("s", 10, 150.0, &[("c.0", 2.0, 4.0), ("e.0.0", 1.0, 4.0), ("e.0.1", 1.5, 4.0)]),
            run("s", 50, 200.0, &[("c.0", 1.0, 19.0), ("e.0.0", 0.5, 9.0), ("e.0.1", 0.5, 9.0)]),
        ];
        let report = Report { targets: vec!["p".into(), "s".into()], runs };
        let all = comparisons(&report, "p", "s");
        let [same] = &all[..] else { panic!("one comparison, not {all:?}") };
        assert_eq!((same.scaled.clients, same.throughput, same.total_cpu), (10, 1.5, 0.9));
        let e = same.scaled.roles.iter().find(|r| r.role == "e").expect("the role");
        assert_eq!((e.nodes, e.cpu_us, e.busiest_cpu_us), (2, 2.5, 1.5));
        let text = same.text();
        assert!(text.contains("s against p, as run"), "{text}");
        assert!(text.contains("ratio") && text.contains("1.50×") && text.contains("0.90×"), "{text}");
    }
}
