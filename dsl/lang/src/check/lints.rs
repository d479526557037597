//! Warnings about rules that are valid, but may not mean what the author intended.

use crate::diag::Diagnostic;
use crate::expr::idents;
use crate::ir::query::head_exprs;
use crate::ir::query::{aggregates, atoms, body_exprs, bound, exprs, lookups, vars};
use crate::ir::{
    Aggregate, AggregateFn, Atom, Expr, Head, Hole, Indexed, Literal, Pattern, Place, Protocol, RelId,
    RelationKind, Rule, Var, Version,
};
use crate::resolve::typed::typed;
use crate::resolve::types::INTEGERS;
use quote::ToTokens;
use std::collections::{BTreeSet, BinaryHeap};
use syn::visit::{self, Visit};

/// Runs the lints.
pub fn check(p: &Protocol, errors: &mut Vec<Diagnostic>) {
    let p = &Indexed::new(p);
    for rule in &p.rules {
        new_and_more(p, rule, errors);
        new_count(p, rule, errors);
        new_again(p, rule, errors);
        tick_aggregate(p, rule, errors);
        same_tick(p, rule, errors);
        compares(&rule.body, Vec::new(), errors);
        unguarded(p, rule, errors);
        let block = p.in_block(rule.on.map(|(block, _)| block)).filter(|r| r.on == rule.on);
        misspelt(
            &rule.body,
            block.clone().flat_map(|r| atoms(&r.body)),
            block.chain([rule]).flat_map(exprs),
            errors,
        );
    }
    for property in &p.invariants {
        compares(&property.body, Vec::new(), errors);
        misspelt(
            &property.body,
            [].into_iter(),
            body_exprs(&property.body).into_iter().chain(&property.args),
            errors,
        );
    }
    casts(p, errors);
}

/// Warns of a probable typo, as in `paid(lot) <= confirmed(lot), closed(lto)`: a variable that occurs once joins
/// nothing. `block` has the atoms of the rules that share a prefix with this body, and `uses` has their expressions.
fn misspelt<'p>(
    body: &'p [Literal],
    block: impl Iterator<Item = (&'p Atom, bool)>,
    uses: impl Iterator<Item = &'p Expr>,
    errors: &mut Vec<Diagnostic>,
) {
    let of_atom = |(atom, _): (&'p Atom, bool)| atom.args.iter().chain(&atom.at).flat_map(bound);
    let own: Vec<&Var> = atoms(body).into_iter().flat_map(of_atom).collect();
    let (block, mut used): (Vec<&Var>, _) = (block.flat_map(of_atom).collect(), BTreeSet::new());
    uses.for_each(|e| super::unused::add_expr(e, &mut used));
    for literal in body {
        if let Literal::Let(pattern, _) | Literal::For(pattern, _) = literal {
            used.extend(vars(pattern));
        }
    }
    let letters = |name: &str| BinaryHeap::from_iter(name.chars()).into_sorted_vec();
    // Short or numbered names are often similar on purpose.
    let is_word = |name: &str| name.len() > 2 && !name.starts_with('_') && !name.contains(char::is_numeric);
    for var in own.iter().filter(|var| is_word(&var.name) && !used.contains(&var.name)) {
        let again = |other: &&Var| other.name == var.name && other.place.0.start() != var.place.0.start();
        let alike = |other: &&&Var| {
            other.name != var.name
                && is_word(&other.name)
                && (strsim::levenshtein(&other.name, &var.name) == 1
                    || letters(&other.name) == letters(&var.name))
        };
        if own.iter().filter(|other| other.name == var.name).count() == 1
            && !block.iter().any(again)
            && let Some(meant) = own.iter().find(alike)
        {
            let text = format!("`{}` stands only here, so it matches anything", var.name);
            let help = format!("did you mean `{}`? If not, write `_`", meant.name);
            errors.push(Diagnostic::warning("unused", var.place.0, text).help(help));
        }
    }
}

/// Warns of a cast such as `n as u32` on a `u64`, which silently changes values that do not fit.
fn casts(p: &Protocol, errors: &mut Vec<Diagnostic>) {
    struct Casts(Vec<(syn::Ident, String)>);
    impl<'ast> Visit<'ast> for Casts {
        fn visit_expr_cast(&mut self, cast: &'ast syn::ExprCast) {
            let mut of = &*cast.expr;
            while let syn::Expr::Paren(inner) = of {
                of = &inner.expr;
            }
            if let (syn::Expr::Path(name), syn::Type::Path(to)) = (of, &*cast.ty)
                && let (Some(name), Some(to)) = (name.path.get_ident(), to.path.get_ident())
            {
                self.0.push((name.clone(), to.to_string()));
            }
            visit::visit_expr_cast(self, cast);
        }
    }
    let size =
        |ty: &str| Some((INTEGERS.contains(&ty).then(|| ty.starts_with('i'))?, ty[1..].parse::<u32>().ok()?));
    let fits = |from: &str, to: &str| match (size(from), size(to)) {
        (Some((from, bits)), Some((to, room))) if from == to => bits <= room,
        (Some((false, bits)), Some((true, room))) => bits < room,
        (Some(_), Some(_)) => false,
        _ => true,
    };
    let mut found = Vec::new();
    for (i, rule) in p.rules.iter().enumerate() {
        let mut casts = Casts(Vec::new());
        for e in exprs(rule) {
            if let Some(e) = e.tokens.expr() {
                casts.visit_expr(e);
            }
        }
        found.extend(casts.0.into_iter().map(|(name, to)| (i, name, to)));
    }
    if found.is_empty() {
        return;
    }
    let typed = typed(p);
    for (i, name, to) in found {
        let Some(from) =
            typed.rules[i].get(&name.to_string()).map(|inferred| inferred.ty.stream().to_string())
        else {
            continue;
        };
        if !fits(&from, &to) {
            let text = format!("`as {to}` silently changes a `{from}` value that does not fit");
            errors.push(Diagnostic::warning("cast", name.span(), text).help(format!(
                "bind it in the body, `let Some(small) = {to}::try_from({name}).ok()`: then the rule passes such a value over"
            )));
        }
    }
}

/// Warns of `let Some(n) = may` where `n` is already bound. Rust would shadow `n`, but a rule compares with it.
fn compares<'p>(body: &'p [Literal], mut seen: Vec<&'p Var>, errors: &mut Vec<Diagnostic>) {
    for (at, literal) in body.iter().enumerate() {
        if let Literal::Let(_, e) | Literal::If(e) = literal {
            for hole in &e.holes {
                let Hole::Aggregate(aggregate) = hole else { continue };
                compares(&aggregate.over, seen.clone(), errors);
                scope(aggregate, &seen, &body[at + 1..], errors);
            }
        }
        let found: Vec<&Var> = match literal {
            Literal::Atom(a) if a.negated => continue,
            Literal::Atom(a) => a.args.iter().chain(&a.at).flat_map(bound).collect(),
            Literal::Let(p, _) | Literal::For(p, _) => bound(p),
            Literal::NewJoin(..) | Literal::If(_) => continue,
        };
        if let Literal::Let(..) = literal {
            for var in &found {
                let Some(first) = seen.iter().find(|v| v.name == var.name) else { continue };
                let name = &var.name;
                errors.push(
                    Diagnostic::warning(
                        "compares",
                        var.place.0,
                        format!("`{name}` is bound already, so this compares with it and binds nothing"),
                    )
                    .label(first.place.0, format!("`{name}` comes from here"))
                    .help("give the new value another name; to compare, write `if`"),
                );
            }
        }
        seen.extend(found);
    }
}

/// Warns of scoping errors in a property's `count` or `sum`: variables bound to its left are fixed, and variables bound
/// to its right are unrelated.
fn scope(aggregate: &Aggregate, before: &[&Var], behind: &[Literal], errors: &mut Vec<Diagnostic>) {
    fn of_atoms(body: &[Literal]) -> impl Iterator<Item = &Var> {
        let atoms =
            body.iter().filter_map(|literal| if let Literal::Atom(a) = literal { Some(a) } else { None });
        atoms.filter(|a| !a.negated).flat_map(|a| a.args.iter().chain(&a.at)).flat_map(bound)
    }
    let fixed = |name: &String| before.iter().find(|var| var.name == *name);
    let counted = aggregate.args.first().and_then(|arg| arg.var.as_ref());
    if let (AggregateFn::CountDistinct, Some(var)) = (aggregate.function, counted.and_then(fixed)) {
        let text = format!("`{}` is bound already, so this is 0 or 1", var.name);
        let warning = Diagnostic::warning("scope", aggregate.place.0, text);
        errors.push(warning.label(var.place.0, "it comes from here").help("count by another name"));
    }
    for inner in
        of_atoms(&aggregate.over).filter(|var| fixed(&var.name).is_none() && Some(&var.name) != counted)
    {
        if let Some(outer) = of_atoms(behind).find(|var| var.name == inner.name) {
            let text = format!("`{}` is not bound yet, so this goes through all its values", inner.name);
            let warning = Diagnostic::warning("scope", inner.place.0, text)
                .label(outer.place.0, "it is bound only here");
            errors.push(warning.help("move that atom to the left, or give one of the two another name"));
        }
    }
}

/// Warns of a fallible expression that is evaluated where the author probably assumes a guard.
fn unguarded(p: &Protocol, rule: &Rule, errors: &mut Vec<Diagnostic>) {
    let unwraps = |e: &Expr| {
        let mut words = BTreeSet::new();
        idents(e.tokens.stream(), &mut words);
        words.contains("unwrap") || words.contains("expect")
    };
    let reads = atoms(&rule.body).len() + exprs(rule).into_iter().flat_map(lookups).count();
    if let Some(e) = exprs(rule).into_iter().find(|e| unwraps(e))
        && reads > 1
        && !crate::ir::summary::has_event(p, &rule.body)
    {
        let text = "a rule without an event follows its inputs row by row: this may meet one without the other, and panic";
        errors.push(Diagnostic::warning("unguarded", e.place.0, text).help("match it: `let Some(v) = ..`"));
    }
    /// Collects the names to the right of `&&` and `||`, and in branches.
    struct Behind(BTreeSet<String>);
    impl<'ast> Visit<'ast> for Behind {
        fn visit_expr(&mut self, e: &'ast syn::Expr) {
            let behind = match e {
                syn::Expr::Binary(b) if matches!(b.op, syn::BinOp::And(_) | syn::BinOp::Or(_)) => {
                    b.right.to_token_stream()
                }
                syn::Expr::If(i) => i
                    .else_branch
                    .iter()
                    .map(|(_, e)| e.to_token_stream())
                    .chain([i.then_branch.to_token_stream()])
                    .collect(),
                _ => return visit::visit_expr(self, e),
            };
            idents(&behind, &mut self.0);
            visit::visit_expr(self, e);
        }
    }
    let fails = |key: &Expr| unwraps(key) || key.tokens.stream().to_string().contains(" - ");
    for e in exprs(rule) {
        for (i, hole) in e.holes.iter().enumerate() {
            let Hole::Lookup { args, place, .. } = hole else { continue };
            let mut behind = Behind(BTreeSet::new());
            if args.iter().any(fails)
                && let Some(parsed) = e.tokens.expr()
            {
                behind.visit_expr(parsed);
            }
            if behind.0.contains(&format!("__hole{i}")) {
                let text = "this is looked up before the expression around it is evaluated, whatever that asks first";
                errors.push(Diagnostic::warning("unguarded", place.0, text).help(
                    "give it a key in every case, as by `saturating_sub`; or write a rule for each case",
                ));
            }
        }
    }
}

/// Warns of two inputs in one body, which match only if they arrive in the same tick.
fn same_tick(p: &Protocol, rule: &Rule, errors: &mut Vec<Diagnostic>) {
    let outside = |a: &Atom| {
        !a.negated
            && matches!(
                p.relation(a.rel).kind,
                RelationKind::Message | RelationKind::Request(_) | RelationKind::Timer(_)
            )
    };
    let found: Vec<&Atom> = atoms(&rule.body).into_iter().map(|(a, _)| a).filter(|a| outside(a)).collect();
    // A self-join on a request is a tie-break within one tick.
    let ties = |a: &Atom| matches!(p.relation(a.rel).kind, RelationKind::Request(_));
    if let [first, rest @ ..] = &found[..]
        && let Some(second) = rest.iter().find(|a| a.rel != first.rel || !ties(a))
    {
        let (a, b) = (&p.relation(first.rel).name, &p.relation(second.rel).name);
        errors.push(
            Diagnostic::warning(
                "same-tick",
                second.place.0,
                format!("`{a}` and `{b}` hardly ever happen in the same tick"),
            )
            .label(first.place.0, format!("`{a}` lasts for one tick"))
            .help("keep the one that comes first in a table"),
        );
    }
}

/// Warns of `new a, b`, which misses a `b` that appears after `a`.
fn new_and_more(p: &Indexed<'_>, rule: &Rule, errors: &mut Vec<Diagnostic>) {
    let plain: Vec<&Atom> =
        rule.body.iter().filter_map(|l| if let Literal::Atom(a) = l { Some(a) } else { None }).collect();
    let drivers: Vec<&&Atom> = plain.iter().filter(|a| a.version == Version::New && !a.negated).collect();
    // With another event in the body, the rule is meant to fire at that event.
    let [new] = drivers[..] else { return };
    if plain.iter().any(|a| !a.negated && p.relation(a.rel).is_event())
        || rule.body.iter().any(|l| matches!(l, Literal::NewJoin(..)))
    {
        return;
    }
    // Another rule with the same head may handle the later row.
    let waits = |twin: &Rule, rel: RelId| {
        twin.body
            .iter()
            .any(|l| matches!(l, Literal::Atom(a) if a.rel == rel && a.version == Version::New && !a.negated))
    };
    let (mut bound, mut missed) = (new.args.iter().flat_map(vars).collect::<Vec<_>>(), Vec::new());
    for other in plain.iter().filter(|a| !a.negated && a.version == Version::Now) {
        let relation = p.relation(other.rel);
        // An atom with its whole key bound is a lookup of the current value.
        let is_known = |arg| !matches!(arg, &Pattern::Wild(_)) && vars(arg).iter().all(|v| bound.contains(v));
        let looks_up =
            relation.key.is_some_and(|key| key < other.args.len() && other.args[..key].iter().all(is_known));
        bound.extend(other.args.iter().flat_map(vars));
        // A relation that always has a row, or never changes, cannot get its row later.
        if matches!(relation.kind, RelationKind::Table | RelationKind::View)
            && !looks_up
            && !implies(p, new.rel, other.rel, &mut BTreeSet::new())
            && !consumes(p, rule, other.rel)
            && !p
                .with_atom(other.rel)
                .any(|twin| twin.head.relation() == rule.head.relation() && waits(twin, other.rel))
        {
            missed.push((other.place, &relation.name));
        }
    }
    let Some((_, b)) = missed.first() else { return };
    let a = &p.relation(new.rel).name;
    let text = format!("this happens when `{a}` becomes true, not when `{b}` does later");
    let help = format!(
        "if it is to happen again for each later row, write `new ({a}(..), {b}(..))`; if not, `#[allow(new-and-more)]`"
    );
    let warning = Diagnostic::warning("new-and-more", new.place.0, text).help(help);
    let label = |warning: Diagnostic, (place, b): &(Place, &String)| {
        warning.label(place.0, format!("a row of `{b}` that comes after is missed"))
    };
    errors.push(missed.iter().fold(warning, label));
}

/// Whether every row of `a` was derived with one of `b` in the body.
fn implies(p: &Indexed<'_>, a: RelId, b: RelId, seen: &mut BTreeSet<RelId>) -> bool {
    if a == b {
        return true;
    }
    if !seen.insert(a) {
        return false;
    }
    let rules: Vec<&Rule> =
        p.with_head(a).filter(|r| matches!(r.head, Head::Now { .. } | Head::Next { .. })).collect();
    !rules.is_empty()
        && rules
            .iter()
            .all(|r| atoms(&r.body).iter().any(|(atom, _)| !atom.negated && implies(p, atom.rel, b, seen)))
}

/// Whether this rule, or another with the same trigger, deletes from `table`. The rule is then meant for the existing
/// rows.
fn consumes(p: &Indexed<'_>, rule: &Rule, table: RelId) -> bool {
    let drivers = |r: &Rule| -> BTreeSet<RelId> {
        let drives = |a: &&Atom| !a.negated && (a.version == Version::New || p.relation(a.rel).is_event());
        atoms(&r.body).into_iter().map(|(a, _)| a).filter(drives).map(|a| a.rel).collect()
    };
    let deletes = |r: &&Rule| matches!(r.head, Head::Delete { .. });
    let (group, own) = (rule.on.map(|(g, _)| g), drivers(rule));
    let together = |r: &Rule| {
        r == rule || group.is_some() && r.on.map(|(g, _)| g) == group || !own.is_empty() && drivers(r) == own
    };
    p.with_head(table).filter(deletes).any(together)
}

/// Warns of `new v(k, n), if n == 3`, because the count may go from 2 to 4 in one tick.
fn new_count(p: &Indexed<'_>, rule: &Rule, errors: &mut Vec<Diagnostic>) {
    for (atom, joined) in atoms(&rule.body) {
        if atom.negated || !(joined || atom.version == Version::New) {
            continue;
        }
        let Some(by) =
            p.with_head(atom.rel).find(|r| matches!(r.head, Head::Now { .. }) && !aggregates(r).is_empty())
        else {
            continue;
        };
        let Head::Now { args, .. } = &by.head else { continue };
        for (pattern, arg) in atom.args.iter().zip(args) {
            let counts = arg.holes.iter().any(|h| {
                matches!(h, crate::ir::Hole::Aggregate(a) if matches!(a.function, AggregateFn::Count | AggregateFn::CountDistinct | AggregateFn::Sum))
            });
            if !counts {
                continue;
            }
            let tested = match pattern {
                Pattern::Value(e) => Some(e.place),
                Pattern::Var(v) => conditions(&rule.body)
                    .find(|e| matches!(e.tokens.expr(), Some(parsed) if tests_equal(parsed, &v.name)))
                    .map(|e| e.place),
                _ => None,
            };
            if let Some(place) = tested {
                let name = &p.relation(atom.rel).name;
                errors.push(
                    Diagnostic::warning("new-count", place.0, format!("the count in `{name}` can jump over this value within one tick"))
                        .label(by.place.0, "it is counted here")
                        .label(atom.place.0, "only counts at the end of a tick are seen here")
                        .help(format!("name the threshold as a view, `view enough(..) <= {name}(.., n), if n >= ..`, and use `new enough(..)`")),
                );
            }
        }
    }
}

/// Warns of `new v(k)` where the view reads a variable but omits its value. Each assignment deletes and reinserts the
/// row.
fn new_again(p: &Indexed<'_>, rule: &Rule, errors: &mut Vec<Diagnostic>) {
    let assigned = |rel: RelId| {
        matches!(p.relation(rel).kind, RelationKind::Var(_))
            && p.with_head(rel).any(|r| matches!(r.head, Head::Next { .. }))
    };
    for (atom, joined) in atoms(&rule.body) {
        if atom.negated || joined || atom.version != Version::New {
            continue;
        }
        for by in p.with_head(atom.rel) {
            let Head::Now { rel, args } = &by.head else { continue };
            if !matches!(p.relation(*rel).kind, RelationKind::View) {
                continue;
            }
            // The variables that the view's rows depend on, including through `let` and `for`.
            let mut names = BTreeSet::new();
            args.iter().for_each(|arg| idents(arg.tokens.stream(), &mut names));
            for literal in by.body.iter().rev() {
                if let Literal::Let(p, e) | Literal::For(p, e) = literal
                    && bound(p).iter().any(|var| names.contains(&var.name))
                {
                    idents(e.tokens.stream(), &mut names);
                }
            }
            let kept = |var: &Var| names.contains(&var.name);
            let hidden = |(a, _): &(&Atom, bool)| {
                assigned(a.rel)
                    && !a.negated
                    && a.version == Version::Now
                    && a.args.iter().flat_map(bound).any(|v| !kept(v))
            };
            if let Some((variable, _)) = atoms(&by.body).into_iter().find(hidden) {
                let (view, variable_name) = (&p.relation(atom.rel).name, &p.relation(variable.rel).name);
                errors.push(
                    Diagnostic::warning(
                        "new-again",
                        atom.place.0,
                        format!("this happens each time that `{variable_name}` gets a value with which `{view}` holds"),
                    )
                    .label(variable.place.0, format!("a row of `{view}` goes with the old value, and comes with the new one"))
                    .help(format!("keep what `{view}` says in a table, and use `new` of the table")),
                );
            }
        }
    }
}

fn conditions(body: &[Literal]) -> Box<dyn Iterator<Item = &crate::ir::Expr> + '_> {
    Box::new(body.iter().flat_map(|l| -> Box<dyn Iterator<Item = &crate::ir::Expr>> {
        match l {
            Literal::If(e) => Box::new(std::iter::once(e)),
            Literal::NewJoin(inner, _) => conditions(inner),
            _ => Box::new(std::iter::empty()),
        }
    }))
}

fn tests_equal(expr: &syn::Expr, name: &str) -> bool {
    let is = |e: &syn::Expr| matches!(e, syn::Expr::Path(p) if p.path.is_ident(name));
    match expr {
        syn::Expr::Paren(p) => tests_equal(&p.expr, name),
        syn::Expr::Binary(b) => match b.op {
            syn::BinOp::Eq(_) => is(&b.left) || is(&b.right),
            syn::BinOp::And(_) | syn::BinOp::Or(_) => {
                tests_equal(&b.left, name) || tests_equal(&b.right, name)
            }
            _ => false,
        },
        _ => false,
    }
}

/// Warns of `count` or `sum` directly over messages or requests, which covers only the arrivals of one tick.
fn tick_aggregate(p: &Indexed<'_>, rule: &Rule, errors: &mut Vec<Diagnostic>) {
    let counting = aggregates(rule)
        .into_iter()
        .find(|a| matches!(a.function, AggregateFn::Count | AggregateFn::CountDistinct | AggregateFn::Sum));
    let Some(counting) = counting else { return };
    if matches!(&rule.head, Head::Now { rel, .. } if matches!(p.relation(*rel).kind, RelationKind::View)) {
        // A view over an event is an error already.
        return;
    }
    // It is fine to add a tick's sum to a running total.
    let adds = |rel: RelId, r: &Rule| {
        matches!(r.head, Head::Next { .. }) && atoms(&r.body).iter().any(|(a, _)| a.rel == rel)
    };
    let reads = |rel: RelId| adds(rel, rule) || exprs(rule).into_iter().flat_map(lookups).any(|l| l.0 == rel);
    let grows = |rel: RelId, r: &Rule| {
        let own = |head: RelId| adds(head, r) || exprs(r).into_iter().flat_map(lookups).any(|l| l.0 == head);
        adds(rel, r) && (counting.function == AggregateFn::Sum || r.head.relation().is_some_and(own))
    };
    if matches!(&rule.head, Head::Now { rel, .. } if p.with_atom(*rel).any(|r| grows(*rel, r)))
        || matches!(&rule.head, Head::Next { rel, .. } if reads(*rel))
    {
        return;
    }
    let by = |var: &Var| head_exprs(&rule.head).iter().any(|e| e.var.as_ref() == Some(&var.name));
    // An input may only query a count of state. Another arrival then has its own group, or changes nothing.
    let counts_state = atoms(&rule.body).iter().any(|(a, _)| !a.negated && !p.relation(a.rel).is_event());
    let asks = |arg: &Pattern| match arg {
        Pattern::Var(var) => by(var),
        Pattern::Wild(_) => counting.function == AggregateFn::CountDistinct,
        Pattern::Value(_) => true,
        Pattern::Nested(_) => false,
    };
    let arrives = |a: &&Atom| match &p.relation(a.rel).kind {
        _ if a.negated || counts_state && a.args.iter().all(asks) => false,
        // All data of one request arrives in the same tick.
        RelationKind::Request(_) => !matches!(a.args.first(), Some(Pattern::Var(req)) if by(req)),
        kind => matches!(kind, RelationKind::Message),
    };
    let found = atoms(&rule.body).into_iter().map(|(a, _)| a).find(arrives);
    if let Some(atom) = found {
        let name = &p.relation(atom.rel).name;
        errors.push(
            Diagnostic::warning(
                "tick-aggregate",
                counting.place.0,
                "this covers one tick only: what arrives in the next one is counted afresh",
            )
            .label(atom.place.0, format!("`{name}` lasts for one tick"))
            .help(format!("keep `{name}` in a table and aggregate over that in a view")),
        );
    }
}
