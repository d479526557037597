//! Writes a derivation's result: the scaled protocol as a Rust file, and the sizes of its roles.
//!
//! Both depend only on the original protocol and the plan, so checked-in files can be compared with fresh output.

use super::auto::PARTITIONS;
use super::{Derivation, Plan, Size};
use crate::Assumption;
use anabranch_lang::ir::{Protocol, Role};
use anabranch_lang::print::print_macro;
use std::collections::BTreeSet;
use std::fmt::Write;

/// The scaled protocol as a module: its steps, its assumptions, the caller's sentence on how it was `checked`, and the
/// rules.
pub fn rust(derivation: &Derivation, checked: Option<&str>) -> String {
    let mut out = String::new();
    let mut line = |text: &str| {
        let _ = writeln!(out, "{}", format!("//! {text}").trim_end());
    };
    line(&format!(
        "`{}`: {}, scaled. Written by `anabranch rewrite`; change the plan, not this file.",
        derivation.protocol.name, derivation.original
    ));
    line("");
    line("Steps, each with the preconditions that were checked:");
    for (n, step) in derivation.steps.iter().enumerate() {
        line("");
        for text in wrapped(&format!("{}. {}", n + 1, step.justification.title), 3) {
            line(&text);
        }
        for evidence in &step.justification.established {
            for text in wrapped(&format!("   - {}: {}", evidence.item.name, evidence.because), 5) {
                line(&text);
            }
        }
    }
    let assumed: BTreeSet<&Assumption> =
        derivation.steps.iter().flat_map(|step| &step.justification.assumptions).collect();
    if !assumed.is_empty() {
        line("");
        line("Assumptions (not checked from the rules):");
        line("");
        for assumption in assumed {
            for text in wrapped(&format!("- {assumption}"), 2) {
                line(&text);
            }
        }
    }
    let consequences = crate::shard::consequences(&derivation.protocol);
    if !consequences.is_empty() {
        ["", "What sharding changes:", ""].into_iter().for_each(&mut line);
        consequences
            .iter()
            .flat_map(|sentence| wrapped(&format!("- {sentence}"), 2))
            .for_each(|text| line(&text));
    }
    if let Some(checked) = checked {
        line("");
        wrapped(checked, 0).iter().for_each(|text| line(text));
    }
    out.push('\n');
    out.push_str(&print_macro(&derivation.protocol));
    out
}

/// Lines of at most about 110 characters; later ones are indented.
fn wrapped(text: &str, indent: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    // Leading spaces belong to the first line.
    let lead = text.len() - text.trim_start().len();
    lines[0].push_str(&text[..lead]);
    for word in text.split_whitespace() {
        let last = lines.last_mut().expect("one line at least");
        if !last.trim().is_empty() && last.chars().count() + word.chars().count() > 108 {
            lines.push(format!("{}{word}", " ".repeat(indent)));
        } else {
            if !last.trim().is_empty() {
                last.push(' ');
            }
            last.push_str(word);
        }
    }
    lines
}

/// The numbers of nodes that the scaled protocol's deployment file states, in the order of the roles. A part has no
/// `instances`, and is listed only if it is partitioned.
pub fn sizes<'a>(derivation: &'a Derivation, plan: &Plan) -> Vec<(&'a str, Size)> {
    let (protocol, instances) = (&derivation.protocol, instances(derivation, plan));
    let size = |role: &Role| Size {
        instances: role.part_of.is_none().then(|| instances[&role.name]),
        partitions: role.partitioned.then(|| partitions(protocol, plan, role)),
    };
    let listed = protocol.roles.iter().filter(|role| role.part_of.is_none() || role.partitioned);
    listed.map(|role| (role.name.as_str(), size(role))).collect()
}

/// The instances of the deployment: those of the plan, as far as `require` permits.
pub fn instances(derivation: &Derivation, plan: &Plan) -> std::collections::BTreeMap<String, u32> {
    let planned = |role| plan.roles.get(&derivation.protocol.role(role).name)?.instances;
    derivation.protocol.permitted_instances(&Default::default(), |role| planned(role).unwrap_or(1))
}

/// The partitions of each instance of a role in the deployment. All roles of a sharded protocol have the same number.
pub fn partitions(p: &Protocol, plan: &Plan, role: &Role) -> u32 {
    let mut sizes = plan.roles.iter().filter(|(name, _)| p.is_sharded() || **name == role.name);
    if role.partitioned { sizes.find_map(|(_, size)| size.partitions).unwrap_or(PARTITIONS) } else { 1 }
}
