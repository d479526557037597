//! Checks the functional dependencies that [`anabranch_lang::keys`] infers for random programs against runs on the
//! reference interpreter. No two rows may contradict a dependency within its scope: one tick, one incarnation, or the
//! whole history of two nodes.

use super::Rng;
use crate::campaign::run::{Inputs, Program, run};
use crate::campaign::script::Script;
use anabranch_core::value::Value;
use anabranch_lang::ir::{Protocol, RelId};
use anabranch_lang::keys::Keys;
use anabranch_lang::keys::body::{Columns, Dependency};
use anabranch_verifier::engine::{Outcome, Row};
use std::collections::BTreeMap;

/// The results of a campaign.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Programs that ran.
    pub programs: usize,
    /// Dependencies that were claimed.
    pub claims: usize,
    /// Pairs of distinct rows that agreed on a dependency's determinant, and so could have contradicted it.
    pub tried: usize,
    /// The pairs in `tried` whose rows came from different ticks.
    pub across_ticks: usize,
    /// Seed, program, and the two rows.
    pub contradictions: Vec<(u64, String)>,
}

/// Runs `programs` programs from seed `first`, each for `steps` macro-steps on two nodes. `also` may add claims.
pub fn campaign(
    first: u64,
    programs: u64,
    steps: usize,
    also: &dyn Fn(&Protocol, RelId) -> Vec<Dependency>,
) -> Report {
    let mut report = Report::default();
    for seed in first..first + programs {
        let text = super::program(seed).to_string();
        let Ok(mut program) = Program::new(&text) else { continue };
        let protocol = program.protocol.clone();
        // Incoming messages are random, regardless of what the rules would send.
        let keys = Keys::of_nodes(&protocol);
        let claims: Vec<Vec<Dependency>> = (0..protocol.relations.len() as u32)
            .map(|i| keys.dependencies(RelId(i)).iter().copied().chain(also(&protocol, RelId(i))).collect())
            .collect();
        report.programs += 1;
        report.claims += claims.iter().map(Vec::len).sum::<usize>();
        let mut seen =
            Seen { protocol: &protocol, claims, rows: BTreeMap::new(), incarnation: 0, tick: 0, wrong: None };
        let inputs = Inputs::Random(Rng::part(seed, 2), steps);
        let ran = run(&program, inputs, None, &mut |_, outcome, _| seen.tick(outcome, &mut report));
        program.setup.position.instance = 1;
        let script = elsewhere(ran.script);
        run(&program, Inputs::Script(&script), None, &mut |_, outcome, _| seen.tick(outcome, &mut report));
        let wrong = seen.wrong.take();
        report.contradictions.extend(wrong.map(|wrong| (seed, format!("{wrong}\n{text}"))));
    }
    report
}

/// Returns the same script with its requests assigned to other clients.
fn elsewhere(mut script: Script) -> Script {
    for (_, row) in script.0.iter_mut().flat_map(|step| &mut step.arrived) {
        for value in row {
            if let Value::Req(req) = value {
                req.session += 2;
            }
        }
    }
    script
}

/// Maps (relation, dependency, determinant values) to the first such row, its dependent values, and its tick.
type Rows = BTreeMap<(RelId, usize, Vec<Value>), (Row, Vec<Value>, usize)>;

struct Seen<'p> {
    protocol: &'p Protocol,
    claims: Vec<Vec<Dependency>>,
    rows: Rows,
    incarnation: usize,
    tick: usize,
    wrong: Option<String>,
}

impl Seen<'_> {
    fn tick(&mut self, outcome: &Outcome, report: &mut Report) {
        self.tick += 1;
        self.incarnation += usize::from(outcome.facts.contains_key(&self.protocol.roles[0].start));
        for (rel, rows) in &outcome.facts {
            rows.iter().for_each(|row| self.row(*rel, row, report));
        }
    }

    fn row(&mut self, rel: RelId, row: &Row, report: &mut Report) {
        for (i, claim) in self.claims[rel.index()].iter().enumerate() {
            let part = |of: Columns| -> Vec<Value> {
                let times = [(Columns::NOW, self.tick), (Columns::HERE, self.incarnation)];
                let time = times.iter().find(|(c, _)| of.has(*c)).map(|(_, n)| Value::Int(*n as i128));
                let columns = (0..row.len()).filter(|c| of.contains(*c)).map(|c| row[c].clone());
                time.into_iter().chain(columns).collect()
            };
            let fixed = part(claim.to);
            let first = self.rows.entry((rel, i, part(claim.from)));
            let (other, before, tick) = first.or_insert_with(|| (row.clone(), fixed.clone(), self.tick));
            report.tried += usize::from(other != row);
            report.across_ticks += usize::from(other != row && *tick != self.tick);
            if *before != fixed && self.wrong.is_none() {
                let name = &self.protocol.relation(rel).name;
                self.wrong =
                    Some(format!("`{name}`, {claim:?}: {other:?} in tick {tick}, {row:?} in {}", self.tick));
            }
        }
    }
}
