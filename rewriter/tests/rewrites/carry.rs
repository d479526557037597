//! `carry`: programs that it partitions, their refused neighbours, and its cost.

use crate::rewrites::parse;
use crate::rewrites::relaxed::{accepted, refused};
use crate::rewrites::search::{search, within};
use anabranch_rewriter::plan::profile::{Profile, Values};
use anabranch_rewriter::plan::{self, Rewrite, file};

pub(crate) const BANK: &str = "protocol bank;
role shard;
request add(k: u64, n: u64) -> (ok: bool) at shard;
request transfer(a: u64, b: u64) -> (ok: bool) at shard;
request balance(k: u64) -> (n: u64) at shard;
at shard {
    durable table acc(k: u64 => v: u64);
    event claim(k: u64, req: Req);
    claim(k, req) <= add(req, k, _);
    claim(k, req) <= transfer(req, a, b), for k in [a, b];
    event winner(k => min(req)) <= claim(k, req);
    acc(k, acc[k].unwrap_or(0).saturating_add(n)) <+ add(req, k, n), winner(k, req);
    reply add(req, winner[k] == Some(req)) <~ add(req, k, _);
    event moved(req, a, b, v) <= transfer(req, a, b), if a != b, winner(a, req), winner(b, req), acc(a, v);
    acc(a, _) <- moved(_, a, _, _);
    acc(b, acc[b].unwrap_or(0).saturating_add(v)) <+ moved(_, _, b, v);
    reply transfer(req, true) <~ moved(req, ..);
    reply transfer(req, false) <~ transfer(req, ..), !moved(req, ..);
    reply balance(req, acc[k].unwrap_or(0)) <~ balance(req, k);
    // more
}
never rich(k) <= acc(k, v) at _, if v > 1000000;";

const PLAN: &str = "name = 's'\n[[step]]\nrewrite = 'carry'\nrole = 'shard'\nkey = 'k'";

fn with(rules: &str) -> String {
    BANK.replace("// more", rules)
}

#[track_caller]
fn refuses(rules: &str, item: &str, at: &str) {
    refused(BANK, ("// more", rules), PLAN, item, at);
}

#[test]
fn durable_rows_travel_in_logged_messages() {
    let text = accepted(BANK, PLAN, "carry.durable");
    assert!(
        text.contains("at shard routed by a.min(b);") && text.contains("role shard, partitioned;"),
        "{text}"
    );
    assert_eq!(text.matches("logged;").count(), 2, "{text}");
    assert!(text.contains("if v > 1000000, !away(..) at _;"), "{text}");
    let written = file::write(&plan::parse(PLAN).unwrap());
    assert!(written.contains("rewrite = \"carry\"\nrole = \"shard\"\nkey = \"k\""), "{written}");
}

#[test]
fn volatile_rows_share_fate() {
    let volatile = BANK.replace("durable table", "table");
    let text = accepted(&volatile, PLAN, "carry.durable");
    assert!(text.contains("shares fate") && !text.contains("logged") && !text.contains("durable"), "{text}");
    refused(&volatile, ("", ""), &format!("{PLAN}\nassume = ['crashes']"), "carry.durable", "role shard");
    refuses("table seen(k: u64); seen(a) <= transfer(_, a, _);", "carry.durable", "table seen");
}

#[test]
fn only_the_tables_of_the_input_are_carried() {
    let text = accepted(
        &with(
            "durable table added(k: u64, req: Req); added(k, req) <= add(req, k, _), winner(k, req), !old added(k, req);",
        ),
        PLAN,
        "carry.carried-key",
    );
    assert!(text.contains("brought: Option<(u64, u64)>)"), "{text}");
    let both = with(
        "durable table used(k: u64); view idle(k) <= acc(k, _), !used(k); used(b) <+ moved(_, _, b, _), idle(b);",
    );
    assert!(accepted(&both, PLAN, "carry.carried-key").contains("(Option<(u64, u64)>, Option<u64>)"));
}

#[test]
fn rows_that_arrive_count_as_old() {
    let marks = "durable table used(k: u64); durable table again(k: u64); used(b) <= transfer(_, _, b);
        again(b) <+ transfer(_, _, b), old used(b); again(a) <- transfer(_, a, _), !old used(a);";
    let text = accepted(&with(marks), PLAN, "carry.unwatched");
    assert!(
        text.contains("_, b), used_arrived(b);") && text.contains("!old used(a), !used_arrived(a);"),
        "{text}"
    );
    let counted = format!("{marks}\nevent known(count(b)) <= transfer(_, _, b), old used(b);");
    refuses(&counted, "carry.unwatched", "event known");
}

#[test]
fn a_table_has_one_row_for_a_key_and_no_request() {
    refuses(
        "durable table log(k: u64, v: u64);\nlog(a, v) <= moved(_, a, _, v);",
        "carry.one-row",
        "log(a, v)",
    );
    refuses(
        "durable table last(k: u64 => req: Req);\nlast(a, req) <+ moved(req, a, _, _);",
        "carry.one-row",
        "last(a, req)",
    );
    refuses(
        "durable var fees(n: u64) = 0;\nfees(n + 1) <+ moved(..), fees(n);",
        "carry.one-row",
        "fees(n + 1)",
    );
}

#[test]
fn every_key_comes_from_an_input_of_the_tick() {
    refuses("acc(a + 1, _) <- moved(_, a, _, _);", "carry.carried-key", "acc(a + 1");
    refuses("acc(c, _) <- moved(_, a, _, _), acc(a, c);", "carry.carried-key", "acc(c, _)");
    refuses(
        "event later(k: u64); later(k) <+ add(_, k, 0);\nacc(k, _) <- later(k);",
        "carry.carried-key",
        "<- later",
    );
    refuses("timer sweep every 1s;\nacc(k, _) <- sweep(), acc(k, 0);", "carry.carried-key", "<- sweep");
}

#[test]
fn nothing_watches_a_carried_table() {
    refuses("view empty(k) <= acc(k, 0);\nacc(k, _) <- new empty(k);", "carry.unwatched", "new empty");
    refuses("timer old_one(k: u64) every 1s while acc(k, _);", "carry.unwatched", "timer old_one");
}

#[test]
fn an_input_has_at_most_two_keys_of_one_type() {
    let three = BANK
        .replace("request balance", "request drop(a: u64, b: u64, c: u64) -> () at shard;\nrequest balance");
    refused(
        &three,
        ("// more", "acc(k, _) <- drop(_, a, b, c), for k in [a, b, c];"),
        PLAN,
        "carry.two-keys",
        "request drop",
    );
    let named =
        BANK.replace("request balance", "request name(k: u64, s: String) -> () at shard;\nrequest balance");
    let rules = "durable table names(s: String); names(s) <= name(_, k, s), acc(k, _);";
    refused(&named, ("// more", rules), PLAN, "carry.two-keys", "request name");
}

#[test]
fn a_ghost_over_two_keys_is_left_out() {
    let text = with("ghost table pairs(a: u64, b: u64); pairs(a, b) <= moved(_, a, b, _);")
        + "\nnever itself(a) <= pairs(a, a) at _;";
    assert!(!accepted(&text, PLAN, "carry.durable").contains("never itself"));
}

#[test]
fn the_cost_grows_with_the_share_of_two_keys_and_with_a_hot_key() {
    let gain = |share: f64, commonest: f64| {
        let found = search(&parse(BANK), &within(8), |profile: &mut Profile| {
            profile.cpu_ns.insert("shard".into(), vec![300.0]);
            for (name, input) in &mut profile.inputs {
                input.received = vec![if name == "transfer" { share } else { (1.0 - share) / 2.0 }];
                input.columns = vec![Values { commonest, bytes: 4.0 }; 3];
            }
        });
        assert!(
            found
                .plan
                .steps
                .iter()
                .all(|step| matches!(&step.rewrite, Rewrite::Carry { key, .. } if key == "k"))
        );
        found.prediction.gain
    };
    let (rare, frequent, hot) = (gain(0.1, 0.0), gain(0.3, 0.0), gain(0.1, 0.1));
    assert!(rare > frequent && frequent > 1.1 && hot == 1.0, "{rare} {frequent} {hot}");
}

#[test]
fn inputs_can_wait_and_lead_to_no_call() {
    let declared =
        |declaration: &str| BANK.replace("request balance", &format!("{declaration}\nrequest balance"));
    let called = declared("call audit(k: u64) -> () at shard;");
    refused(&called, ("// more", "audit(a) <~ moved(_, a, _, _);"), PLAN, "carry.carried-effect", "audit(a)");
    let logged = declared("message close(k: u64) to shard, logged;");
    refused(&logged, ("// more", "acc(k, _) <- close(k);"), PLAN, "carry.waits", "message close");
    accepted(
        &declared("message close(k: u64) to shard;").replace("// more", "acc(k, _) <- close(k);"),
        PLAN,
        "carry.durable",
    );
}

#[test]
fn a_view_moves_with_all_its_rows() {
    accepted(&with("view rich(k) <= acc(k, v), if v > 9;"), PLAN, "carry.durable");
    let known = "durable table known(k: u64); known(k) <= add(_, k, _);";
    refuses(&format!("{known} view empty(k) <= known(k), !acc(k, _);"), "carry.view", "view empty");
    refuses(
        "view alarm(why: String);\nalarm(String::new()) <= acc(_, v), if v > 9;",
        "carry.view",
        "alarm(String",
    );
}

#[test]
fn no_key_is_away_when_a_client_stops_a_node() {
    let unguarded = ("acc[b].unwrap_or(0).saturating_add(v)", "acc[b].unwrap_or(0) + v");
    refused(BANK, unguarded, PLAN, "carry.arithmetic", "acc[b].unwrap_or(0) + v");
}
