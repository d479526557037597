//! Finds names that rustc will not resolve. The macro leaves these errors to rustc, but tools that only parse a file
//! must report them.

use crate::diag::Diagnostic;
use crate::expr::idents;
use crate::expr::{free, is_constant};
use crate::ir::query::{exprs, other_exprs};
use crate::ir::{Expr, Protocol};
use crate::names::imported;
use std::collections::BTreeSet;
use syn::visit::{self, Visit};

/// Values in Rust's prelude.
const PRELUDE: [&str; 7] = ["Some", "None", "Ok", "Err", "drop", "size_of_val", "align_of_val"];

/// Reports functions and constants that no `use` imports.
pub fn unknown(p: &Protocol) -> Vec<Diagnostic> {
    if p.uses.iter().any(|import| import.stream().to_string().contains('*')) {
        return Vec::new();
    }
    let mut known: BTreeSet<String> = p.uses.iter().flat_map(|import| imported(import.stream())).collect();
    known.extend(PRELUDE.map(String::from));
    known.extend(p.roles.iter().map(|role| role.name.clone()));
    known.extend(p.params.iter().map(|param| param.name.clone()));
    let all = p.rules.iter().flat_map(exprs).chain(other_exprs(p)).flat_map(from_outside);
    let error = |name: syn::Ident| {
        let help = match p.relations.iter().any(|r| name == r.name) {
            true => format!(
                "`{name}` is a relation: it stands in the body without `if`, and `{name}[key]` looks a key up"
            ),
            false if is_constant(&name) => {
                "a variable begins with a small letter; a constant is imported with `use`".into()
            }
            false => format!("a function of yours is imported inside the protocol: `use crate::{name};`"),
        };
        Diagnostic::error("unknown-name", name.span(), format!("`{name}` is not known here")).help(help)
    };
    all.filter(|name| known.insert(name.to_string())).map(error).collect()
}

/// The functions and constants that an expression names without a path.
fn from_outside(e: &Expr) -> Vec<syn::Ident> {
    struct Called(BTreeSet<syn::Ident>);
    impl Visit<'_> for Called {
        fn visit_expr_call(&mut self, call: &syn::ExprCall) {
            if let syn::Expr::Path(function) = &*call.func {
                self.0.extend(function.path.get_ident().cloned());
            }
            visit::visit_expr_call(self, call);
        }
    }
    let (mut words, mut called) = (BTreeSet::new(), Called(BTreeSet::new()));
    idents(e.tokens.stream(), &mut words);
    let declares = ["use", "fn", "const", "static", "struct"].iter().any(|word| words.contains(*word));
    let Some(parsed) = e.tokens.expr().filter(|_| !declares) else { return Vec::new() };
    called.visit_expr(parsed);
    let mut all = free(parsed);
    all.retain(|name| if name.lenient { called.0.contains(&name.ident) } else { is_constant(&name.ident) });
    all.into_iter().map(|name| name.ident).filter(|name| !e.vars.contains(&name.to_string())).collect()
}
