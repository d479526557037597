//! Channels: sockets that use TLS if the deployment requires it, transparently to their users.

use super::tls::{Credentials, Session};
use crate::deploy::Deployment;
use anabranch_core::host::{Fill, Sock, append_by};
use anabranch_core::session::hello::{Dialler, Refusal};
use std::fmt;
use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Why a certificate cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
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

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path.display(), self.reason)
    }
}
impl std::error::Error for TlsError {}

/// A process's TLS credentials, or none if the deployment is unencrypted.
#[derive(Clone)]
pub(crate) struct Security(Option<Arc<Credentials>>);

impl Security {
    /// Loads the credentials that the deployment requires of `holder`: a node, a client or an operator.
    pub fn new(deployment: &Deployment, holder: Dialler) -> Result<Security, TlsError> {
        let credentials = deployment.tls.as_ref().map(|folder| Credentials::open(deployment, folder, holder));
        Ok(Security(credentials.transpose()?.map(Arc::new)))
    }

    /// A warning if the certificate expires soon.
    pub fn warning(&self) -> Option<String> {
        self.0.as_ref()?.warning()
    }

    /// Wraps an accepted connection.
    pub fn accepted<S>(&self, socket: S) -> io::Result<Channel<S>> {
        let session = self.0.as_ref().map(Session::accepted).transpose()?;
        Ok(Channel { socket, session: session.map(Box::new) })
    }

    /// Wraps an outgoing connection to `node`.
    pub fn dialled<S>(&self, socket: S, node: u32) -> io::Result<Channel<S>> {
        let session = self.0.as_ref().map(|own| Session::dialled(own, node)).transpose()?;
        Ok(Channel { socket, session: session.map(Box::new) })
    }

    /// Like [`Security::dialled`], with a blocking socket for tools.
    pub fn blocking(&self, socket: TcpStream, node: u32) -> io::Result<Box<dyn ReadWrite>> {
        match &self.0 {
            Some(own) => own.blocking(socket, node),
            None => Ok(Box::new(socket)),
        }
    }
}

/// A stream of bytes in both directions.
pub(crate) trait ReadWrite: Read + Write + Send {}
impl<T: Read + Write + Send> ReadWrite for T {}

/// A socket, with optional TLS.
pub(crate) struct Channel<S> {
    pub socket: S,
    session: Option<Box<Session>>,
}

impl<S: Sock> Sock for Channel<S> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match &mut self.session {
            Some(session) => session.read(&mut self.socket, into),
            None => self.socket.read(into),
        }
    }
    fn append(&mut self, to: &mut Vec<u8>) -> io::Result<Fill> {
        match &mut self.session {
            Some(session) => append_by(to, |into| session.read(&mut self.socket, into)),
            None => self.socket.append(to),
        }
    }
    fn write(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.session {
            Some(session) => session.write(&mut self.socket, from),
            None => self.socket.write(from),
        }
    }
    fn connected(&mut self) -> io::Result<bool> {
        self.socket.connected()
    }
    fn flush(&mut self) -> io::Result<bool> {
        match &mut self.session {
            Some(session) => session.flush(&mut self.socket),
            None => Ok(true),
        }
    }
    fn permits(&self, who: Dialler) -> Result<(), Refusal> {
        self.session.as_ref().map_or(Ok(()), |session| session.permits(who))
    }
    fn verify(&self, node: u32) -> Result<(), String> {
        self.session.as_ref().map_or(Ok(()), |session| session.verify(node))
    }
    fn other_end(&self) -> Option<std::net::SocketAddr> {
        self.socket.other_end()
    }
}
