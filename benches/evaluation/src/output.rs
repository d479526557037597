//! The results of a run as JSON, HTML and Markdown.

use crate::findings::Findings;
use crate::machine::{cores, first_line};
use crate::options::{Effort, Options};
use anabranch_measure::page::Page;
use serde::Serialize;
use std::fmt::Write;
use std::fs;
use std::path::Path;

pub const REPORT: &str = "report.html";

const LEGEND: [&str; 4] = [
    "Gain is the ratio of throughputs with a machine for each node, derived from the CPU time of the busiest node. \
     Parentheses give the range over the rounds.",
    "Derived op/s is the inverse of that CPU time. It ignores the network. As run, all nodes shared this machine.",
    "Published figures were measured on a cluster, by Chu et al. (SIGMOD 2024; PBFT: PaPoC 2024).",
    "The plan of `scale` is what `anabranch scale` has found for as many nodes as \
     five partitions take. Unlike the published plans, it may partition the node that clients call.",
];

#[derive(Serialize)]
pub struct Output {
    commit: String,
    cpu: String,
    cores: usize,
    kernel: String,
    effort: Effort,
    pub parts: Vec<Findings>,
}

struct Table<'a> {
    title: &'a str,
    columns: &'a [&'a str],
    rows: Vec<Vec<String>>,
}

impl Output {
    pub fn new(options: &Options, parts: Vec<Findings>) -> Output {
        let cpus = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
        Output {
            commit: first_line("git", &["describe", "--always", "--dirty", "--exclude=*"])
                .unwrap_or_else(|| "unknown".into()),
            cpu: model.map_or("unknown CPU", |(_, name)| name).to_owned(),
            cores: cores(),
            kernel: first_line("uname", &["-sr"]).unwrap_or_default(),
            effort: options.effort(),
            parts,
        }
    }

    pub fn write(&self, directory: &Path) -> std::io::Result<()> {
        fs::create_dir_all(directory)?;
        fs::write(directory.join("results.json"), serde_json::to_string_pretty(self)?)?;
        fs::write(directory.join("tables.md"), self.markdown())?;
        fs::write(directory.join(REPORT), self.html())
    }

    pub fn markdown(&self) -> String {
        let mut text = format!("# Evaluation\n\n{}\n", self.conditions());
        for Table { title, columns, rows } in self.tables() {
            let _ = writeln!(
                text,
                "\n## {title}\n\n| {} |\n|{}",
                columns.join(" | "),
                "---|".repeat(columns.len())
            );
            for row in rows {
                let cells: Vec<String> =
                    row.iter().map(|cell| cell.replace('\n', " ").replace('|', "\\|")).collect();
                let _ = writeln!(text, "| {} |", cells.join(" | "));
            }
        }
        text
    }

    fn html(&self) -> String {
        let mut page = Page::new("Anabranch: evaluation");
        page.paragraph(&self.conditions());
        page.list(false, LEGEND.map(String::from));
        for Table { title, columns, rows } in self.tables() {
            page.heading(title);
            page.table(columns, &rows);
            // A part's chart follows the last table that the part contributes to.
            let parts =
                self.parts.iter().filter(|part| part.rows.last().is_some_and(|row| row.title == title));
            parts.filter_map(|part| part.chart.as_deref()).for_each(|chart| page.picture(chart));
        }
        page.html()
    }

    fn conditions(&self) -> String {
        let Output { commit, cpu, cores, kernel, effort, .. } = self;
        format!(
            "Commit `{commit}`; {cpu}, {cores} cores; {kernel}; loopback TCP. Run length: {}.",
            effort.name
        )
    }

    fn tables(&self) -> Vec<Table<'_>> {
        let mut tables: Vec<Table<'_>> = Vec::new();
        for row in self.parts.iter().flat_map(|part| &part.rows) {
            match tables.iter_mut().find(|table| table.title == row.title) {
                Some(table) => table.rows.push(row.cells.clone()),
                None => tables.push(Table {
                    title: row.title,
                    columns: &row.columns,
                    rows: vec![row.cells.clone()],
                }),
            }
        }
        let summary = |part: &Findings| {
            vec![
                format!("`{}`", part.name),
                part.status.to_string(),
                part.seconds.to_string(),
                part.notes.join("; "),
            ]
        };
        let rows = self.parts.iter().map(summary).collect();
        tables.push(Table {
            title: "Parts of this run",
            columns: &["Part", "Status", "Seconds", "Notes"],
            rows,
        });
        tables
    }
}
