//! A service under Compose, with TLS and group commit, goes from its original protocol to a scaled one. Its containers are
//! then killed, paused and disconnected, it is updated, and it gets twice the partitions or shards. Finally
//! it moves to hosts with workers.
//!
//! All the while, half of the clients use the gateway's container. The others use a gateway on the host, whose client
//! reaches the nodes through their published ports.

use crate::load::{Load, Operation, Outcome, TOKEN, Workload};
use crate::{ROOT, checks, eventually, must, prepare, sh};
use anabranch_verifier::random::Rng;
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use toml::{Table, Value};

/// The durations of faults. The last one outlasts the timeout of a silent connection.
const LENGTHS_MS: [u64; 4] = [0, 300, 1500, 6000];

struct Case {
    /// The protocol, and the suffix of its checked-in scaled form.
    original: &'static str,
    suffix: &'static str,
    instances: &'static [(&'static str, i64)],
    /// A setting that differs after the update.
    params: [&'static str; 2],
    workload: Workload,
    /// The gateway in a container, and the one on the host.
    gateways: [&'static str; 2],
}

/// A Compose project. Dropping it removes its containers, volumes and images.
struct Project {
    case: Case,
    name: String,
    dir: String,
    gateway: Option<Child>,
}

impl Project {
    /// A shell command in the project's directory, with a umask that would hide its files from the nodes.
    fn shell(&self, commands: &str) -> String {
        format!(
            "set -e; cd '{}'; umask 027; export BASE_IMAGE=anabranch-test-base WAIT=120; {commands}",
            self.dir
        )
    }

    fn run(&self, commands: &str) -> String {
        must(&self.shell(commands))
    }

    /// Puts the scaled program at `scaled`, and returns its deployment file.
    fn scale(&self) -> Table {
        let Case { original, suffix, instances, .. } = self.case;
        let source = format!("{ROOT}/protocols/{original}");
        if std::env::var_os("ANABRANCH_SCALE").is_none() {
            self.run("ln program scaled");
            let mut file: Table = fs::read_to_string(format!("{source}/src/{original}_{suffix}.toml"))
                .unwrap()
                .parse()
                .unwrap();
            resize(&mut file, |_| 2);
            return file;
        }
        let sizes =
            String::from_iter(instances.iter().map(|(role, count)| format!("instances.{role} = {count}\n")));
        let workload = fs::read_to_string(format!("{source}/workload.toml")).unwrap();
        let requests = &workload[workload.find("[[request]]").unwrap()..];
        fs::write(format!("{}/workload.toml", self.dir), format!("durability = 'off'\n{sizes}{requests}"))
            .unwrap();
        let assumed = if suffix == "sharded" { "--assume commute" } else { "" };
        let printed = self.run(&format!(
            "'{}' scale '{source}/src/lib.rs' --nodes 12 --workload workload.toml {assumed} --out crate
             export CARGO_TARGET_DIR=\"$PWD/../containers-target\"
             cargo build --release --manifest-path crate/Cargo.toml --features anabranch-cli/tls,anabranch-cli/gateway
             cp \"$CARGO_TARGET_DIR/release/$(basename crate/*.plan.toml .plan.toml)\" scaled",
            env!("CARGO_BIN_EXE_anabranch")
        ));
        println!("{printed}");
        self.run("cat crate/$(basename crate/*.plan.toml .plan.toml).toml").parse().unwrap()
    }

    /// Writes `NAME.toml` with the roles of `file`, and issues its certificates.
    fn write(&self, name: &str, program: &str, file: &Table, params: &str) {
        let mut table: Table = format!(
            "installation = '{}'\ntls = 'tls'\ndurability = 'group-commit'\nevents_dir = 'events'\nparams.{params}\n\
             gateway = {{ listen = '{}', token_file = 'token' }}\nresources = {{ cpus = 0.5, memory = '512MiB' }}",
            self.name, self.case.gateways[0]
        )
        .parse()
        .unwrap();
        table.extend(["protocol", "roles"].map(|key| (key.to_string(), file[key].clone())));
        for (role, count) in self.case.instances {
            table["roles"][*role].as_table_mut().unwrap().insert("instances".into(), (*count).into());
        }
        fs::write(format!("{}/{name}.toml", self.dir), table.to_string()).unwrap();
        self.run(&format!("./{program} certify {name}.toml"));
    }

    /// Starts the gateway on the host, as a client of the installation in the directory `out`.
    fn start_gateway(&mut self, program: &str, out: &str) {
        self.stop_gateway();
        let address = self.case.gateways[1];
        let command = format!(
            "exec ./{program} gateway {out}/client.toml --http {address} --token-file token 2>>gateway.log"
        );
        self.gateway = Some(Command::new("sh").args(["-c", &self.shell(&command)]).spawn().unwrap());
    }

    fn stop_gateway(&mut self) {
        if let Some(mut gateway) = self.gateway.take() {
            let _ = gateway.kill();
            let _ = gateway.wait();
        }
    }

    /// The names of the nodes' containers.
    fn containers(&self) -> Vec<String> {
        let filter = format!("label=com.docker.compose.project={}", self.name);
        let all = must(&format!("docker ps --all --filter {filter} --format '{{{{.Names}}}}' | sort"));
        all.lines().filter(|name| !name.contains("gateway")).map(String::from).collect()
    }

    fn inspect(&self, container: &str, fields: &str) -> String {
        must(&format!("docker inspect --format '{fields}' {container}")).trim().into()
    }

    fn fault(&self, turn: usize, rng: &mut Rng) {
        let (container, network) = (rng.pick(&self.containers()).clone(), format!("{}_nodes", self.name));
        let address = self.inspect(&container, "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}");
        let (begin, end) = match turn % 4 {
            // The engine restarts the container by itself.
            0 => (format!("kill -9 {}", self.inspect(&container, "{{.State.Pid}}")), "true".into()),
            1 => (format!("docker pause {container}"), format!("docker unpause {container}")),
            2 => (
                format!("docker network disconnect {network} {container}"),
                format!("docker network connect --ip {address} {network} {container}"),
            ),
            _ => (format!("docker kill {container}"), format!("docker start {container}")),
        };
        let length = LENGTHS_MS[(turn + turn / 4) % 4];
        println!("{begin} ({container}) for {length} ms");
        // With cgroup v1, runc can fail to freeze a busy container. It then thaws it, and the caller must retry.
        eventually(&begin, || match sh(&begin) {
            Err(error) if error.contains("unable to freeze") => false,
            Err(error) => panic!("{error}"),
            Ok(_) => true,
        });
        std::thread::sleep(Duration::from_millis(length));
        must(&end);
    }

    /// Kills a command when it announces `step`.
    fn kill_at(&self, command: &str, step: &str) {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", &self.shell(&format!("exec {command}"))])
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut child = shell.spawn().unwrap();
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
        assert!(lines.any(|line| line == step), "`{command}` ended before `{step}`");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    fn remove(&self) {
        let (name, filter) = (&self.name, format!("--filter label=com.docker.compose.project={}", self.name));
        let _ = sh(&format!(
            "docker ps -aq {filter} | xargs -r docker rm -f; docker volume ls -q {filter} | xargs -r docker volume rm
             docker network rm {name}_nodes; docker images --format '{{{{.Repository}}}}:{{{{.Tag}}}}' {name} | xargs -r docker rmi"
        ));
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        self.stop_gateway();
        if std::thread::panicking() {
            for container in self.containers() {
                eprintln!(
                    "{container}:\n{}",
                    sh(&format!("docker logs --tail 10 {container} 2>&1")).unwrap_or_default()
                );
            }
        } else {
            let _ = fs::remove_dir_all(&self.dir);
        }
        self.remove();
    }
}

/// Changes the number of partitions of each partitioned role.
fn resize(file: &mut Table, size: impl Fn(i64) -> i64) {
    for (_, role) in file["roles"].as_table_mut().unwrap() {
        role.get_mut("partitions")
            .into_iter()
            .for_each(|count| *count = size(count.as_integer().unwrap()).into());
    }
}

/// Returns what the clients were told, and the project, which still runs.
fn scenario(case: Case) -> (Vec<Operation>, Project) {
    let name = format!("anabranch-test-{}", case.original.replace('_', "-"));
    let mut project = Project { dir: prepare(case.original), name, case, gateway: None };
    let Case { original, params: [before, after], workload, gateways, instances, .. } = project.case;
    project.remove();
    project.run(&format!("printf {TOKEN} >token"));
    let mut scaled = project.scale();
    let roles =
        Table::from_iter(instances.iter().map(|(role, _)| (role.to_string(), Value::from(Table::new()))));
    let file = Table::from_iter([("protocol".into(), original.into()), ("roles".into(), roles.into())]);
    project.write("one", "program", &file, before);
    project.run("./program deploy one.toml --target compose --out one; sh one/update.sh");
    project.start_gateway("program", "one");
    let load = Load::start(&gateways, workload);
    load.is_served();

    project.write("two", "scaled", &scaled, before);
    project.run("./scaled rescale one.toml --to two.toml --target compose --out two");
    project.start_gateway("scaled", "two");
    load.is_served();
    let all = project.containers();
    assert_eq!(
        project.inspect(&all[0], "{{.HostConfig.NanoCpus}} {{.HostConfig.Memory}}"),
        "500000000 536870912"
    );

    let mut rng = Rng::part(3, 0);
    for turn in 0..std::env::var("ANABRANCH_FAULTS").map_or(8, |count| count.parse().unwrap()) {
        project.fault(turn, &mut rng);
        project.run("./scaled status two/client.toml --wait 2min");
        load.is_served();
    }

    // A program that does not run stops no node.
    let starts = || project.inspect(&all.join(" "), "{{.State.StartedAt}}");
    let first_starts = starts();
    project.run("./scaled deploy two.toml --target compose --out broken --image anabranch-test-broken; head -c 999 scaled >broken/scaled");
    let printed =
        sh(&project.shell("trap 'docker rmi anabranch-test-broken' EXIT; sh broken/update.sh restart"))
            .unwrap_err();
    assert!(printed.contains("so no node was stopped") && starts() == first_starts, "{printed}");

    // Nor does a port that is taken.
    let taken = gateways[1];
    project.run(&format!("cp two.toml taken.toml; echo \"[compose]\npublish = '{taken}'\" >>taken.toml"));
    let printed =
        sh(&project.shell("./scaled deploy taken.toml --target compose --out taken; sh taken/update.sh"))
            .unwrap_err();
    assert!(printed.contains("A port cannot be published") && starts() == first_starts, "{printed}");

    // Nor do more CPUs than the host has.
    project.run("sed 's/^cpus = .*/cpus = 9999/' two.toml >large.toml");
    let printed =
        sh(&project
            .shell("./scaled deploy large.toml --target compose --out large; sh large/update.sh restart"))
        .unwrap_err();
    assert!(printed.contains("A CPU limit cannot be applied") && starts() == first_starts, "{printed}");

    project.write("two", "scaled", &scaled, after);
    let printed = project.run("./scaled deploy two.toml --target compose --out two; sh two/update.sh");
    assert!(printed.contains("\nupdating the gateway"), "the update is not a rolling one: {printed}");
    assert!(starts().lines().zip(first_starts.lines()).all(|(now, then)| now != then));
    load.is_served();

    // The gateway on the host keeps its file, and follows.
    resize(&mut scaled, |count| 2 * count);
    project.write("four", "scaled", &scaled, after);
    let rescale = "./scaled rescale two.toml --to four.toml --target compose --out four";
    project.kill_at(rescale, "importing");
    project.run(rescale);
    assert!(project.containers().len() > all.len());
    load.is_served();

    // Three hosts with workers need the data of the nodes' volumes, which only a rescale moves.
    project.run("{ echo 'workers = 2'; cat four.toml; } >hosts.toml; ./scaled place hosts.toml 127.0.0.2 127.0.0.3 127.0.0.4");
    let update = "./scaled deploy hosts.toml --target compose --out hosts; sh hosts/update.sh";
    let printed = sh(&project.shell(update)).unwrap_err();
    assert!(printed.contains("so no node was stopped"), "{printed}");
    project.run("./scaled rescale four.toml --to hosts.toml --target compose --out hosts");
    project.start_gateway("scaled", "hosts");
    assert!(project.containers().iter().all(|name| name.contains("-host-127-")));
    load.is_served();
    assert!(project.run(update).contains("\nupdating host-127-0-0-3"));
    project.fault(0, &mut rng);
    project.run("./scaled status hosts/client.toml --wait 2min");
    load.is_served();
    (load.finish(), project)
}

pub fn two_pc() {
    let (operations, project) = scenario(Case {
        original: "two_pc",
        suffix: "scaled",
        instances: &[("coordinator", 1), ("participant", 2)],
        params: ["patience = '2s'", "patience = '3s'"],
        workload: checks::commits,
        gateways: ["127.0.0.1:9180", "127.0.0.1:9181"],
    });
    let applied = |participant: u32| {
        let volumes =
            must(&format!("docker volume ls -q --filter label=com.docker.compose.project={}", project.name));
        let mounts =
            String::from_iter(volumes.lines().map(|volume| format!("-v {volume}:/all/{volume}:ro ")));
        let command = format!("cat /all/*/events/participant.{participant}.*");
        checks::payloads(&must(&format!(
            "docker run --rm --network none {mounts} anabranch-test-base sh -c '{command}'"
        )))
    };
    let is_acknowledged =
        |one: &&Operation| matches!(&one.outcome, Outcome::Response(reply) if reply["committed"] == true);
    // Decisions may still be on their way.
    let mut both = [0, 1].map(applied);
    for _ in 0..20 {
        let mut acknowledged = operations.iter().filter(is_acknowledged);
        if both[0] == both[1]
            && acknowledged.all(|one| both[0].contains(&checks::text(&one.arguments["payload"]).unwrap()))
        {
            break;
        }
        std::thread::sleep(Duration::from_secs(1));
        both = [0, 1].map(applied);
    }
    checks::check_commits(&operations, &both);
    eventually("the health checks pass", || {
        project
            .inspect(&project.containers().join(" "), "{{.State.Health.Status}}")
            .lines()
            .all(|it| it == "healthy")
    });
}

pub fn multi_paxos() {
    let (operations, project) = scenario(Case {
        original: "multi_paxos",
        suffix: "sharded",
        instances: &[("proposer", 2), ("acceptor", 3), ("replica", 1)],
        params: ["keep = 10000", "keep = 5000"],
        workload: checks::commands,
        gateways: ["127.0.0.1:9182", "127.0.0.1:9183"],
    });
    checks::check_commands(operations, project.case.gateways[1]);
}

/// Each role has one instance, so only its replicas keep the acknowledged writes.
pub fn replicas() {
    const ROLES: [&str; 3] = ["proposer", "acceptor", "replica"];
    let workload: Workload = checks::commands;
    let gateways = ["127.0.0.1:9184", "127.0.0.1:9185"];
    let role = |(role, port): (&&str, u16)| {
        let addresses = [0, 1, 2].map(|slot| format!("127.0.0.1{slot}:{port}"));
        format!("roles.{role} = {{ instances = 1, replicas = 3, addresses = [{addresses:?}] }}\n")
    };
    let roles = String::from_iter(ROLES.iter().zip(7000..).map(role));
    let file: Table = format!("protocol = 'multi_paxos'\n{roles}").parse().unwrap();
    for params in [["keep = 10000", "keep = 5000"], ["keep = 10000\nworkers = 3", "keep = 5000\nworkers = 3"]]
    {
        let case = Case { original: "multi_paxos", suffix: "", instances: &[], params, workload, gateways };
        let name = "anabranch-test-replicas".to_string();
        let mut project = Project { dir: prepare("replicas"), name, case, gateway: None };
        let update = "./program deploy d.toml --target compose --out out; sh out/update.sh";
        project.remove();
        project.write("d", "program", &file, params[0]);
        project.run(&format!("printf {TOKEN} >token; {update}"));
        project.start_gateway("program", "out");
        let load = Load::start(&gateways, workload);
        for role in ROLES {
            load.is_served();
            let status = project.run("./program status out/client.toml --wait 2min --format json");
            let rows = status.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
            let mut group = rows.filter(|row| row["node"].as_str().unwrap().starts_with(role));
            let slot = group.find_map(|row| row["stats"]["replica"]["primary"].as_u64()).unwrap();
            let service = match params[0].contains("workers") {
                true => format!("host-127-0-0-1{slot}"),
                false => format!("{role}.0{}", char::from(b'a' + slot as u8)),
            };
            project.run(&format!("cd out; docker compose kill {service}"));
            load.is_served();
            project.run(&format!("cd out; docker compose start {service}"));
        }
        project.write("d", "program", &file, params[1]);
        assert!(project.run(update).contains("\nupdating the gateway"), "the update is not a rolling one");
        load.is_served();
        checks::check_commands(load.finish(), gateways[1]);
        let single = String::from_iter(ROLES.map(|role| format!("roles.{role}.instances = 1\n")));
        project.write(
            "d",
            "program",
            &format!("protocol = 'multi_paxos'\n{single}").parse().unwrap(),
            params[1],
        );
        let printed = sh(&project.shell(update)).unwrap_err();
        assert!(
            printed.contains("anabranch rescale") && printed.contains("no node was stopped"),
            "{printed}"
        );
    }
}
