//! `anabranch workflows`: starts, inspects, cancels, retries and signals workflow runs.

#[cfg(feature = "protocols")]
pub mod serve;

use crate::Protocols;
use crate::args::{RunName, Workflows, WorkflowsCommand};
use crate::deployment::{nodes, running};
use crate::exit::{Exit, OrUsage, Result, usage};
use crate::operating::deploy::runtime;
use crate::table::columns;
use anabranch::client::{CallError, Client};
use anabranch::control::{Control, QueryError};
use anabranch::core::data::Schema;
use anabranch::core::node::Protocol;
use anabranch::core::value::Value;
use anabranch::core::wire::Reader;
use anabranch::deploy::Deployment;
use anabranch::json::{Json, parse};
use anabranch::kept;
use anyhow::{Context, anyhow, bail};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::path::Path;

/// The rows of a node, by table.
type Rows = BTreeMap<&'static str, Vec<Value>>;

/// A function that reads a table from a node.
type Read = fn(&mut Control, &str) -> std::result::Result<Vec<Value>, QueryError>;

/// The error for a valid request that the nodes refuse.
fn refused(message: String) -> anyhow::Error {
    Exit::Violation.error(message)
}

fn missing_function(function: &str) -> anyhow::Error {
    usage(format!(
        "this program has no function `{function}`\n  help: run this subcommand with the program that defines the function"
    ))
}

/// Runs the subcommand.
pub fn run(args: &Workflows, protocols: &Protocols) -> Result {
    let request_for = |name: &RunName, request: &str, more: &[Value]| -> Result<Value> {
        Service::new(&name.deployment, protocols)?.request(request, &name.run, more)
    };
    // Reports whether a request took effect. `running` is the reason why not, for a run that has not finished.
    let done = |name: &RunName, took: Value, what: &str, running: &str| -> Result {
        if took == Value::Bool(true) {
            println!("{} {what}", name.run);
            return Ok(Exit::Ok);
        }
        let found = Service::new(&name.deployment, protocols)?.find(&name.run)?;
        let over = matches!(&items(&found)[3], Value::Variant(_, word, _) if matches!(&**word, "Done" | "Cancelled"));
        Err(refused(format!("{:?} {}", name.run, if over { "is over" } else { running })))
    };
    match &args.command {
        WorkflowsCommand::List { deployment } => list(&Service::new(deployment, protocols)?),
        WorkflowsCommand::Check { deployment } => check(&Service::new(deployment, protocols)?),
        WorkflowsCommand::Start { name, function, arguments } => {
            let runs = Service::new(&name.deployment, protocols)?;
            let schema =
                runs.inside(&format!("arguments of {function}")).ok_or_else(|| missing_function(function))?;
            let arguments = runs.written(function, &schema, arguments)?;
            runs.request("launch", &name.run, &[Value::str(function), arguments])?;
            println!("{} has started", name.run);
            Ok(Exit::Ok)
        }
        WorkflowsCommand::Show { name } => show(&Service::new(&name.deployment, protocols)?, &name.run),
        WorkflowsCommand::Cancel { name, force } => {
            let what = if *force { "is being terminated without compensation" } else { "is being cancelled" };
            done(
                name,
                request_for(name, "cancel", &[Value::Bool(*force)])?,
                what,
                "begins just now: try again",
            )?;
            // The state of a run whose effect or compensation fails says so, and names the remedy.
            let (state, _) =
                state_text(&items(&Service::new(&name.deployment, protocols)?.find(&name.run)?)[3]);
            if !force && state.contains("cancel --force") {
                println!("warning: it {state}");
            }
            Ok(Exit::Ok)
        }
        WorkflowsCommand::Retry { name } => {
            let running = "waits for a step, and does not fail";
            done(name, request_for(name, "retry", &[])?, "is being retried", running)
        }
        WorkflowsCommand::Signal { name, signal, value } => {
            if signal.is_empty() || signal.contains('/') {
                return Err(usage("a signal's name must not be empty or contain a `/`"));
            }
            let runs = Service::new(&name.deployment, protocols)?;
            let found = runs.find(&name.run)?;
            let [function, args] = [0, 1].map(|i| &items(&found)[i]);
            let (function, elsewhere) = (text(function), json_of(args).is_some());
            let known = |signal: &str| runs.inside(&format!("answer to {signal} in {function}"));
            let schema = known(signal).or_else(|| known("any signal").filter(|_| !elsewhere));
            let response = match schema {
                Some(schema) => runs.written(signal, &schema, value)?,
                // Functions in other languages take any JSON.
                None if elsewhere => {
                    parse(value.as_bytes()).with_context(|| format!("{value:?}")).or_usage()?;
                    Value::Bytes(kept::encode(&Json(value.clone())))
                }
                None if runs.inside(&format!("arguments of {function}")).is_none() => {
                    return Err(missing_function(&function));
                }
                None => {
                    return Err(usage(format!(
                        "this program does not declare that `{function}` waits for `{signal}`\n  \
                         help: register the function with `.hears(..)`"
                    )));
                }
            };
            let took = runs.request("signal", &name.run, &[Value::str(signal), response])?;
            // The function may wait for the signal only later.
            let what = match awaited_signal(&items(&found)[3]) {
                Some(other) if other != *signal => format!(
                    "waits for `signal {other}`, and will receive this value when it waits for `{signal}`"
                ),
                _ => format!("has received the signal `{signal}`"),
            };
            done(name, took, &what, &format!("has another answer to {signal:?}"))
        }
        #[cfg(feature = "protocols")]
        WorkflowsCommand::Serve(args) => serve::run(args),
    }
}

/// A running deployment of workflows.
struct Service {
    protocol: &'static dyn Protocol,
    deployment: Deployment,
}

impl Service {
    fn new(file: &Path, protocols: &Protocols) -> Result<Service> {
        let (protocol, deployment) = running(file, protocols)?;
        if protocol.name != "workflows" {
            let message = format!("{} deploys `{}`, which has no runs", file.display(), protocol.name);
            return Err(usage(message));
        }
        Ok(Service { protocol, deployment })
    }

    /// Sends a request about a run. Returns the response's only column, or `Unit` if it has none.
    fn request(&self, request: &str, run: &str, more: &[Value]) -> Result<Value> {
        let response = runtime()?.block_on(async {
            let client = Client::connect(self.protocol, &self.deployment).await?;
            let args: Vec<Value> = [Value::str(run)].into_iter().chain(more.iter().cloned()).collect();
            client.call(request, &args).await.map_err(|error| match error {
                CallError::Refused(why) => refused(text(&why)),
                CallError::NotSent(why) | CallError::Unknown(why) => anyhow!("{run}: {why}"),
            })
        })?;
        Ok(items(&response).first().cloned().unwrap_or(Value::Unit))
    }

    /// Looks up a run. Returns a tuple of function, arguments, start time, state and steps.
    fn find(&self, run: &str) -> Result<Value> {
        match self.request("show", run, &[])? {
            Value::Option(Some(found)) => Ok(*found),
            _ => Err(refused(format!("there is no run {run:?}"))),
        }
    }

    /// Computes a function's next step with this program's code, or why it cannot continue. Has no external side
    /// effects.
    fn next(&self, arguments: [Value; 5]) -> Result<std::result::Result<Value, String>> {
        let calls = &self.protocol.calls;
        let call = calls.iter().find(|call| call.name == "advance");
        let (Some(call), Some(functions)) = (call, self.protocol.functions.as_deref()) else {
            return Err(usage(
                "this program has no workflow functions\n  help: run this subcommand with the program that defines them",
            ));
        };
        let mut input = Vec::new();
        for ((_, schema), argument) in call.args.iter().zip(&arguments) {
            let encoded = schema.encode(argument, &mut input);
            encoded.ok().context("the nodes run a different version than this program")?;
        }
        // A panic in one run must not stop the check of the other runs.
        let hook = take_hook();
        set_hook(Box::new(|_| {}));
        let next = catch_unwind(AssertUnwindSafe(|| functions.model(call.name, &input)));
        set_hook(hook);
        let next = next.unwrap_or_else(|panic| Some(Err(anabranch::calls::panic_message(&*panic))));
        let next = next.unwrap_or(Err("there is no such call".into()));
        Ok(next.and_then(|next| {
            call.reply[0].1.decode(&mut Reader::new(&next)).map_err(|error| error.to_string())
        }))
    }

    /// The schema of a value whose type only the program's functions know.
    fn inside(&self, name: &str) -> Option<Schema> {
        self.protocol.functions.as_deref()?.inside(name)
    }

    /// Parses a value that the user typed, and encodes it for a run. `of` names the function or signal in errors.
    fn written(&self, of: &str, schema: &Schema, text: &str) -> Result<Value> {
        let value = schema.parse(text, self.protocol.roles);
        let value = value.map_err(|error| usage(format!("`{of}` takes `{schema}`: {error}\n  {text}")))?;
        kept::encode_value(schema, &value).map(Value::Bytes).or_usage()
    }

    /// Formats an encoded value for the user.
    fn format_value(&self, name: &str, value: &Value) -> String {
        let Value::Bytes(bytes) = value else { return format!("{value:?}") };
        let known = self.inside(name).or_else(|| kept::schema_of(bytes)).and_then(|schema| {
            let value = kept::decode_value(&schema, bytes).ok()?;
            Some(schema.print(&value, self.protocol.roles))
        });
        json_of(value).or(known).unwrap_or_else(|| format!("{} bytes", bytes.len()))
    }

    /// Formats the result of a step. The types of signal values come from the program that defines the function.
    fn format_result(&self, function: &str, step: &str, given: &Value) -> String {
        match given {
            Value::Variant(_, word, of) if **word == *"Value" && of.len() == 1 => {
                let signal = step.strip_prefix("signal ").unwrap_or_default();
                self.format_value(&format!("answer to {signal} in {function}"), &of[0])
            }
            Value::Variant(_, word, _) if **word == *"Late" => {
                if step == "sleep" { "" } else { "time ran out" }.into()
            }
            Value::Variant(_, word, _) if **word == *"Nothing" && step == "commit" => String::new(),
            other => format!("{other:?}").to_lowercase(),
        }
    }

    /// Reads `tables` from all nodes. Also returns each node that did not respond, with the reason.
    fn rows(&self, tables: &[&'static str], read: Read) -> Result<(Vec<Rows>, Vec<String>)> {
        let query = |node| -> std::result::Result<Rows, QueryError> {
            let mut control = Control::connect(self.protocol, &self.deployment, node)?;
            tables.iter().map(|&table| Ok((table, read(&mut control, table)?))).collect()
        };
        let nodes = nodes(&self.deployment, None)?;
        let responses: Vec<_> = std::thread::scope(|scope| {
            let threads: Vec<_> = nodes.iter().map(|&node| scope.spawn(move || query(node))).collect();
            threads.into_iter().map(|thread| thread.join().expect("it does not panic")).collect()
        });
        let (mut all, mut unreachable) = (Vec::new(), Vec::new());
        for (&node, response) in nodes.iter().zip(responses) {
            match response {
                Ok(rows) => all.push(rows),
                Err(error) => unreachable.push(format!("{}: {error}", self.deployment.node_name(node))),
            }
        }
        Ok((all, unreachable))
    }
}

/// The JSON text of an argument or result of a function in another language.
fn json_of(value: &Value) -> Option<String> {
    let Value::Bytes(bytes) = value else { return None };
    kept::decode(bytes).ok().map(|Json(text)| text)
}

/// Reports the nodes that did not respond, whose runs are missing. Returns `otherwise` if there are none.
fn report_unreachable(unreachable: &[String], otherwise: Exit) -> Exit {
    for why in unreachable {
        eprintln!(
            "error: no response from {why}; its runs are not included\n  \
             help: if its program is running, check the log output for the cause"
        );
    }
    if unreachable.is_empty() { otherwise } else { Exit::Failure }
}

fn list(runs: &Service) -> Result {
    let (rows, unreachable) = runs.rows(
        &["running", "step", "last_error", "stopping", "done", "wants", "lock"],
        Control::rows_in_brief,
    )?;
    let lines = lines_of(&rows);
    match lines.is_empty() {
        true if unreachable.is_empty() => println!("no runs"),
        _ => print!("{}", columns(&lines)),
    }
    Ok(report_unreachable(&unreachable, Exit::Ok))
}

fn check(runs: &Service) -> Result {
    let (rows, unreachable) = runs.rows(&["running", "step", "turn", "log"], Control::rows)?;
    let mut wrong = Vec::new();
    let (mut good, mut elsewhere) = (0, 0);
    for rows in &rows {
        let all = |table: &str| rows.get(table).into_iter().flatten().map(items);
        let steps: BTreeMap<&Value, &[Value]> = all("step").map(|row| (&row[0], row)).collect();
        let turns: BTreeMap<&Value, &Value> = all("turn").map(|row| (&row[0], &row[1])).collect();
        let mut logs: BTreeMap<&Value, Vec<Value>> = BTreeMap::new();
        for row in all("log") {
            logs.entry(&row[0]).or_default().push(Value::tuple(row[1..4].iter().cloned()));
        }
        for run in all("running") {
            let [key, function, args, born] = run else { continue };
            let known = runs.inside(&format!("arguments of {}", text(function))).is_some();
            if !known && json_of(args).is_some() {
                elsewhere += 1;
                continue;
            }
            let step = steps.get(key);
            // Skip a run that has finished in the meantime.
            let Some(at) = step.map(|row| &row[1]).or(turns.get(key).copied()) else { continue };
            let log = Value::List(logs.remove(key).unwrap_or_default().into());
            let history = Value::Variant(0, "All".into(), [function.clone(), args.clone(), log].into());
            let next = runs.next([key.clone(), born.clone(), at.clone(), Value::Int(0), history])?;
            match next.and_then(|next| same_step(step.map(|row| (&row[1], &row[2])), &next)) {
                Ok(()) => good += 1,
                Err(why) => wrong.push(vec![text(key), text(function), why]),
            }
        }
    }
    print!("{}", columns(&wrong));
    println!("{good} of {} runs can continue with this program", good + wrong.len());
    if good == 0 && !wrong.is_empty() {
        println!(
            "  help: run this check with the program that defines the functions (the workers' program, if there are workers)"
        );
    }
    if elsewhere > 0 {
        println!("{elsewhere} other runs use functions in other languages, and were not checked");
    }
    Ok(report_unreachable(&unreachable, if wrong.is_empty() { Exit::Ok } else { Exit::Violation }))
}

/// Checks that a function's next step is the step that its run is waiting for, if there is one.
fn same_step(waits: Option<(&Value, &Value)>, next: &Value) -> std::result::Result<(), String> {
    let Some((at, was)) = waits else { return Ok(()) };
    let does = match next {
        Value::Variant(_, word, of) if **word == *"Step" => match of.first() {
            Some(name) if name == was || shown(name) == text(was) => return Ok(()),
            Some(name) if shown(name) == shown(was) => {
                "does that with another row or run, or another kind of step of that name".to_string()
            }
            name => format!("does `{}`", name.map(shown).unwrap_or_default()),
        },
        Value::Variant(_, word, of) if **word == *"Done" && **of == [Value::Option(None)] => {
            "is cancelled before that step".to_string()
        }
        Value::Variant(_, word, _) if **word == *"Done" => "returns before that step".to_string(),
        _ => "performs an external side effect".to_string(),
    };
    Err(format!("step {} is `{}`, and the function now {does}", text(at), shown(was)))
}

/// Describes the state of a run. Also returns its result if it has finished.
fn state_text(state: &Value) -> (String, Option<&Value>) {
    match state {
        Value::Variant(_, name, of) => match (&**name, &of[..]) {
            ("Waits", [step]) => (format!("waits for `{}`", text(step)), None),
            ("Fails", [why]) => (format!("is being retried: {}", text(why)), None),
            ("Stops", [how]) => (text(how), None),
            ("Done", [result]) => ("done".to_string(), Some(result)),
            (other, _) => (other.to_lowercase(), None),
        },
        other => (text(other), None),
    }
}

/// The signal that a run in this state waits for.
fn awaited_signal(state: &Value) -> Option<String> {
    let Value::Variant(_, name, fields) = state else { return None };
    let ("Waits", [step]) = (&**name, &fields[..]) else { return None };
    text(step).strip_prefix("signal ").map(String::from)
}

fn show(runs: &Service, run: &str) -> Result {
    let found = runs.find(run)?;
    let [function, args, born, state, steps] = items(&found) else {
        bail!("the nodes run a different version than this program");
    };
    let list = match steps {
        Value::List(steps) => &steps[..],
        _ => &[],
    };
    // Only the function knows the types of its steps' results. Replay the steps to learn them, followed by a step that
    // the function does not have, which stops it.
    let stop =
        Value::tuple([Value::Int(0), Value::str("\0"), Value::Variant(0, "Nothing".into(), [].into())]);
    let log = list.iter().map(|step| Value::tuple(items(step).iter().take(3).cloned())).chain([stop]);
    let all =
        Value::Variant(0, "All".into(), [function.clone(), args.clone(), Value::List(log.collect())].into());
    let _ = runs.next([Value::str(run), born.clone(), Value::Int(0), Value::Int(0), all]);
    let function = text(function);
    let (state_text, result) = state_text(state);
    println!("{run}  {function}  {state_text}");
    // A run that was cancelled before it started has neither a function nor arguments.
    if !function.is_empty() {
        println!("arguments: {}", runs.format_value(&format!("arguments of {function}"), args));
    }
    if let Some(result) = result {
        match final_error(result) {
            Some(message) => println!("error: {message}"),
            None => println!("result: {}", runs.format_value(&format!("result of {function}"), result)),
        }
    }
    let since = |ms: &Value| match (ms, born) {
        (Value::Int(ms), Value::Int(born)) => format!("{:.3} s", (ms - born) as f64 / 1000.0),
        _ => String::new(),
    };
    let lines: Vec<Vec<String>> = list
        .iter()
        .filter_map(|step| match items(step) {
            [at, name, given, ms] => {
                let name = text(name);
                let remote_step = remote_step(&name, given);
                let (name, result) = remote_step.unwrap_or_else(|| {
                    let result = runs.format_result(&function, &name, given);
                    (name, result)
                });
                Some(vec![text(at), since(ms), name, result])
            }
            _ => None,
        })
        .collect();
    if !lines.is_empty() {
        print!("{}", columns(&lines));
    }
    Ok(Exit::Ok)
}

/// The name and result of a step of a function in another language.
fn remote_step(step: &str, given: &Value) -> Option<(String, String)> {
    #[cfg(feature = "protocols")]
    if let Value::Variant(_, _, of) = given
        && let [Value::Bytes(bytes)] = &of[..]
    {
        return anabranch_workflows::describe_step(step, bytes);
    }
    let _ = (step, given);
    None
}

/// The message of the final error with which a function in another language ended.
fn final_error(result: &Value) -> Option<String> {
    #[cfg(feature = "protocols")]
    if let Value::Bytes(bytes) = result {
        return anabranch_workflows::final_error(bytes);
    }
    let _ = result;
    None
}

fn items(row: &Value) -> &[Value] {
    match row {
        Value::Tuple(items) => items,
        _ => &[],
    }
}

/// The stored name of a step, without the suffix that identifies its kind, row or run.
fn shown(name: &Value) -> String {
    let name = text(name);
    name.rsplit_once('\x1f').map_or(&*name, |(name, _)| name).into()
}

fn text(value: &Value) -> String {
    match value {
        Value::Str(text) => text.to_string(),
        other => format!("{other:?}"),
    }
}

/// A line for each run: key, function and state.
fn lines_of(nodes: &[Rows]) -> Vec<Vec<String>> {
    let all = |table: &'static str| nodes.iter().filter_map(move |rows| rows.get(table)).flatten().map(items);
    let steps: BTreeMap<String, String> = all("step").map(|row| (text(&row[0]), shown(&row[2]))).collect();
    let errors: BTreeMap<String, String> =
        all("last_error").map(|row| (text(&row[0]), text(&row[1]))).collect();
    let stopping: BTreeSet<String> = all("stopping").map(|row| text(&row[0])).collect();
    let holders: BTreeMap<&Value, &Value> = all("lock").map(|row| (&row[0], &row[1])).collect();
    let holder = |row: &[Value]| Some((text(&row[0]), text(items(holders.get(&row[1])?).get(1)?)));
    let behind: BTreeMap<String, String> = all("wants").filter_map(holder).collect();
    let waits = |key: &String| match (steps.get(key)?, behind.get(key).filter(|holder| *holder != key)) {
        (step, Some(holder)) => Some(format!("waits for `{step}`: {holder} holds the row")),
        (step, None) => Some(format!("waits for `{step}`")),
    };
    let state_text = |key: &String| match (waits(key), errors.get(key), stopping.contains(key)) {
        (Some(waits), _, true) => format!("is being cancelled, and {waits}"),
        (None, Some(why), true) => format!("is being cancelled, but {why}"),
        (None, None, true) => "is being cancelled".to_string(),
        (Some(waits), ..) => waits,
        (None, Some(why), _) => format!("is being retried: {why}"),
        (None, None, _) => "runs".to_string(),
    };
    let open = all("running").map(|row| {
        let key = text(&row[0]);
        let state_text = state_text(&key);
        vec![key, text(&row[1]), state_text]
    });
    let end = |result: &Value| if *result == Value::Option(None) { "cancelled" } else { "done" };
    let done = all("done").map(|row| vec![text(&row[0]), text(&row[1]), end(&row[4]).to_string()]);
    let mut lines: Vec<_> = open.chain(done).collect();
    lines.sort_by_key(|line| !errors.contains_key(&line[0]));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_shows_the_state_of_each_run() {
        let row = |words: &[&str]| Value::tuple(words.iter().map(|word| Value::str(word)));
        let rows = Rows::from([
            ("running", vec![row(&["a", "order", ""]), row(&["b", "order", ""]), row(&["c", "order", ""])]),
            ("step", vec![row(&["a", "3", "get stock"])]),
            ("wants", vec![row(&["a", "book"])]),
            ("lock", vec![Value::tuple([Value::str("book"), row(&["7", "b", "0"])])]),
            ("last_error", vec![row(&["b", "no answer"])]),
            (
                "done",
                vec![Value::tuple([
                    Value::str("d"),
                    Value::str("order"),
                    Value::str(""),
                    Value::Int(0),
                    Value::Option(None),
                ])],
            ),
        ]);
        let lines: Vec<String> = lines_of(&[rows]).into_iter().map(|line| line.join(" ")).collect();
        assert_eq!(
            lines,
            [
                "b order is being retried: no answer",
                "a order waits for `get stock`: b holds the row",
                "c order runs",
                "d order cancelled"
            ]
        );
    }
}
