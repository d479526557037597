//! Chooses the deployment's size from the measurement, and decides whether the plan pays.

use anabranch_measure::gain::{AsRun, grouped, method};
use anabranch_measure::{Gain, Gains};
use anabranch_rewriter::plan::search::Prediction;

/// A measured gain below this is within the noise.
const LEAST_GAIN: f64 = 1.05;
/// Without `--clients`, a smaller deployment replaces the planned one if it gains this much more.
const CLEARLY_BETTER: f64 = 1.2;
/// With `--clients`, the smallest deployment is chosen that has this share of the best gain.
const AS_GOOD: f64 = 0.95;
/// With this share of a core, the load generator limits the throughput.
const SATURATED: f64 = 0.9;

/// The sizes to measure: evenly spaced smaller deployments, followed by the planned one. Under a light load the
/// smallest deployment that changes anything may be the best, so that is one of them if a load is given.
pub fn candidates(curve: &[Prediction], planned: Prediction, clients: Option<usize>) -> Vec<Prediction> {
    let smaller =
        Vec::from_iter(curve.iter().filter(|size| size.nodes < planned.nodes && size.gain >= LEAST_GAIN));
    let mut picked = match clients {
        Some(_) => vec![0, smaller.len() / 3, smaller.len() * 2 / 3],
        None => vec![smaller.len() / 2],
    };
    picked.dedup();
    picked.into_iter().filter_map(|i| smaller.get(i).copied().cloned()).chain([planned]).collect()
}

/// The measurement of a plan's sizes.
pub struct Measured {
    pub original: Gain,
    /// The scaled protocol with ascending numbers of nodes. The last is the planned size.
    pub sizes: Vec<Gain>,
    /// The index of the size that is written.
    pub chosen: usize,
    /// The load that decides. Without it, each deployment has its best load.
    clients: Option<usize>,
    warning: Option<String>,
}

impl Measured {
    pub fn new(Gains { mut gains, warning }: Gains, clients: Option<usize>) -> Measured {
        let mut measured = Measured { original: gains.remove(0), sizes: gains, chosen: 0, clients, warning };
        let gains = Vec::from_iter(measured.sizes.iter().map(|size| measured.gain(size)));
        measured.chosen = choose(&gains, clients.is_some());
        measured
    }

    pub fn result(&self) -> &Gain {
        &self.sizes[self.chosen]
    }

    pub fn is_resized(&self) -> bool {
        self.chosen + 1 < self.sizes.len()
    }

    /// The gain that decides.
    pub fn gain(&self, size: &Gain) -> f64 {
        self.clients.and_then(|clients| size.ratio_at(&self.original, clients)).unwrap_or(size.gain.value)
    }

    /// The load that decides, as the end of a phrase.
    pub fn load(&self) -> String {
        self.clients
            .map_or(String::new(), |clients| format!(" with {} open requests", grouped(clients as f64)))
    }

    /// The sentences that follow the verdict on the result.
    pub fn remarks(&self) -> Vec<String> {
        let gain = |size: &Gain| format!("{:.2}× on {} nodes", self.gain(size), size.nodes);
        let others = self.sizes.iter().enumerate().filter(|(i, _)| *i != self.chosen);
        let others = Vec::from_iter(others.map(|(_, size)| gain(size))).join(", ");
        let remarks = [
            self.clients.map(|_| format!("Your gain{}: {}.", self.load(), gain(self.result()))),
            (!others.is_empty()).then(|| format!("Other sizes{}: {others}.", self.load())),
            self.is_resized()
                .then(|| format!("More nodes gain no more, so the deployment gets {}.", self.result().nodes)),
            Some(method(self.original.workers.is_some())),
            self.as_run(),
            self.warning.clone(),
        ];
        remarks.into_iter().flatten().collect()
    }

    fn as_run(&self) -> Option<String> {
        let (before, AsRun { gain, clients, throughput, load_generator }) =
            (self.original.as_run?, self.result().as_run?);
        Some(format!(
            "As run on this machine, without slowing: {gain}, {} op/s with {} open requests against {} with {}. \
             The load generator shares the cores, and used {:.0}% of one.",
            grouped(throughput),
            grouped(clients as f64),
            grouped(before.throughput),
            grouped(before.clients as f64),
            100.0 * load_generator
        ))
    }

    /// Whether the result gains, and is not slower than the original as run.
    pub fn pays(&self) -> bool {
        let is_slower = |run: AsRun| run.gain.value < 1.0 && run.load_generator < SATURATED;
        self.gain(self.result()) >= LEAST_GAIN && !self.result().as_run.is_some_and(is_slower)
    }

    pub fn text(&self) -> String {
        format!("{}{}\n", self.result().table(&self.original), self.remarks().join("\n"))
    }

    /// Why the plan is not written, if it gains nothing.
    pub fn rejection(&self) -> Option<String> {
        let best = self.sizes.iter().max_by(|a, b| a.gain.value.total_cmp(&b.gain.value))?;
        let help = match self.clients {
            Some(_) if best.gain.value >= LEAST_GAIN => format!(
                "keep the original; on {} nodes the plan gains {:.2}× with about {} open requests",
                best.nodes,
                best.gain.value,
                grouped(best.needed_clients() as f64)
            ),
            _ => format!("after the rewrite, `{}` limits the throughput", best.bottleneck().role),
        };
        (!self.pays()).then(|| {
            format!(
                "the best plan gains nothing{} when it is measured, so nothing is written\n  help: {help}",
                self.load()
            )
        })
    }
}

/// The index of the size to write. If no size gains, that is the last.
fn choose(gains: &[f64], is_load_given: bool) -> usize {
    let (last, best) = (gains.len() - 1, gains.iter().copied().fold(0.0, f64::max));
    let least = match is_load_given {
        true => AS_GOOD * best,
        false if gains[last] >= LEAST_GAIN && best < CLEARLY_BETTER * gains[last] => return last,
        false => best,
    };
    gains.iter().position(|gain| *gain >= least.max(LEAST_GAIN)).unwrap_or(last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_measure::gain::{Load, RoleTime, Spread};

    #[test]
    fn a_plan_that_pays_only_at_a_higher_load_is_rejected() {
        let gain = |nodes, throughputs: [f64; 2]| {
            let load = |(clients, throughput)| Load { clients, throughput, latency_us: 1.0, slowdown: 4 };
            Gain {
                name: "p".into(),
                nodes,
                workers: None,
                as_run: None,
                gain: Spread { value: throughputs[1], ..Spread::default() },
                curve: [200, 10_000].into_iter().zip(throughputs).map(load).collect(),
                roles: vec![RoleTime { role: "server".into(), nodes, cpu_us: 1.0 }],
                failed: 0.0,
            }
        };
        let gains = Gains {
            gains: vec![gain(4, [1.0; 2]), gain(9, [1.0, 2.0]), gain(20, [0.8, 6.0])],
            warning: None,
        };
        let why = Measured::new(gains.clone(), Some(200)).rejection().unwrap();
        assert!(why.contains("nothing with 200 open") && why.contains("6.00× with about 10,000"), "{why}");
        let mut at_best = Measured::new(gains, None);
        assert_eq!((at_best.result().nodes, at_best.rejection()), (20, None));
        for (load_generator, pays) in [(0.3, false), (1.0, true)] {
            let gain = Spread { value: 0.8, ..Spread::default() };
            at_best.sizes[1].as_run = Some(AsRun { gain, clients: 64, throughput: 1.0, load_generator });
            assert_eq!(at_best.pays(), pays);
        }
    }

    #[test]
    fn a_smaller_deployment_is_written_if_it_measures_clearly_better() {
        assert_eq!(choose(&[1.84, 2.04, 0.62], false), 1);
        assert_eq!(choose(&[1.1, 0.9, 1.0], false), 0);
        assert_eq!(choose(&[2.8, 5.0, 4.9], false), 2);
        assert_eq!(choose(&[0.9, 0.7, 0.5], false), 2);
    }

    #[test]
    fn a_given_load_gets_no_nodes_that_add_nothing() {
        assert_eq!(choose(&[1.5, 2.0, 2.04], true), 1);
        assert_eq!(choose(&[1.02, 1.06, 0.8], true), 1);
    }
}
