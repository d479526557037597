//! Open-loop load: operations start at a fixed rate, whether or not earlier ones have completed, as with many
//! independent users. Latency is measured from an operation's scheduled start, which avoids coordinated omission.

use crate::page::{Chart, to_svg};
use crate::recorder::HOUR_NS;
use crate::report::Latency;
use hdrhistogram::Histogram;
use std::fmt::{self, Display};
use std::num::{NonZeroU32, ParseIntError};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// How long a [`curve`] sustains each rate.
const RATE_DURATION: Duration = Duration::from_secs(10);

/// The results of one arrival rate.
#[derive(Clone, Debug)]
pub(crate) struct Arrivals {
    /// The offered load, in operations per second.
    pub rate: NonZeroU32,
    /// The completed operations per second, until the last completion.
    pub throughput: f64,
    /// The latencies, in microseconds.
    pub latency_us: Latency,
    /// The number of failed operations.
    pub failed: u64,
    /// The error of the first failure.
    pub(crate) first_error: Option<String>,
}

impl Arrivals {
    /// Whether operations arrived faster than they completed.
    pub(crate) fn overloaded(&self) -> bool {
        // The time includes the wait for the last operations in flight, so a slightly lower rate is normal.
        self.throughput < 0.95 * f64::from(self.rate.get())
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
            write!(f, "; overloaded, {:.0}/s ended", self.throughput)?;
        }
        match &self.first_error {
            Some(first_error) => write!(f, "; {} failed: {first_error}", self.failed),
            None => Ok(()),
        }
    }
}

/// Starts `rate` operations per second for `time`, and waits for all of them. `operation(n)` is the n-th operation,
/// from 0.
pub(crate) async fn open_loop<O, E>(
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
    let (mut failed, mut first_error) = (0, None);
    let mut record = |result: Result<(Duration, Option<String>), tokio::task::JoinError>| {
        let failure = match result {
            Ok((took, failure)) => {
                latency.saturating_record(took.as_nanos() as u64);
                failure
            }
            Err(error) => Some(error.to_string()),
        };
        if let Some(failure) = failure {
            failed += 1;
            first_error.get_or_insert(failure);
        }
    };
    let mut in_flight = JoinSet::new();
    let mut begun = 0;
    while let Some(at) = due.recv().await {
        let next = operation(begun);
        begun += 1;
        in_flight.spawn(async move {
            let failure = next.await.err().map(|error| error.to_string());
            (at.elapsed(), failure)
        });
        while let Some(result) = in_flight.try_join_next() {
            record(result);
        }
    }
    while let Some(result) = in_flight.join_next().await {
        record(result);
    }
    let us = |q: f64| latency.value_at_quantile(q) as f64 / 1000.0;
    let latency_us =
        Latency { mean: latency.mean() / 1000.0, p50: us(0.5), p99: us(0.99), p999: us(0.999), max: us(1.0) };
    let throughput = total as f64 / start.elapsed().as_secs_f64().max(1e-9);
    Arrivals { rate, throughput, latency_us, failed, first_error }
}

/// Why a [`curve`] was not measured or drawn.
#[derive(Debug, thiserror::Error)]
pub enum CurveError {
    /// A rate is not a positive integer.
    #[error(transparent)]
    Rate(#[from] ParseIntError),
    /// The chart's file cannot be written.
    #[error(transparent)]
    Write(#[from] std::io::Error),
}

/// Measures latency against load. Runs each of the `variants` at each rate in `args`, and prints a line per run. If the
/// last argument is a file name `*.svg`, also draws a chart there, which omits overloaded runs.
///
/// `operation(variant, name, n)` is the n-th operation of the variant with this index. `name` is unique, even across
/// processes.
///
/// # Errors
/// If a rate is not a positive integer, or the file cannot be written.
pub async fn curve<O, E>(
    args: &[String],
    variants: &[&str],
    operation: impl Fn(usize, String, u64) -> O,
) -> Result<(), CurveError>
where
    O: Future<Output = Result<(), E>> + Send + 'static,
    E: Display + 'static,
{
    let (file, rates) = match args {
        [rates @ .., file] if file.ends_with(".svg") => (Some(file), rates),
        rates => (None, rates),
    };
    let rates = rates.iter().map(|rate| rate.parse()).collect::<Result<Vec<NonZeroU32>, _>>()?;
    let width = variants.iter().map(|variant| variant.len()).max().unwrap_or(0);
    let chart = |what| Chart {
        x: "requests a second".into(),
        y: format!("{what}, ms"),
        lines: variants.iter().map(|variant| (variant.to_string(), Vec::new())).collect(),
    };
    let mut charts = ["median", "99th percentile"].map(chart);
    for rate in rates {
        for (variant, name) in variants.iter().enumerate() {
            let began = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
            let arrivals =
                open_loop(rate, RATE_DURATION, |n| operation(variant, format!("load-{began}-{n}"), n)).await;
            println!("{name:>width$} {arrivals}");
            if arrivals.overloaded() {
                continue;
            }
            let Latency { p50, p99, .. } = arrivals.latency_us;
            for (chart, us) in charts.iter_mut().zip([p50, p99]) {
                chart.lines[variant].1.push((rate.get().into(), us / 1000.0));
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
        assert_eq!((arrivals.failed, arrivals.first_error.as_deref()), (1, Some("the last one")));
    }
}
