//! Loads and reads many objects with the Rust client.

use crate::cluster::Cluster;
use anabranch::Data;
use anabranch::client::CallError;
use anabranch::core::node::partition_of;
use anyhow::{Result, ensure};
use objects::objects_scaled::objects_scaled::Client;
use objects::{Condition, Error};
use std::fmt::Debug;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

/// Object `n` is in bucket `n % BUCKETS`.
const BUCKETS: u64 = 16;
/// The most open requests. It is small enough that a request's latency is not the time for which it queues.
const WINDOW: usize = 256;

/// 16 bytes. With a key of 72, a size of 8 and an etag of 16, an object has 112 bytes.
fn bucket(n: u64) -> String {
    format!("customer-{:07}", n % BUCKETS)
}

/// The key, size and etag of object `n`. Consecutive numbers are far apart in key order.
pub fn object(n: u64) -> (String, u64, u128) {
    let etag = u128::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    (format!("photos/{etag:032x}/original-{n:019}.jpg"), n, etag)
}

/// Repeats an idempotent request until it gets a response, since an overloaded machine may fail over.
async fn retry<T, E: Debug, F>(request: impl Fn() -> F) -> Result<Result<T, E>>
where
    F: Future<Output = Result<T, CallError<E>>>,
{
    let start = Instant::now();
    loop {
        match request().await {
            Ok(reply) => return Ok(Ok(reply)),
            Err(CallError::Refused(error)) => return Ok(Err(error)),
            Err(error) => ensure!(start.elapsed() < Duration::from_mins(2), "no response: {error:?}"),
        }
    }
}

/// A client for the objects numbered `0..count`.
pub struct Bulk {
    client: Client,
    runtime: Runtime,
    count: u64,
    partitions: u32,
}

impl Bulk {
    pub fn connect(cluster: &Cluster, count: u64, partitions: u32) -> Result<Bulk> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        Ok(Bulk {
            client: runtime.block_on(Client::connect(&cluster.deployment()?))?,
            runtime,
            count,
            partitions,
        })
    }

    /// Runs `request` for each number below `count` whose bucket is in `partition`. Returns the longest latency.
    fn each<F>(&self, partition: u32, count: u64, request: fn(Client, u64) -> F) -> Result<Duration>
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let is_here = |n: u64| partition_of(bucket(n).route().into(), self.partitions) == partition;
        let buckets = Vec::from_iter((0..BUCKETS).filter(|n| is_here(*n)));
        let numbers = (0..).step_by(BUCKETS as usize).take_while(move |first| *first < count);
        let numbers = numbers.flat_map(|first: u64| buckets.iter().map(move |n| first + n));
        self.runtime.block_on(async {
            let (mut open, mut longest) = (JoinSet::new(), Duration::ZERO);
            let mut numbers = numbers.filter(|n| *n < count);
            loop {
                for n in numbers.by_ref().take(WINDOW - open.len()) {
                    let (start, response) = (Instant::now(), request(self.client.clone(), n));
                    open.spawn(async move { response.await.map(|()| start.elapsed()) });
                }
                let Some(latency) = open.join_next().await else { return Ok(longest) };
                longest = longest.max(latency??);
            }
        })
    }

    /// Creates the buckets and objects of a partition. Returns the longest latency of a put.
    pub fn load(&self, partition: u32) -> Result<Duration> {
        self.each(partition, BUCKETS, |client, n| async move {
            let result = retry(|| client.create(bucket(n), u64::MAX)).await?;
            ensure!(matches!(result, Ok(()) | Err(Error::PreconditionFailed)), "create: {result:?}");
            Ok(())
        })?;
        self.each(partition, self.count, |client, n| async move {
            let (key, size, etag) = object(n);
            let result = retry(|| client.put(bucket(n), key.clone(), size, etag, Condition::Any)).await?;
            ensure!(result.is_ok(), "put: {result:?}");
            Ok(())
        })
    }

    /// Reads a partition's share of `pages` pages of 100 keys, from scattered positions.
    pub fn read_pages(&self, partition: u32, pages: u64) -> Result<Duration> {
        self.each(partition, pages, |client, n| async move {
            // A position in the first half of the bucket leaves enough keys for a full page.
            let after = format!("photos/{:032x}", object(n).2 / 2);
            let page = retry(|| client.list(bucket(n), "photos/".into(), after.clone(), 100)).await?;
            ensure!(page.is_ok_and(|page| page.len() == 100), "a page is not full: load more objects");
            Ok(())
        })
    }

    /// Pages through all buckets, and checks that they have exactly the loaded objects.
    pub fn check(&self) -> Result<()> {
        let mut found = 0;
        for number in 0..BUCKETS {
            let mut after = String::new();
            loop {
                let list = || self.client.list(bucket(number), String::new(), after.clone(), 1000);
                let page = self.runtime.block_on(retry(list))?.unwrap_or_default();
                if page.is_empty() {
                    break;
                }
                for listed in page {
                    let n = listed.1;
                    let is_loaded = n < self.count && n % BUCKETS == number && listed == object(n);
                    ensure!(
                        is_loaded && listed.0 > after,
                        "{} lists {listed:?} after {after:?}",
                        bucket(number)
                    );
                    (after, found) = (listed.0, found + 1);
                }
            }
        }
        ensure!(found == self.count, "{found} of {} objects are listed", self.count);
        Ok(())
    }
}
