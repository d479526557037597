//! The on-disk format of records, segment headers, snapshots and the `node` file.

use super::{OpenError, SnapshotChunks};
use crate::wire::{Reader, WireError, empty, move_bytes, put_varint};

/// The storage format version of all these files.
pub(super) const VERSION: u32 = 3;
/// Bytes of a record's header.
pub(super) const RECORD: usize = 32;
/// Bytes of a segment's header.
pub(super) const SEGMENT: usize = 40;
/// Bytes of a snapshot's header.
const SNAPSHOT: usize = 44;

/// The owner of a data directory, and the schema of its records.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Identity {
    /// The deployment's name.
    pub deployment: String,
    /// The protocol's name.
    pub protocol: String,
    /// The node's name in the deployment, such as `acceptor.1`.
    pub node: String,
    /// The durable relations of its role ([`Catalog::encode`](super::Catalog::encode)); they may change from one start
    /// to the next.
    pub catalog: Vec<u8>,
}

impl Identity {
    /// Whether both name the same owner. Ignores the catalog.
    pub(super) fn is(&self, other: &Identity) -> bool {
        (&self.deployment, &self.protocol, &self.node) == (&other.deployment, &other.protocol, &other.node)
    }

    /// Seeds the checksums of segment headers and snapshots, so that files from another node's directory are rejected.
    fn salt(&self) -> u32 {
        [&self.deployment, &self.protocol, &self.node]
            .into_iter()
            .fold(0, |salt, name| crc(salt, name.as_bytes()))
    }
}

/// The type of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// A tick's durable changes.
    Tick = 1,
    /// States that all earlier records are durable. It has the number of the next record, and does not use it up.
    Mark = 2,
    /// The catalog of the records that follow. It does not use up a number either.
    Catalog = 3,
}

/// Records for one group commit. The node fills a batch and passes it to the WAL, which writes and fsyncs it as a
/// whole.
#[derive(Clone, Debug)]
pub struct Batch {
    bytes: Vec<u8>,
    next: u64,
    records: u64,
    nonce: u64,
}

impl Batch {
    pub(super) fn new(nonce: u64, next: u64) -> Batch {
        Batch { bytes: Vec::new(), next, records: 0, nonce }
    }
    /// Appends a tick's record and returns its number. `durable` is the last record known to be durable. Leaves `body`
    /// empty, so that a long body can be moved instead of copied.
    pub fn push(&mut self, tick: u64, body: &mut Vec<u8>, durable: u64) -> u64 {
        let index = self.next;
        self.bytes.extend_from_slice(&record_header(self.nonce, Kind::Tick, index, tick, body, durable));
        move_bytes(body, &mut self.bytes);
        self.next += 1;
        self.records += 1;
        index
    }
    pub(super) fn put(&mut self, kind: Kind, tick: u64, body: &[u8], durable: u64) {
        self.bytes.extend_from_slice(&record_header(self.nonce, kind, self.next, tick, body, durable));
        self.bytes.extend_from_slice(body);
    }
    /// The number that the next record gets.
    pub fn next(&self) -> u64 {
        self.next
    }
    /// How many records it holds.
    pub fn records(&self) -> u64 {
        self.records
    }
    /// Whether the batch is empty.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }
    /// The records as they will be on the disk.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
    /// Empties the batch. Record numbering continues.
    pub fn clear(&mut self) {
        empty(&mut self.bytes);
        self.records = 0;
    }
    /// Takes the contents, and continues with the buffer of `spare`. Two buffers can thus alternate between the node
    /// and the disk writer.
    pub fn take(&mut self, spare: Option<Batch>) -> Batch {
        let mut other = spare.unwrap_or_else(|| Batch::new(self.nonce, self.next));
        other.clear();
        other.next = self.next;
        std::mem::replace(self, other)
    }
}

/// Half of the nonce is added to the kind in the first word, and half seeds the checksum. Forging a record without the
/// nonce therefore requires guessing 62 bits.
fn record_header(nonce: u64, kind: Kind, index: u64, tick: u64, body: &[u8], durable: u64) -> [u8; RECORD] {
    assert!(durable < index, "what is not written cannot be stable");
    let len = u32::try_from(body.len()).expect("a tick's durable changes are less than 4 GB");
    let behind = u32::try_from(index - durable).unwrap_or(u32::MAX);
    let mut head = [0; RECORD];
    head[0..4].copy_from_slice(&(nonce as u32).wrapping_add(kind as u32).to_le_bytes());
    head[4..8].copy_from_slice(&len.to_le_bytes());
    head[12..16].copy_from_slice(&behind.to_le_bytes());
    head[16..24].copy_from_slice(&index.to_le_bytes());
    head[24..32].copy_from_slice(&tick.to_le_bytes());
    let crc = record_crc(nonce, &head, body);
    head[8..12].copy_from_slice(&crc.to_le_bytes());
    head
}

fn record_crc(nonce: u64, head: &[u8; RECORD], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial((nonce >> 32) as u32);
    hasher.update(&head[..8]);
    hasher.update(&head[12..]);
    hasher.update(body);
    hasher.finalize()
}

/// A record with a valid checksum.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    pub kind: Kind,
    pub index: u64,
    pub tick: u64,
    /// The last record that was durable when this one was written.
    pub durable: u64,
    pub body: &'a [u8],
}

fn kind(nonce: u64, bytes: &[u8]) -> Option<Kind> {
    let word = u32::from_le_bytes(*bytes.first_chunk()?);
    match word.wrapping_sub(nonce as u32) {
        1 => Some(Kind::Tick),
        2 => Some(Kind::Mark),
        3 => Some(Kind::Catalog),
        _ => None,
    }
}

/// The record at the start of `bytes`, if it is valid.
pub(super) fn record(nonce: u64, bytes: &[u8]) -> Option<Record<'_>> {
    let kind = kind(nonce, bytes)?;
    let head = bytes.first_chunk::<RECORD>()?;
    let body = bytes.get(RECORD..RECORD.checked_add(u32_at(head, 4) as usize)?)?;
    if record_crc(nonce, head, body) != u32_at(head, 8) {
        return None;
    }
    let index = u64_at(head, 16);
    let durable = index.saturating_sub(u64::from(u32_at(head, 12)));
    Some(Record { kind, index, tick: u64_at(head, 24), durable, body })
}

/// Whether `bytes` starts with the header of record `index`, valid or not.
pub(super) fn begins(nonce: u64, bytes: &[u8], index: u64) -> bool {
    let head = bytes.first_chunk::<RECORD>();
    head.is_some_and(|head| kind(nonce, head).is_some() && u64_at(head, 16) == index)
}

/// Whether any valid record in `bytes`, at any offset, satisfies `found`.
pub(super) fn any_record(nonce: u64, bytes: &[u8], mut found: impl FnMut(&Record<'_>) -> bool) -> bool {
    (0..bytes.len().saturating_sub(RECORD - 1))
        .any(|at| record(nonce, &bytes[at..]).is_some_and(|record| found(&record)))
}

/// A segment's header: magic, version, nonce, incarnation, first record, checksum.
pub(super) fn segment_header(identity: &Identity, nonce: u64, incarnation: u64, first: u64) -> [u8; SEGMENT] {
    let mut head = [0; SEGMENT];
    head[0..8].copy_from_slice(b"anab-log");
    head[8..12].copy_from_slice(&VERSION.to_le_bytes());
    head[12..20].copy_from_slice(&nonce.to_le_bytes());
    head[20..28].copy_from_slice(&incarnation.to_le_bytes());
    head[28..36].copy_from_slice(&first.to_le_bytes());
    let crc = crc(identity.salt(), &head[..36]);
    head[36..40].copy_from_slice(&crc.to_le_bytes());
    head
}

/// The nonce of the segment that starts at record `first`, if `bytes` starts with its valid header.
pub(super) fn segment(identity: &Identity, bytes: &[u8], first: u64) -> Option<u64> {
    let head = bytes.first_chunk::<SEGMENT>()?;
    let nonce = u64_at(head, 12);
    (*head == segment_header(identity, nonce, u64_at(head, 20), first)).then_some(nonce)
}

/// The running length and checksum of a snapshot's state.
#[derive(Default)]
pub(super) struct Sum {
    pub length: u64,
    crc: crc32fast::Hasher,
}

impl Sum {
    pub fn add(&mut self, piece: &[u8]) {
        self.length += piece.len() as u64;
        self.crc.update(piece);
    }
}

/// The part of a snapshot file before the state: magic, version, last record, its tick, lengths, checksum, catalog.
pub(super) fn snapshot_header(
    identity: &Identity,
    last: u64,
    tick: u64,
    catalog: &[u8],
    image: &Sum,
) -> Vec<u8> {
    let mut head = Vec::with_capacity(SNAPSHOT + catalog.len());
    head.extend_from_slice(b"anabsnap");
    head.extend_from_slice(&VERSION.to_le_bytes());
    head.extend_from_slice(&last.to_le_bytes());
    head.extend_from_slice(&tick.to_le_bytes());
    head.extend_from_slice(&(catalog.len() as u32).to_le_bytes());
    head.extend_from_slice(&image.length.to_le_bytes());
    let mut hasher = crc32fast::Hasher::new_with_initial(identity.salt());
    hasher.update(&head);
    hasher.update(catalog);
    hasher.combine(&image.crc);
    head.extend_from_slice(&hasher.finalize().to_le_bytes());
    head.extend_from_slice(catalog);
    head
}

/// A snapshot with a valid checksum.
pub(super) struct Snapshot {
    pub tick: u64,
    pub catalog: Vec<u8>,
    pub image: SnapshotChunks,
}

/// Parses and validates the snapshot after record `last`.
pub(super) fn snapshot(
    identity: &Identity,
    mut file: SnapshotChunks,
    last: u64,
) -> Result<Snapshot, OpenError> {
    let what = "the snapshot's checksum is wrong";
    let corrupt = |offset| Err(OpenError::Corrupt { file: snapshot_name(last), offset, what });
    let head = file.take(SNAPSHOT)?;
    if head.len() < SNAPSHOT {
        return corrupt(head.len() as u64);
    }
    let catalog_bytes = u32_at(&head, 28) as usize;
    if catalog_bytes > file.length() {
        return corrupt(28);
    }
    let (catalog, tick, mut sum) = (file.take(catalog_bytes)?, u64_at(&head, 20), Sum::default());
    let image = file.clone();
    while let Some(piece) = file.piece(usize::MAX)? {
        sum.add(&piece);
    }
    match snapshot_header(identity, last, tick, &catalog, &sum).starts_with(&head) {
        true => Ok(Snapshot { tick, catalog, image }),
        false => corrupt(0),
    }
}

/// The contents of the `node` file other than the owner.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct NodeFile {
    /// The number of starts so far.
    pub incarnation: u64,
    /// The first record of the newest segment that must exist, or 0 if there is none.
    pub segment: u64,
    /// The node lost its state with an earlier data directory.
    pub replaced: bool,
    /// Where earlier incarnations ended ([`WalStatus::ends`](crate::link::points::WalStatus::ends)).
    pub ends: Vec<(u64, u64)>,
}

/// Encodes the `node` file.
pub(super) fn node_file(identity: &Identity, node_file: &NodeFile) -> Vec<u8> {
    let mut out = b"anabnode".to_vec();
    out.extend_from_slice(&VERSION.to_le_bytes());
    put_varint(node_file.incarnation, &mut out);
    put_varint(node_file.segment, &mut out);
    put_varint(node_file.replaced.into(), &mut out);
    for name in [&identity.deployment, &identity.protocol, &identity.node] {
        put_varint(name.len() as u64, &mut out);
        out.extend_from_slice(name.as_bytes());
    }
    // The ends come last because they are optional: a file without them is valid.
    for (upto, record) in &node_file.ends {
        put_varint(*upto, &mut out);
        put_varint(*record, &mut out);
    }
    out.extend_from_slice(&crc(0, &out).to_le_bytes());
    out
}

/// Decodes the `node` file: the owner, and the state of its last incarnation.
pub(super) fn read_node_file(bytes: &[u8]) -> Result<(Identity, NodeFile), OpenError> {
    let corrupt = |what| OpenError::Corrupt { file: "node".into(), offset: 0, what };
    let (rest, sum) = bytes.split_last_chunk::<4>().ok_or_else(|| corrupt("it is too short"))?;
    let fields = rest.strip_prefix(b"anabnode").ok_or_else(|| corrupt("it is not a node's file"))?;
    let (version, fields) = fields.split_first_chunk().ok_or_else(|| corrupt("it is too short"))?;
    let version = u32::from_le_bytes(*version);
    // Other versions may use other checksums. If the checksum matches with our version substituted, the version field
    // is damaged.
    let fits =
        crc(0, &[b"anabnode", &VERSION.to_le_bytes()[..], fields].concat()) == u32::from_le_bytes(*sum);
    if version != VERSION && !fits {
        return Err(OpenError::OtherFormat { file: "node".into(), found: version });
    }
    if version != VERSION || !fits {
        return Err(corrupt("wrong checksum"));
    }
    node_fields(&mut Reader::new(fields)).map_err(|_| corrupt("it is too short"))
}

fn node_fields(input: &mut Reader<'_>) -> Result<(Identity, NodeFile), WireError> {
    let (incarnation, segment, replaced) = (input.varint()?, input.varint()?, input.varint()? != 0);
    let mut name = || -> Result<String, WireError> {
        let len = input.length()?;
        Ok(String::from_utf8_lossy(input.take(len)?).into_owned())
    };
    let identity = Identity { deployment: name()?, protocol: name()?, node: name()?, catalog: Vec::new() };
    let mut ends = Vec::new();
    while !input.is_empty() {
        ends.push((input.varint()?, input.varint()?));
    }
    Ok((identity, NodeFile { incarnation, segment, replaced, ends }))
}

fn crc(salt: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(salt);
    hasher.update(bytes);
    hasher.finalize()
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}
fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// File names; the numbers sort as text.
pub(super) fn segment_name(first: u64) -> String {
    format!("{first:016x}.log")
}
pub(super) fn spare_name(first: u64) -> String {
    format!("spare-{first:016x}.tmp")
}
pub(super) fn snapshot_name(last: u64) -> String {
    format!("{last:016x}.snap")
}
/// The number in a file name with the suffix `ending`.
pub(super) fn number(name: &str, ending: &str) -> Option<u64> {
    let digits = name.strip_suffix(ending).filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}
