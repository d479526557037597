//! Sets `ANABRANCH_VERSION`, the text of `--version`: the package's version, and the commit if it is known.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=ANABRANCH_COMMIT");
    let commit = std::env::var("ANABRANCH_COMMIT").ok().or_else(packaged).or_else(checked_out);
    let commit = commit.map_or("unknown commit".into(), |commit| String::from_iter(commit.chars().take(8)));
    println!("cargo::rustc-env=ANABRANCH_VERSION={} ({commit})", env!("CARGO_PKG_VERSION"));
}

/// The commit that `cargo package` recorded.
fn packaged() -> Option<String> {
    let info = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    Some(info.split_once("\"sha1\"")?.1.split('"').nth(1)?.to_owned())
}

/// The commit of this checkout. A copy of the sources inside another repository has none.
fn checked_out() -> Option<String> {
    let git = |arguments: &[&str]| {
        let output =
            Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
        Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
    };
    Path::new(".git").exists().then_some(())?;
    // The log of `HEAD` grows with every commit, also after the branch's file was packed.
    let watched =
        ["HEAD", "logs/HEAD"].into_iter().filter_map(|file| git(&["rev-parse", "--git-path", file]));
    watched
        .filter(|path| Path::new(path).exists())
        .for_each(|path| println!("cargo::rerun-if-changed={path}"));
    git(&["rev-parse", "HEAD"])
}
