//! `anabranch workflows serve`: runs workflows whose functions are HTTP endpoints, and serves the HTTP API.

use crate::args::{Format, Serve};
use crate::deployment::running;
use crate::exit::{Exit, OrUsage, Result, print_line, usage, with_help};
use crate::http_flags;
use crate::operating::deploy::{Stop, runtime};
use crate::operating::node;
use anabranch::deploy::Deployment;
use anabranch::json::Json;
use anabranch::private;
use anabranch_http::Token;
use anabranch_workflows::{Apps, Definition, Endpoint, Workflow, Workflows, http, protocol};
use anyhow::Context;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The functions that the command line names, and the apps that list their own.
struct Endpoints {
    named: BTreeMap<&'static str, Arc<Endpoint>>,
    apps: Option<Arc<Apps>>,
}

/// Serves until SIGINT or SIGTERM.
pub fn run(args: &Serve) -> Result {
    node::start_logs(Format::default())?;
    let endpoints = endpoints(args)?;
    let (address, dir) = (args.http, args.dir.as_path());
    let access = args.access.for_server(address, None)?;
    let deployment = args.deployment.as_deref().map(deployment).transpose()?;

    runtime()?.block_on(async {
        let mut stop = Stop::new(&tokio::runtime::Handle::current())?;
        let listener = http_flags::listen(address).await?;
        let address = listener.local_addr()?;
        let workflows = Arc::new(match &deployment {
            Some(deployment) => {
                let connected = Workflows::connect(deployment).await?;
                connected.with_signatures(definitions(&endpoints))
            }
            None => Workflows::open(dir, definitions(&endpoints)).await?,
        });
        let work = async {
            if deployment.is_some() {
                return workflows.work(definitions(&endpoints), stop.received()).await;
            }
            // The node in this process runs the functions itself.
            stop.received().await;
            Ok(())
        };
        if let Some(apps) = endpoints.apps.clone() {
            tokio::spawn(async move { apps.watch().await });
        }
        let scheme = access.scheme();
        print_line(&format!("serving the API and the status page at {scheme}://{address}/; Ctrl-C stops it"));
        let worked = tokio::select! {
            () = http::serve_with(listener, access, workflows.clone()) => Ok(()),
            worked = work => worked,
        };
        worked?;
        Ok(Exit::Ok)
    })
}

fn deployment(path: &Path) -> Result<Deployment> {
    // Given only this protocol, a file that deploys another one is refused.
    running(path, &[protocol([])]).map(|(_, deployment)| deployment)
}

fn definitions(endpoints: &Endpoints) -> Vec<Definition> {
    let named = endpoints.named.iter();
    let named =
        named.map(|(&name, endpoint)| Workflow::<Json, Json>::new(name).at_endpoint(endpoint.clone()));
    named.chain(endpoints.apps.as_ref().map(Apps::definition)).collect()
}

/// The token that this user's Python apps expect if they are given none. It is created if necessary.
fn local_token() -> Result<Token> {
    let state = std::env::var_os("XDG_STATE_HOME").filter(|state| !state.is_empty()).map(PathBuf::from);
    let directory = state
        .unwrap_or_else(|| std::env::home_dir().unwrap_or_default().join(".local/state"))
        .join("anabranch");
    let path = directory.join("function-token");
    let created = private::create_dir(&directory).and_then(|()| private::create_secret(&path));
    let token =
        created.with_context(|| path.display().to_string()).and_then(|()| Ok(Token::from_file(&path)?));
    let help = "give them and this command the same ANABRANCH_FUNCTION_TOKEN";
    token.context("there is no token for the functions").map_err(|error| with_help(error, help))
}

/// Parses each `URL` or `FUNCTION=URL`. A URL may hold secrets, so messages never quote one.
fn endpoints(args: &Serve) -> Result<Endpoints> {
    let token = http_flags::token(args.function_token_file.as_deref(), "ANABRANCH_FUNCTION_TOKEN")?;
    let (mut named, mut apps) = (BTreeMap::new(), Vec::new());
    for (number, text) in (1..).zip(&args.functions) {
        // Without a name, the first `=` may be in the URL's query.
        let (name, url) = match text.split_once('=').filter(|(name, _)| !name.contains("://")) {
            Some((name, url)) => (Some(name), url),
            None if text.contains("://") => (None, text.as_str()),
            None => {
                let help =
                    "write an app as http://127.0.0.1:8000/, or one function as order=http://127.0.0.1:8000/";
                return Err(usage(format!("function {number} lacks a URL\n  help: {help}")));
            }
        };
        let what = name.map_or(format!("app {number}"), |name| format!("the function `{name}`"));

        let mut endpoint =
            Endpoint::new(url, args.function_ca.as_deref()).with_context(|| what.clone()).or_usage()?;
        match &token {
            Some(token) => endpoint = endpoint.with_token(token.clone()),
            None if endpoint.is_loopback() => endpoint = endpoint.with_token(local_token()?),
            None => {}
        }
        if endpoint.exposes_credentials() {
            tracing::warn!("{what} at {endpoint} receives its credentials unencrypted: use https://");
        }
        let Some(name) = name else {
            apps.push(endpoint);
            continue;
        };
        // Functions live as long as the program.
        if named.insert(&*name.to_string().leak(), Arc::new(endpoint)).is_some() {
            return Err(usage(format!("{what}: two functions have this name")));
        }
    }
    Ok(Endpoints { named, apps: (!apps.is_empty()).then(|| Apps::new(apps)) })
}
