//! Tests of the SVG diagrams.

use super::runs;
use anabranch_verifier::diagram;
use anabranch_verifier::trace::{LogRecord, NodeName, Step, Trace, What};

fn picture(name: &str, trace: &Trace) -> String {
    let svg = diagram::svg(trace);
    if let Some(directory) = std::env::var_os("PICTURES") {
        let directory = std::path::Path::new(&directory);
        std::fs::create_dir_all(directory).unwrap();
        std::fs::write(directory.join(format!("{name}.svg")), &svg).unwrap();
        std::fs::write(directory.join(format!("{name}.html")), diagram::html(trace)).unwrap();
    }
    svg
}

/// Each label's left edge, right edge, baseline and text.
fn labels(svg: &str) -> Vec<(f64, f64, f64, String)> {
    let number = |text: &str, name: &str| -> f64 {
        let at = text.find(&format!(" {name}=\"")).unwrap() + name.len() + 3;
        text[at..].split('"').next().unwrap().parse().unwrap()
    };
    let mut found = Vec::new();
    for part in svg.split("<text class=\"label").skip(1) {
        let (head, rest) = part.split_once('>').unwrap();
        let inner = rest.split("</text>").next().unwrap();
        let shown = inner.rsplit("</title>").next().unwrap();
        let (x, y, width) = (number(head, "x"), number(head, "y"), shown.chars().count() as f64 * 5.7);
        let left = if head.contains("text-anchor=\"end\"") { x - width } else { x };
        found.push((left, left + width, y, shown.to_owned()));
    }
    found
}

fn count(trace: &Trace, of: impl Fn(&What) -> bool) -> usize {
    trace.steps.iter().filter(|s| of(&s.what)).count()
}

/// Draws a run, and checks that the diagram is complete and no labels overlap.
pub fn check(name: &str, trace: &Trace) {
    let svg = picture(name, trace);
    let sends = count(trace, |w| matches!(w, What::Send { .. } | What::Duplicate { .. }));
    assert_eq!(
        svg.matches(r#"class="line" d="M"#).count() - 4,
        sends,
        "a line for each message; four in the legend"
    );
    let ends = count(trace, |w| matches!(w, What::Deliver { .. } | What::Drop { .. }));
    assert_eq!(svg.matches("<text class=\"label m").count(), ends, "a label for each that ended");
    let ticks = count(trace, |w| matches!(w, What::Tick(_)));
    let marks = svg.matches(r#"class="tick""#).count() + svg.matches(r#"class="tick deferred""#).count();
    assert_eq!(marks - 2, ticks, "a mark for each tick; two in the legend");
    assert_eq!(svg.matches("<g").count(), svg.matches("</g>").count());
    assert_eq!(svg.matches("http").count(), 1, "nothing from the network; the name space is no address");
    let labels = labels(&svg);
    for (i, a) in labels.iter().enumerate() {
        for b in &labels[..i] {
            let apart = a.1 <= b.0 || b.1 <= a.0 || (a.2 - b.2).abs() >= 10.0;
            assert!(apart, "{} and {} stand upon each other at {} {}", a.3, b.3, a.2, b.2);
        }
    }
}

#[test]
fn small_run() {
    let trace = runs::small();
    assert_eq!(count(&trace, |w| matches!(w, What::Send { .. })), 5);
    check("small", &trace);
}

#[test]
fn large_run() {
    let trace = runs::large();
    assert!(count(&trace, |w| matches!(w, What::Send { .. })) >= 60);
    check("large", &trace);
}

#[test]
fn run_with_faults() {
    let trace = runs::faulty();
    check("faulty", &trace);
    let svg = diagram::svg(&trace);
    for sign in [
        "class=\"crash\"",
        "class=\"dead\"",
        "class=\"restart\"",
        "class=\"cut\"",
        "class=\"violation\"",
        "class=\"ring\"",
        "m copy",
        "m lost",
        "never finishes",
    ] {
        assert!(svg.contains(sign), "no {sign}");
    }
}

#[test]
fn texts_are_escaped() {
    let mut trace = runs::small();
    trace.protocol = "a<b>&\"c\"\u{1}".into();
    let svg = diagram::svg(&trace);
    assert!(svg.contains("a&lt;b&gt;&amp;&quot;c&quot;\u{fffd}: seed 1"));
    assert!(!svg.contains("<b>"));
}

#[test]
fn an_empty_run_is_drawn() {
    let svg = diagram::svg(&Trace::default());
    assert!(svg.ends_with("</svg>\n"));
}

/// Under speculative durability, the diagram shows dependencies between records, and rollbacks.
#[test]
fn dependencies_between_records_are_drawn() {
    let name = |instance| NodeName { role: "node".into(), instance, partition: None };
    let append = |node, record| What::Append { node, record, changes: Vec::new() };
    let whats = [
        append(0, 1),
        What::Rests { node: 1, record: 1, on: vec![LogRecord { node: 0, record: 1 }] },
        append(1, 1),
        What::Crash { node: 0, incarnation: 1, lost: Vec::new() },
        What::Undo { node: 1, record: 0 },
    ];
    let steps = (0..).zip(whats).map(|(time_us, what)| Step { time_us, what }).collect();
    let trace = Trace { nodes: vec![name(0), name(1)], steps, ..Trace::default() };
    assert_eq!(trace.problems(), [""; 0]);
    let svg = diagram::svg(&trace);
    assert!(svg.contains("record 1 of node.1 depends on record 1 of node.0"));
    assert!(svg.contains("node.1 rolls back to WAL record 0"));
}
