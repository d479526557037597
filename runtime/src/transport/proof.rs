//! The handshake in which both ends of an unencrypted connection prove the deployment's secret.
//!
//! 1. The dialling side sends an *opening*: [`MAGIC`], a nonce, and the number and address of the node that it wants.
//! 2. The accepting side sends [`MAGIC`], a nonce, and its proof.
//! 3. The dialling side sends its proof.
//!
//! A proof is an HMAC of the side's name, the opening and the second nonce. A node answers only an opening with its
//! number or its address, so a process on the port of a stopped node cannot relay the handshake to another node.
//!
//! No frame passes before the other side's proof. A failed proof looks to the dialling side like [`Refusal::Secret`].

use crate::deploy::Secret;
use crate::private::random;
use anabranch_core::data::StableHasher;
use anabranch_core::host::Sock;
use anabranch_core::link::frame::{self, FrameError, Header, Kind};
use anabranch_core::link::hello::Refusal;
use hmac_sha256::HMAC;
use std::io::{self, ErrorKind, IoSlice};
use std::mem::take;
use std::net::SocketAddr;

const MAGIC: &[u8; 8] = b"ANAPROOF";
/// Where the nonce of the first two messages ends.
const NONCE_END: usize = MAGIC.len() + 16;
const PROOF: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The dialling side has not written yet.
    Dial,
    AwaitOpening,
    AwaitNodeProof,
    AwaitDiallerProof,
    Proved,
    /// The dialling side reads the refusal in `input`.
    Refused,
}

/// One side of a handshake.
pub(super) struct Handshake {
    step: Step,
    secret: Secret,
    /// The encoded number and address of the accepting node.
    node: [[u8; 8]; 2],
    /// What the proofs cover.
    transcript: Vec<u8>,
    input: Vec<u8>,
    output: Vec<u8>,
    /// Frames that wait for the other side's proof.
    held: Vec<u8>,
}

fn refusal() -> Vec<u8> {
    let mut out = Vec::new();
    frame::push(&mut out, Header::side(Kind::Reject), &Refusal::Secret.encode());
    out
}

impl Handshake {
    /// `node` and `address` are those of the accepting side.
    pub fn new(secret: &Secret, is_dialler: bool, node: u32, address: SocketAddr) -> Handshake {
        let step = if is_dialler { Step::Dial } else { Step::AwaitOpening };
        let node = [node.into(), StableHasher::of_text(0, &address.to_string())].map(u64::to_le_bytes);
        let [transcript, input, output, held] = Default::default();
        Handshake { step, secret: secret.clone(), node, transcript, input, output, held }
    }

    /// Whether the socket can be used directly.
    pub fn is_over(&self) -> bool {
        self.step == Step::Proved && self.output.is_empty()
    }

    /// Reads the other side's messages. Returns `None` once frames can be read from the socket.
    pub fn read(&mut self, socket: &mut impl Sock, into: &mut [u8]) -> io::Result<Option<usize>> {
        loop {
            let length = match self.step {
                Step::Dial => return Err(ErrorKind::WouldBlock.into()),
                Step::Proved => return Ok(None),
                Step::Refused => {
                    let count = into.len().min(self.input.len());
                    into[..count].copy_from_slice(self.input.drain(..count).as_slice());
                    return Ok(Some(count));
                }
                // As long as a frame's header, so that a node that wants no secret sees at once that it is none.
                Step::AwaitOpening => NONCE_END + size_of_val(&self.node),
                Step::AwaitNodeProof => NONCE_END + PROOF,
                Step::AwaitDiallerProof => PROOF,
            };
            let mut buffer = [0; NONCE_END + PROOF];
            match socket.read(&mut buffer[self.input.len()..length])? {
                0 => return Ok(Some(0)),
                count => self.input.extend_from_slice(&buffer[self.input.len()..][..count]),
            }
            let is_foreign =
                self.step != Step::AwaitDiallerProof && self.input.iter().zip(MAGIC).any(|(a, b)| a != b);
            if is_foreign && self.step == Step::AwaitOpening {
                // Closing a socket with unread bytes would reset the connection.
                let _ = socket.read(&mut [0; 4096]);
            }
            if is_foreign && let Err(error @ FrameError::Encrypted) = frame::parse(&self.input, 0) {
                return Err(io::Error::new(ErrorKind::InvalidData, error));
            }
            if is_foreign || self.input.len() == length && self.advance().is_none() {
                if self.step != Step::AwaitNodeProof {
                    let _ = socket.write(&[IoSlice::new(&refusal())]);
                    return Err(io::Error::new(
                        ErrorKind::InvalidData,
                        "it does not prove the deployment's secret",
                    ));
                }
                (self.step, self.input) = (Step::Refused, refusal());
            }
            self.flush(socket)?;
        }
    }

    /// Handles a complete message. Returns `None` if it is wrong, or the secret cannot be read.
    fn advance(&mut self) -> Option<()> {
        let (message, key) = (take(&mut self.input), self.secret.read().ok()?);
        let signed = |side: &str, transcript: &[u8]| [side.as_bytes(), transcript].concat();
        let is_proof = |proof: &[u8], side, transcript: &[u8]| {
            proof.try_into().is_ok_and(|proof| HMAC::verify(signed(side, transcript), &key, proof))
        };
        match self.step {
            Step::AwaitOpening => {
                message[NONCE_END..]
                    .chunks(8)
                    .zip(&self.node)
                    .any(|(expected, own)| expected == own)
                    .then_some(())?;
                self.output = [&MAGIC[..], &random::<16>()].concat();
                self.transcript = [&message[..], &self.output].concat();
                self.output.extend(HMAC::mac(signed("node", &self.transcript), &key));
                self.step = Step::AwaitDiallerProof;
                return Some(());
            }
            Step::AwaitNodeProof => {
                self.transcript.extend_from_slice(&message[..NONCE_END]);
                is_proof(&message[NONCE_END..], "node", &self.transcript).then_some(())?;
                self.output.extend(HMAC::mac(signed("dialler", &self.transcript), &key));
            }
            _ => is_proof(&message, "dialler", &self.transcript).then_some(())?,
        }
        self.output.append(&mut self.held);
        self.step = Step::Proved;
        Some(())
    }

    /// Takes frames, which are sent after the other side's proof.
    pub fn write(&mut self, socket: &mut impl Sock, from: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.step == Step::Dial {
            self.transcript = [&MAGIC[..], &random::<16>(), self.node.as_flattened()].concat();
            (self.step, self.output) = (Step::AwaitNodeProof, self.transcript.clone());
        }
        let to = if self.step == Step::Proved { &mut self.output } else { &mut self.held };
        from.iter().for_each(|slice| to.extend_from_slice(slice));
        self.flush(socket)?;
        Ok(from.iter().map(|slice| slice.len()).sum())
    }

    /// Writes what may be sent. Returns whether all of that was written.
    pub fn flush(&mut self, socket: &mut impl Sock) -> io::Result<bool> {
        while !self.output.is_empty() {
            match socket.write(&[IoSlice::new(&self.output)]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => drop(self.output.drain(..count)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}
