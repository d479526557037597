//! The smallest protocol with an `ordered` stream.

anabranch::protocol! {
    /// Each request passes through the stream.
    protocol ordered;
    role sender, shares fate;
    role receiver of sender, shares fate;

    request put(payload: Bytes) -> (length: u64) at sender;
    message pass(req: Req, payload: Bytes) to receiver, ordered;

    at sender {
        pass(req, payload) @ me <~ put(req, payload);
    }
    at receiver {
        reply put(req, payload.len() as u64) <~ pass(req, payload);
    }
}
