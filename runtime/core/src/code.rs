//! Support functions for generated code, other than the containers in [`store`](crate::store).
//!
//! They are public because generated code lives in users' crates. Do not call them by hand.

use crate::data::Bytes;
use crate::data::{Address, Data, StableHasher};
use crate::id::{Id, Req};
use crate::node::{Answer, Batch, Broken, Ids, Layout, NodeIndex, Outbox, Protocol, Reply, Setup};
use crate::node::{instance_of, partition_of};
use crate::session::frame::Tail;
use crate::store::machine::Unfed;
use crate::store::map::hash_of;
use crate::value::Value;
use crate::wire::{Reader, WireError, put_varint};
use hashbrown::HashTable;
use rustc_hash::FxBuildHasher;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::{BuildHasher, Hash};
use std::marker::PhantomData;

/// The value of a role's name in an expression, as in `participant.len()`.
#[derive(Clone, Copy, Debug)]
pub struct Instances<A> {
    count: u32,
    partitions: u32,
    address: PhantomData<A>,
}

impl<A: Address> Instances<A> {
    /// A role with `count` instances of one partition each.
    pub fn new(count: u32) -> Instances<A> {
        Instances { count, partitions: 1, address: PhantomData }
    }
    /// The role with index `role` in `layout`. The type `A` cannot identify it, because a part shares the address type
    /// of the role that it was split from.
    pub fn of_layout(layout: &Layout, role: u16) -> Instances<A> {
        let size = layout.roles[usize::from(role)];
        Instances { count: size.instances, partitions: size.partitions, address: PhantomData }
    }
    /// The number of partitions of each instance.
    #[inline]
    pub fn partitions(self) -> u64 {
        u64::from(self.partitions)
    }
    /// The number of instances.
    #[inline]
    pub fn len(self) -> u64 {
        u64::from(self.count)
    }
    /// Whether the role has no instances.
    pub fn is_empty(self) -> bool {
        self.count == 0
    }
    /// The smallest number of instances that is more than half of them.
    #[inline]
    pub fn majority(self) -> u64 {
        u64::from(self.count) / 2 + 1
    }
    /// The instance at `index`, modulo the number of instances.
    #[inline]
    pub fn at(self, index: u64) -> A {
        A::from_index((index % u64::from(self.count.max(1))) as u32)
    }
    /// The instance that owns `key`. Clients route the key to the same instance.
    #[inline]
    pub fn of<K: Data>(self, key: K) -> A {
        A::from_index(instance_of(key.route(), self.count))
    }
    /// The partition of an instance that receives messages routed by `key`.
    #[inline]
    pub fn partition_of<K: Data>(self, key: K) -> u64 {
        partition_of(key.route().into(), self.partitions).into()
    }
    /// The instance after `address`, wrapping around.
    #[inline]
    pub fn after(self, address: A) -> A {
        self.at(u64::from(address.to_index()) + 1)
    }
    /// All instances.
    #[inline]
    pub fn iter(self) -> impl Iterator<Item = A> + use<A> {
        (0..self.count).map(A::from_index)
    }
    /// Whether `address` is an instance of this role.
    #[inline]
    pub fn contains(self, address: A) -> bool {
        address.to_index() < self.count
    }
}

/// The computed key of a request to a sharded protocol. The inherent `is_missing` applies to `Option`s, and [`AnyKey`]
/// to all other types.
pub struct Key<'a, T>(pub &'a T);

impl<T> Key<'_, Option<T>> {
    /// Whether the request has no key.
    pub fn is_missing(&self) -> bool {
        self.0.is_none()
    }
}

/// See [`Key`].
pub trait AnyKey {
    /// Always false: only an `Option` can be missing.
    fn is_missing(&self) -> bool {
        false
    }
}
impl<T> AnyKey for Key<'_, T> {}

/// Checks that all roles of a sharded protocol have the same number of partitions, one for each shard.
pub fn check_shards(roles: &[&str], layout: &Layout, problems: &mut Vec<String>) {
    let mut sizes = roles.iter().zip(layout.roles.iter().map(|role| role.partitions));
    let Some((first, shards)) = sizes.next() else { return };
    problems.extend(sizes.find(|(_, partitions)| *partitions != shards).map(|(other, partitions)| {
        format!(
            "the protocol is sharded, but `{first}` has {shards} partitions and `{other}` has {partitions}\n  \
             help: set `partitions` of every role to the number of shards"
        )
    }));
}

/// Maps the instances and partitions of a role to node indices.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    first: u32,
    instances: u32,
    partitions: u32,
}

impl Route {
    /// The route to `role` in `layout`.
    pub fn new(layout: &Layout, role: u16) -> Route {
        let size = layout.roles[usize::from(role)];
        Route { first: layout.first(role), instances: size.instances, partitions: size.partitions }
    }
    /// The number of nodes of each instance.
    pub fn partitions(self) -> u32 {
        self.partitions
    }
    /// The first node of `instance`, or `None` if there is no such instance.
    #[inline]
    pub fn node(self, instance: u32) -> Option<NodeIndex> {
        (instance < self.instances).then(|| NodeIndex(self.first + instance * self.partitions))
    }
    /// The node of `instance` that owns the routing value `by` (a [`Data::route`] or a partition number).
    #[inline]
    pub fn partition(self, instance: u32, by: u64) -> Option<NodeIndex> {
        self.node(instance).map(|first| NodeIndex(first.0 + partition_of(by, self.partitions)))
    }
    /// All nodes of an instance.
    #[inline]
    pub fn nodes(self, instance: u32) -> impl Iterator<Item = NodeIndex> + use<> {
        let all = self.node(instance).map_or(0..0, |first| first.0..first.0 + self.partitions);
        all.map(NodeIndex)
    }
    /// The number of instances.
    #[inline]
    pub fn instances(self) -> u32 {
        self.instances
    }
}

#[inline]
fn open(out: &mut Outbox, to: NodeIndex) -> &mut Batch {
    if out.late.touches(to.0) {
        finish(out);
    }
    open_anyway(out, to)
}

#[inline]
fn open_anyway(out: &mut Outbox, to: NodeIndex) -> &mut Batch {
    let at = to.0 as usize;
    if at >= out.batches.len() {
        out.batches.resize_with(at + 1, Batch::default);
    }
    let batch = &mut out.batches[at];
    if batch.ends.is_empty() {
        out.dirty.push(to);
    }
    batch
}

/// Sends one message. Drops it if the instance does not exist.
#[inline]
pub fn send(out: &mut Outbox, route: Route, instance: u32, encode: impl FnOnce(&mut Vec<u8>)) {
    let Some(to) = route.node(instance) else { return };
    let batch = open(out, to);
    encode(&mut batch.bytes);
    batch.ends.push(batch.bytes.len() as u32);
}

/// Sends one message to the partition of `instance` that owns the routing value `by`.
#[inline]
pub fn send_routed(
    out: &mut Outbox,
    route: Route,
    instance: u32,
    by: u64,
    encode: impl FnOnce(&mut Vec<u8>),
) {
    if let Some(to) = route.partition(instance, by) {
        let batch = open(out, to);
        encode(&mut batch.bytes);
        batch.ends.push(batch.bytes.len() as u32);
    }
}

/// Sends one message to all partitions of an instance; it is encoded once.
#[inline]
pub fn send_every(out: &mut Outbox, route: Route, instance: u32, encode: impl FnOnce(&mut Vec<u8>)) {
    if let Some(first) = route.node(instance) {
        copy(out, Nodes { first: first.0, count: route.partitions, step: 1 }, encode);
    }
}

/// Sends one message to all instances; it is encoded once.
#[inline]
pub fn broadcast(out: &mut Outbox, route: Route, encode: impl FnOnce(&mut Vec<u8>)) {
    copy(out, Nodes { first: route.first, count: route.instances, step: route.partitions }, encode);
}

/// Like [`broadcast`], but to the partition of each instance that owns the routing value `by`.
#[inline]
pub fn broadcast_routed(out: &mut Outbox, route: Route, by: u64, encode: impl FnOnce(&mut Vec<u8>)) {
    if let Some(first) = route.partition(0, by) {
        copy(out, Nodes { first: first.0, count: route.instances, step: route.partitions }, encode);
    }
}

/// Like [`broadcast`], but to all partitions of all instances.
#[inline]
pub fn broadcast_every(out: &mut Outbox, route: Route, encode: impl FnOnce(&mut Vec<u8>)) {
    copy(out, Nodes { first: route.first, count: route.instances * route.partitions, step: 1 }, encode);
}

/// A set of evenly spaced node indices.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Nodes {
    first: u32,
    count: u32,
    step: u32,
}

impl Nodes {
    pub fn iter(self) -> impl ExactSizeIterator<Item = u32> {
        (0..self.count).map(move |number| self.first + number * self.step)
    }
}

/// A run of consecutive multicast messages whose copying is deferred. They are only at the end of the first receiver's
/// batch, until [`finish`] copies the whole run at once.
#[derive(Clone, Debug, Default)]
pub(crate) struct Late {
    to: Nodes,
    /// The offset of the run in the batch.
    bytes: usize,
    ends: usize,
}

impl Late {
    /// Whether `node` is within the index range of the receivers.
    #[inline]
    fn touches(&self, node: u32) -> bool {
        self.to.count > 0 && node.wrapping_sub(self.to.first) < self.to.count * self.to.step
    }
}

/// Sends one message to all nodes in `to`, and encodes it once.
#[inline]
fn copy(out: &mut Outbox, to: Nodes, encode: impl FnOnce(&mut Vec<u8>)) {
    if to.count == 0 {
        return;
    }
    if out.late.to != to {
        finish(out);
        let batch = out.batches.get(to.first as usize);
        let (bytes, ends) = batch.map_or((0, 0), |batch| (batch.bytes.len(), batch.ends.len()));
        out.late = Late { to, bytes, ends };
    }
    let batch = open_anyway(out, NodeIndex(to.first));
    encode(&mut batch.bytes);
    batch.ends.push(batch.bytes.len() as u32);
}

/// Begins a tick's output.
#[inline]
pub fn begin(out: &mut Outbox) {
    out.late = Late::default();
}

/// Ends a tick's output: copies deferred multicast messages to their other receivers.
pub fn finish(out: &mut Outbox) {
    let Late { to, bytes, ends } = std::mem::take(&mut out.late);
    if to.count > 1
        && out.shared.is_some()
        && out.batches[to.first as usize].bytes.len() - bytes >= Tail::LEAST
    {
        return share(out, Late { to, bytes, ends });
    }
    for node in to.iter().skip(1) {
        open_anyway(out, NodeIndex(node));
        let (low, high) = out.batches.split_at_mut(node as usize);
        let (from, batch) = (&low[to.first as usize], &mut high[0]);
        let start = batch.bytes.len();
        // Batches of equal size start a few bytes off a multiple of the page size from each other. At such distances,
        // the instruction that `memcpy` uses for long copies is several times slower on AMD processors.
        from.bytes[bytes..].chunks(2048).for_each(|piece| batch.bytes.extend_from_slice(piece));
        batch.ends.extend(from.ends[ends..].iter().map(|end| (*end as usize - bytes + start) as u32));
    }
}

/// Moves a run from the first receiver's batch to a buffer that all receivers share.
#[cold]
fn share(out: &mut Outbox, Late { to, bytes, ends }: Late) {
    let batch = &mut out.batches[to.first as usize];
    let (length, room) = (batch.bytes.len() - bytes, batch.bytes.capacity());
    let run = Batch {
        // Queue limits count lengths, so a run's capacity must not be much larger than its length.
        bytes: match bytes == 0 && room <= 3 * length {
            true => std::mem::replace(&mut batch.bytes, Vec::with_capacity(room)),
            false => batch.bytes.split_off(bytes),
        },
        ends: batch.ends.drain(ends..).map(|end| end - bytes as u32).collect(),
    };
    if ends == 0 {
        out.dirty.retain(|node| node.0 != to.first);
    }
    out.shared.get_or_insert_default().push((to, run));
}

/// Encodes the responses of a tick. Long responses share one buffer, so that a tick allocates once for all of them.
///
/// Small requests can cause arbitrarily large responses. Once the buffer exceeds [`Answers::ROOM`] bytes, a session
/// that is due another long response gets no further responses ([`Outbox::flooded`]).
#[derive(Clone, Debug, Default)]
pub struct Answers {
    bytes: Vec<u8>,
    /// For each response whose bytes are still in the buffer: its index in `Outbox::replies`, its start and its end.
    open: Vec<(usize, usize, usize)>,
}

impl Answers {
    const ROOM: usize = 1 << 30;
    /// Responses up to this length are sent even if the buffer exceeds `ROOM`.
    const SHORT: usize = 4 << 10;
    /// The longest buffer that is reused for the next tick.
    const KEPT: usize = 1 << 20;

    /// Responds to `req` with a reply.
    #[inline]
    pub fn reply(&mut self, out: &mut Outbox, req: Req, request: u16, encode: impl FnOnce(&mut Vec<u8>)) {
        if let Some(bytes) = self.encode(out, req, encode) {
            out.replies.push(Reply { req, request, answer: Answer::Reply(bytes) });
        }
    }
    /// Responds to `req` with a refusal.
    #[inline]
    pub fn refuse(&mut self, out: &mut Outbox, req: Req, request: u16, encode: impl FnOnce(&mut Vec<u8>)) {
        if let Some(bytes) = self.encode(out, req, encode) {
            out.replies.push(Reply { req, request, answer: Answer::Refuse(bytes) });
        }
    }
    /// Encodes a response. Returns its bytes if they fit inline, or else an empty placeholder that `finish` replaces.
    /// Returns `None` if there is no room.
    #[inline]
    fn encode(&mut self, out: &mut Outbox, req: Req, encode: impl FnOnce(&mut Vec<u8>)) -> Option<Bytes> {
        let start = self.bytes.len();
        if start > Answers::ROOM && out.flooded.contains(&req.session) {
            return None;
        }
        encode(&mut self.bytes);
        let length = self.bytes.len() - start;
        if length <= Bytes::IN_PLACE {
            let short = Bytes::copy_from_slice(&self.bytes[start..]);
            self.bytes.truncate(start);
            return Some(short);
        }
        if start > Answers::ROOM && length > Answers::SHORT {
            self.bytes.truncate(start);
            out.flooded.push(req.session);
            return None;
        }
        self.open.push((out.replies.len(), start, self.bytes.len()));
        Some(Bytes::new())
    }
    /// Fills in the bytes of the tick's long responses.
    #[inline]
    pub fn finish(&mut self, out: &mut Outbox) {
        if !self.open.is_empty() {
            self.complete(out);
        }
    }
    fn complete(&mut self, out: &mut Outbox) {
        let whole = match self.bytes.len() > Answers::KEPT {
            true => std::mem::take(&mut self.bytes).into(),
            false => Bytes::copy_from_slice(&self.bytes),
        };
        for (at, start, end) in self.open.drain(..) {
            match &mut out.replies[at].answer {
                Answer::Reply(bytes) | Answer::Refuse(bytes) => *bytes = whole.slice_ref(&whole[start..end]),
                Answer::Redirect(_) => unreachable!("a redirect has no bytes"),
            }
        }
        self.bytes.clear();
    }
}

/// Redirects a client to another instance.
#[inline]
pub fn redirect(out: &mut Outbox, req: Req, request: u16, instance: u32) {
    out.replies.push(Reply { req, request, answer: Answer::Redirect(instance) });
}

/// Passes the buffered `rows` to a snapshot's `put`, once they fill a chunk.
#[inline]
pub fn pass_on(rows: &mut Vec<u8>, put: &mut dyn FnMut(&[u8])) {
    if rows.len() >= crate::machine::PIECE {
        put(rows);
        rows.clear();
    }
}

/// Appends a WAL entry which records that a state machine has installed the snapshot `image`.
pub fn log_image(record: &mut Vec<u8>, tag: u64, next: u64, image: &Bytes) {
    // Leave room for what is appended before the record is written, to avoid another copy. Untouched capacity uses no
    // physical memory.
    record.reserve(image.len() + image.len() / 2);
    log(record, tag, PUT);
    next.encode(record);
    image.encode(record);
}

/// The distinct rows, in ascending order.
pub fn different<R: Ord>(rows: &[R]) -> Vec<&R> {
    let mut all: Vec<&R> = rows.iter().collect();
    all.sort_unstable();
    all.dedup();
    all
}

/// The dense rank of each key: the number of distinct smaller keys. Fastest if the keys are sorted.
pub fn ranks<K: Ord>(keys: impl Iterator<Item = K> + Clone) -> Vec<u64> {
    let mut order: Vec<(K, usize)> = keys.zip(0..).collect();
    order.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    let mut ranks = vec![0; order.len()];
    for (rank, equal) in (0..).zip(order.chunk_by(|a, b| a.0 == b.0)) {
        equal.iter().for_each(|(_, at)| ranks[*at] = rank);
    }
    ranks
}

/// The error for two different rows with the same key.
#[cold]
pub fn conflict(relation: &str, key: &dyn Debug, rules: &[&str]) -> Broken {
    let message = match rules {
        [] => format!("two rows of `{relation}` for the key {key:?}"),
        _ => format!("two rows of `{relation}` for the key {key:?}, by the rules at {}", rules.join(" and ")),
    };
    Broken { message }
}

/// The error for a rule that derives a different row for an existing key. `values` holds the non-key columns of the
/// existing row and of the new row.
#[cold]
pub fn conflict_at(
    relation: &str,
    key: &dyn Debug,
    values: [&[&dyn Debug]; 2],
    rule: &str,
    rules: &[&str],
) -> Broken {
    let others: Vec<&str> = rules.iter().copied().filter(|r| *r != rule).collect();
    let [old, new] = values.map(shown);
    let mut message = format!(
        "the rule at {rule} gives `{relation}` another row for the key {key:?}: {new}, where it has {old}"
    );
    if !others.is_empty() {
        message += &format!("; it is written at {} too", others.join(" and "));
    }
    Broken { message }
}

/// The error for two rows of one tick with the same key. `values` holds their non-key columns.
#[cold]
pub fn conflict_of(relation: &str, key: &dyn Debug, values: [&[&dyn Debug]; 2], rules: &[&str]) -> Broken {
    let [one, other] = values.map(shown);
    Broken { message: format!("{}: {one} and {other}", conflict(relation, key, rules).message) }
}

/// Formats columns for an error message. Truncates each, since a column may hold megabytes.
fn shown(columns: &[&dyn Debug]) -> String {
    let one = |column: &&dyn Debug| {
        let text = format!("{column:?}");
        text.char_indices().nth(100).map_or(text.clone(), |(end, _)| format!("{}…", &text[..end]))
    };
    format!("({})", columns.iter().map(one).collect::<Vec<_>>().join(", "))
}

/// The error for a command that a state machine could not accept.
#[cold]
pub fn unfed(why: Unfed, machine: &str, slot: u64, rules: &[&str]) -> Broken {
    match why {
        Unfed::Conflict => conflict(machine, &slot, rules),
        Unfed::Later => Broken {
            message: format!(
                "the command for slot {slot} of `{machine}` is of a later version of the program: upgrade this node"
            ),
        },
    }
}

/// The indices of two different rows with the same key, if there are any.
pub fn find_conflict<'a, R: Eq, K: Hash + Eq>(
    rows: &'a [R],
    key: impl Fn(&'a R) -> K,
) -> Option<(usize, usize)> {
    if rows.len() < 2 {
        return None;
    }
    let hash_at: &dyn Fn(&usize) -> u64 = &|&i| hash_of(&key(&rows[i]));
    let mut index: HashTable<usize> = HashTable::with_capacity(rows.len());
    for (at, row) in rows.iter().enumerate() {
        let hash = hash_of(&key(row));
        match index.find(hash, |&i| key(&rows[i]) == key(row)) {
            Some(&i) if rows[i] != *row => return Some((i, at)),
            Some(_) => {}
            None => drop(index.insert_unique(hash, at, hash_at)),
        }
    }
    None
}

/// Returns the indices of the rules that have fired, and clears their flags.
pub fn fired(rules: &mut [bool]) -> Vec<u32> {
    let all = (0..).zip(rules);
    all.filter_map(|(number, fired)| std::mem::take(fired).then_some(number)).collect()
}

/// A parameter's value as a timer's delay, in milliseconds.
pub fn delay(param: &Value) -> Option<u64> {
    std::time::Duration::from_value(param).map(|duration| millis(&duration))
}

/// A timer's delay in milliseconds. It is at least 1, so that a repeating timer cannot starve other work.
pub fn wait(duration: &std::time::Duration) -> u64 {
    millis(duration).max(1)
}

/// A duration in milliseconds, saturating at `u64::MAX`.
pub fn millis(duration: &std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The items of an erased row of `n` columns.
pub fn items(row: &Value, n: usize) -> Option<&[Value]> {
    match row {
        Value::Tuple(items) if items.len() == n => Some(items),
        Value::Unit if n == 0 => Some(&[]),
        _ => None,
    }
}

/// Hashes the protocol's canonical text and the schemas of all its types.
pub fn fingerprint(protocol: &dyn Protocol) -> u64 {
    let mut hasher = StableHasher::new(1);
    let mut feed = |text: &str| hasher.bytes(text.as_bytes());
    feed(protocol.text());
    for r in protocol.requests() {
        feed(&format!("{} {:?} {:?} {:?}", r.name, r.args, r.reply, r.error));
    }
    for m in protocol.messages() {
        feed(&format!("{} {:?}", m.name, m.columns));
    }
    for p in protocol.params() {
        feed(&format!("{} {:?}", p.name, p.schema));
    }
    for t in protocol.tables() {
        feed(&format!("{} {:?}", t.name, t.columns));
    }
    hasher.finish()
}

/// Reports parameters that the protocol does not have.
pub fn check_names(params: &BTreeMap<String, Value>, names: &[&str], problems: &mut Vec<String>) {
    for name in params.keys().filter(|n| !names.contains(&&***n)) {
        problems.push(format!("the protocol has no parameter `{name}`"));
    }
}

/// Generates the ids of `unique()`.
#[derive(Clone, Debug)]
pub struct Minter {
    node: u32,
    incarnation: u64,
    /// The tick's number within the incarnation, from 0.
    pub tick: u64,
    counter: u64,
    ids: Ids,
    /// The tick's seed.
    seed: u64,
    /// The counter value of each id of this tick whose binding may recur, by a stable hash of call site and binding. If
    /// ids are hashes, it holds how often each hash was generated.
    drawn: BTreeMap<u64, u64>,
}

impl Minter {
    /// The generator for the node that `setup` describes.
    pub fn new(setup: &Setup) -> Minter {
        let name = if let Ids::Counted { name } = setup.ids { name } else { 0 };
        let node = u32::from(name) << 16 | setup.layout.index(setup.seat).0;
        Minter {
            node,
            incarnation: setup.incarnation,
            tick: 0,
            counter: 0,
            ids: setup.ids,
            seed: 0,
            drawn: BTreeMap::new(),
        }
    }
    /// Evaluates the `unique()` call `hole` of the expression `leaf`, for a binding that occurs once in the tick.
    /// `route` is the routing value of the driving event.
    #[inline]
    pub fn unique(
        &mut self,
        leaf: u32,
        hole: u64,
        route: u32,
        binding: impl FnOnce(&mut StableHasher),
    ) -> Id {
        let serial = match self.ids {
            Ids::Counted { .. } => {
                self.counter += 1;
                return self.counted(route, self.counter);
            }
            // If a faulty plan evaluates one binding twice, a counter gives two ids. A hash must do the same, or
            // simulation would hide the bug.
            Ids::Hashed | Ids::Seeded => {
                let hash = self.hash(leaf, hole, binding);
                let times = self.drawn.entry(hash).or_default();
                hash.wrapping_add(std::mem::replace(times, *times + 1))
            }
        };
        Id { route, node: self.node, serial }
    }

    /// A busy node exhausts the serial's 40 counter bits within weeks. Higher bits are XORed into the name hash in
    /// `node`.
    #[inline]
    fn counted(&self, route: u32, count: u64) -> Id {
        let node = self.node ^ (((count >> 40) as u32) << 16);
        Id { route, node, serial: self.incarnation << 40 | (count & ((1 << 40) - 1)) }
    }

    fn hash(&self, leaf: u32, hole: u64, binding: impl FnOnce(&mut StableHasher)) -> u64 {
        let (epoch, tick) =
            if self.ids == Ids::Seeded { (self.seed, 0) } else { (self.incarnation, self.tick) };
        let mut hasher = StableHasher::new(epoch);
        hasher.word(tick);
        hasher.word(u64::from(leaf));
        hasher.word(hole);
        binding(&mut hasher);
        hasher.finish()
    }

    /// Like [`Minter::unique`], but returns the same id if the binding has already occurred in this tick.
    pub fn unique_again(
        &mut self,
        leaf: u32,
        hole: u64,
        route: u32,
        binding: impl FnOnce(&mut StableHasher),
    ) -> Id {
        if !matches!(self.ids, Ids::Counted { .. }) {
            return Id { route, node: self.node, serial: self.hash(leaf, hole, binding) };
        }
        let key = random(self.tick, leaf, hole, binding);
        if let Some(&count) = self.drawn.get(&key) {
            return self.counted(route, count);
        }
        let id = self.unique(leaf, hole, route, |_| {});
        self.drawn.insert(key, self.counter);
        id
    }
    /// The high-water mark: the number of ids generated, or of ticks if ids depend on the tick number.
    pub fn drawn(&self) -> u64 {
        self.counter.max(self.tick)
    }
    /// Advances the counters to at least `upto`, a value of [`Minter::drawn`].
    pub fn skip(&mut self, upto: u64) {
        (self.counter, self.tick) = (self.counter.max(upto), self.tick.max(upto));
    }
    /// Begins a tick.
    #[inline]
    pub fn begin(&mut self, seed: u64) {
        self.seed = seed;
    }
    /// Ends a tick.
    #[inline]
    pub fn end(&mut self) {
        self.tick += 1;
        if !self.drawn.is_empty() {
            self.drawn.clear();
        }
    }
}

/// Evaluates the `random()` call `hole` of the expression `leaf` for one binding.
pub fn random(seed: u64, leaf: u32, hole: u64, binding: impl FnOnce(&mut StableHasher)) -> u64 {
    let mut hasher = StableHasher::new(seed);
    hasher.word(u64::from(leaf));
    hasher.word(hole);
    binding(&mut hasher);
    hasher.finish()
}

/// Whether a lazy `forget` rule ([`crate::node::Node::lazy`]) sees the fact that gives this row's key; otherwise it
/// never does. True for half of the keys, and the same for every evaluator of the tick.
pub fn forgets(seed: u64, relation: u32, key: impl FnOnce(&mut StableHasher)) -> bool {
    random(seed, u32::MAX, u64::from(relation), key) & 1 == 1
}

/// The stable hash of the data that `feed` writes.
pub fn hash(seed: u64, feed: impl FnOnce(&mut StableHasher)) -> u64 {
    let mut hasher = StableHasher::new(seed);
    feed(&mut hasher);
    hasher.finish()
}

/// The jitter of a timer's row, in `0..=most`. It comes from a hash that is the same in every process.
pub fn jitter(seed: u64, most: u64, row: &impl Hash) -> u64 {
    let mut hasher = StableHasher::new(seed);
    hasher.word(FxBuildHasher.hash_one(row));
    hasher.finish() % most.saturating_add(1).max(1)
}

/// A parameter's deployed value, or its default. Panics if the parameter is missing or has the wrong type:
/// [`Node`](crate::node::Node)s are created only after `check`, so that is an internal bug.
pub fn param<T: Data>(
    params: &BTreeMap<String, Value>,
    name: &str,
    default: impl FnOnce() -> Option<T>,
) -> T {
    match params.get(name) {
        Some(value) => T::from_value(value),
        None => default(),
    }
    .unwrap_or_else(|| panic!("the parameter `{name}` is missing or of another type; `check` was not called"))
}

/// Checks a parameter for `Protocol::check`.
#[inline(never)]
pub fn check_param<T: Data>(
    params: &BTreeMap<String, Value>,
    name: &str,
    ty: &str,
    default: Option<T>,
    problems: &mut Vec<String>,
) -> Option<T> {
    match params.get(name) {
        None if default.is_none() => {
            problems.push(format!("the parameter `{name}: {ty}` has no default and is not given"))
        }
        None => return default,
        Some(value) => match T::from_value(value) {
            Some(value) => return Some(value),
            None => problems.push(format!("the parameter `{name}` should be a {ty}, not {value:?}")),
        },
    }
    None
}

/// Reports a problem if a variable's initial value, the expression `leaf`, has an arithmetic error at any node of
/// `role`.
pub fn check_first(
    leaves: &dyn crate::node::Leaves,
    leaf: u32,
    name: &str,
    role: u16,
    layout: &Layout,
    params: BTreeMap<String, Value>,
    problems: &mut Vec<String>,
) {
    let size = &layout.roles[usize::from(role)];
    let seat = |(instance, partition)| crate::node::Seat { role, instance, partition };
    let mut seats = (0..size.instances).flat_map(|i| (0..size.partitions).map(move |p| (i, p))).map(seat);
    let mut env = crate::node::Env { layout: layout.clone().into(), seat: seat((0, 0)), params };
    let lacks = |seat| {
        env.seat = seat;
        leaves.eval(leaf, &[], &env).is_none()
    };
    if seats.any(lacks) {
        problems
            .push(format!("the first value of `{name}` cannot be calculated from these params and sizes"));
    }
}

/// Converts an erased value to `T`, which is inferred from a closure that is never called.
pub fn pin<T: Data>(_witness: impl FnOnce() -> Option<T>, value: Option<&Value>) -> Option<T> {
    typed(value)
}

/// Like [`pin`], for a type that generated code can name.
#[inline(never)]
pub fn typed<T: Data>(value: Option<&Value>) -> Option<T> {
    T::from_value(value?)
}

/// The items of a `for` as a list.
pub fn list<I: IntoIterator>(items: I) -> Value
where
    I::Item: Data,
{
    Value::List(items.into_iter().map(|item| item.to_value()).collect())
}

/// The first item. Generated code uses it to infer the item type.
pub fn item<I: IntoIterator>(items: I) -> Option<I::Item> {
    items.into_iter().next()
}

/// Moves all messages of `from` to the end of `to`.
pub fn append(from: &mut Batch, to: &mut Batch) {
    let start = to.bytes.len() as u32;
    to.bytes.append(&mut from.bytes);
    to.ends.extend(from.ends.drain(..).map(|end| start + end));
}

/// Marks an inserted row in a WAL record.
pub const PUT: u8 = 1;
/// Marks a deleted row in a WAL record.
pub const DELETE: u8 = 0;

/// Begins an entry of a WAL record.
#[inline]
pub fn log(out: &mut Vec<u8>, table: u64, operation: u8) {
    put_varint(table << 1 | u64::from(operation), out);
}

/// Reads the table and the operation that [`log`] wrote.
#[inline]
pub fn read_log(input: &mut Reader<'_>) -> Result<(u64, u8), WireError> {
    let word = input.varint()?;
    Ok((word >> 1, (word & 1) as u8))
}

/// Defines the address type of a role.
#[macro_export]
macro_rules! address {
    ($(#[$doc:meta])* $name:ident, $text:literal, $role:literal) => {
        $(#[$doc])*
        #[allow(non_camel_case_types)]
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name {
            /// The instance number.
            pub index: u32,
        }
        impl $name {
            /// The address of an instance.
            pub const fn new(index: u32) -> $name {
                $name { index }
            }
            /// The instance number as a `u64`, for arithmetic.
            pub const fn index(self) -> u64 {
                self.index as u64
            }
        }
        impl ::core::fmt::Debug for $name {
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                ::core::write!(f, "{}.{}", $text, self.index)
            }
        }
        impl $crate::data::Address for $name {
            const ROLE: u16 = $role;
            const NAME: &'static str = $text;
            fn from_index(index: u32) -> $name {
                $name { index }
            }
            fn to_index(self) -> u32 {
                self.index
            }
        }
    };
}

/// A set of rows. Code generated by release 9982fdd5 calls this.
#[doc(hidden)]
pub fn table<R: Hash + Eq + Clone>(rows: impl Iterator<Item = R>) -> crate::store::map::Table<R> {
    let mut table = crate::store::map::Table::default();
    for row in rows {
        table.insert(row, ());
    }
    table
}

/// Type-erased rows in ascending order. Code generated by release 9982fdd5 calls this.
#[doc(hidden)]
pub fn sorted(rows: impl Iterator<Item = Value>) -> Vec<Value> {
    let mut rows: Vec<Value> = rows.collect();
    rows.sort_unstable();
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Splits a batch into its messages.
    fn messages(batch: &Batch) -> Vec<Vec<u8>> {
        let starts = [0].into_iter().chain(batch.ends.iter().copied());
        starts
            .zip(&batch.ends)
            .map(|(start, end)| batch.bytes[start as usize..*end as usize].to_vec())
            .collect()
    }

    #[test]
    fn each_node_receives_its_messages_in_order() {
        let mut layout = Layout::of(&[1, 3, 2]);
        layout.roles[2].partitions = 2;
        let routes = [Route::new(&layout, 0), Route::new(&layout, 1), Route::new(&layout, 2)];
        let mut out = Outbox::default();
        let mut expected = vec![Vec::<Vec<u8>>::new(); layout.nodes() as usize];
        let mut rng = crate::store::tests::Dice::new(5);
        for round in 0..200u32 {
            begin(&mut out);
            for n in 0..rng.below(30) as u32 {
                let text = vec![round as u8; (n as usize * 7) % 40 + 1];
                let encode = |b: &mut Vec<u8>| b.extend_from_slice(&text);
                let to: Vec<u32> = match rng.below(12) {
                    0..5 => {
                        broadcast(&mut out, routes[1], encode);
                        vec![1, 2, 3]
                    }
                    5 => {
                        send(&mut out, routes[1], n % 3, encode);
                        vec![1 + n % 3]
                    }
                    6 => {
                        send(&mut out, routes[0], 0, encode);
                        vec![0]
                    }
                    7 => {
                        broadcast(&mut out, routes[2], encode);
                        vec![4, 6]
                    }
                    8 => {
                        broadcast_routed(&mut out, routes[2], 3, encode);
                        vec![5, 7]
                    }
                    9 => {
                        broadcast_every(&mut out, routes[2], encode);
                        vec![4, 5, 6, 7]
                    }
                    10 => {
                        send_every(&mut out, routes[2], 1, encode);
                        vec![6, 7]
                    }
                    _ => {
                        send_routed(&mut out, routes[2], 0, 1, encode);
                        vec![5]
                    }
                };
                to.iter().for_each(|to| expected[*to as usize].push(text.clone()));
            }
            finish(&mut out);
            if rng.below(3) == 0 {
                let named = out.dirty.len();
                let dirty: std::collections::BTreeSet<u32> = out.dirty.drain(..).map(|n| n.0).collect();
                assert_eq!(named, dirty.len(), "each once");
                for (node, expected) in expected.iter_mut().enumerate() {
                    assert_eq!(dirty.contains(&(node as u32)), !expected.is_empty());
                    let Some(batch) = out.batches.get_mut(node) else { continue };
                    assert_eq!(messages(batch), *expected);
                    (batch.bytes, batch.ends) = (Vec::new(), Vec::new());
                    expected.clear();
                }
            }
        }
    }
}
