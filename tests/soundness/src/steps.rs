//! Every step that a search or a plan could take next.

use anabranch_lang::fresh::Names;
use anabranch_lang::ir::{Head, Protocol, RoleId};
use anabranch_rewriter::plan::Rewrite;
use anabranch_rewriter::shard::{self, Shard};
use anabranch_rewriter::{Cut, Decoupling, Moved, Naming, cohash, cuts, split_message};
use std::collections::{BTreeMap, BTreeSet};

/// All decouplings along all cuts, all partitionings by all keys, and all preparatory steps.
pub fn all(p: &Protocol) -> Vec<Rewrite> {
    let fresh = |name: &str| Names::of(p).declare(name);
    let mut steps =
        Vec::from_iter(shard::candidates(p).into_iter().map(|key| Rewrite::Shard(Shard::by(key))));
    for (id, role) in (0..).map(RoleId).zip(p.roles.iter().map(|role| &role.name)) {
        for cut in cuts::cuts(p, role) {
            let cut = Cut { general: true, ..cut };
            steps.extend(Decoupling::ALL.map(|decoupling| Rewrite::Split(decoupling, cut.clone())));
        }
        let keys =
            cohash::find_keys(p, id).into_iter().flat_map(|found| [vec![found.key], found.also].concat());
        for key in BTreeSet::from_iter(keys.chain(["k".into()])) {
            steps.push(Rewrite::cohash(role, &key));
            steps.push(Rewrite::carry(role, &key));
            steps.push(Rewrite::Partial { role: role.clone(), key, sequencer: fresh("sequencer") });
        }
        steps.extend(split_message::candidates(p, id, |_| 1.0).into_iter().map(Rewrite::SplitMessage));
        let (mut outputs, mut calculating) = (BTreeMap::<&String, usize>::new(), BTreeSet::new());
        for (_, rule) in p.rules_of(id) {
            let Some(head) = rule.head.relation().map(|rel| &p.relation(rel).name) else { continue };
            if !matches!(rule.head, Head::Now { .. } | Head::Next { .. } | Head::Delete { .. }) {
                *outputs.entry(head).or_default() += 1;
            }
            calculating.extend(anabranch_lang::strata::fallible_prefix_exprs(rule).first().map(|_| head));
        }
        for (head, count) in outputs {
            let choices = (0..count).filter(|_| count > 1).map(|rule| vec![rule]).chain([Vec::new()]);
            let naming =
                |rules| Naming { role: role.clone(), head: head.clone(), rules, event: fresh("named") };
            steps.extend(choices.map(naming).map(Rewrite::Naming));
        }
        steps.extend(
            calculating
                .into_iter()
                .map(|head| Rewrite::hoist(role, vec![Moved { head: head.clone(), rule: None }])),
        );
    }
    steps
}
