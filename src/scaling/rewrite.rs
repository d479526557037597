//! `anabranch rewrite`: applies a plan, compares the result with the original, and writes the scaled protocol.

pub(crate) mod choose;
pub(crate) mod compare;
pub(crate) mod deployment;
mod keys;
mod original;
mod validate;

pub(crate) use compare::Comparison;
pub(crate) use original::{Original, read_plan};

use crate::args::Rewrite;
use crate::exit::{Exit, Result, usage};
use crate::generated::has_written;
use anabranch_rewriter::plan::search::{Found, Grant, Limits, Search};
use anabranch_rewriter::plan::{self, Derivation, Plan};
use anyhow::Context;
use std::path::{Path, PathBuf};

/// Runs the subcommand.
pub fn run(args: &Rewrite) -> Result {
    let plan = args.plan.as_deref().map(read_plan).transpose()?;
    if plan.is_none() && !args.auto {
        let message =
            "no plan was given\n  help: give one with `--plan PLAN.toml`, or let `--auto` choose one";
        return Err(usage(message));
    }
    let requested = args.protocol.as_deref().or(plan.as_ref().and_then(|p| p.protocol.as_deref()));
    let original = &Original::read(&args.file, requested, None)?.asking(&args.ask)?;
    let comparison = Comparison { effort: args.check, seed: args.seed, is_compiled_later: false };
    let show = |derivation: &Derivation| match args.preconditions {
        true => print!("{derivation:#}"),
        false => print!("{derivation}"),
    };
    let Some(mut plan) = plan else {
        return auto(args, original, comparison, show);
    };
    if let Some(file) = &original.deployment {
        // Prints a note for each role that the file lacks.
        let sizes = original.sizes(Default::default());
        for role in original.base.roles.iter().filter(|role| role.part_of.is_none()) {
            let size = plan.roles.entry(role.name.clone()).or_default();
            size.instances = size.instances.or(file.number(&role.name, "instances"));
        }
        for (role, partitions) in sizes.partitions.into_iter().filter(|(_, partitions)| *partitions > 1) {
            plan.roles.entry(role).or_default().partitions.get_or_insert(partitions);
        }
    }
    let derivation = original.derive(&plan)?;
    show(&derivation);
    let checked = comparison.run(original, &derivation).map_err(|rejected| rejected.error)?;
    write(args, original, &derivation, &plan, &checked)
}

fn auto(args: &Rewrite, original: &Original, comparison: Comparison, show: impl Fn(&Derivation)) -> Result {
    let (base, sizes) = (original.as_deployed(), original.sizes(Default::default()));
    args.nodes.map_or(Ok(()), |nodes| choose::check_budget(original, &sizes, nodes))?;
    let subject = original.estimated(sizes);
    let (search, mut limits) = (
        Search::new(&subject),
        Limits { nodes: args.nodes, grants: Grant::named(&args.assume), ..Limits::default() },
    );
    let show = |found: &Found, derivation: &Derivation| {
        println!(
            "# The chosen plan. To reuse it, save it to a file and pass that to --plan.\n{}",
            plan::file::write(&found.plan)
        );
        show(derivation);
    };
    let chosen = choose::best(original, &search, &mut limits, comparison, show)?.map_err(|found| {
        choose::nothing_gains(original, &found, &choose::offers(&search, &limits, &found))
    })?;
    let (plan, file) = (&chosen.found.plan, args.file.display());
    write(args, original, &chosen.derivation, plan, &chosen.checked)?;
    let is_changed = |name: &String| plan.steps.iter().any(|step| step.rewrite.role() == Some(name.as_str()));
    let wholes = base.roles.iter().filter(|role| role.part_of.is_none() && !role.partitioned);
    for role in wholes.filter(|role| !is_changed(&role.name) && !chosen.derivation.protocol.is_sharded()) {
        println!(
            "`{0}` is unchanged: `anabranch explain {file} {0}` shows what would allow a rewrite",
            role.name
        );
    }
    for offer in choose::offers(&search, &limits, &chosen.found) {
        println!("\nMore is possible: {}", offer.text());
    }
    println!(
        "\nThis plan for {} nodes depends on estimates from the rules. `anabranch scale {file} --nodes N` profiles and measures.",
        chosen.found.prediction.nodes
    );
    Ok(Exit::Ok)
}

/// Writes a file, and creates its parent directories.
pub(crate) fn put(path: &Path, contents: impl AsRef<[u8]>) -> Result<()> {
    let written =
        path.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| std::fs::write(path, contents));
    written.with_context(|| format!("{} cannot be written", path.display()))
}

fn write(args: &Rewrite, original: &Original, derivation: &Derivation, plan: &Plan, checked: &str) -> Result {
    let Some(out) = &args.out else { return Ok(Exit::Ok) };
    let name = &derivation.protocol.name;
    let (rules, deployment) = (out.join(format!("{name}.rs")), out.join(format!("{name}.toml")));
    // Do not overwrite the user's own files, such as the original protocol or the plan.
    let foreign = |path: &&PathBuf| std::fs::read_to_string(path).is_ok_and(|text| !has_written(&text));
    if let Some(path) = [&rules, &deployment].into_iter().find(foreign) {
        return Err(usage(format!(
            "{} already exists and was not written by `rewrite`, so nothing is written\n  help: choose another directory with `--out`, or give the plan another `name`",
            path.display()
        )));
    }
    put(&rules, original.scaled_file(derivation, checked, out))?;
    let file = deployment::scaled(original.deployment.as_ref(), derivation, plan, out);
    put(&deployment, deployment::text(&file, &derivation.protocol))?;
    println!(
        "wrote {}\n  to use it in `src/`, add `pub mod {name};`, and add `CRATE::{name}::{name}::protocol()` to `main!`\n  Rust clients must use that module too",
        rules.display()
    );
    println!(
        "wrote {}\n  check its `instances` and addresses\n  {}",
        deployment.display(),
        deployment::takeover(&derivation.protocol)
    );
    deployment::notes(&file).iter().for_each(|note| println!("  {note}"));
    for (n, step) in derivation.steps.iter().enumerate().filter(|_| args.steps) {
        put(&out.join(name).join(plan::diff::file_name(n, step)), plan::diff::unified(step))?;
    }
    Ok(Exit::Ok)
}
