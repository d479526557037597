//! `derive(Data)` for Anabranch. It supports structs, tuple structs and enums, including generic ones.
//!
//! `Data` also requires `Clone`, `PartialEq`, `Eq`, `PartialOrd`, `Ord`, `Hash` and `Debug`. Derive them all, so that
//! erased values compare as typed ones do. Generated code refers to the runtime as `::anabranch`. Within the workspace,
//! `#[data(crate = anabranch_core)]` overrides that path.

mod expand;

/// Derives `Data` for a struct or an enum whose fields are all `Data`.
#[proc_macro_derive(Data, attributes(data))]
pub fn derive_data(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let input = syn::parse_macro_input!(input as syn::DeriveInput);
    expand::expand(&input).unwrap_or_else(syn::Error::into_compile_error).into()
}
