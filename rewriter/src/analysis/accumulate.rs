//! Monotonicity analysis: relations that only grow, and conditions that stay true once they hold.

use super::sides::Sides;
use super::violation::Violation;
use super::walk::{self, Form};
use anabranch_lang::ir::{
    AggregateFn, Atom, Expr, Head, Hole, Lattice, Literal, Pattern, Protocol, RelId, RelationKind, Rule,
    RuleId, Version,
};
use anabranch_lang::keys::{Keys, Span};
use std::collections::{BTreeMap, BTreeSet};

/// How a relation grows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Growth {
    /// Rows are added, and never removed.
    Rows,
    /// A view that counts: its last column grows, so only tests may read it.
    Count,
}

/// Whether a table never loses or replaces a row.
pub fn grows(p: &Protocol, table: RelId) -> bool {
    let relation = p.relation(table);
    let merges = relation.columns.iter().any(|c| c.lattice.is_some());
    walk::writers(p, table).iter().all(|id| match p.rules[id.index()].head {
        Head::Delete { .. } => false,
        Head::Next { .. } => relation.key.is_none() || merges,
        _ => true,
    })
}

/// The monotonicity analysis, with memoized results.
pub(crate) struct Monotonicity<'s, 'p> {
    s: &'s Sides<'p>,
    known: BTreeMap<RelId, Result<Growth, Violation>>,
    /// Deletions that only remove rows which can no longer matter.
    pub(crate) harmless: BTreeSet<RuleId>,
    /// Views whose rows each appear once, and disappear when they are answered.
    pub answers: BTreeSet<RelId>,
    /// Why other deletions are not harmless.
    pub because: BTreeMap<RuleId, Violation>,
    open: BTreeSet<RelId>,
}

impl<'s, 'p> Monotonicity<'s, 'p> {
    /// Starts an analysis with no results.
    pub fn new(s: &'s Sides<'p>) -> Monotonicity<'s, 'p> {
        Monotonicity {
            s,
            known: BTreeMap::new(),
            harmless: BTreeSet::new(),
            answers: BTreeSet::new(),
            because: BTreeMap::new(),
            open: BTreeSet::new(),
        }
    }

    /// Whether and how a relation grows.
    pub fn relation(&mut self, rel: RelId) -> Result<Growth, Violation> {
        if self.s.is_static(rel) || self.answers.contains(&rel) || !self.open.insert(rel) {
            // Recursion among views that otherwise grow.
            return Ok(Growth::Rows);
        }
        let answer = match self.known.get(&rel) {
            Some(known) => known.clone(),
            None => self.look(rel),
        };
        self.open.remove(&rel);
        // Within a recursion, a positive result depends on results that are not yet known.
        if answer.is_err() || self.open.is_empty() {
            self.known.insert(rel, answer.clone());
        }
        answer
    }

    fn look(&mut self, rel: RelId) -> Result<Growth, Violation> {
        let relation = self.s.relation(rel);
        let writers = walk::writers(self.s.p, rel);
        match relation.kind {
            RelationKind::Table | RelationKind::Var(_) => {
                let merges = relation.columns.iter().any(|c| c.lattice.is_some());
                for id in writers {
                    let rule = self.s.rule(id);
                    match &rule.head {
                        Head::Delete { .. } if !self.harmless.contains(&id) => {
                            if let Some(why) = self.because.get(&id) {
                                return Err(why.clone());
                            }
                            return Err(Violation::new(
                                "forgets",
                                rule.place,
                                format!("rows of `{}` are deleted, so a fact that crosses the split late may miss them", relation.name),
                            )
                            .here("deleted here")
                            .help("delete only rows that are spent or answered, and keep a tombstone (see the documentation of the rewrites)"));
                        }
                        Head::Next { .. } if relation.key.is_some() && !merges => {
                            return Err(Violation::new(
                                "replaces",
                                rule.place,
                                format!(
                                    "`{}` replaces values, and facts that cross the split may be reordered",
                                    relation.name
                                ),
                            )
                            .here("replaced here")
                            .help("keep all values, or merge them with `Max` or `Min`"));
                        }
                        _ => {}
                    }
                }
                if matches!(relation.kind, RelationKind::Var(_)) && !merges {
                    return Err(Violation::new(
                        "replaces",
                        relation.place,
                        format!("`{}` has one row, which changes", relation.name),
                    ));
                }
                Ok(Growth::Rows)
            }
            RelationKind::View => {
                let mut growth = Growth::Rows;
                for id in writers {
                    if let Some(count) = counts(self.s.rule(id))? {
                        if !keeps_key(self.s.p, rel) || !shows_groups(self.s.p, self.s.rule(id)) {
                            let message = format!(
                                "`{}` may have two rows for a key while its counts grow",
                                relation.name
                            );
                            return Err(Violation::new("aggregate", relation.place, message)
                                .here("the original skips such counts")
                                .help("make its grouping columns its key"));
                        }
                        growth = count;
                    }
                    self.rule(id)?;
                }
                Ok(growth)
            }
            RelationKind::MachineNext(_) | RelationKind::Instances(_) => {
                Err(Violation::new("grows", relation.place, format!("`{}` changes its value", relation.name)))
            }
            _ => Err(Violation::new(
                "grows",
                relation.place,
                format!("`{}` lasts for one tick", relation.name),
            )),
        }
    }

    /// Checks that a rule's derived rows persist: its body stays true, and its head keeps its values.
    pub fn rule(&mut self, id: RuleId) -> Result<(), Violation> {
        let rule = self.s.rule(id);
        self.holds(rule, &rule.body)?;
        let looked_up = |m: &walk::Mention<'_>| m.form == Form::Lookup && !self.s.is_static(m.rel);
        walk::mentions(rule).into_iter().find(looked_up).map_or(Ok(()), |m| Err(self.lookup(&m)))
    }

    fn lookup(&self, m: &walk::Mention<'_>) -> Violation {
        let name = self.s.name(m.rel);
        Violation::new(
            "lookup",
            m.place,
            format!("a look-up in `{name}` sees only the rows that have arrived so far"),
        )
        .here("looked up here")
        .help(format!("join with an atom `{name}(..)` instead"))
    }

    /// Checks that a match of a body persists: the body has only positive atoms over growing relations, and thresholds.
    pub fn body(&mut self, id: RuleId, body: &[Literal]) -> Result<(), Violation> {
        self.holds(self.s.rule(id), body)
    }

    /// Like [`Monotonicity::body`], for the rows of a timer. A reader of the timer counts as reading all of its columns.
    pub fn rows(&mut self, timer: RelId, rows: &[Literal]) -> Result<(), Violation> {
        let relation = self.s.relation(timer);
        let args = relation.columns.iter().map(|c| Expr::variable(&c.name, relation.place)).collect();
        let Some(id) = walk::readers(self.s.p, timer).first().copied() else { return Ok(()) };
        let derived_rule = Rule {
            head: Head::Now { rel: timer, args },
            place: relation.place,
            on: None,
            ..self.s.rule(id).clone()
        };
        self.holds(&derived_rule, rows)
    }

    fn holds(&mut self, rule: &Rule, body: &[Literal]) -> Result<(), Violation> {
        let body = &anabranch_lang::strata::with_block(self.s.p, rule, body)[..];
        for m in walk::body_mentions(body) {
            if self.s.is_static(m.rel) {
                continue;
            }
            let name = self.s.name(m.rel);
            match m.form {
                Form::Lookup => return Err(self.lookup(&m)),
                Form::Atom { negated: true, .. } => {
                    return Err(Violation::new(
                        "negation",
                        m.place,
                        format!(
                            "`{name}` may still change while rows are in flight, so it cannot be negated"
                        ),
                    )
                    .here("negated here")
                    .label(rule.place, "in this rule")
                    .help("negate it in the part that owns it, and send the result across the split"));
                }
                Form::Atom { version: Version::Old, .. } => {
                    return Err(Violation::new(
                        "old",
                        m.place,
                        format!("`old {name}` depends on the tick in which it arrives"),
                    )
                    .here("read here"));
                }
                Form::Atom { .. } => self.atom(rule, m.atom.expect("an atom"), body)?,
            }
        }
        for expr in walk::body_exprs(body) {
            if walk::holes(expr).iter().any(|h| matches!(h, Hole::Unique | Hole::NowMs | Hole::Random)) {
                return Err(Violation::new("pure", expr.place, "this value depends on the tick").here("here"));
            }
        }
        Ok(())
    }

    /// Checks that an atom of a body stays true once it holds.
    pub fn atom(&mut self, rule: &Rule, atom: &Atom, body: &[Literal]) -> Result<(), Violation> {
        let name = self.s.name(atom.rel);
        match self
            .relation(atom.rel)
            .map_err(|why| why.label(atom.place, format!("`{name}` is read here")))?
        {
            Growth::Count => self.threshold(rule, atom, body),
            Growth::Rows => self.merged(rule, atom, body),
        }
    }

    /// Refuses `new` of a count or a lattice column, which fires for every intermediate value, although the original
    /// skips some. It is allowed if the value is fixed at its maximum, or projected out.
    pub fn edge(&mut self, id: RuleId, body: &[Literal]) -> Result<(), Violation> {
        let rule = self.s.rule(id);
        for m in walk::body_mentions(body).into_iter().filter(|m| m.drives(self.s.p)) {
            let (Some(atom), relation) = (m.atom, self.s.relation(m.rel)) else { continue };
            let merges = atom
                .args
                .iter()
                .zip(&relation.columns)
                .any(|(p, c)| c.lattice.is_some() && !matches!(p, Pattern::Wild(_)));
            if merges {
                return Err(Violation::new(
                    "exported-lattice",
                    atom.place,
                    format!("`new {}` fires for every intermediate value", relation.name),
                )
                .here("the original skips intermediate values")
                .label(rule.place, "in this rule")
                .help("name the test: `view enough(..) <= .., if n >= k`"));
            }
            if self.relation(m.rel)? != Growth::Count {
                continue;
            }
            let by = self.s.rule(walk::writers(self.s.p, m.rel)[0]);
            for (pattern, count) in counted(by, atom) {
                let pinned = ceiling(self.s, by, count).is_some_and(|role| {
                    equals(pattern, body, &format!("{}.len()", self.s.p.role(role).name))
                });
                if !matches!(pattern, Pattern::Wild(_)) && !pinned {
                    return Err(Violation::new(
                        "exported-count",
                        atom.place,
                        format!("`new {}` fires for every intermediate count", relation.name),
                    )
                    .here("the original skips intermediate counts")
                    .label(rule.place, "in this rule")
                    .help("name the threshold: `view enough(..) <= .., if n >= k`"));
                }
            }
        }
        Ok(())
    }

    /// Checks that lattice columns are only used in monotone comparisons.
    fn merged(&self, rule: &Rule, atom: &Atom, body: &[Literal]) -> Result<(), Violation> {
        for (pattern, column) in atom.args.iter().zip(&self.s.relation(atom.rel).columns) {
            let Some(lattice) = column.lattice else { continue };
            if !matches!(pattern, Pattern::Wild(_)) && !tested(rule, pattern, body, lattice) {
                return Err(Violation::new(
                    "exported-lattice",
                    atom.place,
                    format!("`{}` takes intermediate values that the original skips", column.name),
                )
                .here("its exact value is used")
                .label(rule.place, "in this rule")
                .help("compare it with a lower bound only: `if n >= k`"));
            }
        }
        Ok(())
    }

    /// Checks that a count is only tested: `n >= k`, or `n == r.len()` if it counts distinct addresses of `r`.
    fn threshold(&self, rule: &Rule, atom: &Atom, body: &[Literal]) -> Result<(), Violation> {
        let view = walk::writers(self.s.p, atom.rel);
        let by = self.s.rule(view[0]);
        for (pattern, count) in counted(by, atom) {
            if matches!(pattern, Pattern::Wild(_)) || tested(rule, pattern, body, Lattice::Max) {
                continue;
            }
            if let Some(role) = ceiling(self.s, by, count) {
                let len = format!("{}.len()", self.s.p.role(role).name);
                if equals(pattern, body, &len) {
                    continue;
                }
            }
            let exported = pattern_name(pattern).is_some_and(|n| {
                anabranch_lang::ir::query::head_exprs(&rule.head)
                    .iter()
                    .any(|e| walk::expr_vars(e).contains(&n))
            });
            let (item, message, help) = if exported {
                (
                    "exported-count",
                    format!("the count of `{}` takes values that the original skips", self.s.name(atom.rel)),
                    "name the threshold: `view enough(..) <= .., if n >= k`",
                )
            } else {
                (
                    "ceiling",
                    format!("the original may skip a value of the count of `{}`", self.s.name(atom.rel)),
                    "test with `>=`, or with `== r.len()` a count of different addresses of `r`",
                )
            };
            return Err(Violation::new(item, atom.place, message)
                .here("counted")
                .label(rule.place, "in this rule")
                .help(help));
        }
        Ok(())
    }
}

/// Whether a view satisfies its key, if it has one, for any contents of the relations that it reads. Otherwise the key
/// may be violated in a state that the original never reaches.
pub(crate) fn keeps_key(p: &anabranch_lang::ir::Protocol, view: RelId) -> bool {
    let Some(key) = p.relation(view).key else { return true };
    let width = p.relation(view).columns.len();
    let fixed = |id: RuleId| Keys::of(p).rule(&p.rules[id.index()]).head(&Vec::from_iter(0..key), Span::Tick);
    key == width || matches!(walk::writers(p, view)[..], [id] if fixed(id).len() == width)
}

/// Whether a rule's other columns identify the groups that it counts. Otherwise two groups merge into one row while
/// their counts are equal.
fn shows_groups(p: &anabranch_lang::ir::Protocol, rule: &Rule) -> bool {
    let head = anabranch_lang::ir::query::head_exprs(&rule.head);
    let plain = |column: &usize| !head[*column].holes.iter().any(|hole| matches!(hole, Hole::Aggregate(_)));
    Keys::of(p).rule(rule).head(&Vec::from_iter((0..head.len()).filter(plain)), Span::Tick).len()
        == head.len()
}

/// The columns of an atom that hold counts, with the counts.
fn counted<'a>(by: &'a Rule, atom: &'a Atom) -> Vec<(&'a Pattern, &'a anabranch_lang::ir::Aggregate)> {
    let Head::Now { args, .. } = &by.head else { return Vec::new() };
    let count =
        |e: &'a Expr| e.holes.iter().find_map(|h| if let Hole::Aggregate(a) = h { Some(a) } else { None });
    atom.args.iter().zip(args).filter_map(|(p, e)| Some((p, count(e)?))).collect()
}

/// Whether a view's rule counts. Refuses other aggregates, which never grow row by row.
fn counts(rule: &Rule) -> Result<Option<Growth>, Violation> {
    let mut found = None;
    for expr in anabranch_lang::ir::query::head_exprs(&rule.head) {
        for hole in walk::holes(expr) {
            let Hole::Aggregate(a) = hole else { continue };
            let whole = expr.holes.len() == 1 && expr.tokens.stream().to_string() == "__hole0";
            let plain = matches!(a.function, AggregateFn::Count | AggregateFn::CountDistinct);
            if !plain || !whole {
                return Err(Violation::new(
                    "aggregate",
                    a.place,
                    "the exact value of an aggregate changes as facts arrive",
                )
                .here("aggregated here")
                .help("only a `count` that is compared with `>=` is monotone"));
            }
            found = Some(Growth::Count);
        }
    }
    Ok(found)
}

fn pattern_name(pattern: &Pattern) -> Option<String> {
    match pattern {
        Pattern::Var(v) => Some(v.name.clone()),
        _ => None,
    }
}

/// Whether a variable occurs, outside its atom, only in comparisons that stay true as it grows.
fn tested(rule: &Rule, pattern: &Pattern, body: &[Literal], lattice: Lattice) -> bool {
    let Some(name) = pattern_name(pattern) else { return false };
    if anabranch_lang::ir::query::head_exprs(&rule.head).iter().any(|e| walk::expr_vars(e).contains(&name)) {
        return false;
    }
    let mut bound = 0;
    for literal in body {
        bound += walk::literal_vars(literal).iter().filter(|v| **v == name).count();
    }
    bound == 1
        && conditions(body).iter().all(|(e, is_if)| {
            !walk::expr_vars(e).contains(&name)
                || (*is_if && anabranch_lang::strata::is_upward(e, &name, lattice))
        })
}

/// Expressions of a body, those inside of `new (..)` too; `true` marks an `if`.
fn conditions(body: &[Literal]) -> Vec<(&Expr, bool)> {
    let mut out = Vec::new();
    for literal in body {
        match literal {
            Literal::If(e) => out.push((e, true)),
            Literal::Let(_, e) | Literal::For(_, e) => out.push((e, false)),
            Literal::NewJoin(inner, _) => out.extend(conditions(inner)),
            Literal::Atom(a) => out.extend(a.args.iter().filter_map(|p| match p {
                Pattern::Value(e) => Some((e, false)),
                _ => None,
            })),
        }
    }
    out
}

/// The static role whose distinct addresses a view counts, if any.
fn ceiling(
    s: &Sides<'_>,
    view: &Rule,
    count: &anabranch_lang::ir::Aggregate,
) -> Option<anabranch_lang::ir::RoleId> {
    if count.function != AggregateFn::CountDistinct {
        return None;
    }
    let name = count.args.first()?.var.clone()?;
    for literal in &view.body {
        let Literal::Atom(atom) = literal else { continue };
        for (pattern, column) in atom.args.iter().zip(&s.relation(atom.rel).columns) {
            if pattern_name(pattern).as_ref() == Some(&name) {
                let ty = column.ty.stream().to_string();
                let role = s.p.roles.iter().position(|r| r.name == ty);
                if let Some(role) = role {
                    return Some(anabranch_lang::ir::RoleId(role as u32));
                }
            }
        }
    }
    None
}

/// Whether a variable is only compared for equality with the expression `with`.
fn equals(pattern: &Pattern, body: &[Literal], with: &str) -> bool {
    let Some(name) = pattern_name(pattern) else {
        return matches!(pattern, Pattern::Value(e) if without_spaces(e.tokens.stream()) == with);
    };
    let mut compared = false;
    for (e, is_if) in conditions(body) {
        if !walk::expr_vars(e).contains(&name) {
            continue;
        }
        let text = without_spaces(e.tokens.stream());
        if is_if && (text == format!("{name}=={with}") || text == format!("{with}=={name}")) {
            compared = true;
        } else {
            return false;
        }
    }
    let bound: usize =
        body.iter().map(|l| walk::literal_vars(l).iter().filter(|v| **v == name).count()).sum();
    // The test fixes the value, so the head may use it.
    compared && bound == 1
}

fn without_spaces(tokens: &proc_macro2::TokenStream) -> String {
    tokens.to_string().chars().filter(|c| !c.is_whitespace()).collect()
}
