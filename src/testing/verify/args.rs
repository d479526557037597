//! The options of `anabranch verify`. The doc comments are the text of `--help`.

use clap::Args;
use std::path::PathBuf;

/// `anabranch verify`
#[derive(Debug, Args)]
pub struct Verify {
    /// The protocol's name; with --exhaustive or --against also an uncompiled source file: FILE or FILE:NAME
    #[arg(value_name = "PROTOCOL")]
    pub protocol: String,
    /// Number of simulation runs (default 1000); with --against, the maximum number of request lists
    #[arg(long, value_name = "N", conflicts_with = "exhaustive")]
    pub seeds: Option<u64>,
    /// The first seed
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with = "exhaustive")]
    pub first_seed: u64,
    /// Faults to inject: none, delay, all, storm, or a list of kinds
    ///
    /// The kinds in `all` are crash, power, partition, oneway, break, slow, lag, reorder, skew and disk. `storm` adds
    /// hold. Neither includes replace. Write KIND=N to set the number of faults per run, as in crash,partition=0.5.
    #[arg(long, value_name = "KINDS", default_value = "all", conflicts_with_all = ["exhaustive", "against"])]
    pub faults: String,
    /// Use speculative durability: nodes send messages to each other before their WAL is fsynced
    #[arg(long, conflicts_with_all = ["exhaustive", "against"])]
    pub speculative: bool,
    /// Spread the nodes over N workers, whose nodes share connections and a journal, and crash together
    ///
    /// The default is the number of workers in --deployment. With 0, each node runs alone.
    #[arg(long, value_name = "N", conflicts_with_all = ["exhaustive", "against"])]
    pub workers: Option<u32>,
    /// Deployment file with node counts, params and speculation settings
    ///
    /// The default is three instances of each role. A role that takes requests gets one, unless its instances send to
    /// each other or are chosen `by` a key. With --exhaustive or --against, use --nodes and --param instead.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["exhaustive", "against"])]
    pub deployment: Option<PathBuf>,
    /// Number of nodes of a role, such as participant=3
    #[arg(long, value_name = "ROLE=N,…", value_delimiter = ',', conflicts_with = "deployment")]
    pub nodes: Vec<String>,
    /// Partitions per instance of a role, such as ender=2
    #[arg(long, value_name = "ROLE=N,…", value_delimiter = ',', conflicts_with = "deployment")]
    pub partitions: Vec<String>,
    /// Set a param, such as patience=20ms; repeatable, and overrides --deployment
    #[arg(long, value_name = "NAME=VALUE")]
    pub param: Vec<String>,
    /// Clients per run (default 8; 2 with --exhaustive; 1 or 2 with --against)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub clients: Option<u32>,
    /// Total requests per run (default 60; 2 with --exhaustive; 1 to 4 with --against)
    #[arg(long, value_name = "N")]
    pub requests: Option<u32>,
    /// Simulation threads; one per core by default. Not with --exhaustive or --against
    #[arg(long, value_name = "N", conflicts_with = "search")]
    pub threads: Option<usize>,
    /// Compare every Nth run with the reference interpreter, tick by tick; 0 disables this
    #[arg(long, value_name = "N", default_value_t = 50, conflicts_with = "search")]
    pub compare: u64,
    /// Minimum number of faults per run; a run with fewer gets additional faults
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with_all = ["exhaustive", "against"])]
    pub least_faults: u64,
    /// Minimum number of responses per run; with fewer, the result is vacuous
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with_all = ["exhaustive", "against"])]
    pub least_answered: u64,
    /// Check safety only: allow any request to get no response
    #[arg(long, conflicts_with = "search")]
    pub unanswered: bool,
    /// Allow this request, but no others, to get no response; repeatable
    #[arg(long, value_name = "REQUEST", conflicts_with = "search")]
    pub may_wait: Vec<String>,
    /// Fix all arguments of this name instead of generating them; repeatable
    #[arg(long, value_name = "NAME=VALUE", conflicts_with_all = ["exhaustive", "against"])]
    pub arg: Vec<String>,
    /// Model-check: explore every order of events in a small scope instead of simulating
    #[arg(long, group = "search")]
    pub exhaustive: bool,
    /// With --exhaustive or --against: a request to send; repeatable
    ///
    /// Examples: 'put("a", 1)', 'get("a") at store.1', or 'ack(id1)' to use the id from the first response. One client
    /// sends the requests in order; several --clients take turns.
    #[arg(long, value_name = "REQUEST", conflicts_with = "requests")]
    pub ask: Vec<String>,
    /// Compare with this original protocol: the original must be able to produce every result that clients observe
    #[arg(long, value_name = "BASE", group = "search")]
    pub against: Option<String>,
    /// With --exhaustive or --against: another Rust file with types and functions that the rules use
    #[arg(long, value_name = "FILE", requires = "search")]
    pub rust: Vec<PathBuf>,
    /// With --exhaustive or --against: maximum number of crashes
    ///
    /// By default, --exhaustive searches without crashes, and then with one, within a budget. With --against, some cases have no crash and others have one.
    #[arg(long, value_name = "N", requires = "search")]
    pub crashes: Option<u32>,
    /// With --exhaustive or --against: maximum number of timer rows that fire while anything else is in flight (default
    /// 0)
    #[arg(long, value_name = "N", requires = "search")]
    pub timers: Option<u32>,
    /// With --exhaustive or --against: maximum total number of rows that fire per timer
    ///
    /// Without this bound, a timer whose firings are counted, such as one that starts new ballots, makes the state
    /// space infinite. `_` stands for all other timers.
    #[arg(long, value_name = "TIMER=N,…", value_delimiter = ',', requires = "search")]
    pub firings: Vec<String>,
    /// With --exhaustive or --against: how often a client retries a request that is declared `resend`
    ///
    /// A client retries when it is waiting and nothing is in flight. In model checking, all retries but one may also
    /// happen at any other time.
    #[arg(long, value_name = "N", default_value_t = 1, requires = "search")]
    pub repeats: u32,
    /// With --exhaustive or --against: maximum number of messages, requests and timer rows per tick
    ///
    /// The default is 1, after which --exhaustive tries 2, within a budget.
    #[arg(long, value_name = "N", requires = "search")]
    #[arg(value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    pub together: Option<usize>,
    /// With --exhaustive or --against: maximum number of states to explore
    ///
    /// With --exhaustive (default ten million), the check of a request list is incomplete if it reaches this bound. The
    /// bound also limits how many lists are tried; the report names the next one.
    ///
    /// With --against (default three million, which takes less than a minute), this is the approximate total over all
    /// cases.
    #[arg(long, value_name = "N", requires = "search")]
    pub max_states: Option<usize>,
    /// Directory for failing simulation runs; --exhaustive and --against print their counterexamples instead
    #[arg(long, value_name = "DIR", default_value = "counterexamples", conflicts_with_all = ["exhaustive", "against"])]
    pub out: PathBuf,
    /// Print the report as one JSON document
    #[arg(long)]
    pub json: bool,
}
