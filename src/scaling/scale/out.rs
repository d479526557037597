//! The directory that `scale` writes: the scaled protocol, its plan and deployment, a crate that runs it, and the report.

use super::hosts;
use super::manifest::Main;
use super::measure::{Bench, durability};
use super::mirror;
use super::package::{Package, cargo};
use super::program::Program;
use super::report::Report;
use super::stored::Stored;
use super::worker::Worker;
use crate::deployment::read_file;
use crate::exit::{Result, usage};
use crate::generated::{checksum, has_written};
use crate::scaling::rewrite::choose::Chosen;
use crate::scaling::rewrite::deployment::{self, relative, resolved};
use crate::scaling::rewrite::{put, read_plan};
use anabranch::deploy::DeploymentFile;
use anabranch_measure::workload_file::DURABILITIES;
use anabranch_rewriter::plan::{self, Plan};
use anyhow::Context;
use std::path::{Path, PathBuf};

const PLAN: &str = ".plan.toml";
const PROFILE: &str = "profile.json";
const CHECKSUM: &str = "# If you edit this file, `anabranch scale` leaves it alone. Checksum: ";

pub struct Out(PathBuf);

impl Out {
    /// Refuses a directory in which writing could destroy a file of the user's.
    pub fn check(path: &Path, package: &Package) -> Result<Out> {
        let out = Out(path.into());
        let refuse =
            |why: String| Err(usage(format!("{why}\n  help: choose another directory with `--out`")));
        if package.sources().is_some_and(|sources| resolved(path).starts_with(sources)) {
            return refuse(format!("{} is among the crate's sources", path.display()));
        }
        if path.exists() && !path.is_dir() {
            return refuse(format!("{} is not a directory", path.display()));
        }
        let is_ours = |file: &Path| std::fs::read_to_string(file).is_ok_and(|text| has_written(&text));
        match out
            .files()
            .find(|file| !is_plan(file) && !is_ours(file))
            .filter(|_| !is_ours(&path.join("Cargo.toml")))
        {
            Some(file) => refuse(format!("{} was not written by `scale`", file.display())),
            None => Ok(out),
        }
    }

    /// The features with which the result in a directory was built.
    pub fn features(path: &Path) -> Vec<String> {
        let json = std::fs::read_to_string(path.join(PROFILE)).unwrap_or_default();
        serde_json::from_str::<Stored>(&json).map(|stored| stored.features).unwrap_or_default()
    }

    fn files(&self) -> impl Iterator<Item = PathBuf> + use<> {
        std::fs::read_dir(&self.0).into_iter().flatten().flatten().map(|entry| entry.path())
    }

    /// The plan for `protocol` that is in the directory, written by `scale` or by the user.
    pub fn plan(&self, protocol: &str) -> Result<Option<Plan>> {
        let mut plans: Vec<Plan> =
            self.files().filter(|file| is_plan(file)).map(|file| read_plan(&file)).collect::<Result<_>>()?;
        let wrong = |what: String| Err(usage(format!("{} {what}", self.0.display())));
        match (plans.pop(), plans.is_empty()) {
            (Some(_), false) => wrong("has several plans\n  help: remove all but one".into()),
            (Some(Plan { protocol: Some(other), .. }), _) if other != protocol => {
                wrong(format!("has the plan of `{other}`\n  help: choose another directory with `--out`"))
            }
            (Some(plan), _) if plan.name == protocol => {
                wrong("has a plan whose `name` is the original's\n  help: `scale` runs both protocols; use `rewrite --plan`".into())
            }
            (plan, _) => Ok(plan),
        }
    }

    /// The profile of an earlier run, if it had the same setting.
    pub fn profile(&self, bench: &Bench<'_>) -> Option<Stored> {
        Stored::parse(
            &std::fs::read_to_string(self.0.join(PROFILE)).ok()?,
            &bench.original.base,
            &bench.setting(),
        )
    }

    /// Writes the results. `worker` is the program that was measured.
    pub fn write(&self, report: &Report<'_>, profile: &Stored, worker: &Worker, is_kept: bool) -> Result<()> {
        let (bench, chosen) = (report.bench, &report.scaled.chosen);
        let (out, Bench { original, package, .. }) = (&self.0, bench);
        let (name, plan) = (&chosen.derivation.protocol.name, &chosen.found.plan);
        let rules = original.scaled_file(&chosen.derivation, &chosen.checked, out);
        let scaled = Some((name.as_str(), rules.as_str()));
        self.write_crate(
            &Program { original, package, name: name.clone(), out, main: Main::Cli, scaled },
            worker,
        )?;
        put(&out.join(PROFILE), serde_json::to_vec(profile)?)?;
        let plan_file = out.join(format!("{name}{PLAN}"));
        if !is_kept {
            // Data may still be stored under the previous plan.
            for old in self.files().filter(|file| is_plan(file)) {
                let backup = old.with_added_extension("old");
                std::fs::rename(&old, &backup)
                    .with_context(|| format!("{} cannot be renamed", old.display()))?;
                println!("the previous plan is now {}", backup.display());
            }
            put(&plan_file, plan::file::write(plan))?;
        }
        put(&out.join("report.html"), report.html())?;
        put(&out.join("gain.svg"), report.gain_chart())?;
        if !out.join(".gitignore").exists() {
            put(&out.join(".gitignore"), "/target\n/data-*\n")?;
        }
        let mut settings = self.deployment(bench, chosen);
        let mut deployment_file = out.join(format!("{name}.toml"));
        let is_edited = crate::source::read_normalized(&deployment_file).is_ok_and(|old| is_edited(&old));
        if is_edited {
            keep_data(&read_file(&deployment_file)?, &mut settings);
            println!(
                "{} was edited, by you or by `rescale`, so it is left as it is",
                deployment_file.display()
            );
            deployment_file.add_extension("new");
        }
        let text = deployment::text(&settings, &chosen.derivation.protocol);
        put(&deployment_file, format!("{text}\n{CHECKSUM}{}\n", checksum(&text)))?;
        println!("{}: the report", out.join("report.html").display());
        println!(
            "{}: the scaled protocol; its header lists what was checked and assumed",
            out.join(format!("{name}.rs")).display()
        );
        println!("{}: the deployment", deployment_file.display());
        match is_edited {
            true => println!(
                "  It names the same data. Merge it into {name}.toml; if the plan or the partitions differ, then run `rescale`."
            ),
            false => println!(
                "  It does not use the original's data directory. {}",
                deployment::takeover(&chosen.derivation.protocol)
            ),
        }
        deployment::notes(&settings).iter().for_each(|note| println!("  {note}"));
        println!("\nTo run it: cd {} && cargo run --release -- deploy {name}.toml", out.display());
        if let Some(shared) = bench.sizes.hosts {
            println!(
                "To run it on other machines, first write its addresses: {}",
                hosts::place_command(name, shared)
            );
        }
        Ok(())
    }

    /// Writes the crate, with the versions and the target directory of the measured program.
    fn write_crate(&self, program: &Program<'_>, worker: &Worker) -> Result<()> {
        let (out, package, lock) = (&self.0, program.package, self.0.join("Cargo.lock"));
        program.write(out, |_| true)?;
        put(&lock, crate::source::read(&worker.lock_file())?)?;
        // This renames the copy's own packages and removes those of the worker. No version changes.
        let update = |options: &[&str]| {
            let mut command = cargo();
            command.args(["update", "--workspace"]).args(options).current_dir(&package.directory);
            command.arg("--manifest-path").arg(resolved(out).join("Cargo.toml"));
            command.output().is_ok_and(|output| output.status.success())
        };
        if !update(&["--offline"]) && !update(&[]) {
            println!("note: Cargo cannot update {} now; the first build will", lock.display());
        }
        let locked = crate::source::read_normalized(&lock)?;
        program.write(out, |name| locked.contains(&format!("\nname = \"{name}\"\n")))?;

        // Cargo reads the configuration only in this directory, and re-creates the target directory after `cargo clean`.
        // The link serves `--manifest-path`, and scripts that expect the program in `target`.
        let (link, config) = (out.join("target"), out.join(".cargo/config.toml"));
        let configs = package.directory.ancestors().filter(|directory| !resolved(out).starts_with(directory));
        let configs = configs
            .flat_map(|directory| ["config.toml", "config"].map(|name| directory.join(".cargo").join(name)));
        let cargo_home = std::env::var_os("CARGO_HOME")
            .map(Into::into)
            .or_else(|| Some(std::env::home_dir()?.join(".cargo")));
        for config in configs.filter(|config| config.exists() && config.parent() != cargo_home.as_deref()) {
            println!(
                "warning: the measurements were built with {}, which does not apply in {}\n  \
                 help: copy its settings, such as `rustflags` and `[env]`, or choose an `--out` inside the crate",
                config.display(),
                out.display()
            );
        }
        if link.exists() && !link.is_symlink() {
            println!(
                "note: {} has a build of its own; remove it and run `scale` again to share the crate's",
                link.display()
            );
            return Ok(());
        }
        let target = relative(out, &package.target);
        let is_unedited = |old: String| has_written(&old) && old.lines().count() <= 3;
        if std::fs::read_to_string(&config).ok().is_none_or(is_unedited) {
            let directory = toml::Value::from(target.display().to_string());
            put(
                &config,
                format!(
                    "# Written by `anabranch scale`, which has compiled the dependencies there.\n[build]\ntarget-dir = {directory}\n"
                ),
            )?;
        }
        let _ = std::fs::remove_file(&link);
        mirror::symlink(&target, &link)
    }

    /// A workload may raise the durability of the deployment, but not lower it.
    fn deployment(&self, bench: &Bench<'_>, chosen: &Chosen) -> DeploymentFile {
        let (derivation, plan) = (&chosen.derivation, &chosen.found.plan);
        let mut file = deployment::scaled(bench.original.deployment.as_ref(), derivation, plan, &self.0);
        if let Some(requested) = bench.workload.durability().filter(|_| durability(&file) == DURABILITIES[0])
        {
            file.set(&["durability"], requested);
        }
        bench.on_hosts(file, &chosen.found.prediction)
    }
}

/// Makes `new` name the data of `old`, a file in the same directory. Otherwise its nodes would start empty.
fn keep_data(old: &DeploymentFile, new: &mut DeploymentFile) {
    for key in ["installation", "name", "data_dir", "events_dir", "storage", "secret"] {
        match old.string(&[key]) {
            Some(value) => new.set(&[key], value),
            None => _ = new.remove(&[key]),
        }
    }
}

fn is_plan(file: &Path) -> bool {
    file.to_string_lossy().ends_with(PLAN)
}

fn is_edited(text: &str) -> bool {
    let written = text.rsplit_once(&format!("\n{CHECKSUM}"));
    written.is_none_or(|(body, recorded)| checksum(body) != recorded.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_regenerated_deployment_names_the_data_of_the_edited_one() {
        let parse = |text| DeploymentFile::parse(Path::new("p.toml"), text).unwrap();
        let old = parse("name = 'shop'\ndata_dir = '../data'\nsecret = '../shop.secret'\nworkers = 2\n");
        let mut new = parse("installation = 'shop-scaled'\ndata_dir = 'data-p'\nworkers = 16\n");
        keep_data(&old, &mut new);
        assert_eq!(
            ["installation", "name", "data_dir", "secret"].map(|key| new.string(&[key])),
            [None, Some("shop"), Some("../data"), Some("../shop.secret")]
        );
        assert_eq!(new.number(&["workers"]), Some(16));
    }
}
