//! Space-time diagrams of runs, as a self-contained SVG or an HTML page.
//!
//! Each client and node has a vertical lane, with clients on the left, and time runs down. Each step has its own row,
//! so time is ordered but not to scale; the axis shows the times. Labels therefore never overlap. A message's label is
//! below its arrowhead, on the side that the arrow comes from, clear of its own line. Long labels are truncated.
//! Tooltips show the full text, and the facts of ticks.
//!
//! Colours are from Okabe and Ito's palette, and are never the only cue: dropped messages end in a cross, duplicates
//! are dotted, and crashed nodes are hatched. Dark mode is supported (`prefers-color-scheme`).
//!
//! Under speculative durability, a dashed green line leads from a WAL record to the first record of another node that
//! depends on it. The part of a lane that was rolled back is dotted.
//!
//! Idle clients are omitted, and a tick's facts appear only in its tooltip.

mod layout;
mod mark;
mod message;
mod style;
mod text;

use crate::trace::Trace;
use anabranch_core::escape_xml;
use layout::Layout;
use std::fmt::Write;

/// The diagram as SVG.
pub fn svg(trace: &Trace) -> String {
    let layout = Layout::of(trace);
    let title = format!("{}: {}", trace.protocol, trace.about.join("; "));
    let title = text::fit(&title, layout.width - 24.0, 7.2);
    drawing(trace, &layout, 0.0, &format!(r#"<text class="head" x="12" y="20">{title}</text>"#))
}

/// Renders the diagram from the y coordinate `top` down.
fn drawing(trace: &Trace, layout: &Layout, top: f64, head: &str) -> String {
    let mut out = String::new();
    let (w, h) = (layout.width, layout.height + style::LEGEND + 30.0);
    let _ = write!(
        out,
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 {top:.0} {w:.0} {:.0}" width="{w:.0}" height="{:.0}" role="img">"#,
        h - top,
        h - top
    );
    out += "<style>";
    out += style::CSS;
    out += "</style>";
    out += style::DEFS;
    let _ = write!(out, r#"<rect class="paper" width="{w:.0}" height="{h:.0}"/>"#);
    out += head;
    body(trace, layout, &mut out);
    style::legend(layout.height + 36.0, &mut out);
    out += "</svg>\n";
    out
}

/// The diagram as an HTML page. Lane names stay visible while scrolling, and a click shows an element's tooltip.
pub fn html(trace: &Trace) -> String {
    let layout = Layout::of(trace);
    let w = layout.width;
    let mut names = String::new();
    layout.names(22.0, &mut names);
    let about: String = trace.about.iter().map(|line| format!("<p>{}</p>", escape_xml(line))).collect();
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>{name}</title><style>{page}</style></head>\n\
         <body><h1>{name}</h1>{about}\n<div id=\"names\"><svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{w:.0}\" height=\"32\"><style>{css}</style>{names}</svg></div>\n\
         {svg}<pre id=\"facts\" hidden></pre><script>{script}</script></body></html>\n",
        name = escape_xml(&trace.protocol),
        page = style::PAGE,
        css = style::CSS,
        svg = drawing(trace, &layout, 48.0, ""),
        script = style::SCRIPT,
    )
}

fn body(trace: &Trace, layout: &Layout, out: &mut String) {
    mark::cuts(trace, layout, out);
    mark::lanes(trace, layout, out);
    layout.names(40.0, out);
    layout.axis(trace, out);
    mark::dependencies(trace, layout, out);
    message::arrows(trace, layout, out);
    for (i, step) in trace.steps.iter().enumerate() {
        mark::step(trace, layout, i, step, out);
    }
    message::labels(trace, layout, out);
    layout.names(layout.height + 16.0, out);
}
