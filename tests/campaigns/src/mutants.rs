//! Mutation testing of the equivalence check: injects the bugs that an incorrect rewrite or manual edit might leave in
//! a rule.
//!
//! A check that finds nothing is useful only if it would have found a bug. Mutants are therefore generated for all
//! rules of the scaled protocols, and each is compared with its original protocol like any result of a rewrite.

use crate::random::Rng;
use anabranch_core::value::Value;
use anabranch_lang::driver::settle;
use anabranch_lang::ir::*;
use anabranch_lang::print::rule_text;
use anabranch_verifier::equivalence::comparison::{Checked, Judgement, Options, of_sources, stages};
use anabranch_verifier::eval::Items;
use anabranch_verifier::model::SetupError;
use anyhow::anyhow;
use proc_macro2::{Literal as Number, TokenStream, TokenTree};
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A mutant: a protocol with one injected bug.
#[derive(Clone, Debug)]
pub struct Mutant {
    /// The mutation, and the rule or declaration that it was applied to.
    pub what: String,
    /// The text of the mutated rule or routing. Empty if the rule was dropped.
    pub now: String,
    /// The mutated protocol.
    pub protocol: Arc<Protocol>,
}

/// Mutates one rule and returns the mutation's name, or `None` if the mutation does not apply.
type Change = fn(&Protocol, &mut Rule, &mut Rng) -> Option<&'static str>;

const CHANGES: &[Change] =
    &[swap_head, swap_atom, drop_literal, negate_condition, swap_now_and_next, increment_number];

/// Injects a random bug into the rule at index `place`. Retries if the checks reject the mutant, and returns `None` if
/// no mutation applies.
pub fn mutate(protocol: &Protocol, place: usize, rng: &mut Rng) -> Option<Mutant> {
    let rule = rule_text(protocol, &protocol.rules[place]);
    for _ in 0..200 {
        let mut changed = protocol.clone();
        let what = match rng.below(CHANGES.len() + 2) {
            0 => {
                changed.rules.remove(place);
                for relation in &mut changed.relations {
                    relation.declared_by = match relation.declared_by {
                        Some(RuleId(by)) if by as usize == place => None,
                        Some(RuleId(by)) if by as usize > place => Some(RuleId(by - 1)),
                        by => by,
                    };
                }
                Some("dropped")
            }
            1 => reroute(&mut changed, place, rng),
            n => CHANGES[n - 2](protocol, &mut changed.rules[place], rng),
        };
        let Some(what) = what else { continue };
        if changed == *protocol {
            continue;
        }
        let Ok(settled) = settle(&changed) else { continue };
        let text = anabranch_lang::print::print(&settled);
        if anabranch_lang::parse_str(&text).protocol.is_some() {
            let role = &protocol.role(protocol.rules[place].role).name;
            let routed = |r: &Relation| match &r.routing {
                Some(Routing::By(e)) => format!("{} routed by {}", r.name, e.tokens.stream()),
                _ => String::new(),
            };
            let mut relations = changed.relations.iter().zip(&protocol.relations);
            let now = match relations.find(|(now, was)| now.routing != was.routing) {
                Some((now, _)) => routed(now),
                None if what == "dropped" => String::new(),
                None => rule_text(&changed, &changed.rules[place]),
            };
            let what = format!("{}: {what} at {role}: {rule}", protocol.name);
            return Some(Mutant { what, now, protocol: Arc::new(settled) });
        }
    }
    None
}

/// Picks two indices that have the same type and different contents.
fn two(types: &[&Tokens], differ: &dyn Fn(usize, usize) -> bool, rng: &mut Rng) -> Option<(usize, usize)> {
    let all = (0..types.len()).flat_map(|a| (a + 1..types.len()).map(move |b| (a, b)));
    let fit: Vec<(usize, usize)> = all.filter(|(a, b)| types[*a] == types[*b] && differ(*a, *b)).collect();
    (!fit.is_empty()).then(|| *rng.pick(&fit))
}

fn swap_head(p: &Protocol, rule: &mut Rule, rng: &mut Rng) -> Option<&'static str> {
    let columns: Vec<&Tokens> = match &rule.head {
        Head::Now { rel, .. } | Head::Next { rel, .. } | Head::Send { rel, .. } => {
            p.relation(*rel).columns.iter().map(|c| &c.ty).collect()
        }
        Head::Reply { rel, .. } => match &p.relation(*rel).kind {
            RelationKind::Request(request) => request.reply.iter().map(|c| &c.ty).collect(),
            _ => return None,
        },
        _ => return None,
    };
    let (Head::Now { args, .. }
    | Head::Next { args, .. }
    | Head::Send { args, .. }
    | Head::Reply { args, .. }) = &mut rule.head
    else {
        return None;
    };
    let (a, b) = two(&columns, &|a, b| args[a].tokens != args[b].tokens, rng)?;
    args.swap(a, b);
    Some("columns of the head swapped")
}

fn swap_atom(p: &Protocol, rule: &mut Rule, rng: &mut Rng) -> Option<&'static str> {
    let mut atoms: Vec<&mut Atom> =
        rule.body.iter_mut().filter_map(|l| if let Literal::Atom(a) = l { Some(a) } else { None }).collect();
    let place = rng.below(atoms.len().max(1));
    let atom = atoms.get_mut(place)?;
    let columns: Vec<&Tokens> = p.relation(atom.rel).columns.iter().map(|c| &c.ty).collect();
    let (a, b) = two(&columns, &|a, b| atom.args[a] != atom.args[b], rng)?;
    atom.args.swap(a, b);
    Some("columns of an atom swapped")
}

fn drop_literal(_: &Protocol, rule: &mut Rule, rng: &mut Rng) -> Option<&'static str> {
    let own = rule.on.map_or(0, |(_, n)| n);
    if rule.body.len() <= own {
        return None;
    }
    rule.body.remove(rng.within(own, rule.body.len() - 1));
    Some("a part of the body dropped")
}

fn negate_condition(_: &Protocol, rule: &mut Rule, rng: &mut Rng) -> Option<&'static str> {
    let own = rule.on.map_or(0, |(_, n)| n);
    let mut all: Vec<&mut Literal> = rule.body.iter_mut().skip(own).collect();
    let place = rng.below(all.len().max(1));
    match all.get_mut(place)? {
        Literal::If(e) => {
            let tokens = e.tokens.stream();
            e.tokens = Tokens::new(quote::quote!(!(#tokens)));
            Some("a condition turned round")
        }
        Literal::Atom(atom) if atom.negated => {
            atom.negated = false;
            Some("a negation lost")
        }
        _ => None,
    }
}

fn swap_now_and_next(p: &Protocol, rule: &mut Rule, _: &mut Rng) -> Option<&'static str> {
    rule.head = match rule.head.clone() {
        Head::Now { rel, args } if p.relation(rel).is_table() => Head::Next { rel, args },
        Head::Next { rel, args } => Head::Now { rel, args },
        _ => return None,
    };
    Some("another moment")
}

fn increment_number(_: &Protocol, rule: &mut Rule, _: &mut Rng) -> Option<&'static str> {
    fn changed(tokens: TokenStream, done: &mut bool) -> TokenStream {
        // A number after a dot is a tuple index, and must not change.
        let mut part = false;
        let each = tokens.into_iter().map(|token| match (std::mem::replace(&mut part, dot(&token)), token) {
            (false, TokenTree::Literal(literal)) if !*done => match literal.to_string().parse::<u64>() {
                Ok(n) => {
                    *done = true;
                    TokenTree::Literal(Number::u64_unsuffixed(n + 1))
                }
                Err(_) => TokenTree::Literal(literal),
            },
            (_, TokenTree::Group(group)) => {
                TokenTree::Group(proc_macro2::Group::new(group.delimiter(), changed(group.stream(), done)))
            }
            (_, other) => other,
        });
        each.collect()
    }
    fn dot(token: &TokenTree) -> bool {
        matches!(token, TokenTree::Punct(p) if p.as_char() == '.' && p.spacing() == proc_macro2::Spacing::Alone)
    }
    let mut done = false;
    for literal in &mut rule.body {
        if let Literal::If(e) | Literal::Let(_, e) = literal {
            e.tokens = Tokens::new(changed(e.tokens.stream().clone(), &mut done));
        }
    }
    if let Head::Now { args, .. }
    | Head::Next { args, .. }
    | Head::Send { args, .. }
    | Head::Reply { args, .. } = &mut rule.head
    {
        args.iter_mut().for_each(|e| e.tokens = Tokens::new(changed(e.tokens.stream().clone(), &mut done)));
    }
    done.then_some("a number changed")
}

/// Routes a relation that the rule reads or sends by another column.
fn reroute(p: &mut Protocol, place: usize, rng: &mut Rng) -> Option<&'static str> {
    let rule = &p.rules[place];
    let atoms = rule.body.iter().filter_map(|l| if let Literal::Atom(a) = l { Some(a.rel) } else { None });
    let mut near: Vec<RelId> = atoms.collect();
    if let Head::Send { rel, .. } = &rule.head {
        near.push(*rel);
    }
    near.retain(|rel| matches!(p.relation(*rel).routing, Some(Routing::By(_))));
    let rel = *near.get(rng.below(near.len().max(1)))?;
    let relation = &mut p.relations[rel.index()];
    let column = rng.pick(&relation.columns).name.clone();
    let Some(Routing::By(e)) = &mut relation.routing else { return None };
    let name = quote::format_ident!("{column}");
    (e.tokens, e.vars, e.var) = (Tokens::new(quote::quote!(#name)), vec![column.clone()], Some(column));
    Some("routed by another column")
}

/// A checked-in scaled protocol and its original.
pub struct Scaled {
    /// The original protocol.
    pub base: Protocol,
    /// The Rust items in the original protocol's file.
    pub items: Items,
    /// The scaled protocol.
    pub derived: Protocol,
}

impl Scaled {
    /// Loads the scaled protocols under `protocols`, and the microbenchmarks. Each has a plan file, which names its original.
    ///
    /// # Panics
    /// If a file cannot be read, or holds no protocol.
    pub fn checked_in() -> Vec<Scaled> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../protocols");
        let mut files = Vec::new();
        all_files(&root, &mut files);
        all_files(&root.join("../benches/paper/src/micro"), &mut files);
        let texts: Vec<(&PathBuf, String)> =
            files.iter().map(|path| (path, std::fs::read_to_string(path).expect("a text"))).collect();
        let protocol = |name: &str| {
            let declared = format!("protocol {name};");
            // A build script may also mention the declaration.
            let mut files = texts.iter().filter(|(_, text)| text.contains(&declared));
            let found = files.find_map(|(_, text)| {
                let mut all = anabranch_lang::parse_file(text).into_iter().filter_map(|f| f.outcome.protocol);
                Some((all.find(|p| p.name == name)?, Items::of_file(text)))
            });
            found.expect("a protocol's file")
        };
        let value_of = |text: &str, key: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(key)?.trim().strip_prefix('='));
            line.expect("a plan says it").trim().trim_matches('"').to_string()
        };
        let plans = texts.iter().filter(|(path, _)| path.to_string_lossy().ends_with(".plan.toml"));
        // A protocol that assumes that keys may fail independently differs from its original even without a bug.
        let assumes = |text: &str| text.contains("\nassume") || text.contains("rewrite = \"shard\"");
        let scaled = plans.filter(|(_, text)| !assumes(text)).map(|(_, text)| {
            let (base, items) = protocol(&value_of(text, "protocol"));
            Scaled { base, items, derived: protocol(&value_of(text, "name")).0 }
        });
        scaled.collect()
    }

    /// Loads the first protocol of each of two files.
    ///
    /// # Errors
    /// If a file cannot be read, or has no protocol without errors.
    pub fn of_files(base: &Path, derived: &Path) -> anyhow::Result<Scaled> {
        let read = |path: &Path| {
            let text = std::fs::read_to_string(path).map_err(|e| anyhow!("{}: {e}", path.display()))?;
            let first = anabranch_lang::parse_file(&text).into_iter().find_map(|f| f.outcome.protocol);
            anyhow::Ok((
                first.ok_or_else(|| anyhow!("{}: no protocol without errors", path.display()))?,
                text,
            ))
        };
        let (base, text) = read(base)?;
        Ok(Scaled { base, items: Items::of_file(&text), derived: read(derived)?.0 })
    }

    /// Returns all rules as (protocol index, rule index), in mutation order. The order depends only on each rule's own
    /// text, so editing one rule does not change the mutants of the others.
    pub fn order(all: &[Scaled]) -> Vec<(usize, usize)> {
        let mut places: Vec<(u64, usize, usize)> = Vec::new();
        for (i, scaled) in all.iter().enumerate() {
            places.extend((0..scaled.derived.rules.len()).map(|rule| (scaled.seed_of(rule), i, rule)));
        }
        places.sort_unstable();
        places.into_iter().map(|(_, scaled, rule)| (scaled, rule)).collect()
    }

    /// The number of rules that the `mutants` command takes from [`Scaled::order`] by default.
    pub const SAMPLE: usize = 52;

    /// Returns the mutant for a rule, if any mutation applies.
    pub fn mutant(&self, rule: usize) -> Option<Mutant> {
        mutate(&self.derived, rule, &mut Rng::new(self.seed_of(rule)))
    }

    /// The RNG seed for a rule, hashed from its text.
    fn seed_of(&self, rule: usize) -> u64 {
        let rule = &self.derived.rules[rule];
        let role = &self.derived.role(rule.role).name;
        let text = format!("{} {role} {}", self.derived.name, rule_text(&self.derived, rule));
        anabranch_verifier::tick_values::hash(&[Value::str(&text)], MUTATION_SEED)
    }

    /// Compares `derived`, instead of the scaled protocol, with the original.
    ///
    /// # Errors
    /// As [`of_sources`].
    pub fn compare(&self, derived: &Protocol, options: &Options) -> Result<Checked, SetupError> {
        of_sources(&self.base, derived, &self.items, options)
    }
}

/// By stage: how many wrong protocols it found first, and how many of those were missed without it.
#[derive(Default)]
pub struct Finders(BTreeMap<&'static str, [usize; 2]>);

impl Finders {
    /// Repeats a comparison without the stage that found its difference, and describes the outcome.
    pub fn add(
        &mut self,
        checked: &Checked,
        options: &Options,
        compare: &dyn Fn(&Options) -> Result<Checked, SetupError>,
    ) -> String {
        let is_found = |checked: &Checked| checked.judgement() == Judgement::Different;
        let Some(stage) = checked.stage else {
            return if is_found(checked) { "found at the end" } else { "not found" }.into();
        };
        let again = compare(&Options { without: Some(stage), ..options.clone() }).ok().filter(is_found);
        let counts = self.0.entry(stage).or_default();
        *counts = [counts[0] + 1, counts[1] + usize::from(again.is_none())];
        match again {
            Some(again) => format!("found by {stage}, or else by {}", again.stage.unwrap_or("the end")),
            None => format!("found by {stage} alone"),
        }
    }
}

impl fmt::Display for Finders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<30} {:>6} {:>6}", "stage", "first", "alone")?;
        stages().try_for_each(|stage| {
            let [first, alone] = self.0.get(stage).copied().unwrap_or_default();
            write!(f, "\n{stage:<30} {first:>6} {alone:>6}")
        })
    }
}

/// The base seed of all mutations.
const MUTATION_SEED: u64 = 2024;

/// Returns the mutants that the equivalence check does not detect with its default options, each with the reason. In
/// the file, one line names the protocol and the mutation, and the next, indented line gives the reason.
///
/// # Panics
/// If the file is missing or malformed.
pub fn justified() -> BTreeMap<String, String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/mutants.txt");
    let text = std::fs::read_to_string(path).expect("a text");
    let mut lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut out = BTreeMap::new();
    while let Some(fault) = lines.next() {
        let reason = lines.next().and_then(|line| line.strip_prefix("    "));
        out.insert(fault.to_string(), reason.expect("a reason follows its fault").to_string());
    }
    out
}

fn all_files(directory: &Path, out: &mut Vec<PathBuf>) {
    let entries = std::fs::read_dir(directory).expect("a directory").map(|e| e.expect("an entry").path());
    // Skip the protocols that belong to tests.
    let mut entries: Vec<PathBuf> = entries.filter(|path| !path.ends_with("tests")).collect();
    entries.sort();
    for path in entries {
        if path.is_dir() { all_files(&path, out) } else { out.push(path) }
    }
}
