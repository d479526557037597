//! Where runs end: sets of states that no run leaves any more by what it must do.
//!
//! A complete run does sooner or later all that it must: it delivers what is not at risk and goes on firing
//! timers. So it ends in a strongly connected set of states without a way out over such moves (found with Tarjan's
//! algorithm), and goes through all of its states again and again. As a history only grows, all states of such
//! a set have one.

use super::Found;
use super::search::Search;
use anabranch_dsl::check::walk;
use anabranch_dsl::ir::{Expr, Hole, Literal, PropertyKind, Protocol, RelId, RelationKind, Rule};
use std::collections::BTreeSet;

/// Complete histories, and `eventually` properties that fail.
pub(super) fn conclude(search: &mut Search<'_>) {
    let mut sets = bottoms(&search.edges);
    // A node that must take what breaks a rule stops there, sooner or later: such a run has no end that could be compared.
    sets.retain(|set| !set.iter().any(|state| search.breaks.contains(state)));
    // Those first that are ends also where timers fire freely.
    let cut_short = |set: &Vec<u32>| {
        if set.iter().any(|state| search.spent.contains(state)) {
            return Some("a pending timer has used up its firings (`--firings`)");
        }
        let starves = set.iter().all(|state| search.starved[*state as usize]);
        starves.then_some("a timer is pending, but messages are always in flight (simulation lets it fire)")
    };
    let mut sets = Vec::from_iter(sets.iter().map(|set| (cut_short(set), set)));
    sets.sort_by_key(|(why, _)| *why);
    let wanted = (1u64 << search.liveness.len()) - 1;
    let always = (0..search.liveness.len()).filter(|i| {
        let kind = search.properties.of(search.liveness[*i]).1;
        matches!(kind, PropertyKind::Eventually { always: true, .. })
    });
    let always = always.fold(0u64, |bits, i| bits | 1 << i);
    let mut failed = 0u64;
    let mut fails = Vec::new();
    for (cut_short, set) in sets {
        // A run goes through all states of the set again and again.
        let somewhere = set.iter().fold(0, |bits, s| bits | search.live[*s as usize]);
        let everywhere = set.iter().fold(u64::MAX, |bits, s| bits & search.live[*s as usize]);
        let holds = somewhere & !always | everywhere & always;
        let missing = wanted & !holds & !failed;
        for i in (0..search.liveness.len()).filter(|i| missing >> i & 1 == 1) {
            fails.push((i, set[0], cut_short));
        }
        failed |= missing;
        if search.world.scope.histories {
            let history = search.world.history(search.histories[set[0] as usize]).clone();
            if search.options.goal.as_ref() == Some(&history) && search.report.way.is_none() {
                search.report.way = Some(search.way(set[0]));
            }
            search.report.complete.insert(history);
        }
    }
    for (i, state, cut_short) in fails {
        let name = search.properties.of(search.liveness[i]).0.to_string();
        let moves = search.way(state);
        let clock = rests_on_clock(&search.world.system.protocol, &name)
            .then_some("`now_ms()` no longer advances at the end");
        let why: Vec<&str> = cut_short.into_iter().chain(clock).collect();
        if !why.is_empty() {
            let message = format!(
                "INCOMPLETE: `{name}` did not become true in this run\n  {}\n  the trace ends where the run starts to loop",
                why.join(", and ")
            );
            search.report.cut_short.push(Found { name, message, moves });
        } else {
            let message = format!("`{name}` never becomes true, however long this run continues");
            search.report.not_reached.push(Found { name, message, moves });
        }
    }
}

/// Whether a rule that reads the clock has a part in what a property reads, on whatever node.
pub(super) fn rests_on_clock(p: &Protocol, property: &str) -> bool {
    let bodies = p.invariants.iter().filter(|i| i.name == property).map(|i| &i.body);
    let (mut left, mut seen) = (Vec::new(), BTreeSet::new());
    let read = |body: &[Literal], exprs: Vec<&Expr>, left: &mut Vec<RelId>| {
        left.extend(walk::atoms(body).iter().map(|(atom, _)| atom.rel));
        left.extend(exprs.iter().flat_map(|e| walk::lookups(e)).map(|(rel, ..)| rel));
        exprs.into_iter().flat_map(walk::holes).any(|hole| *hole == Hole::NowMs)
    };
    let mut clock = bodies.fold(false, |clock, body| clock | read(body, walk::body_exprs(body), &mut left));
    while let Some(rel) = left.pop() {
        if !seen.insert(rel) {
            continue;
        }
        let relation = p.relation(rel);
        // What calls and machines give follows from other relations of their role.
        let opaque = relation.call.is_some() || p.machines.iter().any(|m| Some(m.role) == relation.role);
        let gives =
            |rule: &&Rule| rule.head.relation() == Some(rel) || opaque && Some(rule.role) == relation.role;
        for rule in p.rules.iter().filter(gives) {
            clock |= read(&rule.body, walk::exprs(rule), &mut left);
        }
        if let RelationKind::Timer(timer) = &relation.kind {
            clock |= read(&timer.rows, walk::body_exprs(&timer.rows), &mut left);
        }
    }
    clock
}

/// The strongly connected sets without a way out.
fn bottoms(edges: &[Vec<u32>]) -> Vec<Vec<u32>> {
    const NONE: u32 = u32::MAX;
    let n = edges.len();
    let (mut index, mut low) = (vec![NONE; n], vec![0u32; n]);
    let mut component = vec![NONE; n];
    let (mut next, mut components) = (0u32, Vec::<Vec<u32>>::new());
    let mut stack = Vec::new();
    let mut calls: Vec<(u32, usize)> = Vec::new();
    for root in 0..n as u32 {
        if index[root as usize] != NONE {
            continue;
        }
        calls.push((root, 0));
        while let Some((v, i)) = calls.pop() {
            let here = v as usize;
            if i == 0 {
                index[here] = next;
                low[here] = next;
                next += 1;
                stack.push(v);
            }
            if let Some(w) = edges[here].get(i) {
                calls.push((v, i + 1));
                let there = *w as usize;
                if index[there] == NONE {
                    calls.push((*w, 0));
                } else if component[there] == NONE {
                    low[here] = low[here].min(index[there]);
                }
                continue;
            }
            if low[here] == index[here] {
                let mut set = Vec::new();
                while let Some(w) = stack.pop() {
                    component[w as usize] = components.len() as u32;
                    set.push(w);
                    if w == v {
                        break;
                    }
                }
                components.push(set);
            }
            if let Some((parent, _)) = calls.last() {
                let parent = *parent as usize;
                low[parent] = low[parent].min(low[here]);
            }
        }
    }
    let leaves = |set: &Vec<u32>| {
        let own = component[set[0] as usize];
        set.iter().any(|s| edges[*s as usize].iter().any(|t| component[*t as usize] != own))
    };
    components.into_iter().filter(|set| !leaves(set)).collect()
}

#[cfg(test)]
mod tests {
    use super::bottoms;

    #[test]
    fn ends_are_what_cannot_be_left() {
        // 0 → 1 ⇄ 2 → 3, 3 → 3; 0 → 4.
        let edges = vec![vec![1, 4], vec![2], vec![1, 3], vec![3], vec![]];
        let mut found = bottoms(&edges);
        found.sort();
        assert_eq!(found, [vec![3], vec![4]]);
        let mut ring = bottoms(&[vec![1], vec![2], vec![0]]);
        ring[0].sort_unstable();
        assert_eq!(ring, [vec![0, 1, 2]]);
    }
}
