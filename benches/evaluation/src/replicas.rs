//! A store in rules with `replicas = 3`, under group commit, with keys of 16 bytes and values of 256.

pub mod outage;
pub mod stores;

use crate::findings::thousands;
use crate::peers::{etcd, programs};
use crate::setup::Setup;
use crate::{Context, workers};
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::Deployment;
use anabranch_measure::report::median;
use anabranch_measure::{Plan, interleave::measure};
use anyhow::Result;
use serde_json::json;
use std::net::SocketAddr;
use stores::{in_rules, in_rust};

const KEY: &str = "{ uniform = 100000, payload = 16 }";
const VALUE: &str = "{ payload = 256 }";
/// As many as our load generator opens.
const ETCD_CONNECTIONS: u64 = 4;

/// Three loopback hosts with one worker each. A host has one replica of each node, or else one instance of each role.
fn on_three_hosts(protocol: &'static dyn Protocol, deployment: Deployment, workload: String) -> Setup {
    let mut deployment = deployment.with_workers(1);
    let host = |node: NodeIndex| node.slot().unwrap_or(node.0 as u8 % 3);
    let address = |node| SocketAddr::from(([127, 0, 0, 1 + host(node)], 0));
    deployment.set_addresses(&Vec::from_iter(deployment.nodes().into_iter().map(address)));
    Setup { label: protocol.name.into(), protocol, deployment, workload }
}

fn store_in_rules(partitions: u32) -> Setup {
    let workload = format!("[[request]]\nname = 'put'\nargs.key = {KEY}\nargs.value = {VALUE}");
    let deployment = Deployment::local(in_rules::protocol(), &[1]).with_partitions("store", partitions);
    on_three_hosts(in_rules::protocol(), deployment.with_replicas("store", 3), workload)
}

/// The CPU time of a write, against the same store under `replicate!`.
pub fn cpu(context: &mut Context<'_>) -> Result<()> {
    let command = format!("{{ variant = 'Put', fields = [{KEY}, {VALUE}] }}");
    let workload = format!("[[request]]\nname = 'submit'\nargs.command = {command}");
    let deployment = Deployment::local(in_rust::protocol(), &[3, 3, 3]);
    let setups = [on_three_hosts(in_rust::protocol(), deployment, workload), store_in_rules(1)];
    let title = "`replicas = 3`: CPU time of all node processes per write";
    workers::cpu_of(context, [title, "`replicate!`", "`replicas`", "Ratio"], setups)
}

/// Writes per second against three members of etcd. The two stores take turns.
pub fn against_etcd(context: &mut Context<'_>) -> Result<()> {
    if !programs::are_installed(context, &["etcd", "protoc"]) {
        return Ok(());
    }
    let Some(generator) = programs::build_peer(context, "etcd", "etcd-puts")? else { return Ok(()) };
    let (data, effort) = (context.options.data_directory()?, context.options.effort());
    let members = etcd::start_etcd(data.path())?;
    let all = Vec::from_iter(members.iter().map(|member| format!("http://127.0.0.1:{}", member.port)));
    let write = |endpoints: &[String], seconds| {
        etcd::write(&generator, endpoints, ETCD_CONNECTIONS, seconds).map(|writes| writes.per_second)
    };
    members[0].wait_until(|| write(&all, 1).map(drop))?;
    // Followers forward writes, so the leader alone may be faster than all members. etcd gets the best choice.
    let mut best = (write(&all, 2)?, &all[..]);
    for member in all.chunks(1) {
        best = std::cmp::max_by(best, (write(member, 2)?, member), |a, b| a.0.total_cmp(&b.0));
    }
    let mut setup = store_in_rules(1);
    setup.deployment = setup.deployment.durable_in(&data.path().join("rules"));
    let (mut store, plan) = (setup.launch()?, Plan { duration: effort.millis(5000), ..Plan::default() });
    let mut rounds = Vec::<[f64; 3]>::new();
    for round in 1..=effort.store_rounds {
        context.progress.step(&format!("round {round}"));
        let theirs = write(best.1, plan.duration.as_secs().max(1))?;
        let ours = measure(&mut store, etcd::CLIENTS as usize, &plan)?.throughput;
        rounds.push([theirs, ours, ours / theirs]);
    }
    context.findings.measurements.push(json!({ "etcd_endpoints": best.1, "etcd_rules_ratio": rounds }));
    let of = |i: usize| median(rounds.iter().map(|round| round[i]).collect()).unwrap_or_default();
    context.findings.row(
        "`replicas = 3`: writes per second of 256 clients",
        [("etcd", thousands(of(0))), ("`replicas`", thousands(of(1))), ("Ratio", format!("{:.1}×", of(2)))],
    );
    Ok(())
}

/// The cost of an idle partition, with all its replicas.
pub fn idle(context: &mut Context<'_>) -> Result<()> {
    workers::idle_of(context, "`replicas = 3`: idle partitions on three workers", &store_in_rules(64))
}
