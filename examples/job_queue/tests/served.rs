//! Two shards over TCP, with workers that are too slow or disconnect.

use anabranch::Data;
use anabranch::client::CallError;
use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use job_queue::job_queue::{Client, protocol};
use job_queue::{How, Lost};
use std::sync::Arc;
use std::time::Duration;

#[test]
fn a_slow_worker_loses_the_job() {
    let protocol: Arc<dyn Protocol> = Arc::new(protocol());
    let mut deployment = Deployment::local(protocol.as_ref(), &[2]);
    deployment.params.insert("patience".into(), Duration::from_hours(1).to_value());
    let cluster = LocalCluster::start(protocol, deployment).expect("start");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        let mail = || "mail".to_string();

        let key = Some("order-17".to_string());
        let job = client.enqueue(mail(), "hello".into(), Duration::ZERO, key.clone()).await.expect("a job");
        let again = client.enqueue(mail(), "hello".into(), Duration::ZERO, key).await;
        assert_eq!(again, Ok(job), "one key is one job");

        let slow = client.lease(mail(), Duration::from_millis(20)).await.expect("an answer").expect("a job");
        assert_eq!((slow.job, slow.token, &slow.payload[..]), (job, 1, &b"hello"[..]));
        // This call waits until the first lease has expired.
        let quick = client.lease(mail(), Duration::from_secs(60)).await.expect("an answer").expect("a job");
        assert_eq!((quick.job, quick.token), (job, 2));

        let settle = |token| client.settle(mail(), job, token, How::Done);
        assert_eq!(settle(slow.token).await, Err(CallError::Refused(Lost::Expired)));
        assert_eq!(settle(quick.token).await, Ok(()));
        assert_eq!(settle(quick.token).await, Err(CallError::Refused(Lost::Gone)));

        // A worker that drops its call, times out or crashes stops waiting, and gets no job.
        let hold = Duration::from_secs(60);
        let workers = async |n| while client.stats(mail()).await.expect("an answer").workers != n {};
        let patient = client.with_timeout(Duration::from_hours(1));
        let none_waits = async || tokio::time::timeout(hold, workers(0)).await.expect("the worker is missed");
        tokio::select! {
            _ = patient.lease(mail(), hold) => panic!("there is no job"),
            () = workers(1) => {}
        }
        assert_eq!(client.stats(mail()).await.expect("an answer").workers, 0, "before its next request");

        let impatient = client.with_timeout(Duration::from_millis(20));
        assert!(matches!(impatient.lease(mail(), hold).await, Err(CallError::Unknown(_))));
        none_waits().await;

        let deployment = cluster.deployment().clone();
        let dies = std::thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
            runtime.block_on(async {
                let client = Client::connect(&deployment).await.expect("connect");
                let worker = client.clone();
                tokio::spawn(async move { worker.lease(mail(), hold).await });
                while client.stats(mail()).await.expect("an answer").workers == 0 {}
            });
        });
        dies.join().expect("it has waited");
        none_waits().await;
    });
    cluster.stop();
}
