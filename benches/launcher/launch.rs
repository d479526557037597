//! Builds and runs `anabranch-evaluation`.
//!
//! This package is a default member of the workspace and has no dependencies. So `cargo test` does not build the
//! evaluation, and `cargo bench` does not build the `anabranch` command.

use std::os::unix::process::CommandExt;
use std::process::Command;

fn main() -> std::io::Result<()> {
    let (flags, args): (Vec<_>, Vec<_>) = std::env::args().skip(1).partition(|arg| arg == "--bench");
    // `cargo test --all-targets` also runs this program, but without the flag.
    if flags.is_empty() {
        return Ok(());
    }
    Err(Command::new(env!("CARGO"))
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
        .args(["run", "--release", "--package", "anabranch-evaluation", "--"])
        .args(args)
        .exec())
}
