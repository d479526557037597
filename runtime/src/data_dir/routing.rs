//! Detects that stored data would no longer be found, because a routing function or `Machine::key` has changed.
//!
//! A fingerprint does not cover Rust functions, so each start evaluates them. A partition's own rows serve as input
//! where tables declare their routing. Elsewhere the node keeps samples of what was routed to it, in the file
//! `routing`: requests, and commands of state machines. A shard's rows do not serve, since a clone may have foreign ones.

use super::StoreError;
use crate::wal::read_note;
use anabranch_core::code::{PUT, read_log};
use anabranch_core::data::{Data, Schema};
use anabranch_core::disk::{Disk, DiskError};
use anabranch_core::host::HostObserver;
use anabranch_core::id::Req;
use anabranch_core::node::{
    Broken, LoggedInfo, Node, NodePosition, Outbox, Protocol, TableRouting, TickArgs, partition_of,
};
use anabranch_core::value::Value;
use anabranch_core::wire::Reader;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

pub(crate) const ROUTING: &str = "routing";

/// The samples that are kept of each source, and their greatest length.
const KEPT: usize = 32;
const LONGEST: usize = 1024;
/// How often a source is tried again until it has enough samples, and how often one is replaced after that.
const FILL_EVERY: Duration = Duration::from_millis(100);
const RENEW_EVERY: Duration = Duration::from_secs(60);

/// Encoded rows, by the signature of their source.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Samples(BTreeMap<String, Vec<Vec<u8>>>);

impl Samples {
    /// Those of a data directory. A damaged file has none.
    pub fn read(disk: &mut Box<dyn Disk>) -> Result<Samples, DiskError> {
        Ok(Samples::parse(read_note(disk, ROUTING)?.as_deref()))
    }

    pub fn parse(text: Option<&str>) -> Samples {
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// Fails if a sample does not belong to `partition` any more.
    pub fn check(
        &self,
        protocol: &dyn Protocol,
        role: u16,
        partition: u32,
        partitions: u32,
    ) -> Result<(), StoreError> {
        for source in Source::all(protocol, role) {
            let rows =
                self.0.get(&source.signature).into_iter().flatten().filter_map(|row| source.decode(row));
            if rows.filter_map(|row| (source.route)(&row)).any(|by| partition_of(by, partitions) != partition)
            {
                return Err(StoreError::KeysChanged(source.name));
            }
        }
        Ok(())
    }
}

/// Fails if this program would not find all stored data of a recovered node.
pub(crate) fn check_routing(
    protocol: &dyn Protocol,
    position: NodePosition,
    partitions: u32,
    node: &dyn Node,
    samples: &Samples,
) -> Result<(), StoreError> {
    if let Some((table, equation)) = crate::rescale::broken_equation(protocol, position.role, node) {
        return Err(StoreError::BrokenEquation { table: table.into(), equation });
    }
    let is_divided = partitions > 1 && !protocol.is_sharded;
    match is_divided.then(|| crate::rescale::misplaced(protocol, position, partitions, node)).flatten() {
        Some(table) => {
            Err(StoreError::Rerouted { table, role: protocol.roles[usize::from(position.role)], partitions })
        }
        None => samples.check(protocol, position.role, position.partition, partitions),
    }
}

type Route = Box<dyn Fn(&Value) -> Option<u64> + Send>;

/// A request or a relation in the WAL, whose rows are routed.
struct Source {
    name: &'static str,
    tag: u16,
    /// The name and the columns. Samples with another signature cannot be decoded.
    signature: String,
    row: Schema,
    route: Route,
    /// The routes of its samples.
    routes: Vec<u64>,
    /// How many more rows are examined in this period.
    tries: usize,
}

impl Source {
    fn new(name: &'static str, tag: u16, columns: &[(&str, Schema)], route: Route) -> Source {
        let signature = Vec::from_iter(columns.iter().map(|(name, schema)| format!("{name}: {schema}")));
        let row = Schema::Tuple(columns.iter().map(|(_, schema)| schema.clone()).collect());
        Source {
            name,
            tag,
            signature: format!("{name}({})", signature.join(", ")),
            row,
            route,
            routes: Vec::new(),
            tries: 0,
        }
    }

    fn all(protocol: &dyn Protocol, role: u16) -> Vec<Source> {
        let (logged, tables, mut all) = (protocol.logged.clone(), protocol.tables.clone(), Vec::new());
        let routing =
            |relation: &LoggedInfo| tables.iter().find(|table| table.tag == relation.tag).map(|t| t.routing);
        let is_unrouted = |l: &LoggedInfo| {
            l.role == role && l.key > 0 && matches!(routing(l), Some(TableRouting::Undeclared))
        };
        let decides = if protocol.is_sharded { !logged.is_empty() } else { logged.iter().any(is_unrouted) };
        for request in protocol.requests.iter().filter(|request| decides && request.role == role) {
            let Some(route) = request.route.filter(|_| !protocol.per_shard_requests.contains(&request.tag))
            else {
                continue;
            };
            let schema = Schema::Tuple(request.args.iter().map(|(_, schema)| schema.clone()).collect());
            let by_arguments = move |row: &Value| {
                let mut args = Vec::new();
                schema.encode(row, &mut args).ok()?;
                let [one, other] =
                    [1, 2].map(|n| route(Req { session: n, number: n }, &mut Reader::new(&args)));
                one.filter(|_| one == other)
            };
            all.push(Source::new(request.name, request.tag, &request.args, Box::new(by_arguments)));
        }
        for relation in logged.iter().filter(|relation| relation.role == role && protocol.is_sharded) {
            let mut machines = protocol.machines.iter();
            let machine = machines.position(|m| m.is_sharded && (m.role, m.name) == (role, relation.name));
            let Some(machine) = machine.and_then(|at| protocol.leaves().machine(at as u32)) else { continue };
            let route = Box::new(move |row: &Value| {
                let key = machine.key(&anabranch_core::code::items(row, 2)?[1]);
                key.is_some().then(|| key.route().into())
            });
            all.push(Source::new(relation.name, relation.tag, &relation.columns, route));
        }
        all
    }

    fn decode(&self, row: &[u8]) -> Option<Value> {
        let mut input = Reader::new(row);
        self.row.decode(&mut input).ok().filter(|_| input.is_empty())
    }

    /// Blanks each string, list and integer on which the route does not depend, so that a sample keeps no data.
    fn scrub(&self, mut row: Value, route: u64) -> Value {
        for leaf in 0.. {
            let mut left = Some(leaf);
            let blanked = blank(&row, &mut left);
            if left.is_some() {
                break;
            }
            // No client has sent this value, so a user's function may not expect it.
            if catch_unwind(AssertUnwindSafe(|| (self.route)(&blanked))).is_ok_and(|same| same == Some(route))
            {
                row = blanked;
            }
        }
        row
    }
}

/// Blanks one string, list or integer in `value`. `left` counts down to it, and is `None` from then on.
fn blank(value: &Value, left: &mut Option<usize>) -> Value {
    let filler = |length: usize| "0".repeat(length.min(16));
    let blanked = match value {
        Value::Str(text) => Value::Str(filler(text.len()).as_str().into()),
        Value::Bytes(bytes) => Value::Bytes(filler(bytes.len()).into()),
        Value::List(_) => Value::List(Vec::new().into()),
        Value::Int(_) => Value::Int(0),
        Value::Tuple(items) => return Value::Tuple(items.iter().map(|item| blank(item, left)).collect()),
        Value::Option(Some(item)) => return Value::Option(Some(Box::new(blank(item, left)))),
        Value::Variant(index, name, fields) => {
            return Value::Variant(
                *index,
                name.clone(),
                fields.iter().map(|field| blank(field, left)).collect(),
            );
        }
        other => return other.clone(),
    };
    let is_it = *left == Some(0);
    *left = left.and_then(|left| left.checked_sub(1));
    if is_it { blanked } else { value.clone() }
}

/// Collects a node's samples.
#[derive(Default)]
pub(crate) struct Sampler {
    sources: Vec<Source>,
    logged: Vec<LoggedInfo>,
    partition: u32,
    partitions: u32,
    samples: Samples,
    is_changed: bool,
    /// How many more requests, and how many more ticks' records, are examined in this period.
    requests: usize,
    records: usize,
    fill_at: Duration,
    renew_at: Duration,
}

impl Sampler {
    /// A sampler that continues from those of `earlier` that belong to this node.
    pub fn new(
        protocol: &dyn Protocol,
        position: NodePosition,
        partitions: u32,
        earlier: &[Samples],
    ) -> Sampler {
        let sources = if partitions > 1 || protocol.is_sharded {
            Source::all(protocol, position.role)
        } else {
            Vec::new()
        };
        let (logged, partition) = (protocol.logged.clone(), position.partition);
        let mut sampler =
            Sampler { sources, logged, partition, partitions, renew_at: RENEW_EVERY, ..Sampler::default() };
        for (signature, rows) in earlier.iter().flat_map(|samples| &samples.0) {
            let source = sampler.sources.iter().position(|source| source.signature == *signature);
            source.into_iter().for_each(|source| rows.iter().for_each(|row| sampler.offer(source, row)));
        }
        sampler.is_changed = false;
        sampler.begin_period(false);
        sampler
    }

    fn begin_period(&mut self, renews: bool) {
        for source in &mut self.sources {
            source.tries = (KEPT - source.routes.len()).max(renews.into());
        }
        let budget = if self.sources.iter().any(|source| source.tries > 0) { 2 * KEPT } else { 0 };
        (self.requests, self.records) = (budget, budget);
    }

    /// Returns the new text of the file, if it is due. `now` is `None` when the node stops.
    #[inline]
    pub fn poll(&mut self, now: Option<Duration>) -> Option<String> {
        if self.sources.is_empty() || now.is_some_and(|now| now < self.fill_at) {
            return None;
        }
        let now = now.unwrap_or_default();
        let renews = now >= self.renew_at;
        (self.fill_at, self.renew_at) =
            (now + FILL_EVERY, if renews { now + RENEW_EVERY } else { self.renew_at });
        self.begin_period(renews);
        std::mem::take(&mut self.is_changed).then(|| self.text()).flatten()
    }

    /// The text of the file, if there are samples.
    pub fn text(&self) -> Option<String> {
        (!self.samples.0.is_empty()).then(|| serde_json::to_string(&self.samples).expect("plain data"))
    }

    fn offer(&mut self, source: usize, row: &[u8]) {
        let source = &mut self.sources[source];
        let Some((route, row)) = source.decode(row).and_then(|row| Some(((source.route)(&row)?, row))) else {
            return;
        };
        let mut sample = Vec::new();
        if partition_of(route, self.partitions) != self.partition
            || source.routes.contains(&route)
            || source.row.encode(&source.scrub(row, route), &mut sample).is_err()
            || sample.len() > LONGEST
        {
            return;
        }
        let kept = self.samples.0.entry(source.signature.clone()).or_default();
        if kept.len() == KEPT {
            (_, _) = (kept.remove(0), source.routes.remove(0));
        }
        kept.push(sample);
        source.routes.push(route);
        self.is_changed = true;
    }

    #[cold]
    fn examine(&mut self, tag: u16, row: &[u8]) {
        if let Some(at) = self.sources.iter().position(|source| source.tag == tag && source.tries > 0) {
            self.sources[at].tries -= 1;
            self.offer(at, row);
        }
    }

    /// Whether more rows would be examined in this period.
    pub(crate) fn needs_samples(&self) -> bool {
        self.sources.iter().any(|source| source.tries > 0)
    }

    /// Samples whole WAL entries.
    #[cold]
    pub(crate) fn examine_entries(&mut self, entries: &[u8]) {
        let mut input = Reader::new(entries);
        while let Some((tag, operation)) = read_log(&mut input).ok().filter(|_| self.needs_samples()) {
            let Some(relation) = self.logged.iter().find(|relation| u64::from(relation.tag) == tag) else {
                return;
            };
            let (row, width) =
                (input.rest(), if operation == PUT { relation.columns.len() } else { relation.key });
            if relation.columns[..width].iter().any(|(_, schema)| schema.skip(&mut input).is_err()) {
                return;
            }
            if operation == PUT {
                self.examine(relation.tag, &row[..row.len() - input.rest().len()]);
            }
        }
    }
}

impl HostObserver for Sampler {
    const READS_BATCHES: bool = false;

    #[inline(always)]
    fn request(&mut self, tag: u16, _: Req, args: &[u8]) {
        if self.requests > 0 {
            self.requests -= 1;
            self.examine(tag, args);
        }
    }

    #[inline(always)]
    fn after(&mut self, _: &TickArgs, _: &Result<(), Broken>, out: &mut Outbox, _: &dyn Node) {
        if self.records > 0 && !out.log.is_empty() {
            self.records -= 1;
            self.examine_entries(&out.log);
        }
    }
}
