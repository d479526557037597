//! An operator's slip, under default settings, loses nothing and gives no wrong result.

use crate::workdir::{Server, Workdir};

/// A deployment file whose nodes listen on `127.76.HOST.1`.
fn file(protocol: &str, host: u8, roles: &[(&str, u16)], partitions: u16) -> String {
    let role = |(number, (name, instances)): (u16, &(&str, u16))| {
        let address = |node| format!("127.76.{host}.1:{}", 7000 + 100 * number + node);
        let addresses = Vec::from_iter((0..instances * partitions).map(address));
        format!(
            "roles.{name} = {{ instances = {instances}, partitions = {partitions}, addresses = {addresses:?} }}\n"
        )
    };
    format!("protocol = '{protocol}'\n{}", String::from_iter((0..).zip(roles).map(role)))
}

const PAXOS: [(&str, u16); 3] = [("proposer", 3), ("acceptor", 3), ("replica", 3)];
const SMALL: [(&str, u16); 3] = [("proposer", 1), ("acceptor", 1), ("replica", 1)];

/// Runs the three nodes of a host, in the directory with its number.
fn host(dir: &Workdir, number: u32) -> [Server; 3] {
    PAXOS.map(|(role, _)| {
        dir.serve(&format!("{role}.{number}"), &format!("anabranch node {number}/d.toml {role}.{number}"))
    })
}

fn hosts(address: u8) -> Workdir {
    let dir = Workdir::new();
    for number in 0..3 {
        dir.write(
            &format!("{number}/d.toml"),
            &format!("secret = '../d.secret'\n{}", file("multi_paxos", address, &PAXOS, 1)),
        );
        dir.run(&format!(
            "anabranch init {number}/d.toml proposer.{number} acceptor.{number} replica.{number}"
        ));
    }
    dir
}

fn stop(dir: &Workdir, mut server: Server) {
    dir.run(&format!("kill {}", server.0.id()));
    server.0.wait().unwrap();
}

#[test]
fn two_emptied_hosts_do_not_serve_without_the_third() {
    let dir = hosts(1);
    let running = [0, 1, 2].map(|number| host(&dir, number));
    dir.run(r#"anabranch status 0/d.toml --wait 1min; anabranch call 0/d.toml submit 'Put("x", "kept")' --timeout 1min"#);
    dir.fails("anabranch init 0/d.toml acceptor.0", "has already run");
    drop(running);

    dir.run("rm -r 0/data 1/data");
    let _emptied = [0, 1].map(|number| host(&dir, number));
    dir.until(
        "cat acceptor.0.log acceptor.1.log | grep -c 'is not known to be new' | grep -v '^[01]$'",
        "\n",
    );
    dir.fails(r#"anabranch call 0/d.toml submit 'Get("x")' --timeout 1s"#, "");
    let _third = host(&dir, 2);
    dir.until("anabranch inspect 2/d.toml acceptor.2", "acceptor.2: incarnation");
    dir.fails("anabranch init 0/d.toml acceptor.0", "has seen acceptor.0 run before");
}

#[test]
fn nodes_on_a_volume_do_not_found_themselves() {
    let dir = Workdir::new();
    dir.write("d.toml", &format!("data_dir = 'volume/data'\n{}", file("multi_paxos", 8, &SMALL, 1)));
    let _nodes = ["proposer.0", "acceptor.0", "replica.0"]
        .map(|node| dir.serve(node, &format!("anabranch node d.toml {node}")));
    dir.until("cat acceptor.0.log", "is not known to be new");
    dir.fails(r#"anabranch call d.toml submit 'Get("x")' --timeout 3s"#, "");
    dir.run("anabranch init d.toml; anabranch status d.toml --wait 1min");
}

#[test]
fn a_copy_that_is_restored_in_place_is_refused() {
    let dir = Workdir::new();
    dir.write("d.toml", &file("multi_paxos", 9, &SMALL, 1));
    dir.run("anabranch init d.toml");
    let nodes = ["proposer.0", "acceptor.0", "replica.0"]
        .map(|node| dir.serve(node, &format!("anabranch node d.toml {node}")));
    let put = r#"anabranch call d.toml submit 'Put("x", "1")' --timeout 1min"#;
    dir.run(&format!("anabranch status d.toml --wait 1min; {put}"));
    dir.until("cp -a data/acceptor.0/. copy && echo copied", "copied");
    dir.until(&format!("{put}; cmp -s copy/in-use data/acceptor.0/in-use || echo renewed"), "renewed");
    drop(nodes);
    dir.run("cp -a copy/. data/acceptor.0");
    dir.fails("timeout 60 anabranch node d.toml acceptor.0", "is a copy");
}

#[test]
fn nodes_with_different_voters_refuse_each_other() {
    let dir = hosts(2);
    dir.run("echo 'params.acceptors = 2' >>1/d.toml");
    let _running = [0, 1].map(|number| host(&dir, number));
    dir.until("cat *.log", "differ in an `agreed` parameter");
    dir.fails(r#"anabranch call 0/d.toml submit 'Get("x")' --timeout 1s"#, "");
    dir.fails(
        "echo 'params.acceptors = 2' >>0/d.toml; anabranch deploy 0/d.toml --check",
        "`acceptors` has another value",
    );
}

#[test]
fn more_shards_do_not_start_empty() {
    let dir = Workdir::new();
    for shards in [1, 2] {
        dir.write(
            &format!("{shards}.toml"),
            &format!("name = 'd'\n{}", file("multi_paxos_sharded", 3, &SMALL, shards)),
        );
    }
    assert!(dir.run("anabranch deploy 1.toml --check").starts_with("there is no data"));
    let running = dir.serve("one", "anabranch deploy 1.toml");
    dir.run("anabranch status 1.toml --wait 1min");
    assert!(dir.run("anabranch deploy 1.toml --check").contains("fits this program"));
    dir.fails("anabranch deploy 2.toml --check", "anabranch rescale OLD --to NEW");
    stop(&dir, running);
    dir.fails("anabranch init 2.toml", "anabranch rescale");
    dir.fails("anabranch node 2.toml acceptor.0.1", "anabranch rescale OLD --to NEW");
    assert!(!dir.path("data/acceptor.0.1").exists());
}

#[test]
fn a_cloned_shard_keeps_no_foreign_entries() {
    let dir = Workdir::new();
    let roles = [("leader", 1), ("store", 1)];
    dir.write("one.toml", &file("log", 4, &roles, 1));
    dir.write("two.toml", &file("log_sharded", 4, &roles, 2));
    let running = dir.serve("one", "anabranch deploy one.toml");
    dir.run("anabranch status one.toml --wait 1min; for log in a b c d e f; do anabranch log append one.toml $log of-$log; done");
    stop(&dir, running);
    dir.run("anabranch rescale one.toml --to two.toml");
    let _running = dir.serve("two", "anabranch deploy two.toml");
    dir.run("anabranch status two.toml --wait 1min");
    let stored =
        dir.run("anabranch inspect two.toml store.0.0 entry; anabranch inspect two.toml store.0.1 entry");
    for log in ["a", "b", "c", "d", "e", "f"] {
        assert!(dir.run(&format!("anabranch log read two.toml {log}")).contains(&format!("of-{log}")));
        assert_eq!(stored.matches(&format!("of-{log}")).count(), 1, "{stored}");
        let found = dir.run(&format!("anabranch inspect two.toml entry --key {log}"));
        assert!(found.contains(&format!("of-{log}")) && found.matches(" entry: ").count() == 1, "{found}");
    }
    assert!(dir.run("anabranch inspect two.toml entry --key z 0").contains("entry: 0 rows"));
    dir.fails("anabranch inspect two.toml entry --key a first", "column `offset: u64`");
    dir.fails("anabranch inspect two.toml entry --key 1 2 3 4 5", "has fewer columns");
    dir.fails("anabranch inspect two.toml --key a", "`--key` needs a table");
}

#[test]
fn bench_does_not_overwrite_stored_keys_unasked() {
    let dir = Workdir::new();
    dir.write("d.toml", &file("multi_paxos", 5, &SMALL, 1));
    let _running = dir.serve("nodes", "anabranch deploy d.toml");
    dir.run(r#"anabranch status d.toml --wait 1min; anabranch call d.toml submit 'Put("k0", "kept")' --timeout 1min"#);
    dir.fails("anabranch bench multi_paxos --deployment d.toml --running", "pass `--overwrite`");
}

#[test]
fn durable_state_that_is_not_stored_is_reported() {
    let dir = Workdir::new();
    dir.write("d.toml", &format!("durability = 'off'\n{}", file("multi_paxos", 6, &SMALL, 1)));
    let _running = dir.serve("nodes", "anabranch deploy d.toml");
    assert!(dir.run("anabranch status d.toml --wait 1min").contains("warning: `durability` is off"));
}

#[test]
fn the_services_store_their_data_where_they_are_told() {
    let dir = Workdir::new();
    let _kv = dir.serve("kv", "anabranch kv --port 0 --nodes 1");
    dir.until("ls kv-data", "replica.0");
    let _shim = dir
        .serve("shim", "env ANABRANCH_STORAGE=file:named.redb anabranch read-atomic --http 127.76.7.1:7000");
    dir.until("ls", "named.redb");
    assert!(!dir.path("read-atomic.redb").exists());
    dir.until("cat shim.log", "serving transactions");
    dir.until(
        "cp named.redb copy.redb; anabranch read-atomic --storage file:copy.redb --anomalies 1",
        "a service uses this storage",
    );
}
