//! Fuzz targets for the decoders, with valid, corrupted and random input. Each target generates one input from a seed,
//! decodes it, and checks invariants. No decoder may panic, or use more memory than the input justifies.
//!
//! The test (a hundred thousand inputs) and the example `fuzz` (any number) share these targets.

use anabranch_core::data::Bytes;
use anabranch_core::data::{Data, StableHasher};
use anabranch_core::disk::{Crash, Disk, SimDisk};
use anabranch_core::id::{Id, Req};
use anabranch_core::link::extent::Extent;
use anabranch_core::link::frame::{self, Header, Kind};
use anabranch_core::link::hello::{Dialler, Hello, Refusal, Welcome};
use anabranch_core::link::stream::{Accept, Stream};
use anabranch_core::link::version::{Exchanged, Version};
use anabranch_core::link::{Eviction, attach};
use anabranch_core::wal::{Identity, Log, LogOptions, OpenError};
use anabranch_core::wire::Reader;
use std::collections::{BTreeMap, BTreeSet};

/// The result of decoding an input.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Outcome {
    /// The input was accepted.
    Accepted,
    /// The input was rejected with an error.
    Refused,
}

/// A target by name.
pub type Target = (&'static str, fn(&mut Rng) -> Outcome);

/// All targets.
pub const TARGETS: [Target; 6] =
    [("frame", frames), ("stream", streams), ("hello", hellos), ("data", data), ("text", text), ("log", log)];

/// A seeded random number generator.
pub struct Rng(StableHasher);

impl Rng {
    pub fn new(seed: u64) -> Rng {
        Rng(StableHasher::new(seed))
    }
    pub fn word(&mut self) -> u64 {
        self.0.word(1);
        self.0.finish()
    }
    pub fn below(&mut self, n: usize) -> usize {
        (self.word() % n as u64) as usize
    }
    fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }
    fn bytes(&mut self, limit: usize) -> Vec<u8> {
        (0..self.below(limit)).map(|_| self.word() as u8).collect()
    }
    /// A random number, biased towards edge cases.
    fn number(&mut self) -> u64 {
        match self.below(4) {
            0 => self.below(4) as u64,
            1 => u64::MAX - self.below(4) as u64,
            2 => 1 << self.below(64),
            _ => self.word(),
        }
    }
    /// Applies up to three random mutations.
    fn damage(&mut self, bytes: &mut Vec<u8>) {
        for _ in 0..self.below(4) {
            let at = self.below(bytes.len() + 1);
            match self.below(6) {
                0 => bytes.truncate(at),
                1 => bytes.extend(self.bytes(20)),
                2 => bytes.insert(at, self.word() as u8),
                _ if at == bytes.len() => {}
                3 => bytes[at] ^= 1 << self.below(8),
                4 => bytes[at] = [0, 1, 0x7f, 0x80, 0xfe, 0xff][self.below(6)],
                _ => {
                    // Copy a range from elsewhere in the input.
                    let from = self.below(bytes.len());
                    let len = self.below(16).min(bytes.len() - at.max(from));
                    bytes.copy_within(from..from + len, at);
                }
            }
        }
    }
}

fn frames(rng: &mut Rng) -> Outcome {
    const KINDS: [Kind; 5] = [Kind::Hello, Kind::Beat, Kind::Messages, Kind::Requests, Kind::Ask];
    let limit = 200;
    let mut bytes = Vec::new();
    if rng.one_in(10) {
        bytes = rng.bytes(300);
    } else {
        for _ in 0..rng.below(4) {
            let kind = KINDS[rng.below(KINDS.len())];
            let seq = if matches!(kind, Kind::Messages | Kind::Requests) { rng.number().max(1) } else { 0 };
            let (pressed, more) = (rng.one_in(2), rng.one_in(4));
            let header = Header { kind, pressed, more, seq, ack: rng.number(), durable: rng.number() };
            let payload = rng.bytes(limit);
            frame::push(&mut bytes, header, &payload);
        }
        rng.damage(&mut bytes);
    }
    let mut rest = &bytes[..];
    loop {
        match frame::parse(rest, limit) {
            Ok(Some((header, payload, used))) => {
                assert!(
                    used <= rest.len() && payload.len() + frame::HEADER <= used && payload.len() <= limit
                );
                assert_eq!(
                    header.seq != 0,
                    matches!(header.kind, Kind::Messages | Kind::Requests | Kind::Replies)
                );
                rest = &rest[used..];
            }
            // An incomplete frame fits within the limit.
            Ok(None) => {
                assert!(rest.len() < frame::HEADER + limit);
                return Outcome::Accepted;
            }
            Err(error) => {
                assert!(!error.to_string().is_empty());
                return Outcome::Refused;
            }
        }
    }
}

fn streams(rng: &mut Rng) -> Outcome {
    let mut stream = Stream::default();
    let (mut boot, mut fate) = (None, Eviction::default());
    let mut refused = false;
    for _ in 0..rng.below(40) {
        let before = stream.received();
        match rng.below(9) {
            0 => {
                stream.put(Kind::Messages, &rng.bytes(60), 20, rng.one_in(2));
                stream.close(rng.one_in(2));
            }
            1 => stream.release_all(),
            2 => {
                let len = stream.unwritten();
                stream.wrote(rng.below(len + 1));
            }
            3 | 4 => {
                let seq = if rng.one_in(3) { rng.number() } else { before + rng.below(3) as u64 };
                let accepted = stream.accept(seq, rng.below(100));
                let expected = match seq {
                    seq if seq <= before => Accept::Duplicate,
                    seq if seq == before + 1 => Accept::New,
                    _ => Accept::Gap,
                };
                assert_eq!(accepted, expected);
                assert_eq!(stream.received(), before + u64::from(accepted == Accept::New));
            }
            5 => refused |= !stream.acked(if rng.one_in(2) { rng.number() } else { rng.below(6) as u64 }),
            6 => {
                let theirs = rng.below(3) as u64;
                let received = if rng.one_in(2) { rng.number() } else { rng.below(6) as u64 };
                refused |= fate.admit(boot, theirs).is_err()
                    || !attach(&mut boot, &mut stream, theirs, rng.one_in(2), received);
            }
            7 => fate.evict(&mut stream, boot.filter(|_| rng.one_in(2)), Default::default()),
            _ => assert!(stream.beat(false).ack == before),
        }
        assert!(stream.unwritten() <= stream.queued());
    }
    if refused { Outcome::Refused } else { Outcome::Accepted }
}

fn exchanged(rng: &mut Rng) -> Vec<Exchanged> {
    (0..rng.below(4)).map(|i| Exchanged { name: format!("message_{i}"), hash: rng.number() }).collect()
}

fn hellos(rng: &mut Rng) -> Outcome {
    let from = match rng.below(3) {
        0 => Dialler::Node(rng.word() as u32),
        1 => Dialler::Client(rng.number()),
        _ => Dialler::Tool,
    };
    let extent = Extent { epoch: rng.number(), record: rng.number() };
    let hello = Hello {
        archive: 0,
        deployment: rng.number(),
        version: Version {
            fingerprint: rng.number(),
            compatible: (0..rng.below(3)).map(|_| rng.number()).collect(),
            messages: exchanged(rng),
            requests: exchanged(rng),
            whole: (rng.below(2) == 0).then(|| rng.number()),
        },
        layout: rng.number(),
        durability: rng.number(),
        at: rng.number(),
        slot: ["", "3 9 2 10.0.0.7:1\n"][rng.below(2)].parse().expect("an entry"),
        extent,
        from,
        to: rng.word() as u32,
        incarnation: rng.number(),
        boot: rng.number(),
        peer_boot: rng.number(),
        received: rng.number(),
    };
    assert_eq!(Hello::decode(&hello.encode()), Some(hello.clone()));
    let (incarnation, boot) = (rng.number(), rng.number());
    let welcome = Welcome { incarnation, boot, peer_boot: rng.number(), received: rng.number(), extent };
    assert_eq!(Welcome::decode(&welcome.encode()), Some(welcome));
    let mut bytes = match rng.below(3) {
        0 => welcome.encode(),
        1 => rng.bytes(100),
        _ => hello.encode(),
    };
    rng.damage(&mut bytes);
    let refusal = Refusal::decode(&bytes);
    assert!(refusal == Refusal::Malformed || bytes.len() >= 24, "{refusal}");
    match (Hello::decode(&bytes), Welcome::decode(&bytes)) {
        (None, None) => Outcome::Refused,
        _ => Outcome::Accepted,
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Data)]
#[data(crate = anabranch_core)]
enum Command {
    Nothing,
    Put { key: String, value: Bytes, when: Option<u128> },
    Many(Vec<(Req, i16)>, Unit),
    Sets(BTreeSet<i64>, BTreeMap<u8, Vec<bool>>),
    Pair([u32; 2], Id),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Data)]
#[data(crate = anabranch_core)]
struct Unit;

fn command(rng: &mut Rng) -> Command {
    match rng.below(5) {
        0 => Command::Nothing,
        1 => {
            let key = String::from_utf8_lossy(&rng.bytes(9)).into_owned();
            let when = rng.one_in(2).then(|| u128::from(rng.number()) << rng.below(64));
            Command::Put { key, value: rng.bytes(40).into(), when }
        }
        2 => {
            let req = |rng: &mut Rng| Req { session: rng.number(), number: rng.number() };
            Command::Many((0..rng.below(5)).map(|_| (req(rng), rng.word() as i16)).collect(), Unit)
        }
        3 => {
            let set = (0..rng.below(5)).map(|_| rng.number() as i64).collect();
            let bools = |rng: &mut Rng| (0..rng.below(4)).map(|_| rng.one_in(2)).collect();
            Command::Sets(set, (0..rng.below(3)).map(|_| (rng.word() as u8, bools(rng))).collect())
        }
        _ => {
            let id = Id { route: rng.word() as u32, node: rng.word() as u32, serial: rng.number() };
            Command::Pair([rng.number() as u32, 7], id)
        }
    }
}

fn data(rng: &mut Rng) -> Outcome {
    let mut bytes = if rng.one_in(8) { rng.bytes(60) } else { Vec::new() };
    if bytes.is_empty() {
        command(rng).encode(&mut bytes);
        rng.damage(&mut bytes);
    }
    let whole = Bytes::from(bytes);
    let mut reader = Reader::shared(&whole);
    let typed = Command::decode(&mut reader);
    let used = whole.len() - reader.rest().len();
    let schema = Command::schema();
    let mut erased_reader = Reader::new(&whole);
    let erased = schema.decode(&mut erased_reader);
    match typed {
        Err(_) => {
            // Erased decoding treats sets as lists, so it accepts unsorted ones.
            if let Ok(value) = erased {
                assert_eq!(Command::from_value(&value), None, "only what is no set may differ");
            }
            Outcome::Refused
        }
        Ok(command) => {
            // Each value has one encoding, so re-encoding must give the bytes that were read.
            let mut again = Vec::new();
            command.encode(&mut again);
            assert_eq!(again, whole[..used]);
            assert_eq!(erased.as_ref(), Ok(&command.to_value()));
            assert_eq!(erased_reader.rest().len(), whole.len() - used);
            Outcome::Accepted
        }
    }
}

fn text(rng: &mut Rng) -> Outcome {
    let schema = Command::schema();
    let roles = ["a", "b"];
    let value = command(rng).to_value();
    let mut bytes = schema.print(&value, &roles).into_bytes();
    assert_eq!(schema.parse(std::str::from_utf8(&bytes).expect("printed"), &roles), Ok(value));
    rng.damage(&mut bytes);
    let text = String::from_utf8_lossy(&bytes);
    match schema.parse(&text, &roles) {
        Ok(value) => {
            assert!(Command::from_value(&value).is_some() || schema.encode(&value, &mut Vec::new()).is_ok());
            Outcome::Accepted
        }
        Err(error) => {
            assert!(error.at <= text.len(), "{error}");
            assert!(text.is_char_boundary(error.at));
            Outcome::Refused
        }
    }
}

fn log(rng: &mut Rng) -> Outcome {
    let identity = Identity { protocol: "fuzz".into(), node: "a.0".into(), ..Identity::default() };
    let options = LogOptions { segment_bytes: 200, reserve_bytes: 64 };
    let disk = SimDisk::new();
    let (_, mut log) = Log::open(disk.clone(), &identity, options).expect("an empty disk");
    let mut batch = log.batch();
    let mut bodies = Vec::new();
    for tick in 0..rng.below(8) as u64 {
        let body = rng.bytes(60);
        batch.push(tick, &mut body.clone(), log.durable());
        bodies.push(body);
        if rng.one_in(2) {
            log.commit(&batch).expect("commit");
            batch.clear();
            if rng.one_in(6) {
                log.snapshot(tick, &(bodies.len() as u64).to_le_bytes()).expect("snapshot");
            }
        }
    }
    drop(log);
    let names: Vec<String> = disk.sizes().into_iter().map(|(name, _)| name).collect();
    for _ in 0..1 + rng.below(2) {
        let name = &names[rng.below(names.len())];
        let Ok(mut bytes) = disk.clone().read(name) else { continue };
        match rng.below(8) {
            0 => disk.clone().remove(name).expect("remove"),
            1 => disk.put(name, &rng.bytes(200)),
            2 => disk.put(&format!("{:016x}.log", rng.number()), &bytes),
            3 => disk.put(&format!("{:016x}.snap", rng.number()), &bytes),
            _ => {
                rng.damage(&mut bytes);
                disk.put(name, &bytes);
            }
        }
    }
    let sizes = disk.sizes();
    match Log::open(disk.clone(), &identity, options) {
        Ok((recovered, log)) => {
            let skip = recovered.snapshot.map_or(0, |n| {
                u64::from_le_bytes(n.whole().unwrap().try_into().expect("eight bytes")) as usize
            });
            let found: Vec<&Vec<u8>> = recovered.records.iter().map(|(_, body)| body).collect();
            let expected: Vec<&Vec<u8>> = bodies.iter().skip(skip).take(found.len()).collect();
            assert_eq!(found, expected, "what is recovered was written, from the snapshot on");
            drop(log);
            disk.restart(Crash::Power(rng.word()));
            let (again, _) = Log::open(disk, &identity, options).expect("what was repaired opens");
            assert!(again.records.len() == recovered.records.len() && again.cut.is_none());
            Outcome::Accepted
        }
        Err(OpenError::Disk(error)) => panic!("{error}"),
        Err(error) => {
            assert!(!error.to_string().is_empty());
            assert_eq!(disk.sizes(), sizes, "a refusal changes nothing");
            Outcome::Refused
        }
    }
}
