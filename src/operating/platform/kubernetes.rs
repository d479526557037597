//! `anabranch deploy --target kubernetes`: StatefulSets, with a Service for each node and a disruption budget for each role.

use super::bundle::{Bundle, STORAGE_TLS};
use super::{Instance, Site, shell_word, update, yaml_string};
use crate::exit::{Result, usage};
use anabranch::core::node::NodeIndex;
use anabranch::deploy::Resources;

/// A StatefulSet with a longer name gets no pods: the name of its revision would not fit a label.
const MAX_SET_NAME: usize = 52;

/// A StatefulSet: nodes whose names differ only in the final number. These are the nodes of a role, or of one instance
/// if the role is partitioned.
struct Set {
    /// The role, or the original role if this is a part.
    whole: u16,
    resources: Resources,
    prefix: String,
    name: String,
    size: u32,
    /// Whether Kubernetes may update the pods one by one. It cannot keep the parts of an instance together, and it
    /// would wait forever for a spare node of an earlier release to become ready.
    rolls: bool,
}

/// Writes the files, and returns the shell functions of `update.sh`.
pub(super) fn write(site: &Site<'_>) -> Result<String> {
    let sets = sets(site)?;
    let pods: Vec<String> =
        sets.iter().flat_map(|set| (0..set.size).map(|i| format!("{}-{i}", set.name))).collect();
    let bundle = Bundle::for_containers(site, &pods)?;
    bundle.write(site)?;
    let (image, revision) = site.put_image(&bundle)?;

    let mut text = site.fill(include_str!("kubernetes.config.yaml"), &[]);
    for (file, content) in &bundle.texts {
        text += &format!("  {file}: |\n");
        text.extend(
            content.lines().map(|line| if line.is_empty() { "\n".into() } else { format!("    {line}\n") }),
        );
    }
    text.extend(pods.iter().map(|pod| site.fill(include_str!("kubernetes.node.yaml"), &[("host", pod)])));
    for role in roles(site) {
        let family: Vec<&Set> = sets.iter().filter(|set| set.whole == role[0].role).collect();
        let names = Vec::from_iter(family.iter().map(|set| &*set.name)).join(", ");
        let budget = role_object(site, role[0].role);
        text +=
            &site.fill(include_str!("kubernetes.budget.yaml"), &[("budget", &budget), ("family", &names)]);
        let common = [
            ("family", &*names),
            ("image", &yaml_string(&image)),
            ("revision", &revision),
            ("stamp", &update::stamp(site)),
        ];
        text.extend(family.iter().map(|set| stateful_set(site, &bundle, set, &common)));
    }
    let (quoted, least) = (yaml_string(&image), |indent| resources(Resources::default(), indent));
    if let Some(gateway) = &bundle.gateway {
        let port = gateway.port.to_string();
        let values =
            [("image", &*quoted), ("revision", &revision), ("port", &port), ("resources", &least(12))];
        text += &site.fill(include_str!("kubernetes.gateway.yaml"), &values);
    }
    site.put("kubernetes.yaml", &text)?;
    let values = [("image", &*quoted), ("resources", &least(8))];
    site.put("check.yaml", &site.fill(include_str!("kubernetes.check.yaml"), &values))?;
    site.put("claim.yaml", &site.fill(include_str!("kubernetes.claim.yaml"), &values))?;
    let out = shell_word(&site.out().to_string_lossy());
    println!("docker build -t {} {out}    # then push it to the cluster's registry", shell_word(&image));
    put_script(site, &bundle, &sets, &pods)
}

/// A container's requests and limits, as lines of YAML at `indent`. Without requests, its pod would be evicted first.
fn resources(Resources { millicpus, memory, .. }: Resources, indent: usize) -> String {
    let (cpu, memory) =
        (millicpus.map(|cpu| format!("  cpu: {cpu}m")), memory.map(|bytes| format!("  memory: {bytes}")));
    let (cpu, memory) = (cpu.as_deref(), memory.as_deref());
    let requests = ["requests:", cpu.unwrap_or("  cpu: 50m"), memory.unwrap_or("  memory: 128Mi")];
    let limits = [cpu.or(memory).map(|_| "limits:"), cpu, memory].into_iter().flatten();
    requests.into_iter().chain(limits).map(|line| format!("\n{:indent$}{line}", "")).collect()
}

/// The instances of each original role.
fn roles<'s>(site: &'s Site<'_>) -> impl Iterator<Item = &'s [Instance]> {
    site.instances.chunk_by(|one, other| one.role == other.role)
}

pub(super) fn object(site: &Site<'_>, words: &str) -> String {
    format!("{}-{}", site.name(), words.replace(['_', '.'], "-").to_lowercase())
}

fn role_object(site: &Site<'_>, role: u16) -> String {
    object(site, site.protocol.roles[usize::from(role)])
}

/// All sets, in the order of their nodes.
fn sets(site: &Site<'_>) -> Result<Vec<Set>> {
    let mut sets = Vec::new();
    for ((number, role), info) in (0..).zip(&site.deployment.roles).zip(site.protocol.role_infos) {
        let whole = info.whole.unwrap_or(number);
        let rolls =
            role.spare == 0 && site.instances.iter().any(|one| one.role == whole && one.nodes.len() == 1);
        let resources = site.resources(number);
        let set =
            |prefix: String, size| Set { whole, resources, name: object(site, &prefix), prefix, size, rolls };
        match role.partitions {
            1 => sets.push(set(role.name.clone(), role.instances)),
            n => sets.extend((0..role.instances).map(|instance| set(format!("{}.{instance}", role.name), n))),
        }
    }
    match sets.iter().find(|set| set.name.len() > MAX_SET_NAME) {
        Some(set) => Err(usage(format!(
            "Kubernetes creates no pods for `{}`, whose name has more than {MAX_SET_NAME} characters\n  \
             help: set a shorter `installation` in the deployment file",
            set.name
        ))),
        None => Ok(sets),
    }
}

fn stateful_set(site: &Site<'_>, bundle: &Bundle, set: &Set, common: &[(&str, &str)]) -> String {
    let name = site.name();
    let item = |indent: usize, key: &str, directory: &str| {
        format!("\n{0:indent$}- key: {key}.pem\n{0:indent$}  path: {directory}/{key}.pem", "")
    };
    let (mut mounts, mut volumes) = (String::new(), String::new());
    if bundle.storage_tls.is_some() {
        volumes += &format!("\n{0:14}- secret:\n{0:18}name: {name}-{STORAGE_TLS}\n{0:18}items:", "");
        volumes.extend(["authority", "client"].map(|key| item(20, key, STORAGE_TLS)));
    }
    if bundle.tls.is_some() {
        // The pods of a set have one template, so each selects its own directory of the volume.
        mounts += &format!(
            "\n{0:12}- name: tls\n{0:14}mountPath: /tls\n{0:14}subPathExpr: pod-$(NUMBER)\n{0:14}readOnly: true",
            ""
        );
        volumes +=
            &format!("\n{0:8}- name: tls\n{0:10}secret:\n{0:12}secretName: {name}-tls\n{0:12}items:", "");
        for pod in 0..set.size {
            volumes.extend(
                ["authority", &format!("{}.{pod}", set.prefix)]
                    .map(|key| item(14, key, &format!("pod-{pod}"))),
            );
        }
    }
    // `null` removes the default of an existing set, which `OnDelete` does not allow.
    let strategy =
        if set.rolls { "" } else { "\n  updateStrategy:\n    type: OnDelete\n    rollingUpdate: null" };
    let size = set.size.to_string();
    let own = [
        ("set", &*set.name),
        ("size", &size),
        ("prefix", &set.prefix),
        ("strategy", strategy),
        ("resources", &resources(set.resources, 12)),
        ("mounts", &mounts),
        ("volumes", &volumes),
    ];
    site.fill(include_str!("kubernetes.set.yaml"), &[common, &own].concat())
}

fn put_script(site: &Site<'_>, bundle: &Bundle, sets: &[Set], pods: &[String]) -> Result<String> {
    let pods_of =
        |nodes: &[NodeIndex]| Vec::from_iter(nodes.iter().map(|node| &*pods[node.0 as usize])).join(" ");
    let names = |keep: &dyn Fn(&Set) -> bool| {
        Vec::from_iter(sets.iter().filter(|set| keep(set)).map(|set| &*set.name)).join(" ")
    };
    let (certificates, mut secrets) = (bundle.certificates(site, &site.nodes()), String::new());
    for directory in ["tls", STORAGE_TLS] {
        let files = certificates.iter().filter(|(file, _)| file.starts_with(directory));
        let flags: String = files.map(|(file, _)| format!(" --from-file={file}")).collect();
        if !flags.is_empty() {
            secrets += &format!("\n    put_secret {}-{directory}{flags}", site.name());
        }
    }
    if let Some(gateway) = &bundle.gateway {
        let flags: String = gateway.files().map(|file| format!(" --from-file={file}")).collect();
        secrets += &format!("\n    put_secret {}-gateway{flags}", site.name());
    }
    let (spare, present): (Vec<_>, Vec<_>) =
        site.nodes().into_iter().partition(|node| site.deployment.is_spare(*node));
    let values = [
        ("secrets", &*secrets),
        ("roles", &site.protocol.roles.join("|").replace('_', "-").to_lowercase()),
        (
            "files",
            &Vec::from_iter(bundle.texts.iter().map(|(file, _)| format!("--from-file={file}"))).join(" "),
        ),
        ("pods", &pods_of(&present)),
        ("spare", &pods_of(&spare)),
        ("rolling", &names(&|set| set.rolls)),
        ("parts", &names(&|set| set.name != role_object(site, set.whole))),
    ];
    let mut steps = Vec::new();
    for role in roles(site) {
        match sets.iter().find(|set| set.whole == role[0].role && set.rolls) {
            Some(set) => steps.push((format!("each {}", set.prefix), vec![format!("roll {}", set.name)])),
            None => steps.extend(
                role.iter().map(|one| (one.name.clone(), vec![format!("recreate {}", pods_of(&one.nodes))])),
            ),
        }
    }
    let functions = site.fill(include_str!("kubernetes.sh.in"), &values);
    update::put_script(site, bundle, &functions, &steps).map(|()| functions)
}
