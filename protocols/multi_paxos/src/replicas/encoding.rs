//! The snapshot of a node as an iterator, so that it is never in memory as a whole.

use super::standby::{State, lock};
use anabranch::Bytes;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};

/// The pieces that the encoder may be ahead.
const AHEAD: usize = 4;

/// A node writes its snapshot to a callback, so a thread encodes it while the pieces are taken.
pub struct Encoding {
    state: Arc<Mutex<State>>,
    taken: usize,
    pieces: Option<Receiver<Bytes>>,
}

impl Encoding {
    /// Also returns the snapshot's length. `state` must never change again.
    pub fn new(state: Arc<Mutex<State>>) -> (usize, Encoding) {
        let mut length = 0;
        lock(&state).node.snapshot(&mut |piece| length += piece.len());
        (length, Encoding { state, taken: 0, pieces: None })
    }
}

/// A clone encodes the state again. It can start only once this iterator has ended, or is dropped.
impl Clone for Encoding {
    fn clone(&self) -> Encoding {
        Encoding { state: self.state.clone(), taken: self.taken, pieces: None }
    }
}

impl Iterator for Encoding {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let pieces = self.pieces.get_or_insert_with(|| {
            let ((sender, pieces), state) = (sync_channel(AHEAD), self.state.clone());
            // Sending fails only if the iterator was dropped.
            let mut send = move |piece: &[u8]| _ = sender.send(Bytes::copy_from_slice(piece));
            std::thread::spawn(move || lock(&state).node.snapshot(&mut send));
            pieces.iter().take(self.taken).for_each(drop);
            pieces
        });
        pieces.recv().ok().inspect(|_| self.taken += 1)
    }
}
