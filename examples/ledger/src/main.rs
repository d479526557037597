//! The `anabranch` subcommands for the ledger.

anabranch_cli::main!(ledger::ledger::protocol());
