//! Comparisons with other implementations.

pub mod etcd;
mod hydro;
pub mod kv_shards;
mod programs;
pub mod redis;
mod server;
pub mod two_pc;
