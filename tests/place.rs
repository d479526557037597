//! Placement of nodes on hosts and workers, and `anabranch place`.

use crate::workdir::Workdir;
use anabranch::deploy::placement::{Place, place, rearrange};
use anabranch::deploy::{Deployment, DeploymentFile};
use anabranch_protocols::multi_paxos::multi_paxos_sharded::multi_paxos_sharded;
use anabranch_protocols::two_pc::two_pc_scaled::two_pc_scaled;
use std::collections::{BTreeMap, BTreeSet};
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

#[test]
fn replicas_are_separated_and_balanced_and_move_to_free_slots() {
    let (protocol, mut old) = (two_pc_scaled::protocol(), BTreeMap::new());
    for (hosts, replicas, most_moves) in [(3, 3, 192), (5, 3, 78), (4, 3, 45), (7, 5, 140), (7, 3, 20)] {
        // Nodes 0, 1, 62 and 63 are the coordinator and its part, which share fate.
        let mut deployment = Deployment::local(protocol, &[1, 30]).with_workers(2);
        deployment.roles.iter_mut().for_each(|role| (role.partitions, role.replicas) = (2, replicas));
        let places = rearrange(protocol, &mut deployment, hosts, &old, true);
        let new = BTreeMap::from_iter(deployment.nodes().into_iter().zip(places.iter().copied().map(Some)));
        assert_eq!(rearrange(protocol, &mut deployment, hosts, &new, true), places);
        let groups = Vec::from_iter(places.chunks(replicas as usize));
        assert!(groups.iter().all(|group| hosts_of(group).len() == group.len()));
        assert!(groups[0].iter().zip(groups[63]).all(|(one, other)| one.host == other.host));
        let primary = |node: usize| groups[node][if node % 62 < 2 { 0 } else { node % replicas as usize }];
        for all in [places.clone(), (0..64).map(primary).collect()] {
            let count = |host| all.iter().filter(|place| place.host == host).count();
            assert!((0..hosts).all(|host| count(host).abs_diff(all.len() / hosts) <= 4), "{all:?}");
        }
        let moved = Vec::from_iter(new.keys().filter(|node| old.get(*node) != new.get(*node)));
        assert!(moved.len() <= most_moves && moved.iter().all(|node| !old.contains_key(*node)), "{moved:?}");
        old = new;
    }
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

#[test]
fn replicas_move_while_they_serve_although_the_command_is_killed() {
    let dir = Workdir::new();
    let text = TWO_PC.replace("instances = 1", "instances = 1\nreplicas = 3");
    dir.write("d.toml", &format!("insecure = true\ndata_dir = 'state'\n{text}replicas = 3\n"));
    dir.fails("anabranch place d.toml a b", "need 3 different hosts");
    dir.run("anabranch place d.toml 127.0.0.71 127.0.0.72 127.0.0.73 --workers 2");
    dir.run("for n in 71 72 73 74; do mkdir $n; ln -s ../d.toml $n; done");
    dir.run("for n in 71 72 73; do anabranch init $n/d.toml 127.0.0.$n; done");
    let host = |n: u8| dir.serve("hosts", &format!("anabranch node {n}/d.toml 127.0.0.{n}"));
    let (old, _third) = ([71, 72].map(host), host(73));
    dir.until("anabranch call d.toml commit x", "true");
    let command = "anabranch place d.toml 127.0.0.72 127.0.0.73 127.0.0.74 --running";
    let first = dir.serve("place", command);
    dir.until("cat place.log", "`anabranch node d.toml 127.0.0.74`");
    let _fourth = host(74);
    dir.until("cat place.log", "d joins");
    drop(first);
    assert!(dir.run(&format!("{command} --format json")).contains(r#""event":"unchanged""#));
    // Each group now has a majority only with its new replica.
    drop(old);
    dir.until("anabranch call d.toml commit y", "true");
}
