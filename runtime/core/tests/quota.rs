//! Tests of the bound on a tick's time, and of clients whose requests wait in the resulting queue.

use crate::cluster::mock::{ASK, Behaviour, Cx, Mock};
use crate::cluster::{TestCluster, WORKED};
use anabranch_core::id::Req;
use std::time::Duration;

/// Works for this many nanoseconds on each request, and responds.
#[derive(Clone)]
struct Works(u64);

impl Behaviour for Works {
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, args: &[u8]) {
        WORKED.set(WORKED.get() + Duration::from_nanos(self.0));
        cx.reply(req, args);
    }
}

fn submit(cluster: &mut TestCluster, client: usize, count: u64) {
    let now = cluster.now;
    for token in 0..count {
        cluster.clients[client].submit(ASK, &token.to_le_bytes(), None, token, Duration::from_secs(60), now);
    }
}

/// A node that has learnt the cost of its requests, with two clients.
fn warm(protocol: Mock<Works>) -> TestCluster {
    let mut cluster = TestCluster::new(protocol.shared(), &[1]);
    cluster.tapped = Some(Vec::new());
    cluster.start(0, 1, 100);
    [7, 8].into_iter().for_each(|session| _ = cluster.client(session));
    cluster.pass(50);
    for _ in 0..3 {
        submit(&mut cluster, 0, 64);
        cluster.pass(50);
    }
    assert_eq!(std::mem::take(&mut cluster.clients[0].done).len(), 3 * 64);
    cluster
}

/// The requests that each of the next rounds takes.
fn batches(cluster: &mut TestCluster, rounds: usize) -> Vec<u64> {
    let batch = |_| {
        let before = cluster.host(0).counted().requests_in;
        cluster.turn();
        cluster.host(0).counted().requests_in - before
    };
    (0..rounds).map(batch).collect()
}

#[test]
fn expensive_requests_are_split_within_their_frame_and_cheap_ones_are_not() {
    let of = |nanoseconds, count| {
        let mut cluster = warm(Mock::new(Works(nanoseconds), &["front"]));
        submit(&mut cluster, 0, count);
        batches(&mut cluster, 4)
    };
    assert_eq!(of(12_500, 64), [20, 20, 20, 4]);
    assert_eq!(of(200, 1024), [1024, 0, 0, 0]);
}

#[test]
fn a_frame_that_is_sent_again_continues_where_it_stopped() {
    let mut cluster = warm(Mock::new(Works(25_000), &["front"]));
    let before = cluster.host(0).counted().requests_in;
    submit(&mut cluster, 0, 100);
    cluster.pass(3);
    assert_eq!(cluster.host(0).counted().requests_in - before, 30);
    // The client finds the connection closed, and the rest of the frame is lost with it.
    let (_, halves) = cluster.tapped.as_ref().unwrap()[0].clone();
    halves.borrow_mut()[0].closed = true;
    let connections = cluster.tapped.as_ref().unwrap().len();
    cluster.host(0).pause_requests(true);
    cluster.pass(100);
    assert!(cluster.tapped.as_ref().unwrap().len() > connections);
    cluster.host(0).pause_requests(false);
    cluster.pass(100);
    assert_eq!(cluster.host(0).counted().requests_in - before, 100);
    let responses = cluster.clients[0].done.iter().map(|done| done.outcome.as_deref().unwrap().to_vec());
    assert!(responses.eq((0..100_u64).map(|token| token.to_le_bytes().to_vec())));
}

#[test]
fn a_client_with_a_long_queue_does_not_starve_another() {
    let mut cluster = warm(Mock::new(Works(25_000), &["front"]));
    submit(&mut cluster, 0, 2000);
    cluster.pass(5);
    submit(&mut cluster, 1, 20);
    cluster.pass(7);
    assert_eq!(cluster.clients[1].done.len(), 20);
}

/// Retries would lengthen the queue, until the node did little else than to drop duplicates.
#[test]
fn requests_are_not_retried_while_their_queue_drains() {
    let mut cluster = warm(Mock { resend: true, ..Mock::new(Works(125_000), &["front"]) });
    let before = cluster.host(0).counted().requests_in;
    submit(&mut cluster, 0, 4000);
    cluster.pass(5000);
    assert_eq!((cluster.clients[0].done.len(), cluster.host(0).counted().requests_in - before), (4000, 4000));
}
