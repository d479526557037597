//! Rows that a wrong routing has misplaced come back, by the steps of the changelog.
//!
//! The wrong protocols have routings that the rewriter of `96544e87` wrote. They need an exemption to compile.

use anabranch::client::Client;
use anabranch::core::node::Protocol;
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch::preflight;
use anabranch::rescale::{ForeignRows, Host, Misplaced, Rescaling, Stopped, rescale, rescale_roles};
use anabranch_test_support::TempDir;
use std::path::Path;
use std::sync::Arc;

// Versions of a protocol with the rows `t(a, b)`. `get(b)` counts the rows that have this `b`.

mod original {
    anabranch::protocol! {
        protocol rows;
        role store;
        request put(a: u64, b: u64) -> () at store;
        request get(b: u64) -> (n: u64) at store;
        at store {
            durable table t(a: u64, b: u64);
            t(a, b) <= put(_, a, b);
            reply put(req) <~ put(req, ..);
            event found(req => count(a)) <= get(req, b), t(a, b);
            reply get(req, found[req].unwrap_or(0)) <~ get(req, _);
        }
    }
}

mod by_other_column {
    anabranch::protocol! {
        protocol rows;
        role store, partitioned;
        request put(a: u64, b: u64) -> () at store routed by a;
        request get(b: u64) -> (n: u64) at store routed by b;
        at store {
            durable table t(a: u64, b: u64) routed by a;
            t(a, b) <= put(_, a, b);
            reply put(req) <~ put(req, ..);
            #[allow(placement)]
            event found(req => count(a)) <= get(req, b), t(a, b);
            #[allow(placement)]
            reply get(req, found[req].unwrap_or(0)) <~ get(req, _);
        }
    }
}

mod by_key {
    anabranch::protocol! {
        protocol rows;
        role store, partitioned;
        request put(a: u64, b: u64) -> () at store routed by b;
        request get(b: u64) -> (n: u64) at store routed by b;
        at store {
            durable table t(a: u64, b: u64) routed by b;
            t(a, b) <= put(_, a, b);
            reply put(req) <~ put(req, ..);
            event found(req => count(a)) <= get(req, b), t(a, b);
            reply get(req, found[req].unwrap_or(0)) <~ get(req, _);
        }
    }
}

mod with_equation {
    anabranch::protocol! {
        protocol rows;
        role store, partitioned;
        request put(a: u64, b: u64) -> () at store routed by a / 100;
        request get(b: u64) -> (n: u64) at store routed by b;
        at store {
            durable table t(a: u64, b: u64) routed by a / 100 where b == a / 100;
            t(a, a / 100) <= put(_, a, _);
            reply put(req) <~ put(req, ..);
            event found(req => count(a)) <= get(req, b), t(a, b);
            reply get(req, found[req].unwrap_or(0)) <~ get(req, _);
        }
    }
}

mod sharded_by_other_column {
    anabranch::protocol! {
        protocol rows;
        sharded;
        role store;
        request put(a: u64, b: u64) -> () at store routed by b;
        request get(b: u64) -> (n: u64) at store routed by b;
        at store {
            durable table t(a: u64, b: u64) routed by a;
            #[allow(placement)]
            t(a, b) <= put(_, a, b);
            reply put(req) <~ put(req, ..);
            #[allow(placement)]
            event found(req => count(a)) <= get(req, b), t(a, b);
            #[allow(placement)]
            reply get(req, found[req].unwrap_or(0)) <~ get(req, _);
        }
    }
}

mod sharded_by_key {
    anabranch::protocol! {
        protocol rows;
        sharded;
        role store;
        request put(a: u64, b: u64) -> () at store routed by b;
        request get(b: u64) -> (n: u64) at store routed by b;
        at store {
            durable table t(a: u64, b: u64) routed by b;
            t(a, b) <= put(_, a, b);
            reply put(req) <~ put(req, ..);
            event found(req => count(a)) <= get(req, b), t(a, b);
            reply get(req, found[req].unwrap_or(0)) <~ get(req, _);
        }
    }
}

const ROWS: u64 = 12;

fn deployment(protocol: &dyn Protocol, partitions: u32, dir: &Path) -> Deployment {
    Deployment::local(protocol, &[1]).with_partitions("store", partitions).durable_in(dir)
}

/// Starts the nodes, stores `rows`, and returns how many rows `get` then finds.
fn found(protocol: &'static dyn Protocol, deployment: &Deployment, rows: &[[u64; 2]]) -> Result<u64, String> {
    let cluster =
        LocalCluster::start(Arc::new(protocol), deployment.clone()).map_err(|error| error.to_string())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (client, mut found) = (Client::connect(protocol, cluster.deployment()).await.unwrap(), 0);
        for row in rows {
            client.call("put", &row.map(|n| Value::Int(n.into()))).await.unwrap();
        }
        for key in 0..ROWS {
            let reply = client.call("get", &[Value::Int(key.into())]).await.unwrap();
            let [Value::Int(n)] = reply.columns() else { panic!("{reply:?}") };
            found += *n as u64;
        }
        Ok(found)
    })
}

fn rows(b: impl Fn(u64) -> u64) -> Vec<[u64; 2]> {
    (0..ROWS).map(|n| [100 * n + 7, b(n)]).collect()
}

/// As `rescale --to`.
fn convert(protocol: &'static dyn Protocol, deployment: &Deployment) -> Result<(), String> {
    let hosts = vec![Host::local(protocol, deployment, &deployment.data_dir, None)];
    Rescaling::new(protocol, deployment, "rows", hosts)
        .run(&Stopped, &|| Ok(()))
        .map(drop)
        .map_err(|error| error.to_string())
}

#[test]
fn rows_that_were_routed_by_another_column_move() {
    let (dir, wrong, right) =
        (TempDir::new("misplaced-column"), by_other_column::rows::protocol(), by_key::rows::protocol());
    assert!(found(wrong, &deployment(wrong, 3, &dir), &rows(|n| n)).unwrap() < ROWS);
    let three = deployment(right, 3, &dir);
    assert!(found(right, &three, &[]).unwrap_err().contains("--partitions store=3"));
    rescale(right, &three, "store", 3).unwrap();
    assert_eq!(found(right, &three, &[]), Ok(ROWS));
}

#[test]
fn rows_that_break_an_equation_are_refused_and_return_to_the_original() {
    let (wrong, stated, whole) =
        (by_other_column::rows::protocol(), with_equation::rows::protocol(), original::rows::protocol());
    let (dir, broken) = (TempDir::new("misplaced-default"), "`b == a / 100` does not hold");
    assert!(found(wrong, &deployment(wrong, 3, &dir), &rows(|_| 0)).unwrap() < ROWS);
    let three = deployment(stated, 3, &dir);
    assert!(preflight(stated, &three).iter().any(|(_, error)| error.to_string().contains(broken)));
    for error in [
        found(stated, &three, &[]).unwrap_err(),
        rescale(stated, &three, "store", 3).unwrap_err().to_string(),
    ] {
        assert!(error.contains(broken), "{error}");
    }
    let one = Deployment::local(whole, &[1]).durable_in(&dir);
    convert(whole, &one).unwrap();
    assert_eq!(found(whole, &one, &[]), Ok(ROWS));
}

#[test]
fn rows_that_keep_an_equation_are_found_by_either_side() {
    let (dir, stated, whole) =
        (TempDir::new("misplaced-equation"), with_equation::rows::protocol(), original::rows::protocol());
    assert_eq!(found(whole, &Deployment::local(whole, &[1]).durable_in(&dir), &rows(|n| n)), Ok(ROWS));
    let three = deployment(stated, 3, &dir);
    convert(stated, &three).unwrap();
    assert_eq!(found(stated, &three, &[]), Ok(ROWS));
}

#[test]
fn rows_in_another_shard_are_never_dropped_unasked() {
    let (dir, wrong, right) = (
        TempDir::new("misplaced-shard"),
        sharded_by_other_column::rows::protocol(),
        sharded_by_key::rows::protocol(),
    );
    let (two, moving) =
        (deployment(wrong, 2, &dir), ForeignRows { misplaced: Some(Misplaced::Move), are_kept: false });
    assert_eq!(found(wrong, &two, &rows(|n| n)), Ok(ROWS));
    assert!(rescale(wrong, &two, "store", 4).unwrap_err().to_string().contains("--misplaced-rows"));
    assert_eq!(found(wrong, &two, &[]), Ok(ROWS));
    // The rows follow the wrong routing, and then the right one.
    rescale_roles(wrong, &two, &[("store", 4)], moving).unwrap();
    assert!(found(wrong, &deployment(wrong, 4, &dir), &[]).unwrap() < ROWS);
    let four = deployment(right, 4, &dir);
    rescale_roles(right, &four, &[("store", 4)], moving).unwrap();
    assert_eq!(found(right, &four, &[]), Ok(ROWS));
}
