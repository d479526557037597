//! The directory that `scale` writes: the scaled protocol, its plan and deployment, a crate that runs it, and the report.

use super::measure::{Bench, durability};
use super::package::{Main, Package};
use super::program::Program;
use super::report::Report;
use crate::exit::{CommandError, Result};
use crate::rewrite::choose::Chosen;
use crate::rewrite::deployment::{self, resolved};
use crate::rewrite::{has_written, header, put, read_plan};
use anabranch_measure::workload_file::DURABILITIES;
use anabranch_rewriter::plan::{self, Plan};
use std::path::{Path, PathBuf};
use toml::Table;

const PLAN: &str = ".plan.toml";
const CHECKSUM: &str = "# If you edit this file, `anabranch scale` leaves it alone. Checksum: ";

pub struct Out(PathBuf);

impl Out {
    /// Refuses a directory in which writing could destroy a file of the user's.
    pub fn check(path: &Path, package: &Package) -> Result<Out> {
        let out = Out(path.into());
        let refuse = |why: String| {
            Err(CommandError::usage(format!("{why}\n  help: choose another directory with `--out`")))
        };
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

    fn files(&self) -> impl Iterator<Item = PathBuf> + use<> {
        std::fs::read_dir(&self.0).into_iter().flatten().flatten().map(|entry| entry.path())
    }

    /// The plan for `protocol` that is in the directory, written by `scale` or by the user.
    pub fn plan(&self, protocol: &str) -> Result<Option<Plan>> {
        let mut plans: Vec<Plan> =
            self.files().filter(|file| is_plan(file)).map(|file| read_plan(&file)).collect::<Result<_>>()?;
        let wrong = |what: String| Err(CommandError::usage(format!("{} {what}", self.0.display())));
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

    pub fn write(
        &self,
        bench: &Bench<'_>,
        chosen: &Chosen,
        report: &Report<'_>,
        is_kept: bool,
    ) -> Result<()> {
        let (out, Bench { original, package, .. }) = (&self.0, bench);
        let (name, plan) = (&chosen.derivation.protocol.name, &chosen.found.plan);
        let text = self.deployment(bench, chosen);
        let rules = header::rust(original, &chosen.derivation, &chosen.checked, out);
        let settings: Table = text.parse().unwrap_or_default();
        let needed = [("tls", "tls"), ("storage", "log-storage"), ("gateway", "gateway")]
            .into_iter()
            .filter(|(key, _)| settings.contains_key(*key));
        let features = needed.map(|(_, feature)| feature).collect();
        Program {
            original,
            package,
            name: name.clone(),
            main: Main::Cli,
            scaled: Some((name, &rules)),
            features,
        }
        .write(out)?;
        let plan_file = out.join(format!("{name}{PLAN}"));
        if !is_kept {
            // Data may still be stored under the previous plan.
            for old in self.files().filter(|file| is_plan(file)) {
                let backup = old.with_added_extension("old");
                std::fs::rename(&old, &backup).map_err(|e| {
                    CommandError::failure(format!("{} cannot be renamed: {e}", old.display()))
                })?;
                println!("the previous plan is now {}", backup.display());
            }
            put(&plan_file, plan::file::write(plan))?;
        }
        let mut deployment_file = out.join(format!("{name}.toml"));
        if crate::source::read_normalized(&deployment_file).is_ok_and(|old| is_edited(&old)) {
            println!("{} was edited, so it is left as it is", deployment_file.display());
            deployment_file.add_extension("new");
        }
        put(&deployment_file, format!("{text}\n{CHECKSUM}{}\n", header::checksum(&text)))?;
        put(&out.join("report.html"), report.html())?;
        put(&out.join("gain.svg"), report.gain_chart())?;
        put(&out.join(".gitignore"), "/target\n/data-*\n")?;
        println!("{}: the report", out.join("report.html").display());
        println!(
            "{}: the scaled protocol; its header lists what was checked and assumed",
            out.join(format!("{name}.rs")).display()
        );
        println!(
            "{}: the deployment; the report says how it takes over the original's data",
            deployment_file.display()
        );
        deployment::notes(original.deployment.as_ref()).iter().for_each(|note| println!("  {note}"));
        println!("\nTo run it: cd {} && cargo run --release -- deploy {name}.toml", out.display());
        Ok(())
    }

    /// A workload may raise the durability of the deployment, but not lower it.
    fn deployment(&self, bench: &Bench<'_>, chosen: &Chosen) -> String {
        let text = deployment::scaled(
            bench.original.deployment.as_ref(),
            &chosen.derivation,
            &chosen.found.plan,
            &self.0,
        );
        let mut table: Table = text.parse().unwrap_or_default();
        match bench
            .workload
            .durability()
            .filter(|wanted| durability(&table) == DURABILITIES[0] && *wanted != DURABILITIES[0])
        {
            Some(wanted) => {
                table.insert("durability".into(), wanted.into());
                table.entry("data_dir").or_insert(format!("data-{}", chosen.derivation.protocol.name).into());
                format!("{}\n{table}", text.lines().next().unwrap_or_default())
            }
            None => text,
        }
    }
}

fn is_plan(file: &Path) -> bool {
    file.to_string_lossy().ends_with(PLAN)
}

fn is_edited(text: &str) -> bool {
    let written = text.rsplit_once(&format!("\n{CHECKSUM}"));
    written.is_none_or(|(body, checksum)| header::checksum(body) != checksum.trim_end())
}
