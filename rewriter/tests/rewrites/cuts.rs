//! Candidate cuts, and their verdicts.

use super::*;
use anabranch_rewriter::*;

/// The accepted cuts, one line each.
fn firing(p: &Protocol, role: &str) -> Vec<String> {
    let all = explain_role(p, role);
    let mut out = Vec::new();
    for e in &all {
        if let Some((decoupling, rewritten)) = e.fires() {
            let heads: Vec<String> = e.cut.heads.iter().map(|h| h.to_string()).collect();
            fires(Ok(rewritten.clone()));
            crate::accepted::record(p, [anabranch_rewriter::plan::Rewrite::Split(decoupling, e.cut.clone())]);
            out.push(format!("{}: {}", decoupling.name(), heads.join(" ")));
        }
    }
    out
}

#[test]
fn two_phase_commit() {
    let p = shipped("two_pc");
    let found = firing(&p, "coordinator");
    assert!(found.contains(&"functional: prepare".to_string()), "{found:#?}");
    assert!(found.contains(&"functional: commit decide#0".to_string()), "{found:#?}");
    // Voter and acker stay together: separating `prepared` from the decisions is refused, unless the outputs wait until
    // `prepared` has been written.
    let found = firing(&p, "participant");
    let waits = |f: &String| f.starts_with("asymmetric: ");
    assert!(!found.iter().any(|f| f.contains("prepared") && !waits(f)), "{found:#?}");
    assert!(found.contains(&"asymmetric: applied done inquire prepared".to_string()), "{found:#?}");
    assert!(found.contains(&"functional: ack".to_string()), "{found:#?}");
}

#[test]
#[ignore = "slow; CI runs it"]
fn multi_paxos() {
    let p = shipped("multi_paxos");
    for role in ["proposer", "acceptor", "replica"] {
        let found = firing(&p, role);
        assert!(!found.is_empty() && cuts(&p, role).len() < 4 * p.relations.len(), "{role}: {found:#?}");
        if role == "proposer" {
            assert!(
                found.iter().any(|f| f.starts_with("echo: ") && f.contains("phase2a") && f.contains("won")),
                "{found:#?}"
            );
        }
    }
}

/// Each candidate rewrite of a role: `yes` or `no`, and its title.
fn reported(p: &Protocol, role: &str) -> Vec<String> {
    let id = p.roles.iter().position(|r| r.name == role).expect("a role");
    let report =
        |w: explain::RewriteOption| format!("{} {}", if w.verdict.is_ok() { "yes" } else { "no" }, w.title);
    explain::rewrite_options(p, anabranch_lang::ir::RoleId(id as u32)).into_iter().map(report).collect()
}

#[test]
#[ignore = "slow; CI runs it"]
fn explain_tries_every_rewrite() {
    let acceptor = reported(&shipped("multi_paxos"), "acceptor");
    assert!(
        acceptor.contains(&"yes partition acceptor by slot, with a sequencer".to_string()),
        "{acceptor:#?}"
    );
    assert!(acceptor.iter().any(|w| w.starts_with("no partition acceptor by ")), "{acceptor:#?}");
    let micro = anabranch_lang::parse_file(include_str!("../../../benches/paper/src/micro/state_machine.rs"));
    let micro = micro.into_iter().next().and_then(|f| f.outcome.protocol).expect("no errors");
    let leader = reported(&micro, "leader");
    assert!(leader.iter().any(|w| w.starts_with("yes state_machine: split ")), "{leader:#?}");
    // A cut that no decoupling accepts lists the failing item of each.
    let all = explain::rewrite_options(&micro, anabranch_lang::ir::RoleId(0));
    let refused =
        all.iter().find(|w| w.verdict.is_err() && w.title.starts_with("monotone")).expect("some are");
    let also: Vec<&str> = refused.also.iter().map(|item| item.rewrite).collect();
    assert_eq!(also, ["independent", "functional", "echo", "state_machine", "asymmetric"]);
}
