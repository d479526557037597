//! The mechanism, as plain rules.
//!
//! What the sequencer's inputs that partitions may notice bring is kept until all partitions are frozen; then the
//! sequencer's rules run on all of it in one tick, the *decision*. What partitions read of it goes to them, numbered and
//! counted; each applies it when it is whole, in a tick of its own, in which its own inputs are still kept. All have to
//! say that they have before the next step begins, so no order of messages is relied upon. A partition thaws by a message to themselves, so that what a step defers does not meet what was kept. A partition is frozen as long as
//! the number of the last step that it was asked for is not below that of the last one that it thawed after (plus one,
//! so that all begin frozen, until the sequencer has brought what it remembers).

use super::divide::{Division, Kind};
use crate::analysis::walk::{head_exprs_mut, rename_in, rename_in_expr};
use crate::keys::aggregates_of;
use crate::routing::is_input;
use anabranch_dsl::fresh;
use anabranch_dsl::ir::{
    AggregateFn, Atom, Column, Delivery, Expr, Head, Hole, Literal, Pattern, Place, Protocol, RelId,
    Relation, RelationKind, Role, RoleId, Rule, Tokens, Var, Version,
};
use quote::quote;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

/// The rewritten protocol, or what is wrong with its text.
pub(super) fn build(p: &Protocol, role: RoleId, d: &Division, sequencer: &str) -> Result<Protocol, String> {
    let mut b = Builder::new(p, role, d, sequencer)?;
    b.roles();
    b.copies();
    b.inputs();
    b.send_seen();
    b.rules();
    b.sealing();
    let mut text = anabranch_dsl::print::print(&anabranch_dsl::print::normalize(&b.out));
    let generated = format!(
        "{}\nat {} {{\n{}}}\nat {} {{\n{}}}\n",
        b.messages, b.names.sequencer, b.at_sequencer, b.names.role, b.at_partitions
    );
    text += &settled(&generated, &b.free);
    anabranch_dsl::reparse(&text).map_err(|errors| {
        let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
        format!("{}\n{text}", errors.join("\n"))
    })
}

/// Names of what is generated.
struct Names {
    role: String,
    sequencer: String,
    step: String,
    asked: String,
    cold: String,
    go: String,
    freeze: String,
    frozen: String,
    apply: String,
    applied: String,
    thaw: String,
    frozen_at: String,
    thawed: String,
    done: String,
    complete: String,
    /// A column and variable with the number of a step, beside a user's columns and variables.
    number: String,
    /// A column with the number of a partition, beside a user's.
    part_of: String,
    /// What columns of what is kept for a sealed answer begin with.
    kept: String,
}

struct Builder<'d> {
    p: &'d Protocol,
    out: Protocol,
    role: RoleId,
    new: RoleId,
    d: &'d Division,
    free: fresh::Names,
    names: Names,
    /// What sequencer rules read in place of inputs that wait.
    decided: BTreeMap<RelId, RelId>,
    /// What partitions read in place of what the sequencer has.
    copy: BTreeMap<RelId, RelId>,
    /// What partitions read in place of their own inputs.
    released: BTreeMap<RelId, RelId>,
    /// The decision.
    go: RelId,
    /// All partitions have applied it.
    complete: RelId,
    /// A partition applies it.
    applied: RelId,
    /// For each kind of row that a step brings: the sequencer's count of them, and a partition's.
    kinds: Vec<(String, String)>,
    messages: String,
    at_sequencer: String,
    at_partitions: String,
}

fn variable(name: &str) -> Expr {
    Expr::variable(name, Place::default())
}

fn bind(name: &str) -> Pattern {
    Pattern::Var(Var { name: name.to_owned(), place: Place::default() })
}

fn atom(rel: RelId, version: Version, args: Vec<Pattern>) -> Literal {
    Literal::Atom(Atom { rel, version, negated: false, args, at: None, place: Place::default() })
}

/// `a: A, b: B`.
fn declared(columns: &[Column]) -> String {
    let one = |c: &Column| format!("{}: {}", c.name, c.ty.0);
    columns.iter().map(one).collect::<Vec<_>>().join(", ")
}

/// Variables for columns. In generated text a variable is a name that begins with `__`, which no user's does: [`settled`]
/// then finds one for it that means nothing else.
fn vars(columns: &[Column]) -> Vec<String> {
    (0..columns.len()).map(|i| format!("__x{i}")).collect()
}

/// Generated text with names for its variables.
fn settled(text: &str, free: &fresh::Names) -> String {
    let ends = |rest: &str| rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
    let mut parts = text.split("__");
    let mut out = parts.next().unwrap_or_default().to_owned();
    let parts: Vec<(&str, &str)> = parts.map(|part| part.split_at(ends(part))).collect();
    let mut wanted: Vec<&str> = parts.iter().map(|(name, _)| *name).collect();
    wanted.sort_unstable();
    wanted.dedup();
    let found = free.variables(wanted.iter().copied());
    for (name, rest) in parts {
        out += &found[wanted.binary_search(&name).expect("all were gathered")];
        out += rest;
    }
    out
}

impl<'d> Builder<'d> {
    fn new(p: &'d Protocol, role: RoleId, d: &'d Division, sequencer: &str) -> Result<Builder<'d>, String> {
        let mut free = fresh::Names::of(p);
        if !free.is_free(sequencer) {
            return Err(format!("`{sequencer}` is no free name for a role"));
        }
        free.take(sequencer);
        let mut name = |wanted: &str| free.stem(wanted);
        let names = Names {
            role: p.role(role).name.clone(),
            sequencer: sequencer.to_owned(),
            step: name("step"),
            asked: name("asked"),
            cold: name("cold"),
            go: name("decide"),
            freeze: name(&format!("{sequencer}_freeze")),
            frozen: name(&format!("{sequencer}_frozen")),
            apply: name(&format!("{sequencer}_apply")),
            applied: name("applied_step"),
            thaw: name(&format!("{sequencer}_thaw")),
            frozen_at: name("frozen_at"),
            thawed: name("thawed_to"),
            done: name(&format!("{sequencer}_done")),
            complete: name("complete"),
            number: name("step_number"),
            part_of: name("part_of"),
            kept: name("kept"),
        };
        Ok(Builder {
            p,
            out: p.clone(),
            role,
            new: RoleId(p.roles.len() as u32),
            d,
            free,
            names,
            decided: BTreeMap::new(),
            copy: BTreeMap::new(),
            released: BTreeMap::new(),
            go: RelId(0),
            complete: RelId(0),
            applied: RelId(0),
            kinds: Vec::new(),
            messages: String::new(),
            at_sequencer: String::new(),
            at_partitions: String::new(),
        })
    }

    fn relation(&mut self, like: &Relation, name: String, role: RoleId, kind: RelationKind) -> RelId {
        let columns = like.columns.clone();
        self.out.relations.push(Relation {
            name,
            docs: Vec::new(),
            role: Some(role),
            kind,
            columns,
            key: None,
            durable: false,
            ghost: false,
            routing: None,
            delivery: Delivery::default(),
            replicated: false,
            call: None,
            declared_by: None,
            place: like.place,
        });
        RelId(self.out.relations.len() as u32 - 1)
    }

    /// The sequencer as a part of the role, which is partitioned; both share fate.
    fn roles(&mut self) {
        let old = self.p.role(self.role).clone();
        let of = |name: &str, ty: &str| Column {
            name: name.into(),
            ty: Tokens::name(ty),
            lattice: None,
            first: None,
            place: old.place,
        };
        let mut like = self.p.relation(old.relation).clone();
        like.columns = vec![of("instance", &self.names.sequencer)];
        let name = self.names.sequencer.clone();
        let instances = self.relation(&like, name.clone(), self.new, RelationKind::Instances(self.new));
        self.out.relations[instances.index()].role = None;
        like.columns = vec![of("n", "u64")];
        let start = self.relation(&like, "start".into(), self.new, RelationKind::Start);
        let docs = vec![format!(
            "Holds what all partitions of `{}` share, and takes what changes it in order.",
            old.name
        )];
        let mut part = Role::whole(name, docs, instances, start, old.place);
        part.part_of = Some(self.p.family(self.role));
        part.shares_fate = true;
        let moves = |rel: &RelId| self.d.shared.contains(rel);
        part.replaced = old.replaced.filter(moves);
        self.out.roles.push(part);
        let old = &mut self.out.roles[self.role.index()];
        old.partitioned = true;
        old.shares_fate = true;
        old.replaced = old.replaced.filter(|rel| !moves(rel));
        for rel in &self.d.shared {
            self.out.relations[rel.index()].role = Some(self.new);
        }
        for (rel, routing) in &self.d.routings.0 {
            let relation = &mut self.out.relations[rel.index()];
            if is_input(relation) || relation.is_table() && relation.durable {
                relation.routing = Some(routing.clone());
            }
        }
        self.go = self.number(self.names.go.clone(), self.new, RelationKind::Event);
        self.complete = self.number(self.names.complete.clone(), self.new, RelationKind::Event);
        self.applied = self.number(self.names.applied.clone(), self.role, RelationKind::Event);
        let n = &self.names;
        let (role, seq) = (&n.role, &n.sequencer);
        let m = &mut self.messages;
        let _ = writeln!(
            m,
            "/// A step is to be decided: keep what comes.\nmessage {}(number: u64) to {role} routed to all, once;",
            n.freeze
        );
        let _ = writeln!(m, "message {}(number: u64, by: u64) to {seq}, once;", n.frozen);
        let _ = writeln!(m, "message {}(number: u64, by: u64) to {role} routed to by, once;", n.thaw);
        let s = &mut self.at_sequencer;
        let _ = write!(
            s,
            "var {step}(number: u64) = 0;\ntable {asked}(number: u64);\ntable {cold}(number: u64, by: u64);\n\
             {cold}(__n, __i) <= {frozen}(__n, __i), {asked}(__n);\n\
             view {cold}_count(number: u64 => partitions: u64);\n{cold}_count(__n, count(__i)) <= {cold}(__n, __i);\n\
             view all_{cold}(number: u64);\nall_{cold}(__n) <= {cold}_count(__n, __k), if __k == {role}.partitions();\n\
             view call_{step}(number: u64);\n\
             on new call_{step}(__n) {{ {step}(__n + 1) <+; {asked}(__n + 1) <+; {freeze}(__n + 1) @ me <~; }}\n\
             {go}(__n) <= new all_{cold}(__n);\n\
             {cold}(__n, _) <- {go}(__n);\n\
             // What partitions know after a restart is brought anew; no step is begun before.\n\
             {asked}(0) <= start(_);\n{asked}(__n) <- {complete}(__n);\n",
            step = n.step,
            asked = n.asked,
            cold = n.cold,
            frozen = n.frozen,
            go = n.go,
            freeze = n.freeze,
            complete = n.complete,
        );
        let a = &mut self.at_partitions;
        let _ = write!(
            a,
            "{frozen_at}(__n) <= {freeze}(__n);\n{frozen}(__n, partition) @ me <~ {freeze}(__n);\n\
             {thaw}(__n, partition) @ me <~ {applied}(__n);\n{thawed}(__n + 1) <= {thaw}(__n, _);\n",
            frozen_at = n.frozen_at,
            thawed = n.thawed,
            freeze = n.freeze,
            frozen = n.frozen,
            thaw = n.thaw,
            applied = n.applied,
        );
    }

    /// What partitions see of the sequencer.
    fn copies(&mut self) {
        for rel in &self.d.copied {
            let original = self.p.relation(*rel).clone();
            let mut copy = original.clone();
            copy.durable = false;
            copy.declared_by = None;
            self.out.relations.push(copy);
            let copy = RelId(self.out.relations.len() as u32 - 1);
            self.copy.insert(*rel, copy);
            let name = original.name.clone();
            let x = vars(&original.columns).join(", ");
            let go = self.names.go.clone();
            let rules = |out: &str| {
                format!(
                    "{out}(__n, {x}) <= {go}(__n), new {name}({x});\n{out}(0, {x}) <= start(_), {name}({x});\n"
                )
            };
            self.bring(&original, &name, rules);
        }
        for rel in &self.d.seen {
            let original = self.p.relation(*rel).clone();
            let name = self.free.declare(&format!("{}_seen", original.name));
            let event = self.relation(&original, name, self.role, RelationKind::Event);
            self.copy.insert(*rel, event);
        }
    }

    /// Events of a decision go out with it: called when inputs that wait have their stand-ins.
    fn send_seen(&mut self) {
        for rel in &self.d.seen {
            let original = self.p.relation(*rel).clone();
            let from = self.out.relation(self.decided.get(rel).copied().unwrap_or(*rel)).name.clone();
            let x = vars(&original.columns).join(", ");
            let go = self.names.go.clone();
            let seen = self.out.relation(self.copy[rel]).name.clone();
            self.bring(&original, &seen, |out: &str| format!("{out}(__n, {x}) <= {go}(__n), {from}({x});\n"));
        }
        let n = &self.names;
        let number = |i: usize| format!(", __c{i}");
        let counts: String = (0..self.kinds.len()).map(number).collect();
        let columns: String = (0..self.kinds.len()).map(|i| format!(", c{i}: u64")).collect();
        let sent = |at: &str| -> String {
            self.kinds.iter().map(|(out, _)| format!(", {out}[{at}].unwrap_or(0)")).collect()
        };
        let whole: Vec<String> = self
            .kinds
            .iter()
            .enumerate()
            .map(|(i, (_, have))| format!("{have}[__n].unwrap_or(0) == __c{i}"))
            .collect();
        let whole = if whole.is_empty() { String::new() } else { format!(", if {}", whole.join(" && ")) };
        let rest = if self.kinds.is_empty() { "" } else { ", .." };
        let _ = writeln!(
            self.messages,
            "/// A step was decided; so many rows of each kind come with it.\nmessage {}(number: u64{columns}) to {} routed to all, once;",
            n.apply, n.role
        );
        let _ = write!(
            self.at_sequencer,
            "{apply}(__n{}) @ me <~ {go}(__n);\n{apply}(0{}) @ me <~ start(_);\n",
            sent("__n"),
            sent("0"),
            apply = n.apply,
            go = n.go,
        );
        let _ = write!(
            self.at_partitions,
            "table {a}_rows(number: u64{columns});\n{a}_rows(__n{counts}) <= {apply}(__n{counts});\n\
             view whole_{a}(number: u64);\nwhole_{a}(__n) <= {a}_rows(__n{counts}){whole};\n\
             {a}(__n) <= new whole_{a}(__n);\n{a}_rows(__n{rest}) <- {a}(__n);\n",
            a = n.applied,
            apply = n.apply,
        );
    }

    /// Rows of one kind that a step brings: gathered and counted at the sequencer, kept at the partitions until the
    /// step is whole.
    fn bring(&mut self, original: &Relation, into: &str, gather: impl Fn(&str) -> String) {
        let (x, columns) = (vars(&original.columns).join(", "), declared(&original.columns));
        let message = self.free.declare(&format!("{}_{}", self.names.sequencer, original.name));
        let out = self.free.declare(&format!("{}_out", original.name));
        let outs = self.free.declare(&format!("{}_sent", original.name));
        let kept = self.free.declare(&format!("{}_in", original.name));
        let have = self.free.declare(&format!("{}_here", original.name));
        let n = &self.names;
        let _ = writeln!(
            self.messages,
            "message {message}({number}: u64, {columns}) to {} routed to all, once;",
            n.role,
            number = n.number
        );
        let _ = write!(
            self.at_sequencer,
            "event {out}({number}: u64, {columns});\n{}event {outs}(step_number: u64 => rows: u64);\n\
             {outs}(__n, count()) <= {out}(__n, {x});\n{message}(__n, {x}) @ me <~ {out}(__n, {x});\n",
            gather(&out),
            number = n.number,
        );
        let _ = write!(
            self.at_partitions,
            "table {kept}({number}: u64, {columns});\n{kept}(__n, {x}) <= {message}(__n, {x});\n\
             view {have}(step_number: u64 => rows: u64);\n{have}(__n, count()) <= {kept}(__n, {x});\n\
             {into}({x}) <= {a}(__n), {kept}(__n, {x});\n{kept}(__n, ..) <- {a}(__n);\n",
            a = n.applied,
            number = n.number,
        );
        self.kinds.push((outs, have));
    }

    fn push(&mut self, role: RoleId, head: Head, body: Vec<Literal>) {
        let place = self.p.role(self.role).place;
        self.out.rules.push(Rule { role, head, body, on: None, docs: Vec::new(), place });
    }

    /// Inputs that wait: those of the sequencer for a step, those of the partitions while they are frozen.
    fn inputs(&mut self) {
        for rel in self.d.stepped.clone() {
            let original = self.p.relation(rel).clone();
            let name = &original.name;
            let waits = self.free.declare(&format!("{name}_waits"));
            let now = self.free.declare(&format!("{name}_now"));
            let event = self.relation(&original, now.clone(), self.new, RelationKind::Event);
            self.decided.insert(rel, event);
            let (x, n) = (vars(&original.columns).join(", "), &self.names);
            let any = vec!["_"; original.columns.len()].join(", ");
            let _ = write!(
                self.at_sequencer,
                "table {waits}({columns});\n{waits}({x}) <= {name}({x});\n\
                 call_{step}(__n) <= {waits}({any}), {step}(__n), !{asked}(_);\n\
                 on {go}(_), {waits}({x}) {{ {now}({x}) <=; {waits}({x}) <-; }}\n",
                columns = declared(&original.columns),
                step = n.step,
                asked = n.asked,
                go = n.go,
            );
        }
        let own: Vec<RelId> = (0..self.p.relations.len() as u32).map(RelId).collect();
        for rel in own {
            let original = self.p.relation(rel).clone();
            let read =
                self.p.rules.iter().any(|r| crate::analysis::walk::mentions(r).iter().any(|m| m.rel == rel));
            let timer = matches!(original.kind, RelationKind::Timer(_));
            if original.role != Some(self.role)
                || !(is_input(&original) || timer)
                || self.d.shared.contains(&rel)
                || !read
            {
                continue;
            }
            let name = &original.name;
            // A timer that fires while its partition is frozen fires again.
            let late = (!timer).then(|| self.free.declare(&format!("{name}_late")));
            let now = self.free.declare(&format!("{name}_now"));
            let event = self.relation(&original, now.clone(), self.role, RelationKind::Event);
            self.released.insert(rel, event);
            let (x, Names { frozen_at, thawed, thaw, .. }) =
                (vars(&original.columns).join(", "), &self.names);
            let comes = format!("{name}({x}), old {frozen_at}(__f), old {thawed}(__t)");
            let taken = format!("{now}({x}) <= {comes}, if __t > __f;\n");
            self.at_partitions += &match late {
                None => taken,
                Some(late) => format!(
                    "table {late}({columns});\n{taken}{late}({x}) <= {comes}, if __t <= __f;\n\
                     on {thaw}(__f, _), {frozen_at}(__f), {late}({x}) {{ {now}({x}) <+; {late}({x}) <-; }}\n",
                    columns = declared(&original.columns),
                ),
            };
        }
    }

    /// Rules go where they run and read what is there.
    fn rules(&mut self) {
        for mark in [self.names.frozen_at.clone(), self.names.thawed.clone()] {
            self.number(mark, self.role, RelationKind::Var(None));
        }
        let number = &self.names.number;
        let name = Tokens::name(number).0;
        let positive = Expr { tokens: Tokens(quote!(#name > 0)), var: None, ..variable(number) };
        let stepping = [atom(self.applied, Version::Now, vec![bind(number)]), Literal::If(positive)];
        for (id, kind) in self.d.kinds.clone() {
            let rule = &mut self.out.rules[id.index()];
            let edge = rule.body.iter().position(|l| fires(l, &self.d.copied));
            let map = match kind {
                Kind::Sequencer | Kind::Sealed => &self.decided,
                Kind::Partition | Kind::Applied | Kind::Part => &self.copy,
            };
            if matches!(kind, Kind::Sequencer | Kind::Sealed) {
                rule.role = self.new;
            }
            let released = &self.released;
            rename(rule, &mut |rel| {
                if let Some(to) = map.get(rel).or_else(|| released.get(rel)) {
                    *rel = *to;
                }
            });
            // An edge of a copy counts only if a step brought it.
            if let (Some(at), Kind::Applied | Kind::Part) = (edge, kind) {
                match &mut rule.on {
                    // A rule that read more than its prefix would no longer do all or nothing with the others.
                    Some((_, prefix)) if at < *prefix => {
                        rule.body.splice(*prefix..*prefix, stepping.clone());
                        *prefix += stepping.len();
                    }
                    _ => rule.body.extend(stepping.clone()),
                }
            }
            if kind == Kind::Sealed {
                rule.on = None;
            }
        }
        // Rules of one block that part are no block any more.
        let mut sides: BTreeMap<_, BTreeSet<bool>> = BTreeMap::new();
        for (i, rule) in self.out.rules.iter().enumerate() {
            if let Some((group, _)) = rule.on {
                let kind = self.d.kinds.get(&anabranch_dsl::ir::RuleId(i as u32));
                let there = matches!(kind, Some(Kind::Sequencer | Kind::Sealed));
                sides.entry(group).or_default().insert(there);
            }
        }
        for rule in &mut self.out.rules {
            if rule.on.is_some_and(|(group, _)| sides.get(&group).is_some_and(|s| s.len() > 1)) {
                rule.on = None;
            }
        }
    }

    /// A relation with the number of a step, that rules of the IR read.
    fn number(&mut self, name: String, role: RoleId, kind: RelationKind) -> RelId {
        let mut like = self.p.relation(self.p.role(self.role).start).clone();
        like.columns[0].name = "number".into();
        let var = matches!(kind, RelationKind::Var(_));
        let rel = self.relation(&like, name, role, kind);
        let relation = &mut self.out.relations[rel.index()];
        if var {
            relation.key = Some(0);
            relation.columns[0].lattice = Some(anabranch_dsl::ir::Lattice::Max);
        }
        rel
    }

    /// Parts of aggregates, and what is sent when they are together.
    fn sealing(&mut self) {
        let seq = self.names.sequencer.clone();
        let applied = self.names.applied.clone();
        // For each kind of part: its count at the partition, and how many the sequencer has.
        let mut counts: Vec<(String, String)> = Vec::new();
        let mut totals: BTreeMap<RelId, RelId> = BTreeMap::new();
        for rel in self.d.parts.clone() {
            let original = self.p.relation(rel).clone();
            let head =
                self.p.rules.iter().find(|r| super::divide::local_head(r) == Some(rel)).map(|r| &r.head);
            let function = head
                .map(aggregates_of)
                .and_then(|a| a.first().map(|a| a.function))
                .unwrap_or(AggregateFn::Sum);
            let aggregated = match head {
                Some(Head::Now { args, .. } | Head::Next { args, .. }) => {
                    args.iter().position(|a| a.holes.iter().any(|h| matches!(h, Hole::Aggregate(_))))
                }
                _ => None,
            };
            let merge = match function {
                AggregateFn::Min => "min",
                AggregateFn::Max => "max",
                _ => "sum",
            };
            let name = &original.name;
            let part = self.free.declare(&format!("{seq}_{name}"));
            let kept = self.free.declare(&format!("{name}_parts"));
            let total = self.free.declare(&format!("{name}_total"));
            let (x, columns) = (vars(&original.columns), declared(&original.columns));
            let (number, part_of) = (self.names.number.clone(), self.names.part_of.clone());
            let all = x.join(", ");
            let head: Vec<String> = x
                .iter()
                .enumerate()
                .map(|(i, x)| if Some(i) == aggregated { format!("{merge}({x})") } else { x.clone() })
                .collect();
            let sent = self.free.declare(&format!("{name}_sent"));
            let here = self.free.declare(&format!("{name}_here"));
            let _ = writeln!(
                self.messages,
                "message {part}({number}: u64, {part_of}: u64, {columns}) to {seq}, once;"
            );
            let _ = write!(
                self.at_partitions,
                "{part}(__n, partition, {all}) @ me <~ {applied}(__n), {name}({all});\n\
                 event {sent}(number: u64 => rows: u64);\n{sent}(__n, count()) <= {applied}(__n), {name}({all});\n",
            );
            let _ = write!(
                self.at_sequencer,
                "table {kept}({number}: u64, {part_of}: u64, {columns});\n{kept}(__n, __i, {all}) <= {part}(__n, __i, {all});\n\
                 {kept}(__n, ..) <- {c}(__n);\n\
                 view {here}(number: u64, part_of: u64 => rows: u64);\n{here}(__n, __i, count()) <= {kept}(__n, __i, {all});\n\
                 {total}(__n, {}) <= {kept}(__n, _, {all});\n",
                head.join(", "),
                c = self.names.complete,
            );
            counts.push((sent, here));
            let mut like = original.clone();
            let number = Column {
                name: self.names.number.clone(),
                ty: Tokens::name("u64"),
                lattice: None,
                first: None,
                place: like.place,
            };
            like.columns.insert(0, number);
            let stand_in = self.relation(&like, total, self.new, RelationKind::View);
            self.out.relations[stand_in.index()].key = original.key.map(|k| k + 1);
            totals.insert(rel, stand_in);
        }
        self.sealed_rules(&totals);
        let n = &self.names;
        let list: String = (0..counts.len()).map(|i| format!(", __c{i}")).collect();
        let columns: String = (0..counts.len()).map(|i| format!(", c{i}: u64")).collect();
        let sent: String = counts.iter().map(|(sent, _)| format!(", {sent}[__n].unwrap_or(0)")).collect();
        let full: Vec<String> = counts
            .iter()
            .enumerate()
            .map(|(i, (_, here))| format!("{here}[__n, __i].unwrap_or(0) == __c{i}"))
            .collect();
        let full = if full.is_empty() { String::new() } else { format!(", if {}", full.join(" && ")) };
        let _ = writeln!(
            self.messages,
            "/// A partition has applied a step; so many parts of each kind come with it.\nmessage {}(number: u64, by: u64{columns}) to {seq}, once;",
            n.done
        );
        let _ = writeln!(self.at_partitions, "{}(__n, partition{sent}) @ me <~ {applied}(__n);", n.done);
        let _ = write!(
            self.at_sequencer,
            "table {c}_parts(number: u64, by: u64{columns});\n{c}_parts(__n, __i{list}) <= {done}(__n, __i{list});\n\
             view full_{c}(number: u64, by: u64);\nfull_{c}(__n, __i) <= {c}_parts(__n, __i{list}){full};\n\
             view {c}_count(number: u64 => partitions: u64);\n{c}_count(__n, count(__i)) <= full_{c}(__n, __i);\n\
             view all_{c}(number: u64);\nall_{c}(__n) <= {c}_count(__n, __k), if __k == {role}.partitions();\n\
             {c}(__n) <= new all_{c}(__n);\n{c}_parts(__n, ..) <- {c}(__n);\n",
            c = n.complete,
            done = n.done,
            role = n.role,
        );
    }

    /// Each in two: what it binds at the decision is kept, and sent with the whole.
    fn sealed_rules(&mut self, totals: &BTreeMap<RelId, RelId>) {
        let go = self.go;
        let complete = self.complete;
        let sealed: Vec<_> =
            self.d.kinds.iter().filter(|(_, k)| **k == Kind::Sealed).map(|(id, _)| *id).collect();
        for (i, id) in sealed.into_iter().enumerate() {
            let rule = self.out.rules[id.index()].clone();
            let due = self.free.declare(&format!("due_{}", i + 1));
            let is_part = |l: &Literal| matches!(l, Literal::Atom(a) if totals.contains_key(&a.rel));
            // What is kept: one column for each of the atoms read at the decision.
            let mut columns = Vec::new();
            let mut values = Vec::new();
            let mut patterns = vec![bind(&self.names.number)];
            let mut first = vec![atom(go, Version::Now, vec![bind(&self.names.number)])];
            let mut then = Vec::new();
            for literal in &rule.body {
                match literal {
                    Literal::Atom(a)
                        if !is_part(literal) && !a.negated && self.out.relation(a.rel).role.is_some() =>
                    {
                        let mut a = a.clone();
                        for (c, pattern) in a.args.iter_mut().enumerate() {
                            let of = self.out.relation(a.rel).columns[c].clone();
                            let name = format!("{}_{}", self.names.kept, columns.len());
                            columns.push(Column { name: name.clone(), ..of });
                            patterns.push(pattern.clone());
                            values.push(match pattern {
                                Pattern::Var(v) => variable(&v.name),
                                _ => {
                                    *pattern = bind(&name);
                                    variable(&name)
                                }
                            });
                        }
                        first.push(Literal::Atom(a));
                    }
                    Literal::Atom(a) if is_part(literal) => {
                        let mut a = a.clone();
                        a.args.insert(0, bind(&self.names.number));
                        a.rel = totals[&a.rel];
                        then.push(Literal::Atom(a));
                    }
                    Literal::Atom(a) if self.out.relation(a.rel).role.is_some() => {
                        first.push(literal.clone())
                    }
                    _ => then.push(literal.clone()),
                }
            }
            let mut like = self.p.relation(self.p.role(self.role).start).clone();
            let number = Column {
                name: self.names.number.clone(),
                ty: Tokens::name("u64"),
                lattice: None,
                first: None,
                place: like.place,
            };
            like.columns = std::iter::once(number)
                .chain(columns.into_iter().map(|c| Column { lattice: None, first: None, ..c }))
                .collect();
            let table = self.relation(&like, due, self.new, RelationKind::Table);
            let args = std::iter::once(variable(&self.names.number)).chain(values).collect();
            self.push(self.new, Head::Now { rel: table, args }, first);
            let mut gone = vec![Some(variable(&self.names.number))];
            gone.extend((1..like.columns.len()).map(|_| None));
            let head = Head::Delete { rel: table, args: gone, forget: false };
            self.push(self.new, head, vec![atom(complete, Version::Now, vec![bind(&self.names.number)])]);
            let mut rule = rule;
            rule.role = self.new;
            let mut body = vec![
                atom(complete, Version::Now, vec![bind(&self.names.number)]),
                atom(table, Version::Now, patterns),
            ];
            body.extend(then);
            rule.body = body;
            for e in head_exprs_mut(&mut rule.head) {
                lookups(e, totals, &self.names.number);
            }
            for literal in &mut rule.body {
                if let Literal::If(e) | Literal::Let(_, e) | Literal::For(_, e) = literal {
                    lookups(e, totals, &self.names.number);
                }
            }
            self.out.rules[id.index()] = rule;
        }
    }
}

/// Look-ups in what is aggregated read the whole of a step, whose number is a variable.
fn lookups(e: &mut Expr, totals: &BTreeMap<RelId, RelId>, number: &str) {
    for hole in &mut e.holes {
        if let Hole::Lookup { rel, args, .. } = hole {
            if let Some(total) = totals.get(rel) {
                *rel = *total;
                args.insert(0, variable(number));
            }
            args.iter_mut().for_each(|a| lookups(a, totals, number));
        }
    }
}

/// Whether an edge of a copy is read.
fn fires(literal: &Literal, copied: &BTreeSet<RelId>) -> bool {
    match literal {
        Literal::Atom(a) => a.version == Version::New && copied.contains(&a.rel),
        Literal::NewJoin(inner, _) => {
            inner.iter().any(|l| matches!(l, Literal::Atom(a) if copied.contains(&a.rel)) || fires(l, copied))
        }
        _ => false,
    }
}

fn rename(rule: &mut Rule, see: &mut dyn FnMut(&mut RelId)) {
    rename_in(&mut rule.body, see);
    for e in head_exprs_mut(&mut rule.head) {
        rename_in_expr(e, see);
    }
}
