//! Tests for data that a power failure would lose: directories that are not fsynced, and storage that is not on a disk.

#![cfg(target_os = "linux")]

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

const BIN: &str = env!("CARGO_BIN_EXE_anabranch");

/// Runs the command in `root` until it prints `ready`, and asserts that it has fsynced `root`, `root/a` and `root/a/b` by then.
fn assert_synced(root: &Path, args: &str, ready: &str) {
    let trace = tempfile::NamedTempFile::new().expect("a file");
    // With `-D`, the command is our child, and strace ends with it.
    let mut child = Command::new("strace")
        .args(["-D", "-f", "-y", "-e", "trace=fsync", "-o"])
        .arg(trace.path())
        .arg(BIN)
        .args(args.split(' '))
        .current_dir(root)
        .stdout(Stdio::piped())
        .spawn()
        .expect("strace starts");
    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let was_ready = lines.any(|line| line.contains(ready));
    let calls = std::fs::read_to_string(trace.path()).expect("text");
    Command::new("kill").arg(child.id().to_string()).status().expect("there is a `kill`");
    child.wait().expect("it exits");
    assert!(was_ready, "`{args}` exited early");
    let root = root.canonicalize().expect("it exists");
    for directory in [root.join("a/b"), root.join("a"), root] {
        assert!(
            calls.contains(&format!("<{}>", directory.display())),
            "`{args}` did not sync {directory:?}:\n{calls}"
        );
    }
}

#[test]
#[ignore = "needs strace; CI runs it"]
fn new_data_is_synced_into_its_parents() {
    if Command::new("strace").arg("-V").output().is_err() {
        assert!(std::env::var_os("ANABRANCH_SERVERS").is_none(), "strace is not installed");
        eprintln!("not tested: strace is not installed");
        return;
    }
    let [nodes, kv, file] = [(); 3].map(|()| tempfile::tempdir().expect("a directory"));
    let deployment = "protocol = \"two_pc\"\ndata_dir = \"a/b\"\n[roles.coordinator]\ninstances = 1\n[roles.participant]\ninstances = 1\n";
    std::fs::write(nodes.path().join("d.toml"), deployment).expect("written");
    assert_synced(nodes.path(), "deploy d.toml --format json", "\"running\"");
    assert_synced(kv.path(), "kv --dir a/b --nodes 1 --port 0 --format json", "\"serving\"");
    std::fs::create_dir_all(file.path().join("a/b")).expect("created");
    assert_synced(file.path(), "read-atomic --storage file:a/b/all.redb --overhead 1", "latency");
}

#[test]
fn read_atomic_warns_about_a_file_in_memory() {
    let Ok(directory) = tempfile::tempdir_in("/dev/shm") else {
        eprintln!("not tested: /dev/shm is not writable");
        return;
    };
    let output = Command::new(BIN)
        .args(["read-atomic", "--storage", "file:all.redb", "--overhead", "1"])
        .env_remove("RUST_LOG")
        .current_dir(directory.path())
        .output()
        .expect("the command starts");
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{log}");
    assert_eq!(log.matches("all.redb is on a tmpfs").count(), 1, "{log}");
}
