//! The conversion of a deployment's data, which `rescale` performs here or hands to a platform.

mod files;

pub(crate) use files::Change;

use crate::args::{Format, Rescale};
use crate::exit::{Exit, Result, describe};
use anabranch::rescale::{Converted, Host, RescaleError, Rescaling, Service};
use serde_json::json;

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
            .foreign_rows(self.args.foreign_rows());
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

pub(super) fn failed(error: RescaleError) -> anyhow::Error {
    match error {
        RescaleError::Impossible(_) => Exit::Usage.mark(error),
        error => error.into(),
    }
}
