//! Operates deployments with `workers`, using only the command.

use crate::workdir::{Server, Workdir};
use std::net::{SocketAddr, TcpListener};

const READY: &str = "anabranch status d.toml --wait 2min";
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// Free ports on the hosts 127.0.0.1 to 127.0.0.3, below the range that outgoing connections use.
fn free_addresses(first_port: u16) -> Vec<Vec<SocketAddr>> {
    let first_port = first_port + (std::process::id() % 50) as u16 * 16;
    let host = |host: u8| {
        let all = (first_port..).map(|port| SocketAddr::from(([127, 0, 0, host], port)));
        all.filter(|address| TcpListener::bind(address).is_ok()).take(6).collect()
    };
    (1..=3).map(host).collect()
}

/// Writes a file of MultiPaxos with three instances of each role. `address` takes a role's number, an instance and a
/// shard.
fn write_paxos(
    dir: &Workdir,
    settings: &str,
    shards: usize,
    address: impl Fn(usize, usize, usize) -> SocketAddr,
) {
    let mut text = format!("protocol = 'multi_paxos_sharded'\nname = 'shop'\ntls = 'tls'\n{settings}\n");
    for (number, role) in ["proposer", "acceptor", "replica"].into_iter().enumerate() {
        let all =
            Vec::from_iter((0..3 * shards).map(|n| address(number, n / shards, n % shards).to_string()));
        text += &format!("[roles.{role}]\ninstances = 3\npartitions = {shards}\naddresses = {all:?}\n");
    }
    dir.write("d.toml", &text);
}

fn host(dir: &Workdir, host: usize) -> Server {
    dir.serve(&format!("host{host}"), &format!("anabranch node d.toml 127.0.0.{}", host + 1))
}

fn stop(dir: &Workdir, mut server: Server) {
    dir.run(&format!("kill {}", server.0.id()));
    assert!(server.0.wait().unwrap().success());
}

/// Writes `value` to all keys, and checks that each had the value `before`.
fn overwrite(dir: &Workdir, before: &str, value: &str) {
    for key in KEYS {
        let printed =
            dir.run(&format!("anabranch call d.toml submit 'Put(\"{key}\", \"{value}\")' --timeout 1min"));
        assert!(printed.contains(before), "{key}: {printed}");
    }
}

#[test]
fn operators_watch_replace_and_move_nodes_that_share_a_process() {
    let (dir, at) = (Workdir::new(), free_addresses(17_000));
    write_paxos(&dir, "workers = 2", 2, |_, instance, shard| at[instance][shard]);
    dir.run("anabranch certify d.toml; anabranch init d.toml 127.0.0.1 127.0.0.2 127.0.0.3");
    let [mut first, mut second, third] = [0, 1, 2].map(|number| host(&dir, number));
    let printed = dir.run(READY);
    assert!(
        printed.contains("18 of 18 nodes ready") && printed.matches(" 6 of 6 ").count() == 3,
        "{printed}"
    );
    overwrite(&dir, "None", "first");

    drop(third);
    dir.fails("anabranch status d.toml", "no connection to the host 127.0.0.3");
    overwrite(&dir, "first", "second");
    let third = host(&dir, 2);
    dir.run(READY);

    // Without their journals the nodes exit, but first make their own directories complete.
    dir.run("rm -r $(dirname $(grep -l '^acceptor.0' data/journals/*/nodes))");
    assert!(!first.0.wait().unwrap().success());
    let _first = host(&dir, 0);
    dir.run(READY);

    dir.fails("anabranch replace d.toml acceptor.1.0", "its host's process");
    dir.run("mv data/acceptor.1.0 lost");
    // The directory fails like a disk, which ends its process. The next one runs the other nodes.
    while second.0.try_wait().unwrap().is_none() {
        overwrite(&dir, "second", "second");
    }
    let second = host(&dir, 1);
    dir.until("anabranch status d.toml", "the node's state is gone");
    dir.until("anabranch status d.toml", "17 of 18 nodes ready");
    overwrite(&dir, "second", "third");
    dir.run(&format!("anabranch replace d.toml acceptor.1.0; {READY}"));

    let move_replica = format!("anabranch member move d.toml replica.2.0 {}", at[1][1]);
    dir.fails(&move_replica, "its host's process");
    stop(&dir, third);
    dir.until(&move_replica, "has moved");
    write_paxos(&dir, "workers = 2", 2, |role, instance, shard| match (role, instance, shard) {
        (2, 2, 0) => at[1][1],
        _ => at[instance][shard],
    });
    stop(&dir, second);
    let _restarted = [1, 2].map(|number| host(&dir, number));
    let printed = dir.run(READY);
    assert!(printed.contains(" 7 of 7 ") && printed.contains(" 5 of 5 "), "{printed}");
    overwrite(&dir, "third", "fourth");
}

#[test]
fn data_survives_kills_between_processes_workers_and_a_rescale() {
    let (dir, at) = (Workdir::new(), free_addresses(18_000));
    let without_workers =
        |shards| write_paxos(&dir, "", shards, |role, instance, shard| at[instance][2 * role + shard]);
    let with_workers = || write_paxos(&dir, "workers = 1", 1, |_, instance, _| at[instance][0]);
    // All processes are killed at the end.
    let run = |processes: &[String], before: &str, value: &str| {
        let serve = |name: &String| dir.serve(name, &format!("anabranch node d.toml {name}"));
        let _running = Vec::from_iter(processes.iter().map(serve));
        dir.run(READY);
        overwrite(&dir, before, value);
    };
    let hosts = [1, 2, 3].map(|host| format!("127.0.0.{host}"));
    let nodes = ["proposer", "acceptor", "replica"].map(|role| [0, 1, 2].map(|n| format!("{role}.{n}")));
    without_workers(1);
    dir.run("anabranch certify d.toml; anabranch init d.toml");
    run(nodes.as_flattened(), "None", "first");
    with_workers();
    run(&hosts, "first", "second");
    without_workers(1);
    run(nodes.as_flattened(), "second", "third");
    with_workers();
    run(&hosts, "third", "fourth");

    // A journal whose list of nodes is damaged stays too, for the nodes that have not started yet.
    dir.run("for list in data/journals/*/nodes; do echo proposer.0 > $list; done");
    let majority = [0, 1].map(|number| host(&dir, number));
    dir.until("anabranch status d.toml", "6 of 9 nodes ready");
    majority.into_iter().for_each(|server| stop(&dir, server));
    let check = "test -f data/acceptor.2/journal; anabranch deploy d.toml --check";
    assert!(dir.run(check).contains("fits this program"));
    dir.fails(
        "anabranch rescale d.toml --partitions replica=2",
        "anabranch place d.toml 127.0.0.1 127.0.0.2",
    );
    dir.run("cp d.toml old.toml");
    without_workers(2);
    // The old directories need their journals again after the undo.
    let rescale = "anabranch rescale old.toml --to d.toml";
    dir.run(&format!("{rescale}; test -d data/before-rescaling/journals; {rescale} --undo"));
    write_paxos(&dir, "workers = 2", 2, |_, instance, shard| at[instance][shard]);
    dir.run(&format!("{rescale}; anabranch certify d.toml; test ! -e data/acceptor.0.0/journal"));
    run(&hosts, "fourth", "fifth");
}
