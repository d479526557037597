//! A travel agency with hotel search and booking. Despite crashes, a room and a seat are booked together or not at all,
//! and paid for once.
//!
//! `cargo run -p travel -- order-1 Ada` books a trip. If you kill it and start it again, the booking resumes. Without
//! arguments, it shows a page with all orders, and takes more over HTTP.

pub mod hotels;
pub mod money;
pub mod stock;
pub mod users;

use anabranch::Data;
use anabranch::calls::CallId;
use anabranch_workflows::{Cancelled, Ctx, Definition, Workflow};
use hotels::Hotel;

/// A booking request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Trip {
    /// The traveller.
    pub who: String,
    /// The hotel's name.
    pub hotel: String,
    /// The flight's number.
    pub flight: String,
    /// The day, counted from the first of January.
    pub day: u32,
}

/// The result of a booking.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Outcome {
    /// Booked and paid.
    Booked {
        /// The room's number.
        room: u32,
        /// The seat's number.
        seat: u32,
        /// The total price.
        cents: i64,
        /// The bank's receipt.
        receipt: String,
    },
    /// There was no room, or no seat.
    Full,
    /// The card was declined: room and seat are free again.
    Declined,
    /// The order was cancelled before or during payment. Room and seat are free again, and any charge is refunded.
    Cancelled,
}

/// Books a trip.
pub const BOOK: Workflow<Trip, Outcome> = Workflow::new("book");
/// Like [`BOOK`], but with separate transactions for room and seat, to measure the cost of atomicity. Readers may see
/// one without the other, and a cancellation between the two leaves the room taken.
pub const BOOK_APART: Workflow<Trip, Outcome> = Workflow::new("book apart");
/// Creates the given numbers of hotels and users.
pub const OPEN: Workflow<(u32, u32), ()> = Workflow::new("open");

/// The price of a seat, in cents.
const SEAT: i64 = 9_900;

/// All functions of this program.
pub fn functions() -> [Definition; 8] {
    [
        BOOK.is(book),
        BOOK_APART.is(book_apart),
        OPEN.is(open),
        hotels::SEARCH.is(hotels::search),
        hotels::RECOMMEND.is(hotels::recommend),
        hotels::PROFILE.is(hotels::profile),
        users::SIGN_IN.is(users::sign_in),
        money::ORDER.is(money::order),
    ]
}

async fn book(mut ctx: Ctx, trip: Trip) -> Outcome {
    let order = ctx.key();
    let night = hotels::rate(&mut ctx, &trip.hotel).await;
    let mut tx = ctx.begin();
    // Nothing takes effect without `commit`, so returning early releases the room.
    let Some(room) = stock::take(&mut tx, &trip.hotel, trip.day, &order).await else { return Outcome::Full };
    let Some(seat) = stock::take(&mut tx, &trip.flight, trip.day, &order).await else { return Outcome::Full };
    tx.commit().await;
    pay(ctx, trip, night, room, seat).await
}

async fn book_apart(mut ctx: Ctx, trip: Trip) -> Outcome {
    let order = ctx.key();
    let night = hotels::rate(&mut ctx, &trip.hotel).await;
    let mut tx = ctx.begin();
    let room = stock::take(&mut tx, &trip.hotel, trip.day, &order).await;
    tx.commit().await;
    let Some(room) = room else { return Outcome::Full };
    let mut tx = ctx.begin();
    let seat = stock::take(&mut tx, &trip.flight, trip.day, &order).await;
    tx.commit().await;
    let Some(seat) = seat else {
        let mut tx = ctx.begin();
        stock::give_back(&mut tx, &trip.hotel, trip.day, &order).await;
        tx.commit().await;
        return Outcome::Full;
    };
    pay(ctx, trip, night, room, seat).await
}

/// Pays for an order's room and seat, or releases them. Call it directly after taking them: a cancelled run ends at its
/// next step, unless that step handles the cancellation.
async fn pay(mut ctx: Ctx, trip: Trip, night: i64, room: u32, seat: u32) -> Outcome {
    let cents = night + SEAT;
    let paid = ctx.unless_cancelled(async |ctx| {
        let receipt = ctx.run("charge", |id| charge(id, trip.who.clone(), cents)).await?;
        money::place_order(ctx, &trip, night, SEAT).await;
        Ok::<String, String>(receipt)
    });
    let outcome = match paid.await {
        Ok(Ok(receipt)) => return Outcome::Booked { room, seat, cents, receipt },
        Ok(Err(_)) => Outcome::Declined,
        Err(Cancelled) => Outcome::Cancelled,
    };
    // Cancelling a declined order must not interrupt this compensation.
    let undone = ctx.uninterrupted(async |ctx| {
        if outcome == Outcome::Cancelled {
            // The charge may have been in flight. The bank refunds it if it was made.
            ctx.run("refund", |id| refund(id, trip.who.clone())).await;
        }
        let order = ctx.key();
        let mut tx = ctx.begin();
        stock::give_back(&mut tx, &trip.hotel, trip.day, &order).await;
        stock::give_back(&mut tx, &trip.flight, trip.day, &order).await;
        tx.commit().await;
    });
    undone.await;
    outcome
}

/// A stub for a bank. `Err` is an unknown outcome, and the call is retried with the same id. `Ok(Err(..))` means
/// declined.
async fn charge(id: CallId, who: String, cents: i64) -> Result<Result<String, String>, String> {
    Ok(if who.is_empty() { Err("whose card?".into()) } else { Ok(format!("receipt {id} for {cents}")) })
}

/// A stub for the same bank: refunds this trip's charge, if there was one.
async fn refund(_: CallId, _: String) -> Result<(), String> {
    Ok(())
}

async fn open(mut ctx: Ctx, (houses, people): (u32, u32)) {
    let hotel = |n: u32| {
        let n = i64::from(n);
        let at = (n * 7_919 % 40_000 - 20_000, n * 5_003 % 40_000 - 20_000);
        Hotel { name: format!("hotel {n}"), at, stars: (n % 5) as u32 + 1, cents: 8_000 + n * 613 % 9_000 }
    };
    hotels::open(&mut ctx, (0..houses).map(hotel).collect()).await;
    for n in 0..people {
        users::sign_up(&mut ctx, &format!("user {n}"), &format!("password {n}")).await;
    }
}
