//! Tests of printed traces.

use super::runs;
use anabranch_verifier::trace::{Detail, Trace};

/// The lines before the first one that contains `end`.
fn until(account: &str, end: &str) -> String {
    let lines: Vec<&str> = account.lines().collect();
    let at = lines.iter().position(|l| l.contains(end)).unwrap_or(lines.len());
    lines[..at].join("\n")
}

#[test]
fn a_small_run_is_printed() {
    let text = runs::small().to_text(Detail::Changes);
    let expected = r##"two_pc
seed 1
     0.500 ms  client.0       asks commit("pay 1")
     0.500 ms  client.0       sends commit(req 0.1, "pay 1") to coordinator.0 [1]
     2.074 ms  coordinator.0  receives [1] commit(req 0.1, "pay 1") from client.0
     2.074 ms  coordinator.0  tick 0
                              in    commit(req 0.1, "pay 1")
                              new   begin(#0.8f3a88d21111, req 0.1)   two_pc.rs:31: begin(unique(), req, payload) <= commit(req, payload)
                                    active(#0.8f3a88d21111, req 0.1)  two_pc.rs:33: active(txn, req) <=
                              sends [2]
                              reply nothing yet to client.0
     2.074 ms  coordinator.0  sends prepare(coordinator.0, #0.8f3a88d21111, "pay 1") to participant.0 [2]"##;
    assert_eq!(until(&text, "receives [2]"), expected);
}

#[test]
fn faults_are_printed() {
    let text = runs::faulty().to_text(Detail::Changes);
    for line in [
        "participant.1  CRASHES, incarnation 1 ends",
        "participant.1  RESTARTS as incarnation 2, 1 row on disk",
        "participant.1  tick 0 of incarnation 2",
        "NETWORK: participant.0 partitioned from coordinator.0, participant.1",
        "NETWORK healed: no longer participant.0 partitioned from coordinator.0, participant.1",
        "from coordinator.0 to participant.1: the receiver is down",
        "again, as [1000]",
        "VIOLATED: split: #0.8f3a88d21111 is applied at participant.0 and refused at coordinator.0",
        "WAL is durable up to 1",
    ] {
        assert!(text.contains(line), "`{line}` is missing in\n{text}");
    }
    assert!(!text.contains("still"));
}

#[test]
fn full_detail_includes_the_short_trace() {
    let trace: Trace = runs::faulty();
    let (few, all) = (trace.to_text(Detail::Changes), trace.to_text(Detail::Everything));
    assert!(all.contains("still active(") && all.contains("disk  prepared("));
    let fewer: Vec<&str> = all.lines().filter(|l| few.lines().any(|f| f == *l)).collect();
    assert_eq!(fewer, few.lines().collect::<Vec<_>>(), "what the short account says, the long one says, too");
}

/// A broadcast takes one line, so sixty messages stay below five hundred lines.
#[test]
fn a_large_run_is_short() {
    let text = runs::large().to_text(Detail::Changes);
    assert!(text.contains("to participant.0 [2], participant.1 [3], participant.2 [4], participant.3 [5]"));
    assert!(text.lines().count() < 500, "{} lines", text.lines().count());
    if let Some(directory) = std::env::var_os("PICTURES") {
        std::fs::write(std::path::Path::new(&directory).join("large.txt"), text).unwrap();
    }
}

#[test]
fn the_history_is_exported() {
    let history = runs::large().history();
    let ops: Vec<String> = history.operations().unwrap().iter().map(|o| o.to_string()).collect();
    assert_eq!(ops.len(), 3);
    assert!(ops.iter().all(|o| o.ends_with("-> true")), "{ops:?}");
}
