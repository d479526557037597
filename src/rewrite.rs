//! `anabranch rewrite`: carries out a plan, compares what comes out with what went in, and writes the scaled protocol.

use crate::args::{Effort, Rewrite};
use crate::check::{render_diagnostic, styled};
use crate::exit::{CommandError, Exit, Result};
use crate::source;
use anabranch_dsl::fresh::Names;
use anabranch_dsl::ir::{Column, Constant, Head, Protocol, Relation, Role, RoleId, Routing, Tokens};
use anabranch_dsl::print::reread;
use anabranch_dsl::resolve::imported;
use anabranch_rewriter::plan::{self, Derivation, Plan};
use anabranch_rewriter::{Assumption, explain};
use anabranch_verifier::equivalence::check::{Judgement, LONG, QUICK, Wanted, of_sources};
use anabranch_verifier::eval::Items;
use std::path::{Path, PathBuf};

/// Runs the command. With `preconditions`, it also lists what was checked for each step.
pub fn run(args: &Rewrite, preconditions: bool) -> Result {
    let text = source::read(&args.file)?;
    let (plan, chosen) = match &args.plan {
        Some(path) => {
            let plan_text = anabranch::core::saved::normalize(&source::read(path)?);
            let plan = plan::parse(&plan_text).map_err(|e| {
                let place = e.line_column(&plan_text);
                let place = place.map_or(String::new(), |(line, column)| format!(":{line}:{column}"));
                CommandError::usage(format!("{}{place}: {e}", path.display()))
            })?;
            (Some(plan), false)
        }
        None if args.auto => (None, true),
        None => {
            let message =
                "no plan was given\n  help: give one with `--plan PLAN.toml`, or let `--auto` choose one";
            return Err(CommandError::usage(message));
        }
    };
    let wanted = args.protocol.as_deref().or(plan.as_ref().and_then(|p| p.protocol.as_deref()));
    let base = source::one(&args.file, &text, wanted)?;
    let mut items = Items::default();
    source::add_items(&mut items, &args.file, &text, &base);
    let mut plan = plan.unwrap_or_else(|| plan::auto::choose(&base));
    let deployment = deployment_of(&args.file, &base)?;
    if let Some(deployment) = &deployment {
        for role in base.roles.iter().filter(|role| role.part_of.is_none()) {
            let deployed =
                || deployment.get("roles")?.get(&role.name)?.get("instances")?.as_integer()?.try_into().ok();
            if deployment.get("roles").and_then(|roles| roles.get(&role.name)).is_none() {
                eprintln!(
                    "note: the crate's deployment.toml has no role `{}`, so it does not set that role's number of instances",
                    role.name
                );
            }
            let instances = &mut plan.roles.entry(role.name.clone()).or_default().instances;
            *instances = if chosen { deployed().or(*instances) } else { instances.or_else(deployed) };
        }
    }
    if chosen && plan.steps.is_empty() {
        let roles =
            Vec::from_iter((0..base.roles.len() as u32).map(|role| explain::outlook(&base, RoleId(role))));
        eprintln!("{}", explain::table(&base.name, &args.file.display().to_string(), &roles));
        return Err(CommandError {
            exit: Exit::Violation,
            message: format!(
                "no rewrite was found that reduces the load on a node of `{}`, so nothing is written\n  help: `anabranch explain --details {}` gives the reasons",
                base.name,
                args.file.display()
            ),
        });
    }
    if chosen {
        println!(
            "# The chosen plan. To reuse it, save it to a file and pass that to --plan.\n{}",
            plan::file::write(&plan)
        );
    }
    let mut derivation = match plan::apply(&base, &plan) {
        Ok(derivation) => derivation,
        Err(stuck) => {
            let refusal = &stuck.refusal;
            let (path, source) = match &stuck.text {
                None => (args.file.clone(), text.as_str()),
                Some(after) => (format!("{} after step {}", base.name, stuck.step).into(), after.as_str()),
            };
            eprintln!("{}\n", render_diagnostic(&path, source, &refusal.diagnostic, styled()));
            let rewrite = plan.steps[stuck.step].rewrite.name();
            let message = format!(
                "step {} of the plan ({rewrite}) is refused: the precondition {} does not hold",
                stuck.step + 1,
                refusal.item
            );
            return Err(CommandError { exit: Exit::Violation, message });
        }
    };
    if preconditions {
        print!("{derivation:#}");
    } else {
        print!("{derivation}");
    }
    routings_have_types(&base, &derivation.protocol, &items)?;
    import_from_base(&args.file, &text, &base, &items, &mut derivation.protocol);
    let permitted = plan::emit::instances(&derivation, &plan);
    for (name, size) in &plan.roles {
        if let Some((wanted, n)) = size.instances.zip(permitted.get(name)).filter(|(wanted, n)| wanted != *n)
        {
            eprintln!(
                "warning: the deployment gets {n} instances of `{name}`, not {wanted}: a `require` demands that, given the other roles in the plan and the default params"
            );
        }
        let wrong = match derivation.protocol.roles.iter().find(|role| role.name == *name) {
            None => "there is no such role",
            Some(role) if size.partitions.is_some() && !role.partitioned => "no step partitions it",
            _ => continue,
        };
        return Err(CommandError::usage(format!("`[roles.{name}]` of the plan: {wrong}")));
    }
    let params: Option<toml::Table> = deployment.and_then(|mut file| file.remove("params")?.try_into().ok());
    let checked = check(args, &items, &base, &derivation, params.as_ref())?;
    if let Some(out) = &args.out {
        write(out, &derivation, &plan, params, &checked, args.steps)?;
    }
    if chosen {
        let whole = |role: &&Role| {
            role.part_of.is_none() && plan.steps.iter().all(|step| step.rewrite.role() != role.name)
        };
        for role in base.roles.iter().filter(whole) {
            println!(
                "`{0}` is unchanged: `anabranch explain {1} {0}` shows what would allow a rewrite",
                role.name,
                args.file.display()
            );
        }
        let (base, scaled) = (&base.name, &derivation.protocol.name);
        println!(
            "\nThe rules do not show which role is the bottleneck, or how many keys are in use at once.\nRun `bench {base} {scaled}` to measure whether this plan helps."
        );
    }
    Ok(Exit::Ok)
}

/// In a rule a generic function takes its type from a column; behind `routed by` there is none. The rewriter sees no declarations of Rust.
fn routings_have_types(base: &Protocol, derived: &Protocol, items: &Items) -> Result<()> {
    let is_new =
        |r: &&Relation| !base.relations.iter().any(|old| old.name == r.name && old.routing.is_some());
    for relation in derived.relations.iter().filter(is_new) {
        let Some(Routing::By(e)) = &relation.routing else { continue };
        let text = format!(" {}", e.tokens.0).replace('(', "( ").replace(". ", ".");
        if let Some(function) = items.generic.iter().find(|name| text.contains(&format!(" {name} ("))) {
            let message = format!(
                "`{}` would be routed by the generic function `{function}`, whose type may be inferred differently there than in the rules\n  help: write the type in the rules: `{function}::<u64>(..)`",
                relation.name
            );
            return Err(CommandError { exit: Exit::Violation, message });
        }
    }
    Ok(())
}

/// The result stands in a module of its own, where `super` is another one. And types and functions that name addresses mean those of
/// the base, so it must not have its own.
fn import_from_base(file: &Path, text: &str, base: &Protocol, items: &Items, derived: &mut Protocol) {
    // One of the same name takes the place of the base.
    if derived.name == base.name {
        return;
    }
    let module = source::module_path(file, text, &base.name);
    for import in &mut derived.uses {
        if let Some(rest) = import.0.to_string().strip_prefix("use super ::")
            && let Some(path) = seen_from(&module, rest)
            && let Ok(absolute) = format!("use {path}").parse()
        {
            import.0 = absolute;
        }
    }
    let named = items.named_in_rust(base);
    for role in base.roles.iter().filter(|role| named.contains(&role.name)) {
        let whole = role.part_of.map_or(role, |whole| base.role(whole));
        if !derived.uses.iter().any(|import| imported(&import.0).contains(&whole.name)) {
            let import = format!("use {module}::{}::{}", base.name, whole.name);
            derived.uses.extend(import.parse().map(Tokens));
        }
    }
}

/// What a path means in a module; `None` if it leads out of the crate.
fn seen_from(module: &str, path: &str) -> Option<String> {
    match path.strip_prefix(" super ::") {
        Some(rest) => seen_from(module.rsplit_once("::")?.0, rest),
        None => Some(format!("{module}::{path}")),
    }
}

/// The `deployment.toml` of a file's crate, if it is one of this protocol: what is replicated shall stay so when it is scaled.
fn deployment_of(file: &Path, base: &Protocol) -> Result<Option<toml::Table>> {
    let file = file.canonicalize().unwrap_or_default();
    let root = file.ancestors().find(|folder| folder.join("Cargo.toml").exists());
    let Some(path) = root.map(|root| root.join("deployment.toml")).filter(|path| path.exists()) else {
        return Ok(None);
    };
    let table: toml::Table = source::read(&path)?
        .parse()
        .map_err(|error| CommandError::usage(format!("{}: {error}", path.display())))?;
    Ok((table.get("protocol").and_then(toml::Value::as_str) == Some(&base.name)).then_some(table))
}

/// A param of the deployment as its default would be written: the result is checked as it will run.
fn deployed(base: &Protocol, name: &str, value: &toml::Value) -> Option<(String, Constant)> {
    let constant = base
        .params
        .iter()
        .find(|param| param.name == name)
        .and_then(|param| source::constant(base, param, value));
    let how = if constant.is_some() { "checked with" } else { "NOT checked with" };
    println!("{how} `{name} = {value}` of the crate's deployment.toml");
    Some((name.into(), constant?))
}

/// Compares the result with its base; a sentence for the emitted header. An error if they differ, or if nothing could be
/// compared: then nothing is written.
fn check(
    args: &Rewrite,
    items: &Items,
    base: &Protocol,
    derivation: &Derivation,
    params: Option<&toml::Table>,
) -> Result<String> {
    let derived = &derivation.protocol;
    let budget = match args.check {
        Effort::None => return Ok("Not compared with the original protocol (`--check none`).".into()),
        Effort::Quick => QUICK,
        Effort::Long => LONG,
    };
    let trusted = || derivation.steps.iter().flat_map(|step| &step.justification.assumptions);
    // The base has no run in which only some keys crash.
    let apart = trusted().any(|on_trust| matches!(on_trust, Assumption::Crashes { .. }));
    let defaults =
        params.into_iter().flatten().filter_map(|(name, value)| deployed(base, name, value)).collect();
    let wanted =
        Wanted { defaults, budget, seed: args.seed, crashes: apart.then_some(0), ..Wanted::default() };
    let _comparing = crate::verify::after_a_while(format!(
        "still comparing the result with `{}`\n  this takes longer if one request causes much work, as with large params; `--check none` skips the comparison",
        base.name
    ));
    keys(derivation, items, &wanted)?;
    let checked = of_sources(base, derived, items, &wanted).map_err(|what| CommandError {
        exit: Exit::Vacuous,
        message: format!("the result cannot be compared with `{}`: {what}\n  help: {UNCHECKED}", base.name),
    })?;
    print!("\ncompared with `{}`: {checked}", base.name);
    if !base.invariants.is_empty() {
        println!("  properties were not checked: run `verify` for that");
    }
    if apart {
        println!(
            "  crashes were left out, because the plan assumes `crashes`: `verify {}` tests them",
            derived.name
        );
    }
    let answers = trusted().find(|on_trust| matches!(on_trust, Assumption::Answers { .. }));
    let (exit, message) = match (checked.judgement(), answers) {
        // It was seen that it is not so.
        (Judgement::Matched, Some(on_trust)) if checked.contradicts.is_some() => {
            let message = format!(
                "nothing is written: `{}` gave two different responses to one request\n  the rewrite assumes: {on_trust}\n  help: delete the row that holds the request when the request is answered",
                base.name
            );
            (Exit::Violation, message)
        }
        (Judgement::Matched, _) => {
            let missed = [(checked.unanswered(), "never answered"), (checked.refused(), "only refused")];
            let missed = missed.iter().filter(|(requests, _)| !requests.is_empty());
            let but: String =
                missed.map(|(requests, how)| format!("; `{}` was {how}", requests.join("`, `"))).collect();
            let order = match checked.contradicts.is_some() {
                true => {
                    "; the original may give two different responses to a request or its retry, and their order was not compared"
                }
                false => "",
            };
            let silent = match checked.silent.len() {
                0 => String::new(),
                rules => format!("; rules that never fired: {rules}"),
            };
            return Ok(format!(
                "Compared with `{}` in a bounded scope ({}): {}{silent}{but}{order}.",
                base.name,
                checked.instances(),
                checked.covered()
            ));
        }
        (Judgement::Different, _) => (
            Exit::Violation,
            format!("`{}` behaves differently from `{}`, so nothing is written", derived.name, base.name),
        ),
        (Judgement::Incomplete, _) => (
            Exit::Incomplete,
            format!("not all requests could be compared, so nothing is written\n  help: {UNCHECKED}"),
        ),
        (Judgement::Vacuous, _) => {
            (Exit::Vacuous, format!("nothing could be compared, so nothing is written\n  help: {UNCHECKED}"))
        }
    };
    Err(CommandError { exit, message })
}

/// Looks for runs that contradict the keys which steps take on trust. A table with such a key, which keeps all rows, stops its node there.
fn keys(derivation: &Derivation, items: &Items, wanted: &Wanted) -> Result<()> {
    for step in &derivation.steps {
        for on_trust in &step.justification.assumptions {
            let Assumption::Key { relation, columns, once, .. } = on_trust else { continue };
            let key = Key { role: step.rewrite.role(), relation, columns, once: *once };
            let found = key.broken(&step.before, items, wanted).map_err(|why| CommandError {
                exit: Exit::Vacuous,
                message: format!("an assumption cannot be tested: {why}\n  the rewrite assumes: {on_trust}\n  help: {UNCHECKED}"),
            })?;
            let Some((why, sure)) = found else { continue };
            let message = format!("the rewrite assumes: {on_trust}\n  but a run had {why}");
            if sure {
                let help = "\n  help: the key consists of the columns that all relations of the part share, including ghosts: add a column to them that distinguishes the two rows";
                return Err(CommandError {
                    exit: Exit::Violation,
                    message: message + "\n  nothing is written" + if *once { help } else { "" },
                });
            }
            println!("\nWARNING: {message}, unless your functions rule that out");
        }
    }
    Ok(())
}

/// An [`Assumption::Key`] of a role.
struct Key<'a> {
    role: &'a str,
    relation: &'a str,
    columns: &'a [String],
    once: bool,
}

impl Key<'_> {
    /// Two rows of one run with the same key, in words, and whether all functions could be run.
    fn broken(
        &self,
        text: &str,
        items: &Items,
        wanted: &Wanted,
    ) -> std::result::Result<Option<(String, bool)>, String> {
        let Key { role, relation, columns, once } = *self;
        let parse = |text: &str| {
            anabranch_dsl::reparse(text).map_err(|_| format!("no table can keep the rows of `{relation}`"))
        };
        let p = parse(text)?;
        let here = |r: &&Relation| r.name == relation && r.role.is_some_and(|id| p.role(id).name == role);
        let found = p.relations.iter().find(here).ok_or_else(|| format!("`{role}` has no `{relation}`"))?;
        let mut names = Names::of(&p);
        let [table, time, witness, told] =
            ["all_rows_ever", "time", "witness", "told"].map(|name| names.fresh(name));
        let vars = names.columns(&found.columns);
        let (first, rest): (Vec<_>, Vec<_>) =
            found.columns.iter().zip(&vars).partition(|(c, _)| columns.contains(&c.name));
        let typed =
            |all: &[(&Column, &String)]| Vec::from_iter(all.iter().map(|(c, v)| format!("{v}: {}", c.ty.0)));
        let mut row = Vec::from_iter(first.iter().chain(&rest).map(|(_, v)| v.as_str()));
        let (first, mut values) = (typed(&first).join(", "), typed(&rest));
        let mut body = format!("{relation}({})", vars.join(", "));
        if once {
            row.push(&time);
            values.push(format!("{time}: Id"));
            body += &format!(", let {time} = unique()");
        }
        if values.is_empty() {
            return Ok(None);
        }
        let (row, values) = (row.join(", "), values.join(", "));
        let keeps = format!("table {table}({first} => {values}); {table}({row}) <=");
        let wanted = Wanted { budget: wanted.budget / 3, ..wanted.clone() };
        let mut had_rows = false;
        let with = |more: &str| parse(&format!("{text} {more}"));
        let mut search = |p: Protocol, wanted: Wanted, hint: &str| {
            let checked = of_sources(&p, &p, items, &wanted)?;
            let why = checked.breaks.union(&checked.derived_breaks).find(|why| why.contains(&table));
            had_rows |= why.is_some() || !checked.silent.iter().any(|rule| rule.starts_with(&table));
            let params = checked.params_text().map_or(String::new(), |text| format!(" (runs had {text})"));
            Ok::<_, String>(
                why.map(|why| (why.replace(&table, relation) + hint + &params, checked.symbols.is_empty())),
            )
        };
        // The search at one node, without crashes, gets further.
        let hint = if once { " (the last column distinguishes the two occurrences)" } else { "" };
        let own = format!("at {role} {{ {keeps} {body}; }}");
        let own = with(&own)?;
        // A key must not rest on a `forget`, which may never happen.
        let mut keeping = own.clone();
        keeping.rules.retain(|rule| !matches!(rule.head, Head::Delete { forget: true, .. }));
        let keeping = (keeping.rules.len() < own.rules.len()).then(|| reread(&keeping)).transpose();
        let keeping = keeping.map_err(|_| "the rules are not valid without their `forget` rules")?;
        // A later search may be sure of what it finds.
        let mut unsure = None;
        for (p, how) in [(Some(own.clone()), ""), (keeping, ", when no `forget` happened")] {
            let Some(p) = p else { continue };
            match search(p, Wanted { crashes: Some(0), ..wanted.clone() }, &format!("{hint}{how}"))? {
                sure @ Some((_, true)) => return Ok(sure),
                found => unsure = unsure.or(found),
            }
        }
        let across = format!(
            "role {witness}; message {told}({first}, {values}) to {witness};
             at {role} {{ {told}({row}) @ {witness}.at(0) <~ {body}; }} at {witness} {{ {keeps} {told}({row}); }}"
        );
        let apart = " (the last column distinguishes the two occurrences: they were at two instances, which `require` can rule out, or a crash came between them)";
        let found = match once {
            true => {
                search(with(&across)?, Wanted { instances: [(witness.clone(), 1)].into(), ..wanted }, apart)?
            }
            false => search(own, wanted, hint)?,
        };
        if had_rows { Ok(found.or(unsure)) } else { Err(format!("no run had a row of `{relation}`")) }
    }
}

/// Whether a file is one of this command, as its first line says.
pub(crate) fn has_written(text: &str) -> bool {
    text.lines().take(1).any(|line| line.contains("Written by `anabranch rewrite`"))
}

const UNCHECKED: &str =
    "`--check long` uses a larger scope; `--check none` writes the result without comparing it";

fn write(
    out: &Path,
    derivation: &Derivation,
    plan: &Plan,
    params: Option<toml::Table>,
    checked: &str,
    steps: bool,
) -> std::result::Result<(), CommandError> {
    let put = |path: &Path, text: &str| {
        let failed = |e| CommandError::failure(format!("{} cannot be written: {e}", path.display()));
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder).map_err(failed)?;
        }
        std::fs::write(path, text).map_err(failed)
    };
    let name = &derivation.protocol.name;
    let (rules, deployment) = (out.join(format!("{name}.rs")), out.join(format!("{name}.toml")));
    // The program itself may stand there, or the plan.
    let foreign = |path: &&PathBuf| std::fs::read_to_string(path).is_ok_and(|text| !has_written(&text));
    if let Some(path) = [&rules, &deployment].into_iter().find(foreign) {
        return Err(CommandError::usage(format!(
            "{} already exists and was not written by `rewrite`, so nothing is written\n  help: choose another directory with `--out`, or give the plan another `name`",
            path.display()
        )));
    }
    put(&rules, &plan::emit::rust(derivation, Some(checked)))?;
    let params = params.map_or(String::new(), |params| format!("\n[params]\n{params}"));
    put(&deployment, &(plan::emit::deployment(derivation, plan) + &params))?;
    println!(
        "wrote {}\n  to use it in `src/`, add `pub mod {name};`, and add `CRATE::{name}::{name}::protocol()` to `main!`\n  Rust clients must use that module too",
        rules.display()
    );
    let data = match *name == derivation.base {
        true => "; to keep your data, keep your own deployment file and `rescale` it",
        false => "",
    };
    println!(
        "wrote {}\n  check its `instances` and addresses\n  its nodes start with empty state{data}",
        deployment.display()
    );
    if steps {
        for (n, step) in derivation.steps.iter().enumerate() {
            put(&out.join(name).join(plan::diff::file_name(n, step)), &plan::diff::unified(step))?;
        }
    }
    Ok(())
}
