//! Voting over TCP, with nodes in this process.

use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch::{Bytes, Exit};
use anabranch_protocols::voting::voting;
use std::sync::Arc;

#[test]
fn voting_answers_when_all_have_voted() {
    let protocol: Arc<dyn Protocol> = Arc::new(voting::protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[1, 3]);
    let cluster = LocalCluster::start(protocol, deployment).expect("start");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let client = voting::Client::connect(cluster.deployment()).await.expect("connect");
        for n in 0..20 {
            assert_eq!(client.propose(Bytes::from(vec![n; 16])).await, Ok(()));
        }
    });
    for exit in cluster.stop() {
        assert!(matches!(exit, Exit::Stopped), "{exit}");
    }
}
