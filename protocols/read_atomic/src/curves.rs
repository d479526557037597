//! Benchmarks of latency and throughput as the workload and the shims' configuration vary.

use crate::anomalies::{AccessPath, Counted, Load, count};
use crate::client::Error;
use crate::service::{CACHE, Service};
use crate::storage::{Retrying, Storage};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use std::sync::Arc;
use std::time::Duration;

/// A chart of several lines over one x-axis.
pub struct Chart {
    /// The label of the x-axis: the varied parameter.
    pub x: &'static str,
    /// The label of the y-axis: the measured quantity.
    pub y: &'static str,
    /// Each line's name and points. A point is an x value and the measurements of all rounds.
    pub lines: Vec<(&'static str, Vec<(u32, Vec<f64>)>)>,
}

impl Chart {
    fn new(x: &'static str, y: &'static str) -> Chart {
        Chart { x, y, lines: Vec::new() }
    }

    fn add(&mut self, name: &'static str, x: u32, y: f64) {
        let line = self.lines.iter().position(|line| line.0 == name).unwrap_or_else(|| {
            self.lines.push((name, Vec::new()));
            self.lines.len() - 1
        });
        let points = &mut self.lines[line].1;
        match points.iter_mut().find(|point| point.0 == x) {
            Some((_, all)) => all.push(y),
            None => points.push((x, vec![y])),
        }
    }

    /// The medians of each line.
    pub fn medians(&self) -> impl Iterator<Item = (&'static str, Vec<(u32, f64)>)> {
        self.lines.iter().map(|(name, points)| {
            let median = |(x, all): &(u32, Vec<f64>)| {
                let mut all = all.clone();
                all.sort_by(f64::total_cmp);
                (*x, all[(all.len() - 1) / 2])
            };
            (*name, points.iter().map(median).collect())
        })
    }
}

fn start(storage: &Arc<dyn Storage>, nodes: u32, cache: usize, collects: bool) -> Result<Service, Error> {
    // Either collects garbage early, so that deletions happen during the measurement, or not at all.
    let remember = if collects { 500 } else { 86_400_000 };
    let change = |deployment: Deployment| {
        deployment.with_param("retention", Value::Int(200)).with_param("remember", Value::Int(remember))
    };
    let started = Service::start_with(storage.clone(), nodes, cache, change);
    started.map_err(|error| Error::Unavailable(error.to_string()))
}

fn median(counted: &Counted) -> f64 {
    counted.percentile(50).as_secs_f64() * 1000.0
}

/// Measures all charts `rounds` times. Each round covers every point, so that background noise affects all points
/// alike.
pub async fn measure(
    storage: &Arc<dyn Storage>,
    rounds: u32,
    transactions: u32,
) -> Result<[Chart; 3], Error> {
    let ms = "median of a transaction, ms";
    let mut reads = Chart::new("reads among 10 operations, %", ms);
    let mut functions = Chart::new("functions of 1 write and 2 reads", ms);
    let mut nodes = Chart::new("nodes", "thousands a second that they allow");
    let load = Load { transactions, pause: Duration::ZERO, ..Load::default() };
    // The nodes retry failed operations, so the baseline must too.
    let plain = AccessPath::Plain(Arc::new(Retrying::new(storage.clone())));
    for _ in 0..rounds {
        for (name, cache) in [("with a cache", CACHE), ("without", 0)] {
            let service = start(storage, 1, cache, true)?;
            let shim = AccessPath::Shim(service.client().await?);
            for read in 0..=5 {
                let load = Load { writes: 5 - read, reads: read, ..load.clone() };
                reads.add(name, read * 20, median(&count(&shim, &load).await?));
            }
            if cache == 0 {
                continue;
            }
            for n in [1, 2, 4, 6, 8, 10] {
                let load = Load { functions: n, ..load.clone() };
                for (name, path) in [("read-atomic", &shim), ("storage as it is", &plain)] {
                    functions.add(name, n, median(&count(path, &load).await?));
                }
            }
        }
        for n in [1, 2, 4, 8] {
            for (name, collects) in [("old versions deleted", true), ("all kept", false)] {
                let service = start(storage, n, CACHE, collects)?;
                let shim = AccessPath::Shim(service.client().await?);
                let load = Load { transactions: 4 * transactions, clients: 256, ..load.clone() };
                nodes.add(name, n, allowed(&service, &shim, &load).await?.1 / 1000.0);
            }
        }
    }
    Ok([reads, functions, nodes])
}

/// Runs the workload. Returns its results, and the transactions per second that the shims could sustain with one CPU
/// each, estimated from the CPU time of the busiest shim.
pub async fn allowed(service: &Service, path: &AccessPath, load: &Load) -> Result<(Counted, f64), Error> {
    let before = service.cpu();
    let counted = count(path, load).await?;
    let busiest = service.cpu().into_iter().zip(before).map(|(now, before)| now.saturating_sub(before)).max();
    let allowed = f64::from(counted.transactions) / busiest.unwrap_or_default().as_secs_f64();
    Ok((counted, allowed))
}
