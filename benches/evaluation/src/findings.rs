//! The results of one part.

pub use anabranch_measure::gain::grouped as thousands;
use serde::Serialize;
use serde_json::Value;
use std::fmt;

#[derive(Serialize)]
#[serde(tag = "status", content = "reason", rename_all = "snake_case")]
pub enum Status {
    NotRun,
    Measured,
    Skipped(String),
    Failed(String),
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Status::NotRun => f.write_str("not run"),
            Status::Measured => f.write_str("measured"),
            Status::Skipped(reason) => write!(f, "skipped: {reason}"),
            Status::Failed(reason) => write!(f, "failed: {reason}"),
        }
    }
}

/// A row of a table. Rows with the same title form one table, even across parts.
pub struct Row {
    pub title: &'static str,
    pub columns: Vec<&'static str>,
    pub cells: Vec<String>,
}

#[derive(Serialize)]
pub struct Findings {
    pub name: String,
    #[serde(flatten)]
    pub status: Status,
    pub seconds: u64,
    /// What was left out, and other conditions that a reader of the figures must know.
    pub notes: Vec<String>,
    /// The unrounded figures.
    pub measurements: Vec<Value>,
    #[serde(skip)]
    pub rows: Vec<Row>,
    /// SVG.
    #[serde(skip)]
    pub chart: Option<String>,
}

impl Findings {
    pub fn new(name: &str) -> Findings {
        Findings {
            name: name.to_owned(),
            status: Status::NotRun,
            seconds: 0,
            notes: Vec::new(),
            measurements: Vec::new(),
            rows: Vec::new(),
            chart: None,
        }
    }

    /// Adds a row, given as pairs of a column and a cell.
    pub fn row<const N: usize>(&mut self, title: &'static str, cells: [(&'static str, String); N]) {
        let (columns, cells) = cells.into_iter().unzip();
        self.rows.push(Row { title, columns, cells });
    }
}
