//! Comparisons with other implementations.

pub mod etcd;
mod hydro;
mod programs;
pub mod redis;
mod server;
pub mod two_pc;
