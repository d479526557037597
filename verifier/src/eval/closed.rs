//! Parses all leaves (Rust expressions and patterns) of a protocol once, and evaluates them without a compiler.

use super::items::Items;
use super::machine;
use super::parse::{Frame, ParseContext, parse};
use super::pattern::Pat;
use super::run::{self, EvalContext, Stop};
use super::symbol::{IGNORED_ROUTE_BITS, Interpretation};
use super::tree::Tree;
use super::ty::Ty;
use anabranch_core::arith::Error;
use anabranch_core::machine::ErasedMachine;
use anabranch_core::node::{Env, Leaves};
use anabranch_core::value::Value;
use anabranch_lang::ir::*;
use anabranch_lang::resolve::typed::{Known, typed};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

/// The parsed expressions and patterns of a protocol.
#[derive(Clone, Debug, Default)]
pub struct Closed {
    exprs: BTreeMap<u32, Leaf>,
    /// Each pattern, with the position at which it binds each of its variables, in the IR's order of variables.
    patterns: BTreeMap<u32, (Pat, Vec<usize>)>,
    machines: Vec<Engine>,
    /// Parameters' defaults.
    defaults: BTreeMap<String, Value>,
    /// The parameters whose defaults were evaluated without a symbol or a guess.
    exact: BTreeSet<String>,
    /// The interpretation of symbols.
    reading: Arc<Interpretation>,
    /// Whether an expression that panics or cannot be evaluated also becomes a symbol.
    total: bool,
    /// An unsupported pattern, if there is one. A pattern cannot be a symbol, so its rule cannot run.
    pub(crate) unsupported: Option<String>,
    /// See [`Items::panics`].
    panics: Arc<Mutex<BTreeSet<String>>>,
}

/// An expression.
#[derive(Clone, Debug)]
struct Leaf {
    tree: Tree,
    /// The type that the context expects.
    want: Ty,
    /// The type, as far as it is known. With `text`, it defines the symbol that replaces a failed evaluation. That
    /// symbol is the same in a head and in a `let`.
    ty: Ty,
    text: String,
}

/// The implementation of a state machine.
#[derive(Clone, Debug)]
enum Engine {
    /// A built-in state machine.
    Named(String),
    /// An uninterpreted state machine: whether it is wrapped in `Sessions`, and the type of its outputs.
    Listed(bool, Ty),
}

/// An expression or pattern outside the closed subset.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{place:?}: the closed evaluator does not know {what}")]
pub struct Unsupported {
    /// A description of the unsupported construct.
    pub what: String,
    /// The location of the construct.
    pub place: Place,
}

/// A protocol uses Rust code that the evaluator cannot run exactly.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "this cannot be run from the source:\n    {}\n  help: in a crate made by `anabranch new`, `cargo anabranch verify PROTOCOL` runs the compiled protocol",
    .obstacles.join("\n    ")
)]
pub struct NotInterpretable {
    /// Each item that cannot be run, with the reason.
    pub obstacles: Vec<String>,
}

impl Closed {
    /// Parses a protocol whose expressions are all in the closed subset. Otherwise returns the unsupported ones.
    pub fn new(protocol: &Protocol) -> Result<Closed, Vec<Unsupported>> {
        let about = ParseContext::new(protocol, None, false);
        let (out, errors) = take(&about);
        if errors.is_empty() { Ok(out) } else { Err(errors) }
    }

    /// Records in `items` which Rust items a protocol mentions. Call this for all protocols of a comparison before
    /// calling [`Closed::with_symbols`] for any of them.
    pub fn learn(protocol: &Protocol, items: &Items) {
        take(&ParseContext::new(protocol, Some(items), true));
    }

    /// Parses any protocol. Anything outside the closed subset becomes a symbol ([`super::symbol`]), under the
    /// interpretation numbered `reading`.
    pub fn with_symbols(protocol: &Protocol, items: &Items, reading: u64) -> Closed {
        let about = ParseContext::new(protocol, Some(items), false);
        let reading = Arc::new(Interpretation {
            number: reading,
            shapes: about.shapes.clone(),
            ignored_route_bits: IGNORED_ROUTE_BITS,
            guessed: items.guessed.clone(),
        });
        let (mut out, _) = take(&about);
        out.reading = reading;
        (out.total, out.panics) = (true, items.panics.clone());
        out
    }

    /// Fails unless a protocol runs without a symbol or a guess. This is needed because properties depend on what
    /// functions really do, and two files may use one name for different things.
    ///
    /// # Errors
    /// A list of the items that cannot be run, with the reasons.
    pub fn require_exact(protocol: &Protocol, items: &Items) -> Result<(), NotInterpretable> {
        Closed::learn(protocol, items);
        let (closed, p) = (Closed::with_symbols(protocol, items, 0), protocol);
        let doubts = items.doubts(p);
        let mut all = Vec::from_iter(doubts.iter().map(|(name, why)| format!("`{name}`: {why}")));
        let is_listed = |symbol: &String| {
            doubts.keys().any(|name| name.rsplit("::").next() == Some(symbol.trim_start_matches('.')))
        };
        let symbols = closed.symbols().into_iter().filter(|symbol| !is_listed(symbol));
        all.extend(symbols.map(|name| {
            let whose = if name.starts_with('.') { "if the method is yours, " } else { "" };
            format!("`{name}`: it is not built in for these types, nor declared in this file or in a `lib.rs` beside it; {whose}`--rust FILE` names another file")
        }));
        all.extend(closed.unsupported.clone());
        all.extend(p.machines.iter().map(|machine| format!("the state machine `{}`", machine.name)));
        let is_guessed = |r: &&Relation| {
            matches!(r.kind, RelationKind::Var(None))
                && r.columns.iter().any(|c| Ty::parse(&c.ty, p).default().is_none())
        };
        all.extend(
            p.relations
                .iter()
                .filter(is_guessed)
                .map(|r| format!("the initial value of `{}`: write it explicitly", r.name)),
        );
        let open = p.params.iter().filter(|param| !closed.exact.contains(&param.name));
        all.extend(open.map(|param| format!("the param `{0}`: set it with `--param {0}=VALUE`", param.name)));
        can_run(all)
    }

    /// Parameters' defaults, for [`Env::params`].
    pub fn defaults(&self) -> BTreeMap<String, Value> {
        self.defaults.clone()
    }

    /// A value of type `ty` that an external function returns for `call`. Each `variant` selects another interpretation,
    /// and so a different value where the type allows.
    pub(crate) fn result(&self, ty: &Tokens, protocol: &Protocol, call: Value, variant: u32) -> Value {
        let reading = Interpretation { number: u64::from(variant), ..(*self.reading).clone() };
        reading.concrete_value(&Ty::parse(ty, protocol), &reading.symbol("result", vec![call]))
    }

    /// The names of the functions, methods and state machines that are uninterpreted.
    pub fn symbols(&self) -> BTreeSet<String> {
        let mut out = BTreeSet::new();
        for leaf in self.exprs.values() {
            leaf.tree.visit(&mut |tree| {
                // Skip tuple fields: a field is unknown only because its tuple is.
                if let Tree::Symbol(name, ..) = tree
                    && name.trim_start_matches('.').parse::<u32>().is_err()
                {
                    out.insert(name.clone());
                }
            });
        }
        out
    }
}

/// Fails if `guessed` names any function or expression. These are the ones whose results had to be invented in a run.
pub(crate) fn none_guessed<'a>(
    guessed: impl IntoIterator<Item = &'a String>,
) -> Result<(), NotInterpretable> {
    let why = "for some arguments it panics or overflows, or its values have types that are not expected";
    can_run(guessed.into_iter().map(|name| format!("`{name}`: {why}")).collect())
}

fn can_run(obstacles: Vec<String>) -> Result<(), NotInterpretable> {
    if obstacles.is_empty() { Ok(()) } else { Err(NotInterpretable { obstacles }) }
}

/// Parses all leaves of a protocol.
fn take(about: &ParseContext<'_>) -> (Closed, Vec<Unsupported>) {
    let protocol = about.protocol;
    let mut walk = Walk {
        about,
        protocol,
        me: None,
        vars: BTreeMap::new(),
        origins: BTreeMap::new(),
        out: Closed::default(),
        errors: Vec::new(),
    };
    let me = |role: RoleId| protocol.family(role).0 as u16;
    for (rule, types) in protocol.rules.iter().zip(typed(protocol).rules) {
        walk.me = Some(me(rule.role));
        let sure = types.into_iter().filter(|(_, inferred)| inferred.known == Known::Sure);
        walk.vars = sure.map(|(name, inferred)| (name, Ty::parse(&inferred.ty, protocol))).collect();
        walk.rule(rule);
    }
    for relation in &protocol.relations {
        walk.vars.clear();
        walk.me = relation.role.map(me);
        let routing =
            if let Some(Routing::By(e) | Routing::To(e)) = &relation.routing { Some(e) } else { None };
        for e in routing.into_iter().chain(&relation.equations) {
            for column in &relation.columns {
                walk.bind(&column.name, &Ty::parse(&column.ty, protocol));
            }
            walk.expr(e, &Ty::Unknown);
            walk.vars.clear();
        }
        match &relation.kind {
            RelationKind::Timer(timer) => walk.body(&timer.rows),
            RelationKind::Var(first) => walk.var(relation, first.as_ref()),
            _ => {}
        }
    }
    walk.me = None;
    for invariant in &protocol.invariants {
        walk.vars.clear();
        walk.body(&invariant.body);
        for arg in &invariant.args {
            walk.expr(arg, &Ty::Unknown);
        }
    }
    for require in &protocol.requires {
        walk.vars.clear();
        walk.expr(require, &Ty::Bool);
    }
    let env = Env { layout: Default::default(), position: NOWHERE, params: BTreeMap::new() };
    for param in &protocol.params {
        let ty = Ty::parse(&param.ty, protocol);
        match &param.default {
            None => {}
            Some(Constant::Millis(ms)) => {
                let value = Value::Duration(std::time::Duration::from_millis(*ms));
                walk.out.defaults.insert(param.name.clone(), value);
                walk.out.exact.insert(param.name.clone());
            }
            Some(Constant::Rust(tokens)) => {
                if let Some((tree, _)) = walk.parse(tokens, &ty, &Frame::default(), param.place) {
                    let scene = EvalContext { env: &env, reading: &Interpretation::default() };
                    match run::eval(&tree, &mut Vec::new(), &scene) {
                        Ok(value) => drop(walk.out.defaults.insert(param.name.clone(), value)),
                        Err(_) => walk.error(format!("the default of `{}`", param.name), param.place),
                    }
                    let mut exact = scene.reading.guessed.lock().is_ok_and(|guessed| guessed.is_empty());
                    tree.visit(&mut |tree| exact &= !matches!(tree, Tree::Symbol(..)));
                    if exact && walk.out.defaults.contains_key(&param.name) {
                        walk.out.exact.insert(param.name.clone());
                    }
                }
            }
        }
    }
    for m in &protocol.machines {
        let ty = syn::parse2::<syn::Type>(m.implementation.stream().clone());
        let name = match &ty {
            Ok(syn::Type::Path(path)) => path.path.segments.last().map(|s| s.ident.to_string()),
            _ => None,
        };
        let name = name.unwrap_or_default();
        let engine = if machine::named(&name).is_some() {
            Engine::Named(name)
        } else {
            if about.items.is_none() {
                walk.error(format!("the state machine `{name}`"), m.place);
            }
            let last = |rel| {
                protocol.relation(rel).columns.last().map_or(Ty::Unknown, |c| Ty::parse(&c.ty, protocol))
            };
            // An alias may hide the name `Sessions`, so also recognize it by its column types.
            let of_request = |ty: Ty| matches!(ty, Ty::Option(pair) if matches!(&*pair, Ty::Tuple(parts) if matches!(parts[..], [Ty::Req, _])));
            Engine::Listed(
                name == "Sessions" || of_request(last(m.feed)) && of_request(last(m.done)),
                last(m.done),
            )
        };
        walk.out.machines.push(engine);
    }
    (walk.out, walk.errors)
}

const NOWHERE: anabranch_core::node::NodePosition =
    anabranch_core::node::NodePosition { role: 0, instance: 0, partition: 0 };

/// The initial value of a `var` that is declared without one. For an unknown type it is `()`, which is less than all
/// other values.
pub fn bottom(relation: &Relation, protocol: &Protocol) -> Vec<Value> {
    relation.columns.iter().map(|c| Ty::parse(&c.ty, protocol).default().unwrap_or(Value::Unit)).collect()
}

/// A value for a parameter that only a deployment sets.
pub fn usual(ty: &Tokens, protocol: &Protocol) -> Value {
    match Ty::parse(ty, protocol) {
        Ty::Int(_) => Value::Int(2),
        Ty::Bool => Value::Bool(true),
        ty => ty.default().unwrap_or_else(|| super::symbol::symbol("param", Vec::new())),
    }
}

impl Leaves for Closed {
    fn eval(&self, leaf: u32, values: &[Value], env: &Env) -> Result<Value, Error> {
        let scene = EvalContext { env, reading: &self.reading };
        let leaf = self.exprs.get(&leaf).ok_or(Error::Undefined)?;
        match run::eval(&leaf.tree, &mut values.to_vec(), &scene) {
            Ok(value) | Err(Stop::Return(value)) => match (&leaf.want, &value) {
                (Ty::Int(width), Value::Int(n)) if !width.holds(*n) => Err(Error::Overflow),
                _ => Ok(value),
            },
            Err(Stop::Nothing(error)) => Err(error),
            // Compiled code would panic here. Return a symbol, so that equal arguments behave the same.
            Err(Stop::Panic) if self.total => {
                if let Ok(mut panics) = self.panics.lock() {
                    panics.insert(leaf.text.clone());
                }
                Ok(self.reading.concrete_value(&leaf.ty, &self.reading.symbol(&leaf.text, values.to_vec())))
            }
            Err(Stop::Fault) if self.total => Ok(self.reading.guess(&leaf.ty, &leaf.text, values.to_vec())),
            Err(_) => panic!("`{}` cannot be evaluated on {values:?}", leaf.text),
        }
    }

    fn matches(&self, leaf: u32, value: &Value, env: &Env) -> Option<Option<Vec<Value>>> {
        let (pattern, order) = self.patterns.get(&leaf)?;
        let mut bound = vec![None; pattern.size()];
        if !pattern.matches(value, &mut bound, &EvalContext { env, reading: &self.reading }) {
            return Some(None);
        }
        Some(Some(order.iter().map(|i| bound[*i].clone()).collect::<Option<_>>()?))
    }

    fn machine(&self, machine: u32) -> Option<Box<dyn ErasedMachine>> {
        match self.machines.get(machine as usize)? {
            Engine::Named(name) => machine::named(name),
            Engine::Listed(sessions, output) => {
                Some(machine::listed(*sessions, output.clone(), self.reading.clone()))
            }
        }
    }
}

/// Traverses the rules, and tracks the types of their variables.
struct Walk<'a> {
    about: &'a ParseContext<'a>,
    protocol: &'a Protocol,
    /// The role that `me` is an address of.
    me: Option<u16>,
    vars: BTreeMap<String, Ty>,
    /// The variables bound to a symbol of unknown type, with the symbol's name. A use of the variable reveals the type.
    origins: BTreeMap<String, String>,
    out: Closed,
    errors: Vec<Unsupported>,
}

impl Walk<'_> {
    fn error(&mut self, what: String, place: Place) {
        self.errors.push(Unsupported { what, place });
    }

    fn ty(&self, rel: RelId, column: usize) -> Ty {
        let columns = &self.protocol.relation(rel).columns;
        columns.get(column).map_or(Ty::Unknown, |c| Ty::parse(&c.ty, self.protocol))
    }

    fn rule(&mut self, rule: &Rule) {
        self.origins.clear();
        self.body(&rule.body);
        match &rule.head {
            Head::Now { rel, args } | Head::Next { rel, args } => self.args(*rel, args),
            Head::Delete { rel, args, .. } => {
                for (i, arg) in args.iter().enumerate() {
                    if let Some(arg) = arg {
                        self.expr(arg, &self.ty(*rel, i));
                    }
                }
            }
            Head::Send { rel, args, to } => {
                self.args(*rel, args);
                self.expr(to, &Ty::Unknown);
            }
            Head::Reply { rel, req, args } => {
                self.expr(req, &Ty::Req);
                if let RelationKind::Request(request) = &self.protocol.relation(*rel).kind {
                    for (arg, column) in args.iter().zip(&request.reply) {
                        self.expr(arg, &Ty::parse(&column.ty, self.protocol));
                    }
                }
            }
            Head::Refuse { rel, req, error } => {
                self.expr(req, &Ty::Req);
                let ty = match &self.protocol.relation(*rel).kind {
                    RelationKind::Request(Request { error: Some(ty), .. }) => Ty::parse(ty, self.protocol),
                    _ => Ty::Unknown,
                };
                self.expr(error, &ty);
            }
            Head::Redirect { req, to, .. } => {
                self.expr(req, &Ty::Req);
                self.expr(to, &Ty::Unknown);
            }
            Head::Nothing => {}
        }
    }

    fn args(&mut self, rel: RelId, args: &[Expr]) {
        for (i, arg) in args.iter().enumerate() {
            self.expr(arg, &self.ty(rel, i));
        }
    }

    fn body(&mut self, body: &[Literal]) {
        for literal in body {
            match literal {
                Literal::Atom(atom) => {
                    for (i, arg) in atom.args.iter().enumerate() {
                        self.pattern(arg, &self.ty(atom.rel, i));
                    }
                }
                Literal::NewJoin(literals, _) => self.body(literals),
                Literal::If(e) => drop(self.expr(e, &Ty::Bool)),
                Literal::Let(p, e) => {
                    let ty = self.expr(e, &self.number(p));
                    if let (Pattern::Var(var), Some(leaf)) = (p, self.out.exprs.get_mut(&e.leaf.0)) {
                        leaf.ty =
                            self.vars.get(&var.name).cloned().unwrap_or(Ty::Unknown).or(leaf.ty.clone());
                    }
                    let tree = self.out.exprs.get(&e.leaf.0).map(|leaf| &leaf.tree);
                    if let (Pattern::Var(var), Some(Tree::Symbol(name, _, Ty::Unknown))) = (p, tree) {
                        self.origins.insert(var.name.clone(), name.clone());
                    }
                    self.pattern(p, &ty);
                }
                Literal::For(p, e) => {
                    let ty = self.expr(e, &Ty::List(Box::new(self.number(p)))).item();
                    self.pattern(p, &ty);
                }
            }
        }
    }

    /// The type of a pattern, if it is a variable that is known to be an integer or a tuple. Literals take their types from it.
    fn number(&self, pattern: &Pattern) -> Ty {
        let Pattern::Var(var) = pattern else { return Ty::Unknown };
        match self.vars.get(&var.name) {
            Some(tuple @ Ty::Tuple(_)) => tuple.clone(),
            other => other.and_then(Ty::width).map_or(Ty::Unknown, Ty::Int),
        }
    }

    fn bind(&mut self, name: &str, ty: &Ty) {
        let known = self.vars.entry(name.to_string()).or_insert(Ty::Unknown);
        *known = known.clone().or(ty.clone());
    }

    fn pattern(&mut self, pattern: &Pattern, ty: &Ty) {
        match pattern {
            Pattern::Wild(_) => {}
            Pattern::Var(var) => self.bind(&var.name, ty),
            Pattern::Value(e) => drop(self.expr(e, ty)),
            Pattern::Nested(nested) => {
                let known: Vec<String> = nested.vars.iter().map(|v| v.name.clone()).collect();
                let mut names = Vec::new();
                let parsed = syn::parse::Parser::parse2(
                    syn::Pat::parse_multi_with_leading_vert,
                    nested.tokens.stream().clone(),
                )
                .map_err(|e| e.to_string())
                .and_then(|p| {
                    Pat::parse(&p, ty, Some(&known), &mut names, self.about).map_err(|error| error.0)
                });
                match parsed {
                    Err(what) => {
                        self.out.unsupported = Some(what.clone());
                        self.error(what, nested.place);
                    }
                    Ok(parsed) => {
                        let order =
                            known.iter().filter_map(|v| names.iter().position(|(n, _)| n == v)).collect();
                        self.out.patterns.insert(nested.leaf.0, (parsed, order));
                        for (name, ty) in names {
                            self.bind(&name, &ty);
                        }
                    }
                }
            }
        }
    }

    fn expr(&mut self, e: &Expr, want: &Ty) -> Ty {
        if let (Some(of), false) = (e.var.as_ref().and_then(|v| self.origins.get(v)), want.vague()) {
            self.about.returned(of, want);
        }
        let known = |v: &String| self.vars.get(v).cloned().unwrap_or(Ty::Unknown);
        let mut frame = Frame(e.vars.iter().map(|v| (v.clone(), known(v))).collect(), self.me);
        for (i, hole) in e.holes.iter().enumerate() {
            let ty = self.hole(hole);
            frame.0.push((format!("__hole{i}"), ty));
        }
        match self.parse(&e.tokens, want, &frame, e.place) {
            Some((tree, ty)) => {
                let leaf = Leaf {
                    tree,
                    want: want.clone(),
                    ty: want.clone().or(ty.clone()),
                    text: e.tokens.stream().to_string(),
                };
                self.out.exprs.insert(e.leaf.0, leaf);
                ty
            }
            None => Ty::Unknown,
        }
    }

    fn parse(&mut self, tokens: &Tokens, want: &Ty, frame: &Frame, place: Place) -> Option<(Tree, Ty)> {
        let parsed = syn::parse2::<syn::Expr>(tokens.stream().clone())
            .map_err(|e| e.to_string())
            .and_then(|e| parse(&e, want, frame, self.about).map_err(|error| error.0));
        match parsed {
            Ok(parsed) => Some(parsed),
            Err(what) => {
                self.error(what, place);
                None
            }
        }
    }

    fn hole(&mut self, hole: &Hole) -> Ty {
        match hole {
            Hole::Lookup { rel, args, .. } => {
                self.args(*rel, args);
                let arity = self.protocol.relation(*rel).columns.len();
                let mut values: Vec<Ty> = (args.len()..arity).map(|i| self.ty(*rel, i)).collect();
                let value = if values.len() == 1 { values.remove(0) } else { Ty::Tuple(values) };
                Ty::Option(Box::new(value))
            }
            Hole::Aggregate(aggregate) => {
                self.body(&aggregate.over);
                let types: Vec<Ty> = aggregate.args.iter().map(|e| self.expr(e, &Ty::Unknown)).collect();
                use AggregateFn::*;
                match (aggregate.function, types.last()) {
                    (Count | CountDistinct | Index | IndexBy, _) | (_, None) => {
                        Ty::Int(super::ty::Width::U64)
                    }
                    (Collect | Least | Greatest, Some(ty)) => Ty::List(Box::new(ty.clone())),
                    (Sum | Min | Max | MinBy | MaxBy | Choose | FirstGap, Some(ty)) => ty.clone(),
                }
            }
            Hole::Unique => Ty::Id,
            Hole::NowMs | Hole::Random => Ty::Int(super::ty::Width::U64),
        }
    }

    fn var(&mut self, relation: &Relation, first: Option<&Expr>) {
        let mut types: Vec<Ty> = relation.columns.iter().map(|c| Ty::parse(&c.ty, self.protocol)).collect();
        let whole = if types.len() == 1 { types.remove(0) } else { Ty::Tuple(types) };
        match first {
            Some(first) => drop(self.expr(first, &whole)),
            None if self.about.items.is_some() || whole.default().is_some() => {}
            None => self.error(format!("the bottom of `{}`", relation.name), relation.place),
        }
    }
}
