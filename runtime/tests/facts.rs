//! What the runtime knows about a protocol comes from its rules. Comments, strings and the user's names decide nothing.

use anabranch::core::host::GroupPolicy;
use anabranch::core::node::{Layout, Protocol};
use anabranch::deploy::{Deployment, Durability};

mod plain {
    anabranch::protocol! {
        protocol notes;
        role store;
        request put(key: u64) -> () at store;
        at store {
            durable table keys(key: u64);
            on put(req, key) { keys(key) <=; reply put(req) <~; }
        }
    }
}

mod commented {
    anabranch::protocol! {
        /// Notes.
        protocol notes;
        /// Needs no `store.majority()`, and no `Vec<store>`.
        role store;
        /// Stores a key.
        request put(key: u64) -> () at store;
        at store {
            /// All keys.
            durable table keys(key: u64);
            on put(req, key) {
                /// The write.
                keys(key) <=;
                reply put(req) <~;
            }
        }
    }
}

anabranch::protocol! {
    protocol roles;
    role quoted;
    role counted;
    role listed;
    role sender;
    role replica;
    request ask(members: Vec<listed>) -> (text: String, size: u64) at quoted;
    message hello(from: sender) to quoted, logged;
    at quoted {
        reply ask(req, "quoted.majority()".to_string(), counted.majority()) <~ ask(req, _);
        on hello(_) {}
    }
    at sender { hello(me) @ other <~ start(_), quoted(other); }
    at replica {
        replicated machine total(slot: u64, amount: u64) -> (sum: u64) = crate::replicas::Sum;
        total(0, 1) <= start(_);
    }
}

anabranch::protocol! {
    protocol museum;
    role hall, partitioned, shares fate;
    request add(item: u64, era: u64) -> () at hall routed by item;
    message hall_frozen(item: u64) to hall routed by item;
    at hall {
        /// Nothing has to happen after `replaced()`.
        durable table exhibits(item: u64 => era: u64) routed by item;
        on add(req, item, era) { exhibits(item, era) <+; hall_frozen(item) @ me <~; reply add(req) <~; }
        on hall_frozen(_) {}
    }
}

/// Whether each role speculates by default.
fn speculates(protocol: &dyn Protocol, roles: usize) -> Vec<bool> {
    let mut deployment = Deployment::local(protocol, &vec![1; roles]);
    deployment.durability = Durability::Speculative;
    deployment.speculates(protocol)
}

#[test]
fn a_majority_in_a_comment_is_no_quorum() {
    assert_eq!(speculates(commented::notes::protocol(), 1), [true]);
}

#[test]
fn only_voters_and_state_machines_stay_under_group_commit() {
    assert_eq!(speculates(roles::protocol(), 5), [true, false, false, true, false]);
}

#[test]
fn a_table_with_a_column_era_is_no_outbox() {
    let mut layout = Layout::of(&[1]);
    layout.roles[0].partitions = 2;
    assert!(GroupPolicy::of(museum::protocol(), &layout, 0).is_replaced_alone());
}

#[test]
fn comments_do_not_change_the_fingerprint() {
    assert_eq!(plain::notes::protocol().fingerprint, commented::notes::protocol().fingerprint);
}
