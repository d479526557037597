//! Runs all stages against real nodes in this process, while the stages are repeatedly aborted and restarted.

use anabranch::Bytes;
use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch_log::groups::results;
use anabranch_log::{Logs, log};
use std::sync::Arc;
use std::time::Duration;
use trends::{SEARCHES, alerts, all_alerts, counts, text, words};

/// The searches for "news" in each window. Two windows raise an alert.
const NEWS: [usize; 8] = [2, 12, 20, 25, 4, 5, 15, 16];

#[test]
fn each_alert_is_raised_once_despite_restarts() {
    let directory = std::env::temp_dir().join(format!("anabranch-trends-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&directory);
    let protocol: Arc<dyn Protocol> = Arc::new(log::protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[3, 3]).durable_in(&directory);
    let cluster = LocalCluster::start(protocol, deployment).expect("the nodes start");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let logs = Logs::connect(cluster.deployment()).await.expect("it connects");
        let stages = async {
            for ms in 1..=u64::MAX {
                let all = async { tokio::join!(words(&logs), counts(&logs), alerts(&logs)) };
                // The timeout grows, so that the stages eventually finish.
                let _ = tokio::time::timeout(Duration::from_millis(10 * ms), all).await;
            }
        };
        let received = async {
            for news in NEWS {
                let searches = [vec!["the weather"; 10], vec!["The NEWS"; news]].concat();
                let searches = searches.into_iter().map(Bytes::from).collect();
                logs.append(SEARCHES, 0, searches).await.expect("it is appended");
            }
            let mut all = logs.tail(&all_alerts(), 0);
            let mut received = Vec::new();
            for _ in NEWS {
                let batch = all.next().await.expect("a batch for each moment");
                received.push(results(&batch).iter().map(text).collect::<Vec<_>>().join(" "));
            }
            received
        };
        let received = tokio::select! { received = received => received, () = stages => unreachable!("they go on for ever") };
        assert_eq!(received, ["the weather", "news", "", "", "", "", "news", ""]);
    });
    cluster.stop();
    let _ = std::fs::remove_dir_all(directory);
}
