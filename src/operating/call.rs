//! `anabranch call`: sends one request to a running deployment and prints the response.

use crate::Protocols;
use crate::args::{Call, Format};
use crate::deployment::running;
use crate::exit::{Exit, OrUsage, Result, usage};
use crate::operating::deploy::runtime;
use anabranch::client::{CallError, Client, ConnectError};
use anabranch::core::count;
use anabranch::core::data::Schema;
use anabranch::core::node::{Protocol, RequestInfo};
use anabranch::core::value::Value;
use anabranch::deploy::parse_duration;
use anabranch::json::{object, to_json};
use serde_json::json;
use std::time::{Duration, Instant};

/// Runs the subcommand.
pub fn run(args: &Call, protocols: &Protocols) -> Result {
    let (protocol, mut deployment) = running(&args.deployment, protocols)?;
    match &mut deployment.traces {
        Some(traces) => traces.one_in = u64::from(args.trace),
        None if args.trace => return Err(crate::operating::trace::untraced(&args.deployment)),
        None => {}
    }
    let timeout = parse_duration(&args.timeout).ok_or_else(|| {
        usage(format!("{:?} is not a duration\n  help: write it as 500ms or 5s", args.timeout))
    })?;
    let requests = &protocol.requests;
    let info = requests.iter().find(|r| r.name == args.request).ok_or_else(|| {
        let all: Vec<String> = requests.iter().map(|info| signature(protocol, info)).collect();
        let message = format!(
            "`{}` has no request `{}`\n  help: available requests: {}",
            protocol.name,
            args.request,
            all.join(", ")
        );
        usage(message)
    })?;
    let values = arguments(protocol, info, &args.args)?;
    if args.at.is_some() && info.by.is_some() {
        let text = format!("`{}` is routed by its key, so `--at` cannot choose the instance", info.name);
        return Err(usage(text));
    }
    let own = Value::Addr(info.role, args.at.unwrap_or(0));
    for value in values.iter().chain([&own]) {
        deployment.layout().has_all(value, protocol.roles).or_usage()?;
    }
    let runtime = runtime()?;
    let outcome = runtime.block_on(async {
        let (started, limit) = (Instant::now(), Duration::from_millis(timeout));
        let mut client = match Client::connect_within(protocol, &deployment, limit).await {
            Err(error @ ConnectError::Unreachable { .. }) => {
                return anyhow::Ok(Err(CallError::NotSent(format!(
                    "too few nodes are up to serve any request; for example, {error}"
                ))));
            }
            client => client?,
        };
        if let Some(instance) = args.at {
            client = client.at(instance);
        }
        if args.trace {
            eprintln!("traced: anabranch trace {} {:016x}", args.deployment.display(), client.session());
        }
        Ok(client.with_timeout(limit.saturating_sub(started.elapsed())).call(info.name, &values).await)
    })?;
    Ok(report(protocol, info, outcome, args.format))
}

fn signature(protocol: &dyn Protocol, info: &RequestInfo) -> String {
    let column = |(name, schema): &(&str, Schema)| format!("{name}: {}", schema.named(protocol.roles));
    format!("{}({})", info.name, info.args.iter().map(column).collect::<Vec<_>>().join(", "))
}

fn arguments(protocol: &dyn Protocol, info: &RequestInfo, texts: &[String]) -> Result<Vec<Value>> {
    if texts.len() != info.args.len() {
        let takes = count(info.args.len(), "argument");
        let message = format!("{} takes {takes}, not {}", signature(protocol, info), texts.len());
        return Err(usage(message));
    }
    parse_values(protocol, "argument", &info.args, texts)
}

/// Parses a value for each of the first `columns`. An error names such a column as `what`.
pub(super) fn parse_values(
    protocol: &dyn Protocol,
    what: &str,
    columns: &[(&str, Schema)],
    texts: &[String],
) -> Result<Vec<Value>> {
    let parse = |((name, schema), text): (&(&str, Schema), &String)| {
        schema
            .parse(text, protocol.roles)
            .map_err(|e| usage(format!("{what} `{name}: {}`: {e}\n  {text}", schema.named(protocol.roles))))
    };
    columns.iter().zip(texts).map(parse).collect()
}

fn report(
    protocol: &dyn Protocol,
    info: &RequestInfo,
    outcome: std::result::Result<Value, CallError<Value>>,
    format: Format,
) -> Exit {
    let roles = protocol.roles;
    let (exit, value, text) = match outcome {
        Ok(reply) => {
            let Value::Tuple(items) = &reply else { unreachable!("replies are tuples") };
            let columns = info.reply.iter().zip(items.iter());
            let lines: Vec<String> =
                columns.map(|((name, schema), v)| format!("{name} = {}", schema.print(v, roles))).collect();
            let text = if lines.is_empty() { "done".to_string() } else { lines.join("\n") };
            (Exit::Ok, json!({ "outcome": "answer", "reply": object(&info.reply, &reply, roles) }), text)
        }
        Err(CallError::Refused(error)) => {
            let schema = info.error.clone().unwrap_or(Schema::Unit);
            let value = json!({ "outcome": "refused", "error": to_json(&schema, &error, roles) });
            (Exit::Violation, value, format!("refused: {}", schema.print(&error, roles)))
        }
        Err(CallError::NotSent(why)) => {
            (Exit::Failure, json!({ "outcome": "not sent", "why": why }), format!("not sent: {why}"))
        }
        Err(CallError::Unknown(why)) => {
            let text = format!("outcome unknown (the request may have been executed): {why}");
            (Exit::Failure, json!({ "outcome": "unknown", "why": why }), text)
        }
    };
    match format {
        Format::Json => println!("{value}"),
        Format::Text if exit == Exit::Ok => println!("{text}"),
        Format::Text => eprintln!("{text}"),
    }
    exit
}
