//! Clients of MultiPaxos and of the partitioned store, whose history must be linearizable.

use crate::{CLIENTS, Shared, TIMEOUT};
use anabranch::client::{CallError, Client};
use anabranch::core::data::Bytes;
use anabranch::core::node::Protocol;
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch_verifier::check::{Verdict, linear};
use anabranch_verifier::history::{Kind, Recorder};
use anabranch_verifier::random::Rng;
use anabranch_verifier::sim::kv::{Store, commands_and_reads};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How long clients use one set of keys. Calls time out sooner, so each key's history is complete soon after its round.
const ROUND: Duration = Duration::from_secs(20);
/// This client only reads, and has its own connections. So it can stay with a deposed leader that the others have left.
const READER: usize = 0;

/// The requests and responses that the clients have recorded.
struct Recorded {
    /// The history of each round.
    rounds: BTreeMap<u64, Recorder>,
    asked: u32,
    unknown: u64,
    refused: u64,
}

/// Runs closed-loop clients until the run is over, and checks their history. Returns a report.
pub fn load(protocol: &dyn Protocol, deployment: &Deployment, shared: &Arc<Shared>, seed: u64) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let recorded =
        Rc::new(RefCell::new(Recorded { rounds: BTreeMap::new(), asked: 0, unknown: 0, refused: 0 }));
    // For each key: the values that it may have at the end.
    let (mut held, mut longest, mut checked) = (BTreeMap::new(), 0, 0);
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let client = Client::connect(protocol, deployment).await.expect("all are ready");
        let reader = Client::connect(protocol, deployment).await.expect("all are ready");
        let mut clients = Vec::new();
        for number in 0..CLIENTS {
            let client = if number == READER { &reader } else { &client };
            let (client, shared, recorded) = (client.clone(), shared.clone(), recorded.clone());
            clients.push(tokio::task::spawn_local(async move {
                ask(client, &shared, &recorded, number, seed).await
            }));
        }
        let (mut silent, mut last, mut done) = (0, 0, 0);
        // Count iterations instead of real time, so that a stall of this process is not blamed on the nodes.
        while !clients.iter().all(|client| client.is_finished()) {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let answered = shared.answered.load(Relaxed);
            let now = shared.now();
            if answered != last || shared.faulty_until.load(Relaxed) > now || shared.over.load(Relaxed) {
                (silent, last) = (0, answered);
            } else {
                silent += 100;
                longest = longest.max(silent);
                if silent == TIMEOUT.as_millis() as u64 {
                    shared.wrong(format!("no response for {silent} ms, with one faulty machine"));
                }
            }
            if now / ROUND.as_millis() as u64 >= done + 2 {
                checked += check(&client, shared, &recorded, done, &mut held).await;
                done += 1;
            }
        }
        let left: Vec<u64> = recorded.borrow().rounds.keys().copied().collect();
        for round in left {
            checked += check(&client, shared, &recorded, round, &mut held).await;
        }
        for (key, may) in &held {
            let value = retry_until_answered(&client, key).await;
            if !may.contains(&value) {
                shared.wrong(format!("{key:?} holds {value:?} at the end, and not one of {may:?}"));
            }
        }
    });
    let recorded = recorded.borrow();
    format!(
        "{} requests, {checked} answers checked, {} with unknown outcome, {} not done; {} keys as they were left; longest silence with one faulty machine: {longest} ms",
        recorded.asked,
        recorded.unknown,
        recorded.refused,
        held.len()
    )
}

async fn ask(client: Client, shared: &Shared, recorded: &RefCell<Recorded>, number: usize, seed: u64) {
    let (mut rng, generate) = (Rng::part(seed, 1 + number as u64), commands_and_reads());
    while !shared.over.load(Relaxed) {
        tokio::time::sleep(Duration::from_millis(rng.below(20) as u64)).await;
        let round = shared.now() / ROUND.as_millis() as u64;
        let (name, mut args) = {
            let mut recorded = recorded.borrow_mut();
            recorded.asked += 1;
            let mut requests = std::iter::repeat_with(|| generate(&mut rng, recorded.asked));
            requests.find(|(name, _)| number != READER || name == "read").expect("they do not end")
        };
        let Value::Variant(_, _, fields) = &mut args[0] else { unreachable!("a command") };
        let mut own = fields.to_vec();
        if let Value::Bytes(key) = &own[0] {
            own[0] = Value::Bytes(Bytes::from(format!("{round} {}", String::from_utf8_lossy(key))));
        }
        *fields = own.into();
        let at = |recorded: &RefCell<Recorded>, note: &dyn Fn(&mut Recorder, u64)| {
            let now = shared.began.elapsed().as_micros() as u64;
            note(
                recorded.borrow_mut().rounds.entry(round).or_insert_with(|| Recorder::new(CLIENTS + 1)),
                now,
            );
        };
        at(recorded, &|history, now| history.invoke(number, now, "submit", args[0].clone()));
        match client.call(&name, &args).await {
            Ok(Value::Tuple(reply)) => {
                shared.answer(number);
                shared.answered.fetch_add(u64::from(number != READER), Relaxed);
                at(recorded, &|history, now| history.ok(number, now, reply[0].clone()));
            }
            Err(CallError::NotSent(why)) => {
                recorded.borrow_mut().refused += 1;
                at(recorded, &|history, now| history.fail(number, now, &why));
            }
            other => {
                recorded.borrow_mut().unknown += 1;
                at(recorded, &|history, now| history.info(number, now, &format!("{other:?}")));
            }
        }
    }
}

/// Reads a key, retrying until it succeeds.
async fn retry_until_answered(client: &Client, key: &Value) -> Value {
    let get = Value::Variant(0, "Get".into(), [key.clone()].into());
    loop {
        if let Ok(Value::Tuple(reply)) = client.call("submit", std::slice::from_ref(&get)).await {
            return reply[0].clone();
        }
    }
}

/// Checks the history of a completed round. Records in `held` the values that its keys may have from now on: the
/// current value, or that of a write with an unknown outcome. Returns the number of responses.
async fn check(
    client: &Client,
    shared: &Shared,
    recorded: &RefCell<Recorded>,
    round: u64,
    held: &mut BTreeMap<Value, BTreeSet<Value>>,
) -> usize {
    let Some(mut history) = recorded.borrow_mut().rounds.remove(&round) else { return 0 };
    let mut open: BTreeMap<_, &Value> = BTreeMap::new();
    let past = history.history().clone();
    let mut own: BTreeMap<Value, BTreeSet<Value>> = BTreeMap::new();
    for event in &past.events {
        match event.kind {
            Kind::Invoke => {
                open.insert(event.process, &event.value);
                let Value::Variant(_, _, fields) = &event.value else { unreachable!("a command") };
                own.entry(fields[0].clone()).or_default();
            }
            Kind::Ok | Kind::Fail => _ = open.remove(&event.process),
            Kind::Info => {}
        }
    }
    for command in open.values() {
        let Value::Variant(_, name, fields) = command else { unreachable!("a command") };
        let written = match &**name {
            "Get" => continue,
            "Delete" => Value::Option(None),
            _ => Value::Option(Some(Box::new(fields[fields.len() - 1].clone()))),
        };
        own.get_mut(&fields[0]).expect("seen above").insert(Value::Variant(
            0,
            "Value".into(),
            [written].into(),
        ));
    }
    for (key, may) in &mut own {
        let now = shared.began.elapsed().as_micros() as u64;
        history.invoke(CLIENTS, now, "submit", Value::Variant(0, "Get".into(), [key.clone()].into()));
        let value = retry_until_answered(client, key).await;
        history.ok(CLIENTS, shared.began.elapsed().as_micros() as u64, value.clone());
        may.insert(value);
    }
    held.append(&mut own);
    let history = history.finish();
    match linear::check(&Store, &history) {
        Verdict::Ok => {}
        verdict => shared.wrong(format!("what clients were told in round {round}: {verdict}")),
    }
    history.events.iter().filter(|event| event.kind == Kind::Ok).count()
}
