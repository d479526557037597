//! Serves the review workflows in this process, with state in the directory `data`.

use anabranch_workflows::{Workflows, http};
use movies::films::{ADD_MOVIE, Movie};
use movies::{Draft, REVIEW, REVIEW_APART, functions};
use std::error::Error;
use std::sync::Arc;
use tokio::net::TcpListener;

const MOVIES: u64 = 1000;
const USERS: u64 = 1000;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let workflows = Arc::new(Workflows::open("data", functions()).await?);
    match &words[..] {
        [] => {
            let listener = TcpListener::bind("127.0.0.1:7490").await?;
            println!("http://{}/ shows all runs", listener.local_addr()?);
            http::serve(listener, workflows).await;
        }
        [what, rates @ ..] if !rates.is_empty() && what == "load" => {
            // Start all runs before waiting for the first.
            for n in 0..MOVIES {
                workflows.start(ADD_MOVIE, &format!("add movie {n}"), movie(n)).await?;
            }
            for n in 0..MOVIES {
                workflows.run(ADD_MOVIE, &format!("add movie {n}"), movie(n)).await?;
            }
            anabranch_measure::curve(rates, &["with transactions", "without"], |variant, key, n| {
                let workflows = workflows.clone();
                let draft = Draft {
                    user: format!("user {}", n * 7_919 % USERS),
                    title: format!("movie {}", n * 5_003 % MOVIES),
                    text: "well made ".repeat(25),
                    stars: (n % 5) as u32 + 1,
                };
                async move {
                    let review = if variant == 0 { REVIEW } else { REVIEW_APART };
                    workflows.run(review, &key, draft).await.map_err(|error| error.to_string())?.map(drop)
                }
            })
            .await?;
        }
        _ => return Err("say nothing, or how many reviews a second to try: movies load 100 200".into()),
    }
    Ok(())
}

fn movie(n: u64) -> Movie {
    let (title, cast) = (format!("movie {n}"), vec![format!("actor {n}")]);
    Movie { title, year: 2000, cast, plot: "Somebody wants something.".into() }
}
