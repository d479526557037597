//! Infers the routings of all relations of a role from one key.
//!
//! Routings propagate along rules: the atoms that are joined with a routed atom, and the rule's head, must have the
//! same routing value. If several columns of a relation qualify (an id and the `Req` that generated it), the one with
//! the key's name is preferred. If that choice fails, the others are tried, up to a bound. The result is only a
//! proposal, which the check then verifies.

use super::literals::Source;
use super::uses::Uses;
use crate::keys::{Mode, Term, Using};
use crate::routing::{Key, Routings, closed, constant, find, is_input, is_written, over_columns, routable};
use anabranch_lang::ir::{Protocol, RelId, RelationKind, Routing};
use std::collections::BTreeMap;

/// How many proposals are tried for one key.
const TRIES: usize = 200;

/// The choices made so far, each as its index and the number of options.
type Choices = Vec<(usize, usize)>;

/// Routings for the relations of a role.
#[derive(Default)]
pub(crate) struct Proposal {
    /// With constants as the rules spell them, which the checks compare.
    pub(crate) routings: Routings,
    /// As they are written into the result, where a constant needs the type of its column.
    pub typed: Routings,
}

/// Tries proposals until one passes `judge`. Otherwise returns the first proposal, with its error.
pub(crate) fn search<E>(
    uses: &mut Uses<'_>,
    start: &Start,
    mut judge: impl FnMut(&mut Uses<'_>, &Routings) -> Result<(), E>,
) -> (Proposal, Result<(), E>) {
    let mut trail = Choices::new();
    let mut first = None;
    for _ in 0..TRIES {
        let found = propose(uses, start, &mut trail);
        match judge(uses, &found.routings) {
            Ok(()) => return (found, Ok(())),
            Err(error) => {
                first.get_or_insert((found, error));
            }
        }
        // The next leaf of the tree of choices.
        while trail.last().is_some_and(|(choice, of)| choice + 1 >= *of) {
            trail.pop();
        }
        match trail.last_mut() {
            Some((choice, _)) => *choice += 1,
            None => break,
        }
    }
    let (found, error) = first.expect("one proposal was tried");
    (found, Err(error))
}

/// The starting point of the inference.
#[derive(Clone, Debug, Default)]
pub(crate) struct Start {
    /// Fixed routings.
    pub given: Routings,
    /// The expressions to prefer, over any relation that has their columns.
    pub keys: Vec<String>,
}

impl Start {
    /// Starts from the key's relation, or else the first relation that the key can route. Among relations that need a
    /// routing, inputs come first.
    pub(crate) fn of(p: &Protocol, uses: &Uses<'_>, key: &Key) -> Option<Start> {
        let rels: Vec<RelId> = match &key.relation {
            Some(name) => vec![find(p, uses.role, name).filter(|r| !uses.same.contains(r))?],
            None => {
                let mut all: Vec<RelId> = uses.own().filter(|r| !uses.same.contains(r)).collect();
                all.sort_by_key(|r| (!uses.needs.contains_key(r), !is_input(p.relation(*r)), *r));
                all
            }
        };
        let by = |rel: &RelId| {
            let expr = over_columns(p.relation(*rel), &key.expression)?;
            allowed(p, *rel, &expr.vars).then_some((*rel, Routing::By(expr)))
        };
        let first = rels.iter().find_map(by)?;
        Some(Start { given: Routings(BTreeMap::from([first])), keys: vec![key.expression.clone()] })
    }
}

fn allowed(p: &Protocol, rel: RelId, names: &[String]) -> bool {
    let relation = p.relation(rel);
    let routable = routable(relation);
    names
        .iter()
        .all(|n| relation.columns.iter().position(|c| c.name == *n).is_some_and(|i| routable.contains(&i)))
}

/// Builds one proposal. `trail` dictates the choices. Each new choice takes the first option, and is appended to it.
fn propose(uses: &mut Uses<'_>, start: &Start, trail: &mut Choices) -> Proposal {
    let mut spread = Spread {
        routings: start.given.clone(),
        typed: Routings::default(),
        keys: &start.keys,
        wide: false,
        using: Using::Columns,
        constants: false,
        seen: vec![None; uses.scopes.len()],
        trail,
        step: 0,
    };
    let mut first = true;
    loop {
        spread.along_rules(uses);
        let p = uses.p;
        let open: Vec<RelId> =
            uses.needs.keys().copied().filter(|r| !spread.routings.0.contains_key(r)).collect();
        // A relation still needs a routing: try the key's own name, or propagate through heads that need none.
        if let Some((rel, routing)) = open.iter().find_map(|r| Some((*r, spread.by_name(p, *r)?))) {
            // A name may mislead: in a fact that is addressed to another key, the column holds that other key.
            if !spread.wide && std::mem::take(&mut first) && spread.choose(2) == Some(1) {
                spread.wide = true;
            } else {
                spread.routings.0.insert(rel, routing);
            }
        } else if !open.is_empty() && !spread.wide {
            spread.wide = true;
        } else if !open.is_empty() && spread.using == Using::Columns {
            spread.using = Using::Arguments;
        } else if !open.is_empty() && !spread.constants {
            spread.constants = true;
        } else {
            break;
        }
    }
    let p = uses.p;
    let mut routings = spread.routings.clone();
    // Any column will do for a stored table that no rule names.
    for rel in uses
        .needs
        .keys()
        .filter(|rel| p.relation(**rel).is_table() && !routable(p.relation(**rel)).is_empty())
    {
        if uses.scopes.iter().all(|s| s.writes != Some(*rel) && s.closure.reads.iter().all(|r| r.rel != *rel))
        {
            routings.0.entry(*rel).or_insert_with(|| first_column(p, *rel));
        }
    }
    for rel in uses.own().filter(|r| is_input(p.relation(*r))) {
        if routings.0.contains_key(&rel) {
            continue;
        }
        let only_forgotten =
            uses.scopes.iter().all(|s| s.forgets() || s.closure.reads.iter().all(|r| r.rel != rel));
        let read = uses.scopes.iter().any(|s| s.closure.reads.iter().any(|r| r.rel == rel));
        let cause = p.cause(rel).and_then(|cause| routings.0.get(&cause));
        let routing = match cause.cloned().or_else(|| spread.by_name(p, rel)) {
            Some(by) => by,
            None if only_forgotten && read && p.relation(rel).kind == RelationKind::Message => Routing::All,
            None => first_column(p, rel),
        };
        // A relation that needs a routing and has none is left for the check to report.
        if !uses.needs.contains_key(&rel) {
            routings.0.insert(rel, routing);
            let typed = p.cause(rel).and_then(|cause| spread.typed.0.get(&cause).cloned());
            spread.typed.0.extend(typed.map(|typed| (rel, typed)));
        }
    }
    Proposal { routings, typed: spread.typed }
}

/// The default routing for an input that needs none.
pub(crate) fn first_column(p: &Protocol, rel: RelId) -> Routing {
    let relation = p.relation(rel);
    match relation.columns.first().and_then(|c| over_columns(relation, &c.name)) {
        Some(expr) => Routing::By(expr),
        None => Routing::To(constant(0)),
    }
}

type Settings = (bool, Using, bool);

struct Spread<'t> {
    routings: Routings,
    typed: Routings,
    keys: &'t [String],
    /// Also propagate to heads that need no routing.
    wide: bool,
    /// With `Using::Arguments`, a relation with a `Req` and no key is routed to the partition of its request.
    using: Using,
    /// As a last resort, an event that is joined with one constant key is routed by that constant.
    constants: bool,
    /// By scope: how many of its relations were routed, and with which settings, when it was last followed.
    seen: Vec<Option<(usize, Settings)>>,
    trail: &'t mut Choices,
    step: usize,
}

impl Spread<'_> {
    fn by_name(&self, p: &Protocol, rel: RelId) -> Option<Routing> {
        let mut all = self.keys.iter().filter_map(|key| over_columns(p.relation(rel), key));
        all.find(|expr| allowed(p, rel, &expr.vars)).map(Routing::By)
    }

    /// Propagates routings to a fixpoint. Each relation gets a routing at most once.
    fn along_rules(&mut self, uses: &mut Uses<'_>) {
        let settings = (self.wide, self.using, self.constants);
        loop {
            let before = self.routings.0.len();
            for i in 0..uses.scopes.len() {
                // A scope yields nothing new until another of its relations is routed.
                let scope = &uses.scopes[i];
                let relations = scope.closure.reads.iter().map(|read| read.rel).chain(scope.writes);
                let state = (relations.filter(|rel| self.routings.0.contains_key(rel)).count(), settings);
                if state.0 > 0 && self.seen[i].replace(state) != Some(state) {
                    self.along(uses, i);
                }
            }
            if self.routings.0.len() == before {
                return;
            }
        }
    }

    fn along(&mut self, uses: &mut Uses<'_>, i: usize) {
        let p = uses.p;
        let needs = |rel: RelId| uses.needs.contains_key(&rel);
        let mut parts: Vec<(RelId, Vec<Option<Term>>, bool)> = Vec::new();
        let meeting = uses.meeting(&uses.scopes[i]);
        let joined = meeting.len() > 1;
        for read in &meeting {
            // Values that a look-up or negation does not bind cannot carry the key.
            let columns = read.columns.iter().zip(&read.wild);
            let columns =
                columns.map(|(t, wild)| (!wild || read.mode == Mode::Positive).then_some(*t)).collect();
            parts.push((read.rel, columns, joined || needs(read.rel)));
        }
        let scope = &uses.scopes[i];
        if let Some(rel) = scope.writes.filter(|rel| !uses.same.contains(rel)) {
            parts.push((rel, scope.closure.head.clone(), needs(rel)));
        }
        if scope.forgets() {
            // Route the events of a `forget` to the partition of the deleted rows, if possible.
            let events = scope
                .closure
                .reads
                .iter()
                .filter(|r| p.relation(r.rel).is_event() && r.mode == Mode::Positive);
            parts.extend(events.map(|r| (r.rel, r.columns.iter().map(|t| Some(*t)).collect(), false)));
        }
        // The body of a rule with a routed head must be routed too.
        let is_routed = parts.iter().any(|(rel, _, _)| self.routings.0.contains_key(rel));
        if !is_routed {
            return;
        }
        let closure = &mut uses.scopes[i].closure;
        let mut source = None;
        for (rel, columns, _) in &parts {
            if let Some(Routing::By(e)) = self.routings.0.get(rel) {
                let relation = p.relation(*rel);
                let names = relation.columns.iter().map(|c| c.name.as_str());
                let columns: Vec<(&str, Term)> =
                    names.zip(columns).filter_map(|(n, t)| Some((n, (*t)?))).collect();
                if e.vars.iter().all(|v| columns.iter().any(|(n, _)| n == v)) {
                    let retyped =
                        self.typed.0.get(rel).and_then(|typed| {
                            if let Routing::By(e) = typed { Some(e.clone()) } else { None }
                        });
                    source = Some(Source {
                        key: closure.over(e, &columns),
                        relation,
                        routing: e.clone(),
                        retyped,
                        columns,
                    });
                    break;
                }
            }
        }
        let Some(source) = source else { return };
        let key = source.key;
        let head = uses.scopes[i].writes;
        for &(rel, ref columns, needed) in &parts {
            let event = head == Some(rel) && !needed && !self.wide;
            let machine = matches!(p.relation(rel).kind, RelationKind::MachineFeed(_));
            // A head that needs no routing gets none, so that it does not constrain its readers.
            if self.routings.0.contains_key(&rel) || event || machine {
                continue;
            }
            let closure = &mut uses.scopes[i].closure;
            let relation = p.relation(rel);
            let usable: Vec<(&str, Term)> = routable(relation)
                .into_iter()
                .filter_map(|c| Some((relation.columns[c].name.as_str(), (*columns.get(c)?)?)))
                .collect();
            let mut alternatives: Vec<String> = Vec::new();
            for (name, term) in &usable {
                if closure.routed_alike(*term, key) {
                    alternatives.push((*name).to_owned());
                }
            }
            if alternatives.is_empty() {
                let computed = is_written(relation) || relation.call.is_some();
                let using = if computed { Using::Columns } else { self.using };
                alternatives.extend(closure.express(key, &usable, using));
            }
            alternatives.sort_by_key(|a| !self.keys.contains(a));
            let chosen = self
                .choose(alternatives.len())
                .and_then(|choice| over_columns(relation, &alternatives[choice]));
            let constant = || {
                closed(
                    &closure
                        .express_with_constants(key, &[])
                        .filter(|_| self.constants && relation.is_event())?,
                )
            };
            let Some(routing) = chosen.or_else(constant) else { continue };
            // If the routing cannot be written with correct Rust types, the relation gets none, and the check reports
            // that.
            let Some(typed) = source.spell(p, closure, &routing, &usable) else { continue };
            self.typed.0.extend((typed.tokens != routing.tokens).then_some((rel, Routing::By(typed))));
            self.routings.0.insert(rel, Routing::By(routing));
        }
    }

    fn choose(&mut self, of: usize) -> Option<usize> {
        if of < 2 {
            return (of == 1).then_some(0);
        }
        if self.step == self.trail.len() {
            self.trail.push((0, of));
        }
        self.step += 1;
        Some(self.trail[self.step - 1].0)
    }
}
