//! `anabranch deploy --target compose`: a container, an address and a volume for each process.

mod rescale;

pub(super) use rescale::rescale;

use super::bundle::{Bundle, is_private, set_addresses};
use super::{Batch, PORT, Site, shell_word, update, yaml_string};
use crate::exit::{Result, usage};
use anabranch::core::data::StableHasher;
use anabranch::core::node::NodeIndex;
use anabranch::deploy::{NodeProcess, Publish, Resources};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

/// Containers take `PER_BLOCK` of each 256 addresses, starting at `FIRST`. The lower ones are left to the engine.
const PER_BLOCK: u32 = 200;
const FIRST: u32 = 10;

const BUILD: &str = "build: {context: ., args: {BASE: \"${BASE_IMAGE:-debian:stable-slim}\"}}";

/// `docker ps` shows the consecutive ports of a container as a range, so `update.sh` also lists them one by one.
const EACH_PORT: &str = r#"
    for id in $(docker ps --quiet --filter label=com.docker.compose.project={name}); do
        ours="$ours $(docker port "$id" | sed 's/$/->/')"
    done"#;

/// Writes the files, and returns the name of the image.
pub(super) fn write(site: &Site<'_>) -> Result<String> {
    // Use IP addresses, because a container's name does not resolve while it is down.
    let (subnet, hosts) = network(site)?;
    let (mut bundle, ports) = (Bundle::for_containers(site, &hosts)?, published(site, &hosts)?);
    if !ports.is_empty() {
        let reachable = |at: &SocketAddrV4| match at.ip().is_unspecified() {
            true => format!("{}:{}", Ipv4Addr::LOCALHOST, at.port()),
            false => at.to_string(),
        };
        set_addresses(site, &mut bundle.client, ports.iter().map(reachable));
    }
    bundle.write(site)?;
    let (tag, revision) = site.put_image(&bundle)?;
    let (image, stamp) = (yaml_string(&tag), update::stamp(site));
    let mut text = site.fill(include_str!("compose.head.yaml"), &[("subnet", &subnet)]);
    let port_of = BTreeMap::from_iter(site.nodes().into_iter().zip(ports.iter().copied()));
    for (index, (process, host)) in site.processes.iter().zip(&hosts).enumerate() {
        // Parallel builds of one tag fail.
        let source = if index == 0 { BUILD } else { "pull_policy: never" };
        let mut more = limits(site.resources_of(process));
        if !ports.is_empty() {
            more += "\n    ports:";
            let port = |(nodes, port): (&Vec<NodeIndex>, u32)| {
                format!("\n      - \"{}:{port}\"", port_of[&nodes[0]])
            };
            more.extend(process.workers.iter().zip(u32::from(PORT)..).map(port));
        }
        let argument: &str = if site.has_workers() { host } else { &process.name };
        let values = [
            ("node", &*process.name),
            ("argument", argument),
            ("host", host),
            ("image", &image),
            ("source", source),
            ("more", &more),
            ("revision", &revision),
            ("stamp", &stamp),
        ];
        text += &site.fill(include_str!("compose.node.yaml"), &values);
        let certificates = bundle.certificates(site, &process.nodes()).into_iter().map(|(file, _)| file);
        for file in bundle.texts.iter().map(|(file, _)| file.to_string()).chain(certificates) {
            let directory = if file.starts_with("tls/") { "" } else { "/etc/anabranch" };
            text += &format!("      - ./{file}:{directory}/{file}:ro\n");
        }
    }
    if let Some(gateway) = &bundle.gateway {
        let ip = super::ip_of(&gateway.host).ok_or_else(|| {
            usage(format!("`{}` in `listen` of `[gateway]` does not resolve", gateway.host))
        })?;
        let (published, port) =
            (std::net::SocketAddr::new(ip, gateway.port).to_string(), gateway.port.to_string());
        let values = [
            ("image", &*image),
            ("revision", &revision),
            ("stamp", &stamp),
            ("published", &published),
            ("port", &port),
        ];
        text += &site.fill(include_str!("compose.gateway.yaml"), &values);
    }
    text += "volumes:\n";
    text.extend(site.processes.iter().map(|process| format!("  {}:\n", process.name)));
    site.put("compose.yaml", &text)?;

    let keys = bundle
        .certificates(site, &site.nodes())
        .into_iter()
        .chain(bundle.gateway.iter().flat_map(|gateway| gateway.secrets.clone()))
        .map(|(file, _)| file)
        .filter(|file| is_private(file));
    let keys = keys.collect::<Vec<_>>().join(" ");
    let tls = if bundle.tls.is_some() { r#"--volume "$PWD/tls:/tls:ro" "# } else { "" };
    let ports = Vec::from_iter(BTreeSet::from_iter(ports).iter().map(ToString::to_string)).join(" ");
    let cpus = site.processes.iter().filter_map(|process| site.resources_of(process).millicpus).max();
    let cpus = (cpus.unwrap_or(0) as f64 / 1000.0).to_string();
    let mount = |(file, _): &(&str, _)| format!(r#"--volume "$PWD/{file}:/etc/anabranch/{file}:ro""#);
    // With `workers`, each word of the script's loop has a service, followed by its nodes.
    let founders = |process: &NodeProcess| match site.founders(&process.nodes()) {
        nodes if nodes.is_empty() => None,
        nodes if site.has_workers() => Some(format!("'{} {nodes}'", process.name)),
        node => Some(node),
    };
    let (service, nodes) =
        if site.has_workers() { ("${node%% *}", "${node#* }") } else { (r#""$node""#, r#""$node""#) };
    let values = [
        ("image", &*shell_word(&tag)),
        ("keys", &keys),
        ("tls", tls),
        ("ports", &ports),
        ("cpus", &cpus),
        ("files", &Vec::from_iter(bundle.texts.iter().map(mount)).join(" ")),
        ("founders", &Vec::from_iter(site.processes.iter().filter_map(founders)).join(" ")),
        ("service", service),
        ("nodes", nodes),
        ("each_port", &site.fill(site.if_workers(EACH_PORT), &[])),
    ];
    let step = |batch: &Batch| {
        let services = site.process_names(&batch.nodes).join(" ");
        let commands =
            ["stop", "up -d --no-build"].map(|subcommand| format!("docker compose {subcommand} {services}"));
        (batch.name.clone(), commands.into())
    };
    let mut steps: Vec<_> = site.batches.iter().map(step).collect();
    let gateway = || ("the gateway".to_string(), vec!["docker compose up -d --no-build gateway".to_string()]);
    steps.extend(bundle.gateway.is_some().then(gateway));
    let places = site.fill(include_str!("compose.workers.sh.in"), &values);
    let check = site.placement_check(&places, |process| format!("{}_{process}", site.name()));
    let wait = site.if_replicas(include_str!("replicas.sh.in"), "");
    let functions = site.fill(include_str!("compose.sh.in"), &values) + &check + wait;
    update::put_script(site, &bundle, &functions, &steps)?;
    Ok(tag)
}

fn limits(Resources { millicpus, memory, .. }: Resources) -> String {
    let cpus = millicpus.map(|millicpus| format!("\n    cpus: {}", millicpus as f64 / 1000.0));
    let memory = memory.map(|bytes| format!("\n    mem_limit: {bytes}\n    memswap_limit: {bytes}"));
    cpus.into_iter().chain(memory).collect()
}

/// The address of each node on the host, if any. Workers get consecutive ports in the order of their first nodes, which
/// lets clients follow a rescale.
fn published(site: &Site<'_>, hosts: &[String]) -> Result<Vec<SocketAddrV4>> {
    let first = match site.installation.publish {
        Publish::From(first) => first,
        // `member add` passes the address in the clients' file on to the nodes.
        Publish::Default if site.deployment.roles.iter().all(|role| role.spare == 0) => {
            let block = StableHasher::of_text(1, &site.name()) % 50;
            SocketAddrV4::new(Ipv4Addr::LOCALHOST, 10_000 + block as u16 * PER_BLOCK as u16)
        }
        _ => return Ok(Vec::new()),
    };
    let mut ports = BTreeMap::new();
    let address = |worker: String| {
        let next = usize::from(first.port()) + ports.len();
        Some(SocketAddrV4::new(*first.ip(), u16::try_from(*ports.entry(worker).or_insert(next)).ok()?))
    };
    site.container_addresses(hosts).into_iter().map(address).collect::<Option<_>>().ok_or_else(|| {
        usage(format!(
            "there are fewer than {} ports from {first} on\n  help: set a lower port in `publish` under `[compose]`",
site.processes.iter().map(|process| process.workers.len()).sum::<usize>()
        ))
    })
}

/// The subnet, and the address of each process in it.
fn network(site: &Site<'_>) -> Result<(String, Vec<String>)> {
    let (first, bits) = site.installation.subnet.unwrap_or_else(|| match &site.installation.name {
        Some(name) => (Ipv4Addr::new(10, 84, StableHasher::of_text(0, name) as u8, 0), 24),
        None => (Ipv4Addr::new(10, 83, 0, 0), 16),
    });
    let offsets = Vec::from_iter(
        (0..site.processes.len() as u32).map(|index| index / PER_BLOCK * 256 + index % PER_BLOCK + FIRST),
    );
    if offsets.last().is_some_and(|last| *last >= u32::MAX >> bits) {
        return Err(usage(format!(
            "the subnet {first}/{bits} is too small for {} {}\n  \
             help: set a larger `subnet` under `[compose]` in the deployment file",
            offsets.len(),
            if site.has_workers() { "hosts" } else { "nodes" }
        )));
    }
    let hosts = offsets.iter().map(|offset| Ipv4Addr::from_bits(first.to_bits() + offset).to_string());
    Ok((format!("{first}/{bits}"), hosts.collect()))
}
