//! Reads Markdown pages of test programs: `pairs.md`, and `programs.md` of `anabranch-soundness`.

use anabranch_core::value::Value;
use anabranch_verifier::model::Scope;
use anabranch_verifier::workload::Call;
use anyhow::{Context, Result, anyhow};

/// A part of a page that is not prose.
#[derive(Debug)]
pub enum Element<'a> {
    /// A heading of the second or third level.
    Heading(&'a str),
    /// The text of a one-line HTML comment.
    Comment(&'a str),
    /// A fenced code block.
    Code {
        /// The word after the opening fence.
        language: &'a str,
        /// The lines between the fences.
        text: String,
    },
}

/// Returns the elements of a page, each with the number of its first line.
pub fn elements(page: &str) -> Vec<(usize, Element<'_>)> {
    let mut found = Vec::new();
    let mut lines = page.lines().zip(1..);
    while let Some((line, number)) = lines.next() {
        if let Some(heading) = line.strip_prefix("## ").or_else(|| line.strip_prefix("### ")) {
            found.push((number, Element::Heading(heading)));
        } else if let Some(comment) = line.strip_prefix("<!-- ").and_then(|l| l.strip_suffix(" -->")) {
            found.push((number, Element::Comment(comment)));
        } else if let Some(language) = line.strip_prefix("```") {
            let block: Vec<&str> = lines.by_ref().map(|(l, _)| l).take_while(|l| *l != "```").collect();
            found.push((number, Element::Code { language, text: block.join("\n") + "\n" }));
        }
    }
    found
}

/// Parses `go(1, 2), get() | go(3); crashes 1; node 2`: each client's requests, the faults, and the instances of roles.
pub fn parse_scope(text: &str) -> Result<(Scope, Vec<(String, u32)>)> {
    let mut parts = text.split(';');
    let call = |text: &str| -> Result<Call> {
        let (request, args) = text.trim().split_once('(').context("a request is written `go(1)`")?;
        let args = args.trim_end_matches(')').split(',').map(str::trim).filter(|a| !a.is_empty());
        let args = args.map(|a| a.parse::<i128>().map(Value::Int).map_err(|error| anyhow!("{error}")));
        Ok(Call { request: request.into(), at: 0, args: args.collect::<Result<_>>()? })
    };
    let script =
        |text: &str| text.split_inclusive(')').map(|c| call(c.trim_start_matches([',', ' ']))).collect();
    let clients = parts.next().unwrap_or_default().split('|').map(|c| script(c.trim()));
    let mut scope = Scope { clients: clients.collect::<Result<_>>()?, ..Scope::default() };
    let mut sizes = Vec::new();
    for part in parts {
        let (what, n) = part.trim().split_once(' ').context("a bound is written `crashes 1`")?;
        let n: u32 = n.parse().map_err(|_| anyhow!("`{n}` is no number"))?;
        match what {
            "crashes" => scope.crashes = n,
            "timers" => scope.timers = n,
            "repeats" => scope.repeats = n,
            "hasty" => scope.early_repeats = n,
            "together" => scope.together = n as usize,
            "seeds" => scope.seeds = n,
            role => sizes.push((role.into(), n)),
        }
    }
    Ok((scope, sizes))
}
