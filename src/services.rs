//! The library's services.

#[cfg(feature = "protocols")]
pub mod kv;
#[cfg(feature = "protocols")]
pub mod log;
#[cfg(feature = "protocols")]
pub mod read_atomic;
pub mod workflows;
