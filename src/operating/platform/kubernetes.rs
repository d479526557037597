//! `anabranch deploy --target kubernetes`: StatefulSets, with a Service for each pod, and disruption budgets.
//!
//! - A role has one StatefulSet, or one for each instance if it has several partitions. The replica `store.0b` is the
//!   pod `NAME-store-0-0-1-0`.
//! - Each node has a Service, since its address must outlive its pod.
//! - One budget of one pod covers a role and its parts, or with `workers` all hosts. A pod with an empty member slot
//!   counts as ready, so that it blocks no drain.
//! - With `workers`, the claim `data-NAME-ROLE-0-0-0` stays pending, so that the `update.sh` of a file without
//!   `workers` fails instead of starting empty nodes. Delete that claim after a rescale to such a file.

use super::bundle::{Bundle, STORAGE_TLS};
use super::{Batch, PORT, Site, shell_word, update, yaml_string};
use crate::exit::{Result, usage};
use anabranch::core::node::NodeIndex;
use anabranch::deploy::{NodeProcess, Resources};

/// A StatefulSet with a longer name gets no pods: the name of its revision would not fit a label.
const MAX_SET_NAME: usize = 52;

/// Keeps the pods of all hosts, or those of a group's replicas, on different machines, so that they fail independently.
const AFFINITY: &str = "      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchExpressions:
                  - key: app.kubernetes.io/name
                    operator: In
                    values: [{family}]
";

/// A StatefulSet: nodes whose names differ only in the final number. These are the nodes of a role, or of one instance
/// if the role is partitioned. With `workers`, a set has only the pod of one host. So does that of a replica, because
/// member slots may have gaps.
struct Set<'a> {
    /// The name of the disruption budget: one for an original role with its parts, for a group, or for all hosts.
    budget: String,
    is_replica: bool,
    resources: Resources,
    prefix: String,
    name: String,
    pods: &'a [NodeProcess],
    /// Whether Kubernetes may update the pods one by one. It cannot keep the parts of an instance together, and it
    /// would wait forever for a spare node of an earlier release to become ready.
    rolls: bool,
}

/// Writes the files, and returns the shell functions of `update.sh`.
pub(super) fn write(site: &Site<'_>) -> Result<String> {
    let sets = sets(site)?;
    let pods = Vec::from_iter(site.processes.iter().map(|process| pod(site, &process.name)));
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
    for (pod, process) in pods.iter().zip(&site.processes) {
        let port = |worker: usize| {
            format!("\n    - name: node-{worker}\n      port: {}", usize::from(PORT) + worker)
        };
        let ports = String::from_iter((1..process.workers.len()).map(port));
        text += &site.fill(include_str!("kubernetes.node.yaml"), &[("host", pod), ("ports", &ports)]);
    }
    text += &site.fill(site.if_workers(include_str!("kubernetes.workers.yaml")), &[("guard", &guard(site))]);
    for budget in budgets(site, &sets) {
        let family = Vec::from_iter(sets.iter().filter(|set| set.budget == budget));
        let names = Vec::from_iter(family.iter().map(|set| &*set.name)).join(", ");
        text +=
            &site.fill(include_str!("kubernetes.budget.yaml"), &[("budget", &budget), ("family", &names)]);
        let affinity = if family[0].is_replica { AFFINITY } else { site.if_workers(AFFINITY) };
        let common = [
            ("family", &*names),
            ("affinity", &site.fill(affinity, &[("family", &names)])),
            ("image", &yaml_string(&image)),
            ("revision", &revision),
            ("stamp", &update::stamp(site)),
        ];
        text.extend(family.iter().map(|set| stateful_set(site, &bundle, set, &common)));
    }
    let (quoted, least) = (yaml_string(&image), |indent| resources(Resources::default(), None, indent));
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
    put_script(site, &bundle, &sets)
}

/// A container's requests and limits, as lines of YAML at `indent`. Without requests, its pod would be evicted first.
/// The default requests of a host's process grow with its `workers`.
fn resources(
    Resources { millicpus, memory, .. }: Resources,
    workers: Option<usize>,
    indent: usize,
) -> String {
    let (cpu, memory) =
        (millicpus.map(|cpu| format!("  cpu: {cpu}m")), memory.map(|bytes| format!("  memory: {bytes}")));
    let (cpu, memory) = (cpu.as_deref(), memory.as_deref());
    let default_cpu = format!("  cpu: {}m", workers.map_or(50, |workers| 250 * workers));
    let default_memory = format!("  memory: {}Mi", 128 * workers.unwrap_or(1));
    let requests = ["requests:", cpu.unwrap_or(&default_cpu), memory.unwrap_or(&default_memory)];
    let limits = [cpu.or(memory).map(|_| "limits:"), cpu, memory].into_iter().flatten();
    requests.into_iter().chain(limits).map(|line| format!("\n{:indent$}{line}", "")).collect()
}

/// The names of all disruption budgets.
fn budgets(site: &Site<'_>, sets: &[Set<'_>]) -> Vec<String> {
    let mut all = Vec::from_iter(site.instances.iter().map(|instance| budget(site, instance.role)));
    all.retain(|budget| sets.iter().any(|set| set.budget == *budget));
    all.extend(sets.iter().filter(|set| set.is_replica).map(|set| set.budget.clone()));
    all.dedup();
    all
}

/// The disruption budget that covers the nodes of an original role.
fn budget(site: &Site<'_>, role: u16) -> String {
    if site.has_workers() { object(site, "hosts") } else { role_object(site, role) }
}

/// The pod of the process with this name.
pub(super) fn pod(site: &Site<'_>, process: &str) -> String {
    match group_and_set(site, process) {
        Some((_, set)) => set + "-0",
        None => object(site, process) + site.if_workers("-0"),
    }
}

/// If a process is a replica: the names of its group and of its set. The member slot is a number, so that the script of
/// a file without `replicas` also finds the claim, and refuses its data.
fn group_and_set(site: &Site<'_>, process: &str) -> Option<(String, String)> {
    let node = site.deployment.find(process)?;
    let (slot, at) = (node.slot()?, site.deployment.position(node)?);
    let group = format!("{}-{}-{}", role_object(site, at.role), at.instance, at.partition);
    Some((group.clone(), format!("{group}-{slot}")))
}

/// The name of the claim in `kubernetes.workers.yaml`. It looks like that of a node, but none has three numbers.
fn guard(site: &Site<'_>) -> String {
    format!("data-{}-0-0-0", role_object(site, 0))
}

fn object(site: &Site<'_>, words: &str) -> String {
    format!("{}-{}", site.name(), words.replace(['_', '.'], "-").to_lowercase())
}

fn role_object(site: &Site<'_>, role: u16) -> String {
    object(site, site.protocol.roles[usize::from(role)])
}

/// All sets, in the order of their nodes.
fn sets<'s>(site: &'s Site<'_>) -> Result<Vec<Set<'s>>> {
    // Without `workers`, the name of a process ends in the number of its pod.
    let prefix = |process: &NodeProcess| match process.name.rsplit_once('.') {
        Some((prefix, _)) if process.workers[0][0].slot().is_none() => prefix.to_string(),
        _ => process.name.clone(),
    };
    let mut sets = Vec::new();
    for pods in site.processes.chunk_by(|one, other| prefix(one) == prefix(other)) {
        let role = site.deployment.position(pods[0].workers[0][0]).expect("a node of the layout").role;
        let whole = site.protocol.role_infos[usize::from(role)].whole.unwrap_or(role);
        let replica = group_and_set(site, &pods[0].name);
        let is_replica = replica.is_some();
        let rolls = !site.has_workers()
            && !is_replica
            && site.deployment.roles[usize::from(role)].spare == 0
            && site.instances.iter().any(|one| one.role == whole && one.nodes.len() == 1);
        let (prefix, resources) = (prefix(&pods[0]), site.resources(role));
        let (budget, name) = replica.unwrap_or_else(|| (budget(site, whole), object(site, &prefix)));
        sets.push(Set { budget, is_replica, resources, name, prefix, pods, rolls });
    }
    match sets.iter().find(|set| set.name.len() > MAX_SET_NAME) {
        Some(set) => Err(usage(format!(
            "Kubernetes creates no pods for `{}`, whose name has more than {MAX_SET_NAME} characters\n  \
             help: set a shorter `installation`{} in the deployment file",
            set.name,
            site.if_workers(" or host name")
        ))),
        None => Ok(sets),
    }
}

fn stateful_set(site: &Site<'_>, bundle: &Bundle, set: &Set<'_>, common: &[(&str, &str)]) -> String {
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
        for (pod, process) in set.pods.iter().enumerate() {
            let keys =
                ["authority".to_string()].into_iter().chain(site.certificate_holders(&process.nodes()));
            volumes.extend(keys.map(|key| item(14, &key, &format!("pod-{pod}"))));
        }
    }
    // `null` removes the default of an existing set, which `OnDelete` does not allow.
    let strategy =
        if set.rolls { "" } else { "\n  updateStrategy:\n    type: OnDelete\n    rollingUpdate: null" };
    let (size, workers) = (set.pods.len().to_string(), site.has_workers().then(|| set.pods[0].workers.len()));
    let argument = match site.has_workers() {
        true => pod(site, &set.prefix),
        false if set.is_replica => set.prefix.clone(),
        false => format!("{}.$(NUMBER)", set.prefix),
    };
    let own = [
        ("set", &*set.name),
        ("size", &size),
        ("argument", &argument),
        ("strategy", strategy),
        ("resources", &resources(set.resources, workers, 12)),
        ("mounts", &mounts),
        ("volumes", &volumes),
    ];
    site.fill(include_str!("kubernetes.set.yaml"), &[common, &own].concat())
}

fn put_script(site: &Site<'_>, bundle: &Bundle, sets: &[Set<'_>]) -> Result<String> {
    let pods_of = |nodes: &[NodeIndex]| {
        Vec::from_iter(site.process_names(nodes).into_iter().map(|name| pod(site, name))).join(" ")
    };
    let names = |keep: &dyn Fn(&Set<'_>) -> bool| {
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
    let (spare, present): (Vec<_>, Vec<_>) = site
        .processes
        .iter()
        .map(NodeProcess::nodes)
        .partition(|nodes| nodes.iter().all(|&node| site.deployment.is_spare(node)));
    // Claims of single nodes count too, so that adding `workers` founds no node again.
    let roles =
        site.protocol.roles.join("|").replace('_', "-").to_lowercase() + site.if_workers("|host-[a-z0-9-]+");
    let skip = format!("/{}$/d; ", guard(site));
    let wait_for_all = r#"kubectl wait --for=condition=Ready --timeout="${WAIT:-300}s" pod"#;
    let values = [
        ("secrets", &*secrets),
        ("wait_for", site.if_replicas("wait_for_members", wait_for_all)),
        ("roles", &roles),
        ("skip", site.if_workers(&skip)),
        (
            "files",
            &Vec::from_iter(bundle.texts.iter().map(|(file, _)| format!("--from-file={file}"))).join(" "),
        ),
        ("pods", &pods_of(&present.concat())),
        ("spare", &pods_of(&spare.concat())),
        ("rolling", &names(&|set| set.rolls)),
        ("parts", &names(&|set| set.name != set.budget && !set.is_replica && !site.has_workers())),
    ];
    let step = |batch: &Batch| {
        let has_batch = |set: &&Set<'_>| set.pods.iter().any(|pod| pod.workers[0] == batch.nodes);
        match sets.iter().filter(|set| set.rolls).find(has_batch) {
            Some(set) => (format!("each {}", set.prefix), vec![format!("roll {}", set.name)]),
            None => (batch.name.clone(), vec![format!("recreate {}", pods_of(&batch.nodes))]),
        }
    };
    let mut steps = Vec::from_iter(site.batches.iter().map(step));
    steps.dedup();
    let places = site.fill(include_str!("kubernetes.workers.sh.in"), &[]);
    let check = site.placement_check(&places, |process| format!("data-{}", pod(site, process)));
    let wait = site.fill(site.if_replicas(include_str!("kubernetes.replicas.sh.in"), ""), &[]);
    let functions = site.fill(include_str!("kubernetes.sh.in"), &values) + &check + &wait;
    update::put_script(site, bundle, &functions, &steps).map(|()| functions)
}
