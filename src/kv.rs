//! `anabranch kv`: a replicated key-value store on this machine, for Redis clients.

use crate::Protocols;
use crate::args::{Format, Kv, KvFile, KvVerb, MoreKv, Replace};
use crate::deploy::{Report, keep_all, this_program, until_stopped};
use crate::deployment::{running, shared};
use crate::exit::{CommandError, Exit, Result};
use crate::node;
use anabranch::client::ConnectError;
use anabranch::control::Control;
use anabranch::core::node::{NodeIndex, Protocol, fate_of};
use anabranch::core::session::directory::Directory;
use anabranch::deploy::{Deployment, Durability};
use anabranch::embed::LocalCluster;
use anabranch::launch::Supervised;
use anabranch::logs::{self, Stream};
use anabranch::storage::sync_directories;
use anabranch_kv::backup::Store;
use anabranch_kv::edge;
use anabranch_kv::session::Order;
use clap::{Args, FromArgMatches};
use serde_json::json;
use std::fs::{File, TryLockError};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Runs the subcommand. A store serves until SIGINT or SIGTERM.
pub fn run(args: &Kv, more: &MoreKv) -> Result {
    let protocols = [anabranch_kv::protocol(false), anabranch_kv::protocol(true)];
    match &args.verb {
        // A user who types `backup` instead of `restore` would otherwise overwrite the backup just when it is needed.
        Some(KvVerb::Backup { of, force: false }) if of.file.exists() => {
            return Err(CommandError::usage(format!(
                "{} already exists\n  help: pass `--force` to overwrite it",
                of.file.display()
            )));
        }
        Some(KvVerb::Backup { of, .. }) => return copy(of, "bytes written", Store::backup),
        Some(KvVerb::Replace { folder, force }) => return replace(folder, *force, args.format, &protocols),
        Some(KvVerb::Restore(of)) => return copy(of, "keys restored", Store::restore),
        None => {}
    }
    node::start_logs(args.log)?;
    if args.launched {
        args.group.iter().for_each(|group| logs::name_deployment(group));
        node::launched(&protocols);
    }
    let protocol = anabranch_kv::protocol(args.scaled);
    let mut edge = Proxy {
        listener: listen(args.port)?,
        protocol,
        durable: args.dir.is_some(),
        password: password(args.password_file.as_ref())?.map(Arc::from),
        order: if more.order.as_deref() == Some("shard") { Order::Shard } else { Order::Connection },
        format: args.format,
    };
    if !args.deployment.is_empty() {
        let mut groups = Vec::new();
        for file in &args.deployment {
            let (protocol, deployment) = running(file, &protocols)?;
            (edge.protocol, edge.durable) = (protocol, deployment.durability != Durability::Off);
            if deployment.limits.frame_bytes < edge::FRAME_BYTES {
                let (file, least) = (file.display(), edge::FRAME_BYTES);
                return Err(CommandError::usage(format!(
                    "{file}: `frame_bytes` must be at least {least} to hold a batch of commands"
                )));
            }
            groups.push(deployment);
        }
        if groups.iter().any(|group| group.protocol != edge.protocol.name()) {
            return Err(CommandError::usage("all shards must use the same protocol"));
        }
        check_shard_order(&args.deployment, &groups)?;
        edge.open(groups)?;
        until_stopped(|| std::thread::sleep(Duration::from_millis(100)))?;
        return Ok(Exit::Ok);
    }
    let Some(dir) = &args.dir else {
        if args.spare > 0 {
            return Err(CommandError::usage("`--spare` needs `--dir`: nodes can join only a durable store"));
        }
        // A node that restarted without its state would forget its promises, so all nodes run in this process and exit
        // together.
        let start = |deployment| LocalCluster::start(shared(protocol), deployment);
        let clusters: std::result::Result<Vec<LocalCluster>, _> =
            deployments(args).into_iter().map(start).collect();
        let clusters = clusters.map_err(|error| CommandError::failure(error.to_string()))?;
        edge.open(clusters.iter().map(|cluster| cluster.deployment().clone()).collect())?;
        until_stopped(|| std::thread::sleep(Duration::from_millis(100)))?;
        for cluster in clusters {
            cluster.stop();
        }
        return Ok(Exit::Ok);
    };
    let _held = hold(dir)?;
    let args = &claim(dir, args)?;
    let mut groups = deployments(args);
    // Keep the new ports bound until all are chosen, so that no port is chosen twice.
    let mut chosen = Vec::new();
    for group in &mut groups {
        write_deployment_file(protocol, group, &mut chosen)?;
    }
    drop(chosen);
    let _ports = groups.iter().map(hold_ports).collect::<Result<Vec<_>>>()?;
    groups.iter().try_for_each(|group| check_not_running(protocol, group))?;
    // Write the `CLUSTER` file last: once it exists, a shard without node directories counts as lost.
    let file = dir.join(CLUSTER);
    let id = args.id.map_or(String::new(), |id| format!(" --id {id}"));
    let mut new = groups.iter().map(|group| &group.data_dir).filter(|group| !has_nodes(group));
    new.try_for_each(|group| {
        std::fs::create_dir(group.join(FIRST_NODE)).and_then(|()| sync_directories(group))
    })
    .and_then(|()| keep(dir, &file, format!("{} --spare {}{id}\n", options(args), args.spare)))
    .map_err(|error| CommandError::failure(format!("{}: {error}", file.display())))?;
    let known = vec![None; groups.len()];
    let (mut members, mut nodes) = (Members { args, groups, known, who: Vec::new() }, Vec::new());
    members.reconcile(&mut nodes)?;
    let (mut edge, mut opened, mut reconciled) = (Some(edge), Ok(()), Instant::now());
    let ended = keep_all(nodes, &mut |nodes, last| {
        if last || reconciled.elapsed() >= Duration::from_secs(1) {
            // The nodes that write the membership files report errors in them, and a later read may succeed.
            let _ = members.reconcile(nodes);
            reconciled = Instant::now();
        }
        // Open the proxy once every node has been tried, so that a node that cannot start does not block clients.
        if nodes.iter().all(|(_, report)| report.untried.is_empty())
            && let Some(edge) = edge.take()
        {
            opened = edge.open(members.groups.clone());
        }
    });
    opened.and(ended)
}

/// Checks that `groups` are all shards of one store, in order, because keys are assigned by shard position. The shard
/// names give the expected order. For a store without an id, its data directory gives the order.
fn check_shard_order(files: &[PathBuf], groups: &[Deployment]) -> Result<()> {
    let names: Vec<&str> = groups.iter().map(|group| group.name.as_str()).collect();
    let store =
        std::path::absolute(&files[0]).ok().and_then(|file| Some(file.parent()?.parent()?.to_owned()));
    let store = store.and_then(|dir| stored_options(&dir).ok()?).map(|store| deployments(&store));
    let of_folder = || store.into_iter().flatten().map(|group| group.name).collect();
    let wanted: Vec<String> = names.iter().find_map(|name| all_groups(name)).unwrap_or_else(of_folder);
    let why = if wanted.iter().any(|name| names.contains(&name.as_str())) && wanted != names {
        format!("the store has the shards {}", wanted.join(", "))
    } else if (1..names.len()).any(|at| names[..at].contains(&names[at])) {
        "each shard needs a unique `name`".to_string()
    } else {
        return Ok(());
    };
    Err(CommandError::usage(format!(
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

/// Binds the UDP ports that have the same numbers as the nodes' TCP ports, as a lock.
///
/// A copy of a data directory has the name and addresses of the original, whose nodes would then serve the copy's
/// clients. The supervisor holds the lock, because nodes exit and restart. Fewer than half of the ports may belong to
/// other programs.
fn hold_ports(group: &Deployment) -> Result<Vec<UdpSocket>> {
    let tried = Vec::from_iter(group.addresses().into_iter().flatten().map(UdpSocket::bind));
    let taken = tried.iter().filter(|one| one.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::AddrInUse));
    match 2 * taken.count() < tried.len() {
        true => Ok(tried.into_iter().flatten().collect()),
        false => Err(is_a_copy("another `anabranch kv` already uses these ports", group)),
    }
}

fn is_a_copy(why: &str, group: &Deployment) -> CommandError {
    CommandError::failure(format!(
        "{why}: is {} a copy?\n  \
         help: stop the other store, or remove `{DEPLOYMENT}` from each shard's directory in the copy, which \
         then gets new ports",
        group.data_dir.display()
    ))
}

/// Fails if nodes of `group` are already running, even without their supervisor.
fn check_not_running(protocol: &dyn Protocol, group: &Deployment) -> Result<()> {
    let mut group = group.clone();
    group.follow(&group.directory().unwrap_or_default());
    // The nodes of a killed supervisor take a moment to exit.
    let until = Instant::now() + Duration::from_secs(10);
    for (node, address) in (0..).map(NodeIndex).zip(group.addresses().unwrap_or_default()) {
        // A node that hangs serves no clients, and must not prevent the other nodes from starting.
        while Control::connect_within(protocol, &group, node, Duration::from_secs(1)).is_ok() {
            if Instant::now() > until {
                return Err(is_a_copy(
                    &format!(
                        "{} of a store with this name is already running at {address}",
                        group.node_name(node)
                    ),
                    &group,
                ));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    Ok(())
}

/// The nodes that this process supervises. Each is supervised separately, because members can join and leave.
struct Members<'a> {
    args: &'a Kv,
    groups: Vec<Deployment>,
    /// For each shard, all membership information read from its data directory so far. Kept in memory so that a removed
    /// node does not restart and create a new data directory if the old one disappears.
    known: Vec<Option<Directory>>,
    /// For each supervised entry, in order: its shard, and the first of the nodes that share fate.
    who: Vec<(usize, NodeIndex)>,
}

impl Members<'_> {
    /// Starts members that are not running, and stops nodes that have left or moved. `anabranch member` announces such
    /// changes to the other nodes, which record them in the data directory.
    fn reconcile(&mut self, all: &mut Vec<(Supervised, Report)>) -> Result<()> {
        let protocol = anabranch_kv::protocol(self.args.scaled);
        for (number, group) in self.groups.iter_mut().enumerate() {
            let (layout, infos) = (group.layout(), protocol.role_infos());
            let read = group.directory().map_err(|error| CommandError::failure(error.to_string()))?;
            let known = self.known[number].get_or_insert_with(|| read.clone());
            known.merge(&read);
            let before = group.addresses().unwrap_or_default();
            group.follow(known);
            let has_moved =
                |node: &NodeIndex| known.address(node.0).is_some_and(|at| at != before[node.0 as usize]);
            for node in (0..layout.nodes()).map(NodeIndex) {
                let together = fate_of(&infos, &layout, node);
                let place = self.who.iter().position(|who| *who == (number, node));
                match (place, known.is_absent(node.0)) {
                    _ if together[0] != node => {}
                    (None, false) => {
                        let file = group.data_dir.join(DEPLOYMENT);
                        let mut report = Report::new(self.args.format, &file, group, &together).of_some();
                        let mut program = this_program("kv", self.args.log)?;
                        if self.args.shards > 1 {
                            report = report.among_others();
                            program.args.push(format!("--group={}", group.name).into());
                        }
                        let nodes = Supervised::some(shared(protocol), group.clone(), program, &together)
                            .map_err(|error| CommandError::usage(error.to_string()))?;
                        all.push((nodes, report));
                        self.who.push((number, node));
                    }
                    (Some(place), absent) if absent || together.iter().any(has_moved) => {
                        self.who.remove(place);
                        all.remove(place).0.stop(Duration::from_secs(1));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }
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
        anabranch_kv::deployment(protocol, &name, args.nodes, args.spare, dir.as_deref())
    };
    (0..args.shards).map(group).collect()
}

/// The deployment file in each shard's directory, for `anabranch member`, `status` and similar subcommands.
const DEPLOYMENT: &str = "kv.toml";

/// Writes the deployment file of `group`. Nodes keep the addresses in the existing file, and new nodes get free ports.
fn write_deployment_file(
    protocol: &'static dyn Protocol,
    group: &mut Deployment,
    chosen: &mut Vec<TcpListener>,
) -> Result<()> {
    let file = group.data_dir.join(DEPLOYMENT);
    let failed = |error: io::Error| CommandError::failure(format!("{}: {error}", file.display()));
    let known = match file.is_file() {
        true => {
            let known = Deployment::load(&file, protocol).map_err(|error| {
                let help =
                    format!("fix {}, or remove it to have it regenerated with new ports", file.display());
                CommandError::usage(format!("{}\n  help: {help}", error.to_string().trim_end()))
            })?;
            let shape = |it: &Deployment| {
                format!("`{}` with {} member slots per role", it.name, it.roles[0].instances)
            };
            if has_nodes(&group.data_dir) && shape(&known) != shape(group) {
                return Err(CommandError::failure(format!(
                    "{} describes {}, but the store expects {} there\n  \
                     help: check that each shard's directory is in the right place, and that the file \
                     `{CLUSTER}` has the store's original `--nodes` and `--spare`. If the shards have names \
                     like `kv7-0-of-2`, that file also needs `--id 7`",
                    file.display(),
                    shape(&known),
                    shape(group)
                )));
            }
            known.params.into_iter().for_each(|(name, value)| _ = group.params.entry(name).or_insert(value));
            known.roles
        }
        false => Vec::new(),
    };
    for role in &mut group.roles {
        let old = known.iter().find(|old| old.name == role.name).map_or(&[][..], |old| &old.addresses);
        role.addresses = old.to_vec();
        while role.addresses.len() < role.instances as usize {
            let listener = free_port().map_err(failed)?;
            let address = listener.local_addr().map_err(failed)?;
            // Skip ports that are assigned to nodes that are not running yet.
            if !known.iter().any(|role| role.addresses.contains(&address)) {
                role.addresses.push(address);
                chosen.push(listener);
            }
        }
    }
    // In a copy of the data directory, a moved node that kept its port would respond to the original's clients.
    if known.is_empty() {
        group.undo_moves().map_err(failed)?;
    }
    let mut text = format!(
        "# Written by `anabranch kv` at each start, for `anabranch member`, `status` and the like.\n\
         # Addresses and `installation` stay, and so do params that you add; other changes are lost.\n\
         protocol = {:?}\nname = {:?}\ndurability = \"group-commit\"\ndata_dir = \".\"\n",
        group.protocol, group.name
    );
    // An existing store keeps the names under which it may be installed.
    let installation = match file.is_file() {
        true => crate::deployment::installation(&file)?.name,
        false => Some(anabranch::deploy::Installation::name_from(&group.name)),
    };
    text.extend(installation.map(|name| format!("installation = {name:?}\n")));
    for (role, info) in group.roles.iter().zip(protocol.role_infos()) {
        text += &format!("\n[roles.{}]\n", role.name);
        if info.whole.is_none() {
            text += &format!("instances = {}\nspare = {}\n", role.instances, role.spare);
        }
        let all: Vec<String> = role.addresses.iter().map(|address| format!("\"{address}\"")).collect();
        text += &format!("addresses = [{}]\n", all.join(", "));
    }
    text += "\n[params]\n";
    for (name, value) in &group.params {
        text += &match protocol.params().iter().any(|param| param.name == name && param.ty == "Duration") {
            true => format!("{name} = \"{value:?}ms\"\n"),
            false => format!("{name} = {value:?}\n"),
        };
    }
    keep(&group.data_dir, &file, text).map_err(failed)
}

/// Replaces `file` atomically, and first creates its directory `folder` if necessary.
fn keep(folder: &Path, file: &Path, text: String) -> io::Result<()> {
    // A full disk must not keep the store from starting.
    if std::fs::read_to_string(file).is_ok_and(|old| old == text) {
        return Ok(());
    }
    std::fs::create_dir_all(folder)?;
    sync_directories(folder)?;
    anabranch::storage::write_whole(file, &text)
}

/// Binds a port below the ephemeral range, so that no outgoing connection takes it while its node restarts.
fn free_port() -> io::Result<TcpListener> {
    let draw = RandomState::new().hash_one(0) % 10_000;
    let mut tries =
        (0..100).map(|n| TcpListener::bind((Ipv4Addr::LOCALHOST, 20_000 + (draw + 97 * n) as u16 % 12_000)));
    tries.find(|tried| tried.is_ok()).unwrap_or_else(|| Err(io::Error::other("there is no free port")))
}

/// Allows the node whose data directory is `folder` to restart with empty state.
fn replace(folder: &Path, force: bool, format: Format, protocols: &Protocols) -> Result {
    let deployment = folder.with_file_name(DEPLOYMENT);
    let node = folder.file_name().filter(|_| deployment.is_file());
    let node = node.ok_or_else(|| {
        CommandError::usage(format!(
            "{} is not the data directory of a store's node: there is no {DEPLOYMENT} next to it\n  \
             help: with `--shards`, include the shard, as in data/0/replica.1. If the file was removed, start \
             the store to regenerate it",
            folder.display()
        ))
    })?;
    crate::replace::run(
        &Replace { deployment, node: node.to_string_lossy().into(), force, format },
        protocols,
    )
}

/// Runs a backup or a restore, and prints the count that `run` returns, followed by `what`.
fn copy(of: &KvFile, what: &str, run: fn(&mut Store, &Path) -> io::Result<u64>) -> Result {
    let password = password(of.password_file.as_ref())?;
    let store = Store::connect((Ipv4Addr::LOCALHOST, of.port).into(), password.as_deref());
    let mut store = store.map_err(|error| {
        CommandError::failure(format!("cannot use the store on port {}: {error}", of.port))
    })?;
    let much = run(&mut store, &of.file)
        .map_err(|error| CommandError::failure(format!("{}: {error}", of.file.display())))?;
    println!("{much} {what}");
    Ok(Exit::Ok)
}

/// Reads the password from the first line of `file`.
fn password(file: Option<&PathBuf>) -> Result<Option<Vec<u8>>> {
    let Some(file) = file else { return Ok(None) };
    let text = std::fs::read_to_string(file)
        .map_err(|error| CommandError::usage(format!("{}: {error}", file.display())))?;
    match text.lines().next().unwrap_or_default() {
        "" => Err(CommandError::usage(format!(
            "{}: the first line must contain the password, but is empty",
            file.display()
        ))),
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
        CommandError::failure(format!("cannot listen on port {port}: {error}{help}"))
    })
}

/// Locks `dir` against other processes for as long as the returned file is open.
fn hold(dir: &Path) -> Result<File> {
    let held = std::fs::create_dir_all(dir).and_then(|()| File::open(dir));
    let held = held.map_err(|error| CommandError::failure(format!("{}: {error}", dir.display())))?;
    match held.try_lock() {
        Err(TryLockError::WouldBlock) => {
            let begun = stored_options(dir)?.map(|args| Kv { dir: Some(dir.to_owned()), ..args });
            let files = begun.iter().flat_map(deployments).map(|group| group.data_dir.join(DEPLOYMENT));
            let files: Vec<String> = files.map(|file| format!("--deployment {}", file.display())).collect();
            Err(CommandError::failure(format!(
                "another `anabranch kv` is already running the store in {}\n  \
                 help: to serve it on another port, pass `{}` instead of --dir",
                dir.display(),
                files.join(" ")
            )))
        }
        _ => Ok(held),
    }
}

/// The file in a store's directory that holds the options with which the store was created.
const CLUSTER: &str = "cluster";

/// Reads the options from the [`CLUSTER`] file. Returns `None` if `dir` holds no store yet.
fn stored_options(dir: &Path) -> Result<Option<Kv>> {
    let file = dir.join(CLUSTER);
    let help = match dir.with_file_name(CLUSTER).is_file() {
        true => "this is the directory of one shard: pass its parent as `--dir`",
        false => {
            "write the options that the store was created with into this file, such as `--nodes 3 --shards 1 --spare 0`"
        }
    };
    let failed = |why: &str| CommandError::failure(format!("{}: {why}\n  help: {help}", file.display()));
    let options = match std::fs::read_to_string(&file) {
        Err(error)
            if error.kind() == io::ErrorKind::NotFound && !has_nodes(dir) && !has_nodes(&dir.join("0")) =>
        {
            return Ok(None);
        }
        options => options.map_err(|error| failed(&error.to_string()))?,
    };
    let command = Kv::augment_args(clap::Command::new("kv").no_binary_name(true));
    let found = command
        .try_get_matches_from(options.split_whitespace())
        .and_then(|found| Kv::from_arg_matches(&found));
    found.ok().filter(|_| !options.trim().is_empty()).map(Some).ok_or_else(|| failed("the file is damaged"))
}

/// A node that every new shard has.
const FIRST_NODE: &str = "proposer.0";

/// The names and paths of the nodes' data directories in the shard directory `group`.
fn nodes(group: &Path) -> impl Iterator<Item = (String, PathBuf)> {
    let roles = [false, true].map(|scaled| anabranch_kv::protocol(scaled).roles()).concat();
    folders(group)
        .filter(move |(name, _)| name.split_once('.').is_some_and(|(role, _)| roles.contains(&role)))
}

fn has_nodes(group: &Path) -> bool {
    nodes(group).next().is_some()
}

/// Whether all data directories of a shard are empty. A new shard, which has only [`FIRST_NODE`], does not count.
fn is_emptied(group: &Path) -> bool {
    let is_empty = |folder: PathBuf| folder.read_dir().is_ok_and(|mut files| files.next().is_none());
    nodes(group).all(|(_, folder)| is_empty(folder)) && nodes(group).any(|(name, _)| name != FIRST_NODE)
}

/// The names and paths of the subdirectories of `dir`.
fn folders(dir: &Path) -> impl Iterator<Item = (String, PathBuf)> {
    let entries =
        std::fs::read_dir(dir).into_iter().flatten().flatten().filter(|entry| entry.path().is_dir());
    entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))
}

/// Detects lost membership files. Returns the data directory of a spare member slot if no membership change is recorded
/// and one of the initial nodes has no data directory.
fn forgotten(group: &Deployment) -> Option<PathBuf> {
    let layout = group.layout();
    let folders = |spare: bool| {
        let nodes = (0..layout.nodes()).map(NodeIndex).filter(move |node| group.is_spare(*node) == spare);
        nodes.filter_map(|node| Some(group.node_dir(layout.seat(node)?)))
    };
    let begins =
        group.directory().ok()?.changes().is_empty() && folders(false).any(|folder| !folder.exists());
    folders(true).find(|folder| begins && folder.exists())
}

/// Checks that the directories with node data are exactly those of the store's shards.
fn check_shard_dirs(dir: &Path, args: &Kv) -> Result<()> {
    let groups: Vec<PathBuf> = deployments(args).into_iter().map(|group| group.data_dir).collect();
    let numbered = folders(dir).filter(|(name, _)| name.parse::<u32>().is_ok()).map(|(_, group)| group);
    let mut folders = [dir.to_owned()].into_iter().chain(numbered);
    let why = if let Some(other) = folders.find(|folder| has_nodes(folder) && !groups.contains(folder)) {
        format!(
            "{} contains a shard that a store with `{}` does not have\n  help: write the store's original `--shards` into {}",
            other.display(),
            options(args),
            dir.join(CLUSTER).display()
        )
    } else if let Some(gone) = groups.iter().find(|group| !has_nodes(group) || is_emptied(group)) {
        format!(
            "{} has lost all node data of its shard: starting would lose the shard's keys\n  \
             help: mount or restore the directory, or fix `--shards` in the file `{CLUSTER}`. If the data is \
             lost for good, leave only an empty directory named `{FIRST_NODE}` there; the shard then restarts \
             with no keys",
            gone.display()
        )
    } else if let Some(joined) = deployments(args).iter().find_map(forgotten) {
        format!(
            "{} belongs to a node that joined later, but no `*.directory` file next to it records that: the \
             original nodes would restart without the keys\n  \
             help: restore those files. If the node never joined, remove its data directory",
            joined.display()
        )
    } else {
        return Ok(());
    };
    Err(CommandError::failure(why))
}

/// The options that cannot change after a store is created.
fn options(args: &Kv) -> String {
    let scaled = if args.scaled { " --scaled" } else { "" };
    let shards = if args.shards == 1 { String::new() } else { format!(" --shards {}", args.shards) };
    format!("--nodes {}{scaled}{shards}", args.nodes)
}

/// Checks `args` against the store in `dir`, and returns the effective options.
///
/// With a different number of nodes, two majorities might not intersect. The member slots cannot change either, and a
/// shard must not silently restart with empty state.
fn claim(dir: &Path, args: &Kv) -> Result<Kv> {
    let mut args = args.clone();
    if let Some(known) = stored_options(dir)? {
        if options(&known) != options(&args) {
            return Err(CommandError::usage(format!(
                "{} was created by `anabranch kv {}`\n  help: start it with those options, or choose another --dir",
                dir.display(),
                options(&known)
            )));
        }
        if args.spare > known.spare {
            return Err(CommandError::usage(format!(
                "{} was created with `--spare {}`, which cannot be increased\n  \
                 help: for more member slots, run `anabranch kv backup`, then `restore` into a new store",
                dir.display(),
                known.spare
            )));
        }
        (args.spare, args.id) = (known.spare, known.id);
        check_shard_dirs(dir, &args)?;
    } else if args.shards > 1 {
        args.id = Some((RandomState::new().hash_one(0) % 1_000_000) as u32);
    }
    Ok(args)
}

/// The RESP proxy, to which clients connect.
struct Proxy {
    listener: TcpListener,
    protocol: &'static dyn Protocol,
    durable: bool,
    password: Option<Arc<[u8]>>,
    order: Order,
    format: Format,
}

impl Proxy {
    /// Serves clients on a new thread until this process exits.
    fn open(self, deployments: Vec<Deployment>) -> Result<()> {
        let failed = |error: io::Error| CommandError::failure(format!("clients cannot be served: {error}"));
        let port = self.listener.local_addr().map_err(failed)?.port();
        self.listener.set_nonblocking(true).map_err(failed)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let thread = std::thread::Builder::new().name("edge".into()).spawn(move || {
            if let Err(error) = runtime.block_on(self.serve(&deployments, port)) {
                // Nodes that run as child processes exit with this process.
                eprintln!("error: clients cannot be served: {error}");
                std::process::exit(Exit::Failure.code().into());
            }
        });
        thread.map(drop).map_err(failed)
    }

    async fn serve(self, deployments: &[Deployment], port: u16) -> std::result::Result<(), ConnectError> {
        let listener = tokio::net::TcpListener::from_std(self.listener)?;
        let mut shards = Vec::new();
        for deployment in deployments {
            shards.push(edge::connect(self.protocol, deployment).await?);
        }
        // Queue this after the messages about the nodes. Clients are served even if it cannot be printed.
        match self.format {
            Format::Json => {
                logs::print(Stream::Out, format!("{}\n", json!({ "event": "serving", "port": port })))
            }
            Format::Text => logs::print(
                Stream::Error,
                format!("ready: connect with `redis-cli -p {port}`; Ctrl-C stops the store\n"),
            ),
        }
        edge::serve_in_order(listener, shards, self.durable, self.password, self.order).await;
        Ok(())
    }
}
