//! The pieces of Rust in a protocol: expressions, patterns, types and imports.

use proc_macro2::{Ident, Span, TokenStream};
use quote::ToTokens;
use std::cell::OnceCell;
use std::fmt;
use std::rc::Rc;

/// Rust tokens, compared one by one. Spacing between operators (`==-1`) is ignored.
///
/// They are immutable, so all clones share one syntax tree, which is parsed when a pass first asks for it.
#[derive(Clone)]
pub struct Tokens(Rc<(TokenStream, OnceCell<Option<syn::Expr>>)>);

impl Tokens {
    /// Wraps a stream.
    pub fn new(stream: TokenStream) -> Tokens {
        Tokens(Rc::new((stream, OnceCell::new())))
    }

    /// A single identifier.
    pub fn name(name: &str) -> Tokens {
        Tokens::new(Ident::new(name, Span::call_site()).into_token_stream())
    }

    /// The tokens.
    pub fn stream(&self) -> &TokenStream {
        &self.0.0
    }

    /// The syntax tree, if the tokens are an expression.
    pub fn expr(&self) -> Option<&syn::Expr> {
        self.0.1.get_or_init(|| syn::parse2(self.stream().clone()).ok()).as_ref()
    }
}

impl PartialEq for Tokens {
    fn eq(&self, other: &Tokens) -> bool {
        let texts = |t: &Tokens| {
            crate::token::lex::from_stream(t.stream()).into_iter().map(|tok| tok.text).collect::<Vec<_>>()
        };
        texts(self) == texts(other)
    }
}
impl Eq for Tokens {}
impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", self.stream())
    }
}
