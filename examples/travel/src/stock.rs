//! The rooms and seats of each day, and the orders that hold them. The table is private, so only this module writes it.

use anabranch_workflows::{Table, Tx};
use std::collections::BTreeMap;

/// The rooms per hotel, and seats per flight, on one day.
pub const CAPACITY: u32 = 10;

/// For each hotel or flight and day, the order that holds each room or seat.
const TAKEN: Table<(String, u32), BTreeMap<u32, String>> = Table::new("taken");

/// Takes a room or a seat for an order, and returns its number, or `None` if none is left.
pub async fn take(tx: &mut Tx<'_>, what: &str, day: u32, order: &str) -> Option<u32> {
    let take = |taken: &mut BTreeMap<u32, String>| {
        let free = (1..=CAPACITY).find(|number| !taken.contains_key(number))?;
        taken.insert(free, order.to_string());
        Some(free)
    };
    tx.update(TAKEN, (what.to_string(), day), take).await
}

/// Releases an order's room or seat.
pub async fn give_back(tx: &mut Tx<'_>, what: &str, day: u32, order: &str) {
    let give = |taken: &mut BTreeMap<u32, String>| taken.retain(|_, whose| *whose != order);
    tx.update(TAKEN, (what.to_string(), day), give).await;
}

/// The order that holds each taken room or seat.
pub async fn taken(tx: &mut Tx<'_>, what: &str, day: u32) -> BTreeMap<u32, String> {
    tx.get(TAKEN, (what.to_string(), day)).await.unwrap_or_default()
}
