//! The drill: loads the service, kills a host, takes a backup, upgrades, restores the backup, and checks the history.
//!
//! It loads objects of 112 bytes, and runs four clients of the gateway during the other steps. `--no-replicas` runs it
//! without replicas. It fails unless:
//!
//! - both deployments list exactly the loaded objects;
//! - the clients' history is linearizable, including refusals;
//! - the backup has each of the clients' buckets as it was at one moment during the backup.
//!
//! # Methods of the printed figures
//! - **CPU for a put, or for a page of 100 keys:** the CPU time of the busiest host's process, while one partition at a
//!   time gets requests from the Rust client. Puts include snapshots and growth.
//! - **Slowest put:** the longest latency during loading, with 256 open requests.
//! - **Memory for an object:** the growth of each host's `VmRSS`. With `--partitions 1`, one host has the primary with
//!   its replica, and the others only a standby.
//! - **Peak over steady memory:** `VmHWM` over the least `VmRSS` after loading; for the killed host, also after its
//!   restart.
//! - **Longest wait:** the longest time between two responses to one client, during the kill, the backup or the
//!   upgrade.
//! - **Restart, restore:** the time until `status` succeeds, which includes its polling.

use crate::bulk::Bulk;
use crate::clients::{Clients, Gateway, list_restored, until};
use crate::cluster::{Cluster, Process, V1, V2, address};
use crate::model::Buckets;
use anabranch_verifier::check::{Budget, linear};
use anyhow::{Context, Result, ensure};
use clap::{Parser, value_parser};
use nix::sys::signal::Signal::{SIGKILL, SIGTERM};
use serde_json::json;
use std::path::Path;
use std::time::{Duration, Instant};

/// Runs the drill on loopback addresses, and prints its figures.
#[derive(Parser)]
pub struct Options {
    /// The number of objects to load
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(4000..))]
    objects: u64,
    /// Use one host without replicas, instead of three hosts
    #[arg(long)]
    no_replicas: bool,
    /// The number of partitions [default: 4, or 1 without replicas]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=16))]
    partitions: Option<u32>,
}

impl Options {
    fn hosts(&self) -> usize {
        if self.no_replicas { 1 } else { 3 }
    }

    fn partitions(&self) -> u32 {
        self.partitions.unwrap_or(if self.no_replicas { 1 } else { 4 })
    }
}

/// Runs the drill. After a failure, the logs and data directories are kept.
pub fn run(options: &Options) -> Result<()> {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("objects-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&directory);
    steps(options, &directory).with_context(|| format!("the drill failed; see {}", directory.display()))?;
    Ok(std::fs::remove_dir_all(directory)?)
}

fn steps(options: &Options, directory: &Path) -> Result<()> {
    let Options { objects, .. } = *options;
    let mut cluster = found(options, &directory.join("live"), 7000, "init objects.toml HOST")?;
    let steady = load(options, &cluster)?;

    let listen = format!("{}:7400", address(8));
    let gateway = cluster.gateway(V1, &listen)?;
    expire_upload(&mut Gateway::connect(&listen)?)?;
    let (backup, mut history) = Clients::during(&listen, |clients| {
        kill_host(&mut cluster, clients, &steady)?;
        let (mut events, start) = (Vec::new(), Instant::now());
        let wait = clients.longest_wait(|| {
            events = clients.record_backup(|| cluster.run(V1, "backup objects.toml objects.backup"))?;
            println!("backup: {:.1?}", start.elapsed());
            Ok(())
        })?;
        println!("longest wait during the backup: {wait:.1?}");
        cluster.run(V1, "backup --verify objects.backup")?;
        println!(
            "longest wait during the upgrade: {:.1?}",
            clients.longest_wait(|| upgrade(&mut cluster, clients))?
        );
        Ok(events)
    })?;
    Bulk::connect(&cluster, objects, options.partitions())?.check().context("after the upgrade")?;
    drop((gateway, cluster));

    let (start, restore) = (Instant::now(), "restore objects.toml ../../live/objects.backup HOST");
    let restored = found(options, &directory.join("restored"), 7100, restore)?;
    println!("restore, until all nodes are ready: {:.1?}", start.elapsed());
    Bulk::connect(&restored, objects, options.partitions())?.check().context("after the restore")?;
    let listen = format!("{}:7402", address(8));
    let _gateway = restored.gateway(V1, &listen)?;
    list_restored(&mut Gateway::connect(&listen)?, &mut history, &backup)?;

    let verdict = linear::check_with(&Buckets, &history, Budget { steps: 100_000_000 }, None);
    ensure!(verdict.is_ok(), "the history is {verdict}");
    println!("{} requests and the backup are linearizable", history.events.len() / 2);
    Ok(())
}

/// Places a deployment, runs `init` or `restore` on every host, and starts the hosts.
fn found(options: &Options, directory: &Path, port: u16, line: &str) -> Result<Cluster> {
    let mut cluster = Cluster::place(directory.into(), options.hosts(), options.partitions(), port)?;
    cluster.run_on_hosts(V1, line)?;
    (0..options.hosts()).try_for_each(|host| cluster.start(host, V1))?;
    cluster.ready()?;
    Ok(cluster)
}

/// Runs `work` for one partition after the other, so that the busiest host is that partition's primary. Returns the sum
/// of the busiest hosts' CPU times, and the longest latency.
fn cost(
    options: &Options,
    cluster: &Cluster,
    work: impl Fn(u32) -> Result<Duration>,
) -> Result<(f64, Duration)> {
    let cpu = || cluster.hosts.iter().map(Process::cpu).collect::<Result<Vec<_>>>();
    let (mut total, mut longest) = (Duration::ZERO, Duration::ZERO);
    for partition in 0..options.partitions() {
        let before = cpu()?;
        longest = longest.max(work(partition)?);
        total +=
            cpu()?.into_iter().zip(before).map(|(after, before)| after - before).max().unwrap_or_default();
    }
    Ok((total.as_secs_f64() * 1e6, longest))
}

/// Loads the objects, and prints what they cost. Returns each host's steady memory.
fn load(options: &Options, cluster: &Cluster) -> Result<Vec<f64>> {
    let memory = |field| cluster.hosts.iter().map(|host| host.memory(field)).collect::<Result<Vec<_>>>();
    let (empty, objects, pages) = (memory("VmRSS")?, options.objects as f64, options.objects / 50);
    let bulk = Bulk::connect(cluster, options.objects, options.partitions())?;
    let (cpu_us, slowest) = cost(options, cluster, |partition| bulk.load(partition))?;
    println!("CPU for a put: {:.1} µs\nslowest put: {slowest:.1?}", cpu_us / objects);

    // A snapshot may still be in progress, so steady memory is the least of several samples.
    let mut steady = memory("VmRSS")?;
    for _ in 0..options.objects / 20_000 {
        std::thread::sleep(Duration::from_millis(100));
        steady.iter_mut().zip(memory("VmRSS")?).for_each(|(least, now)| *least = least.min(now));
    }
    let (nodes, peak) = (cluster.ready()?, memory("VmHWM")?);
    for host in 0..options.hosts() {
        // Only a primary reports the rows of its tables.
        let local = nodes.iter().filter(|node| node["host"] == address(host));
        let rows: u64 = local.filter_map(|node| node["stats"]["table_rows"]["object"].as_u64()).sum();
        let (share, bytes) = (100.0 * rows as f64 / objects, (steady[host] - empty[host]) / objects);
        let ratio = peak[host] / steady[host];
        println!(
            "host {host}, primary for {share:.0}% of the objects: {bytes:.0} B each, peak {ratio:.2}× steady"
        );
    }

    // A small table builds its ordered index at the first read, which is not the cost of a page.
    cost(options, cluster, |partition| bulk.read_pages(partition, 16))?;
    let (cpu_us, _) = cost(options, cluster, |partition| bulk.read_pages(partition, pages))?;
    println!("CPU for a page of 100 keys: {:.1} µs", cpu_us / pages as f64);
    Ok(steady)
}

/// Checks that an upload expires, which the model leaves out.
fn expire_upload(gateway: &mut Gateway) -> Result<()> {
    let upload = |step| json!({ "bucket": "customer-0000000", "key": "abandoned", "step": step });
    let (begin, part) = (upload(json!({ "Begin": "50ms" })), upload(json!({ "Part": [1, 10] })));
    until("an upload begins", || matches!(gateway.post("upload", &begin), Ok((200, _))))?;
    until("the upload expires", || {
        gateway.post("upload", &part).is_ok_and(|(_, body)| body["error"] == "NotFound")
    })
}

/// Kills a host that has a primary, and starts it again.
fn kill_host(cluster: &mut Cluster, clients: &Clients, steady: &[f64]) -> Result<()> {
    let nodes = cluster.ready()?;
    let host =
        (0..steady.len()).find(|host| nodes.iter().any(|node| is_primary_on(node, *host))).unwrap_or(0);
    let wait = clients.longest_wait(|| {
        cluster.hosts[host].stop(SIGKILL)?;
        if cluster.hosts.len() > 1 {
            clients.wait()?;
        }
        let start = Instant::now();
        cluster.start(host, V1)?;
        cluster.ready()?;
        println!("restart of host {host}, until `status` succeeds: {:.1?}", start.elapsed());
        Ok(())
    })?;
    let (now, peak) = (cluster.hosts[host].memory("VmRSS")?, cluster.hosts[host].memory("VmHWM")?);
    let (now, peak) = (now / steady[host], peak / steady[host]);
    println!("memory after the restart: {now:.2}× steady, peak {peak:.2}× steady");
    println!("longest wait during the kill and the restart: {wait:.1?}");
    Ok(())
}

fn is_primary_on(node: &serde_json::Value, host: usize) -> bool {
    node["host"] == address(host) && node["primary"] == node["node"]
}

/// Upgrades one host at a time, while the clients keep using the old gateway.
fn upgrade(cluster: &mut Cluster, clients: &Clients) -> Result<()> {
    let old = cluster.ready()?[0]["stats"]["version"].to_string();
    cluster.prepend(&format!("compatible = [{old}]\nadded = ['version', 'Condition::Exists']"))?;
    cluster.run_on_hosts(V2, "deploy objects.toml --check")?;
    let listen = format!("{}:7401", address(8));
    let _process = cluster.gateway(V2, &format!("{listen} --timeout 1s"))?;
    let mut gateway = Gateway::connect(&listen)?;
    let (key, size, etag) = crate::bulk::object(0);
    let object = json!({ "bucket": "customer-0000000", "key": key });
    let mut put = object.clone();
    (put["size"], put["etag"], put["condition"]) = (json!(size), json!(etag.to_string()), json!("Exists"));

    for host in 0..cluster.hosts.len() {
        if host > 0 {
            let (status, body) = gateway.post("version", &object)?;
            ensure!(status == 503, "a new request was sent before host {host} was upgraded: {status} {body}");
        }
        if host == 2 {
            // Primaries return to their preferred hosts after ten seconds. The old host could not hold their new column.
            std::thread::sleep(Duration::from_secs(12));
            cluster.run(V1, "status objects.toml --wait 20s")?;
        }
        cluster.hosts[host].stop(SIGTERM)?;
        cluster.start(host, V2)?;
        cluster.ready()?;
        clients.wait()?;
    }
    // The new column has its default in old rows, and the new condition and request are served.
    let mut call = |request, body| gateway.post(request, body).ok().filter(|(status, _)| *status == 200);
    until("the new request is served", || call("version", &object).is_some_and(|(_, it)| it["number"] == 0))?;
    until("the new condition is accepted", || call("put", &put).is_some())?;
    until("the version rises", || call("version", &object).is_some_and(|(_, it)| it["number"] != 0))
}
