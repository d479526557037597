//! `anabranch workflows serve`: runs workflows whose functions are HTTP endpoints, and serves the HTTP API.

use crate::args::Format;
use crate::deploy::{Stop, runtime};
use crate::deployment::running;
use crate::exit::{CommandError, Exit, Result, print_line};
use crate::http_flags::{self, file, file_flag};
use crate::node;
use anabranch::deploy::Deployment;
use anabranch::json::Json;
use anabranch::private;
use anabranch_http::Token;
use anabranch_workflows::{Apps, Definition, Endpoint, Workflow, Workflows, http, protocol};
use clap::{ArgMatches, Command};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::TcpListener;

/// The functions that the command line names, and the apps that list their own.
struct Endpoints {
    named: BTreeMap<&'static str, Arc<Endpoint>>,
    apps: Option<Arc<Apps>>,
}

/// Adds the flags that `WorkflowsVerb::Serve` does not have.
pub fn attach_flags(command: Command) -> Command {
    let deployment =
        "Be a worker and the HTTP API of this running deployment, instead of opening a data directory";
    let token = "File with the token to send to functions; the default is the value of ANABRANCH_FUNCTION_TOKEN, or on loopback one that this user's apps share";
    let authority =
        "Trust these PEM certificates for https:// functions, instead of the system's authorities";
    command
        .arg(file_flag("deployment", deployment).conflicts_with("dir"))
        .arg(file_flag("function-token-file", token))
        .arg(file_flag("function-ca", authority))
        .args(http_flags::front())
}

/// Serves until SIGINT or SIGTERM.
pub fn run(functions: &[String], dir: &Path, address: SocketAddr, flags: &ArgMatches) -> Result {
    node::start_logs(Format::default())?;
    let endpoints = endpoints(functions, flags)?;
    let access = http_flags::access(flags, address, Default::default())?;
    let deployment = file(flags, "deployment").map(deployment).transpose()?;
    let failure = |error: &dyn ToString| CommandError::failure(error.to_string());
    runtime()?.block_on(async {
        let mut stop = Stop::new(&tokio::runtime::Handle::current())?;
        let listener = TcpListener::bind(address).await.map_err(|error| {
            let help = "choose another address with --http";
            CommandError::failure(format!("cannot listen on {address}: {error}\n  help: {help}"))
        })?;
        let address = listener.local_addr().map_err(|error| failure(&error))?;
        let workflows = Arc::new(match &deployment {
            Some(deployment) => {
                let connected = Workflows::connect(deployment).await.map_err(|error| failure(&error))?;
                connected.with_signatures(definitions(&endpoints))
            }
            None => Workflows::open(dir, definitions(&endpoints)).await.map_err(|error| failure(&error))?,
        });
        let work = async {
            if deployment.is_some() {
                return workflows.work(definitions(&endpoints), stop.come()).await;
            }
            // The node in this process runs the functions itself.
            stop.come().await;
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
        worked.map(|()| Exit::Ok).map_err(|error| failure(&error))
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
    created.map_err(|error| format!("{}: {error}", path.display())).and_then(|()| Token::from_file(&path)).map_err(|why| {
        CommandError::failure(format!(
            "there is no token for the functions: {why}\n  help: give them and this command the same ANABRANCH_FUNCTION_TOKEN"
        ))
    })
}

/// Parses each `URL` or `FUNCTION=URL`. A URL may hold secrets, so messages never quote one.
fn endpoints(functions: &[String], flags: &ArgMatches) -> Result<Endpoints> {
    let token = http_flags::token(flags, "function-token-file", "ANABRANCH_FUNCTION_TOKEN")?;
    let (mut named, mut apps) = (BTreeMap::new(), Vec::new());
    for (number, text) in (1..).zip(functions) {
        // Without a name, the first `=` may be in the URL's query.
        let (name, url) = match text.split_once('=').filter(|(name, _)| !name.contains("://")) {
            Some((name, url)) => (Some(name), url),
            None if text.contains("://") => (None, text.as_str()),
            None => {
                let help =
                    "write an app as http://127.0.0.1:8000/, or one function as order=http://127.0.0.1:8000/";
                return Err(CommandError::usage(format!("function {number} lacks a URL\n  help: {help}")));
            }
        };
        let what = name.map_or(format!("app {number}"), |name| format!("the function `{name}`"));
        let wrong = |why: &str| CommandError::usage(format!("{what}: {why}"));
        let mut endpoint = Endpoint::new(url, file(flags, "function-ca")).map_err(|why| wrong(&why))?;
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
            return Err(wrong("two functions have this name"));
        }
    }
    Ok(Endpoints { named, apps: (!apps.is_empty()).then(|| Apps::new(apps)) })
}
