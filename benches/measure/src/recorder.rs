//! Records one run: its warm-up, its measured interval, and the latencies and the nodes' usage in that interval.

use super::load::Outcome;
use super::process::{NodeProcess, Usage};
use hdrhistogram::Histogram;
use std::time::{Duration, Instant};

/// The largest latency that the histogram distinguishes.
pub(crate) const HOUR_NS: u64 = 3_600_000_000_000;

/// Collects what a target's [`drive`](super::Target::drive) reports.
#[derive(Debug)]
pub struct Recorder {
    /// How many logical clients to keep busy.
    pub clients: usize,
    /// The length of the warm-up, during which nothing is counted.
    pub warm_up: Duration,
    /// The length of the measured interval.
    pub duration: Duration,
    /// Ends the run early after this many operations.
    pub(crate) max_operations: Option<u64>,
    /// Whether the measured interval is extended to a whole number of operations per client. Responses come in waves,
    /// and a part of a long wave would distort the throughput.
    pub(crate) whole_waves: bool,
    /// Called about ten times per second with the run's progress, from 0 to 1.
    pub progress: Option<fn(f64)>,
    /// Whether the nodes report their usage, so that it is not read from `/proc`.
    pub(crate) is_reported: bool,
    nodes: Vec<NodeProcess>,
    started: Instant,
    state: State,
    shown: Instant,
    pub(super) latency: Histogram<u64>,
    pub(super) answered: u64,
    pub(super) refused: u64,
    pub(super) unknown: u64,
    /// All completed operations, inside the measured interval or not. A target's counters cover the same operations.
    pub(super) total: u64,
    pub(super) measured: Duration,
    pub(super) usage: Vec<Option<Usage>>,
    pub(super) own: Usage,
}

#[derive(Debug)]
enum State {
    WarmUp,
    Measuring { since: Instant, before: Vec<Option<Usage>>, own: Usage, until: Option<u64> },
    Over,
}

impl Recorder {
    /// A recorder that starts now.
    pub fn new(clients: usize, warm_up: Duration, duration: Duration, nodes: Vec<NodeProcess>) -> Recorder {
        let now = Instant::now();
        Recorder {
            clients,
            warm_up,
            duration,
            max_operations: None,
            whole_waves: false,
            progress: None,
            is_reported: false,
            nodes,
            started: now,
            shown: now,
            state: State::WarmUp,
            latency: Histogram::new_with_bounds(1, HOUR_NS, 3).expect("these bounds are allowed"),
            answered: 0,
            refused: 0,
            unknown: 0,
            total: 0,
            measured: Duration::ZERO,
            usage: Vec::new(),
            own: Usage::default(),
        }
    }

    /// Restarts the warm-up, for a load generator that had to connect after the recorder was created.
    pub fn begin(&mut self) {
        self.started = Instant::now();
    }

    /// Whether new operations are to be issued.
    pub fn running(&self) -> bool {
        !matches!(self.state, State::Over)
    }

    /// Operations counted so far.
    pub fn operations(&self) -> u64 {
        self.answered + self.refused + self.unknown
    }

    /// Advances the time, which opens and closes the measured interval. Call it once per round of the load generator.
    pub fn at(&mut self, now: Instant) {
        let wave = if self.whole_waves { self.clients as u64 } else { 0 };
        let operations = self.operations();
        if let State::Measuring { since, until: until @ None, .. } = &mut self.state
            && now >= *since + self.duration
        {
            *until = Some(operations.max(wave).next_multiple_of(wave.max(1)));
        }
        match &self.state {
            State::WarmUp if now >= self.started + self.warm_up && self.total >= wave => {
                let (before, own) = (self.sample(), self.own_usage());
                self.state = State::Measuring { since: Instant::now(), before, own, until: None };
            }
            State::Measuring { since, before, own, until }
                if [*until, self.max_operations].into_iter().flatten().any(|n| operations >= n) =>
            {
                self.measured = now.saturating_duration_since(*since);
                self.own = self.own_usage() - *own;
                self.usage = self.sample().iter().zip(before).map(|(a, b)| Some((*a)? - (*b)?)).collect();
                self.state = State::Over;
            }
            _ => {}
        }
        if let Some(show) = self.progress
            && now.saturating_duration_since(self.shown) > Duration::from_millis(100)
        {
            self.shown = now;
            let all = (self.warm_up + self.duration).as_secs_f64();
            show((now.saturating_duration_since(self.started).as_secs_f64() / all).min(1.0));
        }
    }

    /// Records a completed operation.
    pub fn ended(&mut self, issued: Instant, now: Instant, outcome: Outcome) {
        self.total += 1;
        let State::Measuring { since, .. } = &self.state else { return };
        if now < *since {
            return;
        }
        match outcome {
            Outcome::Answered => self.answered += 1,
            Outcome::Refused => self.refused += 1,
            Outcome::Unknown => self.unknown += 1,
        }
        self.latency.saturating_record(now.saturating_duration_since(issued).as_nanos() as u64);
    }

    /// Takes the nodes' usage from reports before and after the whole run, in proportion to the measured operations.
    /// Asking the nodes at the ends of the measured interval would stall the load.
    pub(super) fn use_reported(&mut self, before: &[Usage], after: &[Usage]) {
        let share = self.operations() as f64 / self.total.max(1) as f64;
        let part = |all: u64| (all as f64 * share) as u64;
        let used = before.iter().zip(after).map(|(before, after)| *after - *before);
        self.usage = used
            .map(|all| Some(Usage { cpu_ns: part(all.cpu_ns), wakeups: part(all.wakeups), ..all }))
            .collect();
    }

    pub(super) fn nodes(&self) -> &[NodeProcess] {
        &self.nodes
    }

    /// Reading it stalls the load, so it is read only together with the nodes' usage.
    fn own_usage(&self) -> Usage {
        self.nodes.first().and_then(|_| Usage::of(std::process::id())).unwrap_or_default()
    }

    fn sample(&self) -> Vec<Option<Usage>> {
        self.nodes.iter().filter(|_| !self.is_reported).map(|n| Usage::of(n.pid)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_measured_interval_counts() {
        let second = Duration::from_secs(1);
        let mut r = Recorder::new(1, second, second, Vec::new());
        let t = r.started;
        r.at(t + second / 2);
        r.ended(t, t + second / 2, Outcome::Answered);
        assert_eq!(r.operations(), 0);
        r.at(t + second);
        let State::Measuring { since, .. } = r.state else { panic!("should measure now") };
        r.ended(since, since + second / 2, Outcome::Answered);
        r.ended(since, since + second / 2, Outcome::Unknown);
        r.at(since + second);
        assert!(!r.running());
        r.ended(since, since + second * 2, Outcome::Answered);
        assert_eq!((r.answered, r.refused, r.unknown), (1, 0, 1));
        assert_eq!(r.measured, second);
        assert!(r.latency.value_at_quantile(0.5).abs_diff(500_000_000) < 1_000_000);
    }

    #[test]
    fn an_interval_of_whole_waves_begins_and_ends_with_a_wave() {
        let mut r = Recorder::new(3, Duration::ZERO, Duration::ZERO, Vec::new());
        r.whole_waves = true;
        while r.running() {
            r.ended(r.started, Instant::now(), Outcome::Answered);
            r.at(Instant::now());
        }
        assert_eq!((r.total, r.operations()), (6, 3));
    }

    #[test]
    fn a_bound_on_operations_ends_it_early() {
        let mut r = Recorder::new(1, Duration::ZERO, Duration::from_secs(1000), Vec::new());
        r.max_operations = Some(2);
        r.at(r.started);
        for _ in 0..2 {
            assert!(r.running());
            let now = Instant::now();
            r.ended(now, now, Outcome::Answered);
            r.at(now);
        }
        assert!(!r.running());
    }
}
