//! The directory of a durable store: its lock, its recorded options, and each shard's deployment file and ports.

use super::deployments;
use crate::args::Kv;
use crate::exit::{Result, usage};
use anabranch::control::Control;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::{Deployment, DeploymentFile, Installation};
use anabranch::wal::sync_directories;
use anyhow::{Context, anyhow, bail};
use clap::{Args, FromArgMatches};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, TryLockError};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Binds the UDP ports that have the same numbers as the nodes' TCP ports, as a lock.
///
/// A copy of a data directory has the name and addresses of the original, whose nodes would then serve the copy's
/// clients. The supervisor holds the lock, because nodes exit and restart. Fewer than half of the ports may belong to
/// other programs.
pub(super) fn lock_ports(group: &Deployment) -> Result<Vec<UdpSocket>> {
    let addresses = BTreeSet::from_iter(group.addresses().into_iter().flatten());
    let tried = Vec::from_iter(addresses.into_iter().map(UdpSocket::bind));
    let taken = tried.iter().filter(|one| one.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::AddrInUse));
    match 2 * taken.count() < tried.len() {
        true => Ok(tried.into_iter().flatten().collect()),
        false => Err(copy_error("another `anabranch kv` already uses these ports", group)),
    }
}

fn copy_error(why: &str, group: &Deployment) -> anyhow::Error {
    anyhow!(
        "{why}: is {} a copy?\n  \
         help: stop the other store, or remove `{DEPLOYMENT}` from each shard's directory in the copy, which \
         then gets new ports",
        group.data_dir.display()
    )
}

/// Fails if nodes of `group` are already running, even without their supervisor.
pub(super) fn check_not_running(protocol: &dyn Protocol, group: &Deployment) -> Result<()> {
    let mut group = group.clone();
    group.follow(&group.directory().unwrap_or_default());
    // The nodes of a killed supervisor take a moment to exit.
    let until = Instant::now() + Duration::from_secs(10);
    for (node, address) in (0..).map(NodeIndex).zip(group.addresses().unwrap_or_default()) {
        // A node that hangs serves no clients, and must not prevent the other nodes from starting.
        while Control::connect_within(protocol, &group, node, Duration::from_secs(1)).is_ok() {
            if Instant::now() > until {
                return Err(copy_error(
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

/// The deployment file in each shard's directory, for `anabranch member`, `status` and similar subcommands.
pub(super) const DEPLOYMENT: &str = "kv.toml";

/// Writes the deployment file of `group`. Nodes keep the addresses in the existing file, and new nodes get free ports.
/// With another number of workers, all get new ports.
pub(super) fn write_deployment_file(
    protocol: &'static dyn Protocol,
    group: &mut Deployment,
    chosen: &mut Vec<TcpListener>,
) -> Result<()> {
    let file = group.data_dir.join(DEPLOYMENT);
    let shown = || file.display().to_string();
    let known = match file.is_file() {
        true => {
            let known = Deployment::load(&file, protocol).map_err(|error| {
                let help =
                    format!("fix {}, or remove it to have it regenerated with new ports", file.display());
                usage(format!("{}\n  help: {help}", error.to_string().trim_end()))
            })?;
            let shape = |it: &Deployment| {
                format!("`{}` with {} member slots per role", it.name, it.roles[0].instances)
            };
            if has_nodes(&group.data_dir) && shape(&known) != shape(group) {
                bail!(
                    "{} describes {}, but the store expects {} there\n  \
                     help: check that each shard's directory is in the right place, and that the file \
                     `{CLUSTER}` has the store's original `--nodes` and `--spare`. If the shards have names \
                     like `kv7-0-of-2`, that file also needs `--id 7`",
                    file.display(),
                    shape(&known),
                    shape(group)
                );
            }
            known.params.into_iter().for_each(|(name, value)| _ = group.params.entry(name).or_insert(value));
            if known.workers == group.workers { known.roles } else { Vec::new() }
        }
        false => Vec::new(),
    };
    if group.workers.is_some() && known.is_empty() {
        let mut addresses = BTreeMap::new();
        for worker in group.processes(protocol).into_iter().flat_map(|process| process.workers) {
            let listener = free_port().with_context(shown)?;
            let address = listener.local_addr().with_context(shown)?;
            addresses.extend(worker.into_iter().map(|node| (node, address)));
            chosen.push(listener);
        }
        group.set_addresses(&Vec::from_iter(addresses.into_values()));
    }
    for role in &mut group.roles {
        if let Some(old) = known.iter().find(|old| old.name == role.name) {
            role.addresses.clone_from(&old.addresses);
        }
        while role.addresses.len() < role.instances as usize {
            let listener = free_port().with_context(shown)?;
            let address = listener.local_addr().with_context(shown)?;
            // Skip ports that are assigned to nodes that are not running yet.
            if !known.iter().any(|role| role.addresses.contains(&address)) {
                role.addresses.push(address);
                chosen.push(listener);
            }
        }
    }
    // In a copy of the data directory, a moved node that kept its port would respond to the original's clients.
    if known.is_empty() {
        group.undo_moves().with_context(shown)?;
    }
    let mut new = DeploymentFile::new(&file, &group.protocol);
    new.set_heading(
        "# Written by `anabranch kv` at each start, for `anabranch member`, `status` and the like.\n\
         # Addresses and `installation` stay, and so do params that you add; other changes are lost.\n",
    );
    new.set(&["name"], &group.name);
    new.set(&["durability"], "group-commit");
    new.set(&["data_dir"], ".");
    if let Some(workers) = &group.workers {
        new.set(&["workers"], i64::from(workers.per_host));
    }
    // An existing store keeps the names under which it may be installed.
    let installation = match file.is_file() {
        true => crate::deployment::installation(&file)?.name,
        false => Some(Installation::name_from(&group.name)),
    };
    installation.into_iter().for_each(|name| new.set(&["installation"], name));
    for (role, info) in group.roles.iter().zip(protocol.role_infos) {
        if info.whole.is_none() {
            new.set(&["roles", &role.name, "instances"], i64::from(role.instances));
            new.set(&["roles", &role.name, "spare"], i64::from(role.spare));
        }
        new.set_addresses(&role.name, &role.addresses);
    }
    for (name, value) in &group.params {
        let is_duration = protocol.params.iter().any(|param| param.name == name && param.ty == "Duration");
        let text = format!("{value:?}{}", if is_duration { "ms" } else { "" });
        // Durations and integers that are too large for TOML are written as strings.
        new.set(&["params", name], text.parse().unwrap_or_else(|_| toml_edit::Value::from(&text)));
    }
    // Users append their params to the file.
    let empty_params = if group.params.is_empty() { "\n[params]\n" } else { "" };
    write_if_changed(&group.data_dir, &file, new.to_string() + empty_params).with_context(shown)
}

/// Replaces `file` atomically, and first creates `directory` if necessary.
pub(super) fn write_if_changed(directory: &Path, file: &Path, text: String) -> io::Result<()> {
    // A full disk must not keep the store from starting.
    if std::fs::read_to_string(file).is_ok_and(|old| old == text) {
        return Ok(());
    }
    std::fs::create_dir_all(directory)?;
    sync_directories(directory)?;
    anabranch::wal::write_atomically(file, &text)
}

/// Binds a port below the ephemeral range, so that no outgoing connection takes it while its node restarts.
fn free_port() -> io::Result<TcpListener> {
    let start = RandomState::new().hash_one(0) % 10_000;
    let mut tries =
        (0..100).map(|n| TcpListener::bind((Ipv4Addr::LOCALHOST, 20_000 + (start + 97 * n) as u16 % 12_000)));
    tries.find(|tried| tried.is_ok()).unwrap_or_else(|| Err(io::Error::other("there is no free port")))
}

/// Locks `dir` against other processes for as long as the returned file is open.
pub(super) fn lock_directory(dir: &Path) -> Result<File> {
    let lock = std::fs::create_dir_all(dir).and_then(|()| File::open(dir));
    let lock = lock.with_context(|| dir.display().to_string())?;
    match lock.try_lock() {
        Err(TryLockError::WouldBlock) => {
            let stored = stored_options(dir)?.map(|args| Kv { dir: Some(dir.to_owned()), ..args });
            let files = stored.iter().flat_map(deployments).map(|group| group.data_dir.join(DEPLOYMENT));
            let files: Vec<String> = files.map(|file| format!("--deployment {}", file.display())).collect();
            Err(anyhow!(
                "another `anabranch kv` is already running the store in {}\n  \
                 help: to serve it on another port, pass `{}` instead of --dir",
                dir.display(),
                files.join(" ")
            ))
        }
        _ => Ok(lock),
    }
}

/// The file in a store's directory that holds the options with which the store was created.
pub(super) const CLUSTER: &str = "cluster";

/// Reads the options from the [`CLUSTER`] file. Returns `None` if `dir` holds no store yet.
pub(super) fn stored_options(dir: &Path) -> Result<Option<Kv>> {
    let file = dir.join(CLUSTER);
    let help = match dir.with_file_name(CLUSTER).is_file() {
        true => "this is the directory of one shard: pass its parent as `--dir`",
        false => {
            "write the options that the store was created with into this file, such as `--nodes 3 --shards 1 --spare 0`"
        }
    };
    let failed = |why: &str| anyhow!("{}: {why}\n  help: {help}", file.display());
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
pub(super) const FIRST_NODE: &str = "proposer.0";

/// The names and paths of the nodes' data directories in the shard directory `group`.
pub(super) fn nodes(group: &Path) -> impl Iterator<Item = (String, PathBuf)> {
    let roles = [false, true].map(|scaled| anabranch_kv::protocol(scaled).roles).concat();
    subdirectories(group)
        .filter(move |(name, _)| name.split_once('.').is_some_and(|(role, _)| roles.contains(&role)))
}

pub(super) fn has_nodes(group: &Path) -> bool {
    nodes(group).next().is_some()
}

/// Whether all data directories of a shard are empty. A new shard, which has only [`FIRST_NODE`], does not count.
fn is_emptied(group: &Path) -> bool {
    let is_empty = |directory: PathBuf| directory.read_dir().is_ok_and(|mut files| files.next().is_none());
    nodes(group).all(|(_, directory)| is_empty(directory)) && nodes(group).any(|(name, _)| name != FIRST_NODE)
}

/// The names and paths of the subdirectories of `dir`.
fn subdirectories(dir: &Path) -> impl Iterator<Item = (String, PathBuf)> {
    let entries =
        std::fs::read_dir(dir).into_iter().flatten().flatten().filter(|entry| entry.path().is_dir());
    entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))
}

/// Detects lost membership files. Returns the data directory of a spare member slot if no membership change is recorded
/// and one of the initial nodes has no data directory.
fn unrecorded_member(group: &Deployment) -> Option<PathBuf> {
    let layout = group.layout();
    let directories = |spare: bool| {
        let nodes = (0..layout.nodes()).map(NodeIndex).filter(move |node| group.is_spare(*node) == spare);
        nodes.filter_map(|node| Some(group.node_dir(layout.position(node)?)))
    };
    let is_initial = group.directory().ok()?.changes().is_empty()
        && directories(false).any(|directory| !directory.exists());
    directories(true).find(|directory| is_initial && directory.exists())
}

/// Checks that the directories with node data are exactly those of the store's shards.
fn check_shard_dirs(dir: &Path, args: &Kv) -> Result<()> {
    let groups: Vec<PathBuf> = deployments(args).into_iter().map(|group| group.data_dir).collect();
    let numbered =
        subdirectories(dir).filter(|(name, _)| name.parse::<u32>().is_ok()).map(|(_, group)| group);
    let mut directories = [dir.to_owned()].into_iter().chain(numbered);
    let why = if let Some(other) =
        directories.find(|directory| has_nodes(directory) && !groups.contains(directory))
    {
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
    } else if let Some(joined) = deployments(args).iter().find_map(unrecorded_member) {
        format!(
            "{} belongs to a node that joined later, but no `*.directory` file next to it records that: the \
             original nodes would restart without the keys\n  \
             help: restore those files. If the node never joined, remove its data directory",
            joined.display()
        )
    } else {
        return Ok(());
    };
    Err(anyhow!(why))
}

/// The options that cannot change after a store is created.
pub(super) fn options(args: &Kv) -> String {
    let scaled = if args.scaled { " --scaled" } else { "" };
    let shards = if args.shards == 1 { String::new() } else { format!(" --shards {}", args.shards) };
    format!("--nodes {}{scaled}{shards}", args.nodes)
}

/// Checks `args` against the store in `dir`, and returns the effective options.
///
/// With a different number of nodes, two majorities might not intersect. The member slots cannot change either, and a
/// shard must not silently restart with empty state.
pub(super) fn check_options(dir: &Path, args: &Kv) -> Result<Kv> {
    let mut args = args.clone();
    if let Some(known) = stored_options(dir)? {
        if options(&known) != options(&args) {
            return Err(usage(format!(
                "{} was created by `anabranch kv {}`\n  help: start it with those options, or choose another --dir",
                dir.display(),
                options(&known)
            )));
        }
        if args.spare > known.spare {
            return Err(usage(format!(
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
