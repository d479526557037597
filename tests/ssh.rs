//! Tests `anabranch deploy --target ssh` against Debian's `openssh-server`. Two loopback addresses stand in for two
//! hosts, each with its own home directory.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

const BIN: &str = env!("CARGO_BIN_EXE_anabranch");
const SSHD: &str = "/usr/sbin/sshd";
const HOSTS: [&str; 2] = ["127.83.0.2", "127.83.0.3"];
const PORT: u16 = 2283;

/// The SSH servers. Dropping this stops them and their nodes.
struct Hosts {
    dir: PathBuf,
    daemons: Vec<Child>,
}

impl Hosts {
    fn new(dir: &Path) -> Hosts {
        let key = |name: &str| {
            let path = dir.join(name);
            let made =
                Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&path).status();
            assert!(made.expect("ssh-keygen starts").success());
            path.display().to_string()
        };
        let (host_key, user_key) = (key("host"), key("user"));
        // Each host gets a copy of the program, so strip it to make it smaller.
        let stripped = Command::new("strip").arg("-o").arg(dir.join("anabranch")).arg(BIN).status();
        assert!(stripped.expect("strip starts").success());
        // Ignore errors: only root needs this directory, and only root can create it.
        let _ = std::fs::create_dir("/run/sshd");
        let daemon = |address: &str| {
            let home = dir.join(address);
            std::fs::create_dir(&home).expect("a home");
            let options = [
                format!("ListenAddress={address}"),
                format!("AuthorizedKeysFile={user_key}.pub"),
                format!("SetEnv=HOME={}", home.display()),
                "StrictModes=no".into(),
                "UsePAM=no".into(),
                "PermitRootLogin=yes".into(),
                "PidFile=none".into(),
            ];
            let mut sshd = Command::new(SSHD);
            sshd.args(["-D", "-e", "-f", "/dev/null", "-h", &host_key, "-p", &PORT.to_string()]);
            sshd.args(options.iter().flat_map(|option| ["-o", option]));
            let log = std::fs::File::create(dir.join(format!("{address}.log"))).expect("a log");
            sshd.stderr(log).spawn().expect("sshd starts")
        };
        let daemons = HOSTS.map(daemon).into();
        let until = Instant::now() + Duration::from_secs(20);
        for host in HOSTS {
            while TcpStream::connect((host, PORT)).is_err() {
                assert!(Instant::now() < until, "no sshd at {host}: see {}", dir.display());
                std::thread::sleep(Duration::from_millis(50));
            }
        }
        Hosts { dir: dir.to_path_buf(), daemons }
    }

    fn deploy(&self, more: &[&str]) -> Output {
        let key = self.dir.join("user");
        let ssh = format!(
            "ssh -p {PORT} -i {} -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR",
            key.display()
        );
        let file = self.file();
        let fixed: &[&str] = &["deploy", &file, "--target", "ssh", "--ssh", &ssh];
        output(&self.dir.join("anabranch"), &[fixed, more].concat())
    }

    fn file(&self) -> String {
        self.dir.join("two_pc.toml").display().to_string()
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        self.deploy(&["--stop"]);
        for daemon in &mut self.daemons {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
    }
}

fn run(args: &[&str]) -> Output {
    output(Path::new(BIN), args)
}

fn output(program: &Path, args: &[&str]) -> Output {
    Command::new(program).args(args).stdin(Stdio::null()).output().expect("the command starts")
}

#[track_caller]
fn printed(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "needs sshd; CI runs it"]
fn nodes_run_on_their_hosts_and_are_replaced_one_after_the_other() {
    if !Path::new(SSHD).exists() {
        eprintln!("SKIPPED: there is no {SSHD}; Debian has it in openssh-server");
        return;
    }
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("ssh");
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir).expect("a directory");
    let [one, other] = HOSTS;
    // Use a long timeout: votes wait for a disk that is still writing the program's copies, which must abort nothing.
    let text = format!(
        "protocol = \"two_pc\"\ntls = \"tls\"\n\n[params]\npatience = \"1min\"\n\n[roles.coordinator]\ninstances = 1\naddresses = [\"{one}:7000\"]\n\n\
         [roles.participant]\ninstances = 2\naddresses = [\"{one}:7001\", \"{other}:7000\"]\n"
    );
    std::fs::write(dir.join("two_pc.toml"), text).expect("a deployment file");
    let hosts = Hosts::new(&dir);
    let file = hosts.file();
    printed(&run(&["certify", &file]));

    let ready = format!("{one}: coordinator.0, participant.0 ready\n{other}: participant.1 ready\n");
    assert_eq!(printed(&hosts.deploy(&[])), ready);
    let commit = |payload| printed(&run(&["call", &file, "commit", payload, "--timeout", "1min"]));
    assert_eq!(commit("pay"), "committed = true\n");
    assert!(
        !dir.join(other).join("anabranch/two_pc/tls/participant.0.pem").exists(),
        "it is of another host"
    );
    let incarnations = || -> Vec<u64> {
        let text = printed(&run(&["status", &file, "--format", "json"]));
        let node = |line| serde_json::from_str::<serde_json::Value>(line).expect("an object");
        text.lines().map(|line| node(line)["stats"]["incarnation"].as_u64().expect("a number")).collect()
    };
    assert_eq!(incarnations(), [1, 1, 1]);

    // Deploy again while the nodes serve: each gets a new incarnation and keeps its data.
    assert_eq!(printed(&hosts.deploy(&[])), ready.replace(", ", &format!(" ready\n{one}: ")));
    assert_eq!(incarnations(), [2, 2, 2]);
    assert_eq!(commit("pay again"), "committed = true\n");

    // Another command holds the lock of a host.
    let lock = std::fs::File::open(dir.join(other).join("anabranch/two_pc/lock")).expect("it was used");
    lock.lock().expect("it is free");
    let error = String::from_utf8(hosts.deploy(&[]).stderr).expect("text");
    assert!(error.contains("another `deploy` or `rescale` is using it"), "{error}");
    drop(lock);

    // The data does not fit this file.
    let text = std::fs::read_to_string(&file).expect("it was written");
    let fewer = text.replace("instances = 2", "instances = 1").replace(&format!("\"{one}:7001\", "), "");
    std::fs::write(&file, fewer).expect("a deployment file");
    let error = String::from_utf8(hosts.deploy(&[]).stderr).expect("text");
    assert!(error.contains("ran as 2 instances") && error.contains("no node was stopped"), "{error}");
    std::fs::write(&file, &text).expect("a deployment file");
    assert_eq!(incarnations(), [2, 2, 2]);

    // With `workers`, each host gets one process, on the same data. Its nodes cannot leave without their data.
    let workers = format!("workers = 1\n{}", text.replace(":7001", ":7000"));
    std::fs::write(&file, &workers).expect("a deployment file");
    assert!(printed(&hosts.deploy(&[])).starts_with("the running version is not compatible"));
    assert_eq!(printed(&hosts.deploy(&[])), ready);
    assert_eq!(commit("pay by workers"), "committed = true\n");
    let (here, there) = (format!("\"{one}:7000\""), format!("\"{other}:7000\""));
    for (moved, words) in [
        (workers.replace(&format!("{here}, "), &format!("{there}, ")), "the data of participant.0 is on"),
        (workers.replace(&there, &here), "is no longer in `addresses`, but still runs nodes"),
    ] {
        std::fs::write(&file, moved).expect("a deployment file");
        let error = String::from_utf8(hosts.deploy(&[]).stderr).expect("text");
        std::fs::write(&file, &workers).expect("a deployment file");
        assert!(error.contains(words), "{error}");
    }
    assert_eq!(incarnations(), [4, 4, 4]);

    let stopped = printed(&hosts.deploy(&["--stop"]));
    assert_eq!(stopped, ready.replace("ready", "stopped"));
    assert_eq!(run(&["call", &file, "commit", "late"]).status.code(), Some(3));

    // A second installation, with a group on both hosts.
    let scaled = |durability: &str| {
        let text = format!(
            "protocol = 'two_pc_scaled'\ninstallation = 'orders'\ndurability = '{durability}'\nparams.patience = '1min'\n\
             roles.coordinator = {{ instances = 1, addresses = ['{one}:7000'] }}\n\
             roles.broadcaster.addresses = ['{other}:7000']\n\
             roles.participant = {{ instances = 1, addresses = ['{one}:7001'] }}\n"
        );
        std::fs::write(&file, text).expect("a deployment file");
        printed(&hosts.deploy(&[]))
    };
    scaled("group-commit");
    assert!(dir.join(other).join("anabranch/orders/data/broadcaster.0").exists());
    let in_turn =
        format!("{one}: coordinator.0 ready\n{other}: broadcaster.0 ready\n{one}: participant.0 ready\n");
    assert_eq!(scaled("group-commit"), in_turn);
    assert_eq!(incarnations(), [2, 2, 2]);
    assert!(scaled("speculative").starts_with("the running version is not compatible"));
    let client = file.replace(".toml", ".client.toml");
    assert_eq!(printed(&run(&["call", &client, "commit", "pay", "--timeout", "1min"])), "committed = true\n");

    // A process in `pid` stands for the single supervisor of release `6cdbc3ae`. No node is restarted beside it.
    let installed = dir.join(other).join("anabranch/orders");
    let mut old = Command::new("sleep").arg("600").current_dir(&installed).spawn().expect("sleep starts");
    let record = |file: &str| std::fs::write(installed.join(file), old.id().to_string()).expect("a pid file");
    record("pid");
    let before = incarnations();
    let refused = hosts.deploy(&[]);
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && error.contains("one supervisor runs all nodes"), "{error}");
    assert_eq!(incarnations(), before);

    // With `guard`, it stands for the idle script of release `91dbf975`, which does not prevent a rolling update.
    record("guard");
    assert!(!scaled("speculative").contains("not compatible"));
    printed(&hosts.deploy(&["--stop"]));
    assert!(!old.wait().expect("sleep exits").success(), "`--stop` has not stopped it");
    assert!(TcpStream::connect((other, 7000)).is_err(), "its node still runs");

    // Replicas that are new to an installation are started, but neither founded nor awaited.
    let replicated = |count: usize| {
        let all = Vec::from_iter((0..count).map(|slot| format!("{}:710{slot}", HOSTS[slot % 2])));
        let addresses = if count == 1 { format!("{all:?}") } else { format!("[{all:?}]") };
        let text = format!(
            "protocol = 'two_pc'\ninstallation = 'replicated'\ntls = 'tls'\nparams.patience = '1min'\n\
             roles.coordinator = {{ instances = 1, replicas = {count}, addresses = {addresses} }}\n\
             roles.participant = {{ instances = 1, addresses = ['{other}:7000'] }}\n"
        );
        std::fs::write(&file, text).expect("a deployment file");
        hosts.deploy(&[])
    };
    printed(&replicated(3));
    let grown = printed(&replicated(5));
    assert!(
        grown.contains("0d is not a voting member") && grown.contains(": coordinator.0c ready"),
        "{grown}"
    );
    assert_eq!(commit("pay by replicas"), "committed = true\n");
    let error = String::from_utf8(replicated(1).stderr).expect("text");
    assert!(error.contains("anabranch rescale") && error.contains("no node was stopped"), "{error}");
}
