//! Traces of single requests: a file a node, in the JSON form of OpenTelemetry's protocol.
//!
//! Each line is a whole export request, which collectors take over HTTP as it is. A thread of its own writes: a slow or a
//! full disk costs lines, and never holds a node up. Two files of [`MOST`] bytes are kept.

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

/// Lines that wait at most for the disk.
const LINES: usize = 1024;
/// A file that is longer makes room for the next one.
const MOST: u64 = 64 << 20;

/// What a node says of traced requests.
pub(crate) struct Traces {
    lines: SyncSender<String>,
    protocol: Arc<dyn Protocol>,
    deployment: String,
    node: String,
    /// Of messages and requests, by tag.
    names: BTreeMap<u16, &'static str>,
}

impl Traces {
    /// For a node, in a folder.
    pub fn new(
        protocol: &Arc<dyn Protocol>,
        deployment: &str,
        node: &str,
        folder: &Path,
    ) -> io::Result<Traces> {
        let (lines, waiting) = sync_channel(LINES);
        let path = folder.join(format!("{node}.jsonl"));
        std::thread::Builder::new().name("traces".into()).spawn(move || write(&path, &waiting))?;
        let messages = protocol.messages().into_iter().map(|m| (m.tag, m.name));
        let names = messages.chain(protocol.requests().into_iter().map(|r| (r.tag, r.name))).collect();
        let (deployment, node) = (deployment.to_string(), node.to_string());
        Ok(Traces { lines, protocol: protocol.clone(), deployment, node, names })
    }

    /// Tells a step whose outputs leave now.
    pub fn tell(&self, span: &Span) {
        let line = self.request(span, clock()).to_string();
        // Whoever is behind misses some.
        let _ = self.lines.try_send(line + "\n");
    }

    fn request(&self, span: &Span, left: Duration) -> Value {
        // Kinds of spans: 2 is a server's, 5 a consumer's.
        let (kind, tag, count) = match span.input {
            Input::Requests(tag, count) => (2, tag, count),
            Input::Messages(tag, count) => (5, tag, count),
        };
        let name = self.names.get(&tag).copied().unwrap_or("?");
        let name = if count > 1 { format!("{name} and {} more", count - 1) } else { name.to_string() };
        let text = |key: &str, value: &str| json!({ "key": key, "value": { "stringValue": value } });
        let nanos = |time: Duration| time.as_nanos().to_string();
        let places = span.rules.iter().filter_map(|&rule| self.protocol.rule_place(rule));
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
            // What follows until the end is the wait for the disk.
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

/// The time since 1970.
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

/// Appends a line to a file that is opened if it is not; with it goes its length.
fn append(path: &Path, open: &mut Option<(File, u64)>, line: &str) -> io::Result<()> {
    if open.as_ref().is_some_and(|(_, length)| *length > MOST) {
        std::fs::rename(path, path.with_extension("before.jsonl"))?;
        *open = None;
    }
    let (file, length) = match open {
        Some(open) => open,
        None => {
            let file = crate::storage::open_lines(path)?;
            let length = file.metadata()?.len();
            open.insert((file, length))
        }
    };
    file.write_all(line.as_bytes())?;
    *length += line.len() as u64;
    Ok(())
}

/// Which requests of a deployment are traced, and where nodes write what came of them.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TraceOptions {
    /// One request in so many; 0: only those that somebody wants to have traced.
    pub one_in: u64,
    /// A folder, with a file a node.
    pub dir: PathBuf,
}
