//! Opens the samples of format 3, and checks their contents.

use super::*;
use serde_json::json;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

/// Declares the tests `RELEASE::CHECK`, which run each check on the samples of that release.
macro_rules! checks {
    ($module:ident, $release:literal: $($check:ident)*) => {
        mod $module {$(
            #[test]
            fn $check() {
                super::$check($release);
            }
        )*}
    };
}
checks!(of_6cdbc3ae, "6cdbc3ae": kv scaled_kv kv_backup log read_atomic workflows);
checks!(of_e5e9d38b, "e5e9d38b": kv scaled_kv kv_backup log read_atomic workflows
    workflow_tables two_pc_scaled multi_paxos_scaled);
checks!(of_91dbf975, "91dbf975": kv scaled_kv kv_backup log read_atomic workflows
    workflow_tables two_pc_scaled multi_paxos_scaled multi_paxos_sharded);

fn connect(port: u16) -> TcpStream {
    let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    socket
}

/// Sends a pipeline of inline Redis commands, and asserts the replies.
fn assert_replies(port: u16, commands: &str, expected: &str) {
    let mut socket = connect(port);
    socket.write_all(commands.as_bytes()).unwrap();
    let mut replies = BufReader::new(socket).lines();
    for line in expected.lines() {
        assert_eq!(replies.next().unwrap().unwrap(), line);
    }
}

fn check_kv_contents(port: u16) {
    let (mut commands, mut expected) = (String::new(), String::new());
    for i in 0..2000 {
        let value = format!("wert ü {i}");
        commands += &format!("GET key:{i}\r\n");
        expected += &format!("${}\n{value}\n", value.len());
    }
    assert_replies(port, &commands, &expected);
    let commands = "HGET h f\r\nSISMEMBER s m\r\nEXPIRETIME later\r\nGET gone\r\nINCR new\r\n";
    assert_replies(port, commands, "$1\nv\n:1\n:4102444800\n$-1\n:1\n");
}

fn check_kv(release: &str, directory: &str, flags: &[&str]) {
    let sample = Sample::format3(release, &[format!("data/{directory}").as_str()]);
    // Without its deployment file, the store chooses free ports.
    fs::remove_file(sample.root.join(directory).join("kv.toml")).unwrap();
    let mut store =
        sample.start(&[&["kv", "--dir", directory, "--port", "0", "--format", "json"][..], flags].concat());
    check_kv_contents(store.kv_port());
}

fn kv(release: &str) {
    check_kv(release, "kv", &[]);
}

fn scaled_kv(release: &str) {
    check_kv(release, "kv-scaled", &["--scaled"]);
}

fn kv_backup(release: &str) {
    let sample = Sample::format3(release, &["data/backup.kv"]);
    let mut store = sample.start(&["kv", "--memory", "--port", "0", "--format", "json"]);
    let port = store.kv_port();
    sample.run(&["kv", "restore", "backup.kv", "--port", port.to_string().as_str()]);
    check_kv_contents(port);
}

fn log(release: &str) {
    let sample = Sample::format3(release, &["data/log.toml", "data/log-data"]);
    sample.remove_addresses("log.toml");
    let _supervisor = sample.deploy("log.toml");
    let expected: String = (0..5).map(|i| format!("{i}\trecord {i}\n")).collect();
    let read = || sample.output(&["log", "read", "log.toml", "orders"]);
    eventually("the log is readable", || read().status.success());
    assert_eq!(String::from_utf8_lossy(&read().stdout), expected);
}

/// Sends an HTTP request, and returns the body of the response.
fn http(port: u16, method: &str, path: &str, body: &str) -> String {
    let mut socket = connect(port);
    let headers = format!("Host: 127.0.0.1:{port}\r\nConnection: close\r\nContent-Length: {}", body.len());
    socket.write_all(format!("{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 2"), "{method} {path}: {response}");
    response.split_once("\r\n\r\n").unwrap().1.to_string()
}

fn read_atomic(release: &str) {
    let sample = Sample::format3(release, &["data/atomic.redb"]);
    let mut service =
        sample.start(&["read-atomic", "--storage", "file:atomic.redb", "--http", "127.0.0.1:0"]);
    let port = service.http_port();
    let transaction = http(port, "POST", "/", "");
    assert_eq!(http(port, "GET", &format!("/{transaction}/alice"), ""), "90");
    assert_eq!(http(port, "GET", &format!("/{transaction}/bob"), ""), "110");
}

/// Responds to one call of a workflow function.
fn answer(socket: &mut TcpStream, function: fn(&[Value]) -> Value) -> std::io::Result<()> {
    let (mut request, mut length) = (BufReader::new(&*socket), 0usize);
    for header in (&mut request).lines() {
        let header = header?.to_ascii_lowercase();
        if header.is_empty() {
            break;
        }
        if let Some(value) = header.strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
    }
    let mut body = vec![0u8; length];
    request.read_exact(&mut body)?;
    let call: Value = serde_json::from_slice(&body)?;
    let reply = function(call["steps"].as_array().unwrap()).to_string();
    write!(socket, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{reply}", reply.len())
}

/// Serves a workflow function, which gets the steps so far. Returns the argument that registers it.
fn host(name: &str, function: fn(&[Value]) -> Value) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let argument = format!("{name}=http://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut socket in listener.incoming().map_while(Result::ok) {
            // The service retries a call that fails.
            let _ = answer(&mut socket, function);
        }
    });
    argument
}

fn workflows(release: &str) {
    let sample = Sample::format3(release, &["data/workflows"]);
    // Without its deployment file, the node chooses a free port.
    fs::remove_file(sample.root.join("workflows/workflows.toml")).unwrap();
    let function = host("order", |steps| match steps {
        [] => json!({ "step": "charge", "value": "charged again" }),
        [_] => json!({ "signal": "approved" }),
        [charge, ..] => json!({ "result": charge["value"] }),
    });
    let mut service = sample.start(&["workflows", "serve", function.as_str(), "--http", "127.0.0.1:0"]);
    let port = service.http_port();
    http(port, "POST", "/runs/o1/signal/approved", "true");
    assert_eq!(http(port, "POST", "/call/order/o1", "[1]").trim(), "\"first receipt\"");
}

/// The next command of a script. After the last one, the function returns the values of all steps.
fn next_command(script: &[Value], steps: &[Value]) -> Value {
    let result = json!({ "do": "return", "value": Vec::from_iter(steps.iter().map(|step| &step["value"])) });
    json!({ "version": 2, "commands": [script.get(steps.len()).unwrap_or(&result)] })
}

/// Committed rows, a run that waits for a signal, and a run within a transaction.
fn workflow_tables(release: &str) {
    let sample = Sample::format3(release, &["data/shop"]);
    fs::remove_file(sample.root.join("shop/workflows.toml")).unwrap();
    let order = host("shop.order", |steps| {
        let add = |amount: i64| json!({ "do": "add", "table": "stock", "key": "book", "amount": amount });
        let payment = json!({ "by": "zoë", "cents": [1200, null] });
        let script = [
            add(5),
            json!({ "do": "transaction" }),
            add(-1),
            json!({ "do": "put", "table": "paid", "key": 17, "value": payment }),
            json!({ "do": "commit" }),
            json!({ "do": "run", "step": "charge" }),
            json!({ "do": "signal", "name": "approved" }),
        ];
        next_command(&script, steps)
    });
    let transfer = host("shop.move", |steps| {
        let add = |key, amount| json!({ "do": "add", "table": "cash", "key": key, "amount": amount });
        let script =
            [json!({ "do": "transaction" }), add("alice", -10), add("bob", 10), json!({ "do": "commit" })];
        next_command(&script, steps)
    });
    let report = host("shop.report", |steps| {
        let get = |table, key: Value| json!({ "do": "get", "table": table, "key": key });
        let rows =
            [("stock", json!("book")), ("paid", json!(17)), ("cash", json!("alice")), ("cash", json!("bob"))];
        next_command(&rows.map(|(table, key)| get(table, key)), steps)
    });
    let mut service = sample.start(&[
        "workflows",
        "serve",
        &order,
        &transfer,
        &report,
        "--dir",
        "shop",
        "--http",
        "127.0.0.1:0",
    ]);
    let port = service.http_port();
    http(port, "POST", "/runs/o1/signal/approved", "true");
    let steps: Value = serde_json::from_str(&http(port, "POST", "/call/shop.order/o1", "null")).unwrap();
    assert_eq!(json!([steps[0], steps[2], steps[5]]), json!([5, 4, "first receipt"]));
    eventually("the transaction commits", || http(port, "GET", "/runs/m1", "").contains("commit"));
    let rows: Value = serde_json::from_str(&http(port, "POST", "/call/shop.report/r1", "null")).unwrap();
    assert_eq!(rows, json!([4, { "by": "zoë", "cents": [1200, null] }, -10, 10]));
}

fn two_pc_scaled(release: &str) {
    let (sample, file) = (Sample::deployment(release, "two_pc_scaled"), "two_pc_scaled.toml");
    sample.remove_addresses(file);
    let _supervisor = sample.deploy(file);
    let events =
        |partition| fs::read_to_string(sample.root.join(format!("events/participant.0.{partition}.events")));
    for payload in (0..8).map(|i| format!("pay-{i}")) {
        let is_applied =
            || (0..2).any(|partition| events(partition).is_ok_and(|text| text.contains(&payload)));
        eventually(&format!("{payload} is applied"), is_applied);
    }
}

fn check_multi_paxos(sample: &Sample, file: &str, values: impl Iterator<Item = String>) {
    sample.remove_addresses(file);
    let _supervisor = sample.deploy(file);
    assert_values(sample, file, values);
}

fn multi_paxos_scaled(release: &str) {
    let sample = Sample::deployment(release, "multi_paxos_scaled");
    check_multi_paxos(&sample, "multi_paxos_scaled.toml", numbered_values(20));
}

fn multi_paxos_sharded(release: &str) {
    let sample = Sample::deployment(release, "multi_paxos_sharded");
    check_multi_paxos(&sample, "multi_paxos_sharded.toml", numbered_values(30));
}

#[test]
fn cloned_multi_paxos() {
    check_multi_paxos(&Sample::cloned(), "cloned.toml", cloned_values());
}
