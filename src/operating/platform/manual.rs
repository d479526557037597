//! Rescaling for systemd and Kubernetes: a script stops the nodes and copies their data, and `--volumes` converts it.

use super::{Site, kubernetes, shell_word, systemd, update};
use crate::args::Target;
use crate::exit::{Exit, OrUsage, Result, usage};
use crate::operating::conversion::Task;
use anabranch::core::data::StableHasher;
use anabranch::deploy::NodeProcess;
use anabranch::rescale::{Host, Stopped};
use anyhow::Context;
use std::collections::BTreeMap;
use std::path::Path;

pub(super) fn rescale(site: &Site<'_>, target: Target, task: &Task<'_>) -> Result {
    if let Some(volumes) = &task.args.volumes {
        return convert(site, target, task, volumes);
    }
    if task.args.check || task.args.undo {
        return Err(usage(
            "this target needs `--volumes`\n  help: run the command alone; it writes a script that checks first, and undoes a failed conversion",
        ));
    }
    let (name, functions, steps) = match target {
        Target::Systemd => {
            let hosts =
                Vec::from_iter(site.hosts_with_old(&task.change.old)?.into_iter().map(|host| host.name));
            let steps =
                site.fill(include_str!("systemd.rescale.sh.in"), &[("hosts", &shell_word(&hosts.join(" ")))]);
            ("systemd", systemd::write(site)?, steps)
        }
        _ => ("kubernetes", kubernetes::write(site)?, kubernetes_steps(site)),
    };
    let word = |path: &Path| shell_word(&std::path::absolute(path).unwrap_or(path.into()).to_string_lossy());
    let id = format!("{:016x}", StableHasher::of_text(0, &update::stamp(site)));
    let misplaced = task.args.misplaced_rows.iter().map(|action| format!("--misplaced-rows {action} "));
    let flags = String::from_iter(
        misplaced.chain(task.args.keep_foreign_rows.then(|| "--keep-foreign-rows ".into())),
    );
    let values = [
        ("functions", &*functions),
        ("steps", &steps),
        ("program", &shell_word(&site.program_name())),
        ("old", &word(task.change.old.path())),
        ("new", &word(task.change.new.path())),
        ("target", name),
        ("flags", &flags),
        ("id", &id),
    ];
    site.put("rescale.sh", &site.fill(include_str!("rescale.sh.in"), &values))?;
    println!("sh {}", shell_word(&site.out().join("rescale.sh").to_string_lossy()));
    println!(
        "# That checks the data, stops all nodes, converts a copy of their data here, and starts the new nodes."
    );
    Ok(Exit::Ok)
}

fn kubernetes_steps(site: &Site<'_>) -> String {
    let pair =
        |process: &NodeProcess| format!("data-{}={}", kubernetes::pod(site, &process.name), process.name);
    let new = Vec::from_iter(site.processes.iter().map(pair)).join(" ");
    site.fill(include_str!("kubernetes.rescale.sh.in"), &[("claims", &new)])
}

/// Converts the directories in `volumes`: one for each host under systemd, or one for each pod.
fn convert(site: &Site<'_>, target: Target, task: &Task<'_>, volumes: &Path) -> Result {
    let unreadable = || format!("{} cannot be read", volumes.display());
    let mut nodes: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for entry in std::fs::read_dir(volumes).with_context(unreadable).or_usage()? {
        let entry = entry.with_context(unreadable).or_usage()?;
        nodes.extend(
            entry.path().is_dir().then(|| (entry.file_name().to_string_lossy().into_owned(), Vec::new())),
        );
    }
    match target {
        _ if task.args.check => {}
        Target::Systemd => {
            nodes.extend(site.hosts()?.into_iter().map(|host| (host.name, site.node_names(&host.nodes))))
        }
        _ => nodes.extend(site.processes.iter().map(|one| (one.name.clone(), site.node_names(&one.nodes())))),
    }
    let change = task.change;
    let host = |(name, new): (String, _)| {
        Host::local(change.protocol, &change.deployment, &volumes.join(name), Some(new))
    };
    task.perform(nodes.into_iter().map(host).collect(), &Stopped)
}
