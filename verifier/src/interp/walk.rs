//! The interpreter's own traversals of rules.
//!
//! They repeat those of `anabranch_lang::ir` on purpose. The interpreter is the oracle for everything that uses those, so
//! it must not inherit their bugs.

use anabranch_lang::ir::{Atom, Expr, Head, Hole, Literal, Pattern, RelId};

/// The atoms of a rule's body, each with whether it is inside `new (..)`.
pub fn atoms(body: &[Literal]) -> Vec<(&Atom, bool)> {
    let mut out = Vec::new();
    for literal in body {
        match literal {
            Literal::Atom(atom) => out.push((atom, false)),
            Literal::NewJoin(inner, _) => out.extend(atoms(inner).into_iter().map(|(atom, _)| (atom, true))),
            Literal::If(_) | Literal::Let(..) | Literal::For(..) => {}
        }
    }
    out
}

/// Appends an expression and those in its holes.
fn nested<'e>(e: &'e Expr, out: &mut Vec<&'e Expr>) {
    out.push(e);
    for hole in &e.holes {
        match hole {
            Hole::Lookup { args, .. } => args.iter().for_each(|e| nested(e, out)),
            Hole::Aggregate(a) => a.args.iter().for_each(|e| nested(e, out)),
            Hole::Unique | Hole::NowMs | Hole::Random => {}
        }
    }
}

/// Appends all expressions of a body, with those in holes, in a fixed order.
pub(crate) fn exprs_of<'e>(body: &'e [Literal], out: &mut Vec<&'e Expr>) {
    for literal in body {
        match literal {
            Literal::If(e) | Literal::Let(_, e) | Literal::For(_, e) => nested(e, out),
            Literal::NewJoin(body, _) => exprs_of(body, out),
            Literal::Atom(_) => {}
        }
    }
}

/// The lookups of an expression at any depth, each with its key.
pub fn lookups(e: &Expr) -> Vec<(RelId, &[Expr])> {
    let mut all = Vec::new();
    nested(e, &mut all);
    let holes = all.into_iter().flat_map(|e| &e.holes);
    holes
        .filter_map(|h| if let Hole::Lookup { rel, args, .. } = h { Some((*rel, &args[..])) } else { None })
        .collect()
}

/// The outermost expressions of a head.
pub(crate) fn head_exprs(head: &Head) -> Vec<&Expr> {
    match head {
        Head::Now { args, .. } | Head::Next { args, .. } => args.iter().collect(),
        Head::Delete { args, .. } => args.iter().flatten().collect(),
        Head::Send { args, to, .. } => args.iter().chain([to]).collect(),
        Head::Reply { req, args, .. } => [req].into_iter().chain(args).collect(),
        Head::Refuse { req, error: other, .. } | Head::Redirect { req, to: other, .. } => vec![req, other],
        Head::Nothing => Vec::new(),
    }
}

/// The variables of a pattern.
pub fn vars(pattern: &Pattern) -> Vec<String> {
    match pattern {
        Pattern::Var(v) => vec![v.name.clone()],
        Pattern::Nested(n) => n.vars.iter().map(|v| v.name.clone()).collect(),
        Pattern::Wild(_) | Pattern::Value(_) => Vec::new(),
    }
}
