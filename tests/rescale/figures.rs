//! The figures of rescaling and of the gateway:
//!
//! ```text
//! cargo test --release --test rescale -- --rows 1000000
//! cargo test --release --test rescale -- --gateway
//! ```

use crate::hosts::Hosts;
use crate::load::{Load, Outcome};
use crate::{eventually, must, program};
use anabranch::client::{LoadClient, LoadOptions};
use anabranch::core::data::{Bytes, Data};
use serde_json::json;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

anabranch::protocol! {
    protocol store;
    role server;
    request put(key: u64, value: Bytes) -> () at server;
    request has(key: u64) -> (found: bool) at server;
    at server {
        durable table rows(key: u64 => value: Bytes);
        on put(req, key, value) { rows(key, value) <+; reply put(req) <~; }
        reply has(req, rows[key].is_some()) <~ has(req, key);
    }
}

anabranch::protocol! {
    protocol store_scaled;
    role server, partitioned;
    request put(key: u64, value: Bytes) -> () at server routed by key;
    request has(key: u64) -> (found: bool) at server routed by key;
    at server {
        durable table rows(key: u64 => value: Bytes) routed by key;
        on put(req, key, value) { rows(key, value) <+; reply put(req) <~; }
        reply has(req, rows[key].is_some()) <~ has(req, key);
    }
}

/// Stores rows of 100 bytes on one host, and rescales them to four and then eight hosts under load.
pub fn rescaling(rows: u64) {
    let mut hosts = Hosts::new("figures").expect("hosts can be emulated");
    for (name, protocol, partitions) in
        [("one", "store", 1), ("four", "store_scaled", 4), ("eight", "store_scaled", 8)]
    {
        hosts.file(name, protocol, &[("server", 1)], partitions, "");
    }
    hosts.run("one", "deploy one.toml --target ssh").unwrap();
    let options = LoadOptions { timeout: Duration::from_secs(120), ..LoadOptions::default() };
    let mut client = LoadClient::connect(store::protocol(), &hosts.load("one"), options).unwrap();
    let (tag, mut next, mut done) = (store::protocol().requests[0].tag, 0, Vec::new());
    while next < rows || client.open() > 0 {
        while next < rows && client.open() < 4096 {
            let mut arguments = Vec::new();
            next.encode(&mut arguments);
            Bytes::from(format!("{next:0100}").into_bytes()).encode(&mut arguments);
            client.submit(tag, &arguments, None, next);
            next += 1;
        }
        client.poll(Duration::from_secs(1), &mut done).unwrap();
        assert!(done.drain(..).all(|put| put.outcome.is_ok()));
    }
    for (old, new) in [("one", "four"), ("four", "eight")] {
        let load =
            Load::start(&[crate::hosts::GATEWAY], |_, _, rng| ("has", json!({ "key": rng.below(1000) })));
        load.is_served();
        let (is_over, began) = (AtomicBool::new(false), Instant::now());
        let (printed, memory) = std::thread::scope(|scope| {
            let watcher = scope.spawn(|| peak_memory(&is_over));
            let printed = hosts
                .run(new, &format!("rescale {old}.toml --to {new}.toml --target ssh --format json"))
                .unwrap();
            is_over.store(true, Relaxed);
            (printed, watcher.join().unwrap())
        });
        let took = began.elapsed();
        load.is_served();
        let report: serde_json::Value = serde_json::from_str(printed.lines().next().unwrap()).unwrap();
        assert_eq!(
            report["rows"]
                .as_object()
                .unwrap()
                .values()
                .map(|node| node["rows"].as_u64())
                .sum::<Option<u64>>(),
            Some(rows)
        );
        let found = load
            .finish()
            .into_iter()
            .filter(|one| one.outcome == Outcome::Response(json!({ "found": true })));
        let mut responses = Vec::from_iter(found.map(|one| (one.client, one.ended)));
        responses.sort();
        let gaps =
            responses.windows(2).filter(|pair| pair[0].0 == pair[1].0).map(|pair| pair[1].1 - pair[0].1);
        let wait = gaps.max().unwrap();
        println!(
            "{rows} rows, {old} to {new}: clients wait {wait:.1?}; the command takes {took:.1?} and at most {memory} MiB in one process"
        );
    }
}

/// The largest peak memory of a `rescale` process until `is_over`, in MiB.
fn peak_memory(is_over: &AtomicBool) -> u64 {
    let mut most = 0;
    while !is_over.load(Relaxed) {
        for process in std::fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path()) {
            let read = |file: &str| std::fs::read_to_string(process.join(file)).unwrap_or_default();
            if read("cmdline").contains("\0rescale\0") {
                let peak = read("status")
                    .lines()
                    .find_map(|line| line.strip_prefix("VmHWM:")?.trim_end_matches("kB").trim().parse().ok());
                most = peak.unwrap_or(0_u64).max(most);
            }
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    most >> 10
}

/// Runs the gateway on one core, and a node and 64 keep-alive clients on another.
pub fn gateway() {
    const ADDRESS: &str = "127.0.0.1:8080";
    const RUN: Duration = Duration::from_secs(3);
    let dir = tempfile::TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let file = "protocol = 'store'\ndurability = 'off'\nroles.server = { instances = 1, addresses = ['127.0.0.1:7000'] }";
    std::fs::write(dir.path().join("d.toml"), file).unwrap();
    must(&format!("taskset -pc 1 {}", std::process::id()));
    let start = |core: &str, arguments: &str| {
        let mut command = Command::new("taskset");
        command.args(["-c", core]).arg(program(dir.path(), "store")).args(arguments.split(' '));
        command.current_dir(&dir).env("ANABRANCH_TOKEN", "t").spawn().unwrap()
    };
    let processes =
        [start("1", "node d.toml server.0"), start("0", &format!("gateway d.toml --http {ADDRESS}"))];
    eventually("the gateway listens", || std::net::TcpStream::connect(ADDRESS).is_ok());
    let client = async |number: usize| {
        let body = json!({ "key": number, "value": "v".repeat(100) }).to_string();
        let head = format!("Host: {ADDRESS}\r\nAuthorization: Bearer t\r\nContent-Length: {}", body.len());
        let request = format!("POST /put HTTP/1.1\r\n{head}\r\n\r\n{body}");
        let (mut socket, until) =
            (tokio::net::TcpStream::connect(ADDRESS).await.unwrap(), Instant::now() + RUN);
        let (mut buffer, mut responses) = ([0; 1024], 0_u64);
        while Instant::now() < until {
            socket.write_all(request.as_bytes()).await.unwrap();
            let length = socket.read(&mut buffer).await.unwrap();
            assert!(buffer.starts_with(b"HTTP/1.1 200") && buffer[..length].ends_with(b"{}\n"));
            responses += 1;
        }
        responses
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let run =
        || runtime.block_on(async { tokio::task::JoinSet::from_iter((0..64).map(client)).join_all().await });
    let mut rates = [(); 5].map(|()| run().iter().sum::<u64>() / RUN.as_secs());
    rates.sort_unstable();
    println!("requests/s: median {} of {rates:?}", rates[2]);
    for mut process in processes {
        process.kill().and_then(|()| process.wait()).unwrap();
    }
}
