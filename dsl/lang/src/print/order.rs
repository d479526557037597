//! The order of statements in the canonical text, and the numbering that follows from it.
//!
//! The IR does not record where a declaration was among the rules. The printer puts it before the first rule that
//! mentions the relation or a later-declared one, or with the rule that declares it. Declarations and rules each keep
//! their order, and the position depends on nothing that printing loses. Printing a parsed canonical text therefore
//! reproduces it.

use crate::ir::Origins;
use crate::ir::visit::{Relations, Rename, Visit, VisitMut};
use crate::ir::{GroupId, Head, Invariant, MachineId, Protocol, RelId, Relation, RelationKind, Rule, RuleId};
use std::collections::BTreeSet;

/// One statement in an `at` block.
#[derive(Debug)]
pub(super) enum Entry {
    /// A separate declaration.
    Declare(RelId),
    /// A rule, and whether it also declares its relation.
    Rule(RuleId, bool),
    /// An `on` block: the length of its prefix, a rule that has the prefix, and its rules.
    On(usize, RuleId, Vec<RuleId>),
}

/// The contents of the `at` block of each role, in order.
pub(super) fn arrange(ir: &Protocol) -> Vec<Vec<Entry>> {
    (0..ir.roles.len()).map(|role| block(ir, role)).collect()
}

fn block(ir: &Protocol, role: usize) -> Vec<Entry> {
    let by_itself = |rel: &RelId| {
        let relation = ir.relation(*rel);
        let declared = match relation.kind {
            _ if relation.call.is_some() => false,
            RelationKind::Event | RelationKind::View => declaring(ir, *rel).is_none(),
            _ => super::Printer::is_persistent(relation),
        };
        declared && relation.role.is_some_and(|r| r.index() == role)
    };
    let declared: Vec<RelId> = (0..ir.relations.len()).map(|i| RelId(i as u32)).filter(by_itself).collect();
    let rules: Vec<RuleId> = ids(ir.rules.len()).filter(|r| rule(ir, *r).role.index() == role).collect();
    let mut block = Vec::new();
    let mut done = 0;
    for entry in group(ir, &rules) {
        let position = |rel: usize| declared[done..].binary_search(&RelId(rel as u32)).ok();
        let needed = mentions(ir, &entry).into_iter().filter_map(position).max().map_or(0, |i| i + 1);
        block.extend(declared[done..done + needed].iter().map(|rel| Entry::Declare(*rel)));
        done += needed;
        block.push(entry);
    }
    // Relations that no rule mentions come last. At most properties and timers read them.
    block.extend(declared[done..].iter().map(|rel| Entry::Declare(*rel)));
    block
}

fn ids(n: usize) -> impl Iterator<Item = RuleId> {
    (0..n).map(|i| RuleId(i as u32))
}

fn rule(ir: &Protocol, id: RuleId) -> &Rule {
    &ir.rules[id.index()]
}

/// The rule that can declare a relation, if its `declared_by` still names one.
fn declaring(ir: &Protocol, rel: RelId) -> Option<RuleId> {
    let relation = ir.relation(rel);
    let id = relation.declared_by?;
    let rule = ir.rules.get(id.index())?;
    let derives = match &rule.head {
        Head::Now { rel: r, args } | Head::Next { rel: r, args } => {
            *r == rel && args.len() == relation.columns.len()
        }
        _ => false,
    };
    let plain = rule.on.is_none_or(|(_, n)| n == 0) && !rule.body.is_empty();
    (derives && plain && Some(rule.role) == relation.role).then_some(id)
}

/// Groups consecutive rules of one `on` block that have the same prefix.
fn group(ir: &Protocol, rules: &[RuleId]) -> Vec<Entry> {
    let printer = super::Printer::new(ir);
    let text = |id: RuleId, n: usize| -> Vec<String> {
        printer.body(&rule(ir, id).body[..n]).into_iter().map(|t| t.text).collect()
    };
    let mut entries: Vec<Entry> = Vec::new();
    let mut last: Option<GroupId> = None;
    for &id in rules {
        let this = rule(ir, id);
        let nothing = this.head == Head::Nothing;
        let on = if nothing { this.on.or(Some((GroupId(u32::MAX), this.body.len()))) } else { this.on };
        match on.filter(|(_, n)| *n > 0) {
            None => {
                let declares = this.head.relation().is_some_and(|rel| declaring(ir, rel) == Some(id));
                entries.push(Entry::Rule(id, declares));
                last = None;
            }
            Some((group, n)) => {
                let joins = match entries.last_mut() {
                    Some(Entry::On(m, first, inside))
                        if *m == n && last == Some(group) && text(*first, n) == text(id, n) =>
                    {
                        Some(inside)
                    }
                    _ => None,
                };
                let new = (!nothing).then_some(id);
                match joins {
                    Some(inside) => inside.extend(new),
                    None => entries.push(Entry::On(n, id, new.into_iter().collect())),
                }
                last = Some(group);
            }
        }
    }
    entries
}

fn mentions(ir: &Protocol, entry: &Entry) -> Vec<usize> {
    let rules: Vec<RuleId> = match entry {
        Entry::Declare(_) => Vec::new(),
        Entry::Rule(id, _) => vec![*id],
        Entry::On(_, first, rules) => std::iter::once(*first).chain(rules.iter().copied()).collect(),
    };
    let mut out = Vec::new();
    for id in rules {
        Relations(&mut |rel| out.push(rel.index())).rule(rule(ir, id));
    }
    out
}

/// Returns the protocol in the order and numbering of its canonical text, as parsing that text would.
///
/// Rules are sorted by role, relations by the position of their declaration, and leaves by their position. Rules that
/// were separated from their `on` block get their own block.
pub fn normalize(ir: &Protocol) -> Protocol {
    normalize_traced(ir).0
}

/// Like [`normalize`], and also returns the previous id of each rule.
pub(crate) fn normalize_traced(ir: &Protocol) -> (Protocol, Origins) {
    let blocks = arrange(ir);
    let relations = relation_order(ir, &blocks);
    let mut new_rel = vec![RelId(u32::MAX); ir.relations.len()];
    for (new, old) in relations.iter().enumerate() {
        new_rel[old.index()] = RelId(new as u32);
    }
    let machine_order: Vec<MachineId> = relations
        .iter()
        .filter_map(|r| match ir.relation(*r).kind {
            RelationKind::MachineFeed(id) => Some(id),
            _ => None,
        })
        .collect();
    let mut new_machine = vec![MachineId(u32::MAX); ir.machines.len()];
    for (new, old) in machine_order.iter().enumerate() {
        new_machine[old.index()] = MachineId(new as u32);
    }

    let mut out = ir.clone();
    for role in &mut out.roles {
        role.replaced = role.replaced.filter(|rel| relations.contains(rel));
    }
    out.relations = relations.iter().map(|r| ir.relation(*r).clone()).collect();
    out.machines = machine_order.iter().map(|m| ir.machines[m.index()].clone()).collect();
    out.rules = Vec::new();
    out.relations.iter_mut().for_each(|r| r.declared_by = None);
    let (mut groups, mut origins) = (0, Vec::new());
    for entry in blocks.iter().flatten() {
        match entry {
            Entry::Declare(_) => {}
            Entry::Rule(id, declares) => {
                let rule = rule(ir, *id).clone();
                if let (true, Some(rel)) = (declares, rule.head.relation()) {
                    out.relations[new_rel[rel.index()].index()].declared_by =
                        Some(RuleId(out.rules.len() as u32));
                }
                out.rules.push(Rule { on: None, ..rule });
                origins.push(Some(*id));
            }
            Entry::On(n, first, rules) => {
                let group = GroupId(groups);
                groups += 1;
                let nothing = rules.is_empty().then_some(first);
                for id in rules.iter().chain(nothing) {
                    let mut rule = rule(ir, *id).clone();
                    rule.on = Some((group, *n));
                    out.rules.push(rule);
                    origins.push(Some(*id));
                }
            }
        }
    }
    renumber(&mut out, &new_rel, &new_machine);
    crate::ir::number_leaves(&mut out);
    (out, Origins(origins))
}

/// The relations in canonical order: those of roles, then messages, requests and calls, then for each role its
/// separately declared relations and those that rules declare.
fn relation_order(ir: &Protocol, blocks: &[Vec<Entry>]) -> Vec<RelId> {
    let mut order = Vec::new();
    for role in &ir.roles {
        order.extend([role.relation, role.start]);
    }
    let all = (0..ir.relations.len()).map(|i| RelId(i as u32));
    let global =
        |r: &Relation| r.call.is_some() || matches!(r.kind, RelationKind::Message | RelationKind::Request(_));
    order.extend(all.filter(|r| global(ir.relation(*r))));
    for block in blocks {
        for entry in block {
            let Entry::Declare(rel) = entry else { continue };
            match ir.relation(*rel).kind {
                RelationKind::MachineFeed(id) => {
                    let m = &ir.machines[id.index()];
                    let mut parts = m.relations();
                    parts.sort();
                    order.extend(parts);
                }
                _ => order.push(*rel),
            }
        }
        for entry in block {
            if let Entry::Rule(id, true) = entry {
                order.extend(rule(ir, *id).head.relation());
            }
        }
    }
    // `replaced` exists only if a rule reads it.
    let read = |rel: &RelId| {
        ids(ir.rules.len()).any(|id| mentions(ir, &Entry::Rule(id, false)).contains(&rel.index()))
    };
    let (read, unread): (Vec<_>, Vec<_>) = ir.roles.iter().filter_map(|role| role.replaced).partition(read);
    order.extend(read);
    assert_eq!(order.len() + unread.len(), ir.relations.len(), "every relation is declared somewhere");
    order
}

/// Gives relations and machines their new numbers.
fn renumber(ir: &mut Protocol, rels: &[RelId], machines: &[MachineId]) {
    let mut renumber = |rel: &mut RelId| *rel = rels[rel.index()];
    for role in &mut ir.roles {
        renumber(&mut role.relation);
        renumber(&mut role.start);
        role.replaced.iter_mut().for_each(&mut renumber);
    }
    for m in &mut ir.machines {
        let commands = [&mut m.feed, &mut m.done, &mut m.next, &mut m.load];
        let questions = [&mut m.save, &mut m.saved, &mut m.ask, &mut m.answer];
        commands.into_iter().chain(questions).chain(&mut m.part).for_each(&mut renumber);
    }
    for relation in &mut ir.relations {
        use RelationKind::*;
        if let MachineFeed(m) | MachineDone(m) | MachineNext(m) | MachineSave(m) | MachineSaved(m)
        | MachineLoad(m) | MachineAsk(m) | MachineAnswer(m) = &mut relation.kind
        {
            *m = machines[m.index()];
        }
    }
    Rename(&mut renumber).protocol(ir);
}

/// The relations that a property reads.
pub fn read_by(property: &Invariant) -> BTreeSet<RelId> {
    let mut read = BTreeSet::new();
    let mut note = |rel| _ = read.insert(rel);
    Relations(&mut note).exprs(&property.args);
    Relations(&mut note).body(&property.body);
    read
}

/// Removes rules that have neither head nor body, and ghost relations that nothing mentions.
pub fn prune(ir: &mut Protocol) {
    let is_nonempty = |rule: &Rule| rule.head != Head::Nothing || !rule.body.is_empty();
    let mut used: BTreeSet<RelId> = ir.invariants.iter().flat_map(read_by).collect();
    ir.rules.iter().for_each(|rule| Relations(&mut |rel| _ = used.insert(rel)).rule(rule));
    let mut numbers = Vec::new();
    for (old, mut relation) in (0..).map(RelId).zip(std::mem::take(&mut ir.relations)) {
        numbers.push(RelId(ir.relations.len() as u32));
        let before = |id: RuleId| {
            RuleId(ir.rules[..id.index()].iter().filter(|rule| is_nonempty(rule)).count() as u32)
        };
        relation.declared_by = relation.declared_by.map(before);
        if !relation.ghost || used.contains(&old) {
            ir.relations.push(relation);
        }
    }
    ir.rules.retain(is_nonempty);
    let machines: Vec<MachineId> = (0..ir.machines.len() as u32).map(MachineId).collect();
    renumber(ir, &numbers, &machines);
}
