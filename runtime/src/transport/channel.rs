//! Channels: sockets that use TLS, or prove a secret, as the deployment requires, transparently to their users.

use super::preamble::Introduction;
use super::proof::Handshake;
use super::tls::{Credentials, Session};
use crate::deploy::{Deployment, Secret};
use anabranch_core::host::{Fill, Sock, WrongPeer, append_by};
use anabranch_core::link::hello::{Dialler, Refusal};
use std::io::{self, IoSlice, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Why a certificate cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}", .path.display())]
pub struct TlsError {
    /// The certificate's file.
    pub path: PathBuf,
    /// A description of the problem, with advice.
    pub reason: String,
}

impl TlsError {
    pub(super) fn new(path: &Path, reason: impl Into<String>) -> TlsError {
        TlsError { path: path.to_path_buf(), reason: reason.into() }
    }
}

/// What a process shows to the others. An `insecure` deployment has neither.
#[derive(Clone)]
pub(crate) struct Security {
    tls: Option<Arc<Credentials>>,
    secret: Option<Secret>,
    holder: Dialler,
    /// Whether a connection must first tell a worker which node it is for.
    introduces: bool,
}

impl Security {
    /// Loads the credentials that the deployment requires of `holder`: a node, a client or an operator.
    pub fn new(deployment: &Deployment, holder: Dialler) -> Result<Security, TlsError> {
        let tls = deployment.tls.as_ref().map(|dir| Credentials::open(deployment, dir, holder));
        let secret = deployment.needs_secret().then(|| deployment.secret.clone());
        let introduces = deployment.is_multiplexed() && !matches!(holder, Dialler::Node(_));
        Ok(Security { tls: tls.transpose()?.map(Arc::new), secret, holder, introduces })
    }

    /// A warning if the certificate expires soon.
    pub fn warning(&self) -> Option<String> {
        self.tls.as_ref()?.warning()
    }

    /// Wraps a connection that a node has accepted at `address`.
    pub fn accepted<S>(&self, socket: S, address: SocketAddr) -> io::Result<Channel<S>> {
        let node = if let Dialler::Node(node) = self.holder { node } else { u32::MAX };
        let session = self.tls.as_ref().map(Session::accepted).transpose()?;
        let handshake = self.secret.as_ref().map(|secret| Handshake::new(secret, false, node, address));
        Ok(Channel {
            socket,
            introduction: None,
            session: session.map(Box::new),
            handshake: handshake.map(Box::new),
        })
    }

    /// Wraps an outgoing connection to `node` at `address`.
    pub fn dialled<S>(&self, socket: S, node: u32, address: SocketAddr) -> io::Result<Channel<S>> {
        let session = self.tls.as_ref().map(|own| Session::dialled(own, node)).transpose()?;
        let handshake = self.secret.as_ref().map(|secret| Handshake::new(secret, true, node, address));
        let introduction = self.introduces.then(|| Introduction::new(node));
        Ok(Channel {
            socket,
            introduction,
            session: session.map(Box::new),
            handshake: handshake.map(Box::new),
        })
    }

    /// Like [`Security::dialled`], with a blocking socket for tools.
    pub(crate) fn blocking(&self, socket: TcpStream, node: u32) -> io::Result<Box<dyn ReadWrite>> {
        let (address, mut socket) = (socket.peer_addr()?, Blocking(socket));
        if self.introduces {
            Introduction::new(node).finish(&mut socket)?;
        }
        match &self.tls {
            Some(own) => own.blocking(socket.0, node),
            None => Ok(Box::new(Channel { introduction: None, ..self.dialled(socket, node, address)? })),
        }
    }
}

struct Blocking(TcpStream);

impl Sock for Blocking {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.read(into)
    }
    fn write(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.write_vectored(from)
    }
    fn connected(&mut self) -> io::Result<bool> {
        Ok(true)
    }
}

impl Read for Channel<Blocking> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        Sock::read(self, into)
    }
}

impl Write for Channel<Blocking> {
    fn write(&mut self, from: &[u8]) -> io::Result<usize> {
        Sock::write(self, &[IoSlice::new(from)])
    }
    fn flush(&mut self) -> io::Result<()> {
        Sock::flush(self).map(drop)
    }
}

/// A stream of bytes in both directions.
pub(crate) trait ReadWrite: Read + Write + Send {}
impl<T: Read + Write + Send> ReadWrite for T {}

/// A socket, with TLS or the proof of a secret if the deployment requires that.
pub(crate) struct Channel<S> {
    pub socket: S,
    /// Until the worker has responded.
    introduction: Option<Introduction>,
    session: Option<Box<Session>>,
    /// Until it is over.
    handshake: Option<Box<Handshake>>,
}

impl<S> Channel<S> {
    /// Wraps a connection within one worker, which no other process can reach.
    pub fn local(socket: S) -> Channel<S> {
        Channel { socket, introduction: None, session: None, handshake: None }
    }
}

impl<S: Sock> Sock for Channel<S> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if let Some(introduction) = &mut self.introduction {
            introduction.finish(&mut self.socket)?;
            self.introduction = None;
        }
        if let Some(handshake) = &mut self.handshake {
            if let Some(count) = handshake.read(&mut self.socket, into)? {
                return Ok(count);
            }
            self.handshake.take_if(|handshake| handshake.is_over());
        }
        match &mut self.session {
            Some(session) => session.read(&mut self.socket, into),
            None => self.socket.read(into),
        }
    }
    fn append(&mut self, to: &mut Vec<u8>) -> io::Result<Fill> {
        match (&self.introduction, &self.session, &self.handshake) {
            (None, None, None) => self.socket.append(to),
            _ => append_by(to, |into| self.read(into)),
        }
    }
    fn write(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
        if let Some(introduction) = &mut self.introduction {
            introduction.send(&mut self.socket)?;
        }
        match (&mut self.session, &mut self.handshake) {
            (Some(session), _) => session.write(&mut self.socket, from),
            (_, Some(handshake)) if !handshake.is_over() => handshake.write(&mut self.socket, from),
            _ => self.socket.write(from),
        }
    }
    fn connected(&mut self) -> io::Result<bool> {
        self.socket.connected()
    }
    fn flush(&mut self) -> io::Result<bool> {
        if self.introduction.as_ref().is_some_and(|introduction| !introduction.is_sent()) {
            return Ok(true);
        }
        match (&mut self.session, &mut self.handshake) {
            (Some(session), _) => session.flush(&mut self.socket),
            (_, Some(handshake)) => handshake.flush(&mut self.socket),
            (None, None) => Ok(true),
        }
    }
    fn permits(&self, who: Dialler) -> Result<(), Refusal> {
        self.session.as_ref().map_or(Ok(()), |session| session.permits(who))?;
        self.socket.permits(who)
    }
    fn verify(&self, node: u32) -> Result<(), WrongPeer> {
        self.session.as_ref().map_or(Ok(()), |session| session.verify(node))
    }
    fn other_end(&self) -> Option<SocketAddr> {
        self.socket.other_end()
    }
}
