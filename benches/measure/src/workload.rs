//! Requests to load a protocol with, made from its description alone.
//!
//! Arguments are drawn by their schemas and encoded before the run, so that the load generator spends its time
//! on sending. Addresses are drawn among the instances that exist.

use crate::random::Random;
use anabranch_core::data::Schema;
use anabranch_core::node::{Layout, Protocol, RequestInfo};
use anabranch_core::value::Value;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The least number of prepared requests.
const POOL: usize = 4096;
/// More requests are prepared only while they take less memory than this.
const POOL_BYTES: usize = 128 << 20;

/// What arguments look like.
#[derive(Clone, Debug)]
pub struct Shape {
    /// Length of `Bytes` and of strings that are not keys.
    pub payload: usize,
    /// How many different integers and strings are drawn.
    pub keys: u64,
    /// Where random numbers start.
    pub seed: u64,
}

impl Default for Shape {
    fn default() -> Shape {
        Shape { payload: 16, keys: 10_000, seed: 1 }
    }
}

/// A request in the mix: its name, its weight, and arguments that are fixed, as text.
#[derive(Clone, Debug)]
pub struct Share {
    /// The request.
    pub request: String,
    /// How often it comes, compared to the others.
    pub weight: u32,
    /// Fixed arguments by name, in the notation of `anabranch call`.
    pub fixed: Vec<(String, String)>,
}

/// Why a workload cannot be made.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WorkloadError {
    /// The protocol takes no requests.
    NoRequests,
    /// It has no such request; the others are named.
    NoSuchRequest(String, Vec<&'static str>),
    /// The request has no such argument.
    NoSuchArgument(String, String),
    /// A fixed argument cannot be read.
    Malformed(String),
    /// All weights are zero.
    NoWeight,
}

impl fmt::Display for WorkloadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WorkloadError::NoRequests => f.write_str("the protocol takes no requests"),
            WorkloadError::NoSuchRequest(name, all) => {
                write!(f, "no request is called `{name}`; there are {}", all.join(", "))
            }
            WorkloadError::NoSuchArgument(request, name) => write!(f, "`{request}` has no argument `{name}`"),
            WorkloadError::Malformed(what) => f.write_str(what),
            WorkloadError::NoWeight => f.write_str("every request has weight 0"),
        }
    }
}
impl std::error::Error for WorkloadError {}

/// One prepared request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Prepared {
    /// Its tag.
    pub tag: u16,
    /// Encoded arguments.
    pub args: Vec<u8>,
    /// What the argument that chooses the instance routes by, for requests that have one.
    pub route: Option<u64>,
}

/// Prepared requests, drawn from in turn.
#[derive(Clone, Debug)]
pub struct Workload {
    pool: Arc<[Prepared]>,
}

impl Workload {
    /// Prepares requests. An empty mix stands for the protocol's first request.
    pub fn new(
        protocol: &dyn Protocol,
        layout: &Layout,
        mix: &[Share],
        shape: &Shape,
    ) -> Result<Workload, WorkloadError> {
        let first = protocol.requests().first().ok_or(WorkloadError::NoRequests)?.name;
        let default = [Share { request: first.to_owned(), weight: 1, fixed: Vec::new() }];
        let kind = |share: &Share| {
            let fixed =
                share.fixed.iter().map(|(name, text)| (name.clone(), Argument::Constant(text.clone())));
            Kind { request: share.request.clone(), weight: share.weight, arguments: fixed.collect() }
        };
        let kinds: Vec<Kind> = if mix.is_empty() { &default } else { mix }.iter().map(kind).collect();
        Workload::mixed(protocol, layout, &kinds, shape, POOL)
    }

    /// Prepares about `wanted` requests of several kinds.
    pub(crate) fn mixed(
        protocol: &dyn Protocol,
        layout: &Layout,
        kinds: &[Kind],
        shape: &Shape,
        wanted: usize,
    ) -> Result<Workload, WorkloadError> {
        let requests = protocol.requests();
        let (mut parts, mut weights) = (Vec::new(), 0);
        for kind in kinds {
            let Some(info) = requests.iter().find(|r| r.name == kind.request) else {
                let all = requests.iter().map(|r| r.name).collect();
                return Err(WorkloadError::NoSuchRequest(kind.request.clone(), all));
            };
            weights += u64::from(kind.weight);
            parts.push((weights, info, sources(info, kind, shape, protocol.roles())?));
        }
        if weights == 0 {
            return Err(WorkloadError::NoWeight);
        }
        let (mut random, mut pool, mut bytes) = (Random(shape.seed), Vec::new(), 0);
        while pool.len() < wanted.max(POOL) && bytes < POOL_BYTES {
            let at = random.next() % weights;
            let (_, info, sources) = &parts[parts.partition_point(|(upto, ..)| *upto <= at)];
            let prepared = prepare(info, sources, layout, &mut random);
            bytes += prepared.args.len() + size_of::<Prepared>();
            pool.push(prepared);
        }
        Ok(Workload { pool: pool.into() })
    }

    /// The n-th request; they repeat.
    #[inline]
    pub fn nth(&self, n: u64) -> &Prepared {
        &self.pool[(n % self.pool.len() as u64) as usize]
    }
}

/// A request of a mix, with the arguments that do not follow the [`Shape`].
#[derive(Clone, Debug)]
pub(crate) struct Kind {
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
}

/// The numbers, texts and byte strings within a value.
#[derive(Clone, Debug)]
pub(crate) struct Distribution {
    pub numbers: Numbers,
    /// The length of a text; `None` for a short key such as `k17`.
    pub text: Option<usize>,
    /// The length of a byte string; likewise.
    pub bytes: Option<usize>,
    /// Whether a text or byte string of a given length is a padded key. Otherwise it is random throughout.
    pub keyed: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Numbers {
    /// Below this bound.
    Uniform(u64),
    /// The sums of the weights of 0, 1, 2 and so on.
    Weighted(Arc<[f64]>),
}

impl Numbers {
    /// The k-th most frequent of `n` values has the weight `1 / k^exponent`.
    pub fn zipf(n: u64, exponent: f64) -> Numbers {
        let add = |sum: &mut f64, k: u64| {
            *sum += (k as f64).powf(-exponent);
            Some(*sum)
        };
        Numbers::Weighted((1..=n).scan(0.0, add).collect())
    }

    fn next(&self, random: &mut Random) -> u64 {
        match self {
            Numbers::Uniform(n) => random.next() % n.max(&1),
            Numbers::Weighted(sums) => {
                let at = (random.next() >> 11) as f64 / (1u64 << 53) as f64 * sums[sums.len() - 1];
                sums.partition_point(|sum| *sum <= at).min(sums.len() - 1) as u64
            }
        }
    }
}

impl Distribution {
    fn of(shape: &Shape) -> Distribution {
        Distribution {
            numbers: Numbers::Uniform(shape.keys),
            text: None,
            bytes: Some(shape.payload),
            keyed: false,
        }
    }

    fn string(&self, length: Option<usize>, random: &mut Random) -> String {
        match length {
            Some(length) if !self.keyed => {
                (0..length).map(|_| char::from(b'a' + (random.next() % 26) as u8)).collect()
            }
            _ => {
                let key = format!("k{}", self.numbers.next(random));
                key.clone() + &"-".repeat(length.unwrap_or(0).saturating_sub(key.len()))
            }
        }
    }
}

enum Source {
    Constant(Value),
    Random(Distribution),
}

fn sources(
    info: &RequestInfo,
    kind: &Kind,
    shape: &Shape,
    roles: &[&str],
) -> Result<Vec<Source>, WorkloadError> {
    let mut all: Vec<Source> = info.args.iter().map(|_| Source::Random(Distribution::of(shape))).collect();
    for (name, argument) in &kind.arguments {
        let at = info.args.iter().position(|(n, _)| n == name);
        let at = at.ok_or_else(|| WorkloadError::NoSuchArgument(info.name.to_owned(), name.clone()))?;
        all[at] = match argument {
            Argument::Random(distribution) => Source::Random(distribution.clone()),
            Argument::Constant(text) => {
                let value = info.args[at].1.parse(text, roles);
                Source::Constant(
                    value.map_err(|e| WorkloadError::Malformed(format!("{name} = {text}: {e}")))?,
                )
            }
        };
    }
    Ok(all)
}

fn prepare(info: &RequestInfo, sources: &[Source], layout: &Layout, random: &mut Random) -> Prepared {
    let mut args = Vec::new();
    let mut route = None;
    for (i, ((_, schema), source)) in info.args.iter().zip(sources).enumerate() {
        let value = match source {
            Source::Constant(value) => value.clone(),
            Source::Random(distribution) => generate(schema, layout, distribution, random),
        };
        schema.encode(&value, &mut args).expect("a value generated or parsed by a schema fits it");
        if info.by == Some(i) {
            route = Some(u64::from(value.route()));
        }
    }
    Prepared { tag: info.tag, args, route }
}

/// A random value of a shape.
pub fn draw(schema: &Schema, layout: &Layout, shape: &Shape, random: &mut Random) -> Value {
    generate(schema, layout, &Distribution::of(shape), random)
}

fn generate(schema: &Schema, layout: &Layout, values: &Distribution, random: &mut Random) -> Value {
    let mut all = |schemas: &mut dyn Iterator<Item = &Schema>| -> Arc<[Value]> {
        schemas.map(|s| generate(s, layout, values, random)).collect()
    };
    match schema {
        Schema::Unit => Value::Unit,
        Schema::Bool => Value::Bool(random.next() & 1 == 1),
        Schema::Int { signed, bits } => {
            let most = u64::MAX >> (64 - u32::from(*bits).min(64)) >> u32::from(*signed);
            Value::Int(i128::from(values.numbers.next(random) & most))
        }
        Schema::Duration => Value::Duration(Duration::from_micros(values.numbers.next(random))),
        Schema::Str => Value::str(&values.string(values.text, random)),
        // Only ASCII, so that an application may give a meaning to other bytes.
        Schema::Bytes => Value::Bytes(values.string(values.bytes, random).into_bytes().into()),
        Schema::Addr(role) => {
            let instances = layout.roles.get(usize::from(*role)).map_or(1, |r| r.instances.max(1));
            Value::Addr(*role, (random.next() % u64::from(instances)) as u32)
        }
        Schema::Id => Value::Id(anabranch_core::id::Id { route: 0, node: u32::MAX, serial: random.next() }),
        Schema::Req => Value::Req(anabranch_core::id::Req { session: random.next(), number: 1 }),
        Schema::Tuple(items) => Value::Tuple(all(&mut items.iter())),
        Schema::Struct(_, fields) => Value::Tuple(all(&mut fields.iter().map(|f| &f.1))),
        Schema::Option(item) => {
            Value::Option((random.next() & 1 == 1).then(|| Box::new(generate(item, layout, values, random))))
        }
        Schema::List(item) => {
            let n = random.next() % 4;
            Value::List((0..n).map(|_| generate(item, layout, values, random)).collect())
        }
        Schema::Enum(_, variants) => {
            let index = (random.next() % variants.len().max(1) as u64) as usize;
            let (name, fields) = &variants[index];
            let fields = fields.iter().map(|f| generate(&f.1, layout, values, random)).collect();
            Value::Variant(index as u32, name.as_str().into(), fields)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zipf_gives_the_kth_value_one_kth_of_the_first() {
        let (numbers, mut random, mut counts) = (Numbers::zipf(4, 1.0), Random(3), [0.0; 4]);
        (0..100_000).for_each(|_| counts[numbers.next(&mut random) as usize] += 1.0);
        for (count, expected) in counts.into_iter().zip([48_000.0, 24_000.0, 16_000.0, 12_000.0]) {
            assert!(f64::abs(count - expected) < 1000.0, "{counts:?}");
        }
    }

    #[test]
    fn what_is_drawn_can_be_encoded_and_is_within_bounds() {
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
        let mut random = Random(7);
        for keys in [1, 10, 1 << 40] {
            let shape = Shape { payload: 16, keys, seed: 1 };
            for _ in 0..200 {
                let value = draw(&schema, &layout, &shape, &mut random);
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
