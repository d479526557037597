//! Soundness campaigns.
//!
//! ```sh
//! soundness 50000 600           # try the random programs from seed 50,000, for 600 seconds
//! soundness show 50007          # print the program of a seed
//! soundness try programs.txt    # try your own programs, each of which begins with `protocol name;`
//! soundness pinned programs.md [words]   # run the plans of a page whose titles contain these words
//! soundness accepted target/tmp/accepted # the programs and plans that the rewriter's tests have recorded
//! soundness mutants target/tmp/accepted  # all mutants of those programs
//! soundness mutants DIR 3/50 [20000]     # the fourth of 50 parts of them, each compared within a number of moves
//! soundness stages                       # which wrong protocols each stage of the comparison alone finds
//! ```

use anabranch_soundness::campaign::{self, Report};
use anabranch_soundness::mutants::{self, Campaign};
use anabranch_soundness::pinned::{self, Outcome};
use anabranch_soundness::program::program;
use anabranch_verifier::equivalence::comparison::{Options, QUICK};
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Instant;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let number = |text: &str| text.parse::<u64>().ok();
    match words[..] {
        ["stages"] => match anabranch_soundness::stages::ablate(&mut |line| println!("{line}")) {
            Ok(()) => ExitCode::SUCCESS,
            Err(problem) => {
                eprintln!("{problem:#}");
                ExitCode::FAILURE
            }
        },
        ["try", file] => attempt(file),
        ["accepted", path] => accepted(path),
        ["mutants", path, ref rest @ ..] if rest.len() <= 2 => {
            let part = rest.first().unwrap_or(&"0/1").split_once('/');
            let part = part.and_then(|(part, parts)| number(part).zip(number(parts)));
            let budget = rest.get(1).map_or(Some(QUICK as u64 / 30), |budget| number(budget));
            match part.filter(|(part, parts)| part < parts).zip(budget) {
                Some(((part, parts), budget)) => {
                    mutate(path, Campaign { parts, part, budget: budget as usize })
                }
                None => usage(),
            }
        }
        ["pinned", page, ref title @ ..] => show_pinned(page, &title.join(" ")),
        ["show", seed] if number(seed).is_some() => {
            print!("{}", program(number(seed).unwrap_or_default()));
            ExitCode::SUCCESS
        }
        [first, seconds] => match number(first).zip(number(seconds)) {
            Some((first, seconds)) => run(first, seconds),
            _ => usage(),
        },
        _ => usage(),
    }
}

fn usage() -> ExitCode {
    eprintln!(
        "soundness FIRST SECONDS | show SEED | try FILE | pinned PAGE [TITLE] | accepted DIR | mutants DIR [PART/PARTS [MOVES]] | stages"
    );
    ExitCode::from(2)
}

fn run(first: u64, seconds: u64) -> ExitCode {
    let (began, mut report) = (Instant::now(), Report::default());
    for seed in (first..).take_while(|_| began.elapsed().as_secs() < seconds) {
        let known = report.wrong.len();
        report.run(seed);
        report.wrong[known..].iter().for_each(|wrong| println!("## seed {seed}\n\n{wrong}"));
        // Spans keep every parsed text alive.
        proc_macro2::extra::invalidate_current_thread_spans();
    }
    print!("{report}");
    ExitCode::from(u8::from(!report.wrong.is_empty()))
}

/// Compares the settled sequences of each recorded plan.
fn accepted(path: &str) -> ExitCode {
    let mut total = BTreeMap::<campaign::Outcome, usize>::new();
    let ran = mutants::programs(path.as_ref()).and_then(|files| {
        files.iter().try_for_each(|file| {
            let (program, plan) = mutants::read(file)?;
            let options = Options { budget: QUICK / 5, only_settled: true, ..Options::default() };
            let (outcome, why) = campaign::check(&pinned::parse(&program)?, &plan, &options);
            if outcome >= campaign::Outcome::Excused {
                println!("## {}: {outcome:?}\n\n{why}", file.display());
            }
            *total.entry(outcome).or_default() += 1;
            Ok(())
        })
    });
    println!("{}", ran.as_ref().map_or_else(ToString::to_string, |()| format!("{total:?}")));
    ExitCode::from(u8::from(ran.is_err() || total.contains_key(&campaign::Outcome::Wrong)))
}

fn mutate(path: &str, campaign: Campaign) -> ExitCode {
    let mut total = BTreeMap::<campaign::Outcome, usize>::new();
    let ran = mutants::programs(path.as_ref()).and_then(|files| {
        files.iter().try_for_each(|file| {
            let began = Instant::now();
            let counts = campaign.run(file, &mut |wrong| println!("{wrong}"))?;
            if !counts.is_empty() {
                println!("{}: {counts:?}, {:.1} s", file.display(), began.elapsed().as_secs_f64());
            }
            counts.into_iter().for_each(|(outcome, count)| *total.entry(outcome).or_default() += count);
            Ok(())
        })
    });
    if let Err(problem) = ran {
        eprintln!("{problem}");
        return ExitCode::from(2);
    }
    println!("{} mutants: {total:?}", total.values().sum::<usize>());
    match (total.contains_key(&campaign::Outcome::Wrong), total.contains_key(&campaign::Outcome::Matched)) {
        (true, _) => ExitCode::FAILURE,
        (false, true) => ExitCode::SUCCESS,
        (false, false) => {
            eprintln!("no mutant was compared");
            ExitCode::from(4)
        }
    }
}

fn attempt(file: &str) -> ExitCode {
    let Ok(text) = std::fs::read_to_string(file).inspect_err(|problem| eprintln!("{file}: {problem}")) else {
        return ExitCode::from(2);
    };
    let mut report = Report::default();
    for rest in format!("\n{text}").split("\nprotocol ").skip(1) {
        let program = format!("protocol {rest}");
        pinned::parse(&program)
            .map_or_else(|error| println!("no program: {error}"), |_| report.run_text(&program, 0));
    }
    print!("{}\n{report}", report.wrong.join("\n"));
    ExitCode::from(u8::from(!report.wrong.is_empty()))
}

fn show_pinned(page: &str, title: &str) -> ExitCode {
    let text = std::fs::read_to_string(page).map_err(|e| anyhow::anyhow!("{page}: {e}"));
    let pinned = match text.and_then(|text| pinned::read(&text)) {
        Ok(pinned) => pinned,
        Err(problem) => {
            eprintln!("{problem}");
            return ExitCode::from(2);
        }
    };
    let plain = pinned.iter().filter_map(pinned::Pinned::without_once);
    for entry in pinned.iter().cloned().chain(plain).filter(|e| e.title.contains(title)) {
        println!(
            "## {} (line {}): {:?}{}\n",
            entry.title,
            entry.line,
            entry.expected,
            if entry.open { ", open" } else { "" }
        );
        match entry.run() {
            Err(problem) => println!("no program: {problem}"),
            Ok(outcome) => {
                if let Outcome::Accepted(protocol, _) = &outcome {
                    println!("{}", anabranch_lang::print::print(protocol));
                }
                println!("{outcome}");
            }
        }
        println!("{}\n", entry.judge().map_or_else(|e| format!("WRONG: {e}"), |()| "as it should be".into()));
    }
    ExitCode::SUCCESS
}
