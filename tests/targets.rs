//! The files and scripts that `deploy --target` writes for a scaled protocol.

use crate::workdir::Workdir;

pub const PAXOS: &str = "protocol = 'multi_paxos_scaled'
tls = 'keys'
storage = 'log://logs/main.toml'
environment.TOKEN = 'a \"{name}\" $HOME'
roles.proposer = { instances = 2, addresses = ['localhost:7000', '127.0.0.2:7000'] }
roles.proxy.addresses = ['127.0.0.3:7000', '127.0.0.4:7000']
roles.acceptor = { instances = 3, partitions = 2, addresses = [
    'localhost:7001', '127.0.0.2:7001', '127.0.0.3:7001', '127.0.0.4:7001', '127.0.0.5:7001', '127.0.0.6:7001'] }
roles.arbiter.addresses = ['localhost:7002', '127.0.0.3:7002', '127.0.0.3:7003']
roles.replica = { instances = 3, addresses = ['localhost:7004', '127.0.0.3:7004', '127.0.0.5:7004'] }
";

/// A directory with [`PAXOS`] as the installation `shop`, and the files that it refers to.
pub fn shop() -> Workdir {
    let dir = Workdir::new();
    dir.write("shop.toml", &format!("installation = 'shop'\n{PAXOS}"));
    dir.write(
        "logs/main.toml",
        "protocol = 'log'\ntls = 'tls'\nroles.store = { instances = 1, addresses = ['log.invalid:7000'] }",
    );
    dir.run("anabranch certify shop.toml; cp -r keys logs/tls");
    dir
}

#[test]
fn referenced_files_travel_and_host_names_stay() {
    let dir = shop();
    let printed = dir.run("anabranch deploy shop.toml --target systemd --out out");
    assert!(
        printed.contains("127.0.0.3 holds nodes of acceptor.1 and acceptor.2")
            && printed.contains("on localhost:"),
        "{printed}"
    );
    let table = |file| dir.read(file).parse::<toml::Table>().unwrap();
    let [nodes, client, storage] = ["out/deployment.toml", "out/client.toml", "out/storage.toml"].map(table);
    for file in [&nodes, &client] {
        assert_eq!(file["roles"]["proposer"]["addresses"][0].as_str(), Some("localhost:7000"));
        assert_eq!(
            [file["name"].as_str(), file["storage"].as_str()],
            [Some("shop"), Some("log://storage.toml")]
        );
    }
    assert_eq!(nodes["data_dir"].as_str(), Some("/var/lib/anabranch/shop"));
    assert!(nodes.contains_key("environment") && !client.contains_key("environment"));
    assert_eq!([storage["name"].as_str(), storage["tls"].as_str()], [Some("main"), Some("storage-tls")]);
    assert_eq!(dir.run("ls out/storage-tls; find out -name '*.key'"), "authority.pem\nclient.pem\n");

    dir.write("plain.toml", PAXOS);
    assert!(dir.run("anabranch deploy plain.toml --target systemd --out out").contains("installation = "));
    assert!(
        dir.read("out/multi-paxos-scaled@.service").contains("StateDirectory=anabranch/multi-paxos-scaled\n")
    );
    dir.fails("anabranch deploy out/deployment.toml --target systemd --out out", "would be overwritten");
}

#[test]
fn bad_settings_are_refused_with_a_remedy() {
    let dir = shop();
    for (line, target, words) in [
        ("installation = 'My Shop'", "systemd", "d.toml:1:16: \"My Shop\" cannot name an installation"),
        ("compose.subnet = '10.1.2.3/16'", "compose", "is not a subnet"),
        ("compose.subnet = '10.1.2.0/28'", "compose", "too small for 16 nodes"),
        ("environment.PORT = 1", "compose", "expected a string"),
        ("compose.publish = 17000", "compose", "is not an IPv4 address with a port"),
        ("compose.publish = '127.0.0.1:65530'", "compose", "fewer than 16 ports"),
        ("resources.cpus = 0", "systemd", "d.toml:1:18: 0 is not a number of CPUs"),
        ("resources.cpus = -1", "systemd", "-1 is not a number of CPUs"),
        ("resources.cpus = nan", "systemd", "is not a number of CPUs"),
        ("resources.memory = 512", "compose", "memory = \"512MiB\""),
        ("resources.memory = '1MiB'", "compose", "at least 6 MiB"),
    ] {
        dir.write("d.toml", &format!("{line}\n{PAXOS}"));
        dir.fails(&format!("anabranch deploy d.toml --target {target} --out out"), words);
    }
    dir.write("logs/main.toml", "protocol = 'log'\nroles.store.instances = 3");
    dir.fails("anabranch deploy shop.toml --target compose --out out", "deploy the log service first");
}

#[test]
fn limits_reach_each_target_but_no_node_or_client() {
    let dir = shop();
    let text = dir
        .read("shop.toml")
        .replace("instances = 3, partitions = 2,", "instances = 3, partitions = 2, resources.cpus = 2,");
    dir.write("shop.toml", &format!("{text}resources = {{ cpus = 0.25, memory = '1GiB' }}"));
    // The sequencers inherit the limit of the acceptors.
    for (target, file, special, count, common) in [
        ("compose", "compose.yaml", "cpus: 2\n    mem_limit: 1073741824", 9, "cpus: 0.25\n"),
        ("systemd", "install.sh", " CPUQuota=200% MemoryMax=1073741824", 9, "limit arbiter.2 "),
        ("systemd", "shop@.service", "200%", 0, "CPUQuota=25%\nMemoryMax=1073741824\n"),
        (
            "kubernetes",
            "kubernetes.yaml",
            "limits:\n              cpu: 2000m\n              memory: 1073741824",
            4,
            "requests:\n              cpu: 250m\n",
        ),
    ] {
        dir.run(&format!("umask 077; anabranch deploy shop.toml --target {target} --out {target}"));
        let text = dir.read(&format!("{target}/{file}"));
        assert!(text.matches(special).count() == count && text.contains(common), "{text}");
        assert_eq!(
            dir.run(&format!("cd {target}; ! grep resources *.toml; stat -c %a deployment.toml tls/a*y.pem")),
            "644\n644\n"
        );
    }
    dir.fails("anabranch deploy shop.toml --target ssh --ssh false", "`resources` are not applied");
}

#[test]
fn a_role_without_addresses_is_named() {
    let dir = shop();
    dir.run("sed -i /roles.arbiter/d shop.toml");
    for command in ["node shop.toml replica.0", "deploy shop.toml replica.0", "deploy shop.toml --target ssh"]
    {
        dir.fails(&format!("anabranch {command}"), "which has none for `arbiter`");
    }
}

#[test]
fn compose_builds_once_and_updates_one_instance_at_a_time() {
    let dir = shop();
    dir.run("echo \"compose.subnet = '172.30.4.0/24'\" >>shop.toml; anabranch deploy shop.toml --target compose --out out");
    let compose = dir.read("out/compose.yaml");
    assert_eq!([compose.matches("build:").count(), compose.matches("./tls/arbiter.1.pem").count()], [1, 1]);
    assert!(
        compose.contains("subnet: 172.30.4.0/24") && compose.contains("ipv4_address: 172.30.4.25"),
        "{compose}"
    );

    // Stub programs record the order of the script's commands.
    dir.write("bin/docker", "#!/bin/sh\ncase $* in ps*) cat ../installed ;; volume*) cat ../volumes ;; *--check) cat ../fits ;; *find*) echo node ;; *status*) echo status ;; *--version) echo check ;; *) echo \"$@\" ;; esac\n");
    dir.run("chmod +x bin/*; echo volume >volumes; touch fits");
    let update = |installed: &str| {
        dir.write("installed", installed);
        dir.attempt("sh out/update.sh").1
    };
    let stamp = compose
        .lines()
        .find_map(|line| line.trim().strip_prefix("anabranch.stamp: "))
        .unwrap()
        .trim_matches('"');
    let (agreed, version) = stamp.split_once(' ').unwrap();
    let group = "acceptor.1.0 acceptor.1.1 arbiter.1";
    let step = format!(
        "status\nupdating acceptor.1\ncompose stop {group}\ncompose up -d --no-build {group}\nstatus\n"
    );
    for compatible in [format!("={stamp}\n"), format!("={agreed} 0123 {version}\n")] {
        let printed = update(&compatible);
        assert!(printed.contains(&step) && !printed.contains("down"), "{printed}");
    }
    for incompatible in
        [String::new(), format!("={stamp}\n={agreed} 0123\n"), format!("=0123 {version}\n={stamp}\n")]
    {
        let printed = update(&incompatible);
        assert!(
            printed.ends_with("check\ncompose down --remove-orphans\ncompose up -d --no-build\nstatus\n"),
            "{printed}"
        );
    }
    assert!(update("=\n").trim_end().ends_with("`sh update.sh restart` otherwise."));
    dir.run("rm fits");
    for installed in [String::new(), format!("={stamp}\n")] {
        let printed = update(&installed);
        assert!(
            printed.ends_with("so no node was stopped.\n") && !printed.contains("compose stop"),
            "{printed}"
        );
    }
    dir.write("volumes", "");
    assert!(update("").contains("init /etc/anabranch/deployment.toml acceptor.0.0\n"));
    dir.run("rm out/tls/proxy.1.pem");
    let printed = update("");
    assert!(printed.starts_with("tls/proxy.1.pem is missing") && !printed.contains("down"), "{printed}");
}

/// [`PAXOS`] on three hosts with two workers each.
pub const WORKERS: &str = "protocol = 'multi_paxos_scaled'
tls = 'keys'
workers = 2
roles.proposer = { instances = 2, addresses = ['127.0.0.2:8000', '127.0.0.3:8000'] }
roles.proxy.addresses = ['127.0.0.2:8005', '127.0.0.3:8005']
roles.acceptor = { instances = 3, partitions = 2, addresses = [
    '127.0.0.2:8000', '127.0.0.2:8005', '127.0.0.3:8000', '127.0.0.3:8005', '127.0.0.4:8000', '127.0.0.4:8005'] }
roles.arbiter.addresses = ['127.0.0.2:8000', '127.0.0.3:8000', '127.0.0.4:8000']
roles.replica = { instances = 3, addresses = ['127.0.0.2:8005', '127.0.0.3:8005', '127.0.0.4:8005'] }
";

#[test]
fn with_workers_a_host_is_one_unit_container_or_pod() {
    let dir = shop();
    dir.write("w.toml", &format!("installation = 'shop'\ngateway.listen = '127.0.0.2:8080'\n{WORKERS}"));
    for target in ["systemd", "compose", "kubernetes"] {
        let printed = dir.run(&format!(
            "anabranch deploy w.toml --target {target} --out {target}; sh -n {target}/update.sh"
        ));
        assert!(printed.contains("one host at a time") && !printed.contains("anabranch place"), "{printed}");
        assert!(dir.read(&format!("{target}/client.toml")).contains("workers = 2"));
    }
    for (file, text, count) in [
        (
            "systemd/update.sh",
            "systemctl stop shop@127.0.0.3\non 127.0.0.3 systemctl enable --now shop@127.0.0.3\nwait_ready",
            1,
        ),
        ("compose/compose.yaml", "  host-127-0-0-4:\n", 2),
        ("compose/compose.yaml", ":7001\"\n", 3),
        ("compose/compose.yaml", "./tls/arbiter.1.pem", 1),
        ("kubernetes/kubernetes.yaml", "podAntiAffinity", 3),
        ("kubernetes/kubernetes.yaml", "cpu: 500m\n              memory: 256Mi", 3),
        ("kubernetes/kubernetes.yaml", "- key: arbiter.1.pem", 1),
        ("kubernetes/update.sh", "\nrecreate shop-host-127-0-0-3-0\nwait_ready", 1),
    ] {
        assert_eq!(dir.read(file).matches(text).count(), count, "{text} in {}", dir.read(file));
    }
    assert!(dir.read("compose/gateway/deployment.toml").contains("workers = 2"));
    let unplaced = "protocol = 'two_pc'\ninsecure = true\nworkers = 2\nroles.coordinator.instances = 1\nroles.participant.instances = 2";
    dir.write("one.toml", unplaced);
    dir.run("anabranch deploy one.toml --target compose --out one");
    assert!(dir.read("one/compose.yaml").ends_with("\nvolumes:\n  host-local:\n"));

    let changed = |edit: &str| {
        format!("sed '{edit}' w.toml >d.toml; anabranch deploy d.toml --target systemd --out out")
    };
    assert!(dir.run(&changed("s/workers = 2/workers = 1/")).contains("127.0.0.4 has 2 ports"));
    assert!(dir.run(&changed("s/0.0.4/0.0.3/g")).contains("`anabranch place` with at least 3 hosts"));
    dir.fails(&changed("s/partitions = 2/&, resources.cpus = 1/"), "`acceptor` cannot have `resources`");
    dir.fails("anabranch deploy shop.toml --target compose --out compose", "gets a new, empty volume");

    // In this stub, `held` names the volume with the data of acceptor.2.0.
    dir.write("bin/docker", "#!/bin/sh\ncase $* in ps*) ;; volume*) cat ../held ;; *find*) echo /data/acceptor.2.0/node ;; compose*) echo \"$@\" ;; esac\n");
    let update = |held: &str| format!("chmod +x bin/*; echo {held} >held; sh compose/update.sh");
    assert!(
        dir.run(&update(""))
            .contains("-T host-127-0-0-4 init /etc/anabranch/deployment.toml acceptor.2.0 acceptor.2.1")
    );
    assert!(!dir.run(&update("shop_host-127-0-0-4")).contains("init"));
    dir.fails(&(update("shop_host-127-0-0-4") + " rolling"), "placed differently or incompatible");
    for held in ["shop_acceptor.2.0", "shop_host-127-0-0-9"] {
        dir.fails(
            &update(held),
            &format!("is in {held}, not in shop_host-127-0-0-4, so no node was stopped"),
        );
    }
}

#[test]
fn each_replica_has_a_host_of_its_own_and_restarts_alone() {
    let dir = Workdir::new();
    let file = "protocol = 'two_pc'\ninstallation = 'shop'\ntls = 'tls'
        roles.coordinator = { instances = 1, replicas = 3, addresses = [['192.0.2.1:1', '192.0.2.2:1', '-', '192.0.2.3:1']] }
        roles.participant = { instances = 1, addresses = ['192.0.2.4:1'] }";
    dir.write("r.toml", file);
    dir.write("w.toml", &format!("workers = 1\n{file}"));
    dir.write("near.toml", &file.replace("192.0.2.3:1", "192.0.2.2:2"));
    dir.run(
        "anabranch certify r.toml; for f in r w; do for t in systemd compose kubernetes; do
            anabranch deploy $f.toml --target $t --out $f/$t; sh -n $f/$t/update.sh
        done; done",
    );
    for (file, text, count) in [
        ("r/compose/deployment.toml", r#":7000", "-", "10.84."#, 1),
        ("r/compose/client.toml", r#""-", "127.0.0.1:"#, 1),
        ("r/compose/compose.yaml", "- coordinator.0d:/data\n", 1),
        ("r/compose/compose.yaml", "./tls/coordinator.0.pem", 3),
        ("w/compose/compose.yaml", "./tls/coordinator.0.pem", 4),
        ("r/systemd/update.sh", "on 192.0.2.3 systemctl enable --now shop@coordinator.0d\nwait_ready", 1),
        ("r/systemd/update.sh", "run_on 192.0.2.3 init deployment.toml coordinator.0d\n", 1),
        ("r/kubernetes/kubernetes.yaml", "podAntiAffinity", 3),
        ("r/kubernetes/kubernetes.yaml", "PodDisruptionBudget\nmetadata:\n  name: shop-coordinator-0-0\n", 1),
        ("r/kubernetes/update.sh", "\nrecreate shop-coordinator-0-0-3-0\nwait_ready", 1),
    ] {
        assert_eq!(dir.read(file).matches(text).count(), count, "{text} in {}", dir.read(file));
    }
    dir.fails(
        "anabranch deploy near.toml --target systemd --out out",
        "0b and coordinator.0d are on one host",
    );

    // In this stub, coordinator.0d is down, and the others report the voting members as a bit mask.
    dir.write(
        "bin/docker",
        "#!/bin/sh\ncase $* in *json) cat ../../status ;; compose*) echo \"$@\" ;; esac\n",
    );
    let update = |voting: u8| {
        let stats = format!(r#""stats":{{"ready":true,"alarms":[],"replica":{{"voting":{voting}}}}}"#);
        let up = ["a", "b"].map(|slot| format!("{{\"node\":\"coordinator.0{slot}\",{stats}}}\n"));
        dir.write("status", &(up.concat() + r#"{"node":"coordinator.0d","stats":null}"#));
        "chmod +x bin/*; WAIT=0 sh r/compose/update.sh rolling"
    };
    assert!(dir.run(update(0b0011)).contains("compose stop coordinator.0d\n"));
    dir.fails(update(0b1011), "Some nodes are not ready");
    dir.fails(update(0b0111), "coordinator.0c still votes");
}
