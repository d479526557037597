//! Books a trip in this process, with state in the directory `data`.

mod spread;

use anabranch_workflows::{NoResult, Workflows, http};
use std::error::Error;
use std::sync::Arc;
use tokio::net::TcpListener;
use travel::hotels::{By, RECOMMEND, SEARCH};
use travel::users::SIGN_IN;
use travel::{BOOK, BOOK_APART, OPEN, Trip, functions};

const HOTELS: u32 = 80;
const USERS: u32 = 500;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if words.first().is_some_and(|word| word == "spread") {
        return spread::measure(words.get(1)).await;
    }
    let workflows = Arc::new(Workflows::open("data", functions()).await?);
    match &words[..] {
        [] => {
            let listener = TcpListener::bind("127.0.0.1:7490").await?;
            println!("http://{}/ shows all orders", listener.local_addr()?);
            http::serve(listener, workflows).await;
        }
        [what, rates @ ..] if !rates.is_empty() && (what == "load" || what == "rush") => {
            let only_book = what == "rush";
            workflows.run(OPEN, "open", (HOTELS, USERS)).await?;
            anabranch_measure::curve(rates, &["with transactions", "without"], |variant, key, n| {
                let workflows = workflows.clone();
                async move { ask(&workflows, variant == 0, only_book, &key, n).await }
            })
            .await?;
        }
        [order, who] => {
            let trip = Trip { who: who.clone(), hotel: "Seeblick".into(), flight: "AB 12".into(), day: 1 };
            println!("{:?}", workflows.run(BOOK, order, trip).await?);
        }
        _ => {
            return Err(
                "say an order's number and a name: travel order-1 Ada; or rates: travel load 100 200".into(),
            );
        }
    }
    Ok(())
}

/// Sends request `n`. Of every 200, 120 search, 78 get recommendations, one signs in, and one books. With `only_book`,
/// all book.
async fn ask(
    workflows: &Workflows,
    together: bool,
    only_book: bool,
    key: &str,
    n: u64,
) -> Result<(), NoResult> {
    let some = |of: u32, salt: u64| ((n + salt).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33) as u32 % of;
    let spot = (i64::from(some(40_000, 1)) - 20_000, i64::from(some(40_000, 2)) - 20_000);
    match n % 200 {
        place if only_book || place == 0 => {
            let trip = Trip {
                who: format!("user {}", some(USERS, 3)),
                hotel: format!("hotel {}", some(HOTELS, 4)),
                flight: format!("flight {}", some(100, 5)),
                day: some(365, 6),
            };
            workflows.run(if together { BOOK } else { BOOK_APART }, key, trip).await.map(drop)
        }
        1 => {
            let user = some(USERS, 3);
            let who = (format!("user {user}"), format!("password {user}"));
            workflows.run(SIGN_IN, key, who).await.map(drop)
        }
        2..80 => {
            let by = [By::Distance(spot), By::Stars, By::Price][some(3, 4) as usize];
            workflows.run(RECOMMEND, key, by).await.map(drop)
        }
        _ => workflows.run(SEARCH, key, spot).await.map(drop),
    }
}
