//! Whether running nodes can be updated one instance at a time, and the script that does it.
//!
//! Every installed node carries a *stamp*: a hash of all settings that nodes must agree on, its version, and the
//! versions that its deployment file declares compatible. With `added`, the hash that those versions have follows.
//! Comparing stamps needs no connection to the nodes.

use super::bundle::Bundle;
use super::{Site, shell_word, workers};
use crate::exit::Result;
use anabranch::core::data::StableHasher;
use anabranch::core::link::hello::{Dialler, layout_hash};
use anabranch::core::link::version::Version;
use anabranch::deploy::Durability;

/// The stamp of the nodes that are being installed, as hexadecimal words.
pub(super) fn stamp(site: &Site<'_>) -> String {
    let Site { protocol, deployment, .. } = *site;
    let own = Version::new(protocol, Dialler::Node(0));
    let old =
        deployment.additions(protocol).map(|added| agreed(site, &added.announced(&own, Dialler::Node(0))));
    let words =
        [agreed(site, &own), protocol.fingerprint].into_iter().chain(deployment.compatible.iter().copied());
    words.chain(old).map(|word| format!("{word:016x}")).collect::<Vec<_>>().join(" ")
}

/// The hash of all that nodes must agree on.
fn agreed(site: &Site<'_>, version: &Version) -> u64 {
    let Site { protocol, deployment, .. } = *site;
    let mut agreed = StableHasher::new(StableHasher::of_text(0, &deployment.name));
    agreed.word(layout_hash(&deployment.layout()));
    version.messages.iter().for_each(|message| agreed.word(message.hash));
    let settings = [
        deployment.tls.is_some(),
        deployment.durability == Durability::Off,
        deployment.syncs.cut_off.is_some(),
    ];
    settings.into_iter().chain(deployment.speculates(protocol)).for_each(|set| agreed.word(set.into()));
    let secret = deployment.secret_file().and_then(|file| std::fs::read_to_string(file).ok());
    secret.iter().for_each(|secret| agreed.word(StableHasher::of_text(0, secret) >> 32));
    site.installation
        .subnet
        .iter()
        .for_each(|(first, bits)| agreed.word(u64::from(first.to_bits()) << 8 | u64::from(*bits)));
    if deployment.has_replicas() {
        deployment.roles.iter().for_each(|role| agreed.word((role.replicas > 1).into()));
        // The containers and their addresses follow from the member slots.
        if workers::has_containers(site.args.target) {
            deployment.groups().iter().for_each(|slots| agreed.word(slots.0.into()));
        }
    }
    if site.has_workers() {
        agreed.word(StableHasher::of_text(0, "workers"));
        // The addresses of containers follow from the placement.
        if workers::has_containers(site.args.target) {
            let names = Vec::from_iter(site.processes.iter().map(|process| process.name.clone()));
            agreed.word(StableHasher::of_text(0, &site.container_addresses(&names).join(" ")));
        }
    }
    agreed.finish()
}

/// Whether nodes with these stamps can communicate. `update.sh` has the same function.
pub(super) fn are_compatible(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|stamp| stamp.split(' ').collect::<Vec<_>>());
    let names = |one: &[&str], other: &[&str]| {
        one.contains(&other[0]) && other.get(1).is_some_and(|version| one[1..].contains(version))
    };
    names(&one, &other) || names(&other, &one)
}

/// Writes `update.sh`, and prints how to run it. `functions` are the target's shell functions. Each of `steps` names
/// what is updated, and has the commands for that.
pub(super) fn put_script(
    site: &Site<'_>,
    bundle: &Bundle,
    functions: &str,
    steps: &[(String, Vec<String>)],
) -> Result<()> {
    let step = |(what, commands): &(String, Vec<String>)| {
        format!("\necho {}\n{}\nwait_ready\n", shell_word(&format!("updating {what}")), commands.join("\n"))
    };
    let commands: String = steps.iter().map(step).collect();
    let certificates =
        Vec::from_iter(bundle.certificates(site, &site.nodes()).into_iter().map(|(file, _)| file)).join(" ");
    let single = site.if_replicas("replica or instance", "instance");
    let (batch, parts) = if site.has_workers() { ("host", "nodes") } else { (single, "parts") };
    let values = [
        ("batch", batch),
        ("parts", parts),
        ("certificates", &*certificates),
        ("stamp", &*stamp(site)),
        ("functions", functions),
        ("has_gateway", &bundle.gateway.is_some().to_string()),
        ("steps", commands.trim_end()),
    ];
    site.put("update.sh", &site.fill(include_str!("update.sh.in"), &values))?;
    if site.is_rescale {
        return Ok(());
    }
    println!("sh {}", shell_word(&site.out().join("update.sh").to_string_lossy()));
    println!(
        "# That installs the nodes. If nodes of an incompatible version run, it stops all of them first."
    );
    println!(
        "# If compatible ones run, it updates one {batch} at a time, and waits until all nodes are ready:"
    );
    for (what, commands) in steps {
        println!("#   {what}: {}", commands.join("; "));
    }
    println!("# Clients, `status` and `bench --running` use {}.", site.out().join("client.toml").display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::are_compatible;

    #[test]
    fn versions_are_compatible_if_they_agree_and_either_names_the_other() {
        for other in ["a 1", "a 2", "a 3 1", "b 3 1 a"] {
            assert!(are_compatible("a 1 2", other), "{other}");
        }
        for other in ["b 1", "b 3 a", "a 3", "a 3 2", "a", ""] {
            assert!(!are_compatible("a 1 2", other), "{other}");
        }
    }
}
