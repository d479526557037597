//! `migrate` in a user's program, on data that release 9982fdd5 wrote after 40 increments.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use tempfile::TempDir;

const BIN: &str = env!("CARGO_BIN_EXE_replicated_counter");
const SAMPLE: &str = "../../tests/releases/9982fdd5/replicated_counter.tar.xz";
const FILE: &str = "deployment.toml";

/// Kills the supervisor at the end of the test. Its nodes exit with it.
struct Supervisor(Child);

impl Drop for Supervisor {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn unpack() -> TempDir {
    let compressed = fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join(SAMPLE)).unwrap();
    let mut bytes = Vec::new();
    lzma_rs::xz_decompress(&mut compressed.as_slice(), &mut bytes).unwrap();
    let directory = TempDir::new().unwrap();
    tar::Archive::new(bytes.as_slice()).unpack(directory.path()).unwrap();
    directory
}

fn output(directory: &TempDir, args: &[&str]) -> Output {
    Command::new(BIN).args(args).current_dir(directory.path()).output().unwrap()
}

/// Runs a command that must succeed, and returns what it printed.
fn run(directory: &TempDir, args: &[&str]) -> String {
    let output = output(directory, args);
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{args:?}: {printed}{}", String::from_utf8_lossy(&output.stderr));
    printed
}

fn assert_refused(flags: &[&str], message: &str) {
    let directory = unpack();
    let output = output(&directory, &[&["migrate", FILE][..], flags].concat());
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains(message), "{error}");
    for node in ["leader.0", "replica.0"] {
        assert!(
            !directory.path().join("data").join(node).join("node.format2").exists(),
            "{node} was changed"
        );
    }
}

#[test]
fn the_counter_continues_after_the_migration() {
    let directory = unpack();
    run(&directory, &["migrate", FILE, "--relations-unchanged"]);
    let mut deploy = Command::new(BIN);
    deploy.args(["deploy", FILE]).current_dir(directory.path()).stdout(Stdio::null());
    let _supervisor = Supervisor(deploy.spawn().unwrap());
    run(&directory, &["status", FILE, "--wait", "2min"]);

    for replica in ["replica.0", "replica.1", "replica.2"] {
        let held = run(&directory, &["inspect", FILE, replica, "held"]);
        assert_eq!(held.split_whitespace().last(), Some("40"), "{held}");
    }
    assert_eq!(run(&directory, &["call", FILE, "read", "--timeout", "2min"]).trim(), "value = 40");
    assert_eq!(run(&directory, &["call", FILE, "increment", "--timeout", "2min"]).trim(), "value = 41");

    let while_running = output(&directory, &["migrate", FILE, "--relations-unchanged"]);
    assert!(String::from_utf8_lossy(&while_running.stderr).contains("stop all nodes"));
}

#[test]
fn the_user_must_confirm_that_the_relations_are_unchanged() {
    assert_refused(&[], "add `--relations-unchanged`");
}

#[test]
fn data_that_does_not_decode_is_refused() {
    // The WAL has the tags 8 and 9. If `next` is 9, no relation is left for 8.
    assert_refused(
        &["--relations-unchanged", "--tag", "leader.next=9"],
        "does not match the durable relations",
    );
}

#[test]
fn a_tag_must_name_a_durable_relation() {
    assert_refused(&["--relations-unchanged", "--tag", "leader.open=8"], "names no durable relation");
}
