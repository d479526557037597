//! What clients ask for: requests drawn for the protocol ([`crate::workload`]), or what the user's generator gives.

use super::plan::Ask;
use crate::random::Dice;
use crate::workload::{Constants, Request, Requests};
use anabranch_core::node::{Layout, Protocol, RequestInfo};
use anabranch_core::value::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A user's generator: given the number of a request in the run, which request it is, and its arguments.
pub type Generator = dyn Fn(&mut Dice, u32) -> (String, Vec<Value>) + Send + Sync;

/// What clients ask for.
#[derive(Clone)]
pub struct Workload {
    requests: Vec<RequestInfo>,
    drawn: Requests,
    generator: Option<Arc<Generator>>,
    /// By a request's tag and an argument's place, the values that the user wants there.
    given: BTreeMap<(u16, usize), Vec<Value>>,
}

impl Workload {
    /// Any request, with arguments that the protocol makes something of.
    pub fn random(protocol: &dyn Protocol, layout: Arc<Layout>) -> Workload {
        Workload::with_params(protocol, layout, &BTreeMap::new())
    }
    /// The same for a deployment that sets parameters: they are constants of the program, too.
    pub fn with_params(
        protocol: &dyn Protocol,
        layout: Arc<Layout>,
        params: &BTreeMap<String, Value>,
    ) -> Workload {
        let parsed = super::tester::rules_of(protocol);
        let mut constants = parsed.map(|p| Constants::of(&p)).unwrap_or_default();
        constants.set(params);
        let drawn = Requests::new(Request::all(protocol), &constants, layout);
        Workload { requests: protocol.requests(), drawn, generator: None, given: BTreeMap::new() }
    }
    /// What a generator gives.
    pub fn of(protocol: &dyn Protocol, layout: Arc<Layout>, generator: Arc<Generator>) -> Workload {
        Workload { generator: Some(generator), ..Workload::random(protocol, layout) }
    }
    /// Adds to the values that all arguments of a name have, in place of drawn ones: `name=value`.
    pub fn give(&mut self, protocol: &dyn Protocol, given: &str) -> Result<(), String> {
        let (name, text) =
            given.split_once('=').ok_or_else(|| format!("`{given}` has no value: write NAME=VALUE"))?;
        let mut found = Err(format!("no request has an argument `{name}`"));
        for request in &self.requests {
            let Some(place) = request.args.iter().position(|(arg, _)| *arg == name) else { continue };
            let schema = &request.args[place].1;
            let value = schema
                .parse(text, protocol.roles())
                .map_err(|e| format!("`{text}` is not a valid {}: {e}", schema.named(protocol.roles())))?;
            self.given.entry((request.tag, place)).or_default().push(value);
            found = Ok(());
        }
        found
    }
    /// Whether the protocol takes requests at all.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// What the clients of one run ask for: a mix of its own, with values that its requests share.
    pub fn some(&self, dice: &mut Dice) -> Workload {
        if self.is_empty() || self.generator.is_some() {
            return self.clone();
        }
        let drawn = self.drawn.some(dice);
        let drawn = if dice.percent(50) { drawn.about_few(dice) } else { drawn };
        Workload { drawn, ..self.clone() }
    }

    /// The request with this number, at once.
    ///
    /// # Panics
    /// If the user's generator names a request that there is not, or gives arguments that do not fit.
    pub fn draw(&self, protocol: &dyn Protocol, dice: &mut Dice, number: u32) -> Ask {
        let (request, mut values, mut after) = match &self.generator {
            None => {
                let asked = self.drawn.draw(dice, number);
                (&self.requests[asked.request], asked.args, asked.after)
            }
            Some(generator) => {
                let (name, values): (String, Vec<Value>) = generator(dice, number);
                let request = self.requests.iter().find(|r| r.name == name);
                let request =
                    request.unwrap_or_else(|| panic!("`{}` has no request `{name}`", protocol.name()));
                assert_eq!(values.len(), request.args.len(), "the number of arguments of `{name}`");
                (request, values, None)
            }
        };
        for ((_, place), given) in self.given.iter().filter(|((tag, _), _)| *tag == request.tag) {
            values[*place] = dice.pick(given).clone();
            after.iter_mut().for_each(|after| after.spare(*place));
        }
        Ask { tag: request.tag, args: encoded(request, &values), after, think_us: 0 }
    }
}

/// A request's arguments as they travel.
///
/// # Panics
/// If they do not fit.
pub(super) fn encoded(request: &RequestInfo, values: &[Value]) -> Vec<u8> {
    let mut args = Vec::new();
    for ((column, schema), value) in request.args.iter().zip(values) {
        if let Err(mismatch) = schema.encode(value, &mut args) {
            panic!("argument `{column}` of `{}`: {mismatch}", request.name);
        }
    }
    args
}
