//! A process per node: started, watched, restarted, stopped, and never left behind.
//!
//! Without libtest's harness, since this program is also the node process and a supervisor that gets killed.

#[path = "../src/tests/mock.rs"]
#[allow(dead_code)]
mod mock;

use anabranch::StartError;
use anabranch::client::{LoadClient, LoadOptions};
use anabranch::control::Control;
use anabranch::deploy::{Deployment, Durability};
use anabranch::launch::{Cluster, Event, LaunchOptions, Progress, Supervised, child};
use anabranch_core::node::{NodeIndex, Protocol, instance_of};
use anabranch_core::value::Value;
use anabranch_test_support::TempDir;
use libtest_mimic::{Arguments, Trial};
use mock::{ASK, Echo, Keeper, Mock, Relay};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

fn main() {
    match std::env::args().nth(1).as_deref() {
        Some("node") => std::process::exit(child(|name| (name == "mock").then(protocol))),
        Some("fated") => std::process::exit(child(|name| (name == "mock").then(fated))),
        Some("relays") => std::process::exit(child(|name| (name == "mock").then(relays))),
        Some("keeper") => std::process::exit(child(|name| (name == "mock").then(keeper))),
        Some("supervisor") => return supervisor(),
        _ => {}
    }
    let tests: [(&str, fn()); 11] = [
        ("calls_and_stops", calls_and_stops),
        ("a_killed_node_is_noticed_and_restarted", a_killed_node_is_noticed_and_restarted),
        ("nodes_that_share_fate_restart_behind_a_barrier", nodes_that_share_fate_restart_behind_a_barrier),
        ("one_exit_stops_no_other_node", one_exit_stops_no_other_node),
        ("some_nodes_are_started_by_others", some_nodes_are_started_by_others),
        ("a_node_that_cannot_start_is_tried_again", a_node_that_cannot_start_is_tried_again),
        ("others_go_on_without_a_stopped_node", others_go_on_without_a_stopped_node),
        ("nodes_are_seen_over_http", nodes_are_seen_over_http),
        ("nodes_end_with_their_supervisor", nodes_end_with_their_supervisor),
        ("a_port_in_use_is_named", a_port_in_use_is_named),
        ("a_full_disk_stops_the_node_and_loses_nothing", a_full_disk_stops_the_node_and_loses_nothing),
    ];
    let trial = |(name, test): (&str, fn())| {
        Trial::test(name, move || {
            test();
            Ok(())
        })
    };
    let arguments = Arguments { test_threads: Some(1), ..Arguments::from_args() };
    libtest_mimic::run(&arguments, tests.map(trial).into()).exit();
}

fn protocol() -> Arc<dyn Protocol> {
    Mock::new(Echo, &["server", "other"]).shared()
}

fn fated() -> Arc<dyn Protocol> {
    Mock { fate: true, ..Mock::new(Echo, &["server", "other"]) }.shared()
}

/// `front` nodes forward the numbers that they store to a `back` node.
fn relays() -> Arc<dyn Protocol> {
    Mock { by: Some(0), ..Mock::new(Relay::default(), &["front", "back"]) }.shared()
}

fn keeper() -> Arc<dyn Protocol> {
    Mock::new(Keeper::default(), &["server"]).shared()
}

fn launch(instances: &[u32]) -> Cluster {
    let protocol = protocol();
    let deployment = Deployment::local(protocol.as_ref(), instances);
    let options = LaunchOptions::this_program(&["node"]).expect("this program");
    let mut ready = 0;
    let mut count = |progress| ready += u32::from(matches!(progress, Progress::Ready { .. }));
    let cluster = Cluster::launch(protocol, deployment, options, &mut count).expect("launch");
    assert_eq!(ready, instances.iter().sum::<u32>());
    cluster
}

fn ask(cluster: &Cluster) {
    let protocol = protocol();
    let mut client = LoadClient::connect(protocol.as_ref(), cluster.deployment(), LoadOptions::default())
        .expect("connect");
    let mut done = Vec::new();
    for token in 0..10 {
        client.submit(ASK, b"hello", None, token);
    }
    while client.open() > 0 {
        client.poll(Duration::from_secs(10), &mut done).expect("poll");
    }
    assert!(done.iter().all(|c| c.outcome.as_deref() == Ok(&b"hello"[..])), "{done:?}");
}

fn calls_and_stops() {
    let cluster = launch(&[2, 1]);
    ask(&cluster);
    let stats =
        Control::connect(protocol().as_ref(), cluster.deployment(), NodeIndex(1)).and_then(|mut c| c.stats());
    let stats = stats.expect("stats");
    assert_eq!((stats.node.as_str(), stats.pid), ("server.1", cluster.pid(NodeIndex(1)).expect("runs")));
    let pids: Vec<u32> = (0..3).map(|i| cluster.pid(NodeIndex(i)).expect("runs")).collect();
    for ended in cluster.stop(Duration::from_secs(10)) {
        assert!(ended.orderly, "{ended:?}");
    }
    assert!(!pids.iter().any(|&pid| alive(pid)), "nothing is left");
}

fn a_killed_node_is_noticed_and_restarted() {
    let mut cluster = launch(&[2, 1]);
    assert_eq!(cluster.ended(), []);
    let node = NodeIndex(1);
    let pid = cluster.pid(node).expect("runs").to_string();
    assert!(Command::new("kill").args(["-9", &pid]).status().expect("kill").success());
    let ended = wait_for(|| cluster.ended().pop());
    assert_eq!((ended.name.as_str(), ended.how.as_str()), ("server.1", "killed by signal 9"));
    cluster.restart(node).expect("restart");
    cluster.wait_ready(node).expect("ready");
    ask(&cluster);
    cluster.stop(Duration::from_secs(10));
}

fn nodes_that_share_fate_restart_behind_a_barrier() {
    let protocol = fated();
    let deployment = Deployment::local(protocol.as_ref(), &[2, 2]);
    let options = LaunchOptions::this_program(&["fated"]).expect("this program");
    let mut cluster = Cluster::launch(protocol, deployment, options, &mut |_| {}).expect("launch");
    // Parts of one instance: `server.1` and `other.1`.
    let (one, other) = (NodeIndex(1), NodeIndex(3));
    assert_eq!(cluster.fate_of(one), [one, other]);
    let pids = |cluster: &Cluster| -> Vec<u32> {
        (0..4).map(|i| cluster.pid(NodeIndex(i)).expect("runs")).collect()
    };
    let before = pids(&cluster);
    assert!(Command::new("kill").args(["-9", &before[1].to_string()]).status().expect("kill").success());
    let ended = wait_for(|| cluster.ended().pop());
    assert_eq!(ended.node, one);
    assert!(alive(before[3]), "until the supervisor acts, the other part goes on");
    cluster.restart(one).expect("restart");
    assert!(!alive(before[3]), "it was stopped before any part restarted");
    cluster.wait_ready(one).expect("ready");
    let after = pids(&cluster);
    let same: Vec<bool> = before.iter().zip(&after).map(|(a, b)| a == b).collect();
    assert_eq!(same, [true, false, true, false], "the other instance is not touched");
    assert_eq!(cluster.ended(), []);
    ask(&cluster);
    cluster.stop(Duration::from_secs(10));
}

fn supervised(deployment: Deployment) -> Supervised {
    let options = LaunchOptions::this_program(&["node"]).expect("this program");
    Supervised::new(protocol(), deployment, options).expect("the deployment fits")
}

/// Supervises until `until` holds, and returns all events.
fn watch(nodes: &mut Supervised, mut until: impl FnMut(&[Event]) -> bool) -> Vec<Event> {
    let mut events = Vec::new();
    wait_for(|| {
        nodes.watch(Duration::from_millis(20), &mut |event| events.push(event));
        until(&events).then_some(())
    });
    events
}

fn ready(events: &[Event]) -> Vec<&str> {
    let name = |event| match event {
        &Event::Progress(Progress::Ready { ref node }) => Some(node.as_str()),
        _ => None,
    };
    events.iter().filter_map(name).collect()
}

fn one_exit_stops_no_other_node() {
    let mut nodes = supervised(Deployment::local(protocol().as_ref(), &[3, 1]));
    let events = watch(&mut nodes, |events| ready(events).len() == 4);
    let pids: BTreeMap<String, u32> = events
        .iter()
        .filter_map(|event| match event {
            Event::Progress(Progress::Listening { node, pid, .. }) => Some((node.clone(), *pid)),
            _ => None,
        })
        .collect();
    let dead = [pids["server.0"].to_string(), pids["other.0"].to_string()];
    assert!(Command::new("kill").arg("-9").args(&dead).status().expect("kill").success());
    let events = watch(&mut nodes, |events| ready(events).len() == 2);
    let mut back = ready(&events);
    back.sort_unstable();
    assert_eq!(back, ["other.0", "server.0"]);
    assert_eq!(events.iter().filter(|event| matches!(event, Event::Ended(..))).count(), 2, "{events:?}");
    assert!(alive(pids["server.1"]) && alive(pids["server.2"]), "the others went on");
    assert!(nodes.stop(Duration::from_secs(10)).iter().all(|ended| ended.orderly));
}

fn some_nodes_are_started_by_others() {
    let some = |protocol: Arc<dyn Protocol>, deployment: &Deployment, node| {
        let options = LaunchOptions::this_program(&["node"]).expect("this program");
        Supervised::some(protocol, deployment.clone(), options, &[NodeIndex(node)])
    };
    let mut deployment = Deployment::local(protocol().as_ref(), &[1, 1]);
    let error = some(protocol(), &deployment, 0).err().expect("nobody knows where the other one is");
    assert!(error.to_string().contains("all `addresses`"), "{error}");
    // Use a loopback address that no other test listens on.
    let address = |port| SocketAddr::from(([127, 86, 0, 1], port));
    deployment.set_addresses(&[address(7000), address(7001)]);
    some(fated(), &deployment, 0).expect("the rest of a group may run elsewhere");
    let mut supervisors = [0, 1].map(|node| some(protocol(), &deployment, node).expect("both are known"));
    let mut events = Vec::new();
    wait_for(|| {
        for nodes in &mut supervisors {
            nodes.watch(Duration::from_millis(20), &mut |event| events.push(event));
        }
        (ready(&events).len() == 2).then_some(())
    });
}

fn a_node_that_cannot_start_is_tried_again() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("bind");
    let mut deployment = Deployment::local(protocol().as_ref(), &[1, 1]);
    deployment.roles[1].addresses = vec![taken.local_addr().expect("address")];
    let mut nodes = supervised(deployment);
    let events = watch(&mut nodes, |events| events.iter().any(|event| matches!(event, Event::Ended(..))));
    let Some(Event::Ended(ended, Some(_))) = events.last() else { panic!("{events:?}") };
    assert_eq!(ended.name, "other.0");
    assert!(ended.how.contains("stop what listens there"), "{ended:?}");
    drop(taken);
    watch(&mut nodes, |events| ready(events).len() == 2);
}

/// A `front` node is suspended after `back` has received a write that is not durable at `front`. When it resumes, it
/// discards that write.
fn others_go_on_without_a_stopped_node() {
    const BACK: NodeIndex = NodeIndex(2);
    let dir = TempDir::new("stopped");
    let mut deployment = Deployment::local(relays().as_ref(), &[2, 1]).durable_in(&dir);
    deployment.durability = Durability::Speculative;
    deployment.syncs.cut_off = Some(Duration::from_secs(1));
    deployment.syncs.delay = Duration::from_millis(300);
    let options = LaunchOptions::this_program(&["relays"]).expect("this program");
    let mut nodes = Supervised::new(relays(), deployment, options).expect("the deployment fits");
    let events = watch(&mut nodes, |events| ready(events).len() == 3);
    let pid = events.iter().find_map(|event| match event {
        Event::Progress(Progress::Listening { node, pid, .. }) if node == "front.1" => Some(pid.to_string()),
        _ => None,
    });
    let signal = |name: &str| {
        assert!(
            Command::new("kill")
                .args([name, pid.as_ref().expect("it runs")])
                .status()
                .expect("kill")
                .success()
        );
    };
    let deployment = nodes.deployment().clone();
    let options = LoadOptions { timeout: Duration::from_secs(60), ..LoadOptions::default() };
    let mut client = LoadClient::connect(relays().as_ref(), &deployment, options).expect("connect");
    let ask = |client: &mut LoadClient, front: u32, number: u64| {
        let route = (0..).find(|&route| instance_of(route, 2) == front).map(u64::from);
        client.submit(ASK, &number.to_le_bytes(), route, number);
    };
    let mut done = Vec::new();
    let mut answered = |client: &mut LoadClient, number: u64| {
        client.poll(Duration::from_millis(20), &mut done).expect("poll");
        done.iter().any(|done| done.token == number && done.outcome.is_ok())
    };
    let noted = |number: i128| {
        let rows = Control::connect(relays().as_ref(), &deployment, BACK).and_then(|mut c| c.rows("state"));
        rows.expect("rows").contains(&Value::tuple([Value::Int(number)]))
    };
    ask(&mut client, 1, 1);
    wait_for(|| answered(&mut client, 1).then_some(()));
    ask(&mut client, 1, 2);
    wait_for(|| {
        answered(&mut client, 0);
        noted(2).then_some(())
    });
    signal("-STOP");
    ask(&mut client, 0, 3);
    wait_for(|| answered(&mut client, 3).then_some(()));
    signal("-CONT");
    let events = watch(&mut nodes, |events| ready(events).contains(&"front.1"));
    let Some(Event::Ended(ended, _)) = events.iter().find(|event| matches!(event, Event::Ended(..))) else {
        panic!("{events:?}")
    };
    assert!(ended.name == "front.1" && ended.how.contains("silent for too long"), "{ended:?}");
    // Retry, since a request is lost if the client has not yet noticed that its connection is broken.
    let mut next = 3;
    let last = wait_for(|| {
        next += 1;
        ask(&mut client, 1, next);
        while client.open() > 0 {
            answered(&mut client, next);
        }
        answered(&mut client, next).then_some(next)
    });
    assert!(noted(1) && noted(3) && noted(last.into()));
    assert!(nodes.stop(Duration::from_secs(10)).iter().all(|ended| ended.orderly));
}

fn nodes_are_seen_over_http() {
    // Find two consecutive free ports.
    let first = (20_000..).find_map(|port| {
        let free = |port| std::net::TcpListener::bind(("127.0.0.1", port)).ok();
        free(port).zip(free(port + 1)).map(|_| port)
    });
    let address = SocketAddr::from(([127, 0, 0, 1], first.expect("a free port")));
    let mut deployment = Deployment::local(protocol().as_ref(), &[1, 1]);
    deployment.monitor = Some(address);
    let options = LaunchOptions::this_program(&["node"]).expect("this program");
    let cluster = Cluster::launch(protocol(), deployment, options, &mut |_| {}).expect("launch");
    ask(&cluster);
    let get = |port: u16, path: &str| {
        let mut socket = TcpStream::connect((address.ip(), port)).ok()?;
        write!(socket, "GET {path} HTTP/1.1\r\nHost: test\r\n\r\n").ok()?;
        let mut answer = String::new();
        socket.read_to_string(&mut answer).ok().map(|_| answer)
    };
    for port in [address.port(), address.port() + 1] {
        wait_for(|| get(port, "/ready").filter(|answer| answer.starts_with("HTTP/1.1 200")));
        assert!(get(port, "/live").expect("an answer").ends_with("ok\n"));
    }
    wait_for(|| {
        let answer = get(address.port(), "/metrics")?;
        answer.contains("anabranch_requests_in_total{node=\"server.0\"} 10\n").then_some(())
    });
    // Idle connections do not lock out a probe.
    let silent: Vec<_> = (0..40).map(|_| TcpStream::connect(address).expect("connect")).collect();
    assert!(get(address.port(), "/live").expect("an answer").ends_with("ok\n"));
    drop(silent);
    cluster.stop(Duration::from_secs(10));
}

/// Launches a cluster, prints its process ids, and waits to be killed.
fn supervisor() {
    let cluster = launch(&[1, 1]);
    for i in 0..2 {
        println!("{}", cluster.pid(NodeIndex(i)).expect("runs"));
    }
    std::thread::sleep(Duration::from_secs(60));
}

fn nodes_end_with_their_supervisor() {
    let program = std::env::current_exe().expect("this program");
    let mut supervisor =
        Command::new(program).arg("supervisor").stdout(Stdio::piped()).spawn().expect("spawn");
    let lines = BufReader::new(supervisor.stdout.take().expect("piped")).lines();
    let pids: Vec<u32> = lines.take(2).map(|line| line.expect("a line").parse().expect("a pid")).collect();
    assert!(pids.iter().all(|&pid| alive(pid)));
    supervisor.kill().expect("kill");
    supervisor.wait().expect("wait");
    wait_for(|| (!pids.iter().any(|&pid| alive(pid))).then_some(()));
}

fn a_port_in_use_is_named() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("bind");
    let address = taken.local_addr().expect("address");
    let protocol = protocol();
    let mut deployment = Deployment::local(protocol.as_ref(), &[1, 1]);
    deployment.roles[1].addresses = vec![address];
    let options = LaunchOptions::this_program(&["node"]).expect("this program");
    match Cluster::launch(protocol, deployment, options, &mut |_| {}) {
        Err(StartError::Process { node, reason }) => {
            assert_eq!(node, "other.0");
            assert!(
                reason.starts_with(&format!("the port of {address} is in use: stop what listens there")),
                "{reason}"
            );
        }
        other => panic!("{:?}", other.err()),
    }
}

/// A limit on file sizes simulates a full disk.
fn a_full_disk_stops_the_node_and_loses_nothing() {
    let dir = TempDir::new("full");
    let protocol = keeper();
    let deployment = Deployment::local(protocol.as_ref(), &[1]).durable_in(&dir);
    let program = std::env::current_exe().expect("this program");
    let small = "trap '' XFSZ; ulimit -f 8192; exec \"$0\" keeper";
    let args = vec!["-c".into(), small.into(), program.clone().into()];
    let options = LaunchOptions { program: "/bin/sh".into(), args, timeout: Duration::from_secs(30) };
    let mut cluster =
        Cluster::launch(protocol.clone(), deployment.clone(), options, &mut |_| {}).expect("launch");
    let mut client = LoadClient::connect(protocol.as_ref(), cluster.deployment(), LoadOptions::default())
        .expect("connect");
    let (mut done, mut next, mut answered) = (Vec::new(), 0u64, Vec::new());
    let ended = loop {
        while client.open() < 20 {
            client.submit(ASK, &next.to_le_bytes().repeat(512), None, next);
            next += 1;
        }
        client.poll(Duration::from_millis(10), &mut done).expect("poll");
        answered.extend(done.drain(..).filter(|c| c.outcome.is_ok()).map(|c| c.token));
        if let Some(ended) = cluster.ended().pop() {
            break ended;
        }
        assert!(next < 1_000_000, "the disk is never full");
    };
    assert!(!ended.orderly, "{ended:?}");
    assert!(ended.how.contains("no space is left on the disk"), "{ended:?}");
    drop(cluster);
    // Without the limit, the node recovers every acknowledged write.
    let options = LaunchOptions::this_program(&["keeper"]).expect("this program");
    let cluster = Cluster::launch(protocol.clone(), deployment, options, &mut |_| {}).expect("launch");
    let rows = Control::connect(protocol.as_ref(), cluster.deployment(), NodeIndex(0))
        .and_then(|mut c| c.rows("state"));
    let rows = rows.expect("rows");
    assert!(!answered.is_empty());
    for n in answered {
        assert!(rows.contains(&Value::tuple([Value::Int(n.into())])), "{n} was answered and is lost");
    }
    cluster.stop(Duration::from_secs(10));
}

/// Whether a process runs (and is no zombie).
fn alive(pid: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.lines().any(|line| line.starts_with("State:") && !line.contains("Z"))
}

fn wait_for<T>(mut what: impl FnMut() -> Option<T>) -> T {
    let until = Instant::now() + Duration::from_secs(20);
    loop {
        if let Some(found) = what() {
            return found;
        }
        assert!(Instant::now() < until, "waited for too long");
        std::thread::sleep(Duration::from_millis(5));
    }
}
