//! The `anabranch` subcommands for the job queue.

anabranch_cli::main!(job_queue::job_queue::protocol());
