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
pub mod link;
pub mod machine;
pub mod node;
#[doc(hidden)]
pub mod replica;
#[doc(hidden)]
pub mod saved;
pub mod sessions;
#[doc(hidden)]
pub mod tables;
pub mod value;
#[doc(hidden)]
pub mod wal;
pub mod wire;

/// Formats a count and its noun for messages: `1 row`, `2 rows`.
pub fn count(n: usize, what: &str) -> String {
    format!("{n} {what}{}", if n == 1 { "" } else { "s" })
}

/// Escapes text for XML and HTML.
pub fn escape_xml(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '&' => out.push_str("&amp;"),
            '"' => out.push_str("&quot;"),
            // XML does not allow other control characters.
            c if c.is_control() && !matches!(c, '\n' | '\t' | '\r') => out.push('\u{fffd}'),
            c => out.push(c),
        }
    }
    out
}

/// Types that are in scope in every protocol.
pub mod prelude {
    pub use crate::data::Bytes;
    pub use crate::id::{Id, Req};
    pub use crate::sessions::Sessions;
    pub use std::time::Duration;
}
