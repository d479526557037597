//! Stores `String` columns as `core::store::Text`, which clones without allocation.
//!
//! [`retyped`] changes the types in a plan. A variable that only such columns bind is a `Text` too. The rest of the
//! generator converts values where they enter or leave a user's expression, pattern or state machine.

use super::context::slot;
use anabranch_lang::ir::{self, AggregateFn, Protocol, RelationKind, Tokens};
use anabranch_lang::plan::{
    AggregateSpec, Class, Col, Emit, InputKind, Op, PExpr, Pipeline, RolePlan, Slot, Start, Step, Variable,
    ViewKind,
};
use proc_macro2::TokenStream;
use quote::quote;
use std::collections::{BTreeMap, BTreeSet};

/// The name of `Text` in generated code.
pub fn text_ty() -> TokenStream {
    quote!(__Text)
}

/// Whether a type is [`text_ty`].
pub fn is_text(ty: &TokenStream) -> bool {
    ty.clone().into_iter().next().is_some_and(|token| token.to_string() == "__Text")
}

/// Whether a variable holds a `Text`.
pub fn holds_text(vars: &[Variable], slot: Slot) -> bool {
    vars.get(slot.index()).and_then(|var| var.ty.as_ref()).is_some_and(|ty| is_text(&ty.0))
}

/// The type that users' code sees for a stored type.
pub fn user_ty(ty: TokenStream) -> TokenStream {
    if is_text(&ty) { quote!(::std::string::String) } else { ty }
}

/// A clone of the referenced value for users' code.
pub fn user_clone(reference: &TokenStream, is_text: bool) -> TokenStream {
    match is_text {
        true => quote!(__Text::to_owned_string(#reference)),
        false => quote!(::core::clone::Clone::clone(#reference)),
    }
}

/// [`user_clone`] of a variable.
pub fn user_value(vars: &[Variable], s: Slot) -> TokenStream {
    let name = slot(s);
    user_clone(&quote!(#name), holds_text(vars, s))
}

/// Whether a type is `String`, after resolving the protocol's aliases.
pub fn is_string(protocol: &Protocol, ty: &Tokens) -> bool {
    let name = super::context::resolved(protocol, ty).replace(' ', "");
    ["String", "std::string::String", "::std::string::String"].contains(&&*name)
}

/// The plan with `Text` for `String`. Returns `None` if `String` may be another type than the standard one, or if the
/// rules use it interchangeably with a type of another name, which only rustc can resolve.
pub fn retyped(protocol: &Protocol, plan: &RolePlan) -> Option<RolePlan> {
    let is_imported =
        |path: &Tokens| path.0.to_string().split([' ', ',', '{', '}']).any(|word| word == "String");
    if protocol.uses.iter().any(is_imported) || mixes_names(protocol, plan) {
        return None;
    }
    let retype = |ty: &mut Option<Tokens>| {
        if ty.as_ref().is_some_and(|ty| is_string(protocol, ty)) {
            *ty = Some(Tokens(text_ty()));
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
            let kept = spec.functions.iter_mut().filter(|f| f.function != AggregateFn::Collect);
            kept.flat_map(|f| &mut f.args).for_each(retype);
        }
    }
    let is_text = |column: &anabranch_lang::plan::Column| column.ty.as_ref().is_some_and(|ty| is_text(&ty.0));
    let texts: Vec<Vec<bool>> =
        plan.relations.iter().map(|r| r.columns.iter().map(is_text).collect()).collect();
    pipelines_mut(&mut plan).for_each(|p| retype_variables(p, &texts));
    Some(plan)
}

/// `texts` says which columns of each relation are `Text`s.
fn retype_variables(p: &mut Pipeline, texts: &[Vec<bool>]) {
    let mut is_text: BTreeMap<Slot, bool> = BTreeMap::new();
    let mut bind = |col: &Col, value: Result<bool, Slot>| match col {
        Col::Bind(s) => {
            let value = value.unwrap_or_else(|other| is_text.get(&other) == Some(&true));
            *is_text.entry(*s).or_insert(true) &= value;
        }
        Col::Match(_, slots) => is_text.extend(slots.iter().filter(|s| s.1).map(|s| (s.0, false))),
        Col::Skip | Col::Check(_) | Col::Same(_) => {}
    };
    if let Start::Rows { rel, cols, .. } = &p.start {
        cols.iter().zip(&texts[rel.index()]).for_each(|(col, text)| bind(col, Ok(*text)));
    }
    for op in p.ops.iter().chain(p.tails.iter().flat_map(|tail| &tail.ops)) {
        match op {
            Op::Probe(a) => {
                a.cols.iter().zip(&texts[a.rel.index()]).for_each(|(col, text)| bind(col, Ok(*text)))
            }
            Op::Let(col, PExpr::Var(s)) => bind(col, Err(*s)),
            Op::Let(col, _) | Op::For(col, _) => bind(col, Ok(false)),
            Op::Absent(_) | Op::If(_) => {}
        }
    }
    for (s, _) in is_text.into_iter().filter(|(_, is_text)| *is_text) {
        p.vars[s.index()].ty = Some(Tokens(text_ty()));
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

/// Whether a value passes unchanged between a `String` and a type of another name.
fn mixes_names(protocol: &Protocol, plan: &RolePlan) -> bool {
    let kind = |ty: Option<&Tokens>| ty.map(|ty| is_string(protocol, ty));
    let differ = |a: Option<bool>, b: Option<bool>| a.zip(b).is_some_and(|(a, b)| a != b);
    let kinds = |rel: anabranch_lang::plan::RelIx| -> Vec<Option<bool>> {
        plan.relation(rel).columns.iter().map(|c| kind(c.ty.as_ref())).collect()
    };
    let declared = |columns: &[ir::Column]| Vec::from_iter(columns.iter().map(|c| kind(Some(&c.ty))));
    let slot_kinds = |spec: &AggregateSpec| -> Vec<Option<bool>> {
        spec.group.iter().map(|(_, ty)| kind(ty.as_ref())).collect()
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
                    let kinds = super::aggregate::spec_of(plan.relation(*rel)).map(slot_kinds);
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
    let in_relation = |(rel, relation): (_, &anabranch_lang::plan::Relation)| {
        if let Class::Input(InputKind::Timer { rows }) = relation.class {
            return unlike(rel, rows);
        }
        let Some(spec) = super::aggregate::spec_of(relation) else { return false };
        let of_slot = |e: &PExpr| slot_kinds(spec).get(var(e)?.index()).copied().flatten();
        spec.head.iter().zip(kinds(rel)).any(|(e, kind)| differ(of_slot(e), kind))
    };
    super::joint::pipelines(plan).any(in_pipeline)
        || (0..).map(anabranch_lang::plan::RelIx).zip(&plan.relations).any(in_relation)
        || plan.standing.iter().any(|standing| unlike(standing.view, standing.table))
}
