//! Support functions for generated code, other than the containers in [`store`](crate::tables).
//!
//! They are public because generated code lives in users' crates. Do not call them by hand.

mod conflict;
mod ids;
mod params;
mod record;
mod respond;
mod send;

use crate::data::{Data, StableHasher};
use crate::node::{Batch, Descriptor};
use crate::value::Value;
pub use conflict::*;
pub use ids::*;
pub use params::*;
pub use record::*;
pub use respond::*;
pub use send::*;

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

/// Returns the indices of the rules that have fired, and clears their flags.
pub fn fired(rules: &mut [bool]) -> Vec<u32> {
    let all = (0..).zip(rules);
    all.filter_map(|(number, fired)| std::mem::take(fired).then_some(number)).collect()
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

/// Sets the fingerprint: the hash of the rules, combined with the schemas of all types.
pub fn with_fingerprint(rules_hash: u64, descriptor: Descriptor) -> Descriptor {
    let mut hasher = StableHasher::new(rules_hash);
    let Descriptor { requests, messages, events, calls, tables, logged, params, .. } = &descriptor;
    let columns = (requests.iter().flat_map(|request| [&request.args, &request.reply]))
        .chain(messages.iter().chain(events).map(|message| &message.columns))
        .chain(calls.iter().map(|call| &call.args))
        .chain(tables.iter().map(|table| &table.columns))
        .chain(logged.iter().map(|relation| &relation.columns));
    (columns.flatten().map(|(_, schema)| schema))
        .chain(requests.iter().flat_map(|request| &request.error))
        .chain(params.iter().map(|param| &param.schema))
        .for_each(|schema| schema.stable_hash(&mut hasher));
    Descriptor { fingerprint: hasher.finish(), ..descriptor }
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
