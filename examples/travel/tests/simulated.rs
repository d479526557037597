//! Runs the real workflow functions in deterministic simulation, with many bookings while nodes crash.

use anabranch_workflows::{Ctx, Definition, Workflow};
use anabranch_workflows_testing::{
    Ask, History, Operation, Rng, Run, Simulations, Transaction, strictly_serializable,
};
use std::collections::{BTreeMap, BTreeSet};
use travel::money::{Account, cents};
use travel::stock::{CAPACITY, taken};
use travel::{BOOK, BOOK_APART, Outcome, Trip, functions};

const HOTELS: [&str; 2] = ["Seeblick", "Post"];
const FLIGHTS: [&str; 2] = ["AB 12", "CD 34"];
const TRAVELLERS: [&str; 2] = ["Ada", "Ben"];
/// One night at the default rate, plus a seat.
const PRICE: i64 = 12_000 + 9_900;

/// For each hotel or flight, the order that holds each room or seat.
type Taken = Vec<BTreeMap<u32, String>>;
/// One day's rooms and seats, the travellers' total balance, and the sellers' total balance.
type Seen = (Taken, Taken, i64, i64);
const LOOK: Workflow<u32, Seen> = Workflow::new("look");

/// Reads everything in one transaction.
async fn look(mut ctx: Ctx, day: u32) -> Seen {
    let mut tx = ctx.begin();
    let (mut rooms, mut seats, mut owed, mut earned) = (Vec::new(), Vec::new(), 0, 0);
    for hotel in HOTELS {
        rooms.push(taken(&mut tx, hotel, day).await);
        earned += cents(&mut tx, Account::Seller(hotel.into())).await;
    }
    for flight in FLIGHTS {
        seats.push(taken(&mut tx, flight, day).await);
        earned += cents(&mut tx, Account::Seller(flight.into())).await;
    }
    for who in TRAVELLERS {
        owed += cents(&mut tx, Account::Traveller(who.into())).await;
    }
    (rooms, seats, owed, earned)
}

fn all_functions() -> impl Iterator<Item = Definition> {
    functions().into_iter().chain([LOOK.is(look)])
}

fn trip(n: u32, who: &str, day: u32) -> Trip {
    let (hotel, flight) = (HOTELS[n as usize % 2], FLIGHTS[n as usize / 2 % 2]);
    Trip { who: who.into(), hotel: hotel.into(), flight: flight.into(), day }
}

/// Every fourth request only reads. Some travellers have no card, and some orders are cancelled.
fn ask(book: Workflow<Trip, Outcome>, n: u32) -> Ask {
    let key = format!("order-{n}");
    match n % 8 {
        5 => Ask::cancel(&format!("order-{}", n - 1)),
        6 => Ask::cancel(&format!("order-{}", n - 4)),
        3 | 7 => Ask::run(LOOK, &key, 0),
        2 => Ask::run(book, &key, trip(n / 4, "", 0)),
        _ => Ask::run(book, &key, trip(n / 4, TRAVELLERS[n as usize % 2], 0)),
    }
}

fn is_booked(run: &Run<Trip, Outcome>) -> bool {
    matches!(run.result, Some(Outcome::Booked { .. }))
}

fn check(history: &History<'_>) -> Result<(), String> {
    let bookings: Vec<Run<Trip, Outcome>> =
        history.runs(BOOK).into_iter().chain(history.runs(BOOK_APART)).collect();
    let mut given = BTreeSet::new();
    for run in &bookings {
        let Some(Outcome::Booked { room, seat, cents, .. }) = &run.result else { continue };
        let Trip { hotel, flight, day, .. } = &run.args;
        if !given.insert((hotel, day, room)) || !given.insert((flight, day, seat)) {
            return Err(format!("{} has a room or a seat of somebody else: {:?}", run.key, run.result));
        }
        if *cents != PRICE {
            return Err(format!("{} paid {cents}", run.key));
        }
    }
    for look in history.runs(LOOK) {
        let Some((rooms, seats, owed, earned)) = look.result else { continue };
        let orders = |taken: &Taken| {
            let mut orders: Vec<String> = taken.iter().flat_map(|taken| taken.values().cloned()).collect();
            orders.sort_unstable();
            orders
        };
        let (guests, passengers) = (orders(&rooms), orders(&seats));
        if guests != passengers || !guests.is_sorted_by(|a, b| a < b) {
            return Err(format!("{}: rooms are taken by {guests:?}, and seats by {passengers:?}", look.key));
        }
        if rooms.iter().chain(&seats).any(|taken| taken.len() > CAPACITY as usize) {
            return Err(format!("{}: more is taken than there is: {rooms:?}, {seats:?}", look.key));
        }
        // Every acknowledged booking is paid, and only requested bookings are.
        let responded_us = look.responded_us.unwrap_or(u64::MAX);
        let least = bookings
            .iter()
            .filter(|run| is_booked(run) && run.responded_us.is_some_and(|at| at < look.requested_us));
        let most = bookings.iter().filter(|run| run.requested_us <= responded_us);
        let (least, most) = (least.count() as i64 * PRICE, most.count() as i64 * PRICE);
        if owed + earned != 0 || earned % PRICE != 0 || !(least..=most).contains(&earned) {
            return Err(format!(
                "{}: {earned} was earned of {owed}, where {least} to {most} may be",
                look.key
            ));
        }
    }
    Ok(())
}

#[test]
fn no_room_is_booked_twice_and_no_money_is_made_or_lost() {
    Simulations::new(all_functions(), |_, n| ask(BOOK, n), check).pass(6);
}

/// A client books, retries the booking, and reads.
#[test]
fn a_booking_happens_once_wherever_a_node_crashes() {
    let ask = |_: &mut Rng, n| match n {
        0 | 1 => Ask::run(BOOK, "order", trip(0, "Ada", 0)),
        _ => Ask::run(LOOK, "look", 0),
    };
    let worlds = Simulations::new(all_functions(), ask, check).requests(3).crash_at_every_step();
    println!("{worlds} worlds");
}

#[test]
fn without_a_transaction_rooms_are_seen_without_seats() {
    Simulations::new(all_functions(), |_, n| ask(BOOK_APART, n), check).fail(300);
}

/// Every third request reads a day that the others book until it is full.
fn rush(book: Workflow<Trip, Outcome>, rng: &mut Rng, n: u32) -> Ask {
    let (key, day) = (format!("order-{n}"), n / 40);
    match n % 3 {
        0 => Ask::run(LOOK, &key, day),
        _ => Ask::run(book, &key, trip(rng.below(4) as u32, TRAVELLERS[rng.below(2)], day)),
    }
}

/// Checks strict serializability. This workload releases nothing, so rooms and seats are taken in numerical order.
fn serial(history: &History<'_>) -> Result<(), String> {
    let row = |what: &str, day: u32| format!("{what}, day {day}");
    let booked = |run: Run<Trip, Outcome>| -> Option<Transaction> {
        let maybe = run.result.is_none() || is_booked(&run);
        let Trip { hotel, flight, day, .. } = &run.args;
        let rows = [row(hotel, *day), row(flight, *day)];
        maybe.then(|| run.transaction(rows.map(|row| Operation::Append(row, run.key.clone())).into()))
    };
    let looked = |run: Run<u32, Seen>| -> Option<Transaction> {
        let (rooms, seats, ..) = run.result.as_ref()?;
        let read = |(what, taken): (&str, &BTreeMap<u32, String>)| {
            Operation::Read(row(what, run.args), taken.values().cloned().collect())
        };
        let all = HOTELS.into_iter().zip(rooms).chain(FLIGHTS.into_iter().zip(seats));
        Some(run.transaction(all.map(read).collect()))
    };
    let bookings = history.runs(BOOK).into_iter().chain(history.runs(BOOK_APART)).filter_map(booked);
    strictly_serializable(bookings.chain(history.runs(LOOK).into_iter().filter_map(looked)))
}

#[test]
fn bookings_are_strictly_serializable_under_full_load() {
    Simulations::new(all_functions(), |rng, n| rush(BOOK, rng, n), serial).requests(80).pass(10);
}

#[test]
fn bookings_without_a_transaction_are_not_serializable() {
    Simulations::new(all_functions(), |rng, n| rush(BOOK_APART, rng, n), serial).requests(80).fail(300);
}
