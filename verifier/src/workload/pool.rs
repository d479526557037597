//! Generates values of any schema from a small pool.

use super::{Constants, compose};
use crate::random::Rng;
use anabranch_core::data::{Bytes, Schema};
use anabranch_core::id::{Id, Req};
use anabranch_core::node::{Layout, instance_of, partition_of};
use anabranch_core::value::Value;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of values that are collected in order to give each node a key.
const MOST: usize = 24;

/// The maximum length of a generated list.
const LONGEST: i128 = 12;

/// The nodes' clock at the start of a run, both in simulation and in model checking.
pub(crate) const BEGIN_MS: u64 = 1_000_000;

/// Integers, strings and byte strings worth trying, for a layout.
#[derive(Clone, Debug)]
pub(crate) struct Pool {
    ints: Vec<i128>,
    strs: Vec<Arc<str>>,
    bytes: Vec<Bytes>,
    /// Whether most byte strings are taken from `strs`, so that they collide as keys.
    shares_bytes: bool,
    /// Whether some integers are the least, the greatest or the middle value of their type.
    pub(super) has_extremes: bool,
    durations: Vec<Duration>,
    layout: Arc<Layout>,
}

impl Pool {
    /// Creates the full pool: the constants with their neighbours, and small values that include a key for each
    /// instance and each partition.
    pub fn new(constants: &Constants, layout: Arc<Layout>) -> Pool {
        let near = |n: &i128| [-1, 0, 1, 2].map(|step| n.saturating_add(step));
        let mut ints = spread(&layout, 3, |i| i as i128, |n| Value::Int(*n));
        ints.extend(constants.ints.iter().flat_map(near));
        if constants.clock {
            ints.extend(super::constants::AHEAD_MS.map(|later| i128::from(BEGIN_MS + later)));
        }
        let mut strs = spread(&layout, 4, |i| Arc::from(name(i)), |s| Value::Str(Arc::clone(s)));
        strs.extend(constants.strs.iter().map(|s| Arc::from(s.as_str())));
        let bytes = constants.bytes.iter().cloned().collect();
        // Zero, less than a millisecond, and the durations of the program's timers.
        let mut durations: Vec<Duration> = [0, 500, 1_000, 250_000].map(Duration::from_micros).into();
        durations.extend(
            constants.durations.iter().flat_map(|d| [*d, d.saturating_add(Duration::from_millis(1))]),
        );
        Pool {
            ints: once(ints),
            strs: once(strs),
            bytes,
            shares_bytes: false,
            has_extremes: false,
            durations,
            layout,
        }
    }

    /// A random subset of the pool. The requests of one run share it, so that their arguments collide.
    pub fn some(&self, rng: &mut Rng) -> Pool {
        let (ints, strs) = (rng.within(3, 8), rng.within(2, 5));
        Pool {
            ints: few(&self.ints, ints, rng),
            strs: few(&self.strs, strs, rng),
            bytes: self.bytes.clone(),
            shares_bytes: ints % 2 == 0,
            has_extremes: self.has_extremes,
            durations: self.durations.clone(),
            layout: self.layout.clone(),
        }
    }

    /// An even smaller subset: a few strings, and the smallest non-negative numbers.
    pub fn narrow(&self, rng: &mut Rng) -> Pool {
        let ints = self.ints.iter().copied().filter(|n| *n >= 0).take(rng.within(2, 4)).collect();
        Pool { ints, strs: few(&self.strs, rng.within(2, 4), rng), shares_bytes: true, ..self.clone() }
    }

    /// Generates a value. Byte strings that are not shared contain `number`, the request's number, so that they are
    /// distinguishable. One in ten begins with `no`, for applications that refuse such values.
    pub fn generate(&self, schema: &Schema, rng: &mut Rng, number: u32) -> Value {
        let composed =
            |choice, rng: &mut Rng| compose(schema, choice, |part| self.generate(part, rng, number));
        match schema {
            Schema::Bool => Value::Bool(rng.percent(50)),
            Schema::Int { signed, bits: bits @ ..=64 } if self.has_extremes && rng.percent(40) => {
                let width = crate::eval::ty::Width { signed: *signed, bits: *bits };
                Value::Int(*rng.pick(&[width.min(), width.max(), width.max(), width.max() / 2 + 1]))
            }
            Schema::Int { signed, bits } => {
                let fit: Vec<i128> = self.ints.iter().copied().filter(|n| fits(*n, *signed, *bits)).collect();
                let n = if fit.is_empty() { 1 } else { *rng.pick(&fit) };
                // Sometimes negate the number: no constant hints at a missing check of the sign.
                Value::Int(if *signed && n > 0 && rng.percent(15) { -n } else { n })
            }
            Schema::Duration => Value::Duration(*rng.pick(&self.durations)),
            Schema::Str => Value::Str(rng.pick(&self.strs).clone()),
            Schema::Bytes => Value::Bytes(match rng.below(10) {
                0 => Bytes::from(format!("no-{number}")),
                1..=3 if !self.bytes.is_empty() => {
                    let mut known = rng.pick(&self.bytes).to_vec();
                    // Use the constant both as it is and as a prefix.
                    if rng.percent(50) {
                        known.extend(number.to_string().bytes());
                    }
                    Bytes::from(known)
                }
                2.. if self.shares_bytes => Bytes::copy_from_slice(rng.pick(&self.strs).as_bytes()),
                _ => Bytes::from(format!("v{number}")),
            }),
            Schema::Addr(role) => Value::Addr(*role, rng.below(self.instances(*role) as usize) as u32),
            Schema::Id => made_up_id(rng.below(4)),
            Schema::Req => Value::Req(Req { session: 1, number: rng.below(4) as u64 }),
            Schema::Option(_) => composed(usize::from(!rng.percent(30)), rng),
            Schema::List(_) => {
                let mut len = rng.below(3);
                // Rules may compare its length with a constant.
                let longer = Vec::from_iter(self.ints.iter().filter(|n| (3..=LONGEST).contains(*n)));
                if len == 2 && !longer.is_empty() && rng.percent(30) {
                    len = **rng.pick(&longer) as usize;
                }
                composed(len, rng)
            }
            Schema::Enum(_, variants) if !variants.is_empty() => composed(rng.below(variants.len()), rng),
            _ => composed(0, rng),
        }
    }

    /// At most `most` distinct values of a schema, for exhaustive searches. The result is deterministic.
    #[cfg(test)]
    fn values(&self, schema: &Schema, most: usize) -> Vec<Value> {
        let mut rng = Rng::new(most as u64);
        let mut out: Vec<Value> = Vec::new();
        for number in 0..8 * most as u32 {
            let value = self.generate(schema, &mut rng, number);
            if out.len() < most && !out.contains(&value) {
                out.push(value);
            }
        }
        out
    }

    fn instances(&self, role: u16) -> u32 {
        self.layout.roles.get(usize::from(role)).map_or(1, |r| r.instances.max(1))
    }
}

/// An id invented by a client. Consecutive numbers get very different routes, so that they go to different nodes.
pub(crate) fn made_up_id(number: usize) -> Value {
    Value::Id(Id {
        route: [0, u32::MAX, 0x5555_5555, 0xaaaa_aaaa][number % 4],
        node: 0,
        serial: number as u64,
    })
}

/// Whether `n` is in the range of an integer type.
pub(super) fn fits(n: i128, signed: bool, bits: u8) -> bool {
    crate::eval::ty::Width { signed, bits }.holds(n)
}

/// `a`, `b` … `z`, `a1`, `b1` …
fn name(i: usize) -> String {
    let letter = char::from(b'a' + (i % 26) as u8);
    if i < 26 { letter.to_string() } else { format!("{letter}{}", i / 26) }
}

/// The first `least` values of the sequence `make`, plus later values that are routed to a node that has no value yet.
fn spread<X>(
    layout: &Layout,
    least: usize,
    make: impl Fn(usize) -> X,
    value: impl Fn(&X) -> Value,
) -> Vec<X> {
    let sizes = once(layout.roles.iter().map(|r| (r.instances, r.partitions)).collect());
    let mut seen = std::collections::BTreeSet::new();
    let mut out = Vec::new();
    for i in 0..1000 {
        let made = make(i);
        let route = value(&made).route();
        let mut fresh = false;
        for &(instances, partitions) in &sizes {
            let place = (instance_of(route, instances), partition_of(route.into(), partitions));
            fresh |= seen.insert((instances, partitions, place));
        }
        if out.len() < least || fresh && out.len() < MOST {
            out.push(made);
        }
    }
    out
}

fn once<X: Ord>(mut all: Vec<X>) -> Vec<X> {
    all.sort();
    all.dedup();
    all
}

/// Picks up to `n` items at random, without replacement.
fn few<X: Clone>(all: &[X], n: usize, rng: &mut Rng) -> Vec<X> {
    let mut rest: Vec<&X> = all.iter().collect();
    let take = n.min(rest.len());
    (0..take).map(|_| rest.swap_remove(rng.below(rest.len())).clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::super::{Constants, shape};
    use super::*;

    const PROGRAM: &str = r#"
        protocol p;
        role node;
        role store, partitioned;
        param tries: u64 = 40;
        request ask(y: u64, who: String, what: Command, pair: (u64, String)) -> () at node by who;
        message m(x: u64) to store routed by x;
        at node {
            event e(x: u64);
            event late(y: u64);
            late(y) <= ask(_, y, ..), if y < now_ms();
            e(y) <= ask(_, y, "admin", Command::Put(_, _), _), if y > 105;
            reply ask(req) <~ ask(req, _, _, c, (_, b)), if c == Command::Get || b == "x";
            m(x) @ s <~ e(x), store(s);
        }
        at store { table t(x: u64); t(x) <= m(x); }
    "#;

    fn program() -> anabranch_lang::ir::Protocol {
        let parsed = anabranch_lang::parse_str(PROGRAM);
        parsed.protocol.unwrap_or_else(|| panic!("{:?}", parsed.diagnostics))
    }

    #[test]
    fn conditions_are_reached_on_both_sides() {
        let program = program();
        let constants = Constants::of(&program);
        let pool = Pool::new(&constants, Arc::new(Layout::of(&[3, 1])));
        for n in [104, 105, 106, 107, 40, 41, i128::from(BEGIN_MS) + 700] {
            assert!(pool.ints.contains(&n), "{n}");
        }
        assert!(pool.strs.iter().any(|s| &**s == "admin"));
        let ask = program.relations.iter().find(|r| r.name == "ask").unwrap();
        let what = shape::column(&ask.columns[3], &program, &constants);
        let all = pool.values(&what, 8);
        assert!(
            all.iter().any(
                |v| matches!(v, Value::Variant(_, name, fields) if &**name == "Put" && fields.len() == 2)
            )
        );
        assert!(all.iter().any(|v| matches!(v, Value::Variant(_, name, _) if &**name == "Get")));
        let pair = shape::column(&ask.columns[4], &program, &constants);
        assert!(matches!(pool.generate(&pair, &mut Rng::new(1), 0), Value::Tuple(items) if items.len() == 2));
    }

    #[test]
    fn every_node_has_keys_of_its_own() {
        for instances in 2..12 {
            let pool = Pool::new(&Constants::default(), Arc::new(Layout::of(&[instances])));
            let hit = |values: Vec<Value>| {
                let all: std::collections::BTreeSet<u32> =
                    values.iter().map(|v| instance_of(v.route(), instances)).collect();
                assert_eq!(all.len(), instances as usize);
            };
            hit(pool.strs.iter().map(|s| Value::Str(s.clone())).collect());
            hit(pool.ints.iter().map(|n| Value::Int(*n)).collect());
        }
    }
}
