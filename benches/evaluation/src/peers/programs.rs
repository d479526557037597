//! Finds, builds and runs the programs that comparisons need.

use crate::Context;
use crate::findings::Status;
use crate::machine::first_line;
use crate::options::target_directory;
use anyhow::{Result, ensure};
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
    build(cargo(&directory).arg("build"), &target_directory().join("peers"), binary).map(Some)
}

/// Builds this package's other binary.
pub fn build_kv(context: &Context<'_>) -> Result<PathBuf> {
    context.progress.line("building `kv-server`");
    build(cargo("evaluation").arg("build"), &target_directory(), "kv-server")
}

/// Builds the command, as `cargo install` does.
pub fn build_command(context: &Context<'_>) -> Result<PathBuf> {
    context.progress.line("building `anabranch`");
    build(cargo("evaluation").args(["build", "-p", "anabranch-cli"]), &target_directory(), "anabranch")
}

/// Cargo, in a subdirectory of `benches`.
fn cargo(directory: &str) -> Command {
    let mut command = Command::new(env!("CARGO"));
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(directory));
    command
}

fn build(cargo: &mut Command, target: &Path, binary: &str) -> Result<PathBuf> {
    let status = cargo.args(["--release", "--bin", binary, "--target-dir"]).arg(target).status()?;
    ensure!(status.success(), "`{binary}` does not build; see Cargo's output");
    Ok(target.join("release").join(binary))
}

/// The standard output of a command that must succeed.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    ensure!(
        output.status.success(),
        "{command:?} failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
