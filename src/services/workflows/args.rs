//! The options of `anabranch workflows`. The doc comments are the text of `--help`.

#[cfg(feature = "protocols")]
use super::{HttpAccess, address};
use clap::{Args, Subcommand};
#[cfg(feature = "protocols")]
use std::net::SocketAddr;
use std::path::PathBuf;

/// `anabranch workflows`
#[derive(Debug, Args)]
pub struct Workflows {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: WorkflowsCommand,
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
pub enum WorkflowsCommand {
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
        /// End the run without compensation and release its row locks; for an effect or a compensation that always fails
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
    Serve(Serve),
}

/// `anabranch workflows serve`
#[cfg(feature = "protocols")]
#[derive(Debug, Args)]
pub struct Serve {
    /// The URL of an app, which lists its functions, or one function with its URL: order=http://127.0.0.1:8000/
    #[arg(value_name = "[FUNCTION=]URL", required = true)]
    pub functions: Vec<String>,
    /// Data directory
    #[arg(long, value_name = "FOLDER", default_value = "workflows")]
    pub dir: PathBuf,
    /// Address of the HTTP API
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7490", value_parser = address)]
    pub http: SocketAddr,
    /// Be a worker and the HTTP API of this running deployment, instead of opening a data directory
    #[arg(long, value_name = "FILE", conflicts_with = "dir")]
    pub deployment: Option<PathBuf>,
    /// File with the token to send to functions; the default is the value of ANABRANCH_FUNCTION_TOKEN, or on loopback
    /// one that this user's apps share
    #[arg(long, value_name = "FILE")]
    pub function_token_file: Option<PathBuf>,
    /// Trust these PEM certificates for https:// functions, instead of the system's authorities
    #[arg(long, value_name = "FILE")]
    pub function_ca: Option<PathBuf>,
    #[command(flatten)]
    pub access: HttpAccess,
}
