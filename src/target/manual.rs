//! Rescaling for systemd and Kubernetes: the user stops the nodes and copies their data, and `--volumes` converts it.

use super::{Site, kubernetes, shell_word, systemd};
use crate::args::Target;
use crate::exit::{CommandError, Exit, Result};
use crate::rescale::Task;
use anabranch::rescale::{Host, Stopped};
use std::collections::BTreeMap;
use std::path::Path;

pub(super) fn rescale(site: &Site<'_>, target: Target, task: &Task<'_>) -> Result {
    if let Some(volumes) = &task.flags.volumes {
        return convert(site, target, task, volumes);
    }
    if task.flags.check || task.flags.undo {
        return Err(CommandError::usage(
            "this target needs `--volumes`\n  help: run the command alone to see the steps",
        ));
    }
    let name = match target {
        Target::Systemd => systemd::write(site).map(|()| "systemd")?,
        _ => kubernetes::write(site).map(|()| "kubernetes")?,
    };
    let word = |path: &Path| shell_word(&path.to_string_lossy());
    let (old, new, out) = (word(&task.change.old_file), word(&task.change.file), word(site.out()));
    let convert = format!(
        "{} rescale {old} --to {new} --target {name} --out {out} --volumes volumes",
        word(&site.program)
    );
    println!("\n# To rescale, take these steps. Only 2 to 5 interrupt the service.");
    let [fetch, drain, put] = match target {
        Target::Systemd => systemd_steps(site, task)?,
        _ => kubernetes_steps(site),
    };
    println!("# 1. Copy the data here, and check it.\n{fetch}\n{convert} --check");
    println!("# 2. Make the nodes finish the messages in flight.\n{drain}\nsleep 3");
    println!(
        "# 3. Stop all nodes, and copy their final data as in step 1.\nsh {out}/update.sh stop\n{fetch}"
    );
    println!(
        "# 4. Convert it. If that is refused, remove each `rescaling` directory, and run the old update.sh.\n{convert}"
    );
    println!("# 5. Copy the data back, and start the new nodes.\n{put}\nsh {out}/update.sh restart");
    Ok(Exit::Ok)
}

fn systemd_steps(site: &Site<'_>, task: &Task<'_>) -> Result<[String; 3]> {
    let (data, hosts) =
        (format!("/var/lib/anabranch/{}", site.name()), site.hosts_with_old(&task.change.old)?);
    let each = |line: &dyn Fn(&str) -> String| {
        Vec::from_iter(hosts.iter().map(|host| line(&shell_word(&host.name)))).join("\n")
    };
    let rsync = "rsync -a --delete -e \"$SSH\" --rsync-path \"$SUDO rsync\"";
    let fetch = each(&|host| {
        format!(
            "$SSH {host} $SUDO mkdir -p {data} && {rsync} --mkpath --exclude /rescaling {host}:{data}/ volumes/{host}/"
        )
    });
    Ok([
        format!("export SSH=\"${{SSH:-ssh -l root}}\" SUDO='$(test $(id -u) = 0 || echo sudo -n)'\n{fetch}"),
        each(&|host| format!("$SSH {host} $SUDO install -d -m 777 {data}/rescaling")),
        each(&|host| format!("{rsync} --chown anabranch:anabranch volumes/{host}/ {host}:{data}/")),
    ])
}

fn kubernetes_steps(site: &Site<'_>) -> [String; 3] {
    let ours = format!("app.kubernetes.io/part-of={}", site.name());
    [
        "#   Copy the claim `data-POD` of each old node to `volumes/NODE`, without `rescaling`: with `kubectl cp` from a\n\
         #   pod that mounts it."
            .into(),
        format!("for pod in $(kubectl get pods -l {ours} -o name); do kubectl exec \"$pod\" -- mkdir -p /data/rescaling; done"),
        "#   Create the claims `data-POD` of the new nodes. Replace the contents of every old and new claim by\n\
         #   `volumes/NODE`, owned by user 10001."
            .into(),
    ]
}

/// Converts the directories in `volumes`: one for each host under systemd, or one for each node.
fn convert(site: &Site<'_>, target: Target, task: &Task<'_>, volumes: &Path) -> Result {
    let unreadable = |error| CommandError::usage(format!("{} cannot be read: {error}", volumes.display()));
    let mut nodes: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for entry in std::fs::read_dir(volumes).map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        nodes.extend(
            entry.path().is_dir().then(|| (entry.file_name().to_string_lossy().into_owned(), Vec::new())),
        );
    }
    match target {
        _ if task.flags.check => {}
        Target::Systemd => {
            nodes.extend(site.hosts()?.into_iter().map(|host| (host.name, site.node_names(&host.nodes))))
        }
        _ => nodes.extend(site.node_names(&site.nodes()).into_iter().map(|node| (node.clone(), vec![node]))),
    }
    let change = task.change;
    let host = |(name, new): (String, _)| {
        Host::local(change.protocol, &change.deployment, &volumes.join(name), Some(new))
    };
    task.perform(nodes.into_iter().map(host).collect(), &Stopped)
}
