//! Builds a copy of the user's crate as a worker, and gives it jobs.

use super::package::{Package, cargo};
use super::program::Program;
use crate::exit::Result;
use crate::scaling::rewrite::put;
use crate::scaling::workload::Scratch;
use anabranch_measure::worker::{Availability, Job, Outages, WorkerMessage};
use anyhow::{Context, anyhow, bail};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use serde_json::Value;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Shows progress: a spinner on a terminal, and otherwise an occasional line.
struct Progress {
    bar: ProgressBar,
    shown: Instant,
}

impl Progress {
    fn new() -> Progress {
        let style =
            ProgressStyle::with_template("{spinner} {msg} ({elapsed})").expect("the template is well-formed");
        let bar =
            ProgressBar::new_spinner().with_style(style).with_finish(indicatif::ProgressFinish::AndClear);
        bar.enable_steady_tick(Duration::from_millis(200));
        Progress { bar, shown: Instant::now() }
    }

    fn show(&mut self, text: String) {
        if self.bar.is_hidden() && self.shown.elapsed() > Duration::from_secs(20) {
            eprintln!("  {text}");
            self.shown = Instant::now();
        }
        self.bar.set_message(text);
    }
}

pub struct Worker {
    executable: PathBuf,
    directory: PathBuf,
    /// Keeps another `scale` from writing to the directory.
    _lock: File,
}

impl Worker {
    /// Writes a program below Cargo's target directory, and builds it there.
    /// With `must_unwind`, panics unwind whatever the profile says.
    pub fn build(program: &Program<'_>, must_unwind: bool) -> Result<Worker> {
        let package = program.package;
        let directory = package.target.join("anabranch-scale").join(&program.name);
        let failed = || format!("cannot build in {}", directory.display());
        let lock = std::fs::create_dir_all(&directory)
            .and_then(|()| File::create(directory.join("lock")))
            .with_context(failed)?;
        lock.try_lock().map_err(|_| {
            anyhow!(
                "another `anabranch scale` is working on `{}`\n  help: wait for it, or stop it",
                package.name
            )
        })?;
        program.write(&directory, |_| true)?;
        seed_lock_file(package, &directory)?;
        let log = directory.join("cargo.log");
        let mut command = cargo();
        let profile = "release";
        command.args([
            "build",
            "--workspace",
            "--profile",
            profile,
            "--message-format",
            "json",
            "--bin",
            &program.name,
        ]);
        if must_unwind {
            command.args(["--config", &format!("profile.{profile}.panic = 'unwind'")]);
        }
        command
            .arg("--manifest-path")
            .arg(directory.join("Cargo.toml"))
            .arg("--target-dir")
            .arg(&package.target);
        // The crate's own Cargo configuration applies.
        command
            .current_dir(&package.directory)
            .stdout(Stdio::piped())
            .stderr(File::create(&log).with_context(failed)?);
        let mut child = command.spawn().with_context(failed)?;
        let (mut progress, mut errors, mut executable) = (Progress::new(), String::new(), None);
        progress.show("compiling".into());
        let lines = child
            .stdout
            .take()
            .into_iter()
            .flat_map(|out| BufReader::new(out).lines().map_while(std::io::Result::ok));
        for output in lines.filter_map(|line| serde_json::from_str::<Value>(&line).ok()) {
            if output["message"]["level"] == "error" {
                errors += output["message"]["rendered"].as_str().unwrap_or_default();
            } else if output["fresh"] == false {
                progress.show(format!("compiled {}", output["target"]["name"].as_str().unwrap_or_default()));
            }
            executable = output["executable"].as_str().map(PathBuf::from).or(executable);
        }
        let is_built = child.wait().with_context(failed)?.success();
        let Some(executable) = executable.filter(|_| is_built) else {
            let errors =
                if errors.is_empty() { std::fs::read_to_string(&log).unwrap_or_default() } else { errors };
            let help = match program.scaled {
                Some(_) => {
                    "the scaled protocol is a module at the end of the original's file: make what its rules use `pub(crate)`"
                }
                None => {
                    "check that `cargo build` succeeds. If it needs features, pass `--features`; name a file outside the workspace by a literal path"
                }
            };
            bail!(
                "the copy of `{}` in {} does not compile:\n{errors}  help: {help}",
                package.name,
                directory.display()
            );
        };
        Ok(Worker { executable, directory, _lock: lock })
    }

    /// The lock file of this build.
    pub fn lock_file(&self) -> PathBuf {
        self.directory.join("Cargo.lock")
    }

    /// Runs the job that `job` makes for an empty directory. `pick` takes the expected result from the last line.
    pub fn run<T>(
        &self,
        job: impl FnOnce(PathBuf) -> Job,
        pick: impl FnOnce(WorkerMessage) -> Option<T>,
    ) -> Result<T> {
        let mut last = None;
        let status = self.exchange(job, |line| last = serde_json::from_slice(line).ok().or(last.take()))?;
        last.and_then(pick).ok_or_else(|| no_result(status))
    }

    /// Estimates the availability of deployments.
    pub fn outages(&self, job: impl FnOnce(PathBuf) -> Availability) -> Result<Vec<Outages>> {
        let mut outages = None;
        let status =
            self.exchange(job, |line| outages = serde_json::from_slice(line).ok().or(outages.take()))?;
        outages.ok_or_else(|| no_result(status))
    }

    /// Runs a job. Shows its progress, fails if it does, and passes all other lines of its output to `take`.
    fn exchange<J: Serialize>(
        &self,
        job: impl FnOnce(PathBuf) -> J,
        mut take: impl FnMut(&[u8]),
    ) -> Result<ExitStatus> {
        let failed = || format!("{} cannot be run", self.executable.display());
        let scratch = Scratch::new(self.directory.join("run"));
        std::fs::create_dir_all(scratch.path()).with_context(failed)?;
        let job = serde_json::to_vec(&job(scratch.path().into())).with_context(failed)?;
        let mut child = Command::new(&self.executable)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .with_context(failed)?;
        child.stdin.take().map_or(Ok(()), |mut input| input.write_all(&job)).with_context(failed)?;
        let (mut progress, mut failure) = (Progress::new(), None);
        progress.show("running".into());
        // The user's functions may print, too.
        let lines = child
            .stdout
            .take()
            .into_iter()
            .flat_map(|out| BufReader::new(out).split(b'\n').map_while(std::io::Result::ok));
        for line in lines {
            match serde_json::from_slice(&line) {
                Ok(WorkerMessage::Progress(text)) => progress.show(text),
                Ok(WorkerMessage::Failed(message)) => failure = Some(message),
                _ => take(&line),
            }
        }
        let status = child.wait().with_context(failed)?;
        failure.map_or(Ok(status), |message| Err(anyhow!(message)))
    }
}

/// Gives a worker the versions in the user's lock file. Cargo then adds to the copy, which stays until the user's changes.
fn seed_lock_file(package: &Package, directory: &Path) -> Result<()> {
    let (seed, lock) = (directory.join("Cargo.lock.seed"), directory.join("Cargo.lock"));
    match std::fs::read(package.workspace.join("Cargo.lock")) {
        Ok(own) if std::fs::read(&seed).ok().as_ref() != Some(&own) => {
            put(&lock, &own).and_then(|()| put(&seed, &own))
        }
        _ => Ok(()),
    }
}

/// A job ended with SIGABRT, as it does on a panic under `panic = "abort"`.
#[derive(Debug, thiserror::Error)]
#[error("the measuring program aborted")]
pub struct Aborted;

fn no_result(status: ExitStatus) -> anyhow::Error {
    const SIGABRT: i32 = 6;
    match status.signal() {
        Some(SIGABRT) => Aborted.into(),
        Some(_) => anyhow!("the measuring program gave no result ({status})"),
        None => anyhow!(
            "the measuring program gave no result ({status})\n  help: if `#[cfg]` disables the binary's `main!`, enable it with `--features`"
        ),
    }
}
