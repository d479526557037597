//! Prints a trace as text.
//!
//! Each step is one line: time, node or client, and event. Below a tick come its inputs (`in`), its new facts with the
//! rules that derived them (`new`), its deleted rows (`gone`), and its messages and responses. A message's number, such
//! as `[7]`, appears at both sender and receiver. [`Detail::Everything`] adds the unchanged rows, and the rows
//! recovered after a crash.

use super::{Answer, Derived, Fact, LogRecord, Peer, Step, TickStep, Trace, What};
use std::collections::BTreeMap;
use std::fmt::Write;

/// The level of detail of a printed trace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Detail {
    /// What changed.
    Changes,
    /// All facts.
    Everything,
}

impl Trace {
    /// Formats the trace as text.
    pub fn to_text(&self, detail: Detail) -> String {
        let peers = (0..self.nodes.len()).map(Peer::Node).chain((0..self.clients).map(Peer::Client));
        let width = peers.map(|p| self.name(p).chars().count()).max().unwrap_or(0);
        let mut printer = Printer {
            trace: self,
            detail,
            width,
            sent: BTreeMap::new(),
            askers: BTreeMap::new(),
            cuts: BTreeMap::new(),
            out: String::new(),
        };
        let _ = writeln!(printer.out, "{}", self.protocol);
        for line in &self.about {
            let _ = writeln!(printer.out, "{line}");
        }
        let (mut at, mut calm) = (0, 0);
        while at < self.steps.len() {
            if matches!(self.steps[at].what, What::Invoke { .. } | What::Restart { .. } | What::Heal { .. }) {
                calm = printer.out.len();
            }
            at += printer.step(at);
        }
        // Elide the middle of a long tail: if something never happens, timers keep firing until the run ends.
        let rest: Vec<&str> = printer.out[calm..].split_inclusive('\n').collect();
        let [first, last] = AFTER_CALM;
        if detail == Detail::Everything || rest.len() < 2 * (first + last) {
            return printer.out;
        }
        let left_out = format!(
            "  … {} lines without a request or a fault; `--verbose` shows them\n",
            rest.len() - first - last
        );
        [&printer.out[..calm], &rest[..first].concat(), &left_out, &rest[rest.len() - last..].concat()]
            .concat()
    }
}

struct Printer<'a> {
    trace: &'a Trace,
    detail: Detail,
    /// The width of the longest name.
    width: usize,
    /// Sender, receiver and content of each message, by number.
    sent: BTreeMap<u64, (Peer, Peer, &'a Fact)>,
    /// By operation, its client.
    askers: BTreeMap<u64, usize>,
    cuts: BTreeMap<u64, String>,
    out: String,
}

/// The number of lines kept after the last request or fault, and before the end.
const AFTER_CALM: [usize; 2] = [300, 100];

/// The indentation of a tick's facts.
const INDENT: usize = 15;

impl<'a> Printer<'a> {
    fn line(&mut self, time_us: u64, who: Option<Peer>, what: &str) {
        let who = who.map_or(String::new(), |peer| self.trace.name(peer));
        let width = self.width;
        let (ms, us) = (time_us / 1000, time_us % 1000);
        let line = format!("{ms:>6}.{us:03} ms  {who:<width$}  {what}");
        let _ = writeln!(self.out, "{}", line.trim_end());
    }

    fn under(&mut self, head: &str, what: &str) {
        let indent = INDENT + self.width + 2;
        let line = format!("{:indent$}{head:<6}{what}", "");
        let _ = writeln!(self.out, "{}", line.trim_end());
    }

    fn list(&mut self, head: &str, facts: impl IntoIterator<Item = String>) {
        for (i, fact) in facts.into_iter().enumerate() {
            self.under(if i == 0 { head } else { "" }, &fact);
        }
    }

    /// Prints the step at index `at`, and returns the number of steps consumed. Equal messages share a line.
    fn step(&mut self, at: usize) -> usize {
        let trace = self.trace;
        let Step { time_us, what } = &trace.steps[at];
        let time_us = *time_us;
        let node = |n: &usize| Some(Peer::Node(*n));
        match what {
            What::Invoke { client, op, request, .. } => {
                self.askers.insert(*op, *client);
                self.line(time_us, Some(Peer::Client(*client)), &format!("asks {request}"));
            }
            What::Return { client, answer, .. } => {
                let how = match answer {
                    Answer::Ok { text, .. } if text.is_empty() => "is told that it is done".into(),
                    Answer::Ok { text, .. } => format!("is told {text}"),
                    Answer::Fail { error } | Answer::Refused { error, .. } => {
                        format!("is told that it failed: {error}")
                    }
                    Answer::Unknown { error } => format!("times out, outcome unknown: {error}"),
                };
                self.line(time_us, Some(Peer::Client(*client)), &how);
            }
            What::Send { .. } => return self.sends(at),
            What::Deliver { message } => {
                if let Some((from, to, fact)) = self.sent.get(message).copied() {
                    let words = format!("receives [{message}] {fact} from {}", trace.name(from));
                    self.line(time_us, Some(to), &words);
                }
            }
            What::Drop { message, why } => {
                if let Some((from, to, fact)) = self.sent.get(message).copied() {
                    let (from, to) = (trace.name(from), trace.name(to));
                    self.line(time_us, None, &format!("lost: [{message}] {fact} from {from} to {to}: {why}"));
                }
            }
            What::Duplicate { message, copy } => {
                if let Some((from, to, fact)) = self.sent.get(message).copied() {
                    self.sent.insert(*copy, (from, to, fact));
                    let (from, to) = (trace.name(from), trace.name(to));
                    self.line(
                        time_us,
                        None,
                        &format!("[{message}] {fact} from {from} to {to} again, as [{copy}]"),
                    );
                }
            }
            What::Tick(tick) => self.tick(time_us, tick),
            What::Fire { node: n, timer } => self.line(time_us, node(n), &format!("timer {timer} fires")),
            What::Crash { node: n, incarnation, lost } => {
                self.line(time_us, node(n), &format!("CRASHES, incarnation {incarnation} ends"));
                self.list("lost", lost.iter().cloned());
            }
            What::Restart { node: n, incarnation, durable } => {
                let found = match durable.len() {
                    0 => "nothing on disk".to_owned(),
                    1 => "1 row on disk".to_owned(),
                    rows => format!("{rows} rows on disk"),
                };
                self.line(time_us, node(n), &format!("RESTARTS as incarnation {incarnation}, {found}"));
                if self.detail == Detail::Everything {
                    self.list("disk", durable.iter().map(|f| f.to_string()));
                }
            }
            What::Append { node: n, record, changes } => {
                let changes: Vec<String> = changes
                    .iter()
                    .map(|c| format!("{}{}", if c.added { "+" } else { "-" }, c.fact))
                    .collect();
                let colon = if changes.is_empty() { "" } else { ": " };
                self.line(time_us, node(n), &format!("WAL record {record}{colon}{}", changes.join(", ")));
            }
            What::Rests { node: n, record, on } => {
                let name =
                    |other: &LogRecord| format!("{} of {}", other.record, trace.name(Peer::Node(other.node)));
                let names: Vec<String> = on.iter().map(name).collect();
                let text = format!("WAL record {record} depends on records {}", names.join(", "));
                self.line(time_us, node(n), &text);
            }
            What::Undo { node: n, record } => {
                let text = format!(
                    "rolls back to WAL record {record}: another node lost records that the later ones depend on"
                );
                self.line(time_us, node(n), &text);
            }
            What::Flush { node: n, upto } => {
                self.line(time_us, node(n), &format!("fsync of the WAL up to {upto} begins"));
            }
            What::Stable { node: n, upto } => {
                self.line(time_us, node(n), &format!("WAL is durable up to {upto}"));
            }
            What::Cut { cut, from, to, both_ways } => {
                let names =
                    |peers: &[Peer]| peers.iter().map(|&p| trace.name(p)).collect::<Vec<_>>().join(", ");
                let words = if *both_ways { "partitioned from" } else { "cannot reach" };
                let text = format!("{} {words} {}", names(from), names(to));
                self.line(time_us, None, &format!("NETWORK: {text}"));
                self.cuts.insert(*cut, text);
            }
            What::Heal { cut } => {
                let text = self.cuts.get(cut).cloned().unwrap_or_default();
                self.line(time_us, None, &format!("NETWORK healed: no longer {text}"));
            }
            What::Note { at, text } => self.line(time_us, *at, text),
            What::Violation { property, text, facts, .. } => {
                self.line(time_us, None, &format!("VIOLATED: {property}: {text}"));
                self.list("as", facts.iter().map(|f| f.to_string()));
            }
        }
        1
    }

    /// Prints equal messages that are sent at the same time, and returns their number.
    fn sends(&mut self, at: usize) -> usize {
        let trace = self.trace;
        let first = &trace.steps[at];
        let What::Send { from, fact, .. } = &first.what else { return 1 };
        let mut receivers = Vec::new();
        for step in &trace.steps[at..] {
            let What::Send { message, from: f, to, fact: other } = &step.what else { break };
            if (f, other, step.time_us) != (from, fact, first.time_us) {
                break;
            }
            self.sent.insert(*message, (*f, *to, other));
            receivers.push(format!("{} [{message}]", trace.name(*to)));
        }
        let text = match [".done", ".failed"].iter().any(|end| fact.relation.ends_with(end)) {
            true => {
                format!("makes an external call; the response will be {fact}, to {}", receivers.join(", "))
            }
            false => format!("sends {fact} to {}", receivers.join(", ")),
        };
        self.line(first.time_us, Some(*from), &text);
        receivers.len()
    }

    fn tick(&mut self, time_us: u64, tick: &TickStep) {
        let words = match (tick.deferred, tick.incarnation) {
            (false, 1) => format!("tick {}", tick.tick),
            (true, 1) => format!("tick {}, deferred", tick.tick),
            (false, n) => format!("tick {} of incarnation {n}", tick.tick),
            (true, n) => format!("tick {} of incarnation {n}, deferred", tick.tick),
        };
        self.line(time_us, Some(Peer::Node(tick.node)), &words);
        self.list("in", tick.inputs.iter().map(|f| f.to_string()));
        // Do not list inputs again as new facts.
        let news: Vec<&Derived> = tick.derived.iter().filter(|d| !tick.inputs.contains(&d.fact)).collect();
        let width = news
            .iter()
            .copied()
            .chain(&tick.gone)
            .map(|d| d.fact.to_string().chars().count())
            .max()
            .unwrap_or(0)
            .min(60);
        let whole = self.detail == Detail::Everything;
        let line = |d: &Derived| {
            let rules = match &d.rules[..] {
                [one] => brief(&one.to_string(), if whole { usize::MAX } else { 90 }),
                // The writer may not know which of several rules derived the row.
                several => {
                    let places: Vec<&str> = several.iter().map(|r| r.place.as_str()).collect();
                    places.join(", ")
                }
            };
            format!("{:<width$}  {rules}", d.fact.to_string())
        };
        self.list("new", news.into_iter().map(line));
        self.list("gone", tick.gone.iter().map(line));
        if self.detail == Detail::Everything {
            self.list("still", tick.kept.iter().map(|f| f.to_string()));
        }
        if !tick.sends.is_empty() {
            let sends: Vec<String> = tick.sends.iter().map(|m| format!("[{m}]")).collect();
            self.under("sends", &sends.join(" "));
        }
        let replies = tick.replies.iter().map(|r| match r.op.and_then(|op| self.askers.get(&op)) {
            Some(client) => format!("{} to {}", r.text, self.trace.name(Peer::Client(*client))),
            None => r.text.clone(),
        });
        self.list("reply", replies.collect::<Vec<_>>());
    }
}

/// Puts `text` on one line, and truncates it to `length` characters.
fn brief(text: &str, length: usize) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if line.chars().count() <= length {
        return line;
    }
    format!("{}…", line.chars().take(length - 1).collect::<String>())
}
