//! Names that not every store can keep, and the aliases that replace them there.
//!
//! Amazon keeps any name of up to 1024 bytes. Stores that map names to file paths, such as MinIO, refuse long or empty segments,
//! or drop the empty ones and so address another object. MinIO also keeps each object's metadata in a file `xl.meta`.

use crate::storage::OWN;
use ring::digest::{SHA256, digest};

/// Whether a URL cannot carry the name, because parsers resolve `.` and `..`.
pub(super) fn is_relative(name: &str) -> bool {
    name.split('/').any(|segment| matches!(segment, "." | ".."))
}

/// Whether a store that maps names to paths may confuse the name with another.
pub(super) fn is_ambiguous(name: &str) -> bool {
    has_empty_segment(name)
        || has_directory_marker(name)
        || name.split('/').any(|segment| segment == "xl.meta")
}

pub(super) fn has_empty_segment(name: &str) -> bool {
    name.starts_with('/') || name.contains("//")
}

/// MinIO stores the object `a/` as `a__XLDIR__`.
pub(super) fn has_directory_marker(name: &str) -> bool {
    name.split('/').any(|segment| segment.ends_with("__XLDIR__"))
}

/// Whether the name may be too long. MinIO refuses to write such a name, but a read only finds nothing.
pub(super) fn is_long(prefix: &str, name: &str) -> bool {
    // MinIO appends a marker of 9 bytes to a last segment that ends with a slash.
    prefix.len() + name.len() > 1024 || name.split('/').any(|segment| segment.len() > 255 - 9)
}

/// The name with its key replaced by `anabranch-` and the key's SHA-256. No key begins like that. A version stays under
/// `anabranch/data/VERSION/`, where garbage collection lists it.
pub(super) fn alias(name: &str) -> String {
    let start = name.match_indices('/').nth(2).filter(|_| name.starts_with(OWN)).map_or(0, |(at, _)| at + 1);
    let (directory, key) = name.split_at(start);
    format!("{directory}anabranch-{}", hex::encode(digest(&SHA256, key.as_bytes())))
}
