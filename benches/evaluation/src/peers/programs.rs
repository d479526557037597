//! Finds, builds and runs the programs that comparisons need.

use crate::Context;
use crate::findings::Status;
use crate::machine::first_line;
use std::io::{Error, Result};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Notes the versions of the programs. If one is missing, marks the part as skipped.
pub fn are_installed(context: &mut Context<'_>, programs: &[&str]) -> bool {
    for program in programs {
        let Some(version) = first_line(program, &["--version"]) else {
            context.findings.status = Status::Skipped(format!("`{program}` is not on PATH"));
            return false;
        };
        context.findings.notes.push(version);
    }
    true
}

/// Builds a crate in `benches/peers`. If its dependencies are unavailable, marks the part as skipped.
pub fn build_peer(context: &mut Context<'_>, name: &str, binary: &str) -> Result<Option<PathBuf>> {
    context.progress.line(&format!("building `{binary}`"));
    let directory = format!("peers/{name}");
    if !cargo(&directory).arg("fetch").status()?.success() {
        context.findings.status =
            Status::Skipped(format!("Cargo cannot download the dependencies of `{binary}`"));
        return Ok(None);
    }
    build(cargo(&directory).arg("build"), &context.options.target.join("peers"), binary).map(Some)
}

pub fn build_kv(context: &Context<'_>) -> Result<PathBuf> {
    build_member(context, "anabranch-kv-server", "kv-server")
}

/// Builds a program of this workspace.
pub fn build_member(context: &Context<'_>, package: &str, binary: &str) -> Result<PathBuf> {
    context.progress.line(&format!("building `{binary}`"));
    // Selecting this package too keeps the features of shared dependencies, so that they are not built again.
    let args = ["build", "-p", package, "-p", env!("CARGO_PKG_NAME")];
    build(cargo("evaluation").args(args), &context.options.target, binary)
}

/// Cargo, in a subdirectory of `benches`.
fn cargo(directory: &str) -> Command {
    let mut command = Command::new(env!("CARGO"));
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(directory));
    command
}

fn build(cargo: &mut Command, target: &Path, binary: &str) -> Result<PathBuf> {
    if !cargo.args(["--release", "--bin", binary, "--target-dir"]).arg(target).status()?.success() {
        return Err(Error::other(format!("`{binary}` does not build; see Cargo's output")));
    }
    Ok(target.join("release").join(binary))
}

/// The standard output of a command that must succeed.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(Error::other(format!(
            "{command:?} failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
