//! `anabranch rescale`: changes the partitions, the plan or the shards of a deployment, and keeps its data.

mod files;
mod partitions;

use crate::Protocols;
use crate::args::{Deploy, Format, MoreRescale, Rescale};
use crate::deployment::load;
use crate::exit::{CommandError, Exit, Result};
use crate::target;
use anabranch::rescale::{Converted, Host, RescaleError, Rescaling, Service, Stopped};
pub(crate) use files::Change;
use serde_json::json;

/// Runs the subcommand.
pub fn run(args: &Rescale, more: &MoreRescale, protocols: &Protocols) -> Result {
    if more.agent {
        let (protocol, deployment) = load(&args.deployment, protocols)?;
        let served = anabranch::rescale::serve(protocol, &deployment);
        return served.map(|()| Exit::Ok).map_err(|error| CommandError::failure(error.to_string()));
    }
    let Some(new) = &more.to else { return partitions::run(args, more.keep_foreign_rows, protocols) };
    let change = Change::read(&args.deployment, new, more.target, protocols)?;
    let task = Task { change: &change, flags: more, format: args.format };
    let Some(target) = more.target else {
        let (protocol, deployment) = (change.protocol, &change.deployment);
        return task.perform(vec![Host::local(protocol, deployment, &deployment.data_dir, None)], &Stopped);
    };
    let deploy = Deploy {
        deployment: new.clone(),
        nodes: Vec::new(),
        target: more.target,
        out: more.out.clone(),
        check: false,
        stop: false,
        ssh: more.ssh.clone(),
        image: more.image.clone(),
        format: args.format,
        log: Format::Text,
    };
    target::rescale(&deploy, target, &task)
}

/// What the user has asked for.
pub(crate) struct Task<'a> {
    pub change: &'a Change,
    pub flags: &'a MoreRescale,
    format: Format,
}

impl<'a> Task<'a> {
    /// Checks, performs or undoes the rescale on these hosts.
    pub fn perform(&self, hosts: Vec<Host<'a>>, service: &dyn Service) -> Result {
        let Change { protocol, deployment, from, .. } = self.change;
        let rescaling = Rescaling::new(*protocol, deployment, from, hosts)
            .with_old_partitions(self.change.old_partitions())
            .keep_foreign_rows(self.flags.keep_foreign_rows);
        if self.flags.check {
            rescaling.check().map_err(failed)?;
            self.say("checked", &format!("the data of `{from}` can be converted; nothing was changed"));
        } else if self.flags.undo {
            rescaling.undo(service).map_err(failed)?;
            self.say("undone", &format!("`{from}` has its data directories back"));
        } else {
            // A refused rescale must not change the file, which may belong to another deployment.
            let save = || self.change.save().map_err(|error| RescaleError::Impossible(vec![error.message]));
            self.report(&rescaling.run(service, &save).map_err(failed)?.unwrap_or_default());
        }
        Ok(Exit::Ok)
    }

    fn say(&self, outcome: &str, text: &str) {
        match self.format {
            Format::Json => println!("{}", json!({ "outcome": outcome })),
            Format::Text => println!("{text}"),
        }
    }

    fn report(&self, converted: &Converted) {
        if self.format == Format::Json {
            return println!("{}", json!({ "outcome": "rescaled", "rows": converted.rows }));
        }
        for (node, tables) in converted.rows.iter().filter(|(_, tables)| !tables.is_empty()) {
            let rows = Vec::from_iter(tables.iter().map(|(table, rows)| format!("{table} {rows}")));
            println!("{node}: rows of {}", rows.join(", "));
        }
        let (name, file) = (self.change.protocol.name(), self.change.file.display());
        match self.flags.target.is_some() && self.flags.volumes.is_none() {
            true => println!("`{name}` is ready; {file} describes it"),
            false => println!("the data is converted; start `{name}` with {file}"),
        }
        println!("once the new nodes serve well, delete `before-rescaling*` in each `data_dir`");
    }
}

fn failed(error: RescaleError) -> CommandError {
    match error {
        RescaleError::Impossible(_) => CommandError::usage(error.to_string()),
        error => CommandError::failure(error.to_string()),
    }
}
