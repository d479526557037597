//! Rewrites keep what an arithmetic error does.

use crate::rewrites::relaxed::{accepted, refused};

const PURSE: &str = "protocol purse;
role bank;
request pay(k: u64, n: u64) -> () at bank;
request reset() -> () at bank;
at bank {
    table purse(k: u64 => n: u64);
    event paid(req, k, n) <= pay(req, k, n);
    purse(k, have.saturating_sub(max(n))) <+ paid(_, k, n), purse(k, have);
    reply pay(req) <~ paid(req, ..);
    on reset(req) { purse(_, _) <-; reply reset(req) <~; }
}";

#[test]
fn effects_stay_together_where_a_client_can_stop_the_node() {
    let plan = "name = 's'\n[[step]]\nrewrite = 'functional'\nrole = 'bank'\npart = 'clerk'\nmove = ['pay']";
    accepted(PURSE, plan, "functional.owed");
    refused(
        PURSE,
        ("have.saturating_sub(max(n))", "have - max(n)"),
        plan,
        "functional.arithmetic",
        "have - max(n)",
    );
}

#[test]
fn an_error_still_cancels_a_request_that_has_waited() {
    let plan = "name = 's'\n[[step]]\nrewrite = 'partial'\nrole = 'bank'\nkey = 'k'\nsequencer = 'chief'";
    let text = PURSE.replace("paid(req, k, n) <= pay", "paid(req, k, n - 1) <= pay");
    assert!(accepted(&text, plan, "partial.outputs").contains("or_cancel!(n - 1)"));
}
