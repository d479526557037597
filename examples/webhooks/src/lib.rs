//! Webhooks: each published message is posted to its receiver until the receiver accepts it, despite crashes.
//!
//! `cargo run -p webhooks -- deploy examples/webhooks/deployment.toml` starts it,
//! `… call examples/webhooks/deployment.toml publish http://localhost:8000/hook hello` publishes a message.

pub mod http;

use anabranch::calls::{Function, equip};
use anabranch::core::id::Id;
use anabranch::core::node::Protocol;
use std::time::Duration;

anabranch::protocol! {
    /// A delivery is pending (`owed`) from the response to `publish` until its receiver accepts it, or responds with
    /// 410 Gone.
    protocol webhooks;

    role sender;
    param first_pause: Duration = 1s;
    param longest_pause: Duration = 30s;

    request publish(url: String, body: String) -> (delivery: Id) at sender by url;
    request pending() -> (deliveries: u64) at sender;
    /// Sends the HTTP request, and returns the response's status code.
    call post(delivery: Id => url: String, body: String) -> (status: u16) at sender;

    at sender {
        durable table owed(delivery: Id => url: String, body: String);
        table in_flight(delivery: Id);              // a crash loses both the rows and the calls
        // Retries back off. After a crash, the backoff restarts for all pending deliveries.
        timer retry_timer(delivery: Id) every first_pause..longest_pause while owed(delivery, _, _);

        // --- Accepting a delivery ---
        event accepted(delivery: Id, req: Req, url: String, body: String);
        accepted(unique(), req, url, body) <= publish(req, url, body);
        on accepted(d, req, url, body) {
            owed(d, url, body) <=;
            reply publish(req, d) <~;
        }

        // --- Attempts, one at a time per delivery ---
        event attempt(delivery: Id);
        attempt(d) <= accepted(d, ..);
        attempt(d) <= retry_timer(d), !old in_flight(d);
        on attempt(d), owed(d, url, body) {
            in_flight(d) <=;
            post(d, url, body) <~;
        }
        on post.done(d, status) {
            in_flight(d) <-;
            owed(d, ..) <- if (200..300).contains(&status) || status == 410;    // accepted, or Gone
        }
        in_flight(d) <- post.failed(d, _);

        view open(=> count(d)) <= owed(d, _, _);
        reply pending(req, open[].unwrap_or(0)) <~ pending(req);
    }

    /// A completed delivery is never posted again.
    never needless(d) <= in_flight(d) at _, !owed(d, _, _) at _;
}

/// The protocol with the function that it calls.
pub fn protocol() -> &'static dyn Protocol {
    let post = Function::new("post", |id, (_, url, body): (Id, String, String)| async move {
        http::post(&url, &body, &id.to_string()).await
    });
    // The model that `verify` and transcripts use instead of HTTP: every receiver accepts.
    let post = post.model(|_: (Id, String, String)| Ok(200_u16));
    equip(webhooks::protocol(), [post.within(Duration::from_secs(10)).max_concurrent(32)])
}
