//! The facts about scaled protocols follow from their rules, whatever the relations are called.

use anabranch_lang::facts::{
    RoleFacts, carried_tables, durable_copies, durable_totals, request_numbers_are_timestamps,
};
use anabranch_lang::ir::{AggregateFn, Protocol, RoleId};
use anabranch_lang::{expand::expand, parse_file, reparse};

/// A scaled protocol of the command's tests, with `from` replaced by `to` in its names.
fn scaled(name: &str, from: &str, to: &str) -> Protocol {
    let path = format!("{}/../../tests/cases/{name}_scaled.rs", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path).unwrap();
    assert!(text.contains(from), "{name} has no {from}");
    parse_file(&text.replace(from, to)).remove(0).outcome.protocol.unwrap()
}

#[test]
fn totals_are_variables_that_a_sequencer_combines() {
    let totals = durable_totals(&scaled("till", "_parts", "_gathered"));
    let totals = Vec::from_iter(totals.iter().map(|total| (&*total.name, total.function)));
    assert_eq!(totals, [("total", AggregateFn::Sum), ("most", AggregateFn::Max)]);
}

#[test]
fn a_sequencer_freezes_the_partitions() {
    let p = scaled("till", "sequencer_frozen", "stopped");
    assert_eq!([0, 1].map(|role| RoleFacts::of(&p, RoleId(role)).is_sequencer), [false, true]);
}

#[test]
fn carried_tables_hold_visits() {
    let p = scaled("ledger", "_visitors", "_waiting");
    let names = Vec::from_iter(carried_tables(&p).into_iter().map(|table| &*p.relation(table).name));
    assert_eq!(
        names,
        ["transfer_carry_waiting", "transfer_carry_guests", "swap_carry_waiting", "swap_carry_guests"]
    );
}

#[test]
fn a_copy_stores_the_new_rows_of_another_part() {
    let p = scaled("club", "_to_", "_for_");
    let copies = durable_copies(&p, &expand(&p).unwrap());
    assert_eq!(Vec::from_iter(copies.iter().map(|copy| &*copy.source)), ["members", "senior"]);
}

#[test]
fn the_number_of_any_request_is_a_timestamp() {
    let reads = |value: &str| {
        let text = format!(
            "protocol p; use crate::Card; role a; request pay(card: Card) -> (n: u64) at a; \
             at a {{ reply pay(r, {value}) <~ pay(r, card); }}"
        );
        request_numbers_are_timestamps(&reparse(&text).unwrap())
    };
    assert_eq!(["r.number", "card.number", "\"req.number\".len() as u64"].map(reads), [true, false, false]);
}
