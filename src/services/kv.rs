//! `anabranch kv`: a replicated key-value store on this machine, for Redis clients.

mod directory;
mod members;

use crate::Protocols;
use crate::args::{Format, Kv, KvCommand, KvFile, Replace};
use crate::deployment::{running, shared};
use crate::exit::{Exit, OrUsage, Result, describe, usage};
use crate::operating::deploy::{supervise, until_stopped};
use crate::operating::node;
use anabranch::core::node::Protocol;
use anabranch::deploy::{Deployment, Durability, Workers};
use anabranch::embed::LocalCluster;
use anabranch::logging::{self, Stream};
use anabranch::wal::sync_directories;
use anabranch_kv::backup::Store;
use anabranch_kv::proxy::{self, MaxMemory};
use anabranch_kv::session::Order;
use anyhow::{Context, anyhow};
use directory::{
    CLUSTER, DEPLOYMENT, FIRST_NODE, check_not_running, check_options, has_nodes, lock_directory, lock_ports,
    options, stored_options, write_deployment_file, write_if_changed,
};
use members::Members;
use serde_json::json;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Runs the subcommand. A store serves until SIGINT or SIGTERM.
pub fn run(args: &Kv) -> Result {
    let protocols = [anabranch_kv::protocol(false), anabranch_kv::protocol(true)];
    match &args.command {
        // A user who types `backup` instead of `restore` would otherwise overwrite the backup just when it is needed.
        Some(KvCommand::Backup { backup, force: false }) if backup.file.exists() => {
            return Err(usage(format!(
                "{} already exists\n  help: pass `--force` to overwrite it",
                backup.file.display()
            )));
        }
        Some(KvCommand::Backup { backup, .. }) => return copy(backup, "bytes written", &Store::backup),
        Some(KvCommand::Replace { data_dir, force }) => {
            return replace(data_dir, *force, args.format, &protocols);
        }
        Some(KvCommand::Restore { backup, merge }) => {
            return copy(
                backup,
                "keys restored",
                &|store, file| match if *merge { 0 } else { store.keys()? } {
                    0 => store.restore(file),
                    keys => Err(io::Error::other(format!(
                        "the store has {keys} keys, which may be newer than the backup's; nothing was restored\n  \
                     help: restore into a new store, or pass `--merge` to overwrite the keys that both have"
                    ))),
                },
            );
        }
        None => {}
    }
    node::start_logs(args.log)?;
    if args.launched {
        args.group.iter().for_each(|group| logging::name_deployment(group));
        node::launched(&protocols);
    }
    let args =
        &Kv { dir: args.dir.clone().or_else(|| (!args.memory).then(|| "kv-data".into())), ..args.clone() };
    let protocol = anabranch_kv::protocol(args.scaled);
    let mut proxy = Proxy {
        listener: listen(args.port)?,
        protocol,
        durable: args.dir.is_some(),
        password: password(args.password_file.as_ref())?.map(Arc::from),
        order: if args.order.as_deref() == Some("shard") { Order::Shard } else { Order::Connection },
        max_memory: max_memory(args),
        // A store's own directory has its list of shards.
        reassign: args.reassign || args.deployment.is_empty(),
        format: args.format,
    };
    if !args.deployment.is_empty() {
        let mut groups = Vec::new();
        for file in &args.deployment {
            let (protocol, deployment) = running(file, &protocols)?;
            (proxy.protocol, proxy.durable) = (protocol, deployment.durability != Durability::Off);
            if deployment.limits.frame_bytes < proxy::FRAME_BYTES {
                let (file, least) = (file.display(), proxy::FRAME_BYTES);
                return Err(usage(format!(
                    "{file}: `frame_bytes` must be at least {least} to hold a batch of commands"
                )));
            }
            groups.push(deployment);
        }
        if groups.iter().any(|group| group.protocol != proxy.protocol.name) {
            return Err(usage("all shards must use the same protocol"));
        }
        check_shard_order(&args.deployment, &groups)?;
        proxy.open(groups)?;
        until_stopped(|| std::thread::sleep(Duration::from_millis(100)))?;
        return Ok(Exit::Ok);
    }
    let Some(dir) = &args.dir else {
        // A node that restarted without its state would forget its promises, so all nodes run in this process and exit
        // together.
        let start = |deployment| LocalCluster::start(shared(protocol), deployment);
        let clusters =
            deployments(args).into_iter().map(start).collect::<std::result::Result<Vec<_>, _>>()?;
        proxy.open(clusters.iter().map(|cluster| cluster.deployment().clone()).collect())?;
        until_stopped(|| std::thread::sleep(Duration::from_millis(100)))?;
        for cluster in clusters {
            cluster.stop();
        }
        return Ok(Exit::Ok);
    };
    let _lock = lock_directory(dir)?;
    let args = &check_options(dir, args)?;
    let mut groups = deployments(args);
    // Keep the new ports bound until all are chosen, so that no port is chosen twice.
    let mut chosen = Vec::new();
    for group in &mut groups {
        write_deployment_file(protocol, group, &mut chosen)?;
    }
    drop(chosen);
    let _ports = groups.iter().map(lock_ports).collect::<Result<Vec<_>>>()?;
    groups.iter().try_for_each(|group| check_not_running(protocol, group))?;
    groups.iter().for_each(|group| anabranch::found_new_roles(protocol, group));
    // Write the `CLUSTER` file last: once it exists, a shard without node directories counts as lost.
    let file = dir.join(CLUSTER);
    let id = args.id.map_or(String::new(), |id| format!(" --id {id}"));
    let mut new = groups.iter().map(|group| &group.data_dir).filter(|group| !has_nodes(group));
    new.try_for_each(|group| {
        std::fs::create_dir(group.join(FIRST_NODE)).and_then(|()| sync_directories(group))
    })
    .and_then(|()| write_if_changed(dir, &file, format!("{} --spare {}{id}\n", options(args), args.spare)))
    .with_context(|| file.display().to_string())?;
    let (mut members, mut nodes) = (Members::new(args, groups), Vec::new());
    members.reconcile(&mut nodes)?;
    let (mut proxy, mut opened, mut reconciled) = (Some(proxy), Ok(()), Instant::now());
    let ended = supervise(nodes, &mut |nodes, last| {
        if last || reconciled.elapsed() >= Duration::from_secs(1) {
            // The nodes that write the membership files report errors in them, and a later read may succeed.
            let _ = members.reconcile(nodes);
            reconciled = Instant::now();
        }
        // Open the proxy once every node has been tried, so that a node that cannot start does not block clients.
        if nodes.iter().all(|(_, report)| report.starting.is_empty())
            && let Some(proxy) = proxy.take()
        {
            opened = proxy.open(members.groups.clone());
        }
    });
    opened.and(ended)
}

fn max_memory(args: &Kv) -> MaxMemory {
    let all = args.nodes * args.shards;
    match args.maxmemory {
        Some(0) => MaxMemory::Unlimited,
        Some(bytes) => MaxMemory::Bytes(bytes),
        None if !args.deployment.is_empty() => MaxMemory::Detected { per_host: 1, per_process: 1 },
        None if args.memory => MaxMemory::Detected { per_host: all, per_process: all },
        None => MaxMemory::Detected { per_host: all, per_process: args.workers.map_or(1, |_| args.nodes) },
    }
}

/// Checks that `groups` are all shards of one store, in order, because keys are assigned by shard position. The shard
/// names give the expected order. For a store without an id, its data directory gives the order.
fn check_shard_order(files: &[PathBuf], groups: &[Deployment]) -> Result<()> {
    let names: Vec<&str> = groups.iter().map(|group| group.name.as_str()).collect();
    let store =
        std::path::absolute(&files[0]).ok().and_then(|file| Some(file.parent()?.parent()?.to_owned()));
    let store = store.and_then(|dir| stored_options(&dir).ok()?).map(|store| deployments(&store));
    let from_directory = || store.into_iter().flatten().map(|group| group.name).collect();
    let expected: Vec<String> = names.iter().find_map(|name| all_groups(name)).unwrap_or_else(from_directory);
    let why = if expected.iter().any(|name| names.contains(&name.as_str())) && expected != names {
        format!("the store has the shards {}", expected.join(", "))
    } else if (1..names.len()).any(|at| names[..at].contains(&names[at])) {
        "each shard needs a unique `name`".to_string()
    } else {
        return Ok(());
    };
    Err(usage(format!(
        "{why}, but the deployment files are for {}\n  help: pass `--deployment` once for each shard, in shard order",
        names.join(", ")
    )))
}

/// The names of all shards of a store, if `name` has the form `shop-0-of-3`.
fn all_groups(name: &str) -> Option<Vec<String>> {
    let (first, all) = name.rsplit_once("-of-")?;
    let (store, place) = first.rsplit_once('-')?;
    let (place, all) = (place.parse::<u16>().ok()?, all.parse::<u16>().ok()?);
    (place < all).then(|| (0..all).map(|place| format!("{store}-{place}-of-{all}")).collect())
}

/// The deployment of each shard.
fn deployments(args: &Kv) -> Vec<Deployment> {
    let protocol = anabranch_kv::protocol(args.scaled);
    let group = |shard: u32| {
        // A single shard has no number, either in its directory or in its name, which the nodes' data directories
        // record.
        let (name, dir) = match args.shards {
            1 => ("kv".to_string(), args.dir.clone()),
            all => (
                args.id.map_or(format!("kv-{shard}"), |id| format!("kv{id}-{shard}-of-{all}")),
                args.dir.as_ref().map(|dir| dir.join(shard.to_string())),
            ),
        };
        let group = anabranch_kv::deployment(protocol, &name, args.nodes, args.spare, dir.as_deref());
        let share = anabranch_kv::workers_in_memory(&group, args.shards).filter(|_| args.memory);
        Deployment { workers: args.workers.or(share).map(Workers::new), ..group }
    };
    (0..args.shards).map(group).collect()
}

/// Allows the node whose data directory is `data_dir` to restart with empty state.
fn replace(data_dir: &Path, force: bool, format: Format, protocols: &Protocols) -> Result {
    let deployment = data_dir.with_file_name(DEPLOYMENT);
    let node = data_dir.file_name().filter(|_| deployment.is_file());
    let node = node.ok_or_else(|| {
        usage(format!(
            "{} is not the data directory of a store's node: there is no {DEPLOYMENT} next to it\n  \
             help: with `--shards`, include the shard, as in data/0/replica.1. If the file was removed, start \
             the store to regenerate it",
            data_dir.display()
        ))
    })?;
    crate::operating::replace::run(
        &Replace { deployment, node: node.to_string_lossy().into(), force, format },
        protocols,
    )
}

/// Runs a backup or a restore, and prints the count that `run` returns, followed by `what`.
fn copy(backup: &KvFile, what: &str, run: &dyn Fn(&mut Store, &Path) -> io::Result<u64>) -> Result {
    let password = password(backup.password_file.as_ref())?;
    let store = Store::connect((Ipv4Addr::LOCALHOST, backup.port).into(), password.as_deref());
    let mut store = store.with_context(|| format!("cannot use the store on port {}", backup.port))?;
    let count = run(&mut store, &backup.file).with_context(|| backup.file.display().to_string())?;
    println!("{count} {what}");
    Ok(Exit::Ok)
}

/// Reads the password from the first line of `file`.
fn password(file: Option<&PathBuf>) -> Result<Option<Vec<u8>>> {
    let Some(file) = file else { return Ok(None) };
    let text = std::fs::read_to_string(file).with_context(|| file.display().to_string()).or_usage()?;
    match text.lines().next().unwrap_or_default() {
        "" => {
            Err(usage(format!("{}: the first line must contain the password, but is empty", file.display())))
        }
        password => Ok(Some(password.into())),
    }
}

fn listen(port: u16) -> Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(|error| {
        let help = if error.kind() == io::ErrorKind::AddrInUse {
            "\n  help: stop the program that uses this port (perhaps Redis), or choose another --port"
        } else {
            ""
        };
        anyhow!("cannot listen on port {port}: {error}{help}")
    })
}

/// The RESP proxy, to which clients connect.
struct Proxy {
    listener: TcpListener,
    protocol: &'static dyn Protocol,
    durable: bool,
    password: Option<Arc<[u8]>>,
    order: Order,
    max_memory: MaxMemory,
    reassign: bool,
    format: Format,
}

impl Proxy {
    /// Serves clients on a new thread until this process exits.
    fn open(self, deployments: Vec<Deployment>) -> Result<()> {
        let failed = "clients cannot be served";
        let port = self.listener.local_addr().context(failed)?.port();
        self.listener.set_nonblocking(true).context(failed)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context(failed)?;
        let thread = std::thread::Builder::new().name("edge".into()).spawn(move || {
            if let Err(error) = runtime.block_on(self.serve(&deployments, port)) {
                // Nodes that run as child processes exit with this process.
                eprintln!("error: {failed}: {}", describe(&error));
                std::process::exit(Exit::Failure.code().into());
            }
        });
        thread.map(drop).context(failed)
    }

    async fn serve(self, deployments: &[Deployment], port: u16) -> Result<()> {
        let listener = tokio::net::TcpListener::from_std(self.listener)?;
        let mut shards = Vec::new();
        for deployment in deployments {
            shards.push(proxy::connect(self.protocol, deployment).await?);
        }
        anabranch_kv::placement::verify_or_assign(&mut shards, self.reassign).await?;
        // Queue this after the messages about the nodes. Clients are served even if it cannot be printed.
        match self.format {
            Format::Json => {
                logging::print(Stream::Out, format!("{}\n", json!({ "event": "serving", "port": port })))
            }
            Format::Text => logging::print(
                Stream::Error,
                format!("ready: connect with `redis-cli -p {port}`; Ctrl-C stops the store\n"),
            ),
        }
        proxy::serve_in_order(listener, shards, self.durable, self.password, self.order, self.max_memory)
            .await;
        Ok(())
    }
}
