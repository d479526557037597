//! The integration tests of this crate, in one binary so that they are linked once.

#[cfg(feature = "replicas")]
mod additive;
mod counter;
mod multi_paxos_scaled_tcp;
mod multi_paxos_tcp;
#[cfg(feature = "replicas")]
mod replicas;
#[cfg(feature = "replicas")]
mod rescale;
