//! Classifies declared types by their text, because a macro cannot resolve them.

use anabranch_lang::ir;
use anabranch_lang::resolve::types::INTEGERS;
use std::collections::BTreeSet;

/// Whether a type is an integer type, after resolving the protocol's aliases.
pub fn is_integer(protocol: &ir::Protocol, ty: &ir::Tokens) -> bool {
    INTEGERS.contains(&&*protocol.resolved(ty))
}

/// Whether a type is made only of built-in types that own no memory, and of the types named `also`.
pub(crate) fn consists_of_scalars(protocol: &ir::Protocol, ty: &ir::Tokens, also: &[&str]) -> bool {
    const SCALARS: [&str; 6] = ["bool", "Id", "Req", "Duration", "Option", "Result"];
    let mut names = BTreeSet::new();
    anabranch_lang::expr::idents(ty.stream(), &mut names);
    names.iter().all(|name| match protocol.aliases.iter().find(|alias| alias.name == *name) {
        Some(alias) => consists_of_scalars(protocol, &alias.ty, also),
        None => {
            [INTEGERS, &SCALARS, also].iter().any(|known| known.contains(&name.as_str()))
                || protocol.roles.iter().any(|role| role.name == *name)
        }
    })
}
