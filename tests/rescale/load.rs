//! HTTP clients that record what the gateway tells them.

use crate::hosts::{GATEWAY, TOKEN};
use anabranch_verifier::random::Rng;
use serde_json::Value;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

pub const CLIENTS: usize = 8;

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

pub fn post(client: usize, name: &str, arguments: Value) -> Operation {
    let (began, body) = (Instant::now(), arguments.to_string());
    let exchange = |mut socket: TcpStream| {
        let head =
            format!("Authorization: Bearer {TOKEN}\r\nConnection: close\r\nContent-Length: {}", body.len());
        write!(socket, "POST /{name} HTTP/1.1\r\nHost: {GATEWAY}\r\n{head}\r\n\r\n{body}").ok()?;
        let mut response = String::new();
        socket.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        match &head[9..12] {
            "200" => Some(Outcome::Response(serde_json::from_str(body).unwrap())),
            "503" => Some(Outcome::NotSent),
            "504" => None,
            _ => panic!("{name} {arguments}: {response}"),
        }
    };
    let outcome = TcpStream::connect(GATEWAY)
        .map_or(Outcome::NotSent, |socket| exchange(socket).unwrap_or(Outcome::Unknown));
    Operation { client, arguments, outcome, began, ended: Instant::now() }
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
    pub fn start(workload: Workload) -> Load {
        let (operations, is_over) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
        let client = |client: usize| {
            let (operations, is_over, mut rng) =
                (operations.clone(), is_over.clone(), Rng::part(1, client as u64));
            std::thread::spawn(move || {
                for number in (0..).take_while(|_| !is_over.load(Relaxed)) {
                    let (name, arguments) = workload(client, number, &mut rng);
                    let operation = post(client, name, arguments);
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
        std::mem::take(&mut self.operations.lock().unwrap())
    }
}
