//! `anabranch trace`: shows what single requests caused, node by node.
//!
//! Reads the trace files that each node writes, which are lines of OpenTelemetry JSON. Searching and drawing are left
//! to other tools that read the same format.

use crate::Protocols;
use crate::args::Trace;
use crate::deployment::load;
use crate::exit::{Exit, Result, usage};
use anabranch::logging::timestamp;
use anyhow::Context;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// The error for a deployment whose nodes write no traces.
pub fn untraced(file: &std::path::Path) -> anyhow::Error {
    usage(format!(
        "{} has no `[traces]` section, so its nodes record no traces\n  \
         help: add `[traces]` with `one_in = 1000`, and restart the nodes one at a time",
        file.display()
    ))
}

/// Runs the subcommand.
pub fn run(args: &Trace, protocols: &Protocols) -> Result {
    let (_, deployment) = load(&args.deployment, protocols)?;
    let dir = match (&args.dir, deployment.traces) {
        (Some(dir), _) => dir.clone(),
        (None, Some(traces)) => traces.dir,
        (None, None) => return Err(untraced(&args.deployment)),
    };
    let mut traces: BTreeMap<String, Vec<Step>> = BTreeMap::new();
    for step in steps(&dir)? {
        if args.trace.as_ref().is_none_or(|id| step.trace.starts_with(id)) {
            traces.entry(step.trace.clone()).or_default().push(step);
        }
    }
    let mut traces: Vec<Vec<Step>> = traces.into_values().collect();
    for steps in &mut traces {
        steps.sort_by_key(|step| step.started);
    }
    traces.sort_by_key(|steps| steps[0].started);
    let skipped = traces.len().saturating_sub(args.last);
    let text: Vec<String> = traces[skipped..].iter().map(|steps| format_trace(steps)).collect();
    print!("{}", text.join("\n"));
    if text.is_empty() {
        eprintln!("no such trace in {}", dir.display());
        return Ok(Exit::Violation);
    }
    Ok(Exit::Ok)
}

/// One macro-step of a node, read from an OpenTelemetry span.
struct Step {
    trace: String,
    id: String,
    parent: Option<String>,
    node: String,
    name: String,
    started: Duration,
    worked: Duration,
    sent: Duration,
    rules: Vec<String>,
}

/// Reads the steps from all trace files in `dir`. Skips a line that is still being written.
fn steps(dir: &Path) -> Result<Vec<Step>> {
    let failed = || format!("{} cannot be read", dir.display());
    let mut steps = Vec::new();
    for entry in std::fs::read_dir(dir).with_context(failed)? {
        let path = entry.with_context(failed)?.path();
        if path.extension().is_some_and(|extension| extension == "jsonl") {
            let text = std::fs::read_to_string(&path).with_context(failed)?;
            steps.extend(text.lines().filter_map(|line| step(&serde_json::from_str(line).ok()?)));
        }
    }
    Ok(steps)
}

fn step(request: &Value) -> Option<Step> {
    let resource = &request["resourceSpans"][0];
    let span = &resource["scopeSpans"][0]["spans"][0];
    let text = |value: &Value| value.as_str().map(str::to_string);
    let time = |value: &Value| Some(Duration::from_nanos(value.as_str()?.parse().ok()?));
    let rules = span["attributes"][0]["value"]["arrayValue"]["values"].as_array()?;
    Some(Step {
        trace: text(&span["traceId"])?,
        id: text(&span["spanId"])?,
        parent: text(&span["parentSpanId"]),
        node: text(&resource["resource"]["attributes"][0]["value"]["stringValue"])?,
        name: text(&span["name"])?,
        started: time(&span["startTimeUnixNano"])?,
        worked: time(&span["events"][0]["timeUnixNano"])?,
        sent: time(&span["endTimeUnixNano"])?,
        rules: rules.iter().filter_map(|rule| text(&rule["stringValue"])).collect(),
    })
}

/// Formats a trace whose steps are sorted by time, as a tree: each step is under the step that sent its input.
fn format_trace(steps: &[Step]) -> String {
    let (first, last) = (steps[0].started, steps.iter().map(|step| step.sent).max().unwrap_or_default());
    let mut out = format!("{} at {}, {}\n", steps[0].trace, timestamp(UNIX_EPOCH + first), ms(last - first));
    let known = |id: &String| steps.iter().any(|step| step.id == *id);
    // A step whose parent was not recorded becomes a root.
    let roots = steps.iter().filter(|step| !step.parent.as_ref().is_some_and(known));
    let mut open: Vec<(usize, &Step)> = roots.map(|step| (1, step)).collect();
    open.reverse();
    while let Some((depth, step)) = open.pop() {
        out += &format!(
            "{}{} {}: after {}, worked {}",
            "  ".repeat(depth),
            step.node,
            step.name,
            ms(step.started - first),
            ms(step.worked.saturating_sub(step.started)),
        );
        if step.sent.saturating_sub(step.worked) >= Duration::from_micros(10) {
            out += &format!(", waited {} for fsync", ms(step.sent - step.worked));
        }
        out += &format!("; {}\n", places(&step.rules));
        let next = steps.iter().filter(|other| other.parent.as_ref() == Some(&step.id));
        open.extend(next.rev().map(|step| (depth + 1, step)));
    }
    out
}

fn ms(time: Duration) -> String {
    format!("{:.2} ms", time.as_secs_f64() * 1e3)
}

/// Formats the source locations of rules, naming each file once: `src/lib.rs:12, 15`.
fn places(rules: &[String]) -> String {
    let mut files: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (file, line) in rules.iter().filter_map(|rule| rule.rsplit_once(':')) {
        let lines = files.entry(file).or_default();
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    let files: Vec<String> =
        files.into_iter().map(|(file, lines)| format!("{file}:{}", lines.join(", "))).collect();
    if files.is_empty() { "no rule fired".to_string() } else { files.join("; ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_nested_under_their_causes() {
        let us = Duration::from_micros;
        let step = |id: &str, parent: Option<&str>, node: &str, started, waited| Step {
            trace: "0a".into(),
            id: id.into(),
            parent: parent.map(str::to_string),
            node: node.into(),
            name: format!("m{id}"),
            started: us(started),
            worked: us(started + 50),
            sent: us(started + 50 + waited),
            rules: vec!["src/lib.rs:7".into(), "src/lib.rs:9".into(), "src/lib.rs:7".into()],
        };
        let steps = [
            step("1", None, "a.0", 0, 0),
            step("2", Some("1"), "b.0", 200, 1000),
            step("3", Some("1"), "b.1", 300, 0),
            step("4", Some("2"), "a.0", 1400, 0),
        ];
        let expect = "\
0a at 1970-01-01T00:00:00.000Z, 1.45 ms
  a.0 m1: after 0.00 ms, worked 0.05 ms; src/lib.rs:7, 9
    b.0 m2: after 0.20 ms, worked 0.05 ms, waited 1.00 ms for fsync; src/lib.rs:7, 9
      a.0 m4: after 1.40 ms, worked 0.05 ms; src/lib.rs:7, 9
    b.1 m3: after 0.30 ms, worked 0.05 ms; src/lib.rs:7, 9
";
        assert_eq!(format_trace(&steps), expect);
    }
}
