//! The office dies again and again. Whatever it has lost, the passbook has forgotten, and nothing else.

use anabranch::client::{CallError, Client, Participant, Undone};
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::{Deployment, Durability};
use anabranch::embed::LocalCluster;
use passbook::{Passbook, seats};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

#[test]
fn the_passbook_goes_back_with_the_office() {
    // On a disk, and not in memory, where nothing would be lost.
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("passbook-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&folder);
    let protocol: Arc<dyn Protocol> = Arc::new(seats::protocol());
    let mut deployment = Deployment::local(protocol.as_ref(), &[1]).durable_in(&folder.join("office"));
    deployment.durability = Durability::Speculative;
    let mut cluster = LocalCluster::start(protocol.clone(), deployment).expect("start");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let client = Client::connect(protocol.as_ref(), cluster.deployment()).await.expect("connect");
        let passbook = Passbook::open(&folder.join("passbook")).expect("a passbook");
        let mut program = Participant::open(&client, passbook).await.expect("a version that stands");
        // What was sold for certain.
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
                        // Its disk is still busy with the first ones when it gives out the last.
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
                Err(Undone) => {
                    assert!(dies, "nobody had died");
                    undone += 1;
                }
            }
            // The first attempt may find a connection to the dead office.
            let next = loop {
                if let Ok(seat) = seats::Client(client.clone()).draw().await {
                    break seat;
                }
            };
            assert!(!sold.contains_key(&next), "seat {next} was given out twice");
            certain = sold;
        }

        // Nodes that speculate no more can say nothing of what it once rested on.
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
        let passbook = Passbook::open(&folder.join("passbook")).expect("a passbook");
        let program = Participant::open(&client, passbook).await.expect("what was settled stands");
        assert_eq!(program.state().sold().expect("rows"), sold);
        plain.stop();
    });
    cluster.stop();
    let _ = std::fs::remove_dir_all(&folder);
}
