//! Writes a derivation's result: the scaled protocol as a Rust file, and a deployment file for it.
//!
//! Both depend only on the original protocol and the plan, so checked-in files can be compared with fresh output.

use super::auto::PARTITIONS;
use super::{Derivation, Plan};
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
        derivation.protocol.name, derivation.base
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
    let trusted: BTreeSet<&Assumption> =
        derivation.steps.iter().flat_map(|step| &step.justification.assumptions).collect();
    if !trusted.is_empty() {
        line("");
        line("Assumptions (not checked from the rules):");
        line("");
        for assumption in trusted {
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

/// A deployment file for the scaled protocol, with the sizes from the plan.
pub fn deployment(derivation: &Derivation, plan: &Plan) -> String {
    let protocol = &derivation.protocol;
    let mut out = format!(
        "# Written by `anabranch rewrite` from the plan of `{}`.\nprotocol = \"{0}\"\n",
        protocol.name
    );
    // Nodes refuse the original protocol's data directories.
    let _ = writeln!(out, "durability = \"group-commit\"\ndata_dir = \"data-{}\"", protocol.name);
    let instances = instances(derivation, plan);
    for role in &protocol.roles {
        let _ = match role.part_of {
            None => writeln!(out, "\n[roles.{}]\ninstances = {}", role.name, instances[&role.name]),
            Some(_) if role.partitioned => writeln!(out, "\n[roles.{}]", role.name),
            Some(_) => continue,
        };
        if role.partitioned {
            let _ = writeln!(out, "partitions = {}", partitions(protocol, plan, role));
        }
    }
    let open: Vec<_> = protocol.params.iter().filter(|param| param.default.is_none()).collect();
    if !open.is_empty() {
        out.push_str("\n[params]\n");
    }
    for param in open {
        let _ = writeln!(out, "# {} = ...    ({}; it has no default)", param.name, param.ty.0);
    }
    out
}

/// The instances of the [`deployment`]: those of the plan, as far as `require` permits.
pub fn instances(derivation: &Derivation, plan: &Plan) -> std::collections::BTreeMap<String, u32> {
    let planned = |role| plan.roles.get(&derivation.protocol.role(role).name)?.instances;
    derivation.protocol.permitted_instances(&Default::default(), |role| planned(role).unwrap_or(1))
}

/// The partitions of each instance of a role in the [`deployment`]. All roles of a sharded protocol have the same number.
pub fn partitions(p: &Protocol, plan: &Plan, role: &Role) -> u32 {
    let mut sizes = plan.roles.iter().filter(|(name, _)| p.is_sharded() || **name == role.name);
    if role.partitioned { sizes.find_map(|(_, size)| size.partitions).unwrap_or(PARTITIONS) } else { 1 }
}
