//! Placement of nodes on hosts and workers, and `anabranch place`.

use crate::workdir::Workdir;
use anabranch::deploy::placement::{Place, place};
use anabranch::deploy::{Deployment, DeploymentFile};
use anabranch_protocols::multi_paxos::multi_paxos_sharded::multi_paxos_sharded;
use anabranch_protocols::two_pc::two_pc_scaled::two_pc_scaled;
use std::collections::BTreeSet;
use std::path::Path;

/// The weights of a shard's two proposers, three acceptors and three replicas.
const WEIGHTS: [usize; 8] = [4, 4, 1, 1, 1, 2, 2, 2];

/// Places sharded MultiPaxos. Node `n` is in shard `n % shards`, and has the weight `WEIGHTS[n / shards]`.
fn paxos(shards: usize, hosts: usize, workers: u32, previous: &[Place]) -> Vec<Place> {
    let mut deployment = Deployment::local(multi_paxos_sharded::protocol(), &[2, 3, 3]).with_workers(workers);
    for (role, weight) in deployment.roles.iter_mut().zip([4, 1, 2]) {
        role.partitions = shards as u32;
        deployment.workers.as_mut().unwrap().weights.insert(role.name.clone(), weight);
    }
    let previous = Vec::from_iter(previous.iter().map(|&old| (old.host < hosts).then_some(old)));
    place(multi_paxos_sharded::protocol(), &deployment, hosts, &previous)
}

fn hosts_of(places: &[Place]) -> BTreeSet<usize> {
    places.iter().map(|place| place.host).collect()
}

#[test]
fn instances_are_separated_and_only_necessary_nodes_move() {
    for (shards, workers, hosts) in
        [(1, 4), (5, 3), (3, 16)].into_iter().flat_map(|(s, w)| (2..6).map(move |h| (s, w, h)))
    {
        let first = paxos(shards, hosts, workers, &[]);
        let [fewer, same, more] = [hosts - 1, hosts, hosts + 1].map(|n| paxos(shards, n, workers, &first));
        assert_eq!(same, first);
        assert!(first.iter().zip(&fewer).all(|(old, new)| old == new || old.host == hosts - 1));
        assert!(first.iter().zip(&more).all(|(old, new)| old == new || new.host == hosts));
        for (places, hosts) in [(fewer, hosts - 1), (first, hosts), (more, hosts + 1)] {
            assert!(places.iter().all(|place| place.host < hosts && place.worker < workers as usize));
            for (shard, role) in (0..shards).flat_map(|shard| [0..2, 2..5, 5..8].map(|role| (shard, role))) {
                let instances = Vec::from_iter(role.map(|n| places[n * shards + shard]));
                assert_eq!(hosts_of(&instances).len(), instances.len().min(hosts), "{places:?}");
            }
        }
    }
}

#[test]
fn a_new_host_gets_a_fair_share() {
    let places = paxos(48, 4, 4, &paxos(48, 3, 4, &[]));
    for host in 0..4 {
        let load: usize =
            (0..places.len()).filter(|&n| places[n].host == host).map(|n| WEIGHTS[n / 48]).sum();
        assert!(load.abs_diff(48 * 17 / 4) <= 4, "host {host} has {load}");
    }
}

#[test]
fn shards_have_their_own_workers_and_light_nodes_share() {
    let workers = |places: &[Place], shards: usize, shard: usize| {
        BTreeSet::from_iter(places.iter().skip(shard).step_by(shards).map(|place| place.worker))
    };
    let many = paxos(256, 3, 16, &[]);
    assert!((0..256).all(|shard| workers(&many, 256, shard).len() == 1));
    assert_eq!(workers(&many, 1, 0).len(), 16);
    let two = paxos(2, 1, 8, &[]);
    assert_eq!([0, 1].map(|shard| workers(&two, 2, shard)), [0..4, 4..8].map(BTreeSet::from_iter));
    assert_eq!(workers(&paxos(5, 1, 4, &[]), 1, 0).len(), 3);
    assert_eq!(workers(&paxos(1, 1, 16, &[]), 1, 0).len(), 5);
}

#[test]
fn an_instance_stays_on_one_host_unless_it_overloads_it() {
    let protocol = two_pc_scaled::protocol();
    let mut deployment = Deployment::local(protocol, &[1, 3]).with_workers(1);
    deployment.roles.iter_mut().for_each(|role| role.partitions = 5);
    // The coordinator, three participants, and the coordinator's part.
    let instances = |hosts| Vec::from_iter(place(protocol, &deployment, hosts, &[]).chunks(5).map(hosts_of));
    let (few, many) = (instances(3), instances(12));
    assert!(few.iter().all(|hosts| hosts.len() == 1) && few[0] == few[4], "{few:?}");
    assert!(many[1..4].iter().all(|hosts| hosts.len() == 2), "{many:?}");
    assert_eq!(BTreeSet::from_iter(many[1..4].iter().flatten()).len(), 6);
}

#[test]
fn initial_members_are_separated_before_spare_slots() {
    let mut deployment = Deployment::local(multi_paxos_sharded::protocol(), &[1, 5, 1]);
    deployment.roles[1].spare = 2;
    let previous = [0, 0, 0, 1, 1, 2, 0].map(|host| Some(Place { host, worker: 0 }));
    let places = place(multi_paxos_sharded::protocol(), &deployment, 3, &previous);
    assert_eq!(hosts_of(&places[1..4]).len(), 3, "{places:?}");
}

const TWO_PC: &str = "# ours\nprotocol = 'two_pc'\nparams.patience = '1min'\n\
    [roles.coordinator]\ninstances = 1\n[roles.participant] # three\ninstances = 3\n";

#[test]
fn the_command_writes_addresses_and_names_the_data_that_must_follow() {
    let dir = Workdir::new();
    let read = |file: &str| DeploymentFile::parse(Path::new(file), &dir.read(file)).unwrap();
    dir.write("log.toml", "protocol = 'log'\nroles.store.addresses = ['log1:7000']");
    dir.write("s.toml", &format!("storage = 'log://log.toml'\n{TWO_PC}[gateway]\nlisten = 'a:7002'"));
    assert!(dir.run("anabranch place s.toml a").contains("instances of `participant` share a"));
    assert_eq!(read("s.toml").addresses("participant"), ["a:7003", "a:7004", "a:7005"]);

    let text = format!("{TWO_PC}[monitor]\nlisten = '0.0.0.0:7000'\n");
    dir.write("d.toml", &text);
    dir.run("anabranch place d.toml a b --dry-run");
    assert_eq!(dir.read("d.toml"), text);
    let printed = dir.run("anabranch place d.toml a.invalid 10.0.0.2 fd00::3 --workers 1");
    assert!(printed.contains("anabranch certify d.toml") && !printed.contains("warning"), "{printed}");
    assert_eq!(
        read("d.toml").addresses("participant"),
        ["10.0.0.2:7001", "[fd00::3]:7001", "a.invalid:7001"]
    );
    assert!(["# ours\n", "# three\n", "tls = \"tls\""].iter().all(|part| dir.read("d.toml").contains(part)));
    assert!(dir.run("anabranch place d.toml fd00::3 A.invalid 10.0.0.2").contains("unchanged"));

    let printed = dir.run("anabranch place d.toml a.invalid c.invalid fd00::3");
    assert!(printed.contains("from 10.0.0.2 to c.invalid: participant.0\n"), "{printed}");
    assert_eq!(printed.matches("  from ").count(), 1, "{printed}");
    let old = read("d.old-1.toml");
    assert_eq!((old.name(), old.addresses("participant")[0]), ("d", "10.0.0.2:7001"));

    dir.write("d.toml", &dir.read("d.toml").replace("instances = 3", "instances = 40"));
    dir.run("anabranch place d.toml a.invalid c.invalid fd00::3");
    assert_eq!(read("d.toml").addresses("participant").len(), 40);
    assert!(dir.read("d.toml").lines().all(|line| line.len() <= 100));
    for (words, error) in [
        ("a A", "named twice"),
        ("a:7000", "has a port"),
        ("10.0.0.300", "is not a host"),
        ("a localhost", "cannot reach"),
        ("a --workers 4 --port 65535", "too few ports"),
    ] {
        dir.fails(&format!("anabranch place d.toml {words}"), error);
    }
}

#[test]
fn data_of_a_deployment_without_addresses_opens_after_placing() {
    let dir = Workdir::new();
    dir.write("d.toml", TWO_PC);
    let serve = || {
        let mut nodes = dir.serve("nodes", "anabranch deploy d.toml");
        dir.until("anabranch status d.toml --wait 1min && echo is-up", "is-up");
        dir.run(&format!("anabranch call d.toml commit x --timeout 1min; kill {}", nodes.0.id()));
        nodes.0.wait().unwrap();
    };
    serve();
    assert!(dir.run("anabranch place d.toml a --dry-run").contains("from this machine to a: "));
    assert!(!dir.run("anabranch place d.toml 127.86.0.1 127.86.0.2 --workers 2").contains("Move"));
    serve();
    // Each start of a data directory adds a word.
    assert!(dir.read("data/participant.0/origin").split_whitespace().count() >= 2);
}
