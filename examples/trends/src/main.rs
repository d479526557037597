//! `cargo run -- deploy protocols/log/log.toml`, and beside it `cargo run -p trends -- protocols/log/log.toml < searches.txt`.

use anabranch::Bytes;
use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch_log::groups::results;
use anabranch_log::{LogError, Logs, log};
use std::error::Error;
use std::io::BufRead;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use trends::{SEARCHES, alerts, all_alerts, counts, text, words};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let file = std::env::args().nth(1).ok_or("say which deployment has the logs: trends log.toml")?;
    let protocol: &dyn Protocol = &log::protocol();
    let logs = Logs::connect(&Deployment::load_running(file.as_ref(), protocol)?).await?;
    tokio::select! {
        ended = keep(|| words(&logs)) => ended?,
        ended = keep(|| counts(&logs)) => ended?,
        ended = keep(|| alerts(&logs)) => ended?,
        ended = publish(&logs) => ended?,
        () = print_reports(&logs) => {}
    }
    Ok(())
}

/// Restarts a stage after a failure, such as unreachable stores, unless another process has taken over the stage.
async fn keep<S: Future<Output = Result<(), LogError>>>(stage: impl Fn() -> S) -> Result<(), LogError> {
    loop {
        match stage().await {
            Err(error @ LogError::Sealed(_)) => return Err(error),
            Err(error) => eprintln!("{error}; trying on"),
            Ok(()) => {}
        }
    }
}

/// Appends the lines of standard input, in one batch per second.
async fn publish(logs: &Logs) -> Result<(), LogError> {
    let (send, mut lines) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        std::io::stdin().lock().lines().map_while(Result::ok).try_for_each(|line| send.send(line))
    });
    let mut second = Instant::now();
    let mut searches = Vec::new();
    while let Some(line) = lines.recv().await {
        searches.push(Bytes::from(line));
        if second.elapsed() >= Duration::from_secs(1) {
            logs.append(SEARCHES, 0, std::mem::take(&mut searches)).await?;
            second = Instant::now();
        }
    }
    if !searches.is_empty() {
        logs.append(SEARCHES, 0, searches).await?;
    }
    // Keep the stages running until the program is stopped.
    std::future::pending().await
}

async fn print_reports(logs: &Logs) {
    let mut all = logs.tail(&all_alerts(), 0);
    loop {
        match all.next().await {
            Ok(batch) => results(&batch).iter().for_each(|word| println!("many ask for {}", text(word))),
            Err(error) => eprintln!("{error}; trying on"),
        }
    }
}
