//! Delivers a webhook over HTTP to a receiver that rejects the first attempt.

use anabranch::client::Client;
use anabranch::core::node::Protocol;
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

/// Accepts one request, and returns its idempotency key and body.
fn receive(listener: &TcpListener, status: &str) -> (String, String) {
    let (mut stream, _) = listener.accept().expect("a connection");
    let mut input = BufReader::new(stream.try_clone().expect("a second handle"));
    let (mut key, mut length) = (String::new(), 0);
    loop {
        let mut line = String::new();
        input.read_line(&mut line).expect("a header");
        match line.trim_end().split_once(": ") {
            Some(("Idempotency-Key", value)) => key = value.to_string(),
            Some(("Content-Length", value)) => length = value.parse().expect("a number"),
            _ if line.trim_end().is_empty() => break,
            _ => {}
        }
    }
    let mut body = vec![0; length];
    input.read_exact(&mut body).expect("the text");
    write!(stream, "HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").expect("a response");
    (key, String::from_utf8(body).expect("text"))
}

#[test]
fn a_delivery_is_made_until_it_is_taken() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/hook", listener.local_addr().expect("an address"));
    let protocol: Arc<dyn Protocol> = Arc::new(webhooks::protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[1]).with_param("first_pause", Value::Int(20));
    let cluster = LocalCluster::start(protocol.clone(), deployment).expect("start");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    let client = runtime.block_on(async {
        let client = Client::connect(protocol.as_ref(), cluster.deployment()).await.expect("connect");
        client.call("publish", &[Value::str(&url), Value::str("hello")]).await.expect("published");
        client
    });
    let refused = receive(&listener, "503 Service Unavailable");
    let taken = receive(&listener, "200 OK");
    assert_eq!(refused.1, "hello");
    assert_eq!(refused.0.len(), 32);
    assert_eq!(refused, taken, "the second attempt is known by the key of the first");
    // The node learns of the response after a delay.
    let done = Ok(Value::tuple([Value::Int(0)]));
    let known = (0..1000).any(|_| {
        std::thread::sleep(Duration::from_millis(5));
        runtime.block_on(client.call("pending", &[])) == done
    });
    assert!(known, "it is still owed");
    cluster.stop();
}
