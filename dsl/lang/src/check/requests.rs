//! Warns of requests that may be lost: in some state, no rule responds to them or stores them.
//!
//! A rule handles every request if nothing else in its body can fail. Otherwise its other literals are treated as
//! propositions, and the rules together must cover all cases. For example, `running(_)` and `!running(_)` do, as do
//! `if n > 0` and `0`, or `Some(k)` and `None`. A literal that the analysis does not understand is an opaque
//! proposition. Two of those may be complements, so they suppress the warning to avoid a false positive.

use crate::diag::Diagnostic;
use crate::expr::is_constant;
use crate::ir::query::{is_fresh, vars};
use crate::ir::{Atom, Head, Indexed, Literal, Pattern, Protocol, RelId, RelationKind, Rule, Version};
use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// Reports responses to the wrong request, and names that collide with the typed client.
pub fn wrong(p: &Protocol, errors: &mut Vec<Diagnostic>) {
    p.rules.iter().for_each(|rule| wrong_request(p, rule, errors));
    let connects =
        p.relations.iter().filter(|r| r.name == "connect" && matches!(r.kind, RelationKind::Request(_)));
    let types =
        p.roles.iter().map(|r| (&r.name, r.place)).chain(p.aliases.iter().map(|a| (&a.name, a.place)));
    for (name, place) in
        connects.map(|r| (&r.name, r.place)).chain(types.filter(|(name, _)| *name == "Client"))
    {
        errors.push(Diagnostic::error(
            "reserved",
            place.0,
            format!("`{name}` is a name of the protocol's typed client"),
        ));
    }
}

/// Warns of requests that may get lost.
pub fn lost(p: &Protocol, errors: &mut Vec<Diagnostic>) {
    let p = &Indexed::new(p);
    let never_empty = &never_empty(p);
    for (i, relation) in p.relations.iter().enumerate() {
        let RelationKind::Request(_) = relation.kind else { continue };
        let id = RelId(i as u32);
        let answered = p
            .with_head(id)
            .any(|r| matches!(r.head, Head::Reply { .. } | Head::Refuse { .. } | Head::Redirect { .. }));
        if !answered {
            errors.push(
                Diagnostic::warning(
                    "lost-request",
                    relation.place.0,
                    format!("no rule answers `{}`", relation.name),
                )
                .help(format!("`reply {}(req, ..) <~ ..`", relation.name)),
            );
            continue;
        }
        let takers: Vec<(&Rule, &Atom)> = p.with_atom(id).filter_map(|r| Some((r, driver(r, id)?))).collect();
        if takers.is_empty() {
            // Reported as unused.
            continue;
        }
        let filled = &Filled { never_empty, fed: fed(p, id) };
        let mut cases: Vec<Guard> = takers.iter().flat_map(|(r, a)| guards(p, filled, r, a)).collect();
        let own = cases.len();
        // A rule with `!hit(req, _)` is complemented by any rule that handles every `hit`.
        for (rule, request) in &takers {
            let names = columns(request);
            for literal in &rule.body {
                if let Literal::Atom(a) = literal
                    && a.negated
                    && taken(p, never_empty, a.rel)
                {
                    let conditions = BTreeMap::from([(atom_text(a, &names), true)]);
                    cases.push(Guard { conditions, ..Guard::default() });
                }
            }
        }
        // A row that is absent now was also absent before, so a rule with `!old t(k)` covers `!t(k)` too.
        for (rule, _) in &takers {
            let mut now = (*rule).clone();
            for literal in &mut now.body {
                if let Literal::Atom(a) = literal
                    && a.negated
                    && a.version == Version::Old
                    && p.relation(a.rel).is_table()
                {
                    a.version = Version::Now;
                }
            }
            cases.extend(
                driver(&now, id)
                    .filter(|_| now != **rule)
                    .into_iter()
                    .flat_map(|request| guards(p, filled, &now, request)),
            );
        }
        if !covers(&cases) && are_independent(&cases[..own]) && !tests_may_be_complementary(p, &takers) {
            let mut warning = Diagnostic::warning(
                "lost-request",
                relation.place.0,
                format!(
                    "`{}` may be neither answered nor kept: in some state, no rule takes it",
                    relation.name
                ),
            );
            for (rule, _) in &takers {
                warning = warning.label(rule.place.0, "this rule takes it under conditions");
            }
            errors.push(
                warning.help("add a rule for the other cases: refuse it, redirect it, or keep it in a table"),
            );
        }
    }
}

/// Reports a response to the wrong request, such as `reply get(req, ..) <~ put(req, ..)`.
fn wrong_request(p: &Protocol, rule: &Rule, errors: &mut Vec<Diagnostic>) {
    let (Head::Reply { rel, req, .. } | Head::Refuse { rel, req, .. } | Head::Redirect { rel, req, .. }) =
        &rule.head
    else {
        return;
    };
    let Some(name) = &req.var else { return };
    let asks = |a: &&Atom| {
        !a.negated
            && matches!(p.relation(a.rel).kind, RelationKind::Request(_))
            && matches!(a.args.first(), Some(Pattern::Var(v)) if v.name == *name)
    };
    let found: Vec<&Atom> =
        crate::ir::query::atoms(&rule.body).into_iter().map(|(a, _)| a).filter(asks).collect();
    if let (Some(other), false) = (found.first(), found.iter().any(|a| a.rel == *rel)) {
        let (answered, asked) = (&p.relation(*rel).name, &p.relation(other.rel).name);
        errors.push(
            Diagnostic::error(
                "wrong-request",
                req.place.0,
                format!("`{name}` asks `{asked}`, but this answers `{answered}`"),
            )
            .label(other.place.0, format!("`{name}` comes from here"))
            .help(format!("the answer to `{asked}` is written `reply {asked}({name}, ..)`")),
        );
    }
}

/// Whether some rule handles every fact of an event. That rule may also read relations that every rule deriving the
/// event reads.
fn taken(p: &Indexed<'_>, never_empty: &BTreeSet<RelId>, event: RelId) -> bool {
    if !p.relation(event).is_event() {
        return false;
    }
    let filled = &Filled { never_empty, fed: fed(p, event) };
    let writers = || p.with_head(event).filter(|rule| matches!(rule.head, Head::Now { .. }));
    let known = |literal: &Literal| match literal {
        Literal::Atom(a) if !a.negated && a.rel != event => {
            writers().next().is_some() && writers().all(|rule| driver(rule, a.rel).is_some())
        }
        _ => false,
    };
    let takes = |rule: &Rule| {
        let mut rule = rule.clone();
        rule.body.retain(|literal| !known(literal));
        driver(&rule, event).is_some_and(|a| guard(p, filled, &rule, a).is_empty())
    };
    p.with_atom(event).any(|rule| driver(rule, event).is_some() && takes(rule))
}

fn driver(rule: &Rule, rel: RelId) -> Option<&Atom> {
    rule.body.iter().find_map(|l| match l {
        Literal::Atom(a) if a.rel == rel && !a.negated && a.version == Version::Now => Some(a),
        _ => None,
    })
}

/// The conjunction of conditions that a rule imposes besides the request.
#[derive(Clone, Default)]
struct Guard {
    /// Propositions by their text, in which the request's columns have the names `#0`, `#1` …
    conditions: BTreeMap<String, bool>,
    /// Tests on single values, each with the text of the value.
    tests: Vec<(String, Test)>,
    /// The propositions about tables, which may hold any rows.
    stored: BTreeSet<String>,
}

/// Whether every combination of conditions is possible: the guards differ only in tables, in the request's columns, and
/// in at most one other proposition.
fn are_independent(guards: &[Guard]) -> bool {
    let others = |guard: &'_ Guard| -> BTreeSet<String> {
        let conditions = guard.conditions.keys().filter(|text| !guard.stored.contains(*text));
        let tested = guard.tests.iter().map(|(value, _)| value);
        let is_column = |value: &str| value.strip_prefix('#').is_some_and(|n| n.parse::<usize>().is_ok());
        conditions.chain(tested.filter(|value| !is_column(value))).cloned().collect()
    };
    let all: Vec<BTreeSet<String>> = guards.iter().map(others).collect();
    let differing = all.iter().flatten().filter(|text| !all.iter().all(|of_one| of_one.contains(*text)));
    differing.collect::<BTreeSet<_>>().len() < 2
}

/// Whether the rules test one table in ways that may be complementary: with two values in a column, or with an atom and
/// a lookup.
fn tests_may_be_complementary(p: &Protocol, takers: &[(&Rule, &Atom)]) -> bool {
    let all = takers.iter().flat_map(|(rule, _)| crate::ir::query::atoms(&rule.body)).map(|(a, _)| a);
    let state: Vec<&Atom> = all.filter(|a| !p.relation(a.rel).is_event()).collect();
    let asks = |pattern: &Pattern| matches!(pattern, Pattern::Value(_) | Pattern::Nested(_));
    let differ = |(x, y): (&Pattern, &Pattern)| asks(x) && asks(y) && pattern_text(x) != pattern_text(y);
    let conditions = takers.iter().flat_map(|(rule, _)| &rule.body).filter_map(|literal| match literal {
        Literal::If(e) | Literal::Let(_, e) => Some(e),
        _ => None,
    });
    let looked_up: BTreeSet<RelId> = conditions.flat_map(crate::ir::query::lookups).map(|l| l.0).collect();
    let twin = |a: &Atom, b: &Atom| a.rel == b.rel && a.args.iter().zip(&b.args).any(differ);
    state.iter().any(|a| looked_up.contains(&a.rel) || state.iter().any(|b| twin(a, b)))
}

/// Whether a pattern is irrefutable: it has only tuples, structs and fresh variables.
fn takes_all(pattern: &Pattern, seen: &[String]) -> bool {
    fn whole(pattern: &syn::Pat) -> bool {
        match pattern {
            syn::Pat::Wild(_) | syn::Pat::Rest(_) => true,
            syn::Pat::Ident(name) => name.subpat.is_none() && !is_constant(&name.ident),
            syn::Pat::Paren(inner) => whole(&inner.pat),
            syn::Pat::Tuple(tuple) => tuple.elems.iter().all(whole),
            syn::Pat::Struct(s) => s.path.segments.len() == 1 && s.fields.iter().all(|f| whole(&f.pat)),
            _ => false,
        }
    }
    let Pattern::Nested(nested) = pattern else { return is_fresh(pattern, seen) };
    let parsed = syn::parse::Parser::parse2(syn::Pat::parse_single, nested.tokens.stream().clone());
    parsed.is_ok_and(|parsed| whole(&parsed)) && vars(pattern).iter().all(|v| !seen.contains(v))
}

/// The relations that are assumed to have rows in the tick of a request.
struct Filled<'a> {
    /// See [`never_empty`].
    never_empty: &'a BTreeSet<RelId>,
    /// See [`fed`].
    fed: BTreeSet<RelId>,
}

/// The relations that always have a row.
fn never_empty(p: &Indexed<'_>) -> BTreeSet<RelId> {
    use RelationKind::{Instances, MachineNext, Var, View};
    let all = (0..p.relations.len() as u32).map(RelId);
    let mut found: BTreeSet<RelId> =
        all.filter(|rel| matches!(p.relation(*rel).kind, Var(_) | MachineNext(_) | Instances(_))).collect();
    let mut open: Vec<&Rule> = p.rules.iter().collect();
    while let Some(rule) = open.pop() {
        let Some(view) = rule.head.relation().filter(|rel| matches!(p.relation(*rel).kind, View)) else {
            continue;
        };
        let holds = rule.body.iter().all(|literal| match literal {
            Literal::Atom(a) => {
                !a.negated && found.contains(&a.rel) && a.args.iter().all(|arg| takes_all(arg, &[]))
            }
            Literal::Let(pattern, _) => takes_all(pattern, &[]),
            _ => false,
        });
        if holds && found.insert(view) {
            open.extend(p.with_atom(view));
        }
    }
    found
}

/// The state that may get rows from a request in its own tick.
fn fed(p: &Indexed<'_>, request: RelId) -> BTreeSet<RelId> {
    let (mut fed, mut open) = (BTreeSet::from([request]), vec![request]);
    while let Some(read) = open.pop() {
        for rule in p.with_atom(read).filter(|rule| driver(rule, read).is_some()) {
            if let Head::Now { rel, .. } = rule.head
                && fed.insert(rel)
            {
                open.push(rel);
            }
        }
    }
    fed.retain(|rel| !p.relation(*rel).is_event());
    fed
}

/// A test that a rule applies to a value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Test {
    /// The value has this constructor, with any contents. `true` and `false` count as constructors.
    Variant(String),
    /// Comparing the value with the number gives one of these orderings.
    Compares(Vec<Ordering>, i128),
}

impl Guard {
    fn is_empty(&self) -> bool {
        self.conditions.is_empty() && self.tests.is_empty()
    }

    /// Adds the condition that `value` matches `pattern`.
    fn matches(&mut self, value: &str, pattern: &Pattern, names: &Names) {
        let tokens = match pattern {
            Pattern::Wild(_) | Pattern::Var(_) => return,
            Pattern::Value(e) => e.tokens.stream(),
            Pattern::Nested(n) => n.tokens.stream(),
        };
        match test(tokens) {
            Some(test) => self.tests.push((value.into(), test)),
            None => drop(self.conditions.insert(format!("{value} is {}", names.text(tokens)), true)),
        }
    }

    /// Adds the condition that `e` equals `truth`. Propositions are normalised, so that negations and opposite
    /// comparisons share one text.
    fn holds(&mut self, e: &syn::Expr, truth: bool, names: &Names) {
        let text = |e: &syn::Expr| names.text(&e.to_token_stream());
        let mut assume = |text: String, truth: bool| {
            self.conditions.insert(text, truth);
        };
        match e {
            syn::Expr::Paren(p) => self.holds(&p.expr, truth, names),
            syn::Expr::Unary(u) if matches!(u.op, syn::UnOp::Not(_)) => self.holds(&u.expr, !truth, names),
            syn::Expr::Binary(b) if truth == matches!(b.op, syn::BinOp::And(_)) && joins(&b.op) => {
                self.holds(&b.left, truth, names);
                self.holds(&b.right, truth, names);
            }
            syn::Expr::Binary(b) => {
                let (l, r) = (text(&b.left), text(&b.right));
                if let Some(orders) = orders(&b.op, truth) {
                    if let Some(n) = number(&b.right) {
                        return self.tests.push((l, Test::Compares(orders, n)));
                    }
                    if let Some(n) = number(&b.left) {
                        let orders = orders.into_iter().map(Ordering::reverse).collect();
                        return self.tests.push((r, Test::Compares(orders, n)));
                    }
                }
                match b.op {
                    syn::BinOp::Lt(_) => assume(format!("{l} < {r}"), truth),
                    syn::BinOp::Ge(_) => assume(format!("{l} < {r}"), !truth),
                    syn::BinOp::Gt(_) => assume(format!("{r} < {l}"), truth),
                    syn::BinOp::Le(_) => assume(format!("{r} < {l}"), !truth),
                    syn::BinOp::Eq(_) => assume(format!("{l} == {r}"), truth),
                    syn::BinOp::Ne(_) => assume(format!("{l} == {r}"), !truth),
                    _ => assume(text(e), truth),
                }
            }
            syn::Expr::Path(_) => self.tests.push((text(e), Test::Variant(truth.to_string()))),
            e => assume(text(e), truth),
        }
    }
}

fn joins(op: &syn::BinOp) -> bool {
    matches!(op, syn::BinOp::And(_) | syn::BinOp::Or(_))
}

/// The orderings of its operands for which a comparison evaluates to `truth`.
fn orders(op: &syn::BinOp, truth: bool) -> Option<Vec<Ordering>> {
    use Ordering::{Equal, Greater, Less};
    let all = match op {
        syn::BinOp::Lt(_) => vec![Less],
        syn::BinOp::Le(_) => vec![Less, Equal],
        syn::BinOp::Eq(_) => vec![Equal],
        syn::BinOp::Ne(_) => vec![Less, Greater],
        syn::BinOp::Ge(_) => vec![Equal, Greater],
        syn::BinOp::Gt(_) => vec![Greater],
        _ => return None,
    };
    Some([Less, Equal, Greater].into_iter().filter(|o| all.contains(o) == truth).collect())
}

fn number(e: &syn::Expr) -> Option<i128> {
    match e {
        syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Int(n), .. }) => n.base10_parse().ok(),
        syn::Expr::Unary(u) if matches!(u.op, syn::UnOp::Neg(_)) => Some(-number(&u.expr)?),
        syn::Expr::Paren(p) => number(&p.expr),
        _ => None,
    }
}

/// The test that a pattern performs, if it is a single test.
fn test(pattern: &TokenStream) -> Option<Test> {
    let whole = |p: &syn::Pat| matches!(p, syn::Pat::Wild(_) | syn::Pat::Rest(_) | syn::Pat::Ident(_));
    let name = |p: &syn::Path| p.to_token_stream().to_string();
    match syn::parse::Parser::parse2(syn::Pat::parse_single, pattern.clone()).ok()? {
        syn::Pat::Lit(syn::ExprLit { lit: syn::Lit::Bool(b), .. }) => {
            Some(Test::Variant(b.value.to_string()))
        }
        syn::Pat::Lit(lit) => Some(Test::Compares(vec![Ordering::Equal], number(&syn::Expr::Lit(lit))?)),
        syn::Pat::Ident(i) if i.subpat.is_none() => Some(Test::Variant(i.ident.to_string())),
        syn::Pat::Path(p) => Some(Test::Variant(name(&p.path))),
        syn::Pat::TupleStruct(t) if t.elems.iter().all(whole) => Some(Test::Variant(name(&t.path))),
        syn::Pat::Struct(s) if s.fields.iter().all(|f| whole(&f.pat)) => Some(Test::Variant(name(&s.path))),
        _ => None,
    }
}

/// Maps a rule's variables to the request's columns, so that rules with different variable names can be compared.
struct Names(BTreeMap<String, String>);

impl Names {
    /// The text of `tokens`, with variables replaced by their column names.
    fn text(&self, tokens: &TokenStream) -> String {
        let word = |tree: TokenTree| match tree {
            TokenTree::Ident(i) => {
                let name = i.to_string();
                self.0.get(&name).cloned().unwrap_or(name)
            }
            TokenTree::Group(g) => format!("{:?}({})", g.delimiter(), self.text(&g.stream())),
            other => other.to_string(),
        };
        tokens.clone().into_iter().map(word).collect::<Vec<_>>().join(" ")
    }
}

/// The names of a request's columns in a rule.
fn columns(request: &Atom) -> Names {
    let mut names = BTreeMap::new();
    for (i, pattern) in request.args.iter().enumerate() {
        if let Pattern::Var(v) = pattern {
            names.entry(v.name.clone()).or_insert_with(|| format!("#{i}"));
        }
    }
    Names(names)
}

/// The guards under which a rule handles a request: one for each side of an `if a || b`.
fn guards(p: &Protocol, filled: &Filled<'_>, rule: &Rule, request: &Atom) -> Vec<Guard> {
    fn sides(e: syn::Expr) -> Vec<syn::Expr> {
        match e {
            syn::Expr::Binary(b) if matches!(b.op, syn::BinOp::Or(_)) => {
                [*b.left, *b.right].into_iter().flat_map(sides).collect()
            }
            e => vec![e],
        }
    }
    let either = rule.body.iter().enumerate().find_map(|(place, literal)| match literal {
        Literal::If(e) if e.holes.is_empty() => {
            Some((place, sides(e.tokens.expr()?.clone()))).filter(|(_, sides)| sides.len() > 1)
        }
        _ => None,
    });
    let Some((place, sides)) = either else { return vec![guard(p, filled, rule, request)] };
    let case = |side: syn::Expr| {
        let mut rule = rule.clone();
        if let Literal::If(e) = &mut rule.body[place] {
            e.tokens = crate::ir::Tokens::new(side.to_token_stream());
        }
        driver(&rule, request.rel).map(|request| guard(p, filled, &rule, request))
    };
    sides.into_iter().filter_map(case).collect()
}

/// The conditions under which a rule handles the request.
fn guard(p: &Protocol, filled: &Filled<'_>, rule: &Rule, request: &Atom) -> Guard {
    let mut guard = Guard::default();
    let mut seen: Vec<String> = Vec::new();
    let names = columns(request);
    for (i, pattern) in request.args.iter().enumerate() {
        let place = format!("#{i}");
        match pattern {
            // A column that equals an earlier one.
            Pattern::Var(v) if names.0[&v.name] != place => {
                guard.conditions.insert(format!("{} == {place}", names.0[&v.name]), true);
            }
            pattern if takes_all(pattern, &seen) => {}
            pattern => guard.matches(&place, pattern, &names),
        }
        seen.extend(vars(pattern));
    }
    let assume = |guard: &mut Guard, literal: &Literal, names: &Names| {
        let text = literal_text(literal).parse::<TokenStream>();
        let text = text.map_or_else(|_| literal_text(literal), |t| names.text(&t));
        guard.conditions.insert(text, true);
    };
    for literal in &rule.body {
        match literal {
            Literal::Atom(a) if std::ptr::eq(a, request) => {}
            Literal::Atom(a) => {
                let always = filled.never_empty.contains(&a.rel)
                    && a.version != Version::New
                    && !a.negated
                    && a.args.iter().all(|pat| takes_all(pat, &seen));
                let is_own_req =
                    |arg| vars(arg).iter().any(|v| names.0.get(v).is_some_and(|name| name == "#0"));
                let state = !p.relation(a.rel).is_event();
                // A request that is in some state is already stored. Rows that the request itself writes are assumed to
                // exist.
                let settled = match a.negated {
                    true => state && a.args.iter().any(is_own_req),
                    false => a.version == Version::Now && filled.fed.contains(&a.rel),
                };
                if !always && !settled {
                    let text = atom_text(&asked(a, &seen), &names);
                    guard.stored.extend(p.relation(a.rel).is_table().then(|| text.clone()));
                    guard.conditions.insert(text, !a.negated);
                }
                seen.extend(a.args.iter().flat_map(vars));
            }
            Literal::If(e) => match e.tokens.expr() {
                Some(condition) if e.holes.is_empty() => guard.holds(condition, true, &names),
                _ => assume(&mut guard, literal, &names),
            },
            Literal::Let(pattern, e) => {
                if !takes_all(pattern, &seen) {
                    match e.holes.is_empty() && vars(pattern).iter().all(|v| !seen.contains(v)) {
                        true => guard.matches(&names.text(e.tokens.stream()), pattern, &names),
                        false => assume(&mut guard, literal, &names),
                    }
                }
                seen.extend(vars(pattern));
            }
            Literal::For(pattern, _) => {
                assume(&mut guard, literal, &names);
                seen.extend(vars(pattern));
            }
            Literal::NewJoin(..) => assume(&mut guard, literal, &names),
        }
    }
    guard
}

/// A representative value, for evaluating the tests on one value.
#[derive(Clone, Debug)]
enum Sample {
    Variant(String),
    Number(i128),
}

impl Sample {
    fn passes(&self, test: &Test) -> bool {
        match (self, test) {
            (Sample::Variant(a), Test::Variant(b)) => a == b,
            (Sample::Number(n), Test::Compares(orders, with)) => orders.contains(&n.cmp(with)),
            // A number is tested against a constructor: the types differ, or the name is a constant.
            _ => false,
        }
    }
}

/// Representatives for all outcomes of `tests`: the numbers around each compared number, and all named constructors,
/// which are assumed exhaustive if there are several. Negative numbers are included only if a test names one, since
/// most columns are unsigned.
fn samples(tests: &BTreeSet<&Test>) -> Vec<Sample> {
    let numbers = tests.iter().filter_map(|t| if let Test::Compares(_, n) = t { Some(*n) } else { None });
    let numbers: Vec<i128> = numbers.collect();
    let least = numbers.iter().copied().min().unwrap_or(0).min(0);
    let around: BTreeSet<i128> = numbers
        .iter()
        .flat_map(|n| [-1, 0, 1].map(|step| n.saturating_add(step)))
        .filter(|n| *n >= least)
        .collect();
    let mut made: BTreeSet<&str> = tests
        .iter()
        .filter_map(|t| if let Test::Variant(name) = t { Some(name.as_str()) } else { None })
        .collect();
    for (one, other) in [("true", "false"), ("Some", "None"), ("Ok", "Err")] {
        if made.contains(one) || made.contains(other) {
            made.extend([one, other]);
        }
    }
    if made.len() == 1 {
        made.insert("another");
    }
    made.into_iter()
        .map(|m| Sample::Variant(m.into()))
        .chain(around.into_iter().map(Sample::Number))
        .collect()
}

/// Whether some guard holds in every case. With more than 4,096 cases it returns `true`, to avoid a false positive.
fn covers(guards: &[Guard]) -> bool {
    let names: Vec<&String> =
        guards.iter().flat_map(|g| g.conditions.keys()).collect::<BTreeSet<_>>().into_iter().collect();
    let mut tests: BTreeMap<&String, BTreeSet<&Test>> = BTreeMap::new();
    for (value, test) in guards.iter().flat_map(|g| &g.tests) {
        tests.entry(value).or_default().insert(test);
    }
    let values: Vec<(&String, Vec<Sample>)> = tests.into_iter().map(|(v, t)| (v, samples(&t))).collect();
    let cases = values.iter().fold(1u64 << names.len().min(13), |n, (_, s)| n.saturating_mul(s.len() as u64));
    if cases > 1 << 12 {
        return true;
    }
    (0..cases).all(|case| {
        let mut rest = case >> names.len();
        let chosen: BTreeMap<&String, &Sample> = (values.iter())
            .map(|(value, samples)| {
                let n = samples.len() as u64;
                let sample = &samples[(rest % n) as usize];
                rest /= n;
                (*value, sample)
            })
            .collect();
        guards.iter().any(|g| {
            let is_met = |(name, truth): (&String, &bool)| {
                let i = names.iter().position(|n| *n == name).unwrap_or(0);
                (case >> i & 1 == 1) == *truth
            };
            g.conditions.iter().all(is_met) && g.tests.iter().all(|(value, test)| chosen[value].passes(test))
        })
    })
}

/// Replaces the variables that an atom binds by `_`, so that `known(key, job)` is the complement of `!known(key, _)`.
fn asked(atom: &Atom, seen: &[String]) -> Atom {
    let mut out = atom.clone();
    for (i, pattern) in atom.args.iter().enumerate() {
        if let Pattern::Var(v) = pattern
            && !seen.contains(&v.name)
            && !atom.args.iter().enumerate().any(|(j, other)| j != i && vars(other).contains(&v.name))
        {
            out.args[i] = Pattern::Wild(v.place);
        }
    }
    out
}

/// The text of an atom, without its `!`.
fn atom_text(atom: &Atom, names: &Names) -> String {
    let text = |p: &Pattern| {
        let text = pattern_text(p);
        text.parse::<TokenStream>().map_or(text, |tokens| names.text(&tokens))
    };
    let args: Vec<String> = atom.args.iter().map(text).collect();
    format!("{:?} {}({})", atom.version, atom.rel.0, args.join(", "))
}

fn pattern_text(pattern: &Pattern) -> String {
    match pattern {
        Pattern::Wild(_) => "_".into(),
        Pattern::Var(v) => v.name.clone(),
        Pattern::Value(e) => e.tokens.stream().to_string(),
        Pattern::Nested(n) => n.tokens.stream().to_string(),
    }
}

/// A literal's text, which is equal for literals that differ only in leaf numbers and spans.
pub(crate) fn literal_text(literal: &Literal) -> String {
    match literal {
        Literal::Atom(a) => {
            format!("{}{}", if a.negated { "!" } else { "" }, atom_text(a, &Names(BTreeMap::new())))
        }
        Literal::NewJoin(inner, _) => {
            format!("new ({})", inner.iter().map(literal_text).collect::<Vec<_>>().join(", "))
        }
        Literal::If(e) => format!("if {}", expr_text(e)),
        Literal::Let(p, e) => format!("let {} = {}", pattern_text(p), expr_text(e)),
        Literal::For(p, e) => format!("for {} in {}", pattern_text(p), expr_text(e)),
    }
}

fn expr_text(e: &crate::ir::Expr) -> String {
    let holes: Vec<String> = e
        .holes
        .iter()
        .map(|h| match h {
            crate::ir::Hole::Lookup { rel, args, .. } => {
                format!("{}[{}]", rel.0, args.iter().map(expr_text).collect::<Vec<_>>().join(", "))
            }
            crate::ir::Hole::Aggregate(a) => {
                format!("{:?}({})", a.function, a.args.iter().map(expr_text).collect::<Vec<_>>().join(", "))
            }
            other => format!("{other:?}"),
        })
        .collect();
    format!("{} {}", e.tokens.stream(), holes.join(" "))
}
