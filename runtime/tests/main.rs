//! The integration tests of this crate, in one binary so that they are linked once.

mod additions;
mod calls;
mod copies;
mod costs;
mod data_dirs;
mod facts;
mod flood;
mod misplaced;
mod replicas;
mod scaled;
mod ui;
mod upgrades;
mod values;
