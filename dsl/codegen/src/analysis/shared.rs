//! Stores the columns of a [`Family`] as the types of `core::tables::shared`, which clone without allocation.
//!
//! [`retyped`] changes the types in a plan. A variable that only such columns bind is shared too. The emitters
//! convert values where they enter or leave a user's expression, pattern or state machine.

use super::aggregate::{chosen_ty, spec_of};
use super::plan::pipelines;
use super::types::consists_of_scalars;
use anabranch_lang::expr::idents;
use anabranch_lang::ir::{self, Protocol, RelationKind, Tokens};
use anabranch_lang::plan::{
    AggregateSpec, Class, Col, Column, Emit, InputKind, Op, PExpr, Pipeline, RelIx, Relation, RolePlan, Slot,
    Start, Step, Variable, ViewKind,
};
use proc_macro2::TokenStream;
use quote::quote;
use std::collections::{BTreeMap, BTreeSet};

/// The stored form of a type of a [`Family`].
pub(crate) fn shared_ty(ty: &Tokens) -> TokenStream {
    let ty = ty.stream();
    quote!(__Shared<#ty>)
}

/// Whether a type is a [`shared_ty`].
pub(crate) fn is_shared(ty: &TokenStream) -> bool {
    ty.clone().into_iter().next().is_some_and(|token| token.to_string() == "__Shared")
}

/// The type of a variable, if it is shared.
pub(crate) fn shared_var(vars: &[Variable], slot: Slot) -> Option<&TokenStream> {
    vars.get(slot.index())?.ty.as_ref().map(|ty| ty.stream()).filter(|ty| is_shared(ty))
}

/// Whether a variable is shared.
pub(crate) fn holds_shared(vars: &[Variable], slot: Slot) -> bool {
    shared_var(vars, slot).is_some()
}

/// The declared types that are stored in another form.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    /// `String`.
    String,
    /// A `Vec` of built-in types. Threads cannot share a user's type, which may not be `Sync`.
    Vec,
    /// A tuple of built-in types, with a `String` or a `Vec` among them.
    Tuple,
}

impl Family {
    /// The family of a type, after resolving the protocol's aliases.
    pub fn of(protocol: &Protocol, ty: &Tokens) -> Option<Family> {
        let name = protocol.resolved(ty).replace(' ', "");
        if ["String", "std::string::String", "::std::string::String"].contains(&&*name) {
            return Some(Family::String);
        }
        let is_built_in = || consists_of_scalars(protocol, ty, &["String", "Bytes", "Vec"]);
        if name.starts_with("Vec<") {
            return is_built_in().then_some(Family::Vec);
        }
        let is_tuple = || matches!(syn::parse_str(&name), Ok(syn::Type::Tuple(_)));
        (name.starts_with('(')
            && is_built_in()
            && !consists_of_scalars(protocol, ty, &["Bytes"])
            && is_tuple())
        .then_some(Family::Tuple)
    }

    /// The families that a role can share. It cannot share one whose name the protocol imports, or that its rules use
    /// interchangeably with a type of another name, since only rustc knows those types.
    pub(crate) fn shared_in(protocol: &Protocol, plan: &RolePlan) -> Vec<Family> {
        let mut imported = BTreeSet::new();
        protocol.uses.iter().for_each(|path| idents(path.stream(), &mut imported));
        let all =
            [(Family::String, &["String"][..]), (Family::Vec, &["Vec"]), (Family::Tuple, &["String", "Vec"])];
        let is_known = |(_, names): &(_, &[&str])| !names.iter().any(|name| imported.contains(*name));
        let known = all.into_iter().filter(is_known).map(|(family, _)| family);
        known.filter(|family| !mixes_names(protocol, plan, *family)).collect()
    }
}

/// The plan with shared types in place of those of `families`.
pub(crate) fn retyped(protocol: &Protocol, plan: &RolePlan, families: &[Family]) -> RolePlan {
    let retype = |ty: &mut Option<Tokens>| {
        if let Some(ty) =
            ty.as_mut().filter(|ty| Family::of(protocol, ty).is_some_and(|family| families.contains(&family)))
        {
            *ty = Tokens::new(shared_ty(ty));
        }
    };
    let mut plan = plan.clone();
    for relation in &mut plan.relations {
        if !matches!(relation.class, Class::MachineInput(_) | Class::MachineOutput(_)) {
            relation.columns.iter_mut().for_each(|column| retype(&mut column.ty));
        }
        if let Class::Event { aggregate: Some(spec) } | Class::View { kind: ViewKind::Aggregate(spec), .. } =
            &mut relation.class
        {
            spec.group.iter_mut().for_each(|(_, ty)| retype(ty));
            let kept = spec.functions.iter_mut().filter(|f| !f.function.is_list());
            kept.flat_map(|f| &mut f.args).for_each(retype);
        }
    }
    let shared = |column: &Column| column.ty.clone().filter(|ty| is_shared(ty.stream()));
    let types: Vec<Vec<_>> = plan.relations.iter().map(|r| r.columns.iter().map(shared).collect()).collect();
    pipelines_mut(&mut plan).for_each(|p| retype_variables(p, &types));
    plan
}

/// `types` has the type of each column of each relation, if it is shared.
fn retype_variables(p: &mut Pipeline, types: &[Vec<Option<Tokens>>]) {
    type Types = BTreeMap<Slot, Option<Tokens>>;
    fn bind(shared: &mut Types, col: &Col, ty: &Option<Tokens>) {
        match col {
            Col::Bind(s) if ty.is_some() => _ = shared.entry(*s).or_insert_with(|| ty.clone()),
            Col::Bind(s) => _ = shared.insert(*s, None),
            Col::Match(_, slots) => shared.extend(slots.iter().filter(|s| s.1).map(|s| (s.0, None))),
            Col::Skip | Col::Check(_) | Col::Same(_) => {}
        }
    }
    let mut shared = Types::new();
    if let Start::Rows { rel, cols, .. } = &p.start {
        cols.iter().zip(&types[rel.index()]).for_each(|(col, ty)| bind(&mut shared, col, ty));
    }
    for op in p.ops.iter().chain(p.tails.iter().flat_map(|tail| &tail.ops)) {
        match op {
            Op::Probe(a) => {
                a.cols.iter().zip(&types[a.rel.index()]).for_each(|(col, ty)| bind(&mut shared, col, ty))
            }
            Op::Let(col, PExpr::Var(s)) => {
                let ty = shared.get(s).cloned().flatten();
                bind(&mut shared, col, &ty);
            }
            Op::Let(col, _) | Op::For(col, _) => bind(&mut shared, col, &None),
            Op::Absent(_) | Op::If(_) => {}
        }
    }
    for (s, ty) in shared.into_iter().filter(|(_, ty)| ty.is_some()) {
        p.vars[s.index()].ty = ty;
    }
}

fn pipelines_mut(plan: &mut RolePlan) -> impl Iterator<Item = &mut Pipeline> {
    let steps = plan.steps.iter_mut().flat_map(|step| match step {
        Step::Run(all) => Vec::from_iter(all),
        Step::Fixpoint(f) => f.seeds.iter_mut().chain(f.deltas.iter_mut().map(|d| &mut d.pipeline)).collect(),
        _ => Vec::new(),
    });
    let deltas = plan.relations.iter_mut().flat_map(|r| &mut r.deltas);
    let units = plan.recursive.iter_mut().flat_map(|u| u.seeds.iter_mut().chain(&mut u.steps));
    steps.chain(deltas).chain(units).chain(&mut plan.init)
}

/// Whether a value passes unchanged between a type of `family` and another.
fn mixes_names(protocol: &Protocol, plan: &RolePlan, family: Family) -> bool {
    let kind = |ty: Option<&Tokens>| ty.map(|ty| Family::of(protocol, ty) == Some(family));
    let differ = |a: Option<bool>, b: Option<bool>| a.zip(b).is_some_and(|(a, b)| a != b);
    let kinds = |rel: RelIx| -> Vec<Option<bool>> {
        plan.relation(rel).columns.iter().map(|c| kind(c.ty.as_ref())).collect()
    };
    let declared = |columns: &[ir::Column]| Vec::from_iter(columns.iter().map(|c| kind(Some(&c.ty))));
    let slot_kinds = |spec: &AggregateSpec| -> Vec<Option<bool>> {
        let results = spec.functions.iter().map(|f| kind(chosen_ty(f)));
        spec.group.iter().map(|(_, ty)| kind(ty.as_ref())).chain(results).collect()
    };
    let var = |e: &PExpr| if let PExpr::Var(s) = e { Some(*s) } else { None };
    let used = |col: &Col| match col {
        Col::Bind(s) | Col::Same(s) | Col::Check(PExpr::Var(s)) => Some(*s),
        _ => None,
    };
    let in_pipeline = |p: &Pipeline| {
        let mut uses: Vec<(Option<Slot>, Option<bool>)> = Vec::new();
        if let Start::Rows { rel, cols, .. } = &p.start {
            uses.extend(cols.iter().map(used).zip(kinds(*rel)));
        }
        for op in p.ops.iter().chain(p.tails.iter().flat_map(|tail| &tail.ops)) {
            if let Op::Probe(a) | Op::Absent(a) = op {
                uses.extend(a.cols.iter().map(used).zip(kinds(a.rel)));
            }
        }
        for tail in &p.tails {
            match &tail.emit {
                Emit::Row { rel, args } | Emit::Next { rel, args } => {
                    uses.extend(args.iter().map(var).zip(kinds(*rel)));
                }
                Emit::Delete { rel, args, .. } => {
                    uses.extend(args.iter().map(|arg| arg.as_ref().and_then(var)).zip(kinds(*rel)));
                }
                Emit::Contribute { rel, group, .. } => {
                    let kinds = spec_of(plan.relation(*rel)).map(slot_kinds);
                    uses.extend(group.iter().copied().map(Some).zip(kinds.unwrap_or_default()));
                }
                Emit::Send { rel, args, .. } => {
                    uses.extend(args.iter().map(var).zip(declared(&protocol.relation(*rel).columns)));
                }
                Emit::Reply { rel, args, .. } => {
                    if let RelationKind::Request(request) = &protocol.relation(*rel).kind {
                        uses.extend(args.iter().map(var).zip(declared(&request.reply)));
                    }
                }
                Emit::Refuse { .. } | Emit::Redirect { .. } => {}
            }
        }
        let uses: BTreeSet<(Slot, bool)> = uses.into_iter().filter_map(|(s, kind)| s.zip(kind)).collect();
        uses.iter().any(|(s, kind)| uses.contains(&(*s, !kind)))
    };
    let unlike = |a, b| kinds(a).into_iter().zip(kinds(b)).any(|(a, b)| differ(a, b));
    let in_relation = |(rel, relation): (_, &Relation)| {
        if let Class::Input(InputKind::Timer { rows }) = relation.class {
            return unlike(rel, rows);
        }
        let Some(spec) = spec_of(relation) else { return false };
        let of_slot = |e: &PExpr| slot_kinds(spec).get(var(e)?.index()).copied().flatten();
        spec.head.iter().zip(kinds(rel)).any(|(e, kind)| differ(of_slot(e), kind))
    };
    pipelines(plan).any(in_pipeline)
        || (0..).map(RelIx).zip(&plan.relations).any(in_relation)
        || plan.standing.iter().any(|standing| unlike(standing.view, standing.table))
}
