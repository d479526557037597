//! The HTTP API of workflows, for programs in any language, and a web page for operators.
//!
//! `docs/workflows-operations.md` lists the requests and the main statuses.
//!
//! Without a token ([`serve_with`]), it serves only on loopback, where every client has full access. Pages of other sites are refused.
//!
//! Path segments are percent-encoded. Values are JSON as at the gateway, except that `Bytes` are written as for
//! `anabranch call`. A map is an array of pairs, sorted by key, and `Some(())` is `{"Some": null}`.
//!
//! - `GET /runs` lists failing runs first, names `silent` nodes, and takes a filter such as `?state=waits`.
//! - A run that is `done` has a `result`, or a final `error` with any `detail` that its function attached.
//! - `DELETE` responds with a `warning` if a failing effect or compensation keeps the run from ending.
//! - A repeated signal with the same `ID` and value adds nothing. A compensating run accepts signals.
//! - Status 413 also means that a signal, with its name and the run's key, exceeds `frame_bytes` less 128.
//! - Status 500 means that the stored result has another type.
//! - Status 503 also means that the function is unknown, and an app does not list its functions.

use crate::error::TooLarge;
use crate::failure::{Failure, final_error};
use crate::remote::describe_step;
use crate::replay::{ANY_SIGNAL, args_of, result_of, signal_of};
use crate::service::{Listed, Refused, Workflows};
use crate::signature::Shape;
use crate::step::{BY_FORCE, Given, NoResult, Run, State, Text, is_valid_name};
use anabranch::core::data::Schema;
use anabranch::json::{Json, parse, read};
use anabranch::kept;
use anabranch_http::{Access, HttpResponse};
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
const MAX_BODY_BYTES: usize = 16 << 20;
/// Maximum number of runs in a listing. Further runs are only counted.
const MAX_LISTED: usize = 1000;

/// A healthy node responds within this time.
const PROMPT_RESPONSE: Duration = Duration::from_secs(5);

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
    anabranch_http::serve_with(listener, access, MAX_BODY_BYTES, respond).await
}

/// An error response: its status and message.
type HttpError = (StatusCode, String);

fn bad_request(why: impl Into<String>) -> HttpError {
    (StatusCode::BAD_REQUEST, why.into())
}

fn too_large(error: TooLarge) -> HttpError {
    (StatusCode::PAYLOAD_TOO_LARGE, error.to_string())
}

/// Awaits a response that should be immediate. After a timeout, the error names the nodes that do not respond.
async fn promptly<T>(workflows: &Workflows, response: impl Future<Output = T>) -> Result<T, HttpError> {
    match timeout(PROMPT_RESPONSE, response).await {
        Ok(response) => Ok(response),
        Err(_) => {
            let why = workflows.unresponsive().await.join("; ");
            let text = format!(
                "no response so far: the request may still be carried out, and retrying is safe\n{why}"
            );
            Err((StatusCode::SERVICE_UNAVAILABLE, text.trim_end().into()))
        }
    }
}

async fn find(workflows: &Workflows, run: &str) -> Result<Run, HttpError> {
    promptly(workflows, workflows.show(run))
        .await?
        .ok_or_else(|| (StatusCode::NOT_FOUND, format!("there is no run {run:?}")))
}

/// Responds with 202 if the run accepted the request. Otherwise `running` is the reason, unless the run has finished.
async fn accept_or_conflict(
    workflows: &Workflows,
    run: &str,
    is_accepted: impl Future<Output = bool>,
    running: &str,
) -> Result<Reply, HttpError> {
    if promptly(workflows, is_accepted).await? {
        return Ok((StatusCode::ACCEPTED, Some(json!({}))));
    }
    let found = find(workflows, run).await?;
    let is_finished = matches!(found.state, State::Done(_) | State::Cancelled);
    Err((StatusCode::CONFLICT, format!("{run:?} {}", if is_finished { "is over" } else { running })))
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
async fn discover(workflows: &Workflows, function: &str) -> Result<(), HttpError> {
    let unavailable =
        |why| (StatusCode::SERVICE_UNAVAILABLE, format!("no function `{function}` is known, and {why}"));
    workflows.discover(function).await.map_err(unavailable)
}

async fn respond(workflows: &Workflows, request: Request<Bytes>) -> HttpResponse {
    let is_other = |allowed: &&str| !allowed.split(", ").any(|method| method == request.method());
    if let Some(allowed) = methods(request.uri().path()).filter(is_other) {
        return anabranch_http::not_allowed(allowed, format!("this path takes {allowed}\n"));
    }
    let (status, kind, body) = match route(workflows, request).await {
        Ok((status, Some(value))) => (status, "application/json", value.to_string() + "\n"),
        Ok((status, None)) => (status, "text/html; charset=utf-8", include_str!("page.html").to_string()),
        Err((status, why)) => (status, "text/plain; charset=utf-8", why + "\n"),
    };
    let mut response = anabranch_http::build_response(status, body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// A status with a JSON body, or with `None` for the web page.
type Reply = (StatusCode, Option<Value>);

async fn route(workflows: &Workflows, request: Request<Bytes>) -> Result<Reply, HttpError> {
    let (parts, body) = request.into_parts();
    let path: Result<Vec<String>, _> = parts
        .uri
        .path()
        .split('/')
        .skip(1)
        .map(|part| percent_decode_str(part).decode_utf8().map(|text| text.into_owned()))
        .collect();
    let path = path.map_err(|_| bad_request("the path is not written in UTF-8"))?;
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    if let ["runs", run, ..] = &path[..] {
        workflows.fits_request(run.len()).map_err(too_large)?;
    }
    match (&parts.method, &path[..]) {
        (&Method::GET, [""]) => Ok((StatusCode::OK, None)),
        (&Method::POST | &Method::PUT, ["call", function, run]) => {
            discover(workflows, function).await?;
            let shape = workflows.shape_of(&args_of(function)).ok_or_else(|| {
                bad_request(format!(
                    "there is no function `{function}`, or this process does not know what it takes"
                ))
            })?;
            let args = shape
                .encode(&parse_body(&shape.schema, &body)?)
                .map_err(|why| bad_request(format!("`{function}` takes `{}`: {why}", shape.schema)))?;
            if parts.method == Method::PUT {
                let begun = promptly(workflows, workflows.start_raw(run, function, args)).await?;
                return begun
                    .map(|()| (StatusCode::ACCEPTED, Some(json!({}))))
                    .map_err(|Refused(why)| bad_request(why));
            }
            let mut result = pin!(workflows.run_raw(run, function, args));
            let result = match timeout(PROMPT_RESPONSE, &mut result).await {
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
                    let shape = workflows.shape_of(&result_of(function));
                    match shape.map_or(Ok(Value::Null), |shape| shape.decode(&result)) {
                        Ok(result) => Ok((StatusCode::OK, Some(result))),
                        Err(why) => {
                            Err((StatusCode::INTERNAL_SERVER_ERROR, format!("the result of {run:?}: {why}")))
                        }
                    }
                }
                Err(NoResult::Refused(why)) => Err(bad_request(why)),
                Err(why @ NoResult::Cancelled) => Err((StatusCode::CONFLICT, why.to_string())),
            }
        }
        (&Method::GET, ["runs"]) => {
            let Listed { runs, unresponsive } = workflows.list().await;
            let requested = match parts.uri.query().map(|query| query.strip_prefix("state=").unwrap_or(query))
            {
                Some(state) if !STATES.contains(&state) => {
                    return Err(bad_request(format!(
                        "{state:?} is no state: there are {}",
                        STATES.join(", ")
                    )));
                }
                requested => requested,
            };
            let mut all = list(runs, requested);
            all["silent"] = json!(unresponsive);
            Ok((StatusCode::OK, Some(all)))
        }
        (&Method::GET, ["runs", run]) => {
            let found = find(workflows, run).await?;
            Ok((StatusCode::OK, Some(describe(workflows, run, &found))))
        }
        (&Method::POST, ["runs", run, "signal", name @ ..]) => {
            let signal = &name.join("/");
            if !is_valid_name(signal) {
                return Err(bad_request("a signal's name must not be empty or contain a `/`"));
            }
            let function = find(workflows, run).await?.function;
            discover(workflows, &function).await?;
            let known = |signal: &str| workflows.shape_of(&signal_of(signal, &function));
            let shape = known(signal).or_else(|| known(ANY_SIGNAL)).ok_or_else(|| {
                if workflows.shape_of(&args_of(&function)).is_none() {
                    let why = format!("this process has no function `{function}`: start it with that, and ask again");
                    return (StatusCode::SERVICE_UNAVAILABLE, why);
                }
                bad_request(format!(
                    "nothing says that `{function}` waits for `{signal}`: if that is its name, register the function with `.with_signal(..)`"
                ))
            })?;
            let value = shape
                .encode(&parse_body(&shape.schema, &body)?)
                .map_err(|why| bad_request(format!("`{signal}` takes `{}`: {why}", shape.schema)))?;
            let mut parameters = parts.uri.query().unwrap_or_default().split('&');
            if let Some(id) = parameters.find_map(|parameter| parameter.strip_prefix("repeat=")) {
                if id.is_empty() || known(ANY_SIGNAL).is_none() {
                    return Err(bad_request(
                        "`repeat` takes the identifier of this send, and needs an HTTP function",
                    ));
                }
                let value = shape.decode(&value).map_err(|error| bad_request(error.to_string()))?;
                let numbered = json!({ "id": percent_decode_str(id).decode_utf8_lossy(), "value": value });
                let value = kept::encode(&Json(numbered.to_string()));
                // The name gets a number.
                workflows.fits_request(run.len() + signal.len() + 21 + value.len()).map_err(too_large)?;
                return accept_or_conflict(
                    workflows,
                    run,
                    workflows.signal_repeatedly(run, signal, value),
                    "is over",
                )
                .await;
            }
            workflows.fits_request(run.len() + signal.len() + value.len()).map_err(too_large)?;
            let is_accepted = workflows.signal_raw(run, signal, value);
            accept_or_conflict(workflows, run, is_accepted, &format!("has another answer to {signal:?}"))
                .await
        }
        (&Method::POST, ["runs", run, "retry"]) => {
            accept_or_conflict(workflows, run, workflows.retry(run), "waits for a step, and does not fail")
                .await
        }
        (&Method::DELETE, ["runs", run]) => {
            let running = "begins just now: try again";
            match parts.uri.query() {
                Some("force") => accept_or_conflict(workflows, run, workflows.end(run), running).await,
                None => {
                    let accepted = accept_or_conflict(workflows, run, workflows.cancel(run), running).await?;
                    Ok(match find(workflows, run).await.map(|found| found.state) {
                        Ok(State::Fails(why)) if why.ends_with(BY_FORCE) => {
                            (accepted.0, Some(json!({ "warning": why })))
                        }
                        _ => accepted,
                    })
                }
                Some(other) => Err(bad_request(format!("`?force` is known here, and not `?{other}`"))),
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
fn parse_body(schema: &Schema, body: &[u8]) -> Result<Value, HttpError> {
    match body.is_empty() {
        true if *schema == Schema::Unit => return Ok(Value::Null),
        true => return Err(bad_request("there is no body: write `null` if you mean that")),
        false => {}
    }
    parse(body).map_err(|error| bad_request(format!("the body: {error}")))
}

/// Decodes a value if its type is known, and otherwise shows its length.
fn display_value(workflows: &Workflows, name: &str, bytes: &[u8]) -> Value {
    // The app of an HTTP function may not have listed it yet.
    let known = workflows.shape_of(name).unwrap_or(Shape::of::<Json>()).decode(bytes).ok();
    known.unwrap_or_else(|| json!(format!("{} bytes", bytes.len())))
}

const STATES: [&str; 5] = ["fails", "waits", "runs", "cancelled", "done"];

/// Returns a state's name, its details, and its rank in listings.
fn state(state: &State) -> (&'static str, Option<&str>, usize) {
    let (rank, about) = match state {
        State::Fails(why) => (0, Some(&**why)),
        State::Waits(step) => (1, Some(&**step)),
        State::Runs => (2, None),
        State::Stops(how) => (2, Some(&**how)),
        State::Cancelled => (3, None),
        State::Done(_) => (4, None),
    };
    (STATES[rank], about, rank)
}

fn list(mut runs: Vec<(String, String, u64, State)>, requested: Option<&str>) -> Value {
    // Runs that need attention come first, then the newest.
    runs.sort_by_key(|(_, _, born, run_state)| (state(run_state).2, std::cmp::Reverse(*born)));
    let mut counts = serde_json::Map::new();
    for (.., run_state) in &runs {
        let count = counts.entry(state(run_state).0).or_insert(json!(0));
        *count = json!(count.as_u64().unwrap_or(0) + 1);
    }
    let listed: Vec<Value> = runs
        .iter()
        .filter(|(.., run_state)| requested.is_none_or(|requested| requested == state(run_state).0))
        .take(MAX_LISTED)
        .map(|(run, function, born, run_state)| {
            let (state_name, about, _) = state(run_state);
            json!({ "run": run, "function": function, "since": born, "state": state_name, "about": about })
        })
        .collect();
    json!({ "counts": counts, "runs": listed })
}

fn describe(workflows: &Workflows, run: &str, found: &Run) -> Value {
    let (state_name, about, _) = state(&found.state);
    // HTTP functions name their own steps.
    let is_remote = workflows.shape_of(&signal_of(ANY_SIGNAL, &found.function)).is_some();
    if !is_remote && !found.steps.is_empty() {
        workflows.learn_types(run, found);
    }
    let step = |(at, name, given, ms): &(u64, Text, Given, u64)| {
        let described = match given {
            Given::Late if *name == "sleep" => Some((name.to_string(), String::new())),
            Given::Value(value) if is_remote => describe_step(name, value),
            _ => None,
        };
        let (name, result) = described.unwrap_or_else(|| (name.to_string(), display_result(given)));
        json!({ "number": at, "step": name, "gave": result, "at": ms })
    };
    let steps: Vec<Value> = found.steps.iter().map(step).collect();
    let mut all = json!({
        "run": run, "function": &*found.function, "since": found.born, "state": state_name, "about": about, "steps": steps,
    });
    match &found.state {
        State::Done(result) => match Failure::decode(result) {
            Some(Failure { message, detail }) => {
                all["error"] = json!(message);
                detail.into_iter().for_each(|detail| all["detail"] = detail);
            }
            None => all["result"] = display_value(workflows, &result_of(&found.function), result),
        },
        // A run that was cancelled before it started has no arguments.
        State::Cancelled if found.function.is_empty() => return all,
        _ => {}
    }
    all["arguments"] = display_value(workflows, &args_of(&found.function), &found.args);
    all
}

fn display_result(given: &Given) -> String {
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
