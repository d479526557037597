//! Tests of the driver's own responsibilities, with nodes that are written directly in Rust.

mod backpressure;
mod calls;
mod durable;
mod faults;
mod files;
mod links;
mod members;
mod mock;
mod power;
mod speculation;
#[cfg(feature = "tls")]
mod tls;
