//! The part of `anabranch scale` that is compiled with a user's protocol.
//!
//! `scale` copies the user's crate and replaces `anabranch_cli::main!` with this crate's [`main!`](crate::main). The
//! resulting program reads one [`Job`] or [`Availability`] from standard input, and writes [`WorkerMessage`] lines or its
//! [`Outages`] to standard output, all as JSON. It also serves as the nodes that it starts.

mod availability;
mod error;
mod job;
#[doc(hidden)]
pub mod probe;
mod profile;

pub use availability::{Availability, Fatal, Outages};
pub use job::{Compared, Experiment, Job, Verdict, WorkerMessage};
pub use profile::NodeProfile;
pub use profile::{Column, Profiled};

use anabranch::core::node::Protocol;
use error::JobError;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

/// The main function of a worker. It takes the same arguments as `anabranch_cli::main!`.
#[macro_export]
macro_rules! main {
    ($($protocol:expr),* $(,)?) => {
        fn main() -> ::std::process::ExitCode {
            $crate::worker::run(&[$($protocol),*])
        }
    };
}

/// Runs a job, or a node. If several protocols have the same name, the first is used.
pub fn run(protocols: &[&'static dyn Protocol]) -> ExitCode {
    #[cfg(feature = "replicas")]
    anabranch_multi_paxos::replicas::provide();
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [_node, probes @ ..] = &args[..] {
        probe::begin(probes.first().map(String::as_str));
        let shared = |protocol: &&'static dyn Protocol| Arc::new(*protocol) as Arc<dyn Protocol>;
        let code = anabranch::launch::child(|name| protocols.iter().find(|p| p.name == name).map(shared));
        if let [_, directory] = probes {
            probe::write(Path::new(directory));
        }
        std::process::exit(code);
    }
    let job = serde_json::from_reader(std::io::stdin()).map_err(JobError::Unreadable);
    let outcome = job.and_then(|job| match job {
        AnyJob::Job(job) => job.run(protocols).map(|message| send(&message)),
        AnyJob::Availability(job) => job.run(protocols).map(|outages| send(&outages)),
    });
    outcome.unwrap_or_else(|error| send(&WorkerMessage::Failed(error.to_string())));
    ExitCode::SUCCESS
}

#[derive(serde::Deserialize)]
#[serde(untagged)]
enum AnyJob {
    Job(Job),
    Availability(Availability),
}

/// Writes one line of JSON to standard output. Errors are ignored, because `scale` fails if it receives no result.
fn send(message: &impl serde::Serialize) {
    if let Ok(line) = serde_json::to_string(message) {
        let _ = writeln!(std::io::stdout(), "\n{line}");
    }
}
