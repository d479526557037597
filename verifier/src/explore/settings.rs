//! The scope of a model-checking session, which searches many request lists.

use anabranch_core::value::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

/// The options of `anabranch verify --exhaustive`.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Instances per role. By default, a part has those of its original role, a role that serves alone has one, and
    /// other roles have two.
    pub instances: BTreeMap<String, u32>,
    /// Partitions per role. Partitioned roles have two by default.
    pub partitions: BTreeMap<String, u32>,
    /// The values of the protocol's params.
    pub params: BTreeMap<String, Value>,
    /// The total number of requests, which are distributed over the clients.
    pub requests: usize,
    /// Explicit requests such as `put("a", 1)`. If this is empty, requests are generated.
    pub asks: Vec<String>,
    /// The number of clients.
    pub clients: usize,
    /// The maximum number of crashes.
    pub crashes: u32,
    /// The maximum number of timer rows that fire while anything else is in flight.
    pub timers: u32,
    /// The maximum total number of rows that fire, by timer name.
    pub limits: BTreeMap<String, u32>,
    /// How often a client retries a pending request while nothing is in flight.
    pub repeats: u32,
    /// The maximum number of inputs per tick.
    pub together: usize,
    /// If nothing is found, a bounded search follows with up to this many crashes, and inputs per tick.
    pub wider: Option<(u32, usize)>,
    /// Finds the protocol's keys for the key reduction.
    pub keys: Option<super::keys::Finder>,
    /// The maximum number of states.
    pub max_states: usize,
    /// The time limit in seconds.
    pub max_seconds: Option<f64>,
    /// See [`Options::seen`](super::Options::seen).
    pub seen: Arc<AtomicUsize>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            instances: BTreeMap::new(),
            partitions: BTreeMap::new(),
            params: BTreeMap::new(),
            requests: 2,
            asks: Vec::new(),
            clients: 2,
            crashes: 0,
            timers: 0,
            limits: BTreeMap::new(),
            repeats: 1,
            together: 1,
            wider: None,
            keys: None,
            max_states: 10_000_000,
            max_seconds: None,
            seen: Arc::default(),
        }
    }
}
