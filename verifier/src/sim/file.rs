//! Counterexample files: one JSON document with everything that determines a run, for replaying it, sharing it, or
//! keeping it as a test.
//!
//! Values are written in Rust syntax, using the protocol's schemas, so that a file can be read and edited by hand.

use super::campaign::Failure;
use super::faults::{Fault, FaultKind};
use super::plan::{Ask, Plan, Runtime, Vary, calm_us};
use super::shadow::INTERPRETER;
use super::tester::{CheckMaker, Tester};
use super::{Outcome, Violation};
use crate::workload::{self, After};
use anabranch_core::count;
use anabranch_core::node::{Layout, Protocol, RequestInfo, RoleLayout};
use anabranch_core::value::Value;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A counterexample on disk.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Counterexample {
    /// The protocol's name.
    pub protocol: String,
    /// The protocol's fingerprint when the run was found. A different program may replay differently.
    pub fingerprint: String,
    /// The property that fails.
    pub property: String,
    /// A description of the violation.
    #[serde(rename = "says")]
    pub description: String,
    /// By role: instances and partitions.
    pub layout: BTreeMap<String, [u32; 2]>,
    /// The number of workers that the nodes share, if they do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workers: Option<u32>,
    /// Parameters that differ from their defaults.
    #[serde(default)]
    pub params: BTreeMap<String, String>,
    /// The seed for all choices that the other fields do not fix.
    pub seed: u64,
    /// What varies by the seed.
    pub vary: Vary,
    /// Bugs injected into the runtime.
    #[serde(default)]
    pub runtime: Runtime,
    /// Each client's requests.
    pub clients: Vec<Vec<Request>>,
    /// The run's faults.
    pub faults: Vec<Fault>,
    /// The clients' timeout, in virtual microseconds.
    #[serde(rename = "patience_us")]
    pub(crate) timeout_us: u64,
    /// How long a run may last after its faults.
    pub settle_us: u64,
    /// Requests that may stay unanswered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub may_wait: Vec<String>,
}

/// A request in a file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The client's think time before the request.
    pub think_us: u64,
    /// The request's name.
    pub request: String,
    /// Its arguments.
    pub args: Vec<String>,
    /// Arguments to take from an earlier response, if one exists when the request is sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Answer>,
}

/// A reference to an earlier response from which a request takes arguments.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Answer {
    /// The name of the earlier request.
    pub to: String,
    /// Which of that request's responses: 0 is the latest.
    pub back: u32,
    /// Which item, if the response contains a list.
    pub item: u32,
    /// For each argument, its source in the earlier response (`jobs[].token`) or request (`lease(queue)`).
    pub takes: BTreeMap<String, String>,
    /// Other responses, for other arguments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub also: Vec<Answer>,
}

impl Answer {
    fn of(after: &After, info: &RequestInfo, all: &[workload::Request]) -> Answer {
        let from = &all[after.request];
        let take =
            |(arg, part): &(usize, usize)| (info.args[*arg].0.to_string(), from.parts[*part].text.clone());
        let takes = after.takes.iter().map(take).collect();
        let also = after.also.iter().map(|other| Answer::of(other, info, all)).collect();
        Answer { to: from.name.clone(), back: after.back, item: after.item, takes, also }
    }

    fn read(&self, info: &RequestInfo, all: &[workload::Request]) -> Result<After, FileError> {
        let Some(request) = all.iter().position(|r| r.name == self.to) else {
            return wrong(format!("there is no request `{}`", self.to));
        };
        let mut takes = Vec::new();
        for (arg, part) in &self.takes {
            let to = info.args.iter().position(|(name, _)| name == arg);
            let Some((to, from)) = to.zip(all[request].parts.iter().position(|p| p.text == *part)) else {
                return wrong(format!("`{}` cannot take `{part}` of `{}` as `{arg}`", info.name, self.to));
            };
            if !all[request].parts[from].goes_into(arg, &info.args[to].1) {
                return wrong(format!("`{part}` of `{}` is no `{arg}` of `{}`", self.to, info.name));
            }
            takes.push((to, from));
        }
        takes.sort_unstable();
        let also = self.also.iter().map(|other| other.read(info, all)).collect::<Result<_, _>>()?;
        Ok(After { request, back: self.back, item: self.item, takes, also })
    }
}

/// A counterexample file is malformed, or does not match the protocol.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct FileError(pub String);

fn wrong<T>(message: impl Into<String>) -> Result<T, FileError> {
    Err(FileError(message.into()))
}

impl Counterexample {
    /// Creates the counterexample for a failing run.
    pub fn new(tester: &Tester, plan: &Plan, violation: &Violation) -> Counterexample {
        let protocol = tester.protocol;
        let roles = protocol.roles;
        let sizes = roles.iter().zip(&plan.layout.roles);
        let infos = &protocol.params;
        let param = |(name, value): (&String, &Value)| {
            let info = infos.iter().find(|p| p.name == name)?;
            Some((name.clone(), info.schema.print(value, roles)))
        };
        let request = |ask: &Ask| {
            let info = tester.shapes.request(ask.tag);
            let args = tester.shapes.texts(&info.args, &tester.shapes.args(ask.tag, &ask.args));
            let after = ask.after.as_ref().map(|after| Answer::of(after, info, &tester.shapes.asked));
            Request { think_us: ask.think_us, request: info.name.to_string(), args, after }
        };
        Counterexample {
            protocol: protocol.name.to_string(),
            fingerprint: format!("{:016x}", protocol.fingerprint),
            property: violation.property.clone(),
            description: violation.text.clone(),
            layout: sizes.map(|(name, r)| (name.to_string(), [r.instances, r.partitions])).collect(),
            workers: (plan.workers > 0).then_some(plan.workers),
            params: plan.params.iter().filter_map(param).collect(),
            seed: plan.seed,
            vary: plan.vary,
            runtime: plan.runtime,
            clients: plan.clients.iter().map(|script| script.iter().map(request).collect()).collect(),
            faults: plan.faults.clone(),
            timeout_us: plan.timeout_us,
            settle_us: plan.settle_us,
            may_wait: protocol
                .requests
                .iter()
                .filter(|r| !tester.must_answer(r.name))
                .map(|r| r.name.into())
                .collect(),
        }
    }

    /// Parses a file's text.
    pub fn parse(text: &str) -> Result<Counterexample, FileError> {
        serde_json::from_str(&anabranch_core::saved::normalize(text))
            .map_err(|error| FileError(format!("not a counterexample file: {error}")))
    }

    /// The file's text.
    pub fn text(&self) -> String {
        serde_json::to_string_pretty(self).expect("a counterexample is plain data") + "\n"
    }

    /// The run's layout and parameters.
    pub fn deployment(
        &self,
        protocol: &dyn Protocol,
    ) -> Result<(Layout, BTreeMap<String, Value>), FileError> {
        if self.protocol != protocol.name {
            return wrong(format!("a run of `{}`, not of `{}`", self.protocol, protocol.name));
        }
        let mut roles = Vec::new();
        for name in protocol.roles {
            let Some(&[instances, partitions]) = self.layout.get(*name) else {
                return wrong(format!("`layout` does not say how many `{name}` there are"));
            };
            if !(1..=1000).contains(&instances) || !(1..=1000).contains(&partitions) {
                return wrong(format!("`layout` has {instances} × {partitions} of `{name}`"));
            }
            roles.push(RoleLayout { instances, partitions });
        }
        let mut params = BTreeMap::new();
        for (name, text) in &self.params {
            let Some(info) = protocol.params.iter().find(|p| p.name == name) else {
                return wrong(format!("`{}` has no parameter `{name}`", self.protocol));
            };
            let value = info.schema.parse(text, protocol.roles);
            params.insert(name.clone(), value.map_err(|e| FileError(format!("parameter `{name}`: {e}")))?);
        }
        Ok((Layout { roles }, params))
    }

    /// Builds a tester like the one that found the run. Checks written in Rust are not stored, and come from `checks`.
    pub fn tester(
        &self,
        protocol: &'static dyn Protocol,
        checks: &[CheckMaker],
    ) -> Result<Tester, FileError> {
        let (layout, params) = self.deployment(protocol)?;
        let mut tester = Tester::new(protocol, layout, params).map_err(|e| FileError(e.join("\n")))?;
        tester.may_wait = self.may_wait.clone();
        Ok(checks.iter().cloned().fold(tester, Tester::with_check))
    }

    /// Builds the run's plan. Fails if the file mentions anything that `protocol` does not have.
    pub fn plan(&self, protocol: &dyn Protocol) -> Result<Plan, FileError> {
        let (layout, params) = self.deployment(protocol)?;
        let requests = &protocol.requests;
        let all = workload::Request::all(protocol);
        let mut clients = Vec::new();
        for script in &self.clients {
            let mut asks = Vec::new();
            for request in script {
                let Some(info) = requests.iter().find(|r| r.name == request.request) else {
                    return wrong(format!("`{}` has no request `{}`", self.protocol, request.request));
                };
                if info.args.len() != request.args.len() {
                    return wrong(format!("`{}` takes {}", info.name, count(info.args.len(), "argument")));
                }
                let mut args = Vec::new();
                for ((column, schema), text) in info.args.iter().zip(&request.args) {
                    let unfit = |why: String| FileError(format!("`{column}` of `{}`: {why}", info.name));
                    let value = schema.parse(text, protocol.roles).map_err(|e| unfit(e.to_string()))?;
                    layout.has_all(&value, protocol.roles).map_err(|error| unfit(error.to_string()))?;
                    schema.encode(&value, &mut args).map_err(|e| FileError(e.to_string()))?;
                }
                let after = request.after.as_ref().map(|after| after.read(info, &all)).transpose()?;
                asks.push(Ask { tag: info.tag, args, after, think_us: request.think_us });
            }
            clients.push(asks);
        }
        let places = layout.nodes() + clients.len() as u32;
        for fault in &self.faults {
            if fault
                .places()
                .into_iter()
                .any(|(place, client)| place >= if client { places } else { layout.nodes() })
            {
                return wrong(format!("a fault at a node or client that does not exist: {fault:?}"));
            }
            if fault.ends_us() > u64::MAX / 4 {
                return wrong(format!("a fault that never ends: {fault:?}"));
            }
            if let FaultKind::Hold { message, .. } = &fault.what
                && protocol.messages.iter().all(|info| info.name != message)
            {
                return wrong(format!("`{}` has no message `{message}`", self.protocol));
            }
        }
        Ok(Plan {
            seed: self.seed,
            layout: Arc::new(layout),
            workers: self.workers.unwrap_or(0),
            params,
            clients,
            faults: self.faults.clone(),
            calm_us: calm_us(&self.faults),
            settle_us: self.settle_us,
            timeout_us: self.timeout_us,
            vary: self.vary,
            runtime: self.runtime,
        })
    }

    /// Saves a failure's smallest run in `dir`, which is created if needed. Returns the file's path.
    pub fn save(dir: &Path, tester: &Tester, failure: &Failure) -> std::io::Result<PathBuf> {
        let (plan, violation) = failure.smallest();
        let file = Counterexample::new(tester, plan, violation);
        let path = dir.join(format!("{}-{}-{}.json", file.protocol, file.property, failure.seed));
        std::fs::create_dir_all(dir)?;
        std::fs::write(&path, file.text())?;
        Ok(path)
    }

    /// Fails unless `tester` checks the property that this run violated.
    pub fn is_checked_by(&self, tester: &Tester) -> Result<(), FileError> {
        match tester.looks_for(&self.property) {
            true => Ok(()),
            false => Err(FileError(format!(
                "this run violated `{}`, which is not checked here: {}\n  help: for a check written in Rust, pass it to `stays_fixed_with` in a test; for a renamed property, update its name in the file",
                self.property,
                self.description.lines().next().unwrap_or_default()
            ))),
        }
    }

    /// Generates a regression test, which fails as long as the run does. `protocol` is the Rust path of the descriptor,
    /// and `path` is the file's path relative to the crate.
    pub fn as_test(&self, tester: &Tester, protocol: &str, path: &str) -> String {
        let call = match tester.is_built_in(&self.property) {
            true => format!("stays_fixed({protocol}"),
            false => format!("stays_fixed_with({protocol}, &[/* the check `{}` */]", self.property),
        };
        let name: String =
            self.property.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
        format!(
            "/// {}\n#[test]\nfn {}_{name}_stays_fixed() {{\n    anabranch_verifier::sim::file::{call}, {path:?});\n}}\n",
            self.description.lines().next().unwrap_or_default(),
            self.protocol,
        )
    }
}

/// Runs the counterexample in a file as a regression test.
///
/// # Panics
/// If the file cannot be read, or the run has a violation. For a violation, the message says how to replay the run.
pub fn stays_fixed(protocol: &'static dyn Protocol, path: impl AsRef<Path>) {
    stays_fixed_with(protocol, &[], path);
}

/// Like [`stays_fixed`], for a violation found by a check written in Rust. Files do not store such checks.
///
/// # Panics
/// As [`stays_fixed`].
pub fn stays_fixed_with(protocol: &'static dyn Protocol, checks: &[CheckMaker], path: impl AsRef<Path>) {
    let path = path.as_ref();
    let shown = path.display();
    let text = std::fs::read_to_string(path).unwrap_or_else(|e| panic!("{shown} cannot be read: {e}"));
    match rerun(protocol, checks, &text) {
        Err(error) => panic!("{shown}: {error}"),
        Ok(Outcome { violation: Some(violation), .. }) => {
            panic!("{violation}\nreplay it with: cargo anabranch replay {shown}")
        }
        Ok(_) => {}
    }
}

/// Runs the counterexample whose file contents are `text`.
pub fn rerun(
    protocol: &'static dyn Protocol,
    checks: &[CheckMaker],
    text: &str,
) -> Result<Outcome, FileError> {
    let file = Counterexample::parse(text)?;
    let (tester, plan) = (file.tester(protocol, checks)?, file.plan(protocol)?);
    file.is_checked_by(&tester)?;
    Ok(if file.property == INTERPRETER { tester.run_compared(&plan) } else { tester.run_closely(&plan) })
}
