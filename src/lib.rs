//! The `anabranch` command as a library. One line in `main.rs` gives a crate the same subcommands for its own protocols.
//!
//! ```no_run
//! anabranch::protocol! {
//!     protocol echo;
//!     role server;
//!     request echo(text: String) -> (text: String) at server;
//!     at server {
//!         reply echo(req, text) <~ echo(req, text);
//!     }
//! }
//!
//! anabranch_cli::main!(echo::protocol());
//! ```
//!
//! | Feature | Adds |
//! |---|---|
//! | `verify` | `check`, `fmt`, `graph`, `verify` and `replay` |
//! | `bench` | `bench` |
//! | `rewrite` | the feature `verify`, and `explain`, `rewrite` and `scale` |
//! | `tools` | these three, which a node does not need |
//! | `protocols` (default) | `tools`, the library's protocols and its services |
//! | `tls` (default) | encrypted connections and `certify` |
//! | `gateway` | `gateway`, which serves a protocol's requests over HTTP; part of `protocols` |
//! | `postgres`, `s3` | storage engines for `read-atomic` |
//!
//! [`args`] lists the subcommands, and [`exit`] the exit codes.

pub mod args;
#[cfg(feature = "bench")]
mod bench;
mod call;
#[cfg(feature = "tls")]
mod certify;
#[cfg(feature = "verify")]
mod check;
mod deploy;
mod deployment;
pub mod exit;
#[cfg(feature = "rewrite")]
mod explain;
#[cfg(feature = "verify")]
mod fmt;
#[cfg(feature = "gateway")]
mod gateway;
#[cfg(feature = "verify")]
mod generated;
#[cfg(feature = "verify")]
mod graph;
#[cfg(feature = "gateway")]
mod http_flags;
mod init;
mod inspect;
#[cfg(feature = "protocols")]
mod kv;
#[cfg(feature = "verify")]
pub mod library;
#[cfg(feature = "protocols")]
mod log;
mod member;
mod migrate;
mod new;
mod node;
#[cfg(feature = "protocols")]
mod read_atomic;
mod replace;
#[cfg(feature = "verify")]
mod replay;
mod rescale;
#[cfg(feature = "rewrite")]
mod rewrite;
#[cfg(feature = "rewrite")]
mod scale;
#[cfg(feature = "verify")]
mod source;
mod status;
mod target;
mod trace;
#[cfg(feature = "verify")]
mod verify;
mod workflows;
#[cfg(any(feature = "bench", feature = "rewrite"))]
mod workload;

use anabranch::core::node::Protocol;
use args::{Arguments, Command, Gateway, Migrate, MoreBench, MoreRescale, MoreRewrite, Scale, Tool};
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use exit::{CommandError, Result};
use std::ffi::OsString;
use std::process::ExitCode;

/// The protocols that are compiled into a program, which subcommands look up by name.
pub type Protocols = [&'static dyn Protocol];

/// Defines `main` for a program that runs protocols: `anabranch_cli::main!(a::protocol(), b::protocol());`.
#[macro_export]
macro_rules! main {
    ($($protocol:expr),* $(,)?) => {
        fn main() -> ::std::process::ExitCode {
            $crate::run(&[$($protocol),*])
        }
    };
}

/// Parses and runs the command line of this process.
pub fn run(protocols: &Protocols) -> ExitCode {
    run_with(protocols, std::env::args_os())
}

/// Parses and runs the command line `line`, whose first item is the program's name.
pub fn run_with(protocols: &Protocols, line: impl IntoIterator<Item = OsString>) -> ExitCode {
    exit_on_broken_pipe();
    #[cfg(feature = "log-storage")]
    anabranch_log::disk::provide();
    let matches = parser().get_matches_from(line);
    let mut flags = &matches;
    while let Some((_, inner)) = flags.subcommand() {
        flags = inner;
    }
    let outcome = match matches.subcommand() {
        Some((name, _)) if let Some(feature) = missing_feature(name) => Ok(Err(not_built(feature))),
        Some(("migrate", given)) => {
            Migrate::from_arg_matches(given).map(|args| migrate::run(&args, protocols))
        }
        Some(("gateway", given)) => {
            Gateway::from_arg_matches(given).map(|args| gateway(&args, given, protocols))
        }
        #[cfg(feature = "rewrite")]
        Some(("scale", given)) => {
            Scale::from_arg_matches(given).map(|args| source::on_large_stack(|| scale::run(&args)))
        }
        _ => Arguments::from_arg_matches(&matches).map(|args| dispatch(args.command, protocols, flags)),
    };
    match outcome.unwrap_or_else(|e| e.exit()) {
        Ok(exit) => exit.into(),
        Err(CommandError { exit, message }) => {
            eprintln!("error: {message}");
            exit.into()
        }
    }
}

/// Builds the command-line parser. Its help marks the subcommands that are not built into this program.
fn parser() -> clap::Command {
    // These are not part of `Arguments`: a new field or variant there would break users' struct literals and matches.
    let with = |command: clap::Command, name: &str, more: clap::Command| {
        command.mut_subcommand(name, |verb| verb.args(more.get_arguments()))
    };
    let command = with(Arguments::command(), "rewrite", MoreRewrite::command());
    let command = with(command, "bench", MoreBench::command());
    let command = with(command, "rescale", MoreRescale::command());
    let gateway = Gateway::command();
    #[cfg(feature = "gateway")]
    let gateway = gateway.args(http_flags::front());
    #[cfg(feature = "protocols")]
    let command = with(command, "kv", args::MoreKv::command())
        .mut_subcommand("read-atomic", read_atomic::attach_flags)
        .mut_subcommand("workflows", |verb| verb.mut_subcommand("serve", workflows::serve::attach_flags));
    command.subcommands([Scale::command(), Migrate::command(), gateway]).mut_subcommands(|verb| {
        if missing_feature(verb.get_name()).is_none() {
            return verb;
        }
        let about = verb.get_about().map(ToString::to_string).unwrap_or_default();
        verb.about(format!("(by `cargo anabranch`) {about}"))
    })
}

/// Makes the command exit silently if standard output is closed (`anabranch … | head`), which makes `println!` panic in
/// any subcommand. Other programs exit on SIGPIPE, but here that signal must stay ignored, because nodes write to
/// sockets and pipes.
fn exit_on_broken_pipe() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let said = panic.payload_as_str().unwrap_or_default();
        if said.starts_with("failed printing to stdout") && said.contains("Broken pipe") {
            std::process::exit(exit::READER_GONE);
        }
        usual(panic);
    }));
}

/// Runs `command`. `flags` are the arguments of the innermost subcommand, including those that [`parser`] attaches.
fn dispatch(command: Command, protocols: &Protocols, flags: &ArgMatches) -> Result {
    match command {
        Command::New(args) => new::run(&args),
        Command::Init(args) => init::run(&args, protocols),
        Command::Node(args) => node::run(&args, protocols),
        Command::Deploy(args) => deploy::run(&args, protocols),
        #[cfg(feature = "tls")]
        Command::Certify(args) => certify::run(&args, protocols),
        #[cfg(not(feature = "tls"))]
        Command::Certify(_) => Err(CommandError::usage(
            "this program was built without TLS support\n  help: build it with `--features anabranch-cli/tls`, or enable that feature in its Cargo.toml",
        )),
        Command::Rescale(args) => rescale::run(&args, &more(flags)?, protocols),
        Command::Replace(args) => replace::run(&args, protocols),
        Command::Member(args) => member::run(&args, protocols),
        Command::Call(args) => call::run(&args, protocols),
        Command::Inspect(args) => inspect::run(&args, protocols),
        #[cfg(feature = "protocols")]
        Command::Log(args) => log::run(&args, protocols),
        Command::Status(args) => status::run(&args, protocols),
        Command::Trace(args) => trace::run(&args, protocols),
        Command::Workflows(args) => workflows::run(&args, protocols, flags),
        #[cfg(feature = "protocols")]
        Command::Kv(args) => kv::run(&args, &more(flags)?),
        #[cfg(feature = "protocols")]
        Command::ReadAtomic(args) => read_atomic::run(&args, flags),
        Command::Tool(tool) => use_tool(tool, protocols, flags),
    }
}

/// Parses the additional options that [`parser`] has attached to a subcommand.
fn more<T: FromArgMatches>(flags: &ArgMatches) -> Result<T> {
    T::from_arg_matches(flags).map_err(|error| CommandError::usage(error.to_string()))
}

#[cfg_attr(not(feature = "tools"), allow(unused_variables))]
fn use_tool(tool: Tool, protocols: &Protocols, flags: &ArgMatches) -> Result {
    #[cfg(feature = "verify")]
    use source::on_large_stack;
    match &tool {
        #[cfg(feature = "verify")]
        Tool::Check(args) => on_large_stack(|| check::run(args)),
        #[cfg(feature = "verify")]
        Tool::Fmt(args) => on_large_stack(|| fmt::run(args)),
        #[cfg(feature = "verify")]
        Tool::Graph(args) => on_large_stack(|| graph::run(args)),
        #[cfg(feature = "verify")]
        Tool::Verify(args) => on_large_stack(|| verify::run(args, protocols)),
        #[cfg(feature = "verify")]
        Tool::Replay(args) => on_large_stack(|| replay::run(args, protocols)),
        #[cfg(feature = "rewrite")]
        Tool::Explain(args) => on_large_stack(|| explain::run(args)),
        #[cfg(feature = "rewrite")]
        Tool::Rewrite(args) => on_large_stack(|| rewrite::run(args, &more(flags)?)),
        #[cfg(feature = "bench")]
        Tool::Bench(args) => bench::run(args, &more(flags)?, protocols),
        #[cfg(not(all(feature = "rewrite", feature = "bench")))]
        _ => Err(not_built("tools")),
    }
}

/// The feature that a subcommand needs, if this program was built without it.
fn missing_feature(subcommand: &str) -> Option<&'static str> {
    let (feature, is_enabled) = match subcommand {
        "check" | "fmt" | "graph" | "verify" | "replay" => ("verify", cfg!(feature = "verify")),
        "explain" | "rewrite" | "scale" => ("rewrite", cfg!(feature = "rewrite")),
        "bench" => ("bench", cfg!(feature = "bench")),
        _ => return None,
    };
    (!is_enabled).then_some(feature)
}

fn not_built(feature: &str) -> CommandError {
    CommandError::usage(format!(
        "this subcommand is not built into this program, because nodes do not need it\n  \
         help: in a crate created by `anabranch new`, write `cargo anabranch` instead of `cargo run --`; \
         elsewhere, build with `--features anabranch-cli/{feature}`",
    ))
}

#[cfg(feature = "gateway")]
use gateway::run as gateway;

#[cfg(not(feature = "gateway"))]
fn gateway(_: &Gateway, _: &ArgMatches, _: &Protocols) -> Result {
    Err(without_gateway())
}

fn without_gateway() -> CommandError {
    CommandError::usage(
        "this program was built without the gateway\n  \
         help: build it with `--features anabranch-cli/gateway`, or enable that feature in its Cargo.toml",
    )
}
