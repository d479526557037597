//! `anabranch verify`: tests a protocol by deterministic simulation, by model checking, or against its original.

mod exhaustive;
mod report;
mod scope;

use crate::Protocols;
use crate::args::Verify;
use crate::deployment::named;
use crate::exit::{Exit, OrUsage, Result, usage};
use crate::library::checks::{usual_checks, usual_workload};
use crate::source;
use anabranch::core::node::{ParamInfo, Protocol};
use anabranch_lang::ir::Protocol as Rules;
use anabranch_verifier::equivalence::comparison::{self, Checked, Judgement};
use anabranch_verifier::equivalence::scopes::{counted, timers};
use anabranch_verifier::eval::Items;
use anabranch_verifier::explore::{STATE_SPACE_ADVICE, Settings};
use anabranch_verifier::model::SetupError;
use anabranch_verifier::model::system::rules_of;
use anabranch_verifier::sim::campaign::{Options, Progress, Report, campaign};
use anabranch_verifier::sim::file::Counterexample;
use anabranch_verifier::sim::{Faults, Kind, Shape, Tester, UntriedKind};
use anabranch_verifier::workload::{Request, parse_requests};
use anyhow::Context;
use exhaustive::Summary;
use report::{bar, print_report, save, show, slow_campaign_hint, to_json};
use scope::{clients, instances, keys, limits, params, partitions, scope, set_default};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

/// Runs the subcommand.
pub fn run(args: &Verify, protocols: &Protocols) -> Result {
    if args.protocol.contains(['.', '/']) {
        return from_source(args);
    }
    if !args.rust.is_empty() {
        return Err(usage(
            "`--rust` is for a protocol in a source file: a compiled protocol already includes its Rust code",
        ));
    }
    let protocol = named(protocols, &args.protocol)?;
    let problems =
        protocol.functions.as_deref().map_or_else(Vec::new, |functions| functions.check(&protocol.calls));
    problems
        .iter()
        .for_each(|problem| eprintln!("warning: the nodes of this protocol would not start: {problem}"));
    let rules = &compiled_rules(protocol)?;
    if let Some(base) = &args.against {
        let base = named(protocols, base)?;
        let params = params(args, &[base, protocol], BTreeMap::new())?;
        let compare = |options: &_| comparison::of_compiled(base, protocol, &params, options);
        return against(args, rules, &compiled_rules(base)?, &Request::all(base), compare);
    }
    if args.exhaustive {
        let params = params(args, &[protocol], BTreeMap::new())?;
        return model_check(args, rules, |settings| {
            let settings = Settings { params, ..settings };
            let mut summary = Summary::new(&settings.explore(protocol)?, &settings, &[]);
            if !usual_checks(protocol).is_empty() {
                let what = "the checks of client histories, which only simulation runs";
                summary.text += &format!("left out: {what}\n");
                summary.json["left_out"] = what.into();
            }
            Ok(summary)
        });
    }
    if !args.ask.is_empty() {
        let text = "`--ask` is for `--exhaustive` and `--against`\n  help: in simulation, give argument values with `--arg`";
        return Err(usage(text));
    }
    if args.speculative && protocol.is_sharded {
        return Err(usage(
            "a sharded protocol cannot use speculative durability\n  help: leave out `--speculative`",
        ));
    }
    let (layout, params, deployed, workers) = scope(args, protocol, rules)?;
    let faults = Faults::parse(&args.faults).or_usage()?;
    if let Some(name) = args.may_wait.iter().find(|name| protocol.requests.iter().all(|r| r.name != *name)) {
        return Err(usage(format!("--may-wait: `{}` has no request `{name}`", protocol.name)));
    }
    let tester = || {
        let mut tester = Tester::new(protocol, layout.clone(), params.clone())?;
        tester.answers = !args.unanswered;
        tester.may_wait = args.may_wait.clone();
        Ok(usual_checks(protocol).into_iter().fold(tester, Tester::with_check))
    };
    let first = tester().map_err(|problems: Vec<String>| usage(problems.join("\n")))?;
    let mut workload = usual_workload(protocol, first.layout.clone(), &params);
    for given in &args.arg {
        workload.add_argument(protocol, given).context("--arg").or_usage()?;
    }
    if workload.is_empty() {
        return Err(usage(format!("`{}` has no requests, so there is nothing to simulate", protocol.name)));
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
            workers: args.workers.unwrap_or(workers),
            ..Shape::default()
        },
        ..Options::default()
    };
    if !args.json {
        let shown = |param: &ParamInfo| {
            let value = params.get(param.name).filter(|value| param.default.as_ref() != Some(value))?;
            Some(format!(", {}={}", param.name, param.schema.print(value, protocol.roles)))
        };
        eprintln!(
            "{}: {}{}, faults {}",
            protocol.name,
            counted(protocol.roles.iter().copied(), &layout),
            protocol.params.iter().filter_map(shown).collect::<String>(),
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
                bar.is_hidden().then(|| print_after_delay(long.into()));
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
        (bar.is_hidden() && !args.json).then(|| print_after_delay(slow_campaign_hint(&first)));
    let mut report = campaign(&tester, &workload, &options, &on_progress)
        .map_err(|problems| usage(problems.join("\n")))?;
    drop(running);
    bar.finish_and_clear();
    if !args.json && protocol.requests.iter().any(|request| request.gone.is_some()) {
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
            UntriedKind::Other.entry(
                "much of the behaviour after a response, because most requests were refused or not executed",
            ),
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

fn compiled_rules(protocol: &dyn Protocol) -> Result<Rules> {
    rules_of(protocol, &BTreeMap::new()).or_usage()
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
        let mut rules = source::choose(path, &text, name, "FILE:NAME")?;
        for given in &args.param {
            if set_default(&mut rules, given)? {
                unknown.retain(|other| *other != given);
            }
        }
        source::add_items(&mut items, path, &text, &rules);
        anyhow::Ok((rules, file.to_string()))
    };
    let (rules, file) = read(&args.protocol)?;
    let base = args.against.as_deref().map(read).transpose()?;
    for path in &args.rust {
        source::add_items(&mut items, path, &source::read(path)?, &rules);
    }
    if let Some(given) = unknown.first() {
        let all = String::from_iter(rules.params.iter().map(|param| format!(" {}=VALUE", param.name)));
        let help = if all.is_empty() { " none".into() } else { all };
        return Err(usage(format!("--param: `{given}` sets no param\n  help: `{}` takes{help}", rules.name)));
    }
    match base {
        Some((mut base, _)) => {
            if base.name == rules.name {
                base.name += "_base";
            }
            let compare = |options: &_| comparison::of_files(&base, &rules, &items, options);
            against(args, &rules, &base, &items.requests(&base), compare)
        }
        None if args.exhaustive => {
            let unchecked = "whether it compiles, and arithmetic errors in views and sums (model-check the compiled protocol for those)";
            model_check(args, &rules, |settings| {
                Ok(Summary::new(&settings.explore_source(&rules, &items, &file)?, &settings, &[unchecked]))
            })
        }
        None => Err(usage(format!(
            "simulation needs a compiled protocol\n  help: `verify {} --exhaustive` model-checks the source file; in a crate made by `anabranch new`, `cargo anabranch verify {}` compiles and simulates it",
            args.protocol, rules.name
        ))),
    }
}

/// Model-checks all event orders in a small scope.
fn model_check(
    args: &Verify,
    rules: &Rules,
    explore: impl FnOnce(Settings) -> std::result::Result<Summary, SetupError>,
) -> Result {
    let settings = Settings {
        instances: instances(rules, args)?,
        partitions: partitions(rules, args)?,
        requests: args.requests.unwrap_or(args.clients.unwrap_or(2).max(2)) as usize,
        asks: args.ask.clone(),
        clients: clients(args)?.unwrap_or(if args.ask.is_empty() { 2 } else { 1 }),
        crashes: args.crashes.unwrap_or(0),
        timers: args.timers.unwrap_or(0),
        limits: limits(rules, &args.firings)?,
        repeats: args.repeats,
        together: args.together.unwrap_or(1),
        wider: Some((args.crashes.unwrap_or(1), args.together.unwrap_or(2))),
        max_states: args.max_states.unwrap_or(10_000_000),
        keys: Some(keys),
        ..Settings::default()
    };
    let seen = settings.seen.clone();
    let fewer = "Use fewer nodes, requests or crashes to reduce the state space.";
    let mut advice = Some(if timers(rules).is_empty() { fewer } else { STATE_SPACE_ADVICE });
    let searching = print_periodically(move || {
        let (seen, advice) = (seen.load(Ordering::Relaxed), advice.take().unwrap_or_default());
        let text = format!("still model checking: {seen} states so far. {advice}");
        Some(text.trim_end().into())
    });
    let mut summary = explore(settings).or_usage()?;
    drop(searching);
    summary.json["report"] = summary.text.clone().into();
    match args.json {
        true => println!("{}", summary.json),
        false => print!("{}", summary.text),
    }
    Ok(summary.exit)
}

/// Compares a scaled protocol with its original, `base`.
fn against(
    args: &Verify,
    rules: &Rules,
    base: &Rules,
    requests: &[Request],
    compare: impl FnOnce(&comparison::Options) -> std::result::Result<Checked, SetupError>,
) -> Result {
    let options = comparison::Options {
        budget: args.max_states.unwrap_or(comparison::USUAL),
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
        together: args.together.unwrap_or(1),
        asks: parse_requests(base, requests, &args.ask, args.clients.unwrap_or(1) as usize).or_usage()?,
        defaults: BTreeMap::new(),
        fixed: args.param.iter().filter_map(|given| Some(given.split_once('=')?.0.trim().into())).collect(),
        ..comparison::Options::default()
    };
    let checked = with_progress("a smaller `--max-states` finishes sooner", || compare(&options));
    let checked = checked.or_usage()?;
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
pub(crate) fn print_after_delay(text: String) -> std::sync::mpsc::Sender<()> {
    let mut text = Some(text);
    print_periodically(move || text.take())
}

/// Prints `text()` every ten seconds, until the returned sender is dropped or `text` returns `None`.
fn print_periodically(
    mut text: impl FnMut() -> Option<String> + Send + 'static,
) -> std::sync::mpsc::Sender<()> {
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
