//! Emulated hosts for `--target ssh`: a network namespace and a home directory for each node, and one for the gateway.

use crate::load::TOKEN;
use crate::{must, network, program, protocol, sh};
use anabranch::deploy::Deployment;
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

pub const GATEWAY: &str = "10.90.0.2:8080";

/// Stands in for `ssh HOST COMMAND`. It links the program instead of copying it to each host.
const SSH: &str = r#"#!/bin/sh
export HOME="$(dirname "$0")/$1"
case "$2" in
*/program.new) cd && ln -sfn "$(readlink /proc/self/fd/0)" "${2##*> }" ;;
*) exec setsid nsenter --net="/run/netns/PREFIX-${1##*.}" sh -c "$2" ;;
esac
"#;

pub struct Hosts {
    pub dir: PathBuf,
    prefix: String,
    /// The last byte of the address of each role, instance and partition.
    numbers: BTreeMap<(String, u32, u32), u8>,
}

impl Hosts {
    /// `None` if this machine cannot emulate hosts.
    pub fn new(name: &str) -> Option<Hosts> {
        if let Err(missing) = sh("which ip nft nsenter setsid && unshare --net true") {
            eprintln!("SKIPPED: it takes root, `ip`, `nft`, `nsenter` and `setsid`: {missing}");
            return None;
        }
        let (dir, prefix) = (
            Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("rescale-{name}")),
            format!("rs{}", std::process::id()),
        );
        must(&format!("rm -rf {0} && mkdir -p {0}", dir.display()));
        fs::write(dir.join("ssh"), SSH.replace("PREFIX", &prefix)).unwrap();
        fs::write(dir.join("token"), TOKEN).unwrap();
        network::add_bridge(&prefix, "10.90.0");
        let mut hosts = Hosts { dir, prefix, numbers: BTreeMap::new() };
        hosts.address("gateway", 0, 0);
        Some(hosts)
    }

    /// The host of a node, which is created on first use. The first partition stays on the host of its instance.
    pub fn address(&mut self, role: &str, instance: u32, partition: u32) -> String {
        let next = self.numbers.len() as u8 + 2;
        let number = *self.numbers.entry((role.into(), instance, partition)).or_insert(next);
        let address = format!("10.90.0.{number}");
        if number == next {
            network::add_machine(&self.namespace(&address), &self.prefix, &address);
            fs::create_dir(self.dir.join(&address)).unwrap();
        }
        address
    }

    pub fn namespace(&self, address: &str) -> String {
        format!("{}-{}", self.prefix, address.rsplit('.').next().unwrap())
    }

    /// Writes `NAME.toml` for roles with these instances and partitions, and issues its certificates.
    pub fn file(
        &mut self,
        name: &str,
        protocol_name: &str,
        roles: &[(&str, u32)],
        partitions: u32,
        rest: &str,
    ) {
        let mut text = format!(
            "protocol = '{protocol_name}'\ntls = 'tls'\ndurability = 'group-commit'\nevents_dir = 'events'\n\
             gateway = {{ listen = '{GATEWAY}', token_file = 'token' }}\n{rest}\n"
        );
        let protocol = protocol(protocol_name).unwrap();
        for (role, info) in protocol.roles.iter().zip(protocol.role_infos) {
            let whole = info.whole.map_or(*role, |whole| protocol.roles[usize::from(whole)]);
            let instances = roles.iter().find(|(name, _)| *name == whole).unwrap().1;
            let nodes = (0..instances)
                .flat_map(|instance| (0..partitions).map(move |partition| (instance, partition)));
            let addresses = Vec::from_iter(
                nodes.map(|(instance, partition)| self.address(role, instance, partition) + ":7000"),
            );
            let instances =
                if info.whole.is_none() { format!("instances = {instances}\n") } else { String::new() };
            text +=
                &format!("[roles.{role}]\n{instances}partitions = {partitions}\naddresses = {addresses:?}\n");
        }
        fs::write(self.dir.join(format!("{name}.toml")), text).unwrap();
        self.run(name, &format!("certify {name}.toml")).unwrap();
    }

    pub fn load(&self, name: &str) -> Deployment {
        let path = self.dir.join(format!("{name}.toml"));
        let table: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
        Deployment::load(&path, protocol(table["protocol"].as_str().unwrap()).unwrap()).unwrap()
    }

    /// The program of the deployment `name`, with these arguments.
    fn command(&self, name: &str, arguments: &str) -> Command {
        let mut command = Command::new(program(&self.dir, &self.load(name).protocol));
        command.current_dir(&self.dir).args(arguments.split(' '));
        if arguments.contains("--target ssh") {
            command.arg("--ssh").arg(format!("sh {}", self.dir.join("ssh").display()));
        }
        command
    }

    pub fn run(&self, name: &str, arguments: &str) -> Result<String, String> {
        let output = self.command(name, arguments).output().unwrap();
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(printed) } else { Err(printed) }
    }

    /// Kills the command a moment after it has announced `step`. Returns whether it got that far.
    pub fn kill_at(&self, name: &str, arguments: &str, step: &str, delay: Duration) -> bool {
        let mut child =
            self.command(name, arguments).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
        let mut printed = String::new();
        let is_reached = lines.any(|line| {
            printed += &format!("{line}\n");
            line == step
        });
        std::thread::sleep(delay);
        if is_reached {
            child.kill().unwrap();
        }
        assert!(child.wait().unwrap().success() || is_reached, "before `{step}`:\n{printed}");
        is_reached
    }

    /// Kills the processes of some hosts whose command line contains `word`.
    pub fn kill(&self, is_chosen: impl Fn(u8) -> bool, word: &str) {
        for number in self.numbers.values().filter(|number| is_chosen(**number)) {
            for pid in sh(&format!("ip netns pids {}-{number}", self.prefix)).unwrap_or_default().lines() {
                let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
                if String::from_utf8_lossy(&line).contains(word) {
                    let _ = sh(&format!("kill -9 {pid}"));
                }
            }
        }
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        // A supervisor may restart a node before it is killed itself.
        (0..2).for_each(|_| self.kill(|_| true, ""));
        for number in self.numbers.values() {
            let _ = sh(&format!("ip link del {0}-{number}; ip netns del {0}-{number}", self.prefix));
        }
        let _ = sh(&format!("ip link del {}", self.prefix));
        if !std::thread::panicking() {
            let _ = fs::remove_dir_all(&self.dir);
        }
    }
}
