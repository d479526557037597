//! Runs each documented measurement of workflows briefly.

use std::process::Command;

#[track_caller]
fn assert_prints(args: &[&str], expected: &str) {
    let directory = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_anabranch-evaluation"));
    let output = command.args(args).arg("--out").arg(directory.path()).output().expect("a process");
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && stdout.contains(expected), "{stdout}{stderr}");
}

#[test]
fn runs_are_measured() {
    assert_prints(
        &["services/workflows", "--smoke", "--workflow-clients", "1,8"],
        "| 8 | external effects |",
    );
    assert_prints(&["--sleeping", "100"], "100 begun");
    assert_prints(&["--unfinished", "100"], "100 of 100 over");
}
