//! Open-loop load: operations start at a fixed rate, whether or not earlier ones have completed, as with many
//! independent users. Latency is measured from an operation's scheduled start, which avoids coordinated omission.

use crate::chart::{Chart, to_svg};
use crate::recorder::HOUR_NS;
use crate::report::Latency;
use hdrhistogram::Histogram;
use std::error::Error;
use std::fmt::{self, Display};
use std::num::NonZeroU32;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// How long a [`curve`] sustains each rate.
const EACH: Duration = Duration::from_secs(10);

/// The results of one arrival rate.
#[derive(Clone, Debug)]
pub struct Arrivals {
    /// The offered load, in operations per second.
    pub rate: NonZeroU32,
    /// The completed operations per second, until the last completion.
    pub ended: f64,
    /// The latencies, in microseconds.
    pub latency_us: Latency,
    /// The number of failed operations.
    pub failed: u64,
    /// The error of the first failure.
    pub why: Option<String>,
}

impl Arrivals {
    /// Whether operations arrived faster than they completed.
    pub fn overloaded(&self) -> bool {
        // The time includes the wait for the last operations in flight, so a slightly lower rate is normal.
        self.ended < 0.95 * f64::from(self.rate.get())
    }
}

impl Display for Arrivals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |us: f64| us / 1000.0;
        let Latency { p50, p99, p999, max, .. } = self.latency_us;
        let [p50, p99, p999, max] = [p50, p99, p999, max].map(ms);
        write!(
            f,
            "{:>6}/s: p50 {p50:.2} ms, p99 {p99:.2} ms, p99.9 {p999:.2} ms, max {max:.2} ms",
            self.rate
        )?;
        if self.overloaded() {
            write!(f, "; overloaded, {:.0}/s ended", self.ended)?;
        }
        match &self.why {
            Some(why) => write!(f, "; {} failed: {why}", self.failed),
            None => Ok(()),
        }
    }
}

/// Starts `rate` operations per second for `time`, and waits for all of them. `operation(n)` is the n-th operation,
/// from 0.
pub async fn open_loop<O, E>(
    rate: NonZeroU32,
    time: Duration,
    mut operation: impl FnMut(u64) -> O,
) -> Arrivals
where
    O: Future<Output = Result<(), E>> + Send + 'static,
    E: Display + 'static,
{
    let total = (time.as_secs_f64() * f64::from(rate.get())).ceil() as u64;
    let start = Instant::now();
    let (send, mut due) = mpsc::unbounded_channel();
    // Tokio's timers have a resolution of one millisecond, which is longer than some operations take.
    thread::spawn(move || {
        for n in 0..total {
            let at = start + Duration::from_secs_f64(n as f64 / f64::from(rate.get()));
            thread::sleep(at.saturating_duration_since(Instant::now()));
            if send.send(at).is_err() {
                return;
            }
        }
    });
    let mut latency = Histogram::<u64>::new_with_bounds(1, HOUR_NS, 3).expect("these bounds are allowed");
    let (mut failed, mut why) = (0, None);
    let mut over = |ended: Result<(Duration, Option<String>), tokio::task::JoinError>| {
        let trouble = match ended {
            Ok((took, trouble)) => {
                latency.saturating_record(took.as_nanos() as u64);
                trouble
            }
            Err(error) => Some(error.to_string()),
        };
        if let Some(trouble) = trouble {
            failed += 1;
            why.get_or_insert(trouble);
        }
    };
    let mut in_flight = JoinSet::new();
    let mut begun = 0;
    while let Some(at) = due.recv().await {
        let next = operation(begun);
        begun += 1;
        in_flight.spawn(async move {
            let trouble = next.await.err().map(|error| error.to_string());
            (at.elapsed(), trouble)
        });
        while let Some(ended) = in_flight.try_join_next() {
            over(ended);
        }
    }
    while let Some(ended) = in_flight.join_next().await {
        over(ended);
    }
    let us = |q: f64| latency.value_at_quantile(q) as f64 / 1000.0;
    let latency_us =
        Latency { mean: latency.mean() / 1000.0, p50: us(0.5), p99: us(0.99), p999: us(0.999), max: us(1.0) };
    let ended = total as f64 / start.elapsed().as_secs_f64().max(1e-9);
    Arrivals { rate, ended, latency_us, failed, why }
}

/// Measures latency against load. Runs each of the variants `ways` at each rate in `words`, and prints a line per run.
/// If the last word is a file name `*.svg`, also draws a chart there, which omits overloaded runs.
///
/// `operation(way, name, n)` is the n-th operation of the variant with the index `way`. `name` is unique, even across
/// processes.
///
/// # Errors
/// If a rate is not a positive integer, or the file cannot be written.
pub async fn curve<O, E>(
    words: &[String],
    ways: &[&str],
    operation: impl Fn(usize, String, u64) -> O,
) -> Result<(), Box<dyn Error>>
where
    O: Future<Output = Result<(), E>> + Send + 'static,
    E: Display + 'static,
{
    let (file, rates) = match words {
        [rates @ .., file] if file.ends_with(".svg") => (Some(file), rates),
        rates => (None, rates),
    };
    let rates = rates.iter().map(|rate| rate.parse()).collect::<Result<Vec<NonZeroU32>, _>>()?;
    let width = ways.iter().map(|way| way.len()).max().unwrap_or(0);
    let chart = |what| Chart {
        x: "requests a second".into(),
        y: format!("{what}, ms"),
        lines: ways.iter().map(|way| (way.to_string(), Vec::new())).collect(),
    };
    let mut charts = ["median", "99th percentile"].map(chart);
    for rate in rates {
        for (way, name) in ways.iter().enumerate() {
            let began = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
            let arrivals = open_loop(rate, EACH, |n| operation(way, format!("load-{began}-{n}"), n)).await;
            println!("{name:>width$} {arrivals}");
            if arrivals.overloaded() {
                continue;
            }
            let Latency { p50, p99, .. } = arrivals.latency_us;
            for (chart, us) in charts.iter_mut().zip([p50, p99]) {
                chart.lines[way].1.push((rate.get().into(), us / 1000.0));
            }
        }
    }
    if let Some(file) = file {
        std::fs::write(file, to_svg(&charts))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_counts_from_the_scheduled_start() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        let rate = NonZeroU32::new(100).expect("not 0");
        // The first operation blocks the thread until all others are overdue.
        let arrivals = runtime.block_on(open_loop(rate, Duration::from_millis(100), |n| async move {
            if n == 0 {
                thread::sleep(Duration::from_millis(200));
            }
            if n == 9 { Err("the last one") } else { Ok(()) }
        }));
        // The last operation was due after 90 ms, and started after 200 ms at the earliest.
        assert!(arrivals.latency_us.p50 >= 100_000.0, "{arrivals}");
        assert_eq!((arrivals.failed, arrivals.why.as_deref()), (1, Some("the last one")));
    }
}
