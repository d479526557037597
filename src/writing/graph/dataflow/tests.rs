//! Checks that graphs contain a protocol's dataflow. Their visual appearance is not tested.

use super::{EdgeKind, Graph, NodeKind};
use anabranch_lang::parse_str;

fn graph(text: &str) -> Graph {
    Graph::new(&parse_str(text).protocol.expect("no errors"), "file.rs")
}

fn two_pc() -> Graph {
    graph(include_str!("../../../../dsl/testdata/two_pc.anabranch"))
}

#[test]
fn rules_connect_what_they_read_with_what_they_change() {
    let g = two_pc();
    let c = &g.roles[0];
    let find =
        |title: &str| c.nodes.iter().position(|n| n.title == title).unwrap_or_else(|| panic!("no {title}"));
    let edge = |from: usize, to: usize| c.edges.iter().find(|e| e.from == from && e.to == to).map(|e| e.kind);
    let decided = find("decided(txn, ok, req)");
    let on = c.edges.iter().find(|e| e.from == decided).unwrap().to;
    assert_eq!(c.nodes[on].kind, NodeKind::Rule);
    assert_eq!(edge(decided, on), Some(EdgeKind::Trigger));
    assert_eq!(edge(on, find("yes(txn, by)")), Some(EdgeKind::Delete));
    assert_eq!(edge(on, find("owed(txn, to)")), Some(EdgeKind::Now));
    assert_eq!(edge(on, find("decide → participant")), Some(EdgeKind::Now));
    // A view with its one rule is one node.
    assert_eq!(edge(find("yes(txn, by)"), find("ballots(txn ⇒ count)")), Some(EdgeKind::Read));
}

#[test]
fn wires_name_sender_and_receiver() {
    let g = two_pc();
    let vote = g.wires.iter().find(|w| w.title.starts_with("vote")).unwrap();
    assert_eq!((vote.from, vote.to), (Some(1), Some(0)));
    assert!(!vote.sent.is_empty() && vote.received.len() == 2, "{vote:?}");
    assert!(g.wires.iter().any(|w| w.from.is_none() && w.client));
    assert!(g.wires.iter().any(|w| w.title == "reply commit" && w.to.is_none()));
}

#[test]
fn every_format_labels_places() {
    let g = graph(include_str!("../../../../dsl/testdata/multi_paxos.anabranch"));
    let won = g.roles[0].nodes.iter().find(|n| n.title == "won(b, slot)").unwrap();
    let place = g.place(won.line);
    for text in [g.dot(), g.mermaid(), g.svg()] {
        assert!(text.contains(&place), "{place}");
        assert!(text.contains("phase2a"));
    }
    assert!(g.dot().contains("color=blue"), "messages cross clusters");
    assert_eq!(g.svg(), g.svg(), "the layout is deterministic");
}

#[test]
fn parts_are_drawn_next_to_their_role() {
    let g = graph(
        "protocol p; role part of whole, partitioned; role other; role whole;
        message m(x: u64) to part routed by x; message n(x: u64) to other;
        at whole { m(x) @ p <~ start(x), part(p); }
        at part { n(x) @ o <~ m(x), other(o); }
        at other { on n(..) {} }",
    );
    let (dot, mermaid) = (g.dot(), g.mermaid());
    let at = |text: &str, what: &str| text.find(what).unwrap_or_else(|| panic!("no {what} in {text}"));
    assert!(at(&dot, "cluster_family_2") < at(&dot, "label=\"whole\""));
    assert!(at(&dot, "label=\"whole\"") < at(&dot, "label=\"part of whole\""));
    assert!(at(&mermaid, "family_2 [\"whole and its parts\"]") < at(&mermaid, "subgraph part"));
    assert_eq!(dot.matches("subgraph cluster_").count() + 1, dot.lines().filter(|l| l.trim() == "}").count());
    assert_eq!(mermaid.matches("subgraph ").count(), mermaid.matches("    end\n").count());
    assert!(g.svg().contains("part of whole"));
}

/// `ANABRANCH_UPDATE=1` draws the picture again.
#[test]
fn the_picture_in_the_tutorial_shows_the_program_above_it() {
    let (above, _) =
        include_str!("../../../../docs/tutorial.md").split_once("](pictures/seats.svg)").unwrap();
    let blocks = above.split("```rust\n").filter_map(|rest| Some(rest.split_once("\n```")?.0));
    let protocol = blocks.filter_map(|block| parse_str(block).protocol).last().expect("a program above");
    let picture = Graph::new(&protocol, &protocol.name).svg();
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/pictures/seats.svg");
    if std::env::var_os("ANABRANCH_UPDATE").is_some_and(|value| !value.is_empty()) {
        std::fs::write(file, &picture).unwrap();
    }
    assert!(std::fs::read_to_string(file).unwrap() == picture, "ANABRANCH_UPDATE=1 draws {file} again");
}
