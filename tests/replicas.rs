//! Operates deployments with `replicas`, using the command.

use crate::workdir::{Server, Workdir};
use anabranch::deploy::Deployment;
use anabranch_workflows::step::State;
use anabranch_workflows::{Ctx, Signal, Table, Workflow, Workflows};
use std::time::Duration;

const READY: &str = "anabranch status d.toml --wait 2min";
const COMMIT: &str = "anabranch call d.toml commit pay --timeout 1min";

fn addresses(net: u8) -> String {
    format!("addresses = [{:?}]", [1, 2, 3].map(|host| format!("127.85.{net}.{host}:7000")))
}

fn two_pc(settings: &str, participant: &str) -> String {
    format!(
        "protocol = 'two_pc'\n{settings}\nroles.coordinator = {{ instances = 1, addresses = ['127.85.1.9:7000'] }}\n\
         roles.participant = {{ instances = 1, {participant} }}\n"
    )
}

/// Starts a replica, and returns once it is the primary, as its group's preferred member.
fn start_primary(dir: &Workdir, replica: &str) -> Server {
    let server = dir.serve(replica, &format!("anabranch node d.toml {replica}"));
    dir.run(READY);
    dir.until(&format!("anabranch inspect d.toml {replica}"), "  primary;");
    server
}

#[test]
fn a_group_serves_while_its_primary_is_lost_and_replaced() {
    let dir = Workdir::new();
    dir.write("d.toml", &two_pc("secret = 'd.secret'", &format!("replicas = 3, {}", addresses(1))));
    dir.run("anabranch init d.toml");
    let _others = dir.serve("others", "anabranch deploy d.toml coordinator.0 participant.0a participant.0c");
    let primary = start_primary(&dir, "participant.0b");
    dir.until(COMMIT, "committed = true");
    dir.until("anabranch status d.toml --format json", r#""primary":"participant.0b""#);
    dir.fails(
        "anabranch replace d.toml participant.0",
        "one of participant.0a, participant.0b, participant.0c",
    );
    dir.fails("anabranch replace d.toml participant.0b", "is running, and healthy");
    dir.fails("anabranch member remove d.toml participant.0b", "place --running");

    drop(primary);
    dir.until(COMMIT, "committed = true");
    dir.until("anabranch status d.toml", "participant.0 is one failure from an outage");
    dir.until("anabranch status d.toml", "; its group still serves");
    dir.until("anabranch inspect d.toml participant.0 prepared", "participant.0 prepared: ");

    dir.run("mkdir new; cp -p d.toml d.secret new; rm -r data/participant.0b*");
    dir.fails("anabranch init new/d.toml participant.0b", "has seen participant.0 run before");
    dir.until("anabranch replace d.toml participant.0b", "will recover its state");
    let _replaced = dir.serve("replaced", "anabranch node d.toml participant.0b");
    assert!(dir.run(READY).contains("4 of 4 nodes ready"));
}

#[test]
fn unsafe_files_and_replacements_are_refused() {
    let dir = Workdir::new();
    let refuses = |settings: &str, participant: &str, command: &str, words: &str| {
        dir.write("d.toml", &two_pc(settings, participant).replace("1.9:", "2.9:"));
        dir.fails(&format!("anabranch {command}"), words);
    };
    let check = "deploy d.toml --check";
    refuses("", "replicas = 2", check, "cannot have 2 replicas");
    refuses("durability = 'off'", "replicas = 3", check, "group-commit");
    refuses("durability = 'speculative'", "replicas = 3", check, "group-commit");
    refuses("", &format!("replicas = 5, {}", addresses(2)), check, "for 5 replicas");
    let participant = format!("replicas = 3, {}", addresses(2));
    refuses("", &participant, "replace d.toml participant.0a", "no healthy majority");
    dir.write(
        "d.toml",
        "protocol = 'two_pc'\nroles.coordinator.instances = 1\nroles.participant.instances = 2",
    );
    dir.fails("anabranch replace d.toml participant.1", "no rule of its role reads `replaced()`");
}

#[test]
fn a_workflow_run_goes_on_after_its_primary_is_killed() {
    const ORDER: Workflow<i64, i64> = Workflow::new("order");
    const APPROVED: Signal<i64> = Signal::new("approved");
    const TOTAL: Table<u64, i64> = Table::new("total");
    let order = |mut ctx: Ctx, cents: i64| async move {
        ctx.add(TOTAL, 0_u64, cents).await;
        let tip = ctx.signal(APPROVED).await;
        ctx.add(TOTAL, 0_u64, tip).await
    };
    let dir = Workdir::new();
    let shard = format!("instances = 1, replicas = 3, {}", addresses(3));
    dir.write("d.toml", &format!("protocol = 'workflows'\nroles.shard = {{ {shard} }}"));
    dir.run("anabranch init d.toml");
    let _others = dir.serve("others", "anabranch deploy d.toml shard.0b shard.0c");
    let primary = start_primary(&dir, "shard.0a");
    let deployment =
        Deployment::load_running(&dir.path("d.toml"), anabranch_workflows::protocol([])).unwrap();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let workflows = Workflows::connect(&deployment).await.unwrap();
        let story = async {
            workflows.start(ORDER, "order-1", 100).await.unwrap();
            while workflows.show("order-1").await.unwrap().state != State::Waits("signal approved".into()) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            drop(primary);
            // A retry of the signal reports failure if the run has finished meanwhile.
            workflows.signal("order-1", APPROVED, 20).await;
            assert_eq!(workflows.run(ORDER, "order-1", 100).await, Ok(120));
        };
        workflows.work([ORDER.is(order)], story).await.unwrap();
    });
    dir.until("anabranch workflows list d.toml", "order-1  order  done");
}
