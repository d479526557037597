//! Translates Rust syntax into the evaluator's expression trees.

use super::integer::{self, U128};
use super::items::{Fields, FunctionSyntax, Items, Shape};
use super::pattern::{Constructor, Pat};
use super::tree::{Arm, Function, Method, ORDERINGS, Op, RoleMethod, Target, Tree};
use super::ty::{Ty, Width};
use anabranch_core::data::{Bytes, Data};
use anabranch_core::value::Value;
use anabranch_lang::ir::{Protocol, RoleId};
use proc_macro2::{TokenStream, TokenTree};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use syn::parse::Parser as _;

/// The variables in scope: their names and types by slot, and the role that `me` is an address of, if any.
#[derive(Clone, Debug, Default)]
pub struct Frame(pub Vec<(String, Ty)>, pub Option<u16>);

/// Rust syntax outside the closed subset. The text is a noun phrase, such as "an open range".
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct UnknownSyntax(pub String);

type Parsed = Result<(Tree, Ty), UnknownSyntax>;

/// The context in which expressions are parsed.
pub struct ParseContext<'a> {
    /// The program.
    pub protocol: &'a Protocol,
    /// The surrounding Rust items. If present, an unknown construct becomes a symbol. Otherwise it is an error.
    pub items: Option<&'a Items>,
    /// The fields and variants of known types.
    pub shapes: BTreeMap<String, Shape>,
    /// The functions parsed so far. `None` marks one that cannot be interpreted.
    functions: RefCell<BTreeMap<String, Option<Arc<Function>>>>,
    /// Whether to record inferred shapes and return types in `items`.
    learning: bool,
}

impl<'a> ParseContext<'a> {
    /// Creates the context for a program and its surrounding Rust items.
    pub fn new(protocol: &'a Protocol, items: Option<&'a Items>, learning: bool) -> ParseContext<'a> {
        let shapes = items.map(|items| items.shapes(protocol)).unwrap_or_default();
        ParseContext { protocol, items, shapes, functions: RefCell::default(), learning }
    }

    /// The struct or variant that `path` constructs or matches. It must have the `given` fields.
    pub(crate) fn constructor(
        &self,
        path: &syn::Path,
        given: &[String],
        expected: &Ty,
    ) -> Option<Constructor> {
        let names: Vec<String> = path.segments.iter().map(|s| s.ident.to_string()).collect();
        let upper = |s: &String| s.starts_with(|c: char| c.is_ascii_uppercase());
        let last = names.last().filter(|n| upper(n))?;
        // A constant's name has no lowercase letters.
        let constant = last.len() > 1 && !last.contains(|c: char| c.is_ascii_lowercase());
        let (ty, variant) = match (names.len(), expected) {
            (1, _) if last == "Ok" || last == "Err" => {
                let place = u32::from(last == "Err");
                let item = if place == 0 { expected.item() } else { Ty::Unknown };
                let variant = Some((place, last.clone()));
                return Some(Constructor { ty: "Result".into(), variant, fields: vec![("0".into(), item)] });
            }
            (2.., _) if names[names.len() - 2] == "Ordering" && !self.shapes.contains_key("Ordering") => {
                let variant = Some((ORDERINGS.iter().position(|name| name == last)? as u32, last.clone()));
                return Some(Constructor { ty: "Ordering".into(), variant, fields: Vec::new() });
            }
            (1, _) if let Some(ty) = self.only_enum_with(last) => (ty.clone(), Some(last.as_str())),
            (1, Ty::Named(ty)) if last != ty => (ty.clone(), Some(last.as_str())),
            (1, _) => (last.clone(), None),
            (n, _) if upper(&names[n - 2]) => (names[n - 2].clone(), Some(last.as_str())),
            _ => (last.clone(), None),
        };
        let ty = match self
            .protocol
            .aliases
            .iter()
            .find(|a| a.name == ty)
            .map(|a| Ty::parse(&a.ty, self.protocol))
        {
            Some(Ty::Named(real)) => real,
            _ => ty,
        };
        if let Some(shape) = self.shapes.get(&ty)
            && let Some(found) = Constructor::of(&ty, variant, shape)
            && given.iter().all(|name| found.fields.iter().any(|(field, _)| field == name))
        {
            return Some(found);
        }
        if constant || variant.is_none() && given.is_empty() {
            return None;
        }
        let mut mentioned = self.items.filter(|_| self.learning)?.mentioned.borrow_mut();
        let fresh = match variant {
            Some(_) => Fields::Enum(Vec::new()),
            None => Fields::Struct(Vec::new()),
        };
        let shape = mentioned.entry(ty.clone()).or_insert(fresh);
        let fields = match (&mut *shape, variant) {
            (Fields::Enum(variants), Some(name)) => {
                if !variants.iter().any(|(n, _)| n == name) {
                    variants.push((name.to_string(), Vec::new()));
                    variants.sort_by(|a, b| a.0.cmp(&b.0));
                }
                let place = variants.iter().position(|(n, _)| n == name)?;
                &mut variants[place].1
            }
            (Fields::Struct(fields), None) => fields,
            _ => return None,
        };
        for name in given {
            if !fields.iter().any(|(field, _)| field == name) {
                fields.push((name.clone(), Ty::Unknown));
                fields.sort_by(|a, b| a.0.cmp(&b.0));
            }
        }
        Constructor::of(&ty, variant, shape)
    }

    /// The enum that an imported variant belongs to, if no other item has the variant's name.
    pub(crate) fn only_enum_with(&self, variant: &str) -> Option<&String> {
        let mut all =
            self.shapes.iter().filter(|(ty, shape)| Constructor::of(ty, Some(variant), shape).is_some());
        let is_other = self.shapes.contains_key(variant) || self.items?.functions.contains_key(variant);
        all.next().filter(|_| all.next().is_none() && !is_other).map(|(ty, _)| ty)
    }

    /// Records the return type of a symbol, unless one is already known.
    pub fn returned(&self, name: &str, ty: &Ty) {
        if let Some(items) = self.items.filter(|_| self.learning) {
            items.returns.borrow_mut().entry(name.to_string()).or_insert_with(|| ty.clone());
        }
    }

    /// The parsed function called `name`, if it can be interpreted.
    fn function(&self, name: &str) -> Option<Arc<Function>> {
        if let Some(known) = self.functions.borrow().get(name) {
            return known.clone();
        }
        let written = self.items?.written(name, self.protocol)?;
        // A recursive call finds this `None`, so a recursive function remains a symbol.
        self.functions.borrow_mut().insert(name.to_string(), None);
        let function = self.understood(name, written).map(Arc::new);
        if let (Err(what), false) = (&function, self.learning) {
            self.items?.failures.borrow_mut().insert(name.into(), format!("it has {what}"));
        }
        let function = function.ok();
        self.functions.borrow_mut().insert(name.to_string(), function.clone());
        function
    }

    fn understood(&self, name: &str, written: &FunctionSyntax) -> Result<Function, UnknownSyntax> {
        let mut names = Vec::new();
        let mut params = Vec::new();
        for (pat, ty) in &written.params {
            params.push(Pat::parse(pat, &Ty::of(ty, self.protocol), None, &mut names, self)?);
        }
        let output = self.output(written);
        let parser = Parser { about: self, returns: &output, outer: 0, exact: true };
        let (body, _) = parser.block(&written.body.stmts, &output, &Frame(names, None))?;
        Ok(Function { name: name.to_string(), params, body, output })
    }

    fn output(&self, written: &FunctionSyntax) -> Ty {
        written.output.as_ref().map_or(Ty::Unit, |ty| Ty::of(ty, self.protocol))
    }
}

/// Parses an expression whose expected type is `want`. An error describes the unsupported construct.
pub fn parse(e: &syn::Expr, want: &Ty, frame: &Frame, about: &ParseContext<'_>) -> Parsed {
    let (tree, ty) = Parser { about, returns: &Ty::Unknown, outer: 0, exact: false }.expr(e, want, frame)?;
    // Convert symbols to concrete values here, where their type is finally known.
    let settle = about.items.is_some() && *want != Ty::Unknown && ty.vague();
    Ok(if settle { (Tree::Settle(want.clone(), Box::new(tree)), want.clone()) } else { (tree, ty) })
}

/// A literal's value and type.
pub fn literal(lit: &syn::Lit, want: &Ty) -> Result<(Value, Ty), UnknownSyntax> {
    match lit {
        syn::Lit::Bool(b) => Ok((Value::Bool(b.value), Ty::Bool)),
        syn::Lit::Str(s) => Ok((Value::str(&s.value()), Ty::Str)),
        // No column has type `char`, so a character can only be a string pattern.
        syn::Lit::Char(c) => Ok((Value::str(&c.value().to_string()), Ty::Str)),
        syn::Lit::ByteStr(s) => Ok((Value::Bytes(Bytes::from(s.value())), Ty::Bytes)),
        syn::Lit::Byte(b) => {
            Ok((Value::Int(i128::from(b.value())), Ty::Int(Width { signed: false, bits: 8 })))
        }
        syn::Lit::Int(n) => {
            let ty = Width::named(n.suffix()).or(want.width()).map_or(Ty::Unknown, Ty::Int);
            let value = n
                .base10_parse::<i128>()
                .map(Value::Int)
                .or_else(|_| n.base10_parse::<u128>().map(|n| n.to_value()));
            Ok((value.map_err(|_| UnknownSyntax(format!("the number {n}")))?, ty))
        }
        _ => Err(UnknownSyntax(format!("the literal `{}`", text(lit)))),
    }
}

#[derive(Clone, Copy)]
struct Parser<'a> {
    about: &'a ParseContext<'a>,
    /// The return type of the enclosing function or closure.
    returns: &'a Ty,
    /// The number of slots outside the closure, which it must not assign. Iterators are eager lists here, so the
    /// assignments would happen at other times than in Rust.
    outer: usize,
    /// Whether an unknown construct is an error. Set in functions, which then become symbols as a whole.
    exact: bool,
}

fn text(e: &impl quote::ToTokens) -> String {
    e.to_token_stream().to_string()
}

impl Parser<'_> {
    fn expr(&self, e: &syn::Expr, want: &Ty, frame: &Frame) -> Parsed {
        match self.known(e, want, frame) {
            Err(_) if !self.exact && self.about.items.is_some() => Ok(self.symbol(e, want, frame)),
            known => known,
        }
    }

    /// Turns an expression into a symbol, whose arguments are its subexpressions or the variables in it.
    fn symbol(&self, e: &syn::Expr, want: &Ty, frame: &Frame) -> (Tree, Ty) {
        let (name, parts): (String, Vec<&syn::Expr>) = match e {
            syn::Expr::Call(e) => (text(&e.func).replace(' ', ""), e.args.iter().collect()),
            syn::Expr::MethodCall(e) => {
                (format!(".{}", e.method), std::iter::once(&*e.receiver).chain(&e.args).collect())
            }
            syn::Expr::Field(e) => (format!(".{}", text(&e.member)), vec![&*e.base]),
            e => (text(e), Vec::new()),
        };
        let closed = |e: &&syn::Expr| matches!(e, syn::Expr::Closure(_));
        let (name, args) = if parts.is_empty() && !matches!(e, syn::Expr::Call(_)) || parts.iter().any(closed)
        {
            let mut used = Vec::new();
            let name = shape_of(quote::ToTokens::to_token_stream(e), frame, &mut used);
            (name, used.into_iter().map(Tree::Slot).collect())
        } else {
            let part = |e: &syn::Expr| self.expr(e, &Ty::Unknown, frame).map(|parsed| parsed.0);
            (name, parts.into_iter().filter_map(|e| part(e).ok()).collect())
        };
        let is_path = name.chars().all(|c| c.is_alphanumeric() || "_: ".contains(c));
        let last = name.rsplit("::").next().filter(|_| is_path).unwrap_or(&name).trim().to_string();
        let items = self.about.items.expect("symbols are for programs with their surroundings");
        let written = items.functions.get(&last).or_else(|| items.functions.get(&name));
        let ty = match written {
            Some(written) => self.about.output(written),
            None => {
                if !want.vague() {
                    self.about.returned(&last, want);
                }
                items.returns.borrow().get(&last).cloned().unwrap_or(Ty::Unknown)
            }
        };
        (Tree::Symbol(last, args, ty.clone()), ty)
    }

    fn known(&self, e: &syn::Expr, want: &Ty, frame: &Frame) -> Parsed {
        use syn::Expr::*;
        match e {
            Paren(e) => self.expr(&e.expr, want, frame),
            Group(e) => self.expr(&e.expr, want, frame),
            Reference(e) if e.mutability.is_none() => self.expr(&e.expr, want, frame),
            Block(e) => self.block(&e.block.stmts, want, frame),
            Lit(e) => literal(&e.lit, want).map(|(value, ty)| (Tree::Const(value), ty)),
            Path(e) => self.path(&e.path, want, frame),
            Tuple(e) if e.elems.is_empty() => Ok((Tree::Const(Value::Unit), Ty::Unit)),
            Tuple(e) => {
                let wants = match want {
                    Ty::Tuple(items) if items.len() == e.elems.len() => items.clone(),
                    _ => vec![Ty::Unknown; e.elems.len()],
                };
                let parts = e.elems.iter().zip(&wants).map(|(e, want)| self.expr(e, want, frame));
                let (trees, types) = parts.collect::<Result<Vec<_>, _>>()?.into_iter().unzip();
                Ok((Tree::Tuple(trees), Ty::Tuple(types)))
            }
            Array(e) => {
                let items = e.elems.iter().map(|e| self.expr(e, &want.item(), frame));
                let (trees, types): (Vec<_>, Vec<_>) =
                    items.collect::<Result<Vec<_>, _>>()?.into_iter().unzip();
                let ty = types.into_iter().fold(want.item(), Ty::or);
                Ok((Tree::List(trees), Ty::List(Box::new(ty))))
            }
            Struct(e) => self.made(e, want, frame),
            Field(e) => {
                let (tree, ty) = self.expr(&e.base, &Ty::Unknown, frame)?;
                let (index, ty) = match (&e.member, ty) {
                    (syn::Member::Unnamed(index), Ty::Tuple(mut items))
                        if (index.index as usize) < items.len() =>
                    {
                        (index.index as usize, items.swap_remove(index.index as usize))
                    }
                    (member, Ty::Named(name)) => match self.about.shapes.get(&name) {
                        Some(Fields::Struct(fields)) => {
                            let found = fields.iter().position(|(field, _)| *field == text(member));
                            let index =
                                found.ok_or_else(|| UnknownSyntax(format!("the field in `{}`", text(e))))?;
                            (index, fields[index].1.clone())
                        }
                        _ => return Err(UnknownSyntax(format!("the field in `{}`", text(e)))),
                    },
                    (syn::Member::Unnamed(index), _) => (index.index as usize, Ty::Unknown),
                    _ => return Err(UnknownSyntax(format!("the field in `{}`", text(e)))),
                };
                Ok((Tree::Field(Box::new(tree), index), ty))
            }
            Index(e) => {
                let (list, ty) = self.expr(&e.expr, &Ty::Unknown, frame)?;
                let (index, _) = self.expr(&e.index, &Ty::Int(Width::U64), frame)?;
                Ok((Tree::At(Box::new(list), Box::new(index)), ty.item()))
            }
            Unary(e) => {
                let (tree, ty) = self.expr(&e.expr, want, frame)?;
                let width = ty.width().or(want.width());
                match e.op {
                    syn::UnOp::Deref(_) => Ok((tree, ty)),
                    syn::UnOp::Not(_) => Ok((Tree::Not(Box::new(tree), width), ty)),
                    syn::UnOp::Neg(_) => Ok((Tree::Neg(Box::new(tree), width), ty)),
                    _ => Err(UnknownSyntax(format!("the operator in `{}`", text(e)))),
                }
            }
            Binary(e) => self.binary(e, want, frame),
            If(e) => self.choice(e, want, frame),
            Match(e) => {
                let (value, ty) = self.expr(&e.expr, &Ty::Unknown, frame)?;
                let mut arms = Vec::new();
                let mut result = Ty::Unknown;
                for arm in &e.arms {
                    let (pat, guard) = match &arm.pat {
                        syn::Pat::Guard(p) => (&*p.pat, Some(&*p.guard)),
                        pat => (pat, None),
                    };
                    let (arm, ty) = self
                        .arm(pat, &ty, guard, frame, &|parser, frame| parser.expr(&arm.body, want, frame))?;
                    result = result.or(ty);
                    arms.push(arm);
                }
                Ok((Tree::Match(Box::new(value), frame.0.len(), arms), result))
            }
            Range(e) => {
                let (Some(from), Some(to)) = (&e.start, &e.end) else {
                    return Err(UnknownSyntax("an open range".into()));
                };
                let (mut low, ty) = self.expr(from, &want.item(), frame)?;
                let (high, other) = self.expr(to, &ty, frame)?;
                let ty = ty.or(other);
                if ty != Ty::Unknown {
                    low = self.expr(from, &ty, frame)?.0;
                }
                let closed = matches!(e.limits, syn::RangeLimits::Closed(_));
                Ok((Tree::Range(Box::new(low), Box::new(high), closed), Ty::List(Box::new(ty))))
            }
            Cast(e) => {
                let (tree, ty) = self.expr(&e.expr, &Ty::Unknown, frame)?;
                if ty == Ty::Unknown && self.about.items.is_some() && text(&e.expr).contains("<<") {
                    return Err(UnknownSyntax(format!("a shift of unknown width in `{}`", text(e))));
                }
                match Ty::of(&e.ty, self.about.protocol) {
                    Ty::Int(width) => Ok((Tree::Cast(Box::new(tree), width), Ty::Int(width))),
                    _ => Err(UnknownSyntax(format!("the cast `{}`", text(e)))),
                }
            }
            Call(e) => self.call(e, want, frame),
            MethodCall(e) => self.method(e, want, frame),
            Macro(e) => self.expand(&e.mac, want, frame),
            Return(e) if self.exact => {
                let value = match &e.expr {
                    Some(e) => self.expr(e, self.returns, frame)?.0,
                    None => Tree::Const(Value::Unit),
                };
                Ok((Tree::Return(Box::new(value)), Ty::Unknown))
            }
            Try(e) if self.exact => {
                let (tree, ty) = self.expr(&e.expr, &Ty::Unknown, frame)?;
                Ok((Tree::Try(Box::new(tree)), ty.item()))
            }
            ForLoop(e) => {
                let (list, ty) = self.expr(&e.expr, &Ty::Unknown, frame)?;
                let (arm, _) = self.arm(&e.pat, &ty.item(), None, frame, &|parser, frame| {
                    parser.block(&e.body.stmts, &Ty::Unit, frame)
                })?;
                let tree =
                    Tree::For(Box::new(arm.pattern), frame.0.len(), Box::new(list), Box::new(arm.body));
                Ok((tree, Ty::Unit))
            }
            Assign(e) => {
                let (target, ty) = self.target(&e.left, frame)?;
                let (value, _) = self.expr(&e.right, &ty, frame)?;
                Ok((Tree::Set(target, Box::new(value)), Ty::Unit))
            }
            _ => Err(UnknownSyntax(format!("`{}`", text(e)))),
        }
    }

    /// Parses the target of an assignment: a variable, or a field of one.
    fn target(&self, e: &syn::Expr, frame: &Frame) -> Result<(Target, Ty), UnknownSyntax> {
        let (tree, ty) = self.expr(e, &Ty::Unknown, frame)?;
        match (e, tree) {
            (syn::Expr::Path(_), Tree::Slot(slot)) if slot >= self.outer => Ok(((slot, Vec::new()), ty)),
            (syn::Expr::Field(e), Tree::Field(_, field)) => {
                let (mut target, _) = self.target(&e.base, frame)?;
                target.1.push(field);
                Ok((target, ty))
            }
            _ => Err(UnknownSyntax(format!("a change of `{}`", text(e)))),
        }
    }

    /// Statements, the last of which gives the value.
    fn block(&self, statements: &[syn::Stmt], want: &Ty, frame: &Frame) -> Parsed {
        let Some((first, rest)) = statements.split_first() else {
            return Ok((Tree::Const(Value::Unit), Ty::Unit));
        };
        match first {
            syn::Stmt::Expr(e, None) if rest.is_empty() => self.expr(e, want, frame),
            syn::Stmt::Expr(e, _) => {
                // A statement must be exact, because a symbol would lose its side effects.
                let (effect, _) = Parser { exact: true, ..*self }.expr(e, &Ty::Unknown, frame)?;
                let (value, ty) = self.block(rest, want, frame)?;
                Ok((Tree::Seq(vec![effect, value]), ty))
            }
            syn::Stmt::Local(syn::Local { pat, init: Some(init), .. }) => {
                let declared = match pat {
                    syn::Pat::Type(p) => Ty::of(&p.ty, self.about.protocol),
                    _ => Ty::Unknown,
                };
                let (value, ty) = self.expr(&init.expr, &declared, frame)?;
                let (arm, result) = self.arm(pat, &ty.or(declared), None, frame, &|parser, frame| {
                    parser.block(rest, want, frame)
                })?;
                let mut arms = vec![arm];
                if let Some((_, diverge)) = &init.diverge {
                    let (body, _) = self.expr(diverge, want, frame)?;
                    arms.push(Arm { pattern: Pat::Wild, guard: None, body });
                }
                Ok((Tree::Match(Box::new(value), frame.0.len(), arms), result))
            }
            syn::Stmt::Macro(statement) => {
                let mac = syn::Expr::Macro(syn::ExprMacro { attrs: Vec::new(), mac: statement.mac.clone() });
                self.block(&[&[syn::Stmt::Expr(mac, statement.semi_token)], rest].concat(), want, frame)
            }
            // Ignore an import of variants, because they are looked up by name.
            syn::Stmt::Item(syn::Item::Use(syn::ItemUse { tree: syn::UseTree::Path(path), .. }))
                if self.about.shapes.contains_key(&path.ident.to_string())
                    && !text(path).contains(" as ") =>
            {
                self.block(rest, want, frame)
            }
            other => Err(UnknownSyntax(format!("the statement `{}`", text(other)))),
        }
    }

    /// Parses a pattern, and then its guard and body with the pattern's variables in scope.
    fn arm(
        &self,
        pat: &syn::Pat,
        ty: &Ty,
        guard: Option<&syn::Expr>,
        frame: &Frame,
        body: &dyn Fn(&Self, &Frame) -> Parsed,
    ) -> Result<(Arm, Ty), UnknownSyntax> {
        let mut names = Vec::new();
        let pattern = Pat::parse(pat, ty, None, &mut names, self.about)?;
        let mut inner = frame.clone();
        inner.0.extend(names);
        let guard = guard.map(|g| self.expr(g, &Ty::Bool, &inner)).transpose()?.map(|(tree, _)| tree);
        let (body, ty) = body(self, &inner)?;
        Ok((Arm { pattern, guard, body }, ty))
    }

    fn choice(&self, e: &syn::ExprIf, want: &Ty, frame: &Frame) -> Parsed {
        let otherwise = |parser: &Self| match &e.else_branch {
            Some((_, otherwise)) => parser.expr(otherwise, want, frame),
            None => Ok((Tree::Const(Value::Unit), Ty::Unit)),
        };
        if let syn::Expr::Let(condition) = &*e.cond {
            let (value, ty) = self.expr(&condition.expr, &Ty::Unknown, frame)?;
            let (then, result) = self.arm(&condition.pat, &ty, None, frame, &|parser, frame| {
                parser.block(&e.then_branch.stmts, want, frame)
            })?;
            let (body, other) = otherwise(self)?;
            let arms = vec![then, Arm { pattern: Pat::Wild, guard: None, body }];
            return Ok((Tree::Match(Box::new(value), frame.0.len(), arms), result.or(other)));
        }
        let (condition, _) = self.expr(&e.cond, &Ty::Bool, frame)?;
        let (then, ty) = self.block(&e.then_branch.stmts, want, frame)?;
        let (otherwise, other) = otherwise(self)?;
        Ok((Tree::If(Box::new(condition), Box::new(then), Box::new(otherwise)), ty.or(other)))
    }

    /// `Name { field: e, … }`.
    fn made(&self, e: &syn::ExprStruct, want: &Ty, frame: &Frame) -> Parsed {
        let names: Vec<String> = e.fields.iter().map(|f| text(&f.member)).collect();
        let found = self.constructor(&e.path, &names, want)?;
        let mut parts = Vec::new();
        for (place, (name, ty)) in found.fields.iter().enumerate() {
            let given = e.fields.iter().find(|f| text(&f.member) == *name);
            parts.push(match (given, &e.rest) {
                (Some(given), _) => self.expr(&given.expr, ty, frame)?.0,
                (None, Some(rest)) => {
                    Tree::Field(Box::new(self.expr(rest, &Ty::Named(found.ty.clone()), frame)?.0), place)
                }
                (None, None) => return Err(UnknownSyntax(format!("`{}`", text(e)))),
            });
        }
        Ok(build(found, parts))
    }

    fn constructor(
        &self,
        path: &syn::Path,
        fields: &[String],
        want: &Ty,
    ) -> Result<Constructor, UnknownSyntax> {
        self.about
            .constructor(path, fields, want)
            .ok_or_else(|| UnknownSyntax(format!("the name `{}`", text(path))))
    }

    fn path(&self, path: &syn::Path, want: &Ty, frame: &Frame) -> Parsed {
        let protocol = self.about.protocol;
        if let Some(name) = path.get_ident().map(|i| i.to_string()) {
            let name = if name == "self" { "this".to_string() } else { name };
            // The innermost binding of a name counts.
            if let Some(slot) = frame.0.iter().rposition(|(n, _)| *n == name) {
                return Ok((Tree::Slot(slot), frame.0[slot].1.clone()));
            }
            if let Some(param) = protocol.params.iter().find(|p| p.name == name) {
                return Ok((Tree::Param(name), Ty::parse(&param.ty, protocol)));
            }
            match name.as_str() {
                "me" if frame.1.is_some() => {
                    let role = frame.1.unwrap_or_default();
                    return Ok((Tree::Me(role), Ty::Addr(role)));
                }
                "partition" if frame.1.is_some() => return Ok((Tree::Partition, Ty::Int(Width::U64))),
                "None" => {
                    let ty = if let Ty::Option(_) = want {
                        want.clone()
                    } else {
                        Ty::Option(Box::new(Ty::Unknown))
                    };
                    return Ok((Tree::Const(Value::Option(None)), ty));
                }
                _ => {}
            }
        }
        let segments: Vec<String> = path.segments.iter().map(|s| s.ident.to_string()).collect();
        if let [.., ty, limit] = segments.as_slice() {
            let value = match (Width::named(ty), ty.as_str(), limit.as_str()) {
                (Some(width), _, "MAX") => Some((integer::max(width), width)),
                (Some(width), _, "MIN") => Some((Value::Int(width.min()), width)),
                (None, "Duration", "ZERO") => {
                    return Ok((Tree::Const(Value::Duration(Default::default())), Ty::Duration));
                }
                _ => None,
            };
            if let Some((n, width)) = value {
                return Ok((Tree::Const(n), Ty::Int(width)));
            }
        }
        let constant = self.run_path(&segments, &[], frame);
        constant.unwrap_or_else(|| Ok(build(self.constructor(path, &[], want)?, Vec::new())))
    }

    fn binary(&self, e: &syn::ExprBinary, want: &Ty, frame: &Frame) -> Parsed {
        use syn::BinOp::*;
        let (op, assigns) = match e.op {
            Add(_) => (Op::Add, false),
            Sub(_) => (Op::Sub, false),
            Mul(_) => (Op::Mul, false),
            Div(_) => (Op::Div, false),
            Rem(_) => (Op::Rem, false),
            And(_) => (Op::And, false),
            Or(_) => (Op::Or, false),
            BitAnd(_) => (Op::BitAnd, false),
            BitOr(_) => (Op::BitOr, false),
            BitXor(_) => (Op::BitXor, false),
            Shl(_) => (Op::Shl, false),
            Shr(_) => (Op::Shr, false),
            Eq(_) => (Op::Eq, false),
            Ne(_) => (Op::Ne, false),
            Lt(_) => (Op::Lt, false),
            Le(_) => (Op::Le, false),
            Gt(_) => (Op::Gt, false),
            Ge(_) => (Op::Ge, false),
            AddAssign(_) => (Op::Add, true),
            SubAssign(_) => (Op::Sub, true),
            MulAssign(_) => (Op::Mul, true),
            DivAssign(_) => (Op::Div, true),
            RemAssign(_) => (Op::Rem, true),
            BitAndAssign(_) => (Op::BitAnd, true),
            BitOrAssign(_) => (Op::BitOr, true),
            BitXorAssign(_) => (Op::BitXor, true),
            ShlAssign(_) => (Op::Shl, true),
            ShrAssign(_) => (Op::Shr, true),
            _ => return Err(UnknownSyntax(format!("the operator in `{}`", text(e)))),
        };
        let boolean = matches!(op, Op::And | Op::Or | Op::Eq | Op::Ne | Op::Lt | Op::Le | Op::Gt | Op::Ge);
        let condition = matches!(op, Op::And | Op::Or);
        let want = if condition {
            &Ty::Bool
        } else if boolean {
            &Ty::Unknown
        } else {
            want
        };
        let (left, ty) = self.expr(&e.left, want, frame)?;
        let (tree, ty) = if let Op::Shl | Op::Shr = op {
            let (by, _) = self.expr(&e.right, &Ty::Unknown, frame)?;
            (Tree::Binary(op, Box::new(left), Box::new(by), ty.width()), ty)
        } else {
            // Both operands have the same type, so either may determine it. The exception is `n * duration`.
            let (right, other) = self.expr(&e.right, &ty.clone().or(want.clone()), frame)?;
            let operands = if other == Ty::Duration { other } else { ty.clone().or(other).or(want.clone()) };
            let learnt = ty == Ty::Unknown && operands != *want;
            let left = if learnt { self.expr(&e.left, &operands, frame)?.0 } else { left };
            let tree = Tree::Binary(op, Box::new(left), Box::new(right), operands.width());
            (tree, if boolean { Ty::Bool } else { operands })
        };
        Ok(if assigns {
            (Tree::Set(self.target(&e.left, frame)?.0, Box::new(tree)), Ty::Unit)
        } else {
            (tree, ty)
        })
    }

    fn call(&self, e: &syn::ExprCall, want: &Ty, frame: &Frame) -> Parsed {
        let syn::Expr::Path(function) = &*e.func else {
            return Err(UnknownSyntax(format!("the call `{}`", text(e))));
        };
        let segments: Vec<String> = function.path.segments.iter().map(|s| s.ident.to_string()).collect();
        let about = self.about;
        match (segments.iter().map(String::as_str).collect::<Vec<_>>().as_slice(), e.args.len()) {
            (["Some"], 1) => {
                let (tree, ty) = self.expr(&e.args[0], &want.item(), frame)?;
                return Ok((Tree::Some(Box::new(tree)), Ty::Option(Box::new(ty))));
            }
            ([name, "from"], 1) if let Some(width) = Width::named(name) => {
                let (tree, _) = self.expr(&e.args[0], &Ty::Unknown, frame)?;
                return Ok((Tree::Cast(Box::new(tree), width), Ty::Int(width)));
            }
            ([name, "try_from"], 1) if let Some(width) = Width::named(name) => {
                let (tree, _) = self.expr(&e.args[0], &Ty::Unknown, frame)?;
                let tree = Tree::Method(Method::Fits, Box::new(tree), vec![], Some(width));
                return Ok((tree, Ty::Option(Box::new(Ty::Int(width)))));
            }
            (["Duration", unit @ ("from_millis" | "from_secs")], 1) => {
                let (tree, _) = self.expr(&e.args[0], &Ty::Int(Width::U64), frame)?;
                let unit = std::time::Duration::from_millis(if *unit == "from_secs" { 1000 } else { 1 });
                let unit = Tree::Const(Value::Duration(unit));
                return Ok((Tree::Binary(Op::Mul, Box::new(unit), Box::new(tree), None), Ty::Duration));
            }
            (["Vec", "new"], 0) => {
                let ty = if let Ty::List(_) = want { want.clone() } else { Ty::List(Box::new(Ty::Unknown)) };
                return Ok((Tree::Const(Value::List([].into())), ty));
            }
            ([.., "default"], 0) => {
                let mut path = function.path.clone();
                path.segments.pop();
                path.segments.pop_punct();
                let ty = match segments[0].as_str() {
                    "Default" => want.clone(),
                    _ => Ty::of(
                        &syn::Type::Path(syn::TypePath { attrs: vec![], qself: None, path }),
                        about.protocol,
                    ),
                };
                return Ok((self.default(&ty)?, ty));
            }
            ([.., "cmp", name @ ("min" | "max")], 2) => {
                let (a, name, b) = (&e.args[0], quote::format_ident!("{name}"), &e.args[1]);
                return self.expr(&syn::parse_quote!((#a).#name(#b)), want, frame);
            }
            (["Box" | "Arc" | "Rc", "new"], 1) => return self.expr(&e.args[0], want, frame),
            (["Bytes", "from" | "from_static" | "copy_from_slice"], 1) => {
                let (tree, _) = self.expr(&e.args[0], &Ty::Bytes, frame)?;
                return Ok((Tree::Method(Method::ToBytes, Box::new(tree), vec![], None), Ty::Bytes));
            }
            (["Bytes", "new"], 0) => return Ok((Tree::Const(Value::Bytes(Bytes::new())), Ty::Bytes)),
            (["String", "from"], 1) => return self.expr(&e.args[0], &Ty::Str, frame),
            (["String", "new"], 0) => return Ok((Tree::Const(Value::str("")), Ty::Str)),
            _ => {}
        }
        let last = segments.last().expect("a path has a name");
        if last.starts_with(|c: char| c.is_ascii_uppercase()) {
            let names: Vec<String> = (0..e.args.len()).map(|i| i.to_string()).collect();
            let found = self.constructor(&function.path, &names, want)?;
            let mut parts = Vec::new();
            for (i, (_, ty)) in found.fields.iter().enumerate() {
                parts.push(
                    self.expr(
                        e.args.get(i).ok_or_else(|| UnknownSyntax(format!("`{}`", text(e))))?,
                        ty,
                        frame,
                    )?
                    .0,
                );
            }
            return Ok(build(found, parts));
        }
        let arguments: Vec<&syn::Expr> = e.args.iter().collect();
        self.run_path(&segments, &arguments, frame)
            .unwrap_or_else(|| Err(UnknownSyntax(format!("a call that cannot be run, `{}`", text(e)))))
    }

    /// `Default::default()`.
    fn default(&self, ty: &Ty) -> Result<Tree, UnknownSyntax> {
        let made = match ty {
            Ty::Tuple(items) => {
                Some(Tree::Tuple(items.iter().map(|ty| self.default(ty)).collect::<Result<_, _>>()?))
            }
            Ty::Named(name) => {
                self.about.function(&format!("{name}::default")).map(|f| Tree::Call(f, Vec::new()))
            }
            _ => ty.default().map(Tree::Const),
        };
        made.ok_or_else(|| UnknownSyntax("a default of unknown type".into()))
    }

    /// Parses a use of the function or constant at `path`, if it can be interpreted.
    fn run_path(&self, path: &[String], arguments: &[&syn::Expr], frame: &Frame) -> Option<Parsed> {
        match path {
            [.., ty, name] if ty.starts_with(char::is_uppercase) => {
                self.run(&format!("{ty}::{name}"), arguments, frame)
            }
            [.., module, _] if !self.about.items?.has_module(module) => None,
            _ => self.run(path.last()?, arguments, frame),
        }
    }

    /// Parses a call of the function `name`, if it can be interpreted.
    fn run(&self, name: &str, arguments: &[&syn::Expr], frame: &Frame) -> Option<Parsed> {
        let function = self.about.function(name)?;
        let written = self.about.items?.functions.get(name)?;
        if written.params.len() != arguments.len() {
            return None;
        }
        let arguments = arguments.iter().zip(&written.params);
        let trees =
            arguments.map(|(e, (_, ty))| Ok(self.expr(e, &Ty::of(ty, self.about.protocol), frame)?.0));
        Some(trees.collect::<Result<Vec<_>, UnknownSyntax>>().map(|trees| {
            let output = function.output.clone();
            (Tree::Call(function, trees), output)
        }))
    }

    /// Parses the supported macros, which behave like functions.
    fn expand(&self, mac: &syn::Macro, want: &Ty, frame: &Frame) -> Parsed {
        let unknown = |_| UnknownSyntax(format!("the macro `{}`", text(mac)));
        let list = syn::punctuated::Punctuated::<syn::Expr, syn::Token![,]>::parse_terminated;
        match mac.path.segments.last().map(|s| s.ident.to_string()).as_deref() {
            Some("vec") => {
                let tokens = &mac.tokens;
                let array = syn::parse2::<syn::Expr>(quote::quote!([#tokens])).map_err(unknown)?;
                self.expr(&array, want, frame)
            }
            Some("panic" | "unreachable" | "todo") => {
                self.expr(&syn::parse_quote!(None.unwrap()), want, frame)
            }
            Some("assert") => {
                let condition = list.parse2(mac.tokens.clone()).map_err(unknown)?.into_iter().next();
                self.expr(&syn::parse_quote!(if !(#condition) { panic!() }), want, frame)
            }
            Some("matches") => {
                let parse = |input: syn::parse::ParseStream<'_>| {
                    let value: syn::Expr = input.parse()?;
                    input.parse::<syn::Token![,]>()?;
                    let pat = syn::Pat::parse_multi_with_leading_vert(input)?;
                    let guard = if input.peek(syn::Token![if]) {
                        input.parse::<syn::Token![if]>()?;
                        Some(input.parse::<syn::Expr>()?)
                    } else {
                        None
                    };
                    input.parse::<Option<syn::Token![,]>>()?;
                    Ok((value, pat, guard))
                };
                let (value, pat, guard) = parse.parse2(mac.tokens.clone()).map_err(unknown)?;
                let (value, ty) = self.expr(&value, &Ty::Unknown, frame)?;
                let is = |b| Tree::Const(Value::Bool(b));
                let (arm, _) =
                    self.arm(&pat, &ty, guard.as_ref(), frame, &|_, _| Ok((is(true), Ty::Bool)))?;
                let arms = vec![arm, Arm { pattern: Pat::Wild, guard: None, body: is(false) }];
                Ok((Tree::Match(Box::new(value), frame.0.len(), arms), Ty::Bool))
            }
            Some("format") => {
                let items = list.parse2(mac.tokens.clone()).map_err(unknown)?;
                let mut items = items.iter();
                let Some(syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(pattern), .. })) = items.next()
                else {
                    return Err(UnknownSyntax(format!("the macro `{}`", text(mac))));
                };
                let mut parts = Vec::new();
                let pattern = pattern.value();
                let mut rest = pattern.as_str();
                while let Some((before, after)) = rest.split_once('{') {
                    let (name, after) =
                        after.split_once('}').ok_or_else(|| UnknownSyntax(format!("`{pattern}`")))?;
                    if name.contains([':', '{']) || name.parse::<u32>().is_ok() || before.contains('}') {
                        return Err(UnknownSyntax(format!("the format `{pattern}`")));
                    }
                    let value = match name {
                        "" => items.next().cloned().ok_or_else(|| UnknownSyntax(format!("`{pattern}`")))?,
                        name => syn::parse_str(name).map_err(unknown)?,
                    };
                    let (value, ty) = self.expr(&value, &Ty::Unknown, frame)?;
                    let value = match ty {
                        Ty::Named(name) => return Err(UnknownSyntax(format!("the text of a `{name}`"))),
                        Ty::Int(U128) => Tree::Method(Method::ToString, Box::new(value), vec![], None),
                        _ => value,
                    };
                    parts.push((before.to_string(), Some(value)));
                    rest = after;
                }
                parts.push((rest.to_string(), None));
                Ok((Tree::Format(parts), Ty::Str))
            }
            _ => Err(UnknownSyntax(format!("the macro `{}`", text(mac)))),
        }
    }

    fn method(&self, e: &syn::ExprMethodCall, want: &Ty, frame: &Frame) -> Parsed {
        let name = e.method.to_string();
        let protocol = self.about.protocol;
        if let syn::Expr::Path(p) = &*e.receiver
            && let Some(role) = p.path.get_ident()
            && !frame.0.iter().any(|(n, _)| role == n)
            && let Some(role) = protocol.roles.iter().position(|r| role == &r.name)
        {
            return self.role_method(role as u16, &name, e, frame);
        }
        let unknown = || UnknownSyntax(format!("the method `{name}`, which is not built in for such values"));
        // Handle methods that mutate a variable or take an open range first, since neither is a value.
        match (name.as_str(), e.args.first()) {
            ("push" | "extend", Some(item)) => {
                let (target, ty) = self.target(&e.receiver, frame)?;
                let many = name == "extend";
                let (item, _) = self.expr(item, &if many { ty } else { ty.item() }, frame)?;
                return Ok((Tree::Grow(target, Box::new(item), many), Ty::Unit));
            }
            _ if let Some((_, gives)) = IN_PLACE.iter().find(|(changes, _)| *changes == name)
                && let Ok((target, ty @ Ty::List(_))) = self.target(&e.receiver, frame) =>
            {
                let value = syn::ExprMethodCall { method: quote::format_ident!("{gives}"), ..e.clone() };
                return Ok((Tree::Set(target, Box::new(self.method(&value, &ty, frame)?.0)), Ty::Unit));
            }
            // On a variable, these methods would advance an iterator, which lists do not model.
            ("any" | "all" | "find" | "position" | "next" | "nth", _)
                if matches!(*e.receiver, syn::Expr::Path(_)) =>
            {
                return Err(unknown());
            }
            ("ok_or", Some(error)) => {
                let option = &e.receiver;
                let (tree, _) =
                    self.expr(&syn::parse_quote!(#option.map_or(Err(#error), |v| Ok(v))), want, frame)?;
                return Ok((tree, self.expr(option, &Ty::Unknown, frame)?.1));
            }
            ("zip", Some(other)) => {
                let sides = [(&*e.receiver, other, false), (other, &*e.receiver, true)];
                for (list, numbers, turned) in sides {
                    if let Some(from) = open(numbers) {
                        let (list, ty) = self.expr(list, &Ty::Unknown, frame)?;
                        let (from, number) = self.expr(from, &Ty::Unknown, frame)?;
                        let mut pair = vec![ty.item(), number.or(Ty::Int(Width::U64))];
                        if turned {
                            pair.reverse();
                        }
                        let ty = Ty::List(Box::new(Ty::Tuple(pair)));
                        return Ok((Tree::Number(Box::new(list), Box::new(from), turned), ty));
                    }
                }
            }
            _ => {}
        }
        let (receiver, ty) = self.expr(&e.receiver, &Ty::Unknown, frame)?;
        if let Ty::Named(own) = &ty {
            let arguments: Vec<&syn::Expr> = std::iter::once(&*e.receiver).chain(&e.args).collect();
            if let Some(called) = self.run(&format!("{own}::{name}"), &arguments, frame) {
                return called;
            }
            if own == "Ordering"
                && let Some(same) = of_ordering(e)
            {
                return self.expr(&same, want, frame);
            }
            let of_result =
                own == "Result" && matches!(Method::named(&name), Some(Method::IsOk | Method::IsErr));
            if !of_result
                && !matches!(
                    Method::named(&name),
                    Some(Method::Same | Method::Min | Method::Max | Method::Clamp | Method::Cmp)
                )
            {
                return Err(unknown());
            }
        }
        if ty.width().is_some()
            && let Some(same) = of_integer(e)
        {
            return self.expr(&same, want, frame);
        }
        let method = Method::named(&name).ok_or_else(unknown)?;
        use Method::*;
        let width = ty.width().or(want.width());
        let own = if ty == Ty::Unknown { want.clone() } else { ty.clone() };
        let argument = |i: usize, want: &Ty| {
            let e = e.args.get(i).ok_or_else(|| UnknownSyntax(format!("the arguments of `{}`", text(e))))?;
            self.expr(e, want, frame)
        };
        let closure = |i: usize, want: &Ty| {
            let e = e.args.get(i).ok_or_else(|| UnknownSyntax(format!("the arguments of `{}`", text(e))))?;
            self.closure(e, &ty.item(), want, frame)
        };
        let texts = || Ty::List(Box::new(Ty::Str));
        let ordering = Ty::Named("Ordering".into());
        let receiver = Box::new(receiver);
        let unary = |tree, ty| Ok((Tree::Method(method, tree, vec![], width), ty));
        let option = |ty: Ty| Ty::Option(Box::new(ty));
        let number = Ty::Int(Width::U64);
        match method {
            _ if name.ends_with("_signed") => {
                let signed = Ty::Int(Width { signed: true, ..ty.width().ok_or_else(unknown)? });
                let tree = Tree::Method(method, receiver, vec![argument(0, &signed)?.0], width);
                Ok((tree, if method == CheckedAdd { option(own) } else { own }))
            }
            Min | Max if e.args.is_empty() => unary(receiver, option(ty.item())),
            WrappingAdd | WrappingSub | WrappingMul | SaturatingAdd | SaturatingSub | SaturatingMul
            | RemEuclid | DivCeil | Min | Max => {
                let (a, other) = argument(0, &own)?;
                Ok((Tree::Method(method, receiver, vec![a], width.or(other.width())), own.or(other)))
            }
            AbsDiff => {
                let (a, other) = argument(0, &ty)?;
                let unsigned =
                    ty.width().or(other.width()).map(|width| Ty::Int(Width { signed: false, ..width }));
                Ok((Tree::Method(method, receiver, vec![a], None), unsigned.unwrap_or(own)))
            }
            Pow => {
                let (exponent, _) = argument(0, &Ty::Int(Width { signed: false, bits: 32 }))?;
                Ok((Tree::Method(method, receiver, vec![exponent], width), own))
            }
            Clamp => {
                let arguments = vec![argument(0, &own)?.0, argument(1, &own)?.0];
                Ok((Tree::Method(method, receiver, arguments, width), own))
            }
            CheckedAdd | CheckedSub | CheckedMul | CheckedDiv => {
                let (a, _) = argument(0, &own)?;
                Ok((Tree::Method(method, receiver, vec![a], width), option(own)))
            }
            UnwrapOr => {
                let (a, other) = argument(0, &ty.item())?;
                Ok((Tree::Method(method, receiver, vec![a], None), ty.item().or(other)))
            }
            UnwrapOrElse => {
                let (f, other) = closure(0, &ty.item())?;
                Ok((Tree::Method(method, receiver, vec![f], None), ty.item().or(other)))
            }
            UnwrapOrDefault => {
                let default = self.default(&ty.item().or(want.clone()))?;
                Ok((Tree::Method(UnwrapOr, receiver, vec![default], None), ty.item()))
            }
            Unwrap => unary(receiver, ty.item()),
            IsSome | IsNone | IsEmpty | IsOk | IsErr | IsZero => unary(receiver, Ty::Bool),
            IsSomeAnd | IsNoneOr | Any | All => {
                Ok((Tree::Method(method, receiver, vec![closure(0, &Ty::Bool)?.0], None), Ty::Bool))
            }
            Map => {
                let (f, item) = closure(0, &want.item())?;
                let ty = if let Ty::List(_) = ty { Ty::List(Box::new(item)) } else { option(item) };
                Ok((Tree::Method(method, receiver, vec![f], None), ty))
            }
            FlatMap if !matches!(ty, Ty::List(_)) => Err(unknown()),
            FlatMap => {
                let (f, items) = closure(0, &Ty::Unknown)?;
                let mapped = Box::new(Tree::Method(Map, receiver, vec![f], None));
                Ok((Tree::Method(Flatten, mapped, vec![], None), Ty::List(Box::new(items.item()))))
            }
            MapOr => {
                let (a, other) = argument(0, want)?;
                let (f, ty) = closure(1, &other)?;
                Ok((Tree::Method(method, receiver, vec![a, f], None), ty.or(other)))
            }
            AndThen => {
                let (f, ty) = closure(0, want)?;
                Ok((Tree::Method(method, receiver, vec![f], None), ty))
            }
            Filter => Ok((Tree::Method(method, receiver, vec![closure(0, &Ty::Bool)?.0], None), ty)),
            Find => {
                let f = closure(0, &Ty::Bool)?.0;
                Ok((Tree::Method(method, receiver, vec![f], None), option(ty.item())))
            }
            Position => {
                let f = closure(0, &Ty::Bool)?.0;
                Ok((Tree::Method(method, receiver, vec![f], None), option(number)))
            }
            OrElse => Ok((Tree::Method(method, receiver, vec![argument(0, &ty)?.0], None), ty)),
            Flatten => unary(receiver, ty.item()),
            ToOption => unary(receiver, option(ty.item())),
            Index | Len | Secs => unary(receiver, number),
            Millis => unary(receiver, Ty::Int(U128)),
            Read if ty == Ty::Bytes => {
                let span = vec![argument(0, &number)?.0, argument(1, &number)?.0];
                Ok((Tree::Method(method, receiver, span, None), ty))
            }
            Read | ToBytes | Fits => Err(unknown()),
            First | Last => unary(receiver, option(ty.item())),
            Get => {
                Ok((Tree::Method(method, receiver, vec![argument(0, &number)?.0], None), option(ty.item())))
            }
            Contains | StartsWith | EndsWith => {
                let want = if let Ty::List(item) = &ty { (**item).clone() } else { ty.clone() };
                Ok((Tree::Method(method, receiver, vec![argument(0, &want)?.0], None), Ty::Bool))
            }
            Sum => Ok((Tree::Method(method, receiver, vec![], ty.item().width()), ty.item())),
            Zip => {
                let (other, with) = argument(0, &Ty::Unknown)?;
                let pair = Ty::Tuple(vec![ty.item(), with.item()]);
                Ok((Tree::Method(method, receiver, vec![other], None), Ty::List(Box::new(pair))))
            }
            Enumerate => unary(receiver, Ty::List(Box::new(Ty::Tuple(vec![number, ty.item()])))),
            Skip | Take => Ok((Tree::Method(method, receiver, vec![argument(0, &number)?.0], None), ty)),
            Chain => Ok((Tree::Method(method, receiver, vec![argument(0, &ty)?.0], None), ty)),
            Then => {
                let (f, ty) = closure(0, &want.item())?;
                Ok((Tree::Method(method, receiver, vec![f], None), option(ty)))
            }
            ThenSome => {
                let (a, ty) = argument(0, &want.item())?;
                Ok((Tree::Method(method, receiver, vec![a], None), option(ty)))
            }
            Rev => unary(receiver, ty),
            Same if name == "into" && *want == Ty::Bytes => {
                Ok((Tree::Method(ToBytes, receiver, vec![], None), Ty::Bytes))
            }
            Same if name == "into"
                && let Some(to) = want.width() =>
            {
                Ok((Tree::Cast(receiver, to), want.clone()))
            }
            Same if name == "into" && !want.vague() && *want != ty => Err(unknown()),
            Same if name == "collect"
                && !e.turbofish.as_ref().map_or(matches!(want, Ty::List(_) | Ty::Unknown), |into| {
                    text(&into.args).starts_with("Vec")
                }) =>
            {
                Err(unknown())
            }
            Same => Ok((*receiver, ty)),
            ToString if ty == Ty::Str => Ok((*receiver, ty)),
            ToString | Trim | Lower | Upper => unary(receiver, Ty::Str),
            Words | Lines | Split | SplitOnce | StripPrefix | StripSuffix | Replace if ty == Ty::Str => {
                // A pattern may also be a closure or a list of characters.
                let plain = |i| Some(argument(i, &Ty::Str).ok().filter(|(_, ty)| *ty == Ty::Str)?.0);
                let arguments = (0..e.args.len()).map(plain).collect::<Option<_>>().ok_or_else(unknown)?;
                let gives = match method {
                    Words | Lines | Split => texts(),
                    SplitOnce => option(Ty::Tuple(vec![Ty::Str, Ty::Str])),
                    Replace => Ty::Str,
                    _ => option(Ty::Str),
                };
                Ok((Tree::Method(method, receiver, arguments, None), gives))
            }
            Words | Lines | Split | SplitOnce | StripPrefix | StripSuffix | Replace => Err(unknown()),
            Cmp if ty.vague() => Err(unknown()),
            Cmp => Ok((Tree::Method(method, receiver, vec![argument(0, &ty)?.0], None), ordering)),
            _ if !matches!(ty, Ty::List(_)) => Err(unknown()),
            Join if ty == texts() => {
                let between =
                    if name == "join" { argument(0, &Ty::Str)?.0 } else { Tree::Const(Value::str("")) };
                Ok((Tree::Method(method, receiver, vec![between], None), Ty::Str))
            }
            Join if name == "concat" && matches!(ty.item(), Ty::List(_)) => {
                Ok((Tree::Method(Flatten, receiver, vec![], None), ty.item()))
            }
            Join => Err(unknown()),
            Sorted | Dedup => unary(receiver, ty),
            TakeWhile | SkipWhile => {
                Ok((Tree::Method(method, receiver, vec![closure(0, &Ty::Bool)?.0], None), ty))
            }
            SortedBy => {
                let two = Ty::Tuple(vec![ty.item(), ty.item()]);
                let (compare, _) =
                    self.closure(e.args.first().ok_or_else(unknown)?, &two, &ordering, frame)?;
                Ok((Tree::Method(method, receiver, vec![compare], None), ty))
            }
            SortedByKey | MinByKey | MaxByKey => {
                let (key, falling) = sort_key(e.args.first().ok_or_else(unknown)?);
                let (key, _) = self.closure(&key, &ty.item(), &Ty::Unknown, frame)?;
                let gives = if method == SortedByKey { ty } else { option(ty.item()) };
                Ok((Tree::Method(method, receiver, vec![key, Tree::Const(falling)], None), gives))
            }
            Fold => {
                let (first, sum) = argument(0, want)?;
                let sum = sum.or(want.clone());
                let two = Ty::Tuple(vec![sum.clone(), ty.item()]);
                let (next, gives) = self.closure(e.args.get(1).ok_or_else(unknown)?, &two, &sum, frame)?;
                Ok((Tree::Method(method, receiver, vec![first, next], None), sum.or(gives)))
            }
        }
    }

    /// Parses a closure, or the name of a function. Several parameters are treated as one tuple.
    fn closure(&self, e: &syn::Expr, item: &Ty, want: &Ty, frame: &Frame) -> Parsed {
        let closure = match e {
            syn::Expr::Closure(closure) => closure,
            syn::Expr::Path(function) => &syn::parse_quote!(|__item| #function(__item)),
            _ => return Err(UnknownSyntax(format!("`{}` in place of a closure", text(e)))),
        };
        let first = frame.0.len();
        let mut names = Vec::new();
        let pattern = match closure.inputs.first() {
            Some(parameter) if closure.inputs.len() == 1 => {
                Pat::parse(parameter, item, None, &mut names, self.about)?
            }
            None => Pat::Wild,
            Some(_) => {
                let elems = closure.inputs.clone();
                let all = syn::PatTuple { attrs: Vec::new(), paren_token: Default::default(), elems };
                Pat::parse(&syn::Pat::Tuple(all), item, None, &mut names, self.about)?
            }
        };
        let mut frame = frame.clone();
        frame.0.extend(names);
        let (body, ty) = Parser { returns: want, outer: first, ..*self }.expr(&closure.body, want, &frame)?;
        Ok((Tree::Closure(Box::new(pattern), first, Box::new(body)), ty))
    }

    fn role_method(&self, role: u16, name: &str, e: &syn::ExprMethodCall, frame: &Frame) -> Parsed {
        let whole = self.about.protocol.family(RoleId(u32::from(role))).0 as u16;
        let (method, ty, takes) = match name {
            "len" => (RoleMethod::Len, Ty::Int(Width::U64), Ty::Unknown),
            "majority" => (RoleMethod::Majority, Ty::Int(Width::U64), Ty::Unknown),
            "partitions" => (RoleMethod::Partitions, Ty::Int(Width::U64), Ty::Unknown),
            "partition_of" => (RoleMethod::PartitionOf, Ty::Int(Width::U64), Ty::Unknown),
            "at" => (RoleMethod::At, Ty::Addr(whole), Ty::Int(Width::U64)),
            "of" => (RoleMethod::Of, Ty::Addr(whole), Ty::Unknown),
            "after" => (RoleMethod::After, Ty::Addr(whole), Ty::Addr(whole)),
            _ => return Err(UnknownSyntax(format!("the method in `{}`", text(e)))),
        };
        let arguments = e.args.iter().map(|e| {
            let (tree, ty) = self.expr(e, &takes, frame)?;
            let settle = takes != Ty::Unknown && ty.vague() && self.about.items.is_some();
            Ok(if settle { Tree::Settle(takes.clone(), Box::new(tree)) } else { tree })
        });
        Ok((Tree::Role(role, whole, method, arguments.collect::<Result<_, UnknownSyntax>>()?), ty))
    }
}

/// Methods that mutate a list, each with the method that returns the resulting list. Unstable sorts are omitted where
/// their instability is observable.
const IN_PLACE: [(&str, &str); 8] = [
    ("sort", "sorted"),
    ("sort_unstable", "sorted"),
    ("sort_by", "sorted_by"),
    ("sort_by_key", "sorted_by_key"),
    ("dedup", "deduplicated"),
    ("reverse", "rev"),
    ("truncate", "take"),
    ("retain", "filter"),
];

/// Desugars an integer method into operators that have an arithmetic error for the same operands.
fn of_integer(e: &syn::ExprMethodCall) -> Option<syn::Expr> {
    let a = &e.receiver;
    Some(match (e.method.to_string().as_str(), e.args.first()) {
        ("abs", None) => syn::parse_quote!(match (#a) { __a => if __a < 0 { -__a } else { __a } }),
        ("div_euclid", Some(b)) => syn::parse_quote!(match (#a, #b) {
            (__a, __b) => if __a % __b >= 0 { __a / __b } else if __b > 0 { __a / __b - 1 } else { __a / __b + 1 }
        }),
        ("next_multiple_of", Some(b)) => {
            syn::parse_quote!(match (#a, #b) { (__a, __b) => __a.div_ceil(__b) * __b })
        }
        _ => return None,
    })
}

/// Desugars a method of `Ordering`.
fn of_ordering(e: &syn::ExprMethodCall) -> Option<syn::Expr> {
    let first = &e.receiver;
    let next = match (e.method.to_string().as_str(), e.args.first()) {
        ("then", Some(next)) => next,
        ("then_with", Some(syn::Expr::Closure(next))) => &next.body,
        ("reverse", None) => return Some(syn::parse_quote!(Ordering::Equal.cmp(&#first))),
        _ => return None,
    };
    Some(syn::parse_quote!(match #first { Ordering::Equal => #next, __order => __order }))
}

/// Rewrites a sort key into a closure that returns a tuple without `Reverse`. Also returns which components were
/// reversed.
fn sort_key(key: &syn::Expr) -> (syn::Expr, Value) {
    let mut closure = match key {
        syn::Expr::Closure(closure) => closure.clone(),
        function => syn::parse_quote!(|__item| #function(__item)),
    };
    let parts = match &*closure.body {
        syn::Expr::Tuple(parts) => parts.elems.iter().collect(),
        whole => vec![whole],
    };
    let plain = |part: &syn::Expr| match part {
        syn::Expr::Call(call) if text(&call.func).rsplit(' ').next() == Some("Reverse") => {
            (call.args.first().unwrap_or(part).clone(), Value::Bool(true))
        }
        _ => (part.clone(), Value::Bool(false)),
    };
    let (parts, falling): (Vec<_>, Vec<_>) = parts.into_iter().map(plain).unzip();
    *closure.body = syn::parse_quote!((#(#parts,)*));
    (syn::Expr::Closure(closure), Value::tuple(falling))
}

/// The start of a range such as `n..`.
fn open(e: &syn::Expr) -> Option<&syn::Expr> {
    match e {
        syn::Expr::Paren(e) => open(&e.expr),
        syn::Expr::Range(syn::ExprRange { start: Some(from), end: None, .. }) => Some(from),
        _ => None,
    }
}

/// The tree that applies a constructor to `parts`, and its type.
fn build(of: Constructor, parts: Vec<Tree>) -> (Tree, Ty) {
    let ty = if of.ty == "Result" { Ty::Option(Box::new(Ty::Unknown)) } else { Ty::Named(of.ty) };
    match of.variant {
        Some((place, name)) => (Tree::Make(place, name, parts), ty),
        None => (Tree::Tuple(parts), ty),
    }
}

/// The text of an expression with the variables in it numbered, so that it does not depend on their names.
fn shape_of(tokens: TokenStream, frame: &Frame, used: &mut Vec<usize>) -> String {
    let mut out = String::new();
    for token in tokens {
        match token {
            TokenTree::Ident(name) => {
                let name = name.to_string();
                match frame.0.iter().rposition(|(n, _)| *n == name) {
                    Some(slot) => {
                        let place = used.iter().position(|s| *s == slot).unwrap_or_else(|| {
                            used.push(slot);
                            used.len() - 1
                        });
                        out.push_str(&format!("${place}"));
                    }
                    None => out.push_str(&name),
                }
            }
            TokenTree::Group(group) => {
                let (open, close) = match group.delimiter() {
                    proc_macro2::Delimiter::Parenthesis => ("(", ")"),
                    proc_macro2::Delimiter::Brace => ("{", "}"),
                    proc_macro2::Delimiter::Bracket => ("[", "]"),
                    proc_macro2::Delimiter::None => ("", ""),
                };
                out.push_str(open);
                out.push_str(&shape_of(group.stream(), frame, used));
                out.push_str(close);
            }
            TokenTree::Punct(sign) if sign.spacing() == proc_macro2::Spacing::Joint => {
                out.push(sign.as_char());
                continue;
            }
            TokenTree::Literal(text) => {
                let captured = anabranch_lang::expr::captured(&text).into_iter().map(TokenTree::Ident);
                out += &format!("{text}{}", shape_of(captured.collect(), frame, used));
            }
            other => out.push_str(&other.to_string()),
        }
        out.push(' ');
    }
    out.trim_end().to_string()
}
