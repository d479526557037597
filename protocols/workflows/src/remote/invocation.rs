//! One invocation of an HTTP function: its steps so far, the requests to it, and the checks of its responses.
//!
//! A run has one invocation of its own function, and one for each call inside a transaction.

use super::command::{Command, Policy, Position, Reply};
use super::error::{ExchangeError, InvocationError, ResponseError, violation};
use super::function::NoResponse;
use super::history::History;
use super::{ASK, RemoteFunction, Said, VERSION_2, millis, row, version1};
use crate::ctx::{Ctx, Yielder};
use crate::failure::Failure;
use crate::replay::{Scope, locked};
use crate::signature::{Signature, Signatures};
use crate::step::{Op, Place, is_valid_name};
use anabranch::Bytes;
use anabranch::calls::CallId;
use anabranch::json::{Json, parse};
use anabranch_http::{Endpoint, Received};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// The header with the number of records that the function has cached.
const CACHED: &str = "anabranch-cached";
/// The header with which a function asks for another timeout, in seconds.
const TIMEOUT: &str = "anabranch-timeout";
/// The header with which a function says that it has failed outside any external step.
const NO_EFFECT: &str = "anabranch-no-effect";
/// The status with which a function asks for the request again, adapted to its headers.
const RESEND: u16 = 409;
/// How often a request is adapted. Each may reach another process of the function.
const ADAPTATIONS: usize = 3;

pub(super) struct Invocation {
    pub function: Arc<Signature>,
    /// The child runs that this invocation has spawned, by key.
    pub children: BTreeMap<String, Arc<Signature>>,
    /// For each signal that is sent repeatedly, the number of values received.
    pub received: BTreeMap<String, u64>,
    /// The idempotency key of the step that its retry policy is repeating, and the number of its failed attempts.
    pub(crate) retried: Option<(CallId, u64)>,
    functions: Signatures,
    run: String,
    arguments: Value,
    history: History,
    /// The function has not yet executed the code that follows this many steps.
    replayed: usize,
    /// The remaining commands of the last response.
    commands: VecDeque<Value>,
}

/// The external step that a request lets the function perform, with its idempotency key.
pub(super) enum Permit {
    Nothing,
    /// For a function that may use version 1, which does not announce its steps.
    AnyStep(CallId),
    Step(String, CallId, Option<Policy>),
}

/// A command that has been checked, and translated for the engine.
pub(super) enum Action {
    Run(String, Option<Policy>),
    Row(Place, Op),
    Sleep(Duration),
    Signal {
        name: String,
        within: Duration,
        is_repeated: bool,
    },
    Call(Arc<Signature>, Bytes),
    Spawn(Arc<Signature>, Bytes),
    Join(String, Arc<Signature>),
    Cancel(String, Arc<Signature>),
    First {
        names: Vec<String>,
        is_repeated: bool,
    },
    Mark,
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
    revision: u64,
    function: &'a str,
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    perform: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    failed: Option<u64>,
    timeout: f64,
    replayed: usize,
    arguments: &'a Value,
}

/// Decodes a function's stored result for its caller: a value, or a final error.
pub(super) fn outcome(function: &Signature, result: &[u8]) -> Result<Value, Failure> {
    Failure::decode(result).map_or_else(|| function.result.decode(result).map_err(Failure::new), Err)
}

impl Invocation {
    pub fn new(ctx: &Ctx, function: Arc<Signature>, arguments: Value) -> Invocation {
        let state = ctx.state();
        let functions = locked(&state).functions.clone();
        Invocation {
            function,
            children: BTreeMap::new(),
            received: BTreeMap::new(),
            retried: None,
            functions,
            run: ctx.key(),
            history: History::new(&arguments),
            arguments,
            replayed: 0,
            commands: VecDeque::new(),
        }
    }

    pub fn record(&mut self, step: Value) {
        self.history.push_within_limit(step);
    }

    /// Records a step that did not end as the function assumed when it sent the commands after it.
    pub fn interrupt(&mut self, step: Value) {
        self.commands.clear();
        self.history.push(&step);
        (self.retried, self.replayed) = (None, self.history.len());
    }

    pub fn accept(&mut self, reply: Reply) {
        reply.performed.into_iter().for_each(|performed| self.history.push(&performed.record()));
        (self.retried, self.history.limit) = (None, reply.most_bytes);
        self.replayed = self.history.len() + reply.commands.len();
        self.commands = reply.commands.into();
    }

    /// The function's next command, with its label. Asks the function if none is left.
    pub async fn next(&mut self, ctx: &mut Ctx, position: Position) -> (Action, Value) {
        loop {
            // An invalid command is dropped with those after it. The function then sends it first, and `ask` reports it.
            if let Some(command) = self.commands.pop_front() {
                // The callee was known when the command was recorded. Dropping it now would change the run's steps.
                if let Some(name) = self.unknown_callee(&command).filter(|_| self.functions.can_grow()) {
                    return ctx
                        .fail(format!("no app has listed the function `{name}` since the service started"))
                        .await;
                }
                if let Ok(checked) = self.check(&command, position) {
                    return checked;
                }
            }
            // This request stands for the code between two steps of a Rust function, which does not wait for the disk.
            // Only its failure can be interrupted.
            let outer = ctx.enter(Scope::UNINTERRUPTED);
            let (this, yielder) = (&*self, ctx.yielder(ASK));
            let recorded: Said = ctx
                .read(ASK, move || this.ask(Permit::Nothing, position, !outer.defers_cancel, yielder))
                .await;
            ctx.enter(outer);
            self.accept(recorded.reply().unwrap_or_default());
        }
    }

    /// Asks the function. After an error the engine retries this, unless it had no effect and `may_cancel`.
    pub async fn ask(
        &self,
        permit: Permit,
        position: Position,
        may_cancel: bool,
        yielder: Yielder,
    ) -> Result<Said, InvocationError> {
        // Tools replay functions without a runtime, and must not send requests.
        if Handle::try_current().is_err() {
            return pending().await;
        }
        let remote = self.function.remote.as_ref().ok_or(InvocationError::NotRemote)?;
        let response = self.exchange(remote, &permit, &yielder).await;
        if let (Err(NoResponse { error, has_run: true }), Permit::Step(step, _, Some(policy))) =
            (&response, &permit)
        {
            tracing::warn!(run = ?self.run, "an attempt of `{step}` counts as failed: {error}");
            let retry = policy.pause(self.retried.map_or(0, |(_, failed)| failed));
            let performed = json!({ "step": step, "error": error.to_string(), "retry": retry });
            let reply = json!({ "version": 2, "performed": performed });
            return Ok(Said::Did(VERSION_2.to_string(), Json(reply.to_string())));
        }
        let response = response.map_err(|no_response| no_response.error);
        let status = response.as_ref().ok().map(Received::status);
        // In a block the next command may be `end`, which only functions that send this header can tell from a cancellation.
        let has_no_effect = response.as_ref().is_ok_and(|received| received.header(NO_EFFECT).is_some())
            || matches!(permit, Permit::Nothing) && position != Position::Block;
        let recorded = async { self.receive(&remote.endpoint, response?, &permit, position).await };
        recorded.await.map_err(|source| {
            if may_cancel && has_no_effect {
                yielder.fails_without_effect();
            }
            let (function, endpoint) = (self.function.name, remote.endpoint.to_string());
            let error = InvocationError::Failed { function, endpoint, source };
            tracing::warn!(run = ?self.run, status, "a request failed, and will be retried: {error}");
            error
        })
    }

    /// Sends a request, and again if the function needs another timeout or more of the history.
    async fn exchange(
        &self,
        remote: &RemoteFunction,
        permit: &Permit,
        yielder: &Yielder,
    ) -> Result<Received, NoResponse> {
        let mut adaptations = 0;
        loop {
            let received = remote.post(|timeout| self.request(permit, timeout), yielder).await?;
            let cached = received.header(CACHED).and_then(|count| count.parse().ok());
            let seconds = received.header(TIMEOUT).and_then(|seconds| seconds.parse().ok());
            seconds.into_iter().for_each(|seconds| remote.set_timeout(seconds));
            let is_resend = received.status() == RESEND && adaptations < ADAPTATIONS;
            // After a second miss, send everything.
            let is_changed =
                self.history.set_cached(cached.filter(|_| !is_resend || adaptations == 0).unwrap_or(0));
            if !is_resend || !is_changed && seconds.is_none() {
                return Ok(received);
            }
            remote.endpoint.reuse_connections(true);
            adaptations += 1;
        }
    }

    fn request(&self, permit: &Permit, timeout: f64) -> String {
        let (id, perform) = match permit {
            Permit::Nothing => (None, None),
            Permit::AnyStep(id) => (Some(id.to_string()), None),
            Permit::Step(name, id, _) => (Some(id.to_string()), Some(name.as_str())),
        };
        let request = Request {
            version: 2,
            revision: 2,
            function: self.function.name,
            key: &self.run,
            id,
            perform,
            failed: self.retried.map(|(_, attempts)| attempts),
            timeout,
            replayed: self.replayed.min(self.history.len() + usize::from(perform.is_some())),
            arguments: &self.arguments,
        };
        let mut json = serde_json::to_string(&request).expect("a request is plain data");
        json.pop();
        format!("{json},{}}}", self.history.fields())
    }

    async fn receive(
        &self,
        endpoint: &Endpoint,
        received: Received,
        permit: &Permit,
        position: Position,
    ) -> Result<Said, ExchangeError> {
        match received.status() {
            200 => {}
            413 => {
                let (status, bytes) = (endpoint.describe(&received), self.history.bytes);
                return Err(ExchangeError::Status(format!(
                    "{status}; the run's history of {bytes} bytes exceeds the host's request limit"
                )));
            }
            _ => return Err(ExchangeError::Status(endpoint.describe(&received))),
        }
        let response = match parse(received.body()) {
            Ok(response) => Ok(self.with_known_callees(response).await),
            Err(error) => Err(ResponseError::Syntax(error)),
        };
        let quote = |text: &str| endpoint.quote(&received, text);
        let body = || quote(&String::from_utf8_lossy(received.body()));
        let recorded = response.and_then(|response| self.validate(&response, permit, position));
        let recorded = recorded
            .map_err(|error| ExchangeError::Invalid { reason: quote(&error.to_string()), body: body() })?;
        // A server of version 1 may handle one connection at a time, and an idle one would block it.
        endpoint.reuse_connections(matches!(&recorded, Said::Did(name, _) if name == VERSION_2));
        Ok(recorded)
    }

    /// Cuts the commands off at the first call of a function that cannot be found, so that replay does not depend on
    /// which functions are known then. If nothing would remain, the call stays, and is reported as invalid.
    async fn with_known_callees(&self, mut response: Value) -> Value {
        let has_performed = !response["performed"].is_null();
        let Some(commands) = response.get_mut("commands").and_then(Value::as_array_mut) else {
            return response;
        };
        for at in 0..commands.len() {
            if let Some(name) = self.unknown_callee(&commands[at])
                && self.functions.find(name).await.is_none()
            {
                commands.truncate(at.max(usize::from(!has_performed)));
                break;
            }
        }
        response
    }

    fn unknown_callee<'c>(&self, command: &'c Value) -> Option<&'c str> {
        command["function"].as_str().filter(|name| self.functions.get(name).is_none())
    }

    /// Validates a response before it is recorded, so that a corrected function can continue the run.
    fn validate(&self, response: &Value, permit: &Permit, position: Position) -> Result<Said, ResponseError> {
        if response.get("version").is_none() {
            return match permit {
                Permit::AnyStep(_) => version1::validate(response, &self.function.result),
                _ if position.in_transaction() => Err(violation("a transaction needs protocol version 2")),
                _ => Err(violation("this run has protocol version 2, and cannot return to version 1")),
            };
        }
        let reply = Reply::deserialize(response).map_err(ResponseError::Fields)?;
        if reply.version != 2 {
            return Err(violation(
                "the service supports responses with `\"version\": 2` or without a version",
            ));
        }
        match (&reply.performed, permit) {
            (Some(_), Permit::Nothing) => {
                return Err(violation(
                    "the request had no `id`, so the function must not perform an external step",
                ));
            }
            (Some(performed), Permit::Step(name, ..)) if performed.step != *name => {
                return Err(violation(format!("the request permitted only the step `{name}`")));
            }
            (Some(performed), Permit::AnyStep(_)) if performed.retry.is_some() => {
                return Err(violation("only a step that `perform` names can be retried by a policy"));
            }
            (Some(_), _) => {}
            (None, _) => {
                let first = reply.commands.first().ok_or_else(|| violation("a command is expected"))?;
                if let ((Action::Run(next, _), _), Permit::Step(name, ..)) =
                    (self.check(first, position)?, permit)
                    && next == *name
                {
                    return Err(violation(format!("the function did not perform the step `{name}`")));
                }
            }
        }
        Ok(Said::Did(VERSION_2.to_string(), Json(response.to_string())))
    }

    fn check(&self, json: &Value, position: Position) -> Result<(Action, Value), ResponseError> {
        let command = Command::deserialize(json).map_err(ResponseError::Command)?;
        if let Some(why) = command.refusal(position) {
            return Err(violation(format!("the command {} is refused: {why}", json["do"])));
        }
        let label = command.label();
        let place = |table: &str, key: &Value| row::place(self.function.name, table, key);
        let time = |seconds: f64| Duration::from_millis(millis(seconds));
        let action = match command {
            Command::Run { step, retry } => Action::Run(step, retry),
            Command::Get { table, key } => Action::Row(place(&table, &key), Op::Get),
            Command::Put { table, key, value } => {
                Action::Row(place(&table, &key), Op::Put(row::encode(&value)))
            }
            Command::Add { table, key, amount } => Action::Row(place(&table, &key), Op::Add(amount)),
            Command::Replace { table, key, expected, value } => {
                Action::Row(place(&table, &key), Op::Replace(row::encode(&expected), row::encode(&value)))
            }
            Command::Sleep { seconds } => Action::Sleep(time(seconds)),
            Command::Signal { name, .. } if !is_valid_name(&name) => {
                return Err(violation("a signal's name must not be empty or contain a `/`"));
            }
            Command::Signal { name, within, repeat } => {
                let within = within.map_or(Duration::ZERO, |seconds| time(seconds.max(0.001)));
                Action::Signal { name, within, is_repeated: repeat == Some(true) }
            }
            Command::Call { function, arguments } => {
                let (callee, arguments) = self.callee(&function, &arguments)?;
                if position.in_transaction() && callee.remote.is_none() {
                    return Err(violation(format!(
                        "a transaction cannot call `{function}`, which is a Rust function"
                    )));
                }
                Action::Call(callee, arguments)
            }
            Command::Spawn { function, arguments } => {
                let (callee, arguments) = self.callee(&function, &arguments)?;
                Action::Spawn(callee, arguments)
            }
            Command::Join { run } => Action::Join(run.clone(), self.child(&run)?),
            Command::Cancel { run } => Action::Cancel(run.clone(), self.child(&run)?),
            Command::Mark { .. } => Action::Mark,
            Command::First { of, repeat } => {
                if of.is_empty()
                    || of.iter().any(|name| !is_valid_name(name) && !self.children.contains_key(name))
                {
                    return Err(violation("`first` needs at least one signal name or key of a spawned run"));
                }
                Action::First { names: of, is_repeated: repeat == Some(true) }
            }
            Command::Transaction => Action::Transaction,
            Command::Commit => Action::Commit,
            Command::Abort => Action::Abort,
            Command::Timeout { seconds } => Action::Timeout(time(seconds)),
            Command::Uninterrupted => Action::Uninterrupted,
            Command::End => Action::End,
            Command::Return { value } => Action::Return(self.function.result.encode(&value)?),
            Command::Fail { error, detail } => Action::Return(Failure { message: error, detail }.encode()),
            Command::Cancelled => Action::Cancelled,
        };
        Ok((action, label))
    }

    fn callee(&self, name: &str, arguments: &Value) -> Result<(Arc<Signature>, Bytes), ResponseError> {
        let Some(callee) = self.functions.get(name) else {
            let remedy =
                if self.functions.can_grow() { "no app lists it" } else { "restart it with that function" };
            return Err(violation(format!("the service has no function `{name}`: {remedy}")));
        };
        let encoded = callee.arguments.encode(arguments);
        let encoded = encoded.map_err(|source| ResponseError::Arguments {
            function: name.to_string(),
            expected: callee.arguments.schema.to_string(),
            source: source.into(),
        })?;
        Ok((callee, encoded))
    }

    fn child(&self, run: &str) -> Result<Arc<Signature>, ResponseError> {
        self.children
            .get(run)
            .cloned()
            .ok_or_else(|| violation(format!("this function has not spawned a run {run:?}")))
    }
}
