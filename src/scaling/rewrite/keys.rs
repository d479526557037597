//! Searches the original's runs for a violation of the keys that a rewrite assumes.

use super::compare::{Rejected, UNCHECKED};
use crate::exit::Exit;
use anabranch_lang::driver::reread;
use anabranch_lang::fresh::Names;
use anabranch_lang::ir::{Column, Head, Protocol, Relation};
use anabranch_rewriter::Assumption;
use anabranch_rewriter::plan::Derivation;
use anabranch_verifier::equivalence::comparison::{Options, of_sources};
use anabranch_verifier::eval::Items;
use anyhow::{Context, anyhow};

/// Tests each assumed key by adding a table with that key, which keeps all rows and so stops its node at the first
/// violation.
pub fn check(derivation: &Derivation, items: &Items, options: &Options) -> Result<(), Rejected> {
    for step in &derivation.steps {
        for assumed in &step.justification.assumptions {
            let Assumption::Key { relation, columns, once, .. } = assumed else { continue };
            let key = Key { role: step.rewrite.role().unwrap_or_default(), relation, columns, once: *once };
            let found = key.find_violation(&step.before, items, options).map_err(|why| {
                let message = format!("an assumption cannot be tested: {why}\n  the rewrite assumes: {assumed}\n  help: {UNCHECKED}");
                Rejected::new(Exit::Vacuous, message, Some(assumed))
            })?;
            let Some((why, certain)) = found else { continue };
            let message = format!("the rewrite assumes: {assumed}\n  but a run had {why}");
            if certain {
                let help = "\n  help: the key consists of the columns that all relations of the part share, including ghosts: add a column to them that distinguishes the two rows";
                let message = message + "\n  nothing is written" + if *once { help } else { "" };
                return Err(Rejected::new(Exit::Violation, message, Some(assumed)));
            }
            println!("\nWARNING: {message}, unless your functions rule that out");
        }
    }
    Ok(())
}

/// An [`Assumption::Key`] of a role.
struct Key<'a> {
    role: &'a str,
    relation: &'a str,
    columns: &'a [String],
    once: bool,
}

impl Key<'_> {
    /// Searches for two rows of one run with the same key. Returns their description, and whether the finding is
    /// certain because all functions could be evaluated.
    fn find_violation(
        &self,
        text: &str,
        items: &Items,
        options: &Options,
    ) -> anyhow::Result<Option<(String, bool)>> {
        let Key { role, relation, columns, once } = *self;
        let parse = |text: &str| {
            anabranch_lang::reparse(text)
                .ok()
                .with_context(|| format!("no table can keep the rows of `{relation}`"))
        };
        let p = parse(text)?;
        let here = |r: &&Relation| r.name == relation && r.role.is_some_and(|id| p.role(id).name == role);
        let found = p.relations.iter().find(here).with_context(|| format!("`{role}` has no `{relation}`"))?;
        let mut names = Names::of(&p);
        let [table, time, witness, row_message] =
            ["all_rows_ever", "time", "witness", "told"].map(|name| names.fresh(name));
        let vars = names.columns(&found.columns);
        let (first, rest): (Vec<_>, Vec<_>) =
            found.columns.iter().zip(&vars).partition(|(c, _)| columns.contains(&c.name));
        let typed = |all: &[(&Column, &String)]| {
            Vec::from_iter(all.iter().map(|(c, v)| format!("{v}: {}", c.ty.stream())))
        };
        let mut row = Vec::from_iter(first.iter().chain(&rest).map(|(_, v)| v.as_str()));
        let (first, mut values) = (typed(&first).join(", "), typed(&rest));
        let mut body = format!("{relation}({})", vars.join(", "));
        if once {
            row.push(&time);
            values.push(format!("{time}: Id"));
            body += &format!(", let {time} = unique()");
        }
        if values.is_empty() {
            return Ok(None);
        }
        let (row, values) = (row.join(", "), values.join(", "));
        let keeps = format!("table {table}({first} => {values}); {table}({row}) <=");
        let options = Options { budget: options.budget / 3, tables: None, ..options.clone() };
        let mut had_rows = false;
        let with = |more: &str| parse(&format!("{text} {more}"));
        let mut search = |p: Protocol, options: Options, hint: &str| {
            let checked = of_sources(&p, &p, items, &options)?;
            let why =
                checked.halt_errors.union(&checked.derived_halt_errors).find(|why| why.contains(&table));
            had_rows |= why.is_some() || !checked.unfired_rules.iter().any(|rule| rule.starts_with(&table));
            let params = checked.params_text().map_or(String::new(), |text| format!(" (runs had {text})"));
            anyhow::Ok(
                why.map(|why| (why.replace(&table, relation) + hint + &params, checked.symbols.is_empty())),
            )
        };
        // First search at one node and without crashes, which reaches deeper.
        let hint = if once { " (the last column distinguishes the two occurrences)" } else { "" };
        let own = format!("at {role} {{ {keeps} {body}; }}");
        let own = with(&own)?;
        // A key must not depend on a `forget`, which may never happen.
        let mut keeping = own.clone();
        keeping.rules.retain(|rule| !matches!(rule.head, Head::Delete { forget: true, .. }));
        let keeping = (keeping.rules.len() < own.rules.len()).then(|| reread(&keeping)).transpose();
        let keeping = keeping.ok().context("the rules are not valid without their `forget` rules")?;
        // Keep an uncertain finding for now: a later search may find a certain one.
        let mut uncertain = None;
        for (p, how) in [(Some(own.clone()), ""), (keeping, ", when no `forget` happened")] {
            let Some(p) = p else { continue };
            match search(p, Options { crashes: Some(0), ..options.clone() }, &format!("{hint}{how}"))? {
                certain @ Some((_, true)) => return Ok(certain),
                found => uncertain = uncertain.or(found),
            }
        }
        let across = format!(
            "role {witness}; message {row_message}({first}, {values}) to {witness};
             at {role} {{ {row_message}({row}) @ {witness}.at(0) <~ {body}; }} at {witness} {{ {keeps} {row_message}({row}); }}"
        );
        let apart = " (the last column distinguishes the two occurrences: they were at two instances, which `require` can rule out, or a crash came between them)";
        let found = match once {
            true => search(
                with(&across)?,
                Options { instances: [(witness.clone(), 1)].into(), ..options },
                apart,
            )?,
            false => search(own, options, hint)?,
        };
        if had_rows { Ok(found.or(uncertain)) } else { Err(anyhow!("no run had a row of `{relation}`")) }
    }
}
