//! Three members over TCP: a message published at one reaches the subscribers of all.

use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use membership::membership::{Client, protocol};
use std::sync::Arc;

#[test]
fn what_is_published_reaches_everybody() {
    let protocol: Arc<dyn Protocol> = Arc::new(protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[3]);
    let cluster = LocalCluster::start(protocol, deployment).expect("start");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        assert_eq!(client.members().await.expect("an answer").len(), 3);
        client.publish("news".into(), "hello".into()).await.expect("published");
        // Subscribers are spread over the members by name.
        for who in ["ada", "bob", "eve", "kim", "leo"] {
            let heard = client.subscribe(who.into(), "news".into(), 0).await;
            assert_eq!(heard, Ok((1, vec![(0, "hello".to_string())])), "{who}");
        }
    });
    cluster.stop();
}
