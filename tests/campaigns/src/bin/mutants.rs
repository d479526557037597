//! Injects bugs into the scaled protocols, and compares each mutant with its original protocol.
//!
//! `cargo run --release -p anabranch-campaigns --bin mutants -- [--from N] [--faults N] [--budget N] [--seed N]`
//!
//! Rules are picked from all scaled protocols under `protocols`, and each gets one bug. Mutants that the comparison
//! misses are justified ("argued") in `tests/campaigns/testdata/mutants.txt`. The run fails if a mutant is neither
//! detected nor justified, or is both.
//!
//! - `--list` only lists the mutants.
//! - `--tell` prints what each comparison covered.
//! - `--stages` repeats each comparison without the stage that found the difference.
//! - `--right` compares the unmodified protocols, to check for false positives.
//! - `--pair BASE SCALED` takes the protocols from two files instead.

use anabranch_campaigns::mutants::{Finders, Scaled, justified};
use anabranch_verifier::equivalence::comparison::{Judgement, Options};
use std::process::ExitCode;
use std::time::Instant;

const USAGE: &str = "mutants [--from N] [--faults N] [--budget N] [--seed N] [--pair BASE SCALED].. [--tell] [--stages] [--list | --right]";

/// Exits silently when stdout is closed (`mutants | head`), which otherwise makes printing panic.
fn exit_on_broken_pipe() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let text = panic.payload_as_str().unwrap_or_default();
        if text.starts_with("failed printing to stdout") && text.contains("Broken pipe") {
            // The status that shells report for SIGPIPE. Status 0 would mean that all mutants were detected.
            std::process::exit(141);
        }
        usual(panic);
    }));
}

fn main() -> ExitCode {
    exit_on_broken_pipe();
    let (mut from, mut count) = (0, Scaled::SAMPLE as u64);
    let mut options = Options::default();
    let (mut verbose, mut list, mut right, mut stages) = (false, false, false, false);
    let mut pairs = Vec::new();
    let mut args = std::env::args().skip(1);
    while let Some(name) = args.next() {
        let flag = match name.as_str() {
            "--tell" => Some(&mut verbose),
            "--stages" => Some(&mut stages),
            "--list" => Some(&mut list),
            "--right" => Some(&mut right),
            _ => None,
        };
        if let Some(flag) = flag {
            *flag = true;
            continue;
        }
        if name == "--pair" {
            let files = args.next().zip(args.next()).ok_or_else(|| anyhow::Error::msg(USAGE));
            match files.and_then(|(base, derived)| Scaled::of_files(base.as_ref(), derived.as_ref())) {
                Ok(pair) => pairs.push(pair),
                Err(why) => {
                    eprintln!("{why}");
                    return ExitCode::from(2);
                }
            }
            continue;
        }
        let Some(value) = args.next().and_then(|v| v.parse::<u64>().ok()) else {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        };
        match name.as_str() {
            "--from" => from = value,
            "--faults" => count = value,
            "--budget" => options.budget = value as usize,
            "--seed" => options.seed = value,
            _ => {
                eprintln!("{USAGE}");
                return ExitCode::from(2);
            }
        }
    }
    let all = if pairs.is_empty() { Scaled::checked_in() } else { pairs };
    if right {
        return compare_unmodified(&all, &options);
    }
    let justifications = justified();
    let places = Scaled::order(&all).into_iter().enumerate().skip(from as usize).take(count as usize);
    let (mut found, mut open, mut wrong) = (0, Vec::new(), Vec::new());
    let mut finders = Finders::default();
    for (number, (scaled, rule)) in places {
        let scaled = &all[scaled];
        let Some(mutant) = scaled.mutant(rule) else { continue };
        if list {
            println!("{}", mutant.what);
            if !mutant.now.is_empty() {
                println!("    now {}", mutant.now);
            }
            continue;
        }
        let began = Instant::now();
        let checked = scaled.compare(&mutant.protocol, &options);
        let seconds = began.elapsed().as_secs_f64();
        let different = checked.as_ref().is_ok_and(|c| c.judgement() == Judgement::Different);
        let text = match (different, justifications.contains_key(&mutant.what)) {
            (true, false) => {
                found += 1;
                "found"
            }
            (true, true) => {
                wrong.push(number);
                "FOUND, though argued"
            }
            (false, true) => "argued",
            (false, false) => {
                open.push(number);
                "NOT FOUND"
            }
        };
        println!("{number:3} {text:9} {seconds:5.1} s  {}", mutant.what);
        match checked {
            Err(what) => println!("    {what}"),
            Ok(checked) if verbose => println!("{checked}"),
            Ok(checked) if stages && different => {
                println!(
                    "    {}",
                    finders.add(&checked, &options, &|options| scaled.compare(&mutant.protocol, options))
                );
            }
            Ok(_) => {}
        }
    }
    if list {
        return ExitCode::SUCCESS;
    }
    if stages {
        println!("{finders}");
    }
    println!("{found} found; neither found nor argued: {open:?}; argued and found: {wrong:?}");
    ExitCode::from(u8::from(!open.is_empty() || !wrong.is_empty()))
}

/// Compares the unmodified protocols with their originals.
fn compare_unmodified(all: &[Scaled], options: &Options) -> ExitCode {
    let mut wrong = 0;
    for scaled in all {
        let began = Instant::now();
        let checked = scaled.compare(&scaled.derived, options);
        let seconds = began.elapsed().as_secs_f64();
        match checked {
            Ok(checked) => {
                wrong += u8::from(checked.judgement() != Judgement::Matched);
                println!("{} ({seconds:.1} s): {checked}", scaled.derived.name);
            }
            Err(what) => {
                wrong += 1;
                println!("{}: {what}", scaled.derived.name);
            }
        }
    }
    ExitCode::from(u8::from(wrong > 0))
}
