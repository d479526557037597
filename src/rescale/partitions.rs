//! `anabranch rescale --partitions`: changes numbers of partitions in a stopped deployment, and in its file.

use super::failed;
use crate::Protocols;
use crate::args::{Format, Rescale};
use crate::deployment::{file_of, load, read};
use crate::exit::{CommandError, Exit, Result};
use anabranch::core::node::Protocol;
use anabranch::core::saved;
use anabranch::deploy::Deployment;
use anabranch::rescale::{Rescaled, rescale_roles};
use serde_json::json;
use std::path::Path;

pub(super) fn run(args: &Rescale, keeps_foreign_rows: bool, protocols: &Protocols) -> Result {
    let mut roles = Vec::new();
    for given in &args.partitions {
        let number = given.split_once('=').and_then(|(role, n)| Some((role.trim(), n.trim().parse().ok()?)));
        let wrong =
            || format!("{given:?} is not of the form ROLE=N\n  help: write it as --partitions ender=3");
        roles.push(number.ok_or_else(|| CommandError::usage(wrong()))?);
    }
    let ((protocol, deployment), path) = (load(&args.deployment, protocols)?, &file_of(&args.deployment));
    // The file must have the new numbers before nodes restart, so check that it can be edited before any row moves.
    let edited = edited(path, protocol, &deployment, &roles)?;
    let done = rescale_roles(protocol, &deployment, &roles, keeps_foreign_rows).map_err(failed)?;
    if let Some(text) = edited {
        std::fs::write(path, text).map_err(|error| {
            let help = "set `partitions` of these roles yourself";
            CommandError::failure(format!("{} cannot be written: {error}\n  help: {help}", path.display()))
        })?;
    }
    for (place, role) in done.iter().enumerate() {
        report(role, path, args.format, place + 1 == done.len());
    }
    Ok(Exit::Ok)
}

/// The text of the deployment file with the new numbers, or `None` if it needs no change or the numbers are invalid.
fn edited(
    path: &Path,
    protocol: &dyn Protocol,
    deployment: &Deployment,
    roles: &[(&str, u32)],
) -> Result<Option<String>> {
    let is_valid = |&(role, n): &(&str, u32)| {
        n > 0
            && protocol
                .roles()
                .iter()
                .zip(protocol.role_infos())
                .any(|(name, info)| *name == role && info.partitioned)
    };
    let mut roles = roles.to_vec();
    if !roles.iter().all(is_valid) {
        return Ok(None);
    }
    if let Some(&(_, shards)) = roles.last().filter(|_| protocol.is_sharded()) {
        roles = protocol.roles().iter().map(|role| (*role, shards)).collect();
    }
    let lacking = |deployment: &Deployment| {
        roles
            .iter()
            .copied()
            .find(|&(role, n)| !deployment.roles.iter().any(|own| own.name == role && own.partitions == n))
    };
    let text = roles.iter().try_fold(read(path)?, |text, &(role, n)| edit(&text, role, n));
    let parsed = text.as_ref().map(|text| Deployment::parse(path, text, protocol));
    let mut errors = parsed.iter().filter_map(|parsed| parsed.as_ref().err()).flat_map(|all| &all.errors);
    // Editing the file by hand, which is advised below, would not help.
    if let Some(error) = errors.find(|error| error.message.contains("the limit")) {
        return Err(CommandError::usage(error.message.clone()));
    }
    match (&parsed, lacking(deployment)) {
        (Some(Ok(new)), _) if lacking(new).is_none() => Ok(text),
        (_, None) => Ok(None),
        (_, Some((role, n))) => Err(CommandError::usage(format!(
            "{} cannot be updated automatically, because addresses or other settings depend on the number of \
             partitions; no row was moved\n  \
             help: set `partitions = {n}` under `[roles.{role}]`, with an address for each node, and run this \
             command again",
            path.display()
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

/// Sets `partitions` of a role in the text of a deployment file. Returns `None` if the file has an unusual layout.
fn edit(file: &str, role: &str, partitions: u32) -> Option<String> {
    let text = saved::normalize(file);
    let mut lines: Vec<String> = text.lines().map(str::to_string).collect();
    // A program that writes its own deployment file also chooses the addresses.
    if text.starts_with("# Written by the program") {
        lines.retain(|line| !line.starts_with("addresses"));
    }
    let header = |line: &str| {
        let line = line.split('#').next().unwrap_or("").trim();
        line.strip_prefix("[roles.").and_then(|l| l.strip_suffix(']')).map(|l| l.trim().to_string())
    };
    let new = format!("partitions = {partitions}");
    match lines.iter().position(|line| header(line).as_deref() == Some(role)) {
        Some(at) => {
            let section = lines[at + 1..].iter().take_while(|line| !line.trim_start().starts_with('['));
            let key = |line: &String| line.split('=').next().is_some_and(|k| k.trim() == "partitions");
            match section.collect::<Vec<_>>().iter().position(|line| key(line)) {
                Some(i) => {
                    let line = &mut lines[at + 1 + i];
                    let comment = line.find('#').map(|i| line[i..].to_string()).unwrap_or_default();
                    *line = format!("{new}  {comment}").trim_end().to_string();
                }
                None => lines.insert(at + 1, new),
            }
        }
        // A part may have no section. If the file mentions the role in another form, the user must edit it.
        None if !text.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| word == role) => {
            lines.extend([String::new(), format!("[roles.{role}]"), new])
        }
        None => return None,
    }
    Some(saved::like(file, &(lines.join("\n") + "\n")))
}

#[cfg(test)]
mod tests {
    use super::edit;

    #[test]
    fn the_number_is_written_where_it_belongs() {
        let file = "[roles.a]\ninstances = 1\n\n[roles.b] # here\ninstances = 2\npartitions = 3 # three\n";
        let with = edit(file, "b", 5).unwrap();
        assert!(with.contains("[roles.b] # here\ninstances = 2\npartitions = 5  # three\n"), "{with}");
        let with = edit(file, "a", 2).unwrap();
        assert!(with.starts_with("[roles.a]\npartitions = 2\ninstances = 1\n"), "{with}");
        assert!(edit(file, "part", 2).unwrap().ends_with("\n[roles.part]\npartitions = 2\n"));
        assert_eq!(edit("roles = { b = { instances = 1 } }", "b", 2), None);
    }

    #[test]
    fn a_byte_order_mark_and_line_ends_are_kept() {
        let edited = edit("\u{feff}[roles.a]\r\n\tinstances\t= 1\r\n", "a", 2).unwrap();
        assert_eq!(edited, "\u{feff}[roles.a]\r\npartitions = 2\r\n\tinstances\t= 1\r\n");
    }
}
