//! `anabranch deploy --target compose`: a container, an address and a volume for each node.

mod rescale;

pub(super) use rescale::rescale;

use super::bundle::{Bundle, is_private, set_addresses};
use super::{Instance, PORT, Site, shell_word, update, yaml_string};
use crate::exit::{Result, usage};
use anabranch::core::data::StableHasher;
use anabranch::core::node::NodeIndex;
use anabranch::deploy::{Publish, Resources};
use std::net::{Ipv4Addr, SocketAddrV4};

/// Nodes take `PER_BLOCK` of each 256 addresses, starting at `FIRST`. The lower ones are left to the engine.
const PER_BLOCK: u32 = 200;
const FIRST: u32 = 10;

const BUILD: &str = "build: {context: ., args: {BASE: \"${BASE_IMAGE:-debian:stable-slim}\"}}";

/// Writes the files, and returns the name of the image.
pub(super) fn write(site: &Site<'_>) -> Result<String> {
    // Use IP addresses, because a container's name does not resolve while it is down.
    let (subnet, hosts) = network(site)?;
    let (mut bundle, ports) = (Bundle::for_containers(site, &hosts)?, published(site)?);
    if !ports.is_empty() {
        let reachable = |at: &SocketAddrV4| match at.ip().is_unspecified() {
            true => format!("{}:{}", Ipv4Addr::LOCALHOST, at.port()),
            false => at.to_string(),
        };
        set_addresses(site, &mut bundle.client, ports.iter().map(reachable));
    }
    bundle.write(site)?;
    let (tag, revision) = site.put_image(&bundle)?;
    let (image, stamp, names) = (yaml_string(&tag), update::stamp(site), site.node_names(&site.nodes()));
    let mut text = site.fill(include_str!("compose.head.yaml"), &[("subnet", &subnet)]);
    for ((node, name), host) in site.nodes().into_iter().zip(&names).zip(&hosts) {
        // Parallel builds of one tag fail.
        let source = if node.0 == 0 { BUILD } else { "pull_policy: never" };
        let port = ports.get(node.0 as usize).map(|at| format!("\n    ports:\n      - \"{at}:{PORT}\""));
        let more = limits(site.resources(site.role_of(node))) + &port.unwrap_or_default();
        let values = [
            ("node", &**name),
            ("host", host),
            ("image", &image),
            ("source", source),
            ("more", &more),
            ("revision", &revision),
            ("stamp", &stamp),
        ];
        text += &site.fill(include_str!("compose.node.yaml"), &values);
        let certificates = bundle.certificates(site, &[node]).into_iter().map(|(file, _)| file);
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
    text.extend(names.iter().map(|node| format!("  {node}:\n")));
    site.put("compose.yaml", &text)?;

    let keys = bundle
        .certificates(site, &site.nodes())
        .into_iter()
        .chain(bundle.gateway.iter().flat_map(|gateway| gateway.secrets.clone()))
        .map(|(file, _)| file)
        .filter(|file| is_private(file));
    let keys = keys.collect::<Vec<_>>().join(" ");
    let tls = if bundle.tls.is_some() { r#"--volume "$PWD/tls:/tls:ro" "# } else { "" };
    let ports = Vec::from_iter(ports.iter().map(ToString::to_string)).join(" ");
    let cpus = site.nodes().into_iter().filter_map(|node| site.resources(site.role_of(node)).millicpus).max();
    let cpus = (cpus.unwrap_or(0) as f64 / 1000.0).to_string();
    let mount = |(file, _): &(&str, _)| format!(r#"--volume "$PWD/{file}:/etc/anabranch/{file}:ro""#);
    let values = [
        ("image", &*shell_word(&tag)),
        ("keys", &keys),
        ("tls", tls),
        ("ports", &ports),
        ("cpus", &cpus),
        ("files", &Vec::from_iter(bundle.texts.iter().map(mount)).join(" ")),
        ("founders", &site.founders(&site.nodes())),
    ];
    let step = |instance: &Instance| {
        let nodes = site.node_names(&instance.nodes).join(" ");
        let commands =
            ["stop", "up -d --no-build"].map(|subcommand| format!("docker compose {subcommand} {nodes}"));
        (instance.name.clone(), commands.into())
    };
    let mut steps: Vec<_> = site.instances.iter().map(step).collect();
    let gateway = || ("the gateway".to_string(), vec!["docker compose up -d --no-build gateway".to_string()]);
    steps.extend(bundle.gateway.is_some().then(gateway));
    update::put_script(site, &bundle, &site.fill(include_str!("compose.sh.in"), &values), &steps)?;
    Ok(tag)
}

fn limits(Resources { millicpus, memory, .. }: Resources) -> String {
    let cpus = millicpus.map(|millicpus| format!("\n    cpus: {}", millicpus as f64 / 1000.0));
    let memory = memory.map(|bytes| format!("\n    mem_limit: {bytes}\n    memswap_limit: {bytes}"));
    cpus.into_iter().chain(memory).collect()
}

/// The address of each node on the host, if any. The ports are consecutive, which lets clients follow a rescale.
fn published(site: &Site<'_>) -> Result<Vec<SocketAddrV4>> {
    let first = match site.installation.publish {
        Publish::From(first) => first,
        // `member add` passes the address in the clients' file on to the nodes.
        Publish::Default if site.deployment.roles.iter().all(|role| role.spare == 0) => {
            let block = StableHasher::of_text(1, &site.name()) % 50;
            SocketAddrV4::new(Ipv4Addr::LOCALHOST, 10_000 + block as u16 * PER_BLOCK as u16)
        }
        _ => return Ok(Vec::new()),
    };
    let address = |node: NodeIndex| {
        Some(SocketAddrV4::new(*first.ip(), u16::try_from(u32::from(first.port()) + node.0).ok()?))
    };
    site.nodes().into_iter().map(address).collect::<Option<_>>().ok_or_else(|| {
        usage(format!(
            "there are fewer than {} ports from {first} on\n  help: set a lower port in `publish` under `[compose]`",
            site.nodes().len()
        ))
    })
}

/// The subnet, and the address of each node in it.
fn network(site: &Site<'_>) -> Result<(String, Vec<String>)> {
    let (first, bits) = site.installation.subnet.unwrap_or_else(|| match &site.installation.name {
        Some(name) => (Ipv4Addr::new(10, 84, StableHasher::of_text(0, name) as u8, 0), 24),
        None => (Ipv4Addr::new(10, 83, 0, 0), 16),
    });
    let offsets =
        Vec::from_iter(site.nodes().iter().map(|node| node.0 / PER_BLOCK * 256 + node.0 % PER_BLOCK + FIRST));
    if offsets.last().is_some_and(|last| *last >= u32::MAX >> bits) {
        return Err(usage(format!(
            "the subnet {first}/{bits} is too small for {} nodes\n  \
             help: set a larger `subnet` under `[compose]` in the deployment file",
            offsets.len()
        )));
    }
    let hosts = offsets.iter().map(|offset| Ipv4Addr::from_bits(first.to_bits() + offset).to_string());
    Ok((format!("{first}/{bits}"), hosts.collect()))
}
