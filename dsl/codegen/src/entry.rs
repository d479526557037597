//! The macro's entry point: parses, checks, plans and generates. On errors, it emits them together with a stub.

use crate::Options;
use crate::emit::{module, probes, stub};
use anabranch_lang::diag::{Diagnostic, Severity};
use anabranch_lang::ir;
use proc_macro2::{Span, TokenStream, TokenTree};
use quote::quote;
use std::path::Path;

/// Expands the inside of a `protocol!` invocation, which may name files of modules.
pub fn protocol(input: TokenStream, files: anabranch_lang::Files) -> TokenStream {
    let (input, probed) = probes::requested(&input).map_or((input, false), |rest| (rest, true));
    let outcome = anabranch_lang::driver::parse_without_warnings(input.clone(), files);
    code_or_errors(input, outcome, &Options::default(), probed)
}

/// The generated code of a parsed protocol, or its errors and a stub.
fn code_or_errors(
    input: TokenStream,
    outcome: anabranch_lang::Outcome,
    options: &Options,
    probed: bool,
) -> TokenStream {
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
    let Some(protocol) = &outcome.protocol else { return failed(&outcome.diagnostics) };
    let mut misplaced = anabranch_lang::placement::check(protocol);
    if !misplaced.is_empty() {
        outcome.locate(&mut misplaced, anabranch_lang::placement::check);
        return failed(&misplaced);
    }
    generate_with(protocol, options, probed, Some(&outcome)).unwrap_or_else(|mut errors| {
        outcome.locate(&mut errors, |twin| generate(twin, &Options::default()).err().unwrap_or_default());
        failed(&errors)
    })
}

/// Expands a checked protocol to plain rules ([`anabranch_lang::expand`]), plans it and generates its code.
pub fn generate(protocol: &ir::Protocol, options: &Options) -> Result<TokenStream, Vec<Diagnostic>> {
    generate_with(protocol, options, false, None)
}

fn generate_with(
    protocol: &ir::Protocol,
    options: &Options,
    probed: bool,
    parsed: Option<&anabranch_lang::Outcome>,
) -> Result<TokenStream, Vec<Diagnostic>> {
    let (mut plain, origins) = anabranch_lang::expand::expand_traced(protocol)?;
    // Expansion prints and parses the rules, so their spans must be restored for error messages.
    for (id, rule) in (0..).map(ir::RuleId).zip(&mut plain.rules) {
        if let Some(written) = origins.of(id) {
            rule.place = protocol.rules[written.index()].place;
        }
    }
    let plans: Vec<_> = (0..plain.roles.len() as u32)
        .map(|role| anabranch_lang::plan::lower::lower(&plain, ir::RoleId(role)))
        .collect();
    let written: Vec<_> = (0..plain.rules.len() as u32).map(|id| origins.of(ir::RuleId(id))).collect();
    let rules = plain.rules.iter().zip(&written);
    let places = Vec::from_iter(
        rules.map(|(rule, id)| place(rule.place.0, id.and_then(|id| parsed?.module_line(id)))),
    );
    module(protocol, &plain, &plans, &places, options, probed.then_some(&written))
}

/// An expression with a rule's `file:line`. `file!()` would name the outermost macro call, such as that of `replicate!`.
fn place(span: Span, in_module: Option<(&str, usize)>) -> TokenStream {
    let (file, line) = (span.file(), span.start().line);
    let text = match in_module {
        Some((path, line)) => {
            format!("{}:{line}", Path::new(&Span::call_site().file()).with_file_name(path).display())
        }
        // Tokens that were parsed from a string have no file.
        None if file.starts_with('<') => return quote!(::core::concat!(::core::file!(), ":", #line)),
        None => format!("{file}:{line}"),
    };
    quote!(#text)
}

/// The name of a role, and of the role that it is a part of.
type RoleName = (String, Option<String>);

/// Extracts the names in `protocol NAME;` and `role NAME of WHOLE;`, even if the rest does not parse.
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
