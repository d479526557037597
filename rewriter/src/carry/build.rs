//! Connects a role's rules to the modules of `carry.anabranch`.

use super::check::{Carried, Visit};
use crate::analysis::{Violation, walk};
use crate::obligations::Effects;
use crate::split::{finish, no_protocol, plain};
use anabranch_lang::fresh::Names;
use anabranch_lang::ir::visit::{Rename, VisitMut};
use anabranch_lang::ir::{
    Atom, Column, Expr, Head, Literal, Pattern, Protocol, RelId, RelationKind, RoleId, Rule, RuleId, Var,
    Version,
};
use anabranch_lang::use_module;
use std::collections::BTreeMap;

/// By carried table, the event with its rows that arrive in this tick.
pub(super) type Installed = BTreeMap<RelId, RelId>;

/// Adds the rules that insert arriving rows. Existing rules and relations keep their numbers.
pub(super) fn install(p: &mut Protocol, role: RoleId, carried: &Carried) -> Installed {
    let mut names = Names::of(p);
    let mut add = |table: &RelId| {
        let (place, variables) = (p.relation(*table).place, names.columns(&p.relation(*table).columns));
        let event = event_like(p, *table, &names.fresh(&format!("{}_arrived", p.relation(*table).name)));
        let patterns = variables.iter().map(|name| Pattern::Var(Var { name: name.clone(), place })).collect();
        let atom =
            Atom { rel: event, version: Version::Now, negated: false, args: patterns, at: None, place };
        let head = Head::Now {
            rel: *table,
            args: variables.iter().map(|name| Expr::variable(name, place)).collect(),
        };
        p.rules.push(Rule { role, head, body: vec![Literal::Atom(atom)], on: None, docs: Vec::new(), place });
        (*table, event)
    };
    carried.tables.iter().map(&mut add).collect()
}

fn event_like(p: &mut Protocol, like: RelId, name: &str) -> RelId {
    let like = p.relation(like);
    let columns =
        like.columns.iter().map(|column| Column { lattice: None, first: None, ..column.clone() }).collect();
    p.relations.push(plain(name, like.role, RelationKind::Event, columns, like.place));
    RelId(p.relations.len() as u32 - 1)
}

/// Rows arrive by `<=`, but count as `old`. `original` is the protocol without [`install`].
fn read_old_rows(
    p: &mut Protocol,
    original: &Protocol,
    carried: &Carried,
    installed: &Installed,
) -> Result<(), Violation> {
    let effects = Effects::of(original);
    let grows = |rel: RelId| {
        let is_now = |id: &RuleId| matches!(original.rules[id.index()].head, Head::Now { .. });
        original.relation(rel).is_table() && walk::writers(original, rel).iter().any(is_now)
    };
    for id in walk::ids(original).collect::<Vec<_>>().into_iter().rev() {
        let (effects, mut variants) = (&effects[id.index()], vec![p.rules[id.index()].clone()]);
        for (at, literal) in original.rules[id.index()].body.iter().enumerate().rev() {
            let Literal::Atom(atom @ Atom { version: Version::Old, .. }) = literal else { continue };
            if !carried.state.contains(&atom.rel) {
                continue;
            }
            let now = |rel: RelId| Literal::Atom(Atom { rel, version: Version::Now, ..atom.clone() });
            let is_stable = if original.relation(atom.rel).is_table() {
                !grows(atom.rel)
            } else {
                !has_growing_input(original, atom.rel, &grows)
            };
            let is_single =
                !walk::aggregates(effects.rule) && !effects.is_of_tick(original) && effects.whole.is_none();
            match installed.get(&atom.rel) {
                _ if is_stable => variants.iter_mut().for_each(|rule| rule.body[at] = now(atom.rel)),
                Some(event) if atom.negated => variants.iter_mut().for_each(|rule| {
                    rule.body.insert(at + 1, now(*event));
                    rule.on
                        .iter_mut()
                        .filter(|(_, prefix)| at < *prefix)
                        .for_each(|(_, prefix)| *prefix += 1);
                }),
                // A row is either old or has arrived, so the two rules have the original's matches.
                Some(event) if is_single => {
                    let copies = variants.clone().into_iter().map(|mut copy| {
                        copy.body[at] = now(*event);
                        Rule { on: None, docs: Vec::new(), ..copy }
                    });
                    variants.extend(copies);
                }
                _ => {
                    let message = format!(
                        "`{}` is carried and grows by `<=`, so this rule cannot read its old rows",
                        original.relation(atom.rel).name
                    );
                    return Err(Violation::new("unwatched", atom.place, message)
                        .help("derive an event from the old rows of the table, and read that event here"));
                }
            }
        }
        p.rules[id.index()] = variants.remove(0);
        if !variants.is_empty() {
            p.relations
                .iter_mut()
                .filter(|relation| relation.declared_by == Some(id))
                .for_each(|relation| relation.declared_by = None);
        }
        p.rules.extend(variants);
    }
    Ok(())
}

/// Whether a view depends on a table that rules insert into within a tick.
fn has_growing_input(p: &Protocol, view: RelId, grows: &dyn Fn(RelId) -> bool) -> bool {
    p.relation(view)
        .role
        .is_some_and(|role| super::flow::Flow::of(p, role, None).tables(view).into_iter().any(grows))
}

/// A row as arguments of a module.
struct Row {
    /// `(a: u64, b: u64)`
    columns: String,
    names: Vec<String>,
    /// `(a, b)`
    fact: String,
    /// `(u64, u64)`
    ty: String,
}

fn tuple(items: impl IntoIterator<Item = String>) -> String {
    let items = Vec::from_iter(items);
    if let [one] = &items[..] { one.clone() } else { format!("({})", items.join(", ")) }
}

impl Row {
    fn of(p: &Protocol, rel: RelId, names: &Names) -> Row {
        let columns = &p.relation(rel).columns;
        let (names, types) =
            (names.columns(columns), || columns.iter().map(|column| column.ty.stream().to_string()));
        let typed = Vec::from_iter(names.iter().zip(types()).map(|(name, ty)| format!("{name}: {ty}")));
        Row {
            columns: format!("({})", typed.join(", ")),
            fact: tuple(names.clone()),
            ty: tuple(types()),
            names,
        }
    }
}

/// The arguments that several modules take: the relations of the module `keys`, and the keywords for durable state.
struct Shared {
    away: String,
    returned: String,
    bid: String,
    turn: String,
    round: String,
    durability: &'static str,
    delivery: &'static str,
}

struct Builder<'a> {
    out: Protocol,
    names: Names,
    carried: &'a Carried,
    installed: &'a Installed,
    role: String,
    shared: Shared,
    /// The text that follows each `use module`.
    uses: Vec<String>,
}

/// Builds the result. `p` already has its routings, and the rules of [`install`].
pub(super) fn build(
    mut p: Protocol,
    original: &Protocol,
    role: RoleId,
    carried: &Carried,
    installed: &Installed,
) -> Result<Protocol, Violation> {
    read_old_rows(&mut p, original, carried, installed)?;
    let (mut names, role) = (Names::of(&p), p.role(role).name.clone());
    let [away, returned, bid, turn, round] =
        ["away", "returned", "bid", "turn", "round"].map(|name| names.fresh(name));
    let (durability, delivery) =
        if carried.is_durable { ("(durable)", "(logged)") } else { ("()", "(once)") };
    let uses = vec![use_module!("keys", names.stem("keys");
        shard = role, Key = carried.key_type.stream(), away, returned, bid, turn, round, durability)];
    let shared = Shared { away, returned, bid, turn, round, durability, delivery };
    let mut builder = Builder { out: p, names, carried, installed, role, shared, uses };
    for (input, key) in &carried.waiting {
        let (name, now) = (builder.out.relation(*input).name.clone(), builder.stand_in(*input));
        builder.wait(*input, &name, *key, &now);
    }
    carried.visits.iter().enumerate().for_each(|(kind, visit)| builder.visit(kind, visit));

    let Builder { mut out, uses, shared, .. } = builder;
    anabranch_lang::print::prune(&mut out);
    let mut out = anabranch_lang::with_modules(&out, include_str!("carry.anabranch"), &uses)
        .map_err(|errors| no_protocol(original, &errors))?;
    let reads_carried = |name: &String| {
        let property = original.invariants.iter().find(|property| property.name == *name);
        property.is_some_and(|property| !anabranch_lang::print::read_by(property).is_disjoint(&carried.state))
    };
    let rel = RelId(
        out.relations
            .iter()
            .position(|relation| relation.name == shared.away)
            .expect("the module declares it") as u32,
    );
    for property in out.invariants.iter_mut().filter(|property| reads_carried(&property.name)) {
        let (any, place) = (Pattern::Wild(property.place), property.place);
        let atom = Atom {
            rel,
            version: Version::Now,
            negated: true,
            args: vec![any.clone(); 2],
            at: Some(any),
            place,
        };
        property.body.push(Literal::Atom(atom));
    }
    finish(&out)
}

impl Builder<'_> {
    /// Lets the rules read an event in place of an input, and gives its name.
    fn stand_in(&mut self, input: RelId) -> String {
        let name = self.names.stem(&format!("{}_now", self.out.relation(input).name));
        let event = event_like(&mut self.out, input, &name);
        let is_looked_up =
            self.out.rules.iter().flat_map(walk::mentions).any(|m| m.rel == input && m.atom.is_none());
        self.out.relations[event.index()].key = self.out.relation(input).key.filter(|_| is_looked_up);
        let mut replace = |rel: &mut RelId| *rel = if *rel == input { event } else { *rel };
        for rule in &mut self.out.rules {
            Rename(&mut replace).body(&mut rule.body);
            walk::head_exprs_mut(&mut rule.head).into_iter().for_each(|e| Rename(&mut replace).expr(e));
        }
        name
    }

    /// `from` has the columns of `input`.
    fn wait(&mut self, input: RelId, from: &str, key: usize, now: &str) {
        let Row { columns, names, .. } = Row::of(&self.out, input, &self.names);
        let Shared { away, returned, .. } = &self.shared;
        self.uses.push(use_module!("wait", now;
            shard = self.role, input = from, row = columns, key = names[key], now, away, returned));
    }

    fn visit(&mut self, kind: usize, visit: &Visit) {
        let (input, now) = (self.out.relation(visit.input).name.clone(), self.stand_in(visit.input));
        let called = self.names.stem(&format!("{input}_carry"));
        let [same, sending, arrived, k] =
            ["same", "sending", "arrived", "key"].map(|name| self.names.fresh(&format!("{input}_{name}")));
        let (role, key_type) = (&self.role, &self.carried.key_type.stream());
        let (mut lookups, mut types, mut moved) = (Vec::new(), Vec::new(), Vec::new());
        for table in &visit.tables {
            let Row { columns, names, fact, ty } = Row::of(&self.out, *table, &self.names);
            let [stored, installed] = [*table, self.installed[table]].map(|rel| &self.out.relation(rel).name);
            let out = self.names.stem(&format!("{input}_{stored}"));
            let slot = tuple(
                visit
                    .tables
                    .iter()
                    .map(|other| if other == table { format!("Some({fact})") } else { "_".into() }),
            );
            moved.push(use_module!("moved", out;
                shard = role, stored, row = columns, key = names[0], Key = key_type, fact, Fact = ty, slot, sending,
                arrived, out, installed));
            lookups.push(format!("{out}[{k}]"));
            types.push(format!("Option<{ty}>"));
        }
        let Row { columns, names, fact, ty } = Row::of(&self.out, visit.input, &self.names);
        let ([a, b], rows, types) = (visit.keys.map(|key| &names[key]), tuple(lookups), tuple(types));
        let Shared { away, returned, bid, turn, round, durability, delivery } = &self.shared;
        self.uses.push(use_module!("visit", called;
            shard = role, input, row = columns, a, b, kind, Key = key_type, fact, Fact = ty, k = format!("({k})"),
            rows, Rows = types, now, same, sending, arrived, away, returned, bid, turn, round, durability, delivery));
        self.uses.extend(moved);
        self.wait(visit.input, &same, visit.keys[0], &now);
    }
}
