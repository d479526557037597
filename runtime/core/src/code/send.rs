//! Addressing messages, and putting them into a tick's outbox.

use crate::data::{Address, Data};
use crate::link::frame::Tail;
use crate::node::{Batch, Layout, NodeIndex, Outbox};
use crate::node::{instance_of, partition_of};
use std::fmt::Debug;
use std::marker::PhantomData;
use std::ops::Range;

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

/// Where a message that goes to several nodes was first encoded: the node, and the range in its batch.
#[derive(Debug, Default)]
pub struct Encoded(Option<(usize, Range<usize>)>);

/// Sends a message to one of several nodes, if that exists. Only the first call with `encoded` encodes it.
#[inline]
pub fn send_same(
    out: &mut Outbox,
    to: Option<NodeIndex>,
    encoded: &mut Encoded,
    encode: impl FnOnce(&mut Vec<u8>),
) {
    let Some(to) = to else { return };
    if let Some((first, range)) = &encoded.0 {
        return send_copy(out, to, *first, range.clone());
    }
    // No deferred run includes these bytes, so they stay in place until the tick ends.
    let batch = open(out, to);
    let start = batch.bytes.len();
    encode(&mut batch.bytes);
    batch.ends.push(batch.bytes.len() as u32);
    encoded.0 = Some((to.0 as usize, start..batch.bytes.len()));
}

fn send_copy(out: &mut Outbox, to: NodeIndex, first: usize, range: Range<usize>) {
    let batch = open(out, to);
    batch.ends.push((batch.bytes.len() + range.len()) as u32);
    match out.batches.get_disjoint_mut([first, to.0 as usize]) {
        Ok([from, batch]) => batch.bytes.extend_from_slice(&from.bytes[range]),
        Err(_) => out.batches[first].bytes.extend_from_within(range),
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
        let mut rng = anabranch_test_support::Rng(5);
        for round in 0..200u32 {
            begin(&mut out);
            for n in 0..rng.below(30) as u32 {
                let text = vec![round as u8; (n as usize * 7) % 40 + 1];
                let encode = |b: &mut Vec<u8>| b.extend_from_slice(&text);
                let to: Vec<u32> = match rng.below(13) {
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
                    11 => {
                        let (mut encoded, to) = (Encoded::default(), vec![2, 0, 2, 7, 1]);
                        for (at, node) in to.iter().enumerate() {
                            send_same(&mut out, Some(NodeIndex(*node)), &mut encoded, |b| {
                                assert_eq!(at, 0, "it is encoded once");
                                encode(b);
                            });
                        }
                        to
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
