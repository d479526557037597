//! Tests the RESP proxy over sockets, with an in-process cluster and with mock lanes that fail in various ways.

use anabranch::client::CallError;
use anabranch::core::machine::Machine;
use anabranch::core::node::NodeIndex;
use anabranch::embed::LocalCluster;
use anabranch::{Bytes, Data};
use anabranch_kv::commands::Op;
use anabranch_kv::kv::{Command, KvStore, Outcome, Unit};
use anabranch_kv::proxy::{self, Lane, Lanes};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const NODES: u32 = 3;

/// Runs the server that `make` returns, on a thread that lasts until the process exits.
fn serve<F: Future + 'static>(
    make: impl FnOnce(tokio::net::TcpListener) -> F + Send + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it has one");
    listener.set_nonblocking(true).expect("a socket can");
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        runtime.block_on(async {
            make(tokio::net::TcpListener::from_std(listener).expect("a socket that listens")).await;
        });
    });
    address
}

struct Client(TcpStream);

impl Client {
    fn new(address: SocketAddr) -> Client {
        let socket = TcpStream::connect(address).expect("the proxy listens");
        socket.set_read_timeout(Some(Duration::from_secs(60))).expect("a socket can");
        Client(socket)
    }
    fn ask(&mut self, requests: &str, replies: &str) {
        self.0.write_all(requests.as_bytes()).expect("the proxy reads");
        let mut bytes = vec![0; replies.len()];
        self.0.read_exact(&mut bytes).expect("the proxy answers");
        assert_eq!(String::from_utf8_lossy(&bytes), replies, "{requests}");
    }
}

/// Starts a cluster and its RESP proxy.
fn start(scaled: bool, dir: Option<&Path>) -> (LocalCluster, SocketAddr) {
    let protocol = anabranch_kv::protocol(scaled);
    let deployment = anabranch_kv::deployment(protocol, "kv", NODES, 0, dir);
    let cluster = LocalCluster::start(Arc::new(protocol), deployment).expect("start");
    let deployment = cluster.deployment().clone();
    let address = serve(move |listener| async move {
        let lanes = proxy::connect(protocol, &deployment).await.expect("nodes answer");
        proxy::serve(listener, vec![lanes], false, None).await;
    });
    (cluster, address)
}

#[test]
fn a_minority_of_each_role_may_die() {
    let (mut cluster, address) = start(false, None);
    let (mut one, mut other) = (Client::new(address), Client::new(address));
    one.ask("SET a 1\r\nINCR a\r\nPING\r\nGET a\r\n", "+OK\r\n:2\r\n+PONG\r\n$1\r\n2\r\n");
    other.ask("GET a\r\n", "$1\r\n2\r\n");
    for role in 0..3 {
        cluster.crash(NodeIndex(role * NODES));
        let n = 3 + role;
        one.ask("INCR a\r\n", &format!(":{n}\r\n"));
        other.ask("GET a\r\n", &format!("$1\r\n{n}\r\n"));
    }
    one.ask("WATCH a\r\n", "+OK\r\n");
    other.ask("SET a 9\r\n", "+OK\r\n");
    one.ask("MULTI\r\nINCR a\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*-1\r\n");
    one.ask("MULTI\r\nINCR a\r\nGET a\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:10\r\n$2\r\n10\r\n");
}

/// Adds a day to the time of each batch.
struct Ahead(proxy::Remote);

impl Lane for Ahead {
    async fn submit(&mut self, command: Bytes) -> Result<Outcome, CallError<Bytes>> {
        self.0.submit(command).await
    }
    async fn now(&mut self) -> Result<u64, CallError<Bytes>> {
        Ok(self.0.now().await? + 86_400_000)
    }
}

#[test]
fn no_proxy_moves_the_time() {
    let (cluster, address) = start(false, None);
    let deployment = cluster.deployment().clone();
    let ahead = serve(move |listener| async move {
        let Lanes { log, reads } =
            proxy::connect(anabranch_kv::protocol(false), &deployment).await.expect("nodes answer");
        let [log, reads] = [log, reads].map(|lanes| lanes.into_iter().map(Ahead).collect());
        proxy::serve(listener, vec![Lanes { log, reads }], false, None).await;
    });
    let mut right = Client::new(address);
    right.ask("SET lock ada NX EX 3600\r\n", "+OK\r\n");
    for request in ["GET lock\r\n", "SET lock bob NX\r\n"] {
        let (mut wrong, mut first) = (Client::new(ahead), *b"-");
        wrong.0.write_all(request.as_bytes()).expect("the proxy reads");
        assert!(wrong.0.read(&mut first).is_ok() && first == *b"-", "neither an error nor the end");
    }
    right.ask("GET lock\r\nSET code 1 PX 1\r\n", "$3\r\nada\r\n+OK\r\n");
    std::thread::sleep(Duration::from_millis(1000));
    right.ask("GET code\r\n", "$-1\r\n");
}

#[test]
fn the_increments_of_django_redis_are_atomic() {
    let (_cluster, address) = start(false, None);
    let eval = |script: &str, key: &str| {
        format!("*5\r\n$4\r\nEVAL\r\n${}\r\n{script}\r\n$1\r\n1\r\n$1\r\n{key}\r\n$1\r\n2\r\n", script.len())
    };
    let increment = "return redis.call('INCRBY', KEYS[1], ARGV[1])";
    let if_exists = format!(
        "local exists = redis.call('EXISTS', KEYS[1])\n if (exists == 1) then\n {increment}\n else return false end"
    );
    let mut client = Client::new(address);
    client.ask(
        &[eval(&if_exists, "a"), eval(increment, "a"), eval(&if_exists, "a")].concat(),
        "$-1\r\n:2\r\n:4\r\n",
    );
    // An error would make the library fall back on `GET` and `SET`.
    client.0.write_all(eval(&format!("{increment} + 0"), "a").as_bytes()).expect("the proxy reads");
    assert_eq!(client.0.read(&mut [0]).ok(), Some(0));
}

#[test]
fn a_proxy_needs_the_shards_of_one_store_in_order() {
    let protocol = anabranch_kv::protocol(false);
    let clusters = [(); 3].map(|()| {
        LocalCluster::start(Arc::new(protocol), anabranch_kv::deployment(protocol, "kv", 1, 0, None))
            .expect("start")
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    let settle = |order: &[usize], reassign| {
        let connect = |&at: &usize| runtime.block_on(proxy::connect(protocol, clusters[at].deployment()));
        let mut shards = order.iter().map(connect).collect::<Result<Vec<_>, _>>().expect("nodes answer");
        runtime.block_on(anabranch_kv::placement::verify_or_assign(&mut shards, reassign))
    };
    assert_eq!(settle(&[0, 1], false), Ok(()));
    for (order, words) in [(&[1, 0][..], "is shard 1 of 2"), (&[0], "is shard 0 of 2"), (&[0, 2], "is new")] {
        assert!(settle(order, false).is_err_and(|error| error.to_string().contains(words)), "{order:?}");
    }
    for (order, reassign) in [([0, 1], false), ([0, 2], true), ([0, 2], false)] {
        assert_eq!(settle(&order, reassign), Ok(()));
    }
}

#[test]
fn a_running_proxy_refuses_a_shard_that_comes_back_empty() {
    let protocol = anabranch_kv::protocol(false);
    let start = |deployment| LocalCluster::start(Arc::new(protocol), deployment).expect("start");
    let [first, second] = [(); 2].map(|()| start(anabranch_kv::deployment(protocol, "kv", 1, 0, None)));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    let connect = |cluster: &LocalCluster| runtime.block_on(proxy::connect(protocol, cluster.deployment()));
    let mut shards = [&first, &second].map(|cluster| connect(cluster).expect("nodes answer"));
    runtime.block_on(anabranch_kv::placement::verify_or_assign(&mut shards, false)).expect("a new store");
    let lane = &mut shards[1].log[0];
    let mut submit = || {
        runtime.block_on(async {
            let now = lane.now().await?;
            lane.submit(Command::encoded(now, [].into_iter())).await
        })
    };
    submit().expect("it has its place");
    let deployment = second.deployment().clone();
    second.stop();
    let _empty = start(deployment);
    // The first batch may leave before the lane has seen the restart.
    _ = submit();
    assert!(matches!(submit(), Err(CallError::NotSent(why)) if why.contains("is new")));
}

#[test]
fn the_scaled_protocol_gives_the_same_replies() {
    let (_cluster, address) = start(true, None);
    Client::new(address).ask("SET a 1\r\nINCR a\r\nGET a\r\n", "+OK\r\n:2\r\n$1\r\n2\r\n");
}

#[test]
fn data_outlives_the_cluster() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("kv-cluster");
    let _ = std::fs::remove_dir_all(&dir);
    let (cluster, address) = start(false, Some(&dir));
    Client::new(address).ask("HSET h f v\r\nSET a 1\r\n", ":1\r\n+OK\r\n");
    cluster.stop();
    let (_cluster, address) = start(false, Some(&dir));
    Client::new(address).ask("HGET h f\r\nINCR a\r\n", "$1\r\nv\r\n:2\r\n");
}

/// A lane backed by a local store. Batches that contain `lose` or `refuse` fail.
struct Lossy(KvStore);

impl Lane for Lossy {
    async fn submit(&mut self, command: Bytes) -> Result<Outcome, CallError<Bytes>> {
        let command = Command::decode_all(&command).expect("a batch");
        let outcome = self.0.apply(0, &command);
        let has = |word: &[u8]| command.batch.windows(word.len()).any(|part| part == word);
        match (has(b"lose"), has(b"refuse")) {
            (true, _) => Err(CallError::Unknown("it was lost".into())),
            (_, true) => Err(CallError::NotSent("nobody leads".into())),
            _ => Ok(outcome),
        }
    }
}

fn lossy() -> SocketAddr {
    stores(1)
}

/// Serves `shards` shards, each backed by one local store.
fn stores(shards: usize) -> SocketAddr {
    let lanes = move |_| Lanes { log: vec![Lossy(KvStore::default())], reads: Vec::new() };
    serve(move |listener| proxy::serve(listener, (0..shards).map(lanes).collect(), false, None))
}

#[test]
fn an_unknown_outcome_closes_the_connection_without_a_reply() {
    let address = lossy();
    let mut client = Client::new(address);
    client.ask("SET a refuse\r\n", "-TRYAGAIN not done: nobody leads\r\n");
    client.0.write_all(b"PING\r\nINCR lose\r\n").expect("the proxy reads");
    let mut all = Vec::new();
    client.0.read_to_end(&mut all).expect("the connection is closed in order");
    assert_eq!(String::from_utf8_lossy(&all), "+PONG\r\n");
    Client::new(address).ask("GET b\r\n", "$-1\r\n");
}

#[test]
fn a_failure_names_its_group() {
    let mut client = Client::new(stores(2));
    client.ask("SET a refuse\r\n", "-TRYAGAIN not done in group 1: nobody leads\r\n");
    client.ask("SET b refuse\r\n", "-TRYAGAIN not done in group 0: nobody leads\r\n");
}

/// A lane that never responds to a batch that contains `hang`, and reports when it receives one.
struct Hanging(KvStore, std::sync::mpsc::Sender<()>);

impl Lane for Hanging {
    async fn submit(&mut self, command: Bytes) -> Result<Outcome, CallError<Bytes>> {
        let command = Command::decode_all(&command).expect("a batch");
        if command.batch.windows(4).any(|part| part == b"hang") {
            self.1.send(()).expect("the test waits");
            std::future::pending::<()>().await;
        }
        Ok(self.0.apply(0, &command))
    }
}

/// With two units in flight, one unit is too few for a batch, and no further unit arrives.
#[test]
fn a_lone_unit_is_sent_after_the_batching_delay() {
    let (hangs, hung) = std::sync::mpsc::channel();
    let log = (0..3).map(|_| Hanging(KvStore::default(), hangs.clone())).collect();
    let address =
        serve(|listener| proxy::serve(listener, vec![Lanes { log, reads: Vec::new() }], false, None));
    let mut waiting = [Client::new(address), Client::new(address)];
    for client in &mut waiting {
        client.ask("INCR hang\r\n", "");
        hung.recv().expect("a lane has it");
    }
    Client::new(address).ask("SET a 1\r\n", "+OK\r\n");
}

/// A lane that reports each batch that it receives, and fails the batch on command.
struct Failing(std::sync::mpsc::Sender<tokio::sync::oneshot::Sender<()>>);

impl Lane for Failing {
    async fn submit(&mut self, _: Bytes) -> Result<Outcome, CallError<Bytes>> {
        let (fails, failed) = tokio::sync::oneshot::channel();
        let _ = self.0.send(fails);
        let _ = failed.await;
        Err(CallError::NotSent("it has had its turn".into()))
    }
}

#[test]
fn units_queued_behind_a_failed_batch_fail_too() {
    let (takes, taken) = std::sync::mpsc::channel();
    let lanes = Lanes { log: vec![Failing(takes)], reads: Vec::new() };
    let address = serve(|listener| proxy::serve(listener, vec![lanes], false, None));
    Client::new(address).ask("SET a 1\r\n", "");
    let fails = taken.recv().expect("the lane has it");
    let mut second = Client::new(address);
    second.ask("SET b 1\r\n", "");
    Client::new(address).ask("PING\r\n", "+PONG\r\n");
    // This is a lower bound on the wait, so a slow machine cannot break the test.
    std::thread::sleep(std::time::Duration::from_secs(2));
    drop((taken, fails));
    second.ask("", "-TRYAGAIN not done: commands before it");
}

/// A store that counts its batches under the key `batches`.
struct Counting(KvStore);

impl Lane for Counting {
    async fn submit(&mut self, command: Bytes) -> Result<Outcome, CallError<Bytes>> {
        let mut count = Unit::default();
        count.push(Op::Incr, &[b"batches"]);
        let mut apply = |command: Bytes| self.0.apply(0, &Command::decode_all(&command).expect("a batch"));
        apply(Command::encoded(0, [&count].into_iter()));
        Ok(apply(command))
    }
}

#[test]
fn a_pipeline_that_has_arrived_goes_through_the_log_once() {
    let (written, is_written) = std::sync::mpsc::channel();
    let lanes = Lanes { log: vec![Counting(KvStore::default())], reads: Vec::new() };
    let mut client = Client::new(serve(move |listener| {
        is_written.recv().expect("the test goes on");
        proxy::serve(listener, vec![lanes], false, None)
    }));
    client.ask(&(format!("SET a {}\r\n", "v".repeat(256)).repeat(32) + "GET batches\r\n"), "");
    written.send(()).expect("the proxy waits");
    client.ask("", &("+OK\r\n".repeat(32) + "$1\r\n1\r\n"));
}

#[test]
fn commands_say_where_their_keys_are() {
    let rest = "*0\r\n".repeat(4);
    let mset = format!("*10\r\n$4\r\nmset\r\n:-3\r\n*1\r\n+write\r\n:1\r\n:-1\r\n:2\r\n{rest}");
    let get = format!("*10\r\n$3\r\nget\r\n:2\r\n*1\r\n+readonly\r\n:1\r\n:1\r\n:1\r\n{rest}");
    Client::new(lossy()).ask("COMMAND INFO MSET get lpush\r\n", &format!("*3\r\n{mset}{get}$-1\r\n"));
}

/// Together, the replies exceed the proxy's memory budget.
#[test]
fn sent_replies_do_not_count_toward_the_memory_budget() {
    let address = lossy();
    let text = "x".repeat(7 << 20);
    let (request, reply) = (
        format!("*2\r\n$4\r\nECHO\r\n${}\r\n{text}\r\n", text.len()),
        format!("${}\r\n{text}\r\n", text.len()),
    );
    let mut idle: Vec<Client> = (0..150).map(|_| Client::new(address)).collect();
    idle.iter_mut().for_each(|client| client.ask(&request, &reply));
}

#[test]
fn a_client_may_send_all_before_it_reads_anything() {
    let mut client = Client::new(lossy());
    let value = "v".repeat(1000);
    let (requests, reply) = (format!("SET a {value}\r\nGET a\r\n"), format!("+OK\r\n$1000\r\n{value}\r\n"));
    // More data than the buffers of both sockets can hold.
    const TIMES: usize = 20_000;
    client.0.set_write_timeout(Some(Duration::from_secs(60))).expect("a socket can");
    client.ask(&requests.repeat(TIMES), &reply.repeat(TIMES));
}

#[test]
fn keys_are_spread_over_shards() {
    let mut client = Client::new(stores(3));
    let keys: Vec<String> = (0..60).map(|n| format!("k{n}")).collect();
    let all: String = keys.iter().map(|key| format!("SET {key} 1\r\nINCR {key}\r\n")).collect();
    client.ask(&all, &"+OK\r\n:2\r\n".repeat(60));
    let cross = "-CROSSSLOT Keys in request don't hash to the same slot\r\n";
    client.ask(
        "MGET k0 k1\r\nMSET {k}0 1 {k}1 2\r\nMGET {k}0 {k}1\r\n",
        &format!("{cross}+OK\r\n*2\r\n$1\r\n1\r\n$1\r\n2\r\n"),
    );
    client.ask("WATCH {k}0\r\nMULTI\r\nINCR {k}1\r\nEXEC\r\n", "+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n:3\r\n");
    client.ask("MULTI\r\nINCR k0\r\nINCR k1\r\n", &format!("+OK\r\n+QUEUED\r\n{cross}"));
    client.ask("EXEC\r\n", "-EXECABORT Transaction discarded because of previous errors.\r\n");
    client.ask("SHARD\r\nSHARD 3\r\n", ":3\r\n-ERR there is no such group of nodes\r\n");
    // Each shard has some of the keys, and none has all.
    let mut sum = 0;
    for shard in 0..3 {
        client.ask(&format!("SHARD {shard}\r\n"), "+OK\r\n");
        let (mut count, mut byte) = (String::new(), [0]);
        client.0.write_all(b"DBSIZE\r\n").expect("the proxy reads");
        while !count.ends_with('\n') {
            client.0.read_exact(&mut byte).expect("the proxy answers");
            count.push(byte[0] as char);
        }
        let count: usize = count.trim_matches([':', '\r', '\n']).parse().expect("a number");
        assert!((1..62).contains(&count), "{count}");
        sum += count;
    }
    assert_eq!(sum, 62);
}

#[test]
fn backups_that_wait_leave_lanes_to_other_reads() {
    let (hangs, hung) = std::sync::mpsc::channel();
    let lanes = || (0..2).map(|_| Hanging(KvStore::default(), hangs.clone())).collect();
    let lanes = Lanes { log: lanes(), reads: lanes() };
    let address = serve(|listener| proxy::serve(listener, vec![lanes], false, None));
    let mut waiting = [Client::new(address), Client::new(address)];
    waiting.iter_mut().for_each(|client| client.ask("BACKUPREAD hang 0\r\n", ""));
    hung.recv().expect("a lane has one");
    (0..2).for_each(|_| Client::new(address).ask("GET a\r\n", "$-1\r\n"));
}
