//! Tests of how one client spreads requests over the instances of a role.

use crate::cluster::TestCluster;
use crate::cluster::mock::{ASK, Echo, Mock};
use std::time::Duration;

/// Three nodes, and a client that knows their usual response time.
fn cluster(is_spread: bool) -> TestCluster {
    let protocol = Mock { resend: true, is_spread, ..Mock::new(Echo, &["front"]) };
    let mut cluster = TestCluster::new(protocol.shared(), &[3]);
    (0..3).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    cluster.client(7);
    cluster.pass(50);
    load(&mut cluster, 8, 20);
    cluster
}

/// Tops the requests in flight up to `open`, every 10 ms. Returns how many requests each node has received meanwhile.
fn load(cluster: &mut TestCluster, open: usize, waves: u32) -> [u64; 3] {
    let before = [0, 1, 2].map(|node| cluster.host(node).counted().requests_in);
    for _ in 0..waves {
        let (client, now) = (&mut cluster.clients[0], cluster.now);
        for _ in client.open()..open {
            client.submit(ASK, b"?", None, 0, Duration::from_secs(60), now);
        }
        cluster.pass(10);
        assert!(cluster.clients[0].done.drain(..).all(|done| done.outcome.is_ok()));
    }
    [0, 1, 2].map(|node| cluster.host(node).counted().requests_in - before[node as usize])
}

#[test]
fn a_busy_client_spreads_requests_in_long_runs() {
    let mut cluster = cluster(true);
    let frames = cluster.host(1).counted().frames_in;
    let received = load(&mut cluster, 600, 10);
    assert!(received.iter().all(|&count| count > 1200), "{received:?}");
    let frames = cluster.host(1).counted().frames_in - frames;
    assert!(received[1] / frames > 100, "{received:?} in {frames} frames");
}

#[test]
fn a_client_keeps_its_instance_under_light_load_or_if_a_request_needs_a_leader() {
    assert_eq!(load(&mut cluster(true), 100, 10), [1000, 0, 0]);
    assert_eq!(load(&mut cluster(false), 600, 3), [1800, 0, 0]);
}

#[test]
fn an_instance_that_was_slow_is_avoided_for_a_while() {
    let mut cluster = cluster(true);
    cluster.still.push(1);
    load(&mut cluster, 300, 5);
    cluster.still.clear();
    load(&mut cluster, 300, 5);
    let received = load(&mut cluster, 300, 10);
    assert!(received.map(|count| count > 0) == [true, false, true], "{received:?}");
    cluster.pass(2000);
    assert!(load(&mut cluster, 300, 10)[1] > 0);
}

#[test]
fn an_instance_that_sends_only_heartbeats_is_avoided() {
    let mut cluster = cluster(true);
    // Its responses wait for a hung disk.
    let environment = &mut cluster.host(1).outside;
    (environment.contested, environment.log) = (true, Some(Vec::new()));
    load(&mut cluster, 300, 80);
    let received = load(&mut cluster, 300, 10);
    assert!(received[1] == 0 && received[0] + received[2] == 3000, "{received:?}");
}
