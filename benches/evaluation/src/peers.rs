//! Comparisons with other implementations.

pub mod etcd;
mod hydro;
pub mod kv_shards;
pub mod objects;
pub mod programs;
pub mod redis;
pub mod server;
pub mod two_pc;
