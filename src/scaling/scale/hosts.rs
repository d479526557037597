//! What `scale --hosts` adds: the machines to plan for, and the settings with which nodes share them.

use crate::args::Scale;
use crate::exit::{Result, usage};
use anabranch::core::count;
use anabranch::deploy::DeploymentFile;
use anabranch_rewriter::plan::search::{Hosts, Prediction, Sizes};

/// The most workers and nodes of all hosts together, because `scale` runs them on one machine.
const MAX_WORKERS: u32 = 512;
pub const MAX_NODES: u32 = 1000;
/// The weight of the most expensive role.
const HEAVIEST: f64 = 100.0;

/// The hosts of `--hosts` and `--cores`.
pub fn of(args: &Scale) -> Result<Option<Hosts>> {
    let Some(count) = args.hosts else { return Ok(None) };
    let own = || std::thread::available_parallelism().map_or(1, usize::from).min(MAX_WORKERS as usize) as u32;
    let cores = args.cores.or_else(|| (count == 1).then(own)).ok_or_else(|| {
        usage(format!(
            "`--hosts {count}` needs the cores of each host\n  help: add `--cores`, as in `--cores 16`"
        ))
    })?;
    let hosts = Hosts { count, cores };
    if hosts.workers() > MAX_WORKERS {
        return Err(usage(format!(
            "{} are too many to measure on one machine: the limit is {MAX_WORKERS} cores in all\n  \
             help: plan for fewer, and raise `workers` and `partitions` in the result",
            text(hosts)
        )));
    }
    Ok(Some(hosts))
}

/// As in: 3 hosts with 16 cores.
pub fn text(hosts: Hosts) -> String {
    format!("{} with {}", count(hosts.count as usize, "host"), count(hosts.cores as usize, "core"))
}

/// A warning, if replicas of a node, or instances of a role, must share a host.
pub fn too_few(sizes: &Sizes) -> Option<String> {
    let hosts = sizes.hosts?.count;
    if let Some((role, n)) = sizes.replicas.iter().max_by_key(|(_, n)| **n).filter(|(_, n)| **n > hosts) {
        return Some(format!(
            "replicas of `{role}` share a host, and fail together. `--hosts {n}` keeps them apart."
        ));
    }
    let (role, instances) = sizes.instances.iter().max_by_key(|(_, n)| **n).filter(|(_, n)| **n > hosts)?;
    Some(format!(
        "`{role}` has {instances} instances on {}, so several of them fail together. Even if the protocol survives the \
         loss of one instance, this deployment may not survive the loss of one host. `--hosts {instances}` keeps them apart.",
        count(hosts as usize, "host")
    ))
}

/// Gives a deployment a worker for each core and the predicted weights. It loses its addresses, which `place` writes.
pub fn share(file: &mut DeploymentFile, hosts: Hosts, prediction: &Prediction) {
    file.set(&["workers"], i64::from(hosts.cores));
    for role in file.keys(&["roles"]) {
        file.retain(&["roles", &role], |key| key != "addresses" && key != "weight");
    }
    let highest = prediction.roles.iter().map(|role| role.ns).fold(f64::MIN_POSITIVE, f64::max);
    for role in &prediction.roles {
        let weight = (HEAVIEST * role.ns / highest).round().max(1.0) as i64;
        file.set(&["roles", &role.role, "weight"], weight);
    }
}

/// The command that writes the addresses of the deployment `name`.
pub fn place_command(name: &str, hosts: Hosts) -> String {
    let names = String::from_iter((1..=hosts.count).map(|host| format!(" HOST{host}")));
    format!("cargo run --release -- place {name}.toml{names}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_rewriter::plan::search::RoleCost;

    #[test]
    fn the_written_file_has_workers_and_weights_but_no_addresses() {
        let text = "protocol = 'p'\nworkers = 2\n[roles.a]\ninstances = 1\naddresses = ['127.0.0.1:7000']\nweight = 7\n";
        let mut file = DeploymentFile::parse("p.toml".as_ref(), text).unwrap();
        let role =
            |(role, ns): (&str, f64)| RoleCost { role: role.into(), partitions: None, ns, costliest: None };
        let roles = [("a", 800.0), ("b", 2000.0), ("idle", 0.0)].map(role).into();
        share(
            &mut file,
            Hosts { count: 3, cores: 16 },
            &Prediction { gain: 1.0, nodes: 3, roles, bottleneck: 1 },
        );
        let weights = ["a", "b", "idle"].map(|role| file.number(&["roles", role, "weight"]));
        assert_eq!((file.number(&["workers"]), weights), (Some(16), [40, 100, 1].map(Some)));
        assert!(file.addresses("a").is_empty());
    }
}
