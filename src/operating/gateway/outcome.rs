//! The statuses and bodies of requests that got no reply.

use anabranch_http::{HttpResponse, build_response};
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use serde_json::json;

pub(super) const REFUSED: StatusCode = StatusCode::UNPROCESSABLE_ENTITY;
pub(super) const NOT_SENT: StatusCode = StatusCode::SERVICE_UNAVAILABLE;
/// Clients and proxies repeat a request after 408, 409, 429 and most statuses from 500, which would execute it twice.
pub(super) const UNKNOWN: StatusCode = StatusCode::FAILED_DEPENDENCY;

/// The member `outcome` that goes with a status.
pub(super) fn name(status: StatusCode) -> &'static str {
    match status {
        REFUSED => "refused",
        NOT_SENT => "not sent",
        UNKNOWN => "unknown",
        _ => "invalid",
    }
}

/// A response with a body that is JSON.
pub(super) fn json(status: StatusCode, body: impl Into<hyper::body::Bytes>) -> HttpResponse {
    let mut response = build_response(status, body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

pub(super) fn error(status: StatusCode, why: &str) -> HttpResponse {
    json(status, format!("{}\n", json!({ "outcome": name(status), "why": why })))
}

/// `error` is the protocol's error, as JSON.
pub(super) fn refused(error: &str) -> HttpResponse {
    json(
        REFUSED,
        format!(
            "{{\"outcome\":\"refused\",\"why\":\"the protocol refused the request\",\"error\":{error}}}\n"
        ),
    )
}
