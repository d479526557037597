//! `constant_keys_scaled`: constant_keys, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Original: `constant_keys`, checksum 6a750ddc79605851, in "constant_keys.rs"
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. dependencies: partition hashed, put by shard(&k), motd by shard(&7)
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `put` by shard(&k), `motd` by shard(&7)
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `kv` is lost in a crash, so the partitions of an instance share fate
//!    - constant: an input that meets only one constant key is routed by that constant
//!
//! 2. dependencies: partition large, put_large by k / 10, get_large by (5000000000 / 10)
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `put_large` by k / 10, `get_large` by (5000000000 / 10)
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `kv` is lost in a crash, so the partitions of an instance share fate
//!    - constant: an input that meets only one constant key is routed by that constant
//!
//! 3. dependencies: partition named, put_named by (a, b), get_named by ("motd", 1)
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `put_named` by (a, b), `get_named` by ("motd", 1)
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `kv` is lost in a crash, so the partitions of an instance share fate
//!    - constant: an input that meets only one constant key is routed by that constant
//!
//! Assumptions (not checked from the rules):
//!
//! - `shard` is pure, and does not panic
//!
//! Not compared with the original protocol (`--check none`).

anabranch::protocol! {
    protocol constant_keys_scaled;
    use crate::shard;

    role hashed, partitioned, shares fate;
    role large, partitioned, shares fate;
    role named, partitioned, shares fate;

    request put(k: u64, v: u64) -> () at hashed routed by shard(&k);
    request motd() -> (v: Option<u64>) at hashed routed by shard(&7u64);
    request put_large(k: u64, v: u64) -> () at large routed by k / 10;
    request get_large() -> (v: Option<u64>) at large routed by (5000000000u64 / 10);
    request put_named(a: String, b: u64, v: u64) -> () at named routed by (a, b);
    request get_named() -> (v: Option<u64>) at named routed by (String::from("motd"), 1u64);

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
