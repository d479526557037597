//! `anabranch replay`: replays a saved counterexample step by step.

use crate::Protocols;
use crate::args::{Format, Replay};
use crate::deployment::named;
use crate::exit::{Exit, OrUsage, Result};
use crate::library::checks::usual_checks;
use crate::testing::verify::print_after_delay;
use anabranch_verifier::diagram;
use anabranch_verifier::sim::file::Counterexample;
use anabranch_verifier::trace::Detail;
use anyhow::Context;

/// Runs the subcommand.
pub fn run(args: &Replay, protocols: &Protocols) -> Result {
    let text = crate::source::read(&args.file)?;
    let name = || args.file.display().to_string();
    let file = Counterexample::parse(&text).with_context(name).or_usage()?;
    let protocol = named(protocols, &file.protocol)?;
    let plan = file.plan(protocol).with_context(name).or_usage()?;
    let tester = file.tester(protocol, &usual_checks(protocol)).with_context(name).or_usage()?;
    if file.fingerprint != format!("{:016x}", protocol.fingerprint) {
        eprintln!("note: `{}` has changed since this counterexample was found", file.protocol);
    }
    let replaying = print_after_delay("still replaying: every tick is interpreted to find the rules that fired. A counterexample that `verify` has shrunk replays faster".into());
    let (outcome, mut trace) = tester.replay(&plan);
    drop(replaying);
    trace.about.push(format!(
        "found: {}: {}",
        file.property,
        file.description.lines().next().unwrap_or_default()
    ));
    if let Some(path) = &args.diagram {
        let html = path.extension().is_some_and(|e| e == "html" || e == "htm");
        let picture = if html { diagram::html(&trace) } else { diagram::svg(&trace) };
        crate::source::write_output(&args.file, path, &picture)?;
        eprintln!("wrote the diagram {}", path.display());
    }
    if let Some(path) = &args.test {
        let protocol = format!("{}::protocol()", protocol.module);
        crate::source::write_output(&args.file, path, &file.as_test(&tester, &protocol, &name()))?;
        eprintln!(
            "wrote the test {}\n  check its two paths: `{protocol}` and the counterexample file\n  add `anabranch-verifier` to `dev-dependencies`",
            path.display()
        );
    }
    match args.format {
        Format::Json => print!("{}", trace.to_json()),
        Format::Text => {
            let detail = if args.verbose { Detail::Everything } else { Detail::Changes };
            print!("{}", trace.to_text(detail));
        }
    }
    match &outcome.violation {
        Some(violation) => {
            eprintln!("\nviolated: {violation}");
            Ok(Exit::Violation)
        }
        None if let Err(unchecked) = file.is_checked_by(&tester) => {
            eprintln!("\nno verdict: {unchecked}");
            Ok(Exit::Vacuous)
        }
        None => {
            eprintln!("\nno violation: this counterexample no longer fails");
            Ok(Exit::Ok)
        }
    }
}
