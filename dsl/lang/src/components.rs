//! Strongly connected components of dependency graphs.

use petgraph::graph::{DiGraph, NodeIndex};

/// The strongly connected components of a graph, each after all that it depends on, with its members ascending.
/// `needs[v]` lists the nodes that `v` depends on.
///
/// The order is that of a depth-first search from the smallest node, following `needs` in the order given. Plans
/// are built in this order, so it must not change.
pub fn components(needs: &[Vec<usize>]) -> Vec<Vec<usize>> {
    let mut graph = DiGraph::<(), ()>::new();
    needs.iter().for_each(|_| _ = graph.add_node(()));
    for (from, needed) in needs.iter().enumerate() {
        // petgraph follows a node's most recently added edge first.
        for to in needed.iter().rev() {
            graph.add_edge(NodeIndex::new(from), NodeIndex::new(*to), ());
        }
    }
    let sorted = |component: Vec<NodeIndex>| {
        let mut members: Vec<usize> = component.into_iter().map(NodeIndex::index).collect();
        members.sort_unstable();
        members
    };
    petgraph::algo::tarjan_scc(&graph).into_iter().map(sorted).collect()
}

#[cfg(test)]
mod tests {
    use super::components;

    #[test]
    fn components_come_after_what_they_need() {
        // 0 ← 1 ⇄ 2, 3 needs 2, 4 needs itself.
        let needs = vec![vec![], vec![0, 2], vec![1], vec![2], vec![4]];
        assert_eq!(components(&needs), vec![vec![0], vec![1, 2], vec![3], vec![4]]);
    }

    #[test]
    fn dependencies_are_followed_in_the_order_given() {
        assert_eq!(components(&[vec![2, 1], vec![], vec![]]), [[2], [1], [0]]);
    }
}
