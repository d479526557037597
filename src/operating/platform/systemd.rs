//! `anabranch deploy --target systemd`: a template unit, and a script that installs it on the hosts over SSH.

use super::bundle::{Bundle, hosts_of};
use super::gateway::Gateway;
use super::{Batch, Host, Site, shell_word, update};
use crate::exit::Result;
use anabranch::core::node::NodeIndex;
use anabranch::deploy::{NodeProcess, Resources};
use std::collections::BTreeSet;

const GATEWAY: &str = "{path} gateway /etc/anabranch/{name}/gateway/deployment.toml";

/// The lines of a unit that apply limits.
fn limits(Resources { millicpus, memory, .. }: Resources) -> String {
    let cpus = millicpus.map(|millicpus| format!("CPUQuota={}%\n", millicpus as f64 / 10.0));
    let memory = memory.map(|bytes| format!("MemoryMax={bytes}\nMemorySwapMax=0\n"));
    cpus.into_iter().chain(memory).collect()
}

/// Writes the files, and returns the shell functions of `update.sh`.
pub(super) fn write(site: &Site<'_>) -> Result<String> {
    let (hosts, name, program) = (site.hosts()?, site.name(), site.program_name());
    let bundle = Bundle::for_hosts(site, &format!("/var/lib/anabranch/{name}"))?;
    bundle.write(site)?;
    site.put_program()?;
    // Two installations may run different versions of one program.
    let path = match site.installation.name {
        Some(_) => format!("/usr/local/lib/anabranch/{name}/{program}"),
        None => format!("/usr/local/bin/{program}"),
    };
    let (path, program, unit) = (shell_word(&path), shell_word(&program), format!("{name}@.service"));
    let process = if site.has_workers() { "host" } else { "node" };
    let common = limits(site.installation.resources);
    let values =
        [("process", process), ("node", &*site.processes[0].name), ("path", &path), ("limits", &common)];
    site.put(&unit, &site.fill(include_str!("systemd.service"), &values))?;
    if bundle.gateway.is_some() {
        // A unit file with an instance in its name replaces the template for that instance.
        let template = include_str!("systemd.service")
            .replace("{path} node /etc/anabranch/{name}/deployment.toml %i", GATEWAY);
        let text = site.fill(
            &template.replace("A {process} of", "The gateway of"),
            &[("node", "gateway"), ("path", &path), ("limits", "AmbientCapabilities=CAP_NET_BIND_SERVICE\n")],
        );
        site.put(&format!("{name}@gateway.service"), &text)?;
    }
    site.put("stamp", &update::stamp(site))?;

    let units = |nodes: &[NodeIndex]| {
        Vec::from_iter(site.process_names(nodes).iter().map(|process| format!("{name}@{process}"))).join(" ")
    };
    let files = |host: &Host| {
        let certificates = bundle.certificates(site, &host.nodes).into_iter().map(|(name, _)| name);
        let gateway = bundle.gateway.iter().filter(|_| host.has_gateway).flat_map(Gateway::files);
        let texts = bundle.texts.iter().map(|(name, _)| *name).chain(gateway);
        Vec::from_iter(texts.map(String::from).chain(certificates)).join(" ")
    };
    let all_units = |host: &Host| {
        let gateway = if host.has_gateway { format!(" {name}@gateway") } else { String::new() };
        format!("{}{gateway}", units(&host.nodes)).trim_start().to_string()
    };
    let drop_in = |process: &NodeProcess| {
        let own = Some(limits(site.resources_of(process))).filter(|own| *own != common)?;
        Some(format!("limit {} {}\n", process.name, own.trim_end().replace('\n', " ")))
    };
    let drop_ins = String::from_iter(site.processes.iter().filter_map(drop_in));
    let values = [("program", &*program), ("path", &path), ("limits", &drop_ins)];
    let install = site.fill(include_str!("systemd.install.sh.in"), &values);
    site.put("install.sh", &install)?;
    let by_hand = hosts.iter().filter(|_| !site.is_rescale);
    site.print_instructions(&format!("by hand: as root, from a copy of {},", site.out().display()));
    let when =
        site.if_replicas("only at the first installation, never on an added host", "only the first time");
    for host in by_hand {
        let init = Some(site.founders(&host.nodes)).filter(|nodes| !nodes.is_empty());
        let init = init.map(|nodes| {
            format!("\n  {path} init /etc/anabranch/{name}/deployment.toml {nodes}    # {when}")
        });
        println!(
            "on {}:\n  sh install.sh {}{}\n  systemctl enable --now {}",
            host.name,
            files(host),
            init.unwrap_or_default(),
            all_units(host)
        );
    }
    site.print_instructions("or from here, over SSH as root (for a login with sudo, set SSH='ssh -l USER'):");

    let each = |line: &dyn Fn(&Host, String) -> String, between: &str| {
        Vec::from_iter(hosts.iter().map(|host| line(host, shell_word(&host.name)))).join(between)
    };
    let init = |host: &Host, name: String| match site.founders(&host.nodes) {
        nodes if nodes.is_empty() => nodes,
        nodes => format!("run_on {name} init deployment.toml {nodes}\n    "),
    };
    let init = each(&init, "");
    let gateways = hosts.iter().filter(|host| host.has_gateway).map(|host| shell_word(&host.name));
    let values = [
        ("program", &*program),
        ("gateways", &Vec::from_iter(gateways).join(" ")),
        ("hosts", &shell_word(&each(&|host, _| host.name.clone(), " "))),
        ("texts", &Vec::from_iter(bundle.texts.iter().map(|(name, _)| *name)).join(" ")),
        ("init", init.trim_end()),
        ("install", &each(&|host, name| format!("install_on {name} {}", files(host)), "\n    ")),
        (
            "enable",
            &each(&|host, name| format!("on {name} systemctl enable --now {}", all_units(host)), "\n    "),
        ),
    ];
    let step = |batch: &Batch| {
        let mut commands = Vec::new();
        for subcommand in ["stop", "enable --now"] {
            for host in hosts.iter().filter(|host| !host.nodes_of(batch).is_empty()) {
                commands.push(format!(
                    "on {} systemctl {subcommand} {}",
                    shell_word(&host.name),
                    units(&host.nodes_of(batch))
                ));
            }
        }
        (batch.name.clone(), commands)
    };
    let mut steps: Vec<_> = site.batches.iter().map(step).collect();
    for host in hosts.iter().filter(|host| host.has_gateway) {
        let command =
            |subcommand| format!("on {} systemctl {subcommand} {name}@gateway", shell_word(&host.name));
        steps.push(("the gateway".into(), ["enable", "restart"].map(command).into()));
    }
    let written = site.deployment.roles.iter().flat_map(|role| hosts_of(&site.source, &role.name));
    // The script would take an empty member slot for a host.
    let written = Vec::from_iter(BTreeSet::from_iter(written)).join(" ") + site.if_replicas(" -", "");
    let places = site.fill(include_str!("systemd.workers.sh.in"), &[("written", &written)]);
    let functions = site.fill(include_str!("systemd.sh.in"), &values)
        + &site.placement_check(&places, str::to_string)
        + site.if_replicas(include_str!("replicas.sh.in"), "");
    update::put_script(site, &bundle, &functions, &steps).map(|()| functions)
}
