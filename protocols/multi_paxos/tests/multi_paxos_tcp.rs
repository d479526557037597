//! MultiPaxos over TCP, with nodes in this process: command order, leader failover, replica catch-up and log
//! truncation.

use crate::counter;

use anabranch::client::CallError;
use anabranch::control::Control;
use anabranch::core::data::Address;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch::members::{Change, Survey};
use anabranch_multi_paxos::kv::{Command, Outcome};
use anabranch_multi_paxos::multi_paxos::{self, Client};
use counter::{check_counter, directory, get, increments, number, runtime, stop};
use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const PROPOSERS: u32 = 2;
const REPLICA_0: u32 = PROPOSERS + 3;

fn protocol() -> Arc<dyn Protocol> {
    Arc::new(multi_paxos::protocol())
}

/// Waits until the proposers' rows of `view`, as text, satisfy `condition`.
fn until(cluster: &LocalCluster, view: &str, condition: impl Fn(&str) -> bool) {
    let rows = |node| {
        let control = Control::connect(multi_paxos::protocol(), cluster.deployment(), NodeIndex(node));
        format!("{:?}", control.and_then(|mut control| control.rows(view)))
    };
    let all = || (0..PROPOSERS).map(rows).collect::<String>();
    let satisfied = (0..3000).any(|_| {
        std::thread::sleep(Duration::from_millis(20));
        condition(&all())
    });
    assert!(satisfied, "{view} stays: {}", all());
}

/// Waits until some proposer's `view` contains `words`.
fn wait_for_text(cluster: &LocalCluster, view: &str, words: &str) {
    until(cluster, view, |text| text.contains(words));
}

#[test]
fn compare_and_set_loses_no_increment() {
    let protocol = protocol();
    let deployment = Deployment::local(protocol.as_ref(), &[PROPOSERS, 3, 3]);
    let cluster = LocalCluster::start(protocol, deployment).expect("start");
    runtime().block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        increments(&client, "n", 8, 10).await;
        check_counter(&client, 80).await;
    });
    stop(cluster);
}

/// The other requests need the leader.
#[test]
fn clients_spread_only_reads() {
    let protocol = multi_paxos::protocol().descriptor();
    let spread = protocol.requests.iter().filter(|request| protocol.spread_requests.contains(&request.tag));
    assert_eq!(Vec::from_iter(spread.map(|request| request.name)), ["read"]);
}

/// Each of two clients reaches only one proposer, and one of those proposers is a follower.
#[test]
fn a_follower_forwards_commands_if_the_client_cannot_reach_the_leader() {
    let protocol = protocol();
    let deployment = Deployment::local(protocol.as_ref(), &[PROPOSERS, 3, 3]);
    let cluster = LocalCluster::start(protocol, deployment).expect("start");
    runtime().block_on(async {
        for unreached in 0..PROPOSERS as usize {
            let mut seen = cluster.deployment().clone();
            let mut addresses = seen.addresses().expect("they listen");
            addresses[unreached].set_port(1);
            seen.set_addresses(&addresses);
            increments(&Client::connect(&seen).await.expect("connect"), "n", 2, 3).await;
        }
        check_counter(&Client::connect(cluster.deployment()).await.expect("connect"), 12).await;
    });
    stop(cluster);
}

/// One replica has run with a deployment file that has a single voting acceptor.
#[test]
fn replicas_that_began_with_other_members_raise_an_alarm() {
    let (protocol, data) = (protocol(), directory("discord"));
    let usual = Deployment::local(protocol.as_ref(), &[PROPOSERS, 3, 3]).durable_in(&data);
    let other = usual.clone().with_param("acceptors", Value::Int(1));
    let rows = |cluster: &LocalCluster, node, table| {
        let control = Control::connect(protocol.as_ref(), cluster.deployment(), NodeIndex(node));
        control.and_then(|mut control| control.rows(table)).expect("it runs")
    };
    let cluster = LocalCluster::start(protocol.clone(), other).expect("start");
    while rows(&cluster, REPLICA_0, "latest") != rows(&cluster, REPLICA_0, "members") {
        std::thread::sleep(Duration::from_millis(20));
    }
    stop(cluster);
    std::fs::remove_file(data.join("nodes")).expect("they have run");
    for node in ["proposer.0", "proposer.1", "replica.1", "replica.2"] {
        std::fs::remove_dir_all(data.join(node)).expect("it has run");
    }
    // Make the remaining nodes forget the peers that now start with empty state.
    for node in ["acceptor.0", "acceptor.1", "acceptor.2", "replica.0"] {
        let _ = std::fs::remove_file(data.join(node).join("met"));
    }
    anabranch::found(protocol.as_ref(), &usual, &usual.present_nodes()).expect("by mistake");
    let cluster = LocalCluster::start(protocol.clone(), usual).expect("start");
    wait_for_text(&cluster, "alarm", "started with different initial members");
    drop(cluster);
    std::fs::remove_dir_all(data).expect("removed");
}

/// The alarm is raised although there is a leader, and commands are chosen.
#[test]
fn stalled_replicas_raise_an_alarm_until_they_resume() {
    let (protocol, data) = (protocol(), directory("stalled"));
    let deployment = Deployment::local(protocol.as_ref(), &[PROPOSERS, 3, 3]).durable_in(&data);
    let mut cluster = LocalCluster::start(protocol, deployment).expect("start");
    let away = [REPLICA_0 + 1, REPLICA_0 + 2].map(NodeIndex);
    runtime().block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        client.submit(Command::Put("k".into(), number(1))).await.expect("written");
        away.into_iter().for_each(|node| _ = cluster.crash(node));
        client.submit(Command::Put("k".into(), number(2))).await.expect("the last replica answers");
    });
    wait_for_text(&cluster, "alarm", "clients wait");
    away.into_iter().for_each(|node| cluster.restart(node).expect("starts"));
    until(&cluster, "alarm", |text| !text.contains("clients wait"));
    stop(cluster);
    std::fs::remove_dir_all(data).expect("removed");
}

#[test]
fn reads_see_what_was_acknowledged_before() {
    let protocol = protocol();
    let deployment = Deployment::local(protocol.as_ref(), &[PROPOSERS, 3, 3]);
    let mut cluster = LocalCluster::start(protocol, deployment).expect("start");
    runtime().block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        for n in 0..40 {
            if n == 20 {
                cluster.crash(NodeIndex(REPLICA_0)); // the replica that has served the reads so far
            }
            client.submit(Command::Put("k".into(), number(n))).await.expect("written");
            let read = client.read(Command::Get("k".into())).await.expect("answered");
            assert_eq!(read, Outcome::Value(Some(number(n))));
        }
        let refused = client.read(Command::Delete("k".into())).await;
        assert!(matches!(refused, Err(CallError::Refused(_))), "{refused:?}");
    });
    stop(cluster);
}

#[test]
fn a_dead_leader_is_replaced_and_nothing_acknowledged_is_lost() {
    let directory = directory("leader");
    let protocol = protocol();
    let deployment = Deployment::local(protocol.as_ref(), &[PROPOSERS, 3, 3]).durable_in(&directory);
    let mut cluster = LocalCluster::start(protocol, deployment).expect("start");
    runtime().block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        increments(&client, "n", 2, 5).await;
        check_counter(&client, 10).await;
        // Crash each proposer in turn, so that the leader crashes at least once.
        for proposer in 0..PROPOSERS {
            cluster.crash(NodeIndex(proposer));
            cluster.crash(NodeIndex(PROPOSERS)); // and an acceptor, which leaves a majority
            increments(&client, "n", 2, 5).await;
            cluster.restart(NodeIndex(proposer)).expect("restart");
            cluster.restart(NodeIndex(PROPOSERS)).expect("restart");
        }
        check_counter(&client, 30).await;
    });
    stop(cluster);
    let _ = std::fs::remove_dir_all(&directory);
}

#[test]
fn a_restarted_replica_catches_up_by_slots_or_by_snapshot() {
    let directory = directory("replica");
    let protocol = protocol();
    // Replicas keep only four slots, so one that missed more needs a snapshot, in several chunks.
    let deployment = Deployment::local(protocol.as_ref(), &[PROPOSERS, 3, 3])
        .with_param("keep", Value::Int(4))
        .with_param("piece_bytes", Value::Int(10))
        .durable_in(&directory);
    let mut cluster = LocalCluster::start(protocol, deployment).expect("start");
    runtime().block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        increments(&client, "n", 1, 3).await;
        cluster.crash(NodeIndex(REPLICA_0 + 2));
        // Some slots are the dead replica's turn. Those commands are retried, and a live replica responds.
        for n in 0..8 {
            let before = (n > 0).then(|| number(7));
            let answer = client.submit(Command::Put("m".into(), number(7))).await;
            assert_eq!(answer, Ok(Outcome::Value(before)), "executed once, however often it is chosen");
        }
        cluster.restart(NodeIndex(REPLICA_0 + 2)).expect("restart");
        increments(&client, "n", 1, 3).await;
        check_counter(&client, 6).await;
        assert_eq!(get(&client, "m").await, Some(7));
        // Crash another replica. The one that was behind is now needed for a majority, and responds for its slots.
        cluster.crash(NodeIndex(REPLICA_0));
        assert_eq!(get(&client, "m").await, Some(7));
    });
    cluster.stop();
    let _ = std::fs::remove_dir_all(&directory);
}

/// A client whose timeout exceeds the leader's timeout for a membership change.
async fn patient(cluster: &LocalCluster) -> Client {
    let client = Client::connect(cluster.deployment()).await.expect("connect");
    client.with_timeout(Duration::from_secs(60))
}

/// With one acceptor down, adding a fourth that is not running would leave two live ones of four.
#[test]
fn a_dead_node_cannot_join_if_that_leaves_no_live_majority() {
    let protocol = protocol();
    let mut deployment =
        Deployment::local(protocol.as_ref(), &[PROPOSERS, 4, 3]).with_param("acceptors", Value::Int(3));
    deployment.roles[1].spare = 1;
    let mut cluster = LocalCluster::start(protocol, deployment).expect("start");
    runtime().block_on(async {
        let client = patient(&cluster).await;
        increments(&client, "n", 1, 2).await;
        cluster.crash(NodeIndex(PROPOSERS));
        let count = |member_slot, count| {
            client.membership(vec![multi_paxos::acceptor::from_index(member_slot)], Vec::new(), count)
        };
        let refused = count(3, true).await;
        assert!(matches!(refused, Err(CallError::Refused(_))), "{refused:?}");
        increments(&client, "n", 1, 2).await;
        wait_for_text(&cluster, "warning", "acceptor.0 is a voting member, but does not vote");
        // Follow the refusal's advice: remove the dead acceptor first.
        assert_eq!(count(0, false).await.expect("two are a majority of two").0.len(), 2);
        wait_for_text(&cluster, "warning", "only two");
        let refused = count(1, false).await;
        assert!(
            matches!(&refused, Err(CallError::Refused(why)) if why.contains("must count")),
            "{refused:?}"
        );
        check_counter(&client, 4).await;
    });
}

/// The leader has heard from the dead replica very recently. A change that left only it and one other replica could be
/// neither completed nor reverted.
#[test]
fn no_replica_leaves_just_after_another_has_died() {
    let protocol = protocol();
    let deployment = Deployment::local(protocol.as_ref(), &[PROPOSERS, 3, 3]);
    let mut cluster = LocalCluster::start(protocol, deployment).expect("start");
    runtime().block_on(async {
        let client = patient(&cluster).await;
        increments(&client, "n", 1, 2).await;
        cluster.crash(NodeIndex(REPLICA_0));
        // After these commands, the dead replica's last messages have arrived.
        increments(&client, "n", 1, 2).await;
        let remove = |member_slot| {
            client.membership(Vec::new(), vec![multi_paxos::replica::from_index(member_slot)], false)
        };
        let refused = remove(1).await;
        assert!(matches!(refused, Err(CallError::Refused(_))), "{refused:?}");
        assert_eq!(remove(0).await.expect("the others are there").1.len(), 2);
    });
}

/// While clients write, three acceptors and replicas grow to six, and shrink to the three new ones. The removed nodes
/// then crash for good.
#[test]
fn members_change_while_clients_write() {
    let (protocol, patience) = (protocol(), Duration::from_secs(20));
    let mut deployment = Deployment::local(protocol.as_ref(), &[PROPOSERS, 6, 6])
        .with_param("acceptors", Value::Int(3))
        .with_param("replicas", Value::Int(3));
    (1..3).for_each(|role| deployment.roles[role].spare = 3);
    let mut cluster = LocalCluster::start(protocol.clone(), deployment).expect("start");
    let deployment = cluster.deployment().clone();
    let addresses = deployment.addresses().expect("known since the start");
    for (node, address) in addresses.iter().enumerate() {
        let node = NodeIndex(node as u32);
        if deployment.is_spare(node) {
            Survey::take(protocol.as_ref(), &deployment)
                .change(node, Change::Add(*address), patience)
                .expect("joins");
            cluster.restart(node).expect("starts");
        }
    }
    cluster.wait_ready(patience).expect("all are there");

    runtime().block_on(async {
        let client = Client::connect(&deployment).await.expect("connect");
        wait_for_text(&cluster, "warning", "replica.4 runs, but is not a voting member");
        let both = |member_slots: Range<u32>| -> (Vec<_>, Vec<_>) {
            let acceptors = member_slots.clone().map(multi_paxos::acceptor::from_index).collect();
            (acceptors, member_slots.map(multi_paxos::replica::from_index).collect())
        };
        let count = async |member_slots: Range<u32>, count: bool, then: Range<u32>| {
            let (acceptors, replicas) = both(member_slots);
            assert_eq!(client.membership(acceptors, replicas, count).await.expect("granted"), both(then));
        };
        let (changed, mut written) = (Cell::new(false), 0);
        let changes = async {
            count(0..6, true, 0..6).await;
            count(0..3, false, 3..6).await;
            changed.set(true);
        };
        let writes = async {
            while !changed.get() {
                increments(&client, "n", 4, 5).await;
                written += 20;
            }
        };
        tokio::join!(changes, writes);
        for member_slot in 0..3 {
            cluster.crash(NodeIndex(PROPOSERS + member_slot));
            cluster.crash(NodeIndex(PROPOSERS + 6 + member_slot));
        }
        increments(&client, "n", 4, 5).await;
        check_counter(&client, written + 20).await;
        let unknown = client.membership(vec![multi_paxos::acceptor::from_index(6)], Vec::new(), true).await;
        assert!(matches!(unknown, Err(CallError::Refused(_))), "{unknown:?}");
    });
    cluster.stop();
}

/// No leader makes progress then, and each steps down for the next.
#[test]
fn without_a_majority_of_replicas_a_membership_change_is_refused() {
    let protocol = protocol();
    let deployment = Deployment::local(protocol.as_ref(), &[PROPOSERS, 3, 3]);
    let mut cluster = LocalCluster::start(protocol, deployment).expect("start");
    runtime().block_on(async {
        let client = patient(&cluster).await;
        increments(&client, "n", 1, 2).await;
        (0..3).for_each(|replica| _ = cluster.crash(NodeIndex(REPLICA_0 + replica)));
        let refused = client.membership(Vec::new(), vec![multi_paxos::replica::from_index(0)], false).await;
        assert!(matches!(refused, Err(CallError::Refused(_))), "{refused:?}");
    });
}

/// Without a leader, the first commands wait at the proposer. Clients must retry the others.
#[test]
fn the_queue_of_commands_without_a_leader_is_bounded() {
    let protocol = protocol();
    let deployment =
        Deployment::local(protocol.as_ref(), &[1, 3, 3]).with_param("keep_bytes", Value::Int(10));
    let mut cluster =
        LocalCluster::start(protocol.clone(), deployment.durable_in(&directory("waits"))).expect("start");
    (0..4).for_each(|node| _ = cluster.crash(NodeIndex(node)));
    cluster.restart(NodeIndex(0)).expect("starts");
    runtime().block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        let impatient = client.with_timeout(Duration::from_millis(50));
        for n in 0..10 {
            assert!(impatient.submit(Command::Put("k".into(), number(n))).await.is_err());
        }
        let waiting = Control::connect(protocol.as_ref(), cluster.deployment(), NodeIndex(0))
            .and_then(|mut control| control.rows("waiting"));
        assert!(waiting.expect("it runs").len() < 10);
        (1..4).for_each(|node| cluster.restart(NodeIndex(node)).expect("starts"));
        increments(&client, "n", 4, 5).await;
        check_counter(&client, 20).await;
    });
}

#[test]
fn a_leader_that_gets_no_commands_is_replaced() {
    anabranch::transcript::check(multi_paxos::protocol(), "tests/deaf_leader.transcript");
}

#[test]
fn a_leader_behind_a_slow_link_steps_down() {
    anabranch::transcript::check(multi_paxos::protocol(), "tests/slow_leader.transcript");
}

#[test]
fn one_replica_takes_a_snapshot_at_a_time() {
    anabranch::transcript::check(multi_paxos::protocol(), "tests/one_image.transcript");
}

#[test]
fn leaders_that_are_deposed_while_they_live_get_more_time() {
    anabranch::transcript::check(multi_paxos::protocol(), "tests/deposed.transcript");
}

#[test]
fn peers_respond_for_a_late_replica_from_the_session_record() {
    anabranch::transcript::check(multi_paxos::protocol(), "tests/late_replica.transcript");
}

#[test]
fn a_change_that_only_dead_nodes_have_executed_stops_no_election() {
    anabranch::transcript::check(multi_paxos::protocol(), "tests/unseen_change.transcript");
}
