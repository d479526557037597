//! Converts [shared](crate::analysis::shared) types and values to those that the user's code sees. A shared type stores
//! a `String` or `Vec` column so that it clones without allocation.

use crate::analysis::shared::{holds_shared, is_shared};
use crate::tokens::slot;
use anabranch_lang::plan::{Slot, Variable};
use proc_macro2::TokenStream;
use quote::quote;

/// The type that users' code sees for a stored type.
pub(crate) fn user_ty(ty: TokenStream) -> TokenStream {
    match &Vec::from_iter(ty.clone())[..] {
        // The tokens of `__Shared<declared>`.
        [_, _, declared @ .., _] if is_shared(&ty) => declared.iter().cloned().collect(),
        _ => ty,
    }
}

/// A clone of the referenced value for users' code.
pub(crate) fn user_clone(reference: &TokenStream, is_shared: bool) -> TokenStream {
    match is_shared {
        true => quote!(__Stored::to_user(#reference)),
        false => quote!(::core::clone::Clone::clone(#reference)),
    }
}

/// [`user_clone`] of a variable.
pub(crate) fn user_value(vars: &[Variable], s: Slot) -> TokenStream {
    let name = slot(s);
    user_clone(&quote!(#name), holds_shared(vars, s))
}
