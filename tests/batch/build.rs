//! Generates Rust for a batch of programs:
//! - the regression programs in `programs/`, and `ANABRANCH_BATCH` random programs from the seed
//!   `ANABRANCH_BATCH_SEED`, with a third as many that read ranges;
//! - mutants of two regression programs and of `ANABRANCH_BATCH_FAULTS` random programs, each with at most
//!   `ANABRANCH_BATCH_PLACES` injected bugs of a kind;
//! - `ANABRANCH_BATCH` random programs for speculative durability.

use anabranch_campaigns::campaign::code_mutants;
use anabranch_campaigns::campaign::run::{Inputs, Program, run};
use anabranch_codegen::{Options, generate};
use anabranch_lang::ir::RelId;
use anabranch_verifier::engine::{Facts, Row};
use anabranch_verifier::random::Rng;
use std::collections::BTreeSet;
use std::fmt::Write;

/// Number of random programs from which those with the most kinds of mutation sites are chosen.
const POOL: u64 = 60;
/// The regression programs that are always mutated.
const BUSY: &[&str] = &["everything", "deletion_with_value"];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=programs");
    let number = |name: &str, default: u64| {
        println!("cargo::rerun-if-env-changed={name}");
        std::env::var(name).ok().and_then(|n| n.parse().ok()).unwrap_or(default)
    };
    let (programs, first) = (number("ANABRANCH_BATCH", 6), number("ANABRANCH_BATCH_SEED", 1));
    let mut files: Vec<_> = std::fs::read_dir("programs")
        .expect("the folder is there")
        .map(|entry| entry.expect("it can be read").path())
        .collect();
    files.sort();
    let mut all = Vec::new();
    for (i, file) in files.iter().enumerate() {
        let name = file.file_stem().expect("a name").to_string_lossy().into_owned();
        all.push((name, i as u64, std::fs::read_to_string(file).expect("it can be read")));
    }
    for seed in first..first + programs {
        all.push((format!("seed{seed}"), seed, anabranch_campaigns::random::program(seed).to_string()));
    }
    for seed in first..first + programs / 3 {
        all.push((format!("ranges{seed}"), seed, anabranch_campaigns::random::ranges::program(seed)));
    }
    let mut modules = String::new();
    let mut list = String::new();
    let mut refused = 0;
    let written: Vec<(String, u64, String)> = all.iter().take(files.len()).cloned().collect();
    for (module, seed, text) in all {
        match code(&text) {
            Ok((name, tokens)) => {
                writeln!(modules, "pub mod {module} {{ {tokens} }}").expect("memory");
                writeln!(list, "({module:?}, {seed}, {text:?}, {module}::{name}::protocol as fn() -> _),")
                    .expect("memory");
            }
            Err(None) => assert!(module.starts_with("seed"), "{module} is no program"),
            // The generator cannot infer the types of some expressions. The test bounds the number of such programs.
            Err(Some(message)) => {
                refused += 1;
                writeln!(list, "// {module}: {message}").expect("memory");
            }
        }
    }
    let (faults, places) = (number("ANABRANCH_BATCH_FAULTS", 0), number("ANABRANCH_BATCH_PLACES", 3));
    let mut faulty = String::new();
    let mutate = |(module, seed, text): (String, u64, String)| candidate(module, seed, text, places as usize);
    let faulty_ones =
        written.into_iter().filter(|(module, ..)| BUSY.contains(&module.as_str())).filter_map(mutate);
    for Candidate { module, seed, text, name, code, kinds, .. } in
        faulty_ones.chain(chosen(faults as usize, places as usize))
    {
        writeln!(modules, "pub mod {module} {{ {code} }}").expect("memory");
        writeln!(
            faulty,
            "({module:?}, {seed}, {text:?}, {module}::{name}::protocol as fn() -> _, &{kinds:?}),"
        )
        .expect("memory");
    }
    let mut relays = String::new();
    for seed in first..first + programs {
        let text = anabranch_campaigns::random::relay::program(seed);
        let (name, tokens) = code(&text).unwrap_or_else(|why| panic!("{why:?}: {text}"));
        writeln!(modules, "pub mod relay{seed} {{ {tokens} }}").expect("memory");
        writeln!(relays, "({text:?}, relay{seed}::{name}::protocol as fn() -> _),").expect("memory");
    }
    let protocol = "fn() -> &'static dyn ::anabranch_core::node::Protocol";
    let text = format!(
        "{modules}\n/// Name, seed, text and descriptor of each program.\n\
         pub static PROGRAMS: &[(&str, u64, &str, {protocol})] = &[\n{list}];\n\
         /// How many the code generator refused.\npub const REFUSED: usize = {refused};\n\
         /// Programs with faults in their code; last the kind of each fault.\n\
         pub static FAULTY: &[(&str, u64, &str, {protocol}, &[&str])] = &[\n{faulty}];\n\
         /// Text and descriptor of each program for speculation.\n\
         pub static RELAYS: &[(&str, {protocol})] = &[\n{relays}];\n"
    );
    let out = std::env::var("OUT_DIR").expect("cargo sets it");
    std::fs::write(std::path::Path::new(&out).join("programs.rs"), text).expect("the output can be written");
}

/// Returns a program's name and generated code. The error is `None` if the checks reject the program, and the
/// generator's message if the generator does.
fn code(text: &str) -> Result<(String, String), Option<String>> {
    let parsed = anabranch_lang::parse_str(text);
    let protocol = parsed.protocol.ok_or(None)?;
    let core = "::anabranch_core".parse().expect("a path");
    match generate(&protocol, &Options { core, client: false }) {
        Ok(tokens) => Ok((protocol.name.clone(), tokens.to_string())),
        Err(errors) => Err(Some(errors[0].message.clone())),
    }
}

struct Candidate {
    module: String,
    seed: u64,
    text: String,
    name: String,
    code: String,
    kinds: Vec<&'static str>,
    activity: usize,
}

/// Scores how active a program is in a few runs: how many relations gain rows and lose rows.
fn activity(seed: u64, text: &str) -> usize {
    let Ok(program) = Program::new(text) else { return 0 };
    let (mut had, mut lost, mut rest) = (BTreeSet::new(), BTreeSet::new(), 0);
    for round in 0..3 {
        let mut before = Facts::new();
        let inputs = Inputs::Random(Rng::new(seed * 100 + round), 25);
        run(&program, inputs, None, &mut |_, outcome, resting| {
            had.extend(outcome.facts.keys().copied());
            let gone = |rel: &RelId, rows: &BTreeSet<Row>| {
                !rows.is_subset(resting.get(rel).unwrap_or(&BTreeSet::new()))
            };
            lost.extend(before.iter().filter(|(rel, rows)| gone(rel, rows)).map(|(rel, _)| *rel));
            before = resting.clone();
            rest += usize::from(!resting.is_empty());
        });
    }
    (had.len() + lost.len()) * rest.min(60)
}

fn candidate(module: String, seed: u64, text: String, places: usize) -> Option<Candidate> {
    let (name, code) = code(&text).ok()?;
    let (code, kinds) = code_mutants::inject(&code, places, &mut Rng::part(seed, 4));
    let activity = activity(seed, &text);
    Some(Candidate { module: format!("faulty_{module}"), seed, text, name, code, kinds, activity })
}

/// Greedily chooses `count` random mutants, so that each adds the most new kinds of bugs for its code size.
fn chosen(count: usize, places: usize) -> Vec<Candidate> {
    let mut pool: Vec<Candidate> = (1..=POOL)
        .filter_map(|seed| {
            let text = anabranch_campaigns::random::program(seed).to_string();
            candidate(format!("seed{seed}"), seed, text, places)
        })
        .collect();
    let found: BTreeSet<&str> = pool.iter().flat_map(|c| c.kinds.iter().copied()).collect();
    let nowhere: Vec<&str> =
        code_mutants::ALL.iter().map(|m| m.name).filter(|name| !found.contains(name)).collect();
    assert!(nowhere.is_empty(), "generated code has no place for these faults: {nowhere:?}");
    let mut covered: BTreeSet<&str> = BTreeSet::new();
    let mut out = Vec::new();
    while out.len() < count && !pool.is_empty() {
        let adds = |c: &Candidate| {
            let kinds: BTreeSet<&str> = c.kinds.iter().copied().collect();
            kinds.difference(&covered).count()
        };
        // Prefer new kinds per code size, among active programs. Once all kinds are covered, prefer activity.
        let worth = |c: &Candidate| (1 + 100 * adds(c)) * c.activity * 1000 / c.code.len();
        let best = (0..pool.len()).max_by_key(|&i| worth(&pool[i])).expect("it is not empty");
        let best = pool.swap_remove(best);
        covered.extend(best.kinds.iter().copied());
        out.push(best);
    }
    out
}
