//! Facts about names: which are reserved, and which a `use` imports.

use proc_macro2::Ident;
use std::collections::BTreeSet;

/// Keywords of the language.
pub const WORDS: &[&str] = &[
    "me",
    "old",
    "new",
    "on",
    "at",
    "forget",
    "reply",
    "refuse",
    "redirect",
    "start",
    "replaced",
    "never",
    "partition",
];

/// Whether `text` can name a generated item: it is one identifier, and neither a Rust keyword nor raw.
pub fn is_name(text: &str) -> bool {
    !text.starts_with("r#") && syn::parse_str::<Ident>(text).is_ok_and(|name| name == text)
}

/// Returns `preferred` if it is free, and otherwise appends the first number that makes it free.
pub(crate) fn numbered(preferred: &str, free: impl Fn(&str) -> bool) -> String {
    let more = (2..).map(|n| format!("{preferred}_{n}"));
    let mut all = [preferred.to_owned()].into_iter().chain(more);
    all.find(|name| free(name)).expect("numbers do not end")
}

/// The names that a `use` brings in.
pub fn imported(tokens: &proc_macro2::TokenStream) -> BTreeSet<String> {
    fn names(tree: &syn::UseTree) -> BTreeSet<String> {
        match tree {
            syn::UseTree::Path(p) => names(&p.tree),
            syn::UseTree::Name(n) => [n.ident.to_string()].into(),
            syn::UseTree::Rename(r) => [r.rename.to_string()].into(),
            syn::UseTree::Glob(_) => BTreeSet::new(),
            syn::UseTree::Group(g) => g.items.iter().flat_map(names).collect(),
        }
    }
    syn::parse2(quote::quote!(#tokens;)).map(|item: syn::ItemUse| names(&item.tree)).unwrap_or_default()
}
