//! The buckets of `examples/objects` as a durable state machine in Rust, for the requests that are compared.

use crate::{Condition, Error, may_put};
use anabranch::core::machine::Machine;
use anabranch::{Bytes, Data, Req};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

/// A request, with the arguments that it has in the rules.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Command {
    Create(String, u64),
    Put(String, String, u64, u128, Condition),
    List(String, String, String, u64),
}

type Page = Vec<(String, u64, u128)>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
struct Bucket {
    quota: u64,
    used: u128,
    objects: BTreeMap<String, (u64, u128)>,
}

#[derive(Clone, Debug, Default)]
pub struct Buckets(BTreeMap<String, Bucket>);

impl Buckets {
    fn change(&mut self, command: &Command) -> Result<(), Error> {
        match command {
            Command::Create(name, quota) if !self.0.contains_key(name) => {
                self.0.insert(name.clone(), Bucket { quota: *quota, used: 0, objects: BTreeMap::new() });
            }
            Command::Put(name, key, size, etag, condition) => {
                let bucket = self.0.get_mut(name).ok_or(Error::NotFound)?;
                let free = u128::from(bucket.quota).saturating_sub(bucket.used);
                let entry = bucket.objects.entry(key.clone());
                let current = match &entry {
                    std::collections::btree_map::Entry::Occupied(found) => Some(*found.get()),
                    std::collections::btree_map::Entry::Vacant(_) => None,
                };
                may_put(key, *size, *condition, current, Some(free))?;
                entry.insert_entry((*size, *etag));
                bucket.used = bucket.used + u128::from(*size) - u128::from(current.map_or(0, |old| old.0));
            }
            _ => return Err(Error::PreconditionFailed),
        }
        Ok(())
    }
}

impl Machine for Buckets {
    type Command = (Req, Command);
    type Output = (Req, Option<Error>, Page);

    fn apply(&mut self, _: u64, (req, command): &(Req, Command)) -> Self::Output {
        (*req, self.change(command).err(), Vec::new())
    }

    fn ask(&self, (req, command): &(Req, Command)) -> Option<Self::Output> {
        let Command::List(name, prefix, after, limit) = command else { return None };
        let start = if after < prefix { Included(prefix) } else { Excluded(after) };
        let rest = self.0.get(name)?.objects.range::<String, _>((start, Unbounded));
        let page = rest.take_while(|(key, _)| key.starts_with(prefix)).take((*limit).min(1000) as usize);
        Some((*req, None, page.map(|(key, object)| (key.clone(), object.0, object.1)).collect()))
    }

    fn save(&self) -> Bytes {
        let mut bytes = Vec::new();
        self.0.encode(&mut bytes);
        bytes.into()
    }

    fn load(snapshot: &[u8]) -> Option<Buckets> {
        Data::decode_all(snapshot).ok().map(Buckets)
    }
}

anabranch::protocol! {
    /// Passes each request to the state machine.
    protocol objects_in_rust;
    use crate::Error;
    use crate::peers::objects::in_rust::{Buckets, Command};
    role store;
    request change(command: Command) -> () else Error at store;
    request read(command: Command) -> (page: Vec<(String, u64, u128)>) at store;
    at store {
        durable machine buckets(slot: u64, taken: (Req, Command))
            -> (done: (Req, Option<Error>, Vec<(String, u64, u128)>)) = Buckets;
        event numbered(index(req), req) <= change(req, _);
        buckets(n + i, (req, command)) <= change(req, command), numbered(i, req), old buckets.next(n);
        reply change(req) <~ buckets.done(_, (req, None, _));
        refuse change(req, error) <~ buckets.done(_, (req, Some(error), _));
        buckets.ask((req, command)) <= read(req, command);
        reply read(req, page) <~ buckets.answer(_, (req, _, page));
    }
}
