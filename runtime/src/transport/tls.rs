//! Mutual TLS over any non-blocking socket, for encryption and peer authentication.
//!
//! A certificate names its holder, such as `participant.2.anabranch`. The connecting side verifies the name of the node
//! that it dialled; a client does so [after the handshake](any_node). The accepting side compares the certificate's
//! name with the identity in the peer's `Hello` ([`Session::permits`]). The TLS handshake is internal to this file:
//! reads drive it, and earlier writes wait for it.
//!
//! Two TLS features are unused:
//! - `close_notify`, because frames carry the stream position, so a truncation is always detected.
//! - Session resumption, so that every connection presents a currently valid certificate.

mod any_node;

use super::channel::{ReadWrite, TlsError};
use crate::deploy::{Deployment, certificate_name};
use anabranch_core::host::{Sock, WrongPeer};
use anabranch_core::link::hello::{Dialler, Refusal};
use anabranch_core::node::NodeIndex;
use any_node::AnyNode;
use rustls::client::{Resumption, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{AlertDescription, CertificateError, ClientConfig, ClientConnection, Connection, RootCertStore};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Listed explicitly, since another library in the same program may enable older versions in rustls.
const VERSIONS: &[&rustls::SupportedProtocolVersion] = &[&rustls::version::TLS13];
/// The size of the read buffer: initially, and at most.
const FIRST_BUFFER: usize = 4 << 10;
const BUSY_BUFFER: usize = 256 << 10;
/// The most bytes that are encrypted before the socket accepts them.
const AHEAD: usize = 256 << 10;
/// A certificate that expires within this time causes a warning.
const SOON: Duration = Duration::from_secs(30 * 24 * 3600);
const NOT_ENCRYPTED: &str =
    "the other side does not encrypt: if it belongs here, give it the same deployment file, with its `tls`";
const CLOSED_EARLY: &str = "the other side closed the connection before it was encrypted: it stops, has too many \
                            connections, or its deployment file lacks `tls`";

/// Uses *ring*, which compiles in a fraction of the time that AWS-LC takes.
#[expect(deprecated, reason = "no key exchange that withstands quantum computers")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// A holder's certificate, and the authority that it trusts.
pub(super) struct Credentials {
    accepts: Arc<ServerConfig>,
    dials: Arc<ClientConfig>,
    /// The certificate names, in the order of [`Deployment::certificate_holders`].
    names: Vec<ServerName<'static>>,
    /// When the holder's certificate expires, since the Unix epoch and accurate to a day.
    ends: Duration,
    /// If the holder is a part of a replica: that part. All its peers have the same certificate.
    part: Option<Dialler>,
}

impl Credentials {
    /// A warning if the certificate expires soon.
    pub fn warning(&self) -> Option<String> {
        (Duration::from_secs(UnixTime::now().as_secs()) + SOON > self.ends).then(|| {
            "its certificate expires within 30 days, or has expired: run `anabranch certify` again, and \
             restart nodes and clients, one after the other"
                .into()
        })
    }

    /// Reads a holder's files, and verifies them as its peers will.
    pub fn open(deployment: &Deployment, dir: &Path, holder: Dialler) -> Result<Credentials, TlsError> {
        let holders = deployment.certificate_holders();
        let name = |holder: &String| {
            let odd = || TlsError::new(dir, format!("`{holder}` cannot be written into a certificate"));
            ServerName::try_from(certificate_name(holder)).map_err(|_| odd())
        };
        let names = holders.iter().map(name).collect::<Result<Vec<_>, _>>()?;

        let path = dir.join("authority.pem");
        let mut authority = RootCertStore::empty();
        for certificate in certificates(&path, &read(&path)?)? {
            authority.add(certificate).map_err(|error| TlsError::new(&path, explain(&error)))?;
        }
        let authority = Arc::new(authority);

        let path = dir.join(format!("{}.pem", holders[place(holder)]));
        let failed = |error: rustls::Error| TlsError::new(&path, explain(&error));
        let text = read(&path)?;
        let own = certificates(&path, &text)?;
        let key = PrivateKeyDer::from_pem_slice(&text)
            .map_err(|_| TlsError::new(&path, "holds no private key beside the certificate"))?;

        let provider = provider();
        let verifier = WebPkiClientVerifier::builder_with_provider(authority.clone(), provider.clone())
            .build()
            .map_err(|error| TlsError::new(&path, error.to_string()))?;
        let now = UnixTime::now();
        let valid = |at| verifier.verify_client_cert(&own[0], &own[1..], at);
        valid(now).map_err(failed)?;
        verify_server_name(&ParsedCertificate::try_from(&own[0]).map_err(failed)?, &names[place(holder)])
            .map_err(failed)?;
        // The library checks validity at a given time but does not expose the expiry, so search for it.
        let mut ends = Duration::from_secs(now.as_secs());
        for days in (0..12).rev().map(|bit| Duration::from_hours(24 << bit)) {
            if valid(UnixTime::since_unix_epoch(ends + days)).is_ok() {
                ends += days;
            }
        }

        let mut accepts = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(VERSIONS)
            .map_err(failed)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(own.clone(), key.clone_key())
            .map_err(failed)?;
        accepts.send_tls13_tickets = 0;
        let mut dials = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(VERSIONS)
            .map_err(failed)?
            .with_root_certificates(authority.clone())
            .with_client_auth_cert(own, key)
            .map_err(failed)?;
        if let Dialler::Client(_) = holder {
            let any_node = AnyNode::new(authority, provider, &names[..place(Dialler::Node(0))]);
            dials.dangerous().set_certificate_verifier(Arc::new(any_node));
        }
        dials.resumption = Resumption::disabled();
        // SNI would reveal node names to eavesdroppers.
        dials.enable_sni = false;
        let part =
            matches!(holder, Dialler::Node(node) if NodeIndex(node).part_role().is_some()).then_some(holder);
        let own = Credentials { accepts: Arc::new(accepts), dials: Arc::new(dials), names, ends, part };
        // A node reports this warning continuously, in its statistics.
        if let (Some(warning), Dialler::Client(_) | Dialler::Tool) = (own.warning(), holder) {
            tracing::warn!("{}: {warning}", path.display());
        }
        Ok(own)
    }

    fn dial(&self, node: u32) -> io::Result<ClientConnection> {
        let name = self.names.get(place(Dialler::Node(node))).expect("a node of the deployment").clone();
        ClientConnection::new(self.dials.clone(), name).map_err(io::Error::other)
    }

    /// A stream to a node over a blocking socket, after the handshake.
    pub(crate) fn blocking(&self, mut socket: TcpStream, node: u32) -> io::Result<Box<dyn ReadWrite>> {
        let mut tls = self.dial(node)?;
        while tls.is_handshaking() {
            tls.complete_io(&mut socket).map_err(|error| match error.kind() {
                ErrorKind::UnexpectedEof => io::Error::new(ErrorKind::InvalidData, CLOSED_EARLY),
                _ => explained(error),
            })?;
        }
        Ok(Box::new(Blocking(StreamOwned::new(tls, socket))))
    }
}

/// A holder's index in [`Deployment::certificate_holders`].
fn place(holder: Dialler) -> usize {
    match holder {
        Dialler::Client(_) => 0,
        Dialler::Tool => 1,
        // The replicas of a node share its certificate.
        Dialler::Node(node) => 2 + NodeIndex(node).logical().0 as usize,
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|error| {
        TlsError::new(path, format!("cannot be read: {error}\n  help: `anabranch certify` writes it"))
    })
}

fn certificates(path: &Path, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    match CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>() {
        Ok(all) if !all.is_empty() => Ok(all),
        _ => Err(TlsError::new(path, "holds no certificate")),
    }
}

/// One encrypted connection.
pub(super) struct Session {
    tls: Connection,
    own: Arc<Credentials>,
    /// Bytes read from the socket, of which `start..end` are not yet decrypted.
    input: Vec<u8>,
    start: usize,
    end: usize,
}

impl Session {
    pub fn accepted(own: &Arc<Credentials>) -> io::Result<Session> {
        let tls = ServerConnection::new(own.accepts.clone()).map_err(io::Error::other)?;
        Ok(Session::new(tls.into(), own))
    }

    pub fn dialled(own: &Arc<Credentials>, node: u32) -> io::Result<Session> {
        Ok(Session::new(own.dial(node)?.into(), own))
    }

    fn new(mut tls: Connection, own: &Arc<Credentials>) -> Session {
        tls.set_buffer_limit(Some(AHEAD));
        Session { tls, own: own.clone(), input: vec![0; FIRST_BUFFER], start: 0, end: 0 }
    }

    /// As with any [`Sock`], a short read means that no more data is available.
    pub fn read(&mut self, socket: &mut impl Sock, into: &mut [u8]) -> io::Result<usize> {
        let (mut got, mut emptied) = (0, false);
        loop {
            match self.decrypt(&mut into[got..]) {
                Ok(n) => got += n,
                Err(error) => {
                    // Send the TLS alert to the peer, if possible.
                    let _ = self.flush(socket);
                    return Err(explained(error));
                }
            }
            if got == into.len() || (emptied && got > 0) {
                return Ok(got);
            }
            if emptied {
                return Err(ErrorKind::WouldBlock.into());
            }
            match socket.read(&mut self.input) {
                // Report an early close only by a node that was dialled. Unknown clients may disconnect at any time.
                Ok(0) if self.tls.is_handshaking() && matches!(self.tls, Connection::Client(_)) => {
                    return Err(io::Error::new(ErrorKind::InvalidData, CLOSED_EARLY));
                }
                Ok(0) => return Ok(got),
                Ok(n) => {
                    (self.start, self.end) = (0, n);
                    emptied = n < self.input.len();
                    if !emptied && n < BUSY_BUFFER {
                        self.input.resize(2 * n, 0);
                    }
                }
                Err(_) if got > 0 => return Ok(got),
                Err(error) => return Err(error),
            }
        }
    }

    /// Decrypts as much buffered input as fits in `into`.
    fn decrypt(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut got = 0;
        loop {
            match self.tls.reader().read(&mut into[got..]) {
                Ok(n) => got += n,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            if got == into.len() || self.start == self.end {
                return Ok(got);
            }
            match self.tls.read_tls(&mut &self.input[self.start..self.end])? {
                // Ignore data after `close_notify`.
                0 => self.start = self.end,
                n => self.start += n,
            }
            self.tls.process_new_packets().map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
        }
    }

    /// Encrypts and writes, at most [`AHEAD`] bytes ahead of the socket.
    pub fn write(&mut self, socket: &mut impl Sock, from: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut taken = 0;
        for slice in from {
            let mut rest = &slice[..];
            while !rest.is_empty() {
                let n = self.tls.writer().write(rest)?;
                (taken, rest) = (taken + n, &rest[n..]);
                if n == 0 && (self.tls.is_handshaking() || !self.flush(socket)?) {
                    return if taken > 0 { Ok(taken) } else { Err(ErrorKind::WouldBlock.into()) };
                }
            }
        }
        self.flush(socket)?;
        Ok(taken)
    }

    /// Writes the pending ciphertext. Returns whether all of it was written.
    pub fn flush(&mut self, socket: &mut impl Sock) -> io::Result<bool> {
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut Output(socket)) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Checks that the certificate of a dialled node names `node`.
    pub fn verify(&self, node: u32) -> Result<(), WrongPeer> {
        let shown =
            self.tls.peer_certificates().and_then(<[_]>::first).ok_or(rustls::Error::NoCertificatesPresented);
        let name = &self.own.names[place(Dialler::Node(node))];
        shown
            .and_then(|shown| verify_server_name(&ParsedCertificate::try_from(shown)?, name))
            .map_err(|error| WrongPeer(explain(&error)))
    }

    /// Checks that the peer's certificate names `who`, the identity that its `Hello` claims.
    pub fn permits(&self, who: Dialler) -> Result<(), Refusal> {
        let shown = self.tls.peer_certificates().and_then(<[_]>::first);
        let holder = self.own.part.filter(|_| who != Dialler::Tool).unwrap_or(who);
        let named = shown.zip(self.own.names.get(place(holder))).is_some_and(|(shown, name)| {
            ParsedCertificate::try_from(shown).and_then(|shown| verify_server_name(&shown, name)).is_ok()
        });
        if named { Ok(()) } else { Err(Refusal::Right(who)) }
    }
}

/// Adapts a [`Sock`] to the `Write` trait that rustls needs.
struct Output<'a, S>(&'a mut S);

impl<S: Sock> Write for Output<'_, S> {
    fn write(&mut self, from: &[u8]) -> io::Result<usize> {
        self.0.write(&[IoSlice::new(from)])
    }
    fn write_vectored(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.write(from)
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A blocking stream whose errors say what to do.
struct Blocking(StreamOwned<ClientConnection, TcpStream>);

impl Read for Blocking {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self.0.read(into) {
            // Peers do not send `close_notify`.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(0),
            other => other.map_err(explained),
        }
    }
}

impl Write for Blocking {
    fn write(&mut self, from: &[u8]) -> io::Result<usize> {
        self.0.write(from).map_err(explained)
    }
    fn flush(&mut self) -> io::Result<()> {
        self.0.flush().map_err(explained)
    }
}

/// Rewrites a rustls error as a message that says what to do. Returns other errors unchanged.
fn explained(error: io::Error) -> io::Error {
    use rustls::Error::{AlertReceived, InvalidCertificate, NoCertificatesPresented};
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(cause @ (InvalidCertificate(_) | NoCertificatesPresented | AlertReceived(_))) => {
            io::Error::new(ErrorKind::InvalidData, WrongPeer(explain(cause)))
        }
        Some(cause) => io::Error::new(ErrorKind::InvalidData, explain(cause)),
        None => error,
    }
}

fn explain(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(fault) => format!("the certificate {}", describe(fault)),
        rustls::Error::NoCertificatesPresented => "the other side shows no certificate".to_string(),
        rustls::Error::InvalidMessage(_) => NOT_ENCRYPTED.to_string(),
        rustls::Error::AlertReceived(alert) => {
            let fault = match alert {
                AlertDescription::CertificateExpired => CertificateError::Expired,
                AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                    CertificateError::UnknownIssuer
                }
                alert => return format!("the other side ended the handshake: {alert:?}"),
            };
            format!("the other side says that the certificate shown to it {}", describe(&fault))
        }
        other => other.to_string(),
    }
}

fn describe(fault: &CertificateError) -> String {
    match fault {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired: run `anabranch certify` again, and restart its holder".to_string()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet: compare the clocks".to_string()
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is of another authority: all of a deployment need files of one `anabranch certify`".to_string()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let holder = |name: &str| name.split('"').nth(1).unwrap_or(name).to_string();
            let presented: Vec<String> = presented.iter().map(|name| holder(name)).collect();
            format!(
                "is that of {}, not of {}: check the addresses and the files",
                presented.join(", "),
                expected.to_str()
            )
        }
        other => format!("cannot be used: {other}"),
    }
}
