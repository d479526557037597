//! Draws the messages between a protocol's roles, with the bottleneck marked.

use crate::writing::graph::dataflow::Graph;
use anabranch_lang::ir::Protocol;
use anabranch_measure::Gain;
use anabranch_measure::page::{BLUE, GREY, INK, RED, Svg};
use std::collections::BTreeMap;

const ROW: f64 = 26.0;
const TOP: f64 = 34.0;
const BOX: f64 = 46.0;
/// An upper bound on the average width of a character in a 12 px font.
const CHARACTER: f64 = 7.0;

/// A lane for clients and for each role, and an arrow for each pair of lanes that exchanges messages.
pub fn svg(protocol: &Protocol, measured: &Gain) -> String {
    let graph = Graph::new(protocol, "");
    let lane = |role: Option<usize>| role.map_or(0, |role| role + 1);
    let mut arrows: BTreeMap<(usize, usize), Vec<&str>> = BTreeMap::new();
    for wire in &graph.wires {
        let name = wire.title.split('(').next().unwrap_or_default().trim();
        arrows.entry((lane(wire.from), lane(wire.to))).or_default().push(name);
    }
    let longest = graph.roles.iter().map(|role| role.name.len()).max().unwrap_or(0);
    let spacing = (CHARACTER * longest as f64 + 36.0).max(190.0);
    let x = |lane: usize| spacing * (lane as f64 + 0.5);
    let height = TOP + BOX + ROW * (arrows.len() as f64 + 1.0);
    let mut svg = Svg::new(spacing * (graph.roles.len() as f64 + 1.5), height);
    svg.title(&protocol.name);
    for (lane, name) in
        std::iter::once("clients").chain(graph.roles.iter().map(|role| &*role.name)).enumerate()
    {
        let role = measured.roles.iter().find(|role| lane > 0 && role.role == name);
        let is_bottleneck = role.is_some_and(|role| role.role == measured.bottleneck().role);
        let colour = if is_bottleneck { RED } else { GREY };
        svg.line((x(lane), TOP + BOX), (x(lane), height - 4.0), colour, 0.6);
        svg.frame((x(lane) - spacing / 2.0 + 8.0, TOP), (spacing - 16.0, BOX), colour, is_bottleneck);
        svg.text((x(lane), TOP + if role.is_some() { 19.0 } else { 27.0 }), "middle", INK, name);
        if let Some(role) = role {
            let mark = if is_bottleneck { ", bottleneck" } else { "" };
            svg.text(
                (x(lane), TOP + 36.0),
                "middle",
                colour,
                &format!("{} × {:.2} µs{mark}", role.nodes, role.cpu_us),
            );
        }
    }
    for (row, ((from, to), names)) in arrows.iter().enumerate() {
        let y = TOP + BOX + ROW * (row as f64 + 1.0);
        let start = if from == to { x(*from) + 24.0 } else { x(*from) };
        svg.arrow(start, x(*to), y, BLUE);
        let room = ((from.abs_diff(*to).max(1) as f64 * spacing - 16.0) / CHARACTER) as usize;
        let fits = |n: &usize| names[..*n].join(", ").len() + if *n < names.len() { 4 } else { 0 } <= room;
        let shown = (1..=names.len()).rfind(fits).unwrap_or(1);
        let rest =
            if shown < names.len() { format!(" and {} more", names.len() - shown) } else { String::new() };
        svg.text((x(*from.min(to)) + 10.0, y - 6.0), "start", INK, &(names[..shown].join(", ") + &rest));
    }
    svg.finish()
}
