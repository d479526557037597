//! Data that earlier releases wrote: format 2 migrates, and format 3 opens as it is. See `tests/releases/README.md`.

use anabranch::core::disk::{Crash, Disk, SimDisk};
use anabranch::core::log::format2::{self, Contents, Found};
use anabranch::core::log::{Identity, Log, LogOptions, OpenError};
use anabranch::storage::FsDisk;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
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
    /// Unpacks the entries of an archive that are in one of `wanted`.
    fn unpack(archive: &str, wanted: &[&str], root: &str) -> Sample {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases").join(archive);
        let mut bytes = Vec::new();
        lzma_rs::xz_decompress(&mut fs::read(path).unwrap().as_slice(), &mut bytes).unwrap();
        let directory = TempDir::new().unwrap();
        let mut archive = tar::Archive::new(bytes.as_slice());
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            if wanted.iter().any(|prefix| entry.path().unwrap().starts_with(prefix)) {
                entry.unpack_in(directory.path()).unwrap();
            }
        }
        Sample { root: directory.path().join(root), _directory: directory }
    }

    fn format2(name: &str) -> Sample {
        Sample::unpack(&format!("9982fdd5/{name}.tar.xz"), &[FILE, "data"], "")
    }

    fn format3(release: &str, wanted: &[&str]) -> Sample {
        Sample::unpack(&format!("{release}/data.tar.xz"), wanted, "data")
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

mod migration {
    use super::*;

    /// Returns the rows that `participant.1` delivered to the application.
    fn check_two_pc(name: &str, owed_at: &str) -> String {
        let sample = Sample::format2(name);
        sample.run(&["migrate", FILE]);
        settles(&sample, owed_at)
    }

    /// Checks that the transactions in doubt are decided as they were before.
    pub fn settles(sample: &Sample, owed_at: &str) -> String {
        let nodes: Vec<String> = sample.nodes().into_keys().collect();
        let _supervisor = sample.deploy(FILE);
        for (role, table) in [("participant", "prepared"), (owed_at, "owed")] {
            for node in nodes.iter().filter(|node| node.starts_with(role)) {
                let is_empty = || {
                    let rows = sample.run(&["inspect", FILE, node.as_str(), table, "--format", "json"]);
                    serde_json::from_str::<Value>(&rows).unwrap()["count"] == 0
                };
                eventually(&format!("`{table}` of {node} is empty"), is_empty);
            }
        }
        assert!(sample.call(FILE, &["commit", "\"new\""]).contains("true"));

        let events = |prefix: &str| -> String {
            let all = files(&sample.root.join("events")).into_iter();
            let selected = all.filter(|(name, _)| name.starts_with(prefix));
            String::from_utf8_lossy(&selected.flat_map(|(_, bytes)| bytes).collect::<Vec<u8>>()).into_owned()
        };
        for payload in (0..8).map(|i| format!("\"owed {i}\"")).chain(["\"new\"".to_string()]) {
            eventually(&format!("{payload} is applied"), || events("participant.1").contains(&payload));
        }
        assert!(!events("participant").contains("undecided"));
        events("participant.1")
    }

    #[test]
    fn two_pc() {
        let events = check_two_pc("two_pc", "coordinator");
        assert!(events.contains("\"done 19\""), "durable events in the WAL are delivered again: {events}");
    }

    #[test]
    fn two_pc_scaled() {
        check_two_pc("two_pc_scaled", "coordinator");
    }

    #[test]
    fn two_pc_ender() {
        check_two_pc("two_pc_ender", "ender");
    }

    fn check_multi_paxos(name: &str) {
        let sample = Sample::format2(name);
        sample.run(&["migrate", FILE]);
        has_all_values(&sample);
    }

    pub fn has_all_values(sample: &Sample) {
        let _supervisor = sample.deploy(FILE);
        sample.call(FILE, &["submit", r#"Put("new", "written")"#]);
        let mut expected: Vec<_> = (0..42).map(|i| (format!("key {i}"), format!("\"value {i}\""))).collect();
        let others =
            [("deleted", "None"), ("swapped", "yes"), ("chosen", "not executed"), ("new", "written")];
        expected.extend(others.map(|(key, value)| (key.to_string(), value.to_string())));
        for (key, value) in expected {
            for replica in ["0", "1", "2"] {
                let command = format!("Get({key:?})");
                let reply = sample.call(FILE, &["read", command.as_str(), "--at", replica]);
                assert!(reply.contains(&value), "{key} at replica.{replica}: {reply}");
            }
        }
    }

    #[test]
    fn multi_paxos() {
        check_multi_paxos("multi_paxos");
    }

    #[test]
    fn multi_paxos_scaled() {
        check_multi_paxos("multi_paxos_scaled");
    }

    #[test]
    fn multi_paxos_without_snapshots() {
        let sample = Sample::unpack("9982fdd5/paxos_wal_only.tar.xz", &["data"], "data");
        sample.run(&["migrate", "paxos.toml"]);
        let _supervisor = sample.deploy("paxos.toml");
        assert!(sample.call("paxos.toml", &["submit", r#"Get("colour")"#]).contains("green"));
    }

    #[test]
    fn keeps_a_backup_and_is_idempotent() {
        let sample = Sample::format2("two_pc");
        let before = sample.nodes();
        let printed = sample.run(&["migrate", FILE, "participant.1"]);
        assert!(printed.contains("participant.1/*.format2"), "{printed}");
        assert!(sample.nodes()["participant.0"] == before["participant.0"], "only the named node changes");

        let printed = sample.run(&["migrate", FILE]);
        assert!(printed.contains("participant.1: already has the current format"), "{printed}");
        let after = sample.nodes();
        for (node, old) in &before {
            assert_backed_up(old, &after[node]);
        }
        sample.run(&["migrate", FILE]);
        assert!(sample.nodes() == after, "a repeated migration changed files");
    }

    #[test]
    fn a_node_names_the_command() {
        let sample = Sample::format2("two_pc");
        let protocol = anabranch_protocols::two_pc::two_pc::protocol();
        let deployment = anabranch::deploy::Deployment::load(&sample.root.join(FILE), protocol).unwrap();
        let started = anabranch::embed::LocalCluster::start(std::sync::Arc::new(protocol), deployment);
        let Err(error) = started else { panic!("the nodes started on format 2") };
        assert!(error.to_string().contains("run `anabranch migrate DEPLOYMENT.toml`"), "{error}");
        sample.run(&["migrate", FILE]);
    }
}

mod rescaling {
    use super::*;

    /// Rescales a sample to a protocol whose `roles` have this number of partitions, and makes that its deployment.
    fn rescale(sample: &Sample, file: &str, protocol: &str, roles: &[&str], partitions: i64) {
        let mut table: toml::Table = fs::read_to_string(sample.root.join(file)).unwrap().parse().unwrap();
        table.insert("protocol".into(), protocol.into());
        let all = table["roles"].as_table_mut().unwrap();
        all.retain(|_, role| role.get("instances").is_some());
        all.iter_mut().for_each(|(_, role)| role.as_table_mut().unwrap().retain(|key, _| key == "instances"));
        for role in roles {
            let role = all.entry(*role).or_insert(toml::Table::new().into());
            role.as_table_mut().unwrap().insert("partitions".into(), partitions.into());
        }
        fs::write(sample.root.join("new.toml"), table.to_string()).unwrap();
        sample.run(&["rescale", file, "--to", "new.toml"]);
        fs::rename(sample.root.join("new.toml"), sample.root.join(file)).unwrap();
    }

    fn migrated(name: &str) -> Sample {
        let sample = Sample::format2(name);
        sample.run(&["migrate", FILE]);
        sample
    }

    const SHARDED: [&str; 3] = ["proposer", "acceptor", "replica"];

    #[test]
    fn transactions_in_doubt_follow_the_plan() {
        for name in ["two_pc", "two_pc_ender", "two_pc_scaled"] {
            let sample = migrated(name);
            rescale(&sample, FILE, "two_pc_scaled", &["coordinator", "participant"], 3);
            migration::settles(&sample, "coordinator");
        }
    }

    #[test]
    fn multi_paxos_is_scaled_and_sharded() {
        let sample = migrated("multi_paxos");
        rescale(&sample, FILE, "multi_paxos_scaled", &["acceptor", "proxy"], 2);
        migration::has_all_values(&sample);
        let sample = migrated("multi_paxos_scaled");
        rescale(&sample, FILE, "multi_paxos_sharded", &SHARDED, 2);
        migration::has_all_values(&sample);
    }

    #[test]
    fn scaled_samples_of_format_3() {
        let file = "multi_paxos_scaled.toml";
        for (protocol, roles) in [
            ("multi_paxos_scaled", &["acceptor"][..]),
            ("multi_paxos", &[]),
            ("multi_paxos_sharded", &SHARDED),
        ] {
            let sample =
                Sample::format3("e5e9d38b", &[&format!("data/{file}"), "data/multi_paxos_scaled-data"]);
            rescale(&sample, file, protocol, roles, 3);
            let _supervisor = sample.deploy(file);
            for i in 0..20 {
                let reply = sample.call(file, &["submit", &format!("Get(\"key {i}\")")]);
                assert!(reply.contains(&format!("value {i}.")), "{protocol}, key {i}: {reply}");
            }
        }
        let file = "two_pc_scaled.toml";
        let sample = Sample::format3("e5e9d38b", &[&format!("data/{file}"), "data/two_pc_scaled-data"]);
        rescale(&sample, file, "two_pc", &[], 1);
        let _supervisor = sample.deploy(file);
        for payload in (0..8).map(|i| format!("pay-{i}")) {
            let events = || fs::read_to_string(sample.root.join("events/participant.0.events"));
            eventually(&format!("{payload} is applied"), || {
                events().is_ok_and(|text| text.contains(&payload))
            });
        }
    }
}

mod refusal {
    use super::*;

    #[test]
    fn while_a_node_holds_its_lock() {
        let sample = Sample::format2("two_pc");
        let _lock = FsDisk::open(&sample.node_dir("participant.2")).unwrap();
        sample.assert_refused("stop all nodes");
    }

    #[test]
    fn of_damaged_files() {
        // The offsets are in the body of the snapshot and in the first record of the segment.
        for (suffix, offset) in [(".snap", 48), (".log", 60), ("node", 30)] {
            let sample = Sample::format2("two_pc");
            let directory = sample.node_dir("participant.1");
            let (name, mut bytes) =
                files(&directory).into_iter().rfind(|(name, _)| name.ends_with(suffix)).unwrap();
            bytes[offset] ^= 1;
            fs::write(directory.join(&name), bytes).unwrap();
            sample.assert_refused(&format!("participant.1: `{name}` is corrupt"));
        }
    }

    #[test]
    fn of_a_missing_directory() {
        let sample = Sample::format2("two_pc");
        fs::remove_dir_all(sample.node_dir("participant.2")).unwrap();
        sample.assert_refused("participant.2: there is no data");
    }

    /// Empty acceptors would change the majorities.
    #[test]
    fn of_more_nodes_than_wrote_the_data() {
        let sample = Sample::format2("multi_paxos");
        sample.edit(FILE, |text| {
            text.replace("[roles.acceptor]\ninstances = 3", "[roles.acceptor]\ninstances = 5")
        });
        let before = sample.nodes();
        let output = sample.output(&["migrate", FILE, "acceptor.0"]);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("acceptor.3 does not exist"), "{error}");
        assert!(sample.nodes() == before, "a refused migration changed files");
    }

    #[test]
    fn of_the_directory_of_another_node() {
        let sample = Sample::format2("two_pc");
        fs::remove_dir_all(sample.node_dir("participant.1")).unwrap();
        fs::rename(sample.node_dir("participant.2"), sample.node_dir("participant.1")).unwrap();
        sample.edit(FILE, |text| text.replace("instances = 3", "instances = 2"));
        sample.assert_refused("belongs to another node");
    }

    #[test]
    fn of_a_stale_backup() {
        let sample = Sample::format2("two_pc");
        fs::write(sample.node_dir("participant.2").join("0000000000000001.log.format2"), "stale").unwrap();
        sample.assert_refused("the backup of an earlier migration");
    }

    #[test]
    fn of_other_quorums() {
        let sample = Sample::format2("multi_paxos");
        sample.edit(FILE, |text| text.replace("[params]\n", "[params]\nacceptors = 2\n"));
        sample.assert_refused("the parameter `acceptors` is lower");

        let sample = Sample::format2("multi_paxos");
        sample.edit(FILE, |text| {
            text.replace("[roles.acceptor]\ninstances = 3", "[roles.acceptor]\ninstances = 2")
        });
        sample.assert_refused("acceptor.2 is not a node of this deployment");
    }
}

mod crash {
    use super::*;

    const NODE: &str = "replica.0";

    /// The files of a node before its migration, and what the migration writes.
    struct Migration {
        original: Files,
        identity: Identity,
        converted: Contents,
    }

    impl Migration {
        fn new() -> Migration {
            let sample = Sample::format2("multi_paxos");
            let mut original = files(&sample.node_dir(NODE));
            // Each file has less than 4 KiB of data. Simulating the preallocated rest would only take time.
            original.values_mut().for_each(|bytes| bytes.truncate(4096));
            sample.run(&["migrate", FILE, NODE]);
            let mut identity = Identity {
                deployment: "deployment".into(),
                protocol: "multi_paxos".into(),
                node: NODE.into(),
                catalog: Vec::new(),
            };
            let disk = FsDisk::open(&sample.node_dir(NODE)).unwrap();
            let (mut recovered, _) = Log::open(disk, &identity, LogOptions::default()).unwrap();
            identity.catalog = recovered.catalogs.remove(0).1;
            let converted = Contents {
                incarnation: recovered.incarnation - 1,
                snapshot: recovered.snapshot.map(|snapshot| (0, snapshot.whole())),
                records: recovered.records,
            };
            assert!(converted.snapshot.is_some() && !converted.records.is_empty());
            Migration { original, identity, converted }
        }

        fn disk(&self) -> SimDisk {
            let disk = SimDisk::new();
            for (name, bytes) in &self.original {
                disk.put(name, bytes);
            }
            disk
        }

        fn install(&self, disk: &mut SimDisk) -> Result<(), OpenError> {
            format2::install(disk, &self.identity, &self.converted)
        }

        /// The number of disk operations in an uninterrupted migration.
        fn steps(&self) -> u64 {
            let mut disk = self.disk();
            self.install(&mut disk).unwrap();
            disk.ops()
        }

        fn interrupt(&self, disk: &mut SimDisk, step: u64, crash: Crash) {
            disk.crash_after(step);
            // A resumed migration may complete in fewer steps.
            let _ = self.install(disk);
            disk.restart(crash);
        }

        /// Asserts that a node starts on the disk, with all converted data.
        fn assert_complete(&self, disk: impl Disk) {
            let (recovered, _) = Log::open(disk, &self.identity, LogOptions::default()).unwrap();
            assert_eq!(recovered.incarnation, self.converted.incarnation + 1);
            assert_eq!(recovered.snapshot.map(|snapshot| (0, snapshot.whole())), self.converted.snapshot);
            assert_eq!(recovered.records, self.converted.records);
        }
    }

    fn files_on(disk: &mut SimDisk) -> Files {
        disk.list().unwrap().into_iter().map(|name| (name.clone(), disk.read(&name).unwrap())).collect()
    }

    #[test]
    fn the_command_completes_an_interrupted_migration() {
        let migration = Migration::new();
        let sample = Sample::format2("multi_paxos");
        let directory = sample.node_dir(NODE);
        for step in 0..migration.steps() {
            let mut disk = migration.disk();
            migration.interrupt(&mut disk, step, Crash::Power(step));
            fs::remove_dir_all(&directory).unwrap();
            fs::create_dir(&directory).unwrap();
            for (name, bytes) in files_on(&mut disk) {
                fs::write(directory.join(name), bytes).unwrap();
            }
            sample.run(&["migrate", FILE, NODE]);
            assert_backed_up(&migration.original, &files(&directory));
            migration.assert_complete(FsDisk::open(&directory).unwrap());
        }
    }

    #[test]
    fn two_crashes_at_any_steps_lose_nothing() {
        let migration = Migration::new();
        let (old, steps) = (format2::read(&mut migration.disk()).unwrap(), migration.steps());
        for (first, second) in (0..steps).flat_map(|first| (0..steps).map(move |second| (first, second))) {
            let (mut disk, seed) = (migration.disk(), first * steps + second);
            // After a process crash, the second run sees changes that are not durable yet.
            let first_crash = if second % 2 == 0 { Crash::Process } else { Crash::Power(!seed) };
            for (step, crash) in [(first, first_crash), (second, Crash::Power(seed))] {
                migration.interrupt(&mut disk, step, crash);
                let found = format2::read(&mut disk).unwrap();
                if found != Found::Current {
                    assert!(found == old, "crashes at steps {first} and {second} changed the old data");
                    let start = Log::open(disk.clone(), &migration.identity, LogOptions::default());
                    assert!(
                        matches!(start, Err(OpenError::OtherFormat { found: 2, .. })),
                        "{first}, {second}"
                    );
                }
            }
            migration.install(&mut disk).unwrap();
            disk.restart(Crash::Power(seed));
            assert_backed_up(&migration.original, &files_on(&mut disk));
            migration.assert_complete(disk);
        }
    }
}

mod format3 {
    use super::*;

    /// Runs each check on the samples of each release.
    macro_rules! for_each_release {
        ($($check:ident)*) => {$(
            mod $check {
                #[test]
                fn of_6cdbc3ae() {
                    super::$check("6cdbc3ae");
                }

                #[test]
                fn of_e5e9d38b() {
                    super::$check("e5e9d38b");
                }
            }
        )*};
    }
    for_each_release!(kv scaled_kv kv_backup log read_atomic workflows);

    fn connect(port: u16) -> TcpStream {
        let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        socket
    }

    /// Sends a pipeline of inline Redis commands, and asserts the replies.
    fn assert_replies(port: u16, commands: &str, expected: &str) {
        let mut socket = connect(port);
        socket.write_all(commands.as_bytes()).unwrap();
        let mut replies = BufReader::new(socket).lines();
        for line in expected.lines() {
            assert_eq!(replies.next().unwrap().unwrap(), line);
        }
    }

    fn check_kv_contents(port: u16) {
        let (mut commands, mut expected) = (String::new(), String::new());
        for i in 0..2000 {
            let value = format!("wert ü {i}");
            commands += &format!("GET key:{i}\r\n");
            expected += &format!("${}\n{value}\n", value.len());
        }
        assert_replies(port, &commands, &expected);
        let commands = "HGET h f\r\nSISMEMBER s m\r\nEXPIRETIME later\r\nGET gone\r\nINCR new\r\n";
        assert_replies(port, commands, "$1\nv\n:1\n:4102444800\n$-1\n:1\n");
    }

    fn check_kv(release: &str, directory: &str, flags: &[&str]) {
        let sample = Sample::format3(release, &[format!("data/{directory}").as_str()]);
        // Without its deployment file, the store chooses free ports.
        fs::remove_file(sample.root.join(directory).join("kv.toml")).unwrap();
        let mut store = sample
            .start(&[&["kv", "--dir", directory, "--port", "0", "--format", "json"][..], flags].concat());
        check_kv_contents(store.kv_port());
    }

    fn kv(release: &str) {
        check_kv(release, "kv", &[]);
    }

    fn scaled_kv(release: &str) {
        check_kv(release, "kv-scaled", &["--scaled"]);
    }

    fn kv_backup(release: &str) {
        let sample = Sample::format3(release, &["data/backup.kv"]);
        let mut store = sample.start(&["kv", "--port", "0", "--format", "json"]);
        let port = store.kv_port();
        sample.run(&["kv", "restore", "backup.kv", "--port", port.to_string().as_str()]);
        check_kv_contents(port);
    }

    fn log(release: &str) {
        let sample = Sample::format3(release, &["data/log.toml", "data/log-data"]);
        sample.remove_addresses("log.toml");
        let _supervisor = sample.deploy("log.toml");
        let expected: String = (0..5).map(|i| format!("{i}\trecord {i}\n")).collect();
        let read = || sample.output(&["log", "read", "log.toml", "orders"]);
        eventually("the log is readable", || read().status.success());
        assert_eq!(String::from_utf8_lossy(&read().stdout), expected);
    }

    /// Sends an HTTP request, and returns the body of the response.
    fn http(port: u16, method: &str, path: &str, body: &str) -> String {
        let mut socket = connect(port);
        let headers =
            format!("Host: 127.0.0.1:{port}\r\nConnection: close\r\nContent-Length: {}", body.len());
        socket.write_all(format!("{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 2"), "{method} {path}: {response}");
        response.split_once("\r\n\r\n").unwrap().1.to_string()
    }

    fn read_atomic(release: &str) {
        let sample = Sample::format3(release, &["data/atomic.redb"]);
        let mut service =
            sample.start(&["read-atomic", "--storage", "file:atomic.redb", "--http", "127.0.0.1:0"]);
        let port = service.http_port();
        let transaction = http(port, "POST", "/", "");
        assert_eq!(http(port, "GET", &format!("/{transaction}/alice"), ""), "90");
        assert_eq!(http(port, "GET", &format!("/{transaction}/bob"), ""), "110");
    }

    /// Responds to one call of a workflow function.
    fn answer(socket: &mut TcpStream, function: fn(&[Value]) -> Value) -> std::io::Result<()> {
        let (mut request, mut length) = (BufReader::new(&*socket), 0usize);
        for header in (&mut request).lines() {
            let header = header?.to_ascii_lowercase();
            if header.is_empty() {
                break;
            }
            if let Some(value) = header.strip_prefix("content-length:") {
                length = value.trim().parse().unwrap();
            }
        }
        let mut body = vec![0u8; length];
        request.read_exact(&mut body)?;
        let call: Value = serde_json::from_slice(&body)?;
        let reply = function(call["steps"].as_array().unwrap()).to_string();
        write!(
            socket,
            "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{reply}",
            reply.len()
        )
    }

    /// Serves a workflow function, which gets the steps so far. Returns the argument that registers it.
    fn host(name: &str, function: fn(&[Value]) -> Value) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let argument = format!("{name}=http://{}/", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for mut socket in listener.incoming().map_while(Result::ok) {
                // The service retries a call that fails.
                let _ = answer(&mut socket, function);
            }
        });
        argument
    }

    fn workflows(release: &str) {
        let sample = Sample::format3(release, &["data/workflows"]);
        // Without its deployment file, the node chooses a free port.
        fs::remove_file(sample.root.join("workflows/workflows.toml")).unwrap();
        let function = host("order", |steps| match steps {
            [] => json!({ "step": "charge", "value": "charged again" }),
            [_] => json!({ "signal": "approved" }),
            [charge, ..] => json!({ "result": charge["value"] }),
        });
        let mut service = sample.start(&["workflows", "serve", function.as_str(), "--http", "127.0.0.1:0"]);
        let port = service.http_port();
        http(port, "POST", "/runs/o1/signal/approved", "true");
        assert_eq!(http(port, "POST", "/call/order/o1", "[1]").trim(), "\"first receipt\"");
    }

    /// The next command of a script. After the last one, the function returns the values of all steps.
    fn next_command(script: &[Value], steps: &[Value]) -> Value {
        let result =
            json!({ "do": "return", "value": Vec::from_iter(steps.iter().map(|step| &step["value"])) });
        json!({ "version": 2, "commands": [script.get(steps.len()).unwrap_or(&result)] })
    }

    #[test]
    fn workflow_tables_and_an_open_transaction() {
        let sample = Sample::format3("e5e9d38b", &["data/shop"]);
        fs::remove_file(sample.root.join("shop/workflows.toml")).unwrap();
        let transfer = host("shop.move", |steps| {
            let add = |key, amount| json!({ "do": "add", "table": "cash", "key": key, "amount": amount });
            let script = [
                json!({ "do": "transaction" }),
                add("alice", -10),
                add("bob", 10),
                json!({ "do": "commit" }),
            ];
            next_command(&script, steps)
        });
        let report = host("shop.report", |steps| {
            let get = |table, key: Value| json!({ "do": "get", "table": table, "key": key });
            let rows = [
                ("stock", json!("book")),
                ("paid", json!(17)),
                ("cash", json!("alice")),
                ("cash", json!("bob")),
            ];
            next_command(&rows.map(|(table, key)| get(table, key)), steps)
        });
        let mut service = sample.start(&[
            "workflows",
            "serve",
            &transfer,
            &report,
            "--dir",
            "shop",
            "--http",
            "127.0.0.1:0",
        ]);
        let port = service.http_port();
        eventually("the transaction commits", || http(port, "GET", "/runs/m1", "").contains("commit"));
        let rows: Value = serde_json::from_str(&http(port, "POST", "/call/shop.report/r1", "null")).unwrap();
        assert_eq!(rows, json!([4, { "by": "zoë", "cents": [1200, null] }, -10, 10]));
    }

    #[test]
    fn two_pc_scaled() {
        let file = "two_pc_scaled.toml";
        let sample =
            Sample::format3("e5e9d38b", &[&format!("data/{file}"), "data/two_pc_scaled-data", "data/events"]);
        sample.remove_addresses(file);
        let _supervisor = sample.deploy(file);
        let events = |partition| {
            fs::read_to_string(sample.root.join(format!("events/participant.0.{partition}.events")))
        };
        for payload in (0..8).map(|i| format!("pay-{i}")) {
            let is_applied =
                || (0..2).any(|partition| events(partition).is_ok_and(|text| text.contains(&payload)));
            eventually(&format!("{payload} is applied"), is_applied);
        }
    }

    #[test]
    fn multi_paxos_scaled() {
        let file = "multi_paxos_scaled.toml";
        let sample = Sample::format3("e5e9d38b", &[&format!("data/{file}"), "data/multi_paxos_scaled-data"]);
        sample.remove_addresses(file);
        let _supervisor = sample.deploy(file);
        for i in 0..20 {
            let reply = sample.call(file, &["submit", &format!("Get(\"key {i}\")")]);
            assert!(reply.contains(&format!("value {i}.")), "key {i}: {reply}");
        }
    }
}
