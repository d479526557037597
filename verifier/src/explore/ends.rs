//! Finds where complete runs end, for `eventually` properties and complete histories.
//!
//! A complete run is fair: it eventually makes every mandatory move, so it delivers all messages that cannot be lost
//! and keeps firing timers. It therefore ends in a bottom strongly connected component of the graph of those moves, and
//! visits each state of that component infinitely often. Since a history only grows, all states of a component have the
//! same history.

use super::Found;
use super::search::Search;
use anabranch_lang::ir::query;
use anabranch_lang::ir::{Expr, Hole, Literal, PropertyKind, Protocol, RelId, RelationKind, Rule};
use petgraph::algo::kosaraju_scc;
use petgraph::graph::{DiGraph, NodeIndex};
use petgraph::visit::Dfs;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Adds the complete histories and the failed `eventually` properties to the report.
pub(super) fn conclude(search: &mut Search<'_>) {
    let mut sets = bottoms(&search.edges);
    // If a mandatory move makes a rule fail, the node eventually stops, so the run has no end that could be compared.
    sets.retain(|set| !set.iter().any(|state| search.breaks.contains(state)));
    // A component may be an end only because the search restricts timers, and `cut_short` then gives the reason. Sort
    // such components last, so that a failure is reported at a real end if possible.
    let cut_short = |set: &Vec<u32>| {
        if set.iter().any(|state| search.spent.contains(state)) {
            return Some("a pending timer has used up its firings (`--firings`)");
        }
        let starves = set.iter().all(|state| search.starved[*state as usize]);
        starves.then_some("a timer is pending, but messages are always in flight (simulation lets it fire)")
    };
    let mut sets = Vec::from_iter(sets.iter().map(|set| (cut_short(set), set)));
    sets.sort_by_key(|(why, _)| *why);
    let required = (1u64 << search.liveness.len()) - 1;
    let always = (0..search.liveness.len()).filter(|i| {
        let kind = search.properties.of(search.liveness[*i]).1;
        matches!(kind, PropertyKind::Eventually { always: true, .. })
    });
    let always = always.fold(0u64, |bits, i| bits | 1 << i);
    let mut failed = 0u64;
    let mut fails = Vec::new();
    for (cut_short, set) in sets {
        // A run visits every state of the component infinitely often.
        let somewhere = set.iter().fold(0, |bits, s| bits | search.live[*s as usize]);
        let everywhere = set.iter().fold(u64::MAX, |bits, s| bits & search.live[*s as usize]);
        let holds = somewhere & !always | everywhere & always;
        let missing = required & !holds & !failed;
        for i in (0..search.liveness.len()).filter(|i| missing >> i & 1 == 1) {
            fails.push((i, set[0], cut_short));
        }
        failed |= missing;
        if search.world.scope.histories {
            let end = search.histories[set[0] as usize];
            search.ends.insert(end);
            let history = search.world.history(end.0).clone();
            if search.options.goal.as_ref() == Some(&history) && search.report.path.is_none() {
                search.report.path = Some(search.path(set[0]));
            }
            search.report.complete.insert(history);
        }
    }
    for (i, state, cut_short) in fails {
        let name = search.properties.of(search.liveness[i]).0.to_string();
        let moves = search.path(state);
        let clock = depends_on_clock(&search.world.system.protocol, &name)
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

/// Whether `property` depends, directly or indirectly, on a rule at any node that reads the clock.
pub(super) fn depends_on_clock(p: &Protocol, property: &str) -> bool {
    let bodies = p.invariants.iter().filter(|i| i.name == property).map(|i| &i.body);
    let (mut left, mut seen) = (Vec::new(), BTreeSet::new());
    let read = |body: &[Literal], exprs: Vec<&Expr>, left: &mut Vec<RelId>| {
        left.extend(query::atoms(body).iter().map(|(atom, _)| atom.rel));
        left.extend(exprs.iter().flat_map(|e| query::lookups(e)).map(|(rel, ..)| rel));
        exprs.into_iter().flat_map(query::holes).any(|hole| *hole == Hole::NowMs)
    };
    let mut clock = bodies.fold(false, |clock, body| clock | read(body, query::body_exprs(body), &mut left));
    while let Some(rel) = left.pop() {
        if !seen.insert(rel) {
            continue;
        }
        let relation = p.relation(rel);
        // The results of calls and state machines may depend on any relation of their role.
        let opaque = relation.call.is_some() || p.machines.iter().any(|m| Some(m.role) == relation.role);
        let gives =
            |rule: &&Rule| rule.head.relation() == Some(rel) || opaque && Some(rule.role) == relation.role;
        for rule in p.rules.iter().filter(gives) {
            clock |= read(&rule.body, query::exprs(rule), &mut left);
        }
        if let RelationKind::Timer(timer) = &relation.kind {
            clock |= read(&timer.rows, query::body_exprs(&timer.rows), &mut left);
        }
    }
    clock
}

/// The strongly connected components that no edge leaves.
///
/// Each begins with the state that a depth-first search from state 0 reaches last. Reports lead to that state.
fn bottoms(edges: &[Vec<u32>]) -> Vec<Vec<u32>> {
    let mut graph = DiGraph::<(), ()>::with_capacity(edges.len(), edges.iter().map(Vec::len).sum());
    edges.iter().for_each(|_| _ = graph.add_node(()));
    for (from, successors) in (0u32..).zip(edges) {
        successors.iter().for_each(|to| _ = graph.add_edge(from.into(), (*to).into(), ()));
    }
    // petgraph implements Kosaraju's algorithm without recursion, so long runs cannot overflow the stack.
    let components = kosaraju_scc(&graph);
    let (mut component_of, mut visited_at) = (vec![0; edges.len()], vec![0; edges.len()]);
    for (number, states) in components.iter().enumerate() {
        states.iter().for_each(|state| component_of[state.index()] = number);
    }
    let (mut search, mut count) = (Dfs::empty(&graph), 0u32);
    for root in graph.node_indices() {
        search.move_to(root);
        while let Some(state) = search.next(&graph) {
            (visited_at[state.index()], count) = (count, count + 1);
        }
    }
    let is_closed = |(number, states): &(usize, Vec<NodeIndex>)| {
        states.iter().flat_map(|state| graph.neighbors(*state)).all(|to| component_of[to.index()] == *number)
    };
    let closed = components.into_iter().enumerate().filter(is_closed);
    let mut sets: Vec<Vec<u32>> =
        closed.map(|(_, states)| states.iter().map(|state| state.index() as u32).collect()).collect();
    sets.iter_mut().for_each(|set| set.sort_unstable_by_key(|state| Reverse(visited_at[*state as usize])));
    sets.sort_unstable_by_key(|set| visited_at[set[0] as usize]);
    sets
}

#[cfg(test)]
mod tests {
    use super::bottoms;

    #[test]
    fn bottom_components_have_no_outgoing_edge() {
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
