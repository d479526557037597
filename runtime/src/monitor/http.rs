//! A minimal HTTP server for probes and scrapers: each connection has one small request without a body, and one
//! response.

use super::{Board, LoopState};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// The maximum size of a request's head.
const HEAD: usize = 8 << 10;
/// The timeout for a request and its response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of connections. A new one evicts the oldest, so that slow clients cannot lock out a probe.
pub(crate) const CONNECTIONS: usize = 32;

pub(super) async fn serve(address: SocketAddr, board: Arc<Board>) {
    let listener = listen(address).await;
    let mut in_flight: VecDeque<JoinHandle<_>> = VecDeque::new();
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            // For example, the process is out of file descriptors.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        in_flight.retain(|task| !task.is_finished());
        let full = in_flight.len() + 1 == CONNECTIONS;
        if let Some(oldest) = in_flight.pop_front_if(|_| full) {
            oldest.abort();
            // The socket closes only when the task has finished.
            let _ = oldest.await;
        }
        let board = board.clone();
        let task = tokio::spawn(async move { tokio::time::timeout(TIMEOUT, converse(socket, &board)).await });
        in_flight.push_back(task);
    }
}

/// Binds `address`, retrying forever. The node works without its metrics, so a failure is only logged, once.
async fn listen(address: SocketAddr) -> TcpListener {
    let mut warned = false;
    loop {
        let bound =
            crate::listen_at(address).and_then(|listener| listener.set_nonblocking(true).map(|()| listener));
        match bound.and_then(TcpListener::from_std) {
            Ok(listener) => return listener,
            Err(error) if !std::mem::replace(&mut warned, true) => {
                tracing::error!(
                    "no metrics, cannot listen at {address}: {error}; see `listen` under [monitor]"
                );
            }
            Err(_) => {}
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn converse(mut socket: TcpStream, board: &Board) -> io::Result<()> {
    let mut input = Vec::new();
    while !complete(&input) && input.len() < HEAD {
        if socket.read_buf(&mut input).await? == 0 {
            return Ok(());
        }
    }
    socket.write_all(answer(&input, &board.loop_state()).as_bytes()).await?;
    socket.shutdown().await
}

fn complete(input: &[u8]) -> bool {
    input.windows(4).any(|end| end == b"\r\n\r\n")
}

/// Builds the response to a request's head.
fn answer(input: &[u8], loop_state: &LoopState) -> String {
    let request = std::str::from_utf8(input).ok().filter(|_| complete(input));
    let words: Vec<&str> = request.and_then(|r| r.lines().next()).unwrap_or("").split(' ').collect();
    let health = |state: Result<(), crate::metrics::NotReady>| match state {
        Ok(()) => ("200 OK", "ok\n".to_string()),
        Err(why) => ("503 Service Unavailable", format!("{why}\n")),
    };
    let (status, body) = match words[..] {
        _ if request.is_none() && input.len() >= HEAD => {
            ("431 Request Header Fields Too Large", "the request is too long\n")
        }
        [method @ ("GET" | "HEAD"), path, "HTTP/1.1" | "HTTP/1.0"] => {
            let (status, body) = match (path.split('?').next().unwrap_or(""), loop_state) {
                ("/metrics", LoopState::Running(stats) | LoopState::Vacant(stats)) => {
                    ("200 OK", stats.prometheus())
                }
                ("/metrics", _) => health(loop_state.live().and(loop_state.ready())),
                ("/live", _) => health(loop_state.live()),
                ("/ready", LoopState::Vacant(_)) if path.ends_with("?spare") => health(Ok(())),
                ("/ready", _) => health(loop_state.ready()),
                _ => ("404 Not Found", "there are /metrics, /live and /ready\n".into()),
            };
            return response(status, &body, method == "GET");
        }
        [_, _, "HTTP/1.1" | "HTTP/1.0"] => ("405 Method Not Allowed", "only GET and HEAD\n"),
        _ => ("400 Bad Request", "this is no request of HTTP/1.1\n"),
    };
    response(status, body, true)
}

fn response(status: &str, body: &str, with_body: bool) -> String {
    let allow = if status.starts_with("405") { "Allow: GET, HEAD\r\n" } else { "" };
    let (length, body) = (body.len(), if with_body { body } else { "" });
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\nContent-Length: {length}\r\n{allow}\
         Connection: close\r\n\r\n{body}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{DiskStats, NodeStats, PeerStats};

    fn check(request: &str, loop_state: &LoopState, expect: &str) {
        let answer = answer(request.as_bytes(), loop_state);
        let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
        let status = head.split(' ').nth(1).expect("a status");
        assert!(format!("{status} {body}").starts_with(expect), "{request:?}: {answer}");
    }

    #[test]
    fn requests_are_taken_strictly() {
        let loop_state = LoopState::Running(Box::new(NodeStats { ready: true, ..NodeStats::default() }));
        check("GET /live HTTP/1.1\r\nHost: a\r\n\r\n", &loop_state, "200 ok");
        check("GET /metrics?x=1 HTTP/1.0\r\n\r\n", &loop_state, "200 # TYPE process_cpu");
        assert!(
            answer(b"HEAD /live HTTP/1.1\r\n\r\n", &loop_state)
                .ends_with("Content-Length: 3\r\nConnection: close\r\n\r\n")
        );
        check("GET / HTTP/1.1\r\n\r\n", &loop_state, "404 there are /metrics");
        check("POST /live HTTP/1.1\r\nContent-Length: 1\r\n\r\nx", &loop_state, "405");
        check("GET /live HTTP/2\r\n\r\n", &loop_state, "400");
        check("GET  /live HTTP/1.1\r\n\r\n", &loop_state, "400");
        check("\r\n\r\n", &loop_state, "400");
        check(&"x".repeat(HEAD), &loop_state, "431");
        assert!(answer(b"\xff\xff\r\n\r\n", &loop_state).starts_with("HTTP/1.1 400"));
    }

    #[test]
    fn health_follows_the_loop() {
        let probe = |path: &str| format!("GET {path} HTTP/1.1\r\n\r\n");
        let turns = |ready, busy_ms| {
            let peers = vec![PeerStats { node: "b.0".into(), ..PeerStats::default() }];
            let disk = Some(DiskStats { waiting_bytes: 1, busy_ms, in_log: false });
            LoopState::Running(Box::new(NodeStats { ready, disk, peers, ..NodeStats::default() }))
        };
        check(&probe("/live"), &LoopState::Recovering, "200");
        check(&probe("/ready"), &LoopState::Recovering, "503 it is recovering");
        check(&probe("/ready"), &turns(false, 0), "503 it has not connected to all other nodes yet: b.0");
        check(&probe("/ready"), &turns(true, 0), "200");
        check(&probe("/ready?spare"), &turns(false, 0), "503");
        check(&probe("/ready?spare"), &LoopState::Vacant(Box::default()), "200");
        check(&probe("/ready"), &LoopState::Vacant(Box::default()), "503");
        check(&probe("/live"), &turns(true, 60_000), "200");
        check(&probe("/ready"), &turns(true, 60_000), "503 its disk hangs");
        check(
            &probe("/live"),
            &LoopState::Stuck(Duration::from_secs(11), Box::default()),
            "503 the node has stalled for 11 s",
        );
        check(&probe("/metrics"), &LoopState::Stuck(Duration::from_secs(11), Box::default()), "503");
    }
}
