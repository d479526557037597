//! `anabranch deploy`: runs and supervises the nodes of a deployment as processes on this machine.

pub(crate) mod warnings;

use crate::Protocols;
use crate::args::{Deploy, Format};
use crate::deployment::{enter_environment, installation, load, process, shared};
use crate::exit::{Exit, OrUsage, Result};
use crate::operating::platform;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::{Deployment, Running};
use anabranch::launch::{Event, LaunchOptions, Progress, Supervised};
use anabranch::logging::{self, Stream};
use anyhow::{Context, anyhow, bail};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// How long nodes may take to drain.
const GRACE: Duration = Duration::from_secs(10);

/// Options that start this program as a node, with `subcommand`, which must know the protocol.
pub(crate) fn this_program(subcommand: &str, log: Format) -> Result<LaunchOptions> {
    let log = if log == Format::Json { "json" } else { "text" };
    LaunchOptions::this_program(&[subcommand, "--launched", "--log", log])
        .context("this program cannot be found")
}

/// Runs the subcommand until SIGINT or SIGTERM.
pub fn run(args: &Deploy, protocols: &Protocols) -> Result {
    let (protocol, deployment) = load(&args.deployment, protocols)?;
    if args.check {
        return check(protocol, &deployment);
    }
    if args.target.is_none() {
        enter_environment(&args.deployment)?;
    }
    if !args.stop {
        for warning in warnings::of(protocol, &deployment, &installation(&args.deployment)?, args.target) {
            match args.log {
                Format::Text => eprintln!("warning: {warning}"),
                Format::Json => eprintln!("{}", json!({ "level": "WARN", "message": warning })),
            }
        }
    }
    if let Some(target) = args.target {
        return platform::write(args, target, protocol, &deployment);
    }
    let mut chosen = Vec::new();
    for name in &args.nodes {
        let nodes = process(protocol, &deployment, name)?.nodes();
        // A host is ready without the nodes of its empty member slots.
        let members =
            Vec::from_iter(deployment.present_nodes().into_iter().filter(|node| nodes.contains(node)));
        chosen.extend(if members.is_empty() { nodes } else { members });
    }
    // A second supervisor would overwrite the first one's running file, and tools would no longer find its nodes.
    let lock = File::open(&args.deployment).ok().filter(|_| chosen.is_empty());
    if lock.as_ref().is_some_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock))) {
        let file = args.deployment.display();
        bail!(
            "another `deploy` is already running {file}\n  \
             help: `anabranch status {file}` shows its nodes; to run a second deployment, copy the file"
        );
    }
    let (protocol, options) = (shared(protocol), this_program("node", args.log)?);
    let report = Report::new(args.format, &args.deployment, &deployment, &chosen);
    let nodes = match chosen.is_empty() {
        false => Supervised::some(protocol, deployment, options, &chosen),
        true => Supervised::new(protocol, deployment, options),
    };
    let nodes = nodes.or_usage()?;
    supervise(vec![(nodes, report)], &mut |_, _| {})
}

/// Fails if a node of this program would refuse its data directory. Says whether there is any, for the targets' scripts.
fn check(protocol: &dyn Protocol, deployment: &Deployment) -> Result {
    let (problems, data_dir) = (anabranch::preflight(protocol, deployment), deployment.data_dir.display());
    let line = |(node, error): (Option<String>, _)| {
        format!("{}{error}", node.map_or(String::new(), |node| node + ": "))
    };
    if !problems.is_empty() {
        bail!(Vec::from_iter(problems.into_iter().map(line)).join("\n"));
    }
    match anabranch::founders(protocol, deployment)
        .into_iter()
        .any(|node| anabranch::has_run(deployment, node))
    {
        true => println!("the data in {data_dir} fits this program"),
        false => println!("there is no data in {data_dir}"),
    }
    Ok(Exit::Ok)
}

/// Supervises nodes until SIGINT or SIGTERM. Calls `reconcile` several times a second, which may add and remove nodes. The
/// second argument of `reconcile` is true in the last call.
pub(crate) fn supervise(
    mut all: Vec<(Supervised, Report)>,
    reconcile: &mut dyn FnMut(&mut Vec<(Supervised, Report)>, bool),
) -> Result {
    until_stopped(|| {
        let turn = Duration::from_millis(100) / all.len().max(1) as u32;
        for (nodes, report) in &mut all {
            nodes.watch(turn, &mut |event| report.event(event));
        }
        reconcile(&mut all, false);
        for (nodes, report) in &mut all {
            report.publish(nodes.deployment());
            // Report readiness only after the addresses are published: a script that waits for it connects immediately.
            report.all_ready();
        }
    })?;
    // A node that has just been removed exits by itself, which is not a failure.
    reconcile(&mut all, true);
    let mut unclean = Vec::new();
    // Stop all nodes concurrently, so that each can still reach the others while it drains.
    let stop = |(nodes, report): (Supervised, Report)| {
        report.print_overall("stopping");
        (std::thread::spawn(|| nodes.stop(GRACE)), report)
    };
    for (stopping, report) in all.into_iter().map(stop).collect::<Vec<_>>() {
        let ended = stopping.join().expect("it does not panic");
        report.print_overall("stopped");
        unclean.extend(ended.iter().filter(|e| !e.orderly).map(|e| format!("{}: {}", e.name, e.how)));
    }
    logging::flush();
    if unclean.is_empty() { Ok(Exit::Ok) } else { Err(anyhow!(unclean.join("\n"))) }
}

/// A single-threaded Tokio runtime, for subcommands that connect to nodes.
pub(crate) fn runtime() -> Result<Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

/// Calls `turn` repeatedly until SIGINT or SIGTERM.
pub(crate) fn until_stopped(mut turn: impl FnMut()) -> Result<()> {
    let runtime = runtime()?;
    let mut stop = Stop::new(runtime.handle())?;
    while !runtime.block_on(stop.within(Duration::from_millis(1))) {
        turn();
    }
    Ok(())
}

/// Listens for SIGINT and SIGTERM.
pub(crate) struct Stop {
    interrupt: Signal,
    terminate: Signal,
}

impl Stop {
    pub fn new(runtime: &tokio::runtime::Handle) -> Result<Stop> {
        let _inside = runtime.enter();
        Ok(Stop { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }
    async fn within(&mut self, time: Duration) -> bool {
        tokio::time::timeout(time, self.received()).await.is_ok()
    }
    /// Waits for either signal.
    pub async fn received(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Prints a line for each supervisor event, and maintains the running file.
pub(crate) struct Report {
    format: Format,
    /// The contents of the running file, except for the addresses.
    running: Running,
    /// The deployment file. `stem` is the path from which the running file's name is derived.
    file: PathBuf,
    stem: PathBuf,
    /// The contents last written to the running file. `writing` receives the result of a write in progress.
    written: Running,
    writing: Option<Receiver<io::Result<()>>>,
    /// The started nodes that have not been ready yet. `None` once all have been reported as ready.
    awaited: Option<BTreeSet<String>>,
    /// Provides the names of the nodes.
    deployment: Deployment,
    /// Whether other deployments with the same node names report to the same output.
    with_deployment_name: bool,
    /// Whether this report covers only some of the supervised nodes, and so omits the events about all nodes.
    for_subset: bool,
    /// The nodes that have neither started listening nor exited yet.
    pub(crate) starting: BTreeSet<String>,
}

impl Report {
    /// Creates a report for `nodes` of the deployment in `file`, or for all its nodes if `nodes` is empty.
    pub(crate) fn new(format: Format, file: &Path, deployment: &Deployment, nodes: &[NodeIndex]) -> Report {
        let (nodes, stem) = match nodes {
            [] => (deployment.present_nodes(), file.to_path_buf()),
            [first, ..] => (nodes.to_vec(), Running::path_for_subset(file, &deployment.node_name(*first))),
        };
        let nodes = nodes.iter().map(|&node| deployment.node_name(node));
        Report {
            format,
            running: Running { supervisor_pid: std::process::id(), ..Running::default() },
            file: file.to_path_buf(),
            stem,
            written: Running::default(),
            writing: None,
            awaited: Some(nodes.clone().collect()),
            deployment: deployment.clone(),
            with_deployment_name: false,
            for_subset: false,
            starting: nodes.collect(),
        }
    }

    /// Omits the events about all nodes.
    #[cfg(feature = "protocols")]
    pub(crate) fn for_subset(mut self) -> Report {
        self.for_subset = true;
        self
    }

    /// Writes the running file, which tells tools the nodes' addresses and why nodes are down. Writes happen on another
    /// thread, one at a time, because a hung disk must not prevent node restarts.
    fn publish(&mut self, deployment: &Deployment) {
        let Some(addresses) = deployment.addresses() else { return };
        let running = Running { addresses, ..self.running.clone() };
        let mut timeout = Duration::ZERO;
        if running != self.written && self.writing.is_none() {
            // Wait for the write if clients need it to find the nodes, that is, unless all addresses are fixed.
            let fixed = self.deployment.addresses().is_some_and(|fixed| fixed == running.addresses);
            if !fixed && running.addresses != self.written.addresses {
                timeout = GRACE;
            }
            self.written = running.clone();
            let ((done, outcome), file, stem) = (channel(), self.file.clone(), self.stem.clone());
            // If the deployment file is gone, its volume may be unmounted: do not write under the mount point.
            let write = move || done.send(if file.exists() { running.write(&stem) } else { Ok(()) });
            let thread = std::thread::Builder::new().spawn(write);
            self.writing = thread.ok().map(|_| outcome);
        }
        let Some(Ok(outcome)) = self.writing.as_ref().map(|outcome| outcome.recv_timeout(timeout)) else {
            return;
        };
        self.writing = None;
        if let Err(error) = outcome {
            let file = Running::path(&self.stem);
            self.print(json!({ "event": "unwritten", "file": file, "error": error.to_string() }), || {
                format!(
                    "{} cannot be written: {error}; `call` and `status` need it to find the nodes",
                    file.display()
                )
            });
        }
    }

    fn print_overall(&self, event: &str) {
        if !self.for_subset {
            self.print(json!({ "event": event }), || event.to_string());
        }
    }

    /// Reports once that all nodes are ready, as soon as they are.
    fn all_ready(&mut self) {
        if self.awaited.take_if(|awaited| awaited.is_empty()).is_some() && !self.for_subset {
            let protocol = &self.deployment.protocol;
            let value = json!({ "event": "running", "protocol": protocol });
            self.print(value, || format!("{protocol} is ready; Ctrl-C stops it"));
        }
    }

    /// Adds the deployment's name to each line.
    #[cfg(feature = "protocols")]
    pub(crate) fn with_deployment_name(mut self) -> Report {
        self.with_deployment_name = true;
        self
    }

    fn event(&mut self, event: Event) {
        match event {
            Event::Progress(Progress::Listening { node, address, pid }) => {
                self.starting.remove(&node);
                let value = json!({ "event": "listening", "node": node, "address": address, "pid": pid });
                self.print(value, || format!("{node} is listening on {address} (process {pid})"));
            }
            Event::Progress(Progress::Ready { node }) => {
                self.running.down.remove(&node);
                self.print(json!({ "event": "ready", "node": node }), || format!("{node} is ready"));
                self.awaited.iter_mut().for_each(|awaited| _ = awaited.remove(&node));
            }
            Event::Progress(Progress::Down { node, how, after }) => {
                self.ended(&node, std::slice::from_ref(&node), &how, after, &[])
            }
            Event::Ended(ended, follows) => {
                let (after, with) = follows.map_or_else(Default::default, |f| (f.after, f.with));
                let names =
                    |nodes: &[NodeIndex]| Vec::from_iter(nodes.iter().map(|&n| self.deployment.node_name(n)));
                let (nodes, with) = (names(&ended.nodes), names(&with));
                self.ended(&ended.name, &nodes, &ended.how, after, &with);
            }
        }
    }

    /// Reports the exit of a node or a host. It had these `nodes`, and those `with` share their fate.
    fn ended(&mut self, name: &str, nodes: &[String], how: &str, after: Duration, with: &[String]) {
        self.starting.retain(|node| !nodes.contains(node) && !with.contains(node));
        let value = json!({ "event": "ended", "node": name, "how": how, "restart_in_s": after.as_secs(), "with": with });
        self.print(value, || {
            let with = if with.is_empty() {
                String::new()
            } else {
                format!(", together with {} (shared fate)", with.join(", "))
            };
            let when = match after.as_secs() {
                0 => "now".to_string(),
                seconds => format!("in {seconds} s"),
            };
            format!("{name} exited: {how}; restarting {when}{with}")
        });
        let fate = format!("it shares fate with {name}, which exited");
        self.running.down.extend(with.iter().map(|other| (other.clone(), fate.clone())));
        self.running.down.extend(nodes.iter().map(|node| (node.clone(), how.to_string())));
    }

    fn print(&self, mut value: Value, text: impl Fn() -> String) {
        let mut of = String::new();
        if self.with_deployment_name {
            of = format!("{}: ", self.deployment.name);
            value["deployment"] = json!(self.deployment.name);
        }
        // Supervision continues even if the output is closed or the terminal is paused.
        match self.format {
            Format::Json => logging::print(Stream::Out, format!("{value}\n")),
            Format::Text => logging::print(Stream::Error, format!("{of}{}\n", text())),
        }
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        let _ = self.writing.take().map(|outcome| outcome.recv_timeout(GRACE));
        // If this supervisor never wrote the running file, the file may belong to another supervisor.
        if self.written != Running::default() {
            Running::remove(&self.stem);
        }
    }
}
