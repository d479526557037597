//! S3 and compatible stores: an object for each name.
//!
//! Credentials, region and endpoint come from the environment or an AWS profile. There are no batches: objects are read and
//! written concurrently.
//!
//! `object_store` does not fit: its paths drop a leading or trailing `/`, and refuse `//` and control characters, all
//! of which are valid in keys.

mod credentials;
mod names;
mod profile;

use super::{Answer, Change, OWN, Storage, Warning, tls};
use crate::error::with_source;
use anabranch::Bytes;
use credentials::Account;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use std::io::{self, Error, ErrorKind};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::task::JoinSet;
use ureq::config::ConfigBuilder;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::typestate::AgentScope;
use ureq::{Agent, Proxy};

/// How long a request may stall. A large object may take longer as a whole.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a signature is valid.
const VALIDITY: Duration = Duration::from_secs(15 * 60);
/// Maximum number of concurrent requests for one batch.
const MAX_CONCURRENT: usize = 64;

/// A bucket.
#[derive(Clone)]
pub struct S3(Arc<Location>);

struct Location {
    bucket: Bucket,
    account: Account,
    /// Prepended to all object names.
    prefix: String,
    agent: Agent,
    /// Seconds by which the store's clock is ahead of ours.
    skew: AtomicI64,
    /// Whether `a//b` and `a/b` are different objects, once that is known.
    keeps_empty_segments: OnceLock<bool>,
}

#[derive(Clone, Copy)]
enum Method<'a> {
    Get,
    Put(&'a [u8]),
    Delete,
}

struct Reply {
    status: u16,
    body: Vec<u8>,
}

fn failed(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    let error = error.into();
    with_source(ErrorKind::Other, format!("S3: {error}"), error)
}

/// The content of the first XML element with this name.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    Some(rest.split_once(&format!("</{name}>"))?.0)
}

impl Reply {
    fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// The S3 error code, or an empty string.
    fn code(&self) -> &str {
        if self.is_success() {
            return "";
        }
        std::str::from_utf8(&self.body).ok().and_then(|xml| element(xml, "Code")).unwrap_or_default()
    }

    fn is_absent(&self) -> bool {
        self.status == 404 && self.code() != "NoSuchBucket"
    }

    fn refuses_name(&self) -> bool {
        let codes = ["InvalidObjectName", "InvalidResourceName", "InvalidURI", "KeyTooLong"];
        self.status == 400 && codes.iter().any(|code| self.code().contains(code))
    }

    fn into_body(self) -> io::Result<Vec<u8>> {
        if self.is_success() {
            return Ok(self.body);
        }
        // Other elements echo parts of the request, such as its security token.
        let xml = String::from_utf8_lossy(&self.body);
        let part = |name: &str| Some(format!(", {name}: {}", element(&xml, name)?));
        let parts = String::from_iter(["Code", "Message", "RequestId"].into_iter().filter_map(part));
        Err(failed(format!("status {}{parts}", self.status)))
    }
}

/// The authorities in the file `bundle`, or else the system's. A system without any gets the built-in ones.
fn authorities(bundle: Option<String>) -> io::Result<RootCerts> {
    let found = match bundle {
        Some(path) => tls::certificates(&path)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let found = Vec::from_iter(found.iter().map(|der| Certificate::from_der(der).to_owned()));
    Ok(if found.is_empty() { RootCerts::WebPki } else { RootCerts::new_with_certs(&found) })
}

fn agent(proxy: Option<Proxy>, authorities: RootCerts) -> ConfigBuilder<AgentScope> {
    let tls =
        TlsConfig::builder().unversioned_rustls_crypto_provider(tls::provider()).root_certs(authorities);
    Agent::config_builder()
        .tls_config(tls.build())
        .proxy(proxy)
        .timeout_resolve(Some(TIMEOUT))
        .timeout_connect(Some(TIMEOUT))
        .timeout_per_read(Some(TIMEOUT))
        .timeout_per_write(Some(TIMEOUT))
        .http_status_as_error(false)
        // A redirect would address another object or host.
        .max_redirects(0)
        .max_idle_connections(MAX_CONCURRENT)
        .max_idle_connections_per_host(MAX_CONCURRENT)
}

/// Whether a lifecycle rule deletes objects whose names begin with `prefix`.
fn expires(rule: &str, prefix: &str) -> bool {
    let scope = element(rule, "Prefix").unwrap_or_default();
    let expiration = element(rule, "Expiration").unwrap_or_default();
    element(rule, "Status") == Some("Enabled")
        && (expiration.contains("<Days>") || expiration.contains("<Date>"))
        && (prefix.starts_with(scope) || scope.starts_with(prefix))
        && !rule.contains("<Tag>")
}

impl S3 {
    /// Opens the location `BUCKET[/PREFIX]`, with settings from the environment.
    pub fn open(location: &str) -> io::Result<S3> {
        S3::with(location, |name| std::env::var(name).ok())
    }

    /// Like [`open`](Self::open), but reads variables such as `AWS_REGION` through `get` instead of from the
    /// environment.
    pub fn with(location: &str, get: impl Fn(&str) -> Option<String>) -> io::Result<S3> {
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        if name.is_empty() || names::is_relative(location) {
            let help = "write s3://BUCKET or s3://BUCKET/PREFIX, without segments `.` and `..`";
            return Err(Error::new(
                ErrorKind::InvalidInput,
                format!("invalid S3 location {location:?}\n  help: {help}"),
            ));
        }
        let authorities = authorities(get("AWS_CA_BUNDLE").filter(|path| !path.is_empty()))?;
        let account = Account::open(get, &authorities)?;
        let region = account.region.clone().unwrap_or_else(|| "us-east-1".into());
        // Stores other than Amazon's seldom have a host name for each bucket.
        let (endpoint, style) = match account.endpoint.clone() {
            Some(url) => (url, UrlStyle::Path),
            // Amazon's certificate covers one label before its own name.
            None if name.contains('.') => (format!("https://s3.{region}.amazonaws.com"), UrlStyle::Path),
            None => (format!("https://s3.{region}.amazonaws.com"), UrlStyle::VirtualHost),
        };
        let url = endpoint.parse().map_err(|e| {
            with_source(ErrorKind::InvalidInput, format!("AWS_ENDPOINT_URL {endpoint:?}: {e}"), e)
        })?;
        let bucket = Bucket::new(url, style, name.to_string(), region)
            .map_err(|e| with_source(ErrorKind::InvalidInput, format!("{name:?}: {e}"), e))?;
        let prefix =
            if prefix.is_empty() || prefix.ends_with('/') { prefix.into() } else { format!("{prefix}/") };
        Ok(S3(Arc::new(Location {
            bucket,
            account,
            prefix,
            agent: agent(Proxy::try_from_env(), authorities).build().into(),
            skew: AtomicI64::new(0),
            keeps_empty_segments: OnceLock::new(),
        })))
    }

    /// The bucket's lifecycle rules that delete committed data, or why they cannot be read.
    pub async fn warnings(&self) -> Vec<Warning> {
        let (bucket, own) = (self.0.bucket.name(), self.0.name(OWN));
        let rules = match self.clone().each(vec![()], |location, ()| location.lifecycle()).await {
            Ok(rules) => rules.concat(),
            Err(error) => {
                return vec![Warning::Unreadable(format!(
                    "cannot read the lifecycle rules of bucket {bucket}: allow s3:GetLifecycleConfiguration, or check that no \
                     rule expires {own}: {error}"
                ))];
            }
        };
        let warning = |rule: &str| {
            let id = element(rule, "ID").unwrap_or_default();
            Warning::Lossy(format!(
                "the lifecycle rule {id:?} of bucket {bucket} deletes committed data: exclude {own} from the rule"
            ))
        };
        rules.split("<Rule>").filter(|rule| expires(rule, &own)).map(warning).collect()
    }

    /// Runs `act` on the items concurrently, and returns the results in the order of the items.
    async fn each<A, R>(self, items: Vec<A>, act: fn(&Location, A) -> io::Result<R>) -> io::Result<Vec<R>>
    where
        A: Send + 'static,
        R: Send + 'static,
    {
        let mut results: Vec<Option<R>> = items.iter().map(|_| None).collect();
        let mut in_flight = JoinSet::new();
        let mut items = items.into_iter().enumerate();
        loop {
            while in_flight.len() < MAX_CONCURRENT
                && let Some((i, item)) = items.next()
            {
                let location = self.0.clone();
                in_flight.spawn_blocking(move || act(&location, item).map(|result| (i, result)));
            }
            let Some(done) = in_flight.join_next().await else { break };
            let (i, result) = done.map_err(failed)??;
            results[i] = Some(result);
        }
        Ok(results.into_iter().flatten().collect())
    }
}

impl Location {
    fn name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Sends a request to the URL that `sign` returns. If it is rejected and the store's clock differs, retries with
    /// that clock.
    fn request(
        &self,
        method: Method<'_>,
        sign: impl Fn(&Credentials, &Timestamp) -> String,
    ) -> io::Result<Reply> {
        let (credentials, mut corrected) = (self.account.credentials(), false);
        loop {
            let skew = self.skew.load(Ordering::Relaxed);
            let now = Timestamp::from_second(Timestamp::now().as_second() + skew).map_err(failed)?;
            let url = sign(&credentials, &now);
            let response = match method {
                Method::Get => self.agent.get(url.as_str()).call(),
                Method::Put(value) => self.agent.put(url.as_str()).send(value),
                Method::Delete => self.agent.delete(url.as_str()).call(),
            };
            let mut response = response.map_err(failed)?;
            let body = response.body_mut().with_config().limit(u64::MAX).read_to_vec().map_err(failed)?;
            let reply = Reply { status: response.status().as_u16(), body };
            if !matches!(reply.status, 400 | 403) {
                return Ok(reply);
            }
            let date = response.headers().get("date").and_then(|date| date.to_str().ok());
            let date = date.and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
            let measured = date.map_or(skew, |date| date.as_second() - Timestamp::now().as_second());
            // Allows two seconds, because the header has whole seconds and took time to arrive.
            if measured.abs_diff(skew) > 2 && !corrected {
                self.skew.store(measured, Ordering::Relaxed);
                corrected = true;
                continue;
            }
            if reply.code().contains("Token") || reply.code() == "InvalidAccessKeyId" {
                self.account.reject();
            }
            return Ok(reply);
        }
    }

    /// A request for the object with exactly this name.
    fn object(&self, method: Method<'_>, name: &str) -> io::Result<Reply> {
        let name = self.name(name);
        self.request(method, |credentials, now| {
            let credentials = Some(credentials);
            String::from(match method {
                Method::Get => self.bucket.get_object(credentials, &name).sign_with_time(VALIDITY, now),
                Method::Put(_) => self.bucket.put_object(credentials, &name).sign_with_time(VALIDITY, now),
                Method::Delete => self.bucket.delete_object(credentials, &name).sign_with_time(VALIDITY, now),
            })
        })
    }

    /// Whether a request for this name is certain not to reach an object with a different name.
    fn is_addressable(&self, name: &str) -> io::Result<bool> {
        if name.is_empty() || names::is_relative(name) {
            return Ok(false);
        }
        if !names::is_ambiguous(name) {
            return Ok(true);
        }
        if let Some(keeps) = self.keeps_empty_segments.get() {
            return Ok(*keeps);
        }
        // `anabranch/name` exists while nodes serve, so a store that drops the empty segment finds that object.
        let probe = self.object(Method::Get, &format!("{OWN}/name"))?;
        let keeps = probe.is_absent();
        if !(keeps || probe.refuses_name() || (300..400).contains(&probe.status)) {
            probe.into_body()?;
        }
        Ok(*self.keeps_empty_segments.get_or_init(|| keeps))
    }

    /// A request for the object that holds a name's value: the object of that name, or else its alias.
    fn stored(&self, method: Method<'_>, name: &str) -> io::Result<Reply> {
        if self.is_addressable(name)? {
            let reply = self.object(method, name)?;
            let inconclusive = match method {
                Method::Get => reply.is_absent(),
                Method::Put(_) => false,
                Method::Delete => reply.is_absent() || reply.is_success(),
            };
            if !(reply.refuses_name() || (inconclusive && names::is_long(&self.prefix, name))) {
                return Ok(reply);
            }
        }
        let alias = names::alias(name);
        if matches!(method, Method::Put(_)) && !name.starts_with(OWN) {
            tracing::warn!(
                "the store cannot keep the name {name:?}: writing its value to {}",
                self.name(&alias)
            );
        }
        self.object(method, &alias)
    }

    fn read(&self, name: String) -> io::Result<Option<Bytes>> {
        let mut reply = self.stored(Method::Get, &name)?;
        // The value may have been written without an alias. Look for it unless that could find another key's object, which it
        // cannot for a version, since only committed versions are read.
        let is_distinct = !names::has_empty_segment(&name) && !names::has_directory_marker(&name);
        if reply.is_absent()
            && (name.starts_with(OWN) || is_distinct)
            && names::is_ambiguous(&name)
            && !names::is_relative(&name)
        {
            let plain = self.object(Method::Get, &name)?;
            if !plain.refuses_name() {
                reply = plain;
            }
        }
        if reply.is_absent() { Ok(None) } else { reply.into_body().map(|body| Some(Bytes::from(body))) }
    }

    fn change(&self, (name, value): Change) -> io::Result<()> {
        let method = match &value {
            Some(value) => Method::Put(&value[..]),
            None => Method::Delete,
        };
        let reply = self.stored(method, &name)?;
        if value.is_none() && reply.is_absent() { Ok(()) } else { reply.into_body().map(drop) }
    }

    fn list(&self, (prefix, after, limit): (String, String, usize)) -> io::Result<Vec<String>> {
        let mut token: Option<String> = None;
        loop {
            let reply = self.request(Method::Get, |credentials, now| {
                let mut action = self.bucket.list_objects_v2(Some(credentials));
                action.with_prefix(self.name(&prefix));
                action.with_max_keys(limit);
                if after >= prefix {
                    action.with_start_after(self.name(&after));
                }
                if let Some(token) = token.clone() {
                    action.with_continuation_token(token);
                }
                String::from(action.sign_with_time(VALIDITY, now))
            })?;
            let body = reply.into_body()?;
            let listed = ListObjectsV2::parse_response(&String::from_utf8_lossy(&body)).map_err(failed)?;
            let mut found = Vec::new();
            for object in &listed.contents {
                // Skipping the name would hide a commit.
                let foreign = || failed(format!("a listing of {:?} contains {:?}", self.prefix, object.key));
                found.push(object.key.strip_prefix(&self.prefix).ok_or_else(foreign)?.to_string());
            }
            token = listed.next_continuation_token;
            // After many deletions, a page may be empty although more names follow.
            if !found.is_empty() || token.is_none() {
                return Ok(found);
            }
        }
    }

    /// The bucket's lifecycle configuration as XML, or an empty string.
    fn lifecycle(&self) -> io::Result<String> {
        let reply = self.request(Method::Get, |credentials, now| {
            let mut action = self.bucket.get_object(Some(credentials), "");
            action.query_mut().insert("lifecycle", "");
            String::from(action.sign_with_time(VALIDITY, now))
        })?;
        if reply.is_absent() {
            return Ok(String::new());
        }
        Ok(String::from_utf8_lossy(&reply.into_body()?).into_owned())
    }
}

impl Storage for S3 {
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>> {
        Box::pin(self.clone().each(names, Location::read))
    }
    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        let changed = self.clone().each(changes, Location::change);
        Box::pin(async { changed.await.map(drop) })
    }
    fn list(&self, prefix: String, after: String, limit: usize) -> Answer<'_, Vec<String>> {
        let listed = self.clone().each(vec![(prefix, after, limit)], Location::list);
        Box::pin(async { Ok(listed.await?.into_iter().flatten().collect()) })
    }
}
