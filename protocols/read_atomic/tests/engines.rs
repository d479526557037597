//! Tests the `Storage` contract on each engine, and transactions over it, through the typed client and over HTTP.
//!
//! Real servers are started if they are installed; the module `servers` has their paths. With `ANABRANCH_SERVERS=1`, a
//! missing server fails the test.

use anabranch::control::Control;
use anabranch::core::node::{NodeIndex, instance_of};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::metrics::NodeStats;
use anabranch::{Bytes, Data};
use anabranch_read_atomic::client::{Client, Error, Transaction};
use anabranch_read_atomic::http;
use anabranch_read_atomic::service::{Service, connect};
use anabranch_read_atomic::storage::{Answer, Change, Memory, OWN, Retrying, Storage, Warning};
use anabranch_read_atomic::versions::Versions;
use anabranch_read_atomic::{STORAGE_CHANGED, STORAGE_DIFFERS, STORAGE_NOT_FOUND, State, read_atomic};
use anabranch_test_support::TempDir;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

#[cfg(feature = "tls")]
mod certificates;
#[cfg(feature = "s3")]
mod minio;
#[cfg(feature = "postgres")]
mod postgres;
mod redis;
#[cfg(feature = "s3")]
mod s3;
#[path = "servers/mod.rs"]
mod servers;

use servers::{Durable, Redis};

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

fn bytes(text: &str) -> Option<Bytes> {
    Some(Bytes::from(text.to_string()))
}

/// Asserts that there is one warning for each of these phrases, in their order.
#[track_caller]
fn assert_warnings(warnings: &[Warning], phrases: &[&str]) {
    let all_match =
        warnings.iter().zip(phrases).all(|(warning, phrase)| warning.to_string().contains(phrase));
    assert!(warnings.len() == phrases.len() && all_match, "expected {phrases:?}, got {warnings:?}");
}

/// Asserts that a URL connects, or that its error contains `refusal`.
#[cfg(feature = "tls")]
#[track_caller]
fn assert_connects(url: &str, refusal: Option<&str>) {
    match (connect(url).err().map(|error| error.to_string()), refusal) {
        (None, None) => {}
        (Some(error), Some(refusal)) if error.contains(refusal) => {}
        (error, _) => panic!("{url}: expected {refusal:?}, got {error:?}"),
    }
}

/// Checks the contract of [`Storage`].
async fn check_storage_contract(storage: &dyn Storage) {
    let name = |n: u32| format!("{OWN}t/{n:02}");
    let names = |all: &[u32]| -> Vec<String> { all.iter().map(|&n| name(n)).collect() };
    let pairs = (0..10).map(|n| (name(n), Bytes::from(vec![n as u8, 0, b'\r', b'\n', 255]))).collect();
    storage.write(pairs).await.expect("written");
    storage
        .write(vec![("plain".into(), Bytes::from("x")), (format!("{OWN}u"), Bytes::default())])
        .await
        .expect("written");
    storage.write(vec![("plain".into(), Bytes::from("y"))]).await.expect("written again");
    let read =
        storage.read(vec![name(3), "nothing".into(), "plain".into(), format!("{OWN}u")]).await.expect("read");
    assert_eq!(read, [Some(Bytes::from(vec![3, 0, b'\r', b'\n', 255])), None, bytes("y"), bytes("")]);

    let prefix = format!("{OWN}t/");
    let list = |after: String, most| storage.list(prefix.clone(), after, most);
    assert_eq!(list(prefix.clone(), 3).await.expect("listed"), names(&[0, 1, 2]));
    assert_eq!(list(name(2), 3).await.expect("listed"), names(&[3, 4, 5]));
    storage.remove(names(&[8, 4, 77])).await.expect("removed");
    assert_eq!(list(name(2), 100).await.expect("listed"), names(&[3, 5, 6, 7, 9]));
    assert_eq!(list(name(9), 100).await.expect("listed"), names(&[]), "other names are not listed");
    assert_eq!(storage.read(names(&[4, 5])).await.expect("read")[0], None);
}

async fn put(transaction: &Transaction, pairs: &[(&str, &str)]) {
    let pairs = pairs.iter().map(|(key, value)| (key.to_string(), Bytes::from(value.to_string())));
    transaction.put_all(pairs).await.expect("put");
}

/// Checks what transactions see of each other, with two shims.
async fn check_read_atomicity(service: &Service) {
    let client = service.client().await.expect("connect");
    let first = client.begin().await.expect("begin");
    assert_eq!(first.get("before").await, Ok(bytes("there")), "keys that were there before");
    put(&first, &[("k", "1"), ("l", "1")]).await;
    assert_eq!(first.get("k").await, Ok(bytes("1")), "its own write");
    let other = client.begin().await.expect("begin");
    assert_eq!(other.get("k").await, Ok(None), "nobody sees what is not committed");
    // The next function of the chain has only the ID.
    let resumed = client.resume(first.id().to_string().parse().expect("a name"));
    let at = resumed.commit().await.expect("commit");
    assert_eq!(first.commit().await, Ok(at), "it happens once");
    assert_eq!(client.status(first.id()).await, Ok(State::Committed(at)));
    // `other` saw `k` absent, so it must not see `l`, which was written with it. Its shim may not know of the commit
    // yet.
    let seen = other.get("l").await;
    assert!(matches!(seen, Ok(None) | Err(Error::Again)), "{seen:?}");
    assert_eq!(other.abort().await, Ok(()));
    assert_eq!(other.get("l").await, Err(Error::Ended));

    // The other shims learn of the commit soon.
    let began = Instant::now();
    loop {
        let reader = client.begin().await.expect("begin");
        let seen = (reader.get("k").await, reader.get("l").await);
        if seen == (Ok(bytes("1")), Ok(bytes("1"))) {
            break;
        }
        assert!(matches!(seen, (Ok(None), Ok(None) | Err(Error::Again))), "{seen:?}");
        assert!(began.elapsed() < Duration::from_secs(10), "it never came: {seen:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn request(address: std::net::SocketAddr, line: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).await.expect("connect");
    let length = body.len();
    let text = format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(text.as_bytes()).await.expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("a response");
    let (head, body) = response.split_once("\r\n\r\n").expect("a head");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    (status, body.to_string())
}

async fn check_http_api(service: &Service) {
    let client = service.client().await.expect("connect");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let versions = service.versions().clone();
    let server = tokio::spawn(http::serve(listener, client, Some(versions)));
    let (status, id) = request(address, "POST /", "").await;
    assert_eq!((status, id.len()), (201, 32), "{id}");
    assert_eq!(request(address, &format!("GET /{id}/a%2Fb%20c"), "").await.0, 404);
    assert_eq!(request(address, &format!("PUT /{id}/a%2Fb%20c"), "value").await.0, 204);
    assert_eq!(request(address, &format!("GET /{id}/a%2Fb%20c"), "").await, (200, "value".into()));
    assert_eq!(request(address, &format!("POST /{id}"), "").await.0, 200);
    assert_eq!(request(address, &format!("GET /{id}"), "").await, (200, "committed".into()));
    assert_eq!(request(address, &format!("PUT /{id}/x"), "late").await.0, 410);
    assert_eq!(request(address, "GET /x", "").await.0, 400);
    assert_eq!(request(address, &format!("GET /{id}/a%2F..%2Fb"), "").await.0, 400);
    let (status, figures) = request(address, "GET /", "").await;
    assert_eq!(status, 200);
    assert!(figures.contains("\ncache_hits "), "{figures}");
    server.abort();
}

fn all(url: &str) {
    check_storage(connect(url).unwrap_or_else(|error| panic!("{url}: {error}")));
}

fn check_storage(storage: Arc<dyn Storage>) {
    let runtime = runtime();
    runtime.block_on(check_storage_contract(storage.as_ref()));
    runtime.block_on(storage.write(vec![("before".into(), Bytes::from("there"))])).expect("written");
    let service = Service::start(storage.clone(), 2, 1 << 20).expect("start");
    runtime.block_on(check_read_atomicity(&service));
    runtime.block_on(check_http_api(&service));
    drop(service);
    // All nodes have stopped, and the commits must be in the storage.
    let service = Service::start(storage.clone(), 1, 0).expect("start");
    runtime.block_on(async {
        let client = service.client().await.expect("connect");
        let reader = client.begin().await.expect("begin");
        assert_eq!(reader.get("l").await, Ok(bytes("1")));
        assert_eq!(reader.get("a/b c").await, Ok(bytes("value")));
    });
    drop(service);
    runtime.block_on(async {
        let versions = Versions::new(storage.clone(), 0);
        // One commit never finished. The other's node is paused, and will write its record later.
        let [dead, paused] = [(1, 1), (u64::MAX, 1)];
        for version in [dead, paused] {
            versions
                .write(
                    version,
                    versions.name().await.expect("named"),
                    vec![("half".into(), Bytes::from("2"))],
                )
                .await
                .expect("written");
        }
        assert_eq!(versions.export().await.expect("export"), 3, "k, l, and what came over HTTP");
        assert_eq!(storage.read(vec!["k".into()]).await.expect("read"), [bytes("1")]);
        for (kind, left) in [("commit", 0), ("data", 1)] {
            let own = storage.list(format!("{OWN}{kind}/"), String::new(), 10).await.expect("listed");
            assert_eq!(own.len(), left, "the way back would bring old values: {own:?}");
        }
        assert_eq!(versions.fetch("half".into(), paused).await.expect("read"), bytes("2"));
    });
}

#[test]
fn memory() {
    all("memory:");
}

#[test]
fn one_file() {
    let directory = TempDir::create("file");
    all(&format!("file:{}", directory.path().join("all.redb").display()));
}

/// After a backup replaces the file, all further acknowledged writes would be lost.
#[cfg(unix)]
#[test]
fn a_replaced_file_rejects_writes() {
    let directory = TempDir::create("replaced");
    let path = directory.path().join("all.redb");
    let storage = connect(&format!("file:{}", path.display())).expect("opened");
    let write = || runtime().block_on(storage.write(vec![("a".into(), Bytes::from("1"))]));
    write().expect("it is there");
    std::fs::copy(&path, directory.path().join("backup")).expect("copied");
    std::fs::rename(directory.path().join("backup"), &path).expect("renamed");
    assert!(write().is_err_and(|why| why.to_string().contains("replaced by another file")));
}

/// Starts two shims over in-memory storage, with these parameters.
fn service(params: &[(&str, i128)]) -> Service {
    let storage = connect("memory:").expect("memory");
    let change = |deployment: Deployment| {
        params
            .iter()
            .fold(deployment, |deployment, (name, value)| deployment.with_param(name, Value::Int(*value)))
    };
    Service::start_with(storage, 2, 0, change).expect("start")
}

/// Waits until both shims return `value`. Each read goes to a random shim.
async fn wait_until_visible(client: &Client, key: &str, value: &str) {
    let (began, mut right) = (Instant::now(), 0);
    while right < 20 {
        let reader = client.begin().await.expect("begin");
        let seen = reader.get(key).await;
        assert!(began.elapsed() < Duration::from_secs(30), "{key} never became {value}: {seen:?}");
        right = if seen == Ok(bytes(value)) { right + 1 } else { 0 };
        reader.abort().await.expect("abort");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// The storage accepted the record after an hour's outage, and the shim crashed before announcing the commit.
#[test]
fn a_late_commit_record_is_found() {
    let service = service(&[("survey_every", 100)]);
    runtime().block_on(async {
        let client = service.client().await.expect("connect");
        let newer = client.begin().await.expect("begin");
        put(&newer, &[("k", "1")]).await;
        let at = newer.commit().await.expect("commit");
        wait_until_visible(&client, "k", "1").await;
        let late = (at - 3_600_000_000, 77);
        let versions = service.versions();
        versions
            .write(late, versions.name().await.expect("named"), vec![("late".into(), Bytes::from("there"))])
            .await
            .expect("written");
        versions
            .record(late, versions.name().await.expect("named"), vec!["late".into()])
            .await
            .expect("recorded");
        wait_until_visible(&client, "late", "there").await;
    });
}

/// The other shim has committed and crashed, and the collector is down.
#[test]
fn an_isolated_shim_polls_the_storage() {
    let mut service = service(&[("survey_every", 100)]);
    let runtime = runtime();
    (0..3).for_each(|node| alarms(&service, node, &[]));
    let client = runtime.block_on(service.client()).expect("connect");
    (1..3).for_each(|node| drop(service.nodes().crash(NodeIndex(node))));
    runtime.block_on(async {
        let versions = service.versions();
        versions
            .write(
                (7, 7),
                versions.name().await.expect("named"),
                vec![("untold".into(), Bytes::from("there"))],
            )
            .await
            .expect("written");
        versions
            .record((7, 7), versions.name().await.expect("named"), vec!["untold".into()])
            .await
            .expect("recorded");
        wait_until_visible(&client, "untold", "there").await;
    });
}

/// One function writes while another commits. The commit must contain exactly the acknowledged writes.
#[test]
fn a_commit_has_exactly_the_acknowledged_concurrent_writes() {
    let service = service(&[]);
    runtime().block_on(async {
        let client = service.client().await.expect("connect");
        for round in 0..50 {
            let transaction = client.begin().await.expect("begin");
            put(&transaction, &[("first", "1")]).await;
            let other = transaction.clone();
            let writes = tokio::spawn(async move {
                let mut written = vec!["first".to_string()];
                loop {
                    let key = format!("k{:06}", written.len());
                    match other.put(&key, "1").await {
                        Ok(()) => written.push(key),
                        Err(Error::Ended) => return written,
                        Err(error) => panic!("{error}"),
                    }
                }
            });
            tokio::time::sleep(Duration::from_micros(200 * round)).await;
            let at = transaction.commit().await.expect("commit");
            let written = writes.await.expect("no panic");
            let records = service.versions().list((at, 0)).await.expect("listed");
            let (_, keys) =
                records.into_iter().find(|(version, _)| version.1 == transaction.id().0).expect("its record");
            assert_eq!(keys, written);
        }
    });
}

#[test]
fn exceeded_limits_are_reported() {
    let service = service(&[("room", 100)]);
    runtime().block_on(async {
        let client = service.client().await.expect("connect");
        let transaction = client.begin().await.expect("begin");
        let long = "x".repeat(60);
        assert_eq!(transaction.put("a", long.clone()).await, Ok(()));
        // A retried function repeats its write.
        assert_eq!(transaction.put("a", long.clone()).await, Ok(()));
        for (key, word) in [("b", "100 bytes"), ("", "character"), ("a\0", "zero byte"), ("a/../b", "`..`")] {
            let refused = transaction.put(key, long.clone()).await;
            assert!(
                matches!(&refused, Err(Error::Invalid(why)) if why.contains(word)),
                "{key:?}: {refused:?}"
            );
        }
        assert!(transaction.commit().await.is_ok(), "what was refused is not part of it");

        // Concurrent requests usually arrive in the same tick.
        for _ in 0..20 {
            let transaction = client.begin().await.expect("begin");
            let (a, b) =
                tokio::join!(biased; transaction.put("a", long.clone()), transaction.put("b", long.clone()));
            assert!(a.is_err() || b.is_err(), "there is room for one");
            for values in [["1", "2"], ["2", "1"]] {
                let (a, b) =
                    tokio::join!(biased; transaction.put("c", values[0]), transaction.put("c", values[1]));
                assert_eq!((a, b, transaction.get("c").await), (Ok(()), Ok(()), Ok(bytes(values[1]))));
            }
        }
    });
}

#[test]
fn an_abandoned_transaction_times_out() {
    let service = service(&[("lifetime", 100)]);
    runtime().block_on(async {
        let client = service.client().await.expect("connect");
        let (idle, began) = (client.begin().await.expect("begin"), Instant::now());
        while client.status(idle.id()).await != Ok(State::Unrecorded) {
            assert!(began.elapsed() < Duration::from_secs(30), "it is still open");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(idle.put("a", "1").await, Err(Error::Ended));
    });
}

/// An in-memory storage that fails while `down` is set.
#[derive(Default)]
struct Flaky {
    memory: Memory,
    down: AtomicBool,
}

impl Flaky {
    fn up<'a, T: Send + 'a>(&'a self, answer: impl FnOnce() -> Answer<'a, T>) -> Answer<'a, T> {
        if self.down.load(Ordering::Relaxed) {
            return Box::pin(std::future::ready(Err(std::io::Error::other("out of order"))));
        }
        answer()
    }
}

impl Storage for Flaky {
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>> {
        self.up(|| self.memory.read(names))
    }
    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        self.up(|| self.memory.change(changes))
    }
    fn list(&self, prefix: String, after: String, most: usize) -> Answer<'_, Vec<String>> {
        self.up(|| self.memory.list(prefix, after, most))
    }
}

/// The outage lasts longer than the immediate retries.
#[test]
fn a_commit_outlasts_storage_that_is_down() {
    let storage = Arc::new(Flaky::default());
    let service = Service::start(storage.clone(), 1, 0).expect("start");
    runtime().block_on(async {
        let client = service.client().await.expect("connect");
        let (writer, reader) = (client.begin().await.expect("begin"), client.begin().await.expect("begin"));
        put(&writer, &[("k", "1"), ("l", "1")]).await;
        storage.down.store(true, Ordering::Relaxed);
        let commit = tokio::spawn(async move { writer.commit().await });
        let read = reader.get("k").await;
        assert!(matches!(&read, Err(Error::Storage(why)) if why.contains("out of order")), "{read:?}");
        storage.down.store(false, Ordering::Relaxed);
        commit.await.expect("no panic").expect("committed");
        let after = service.client().await.expect("it is well again").begin().await.expect("begin");
        assert_eq!((after.get("k").await, after.get("l").await), (Ok(bytes("1")), Ok(bytes("1"))));
    });
}

/// In each round, the shim that acknowledged a commit crashes before announcing it.
#[test]
fn an_acknowledged_commit_survives_its_shim() {
    let mut service = Service::start(connect("memory:").expect("memory"), 2, 0).expect("start");
    let runtime = runtime();
    let client = runtime.block_on(service.client()).expect("connect");
    for round in 1..=10 {
        let value = round.to_string();
        let shim = runtime.block_on(async {
            let transaction = client.begin().await.expect("begin");
            put(&transaction, &[("k", &value), ("l", &value)]).await;
            transaction.commit().await.expect("commit");
            NodeIndex(instance_of(transaction.id().0.route(), 2))
        });
        service.nodes().crash(shim);
        service.nodes().restart(shim).expect("restart");
        let began = Instant::now();
        runtime.block_on(async {
            // Both shims must have the commit. Each read goes to a random shim.
            let mut right = 0;
            while right < 10 {
                let reader = client.begin().await.expect("begin");
                let seen = (reader.get("k").await, reader.get("l").await);
                assert!(began.elapsed() < Duration::from_secs(30), "round {round} never came: {seen:?}");
                match &seen {
                    (Ok(k), Ok(l)) if k == l => right = if *k == bytes(&value) { right + 1 } else { 0 },
                    (Ok(_), Err(Error::Again | Error::Ended))
                    | (Err(Error::Ended | Error::OutcomeUnknown(_)), _) => {}
                    _ => panic!("round {round}: {seen:?}"),
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
    }
}

/// Other shims can confirm the dead shim's commits, and its open transactions must restart.
#[test]
fn a_dead_shim_blocks_no_client() {
    let mut service = Service::start(connect("memory:").expect("memory"), 2, 0).expect("start");
    let runtime = runtime();
    let client = runtime.block_on(service.client()).expect("connect");
    let shim = |transaction: &Transaction| NodeIndex(instance_of(transaction.id().0.route(), 2));
    let (done, at, open) = runtime.block_on(async {
        let done = client.begin().await.expect("begin");
        put(&done, &[("k", "1")]).await;
        let at = done.commit().await.expect("commit");
        loop {
            let open = client.begin().await.expect("begin");
            if shim(&open) == shim(&done) {
                break (done, at, open);
            }
        }
    });
    service.nodes().crash(shim(&done));
    runtime.block_on(async {
        let mut result = open.put("k", "2").await;
        // The request was in flight when the connection broke.
        while matches!(result, Err(Error::OutcomeUnknown(_))) {
            result = open.put("k", "2").await;
        }
        assert_eq!(result, Err(Error::Ended));
        assert_eq!(done.commit().await, Ok(at));
        for _ in 0..50 {
            let other = client.begin().await.expect("begin");
            assert_ne!(shim(&other), shim(&done), "it has not answered");
        }
    });
}

#[test]
fn redis() {
    let Some(server) = Redis::start("redis") else { return };
    let url = format!("{}/2", server.url());
    all(&url);
    let cli = |words: &[&str]| {
        let port = server.port.to_string();
        let output =
            std::process::Command::new("redis-cli").args(["-p", &port, "-n", "2"]).args(words).output();
        output.is_ok_and(|output| output.status.success())
    };
    if cli(&["rpush", "basket", "apple"]) {
        let storage = connect(&url).expect("connected");
        runtime().block_on(async {
            let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
            let (bad, good) =
                tokio::join!(storage.read(names(&["basket"])), storage.read(names(&["k", "nothing"])));
            assert!(bad.is_err_and(|why| why.to_string().contains("\"basket\" is a list")));
            assert_eq!(good.expect("it has nothing to do with the list"), [bytes("1"), None]);
        });
        let service = Service::start(storage, 1, 0).expect("start");
        let read = runtime().block_on(async { service.client().await?.begin().await?.get("basket").await });
        assert!(matches!(read, Err(Error::Invalid(_))), "{read:?}");
    }
    // A Redis that is full of superseded versions recovers only through deletions, while commits keep retrying.
    let storage = connect(&url).expect("connected");
    let versions = Versions::new(storage.clone(), 0);
    runtime().block_on(async {
        let (home, key) = (versions.claim(true).await.expect("named"), || vec!["old".to_string()]);
        versions.write((1, 1), home, vec![("old".into(), "1".into())]).await.expect("written");
        versions.record((1, 1), home, key()).await.expect("recorded");
        if cli(&["config", "set", "maxmemory", "1"]) {
            let (found, refused) =
                versions.survey(home.expect("a name"), (0, 0), vec![]).await.expect("it can be read");
            assert!(found.contains(&((1, 1), key())) && refused.is_some_and(|why| why.contains("OOM")));
            let more = storage.write(vec![("more".into(), "1".into())]);
            let (more, erased) = tokio::join!(more, versions.erase((1, 1), key(), vec![]));
            assert!(more.is_err() && erased.is_ok(), "{erased:?}");
            assert_eq!(versions.fetch("old".into(), (1, 1)).await.expect("read"), None);
            cli(&["config", "set", "maxmemory", "0"]);
        }
    });
    let wrong = connect(&format!("redis://:secret@127.0.0.1:{}", server.port));
    assert!(wrong.is_err_and(|error| error.to_string().contains("AUTH")), "a password where there is none");
    if cli(&["config", "set", "requirepass", "a/b"]) {
        assert!(connect(&format!("redis://:a%2Fb@127.0.0.1:{}", server.port)).is_ok());
    }
}

#[cfg(feature = "postgres")]
#[test]
fn postgres() {
    let Some(server) = servers::Postgres::start("postgres") else { return };
    // The server listens before it accepts sessions.
    let (url, began) = (server.url(), Instant::now());
    while connect(&url).is_err() && began.elapsed() < Duration::from_secs(30) {
        std::thread::sleep(Duration::from_millis(50));
    }
    all(&url);
    // A connection that was opened while the database was read-only stays read-only.
    let (admin, repairs) = (runtime(), "alter database postgres reset default_transaction_read_only");
    let (client, connection) =
        admin.block_on(tokio_postgres::connect(&url, tokio_postgres::NoTls)).expect("it is there");
    admin.spawn(connection);
    let breaks = "alter database postgres set default_transaction_read_only = on";
    admin.block_on(client.batch_execute(breaks)).expect("it takes it");
    let storage = connect(&url).expect("it can be read");
    let write = || admin.block_on(storage.write(vec![("again".into(), Bytes::from("written"))]));
    assert!(write().is_err_and(|error| error.to_string().contains("read-only")));
    admin.block_on(client.batch_execute(repairs)).expect("it takes it");
    assert!((0..10).any(|_| write().is_ok()), "it stays with that connection");
    // An incompatible table is rejected on connecting, not at the first write.
    for (columns, why) in [
        ("(id int, name text primary key, value text)", "the columns (id integer, name text, value text)"),
        ("(name text primary key, value bytea, owner int not null)", "owner integer"),
        ("(name text, value bytea)", "has no key"),
    ] {
        runtime().block_on(async {
            let (client, connection) =
                tokio_postgres::connect(&url, tokio_postgres::NoTls).await.expect("it is there");
            tokio::spawn(connection);
            let made = format!("drop table anabranch; create table anabranch {columns}");
            client.batch_execute(&made).await.expect("it takes it");
        });
        assert!(connect(&url).is_err_and(|error| error.to_string().contains(why)), "{columns}");
    }
}

/// The record may be among the writes that the storage is holding back.
#[test]
fn nothing_is_unrecorded_while_storage_takes_no_writes() {
    struct Held(Memory);
    impl Storage for Held {
        fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>> {
            self.0.read(names)
        }
        fn change(&self, _: Vec<Change>) -> Answer<'_, ()> {
            Box::pin(std::future::ready(Err(std::io::Error::other("no standby"))))
        }
        fn list(&self, prefix: String, after: String, most: usize) -> Answer<'_, Vec<String>> {
            self.0.list(prefix, after, most)
        }
    }
    let storage = Arc::new(Held(Memory::default()));
    storage.0.all().insert(format!("{OWN}name"), "abc".into());
    assert!(runtime().block_on(Versions::new(storage.clone(), 0).find(7)).is_err());
    // The write is retried for seconds, which must not raise the alarm for slow storage.
    let service = Service::start(storage, 1, 0).expect("start");
    alarms(&service, 0, &["its commits wait, since storage takes no writes: no standby"]);
}

#[test]
fn a_lost_value_raises_an_alarm_until_it_is_rewritten() {
    let storage = Arc::new(Memory::default());
    let quick = |deployment: Deployment| deployment.with_param("survey_every", Value::Int(100));
    let service = Service::start_with(storage.clone(), 1, 0, quick).expect("start");
    let runtime = runtime();
    let client = runtime.block_on(service.client()).expect("connect");
    let write = async || {
        let transaction = client.begin().await.expect("begin");
        put(&transaction, &[("a", "1")]).await;
        transaction.commit().await.expect("commit");
    };
    runtime.block_on(write());
    storage.all().retain(|name, _| !name.ends_with("/a"));
    let read = runtime.block_on(async { client.begin().await?.get("a").await });
    let lost = anabranch_read_atomic::lost_value_message("a");
    assert_eq!(read, Err(Error::Storage(lost.clone())));
    alarms(&service, 0, &[&lost]);
    runtime.block_on(write());
    alarms(&service, 0, &[]);
}

#[test]
fn the_collector_names_the_shim_that_blocks_deletion() {
    let mut service = service(&[("survey_every", 100)]);
    service.nodes().crash(NodeIndex(1));
    let waits = "nothing is deleted from storage until shim.1 is back: to do without it, or without empty member slots, change `instances`";
    // An empty member slot is missing forever, and must not keep the collector from being ready.
    alarms_and_warnings(&service, 2, &[], &[waits]);
    service.nodes().restart(NodeIndex(1)).expect("restart");
    alarms_and_warnings(&service, 2, &[], &[]);
}

/// The storage crashes between a commit's versions and its record, and restarts without the versions.
#[test]
fn no_record_is_left_without_its_versions() {
    let storage = Arc::new(Flaky::default());
    let versions = Versions::new(Arc::new(Retrying::new(storage.clone())), 1 << 20);
    runtime().block_on(async {
        versions.write((1, 1), None, vec![("a".into(), "new".into())]).await.expect("it takes it");
        let written = storage.list(OWN.into(), String::new(), 10).await.expect("listed");
        storage.remove(written.clone()).await.expect("now it is lost");
        storage.down.store(true, Ordering::Relaxed);
        // The first attempt is made before the second future runs.
        let back = async { storage.down.store(false, Ordering::Relaxed) };
        tokio::join!(versions.record((1, 1), None, vec!["a".into()]), back).0.expect("it is back");
        assert_eq!(storage.read(written).await.expect("it answers"), [Some(Bytes::from("new"))]);
    });
}

/// The storage restarted without the newest commit, so the superseded commit has the only value.
#[test]
fn nothing_is_deleted_that_lost_commits_replaced() {
    let versions = Versions::new(Arc::new(Memory::default()), 0);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let key = || vec!["a".to_string()];
        for (version, value) in [((1, 1), "old"), ((2, 2), "new")] {
            versions.write(version, None, vec![("a".into(), value.into())]).await.expect("it takes it");
            versions.record(version, None, key()).await.expect("it takes it");
        }
        versions.erase((2, 2), key(), vec![]).await.expect("now it is lost");
        assert!(versions.erase((1, 1), key(), vec![(2, 2)]).await.is_err());
        let found = versions.fetch("a".into(), (1, 1)).await.expect("it answers");
        assert_eq!(found.as_deref(), Some(&b"old"[..]));
    });
}

/// The storage restarted without some acknowledged writes, and accepts new commits at once.
#[test]
fn lost_commits_are_detected() {
    for newer in [false, true] {
        let service = service(&[("survey_every", if newer { 1000 } else { 100 })]);
        runtime().block_on(async {
            let client = service.client().await.expect("connect");
            let commit = async |key: &str| {
                let transaction = client.begin().await.expect("begin");
                put(&transaction, &[(key, "1")]).await;
                transaction.commit().await.expect("commit")
            };
            let at = commit("lost").await;
            let records = service.versions().list((0, 0)).await.expect("listed");
            wait_until_visible(&client, "lost", "1").await;
            assert!(client.stats().await.is_ok());
            for (version, _) in records {
                assert_eq!(version.0, at);
                service.versions().erase(version, vec![], vec![]).await.expect("now it is lost");
            }
            if newer {
                // This commit supersedes the lost one.
                commit("lost").await;
            }
            let began = Instant::now();
            while !matches!(client.stats().await, Err(Error::Storage(why)) if why.contains("storage has lost")) {
                assert!(began.elapsed() < Duration::from_secs(30), "nobody says so");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
    }
}

/// An in-memory storage, with separate contents for the third shim.
#[derive(Default)]
struct Split([Memory; 2]);

impl Split {
    fn own(&self) -> &Memory {
        &self.0[usize::from(std::thread::current().name() == Some("shim.2.calls"))]
    }
}

impl Storage for Split {
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>> {
        self.own().read(names)
    }
    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        self.own().change(changes)
    }
    fn list(&self, prefix: String, after: String, most: usize) -> Answer<'_, Vec<String>> {
        self.own().list(prefix, after, most)
    }
}

/// The shim restarts while the collector is down.
#[test]
fn a_shim_with_other_storage_is_outvoted() {
    let storage = Arc::new(Split::default());
    storage.0[1].all().insert(format!("{OWN}name"), "abc".into());
    let quick = |deployment: Deployment| deployment.with_param("survey_every", Value::Int(200));
    let mut service = Service::start_with(storage, 3, 0, quick).expect("start");
    alarms(
        &service,
        3,
        &["shim.2 has other storage than the collector: see which is right before you restart any"],
    );
    alarms(&service, 2, &[STORAGE_NOT_FOUND]);
    (2..4).for_each(|node| drop(service.nodes().crash(NodeIndex(node))));
    service.nodes().restart(NodeIndex(2)).expect("restart");
    alarms(&service, 2, &[&format!("it takes no transactions: {STORAGE_DIFFERS}")]);
    (0..2).for_each(|node| alarms(&service, node, &[]));
}

/// Waits until a node has exactly these alarms.
#[track_caller]
fn alarms(service: &Service, node: u32, expected: &[&str]) {
    until(service, node, |stats| stats.alarms == expected);
}

/// Waits until a node has exactly these alarms and warnings.
#[track_caller]
fn alarms_and_warnings(service: &Service, node: u32, alarms: &[&str], warnings: &[&str]) {
    until(service, node, |stats| stats.alarms == alarms && stats.warnings == warnings);
}

#[track_caller]
fn until(service: &Service, node: u32, holds: impl Fn(&NodeStats) -> bool) {
    let mut control =
        Control::connect(read_atomic::protocol(), service.deployment(), NodeIndex(node)).expect("connect");
    let began = Instant::now();
    loop {
        let stats = control.stats().expect("stats");
        if holds(&stats) {
            return;
        }
        assert!(began.elapsed() < Duration::from_secs(30), "{stats:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// The storage is emptied, or its address leads to a different storage.
#[test]
fn nodes_stop_serving_if_the_storage_identity_changes() {
    for other in [None, bytes("abc")] {
        let storage = Arc::new(Memory::default());
        let quick = |deployment: Deployment| deployment.with_param("survey_every", Value::Int(500));
        let mut service = Service::start_with(storage.clone(), 1, 0, quick).expect("start");
        let (runtime, name) = (runtime(), format!("{OWN}name"));
        let client = runtime.block_on(service.client()).expect("connect");
        let begin = || runtime.block_on(client.begin()).map(drop);
        alarms(&service, 0, &[]);
        let right = storage.all().get(&name).cloned();
        runtime.block_on(storage.change(vec![(name.clone(), other.clone())])).expect("changed");
        alarms(&service, 0, &[&format!("it takes no transactions: {STORAGE_CHANGED}")]);
        alarms(&service, 1, &[STORAGE_CHANGED]);
        assert_eq!(begin(), Err(Error::Storage(STORAGE_CHANGED.into())));
        if other.is_none() {
            service.nodes().crash(NodeIndex(0));
            service.nodes().restart(NodeIndex(0)).expect("restart");
            alarms(&service, 0, &[STORAGE_NOT_FOUND]);
            assert!(begin().is_err());
        }
        runtime.block_on(storage.change(vec![(name, right)])).expect("changed");
        (0..2).for_each(|node| alarms(&service, node, &[]));
        assert_eq!(begin(), Ok(()));
        let began = Instant::now();
        while let Err(error) = runtime.block_on(client.stats()) {
            assert!(began.elapsed() < Duration::from_secs(30), "the storage is back, but: {error}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

#[test]
fn an_export_sees_idle_shims_without_their_collector() {
    let storage = Arc::new(Memory::default());
    let quick = |deployment: Deployment| deployment.with_param("survey_every", Value::Int(100));
    let mut service = Service::start_with(storage.clone(), 1, 0, quick).expect("start");
    runtime().block_on(service.client()).expect("connect");
    service.nodes().crash(NodeIndex(1));
    let exported = runtime().block_on(Versions::new(storage, 0).export());
    assert!(exported.is_err_and(|why| why.to_string().contains("nodes still use")));
}

/// The client can then use another shim, or report the service as unhealthy. Neither that nor connecting needs the
/// collector.
#[test]
fn a_shim_without_storage_takes_no_transactions() {
    let storage = Arc::new(Flaky::default());
    let mut service = Service::start(storage.clone(), 1, 0).expect("start");
    let runtime = runtime();
    runtime.block_on(service.client()).expect("connect");
    service.nodes().crash(NodeIndex(1));
    let client = runtime.block_on(service.client()).expect("shims are enough");
    storage.down.store(true, Ordering::Relaxed);
    alarms(&service, 0, &["it takes no transactions: out of order"]);
    assert_eq!(runtime.block_on(client.begin()).map(drop), Err(Error::Storage("out of order".into())));
    storage.down.store(false, Ordering::Relaxed);
    runtime.block_on(service.client()).expect("it is well again");
}

/// A node pauses during a commit while the storage is exported, and then new nodes start on it.
#[test]
fn nothing_is_committed_after_an_export() {
    let storage = Arc::new(Memory::default());
    let versions = || Versions::new(storage.clone(), 0);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock").as_micros() as u64;
    runtime().block_on(async {
        let node = versions();
        let home = node.claim(true).await.expect("named");
        let write = |version| node.write(version, home, vec![("a".into(), "late".into())]);
        let record = |version| node.record(version, home, vec!["a".into()]);
        write((now, 1)).await.expect("written");
        record((now, 1)).await.expect("recorded");
        // Removes the record, as if it were still in flight.
        let late = storage.all().keys().find(|name| name.contains("commit/")).cloned().expect("a record");
        let late = storage.all().remove_entry(&late).expect("a record");
        assert_eq!(versions().export().await.expect("nobody is at work"), 0);
        storage.all().extend([late]);
        assert!(node.find(1).await.is_err());

        let next = versions();
        next.claim(true).await.expect("named again");
        node.attend().await.expect("signed");
        assert!(record((now, 1)).await.is_err() && write((now, 2)).await.is_err());
        assert_eq!(next.list((0, 0)).await.expect("listed"), []);
        assert_eq!(next.find(1).await.expect("looked for"), None);
        assert_eq!(next.export().await.expect("nobody is at work"), 0);
    });
    assert!(!storage.all().keys().any(|name| name == "a" || name.contains("commit/")));
}
