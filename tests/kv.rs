//! Tests `anabranch kv` from start to stop: killed nodes, backups, membership changes, and data directory checks.

use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const BIN: &str = env!("CARGO_BIN_EXE_anabranch");

/// Stops the store even if an assertion fails.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn kill(signal: &str, process: &str) {
    assert!(Command::new("kill").args([signal, process]).status().expect("there is a `kill`").success());
}

/// Starts a store. Also returns its port, and the name and process id of each node.
fn start(dir: &Path) -> (Running, u16, Vec<(String, String)>) {
    start_with(dir, &[])
}

fn start_with(dir: &Path, options: &[&str]) -> (Running, u16, Vec<(String, String)>) {
    let mut child = Command::new(BIN)
        .args(["kv", "--port", "0", "--format", "json", "--dir"])
        .arg(dir)
        .args(options)
        .stdout(Stdio::piped())
        .spawn()
        .expect("the command starts");
    let lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let running = Running(child);
    let (mut port, mut nodes) = (None, Vec::new());
    for line in lines {
        let event: Value = serde_json::from_str(&line).expect("an object a line");
        match event["event"].as_str() {
            Some("listening") => {
                let name = event["node"].as_str().expect("a name");
                nodes.push((name.to_string(), event["pid"].to_string()));
            }
            Some("serving") => port = event["port"].as_u64(),
            _ => {}
        }
        if let Some(port) = port {
            return (running, port as u16, nodes);
        }
    }
    panic!("it ended before it served");
}

fn ask(socket: &mut TcpStream, requests: &str, replies: &str) {
    socket.write_all(requests.as_bytes()).expect("it reads");
    let mut bytes = vec![0; replies.len()];
    socket.read_exact(&mut bytes).expect("it answers");
    assert_eq!(String::from_utf8_lossy(&bytes), replies, "{requests}");
}

fn connect(port: u16) -> TcpStream {
    let socket = TcpStream::connect(("127.0.0.1", port)).expect("it listens");
    socket.set_read_timeout(Some(Duration::from_secs(60))).expect("a socket can");
    socket
}

#[test]
fn refused_scripts_are_logged_once() {
    let log = tempfile::NamedTempFile::new().expect("a file");
    let mut child = Command::new(BIN)
        .args(["kv", "--port", "0", "--nodes", "1", "--memory", "--format", "json"])
        .env_remove("RUST_LOG")
        .stdout(Stdio::piped())
        .stderr(log.reopen().expect("the same file"))
        .spawn()
        .expect("the command starts");
    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let mut running = Running(child);
    let serving = lines.find(|line| line.contains("\"serving\"")).expect("it serves");
    let port = serde_json::from_str::<Value>(&serving).expect("an object")["port"].as_u64().expect("a port");
    for name in ["EVAL", "EVAL", "evalsha"] {
        let refusal = format!("-ERR unknown command '{name}', with args beginning with: 'x' '0' \r\n");
        ask(&mut connect(port as u16), &format!("{name} x 0\r\n"), &refusal);
    }
    kill("-TERM", &running.0.id().to_string());
    running.0.wait().expect("it exits");
    let log = std::fs::read_to_string(log.path()).expect("text");
    assert_eq!(log.matches("loses concurrent updates").count(), 1, "{log}");
}

#[test]
fn nodes_are_killed_and_come_back() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("kv-command");
    let _ = std::fs::remove_dir_all(&dir);
    let (mut running, port, nodes) = start(&dir);
    assert_eq!(nodes.len(), 9);
    let mut socket = connect(port);
    let mut n = 0;
    let mut count = |socket: &mut TcpStream| {
        n += 1;
        ask(socket, "INCR n\r\n", &format!(":{n}\r\n"));
    };
    count(&mut socket);
    for name in ["proposer.0", "acceptor.1", "replica.2"] {
        let (_, pid) = nodes.iter().find(|(node, _)| node == name).expect("there are three of each");
        kill("-9", pid);
        (0..20).for_each(|_| count(&mut socket));
    }
    kill("-TERM", &running.0.id().to_string());
    assert!(running.0.wait().expect("it ends").success());

    // A majority of five nodes need not intersect a majority of the original three.
    let other = Command::new(BIN).args(["kv", "--port", "0", "--nodes", "5", "--dir"]).arg(&dir).output();
    let other = other.expect("the command starts");
    assert_eq!(other.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&other.stderr).contains("`anabranch kv --nodes 3`"));

    // The number of member slots cannot grow: the nodes would not start with more.
    let more = Command::new(BIN).args(["kv", "--port", "0", "--spare", "2", "--dir"]).arg(&dir).output();
    assert!(
        String::from_utf8_lossy(&more.expect("the command starts").stderr)
            .contains("`--spare 0`, which cannot be increased")
    );

    // A node that lost its data directory restarts with empty state only after `replace`.
    let lost = dir.join("acceptor.1");
    std::fs::remove_dir_all(&lost).expect("it has a directory");
    let (mut running, ..) = start(&dir);
    let twice = Command::new(BIN)
        .args(["kv", "--port", "0", "--dir"])
        .arg(&dir)
        .output()
        .expect("the command starts");
    assert!(String::from_utf8_lossy(&twice.stderr).contains("is already running the store in"));
    let status =
        || Command::new(BIN).arg("status").arg(dir.join("kv.toml")).output().expect("the command starts");
    assert!((0..50).any(|_| String::from_utf8_lossy(&status().stdout).contains("the node's state is gone")));
    // The other nodes may not have a leader yet.
    let replace =
        || Command::new(BIN).args(["kv", "replace"]).arg(&lost).output().expect("the command starts");
    let replaced = (0..20).map(|_| replace()).find(|out| out.status.success()).expect("it is replaced");
    kill("-TERM", &running.0.id().to_string());
    running.0.wait().expect("it ends");
    assert!(String::from_utf8_lossy(&replaced.stdout).starts_with("acceptor.1 will start with empty state"));

    // A node whose port is taken stays down, but the store still starts.
    let file = std::fs::read_to_string(dir.join("kv.toml")).expect("it was written");
    let replicas = file.split_once("[roles.replica]").expect("a role").1;
    let _taken =
        std::net::TcpListener::bind(replicas.split('"').nth(1).expect("an address")).expect("it is free");
    // Params that the user added are kept.
    let added = "election_timeout = \"300ms\"\n";
    std::fs::write(dir.join("kv.toml"), file + added).expect("it can be written");
    let (_running, port, _) = start(&dir);
    assert!(std::fs::read_to_string(dir.join("kv.toml")).expect("it is there").contains(added));
    ask(&mut connect(port), "GET n\r\nINCR n\r\n", "$2\r\n61\r\n:62\r\n");
}

const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.\r\n";

/// Sends a command until its reply is the line `reply`.
fn ask_until(socket: &TcpStream, request: &str, reply: &str) {
    let (mut reader, mut writer) = (BufReader::new(socket), socket);
    for _ in 0..1000 {
        let mut line = String::new();
        writer.write_all(request.as_bytes()).expect("it reads");
        reader.read_line(&mut line).expect("it responds");
        if line == reply {
            return;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    panic!("{request} never got {reply}");
}

/// Writes 3 MB under the key `large`.
fn write_large(socket: &mut TcpStream) {
    let value = "v".repeat(3_000_000);
    ask(socket, &format!("*3\r\n$3\r\nSET\r\n$5\r\nlarge\r\n$3000000\r\n{value}\r\n"), "+OK\r\n");
}

#[test]
fn a_full_store_refuses_writes_until_keys_are_deleted_or_expire() {
    let dir = tempfile::tempdir().expect("a directory");
    let (_running, port, _) = start_with(&dir.path().join("kv"), &["--nodes", "1", "--maxmemory", "1MiB"]);
    let (mut socket, mut early) = (connect(port), connect(port));
    ask(&mut early, "MULTI\r\nSET k 2\r\n", "+OK\r\n+QUEUED\r\n");
    ask_until(&socket, "SET k 1\r\n", "+OK\r\n");
    write_large(&mut socket);
    ask_until(&socket, "SET k 1\r\n", &format!("-{OOM}"));
    ask(&mut early, "EXEC\r\n", &format!("-EXECABORT Transaction discarded because of: {OOM}"));
    let aborted = "-EXECABORT Transaction discarded because of previous errors.\r\n";
    ask(&mut socket, "MULTI\r\nSADD s m\r\nEXEC\r\n", &format!("+OK\r\n-{OOM}{aborted}"));
    ask(&mut socket, "RESET\r\nGET k\r\nINCR k\r\n", &format!("+RESET\r\n$1\r\n1\r\n-{OOM}"));
    ask(&mut socket, "MULTI\r\nDEL k\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n");
    ask(&mut socket, "DEL large\r\n", ":1\r\n");
    ask_until(&socket, "SET k 1\r\n", "+OK\r\n");

    write_large(&mut socket);
    ask_until(&socket, "SET k 1\r\n", &format!("-{OOM}"));
    ask(&mut socket, "PEXPIRE large 200\r\n", ":1\r\n");
    ask_until(&socket, "SET k 1\r\n", "+OK\r\n");
}

#[cfg(target_os = "linux")]
#[test]
fn a_memory_limit_causes_a_warning_and_limits_the_data() {
    let parent = tempfile::tempdir().expect("a directory");
    let dir = parent.path().join("kv");
    let (_running, port, nodes) = start_with(&dir, &["--nodes", "1"]);
    let mut socket = connect(port);
    ask_until(&socket, "SET k 1\r\n", "+OK\r\n");
    write_large(&mut socket);
    let warns = || {
        let status = Command::new(BIN).arg("status").arg(dir.join("kv.toml")).output().expect("it starts");
        String::from_utf8_lossy(&status.stdout).contains("RLIMIT_AS")
    };
    assert!(!warns());
    // The replica survives this limit, because its allocator has already mapped what it needs.
    let (_, pid) = nodes.iter().find(|(node, _)| node == "replica.0").expect("a replica");
    let limited = Command::new("prlimit").args(["--pid", pid.as_str(), "--as=16777216:"]).status();
    assert!(limited.expect("there is a `prlimit`").success());
    ask_until(&socket, "SET k 1\r\n", &format!("-{OOM}"));
    assert!(warns());
    ask(&mut socket, "FLUSHALL\r\n", "+OK\r\n");
    ask_until(&socket, "SET k 1\r\n", "+OK\r\n");
}

#[test]
fn a_backup_is_restored() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("kv-backup");
    let _ = std::fs::remove_dir_all(&dir);
    let (_running, port, _) = start(&dir);
    let file = dir.join("backup");
    let output = |subcommand: &str| {
        let port = port.to_string();
        let run = Command::new(BIN)
            .arg("kv")
            .args(subcommand.split(' '))
            .args(["--port", &port])
            .arg(&file)
            .output();
        run.expect("the command starts")
    };
    let run = |subcommand: &str| {
        let run = output(subcommand);
        assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
        String::from_utf8(run.stdout).expect("text")
    };
    let mut socket = connect(port);
    ask(
        &mut socket,
        "SET a 1\r\nHSET h f v g w\r\nSADD s x y\r\nEXPIRE a 1000\r\n",
        "+OK\r\n:2\r\n:2\r\n:1\r\n",
    );
    run("backup");
    ask(&mut socket, "FLUSHALL\r\nSET a 2\r\nSET b 3\r\n", "+OK\r\n+OK\r\n+OK\r\n");
    assert!(!output("backup").status.success());
    assert!(String::from_utf8_lossy(&output("restore").stderr).contains("the store has 2 keys"));
    ask(&mut socket, "GET a\r\n", "$1\r\n2\r\n");
    assert_eq!(run("restore --merge"), "3 keys restored\n");
    ask(
        &mut socket,
        "GET a\r\nGET b\r\nHGET h g\r\nSCARD s\r\nPERSIST a\r\n",
        "$1\r\n1\r\n$1\r\n3\r\n$1\r\nw\r\n:2\r\n:1\r\n",
    );
    // Concurrent backups and restores do not interfere, even with a string that needs several requests.
    let append = format!("*3\r\n$6\r\nAPPEND\r\n$4\r\nlong\r\n$3000000\r\n{}\r\n", "x".repeat(3_000_000));
    ask(&mut socket, &append.repeat(3), ":3000000\r\n:6000000\r\n:9000000\r\n");
    ask(&mut socket, "EXPIRE h 1000\r\n", ":1\r\n");
    for subcommand in ["backup --force", "restore --merge"] {
        std::thread::scope(|threads| (0..3).for_each(|_| _ = threads.spawn(|| run(subcommand))));
    }
    ask(
        &mut socket,
        "STRLEN long\r\nTTL long\r\nTTL s\r\nEXPIRE h 2000 GT\r\nHLEN h\r\nDBSIZE\r\n",
        ":9000000\r\n:-1\r\n:-1\r\n:1\r\n:2\r\n:5\r\n",
    );
    let mut damaged = std::fs::read(&file).expect("the backup");
    *damaged.iter_mut().rfind(|byte| **byte == b'w').expect("a value") = b'v';
    std::fs::write(&file, damaged).expect("written");
    assert!(String::from_utf8_lossy(&output("restore --merge").stderr).contains("damaged"));
}

#[test]
fn foreign_or_misordered_shards_are_refused() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("kv-shards");
    let _ = std::fs::remove_dir_all(&dir);
    let options = ["--nodes", "1", "--shards", "2"];
    let (mut running, ..) = start_with(&dir, &options);
    let begun = std::fs::read_to_string(dir.join("cluster")).expect("it was written");
    let (without_id, id) = begun.trim().split_once(" --id ").expect("an id");
    // Two sets of deployment files: copied out of their store, and in a store without an id.
    let (apart, earlier) = (dir.join("apart"), dir.join("earlier"));
    for group in ["0", "1"] {
        let text = std::fs::read_to_string(dir.join(group).join("kv.toml")).expect("it was written");
        let old = text.replace(&format!("kv{id}-{group}-of-2"), &format!("kv-{group}"));
        for (place, text) in [(&apart, text), (&earlier, old)] {
            std::fs::create_dir_all(place.join(group)).expect("a directory");
            std::fs::write(place.join(group).join("kv.toml"), text).expect("written");
        }
    }
    std::fs::write(earlier.join("cluster"), without_id).expect("written");
    for (place, names) in [(apart, format!("kv{id}-0-of-2, kv{id}-1-of-2")), (earlier, "kv-0, kv-1".into())] {
        for groups in [&["1", "0"][..], &["0", "0"], &["0"]] {
            let files =
                groups.iter().flat_map(|group| ["--deployment".into(), place.join(group).join("kv.toml")]);
            assert!(
                refused(kv().args(files)).contains(&format!("the store has the shards {names}")),
                "{groups:?}"
            );
        }
    }
    let copy = dir.with_file_name("kv-shards-copy");
    let _ = std::fs::remove_dir_all(&copy);
    // Ignore errors: the running store creates and deletes files during the copy.
    Command::new("cp").arg("-r").args([&dir, &copy]).output().expect("there is a `cp`");
    assert!(refused(kv().arg("--dir").arg(&copy).args(options)).contains("a copy?"));

    kill("-TERM", &running.0.id().to_string());
    running.0.wait().expect("it ends");
    let cluster = std::fs::read(dir.join("cluster")).expect("it was written");
    std::fs::write(dir.join("cluster"), "--nodes 1").expect("written");
    assert!(
        refused(kv().arg("--dir").arg(&dir).args(["--nodes", "1"]))
            .contains("write the store's original `--shards`")
    );
    // A store with another id rejects these shards.
    std::fs::write(dir.join("cluster"), "--nodes 1 --shards 2 --id 1000000").expect("written");
    assert!(
        refused(kv().arg("--dir").arg(&dir).args(options)).contains("the store expects `kv1000000-0-of-2`")
    );
    std::fs::write(dir.join("cluster"), "").expect("written");
    assert!(refused(kv().arg("--dir").arg(&dir).args(options)).contains("the file is damaged"));
    std::fs::write(dir.join("cluster"), cluster).expect("written");

    std::fs::remove_dir_all(dir.join("1")).expect("it has a directory");
    assert!(refused(kv().arg("--dir").arg(&dir).args(options)).contains("would lose the shard's keys"));
    std::fs::create_dir_all(dir.join("1/proposer.0")).expect("a directory");
    std::fs::create_dir(dir.join("1/replica.0")).expect("a directory");
    assert!(refused(kv().arg("--dir").arg(&dir).args(options)).contains("would lose the shard's keys"));
    std::fs::remove_dir(dir.join("1/replica.0")).expect("it is empty");
    let (_running, port, _) = start_with(&dir, &options);
    ask(&mut connect(port), "SHARD 1\r\nDBSIZE\r\n", "+OK\r\n:0\r\n");
}

#[test]
fn a_removed_node_does_not_restart_when_the_data_directory_is_lost() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("kv-left");
    let _ = std::fs::remove_dir_all(&dir);
    let data = dir.join("data");
    let (mut running, ..) = start(&data);
    let mut remove = Command::new(BIN);
    remove.args(["member", "remove"]).arg(data.join("kv.toml")).arg("proposer.2");
    assert!(remove.output().expect("it starts").status.success());
    kill("-TERM", &running.0.id().to_string());
    running.0.wait().expect("it ends");

    let (mut running, ..) = start(&data);
    let status = Command::new(BIN).arg("status").arg(data.join("kv.toml")).args(["--wait", "60s"]).output();
    assert!(status.expect("it starts").status.success());
    std::fs::rename(&data, dir.join("lost")).expect("it is there");
    // The supervisor reads the data directory once a second. On a slow machine this tests less, but does not fail.
    std::thread::sleep(Duration::from_secs(3));
    kill("-TERM", &running.0.id().to_string());
    running.0.wait().expect("it ends");
    assert!(!data.join("proposer.2").exists());
}

#[test]
fn a_directory_opens_with_and_without_workers() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let starts: [(&[&str], usize); 3] = [(&[], 9), (&["--workers", "2"], 1), (&[], 9)];
    for (n, (options, processes)) in (1..).zip(starts) {
        let (mut running, port, nodes) = start_with(dir.path(), options);
        let pids = std::collections::BTreeSet::from_iter(nodes.iter().map(|(_, pid)| pid));
        assert_eq!(pids.len(), processes, "{nodes:?}");
        ask(&mut connect(port), "INCR n\r\n", &format!(":{n}\r\n"));
        kill("-TERM", &running.0.id().to_string());
        assert!(running.0.wait().expect("it exits").success());
    }
}

#[test]
fn nodes_join_and_leave_while_it_serves() {
    join_and_leave(&[], 9);
}

#[test]
fn parts_join_and_leave_with_their_instance() {
    let names = join_and_leave(&["--scaled"], 15);
    let has = |name: &str| names.iter().any(|node| node == name);
    assert!(has("arbiter.3") && !has("arbiter.0"), "{names:?}");
}

fn kv() -> Command {
    let mut command = Command::new(BIN);
    command.args(["kv", "--port", "0"]);
    command
}

/// Runs a command that is expected to fail, and returns its standard error.
fn refused(command: &mut Command) -> String {
    String::from_utf8(command.output().expect("it starts").stderr).expect("text")
}

#[track_caller]
fn wait_until_ready(dir: &Path) {
    let status = Command::new(BIN).arg("status").arg(dir.join("kv.toml")).args(["--wait", "60s"]).output();
    let status = status.expect("it starts");
    assert!(status.status.success(), "{}", String::from_utf8_lossy(&status.stdout));
}

/// Returns the names of the nodes that run at the end.
fn join_and_leave(options: &[&str], count: usize) -> Vec<String> {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("kv-members-{count}"));
    let _ = std::fs::remove_dir_all(&dir);
    let (mut running, port, nodes) = start_with(&dir, &[options, &["--spare", "1"]].concat());
    assert_eq!(nodes.len(), count);
    let mut socket = connect(port);
    ask(&mut socket, "INCR n\r\n", ":1\r\n");
    let member = |subcommand: &str, node: &str| {
        let run = Command::new(BIN).args(["member", subcommand]).arg(dir.join("kv.toml")).arg(node).output();
        let run = run.expect("the command starts");
        assert!(run.status.success(), "{subcommand} {node}: {}", String::from_utf8_lossy(&run.stderr));
    };
    let mut n = 1;
    for role in ["acceptor", "replica"] {
        member("add", &format!("{role}.3"));
        member("remove", &format!("{role}.0"));
        // Kill one of the two remaining original nodes, so that a majority needs the new node.
        let (_, pid) = nodes.iter().find(|(node, _)| *node == format!("{role}.1")).expect("there are three");
        kill("-9", pid);
        for _ in 0..5 {
            n += 1;
            ask(&mut socket, "INCR n\r\n", &format!(":{n}\r\n"));
        }
    }
    // A killed node must have restarted, or else it does not stop gracefully, and a copy of its directory is refused.
    wait_until_ready(&dir);
    kill("-TERM", &running.0.id().to_string());
    assert!(running.0.wait().expect("it ends").success());

    // Without the membership files, the initial nodes must not restart with empty state.
    let lost = dir.join("lost");
    std::fs::create_dir(&lost).expect("a directory");
    let shift = |from: &Path, to: &Path| {
        for name in std::fs::read_dir(from).expect("a directory").flatten().map(|entry| entry.file_name()) {
            if name == "acceptor.0" || name.to_string_lossy().ends_with(".directory") {
                std::fs::rename(from.join(&name), to.join(&name)).expect("it is there");
            }
        }
    };
    shift(&dir, &lost);
    assert!(refused(kv().arg("--dir").arg(&dir).args(options)).contains("a node that joined later"));
    shift(&lost, &dir);

    let copy = dir.with_extension("copy");
    let _ = std::fs::remove_dir_all(&copy);
    assert!(Command::new("cp").arg("-R").args([&dir, &copy]).status().expect("it starts").success());

    // The data directory records the number of member slots and the current members.
    let (_running, port, nodes) = start_with(&dir, options);
    let names: Vec<&str> = nodes.iter().map(|(name, _)| name.as_str()).collect();
    assert!(
        names.contains(&"replica.3") && !names.contains(&"replica.0") && nodes.len() == count,
        "{names:?}"
    );
    ask(&mut connect(port), "INCR n\r\n", ":12\r\n");
    assert!(refused(kv().arg("--dir").arg(&copy).args(options)).contains("already uses these ports"));
    std::fs::remove_file(copy.join("kv.toml")).expect("it is there");
    let (_other, other, _) = start_with(&copy, options);
    ask(&mut connect(other), "INCRBY n 100\r\n", ":111\r\n");
    // Those that have joined have ports of their own, too.
    wait_until_ready(&copy);
    nodes.into_iter().map(|(name, _)| name).collect()
}

#[test]
fn a_start_with_other_member_slots_leaves_the_file_unchanged() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("kv-seats");
    let _ = std::fs::remove_dir_all(&dir);
    drop(start_with(&dir, &["--spare", "1"]));
    let file = || std::fs::read_to_string(dir.join("kv.toml")).expect("it is there");
    let before = file();
    std::fs::write(dir.join("cluster"), "--nodes 3 --spare 0").expect("written");
    let printed = refused(kv().arg("--dir").arg(&dir));
    assert!(printed.contains("describes `kv` with 4 member slots per role"), "{printed}");
    assert_eq!(file(), before);
}
