//! Histories as JSON lines: one object per event.
//!
//! ```text
//! {"index":0,"time":1500000,"type":"invoke","process":0,"f":"put","value":["k",1]}
//! {"index":1,"time":2700000,"type":"ok","process":0,"f":"put","value":{}}
//! {"index":2,"time":3000000,"type":"info","process":1,"f":"get","value":"k","error":"timeout"}
//! ```
//!
//! `time` is in nanoseconds, as in Jepsen. [`super::value`] defines the encoding of values. `error` is optional, and
//! so is `refusal`, the value with which the protocol refused a request.

use super::value::{from_json, to_json};
use super::{Event, History, Kind, Process};
use serde_json::{Value as Json, json};

/// A line that is not a valid event.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct LineError {
    /// The line number, from 1.
    pub line: usize,
    /// A description of the error.
    pub problem: String,
}

/// Writes a history.
pub fn write(history: &History) -> String {
    let mut out = String::new();
    for event in &history.events {
        let mut line = json!({
            "index": event.index,
            "time": event.time_us.saturating_mul(1000),
            "type": event.kind.name(),
            "process": event.process.0,
            "f": event.f,
            "value": to_json(&event.value),
        });
        if let Some(error) = &event.error {
            line["error"] = json!(error);
        }
        if let Some(refusal) = &event.refusal {
            line["refusal"] = to_json(refusal);
        }
        out += &line.to_string();
        out.push('\n');
    }
    out
}

/// Reads a history. Empty lines are skipped. Events without an `index` are numbered in order.
pub fn read(text: &str) -> Result<History, LineError> {
    let mut events = Vec::new();
    for (at, line) in anabranch_core::saved::normalize(text).lines().enumerate() {
        if line.trim().is_empty() {
            continue;
        }
        let wrong = |problem: String| LineError { line: at + 1, problem };
        let json: Json = serde_json::from_str(line).map_err(|e| wrong(e.to_string()))?;
        let text = |key: &str| json[key].as_str();
        let index = match &json["index"] {
            Json::Null => events.len(),
            index => index.as_u64().ok_or_else(|| wrong("`index` is not a natural number".into()))? as usize,
        };
        if index != events.len() {
            return Err(wrong(format!("`index` is {index}, but {} events precede", events.len())));
        }
        let value = |key: &str| {
            from_json(&json[key]).ok_or_else(|| wrong(format!("`{key}` {} is not a valid value", json[key])))
        };
        events.push(Event {
            index,
            time_us: json["time"].as_u64().unwrap_or(0) / 1000,
            process: Process(
                json["process"].as_u64().ok_or_else(|| wrong("`process` is not a natural number".into()))?,
            ),
            kind: text("type")
                .and_then(Kind::named)
                .ok_or_else(|| wrong("`type` is not one of invoke, ok, fail, info".into()))?,
            f: text("f").ok_or_else(|| wrong("`f` is not a string".into()))?.to_owned(),
            value: value("value")?,
            error: text("error").map(str::to_owned),
            refusal: json.get("refusal").map(|_| value("refusal")).transpose()?,
        });
    }
    Ok(History { events })
}
