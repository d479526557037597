//! The statistics of responses, by request and outcome.

use anabranch_core::host::Responses;
use serde::{Deserialize, Serialize};
use std::fmt::Write as _;

/// The responses that a node has released to one request, with one outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResponseStats {
    /// The request's name.
    pub request: String,
    /// `reply`, `refusal` or `redirect`.
    pub outcome: String,
    /// Their number and latencies.
    pub responses: Responses,
}

/// Appends a counter and a histogram in the Prometheus text format. A histogram has many series, so it is omitted while
/// it is empty.
pub(super) fn prometheus(node: &str, all: &[ResponseStats], out: &mut String) {
    const COUNTER: &str = "anabranch_responses_total";
    const HISTOGRAM: &str = "anabranch_request_duration_seconds";
    let mut histogram = format!("# TYPE {HISTOGRAM} histogram\n");
    let _ = writeln!(out, "# TYPE {COUNTER} counter");
    for ResponseStats { request, outcome, responses } in all {
        let labels = format!("node=\"{node}\",request=\"{request}\",outcome=\"{outcome}\"");
        let _ = writeln!(out, "{COUNTER}{{{labels}}} {}", responses.count);
        if responses.timed() == 0 {
            continue;
        }
        let bounds = Responses::BOUNDS_US.iter().map(|&us| (us as f64 / 1e6).to_string());
        let mut count = 0;
        for (bound, in_bucket) in bounds.chain(["+Inf".to_string()]).zip(responses.buckets) {
            count += in_bucket;
            let _ = writeln!(histogram, "{HISTOGRAM}_bucket{{{labels},le=\"{bound}\"}} {count}");
        }
        let _ = writeln!(histogram, "{HISTOGRAM}_sum{{{labels}}} {}", responses.sum_us as f64 / 1e6);
        let _ = writeln!(histogram, "{HISTOGRAM}_count{{{labels}}} {count}");
    }
    out.push_str(&histogram);
}
