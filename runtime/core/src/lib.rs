//! The I/O-free core of the Anabranch runtime: data types, tables, wire and WAL formats, and the logic of a node.

#[doc(hidden)]
pub mod arith;
#[doc(hidden)]
pub mod code;
pub mod data;
#[doc(hidden)]
pub mod describe;
#[doc(hidden)]
pub mod disk;
#[doc(hidden)]
pub mod host;
pub mod id;
#[doc(hidden)]
pub mod log;
pub mod machine;
pub mod node;
#[doc(hidden)]
pub mod saved;
#[doc(hidden)]
pub mod session;
pub mod sessions;
#[doc(hidden)]
pub mod store;
pub mod value;
pub mod wire;

/// Formats a count and its noun for messages: `1 row`, `2 rows`.
pub fn count(n: usize, what: &str) -> String {
    format!("{n} {what}{}", if n == 1 { "" } else { "s" })
}

/// Types that are in scope in every protocol.
pub mod prelude {
    pub use crate::data::Bytes;
    pub use crate::id::{Id, Req};
    pub use crate::sessions::Sessions;
    pub use std::time::Duration;
}
