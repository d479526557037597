//! Replaces `tls.rs` when the feature `tls` is off. Credentials cannot be loaded, so no TLS session can exist.

use super::channel::{ReadWrite, TlsError};
use crate::deploy::Deployment;
use anabranch_core::host::{Sock, WrongPeer};
use anabranch_core::link::hello::{Dialler, Refusal};
use std::io::{self, IoSlice};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

pub(super) enum Credentials {}

impl Credentials {
    pub fn open(_: &Deployment, dir: &Path, _: Dialler) -> Result<Credentials, TlsError> {
        let reason = "this program was built without encryption\n  help: in its Cargo.toml, give `anabranch-cli` (or `anabranch`, if it \
                      embeds nodes) the feature `tls`";
        Err(TlsError::new(dir, reason))
    }
    pub fn warning(&self) -> Option<String> {
        match *self {}
    }
    pub(crate) fn blocking(&self, _: TcpStream, _: u32) -> io::Result<Box<dyn ReadWrite>> {
        match *self {}
    }
}

pub(super) enum Session {}

impl Session {
    pub fn accepted(own: &Arc<Credentials>) -> io::Result<Session> {
        match **own {}
    }
    pub fn dialled(own: &Arc<Credentials>, _: u32) -> io::Result<Session> {
        match **own {}
    }
    pub fn read(&mut self, _: &mut impl Sock, _: &mut [u8]) -> io::Result<usize> {
        match *self {}
    }
    pub fn write(&mut self, _: &mut impl Sock, _: &[IoSlice<'_>]) -> io::Result<usize> {
        match *self {}
    }
    pub fn flush(&mut self, _: &mut impl Sock) -> io::Result<bool> {
        match *self {}
    }
    pub fn verify(&self, _: u32) -> Result<(), WrongPeer> {
        match *self {}
    }
    pub fn permits(&self, _: Dialler) -> Result<(), Refusal> {
        match *self {}
    }
}
