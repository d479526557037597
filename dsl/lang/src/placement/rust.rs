//! Translates Rust expressions and patterns to formulas. What has no translation is a function that its text names.

use super::terms::{Formula, Op};
use crate::expr::{free, idents};
use crate::ir::visit::Visit;
use crate::ir::{Expr, NestedPattern, Pattern, Protocol, RoleId};
use crate::substitute::{Values, substitute_all};
use quote::{ToTokens, format_ident};
use std::collections::BTreeSet;
use syn::parse::Parser;

/// Without a turbofish, the values of these depend on the type that their context expects.
const OPEN: [&str; 7] = ["parse", "into", "try_into", "sum", "product", "collect", "default"];

pub struct Rust<'p> {
    pub p: &'p Protocol,
    /// The words in patterns. Any other capitalised name may be a function that maps two values to one.
    constructors: BTreeSet<String>,
}

/// The names that are the arguments of a formula, and the role whose partitions it may mention.
type Names<'a> = (&'a [String], Option<RoleId>);

impl<'p> Rust<'p> {
    pub fn of(p: &'p Protocol) -> Rust<'p> {
        struct Words(BTreeSet<String>);
        impl Visit<'_> for Words {
            fn pattern(&mut self, pattern: &Pattern) {
                if let Pattern::Nested(nested) = pattern {
                    idents(nested.tokens.stream(), &mut self.0);
                }
            }
        }
        let mut words = Words(BTreeSet::new());
        words.protocol(p);
        Rust { p, constructors: words.0 }
    }

    pub fn expr(&self, e: &Expr, names: Names<'_>) -> Formula {
        e.tokens.expr().map_or(Formula::leaf(Op::Unknown), |e| self.value(e, names))
    }

    /// The values that a pattern matches, over its variables.
    pub fn pattern(&self, pattern: &NestedPattern) -> Formula {
        let names = Vec::from_iter(pattern.vars.iter().map(|variable| variable.name.clone()));
        let parsed = syn::Pat::parse_multi.parse2(pattern.tokens.stream().clone());
        parsed.map_or(Formula::leaf(Op::Unknown), |parsed| self.shape(&parsed, &names))
    }

    fn value(&self, e: &syn::Expr, names: Names<'_>) -> Formula {
        let all =
            |operands: Vec<&syn::Expr>| Vec::from_iter(operands.into_iter().map(|e| self.value(e, names)));
        let is_text = |e: &syn::Expr| matches!(e, syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(_), .. }));
        let pure = |name: String, operands| Formula(Op::Pure(name.into()), all(operands));
        match e {
            syn::Expr::Paren(syn::ExprParen { expr, .. })
            | syn::Expr::Group(syn::ExprGroup { expr, .. })
            | syn::Expr::Reference(syn::ExprReference { expr, mutability: None, .. }) => {
                self.value(expr, names)
            }
            syn::Expr::Lit(literal) => constant(&literal.lit),
            syn::Expr::Path(path) => self.name(&text(path), names.0),
            syn::Expr::Tuple(tuple) => numbered("", all(tuple.elems.iter().collect())),
            // If another field of a literal tuple fails, a routing is 0.
            syn::Expr::Field(field) if !matches!(*field.base, syn::Expr::Tuple(_) | syn::Expr::Paren(_)) => {
                Formula(Op::Field(text(&field.member).into()), all(vec![&field.base]))
            }
            syn::Expr::Struct(built) if built.rest.is_none() => {
                let fields =
                    built.fields.iter().map(|field| (text(&field.member), self.value(&field.expr, names)));
                build(&text(&built.path), fields.collect())
            }
            syn::Expr::Call(call) if let syn::Expr::Path(path) = &*call.func => {
                let (name, operands) = (text(path), Vec::from_iter(&call.args));
                let last = name.rsplit(' ').next().unwrap_or_default();
                match () {
                    () if name == "String :: from"
                        && call.args.iter().all(is_text)
                        && operands.len() == 1 =>
                    {
                        self.value(operands[0], names)
                    }
                    () if OPEN.contains(&last) || name.contains("From ::") => Formula::leaf(Op::Unknown),
                    () if last.starts_with(char::is_uppercase) && self.constructors.contains(last) => {
                        numbered(&name, all(operands))
                    }
                    () => pure(name, operands),
                }
            }
            syn::Expr::MethodCall(call) => {
                let (method, operands) =
                    (call.method.to_string(), [&*call.receiver].into_iter().chain(&call.args));
                let is_own = |role: RoleId| self.p.role(role).name == text(&call.receiver);
                match &*method {
                    "clone" => self.value(&call.receiver, names),
                    "into" | "to_string" | "to_owned" if is_text(&call.receiver) => {
                        self.value(&call.receiver, names)
                    }
                    "partition_of" if names.1.is_some_and(is_own) && call.args.len() == 1 => {
                        self.value(&call.args[0], names).routed()
                    }
                    open if OPEN.contains(&open) && call.turbofish.is_none() => Formula::leaf(Op::Unknown),
                    _ => pure(format!(".{method}{}", text(&call.turbofish)), operands.collect()),
                }
            }
            syn::Expr::Binary(binary) => pure(text(&binary.op), vec![&binary.left, &binary.right]),
            syn::Expr::Unary(unary) => pure(text(&unary.op), vec![&unary.expr]),
            syn::Expr::Cast(cast) => pure(format!("as {}", text(&cast.ty)), vec![&cast.expr]),
            syn::Expr::Array(array) => pure("[]".into(), array.elems.iter().collect()),
            syn::Expr::Block(block) if let Some(value) = only_value(&block.block) => self.value(value, names),
            syn::Expr::If(syn::ExprIf { cond, then_branch, else_branch: Some((_, other)), .. })
                if let Some(then) = only_value(then_branch)
                    && !text(cond).contains("let ") =>
            {
                pure("if".into(), vec![cond, then, other])
            }
            _ => self.opaque(e, names.0),
        }
    }

    /// A function of the names that an expression uses.
    fn opaque(&self, e: &syn::Expr, names: &[String]) -> Formula {
        let (mut placeholders, mut operands) = (Values::new(), Vec::new());
        for used in free(e).iter().map(|used| used.ident.to_string()) {
            let operand = self.name(&used, names);
            if !matches!(operand.0, Op::Pure(_)) && !placeholders.contains_key(&used) {
                placeholders.insert(used, format_ident!("__operand{}", operands.len()).into_token_stream());
                operands.push(operand);
            }
        }
        let tokens = e.to_token_stream();
        Formula(Op::Pure(text(&substitute_all(&tokens, &placeholders).unwrap_or(tokens)).into()), operands)
    }

    fn name(&self, name: &str, names: &[String]) -> Formula {
        Formula::leaf(match names.iter().position(|known| known == name) {
            Some(at) => Op::Argument(at),
            None if name == "partition" => Op::Here,
            None if name == "me" || self.p.params.iter().any(|param| param.name == name) => {
                Op::OfNode(name.into())
            }
            None => Op::Pure(name.into()),
        })
    }

    fn shape(&self, pattern: &syn::Pat, names: &[String]) -> Formula {
        let listed = |name: &str, parts: Vec<&syn::Pat>| {
            let known = parts.iter().take_while(|part| !matches!(part, syn::Pat::Rest(_)));
            let mut fields = Vec::from_iter(known.map(|part| self.shape(part, names)));
            let is_whole = fields.len() == parts.len();
            fields.extend((!is_whole).then(|| Formula::leaf(Op::Unknown)));
            numbered(name, fields)
        };
        match pattern {
            syn::Pat::Paren(inner) => self.shape(&inner.pat, names),
            syn::Pat::Ident(name) => self.name(&name.ident.to_string(), names),
            syn::Pat::Path(path) => self.name(&text(path), names),
            syn::Pat::Lit(literal) => constant(&literal.lit),
            syn::Pat::Tuple(tuple) => listed("", tuple.elems.iter().collect()),
            syn::Pat::TupleStruct(variant) => listed(&text(&variant.path), variant.elems.iter().collect()),
            syn::Pat::Struct(variant) => {
                let fields =
                    variant.fields.iter().map(|field| (text(&field.member), self.shape(&field.pat, names)));
                let rest = variant.rest.as_ref().map(|_| ("..".to_owned(), Formula::leaf(Op::Unknown)));
                build(&text(&variant.path), fields.chain(rest).collect())
            }
            _ => Formula::leaf(Op::Unknown),
        }
    }
}

fn only_value(block: &syn::Block) -> Option<&syn::Expr> {
    if let [syn::Stmt::Expr(value, None)] = &block.stmts[..] { Some(value) } else { None }
}

/// A tuple, or the variant `name`.
pub fn numbered(name: &str, fields: Vec<Formula>) -> Formula {
    build(name, (0..).map(|at: usize| at.to_string()).zip(fields).collect())
}

fn build(name: &str, mut fields: Vec<(String, Formula)>) -> Formula {
    fields.sort();
    let (names, values): (Vec<_>, _) = fields.into_iter().unzip();
    Formula(Op::Build(name.into(), names.into()), values)
}

/// Integers of all types hash alike, so a suffix does not count.
fn constant(literal: &syn::Lit) -> Formula {
    let name = if let syn::Lit::Int(n) = literal { n.base10_digits().to_owned() } else { text(literal) };
    Formula::leaf(Op::Pure(name.into()))
}

fn text(tokens: &impl ToTokens) -> String {
    tokens.to_token_stream().to_string()
}
