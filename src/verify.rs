//! `anabranch verify`: tests a protocol by deterministic simulation, by model checking, or against its original.

use crate::Protocols;
use crate::args::Verify;
use crate::deployment::named;
use crate::exit::{CommandError, Exit, Result};
use crate::source;
use anabranch::core::node::{Layout, ParamInfo, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::{Deployment, parse_param};
use anabranch_dsl::ir::{Protocol as Rules, RoleId};
use anabranch_verifier::check::models::Builtin;
use anabranch_verifier::equivalence::check::{self, Checked, Judgement};
use anabranch_verifier::equivalence::scopes::{counted, timers};
use anabranch_verifier::eval::Items;
use anabranch_verifier::explore::ENDLESS;
use anabranch_verifier::explore::command::{Told, Wanted, asked};
use anabranch_verifier::sim::campaign::{Failure, Options, Progress, Report, campaign};
use anabranch_verifier::sim::checks::AtomicCommit;
use anabranch_verifier::sim::file::Counterexample;
use anabranch_verifier::sim::kv::{self, Linearizable};
use anabranch_verifier::sim::pace::longest_timer;
use anabranch_verifier::sim::{CheckMaker, Faults, Kind, Shape, Tester, Workload};
use anabranch_verifier::workload::Request;
use anabranch_verifier::world::system::rules_of;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// The hint to print if a campaign takes long.
fn slow(tester: &Tester) -> String {
    let timers = longest_timer(tester.ir(), &tester.params).map_or(String::new(), |(time, name)| {
        format!("\n  long timers (`{name}` starts at {time:?}) and long `within` bounds make runs longer: shorten them, with `--param NAME=VALUE` if they are params")
    });
    format!(
        "still running\n  use fewer `--seeds` to finish sooner, or `--compare 0` to skip the slow comparison with the interpreter{timers}"
    )
}

/// Runs the subcommand.
pub fn run(args: &Verify, protocols: &Protocols) -> Result {
    if args.protocol.contains(['.', '/']) {
        return from_source(args);
    }
    if !args.rust.is_empty() {
        return Err(CommandError::usage(
            "`--rust` is for a protocol in a source file: a compiled protocol already includes its Rust code",
        ));
    }
    let protocol = named(protocols, &args.protocol)?;
    let unfit = protocol.functions().map_or_else(Vec::new, |functions| functions.check(&protocol.calls()));
    unfit
        .iter()
        .for_each(|problem| eprintln!("warning: the nodes of this protocol would not start: {problem}"));
    let rules = &compiled_rules(protocol)?;
    if let Some(base) = &args.against {
        let base = named(protocols, base)?;
        let params = params(args, &[base, protocol], BTreeMap::new())?;
        let compare = |wanted: &_| check::of_compiled(base, protocol, &params, wanted);
        return against(args, rules, &compiled_rules(base)?, &Request::all(base), compare);
    }
    if args.exhaustive {
        let params = params(args, &[protocol], BTreeMap::new())?;
        return model_check(args, rules, |wanted| {
            let mut told = Wanted { params, ..wanted }.explore(protocol)?;
            if !usual_checks(protocol).is_empty() {
                let what = "the checks of client histories, which only simulation runs";
                told.text += &format!("left out: {what}\n");
                told.json["left_out"] = what.into();
            }
            Ok(told)
        });
    }
    if !args.ask.is_empty() {
        let text = "`--ask` is for `--exhaustive` and `--against`\n  help: in simulation, give argument values with `--arg`";
        return Err(CommandError::usage(text));
    }
    if args.speculative && protocol.is_sharded() {
        return Err(CommandError::usage(
            "a sharded protocol cannot use speculative durability\n  help: leave out `--speculative`",
        ));
    }
    let (layout, params, deployed) = scope(args, protocol, rules)?;
    let faults = Faults::parse(&args.faults).map_err(CommandError::usage)?;
    if let Some(name) = args.may_wait.iter().find(|name| protocol.requests().iter().all(|r| r.name != *name))
    {
        return Err(CommandError::usage(format!(
            "--may-wait: `{}` has no request `{name}`",
            protocol.name()
        )));
    }
    let tester = || {
        let mut tester = Tester::new(protocol, layout.clone(), params.clone())?;
        tester.answers = !args.unanswered;
        tester.may_wait = args.may_wait.clone();
        Ok(usual_checks(protocol).into_iter().fold(tester, Tester::with_check))
    };
    let first = tester().map_err(|problems: Vec<String>| CommandError::usage(problems.join("\n")))?;
    let mut workload = usual_workload(protocol, first.layout.clone(), &params);
    for given in &args.arg {
        workload.give(protocol, given).map_err(|e| CommandError::usage(format!("--arg: {e}")))?;
    }
    if workload.is_empty() {
        return Err(CommandError::usage(format!(
            "`{}` has no requests, so there is nothing to simulate",
            protocol.name()
        )));
    }
    let options = Options {
        seeds: args.seeds.unwrap_or(1000),
        first: args.first_seed,
        threads: args.threads.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from)),
        // Even a short campaign compares some runs with the interpreter, which measures rule coverage.
        compare: args.compare.min((args.seeds.unwrap_or(1000) / 3).max(1)),
        watch: 50_000,
        least_faults: args.least_faults,
        least_answered: args.least_answered,
        shape: Shape {
            clients: args.clients.unwrap_or(8),
            requests: args.requests.unwrap_or(60),
            faults,
            speculates: args.speculative || deployed.is_some(),
            deployed,
            ..Shape::default()
        },
        ..Options::default()
    };
    if !args.json {
        let shown = |param: &ParamInfo| {
            let value = params.get(param.name).filter(|value| param.default.as_ref() != Some(value))?;
            Some(format!(", {}={}", param.name, param.schema.print(value, protocol.roles())))
        };
        eprintln!(
            "{}: {}{}, faults {}",
            protocol.name(),
            counted(protocol.roles().iter().copied(), &layout),
            protocol.params().iter().filter_map(shown).collect::<String>(),
            options.shape.faults
        );
    }
    let (bar, first_saved, running) = (bar(args), OnceLock::new(), Mutex::new(None));
    // Report and save a failure immediately, because shrinking takes time and may be interrupted.
    let on_progress = |progress: &Progress<'_>| {
        if let Progress::Found(failure) = progress
            && !args.json
        {
            let long = "still shrinking; the file always holds the smallest counterexample so far, so Ctrl-C is safe";
            *running.lock().expect("the lock is not poisoned") =
                bar.is_hidden().then(|| after_a_while(long.into()));
            let saved = tester().ok().and_then(|tester| save(&args.out, &tester, failure).ok());
            let path = saved
                .map(|path| first_saved.get_or_init(|| path))
                .map(|path| format!("saved as {}; ", path.display()))
                .unwrap_or_default();
            bar.suspend(|| {
                eprintln!(
                    "violated: seed {}: {}\n{path}shrinking the counterexample",
                    failure.seed, failure.violation
                )
            });
        }
        if let (Progress::Smaller(run), Some(path)) = (progress, first_saved.get())
            && let Ok(tester) = tester()
        {
            let _ = std::fs::write(path, Counterexample::new(&tester, &run.plan, &run.violation).text());
        }
        show(&bar, progress);
    };
    // Without a terminal there is no progress bar, so print a hint instead.
    *running.lock().expect("the lock is not poisoned") =
        (bar.is_hidden() && !args.json).then(|| after_a_while(slow(&first)));
    let mut report = campaign(&tester, &workload, &options, &on_progress)
        .map_err(|problems| CommandError::usage(problems.join("\n")))?;
    drop(running);
    bar.finish_and_clear();
    if !args.json && protocol.requests().iter().any(|request| request.gone.is_some()) {
        eprintln!(
            "note: rules read `gone`, so a fifth of the clients disconnect early; their requests count as unknown or not executed"
        );
    }
    let happened = |kind| report.faults.0.contains_key(&kind);
    if happened(Kind::Reorder) && happened(Kind::Crash) && !happened(Kind::Hold) && report.failure.is_none() {
        report.left_out.push(
            "messages that are very late, or reach a later incarnation of their receiver (use `--faults storm`)".into(),
        );
    }
    if args.compare == 0 {
        report.left_out.push("rule coverage, which only the interpreter measures (use `--compare`)".into());
    }
    if args.deployment.is_none() && args.nodes.is_empty() {
        let ir = first.ir();
        let alone = ir
            .roles
            .iter()
            .zip(&layout.roles)
            .filter(|(role, size)| size.instances == 1 && role.part_of.is_none());
        for (name, n) in
            alone.map(|(role, _)| (&role.name, ir.several_instances(&role.name))).filter(|(_, n)| *n > 1)
        {
            report.left_out.push(format!(
                "several instances of `{name}` (use `--nodes {name}={n}` or `--deployment FILE`)"
            ));
        }
    }
    let [answered, refused, _] = report.requests;
    if refused > 2 * answered && answered < 5 * report.passed && report.failure.is_none() {
        report.untried.insert(
            0,
            "much of the behaviour after a response, because most requests were refused or not executed"
                .into(),
        );
    } else if refused > answered && report.failure.is_none() {
        report.left_out.push(
            "most requests were refused or not executed; give meaningful values with `--arg NAME=VALUE`"
                .into(),
        );
    }
    let saved = report.failure.as_ref().map(|failure| save(&args.out, &first, failure)).transpose()?;
    if let Some(first) = first_saved.get().filter(|first| Some(*first) != saved.as_ref()) {
        eprintln!(
            "note: when checked after every step, the run violates another property first; removing {}",
            first.display()
        );
        let _ = std::fs::remove_file(first);
    }
    match args.json {
        false => print_report(&report, saved.as_deref()),
        true => println!("{}", to_json(protocol, &report, saved.as_deref())),
    }
    Ok(match &report {
        Report { failure: Some(_), .. } => Exit::Violation,
        report if !report.vacuous.is_empty() => Exit::Vacuous,
        _ => Exit::Ok,
    })
}

/// The name of `protocol` if it belongs to the library. Empty for a user's protocol, which may have the same name.
fn in_library(protocol: &dyn Protocol) -> &str {
    let home = protocol.module().strip_prefix("anabranch_").and_then(|path| path.split("::").next());
    if home.is_some_and(|home| protocol.name().starts_with(home)) { protocol.name() } else { "" }
}

/// The checks of client histories that the library's protocols get in addition to their own properties.
pub fn usual_checks(protocol: &dyn Protocol) -> Vec<CheckMaker> {
    match in_library(protocol) {
        "two_pc" | "two_pc_scaled" | "two_pc_ender" => {
            vec![AtomicCommit::maker("commit", "applied", 1, "participant")]
        }
        "multi_paxos" | "multi_paxos_scaled" | "multi_paxos_sharded" => {
            vec![Linearizable::of(kv::Store, &["submit", "read"])]
        }
        "primary_backup" => vec![Linearizable::of(kv::Store, &["submit"])],
        "craq" => vec![Linearizable::of(Builtin::Map, &["put", "get"])],
        _ => Vec::new(),
    }
}

/// The default workload: specific requests for the library's protocols, and random arguments for any other protocol.
pub fn usual_workload(
    protocol: &dyn Protocol,
    layout: Arc<Layout>,
    params: &BTreeMap<String, Value>,
) -> Workload {
    match in_library(protocol) {
        "multi_paxos" | "multi_paxos_scaled" | "multi_paxos_sharded" | "primary_backup" => {
            let reads = protocol.requests().iter().any(|request| request.name == "read");
            Workload::of(protocol, layout, if reads { kv::commands_and_reads() } else { kv::commands() })
        }
        "craq" => Workload::of(protocol, layout, kv::puts_and_gets()),
        _ => Workload::with_params(protocol, layout, params),
    }
}

/// The layout, the params, and the [speculation settings](Shape::deployed) of the deployment file, if it has any.
type Setting = (Layout, BTreeMap<String, Value>, Option<(u64, bool)>);

fn scope(args: &Verify, protocol: &'static dyn Protocol, rules: &Rules) -> Result<Setting> {
    if let Some(path) = &args.deployment {
        let deployment = Deployment::load(path, protocol).map_err(|e| CommandError::usage(e.to_string()))?;
        let (layout, speculates) = (deployment.layout(), deployment.speculates(protocol));
        let roles =
            (0..layout.roles.len().min(63) as u16).filter(|role| !speculates[layout.first(*role) as usize]);
        let deployed = (roles.map(|role| 1 << role).sum(), deployment.syncs.cut_off.is_some());
        let params = params(args, &[protocol], deployment.params)?;
        return Ok(((*layout).clone(), params, speculates.contains(&true).then_some(deployed)));
    }
    let params = params(args, &[protocol], BTreeMap::new())?;
    let mut layout = usual_layout(protocol, &instances(rules, args)?, &params);
    let infos = protocol.role_infos();
    let partitions = partitions(rules, args)?;
    for (role, info) in infos.iter().enumerate() {
        if let Some(whole) = info.whole {
            layout.roles[role].instances = layout.roles[usize::from(whole)].instances;
        }
        if info.partitioned {
            let given = if protocol.is_sharded() {
                partitions.values().max()
            } else {
                partitions.get(protocol.roles()[role])
            };
            layout.roles[role].partitions = given.copied().unwrap_or(2);
        }
    }
    // A protocol may require that a role has exactly one partition.
    let problems = |layout: &Layout| protocol.check(layout, &params).len();
    for role in (0..infos.len()).filter(|role| !partitions.contains_key(protocol.roles()[*role])) {
        let mut one = layout.clone();
        one.roles[role].partitions = 1;
        if problems(&one) < problems(&layout) {
            layout = one;
        }
    }
    Ok((layout, params, None))
}

/// Adds the values of `--param` to `all`. Fails if a param has neither a value nor a default.
fn params(
    args: &Verify,
    protocols: &[&dyn Protocol],
    mut all: BTreeMap<String, Value>,
) -> Result<BTreeMap<String, Value>> {
    for given in &args.param {
        let parsed =
            protocols.iter().map(|protocol| parse_param(*protocol, given)).reduce(|one, other| one.or(other));
        all.extend(parsed.transpose().map_err(|e| CommandError::usage(format!("--param: {e}")))?);
    }
    let mut declared = protocols.iter().flat_map(|protocol| protocol.params());
    match declared.find(|param| param.default.is_none() && !all.contains_key(param.name)) {
        Some(ParamInfo { name, ty, .. }) => Err(CommandError::usage(format!(
            "the param `{name}: {ty}` has no default\n  help: set it with `--param {name}=VALUE`"
        ))),
        None => Ok(all),
    }
}

/// The default layout for roles that are not in `given`: three instances per role. A role that serves requests alone
/// gets one instance, or two if messages to other roles name its instances.
fn usual_layout(
    protocol: &dyn Protocol,
    given: &BTreeMap<String, u32>,
    params: &BTreeMap<String, Value>,
) -> Layout {
    let ir = rules_of(protocol, params).ok();
    let wanted = |role: usize| match (&ir, RoleId(role as u32)) {
        (Some(ir), role) if ir.serves_alone(role) => 1 + u32::from(ir.is_named_to_others(role)),
        _ => 3,
    };
    let permitted = ir.as_ref().map(|ir| ir.permitted_instances(given, |role| wanted(role.index())));
    let permitted = permitted.unwrap_or_default();
    let size = |role: usize| permitted.get(protocol.roles()[role]).copied().unwrap_or_else(|| wanted(role));
    let layout = Layout::of(&(0..protocol.roles().len()).map(size).collect::<Vec<u32>>());
    // A `require` that calls functions cannot be solved, so try candidate layouts.
    let with_one = |role: usize| {
        let mut layout = layout.clone();
        layout.roles[role].instances = 1;
        layout
    };
    let free = (0..protocol.roles().len()).filter(|role| !given.contains_key(protocol.roles()[*role]));
    let fits = |layout: &Layout| protocol.check(layout, params).is_empty();
    [layout.clone()].into_iter().chain(free.map(with_one)).find(fits).unwrap_or(layout)
}

/// Parses `NAME=N`, as in `role=3`.
fn number(given: &str) -> Option<(&str, u32)> {
    let (name, n) = given.split_once('=')?;
    Some((name.trim(), n.trim().parse().ok()?))
}

/// Parses a list of `ROLE=N`, and checks that the roles exist.
fn numbers(rules: &Rules, given: &[String]) -> Result<BTreeMap<String, u32>> {
    let mut all = BTreeMap::new();
    for given in given {
        let Some((role, n)) = number(given).filter(|&(_, n)| (1..=1000).contains(&n)) else {
            return Err(CommandError::usage(format!(
                "`{given}` is not a valid number of nodes: `--nodes` and `--partitions` take ROLE=N, such as role=3"
            )));
        };
        let roles = Vec::from_iter(rules.roles.iter().map(|role| role.name.as_str()));
        if !roles.contains(&role) {
            let (name, roles) = (&rules.name, roles.join(", "));
            return Err(CommandError::usage(format!(
                "`{name}` has no role `{role}`\n  help: the roles are {roles}"
            )));
        }
        all.insert(role.to_string(), n);
    }
    Ok(all)
}

/// The instances per role from `--nodes`.
fn instances(rules: &Rules, args: &Verify) -> Result<BTreeMap<String, u32>> {
    let all = numbers(rules, &args.nodes)?;
    let mut named = rules.roles.iter().filter(|role| all.contains_key(&role.name));
    match named.find_map(|role| Some((&role.name, &rules.role(role.part_of?).name))) {
        Some((part, whole)) => Err(CommandError::usage(format!(
            "`{part}` is a part of `{whole}`, so it has the same number of instances\n  help: write `--nodes {whole}=N`, or `--partitions {part}=N`"
        ))),
        None => Ok(all),
    }
}

/// The partitions per role from `--partitions`.
fn partitions(rules: &Rules, args: &Verify) -> Result<BTreeMap<String, u32>> {
    let all = numbers(rules, &args.partitions)?;
    match rules.roles.iter().find(|role| !role.partitioned && all.get(&role.name) > Some(&1)) {
        Some(role) => Err(CommandError::usage(format!(
            "`{}` is not partitioned\n  help: use `--nodes` to give it more instances",
            role.name
        ))),
        None => Ok(all),
    }
}

/// The number of clients for `--exhaustive` or `--against`, if given. Each client needs at least one request.
fn clients(args: &Verify) -> Result<Option<usize>> {
    let requests = if args.ask.is_empty() { args.requests } else { Some(args.ask.len() as u32) };
    match args.clients.zip(requests).filter(|(clients, requests)| clients > requests) {
        Some((clients, n)) => Err(CommandError::usage(format!(
            "{clients} clients need at least one request each, but the number of requests is {n}"
        ))),
        None => Ok(args.clients.map(|n| n as usize)),
    }
}

/// Parses `--firings`: the maximum number of rows that fire per timer, as in `election=2`. `_` means all other timers.
fn limits(rules: &Rules, given: &[String]) -> Result<BTreeMap<String, u32>> {
    let wrong = |given: &String| {
        format!("`{given}` is not a valid number of firings: write TIMER=N, such as timer=2")
    };
    let limit = |(timer, n): (&str, u32)| (timer.to_string(), n);
    let named = given.iter().map(|g| number(g).map(limit).ok_or_else(|| CommandError::usage(wrong(g))));
    let mut named = named.collect::<Result<BTreeMap<_, _>>>()?;
    let others = named.remove("_").into_iter();
    let others = others.flat_map(|n| timers(rules).into_iter().map(move |timer| (timer, n)));
    Ok(others.chain(named).collect())
}

/// The keys that divide the protocol, from the rewriter. Deliveries with different keys commute.
fn keys(protocol: &Rules) -> anabranch_verifier::explore::keys::Keys {
    anabranch_rewriter::analysis::apart::apart(protocol).unwrap_or_default()
}

fn compiled_rules(protocol: &dyn Protocol) -> Result<Rules> {
    rules_of(protocol, &BTreeMap::new()).map_err(CommandError::usage)
}

/// Makes the value of a `--param` the default of that param. Returns whether `rules` has a param of that name.
fn set_default(rules: &mut Rules, given: &str) -> Result<bool> {
    let (name, text) = given.split_once('=').map_or(("", ""), |(name, text)| (name.trim(), text.trim()));
    let Some(at) = rules.params.iter().position(|param| param.name == name) else { return Ok(false) };
    // A string value needs no quotes.
    let (param, mut values) = (&rules.params[at], text.parse().into_iter().chain([text.into()]));
    let value = values.find_map(|value| source::constant(rules, param, &value));
    let wrong = || CommandError::usage(format!("--param: `{text}` cannot be read as `{}`", param.ty.0));
    rules.params[at].default = Some(value.ok_or_else(wrong)?);
    Ok(true)
}

/// Model-checks or compares protocols from source files, without compiling them.
fn from_source(args: &Verify) -> Result {
    let (mut unknown, mut items) = (Vec::from_iter(&args.param), Items::default());
    let mut read = |given: &str| {
        let (file, name) = given
            .rsplit_once(':')
            .filter(|_| !Path::new(given).is_file())
            .map_or((given, None), |(file, name)| (file, Some(name)));
        let (path, text) = (Path::new(file), source::read(Path::new(file))?);
        let mut rules = source::one(path, &text, name).map_err(|error| CommandError {
            message: error.message.replace("--protocol", "FILE:NAME"),
            ..error
        })?;
        for given in &args.param {
            if set_default(&mut rules, given)? {
                unknown.retain(|other| *other != given);
            }
        }
        source::add_items(&mut items, path, &text, &rules);
        Ok::<_, CommandError>((rules, file.to_string()))
    };
    let (rules, file) = read(&args.protocol)?;
    let base = args.against.as_deref().map(read).transpose()?;
    for path in &args.rust {
        source::add_items(&mut items, path, &source::read(path)?, &rules);
    }
    if let Some(given) = unknown.first() {
        let all = String::from_iter(rules.params.iter().map(|param| format!(" {}=VALUE", param.name)));
        let help = if all.is_empty() { " none".into() } else { all };
        return Err(CommandError::usage(format!(
            "--param: `{given}` sets no param\n  help: `{}` takes{help}",
            rules.name
        )));
    }
    match base {
        Some((mut base, _)) => {
            if base.name == rules.name {
                base.name += "_base";
            }
            let compare = |wanted: &_| check::of_files(&base, &rules, &items, wanted);
            against(args, &rules, &base, &items.requests(&base), compare)
        }
        None if args.exhaustive => {
            model_check(args, &rules, |wanted| wanted.explore_source(&rules, &items, &file))
        }
        None => Err(CommandError::usage(format!(
            "simulation needs a compiled protocol\n  help: `verify {} --exhaustive` model-checks the source file; in a crate made by `anabranch new`, `cargo anabranch verify {}` compiles and simulates it",
            args.protocol, rules.name
        ))),
    }
}

/// Model-checks all event orders in a small scope.
fn model_check(
    args: &Verify,
    rules: &Rules,
    explore: impl FnOnce(Wanted) -> std::result::Result<Told, String>,
) -> Result {
    let wanted = Wanted {
        instances: instances(rules, args)?,
        partitions: partitions(rules, args)?,
        requests: args.requests.unwrap_or(args.clients.unwrap_or(2).max(2)) as usize,
        asks: args.ask.clone(),
        clients: clients(args)?.unwrap_or(if args.ask.is_empty() { 2 } else { 1 }),
        crashes: args.crashes.unwrap_or(0),
        timers: args.timers.unwrap_or(0),
        limits: limits(rules, &args.firings)?,
        repeats: args.repeats,
        together: args.together,
        max_states: args.max_states.unwrap_or(10_000_000),
        keys: Some(keys),
        ..Wanted::default()
    };
    let seen = wanted.seen.clone();
    let fewer = "Use fewer nodes, requests or crashes to reduce the state space.";
    let mut advice = Some(if timers(rules).is_empty() { fewer } else { ENDLESS });
    let searching = now_and_then(move || {
        let (seen, advice) = (seen.load(Ordering::Relaxed), advice.take().unwrap_or_default());
        let text = format!("still model checking: {seen} states so far. {advice}");
        Some(text.trim_end().into())
    });
    let mut told = explore(wanted).map_err(CommandError::usage)?;
    drop(searching);
    told.json["report"] = told.text.clone().into();
    match args.json {
        true => println!("{}", told.json),
        false => print!("{}", told.text),
    }
    Ok(match told.code {
        0 => Exit::Ok,
        1 => Exit::Violation,
        4 => Exit::Vacuous,
        _ => Exit::Incomplete,
    })
}

/// Compares a scaled protocol with its original, `base`.
fn against(
    args: &Verify,
    rules: &Rules,
    base: &Rules,
    requests: &[Request],
    compare: impl FnOnce(&check::Options) -> std::result::Result<Checked, String>,
) -> Result {
    let wanted = check::Options {
        budget: args.max_states.unwrap_or(check::USUAL),
        seed: args.first_seed,
        scripts: args.seeds.map(|n| n as usize),
        instances: instances(rules, args)?,
        partitions: partitions(rules, args)?,
        requests: args.requests.map(|n| n as usize),
        clients: clients(args)?,
        crashes: args.crashes,
        timers: args.timers,
        limits: limits(base, &args.firings)?,
        repeats: args.repeats,
        together: args.together,
        asks: asked(base, requests, &args.ask, args.clients.unwrap_or(1) as usize)
            .map_err(CommandError::usage)?,
        defaults: BTreeMap::new(),
        fixed: args.param.iter().filter_map(|given| Some(given.split_once('=')?.0.trim().into())).collect(),
    };
    let checked = with_progress("a smaller `--max-states` finishes sooner", || compare(&wanted));
    let checked = checked.map_err(CommandError::usage)?;
    match args.json {
        true => println!("{}", checked.json()),
        false => print!("{checked}"),
    }
    Ok(match checked.judgement() {
        Judgement::Matched => Exit::Ok,
        Judgement::Different => Exit::Violation,
        Judgement::Vacuous => Exit::Vacuous,
        Judgement::Incomplete => Exit::Incomplete,
    })
}

/// Runs a comparison, and shows its progress every five seconds. The `help` follows the first report.
pub(crate) fn with_progress<T>(help: &str, compare: impl FnOnce() -> T) -> T {
    let first = std::sync::Once::new();
    let report = |position: String| {
        eprintln!("{position}");
        first.call_once(|| eprintln!("  help: {help}"));
    };
    anabranch_verifier::equivalence::progress::watch(report, compare)
}

/// Prints `text` after ten seconds, unless the returned sender is dropped first.
pub(crate) fn after_a_while(text: String) -> std::sync::mpsc::Sender<()> {
    let mut text = Some(text);
    now_and_then(move || text.take())
}

/// Prints `text()` every ten seconds, until the returned sender is dropped or `text` returns `None`.
fn now_and_then(mut text: impl FnMut() -> Option<String> + Send + 'static) -> std::sync::mpsc::Sender<()> {
    let (working, ended) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        while ended.recv_timeout(Duration::from_secs(10)) == Err(RecvTimeoutError::Timeout)
            && let Some(text) = text()
        {
            eprintln!("{text}");
        }
    });
    working
}

fn bar(args: &Verify) -> ProgressBar {
    if args.json || !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} seeds, {msg}, {eta} to go");
    ProgressBar::new(args.seeds.unwrap_or(1000)).with_style(style.expect("the template is well-formed"))
}

fn show(bar: &ProgressBar, progress: &Progress<'_>) {
    match progress {
        Progress::Ran { done, messages, elapsed, .. } if done.is_multiple_of(16) => {
            let rate = *messages as f64 / elapsed.as_secs_f64().max(1e-3) / 1e3;
            bar.set_message(format!("{rate:.0} thousand messages/s"));
            bar.set_position(*done);
        }
        Progress::Smaller(run) => {
            let (requests, faults) = (run.plan.requests(), run.plan.faults.len());
            bar.set_message(format!(
                "shrinking: {requests} requests, {faults} faults, {} messages",
                run.messages
            ));
        }
        Progress::Ran { .. } | Progress::Found(_) => {}
    }
}

fn save(dir: &Path, tester: &Tester, failure: &Failure) -> Result<PathBuf> {
    Counterexample::save(dir, tester, failure).map_err(|e| {
        CommandError::failure(format!("a counterexample cannot be written to {}: {e}", dir.display()))
    })
}

fn print_report(report: &Report, saved: Option<&Path>) {
    println!("{report}");
    for name in report.held.intersection(&report.sometimes) {
        println!("held in some run: {name}");
    }
    for left in &report.left_out {
        println!("left out: {left}");
    }
    const SHOWN: usize = 12;
    for what in report.untried.iter().take(SHOWN) {
        println!("not tried: {what}");
    }
    if report.untried.len() > SHOWN {
        println!("not tried: {} more items; `--json` lists them all", report.untried.len() - SHOWN);
    }
    if report
        .untried
        .iter()
        .any(|what| !what.starts_with("no message went from ") && !what.ends_with("`--param`"))
    {
        println!(
            "  help: to reach rules that need specific request values, give `--arg NAME=VALUE` once per value\n  help: to try a crash at every tick, use `--exhaustive --crashes 1` (without speculation)"
        );
    }
    for reason in &report.vacuous {
        println!("vacuous: {reason}");
    }
    if let (Some(failure), Some(path)) = (&report.failure, saved) {
        println!("\nviolated: {failure}");
        // The installed command does not contain the protocols of a user's crate.
        let command = if cfg!(feature = "protocols") { "anabranch" } else { "cargo anabranch" };
        println!("\ncounterexample saved; replay it with\n  {command} replay {}", path.display());
    } else if report.pass() {
        println!("no violation found");
    }
}

fn to_json(protocol: &dyn Protocol, report: &Report, saved: Option<&Path>) -> serde_json::Value {
    let [ok, fail, unknown] = report.requests;
    let failure = report.failure.as_ref().map(|failure| {
        let (plan, violation) = failure.smallest();
        json!({
            "seed": failure.seed,
            "property": violation.property,
            "says": violation.text,
            "events": failure.events,
            "requests": plan.requests(),
            "faults": plan.faults.len(),
            "nodes": plan.layout.nodes(),
            "file": saved.map(|path| path.display().to_string()),
        })
    });
    json!({
        "protocol": protocol.name(),
        "verdict": match () {
            () if report.failure.is_some() => "violated",
            () if !report.vacuous.is_empty() => "vacuous",
            () => "no violation found",
        },
        "passed": report.passed,
        "messages": report.messages,
        "ticks": report.ticks,
        "compared": report.compared,
        "virtual_s": report.span_us as f64 / 1e6,
        "requests": { "answered": ok, "failed": fail, "unknown": unknown },
        "faults_in_a_run": report.fault_counts.range(),
        "answered_in_a_run": report.answered.range(),
        "faults": report.faults.0.iter().map(|(k, n)| (k.name(), *n)).collect::<BTreeMap<_, _>>(),
        "sometimes_held": report.held,
        "left_out": report.left_out,
        "not_tried": report.untried,
        "vacuous": report.vacuous,
        "elapsed_s": report.elapsed.as_secs_f64(),
        "messages_per_s": report.rate(),
        "failure": failure,
    })
}
