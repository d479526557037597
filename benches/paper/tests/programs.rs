//! Every original and scaled program serves requests over TCP, with nodes in this process.

use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch::{Bytes, Exit};
use std::sync::Arc;

/// Enough to reach every partition and replica.
const REQUESTS: u64 = 20;

/// Runs clients against a deployment with two partitions of each partitioned role.
fn serve(protocol: &'static dyn Protocol, instances: &[u32], clients: impl AsyncFnOnce(&Deployment)) {
    let mut deployment = Deployment::local(protocol, instances);
    for (role, info) in deployment.roles.iter_mut().zip(protocol.role_infos) {
        role.partitions = if info.partitioned { 2 } else { 1 };
    }
    let cluster = LocalCluster::start(Arc::new(protocol), deployment).expect("the nodes start");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(clients(cluster.deployment()));
    for exit in cluster.stop() {
        assert!(matches!(exit, Exit::Stopped), "{exit}");
    }
}

fn payload(length: u64) -> Bytes {
    Bytes::from(vec![7u8; length as usize])
}

/// A test for each protocol: request number `n`, counted from 1, must get the expected response.
macro_rules! responds {
    ($($module:ident::$name:ident),+; $instances:expr; $n:ident => $request:ident($argument:expr) == $expected:expr) => {$(
        #[test]
        fn $name() {
            use anabranch_paper::$module::$name::{Client, protocol};
            serve(protocol(), &$instances, async |deployment: &Deployment| {
                let client = Client::connect(deployment).await.expect("the client connects");
                for $n in 1..=REQUESTS {
                    assert_eq!(client.$request($argument).await, Ok($expected));
                }
            });
        }
    )+};
}

responds! {
    voting::paper_voting,
    paper_voting_scaled::paper_voting_scaled,
    paper_voting_searched::paper_voting_searched;
    [1, 3]; n => propose(payload(n)) == ()
}

responds! {
    two_pc::paper_two_pc,
    paper_two_pc_scaled::paper_two_pc_scaled,
    paper_two_pc_searched::paper_two_pc_searched;
    [1, 3]; n => transact(payload(n)) == payload(n)
}

responds! {
    paxos::paper_paxos,
    paper_paxos_scaled::paper_paxos_scaled,
    paper_paxos_searched::paper_paxos_searched;
    [2, 3, 3]; n => write(payload(n)) == payload(n - 1)
}

responds! {
    pbft::paper_pbft,
    paper_pbft_scaled::paper_pbft_scaled,
    paper_pbft_searched::paper_pbft_searched;
    [1, 4]; n => invoke(n) == n - 1
}
