//! Data that earlier releases wrote: format 2 migrates, and format 3 opens as it is. See `tests/releases/README.md`.

mod crash;
mod format3;
mod migration;
mod refusal;
mod rescaling;

use anabranch::wal::FsDisk;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::time::Duration;
use tempfile::TempDir;

const BIN: &str = env!("CARGO_BIN_EXE_anabranch");
/// The deployment file in the format 2 samples.
const FILE: &str = "deployment.toml";

/// The contents of files, by name.
type Files = BTreeMap<String, Vec<u8>>;

/// An unpacked archive. Commands run in `root`.
struct Sample {
    root: PathBuf,
    _directory: TempDir,
}

impl Sample {
    /// Unpacks the entries of an archive that are in one of `prefixes`.
    fn unpack(archive: &str, prefixes: &[&str], root: &str) -> Sample {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases").join(archive);
        let mut bytes = Vec::new();
        lzma_rs::xz_decompress(&mut fs::read(path).unwrap().as_slice(), &mut bytes).unwrap();
        let directory = TempDir::new().unwrap();
        let mut archive = tar::Archive::new(bytes.as_slice());
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            if prefixes.iter().any(|prefix| entry.path().unwrap().starts_with(prefix)) {
                entry.unpack_in(directory.path()).unwrap();
            }
        }
        Sample { root: directory.path().join(root), _directory: directory }
    }

    fn format2(name: &str) -> Sample {
        Sample::unpack(&format!("9982fdd5/{name}.tar.xz"), &[FILE, "data"], "")
    }

    fn format3(release: &str, prefixes: &[&str]) -> Sample {
        Sample::unpack(&format!("{release}/data.tar.xz"), prefixes, "data")
    }

    /// The deployment `NAME.toml`, with its data in `NAME-data`, and its events.
    fn deployment(release: &str, name: &str) -> Sample {
        let (file, data) = (format!("data/{name}.toml"), format!("data/{name}-data"));
        Sample::format3(release, &[file.as_str(), data.as_str(), "data/events"])
    }

    /// The deployment `cloned.toml`: MultiPaxos after a rescale to two shards.
    fn cloned() -> Sample {
        Sample::format3("91dbf975", &["data/cloned.toml", "data/cloned-before-data"])
    }

    /// Lets the supervisor choose free ports.
    fn remove_addresses(&self, file: &str) {
        self.edit(file, |text| text.split_inclusive('\n').filter(|l| !l.starts_with("addresses")).collect());
    }

    fn output(&self, args: &[&str]) -> Output {
        Command::new(BIN).args(args).current_dir(&self.root).output().unwrap()
    }

    /// Runs a command that must succeed, and returns what it printed.
    fn run(&self, args: &[&str]) -> String {
        let output = self.output(args);
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{args:?}: {printed}{}", String::from_utf8_lossy(&output.stderr));
        printed
    }

    fn start(&self, args: &[&str]) -> Server {
        let mut child =
            Command::new(BIN).args(args).current_dir(&self.root).stdout(Stdio::piped()).spawn().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        Server { child, stdout }
    }

    fn deploy(&self, file: &str) -> Server {
        let mut supervisor = self.start(&["deploy", file, "--format", "json"]);
        supervisor.line_with("\"running\"");
        self.run(&["status", file, "--wait", "2min"]);
        supervisor
    }

    fn call(&self, file: &str, args: &[&str]) -> String {
        self.run(&[&["call", file, "--timeout", "2min"][..], args].concat())
    }

    fn edit(&self, file: &str, change: impl FnOnce(&str) -> String) {
        let path = self.root.join(file);
        fs::write(&path, change(&fs::read_to_string(&path).unwrap())).unwrap();
    }

    fn node_dir(&self, node: &str) -> PathBuf {
        self.root.join("data").join(node)
    }

    /// The files of each node of a format 2 sample.
    fn nodes(&self) -> BTreeMap<String, Files> {
        let directories = fs::read_dir(self.root.join("data")).unwrap().map(|entry| entry.unwrap().path());
        let nodes = directories.filter(|path| path.is_dir() && !path.ends_with("before-rescaling"));
        nodes.map(|path| (file_name(&path), files(&path))).collect()
    }

    /// Asserts that `migrate` fails with this message, and changes the files of no node.
    fn assert_refused(&self, message: &str) {
        let before = self.nodes();
        let output = self.output(&["migrate", FILE]);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(message), "{error}");
        assert!(self.nodes() == before, "a refused migration changed files");
    }
}

/// A process that is killed at the end of the test. Its nodes exit with it.
struct Server {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl Server {
    fn line_with(&mut self, text: &str) -> String {
        let mut lines = (&mut self.stdout).lines().map(Result::unwrap);
        lines.find(|line| line.contains(text)).unwrap_or_else(|| panic!("the process exited before {text}"))
    }

    fn kv_port(&mut self) -> u16 {
        let event: Value = serde_json::from_str(&self.line_with("\"serving\"")).unwrap();
        event["port"].as_u64().unwrap() as u16
    }

    fn http_port(&mut self) -> u16 {
        let line = self.line_with("http://127.0.0.1:");
        line.split([':', '/']).find_map(|part| part.parse().ok()).unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap().to_string_lossy().into_owned()
}

/// The files of a directory, except the lock file, which holds a process id.
fn files(directory: &Path) -> Files {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths
        .filter(|path| !path.ends_with("lock"))
        .map(|path| (file_name(&path), fs::read(&path).unwrap()))
        .collect()
}

fn assert_backed_up(before: &Files, after: &Files) {
    for (name, bytes) in before.iter().filter(|(name, _)| !name.ends_with(".tmp")) {
        assert!(after.get(&format!("{name}.format2")) == Some(bytes), "the backup of {name} is wrong");
    }
}

/// Asserts that `key 0`, `key 1` and so on of a running MultiPaxos have these values.
fn assert_values(sample: &Sample, file: &str, values: impl Iterator<Item = String>) {
    for (i, value) in values.enumerate() {
        let reply = sample.call(file, &["submit", &format!("Get(\"key {i}\")")]);
        assert!(reply.contains(&value), "{file}, key {i}: expected {value}, got {reply}");
    }
}

fn numbered_values(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|i| format!("value {i}."))
}

/// The values of the cloned sample. A key that is routed to the wrong shard shows its value from before the cloning.
fn cloned_values() -> impl Iterator<Item = String> {
    (0..30).map(|i| match i % 3 {
        0 => format!("old {i}."),
        1 => format!("new {i}."),
        _ => "None".to_string(),
    })
}

/// Polls a condition. The limit only keeps a failing test from hanging.
fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..1200 {
        if condition() {
            return;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    panic!("this never happened: {what}");
}
