//! Request traces, written to one file per node in OpenTelemetry's JSON format.
//!
//! Each line is a complete export request, which a collector accepts over HTTP unchanged. A separate thread writes the
//! lines, so a slow or full disk drops lines but never blocks a node. Two files of [`MOST`] bytes are kept.

use anabranch_core::host::{Input, Span};
use anabranch_core::node::Protocol;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The capacity of the queue, in lines.
const LINES: usize = 1024;
/// A file is rotated when it exceeds this size.
const MOST: u64 = 64 << 20;

/// Writes a node's trace spans.
pub(crate) struct Traces {
    lines: SyncSender<String>,
    protocol: Arc<dyn Protocol>,
    deployment: String,
    node: String,
    /// The names of messages and requests, by tag.
    names: BTreeMap<u16, &'static str>,
}

impl Traces {
    /// Starts a writer for `node`, with its file in `dir`.
    pub fn new(protocol: &Arc<dyn Protocol>, deployment: &str, node: &str, dir: &Path) -> io::Result<Traces> {
        let (lines, waiting) = sync_channel(LINES);
        let path = dir.join(format!("{node}.jsonl"));
        std::thread::Builder::new().name("traces".into()).spawn(move || write(&path, &waiting))?;
        let messages = protocol.messages.iter().map(|m| (m.tag, m.name));
        let names = messages.chain(protocol.requests.iter().map(|r| (r.tag, r.name))).collect();
        let (deployment, node) = (deployment.to_string(), node.to_string());
        Ok(Traces { lines, protocol: protocol.clone(), deployment, node, names })
    }

    /// Records the span of a macro-step whose outputs are being released.
    pub fn record(&self, span: &Span) {
        let line = self.request(span, clock()).to_string();
        // Drop the span if the writer is behind.
        let _ = self.lines.try_send(line + "\n");
    }

    fn request(&self, span: &Span, left: Duration) -> Value {
        // OpenTelemetry span kinds: 2 is `SERVER`, and 5 is `CONSUMER`.
        let (kind, tag, count) = match span.input {
            Input::Requests(tag, count) => (2, tag, count),
            Input::Messages(tag, count) => (5, tag, count),
        };
        let name = self.names.get(&tag).copied().unwrap_or("?");
        let name = if count > 1 { format!("{name} and {} more", count - 1) } else { name.to_string() };
        let text = |key: &str, value: &str| json!({ "key": key, "value": { "stringValue": value } });
        let nanos = |time: Duration| time.as_nanos().to_string();
        let places =
            span.rules.iter().filter_map(|&rule| self.protocol.rule_places.get(rule as usize).copied());
        let rules: Vec<Value> = places.map(|place| json!({ "stringValue": place })).collect();
        let mut fields = json!({
            "traceId": format!("{:032x}", span.cause.trace),
            "spanId": format!("{:016x}", span.cause.span),
            "name": name,
            "kind": kind,
            "startTimeUnixNano": nanos(span.began),
            "endTimeUnixNano": nanos(left.max(span.worked)),
            "attributes": [
                { "key": "anabranch.rules", "value": { "arrayValue": { "values": rules } } },
                { "key": "anabranch.answers", "value": { "intValue": span.answers.to_string() } },
            ],
            // The rest of the span is the wait for the disk.
            "events": [{ "name": "worked", "timeUnixNano": nanos(span.worked) }],
        });
        if span.parent != 0 {
            fields["parentSpanId"] = format!("{:016x}", span.parent).into();
        }
        let resource = [text("service.name", &self.node), text("service.namespace", &self.deployment)];
        let scope = json!({ "scope": { "name": "anabranch" }, "spans": [fields] });
        json!({ "resourceSpans": [{ "resource": { "attributes": resource }, "scopeSpans": [scope] }] })
    }
}

/// The time since the Unix epoch.
pub(crate) fn clock() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn write(path: &Path, lines: &Receiver<String>) {
    let mut open = None;
    let mut complained = false;
    for line in lines {
        if let Err(error) = append(path, &mut open, &line) {
            open = None;
            if !std::mem::replace(&mut complained, true) {
                tracing::warn!(file = %path.display(), %error, "traces cannot be written, and are lost");
            }
        }
    }
}

/// Appends a line, and opens or rotates the file as needed. `open` holds the open file and its length.
fn append(path: &Path, open: &mut Option<(File, u64)>, line: &str) -> io::Result<()> {
    if open.as_ref().is_some_and(|(_, length)| *length > MOST) {
        std::fs::rename(path, path.with_extension("before.jsonl"))?;
        *open = None;
    }
    let (file, length) = match open {
        Some(open) => open,
        None => {
            let file = crate::wal::open_lines(path)?;
            let length = file.metadata()?.len();
            open.insert((file, length))
        }
    };
    file.write_all(line.as_bytes())?;
    *length += line.len() as u64;
    Ok(())
}

/// Which requests of a deployment are traced, and where nodes write the traces.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TraceOptions {
    /// Traces one in this many requests. With 0, only explicitly requested traces are recorded.
    pub one_in: u64,
    /// The directory for the traces, with one file per node.
    pub dir: PathBuf,
}
