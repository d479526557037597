//! `anabranch rescale`: changes the number of partitions of a role in a stopped deployment.

use crate::Protocols;
use crate::args::{Format, Rescale};
use crate::deployment::{file_of, load};
use crate::exit::{CommandError, Exit, Result};
use anabranch::core::saved;
use anabranch::deploy::Deployment;
use anabranch::rescale::{RescaleError, rescale};
use serde_json::json;

/// Runs the subcommand.
pub fn run(args: &Rescale, protocols: &Protocols) -> Result {
    let mut all = Vec::new();
    for given in &args.partitions {
        let number = given.split_once('=').and_then(|(role, n)| Some((role.trim(), n.trim().parse().ok()?)));
        let wrong =
            || format!("{given:?} is not of the form ROLE=N\n  help: write it as --partitions ender=3");
        all.push(number.ok_or_else(|| CommandError::usage(wrong()))?);
    }
    for (place, (role, n)) in all.iter().enumerate() {
        one(args, protocols, role, *n, place + 1 == all.len())?;
    }
    Ok(Exit::Ok)
}

/// Rescales one role. Prints the location of the old data directories only for the `last` role, because each rescaling
/// renames the directories that the previous one kept.
fn one(args: &Rescale, protocols: &Protocols, role: &str, n: u32, last: bool) -> Result<()> {
    let (protocol, deployment) = load(&args.deployment, protocols)?;
    // The file must have the new number before nodes restart, so check that it can be edited before any row moves.
    let path = &file_of(&args.deployment);
    let says = |d: &Deployment| d.roles.iter().any(|r| r.name == role && r.partitions == n);
    let edited = crate::deployment::read(path).ok().and_then(|text| edit(&text, role, n));
    let parsed = edited.as_ref().map(|text| Deployment::parse(path, text, protocol));
    let mut errors = parsed.iter().filter_map(|parsed| parsed.as_ref().err()).flat_map(|all| &all.errors);
    // Editing the file by hand, which is advised below, would not help.
    if let Some(error) = errors.find(|error| error.message.contains("the limit")) {
        return Err(CommandError::usage(error.message.clone()));
    }
    let edited = edited.filter(|_| matches!(&parsed, Some(Ok(d)) if says(d)));
    // `rescale` itself reports a role that is not partitioned, and zero partitions.
    let is_partitioned =
        protocol.roles().iter().zip(protocol.role_infos()).any(|(r, i)| *r == role && i.partitioned);
    if n > 0 && is_partitioned && !protocol.is_sharded() && edited.is_none() && !says(&deployment) {
        return Err(CommandError::usage(format!(
            "{} cannot be updated automatically, because addresses or other settings depend on the number of \
             partitions; no row was moved\n  \
             help: set `partitions = {n}` under `[roles.{role}]`, with an address for each node, and run this \
             command again",
            path.display()
        )));
    }
    let done = rescale(protocol, &deployment, role, n).map_err(|error| match error {
        RescaleError::Impossible(_) => CommandError::usage(error.to_string()),
        error => CommandError::failure(error.to_string()),
    })?;
    if let Some(text) = edited {
        std::fs::write(path, text).map_err(|error| {
            let help = format!("set `partitions = {n}` under `[roles.{role}]`");
            CommandError::failure(format!("{} cannot be written: {error}\n  help: {help}", path.display()))
        })?;
    }
    match args.format {
        Format::Json => println!(
            "{}",
            json!({
                "role": done.role, "from": done.partitions.0, "to": done.partitions.1, "moved": done.moved,
                "rows": done.rows, "kept": last.then_some(&done.before),
            })
        ),
        Format::Text => {
            // For a role without rows, the old number is known only from the file, which may already have the new one.
            let (before, now) = done.partitions;
            let instead = if before == now { String::new() } else { format!(" instead of {before}") };
            println!(
                "{role}: {now} partitions per instance{instead}, recorded in {}; rows moved: {}",
                path.display(),
                done.moved
            );
            for (table, rows) in &done.rows {
                let rows: Vec<String> = rows.iter().map(usize::to_string).collect();
                println!("  rows of {table}, by partition: {}", rows.join(" + "));
            }
            if last {
                let others = if args.partitions.len() > 1 {
                    "; those of earlier roles have a numbered suffix"
                } else {
                    ""
                };
                println!("the old data directories are kept in {}{others}", done.before.display());
            }
        }
    }
    Ok(())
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
