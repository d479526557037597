//! The command without any protocol, so that `cargo demo` starts `scale` without compiling the rules first.

anabranch_cli::main!();
