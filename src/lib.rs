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
//! | `replicas` | the setting `replicas` of deployment files; part of `protocols` |
//! | `gateway` | `gateway`, which serves a protocol's requests over HTTP; part of `protocols` |
//! | `postgres`, `s3` | storage engines for `read-atomic` |

// `--help` also lists the subcommands that are not built in, whose options nothing reads.
#[cfg_attr(not(all(feature = "protocols", feature = "tls")), allow(dead_code, unused_imports))]
mod args;
mod deployment;
mod exit;
#[cfg(feature = "verify")]
mod generated;
#[cfg(feature = "gateway")]
mod http_flags;
#[cfg(feature = "verify")]
#[doc(hidden)]
pub mod library;
mod operating;
mod scaling;
mod services;
#[cfg(feature = "verify")]
mod source;
mod table;
mod testing;
mod writing;

use anabranch::core::node::Protocol;
use args::{Arguments, Command};
use clap::{CommandFactory, FromArgMatches};
use exit::{Result, usage};
use std::ffi::OsString;
use std::process::ExitCode;

/// The protocols that are compiled into a program, which subcommands look up by name.
type Protocols = [&'static dyn Protocol];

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
pub fn run(protocols: &[&'static dyn Protocol]) -> ExitCode {
    run_with(protocols, std::env::args_os())
}

/// Parses and runs the command line `line`, whose first item is the program's name.
#[doc(hidden)]
pub fn run_with(protocols: &[&'static dyn Protocol], line: impl IntoIterator<Item = OsString>) -> ExitCode {
    exit_on_broken_pipe();
    #[cfg(feature = "log-storage")]
    anabranch_log::disk::provide();
    #[cfg(feature = "replicas")]
    anabranch_multi_paxos::replicas::provide();
    let matches = parser().get_matches_from(line);
    let arguments = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let outcome = match matches.subcommand_name().and_then(missing_feature) {
        Some(feature) => Err(not_built(feature)),
        None => dispatch(&arguments.command, protocols),
    };
    let exit = outcome.unwrap_or_else(|error| {
        eprintln!("error: {}", exit::describe(&error));
        exit::Exit::of(&error)
    });
    exit.into()
}

/// Builds the command-line parser. Its help marks the subcommands that are not built into this program.
fn parser() -> clap::Command {
    Arguments::command().mut_subcommands(|subcommand| {
        if missing_feature(subcommand.get_name()).is_none() {
            return subcommand;
        }
        let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
        subcommand.about(format!("(by `cargo anabranch`) {about}"))
    })
}

/// Makes the command exit silently if standard output is closed (`anabranch … | head`), which makes `println!` panic in
/// any subcommand. Other programs exit on SIGPIPE, but here that signal must stay ignored, because nodes write to
/// sockets and pipes.
fn exit_on_broken_pipe() {
    let previous = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.payload_as_str().unwrap_or_default();
        if message.starts_with("failed printing to stdout") && message.contains("Broken pipe") {
            std::process::exit(exit::READER_GONE);
        }
        previous(panic);
    }));
}

fn dispatch(command: &Command, protocols: &Protocols) -> Result {
    match command {
        Command::New(args) => writing::new::run(args),
        #[cfg(feature = "verify")]
        Command::Check(args) => source::on_large_stack(|| writing::check::run(args)),
        #[cfg(feature = "verify")]
        Command::Fmt(args) => source::on_large_stack(|| writing::fmt::run(args)),
        #[cfg(feature = "verify")]
        Command::Graph(args) => source::on_large_stack(|| writing::graph::run(args)),
        #[cfg(feature = "rewrite")]
        Command::Explain(args) => source::on_large_stack(|| scaling::explain::run(args)),
        #[cfg(feature = "rewrite")]
        Command::Rewrite(args) => source::on_large_stack(|| scaling::rewrite::run(args)),
        #[cfg(feature = "verify")]
        Command::Verify(args) => source::on_large_stack(|| testing::verify::run(args, protocols)),
        #[cfg(feature = "verify")]
        Command::Replay(args) => source::on_large_stack(|| testing::replay::run(args, protocols)),
        #[cfg(feature = "bench")]
        Command::Bench(args) => scaling::bench::run(args, protocols),
        Command::Init(args) => operating::init::run(args, protocols),
        Command::Place(args) => operating::place::run(args, protocols),
        Command::Node(args) => operating::node::run(args, protocols),
        Command::Deploy(args) => operating::deploy::run(args, protocols),
        #[cfg(feature = "tls")]
        Command::Certify(args) => operating::certify::run(args, protocols),
        #[cfg(not(feature = "tls"))]
        Command::Certify(_) => Err(usage(
            "this program was built without TLS support\n  help: build it with `--features anabranch-cli/tls`, or enable that feature in its Cargo.toml",
        )),
        Command::Rescale(args) => operating::rescale::run(args, protocols),
        Command::Replace(args) => operating::replace::run(args, protocols),
        Command::Backup(args) => operating::backup::run(args, protocols),
        Command::Restore(args) => operating::restore::run(args, protocols),
        Command::Member(args) => operating::member::run(args, protocols),
        Command::Call(args) => operating::call::run(args, protocols),
        Command::Inspect(args) => operating::inspect::run(args, protocols),
        #[cfg(feature = "protocols")]
        Command::Log(args) => services::log::run(args, protocols),
        Command::Status(args) => operating::status::run(args, protocols),
        Command::Trace(args) => operating::trace::run(args, protocols),
        Command::Workflows(args) => services::workflows::run(args, protocols),
        #[cfg(feature = "protocols")]
        Command::Kv(args) => services::kv::run(args),
        #[cfg(feature = "protocols")]
        Command::ReadAtomic(args) => services::read_atomic::run(args),
        #[cfg(feature = "rewrite")]
        Command::Scale(args) => source::on_large_stack(|| scaling::scale::run(args)),
        Command::Migrate(args) => operating::migrate::run(args, protocols),
        #[cfg(feature = "gateway")]
        Command::Gateway(args) => operating::gateway::run(args, protocols),
        #[cfg(not(feature = "gateway"))]
        Command::Gateway(_) => Err(without_gateway()),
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

fn not_built(feature: &str) -> anyhow::Error {
    usage(format!(
        "this subcommand is not built into this program, because nodes do not need it\n  \
         help: in a crate created by `anabranch new`, write `cargo anabranch` instead of `cargo run --`; \
         elsewhere, build with `--features anabranch-cli/{feature}`",
    ))
}

fn without_gateway() -> anyhow::Error {
    usage(
        "this program was built without the gateway\n  \
         help: build it with `--features anabranch-cli/gateway`, or enable that feature in its Cargo.toml",
    )
}
