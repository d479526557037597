//! A compiled rule reads only the rows of its page, however large the table is.

use anabranch_campaigns::campaign::echo;
use anabranch_core::code::{DELETE, PUT, log};
use anabranch_core::data::Data;
use anabranch_core::node::Layout;
use anabranch_core::value::Value;
use anabranch_core::wire::Reader;
use anabranch_verifier::compiled::Compiled;
use anabranch_verifier::engine::{Engine, Input};
use std::cell::Cell;

thread_local!(static VISITED: Cell<u64> = const { Cell::new(0) });

fn visit(_: u64) -> bool {
    VISITED.set(VISITED.get() + 1);
    true
}

anabranch::protocol! {
    protocol shelf;
    use crate::pages::visit;
    role node;
    message fill(rows: u64) to node;
    message drop_from(first: u64) to node;
    message list(prefix: String, after: String) to node;
    message list_back(before: u64) to node;
    at node {
        durable table objects(bucket: u64, key: String => number: u64);
        objects(n % 2, format!("{}/{n}", n % 5), n) <= fill(rows), for n in 0..rows;
        objects(b, k, _) <- drop_from(first), objects(b, k, n), if visit(n) && n >= first;
        view total(b => sum(n)) <= objects(b, _, n);
        event forward(least(3, (k, n))) <=
            list(prefix, after), objects(0, k, n), if visit(n), if k.starts_with(&prefix) && k > after;
        event backward(greatest(3, n)) <= list_back(before), old objects(1, _, n), if visit(n), if n < before;
    }
}

#[test]
fn a_page_visits_only_its_rows() {
    // The indexes of the larger table are always maintained, and those of the smaller are built when they are read.
    for rows in [1_000, 140_000] {
        let program = echo::program(shelf::protocol(), Layout::of(&[1]), 0).expect("its own text");
        let mut node = Compiled::new(program.protocol.clone(), shelf::protocol(), &program.setup);
        let id = |name: &str| {
            let at = program.protocol.relations.iter().position(|relation| relation.name == name);
            anabranch_lang::ir::RelId(at.expect("it is declared") as u32)
        };
        let mut send = |message: &str, row: Vec<Value>, event: &str| {
            let mut input = Input::empty(anabranch_core::node::TickArgs { now_ms: 0, seed: 0 });
            input.arrived.entry(id(message)).or_default().insert(row);
            let facts = node.tick(&input).expect("nothing breaks").facts;
            let page = facts.get(&id(event)).and_then(|rows| Some(format!("{:?}", rows.first()?[0])));
            (page.unwrap_or_default(), VISITED.take())
        };
        let list = |prefix: &str, after: &str| vec![Value::str(prefix), Value::str(after)];
        send("fill", vec![Value::Int(rows)], "forward");
        assert_eq!(send("drop_from", vec![Value::Int(100)], "forward").1, rows as u64 - 100);
        assert_eq!(
            send("list", list("2/", "2/22"), "forward"),
            (r#"[("2/32", 32), ("2/42", 42), ("2/52", 52)]"#.into(), 3)
        );
        assert_eq!(send("list", list("2/", "2/82"), "forward"), (r#"[("2/92", 92)]"#.into(), 1));
        assert_eq!(send("list", list("7/", ""), "forward"), (String::new(), 0));
        assert_eq!(send("list_back", vec![Value::Int(51)], "backward"), ("[49, 47, 45]".into(), 3));
    }
}

/// A standby never ticks, so changes that waited for a tick would accumulate.
#[test]
fn a_view_follows_replayed_records_without_a_tick() {
    let program = echo::program(shelf::protocol(), Layout::of(&[1]), 0).expect("its own text");
    let tag = program.protocol.relations.iter().position(|relation| relation.name == "objects");
    let (tag, mut node) =
        (tag.expect("it is declared") as u64, shelf::protocol().node(program.setup.clone()));
    let (mut put, mut delete) = (Vec::new(), Vec::new());
    log(&mut put, tag, PUT);
    (1u64, "a".to_owned(), 7u64).encode(&mut put);
    log(&mut delete, tag, DELETE);
    (1u64, "a".to_owned()).encode(&mut delete);
    for (record, rows) in [(put, vec![(1u64, 7u64).to_value()]), (delete, Vec::new())] {
        node.replay(&mut Reader::new(&record)).expect("the record is valid");
        assert_eq!(node.some_rows("total", 0, 10), Some(rows));
    }
}
