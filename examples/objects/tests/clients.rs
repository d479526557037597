//! Concurrent clients that call the gateway, and record their history.

use crate::model;
use anabranch::client::CallError;
use anabranch::core::data::Schema;
use anabranch::core::value::Value;
use anabranch::json::{from_json, object};
use anabranch_http::Endpoint;
use anabranch_verifier::history::{History, Recorder};
use anabranch_verifier::random::Rng;
use anyhow::{Context, Result, bail, ensure};
use objects::objects::protocol;
use serde_json::Value as Json;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};

const CLIENTS: usize = 4;
const BUCKETS: usize = 8;

/// Waits until a condition holds.
pub fn until(what: &str, mut holds: impl FnMut() -> bool) -> Result<()> {
    let start = Instant::now();
    while !holds() {
        ensure!(start.elapsed() < Duration::from_mins(2), "timed out waiting until {what}");
        sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// An HTTP client of a gateway.
pub struct Gateway {
    address: String,
    endpoints: HashMap<String, Endpoint>,
    runtime: Runtime,
}

impl Gateway {
    /// Waits until the gateway responds.
    pub fn connect(address: &str) -> Result<Gateway> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let mut gateway = Gateway { address: address.into(), endpoints: HashMap::new(), runtime };
        until("the gateway responds", || gateway.post("", &Json::Null).is_ok())?;
        Ok(gateway)
    }

    /// Returns the status and the body.
    pub fn post(&mut self, request: &str, body: &Json) -> Result<(u16, Json)> {
        let endpoint = match self.endpoints.entry(request.into()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(Endpoint::new(&format!("http://{}/{request}", self.address), None)?)
            }
        };
        endpoint.reuse_connections(true);
        let response = self.runtime.block_on(endpoint.post(body.to_string(), 1 << 20))?;
        Ok((response.status(), serde_json::from_slice(response.body())?))
    }

    fn call(&mut self, request: &str, args: &Value) -> Result<Result<Value, CallError<Value>>> {
        let info = protocol().requests.iter().find(|info| info.name == request).context("no such request")?;
        let (status, body) = self.post(request, &object(&info.args, args, &[]))?;
        Ok(match status {
            200 => {
                let columns = info.reply.iter().map(|(name, schema)| from_json(schema, &body[*name]));
                Ok(match &columns.collect::<Result<Vec<_>, _>>()?[..] {
                    [] => Value::Unit,
                    [one] => one.clone(),
                    several => Value::tuple(several.iter().cloned()),
                })
            }
            422 => Err(CallError::Refused(from_json(
                info.error.as_ref().unwrap_or(&Schema::Unit),
                &body["error"],
            )?)),
            424 => Err(CallError::Unknown(body.to_string())),
            503 => Err(CallError::NotSent(body.to_string())),
            _ => bail!("{request}{args:?} got status {status}: {body}"),
        })
    }
}

/// The arguments that list a whole bucket.
fn whole(bucket: usize) -> Value {
    Value::tuple([model::bucket(bucket), Value::str(""), Value::str(""), Value::Int(1000)])
}

struct Progress {
    recorder: Recorder,
    responses: [u64; CLIENTS],
    /// When each client last got a response.
    latest: [Instant; CLIENTS],
    longest_wait: Duration,
}

/// The clients' shared state.
pub struct Clients {
    progress: Mutex<Progress>,
    start: Instant,
}

impl Clients {
    /// Runs the clients while `steps` runs.
    pub fn during<T>(address: &str, steps: impl FnOnce(&Clients) -> Result<T>) -> Result<(T, History)> {
        let (start, stop) = (Instant::now(), AtomicBool::new(false));
        let (recorder, longest_wait) = (Recorder::new(CLIENTS + BUCKETS), Duration::ZERO);
        let progress = Progress { recorder, responses: [0; CLIENTS], latest: [start; CLIENTS], longest_wait };
        let clients = Clients { progress: Mutex::new(progress), start };
        let result = scope(|scope| -> Result<T> {
            let (clients, stop) = (&clients, &stop);
            let threads =
                Vec::from_iter((0..CLIENTS).map(|id| scope.spawn(move || clients.run(id, address, stop))));
            let result = clients.wait().and_then(|()| steps(clients));
            stop.store(true, Relaxed);
            threads.into_iter().try_for_each(|thread| thread.join().expect("a client does not panic"))?;
            result
        })?;
        Ok((result, clients.progress.into_inner().expect("no client has panicked").recorder.finish()))
    }

    fn lock(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("no client has panicked")
    }

    fn now_us(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    fn run(&self, id: usize, address: &str, stop: &AtomicBool) -> Result<()> {
        let (mut gateway, mut rng) = (Gateway::connect(address)?, Rng::new(id as u64));
        for number in (0..u32::MAX).take_while(|_| !stop.load(Relaxed)) {
            sleep(Duration::from_millis(1));
            let (request, args) = model::request(&mut rng, number, BUCKETS);
            let args = Value::tuple(args);
            self.lock().recorder.invoke(id, self.now_us(), &request, args.clone());
            let outcome = gateway.call(&request, &args)?;
            let (mut progress, now) = (self.lock(), self.now_us());
            if matches!(outcome, Ok(_) | Err(CallError::Refused(_))) {
                progress.longest_wait = progress.longest_wait.max(progress.latest[id].elapsed());
                progress.latest[id] = Instant::now();
                progress.responses[id] += 1;
            }
            match outcome {
                Ok(reply) => progress.recorder.ok(id, now, reply),
                Err(CallError::Refused(error)) => progress.recorder.refuse(id, now, "refused", error),
                Err(CallError::NotSent(why)) => progress.recorder.fail(id, now, &why),
                Err(CallError::Unknown(why)) => progress.recorder.info(id, now, &why),
            }
        }
        Ok(())
    }

    /// Waits until every client has got 40 more responses.
    pub fn wait(&self) -> Result<()> {
        let before = self.lock().responses;
        until("all clients get responses", || {
            (0..CLIENTS).all(|id| self.lock().responses[id] >= before[id] + 40)
        })
    }

    /// Runs a step, and returns the longest time between two responses to a client during it.
    pub fn longest_wait(&self, step: impl FnOnce() -> Result<()>) -> Result<Duration> {
        self.lock().longest_wait = Duration::ZERO;
        step()?;
        self.wait()?;
        Ok(self.lock().longest_wait)
    }

    /// Records a backup as a listing of each bucket. Returns the events whose responses [`list_restored`] must fill in.
    /// The history is then linearizable only if the backup has each bucket as it was at some moment during the backup.
    pub fn record_backup(&self, backup: impl FnOnce() -> Result<String>) -> Result<Vec<usize>> {
        for bucket in 0..BUCKETS {
            self.lock().recorder.invoke(CLIENTS + bucket, self.now_us(), "list", whole(bucket));
        }
        backup()?;
        let mut progress = self.lock();
        let first = progress.recorder.history().events.len();
        (0..BUCKETS).for_each(|bucket| progress.recorder.ok(CLIENTS + bucket, self.now_us(), Value::Unit));
        Ok(Vec::from_iter(first..first + BUCKETS))
    }
}

/// Completes the events of [`Clients::record_backup`] with the buckets of the restored service.
pub fn list_restored(gateway: &mut Gateway, history: &mut History, events: &[usize]) -> Result<()> {
    for (bucket, event) in events.iter().enumerate() {
        let mut list = || gateway.call("list", &whole(bucket)).ok()?.ok();
        until("a restored bucket is listed", || {
            list().map(|page| history.events[*event].value = page).is_some()
        })?;
    }
    Ok(())
}
