//! Measures the write latency of a transaction, compared with direct writes to the storage, separate or batched.

use crate::anomalies::{Counted, KEYS};
use crate::client::{Client, Error};
use crate::storage::Storage;
use anabranch::Bytes;
use std::time::Instant;

/// The labels of the write methods, in the order of the results of [`measure`].
pub const METHODS: [&str; 3] = ["storage, key by key", "storage, one batch", "read-atomic"];

/// Writes `writes` keys from one client, `rounds` times with each method. The methods alternate, so that background
/// noise affects all of them alike.
pub async fn measure(
    storage: &dyn Storage,
    client: &Client,
    writes: usize,
    rounds: u32,
    bytes: usize,
) -> Result<[Counted; 3], Error> {
    let failed = |error: std::io::Error| Error::Storage(error.to_string());
    let value = Bytes::from(vec![0; bytes]);
    let pairs: Vec<(String, Bytes)> =
        (0..writes).map(|i| (format!("{KEYS}overhead/{i}"), value.clone())).collect();
    let mut counted = <[Counted; 3]>::default();
    for _ in 0..rounds {
        for (method, counted) in counted.iter_mut().enumerate() {
            let began = Instant::now();
            match method {
                0 => {
                    for pair in &pairs {
                        storage.write(vec![pair.clone()]).await.map_err(failed)?;
                    }
                }
                1 => storage.write(pairs.clone()).await.map_err(failed)?,
                _ => {
                    let transaction = client.begin().await?;
                    transaction.put_all(pairs.clone()).await?;
                    transaction.commit().await?;
                }
            }
            counted.took.push(began.elapsed());
            counted.transactions += 1;
        }
    }
    counted.iter_mut().for_each(|counted| counted.took.sort_unstable());
    Ok(counted)
}
