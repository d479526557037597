//! The `anabranch` command with the protocols of the library; without the feature `protocols` it has none.

#[cfg(feature = "protocols")]
use anabranch_allocator as _;

#[cfg(not(feature = "protocols"))]
anabranch_cli::main!();

#[cfg(feature = "protocols")]
fn main() -> std::process::ExitCode {
    anabranch_cli::run(&anabranch_cli::library::protocols())
}
