//! Closed-loop clients that put 256-byte values into 100,000 random keys. Prints puts per second, and the p50 and p99
//! latencies in milliseconds. `cargo bench -- etcd` runs it.
//!
//! `etcd-puts CLIENTS CONNECTIONS SECONDS ENDPOINT…`; an endpoint is `http://…` for etcd, or `redis://…`.

use std::error::Error;
use std::time::{Duration, Instant};

const KEYS: u64 = 100_000;

type Failure = Box<dyn Error + Send + Sync>;

/// A connection of either client library, with its default settings. Clients that share one do not wait for each other.
#[derive(Clone)]
enum Connection {
    Etcd(Box<etcd_client::KvClient>),
    Redis(redis::aio::MultiplexedConnection),
}

impl Connection {
    async fn to(endpoint: &str) -> Result<Connection, Failure> {
        Ok(match endpoint.starts_with("redis:") {
            true => {
                Connection::Redis(redis::Client::open(endpoint)?.get_multiplexed_async_connection().await?)
            }
            false => {
                Connection::Etcd(etcd_client::Client::connect([endpoint], None).await?.kv_client().into())
            }
        })
    }

    async fn put(&mut self, key: String, value: Vec<u8>) -> Result<(), Failure> {
        match self {
            Connection::Etcd(etcd) => drop(etcd.put(key, value, None).await?),
            Connection::Redis(redis) => redis::cmd("SET").arg(key).arg(value).exec_async(redis).await?,
        }
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [clients, count, seconds, endpoints @ ..] = &args[..] else {
        return Err("usage: etcd-puts CLIENTS CONNECTIONS SECONDS ENDPOINT…".into());
    };
    let (clients, count, seconds): (usize, usize, u64) = (clients.parse()?, count.parse()?, seconds.parse()?);
    let mut connections = Vec::new();
    for endpoint in endpoints.iter().cycle().take(count) {
        connections.push(Connection::to(endpoint).await?);
    }
    // The first second is not counted.
    let begin = Instant::now() + Duration::from_secs(1);
    let end = begin + Duration::from_secs(seconds);
    let mut tasks = Vec::new();
    for (client, mut connection) in connections.into_iter().cycle().take(clients).enumerate() {
        tasks.push(tokio::spawn(async move {
            let (mut took, mut random) = (Vec::new(), client as u64);
            loop {
                let start = Instant::now();
                if start >= end {
                    return Ok::<_, Failure>(took);
                }
                random =
                    random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                connection.put(format!("key:{:012}", (random >> 33) % KEYS), vec![b'x'; 256]).await?;
                if start >= begin {
                    took.push(start.elapsed());
                }
            }
        }));
    }
    let mut all = Vec::new();
    for task in tasks {
        all.extend(task.await??);
    }
    all.sort_unstable();
    let ms = |share: usize| all[all.len() * share / 100].as_secs_f64() * 1e3;
    println!("{} {:.1} {:.1}", all.len() as u64 / seconds, ms(50), ms(99));
    Ok(())
}
