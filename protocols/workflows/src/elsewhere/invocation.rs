//! One invocation of an HTTP function: its steps so far, the requests to it, and the checks of its responses.
//!
//! A run has one invocation of its own function, and one for each call inside a transaction.

use super::command::{Command, Position, Reply};
use super::{ASK, Said, VERSION_2, millis, row, version1};
use crate::ctx::{Ctx, Way};
use crate::failure::{self, final_error};
use crate::replay::{Scope, locked};
use crate::signature::{Signature, Signatures};
use crate::step::{Op, Place, is_free};
use anabranch::Bytes;
use anabranch::calls::CallId;
use anabranch::json::{Json, parse};
use anabranch_http::{Endpoint, Received};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, VecDeque};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

pub(super) struct Invocation {
    pub function: Arc<Signature>,
    /// The child runs that this invocation has spawned, by key.
    pub children: BTreeMap<String, Arc<Signature>>,
    functions: Signatures,
    run: String,
    arguments: Value,
    steps: Vec<Value>,
    /// The remaining commands of the last response.
    commands: VecDeque<Value>,
}

/// The external step that a request lets the function perform, with its idempotency key.
pub(super) enum Permit {
    Nothing,
    /// For a function that may use version 1, which does not announce its steps.
    AnyStep(CallId),
    Step(String, CallId),
}

/// A command that has been checked, and translated for the engine.
pub(super) enum Action {
    Run(String),
    Row(Place, Op),
    Sleep(Duration),
    Signal(String, Duration),
    Call(Arc<Signature>, Bytes),
    Spawn(Arc<Signature>, Bytes),
    Join(String, Arc<Signature>),
    Cancel(String, Arc<Signature>),
    First(Vec<String>),
    Transaction,
    Commit,
    Abort,
    Timeout(Duration),
    Uninterrupted,
    End,
    /// Ends the function with a result or a final error.
    Return(Bytes),
    Cancelled,
}

#[derive(Serialize)]
struct Request<'a> {
    version: u64,
    function: &'a str,
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    perform: Option<&'a str>,
    arguments: &'a Value,
    steps: &'a [Value],
}

/// Decodes a function's stored result for its caller: a value, or a final error.
pub(super) fn outcome(function: &Signature, result: &[u8]) -> Result<Value, String> {
    final_error(result).map_or_else(|| function.result.decode(result), Err)
}

impl Invocation {
    pub fn new(ctx: &Ctx, function: Arc<Signature>, arguments: Value) -> Invocation {
        let past = ctx.past();
        let functions = locked(&past).functions.clone();
        Invocation {
            function,
            children: BTreeMap::new(),
            functions,
            run: ctx.key(),
            arguments,
            steps: Vec::new(),
            commands: VecDeque::new(),
        }
    }

    pub fn record(&mut self, step: Value) {
        self.steps.push(step);
    }

    /// Records a step that did not end as the function assumed when it sent the commands after it.
    pub fn interrupt(&mut self, step: Value) {
        self.commands.clear();
        self.steps.push(step);
    }

    pub fn accept(&mut self, reply: Reply) {
        self.steps.extend(reply.performed.map(|performed| performed.record()));
        self.commands = reply.commands.into();
    }

    /// The function's next command, with its label. Asks the function if none is left.
    pub async fn next(&mut self, ctx: &mut Ctx, position: Position) -> (Action, Value) {
        loop {
            // An invalid command is dropped with those after it. The function then sends it first, and `ask` reports it.
            if let Some(command) = self.commands.pop_front()
                && let Ok(checked) = self.check(&command, position)
            {
                return checked;
            }
            // This request stands for the code between two steps of a Rust function, which nothing interrupts, and
            // which does not wait for the disk.
            let outer = ctx.enter(Scope::UNINTERRUPTED);
            let (this, way) = (&*self, ctx.way(ASK));
            let said: Said = ctx.read(ASK, move || this.ask(Permit::Nothing, position, way)).await;
            ctx.enter(outer);
            self.accept(said.reply().unwrap_or_default());
        }
    }

    /// Sends one request. After an error, the engine retries it.
    pub async fn ask(&self, permit: Permit, position: Position, way: Way) -> Result<Said, String> {
        // Tools replay functions without a runtime, and must not send requests.
        if Handle::try_current().is_err() {
            return pending().await;
        }
        let remote = self.function.remote.as_ref().ok_or("only HTTP functions take requests")?;
        let request = self.request(&permit)?;
        let response = remote.post(request, way).await;
        let status = response.as_ref().ok().map(Received::status);
        let said = response.and_then(|received| self.receive(&remote.endpoint, received, &permit, position));
        said.map_err(|why| {
            let why = format!("`{}` at {}: {why}", self.function.name, remote.endpoint);
            tracing::warn!(run = ?self.run, status, "a request failed, and will be retried: {why}");
            why
        })
    }

    fn request(&self, permit: &Permit) -> Result<String, String> {
        let (id, perform) = match permit {
            Permit::Nothing => (None, None),
            Permit::AnyStep(id) => (Some(id.to_string()), None),
            Permit::Step(name, id) => (Some(id.to_string()), Some(name.as_str())),
        };
        let request = Request {
            version: 2,
            function: self.function.name,
            key: &self.run,
            id,
            perform,
            arguments: &self.arguments,
            steps: &self.steps,
        };
        serde_json::to_string(&request).map_err(|error| error.to_string())
    }

    fn receive(
        &self,
        endpoint: &Endpoint,
        received: Received,
        permit: &Permit,
        position: Position,
    ) -> Result<Said, String> {
        let quote = |text: &str| endpoint.quote(&received, text);
        let body = || quote(&String::from_utf8_lossy(received.body()));
        if received.status() != 200 {
            return Err(format!("status {}: {}", received.status(), body()));
        }
        let said = parse(received.body()).and_then(|response| self.understand(&response, permit, position));
        let said = said.map_err(|why| format!("{}; the response was {}", quote(&why), body()))?;
        // A server of version 1 may handle one connection at a time, and an idle one would block it.
        if matches!(&said, Said::Did(name, _) if name == VERSION_2) {
            endpoint.keep(received);
        }
        Ok(said)
    }

    /// Validates a response before it is recorded, so that a corrected function can continue the run.
    fn understand(&self, response: &Value, permit: &Permit, position: Position) -> Result<Said, String> {
        if response.get("version").is_none() {
            return match permit {
                Permit::AnyStep(_) => version1::understand(response, &self.function.result),
                _ if position.in_transaction() => Err("a transaction needs protocol version 2".into()),
                _ => Err("this run has protocol version 2, and cannot return to version 1".into()),
            };
        }
        let reply = Reply::deserialize(response).map_err(|error| error.to_string())?;
        if reply.version != 2 {
            return Err("the service supports responses with `\"version\": 2` or without a version".into());
        }
        match (&reply.performed, permit) {
            (Some(_), Permit::Nothing) => {
                return Err(
                    "the request had no `id`, so the function must not perform an external step".into()
                );
            }
            (Some(performed), Permit::Step(name, _)) if performed.step != *name => {
                return Err(format!("the request permitted only the step `{name}`"));
            }
            (Some(_), _) => {}
            (None, _) => {
                let first = reply.commands.first().ok_or("a command is expected")?;
                if let ((Action::Run(next), _), Permit::Step(name, _)) =
                    (self.check(first, position)?, permit)
                    && next == *name
                {
                    return Err(format!("the function did not perform the step `{name}`"));
                }
            }
        }
        Ok(Said::Did(VERSION_2.to_string(), Json(response.to_string())))
    }

    fn check(&self, json: &Value, position: Position) -> Result<(Action, Value), String> {
        let command = Command::deserialize(json).map_err(|error| format!("invalid command: {error}"))?;
        if let Some(why) = command.refusal(position) {
            return Err(format!("the command {} is refused: {why}", json["do"]));
        }
        let label = command.label();
        let place = |table: &str, key: &Value| row::place(self.function.name, table, key);
        let time = |seconds: f64| Duration::from_millis(millis(seconds));
        let action = match command {
            Command::Run { step } => Action::Run(step),
            Command::Get { table, key } => Action::Row(place(&table, &key), Op::Get),
            Command::Put { table, key, value } => {
                Action::Row(place(&table, &key), Op::Put(row::encode(&value)))
            }
            Command::Add { table, key, amount } => Action::Row(place(&table, &key), Op::Add(amount)),
            Command::Replace { table, key, expected, value } => {
                Action::Row(place(&table, &key), Op::Replace(row::encode(&expected), row::encode(&value)))
            }
            Command::Sleep { seconds } => Action::Sleep(time(seconds)),
            Command::Signal { name, .. } if !is_free(&name) => {
                return Err("a signal's name must not be empty or contain a `/`".into());
            }
            Command::Signal { name, within } => {
                Action::Signal(name, within.map_or(Duration::ZERO, |seconds| time(seconds.max(0.001))))
            }
            Command::Call { function, arguments } => {
                let (callee, arguments) = self.callee(&function, &arguments)?;
                if position.in_transaction() && callee.remote.is_none() {
                    return Err(format!("a transaction cannot call `{function}`, which is a Rust function"));
                }
                Action::Call(callee, arguments)
            }
            Command::Spawn { function, arguments } => {
                let (callee, arguments) = self.callee(&function, &arguments)?;
                Action::Spawn(callee, arguments)
            }
            Command::Join { run } => Action::Join(run.clone(), self.child(&run)?),
            Command::Cancel { run } => Action::Cancel(run.clone(), self.child(&run)?),
            Command::First { of } => {
                if of.is_empty() || of.iter().any(|name| !is_free(name) && !self.children.contains_key(name))
                {
                    return Err("`first` needs at least one signal name or key of a spawned run".into());
                }
                Action::First(of)
            }
            Command::Transaction => Action::Transaction,
            Command::Commit => Action::Commit,
            Command::Abort => Action::Abort,
            Command::Timeout { seconds } => Action::Timeout(time(seconds)),
            Command::Uninterrupted => Action::Uninterrupted,
            Command::End => Action::End,
            Command::Return { value } => Action::Return(self.function.result.encode(&value)?),
            Command::Fail { error } => Action::Return(failure::encode(error)),
            Command::Cancelled => Action::Cancelled,
        };
        Ok((action, label))
    }

    fn callee(&self, name: &str, arguments: &Value) -> Result<(Arc<Signature>, Bytes), String> {
        let Some(callee) = self.functions.get(name) else {
            return Err(format!("the service has no function `{name}`: restart it with that function"));
        };
        let encoded = callee.arguments.encode(arguments);
        let encoded =
            encoded.map_err(|why| format!("`{name}` takes `{}`: {why}", callee.arguments.schema))?;
        Ok((callee.clone(), encoded))
    }

    fn child(&self, run: &str) -> Result<Arc<Signature>, String> {
        self.children.get(run).cloned().ok_or_else(|| format!("this function has not spawned a run {run:?}"))
    }
}
