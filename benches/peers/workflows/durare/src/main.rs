//! Three-step workflows with `durare` on SQLite, driven by `cargo bench -- --beside`. Every commit is
//! fsynced, which is not that library's default.
//!
//! `durare-three-steps FILE`

use durare::{DurableContext, DurableEngine, SqliteProvider, WorkflowOptions};
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePoolOptions, SqliteSynchronous};
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

async fn three(ctx: DurableContext, n: u64) -> durare::Result<i64> {
    let mut sum = 0;
    for name in ["first", "second", "third"] {
        sum += ctx.step(name, move || async move { Ok(n as i64) }).await?;
    }
    Ok(sum)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let file = std::env::args().nth(1).ok_or("usage: durare-three-steps FILE")?;
    let options = SqliteConnectOptions::new()
        .filename(file)
        .create_if_missing(true)
        .foreign_keys(true)
        .journal_mode(SqliteJournalMode::Wal)
        .synchronous(SqliteSynchronous::Full)
        .busy_timeout(Duration::from_secs(600));
    let pool = SqlitePoolOptions::new().max_connections(5).acquire_timeout(Duration::from_secs(600));
    let provider = SqliteProvider::from_pool(pool.connect_with(options).await?);
    let mut builder = DurableEngine::builder(Arc::new(provider));
    builder.register("three", three);
    let engine = Arc::new(builder.build().await?);
    let mut next = 0;
    for line in std::io::stdin().lines() {
        let line = line?;
        let (clients, seconds) = line.split_once(' ').ok_or("clients and seconds are expected")?;
        let (clients, time): (usize, f64) = (clients.parse()?, seconds.parse()?);
        let (start, mut took, mut in_flight) = (Instant::now(), Vec::new(), JoinSet::new());
        let mut begin = |in_flight: &mut JoinSet<Duration>| {
            let (begun, n, engine) = (Instant::now(), next, engine.clone());
            next += 1;
            in_flight.spawn(async move {
                let id = WorkflowOptions::with_id(format!("run-{}-{n}", std::process::id()));
                let run = engine.start::<u64, i64>("three", n, id).await.expect("it is begun");
                run.await.expect("a result");
                begun.elapsed()
            });
        };
        (0..clients).for_each(|_| begin(&mut in_flight));
        while let Some(ended) = in_flight.join_next().await {
            took.push(ended?);
            if start.elapsed().as_secs_f64() < time {
                begin(&mut in_flight);
            }
        }
        let rate = took.len() as f64 / start.elapsed().as_secs_f64();
        took.sort_unstable();
        let ms = |share: usize| took[(took.len() - 1) * share / 100].as_secs_f64() * 1e3;
        println!("{rate} {} {}", ms(50), ms(99));
    }
    Ok(())
}
