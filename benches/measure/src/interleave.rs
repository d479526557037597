//! Measures several targets in turn, so that all are exposed to the same noise.

use super::Target;
use super::recorder::Recorder;
use super::report::{Measurement, Report};
use std::time::Duration;

/// The parameters of a measurement.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Numbers of clients.
    pub clients: Vec<usize>,
    /// The number of rounds. Reported figures are medians over the rounds.
    pub rounds: usize,
    /// The warm-up before each measurement.
    pub warm_up: Duration,
    /// Length of each measurement.
    pub duration: Duration,
    /// Called with a run's progress, from 0 to 1. [`interleave`] passes the run's name to `begin`.
    pub progress: Option<fn(f64)>,
}

impl Default for Plan {
    fn default() -> Plan {
        Plan {
            clients: vec![1, 64, 1024],
            rounds: 3,
            warm_up: Duration::from_millis(500),
            duration: Duration::from_secs(2),
            progress: None,
        }
    }
}

/// Measures every target with every number of clients, round by round. `begin` is called with the name of each run.
pub fn interleave(
    targets: &mut [Box<dyn Target>],
    plan: &Plan,
    mut begin: impl FnMut(&str),
) -> std::io::Result<Report> {
    let mut report = Report::default();
    for round in 0..plan.rounds.max(1) {
        for &clients in &plan.clients {
            // Rotate the order, so that no target always follows an idle machine.
            let n = targets.len();
            for i in 0..n {
                let target = &mut targets[(i + round) % n];
                begin(&format!("{}, {clients} clients, round {}", target.name(), round + 1));
                report.runs.push(measure(target.as_mut(), clients, plan)?);
            }
        }
    }
    report.targets = targets.iter().map(|t| t.name()).collect();
    Ok(report)
}

/// Measures one target once, with `clients` clients.
pub fn measure(target: &mut dyn Target, clients: usize, plan: &Plan) -> std::io::Result<Measurement> {
    let before = target.counters();
    let mut recorder = Recorder::new(clients, plan.warm_up, plan.duration, target.nodes());
    recorder.progress = plan.progress;
    let reported = target.reported_usage()?;
    recorder.is_reported = reported.is_some();
    target.drive(&mut recorder)?;
    if let Some((before, after)) = reported.zip(target.reported_usage()?) {
        recorder.use_reported(&before, &after);
    }
    let after = target.counters();
    Ok(Measurement::of(target.name(), &recorder, &before, &after))
}
