//! `anabranch gateway`: serves a deployment's requests over HTTP. It is an ordinary client, and stores nothing.

mod nodes;
mod openapi;
mod outcome;

use crate::Protocols;
use crate::args::{Gateway, HttpAccess};
use crate::deployment::{installation, running, token_file};
use crate::exit::{Exit, Result, describe, usage};
use crate::operating::deploy::{Stop, runtime};
use anabranch::client::CallError;
use anabranch::core::data::Schema;
use anabranch::core::node::{Layout, Protocol, RequestInfo};
use anabranch::core::saved::BOM;
use anabranch::core::wire::{Reader, WireError};
use anabranch::deploy::parse_duration;
use anabranch::json::{BytesEncoding, Format};
use anabranch_http::HttpResponse;
use anyhow::{Context, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::body::Bytes;
use hyper::header::{ALLOW, CONTENT_ENCODING, HeaderValue};
use hyper::{Method, Request, StatusCode};
use nodes::Nodes;
use outcome::{NOT_SENT, UNKNOWN, error};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Notify;

/// At a shutdown, connections get this long after the timeout of their requests to write their responses.
const GRACE: Duration = Duration::from_secs(2);

const BASE64: BytesEncoding = BytesEncoding {
    name: "Base64 with padding, in which `Bytes` are written",
    encode: |bytes| BASE64_STANDARD.encode(bytes),
    decode: |text| BASE64_STANDARD.decode(text).ok(),
};

/// Runs the subcommand until SIGINT or SIGTERM.
pub fn run(args: &Gateway, protocols: &Protocols) -> Result {
    let (protocol, deployment) = running(&args.deployment, protocols)?;
    let settings = installation(&args.deployment)?.gateway;
    let timeout = parse_duration(&args.timeout).ok_or_else(|| {
        usage(format!("{:?} is not a duration\n  help: write it as 500ms or 5s", args.timeout))
    })?;
    let address = match (args.http, &settings) {
        (Some(address), _) => address,
        (None, Some(settings)) => deployment.server_address(&settings.listen).ok_or_else(|| {
            usage(format!("`listen` of `[gateway]`, {}, does not resolve", settings.listen))
        })?,
        (None, None) => {
            let help =
                "pass `--http 127.0.0.1:8080`, or set `listen` under `[gateway]` in the deployment file";
            return Err(usage(format!("the gateway has no address\n  help: {help}")));
        }
    };
    let (settings, timeout) = (settings.unwrap_or_default(), Duration::from_millis(timeout));
    let beside = |file: Option<PathBuf>| Some(args.deployment.with_file_name("").join(file?));
    let options = HttpAccess {
        token_file: args.access.token_file.clone().or(beside(settings.token_file)),
        tls_cert: args.access.tls_cert.clone().or(beside(settings.tls_cert)),
        tls_key: args.access.tls_key.clone().or(beside(settings.tls_key)),
        insecure: args.access.insecure || settings.insecure,
    };
    let generated =
        Some(token_file(&args.deployment, &deployment)).filter(|file| file.exists() && !settings.insecure);
    let access = options.for_server(address, generated.as_deref())?.with_errors(error);
    crate::operating::node::start_logs(args.log)?;
    anabranch::raise_file_limit();

    let runtime = runtime()?;
    let mut stop = Stop::new(runtime.handle())?;
    runtime.block_on(async {
        let failed = || format!("the gateway cannot listen at {address}");
        let listener = anabranch::listen_at(address).with_context(failed)?;
        let listener = listener
            .set_nonblocking(true)
            .and_then(|()| TcpListener::from_std(listener))
            .with_context(failed)?;
        println!(
            "serving {} at {}://{}/",
            protocol.name,
            access.scheme(),
            listener.local_addr().with_context(failed)?
        );
        let most_bytes = deployment.limits.frame_bytes;
        let server = Arc::new(Server {
            protocol,
            layout: deployment.layout(),
            requests: protocol.requests.clone(),
            description: openapi::describe(protocol).to_string().into(),
            most_bytes,
            timeout,
            nodes: Nodes::follow(protocol, args.deployment.clone(), deployment.tls.clone(), timeout),
        });
        let (respond, stopping) = (move |request| server.clone().respond(request), Notify::new());
        tokio::select! {
            () = anabranch_http::serve_until(listener, access, most_bytes, respond, stopping.notified()) => {}
            () = async {
                stop.received().await;
                stopping.notify_one();
                tokio::time::sleep(timeout + GRACE).await;
            } => {}
        }
        Ok(Exit::Ok)
    })
}

struct Server {
    protocol: &'static dyn Protocol,
    /// A rescale leaves its instances unchanged.
    layout: Arc<Layout>,
    requests: Vec<RequestInfo>,
    description: Bytes,
    most_bytes: usize,
    timeout: Duration,
    nodes: Nodes,
}

impl Server {
    fn format(&self) -> Format<'_> {
        let (layout, most_bytes) = (Some(&*self.layout), Some(self.most_bytes));
        Format { roles: self.protocol.roles, layout, bytes: Some(&BASE64), most_bytes }
    }

    async fn respond(self: Arc<Server>, request: Request<Bytes>) -> HttpResponse {
        let name = request.uri().path().trim_start_matches('/');
        match (request.method(), self.requests.iter().find(|info| info.name == name)) {
            // The request lives until its response, and so counts against the server's memory for its arguments too.
            (&Method::POST, Some(info)) => {
                match text(&request).map(|text| self.format().read_columns(&info.args, text)) {
                    Ok(Ok(arguments)) => self.call(info, arguments.into()).await,
                    Ok(Err(why)) => error(StatusCode::BAD_REQUEST, &why.to_string()),
                    Err(why) => error(StatusCode::UNSUPPORTED_MEDIA_TYPE, &why.to_string()),
                }
            }
            (_, Some(_)) => {
                let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "a request must be sent with POST");
                response.headers_mut().insert(ALLOW, HeaderValue::from_static("POST"));
                response
            }
            (&Method::GET, None) if name == "openapi.json" => {
                outcome::json(StatusCode::OK, self.description.clone())
            }
            (_, None) => {
                let names = Vec::from_iter(self.requests.iter().map(|info| format!("/{}", info.name)));
                let why =
                    format!("there is no such request; GET /openapi.json describes {}", names.join(", "));
                error(StatusCode::NOT_FOUND, &why)
            }
        }
    }

    async fn call(&self, info: &RequestInfo, arguments: anabranch::Bytes) -> HttpResponse {
        let client = match self.nodes.client(self.timeout).await {
            Ok(client) => client,
            Err(why) => return error(NOT_SENT, &describe(&why)),
        };
        let mut json = String::new();
        let written = match client.call_raw(info.tag, arguments.clone(), route(info, &arguments)).await {
            Ok(reply) => {
                let written = self.format().write_columns(&info.reply, &mut Reader::new(&reply), &mut json);
                written.map(|()| outcome::json(StatusCode::OK, json + "\n"))
            }
            Err(CallError::Refused(refusal)) => {
                let schema = info.error.as_ref().unwrap_or(&Schema::Unit);
                self.format()
                    .write(schema, &mut Reader::new(&refusal), &mut json)
                    .map(|()| outcome::refused(&json))
            }
            Err(CallError::NotSent(why)) => Ok(match client.permanent_error(info.tag, arguments).await {
                Some(why) => error(StatusCode::BAD_REQUEST, &why),
                None => error(NOT_SENT, &why),
            }),
            Err(CallError::Unknown(why)) => Ok(error(UNKNOWN, &why)),
        };
        written.unwrap_or_else(|why: WireError| error(UNKNOWN, &format!("the response is malformed: {why}")))
    }
}

/// The route of the argument that chooses the instance, if one does.
fn route(info: &RequestInfo, arguments: &[u8]) -> Option<u64> {
    let (by, mut input) = (info.by?, Reader::new(arguments));
    info.args[..by].iter().try_for_each(|(_, schema)| schema.skip(&mut input)).ok()?;
    Some(info.args[by].1.decode(&mut input).ok()?.route().into())
}

/// The body without a byte order mark, or why it is not UTF-8.
fn text(request: &Request<Bytes>) -> Result<&str> {
    let body = request.body();
    if let Some(encoding) = request.headers().get(CONTENT_ENCODING).filter(|encoding| *encoding != "identity")
    {
        bail!("the body has the encoding {encoding:?}: send it uncompressed");
    }
    match body[..] {
        [] => Ok("{}"),
        [0x1f, 0x8b, ..] => bail!("the body is compressed with gzip: send it uncompressed"),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..] => {
            bail!("the body is in UTF-16 or UTF-32: send UTF-8")
        }
        _ => match str::from_utf8(body) {
            Ok(text) => Ok(text.strip_prefix(BOM).unwrap_or(text)),
            Err(why) => bail!("byte {} of the body is not UTF-8: send UTF-8", why.valid_up_to()),
        },
    }
}
