//! Fresh names for generated relations, roles and rule variables.
//!
//! A pattern compares with a name that is already in scope, instead of binding it: with `param x1`, a generated
//! variable `x1` would silently filter out rows. Code that generates rules must therefore take every name from here.

use crate::expr::{captured, is_constant};
use crate::ir::{Column, Protocol};
use crate::names::{WORDS, imported};
use crate::names::{is_name, numbered};
use crate::resolve::types::is_known;
use crate::token::cursor::is_member;
use proc_macro2::{Delimiter, Ident, Span, TokenStream, TokenTree};
use std::collections::BTreeSet;

/// The names in a protocol, and the names allocated since.
#[derive(Clone, Debug)]
pub struct Names {
    /// Names that cannot be rule variables: declarations, imports, functions and keywords.
    taken: BTreeSet<String>,
    /// Every name that occurs anywhere, including variables.
    used: BTreeSet<String>,
}

impl Names {
    /// All names of a protocol.
    pub fn of(p: &Protocol) -> Names {
        let mut taken: BTreeSet<String> = WORDS.iter().map(|w| w.to_string()).collect();
        taken.extend(p.relations.iter().map(|r| r.name.clone()));
        taken.extend(p.roles.iter().map(|r| r.name.clone()));
        taken.extend(p.params.iter().map(|r| r.name.clone()));
        taken.extend(p.aliases.iter().map(|r| r.name.clone()));
        taken.extend(p.machines.iter().map(|r| r.name.clone()));
        taken.extend(p.uses.iter().flat_map(|u| imported(u.stream())));
        let mut used = taken.clone();
        let text: TokenStream = crate::print::print(p).parse().expect("a protocol's text is made of tokens");
        mentioned(text, &mut taken, &mut used);
        Names { taken, used }
    }

    /// Whether a name can be given to a relation or a role.
    pub fn is_free(&self, name: &str) -> bool {
        is_name(name) && !name.starts_with("__") && !self.taken.contains(name)
    }

    /// Whether a name occurs nowhere yet, not even as a variable, so that it can name a role.
    pub fn is_new(&self, name: &str) -> bool {
        self.is_free(name) && !self.used.contains(name) && !is_known(name) && name != "Client"
    }

    /// Allocates a name that occurs nowhere yet, for a declaration or for a variable added to a user's rule.
    pub fn fresh(&mut self, preferred: &str) -> String {
        let name = numbered(&preferred.replace('.', "_"), |n| self.is_new(n));
        self.take(&name);
        name
    }

    /// Allocates a name for a declaration. It may equal the name of a variable.
    pub fn declare(&mut self, preferred: &str) -> String {
        let name = numbered(&preferred.replace('.', "_"), |n| self.is_free(n));
        self.take(&name);
        name
    }

    /// Allocates a name that is not a substring of any other, so that names built from it are also new.
    pub fn stem(&mut self, preferred: &str) -> String {
        let inside = |n: &str| self.used.iter().any(|name| name.contains(n));
        let name = numbered(&preferred.replace('.', "_"), |n| self.is_free(n) && !inside(n));
        self.take(&name);
        name
    }

    /// Allocates a variable for a generated rule without user variables. Variables from the same `Names` are distinct.
    pub fn variable(&mut self, preferred: &str) -> String {
        let name = numbered(preferred, |n| self.is_free(n));
        self.take(&name);
        name
    }

    /// Marks a name as allocated.
    pub fn take(&mut self, name: &str) {
        self.taken.insert(name.to_owned());
        self.used.insert(name.to_owned());
    }

    /// Distinct variables for a rule that has no others. Each has the requested name if that is free.
    pub fn variables<'a>(&self, preferred: impl IntoIterator<Item = &'a str>) -> Vec<String> {
        let preferred: Vec<&str> = preferred.into_iter().collect();
        let free = |n: &str| self.is_free(n) && !is_constant(&Ident::new(n, Span::call_site()));
        let mut out: Vec<String> = Vec::new();
        for name in &preferred {
            let name = match free(name) && !out.iter().any(|o| o == name) {
                true => name.to_string(),
                false => numbered(&name.to_lowercase(), |n| {
                    free(n) && !preferred.contains(&n) && !out.iter().any(|o| o == n)
                }),
            };
            out.push(name);
        }
        out
    }

    /// Variables for the columns of a relation, in a rule that holds no others.
    pub fn columns(&self, columns: &[Column]) -> Vec<String> {
        self.variables(columns.iter().map(|c| c.name.as_str()))
    }
}

/// Adds every name in `tokens` to `used`, and the names of called functions also to `taken`.
fn mentioned(tokens: TokenStream, taken: &mut BTreeSet<String>, used: &mut BTreeSet<String>) {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    for (at, token) in tokens.iter().enumerate() {
        match token {
            TokenTree::Ident(i) => {
                let called = matches!(tokens.get(at + 1), Some(TokenTree::Group(g)) if g.delimiter() == Delimiter::Parenthesis);
                if called && !is_member(&tokens, at) {
                    taken.insert(i.to_string());
                }
                used.insert(i.to_string());
            }
            TokenTree::Group(g) => mentioned(g.stream(), taken, used),
            TokenTree::Literal(l) => used.extend(captured(l).iter().map(ToString::to_string)),
            TokenTree::Punct(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Names {
        let outcome = crate::parse_str(text);
        Names::of(&outcome.protocol.unwrap_or_else(|| panic!("{:?}", outcome.diagnostics)))
    }

    const P: &str = "protocol p; use crate::{digest, limit as most}; role r; param x1: u64; message m(a: u64, partition: u64) to r; \
        at r { table base(k: u64); table base_2(k: u64); base(v) <= m(v, _), if v < x1 + most; base_2(w) <= m(w, _), if digest(w) > 0; }";

    #[test]
    fn variables_avoid_names_in_scope() {
        let names = names(P);
        let preferred = ["k", "partition", "x1", "digest", "most", "base", "Big", "r", "match", "k_2"];
        let found =
            ["k", "partition_2", "x1_2", "digest_2", "most_2", "base_3", "big", "r_2", "match_2", "k_2"];
        assert_eq!(names.variables(preferred), found);
        // A generated name avoids the names of the other columns.
        assert_eq!(names.variables(["partition", "partition_2"]), ["partition_3", "partition_2"]);
    }

    #[test]
    fn declarations() {
        let mut names = names(P);
        assert_eq!(names.declare("base"), "base_3");
        assert_eq!(names.declare("v"), "v");
        assert_eq!(names.fresh("w"), "w_2");
        assert_eq!(names.fresh("kv.done"), "kv_done");
        assert_eq!(names.stem("ase"), "ase_4");
        for name in ["kv_done", "me", "fn", "a b", " a", "r#fn", "r#a"] {
            assert!(!names.is_free(name), "{name}");
        }
    }
}
