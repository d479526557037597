//! `anabranch rescale`: changes the partitions, the plan or the shards of a deployment, and keeps its data.

mod files;
mod partitions;

use crate::Protocols;
use crate::args::{Deploy, Format, Rescale};
use crate::deployment::load;
use crate::exit::{Exit, Result, describe};
use crate::operating::platform;
use anabranch::rescale::{Converted, Host, RescaleError, Rescaling, Service, Stopped};
pub(crate) use files::Change;
use serde_json::json;

/// Runs the subcommand.
pub fn run(args: &Rescale, protocols: &Protocols) -> Result {
    if args.agent {
        let (protocol, deployment) = load(&args.deployment, protocols)?;
        anabranch::rescale::serve(protocol, &deployment)?;
        return Ok(Exit::Ok);
    }
    let Some(new) = &args.to else { return partitions::run(args, protocols) };
    let change = Change::read(&args.deployment, new, args.target, protocols)?;
    let task = Task { change: &change, args };
    let Some(target) = args.target else {
        let (protocol, deployment) = (change.protocol, &change.deployment);
        return task.perform(vec![Host::local(protocol, deployment, &deployment.data_dir, None)], &Stopped);
    };
    let deploy = Deploy {
        deployment: new.clone(),
        nodes: Vec::new(),
        target: args.target,
        out: args.out.clone(),
        check: false,
        stop: false,
        ssh: args.ssh.clone(),
        image: args.image.clone(),
        format: args.format,
        log: Format::Text,
    };
    platform::rescale(&deploy, target, &task)
}

/// What the user has asked for.
pub(crate) struct Task<'a> {
    pub change: &'a Change,
    pub args: &'a Rescale,
}

impl<'a> Task<'a> {
    /// Checks, performs or undoes the rescale on these hosts.
    pub fn perform(&self, hosts: Vec<Host<'a>>, service: &dyn Service) -> Result {
        let Change { protocol, deployment, from, .. } = self.change;
        let rescaling = Rescaling::new(*protocol, deployment, from, hosts)
            .with_old_partitions(self.change.old_partitions())
            .keep_foreign_rows(self.args.keep_foreign_rows);
        if self.args.check {
            rescaling.check().map_err(failed)?;
            self.print_outcome(
                "checked",
                &format!("the data of `{from}` can be converted; nothing was changed"),
            );
        } else if self.args.undo {
            rescaling.undo(service).map_err(failed)?;
            self.print_outcome("undone", &format!("`{from}` has its data directories back"));
        } else {
            // A refused rescale must not change the file, which may belong to another deployment.
            let save =
                || self.change.save().map_err(|error| RescaleError::Impossible(vec![describe(&error)]));
            self.report(&rescaling.run(service, &save).map_err(failed)?.unwrap_or_default());
        }
        Ok(Exit::Ok)
    }

    fn print_outcome(&self, outcome: &str, text: &str) {
        match self.args.format {
            Format::Json => println!("{}", json!({ "outcome": outcome })),
            Format::Text => println!("{text}"),
        }
    }

    fn report(&self, converted: &Converted) {
        if self.args.format == Format::Json {
            return println!("{}", json!({ "outcome": "rescaled", "rows": converted.rows }));
        }
        for (node, tables) in converted.rows.iter().filter(|(_, tables)| !tables.is_empty()) {
            let rows = Vec::from_iter(tables.iter().map(|(table, rows)| format!("{table} {rows}")));
            println!("{node}: rows of {}", rows.join(", "));
        }
        let (name, file) = (self.change.protocol.name, self.change.new.path().display());
        match self.args.target.is_some() && self.args.volumes.is_none() {
            true => println!("`{name}` is ready; {file} describes it"),
            false => println!("the data is converted; start `{name}` with {file}"),
        }
        println!("once the new nodes serve well, delete `before-rescaling*` in each `data_dir`");
    }
}

fn failed(error: RescaleError) -> anyhow::Error {
    match error {
        RescaleError::Impossible(_) => Exit::Usage.mark(error),
        error => error.into(),
    }
}
