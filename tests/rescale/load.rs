//! HTTP clients that record what the gateway tells them.

use anabranch_verifier::random::Rng;
use serde_json::Value;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

pub const CLIENTS: usize = 8;
pub const TOKEN: &str = "the-token";

#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Response(Value),
    NotSent,
    Unknown,
}

#[derive(Clone, Debug)]
pub struct Operation {
    pub client: usize,
    pub arguments: Value,
    pub outcome: Outcome,
    pub began: Instant,
    pub ended: Instant,
}

pub fn post(gateway: &str, client: usize, name: &str, arguments: Value) -> Operation {
    let (began, body) = (Instant::now(), arguments.to_string());
    let exchange = |mut socket: TcpStream| {
        let head =
            format!("Authorization: Bearer {TOKEN}\r\nConnection: close\r\nContent-Length: {}", body.len());
        write!(socket, "POST /{name} HTTP/1.1\r\nHost: {gateway}\r\n{head}\r\n\r\n{body}").ok()?;
        let mut response = String::new();
        socket.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        match &head[9..12] {
            "200" => Some(Outcome::Response(serde_json::from_str(body).unwrap())),
            "503" => Some(Outcome::NotSent),
            "424" => None,
            _ => panic!("{name} {arguments}: {response}"),
        }
    };
    let outcome = TcpStream::connect(gateway)
        .map_or(Outcome::NotSent, |socket| exchange(socket).unwrap_or(Outcome::Unknown));
    Operation { client, arguments, outcome, began, ended: Instant::now() }
}

/// A request that must get a response, once the load has ended.
pub fn retry_until_answered(gateway: &str, name: &str, arguments: Value) -> Operation {
    let operation = post(gateway, 0, name, arguments);
    assert!(matches!(operation.outcome, Outcome::Response(_)), "{operation:?}");
    operation
}

/// Given a client, the number of its request and its generator, returns the request.
pub type Workload = fn(usize, usize, &mut Rng) -> (&'static str, Value);

/// Closed-loop clients.
pub struct Load {
    operations: Arc<Mutex<Vec<Operation>>>,
    is_over: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
}

impl Load {
    /// The clients are divided among the gateways.
    pub fn start(gateways: &[&'static str], workload: Workload) -> Load {
        let (operations, is_over) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
        let client = |client: usize| {
            let (operations, is_over, mut rng) =
                (operations.clone(), is_over.clone(), Rng::part(1, client as u64));
            let gateway = gateways[client % gateways.len()];
            std::thread::spawn(move || {
                for number in (0..).take_while(|_| !is_over.load(Relaxed)) {
                    let (name, arguments) = workload(client, number, &mut rng);
                    let operation = post(gateway, client, name, arguments);
                    operations.lock().unwrap().push(operation);
                    std::thread::sleep(Duration::from_millis(rng.below(30) as u64));
                }
            })
        };
        Load { clients: (0..CLIENTS).map(client).collect(), operations, is_over }
    }

    /// Waits until every client has had several responses to new requests.
    #[track_caller]
    pub fn is_served(&self) {
        let since = Instant::now();
        crate::eventually("all clients are served", || {
            let operations = self.operations.lock().unwrap();
            let served = operations
                .iter()
                .filter(|one| one.began > since && matches!(one.outcome, Outcome::Response(_)));
            (0..CLIENTS).all(|client| served.clone().filter(|one| one.client == client).count() >= 10)
        });
    }

    pub fn finish(self) -> Vec<Operation> {
        self.is_over.store(true, Relaxed);
        self.clients.into_iter().for_each(|client| client.join().unwrap());
        let operations = std::mem::take(&mut *self.operations.lock().unwrap());
        let count = |outcome: Outcome| operations.iter().filter(|one| one.outcome == outcome).count();
        println!(
            "{} requests: {} not sent, {} unknown",
            operations.len(),
            count(Outcome::NotSent),
            count(Outcome::Unknown)
        );
        operations
    }
}
