//! The HTTP API of workflows, for programs in any language, and a web page for operators.
//!
//! `docs/workflows-operations.md` lists the requests and what each status means.
//!
//! Without a token ([`serve_with`]), it serves only on loopback, where every client has full access. Pages of other sites are refused.

use crate::elsewhere;
use crate::error::TooLarge;
use crate::failure::{Failure, final_error};
use crate::replay::{ANY, answer_to, args_of, result_of};
use crate::service::{Listed, Refused, Workflows};
use crate::signature::Shape;
use crate::step::{BY_FORCE, Given, NoResult, Run, State, Text, is_free};
use anabranch::core::data::Schema;
use anabranch::json::{Json, parse, read};
use anabranch::kept;
use anabranch_http::{Access, Answer};
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, StatusCode};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::timeout;

/// Maximum size of a request body.
const BODY: usize = 16 << 20;
/// Maximum number of runs in a listing. Further runs are only counted.
const LISTED: usize = 1000;

/// A healthy node responds within this time.
const SOON: Duration = Duration::from_secs(5);

/// Serves requests for as long as the future is polled.
pub async fn serve(listener: TcpListener, workflows: Arc<Workflows>) {
    serve_with(listener, Access::default(), workflows).await
}

/// Like [`serve`], with a token or TLS.
pub async fn serve_with(listener: TcpListener, access: Access, workflows: Arc<Workflows>) {
    let respond = move |request| {
        let workflows = workflows.clone();
        async move { respond(&workflows, request).await }
    };
    anabranch_http::serve_with(listener, access, BODY, respond).await
}

/// An error response: its status and message.
type Wrong = (StatusCode, String);

fn wrong(why: impl Into<String>) -> Wrong {
    (StatusCode::BAD_REQUEST, why.into())
}

fn too_large(error: TooLarge) -> Wrong {
    (StatusCode::PAYLOAD_TOO_LARGE, error.to_string())
}

/// Awaits a response that should be immediate. After a timeout, the error names the nodes that do not respond.
async fn soon<T>(workflows: &Workflows, answer: impl Future<Output = T>) -> Result<T, Wrong> {
    match timeout(SOON, answer).await {
        Ok(answer) => Ok(answer),
        Err(_) => {
            let why = workflows.silent().await.join("; ");
            let text = format!(
                "no response so far: the request may still be carried out, and retrying is safe\n{why}"
            );
            Err((StatusCode::SERVICE_UNAVAILABLE, text.trim_end().into()))
        }
    }
}

async fn find(workflows: &Workflows, run: &str) -> Result<Run, Wrong> {
    soon(workflows, workflows.show(run))
        .await?
        .ok_or_else(|| (StatusCode::NOT_FOUND, format!("there is no run {run:?}")))
}

/// Responds with 202 if the run accepted the request. Otherwise `running` is the reason, unless the run has finished.
async fn taken(
    workflows: &Workflows,
    run: &str,
    took: impl Future<Output = bool>,
    running: &str,
) -> Result<Answered, Wrong> {
    if soon(workflows, took).await? {
        return Ok((StatusCode::ACCEPTED, Some(json!({}))));
    }
    let found = find(workflows, run).await?;
    let over = matches!(found.state, State::Done(_) | State::Cancelled);
    Err((StatusCode::CONFLICT, format!("{run:?} {}", if over { "is over" } else { running })))
}

/// The methods of a path, if it is part of the API.
fn methods(path: &str) -> Option<&'static str> {
    match Vec::from_iter(path.split('/').skip(1))[..] {
        ["" | "runs"] => Some("GET, HEAD"),
        ["call", _, _] => Some("POST, PUT"),
        ["runs", _] => Some("GET, HEAD, DELETE"),
        ["runs", _, "retry"] | ["runs", _, "signal", ..] => Some("POST"),
        _ => None,
    }
}

/// Makes sure that a function is known if any app has it.
async fn look_for(workflows: &Workflows, function: &str) -> Result<(), Wrong> {
    let unavailable =
        |why| (StatusCode::SERVICE_UNAVAILABLE, format!("no function `{function}` is known, and {why}"));
    workflows.look_for(function).await.map_err(unavailable)
}

async fn respond(workflows: &Workflows, request: Request<Bytes>) -> Answer {
    let is_other = |allowed: &&str| !allowed.split(", ").any(|method| method == request.method());
    if let Some(allowed) = methods(request.uri().path()).filter(is_other) {
        return anabranch_http::not_allowed(allowed, format!("this path takes {allowed}\n"));
    }
    let (status, kind, body) = match answer(workflows, request).await {
        Ok((status, Some(value))) => (status, "application/json", value.to_string() + "\n"),
        Ok((status, None)) => (status, "text/html; charset=utf-8", include_str!("page.html").to_string()),
        Err((status, why)) => (status, "text/plain; charset=utf-8", why + "\n"),
    };
    let mut response = anabranch_http::answer(status, body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// A status with a JSON body, or with `None` for the web page.
type Answered = (StatusCode, Option<Value>);

async fn answer(workflows: &Workflows, request: Request<Bytes>) -> Result<Answered, Wrong> {
    let (parts, body) = request.into_parts();
    let path: Result<Vec<String>, _> = parts
        .uri
        .path()
        .split('/')
        .skip(1)
        .map(|part| percent_decode_str(part).decode_utf8().map(|text| text.into_owned()))
        .collect();
    let path = path.map_err(|_| wrong("the path is not written in UTF-8"))?;
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    if let ["runs", run, ..] = &path[..] {
        workflows.fits_request(run.len()).map_err(too_large)?;
    }
    match (&parts.method, &path[..]) {
        (&Method::GET, [""]) => Ok((StatusCode::OK, None)),
        (&Method::POST | &Method::PUT, ["call", function, run]) => {
            look_for(workflows, function).await?;
            let shape = workflows.inside(&args_of(function)).ok_or_else(|| {
                wrong(format!(
                    "there is no function `{function}`, or this process does not know what it takes"
                ))
            })?;
            let args = shape
                .encode(&sent(&shape.schema, &body)?)
                .map_err(|why| wrong(format!("`{function}` takes `{}`: {why}", shape.schema)))?;
            if parts.method == Method::PUT {
                let begun = soon(workflows, workflows.start_raw(run, function, args)).await?;
                return begun
                    .map(|()| (StatusCode::ACCEPTED, Some(json!({}))))
                    .map_err(|Refused(why)| wrong(why));
            }
            let mut result = pin!(workflows.run_raw(run, function, args));
            let result = match timeout(SOON, &mut result).await {
                Ok(result) => result,
                Err(_) => {
                    // Checks that a node has the run. If so, the result may take days.
                    find(workflows, run).await?;
                    result.await
                }
            };
            match result {
                Ok(result) => {
                    if let Some(message) = final_error(&result) {
                        return Err((StatusCode::UNPROCESSABLE_ENTITY, message));
                    }
                    // A process that knows the argument type also knows the result type.
                    let shape = workflows.inside(&result_of(function));
                    match shape.map_or(Ok(Value::Null), |shape| shape.decode(&result)) {
                        Ok(result) => Ok((StatusCode::OK, Some(result))),
                        Err(why) => {
                            Err((StatusCode::INTERNAL_SERVER_ERROR, format!("the result of {run:?}: {why}")))
                        }
                    }
                }
                Err(NoResult::Refused(why)) => Err(wrong(why)),
                Err(why @ NoResult::Cancelled) => Err((StatusCode::CONFLICT, why.to_string())),
            }
        }
        (&Method::GET, ["runs"]) => {
            let Listed { runs, silent } = workflows.list().await;
            let wanted = match parts.uri.query().map(|query| query.strip_prefix("state=").unwrap_or(query)) {
                Some(state) if !STATES.contains(&state) => {
                    return Err(wrong(format!("{state:?} is no state: there are {}", STATES.join(", "))));
                }
                wanted => wanted,
            };
            let mut all = list(runs, wanted);
            all["silent"] = json!(silent);
            Ok((StatusCode::OK, Some(all)))
        }
        (&Method::GET, ["runs", run]) => {
            let found = find(workflows, run).await?;
            Ok((StatusCode::OK, Some(describe(workflows, run, &found))))
        }
        (&Method::POST, ["runs", run, "signal", name @ ..]) => {
            let signal = &name.join("/");
            if !is_free(signal) {
                return Err(wrong("a signal's name must not be empty or contain a `/`"));
            }
            let function = find(workflows, run).await?.function;
            look_for(workflows, &function).await?;
            let known = |signal: &str| workflows.inside(&answer_to(signal, &function));
            let shape = known(signal).or_else(|| known(ANY)).ok_or_else(|| {
                if workflows.inside(&args_of(&function)).is_none() {
                    let why = format!("this process has no function `{function}`: start it with that, and ask again");
                    return (StatusCode::SERVICE_UNAVAILABLE, why);
                }
                wrong(format!(
                    "nothing says that `{function}` waits for `{signal}`: if that is its name, register the function with `.with_signal(..)`"
                ))
            })?;
            let value = shape
                .encode(&sent(&shape.schema, &body)?)
                .map_err(|why| wrong(format!("`{signal}` takes `{}`: {why}", shape.schema)))?;
            let mut parameters = parts.uri.query().unwrap_or_default().split('&');
            if let Some(id) = parameters.find_map(|parameter| parameter.strip_prefix("repeat=")) {
                if id.is_empty() || known(ANY).is_none() {
                    return Err(wrong(
                        "`repeat` takes the identifier of this send, and needs an HTTP function",
                    ));
                }
                let value = shape.decode(&value).map_err(|error| wrong(error.to_string()))?;
                let sent = json!({ "id": percent_decode_str(id).decode_utf8_lossy(), "value": value });
                let value = kept::encode(&Json(sent.to_string()));
                // The name gets a number.
                workflows.fits_request(run.len() + signal.len() + 21 + value.len()).map_err(too_large)?;
                return taken(workflows, run, workflows.signal_repeatedly(run, signal, value), "is over")
                    .await;
            }
            workflows.fits_request(run.len() + signal.len() + value.len()).map_err(too_large)?;
            let took = workflows.signal_raw(run, signal, value);
            taken(workflows, run, took, &format!("has another answer to {signal:?}")).await
        }
        (&Method::POST, ["runs", run, "retry"]) => {
            taken(workflows, run, workflows.retry(run), "waits for a step, and does not fail").await
        }
        (&Method::DELETE, ["runs", run]) => {
            let running = "begins just now: try again";
            match parts.uri.query() {
                Some("force") => taken(workflows, run, workflows.end(run), running).await,
                None => {
                    let accepted = taken(workflows, run, workflows.cancel(run), running).await?;
                    Ok(match find(workflows, run).await.map(|found| found.state) {
                        Ok(State::Fails(why)) if why.ends_with(BY_FORCE) => {
                            (accepted.0, Some(json!({ "warning": why })))
                        }
                        _ => accepted,
                    })
                }
                Some(other) => Err(wrong(format!("`?force` is known here, and not `?{other}`"))),
            }
        }
        (_, ["runs", _, _, ..]) => {
            Err((StatusCode::NOT_FOUND, "there is no such request; write a `/` in a key as `%2F`".into()))
        }
        _ => Err((
            StatusCode::NOT_FOUND,
            "there is no such request; `POST /call/FUNCTION/RUN` begins a run".into(),
        )),
    }
}

/// Parses the body as JSON. Only `()` may be omitted, because a forgotten body must not be taken for a value.
fn sent(schema: &Schema, body: &[u8]) -> Result<Value, Wrong> {
    match body.is_empty() {
        true if *schema == Schema::Unit => return Ok(Value::Null),
        true => return Err(wrong("there is no body: write `null` if you mean that")),
        false => {}
    }
    parse(body).map_err(|error| wrong(format!("the body: {error}")))
}

/// Decodes a value if its type is known, and otherwise shows its length.
fn told(workflows: &Workflows, name: &str, bytes: &[u8]) -> Value {
    // The app of an HTTP function may not have listed it yet.
    let known = workflows.inside(name).unwrap_or(Shape::of::<Json>()).decode(bytes).ok();
    known.unwrap_or_else(|| json!(format!("{} bytes", bytes.len())))
}

const STATES: [&str; 5] = ["fails", "waits", "runs", "cancelled", "done"];

/// Returns a state's name, its details, and its rank in listings.
fn state(state: &State) -> (&'static str, Option<&str>, usize) {
    let (place, about) = match state {
        State::Fails(why) => (0, Some(&**why)),
        State::Waits(step) => (1, Some(&**step)),
        State::Runs => (2, None),
        State::Stops(how) => (2, Some(&**how)),
        State::Cancelled => (3, None),
        State::Done(_) => (4, None),
    };
    (STATES[place], about, place)
}

fn list(mut runs: Vec<(String, String, u64, State)>, wanted: Option<&str>) -> Value {
    // Runs that need attention come first, then the newest.
    runs.sort_by_key(|(_, _, born, does)| (state(does).2, std::cmp::Reverse(*born)));
    let mut counts = serde_json::Map::new();
    for (.., does) in &runs {
        let count = counts.entry(state(does).0).or_insert(json!(0));
        *count = json!(count.as_u64().unwrap_or(0) + 1);
    }
    let listed: Vec<Value> = runs
        .iter()
        .filter(|(.., does)| wanted.is_none_or(|wanted| wanted == state(does).0))
        .take(LISTED)
        .map(|(run, function, born, does)| {
            let (word, about, _) = state(does);
            json!({ "run": run, "function": function, "since": born, "state": word, "about": about })
        })
        .collect();
    json!({ "counts": counts, "runs": listed })
}

fn describe(workflows: &Workflows, run: &str, found: &Run) -> Value {
    let (word, about, _) = state(&found.state);
    // HTTP functions name their own steps.
    let elsewhere = workflows.inside(&answer_to(ANY, &found.function)).is_some();
    if !elsewhere && !found.steps.is_empty() {
        workflows.learn(run, found);
    }
    let step = |(at, name, given, ms): &(u64, Text, Given, u64)| {
        let told = match given {
            Given::Late if *name == "sleep" => Some((name.to_string(), String::new())),
            Given::Value(value) if elsewhere => elsewhere::said(name, value),
            _ => None,
        };
        let (name, gave) = told.unwrap_or_else(|| (name.to_string(), gave(given)));
        json!({ "number": at, "step": name, "gave": gave, "at": ms })
    };
    let steps: Vec<Value> = found.steps.iter().map(step).collect();
    let mut all = json!({
        "run": run, "function": &*found.function, "since": found.born, "state": word, "about": about, "steps": steps,
    });
    match &found.state {
        State::Done(result) => match Failure::decode(result) {
            Some(Failure { message, detail }) => {
                all["error"] = json!(message);
                detail.into_iter().for_each(|detail| all["detail"] = detail);
            }
            None => all["result"] = told(workflows, &result_of(&found.function), result),
        },
        // A run that was cancelled before it started has no arguments.
        State::Cancelled if found.function.is_empty() => return all,
        _ => {}
    }
    all["arguments"] = told(workflows, &args_of(&found.function), &found.args);
    all
}

fn gave(given: &Given) -> String {
    match given {
        Given::Nothing => String::new(),
        Given::Value(value) => match kept::schema_of(value).and_then(|schema| read(&schema, value).ok()) {
            Some(value) => value.to_string(),
            None => format!("{} bytes", value.len()),
        },
        Given::Died => "an older run has the row: back".into(),
        Given::Back(step) => format!("restarts from step {step}"),
        Given::Late => "time ran out".into(),
        Given::Cancelled => "cancelled".into(),
    }
}
