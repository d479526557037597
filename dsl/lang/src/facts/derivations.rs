//! What each rule needs in order to fire, and where its values come from. From this summary the runtime decides whether
//! an upgrade can roll.
//!
//! Only rustc knows the enums, so the summary lists names. Any Rust that is not a constructor is [`Term::Opaque`].

use crate::expr::idents;
use crate::ir::query::{bound, nested_literals};
use crate::ir::{
    AggregateFn, Call, Column, Constant, Expr, Head, Hole, Literal, Pattern, Protocol, RelId, RelationKind,
    Tokens,
};
use quote::ToTokens;
use std::collections::{BTreeMap, BTreeSet};
use syn::parse::Parser;

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Term {
    /// Some part of a row of this relation.
    Read(RelId),
    /// Code that may return any value, with its description.
    Opaque(String),
    /// A constructor and its fields. Its name is `()` for a tuple, `[]` for a list, and `..` for a type's default.
    Build(String, Vec<(String, Term)>),
    /// One of these.
    Any(Vec<Term>),
}

/// A rule, or another source of rows, such as a timer.
#[derive(Clone, Debug)]
pub struct Derivation {
    /// The index of the rule.
    pub rule: Option<usize>,
    /// The relation that gets a row, or the request that gets a response.
    pub head: RelId,
    /// The relations that must have rows, events first.
    pub needs: Vec<RelId>,
    /// The variants that those rows must have, each with its relation and the type of its column.
    pub patterns: Vec<(RelId, Tokens, String)>,
    /// The derived values whose types may contain an enum.
    pub values: Vec<(Tokens, Term)>,
}

/// The derivations of an expanded protocol.
pub fn derivations(p: &Protocol) -> Vec<Derivation> {
    let mut all = Vec::new();
    for (number, rule) in p.rules.iter().enumerate() {
        let Some(head) = rule.head.relation() else { continue };
        let (scope, relation) = (Scope::of(p, &rule.body), p.relation(head));
        let row = |columns: &[Column], args: &[Expr]| {
            Vec::from_iter(columns.iter().zip(args).map(|(column, arg)| (column.ty.clone(), scope.expr(arg))))
        };
        let values = match (&rule.head, &relation.kind) {
            (Head::Now { args, .. } | Head::Next { args, .. } | Head::Send { args, .. }, _) => {
                row(&relation.columns, args)
            }
            (Head::Reply { args, .. }, RelationKind::Request(request)) => row(&request.reply, args),
            (Head::Refuse { error, .. }, RelationKind::Request(request)) => {
                Vec::from_iter(request.error.clone().map(|ty| (ty, scope.expr(error))))
            }
            _ => continue,
        };
        all.push(scope.derive(Some(number), head, values));
    }
    for (head, relation) in (0..).map(RelId).zip(&p.relations) {
        let each = |term: &dyn Fn(&Column) -> Term| {
            Vec::from_iter(relation.columns.iter().map(|column| (column.ty.clone(), term(column))))
        };
        let mut scope = Scope::of(p, &[]);
        scope.needs.extend(p.cause(head));
        let values = match &relation.kind {
            RelationKind::Timer(timer) => {
                scope = Scope::of(p, &timer.rows);
                each(&|column| scope.variable(&column.name))
            }
            RelationKind::Var(Some(first)) if relation.columns.len() == 1 => each(&|_| scope.expr(first)),
            RelationKind::Var(Some(first)) => each(&|_| scope.expr(first).part()),
            RelationKind::Var(None) | RelationKind::Start => Vec::new(),
            _ if relation.call == Some(Call::Gone) => Vec::new(),
            _ if matches!(relation.call, Some(Call::Done | Call::Failed)) => {
                each(&|_| Term::Opaque(format!("`{}`", relation.name)))
            }
            kind if kind.machine().is_some() && !kind.is_machine_input() => {
                each(&|_| Term::Opaque(format!("`{}`", relation.name)))
            }
            _ if relation.columns.iter().any(|column| column.first.is_some()) => {
                each(&|column| match &column.first {
                    Some(Constant::Rust(first)) => scope.tokens(first, &[]),
                    _ => Term::Any(Vec::new()),
                })
            }
            _ => continue,
        };
        all.push(scope.derive(None, head, values));
    }
    // A response matters only by its values.
    all.retain(|one| {
        !one.values.is_empty() || !matches!(p.relation(one.head).kind, RelationKind::Request(_))
    });
    all
}

impl Term {
    /// Where some part of this value comes from. The part's type is unknown, so a user's constructor is opaque.
    fn part(self) -> Term {
        match self {
            Term::Build(name, fields) if matches!(&*name, "()" | "[]" | "Some" | "None") => {
                Term::Any(fields.into_iter().map(|(_, field)| field.part()).collect())
            }
            Term::Build(name, _) => Term::Opaque(format!("`{name}`")),
            Term::Any(terms) => Term::Any(terms.into_iter().map(Term::part).collect()),
            other => other,
        }
    }

    fn list(items: impl Iterator<Item = Term>) -> Term {
        Term::Build("[]".into(), items.map(|item| ("0".into(), item)).collect())
    }
}

/// What a body requires and binds.
struct Scope<'p> {
    p: &'p Protocol,
    needs: Vec<RelId>,
    patterns: Vec<(RelId, Tokens, String)>,
    /// Each variable's term, and its column if an atom binds it.
    variables: BTreeMap<&'p str, (Term, Option<(RelId, &'p Tokens)>)>,
}

impl<'p> Scope<'p> {
    fn of(p: &'p Protocol, body: &'p [Literal]) -> Scope<'p> {
        let mut scope = Scope { p, needs: Vec::new(), patterns: Vec::new(), variables: BTreeMap::new() };
        for literal in nested_literals(body) {
            match literal {
                Literal::Atom(atom) if !atom.negated => {
                    let relation = p.relation(atom.rel);
                    scope.needs.extend(relation.role.map(|_| atom.rel));
                    for (pattern, column) in atom.args.iter().zip(&relation.columns) {
                        scope.bind(pattern, &Term::Read(atom.rel), Some((atom.rel, &column.ty)));
                    }
                }
                Literal::Let(pattern, value) => {
                    let term = scope.expr(value);
                    let term = if matches!(pattern, Pattern::Var(_)) { term } else { term.part() };
                    let column = value.var.as_deref().and_then(|name| scope.variables.get(name)?.1);
                    scope.bind(pattern, &term, column);
                }
                // A user's type may yield any items.
                Literal::For(pattern, items) => {
                    let column = items.var.as_deref().and_then(|name| scope.variables.get(name)?.1);
                    let term = match scope.expr(items) {
                        term if column
                            .is_some_and(|(_, ty)| p.resolved(ty).replace(' ', "").starts_with("Vec<")) =>
                        {
                            term
                        }
                        term @ Term::Build(..) => term.part(),
                        _ => Term::Opaque("the iterator of a `for`".into()),
                    };
                    scope.bind(pattern, &term, None);
                }
                _ => {}
            }
        }
        scope
    }

    fn bind(&mut self, pattern: &'p Pattern, term: &Term, column: Option<(RelId, &'p Tokens)>) {
        for variable in bound(pattern) {
            self.variables.entry(variable.name.as_str()).or_insert_with(|| (term.clone(), column));
        }
        let tokens = match pattern {
            Pattern::Value(value) => &value.tokens,
            Pattern::Nested(nested) => &nested.tokens,
            Pattern::Wild(_) | Pattern::Var(_) => return,
        };
        if let Some((rel, ty)) = column
            && let Ok(pattern) = Parser::parse2(syn::Pat::parse_single, tokens.stream().clone())
        {
            self.patterns.extend(required(&pattern).into_iter().map(|variant| (rel, ty.clone(), variant)));
        }
    }

    fn derive(self, rule: Option<usize>, head: RelId, mut values: Vec<(Tokens, Term)>) -> Derivation {
        let Scope { p, mut needs, patterns, .. } = self;
        needs.sort_by_key(|&rel| (!p.relation(rel).is_event(), rel));
        needs.dedup();
        values.retain(|(ty, _)| may_have_enum(p, ty, p.aliases.len()));
        Derivation { rule, head, needs, patterns, values }
    }

    fn variable(&self, name: &str) -> Term {
        self.variables.get(name).map_or_else(|| Term::Opaque(format!("`{name}`")), |(term, _)| term.clone())
    }

    fn expr(&self, expr: &Expr) -> Term {
        self.tokens(&expr.tokens, &expr.holes)
    }

    fn tokens(&self, tokens: &Tokens, holes: &[Hole]) -> Term {
        tokens.expr().map_or_else(opaque, |expr| self.term(expr, holes))
    }

    /// This never enters an expression that binds variables, since they could shadow those of the rule.
    fn term(&self, expr: &syn::Expr, holes: &[Hole]) -> Term {
        let term = |expr: &syn::Expr| self.term(expr, holes);
        let numbered = |(at, field): (usize, &syn::Expr)| (at.to_string(), term(field));
        let block = |block: &syn::Block| match &block.stmts[..] {
            [syn::Stmt::Expr(value, None)] => term(value),
            _ => opaque(),
        };
        match expr {
            _ if let Some(hole) = hole(expr, holes) => self.hole(hole),
            syn::Expr::Lit(_) => Term::Any(Vec::new()),
            syn::Expr::Paren(inner) => term(&inner.expr),
            syn::Expr::Group(inner) => term(&inner.expr),
            syn::Expr::Field(field) => term(&field.base).part(),
            syn::Expr::Block(inner) => block(&inner.block),
            syn::Expr::If(choice) if !words(&choice.cond).contains("let") => {
                let other = choice.else_branch.as_ref().map(|(_, other)| term(other));
                Term::Any([block(&choice.then_branch)].into_iter().chain(other).collect())
            }
            syn::Expr::Tuple(tuple) => {
                Term::Build("()".into(), tuple.elems.iter().enumerate().map(numbered).collect())
            }
            syn::Expr::Array(array) => Term::list(array.elems.iter().map(term)),
            syn::Expr::Macro(call) if call.mac.path.is_ident("vec") => {
                let items = syn::punctuated::Punctuated::<syn::Expr, syn::Token![,]>::parse_terminated;
                call.mac
                    .parse_body_with(items)
                    .map_or_else(|_| opaque(), |items| Term::list(items.iter().map(term)))
            }
            syn::Expr::Path(path) => match (last(&path.path), path.path.segments.len()) {
                (name, 1) if self.variables.contains_key(name.as_str()) => self.variable(&name),
                (name, _) => construct(name, Vec::new()),
            },
            syn::Expr::Call(call) if let syn::Expr::Path(function) = &*call.func => {
                construct(last(&function.path), call.args.iter().enumerate().map(numbered).collect())
            }
            syn::Expr::Struct(value) if value.rest.is_none() => {
                let fields =
                    value.fields.iter().map(|it| (it.member.to_token_stream().to_string(), term(&it.expr)));
                construct(last(&value.path), fields.collect())
            }
            syn::Expr::MethodCall(call) => {
                // Only a lookup is known to be an `Option`.
                let is_option = matches!(hole(&call.receiver, holes), Some(Hole::Lookup { .. }));
                match (call.method.to_string().as_str(), call.args.first()) {
                    ("clone", None) => term(&call.receiver),
                    ("unwrap_or", Some(other)) if is_option => {
                        Term::Any(vec![term(&call.receiver), term(other)])
                    }
                    ("unwrap_or_default", None) if is_option => {
                        Term::Any(vec![term(&call.receiver), Term::Build("..".into(), Vec::new())])
                    }
                    (method, _) => Term::Opaque(format!("`{method}`")),
                }
            }
            _ => opaque(),
        }
    }

    fn hole(&self, hole: &Hole) -> Term {
        use AggregateFn::{Choose, Max, MaxBy, Min, MinBy};
        match hole {
            Hole::Lookup { rel, .. } => Term::Read(*rel),
            Hole::Aggregate(aggregate) => {
                let value = aggregate.args.last().map_or_else(opaque, |value| self.expr(value));
                match aggregate.function {
                    Min | Max | MinBy | MaxBy | Choose => value,
                    function if function.is_list() => Term::list([value].into_iter()),
                    _ => opaque(),
                }
            }
            Hole::Unique | Hole::NowMs | Hole::Random => Term::Any(Vec::new()),
        }
    }
}

fn opaque() -> Term {
    Term::Opaque("an expression".into())
}

/// The term of a path or a call, which is a constructor only if its name is capitalised.
fn construct(name: String, fields: Vec<(String, Term)>) -> Term {
    if name.starts_with(char::is_uppercase) {
        Term::Build(name, fields)
    } else {
        Term::Opaque(format!("`{name}`"))
    }
}

fn hole<'h>(expr: &syn::Expr, holes: &'h [Hole]) -> Option<&'h Hole> {
    let syn::Expr::Path(path) = expr else { return None };
    holes.get(path.path.get_ident()?.to_string().strip_prefix("__hole")?.parse::<usize>().ok()?)
}

fn last(path: &syn::Path) -> String {
    path.segments.last().map(|segment| segment.ident.to_string()).unwrap_or_default()
}

fn words(tokens: &impl ToTokens) -> BTreeSet<String> {
    let mut words = BTreeSet::new();
    idents(&tokens.to_token_stream(), &mut words);
    words
}

/// The variants that every match of a pattern contains.
fn required(pattern: &syn::Pat) -> Vec<String> {
    let (path, inner): (Option<&syn::Path>, Vec<&syn::Pat>) = match pattern {
        syn::Pat::Path(unit) => (Some(&unit.path), Vec::new()),
        syn::Pat::TupleStruct(tuple) => (Some(&tuple.path), tuple.elems.iter().collect()),
        syn::Pat::Struct(named) => {
            (Some(&named.path), named.fields.iter().map(|field| &*field.pat).collect())
        }
        syn::Pat::Tuple(tuple) => (None, tuple.elems.iter().collect()),
        _ => return Vec::new(),
    };
    let own = path.filter(|path| path.segments.len() > 1).map(last);
    own.into_iter().chain(inner.into_iter().flat_map(required)).collect()
}

/// False if the type is built only from those that the language provides. It follows aliases up to `depth`.
fn may_have_enum(p: &Protocol, ty: &Tokens, depth: usize) -> bool {
    const KNOWN: &str =
        "bool u8 u16 u32 u64 u128 usize i8 i16 i32 i64 i128 String Bytes Duration Id Req Option Vec";
    words(ty.stream()).iter().any(|word| match p.aliases.iter().find(|alias| alias.name == *word) {
        Some(alias) => depth == 0 || may_have_enum(p, &alias.ty, depth - 1),
        None => !KNOWN.split(' ').any(|known| known == word) && p.roles.iter().all(|role| role.name != *word),
    })
}
