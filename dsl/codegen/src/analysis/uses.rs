//! Records how a plan uses each relation. This is collected once, because the generator queries every relation.

use super::plan::{accesses, looked_up, pipelines};
use anabranch_lang::plan::{
    Class, Emit, InputKind, Pipeline, RelIx, RolePlan, Source, Start, Step, ViewStorage,
};
use std::collections::{BTreeMap, BTreeSet};

/// The uses of the relations of one plan.
#[derive(Default)]
pub struct Uses<'a> {
    /// The pipelines that are run in steps.
    pub pipelines: Vec<&'a Pipeline>,
    /// The relations whose stored rows are read by the host or by a pipeline. Reading only changes or `new` rows does
    /// not count.
    pub probed: BTreeSet<RelIx>,
    /// The members of recursive strata.
    pub(crate) in_fixpoint: BTreeSet<RelIx>,
    /// The heads of the pipelines in steps, by the relation that they write with `<=`, `<+` or `<-`.
    heads: BTreeMap<RelIx, Vec<(&'a Pipeline, usize)>>,
    /// For each view, the timers whose rows it holds.
    timers: BTreeMap<RelIx, Vec<RelIx>>,
    /// For each table, the views that count its groups.
    counters: BTreeMap<RelIx, Vec<RelIx>>,
}

impl<'a> Uses<'a> {
    /// Collects the uses in `plan`.
    pub fn of(plan: &'a RolePlan) -> Uses<'a> {
        let mut uses = Uses::default();
        for step in &plan.steps {
            match step {
                Step::Run(pipelines) => uses.pipelines.extend(pipelines),
                Step::Fixpoint(f) => {
                    uses.in_fixpoint.extend(&f.members);
                    uses.pipelines.extend(&f.seeds);
                    uses.pipelines.extend(f.deltas.iter().map(|d| &d.pipeline));
                }
                _ => {}
            }
        }
        for &p in &uses.pipelines {
            for (t, tail) in p.tails.iter().enumerate() {
                if let Emit::Row { rel, .. } | Emit::Next { rel, .. } | Emit::Delete { rel, .. } = &tail.emit
                {
                    uses.heads.entry(*rel).or_default().push((p, t));
                }
            }
        }
        for (ix, relation) in (0..).map(RelIx).zip(&plan.relations) {
            uses.probed.extend(relation.read_by_host.then_some(ix));
            match &relation.class {
                Class::Event { aggregate: Some(spec) } => uses.probed.extend(looked_up(&spec.head)),
                Class::Input(InputKind::Timer { rows }) => uses.timers.entry(*rows).or_default().push(ix),
                Class::View { storage: ViewStorage::GroupSize { rel, .. }, .. } => {
                    uses.counters.entry(*rel).or_default().push(ix);
                }
                _ => {}
            }
        }
        for p in pipelines(plan) {
            if let Start::Rows { rel, source: Source::All, .. } = &p.start {
                uses.probed.insert(*rel);
            }
            uses.probed.extend(accesses(p));
        }
        uses.probed.extend(&uses.in_fixpoint);
        uses.probed.extend(plan.recursive.iter().flat_map(|unit| &unit.members));
        uses.probed.extend(plan.standing.iter().map(|standing| standing.view));
        uses
    }

    /// The heads that write a relation in steps: the pipeline, and the position among its tails.
    pub fn heads(&self, rel: RelIx) -> &[(&'a Pipeline, usize)] {
        self.heads.get(&rel).map_or(&[][..], Vec::as_slice)
    }

    /// The timers whose rows a view holds.
    pub fn timers(&self, view: RelIx) -> &[RelIx] {
        self.timers.get(&view).map_or(&[][..], Vec::as_slice)
    }

    /// The views that count the groups of a table.
    pub fn counters(&self, table: RelIx) -> &[RelIx] {
        self.counters.get(&table).map_or(&[][..], Vec::as_slice)
    }
}
