//! Whether a node has come back with all that it had.
//!
//! No node can tell that of its own folder: an empty one looks like the first, a copy like the original, half a log like one that a crash
//! has cut short. Others can. Every frame says how far its sender's log is stable, and the receiver remembers that ([`Life`]). Every greeting
//! says where the earlier lives of its sender ended ([`Lineage`]). Whose log ends before a record that was stable is refused, however often
//! it tries.

use super::points::WHOLE;
use crate::wire::{Reader, WireError, put_varint};

/// Of so many lives a greeting says where they ended. Earlier ones ended no later.
const TOLD: usize = 16;

/// One start of another node, as far as it was seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Life {
    /// Which one it is; 0 if none was met.
    pub incarnation: u64,
    /// What tells it from a start with the same number in another folder.
    pub boot: u64,
    /// The version of its seat in the directory when it was met.
    pub seat: u64,
    /// The [origin](Lineage::new) of its folder.
    pub origin: u64,
    /// The last record of its log that was said to be stable.
    pub stable: u64,
}

/// What a node's folder has of earlier lives. The default is that of a node with nothing to lose.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Lineage {
    origin: u64,
    ends: Vec<(u64, u64)>,
}

impl Lineage {
    /// `origin` is a number other than 0 that the folder drew when it began, `ends` are [`Known::ends`](super::points::Known::ends).
    pub fn new(origin: u64, ends: &[(u64, u64)]) -> Lineage {
        let told = |(at, (_, record)): &(usize, &(u64, u64))| *record == WHOLE || at + TOLD >= ends.len();
        Lineage { origin, ends: ends.iter().enumerate().filter(told).map(|(_, end)| *end).collect() }
    }

    fn end(&self, life: &Life) -> u64 {
        self.ends.iter().find(|(upto, _)| *upto >= life.incarnation).map_or(0, |(_, record)| *record)
    }

    /// Whether it has to have what an earlier life wrote: both have a folder, and nobody has decided that the node begins anew.
    fn owes(&self, life: &Life) -> bool {
        self.origin != 0 && life.origin != 0 && self.end(life) != WHOLE
    }

    /// Whether something is missing that an earlier life had on its disk.
    pub fn lacks(&self, life: &Life) -> bool {
        self.owes(life) && life.stable > 0 && (self.origin != life.origin || self.end(life) < life.stable)
    }

    /// What is known of a life that begins with this, after another one. Records are numbered through all lives of a folder.
    pub fn after(&self, last: &Life, incarnation: u64, boot: u64) -> Life {
        let stable = if last.boot == boot || self.owes(last) && !self.lacks(last) { last.stable } else { 0 };
        Life { incarnation, boot, seat: 0, origin: self.origin, stable }
    }

    /// Appends the wire form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(self.origin, out);
        put_varint(self.ends.len() as u64, out);
        self.ends.iter().flat_map(|&(upto, record)| [upto, record]).for_each(|n| put_varint(n, out));
    }

    /// Reads it.
    pub fn decode(input: &mut Reader<'_>) -> Result<Lineage, WireError> {
        let origin = input.varint()?;
        let ends = (0..input.length()?).map(|_| Ok((input.varint()?, input.varint()?)));
        Ok(Lineage { origin, ends: ends.collect::<Result<_, WireError>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEEN: Life = Life { incarnation: 3, boot: 30, seat: 0, origin: 7, stable: 100 };

    #[test]
    fn only_the_whole_folder_will_do() {
        let lacks = |origin, ends: &[(u64, u64)]| Lineage::new(origin, ends).lacks(&SEEN);
        assert!(!lacks(7, &[(2, 40), (3, 100)]) && !lacks(7, &[(9, 120)]));
        assert!(lacks(7, &[(2, 40), (3, 99)]), "half a log, or a copy of the last life");
        assert!(lacks(7, &[(50, 40)]), "an old copy that was started often");
        assert!(lacks(8, &[(3, 500)]), "another folder that has written more");
        assert!(!lacks(8, &[(70, WHOLE), (70, 0)]), "replaced");
    }

    #[test]
    fn a_greeting_is_short_after_many_lives() {
        let ends: Vec<_> = [(1, WHOLE)].into_iter().chain((2..1000).map(|life| (life, 50 * life))).collect();
        let lineage = Lineage::new(7, &ends);
        assert_eq!(lineage.ends.len(), TOLD + 1);
        assert!(!lineage.lacks(&SEEN) && !lineage.lacks(&Life { incarnation: 1, origin: 6, ..SEEN }));
    }

    #[test]
    fn a_life_that_says_nothing_does_not_make_the_one_before_forgotten() {
        let next = Lineage::new(7, &[(3, 100)]).after(&SEEN, 4, 40);
        assert!(Lineage::new(7, &[(5, 60)]).lacks(&next));
        assert_eq!(Lineage::new(8, &[(70, WHOLE)]).after(&SEEN, 71, 40).stable, 0);
    }
}
