//! Re-exports the library's protocols. Each has its own crate, with its rules in a `protocol!` block and the Rust code
//! that they call. If you need only one protocol, depend on its crate instead.

pub use anabranch_craq as craq;
pub use anabranch_multi_paxos as multi_paxos;
pub use anabranch_multi_paxos::kv;
pub use anabranch_primary_backup as primary_backup;
pub use anabranch_two_pc as two_pc;
pub use anabranch_voting as voting;
