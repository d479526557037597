//! Runs each documented mode of the command briefly.

use std::process::Command;

#[track_caller]
fn says(args: &[&str], expected: &str) {
    let out =
        Command::new(env!("CARGO_BIN_EXE_anabranch-workflows-load")).args(args).output().expect("a process");
    let (said, wrong) = (String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
    assert!(out.status.success() && said.contains(expected), "{said}{wrong}");
}

#[test]
fn runs_are_measured() {
    says(&["--clients", "1,8", "--rounds", "1", "--seconds", "0.1"], "outside                    8 median");
    says(&["--sleeping", "100"], "100 begun");
    says(&["--unfinished", "100"], "100 of 100 over");
}
