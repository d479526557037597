//! Conversions of stopped deployments on one machine.

use crate::{eventually, payer, program, protocol};
use anabranch::client::{CallError, Client};
use anabranch::core::node::Protocol;
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch::rescale::{Host, Rescaling, Stopped};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::runtime::Runtime;

macro_rules! tests {
    ($($test:ident),*) => { [$((concat!("convert::", stringify!($test)), $test)),*] };
}

pub const TESTS: [(&str, fn()); 11] = tests![
    rows_pass_between_hosts_in_several_batches,
    totals_are_combined_and_divided,
    copies_of_tables_and_views_are_filled,
    pending_calls_keep_their_ids,
    undelivered_events_are_delivered,
    shards_are_cloned_and_not_merged,
    what_cannot_be_converted_changes_nothing,
    a_bind_mount_stays_in_place,
    a_rescale_is_undone_until_a_node_starts,
    nodes_on_log_storage_are_rescaled,
    clients_follow_only_their_own_deployment
];

/// A directory with deployment files.
struct Site {
    dir: TempDir,
    runtime: Runtime,
}

impl Site {
    fn new() -> Site {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Site { dir: TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), runtime }
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// Writes `NAME.toml`, with its own `data_dir` as `scale` would.
    fn file(&self, name: &str, protocol: &str, rest: &str) {
        fs::write(
            self.path(&format!("{name}.toml")),
            format!("protocol = '{protocol}'\ndata_dir = 'data-{name}'\n{rest}"),
        )
        .unwrap();
    }

    fn load(&self, name: &str) -> (&'static dyn Protocol, Deployment) {
        let path = self.path(&format!("{name}.toml"));
        let table: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
        let protocol = protocol(table["protocol"].as_str().unwrap()).unwrap();
        (protocol, Deployment::load(&path, protocol).unwrap())
    }

    fn start(&self, name: &str) -> LocalCluster {
        let (protocol, deployment) = self.load(name);
        LocalCluster::start(Arc::new(protocol), deployment).unwrap()
    }

    /// Runs a deployment while `work` uses it.
    fn serve(&self, name: &str, work: impl AsyncFnOnce(Client)) {
        let cluster = self.start(name);
        self.runtime.block_on(async {
            let client = Client::connect(self.load(name).0, cluster.deployment()).await.unwrap();
            work(client.with_timeout(Duration::from_secs(120))).await;
        });
        cluster.stop();
    }

    fn attempt(&self, old: &str, new: &str, flags: &[&str]) -> Result<String, String> {
        let mut command = Command::new(program(self.dir.path(), self.load(new).0.name));
        command
            .current_dir(&self.dir)
            .args(["rescale", &format!("{old}.toml"), "--to", &format!("{new}.toml")])
            .args(flags);
        let output = command.output().unwrap();
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(printed) } else { Err(printed) }
    }

    #[track_caller]
    fn rescale(&self, old: &str, new: &str) -> String {
        self.attempt(old, new, &[]).unwrap()
    }

    #[track_caller]
    fn refuses(&self, old: &str, new: &str, why: &str) {
        let data = self.load(old).1.data_dir;
        let (before, file) = (files(&data), || fs::read(self.path(&format!("{new}.toml"))).unwrap());
        let text = file();
        for flags in [&["--check"][..], &[]] {
            let printed = self.attempt(old, new, flags).unwrap_err();
            assert!(printed.contains(why), "{printed}");
        }
        assert!(files(&data) == before && file() == text, "a refused rescale changed files");
    }
}

/// All files below a directory, except locks, which hold process ids.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for path in
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).filter(|path| !path.ends_with("lock"))
    {
        match path.is_dir() {
            true => all.extend(files(&path)),
            false => drop(all.insert(path.clone(), fs::read(&path).unwrap())),
        }
    }
    all
}

async fn call(client: &Client, name: &str, numbers: &[i128]) -> Vec<i128> {
    let reply = client.call(name, &Vec::from_iter(numbers.iter().copied().map(Value::Int))).await.unwrap();
    reply
        .columns()
        .iter()
        .map(|column| if let Value::Int(n) = column { *n } else { panic!("{column:?}") })
        .collect()
}

/// Calls a request whose one argument is given as text, and returns the response as text.
async fn ask(client: &Client, name: &str, argument: &str) -> String {
    let info = client.request(name).unwrap();
    let reply = client.call(name, &[info.args[0].1.parse(argument, &[]).unwrap()]).await.unwrap();
    info.reply[0].1.print(&reply.columns()[0], &[])
}

fn rows_pass_between_hosts_in_several_batches() {
    let site = Site::new();
    site.file("original", "store", "name = 'd'\nroles.server.instances = 1");
    site.file("four", "store_scaled", "name = 'd'\nroles.server = { instances = 1, partitions = 4 }");
    site.serve("original", async |client| {
        for key in 0..30 {
            let value = Value::Bytes(vec![key; 200_000].into());
            client.call("put", &[Value::Int(key.into()), value]).await.unwrap();
        }
    });
    let (home, away) = (site.path("data-original"), site.path("away"));
    // All rows move to the other host, and then back.
    for (from, name, target, other) in
        [("store", "four", &away, &home), ("store_scaled", "original", &home, &away)]
    {
        let (protocol, deployment) = site.load(name);
        let hosts = vec![
            Host::local(protocol, &deployment, target, None),
            Host::local(protocol, &deployment, other, Some(Vec::new())),
        ];
        let converted = Rescaling::new(protocol, &deployment, from, hosts).run(&Stopped, &|| Ok(()));
        let rows = converted.unwrap().unwrap().rows;
        assert_eq!(rows.values().filter_map(|tables| tables.get("rows")).sum::<usize>(), 30, "{rows:?}");
    }
    site.serve("original", async |client| {
        for key in 0..30 {
            assert_eq!(ask(&client, "has", &key.to_string()).await, "true", "{key}");
        }
    });
}

fn totals_are_combined_and_divided() {
    let site = Site::new();
    site.file("original", "till", "roles.gate.instances = 1");
    site.file("three", "till_scaled", "roles.gate = { instances = 1, partitions = 3 }");
    site.file("two", "till_scaled", "roles.gate = { instances = 1, partitions = 2 }");
    site.file("back", "till", "roles.gate.instances = 1");
    let names = ["original", "three", "two", "back"];
    for (round, name) in (0..).zip(names) {
        if round > 0 {
            site.rescale(names[round as usize - 1], name);
        }
        site.serve(name, async |client| {
            let most = if round == 0 { 3 } else { 20 };
            assert_eq!(call(&client, "report", &[]).await, [1000 + 210 * round, most], "{name}");
            for user in 1..=20 {
                assert_eq!(call(&client, "pay", &[user, user]).await, [user * round], "{name}");
            }
        });
    }
}

fn copies_of_tables_and_views_are_filled() {
    let site = Site::new();
    site.file("original", "club", "roles.desk.instances = 1");
    site.file("two", "club_scaled", "roles.desk.instances = 1\nroles.door.partitions = 2");
    site.file("three", "club_scaled", "roles.desk.instances = 1\nroles.door.partitions = 3");
    site.file("back", "club", "roles.desk.instances = 1");
    site.serve("original", async |client| {
        for k in 0..15 {
            call(&client, "join", &[k]).await;
        }
    });
    for (old, new) in [("original", "two"), ("two", "three"), ("three", "back")] {
        let printed = site.attempt(old, new, &["--format", "json"]).unwrap();
        let report: serde_json::Value = serde_json::from_str(printed.lines().next().unwrap()).unwrap();
        let rows = |table: &str| -> u64 {
            report["rows"].as_object().unwrap().values().filter_map(|node| node[table].as_u64()).sum()
        };
        assert_eq!(
            (rows("members"), rows("senior")),
            if new == "back" { (15, 0) } else { (30, 10) },
            "{printed}"
        );
        site.serve(new, async |client| {
            for k in 0..10 {
                call(&client, "enter", &[k]).await;
            }
        });
    }
}

fn pending_calls_keep_their_ids() {
    let site = Site::new();
    site.file("original", "payer", "roles.desk.instances = 1");
    site.file("scaled", "payer_scaled", "roles.desk = { instances = 1, partitions = 3 }");
    site.file("sharded", "payer_sharded", "roles.desk = { instances = 1, partitions = 2 }");
    let attempts = || {
        let keys = || BTreeSet::from_iter(payer::ATTEMPTS.lock().unwrap().iter().map(|(k, _)| *k));
        eventually("each order is attempted", || keys().len() == 8);
    };
    let ids =
        || BTreeSet::from_iter(payer::ATTEMPTS.lock().unwrap().drain(..).map(|(k, id)| (k, id.to_string())));
    site.serve("original", async |client| {
        for k in 0..8 {
            call(&client, "order", &[k]).await;
        }
        attempts();
    });
    let before = ids();
    site.refuses("original", "sharded", "each clone could repeat the call or durable event `charge`");
    site.rescale("original", "scaled");
    site.serve("scaled", async |_| attempts());
    assert_eq!((before.len(), ids()), (8, before.clone()));
}

const TWO_PC: &str = "roles.coordinator.instances = 1\nroles.participant.instances = 2\n";
const TWO_PC_SCALED: &str = "roles.coordinator = { instances = 1, partitions = 2 }\n\
                             roles.participant = { instances = 2, partitions = 3 }\n";

fn undelivered_events_are_delivered() {
    let site = Site::new();
    site.file("original", "two_pc", &format!("events_dir = 'events'\n{TWO_PC}"));
    site.file("scaled", "two_pc_scaled", TWO_PC_SCALED);
    site.serve("original", async |client| {
        for n in 0..10 {
            assert_eq!(ask(&client, "commit", &format!("pay-{n}.")).await, "true");
        }
    });
    // As if the participants had crashed before they wrote the events.
    fs::remove_dir_all(site.path("events")).unwrap();
    site.rescale("original", "scaled");
    site.serve("scaled", async |_| {
        for (participant, n) in (0..2).flat_map(|participant| (0..10).map(move |n| (participant, n))) {
            let events =
                |p| fs::read_to_string(site.path(&format!("events/participant.{participant}.{p}.events")));
            eventually("it is applied", || {
                (0..3).any(|p| events(p).is_ok_and(|text| text.contains(&format!("pay-{n}."))))
            });
        }
    });
}

fn paxos(shards: u32) -> String {
    let role =
        |(name, instances)| format!("roles.{name} = {{ instances = {instances}, partitions = {shards} }}\n");
    [("proposer", 1), ("acceptor", 3), ("replica", 1)].map(role).concat()
}

/// Checks the value of each key, and overwrites it.
async fn overwrite(client: &Client, round: usize) {
    for key in 0..12 {
        let before = ask(client, "submit", &format!("Put(\"key {key}\", \"{key} in round {round}\")")).await;
        let expected = round.checked_sub(1).map_or("None".into(), |last| format!("{key} in round {last}"));
        assert!(before.contains(&expected), "{before} is not {expected}");
    }
}

fn shards_are_cloned_and_not_merged() {
    let site = Site::new();
    site.file("original", "multi_paxos", &paxos(1));
    site.file("back", "multi_paxos", &paxos(1));
    for shards in [2, 3, 4] {
        site.file(&format!("of{shards}"), "multi_paxos_sharded", &paxos(shards));
    }
    site.serve("original", async |client| overwrite(&client, 0).await);
    site.rescale("original", "of2");
    site.serve("of2", async |client| overwrite(&client, 1).await);
    site.refuses("of2", "of3", "2 shards cannot become 3");
    site.refuses("of2", "back", "2 shards cannot become 1");
    site.rescale("of2", "of4");
    site.serve("of4", async |client| overwrite(&client, 2).await);
}

fn what_cannot_be_converted_changes_nothing() {
    let site = Site::new();
    site.file("original", "till", "roles.gate.instances = 2");
    site.serve("original", async |client| drop(call(&client, "pay", &[1, 1]).await));
    site.file("fewer", "till_scaled", "roles.gate = { instances = 1, partitions = 2 }");
    site.refuses("original", "fewer", "`gate` ran with 2 instances");
    site.file("other", "club", "roles.desk.instances = 2");
    site.refuses("original", "other", "`club` has no durable `paid`");
    site.file("scaled", "till_scaled", "roles.gate = { instances = 2, partitions = 2 }");
    fs::rename(site.path("data-original/gate.1"), site.path("elsewhere")).unwrap();
    site.refuses("original", "scaled", "no data directory of gate.1");
    site.file("wide", "till_scaled", "name = 'd'\nroles.gate = { instances = 1, partitions = 3 }");
    site.file("narrow", "till_scaled", "name = 'd'\nroles.gate = { instances = 1, partitions = 2 }");
    drop(site.start("narrow"));
    site.serve("wide", async |client| {
        for user in 0..30 {
            call(&client, "pay", &[user, 1]).await;
        }
    });
    fs::rename(site.path("data-wide/gate.0.2"), site.path("data-narrow/gate.0.2")).unwrap();
    site.refuses("narrow", "wide", "gate.0.2 has rows, but `gate` has run with 1 instances of 2 partitions");
    site.file("unused", "till", "roles.gate.instances = 2");
    let printed = site.attempt("unused", "scaled", &[]).unwrap_err();
    assert!(printed.contains("has no data directory"), "{printed}");
}

fn a_bind_mount_stays_in_place() {
    let site = Site::new();
    site.file("original", "till", "roles.gate.instances = 1");
    site.file("scaled", "till_scaled", "roles.gate = { instances = 1, partitions = 2 }");
    site.serve("original", async |client| drop(call(&client, "pay", &[1, 7]).await));
    program(site.dir.path(), "till_scaled");
    if let Err(why) = crate::sh("unshare --mount true") {
        return eprintln!("SKIPPED: it takes root: {why}");
    }
    crate::must(&format!(
        "cd '{}' && unshare --mount sh -ec 'mount --bind data-original/gate.0 data-original/gate.0
         ./till_scaled rescale original.toml --to scaled.toml'",
        site.dir.path().display()
    ));
    site.serve("scaled", async |client| assert_eq!(call(&client, "pay", &[1, 1]).await, [7]));
}

fn a_rescale_is_undone_until_a_node_starts() {
    let site = Site::new();
    site.file("original", "two_pc", TWO_PC);
    site.file("scaled", "two_pc_scaled", TWO_PC_SCALED);
    let commit = async |client: Client| assert_eq!(ask(&client, "commit", "yes").await, "true");
    site.serve("original", commit);
    let data = site.path("data-original");
    let before = files(&data);
    site.rescale("original", "scaled");
    let kept = |(path, bytes): (&PathBuf, &Vec<u8>)| {
        fs::read(data.join("before-rescaling").join(path.strip_prefix(&data).unwrap()))
            .is_ok_and(|kept| kept == *bytes)
    };
    assert!(before.iter().all(kept), "the old directories are kept unchanged");
    site.rescale("original", "scaled");
    site.attempt("original", "scaled", &["--undo"]).unwrap();
    assert!(files(&data) == before, "an undo leaves other files");
    site.serve("original", commit);

    site.rescale("original", "scaled");
    let (protocol, old) = site.load("original");
    assert!(LocalCluster::start(Arc::new(protocol), old).is_err(), "the old nodes start");
    fs::remove_dir_all(data.join("before-rescaling/participant.1")).unwrap();
    let converted = files(&data);
    let printed = site.attempt("original", "scaled", &["--undo"]).unwrap_err();
    assert!(printed.contains("cannot be undone") && files(&data) == converted, "{printed}");
    site.serve("scaled", commit);
    let printed = site.attempt("original", "scaled", &["--undo"]).unwrap_err();
    assert!(printed.contains("has started with the new data"), "{printed}");
    site.serve("scaled", commit);
}

fn nodes_on_log_storage_are_rescaled() {
    anabranch_log::disk::provide();
    let site = Site::new();
    let log =
        anabranch_cli::library::protocols().into_iter().find(|protocol| protocol.name == "log").unwrap();
    let role = |name: &&str| format!("roles.{name}.instances = 1\n");
    fs::write(
        site.path("log.toml"),
        format!("protocol = 'log'\n{}", String::from_iter(log.roles.iter().map(role))),
    )
    .unwrap();
    let service =
        LocalCluster::start(Arc::new(log), Deployment::load(&site.path("log.toml"), log).unwrap()).unwrap();
    let running = anabranch::deploy::Running {
        addresses: service.deployment().addresses().unwrap(),
        ..Default::default()
    };
    running.write(&site.path("log.toml")).unwrap();

    let file = |name, protocol, partitions| {
        site.file(
            name,
            protocol,
            &format!(
                "storage = 'log://log.toml'\nroles.gate = {{ instances = 1, partitions = {partitions} }}"
            ),
        );
    };
    let pay = |name, round| {
        site.serve(name, async |client| {
            assert_eq!(call(&client, "report", &[]).await[0], 1000 + 10 * round, "{name}");
            for user in 0..10 {
                assert_eq!(call(&client, "pay", &[user, 1]).await, [round], "{name}");
            }
        });
    };
    file("original", "till", 1);
    file("two", "till_scaled", 2);
    file("three", "till_scaled", 3);
    pay("original", 0);
    site.rescale("original", "two");
    site.attempt("original", "two", &["--undo"]).unwrap();
    pay("original", 1);
    site.rescale("original", "two");
    pay("two", 2);
    site.rescale("two", "three");
    // The state is in the log service, and the local directories are only copies.
    fs::remove_dir_all(site.path("data-original")).unwrap();
    pay("three", 3);
    let (protocol, old) = site.load("original");
    let old = Deployment { data_dir: site.path("another-host"), ..old };
    assert!(LocalCluster::start(Arc::new(protocol), old).is_err(), "an old node starts on another host");
}

fn clients_follow_only_their_own_deployment() {
    let site = Site::new();
    let file = |name, ports: &[u16]| {
        let addresses = Vec::from_iter(ports.iter().map(|port| format!("127.90.0.1:{port}")));
        let gate = format!(
            "roles.gate = {{ instances = 1, partitions = {}, addresses = {addresses:?} }}",
            ports.len()
        );
        site.file(
            name,
            "till_scaled",
            &format!("tls = 'tls'\nroles.sequencer.addresses = ['127.90.0.1:7000']\n{gate}"),
        );
        let certify = Command::new(program(site.dir.path(), "till_scaled"))
            .arg("certify")
            .arg(site.path(&format!("{name}.toml")))
            .output();
        assert!(certify.unwrap().status.success());
    };
    // Only one address of a gate stays in use, by a node with another name.
    file("one", &[7001]);
    file("three", &[7002, 7003, 7001]);
    let ((protocol, old), cluster) = (site.load("one"), site.start("one"));
    let client = site.runtime.block_on(async {
        let client = Client::connect(protocol, &old).await.unwrap().with_timeout(Duration::from_secs(120));
        for user in 0..10 {
            call(&client, "pay", &[user, 5]).await;
        }
        client
    });
    cluster.stop();
    let unsent = site.runtime.block_on(async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        client.clone().with_timeout(Duration::from_millis(50)).call("report", &[]).await
    });
    assert!(matches!(unsent, Err(CallError::NotSent(_))), "{unsent:?}");
    let waiting = Vec::from_iter((0..10).map(|user| {
        let client = client.clone();
        site.runtime.spawn(async move { call(&client, "pay", &[user, 1]).await })
    }));
    site.runtime.block_on(async { tokio::time::sleep(Duration::from_millis(100)).await });
    site.rescale("one", "three");
    let _cluster = site.start("three");
    site.runtime.block_on(async {
        for request in waiting {
            assert_eq!(request.await.unwrap(), [5], "it waits, and reaches the partition of its user");
        }
        let fresh = Client::connect(protocol, &old).await.unwrap();
        assert_eq!(call(&fresh, "report", &[]).await[0], 1060);
        let foreign = Deployment { name: "another".into(), ..old.clone() };
        let refusal = Client::connect(protocol, &foreign).await.err().unwrap().to_string();
        assert!(refusal.contains("another number of nodes"), "{refusal}");
    });
}
