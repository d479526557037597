//! Translates expressions and patterns into nodes of the e-graph.
//!
//! References, parentheses and `.clone()` do not change a value, and are dropped. Their text around each argument is
//! recorded, so that expressions can be printed again. Closures, macros and blocks become opaque functions of their
//! variables, named by their text.

use super::op::{Node, Op};
use super::{Closure, Mode, Read, Term, names_argument};
use crate::analysis::rust;
use anabranch_lang::ir::{AggregateFn, Expr, Hole, Pattern, Protocol, Relation, Tokens, Version};
use anabranch_lang::resolve::types::{INTEGERS, is_builtin};
use egg::Symbol;
use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;
use std::collections::{BTreeMap, BTreeSet};
use syn::parse::Parser;

/// The term for each name in an expression.
type Names = BTreeMap<String, Term>;

/// The text that names a node: the tokens without spaces around `::`, unless those might be inside a string literal.
fn text(tokens: &impl ToTokens) -> String {
    let text = tokens.to_token_stream().to_string();
    if text.contains('"') { text } else { text.replace(" :: ", "::") }
}

fn symbol(tokens: &impl ToTokens) -> Symbol {
    text(tokens).as_str().into()
}

/// A type without aliases and paths, and with one word for all addresses.
fn plain_type(p: &Protocol, ty: &Tokens) -> String {
    expanded(p, ty.stream().clone(), &[])
}

/// `within` has the aliases that are being expanded, since an alias may have the same name as its target:
/// `type A = crate::A`.
fn expanded(p: &Protocol, ty: TokenStream, within: &[&str]) -> String {
    let mut words: Vec<String> = Vec::new();
    for tree in ty {
        match tree {
            TokenTree::Punct(colon) if colon.as_char() == ':' => {
                if colon.spacing() == proc_macro2::Spacing::Joint {
                    words.pop_if(|word| word.ends_with(|c: char| c.is_alphanumeric() || c == '_'));
                }
            }
            TokenTree::Ident(name) => words.push(match p.aliases.iter().find(|alias| name == alias.name) {
                Some(alias) if !within.contains(&alias.name.as_str()) => {
                    expanded(p, alias.ty.stream().clone(), &[within, &[alias.name.as_str()]].concat())
                }
                _ if p.roles.iter().any(|role| name == role.name) => "address".into(),
                _ => name.to_string(),
            }),
            TokenTree::Group(group) if group.delimiter() == proc_macro2::Delimiter::Bracket => {
                words.push(format!("[{}]", expanded(p, group.stream(), within)));
            }
            TokenTree::Group(group) if group.delimiter() == proc_macro2::Delimiter::None => {
                words.push(expanded(p, group.stream(), within))
            }
            TokenTree::Group(group) => words.push(format!("({})", expanded(p, group.stream(), within))),
            other => words.push(other.to_string()),
        }
    }
    words.concat()
}

const SEQUENCES: [&str; 3] = ["[", "Vec", "Bytes"];

fn is_sequence(ty: &str) -> bool {
    SEQUENCES.iter().any(|word| ty.contains(word))
}

/// Strips references, parentheses and `.clone()` from an argument. Also returns the stripped text before and after it.
fn bare(e: &syn::Expr) -> (&syn::Expr, String, String) {
    match e {
        syn::Expr::Paren(e) => bare(&e.expr),
        syn::Expr::Group(e) => bare(&e.expr),
        syn::Expr::Reference(r) if r.mutability.is_none() => {
            let (core, before, behind) = bare(&r.expr);
            (core, format!("&{before}"), behind)
        }
        // Any other `*` may be a `Deref` of the user's.
        syn::Expr::Unary(u) if matches!((u.op, &*u.expr), (syn::UnOp::Deref(_), syn::Expr::Reference(_))) => {
            let (core, before, behind) = bare(&u.expr);
            (core, format!("*{before}"), behind)
        }
        syn::Expr::MethodCall(m) if m.method == "clone" && m.args.is_empty() => {
            let (core, before, behind) = bare(&m.receiver);
            let before = if before.is_empty() { before } else { format!("({before}") };
            let behind =
                if before.is_empty() { format!("{behind}.clone()") } else { format!("{behind}).clone()") };
            (core, before, behind)
        }
        _ => (e, String::new(), String::new()),
    }
}

/// Whether only literals without a suffix give an expression its type.
pub(crate) fn is_untyped(e: &syn::Expr) -> bool {
    let ends_untyped =
        |block: &syn::Block| matches!(block.stmts.last(), Some(syn::Stmt::Expr(e, None)) if is_untyped(e));
    match bare(e).0 {
        syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Int(n), .. }) => n.suffix().is_empty(),
        syn::Expr::Unary(u) => is_untyped(&u.expr),
        syn::Expr::Binary(b) => {
            is_untyped(&b.left) && (is_untyped(&b.right) || matches!(b.op, syn::BinOp::Shr(_)))
        }
        syn::Expr::Block(b) => ends_untyped(&b.block),
        syn::Expr::If(i) => {
            ends_untyped(&i.then_branch) && i.else_branch.iter().all(|other| is_untyped(&other.1))
        }
        syn::Expr::Match(m) => m.arms.iter().all(|arm| is_untyped(&arm.body)),
        syn::Expr::Index(i) => {
            matches!(bare(&i.expr).0, syn::Expr::Array(all) if all.elems.iter().all(is_untyped))
        }
        _ => false,
    }
}

/// Whether Rust may infer the type of an expression, or of a subexpression, from its context. Its value then does not
/// depend on its variables alone: `name.parse().unwrap_or(0)` is a `u64` in a column of that type, and an `i32` after
/// `routed by`.
pub(crate) fn takes_its_type(e: &syn::Expr) -> bool {
    const OPEN: [&str; 6] = ["parse", "into", "try_into", "sum", "product", "collect"];
    const TRAITS: [&str; 7] = ["From", "TryFrom", "Into", "TryInto", "FromStr", "FromIterator", "Default"];
    let is_open = |name: &syn::Ident, types: TokenStream| {
        OPEN.iter().any(|open| name == open)
            && (types.is_empty() || rust::words(&types).contains("_") && name != "collect")
    };
    let mut found = false;
    rust::parts(e, &mut |e| {
        found |= match e {
            syn::Expr::Path(p) if p.qself.is_none() => {
                p.path.segments.iter().any(|part| TRAITS.iter().any(|name| part.ident == name))
                    || p.path
                        .segments
                        .iter()
                        .skip(1)
                        .any(|part| is_open(&part.ident, part.arguments.to_token_stream()))
            }
            syn::Expr::MethodCall(m) if m.method == "fold" => m.args.first().is_some_and(is_untyped),
            syn::Expr::MethodCall(m) => is_open(&m.method, m.turbofish.to_token_stream()),
            syn::Expr::Binary(b) => matches!(b.op, syn::BinOp::Shl(_)) && is_untyped(&b.left),
            syn::Expr::Unary(u) => matches!(u.op, syn::UnOp::Not(_)) && is_untyped(&u.expr),
            syn::Expr::Cast(c) => matches!(*c.ty, syn::Type::Infer(_)),
            _ => false,
        }
    });
    found
}

impl Closure<'_> {
    pub(super) fn node(&mut self, op: Op, children: &[Term]) -> Term {
        let children = children.iter().map(|t| t.0).collect();
        Term(self.graph.add(Node { op, children }))
    }

    pub(super) fn merge(&mut self, a: Term, b: Term, reason: &str) {
        self.graph.union_trusted(a.0, b.0, reason);
    }

    /// A new leaf that equals no other term.
    pub(super) fn fresh(&mut self, op: fn(u32) -> Op) -> Term {
        self.fresh += 1;
        self.node(op(self.fresh), &[])
    }

    /// A variable of the rule.
    pub fn variable(&mut self, name: &str) -> Term {
        if let Some(known) = self.vars.get(name) {
            return *known;
        }
        let term = self.node(Op::Variable(name.into()), &[]);
        self.vars.insert(name.to_owned(), term);
        term
    }

    /// An expression of the rule.
    pub(crate) fn expr(&mut self, e: &Expr) -> Term {
        let names = e.vars.iter().map(|v| (v.clone(), self.variable(v))).collect();
        self.expr_in(e, names)
    }

    /// An expression over other names than the rule's variables: a routing over columns.
    pub(crate) fn over(&mut self, e: &Expr, columns: &[(&str, Term)]) -> Term {
        let names = columns.iter().map(|(n, t)| ((*n).to_owned(), *t)).collect();
        let term = self.expr_in(e, names);
        self.close();
        term
    }

    fn expr_in(&mut self, e: &Expr, mut names: Names) -> Term {
        if let Some(term) = e.var.as_ref().and_then(|var| names.get(var)) {
            return *term;
        }
        for (i, hole) in e.holes.iter().enumerate() {
            let term = self.hole(e, i, hole);
            names.insert(format!("__hole{i}"), term);
        }
        match e.tokens.expr() {
            Some(parsed) => self.rust(parsed, &names),
            None => self.unknown(),
        }
    }

    fn hole(&mut self, e: &Expr, i: usize, hole: &Hole) -> Term {
        match hole {
            Hole::Lookup { rel, args, place } => {
                let mut columns: Vec<Term> = args.iter().map(|a| self.expr(a)).collect();
                let relation = self.p.relation(*rel);
                let row = self.node(Op::Lookup(*rel), &columns);
                let keys = columns.len();
                while columns.len() < relation.columns.len() {
                    let any = self.unknown();
                    columns.push(any);
                }
                let wild = (0..columns.len()).map(|i| i >= keys).collect();
                let version = Version::Now;
                self.reads.push(Read {
                    rel: *rel,
                    mode: Mode::Lookup,
                    version,
                    columns,
                    wild,
                    named: None,
                    place: *place,
                });
                row
            }
            Hole::Aggregate(a) => {
                use AggregateFn::{Choose, Max, MaxBy, Min, MinBy};
                let picked = a.args.iter().map(|e| self.expr(e)).collect::<Vec<_>>().pop();
                let picks = self.picks && matches!(a.function, Choose | Min | Max | MinBy | MaxBy);
                picked.filter(|_| picks).unwrap_or_else(|| self.unknown())
            }
            Hole::Unique => {
                let id = self.node(Op::Unique(e.leaf.0, i), &[]);
                if let Some(driver) = self.driver {
                    let (drawn, inherited) = (self.node(Op::Route, &[id]), self.node(Op::Route, &[driver]));
                    self.merge(drawn, inherited, "`unique()` is routed like the first column of its event");
                }
                id
            }
            Hole::NowMs => {
                self.reads_clock = true;
                self.node(Op::NowMs, &[])
            }
            Hole::Random => self.unknown(),
        }
    }

    /// Adds the equations that a condition implies.
    pub(super) fn equations(&mut self, e: &Expr) {
        let Some(parsed) = e.tokens.expr() else { return };
        if !e.holes.is_empty() {
            return;
        }
        let names: Names = e.vars.iter().map(|v| (v.clone(), self.variable(v))).collect();
        self.conjuncts(parsed, &names);
    }

    /// The values of the columns that were read, with their types.
    fn columns(&self) -> impl Iterator<Item = (Term, String)> {
        let columns =
            self.reads.iter().flat_map(|read| read.columns.iter().zip(&self.p.relation(read.rel).columns));
        columns.map(|(term, c)| (*term, plain_type(self.p, &c.ty)))
    }

    /// The types of the columns that have this value.
    fn column_types(&self, term: Term) -> impl Iterator<Item = String> {
        self.columns().filter(move |(other, _)| self.equal(*other, term)).map(|(_, ty)| ty)
    }

    /// Whether a routing of a relation with these columns takes a value that [has two types](Closure::has_two_types).
    pub(crate) fn mistypes(&self, relation: &Relation, columns: &[Term], routing: &Expr) -> bool {
        let mut used = relation.columns.iter().zip(columns).filter(|(c, _)| routing.vars.contains(&c.name));
        // Of a `Req`, only the arguments count that the routing names.
        let counts = |argument: &str| names_argument(routing, argument);
        used.any(|(c, term)| self.two_types_within(*term, &c.ty, routing.var.is_some(), &counts))
    }

    /// Whether a column's value, or a constant within it, also occurs in a column of another type, as a literal may.
    /// Arithmetic on it may then give a different result there. If the value is only `hashed`, integer types do not
    /// matter, since they all hash alike.
    pub(crate) fn has_two_types(&self, term: Term, ty: &Tokens, hashed: bool) -> bool {
        self.two_types_within(term, ty, hashed, &|_| true)
    }

    fn two_types_within(
        &self,
        term: Term,
        ty: &Tokens,
        hashed: bool,
        arguments: &dyn Fn(&str) -> bool,
    ) -> bool {
        let own = plain_type(self.p, ty);
        let integers = |other: &str| [&own, other].iter().all(|ty| INTEGERS.contains(ty));
        let constants = if hashed { BTreeSet::new() } else { self.constants_in(term, arguments) };
        self.depends_on_a_literal(term)
            || self.columns().filter(|(_, other)| *other != own).any(|(value, other)| {
                self.equal(value, term) && !(hashed && integers(&other))
                    || !constants.is_empty() && !constants.is_disjoint(&self.constants_in(value, &|_| true))
            })
    }

    /// Whether a value is computed from two terms that are equal only because both equal a literal. Their types may
    /// differ.
    fn depends_on_a_literal(&self, term: Term) -> bool {
        let (mut seen, mut open) = (BTreeSet::new(), vec![(self.graph.find(term.0), false)]);
        while let Some((class, calculated)) = open.pop() {
            let nodes = &self.graph[class].nodes;
            let constants = nodes.iter().filter(|node| node.op.is_constant()).count();
            // Rules cannot calculate with these.
            let unnamed =
                nodes.iter().filter(|node| matches!(node.op, Op::Column(_) | Op::Argument(_))).count();
            if calculated && constants > 0 && nodes.len() > constants + unnamed + 1 {
                return true;
            }
            for node in nodes {
                let keeps = node.op.is_construction() || node.op.is_projection();
                let children =
                    node.children.iter().map(|child| (self.graph.find(*child), calculated || !keeps));
                open.extend(children.filter(|child| seen.insert(*child)));
            }
        }
        false
    }

    /// The classes among a value and its components, at any depth, that are known to equal a constant expression. The
    /// components of a `Req` are the arguments that `arguments` selects.
    fn constants_in(&self, term: Term, arguments: &dyn Fn(&str) -> bool) -> BTreeSet<egg::Id> {
        let (mut parts, mut constants) = (BTreeSet::from([self.graph.find(term.0)]), BTreeSet::new());
        loop {
            let before = (parts.len(), constants.len());
            for (class, node) in self.graph.classes().flat_map(|c| c.nodes.iter().map(move |n| (c.id, n))) {
                let is_opaque = matches!(node.op, Op::Opaque(_));
                let is_excluded = matches!(node.op, Op::Argument(name) if !arguments(name.as_str()));
                let children: Vec<egg::Id> = node.children.iter().map(|id| self.graph.find(*id)).collect();
                if (node.op.is_construction() || is_opaque) && parts.contains(&class) {
                    parts.extend(&children);
                }
                if node.op.is_projection() && !is_excluded && children.iter().any(|of| parts.contains(of)) {
                    parts.insert(class);
                }
                let is_leaf = node.op.is_constant() || is_opaque;
                if (is_leaf || !children.is_empty()) && children.iter().all(|child| constants.contains(child))
                {
                    constants.insert(class);
                }
            }
            if before == (parts.len(), constants.len()) {
                return &parts & &constants;
            }
        }
    }

    /// Whether the columns that were read hold sequences of two kinds, at any depth.
    fn mixes_sequences(&self) -> bool {
        let columns = self.reads.iter().flat_map(|read| &self.p.relation(read.rel).columns);
        let types: Vec<String> = columns.map(|c| plain_type(self.p, &c.ty)).collect();
        SEQUENCES.iter().filter(|word| types.iter().any(|ty| ty.contains(**word))).count() > 1
    }

    fn conjuncts(&mut self, e: &syn::Expr, names: &Names) {
        let (e, ..) = bare(e);
        if let syn::Expr::Binary(b) = e {
            match b.op {
                syn::BinOp::And(_) => {
                    self.conjuncts(&b.left, names);
                    self.conjuncts(&b.right, names);
                }
                syn::BinOp::Eq(_) => {
                    let (left, right) = (self.rust(&b.left, names), self.rust(&b.right, names));
                    // A `Vec` may equal an array or `Bytes`, and has another hash.
                    let types = [left, right].map(|side| self.column_types(side).next());
                    let alike = match &types {
                        [Some(left), Some(right)] => {
                            left == right || !is_sequence(left) && !is_sequence(right)
                        }
                        _ => !types.iter().flatten().any(|ty| is_sequence(ty)) && !self.mixes_sequences(),
                    };
                    if alike {
                        self.merge(left, right, &format!("`if {}`", text(b)));
                    }
                }
                _ => {}
            }
        }
    }

    fn rust(&mut self, e: &syn::Expr, names: &Names) -> Term {
        let (e, ..) = bare(e);
        match e {
            // The parts of a tuple have their own types.
            _ if !matches!(e, syn::Expr::Tuple(_)) && takes_its_type(e) => self.unknown(),
            syn::Expr::Path(p) => {
                let name = text(p);
                match names.get(&name) {
                    Some(term) => *term,
                    None => self.node(Op::Constant(name.as_str().into()), &[]),
                }
            }
            syn::Expr::Lit(l) => self.node(Op::Constant(symbol(l)), &[]),
            syn::Expr::Tuple(t) => self.apply(Op::Tuple, t.elems.iter(), names),
            syn::Expr::Field(f) => self.apply(Op::member(&f.member), [&*f.base].into_iter(), names),
            syn::Expr::Call(c) => {
                let syn::Expr::Path(path) = &*c.func else { return self.opaque(e, names) };
                let function = text(path);
                let last = path.path.segments.last().map(|s| s.ident.to_string()).unwrap_or_default();
                if names.contains_key(&function) {
                    return self.opaque(e, names);
                }
                let made = last.starts_with(char::is_uppercase);
                if !made
                    && !path.path.segments.first().is_some_and(|ty| is_builtin(self.p, &ty.ident.to_string()))
                {
                    self.functions.insert(function.clone());
                }
                let op = if made { Op::Constructor(symbol(path)) } else { Op::Call(symbol(path)) };
                self.apply(op, c.args.iter(), names)
            }
            syn::Expr::MethodCall(m) => {
                self.functions.extend(rust::called(e).filter(|passed| !names.contains_key(passed)));
                let turbofish = m.turbofish.as_ref().map(text).unwrap_or_default();
                let op = Op::Method(format!("{}{turbofish}", m.method).as_str().into());
                self.apply(op, std::iter::once(&*m.receiver).chain(&m.args), names)
            }
            syn::Expr::Binary(b) => {
                self.apply(Op::Binary(symbol(&b.op)), [&*b.left, &*b.right].into_iter(), names)
            }
            syn::Expr::Unary(u) => self.apply(Op::Unary(symbol(&u.op)), [&*u.expr].into_iter(), names),
            syn::Expr::Cast(c) => self.apply(Op::Cast(symbol(&c.ty)), [&*c.expr].into_iter(), names),
            _ => self.opaque(e, names),
        }
    }

    fn apply<'e>(&mut self, op: Op, args: impl Iterator<Item = &'e syn::Expr>, names: &Names) -> Term {
        let mut children = Vec::new();
        let mut around = Vec::new();
        for arg in args {
            children.push(self.rust(arg, names));
            let (_, before, behind) = bare(arg);
            around.push((before, behind));
        }
        let term = self.node(op, &children);
        self.shapes.entry(op).or_default().push((children, around));
        term
    }

    /// Treats an expression as an uninterpreted function of its variables.
    fn opaque(&mut self, e: &syn::Expr, names: &Names) -> Term {
        let free = anabranch_lang::expr::free(e);
        let found: Vec<Term> = free.iter().filter_map(|f| names.get(&f.ident.to_string()).copied()).collect();
        rust::parts(e, &mut |part| self.functions.extend(rust::called(part)));
        self.node(Op::Opaque(symbol(e)), &found)
    }

    /// Adds the equations that follow from a value matching a pattern.
    pub(super) fn unify(&mut self, pattern: &Pattern, value: Term, reason: &str) {
        match pattern {
            Pattern::Wild(_) => {}
            Pattern::Var(v) => {
                let var = self.variable(&v.name);
                self.merge(var, value, reason);
            }
            Pattern::Value(e) => {
                let constant = self.expr(e);
                self.merge(constant, value, reason);
            }
            Pattern::Nested(n) => {
                let vars: Names = n.vars.iter().map(|v| (v.name.clone(), self.variable(&v.name))).collect();
                if let Ok(parsed) = syn::Pat::parse_multi.parse2(n.tokens.stream().clone()) {
                    self.pattern(&parsed, value, &vars);
                }
            }
        }
    }

    /// Like [`Closure::unify`], for a Rust pattern.
    fn pattern(&mut self, pattern: &syn::Pat, value: Term, vars: &Names) {
        let reason = "a pattern";
        match pattern {
            syn::Pat::Paren(p) => self.pattern(&p.pat, value, vars),
            syn::Pat::Reference(p) => self.pattern(&p.pat, value, vars),
            syn::Pat::Ident(p) => {
                let name = p.ident.to_string();
                match vars.get(&name) {
                    Some(var) => self.merge(*var, value, reason),
                    None => {
                        let constant = self.node(Op::Constant(name.as_str().into()), &[]);
                        self.merge(constant, value, reason);
                    }
                }
                if let Some((_, inner)) = &p.subpat {
                    self.pattern(inner, value, vars);
                }
            }
            syn::Pat::Lit(p) => {
                let constant = self.node(Op::Constant(symbol(p)), &[]);
                self.merge(constant, value, reason);
            }
            syn::Pat::Tuple(p) => self.parts(Op::Tuple, p.elems.iter(), value, vars),
            syn::Pat::TupleStruct(p) => {
                self.parts(Op::Constructor(symbol(&p.path)), p.elems.iter(), value, vars);
            }
            syn::Pat::Struct(p) => {
                for field in &p.fields {
                    let op = Op::StructPart(symbol(&p.path), symbol(&field.member));
                    let part = self.node(op, &[value]);
                    self.pattern(&field.pat, part, vars);
                }
            }
            syn::Pat::Wild(_) | syn::Pat::Rest(_) => {}
            // It is unknown which alternative matched, but each bound variable is still a function of the value.
            _ => {
                for name in anabranch_lang::expr::bound(pattern) {
                    let Some(var) = vars.get(&name.to_string()) else { continue };
                    let part = self.node(Op::Binding(symbol(pattern), symbol(&name)), &[value]);
                    self.merge(*var, part, reason);
                }
            }
        }
    }

    fn parts<'e>(&mut self, op: Op, items: impl Iterator<Item = &'e syn::Pat>, value: Term, vars: &Names) {
        let items: Vec<&syn::Pat> = items.collect();
        self.constructors.insert(op);
        let whole = !items.iter().any(|p| matches!(p, syn::Pat::Rest(_)));
        let mut children = Vec::new();
        for (i, item) in items.iter().enumerate() {
            if matches!(item, syn::Pat::Rest(_)) {
                break;
            }
            let get = match op {
                Op::Constructor(path) => Op::ConstructorPart(path, i),
                _ => Op::Element(i),
            };
            let part = self.node(get, &[value]);
            children.push(part);
            self.pattern(item, part, vars);
        }
        if whole {
            let made = self.node(op, &children);
            self.merge(made, value, "a pattern");
        }
    }
}
