//! Naming: puts an event between a rule's body and the message that it sends, so that the sending can move.
//!
//! `h(args) @ a <~ body, static(a)` becomes `event e(vars) <= body;` and `h(args) @ a <~ e(vars), static(a)`. Several
//! rules with one head may feed one event, which then has the columns of that head.
//!
//! **Precondition.**
//!
//! | item | requires |
//! |---|---|
//! | `sends` | the rules send one message, or one kind of response to one request; no expression that may panic moves ahead of its guard |
//! | `draws` | no value is generated or aggregated per receiver of a broadcast, since it would be computed once for all; a block's event merges no matches that its rules count or generate values for, and ids keep their routing |
//! | `types` | the type of each variable that becomes a column follows from its rule |
//! | `alike` | rules that feed one event end in the same broadcast, if any; none of their responses must come first, since a later cut could not see that order |
//!
//! All rules of an `on` block share the values that its prefix generates. They also share arithmetic on the prefix: if
//! it fails, none of the rules fires. In such a block, the prefix becomes the event, with all variables that it binds,
//! and every rule of the block reads that event:
//!
//! ```text
//! on put(req, x), let id = unique() { open(id, req) <=;  ask(id, x) @ peer.at(0) <~; }
//! event asked(req, x, id) <= put(req, x), let id = unique();
//! on asked(req, x, id)              { open(id, req) <=;  ask(id, x) @ peer.at(0) <~; }
//! ```
//!
//! **Argument.** The event holds in the same tick, for exactly the values for which the body held. Its columns have
//! everything that the head needs from the body.

use crate::analysis::rust::may_stop;
use crate::analysis::{Violation, sides, walk};
use crate::obligations::{Effects, commute};
use crate::split::{self, plain};
use crate::verdict::{Evidence, Item, Justification, Outcome, Rewritten};
use anabranch_lang::expr::may_fail;
use anabranch_lang::fresh::Names;
use anabranch_lang::ir::query::head_exprs;
use anabranch_lang::ir::{
    AggregateFn, Atom, Column, Expr, GroupId, Head, Hole, Literal, Pattern, Place, Protocol, RelId,
    RelationKind, RoleId, Rule, RuleId, Tokens, Var, Version,
};
use anabranch_lang::names::is_name;
use anabranch_lang::print::body_text;
use anabranch_lang::resolve::typed::Known;
use std::collections::BTreeSet;

/// The rewrite's name in precondition items.
pub(crate) const NAME: &str = "naming";

/// The arguments of the rewrite.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Naming {
    /// The role.
    pub role: String,
    /// The message that is sent or the request that is answered.
    pub head: String,
    /// Indices among the role's rules with this head, from 0; empty for all.
    pub rules: Vec<usize>,
    /// The event's name.
    pub event: String,
}

/// Introduces an event for the contents of a message or response.
pub fn naming(p: &Protocol, step: &Naming) -> Outcome {
    named(p, step).map_err(|why| why.refuse(NAME))
}

fn named(p: &Protocol, step: &Naming) -> Result<Rewritten, Violation> {
    let role = p.roles.iter().position(|r| r.name == step.role);
    let Some(role) = role.map(|i| RoleId(i as u32)) else {
        return Err(Violation::new("sends", p.place, format!("there is no role `{}`", step.role)));
    };
    let place = p.role(role).place;
    let mut rules = Vec::new();
    let all: Vec<RuleId> = p
        .rules_of(role)
        .filter(|(_, r)| {
            matches!(
                r.head,
                Head::Send { .. } | Head::Reply { .. } | Head::Refuse { .. } | Head::Redirect { .. }
            )
        })
        .filter(|(_, r)| r.head.relation().is_some_and(|h| p.relation(h).name == step.head))
        .map(|(id, _)| id)
        .collect();
    if step.rules.is_empty() {
        rules.extend(&all);
    }
    for n in &step.rules {
        let Some(id) = all.get(*n) else {
            return Err(Violation::new(
                "sends",
                place,
                format!("`{}` sends `{}` by {} rules: there is no `#{n}`", step.role, step.head, all.len()),
            )
            .help("rules are counted from 0"));
        };
        if !rules.contains(id) {
            rules.push(*id);
        }
    }
    if rules.is_empty() {
        return Err(Violation::new(
            "sends",
            place,
            format!("no rule of `{}` sends `{}`, or answers it", step.role, step.head),
        )
        .help("naming introduces an event for the contents of a message or a response"));
    }
    if !is_name(&step.event) {
        return Err(Violation::new(
            "sends",
            place,
            format!("`{}` is not a valid name for an event", step.event),
        ));
    }
    if !Names::of(p).is_free(&step.event) {
        return Err(Violation::new("sends", place, format!("the name `{}` is taken", step.event)));
    }
    let effects = Effects::of(p);
    // A block that generates values, or is all-or-nothing on an arithmetic error, stays one block behind the event.
    let shares = |id: &RuleId| effects[id.index()].shares.or(effects[id.index()].whole);
    let protocol = match rules.iter().find_map(|id| Some((*id, shares(id)?))) {
        Some((_, group)) if rules.iter().all(|id| shares(id) == Some(group)) => {
            prefix(p, role, group, &step.event)?
        }
        Some((id, _)) => {
            let message =
                "this rule shares generated or calculated values with the other rules of its `on` block";
            return Err(Violation::new("draws", p.rules[id.index()].place, message)
                .here("named together with rules from elsewhere")
                .help("name it by itself: `rules = [..]`"));
        }
        None => {
            let named = rewrite(p, role, &rules, &step.event)?;
            let answers = || {
                rules.iter().filter(|id| effects[id.index()].answers.is_some()).map(|id| &p.rules[id.index()])
            };
            let mut pairs =
                answers().enumerate().flat_map(|(i, rule)| answers().take(i).map(move |rival| (rule, rival)));
            if let Some((rule, rival)) = pairs.find(|(rule, rival)| !commute(p, rule, rival)) {
                return Err(Violation::new("alike", rule.place, "two rules may answer one request differently, and the first response wins")
                    .here("merging them into one rule would hide that from later splits")
                    .label(rival.place, "the other one")
                    .help("delete the row that holds the request when it is answered, or name each rule separately: `rules = [..]`"));
            }
            named
        }
    };
    let item = |name| Item { rewrite: NAME, name };
    let established = [
        ("sends", "the rules do nothing but send"),
        ("draws", "no value is generated per receiver"),
        ("types", "columns have the types of the variables"),
        ("alike", "the rules broadcast in the same way"),
    ];
    let established = established.map(|(name, because)| Evidence {
        item: item(name),
        because: because.into(),
        rules: rules.clone(),
    });
    let justification = Justification {
        tables: Vec::new(),
        title: format!("naming: `{}` of {} is sent from event `{}`", step.head, step.role, step.event),
        established: established.into(),
        assumptions: Vec::new(),
    };
    Ok(Rewritten { protocol, justification, queued_inputs: Vec::new() })
}

/// Gives the prefix of an `on` block an event, which all rules of the block read.
fn prefix(p: &Protocol, role: RoleId, group: GroupId, event: &str) -> Result<Protocol, Violation> {
    let mut out = p.clone();
    let selected: Vec<usize> =
        (0..p.rules.len()).filter(|i| p.rules[*i].on.is_some_and(|(g, _)| g == group)).collect();
    let first = &p.rules[selected[0]];
    let (place, n) = (first.place, first.on.map_or(0, |(_, n)| n));
    let body = first.body[..n].to_vec();
    let rest = selected.iter().map(|i| &p.rules[*i]);
    let rest: Vec<&Expr> = rest
        .flat_map(|rule| walk::body_exprs(&rule.body[n..]).into_iter().chain(head_exprs(&rule.head)))
        .collect();
    let find = |is_match: fn(&Hole) -> bool| {
        rest.iter().find_map(|expr| match walk::holes(expr).into_iter().find(|hole| is_match(hole))? {
            Hole::Aggregate(aggregate) => Some(aggregate.place),
            _ => Some(expr.place),
        })
    };
    // Matches that differ only in a `_`, or in which of two equal items they took, become one row of the event.
    let merges = body.iter().any(|l| match l {
        Literal::Atom(a) => {
            !a.negated && a.args.iter().any(|x| !matches!(x, Pattern::Var(_) | Pattern::Value(_)))
        }
        Literal::For(..) => true,
        Literal::NewJoin(..) | Literal::If(_) | Literal::Let(..) => false,
    });
    let each = |hole: &Hole| match hole {
        Hole::Aggregate(a) => {
            matches!(a.function, AggregateFn::Count | AggregateFn::Sum | AggregateFn::Collect)
        }
        Hole::Unique | Hole::Random => true,
        Hole::Lookup { .. } | Hole::NowMs => false,
    };
    if let Some(place) = find(each).filter(|_| merges) {
        return Err(Violation::new(
            "draws",
            place,
            "this counts, or generates values for, matches that the event would not distinguish",
        )
        .here("they differ in what the block does not name, or are equal items of a list")
        .help("name all columns in the block's prefix, and move a `for` into the rules"));
    }
    // An id is routed like the first column of the event that generated it, and a partitioning may depend on that.
    let leads = matches!(&body[0], Literal::Atom(a)
        if !a.negated && p.relation(a.rel).is_event() && matches!(a.args.first(), Some(Pattern::Var(_))));
    if let Some(place) = find(|hole| *hole == Hole::Unique).filter(|_| !leads) {
        return Err(Violation::new(
            "draws",
            place,
            "this id would be routed by a different value than in the original",
        )
        .here("it is routed by the first column of the event that generates it")
        .help("begin the block with its event, and name that event's first column"));
    }
    let mut names: Vec<&str> = Vec::new();
    for name in body.iter().flat_map(walk::literal_vars) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    selected.iter().try_for_each(|i| types_follow(p, RuleId(*i as u32), |name| names.contains(&name)))?;
    let made = RelId(out.relations.len() as u32);
    out.relations.push(plain(event, Some(role), RelationKind::Event, columns(&names, place), place));
    let args = names.iter().map(|n| Pattern::Var(Var { name: n.to_string(), place })).collect();
    let read =
        Literal::Atom(Atom { rel: made, version: Version::Now, negated: false, args, at: None, place });
    for i in selected.iter().copied() {
        let rule = &mut out.rules[i];
        rule.body.splice(..n, [read.clone()]);
        rule.on = Some((group, 1));
    }
    let args = names.iter().map(|n| Expr::variable(n, place)).collect();
    let head = Head::Now { rel: made, args };
    insert(&mut out, selected[0], Rule { role, head, body, on: None, docs: Vec::new(), place });
    out.relations[made.index()].declared_by = Some(RuleId(selected[0] as u32));
    typed(out, made)
}

/// Refuses an integer literal with no inferable type: rustc makes it an `i32`, but its column would be a `u64`.
fn types_follow(p: &Protocol, id: RuleId, is_column: impl Fn(&str) -> bool) -> Result<(), Violation> {
    let types = &anabranch_lang::resolve::typed::typed(p).rules[id.index()];
    let guessed = |name: &String| {
        is_column(name) && types.get(name).is_some_and(|inferred| inferred.known == Known::Guessed)
    };
    let rule = &p.rules[id.index()];
    let used = |e: &Expr| Some((walk::expr_vars(e).into_iter().find(guessed)?, e.place));
    let unused = || types.keys().find(|name| guessed(name)).map(|name| (name.clone(), rule.place));
    match walk::exprs(rule).into_iter().find_map(used).or_else(unused) {
        None => Ok(()),
        Some((name, place)) => Err(Violation::new(
            "types",
            place,
            format!("the type of `{name}` does not follow from this rule"),
        )
        .here("it would become a column")
        .help("write the type of the number where it is bound: `1u64`")),
    }
}

/// Columns with placeholder types, which are inferred later.
fn columns(names: &[&str], place: Place) -> Vec<Column> {
    let column =
        |n: &&str| Column { name: n.to_string(), ty: Tokens::name("u64"), lattice: None, first: None, place };
    names.iter().map(column).collect()
}

/// A rule's body, divided into the computation and the atoms that broadcast its result.
struct Parts {
    body: Vec<Literal>,
    spread: Vec<Literal>,
}

fn parts(p: &Protocol, rule: &Rule) -> Result<Parts, Violation> {
    let statics = sides::statics(p);
    let mut body = rule.body.clone();
    let mut spread = Vec::new();
    // A static atom broadcasts the fact if only the head uses its variables.
    loop {
        let last = body.iter().rposition(|l| match l {
            Literal::Atom(a) if statics.contains(&a.rel) && !a.negated && body.len() > 1 => {
                let bound_here: BTreeSet<&str> = walk::literal_vars(l).into_iter().collect();
                let used = |other: &Literal| {
                    let exprs = walk::body_exprs(std::slice::from_ref(other))
                        .into_iter()
                        .flat_map(walk::expr_vars)
                        .collect::<Vec<_>>();
                    walk::literal_vars(other).iter().any(|v| bound_here.contains(v))
                        || exprs.iter().any(|v| bound_here.contains(v.as_str()))
                };
                let others = body.iter().filter(|o| !std::ptr::eq(*o, l)).any(used);
                !others && a.args.iter().all(|p| matches!(p, Pattern::Var(_) | Pattern::Wild(_)))
            }
            _ => false,
        });
        match last {
            Some(i) => spread.insert(0, body.remove(i)),
            None => break,
        }
    }
    // A value that is generated before the receivers are bound is the same for all receivers.
    let takes = |e: &&Expr| walk::holes(e).iter().any(|h| !matches!(h, Hole::Lookup { .. }));
    let from = spread.first().and_then(|first| rule.body.iter().position(|l| l == first));
    if let Some(from) = from {
        let mut later = walk::body_exprs(&rule.body[from..]);
        later.extend(head_exprs(&rule.head));
        if let Some(drawn) = later.into_iter().find(takes) {
            return Err(Violation::new(
                "draws",
                drawn.place,
                "this is generated or aggregated separately for each receiver",
            )
            .here("in a rule that broadcasts")
            .help("compute it in an event, and broadcast that"));
        }
    }
    Ok(Parts { body, spread })
}

fn rewrite(p: &Protocol, role: RoleId, rules: &[RuleId], event: &str) -> Result<Protocol, Violation> {
    let mut out = p.clone();
    let place = p.rules[rules[0].index()].place;
    let cut: Result<Vec<Parts>, Violation> = rules.iter().map(|id| parts(p, &p.rules[id.index()])).collect();
    let cut = cut?;
    let made = RelId(out.relations.len() as u32);
    out.relations.push(plain(event, Some(role), RelationKind::Event, Vec::new(), place));
    let read = |args: Vec<Pattern>| {
        Literal::Atom(Atom { rel: made, version: Version::Now, negated: false, args, at: None, place })
    };
    let var = |name: &str| Pattern::Var(Var { name: name.into(), place });
    // Column names become variables of the sending rule. They must differ from the receivers' variables and, if there
    // is one rule, from that rule's.
    let mut free = Names::of(p);
    let one = if rules.len() == 1 { &cut[0].body[..] } else { &[] };
    cut[0].spread.iter().chain(one).flat_map(walk::literal_vars).for_each(|v| free.take(v));
    let mut feeds = Vec::new();
    let (names, head, spread);
    if let [id] = rules {
        // One rule: the event holds the variables that the head needs, and the values that the head generates or looks
        // up.
        let rule = &p.rules[id.index()];
        let mut columns: Vec<(String, Expr)> = Vec::new();
        let mut new_head = rule.head.clone();
        let spread_vars: BTreeSet<&str> = cut[0].spread.iter().flat_map(walk::literal_vars).collect();
        for (i, expr) in walk::head_exprs_mut(&mut new_head).into_iter().enumerate() {
            if expr.holes.is_empty() {
                for v in &expr.vars {
                    if !spread_vars.contains(v.as_str()) && !columns.iter().any(|(n, _)| n == v) {
                        columns.push((v.clone(), Expr::variable(v, place)));
                    }
                }
            } else {
                let name = free.variable(&column_name(p, rule, i));
                columns.push((name.clone(), expr.clone()));
                *expr = Expr::variable(&name, place);
            }
        }
        names = columns.iter().map(|(n, _)| n.clone()).collect::<Vec<_>>();
        types_follow(p, *id, |name| names.iter().any(|column| column == name))?;
        feeds.push((*id, columns.into_iter().map(|(_, e)| e).collect::<Vec<_>>(), cut[0].body.clone()));
        (head, spread) = (new_head, cut[0].spread.clone());
    } else {
        let first = &p.rules[rules[0].index()];
        let exprs: Vec<Vec<&Expr>> = rules.iter().map(|id| head_exprs(&p.rules[id.index()].head)).collect();
        for (id, parts) in rules.iter().zip(&cut) {
            let rule = &p.rules[id.index()];
            let same = std::mem::discriminant(&rule.head) == std::mem::discriminant(&first.head)
                && body_text(p, &parts.spread) == body_text(p, &cut[0].spread);
            if !same {
                return Err(Violation::new(
                    "alike",
                    rule.place,
                    "rules that feed one event must send in the same way",
                )
                .here("this rule sends differently")
                .label(first.place, "than this rule")
                .help("name them separately"));
            }
        }
        // Each argument becomes a column, unless it is the same constant or receiver in all rules.
        let spread_vars: BTreeSet<&str> = cut[0].spread.iter().flat_map(walk::literal_vars).collect();
        let fixed = |i: usize| {
            let e = exprs[0][i];
            let closed = e.holes.is_empty() && e.vars.iter().all(|v| spread_vars.contains(v.as_str()));
            closed && exprs.iter().all(|other| other[i].tokens == e.tokens && other[i].holes.is_empty())
        };
        let mut new_head = first.head.clone();
        let mut columns = Vec::new();
        for (i, expr) in walk::head_exprs_mut(&mut new_head).into_iter().enumerate() {
            if fixed(i) {
                continue;
            }
            if exprs.iter().any(|e| e[i].vars.iter().any(|v| spread_vars.contains(v.as_str()))) {
                return Err(Violation::new(
                    "alike",
                    exprs[0][i].place,
                    "this depends on the receiver, and not in the same way in all rules",
                )
                .help("name the rules separately"));
            }
            let name = free.variable(&column_name(p, first, i));
            *expr = Expr::variable(&name, place);
            columns.push((i, name));
        }
        for ((id, exprs), parts) in rules.iter().zip(&exprs).zip(&cut) {
            feeds.push((*id, columns.iter().map(|(i, _)| exprs[*i].clone()).collect(), parts.body.clone()));
        }
        names = columns.into_iter().map(|(_, n)| n).collect();
        (head, spread) = (new_head, cut[0].spread.clone());
    }
    // The event is evaluated without the guards that stay in the sending rule: a possibly empty set of receivers, and
    // columns whose arithmetic may fail.
    let may_be_none = |l: &Literal| matches!(l, Literal::Atom(a) if !matches!(p.relation(a.rel).kind, RelationKind::Instances(_)));
    let (thins, fails) =
        (spread.iter().any(may_be_none), head_exprs(&head).iter().any(|e| may_fail(e.tokens.stream())));
    for ((id, args, _), parts) in feeds.iter().zip(&cut) {
        let body = &p.rules[id.index()].body;
        let from = body.iter().position(|l| thins && parts.spread.contains(l)).unwrap_or(body.len());
        let mut moved =
            walk::body_exprs(&body[from..]).into_iter().chain(args.iter().filter(|_| thins || fails));
        if let Some(e) = moved.find(|e| may_stop(e)) {
            return Err(Violation::new(
                "sends",
                e.place,
                "this may panic, and would be evaluated where the rule sends nothing",
            )
            .here("it would go into the event")
            .help("write the event yourself, including the guard of this expression"));
        }
    }
    let first = feeds[0].0;
    for (id, args, body) in feeds {
        let rule = &mut out.rules[id.index()];
        // The rule leaves its block. Without its receivers its arithmetic would depend on the prefix alone, and could
        // cancel the whole block.
        let (head, docs) = (Head::Now { rel: made, args }, rule.docs.clone());
        *rule = Rule { role, head, body, on: None, docs, place: rule.place };
    }
    let mut body = vec![read(names.iter().map(|n| var(n)).collect())];
    body.extend(spread);
    // The sending rule follows the last rule that feeds the event.
    let last = rules.iter().max().expect("there is a rule").index();
    let named: Vec<&str> = names.iter().map(String::as_str).collect();
    out.relations[made.index()].columns = columns(&named, place);
    insert(&mut out, last + 1, Rule { role, head, body, on: None, docs: Vec::new(), place });
    out.relations[made.index()].declared_by = Some(first);
    typed(out, made)
}

/// Inserts a rule, and renumbers the references to later rules.
pub(crate) fn insert(p: &mut Protocol, at: usize, rule: Rule) {
    p.rules.insert(at, rule);
    for relation in &mut p.relations {
        if let Some(id) = &mut relation.declared_by
            && id.index() >= at
        {
            id.0 += 1;
        }
    }
}

/// A name for the column that holds expression `n` of a rule's head.
fn column_name(p: &Protocol, rule: &Rule, n: usize) -> String {
    let head = rule.head.relation().map(|r| p.relation(r));
    match (&rule.head, head) {
        (Head::Send { args, .. }, Some(r)) if n < args.len() => r.columns[n].name.clone(),
        (Head::Send { .. }, _) => "receiver".to_string(),
        (Head::Reply { .. }, Some(r)) if n > 0 => match &r.kind {
            RelationKind::Request(request) => request.reply[n - 1].name.clone(),
            _ => "value".to_string(),
        },
        (_, _) if n == 0 => "req".to_string(),
        (Head::Redirect { .. }, _) => "receiver".to_string(),
        _ => "error".to_string(),
    }
}

/// Lets inference find the types of the event that a rule declares.
fn typed(mut out: Protocol, made: RelId) -> Result<Protocol, Violation> {
    let name = out.relation(made).name.clone();
    let normal = anabranch_lang::print::normalize(&out);
    match anabranch_lang::reparse(&anabranch_lang::print::print(&normal)) {
        Ok(p) => {
            let found = p.relations.iter().find(|r| r.name == name && r.role == out.relation(made).role);
            if let Some(found) = found {
                out.relations[made.index()].columns = found.columns.clone();
            }
            split::finish(&out)
        }
        Err(errors) => {
            let text: Vec<String> = errors.iter().map(|d| d.message.clone()).collect();
            Err(Violation::new(
                "sends",
                out.relation(made).place,
                format!("event `{name}` cannot be declared: {}", text.join("; ")),
            )
            .help("declare the event and write its rule in the protocol, and leave this step out"))
        }
    }
}
