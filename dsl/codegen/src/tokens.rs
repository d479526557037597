//! Small helpers that build identifiers and tokens, and that give tokens the spans of the user's code.

use anabranch_lang::ir;
use anabranch_lang::plan::{IndexIx, RelIx, Slot, Variable};
use proc_macro2::{Group, Ident, Span, TokenStream, TokenTree};
use quote::{format_ident, quote};
use syn::visit_mut::{self, VisitMut};

/// An identifier, raw if it must be.
pub fn ident(name: &str) -> Ident {
    syn::parse_str::<Ident>(name).unwrap_or_else(|_| Ident::new_raw(name, Span::call_site()))
}

/// The local that refers to a slot's value.
pub fn slot(slot: Slot) -> Ident {
    format_ident!("__v{}", slot.0)
}

/// The type of a variable, if it is certain enough to be annotated.
pub(crate) fn annotated_type(vars: &[Variable], slot: Slot) -> Option<&TokenStream> {
    vars.get(slot.index()).filter(|var| var.sure)?.ty.as_ref().map(|ty| ty.stream())
}

/// The span at which errors about a slot are reported.
pub(crate) fn slot_span(vars: &[Variable], slot: Slot) -> Span {
    vars.get(slot.index()).map_or_else(Span::call_site, |v| v.place.0)
}

/// The name of a role's generated struct.
pub(crate) fn struct_name(role: usize) -> Ident {
    format_ident!("__Role{role}")
}

/// The field that holds an event's rows.
pub(crate) fn event_field(ix: RelIx) -> Ident {
    format_ident!("__e{}", ix.0)
}

/// The field that holds an input's next rows.
pub(crate) fn inbox_field(ix: RelIx) -> Ident {
    format_ident!("__in{}", ix.0)
}

/// The field that holds the chains of an event's index.
pub(crate) fn chain_field(ix: RelIx, index: IndexIx) -> Ident {
    format_ident!("__e{}_{}", ix.0, index.0)
}

/// The name of the field of a given kind for a relation.
pub fn field(kind: &str, ix: RelIx) -> Ident {
    format_ident!("__{}{}", kind, ix.0)
}

/// A reference to a field of a tuple.
pub(crate) fn field_ref(name: &Ident, position: usize) -> TokenStream {
    let position = syn::Index::from(position);
    quote!(&#name.#position)
}

/// Builds a tuple of tokens, with any number of elements.
pub fn tuple(items: impl IntoIterator<Item = TokenStream>) -> TokenStream {
    let items = items.into_iter();
    quote!((#(#items,)*))
}

/// Builds a tuple of any length, nested as needed, because Rust implements traits only for tuples of up to twelve
/// fields. The nested tuple is ordered and hashed like the flat one.
pub fn nested(items: impl IntoIterator<Item = TokenStream>) -> TokenStream {
    const WIDEST: usize = 12;
    let mut items: Vec<TokenStream> = items.into_iter().collect();
    while items.len() > WIDEST {
        items = items.chunks(WIDEST).map(|chunk| tuple(chunk.iter().cloned())).collect();
    }
    tuple(items)
}

/// The span of the first token, at which errors about all of `tokens` are reported (joining spans is not stable). It
/// resolves names as generated code does.
pub fn begin(tokens: &TokenStream) -> Span {
    let here = Span::call_site();
    tokens.clone().into_iter().next().map_or(here, |token| token.span().resolved_at(here))
}

/// The span of a type's name, without its path and generic arguments.
pub(crate) fn name_of(ty: &TokenStream) -> Span {
    let here = Span::call_site();
    let path = ty.clone().into_iter().take_while(|t| !matches!(t, TokenTree::Punct(p) if p.as_char() == '<'));
    let names = path.filter(|t| matches!(t, TokenTree::Ident(_)));
    names.last().map_or_else(|| begin(ty), |name| name.span().resolved_at(here))
}

/// Gives all `tokens` the span `span`, so that errors in them point at the user's code.
pub(crate) fn blamed(tokens: TokenStream, span: Span) -> TokenStream {
    tokens
        .into_iter()
        .map(|token| match token {
            TokenTree::Group(group) => {
                let mut inner = Group::new(group.delimiter(), blamed(group.stream(), span));
                inner.set_span(span);
                TokenTree::Group(inner)
            }
            mut other => {
                other.set_span(span);
                other
            }
        })
        .collect()
}

/// Wraps `tokens` in a block with the span `span`. The tokens keep their own spans.
pub fn block(tokens: TokenStream, span: Span) -> TokenStream {
    let mut block = Group::new(proc_macro2::Delimiter::Brace, tokens);
    block.set_span(span);
    TokenTree::Group(block).into()
}

/// Renames repeated variables in a pattern, because Rust cannot bind a name twice. Also returns the name of each
/// occurrence.
pub fn distinct(pattern: &ir::NestedPattern) -> (TokenStream, Vec<Ident>) {
    #[derive(Default)]
    struct Rename {
        names: Vec<Ident>,
        /// How often each variable has been bound. All alternatives of `a | b` start from the same count.
        seen: std::collections::BTreeMap<String, usize>,
    }
    impl VisitMut for Rename {
        fn visit_pat_ident_mut(&mut self, p: &mut syn::PatIdent) {
            if !anabranch_lang::expr::is_constant(&p.ident) || p.subpat.is_some() {
                let seen = self.seen.entry(p.ident.to_string()).or_default();
                if *seen > 0 {
                    p.ident = quote::format_ident!("__again{}_{}", *seen, p.ident);
                }
                *seen += 1;
                self.names.push(p.ident.clone());
            }
            visit_mut::visit_pat_ident_mut(self, p);
        }
        fn visit_pat_or_mut(&mut self, p: &mut syn::PatOr) {
            let before = self.seen.clone();
            for case in &mut p.cases {
                self.seen.clone_from(&before);
                self.visit_pat_mut(case);
            }
        }
        fn visit_field_pat_mut(&mut self, p: &mut syn::FieldPat) {
            p.colon_token.get_or_insert_default();
            self.visit_pat_mut(&mut p.pat);
        }
        fn visit_expr_mut(&mut self, _: &mut syn::Expr) {}
    }
    let parsed =
        syn::parse::Parser::parse2(syn::Pat::parse_multi_with_leading_vert, pattern.tokens.stream().clone());
    let (mut parsed, mut rename) = (parsed.expect("it was read as a pattern"), Rename::default());
    rename.visit_pat_mut(&mut parsed);
    (quote!(#parsed), rename.names)
}
