//! Diagrams and accounts of runs. `PICTURES=folder cargo test -p anabranch-compiled-tests pictures::` writes them there.

mod diagram;
mod runs;
mod simulated;
mod told;
