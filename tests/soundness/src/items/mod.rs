//! For every item of every precondition, a program that violates only that item. The rewrite must be refused at that
//! item. If it is forced, the verifier must find the difference, or the entry says why it cannot.
//!
//! `tests/items.rs` checks all entries, and compares the items that they name with those in the rewriter's source.

mod decouple;
mod partition;

use crate::{ones, system};
use anabranch_core::value::Value;
use anabranch_lang::diag::Severity;
use anabranch_lang::ir::{Protocol, RelId, RoleId, Routing};
use anabranch_rewriter::cohash::{cohash, cohash_by, force, force_by};
use anabranch_rewriter::partial::{force_partial, partial};
use anabranch_rewriter::routing::Routings;
use anabranch_rewriter::{Cut, Decoupling, Refusal};
use anabranch_verifier::equivalence::sample::{Runs, sampled};
use anabranch_verifier::equivalence::{Budget, Compared, Pair, Verdict, exhaustive};
use anabranch_verifier::model::Scope;
use anabranch_verifier::workload::Call;
use anyhow::{Context, anyhow};

/// A rewrite of the role `node`.
#[derive(Clone, Copy, Debug)]
pub enum RewriteSpec {
    /// A decoupling: its name, and the heads that move.
    Split(&'static str, &'static [&'static str]),
    /// Co-hashing by a key.
    Cohash(&'static str),
    /// Co-hashing by routings that no key gives: a relation, and the column that it is routed by, or `*` for all.
    Routed(&'static str, &'static str),
    /// Partial partitioning by a key.
    Partial(&'static str),
}

/// The expected result of forcing the rewrite.
#[derive(Clone, Copy, Debug)]
pub enum Forced {
    /// The verifier finds the difference within this scope.
    Differs(SmallScope),
    /// The verifier finds no difference, for the given reason: the item is conservative here, or the model cannot show
    /// it.
    Same(SmallScope, &'static str),
    /// There is no result to run, for the given reason.
    Unbuilt(&'static str),
}

/// A small scope.
#[derive(Clone, Copy, Debug)]
pub struct SmallScope {
    /// Each client's requests, with their arguments.
    pub clients: &'static [&'static [(&'static str, u64)]],
    /// Crashes.
    pub crashes: u32,
    /// The number of timer rows that may fire while other events are in flight.
    pub timers: u32,
}

/// One entry.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// The item: `functional.one-atom`.
    pub item: &'static str,
    /// Declarations and rules of `node`, for [`in_template`].
    pub rules: &'static str,
    /// The rewrite.
    pub spec: RewriteSpec,
    /// Where the refusal points.
    pub at: &'static str,
    /// The expected result of forcing the rewrite.
    pub forced: Forced,
}

/// Items without an entry, and why.
pub const WITHOUT: &[(&str, &str)] = &[
    ("cut", "the cut is invalid, so there is nothing to apply"),
    ("alike", "naming: rules that cannot feed one event; naming changes nothing"),
    ("sends", "naming: heads that no event can stand for"),
    ("types", "naming: what differs is the type that rustc would give a literal"),
    ("unconditional", "hoist: a preparation that separates no rules; the rewriter's tests have its refusal"),
    ("grows", "reported under the item of the check that needs it"),
    ("event-driven", "the language's checks refuse such programs before any rewrite"),
    ("old", "a rule with `old` and without an event of its own is invalid"),
    ("general", "a flag of the plan, which the list of decouplings sets; random programs are split with it"),
    ("held", "partial: a held part is already split"),
    ("divided", "says that the role is partitioned already"),
    (
        "column",
        "a fact for the explorer, no rewrite: searches with and without it are compared in `tests/apart.rs`",
    ),
    ("carried", "the same"),
    ("asked", "the same"),
    ("whole", "shard: the result would not be a valid protocol"),
    ("keyed", "shard: a request without the key has no routing"),
    ("call-ids", "shard: no comparison observes a `CallId`; the rewriter's tests have its refusal"),
    ("two-keys", "carry: there is no mechanism for more keys, or for keys of two types"),
    ("one-row", "carry: its messages have room for one row of each table"),
    (
        "carried-key",
        "carry: without a column for the key, an input cannot wait for it; random programs have such neighbours",
    ),
    ("unwatched", "carry: cannot be forced; random programs have such neighbours"),
    ("carried-effect", "carry: cannot be forced; the rewriter's tests have its refusal"),
    ("waits", "carry: cannot be forced; the rewriter's tests have its refusal"),
    ("plain", "split_message: a preparation, which is validated tick by tick"),
    ("guard", "split_message: without a guard, a sender has nothing to test"),
    ("sender", "split_message: a preparation, which is validated tick by tick"),
    ("checks", "the result would not be a valid protocol"),
    ("bug", "a bug in the rewriter, reported instead of a panic"),
    ("one-clock", "carry: the model has one clock"),
    ("placement", "the other items refuse first; this one catches what they miss"),
    ("view", "carry: cannot be forced; the rewriter's tests have its refusals"),
    ("created-key", "shard: the comparison omits per-shard requests; the rewriter's tests have its refusal"),
    ("arithmetic", "a stop ends a comparison; the rewriter's tests have its refusals"),
];

/// All entries.
pub fn all() -> Vec<Entry> {
    decouple::ALL.iter().chain(partition::ALL).copied().collect()
}

/// A scope without faults.
pub(crate) const fn asks(clients: &'static [&'static [(&'static str, u64)]]) -> SmallScope {
    SmallScope { clients, crashes: 0, timers: 0 }
}

impl SmallScope {
    /// The same with crashes.
    pub(crate) const fn crashes(self, crashes: u32) -> SmallScope {
        SmallScope { crashes, ..self }
    }
    /// The same with timer rows that fire early.
    pub(crate) const fn timers(self, timers: u32) -> SmallScope {
        SmallScope { timers, ..self }
    }
}

fn role(p: &Protocol) -> RoleId {
    RoleId(p.roles.iter().position(|r| r.name == "node").expect("a role `node`") as u32)
}

fn routed(p: &Protocol, relation: &str, column: &str) -> Routings {
    if column != "*" {
        return Routings::default().by(p, role(p), relation, column).expect("a relation with such a column");
    }
    let found = p.relations.iter().position(|r| r.name == relation).expect("such a relation");
    Routings([(RelId(found as u32), Routing::All)].into())
}

/// A program with these declarations and rules at `node`. Text before a `|||` goes before the roles' rules.
pub fn in_template(rules: &str) -> String {
    let (before, rules) = rules.split_once("|||").unwrap_or(("", rules));
    format!(
        "protocol p;\nrole node;\nrole peer;\nrequest a(k: u64) -> (n: u64) at node;\n\
         request b(k: u64) -> (n: u64) at node;\nmessage ping(k: u64) to peer;\nmessage pong(k: u64) to node;\n\
         {before}\nat peer {{ pong(k) @ p <~ ping(k), node(p); }}\nat node {{\n{rules}\n}}\n"
    )
}

impl Entry {
    /// The whole program.
    pub fn text(&self) -> String {
        in_template(self.rules)
    }

    /// Applies the rewrite; if `forced`, without checking its precondition.
    pub fn rewrite(&self, p: &Protocol, forced: bool) -> Result<Protocol, Box<Refusal>> {
        match self.spec {
            RewriteSpec::Split(name, heads) => {
                let found = Decoupling::named(name).expect("a decoupling");
                let cut = Cut::new("node", "part", heads);
                found.apply(p, &if forced { cut.forced() } else { cut }).map(|r| r.protocol)
            }
            RewriteSpec::Cohash(key) if forced => force_by(p, role(p), key),
            RewriteSpec::Cohash(key) => cohash_by(p, role(p), key).map(|r| r.protocol),
            RewriteSpec::Routed(relation, column) => {
                let given = routed(p, relation, column);
                if forced {
                    return Ok(force(p, role(p), &given));
                }
                cohash(p, role(p), &given).map(|r| r.protocol)
            }
            RewriteSpec::Partial(key) if forced => force_partial(p, role(p), key, "order"),
            RewriteSpec::Partial(key) => partial(p, role(p), key, "order").map(|r| r.protocol),
        }
    }

    /// Checks the entry's refusal, and the result of forcing it.
    pub fn judge(&self) -> anyhow::Result<()> {
        let text = self.text();
        let parsed = anabranch_lang::parse_str(&text);
        if let Some(error) = parsed.diagnostics.iter().find(|d| d.severity == Severity::Error) {
            return Err(anyhow!("is no program: {error}"));
        }
        let p = parsed.protocol.context("is no program")?;
        match self.rewrite(&p, false) {
            Ok(_) => return Err(anyhow!("is not refused")),
            Err(refusal) => {
                let start = refusal.diagnostic.primary.0.start();
                let line = text.lines().nth(start.line - 1).unwrap_or_default();
                let found: String = line.chars().skip(start.column).collect();
                if refusal.item.to_string() != self.item || !found.starts_with(self.at) {
                    return Err(anyhow!(
                        "is refused for {} at `{found}`: {}",
                        refusal.item,
                        refusal.diagnostic
                    ));
                }
            }
        }
        match self.forced {
            Forced::Unbuilt(_) => match self.rewrite(&p, true) {
                Ok(derived)
                    if system((&derived, &ones(&derived))).is_ok_and(|s| s.unsupported().is_none()) =>
                {
                    Err(anyhow!("can be built and run when forced"))
                }
                _ => Ok(()),
            },
            Forced::Differs(small) => {
                let compared = self.compare(&p, small)?;
                if compared.verdict.refuted() { Ok(()) } else { Err(anyhow!("no difference: {compared}")) }
            }
            Forced::Same(small, _) => {
                let compared = self.compare(&p, small)?;
                if compared.verdict.matched() { Ok(()) } else { Err(anyhow!("not the same: {compared}")) }
            }
        }
    }

    fn compare(&self, p: &Protocol, small: SmallScope) -> anyhow::Result<Compared> {
        let derived = self.rewrite(p, true).map_err(|r| anyhow!("cannot be forced: {}", r.diagnostic))?;
        let (base, parts) = (system((p, &ones(p)))?, system((&derived, &ones(&derived)))?);
        let call = |(request, k): &(&str, u64)| Call {
            request: request.to_string(),
            at: 0,
            args: vec![Value::Int(i128::from(*k))],
        };
        let scope = Scope {
            clients: small.clients.iter().map(|script| script.iter().map(call).collect()).collect(),
            crashes: small.crashes,
            timers: small.timers,
            ..Scope::default()
        };
        let (pair, budget) =
            (Pair { base, derived: parts, scope }, Budget { derived: 100_000, base: 300_000 });
        let compared = exhaustive(&pair, budget)?;
        match compared.verdict {
            // Sequencers have many states, so random runs reach deeper.
            Verdict::NotMatched { .. } => Ok(sampled(&pair, Runs { count: 400, ..Runs::default() }, budget)?),
            _ => Ok(compared),
        }
    }
}
