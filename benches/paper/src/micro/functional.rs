//! Functional decoupling: once the ballot is attached, each response depends on a single fact.

anabranch::protocol! {
    /// A leader stores payloads and answers each with the highest ballot that it has heard of.
    protocol functional;
    use crate::cipher::{open, seal};

    role leader;

    request put(ballot: u64, sealed: Bytes) -> (ballot: u64, sealed: Bytes) at leader;

    at leader {
        var top(ballot: Max<u64>);
        durable event kept(req: Req, payload: Bytes); // to the application
        event opened(req, open(&sealed)) <= put(req, _, sealed);
        top(b) <= put(_, b, _);
        kept(req, payload) <= opened(req, payload);

        // Attach this tick's ballot to the response.
        event accepted(req, b, payload) <= opened(req, payload), top(b);
        reply put(req, b, seal(&payload)) <~ accepted(req, b, payload);
    }
}
