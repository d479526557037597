//! Transfer: keeps track of a host's spooled chunks, and exchanges them with other hosts in batches of bounded size.

use super::error::{Result, refused};
use super::export::Chunk;
use super::replicas::logical;
use super::spool::{Block, Spool};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// A batch ends at this many bytes, or at this many pieces.
const BATCH_BYTES: usize = 4 << 20;
const BATCH_PIECES: usize = 1024;

/// Chunks with their blocks. Their order is the same on all hosts, so all replicas of a node get the same state.
pub(super) type Chunks = BTreeMap<Chunk, Vec<Block>>;

/// The next block of a chunk, on its way to another host.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Piece {
    pub chunk: Chunk,
    is_whole: bool,
    /// Sent after the JSON of a message.
    #[serde(skip)]
    pub bytes: Vec<u8>,
}

/// The rows that a host holds between export and import.
pub(super) struct Transfer {
    pub spool: Arc<Spool>,
    /// The chunks for this host's new nodes.
    pub own: Chunks,
    /// The chunks for other hosts, each with the blocks that are not yet sent.
    outgoing: VecDeque<(Chunk, std::vec::IntoIter<Block>)>,
}

impl Transfer {
    /// `here` and `elsewhere` are the new nodes and replicas of this host, and of all others.
    pub fn new(
        spool: Arc<Spool>,
        exported: impl Iterator<Item = (Chunk, Vec<Block>)>,
        here: &[String],
        elsewhere: &[String],
    ) -> Result<Transfer> {
        let (here, elsewhere) = (nodes(here), nodes(elsewhere));
        let mut transfer = Transfer { spool, own: Chunks::new(), outgoing: VecDeque::new() };
        for (chunk, blocks) in exported {
            let is_placed = |node: &str| here.contains(node) || elsewhere.contains(node);
            if let Some(node) = chunk.targets.iter().find(|node| !is_placed(node)) {
                return refused(format!("{node} is on no host"));
            }
            if chunk.is_for(&elsewhere) {
                transfer.outgoing.push_back((chunk.clone(), blocks.clone().into_iter()));
            }
            if chunk.is_for(&here) {
                transfer.own.insert(chunk, blocks);
            }
        }
        Ok(transfer)
    }

    /// The next batch for other hosts. It is empty once all are sent.
    pub fn send(&mut self) -> Result<Vec<Piece>> {
        let (mut batch, mut length) = (Vec::new(), 0);
        while length < BATCH_BYTES
            && batch.len() < BATCH_PIECES
            && let Some((chunk, blocks)) = self.outgoing.front_mut()
        {
            let Some(block) = blocks.next() else {
                self.outgoing.pop_front();
                continue;
            };
            length += block.length;
            batch.push(Piece {
                chunk: chunk.clone(),
                is_whole: block.is_whole,
                bytes: self.spool.load(block)?,
            });
        }
        Ok(batch)
    }

    /// Spools pieces from another host. Those of one chunk must arrive in order.
    pub fn receive(&mut self, pieces: Vec<Piece>) -> Result<()> {
        for Piece { chunk, is_whole, bytes } in pieces {
            let block = self.spool.append(&bytes, is_whole)?;
            self.own.entry(chunk).or_default().push(block);
        }
        Ok(())
    }
}

/// The nodes of the layout that these nodes and replicas stand for.
pub(super) fn nodes(names: &[String]) -> BTreeSet<&str> {
    names.iter().map(|name| logical(name)).collect()
}

/// A chunk of a new node.
pub(super) type Input<'a> = (&'a Chunk, &'a [Block]);

/// The chunks of each new node.
pub(super) fn by_target(chunks: &Chunks) -> BTreeMap<&str, Vec<Input<'_>>> {
    let mut grouped: BTreeMap<&str, Vec<Input<'_>>> = BTreeMap::new();
    for (chunk, blocks) in chunks {
        for target in &chunk.targets {
            grouped.entry(target.as_str()).or_default().push((chunk, blocks.as_slice()));
        }
    }
    grouped
}
