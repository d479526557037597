//! The subcommands and options of the command line. The doc comments on these types are the text of `--help`.

use clap::{Args, Parser, Subcommand, ValueEnum};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;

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
#[command(version, after_help = EXIT_CODES, after_long_help = EXIT_CODES)]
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
    /// A development tool, which nodes do not need.
    #[command(flatten)]
    Tool(Tool),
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
    /// Change the number of partitions of a role in a stopped deployment
    ///
    /// Moves each durable row to the partition that its table's `routed by` selects, and updates the deployment file.
    /// The old data directories are kept in `before-rescaling` under `data_dir`. Those of earlier runs get a numbered
    /// suffix.
    Rescale(Rescale),
    /// Allow a node that lost its durable state to restart with empty state
    ///
    /// A node refuses to start if its data directory was emptied: it would forget its promises to other nodes, and
    /// acknowledged writes could be lost. Run this command on the node's machine to allow the start. The protocol is
    /// notified in the node's first tick, and can recover the state from the other nodes.
    Replace(Replace),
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
    /// role. With --dir, each node is a separate process and is restarted if it exits.
    #[cfg(feature = "protocols")]
    Kv(Kv),
    /// Serve read-atomic transactions on top of non-transactional storage
    ///
    /// No transaction sees only part of another transaction's writes. Functions in any language connect over HTTP. Runs
    /// until Ctrl-C or SIGTERM; committed transactions remain in storage.
    #[cfg(feature = "protocols")]
    ReadAtomic(ReadAtomic),
}

/// The subcommands for protocol authors. They need the feature `tools`.
#[derive(Debug, Subcommand)]
pub enum Tool {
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

/// `anabranch new`
#[derive(Debug, Args)]
pub struct New {
    /// Directory to create; its last component is the crate's name
    pub name: PathBuf,
    /// Depend on this checkout of Anabranch instead of the published crates
    #[arg(long, env = "ANABRANCH_PATH", value_name = "DIR")]
    pub path: Option<PathBuf>,
}

/// `anabranch check`
#[derive(Debug, Args)]
pub struct Check {
    /// Rust files with `protocol!` blocks, or files that contain only one protocol's text
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Output format; json prints one diagnostic per line
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// `anabranch fmt`
#[derive(Debug, Args)]
pub struct Fmt {
    /// Rust files with `protocol!` blocks; `-` formats standard input to standard output
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Write nothing; list the unformatted files and exit with 1 if there are any
    #[arg(long)]
    pub check: bool,
}

/// The output format of `anabranch graph`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Picture {
    /// A standalone SVG image.
    #[default]
    Svg,
    /// Graphviz source.
    Dot,
    /// Mermaid source, for Markdown pages.
    Mermaid,
}

/// `anabranch graph`
#[derive(Debug, Args)]
pub struct Graph {
    /// A Rust file with `protocol!` blocks
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The protocol to use, if the file has several
    #[arg(long, value_name = "NAME")]
    pub protocol: Option<String>,
    /// Output format; by default taken from the extension of OUT, or else SVG
    #[arg(long, value_enum)]
    pub format: Option<Picture>,
    /// Output file; standard output by default
    #[arg(short, long, value_name = "OUT")]
    pub output: Option<PathBuf>,
}

/// `anabranch explain`
#[derive(Debug, Args)]
pub struct Explain {
    /// A Rust file with `protocol!` blocks
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Show only this role, with the reasons and plan steps for each possible rewrite
    #[arg(value_name = "ROLE")]
    pub role: Option<String>,
    /// Consider only this partition key: a column, `(one, other)`, `relation.column` or `relation by expression`
    #[arg(long, value_name = "KEY", requires = "role")]
    pub key: Option<String>,
    /// For every candidate rewrite, show why it applies or what prevents it
    #[arg(long)]
    pub details: bool,
    /// The protocol to use, if the file has several
    #[arg(long, value_name = "NAME")]
    pub protocol: Option<String>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// `anabranch rewrite`
#[derive(Debug, Args)]
pub struct Rewrite {
    /// A Rust file with `protocol!` blocks
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The protocol to use, if the file has several
    #[arg(long, value_name = "NAME")]
    pub protocol: Option<String>,
    /// The plan to apply: a list of rewrites with their arguments
    #[arg(long, value_name = "PLAN.toml", conflicts_with = "auto")]
    pub plan: Option<PathBuf>,
    /// Search for a plan, with costs estimated from the rules; `scale` measures them instead
    #[arg(long)]
    pub auto: bool,
    /// Directory for NAME.rs and the deployment file NAME.toml; without it, nothing is written
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Also write each step as a diff
    #[arg(long, requires = "out")]
    pub steps: bool,
    /// How thoroughly to compare the result with the original protocol before writing it
    #[arg(long, value_enum, default_value_t)]
    pub check: Effort,
    /// Seed for the requests and event orders of the comparison
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub seed: u64,
}

/// How thoroughly a scaled protocol is compared with the original.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Effort {
    /// Skip the comparison.
    None,
    /// Compare for a few seconds.
    #[default]
    Quick,
    /// Compare for a few minutes.
    Long,
}

/// Resolves `HOST:PORT`. Prefers IPv4 if the host also has an IPv6 address, because most programs connect over IPv4.
fn address(text: &str) -> Result<SocketAddr, String> {
    let found: Vec<SocketAddr> =
        text.to_socket_addrs().map_err(|e| format!("expected HOST:PORT ({e})"))?.collect();
    let first = found.iter().find(|address| address.is_ipv4()).or(found.first());
    first.copied().ok_or_else(|| "this host has no address".into())
}

/// `anabranch node`
#[derive(Debug, Args)]
pub struct Node {
    /// The deployment file; it must list the addresses of all nodes
    #[arg(value_name = "DEPLOYMENT.toml", required_unless_present = "launched")]
    pub deployment: Option<PathBuf>,
    /// The node to run, such as `participant.2`
    #[arg(value_name = "NODE", required_unless_present = "launched")]
    pub node: Option<String>,
    /// Bind to this address instead of the node's advertised address, for example behind NAT
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub listen: Option<SocketAddr>,
    /// Log format on standard error; RUST_LOG sets the level, such as debug or warn,anabranch=info
    #[arg(long, value_enum, default_value_t)]
    pub log: Format,
    /// Read commands from the supervisor on standard input
    #[arg(long, hide = true, conflicts_with_all = ["deployment", "node"])]
    pub launched: bool,
}

/// The targets of `anabranch deploy --target`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Target {
    /// Start and supervise the nodes on the hosts in `addresses`.
    Ssh,
    /// Write a systemd unit and print the installation steps.
    Systemd,
    /// Write a Docker Compose file with one container per node.
    Compose,
    /// Write StatefulSets with volumes, probes and disruption budgets.
    Kubernetes,
}

/// `anabranch deploy`
#[derive(Debug, Args)]
pub struct Deploy {
    /// The deployment file
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// Run only these nodes, such as `participant.2`; start the rest separately
    #[arg(value_name = "NODE", conflicts_with = "target")]
    pub nodes: Vec<String>,
    /// Deploy to this target instead of running the nodes here
    #[arg(long, value_enum)]
    pub target: Option<Target>,
    /// Directory for the target's generated files
    #[arg(
        long,
        value_name = "DIR",
        requires = "target",
        required_if_eq_any = [("target", "systemd"), ("target", "compose"), ("target", "kubernetes")]
    )]
    pub out: Option<PathBuf>,
    /// With `--target ssh`: stop the nodes on all hosts
    #[arg(long, requires = "target")]
    pub stop: bool,
    /// With `--target ssh`: the SSH command and its options
    #[arg(long, value_name = "COMMAND", default_value = "ssh")]
    pub ssh: String,
    /// Name of the container image; by default the installation's name, tagged with a hash of the program
    #[arg(long, value_name = "NAME", requires = "target")]
    pub image: Option<String>,
    /// Output format; json prints one event per line
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
    /// Log format on standard error; RUST_LOG sets the level, such as debug or warn,anabranch=info
    #[arg(long, value_enum, default_value_t)]
    pub log: Format,
}

/// `anabranch kv`
#[cfg(feature = "protocols")]
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Kv {
    /// An operation on an existing store; without one, the store is started
    #[command(subcommand)]
    pub verb: Option<KvVerb>,
    /// Number of nodes in each role: proposers, acceptors and replicas
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    pub nodes: u32,
    /// Spare member slots per role, for `anabranch member add`; fixed when the store is created
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=6))]
    pub spare: u32,
    /// Run only the RESP proxy, for the running nodes of this deployment file
    ///
    /// The nodes may be on other machines. Repeat the option for each shard, always in the same order.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["nodes", "spare", "dir", "scaled", "shards"])]
    pub deployment: Vec<PathBuf>,
    /// Data directory; without it, data is kept in memory and lost on exit
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Port for clients, on the loopback interface
    #[arg(long, value_name = "PORT", default_value_t = 6379)]
    pub port: u16,
    /// Order commands with the scaled protocol
    #[arg(long)]
    pub scaled: bool,
    /// Number of shards; each is a group of nodes that owns a part of the hash slots
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=16))]
    pub shards: u32,
    /// Require clients to authenticate with the password in this file
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Output format; json prints one event per line
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
    /// Log format on standard error; RUST_LOG sets the level, such as debug or warn,anabranch=info
    #[arg(long, value_enum, default_value_t)]
    pub log: Format,
    /// Run as one node, reading commands from the supervisor on standard input
    #[arg(long, hide = true)]
    pub launched: bool,
    /// The shard name in this node's log output
    #[arg(long, hide = true)]
    pub group: Option<String>,
    /// Distinguishes this store's shards from other stores'; generated at creation and kept in the data directory
    #[arg(long, hide = true)]
    pub id: Option<u32>,
}

/// The subcommands of `anabranch kv`
#[cfg(feature = "protocols")]
#[derive(Clone, Debug, Subcommand)]
pub enum KvVerb {
    /// Allow a node that lost its data directory to restart empty and recover from its peers
    Replace {
        /// The node's data directory, such as `data/acceptor.1`
        #[arg(value_name = "FOLDER")]
        folder: PathBuf,
        /// Skip the check that the other nodes can restore the state, for example while one is down
        #[arg(long)]
        force: bool,
    },
    /// Write all keys to a backup file while the store keeps serving
    Backup {
        /// The backup file and the store to back up
        #[command(flatten)]
        of: KvFile,
        /// Overwrite the file if it exists
        #[arg(long)]
        force: bool,
    },
    /// Restore the keys of a backup, overwriting existing keys of the same name
    Restore(KvFile),
}

/// A backup file, and how to connect to its store
#[cfg(feature = "protocols")]
#[derive(Clone, Debug, Args)]
pub struct KvFile {
    /// The backup file
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The store's port on the loopback interface
    #[arg(long, value_name = "PORT", default_value_t = 6379)]
    pub port: u16,
    /// File that contains the store's password
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
}

/// `anabranch certify`
#[derive(Debug, Args)]
pub struct Certify {
    /// The deployment file
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// Output directory; by default the deployment file's `tls` setting, or else `tls` next to that file
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Validity of the certificates, in days
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=7300))]
    pub days: u32,
}

/// `anabranch rescale`
#[derive(Debug, Args)]
pub struct Rescale {
    /// The deployment file; all its nodes must be stopped
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// A role and its new number of partitions per instance; separate several with commas
    #[arg(long, value_name = "ROLE=N", value_delimiter = ',', required = true)]
    pub partitions: Vec<String>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// `anabranch replace`
#[derive(Debug, Args)]
pub struct Replace {
    /// The deployment file
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The node to replace, such as `acceptor.1`; it must be stopped
    #[arg(value_name = "NODE")]
    pub node: String,
    /// Skip the check that the other nodes can restore the state, for example while one is down
    #[arg(long)]
    pub force: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

// Not a variant of `Command`: a new variant would break programs that match on that enum.
/// Convert data directories from storage format 2 to the current format, while no node runs
///
/// The format 2 files stay in each data directory as `*.format2`. If the command is interrupted, run it again.
#[derive(Debug, Parser)]
#[command(name = "migrate")]
pub(crate) struct Migrate {
    /// The deployment file, with the instances and partitions that wrote the data
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The nodes whose data directories are on this machine, such as `acceptor.1`; all nodes if absent
    #[arg(value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Confirm that the durable relations have the same order, columns and types as in the program that wrote the data
    #[arg(long)]
    pub relations_unchanged: bool,
    /// Name the relation of a tag in the WAL, if the command reports that the tag is ambiguous
    #[arg(long = "tag", value_name = "ROLE.RELATION=TAG", requires = "relations_unchanged")]
    pub tags: Vec<String>,
}

/// `anabranch member`
#[derive(Debug, Args)]
pub struct Member {
    /// The membership change to make.
    #[command(subcommand)]
    pub verb: MemberVerb,
}

/// Identifies a node of a running deployment.
#[derive(Debug, Args)]
pub struct MemberName {
    /// The deployment file of a running deployment
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The node, such as `acceptor.1`
    #[arg(value_name = "NODE")]
    pub node: String,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// The subcommands of `anabranch member`.
#[derive(Debug, Subcommand)]
pub enum MemberVerb {
    /// Add a node, together with the other parts and partitions of its instance
    Add {
        /// The node to add.
        #[command(flatten)]
        who: MemberName,
        /// The node's address; taken from the deployment file by default
        #[arg(value_name = "ADDRESS")]
        address: Option<String>,
    },
    /// Remove a node, together with the other parts and partitions of its instance; their processes exit
    Remove {
        /// The node to remove.
        #[command(flatten)]
        who: MemberName,
    },
    /// Give a stopped node a new address
    Move {
        /// The node to move.
        #[command(flatten)]
        who: MemberName,
        /// The new address
        #[arg(value_name = "ADDRESS")]
        address: String,
        /// Move even if too many nodes of the role are unreachable; the node must never start at its old address again
        #[arg(long)]
        old_is_gone: bool,
    },
}

/// `anabranch call`
#[derive(Debug, Args)]
pub struct Call {
    /// The deployment file of a running deployment
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The request's name
    #[arg(value_name = "REQUEST")]
    pub request: String,
    /// The request's arguments in Rust syntax: 42, "text", Some(3), (1, true), b"\x00"
    #[arg(value_name = "ARGS", allow_negative_numbers = true)]
    pub args: Vec<String>,
    /// Send to this instance, such as 1 for `store.1`; by default the first reachable one
    ///
    /// Not allowed for requests that are routed `by` a key.
    #[arg(long, value_name = "N")]
    pub at: Option<u32>,
    /// Trace the request, and print the command that shows the trace
    #[arg(long)]
    pub trace: bool,
    /// How long to wait for the response: 500ms, 5s, 1min
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    pub timeout: String,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// `anabranch inspect`
#[derive(Debug, Args)]
pub struct Inspect {
    /// The deployment file of a running deployment
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The node, such as `participant.2`; all nodes by default
    #[arg(value_name = "NODE")]
    pub node: Option<String>,
    /// The table to print; without it, the node's counters are printed
    #[arg(value_name = "TABLE")]
    pub table: Option<String>,
    /// Maximum number of rows to print
    #[arg(long, value_name = "N", default_value_t = 1000)]
    pub limit: usize,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// `anabranch workflows`
#[derive(Debug, Args)]
pub struct Workflows {
    /// The subcommand to run.
    #[command(subcommand)]
    pub verb: WorkflowsVerb,
}

/// Identifies a workflow run.
#[derive(Debug, Args)]
pub struct RunName {
    /// The deployment file, or the data directory of a running program
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The run's key
    #[arg(value_name = "RUN")]
    pub run: String,
}

/// The subcommands of `anabranch workflows`.
#[derive(Debug, Subcommand)]
pub enum WorkflowsVerb {
    /// List all runs, with what each waits for or why it fails
    List {
        /// The deployment file, or the data directory of a running program
        #[arg(value_name = "DEPLOYMENT.toml")]
        deployment: PathBuf,
    },
    /// Before an upgrade, find the runs that this program's functions cannot continue
    ///
    /// Replays each run's recorded steps against this program's function. Causes no external side effects and changes
    /// no state.
    Check {
        /// The deployment file, or the data directory of a running program
        #[arg(value_name = "DEPLOYMENT.toml")]
        deployment: PathBuf,
    },
    /// Start a run of a function, unless a run with this key exists; `show` prints the result
    Start {
        /// The run to start.
        #[command(flatten)]
        name: RunName,
        /// The function's name
        #[arg(value_name = "FUNCTION")]
        function: String,
        /// The arguments as one value in Rust syntax: "text", (1, true), Order { item: "book" }
        #[arg(value_name = "ARGUMENTS", allow_hyphen_values = true)]
        arguments: String,
    },
    /// Print a run's arguments, its steps so far, and its result
    Show {
        /// The run to show.
        #[command(flatten)]
        name: RunName,
    },
    /// Cancel a run and its child runs; the run's function can compensate for completed steps
    Cancel {
        /// The run to cancel.
        #[command(flatten)]
        name: RunName,
        /// End the run without compensation and release its row locks; for a function that always fails
        #[arg(long)]
        force: bool,
    },
    /// Retry a failed function immediately
    Retry {
        /// The run to retry.
        #[command(flatten)]
        name: RunName,
    },
    /// Send a signal to a run, which may wait for it now or later; the first value wins
    Signal {
        /// The run that receives the signal.
        #[command(flatten)]
        name: RunName,
        /// The signal's name
        #[arg(value_name = "SIGNAL")]
        signal: String,
        /// The value in Rust syntax: true, "text", Some(3); JSON for a function in another language
        #[arg(value_name = "VALUE", allow_hyphen_values = true)]
        value: String,
    },
    /// Run workflows whose functions are HTTP endpoints in any language, with an HTTP API and a status page
    ///
    /// Runs until Ctrl-C or SIGTERM. Unfinished runs resume after a restart.
    #[cfg(feature = "protocols")]
    Serve {
        /// Each function with its URL: order=http://127.0.0.1:8000/
        #[arg(value_name = "FUNCTION=URL", required = true)]
        functions: Vec<String>,
        /// Data directory
        #[arg(long, value_name = "FOLDER", default_value = "workflows")]
        dir: PathBuf,
        /// Address of the HTTP API
        #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7490", value_parser = address)]
        http: SocketAddr,
    },
}

/// `anabranch log`
#[cfg(feature = "protocols")]
#[derive(Debug, Args)]
pub struct Log {
    /// The subcommand to run.
    #[command(subcommand)]
    pub verb: LogVerb,
}

/// Identifies a replicated log.
#[cfg(feature = "protocols")]
#[derive(Debug, Args)]
pub struct LogName {
    /// The deployment file of a running `log` deployment
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The log's name; the first append creates the log
    #[arg(value_name = "LOG")]
    pub log: String,
}

/// The subcommands of `anabranch log`.
#[cfg(feature = "protocols")]
#[derive(Debug, Subcommand)]
pub enum LogVerb {
    /// Append a batch of records and print its offset; without records, append the lines of standard input
    Append {
        /// The log to append to.
        #[command(flatten)]
        name: LogName,
        /// The records; put `--` first if one starts with a hyphen
        #[arg(value_name = "RECORD", allow_negative_numbers = true)]
        records: Vec<String>,
        /// The log's current epoch; needed after the log has been sealed
        #[arg(long, value_name = "N", default_value_t = 0)]
        epoch: u64,
    },
    /// Print the log's records
    Read {
        /// The log to read.
        #[command(flatten)]
        name: LogName,
        /// Start at this offset
        #[arg(long, value_name = "OFFSET", default_value_t = 0)]
        from: u64,
        /// Output format: text prints one offset and record per line, json one batch per line
        #[arg(long, value_enum, default_value_t)]
        format: Format,
    },
    /// Print the log's records and follow new ones until Ctrl-C
    Tail {
        /// The log to follow.
        #[command(flatten)]
        name: LogName,
        /// Start at this offset
        #[arg(long, value_name = "OFFSET", default_value_t = 0)]
        from: u64,
        /// Output format: text prints one offset and record per line, json one batch per line
        #[arg(long, value_enum, default_value_t)]
        format: Format,
    },
    /// Delete all records below an offset, and print the first remaining offset
    Trim {
        /// The log to trim.
        #[command(flatten)]
        name: LogName,
        /// The first offset to keep
        #[arg(value_name = "OFFSET")]
        below: u64,
    },
    /// Fence the log's current writers, and print the new epoch
    Seal {
        /// The log to seal.
        #[command(flatten)]
        name: LogName,
    },
}

/// `anabranch status`
#[derive(Debug, Args)]
pub struct Status {
    /// The deployment file of a running deployment
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// Refresh every second until Ctrl-C
    #[arg(long)]
    pub watch: bool,
    /// Wait up to this long for all nodes to be ready and healthy: 30s, 5min
    #[arg(long, value_name = "DURATION", conflicts_with = "watch")]
    pub wait: Option<String>,
    /// Output format; json prints one object per node
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// `anabranch trace`
#[derive(Debug, Args)]
pub struct Trace {
    /// The deployment file
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// A trace ID or a prefix of one; the most recent traces by default
    #[arg(value_name = "TRACE")]
    pub trace: Option<String>,
    /// Directory with the nodes' trace files; taken from the deployment file by default
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Maximum number of traces to print
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub last: usize,
}

/// `anabranch bench`
#[derive(Debug, Args)]
pub struct Bench {
    /// The protocol's name, followed by any scaled protocols to compare with it
    #[arg(value_name = "PROTOCOL", required = true)]
    pub protocols: Vec<String>,
    /// Deployment file with node counts and params; at most one per protocol
    ///
    /// The default is not durable, and has one instance of each role that takes requests and three of every other role.
    /// A scaled protocol gets the original's node counts for roles of the same name.
    #[arg(long, value_name = "FILE")]
    pub deployment: Vec<PathBuf>,
    /// Partitions per instance, for one role or all partitioned roles; a deployment file takes precedence
    #[arg(long, value_name = "[ROLE=]N", value_delimiter = ',', default_values_t = [String::from("3")])]
    pub partitions: Vec<String>,
    /// Repetitions of each measurement when protocols are compared
    #[arg(long, value_name = "N", default_value_t = 3)]
    pub rounds: usize,
    /// The request to send; the protocol's first request by default
    #[arg(long, value_name = "NAME")]
    pub request: Option<String>,
    /// Fix an argument instead of generating it, such as 'people=["a", "b"]'; repeatable
    #[arg(long, value_name = "NAME=VALUE", requires = "request")]
    pub arg: Vec<String>,
    /// Length of byte strings in requests
    #[arg(long, value_name = "BYTES", default_value_t = 16)]
    pub payload: usize,
    /// Numbers of closed-loop clients; each is measured separately
    #[arg(long, value_name = "N,N,…", value_delimiter = ',', default_values_t = [1, 64, 1024])]
    pub clients: Vec<usize>,
    /// Limit each node process to this share of a CPU, such as 5%, and measure at saturation
    ///
    /// Adds clients until throughput stops growing, to estimate the throughput with one machine per node. Then measures
    /// one node of each role on a dedicated core. Needs cgroups.
    #[arg(long, value_name = "SHARE")]
    pub slice: Option<String>,
    /// Seconds per measurement
    #[arg(long, value_name = "S", default_value_t = 1.0)]
    pub duration: f64,
    /// Directory for the results as JSON
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Output format; json prints all runs and comparisons as one document
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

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
    /// The default is 0 with --exhaustive. With --against, some cases have no crash and others have one.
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
    #[arg(long, value_name = "N", default_value_t = 1, requires = "search")]
    #[arg(value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    pub together: usize,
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

/// `anabranch replay`
#[derive(Debug, Args)]
pub struct Replay {
    /// The counterexample file
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Write a space-time diagram: SVG, or an HTML page if OUT ends in .html
    #[arg(long, value_name = "OUT")]
    pub diagram: Option<PathBuf>,
    /// Write a regression test that fails until the bug is fixed
    #[arg(long, value_name = "OUT")]
    pub test: Option<PathBuf>,
    /// Print all facts, not only the changes
    #[arg(long)]
    pub verbose: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// `anabranch read-atomic`
#[cfg(feature = "protocols")]
#[derive(Debug, Args)]
pub struct ReadAtomic {
    /// Storage backend: file:PATH, redis://HOST, postgres://…, s3://BUCKET
    #[arg(long, value_name = "URL", default_value = "file:read-atomic.redb")]
    pub storage: String,
    /// Number of nodes that serve transactions, one thread each
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub nodes: u32,
    /// Address of the HTTP API
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7480", value_parser = address)]
    pub http: SocketAddr,
    /// Run only the HTTP API, for the nodes of a running `read_atomic` deployment
    #[arg(long, value_name = "DEPLOYMENT.toml", conflicts_with_all = ["storage", "nodes", "export", "anomalies", "overhead", "curves"])]
    pub join: Option<PathBuf>,
    /// Print statistics of the service at --http: commit rate, cache hits, pending deletions and commit lag
    #[arg(long, conflicts_with_all = ["storage", "nodes", "join", "export", "anomalies", "overhead", "curves"])]
    pub status: bool,
    /// Convert the storage to plain keys and values, for programs that read it directly
    ///
    /// Stops any service that uses this storage, writes each key's newest value under the key itself, and deletes the
    /// service's own data.
    #[arg(long, conflicts_with_all = ["anomalies", "overhead"])]
    pub export: bool,
    /// Benchmark: time writes of 1, 5 and 10 keys, directly to storage and through a node
    ///
    /// Repeats each write TIMES times instead of serving. Writes keys that start with `anomalies/`.
    #[arg(long, value_name = "TIMES", num_args = 0..=1, default_missing_value = "1000", conflicts_with = "anomalies")]
    pub overhead: Option<u32>,
    /// Benchmark: count fractured reads, directly on storage and through the nodes
    ///
    /// Runs this many transactions on each path instead of serving. Writes keys that start with `anomalies/`.
    #[arg(long, value_name = "TRANSACTIONS", num_args = 0..=1, default_missing_value = "10000")]
    pub anomalies: Option<u32>,
    /// With --anomalies: continue through the nodes for this many seconds, reporting memory and storage use
    #[arg(long = "for", value_name = "SECONDS", default_value_t = 0, requires = "anomalies")]
    pub seconds: u64,
    /// Benchmark: chart performance with and without a cache, and by number of reads, functions and nodes
    ///
    /// Runs instead of serving. Writes keys that start with `anomalies/`.
    #[arg(long, value_name = "OUT.svg", conflicts_with_all = ["anomalies", "overhead", "export"])]
    pub curves: Option<PathBuf>,
    /// With --anomalies: number of concurrent clients
    #[arg(long, value_name = "N", default_value_t = 40, requires = "anomalies")]
    pub clients: u32,
    /// With --anomalies: milliseconds between the functions of a transaction
    #[arg(long, value_name = "MS", default_value_t = 5, requires = "anomalies")]
    pub pause: u64,
    /// With --anomalies: functions per transaction
    #[arg(long, value_name = "N", default_value_t = 2, requires = "anomalies", value_parser = clap::value_parser!(u32).range(1..=100))]
    pub functions: u32,
    /// With --anomalies: keys that each function writes
    #[arg(long, value_name = "N", default_value_t = 1, requires = "anomalies", value_parser = clap::value_parser!(u32).range(0..=100))]
    pub writes: u32,
    /// With --anomalies: keys that each function reads
    #[arg(long, value_name = "N", default_value_t = 2, requires = "anomalies", value_parser = clap::value_parser!(u32).range(0..=100))]
    pub reads: u32,
    /// With --anomalies: size of a value in bytes
    #[arg(long, value_name = "N", default_value_t = 4096, requires = "anomalies")]
    pub bytes: usize,
    /// Log format on standard error; RUST_LOG sets the level, such as debug or warn,anabranch=info
    #[arg(long, value_enum, default_value_t)]
    pub log: Format,
}

/// Find, check, build and measure the best deployment of a protocol for a number of machines
///
/// Profiles the protocol, searches for a plan, compares the result with the original, and measures both. Writes the scaled
/// protocol, its plan, a deployment, a crate that runs it, and a report. Your own files are not changed.
#[derive(Parser, Debug)]
#[command(name = "scale")]
#[non_exhaustive]
pub struct Scale {
    /// A Rust file of your crate with a `protocol!` block
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The number of machines; each runs one node
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=MOST_NODES))]
    pub nodes: u32,
    /// The requests to measure with; by default the first request and those that share an argument with it
    #[arg(long, value_name = "FILE")]
    pub workload: Option<PathBuf>,
    /// Kinds of assumptions that the plan may make; the report says what each would gain
    #[arg(long, value_name = "KIND,…", value_delimiter = ',', value_parser = ASSUMPTIONS)]
    pub assume: Vec<String>,
    /// Directory for the results; a plan in it is kept
    #[arg(long, value_name = "DIR", default_value = "scaled")]
    pub out: PathBuf,
    /// Search again, although --out has a plan; data stored under the old plan cannot be used
    #[arg(long)]
    pub replan: bool,
    /// The protocol to use, if the file has several
    #[arg(long, value_name = "NAME")]
    pub protocol: Option<String>,
    /// The original's deployment file, whose settings are kept; by default the crate's deployment.toml
    #[arg(long, value_name = "FILE")]
    pub deployment: Option<PathBuf>,
    /// How thoroughly to compare the result with the original protocol
    #[arg(long, value_enum, default_value_t)]
    pub check: Effort,
}

/// Upper bound of `scale --nodes`, because `scale` runs all nodes on one machine.
const MOST_NODES: i64 = 200;

// Further options of `rewrite`.
#[derive(Parser, Debug)]
#[cfg_attr(not(feature = "tools"), allow(dead_code))]
pub(crate) struct MoreRewrite {
    /// With --auto: the number of machines; without it, each role that has a key gets three partitions
    #[arg(long, value_name = "N", requires = "auto", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub nodes: Option<u32>,
    /// With --auto: kinds of assumptions that the plan may make
    #[arg(long, value_name = "KIND,…", requires = "auto", value_delimiter = ',', value_parser = ASSUMPTIONS)]
    pub assume: Vec<String>,
    /// Also print the preconditions that were checked for each step
    #[arg(long)]
    pub preconditions: bool,
}

// Further options of `kv`.
#[cfg(feature = "protocols")]
#[derive(Parser, Debug)]
pub(crate) struct MoreKv {
    /// Which pipelined commands of a connection keep their order: all, or those of each shard, which is much faster
    #[arg(long, value_name = "SCOPE", default_value = "connection", value_parser = ["connection", "shard"])]
    pub order: Option<String>,
}

// Further options of `bench`.
#[derive(Parser, Debug)]
#[cfg_attr(not(feature = "tools"), allow(dead_code))]
pub(crate) struct MoreBench {
    /// A file with a mix of requests, the distributions of their arguments, instances and durability
    #[arg(long, value_name = "FILE", conflicts_with_all = ["request", "arg", "payload"])]
    pub workload: Option<PathBuf>,
    /// Start no nodes: load the deployments that already run at the addresses of --deployment
    ///
    /// The requests are real, and change the deployment's data. CPU times come from the nodes' metrics.
    #[arg(long, requires = "deployment", conflicts_with_all = ["slice", "partitions"])]
    pub running: bool,
}

/// The values that `--assume` accepts.
const ASSUMPTIONS: [&str; 6] = ["keys", "timers", "forget", "clocks", "crashes", "commute"];
