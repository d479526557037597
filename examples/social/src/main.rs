//! Serves the social network's workflows in this process, with state in the directory `data`.

use anabranch_workflows::{NoResult, Workflows, http};
use social::graph::GATHER;
use social::posts::{READ, Timeline};
use social::{Draft, POST, POST_APART, functions};
use std::error::Error;
use std::sync::Arc;
use tokio::net::TcpListener;

const USERS: u64 = 962;
/// Followers per user.
const FOLLOWERS: u64 = 10;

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
            for n in 0..USERS {
                let followers = (1..=FOLLOWERS).map(|i| user(n + i * i * 7)).collect();
                workflows.run(GATHER, &format!("gather {n}"), (user(n), followers)).await?;
            }
            anabranch_measure::curve(rates, &["with transactions", "without"], |variant, key, n| {
                let workflows = workflows.clone();
                async move { ask(&workflows, variant == 0, &key, n).await }
            })
            .await?;
        }
        _ => return Err("say nothing, or how many requests a second to try: social load 100 200".into()),
    }
    Ok(())
}

fn user(n: u64) -> String {
    format!("user{}", n % USERS)
}

/// Sends request `n`. Of every ten, six read a home timeline, three read an author's timeline, and one posts.
async fn ask(workflows: &Workflows, together: bool, key: &str, n: u64) -> Result<(), NoResult> {
    let who = user(n.wrapping_mul(7_919));
    let timeline = match n % 10 {
        0 => {
            let text = format!("@{} look at https://example.org/a/long/way/to/{n}", user(n + 1));
            let draft = Draft { who, text, media: vec![format!("picture {n}")] };
            return workflows.run(if together { POST } else { POST_APART }, key, draft).await.map(drop);
        }
        1..4 => Timeline::By(who),
        _ => Timeline::For(who),
    };
    workflows.run(READ, key, timeline).await.map(drop)
}
