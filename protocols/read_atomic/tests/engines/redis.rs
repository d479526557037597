//! Tests Redis in real configurations: unsafe settings, restricted users, a slow start and TLS. Each test returns
//! early if Redis is not installed.

use super::servers::{Durable, Redis};
use super::{assert_warnings, bytes, runtime};
use anabranch::Bytes;
use anabranch_read_atomic::service::{connect, connect_lossy};
use anabranch_read_atomic::storage;
use std::time::{Duration, Instant};

fn warnings(url: &str) -> Vec<storage::Warning> {
    runtime().block_on(async { storage::Redis::connect(url).await.expect("connected").warnings().await })
}

#[test]
fn unsafe_settings_are_refused() {
    let Some(server) = Redis::start("redis-settings") else { return };
    assert_warnings(&warnings(&server.url()), &[]);
    for (name, risky, safe) in [
        ("appendfsync", "everysec", "always"),
        ("no-appendfsync-on-rewrite", "yes", "no"),
        ("appendonly", "no", "yes"),
    ] {
        assert_eq!(server.cli(&["config", "set", name, risky]), "OK");
        assert_warnings(&warnings(&server.url()), &[&format!("set `{name} {safe}`")]);
        assert!(
            connect(&server.url()).is_err_and(|error| error.to_string().contains("--allow-lossy-storage"))
        );
        connect_lossy(&server.url()).expect("it is allowed");
        assert_eq!(server.cli(&["config", "set", name, safe]), "OK");
    }
}

#[test]
fn eviction_is_refused_or_reported_as_unknown() {
    let options = ["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"];
    let Some(server) = Redis::start_with("redis-eviction", &options) else { return };
    assert!(connect(&server.url()).is_err_and(|error| error.to_string().contains("evicts keys")));
    assert_eq!(server.cli(&["acl", "setuser", "limited", "on", ">pw", "~*", "+@all", "-@dangerous"]), "OK");
    let unknown = [
        "cannot read the eviction policy",
        "`appendonly yes`",
        "`appendfsync always`",
        "`no-appendfsync-on-rewrite no`",
    ];
    let limited = format!("redis://limited:pw@127.0.0.1:{}", server.port);
    assert_warnings(&warnings(&limited), &unknown);
    connect(&limited).expect("settings that cannot be read are not refused");
}

#[test]
fn a_server_that_loads_its_data_is_waited_for() {
    // Each key takes 50 ms to load, and requests are served between keys.
    let options = "--appendonly no --rdbcompression no --key-load-delay 50000 --loading-process-events-interval-bytes 1024";
    let options: Vec<&str> = options.split(' ').collect();
    let Some(mut server) = Redis::start_with("redis-loading", &options) else { return };
    let (url, value) = (server.url(), "x".repeat(1024));
    let before = connect_lossy(&url).expect("connected");
    let pairs = (0..2000).map(|n| (n.to_string(), Bytes::from(value.clone()))).collect();
    runtime().block_on(before.write(pairs)).expect("written");
    assert_eq!(server.cli(&["save"]), "OK");
    server.kill();
    server.restart();

    let opening = std::thread::spawn(move || connect_lossy(&url));
    let began = Instant::now();
    while !server.cli(&["info", "errorstats"]).contains("errorstat_LOADING") {
        assert!(began.elapsed() < Duration::from_secs(30), "no request was refused");
        std::thread::sleep(Duration::from_millis(20));
    }
    // The first read finds the old connection closed, and the second one dials. `InvalidInput` would not be retried.
    let read = || runtime().block_on(before.read(vec!["7".into()])).map_err(|error| error.kind());
    assert!(read().is_err());
    assert_eq!(read(), Err(std::io::ErrorKind::ResourceBusy));

    assert_eq!(server.cli(&["config", "set", "key-load-delay", "0"]), "OK");
    let after = opening.join().expect("no panic").expect("connected");
    assert_eq!(runtime().block_on(after.read(vec!["7".into()])).expect("read"), [bytes(&value)]);
}

#[cfg(feature = "tls")]
#[test]
fn tls_checks_what_the_url_asks_for() {
    let files = super::certificates::Certificates::new("redis-certificates");
    // `stranger.pem` did not sign the server's certificate. `holder.pem`, below, is a client certificate.
    let [ca, stranger, certificate, key] =
        ["ca.pem", "stranger.pem", "server.pem", "server.key"].map(|file| files.path(file));
    let port = super::servers::free_port().to_string();
    #[rustfmt::skip]
    let options = [
        "--tls-port", port.as_str(), "--tls-cert-file", &certificate, "--tls-key-file", &key, "--tls-ca-cert-file", &ca,
        "--tls-auth-clients", "no",
    ];
    let Some(server) = Redis::start_with("redis-tls", &options) else { return };
    assert_eq!(server.cli(&["ping"]), "PONG");
    let url = |host: &str, query: &str| format!("rediss://{host}:{port}/1?{query}");
    let trusting = format!("ssl_ca_certs={ca}");

    // A value larger than the buffers of TLS and the socket.
    let (storage, large) =
        (connect(&url("127.0.0.1", &trusting)).expect("connected"), Bytes::from(vec![7u8; 4 << 20]));
    runtime().block_on(async {
        super::check_storage_contract(storage.as_ref()).await;
        storage.write(vec![("large".into(), large.clone())]).await.expect("written");
        assert!(storage.read(vec!["large".into()]).await.expect("read") == [Some(large.clone())]);
    });

    for (host, query, refusal) in [
        ("127.0.0.1", String::new(), Some("UnknownIssuer")),
        ("127.0.0.1", format!("ssl_ca_certs={stranger}"), Some("UnknownIssuer")),
        ("127.0.0.1", "ssl_cert_reqs=none".to_string(), None),
        ("localhost", trusting.clone(), Some("not valid for name")),
        ("localhost", format!("{trusting}&ssl_check_hostname=false"), None),
        ("localhost", "ssl_check_hostname=false".to_string(), Some("UnknownIssuer")),
        ("127.0.0.1", format!("ssl_ca_certs={key}"), Some("cannot read certificates")),
        ("127.0.0.1", "ssl_cert_reqs=perhaps".to_string(), Some("invalid parameter `ssl_cert_reqs`")),
    ] {
        super::assert_connects(&url(host, &query), refusal);
    }
    super::assert_connects(&format!("{}?{trusting}", server.url()), Some("only rediss://"));

    assert_eq!(server.cli(&["config", "set", "tls-auth-clients", "yes", "tls-protocols", "TLSv1.2"]), "OK");
    super::assert_connects(&url("127.0.0.1", &trusting), Some("handshake failed"));
    let identity = format!(
        "{trusting}&ssl_certfile={}&ssl_keyfile={}",
        files.path("holder.pem"),
        files.path("holder.key")
    );
    super::assert_connects(&url("127.0.0.1", &identity), None);
}
