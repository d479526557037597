//! Tokens, before any syntax: [`mod@lex`] splits source text and keeps comments, [`cursor`] walks token trees.

pub mod cursor;
pub mod lex;
