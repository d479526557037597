//! The obligation `answers`: which of several responses to one request arrives first.
//!
//! Only the first response counts. In the original, all responses of a role leave one node, in tick order. Once rules
//! run on two nodes, or late, their responses to one request may be reordered. The responses of a single tick have no
//! order in the original either. So two responses may be reordered if
//!
//! - they are equal, or both follow from the request alone, or
//! - they belong to one tick of the original: the tick that receives the request, or the tick that deletes the row that
//!   holds it ([`Tick`]), or
//! - one redirects the request on arrival, and all rules that could lead to the other have the opposite condition.
//!
//! The same holds for two responses by one rule. If the rules do not show that a rule gives only one response to a
//! request, that is assumed. But a request with `resend` is received repeatedly, so there the rules must show it, or
//! the response must come from a state machine's record.
//!
//! A redirection may arrive late. A client without `resend` that already has a response has continued under another
//! `Req`, and a client that retries its request comes back.

use super::effects::all_or_nothing;
use super::{DividedRole, Node, Run, Ticks};
use crate::analysis::{Violation, walk};
use crate::routing::is_input;
use crate::verdict::Assumption;
use anabranch_lang::effects::guards::Guards;
use anabranch_lang::ir::query::head_exprs;
use anabranch_lang::ir::{
    AggregateFn, Atom, Call, Expr, Head, Hole, Literal, Pattern, Protocol, RelId, RelationKind, Rule, RuleId,
    Tokens, Version,
};
use anabranch_lang::keys::{Keys, Span};
use anabranch_lang::resolve::types::is_builtin;
use proc_macro2::{TokenStream, TokenTree};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

/// A protocol with its static relations, which the questions about each rule need.
struct WithStatics<'p> {
    p: &'p Protocol,
    statics: BTreeSet<RelId>,
}

impl<'p> WithStatics<'p> {
    fn of(p: &'p Protocol) -> WithStatics<'p> {
        WithStatics { p, statics: crate::analysis::sides::statics(p) }
    }
}

impl Deref for WithStatics<'_> {
    type Target = Protocol;

    fn deref(&self) -> &Protocol {
        self.p
    }
}

pub(super) fn check(c: &DividedRole<'_>) -> Result<Vec<Assumption>, Violation> {
    let (p, is_local) = (&WithStatics::of(c.p), local_rules(c));
    let keys = LazyCell::new(|| Keys::of(c.p));
    let mut out = Vec::new();
    let answering = |id: &RuleId| c.effects[id.index()].answers;
    // A partition may take its slice of a unit after another partition has taken a later unit.
    let streamed = p.relations.iter().any(|r| r.role == Some(c.role) && r.delivery.ordered);
    // Late rules come first, so that a refusal points at them.
    let mut rules: Vec<(RuleId, Run)> = c.runs.iter().map(|(id, run)| (*id, *run)).collect();
    rules.sort_by_key(|(id, run)| (run.ticks == Ticks::Own, run.node != Node::Moves, *id));
    for (id, run) in rules {
        let Some(request) = answering(&id) else { continue };
        let rule = &p.rules[id.index()];
        let name = &p.relation(request).name;
        let resent = resent(p, request);
        for other in walk::ids(p).filter(|other| *other != id && answering(other) == Some(request)) {
            let rival = &p.rules[other.index()];
            let keeps = match c.runs.get(&other) {
                Some(there) => ordered(c, &is_local, (id, run), (other, *there)),
                None => run.ticks == Ticks::Own && !(run.node == Node::Partition && streamed),
            };
            if keeps || equal(p, rule, rival) || rejects_on_arrival(p, rule) || rejects_on_arrival(p, rival) {
                continue;
            }
            if at_once(p, rule, rival) {
                // A client that was redirected in that tick may return with the same request, and get another response.
                if resent && c.effects[other.index()].redirects != c.effects[id.index()].redirects {
                    out.push(Assumption::Other(format!("no tick both answers and redirects a `{name}`")));
                }
                continue;
            }
            if run.node == Node::Partition && c.runs.get(&other) == Some(&run) && !c.sequenced {
                let message = format!(
                    "`{name}` may be answered by two partitions, in either order: its `Req` travels in messages"
                );
                return Err(Violation::new("answers", rule.place, message)
                    .here("one response")
                    .label(rival.place, "the other")
                    .help("keep the `Req` in a table at the node that received the request, and send an id from `unique()` in its place"));
            }
            return Err(Violation::new(
                "answers",
                rule.place,
                format!(
                    "`{name}` is answered by two rules, and the response of the moved rule may be overtaken"
                ),
            )
            .here("answers later than in the original, or from another node")
            .label(rival.place, "this response may then arrive first")
            .help(
                "delete the row that holds the request when it is answered, or keep both rules on one node",
            ));
        }
        if ordered(c, &is_local, (id, run), (id, run))
            || alike(rule, rule)
            || at_once(p, rule, rule)
            || follows(p, rule)
            || determined(&keys, rule)
        {
            continue;
        }
        if resent && !recorded(p, rule) {
            return Err(Violation::new(
                "answers",
                rule.place,
                format!("`{name}` may be retried, and the response to the retry may arrive first"),
            )
            .here("this may give a different response each time")
            .help("answer from a record keyed by `Req` (the state machine `Sessions`), or keep this rule at the node that receives the request"));
        }
        let text = anabranch_lang::print::rule_text(p, rule);
        out.push(Assumption::Answers { rule: text });
    }
    let elsewhere = |id: &RuleId| answering(id).is_some() && !runs_where_received(c, &p.rules[id.index()]);
    if c.runs.keys().any(|id| elsewhere(id) && is_local(*id)) {
        out.push(Assumption::Other("functions called by rules do not construct a `Req`".into()));
        let asked = p
            .relations
            .iter()
            .filter(|r| r.role == Some(c.role) && matches!(r.kind, RelationKind::Request(_)));
        if asked
            .flat_map(|r| &r.columns[1..])
            .any(|column| holds(p, column.ty.stream().clone()) == Holds::Unknown)
        {
            out.push(Assumption::Other("the program's own types carry no `Req` inside requests".into()));
        }
    }
    Ok(out)
}

fn equal(p: &WithStatics<'_>, rule: &Rule, rival: &Rule) -> bool {
    alike(rule, rival) || follows(p, rule) && follows(p, rival)
}

/// Whether it cannot matter which of two rules answers a request first.
pub(crate) fn commute(p: &Protocol, rule: &Rule, rival: &Rule) -> bool {
    let p = &WithStatics::of(p);
    equal(p, rule, rival) || at_once(p, rule, rival)
}

/// Whether a rule redirects a request on arrival, and no rule then keeps or sends its `Req`. Without `resend` that `Req` arrives only
/// once, so it gets no response in any other tick.
fn rejects_on_arrival(p: &Protocol, rule: &Rule) -> bool {
    let Head::Redirect { rel: request, req, .. } = &rule.head else { return false };
    let arrivals = |rule: &'_ Rule| -> Vec<Atom> {
        let atoms = walk::mentions(rule).into_iter().filter(|m| m.rel == *request && m.drives(p));
        atoms
            .filter_map(|m| m.atom)
            .filter(|atom| !matches!(atom.args[0], Pattern::Wild(_)))
            .cloned()
            .collect()
    };
    let is_named = |atom: &Atom, req: &Expr| matches!(&atom.args[0], Pattern::Var(v) if Some(&v.name) == req.var.as_ref());
    let Some(atom) = arrivals(rule).into_iter().find(|atom| is_named(atom, req)) else { return false };
    let guards = Guards::of_atom(p, &rule.body, &atom);
    let ignores = |other: &Rule| {
        let responds = |atom: &Atom| {
            other.head.relation() == Some(*request)
                && answer(other).is_some_and(|(req, _)| is_named(atom, req))
        };
        arrivals(other)
            .iter()
            .all(|atom| responds(atom) || guards.excludes(&Guards::of_atom(p, &other.body, atom)))
    };
    // The `Req` could also arrive with `gone`, or as an argument of another request.
    let gone =
        p.watched().filter(|(watched, _)| watched == request).flat_map(|(_, gone)| walk::readers(p, gone));
    let requests = p.relations.iter().filter(|r| matches!(r.kind, RelationKind::Request(_)));
    !resent(p, *request)
        && p.rules.iter().all(ignores)
        && gone.into_iter().all(|id| matches!(p.rules[id.index()].head, Head::Delete { .. }))
        && requests.flat_map(|r| &r.columns[1..]).all(|column| !has_req(p, &column.ty))
}

/// Whether the responses of two rules to one request leave in the same order as in the original.
fn ordered(
    c: &DividedRole<'_>,
    is_local: &dyn Fn(RuleId) -> bool,
    (one, a): (RuleId, Run),
    (other, b): (RuleId, Run),
) -> bool {
    let kept = matches!(a.ticks, Ticks::Own | Ticks::Units | Ticks::Sealed);
    let there = |id: RuleId| {
        a.node != Node::Partition || runs_where_received(c, &c.p.rules[id.index()]) || is_local(id)
    };
    a == b && kept && there(one) && there(other)
}

/// Returns a test for whether a rule only responds to requests that its own partition received: no `Req` that is
/// carried in an input can reach it, through any functions, tuples or lists.
fn local_rules(c: &DividedRole<'_>) -> impl Fn(RuleId) -> bool {
    let foreign = LazyCell::new(move || foreign_columns(c));
    move |id| {
        let rule = &c.p.rules[id.index()];
        let (Some(foreign), Some((req, _))) = (LazyCell::force(&foreign), answer(rule)) else { return false };
        !is_foreign(req, &foreign_vars(&rule.body, foreign), foreign)
    }
}

/// The columns that a `Req` from an input can reach. `None` unless all rules run in their partitions' own ticks.
fn foreign_columns(c: &DividedRole<'_>) -> Option<Seen> {
    let p = c.p;
    if c.runs.values().any(|run| *run != Run { node: Node::Partition, ticks: Ticks::Own }) {
        return None;
    }
    let may = |rel: RelId, i: usize| holds(p, p.relation(rel).columns[i].ty.stream().clone());
    let mut foreign = Seen::new();
    for (rel, relation) in (0..).map(RelId).zip(&p.relations).filter(|(_, r)| is_input(r) || r.replicated) {
        let asked = matches!(relation.kind, RelationKind::Request(_)) || relation.call == Some(Call::Gone);
        let brings =
            |i: &usize| if asked { *i > 0 && may(rel, *i) == Holds::Req } else { may(rel, *i) > Holds::None };
        foreign.extend((0..relation.columns.len()).filter(brings).map(|i| (rel, i)));
    }
    loop {
        let mut more = Vec::new();
        for (_, rule) in p.rules_of(c.role) {
            let (Head::Now { rel, args } | Head::Next { rel, args }) = &rule.head else { continue };
            let vars = foreign_vars(&rule.body, &foreign);
            more.extend(
                (0..args.len()).filter(|i| is_foreign(&args[*i], &vars, &foreign)).map(|i| (*rel, i)),
            );
        }
        for (rel, relation) in (0..).map(RelId).zip(&p.relations) {
            let RelationKind::Timer(timer) = &relation.kind else { continue };
            let vars = foreign_vars(&timer.rows, &foreign);
            more.extend(
                (0..relation.columns.len())
                    .filter(|i| vars.contains(&*relation.columns[*i].name))
                    .map(|i| (rel, i)),
            );
        }
        let before = foreign.len();
        foreign.extend(more.into_iter().filter(|(rel, i)| may(*rel, *i) > Holds::None));
        if foreign.len() == before {
            return Some(foreign);
        }
    }
}

/// The variables of a body whose values may derive from these columns.
fn foreign_vars<'b>(body: &'b [Literal], columns: &Seen) -> BTreeSet<&'b str> {
    let mut vars = BTreeSet::new();
    let flat = body
        .iter()
        .flat_map(|l| if let Literal::NewJoin(inner, _) = l { inner } else { std::slice::from_ref(l) });
    for literal in flat {
        match literal {
            Literal::Atom(a) if !a.negated => {
                let brought = a.args.iter().enumerate().filter(|(i, _)| columns.contains(&(a.rel, *i)));
                vars.extend(brought.flat_map(|(_, pattern)| walk::pattern_vars(pattern)));
            }
            Literal::Let(pattern, e) | Literal::For(pattern, e) if is_foreign(e, &vars, columns) => {
                vars.extend(walk::pattern_vars(pattern))
            }
            _ => {}
        }
    }
    vars
}

fn is_foreign(e: &Expr, vars: &BTreeSet<&str>, columns: &Seen) -> bool {
    e.vars.iter().any(|v| vars.contains(v.as_str()))
        || e.holes.iter().any(|hole| match hole {
            Hole::Lookup { rel, .. } => columns.iter().any(|(of, _)| of == rel),
            Hole::Aggregate(a) => a.args.iter().any(|e| is_foreign(e, vars, columns)),
            Hole::Unique | Hole::NowMs | Hole::Random => false,
        })
}

/// Whether values of a type can hold a request's identity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Holds {
    None,
    /// A user-defined type, whose contents are unknown.
    Unknown,
    Req,
}

fn holds(p: &Protocol, ty: TokenStream) -> Holds {
    let of = |token| match token {
        TokenTree::Ident(name) if name == "Req" => Holds::Req,
        TokenTree::Ident(name) => match p.aliases.iter().find(|alias| name == alias.name) {
            Some(alias) => holds(p, alias.ty.stream().clone()),
            None if is_builtin(p, &name.to_string()) || p.roles.iter().any(|r| name == r.name) => Holds::None,
            None => Holds::Unknown,
        },
        TokenTree::Group(inner) => holds(p, inner.stream()),
        _ => Holds::None,
    };
    ty.into_iter().map(of).max().unwrap_or(Holds::None)
}

/// Whether a rule gets its `Req` from the node that received the request. Derived facts stay in their partition, so all
/// such responses to one request come from one partition. A request that travels in messages may be answered from
/// several.
fn runs_where_received(c: &DividedRole<'_>, rule: &Rule) -> bool {
    fn body(p: &Protocol, body: &[Literal], var: &str, request: RelId, seen: &mut Seen) -> bool {
        let atoms = anabranch_lang::ir::query::atoms(body);
        atoms.into_iter().filter(|(a, _)| !a.negated).any(|(a, _)| {
            let holds = |i: &usize| matches!(&a.args[*i], Pattern::Var(v) if v.name == var);
            (0..a.args.len()).filter(holds).any(|i| {
                // Discard the hypotheses of a branch that fails.
                let mut further = seen.clone();
                column(p, a.rel, i, request, &mut further).then(|| *seen = further).is_some()
            })
        })
    }
    fn column(p: &Protocol, rel: RelId, i: usize, request: RelId, seen: &mut Seen) -> bool {
        let relation = p.relation(rel);
        match &relation.kind {
            _ if rel == request => return i == 0,
            // A copy of a request that a sequencer received.
            _ if relation.replicated => return false,
            RelationKind::Timer(timer) => {
                return body(p, &timer.rows, &relation.columns[i].name, request, seen);
            }
            RelationKind::Event | RelationKind::Table | RelationKind::View | RelationKind::Var(_) => {}
            _ => return false,
        }
        // Induction: a row that is derived from the same relation depends on an earlier row.
        !seen.insert((rel, i))
            || walk::writers(p, rel).iter().map(|id| &p.rules[id.index()]).all(|rule| match &rule.head {
                Head::Now { args, .. } | Head::Next { args, .. } => {
                    args.get(i).and_then(one_of).is_some_and(|v| body(p, &rule.body, v, request, seen))
                }
                _ => true,
            })
    }
    let Some((req, _)) = answer(rule) else { return false };
    let (Some(var), Some(request)) = (&req.var, rule.head.relation()) else { return false };
    // A request that the sequencer received belongs to no partition.
    !(c.sequenced && c.taken.contains_key(&request)) && body(c.p, &rule.body, var, request, &mut Seen::new())
}

/// A set of columns.
type Seen = BTreeSet<(RelId, usize)>;

/// The expression for the `Req` that a rule responds to, and the contents of the response.
fn answer(rule: &Rule) -> Option<(&Expr, Vec<&Expr>)> {
    match &rule.head {
        Head::Reply { req, args, .. } => Some((req, args.iter().collect())),
        Head::Refuse { req, error, .. } => Some((req, vec![error])),
        Head::Redirect { req, to, .. } => Some((req, vec![to])),
        _ => None,
    }
}

/// Whether two rules give the same response, whatever they read. Two redirections never count as equal, since the
/// client follows the second one too.
fn alike(a: &Rule, b: &Rule) -> bool {
    let constant_response = |r: &Rule| -> Option<Vec<String>> {
        // Two nodes may respond.
        let of_node = |e: &Expr| {
            let words = crate::analysis::rust::words(e.tokens.stream());
            ["me", "partition", "r#me", "r#partition"].iter().any(|word| words.contains(*word))
        };
        let constant = |e: &&Expr| e.vars.is_empty() && e.holes.is_empty() && !of_node(e);
        let (_, columns) = answer(r)?;
        columns.iter().all(constant).then(|| columns.iter().map(|e| e.tokens.stream().to_string()).collect())
    };
    std::mem::discriminant(&a.head) == std::mem::discriminant(&b.head)
        && !matches!(a.head, Head::Redirect { .. })
        && constant_response(a).is_some_and(|x| constant_response(b) == Some(x))
}

/// Whether a request determines a rule's response, whenever the rule fires.
fn determined(keys: &Keys<'_>, rule: &Rule) -> bool {
    let columns = head_exprs(&rule.head).len();
    !matches!(rule.head, Head::Redirect { .. }) && keys.rule(rule).head(&[0], Span::Ever).len() == columns
}

/// Whether the response comes from a state machine, which keeps a record of its responses.
fn recorded(p: &Protocol, rule: &Rule) -> bool {
    walk::body_mentions(&rule.body).iter().any(|m| {
        matches!(p.relation(m.rel).kind, RelationKind::MachineDone(_))
            || matches!(p.relation(m.rel).kind, RelationKind::Event)
                && walk::writers(p, m.rel).iter().all(|w| {
                    let reads = walk::body_mentions(&p.rules[w.index()].body);
                    reads.iter().any(|m| matches!(p.relation(m.rel).kind, RelationKind::MachineDone(_)))
                })
    })
}

/// Whether the request alone determines both a rule's response and whether the rule fires.
fn follows(p: &WithStatics<'_>, rule: &Rule) -> bool {
    fn go(p: &WithStatics<'_>, rule: &Rule, req: &Expr, request: RelId, seen: &mut BTreeSet<RelId>) -> bool {
        let found: Vec<_> =
            walk::mentions(rule).into_iter().filter(|m| !p.statics.contains(&m.rel)).collect();
        let [read] = &found[..] else { return false };
        let generates_value = walk::exprs(rule).into_iter().any(|e| !walk::holes(e).is_empty());
        let positive = matches!(read.form, walk::Form::Atom { version: Version::Now, negated: false, .. });
        let holds = |arg: &Pattern| matches!(arg, Pattern::Var(v) if Some(&v.name) == req.var.as_ref());
        let column = read.atom.and_then(|atom| atom.args.iter().position(holds));
        let (Some(column), false, true) = (column, generates_value, positive) else { return false };
        if read.rel == request {
            return column == 0;
        }
        let writers = walk::writers(p, read.rel);
        matches!(p.relation(read.rel).kind, RelationKind::Event)
            && seen.insert(read.rel)
            && !writers.is_empty()
            && writers.iter().all(|w| {
                let rule = &p.rules[w.index()];
                matches!(&rule.head, Head::Now { args, .. } if go(p, rule, &args[column], request, seen))
            })
    }
    let (Some(request), Some((req, _))) = (rule.head.relation(), answer(rule)) else { return false };
    !matches!(rule.head, Head::Redirect { .. }) && go(p, rule, req, request, &mut BTreeSet::new())
}

/// The single tick that causes all responses to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Tick {
    /// The tick that receives the request.
    Taken,
    /// The tick that deletes the only row of this table that holds the request.
    Forgotten(RelId),
}

/// That tick, and the number of message hops between it and the responses. Of two responses at the same distance,
/// neither causes the other, so they may arrive in any order.
type Ancestor = (Tick, usize);

fn at_once(p: &WithStatics<'_>, a: &Rule, b: &Rule) -> bool {
    stems(p, a).is_some_and(|(tick, _)| stems(p, b).is_some_and(|(other, _)| other == tick))
}

/// The tick that causes a rule's responses, and whether a deletion identifies it only indirectly.
fn stems(p: &WithStatics<'_>, rule: &Rule) -> Option<(Ancestor, bool)> {
    let (req, _) = answer(rule)?;
    let request = rule.head.relation()?;
    let mut search = Search { p, request, maps: true, indirect: false, seen: BTreeSet::new() };
    Some((search.rule(rule, req.var.as_ref()?)?, search.indirect))
}

/// The relaxations that an accepted cut needs in order to reorder two responses, each with its reason.
pub(super) fn exceptions(c: &DividedRole<'_>) -> Vec<(&'static str, &'static str)> {
    let (p, is_local) = (&WithStatics::of(c.p), local_rules(c));
    let answering = || c.rules().filter(|(_, effects, _)| effects.answers.is_some());
    let is_needed = |relaxed: &dyn Fn(&Rule, &Rule) -> bool| {
        answering().any(|(id, one, run)| {
            answering().any(|(other, rival, there)| {
                other != id
                    && one.answers == rival.answers
                    && !ordered(c, &is_local, (id, run), (other, there))
                    && !equal(p, one.rule, rival.rule)
                    && relaxed(one.rule, rival.rule)
            })
        })
    };
    let deleted = is_needed(&|one, _| stems(p, one).is_some_and(|(_, indirect)| indirect));
    let redirected = is_needed(&|one, rival| rejects_on_arrival(p, one) && !at_once(p, one, rival));
    let found = [
        deleted
            .then_some(("one-answer", "each rule that answers a request deletes the only row that holds it")),
        redirected.then_some(("redirect", "a request that is redirected on arrival has no other effect")),
    ];
    found.into_iter().flatten().collect()
}

/// Whether a type is known to contain a `Req`.
pub(crate) fn has_req(p: &Protocol, ty: &Tokens) -> bool {
    holds(p, ty.stream().clone()) == Holds::Req
}

struct Search<'p> {
    p: &'p WithStatics<'p>,
    request: RelId,
    /// Whether every rule on the path reads exactly one non-static relation.
    maps: bool,
    /// The row was reached through a timer, or its deletion has another body than the rule.
    indirect: bool,
    seen: BTreeSet<(RelId, usize)>,
}

impl Search<'_> {
    /// The tick in which a rule binds the request to this variable.
    fn rule(&mut self, rule: &Rule, var: &str) -> Option<Ancestor> {
        let before = self.maps;
        self.maps &= reads(self.p, rule) == 1;
        let atoms = rule.body.iter().filter_map(|l| if let Literal::Atom(a) = l { Some(a) } else { None });
        let now = atoms.filter(|a| !a.negated && a.version == Version::Now);
        let holds = |a: &Atom, i: &usize| matches!(&a.args[*i], Pattern::Var(v) if v.name == var);
        let places: Vec<(&Atom, usize)> =
            now.flat_map(|a| (0..a.args.len()).filter(move |i| holds(a, i)).map(move |i| (a, i))).collect();
        let found = places.iter().find_map(|(a, i)| self.event(a.rel, *i));
        let found = found.or_else(|| places.iter().find_map(|(a, _)| self.row(rule, a, var)));
        self.maps = before;
        found
    }

    /// The tick that deletes the row which an atom reads, directly or through a timer.
    fn row(&mut self, rule: &Rule, atom: &Atom, var: &str) -> Option<Ancestor> {
        let timed = awaited_row(self.p, atom);
        let row = timed.as_ref().unwrap_or(atom);
        let holds = |i: &usize| matches!(&row.args[*i], Pattern::Var(v) if v.name == var);
        let delete =
            (0..row.args.len()).filter(holds).find_map(|i| forgotten(self.p, rule, row, i, self.request))?;
        self.indirect |= timed.is_some()
            || !rule.body.starts_with(&delete.body) && implies(&rule.body, &delete.body).is_some();
        Some((Tick::Forgotten(row.rel), 0))
    }

    /// The one tick in which a column of an event holds a request.
    fn event(&mut self, rel: RelId, column: usize) -> Option<Ancestor> {
        let p = self.p;
        if rel == self.request {
            return (column == 0 && !resent(p, rel)).then_some((Tick::Taken, 0));
        }
        let sent = p.relation(rel).kind == RelationKind::Message;
        // The first response to another request would reveal when the message arrived.
        let mut columns = p.relation(rel).columns.iter().enumerate();
        let alone =
            columns.all(|(i, other)| i == column || holds(p, other.ty.stream().clone()) == Holds::None);
        let event = sent && alone && self.maps && only_mapped(p, rel, &mut BTreeSet::new())
            || p.relation(rel).kind == RelationKind::Event;
        if !event || !self.seen.insert((rel, column)) {
            return None;
        }
        let mut all = Vec::new();
        for id in walk::writers(p, rel) {
            let writer = &p.rules[id.index()];
            all.push(match &writer.head {
                // The rest of its unit, and later units, reveal when the message arrived.
                _ if p.relation(rel).delivery.ordered => None,
                Head::Now { args, .. } | Head::Send { args, .. } => {
                    args.get(column).and_then(one_of).and_then(|v| self.rule(writer, v))
                }
                _ => None,
            });
        }
        self.seen.remove(&(rel, column));
        let (tick, far) = all.first().copied().flatten()?;
        all.iter().all(|t| *t == Some((tick, far))).then_some((tick, far + usize::from(sent)))
    }
}

/// Whether a fact's arrival time leaves no trace: on its node, it only leads to messages and responses that depend on
/// it alone.
fn only_mapped(p: &WithStatics<'_>, rel: RelId, seen: &mut BTreeSet<RelId>) -> bool {
    let mut maps = |rule: &Rule| {
        let is_observable = walk::aggregates(rule)
            || walk::exprs(rule)
                .into_iter()
                .flat_map(walk::holes)
                .any(|hole| !matches!(hole, Hole::Lookup { .. }));
        let goes_on = match (crate::analysis::local_head(p, rule), &rule.head) {
            (Some(to), _) => {
                super::passes_on(p.relation(to)) && (!seen.insert(to) || only_mapped(p, to, seen))
            }
            (_, Head::Send { rel, .. }) => !p.relation(*rel).delivery.ordered,
            _ => true,
        };
        reads(p, rule) == 1 && !is_observable && goes_on
    };
    walk::readers(p, rel).into_iter().all(|id| maps(&p.rules[id.index()]))
}

/// The variable whose value an expression is, or among whose values it chooses.
fn one_of(e: &Expr) -> Option<&String> {
    match walk::aggregate(e) {
        Some(a)
            if matches!(a.function, AggregateFn::Choose | AggregateFn::Min | AggregateFn::Max)
                && e.tokens.stream().to_string() == "__hole0" =>
        {
            a.args[0].var.as_ref()
        }
        _ => e.var.as_ref(),
    }
}

fn resent(p: &Protocol, request: RelId) -> bool {
    matches!(&p.relation(request).kind, RelationKind::Request(r) if r.resend)
}

/// The number of non-static relations that a rule reads.
fn reads(p: &WithStatics<'_>, rule: &Rule) -> usize {
    walk::mentions(rule).iter().filter(|m| !p.statics.contains(&m.rel)).count()
}

/// The row that a firing timer waited on, with the patterns of the timer's atom. A timer fires only while its row holds.
fn awaited_row(p: &Protocol, fired: &Atom) -> Option<Atom> {
    let relation = p.relation(fired.rel);
    let RelationKind::Timer(timer) = &relation.kind else { return None };
    let [Literal::Atom(row)] = timer.parts().0 else { return None };
    let pattern = |of_row: &Pattern| {
        let column =
            relation.columns.iter().position(|c| matches!(of_row, Pattern::Var(v) if v.name == c.name));
        column.map_or(Pattern::Wild(row.place), |i| fired.args[i].clone())
    };
    (!row.negated).then(|| Atom { args: row.args.iter().map(pattern).collect(), ..row.clone() })
}

/// If a rule reads the only row that holds a request, the rule that deletes that row in the same tick.
fn forgotten<'p>(
    p: &'p Protocol,
    rule: &Rule,
    atom: &Atom,
    column: usize,
    request: RelId,
) -> Option<&'p Rule> {
    let writers: Vec<&Rule> = walk::writers(p, atom.rel).into_iter().map(|id| &p.rules[id.index()]).collect();
    let stores: Vec<&&Rule> = writers.iter().filter(|r| !matches!(r.head, Head::Delete { .. })).collect();
    let [store] = stores[..] else { return None };
    let Head::Now { args, .. } = &store.head else { return None };
    let var = args.get(column).and_then(|e| e.var.as_ref());
    let is_only = p.relation(atom.rel).is_table() && var.is_some_and(|v| one_row(p, store, v, request, 8));
    writers.iter().copied().find(|r| is_only && deletes(p, r, rule, atom))
}

/// If every match of a body is a match of a more general one: the body's name for each variable of the latter.
fn implies(body: &[Literal], general: &[Literal]) -> Option<BTreeMap<String, String>> {
    let is_plain = |atom: &Atom| !atom.negated && atom.version == Version::Now;
    let mut names = BTreeMap::new();
    for literal in general {
        let Literal::Atom(expected) = literal else { return None };
        names = body.iter().find_map(|literal| {
            let Literal::Atom(given) = literal else { return None };
            let mut names = names.clone();
            let mut covers = |pair: (&Pattern, &Pattern)| match pair {
                (Pattern::Wild(_), _) => true,
                (Pattern::Var(a), Pattern::Var(b)) => {
                    *names.entry(a.name.clone()).or_insert(b.name.clone()) == b.name
                }
                _ => false,
            };
            let is_same = given.rel == expected.rel && is_plain(given) && is_plain(expected);
            (is_same && expected.args.iter().zip(&given.args).all(&mut covers)).then_some(names)
        })?;
    }
    Some(names)
}

/// Whether a rule derives at most one row per request: its only atom is the request, or an event with the same
/// property.
fn one_row(p: &Protocol, rule: &Rule, var: &str, request: RelId, depth: usize) -> bool {
    let [Literal::Atom(a), rest @ ..] = &rule.body[..] else { return false };
    let plain = rest.iter().all(|l| matches!(l, Literal::If(_) | Literal::Let(..)));
    let column = a.args.iter().position(|x| matches!(x, Pattern::Var(v) if v.name == var));
    let (Some(column), true, Version::Now, false) = (column, plain, a.version, a.negated) else {
        return false;
    };
    if a.rel == request {
        return column == 0 && !resent(p, request);
    }
    let [id] = walk::writers(p, a.rel)[..] else { return false };
    let writer = &p.rules[id.index()];
    let Head::Now { args, .. } = &writer.head else { return false };
    let var = args.get(column).and_then(|e| e.var.as_ref());
    let event = p.relation(a.rel).kind == RelationKind::Event;
    event && depth > 0 && var.is_some_and(|v| one_row(p, writer, v, request, depth - 1))
}

/// Whether a deletion removes the row that a rule's atom matches, whenever the rule fires. The deletion must have a
/// weaker body than the rule, or read exactly the event that the rule derives.
fn deletes(p: &Protocol, delete: &Rule, rule: &Rule, atom: &Atom) -> bool {
    let Head::Delete { rel, args, forget: false } = &delete.head else { return false };
    let expected = |i: usize| match &atom.args[i] {
        Pattern::Var(v) => Some(v.name.as_str()),
        _ => None,
    };
    // `called` maps a variable of the deletion to the rule's name for it.
    let takes = |called: &dyn Fn(&str) -> Option<String>| {
        *rel == atom.rel
            && args.iter().enumerate().all(|(i, arg)| match arg {
                None => true,
                Some(e) => e.var.as_deref().and_then(called).is_some_and(|v| Some(v.as_str()) == expected(i)),
            })
    };
    // An arithmetic error that cancels the block also cancels the deletion.
    let block = |rule: &Rule| rule.on.map(|(group, _)| group);
    let may_be_cancelled =
        block(delete).is_some_and(|group| block(rule) != Some(group) && all_or_nothing(p, group));
    if delete.role != rule.role || may_be_cancelled {
        return false;
    }
    if rule.body.starts_with(&delete.body) {
        return takes(&|v| Some(v.to_owned()));
    }
    if implies(&rule.body, &delete.body).is_some_and(|names| takes(&|v| names.get(v).cloned())) {
        return true;
    }
    let (Head::Now { rel: made, args: given }, [Literal::Atom(read)]) = (&rule.head, &delete.body[..]) else {
        return false;
    };
    let names = |x: &Pattern| if let Pattern::Var(v) = x { Some(v.name.clone()) } else { None };
    let vars: Vec<String> = read.args.iter().filter_map(names).collect();
    let all = vars.iter().collect::<BTreeSet<_>>().len() == vars.len()
        && read.args.iter().all(|x| matches!(x, Pattern::Var(_) | Pattern::Wild(_)));
    let called = |v: &str| {
        let at = read.args.iter().position(|x| matches!(x, Pattern::Var(w) if w.name == v))?;
        given[at].var.clone()
    };
    read.rel == *made && all && read.version == Version::Now && !read.negated && takes(&called)
}
