//! Reads the handwritten pairs of programs in `pairs.md`: incorrect rewrites, and correct ones for comparison.

use crate::page::{Element, elements, parse_scope};
use anabranch_verifier::equivalence::Pair;
use anabranch_verifier::model::{Scope, SetupError, System};

/// A pair of programs and the expected verdict.
#[derive(Clone, Debug)]
pub struct Handwritten {
    /// What the pair demonstrates.
    pub name: &'static str,
    /// Whether `derived` is a correct rewrite of `base`.
    pub correct: bool,
    /// The original program.
    pub base: String,
    /// The rewritten program.
    pub derived: String,
    /// The requests and faults.
    pub scope: Scope,
}

impl Handwritten {
    /// Builds the pair, on the plan executor if `planned` and otherwise on the reference interpreter.
    pub fn pair(&self, planned: bool) -> Result<Pair, SetupError> {
        let system = |text: &str| {
            let full = format!("protocol p;\n{text}");
            // If the program has errors, `System` reports them.
            let instances = vec![1; anabranch_lang::parse_str(&full).protocol.map_or(0, |p| p.roles.len())];
            let system = match planned {
                true => System::planned(&full, &instances)?,
                false => System::interpreted(&full, &instances)?,
            };
            let protocol = system.protocol.clone();
            let mut partitioned = protocol.roles.iter().filter(|r| r.partitioned);
            partitioned.try_fold(system, |system, role| system.partitioned(&role.name, 2))
        };
        Ok(Pair { base: system(&self.base)?, derived: system(&self.derived)?, scope: self.scope.clone() })
    }
}

/// Returns all pairs.
///
/// # Panics
/// If `pairs.md` is malformed.
pub fn all() -> Vec<Handwritten> {
    let mut pairs = Vec::new();
    let (mut name, mut base, mut scope, mut verdict) = ("", String::new(), Scope::default(), None);
    for (line, element) in elements(include_str!("../pairs.md")) {
        match element {
            Element::Heading(heading) => name = heading,
            Element::Comment("same") => verdict = Some(true),
            Element::Comment("wrong") => verdict = Some(false),
            Element::Comment(comment) => match comment.strip_prefix("asks: ").map(parse_scope) {
                Some(Ok((parsed, sizes))) if sizes.is_empty() => scope = parsed,
                _ => panic!(
                    "pairs.md, line {line}: expected `same`, `wrong`, or `asks` with requests and faults"
                ),
            },
            Element::Code { text, .. } => match verdict.take() {
                Some(correct) => {
                    pairs.push(Handwritten {
                        name,
                        correct,
                        base: base.clone(),
                        derived: text,
                        scope: scope.clone(),
                    });
                }
                None => base = text,
            },
        }
    }
    assert!(!pairs.is_empty(), "pairs.md has no pairs");
    pairs
}
