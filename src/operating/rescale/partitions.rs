//! `anabranch rescale --partitions`: changes numbers of partitions in a stopped deployment, and in its file.

use crate::Protocols;
use crate::args::{Format, Rescale};
use crate::deployment::{read_file, resolve};
use crate::exit::{Exit, Result, usage, with_help};
use crate::operating::conversion::failed;
use anabranch::core::node::Protocol;
use anabranch::deploy::{DeployErrorKind, Deployment, DeploymentFile};
use anabranch::rescale::{Rescaled, rescale_roles};
use anyhow::Context;
use serde_json::json;
use std::path::Path;

pub(super) fn run(args: &Rescale, protocols: &Protocols) -> Result {
    let mut roles = Vec::new();
    for given in &args.partitions {
        let number = given.split_once('=').and_then(|(role, n)| Some((role.trim(), n.trim().parse().ok()?)));
        let wrong =
            || format!("{given:?} is not of the form ROLE=N\n  help: write it as --partitions ender=3");
        roles.push(number.ok_or_else(|| usage(wrong()))?);
    }
    let file = read_file(&args.deployment)?;
    let ((protocol, deployment), path) = (resolve(&file, protocols)?, file.path());
    // The file must have the new numbers before nodes restart, so check that it can be edited before any row moves.
    let edited = edited(file.clone(), protocol, &deployment, &roles)?;
    let done = rescale_roles(protocol, &deployment, &roles, args.foreign_rows()).map_err(failed)?;
    if let Some(edited) = edited {
        let written = edited.write().with_context(|| format!("{} cannot be written", path.display()));
        written.map_err(|error| with_help(error, "set `partitions` of these roles yourself"))?;
    }
    for (place, role) in done.iter().enumerate() {
        report(role, path, args.format, place + 1 == done.len());
    }
    Ok(Exit::Ok)
}

/// The deployment file with the new numbers, or `None` if it needs no change or the numbers are invalid.
fn edited(
    mut file: DeploymentFile,
    protocol: &dyn Protocol,
    deployment: &Deployment,
    roles: &[(&str, u32)],
) -> Result<Option<DeploymentFile>> {
    let is_valid = |&(role, n): &(&str, u32)| {
        n > 0
            && protocol
                .roles
                .iter()
                .zip(protocol.role_infos)
                .any(|(name, info)| *name == role && info.partitioned)
    };
    let mut roles = roles.to_vec();
    if !roles.iter().all(is_valid) {
        return Ok(None);
    }
    if let Some(&(_, shards)) = roles.last().filter(|_| protocol.is_sharded) {
        roles = protocol.roles.iter().map(|role| (*role, shards)).collect();
    }
    let lacking = |deployment: &Deployment| {
        roles
            .iter()
            .copied()
            .find(|&(role, n)| !deployment.roles.iter().any(|own| own.name == role && own.partitions == n))
    };
    roles.iter().for_each(|&(role, n)| edit(&mut file, role, n));
    let parsed = file.resolve(protocol);
    let mut errors = parsed.as_ref().err().into_iter().flat_map(|all| &all.errors);
    // Editing the file by hand, which is advised below, would not help.
    if let Some(error) = errors.find(|error| error.kind == DeployErrorKind::TooManyNodes) {
        return Err(usage(&error.message));
    }
    match (&parsed, lacking(deployment)) {
        (Ok(new), _) if lacking(new).is_none() => Ok(Some(file)),
        (_, None) => Ok(None),
        (_, Some((role, n))) if deployment.workers.is_some() && deployment.addresses().is_some() => {
            let hosts =
                Vec::from_iter(deployment.processes(protocol).into_iter().map(|process| process.name));
            let place = if protocol.is_sharded { "every role".into() } else { format!("`[roles.{role}]`") };
            Err(usage(format!(
                "{0} has an address for each node, so the nodes must be placed again; no row was moved\n  \
                 help: set `partitions = {n}` under {place}, run `anabranch place {0} {1}`, and run this command \
                 again",
                file.path().display(),
                hosts.join(" ")
            )))
        }
        (_, Some((role, n))) => Err(usage(format!(
            "{} cannot be updated automatically, because addresses or other settings depend on the number of \
             partitions; no row was moved\n  \
             help: set `partitions = {n}` under `[roles.{role}]`, with an address for each node, and run this \
             command again",
            file.path().display()
        ))),
    }
}

fn report(done: &Rescaled, path: &Path, format: Format, is_last: bool) {
    let (before, now) = done.partitions;
    if format == Format::Json {
        let kept = is_last.then_some(&done.before);
        let value = json!({ "role": done.role, "from": before, "to": now, "moved": done.moved, "rows": done.rows, "kept": kept });
        return println!("{value}");
    }
    // For a role without rows, the old number is known only from the file, which may already have the new one.
    let instead = if before == now { String::new() } else { format!(" instead of {before}") };
    println!(
        "{}: {now} partitions per instance{instead}, recorded in {}; rows moved: {}",
        done.role,
        path.display(),
        done.moved
    );
    for (table, rows) in &done.rows {
        let rows: Vec<String> = rows.iter().map(usize::to_string).collect();
        println!("  rows of {table}, by partition: {}", rows.join(" + "));
    }
    if is_last {
        println!("the old data directories are kept in {}", done.before.display());
    }
}

/// Sets `partitions` of a role.
fn edit(file: &mut DeploymentFile, role: &str, partitions: u32) {
    // A program that writes its own deployment file also chooses the addresses.
    if file.heading().starts_with("# Written by the program") {
        for role in file.keys(&["roles"]) {
            file.remove(&["roles", &role, "addresses"]);
        }
    }
    file.set(&["roles", role, "partitions"], i64::from(partitions));
}

#[cfg(test)]
mod tests {
    use super::{DeploymentFile, Path};

    fn edit(text: &str, role: &str, partitions: u32) -> String {
        let mut file = DeploymentFile::parse(Path::new("d.toml"), text).unwrap();
        super::edit(&mut file, role, partitions);
        file.to_string()
    }

    #[test]
    fn the_number_is_written_where_it_belongs() {
        let file = "[roles.a]\ninstances = 1\n\n[roles.b] # here\ninstances = 2\npartitions = 3 # three\n";
        let with = edit(file, "b", 5);
        assert!(with.contains("[roles.b] # here\ninstances = 2\npartitions = 5 # three\n"), "{with}");
        let with = edit(file, "a", 2);
        assert!(with.starts_with("[roles.a]\ninstances = 1\npartitions = 2\n"), "{with}");
        assert!(edit(file, "part", 2).ends_with("\n[roles.part]\npartitions = 2\n"));
        let with = edit("roles = { b = { instances = 1 } }", "b", 2);
        assert!(with.replace(' ', "").starts_with("roles={b={instances=1,partitions=2}}"), "{with}");
    }

    #[test]
    fn a_byte_order_mark_and_line_ends_are_kept() {
        let edited = edit("\u{feff}[roles.a]\r\n\tinstances\t= 1\r\n", "a", 2);
        assert_eq!(edited, "\u{feff}[roles.a]\r\n\tinstances\t= 1\r\npartitions = 2\r\n");
    }
}
