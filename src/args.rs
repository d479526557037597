//! The command line.

use clap::{Args, Parser, Subcommand, ValueEnum};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;

const EXIT_CODES: &str = "\
Exit codes:
  0  done
  1  something wrong was found: errors in a protocol, unformatted text, a violation, a refused request
  2  wrong usage: arguments, or a deployment file that asks for something impossible
  3  failure: a file, a port, a node or the network stood in the way
  4  vacuous: nothing wrong was found, but something that was to be tried never happened
  5  incomplete: a search was stopped by a bound before it had seen everything
141  whoever read the output has gone: there is no verdict";

/// Write, check, draw, run and measure distributed protocols.
///
/// A protocol is a `protocol! { … }` block in a Rust file. `check`, `fmt` and `graph` read such files;
/// `node`, `deploy`, `call`, `inspect` and `bench` work on the protocols that this program was built with.
#[derive(Debug, Parser)]
#[command(version, after_help = EXIT_CODES, after_long_help = EXIT_CODES)]
pub struct Arguments {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The verbs.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Make a crate with a small protocol, its test and its main.rs
    New(New),
    /// What a node runs without.
    #[command(flatten)]
    Tool(Tool),
    /// Run one node of a deployment: what a service manager would start
    Node(Node),
    /// Run the nodes of a deployment on this machine until Ctrl-C or SIGTERM, or on others
    ///
    /// A node that ends is started again, with growing pauses if that does not help; the others go on meanwhile.
    Deploy(Deploy),
    /// Write an authority, and certificates for a deployment's nodes, clients and operators
    ///
    /// With `tls = "FOLDER"` in the deployment file, all connections are encrypted, and certificates say who may do
    /// what. Run again, it renews the certificates under the same authority.
    Certify(Certify),
    /// Give the instances of a role another number of partitions, while no node runs
    ///
    /// Moves durable rows to the partitions that their tables' `routed by` now names, and writes the number into
    /// the deployment file. The folders as they were stay in `before-rescaling`, in the data directory; older ones get a number.
    Rescale(Rescale),
    /// Let a node begin again whose durable state is lost
    ///
    /// A node that finds its folder empty does not start: what it had promised to others would be forgotten, and writes that
    /// were acknowledged may be lost. This command, on the machine where the node is to run, says that it shall. The
    /// protocol is told in the node's first tick, and can recover the state from the other nodes.
    Replace(Replace),
    /// Let a node join, leave, or go on elsewhere while the others serve
    ///
    /// One that joins takes a `spare` instance of the deployment file, or the place of one that has left.
    Member(Member),
    /// Send one request to a running deployment and print the answer
    Call(Call),
    /// Show tables and counters of running nodes
    Inspect(Inspect),
    /// Append to a replicated log, read it, follow it, trim it
    ///
    /// Works on a running deployment of the protocol `log`.
    #[cfg(feature = "protocols")]
    Log(Log),
    /// Show all nodes on one screen: which are up, who waits for whom, who is slow, and what to do
    ///
    /// Exits with 1 if a node is not ready or something is wrong.
    Status(Status),
    /// Tell what single requests led to: which node did what, when, and by which rules
    ///
    /// With `[traces]` in the deployment file, nodes write that for one request in so many, and for those of `call --trace`.
    Trace(Trace),
    /// Look at the runs of workflows, cancel them, have them tried again, and answer them
    Workflows(Workflows),
    /// Run a replicated key-value store on this machine until Ctrl-C or SIGTERM, for Redis clients
    ///
    /// `redis-cli` talks to it. Any minority of each role may fail; with --dir each is a process of its own, which is started
    /// again when it ends.
    #[cfg(feature = "protocols")]
    Kv(Kv),
    /// Serve transactions over storage that knows none, so that nobody sees half of another's update
    ///
    /// Functions in any language use it over HTTP. Ctrl-C or SIGTERM ends it; what was committed is in storage.
    #[cfg(feature = "protocols")]
    ReadAtomic(ReadAtomic),
}

/// The verbs for those who write protocols: built in with the feature `tools`.
#[derive(Debug, Subcommand)]
pub enum Tool {
    /// Report mistakes in protocols; most types within expressions are left to rustc
    ///
    /// Unlike the compiler, which can point a macro's error at one place only, this shows every rule that
    /// is involved. Warnings alone do not make it fail.
    Check(Check),
    /// Lay out `protocol!` blocks, keeping comments and touching nothing else
    Fmt(Fmt),
    /// Draw a protocol: roles, rules, relations and messages
    Graph(Graph),
    /// Say what can be split and partitioned, how much that spreads, and what to change for more
    Explain(Explain),
    /// Carry out a plan of rewrites, or find one, and write the scaled protocol with its deployment
    Rewrite(Rewrite),
    /// Simulate a protocol over many seeds, with faults, and look for violated properties
    ///
    /// The compiled nodes run in a simulated world: time, network, disks and crashes follow from a seed. What
    /// fails is made small, saved, and shown by `anabranch replay`.
    Verify(Box<Verify>),
    /// Run a saved counterexample again and tell it step by step
    Replay(Replay),
    /// Deploy on loopback, drive with closed-loop clients, print throughput, latency and CPU time
    ///
    /// With several protocols, the first is the base and the others are scaled forms of it: they are measured in
    /// turn, and what they cost is compared by throughput as it ran and by the busiest node.
    Bench(Bench),
}

/// Output for people or programs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// For people.
    #[default]
    Text,
    /// For programs: one JSON document, or one object a line where output goes on.
    Json,
}

/// `anabranch new`
#[derive(Debug, Args)]
pub struct New {
    /// Where to make it; the last part is the crate's name
    pub name: PathBuf,
    /// Depend on this checkout of Anabranch instead of the published crates
    #[arg(long, env = "ANABRANCH_PATH", value_name = "DIR")]
    pub path: Option<PathBuf>,
}

/// `anabranch check`
#[derive(Debug, Args)]
pub struct Check {
    /// Rust files with `protocol!` blocks, or files with the text of one protocol
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// How to print diagnostics; json gives one object a line
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// `anabranch fmt`
#[derive(Debug, Args)]
pub struct Fmt {
    /// Rust files with `protocol!` blocks; `-` formats standard input to standard output
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Change nothing; name the files that would change and exit with 1 if there are any
    #[arg(long)]
    pub check: bool,
}

/// Kinds of pictures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Picture {
    /// A picture of its own, laid out by this program.
    Svg,
    /// For Graphviz.
    Dot,
    /// For Markdown pages.
    Mermaid,
}

/// `anabranch graph`
#[derive(Debug, Args)]
pub struct Graph {
    /// A Rust file with `protocol!` blocks
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Which protocol, if the file holds several
    #[arg(long, value_name = "NAME")]
    pub protocol: Option<String>,
    /// What to write; if absent, what the ending of OUT says, or SVG
    #[arg(long, value_enum)]
    pub format: Option<Picture>,
    /// Where to write it; standard output if absent
    #[arg(short, long, value_name = "OUT")]
    pub output: Option<PathBuf>,
}

/// `anabranch explain`
#[derive(Debug, Args)]
pub struct Explain {
    /// A Rust file with `protocol!` blocks
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Only this role, with the reasons and steps of each way that holds
    #[arg(value_name = "ROLE")]
    pub role: Option<String>,
    /// Only this key for partitions: a column, `(one, other)`, `relation.column` or `relation by expression`
    #[arg(long, value_name = "KEY", requires = "role")]
    pub key: Option<String>,
    /// Say of every way why it is right, or what prevents it
    #[arg(long)]
    pub details: bool,
    /// Which protocol, if the file holds several
    #[arg(long, value_name = "NAME")]
    pub protocol: Option<String>,
    /// How to print
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// `anabranch rewrite`
#[derive(Debug, Args)]
pub struct Rewrite {
    /// A Rust file with `protocol!` blocks
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Which protocol, if the file holds several
    #[arg(long, value_name = "NAME")]
    pub protocol: Option<String>,
    /// The rewrites, in order, with their arguments
    #[arg(long, value_name = "PLAN.toml", conflicts_with = "auto")]
    pub plan: Option<PathBuf>,
    /// Find a plan: split off what may be split off, partition what may be partitioned by the finest key
    #[arg(long)]
    pub auto: bool,
    /// Where to write NAME.rs and the deployment NAME.toml; nothing is written if absent
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Write every step as a diff, too
    #[arg(long, requires = "out")]
    pub steps: bool,
    /// How far to compare the result with the protocol as it was, before anything is written
    #[arg(long, value_enum, default_value_t)]
    pub check: Effort,
    /// Other requests and orders of events to compare them by
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub seed: u64,
}

/// How much a rewrite's result is compared with its base.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Effort {
    /// Not at all.
    None,
    /// Some seconds.
    #[default]
    Quick,
    /// Some minutes.
    Long,
}

/// A host may have an address for each version of IP: the older one is taken, as most programs look there.
fn address(text: &str) -> Result<SocketAddr, String> {
    let found: Vec<SocketAddr> =
        text.to_socket_addrs().map_err(|e| format!("write HOST:PORT ({e})"))?.collect();
    let first = found.iter().find(|address| address.is_ipv4()).or(found.first());
    first.copied().ok_or_else(|| "this host has no address".into())
}

/// `anabranch node`
#[derive(Debug, Args)]
pub struct Node {
    /// The deployment file, with all addresses
    #[arg(value_name = "DEPLOYMENT.toml", required_unless_present = "launched")]
    pub deployment: Option<PathBuf>,
    /// Which node, such as `participant.2`
    #[arg(value_name = "NODE", required_unless_present = "launched")]
    pub node: Option<String>,
    /// Listen here and not at the node's address, which leads here in another way
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub listen: Option<SocketAddr>,
    /// How to write the log to standard error; RUST_LOG says how much: debug, or warn,anabranch=info
    #[arg(long, value_enum, default_value_t)]
    pub log: Format,
    /// Take orders over standard input, as `deploy` gives them
    #[arg(long, hide = true, conflicts_with_all = ["deployment", "node"])]
    pub launched: bool,
}

/// Where else the nodes of a deployment may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Target {
    /// The hosts of `addresses`, where this program keeps the nodes running.
    Ssh,
    /// A unit, and what to do on each machine.
    Systemd,
    /// A container for each node on one machine.
    Compose,
    /// Stateful sets with volumes, probes and disruption budgets.
    Kubernetes,
}

/// `anabranch deploy`
#[derive(Debug, Args)]
pub struct Deploy {
    /// The deployment file
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// Only these nodes, such as `participant.2`; others start the rest, here or on other hosts
    #[arg(value_name = "NODE", conflicts_with = "target")]
    pub nodes: Vec<String>,
    /// Start nothing here; `ssh` starts the nodes on their hosts, the others write what they need to run them
    #[arg(long, value_enum)]
    pub target: Option<Target>,
    /// Where to write that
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
    /// With `--target ssh`: the program that reaches a host, with its options
    #[arg(long, value_name = "COMMAND", default_value = "ssh")]
    pub ssh: String,
    /// What the containers' image is called; after the protocol if absent
    #[arg(long, value_name = "NAME", requires = "target")]
    pub image: Option<String>,
    /// How to report; json prints one object a line
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
    /// How nodes write their logs to standard error; RUST_LOG says how much: debug, or warn,anabranch=info
    #[arg(long, value_enum, default_value_t)]
    pub log: Format,
}

/// `anabranch kv`
#[cfg(feature = "protocols")]
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Kv {
    /// What to do with a store that is there. If absent, one is started
    #[command(subcommand)]
    pub verb: Option<KvVerb>,
    /// How many proposers, acceptors and replicas
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    pub nodes: u32,
    /// Room for so many more of each, which join later: `anabranch member add`. A folder keeps the number that it was begun with
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=6))]
    pub spare: u32,
    /// Start no nodes, and serve clients of those that run by this deployment file, perhaps on other machines. Once for each
    /// group of nodes, always in the same order
    #[arg(long, value_name = "FILE", conflicts_with_all = ["nodes", "spare", "dir", "scaled", "shards"])]
    pub deployment: Vec<PathBuf>,
    /// Where nodes keep their data. If absent, it is in memory only, and ends with the command
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Where clients connect, on the loopback interface
    #[arg(long, value_name = "PORT", default_value_t = 6379)]
    pub port: u16,
    /// Put commands in order by the scaled form of the protocol
    #[arg(long)]
    pub scaled: bool,
    /// How many such groups of nodes share the keys, by their hash slots
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=16))]
    pub shards: u32,
    /// Have clients say the password that this file contains before anything else
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// How to report; json prints one object a line
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
    /// How nodes write their logs to standard error; RUST_LOG says how much: debug, or warn,anabranch=info
    #[arg(long, value_enum, default_value_t)]
    pub log: Format,
    /// Be one of its nodes, and take orders over standard input
    #[arg(long, hide = true)]
    pub launched: bool,
    /// The group that such a node names in its log
    #[arg(long, hide = true)]
    pub group: Option<String>,
    /// What tells the groups of a store from those of others. It is drawn when the folder is begun, and kept there
    #[arg(long, hide = true)]
    pub id: Option<u32>,
}

/// The verbs of `anabranch kv`
#[cfg(feature = "protocols")]
#[derive(Clone, Debug, Subcommand)]
pub enum KvVerb {
    /// Let a node begin again whose folder is lost: it recovers from the others what it knew
    Replace {
        /// The node's folder, as `data/acceptor.1`
        #[arg(value_name = "FOLDER")]
        folder: PathBuf,
        /// Also while another node of its role is down or raises an alarm
        #[arg(long)]
        force: bool,
    },
    /// Write all keys to a file, while the store serves
    Backup {
        /// Where to, and of which store
        #[command(flatten)]
        of: KvFile,
        /// Replace the file if it is there
        #[arg(long)]
        force: bool,
    },
    /// Put the keys of a backup back, each in the place of what is there under its name
    Restore(KvFile),
}

/// A backup, and the store that it is of
#[cfg(feature = "protocols")]
#[derive(Clone, Debug, Args)]
pub struct KvFile {
    /// The backup
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Where the store listens, on the loopback interface
    #[arg(long, value_name = "PORT", default_value_t = 6379)]
    pub port: u16,
    /// The file with the store's password
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
}

/// `anabranch certify`
#[derive(Debug, Args)]
pub struct Certify {
    /// The deployment file
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// Where to write; what `tls` says in the deployment file if absent, or `tls` beside it
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// How long the certificates are valid
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=7300))]
    pub days: u32,
}

/// `anabranch rescale`
#[derive(Debug, Args)]
pub struct Rescale {
    /// The deployment file; none of its nodes may run
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The role and how many partitions each of its instances is to have; several with commas between them
    #[arg(long, value_name = "ROLE=N", value_delimiter = ',', required = true)]
    pub partitions: Vec<String>,
    /// How to report
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// `anabranch replace`
#[derive(Debug, Args)]
pub struct Replace {
    /// The deployment file
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// Which node, such as `acceptor.1`; it must not run
    #[arg(value_name = "NODE")]
    pub node: String,
    /// Also while another node of its role is down or raises an alarm
    #[arg(long)]
    pub force: bool,
    /// How to report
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
    /// What becomes of it.
    #[command(subcommand)]
    pub verb: MemberVerb,
}

/// Which node.
#[derive(Debug, Args)]
pub struct MemberName {
    /// The deployment file of a running deployment
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// Which node, such as `acceptor.1`
    #[arg(value_name = "NODE")]
    pub node: String,
    /// How to report
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// What can become of a node.
#[derive(Debug, Subcommand)]
pub enum MemberVerb {
    /// Let a node join that is not there, with the other parts and partitions of its instance
    Add {
        /// Which node.
        #[command(flatten)]
        who: MemberName,
        /// Where it listens; as in the deployment file if left out
        #[arg(value_name = "ADDRESS")]
        address: Option<String>,
    },
    /// Let a node leave, with the other parts and partitions of its instance; their processes end
    Remove {
        /// Which node.
        #[command(flatten)]
        who: MemberName,
    },
    /// Let a node that is down go on at another address
    Move {
        /// Which node.
        #[command(flatten)]
        who: MemberName,
        /// Where it listens from now on
        #[arg(value_name = "ADDRESS")]
        address: String,
        /// It will never start at its old address again: go on though too many of its role cannot be told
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
    /// Its arguments, written as in Rust: 42, "text", Some(3), (1, true), b"\x00"
    #[arg(value_name = "ARGS", allow_negative_numbers = true)]
    pub args: Vec<String>,
    /// The number of the instance that is asked, such as 1 for `store.1`; if absent, the first that can be reached. Not for requests `by` a key
    #[arg(long, value_name = "N")]
    pub at: Option<u32>,
    /// Have the request traced, and say how its trace begins
    #[arg(long)]
    pub trace: bool,
    /// Give up after so long: 500ms, 5s, 1min
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    pub timeout: String,
    /// How to print the answer
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// `anabranch inspect`
#[derive(Debug, Args)]
pub struct Inspect {
    /// The deployment file of a running deployment
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// Which node, such as `participant.2`; all if absent
    #[arg(value_name = "NODE")]
    pub node: Option<String>,
    /// Which table's rows; the node's counters if absent
    #[arg(value_name = "TABLE")]
    pub table: Option<String>,
    /// At most so many rows
    #[arg(long, value_name = "N", default_value_t = 1000)]
    pub limit: usize,
    /// How to print
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// `anabranch workflows`
#[derive(Debug, Args)]
pub struct Workflows {
    /// What to do.
    #[command(subcommand)]
    pub verb: WorkflowsVerb,
}

/// Which run.
#[derive(Debug, Args)]
pub struct RunName {
    /// The deployment file of the running deployment, or the folder that a program uses
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The run's key
    #[arg(value_name = "RUN")]
    pub run: String,
}

/// What can be done with runs.
#[derive(Debug, Subcommand)]
pub enum WorkflowsVerb {
    /// Print all runs: what each waits for, or why it does not get on
    List {
        /// The deployment file of the running deployment, or the folder that a running program uses
        #[arg(value_name = "DEPLOYMENT.toml")]
        deployment: PathBuf,
    },
    /// Find runs that this program's functions cannot continue, before it takes the place of the one that runs
    ///
    /// Each run's function is played its steps so far, as it will be when the run goes on. Nothing happens outside, and nothing changes.
    Check {
        /// The deployment file of the running deployment, or the folder that a running program uses
        #[arg(value_name = "DEPLOYMENT.toml")]
        deployment: PathBuf,
    },
    /// Begin a run of a function, unless there is one with this key. `show` has its result
    Start {
        /// Which run.
        #[command(flatten)]
        name: RunName,
        /// The function's name
        #[arg(value_name = "FUNCTION")]
        function: String,
        /// Its arguments as one value, written as in Rust: "text", (1, true), Order { item: "book" }
        #[arg(value_name = "ARGUMENTS", allow_hyphen_values = true)]
        arguments: String,
    },
    /// Print a run's arguments, its steps so far, and its result
    Show {
        /// Which run.
        #[command(flatten)]
        name: RunName,
    },
    /// Cancel a run and those that it has begun; its function undoes what it wants to undo
    Cancel {
        /// Which run.
        #[command(flatten)]
        name: RunName,
        /// End it without its function, which undoes nothing: for one that fails for ever. Its rows are free again
        #[arg(long)]
        force: bool,
    },
    /// Have a function that failed tried again at once
    Retry {
        /// Which run.
        #[command(flatten)]
        name: RunName,
    },
    /// Answer a run that waits for a signal, now or later; the first answer counts
    Signal {
        /// Which run.
        #[command(flatten)]
        name: RunName,
        /// The signal's name
        #[arg(value_name = "SIGNAL")]
        signal: String,
        /// The answer, written as in Rust: true, "text", Some(3); or as JSON for a function in another language
        #[arg(value_name = "VALUE", allow_hyphen_values = true)]
        value: String,
    },
    /// Run functions that answer HTTP requests, in whatever language; take clients' requests, and show a page
    ///
    /// Ctrl-C or SIGTERM ends it; runs go on when it is started again.
    #[cfg(feature = "protocols")]
    Serve {
        /// Each function with its URL: order=http://127.0.0.1:8000/
        #[arg(value_name = "FUNCTION=URL", required = true)]
        functions: Vec<String>,
        /// Where everything is kept
        #[arg(long, value_name = "FOLDER", default_value = "workflows")]
        dir: PathBuf,
        /// Where to take requests over HTTP
        #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7490", value_parser = address)]
        http: SocketAddr,
    },
}

/// `anabranch log`
#[cfg(feature = "protocols")]
#[derive(Debug, Args)]
pub struct Log {
    /// What to do with it.
    #[command(subcommand)]
    pub verb: LogVerb,
}

/// Which log.
#[cfg(feature = "protocols")]
#[derive(Debug, Args)]
pub struct LogName {
    /// The deployment file of the running logs
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The log's name; it exists once something was appended
    #[arg(value_name = "LOG")]
    pub log: String,
}

/// What can be done with a log.
#[cfg(feature = "protocols")]
#[derive(Debug, Subcommand)]
pub enum LogVerb {
    /// Append a batch of records and print its offset; without records, the lines of standard input as they come
    Append {
        /// Which log.
        #[command(flatten)]
        name: LogName,
        /// The records; behind `--` they may begin with a hyphen
        #[arg(value_name = "RECORD", allow_negative_numbers = true)]
        records: Vec<String>,
        /// The log's epoch, once it was sealed
        #[arg(long, value_name = "N", default_value_t = 0)]
        epoch: u64,
    },
    /// Print what there is
    Read {
        /// Which log.
        #[command(flatten)]
        name: LogName,
        /// The first offset
        #[arg(long, value_name = "OFFSET", default_value_t = 0)]
        from: u64,
        /// How to print: offset and record, a line each, or a batch a line
        #[arg(long, value_enum, default_value_t)]
        format: Format,
    },
    /// Print what there is and what comes, until Ctrl-C
    Tail {
        /// Which log.
        #[command(flatten)]
        name: LogName,
        /// The first offset
        #[arg(long, value_name = "OFFSET", default_value_t = 0)]
        from: u64,
        /// How to print: offset and record, a line each, or a batch a line
        #[arg(long, value_enum, default_value_t)]
        format: Format,
    },
    /// Drop all below an offset, and print the first one that is kept
    Trim {
        /// Which log.
        #[command(flatten)]
        name: LogName,
        /// The first offset to keep
        #[arg(value_name = "OFFSET")]
        below: u64,
    },
    /// Fence all who write to it, and print the epoch in which it goes on
    Seal {
        /// Which log.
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
    /// Go on until Ctrl-C, a screen a second
    #[arg(long)]
    pub watch: bool,
    /// Wait until all nodes are ready and nothing is wrong, for at most so long: 30s, 5min
    #[arg(long, value_name = "DURATION", conflicts_with = "watch")]
    pub wait: Option<String>,
    /// How to print; json gives one object a node
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// `anabranch trace`
#[derive(Debug, Args)]
pub struct Trace {
    /// The deployment file
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// Which trace, or how it begins; the last ones if absent
    #[arg(value_name = "TRACE")]
    pub trace: Option<String>,
    /// Where the files of the nodes are; the folder in the deployment file if absent
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// At most so many
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub last: usize,
}

/// `anabranch bench`
#[derive(Debug, Args)]
pub struct Bench {
    /// The protocol's name, and those of scaled forms to compare it with
    #[arg(value_name = "PROTOCOL", required = true)]
    pub protocols: Vec<String>,
    /// How many nodes, which params: at most one file for each protocol; without one, one instance of each role
    /// that takes requests and three of each other, as many as its base has of roles with the same names, not
    /// durable
    #[arg(long, value_name = "FILE")]
    pub deployment: Vec<PathBuf>,
    /// Partitions of each instance of a role, or of all partitioned roles, where no file says it
    #[arg(long, value_name = "[ROLE=]N", value_delimiter = ',', default_values_t = [String::from("3")])]
    pub partitions: Vec<String>,
    /// How often each measurement is repeated when protocols are compared
    #[arg(long, value_name = "N", default_value_t = 3)]
    pub rounds: usize,
    /// Which request to send; the protocol's first if absent
    #[arg(long, value_name = "NAME")]
    pub request: Option<String>,
    /// An argument of it that is not drawn, such as 'people=["a", "b"]'; repeat it for several
    #[arg(long, value_name = "NAME=VALUE", requires = "request")]
    pub arg: Vec<String>,
    /// Length of byte strings in requests
    #[arg(long, value_name = "BYTES", default_value_t = 16)]
    pub payload: usize,
    /// Numbers of closed-loop clients, one measurement each
    #[arg(long, value_name = "N,N,…", value_delimiter = ',', default_values_t = [1, 64, 1024])]
    pub clients: Vec<usize>,
    /// Hold every node process to this share of a CPU, and add clients until throughput stops to grow: what a machine
    /// for each node would give. Then measure a node of each role on a core of its own. Needs control groups
    #[arg(long, value_name = "SHARE")]
    pub slice: Option<String>,
    /// Seconds per measurement
    #[arg(long, value_name = "S", default_value_t = 1.0)]
    pub duration: f64,
    /// Where to write results as JSON
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// How to print; json prints all runs and comparisons as one document
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// `anabranch verify`
#[derive(Debug, Args)]
pub struct Verify {
    /// The protocol's name. With --exhaustive or --against also a file, which needs no compiling: FILE, or FILE:NAME
    #[arg(value_name = "PROTOCOL")]
    pub protocol: String,
    /// How many runs; 1000 if absent. With --against: at most so many lists of requests
    #[arg(long, value_name = "N", conflicts_with = "exhaustive")]
    pub seeds: Option<u64>,
    /// The first seed
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with = "exhaustive")]
    pub first_seed: u64,
    /// What may go wrong: none, delay, all, storm, or kinds, each with its number a run if not the usual:
    /// crash,power,partition=0.5,oneway,break,slow,lag,reorder,skew,disk; `storm` is these and hold; replace is in neither
    #[arg(long, value_name = "KINDS", default_value = "all", conflicts_with_all = ["exhaustive", "against"])]
    pub faults: String,
    /// Under speculative durability: messages between nodes leave before logs are stable
    #[arg(long, conflicts_with_all = ["exhaustive", "against"])]
    pub speculative: bool,
    /// How many nodes, which params, and whether they speculate; if absent three of each role, but one of a role that takes requests unless its
    /// instances talk to each other or are chosen `by` a key. Not with --exhaustive or --against, which take --nodes and --param
    #[arg(long, value_name = "FILE", conflicts_with_all = ["exhaustive", "against"])]
    pub deployment: Option<PathBuf>,
    /// How many nodes of a role, such as participant=3
    #[arg(long, value_name = "ROLE=N,…", value_delimiter = ',', conflicts_with = "deployment")]
    pub nodes: Vec<String>,
    /// Partitions of each instance of a role, such as ender=2
    #[arg(long, value_name = "ROLE=N,…", value_delimiter = ',', conflicts_with = "deployment")]
    pub partitions: Vec<String>,
    /// A value for a param, such as patience=20ms; repeat it for several. It goes before that of --deployment
    #[arg(long, value_name = "NAME=VALUE")]
    pub param: Vec<String>,
    /// Clients in each run; 8, or 2 in a search, or one or two with --against
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub clients: Option<u32>,
    /// Requests in each run, of all clients together; 60, or 2 in a search, or one to four with --against
    #[arg(long, value_name = "N")]
    pub requests: Option<u32>,
    /// Threads; as many as there are cores if absent. Not with --exhaustive or --against
    #[arg(long, value_name = "N", conflicts_with = "search")]
    pub threads: Option<usize>,
    /// Compare every so many runs with the reference interpreter, tick by tick; 0 for none
    #[arg(long, value_name = "N", default_value_t = 50, conflicts_with = "search")]
    pub compare: u64,
    /// So many faults must happen in each run: runs in which fewer did are given more
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with_all = ["exhaustive", "against"])]
    pub least_faults: u64,
    /// So many requests must be answered in each run, else the campaign is vacuous
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with_all = ["exhaustive", "against"])]
    pub least_answered: u64,
    /// Requests that nothing stands in the way of may stay unanswered
    #[arg(long, conflicts_with = "search")]
    pub unanswered: bool,
    /// This request may stay unanswered; the others may not
    #[arg(long, value_name = "REQUEST", conflicts_with = "search")]
    pub may_wait: Vec<String>,
    /// A value for all arguments of this name, in place of drawn ones; repeat it for several
    #[arg(long, value_name = "NAME=VALUE", conflicts_with_all = ["exhaustive", "against"])]
    pub arg: Vec<String>,
    /// Search every order of events of a small scope, instead of many seeds of a large one
    #[arg(long, group = "search")]
    pub exhaustive: bool,
    /// Exhaustive, or with --against: a request, such as 'put("a", 1)' or 'ack(id1)', with the id of the first answer, or 'get("a") at store.1'; repeat it for several. One client asks them in this order; more --clients take turns
    #[arg(long, value_name = "REQUEST", conflicts_with = "requests")]
    pub ask: Vec<String>,
    /// The protocol that this one was made from: whatever this one shows its clients, that one must be able to show
    #[arg(long, value_name = "BASE", group = "search")]
    pub against: Option<String>,
    /// From the source: a further file with types and functions that the rules use
    #[arg(long, value_name = "FILE", requires = "search")]
    pub rust: Vec<PathBuf>,
    /// Exhaustive: at most so many crashes; none if absent. With --against: without it, none in some cases and one in others
    #[arg(long, value_name = "N", requires = "search")]
    pub crashes: Option<u32>,
    /// Exhaustive, or with --against: at most so many timer rows that fire while anything else is under way; none if absent
    #[arg(long, value_name = "N", requires = "search")]
    pub timers: Option<u32>,
    /// Exhaustive, or with --against: at most so many rows of a timer fire in all; without it a timer whose firings are counted, such as one
    /// that draws ballots, makes the search endless. `_` stands for all other timers
    #[arg(long, value_name = "TIMER=N,…", value_delimiter = ',', requires = "search")]
    pub firings: Vec<String>,
    /// Exhaustive, or with --against: how often a client repeats a request declared `resend` that waits while nothing is under way. In a search, all
    /// repeats but one may also come at any other time
    #[arg(long, value_name = "N", default_value_t = 1, requires = "search")]
    pub repeats: u32,
    /// Exhaustive, or with --against: a tick takes at most so many messages, requests and timer rows
    #[arg(long, value_name = "N", default_value_t = 1, requires = "search")]
    #[arg(value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    pub together: usize,
    /// Exhaustive: stop after so many states, ten million if absent, which makes the search of a list of requests incomplete.
    /// It also bounds how many lists are tried; the report names the next. With --against: look
    /// at about so many in all; three million if absent, which takes less than a minute
    #[arg(long, value_name = "N", requires = "search")]
    pub max_states: Option<usize>,
    /// Where to save a run that fails. What a search or a comparison finds is printed
    #[arg(long, value_name = "DIR", default_value = "counterexamples", conflicts_with_all = ["exhaustive", "against"])]
    pub out: PathBuf,
    /// Print the report as one JSON document
    #[arg(long)]
    pub json: bool,
}

/// `anabranch replay`
#[derive(Debug, Args)]
pub struct Replay {
    /// The counterexample
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Draw it as a space-time diagram: an SVG picture, or a page if the name ends in .html
    #[arg(long, value_name = "OUT")]
    pub diagram: Option<PathBuf>,
    /// Write a test that fails as long as the run goes wrong
    #[arg(long, value_name = "OUT")]
    pub test: Option<PathBuf>,
    /// Tell all facts, not only what changes
    #[arg(long)]
    pub verbose: bool,
    /// How to print
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// `anabranch read-atomic`
#[cfg(feature = "protocols")]
#[derive(Debug, Args)]
pub struct ReadAtomic {
    /// Where everything is kept: file:PATH, redis://HOST, postgres://…, s3://BUCKET
    #[arg(long, value_name = "URL", default_value = "file:read-atomic.redb")]
    pub storage: String,
    /// Nodes that take transactions, one thread each
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub nodes: u32,
    /// Where to take requests over HTTP
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7480", value_parser = address)]
    pub http: SocketAddr,
    /// Start no nodes; take requests for those of a running deployment of `read_atomic`
    #[arg(long, value_name = "DEPLOYMENT.toml", conflicts_with_all = ["storage", "nodes", "export", "anomalies", "overhead", "curves"])]
    pub join: Option<PathBuf>,
    /// Ask the service at --http what it does: commits a second, reads from memory, what waits to be deleted, how late nodes hear of
    /// commits
    #[arg(long, conflicts_with_all = ["storage", "nodes", "join", "export", "anomalies", "overhead", "curves"])]
    pub status: bool,
    /// End the service that uses this storage, if there is one; write the newest value of each key under the key itself, for those who read
    /// storage directly; delete what is the nodes' own
    #[arg(long, conflicts_with_all = ["anomalies", "overhead"])]
    pub export: bool,
    /// Serve nobody; write 1, 5 and 10 keys so many times, straight to storage and through a node, and print how long that takes. It
    /// writes keys that begin with `anomalies/`
    #[arg(long, value_name = "TIMES", num_args = 0..=1, default_missing_value = "1000", conflicts_with = "anomalies")]
    pub overhead: Option<u32>,
    /// Serve nobody; run so many transactions over storage as it is, and as many through the nodes, and count who saw half of an
    /// update. It writes keys that begin with `anomalies/`
    #[arg(long, value_name = "TRANSACTIONS", num_args = 0..=1, default_missing_value = "10000")]
    pub anomalies: Option<u32>,
    /// Then go on through the nodes for so many seconds, and say again and again what memory and storage they take, for --anomalies
    #[arg(long = "for", value_name = "SECONDS", default_value_t = 0, requires = "anomalies")]
    pub seconds: u64,
    /// Serve nobody; measure transactions with and without a cache, by their reads, their functions, and by nodes, and draw that. It writes
    /// keys that begin with `anomalies/`
    #[arg(long, value_name = "OUT.svg", conflicts_with_all = ["anomalies", "overhead", "export"])]
    pub curves: Option<PathBuf>,
    /// Clients at the same time, for --anomalies
    #[arg(long, value_name = "N", default_value_t = 40, requires = "anomalies")]
    pub clients: u32,
    /// Milliseconds between two functions of a transaction, for --anomalies
    #[arg(long, value_name = "MS", default_value_t = 5, requires = "anomalies")]
    pub pause: u64,
    /// Functions of a transaction, for --anomalies
    #[arg(long, value_name = "N", default_value_t = 2, requires = "anomalies", value_parser = clap::value_parser!(u32).range(1..=100))]
    pub functions: u32,
    /// Keys that each function writes, for --anomalies
    #[arg(long, value_name = "N", default_value_t = 1, requires = "anomalies", value_parser = clap::value_parser!(u32).range(0..=100))]
    pub writes: u32,
    /// Keys that each function reads, for --anomalies
    #[arg(long, value_name = "N", default_value_t = 2, requires = "anomalies", value_parser = clap::value_parser!(u32).range(0..=100))]
    pub reads: u32,
    /// Bytes of a value, for --anomalies
    #[arg(long, value_name = "N", default_value_t = 4096, requires = "anomalies")]
    pub bytes: usize,
    /// How nodes write their logs to standard error; RUST_LOG says how much: debug, or warn,anabranch=info
    #[arg(long, value_enum, default_value_t)]
    pub log: Format,
}
