//! The `anabranch` subcommands for webhooks.

anabranch_cli::main!(webhooks::protocol());
