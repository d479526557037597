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
//! | `tools` | `check`, `verify`, `rewrite`, `bench` and the other subcommands that a node does not need |
//! | `protocols` (default) | `tools`, the library's protocols and its services |
//! | `tls` (default) | encrypted connections and `certify` |
//! | `postgres`, `s3` | storage engines for `read-atomic` |
//!
//! [`args`] lists the subcommands, and [`exit`] the exit codes.

pub mod args;
#[cfg(feature = "tools")]
mod bench;
mod call;
#[cfg(feature = "tls")]
mod certify;
#[cfg(feature = "tools")]
mod check;
mod deploy;
mod deployment;
pub mod exit;
#[cfg(feature = "tools")]
mod explain;
#[cfg(feature = "tools")]
mod fmt;
#[cfg(feature = "tools")]
mod graph;
#[cfg(feature = "protocols")]
mod http_flags;
mod inspect;
#[cfg(feature = "protocols")]
mod kv;
#[cfg(feature = "protocols")]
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
#[cfg(feature = "tools")]
mod replay;
mod rescale;
#[cfg(feature = "tools")]
mod rewrite;
#[cfg(feature = "tools")]
mod source;
mod status;
mod target;
mod trace;
#[cfg(feature = "tools")]
mod verify;
mod workflows;

use anabranch::core::node::Protocol;
use args::{Arguments, Command, Migrate, Tool};
use clap::{ArgMatches, CommandFactory, FromArgMatches, Subcommand};
use exit::{CommandError, Result};
use std::ffi::OsString;
use std::process::ExitCode;

/// Protocols as the command line knows them.
pub type Protocols = [&'static dyn Protocol];

/// The main function of a program that runs protocols: `anabranch_cli::main!(a::protocol(), b::protocol());`.
#[macro_export]
macro_rules! main {
    ($($protocol:expr),* $(,)?) => {
        fn main() -> ::std::process::ExitCode {
            $crate::run(&[$($protocol),*])
        }
    };
}

/// Carries out the command line of this process.
pub fn run(protocols: &Protocols) -> ExitCode {
    run_with(protocols, std::env::args_os())
}

/// Carries out a command line, whose first word is the program's name.
pub fn run_with(protocols: &Protocols, line: impl IntoIterator<Item = OsString>) -> ExitCode {
    end_with_the_reader();
    #[cfg(feature = "protocols")]
    anabranch_log::disk::provide();
    let matches = verbs().get_matches_from(line);
    let preconditions = matches.subcommand_matches("rewrite").is_some_and(|m| m.get_flag("preconditions"));
    let mut flags = &matches;
    while let Some((_, inner)) = flags.subcommand() {
        flags = inner;
    }
    let outcome = match matches.subcommand_matches("migrate") {
        Some(given) => Migrate::from_arg_matches(given).map(|args| migrate::run(&args, protocols)),
        None => Arguments::from_arg_matches(&matches)
            .map(|args| dispatch(args.command, protocols, preconditions, flags)),
    };
    match outcome.unwrap_or_else(|e| e.exit()) {
        Ok(exit) => exit.into(),
        Err(CommandError { exit, message }) => {
            eprintln!("error: {message}");
            exit.into()
        }
    }
}

/// The command line. Its help marks the verbs that are not built in.
fn verbs() -> clap::Command {
    // Not a field of `args::Rewrite`: a new field would break users' struct literals.
    let preconditions = clap::Arg::new("preconditions")
        .long("preconditions")
        .action(clap::ArgAction::SetTrue)
        .help("Also print the preconditions that were checked for each step");
    let command = Arguments::command().mut_subcommand("rewrite", |rewrite| rewrite.arg(preconditions));
    #[cfg(feature = "protocols")]
    let command = command
        .mut_subcommand("read-atomic", read_atomic::attach_flags)
        .mut_subcommand("workflows", |verb| verb.mut_subcommand("serve", workflows::serve::attach_flags));
    command.subcommand(Migrate::command()).mut_subcommands(|verb| {
        if cfg!(feature = "tools") || !Tool::has_subcommand(verb.get_name()) {
            return verb;
        }
        let about = verb.get_about().map(ToString::to_string).unwrap_or_default();
        verb.about(format!("(by `cargo anabranch`) {about}"))
    })
}

/// A reader that went away (`anabranch … | head`) ends the command, without a word. Printing panics then, in whatever
/// verb; the signal that would end other programs must stay ignored, since nodes write to sockets and pipes.
fn end_with_the_reader() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let said = panic.payload_as_str().unwrap_or_default();
        if said.starts_with("failed printing to stdout") && said.contains("Broken pipe") {
            std::process::exit(exit::READER_GONE);
        }
        usual(panic);
    }));
}

/// `flags` are the arguments of the innermost subcommand, including those that [`verbs`] attaches.
fn dispatch(command: Command, protocols: &Protocols, preconditions: bool, flags: &ArgMatches) -> Result {
    match command {
        Command::New(args) => new::run(&args),
        Command::Node(args) => node::run(&args, protocols),
        Command::Deploy(args) => deploy::run(&args, protocols),
        #[cfg(feature = "tls")]
        Command::Certify(args) => certify::run(&args, protocols),
        #[cfg(not(feature = "tls"))]
        Command::Certify(_) => Err(CommandError::usage(
            "this program was built without TLS support\n  help: enable the feature `tls` of `anabranch-cli` in its Cargo.toml",
        )),
        Command::Rescale(args) => rescale::run(&args, protocols),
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
        Command::Kv(args) => kv::run(&args),
        #[cfg(feature = "protocols")]
        Command::ReadAtomic(args) => read_atomic::run(&args, flags),
        Command::Tool(tool) => use_tool(tool, protocols, preconditions),
    }
}

#[cfg(feature = "tools")]
fn use_tool(tool: Tool, protocols: &Protocols, preconditions: bool) -> Result {
    match tool {
        Tool::Check(args) => check::run(&args),
        Tool::Fmt(args) => fmt::run(&args),
        Tool::Graph(args) => graph::run(&args),
        Tool::Explain(args) => explain::run(&args),
        Tool::Rewrite(args) => rewrite::run(&args, preconditions),
        Tool::Verify(args) => verify::run(&args, protocols),
        Tool::Replay(args) => replay::run(&args, protocols),
        Tool::Bench(args) => bench::run(&args, protocols),
    }
}

#[cfg(not(feature = "tools"))]
fn use_tool(_: Tool, _: &Protocols, _: bool) -> Result {
    Err(CommandError::usage(
        "this subcommand is not built into this program, because nodes do not need it\n  \
         help: in a crate created by `anabranch new`, write `cargo anabranch` instead of `cargo run --`; \
         elsewhere, enable the feature `tools` of `anabranch-cli`",
    ))
}
