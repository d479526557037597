//! The `anabranch` subcommands for the replicated counter.

anabranch_cli::main!(replicated_counter::replicated_counter::protocol());
