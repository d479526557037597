//! Rescales the samples to other plans, partitions and shards.

use super::*;

/// Rescales a sample to a protocol whose `roles` have this number of partitions, and makes that its deployment.
fn rescale(sample: &Sample, file: &str, protocol: &str, roles: &[&str], partitions: i64) {
    let mut table: toml::Table = fs::read_to_string(sample.root.join(file)).unwrap().parse().unwrap();
    table.insert("protocol".into(), protocol.into());
    let all = table["roles"].as_table_mut().unwrap();
    all.retain(|_, role| role.get("instances").is_some());
    all.iter_mut().for_each(|(_, role)| role.as_table_mut().unwrap().retain(|key, _| key == "instances"));
    for role in roles {
        let role = all.entry(*role).or_insert(toml::Table::new().into());
        role.as_table_mut().unwrap().insert("partitions".into(), partitions.into());
    }
    fs::write(sample.root.join("new.toml"), table.to_string()).unwrap();
    sample.run(&["rescale", file, "--to", "new.toml"]);
    fs::rename(sample.root.join("new.toml"), sample.root.join(file)).unwrap();
}

fn migrated(name: &str) -> Sample {
    let sample = Sample::format2(name);
    sample.run(&["migrate", FILE]);
    sample
}

const SHARDED: [&str; 3] = ["proposer", "acceptor", "replica"];

#[test]
fn transactions_in_doubt_follow_the_plan() {
    for name in ["two_pc", "two_pc_ender", "two_pc_scaled"] {
        let sample = migrated(name);
        rescale(&sample, FILE, "two_pc_scaled", &["coordinator", "participant"], 3);
        migration::settles(&sample, "coordinator");
    }
}

#[test]
fn multi_paxos_is_scaled_and_sharded() {
    let sample = migrated("multi_paxos");
    rescale(&sample, FILE, "multi_paxos_scaled", &["acceptor", "proxy"], 2);
    migration::has_all_values(&sample);
    let sample = migrated("multi_paxos_scaled");
    rescale(&sample, FILE, "multi_paxos_sharded", &SHARDED, 2);
    migration::has_all_values(&sample);
}

/// The journal and the backup of the first rescale must neither block the second one nor be overwritten.
#[test]
fn cloned_shards_are_cloned_again() {
    let (sample, file) = (Sample::cloned(), "cloned.toml");
    let replica =
        |backup: &str| files(&sample.root.join("cloned-before-data").join(backup).join("replica.0"));
    let before = replica("before-rescaling");
    rescale(&sample, file, "multi_paxos_sharded", &SHARDED, 4);
    assert!(replica("before-rescaling.1") == before, "the backup of the first rescale has changed");
    let _supervisor = sample.deploy(file);
    assert_values(&sample, file, cloned_values());
}

#[test]
fn scaled_samples_of_format_3() {
    let file = "multi_paxos_scaled.toml";
    for (protocol, roles) in
        [("multi_paxos_scaled", &["acceptor"][..]), ("multi_paxos", &[]), ("multi_paxos_sharded", &SHARDED)]
    {
        let sample = Sample::format3("e5e9d38b", &[&format!("data/{file}"), "data/multi_paxos_scaled-data"]);
        rescale(&sample, file, protocol, roles, 3);
        let _supervisor = sample.deploy(file);
        assert_values(&sample, file, numbered_values(20));
    }
    let file = "two_pc_scaled.toml";
    let sample = Sample::format3("e5e9d38b", &[&format!("data/{file}"), "data/two_pc_scaled-data"]);
    rescale(&sample, file, "two_pc", &[], 1);
    let _supervisor = sample.deploy(file);
    for payload in (0..8).map(|i| format!("pay-{i}")) {
        let events = || fs::read_to_string(sample.root.join("events/participant.0.events"));
        eventually(&format!("{payload} is applied"), || events().is_ok_and(|text| text.contains(&payload)));
    }
}
