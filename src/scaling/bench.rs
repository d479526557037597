//! `anabranch bench`: measures deployments under closed-loop load, on loopback or where they already run, and compares
//! an original protocol with its scaled versions.

use crate::Protocols;
use crate::args::{Bench, Format, MAX_CLIENTS};
use crate::deployment::{load as load_deployment, named, shared};
use crate::exit::{Exit, OrUsage, Result, usage};
use crate::operating::deploy::this_program;
use crate::scaling::workload::{Scratch, read_workload};
use anabranch::control::Control;
use anabranch::core::count;
use anabranch::core::node::{LoggedInfo, Protocol};
use anabranch::core::value::Value as CoreValue;
use anabranch::deploy::{Deployment, Durability};
use anabranch_measure::interleave::measure;
use anabranch_measure::load::mostly_failed;
use anabranch_measure::{
    Comparison, Deployed, Gains, Plan, Report, Shape, Share, Sweep, Target, Workload, WorkloadFile,
    comparisons, gain, gains,
};
use anyhow::{Context, anyhow, bail};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

/// Runs the subcommand.
pub fn run(args: &Bench, protocols: &Protocols) -> Result {
    if !(args.duration > 0.0 && args.duration < 1e6) || args.clients.contains(&0) || args.clients.is_empty() {
        return Err(usage(
            "`--clients` and `--duration` must be positive, and the duration less than 1000000 seconds",
        ));
    }
    if args.clients.iter().any(|clients| *clients > MAX_CLIENTS as usize) {
        return Err(usage(format!("`--clients` is at most {MAX_CLIENTS}")));
    }
    let mut named_protocols = Vec::new();
    for (i, name) in args.protocols.iter().enumerate() {
        if args.protocols[..i].contains(name) {
            return Err(usage(format!("`{name}` is named twice")));
        }
        named_protocols.push(named(protocols, name)?);
    }
    if args.running && args.deployment.len() != args.protocols.len() {
        return Err(usage("`--running` needs one `--deployment` for each protocol"));
    }
    let rules = rules_of(named_protocols[0])?;
    let workload = args.workload.as_deref().map(|path| read_workload(path, &rules)).transpose()?;
    let data = Scratch::new(std::env::temp_dir().join(format!("anabranch-bench-{}", std::process::id())));
    let deployments = deployments(args, protocols, &named_protocols, workload.as_ref(), data.path())?;
    let mut running = Vec::new();
    for (protocol, deployment) in named_protocols.into_iter().zip(deployments) {
        let deployment = match deployment.file.as_deref().filter(|_| args.running) {
            Some(file) => crate::deployment::running(file, protocols)?.1,
            None => deployment,
        };
        if args.running
            && !args.overwrite
            && let Some(holder) = stored_data(protocol, &deployment)
        {
            return Err(usage(format!(
                "{holder}, and the benchmark's requests may overwrite it\n  \
                 help: if this deployment is only for measurements, pass `--overwrite`"
            )));
        }
        running.push(start(args, workload.as_ref(), protocol, deployment)?);
    }
    let measured = load(args, &mut running).and_then(|report| {
        let compares = running.len() > 1 && !args.running;
        Ok((report, compares.then(|| gain(args, &mut running)).transpose()?))
    });
    BAR.get().iter().for_each(|bar| bar.finish_and_clear());
    drop(running);
    let (report, gains) = measured?;
    let (text, all) = compared(args, &report, if args.running { RUNNING } else { LOCAL }, gains);
    show(args, &text, &all)
}

/// Parses the text that is embedded in a compiled protocol.
fn rules_of(protocol: &dyn Protocol) -> Result<anabranch_lang::ir::Protocol> {
    let rules = anabranch_lang::parse_str(protocol.text).protocol;
    rules.ok_or_else(|| anyhow!("the rules of `{}` cannot be read", protocol.name))
}

const LOCAL: &str = "
op/s      operations completed per second, with all nodes sharing this machine's cores";
const RUNNING: &str = "
op/s      operations completed per second; the load comes from one thread, which can do 1,000,000 / its µs/op
wakes/op  turns of the nodes' event loops per operation";
const LEGEND: &str = "
busiest   the bottleneck: the node or worker that uses the most CPU time per operation (its µs/op)
limit/s   what the busiest node could do on a dedicated core, at this number of clients
batch     operations per tick (op/tick); larger batches are cheaper
";

const WORKERS: &str =
    "HOST:PORT a worker with all its nodes, and an equal share of its host's memory and other threads\n";

/// Reports all runs and compares the original with each scaled protocol. Returns the text and the JSON document.
fn compared(args: &Bench, report: &Report, setting: &str, gains: Option<Gains>) -> (String, Value) {
    let scaled = args.protocols[1..].iter();
    let compared: Vec<Comparison> =
        scaled.flat_map(|scaled| comparisons(report, &args.protocols[0], scaled)).collect();
    let runs: Value = serde_json::from_str(&report.json()).expect("a report is JSON");
    let mut text = report.table();
    for comparison in &compared {
        text += &format!("\n{}", comparison.text());
    }
    text.extend([setting, LEGEND]);
    if report.runs.iter().flat_map(|run| &run.nodes).any(|row| row.name.contains(':')) {
        text += WORKERS;
    }
    if let Some(Gains { gains, warning }) = &gains {
        let has_workers = gains.iter().any(|gain| gain.workers.is_some());
        text += if has_workers {
            "\nWith a core for each worker:\n"
        } else {
            "\nWith a machine for each node:\n"
        };
        text.extend(gains[1..].iter().map(|scaled| format!("\n{}", scaled.table(&gains[0]))));
        text.extend(
            [gain::method(has_workers)].into_iter().chain(warning.clone()).map(|line| format!("{line}\n")),
        );
    }
    let gains = gains.map(|gains| gains.gains).unwrap_or_default();
    (text, json!({ "runs": runs, "comparisons": compared, "gains": gains }))
}

/// Measures the gain of each scaled protocol. The nodes stay slowed, so this comes last.
fn gain(args: &Bench, running: &mut [Deployed]) -> Result<Gains> {
    let duration = Duration::from_secs_f64(args.duration / 4.0);
    let sweep = Sweep { clients: args.clients.clone(), rounds: args.rounds, duration };
    eprintln!("measuring the gain on slowed nodes");
    let begin = |step: &str| BAR.get().iter().for_each(|bar| bar.set_message(step.to_owned()));
    Ok(gains(running, &sweep, begin)?)
}

/// Prints the results, and writes them to `--out` if it is given.
fn show(args: &Bench, text: &str, all: &Value) -> Result {
    match args.format {
        Format::Json => println!("{all:#}"),
        Format::Text => println!("{text}"),
    }
    if let Some(dir) = &args.out {
        let path = dir.join(format!("{}.json", args.protocols.join("_against_")));
        std::fs::create_dir_all(dir)
            .and_then(|()| std::fs::write(&path, format!("{all:#}")))
            .with_context(|| format!("{} cannot be written", path.display()))?;
        eprintln!("written: {}", path.display());
    }
    Ok(Exit::Ok)
}

/// Starts a deployment or attaches to it, and loads its keys.
fn start(
    args: &Bench,
    file: Option<&WorkloadFile>,
    protocol: &'static dyn Protocol,
    deployment: Deployment,
) -> Result<Deployed> {
    let shape = Shape { payload: args.payload, ..Shape::default() };
    let named = |arg: &String| {
        let wrong = || usage(format!("--arg {arg}: write NAME=VALUE"));
        arg.split_once('=')
            .map(|(name, value)| (name.trim().to_string(), value.to_string()))
            .ok_or_else(wrong)
    };
    let fixed = args.arg.iter().map(named).collect::<Result<Vec<_>>>()?;
    let mix: Vec<Share> =
        args.request.iter().map(|r| Share { request: r.clone(), weight: 1, fixed: fixed.clone() }).collect();
    let workload = match file {
        Some(file) => file.workload(protocol, &deployment.layout()),
        None => Workload::new(protocol, &deployment.layout(), &mix, &shape),
    };
    let workload = workload.with_context(|| protocol.name).or_usage()?;
    let sizes: Vec<String> = deployment
        .roles
        .iter()
        .map(|r| match r.partitions {
            1 => format!("{} {}", r.instances, r.name),
            n => format!("{} {} of {n} partitions", r.instances, r.name),
        })
        .zip(&deployment.roles)
        .map(|(size, r)| if r.replicas > 1 { format!("{size} with {} replicas", r.replicas) } else { size })
        .collect();
    eprintln!("{}: {}, durability {:?}", protocol.name, sizes.join(", "), deployment.durability);
    if let (None, None, Some(first)) = (file, &args.request, protocol.requests.first()) {
        eprintln!(
            "  clients send `{}` with random arguments; change this with `--request` and `--arg`, or `--workload`",
            first.name
        );
    }
    let (name, protocol) = (protocol.name, shared(protocol));
    let mut target = match args.running {
        true => Deployed::attach(name, protocol, &deployment, workload),
        // The nodes are not supervised, because a restart would hide a node's exit from the measurement.
        false => {
            Deployed::launch_with(name, protocol, deployment, workload, this_program("node", Format::Text)?)
        }
    }?;
    eprintln!("  sending the setup requests, and loading the keys");
    target.prepare()?;
    Ok(target)
}

/// The deployment of each measured protocol: from its `--deployment` file, or else the default.
fn deployments(
    args: &Bench,
    protocols: &Protocols,
    measured: &[&'static dyn Protocol],
    workload: Option<&WorkloadFile>,
    data: &Path,
) -> Result<Vec<Deployment>> {
    let mut found: Vec<Option<Deployment>> = measured.iter().map(|_| None).collect();
    for path in &args.deployment {
        let (protocol, deployment) = load_deployment(path, protocols)?;
        let Some(at) = measured.iter().position(|p| p.name == protocol.name) else {
            let message = format!(
                "{}: this file deploys `{}`, which is not one of the protocols to measure",
                path.display(),
                protocol.name
            );
            return Err(usage(message));
        };
        if found[at].replace(deployment).is_some() {
            return Err(usage(format!("two deployments of `{}` are given", protocol.name)));
        }
    }
    let partitions = partitions(&args.partitions, measured)?;
    let mut out: Vec<Deployment> = Vec::new();
    for (protocol, given) in measured.iter().zip(found) {
        let deployment = match given {
            Some(deployment) => deployment,
            None => {
                let instances = workload.map(WorkloadFile::instances).unwrap_or_default();
                let mut deployment = default_deployment(*protocol, out.first(), &instances, &partitions)?;
                // In the default data directory, nodes would find the data of a real deployment.
                deployment.data_dir = data.join(protocol.name);
                deployment.durability = match workload.and_then(WorkloadFile::durability) {
                    Some("group-commit") => Durability::GroupCommit,
                    Some("speculative") => Durability::Speculative,
                    _ => deployment.durability,
                };
                // A scaled protocol without a file is replicated like the original.
                if let Some(base) = out.first().filter(|base| base.has_replicas()) {
                    let of =
                        |role: u16| base.roles.iter().find(|r| r.name == protocol.roles[usize::from(role)]);
                    for (number, role) in (0..).zip(&mut deployment.roles) {
                        role.replicas = of(number).or(of(protocol.whole(number))).map_or(1, |r| r.replicas);
                    }
                    deployment.durability = Durability::GroupCommit;
                }
                deployment
            }
        };
        out.push(deployment);
    }
    Ok(out)
}

/// Parses `--partitions`: `N` for all roles, or `ROLE=N`. Later entries take precedence.
fn partitions(texts: &[String], protocols: &[&'static dyn Protocol]) -> Result<Vec<(Option<String>, u32)>> {
    let mut out = Vec::new();
    for text in texts {
        let (role, n) = match text.split_once('=') {
            Some((role, n)) => (Some(role.trim().to_string()), n),
            None => (None, text.as_str()),
        };
        let n: u32 = n.trim().parse().ok().filter(|n| (1..=1000).contains(n)).ok_or_else(|| {
            usage(format!("{text:?} is not a valid number of partitions\n  help: write `3` or `ender=3`"))
        })?;
        if let Some(role) = &role {
            let partitioned = |p: &&'static dyn Protocol| {
                let at = p.roles.iter().position(|r| r == role);
                at.is_some_and(|at| p.role_infos[at].partitioned)
            };
            if !protocols.iter().any(partitioned) {
                return Err(usage(format!("no protocol has a partitioned role `{role}`")));
            }
        }
        out.push((role, n));
    }
    Ok(out)
}

/// One instance of each role that takes requests, and three of every other role. A role that the original, `base`, also
/// has gets the same number of instances as there.
fn default_deployment(
    protocol: &dyn Protocol,
    base: Option<&Deployment>,
    instances: &BTreeMap<String, u32>,
    partitions: &[(Option<String>, u32)],
) -> Result<Deployment> {
    let (requests, infos) = (protocol.requests.clone(), protocol.role_infos);
    // A role takes requests if any part of it does.
    let whole = |role: usize| infos[role].whole.map_or(role, usize::from);
    let takes = |role: usize| requests.iter().any(|r| whole(usize::from(r.role)) == role);
    let size = |(role, name): (usize, &&str)| {
        let same = base.and_then(|base| base.roles.iter().find(|r| r.name == *name));
        same.map_or(if takes(role) { 1 } else { 3 }, |r| r.instances)
    };
    let requested: Vec<u32> = protocol.roles.iter().enumerate().map(size).collect();
    let rules = rules_of(protocol)?;
    let permitted = rules.permitted_instances(instances, |role| requested[role.index()]);
    let sizes: Vec<u32> = (0..requested.len()).map(|role| permitted[protocol.roles[whole(role)]]).collect();
    let mut deployment = Deployment::local(protocol, &sizes);
    for (role, _) in deployment.roles.iter_mut().zip(infos).filter(|(_, info)| info.partitioned) {
        // All roles of a sharded protocol have the same number of partitions.
        for (name, n) in partitions.iter().map(|(name, n)| (name.clone().filter(|_| !protocol.is_sharded), n))
        {
            if name.as_ref().is_none_or(|name| *name == role.name) {
                role.partitions = *n;
            }
        }
    }
    let problems = deployment.check(protocol);
    if problems.is_empty() {
        return Ok(deployment);
    }
    let message = format!("{}\n  help: set the node counts with --deployment FILE", problems.join("\n"));
    Err(usage(message))
}

/// The progress bar. It is a static because measurements take a plain function as their callback.
static BAR: OnceLock<ProgressBar> = OnceLock::new();

/// Creates the progress bar if standard error is a terminal, and returns whether it is.
fn bar() -> bool {
    let terminal = std::io::stderr().is_terminal();
    if terminal {
        let style =
            ProgressStyle::with_template("{msg} {bar:40} {percent}%").expect("the template is well-formed");
        BAR.get_or_init(|| ProgressBar::new(100)).set_style(style);
    }
    terminal
}

fn plan(args: &Bench, rounds: usize) -> Plan {
    Plan {
        clients: args.clients.clone(),
        rounds,
        warm_up: Duration::from_secs_f64((args.duration / 5.0).clamp(0.2, 2.0)),
        duration: Duration::from_secs_f64(args.duration),
        progress: bar()
            .then_some(|done| BAR.get().iter().for_each(|bar| bar.set_position((done * 100.0) as u64))),
    }
}

/// Measures all deployments in turn, round by round, at full speed.
fn load(args: &Bench, running: &mut [Deployed]) -> Result<Report> {
    let (plan, n) = (plan(args, if running.len() > 1 { args.rounds.max(1) } else { 1 }), running.len());
    let mut report = Report { targets: running.iter().map(Target::name).collect(), ..Report::default() };
    let mut turns = Vec::new();
    for round in 0..plan.rounds {
        for clients in BTreeSet::from_iter(plan.clients.iter().copied()) {
            // Rotate the order, so that no protocol always runs first on an idle machine.
            turns.extend((0..n).map(|i| ((i + round) % n, clients)));
        }
    }
    eprintln!(
        "{} will take at least {:.0} s; change this with `--clients`, `--rounds` and `--duration`",
        count(turns.len(), "measurement"),
        (plan.warm_up + plan.duration).as_secs_f64() * turns.len() as f64
    );
    for (number, (at, clients)) in (1..).zip(turns) {
        let target = &mut running[at];
        let name = format!("{number}. {}, {}", target.name(), count(clients, "client"));
        BAR.get().iter().for_each(|bar| bar.set_message(name.clone()));
        let run = report.runs.push_mut(measure(target, clients, &plan)?);
        let failed = run.refused + run.unknown;
        if run.operations == 0 {
            bail!(
                "no request to `{}` completed within `--duration`, so there is nothing to measure\n  \
                 help: measure for longer, and check the nodes' logs",
                run.target
            );
        }
        if 2 * failed > run.operations {
            let (name, responded) = (&run.target, run.operations - failed);
            bail!(mostly_failed(name, responded, run.refused, run.unknown));
        }
        let print = || eprintln!("{name}: {:.0} op/s", run.throughput);
        BAR.get().map_or_else(print, |bar| bar.suspend(print));
    }
    Ok(report)
}

/// Says where a running deployment has durable rows or commands, or may have.
fn stored_data(protocol: &dyn Protocol, deployment: &Deployment) -> Option<String> {
    let (layout, logged) = (deployment.layout(), protocol.logged.clone());
    deployment.present_nodes().into_iter().map(|node| node.logical()).find_map(|node| {
        let role = layout.position(node)?.role;
        // Variables have a row from the start.
        let is_machine = |name: &str| protocol.machines.iter().any(|m| (m.role, m.name) == (role, name));
        let mut own =
            logged.iter().filter(|l| l.role == role && (l.key > 0 || is_machine(l.name))).peekable();
        let name = own.peek().map(|_| deployment.node_name(node))?;
        let Ok(mut control) = Control::connect(protocol, deployment, node) else {
            return Some(format!("{name} cannot be asked whether it has data"));
        };
        let unused = [CoreValue::tuple([CoreValue::Int(0)])];
        let is_used = |relation: &&LoggedInfo| match relation.key {
            0 => control.rows(&format!("{}.next", relation.name)).map_or(true, |rows| rows != unused),
            _ => control.has_rows(relation.name).unwrap_or(true),
        };
        own.find(is_used).map(|relation| format!("{name} has data in `{}`", relation.name))
    })
}
