//! The client messages of the hand-written baseline (`benches/evaluation/src/baseline/wire.rs`), whose load generator is used.

use std::io::{Error, Result};
use tokio_util::bytes::{Buf, BytesMut};
use tokio_util::codec::Decoder;

const COMMIT: u8 = 0;
const REPLY: u8 = 1;
const PAYLOAD: usize = 16;

/// Decodes commit requests into their number and payload.
pub struct Requests;

impl Decoder for Requests {
    type Item = (u64, [u8; PAYLOAD]);
    type Error = Error;

    fn decode(&mut self, bytes: &mut BytesMut) -> Result<Option<Self::Item>> {
        if bytes.len() < 1 + size_of::<u64>() + PAYLOAD {
            return Ok(None);
        }
        if bytes.get_u8() != COMMIT {
            return Err(Error::other("the client sent something other than a commit request"));
        }
        let (request, mut payload) = (bytes.get_u64_le(), [0; PAYLOAD]);
        bytes.copy_to_slice(&mut payload);
        Ok(Some((request, payload)))
    }
}

/// The response to a request that committed.
pub fn committed(request: u64) -> [u8; 10] {
    let mut bytes = [0; 10];
    bytes[0] = REPLY;
    bytes[1..9].copy_from_slice(&request.to_le_bytes());
    bytes[9] = u8::from(true);
    bytes
}
