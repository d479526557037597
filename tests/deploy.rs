//! Tests a deployment from start to stop, using only the command.

use anabranch_workflows::step::State;
use anabranch_workflows::{Ctx, Definition, Signal, Workflow, Workflows};
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Output, Stdio};

const BIN: &str = env!("CARGO_BIN_EXE_anabranch");

/// Stops the deployment even if an assertion fails.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn run(args: &[&str]) -> Output {
    Command::new(BIN).args(args).output().expect("the command starts")
}

/// Starts a deployment, and returns the lines that its supervisor prints.
fn deploy(path: &str) -> (Running, impl Iterator<Item = String> + use<>) {
    let mut child =
        Command::new(BIN).args(["deploy", path, "--format", "json"]).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    (Running(child), lines)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// On a busy machine a vote may take longer than half a second, and the transaction would be aborted.
const LONG_TIMEOUT: &str = "[params]\npatience = \"5s\"\n";

/// Creates a directory with a deployment file that starts with `line`.
fn deployment(name: &str, line: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir).unwrap();
    let rest = "protocol = \"two_pc\"\ndurability = \"group-commit\"\n\n[roles.coordinator]\ninstances = 1\n\n[roles.participant]\ninstances = 3\n";
    std::fs::write(dir.join("two_pc.toml"), format!("{line}\n{rest}\n{LONG_TIMEOUT}")).unwrap();
    dir
}

#[test]
fn certificates_are_renewed_under_one_authority() {
    let dir = deployment("certify", "");
    let file = dir.join("two_pc.toml");
    let certify = || run(&["certify", file.to_str().unwrap()]);
    let read = |name: &str| std::fs::read_to_string(dir.join("tls").join(name)).unwrap();
    let out = certify();
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    assert!(text(&out.stdout).contains("add `tls = \"tls\"` to "), "{}", text(&out.stdout));
    let (authority, client) = (read("authority.pem"), read("client.pem"));
    assert_eq!(certify().status.code(), Some(0));
    assert_eq!(read("authority.pem"), authority);
    assert_ne!(read("client.pem"), client);
    let other = dir.join("other");
    assert!(run(&["certify", file.to_str().unwrap(), "--out", other.to_str().unwrap()]).status.success());
    std::fs::copy(other.join("authority.key"), dir.join("tls/authority.key")).unwrap();
    let (client, out) = (read("client.pem"), certify());
    assert!(text(&out.stderr).contains("is not the key of"), "{}", text(&out.stderr));
    assert_eq!((out.status.code(), read("client.pem")), (Some(2), client));
    std::fs::remove_file(dir.join("tls/authority.key")).unwrap();
    let out = certify();
    assert_eq!(out.status.code(), Some(2));
    assert!(text(&out.stderr).contains("help: restore the key"), "{}", text(&out.stderr));
}

#[test]
fn deploy_call_inspect_stop() {
    check_lifecycle(&deployment("deploy", ""));
}

/// The output blocks, as on a terminal after Ctrl-S.
#[test]
fn deploy_runs_nodes_while_its_output_is_blocked() {
    let file = deployment("unread", "").join("two_pc.toml").display().to_string();
    let (mut printed, _unread) = UnixStream::pair().unwrap();
    printed.set_nonblocking(true).unwrap();
    while printed.write(b"full\n").is_ok() {}
    printed.set_nonblocking(false).unwrap();
    let deploy = Command::new(BIN).args(["deploy", &file]).stderr(OwnedFd::from(printed)).spawn();
    let _deploy = Running(deploy.unwrap());
    let out = run(&["status", &file, "--wait", "1min"]);
    assert!(out.status.success(), "{}{}", text(&out.stdout), text(&out.stderr));
}

/// A FIFO without a reader stands in for a hung disk.
#[test]
fn deploy_starts_nodes_again_while_its_running_file_cannot_be_written() {
    let dir = deployment("unwritten", "");
    let file = dir.join("two_pc.toml").display().to_string();
    let _deploy = Running(Command::new(BIN).args(["deploy", &file]).stderr(Stdio::null()).spawn().unwrap());
    let process = || {
        let out = run(&["status", &file, "--wait", "1min", "--format", "json"]);
        assert!(out.status.success(), "{}{}", text(&out.stdout), text(&out.stderr));
        let first: serde_json::Value =
            serde_json::from_str(text(&out.stdout).lines().next().unwrap()).unwrap();
        first["stats"]["pid"].to_string()
    };
    let before = process();
    assert!(Command::new("mkfifo").arg(dir.join("two_pc.running.toml.new")).status().unwrap().success());
    assert!(Command::new("sh").args(["-c", &format!("kill -9 {before}")]).status().unwrap().success());
    assert_ne!(process(), before);
}

#[test]
fn the_supervisor_does_not_recreate_a_missing_data_directory() {
    let dir = deployment("vanished", "");
    let file = dir.join("two_pc.toml").display().to_string();
    let (_running, mut lines) = deploy(&file);
    lines.find(|line| line.contains("\"running\"")).unwrap();
    std::fs::rename(dir.join("data"), dir.join("away")).unwrap();
    for _ in 0..4 {
        // A node notices the missing directory only when it writes.
        run(&["call", &file, "commit", "x", "--timeout", "100ms"]);
        let line = lines.find(|line| line.contains("is gone") || line.contains("\"ready\"")).unwrap();
        assert!(line.contains("the node's state is gone") && !dir.join("data").exists(), "{line}");
    }
    std::fs::rename(dir.join("away"), dir.join("data")).unwrap();
    let out = run(&["status", &file, "--wait", "2min"]);
    assert!(out.status.success(), "{}{}", text(&out.stdout), text(&out.stderr));
}

#[test]
fn readers_of_a_log_report_trimmed_offsets() {
    let file = deployment("trimmed", "").join("log.toml").display().to_string();
    let roles = "[roles.leader]\ninstances = 1\n[roles.store]\ninstances = 1\n";
    std::fs::write(&file, format!("protocol = \"log\"\ndurability = \"group-commit\"\n{roles}")).unwrap();
    let (_running, mut lines) = deploy(&file);
    lines.find(|line| line.contains("\"running\"")).unwrap();
    for record in ["a", "b", "c", "d"] {
        assert!(run(&["log", "append", &file, "orders", record]).status.success());
    }
    while text(&run(&["log", "trim", &file, "orders", "3"]).stdout) != "3\n" {}
    let warning = "warning: offsets 1 to 2 of `orders` were trimmed, and are skipped";
    let read = |from| run(&["log", "read", &file, "orders", "--from", from]);
    assert_eq!((text(&read("1").stdout), text(&read("1").stderr).trim()), ("3\td\n".into(), warning));
    assert_eq!(text(&read("3").stderr), "");
    let mut tail = Command::new(BIN);
    tail.args(["log", "tail", &file, "orders", "--from", "1"]).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut tail = Running(tail.spawn().unwrap());
    assert_eq!(BufReader::new(tail.0.stderr.take().unwrap()).lines().next().unwrap().unwrap(), warning);
}

#[test]
fn deploy_call_inspect_stop_with_tls() {
    let dir = deployment("encrypted", "tls = \"tls\"");
    let file = dir.join("two_pc.toml");
    let out = run(&["deploy", file.to_str().unwrap()]);
    assert_eq!(out.status.code(), Some(2));
    assert!(text(&out.stderr).contains("help: `anabranch certify` writes it"), "{}", text(&out.stderr));
    assert_eq!(run(&["certify", file.to_str().unwrap()]).status.code(), Some(0));
    check_lifecycle(&dir);
}

#[test]
fn a_missing_certificate_keeps_its_own_node_down_and_no_other() {
    let dir = deployment("uncertified", "tls = \"tls\"");
    let file = dir.join("two_pc.toml");
    let path = file.to_str().unwrap();
    assert!(run(&["certify", path]).status.success());
    std::fs::rename(dir.join("tls/participant.1.pem"), dir.join("away")).unwrap();
    let (_running, mut lines) = deploy(path);
    let ended = lines.find(|line| line.contains("\"ended\"")).expect("the supervisor keeps running");
    assert!(ended.contains("participant.1.pem") && ended.contains("anabranch certify"), "{ended}");
    std::fs::rename(dir.join("away"), dir.join("tls/participant.1.pem")).unwrap();
    let mut rest = lines
        .inspect(|line| assert!(!line.contains("\"ended\"") || line.contains("participant.1"), "{line}"));
    assert!(rest.any(|line| line.contains("\"running\"")));
}

fn check_lifecycle(dir: &Path) {
    let file = dir.join("two_pc.toml");
    let path = file.to_str().unwrap();
    let (mut running, mut lines) = deploy(path);
    let printed: Vec<String> = lines.by_ref().take_while(|l| !l.contains("\"running\"")).collect();
    assert_eq!(printed.iter().filter(|l| l.contains("\"ready\"")).count(), 4, "{printed:?}");

    let out = run(&["call", path, "commit", "pay"]);
    assert_eq!(
        (out.status.code(), text(&out.stdout).as_str()),
        (Some(0), "committed = true\n"),
        "{}",
        text(&out.stderr)
    );
    // The participants vote against payloads that start with `no`.
    let out = run(&["call", path, "commit", "no thanks", "--format", "json"]);
    assert_eq!(out.status.code(), Some(0));
    let answer: serde_json::Value = serde_json::from_slice(&out.stdout).unwrap();
    assert_eq!(answer["reply"]["committed"], false);
    assert_eq!(run(&["call", path, "commit"]).status.code(), Some(2), "an argument is missing");

    let out = run(&["inspect", path]);
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    assert!(text(&out.stdout).contains("coordinator.0: incarnation 1, ready"), "{}", text(&out.stdout));
    assert!(text(&out.stdout).contains("commit reply"), "{}", text(&out.stdout));
    let out = run(&["inspect", path, "participant.1", "prepared", "--format", "json"]);
    let rows: serde_json::Value = serde_json::from_slice(&out.stdout).unwrap();
    assert_eq!(rows["table"], "prepared");
    assert_eq!(run(&["inspect", path, "participant.9"]).status.code(), Some(2));

    let out = run(&["status", path]);
    assert!(text(&out.stdout).starts_with("two_pc: 4 of 4 nodes ready"), "{}", text(&out.stdout));
    assert_eq!(out.status.code(), Some(0));
    // Kill two nodes at once: both restart, and the other nodes keep running.
    let pids = |events: &[String]| -> Vec<String> {
        let events = events.iter().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        events.filter(|e| e["event"] == "listening").map(|e| e["pid"].to_string()).collect()
    };
    assert!(Command::new("kill").arg("-9").args(&pids(&printed)[..2]).status().unwrap().success());
    let mut events = Vec::new();
    while events.iter().filter(|line: &&String| line.contains("\"ready\"")).count() < 2 {
        events.push(lines.next().expect("it goes on"));
    }
    assert_eq!(pids(&events).len(), 2, "{events:?}");

    let pid = running.0.id().to_string();
    assert!(Command::new("kill").args(["-TERM", &pid]).status().unwrap().success());
    let status = running.0.wait().unwrap();
    assert_eq!(status.code(), Some(0));
    assert!(lines.any(|l| l.contains("\"stopped\"")));
    assert!(!dir.join("two_pc.running.toml").exists(), "nothing is left behind");
    assert_eq!(run(&["call", path, "commit", "late"]).status.code(), Some(3), "it does not run any more");
}

/// The program lacks the run's function, so the run is retried until it is cancelled.
#[test]
fn runs_of_workflows() {
    let dir = deployment("workflows", "");
    let file = dir.join("workflows.toml");
    let text_of_file = "protocol = \"workflows\"\ndurability = \"group-commit\"\n\n[roles.shard]\ninstances = 1\npartitions = 2\n";
    std::fs::write(&file, text_of_file).unwrap();
    let path = file.to_str().unwrap();
    let (mut running, mut lines) = deploy(path);
    assert!(lines.any(|line| line.contains("\"running\"")));

    let runs = |args: &[&str], code: i32, prints: &str| {
        let line: Vec<&str> = [&["workflows", args[0], path][..], &args[1..]].concat();
        let out = run(&line);
        let printed = text(&out.stdout) + &text(&out.stderr);
        assert_eq!(out.status.code(), Some(code), "{line:?}: {printed}");
        assert!(printed.contains(prints), "{line:?}: {printed}");
    };
    runs(&["list"], 0, "no runs");
    let out = run(&["call", path, "launch", "order-1", "order", ""]);
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    let why = "is being retried: neither the node's program nor a worker has a workflow `order`";
    while !text(&run(&["workflows", "show", path, "order-1"]).stdout).contains(why) {
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    runs(&["list"], 0, "order-1  order");
    runs(&["retry", "order-1"], 0, "is being retried");
    runs(&["signal", "order-1", "approved", "true"], 2, "has no function `order`");
    runs(&["cancel", "order-1", "--force"], 0, "is being terminated without compensation");
    while !text(&run(&["workflows", "show", path, "order-1"]).stdout).contains("cancelled") {
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    runs(&["cancel", "order-1"], 1, "is over");
    runs(&["show", "order-2"], 1, "there is no run");
    assert!(Command::new("kill").args(["-TERM", &running.0.id().to_string()]).status().unwrap().success());
    assert_eq!(running.0.wait().unwrap().code(), Some(0));
}

/// Checks changed workflow functions against a run that is waiting in a program's data directory.
#[test]
fn workflows_check_detects_incompatible_functions() {
    const APPROVED: Signal<bool> = Signal::new("approved");
    const ORDER: Workflow<u32, bool> = Workflow::new("order");
    const OTHER: Workflow<i64, bool> = Workflow::new("order");
    let directory = deployment("checked", "");
    let order = |mut ctx: Ctx, _: u32| async move { ctx.signal(APPROVED).await };
    let sleeps = |mut ctx: Ctx, _: u32| async move {
        ctx.sleep(std::time::Duration::from_secs(1)).await;
        true
    };
    let other = |mut ctx: Ctx, _: i64| async move { ctx.signal(APPROVED).await };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let workflows = Workflows::open(&directory, [ORDER.is(order)]).await.unwrap();
        workflows.start(ORDER, "order-1", 7).await.unwrap();
        while workflows.show("order-1").await.map(|run| run.state)
            != Some(State::Waits("signal approved".into()))
        {
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
        // A copy of the data directory names the original's node, so it must not list that node's runs.
        let copy = deployment("copied", "");
        std::fs::copy(directory.join("workflows.toml"), copy.join("workflows.toml")).unwrap();
        let listed = run(&["workflows", "list", copy.to_str().unwrap()]);
        assert!(text(&listed.stderr).contains("no running program uses"), "{}", text(&listed.stderr));

        let check = |definition: Definition| {
            let protocol = anabranch_workflows::protocol([definition]);
            let line = ["anabranch", "workflows", "check", directory.to_str().unwrap()].map(Into::into);
            std::thread::spawn(move || anabranch_cli::run_with(&[protocol], line)).join().unwrap()
        };
        assert_eq!(check(ORDER.is(order)), ExitCode::SUCCESS);
        assert_ne!(check(ORDER.is(sleeps)), ExitCode::SUCCESS, "another step");
        assert_ne!(check(OTHER.is(other)), ExitCode::SUCCESS, "another type");
        workflows.close();
        let rescaled = run(&["rescale", directory.to_str().unwrap(), "--partitions", "shard=2"]);
        assert!(rescaled.status.success(), "{}", text(&rescaled.stderr));
        let workflows = Workflows::open(&directory, [ORDER.is(order)]).await.unwrap();
        assert!(workflows.show("order-1").await.is_some() && directory.join("shard.0.1").is_dir());
        workflows.close();
    });
}

#[test]
fn nodes_are_replaced_one_after_the_other() {
    let dir = deployment("replaced", "");
    let file = dir.join("multi_paxos.toml");
    let path = file.to_str().unwrap();
    let role = |(name, host)| {
        let addresses = [0, 1, 2].map(|i| format!("127.84.1.{host}:700{i}"));
        format!("[roles.{name}]\ninstances = 3\naddresses = {addresses:?}\n")
    };
    let roles = [("proposer", 1), ("acceptor", 2), ("replica", 3)].map(role).concat();
    std::fs::write(&file, format!("protocol = \"multi_paxos\"\ninsecure = true\n{roles}")).unwrap();
    assert!(
        text(&run(&["replace", path, "acceptor.0"]).stderr).contains("no node of this deployment responds")
    );
    assert!(run(&["replace", path, "acceptor.0", "--force"]).status.success());
    // Without the other nodes, it never recovers.
    let node = Running(Command::new(BIN).args(["node", path, "acceptor.0"]).spawn().unwrap());
    while !text(&run(&["status", path]).stdout).contains("it was replaced") {}
    let refused = |node| {
        let out = run(&["replace", path, node]);
        assert_eq!(out.status.code(), Some(3), "{node}");
        text(&out.stderr)
    };
    assert!(refused("acceptor.0").contains("acceptor.0 is still running"));
    assert!(refused("acceptor.1").contains("acceptor.0 raises an alarm"));
    assert!(refused("replica.1").contains("replica.0 does not respond"));
    assert!(run(&["replace", path, "acceptor.1", "--force"]).status.success());
    // A non-voting node may be replaced while all nodes are stopped, if it has no state to lose.
    drop(node);
    assert!(run(&["replace", path, "proposer.1"]).status.success());
    assert!(refused("proposer.1").contains("no node of this deployment responds"));
}

/// The running server may have been removed from the chain long ago, which only the other two nodes know.
#[test]
fn the_only_node_of_a_role_is_not_replaced_while_another_is_down() {
    let file = deployment("replaced_together", "").join("craq.toml");
    let path = file.to_str().unwrap();
    let text_of_file = "protocol = \"craq\"\n\
                        [roles.keeper]\ninstances = 1\naddresses = [\"127.84.19.1:7000\"]\n\
                        [roles.server]\ninstances = 2\naddresses = [\"127.84.19.2:7000\", \"127.84.19.2:7001\"]\n";
    std::fs::write(&file, text_of_file).unwrap();
    let start = |node| Running(Command::new(BIN).args(["node", path, node]).spawn().unwrap());
    let (_stays, lost) = (start("server.1"), ["keeper.0", "server.0"].map(start));
    assert!(run(&["status", path, "--wait", "5min"]).status.success());
    drop(lost);
    std::fs::remove_dir_all(file.with_file_name("data").join("keeper.0")).unwrap();
    assert!(text(&run(&["replace", path, "keeper.0"]).stderr).contains("server.0 does not respond either"));
    assert_eq!(run(&["replace", path, "server.0"]).status.code(), Some(3));
}

/// A participant may have been fenced, which only the coordinator's data directory records.
#[test]
fn a_node_that_speculates_is_replaced_while_the_others_run() {
    let file = deployment("replaced_speculating", "").join("two_pc.toml");
    let path = file.to_str().unwrap();
    let text_of_file = "protocol = \"two_pc\"\ndurability = \"speculative\"\n\
                        [roles.coordinator]\ninstances = 1\naddresses = [\"127.84.9.1:7000\"]\n\
                        [roles.participant]\ninstances = 1\naddresses = [\"127.84.9.2:7000\"]\n";
    std::fs::write(&file, text_of_file).unwrap();
    let replace = || run(&["replace", path, "coordinator.0"]);
    assert!(text(&replace().stderr).contains("participant.0 does not respond"));
    assert!(run(&["init", path]).status.success());
    let _node = Running(Command::new(BIN).args(["node", path, "participant.0"]).spawn().unwrap());
    while text(&replace().stderr).contains("participant.0 does not respond") {}
}

#[test]
fn replace_counts_only_running_voting_members() {
    let file = deployment("replaced_of_members", "").join("multi_paxos.toml");
    let path = file.to_str().unwrap();
    let roles = "[roles.proposer]\ninstances = 1\naddresses = [\"127.84.3.1:7000\"]\n\
                 [roles.replica]\ninstances = 1\naddresses = [\"127.84.3.2:7000\"]\n\
                 [roles.acceptor]\ninstances = 4\nspare = 1\n\
                 addresses = [\"127.84.3.3:7000\", \"127.84.3.3:7001\", \"127.84.3.3:7002\", \"127.84.3.3:7003\"]\n";
    std::fs::write(&file, format!("protocol = \"multi_paxos\"\n{roles}[params]\nacceptors = 2\n")).unwrap();
    let start = |node| Running(Command::new(BIN).args(["node", path, node]).spawn().unwrap());
    let _others = ["proposer.0", "replica.0", "acceptor.0"].map(start);
    let (counts, idle) = (start("acceptor.1"), start("acceptor.2"));
    let all_ready = || assert!(run(&["status", path, "--wait", "5min"]).status.success());
    // Electing a leader may take longer than the command waits.
    let refusal = |node| loop {
        let printed = text(&run(&["replace", path, node]).stderr);
        if !printed.contains("no leader reports") {
            break printed;
        }
    };
    all_ready();
    let out = run(&["member", "add", path, "acceptor.3"]);
    assert!(text(&out.stderr).contains("because acceptor.3 is not running"), "{}", text(&out.stderr));
    while !run(&["member", "remove", path, "acceptor.3"]).status.success() {}
    all_ready();
    drop(counts);
    assert!(refusal("acceptor.1").contains("a majority is 2, and only 1 would vote"));
    let _counts = start("acceptor.1");
    all_ready();
    drop(idle);
    assert_eq!(refusal("acceptor.2"), "");
}

/// A second directory stands in for a second machine.
#[test]
fn a_node_joins_moves_with_its_disk_and_leaves() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("members");
    let _ = std::fs::remove_dir_all(&dir);
    let write = |directory: &str, last: &str| -> String {
        let rest =
            "protocol = \"two_pc\"\n[roles.coordinator]\ninstances = 1\naddresses = [\"127.84.0.2:7000\"]\n";
        let text = format!(
            "{rest}[roles.participant]\ninstances = 2\nspare = 1\naddresses = [\"127.84.0.2:7001\", \"{last}\"]\n"
        );
        std::fs::create_dir_all(dir.join(directory)).unwrap();
        let file = dir.join(directory).join("two_pc.toml");
        std::fs::write(&file, format!("insecure = true\n{text}{LONG_TIMEOUT}")).unwrap();
        file.display().to_string()
    };
    let (first, second) = (write("first", "127.84.0.3:7000"), write("second", "127.84.0.3:7000"));
    let start = |line: &[&str]| Running(Command::new(BIN).args(line).spawn().unwrap());
    let stop = |node: &mut Running| {
        let pid = node.0.id().to_string();
        assert!(Command::new("kill").args(["-TERM", &pid]).status().unwrap().success());
        assert_eq!(node.0.wait().unwrap().code(), Some(0));
    };
    let prints = |line: &[&str], expect: &str| {
        let out = run(line);
        let printed = text(&out.stdout);
        assert!(
            out.status.success() && printed.starts_with(expect),
            "{line:?}: {printed}{}",
            text(&out.stderr)
        );
    };
    let mut rest = start(&["deploy", &first]);
    prints(&["status", &first, "--wait", "1min"], "two_pc: 2 of 2 nodes ready");
    prints(&["call", &first, "commit", "an empty seat does not vote"], "committed = false");

    prints(&["member", "add", &first, "participant.1"], "participant.1 can join at 127.84.0.3:7000");
    let mut node = start(&["node", &second, "participant.1"]);
    prints(&["status", &first, "--wait", "1min"], "two_pc: 3 of 3 nodes ready");
    prints(&["call", &first, "commit", "all vote"], "committed = true");

    let taken = run(&["member", "move", &first, "participant.1", "127.84.0.2:7001"]);
    assert!(text(&taken.stderr).contains("is the address of participant.0"), "{}", text(&taken.stderr));
    stop(&mut node);
    let expected_move = "participant.1 has moved to 127.84.0.4:7000: start it there";
    prints(&["member", "move", &first, "participant.1", "127.84.0.4:7000"], expected_move);
    write("second", "127.84.0.4:7000");
    let mut node = start(&["node", &second, "participant.1"]);
    prints(&["status", &first, "--wait", "1min"], "two_pc: 3 of 3 nodes ready");
    prints(&["call", &first, "commit", "all vote again"], "committed = true");
    // On a machine that does not know of the move.
    let third = write("third", "127.84.0.3:7000");
    prints(&["status", &third, "--wait", "1min"], "two_pc: 3 of 3 nodes ready");
    prints(&["inspect", &third, "participant.1"], "participant.1: incarnation");
    prints(&["member", "add", &third, "participant.1"], "participant.1 is running at 127.84.0.4:7000");
    let twice = run(&["deploy", &first]);
    assert!(text(&twice.stderr).contains("another `deploy` is already running"), "{}", text(&twice.stderr));

    prints(&["member", "remove", &first, "participant.1"], "participant.1 has left");
    assert_ne!(node.0.wait().unwrap().code(), Some(0), "it ends by itself, and says why");
    prints(&["status", &first, "--wait", "1min"], "two_pc: 2 of 2 nodes ready");
    stop(&mut rest);
}

#[test]
fn other_targets_get_files_from_the_same_deployment() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("targets");
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir).unwrap();
    let path = |name: &str| dir.join(name).to_str().unwrap().to_string();
    let roles = "[roles.coordinator]\ninstances = 1\naddresses = [\"127.0.0.1:7001\"]\n\n[roles.participant]\n\
                 instances = 2\naddresses = [\"127.0.0.1:7002\", \"127.0.0.2:7001\"]\n";
    std::fs::write(path("two_pc.toml"), format!("protocol = \"two_pc\"\ntls = \"tls\"\n{roles}")).unwrap();
    let write = |file: &str, target: &str| {
        let out = run(&["deploy", &path(file), "--target", target, "--out", &path(target)]);
        assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
        text(&out.stdout)
    };
    let printed = write("two_pc.toml", "systemd");
    assert!(
        printed.contains(
            "on 127.0.0.1:\n  sh install.sh deployment.toml tls/authority.pem tls/coordinator.0.pem tls/participant.0.pem\n  \
             /usr/local/bin/anabranch init /etc/anabranch/two-pc/deployment.toml coordinator.0 participant.0    \
             # only the first time\n  systemctl enable --now two-pc@coordinator.0 two-pc@participant.0\n"
        ),
        "{printed}"
    );
    assert!(dir.join("systemd/two-pc@.service").exists());
    write("two_pc.toml", "compose");
    let compose = std::fs::read_to_string(dir.join("compose/compose.yaml")).unwrap();
    assert!(
        compose.contains("ipv4_address: 10.83.0.12")
            && compose.contains("./tls/participant.1.pem:/tls/participant.1.pem:ro"),
        "{compose}"
    );
    // The generated file is itself a valid deployment file.
    write("compose/deployment.toml", "kubernetes");
    let manifests = std::fs::read_to_string(dir.join("kubernetes/kubernetes.yaml")).unwrap();
    assert!(
        manifests.contains("[\"two-pc-participant-0:7000\", \"two-pc-participant-1:7000\"]"),
        "{manifests}"
    );
    assert!(manifests.contains("secretName: two-pc-tls"), "{manifests}");
    assert!(!manifests.contains("{"), "no hole is left: {manifests}");

    std::fs::write(path("plain.toml"), format!("protocol = \"two_pc\"\n{roles}")).unwrap();
    let printed =
        text(&run(&["deploy", &path("plain.toml"), "--target", "compose", "--out", &path("plain")]).stderr);
    assert!(printed.contains("plain.toml: other machines can reach"), "{printed}");
}
