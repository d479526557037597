//! Workload files: a mix of requests, the distributions of their arguments, and the deployment to measure.
//!
//! ```toml
//! durability = "off"
//! instances.store = 3
//!
//! [[setup]]
//! name = "create"
//! args.key = { uniform = 100000 }
//!
//! [[request]]
//! name = "put"
//! weight = 9
//! args.key = { zipf = 100000 }
//! args.value = { payload = 100 }
//!
//! [[request]]
//! name = "submit"
//! args.command = { variant = "Put", fields = [{ zipf = 100000 }, { payload = 100 }] }
//! ```
//!
//! `durability` is `"off"`, `"speculative"` or `"group-commit"`. The deployment that `scale` writes takes it only in
//! place of `"off"`.
//!
//! The `[[setup]]` tables run in order. The n-th request of one takes the n-th value of each `uniform` or `zipf`. Then
//! the keys are loaded: the requests of the measurement are sent once, so that tables do not grow later. That stops
//! after a second, or after 30 seconds if a distribution has more than 10,000 values. A measurement cycles through at
//! most about a million different requests.
//!
//! `variant` may also be `Some`. Fields that `fields` omits get the default distributions, and a list gets one item for
//! each distribution.

use crate::workload::{Argument, Distribution, MixEntry, Numbers, Setup};
use crate::{Shape, Workload, WorkloadError};
use anabranch_core::data::Schema;
use anabranch_core::node::{Layout, Protocol, RequestInfo};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use toml::Spanned;

const MAX_PAYLOAD: usize = 1 << 20;
const MAX_ZIPF: u64 = 10_000_000;
const MAX_INSTANCES: u32 = 1000;
/// The limit on the time for loading keys, if the file says how many there are.
const LONG_LOADING: Duration = Duration::from_secs(30);
/// The values of `durability`, the weakest first.
pub const DURABILITIES: [&str; 3] = ["off", "speculative", "group-commit"];

/// An error in a workload file, with its place.
#[derive(Debug, thiserror::Error)]
#[error("{line}:{column}: {message}")]
pub struct WorkloadFileError {
    line: usize,
    column: usize,
    message: String,
}

/// A parsed workload file. The default is an empty file.
#[derive(Clone, Debug, Default)]
pub struct WorkloadFile {
    text: String,
    raw: Raw,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Raw {
    durability: Option<Spanned<String>>,
    payload: Option<Spanned<usize>>,
    #[serde(default)]
    instances: BTreeMap<Spanned<String>, u32>,
    #[serde(default)]
    setup: Vec<RawRequest>,
    #[serde(default)]
    request: Vec<RawRequest>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRequest {
    name: Spanned<String>,
    weight: Option<u32>,
    count: Option<u64>,
    #[serde(default)]
    args: BTreeMap<Spanned<String>, RawArgument>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a table such as { uniform = 1000 }, { zipf = 1000 } or { constant = 7 }"
)]
struct RawArgument {
    uniform: Option<u64>,
    zipf: Option<u64>,
    exponent: Option<f64>,
    constant: Option<toml::Value>,
    payload: Option<usize>,
    variant: Option<String>,
    fields: Option<Vec<RawArgument>>,
}

impl WorkloadFile {
    /// Reads a file's text.
    pub fn parse(text: &str) -> Result<WorkloadFile, WorkloadFileError> {
        let mut file = WorkloadFile { text: text.to_owned(), raw: Raw::default() };
        file.raw = toml::from_str(text).map_err(|error| {
            let span = error.span().unwrap_or(0..0);
            file.at(span.clone(), &anabranch_core::saved::syntax_error(text, span.start, error.message()))
        })?;
        let Raw { durability, payload, instances, setup, request } = &file.raw;
        if let Some(durability) = durability.as_ref().filter(|d| !DURABILITIES.contains(&&**d.get_ref())) {
            return Err(file.at(durability.span(), &format!("`durability` is one of {DURABILITIES:?}")));
        }
        if let Some(payload) = payload.as_ref().filter(|bytes| *bytes.get_ref() > MAX_PAYLOAD) {
            return Err(file.at(payload.span(), &format!("`payload` is at most {MAX_PAYLOAD} bytes")));
        }
        if let Some((role, _)) = instances.iter().find(|(_, n)| !(1..=MAX_INSTANCES).contains(*n)) {
            return Err(file.at(role.span(), &format!("a role has 1 to {MAX_INSTANCES} instances")));
        }
        if let Some(request) = request.iter().find(|request| request.count.is_some()) {
            return Err(file.at(
                request.name.span(),
                "`count` belongs in a `[[setup]]`; a `[[request]]` has a `weight`",
            ));
        }
        if let Some(setup) =
            setup.iter().find(|setup| setup.weight.is_some() || !(1..=MAX_ZIPF).contains(&setup.count()))
        {
            let message = format!(
                "a `[[setup]]` has a `count` from 1 to {MAX_ZIPF}, by default its number of keys, and no `weight`"
            );
            return Err(file.at(setup.name.span(), &message));
        }
        for (name, argument) in setup.iter().chain(request).flat_map(|request| &request.args) {
            if let Some(problem) = argument.problem() {
                return Err(file.at(name.span(), &problem));
            }
        }
        match request.first().filter(|_| request.iter().all(|request| request.weight == Some(0))) {
            Some(first) => Err(file.at(first.name.span(), &WorkloadError::NoWeight.to_string())),
            None => Ok(file),
        }
    }

    /// Checks the file's names against a protocol's roles, and against its requests with their arguments.
    pub fn check_names(
        &self,
        roles: &[&str],
        requests: &[(&str, Vec<&str>)],
    ) -> Result<(), WorkloadFileError> {
        let known = |name: &Spanned<String>, what: &str, all: &[&str]| {
            let found = all.iter().position(|other| other == name.get_ref());
            let help = if all.is_empty() {
                "there is none".into()
            } else {
                format!("write one of {}", all.join(", "))
            };
            found.ok_or_else(|| {
                self.at(name.span(), &format!("there is no {what} `{}`\n  help: {help}", name.get_ref()))
            })
        };
        self.raw.instances.keys().try_for_each(|role| known(role, "role", roles).map(drop))?;
        let names: Vec<&str> = requests.iter().map(|(name, _)| *name).collect();
        for request in self.raw.setup.iter().chain(&self.raw.request) {
            let (_, arguments) = &requests[known(&request.name, "request", &names)?];
            request.args.keys().try_for_each(|name| known(name, "argument", arguments).map(drop))?;
        }
        Ok(())
    }

    /// The text that it was parsed from.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The durability to measure with, if the file sets one.
    pub fn durability(&self) -> Option<&str> {
        self.raw.durability.as_ref().map(|durability| &**durability.get_ref())
    }

    /// The numbers of instances that the file sets, by role.
    pub fn instances(&self) -> BTreeMap<String, u32> {
        self.raw.instances.iter().map(|(role, n)| (role.get_ref().clone(), *n)).collect()
    }

    /// The requests and their weights. If the file names none: the first request, and each other one that shares an
    /// argument with it and needs no earlier response.
    pub fn mix(&self, protocol: &dyn Protocol) -> Vec<(String, u32)> {
        if !self.raw.request.is_empty() {
            return self
                .raw
                .request
                .iter()
                .map(|r| (r.name.get_ref().clone(), r.weight.unwrap_or(1)))
                .collect();
        }
        let requests = &protocol.requests;
        let Some((first, others)) = requests.split_first() else { return Vec::new() };
        let is_related = |other: &&RequestInfo| {
            other.args.iter().any(|(name, _)| first.args.iter().any(|(shared, _)| shared == name))
                && !other
                    .args
                    .iter()
                    .any(|(_, schema)| matches!(schema, Schema::Id | Schema::Req | Schema::Addr(_)))
                && other.gone.is_none()
        };
        std::iter::once(first)
            .chain(others.iter().filter(is_related))
            .map(|r| (r.name.to_owned(), 1))
            .collect()
    }

    /// Prepares the requests.
    pub fn workload(&self, protocol: &dyn Protocol, layout: &Layout) -> Result<Workload, WorkloadError> {
        let default = Shape::default();
        let shape =
            Shape { payload: self.raw.payload.as_ref().map_or(default.payload, |n| *n.get_ref()), ..default };
        let entry = |(i, (request, weight)): (usize, (String, u32))| {
            let arguments = self.raw.request.get(i).map(|request| request.arguments(&shape));
            MixEntry { request, weight, arguments: arguments.unwrap_or_default() }
        };
        let entries: Vec<MixEntry> = self.mix(protocol).into_iter().enumerate().map(entry).collect();
        if entries.is_empty() {
            return Err(WorkloadError::NoRequests);
        }
        // Enough requests to show most of the keys.
        let keys = self.raw.request.iter().map(RawRequest::keys).max().unwrap_or(0);
        let count = keys.max(shape.keys).saturating_mul(4).min(1 << 20) as usize;
        let mut workload = Workload::mixed(protocol, layout, &entries, &shape, count)?;
        if keys > shape.keys {
            workload.loading_limit = LONG_LOADING;
        }
        let shape = Shape { in_order: true, ..shape };
        let setup = |setup: &RawRequest| {
            let entry = MixEntry {
                request: setup.name.get_ref().clone(),
                weight: 1,
                arguments: setup.arguments(&shape),
            };
            Setup::new(protocol, layout, entry, &shape, setup.count() as usize)
        };
        workload.setup = self.raw.setup.iter().map(setup).collect::<Result<_, _>>()?;
        Ok(workload)
    }

    fn at(&self, place: Range<usize>, message: &str) -> WorkloadFileError {
        let before = self.text.get(..place.start).unwrap_or_default();
        let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        WorkloadFileError { line: before.matches('\n').count() + 1, column, message: message.to_owned() }
    }
}

impl RawRequest {
    fn keys(&self) -> u64 {
        self.args.values().map(RawArgument::keys).max().unwrap_or(0)
    }

    /// The number of setup requests: by default, one for each key.
    fn count(&self) -> u64 {
        self.count.unwrap_or(self.keys().max(1))
    }

    fn arguments(&self, shape: &Shape) -> Vec<(String, Argument)> {
        self.args.iter().map(|(name, argument)| (name.get_ref().clone(), argument.generator(shape))).collect()
    }
}

impl RawArgument {
    /// The largest number of different values that it, or a field, asks for.
    fn keys(&self) -> u64 {
        self.fields
            .iter()
            .flatten()
            .map(RawArgument::keys)
            .fold(self.uniform.or(self.zipf).unwrap_or(0), u64::max)
    }

    /// What is wrong with the argument or one of its fields, if anything.
    fn problem(&self) -> Option<String> {
        let RawArgument { uniform, zipf, exponent, constant, payload, variant, fields } = self;
        if let Some(problem) = fields.iter().flatten().find_map(RawArgument::problem) {
            return Some(problem);
        }
        let distributions = [uniform.is_some(), zipf.is_some(), constant.is_some()]
            .into_iter()
            .filter(|given| *given)
            .count();
        Some(match () {
            _ if (variant.is_some() || fields.is_some()) && (distributions > 0 || payload.is_some()) => {
                "with `variant` or `fields`, write the distributions inside `fields`".into()
            }
            _ if distributions > 1 => "write only one of `uniform`, `zipf` and `constant`".into(),
            _ if constant.is_some() && payload.is_some() => "a `constant` takes no `payload`".into(),
            _ if exponent.is_some_and(|e| zipf.is_none() || !(0.0..=10.0).contains(&e)) => {
                "`exponent` goes with `zipf`, and is between 0 and 10".into()
            }
            _ if *uniform == Some(0) => "`uniform` is the number of different values, at least 1".into(),
            _ if zipf.is_some_and(|n| !(1..=MAX_ZIPF).contains(&n)) => {
                format!("`zipf` is the number of different values, from 1 to {MAX_ZIPF}")
            }
            _ if payload.is_some_and(|bytes| bytes > MAX_PAYLOAD) => {
                format!("`payload` is at most {MAX_PAYLOAD} bytes")
            }
            _ => return None,
        })
    }

    fn generator(&self, shape: &Shape) -> Argument {
        if self.variant.is_some() || self.fields.is_some() {
            let fields = self.fields.iter().flatten().map(|field| field.generator(shape));
            return Argument::Fields(self.variant.clone(), fields.collect());
        }
        let numbers = match (&self.constant, self.zipf) {
            (Some(toml::Value::String(text)), _) => return Argument::Constant(text.clone()),
            (Some(value), _) => return Argument::Constant(value.to_string()),
            (None, Some(n)) if !shape.in_order => Numbers::zipf(n, self.exponent.unwrap_or(0.99)),
            (None, zipf) => Numbers::below(self.uniform.or(zipf).unwrap_or(shape.keys), shape),
        };
        let keyed = self.uniform.or(self.zipf).is_some();
        Argument::Random(Distribution { numbers, text: self.payload, bytes: self.payload, keyed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_their_place() {
        let error = |text: &str| {
            let file = WorkloadFile::parse(text);
            file.and_then(|file| file.check_names(&["store"], &[("put", vec!["key"])]))
                .unwrap_err()
                .to_string()
        };
        let put = "[[request]]\nname = 'put'\n";
        assert!(error("durability = 'some'").starts_with("1:14: `durability` is one of"));
        assert!(error("instances.shop = 2").starts_with("1:11: there is no role `shop`"));
        assert!(error("[[request]]\nname = 'get'").starts_with("2:8: there is no request `get`"));
        assert!(error("[[setup]]\nname = 'get'").starts_with("2:8: there is no request `get`"));
        assert!(error("[[setup]]\nname = 'put'\ncount = 0").starts_with("2:8: a `[[setup]]` has a `count`"));
        assert!(error(&format!("{put}count = 9")).contains("belongs in a `[[setup]]`"));
        assert!(error(&format!("{put}weight = 0")).contains("every request has weight 0"));
        assert!(error(&format!("{put}args.k = {{ zipf = 9 }}")).starts_with("3:6: there is no argument `k`"));
        assert!(error(&format!("{put}args.key = {{ zipf = 0 }}")).starts_with("3:6: `zipf` is the number"));
        assert!(error(&format!("{put}args.key = {{ zipf = 2, uniform = 2 }}")).contains("only one of"));
        assert!(error(&format!("{put}args.key = 7")).contains("{ constant = 7 }"));
        assert!(error(&format!("{put}args.key = {{ variant = 'A', zipf = 2 }}")).contains("inside `fields`"));
        assert!(error(&format!("{put}args.key.fields = [{{ zipf = 0 }}]")).contains("`zipf` is the number"));
    }
}
