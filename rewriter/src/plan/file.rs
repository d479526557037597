//! Reads and writes `plan.toml`. Errors have source locations.
//!
//! ```toml
//! protocol = "two_pc"               # which protocol of the file; optional if there is only one
//! name = "two_pc_scaled"            # the name of the result
//!
//! [[step]]
//! rewrite = "functional"            # or "independent", "monotone", "echo", "in_order", "state_machine", "asymmetric"
//! role = "coordinator"              # the role to split
//! part = "requester"                # the new part
//! move = ["prepare", "decide#0"]    # heads whose rules move; `#0`: only the first rule with that head
//!
//! [[step]]
//! rewrite = "asymmetric"
//! role = "coordinator"
//! part = "ender"
//! move = ["owed", "decide"]
//! general = true                    # the upstream part may delete, replace and negate
//!
//! [[step]]
//! rewrite = "naming"
//! role = "coordinator"
//! head = "decide"                   # the message or response
//! rules = [0]                       # which of its rules, from 0; all if left out
//! event = "announced"               # the new event
//!
//! [[step]]
//! rewrite = "cohash"
//! role = "participant"
//! key = "txn"                       # or "prepare.txn", or "store by digest(&payload)"
//! assume = ["clocks", "crashes"]    # what keys need not share; nothing by default
//!
//! [[step]]
//! rewrite = "partial"
//! role = "acceptor"
//! key = "slot"
//! sequencer = "arbiter"             # the part that holds the state without the key
//!
//! [[step]]
//! rewrite = "carry"
//! role = "bank"
//! key = "account"                   # a column of the tables; `assume` is as for `cohash`
//!
//! [[step]]
//! rewrite = "split_message"
//! role = "proposer"                 # the receiver
//! message = "phase2b"
//! into = "outbid"                   # the new message
//! move = ["preempted"]              # the heads of the rules that read the new message
//!
//! [roles.participant]               # for the deployment that is emitted
//! instances = 3
//! partitions = 5
//! ```
//!
//! `shard` is the only step of its plan. The `partitions` of any role give the number of shards.
//!
//! ```toml
//! [[step]]
//! rewrite = "shard"
//! key = "log"                       # an argument of the requests; or "kv.key", for the commands of `machine kv`
//! per_shard = ["stats"]             # requests without the key, which get a shard as their last argument
//! ```

use super::{Plan, Rewrite, Size, Step};
use crate::cohash::Assume;
use crate::hoist::{self, Hoist};
use crate::shard::{self, Shard};
use crate::split_message::{self, SplitMessage};
use crate::{Cut, Decoupling, Moved, Naming, carry};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Range;
use toml::Spanned;

/// An error in a plan file.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct PlanError {
    /// The error message.
    pub message: String,
    /// The byte range in the text; `None` if the error concerns the whole file.
    pub place: Option<Range<usize>>,
}

impl PlanError {
    fn at(place: Range<usize>, message: impl Into<String>) -> PlanError {
        PlanError { message: message.into(), place: Some(place) }
    }
    /// Line and column, from 1.
    pub fn line_column(&self, text: &str) -> Option<(usize, usize)> {
        let before = text.get(..self.place.as_ref()?.start)?;
        let line = before.matches('\n').count() + 1;
        Some((line, before[before.rfind('\n').map_or(0, |i| i + 1)..].chars().count() + 1))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawPlan {
    protocol: Option<String>,
    name: Spanned<String>,
    #[serde(default)]
    step: Vec<Spanned<RawStep>>,
    #[serde(default)]
    roles: BTreeMap<String, RawSize>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawSize {
    instances: Option<Spanned<u32>>,
    partitions: Option<Spanned<u32>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawStep {
    rewrite: Spanned<String>,
    role: Option<Spanned<String>>,
    part: Option<Spanned<String>>,
    #[serde(rename = "move")]
    heads: Option<Vec<Spanned<String>>>,
    head: Option<Spanned<String>>,
    rules: Option<Spanned<Vec<usize>>>,
    event: Option<Spanned<String>>,
    key: Option<Spanned<String>>,
    sequencer: Option<Spanned<String>>,
    general: Option<Spanned<bool>>,
    assume: Option<Spanned<Vec<Spanned<String>>>>,
    per_shard: Option<Spanned<Vec<String>>>,
    message: Option<Spanned<String>>,
    into: Option<Spanned<String>>,
}

/// The names of all rewrites, for error messages.
fn rewrites() -> String {
    let split = Decoupling::ALL.map(|decoupling| format!("`{}`", decoupling.name()));
    let all: Vec<String> = ["`naming`".into(), "`hoist`".into(), "`split_message`".into()]
        .into_iter()
        .chain(split)
        .chain(["`cohash`".into()])
        .collect();
    format!("{}, `carry`, `partial` or `shard`", all.join(", "))
}

/// Reads a plan.
///
/// # Errors
/// The first error, with its location.
pub fn parse(text: &str) -> Result<Plan, PlanError> {
    let raw: RawPlan =
        toml::from_str(text).map_err(|e| PlanError { message: e.message().to_owned(), place: e.span() })?;
    if !anabranch_lang::names::is_name(raw.name.get_ref()) {
        let message = format!("`{}` is not a valid name for a protocol", raw.name.get_ref());
        return Err(PlanError::at(raw.name.span(), message));
    }
    let mut roles = BTreeMap::new();
    for (name, size) in raw.roles {
        for (what, n) in [("instances", &size.instances), ("partitions", &size.partitions)] {
            if let Some(n) = n
                && *n.get_ref() == 0
            {
                return Err(PlanError::at(n.span(), format!("the `{what}` of `{name}` cannot be 0")));
            }
        }
        let [instances, partitions] = [size.instances, size.partitions].map(|n| n.map(Spanned::into_inner));
        roles.insert(name, Size { instances, partitions });
    }
    let steps = raw.step.into_iter().map(step).collect::<Result<_, _>>()?;
    Ok(Plan { protocol: raw.protocol, name: raw.name.into_inner(), steps, roles })
}

fn step(raw: Spanned<RawStep>) -> Result<Step, PlanError> {
    let place = raw.span();
    let raw = raw.into_inner();
    let kind = raw.rewrite.get_ref().as_str();
    let decoupling = Decoupling::named(kind);
    let allowed: &[&str] = match kind {
        "naming" => &["role", "head", "rules", "event"],
        hoist::NAME => &["role", "move"],
        split_message::NAME => &["role", "message", "into", "move"],
        "cohash" | carry::NAME => &["role", "key", "assume"],
        "partial" => &["role", "key", "sequencer"],
        shard::NAME => &["key", "per_shard"],
        _ if decoupling.is_some_and(Decoupling::delays_responses) => &["role", "part", "move", "general"],
        _ if decoupling.is_some() => &["role", "part", "move"],
        other => {
            let message = format!("there is no rewrite `{other}`: write {}", rewrites());
            return Err(PlanError::at(raw.rewrite.span(), message));
        }
    };
    let heads = raw.heads.as_ref().and_then(|all| all.first()).map(Spanned::span);
    let given = [
        ("role", raw.role.as_ref().map(Spanned::span)),
        ("part", raw.part.as_ref().map(Spanned::span)),
        ("move", heads),
        ("head", raw.head.as_ref().map(Spanned::span)),
        ("rules", raw.rules.as_ref().map(Spanned::span)),
        ("event", raw.event.as_ref().map(Spanned::span)),
        ("key", raw.key.as_ref().map(Spanned::span)),
        ("sequencer", raw.sequencer.as_ref().map(Spanned::span)),
        ("general", raw.general.as_ref().map(Spanned::span)),
        ("assume", raw.assume.as_ref().map(Spanned::span)),
        ("per_shard", raw.per_shard.as_ref().map(Spanned::span)),
        ("message", raw.message.as_ref().map(Spanned::span)),
        ("into", raw.into.as_ref().map(Spanned::span)),
    ];
    for (name, span) in given {
        if let Some(span) = span
            && !allowed.contains(&name)
        {
            let message = format!("`{kind}` takes no `{name}`: it takes {}", allowed.join(", "));
            return Err(PlanError::at(span, message));
        }
    }
    let need = |field: Option<Spanned<String>>, name: &str| {
        field.map(Spanned::into_inner).ok_or_else(|| {
            PlanError::at(
                raw.rewrite.span(),
                format!("`{kind}` needs `{name}`: it takes {}", allowed.join(", ")),
            )
        })
    };
    if kind == shard::NAME {
        let per_shard = raw.per_shard.map(Spanned::into_inner).unwrap_or_default();
        let key = need(raw.key, "key")?.as_str().into();
        return Ok(Step { rewrite: Rewrite::Shard(Shard { key, per_shard }), place });
    }
    let moved = |purpose: &str| -> Result<Vec<Moved>, PlanError> {
        let heads = raw.heads.as_deref().unwrap_or_default();
        if heads.is_empty() {
            let message = format!("`{kind}` needs `move`: the heads {purpose}");
            return Err(PlanError::at(raw.rewrite.span(), message));
        }
        let parse = |head: &Spanned<String>| {
            head.get_ref().parse::<Moved>().map_err(|error| PlanError::at(head.span(), error.to_string()))
        };
        heads.iter().map(parse).collect()
    };
    let role = need(raw.role, "role")?;
    let rewrite = match kind {
        "naming" => Rewrite::Naming(Naming {
            role,
            head: need(raw.head, "head")?,
            rules: raw.rules.map(Spanned::into_inner).unwrap_or_default(),
            event: need(raw.event, "event")?,
        }),
        "cohash" | carry::NAME => {
            let mut assume = Assume::default();
            for word in raw.assume.map(Spanned::into_inner).unwrap_or_default() {
                match word.get_ref().as_str() {
                    "clocks" => assume.clocks = true,
                    "crashes" => assume.crashes = true,
                    other => {
                        let message = format!("`{other}` cannot be assumed: write `clocks` or `crashes`");
                        return Err(PlanError::at(word.span(), message));
                    }
                }
            }
            let key = need(raw.key, "key")?;
            if kind == carry::NAME {
                Rewrite::Carry { role, key, assume }
            } else {
                Rewrite::Cohash { role, key, assume }
            }
        }
        "partial" => Rewrite::Partial {
            role,
            key: need(raw.key, "key")?,
            sequencer: need(raw.sequencer, "sequencer")?,
        },
        hoist::NAME => Rewrite::Hoist(Hoist { role, heads: moved("that a later step will move")? }),
        split_message::NAME => Rewrite::SplitMessage(SplitMessage {
            role,
            heads: moved("whose rules read the new message")?,
            message: need(raw.message, "message")?,
            into: need(raw.into, "into")?,
        }),
        _ => {
            let decoupling = decoupling.expect("unknown rewrites were rejected above");
            let part = need(raw.part, "part")?;
            let heads = moved(&format!("whose rules go to `{part}`"))?;
            let general = raw.general.is_some_and(Spanned::into_inner);
            Rewrite::Split(decoupling, Cut { role, part, heads, general, force: false })
        }
    };
    Ok(Step { rewrite, place })
}

fn quote(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

/// Prints the `[[step]]` table of one rewrite.
pub(crate) fn write_step(rewrite: &Rewrite) -> String {
    let list = |heads: &[Moved]| {
        format!("[{}]", Vec::from_iter(heads.iter().map(|head| quote(&head.to_string()))).join(", "))
    };
    let mut fields = vec![("rewrite", quote(rewrite.name()))];
    fields.extend(rewrite.role().map(|role| ("role", quote(role))));
    match rewrite {
        Rewrite::Naming(Naming { head, rules, event, .. }) => {
            fields.push(("head", quote(head)));
            fields.extend((!rules.is_empty()).then(|| ("rules", format!("{rules:?}"))));
            fields.push(("event", quote(event)));
        }
        Rewrite::Hoist(Hoist { heads, .. }) => fields.push(("move", list(heads))),
        Rewrite::SplitMessage(SplitMessage { message, into, heads, .. }) => {
            fields.extend([("message", quote(message)), ("into", quote(into)), ("move", list(heads))]);
        }
        Rewrite::Split(decoupling, cut) => {
            fields.extend([("part", quote(&cut.part)), ("move", list(&cut.heads))]);
            if cut.general && decoupling.delays_responses() {
                fields.push(("general", "true".into()));
            }
        }
        Rewrite::Cohash { key, assume, .. } | Rewrite::Carry { key, assume, .. } => {
            let words = [assume.clocks.then_some("clocks"), assume.crashes.then_some("crashes")];
            let words: Vec<&str> = words.into_iter().flatten().collect();
            fields.push(("key", quote(key)));
            fields.extend((!words.is_empty()).then(|| ("assume", format!("{words:?}"))));
        }
        Rewrite::Partial { key, sequencer, .. } => {
            fields.extend([("key", quote(key)), ("sequencer", quote(sequencer))]);
        }
        Rewrite::Shard(Shard { key, per_shard }) => {
            fields.push(("key", quote(&key.to_string())));
            if !per_shard.is_empty() {
                fields.push(("per_shard", toml::Value::from(per_shard.clone()).to_string()));
            }
        }
    }
    let mut out = "[[step]]\n".to_owned();
    for (name, value) in fields {
        let _ = writeln!(out, "{name} = {value}");
    }
    out
}

/// Prints a plan. `parse(&write(plan))` equals the plan, except for source locations.
pub fn write(plan: &Plan) -> String {
    let mut out = String::new();
    if let Some(protocol) = &plan.protocol {
        let _ = writeln!(out, "protocol = {}", quote(protocol));
    }
    let _ = writeln!(out, "name = {}", quote(&plan.name));
    for step in &plan.steps {
        let _ = write!(out, "\n{}", write_step(&step.rewrite));
    }
    for (role, size) in &plan.roles {
        let _ = writeln!(out, "\n[roles.{role}]");
        for (what, n) in [("instances", size.instances), ("partitions", size.partitions)] {
            if let Some(n) = n {
                let _ = writeln!(out, "{what} = {n}");
            }
        }
    }
    out
}
