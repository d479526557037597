//! `anabranch rescale --target compose`: stops and replaces the containers, and runs the agents in one container that
//! mounts all volumes.
//!
//! The old containers remain until the new ones start, for an undo. Their label has another stamp.

use crate::exit::{Result, usage};
use crate::operating::conversion::Task;
use crate::operating::platform::bundle::{STORAGE, STORAGE_TLS};
use crate::operating::platform::{Site, update};
use anabranch::rescale::{Host, Link, Service, SupervisorError};
use anyhow::anyhow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::absolute;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

pub(in crate::operating::platform) fn rescale(site: &Site<'_>, task: &Task<'_>) -> Result {
    let (project, compose) = (site.name(), site.out().join("compose.yaml"));
    if std::fs::read_to_string(&compose).is_ok_and(|text| !text.contains(&update::stamp(site))) {
        return Err(usage(format!(
            "{} is of another version, whose containers need their files until the rescale is done\n  \
             help: choose a new directory with `--out`",
            compose.display()
        )));
    }
    let image = super::write(site)?;
    let containers = Containers { site };
    containers.script("prepare")?;
    let hosts = agents(site, task, &project, &image)?;
    task.perform(hosts, &containers)
}

/// One agent for each volume of the project. Creates those of the new processes.
fn agents<'a>(site: &Site<'_>, task: &Task<'_>, project: &str, image: &str) -> Result<Vec<Host<'a>>> {
    let (label, prefix) = (format!("com.docker.compose.project={project}"), format!("{project}_"));
    let listed = docker(&["volume", "ls", "--quiet", "--filter", &format!("label={label}")])?;
    let mut volumes =
        BTreeSet::from_iter(listed.lines().filter_map(|name| name.strip_prefix(&prefix)).map(String::from));
    let new = site.processes.iter().filter(|_| !task.args.check);
    let new =
        BTreeMap::from_iter(new.map(|process| (process.name.clone(), site.node_names(&process.nodes()))));
    for volume in new.keys().filter(|volume| volumes.insert(volume.to_string())) {
        let own = format!("com.docker.compose.volume={volume}");
        docker(&["volume", "create", "--label", &label, "--label", &own, &format!("{prefix}{volume}")])?;
    }
    let mounts =
        Vec::from_iter(volumes.iter().map(|volume| format!("--volume={prefix}{volume}:/volumes/{volume}")));
    let (mounts, paths) = (
        Vec::from_iter(mounts.iter().map(String::as_str)),
        volumes.iter().map(|volume| format!("/volumes/{volume}")),
    );
    let paths = Vec::from_iter(paths);
    if !paths.is_empty() {
        // A new volume belongs to root.
        let owned =
            Vec::from_iter([image, "10001:10001"].into_iter().chain(paths.iter().map(String::as_str)));
        docker(
            &[&["run", "--rm", "--network=none", "--user=0", "--entrypoint=chown"][..], &mounts, &owned]
                .concat(),
        )?;
    }
    let out = absolute(site.out())?;
    let mut command = Command::new("docker");
    command.args(["run", "--rm", "--interactive", "--log-driver=none"]).args(mounts);
    for file in ["deployment.toml", STORAGE, STORAGE_TLS].into_iter().filter(|file| out.join(file).exists()) {
        command.arg(format!("--volume={}:/etc/anabranch/{file}:ro", out.join(file).display()));
    }
    command.args([image, "rescale", "/etc/anabranch/deployment.toml", "--agent"]);
    let link = Arc::new(Mutex::new(Link::spawn("docker", command)?));
    let host = |(volume, path): (String, String)| {
        Host::remote(link.clone(), Some(path.into()), new.get(&volume).cloned().unwrap_or_default())
    };
    Ok(volumes.into_iter().zip(paths).map(host).collect())
}

/// Runs a Docker command, and returns its output.
fn docker(args: &[&str]) -> Result<String> {
    let output = Command::new("docker").args(args).stderr(Stdio::inherit()).output();
    match output.map_err(|error| anyhow!("`docker` cannot be started: {error}"))? {
        output if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        output => Err(anyhow!("`docker {}` failed with {}; see above", args[0], output.status)),
    }
}

struct Containers<'a> {
    site: &'a Site<'a>,
}

impl Containers<'_> {
    /// Runs `update.sh` in one of its modes.
    fn script(&self, mode: &str) -> Result<()> {
        let script = self.site.out().join("update.sh");
        match Command::new("sh").arg(&script).arg(mode).stdout(std::io::stderr()).status() {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(anyhow!("`sh {} {mode}` failed with {status}; see above", script.display())),
            Err(error) => Err(anyhow!("`sh` cannot be started: {error}")),
        }
    }

    /// The project's containers of nodes, each with whether it is of the new version.
    fn list(&self) -> Result<Vec<(String, bool)>> {
        let filter = format!("label=com.docker.compose.project={}", self.site.name());
        let format = r#"{{.ID}} {{.Label "com.docker.compose.service"}} {{.Label "anabranch.stamp"}}"#;
        let (listed, stamp) =
            (docker(&["ps", "--all", "--filter", &filter, "--format", format])?, update::stamp(self.site));
        let container = |line: &str| match Vec::from_iter(line.splitn(3, ' '))[..] {
            [id, service, own] if service != "gateway" => Some((id.to_string(), own == stamp)),
            _ => None,
        };
        Ok(listed.lines().filter_map(container).collect())
    }

    fn for_all(&self, subcommand: &str) -> Result<()> {
        let all = self.list()?;
        let words = Vec::from_iter([subcommand].into_iter().chain(all.iter().map(|(id, _)| &**id)));
        if all.is_empty() { Ok(()) } else { docker(&words).map(drop) }
    }
}

impl Service for Containers<'_> {
    fn announce(&self, step: &str) {
        eprintln!("{step}");
    }

    fn is_running(&self) -> bool {
        true
    }

    fn stop_old(&self) -> std::result::Result<(), SupervisorError> {
        Ok(self.for_all("stop")?)
    }

    fn start_old(&self) -> std::result::Result<(), SupervisorError> {
        if self.list()?.is_empty() {
            eprintln!(
                "note: the old containers are gone; start them with the `update.sh` of the old version"
            );
        }
        Ok(self.for_all("start")?)
    }

    fn stop_new(&self) -> std::result::Result<(), SupervisorError> {
        if self.list()?.iter().any(|(_, is_new)| *is_new) {
            self.script("stop")?;
        }
        Ok(())
    }

    fn start_new(&self) -> std::result::Result<(), SupervisorError> {
        // The old containers hold addresses that other nodes get now.
        if !self.list()?.iter().all(|(_, is_new)| *is_new) {
            self.script("stop")?;
        }
        Ok(self.script("start")?)
    }
}
