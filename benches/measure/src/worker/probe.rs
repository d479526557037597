//! The probes that rules call if they were compiled with `@profile`. A node writes its counts to a file when it exits.
//!
//! Sampling rows is slow, so a node either samples or times its rules. It does so only while it is slowed, which
//! leaves out the setup.

use anabranch::core::value::Value;
use anabranch::slow::is_slowed;
use nix::time::ClockId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The argument with which a node times its rules.
pub(crate) const TIME: &str = "time";
/// The argument with which it samples its events.
pub(crate) const SAMPLE: &str = "sample";
/// Firings of later rules are not counted.
const MAX_RULES: usize = 1 << 14;
/// How many of a column's most frequent values a node reports.
const FREQUENT: usize = 8;

static IS_TIMING: AtomicBool = AtomicBool::new(false);
static IS_SAMPLING: AtomicBool = AtomicBool::new(false);
static FIRINGS: [AtomicU64; MAX_RULES] = [const { AtomicU64::new(0) }; MAX_RULES];
/// For each set of rules that is timed together: the number of intervals, and their sum.
static TIMES: Mutex<BTreeMap<&'static [usize], (u32, Duration)>> = Mutex::new(BTreeMap::new());
static SAMPLES: Mutex<BTreeMap<&'static str, Sample>> = Mutex::new(BTreeMap::new());

/// One node's counts.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Counts {
    pub firings: BTreeMap<usize, u64>,
    /// Rules, and their nanoseconds without the time of the probes.
    pub times: Vec<(Vec<usize>, f64)>,
    /// The nanoseconds that the probes took.
    pub(crate) overhead_ns: f64,
    pub(crate) samples: BTreeMap<String, Sample>,
}

/// The rows of an event.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sample {
    pub rows: u64,
    /// For each column: the sum of its sizes, and how often each routing value occurred.
    pub columns: Vec<(u64, HashMap<u32, u64>)>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// CPU time, since a node may be preempted within a rule.
fn now() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Duration::from).unwrap_or_default()
}

pub(crate) fn begin(mode: Option<&str>) {
    IS_TIMING.store(mode == Some(TIME), Relaxed);
    IS_SAMPLING.store(mode == Some(SAMPLE), Relaxed);
}

/// Counts a firing. One thread runs all ticks, so the increment need not be atomic.
#[inline]
pub fn fired(rule: usize) {
    if let Some(firings) = FIRINGS.get(rule).filter(|_| is_slowed()) {
        firings.store(firings.load(Relaxed) + 1, Relaxed);
    }
}

/// Times rules until it is dropped.
#[derive(Debug)]
pub struct Timed(&'static [usize], Option<Duration>);

impl Timed {
    /// Starts the interval.
    pub fn start(rules: &'static [usize]) -> Timed {
        Timed(rules, (IS_TIMING.load(Relaxed) && is_slowed()).then(now))
    }
}

impl Drop for Timed {
    fn drop(&mut self) {
        let Some(elapsed) = self.1.map(|start| now().saturating_sub(start)) else { return };
        let mut times = locked(&TIMES);
        let (intervals, sum) = times.entry(self.0).or_default();
        (*intervals, *sum) = (*intervals + 1, *sum + elapsed);
    }
}

/// Records the events of a tick.
pub fn sample(events: impl FnOnce() -> BTreeMap<&'static str, Vec<Value>>) {
    if IS_SAMPLING.load(Relaxed) && is_slowed() {
        record(events());
    }
}

fn record(events: BTreeMap<&'static str, Vec<Value>>) {
    let mut samples = locked(&SAMPLES);
    for (name, rows) in events {
        let sample = samples.entry(name).or_default();
        sample.rows += rows.len() as u64;
        for row in rows {
            let Value::Tuple(values) = row else { continue };
            sample.columns.resize_with(values.len(), Default::default);
            for (value, (bytes, routes)) in values.iter().zip(&mut sample.columns) {
                *bytes += size(value);
                *routes.entry(value.route()).or_default() += 1;
            }
        }
    }
}

/// About the size of a value on the wire.
fn size(value: &Value) -> u64 {
    match value {
        Value::Str(text) => 1 + text.len() as u64,
        Value::Bytes(bytes) => 1 + bytes.len() as u64,
        Value::Tuple(items) | Value::List(items) | Value::Variant(_, _, items) => {
            items.iter().map(size).sum()
        }
        Value::Option(item) => 1 + item.as_deref().map_or(0, size),
        Value::Id(_) | Value::Req(_) => 12,
        Value::Int(_) | Value::Duration(_) => 4,
        Value::Unit | Value::Bool(_) | Value::Addr(..) => 1,
    }
}

/// The file of the node with this process id.
pub(crate) fn file(directory: &Path, pid: u32) -> std::path::PathBuf {
    directory.join(format!("probes-{pid}.json"))
}

/// Writes this node's counts. The worker reports a missing file.
pub(crate) fn write(directory: &Path) {
    let start = now();
    let reading_ns = ((0..1000).map(|_| now()).max().unwrap_or(start) - start).as_nanos() as f64 / 1000.0;
    let firings = FIRINGS.iter().map(|firings| firings.load(Relaxed)).enumerate();
    let mut counts = Counts { firings: firings.filter(|(_, n)| *n > 0).collect(), ..Counts::default() };
    for (rules, (intervals, sum)) in locked(&TIMES).iter() {
        // An interval contains half of each of its two readings of the clock.
        let overhead = f64::from(*intervals) * reading_ns;
        counts.times.push((rules.to_vec(), (sum.as_nanos() as f64 - overhead).max(0.0)));
        counts.overhead_ns += 2.0 * overhead;
    }
    for (name, mut sample) in std::mem::take(&mut *locked(&SAMPLES)) {
        for (_, routes) in &mut sample.columns {
            let mut all: Vec<(u32, u64)> = routes.drain().collect();
            all.sort_unstable_by_key(|(_, n)| std::cmp::Reverse(*n));
            routes.extend(all.into_iter().take(FREQUENT));
        }
        counts.samples.insert(name.into(), sample);
    }
    if let Ok(json) = serde_json::to_vec(&counts) {
        let _ = std::fs::write(file(directory, std::process::id()), json);
    }
}
