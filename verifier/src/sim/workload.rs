//! Workloads: requests that are generated from the protocol ([`crate::workload`]) or by the user's generator.

use super::plan::Ask;
use crate::random::Rng;
use crate::workload::{Constants, Request, Requests};
use anabranch_core::data::TextError;
use anabranch_core::node::{Layout, Protocol, RequestInfo};
use anabranch_core::value::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A user's generator. Given an RNG and a request's number in the run, it returns the request's name and arguments.
pub type Generator = dyn Fn(&mut Rng, u32) -> (String, Vec<Value>) + Send + Sync;

/// A fixed value for an argument does not fit the protocol's requests.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ArgumentError {
    /// The text has no `=`.
    #[error("`{0}` has no value: write NAME=VALUE")]
    NoValue(String),
    /// No request has an argument of this name.
    #[error("no request has an argument `{0}`")]
    Unknown(String),
    /// The value does not have the argument's type.
    #[error("`{text}` is not a valid {ty}: {source}")]
    Value {
        /// The value, as written.
        text: String,
        /// The argument's type.
        ty: String,
        /// The parser's error.
        source: TextError,
    },
}

/// The source of the clients' requests.
#[derive(Clone)]
pub struct Workload {
    requests: Vec<RequestInfo>,
    generated: Requests,
    generator: Option<Arc<Generator>>,
    /// The user's values for an argument, by request tag and argument index.
    given: BTreeMap<(u16, usize), Vec<Value>>,
}

impl Workload {
    /// Random requests, with arguments derived from the protocol's constants.
    pub fn random(protocol: &dyn Protocol, layout: Arc<Layout>) -> Workload {
        Workload::with_params(protocol, layout, &BTreeMap::new())
    }
    /// Like [`Workload::random`], and also treats the deployment's parameters as constants.
    pub fn with_params(
        protocol: &dyn Protocol,
        layout: Arc<Layout>,
        params: &BTreeMap<String, Value>,
    ) -> Workload {
        let parsed = super::tester::rules_of(protocol);
        let mut constants = parsed.map(|p| Constants::of(&p)).unwrap_or_default();
        constants.set(params);
        let generated = Requests::new(Request::all(protocol), &constants, layout);
        Workload { requests: protocol.requests.clone(), generated, generator: None, given: BTreeMap::new() }
    }
    /// Requests from `generator`.
    pub fn of(protocol: &dyn Protocol, layout: Arc<Layout>, generator: Arc<Generator>) -> Workload {
        Workload { generator: Some(generator), ..Workload::random(protocol, layout) }
    }
    /// Parses `name=value`, and adds the value to those that replace generated values for all arguments called `name`.
    pub fn add_argument(&mut self, protocol: &dyn Protocol, given: &str) -> Result<(), ArgumentError> {
        let (name, text) = given.split_once('=').ok_or_else(|| ArgumentError::NoValue(given.into()))?;
        let mut found = Err(ArgumentError::Unknown(name.into()));
        for request in &self.requests {
            let Some(place) = request.args.iter().position(|(arg, _)| *arg == name) else { continue };
            let schema = &request.args[place].1;
            let value = schema.parse(text, protocol.roles).map_err(|source| ArgumentError::Value {
                text: text.into(),
                ty: schema.named(protocol.roles),
                source,
            })?;
            self.given.entry((request.tag, place)).or_default().push(value);
            found = Ok(());
        }
        found
    }
    /// Whether the protocol takes requests at all.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Specializes the workload for one run: its own mix of requests, with values that they share.
    pub fn some(&self, rng: &mut Rng) -> Workload {
        if self.is_empty() || self.generator.is_some() {
            return self.clone();
        }
        let generated = self.generated.some(rng);
        let generated = if rng.percent(50) { generated.with_few_values(rng) } else { generated };
        Workload { generated, ..self.clone() }
    }

    /// Generates request `number`, without a think time.
    ///
    /// # Panics
    /// If the user's generator names an unknown request, or returns arguments that do not match its schema.
    pub fn generate(&self, protocol: &dyn Protocol, rng: &mut Rng, number: u32) -> Ask {
        let (request, mut values, mut after) = match &self.generator {
            None => {
                let asked = self.generated.generate(rng, number);
                (&self.requests[asked.request], asked.args, asked.after)
            }
            Some(generator) => {
                let (name, values): (String, Vec<Value>) = generator(rng, number);
                let request = self.requests.iter().find(|r| r.name == name);
                let request =
                    request.unwrap_or_else(|| panic!("`{}` has no request `{name}`", protocol.name));
                assert_eq!(values.len(), request.args.len(), "the number of arguments of `{name}`");
                (request, values, None)
            }
        };
        for ((_, place), given) in self.given.iter().filter(|((tag, _), _)| *tag == request.tag) {
            values[*place] = rng.pick(given).clone();
            after.iter_mut().for_each(|after| after.spare(*place));
        }
        Ask { tag: request.tag, args: encoded(request, &values), after, think_us: 0 }
    }
}

/// Encodes a request's arguments.
///
/// # Panics
/// If the values do not match the request's schema.
pub(super) fn encoded(request: &RequestInfo, values: &[Value]) -> Vec<u8> {
    let mut args = Vec::new();
    for ((column, schema), value) in request.args.iter().zip(values) {
        if let Err(mismatch) = schema.encode(value, &mut args) {
            panic!("argument `{column}` of `{}`: {mismatch}", request.name);
        }
    }
    args
}
