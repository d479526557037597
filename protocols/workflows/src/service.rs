//! Workflows in a program.

use crate::ctx::Signal;
use crate::failure::final_error;
use crate::replay::{Definition, Worker, Workflow, protocol};
use crate::rules::workflows::{self, Client};
use crate::signature::Shape;
use crate::step::{Given, NoResult, Run, State, Text, Told};
use anabranch::client::{CallError, ConnectError};
use anabranch::control::{AskError, Control};
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::embed::{LocalCluster, Tended};
use anabranch::{Bytes, Data, StartError, kept};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::File;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Until a node is asked again that gave no answer.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);
/// Until whoever waits for a result asks anew. Nodes keep a request that waits for twice as long.
const PATIENCE: Duration = Duration::from_secs(300);

/// The deployment file in a program's folder.
const FILE: &str = "workflows.toml";

/// What a request needs besides its texts and its value: headers and length prefixes.
const ENVELOPE: usize = 128;
/// Arguments leave this much of a frame free.
const HEAD: usize = 4096;

/// Begins runs and waits for them. Tasks and threads can share it.
pub struct Workflows {
    client: Client,
    /// A node in this process, if it has its own, and what [`tell_tools`] locks.
    node: Option<(Tended, File)>,
    deployment: Deployment,
    /// With the functions that this process knows.
    protocol: &'static dyn Protocol,
    /// What those functions take, give and are told.
    shapes: BTreeMap<String, Shape>,
}

/// The protocol with these functions, and their shapes.
fn with(
    definitions: impl IntoIterator<Item = Definition>,
) -> (&'static dyn Protocol, BTreeMap<String, Shape>) {
    let definitions: Vec<Definition> = definitions.into_iter().collect();
    let shapes = definitions.iter().flat_map(|definition| definition.shapes.clone()).collect();
    (protocol(definitions), shapes)
}

impl fmt::Display for NoResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NoResult::Refused(why) => f.write_str(why),
            NoResult::Cancelled => f.write_str("the run was cancelled"),
        }
    }
}
impl std::error::Error for NoResult {}

/// A request that makes no sense, with the reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refused(pub String);

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
impl std::error::Error for Refused {}

/// What [`Workflows::list`] finds.
#[derive(Clone, Debug, Default)]
pub struct Listed {
    /// Of each run its key, its function, when it began in milliseconds since 1970, and what it does. Results are empty here:
    /// [`Workflows::show`] has them.
    pub runs: Vec<(String, String, u64, State)>,
    /// Nodes that did not answer, each with the reason. Their runs are missing.
    pub silent: Vec<String>,
}

impl Workflows {
    /// Runs functions in this process and keeps everything in a folder. Runs that an earlier process left there go on.
    ///
    /// # Errors
    /// If the folder cannot be used, or another process uses it.
    pub async fn open(
        folder: impl AsRef<Path>,
        definitions: impl IntoIterator<Item = Definition>,
    ) -> Result<Workflows, StartError> {
        let (protocol, shapes) = with(definitions);
        // It may have been rescaled, and workers look for it where it was.
        let before = Deployment::load(&folder.as_ref().join(FILE), protocol).ok();
        let nodes = before.as_ref().map_or(1, |before| before.roles[0].partitions);
        let anywhere =
            Deployment::local(protocol, &[1]).with_partitions("shard", nodes).durable_in(folder.as_ref());
        let mut there = anywhere.clone();
        if let Some(addresses) =
            before.and_then(|before| before.addresses()).filter(|all| all.len() == nodes as usize)
        {
            there.set_addresses(&addresses);
        }
        let node = match LocalCluster::start(Arc::new(protocol), there) {
            Err(error @ (StartError::PortInUse { .. } | StartError::Bind { .. })) => {
                let node = LocalCluster::start(Arc::new(protocol), anywhere)?;
                tracing::warn!(
                    "it listens elsewhere now, so workers and clients in other processes must be restarted: {error}"
                );
                node
            }
            node => node?,
        };
        let told = tell_tools(folder.as_ref(), node.deployment())?;
        let found = Workflows::connect(node.deployment()).await;
        let found = found.map_err(|error| StartError::Io(std::io::Error::other(error.to_string())))?;
        Ok(Workflows { node: Some((node.tended()?, told)), protocol, shapes, ..found })
    }

    /// Uses nodes that run elsewhere, and their functions.
    ///
    /// # Errors
    /// If none can be reached.
    pub async fn connect(deployment: &Deployment) -> Result<Workflows, ConnectError> {
        let Client(client) = Client::connect(deployment).await?;
        let client = Client(client.with_timeout(PATIENCE));
        Ok(Workflows {
            client,
            node: None,
            deployment: deployment.clone(),
            protocol: workflows::protocol(),
            shapes: BTreeMap::new(),
        })
    }

    /// Knows what functions that run elsewhere take and give, to speak of them [over HTTP](crate::http).
    pub fn knowing(self, definitions: impl IntoIterator<Item = Definition>) -> Workflows {
        let (protocol, shapes) = with(definitions);
        Workflows { protocol, shapes, ..self }
    }

    /// Runs functions for the nodes, in this process, until `stop` is over; then it ends the steps that it has begun, and comes back. Any number of
    /// workers may come and go. They are given the runs whose function the program of the nodes lacks.
    ///
    /// # Errors
    /// If no node can be reached at the beginning. Later it waits for them.
    ///
    /// # Panics
    /// If two functions have one name.
    pub async fn work(
        &self,
        definitions: impl IntoIterator<Item = Definition>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), ConnectError> {
        crate::workers::work(&self.deployment, Worker::new(definitions), stop).await
    }

    /// Has this program learn the types of what a run's steps gave ([`kept::shape`]), by playing them to its function, if it has that.
    pub(crate) fn learn(&self, key: &str, run: &Run) {
        let mut log: Vec<_> =
            run.steps.iter().map(|(at, name, given, _)| (*at, name.clone(), given.clone())).collect();
        // No function does this step, so it stops there.
        log.push((u64::MAX, "\0".into(), Given::Nothing));
        let mut turn = Vec::new();
        (Text::from(key), run.born, 0_u64, 0_u64, Told::All(run.function.clone(), run.args.clone(), log))
            .encode(&mut turn);
        let play = || self.protocol.functions()?.model("advance", &turn);
        let _ = catch_unwind(AssertUnwindSafe(play));
    }

    /// The shape of what a run takes, gives, or is told.
    pub(crate) fn inside(&self, name: &str) -> Option<&Shape> {
        self.shapes.get(name)
    }

    /// Begins a run. When this returns, it will come to its end, whatever happens. A run with this key that there is already is
    /// that run: whoever does not know whether it was begun begins it again.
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
    pub(crate) fn fits_request(&self, bytes: usize) -> Result<(), String> {
        let most = self.deployment.limits.frame_bytes.saturating_sub(ENVELOPE);
        if bytes <= most {
            return Ok(());
        }
        Err(format!(
            "key, name and value have {bytes} bytes, and there is room for {most} (`frame_bytes` of a deployment)"
        ))
    }

    fn fits(&self, key: &str, function: &str, args: &Bytes) -> Result<(), String> {
        let most = self.deployment.limits.frame_bytes.saturating_sub(HEAD);
        if args.len() <= most {
            return self.fits_request(key.len() + function.len() + args.len());
        }
        Err(format!(
            "the arguments have {} bytes, and there is room for {most} (`frame_bytes` of a deployment)",
            args.len()
        ))
    }

    pub(crate) async fn start_raw(&self, key: &str, function: &str, args: Bytes) -> Result<(), Refused> {
        self.fits(key, function, &args).map_err(Refused)?;
        loop {
            match self.client.launch(key.into(), function.into(), args.clone()).await {
                Err(CallError::Refused(why)) => return Err(Refused(why)),
                Err(_) => tokio::time::sleep(PAUSE).await,
                Ok(()) => return Ok(()),
            }
        }
    }

    /// The same, and waits for the result, as long as it takes. Results are known for a day (the deployment's `keep`).
    ///
    /// # Errors
    /// If the run was cancelled or ended with a [final error](crate::final_error), if the key contains a `/`, or if it is that of a run of another function.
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
        self.fits(key, function, &args).map_err(NoResult::Refused)?;
        loop {
            match self.client.run(key.into(), function.into(), args.clone()).await {
                Err(CallError::Refused(why)) => return Err(why),
                // It goes on, whoever waits for it.
                Err(_) => tokio::time::sleep(PAUSE).await,
                Ok(result) => return Ok(result),
            }
        }
    }

    /// Answers a run that waits for this, now or later ([`Ctx::signal`](crate::Ctx::signal)). The first answer counts. `false`: there is
    /// no such run, it is over, or the value is too large for a request.
    pub async fn signal<T: Data>(&self, key: &str, signal: Signal<T>, value: T) -> bool {
        let value = kept::encode(&value);
        if let Err(why) = self.fits_request(key.len() + signal.name().len() + value.len()) {
            tracing::warn!(run = ?key, "the signal `{}` was not sent: {why}", signal.name());
            return false;
        }
        self.signal_raw(key, signal.name(), value).await
    }

    pub(crate) async fn signal_raw(&self, key: &str, signal: &str, value: Bytes) -> bool {
        again(|| self.client.signal(key.into(), signal.into(), value.clone())).await
    }

    /// Cancels a run and those that it has begun. Where its function next waits for a step, it hears of that
    /// ([`Ctx::unless_cancelled`](crate::Ctx::unless_cancelled)), or ends. That happens once in a run's life. `false`: there is no such run,
    /// or it is over.
    pub async fn cancel(&self, key: &str) -> bool {
        again(|| self.client.cancel(key.into(), false)).await
    }

    /// Ends a run without its function, which undoes nothing: for one that fails for ever. What a transaction holds is free
    /// again, and nothing of it was written. `false`: there is no such run, or it is over.
    pub async fn end(&self, key: &str) -> bool {
        again(|| self.client.cancel(key.into(), true)).await
    }

    /// Has a function that failed tried again at once, and not after its pause. `false`: it is not its turn.
    pub async fn retry(&self, key: &str) -> bool {
        again(|| self.client.retry(key.into())).await
    }

    /// What a run does, and its steps so far.
    pub async fn show(&self, key: &str) -> Option<Run> {
        again(|| self.client.show(key.into())).await
    }

    /// All runs, those that are over last. Nodes send their tables for that, so it is for people.
    pub async fn list(&self) -> Listed {
        let (runs, silent) = self
            .of_nodes(|node| {
                let mut all = Vec::new();
                let steps: Vec<(String, u64, Text)> = typed(&node.rows("step")?);
                let mut steps: BTreeMap<_, _> =
                    steps.into_iter().map(|(key, at, name)| (key, (at, name))).collect();
                let troubles: Vec<(String, String)> = typed(&node.rows("trouble")?);
                let mut troubles: BTreeMap<_, _> = troubles.into_iter().collect();
                let stopping: Vec<(String, bool)> = typed(&node.rows("stopping")?);
                let stopping: BTreeSet<_> = stopping.into_iter().map(|(key, _)| key).collect();
                let running: Vec<(String, String, Bytes, u64)> = typed(&node.rows_in_brief("running")?);
                all.extend(running.into_iter().map(|(key, function, _, born)| {
                    let (step, trouble) = (steps.remove(&key), troubles.remove(&key));
                    let stops = stopping.contains(&key);
                    let state = if stops { State::stops(trouble) } else { State::of(step, trouble) };
                    (key, function, born, state)
                }));
                let done: Vec<(String, String, Bytes, u64, Option<Bytes>)> =
                    typed(&node.rows_in_brief("done")?);
                all.extend(done.into_iter().map(|(key, function, _, born, result)| {
                    (key, function, born, State::over(result.map(|_| Bytes::new())))
                }));
                Ok(all)
            })
            .await;
        let mut runs: Vec<_> = runs.into_iter().flatten().collect();
        runs.sort_by_key(|(.., state)| matches!(state, State::Done(_) | State::Cancelled));
        Listed { runs, silent }
    }

    /// Nodes that do not answer, each with the reason.
    pub(crate) async fn silent(&self) -> Vec<String> {
        self.of_nodes(|_| Ok(())).await.1
    }

    /// Asks all nodes. Of those that do not answer it says why.
    async fn of_nodes<T: Send + 'static>(
        &self,
        ask: fn(&mut Control) -> Result<T, AskError>,
    ) -> (Vec<T>, Vec<String>) {
        let (protocol, deployment) = (self.protocol, &self.deployment);
        let ask = |node: NodeIndex| {
            let deployment = deployment.clone();
            tokio::task::spawn_blocking(move || ask(&mut Control::connect(protocol, &deployment, node)?))
        };
        let all: Vec<_> = (0..deployment.layout().nodes()).map(NodeIndex).map(|n| (n, ask(n))).collect();
        let (mut answers, mut silent) = (Vec::new(), Vec::new());
        for (node, answer) in all {
            match answer.await.unwrap_or_else(|error| Err(AskError::Malformed(error.to_string()))) {
                Ok(answer) => answers.push(answer),
                Err(error) => {
                    // Of its own node this process knows more.
                    let why = self.node.as_ref().and_then(|(own, _)| own.why_ended(node));
                    let why = why.unwrap_or_else(|| error.to_string());
                    let name = format!("{}: ", deployment.node_name(node));
                    silent.push(format!("{name}{}", why.trim_start_matches(&name)));
                }
            }
        }
        (answers, silent)
    }

    /// Why a run does not get on: what its function failed with. It is tried again, after pauses that grow.
    pub async fn trouble(&self, key: &str) -> Option<String> {
        match self.show(key).await?.state {
            State::Fails(why) => Some(why),
            _ => None,
        }
    }

    /// Stops the node of this process, if there is one. Its runs go on when the folder is opened again.
    pub fn close(self) {
        drop(self);
    }
}

/// Writes down where the node of a folder listens, as a deployment file for `anabranch workflows`. As long as this process runs the file is
/// locked: that of a copied folder is not, and names the node of the first one.
fn tell_tools(folder: &Path, deployment: &Deployment) -> std::io::Result<File> {
    let addresses = deployment.addresses().unwrap_or_default();
    let text = format!(
        "# Written by the program that uses this folder. Try `anabranch workflows list {}`.\nprotocol = \"{}\"\nname = \"{}\"\ndata_dir = \".\"\n\n\
         [roles.shard]\ninstances = 1\npartitions = {}\naddresses = {:?}\n",
        folder.display(),
        deployment.protocol,
        deployment.name,
        addresses.len(),
        addresses.iter().map(ToString::to_string).collect::<Vec<_>>(),
    );
    let (file, new) = (folder.join(FILE), folder.join(format!("{FILE}.new")));
    let mut told = File::create(&new)?;
    told.write_all(text.as_bytes())?;
    told.lock()?;
    std::fs::rename(new, file)?;
    Ok(told)
}

/// Rows of a table that has these columns.
fn typed<T: Data>(rows: &[Value]) -> Vec<T> {
    let schema = T::schema();
    let row = |row: &Value| {
        let mut bytes = Vec::new();
        schema.encode(row, &mut bytes).ok()?;
        T::decode_all(&bytes).ok()
    };
    rows.iter().filter_map(row).collect()
}

/// Asks until there is an answer: twice does no harm.
async fn again<T, E, F: Future<Output = Result<T, E>>>(ask: impl Fn() -> F) -> T {
    loop {
        match ask().await {
            Ok(answer) => return answer,
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}
