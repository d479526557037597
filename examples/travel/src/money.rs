//! Orders and account balances. Only this module moves money, and every credit has a matching debit.

use crate::Trip;
use anabranch::Data;
use anabranch_workflows::{Ctx, Table, Tx, Workflow};

/// Looks up the paid order with this key.
pub const ORDER: Workflow<String, Option<Trip>> = Workflow::new("order");

/// The owner of a balance.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Account {
    /// A traveller, whose balance is debited by the amount charged to the card.
    Traveller(String),
    /// A hotel or an airline, identified by the hotel's name or the flight number.
    Seller(String),
}

const CENTS: Table<Account, i64> = Table::new("cents");
const ORDERS: Table<String, Trip> = Table::new("orders");

/// Records a paid order, and credits the sellers.
pub async fn place_order(ctx: &mut Ctx, trip: &Trip, room: i64, seat: i64) {
    let order = ctx.key();
    let mut tx = ctx.begin();
    pay(&mut tx, trip, &trip.hotel, room).await;
    pay(&mut tx, trip, &trip.flight, seat).await;
    tx.put(ORDERS, &order, trip.clone()).await;
    tx.commit().await;
}

async fn pay(tx: &mut Tx<'_>, trip: &Trip, seller: &str, cents: i64) {
    tx.update(CENTS, Account::Traveller(trip.who.clone()), |has| *has -= cents).await;
    tx.update(CENTS, Account::Seller(seller.to_string()), |has| *has += cents).await;
}

pub(crate) async fn order(mut ctx: Ctx, order: String) -> Option<Trip> {
    ctx.get(ORDERS, order).await
}

/// An account's balance.
pub async fn cents(tx: &mut Tx<'_>, account: Account) -> i64 {
    tx.get(CENTS, account).await.unwrap_or(0)
}
