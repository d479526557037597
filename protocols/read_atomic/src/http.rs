//! Transactions over plain HTTP, for functions in any language.
//! `docs/read-atomic.md` lists the requests and the main statuses.
//!
//! - A key has no zero byte, and no path segment `.` or `..`.
//! - Status 409 follows if a key was just created, or if the transaction outlasted the parameter `retention` (5 s).
//! - `GET /ID` says `open` during a commit. It returns 502 while the storage accepts no writes, and knows no commits
//!   from before an export.
//! - A read-only transaction is `unrecorded` after its commit, and a second commit gets 410.
//! - During a storage outage, a commit gets 504 within 30 s, but is retried for an hour (`give_up`).
//! - No PostgreSQL timeout covers a commit that waits for a synchronous standby. A node cancels the statements that it
//!   abandons, and the commit then shows without the standby's confirmation. If the node dies first, the commit can
//!   appear much later.
//! - `GET /` returns 502 if the storage fails for all shims or for the collector, and 503 if no
//!   node responds.

use crate::State;
use crate::client::{Client, Error, Id, MAX_VALUE_BYTES, ParseIdError, Stats};
use crate::versions::{Counts, Versions};
use anabranch_http::{Access, HttpResponse, build_response as respond, not_allowed};
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, StatusCode};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

/// The timeout of `GET /`. It is short, because health checks time out after a few seconds.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves requests for as long as the future is polled. If the shims run in this process, pass their `versions` to
/// include cache hits in the statistics.
pub async fn serve(listener: TcpListener, client: Client, versions: Option<Arc<Versions>>) {
    serve_with(listener, Access::default(), client, versions).await
}

/// Like [`serve`], with a token or TLS.
pub async fn serve_with(
    listener: TcpListener,
    access: Access,
    client: Client,
    versions: Option<Arc<Versions>>,
) {
    let respond = move |request| {
        let (client, versions) = (client.clone(), versions.clone());
        async move { answer(&client, versions.as_deref(), request).await }
    };
    anabranch_http::serve_with(listener, access, MAX_VALUE_BYTES, respond).await
}

/// The response for a stored value. Clients choose its bytes, so browsers must not render it.
fn value_response(value: Bytes) -> HttpResponse {
    let mut response = respond(StatusCode::OK, value);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    response
}

fn error_response(error: &Error) -> HttpResponse {
    let status = match error {
        Error::Again => StatusCode::CONFLICT,
        Error::Ended => StatusCode::GONE,
        Error::Invalid(_) => StatusCode::BAD_REQUEST,
        Error::Storage(_) => StatusCode::BAD_GATEWAY,
        Error::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        Error::OutcomeUnknown(_) => StatusCode::GATEWAY_TIMEOUT,
    };
    respond(status, format!("{error}\n"))
}

async fn answer(client: &Client, versions: Option<&Versions>, request: Request<Bytes>) -> HttpResponse {
    let (parts, body) = request.into_parts();
    let (id, key) = match parse_path(parts.uri.path()) {
        Ok(_) if parts.uri.query().is_some() => {
            return respond(StatusCode::BAD_REQUEST, "a `?` in a key is written as %3F\n");
        }
        Ok(target) => target,
        Err(why) => return respond(StatusCode::BAD_REQUEST, format!("{why}\n")),
    };
    let done = match (&parts.method, id, key) {
        (&Method::POST, None, _) => {
            client.begin().await.map(|t| respond(StatusCode::CREATED, t.id().to_string()))
        }
        (&Method::GET, None, _) => health(client, versions).await,
        (&Method::GET, Some(id), Some(key)) => client.resume(id).get(&key).await.map(|value| match value {
            Some(value) => value_response(Bytes::from_owner(value)),
            None => respond(StatusCode::NOT_FOUND, "there is no such key\n"),
        }),
        (&Method::PUT, Some(id), Some(key)) => {
            let written = client.resume(id).put(&key, Vec::from(body)).await;
            written.map(|()| respond(StatusCode::NO_CONTENT, ""))
        }
        (&Method::POST, Some(id), None) => {
            client.resume(id).commit().await.map(|at| respond(StatusCode::OK, at.to_string()))
        }
        (&Method::DELETE, Some(id), None) => {
            client.resume(id).abort().await.map(|()| respond(StatusCode::NO_CONTENT, ""))
        }
        (&Method::GET, Some(id), None) => client.status(id).await.map(|state| {
            let word = match state {
                State::Open => "open",
                State::Committed(_) => "committed",
                State::Unrecorded => "unrecorded",
            };
            respond(StatusCode::OK, word)
        }),
        (&Method::DELETE, Some(_), Some(_)) => {
            Ok(not_allowed("GET, HEAD, PUT", "a key cannot be deleted; an empty value can be written\n"))
        }
        (_, id, key) => {
            let allowed = match (id, key) {
                (None, _) => "GET, HEAD, POST",
                (_, None) => "GET, HEAD, POST, DELETE",
                _ => "GET, HEAD, PUT",
            };
            Ok(not_allowed(allowed, format!("this path takes {allowed}; see docs/read-atomic.md\n")))
        }
    };
    done.unwrap_or_else(|error| match error {
        // A read has no effect, so its outcome is never unknown.
        Error::OutcomeUnknown(why) if parts.method == Method::GET => error_response(&Error::Unavailable(why)),
        error => error_response(&error),
    })
}

/// Handles `GET /`. The caller may be a health check, so this first tests quickly that transactions are accepted.
async fn health(client: &Client, versions: Option<&Versions>) -> Result<HttpResponse, Error> {
    let begun = tokio::time::timeout(HEALTH_TIMEOUT, client.begin()).await;
    let transaction = begun
        .map_err(|_| Error::Unavailable(format!("no node has responded within {HEALTH_TIMEOUT:?}")))??;
    // If the abort fails, the transaction times out.
    let _ = transaction.abort().await;
    if let Some(why) = versions.and_then(Versions::trouble) {
        return Err(Error::Storage(why));
    }
    let text = match client.stats().await {
        Ok(stats) => stats_text(&stats, versions),
        Err(error @ Error::Storage(_)) => return Err(error),
        Err(_) => "transactions are accepted; the collector, which counts them, does not respond\n".into(),
    };
    Ok(respond(StatusCode::OK, text))
}

fn stats_text(stats: &Stats, versions: Option<&Versions>) -> String {
    let Stats { commits, kept, superseded, lag } = stats;
    let mut text = format!(
        "commits {commits}\ntransactions_kept {kept}\nsuperseded {superseded}\nlag_ms {}\n",
        lag.as_millis()
    );
    if let Some(counts) = versions.map(Versions::counts) {
        let Counts { reads, hits, writes } = counts;
        text += &format!("reads {reads}\ncache_hits {hits}\nwriting {writes}\n");
    }
    text
}

/// Why a request's path is invalid.
#[derive(Debug, thiserror::Error)]
enum PathError {
    #[error(transparent)]
    Id(#[from] ParseIdError),
    #[error("{0:?} is no key: it is not written in UTF-8")]
    Key(String),
}

/// Parses a path of the form `/`, `/ID` or `/ID/KEY`.
fn parse_path(path: &str) -> Result<(Option<Id>, Option<String>), PathError> {
    let path = path.strip_prefix('/').unwrap_or(path);
    if path.is_empty() {
        return Ok((None, None));
    }
    let (id, key) = path.split_once('/').map_or((path, None), |(id, key)| (id, Some(key)));
    let key = key.map(|key| percent_decode(key).ok_or_else(|| PathError::Key(key.to_string())));
    Ok((Some(id.parse::<Id>()?), key.transpose()?))
}

/// Decodes percent-encoding, such as `%2F` for `/`. Returns `None` if the result is not UTF-8.
pub fn percent_decode(text: &str) -> Option<String> {
    let mut out = Vec::new();
    let mut rest = text.as_bytes();
    while let [byte, after @ ..] = rest {
        let escaped = after.get(..2).filter(|_| *byte == b'%');
        let code = escaped.and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok());
        out.push(code.unwrap_or(*byte));
        rest = if code.is_some() { &after[2..] } else { after };
    }
    String::from_utf8(out).ok()
}
