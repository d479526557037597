//! Code generation: translates a protocol's plans into Rust tokens.
//!
//! The result is one module with address types, a descriptor, a typed client and, in `__nodes`, a struct for each role
//! that implements the runtime's `Node`. Generated names begin with `__`, so that they cannot collide with the user's.
//! The user's expressions keep their spans.
//!
//! Generated code and the plan executor run the same plan, and differ only in implementation.
//!
//! Each layer imports only those before it: [`tokens`] (identifiers and spans), [`analysis`] (the choice of containers),
//! [`emit`] (the code), [`entry`] (the macro's entry point).

mod analysis;
mod emit;
mod entry;
mod tokens;

pub use entry::{generate, protocol};

use proc_macro2::TokenStream;
use quote::quote;

/// Options for code generation.
#[derive(Clone, Debug)]
pub struct Options {
    /// The path of the core crate as seen from the generated code.
    pub core: TokenStream,
    /// Whether to generate a typed client, which needs the runtime crate.
    pub client: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options { core: quote!(::anabranch::core), client: true }
    }
}
