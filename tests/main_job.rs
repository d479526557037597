//! The main workflow from end to end: rewrite a protocol, compare the result with the original, deploy both and measure
//! them.

use std::process::Command;

fn anabranch(args: &[&str]) -> String {
    let out = Command::new(env!("CARGO_BIN_EXE_anabranch")).args(args).output().unwrap();
    let printed = String::from_utf8_lossy(&out.stdout).into_owned();
    assert!(out.status.success(), "{printed}{}", String::from_utf8_lossy(&out.stderr));
    printed
}

#[test]
fn two_phase_commit_is_rewritten_compared_and_measured() {
    let out = tempfile::tempdir().unwrap();
    let source = "protocols/two_pc/src";
    let (rules, plan) = (format!("{source}/lib.rs"), format!("{source}/two_pc_scaled.plan.toml"));
    let printed = anabranch(&["rewrite", &rules, "--plan", &plan, "--out", out.path().to_str().unwrap()]);
    assert!(printed.contains("matched"), "{printed}");

    // The command is built with the checked-in result, so that is what `bench` deploys.
    let protocol = |path: std::path::PathBuf| {
        let found = anabranch_lang::parse_file(&std::fs::read_to_string(path).unwrap()).remove(0);
        found.outcome.protocol.unwrap()
    };
    let (written, shipped) = (
        protocol(out.path().join("two_pc_scaled.rs")),
        protocol(format!("{source}/two_pc_scaled.rs").into()),
    );
    assert_eq!(written.rules, shipped.rules);
    assert_eq!(written.relations, shipped.relations);

    let quickly = ["--clients", "4", "--rounds", "1", "--duration", "0.5", "--partitions", "2"];
    let printed =
        anabranch(&[&["bench", "two_pc", "two_pc_scaled", "--format", "json"], &quickly[..]].concat());
    let report: serde_json::Value = serde_json::from_str(&printed).unwrap();
    let comparison = &report["comparisons"][0];
    for side in ["base", "scaled"] {
        assert!(comparison[side]["throughput"].as_f64().is_some_and(|n| n > 0.0), "{printed}");
        assert_eq!(comparison[side]["failed"], 0, "{printed}");
    }
}
