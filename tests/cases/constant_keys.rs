//! Requests that read one constant key each. `constant_keys_scaled.rs` is the result of `constant_keys.plan.toml`.

use std::hash::{DefaultHasher, Hash, Hasher};

/// Its result depends on the type of the key.
pub fn shard<K: Hash>(key: &K) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

anabranch::protocol! {
    protocol constant_keys;
    use super::shard;
    role hashed;
    role large;
    role named;
    request put(k: u64, v: u64) -> () at hashed;
    request motd() -> (v: Option<u64>) at hashed;
    request put_large(k: u64, v: u64) -> () at large;
    request get_large() -> (v: Option<u64>) at large;
    request put_named(a: String, b: u64, v: u64) -> () at named;
    request get_named() -> (v: Option<u64>) at named;
    at hashed {
        table kv(k: u64 => v: u64);
        kv(k, max(v)) <+ put(_, k, v);
        reply put(req) <~ put(req, ..);
        reply motd(req, kv[7]) <~ motd(req);
    }
    at large {
        table kv(k: u64 => v: u64);
        kv(k, max(v)) <+ put_large(_, k, v);
        reply put_large(req) <~ put_large(req, ..);
        reply get_large(req, kv[5000000000]) <~ get_large(req);
    }
    at named {
        table kv(a: String, b: u64 => v: u64);
        kv(a, b, max(v)) <+ put_named(_, a, b, v);
        reply put_named(req) <~ put_named(req, ..);
        reply get_named(req, kv["motd", 1]) <~ get_named(req);
    }
}
