//! Holds a state machine, which waits in a file while the snapshot that will replace it arrives.
//!
//! Both might not fit into memory. The old one cannot be dropped, because the transfer may fail.

use super::{Machine, PIECE};
use crate::data::Bytes;
use crate::wal::SnapshotChunks;
use std::cell::OnceCell;
use std::sync::{Arc, PoisonError, RwLock};

/// Keeps the pieces outside memory, or returns `None`.
pub type Spool = Arc<dyn Fn(&mut dyn Iterator<Item = Bytes>) -> Option<SnapshotChunks> + Send + Sync>;

static SPOOL: RwLock<Option<Spool>> = RwLock::new(None);

/// Sets where the state machines of this process wait. No rule can observe whether one does.
pub fn set_spool(spool: Spool) {
    *SPOOL.write().unwrap_or_else(PoisonError::into_inner) = Some(spool);
}

/// A state machine, or its snapshot, from which any use loads it again.
#[derive(Clone, Debug)]
pub(crate) struct Held<M> {
    machine: OnceCell<M>,
    snapshot: SnapshotChunks,
}

impl<M: Machine> Default for Held<M> {
    fn default() -> Held<M> {
        Held::new(M::default())
    }
}

impl<M: Machine> Held<M> {
    pub fn new(machine: M) -> Held<M> {
        Held { machine: machine.into(), snapshot: SnapshotChunks::default() }
    }

    #[inline(always)]
    pub fn get(&self) -> &M {
        self.machine.get_or_init(|| load(&self.snapshot))
    }

    #[inline(always)]
    pub fn get_mut(&mut self) -> &mut M {
        if self.machine.get().is_none() {
            *self = Held::new(load(&self.snapshot));
        }
        self.machine.get_mut().expect("it is loaded")
    }

    pub fn into_inner(self) -> M {
        self.machine.into_inner().unwrap_or_else(|| load(&self.snapshot))
    }

    /// The length and the pieces of the snapshot, without loading it.
    pub fn pieces(&self) -> (usize, Box<dyn Iterator<Item = Bytes>>) {
        match self.machine.get().map(M::pieces) {
            Some((length, pieces)) => (length, Box::new(pieces)),
            None => (self.snapshot.length(), Box::new(read(self.snapshot.clone()))),
        }
    }

    /// Moves the state machine out of memory, unless it is small, and if there is a place for it.
    pub fn spill(&mut self) {
        let spool = SPOOL.read().unwrap_or_else(PoisonError::into_inner).clone();
        let Some((spool, (length, mut pieces))) =
            spool.zip(self.machine.get()).map(|(to, it)| (to, it.pieces()))
        else {
            return;
        };
        if let Some(snapshot) = (length >= PIECE).then(|| spool(&mut pieces)).flatten() {
            *self = Held { machine: OnceCell::new(), snapshot };
        }
    }
}

fn read(mut snapshot: SnapshotChunks) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        snapshot.next_piece().expect("the disk reads a state machine's temporary file")
    })
}

#[cold]
fn load<M: Machine>(snapshot: &SnapshotChunks) -> M {
    let (mut runner, mut at) = (crate::tables::machine::Runner::<M>::default(), 0);
    for piece in read(snapshot.clone()).chain([Bytes::new()]) {
        let part = (1, snapshot.length() as u64, at, piece);
        assert!(runner.load_part(&part), "a state machine loads its own snapshot");
        at += part.3.len() as u64;
    }
    runner.into_machine()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::machine::Runner;

    /// Concatenates its commands.
    #[derive(Clone, Default)]
    struct Text(Arc<Vec<u8>>);

    impl Machine for Text {
        type Command = u8;
        type Output = ();
        fn apply(&mut self, _: u64, byte: &u8) {
            Arc::make_mut(&mut self.0).push(*byte);
        }
        fn save(&self) -> Bytes {
            Bytes::copy_from_slice(&self.0)
        }
        fn load(image: &[u8]) -> Option<Text> {
            Some(Text(Arc::new(image.into())))
        }
    }

    #[test]
    fn a_machine_leaves_memory_during_a_transfer_and_returns_if_that_fails() {
        set_spool(Arc::new(|pieces| Some(pieces.map(|piece| piece.to_vec()).collect())));
        let mut runner = Runner::<Text>::default();
        assert!(runner.load(2, &[b'b'; PIECE]));
        let state = Arc::downgrade(&runner.machine().0);
        assert!(runner.load_part(&(9, 1 << 30, 0, "first".into())));
        let mut snapshot = Vec::new();
        runner.snapshot(0, &[], 1, &mut Vec::new(), &mut |piece| snapshot.extend_from_slice(piece));
        assert!(snapshot.ends_with(&[b'b'; PIECE]) && state.upgrade().is_none());

        runner.feed(2, b'c').unwrap();
        runner.run(|_, ()| {});
        assert!(runner.next() == 3 && runner.save()[PIECE - 1..] == *b"bc");
    }
}
