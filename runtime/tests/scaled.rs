//! A directly written scaled protocol over TCP: a part, partitions, and routed messages and requests.

use anabranch::Exit;
use anabranch::client::CallError;
use anabranch::control::Control;
use anabranch::core::data::Data;
use anabranch::core::id::Req;
use anabranch::core::node::{Layout, NodeIndex, NodePosition, Outbox, Protocol, Setup, TickArgs};
use anabranch::core::value::Value;
use anabranch::core::wire::Reader;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch_test_support::TempDir;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

anabranch::protocol! {
    /// Work that is given out, done by everyone, and reported, each piece in one partition.
    protocol works;
    role leader;
    /// Counts who is done.
    role counter of leader, partitioned;
    role worker, partitioned;

    request begin(payload: u64) -> (work: Id, drawn_at: u64, back_at: u64) at counter routed by req;
    request find(work: Id) -> (payload: Option<u64>, at: u64) at worker by work routed by work;
    request many(n: u64) -> (leader: u64, partitions: u64) at leader;
    message do_it(work: Id, from: leader, payload: u64) to worker routed by work;
    message done(work: Id, by: worker, at: u64) to counter routed by work;
    message hail(from: leader) to counter routed to all;
    message hailed(by: leader, partition_: u64) to leader;
    message third(from: leader) to worker routed to 2;
    message thirds(by: worker, partition_: u64) to leader;

    at leader {
        table asked(req: Req);
        table heard(by: leader, partition_: u64);
        table heard_third(by: worker, partition_: u64);
        on many(req, _) {
            asked(req) <=;
            hail(me) @ l <~ leader(l);
            third(me) @ w <~ worker(w);
        }
        heard(by, p) <= hailed(by, p);
        heard_third(by, p) <= thirds(by, p);
        view all(count()) <= heard(_, _);
        view right(count()) <= heard_third(_, 2);
        reply many(req, counter.len(), n) <~
            new (all(n), right(w), asked(req), if n == leader.len() * counter.partitions() && w == worker.len());
    }

    at counter {
        table open(work: Id => req: Req, at_: u64);
        table by_whom(work: Id, by: worker);
        event draw(work: Id, req: Req, payload: u64);
        draw(unique(), req, payload) <= begin(req, payload);
        on draw(work, req, payload) {
            open(work, req, partition) <=;
            do_it(work, me, payload) @ w <~ worker(w);
        }
        by_whom(work, by) <= done(work, by, _), open(work, ..);
        view ready(work => count(by)) <= by_whom(work, by);
        view whole(work) <= ready(work, n), if n == worker.len();
        on new whole(work), open(work, req, at_) {
            reply begin(req, work, at_, partition) <~;
            open(work, ..) <-;
            by_whom(work, _) <-;
        }
        hailed(me, partition) @ l <~ hail(l);
    }

    at worker {
        durable table kept(work: Id => payload: u64) routed by work;
        on do_it(work, l, payload) {
            kept(work, payload) <=;
            done(work, me, partition) @ l <~;
        }
        reply find(req, kept[work], partition) <~ find(req, work);
        thirds(me, partition) @ l <~ third(l);
    }
}

anabranch::protocol! {
    protocol unrouted;
    role store, partitioned;
    request put(x: u64) -> () at store routed by x;
    at store {
        durable table kept(x: u64) routed to partition;
        durable var same(x: u64) routed to all = 3;
        on put(req, x), same(_) {
            kept(x) <=;
            reply put(req) <~;
        }
        event again(x) <= start(n), kept(x), if n > 0;
        on again(_) {}
    }
}

fn protocol() -> Arc<dyn Protocol> {
    Arc::new(works::protocol())
}

fn deployment(counters: u32, workers: u32) -> Deployment {
    Deployment::local(works::protocol(), &[2, 3])
        .with_partitions("counter", counters)
        .with_partitions("worker", workers)
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime")
}

#[test]
fn everything_reaches_its_partition() {
    let cluster = LocalCluster::start(protocol(), deployment(3, 4)).expect("start");
    runtime().block_on(async {
        let client = works::Client::connect(cluster.deployment()).await.expect("connect");
        let mut at = [0; 3];
        let mut found = [0; 4];
        for payload in 0..60 {
            let (work, drawn_at, back_at) = client.begin(payload).await.expect("an answer");
            assert_eq!(drawn_at, back_at, "an id comes back to the partition that drew it");
            assert_eq!(drawn_at, u64::from(work.route % 3), "and carries its routing value");
            at[drawn_at as usize] += 1;
            let (kept, partition) = client.find(work).await.expect("an answer");
            assert_eq!((kept, partition), (Some(payload), u64::from(work.route % 4)));
            found[partition as usize] += 1;
        }
        assert!(at.iter().all(|n| *n > 5), "requests spread over the partitions: {at:?}");
        assert!(found.iter().all(|n| *n > 3), "and messages do: {found:?}");
        // `routed to all` reaches every partition of every instance, `routed to 2` the third of each.
        assert_eq!(client.many(0).await, Ok((2, 6)));
        // The same with the untyped client.
        let dynamic = anabranch::client::Client::connect(works::protocol(), cluster.deployment()).await;
        let dynamic = dynamic.expect("connect");
        for payload in 0..10 {
            let reply = dynamic.call("begin", &[Value::Int(payload)]).await.expect("an answer");
            let Value::Tuple(items) = reply else { panic!("a tuple") };
            assert_eq!(items[1], items[2]);
        }
    });
    let layout = cluster.deployment().layout();
    assert_eq!(layout.nodes(), 2 + 2 * 3 + 3 * 4);
    let worker = layout.index(NodePosition { role: 2, instance: 0, partition: 0 });
    let mut control = Control::connect(works::protocol(), cluster.deployment(), worker).expect("it runs");
    let rows = control.rows("kept").expect("rows");
    assert_eq!(control.stats().expect("stats").table_rows["kept"], rows.len() as u64);
    let key = &rows[0].columns()[..1];
    assert_eq!(control.find("kept", key).expect("rows"), rows[..1]);
    assert!(control.find("kept", &[key[0].clone(), Value::Int(1000)]).expect("rows").is_empty());
    assert_eq!(
        cluster.deployment().node_name(layout.index(NodePosition { role: 1, instance: 1, partition: 2 })),
        "counter.1.2"
    );
    for exit in cluster.stop() {
        assert!(matches!(exit, Exit::Stopped), "{exit}");
    }
}

#[test]
fn rows_come_in_portions() {
    let protocol = unrouted::protocol();
    let mut node = protocol
        .node(Setup::first(Arc::new(Layout::of(&[1])), NodePosition { role: 0, instance: 0, partition: 0 }));
    node.begin();
    for x in 0..1000u64 {
        let mut args = Vec::new();
        x.encode(&mut args);
        let req = Req { session: 1, number: x };
        node.request(protocol.requests[0].tag, req, &mut Reader::new(&args)).expect("a request");
    }
    let mut out = Outbox::default();
    out.batches.resize_with(1, Default::default);
    node.tick(&TickArgs { now_ms: 0, seed: 1 }, &mut out).expect("a tick");
    let portions = (0..).step_by(300).map(|skip| node.some_rows("kept", skip, 300).expect("a table"));
    let portions: Vec<_> = portions.take_while(|rows| !rows.is_empty()).collect();
    assert_eq!(portions.iter().map(Vec::len).collect::<Vec<_>>(), [300, 300, 300, 100]);
    let mut rows = portions.concat();
    rows.sort_unstable();
    assert_eq!(Some(rows), node.rows("kept"));
    assert_eq!(node.some_rows("nothing", 0, 1), None);
}

#[test]
fn one_partition_is_enough() {
    let cluster = LocalCluster::start(protocol(), deployment(1, 3)).expect("start");
    runtime().block_on(async {
        let client = works::Client::connect(cluster.deployment()).await.expect("connect");
        assert_eq!(client.many(0).await, Ok((2, 2)));
        let (work, ..) = client.begin(7).await.expect("an answer");
        assert_eq!(client.find(work).await.expect("an answer").0, Some(7));
    });
}

#[test]
fn a_partition_restarts_by_itself() {
    let mut cluster = LocalCluster::start(protocol(), deployment(2, 3)).expect("start");
    runtime().block_on(async {
        let client = works::Client::connect(cluster.deployment()).await.expect("connect");
        let layout = cluster.deployment().layout();
        cluster.restart(layout.index(NodePosition { role: 2, instance: 0, partition: 1 })).expect("restart");
        cluster.wait_ready(Duration::from_secs(20)).expect("all meet");
        for payload in 0..10 {
            assert!(client.begin(payload).await.is_ok());
        }
    });
}

#[test]
fn deployment_files_are_checked() {
    let parse = |text: &str| Deployment::parse(Path::new("d.toml"), text, works::protocol());
    let head = "protocol = \"works\"\ndurability = \"off\"\n";
    let fine = format!(
        "{head}[roles.leader]\ninstances = 2\n[roles.counter]\npartitions = 3\n[roles.worker]\ninstances = 1\n"
    );
    let deployment = parse(&fine).expect("a valid file");
    let sizes: Vec<_> = deployment.roles.iter().map(|r| (r.instances, r.partitions)).collect();
    assert_eq!(sizes, [(2, 1), (2, 3), (1, 1)]);
    let without = fine.replace("[roles.counter]\npartitions = 3\n", "");
    assert_eq!(parse(&without).expect("a part may be left out").roles[1].instances, 2);
    for (from, to, message) in [
        (
            "partitions = 3",
            "instances = 3",
            "d.toml:6:13: `counter` is a part of `leader` and has its instances\n  help: set `instances` of `leader`, and here `partitions` if anything",
        ),
        (
            "partitions = 3",
            "partitions = 0",
            "d.toml:6:14: `counter` has zero partitions\n  help: every instance has at least one partition",
        ),
        (
            "instances = 2",
            "instances = 2\npartitions = 2",
            "d.toml:5:14: `leader` is not partitioned: 2 partitions are not possible\n  help: leave `partitions` out",
        ),
        (
            "partitions = 3",
            "partitions = 3\naddresses = [\"127.0.0.1:7001\"]",
            "d.toml:7:13: 1 addresses for 2 instances of `counter` with 3 partitions each\n  help: give one address per partition of each instance, or none for free loopback ports",
        ),
    ] {
        let errors = parse(&fine.replacen(from, to, 1)).expect_err("a wrong file");
        assert_eq!(errors.to_string(), message);
    }
    let wrong = Deployment::local(works::protocol(), &[2, 3]).with_partitions("leader", 2);
    let error = LocalCluster::start(protocol(), wrong).map(drop).expect_err("not partitioned");
    assert!(error.to_string().contains("`leader` is not partitioned"), "{error}");
    let _ = NodeIndex(0);
}

#[test]
fn rows_move_when_the_number_of_partitions_changes() {
    use anabranch::rescale::{RescaleError, rescale};
    let dir = TempDir::new("rescale");
    let before = deployment(2, 2).durable_in(&dir);
    let cluster = LocalCluster::start(protocol(), before.clone()).expect("start");
    let copy = dir.join("copy");
    std::fs::create_dir(&copy).expect("made");
    for file in std::fs::read_dir(dir.join("worker.1.0")).expect("it runs").flatten() {
        // Temporary files may be gone by now.
        let _ = std::fs::copy(file.path(), copy.join(file.file_name()));
    }
    let mut works_done = Vec::new();
    runtime().block_on(async {
        let client = works::Client::connect(cluster.deployment()).await.expect("connect");
        for payload in 0..40 {
            works_done.push((client.begin(payload).await.expect("an answer").0, payload));
        }
    });
    match rescale(works::protocol(), &before, "worker", 3) {
        Err(RescaleError::Open(_, error)) => {
            assert!(error.to_string().contains("uses this data directory"), "{error}")
        }
        other => panic!("nodes run: {other:?}"),
    }
    cluster.stop();
    for (role, n, why) in [
        ("nobody", 3, "there is no role `nobody`"),
        (
            "leader",
            3,
            "`leader` is not partitioned in this protocol\n  help: `anabranch explain` says by which key it can be, and `rewrite` does it",
        ),
        ("worker", 0, "`worker` cannot have zero partitions"),
    ] {
        let error = rescale(works::protocol(), &before, role, n).expect_err("impossible");
        assert_eq!(error.to_string(), why);
    }

    // Changing only the deployment file gives an error that explains the next step.
    let after = deployment(2, 3).durable_in(&dir);
    let error =
        LocalCluster::start(protocol(), after.clone()).map(drop).expect_err("rows would be elsewhere");
    assert!(error.to_string().contains("ran as 3 instances with 2 partitions"), "{error}");
    let (own, volume) = (dir.join("worker.1.0"), dir.join("volume"));
    std::fs::rename(&own, &volume).expect("it has run");
    // Rows are not moved from a data directory that peers know to be incomplete.
    std::fs::rename(&copy, &own).expect("restored");
    std::fs::remove_file(own.join("in-use")).expect("confirmed by mistake");
    for role in ["worker", "counter"] {
        let error = rescale(works::protocol(), &after, role, 3).expect_err("an old copy");
        assert!(
            error.to_string().contains("worker.1.0 is not the node's latest data directory"),
            "{role}: {error}"
        );
    }
    // A data directory on another disk stays there.
    std::fs::remove_dir_all(&own).and_then(|()| std::os::unix::fs::symlink(&volume, &own)).expect("a link");
    let done = rescale(works::protocol(), &after, "worker", 3).expect("rescaled");
    assert!(own.is_symlink() && done.before.join("worker.1.0/node").is_file());
    assert_eq!(done.partitions, (2, 3));
    let rows = &done.rows["kept"];
    assert_eq!(
        (rows.len(), rows.iter().sum::<usize>()),
        (9, 120),
        "40 rows at each of 3 instances: {rows:?}"
    );
    assert!(rows.iter().all(|n| *n > 0) && done.moved > 0);
    assert!(done.before.join("worker.0.1").is_dir(), "what was before is kept");

    let cluster = LocalCluster::start(protocol(), after.clone()).expect("start");
    runtime().block_on(async {
        let client = works::Client::connect(cluster.deployment()).await.expect("connect");
        for (work, payload) in &works_done {
            let (found, at) = client.find(*work).await.expect("an answer");
            assert_eq!((found, at), (Some(*payload), u64::from(work.route % 3)));
        }
        // Nodes have other numbers now: no id is drawn twice all the same.
        for payload in 100..140 {
            let (work, ..) = client.begin(payload).await.expect("an answer");
            assert!(works_done.iter().all(|(old, _)| *old != work));
            works_done.push((work, payload));
        }
    });
    cluster.stop();
    std::fs::create_dir(after.data_dir.join("rescaling")).expect("made");
    match rescale(works::protocol(), &after, "worker", 1) {
        Err(RescaleError::Leftover(path)) => std::fs::remove_dir(path).expect("removed"),
        other => panic!("an interruption was not noticed: {other:?}"),
    }
    let done = rescale(works::protocol(), &after, "worker", 1).expect("rescaled");
    assert!(done.before.with_extension("1").join("worker.0.0").is_dir(), "the first one's folders are kept");
    assert_eq!(done.rows["kept"], [80, 80, 80]);
    let cluster = LocalCluster::start(protocol(), deployment(2, 1).durable_in(&dir)).expect("start");
    runtime().block_on(async {
        let client = works::Client::connect(cluster.deployment()).await.expect("connect");
        for (work, payload) in &works_done {
            assert_eq!(client.find(*work).await.expect("an answer").0, Some(*payload));
        }
    });
    cluster.stop();
}

#[test]
fn new_partitions_have_joined_or_left_with_their_instance() {
    use anabranch::rescale::rescale;
    let dir = TempDir::new("reseat");
    LocalCluster::start(protocol(), deployment(1, 2).durable_in(&dir)).expect("start").stop();
    std::fs::write(dir.join("worker.0.0/superseded"), "").unwrap();
    let mut after = deployment(1, 3).durable_in(&dir);
    after.roles.iter_mut().filter(|role| role.name == "worker").for_each(|role| role.spare = 1);
    let addresses: Vec<_> =
        (0..after.layout().nodes()).map(|node| ([127, 0, 0, 1], 100 + node as u16).into()).collect();
    after.set_addresses(&addresses);
    let at = |name| addresses[after.layout().index(after.find_node(name).expect("a node")).0 as usize];
    let joined = ["worker.2.0", "worker.2.1"].map(|name| format!("{name} 5 0 {}\n", at(name))).concat();
    std::fs::write(dir.join("leader.0.directory"), joined + "worker.0.0 5 2 -\nworker.0.1 5 2 -\n").unwrap();

    let (own, elsewhere) = (dir.join("worker.1.0"), dir.join("elsewhere"));
    std::fs::rename(&own, &elsewhere).unwrap();
    let error = rescale(works::protocol(), &after, "worker", 3).expect_err("one is on another machine");
    assert!(error.to_string().contains("has no data directory of worker.1.0") && !own.exists(), "{error}");
    std::fs::rename(&elsewhere, &own).unwrap();

    rescale(works::protocol(), &after, "worker", 3).expect("rescaled");
    let present: Vec<String> = after.present_nodes().into_iter().map(|node| after.node_name(node)).collect();
    let workers: Vec<&str> = present.iter().filter_map(|name| name.strip_prefix("worker.")).collect();
    assert_eq!(workers, ["1.0", "1.1", "1.2", "2.0", "2.1", "2.2"]);
    assert!(!dir.join("worker.0.1").exists(), "its rows lie by the old number");
}

/// The fencing coordinator's name may change with the partitions, and a node may leave a fencing coordinator only when
/// nothing is left to decide.
#[test]
fn rows_move_only_if_none_can_have_been_fenced() {
    use anabranch::rescale::rescale;
    let dir = TempDir::new("cut");
    let mut cutting = deployment(2, 2).durable_in(&dir);
    cutting.durability = anabranch::deploy::Durability::Speculative;
    cutting.syncs.cut_off = Some(Duration::from_secs(60));
    let start = |deployment: &Deployment| LocalCluster::start(protocol(), deployment.clone()).expect("start");
    let mut cluster = start(&cutting);
    cluster.crash(NodeIndex(cutting.layout().nodes() - 1));
    cluster.stop();
    let error = rescale(works::protocol(), &cutting, "worker", 3).expect_err("one has crashed");
    assert!(error.to_string().contains("the fencing coordinator"), "{error}");
    let cluster = start(&cutting);
    runtime().block_on(async {
        let client = works::Client::connect(cluster.deployment()).await.expect("connect");
        client.begin(1).await.expect("an answer");
    });
    cluster.stop();
    rescale(works::protocol(), &cutting, "worker", 3).expect("rescaled");
    start(&deployment(2, 3).durable_in(&dir)).stop();
}

#[test]
fn tables_without_routing_are_not_guessed_about() {
    use anabranch::rescale::rescale;
    let dir = TempDir::new("unrouted");
    let deployment =
        Deployment::local(unrouted::protocol(), &[1]).with_partitions("store", 2).durable_in(&dir);
    // Empty tables need no routing.
    assert_eq!(rescale(unrouted::protocol(), &deployment, "store", 3).expect("empty").moved, 0);
    let _ = std::fs::remove_dir_all(&dir);
    let protocol: Arc<dyn Protocol> = Arc::new(unrouted::protocol());
    let cluster = LocalCluster::start(protocol, deployment.clone()).expect("start");
    runtime().block_on(async {
        let client = unrouted::Client::connect(cluster.deployment()).await.expect("connect");
        client.put(7).await.expect("an answer");
    });
    cluster.stop();
    let error = rescale(unrouted::protocol(), &deployment, "store", 3).expect_err("whose rows are they?");
    assert!(
        error.to_string().starts_with("`kept` does not say which partition its rows belong to"),
        "{error}"
    );
}

#[test]
fn fingerprints_know_how_a_protocol_is_scaled() {
    let text = works::protocol().text;
    for expected in ["role counter of leader, partitioned;", "to counter routed to all;", "routed by work;"] {
        assert!(
            text.contains(expected),
            "{expected} is part of the text that the fingerprint hashes:\n{text}"
        );
    }
    let infos = works::protocol().role_infos;
    assert_eq!(
        infos.iter().map(|r| (r.whole, r.partitioned)).collect::<Vec<_>>(),
        [(None, false), (Some(0), true), (None, true)]
    );
}

anabranch::protocol! {
    protocol names;
    role site;
    request who() -> (it: site) at site;
    at site {
        reply who(req, me) <~ who(req);
    }
}

#[test]
fn a_client_names_an_instance_and_its_time_limit() {
    let protocol: Arc<dyn Protocol> = Arc::new(names::protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[3]);
    let mut cluster = LocalCluster::start(protocol, deployment).expect("start");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let client = names::Client::connect(cluster.deployment()).await.expect("connect");
        let patient = client.with_timeout(Duration::MAX);
        for instance in [1, 1, 2, 2, 0, 0] {
            assert_eq!(patient.at(instance).who().await.map(|site| site.index()), Ok(instance.into()));
        }
        assert!(
            matches!(patient.at(3).who().await, Err(CallError::NotSent(why)) if why.contains("no instance 3"))
        );
        cluster.crash(NodeIndex(1));
        assert!(
            client.with_timeout(Duration::from_millis(50)).at(1).who().await.is_err(),
            "no other one is asked"
        );
    });
    cluster.stop();
}

/// With one more leader, `counter.0` has the number that `counter.1` had.
#[test]
fn renumbered_nodes_generate_no_duplicate_ids() {
    let drawn = |leaders, instance| {
        let deployment = Deployment::local(works::protocol(), &[leaders, 1]);
        let cluster = LocalCluster::start(protocol(), deployment).expect("start");
        let (id, ..) = runtime().block_on(async {
            let client = works::Client::connect(cluster.deployment()).await.expect("connect");
            client.at(instance).begin(1).await.expect("an answer")
        });
        (id.node, id.serial)
    };
    assert_ne!(drawn(2, 1), drawn(3, 0));
}

/// The worker's last record depends on a record of another node, which it identifies by number.
#[test]
fn nodes_keep_their_numbers_while_a_wal_depends_on_others() {
    use anabranch::core::link::points::Point;
    use anabranch::core::wal::{Catalog, Identity, Log, Note, push_note};
    let dir = TempDir::new("numbers");
    let with = |counters| Deployment {
        durability: anabranch::deploy::Durability::Speculative,
        ..deployment(counters, 2).durable_in(&dir)
    };
    let start = |counters| LocalCluster::start(protocol(), with(counters)).map(drop);
    start(1).expect("start");
    start(2).expect("all have stopped gracefully");

    let (node, catalog) = ("worker.0.0".to_string(), Catalog::of(works::protocol(), 2).encode());
    let disk = anabranch::wal::FsDisk::open(&dir.join(&node)).expect("it has run");
    let identity = Identity { deployment: with(2).name, protocol: "works".into(), node, catalog };
    let (recovered, mut log) = Log::open(disk, &identity, Default::default()).expect("its own");
    let (mut batch, mut record) = (log.batch(), Vec::new());
    push_note(&mut record, &Note::On(Point { node: 7, incarnation: 2, record: 500 }.into()));
    batch.push(recovered.tick + 1, &mut record, log.durable());
    log.commit(&batch).and_then(|_| log.close()).expect("written");

    let rescaled = anabranch::rescale::rescale(works::protocol(), &with(2), "counter", 3);
    for error in [rescaled.expect_err("refused").to_string(), start(3).expect_err("refused").to_string()] {
        assert!(error.contains("depend on changes that other nodes may have lost"), "{error}");
    }
    start(2).expect("as before");
}

/// A version of `works` that cannot read the workers' data directories.
mod unfit {
    anabranch::protocol! {
        protocol works;
        role leader;
        role counter of leader, partitioned;
        role worker, partitioned;
        request keep(work: bool) -> (before: bool) at worker routed by work;
        at worker {
            durable table kept(work: bool => payload: bool) routed by work;
            kept(work, true) <+ keep(_, work);
            reply keep(req, kept[work].is_some()) <~ keep(req, work);
        }
    }
}

/// Fencing may discard the last record, and the record before it identifies a node by number. Once the WAL is settled,
/// a failed start does not bring that risk back.
#[test]
fn nodes_keep_their_numbers_while_a_log_may_be_cut() {
    use anabranch::core::link::points::Point;
    use anabranch::core::wal::{Catalog, Identity, Log, Note, push_note};
    let dir = TempDir::new("cut-numbers");
    let with = |counters| {
        let mut cutting = deployment(counters, 2).durable_in(&dir);
        cutting.durability = anabranch::deploy::Durability::Speculative;
        cutting.syncs.cut_off = Some(Duration::from_secs(60));
        cutting
    };
    let refused =
        |protocol| LocalCluster::start(protocol, with(3)).map(drop).expect_err("refused").to_string();
    for settled in [false, true] {
        let _ = std::fs::remove_dir_all(&dir);
        LocalCluster::start(protocol(), with(2)).expect("start").stop();

        let (node, catalog) = ("worker.0.0".to_string(), Catalog::of(works::protocol(), 2).encode());
        let disk = anabranch::wal::FsDisk::open(&dir.join(&node)).expect("it has run");
        let identity = Identity { deployment: with(2).name, protocol: "works".into(), node, catalog };
        let (recovered, mut log) = Log::open(disk, &identity, Default::default()).expect("its own");
        let (mut batch, mut record) = (log.batch(), Vec::new());
        push_note(&mut record, &Note::On(Point { node: 7, incarnation: 1, record: 1 }.into()));
        batch.push(recovered.tick + 1, &mut record, log.durable());
        batch.push(recovered.tick + 2, &mut Vec::new(), log.durable());
        log.commit(&batch).expect("written");
        if settled {
            log.settle(log.durable()).expect("written");
        }
        log.close().expect("written");

        if settled {
            let error = refused(Arc::new(unfit::works::protocol()));
            assert!(error.contains("`kept`"), "{error}");
            LocalCluster::start(protocol(), with(3)).expect("start").stop();
            assert!(!dir.join("worker.0.0/renumbering").exists());
        } else {
            let error = refused(protocol());
            assert!(error.contains("depend on changes that other nodes may have lost"), "{error}");
        }
    }
}
