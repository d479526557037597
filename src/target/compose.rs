//! `anabranch deploy --target compose`: a container, an address and a volume for each node.

mod rescale;

pub(super) use rescale::rescale;

use super::bundle::{Bundle, is_private};
use super::{Instance, Site, shell_word, update, yaml_string};
use crate::exit::{CommandError, Result};
use anabranch::core::data::StableHasher;
use std::net::Ipv4Addr;

/// Nodes take `PER_BLOCK` of each 256 addresses, starting at `FIRST`. The lower ones are left to the engine.
const PER_BLOCK: u32 = 200;
const FIRST: u32 = 10;

/// Writes the files, and returns the name of the image.
pub(super) fn write(site: &Site<'_>) -> Result<String> {
    // Use IP addresses, because a container's name does not resolve while it is down.
    let (subnet, hosts) = network(site)?;
    let bundle = Bundle::for_containers(site, &hosts)?;
    bundle.write(site)?;
    let (tag, revision) = site.put_image(&bundle)?;
    let (image, stamp, names) = (yaml_string(&tag), update::stamp(site), site.node_names(&site.nodes()));
    let mut text = site.fill(include_str!("compose.head.yaml"), &[("subnet", &subnet)]);
    for ((node, name), host) in site.nodes().into_iter().zip(&names).zip(&hosts) {
        // Parallel builds of one tag fail.
        let source = if node.0 == 0 { "build: ." } else { "pull_policy: never" };
        let values = [
            ("node", &**name),
            ("host", host),
            ("image", &image),
            ("source", source),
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
            CommandError::usage(format!("`{}` in `listen` of `[gateway]` does not resolve", gateway.host))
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
    let values = [("program", &*shell_word(&site.program_name())), ("keys", &keys)];
    let step = |instance: &Instance| {
        let nodes = site.node_names(&instance.nodes).join(" ");
        let commands = ["stop", "up -d --no-build"].map(|verb| format!("docker compose {verb} {nodes}"));
        (instance.name.clone(), commands.into())
    };
    let mut steps: Vec<_> = site.instances.iter().map(step).collect();
    let gateway = || ("the gateway".to_string(), vec!["docker compose up -d --no-build gateway".to_string()]);
    steps.extend(bundle.gateway.is_some().then(gateway));
    update::put_script(site, &bundle, &site.fill(include_str!("compose.sh.in"), &values), &steps)?;
    Ok(tag)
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
        return Err(CommandError::usage(format!(
            "the subnet {first}/{bits} is too small for {} nodes\n  \
             help: set a larger `subnet` under `[compose]` in the deployment file",
            offsets.len()
        )));
    }
    let hosts = offsets.iter().map(|offset| Ipv4Addr::from_bits(first.to_bits() + offset).to_string());
    Ok((format!("{first}/{bits}"), hosts.collect()))
}
