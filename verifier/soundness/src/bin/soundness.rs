//! Soundness campaigns.
//!
//! ```sh
//! soundness 50000 2000          # generate, rewrite and compare the programs of 2,000 seeds from 50,000
//! soundness 50000 2000 count    # only count the accepted rewrites
//! soundness add a.txt b.txt     # add up the tables of several partial runs
//! soundness pinned programs.md [words]   # run the plans of a page whose titles contain these words
//! soundness show 50007          # print the program of a seed
//! soundness try programs.txt [300000]    # compare every rewrite of each program, within this number of moves
//! soundness mutants target/tmp/accepted  # all mutants of the programs that the rewriter's tests have recorded
//! soundness mutants DIR 3/50 [20000]     # the fourth of 50 parts of them, each compared within a number of moves
//! ```

use anabranch_soundness::campaign::{Failure, Report, Table};
use anabranch_soundness::given;
use anabranch_soundness::mutants::{self, Campaign};
use anabranch_soundness::pinned::{self, Outcome};
use anabranch_soundness::program::program;
use anabranch_verifier::equivalence::check::{Options, QUICK};
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Instant;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let number = |text: &str| text.parse::<u64>().ok();
    match words[..] {
        ["add", ref files @ ..] => add(files),
        ["try", file] => attempt(file, QUICK),
        ["try", file, budget] if number(budget).is_some() => {
            attempt(file, number(budget).unwrap_or_default() as usize)
        }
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
        ["pinned", page, ref title @ ..] => tell(page, &title.join(" ")),
        ["show", seed] if number(seed).is_some() => {
            print!("{}", program(number(seed).unwrap_or_default()));
            ExitCode::SUCCESS
        }
        [first, programs, ref rest @ ..] => match (number(first), number(programs)) {
            (Some(first), Some(programs)) => run(first, programs, rest != ["count"]),
            _ => usage(),
        },
        _ => usage(),
    }
}

fn usage() -> ExitCode {
    eprintln!(
        "soundness FIRST PROGRAMS [count] | add FILES | pinned PAGE [TITLE] | show SEED | try FILE [MOVES] | mutants DIR [PART/PARTS [MOVES]]"
    );
    ExitCode::from(2)
}

fn run(first: u64, programs: u64, comparing: bool) -> ExitCode {
    let began = Instant::now();
    let mut report = Report::default();
    let mut told = |f: &Failure| println!("## seed {}, {}\n\n{}", f.seed, f.rewrite, f.text);
    report.run(first..first + programs, comparing, &mut told);
    for problem in report.problems.iter().take(3) {
        println!("could not be run: {problem}");
    }
    for (rewrite, seeds) in &report.seeds {
        println!("{rewrite} differs for {} seeds: {:?}", seeds.len(), &seeds[..seeds.len().min(20)]);
    }
    println!("{}", report.table);
    for (relaxation, [matched, budget, apart, different, _]) in &report.relaxations {
        println!(
            "{relaxation}: {matched} matched, {budget} at the budget, {apart} set apart, {different} different"
        );
    }
    println!(
        "{} programs, {} comparisons, {:?} states, {:.1} s",
        report.programs,
        report.compared,
        report.states,
        began.elapsed().as_secs_f64()
    );
    if report.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn mutate(path: &str, campaign: Campaign) -> ExitCode {
    let mut total = BTreeMap::<mutants::Outcome, usize>::new();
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
    match (total.contains_key(&mutants::Outcome::Wrong), total.contains_key(&mutants::Outcome::Matched)) {
        (true, _) => ExitCode::FAILURE,
        (false, true) => ExitCode::SUCCESS,
        (false, false) => {
            eprintln!("no mutant was compared");
            ExitCode::from(4)
        }
    }
}

fn add(files: &[&str]) -> ExitCode {
    let mut table = Table::default();
    for file in files {
        match std::fs::read_to_string(file) {
            Ok(text) => table.read(&text),
            Err(problem) => {
                eprintln!("{file}: {problem}");
                return ExitCode::from(2);
            }
        }
    }
    println!("{table}");
    ExitCode::SUCCESS
}

fn attempt(file: &str, budget: usize) -> ExitCode {
    let text = match std::fs::read_to_string(file) {
        Ok(text) => text,
        Err(problem) => {
            eprintln!("{file}: {problem}");
            return ExitCode::from(2);
        }
    };
    let mut different = 0;
    for program in given::programs(&text) {
        let began = Instant::now();
        let tried = given::attempt(&program, &Options { budget, ..Options::default() });
        if let Some(mistake) = &tried.mistake {
            println!("{}: no program: {mistake}", tried.name);
            continue;
        }
        let (asked, accepted) = tried.asked;
        println!(
            "{}: {accepted} of {asked} rewrites accepted, {} results compared, {} vacuous, {} different, {:.1} s",
            tried.name,
            tried.compared,
            tried.vacuous,
            tried.different.len(),
            began.elapsed().as_secs_f64()
        );
        tried.different.iter().take(2).for_each(|told| println!("{told}"));
        different += tried.different.len();
    }
    ExitCode::from(u8::from(different > 0))
}

fn tell(page: &str, title: &str) -> ExitCode {
    let text = std::fs::read_to_string(page).map_err(|e| format!("{page}: {e}"));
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
            entry.wanted,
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
