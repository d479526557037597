//! The context and helpers that all parts of the generator share while generating one role.

use super::shared::{Family, is_shared, shared_ty};
use super::storage::{Shape, Stored, tuple};
use super::uses::Uses;
use anabranch_lang::diag::Diagnostic;
use anabranch_lang::ir;
use anabranch_lang::ir::query::body_vars;
use anabranch_lang::plan::{Column, IndexIx, RelIx, Relation, RolePlan, Slot, Variable};
use anabranch_lang::resolve::types::INTEGERS;
use proc_macro2::{Group, Ident, Span, TokenStream, TokenTree};
use quote::{format_ident, quote};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use syn::visit_mut::{self, VisitMut};

/// The name that diagnostics use for an aggregate's argument, which has no name of its own.
pub const ARGUMENT: &str = "an aggregate's argument";

/// A labelled block around the code of a match.
pub struct Exit {
    label: syn::Lifetime,
    used: bool,
}

/// The generator's context for one role.
pub struct Cx<'a> {
    /// The program.
    pub protocol: &'a ir::Protocol,
    /// The role's plan.
    pub plan: &'a RolePlan,
    /// How the plan uses each relation.
    pub uses: Uses<'a>,
    /// Storage by relation.
    pub stored: Vec<Stored>,
    /// For each shared map, the tables stored in it.
    pub joints: Vec<Vec<RelIx>>,
    /// The event indexes (chains) that the current function probes.
    pub chains: RefCell<BTreeSet<(RelIx, IndexIx)>>,
    /// The fields of the lazy indexes that the current code reads.
    pub lazy_reads: RefCell<BTreeSet<Ident>>,
    /// Errors that are only detected during code generation.
    pub errors: RefCell<Vec<Diagnostic>>,
    /// Additional fields of the node struct, as name and type.
    pub fields: RefCell<BTreeMap<String, TokenStream>>,
    /// Whether rows can be inserted into tables directly, because no enclosing code borrows the node.
    pub direct: Cell<bool>,
    /// Whether the current code handles a change, which has the weight `__w`.
    pub weighted: Cell<bool>,
    /// The event whose rows the current pipeline iterates over.
    pub start: Cell<Option<RelIx>>,
    /// The enclosing labelled blocks, innermost last. The current code abandons its match by breaking out of the last.
    pub exits: RefCell<Vec<Exit>>,
    /// The rule for which code is being generated.
    pub blamed: Cell<Option<ir::RuleId>>,
    /// The tables whose buffers the current code fills.
    pub buffered: RefCell<BTreeSet<RelIx>>,
    /// Locals to declare before the outermost loop of the current pipeline.
    pub hoisted: RefCell<TokenStream>,
    /// Present if the code is generated with probes.
    pub probes: Option<&'a super::probes::Written>,
    /// The types that the plan has [in their shared form](super::shared::retyped).
    pub families: Vec<Family>,
    /// The row views of attached timers, whose handles are stored in table rows.
    attached_views: BTreeSet<RelIx>,
    next: Cell<usize>,
}

impl<'a> Cx<'a> {
    /// Creates the context for the role of `plan`.
    pub fn new(protocol: &'a ir::Protocol, plan: &'a RolePlan) -> Cx<'a> {
        let integer = |ty: &ir::Tokens| is_integer(protocol, ty);
        let uses = Uses::of(plan);
        let mut stored: Vec<Stored> =
            (0..plan.relations.len()).map(|i| Stored::of(plan, &uses, RelIx(i as u32), &integer)).collect();
        super::indexes::skip_payloads(protocol, plan, &mut stored);
        super::storage::attach(plan, &mut stored);
        let joints = super::joint::join(plan, &mut stored);
        super::indexes::make_lazy(plan, &mut stored);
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
            start: Cell::new(None),
            exits: RefCell::default(),
            blamed: Cell::new(None),
            buffered: RefCell::default(),
            hoisted: RefCell::default(),
            probes: None,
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
    pub fn attached(&self, timer: RelIx) -> Option<(RelIx, &super::storage::Physical, usize)> {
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
    pub fn is_attached(&self, view: RelIx) -> bool {
        self.attached_views.contains(&view)
    }
    /// Whether a column's values are known to be `Copy`.
    pub fn is_copy(&self, column: &Column) -> bool {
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
    pub fn attempt_row(&self, weight: i64, code: impl FnOnce() -> TokenStream) -> TokenStream {
        let before = self.weighted.replace(true);
        let code = self.attempt(code);
        self.weighted.set(before);
        quote!(let __w = #weight; #code)
    }
    /// Generates code that abandons the current match, and records the error if `counted`. If it `stops`, the tick fails. Empty outside a match.
    pub fn abandon_match(&self, counted: bool, stops: bool) -> TokenStream {
        let place = self.rule_text(self.blamed.get());
        let count = counted.then(|| match self.weighted.get() {
            true => quote!(self.__lost.weigh(#place, __w);),
            false if stops => quote!(self.__lost.stop(#place);),
            false => quote!(self.__lost.add(#place);),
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
    pub fn stored_ty(&self, ty: &ir::Tokens) -> TokenStream {
        let family = Family::of(self.protocol, ty);
        if family.is_some_and(|family| self.families.contains(&family)) {
            shared_ty(ty)
        } else {
            ty.stream().clone()
        }
    }
    /// The type of a column, if it is [shared](super::shared).
    pub fn shared_column(&self, rel: RelIx, column: usize) -> Option<&'a TokenStream> {
        self.rel(rel).columns[column].ty.as_ref().map(|ty| ty.stream()).filter(|ty| is_shared(ty))
    }
    /// Whether a column is [shared](super::shared).
    pub fn is_shared(&self, rel: RelIx, column: usize) -> bool {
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
    pub fn columns_ty(&self, ix: RelIx, columns: &[usize]) -> TokenStream {
        let relation = self.rel(ix);
        tuple(columns.iter().map(|&c| self.ty(&relation.columns[c])))
    }
    /// The tuple type of rows.
    pub fn row_ty(&self, ix: RelIx) -> TokenStream {
        tuple(self.rel(ix).columns.iter().map(|c| self.ty(c)))
    }
    /// The text that identifies a rule in runtime messages: its file and line.
    pub fn rule_text(&self, rule: Option<ir::RuleId>) -> TokenStream {
        match rule {
            Some(id) => {
                let line = self.protocol.rules[id.index()].place.0.start().line;
                quote!(::core::concat!(::core::file!(), ":", #line))
            }
            None => quote!("a rule of the language's own"),
        }
    }
    /// The name of a relation, for messages.
    pub fn name(&self, ix: RelIx) -> &'a str {
        &self.rel(ix).name
    }
    /// Adds a field to the node.
    pub fn add_field(&self, name: &Ident, ty: TokenStream) {
        self.fields.borrow_mut().insert(name.to_string(), ty);
    }
}

/// The local that refers to a slot's value.
pub fn slot(slot: Slot) -> Ident {
    format_ident!("__v{}", slot.0)
}

/// The type of a variable, if it is certain enough to be annotated.
pub fn annotated_type(vars: &[Variable], slot: Slot) -> Option<&TokenStream> {
    vars.get(slot.index()).filter(|var| var.sure)?.ty.as_ref().map(|ty| ty.stream())
}

/// The span at which errors about a slot are reported.
pub fn slot_span(vars: &[Variable], slot: Slot) -> Span {
    vars.get(slot.index()).map_or_else(Span::call_site, |v| v.place.0)
}

/// The span of the first token, at which errors about all of `tokens` are reported (joining spans is not stable). It
/// resolves names as generated code does.
pub fn begin(tokens: &TokenStream) -> Span {
    let here = Span::call_site();
    tokens.clone().into_iter().next().map_or(here, |token| token.span().resolved_at(here))
}

/// The span of a type's name, without its path and generic arguments.
pub fn name_of(ty: &TokenStream) -> Span {
    let here = Span::call_site();
    let path = ty.clone().into_iter().take_while(|t| !matches!(t, TokenTree::Punct(p) if p.as_char() == '<'));
    let names = path.filter(|t| matches!(t, TokenTree::Ident(_)));
    names.last().map_or_else(|| begin(ty), |name| name.span().resolved_at(here))
}

/// Gives all `tokens` the span `span`, so that errors in them point at the user's code.
pub fn blamed(tokens: TokenStream, span: Span) -> TokenStream {
    tokens
        .into_iter()
        .map(|token| match token {
            TokenTree::Group(group) => {
                let mut inner = Group::new(group.delimiter(), blamed(group.stream(), span));
                inner.set_span(span);
                TokenTree::Group(inner)
            }
            mut other => {
                other.set_span(span);
                other
            }
        })
        .collect()
}

/// Wraps `tokens` in a block with the span `span`. The tokens keep their own spans.
pub fn block(tokens: TokenStream, span: Span) -> TokenStream {
    let mut block = Group::new(proc_macro2::Delimiter::Brace, tokens);
    block.set_span(span);
    TokenTree::Group(block).into()
}

/// Renames repeated variables in a pattern, because Rust cannot bind a name twice. Also returns the name of each
/// occurrence.
pub fn distinct(pattern: &ir::NestedPattern) -> (TokenStream, Vec<Ident>) {
    #[derive(Default)]
    struct Rename {
        names: Vec<Ident>,
        /// How often each variable has been bound. All alternatives of `a | b` start from the same count.
        seen: std::collections::BTreeMap<String, usize>,
    }
    impl VisitMut for Rename {
        fn visit_pat_ident_mut(&mut self, p: &mut syn::PatIdent) {
            if !anabranch_lang::expr::is_constant(&p.ident) || p.subpat.is_some() {
                let seen = self.seen.entry(p.ident.to_string()).or_default();
                if *seen > 0 {
                    p.ident = quote::format_ident!("__again{}_{}", *seen, p.ident);
                }
                *seen += 1;
                self.names.push(p.ident.clone());
            }
            visit_mut::visit_pat_ident_mut(self, p);
        }
        fn visit_pat_or_mut(&mut self, p: &mut syn::PatOr) {
            let before = self.seen.clone();
            for case in &mut p.cases {
                self.seen.clone_from(&before);
                self.visit_pat_mut(case);
            }
        }
        fn visit_field_pat_mut(&mut self, p: &mut syn::FieldPat) {
            p.colon_token.get_or_insert_default();
            self.visit_pat_mut(&mut p.pat);
        }
        fn visit_expr_mut(&mut self, _: &mut syn::Expr) {}
    }
    let parsed =
        syn::parse::Parser::parse2(syn::Pat::parse_multi_with_leading_vert, pattern.tokens.stream().clone());
    let (mut parsed, mut rename) = (parsed.expect("it was read as a pattern"), Rename::default());
    rename.visit_pat_mut(&mut parsed);
    (quote!(#parsed), rename.names)
}

/// An identifier, raw if it must be.
pub fn ident(name: &str) -> Ident {
    syn::parse_str::<Ident>(name).unwrap_or_else(|_| Ident::new_raw(name, Span::call_site()))
}

/// Whether a type is an integer type, after resolving the protocol's aliases.
fn is_integer(protocol: &ir::Protocol, ty: &ir::Tokens) -> bool {
    INTEGERS.contains(&&*resolved(protocol, ty))
}

/// The text of a type, or of the type that it is an alias of.
pub fn resolved(protocol: &ir::Protocol, ty: &ir::Tokens) -> String {
    let mut text = ty.stream().to_string();
    for _ in &protocol.aliases {
        let Some(alias) = protocol.aliases.iter().find(|alias| alias.name == text) else { break };
        text = alias.ty.stream().to_string();
    }
    text
}

/// Whether a type is made only of built-in types that own no memory, and of the types named `also`.
pub fn consists_of_scalars(protocol: &ir::Protocol, ty: &ir::Tokens, also: &[&str]) -> bool {
    const SCALARS: [&str; 6] = ["bool", "Id", "Req", "Duration", "Option", "Result"];
    let mut names = BTreeSet::new();
    anabranch_lang::expr::idents(ty.stream(), &mut names);
    names.iter().all(|name| match protocol.aliases.iter().find(|alias| alias.name == *name) {
        Some(alias) => consists_of_scalars(protocol, &alias.ty, also),
        None => {
            [INTEGERS, &SCALARS, also].iter().any(|known| known.contains(&name.as_str()))
                || protocol.roles.iter().any(|role| role.name == *name)
        }
    })
}
