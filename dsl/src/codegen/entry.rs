//! What the macro does: read, check, plan, generate; after a mistake, report it and leave a stub.

use super::{Options, expand, stub};
use crate::diag::{Diagnostic, Severity};
use crate::ir;
use crate::print::{body_text, rule_text};
use proc_macro2::{TokenStream, TokenTree};
use std::collections::BTreeMap;

/// Expands the inside of a `protocol!` invocation, which may name files of modules.
pub fn protocol(input: TokenStream, files: crate::Files) -> TokenStream {
    let options = &Options::default();
    let outcome = crate::parse_protocol_with(input.clone(), files);
    let failed = |errors: &[Diagnostic]| {
        let reports =
            errors.iter().filter(|d| d.severity == Severity::Error).map(Diagnostic::to_compile_error);
        let (name, roles) = names(input.clone());
        let mut tokens: TokenStream = reports.collect();
        if let Some(name) = name {
            tokens.extend(stub(&name, &roles, options));
        }
        tokens
    };
    let Some(protocol) = outcome.protocol else { return failed(&outcome.diagnostics) };
    match generate(&protocol, options) {
        Ok(tokens) => tokens,
        Err(errors) => failed(&errors),
    }
}

/// Plans and generates a checked protocol, in plain rules ([`crate::expand`]).
pub fn generate(protocol: &ir::Protocol, options: &Options) -> Result<TokenStream, Vec<Diagnostic>> {
    let protocol = &placed(crate::expand::expand(protocol)?, protocol);
    let plans: Vec<_> = (0..protocol.roles.len() as u32)
        .map(|role| crate::plan::lower::lower(protocol, ir::RoleId(role)))
        .collect();
    expand(protocol, &plans, &crate::print::print(protocol), options)
}

/// Gives the user's rules their places again, which expansion has lost.
fn placed(mut expanded: ir::Protocol, written: &ir::Protocol) -> ir::Protocol {
    if expanded.rules.len() > written.rules.len() {
        let text = |p: &ir::Protocol, rule: &ir::Rule| (p.role(rule.role).name.clone(), rule_text(p, rule));
        let places: BTreeMap<_, _> =
            written.rules.iter().map(|rule| (text(written, rule), rule.place)).collect();
        // Who sent a message `m` that is carried by rules now derives the event `m_out`.
        let diverted = |rule: &ir::Rule| {
            let (event, _) = expanded.relation(rule.head.relation()?).name.rsplit_once("_out")?;
            let is_it = |was: &&ir::Rule| {
                matches!(was.head, ir::Head::Send { rel, .. } if written.relation(rel).name == event)
                    && written.role(was.role).name == expanded.role(rule.role).name
                    && body_text(written, &was.body) == body_text(&expanded, &rule.body)
            };
            Some(written.rules.iter().find(is_it)?.place)
        };
        let place = |rule| places.get(&text(&expanded, rule)).copied().or_else(|| diverted(rule));
        let found: Vec<_> = expanded.rules.iter().map(place).collect();
        expanded
            .rules
            .iter_mut()
            .zip(found)
            .for_each(|(rule, place)| rule.place = place.unwrap_or(rule.place));
    }
    expanded
}

/// A role with the one that it is a part of.
type RoleName = (String, Option<String>);

/// The names in `protocol NAME;` and `role NAME of WHOLE;`, however wrong the rest is.
fn names(input: TokenStream) -> (Option<String>, Vec<RoleName>) {
    let trees: Vec<TokenTree> = input.into_iter().collect();
    let (mut name, mut roles) = (None, Vec::new());
    for (i, pair) in trees.windows(2).enumerate() {
        if let [TokenTree::Ident(keyword), TokenTree::Ident(word)] = pair {
            if keyword == "protocol" && name.is_none() {
                name = Some(word.to_string());
            } else if keyword == "role" {
                let whole = match trees.get(i + 2..i + 4) {
                    Some([TokenTree::Ident(of), TokenTree::Ident(whole)]) if of == "of" => {
                        Some(whole.to_string())
                    }
                    _ => None,
                };
                roles.push((word.to_string(), whole));
            }
        }
    }
    (name, roles)
}
