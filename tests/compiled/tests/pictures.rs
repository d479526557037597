//! Diagrams and printed traces of runs. `PICTURES=DIR cargo test -p anabranch-compiled-tests pictures::` writes them to
//! `DIR`.

mod diagram;
mod runs;
mod simulated;
mod text;
