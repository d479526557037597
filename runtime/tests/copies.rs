//! A changed protocol does not start if one of its parts would lack rows that another has stored.

use anabranch::client::Client;
use anabranch::core::node::Protocol;
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use std::path::Path;
use std::sync::Arc;

mod narrow {
    anabranch::protocol! {
        protocol club;
        role desk;
        role door of desk;
        request invite(k: u64) -> () at desk;
        message honoured_to_door(k: u64) to door, logged;
        at desk {
            durable table guests(k: u64);
            on invite(req, k) { guests(k) <=; reply invite(req) <~; }
            view honoured(k) <= guests(k), if k < 10;
            honoured_to_door(k) @ me <~ new honoured(k);
        }
        at door {
            durable table honoured(k: u64);
            honoured(k) <= honoured_to_door(k);
        }
    }
}

mod wide {
    anabranch::protocol! {
        protocol club;
        role desk;
        role door of desk;
        request invite(k: u64) -> () at desk;
        message honoured_to_door(k: u64) to door, logged;
        at desk {
            durable table guests(k: u64);
            on invite(req, k) { guests(k) <=; reply invite(req) <~; }
            view honoured(k) <= guests(k), if k < 100;
            honoured_to_door(k) @ me <~ new honoured(k);
        }
        at door {
            durable table honoured(k: u64);
            honoured(k) <= honoured_to_door(k);
        }
    }
}

mod whole {
    anabranch::protocol! {
        protocol club;
        role desk;
        role door of desk;
        request invite(k: u64) -> () at desk;
        message guests_to_door(k: u64) to door, logged;
        at desk {
            durable table guests(k: u64);
            on invite(req, k) { guests(k) <=; reply invite(req) <~; }
            guests_to_door(k) @ me <~ new guests(k);
        }
        at door {
            durable table guests(k: u64);
            guests(k) <= guests_to_door(k);
        }
    }
}

mod moved {
    anabranch::protocol! {
        protocol club;
        role desk;
        role door of desk;
        request invite(k: u64) -> () at door;
        at desk {
            durable table incarnations(n: u64);
            incarnations(n) <= start(n);
        }
        at door {
            durable table guests(k: u64);
            on invite(req, k) { guests(k) <=; reply invite(req) <~; }
        }
    }
}

/// Starts a version, invites some guests, and stops it.
fn run(protocol: &'static dyn Protocol, data: &Path, guests: &[i128]) -> Result<(), String> {
    let deployment = Deployment::local(protocol, &[1]).durable_in(data);
    let cluster = LocalCluster::start(Arc::new(protocol), deployment).map_err(|error| error.to_string())?;
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let client = Client::connect(protocol, cluster.deployment()).await.unwrap();
        for &guest in guests {
            client.call("invite", &[Value::Int(guest)]).await.unwrap();
        }
    });
    Ok(())
}

#[test]
fn a_version_whose_part_would_lack_stored_rows_is_refused() {
    for (changed, reason) in [
        (whole::club::protocol(), "copies `guests` to another part"),
        (wide::club::protocol(), "changes the rules of `honoured`"),
        (moved::club::protocol(), "moves `guests` to the part `door`"),
    ] {
        let data = tempfile::tempdir().unwrap();
        run(narrow::club::protocol(), data.path(), &[50]).unwrap();
        // Neither a rejected start nor a run of the original version makes the changed version acceptable.
        for _ in 0..2 {
            for _ in 0..2 {
                let error = run(changed, data.path(), &[]).unwrap_err();
                assert!(error.contains(reason), "{error}");
            }
            run(narrow::club::protocol(), data.path(), &[]).unwrap();
        }
    }
}

#[test]
fn an_empty_table_may_get_a_copy() {
    let data = tempfile::tempdir().unwrap();
    run(narrow::club::protocol(), data.path(), &[]).unwrap();
    run(whole::club::protocol(), data.path(), &[50]).unwrap();
    run(whole::club::protocol(), data.path(), &[51]).unwrap();
}
