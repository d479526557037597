//! The crate that `anabranch new` creates compiles, passes its own test, and has no tools in its nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

#[test]
#[ignore = "compiles a crate; `.ci/campaigns` runs it"]
fn a_new_crate_works() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("made");
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir).unwrap();
    let made = dir.join("hello-world");
    let out = Command::new(env!("CARGO_BIN_EXE_anabranch")).arg("new").arg(&made).output().unwrap();
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    // Use the same dependency versions, so that nothing is fetched.
    std::fs::copy(root.join("Cargo.lock"), made.join("Cargo.lock")).unwrap();
    // Share the target directory of `runtime/tests/ui.rs`, which has already done most of the work by building the
    // macro.
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("tests").join("trybuild");
    let cargo = |args: &[&str]| {
        let out = Command::new(env!("CARGO"))
            .args(args)
            .current_dir(&made)
            .env("CARGO_TARGET_DIR", &target)
            .env_remove("ANABRANCH_UPDATE")
            .env_remove("ANABRANCH_PATH")
            .output()
            .unwrap();
        let printed =
            String::from_utf8_lossy(&out.stdout).into_owned() + &String::from_utf8_lossy(&out.stderr);
        (out.status.code(), printed)
    };
    let (code, printed) = cargo(&["test", "--offline", "--quiet"]);
    assert_eq!(code, Some(0), "{printed}");
    assert!(printed.contains("1 passed") && !printed.contains("warning"), "{printed}");

    let (code, printed) = cargo(&["run", "--offline", "--quiet", "--", "verify", "kv"]);
    assert_eq!(code, Some(2), "{printed}");
    assert!(printed.contains("write `cargo anabranch`"), "{printed}");
    let (_, printed) = cargo(&["run", "--offline", "--quiet", "--", "--help"]);
    let is_marked = |subcommand: &str| {
        printed.lines().any(|l| l.trim_start().starts_with(subcommand) && l.contains("`cargo anabranch`"))
    };
    assert!(is_marked("verify") && !is_marked("deploy"), "{printed}");
    let tree = ["tree", "--offline", "--edges", "normal,build", "--prefix", "none"];
    let (_, printed) = cargo(&[&tree[..], &["--features", "tools"]].concat());
    assert!(printed.contains("anabranch-verifier") && !printed.contains("anabranch-campaigns"), "{printed}");
    let (_, printed) = cargo(&[&tree[..], &["--features", "tls,log-storage"]].concat());
    assert!(
        printed.contains("anabranch-log")
            && printed.contains("rustls")
            && !printed.contains("anabranch-verifier"),
        "{printed}"
    );
    let (code, printed) = cargo(&tree);
    assert_eq!(code, Some(0), "{printed}");
    for tool in ["verifier", "rewriter", "measure", "evaluation", "protocols", "log"] {
        assert!(!printed.contains(&format!("anabranch-{tool}")), "{printed}");
    }
}

/// Cargo compiles a package again for each set of features, and with it everything that depends on it.
#[test]
fn nodes_tools_and_workers_agree_on_the_features_of_their_dependencies() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let made = Path::new(env!("CARGO_TARGET_TMPDIR")).join("graphs/store");
    let _ = std::fs::remove_dir_all(&made);
    assert!(
        Command::new(env!("CARGO_BIN_EXE_anabranch"))
            .arg("new")
            .arg(&made)
            .output()
            .unwrap()
            .status
            .success()
    );
    std::fs::copy(root.join("Cargo.lock"), made.join("Cargo.lock")).unwrap();
    let worker = root.join("benches/measure");
    let worker = format!(
        "[dependencies]\nanabranch-measure = {{ path = {worker:?}, features = [\"worker\"], optional = true }}\n"
    );
    let manifest = std::fs::read_to_string(made.join("Cargo.toml")).unwrap();
    std::fs::write(made.join("Cargo.toml"), manifest.replace("[dependencies]\n", &worker)).unwrap();
    let graph = |features: &str| {
        let mut tree = Command::new(env!("CARGO"));
        tree.args([
            "tree",
            "--offline",
            "--edges",
            "normal,build",
            "--prefix",
            "none",
            "--format",
            "{p}|{f}",
        ]);
        let output = tree.args(["--features", features]).current_dir(&made).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let mut packages = BTreeMap::<String, BTreeSet<String>>::new();
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            let (package, features) = line.trim_end_matches(" (*)").split_once('|').unwrap();
            packages.entry(package.into()).or_default().insert(features.into());
        }
        packages
            .retain(|package, _| !package.starts_with("store ") && !package.starts_with("anabranch-cli "));
        packages
    };
    let everything = graph("tools,gateway,log-storage");
    for features in ["", "verify", "bench", "tools", "gateway", "anabranch-measure"] {
        let graph = graph(features);
        for (package, enabled) in &graph {
            // `bench` leaves out the worker, and with it the verifier. Only the command depends on that package.
            if features != "bench" || !package.starts_with("anabranch-measure ") {
                assert_eq!(*enabled, everything[package], "{package} with `{features}`");
            }
        }
        let has = |name: &str| graph.keys().any(|package| package.starts_with(&format!("anabranch-{name} ")));
        assert_eq!(has("rewriter"), features == "tools", "{features}");
        assert_eq!(has("verifier"), !["", "bench", "gateway"].contains(&features), "{features}");
    }
}

#[test]
fn the_version_names_the_commit() {
    let output = Command::new(env!("CARGO_BIN_EXE_anabranch")).arg("--version").output().unwrap();
    let version = String::from_utf8(output.stdout).unwrap();
    let commit =
        version.strip_prefix("anabranch-cli 0.1.0 (").and_then(|rest| rest.strip_suffix(")\n")).unwrap();
    let is_checkout = Path::new(env!("CARGO_MANIFEST_DIR")).join(".git").exists();
    assert!(!is_checkout || commit.len() == 8 && commit.chars().all(|c| c.is_ascii_hexdigit()), "{version}");
}
