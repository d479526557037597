//! Finds key conflicts that are statically evident: rules with the same body and key, but different constant values.

use super::requests::literal_text;
use crate::diag::Diagnostic;
use crate::ir::{Expr, Head, Protocol, RelId, Relation, Rule};
use crate::keys::{Keys, Span};
use std::collections::BTreeMap;

/// Reports pairs of rules that always conflict on a key.
pub fn check(p: &Protocol, errors: &mut Vec<Diagnostic>) {
    // The rules seen so far with their arguments, grouped by relation, operator, role and body.
    let mut alike: BTreeMap<_, Vec<(&Rule, &[Expr])>> = BTreeMap::new();
    for b in &p.rules {
        let Some((rel, op, right)) = write(&b.head) else { continue };
        let Some(key) = p.relation(rel).key else { continue };
        if p.relation(rel).columns.iter().any(|c| c.lattice.is_some()) {
            continue;
        }
        let body: Vec<String> = b.body.iter().map(literal_text).collect();
        let earlier = alike.entry((rel, op, b.role, body)).or_default();
        for &(a, left) in earlier.iter() {
            let same_key =
                left.iter().zip(right).take(key).all(|(x, y)| text(x) == text(y) && x.holes.is_empty());
            let conflict = left
                .iter()
                .zip(right)
                .skip(key)
                .find(|(x, y)| literal(x) && literal(y) && text(x) != text(y));
            if let (true, Some((x, y))) = (same_key, conflict) {
                let name = &p.relation(rel).name;
                errors.push(
                    Diagnostic::error(
                        "contradicting-keys",
                        y.place.0,
                        format!(
                            "two rules give `{name}` different values under one key, whenever both happen"
                        ),
                    )
                    .label(a.place.0, format!("this rule gives {}", text(x)))
                    .label(b.place.0, format!("this rule gives {}", text(y)))
                    .label(p.relation(rel).place.0, format!("`{name}` has one row per key")),
                );
            }
        }
        earlier.push((b, right));
    }
}

/// Reports timers whose columns do not determine their computed durations.
pub fn timers(p: &Protocol, errors: &mut Vec<Diagnostic>) {
    let varies = |r: &Relation| r.named() < r.columns.len();
    if !p.relations.iter().any(varies) {
        return;
    }
    let keys = Keys::of(p);
    for (i, timer) in p.relations.iter().enumerate().filter(|(_, r)| varies(r)) {
        let determined = keys.columns(RelId(i as u32), &(0..timer.named()).collect(), Span::Tick);
        if let Some(open) = (timer.named()..timer.columns.len()).find(|c| !determined.contains(c)) {
            errors.push(
                Diagnostic::error(
                    "timer",
                    timer.columns[open].place.0,
                    format!("one row of `{}` may have several durations", timer.name),
                )
                .label(timer.place.0, "its columns do not tell which")
                .help("give the timer a column that does, such as the duration, or the table after `while` a key"),
            );
        }
    }
}

fn write(head: &Head) -> Option<(RelId, &'static str, &[Expr])> {
    match head {
        Head::Now { rel, args } => Some((*rel, "<=", args)),
        Head::Next { rel, args } => Some((*rel, "<+", args)),
        Head::Send { rel, args, .. } => Some((*rel, "<~", args)),
        _ => None,
    }
}

fn text(e: &Expr) -> String {
    e.tokens.stream().to_string()
}

fn literal(e: &Expr) -> bool {
    e.holes.is_empty() && matches!(e.tokens.expr(), Some(syn::Expr::Lit(_)))
}
