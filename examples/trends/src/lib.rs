//! Raises alerts for trending search terms, in a pipeline of three stages. Each stage consumes the log of the previous
//! one.
//!
//! Stages are stateless. A stage may crash at any time and restart on any host, and each result is still written
//! exactly once.

use anabranch::Bytes;
use anabranch_log::groups::{Consumer, log_of, results};
use anabranch_log::{Batch, LogError, Logs};
use std::collections::BTreeMap;

/// The topic with all searches, one per record. Each batch is one time window.
pub const SEARCHES: &str = "searches";
/// A word raises an alert if it has at least `OFTEN` searches, and `TIMES` times as many as in the previous window.
const OFTEN: u64 = 10;
const TIMES: u64 = 3;

/// Stage 1: splits each window's searches into lowercase words.
pub async fn words(logs: &Logs) -> Result<(), LogError> {
    let words = |searches: &Batch| {
        let text = searches.records.iter().map(|line| String::from_utf8_lossy(line).to_lowercase());
        text.flat_map(|line| line.split_whitespace().map(str::to_string).collect::<Vec<_>>()).collect()
    };
    stage(logs, SEARCHES, "words", async |searches| Ok(words(searches))).await
}

/// Stage 2: counts each word.
pub async fn counts(logs: &Logs) -> Result<(), LogError> {
    let count = |words: &Batch| {
        let mut counts: BTreeMap<_, u64> = BTreeMap::new();
        results(words).iter().for_each(|word| *counts.entry(text(word)).or_default() += 1);
        counts.into_iter().map(|(word, n)| format!("{n} {word}")).collect()
    };
    stage(logs, &log_of(SEARCHES, "words"), "counts", async |words| Ok(count(words))).await
}

/// Stage 3: finds the words that are far more frequent than in the previous window.
pub async fn alerts(logs: &Logs) -> Result<(), LogError> {
    let topic = all_counts();
    stage(logs, &topic, "alerts", async |now| {
        let before = logs.last(&topic, now.offset).await?.map(|batch| read(&batch)).unwrap_or_default();
        let rises = |word: &String, n: u64| n >= OFTEN && n >= TIMES * before.get(word).copied().unwrap_or(0);
        Ok(read(now).into_iter().filter(|(word, n)| rises(word, *n)).map(|(word, _)| word).collect())
    })
    .await
}

/// The topic with the alerts.
pub fn all_alerts() -> String {
    log_of(&all_counts(), "alerts")
}

fn all_counts() -> String {
    log_of(&log_of(SEARCHES, "words"), "counts")
}

/// Applies `work` to each batch of a topic, forever.
async fn stage(
    logs: &Logs,
    topic: &str,
    name: &str,
    work: impl AsyncFn(&Batch) -> Result<Vec<String>, LogError>,
) -> Result<(), LogError> {
    let mut consumer = Consumer::join(logs, topic, name).await?;
    loop {
        let events = consumer.next().await?;
        let results = work(&events).await?;
        consumer.done(&events, results.into_iter().map(Bytes::from).collect()).await?;
    }
}

fn read(counts: &Batch) -> BTreeMap<String, u64> {
    let count =
        |record| text(record).split_once(' ').and_then(|(n, word)| Some((word.to_string(), n.parse().ok()?)));
    results(counts).iter().filter_map(count).collect()
}

/// A record as text.
pub fn text(record: &Bytes) -> String {
    String::from_utf8_lossy(record).into_owned()
}
