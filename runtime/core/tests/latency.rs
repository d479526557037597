//! Tests of the counts and latencies of responses.

use crate::cluster::mock::{ASK, Behaviour, Cx, Mock};
use crate::cluster::{TestCluster, WORKED};
use anabranch_core::id::Req;
use anabranch_core::node::Answer;
use std::time::Duration;

/// Logs a request. Refuses `no`, lets the second node reply to `far`, and replies to the others.
#[derive(Clone)]
struct Desk;

impl Behaviour for Desk {
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, args: &[u8]) {
        cx.log(args);
        match args {
            b"no" => cx.answer(req, Answer::Refuse(Default::default())),
            b"far" => cx.send(cx.node(1, 0), &[req.session, req.number].map(u64::to_le_bytes).concat()),
            _ => cx.reply(req, args),
        }
    }
    fn message(&mut self, cx: &mut Cx<'_>, body: &[u8]) {
        let word = |at: usize| u64::from_le_bytes(body[at..at + 8].try_into().expect("eight bytes"));
        cx.reply(Req { session: word(0), number: word(8) }, b"");
    }
}

#[test]
fn a_response_is_counted_and_timed_at_its_release() {
    let mut cluster = TestCluster::new(Mock::new(Desk, &["front", "back"]).shared(), &[1, 1]);
    cluster.committing = vec![0, 1];
    (0..2).for_each(|node| cluster.speculate(node, 1, Vec::new(), &[]));
    cluster.client(7);
    cluster.pass(100);
    for (token, (at_ms, text)) in (0..).zip([(1, "a"), (1, "no"), (1, "far"), (31, "b")]) {
        WORKED.set(Duration::from_millis(at_ms));
        let now = cluster.now;
        cluster.clients[0].submit(ASK, text.as_bytes(), None, token, Duration::from_secs(60), now);
        cluster.pass(5);
    }
    let mut seen = |node| cluster.host(node).responses(ASK).map(|of| (of.count, of.timed(), of.sum_us));
    assert_eq!(seen(0), [(0, 0, 0); 3], "the responses wait for the fsync");

    WORKED.set(Duration::from_millis(41));
    cluster.sync(0);
    cluster.pass(20);
    assert_eq!(cluster.clients[0].done.len(), 4);
    let mut seen = |node| cluster.host(node).responses(ASK).map(|of| (of.count, of.timed(), of.sum_us));
    assert_eq!(seen(0), [(2, 2, 50_000), (1, 1, 40_000), (0, 0, 0)]);
    assert_eq!(seen(1), [(1, 0, 0), (0, 0, 0), (0, 0, 0)], "another node took the request");
    assert_eq!(cluster.host(0).responses(ASK)[0].buckets[6..9], [1, 0, 1], "up to 10, 25 and 50 ms");
}
