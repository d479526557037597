//! A sequential model of the service, and random requests that conflict often.

use anabranch::Data;
use anabranch::core::value::Value;
use anabranch_verifier::check::Model;
use anabranch_verifier::random::Rng;
use objects::{Condition, Error, Step};
use std::collections::BTreeMap;
use std::time::Duration;

/// The size and the etag.
type Object = (u64, u128);

/// The name of a bucket that [`request`] uses.
pub fn bucket(number: usize) -> Value {
    Value::str(&format!("checked-{number}"))
}

/// Generates a request; those with the first numbers create buckets. Uploads do not expire, since the model has no clock.
pub fn request(rng: &mut Rng, number: u32, buckets: usize) -> (String, Vec<Value>) {
    let key = |rng: &mut Rng| Value::str(["a/1", "a/2", "b", "a/1", "a/2", "b", ""][rng.below(7)]);
    let (size, etag) = (rng.below(50) as u64, rng.below(4) as u128);
    let condition = [Condition::Any, Condition::Any, Condition::Absent, Condition::Etag(1)][rng.below(4)];
    let (begin, part) = (Step::Begin(Duration::from_hours(24)), Step::Part(rng.below(2) as u64, size));
    let step = [begin, begin, part, part, Step::Complete(etag), Step::Abort][rng.below(6)];
    let (name, rest) = match rng.below(if number < 6 { 1 } else { 16 }) {
        0 => ("create", vec![Value::Int(100)]),
        1..5 => ("put", vec![key(rng), size.to_value(), etag.to_value(), condition.to_value()]),
        5..7 => ("get", vec![key(rng)]),
        7 => ("delete", vec![key(rng), condition.to_value()]),
        8 => ("rename", vec![key(rng), key(rng)]),
        9..11 => {
            ("list", vec![Value::str(["", "a/"][rng.below(2)]), key(rng), (rng.below(4) as u64).to_value()])
        }
        _ => ("upload", vec![key(rng), step.to_value()]),
    };
    (name.into(), [vec![bucket(rng.below(buckets))], rest].concat())
}

/// The model. It shares no function with the rules.
#[derive(Clone)]
pub struct Buckets;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Bucket {
    quota: Option<u64>,
    objects: BTreeMap<String, Object>,
    /// The size of each part, by key and number.
    uploads: BTreeMap<String, BTreeMap<u64, u64>>,
}

impl Model for Buckets {
    type State = Bucket;

    fn initial(&self) -> Bucket {
        Bucket::default()
    }

    fn key(&self, _: &str, args: &Value) -> Option<Value> {
        args.columns().first().cloned()
    }

    fn refusal(&self, _: &str, error: &Value) -> Option<Value> {
        Some(error.clone())
    }

    fn apply(&self, before: &Bucket, request: &str, args: &Value) -> Option<(Bucket, Value)> {
        let mut after = before.clone();
        let response = after.execute(request, args.columns());
        Some(match response.and_then(|reply| after.validate().map(|()| reply)) {
            Ok(reply) => (after, reply),
            Err(error) => (before.clone(), error.to_value()),
        })
    }
}

fn typed<T: Data>(value: &Value) -> T {
    T::from_value(value).expect("the argument has its declared type")
}

fn require(holds: bool, error: Error) -> Result<(), Error> {
    holds.then_some(()).ok_or(error)
}

fn expect(condition: Condition, replaced: Option<Object>) -> Result<(), Error> {
    let actual = replaced.map_or(Condition::Absent, |(_, etag)| Condition::Etag(etag));
    require(condition == Condition::Any || condition == actual, Error::PreconditionFailed)
}

impl Bucket {
    /// Executes a request without regard to [`Bucket::validate`]. The caller discards the state after an error.
    fn execute(&mut self, request: &str, args: &[Value]) -> Result<Value, Error> {
        match (request, &args[1..]) {
            ("create", [quota]) => {
                require(self.quota.replace(typed(quota)).is_none(), Error::PreconditionFailed)?
            }
            ("put", [key, size, etag, condition]) => {
                expect(typed(condition), self.objects.insert(typed(key), (typed(size), typed(etag))))?;
            }
            ("get", [key]) => {
                return self.objects.get(&typed::<String>(key)).map(Data::to_value).ok_or(Error::NotFound);
            }
            ("delete", [key, condition]) => expect(typed(condition), Some(self.take(key)?))?,
            ("rename", [key, to]) => {
                let object = self.take(key)?;
                require(
                    key != to && self.objects.insert(typed(to), object).is_none(),
                    Error::PreconditionFailed,
                )?;
            }
            ("list", [prefix, after, limit]) => {
                let (prefix, after, limit): (String, String, u64) =
                    (typed(prefix), typed(after), typed(limit));
                let page = self.objects.iter().filter(|(key, _)| key.starts_with(&prefix) && **key > after);
                let page = page.take(limit as usize).map(|(key, &(size, etag))| (key.clone(), size, etag));
                return Ok(Vec::from_iter(page).to_value());
            }
            ("upload", [key, step]) => self.upload(typed(key), typed(step))?,
            _ => panic!("the model has no request {request}{args:?}"),
        }
        Ok(Value::Unit)
    }

    fn take(&mut self, key: &Value) -> Result<Object, Error> {
        self.objects.remove(&typed::<String>(key)).ok_or(Error::NotFound)
    }

    fn upload(&mut self, key: String, step: Step) -> Result<(), Error> {
        match (step, self.uploads.remove(&key)) {
            (Step::Begin(_), Some(_)) => return Err(Error::PreconditionFailed),
            (Step::Begin(_), None) => _ = self.uploads.insert(key, BTreeMap::new()),
            (_, None) => return Err(Error::NotFound),
            (Step::Part(number, size), Some(parts)) => {
                self.uploads.entry(key).or_insert(parts).insert(number, size);
            }
            (Step::Complete(etag), Some(parts)) => _ = self.objects.insert(key, (parts.values().sum(), etag)),
            (Step::Abort, Some(_)) => {}
        }
        Ok(())
    }

    /// Checks what holds for every bucket.
    fn validate(&self) -> Result<(), Error> {
        let mut keys = self.objects.keys().chain(self.uploads.keys());
        let Some(quota) = self.quota else { return require(keys.next().is_none(), Error::NotFound) };
        require(keys.all(|key| !key.is_empty()), Error::InvalidKey)?;
        let staged: u64 = self.uploads.values().flat_map(BTreeMap::values).sum();
        let stored: u64 = self.objects.values().map(|object| object.0).sum();
        require(stored + staged <= quota, Error::OverQuota)
    }
}
