//! [`Workflows`], the handle with which a program embeds a node, or connects to nodes, and controls runs.

use crate::ctx::Signal;
use crate::error::TooLarge;
use crate::failure::final_error;
use crate::remote::{Apps, DiscoveryError, repeated};
use crate::replay::{ANY_SIGNAL, Definition, Worker, Workflow, args_of, protocol, result_of, signal_of};
use crate::rules::workflows::{self, Client};
use crate::signature::Shape;
use crate::step::{Given, NoResult, Run, State, Text, Told};
use anabranch::client::{CallError, ConnectError};
use anabranch::control::{Control, QueryError};
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::{Deployment, DeploymentFile};
use anabranch::embed::{LocalCluster, SupervisedCluster};
use anabranch::json::Json;
use anabranch::{Bytes, Data, StartError, kept};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The delay before retrying a request that got no response.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);
/// A request that waits for a result is resent after this time. Nodes keep such a request for twice as long.
const RESEND_AFTER: Duration = Duration::from_secs(300);

/// The name of the deployment file in a data directory.
const FILE: &str = "workflows.toml";

/// What a request needs besides its texts and its value: headers and length prefixes.
const ENVELOPE: usize = 128;
/// Arguments leave this much of a frame free.
const ARGUMENTS_MARGIN: usize = 4096;

/// A handle that starts runs and waits for them. Tasks and threads can share it.
pub struct Workflows {
    client: Client,
    /// The embedded node, if any, and the file that [`write_deployment_file`] has locked.
    node: Option<(SupervisedCluster, File)>,
    deployment: Deployment,
    /// The protocol, with the functions that this process knows.
    protocol: &'static dyn Protocol,
    shapes: Shapes,
}

/// The argument, result and signal types of the functions that a process knows.
#[derive(Default)]
struct Shapes {
    defined: BTreeMap<String, Shape>,
    /// All values of their functions are JSON.
    apps: Vec<Arc<Apps>>,
}

/// Returns the protocol with these functions, and their types.
fn protocol_with(definitions: impl IntoIterator<Item = Definition>) -> (&'static dyn Protocol, Shapes) {
    let definitions: Vec<Definition> = definitions.into_iter().collect();
    let defined = definitions.iter().flat_map(|definition| definition.shapes.clone()).collect();
    let apps = definitions.iter().filter_map(|definition| definition.apps.clone()).collect();
    (protocol(definitions), Shapes { defined, apps })
}

/// The reason why a request is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refused(pub String);

/// The result of [`Workflows::list`].
#[derive(Clone, Debug, Default)]
pub struct Listed {
    /// Each run's key, function, start time in milliseconds since 1970, and state. Results are empty here; use
    /// [`Workflows::show`] for them.
    pub runs: Vec<(String, String, u64, State)>,
    /// The nodes that did not respond, each with the reason. Their runs are missing from `runs`.
    pub unresponsive: Vec<String>,
}

impl Workflows {
    /// Runs functions in this process, with all state in the data directory `data_dir`. Unfinished runs there are
    /// resumed.
    ///
    /// The embedded node has no replicas. It records its loopback port in `workflows.toml`, for tools and workers of
    /// the same user, and rewrites that file at each start. `anabranch rescale` takes the data directory in place of a
    /// deployment file.
    ///
    /// On a full disk, runs stall until there is space. Warnings need a `tracing` subscriber.
    ///
    /// # Errors
    /// If the directory cannot be used, or another process is using it.
    pub async fn open(
        data_dir: impl AsRef<Path>,
        definitions: impl IntoIterator<Item = Definition>,
    ) -> Result<Workflows, StartError> {
        let (protocol, shapes) = protocol_with(definitions);
        // Reuses the previous partitions and addresses: the directory may have been rescaled, and workers know the old
        // addresses.
        let previous =
            DeploymentFile::read(&data_dir.as_ref().join(FILE)).and_then(|file| file.resolve(protocol)).ok();
        let nodes = previous.as_ref().map_or(1, |previous| previous.roles[0].partitions);
        let on_any_ports =
            Deployment::local(protocol, &[1]).with_partitions("shard", nodes).durable_in(data_dir.as_ref());
        let mut on_same_ports = on_any_ports.clone();
        if let Some(addresses) =
            previous.and_then(|previous| previous.addresses()).filter(|all| all.len() == nodes as usize)
        {
            on_same_ports.set_addresses(&addresses);
        }
        let node = match LocalCluster::start(Arc::new(protocol), on_same_ports) {
            Err(error @ (StartError::PortInUse { .. } | StartError::Bind { .. })) => {
                let node = LocalCluster::start(Arc::new(protocol), on_any_ports)?;
                tracing::warn!(
                    "it listens elsewhere now, so workers and clients in other processes must be restarted: {error}"
                );
                node
            }
            node => node?,
        };
        let locked_file = write_deployment_file(data_dir.as_ref(), node.deployment())?;
        let found = Workflows::connect(node.deployment()).await;
        let found = found.map_err(|error| StartError::Io(std::io::Error::other(error)))?;
        Ok(Workflows { node: Some((node.supervised()?, locked_file)), protocol, shapes, ..found })
    }

    /// Connects to the nodes of a deployment, which have their own functions.
    ///
    /// # Errors
    /// If no node can be reached.
    pub async fn connect(deployment: &Deployment) -> Result<Workflows, ConnectError> {
        let Client(client) = Client::connect(deployment).await?;
        let client = Client(client.with_timeout(RESEND_AFTER));
        Ok(Workflows {
            client,
            node: None,
            deployment: deployment.clone(),
            protocol: workflows::protocol(),
            shapes: Shapes::default(),
        })
    }

    /// Registers the types of functions that run in other processes, so that the [HTTP API](crate::http) can convert
    /// their values.
    pub fn with_signatures(self, definitions: impl IntoIterator<Item = Definition>) -> Workflows {
        let (protocol, shapes) = protocol_with(definitions);
        Workflows { protocol, shapes, ..self }
    }

    /// Makes this process a worker until `stop` completes. It then finishes the steps that it has begun, and returns.
    ///
    /// Any number of workers may join and leave. They get the runs whose function is not in the nodes' own program.
    ///
    /// A run goes to the least loaded worker that has its function, and stays there. While no worker has it, the run
    /// counts as failing. Each step costs an fsync, and its result must fit in `frame_bytes`. If a function blocks the
    /// worker's thread, its steps fail after 90 seconds and move to other workers, including the one that blocks.
    ///
    /// # Errors
    /// If no node can be reached at the start. Later, the worker waits for nodes to return.
    ///
    /// # Panics
    /// If two functions have the same name.
    pub async fn work(
        &self,
        definitions: impl IntoIterator<Item = Definition>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), ConnectError> {
        crate::workers::work(&self.deployment, Worker::new(definitions), stop).await
    }

    /// Learns the types of a run's recorded results ([`kept::shape`]) by replaying its function, if this program has
    /// it.
    pub(crate) fn learn_types(&self, key: &str, run: &Run) {
        let mut log: Vec<_> =
            run.steps.iter().map(|(at, name, given, _)| (*at, name.clone(), given.clone())).collect();
        // No function has this step, so the replay stops here.
        log.push((u64::MAX, "\0".into(), Given::Nothing));
        let mut turn = Vec::new();
        (Text::from(key), run.born, 0_u64, 0_u64, Told::All(run.function.clone(), run.args.clone(), log))
            .encode(&mut turn);
        let replay = || self.protocol.functions.as_deref()?.model("advance", &turn);
        let _ = catch_unwind(AssertUnwindSafe(replay));
    }

    /// Looks up the type of a function's arguments, result or signal.
    pub(crate) fn shape_of(&self, name: &str) -> Option<Shape> {
        let listed = || {
            let prefixes = [args_of(""), result_of(""), signal_of(ANY_SIGNAL, "")];
            let function = prefixes.iter().find_map(|prefix| name.strip_prefix(prefix))?;
            let is_defined = self.shapes.defined.contains_key(&args_of(function));
            let found = self.shapes.apps.iter().find_map(|apps| apps.get(function));
            found.filter(|_| !is_defined).map(|_| Shape::of::<Json>())
        };
        self.shapes.defined.get(name).cloned().or_else(listed)
    }

    /// Asks the apps for a function, unless it is known. Fails if it stays unknown and an app does not respond.
    pub(crate) async fn discover(&self, function: &str) -> Result<(), DiscoveryError> {
        let is_unknown = || self.shape_of(&args_of(function)).is_none();
        for apps in self.shapes.apps.iter().filter(|_| is_unknown()) {
            apps.refresh().await;
        }
        self.shapes.apps.iter().filter(|_| is_unknown()).find_map(|apps| apps.error()).map_or(Ok(()), Err)
    }

    /// Starts a run. Once this returns, the run is durable, and continues after any crash.
    ///
    /// Retrying is safe, because the same key names the same run.
    ///
    /// # Errors
    /// If the key is empty or contains a `/`.
    pub async fn start<A: Data, R: Data>(
        &self,
        workflow: Workflow<A, R>,
        key: &str,
        args: A,
    ) -> Result<(), Refused> {
        self.start_raw(key, workflow.name(), kept::encode(&args)).await
    }

    /// No node would read a request that is too long, so it would be retried for ever. `bytes` counts the run's key,
    /// a function's or signal's name, and the value.
    pub(crate) fn fits_request(&self, bytes: usize) -> Result<(), TooLarge> {
        self.fits_frame("key, name and value", bytes, ENVELOPE)
    }

    fn fits(&self, key: &str, function: &str, args: &Bytes) -> Result<(), TooLarge> {
        self.fits_frame("the arguments", args.len(), ARGUMENTS_MARGIN)?;
        self.fits_request(key.len() + function.len() + args.len())
    }

    fn fits_frame(&self, what: &'static str, bytes: usize, reserved: usize) -> Result<(), TooLarge> {
        let max_bytes = self.deployment.limits.frame_bytes.saturating_sub(reserved);
        if bytes <= max_bytes { Ok(()) } else { Err(TooLarge { what, bytes, max_bytes }) }
    }

    pub(crate) async fn start_raw(&self, key: &str, function: &str, args: Bytes) -> Result<(), Refused> {
        self.fits(key, function, &args).map_err(|error| Refused(error.to_string()))?;
        loop {
            match self.client.launch(key.into(), function.into(), args.clone()).await {
                Err(CallError::Refused(why)) => return Err(Refused(why)),
                Err(_) => tokio::time::sleep(PAUSE).await,
                Ok(()) => return Ok(()),
            }
        }
    }

    /// Like [`start`](Self::start), but waits for the result without a timeout. Results are retained for a day (the
    /// parameter `keep`).
    ///
    /// # Errors
    /// If the run was cancelled or ended with a [final error](crate::final_error), if the key contains a `/`, or if the
    /// key belongs to a run of another function.
    pub async fn run<A: Data, R: Data>(
        &self,
        workflow: Workflow<A, R>,
        key: &str,
        args: A,
    ) -> Result<R, NoResult> {
        let result = self.run_raw(key, workflow.name(), kept::encode(&args)).await?;
        kept::decode(&result).map_err(|why| {
            NoResult::Refused(final_error(&result).unwrap_or_else(|| format!("the result of {key:?}: {why}")))
        })
    }

    pub(crate) async fn run_raw(&self, key: &str, function: &str, args: Bytes) -> Result<Bytes, NoResult> {
        self.fits(key, function, &args).map_err(|error| NoResult::Refused(error.to_string()))?;
        loop {
            match self.client.run(key.into(), function.into(), args.clone()).await {
                Err(CallError::Refused(why)) => return Err(why),
                // The run continues whether or not a client waits for it.
                Err(_) => tokio::time::sleep(PAUSE).await,
                Ok(result) => return Ok(result),
            }
        }
    }

    /// Sends a signal to a run, which may wait for it now or later ([`Ctx::signal`](crate::Ctx::signal)). The first
    /// value wins.
    ///
    /// Returns false if the run does not exist, has finished or already has a different value, or if the value is too
    /// large for a request.
    pub async fn signal<T: Data>(&self, key: &str, signal: Signal<T>, value: T) -> bool {
        let value = kept::encode(&value);
        if let Err(why) = self.fits_request(key.len() + signal.name().len() + value.len()) {
            tracing::warn!(run = ?key, "the signal `{}` was not sent: {why}", signal.name());
            return false;
        }
        self.signal_raw(key, signal.name(), value).await
    }

    pub(crate) async fn signal_raw(&self, key: &str, signal: &str, value: Bytes) -> bool {
        until_response(|| self.client.signal(key.into(), signal.into(), value.clone())).await
    }

    /// Appends a value to a signal that is sent repeatedly. It takes the first name that has no other value, so sending
    /// an equal value again changes nothing. Returns false if the run is not running.
    pub(crate) async fn signal_repeatedly(&self, key: &str, signal: &str, value: Bytes) -> bool {
        let mut index = 0_u64;
        while !self.signal_raw(key, &repeated(signal, index), value.clone()).await {
            index += 1;
            // A run that has ended refuses every name.
            let is_finished = |run: Run| matches!(run.state, State::Done(_) | State::Cancelled);
            if index >= 16 && index.is_power_of_two() && self.show(key).await.is_none_or(is_finished) {
                return false;
            }
        }
        true
    }

    /// Cancels a run and its children. At its next interruptible step, the function ends or handles the cancellation
    /// ([`Ctx::unless_cancelled`](crate::Ctx::unless_cancelled)). A run is cancelled only once. Returns false if the
    /// run does not exist or has finished.
    ///
    /// - A waiting run is cancelled at once, but a wait for a row completes first. An open transaction writes nothing.
    /// - In `run`, the effect must have a result first. A failed effect is retried, because it may have happened.
    /// - In `call` or `join`, the child is cancelled and awaited. If it returns a result anyway, the parent gets that
    ///   result, and is cancelled at its next step that does not await a child.
    /// - If only `read`, `now` or `random` remain, the run completes, and its children continue. Put a timeout around a
    ///   `read` that may fail forever.
    /// - A cancellation during the last step of a block is delivered at the next step.
    /// - Children that are not joined may still run while their parent compensates. `uninterrupted` defers their
    ///   cancellation too.
    /// - A parent that awaits a separately cancelled child is cancelled at that step, even inside `uninterrupted`.
    pub async fn cancel(&self, key: &str) -> bool {
        until_response(|| self.client.cancel(key.into(), false)).await
    }

    /// Ends a run by force, without compensation. Use it for a function that fails forever. An open transaction
    /// releases its locks and writes nothing. Returns false if the run does not exist or has finished.
    ///
    /// Its children are cancelled, and committed transactions stay complete. It waits up to 90 seconds for an executing
    /// step. A step on a row whose node is down may still take effect when the node returns, and the key is not
    /// reusable until then.
    pub async fn end(&self, key: &str) -> bool {
        until_response(|| self.client.cancel(key.into(), true)).await
    }

    /// Retries a failed function now, instead of after its backoff. Returns false if the run is waiting for a step, has
    /// finished or does not exist.
    pub async fn retry(&self, key: &str) -> bool {
        until_response(|| self.client.retry(key.into())).await
    }

    /// Returns a run's state and its steps so far.
    pub async fn show(&self, key: &str) -> Option<Run> {
        until_response(|| self.client.show(key.into())).await
    }

    /// Lists all runs, finished ones last. Nodes send whole tables for this, so it is meant for operators.
    pub async fn list(&self) -> Listed {
        let (runs, unresponsive) = self
            .query_nodes(|node| {
                let mut all = Vec::new();
                let steps: Vec<(String, u64, Text)> = typed(&node.rows("step")?);
                let mut steps: BTreeMap<_, _> =
                    steps.into_iter().map(|(key, at, name)| (key, (at, name))).collect();
                let errors: Vec<(String, String)> = typed(&node.rows("last_error")?);
                let mut errors: BTreeMap<_, _> = errors.into_iter().collect();
                let stopping: Vec<(String, bool)> = typed(&node.rows("stopping")?);
                let stopping: BTreeSet<_> = stopping.into_iter().map(|(key, _)| key).collect();
                let running: Vec<(String, String, Bytes, u64)> = typed(&node.rows_in_brief("running")?);
                all.extend(running.into_iter().map(|(key, function, _, born)| {
                    let (step, error) = (steps.remove(&key), errors.remove(&key));
                    let is_stopping = stopping.contains(&key);
                    let state = if is_stopping { State::stopping(error) } else { State::of(step, error) };
                    (key, function, born, state)
                }));
                let done: Vec<(String, String, Bytes, u64, Option<Bytes>)> =
                    typed(&node.rows_in_brief("done")?);
                all.extend(done.into_iter().map(|(key, function, _, born, result)| {
                    (key, function, born, State::finished(result.map(|_| Bytes::new())))
                }));
                Ok(all)
            })
            .await;
        let mut runs: Vec<_> = runs.into_iter().flatten().collect();
        runs.sort_by_key(|(.., state)| matches!(state, State::Done(_) | State::Cancelled));
        Listed { runs, unresponsive }
    }

    /// The nodes that do not respond, each with the reason.
    pub(crate) async fn unresponsive(&self) -> Vec<String> {
        self.query_nodes(|_| Ok(())).await.1
    }

    /// Queries all nodes. Returns the responses, and the reason for each node that did not respond.
    async fn query_nodes<T: Send + 'static>(
        &self,
        ask: fn(&mut Control) -> Result<T, QueryError>,
    ) -> (Vec<T>, Vec<String>) {
        let (protocol, deployment) = (self.protocol, &self.deployment);
        let ask = |node: NodeIndex| {
            let deployment = deployment.clone();
            // Replicas move while this process runs.
            let connect =
                if deployment.has_replicas() { anabranch::members::connect } else { Control::connect };
            tokio::task::spawn_blocking(move || ask(&mut connect(protocol, &deployment, node)?))
        };
        let all: Vec<_> = (0..deployment.layout().nodes()).map(NodeIndex).map(|n| (n, ask(n))).collect();
        let (mut responses, mut unresponsive) = (Vec::new(), Vec::new());
        for (node, response) in all {
            match response.await.unwrap_or_else(|error| Err(QueryError::Malformed(error.into()))) {
                Ok(response) => responses.push(response),
                Err(error) => {
                    // For an embedded node, this process knows why it stopped.
                    let why = self.node.as_ref().and_then(|(own, _)| own.exit_reason(node));
                    let why = why.unwrap_or_else(|| error.to_string());
                    let name = format!("{}: ", deployment.node_name(node));
                    unresponsive.push(format!("{name}{}", why.trim_start_matches(&name)));
                }
            }
        }
        (responses, unresponsive)
    }

    /// Returns the error of a run whose function is failing. The function is retried with backoff.
    pub async fn last_error(&self, key: &str) -> Option<String> {
        match self.show(key).await?.state {
            State::Fails(why) => Some(why),
            _ => None,
        }
    }

    /// Stops the embedded node, if there is one. Its runs continue when the data directory is next opened.
    pub fn close(self) {
        drop(self);
    }
}

/// Writes the node's addresses to a deployment file for `anabranch workflows`. The file stays locked while this process
/// runs. That distinguishes it from the file in a copied directory, which names the original's node.
fn write_deployment_file(data_dir: &Path, deployment: &Deployment) -> std::io::Result<File> {
    let addresses = deployment.addresses().unwrap_or_default();
    let mut file = DeploymentFile::new(&data_dir.join(FILE), &deployment.protocol);
    file.set_heading(&format!(
        "# Written by the program that uses this folder. Try `anabranch workflows list {}`.\n",
        data_dir.display()
    ));
    file.set(&["name"], deployment.name.as_str());
    file.set(&["data_dir"], ".");
    file.set(&["roles", "shard", "instances"], 1_i64);
    file.set(&["roles", "shard", "partitions"], addresses.len() as i64);
    file.set_addresses("shard", addresses);
    file.write()?;
    let locked = File::options().write(true).open(file.path())?;
    locked.lock()?;
    Ok(locked)
}

/// Decodes a table's rows as tuples of type `T`.
fn typed<T: Data>(rows: &[Value]) -> Vec<T> {
    let schema = T::schema();
    let row = |row: &Value| {
        let mut bytes = Vec::new();
        schema.encode(row, &mut bytes).ok()?;
        T::decode_all(&bytes).ok()
    };
    rows.iter().filter_map(row).collect()
}

/// Retries an idempotent request until it gets a response.
async fn until_response<T, E, F: Future<Output = Result<T, E>>>(ask: impl Fn() -> F) -> T {
    loop {
        match ask().await {
            Ok(response) => return response,
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}
