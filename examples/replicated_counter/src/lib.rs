//! A counter that returns a value only once a majority of replicas has stored it.
//!
//! `cargo run -p replicated_counter -- deploy examples/replicated_counter/deployment.toml` starts it,
//! `… call examples/replicated_counter/deployment.toml increment` gets the next value.

anabranch::protocol! {
    /// Every increment gets a new value, which is returned once a majority of replicas has stored it.
    protocol replicated_counter;

    role leader;
    role replica;
    require leader.len() == 1;

    request increment() -> (value: u64) at leader;
    request read() -> (value: u64) at leader;
    message store(from: leader, value: u64) to replica;
    message stored(value: u64, by: replica) to leader;

    at leader {
        durable var next(value: u64) = 1;           // durable, so that no value is issued twice
        durable var confirmed(value: Max<u64>);     // the highest value returned to a client
        table open(value: u64 => req: Req);         // lost in a crash: its clients get an unknown outcome
        table copies(value: u64, by: replica);
        timer again(value: u64) every 200ms..2s while open(value, _);

        // Number the increments of one tick, so that each gets its own value.
        event numbered(index(), req) <= increment(req);
        on numbered(i, req), next(n) {
            open(n + i, req) <=;
            store(me, n + i) @ r <~ replica(r);
            next(n + count(req)) <+;
        }
        store(me, value) @ r <~ again(value), replica(r), !copies(value, r);

        copies(value, r) <= stored(value, r), open(value, _);
        use module quorum(copies, replica, (value), safe);
        on new safe(value), open(value, req) {
            confirmed(value) <=;
            reply increment(req, value) <~;
            open(value, _) <-;
            copies(value, _) <-;
        }
        reply read(req, value) <~ read(req), confirmed(value);
    }

    at replica {
        durable var held(value: Max<u64>);
        held(value) <= store(_, value);
        stored(value, me) @ l <~ store(l, value);   // also for a retry: the first response may be lost
    }

    /// No replica holds a value that the leader may issue again.
    never ahead(value) <= held(value) at _, next(n) at _, if value >= n;
}
