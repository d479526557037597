//! Migrations that `migrate` must refuse without changing a file.

use super::*;

#[test]
fn while_a_node_holds_its_lock() {
    let sample = Sample::format2("two_pc");
    let _lock = FsDisk::open(&sample.node_dir("participant.2")).unwrap();
    sample.assert_refused("stop all nodes");
}

#[test]
fn of_damaged_files() {
    // The offsets are in the body of the snapshot and in the first record of the segment.
    for (suffix, offset) in [(".snap", 48), (".log", 60), ("node", 30)] {
        let sample = Sample::format2("two_pc");
        let directory = sample.node_dir("participant.1");
        let (name, mut bytes) =
            files(&directory).into_iter().rfind(|(name, _)| name.ends_with(suffix)).unwrap();
        bytes[offset] ^= 1;
        fs::write(directory.join(&name), bytes).unwrap();
        sample.assert_refused(&format!("participant.1: `{name}` is corrupt"));
    }
}

#[test]
fn of_a_missing_directory() {
    let sample = Sample::format2("two_pc");
    fs::remove_dir_all(sample.node_dir("participant.2")).unwrap();
    sample.assert_refused("participant.2: there is no data");
}

/// Empty acceptors would change the majorities.
#[test]
fn of_more_nodes_than_wrote_the_data() {
    let sample = Sample::format2("multi_paxos");
    sample.edit(FILE, |text| {
        text.replace("[roles.acceptor]\ninstances = 3", "[roles.acceptor]\ninstances = 5")
    });
    let before = sample.nodes();
    let output = sample.output(&["migrate", FILE, "acceptor.0"]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("acceptor.3 does not exist"), "{error}");
    assert!(sample.nodes() == before, "a refused migration changed files");
}

#[test]
fn of_the_directory_of_another_node() {
    let sample = Sample::format2("two_pc");
    fs::remove_dir_all(sample.node_dir("participant.1")).unwrap();
    fs::rename(sample.node_dir("participant.2"), sample.node_dir("participant.1")).unwrap();
    sample.edit(FILE, |text| text.replace("instances = 3", "instances = 2"));
    sample.assert_refused("belongs to another node");
}

#[test]
fn of_a_stale_backup() {
    let sample = Sample::format2("two_pc");
    fs::write(sample.node_dir("participant.2").join("0000000000000001.log.format2"), "stale").unwrap();
    sample.assert_refused("the backup of an earlier migration");
}

#[test]
fn of_other_quorums() {
    let sample = Sample::format2("multi_paxos");
    sample.edit(FILE, |text| text.replace("[params]\n", "[params]\nacceptors = 2\n"));
    sample.assert_refused("the parameter `acceptors` is lower");

    let sample = Sample::format2("multi_paxos");
    sample.edit(FILE, |text| {
        text.replace("[roles.acceptor]\ninstances = 3", "[roles.acceptor]\ninstances = 2")
    });
    sample.assert_refused("acceptor.2 is not a node of this deployment");
}
