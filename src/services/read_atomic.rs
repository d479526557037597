//! `anabranch read-atomic`: serves read-atomic transactions on top of non-transactional storage.

use crate::args::ReadAtomic;
use crate::deployment::running;
use crate::exit::{Exit, OrUsage, Result, print_line, usage, with_help};
use crate::http_flags::listen;
use crate::operating::deploy::{Stop, runtime};
use crate::operating::node;
use crate::table;
use anabranch::Bytes;
use anabranch::deploy::Deployment;
use anabranch_http::{Access, Endpoint};
use anabranch_measure::page::{Chart, to_svg};
use anabranch_read_atomic::anomalies::{AccessPath, Counted, Load, count};
use anabranch_read_atomic::client::Client;
use anabranch_read_atomic::curves::{allowed, measure as measure_curves};
use anabranch_read_atomic::http;
use anabranch_read_atomic::overhead::{METHODS, measure};
use anabranch_read_atomic::service::{CACHE, STORAGE, Service, connect, connect_lossy, processes};
use anabranch_read_atomic::storage::{OWN, Retrying, Storage};
use anabranch_read_atomic::versions::Versions;
use anyhow::{Context, anyhow, bail};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::net::TcpListener;

/// Runs the subcommand.
pub fn run(args: &ReadAtomic) -> Result {
    node::start_logs(args.log)?;
    let runtime = runtime()?;
    if args.status {
        return runtime.block_on(status(args));
    }
    let access = args.access.for_server(args.http, None)?;
    if let Some(file) = &args.join {
        return runtime.block_on(join(args.http, &access, file));
    }
    let url = &storage_url(args);
    if let Some(path) = file_of(url).filter(|path| args.export && !Path::new(path).exists()) {
        return Err(usage(format!("{path} does not exist, so there is nothing to export")));
    }
    // The other modes acknowledge no client's commits.
    let serves = !args.export && args.curves.is_none() && args.anomalies.is_none() && args.overhead.is_none();
    let storage = if serves && !args.allow_lossy_storage { connect(url) } else { connect_lossy(url) };
    let storage = storage.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput => Exit::Usage.mark(error),
        _ => error.into(),
    })?;
    // Warnings about the storage must not be lost if the command exits soon.
    anabranch::logging::flush();
    if args.export {
        return runtime.block_on(export(storage));
    }
    if !serves && runtime.block_on(is_served(storage.as_ref()))? {
        bail!(
            "a service uses this storage, or has crashed on it, and a benchmark would delete versions that it reads\n  \
             help: give the benchmark a storage of its own"
        );
    }
    if let Some(file) = &args.curves {
        return runtime.block_on(curves(&storage, file));
    }
    let start = || Service::start(storage.clone(), args.nodes, CACHE);
    if let Some(transactions) = args.anomalies {
        return runtime.block_on(compare(args, transactions, storage.clone(), &start()?));
    }
    if let Some(times) = args.overhead {
        return runtime.block_on(overhead(times, storage.as_ref(), &start()?));
    }
    // Bind first, so that a second copy of this command fails before it takes the storage over from the first.
    let listener = runtime.block_on(listen(args.http))?;
    let (service, marker_value) = (start()?, marker_value());
    let versions = Some(service.versions().clone());
    runtime.block_on(async {
        tokio::select! {
            ended = serve(listener, &access, service.deployment(), versions) => {
                // Ignore errors: removing the marker only saves an export a few seconds.
                let _ = storage.remove(vec![marker_key()]).await;
                ended
            }
            why = wait_for_takeover(storage.as_ref(), &marker_value, true) => Err(anyhow!(why)),
        }
    })
}

fn storage_url(args: &ReadAtomic) -> String {
    let named = args.storage.clone().or_else(|| std::env::var(STORAGE).ok().filter(|url| !url.is_empty()));
    named.unwrap_or_else(|| "file:read-atomic.redb".into())
}

/// How often a process checks whether another process serves its storage.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Serves the HTTP API for the nodes of a deployment, and reconnects if they restart at other addresses.
async fn join(address: SocketAddr, access: &Access, file: &Path) -> Result {
    let protocols = [processes(None)];
    let deployed = || running(file, &protocols).map(|(_, deployment)| deployment);
    // Switch only to nodes that respond. Between two runs of `deploy` there may be no addresses, and an edited file may
    // name nodes that are not running.
    let other = async |than: &Deployment| loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Ok(now) = deployed()
            && now.addresses() != than.addresses()
            && Client::connect(&now).await.is_ok()
            && (now.layout() == than.layout() || Client::connect(than).await.is_err())
        {
            return now;
        }
    };
    let mut deployment = deployed()?;
    loop {
        let moved = tokio::select! {
            ended = async { serve(listen(address).await?, access, &deployment, None).await } => return ended,
            moved = other(&deployment) => moved,
        };
        print_line("the nodes have new addresses; reconnecting");
        deployment = moved;
    }
}

async fn serve(
    listener: TcpListener,
    access: &Access,
    deployment: &Deployment,
    versions: Option<Arc<Versions>>,
) -> Result {
    let mut stop = Stop::new(&tokio::runtime::Handle::current())?;
    let client = Client::connect(deployment).await?;
    let address = listener.local_addr()?;
    print_line(&format!("serving transactions at {}://{address}/; Ctrl-C stops it", access.scheme()));
    tokio::select! {
        () = http::serve_with(listener, access.clone(), client, versions) => {}
        () = stop.received() => {}
    }
    Ok(Exit::Ok)
}

/// The storage key of the marker that says which process serves the storage.
fn marker_key() -> String {
    format!("{OWN}server")
}

/// The marker value that identifies this process.
fn marker_value() -> Bytes {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{} {}", std::process::id(), since.as_nanos()).into()
}

async fn is_served(storage: &dyn Storage) -> Result<bool> {
    Ok(storage.read(vec![marker_key()]).await?.into_iter().flatten().next().is_some())
}

async fn export(storage: Arc<dyn Storage>) -> Result {
    let (marker_value, versions) = (marker_value(), Versions::new(storage.clone(), 0));
    let served = is_served(storage.as_ref()).await?;
    let exported = async {
        if served {
            // The serving process checks the marker only every `POLL_INTERVAL`, and may have commits in flight.
            println!(
                "waiting {} s for any process that still serves this storage to exit",
                3 * POLL_INTERVAL.as_secs()
            );
            tokio::time::sleep(3 * POLL_INTERVAL).await;
        }
        versions.export().await
    };
    let incomplete = |error: anyhow::Error| {
        with_help(error, "the export is incomplete: run it again before anything reads the storage directly")
    };
    let exported = tokio::select! {
        keys = exported => keys,
        // Do not treat a missing marker as a takeover: the export removes it when it finishes.
        _ = wait_for_takeover(storage.as_ref(), &marker_value, false) => return Err(incomplete(anyhow!(
            "another process is now serving or exporting this storage\n  help: stop the supervisor that restarts the service"
        ))),
    };
    // This process serves no clients, so the next process need not wait for it.
    let removed = storage.remove(vec![marker_key()]).await;
    anabranch::logging::flush();
    let keys = exported.map_err(|error| incomplete(error.into()))?;
    println!("exported {keys} keys: each has its newest value");
    removed?;
    if !storage.list(OWN.into(), String::new(), 1).await?.is_empty() {
        println!(
            "{OWN}… still contains writes of unfinished transactions; export again after a day to delete them"
        );
    }
    Ok(Exit::Ok)
}

/// Writes the marker, and returns a message when another process takes over the storage.
///
/// Two services would see each other's commits late, and each would delete versions that the other still reads, so the
/// newer one wins. With `missed`, also returns if the marker disappears, because the storage then no longer matches
/// these nodes' state.
async fn wait_for_takeover(storage: &dyn Storage, marker_value: &Bytes, missed: bool) -> &'static str {
    while storage.write(vec![(marker_key(), marker_value.clone())]).await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match storage.read(vec![marker_key()]).await.map(|mut values| values.pop().flatten()) {
            Ok(Some(other)) if other != *marker_value => {
                return "exiting: another process is now serving or exporting this storage\n  \
                    help: to run nodes on several machines, use a deployment: see docs/read-atomic.md";
            }
            Ok(None) if missed => {
                return "exiting: another process has served or exported this storage, or the storage has lost \
                    its data\n  \
                    help: restart the service to continue with the storage's current contents";
            }
            _ => {}
        }
    }
}

/// The timeout for a status request. Even a service whose storage hangs responds sooner.
const STATUS_TIMEOUT: Duration = Duration::from_secs(15);

/// Fetches the statistics that the service returns for `GET /`.
async fn figures(service: &Endpoint) -> Result<BTreeMap<String, u64>> {
    let help = "pass the service's address with --http, or with --url if it serves TLS";
    let Ok(response) = tokio::time::timeout(STATUS_TIMEOUT, service.get(1 << 20)).await else {
        bail!("no response within {STATUS_TIMEOUT:?}")
    };
    let response = response.map_err(|error| with_help(error, help))?;
    let body = String::from_utf8_lossy(response.body()).into_owned();
    let quoted = service.quote(&response, &body);
    if response.status() != 200 {
        bail!("status {}: {quoted}", response.status());
    }
    if !body.starts_with("commits ") {
        bail!("{quoted}\n  help: {help}");
    }
    let line =
        |line: &str| line.split_once(' ').and_then(|(name, n)| Some((name.to_string(), n.parse().ok()?)));
    Ok(body.lines().filter_map(line).collect())
}

/// Prints the service's statistics. Rates are measured over two seconds.
async fn status(args: &ReadAtomic) -> Result {
    let url = args.url.clone().unwrap_or_else(|| format!("http://{}/", args.http));
    let mut service = Endpoint::new(&url, None).or_usage()?;
    if let Some(token) = args.access.token()? {
        service = service.with_token(token);
    }
    let failed = || format!("the service at {service}");
    let (before, began) = (figures(&service).await.with_context(failed)?, Instant::now());
    tokio::time::sleep(Duration::from_secs(2)).await;
    let (now, seconds) = (figures(&service).await.with_context(failed)?, began.elapsed().as_secs_f64());
    let value = |name: &str| now.get(name).copied().unwrap_or(0);
    // A node's counters are reset when it restarts.
    let since = |name: &str| value(name).saturating_sub(before.get(name).copied().unwrap_or(0)) as f64;
    let mut rows = vec![("commits per second", format!("{:.0}", since("commits") / seconds))];
    if now.contains_key("reads") {
        let reads = since("reads");
        rows.extend([
            ("reads per second", format!("{:.0}", reads / seconds)),
            ("  cache hit rate", format!("{:.0} %", 100.0 * since("cache_hits") / reads.max(1.0))),
            ("commits being written", value("writing").to_string()),
        ]);
    }
    rows.extend([
        ("transactions in storage", value("transactions_kept").to_string()),
        ("  awaiting deletion", value("superseded").to_string()),
        ("commit propagation lag", format!("{} ms", value("lag_ms"))),
    ]);
    print!(
        "{}",
        table::figures(&Vec::from_iter(rows.into_iter().map(|(name, figure)| vec![name.into(), figure])))
    );
    Ok(Exit::Ok)
}

/// The size of a value in [`overhead`], in bytes.
const VALUE: usize = 4096;

async fn overhead(times: u32, storage: &dyn Storage, service: &Service) -> Result {
    let client = service.client().await?;
    println!("latency in ms of one client that writes {VALUE}-byte values, {times} times per row\n");
    let mut rows = vec![table::row(["", "writes", "median", "p99"])];
    for writes in [1, 5, 10] {
        let counted = measure(storage, &client, writes, times, VALUE).await?;
        for (method, counted) in METHODS.iter().zip(&counted) {
            rows.push(vec![method.to_string(), writes.to_string(), ms(counted, 50), ms(counted, 99)]);
        }
    }
    print!("{}", table::figures(&rows));
    Ok(Exit::Ok)
}

/// How often [`curves`] repeats each measurement.
const ROUNDS: u32 = 3;
/// The number of transactions per point of a curve.
const TRANSACTIONS: u32 = 600;

async fn curves(storage: &Arc<dyn Storage>, file: &Path) -> Result {
    let charts = measure_curves(storage, ROUNDS, TRANSACTIONS).await?;
    let mut pictures = Vec::new();
    for chart in &charts {
        println!("{}, by {}", chart.y, chart.x);
        let (mut lines, mut rows) = (Vec::new(), Vec::new());
        for (name, points) in chart.medians() {
            let cells = points.iter().map(|(x, y)| format!("{x}: {y:.3}"));
            rows.push(Vec::from_iter([name.to_string()].into_iter().chain(cells)));
            lines.push((name.to_string(), points.into_iter().map(|(x, y)| (f64::from(x), y)).collect()));
        }
        print!("{}", table::columns(&rows));
        pictures.push(Chart { x: chart.x.into(), y: chart.y.into(), lines });
    }
    std::fs::write(file, to_svg(&pictures)).with_context(|| file.display().to_string())?;
    Ok(Exit::Ok)
}

/// Runs the same workload directly on the storage and through the nodes, and counts anomalies.
async fn compare(
    args: &ReadAtomic,
    transactions: u32,
    storage: Arc<dyn Storage>,
    service: &Service,
) -> Result {
    let ReadAtomic { clients, functions, writes, reads, bytes, .. } = *args;
    let pause = Duration::from_millis(args.pause);
    let load = Load { transactions, clients, functions, writes, reads, pause, bytes, ..Load::default() };
    println!(
        "transactions: {transactions}, clients: {clients}, functions per transaction: {functions}, {} ms apart\n\
         per function: {writes} writes, {reads} reads; keys: {} (Zipf exponent {}); value size: {bytes} bytes\n",
        args.pause, load.keys, load.skew
    );
    let plain = count(&AccessPath::Plain(Arc::new(Retrying::new(storage))), &load).await?;

    let client = service.client().await?;
    let path = AccessPath::Shim(client.clone());
    let (shim, allowed) = allowed(service, &path, &load).await?;
    let rows = [
        table::row(["", "missed own", "fractured", "", "median", "p99"]),
        table::row(["", "writes", "reads", "retries", "ms", "ms"]),
        anomalies_row("plain storage", &plain),
        anomalies_row("read-atomic", &shim),
    ];
    print!("{}", table::figures(&rows));
    println!(
        "\n{:.0} transactions per second through {}; CPU time would allow {allowed:.0}",
        f64::from(shim.transactions) / shim.lasted.as_secs_f64(),
        if args.nodes == 1 { "one node".into() } else { format!("{} nodes", args.nodes) },
    );
    let mut anomalies = shim.own + shim.fractured;
    if args.seconds > 0 {
        // Each row is printed when it has been measured, so the widths are fixed.
        println!(
            "\n{:>8} {:>10} {:>12} {:>12} {:>12} {:>12} {:>12}",
            "after", "txn/s", "anomalies", "in storage", "superseded", "memory", "file"
        );
    }
    let began = Instant::now();
    while began.elapsed().as_secs() < args.seconds {
        let counted = count(&path, &load).await?;
        let figures = client.stats().await?;
        anomalies += counted.own + counted.fractured;
        println!(
            "{:>6} s {:>10.0} {:>12} {:>12} {:>12} {:>8} MiB {:>8} MiB",
            began.elapsed().as_secs(),
            f64::from(counted.transactions) / counted.lasted.as_secs_f64(),
            counted.own + counted.fractured,
            figures.kept,
            figures.superseded,
            memory() >> 20,
            file(&storage_url(args)) >> 20,
        );
    }
    Ok(if anomalies == 0 { Exit::Ok } else { Exit::Violation })
}

/// The path in a `file:` storage URL.
fn file_of(storage: &str) -> Option<&str> {
    storage.strip_prefix("file:").map(|rest| rest.strip_prefix("//").unwrap_or(rest))
}

/// The size of the storage file, or 0 for other kinds of storage.
fn file(storage: &str) -> u64 {
    file_of(storage).and_then(|path| std::fs::metadata(path).ok()).map_or(0, |file| file.len())
}

/// The resident memory of this process in bytes, or 0 if the system does not report it.
fn memory() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) << 10
}

fn anomalies_row(name: &str, counted: &Counted) -> Vec<String> {
    let (own, fractured, retries) =
        (counted.own.to_string(), counted.fractured.to_string(), counted.again.to_string());
    vec![name.into(), own, fractured, retries, ms(counted, 50), ms(counted, 99)]
}

/// A percentile of the latencies, in milliseconds.
fn ms(counted: &Counted, percent: usize) -> String {
    format!("{:.2}", counted.percentile(percent).as_secs_f64() * 1000.0)
}
