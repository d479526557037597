//! Reports what a plan costs in availability.

use crate::exit::{Result, describe};
use crate::scaling::rewrite::Original;
use crate::scaling::rewrite::choose::Chosen;
use crate::table::columns;
use anabranch_measure::page::Page;
use anabranch_measure::worker::{Fatal, Outages};

const COLUMNS: [&str; 4] = ["Protocol", "Hosts", "Single hosts that stop it", "Other pairs that stop it"];

const METHOD: &str = "This is an estimate. The simulator ran the original's workload with each instance down, and with each \
    pair. A set stops the service if over a tenth of the requests then fail or get another kind of response, or if the \
    protocol raises an alarm. A failed node is assumed to disable its whole instance if it shares fate, and otherwise the keys of its partition. \
    A node with replicas fails only with a majority of them.";

/// A row for the original and one for the scaled protocol, or why there is no estimate.
pub struct Availability(std::result::Result<Vec<Vec<String>>, String>);

impl Availability {
    pub fn new(original: &Original, chosen: &Chosen, outages: Result<Vec<Outages>>) -> Availability {
        let names = [&original.base.name, &chosen.derivation.protocol.name];
        let row = |(name, outages): (&String, Outages)| {
            vec![name.clone(), outages.hosts.to_string(), count(outages.singles), count(outages.pairs)]
        };
        let rows = outages.map(|both| names.into_iter().zip(both).map(row).collect());
        Availability(
            rows.map_err(|error| {
                format!("The estimate of availability is incomplete: {}.", describe(&error))
            }),
        )
    }

    pub fn text(&self) -> String {
        match &self.0 {
            Ok(rows) => {
                let table = columns(&[&[COLUMNS.map(str::to_lowercase).into()], &rows[..]].concat());
                format!("{table}This is an estimate; the report says how it is made.\n")
            }
            Err(why) => format!("{why}\n"),
        }
    }

    pub fn write(&self, page: &mut Page) {
        page.heading("Availability");
        match &self.0 {
            Ok(rows) => {
                page.table(&COLUMNS, rows);
                page.paragraph(METHOD);
            }
            Err(why) => page.paragraph(why),
        }
    }
}

fn count(Fatal { sets, partial }: Fatal) -> String {
    match partial {
        0 => sets.to_string(),
        _ if partial == sets => format!("{sets}, each only for some keys"),
        _ => format!("{sets}, {partial} of them only for some keys"),
    }
}
