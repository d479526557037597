//! Decides which tables share one map.
//!
//! If a rule accesses several tables by the same variables in one step (it looks up one, and inserts into or deletes
//! from another), they are stored in one map, so that a single lookup finds the rows of all. The map's key is the
//! prefix of the tables' first indexes. A table with a longer prefix that starts with this key is *split*: its
//! remaining columns are stored under the key.
//!
//! Tables do not share a map if:
//! - a rule scans one of them, since the scan would also visit the other tables' rows;
//! - only one of them ever loses rows, since the other may have many more;
//! - one of them is wide, since each key reserves space for a row of every table.

use super::containers::{Kind, Physical, Place};
use super::plan::pipelines;
use super::storage::{AccessPath, Accumulator, Shape, Stored};
use anabranch_lang::plan::{
    Access, Class, Col, Emit, Op, PExpr, Pipeline, RelIx, RolePlan, Slot, Source, Start,
};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of tables in one map (`core::tables::joint::MOST`).
const MOST: usize = 6;
/// The maximum number of columns in a split key (`core::tables::joint::LONGEST`).
const LONGEST: usize = 4;

/// The maximum number of columns outside a table's index prefix.
const WIDEST: usize = 3;

/// For each column of a table, the variable by which a rule accesses it.
type Reach = Vec<Option<Slot>>;

/// The tables that may share a map. No pipeline scans them.
fn candidates(plan: &RolePlan, stored: &[Stored]) -> BTreeSet<RelIx> {
    let all = (0..plan.relations.len() as u32).map(RelIx);
    let fitting = all.filter(|&rel| {
        let relation = plan.relation(rel);
        let Shape::State { accumulator: Accumulator::None, indexes } = &stored[rel.index()].shape else {
            return false;
        };
        let Some(first) = indexes.first() else { return false };
        matches!(relation.class, Class::Table)
            && !relation.ghost
            && first.kind != Kind::One
            && !first.prefix.is_empty()
            && first.rest.len() <= WIDEST
            && first.prefix.iter().all(|c| relation.columns[*c].ty.is_some())
    });
    let mut found: BTreeSet<RelIx> = fitting.collect();
    for p in pipelines(plan) {
        if let Start::Rows { rel, source: Source::All, .. } = &p.start {
            found.remove(rel);
        }
        let deletions = p.tails.iter().filter_map(|t| match &t.emit {
            Emit::Delete { rel, index, .. } => Some((*rel, *index)),
            _ => None,
        });
        for (rel, index) in operations(p).map(|a| (a.rel, a.index)).chain(deletions) {
            if found.contains(&rel)
                && matches!(stored[rel.index()].access_path(plan.relation(rel), index), AccessPath::Scan(_))
            {
                found.remove(&rel);
            }
        }
    }
    found
}

fn operations(p: &Pipeline) -> impl Iterator<Item = &Access> {
    let all = p.ops.iter().chain(p.tails.iter().flat_map(|t| &t.ops));
    all.filter_map(|op| match op {
        Op::Probe(a) | Op::Absent(a) => Some(a),
        _ => None,
    })
}

/// The relations that a pipeline accesses, with the variables that it uses.
fn reached(p: &Pipeline) -> Vec<(RelIx, Reach)> {
    let var = |e: &PExpr| match e {
        PExpr::Var(s) => Some(*s),
        _ => None,
    };
    let mut out: Vec<(RelIx, Reach)> = operations(p)
        .map(|a| {
            let by = a.cols.iter().map(|c| match c {
                Col::Check(e) => var(e),
                _ => None,
            });
            (a.rel, by.collect())
        })
        .collect();
    for tail in &p.tails {
        match &tail.emit {
            Emit::Row { rel, args } | Emit::Next { rel, args } => {
                out.push((*rel, args.iter().map(var).collect()));
            }
            Emit::Delete { rel, args, .. } => {
                out.push((*rel, args.iter().map(|a| a.as_ref().and_then(var)).collect()));
            }
            _ => {}
        }
    }
    out
}

/// The tables that share one map, each with the number of its columns that form the map's key.
type Family = BTreeMap<RelIx, usize>;

/// Decides which tables share maps, and records their positions in `stored`. Returns the tables of each map, in the
/// order of their parts.
pub fn join(plan: &RolePlan, stored: &mut [Stored]) -> Vec<Vec<RelIx>> {
    let candidates = candidates(plan, stored);
    let mut families: Vec<Family> = Vec::new();
    let first = |rel: RelIx| match &stored[rel.index()].shape {
        Shape::State { indexes, .. } => &indexes[0],
        _ => unreachable!("tables are state"),
    };
    let types = |rel: RelIx, n: usize| -> Vec<String> {
        let columns = &plan.relation(rel).columns;
        let ty = |c: &usize| columns[*c].ty.as_ref().map_or_else(String::new, |t| t.stream().to_string());
        first(rel).prefix[..n].iter().map(ty).collect()
    };
    let key = |rel: RelIx, by: &Reach, n: usize| -> Option<Vec<Slot>> {
        first(rel).prefix[..n].iter().map(|&c| by.get(c).copied().flatten()).collect()
    };
    for p in pipelines(plan) {
        let reached: Vec<_> = reached(p).into_iter().filter(|(rel, _)| candidates.contains(rel)).collect();
        for (a, by) in &reached {
            // Use the whole key of `a`. The other table's key may be longer.
            let n = first(*a).prefix.len();
            let Some(slots) = key(*a, by, n) else { continue };
            for (b, other) in &reached {
                let p = first(*b);
                let fits = p.prefix.len() == n || p.prefix.len() > n && splits(p);
                if a == b || !fits || key(*b, other, n).as_ref() != Some(&slots) {
                    continue;
                }
                let alike = plan.relation(*a).removable == plan.relation(*b).removable;
                if alike && types(*a, n) == types(*b, n) {
                    unite(&mut families, *a, *b, n);
                }
            }
        }
    }
    // A table that is also accessed by a prefix of its key gets its own map, keyed by that prefix.
    for &rel in &candidates {
        let Shape::State { indexes, .. } = &stored[rel.index()].shape else { continue };
        let begins = |p: &&Physical| p.kind == Kind::Multi && indexes[0].prefix.starts_with(&p.prefix);
        if let Some(shorter) = indexes.iter().filter(begins).find(|p| !p.prefix.is_empty())
            && splits(&indexes[0])
            && !families.iter().any(|family| family.contains_key(&rel))
        {
            families.push(Family::from([(rel, shorter.prefix.len())]));
        }
    }
    // Rows that wait under an id or a request are short-lived and have sequential keys, which such a map finds fastest.
    for &rel in &candidates {
        let p = first(rel);
        let is_sequential = |ty: &String| matches!(ty.rsplit(' ').next(), Some("Id" | "Req"));
        if !p.handles.is_empty()
            && p.prefix.len() == 1
            && types(rel, 1).iter().all(is_sequential)
            && !families.iter().any(|family| family.contains_key(&rel))
        {
            families.push(Family::from([(rel, 1)]));
        }
    }
    for (joint, members) in families.iter().enumerate() {
        for (part, (rel, &key)) in members.iter().enumerate() {
            let Shape::State { indexes, .. } = &mut stored[rel.index()].shape else { continue };
            let split = indexes[0].prefix.len() > key;
            indexes[0].place = Some(Place { joint, part, key, split });
            // The map already indexes the rows by its key.
            let by_key = indexes[0].prefix[..key].to_vec();
            indexes.retain(|index| !split || index.kind != Kind::Multi || index.prefix != by_key);
        }
    }
    families.into_iter().map(|family| family.into_keys().collect()).collect()
}

/// Whether an index can be split, so that its rows are stored under a prefix of its key.
fn splits(p: &Physical) -> bool {
    matches!(p.kind, Kind::Set | Kind::Map) && p.prefix.len() <= LONGEST
}

/// Merges two tables into one family keyed by their first `n` key columns, unless a family of theirs has another key.
fn unite(families: &mut Vec<Family>, a: RelIx, b: RelIx, n: usize) {
    let of = |families: &[Family], rel| families.iter().position(|f| f.contains_key(&rel));
    let (x, y) = (of(families, a), of(families, b));
    if x.is_some() && x == y {
        return;
    }
    let fits = |at: Option<usize>| at.is_none_or(|at| families[at].values().all(|k| *k == n));
    let size = |at: Option<usize>| at.map_or(1, |at| families[at].len());
    if !fits(x) || !fits(y) || size(x) + size(y) > MOST {
        return;
    }
    let mut united = Family::from([(a, n), (b, n)]);
    let mut gone: Vec<usize> = x.into_iter().chain(y).collect();
    gone.sort_unstable();
    for at in gone.into_iter().rev() {
        united.extend(families.remove(at));
    }
    families.push(united);
}

#[cfg(test)]
mod tests {
    use crate::analysis::choose_storage;
    use crate::analysis::uses::Uses;
    use anabranch_lang::ir;
    use anabranch_lang::plan::lower::lower;

    /// The names of the tables that share maps in a small program's first role.
    fn joint(rules: &str) -> Vec<Vec<String>> {
        let text = format!(
            "protocol p; role a; message m(x: u64, y: u64) to a; message d(x: u64, y: u64) to a;
            message out(x: u64) to a; at a {{ {rules} }}"
        );
        let outcome = anabranch_lang::parse_str(&text);
        let protocol = outcome.protocol.unwrap_or_else(|| panic!("{:#?}", outcome.diagnostics));
        let plan = lower(&protocol, ir::RoleId(0));
        let (_, joints) = choose_storage(&protocol, &plan, &Uses::of(&plan));
        joints.iter().map(|f| f.iter().map(|r| plan.relation(*r).name.to_string()).collect()).collect()
    }

    #[test]
    fn tables_that_one_rule_reaches_by_one_key_share_a_map() {
        let two = "table k(x: u64 => y: u64); k(x, y) <= m(x, y); k(x, _) <- d(x, _);
            table s(x: u64, y: u64); s(x, y) <- d(x, y);";
        assert_eq!(joint(&format!("{two} s(x, y) <= d(x, y), k(x, _);")), [["k", "s"]]);
        // By another column, or in different rules.
        assert!(joint(&format!("{two} s(y, x) <= d(x, y), k(x, _);")).is_empty());
        assert!(joint(&format!("{two} s(x, y) <= d(x, y); out(x) @ me <~ d(x, _), k(x, _);")).is_empty());
        // A scan would go over the other's rows.
        assert!(
            joint(&format!("{two} s(x, y) <= d(x, y), k(x, _); out(x) @ me <~ d(_, _), k(x, _);")).is_empty()
        );
        // One table is wide.
        let wide = "table k(x: u64 => a: u64, b: u64, c: u64, e: u64); k(x, y, y, y, y) <= m(x, y); k(x, ..) <- d(x, _);
            table s(x: u64, y: u64); s(x, y) <- d(x, y); s(x, y) <= d(x, y), k(x, ..);";
        assert!(joint(wide).is_empty());
        // One table never loses a row.
        let kept = "table k(x: u64 => y: u64); k(x, y) <= m(x, y);
            table s(x: u64, y: u64); s(x, y) <- d(x, y); s(x, y) <= d(x, y), k(x, _);";
        assert!(joint(kept).is_empty());
    }

    #[test]
    fn one_map_serves_a_key_and_its_prefix() {
        let table = "table t(x: u64, b: bool => y: u64); t(x, true, y) <= m(x, y);";
        assert_eq!(joint(&format!("{table} out(y) @ me <~ d(x, _), t(x, _, y);")), [["t"]]);
        assert!(joint(&format!("{table} out(y) @ me <~ d(x, _), t(x, true, y);")).is_empty());
    }

    #[test]
    fn longer_keys_are_split() {
        let rules = "table k(x: u64 => y: u64); k(x, y) <= m(x, y); k(x, _) <- d(x, _);
            table s(x: u64, b: bool); s(x, b) <- d(x, _), let b = true;
            s(x, b) <= d(x, y), k(x, _), let b = y > 3; out(x) @ me <~ d(x, _), s(x, true);";
        assert_eq!(joint(rules), [["k", "s"]]);
    }
}
