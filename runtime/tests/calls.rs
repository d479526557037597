//! Calls of external functions, on the real runtime.

use anabranch::StartError;
use anabranch::calls::{Function, equip};
use anabranch::client::Client;
use anabranch::control::Control;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

anabranch::protocol! {
    protocol jobs;
    role boss;
    request ask(job: u64) -> (text: String) at boss;
    call work(job: u64 => twice: u64) -> (result: u64) at boss;
    call note(job: u64) -> () at boss;
    at boss {
        table waits(job: u64 => req: Req);
        on ask(req, job) {
            waits(job, req) <=;
            work(job, job * 2) <~;
        }
        table results(job: u64 => result: u64);
        on work.done(job, result) {
            results(job, result) <=;
            note(job) <~;
        }
        on note.done(job), waits(job, req), results(job, result) {
            reply ask(req, result.to_string()) <~;
            waits(job, _) <-;
        }
        on note.failed(..) {}
        on work.failed(job, why), waits(job, req) {
            reply ask(req, why) <~;
            waits(job, _) <-;
        }
    }
}

fn start(
    nodes: u32,
    functions: impl IntoIterator<Item = Function>,
) -> Result<(Arc<dyn Protocol>, LocalCluster), StartError> {
    let note = Function::new("note", |_, _job: u64| async move { Ok::<(), String>(()) });
    let protocol: Arc<dyn Protocol> = Arc::new(equip(jobs::protocol(), functions.into_iter().chain([note])));
    let deployment = Deployment::local(protocol.as_ref(), &[nodes]);
    let cluster = LocalCluster::start(protocol.clone(), deployment)?;
    Ok((protocol, cluster))
}

/// The responses to concurrent requests for these jobs.
fn answers(
    protocol: &dyn Protocol,
    cluster: &LocalCluster,
    expected: impl IntoIterator<Item = u64>,
) -> Vec<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let client = Client::connect(protocol, cluster.deployment()).await.expect("connect");
        let ask = |job: u64| {
            let client = client.clone();
            tokio::spawn(async move { client.call("ask", &[Value::Int(job.into())]).await })
        };
        let mut all = Vec::new();
        for asked in expected.into_iter().map(ask).collect::<Vec<_>>() {
            match asked.await.expect("a task") {
                Ok(Value::Tuple(columns)) => match &columns[0] {
                    Value::Str(text) => all.push(text.to_string()),
                    other => panic!("{other:?} is no text"),
                },
                other => panic!("{other:?}"),
            }
        }
        all
    })
}

#[test]
fn results_errors_panics_and_time_limits_are_answers() {
    let work = Function::new("work", |_, (job, twice): (u64, u64)| async move {
        match job {
            0 => panic!("no job has number {job}"),
            1 => Err("not today"),
            2 => std::future::pending().await,
            _ => Ok(twice + 1),
        }
    });
    let (protocol, cluster) = start(2, [work.within(Duration::from_millis(50))]).expect("start");
    let answers = answers(protocol.as_ref(), &cluster, 0..4);
    assert_eq!(
        answers,
        ["the function panicked: no job has number 0", "not today", "no response within 50ms", "7"]
    );
    assert!(cluster.stop().iter().all(|exit| matches!(exit, anabranch::Exit::Stopped)));
}

#[test]
fn concurrent_calls_are_limited() {
    let (running, most) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let seen = most.clone();
    let work = Function::new("work", move |_, (_, twice): (u64, u64)| {
        let (running, most) = (running.clone(), most.clone());
        async move {
            most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            tokio::time::sleep(Duration::from_millis(2)).await;
            running.fetch_sub(1, Ordering::SeqCst);
            Ok::<u64, String>(twice)
        }
    });
    let (protocol, cluster) = start(1, [work.max_concurrent(3)]).expect("start");
    let answers = answers(protocol.as_ref(), &cluster, 0..40);
    assert_eq!(answers, (0..40).map(|job| (2 * job).to_string()).collect::<Vec<_>>());
    let most = seen.load(Ordering::SeqCst);
    assert!((1..=3).contains(&most), "{most} at once");
    cluster.stop();
}

#[test]
fn a_function_that_blocks_its_thread_causes_a_warning() {
    let blocks = Arc::new(Barrier::new(2));
    let blocked = blocks.clone();
    let work = Function::new("work", move |_, (_, twice): (u64, u64)| {
        blocked.wait();
        async move { Ok::<u64, String>(twice) }
    });
    let (protocol, cluster) = start(1, [work]).expect("start");
    let mut control =
        Control::connect(protocol.as_ref(), cluster.deployment(), NodeIndex(0)).expect("it runs");
    let mut until_it_warns = |warns: bool| {
        while control.stats().expect("stats").warnings.iter().any(|why| why.contains("spawn_blocking"))
            != warns
        {
            std::thread::sleep(Duration::from_millis(50));
        }
    };
    let deployment = cluster.deployment().clone();
    let asks = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        runtime.block_on(async { jobs::Client::connect(&deployment).await.expect("connect").ask(1).await })
    });
    until_it_warns(true);
    blocks.wait();
    until_it_warns(false);
    // On a slow machine, the request may have timed out.
    let _ = asks.join().expect("it does not panic");
    cluster.stop();
}

#[track_caller]
fn refused(functions: impl IntoIterator<Item = Function>, words: &str) {
    match start(1, functions) {
        Err(StartError::Invalid(problems)) => {
            assert!(problems.iter().any(|p| p.contains(words)), "{problems:?}");
        }
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("it started"),
    }
}

#[test]
fn functions_that_do_not_suit_prevent_the_start() {
    let of =
        |name: &str| Function::new(name, |_, (a, b): (u64, u64)| async move { Ok::<u64, String>(a + b) });
    refused([], "the program has no function for it");
    refused([of("work"), of("wrok")], "no such call");
    refused([of("work"), of("work")], "two functions");
    let one = Function::new("work", |_, job: u64| async move { Ok::<u64, String>(job) });
    refused([one], "takes `u64`, and nodes call it with `(u64, u64)`");
    let model = of("work").model(|_: (u64, u64)| Ok(String::new()));
    refused([model], "the model of `work` gives `String`, and nodes expect `u64`");
}
