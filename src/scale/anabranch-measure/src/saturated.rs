//! Measures the original and scaled forms of a protocol at saturation, in two ways.
//!
//! **Together** (`crowd_us`). Each node process is throttled to the same share of a CPU, as if it had its own slow
//! machine. Clients are added until throughput stops growing. This is unfair to the form with more nodes: they share
//! caches, so the same work costs each of them more.
//!
//! **Alone** (`alone_us`). One node of each role gets a dedicated core, and the other nodes and the clients run on the
//! remaining cores. The node keeps its CPU share, or gets a half or a quarter of it, so that it is the bottleneck. In a
//! closed loop nearly all operations then wait for it, as they would for the busiest of many machines. The other
//! instances of its role are throttled equally; otherwise a majority would leave it behind, and it would skip work.
//! Nothing is replayed or omitted: it is the real node in the real deployment, with its sockets.
//!
//! Both ways overestimate a node's cost on its own machine: the first through cold caches, and the second through the
//! small batches that a very small share needs to keep timers from firing. So the lower cost counts, for every form.
//! With a machine for each node, the most expensive node limits the throughput.

use super::Target;
use super::cores::Cores;
use super::interleave::{Plan, measure};
use super::report::{Measurement, NodeFigures, median};
use super::slice::{Slice, Slices};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::{Error, Result};

/// The largest number of clients that is tried.
const MOST_CLIENTS: usize = 1 << 16;
/// The minimum throughput gain for which the clients are doubled.
const GROWTH: f64 = 1.05;
/// A throughput gain of this size is not noise.
const PLAIN: f64 = 1.25;
/// The smallest CPU share of a node that is measured alone. With less, the protocol's timers would fire while it waits.
const LEAST: f64 = 0.01;
/// A node is the bottleneck if it uses this fraction of its CPU share.
const BOTTLENECK: f64 = 0.85;

/// A role's share of the work.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct RoleCost {
    /// The role.
    pub role: String,
    /// How many nodes it has.
    pub nodes: usize,
    /// The name of the role's most expensive node.
    pub dearest: String,
    /// Its process.
    pub pid: u32,
    /// Its CPU time, microseconds per operation of the whole deployment, while all run at once.
    pub crowd_us: f64,
    /// The same on a dedicated core, or `None` if this machine has only one core.
    pub alone_us: Option<f64>,
    /// The fraction of its CPU share that the node used when measured alone. A bottleneck uses all of it.
    pub alone_load: Option<f64>,
    /// The highest number of timer firings per operation. Unless it is near zero, the figures include retries or leader
    /// elections.
    pub timers: f64,
}

/// The figures of one form of the protocol: the original, or a scaled protocol.
#[derive(Clone, Debug, Serialize)]
pub struct Form {
    /// The target.
    pub target: String,
    /// How many nodes it has.
    pub nodes: usize,
    /// The number of clients beyond which throughput did not grow.
    pub clients: usize,
    /// Operations per second in each round, with every node throttled.
    pub throughput: Vec<f64>,
    /// Operations that failed or have an unknown outcome.
    pub failed: u64,
    /// The cost of each role.
    pub roles: Vec<RoleCost>,
}

/// The figures of all forms. The first is the original.
#[derive(Clone, Debug, Serialize)]
pub struct Saturated {
    /// The share of a CPU that each node had.
    pub slice: f64,
    /// The forms.
    pub forms: Vec<Form>,
}

/// Finds the fewest clients that reach peak throughput, by doubling and halving their number from `first`. Never tries
/// more than twice that number: extra clients would only wait, and the run would then measure retries.
///
/// The noise in one measurement can exceed a step's gain, in either direction. So unless the gain is clear, both
/// numbers are measured alternately, three times each, and the medians decide.
pub fn saturation<E>(
    first: usize,
    mut throughput: impl FnMut(usize) -> std::result::Result<f64, E>,
) -> std::result::Result<usize, E> {
    let mut found = BTreeMap::<usize, Vec<f64>>::new();
    let mut grows = |fewer: usize| {
        let mut of = |clients: usize, runs: usize| {
            let known = found.entry(clients).or_default();
            if known.len() < runs {
                known.push(throughput(clients)?);
            }
            Ok(median(known.clone()).unwrap_or(0.0))
        };
        for (runs, enough) in [(1, PLAIN), (2, PLAIN), (3, GROWTH)] {
            if of(fewer, runs)? * enough < of(2 * fewer, runs)? {
                return Ok(true);
            }
        }
        Ok(false)
    };
    let mut best = first;
    while best * 2 <= MOST_CLIENTS && grows(best)? {
        best *= 2;
    }
    // `first` may already be too large.
    while best <= first && best > 1 && !grows(best / 2)? {
        best /= 2;
    }
    Ok(best)
}

/// Measures all forms. `begin` is called with the name of each run.
pub fn saturated(
    targets: &mut [&mut dyn Target],
    slice: Slice,
    plan: &Plan,
    mut begin: impl FnMut(&str),
) -> Result<Saturated> {
    let mut slices = Slices::new().map_err(Error::other)?;
    let pids: Vec<u32> = targets.iter().flat_map(|t| t.nodes()).map(|n| n.pid).collect();
    let mut hold = |pids: &[u32], slice| -> Result<()> {
        pids.iter().try_for_each(|&pid| slices.hold(pid, slice)).map_err(Error::other)
    };

    hold(&pids, Some(slice))?;
    let first = plan.clients.iter().copied().max().unwrap_or(1024);
    // The search needs less precision, so its runs are shorter.
    let brief = Plan { duration: plan.duration / 2, ..plan.clone() };
    let mut clients = Vec::new();
    for target in targets.iter_mut() {
        let mut throughput = |clients| {
            begin(&format!("{}, each node {slice}, {clients} clients", target.name()));
            measure(*target, clients, &brief).map(|run| steady(&run))
        };
        // Discard the first run: memory is not yet allocated, and a leader may not be elected yet.
        throughput(first)?;
        clients.push(saturation(first, throughput)?);
    }
    let runs = rounds(targets.len(), plan, |at| {
        begin(&format!("{}, each node {slice}, {} clients", targets[at].name(), clients[at]));
        measure(targets[at], clients[at], plan)
    })?;
    hold(&pids, None)?;
    if let Some(run) = runs.iter().flatten().find(|run| run.operations <= run.refused + run.unknown) {
        return Err(Error::other(crate::gain::mostly_failed(&run.target, 0, run.refused, run.unknown)));
    }
    let mut forms: Vec<Form> = runs.iter().map(|runs| Form::of(runs)).collect();

    let Some(cores) = Cores::divided()? else { return Ok(Saturated { slice: slice.fraction(), forms }) };
    let rest = |one: u32| -> Vec<u32> {
        pids.iter().copied().filter(|&pid| pid != one).chain([std::process::id()]).collect()
    };
    let nodes: Vec<_> = targets.iter().map(|target| target.nodes()).collect();
    let with_peers = |form: usize, name: &str| -> Vec<u32> {
        nodes[form].iter().filter(|node| are_peers(&node.name, name)).map(|node| node.pid).collect()
    };
    let roles =
        forms.iter().enumerate().flat_map(|(form, f)| (0..f.roles.len()).map(move |role| (form, role)));
    let roles: Vec<(usize, usize)> = roles.collect();
    // Find the CPU share and the number of clients that make each node the bottleneck.
    let mut settings = Vec::new();
    for &(form, role) in &roles {
        let RoleCost { dearest, pid, .. } = &forms[form].roles[role];
        cores.alone(*pid, &rest(*pid))?;
        let held = with_peers(form, dearest);
        let (mut share, mut clients) = (slice.fraction(), clients[form]);
        loop {
            let slice = Slice::of(share).expect("a possible share");
            hold(&held, Some(slice))?;
            let mut load: f64 = 0.0;
            clients = saturation(clients, |clients| {
                begin(&format!("{dearest} of {} alone, {slice}, {clients} clients", forms[form].target));
                let run = measure(targets[form], clients, &brief)?;
                load =
                    run.nodes.iter().filter(|n| held.contains(&n.pid)).fold(load, |most, n| most.max(n.load));
                Ok::<_, Error>(steady(&run))
            })?;
            if load >= BOTTLENECK * share || share / 2.0 < LEAST {
                settings.push((slice, clients));
                break;
            }
            // Halve the clients too, so that latency stays the same.
            (share, clients) = (share / 2.0, (clients / 2).max(1));
        }
        hold(&held, None)?;
    }
    let runs = rounds(roles.len(), plan, |at| {
        let ((form, role), (slice, clients)) = (roles[at], settings[at]);
        let RoleCost { dearest, pid, .. } = &forms[form].roles[role];
        begin(&format!("{dearest} of {} alone, {slice}, {clients} clients", forms[form].target));
        cores.alone(*pid, &rest(*pid))?;
        let held = with_peers(form, dearest);
        hold(&held, Some(slice))?;
        let run = measure(targets[form], clients, plan)?;
        hold(&held, None)?;
        Ok(run)
    })?;
    for ((&(form, role), runs), (slice, _)) in roles.iter().zip(&runs).zip(&settings) {
        let cost = &mut forms[form].roles[role];
        let of = |figure: fn(&NodeFigures) -> f64| {
            median(runs.iter().flat_map(|m| &m.nodes).filter(|n| n.pid == cost.pid).map(figure).collect())
        };
        cost.alone_load = of(|n| n.load).map(|load| load / slice.fraction());
        cost.alone_us = of(|n| n.cpu_us);
        cost.timers = cost.timers.max(of(timers).unwrap_or(0.0));
    }
    cores.together(&rest(0))?;
    Ok(Saturated { slice: slice.fraction(), forms })
}

/// Whether two nodes, named `role.instance` or `role.instance.partition`, differ in their instance at most.
fn are_peers(a: &str, b: &str) -> bool {
    [0, 2].iter().all(|&at| a.split('.').nth(at) == b.split('.').nth(at))
}

/// A run's throughput, or 0 if clients averaged fewer than two responses. Until the clients have queued up at the
/// slowest partition, the others respond more than their share, and more clients would always seem to help.
fn steady(run: &Measurement) -> f64 {
    if run.operations >= 2 * run.clients as u64 { run.throughput } else { 0.0 }
}

/// Timer firings per operation.
fn timers(node: &NodeFigures) -> f64 {
    node.counters.get("timers_fired").copied().unwrap_or(0.0)
}

/// Runs `n` measurements in turn, round by round, and returns the runs of each. The order rotates, so that none always
/// follows an idle machine.
fn rounds(
    n: usize,
    plan: &Plan,
    mut run: impl FnMut(usize) -> Result<Measurement>,
) -> Result<Vec<Vec<Measurement>>> {
    let mut runs = vec![Vec::new(); n];
    for round in 0..plan.rounds.max(1) {
        for i in 0..n {
            let at = (i + round) % n;
            runs[at].push(run(at)?);
        }
    }
    Ok(runs)
}

impl Form {
    /// Summarises the runs with all nodes throttled.
    fn of(runs: &[Measurement]) -> Form {
        let first = runs.first().expect("at least one round");
        let mut roles: Vec<RoleCost> = Vec::new();
        for node in &first.nodes {
            let of = |figure: fn(&NodeFigures) -> f64| {
                let all = runs.iter().flat_map(|m| &m.nodes).filter(|n| n.pid == node.pid);
                median(all.map(figure).collect()).unwrap_or(0.0)
            };
            let (crowd_us, timers) = (of(|n| n.cpu_us), of(timers));
            let name = node.name.split('.').next().unwrap_or(&node.name);
            let found = roles.iter_mut().find(|r| r.role == name);
            let (dearest, pid) = (node.name.clone(), node.pid);
            match found {
                None => roles.push(RoleCost {
                    role: name.to_owned(),
                    nodes: 1,
                    dearest,
                    pid,
                    crowd_us,
                    alone_us: None,
                    alone_load: None,
                    timers,
                }),
                Some(role) => {
                    role.nodes += 1;
                    role.timers = role.timers.max(timers);
                    if crowd_us > role.crowd_us {
                        (role.dearest, role.pid, role.crowd_us) = (dearest, pid, crowd_us);
                    }
                }
            }
        }
        Form {
            target: first.target.clone(),
            nodes: first.nodes.len(),
            clients: first.clients,
            throughput: runs.iter().map(|m| m.throughput).collect(),
            failed: runs.iter().map(|m| m.refused + m.unknown).sum(),
            roles,
        }
    }

    /// The bottleneck role with a machine for each node, and its cost.
    fn busiest(&self) -> Option<(&str, f64)> {
        let cost = |r: &RoleCost| Some(r.alone_us?.min(r.crowd_us));
        let costs: Option<Vec<(&str, f64)>> = self.roles.iter().map(|r| Some((&*r.role, cost(r)?))).collect();
        costs?.into_iter().max_by(|a, b| a.1.total_cmp(&b.1))
    }
}

impl Saturated {
    /// The measured throughput of `form` relative to the original's, with every node throttled: the median of the
    /// rounds.
    pub fn raw(&self, form: &Form) -> f64 {
        let pairs = form.throughput.iter().zip(&self.forms[0].throughput);
        median(pairs.map(|(scaled, base)| scaled / base.max(1e-9)).collect()).unwrap_or(0.0)
    }

    /// The throughput of `form` relative to the original's with a machine for each node, from the costs of their
    /// bottlenecks.
    pub fn corrected(&self, form: &Form) -> Option<f64> {
        Some(self.forms[0].busiest()?.1 / form.busiest()?.1.max(1e-9))
    }

    /// All figures, as text.
    pub fn text(&self) -> String {
        let mut out = format!("every node limited to {}% of a CPU, at saturation\n", self.slice * 100.0);
        let wide = self.forms.iter().map(|f| f.target.len()).max().unwrap_or(0).max(8);
        let _ = writeln!(out, "  {:wide$} {:>5} {:>7} {:>9} {:>7}", "", "nodes", "clients", "op/s", "ratio");
        for form in &self.forms {
            let throughput = median(form.throughput.clone()).unwrap_or(0.0);
            let (Form { target, nodes, clients, .. }, raw) = (form, self.raw(form));
            let _ = writeln!(out, "  {target:wide$} {nodes:>5} {clients:>7} {throughput:>9.0} {raw:>6.2}×");
            if form.failed > 0 {
                let _ = writeln!(out, "  {:wide$} {} operations failed", "", form.failed);
            }
        }
        let _ = writeln!(
            out,
            "\nbusiest node of each role, µs of CPU time per operation\n  {:wide$} {:14} {:>5} {:>9} {:>9} {:>9} {:>9}",
            "", "role", "nodes", "together", "alone", "its load", "timers/op"
        );
        for form in &self.forms {
            for role in &form.roles {
                let alone = role.alone_us.map_or("-".into(), |us| format!("{us:.3}"));
                let load = role.alone_load.map_or("-".into(), |load| format!("{:.0}%", load * 100.0));
                let RoleCost { role, nodes, crowd_us, timers, .. } = role;
                let _ = writeln!(
                    out,
                    "  {:wide$} {role:14} {nodes:>5} {crowd_us:>9.3} {alone:>9} {load:>9} {timers:>9.3}",
                    form.target
                );
            }
        }
        for form in &self.forms[1..] {
            let (Some(ratio), Some(from), Some(to)) =
                (self.corrected(form), self.forms[0].busiest(), form.busiest())
            else {
                let _ = writeln!(out, "\nthis machine has one core: no node can be measured alone");
                break;
            };
            let _ = writeln!(
                out,
                "\n{} over {}: {:.2}× as it ran, {ratio:.2}× with a machine for each node ({} {:.3} → {} {:.3} µs)",
                form.target,
                self.forms[0].target,
                self.raw(form),
                from.0,
                from.1,
                to.0,
                to.1
            );
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;

    /// The number of clients found for a load curve, and the number of measurements needed.
    fn found(curve: impl Fn(usize) -> f64) -> (usize, usize) {
        let mut steps = 0;
        let clients = saturation(16, |clients| {
            steps += 1;
            Ok::<_, Infallible>(curve(clients))
        });
        (clients.unwrap(), steps)
    }

    #[test]
    fn saturation_finds_the_fewest_clients_at_peak_throughput() {
        let flat = |most: f64| move |clients: usize| (clients as f64).min(most);
        assert_eq!(found(flat(1000.0)), (1024, 12));
        assert_eq!(found(flat(16.0)), (16, 7));
        assert_eq!(found(flat(4.0)), (4, 13), "the first number was too great");
        // Throughput falls past the peak, and the search stops soon after it.
        let mut most = 0;
        let peak = saturation(16, |clients| {
            most = most.max(clients);
            Ok::<_, Infallible>(if clients <= 256 { clients as f64 } else { 1e4 / clients as f64 })
        });
        assert_eq!((peak, most), (Ok(256), 512));
        // One noisy measurement does not end the search, whether it is too low or too high.
        for off in [0.0, 3.0] {
            let mut disturbed = false;
            let found = saturation(16, |clients| {
                let first = clients == 64 && !disturbed;
                disturbed |= first;
                Ok::<_, Infallible>(flat(500.0)(clients) * if first { off } else { 1.0 })
            });
            assert_eq!(found, Ok(512), "{off}");
        }
        // The number of clients is capped even if throughput keeps growing.
        assert_eq!(saturation(16, |clients| Ok::<_, Infallible>(clients as f64)), Ok(MOST_CLIENTS));
    }

    fn form(target: &str, throughput: &[f64], roles: &[(&str, f64, Option<f64>)]) -> Form {
        let role = |&(role, crowd_us, alone_us): &(&str, f64, Option<f64>)| RoleCost {
            role: role.into(),
            nodes: 1,
            dearest: format!("{role}.0"),
            pid: 1,
            crowd_us,
            alone_us,
            alone_load: alone_us.map(|_| 1.0),
            timers: 0.0,
        };
        let roles = roles.iter().map(role).collect();
        Form { target: target.into(), nodes: 1, clients: 64, throughput: throughput.into(), failed: 0, roles }
    }

    #[test]
    fn peers_have_the_same_role_and_partition() {
        assert!(are_peers("replica.0", "replica.2") && are_peers("acceptor.0.3", "acceptor.1.3"));
        assert!(!are_peers("replica.0", "proposer.0") && !are_peers("acceptor.0.3", "acceptor.0.4"));
    }

    #[test]
    fn ratios_are_by_round_and_by_the_bottleneck_alone() {
        let base = form("p", &[10.0, 20.0], &[("c", 4.0, Some(3.0)), ("q", 1.0, Some(0.5))]);
        let scaled = form("s", &[30.0, 60.0], &[("c", 1.0, Some(0.25)), ("q", 1.25, Some(0.5))]);
        let all = Saturated { slice: 0.05, forms: vec![base.clone(), scaled] };
        assert_eq!((all.raw(&all.forms[1]), all.corrected(&all.forms[1])), (3.0, Some(6.0)));
        let text = all.text();
        assert!(text.contains("s over p: 3.00× as it ran, 6.00× with a machine for each node"), "{text}");
        let slowed = form("s", &[30.0, 60.0], &[("c", 1.0, Some(1.5))]);
        let slowed = Saturated { slice: 0.05, forms: vec![base.clone(), slowed] };
        assert_eq!(slowed.corrected(&slowed.forms[1]), Some(3.0));
        let one = Saturated { slice: 0.05, forms: vec![base, form("s", &[30.0, 60.0], &[("c", 1.0, None)])] };
        assert_eq!(one.corrected(&one.forms[1]), None);
        assert!(one.text().contains("this machine has one core"));
    }
}
