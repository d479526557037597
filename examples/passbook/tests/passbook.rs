//! The office crashes repeatedly. The passbook must roll back exactly the sales that the office lost.

use anabranch::client::{CallError, Client, Participant, RolledBack};
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::{Deployment, Durability};
use anabranch::embed::LocalCluster;
use passbook::{Passbook, seats};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

#[test]
fn the_passbook_rolls_back_with_the_office() {
    // Use a real disk: on an in-memory file system, no write would be lost.
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("passbook-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&directory);
    let protocol: Arc<dyn Protocol> = Arc::new(seats::protocol());
    let mut deployment = Deployment::local(protocol.as_ref(), &[1]).durable_in(&directory.join("office"));
    deployment.durability = Durability::Speculative;
    let mut cluster = LocalCluster::start(protocol.clone(), deployment).expect("start");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let client = Client::connect(protocol.as_ref(), cluster.deployment()).await.expect("connect");
        let passbook = Passbook::open(&directory.join("passbook")).expect("a passbook");
        let mut program = Participant::open(&client, passbook).await.expect("a version that stands");
        // The sales that are known to be durable.
        let mut certain = BTreeMap::new();
        let (mut round, mut undone) = (0, 0);
        while round < 10 || undone < 3 {
            assert!(round < 200, "the office has lost hardly anything: nothing was tried");
            round += 1;
            let dies = round % 2 == 1;
            let mut last = None;
            for guest in 0..5 {
                let name = format!("guest {round}.{guest}");
                let sale = program.act(async |client: Client, passbook: &mut Passbook| {
                    let office = seats::Client(client);
                    let mut seat = office.draw().await?;
                    if dies && guest == 4 {
                        // Keep the disk busy with earlier seats, so that the last one is not durable at the crash.
                        for _ in 0..10 {
                            seat = office.draw().await?;
                        }
                        cluster.crash(NodeIndex(0));
                    }
                    passbook.sell(seat, &name).expect("sold");
                    Ok::<u64, CallError<()>>(seat)
                });
                last = Some(sale.await.expect("kept"));
            }
            if dies {
                cluster.restart(NodeIndex(0)).expect("restart");
            }
            let outcome = program.settle(last.expect("five sales")).await.expect("known");
            let sold = program.state().sold().expect("rows");
            let kept = certain.iter().all(|(seat, guest)| sold.get(seat) == Some(guest));
            assert!(kept, "{certain:?} was certain, and now it is {sold:?}");
            match outcome {
                Ok(seat) => assert!(sold.contains_key(&seat.expect("drawn"))),
                Err(RolledBack) => {
                    assert!(dies, "nobody had died");
                    undone += 1;
                }
            }
            // The first attempt may use a connection to the crashed office.
            let next = loop {
                if let Ok(seat) = seats::Client(client.clone()).draw().await {
                    break seat;
                }
            };
            assert!(!sold.contains_key(&next), "seat {next} was given out twice");
            certain = sold;
        }

        // Settled state must open without speculation, although such nodes know nothing of its former dependencies.
        let sale = program.act(async |client: Client, passbook: &mut Passbook| {
            passbook.sell(seats::Client(client).draw().await.expect("drawn"), "the last").expect("sold");
        });
        let sale = sale.await.expect("kept");
        assert_eq!(program.settle(sale).await.expect("known"), Ok(()));
        let sold = program.state().sold().expect("rows");
        drop(program);
        let plain = Deployment::local(protocol.as_ref(), &[1]);
        let plain = LocalCluster::start(protocol.clone(), plain).expect("start");
        let client = Client::connect(protocol.as_ref(), plain.deployment()).await.expect("connect");
        let passbook = Passbook::open(&directory.join("passbook")).expect("a passbook");
        let program = Participant::open(&client, passbook).await.expect("what was settled stands");
        assert_eq!(program.state().sold().expect("rows"), sold);
        plain.stop();
    });
    cluster.stop();
    let _ = std::fs::remove_dir_all(&directory);
}
