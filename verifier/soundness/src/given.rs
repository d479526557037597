//! Tries programs from a file. Every accepted rewrite is compared as in `anabranch rewrite`, with requests and faults
//! that are derived from the program.

use crate::pairs::{Rewriting, rewritings};
use crate::pinned::parse;
use anabranch_verifier::equivalence::check::{Checked, Judgement, Options, of_sources};
use anabranch_verifier::eval::Items;
use anabranch_verifier::random::Rng;
use std::collections::BTreeSet;

/// The results for one program.
#[derive(Debug, Default)]
pub struct Tried {
    /// The program's name.
    pub name: String,
    /// Its first error, if it is invalid. The other fields are then empty.
    pub mistake: Option<String>,
    /// The numbers of attempted and of accepted rewrites.
    pub asked: (usize, usize),
    /// The number of results that were compared. Identical results are compared once.
    pub compared: usize,
    /// Results in which no request was answered.
    pub vacuous: usize,
    /// A report for each result that differs, or could not be run.
    pub different: Vec<String>,
}

/// The programs of a text, each of which begins with `protocol name;`.
pub fn programs(text: &str) -> Vec<String> {
    let mut all: Vec<String> = Vec::new();
    for line in text.lines() {
        if line.starts_with("protocol ") {
            all.push(String::new());
        }
        if let Some(last) = all.last_mut() {
            last.push_str(line);
            last.push('\n');
        }
    }
    all
}

/// Tries a program.
pub fn attempt(program: &str, wanted: &Options) -> Tried {
    let name = program.split([' ', ';']).nth(1).unwrap_or_default().to_string();
    let mut tried = Tried { name, ..Tried::default() };
    let base = match parse(program) {
        Ok(base) => base,
        Err(mistake) => return Tried { mistake: Some(mistake), ..tried },
    };
    let found = rewritings(&base, &mut Rng::new(wanted.seed), &mut |_, accepted| {
        tried.asked.0 += 1;
        tried.asked.1 += usize::from(accepted);
    });
    let mut known = BTreeSet::new();
    for rewriting in found.iter().filter(|r| known.insert(r.text.clone())) {
        tried.compared += 1;
        let told = match of_sources(&base, &rewriting.protocol, &Items::default(), wanted) {
            Ok(checked) => match checked.judgement() {
                Judgement::Matched => continue,
                Judgement::Vacuous | Judgement::Incomplete => {
                    tried.vacuous += 1;
                    continue;
                }
                Judgement::Different => tell(rewriting, &checked),
            },
            Err(what) => format!("{}cannot be run: {what}", rewriting.plan()),
        };
        tried.different.push(told);
    }
    tried
}

fn tell(rewriting: &Rewriting, checked: &Checked) -> String {
    let trust: Vec<String> = rewriting.assumptions.iter().map(ToString::to_string).collect();
    format!("{}\n{}\ntrusts {trust:?}\n{checked}", rewriting.plan(), rewriting.text)
}
