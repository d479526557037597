//! Nodes that join, leave and move over TCP, and the membership that `data_dir` persists.

use super::mock::*;
use crate::client::Client;
use crate::deploy::{Deployment, directory};
use crate::driver::Exit;
use crate::embed::LocalCluster;
use crate::members::{Change, ChangeError, Survey};
use anabranch_core::node::{NodeIndex, Protocol};
use anabranch_test_support::TempDir;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(10);

/// One `front` node and three `back` nodes, of which the last is spare.
fn spare() -> (Arc<dyn Protocol>, Deployment) {
    let protocol: Arc<dyn Protocol> = Mock::new(Relay::default(), &["front", "back"]).shared();
    let mut deployment = Deployment::local(protocol.as_ref(), &[1, 3]);
    deployment.roles[1].spare = 1;
    (protocol, deployment)
}

fn change(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    node: NodeIndex,
    change: Change,
    timeout: Duration,
) -> Result<Vec<NodeIndex>, ChangeError> {
    Survey::take(protocol, deployment).change(node, change, timeout)
}

fn until(what: &str, mut is: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is() {
        assert!(began.elapsed() < TIMEOUT, "{what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn a_node_joins_and_leaves_a_running_deployment() {
    let (protocol, deployment) = spare();
    let mut cluster = LocalCluster::start(protocol.clone(), deployment).expect("cluster");
    let (front, first, new) = (NodeIndex(0), NodeIndex(1), NodeIndex(3));
    let deployment = cluster.deployment().clone();
    assert!(cluster.ended(new) && !cluster.ended(front));
    let does = |node, what| change(protocol.as_ref(), &deployment, node, what, TIMEOUT);

    let address = deployment.addresses().expect("addresses")[3];
    assert!(matches!(does(first, Change::Add(address)), Err(ChangeError::Impossible(_))), "it is there");
    assert!(matches!(does(new, Change::Move(address)), Err(ChangeError::Impossible(_))), "it is not");
    assert!(does(new, Change::Add(address)).expect("joins").is_empty());
    cluster.restart(new).expect("starts");
    cluster.wait_ready(TIMEOUT).expect("it is let in");
    assert!(does(new, Change::Add(address)).expect("a repeat changes nothing").is_empty());

    // Remove the first `back` node, which all requests pass through.
    assert!(does(first, Change::Remove).expect("leaves").is_empty());
    until("the removed node exits", || cluster.ended(first));
    let exit = cluster.crash(first).expect("it ran");
    assert!(matches!(exit, Exit::Superseded { .. }), "{exit}");

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        // This client's deployment file is stale, so it learns the membership from the nodes.
        let client = Client::connect(protocol.as_ref(), &deployment).await.expect("connects");
        let client = client.with_timeout(Duration::from_millis(200));
        let number = 1u64.to_le_bytes().to_vec();
        assert!(client.call_raw(ASK, number.clone().into(), None).await.is_err(), "nobody answers");
        let late = does(first, Change::Add(deployment.addresses().expect("addresses")[1])).expect("joins");
        assert!(late.is_empty());
        cluster.restart(first).expect("starts");
        cluster.wait_ready(TIMEOUT).expect("it is let in");
        let client = client.with_timeout(TIMEOUT);
        assert!(client.call_raw(ASK, number.into(), None).await.is_ok());
    });
}

/// After a restart, nodes use their peers' last known addresses, not those in the deployment file.
#[test]
fn data_dir_persists_moves() {
    let (_, mut deployment) = spare();
    let dir = TempDir::new("members");
    std::fs::create_dir_all(&dir).expect("folder");
    let free = TcpListener::bind("127.0.0.1:0").expect("bind").local_addr().expect("address");
    let mut known = deployment.directory().expect("only the file");
    assert!(known.is_absent(3) && known.changes().is_empty());
    known.set(2, Some(free), 1, 0);

    deployment = deployment.durable_in(&dir);
    let position = deployment.find_node("back.0").expect("a seat");
    deployment
        .directory_file(position, deployment.node_names().into())
        .expect("it is durable")
        .keep(&known)
        .expect("kept");
    let found = deployment.directory().expect("readable");
    assert_eq!(found, known);
    let mut addresses = vec![SocketAddr::from(([127, 0, 0, 1], 1)); 4];
    directory::move_to(&found, &mut addresses);
    assert!(addresses[2] == free && addresses[1].port() == 1);

    // Adding a member slot before the node changes its number, but not its identity.
    let mut larger = deployment.clone();
    larger.roles[0].instances = 2;
    assert_eq!(larger.directory().expect("readable").address(3), Some(free));

    // Another node's damaged file neither stops nor misleads a reader.
    let whole = std::fs::read_to_string(dir.join("back.0.directory")).expect("kept");
    let flipped = whole.replace("back.1", "back.0");
    assert_ne!(flipped, whole);
    for damaged in [&b"back.1 elsewhere\n"[..], b"\xff", flipped.as_bytes()] {
        std::fs::write(dir.join("back.1.directory"), damaged).expect("written");
        assert_eq!(deployment.directory().expect("the others are whole"), known);
    }
}

#[test]
fn no_node_moves_within_reach_of_others_unencrypted() {
    let (protocol, deployment) = spare();
    let cluster = LocalCluster::start(protocol.clone(), deployment).expect("cluster");
    let deployment = cluster.deployment().clone();
    let outside = Change::Move(SocketAddr::from(([192, 0, 2, 1], 7000)));
    let error = change(protocol.as_ref(), &deployment, NodeIndex(1), outside, TIMEOUT).expect_err("refused");
    assert!(error.to_string().contains("nothing is encrypted"), "{error}");
}

/// Otherwise no response would be released, and no node could drop `cut_off` afterwards.
#[test]
fn no_node_begins_to_follow_an_fencing_coordinator_that_has_left() {
    let dir = anabranch_test_support::TempDir::new("no-arbiter");
    let protocol: Arc<dyn Protocol> = Mock::new(Relay::default(), &["front", "back"]).shared();
    let deployment = Deployment::local(protocol.as_ref(), &[2, 1]).durable_in(dir.path());
    let cluster = LocalCluster::start(protocol.clone(), deployment.clone()).expect("cluster");
    change(protocol.as_ref(), cluster.deployment(), NodeIndex(0), Change::Remove, TIMEOUT).expect("leaves");
    until("a file says so", || deployment.directory().is_ok_and(|known| known.is_absent(0)));
    drop(cluster);
    let mut cutting = deployment.clone();
    cutting.durability = crate::deploy::Durability::Speculative;
    cutting.syncs.cut_off = Some(Duration::from_secs(600));
    let position = deployment.find_node("front.1").expect("a node");
    let open = |deployment: &Deployment| {
        let names = deployment.node_names().into();
        crate::data_dir::Store::open(protocol.as_ref(), deployment, position, names, || {}, |_| Ok(None))
            .map(drop)
    };
    let error = open(&cutting).expect_err("refused");
    assert!(error.to_string().contains("front.0, the fencing coordinator, which has left"), "{error}");
    open(&deployment).expect("the way back is open");
}

/// Without the fencing coordinator, the leaving node's last changes cannot commit.
#[test]
fn a_pending_removal_is_not_reported_as_done() {
    let dir = anabranch_test_support::TempDir::new("pending");
    let protocol: Arc<dyn Protocol> = Mock::new(Relay::default(), &["front", "back"]).shared();
    let mut deployment = Deployment::local(protocol.as_ref(), &[3, 1]).durable_in(dir.path());
    deployment.durability = crate::deploy::Durability::Speculative;
    deployment.syncs.cut_off = Some(Duration::from_secs(600));
    let mut cluster = LocalCluster::start(protocol.clone(), deployment).expect("cluster");
    let deployment = cluster.deployment().clone();
    cluster.crash(NodeIndex(0));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    let mut leaves =
        crate::control::Control::connect(protocol.as_ref(), &deployment, NodeIndex(1)).expect("it runs");
    let client = runtime.block_on(Client::connect(protocol.as_ref(), &deployment)).expect("connects");
    let client = client.with_timeout(Duration::from_millis(50));
    until("it has noted something", || {
        assert!(runtime.block_on(client.call_raw(ASK, 1u64.to_le_bytes().to_vec().into(), None)).is_err());
        !leaves.rows("state").expect("a table").is_empty()
    });
    let removed =
        change(protocol.as_ref(), &deployment, NodeIndex(1), Change::Remove, Duration::from_millis(100));
    assert!(matches!(removed, Err(ChangeError::Pending)), "{removed:?}");
}

#[test]
fn a_node_moves_when_it_is_down_and_does_not_come_back_where_it_was() {
    let protocol: Arc<dyn Protocol> = Mock::new(Relay::default(), &["front", "back"]).shared();
    let deployment = Deployment::local(protocol.as_ref(), &[1, 3]);
    let mut cluster = LocalCluster::start(protocol.clone(), deployment).expect("cluster");
    let deployment = cluster.deployment().clone();
    let (node, elsewhere) = (NodeIndex(1), SocketAddr::from(([127, 0, 0, 1], 1)));
    let moves = || change(protocol.as_ref(), &deployment, node, Change::Move(elsewhere), TIMEOUT);
    let error = moves().expect_err("refused");
    assert!(error.to_string().contains("back.0 is still running"), "{error}");
    cluster.crash(node);
    until("the others have noticed", || moves().is_ok());
    // No local file records the move, so the survey learns it from the nodes.
    let survey = Survey::take(protocol.as_ref(), &deployment);
    assert_eq!(survey.deployment().addresses().expect("addresses")[1], elsewhere);

    cluster.restart(node).expect("starts");
    let mut front =
        crate::control::Control::connect(protocol.as_ref(), &deployment, NodeIndex(0)).expect("it runs");
    until("it is refused", || {
        front.stats().expect("it runs").counters.refused_reason.contains("another address")
    });
}

#[test]
fn a_move_that_a_majority_would_not_know_of_is_not_safe() {
    let protocol: Arc<dyn Protocol> = Mock::new(Relay::default(), &["front", "back"]).shared();
    let deployment = Deployment::local(protocol.as_ref(), &[1, 3]);
    let mut cluster = LocalCluster::start(protocol.clone(), deployment).expect("cluster");
    for (down, safe) in [(1, true), (2, false)] {
        cluster.crash(NodeIndex(down));
        assert_eq!(
            Survey::take(protocol.as_ref(), cluster.deployment()).check_move_is_fenced(NodeIndex(1)).is_ok(),
            safe
        );
    }
}

/// Each removal has seen the other node as a member.
#[test]
fn of_two_removals_at_once_one_node_stays() {
    let (protocol, deployment) = spare();
    let cluster = LocalCluster::start(protocol.clone(), deployment).expect("cluster");
    let [one, other] = [(); 2].map(|()| Survey::take(protocol.as_ref(), cluster.deployment()));
    let mut front = crate::control::Control::connect(protocol.as_ref(), cluster.deployment(), NodeIndex(0))
        .expect("it runs");
    one.change(NodeIndex(1), Change::Remove, TIMEOUT).expect("leaves");
    assert!(front.set_member_slot(NodeIndex(2), None, Some(NodeIndex(1))).is_err());
    assert!(other.change(NodeIndex(2), Change::Remove, TIMEOUT).is_err());
    assert!(!front.directory().expect("it runs").is_absent(2));
}
