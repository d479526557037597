//! Analyses of a role that rewrites depend on. Each returns its evidence, or an [`Violation`] that says why it fails.
//!
//! - [`sides`]: how a cut divides a role, and which facts cross.
//! - [`cone`]: the rules and relations that depend on crossing facts.
//! - [`maps`]: rules that read a single fact.
//! - [`accumulate`]: relations that only grow.
//! - [`forget`]: harmless deletions.
//! - [`echo`]: messages that only respond to crossing facts.
//! - [`apart`]: deliveries that concern different keys.
//! - [`units`]: facts that may cross in the units of a stream.
//! - [`fate`]: the consequences of a crash of one part.

pub(crate) mod accumulate;
pub mod apart;
pub(crate) mod arguments;
pub(crate) mod cone;
pub mod echo;
pub mod fate;
pub mod forget;
pub(crate) mod maps;
pub(crate) mod rust;
pub mod sides;
pub mod units;
mod violation;
pub(crate) mod walk;

pub(crate) use cone::Cone;
pub use fate::Fate;
pub use sides::{Crossing, CrossingKind, Side, Sides, local_head};
pub use violation::Violation;
