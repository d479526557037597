//! Version 1 of the JSON protocol between the engine and a remote workflow function: the function may perform an
//! external step for each request, and each response is one step.

use super::command::Position;
use super::error::{ResponseError, violation};
use super::invocation::{Invocation, Permit};
use super::{ASK, Said, VERSION_2, millis};
use crate::ctx::{Ctx, interruptible};
use crate::signature::Shape;
use crate::step::is_valid_name;
use anabranch::Bytes;
use anabranch::json::Json;
use serde_json::{Value, json};
use std::ops::ControlFlow;
use std::time::Duration;

/// Returns the function's result, or `None` once the function has responded in version 2.
pub(super) async fn run(ctx: &mut Ctx, invocation: &mut Invocation) -> Option<Bytes> {
    let state = ctx.state();
    let last = loop {
        let step = interruptible(&state, next(ctx, invocation)).await;
        match step {
            Ok(ControlFlow::Continue(step)) => invocation.record(step),
            Ok(ControlFlow::Break(recorded)) => break recorded,
            // Version 1 has no time limits.
            Err(_) => invocation.interrupt(json!({ "cancelled": true })),
        }
    };
    if let Some(reply) = last.reply() {
        invocation.accept(reply);
        return None;
    }
    let Said::Done(Json(result)) = last else { return ctx.end_as_cancelled().await };
    let result = serde_json::from_str::<Value>(&result).map_err(ResponseError::Fields);
    let result =
        result.and_then(|result| invocation.function.result.encode(&result).map_err(ResponseError::Result));
    match result {
        Ok(result) => Some(result),
        Err(why) => ctx.fail(format!("its result: {why}")).await,
    }
}

/// Executes the function's next step, and returns its record for `steps`, or else the response that ends version 1.
async fn next(ctx: &mut Ctx, invocation: &Invocation) -> ControlFlow<Said, Value> {
    let yielder = ctx.yielder(ASK);
    let may_cancel = true;
    let recorded: Said =
        ctx.run(ASK, |id| invocation.ask(Permit::AnyStep(id), Position::Top, may_cancel, yielder)).await;
    ControlFlow::Continue(match recorded {
        Said::Did(name, Json(value)) if name != VERSION_2 => {
            json!({ "step": name, "value": serde_json::from_str::<Value>(&value).unwrap_or_default() })
        }
        Said::Sleep(ms) => {
            ctx.sleep(Duration::from_millis(ms)).await;
            json!({ "step": "sleep", "value": null })
        }
        Said::Signal(name, ms) => {
            let value = signal(ctx, &name, Duration::from_millis(ms)).await;
            json!({ "step": format!("signal {name}"), "value": value })
        }
        last => return ControlFlow::Break(last),
    })
}

/// A signal's value, or null after `within`. A time of zero is no limit.
async fn signal(ctx: &mut Ctx, name: &str, within: Duration) -> Value {
    let response: Option<Json> = ctx.signal_by_name(name, within).await;
    response.and_then(|Json(text)| serde_json::from_str::<Value>(&text).ok()).unwrap_or_default()
}

/// Validates a response before it is recorded, so that a corrected function can continue the run.
pub(super) fn validate(response: &Value, result: &Shape) -> Result<Said, ResponseError> {
    let name = |value: &Value| {
        value
            .as_str()
            .filter(|name| *name != VERSION_2)
            .map(str::to_string)
            .ok_or_else(|| violation("a name is a string"))
    };
    let ms =
        |value: &Value| value.as_f64().map(millis).ok_or_else(|| violation("a time is a number of seconds"));
    let fields = response.as_object().ok_or_else(|| violation("an object is expected"))?;
    let forms = [&["result"][..], &["step", "value"], &["sleep"], &["signal", "within"], &["cancelled"]];
    let form = forms.into_iter().find(|form| fields.contains_key(form[0])).unwrap_or_default();
    if let Some(other) = fields.keys().find(|name| !form.is_empty() && !form.contains(&name.as_str())) {
        return Err(violation(format!("`{}` has no field `{other}` beside it", form[0])));
    }
    if let Some(value) = fields.get("result") {
        result.encode(value)?;
        return Ok(Said::Done(Json(value.to_string())));
    }
    if let Some(step) = fields.get("step") {
        let value = fields.get("value").unwrap_or(&Value::Null);
        return Ok(Said::Did(name(step)?, Json(value.to_string())));
    }
    if let Some(time) = fields.get("sleep") {
        return Ok(Said::Sleep(ms(time)?));
    }
    if let Some(signal) = fields.get("signal") {
        let signal = name(signal)?;
        if !is_valid_name(&signal) {
            return Err(violation("a signal has a name without a `/`"));
        }
        let within = fields
            .get("within")
            .filter(|time| !time.is_null())
            .map_or(Ok(0), |time| ms(time).map(|ms| ms.max(1)))?;
        return Ok(Said::Signal(signal, within));
    }
    match fields.get("cancelled") {
        Some(Value::Bool(true)) => Ok(Said::Cancelled),
        _ => Err(violation("one of `result`, `step`, `sleep`, `signal` and `cancelled` is expected")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_validates(response: Value, expected: Result<Said, &str>) {
        match (validate(&response, &Shape::of::<u64>()).map_err(|error| error.to_string()), expected) {
            (Err(why), Err(part)) => assert!(why.contains(part), "{why}"),
            (recorded, expected) => assert_eq!(recorded, expected.map_err(str::to_string)),
        }
    }

    #[test]
    fn parses_valid_responses() {
        assert_validates(json!({ "result": 3 }), Ok(Said::Done(Json("3".into()))));
        assert_validates(
            json!({ "step": "pay", "value": [1] }),
            Ok(Said::Did("pay".into(), Json("[1]".into()))),
        );
        assert_validates(json!({ "step": "pay" }), Ok(Said::Did("pay".into(), Json("null".into()))));
        assert_validates(json!({ "sleep": 1.5 }), Ok(Said::Sleep(1500)));
        assert_validates(json!({ "signal": "paid" }), Ok(Said::Signal("paid".into(), 0)));
        assert_validates(json!({ "signal": "paid", "within": 0 }), Ok(Said::Signal("paid".into(), 1)));
        assert_validates(json!({ "cancelled": true }), Ok(Said::Cancelled));
    }

    #[test]
    fn a_negative_time_has_passed() {
        assert_validates(json!({ "sleep": -0.5 }), Ok(Said::Sleep(0)));
        assert_validates(json!({ "signal": "paid", "within": -0.5 }), Ok(Said::Signal("paid".into(), 1)));
    }

    #[test]
    fn rejects_invalid_responses() {
        assert_validates(json!({ "result": [3] }), Err("`u64` is expected"));
        assert_validates(json!({ "sleep": "long" }), Err("number of seconds"));
        assert_validates(json!({ "signal": "a/b" }), Err("without a `/`"));
        assert_validates(json!({ "done": 1 }), Err("one of `result`"));
        assert_validates(json!([]), Err("an object"));
    }
}
