//! Generates requests for load tests, from a protocol's description alone.
//!
//! Arguments are generated from their schemas and encoded before the run, so that the load generator spends its time on
//! sending. Generated addresses name existing instances.

use crate::random::Rng;
use anabranch_core::data::{Schema, TextError};
use anabranch_core::id::Req;
use anabranch_core::node::{Layout, Protocol, RequestInfo, RequestRoute, shards};
use anabranch_core::value::Value;
use anabranch_core::wire::Reader;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

/// The minimum number of prepared requests.
const POOL: usize = 4096;
/// More requests are prepared only while they take less memory than this.
const POOL_BYTES: usize = 128 << 20;
/// The limit on the time for loading keys, if a workload does not say how many it has.
const SHORT_LOADING: Duration = Duration::from_secs(1);

/// The default sizes and ranges of generated arguments.
#[derive(Clone, Debug)]
pub struct Shape {
    /// Length of `Bytes` and of strings that are not keys.
    pub payload: usize,
    /// The number of distinct integers and strings that are generated.
    pub keys: u64,
    /// The seed of the random number generator.
    pub seed: u64,
    /// Whether the n-th request takes the n-th key, instead of a random one.
    pub in_order: bool,
}

impl Default for Shape {
    fn default() -> Shape {
        Shape { payload: 16, keys: 10_000, seed: 1, in_order: false }
    }
}

/// A request in the mix: its name, its weight, and arguments that are fixed, as text.
#[derive(Clone, Debug)]
pub struct Share {
    /// The request.
    pub request: String,
    /// The request's relative frequency.
    pub weight: u32,
    /// Fixed arguments by name, in the notation of `anabranch call`.
    pub fixed: Vec<(String, String)>,
}

/// Why a workload cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum WorkloadError {
    /// The protocol takes no requests.
    #[error("the protocol takes no requests")]
    NoRequests,
    /// The protocol has no such request. Lists the requests that it has.
    #[error("no request is called `{name}`; there are {}", .known.join(", "))]
    NoSuchRequest {
        /// The name in the workload.
        name: String,
        /// The protocol's requests.
        known: Vec<&'static str>,
    },
    /// The request has no such argument.
    #[error("`{0}` has no argument `{1}`")]
    NoSuchArgument(String, String),
    /// The values of an argument do not fit its type. The text introduces the argument, as in `key =`.
    #[error("{0} {1}")]
    Argument(String, #[source] ArgumentError),
    /// All weights are zero.
    #[error("every request has weight 0")]
    NoWeight,
    /// The setup requests with this name do not fit into memory.
    #[error("the setup requests `{0}` take more than a gigabyte\n  help: lower their `count` or `payload`")]
    SetupTooLarge(String),
    /// A sharded protocol cannot route this request.
    #[error(
        "a `{0}` has a command without a key, which a sharded protocol does not accept\n  \
         help: choose commands with `variant` in a workload file"
    )]
    NoKey(&'static str),
}

/// Why the values of an argument do not fit its type.
#[derive(Debug, thiserror::Error)]
pub enum ArgumentError {
    /// A constant cannot be parsed.
    #[error("{0}: {1}")]
    Constant(String, #[source] TextError),
    /// `variant` or `fields` describes another type.
    #[error("{0}")]
    Fields(String),
}

/// One prepared request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Prepared {
    /// Its tag.
    pub tag: u16,
    /// Encoded arguments.
    pub args: Vec<u8>,
    /// The route of the argument that selects the instance, for requests that have one.
    pub route: Option<u64>,
}

/// A pool of prepared requests, which are used in rotation.
#[derive(Clone, Debug)]
pub struct Workload {
    pool: Arc<[Prepared]>,
    /// Sent in this order, before any request of the pool.
    pub(crate) setup: Arc<[Setup]>,
    /// Keys are loaded by sending the pool once, for at most this time.
    pub(crate) loading_limit: Duration,
}

/// The requests of one `[[setup]]` table. There is at least one.
#[derive(Debug)]
pub(crate) struct Setup {
    pub request: String,
    pub requests: Vec<Prepared>,
}

impl Setup {
    pub fn new(
        protocol: &dyn Protocol,
        layout: &Layout,
        entry: MixEntry,
        shape: &Shape,
        count: usize,
    ) -> Result<Setup, WorkloadError> {
        let requests =
            prepare_all(protocol, layout, std::slice::from_ref(&entry), shape, count, 8 * POOL_BYTES)?;
        if requests.len() < count {
            return Err(WorkloadError::SetupTooLarge(entry.request));
        }
        Ok(Setup { request: entry.request, requests })
    }
}

impl Workload {
    /// Prepares requests. An empty `mix` means the protocol's first request.
    pub fn new(
        protocol: &dyn Protocol,
        layout: &Layout,
        mix: &[Share],
        shape: &Shape,
    ) -> Result<Workload, WorkloadError> {
        let first = protocol.requests.first().ok_or(WorkloadError::NoRequests)?.name;
        let default = [Share { request: first.to_owned(), weight: 1, fixed: Vec::new() }];
        let entry = |share: &Share| {
            let fixed =
                share.fixed.iter().map(|(name, text)| (name.clone(), Argument::Constant(text.clone())));
            MixEntry { request: share.request.clone(), weight: share.weight, arguments: fixed.collect() }
        };
        let entries: Vec<MixEntry> = if mix.is_empty() { &default } else { mix }.iter().map(entry).collect();
        Workload::mixed(protocol, layout, &entries, shape, POOL)
    }

    /// Prepares about `count` requests of several kinds.
    pub(crate) fn mixed(
        protocol: &dyn Protocol,
        layout: &Layout,
        entries: &[MixEntry],
        shape: &Shape,
        count: usize,
    ) -> Result<Workload, WorkloadError> {
        let pool = prepare_all(protocol, layout, entries, shape, count.max(POOL), POOL_BYTES)?.into();
        Ok(Workload { pool, setup: Arc::default(), loading_limit: SHORT_LOADING })
    }

    /// The number of different requests.
    pub(crate) fn len(&self) -> u64 {
        self.pool.len() as u64
    }

    /// The requests to send first, in order.
    pub fn setup_requests(&self) -> impl Iterator<Item = &Prepared> {
        self.setup.iter().flat_map(|setup| &setup.requests)
    }

    /// The n-th request. The sequence wraps around.
    #[inline]
    pub fn nth(&self, n: u64) -> &Prepared {
        &self.pool[(n % self.pool.len() as u64) as usize]
    }
}

/// Prepares `count` requests, or fewer if they take `max_bytes`.
fn prepare_all(
    protocol: &dyn Protocol,
    layout: &Layout,
    entries: &[MixEntry],
    shape: &Shape,
    count: usize,
    max_bytes: usize,
) -> Result<Vec<Prepared>, WorkloadError> {
    let requests = &protocol.requests;
    let (mut parts, mut weights) = (Vec::new(), 0);
    for entry in entries {
        let Some(info) = requests.iter().find(|r| r.name == entry.request) else {
            let known = requests.iter().map(|r| r.name).collect();
            return Err(WorkloadError::NoSuchRequest { name: entry.request.clone(), known });
        };
        weights += u64::from(entry.weight);
        parts.push((weights, info, sources(info, entry, shape, protocol, layout)?));
    }
    if weights == 0 {
        return Err(WorkloadError::NoWeight);
    }
    let (mut rng, mut pool, mut bytes) = (Rng(shape.seed), Vec::new(), 0);
    while pool.len() < count && bytes < max_bytes {
        let at = rng.next() % weights;
        let (_, info, sources) = &parts[parts.partition_point(|(upto, ..)| *upto <= at)];
        let prepared = prepare(info, sources, layout, &mut rng);
        let has_key = |route: RequestRoute| {
            route(Req { session: 0, number: 0 }, &mut Reader::new(&prepared.args)).is_some()
        };
        if protocol.is_sharded && !info.route.is_none_or(has_key) {
            return Err(WorkloadError::NoKey(info.name));
        }
        bytes += prepared.args.len() + size_of::<Prepared>();
        pool.push(prepared);
    }
    Ok(pool)
}

/// A request of a mix, with the arguments that do not follow the [`Shape`].
#[derive(Clone, Debug)]
pub(crate) struct MixEntry {
    pub request: String,
    pub weight: u32,
    pub arguments: Vec<(String, Argument)>,
}

/// How the values of an argument are generated.
#[derive(Clone, Debug)]
pub(crate) enum Argument {
    /// One value, in the notation of `anabranch call`.
    Constant(String),
    Random(Distribution),
    /// A variant of an enum, or else a struct, tuple or list, with its fields in order. Fields that are left out follow the [`Shape`].
    Fields(Option<String>, Vec<Argument>),
}

/// The numbers, texts and byte strings within a value.
#[derive(Clone, Debug)]
pub(crate) struct Distribution {
    pub numbers: Numbers,
    /// The length of a text; `None` for a short key such as `k17`.
    pub text: Option<usize>,
    /// The length of a byte string; `None` for a short key.
    pub bytes: Option<usize>,
    /// Whether a text or byte string of a given length is a padded key. Otherwise it is random throughout.
    pub keyed: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Numbers {
    /// Below this bound.
    Uniform(u64),
    /// The cumulative weights of 0, 1, 2 and so on.
    Weighted(Arc<[f64]>),
    /// Each number below the bound in turn, and the next one.
    InOrder(u64, Cell<u64>),
}

impl Numbers {
    /// The numbers below `n`, all equally often.
    pub fn below(n: u64, shape: &Shape) -> Numbers {
        if shape.in_order { Numbers::InOrder(n, Cell::new(0)) } else { Numbers::Uniform(n) }
    }

    /// The k-th most frequent of `n` values has the weight `1 / k^exponent`.
    pub fn zipf(n: u64, exponent: f64) -> Numbers {
        let add = |sum: &mut f64, k: u64| {
            *sum += (k as f64).powf(-exponent);
            Some(*sum)
        };
        Numbers::Weighted((1..=n).scan(0.0, add).collect())
    }

    fn next(&self, rng: &mut Rng) -> u64 {
        match self {
            Numbers::Uniform(n) => rng.next() % n.max(&1),
            Numbers::InOrder(n, next) => next.replace((next.get() + 1) % n.max(&1)),
            Numbers::Weighted(sums) => {
                let at = (rng.next() >> 11) as f64 / (1u64 << 53) as f64 * sums[sums.len() - 1];
                sums.partition_point(|sum| *sum <= at).min(sums.len() - 1) as u64
            }
        }
    }
}

impl Distribution {
    fn of(shape: &Shape) -> Distribution {
        Distribution {
            numbers: Numbers::below(shape.keys, shape),
            text: None,
            bytes: Some(shape.payload),
            keyed: false,
        }
    }

    fn string(&self, length: Option<usize>, rng: &mut Rng) -> String {
        match length {
            Some(length) if !self.keyed => {
                (0..length).map(|_| char::from(b'a' + (rng.next() % 26) as u8)).collect()
            }
            _ => {
                let key = format!("k{}", self.numbers.next(rng));
                key.clone() + &"-".repeat(length.unwrap_or(0).saturating_sub(key.len()))
            }
        }
    }
}

enum Source {
    Constant(Value),
    Random(Schema, Distribution),
    /// A value of this form, with other fields.
    Fields(Value, Vec<Source>),
}

impl Source {
    /// Fails if the argument does not fit the schema.
    fn of(
        argument: Option<&Argument>,
        schema: &Schema,
        shape: &Shape,
        roles: &[&str],
    ) -> Result<Source, ArgumentError> {
        let (variant, given) = match argument {
            None => return Ok(Source::Random(schema.clone(), Distribution::of(shape))),
            Some(Argument::Random(distribution)) => {
                return Ok(Source::Random(schema.clone(), distribution.clone()));
            }
            Some(Argument::Constant(text)) => {
                return schema
                    .parse(text, roles)
                    .map(Source::Constant)
                    .map_err(|error| ArgumentError::Constant(text.clone(), error));
            }
            Some(Argument::Fields(variant, given)) => (variant.as_deref(), given),
        };
        let (form, schemas): (Value, Vec<&Schema>) = match (schema, variant) {
            (Schema::Enum(_, variants), _) => {
                let names = Vec::from_iter(variants.iter().map(|(name, _)| name.as_str()));
                let index = names.iter().position(|name| Some(*name) == variant);
                let index = index.ok_or_else(|| {
                    ArgumentError::Fields(format!("write a `variant`, one of {}", names.join(", ")))
                })?;
                (
                    Value::Variant(index as u32, names[index].into(), [].into()),
                    variants[index].1.iter().map(|f| &f.1).collect(),
                )
            }
            (Schema::Option(item), Some("Some")) => (Value::Option(None), vec![item]),
            (Schema::Struct(_, fields), None) => {
                (Value::Tuple([].into()), fields.iter().map(|f| &f.1).collect())
            }
            (Schema::Tuple(items), None) => (Value::Tuple([].into()), items.iter().collect()),
            (Schema::List(item), None) => (Value::List([].into()), vec![item; given.len()]),
            _ => {
                let message = format!("`variant` and `fields` do not fit the type {}", schema.named(roles));
                return Err(ArgumentError::Fields(message));
            }
        };
        if given.len() > schemas.len() {
            let message = format!("{} fields are given, but there are only {}", given.len(), schemas.len());
            return Err(ArgumentError::Fields(message));
        }
        let fields =
            schemas.iter().enumerate().map(|(i, schema)| Source::of(given.get(i), schema, shape, roles));
        Ok(Source::Fields(form, fields.collect::<Result<_, _>>()?))
    }

    fn next(&self, layout: &Layout, rng: &mut Rng) -> Value {
        let (form, fields) = match self {
            Source::Constant(value) => return value.clone(),
            Source::Random(schema, distribution) => return generate(schema, layout, distribution, rng),
            Source::Fields(form, fields) => (form, fields),
        };
        let mut fields = fields.iter().map(|field| field.next(layout, rng));
        match form {
            Value::Variant(index, name, _) => Value::Variant(*index, name.clone(), fields.collect()),
            Value::Option(_) => Value::Option(fields.next().map(Box::new)),
            Value::List(_) => Value::List(fields.collect()),
            _ => Value::Tuple(fields.collect()),
        }
    }
}

fn sources(
    info: &RequestInfo,
    entry: &MixEntry,
    shape: &Shape,
    protocol: &dyn Protocol,
    layout: &Layout,
) -> Result<Vec<Source>, WorkloadError> {
    if let Some((name, _)) =
        entry.arguments.iter().find(|(name, _)| info.args.iter().all(|(known, _)| known != name))
    {
        return Err(WorkloadError::NoSuchArgument(info.name.to_owned(), name.clone()));
    }
    let any_shard = Argument::Random(Distribution {
        numbers: Numbers::below(shards(protocol, layout).into(), shape),
        ..Distribution::of(shape)
    });
    let source = |(i, (name, schema)): (usize, &(&str, Schema))| {
        let is_shard = i + 1 == info.args.len() && protocol.per_shard_requests.contains(&info.tag);
        let given = entry.arguments.iter().rfind(|(given, _)| given == name).map(|(_, argument)| argument);
        let source = Source::of(given.or(is_shard.then_some(&any_shard)), schema, shape, protocol.roles);
        let sign = if matches!(given, Some(Argument::Constant(_))) { " =" } else { ":" };
        source.map_err(|error| WorkloadError::Argument(format!("{name}{sign}"), error))
    };
    info.args.iter().enumerate().map(source).collect()
}

fn prepare(info: &RequestInfo, sources: &[Source], layout: &Layout, rng: &mut Rng) -> Prepared {
    let mut args = Vec::new();
    let mut route = None;
    for (i, ((_, schema), source)) in info.args.iter().zip(sources).enumerate() {
        let value = source.next(layout, rng);
        schema.encode(&value, &mut args).expect("a value generated or parsed by a schema fits it");
        if info.by == Some(i) {
            route = Some(u64::from(value.route()));
        }
    }
    Prepared { tag: info.tag, args, route }
}

/// Generates a random value of `schema`.
fn generate(schema: &Schema, layout: &Layout, values: &Distribution, rng: &mut Rng) -> Value {
    let mut all = |schemas: &mut dyn Iterator<Item = &Schema>| -> Arc<[Value]> {
        schemas.map(|s| generate(s, layout, values, rng)).collect()
    };
    match schema {
        Schema::Unit => Value::Unit,
        Schema::Bool => Value::Bool(rng.next() & 1 == 1),
        Schema::Int { signed, bits } => {
            let max = u64::MAX >> (64 - u32::from(*bits).min(64)) >> u32::from(*signed);
            Value::Int(i128::from(values.numbers.next(rng) & max))
        }
        Schema::Duration => Value::Duration(Duration::from_micros(values.numbers.next(rng))),
        Schema::Str => Value::str(&values.string(values.text, rng)),
        // Only ASCII, so that an application may give a meaning to other bytes.
        Schema::Bytes => Value::Bytes(values.string(values.bytes, rng).into_bytes().into()),
        Schema::Addr(role) => {
            let instances = layout.roles.get(usize::from(*role)).map_or(1, |r| r.instances.max(1));
            Value::Addr(*role, (rng.next() % u64::from(instances)) as u32)
        }
        Schema::Id => Value::Id(anabranch_core::id::Id { route: 0, node: u32::MAX, serial: rng.next() }),
        Schema::Req => Value::Req(Req { session: rng.next(), number: 1 }),
        Schema::Tuple(items) => Value::Tuple(all(&mut items.iter())),
        Schema::Struct(_, fields) => Value::Tuple(all(&mut fields.iter().map(|f| &f.1))),
        Schema::Option(item) => {
            Value::Option((rng.next() & 1 == 1).then(|| Box::new(generate(item, layout, values, rng))))
        }
        Schema::List(item) => {
            let n = rng.next() % 4;
            Value::List((0..n).map(|_| generate(item, layout, values, rng)).collect())
        }
        Schema::Enum(_, variants) => {
            let index = (rng.next() % variants.len().max(1) as u64) as usize;
            let (name, fields) = &variants[index];
            let fields = fields.iter().map(|f| generate(&f.1, layout, values, rng)).collect();
            Value::Variant(index as u32, name.as_str().into(), fields)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zipf_gives_the_kth_value_one_kth_of_the_first() {
        let (numbers, mut rng, mut counts) = (Numbers::zipf(4, 1.0), Rng(3), [0.0; 4]);
        (0..100_000).for_each(|_| counts[numbers.next(&mut rng) as usize] += 1.0);
        for (count, expected) in counts.into_iter().zip([48_000.0, 24_000.0, 16_000.0, 12_000.0]) {
            assert!(f64::abs(count - expected) < 1000.0, "{counts:?}");
        }
    }

    #[test]
    fn setup_requests_take_each_key_in_turn() {
        let shape = Shape { keys: 3, in_order: true, ..Shape::default() };
        let source = Source::of(None, &Schema::Str, &shape, &[]).unwrap();
        let keys = [(); 4].map(|()| source.next(&Layout::of(&[1]), &mut Rng(1)));
        assert_eq!(keys, ["k0", "k1", "k2", "k0"].map(Value::str));
    }

    #[test]
    fn generated_values_encode_and_are_within_bounds() {
        let int = |signed, bits| Schema::Int { signed, bits };
        let fields = vec![("a".to_owned(), int(false, 8)), ("b".to_owned(), Schema::Addr(1))];
        let schema = Schema::Tuple(vec![
            Schema::Unit,
            Schema::Bool,
            int(true, 8),
            int(false, 128),
            Schema::Str,
            Schema::Bytes,
            Schema::Id,
            Schema::Req,
            Schema::Option(Box::new(Schema::Str)),
            Schema::List(Box::new(int(true, 64))),
            Schema::Struct("S".into(), fields.clone()),
            Schema::Enum("E".into(), vec![("A".into(), vec![]), ("B".into(), fields)]),
        ]);
        let layout = Layout::of(&[1, 3]);
        let mut rng = Rng(7);
        for keys in [1, 10, 1 << 40] {
            let shape = Shape { keys, ..Shape::default() };
            for _ in 0..200 {
                let value = generate(&schema, &layout, &Distribution::of(&shape), &mut rng);
                let mut bytes = Vec::new();
                schema.encode(&value, &mut bytes).unwrap();
                let Value::Tuple(items) = &value else { panic!("a tuple was asked for") };
                assert!(matches!(&items[5], Value::Bytes(b) if b.len() == 16));
                assert!(matches!(items[2], Value::Int(n) if (0..128).contains(&n)));
                let Value::Tuple(fields) = &items[10] else { panic!("structs are tuples") };
                assert!(matches!(fields[1], Value::Addr(1, 0..3)));
            }
        }
    }
}
