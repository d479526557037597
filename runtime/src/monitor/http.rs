//! A minimal HTTP server for probes and scrapers: each connection has one small request without a body, and one
//! response.

use super::{Board, Boards, LoopState};
use crate::metrics::NotReady;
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

pub(super) async fn serve(address: SocketAddr, boards: Boards) {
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
        let boards = boards.all();
        let task =
            tokio::spawn(async move { tokio::time::timeout(TIMEOUT, converse(socket, &boards)).await });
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

async fn converse(mut socket: TcpStream, boards: &[Arc<Board>]) -> io::Result<()> {
    let mut input = Vec::new();
    while !complete(&input) && input.len() < HEAD {
        if socket.read_buf(&mut input).await? == 0 {
            return Ok(());
        }
    }
    let nodes = Vec::from_iter(boards.iter().map(|board| (&*board.node, board.loop_state())));
    socket.write_all(answer(&input, &nodes).as_bytes()).await?;
    socket.shutdown().await
}

fn complete(input: &[u8]) -> bool {
    input.windows(4).any(|end| end == b"\r\n\r\n")
}

/// Builds the response to a request's head.
fn answer(input: &[u8], nodes: &[(&str, LoopState)]) -> String {
    let request = std::str::from_utf8(input).ok().filter(|_| complete(input));
    let words: Vec<&str> = request.and_then(|r| r.lines().next()).unwrap_or("").split(' ').collect();
    let health = |check: &dyn Fn(&LoopState) -> Result<(), NotReady>| {
        let name = |node: &str| if nodes.len() > 1 { format!("{node}: ") } else { String::new() };
        let problems =
            nodes.iter().filter_map(|(node, state)| Some(format!("{}{}\n", name(node), check(state).err()?)));
        match String::from_iter(problems) {
            problems if problems.is_empty() => ("200 OK", "ok\n".to_string()),
            problems => ("503 Service Unavailable", problems),
        }
    };
    let (status, body) = match words[..] {
        _ if request.is_none() && input.len() >= HEAD => {
            ("431 Request Header Fields Too Large", "the request is too long\n")
        }
        [method @ ("GET" | "HEAD"), path, "HTTP/1.1" | "HTTP/1.0"] => {
            let is_spare =
                |state: &LoopState| matches!(state, LoopState::Vacant(_)) && path.ends_with("?spare");
            let (status, body) = match path.split('?').next().unwrap_or("") {
                "/metrics" => {
                    metrics(nodes).map_or_else(|| health(&LoopState::ready), |text| ("200 OK", text))
                }
                "/live" => health(&LoopState::live),
                "/ready" => health(&|state| if is_spare(state) { Ok(()) } else { state.ready() }),
                _ => ("404 Not Found", "there are /metrics, /live and /ready\n".into()),
            };
            return response(status, &body, method == "GET");
        }
        [_, _, "HTTP/1.1" | "HTTP/1.0"] => ("405 Method Not Allowed", "only GET and HEAD\n"),
        _ => ("400 Bad Request", "this is no request of HTTP/1.1\n"),
    };
    response(status, body, true)
}

/// The metrics of all nodes, unless none runs. Those of the process appear once, under the first node that runs.
fn metrics(nodes: &[(&str, LoopState)]) -> Option<String> {
    let (mut blocks, mut runs) = (Vec::<(String, String)>::new(), false);
    for (node, state) in nodes {
        let text = match state {
            LoopState::Running(stats) | LoopState::Vacant(stats) => {
                runs = true;
                stats.prometheus()
            }
            _ => format!("# TYPE anabranch_ready gauge\nanabranch_ready{{node=\"{node}\"}} 0\n"),
        };
        for (head, rows) in text.split("# TYPE ").filter_map(|block| block.split_once('\n')) {
            match blocks.iter_mut().find(|(known, _)| known == head) {
                Some(_) if head.starts_with("process_") => {}
                Some((_, all)) => all.push_str(rows),
                None => blocks.push((head.into(), rows.into())),
            }
        }
    }
    runs.then(|| blocks.iter().map(|(head, rows)| format!("# TYPE {head}\n{rows}")).collect())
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
        let answer = answer(request.as_bytes(), &[("a.0", loop_state.clone())]);
        let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
        let status = head.split(' ').nth(1).expect("a status");
        assert!(format!("{status} {body}").starts_with(expect), "{request:?}: {answer}");
    }

    #[test]
    fn requests_are_taken_strictly() {
        let loop_state = LoopState::Running(Arc::new(NodeStats { ready: true, ..NodeStats::default() }));
        check("GET /live HTTP/1.1\r\nHost: a\r\n\r\n", &loop_state, "200 ok");
        check("GET /metrics?x=1 HTTP/1.0\r\n\r\n", &loop_state, "200 # TYPE process_cpu");
        assert!(
            answer(b"HEAD /live HTTP/1.1\r\n\r\n", &[])
                .ends_with("Content-Length: 3\r\nConnection: close\r\n\r\n")
        );
        check("GET / HTTP/1.1\r\n\r\n", &loop_state, "404 there are /metrics");
        check("POST /live HTTP/1.1\r\nContent-Length: 1\r\n\r\nx", &loop_state, "405");
        check("GET /live HTTP/2\r\n\r\n", &loop_state, "400");
        check("GET  /live HTTP/1.1\r\n\r\n", &loop_state, "400");
        check("\r\n\r\n", &loop_state, "400");
        check(&"x".repeat(HEAD), &loop_state, "431");
        assert!(answer(b"\xff\xff\r\n\r\n", &[]).starts_with("HTTP/1.1 400"));
    }

    #[test]
    fn a_host_reports_all_its_nodes() {
        let runs = |node: &str| {
            LoopState::Running(Arc::new(NodeStats { node: node.into(), ready: true, ..NodeStats::default() }))
        };
        let nodes = [("a.0", runs("a.0")), ("b.0", LoopState::Down("it broke".into())), ("c.0", runs("c.0"))];
        let get = |path: &str| answer(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes(), &nodes);
        assert!(get("/live").ends_with("\nok\n") && get("/ready").ends_with("\nb.0: it broke\n"));
        let ready = "gauge\nanabranch_ready{node=\"a.0\"} 1\nanabranch_ready{node=\"b.0\"} 0\nanabranch_ready{node=\"c.0\"} 1\n";
        assert!(get("/metrics").contains(ready));
        assert_eq!(get("/metrics").matches("process_resident_memory_bytes{").count(), 1);
    }

    #[test]
    fn health_follows_the_loop() {
        let probe = |path: &str| format!("GET {path} HTTP/1.1\r\n\r\n");
        let turns = |ready, busy_ms| {
            let peers = vec![PeerStats { node: "b.0".into(), ..PeerStats::default() }];
            let disk = Some(DiskStats { waiting_bytes: 1, busy_ms, in_log: false });
            LoopState::Running(Arc::new(NodeStats { ready, disk, peers, ..NodeStats::default() }))
        };
        check(&probe("/live"), &LoopState::Recovering, "200");
        check(&probe("/ready"), &LoopState::Recovering, "503 it is recovering");
        check(&probe("/ready"), &turns(false, 0), "503 it has not connected to all other nodes yet: b.0");
        check(&probe("/ready"), &turns(true, 0), "200");
        check(&probe("/ready?spare"), &turns(false, 0), "503");
        check(&probe("/ready?spare"), &LoopState::Vacant(Arc::default()), "200");
        check(&probe("/ready"), &LoopState::Vacant(Arc::default()), "503");
        check(&probe("/live"), &turns(true, 60_000), "200");
        check(&probe("/ready"), &turns(true, 60_000), "503 its disk hangs");
        check(
            &probe("/live"),
            &LoopState::Stuck(Duration::from_secs(11), Arc::default()),
            "503 the node has stalled for 11 s",
        );
        check(&probe("/metrics"), &LoopState::Stuck(Duration::from_secs(11), Arc::default()), "503");
    }
}
