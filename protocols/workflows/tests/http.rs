//! Tests the HTTP API of workflows, and functions behind HTTP.

mod browser;

use anabranch::json::Json;
use anabranch_test_support::fresh_path;
use anabranch_workflows::{Ctx, Definition, Signal, Table, Workflow, Workflows, http};
use browser::Browser;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::future::ready;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const ORDER: Workflow<(String, u64), Option<u64>> = Workflow::new("order");
const APPROVED: Signal<bool> = Signal::new("approved");

async fn order(mut ctx: Ctx, (_, cents): (String, u64)) -> Option<u64> {
    ctx.signal(APPROVED).await.then_some(cents)
}

/// Runs a test against a server with a temporary data directory.
fn served<T: Future<Output = ()>>(name: &str, functions: Vec<Definition>, test: impl FnOnce(Server) -> T) {
    let directory = fresh_path(&format!("workflows-{name}"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let workflows =
            Workflows::open(&directory, functions).await.unwrap_or_else(|error| panic!("{error}"));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let server = Server(listener.local_addr().expect("an address"));
        tokio::select! {
            () = http::serve(listener, Arc::new(workflows)) => {}
            () = test(server) => {}
        }
    });
    drop(runtime);
    let _ = std::fs::remove_dir_all(&directory);
}

struct Server(SocketAddr);

impl Server {
    /// Sends a request, and returns the response's status and body.
    async fn ask(&self, request: &str, headers: &str, body: &str) -> (u16, String) {
        let mut socket = TcpStream::connect(self.0).await.expect("a server");
        let (address, length) = (self.0, body.len());
        let text = format!(
            "{request} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
        );
        socket.write_all(text.as_bytes()).await.expect("sent");
        let mut answer = String::new();
        socket.read_to_string(&mut answer).await.expect("an answer");
        let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
        (head[9..12].parse().expect("a status"), body.to_string())
    }

    async fn json(&self, request: &str, body: Value) -> Value {
        let (status, answer) = self.ask(request, "", &body.to_string()).await;
        assert!(status < 300, "{request}: {status} {answer}");
        serde_json::from_str(&answer).unwrap_or_else(|error| panic!("{answer}: {error}"))
    }

    async fn refused(&self, request: &str, body: &str, status: u16, why: &str) {
        let answer = self.ask(request, "", body).await;
        assert!(answer.0 == status && answer.1.contains(why), "{request}: {answer:?}");
    }

    /// Waits until a run is waiting for `step`, and returns the run's description.
    async fn waits(&self, run: &str, step: &str) -> Value {
        loop {
            let found = self.json(&format!("GET /runs/{run}"), Value::Null).await;
            if found["about"] == step {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

#[test]
fn a_run_is_started_signalled_and_shown() {
    served("http", vec![ORDER.is(order).with_signal(APPROVED)], async |server: Server| {
        server.json("PUT /call/order/a%20b", json!(["book", 12])).await;
        let found = server.waits("a%20b", "signal approved").await;
        assert_eq!(found["run"], "a b");
        assert_eq!(found["state"], "waits");
        assert_eq!(found["arguments"], json!(["book", 12]));
        let all = server.json("GET /runs", Value::Null).await;
        assert_eq!(all["counts"], json!({ "waits": 1 }));
        assert_eq!(all["runs"][0]["run"], "a b");
        assert_eq!(server.json("GET /runs?state=waits", Value::Null).await["runs"], all["runs"]);
        assert_eq!(server.json("GET /runs?state=done", Value::Null).await["runs"], json!([]));
        server.refused("GET /runs?state=idle", "", 400, "there are fails").await;

        server.refused("POST /runs/a%20b/signal/approved", "7", 400, "`approved` takes `bool`").await;
        server.json("POST /runs/a%20b/signal/approved", json!(true)).await;
        assert_eq!(server.json("POST /call/order/a%20b", json!(["book", 12])).await, 12);
        assert_eq!(server.json("GET /runs/a%20b", Value::Null).await["result"], 12);
    });
}

#[test]
fn invalid_requests_are_refused() {
    let map = Workflow::<BTreeMap<u64, u64>, ()>::new("map").is(async |_, _| ());
    served("http-refused", vec![ORDER.is(order), map], async |server: Server| {
        server.refused("PUT /call/map/m", "[[2, 0], [1, 0]]", 400, "not ascending").await;
        server.json("POST /call/map/m", json!([[1, 0], [2, 0]])).await;
        server.refused("PUT /call/order/a", "[1]", 400, "`order` takes").await;
        server.refused("PUT /call/order/a", "[", 400, "no JSON").await;
        server.refused("PUT /call/other/a", "1", 400, "no function `other`").await;
        server.refused("PUT /call/order/a%2Fb", r#"["book", 1]"#, 400, "contains a `/`").await;
        server.refused("GET /runs/a", "", 404, "no run").await;
        server.refused("DELETE /runs/a", "", 404, "no run").await;
        server.refused("GET /elsewhere", "", 404, "no such request").await;
        server.json("PUT /call/order/a", json!(["book", 1])).await;
        server.refused("POST /runs/a/signal/approved", "true", 400, ".with_signal(..)").await;

        let (status, _) = server.ask("DELETE /runs/a", "Origin: http://example.org\r\n", "").await;
        assert_eq!(status, 403);
        server.json("DELETE /runs/a", Value::Null).await;
        server.refused("POST /call/order/a", r#"["book", 1]"#, 409, "cancelled").await;
        let (status, page) = server.ask("GET /", "", "").await;
        assert!(status == 200 && page.contains("<title>Workflows</title>"), "{status}: {page}");
    });
}

#[test]
#[ignore = "slow; CI runs it"]
fn a_signal_is_delivered_or_refused() {
    const TEXT: Signal<String> = Signal::new("text");
    const MAP: Signal<BTreeMap<u64, u64>> = Signal::new("map");
    let length = Workflow::<(), u64>::new("length");
    let length = length.is(async |mut ctx: Ctx, _: ()| ctx.signal(TEXT).await.len() as u64);
    served("http-signal", vec![length.with_signal(TEXT).with_signal(MAP)], async |server: Server| {
        server.json("PUT /call/length/a", Value::Null).await;
        for name in ["", "a%2Fb", "a/b"] {
            server.refused(&format!("POST /runs/a/signal/{name}"), "1", 400, "must not be empty").await;
        }
        server.refused("POST /runs/a/signal/map", "[[2, 0], [1, 0]]", 400, "not ascending").await;
        let text = |bytes: usize| format!("\"{}\"", "x".repeat(bytes));
        server.refused("POST /runs/a/signal/text", &text((16 << 20) - 40), 413, "`frame_bytes`").await;
        let large = (16 << 20) - 150;
        // On a slow machine the node may not respond in time, and the signal is sent again.
        let mut status = 503;
        while status == 503 {
            status = server.ask("POST /runs/a/signal/text", "", &text(large)).await.0;
        }
        assert!(status == 202 || status == 409, "{status}");
        assert_eq!(server.json("POST /call/length/a", Value::Null).await, large);
    });
}

/// A function that gives this response to every request.
async fn responding(listener: TcpListener, response: Value) {
    let respond = move |_| ready(anabranch_http::build_response(hyper::StatusCode::OK, response.to_string()));
    anabranch_http::serve(listener, 1 << 20, respond).await
}

/// The Python package's tests cover the rest of the protocol.
#[test]
fn rust_and_http_functions_call_each_other() {
    const PARENT: Workflow<(), Result<u64, String>> = Workflow::new("parent");
    const REMOTE: Workflow<(), Result<u64, String>> = Workflow::new("remote");
    const COUNT: Workflow<i64, i64> = Workflow::new("count");
    const CALLS: Table<(), i64> = Table::new("calls");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    let functions = vec![
        PARENT.is(async |mut ctx: Ctx, _: ()| ctx.call(REMOTE, ()).await),
        REMOTE.at(&format!("http://{}/", listener.local_addr().expect("an address"))).expect("a URL"),
        COUNT.is(async |mut ctx: Ctx, n: i64| ctx.add(CALLS, (), n).await),
    ];
    served("http-mixed", functions, |server| async move {
        let commands = json!([
            { "do": "sleep", "seconds": -0.5 },
            { "do": "call", "function": "count", "arguments": 7 },
            { "do": "fail", "error": "sold out" },
        ]);
        let listener = TcpListener::from_std(listener).expect("a socket");
        tokio::spawn(responding(listener, json!({ "version": 2, "commands": commands })));
        assert_eq!(server.json("POST /call/parent/a", Value::Null).await, json!({ "Err": "sold out" }));
        server.refused("POST /call/remote/b", "null", 422, "sold out").await;
        assert_eq!(server.json("POST /call/count/c", json!(0)).await, 14);
    });
}

/// A child process that is killed on drop.
struct Python(Child);

impl Drop for Python {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

const PYTHON_ORDER: Workflow<Json, Json> = Workflow::new("order");

/// Runs the Python example as its header comment describes.
#[test]
fn a_function_in_python() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/elsewhere/order.py");
    let mut python = Command::new("python3");
    let Ok(child) = python.args([file, "0"]).stdout(Stdio::piped()).stderr(Stdio::null()).spawn() else {
        eprintln!("not tested: there is no `python3`");
        return;
    };
    let mut python = Python(child);
    let mut line = String::new();
    let output = python.0.stdout.take().expect("it is piped");
    // The pipe stays open until the end, because the program keeps printing.
    let mut output = BufReader::new(output);
    output.read_line(&mut line).expect("a line");
    let url = line.split(' ').next().expect("a URL");
    let function = PYTHON_ORDER.at(url).unwrap_or_else(|why| panic!("{why}"));
    served("http-python", vec![function], async |server: Server| {
        let book = json!(["book", 12]);
        server.json("PUT /call/order/a", book.clone()).await;
        server.json("PUT /call/order/b", book.clone()).await;
        let steps = server.waits("a", "signal approved").await["steps"].take();
        assert_eq!(steps[0]["step"], "charge", "{steps}");
        server.waits("b", "signal approved").await;
        server.json("POST /runs/a/signal/approved", json!(true)).await;
        let receipt = server.json("POST /call/order/a", book.clone()).await;
        assert!(receipt.as_str().is_some_and(|text| text.starts_with("12 cents, ")), "{receipt}");
        server.json("DELETE /runs/b", Value::Null).await;
        assert_eq!(server.json("POST /call/order/b", book).await, Value::Null);
    });
    drop(output);
}

const FRAGILE: Workflow<String, u64> = Workflow::new("fragile");

/// Uses the web page in a real browser to list, show, signal, retry and cancel runs.
#[test]
fn a_person_sees_and_answers_runs_on_the_page() {
    let Some(program) = browser::installed() else { return };
    let fixed = Arc::new(AtomicBool::new(false));
    let works = fixed.clone();
    // The error message contains HTML, which the page must escape.
    let fragile = move |mut ctx: Ctx, text: String| {
        let works = works.clone();
        async move {
            let outside = |_| {
                ready(if works.load(Ordering::SeqCst) { Ok(7) } else { Err(format!("{text} is broken")) })
            };
            ctx.run("outside", outside).await
        }
    };
    served("page", vec![ORDER.is(order).with_signal(APPROVED), FRAGILE.is(fragile)], |server| async move {
        for run in ["order-1", "order-2"] {
            server.json(&format!("PUT /call/order/{run}"), json!(["book", 1200])).await;
            server.waits(run, "signal approved").await;
        }
        server.json("PUT /call/fragile/bad", json!("<b id=bold>")).await;
        let url = format!("http://{}/", server.0);
        let directory = fresh_path("browser");
        let own = directory.clone();
        let seen = tokio::task::spawn_blocking(move || {
            let mut page = Browser::open(&program, &own, &url);
            let line = |run: &str, expected: &str| {
                format!(
                    "[...$('runs').rows].some(row => row.innerText.includes('{run}') && row.innerText.includes('{expected}'))"
                )
            };
            let choose = |run: &str| {
                format!("[...$('runs').querySelectorAll('a')].find(a => a.innerText === '{run}').click()")
            };
            let press = |button: &str| {
                format!(
                    "[...$('one').querySelectorAll('button')].find(one => one.innerText === '{button}').click()"
                )
            };

            page.until(&line("order-1", "waits signal approved"));
            page.is(&choose("order-1"));
            page.until("$('one').innerText.includes('\"book\"') && $('answer') !== null");
            page.is("$('answer').elements.value.value = 'maybe'");
            page.is(&press("Send"));
            page.until("$('trouble').innerText !== ''");
            page.is("$('answer').elements.value.value = 'true'");
            page.is(&press("Send"));
            page.until("$('one').innerText.includes('result 1200') && $('trouble').innerText === ''");

            page.is(&choose("order-2"));
            page.until("$('one').querySelector('h2')?.innerText === 'order-2'");
            page.is("asks = 0; confirm = () => ++asks > 1; sent = []; send = act; act = (...all) => (sent.push(all[0]), send(...all))");
            page.is(&press("Cancel"));
            assert_eq!(page.is("[asks, sent]"), json!([1, []]));
            page.is(&press("Cancel"));
            page.until(&line("order-2", "cancelled"));

            page.until(&line("bad", "<b id=bold> is broken"));
            assert_eq!(page.is("document.getElementById('bold') === null"), true);
            page.is(&choose("bad"));
            page.until("$('one').innerText.includes('Try again now')");
            fixed.store(true, Ordering::SeqCst);
            page.is(&press("Try again now"));
            page.until(&line("bad", "done"));
        });
        seen.await.expect("the page does all of it");
        let _ = std::fs::remove_dir_all(directory);
    });
}
