//! Two-phase commit as shipped.

use super::*;
use crate::accepted::functional;
use anabranch_rewriter::*;

#[test]
fn requester_and_announcer() {
    let p = shipped("two_pc");
    let requester = fires(functional(&p, &Cut::new("coordinator", "requester", &["prepare"])));
    assert_eq!(
        block(&requester, "requester"),
        "at requester {
    on begin_to_requester(txn, req, payload) {
        prepare(me, txn, payload) @ p <~ participant(p);
    }
}"
    );
    assert_eq!(assumed(&requester), Vec::<String>::new());
    let cut = Cut::new("coordinator", "announcer", &["decide#0", "commit"]);
    let announcer = fires(functional(&requester.protocol, &cut));
    assert_eq!(
        block(&announcer, "announcer"),
        "at announcer {
    on decided_to_announcer(txn, ok, req) {
        decide(me, txn, ok) @ p <~ participant(p);
        reply commit(req, ok) <~;
    }
}"
    );
    // The tick that responds also deletes the request's row, so no assumption is needed.
    assert_eq!(assumed(&announcer), Vec::<String>::new());
    assert!(announcer.protocol.roles.iter().filter(|r| r.name != "participant").all(|r| r.shares_fate));
}

#[test]
fn voter_and_acker_stay_one() {
    let p = shipped("two_pc");
    let cut = Cut::new("participant", "acker", &["prepared#1", "applied", "done", "ack", "inquire"]);
    for rewrite in [independent, functional] {
        let refusal = rewrite(&p, &cut).expect_err("both write `prepared`");
        assert_eq!(refusal.item.name, "heads", "{}", refusal.diagnostic);
        assert!(refusal.diagnostic.message.contains("prepared"), "{}", refusal.diagnostic);
    }
}
