//! Finds and renews AWS credentials. `reqsign` knows the sources, and this module gives it files, processes and HTTP.

use super::profile::SharedFiles;
use super::{TIMEOUT, agent};
use crate::error::with_source;
use hyper::body::Bytes;
use reqsign_aws_core::{Credential, DefaultCredentialProvider, SharedConfig};
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::time::Timestamp;
use reqsign_core::{
    CommandExecute, CommandOutput, Context, FileRead, HttpSend, ProvideCredential, StaticEnv,
};
use ring::{digest, hmac};
use rusty_s3::Credentials;
use std::collections::HashMap;
use std::io::{self, Error, ErrorKind};
use std::path::PathBuf;
use std::pin::pin;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};
use ureq::http::{Request, Response};
use ureq::tls::RootCerts;
use ureq::{Agent, Proxy};

const KEY: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
/// Each of these selects a role of the pod or container.
const ROLES: [&str; 3] = [
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
];
/// The other environment variables that are passed on.
const VARIABLES: [&str; 18] = [
    "AWS_CONFIG_FILE",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_DEFAULT_REGION",
    "AWS_EC2_METADATA_DISABLED",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AWS_ENDPOINT_URL_STS",
    "AWS_PROFILE",
    "AWS_REGION",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_SESSION_TOKEN",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_STS_REGIONAL_ENDPOINTS",
    "HOME",
];

/// Credentials are renewed this long before they expire.
const MARGIN: Duration = Duration::from_secs(300);
/// The least time between two renewals, so that a failing source does not delay every request.
const PAUSE: Duration = Duration::from_secs(10);

/// The credentials in use, and the settings that belong to them.
pub(super) struct Account {
    pub region: Option<String>,
    pub endpoint: Option<String>,
    source: Source,
    state: Mutex<State>,
}

struct Source {
    context: Context,
    provider: DefaultCredentialProvider,
}

struct State {
    credential: Credential,
    rejected: bool,
    renewed_at: Option<Instant>,
}

impl Account {
    /// Loads the first credentials. `get` reads the environment.
    pub fn open(get: impl Fn(&str) -> Option<String>, authorities: &RootCerts) -> io::Result<Account> {
        let names = [KEY, SECRET].into_iter().chain(ROLES).chain(VARIABLES);
        let envs: HashMap<String, String> = names
            .filter_map(|name| Some((name.to_string(), get(name).filter(|value| !value.is_empty())?)))
            .collect();
        let has_keys = envs.contains_key(KEY);
        if has_keys != envs.contains_key(SECRET) {
            let missing = if has_keys { SECRET } else { KEY };
            return Err(Error::new(
                ErrorKind::InvalidInput,
                format!("S3 needs {missing} in the environment"),
            ));
        }
        let mut provider = DefaultCredentialProvider::builder();
        // If the pod's role fails, the host's role must not silently take its place.
        if ROLES.iter().any(|name| envs.contains_key(*name)) {
            provider = provider.no_imds();
        }
        let files = (!has_keys).then(|| SharedFiles::read(&envs));
        if let Some((name, _)) =
            envs.get("AWS_PROFILE").zip(files.as_ref()).filter(|(name, files)| !files.has_profile(name))
        {
            let message = format!(
                "S3: AWS_PROFILE names `{name}`, but neither ~/.aws/config nor ~/.aws/credentials has that profile"
            );
            return Err(Error::new(ErrorKind::InvalidInput, message));
        }
        let endpoint =
            ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"].iter().find_map(|name| envs.get(*name).cloned());
        let limited = |proxy| agent(proxy, authorities.clone()).timeout_global(Some(TIMEOUT));
        let home_dir = envs.get("HOME").map(PathBuf::from);
        let mut context = Context::new()
            .with_env(StaticEnv { home_dir, envs })
            .with_command_execute(System)
            .with_crypto(System)
            .with_http_send(Http {
                remote: limited(Proxy::try_from_env()).build().into(),
                local: limited(None).timeout_connect(Some(Duration::from_secs(1))).build().into(),
            });
        // With keys in the environment no file is read, so that a profile for another store cannot redirect the requests.
        if !has_keys {
            context = context.with_file_read(System);
        }
        let profile = block_on(SharedConfig::new().load(&context)).map_err(|error| {
            with_source(ErrorKind::InvalidInput, format!("S3: the AWS profile: {error}"), error)
        })?;
        // Nor may a role take the place of a profile whose own source fails.
        let sources =
            ["aws_access_key_id", "aws_secret_access_key", "credential_process", "web_identity_token_file"];
        let indirect = ["source_profile", "sso_session", "sso_start_url"];
        if sources.iter().chain(&indirect).any(|key| profile.get(key).is_some()) {
            provider = provider.no_ecs().no_imds();
        }
        let source = Source { context, provider: provider.build() };
        let state = Mutex::new(State { credential: source.load()?, rejected: false, renewed_at: None });
        let of_service = || files?.s3_endpoint(profile.get("services")?);
        let endpoint = endpoint.or_else(of_service).or(profile.endpoint_url().map(String::from));
        Ok(Account { region: profile.region().map(String::from), endpoint, source, state })
    }

    /// The credentials for the next request. Blocks while they are renewed.
    pub fn credentials(&self) -> Credentials {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let expiring = state.credential.expires_in.is_some_and(|at| at < Timestamp::now() + MARGIN);
        if (expiring || state.rejected) && state.renewed_at.is_none_or(|at| at.elapsed() > PAUSE) {
            match self.source.load() {
                Ok(credential) => {
                    state.credential = credential;
                    state.rejected = false;
                }
                Err(error) => {
                    tracing::warn!("cannot renew the S3 credentials, so the old ones stay in use: {error}")
                }
            }
            state.renewed_at = Some(Instant::now());
        }
        let Credential { access_key_id, secret_access_key, session_token, .. } = state.credential.clone();
        match session_token {
            Some(token) => Credentials::new_with_token(access_key_id, secret_access_key, token),
            None => Credentials::new(access_key_id, secret_access_key),
        }
    }

    /// Marks the credentials for reloading. Credentials in a file have no expiry time, and other programs rotate them.
    pub(crate) fn reject(&self) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).rejected = true;
    }
}

impl Source {
    fn load(&self) -> io::Result<Credential> {
        let why = match block_on(self.provider.provide_credential(&self.context)) {
            Ok(Some(credential)) => return Ok(credential),
            Ok(None) => "no source has any".to_string(),
            Err(error) => error.to_string(),
        };
        let help = format!("set {KEY} and {SECRET}, or AWS_PROFILE, or give the instance or pod a role");
        Err(Error::new(ErrorKind::InvalidInput, format!("S3 needs credentials: {why}\n  help: {help}")))
    }
}

/// Runs a future whose I/O blocks, and which therefore needs no reactor.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(value) = future.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop())) {
            return value;
        }
        std::thread::yield_now();
    }
}

#[derive(Debug)]
struct Http {
    remote: Agent,
    /// For plain HTTP: metadata services must not be asked through a proxy, and are absent on most hosts.
    local: Agent,
}

// After a source fails, `reqsign` drops the error and tries the next one. So failures are logged here.
impl HttpSend for Http {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let host = request.uri().host().unwrap_or_default().to_string();
        let failed = |error: ureq::Error| {
            tracing::warn!("cannot ask {host} for S3 credentials: {error}");
            reqsign_core::Error::unexpected(error.to_string())
        };
        let agent = if request.uri().scheme_str() == Some("http") { &self.local } else { &self.remote };
        let (head, mut body) = agent.run(request.map(|body| body.to_vec())).map_err(failed)?.into_parts();
        if !head.status.is_success() {
            tracing::warn!("{host} refuses a request for S3 credentials: {}", head.status);
        }
        Ok(Response::from_parts(head, Bytes::from(body.read_to_vec().map_err(failed)?)))
    }
}

#[derive(Debug)]
struct System;

impl FileRead for System {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        Ok(std::fs::read(path)?)
    }
}

impl CommandExecute for System {
    async fn command_execute<'a>(
        &'a self,
        program: &'a str,
        args: &'a [&'a str],
    ) -> reqsign_core::Result<CommandOutput> {
        let output = Command::new(program)
            .args(args)
            .output()
            .inspect_err(|error| tracing::warn!("cannot run the credential_process {program}: {error}"))?;
        if !output.status.success() {
            tracing::warn!("the credential_process {program} failed: {}", output.status);
        }
        Ok(CommandOutput {
            status: output.status.code().unwrap_or(-1),
            stdout: output.stdout,
            stderr: output.stderr,
        })
    }
}

fn array<const N: usize>(hash: impl AsRef<[u8]>) -> reqsign_core::Result<[u8; N]> {
    <[u8; N]>::try_from(hash.as_ref())
        .map_err(|_| reqsign_core::Error::unexpected("a hash has the wrong length"))
}

// Assumed roles sign their requests, and SSO names its cache files by a hash.
impl CryptoProvider for System {
    fn sha1(&self, input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        array(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, input))
    }
    fn sha256(&self, input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        array(digest::digest(&digest::SHA256, input))
    }
    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key), input))
    }
    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input))
    }
}
