//! Functions elsewhere: whoever answers HTTP requests, in any language.
//!
//! Such a function keeps nothing. It is told its arguments and all its steps so far, each time, and says what comes next: what it has just
//! done outside, what it waits for, or its result. `docs/workflows-operations.md` has the messages.

use crate::ctx::{Cancelled, Ctx, Way};
use crate::replay::{Definition, Workflow};
use crate::step::is_free;
use anabranch::calls::CallId;
use anabranch::core::data::Schema;
use anabranch::json::{Json, parse, read, write};
use anabranch::{Data, kept};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::error::Error;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The longest answer of a function.
const ANSWER: usize = 16 << 20;

/// So many requests are open to one function. Most small servers let few connections wait, and then clients try again after seconds.
const AT_ONCE: usize = 64;
/// Others wait for their turn. As often they give way to other functions of the node.
const TURN: Duration = Duration::from_secs(5);
/// For so long they wait for an answer.
const PATIENCE: Duration = Duration::from_secs(60);

/// What a function says.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
enum Said {
    /// It is over, with this result.
    Done(Json),
    /// It has done something of this name outside, with this result.
    Did(String, Json),
    /// It sleeps for so many milliseconds.
    Sleep(u64),
    /// It waits for a signal, for so many milliseconds; 0: for ever.
    Signal(String, u64),
    /// It is over, since it was cancelled.
    Cancelled,
}

/// Where a function is.
struct Place {
    to: Uri,
    free: Semaphore,
}

impl<A: Data, R: Data> Workflow<A, R> {
    /// The function of this name is elsewhere, and answers HTTP requests at this URL.
    ///
    /// # Errors
    /// If the URL does not begin with `http://` and a host.
    pub fn at(self, url: &str) -> Result<Definition, String> {
        let to: Uri = url.parse().map_err(|error| format!("{url:?} is no URL: {error}"))?;
        if to.scheme_str() != Some("http") || to.authority().is_none() {
            return Err(format!("{url:?} is no URL of a function: those begin with `http://` and a host"));
        }
        let to = Arc::new(Place { to, free: Semaphore::new(AT_ONCE) });
        let function =
            move |ctx: Ctx, args: A| run::<R>(ctx, to.clone(), read(&A::schema(), &kept::encode(&args)));
        Ok(self.is(function).hears_anything())
    }
}

async fn run<R: Data>(mut ctx: Ctx, to: Arc<Place>, args: Result<Value, String>) -> R {
    let args = match args {
        Ok(args) => args,
        Err(why) => return ctx.fail(format!("its arguments: {why}")).await,
    };
    let mut steps: Vec<Value> = Vec::new();
    loop {
        let told = json!({ "key": ctx.key(), "arguments": args, "steps": steps });
        let step = ctx.unless_cancelled(async |ctx| next::<R>(ctx, &to, told).await).await;
        match step {
            Ok(ControlFlow::Continue(step)) => steps.push(step),
            Ok(ControlFlow::Break(Some(Json(result)))) => {
                let result = serde_json::from_str(&result).map_err(|error| error.to_string());
                let bytes = result.and_then(|result| write(&R::schema(), &result));
                return match bytes.and_then(|bytes| kept::decode(&bytes)) {
                    Ok(result) => result,
                    Err(why) => ctx.fail(format!("its result: {why}")).await,
                };
            }
            Ok(ControlFlow::Break(None)) => return ctx.give_up().await,
            Err(Cancelled) => steps.push(json!({ "cancelled": true })),
        }
    }
}

/// In which step a function is asked what comes next.
const ASK: &str = "ask";

/// What a function elsewhere said in a step, for people: the name of what it did, and its value. `None`: this is none of its steps.
pub fn said(step: &str, value: &[u8]) -> Option<(String, String)> {
    if let (true, Ok(Json(answer))) = (step.starts_with("signal "), kept::decode(value)) {
        return Some((step.into(), answer));
    }
    let said = kept::decode(value).ok().filter(|_| step == ASK)?;
    let next = |text: String| (ASK.to_string(), text);
    Some(match said {
        Said::Did(name, Json(value)) => (name, value),
        Said::Done(Json(result)) => next(format!("the result {result}")),
        Said::Sleep(ms) => next(format!("to sleep {:?}", Duration::from_millis(ms))),
        Said::Signal(name, _) => next(format!("to wait for {name}")),
        Said::Cancelled => next("to be over".into()),
    })
}

/// The function's next step, as it is told of it later; or its result, if it was not cancelled.
async fn next<R: Data>(ctx: &mut Ctx, to: &Arc<Place>, told: Value) -> ControlFlow<Option<Json>, Value> {
    let way = ctx.way(ASK);
    let said: Said = ctx.run(ASK, |id| ask(to.clone(), id, told, R::schema(), way)).await;
    ControlFlow::Continue(match said {
        Said::Done(result) => return ControlFlow::Break(Some(result)),
        Said::Cancelled => return ControlFlow::Break(None),
        Said::Did(name, Json(value)) => {
            json!({ "step": name, "value": serde_json::from_str::<Value>(&value).unwrap_or_default() })
        }
        Said::Sleep(ms) => {
            ctx.sleep(Duration::from_millis(ms)).await;
            json!({ "step": "sleep", "value": null })
        }
        Said::Signal(name, ms) => {
            let answer: Option<Json> = ctx.answer(&name, Duration::from_millis(ms)).await;
            let value = answer.and_then(|Json(text)| serde_json::from_str::<Value>(&text).ok());
            json!({ "step": format!("signal {name}"), "value": value })
        }
    })
}

async fn ask(
    place: Arc<Place>,
    id: CallId,
    mut told: Value,
    result: Schema,
    way: Way,
) -> Result<Said, String> {
    told["id"] = json!(id.to_string());
    let (to, mut turn) = (&place.to, pin!(place.free.acquire()));
    let _turn = loop {
        match timeout(TURN, &mut turn).await {
            Ok(turn) => break turn.expect("nobody closes it"),
            Err(_) => way.give().await,
        }
    };
    let answer = timeout(PATIENCE, post(to, told.to_string())).await;
    let answer = answer.map_err(|_| format!("{to}: no response within {PATIENCE:?}"))?;
    let answer = answer.map_err(|error| format!("{to}: {error}"))?;
    let answer = parse(&answer).map_err(|error| format!("{to} responds, and {error}"))?;
    understand(&answer, &result).map_err(|why| format!("{to} responds {answer}: {why}"))
}

/// What is wrong is found before it is kept, so that the function can be put right.
fn understand(answer: &Value, result: &Schema) -> Result<Said, String> {
    let name = |value: &Value| value.as_str().map(str::to_string).ok_or("a name is a string");
    let ms = |value: &Value| match value.as_f64() {
        Some(seconds) if seconds >= 0.0 => Ok((seconds * 1000.0).ceil() as u64),
        _ => Err("a time is a number of seconds"),
    };
    let members = answer.as_object().ok_or("an object is expected")?;
    let forms = [&["result"][..], &["step", "value"], &["sleep"], &["signal", "within"], &["cancelled"]];
    let form = forms.into_iter().find(|form| members.contains_key(form[0])).unwrap_or_default();
    if let Some(other) = members.keys().find(|name| !form.is_empty() && !form.contains(&name.as_str())) {
        return Err(format!("`{}` has no field `{other}` beside it", form[0]));
    }
    if let Some(value) = members.get("result") {
        write(result, value)?;
        return Ok(Said::Done(Json(value.to_string())));
    }
    if let Some(step) = members.get("step") {
        let value = members.get("value").unwrap_or(&Value::Null);
        return Ok(Said::Did(name(step)?, Json(value.to_string())));
    }
    if let Some(time) = members.get("sleep") {
        return Ok(Said::Sleep(ms(time)?));
    }
    if let Some(signal) = members.get("signal") {
        let signal = name(signal)?;
        if signal.is_empty() || !is_free(&signal) {
            return Err("a signal has a name without a `/`".into());
        }
        let within = members
            .get("within")
            .filter(|time| !time.is_null())
            .map_or(Ok(0), |time| ms(time).map(|ms| ms.max(1)))?;
        return Ok(Said::Signal(signal, within));
    }
    match members.get("cancelled") {
        Some(Value::Bool(true)) => Ok(Said::Cancelled),
        _ => Err("one of `result`, `step`, `sleep`, `signal` and `cancelled` is expected".into()),
    }
}

async fn post(to: &Uri, body: String) -> Result<Bytes, Box<dyn Error + Send + Sync>> {
    let authority = to.authority().ok_or("there is no host in the URL")?;
    let host = authority.host().trim_matches(['[', ']']);
    let socket = TcpStream::connect((host, authority.port_u16().unwrap_or(80))).await?;
    let (mut sender, connection) = http1::handshake::<_, Full<Bytes>>(TokioIo::new(socket)).await?;
    // It ends with the sender, and says there what went wrong.
    tokio::spawn(connection);
    let request = Request::post(to.path_and_query().map_or("/", |path| path.as_str()))
        .header(HOST, authority.as_str())
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(Bytes::from(body)))?;
    let response = sender.send_request(request).await?;
    let status = response.status();
    let body = Limited::new(response.into_body(), ANSWER).collect().await;
    let body = body.map_err(|error| format!("its response, of {ANSWER} bytes at most: {error}"))?.to_bytes();
    if status != StatusCode::OK {
        let said = String::from_utf8_lossy(&body[..body.len().min(500)]).trim().to_string();
        return Err(format!("status {status}: {said}").into());
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn answers(answer: Value, expected: Result<Said, &str>) {
        match (understand(&answer, &u64::schema()), expected) {
            (Err(why), Err(part)) => assert!(why.contains(part), "{why}"),
            (said, expected) => assert_eq!(said, expected.map_err(str::to_string)),
        }
    }

    #[test]
    fn answers_of_functions() {
        answers(json!({ "result": 3 }), Ok(Said::Done(Json("3".into()))));
        answers(json!({ "step": "pay", "value": [1] }), Ok(Said::Did("pay".into(), Json("[1]".into()))));
        answers(json!({ "step": "pay" }), Ok(Said::Did("pay".into(), Json("null".into()))));
        answers(json!({ "sleep": 1.5 }), Ok(Said::Sleep(1500)));
        answers(json!({ "signal": "paid" }), Ok(Said::Signal("paid".into(), 0)));
        answers(json!({ "signal": "paid", "within": 0 }), Ok(Said::Signal("paid".into(), 1)));
        answers(json!({ "cancelled": true }), Ok(Said::Cancelled));
    }

    #[test]
    fn mistakes_of_functions() {
        answers(json!({ "result": [3] }), Err("`u64` is expected"));
        answers(json!({ "sleep": -1 }), Err("number of seconds"));
        answers(json!({ "signal": "a/b" }), Err("without a `/`"));
        answers(json!({ "done": 1 }), Err("one of `result`"));
        answers(json!([]), Err("an object"));
    }
}
