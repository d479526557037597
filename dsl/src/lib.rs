//! The Anabranch language: syntax, checks, rule IR, plans and code generation.

pub mod check;
pub mod codegen;
pub mod diag;
pub mod expand;
pub mod fmt;
pub mod fresh;
pub mod graph;
mod instances;
pub mod ir;
pub mod keys;
pub mod plan;
pub mod print;
pub mod resolve;
pub mod strata;
pub mod syntax;

pub use syntax::{
    Files, Outcome, parse_file, parse_file_with, parse_protocol, parse_protocol_with, parse_str, reparse,
    with_modules,
};
