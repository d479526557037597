//! The `anabranch` subcommands for Raft.

anabranch_cli::main!(raft::raft::protocol());
