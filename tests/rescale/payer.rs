//! A protocol with a call that never succeeds, and a sharded and a partitioned version of it.

use anabranch::calls::{CallId, Function, equip};
use anabranch::core::node::Protocol;
use std::sync::{LazyLock, Mutex};

anabranch::protocol! {
    protocol payer;
    role desk;
    request order(k: u64) -> () at desk;
    call charge(k: u64) -> (done: bool) at desk;
    at desk {
        durable table owed(k: u64);
        timer again(k: u64) every 50ms while owed(k);
        on order(req, k) { owed(k) <=; reply order(req) <~; }
        charge(k) <~ again(k);
        owed(k) <- charge.done(k, _);
    }
}

anabranch::protocol! {
    protocol payer_scaled;
    role desk, partitioned;
    request order(k: u64) -> () at desk routed by k;
    call charge(k: u64) -> (done: bool) at desk;
    at desk {
        durable table owed(k: u64) routed by k;
        timer again(k: u64) every 50ms while owed(k);
        on order(req, k) { owed(k) <=; reply order(req) <~; }
        charge(k) <~ again(k);
        owed(k) <- charge.done(k, _);
    }
}

anabranch::protocol! {
    protocol payer_sharded;
    sharded;
    role desk;
    request order(k: u64) -> () at desk routed by k;
    call charge(k: u64) -> (done: bool) at desk;
    at desk {
        durable table owed(k: u64) routed to partition;
        timer again(k: u64) every 50ms while owed(k);
        on order(req, k) { owed(k) <=; reply order(req) <~; }
        charge(k) <~ again(k);
        owed(k) <- charge.done(k, _);
    }
}

/// The key and the id of every attempt.
pub static ATTEMPTS: Mutex<Vec<(u64, CallId)>> = Mutex::new(Vec::new());

pub fn protocols() -> [&'static dyn Protocol; 3] {
    static ALL: LazyLock<[&'static dyn Protocol; 3]> = LazyLock::new(|| {
        [payer::protocol(), payer_scaled::protocol(), payer_sharded::protocol()].map(|protocol| {
            let charge = Function::new("charge", |id, k: u64| async move {
                ATTEMPTS.lock().unwrap().push((k, id));
                Err::<bool, _>("the bank does not respond".to_string())
            });
            equip(protocol, [charge])
        })
    });
    *ALL
}
