//! Facts about a role that rewrites rest on. Each answers with what establishes it, or with an [`Against`].
//!
//! [`sides`] says what a cut does to a role, [`cone`] what depends on what crosses, [`maps`] which rules
//! follow one fact, [`accumulate`] what only grows, [`forget`] which deletions are harmless, [`echo`] which messages
//! answer what has crossed,
//! [`apart`] which deliveries concern different keys, [`units`] what may cross in units, [`fate`] what a crash of one part means.

pub mod accumulate;
mod against;
pub mod apart;
pub(crate) mod arguments;
pub mod cone;
pub mod echo;
pub mod fate;
pub mod forget;
pub(crate) mod guards;
pub mod maps;
pub(crate) mod rust;
pub mod sides;
pub mod units;
pub mod walk;

pub use against::Against;
pub use cone::Cone;
pub use fate::Fate;
pub use sides::{Crossing, Side, Sides, Way, local_head};
