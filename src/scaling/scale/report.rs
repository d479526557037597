//! The report of `scale`: one self-contained HTML file.

mod dataflow;

use super::measure::{Bench, partitions};
use super::{Scaled, hosts};
use crate::scaling::rewrite::choose::{self, Offer};
use crate::scaling::rewrite::compare::assumptions;
use anabranch_lang::ir::{Protocol, RoleId};
use anabranch_measure::page::{self, Line, Page, Point};
use anabranch_measure::{Gain, gain};
use anabranch_rewriter::Assumption;
use anabranch_rewriter::plan::search::Grant;
use std::collections::{BTreeMap, BTreeSet};

pub struct Report<'a> {
    pub bench: &'a Bench<'a>,
    pub scaled: &'a Scaled,
    pub mix: &'a [(String, u32)],
    pub offers: &'a [Offer],
    /// Without hosts, the number of machines that the user has.
    pub budget: u32,
}

/// The workload in a sentence.
pub fn workload(mix: &[(String, u32)], bench: &Bench<'_>) -> String {
    let all: f64 = mix.iter().map(|(_, weight)| f64::from(*weight)).sum();
    let requests =
        mix.iter().map(|(name, weight)| format!("{:.0}% `{name}`", 100.0 * f64::from(*weight) / all));
    let instances = bench.sizes.instances.iter().map(|(role, n)| match bench.sizes.replicas.get(role) {
        Some(replicas @ 2..) => format!("{n} `{role}` with {replicas} replicas"),
        _ => format!("{n} `{role}`"),
    });
    format!(
        "Workload: {}. Instances: {}. Durability: {}.",
        Vec::from_iter(requests).join(", "),
        Vec::from_iter(instances).join(", "),
        bench.durability()
    )
}

impl Report<'_> {
    fn before(&self) -> &Gain {
        &self.scaled.measured.original
    }

    fn after(&self) -> &Gain {
        self.scaled.measured.result()
    }

    fn protocol(&self) -> &Protocol {
        &self.scaled.chosen.derivation.protocol
    }

    /// Latency against throughput.
    pub fn gain_chart(&self) -> String {
        gain::chart(&self.bench.original.base.name, [self.before(), self.after()])
    }

    /// The best gain against the number of nodes.
    fn size_chart(&self) -> String {
        let predicted = self.scaled.curve.iter().map(|p| Point { x: p.nodes.into(), y: p.gain, range: None });
        let measured = self.scaled.measured.sizes.iter().map(|g| Point {
            x: g.nodes as f64,
            y: g.gain.value,
            range: Some((g.gain.low, g.gain.high)),
        });
        let lines = [
            Line { name: "predicted".into(), points: predicted.collect(), is_joined: true },
            Line { name: "measured, with its range".into(), points: measured.collect(), is_joined: false },
        ];
        page::lines(
            &format!("{}: best throughput relative to the original", self.protocol().name),
            &match self.bench.sizes.hosts {
                Some(shared) => format!("nodes on {}", hosts::text(shared)),
                None => "nodes, each on its own machine".into(),
            },
            &lines,
        )
    }

    pub fn html(&self) -> String {
        let (original, before, after) = (&self.bench.original.base, self.before(), self.after());
        let measured = &self.scaled.measured;
        let mut page = Page::new(&format!(
            "`{}` on {}: {:.1}× the throughput{}",
            original.name,
            self.bench.sizes.hosts.map_or_else(|| format!("{} nodes", after.nodes), hosts::text),
            measured.gain(after),
            measured.load()
        ));
        page.paragraph(&workload(self.mix, self.bench));
        page.list(
            false,
            after
                .verdict(before)
                .into_iter()
                .chain(measured.remarks())
                .chain(hosts::too_few(&self.bench.sizes)),
        );
        self.gain(&mut page);
        self.scaled.availability.write(&mut page);
        page.heading("CPU time by role");
        let busiest =
            after.workers.map_or("node of each role", |_| "worker that runs each role, with all its nodes");
        page.paragraph(&format!("The busiest {busiest}, in microseconds per operation of the whole deployment. The longest bar is the bottleneck."));
        page.picture(&page::bars(&[before, after].map(|gain| (gain.name.clone(), gain.bars())), "µs"));
        page.heading("Dataflow");
        page.picture(&dataflow::svg(original, before));
        page.picture(&dataflow::svg(self.protocol(), after));
        self.steps(&mut page);
        self.operating(&mut page);
        self.more(&mut page);
        page.html()
    }

    fn gain(&self, page: &mut Page) {
        page.heading("Gain");
        page.picture(&self.gain_chart());
        let columns = ["Clients", "Original, op/s", "Median ms", "Result, op/s", "Median ms", "Gain"];
        page.table(&columns, &Vec::from_iter(self.after().rows(self.before()).into_iter().map(Vec::from)));
        let failed = self.before().failed.max(self.after().failed);
        page.paragraph(&format!(
            "Each client has one request open. Failed requests, at most {:.0}% here, are not counted. The measurement uses \
             loopback without TLS, and a local disk; a slower network or disk may limit a real deployment first.",
            100.0 * failed
        ));
        page.picture(&self.size_chart());
    }

    fn steps(&self, page: &mut Page) {
        let chosen = &self.scaled.chosen;
        page.heading("Steps");
        match chosen.derivation.steps.is_empty() {
            true if self.bench.sizes.hosts.is_some() => page.paragraph("No rule changes: only the deployment differs."),
            true => page.paragraph("No rule changes: the protocol is already partitioned, and only the numbers of partitions differ."),
            false => page.list(true, chosen.derivation.steps.iter().map(|step| step.justification.title.clone())),
        }
        page.paragraph(&chosen.checked);
        page.heading("Assumptions");
        let assumed: BTreeSet<&Assumption> = assumptions(&chosen.derivation).collect();
        let item = |assumption: &&Assumption| {
            let granted = Grant::of(assumption)
                .map_or(String::new(), |grant| format!(" (`--assume {}`)", grant.word()));
            format!("{assumption}{granted}{}", self.affected(assumption))
        };
        let always =
            "the functions that rules call are pure, and no rule stops a node of the original".to_owned();
        page.paragraph("These are not checked from the rules. Confirm them before you deploy:");
        page.list(false, std::iter::once(always).chain(assumed.iter().map(item)));
    }

    /// For an assumption about clocks, the requests that it concerns.
    fn affected(&self, assumption: &Assumption) -> String {
        let Assumption::Clocks { role } = assumption else { return String::new() };
        let requests = anabranch_rewriter::plan::search::reading_the_clock(
            &self.bench.original.base,
            self.protocol(),
            role,
        );
        match requests.is_empty() {
            true => ". No request reads a clock directly; timers and messages do".into(),
            false => format!(". Requests that may see different clocks: `{}`", requests.join("`, `")),
        }
    }

    fn operating(&self, page: &mut Page) {
        let (p, chosen) = (self.protocol(), &self.scaled.chosen);
        page.heading("Nodes that crash together");
        let mut groups: BTreeMap<RoleId, Vec<(&str, u32)>> = BTreeMap::new();
        for (id, role) in (0..).map(RoleId).zip(&p.roles).filter(|(_, role)| role.shares_fate) {
            groups
                .entry(p.family(id))
                .or_default()
                .push((&role.name, partitions(&chosen.derivation, &chosen.found.plan, id)));
        }
        groups.retain(|_, members| members.iter().map(|(_, n)| n).sum::<u32>() > 1);
        let group = |(whole, members): (&RoleId, &Vec<(&str, u32)>)| {
            let members = Vec::from_iter(members.iter().map(|(role, n)| format!("{n} `{role}`"))).join(", ");
            format!("in each instance of `{}`: {members}", p.role(*whole).name)
        };
        match groups.is_empty() {
            true => page.paragraph("None: every node may restart by itself."),
            false => {
                page.paragraph("These nodes share fate. If one of a group crashes, all of them restart:");
                page.list(false, groups.iter().map(group));
            }
        }
        if p.is_sharded() {
            page.heading("What sharding changes");
            page.list(false, anabranch_rewriter::shard::consequences(p));
        }
        page.heading("Before you deploy");
        if let Some(shared) = self.bench.sizes.hosts {
            let command = hosts::place_command(&p.name, shared);
            page.paragraph(&format!(
                "The deployment has no addresses, so it runs on one machine. `{command}` writes them."
            ));
        }
        page.list(
            false,
            [
                crate::scaling::rewrite::deployment::takeover(p),
                format!("Rust clients must be rebuilt with the module in `{}.rs`, since they route requests to the new nodes. HTTP clients of the `gateway` do not change.", p.name),
                "Keep the plan. Data that is stored under one plan needs `rescale` before another can use it.".to_owned(),
            ],
        );
    }

    fn more(&self, page: &mut Page) {
        let (original, prediction) = (self.bench.original, &self.scaled.chosen.found.prediction);
        page.heading("What would allow more");
        let offer = |offer: &Offer| {
            offer.text() + &offer.assumptions.iter().map(|a| self.affected(a)).collect::<String>()
        };
        page.list(false, self.offers.iter().map(offer));
        if let Some(shared) = self.bench.sizes.hosts {
            let workers = self.after().workers.unwrap_or_default();
            let bottleneck = choose::bottleneck(original, prediction);
            page.paragraph(&format!(
                "The nodes use {workers} of {} cores. Of single nodes, {bottleneck}.",
                shared.workers()
            ));
            if prediction.roles[prediction.bottleneck].partitions.is_none() {
                page.paragraph(
                    "It is not partitioned. `anabranch explain` says this of the original's role:",
                );
                page.preformatted(&choose::obstacles(original, prediction));
            }
            return;
        }
        let measured = &self.after().bottleneck().role;
        let mut prediction = prediction.clone();
        prediction.bottleneck =
            prediction.roles.iter().position(|role| role.role == *measured).unwrap_or(prediction.bottleneck);
        page.paragraph(&format!(
            "On {} of {} machines, {}.",
            self.after().nodes,
            self.budget,
            choose::bottleneck(original, &prediction)
        ));
        if self.scaled.measured.is_resized() {
            page.paragraph(&format!("More machines gained no more{}.", self.scaled.measured.load()));
        } else if prediction.roles[prediction.bottleneck].partitions.is_some() {
            page.paragraph("It is partitioned, so more machines would help as long as its keys spread.");
        } else {
            page.paragraph("It is not partitioned, so more machines would not help. `anabranch explain` says this of the original's role:");
            page.preformatted(&choose::obstacles(original, &prediction));
        }
    }
}
