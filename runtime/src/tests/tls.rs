//! Deployments with TLS: which certificates are accepted, with which rights, and the errors for all others.

use super::calls::runtime;
use super::links::Relay;
use super::mock::*;
use crate::client::{Client, LoadClient, LoadOptions};
use crate::control::Control;
use crate::deploy::{Deployment, certificate_name};
use crate::embed::LocalCluster;
use crate::transport::tls::provider;
use anabranch_core::data::Bytes;
use anabranch_core::link::frame::{self, Header, Kind};
use anabranch_core::link::hello::{self, Dialler, Hello, Refusal};
use anabranch_core::link::version::Version;
use anabranch_core::node::{NodeIndex, Protocol};
use anabranch_test_support::TempDir;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new(name: &str) -> Authority {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let pem = params.self_signed(&key).expect("a certificate").pem();
        Authority { pem, issuer: Issuer::new(params, key) }
    }

    /// Writes `file`, with a certificate that names `holder` and expires at the end of the year `until`.
    fn certify(&self, dir: &Path, file: &str, holder: &str, until: i32) {
        let mut params = CertificateParams::new([certificate_name(holder)]).expect("a name");
        params.not_after = date_time_ymd(until, 12, 31);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate").pem();
        std::fs::write(dir.join(format!("{file}.pem")), certificate + &key.serialize_pem()).expect("write");
    }

    /// Enables TLS for a deployment, with certificates in `dir`.
    fn encrypt(&self, mut deployment: Deployment, dir: &Path) -> Deployment {
        std::fs::create_dir_all(dir).expect("a folder");
        std::fs::write(dir.join("authority.pem"), &self.pem).expect("write");
        for holder in deployment.certificate_holders() {
            self.certify(dir, &holder, &holder, 4000);
        }
        deployment.tls = Some(dir.to_path_buf());
        deployment
    }
}

/// Two nodes, of which one relays requests to the other.
fn relay() -> Arc<dyn Protocol> {
    Mock::new(Relay::default(), &["front", "back"]).shared()
}

/// Sends `requests` requests of `size` bytes, and checks the responses.
fn ask(protocol: &dyn Protocol, deployment: &Deployment, requests: u64, size: usize) {
    let options = LoadOptions { timeout: Duration::from_secs(60), ..LoadOptions::default() };
    let mut client = LoadClient::connect(protocol, deployment, options).expect("connect");
    for token in 0..requests {
        client.submit(ASK, &vec![token as u8; size], None, token);
    }
    let mut done = Vec::new();
    while client.open() > 0 {
        client.poll(Duration::from_secs(5), &mut done).expect("poll");
    }
    assert_eq!(done.len() as u64, requests);
    for completion in done {
        let expect = vec![completion.token as u8; size];
        assert!(completion.outcome.as_deref() == Ok(&expect[..]), "{} of {size} bytes", completion.token);
    }
}

#[test]
fn nodes_and_clients_talk_encrypted() {
    let (dir, protocol) = (TempDir::new("encrypted"), relay());
    let deployment = Deployment::local(protocol.as_ref(), &[1, 1]);
    let (ours, next) = (Authority::new("ours"), Authority::new("next"));
    let deployment = ours.encrypt(deployment, dir.path());
    // Trust two authorities at once, as during a rotation.
    std::fs::write(dir.join("authority.pem"), format!("{}{}", ours.pem, next.pem)).expect("write");
    next.certify(dir.path(), "client", "client", 4000);
    let cluster = LocalCluster::start(protocol.clone(), deployment).expect("start");
    ask(protocol.as_ref(), cluster.deployment(), 2_000, 50);
    // More than sockets and buffers hold.
    ask(protocol.as_ref(), cluster.deployment(), 40, 1_000_000);
    let answer = runtime().block_on(async {
        let client = Client::connect(protocol.as_ref(), cluster.deployment()).await.expect("connect");
        client.call_raw(ASK, Bytes::copy_from_slice(b"hello"), None).await
    });
    assert_eq!(answer.as_deref(), Ok(&b"hello"[..]));
    for node in 0..2 {
        let mut control =
            Control::connect(protocol.as_ref(), cluster.deployment(), NodeIndex(node)).expect("control");
        let counters = control.stats().expect("stats").counters;
        assert_eq!((counters.malformed, counters.refused, counters.broken_links), (0, 0, 0));
    }
}

/// Sends a `Hello` that claims `who` to the first node, with the certificate in `file` or without TLS. Returns the
/// outcome.
fn handshake(protocol: &dyn Protocol, deployment: &Deployment, file: Option<&str>, who: Dialler) -> String {
    let socket = TcpStream::connect(deployment.addresses().expect("addresses")[0]).expect("connect");
    socket.set_read_timeout(Some(Duration::from_secs(10))).expect("timeout");
    let dir = deployment.tls.as_ref().expect("encrypted");
    let mut stream: Box<dyn crate::transport::channel::ReadWrite> = match file {
        None => Box::new(socket),
        Some(file) => {
            let text = std::fs::read(dir.join(format!("{file}.pem"))).expect("read");
            let own = CertificateDer::pem_slice_iter(&text).collect::<Result<_, _>>().expect("a certificate");
            let key = PrivateKeyDer::from_pem_slice(&text).expect("a key");
            let mut authority = RootCertStore::empty();
            let path = dir.join("authority.pem");
            authority.add(CertificateDer::from_pem_file(path).expect("a certificate")).expect("an authority");
            let config = ClientConfig::builder_with_provider(provider())
                .with_safe_default_protocol_versions()
                .expect("versions")
                .with_root_certificates(authority)
                .with_client_auth_cert(own, key)
                .expect("a key that fits");
            let name = certificate_name("front.0").try_into().expect("a name");
            Box::new(StreamOwned::new(
                ClientConnection::new(Arc::new(config), name).expect("a session"),
                socket,
            ))
        }
    };
    let hello = Hello {
        archive: 0,
        deployment: deployment.id(),
        version: Version::new(protocol, who),
        layout: hello::layout_hash(&deployment.layout()),
        durability: 0,
        at: 0,
        slot: Default::default(),
        extent: Default::default(),
        from: who,
        to: 0,
        incarnation: 1,
        boot: 1,
        peer_boot: 0,
        received: 0,
    };
    let mut bytes = Vec::new();
    frame::push(&mut bytes, Header::side(Kind::Hello), &hello.encode());
    stream.write_all(&bytes).expect("write");
    let mut input = Vec::new();
    loop {
        match frame::parse(&input, 1000) {
            Ok(None) => {}
            Ok(Some((Header { kind: Kind::Reject, .. }, payload, _))) => {
                return Refusal::decode(payload).to_string();
            }
            Ok(Some((header, ..))) => return format!("{:?}", header.kind),
            Err(error) => return error.to_string(),
        }
        let mut chunk = [0; 1000];
        match stream.read(&mut chunk) {
            Ok(0) => return "closed".to_string(),
            Ok(n) => input.extend_from_slice(&chunk[..n]),
            Err(error) => return error.to_string(),
        }
    }
}

#[test]
fn a_certificate_gives_the_rights_of_its_holder() {
    let (dir, protocol, ours) = (TempDir::new("rights"), relay(), Authority::new("ours"));
    let deployment = ours.encrypt(Deployment::local(protocol.as_ref(), &[1, 2]), dir.path());
    ours.certify(dir.path(), "old", "client", 2001);
    Authority::new("theirs").certify(dir.path(), "strange", "client", 4000);
    let cluster = LocalCluster::start(protocol.clone(), deployment).expect("start");
    let deployment = cluster.deployment();
    let cases = [
        (Some("client"), Dialler::Client(7), "Welcome", ""),
        (Some("operator"), Dialler::Tool, "Welcome", ""),
        (Some("client"), Dialler::Tool, "not that of an operator", "not that of an operator"),
        (Some("operator"), Dialler::Client(7), "not that of a client", "not that of a client"),
        (Some("client"), Dialler::Node(1), "not that of node 1", "not that of node 1"),
        (Some("back.0"), Dialler::Node(2), "not that of node 2", "not that of node 2"),
        (Some("operator"), Dialler::Node(99), "not that of node 99", "not that of node 99"),
        (Some("old"), Dialler::Client(7), "CertificateExpired", "the certificate has expired"),
        (Some("strange"), Dialler::Client(7), "UnknownCA", "of another authority"),
        (None, Dialler::Client(7), "the other side encrypts", "the other side does not encrypt"),
    ];
    for (file, who, error_text, noted) in cases {
        let answer = handshake(protocol.as_ref(), deployment, file, who);
        assert!(answer.contains(error_text), "{file:?} as {who:?}: {answer}");
        let mut control = Control::connect(protocol.as_ref(), deployment, NodeIndex(0)).expect("control");
        let counters = control.stats().expect("stats").counters;
        let reasons = [counters.malformed_reason, counters.refused_reason];
        assert!(reasons.iter().any(|reason| reason.contains(noted)), "{file:?} as {who:?}: {reasons:?}");
        assert_eq!(counters.broken_links, 0, "{file:?} as {who:?}");
    }
    ask(protocol.as_ref(), deployment, 10, 50);
}

/// The error that a tool gets when it connects to the first node.
fn error_text(protocol: &dyn Protocol, deployment: &Deployment) -> String {
    Control::connect(protocol, deployment, NodeIndex(0)).err().expect("it cannot work").to_string()
}

#[test]
fn wrong_certificate_files_are_explained() {
    let (dir, protocol, ours) = (TempDir::new("files"), relay(), Authority::new("ours"));
    let plain = Deployment::local(protocol.as_ref(), &[1, 1]);
    let encrypted = ours.encrypt(plain.clone(), &dir.join("ours"));
    let plain = LocalCluster::start(protocol.clone(), plain).expect("start");
    let encrypted = LocalCluster::start(protocol.clone(), encrypted).expect("start");
    let error_text = |deployment: &Deployment| error_text(protocol.as_ref(), deployment);
    let check = |text: String, expect: &str| assert!(text.contains(expect), "{text}");

    let mut deployment = encrypted.deployment().clone();
    deployment.tls = None;
    check(error_text(&deployment), "the other side encrypts, this one does not");
    deployment = plain.deployment().clone();
    deployment.tls = encrypted.deployment().tls.clone();
    check(error_text(&deployment), "closed the connection before it was encrypted");

    deployment = encrypted.deployment().clone();
    let mut swapped: Vec<SocketAddr> = deployment.addresses().expect("addresses");
    swapped.reverse();
    deployment.set_addresses(&swapped);
    check(
        error_text(&deployment),
        "is that of back.0.anabranch, not of front.0.anabranch: check the addresses",
    );

    deployment = Authority::new("theirs").encrypt(encrypted.deployment().clone(), &dir.join("theirs"));
    check(error_text(&deployment), "the certificate is of another authority");

    let own = dir.join("own");
    deployment = ours.encrypt(encrypted.deployment().clone(), &own);
    ours.certify(&own, "operator", "operator", 2001);
    check(
        error_text(&deployment),
        "operator.pem: the certificate has expired: run `anabranch certify` again",
    );
    ours.certify(&own, "operator", "client", 4000);
    check(
        error_text(&deployment),
        "operator.pem: the certificate is that of client.anabranch, not of operator.anabranch",
    );
    std::fs::write(own.join("operator.pem"), "").expect("write");
    check(error_text(&deployment), "operator.pem: holds no certificate");
    std::fs::remove_file(own.join("operator.pem")).expect("remove");
    check(error_text(&deployment), "operator.pem: cannot be read");
    ours.certify(&own, "front.0", "back.0", 4000);
    deployment.set_addresses(&[SocketAddr::from(([127, 0, 0, 1], 0)); 2]);
    let error = LocalCluster::start(protocol.clone(), deployment).err().expect("it cannot work");
    check(error.to_string(), "front.0: ");
    check(error.to_string(), "the certificate is that of back.0.anabranch, not of front.0.anabranch");
}

#[test]
fn nodes_of_two_authorities_do_not_meet_and_say_so() {
    let (dir, protocol) = (TempDir::new("authorities"), relay());
    let mut deployment = Deployment::local(protocol.as_ref(), &[1, 1]);
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("bind"));
    let addresses = listeners.each_ref().map(|l| l.local_addr().expect("address")).to_vec();
    deployment.set_addresses(&addresses);
    let mut nodes = Vec::new();
    for (listener, (node, name)) in listeners.into_iter().zip([(0, "ours"), (1, "theirs")]) {
        let own = Authority::new(name).encrypt(deployment.clone(), &dir.join(name));
        let (remote, _, worker) = super::start_alone(&protocol, &own, node, listener, &addresses);
        nodes.push((own, remote, worker));
    }
    let until = Instant::now() + Duration::from_secs(30);
    for (node, (own, ..)) in (0..).map(NodeIndex).zip(&nodes) {
        let mut control = Control::connect(protocol.as_ref(), own, node).expect("control");
        while !control.stats().expect("stats").counters.malformed_reason.contains("is of another authority") {
            assert!(Instant::now() < until, "node {} says nothing", node.0);
        }
    }
    assert!(nodes.iter().all(|(_, remote, _)| !remote.ready()));
}
