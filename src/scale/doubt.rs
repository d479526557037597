//! Decides whether a measurement is plausible, and measures again if not.

use crate::exit::Result;
use anabranch_measure::observed::Observed;
use anabranch_measure::{Gain, gain};

/// A gain is far from its prediction if either is this many times the other.
const FAR: f64 = 1.5;

/// One measurement: the original, then the scaled protocol at each number of nodes.
pub type Measurement = (Vec<Gain>, Observed);

/// The measurement to report.
pub struct Judged {
    pub gains: Vec<Gain>,
    /// Empty if the measurement is plausible. Otherwise the reason for doubt, followed by the observations.
    pub doubts: Vec<String>,
    /// Whether its figures may decide against the plan: they are plausible, or repeatable on an idle machine.
    pub is_decisive: bool,
}

/// Measures once, and again if the result is implausible. `predicted` has the gain of each scaled deployment.
pub fn measure(predicted: &[f64], mut run: impl FnMut() -> Result<Measurement>) -> Result<Judged> {
    let mut run = || run().inspect(|(gains, _)| print!("{}", gain::table(gains)));
    let plausible = |gains| Judged { gains, doubts: Vec::new(), is_decisive: true };
    let first = run()?;
    let Some((_, why)) = doubt(&first.0, predicted) else { return Ok(plausible(first.0)) };
    println!("\n{why}, so it is measured again.");
    let second = run()?;
    let Some((index, why)) = doubt(&second.0, predicted) else { return Ok(plausible(second.0)) };

    let mut doubts = vec![format!("{why}. The first measurement gave {}.", first.0[index].gain)];
    for (name, (gains, observed)) in [("first", &first), ("second", &second)] {
        let load = observed.other_load.map_or("unknown".into(), |cores| format!("{cores:.2} cores"));
        doubts.push(format!("Other load during the {name} measurement: {load}."));
        let events =
            [0, index].into_iter().filter_map(|at| Some((&gains[at], observed.deployments.get(at)?)));
        doubts.extend(
            events.map(|(gain, events)| {
                format!("Per 1000 requests to `{}` in the {name}: {events}.", gain.name)
            }),
        );
    }
    let agrees = first.0.iter().zip(&second.0).all(|(a, b)| !is_far(a.gain.value, b.gain.value));
    let is_idle = !first.1.is_disturbed() && !second.1.is_disturbed();
    if !(agrees && is_idle) {
        let why = if is_idle { "The two measurements disagree" } else { "The machine was busy" };
        doubts.push(format!(
            "{why}, so the deployment keeps the planned number of nodes. Measure again on an idle machine."
        ));
    }
    println!("\nThe measurement is still in doubt: {}", doubts.join("\n  "));
    let (gains, _) = if first.1.is_disturbed() || !second.1.is_disturbed() { second } else { first };
    Ok(Judged { gains, doubts, is_decisive: agrees && is_idle })
}

fn is_far(a: f64, b: f64) -> bool {
    a > FAR * b || b > FAR * a
}

/// The largest deployment whose gain is implausible, and why.
fn doubt(gains: &[Gain], predicted: &[f64]) -> Option<(usize, String)> {
    let of = |(index, predicted): (usize, &f64)| {
        let (gain, original) = (gains.get(index + 1)?, gains.first()?);
        let ratio = gain.nodes as f64 / original.nodes as f64;
        let why = match gain.gain.value {
            value if is_far(value, *predicted) => format!("far from the predicted {predicted:.2}×"),
            value if value > ratio => format!(
                "above the ratio of nodes, {ratio:.2}×, which is possible only if nodes of the original are partly idle"
            ),
            _ => return None,
        };
        Some((index + 1, format!("On {} nodes the gain of {} is {why}", gain.nodes, gain.gain)))
    };
    predicted.iter().enumerate().rev().find_map(of)
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_measure::gain::{RoleTime, Spread};
    use anabranch_measure::observed::Events;

    /// An original on 4 nodes, and this gain on 20.
    fn measurement(value: f64, other_load: f64) -> Measurement {
        let gain = |nodes, value| Gain {
            name: format!("on_{nodes}"),
            nodes,
            gain: Spread { value, low: value, high: value },
            throughput: Spread::default(),
            roles: vec![RoleTime { role: "node".into(), nodes, cpu_us: 1.0 }],
            failed: 0.0,
        };
        let (mut observed, mut events) = (Observed::default(), Events::default());
        events.negative = 0.25;
        (observed.other_load, observed.deployments) = (Some(other_load), vec![events; 2]);
        (vec![gain(4, 1.0), gain(20, value)], observed)
    }

    /// Judges these measurements against a prediction of 4.5, and asserts that all of them are used.
    fn judged(runs: &[(f64, f64)]) -> (f64, String, bool) {
        let mut runs = runs.iter().map(|(value, load)| measurement(*value, *load));
        let Ok(judged) = measure(&[4.5], || Ok(runs.next().unwrap())) else { panic!() };
        assert!(runs.next().is_none());
        (judged.gains[1].gain.value, judged.doubts.join("\n"), judged.is_decisive)
    }

    #[test]
    fn an_implausible_figure_is_measured_again() {
        assert_eq!(judged(&[(4.0, 0.0)]), (4.0, String::new(), true));
        assert_eq!(judged(&[(0.29, 1.0), (3.95, 0.0)]), (3.95, String::new(), true));
        assert_eq!(judged(&[(5.5, 0.0), (4.8, 0.0)]), (4.8, String::new(), true));
    }

    #[test]
    fn a_lasting_doubt_is_reported_with_what_was_observed() {
        let (value, said, is_decisive) = judged(&[(1.1, 0.0), (1.2, 0.0)]);
        assert!(value == 1.2 && is_decisive && said.contains("far from the predicted 4.50×"), "{said}");
        assert!(said.contains("gave 1.10×") && said.contains("250.0 responses `false`"), "{said}");
        assert!(judged(&[(5.5, 0.0), (5.6, 0.0)]).1.contains("above the ratio of nodes, 5.00×"));
    }

    #[test]
    fn a_busy_machine_or_a_disagreement_decides_nothing() {
        let (value, said, is_decisive) = judged(&[(0.3, 0.0), (0.29, 1.5)]);
        assert!(
            value == 0.3 && !is_decisive && said.contains("1.50 cores") && said.contains("was busy"),
            "{said}"
        );
        assert!(!judged(&[(0.3, 0.0), (2.0, 0.0)]).2);
    }
}
