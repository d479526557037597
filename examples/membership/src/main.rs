//! The `anabranch` subcommands for the membership protocol.

anabranch_cli::main!(membership::membership::protocol());
