//! Runs the regression programs in `programs.md`, for which a rewrite was found to be wrong. Each has a plan, its
//! expected outcome, and the wrong result, which the verifier must distinguish from the program.
//!
//! That page describes its own format. Line numbers refer to the page.

use crate::{system, with_sizes};
use anabranch_campaigns::page::{Element, elements, parse_scope};
use anabranch_lang::diag::Severity;
use anabranch_lang::ir::Protocol;
use anabranch_rewriter::plan;
use anabranch_verifier::equivalence::{Budget, Compared, Pair, Verdict, exhaustive};
use anabranch_verifier::model::{Scope, SetupError};
use anyhow::{Context, Result, anyhow};
use std::fmt;

/// The expected outcome of a plan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expected {
    /// It is refused for this item; for any, if none is named.
    Refused(Option<String>),
    /// It is accepted, and clients cannot distinguish the result from the program.
    Same,
    /// It is accepted, but the model checker cannot run the result.
    Accepted,
}

/// A program with a plan.
#[derive(Clone, Debug)]
pub struct Pinned {
    /// The heading above it.
    pub title: String,
    /// The line of the plan.
    pub line: usize,
    /// The program.
    pub program: String,
    /// The plan.
    pub plan: String,
    /// The expected outcome.
    pub expected: Expected,
    /// Whether the expectation is known not to hold yet.
    pub open: bool,
    /// The requests and faults.
    pub scope: Scope,
    /// Instances of roles that have more than one.
    pub sizes: Vec<(String, u32)>,
    /// The wrong result of a rewrite.
    pub wrong: Option<String>,
    /// The expectation and `open` flag for the program without `once`, if they differ.
    pub plain: Option<(Expected, bool)>,
}

/// The actual outcome of a plan.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The item, and the refusal's text.
    Refused(String, String),
    /// The result, compared with the program; an error if one of them does not run.
    Accepted(Box<Protocol>, Result<Compared, SetupError>),
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Refused(item, why) => write!(f, "refused for {item}: {why}"),
            Outcome::Accepted(_, Ok(compared)) => write!(f, "accepted, and {compared}"),
            Outcome::Accepted(_, Err(why)) => write!(f, "accepted, and does not run: {why}"),
        }
    }
}

/// Parses a program, or returns its first error.
pub fn parse(text: &str) -> Result<Protocol> {
    let parsed = anabranch_lang::parse_str(text);
    match parsed.diagnostics.iter().find(|d| d.severity == Severity::Error) {
        Some(error) => Err(anyhow!("line {}: {}", error.primary.0.start().line, error.message)),
        None => parsed.protocol.context("no protocol"),
    }
}

impl Pinned {
    /// Applies the plan, and compares the result with the program.
    pub fn run(&self) -> Result<Outcome> {
        let base = parse(&self.program)?;
        let plan = plan::parse(&self.plan).map_err(|error| anyhow!("{error}"))?;
        Ok(match plan::apply(&base, &plan) {
            Err(stuck) => {
                Outcome::Refused(stuck.refusal.item.to_string(), stuck.refusal.diagnostic.to_string())
            }
            Ok(derivation) => {
                let compared = self.compare(&base, &derivation.protocol);
                Outcome::Accepted(Box::new(derivation.protocol), compared)
            }
        })
    }

    /// Compares the program with another form of it.
    pub fn compare(&self, base: &Protocol, other: &Protocol) -> Result<Compared, SetupError> {
        let run = |p: &Protocol| system((p, &with_sizes(p, &self.sizes)));
        let pair = Pair { base: run(base)?, derived: run(other)?, scope: self.scope.clone() };
        exhaustive(&pair, Budget::default())
    }

    /// The same program without the word `once`.
    pub fn without_once(&self) -> Option<Pinned> {
        let (expected, open) = self.plain.clone()?;
        let program = self.program.replace(", once;", ";");
        Some(Pinned { program, expected, open, wrong: None, plain: None, ..self.clone() })
    }

    /// Fails if the outcome is not the expected one, or the verifier cannot distinguish the wrong result from the
    /// program.
    pub fn judge(&self) -> Result<()> {
        if let Some(plain) = self.without_once() {
            plain.judge().map_err(|e| anyhow!("without `once`: {e}"))?;
        }
        let outcome = self.run()?;
        let as_expected = match (&self.expected, &outcome) {
            (Expected::Refused(item), Outcome::Refused(found, _)) => item.as_ref().is_none_or(|i| i == found),
            (Expected::Same, Outcome::Accepted(_, Ok(compared))) => compared.verdict.matched(),
            (Expected::Accepted, Outcome::Accepted(_, Err(_))) => true,
            _ => false,
        };
        if !as_expected && !self.open {
            return Err(anyhow!("wanted {:?}, but it is {outcome}", self.expected));
        }
        let Some(wrong) = &self.wrong else { return Ok(()) };
        let compared = self.compare(&parse(&self.program)?, &parse(wrong)?)?;
        match compared.verdict {
            Verdict::Counterexample(_) => Ok(()),
            _ => Err(anyhow!("the wrong form cannot be told from the program: {compared}")),
        }
    }
}

/// The plans of a page, each with the program before it.
pub fn read(page: &str) -> Result<Vec<Pinned>> {
    let mut found: Vec<Pinned> = Vec::new();
    let (mut title, mut program) = (String::new(), String::new());
    let (mut scope, mut sizes) = (Scope::default(), Vec::new());
    let (mut expected, mut plain) = (None, None);
    let mut wrong = false;
    for (line, element) in elements(page) {
        let fail = |what: &str| anyhow!("line {line}: {what}");
        match element {
            Element::Heading(heading) => title = heading.into(),
            Element::Comment(comment) => match comment.split_once(": ") {
                Some(("asks", asks)) => {
                    (scope, sizes) = parse_scope(asks).map_err(|e| fail(&e.to_string()))?
                }
                Some(("without `once`", comment)) => {
                    plain = Some(parse_expected(comment).ok_or_else(|| fail("no expectation"))?);
                }
                _ if comment == "wrong" => wrong = true,
                _ => expected = Some(parse_expected(comment).ok_or_else(|| fail("no expectation"))?),
            },
            Element::Code { language, text } => match language {
                "rust" if std::mem::take(&mut wrong) => {
                    found.last_mut().ok_or_else(|| fail("a wrong form of nothing"))?.wrong = Some(text);
                }
                "rust" => program = text,
                "toml" => {
                    let (expected, open) = expected.take().ok_or_else(|| fail("no expectation"))?;
                    found.push(Pinned {
                        title: title.clone(),
                        line,
                        program: program.clone(),
                        plan: format!("name = \"p\"\n{text}"),
                        expected,
                        open,
                        scope: scope.clone(),
                        sizes: sizes.clone(),
                        wrong: None,
                        plain: plain.take(),
                    });
                }
                _ => {}
            },
        }
    }
    Ok(found)
}

/// Parses `refused`, `refused: item`, `same` or `accepted`. The prefix `to be` marks an expectation that does not hold
/// yet.
fn parse_expected(comment: &str) -> Option<(Expected, bool)> {
    let (comment, open) = comment.strip_prefix("to be ").map_or((comment, false), |comment| (comment, true));
    let expected = match comment.split_once(": ") {
        None if comment == "refused" => Expected::Refused(None),
        None if comment == "same" => Expected::Same,
        None if comment == "accepted" => Expected::Accepted,
        Some(("refused", item)) => Expected::Refused(Some(item.into())),
        _ => return None,
    };
    Some((expected, open))
}
