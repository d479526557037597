//! The subcommands of the command line. The doc comments on these types are the text of `--help`.
//!
//! A subcommand's options are in `args.rs` beside its code. They are modules of this one, because `--help` also lists
//! the subcommands whose code is not built into a program.

#[path = "operating/backup/args.rs"]
mod backup;
#[path = "scaling/bench/args.rs"]
mod bench;
#[path = "operating/call/args.rs"]
mod call;
#[path = "operating/certify/args.rs"]
mod certify;
#[path = "writing/check/args.rs"]
mod check;
#[path = "operating/deploy/args.rs"]
mod deploy;
#[path = "scaling/explain/args.rs"]
mod explain;
#[path = "writing/fmt/args.rs"]
mod fmt;
#[path = "operating/gateway/args.rs"]
mod gateway;
#[path = "writing/graph/args.rs"]
mod graph;
#[path = "http_flags/args.rs"]
mod http_flags;
#[path = "operating/init/args.rs"]
mod init;
#[path = "operating/inspect/args.rs"]
mod inspect;
#[cfg(feature = "protocols")]
#[path = "services/kv/args.rs"]
mod kv;
#[cfg(feature = "protocols")]
#[path = "services/log/args.rs"]
mod log;
#[path = "operating/member/args.rs"]
mod member;
#[path = "operating/migrate/args.rs"]
mod migrate;
#[path = "writing/new/args.rs"]
mod new;
#[path = "operating/node/args.rs"]
mod node;
#[path = "operating/place/args.rs"]
mod place;
#[cfg(feature = "protocols")]
#[path = "services/read_atomic/args.rs"]
mod read_atomic;
#[path = "operating/replace/args.rs"]
mod replace;
#[path = "testing/replay/args.rs"]
mod replay;
#[path = "operating/rescale/args.rs"]
mod rescale;
#[path = "operating/restore/args.rs"]
mod restore;
#[path = "scaling/rewrite/args.rs"]
mod rewrite;
#[path = "scaling/scale/args.rs"]
mod scale;
#[path = "operating/status/args.rs"]
mod status;
#[path = "operating/trace/args.rs"]
mod trace;
#[path = "testing/verify/args.rs"]
mod verify;
#[path = "services/workflows/args.rs"]
mod workflows;

pub use backup::Backup;
pub use bench::Bench;
pub use call::Call;
pub use certify::Certify;
pub use check::Check;
pub use deploy::{Deploy, Target};
pub use explain::Explain;
pub use fmt::Fmt;
pub use gateway::Gateway;
pub use graph::{Graph, GraphFormat};
pub use http_flags::HttpAccess;
pub use init::Init;
pub use inspect::Inspect;
#[cfg(feature = "protocols")]
pub use kv::{Kv, KvCommand, KvFile};
#[cfg(feature = "protocols")]
pub use log::{Log, LogCommand, LogName};
pub use member::{Member, MemberCommand};
pub use migrate::Migrate;
pub use new::New;
pub use node::Node;
pub use place::Place;
#[cfg(feature = "protocols")]
pub use read_atomic::ReadAtomic;
pub use replace::Replace;
pub use replay::Replay;
pub use rescale::Rescale;
pub use restore::Restore;
pub use rewrite::{Effort, Rewrite};
pub use scale::Scale;
pub use status::Status;
pub use trace::Trace;
pub use verify::Verify;
#[cfg(feature = "protocols")]
pub use workflows::Serve;
pub use workflows::{RunName, Workflows, WorkflowsCommand};

use anyhow::{Context, anyhow};
use clap::{Parser, Subcommand, ValueEnum};
use std::net::{SocketAddr, ToSocketAddrs};

/// Upper bound of `--clients`, because one thread generates the load.
pub(crate) const MAX_CLIENTS: i64 = 262_144;

const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  problem found: errors in a protocol, unformatted code, a violated property or a refused request
  2  usage error: invalid arguments or an invalid deployment file
  3  operational failure: a file, port, node or network error
  4  vacuous: no violation was found, but something that the test had to exercise never happened
  5  incomplete: model checking reached a bound before it had explored all states
141  standard output was closed (broken pipe), so there is no verdict";

/// Write, check, test, scale and run distributed protocols.
///
/// A protocol is a `protocol! { … }` block of Datalog rules in a Rust file. `check`, `fmt`, `graph`, `explain` and
/// `rewrite` read such files. `node`, `deploy`, `call`, `inspect` and `bench` use the protocols that are compiled into
/// this program.
#[derive(Debug, Parser)]
#[command(version = env!("ANABRANCH_VERSION"), after_help = EXIT_CODES, after_long_help = EXIT_CODES)]
pub struct Arguments {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a crate with a small protocol, a test and a main.rs
    New(New),
    /// Report errors and warnings in protocols
    ///
    /// Shows every rule that is involved in an error, whereas rustc can point to only one place in a macro. Most type
    /// errors inside expressions are left to rustc. Warnings do not affect the exit code.
    Check(Check),
    /// Format `protocol!` blocks, keeping comments and all other code unchanged
    Fmt(Fmt),
    /// Draw a protocol's dataflow graph: roles, rules, relations and messages
    Graph(Graph),
    /// Show how roles can be split and partitioned, how much load that spreads, and what prevents more
    Explain(Explain),
    /// Apply or find a plan of rewrites, and write the scaled protocol and its deployment file
    Rewrite(Rewrite),
    /// Test a protocol by deterministic simulation with faults, or by model checking
    ///
    /// By default, the compiled nodes run in a deterministic simulation: a seed determines time, network, disks and
    /// crashes. A failing run is minimized and saved for `anabranch replay`. --exhaustive model-checks a small scope
    /// instead. --against compares a scaled protocol with its original in a bounded scope.
    Verify(Box<Verify>),
    /// Replay a saved counterexample step by step
    Replay(Replay),
    /// Measure throughput, latency and CPU time with closed-loop clients
    ///
    /// With several protocols, the first is the original and the others are scaled versions of it. They are measured in
    /// turn, and compared by measured throughput and by the CPU time of the busiest node.
    Bench(Bench),
    /// Write all addresses of a deployment file, for a list of hosts
    ///
    /// Keeps instances and replicas on different hosts, and balances the load. If the file has addresses, moves few
    /// nodes, keeps a copy of the old file, and says which data directories must follow. Only `--running` connects.
    Place(Place),
    /// Allow the first start of a deployment's nodes on this machine
    ///
    /// A node with durable state does not start empty by itself, since it may have lost its disk. Run this once on each
    /// host. `deploy` does it by itself if it runs all nodes, and so do its targets at the first installation.
    Init(Init),
    /// Run one node of a deployment, for example under a service manager
    Node(Node),
    /// Run and supervise the nodes of a deployment, on this machine or on others
    ///
    /// Runs until Ctrl-C or SIGTERM. A node that exits is restarted with backoff while the other nodes keep running.
    Deploy(Deploy),
    /// Create a certificate authority and TLS certificates for nodes, clients and operators
    ///
    /// With `tls = "DIR"` in the deployment file, all connections are encrypted, and each certificate determines what
    /// its holder may do. Run the command again to renew the certificates under the same authority.
    Certify(Certify),
    /// Change the partitions, the plan or the shards of a deployment, and keep its data
    ///
    /// Run it with the new program. With `--target ssh` or `compose`, it checks, drains, stops, converts and starts the
    /// nodes. If it is interrupted, run it again. The old data directories are kept in `before-rescaling` under
    /// `data_dir`.
    Rescale(Rescale),
    /// Allow a node that lost its durable state to restart with empty state
    ///
    /// A node refuses to start if its data directory was emptied: it would forget its promises to other nodes, and
    /// acknowledged writes could be lost. Run this command on the node's machine to allow the start. The protocol is
    /// notified in the node's first tick, and can recover the state from the other nodes.
    Replace(Replace),
    /// Write the durable state of a running deployment to one archive, or verify an archive
    ///
    /// The archive has the state of all nodes at one moment, with every write that was acknowledged before the command
    /// began. The nodes pause briefly, and serve while their files are copied.
    Backup(Backup),
    /// Found the data directories of this machine's nodes from an archive, or from a surviving replica
    ///
    /// Run it on each host instead of `init`, while the nodes are stopped. It overwrites no data. If it is interrupted,
    /// run it again with the archive.
    Restore(Restore),
    /// Add, remove or move a node while the deployment keeps serving
    ///
    /// A new node takes a member slot: a `spare` instance in the deployment file, or the slot of a removed node.
    Member(Member),
    /// Send one request to a running deployment and print the response
    Call(Call),
    /// Show tables and counters of running nodes
    Inspect(Inspect),
    /// Append to, read, follow, trim or seal a replicated log
    ///
    /// Needs a running deployment of the protocol `log`.
    #[cfg(feature = "protocols")]
    Log(Log),
    /// Show the health of all nodes, with the cause of each problem and what to do
    ///
    /// Exits with 1 if a node is not ready or has a problem. Warnings do not affect the exit code.
    Status(Status),
    /// Show request traces: which node ran which rules, and when
    ///
    /// Needs `[traces]` in the deployment file. Nodes then trace a sample of the requests, and each request sent by
    /// `call --trace`.
    Trace(Trace),
    /// Start, inspect, cancel, retry and signal workflow runs
    Workflows(Workflows),
    /// Run a replicated key-value store for Redis clients on this machine
    ///
    /// Runs until Ctrl-C or SIGTERM. Connect with `redis-cli`. The store tolerates the failure of a minority of each
    /// role. Each node is a separate process and is restarted if it exits.
    #[cfg(feature = "protocols")]
    Kv(Kv),
    /// Serve read-atomic transactions on top of non-transactional storage
    ///
    /// No transaction sees only part of another transaction's writes. Functions in any language connect over HTTP. Runs
    /// until Ctrl-C or SIGTERM; committed transactions remain in storage.
    #[cfg(feature = "protocols")]
    ReadAtomic(ReadAtomic),
    /// Find, check, build and measure the best deployment of a protocol for a number of machines
    ///
    /// Prints an estimate from the rules. Then profiles the protocol, searches for a plan, compares the result with the original, and measures both. Writes the scaled
    /// protocol, its plan, a deployment, a crate that runs it, and a report. Your own files are not changed.
    Scale(Scale),
    /// Convert data directories from storage format 2 to the current format, while no node runs
    ///
    /// The format 2 files stay in each data directory as `*.format2`. If the command is interrupted, run it again.
    Migrate(Migrate),
    /// Serve the requests of a running deployment over HTTP
    ///
    /// Each request is `POST /NAME`, with its arguments as a JSON object. `GET /openapi.json` describes them all. The status
    /// is 200 for a response, 422 for a refusal, 503 if the request was not sent, and 424 if its outcome is unknown.
    Gateway(Gateway),
}

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON document, or one object per line for streaming output.
    Json,
}

/// Resolves `HOST:PORT`. Prefers IPv4 if the host also has an IPv6 address, because most programs connect over IPv4.
fn address(text: &str) -> anyhow::Result<SocketAddr> {
    let found: Vec<SocketAddr> =
        text.to_socket_addrs().map_err(|e| anyhow!("expected HOST:PORT ({e})"))?.collect();
    let first = found.iter().find(|address| address.is_ipv4()).or(found.first());
    first.copied().context("this host has no address")
}

/// The values that `--assume` accepts.
const ASSUMPTIONS: [&str; 7] = ["keys", "timers", "forget", "clocks", "crashes", "commute", "overflow"];
