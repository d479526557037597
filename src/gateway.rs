//! `anabranch gateway`: serves a deployment's requests over HTTP. It is an ordinary client, and stores nothing.

mod openapi;

use crate::Protocols;
use crate::args::Gateway;
use crate::deploy::{Stop, runtime};
use crate::deployment::{installation, running};
use crate::exit::{CommandError, Exit, Result};
use crate::http_flags;
use anabranch::client::{CallError, Client};
use anabranch::core::data::Schema;
use anabranch::core::node::{Layout, Protocol, RequestInfo};
use anabranch::core::value::Value;
use anabranch::deploy::{Deployment, parse_duration};
use anabranch::json;
use anabranch_http::{Answer, answer};
use clap::ArgMatches;
use hyper::body::Bytes;
use hyper::header::{ALLOW, CONNECTION, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, StatusCode};
use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::sync::OnceCell;

/// At a shutdown: how long open requests may still complete.
const GRACE: Duration = Duration::from_millis(250);

/// Runs the subcommand until SIGINT or SIGTERM.
pub fn run(args: &Gateway, flags: &ArgMatches, protocols: &Protocols) -> Result {
    let (protocol, deployment) = running(&args.deployment, protocols)?;
    let settings = installation(&args.deployment)?.gateway;
    let timeout = parse_duration(&args.timeout).ok_or_else(|| {
        CommandError::usage(format!("{:?} is not a duration\n  help: write it as 500ms or 5s", args.timeout))
    })?;
    let address = match (args.http, &settings) {
        (Some(address), _) => address,
        (None, Some(settings)) => deployment.server_address(&settings.listen).ok_or_else(|| {
            CommandError::usage(format!("`listen` of `[gateway]`, {}, does not resolve", settings.listen))
        })?,
        (None, None) => {
            let help =
                "pass `--http 127.0.0.1:8080`, or set `listen` under `[gateway]` in the deployment file";
            return Err(CommandError::usage(format!("the gateway has no address\n  help: {help}")));
        }
    };
    let files = settings.map(|own| [own.token_file, own.tls_cert, own.tls_key]).unwrap_or_default();
    let access =
        http_flags::access_or(flags, files.map(|file| Some(args.deployment.with_file_name("").join(file?))))?;
    crate::node::start_logs(args.log)?;

    let server = Arc::new(Server {
        protocol,
        file: args.deployment.clone(),
        layout: deployment.layout(),
        requests: protocol.requests().into_iter().map(|info| (arguments_schema(&info), info)).collect(),
        description: openapi::describe(protocol).to_string().into(),
        timeout: Duration::from_millis(timeout),
        client: OnceCell::new(),
        open: AtomicUsize::new(0),
        is_stopping: AtomicBool::new(false),
    });
    let runtime = runtime()?;
    let mut stop = Stop::new(runtime.handle())?;
    runtime.block_on(async {
        let failed =
            |error| CommandError::failure(format!("the gateway cannot listen at {address}: {error}"));
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        println!(
            "serving {} at {}://{}/",
            protocol.name(),
            access.scheme(),
            listener.local_addr().map_err(failed)?
        );
        let serving = server.clone();
        let respond = move |request| serving.clone().respond(request);
        tokio::select! {
            () = anabranch_http::serve_with(listener, access, deployment.limits.frame_bytes, respond) => {}
            () = stop.come() => {}
        }
        server.shut_down().await;
        Ok(Exit::Ok)
    })
}

/// The arguments of a request, as one struct.
fn arguments_schema(info: &RequestInfo) -> Schema {
    Schema::Struct(
        info.name.into(),
        info.args.iter().map(|(name, schema)| (name.to_string(), schema.clone())).collect(),
    )
}

struct Server {
    protocol: &'static dyn Protocol,
    file: PathBuf,
    /// A rescale leaves its instances unchanged.
    layout: Arc<Layout>,
    requests: Vec<(Schema, RequestInfo)>,
    description: Bytes,
    timeout: Duration,
    /// Connected on first use, so that the gateway may start before the nodes.
    client: OnceCell<Client>,
    /// The number of requests that wait for the nodes.
    open: AtomicUsize,
    is_stopping: AtomicBool,
}

/// Counts a request as open, until its response is ready or its connection is closed.
struct Open<'a>(&'a AtomicUsize);

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Server {
    async fn respond(self: Arc<Server>, request: Request<Bytes>) -> Answer {
        let name = request.uri().path().trim_start_matches('/');
        let found = self.requests.iter().find(|(_, info)| info.name == name);
        let mut response = match (request.method(), found) {
            (&Method::POST, Some((schema, info))) => match self.arguments(schema, request.body()) {
                Ok(arguments) => self.call(info, &arguments).await,
                Err(why) => invalid(StatusCode::BAD_REQUEST, &why),
            },
            (_, Some(_)) => {
                let mut response =
                    invalid(StatusCode::METHOD_NOT_ALLOWED, "a request must be sent with POST");
                response.headers_mut().insert(ALLOW, HeaderValue::from_static("POST"));
                response
            }
            (&Method::GET, None) if name == "openapi.json" => {
                answer(StatusCode::OK, self.description.clone())
            }
            (_, None) => {
                let names = Vec::from_iter(self.requests.iter().map(|(_, info)| format!("/{}", info.name)));
                let why =
                    format!("there is no such request; GET /openapi.json describes {}", names.join(", "));
                invalid(StatusCode::NOT_FOUND, &why)
            }
        };
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if self.is_stopping.load(Ordering::Relaxed) {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    fn arguments(&self, schema: &Schema, body: &[u8]) -> std::result::Result<Arc<[Value]>, String> {
        let body = if body.is_empty() { json!({}) } else { json::parse(body)? };
        if !body.is_object() {
            return Err("the body must be a JSON object, with a member for each argument".into());
        }
        let arguments = json::from_json_with_roles(schema, &body, self.protocol.roles())?;
        self.layout.has_all(&arguments, self.protocol.roles())?;
        match arguments {
            Value::Tuple(items) => Ok(items.iter().cloned().collect()),
            other => Err(format!("{other:?} is not a list of arguments")),
        }
    }

    async fn call(&self, info: &RequestInfo, arguments: &[Value]) -> Answer {
        self.open.fetch_add(1, Ordering::Relaxed);
        let _open = Open(&self.open);
        let outcome = match self.client().await {
            Ok(_) if self.is_stopping.load(Ordering::Relaxed) => {
                Err(CallError::NotSent("the gateway is stopping".into()))
            }
            Ok(client) => client.call(info.name, arguments).await,
            Err(why) => Err(CallError::NotSent(why)),
        };
        let roles = self.protocol.roles();
        let (status, body) = match outcome {
            Ok(reply) => (StatusCode::OK, json::object(&info.reply, &reply, roles)),
            Err(CallError::Refused(error)) => {
                let error = json::to_json(info.error.as_ref().unwrap_or(&Schema::Unit), &error, roles);
                (StatusCode::UNPROCESSABLE_ENTITY, json!({ "outcome": "refused", "error": error }))
            }
            Err(CallError::NotSent(why)) => {
                (StatusCode::SERVICE_UNAVAILABLE, json!({ "outcome": "not sent", "why": why }))
            }
            Err(CallError::Unknown(why)) => {
                (StatusCode::GATEWAY_TIMEOUT, json!({ "outcome": "unknown", "why": why }))
            }
        };
        answer(status, format!("{body}\n"))
    }

    async fn client(&self) -> std::result::Result<&Client, String> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        let connect = async || {
            // The addresses of a local deployment are known only once it runs.
            let deployment =
                Deployment::load_running(&self.file, self.protocol).map_err(|errors| errors.to_string())?;
            let client = Client::connect_within(self.protocol, &deployment, self.timeout / 2).await;
            client.map(|client| client.with_timeout(self.timeout)).map_err(|error| error.to_string())
        };
        let connected = tokio::time::timeout(self.timeout, self.client.get_or_try_init(connect)).await;
        connected.unwrap_or_else(|_| Err("the nodes cannot be reached".into()))
    }

    /// Responds to the open requests, so that their clients learn whether they were sent.
    async fn shut_down(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        let settle = async || {
            let until = Instant::now() + GRACE;
            while self.open.load(Ordering::Relaxed) > 0 && Instant::now() < until {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        settle().await;
        if let Some(client) = self.client.get() {
            client.expire_calls().await;
            settle().await;
        }
        // The connections write their last responses.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn invalid(status: StatusCode, why: &str) -> Answer {
    answer(status, format!("{}\n", json!({ "outcome": "invalid", "why": why })))
}
