//! Log output: writes `tracing` events as lines on standard error.
//!
//! ```text
//! 2026-12-17T12:03:04.123Z WARN participant.1: handshake refused: the other side has … peer=coordinator.0
//! {"time":"2026-12-17T12:03:04.123Z","level":"WARN","node":"participant.1","message":"handshake refused: …",…}
//! ```
//!
//! A separate thread writes the lines, so a paused terminal, a full pipe or a hung disk never blocks a node. Lines that
//! do not fit in the queue are dropped and counted.

use serde_json::{Map, Value};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::{self, Write as _};
use std::io::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tracing::field::{Field, Visit};
use tracing::span;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::filter::Targets;

/// The capacity of the queue, in lines.
const LINES: usize = 4096;
/// The timeout of [`flush`].
const LAST: Duration = Duration::from_secs(1);

/// The format of log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The name of the node that this process runs.
static NODE: OnceLock<String> = OnceLock::new();
/// The deployment's name, if several deployments log to the same place.
static DEPLOYMENT: OnceLock<String> = OnceLock::new();
/// Lines that wait to be written.
static QUEUE: LazyLock<SyncSender<Entry>> = LazyLock::new(|| {
    let (sender, entries) = sync_channel(LINES);
    // If the thread cannot start, all lines are dropped.
    let _ = std::thread::Builder::new().name("logs".into()).spawn(move || write(&entries));
    sender
});
/// The number of lines dropped because the queue was full.
static LOST: AtomicU64 = AtomicU64::new(0);

/// Where a line goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stream {
    /// Standard output.
    Out,
    /// Standard error.
    Error,
}

enum Entry {
    Line(Stream, String),
    /// Signals the sender once all earlier lines are written.
    Flush(SyncSender<()>),
}

/// A filter does not have the syntax of `RUST_LOG`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct FilterError(#[source] tracing_subscriber::filter::ParseError);

/// Starts logging this process's events and panics, unless a global subscriber is already set.
///
/// `filter` has the syntax of `RUST_LOG`, such as `info` or `warn,anabranch=debug`. Fails if it cannot be parsed.
pub fn start(format: LogFormat, filter: &str) -> Result<(), FilterError> {
    let filter = filter.parse::<Targets>().map_err(FilterError)?;
    let out = Box::new(|line| print(Stream::Error, line));
    if tracing::subscriber::set_global_default(Lines { format, filter, out }).is_err() {
        return Ok(());
    }
    // Start the thread now: spawning may fail later.
    LazyLock::force(&QUEUE);
    std::panic::set_hook(Box::new(|panic| {
        let trace = Backtrace::capture();
        match trace.status() {
            BacktraceStatus::Captured => tracing::error!("{panic}\n{trace}"),
            _ => tracing::error!("{panic}"),
        }
        flush();
    }));
    Ok(())
}

/// Queues a line, which must include its newline. Never blocks, so a supervisor can use it. See [`flush`].
pub fn print(to: Stream, line: String) {
    if QUEUE.try_send(Entry::Line(to, line)).is_err() {
        LOST.fetch_add(1, Ordering::Relaxed);
    }
}

/// Sets the node name that this process's log lines carry.
pub(crate) fn name(node: &str) {
    let _ = NODE.set(node.to_string());
}

/// Adds the deployment's name to this process's log lines, since nodes of different deployments can have the same name.
pub fn name_deployment(name: &str) {
    let _ = DEPLOYMENT.set(name.to_string());
}

/// Waits up to one second for the queued lines to be written.
pub fn flush() {
    let (done, wait) = sync_channel(1);
    if QUEUE.try_send(Entry::Flush(done)).is_ok() {
        let _ = wait.recv_timeout(LAST);
    }
}

fn write(entries: &Receiver<Entry>) {
    for entry in entries {
        let lost = LOST.swap(0, Ordering::Relaxed);
        let mut out = std::io::stderr();
        if lost > 0 {
            let _ = writeln!(out, "{lost} log lines were dropped: the log output was read too slowly");
        }
        // There is nowhere to report a failed write.
        match entry {
            Entry::Line(Stream::Error, line) => drop(out.write_all(line.as_bytes())),
            Entry::Line(Stream::Out, line) => drop(std::io::stdout().write_all(line.as_bytes())),
            Entry::Flush(done) => {
                let _ = done.try_send(());
            }
        }
    }
}

struct Lines {
    format: LogFormat,
    filter: Targets,
    out: Box<dyn Fn(String) + Send + Sync>,
}

impl Subscriber for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && self.filter.would_enable(metadata.target(), metadata.level())
    }
    fn event(&self, event: &Event<'_>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        (self.out)(line(self.format, SystemTime::now(), event.metadata(), fields));
    }
    // Only events are written.
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

/// An event's fields in order, including the message.
#[derive(Default)]
struct Fields(Vec<(&'static str, String)>);

impl Fields {
    fn take(&mut self, name: &str) -> Option<String> {
        let at = self.0.iter().position(|(field, _)| *field == name)?;
        Some(self.0.remove(at).1)
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.push((field.name(), format!("{value:?}")));
    }
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.push((field.name(), value.to_string()));
    }
}

fn line(format: LogFormat, time: SystemTime, metadata: &Metadata<'_>, mut fields: Fields) -> String {
    let (time, level) = (timestamp(time), metadata.level().to_string());
    // A process with several nodes names them in each event.
    let node = fields.take("node").or_else(|| NODE.get().cloned());
    let message = fields.take("message").unwrap_or_default();
    fields.0.extend(DEPLOYMENT.get().map(|name| ("deployment", name.clone())));
    if format == LogFormat::Json {
        let known = [("time", time), ("level", level), ("target", metadata.target().to_string())];
        let known = known.into_iter().chain(node.map(|node| ("node", node))).chain([("message", message)]);
        let all = known.chain(fields.0).map(|(name, value)| (name.to_string(), Value::String(value)));
        return format!("{}\n", Value::Object(all.collect::<Map<_, _>>()));
    }
    let mut line = format!("{time} {level:<5} ");
    if let Some(node) = node {
        line += &format!("{node}: ");
    }
    line += &message.lines().collect::<Vec<_>>().join("; ");
    for (name, value) in fields.0 {
        let _ = write!(line, " {name}={value}");
    }
    line + "\n"
}

/// Formats a time in UTC, as in RFC 3339.
pub fn timestamp(time: SystemTime) -> String {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    let (mut days, second) = (since.as_secs() / 86_400, since.as_secs() % 86_400);
    let leap = |year: u64| year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    let mut year = 1970;
    while days >= 365 + u64::from(leap(year)) {
        days -= 365 + u64::from(leap(year));
        year += 1;
    }
    let lengths = [31, 28 + u64::from(leap(year)), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let mut month = 0;
    while days >= lengths[month] {
        days -= lengths[month];
        month += 1;
    }
    let (hour, minute, second, ms) = (second / 3600, second / 60 % 60, second % 60, since.subsec_millis());
    format!("{year}-{:02}-{:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z", month + 1, days + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps() {
        let check = |seconds: u64, expect: &str| {
            assert_eq!(timestamp(UNIX_EPOCH + Duration::from_secs(seconds)), format!("{expect}.000Z"));
        };
        check(0, "1970-01-01T00:00:00");
        check(951_782_399, "2000-02-28T23:59:59");
        check(951_782_400, "2000-02-29T00:00:00");
        check(951_868_800, "2000-03-01T00:00:00");
        check(1_798_761_599, "2026-12-31T23:59:59");
        check(4_107_542_400, "2100-03-01T00:00:00");
    }

    /// Returns the lines that `log` writes.
    fn logged(format: LogFormat, filter: &str, log: impl FnOnce()) -> Vec<String> {
        let (out, lines) = std::sync::mpsc::channel();
        let out = Box::new(move |line| out.send(line).expect("the test listens"));
        let filter = filter.parse().expect("a filter");
        tracing::subscriber::with_default(Lines { format, filter, out }, log);
        lines.try_iter().collect()
    }

    #[test]
    fn lines_have_node_message_and_fields() {
        let log = || {
            tracing::warn!(node = %"a.1", peer = "b.0", tries = 3, "no answer:\nsilent");
            tracing::info!(target: "noise", "hidden");
        };
        let text = logged(LogFormat::Text, "info,noise=warn", log);
        let messages: Vec<&str> = text.iter().filter_map(|line| Some(line.split_once(' ')?.1)).collect();
        assert_eq!(messages, ["WARN  a.1: no answer:; silent peer=b.0 tries=3\n"]);
        let json = logged(LogFormat::Json, "info,noise=warn", log).concat();
        let json: Value = serde_json::from_str(&json).expect("one object");
        let fields = ["node", "level", "message", "peer", "tries"].map(|name| json[name].as_str());
        assert_eq!(fields, ["a.1", "WARN", "no answer:\nsilent", "b.0", "3"].map(Some));
    }
}
