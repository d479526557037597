//! Under default settings, other users reach no node and read no data, and other machines reach no HTTP service.

use crate::workdir::Workdir;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

fn two_pc(host: u8) -> String {
    format!(
        "protocol = 'two_pc'\nname = 'orders'\nevents_dir = 'events'\nparams.patience = '1min'\ntraces.one_in = 1\n\
         roles.coordinator = {{ instances = 1, addresses = ['127.77.{host}.1:7000'] }}\n\
         roles.participant = {{ instances = 1, addresses = ['127.77.{host}.1:7001'] }}\n"
    )
}

#[test]
fn only_a_process_with_the_secret_is_admitted() {
    let dir = Workdir::new();
    dir.write("own/d.toml", &two_pc(1));
    let _nodes = dir.serve("nodes", "anabranch deploy own/d.toml");
    dir.run("anabranch status own/d.toml --wait 1min");
    dir.write("wrong", "another secret, which is long enough");
    for line in ["", "secret = '../wrong'", "insecure = true"] {
        dir.write("other/d.toml", &format!("{line}\n{}", two_pc(1)));
        for command in ["call other/d.toml commit x", "inspect other/d.toml participant.0"] {
            dir.fails(&format!("anabranch {command}"), "do not have the same secret");
        }
    }
    dir.write("other/d.toml", &format!("secret = '../own/orders.secret'\n{}", two_pc(1)));
    dir.run("anabranch call other/d.toml commit x --timeout 1min");
}

/// A process on the port of a stopped node passes a client's bytes on to a node that runs.
#[test]
fn a_handshake_cannot_be_relayed_to_another_node() {
    let dir = Workdir::new();
    dir.write("d.toml", &two_pc(2));
    dir.run("anabranch init d.toml participant.0");
    let _node = dir.serve("node", "anabranch node d.toml participant.0");
    dir.until("anabranch inspect d.toml participant.0", "incarnation");
    let listener = TcpListener::bind("127.77.2.1:7000").unwrap();
    let _client = dir.serve("client", "anabranch inspect d.toml coordinator.0");
    let (mut opening, mut answer) = ([0; 40], Vec::new());
    listener.accept().unwrap().0.read_exact(&mut opening).unwrap();
    let mut node = TcpStream::connect("127.77.2.1:7001").unwrap();
    node.write_all(&opening).unwrap();
    node.read_to_end(&mut answer).unwrap();
    assert!(opening.starts_with(b"ANAPROOF") && !answer.starts_with(b"ANAPROOF"));
}

#[test]
fn data_is_private() {
    let dir = Workdir::new();
    dir.write("d.toml", &two_pc(3));
    let serve =
        |name, command: &str| dir.serve(name, &format!("sh -c 'umask 022; exec anabranch {command}'"));
    let _servers = [
        serve("nodes", "deploy d.toml"),
        serve("kv", "kv --nodes 1 --port 0"),
        serve("shim", "read-atomic --http 127.77.3.1:8080"),
    ];
    dir.run("anabranch status d.toml --wait 1min; anabranch call d.toml commit card --trace --timeout 1min");
    dir.until("ls events traces | grep -c participant", "2");
    dir.until("cat shim.log", "serving");
    dir.until("umask 022; anabranch kv backup all.backup --port $(grep -o 'redis-cli -p [0-9]*' kv.log | cut -c 14-)", "written");
    let all = "*.secret kv-data/*.secret data/*.0 kv-data/*.0 events/* traces/* read-atomic.redb all.backup";
    assert_eq!(dir.run(&format!("ls -d {all} >/dev/null; find {all} -perm /077")), "");
}

#[test]
fn git_ignores_keys() {
    let dir = Workdir::new();
    dir.write("d.toml", &format!("tls = 'tls'\ngateway.listen = '127.0.0.1:8080'\n{}", two_pc(4)));
    dir.run("git init -q; anabranch certify d.toml; anabranch certify d.toml --out next");
    dir.run(
        "anabranch deploy d.toml --target kubernetes --out out; cmp orders.token out/gateway/orders.token",
    );
    dir.write("plain/d.toml", &two_pc(4));
    dir.run("anabranch deploy plain/d.toml --target systemd --out plain/out; test -s plain/orders.secret");
    let files = dir.run("git ls-files --others --exclude-standard");
    assert!(
        files.contains("kubernetes.yaml")
            && [".pem", ".key", "token", "secret"].iter().all(|key| !files.contains(key)),
        "{files}"
    );
}

#[test]
fn a_target_copies_the_secret_and_generates_a_token() {
    let dir = Workdir::new();
    dir.write("d.toml", &format!("gateway.listen = '127.77.5.1:8080'\n{}", two_pc(5)));
    dir.run("anabranch deploy d.toml --target systemd --out out");
    let _servers = [
        dir.serve("nodes", "anabranch deploy d.toml"),
        dir.serve("gateway", "anabranch gateway out/gateway/deployment.toml"),
    ];
    dir.run("anabranch status out/client.toml --wait 1min");
    let commit = r#"curl -s 127.77.5.1:8080/commit -d '{"payload": ""}'"#;
    dir.until(commit, "the token is missing");
    dir.until(&format!(r#"{commit} -H "Authorization: Bearer $(cat orders.token)""#), "committed");
}

#[test]
fn no_service_listens_outside_loopback_without_a_token() {
    let dir = Workdir::new();
    dir.write("d.toml", &two_pc(6));
    for service in ["gateway d.toml", "read-atomic", "workflows serve http://127.0.0.1:9/"] {
        let command = format!("XDG_STATE_HOME=$PWD anabranch {service} --http 0.0.0.0:0");
        dir.fails(&command, "and it requires no token");
    }
}

#[test]
fn a_no_break_space_is_named() {
    let dir = Workdir::new();
    dir.write("d.toml", &two_pc(7).replace("protocol = ", "protocol =\u{a0}"));
    dir.write("w.toml", "payload =\u{a0}16");
    dir.write("p.toml", "name =\u{a0}'scaled'");
    dir.write("p.anabranch", "protocol p; role a;");
    for command in ["deploy d.toml", "bench two_pc --workload w.toml", "rewrite p.anabranch --plan p.toml"] {
        dir.fails(&format!("anabranch {command}"), "no-break space (U+00A0)");
    }
}
