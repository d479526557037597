//! The targets `ssh` and `systemd`, on three hosts that are containers with systemd and sshd. Root cannot log in.
//!
//! As on Debian, each host resolves its own name to 127.0.1.1. The name of a stopped host does not resolve at all. The
//! operator has a fourth container.

use crate::{eventually, must, prepare, sh};

const HOSTS: [&str; 3] = ["host1", "host2", "host3"];

/// Makes the container's own cgroups writable, and starts systemd.
const BOOT: &str = r#"grep " cgroup2\? " /proc/mounts | while read -r _ at _; do mount -o remount,bind,rw "$at"; done
    mount -o remount,bind,rw /sys/fs/cgroup
    printf "127.0.0.1 localhost\n127.0.1.1 %s\n" "$(uname -n)" >/etc/hosts
    exec /lib/systemd/systemd"#;

/// Dropping this removes the containers and their network.
struct Site {
    name: String,
    subnet: &'static str,
    dir: String,
}

impl Site {
    fn new(target: &str, subnet: &'static str, settings: &str) -> Site {
        let site = Site { name: format!("anabranch-test-{target}"), subnet, dir: prepare(target) };
        let (name, dir) = (&site.name, &site.dir);
        site.remove();
        must(&format!(
            "ssh-keygen -q -t ed25519 -N '' -f '{dir}/key' && docker network create --subnet {subnet}.0/24 {name}"
        ));
        // Unknown names are not looked up beyond the engine.
        let common = format!("--detach --network {name} --dns 127.0.0.1");
        must(&format!(
            "docker run {common} --name {name}-operator -v '{dir}:/work' -w /work anabranch-test-host sleep 3600"
        ));
        for (number, host) in (11..).zip(HOSTS) {
            must(&format!(
                "set -e; docker run {common} --name {name}-{host} --hostname {host} --network-alias {host} --ip {subnet}.{number} \
                     --cgroupns private --cap-add SYS_ADMIN --security-opt apparmor=unconfined --tmpfs /run --tmpfs /run/lock \
                     --env container=docker --stop-signal SIGRTMIN+3 anabranch-test-host sh -c '{BOOT}'
                 docker exec -i -u deployer {name}-{host} sh -c 'cd; mkdir .ssh; cat >.ssh/authorized_keys' <'{dir}/key.pub'"
            ));
        }
        site.run(
            "mkdir ~/.ssh; printf '%s\\n' 'IdentityFile /work/key' 'BatchMode yes' 'StrictHostKeyChecking no' 'LogLevel ERROR' \
             'User deployer' >~/.ssh/config",
        );
        site.write(settings);
        site.run("./program certify shop.toml");
        HOSTS.iter().for_each(|host| site.await_login(host));
        site
    }

    fn write(&self, settings: &str) {
        let role = |name: &str, port: u16| {
            format!(
                "[roles.{name}]\ninstances = 3\naddresses = {:?}\n",
                HOSTS.map(|host| format!("{host}:{port}"))
            )
        };
        let roles = [role("proposer", 7000), role("acceptor", 7001), role("replica", 7002)].concat();
        let text = format!(
            "protocol = 'multi_paxos'\ninstallation = 'shop'\ntls = 'tls'\n\
             gateway = {{ listen = 'host1:8080', token_file = 'token' }}\n{roles}{settings}\n"
        );
        std::fs::write(format!("{}/shop.toml", self.dir), text).unwrap();
        std::fs::write(format!("{}/token", self.dir), crate::load::TOKEN).unwrap();
    }

    /// Runs commands as the operator, and returns all their output.
    fn attempt(&self, commands: &str) -> Result<String, String> {
        let quoted = commands.replace('\'', r"'\''");
        sh(&format!("docker exec --env WAIT=120 {}-operator sh -ec '{quoted}' 2>&1", self.name))
    }

    #[track_caller]
    fn run(&self, commands: &str) -> String {
        self.attempt(commands).unwrap_or_else(|error| panic!("{error}"))
    }

    #[track_caller]
    fn fails(&self, commands: &str, words: &str) {
        let printed = self.attempt(commands).expect_err(commands);
        assert!(printed.contains(words), "{printed}");
    }

    fn await_login(&self, host: &str) {
        eventually("a host accepts logins", || self.attempt(&format!("ssh {host} true")).is_ok());
    }

    fn engine(&self, subcommand: &str, host: &str) {
        must(&format!("docker {subcommand} {}-{host}", self.name));
    }

    /// Writes the value of a key, and checks what it replaces.
    #[track_caller]
    fn swap(&self, before: &str, value: &str) {
        let printed = self.run(&format!(
            "./program call out/client.toml submit 'Put(\"key\", \"{value}\")' --timeout 1min"
        ));
        assert!(printed.contains(before), "{printed}");
    }

    /// The process ids of all nodes, once they are ready.
    fn processes(&self) -> Vec<u64> {
        let status = self.run("./program status out/client.toml --wait 2min --format json");
        let pid =
            |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["stats"]["pid"].as_u64().unwrap();
        status.lines().map(pid).collect()
    }

    fn gateway_listens(&self) {
        eventually("the gateway listens", || self.attempt("bash -c ': >/dev/tcp/host1/8080'").is_ok());
    }

    fn remove(&self) {
        let name = &self.name;
        let _ = sh(&format!(
            "docker rm -f {name}-operator {name}-host1 {name}-host2 {name}-host3; docker network rm {name}"
        ));
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.remove();
        if !std::thread::panicking() {
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }
}

pub fn ssh() {
    let site = Site::new("ssh", "10.91.0", "");
    let deploy = "./program deploy shop.toml --target ssh --out out";
    site.run(deploy);
    site.swap("None", "first");
    site.gateway_listens();

    // One host is sent a program that it cannot run.
    let running = site.processes();
    site.run(r#"echo 'case "$1 $2" in host3*program.new) head -c 999 | ssh "$@" ;; *) exec ssh "$@" ;; esac' >damage"#);
    site.write("[params]\nkeep = 5000");
    site.fails(&format!("{deploy} --ssh 'sh damage'"), "the program does not run on host3");
    assert_eq!(site.processes(), running);

    // The guards of `replace` need the operator's certificate, and the node's host.
    site.run(&format!("{deploy} acceptor.1 --stop; ssh host2 rm -r anabranch/shop/data/acceptor.1"));
    let replace = "ssh host2 'cd anabranch/shop && ./program replace deployment.toml acceptor.1'";
    site.fails(replace, "cannot be checked: tls/operator.pem");
    site.fails("./program replace out/client.toml acceptor.1", "is for clients");
    site.fails("./program replace shop.toml acceptor.1", "neither its address");
    let copy = |file: &str| format!("ssh host2 'cat >anabranch/shop/tls/{file}' <tls/{file}");
    site.fails(&format!("{}; {replace}", copy("operator.pem")), "cannot be checked: tls/client.pem");
    site.run(&format!("{}; {replace}; {deploy} acceptor.1", copy("client.pem")));
    let unchanged = site.processes().iter().zip(&running).filter(|(now, then)| now == then).count();
    assert_eq!(unchanged, running.len() - 1);

    // While one host is gone, another reboots. Its nodes are needed for a majority.
    site.engine("kill", "host3");
    site.engine("restart", "host2");
    site.await_login("host2");
    site.fails(deploy, "those that were stopped on the other hosts were started");
    site.swap("first", "second");

    // The host returns at another address, and is then needed for a majority.
    let name = &site.name;
    site.engine(&format!("network disconnect {name}"), "host3");
    site.engine(&format!("network connect --alias host3 --ip {}.23 {name}", site.subnet), "host3");
    site.engine("start", "host3");
    site.await_login("host3");
    site.run(&format!("{deploy} proposer.2 acceptor.2 replica.2"));
    site.processes();
    site.engine("kill", "host1");
    site.swap("second", "third");

    site.fails(&format!("{deploy} --stop"), "nodes may still run on these hosts:\n  host1:");
    site.fails("./program status out/client.toml", "0 of 9 nodes ready");
}

pub fn systemd() {
    let limits = "[roles.replica.resources]\ncpus = 0.75\n[resources]\ncpus = 0.5\nmemory = '512MiB'\n";
    let site = Site::new("systemd", "10.91.1", limits);
    let (generate, update) =
        ("./program deploy shop.toml --target systemd --out out", "SSH=ssh sh out/update.sh");
    site.fails(&format!("{generate}; sh out/update.sh"), "set SSH='ssh -l USER'");
    site.run(update);
    site.swap("None", "first");
    site.gateway_listens();

    // The kernel has the limits, in either version of cgroups.
    let limits_of = |node: &str| {
        let files = "cpu.cfs_quota_us memory.limit_in_bytes cpu.max memory.max";
        let find = format!(
            "find /sys/fs/cgroup -path \"*/shop@{node}.service/$file\" -exec cut -d \" \" -f 1 {{}} +"
        );
        site.run(&format!("ssh host2 'for file in {files}; do {find}; done'"))
    };
    assert_eq!(
        [limits_of("acceptor.1"), limits_of("replica.1")],
        ["50000\n536870912\n", "75000\n536870912\n"]
    );

    // After a reboot and after a power cut, the nodes start by themselves.
    site.engine("restart", "host2");
    site.engine("kill", "host1");
    site.swap("first", "second");
    site.engine("start", "host1");
    let running = site.processes();
    site.await_login("host1");

    site.run(&format!("{generate}; head -c 999 program >out/program"));
    site.fails(&format!("{update} restart"), "does not run on host1, so no node was stopped");
    assert_eq!(site.processes(), running);

    site.write("[params]\nkeep = 5000");
    let printed = site.run(&format!("echo >>program; {generate}; {update}"));
    assert!(printed.contains("\nupdating replica.2"), "the update is not a rolling one: {printed}");
    assert!(site.processes().iter().zip(&running).all(|(now, then)| now != then));
    assert!(!limits_of("replica.1").contains("75000"));
    site.run("ssh host3 /usr/local/lib/anabranch/shop/program.previous --version");
    site.swap("second", "third");

    site.run(&format!("{update} stop"));
    site.engine("restart", "host2");
    site.await_login("host2");
    site.fails("./program status out/client.toml", "0 of 9 nodes ready");
    site.run(&format!("{update} start"));
    site.swap("third", "fourth");

    // Two shards cannot replace the one, except by a rescale. That stops at a host that it cannot reach.
    site.run(
        r#"sed -e 's/multi_paxos/multi_paxos_sharded/; s/^instances = 3/&\npartitions = 2/' \
               -e '/^addresses/s/"\(host.\):700\(.\)"/&, "\1:710\2"/g' shop.toml >two.toml
           ./program certify two.toml"#,
    );
    let running = site.processes();
    let more = "./program deploy two.toml --target systemd --out more; SSH=ssh sh more/update.sh restart";
    site.fails(more, "so no node was stopped");
    site.run("./program rescale shop.toml --to two.toml --target systemd --out more");
    site.run(r#"echo 'case $* in host3*stop*) [ -e failed ] || { touch failed; exit 255; } ;; esac; exec ssh "$@"' >flaky"#);
    assert_eq!(site.processes(), running);
    site.fails("SSH='sh /work/flaky' sh more/rescale.sh", "the old nodes run again");
    site.swap("fourth", "fifth");
    site.run("SSH=ssh sh more/rescale.sh; cp more/client.toml out");
    assert_eq!(site.processes().len(), 18);
    site.swap("fifth", "sixth");

    // With `workers`, one unit replaces those of a host's nodes, on the same data.
    let update = "./program deploy two.toml --target systemd --out out; SSH=ssh sh out/update.sh";
    site.fails(
        &format!(
            "sed -i '1i workers = 2' two.toml; sed -i 's/\\(:7.0\\)[12]/\\10/g' two.toml; {update} rolling"
        ),
        "placed differently",
    );
    site.run(update);
    assert!(site.run(update).contains("\nupdating host3"));
    assert_eq!(
        site.run("ssh host2 ls /etc/systemd/system/multi-user.target.wants | grep shop@"),
        "shop@host2.service\n"
    );
    site.swap("sixth", "seventh");
    site.fails(
        &format!("sed -i s/host3/host2/g two.toml; {update} restart"),
        "host3 is no longer in `addresses`",
    );
}
