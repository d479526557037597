//! A few bytes of requests can demand more responses than fit in memory.

use anabranch::client::CallError;
use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use std::sync::Arc;
use tokio::task::JoinSet;

anabranch::protocol! {
    protocol shelf;
    role keeper;
    request put(value: Bytes) -> () at keeper;
    request get() -> (value: Bytes) at keeper;
    request open() -> () at keeper;
    at keeper {
        var kept(value: Bytes) = Bytes::new();
        kept(max(value)) <+ put(_, value);
        reply put(req) <~ put(req, _);
        // Respond to all requests in one tick, however they arrived.
        table waits(req: Req);
        waits(req) <= get(req);
        view waiting(count(req)) <= waits(req);
        on new waiting(n), if n >= 4000, waits(req), kept(value) {
            reply get(req, value) <~;
            waits(req) <-;
        }
        reply open(req) <~ open(req);
    }
}

/// The responses would take 60 GB.
#[tokio::test]
async fn a_client_that_asks_for_too_much_is_dropped_and_the_node_goes_on() {
    let protocol: Arc<dyn Protocol> = Arc::new(shelf::protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[1]);
    let cluster = LocalCluster::start(protocol, deployment).expect("the node starts");
    let connect = async || shelf::Client::connect(cluster.deployment()).await.expect("it connects");
    let (greedy, other) = (Arc::new(connect().await), connect().await);
    other.put(vec![7; 15 << 20].into()).await.expect("it is kept");
    let get = |client: Arc<shelf::Client>| async move { client.get().await.map(|value| value.len()) };
    let all: JoinSet<_> = (0..4000).map(|_| get(greedy.clone())).collect();
    for outcome in all.join_all().await {
        assert!(matches!(outcome, Err(CallError::Unknown(_))), "{outcome:?}");
    }
    assert_eq!(other.open().await, Ok(()));
}
