//! Decides which versions of a program may run together.
//!
//! Identical programs always may. Two different ones may during an upgrade, if the deployment of one lists the other as
//! compatible, and they agree on all messages and requests that they exchange.

use super::hello::{Dialler, Refusal};
use crate::data::Schema;
use crate::node::{Descriptor, MessageInfo, Protocol, RequestInfo};
use crate::wire::{Reader, put_varint};

/// The room in a handshake for the names and hashes of messages, and again for those of requests, in bytes.
const ROOM: usize = 1500;

/// Precedes [`Version::whole`] at the end of the compatible versions, where releases without that field ignore it.
const WHOLE: u64 = u64::from_le_bytes(*b"additive");

/// A program's version, as sent in the handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// The protocol's fingerprint.
    pub fingerprint: u64,
    /// The fingerprints of other versions that the deployment declares compatible.
    pub compatible: Vec<u64>,
    /// The messages between nodes. Empty for a client.
    pub messages: Vec<Exchanged>,
    /// The client requests.
    pub requests: Vec<Exchanged>,
    /// Present if the lists omit [additions](super::additions): a hash of the complete messages of a node, or requests of
    /// a client. The lists are then meant only for the `compatible` versions.
    pub whole: Option<u64>,
}

/// A message or a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exchanged {
    /// Its name.
    pub name: String,
    /// A hash of everything about it that both sides must agree on.
    pub hash: u64,
}

impl Version {
    /// The version of `protocol` for a node, a client or a tool. A tool has neither messages nor requests.
    pub fn new(protocol: &dyn Protocol, who: Dialler) -> Version {
        Version::of(protocol.descriptor(), who)
    }

    pub(super) fn of(protocol: &Descriptor, who: Dialler) -> Version {
        let mut version = Version { fingerprint: protocol.fingerprint, ..Version::default() };
        // Roles, delivery and routing must agree too. The declaration's text covers them all.
        let describe = |name: &str, declared: &str, rest: String, types: Vec<&Schema>| {
            let hash = Schema::fingerprint(&format!("{declared}{rest}"), types);
            Exchanged { name: name.to_string(), hash }
        };
        if matches!(who, Dialler::Node(_)) {
            let message = |m: &MessageInfo| {
                let types = m.columns.iter().map(|(_, schema)| schema).collect();
                describe(m.name, m.declaration, format!("{} {}", m.tag, m.role), types)
            };
            version.messages = bounded(between_nodes(protocol).map(message).collect());
        }
        if who != Dialler::Tool {
            let request = |r: &RequestInfo| {
                let types = r.args.iter().chain(&r.reply).map(|(_, schema)| schema).chain(&r.error).collect();
                let watched = if r.gone.is_some() { " gone" } else { "" };
                let rest =
                    format!("{} {} {} {:?} {:?}{watched}", r.tag, r.role, r.resend, r.by, r.answered_by);
                describe(r.name, r.declaration, rest, types)
            };
            version.requests = bounded(protocol.requests.iter().map(request).collect());
        }
        version
    }

    /// The hash for [`Version::whole`].
    pub(super) fn digest(&self, who: Dialler) -> u64 {
        combined(if matches!(who, Dialler::Node(_)) { &self.messages } else { &self.requests })
    }

    /// Checks whether a node of this version may talk to `who`, which has the version `other`.
    pub(crate) fn admits(&self, other: &Version, who: Dialler) -> Result<(), Refusal> {
        // Responses to tools are self-describing, so `status` can show nodes of any version.
        if self.fingerprint == other.fingerprint || who == Dialler::Tool {
            return Ok(());
        }
        let named =
            self.compatible.contains(&other.fingerprint) || other.compatible.contains(&self.fingerprint);
        if !named {
            return Err(Refusal::Fingerprint { expected: self.fingerprint, found: other.fingerprint });
        }
        let unknown = |to: &[Exchanged], of: &[Exchanged]| of.iter().find(|one| !to.contains(one)).cloned();
        let differs = match who {
            // Nodes may send each other any message.
            Dialler::Node(_) => {
                let (ours, theirs) = (&self.messages, &other.messages);
                unknown(ours, theirs).or_else(|| unknown(theirs, ours))
            }
            // A client sends only the requests that it knows.
            _ => unknown(&self.requests, &other.requests),
        };
        let differs = differs.map(|one| one.name);
        // A process keeps the additions of its own upgrade until it restarts, so it may meet the next version with them.
        let differs = match other.whole.filter(|_| !other.compatible.contains(&self.fingerprint)) {
            Some(whole) if whole == self.digest(who) => None,
            Some(_) => differs.or_else(|| Some("added".into())),
            None => differs,
        };
        differs.map_or(Ok(()), |name| Err(Refusal::Message { name }))
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.fingerprint.to_le_bytes());
        let mut words = self.compatible.clone();
        words.extend(self.whole.into_iter().flat_map(|whole| [WHOLE, whole]));
        put_varint(words.len() as u64, out);
        words.iter().for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
        for all in [&self.messages, &self.requests] {
            put_varint(all.len() as u64, out);
            for one in all {
                put_varint(one.name.len() as u64, out);
                out.extend_from_slice(one.name.as_bytes());
                out.extend_from_slice(&one.hash.to_le_bytes());
            }
        }
    }

    pub(super) fn decode(input: &mut Reader<'_>) -> Option<Version> {
        let fingerprint = word(input)?;
        let words: Vec<u64> = (0..input.length().ok()?).map(|_| word(input)).collect::<Option<_>>()?;
        let (compatible, whole) = match words.as_slice() {
            [compatible @ .., WHOLE, whole] => (compatible.to_vec(), Some(*whole)),
            compatible => (compatible.to_vec(), None),
        };
        let messages = (0..input.length().ok()?).map(|_| Exchanged::decode(input)).collect::<Option<_>>()?;
        let requests = (0..input.length().ok()?).map(|_| Exchanged::decode(input)).collect::<Option<_>>()?;
        Some(Version { fingerprint, compatible, messages, requests, whole })
    }
}

/// The messages that nodes send. Call results and `gone` notices do not come from other nodes.
pub(crate) fn between_nodes(protocol: &Descriptor) -> impl Iterator<Item = &MessageInfo> {
    let answers = protocol.calls.iter().flat_map(|call| [call.done, call.failed]);
    let outside: Vec<u16> = answers.chain(protocol.requests.iter().filter_map(|r| r.gone)).collect();
    protocol.messages.iter().filter(move |m| !outside.contains(&m.tag))
}

/// Fits a list into a handshake. A list that is too long becomes one combined hash, which cannot show which item
/// differs.
fn bounded(all: Vec<Exchanged>) -> Vec<Exchanged> {
    if all.iter().map(|one| one.name.len() + 10).sum::<usize>() <= ROOM {
        return all;
    }
    vec![Exchanged { name: "one_of_many".into(), hash: combined(&all) }]
}

fn combined(all: &[Exchanged]) -> u64 {
    let text: String = all.iter().map(|one| format!("{} {} ", one.name, one.hash)).collect();
    Schema::fingerprint(&text, [])
}

impl Exchanged {
    fn decode(input: &mut Reader<'_>) -> Option<Exchanged> {
        let length = input.length().ok()?;
        let name = std::str::from_utf8(input.take(length).ok()?).ok().filter(|name| is_name(name))?;
        Some(Exchanged { name: name.to_string(), hash: word(input)? })
    }
}

/// Whether untrusted text is safe to display as a name.
pub(super) fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || c == '_')
}

fn word(input: &mut Reader<'_>) -> Option<u64> {
    input.array().ok().map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(fingerprint: u64, messages: &[(&str, u64)], requests: &[(&str, u64)]) -> Version {
        let all = |all: &[(&str, u64)]| -> Vec<Exchanged> {
            all.iter().map(|&(name, hash)| Exchanged { name: name.into(), hash }).collect()
        };
        Version { fingerprint, messages: all(messages), requests: all(requests), ..Version::default() }
    }

    #[test]
    fn a_node_that_omits_additions_meets_the_old_version_and_the_next() {
        let (old, new) = ([("vote", 10)], [("vote", 10), ("ack", 40)]);
        let (node, mut bytes) = (Dialler::Node(3), Vec::new());
        let whole = Some(version(2, &new, &[]).digest(node));
        Version { compatible: vec![1], whole, ..version(2, &old, &[]) }.encode(&mut bytes);
        let announced = Version::decode(&mut Reader::new(&bytes)).unwrap();
        let admits = |fingerprint, messages: &[(&str, u64)]| {
            Version { compatible: vec![2], ..version(fingerprint, messages, &[]) }
                .admits(&announced, node)
                .is_ok()
        };
        assert_eq!([admits(1, &old), admits(3, &new), admits(3, &old)], [true, true, false]);
    }

    #[test]
    fn versions_serve_together_where_one_names_the_other_and_messages_agree() {
        let old = version(1, &[("vote", 10)], &[("commit", 20)]);
        let (node, client) = (Dialler::Node(3), Dialler::Client(7));
        assert_eq!(old.admits(&old, node), Ok(()));
        // An additional request does not matter between nodes.
        let mut new = version(2, &[("vote", 10)], &[("commit", 20), ("abort", 30)]);
        assert_eq!(old.admits(&new, node), Err(Refusal::Fingerprint { expected: 1, found: 2 }));
        assert_eq!(old.admits(&new, Dialler::Tool), Ok(()));
        new.compatible = vec![1];
        // It is enough that the new version lists the old one, whichever side dials.
        assert_eq!((old.admits(&new, node), new.admits(&old, node)), (Ok(()), Ok(())));
        let differs = |name: &str| Err(Refusal::Message { name: name.into() });
        assert_eq!((new.admits(&old, client), old.admits(&new, client)), (Ok(()), differs("abort")));

        new.messages[0].hash = 11;
        assert_eq!((old.admits(&new, node), new.admits(&old, node)), (differs("vote"), differs("vote")));
        new.messages = version(2, &[("vote", 10), ("ack", 40)], &[]).messages;
        assert_eq!((old.admits(&new, node), new.admits(&old, node)), (differs("ack"), differs("ack")));
    }
}
