//! The types of variables and of aggregate arguments in a finished IR. Plans need them for the columns of hidden
//! relations, and generated code for type annotations.
//!
//! This reruns [`super::infer`] with all column types known. Types that it cannot infer are absent, such as the results
//! of user functions and the fields of user types. rustc infers those.

use super::expr_type::Env;
use super::infer::{self, Inference};
use super::leaf::Parsed;
use super::types::{Ty, Types};
use crate::ir::visit::Visit;
use crate::ir::*;
use std::collections::BTreeMap;
use syn::parse::Parser;

/// Types by name of variable.
pub type Vars = BTreeMap<String, InferredType>;

/// The inferred type of a variable.
#[derive(Clone, Debug)]
pub struct InferredType {
    /// The type as Rust tokens.
    pub ty: Tokens,
    /// How well it is known.
    pub known: Known,
}

/// How well a type is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Known {
    /// The rule determines the type, and it consists of built-in types. Generated code annotates the binding with it,
    /// since rustc might otherwise infer `i32` for a literal.
    Sure,
    /// It contains a user-defined type, whose name may be incomplete.
    Foreign,
    /// It contains a literal whose type nothing determines, and which defaults to `u64` here. rustc may infer another
    /// type.
    Guessed,
}

/// The inferred types of a protocol's variables.
#[derive(Clone, Default, Debug)]
pub struct Typed {
    /// The variables of each rule.
    pub rules: Vec<Vars>,
    /// For each relation, the variables of its rows if it is a timer, and otherwise none.
    pub relations: Vec<Vars>,
    /// Arguments of aggregates that are more than a variable.
    pub args: BTreeMap<LeafId, Tokens>,
}

/// Infers the types. The protocol's leaves must be numbered as by [`crate::ir::number_leaves`].
pub fn typed(protocol: &Protocol) -> Typed {
    let mut types = Types::default();
    for role in &protocol.roles {
        types.roles.insert(role.name.clone());
        types.role_order.push(role.name.clone());
    }
    for (i, role) in protocol.roles.iter().enumerate() {
        let whole = protocol.role(protocol.family(RoleId(i as u32)));
        if whole.name != role.name {
            types.wholes.insert(role.name.clone(), whole.name.clone());
        }
    }
    types.imported = super::globals::foreign(protocol);
    for alias in &protocol.aliases {
        let ty = parse(&types, &alias.ty);
        types.aliases.insert(alias.name.clone(), ty);
    }
    let columns = protocol.relations.iter();
    let columns = columns.map(|r| r.columns.iter().map(|c| parse(&types, &c.ty)).collect()).collect();
    let params = protocol.params.iter().map(|p| (p.name.clone(), parse(&types, &p.ty))).collect();
    let mut answers = BTreeMap::new();
    for (i, relation) in protocol.relations.iter().enumerate() {
        if let RelationKind::Request(request) = &relation.kind {
            let reply = request.reply.iter().map(|c| parse(&types, &c.ty)).collect();
            let error = request.error.as_ref().map(|e| parse(&types, e));
            answers.insert(RelId(i as u32), (reply, error));
        }
    }
    let parsed = leaves(protocol);
    let mut work = Inference { protocol, types, columns, answers, params, parsed: &parsed };
    let (_, scopes) = infer::infer(&mut work);

    let export = |types: &Types, vars: &infer::Scope| -> Vars {
        let entry = |(name, (ty, by_rule)): (&String, &(Ty, bool))| {
            let known = match by_rule {
                false => Known::Guessed,
                true if types.is_foreign(ty) => Known::Foreign,
                true => Known::Sure,
            };
            types
                .is_complete(ty)
                .then(|| (name.clone(), InferredType { ty: Tokens::new(types.tokens(ty)), known }))
        };
        vars.iter().filter_map(entry).collect()
    };
    let (rules, rest) = scopes.split_at(protocol.rules.len());
    let mut out = Typed {
        rules: rules.iter().map(|vars| export(&work.types, vars)).collect(),
        relations: rest[..protocol.relations.len()].iter().map(|vars| export(&work.types, vars)).collect(),
        args: BTreeMap::new(),
    };
    let keys: Vec<Option<usize>> = protocol.relations.iter().map(|r| r.key).collect();
    for (rule, vars) in protocol.rules.iter().zip(rules) {
        let me = Some(Ty::known(&protocol.role(protocol.family(rule.role)).name));
        let Inference { types, columns, params, answers, .. } = &mut work;
        let places: Vec<(&Expr, Ty)> = match &rule.head {
            Head::Now { rel, args } | Head::Next { rel, args } | Head::Send { rel, args, .. } => {
                args.iter().zip(columns[rel.index()].clone()).collect()
            }
            Head::Reply { rel, args, .. } => args.iter().zip(answers[rel].0.clone()).collect(),
            _ => Vec::new(),
        };
        let mut env = Env {
            types,
            columns,
            keys: &keys,
            params,
            vars: vars.iter().map(|(name, (ty, _))| (name.clone(), ty.clone())).collect(),
            me,
            mismatches: Vec::new(),
            non_integers: Vec::new(),
            parsed: &parsed,
        };
        for arg in arguments(&rule.head) {
            let ty = env.leaf(arg);
            // A bare aggregate has the type of its column.
            for (e, place) in &places {
                let given = given(e, arg, &ty);
                given.iter().for_each(|given| _ = env.types.unify(given, place));
            }
            if env.types.is_complete(&ty) || env.types.is_integer(&ty) {
                out.args.insert(arg.leaf, Tokens::new(env.types.tokens(&ty)));
            }
        }
    }
    out
}

/// If `e` is a bare aggregate of `arg`, its type as far as that follows from the type `ty` of `arg`.
fn given(e: &Expr, arg: &Expr, ty: &Ty) -> Option<Ty> {
    use AggregateFn::*;
    let [Hole::Aggregate(a)] = &e.holes[..] else { return None };
    if a.args.last()?.leaf != arg.leaf || e.tokens.stream().to_string() != "__hole0" {
        return None;
    }
    match a.function {
        Sum | Min | Max | MinBy | MaxBy | Choose | FirstGap => Some(ty.clone()),
        Collect | Least | Greatest => Some(Ty::Known("Vec".into(), vec![ty.clone()])),
        Count | CountDistinct | Index | IndexBy => None,
    }
}

fn parse(types: &Types, tokens: &Tokens) -> Ty {
    match syn::parse2::<syn::Type>(tokens.stream().clone()) {
        Ok(ty) => types.parse(&ty),
        Err(_) => Ty::Opaque(tokens.stream().clone()),
    }
}

/// Arguments of a head's aggregates.
pub fn arguments(head: &Head) -> Vec<&Expr> {
    let exprs: Vec<&Expr> = match head {
        Head::Now { args, .. } | Head::Next { args, .. } => args.iter().collect(),
        Head::Send { args, to, .. } => args.iter().chain([to]).collect(),
        Head::Reply { args, req, .. } => args.iter().chain([req]).collect(),
        Head::Refuse { error, req, .. } => vec![req, error],
        Head::Redirect { to, req, .. } => vec![req, to],
        Head::Delete { .. } | Head::Nothing => vec![],
    };
    let holes = exprs.into_iter().flat_map(|e| &e.holes);
    let aggregates = holes.filter_map(|hole| match hole {
        Hole::Aggregate(a) => Some(a),
        _ => None,
    });
    aggregates.flat_map(|a| &a.args).collect()
}

/// All leaves, parsed, by number.
fn leaves(protocol: &Protocol) -> Vec<Parsed> {
    let mut walk = Leaves(BTreeMap::new());
    walk.protocol(protocol);
    let count = walk.0.keys().next_back().map_or(0, |last| *last as usize + 1);
    let nothing = || Parsed::Expr(Box::new(syn::Expr::PLACEHOLDER));
    (0..count).map(|i| walk.0.remove(&(i as u32)).unwrap_or_else(nothing)).collect()
}

struct Leaves(BTreeMap<u32, Parsed>);

impl Visit<'_> for Leaves {
    fn expr(&mut self, e: &Expr) {
        if let Some(parsed) = e.tokens.expr() {
            self.0.insert(e.leaf.0, Parsed::Expr(Box::new(parsed.clone())));
        }
        self.walk_expr(e);
    }

    fn pattern(&mut self, p: &Pattern) {
        if let Pattern::Nested(n) = p
            && let Ok(parsed) = syn::Pat::parse_multi_with_leading_vert.parse2(n.tokens.stream().clone())
        {
            self.0.insert(n.leaf.0, Parsed::Pat(Box::new(parsed)));
        }
        self.walk_pattern(p);
    }
}
