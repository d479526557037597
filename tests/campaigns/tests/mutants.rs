//! Tests of the `mutants` command.

#[cfg(unix)]
#[test]
fn the_command_exits_quietly_on_a_closed_pipe() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    // With no mutants, the command prints only its summary line.
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_mutants"));
    let out = command.args(["--faults", "0"]).stdout(writer).output().unwrap();
    assert_eq!(out.status.code(), Some(141), "{}", String::from_utf8_lossy(&out.stderr));
}

/// The sample depends on the text of the rules, so a change of a scaled protocol can outdate the list.
#[test]
fn each_listed_mutant_is_in_the_sample() {
    use anabranch_campaigns::mutants::{Scaled, justified};
    let (all, mut listed) = (Scaled::checked_in(), justified());
    for (scaled, rule) in Scaled::order(&all).into_iter().take(Scaled::SAMPLE) {
        let text = anabranch_lang::print::rule_text(&all[scaled].derived, &all[scaled].derived.rules[rule]);
        listed.retain(|what, _| !what.ends_with(&text));
    }
    assert!(listed.is_empty(), "run `mutants`, and update `testdata/mutants.txt`: {:#?}", listed.keys());
}
