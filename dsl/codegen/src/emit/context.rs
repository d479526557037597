//! [`Cx`], the context that all emitters share while generating one role.

use crate::analysis::choose_storage;
use crate::analysis::containers::Physical;
use crate::analysis::shared::{Family, is_shared, shared_ty};
use crate::analysis::storage::{Shape, Stored};
use crate::analysis::types::is_integer;
use crate::analysis::uses::Uses;
use crate::tokens::tuple;
use anabranch_lang::diag::Diagnostic;
use anabranch_lang::ir;
use anabranch_lang::ir::LeafId;
use anabranch_lang::ir::query::body_vars;
use anabranch_lang::plan::{Column, IndexIx, RelIx, Relation, RolePlan};
use proc_macro2::{Ident, Span, TokenStream};
use quote::{format_ident, quote};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

/// The name that diagnostics use for an aggregate's argument, which has no name of its own.
pub(crate) const ARGUMENT: &str = "an aggregate's argument";

/// A labelled block around the code of a match.
pub struct Exit {
    label: syn::Lifetime,
    used: bool,
}

/// The generator's context for one role.
pub(crate) struct Cx<'a> {
    /// The program.
    pub protocol: &'a ir::Protocol,
    /// The role's plan.
    pub plan: &'a RolePlan,
    /// How the plan uses each relation.
    pub uses: Uses<'a>,
    /// Storage by relation.
    pub stored: Vec<Stored>,
    /// For each shared map, the tables stored in it.
    pub(crate) joints: Vec<Vec<RelIx>>,
    /// The event indexes (chains) that the current function probes.
    pub(crate) chains: RefCell<BTreeSet<(RelIx, IndexIx)>>,
    /// The fields of the lazy indexes that the current code reads.
    pub(crate) lazy_reads: RefCell<BTreeSet<Ident>>,
    /// Errors that are only detected during code generation.
    pub errors: RefCell<Vec<Diagnostic>>,
    /// Additional fields of the node struct, as name and type.
    pub fields: RefCell<BTreeMap<String, TokenStream>>,
    /// Whether rows can be inserted into tables directly, because no enclosing code borrows the node.
    pub direct: Cell<bool>,
    /// Whether the current code handles a change, which has the weight `__w`.
    pub(crate) weighted: Cell<bool>,
    /// The recursive unit that the current code recomputes.
    pub(crate) recomputed: Cell<Option<usize>>,
    /// The expressions whose lasting overflows stop the node.
    pub(crate) lasting: std::collections::BTreeSet<LeafId>,
    /// The event whose rows the current pipeline iterates over.
    pub start: Cell<Option<RelIx>>,
    /// The enclosing labelled blocks, innermost last. The current code abandons its match by breaking out of the last.
    pub(crate) exits: RefCell<Vec<Exit>>,
    /// The rule for which code is being generated.
    pub(crate) blamed: Cell<Option<ir::RuleId>>,
    /// The tables whose buffers the current code fills.
    pub(crate) buffered: RefCell<BTreeSet<RelIx>>,
    /// Locals to declare before the outermost loop of the current pipeline.
    pub(crate) hoisted: RefCell<TokenStream>,
    /// Present if the code is generated with probes.
    pub(crate) probes: Option<&'a super::probes::Written>,
    /// For each rule, an expression with its file and line.
    pub(crate) places: &'a [TokenStream],
    /// The types that the plan has [in their shared form](crate::analysis::shared::retyped).
    pub families: Vec<Family>,
    /// The row views of attached timers, whose handles are stored in table rows.
    attached_views: BTreeSet<RelIx>,
    next: Cell<usize>,
}

impl<'a> Cx<'a> {
    /// Creates the context for the role of `plan`.
    pub fn new(protocol: &'a ir::Protocol, plan: &'a RolePlan) -> Cx<'a> {
        let uses = Uses::of(plan);
        let (stored, joints) = choose_storage(protocol, plan, &uses);
        let first_indexes = stored.iter().filter_map(|stored| match &stored.shape {
            Shape::State { indexes, .. } => indexes.first(),
            _ => None,
        });
        let attached_views = first_indexes.flat_map(|first| &first.handles).map(|a| a.view).collect();
        Cx {
            protocol,
            plan,
            uses,
            attached_views,
            stored,
            joints,
            chains: RefCell::default(),
            lazy_reads: RefCell::default(),
            errors: RefCell::default(),
            fields: RefCell::default(),
            direct: Cell::new(false),
            weighted: Cell::new(false),
            recomputed: Cell::new(None),
            lasting: anabranch_lang::effects::lasting(protocol, plan.role),
            start: Cell::new(None),
            exits: RefCell::default(),
            blamed: Cell::new(None),
            buffered: RefCell::default(),
            hoisted: RefCell::default(),
            probes: None,
            places: &[],
            families: Vec::new(),
            next: Cell::new(0),
        }
    }
    /// The plan's relation `ix`.
    pub fn rel(&self, ix: RelIx) -> &'a Relation {
        self.plan.relation(ix)
    }
    /// The storage of relation `ix`.
    pub fn store(&self, ix: RelIx) -> &Stored {
        &self.stored[ix.index()]
    }
    /// If `timer` is attached to a table: the table, its first index, and the timer's position among the index's
    /// handles.
    pub(crate) fn attached(&self, timer: RelIx) -> Option<(RelIx, &Physical, usize)> {
        self.all().find_map(|rel| match &self.store(rel).shape {
            Shape::State { indexes, .. } => {
                let first = indexes.first()?;
                let place = first.handles.iter().position(|a| a.timer == timer)?;
                Some((rel, first, place))
            }
            _ => None,
        })
    }
    /// Whether `view` holds the rows of an attached timer.
    pub(crate) fn is_attached(&self, view: RelIx) -> bool {
        self.attached_views.contains(&view)
    }
    /// Whether a column's values are known to be `Copy`.
    pub(crate) fn is_copy(&self, column: &Column) -> bool {
        let Some(ty) = &column.ty else { return false };
        let name = ty.stream().to_string();
        ["Id", "Req", "bool", "char"].contains(&&*name)
            || is_integer(self.protocol, ty)
            || self.protocol.roles.iter().any(|r| r.name == name)
    }
    /// Whether no rule reads an event, so that it is needed only for tracing.
    pub fn unread(&self, rel: RelIx) -> bool {
        let relation = self.rel(rel);
        matches!(relation.class, anabranch_lang::plan::Class::Event { aggregate: None })
            && !relation.durable
            && relation.key.is_none()
            && !self.uses.probed.contains(&rel)
    }
    /// All relations.
    pub fn all(&self) -> impl Iterator<Item = RelIx> + use<> {
        (0..self.plan.relations.len() as u32).map(RelIx)
    }
    /// Generates the code for one match in a block that is exited on an arithmetic error.
    pub fn attempt(&self, code: impl FnOnce() -> TokenStream) -> TokenStream {
        self.exits.borrow_mut().push(Exit { label: self.label(), used: false });
        let code = code();
        let Exit { label, used } = self.exits.borrow_mut().pop().expect("it was pushed");
        if used { quote!(#label: { #code }) } else { code }
    }
    /// Like `attempt`, for a view row that is inserted or deleted with `weight`.
    pub(crate) fn attempt_row(&self, weight: i64, code: impl FnOnce() -> TokenStream) -> TokenStream {
        let before = self.weighted.replace(true);
        let code = self.attempt(code);
        self.weighted.set(before);
        quote!(let __w = #weight; #code)
    }
    /// The code, if an overflow in a rule over state may stop this role.
    pub(crate) fn if_lasting(&self, code: TokenStream) -> Option<TokenStream> {
        (!self.lasting.is_empty()).then_some(code)
    }
    /// Generates code that abandons the current match, and records the error if `counted`. `stops` is the expression, if its
    /// error may stop the node. Empty outside a match.
    pub(crate) fn abandon_match(&self, counted: bool, stops: Option<LeafId>) -> TokenStream {
        let place = self.rule_text(self.blamed.get());
        let lasting = stops.filter(|leaf| self.lasting.contains(leaf)).map(|leaf| leaf.0);
        let count = counted.then(|| match (self.weighted.get(), lasting, self.recomputed.get()) {
            (true, Some(leaf), _) => quote! {
                self.__lost.weigh(#place, __w);
                self.__overflows.weigh(__fault.error(), #leaf, #place, __w);
            },
            (true, None, _) => quote!(self.__lost.weigh(#place, __w);),
            (false, Some(leaf), Some(unit)) => quote! {
                self.__lost.add(#place);
                self.__overflows.recount(__fault.error(), #leaf, #place, #unit);
            },
            (false, None, _) if stops.is_some() => quote!(self.__lost.stop(#place);),
            _ => quote!(self.__lost.add(#place);),
        });
        match self.exits.borrow_mut().last_mut() {
            None => quote!(),
            Some(exit) => {
                exit.used = true;
                let label = &exit.label;
                quote!({ #count break #label; })
            }
        }
    }
    /// Returns a fresh identifier.
    pub fn fresh(&self, prefix: &str) -> Ident {
        let n = self.next.get();
        self.next.set(n + 1);
        format_ident!("__{prefix}{n}")
    }
    /// A column's type.
    pub fn ty(&self, column: &Column) -> TokenStream {
        // An aggregate's result has no name in the user's source.
        let what =
            if column.name.starts_with("__result") { ARGUMENT.into() } else { format!("`{}`", column.name) };
        self.known(column.ty.as_ref(), &what)
    }
    /// The type in which the node stores values of a declared type.
    pub(crate) fn stored_ty(&self, ty: &ir::Tokens) -> TokenStream {
        let family = Family::of(self.protocol, ty);
        if family.is_some_and(|family| self.families.contains(&family)) {
            shared_ty(ty)
        } else {
            ty.stream().clone()
        }
    }
    /// The type of a column, if it is [shared](crate::analysis::shared).
    pub(crate) fn shared_column(&self, rel: RelIx, column: usize) -> Option<&'a TokenStream> {
        self.rel(rel).columns[column].ty.as_ref().map(|ty| ty.stream()).filter(|ty| is_shared(ty))
    }
    /// Whether a column is [shared](crate::analysis::shared).
    pub(crate) fn is_shared(&self, rel: RelIx, column: usize) -> bool {
        self.shared_column(rel, column).is_some()
    }
    /// Returns the type that lowering inferred, or reports an error if there is none.
    pub fn known(&self, ty: Option<&ir::Tokens>, what: &str) -> TokenStream {
        match ty {
            Some(ty) => ty.stream().clone(),
            None => {
                let span = self.unknown_type_span(what);
                let message = format!("the type of {what} cannot be told from any column");
                let help = format!(
                    "cast it, as in `(a - b) as u64`, or give it a column of its own: declare `event e(x: Type, ..);` (a `view`, if this rule has no event), derive `e({}, ..) <= ..` here, and go on from `e`",
                    if what == ARGUMENT { "x" } else { what.trim_matches('`') }
                );
                self.errors.borrow_mut().push(Diagnostic::error("unknown-type", span, message).help(help));
                quote!(())
            }
        }
    }
    /// The span for an `unknown-type` error: where the variable is bound, or the aggregate's untyped argument.
    fn unknown_type_span(&self, name: &str) -> Span {
        let within = |body: &[ir::Literal], name: &str| {
            body_vars(body).into_iter().find(|var| var.name == name).map(|var| var.place.0)
        };
        let typed = anabranch_lang::resolve::typed::typed(self.protocol);
        if name == ARGUMENT {
            let own = self.protocol.rules.iter().filter(|r| r.role == self.plan.role);
            let mut args = own.flat_map(|r| anabranch_lang::resolve::typed::arguments(&r.head));
            let unknown = args.find(|e| !typed.args.contains_key(&e.leaf));
            return unknown.map_or(self.protocol.place.0, |e| e.place.0);
        }
        let name = name.trim_matches('`');
        let rules = self.protocol.rules.iter().zip(&typed.rules);
        let of_rule = |(rule, known): (&ir::Rule, &anabranch_lang::resolve::typed::Vars)| {
            if rule.role != self.plan.role || known.contains_key(name) {
                return None;
            }
            within(&rule.body, name)
        };
        rules.filter_map(of_rule).next().unwrap_or(self.protocol.place.0)
    }
    /// The tuple type of some columns.
    pub(crate) fn columns_ty(&self, ix: RelIx, columns: &[usize]) -> TokenStream {
        let relation = self.rel(ix);
        tuple(columns.iter().map(|&c| self.ty(&relation.columns[c])))
    }
    /// The tuple type of rows.
    pub(crate) fn row_ty(&self, ix: RelIx) -> TokenStream {
        tuple(self.rel(ix).columns.iter().map(|c| self.ty(c)))
    }
    /// The text that identifies a rule in runtime messages: its file and line.
    pub fn rule_text(&self, rule: Option<ir::RuleId>) -> TokenStream {
        match rule {
            Some(id) => self.places[id.index()].clone(),
            None => quote!("a rule of the language's own"),
        }
    }
    /// The name of a relation, for messages.
    pub fn name(&self, ix: RelIx) -> &'a str {
        &self.rel(ix).name
    }
    /// Adds a field to the node.
    pub(crate) fn add_field(&self, name: &Ident, ty: TokenStream) {
        self.fields.borrow_mut().insert(name.to_string(), ty);
    }
}
