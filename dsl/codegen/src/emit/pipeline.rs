//! Generates pipelines, which are nested loops around rule heads.

use super::context::Cx;
use super::heads::Mode;
use crate::analysis::containers::Kind;
use crate::analysis::plan::{accesses, slots};
use crate::analysis::shared::{holds_shared, shared_var};
use crate::analysis::storage::{AccessPath, Accumulator, Shape};
use crate::tokens::{annotated_type, begin, event_field, field, field_ref, slot, slot_span};
use anabranch_lang::plan::lower::is_event;
use anabranch_lang::plan::{
    Access, Class, Col, Emit, IndexIx, Op, PExpr, Pipeline, RelIx, RolePlan, Source, Start, Tail, Variable,
    Version,
};
use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote, quote_spanned};

impl Cx<'_> {
    /// A pipeline as statements. With [`Source::Change`], the row is the local `__r`.
    pub fn pipeline(&self, p: &Pipeline, mode: Mode) -> TokenStream {
        self.direct.set(mode == Mode::Step && self.puts_directly(p));
        self.start.set(match &p.start {
            Start::Rows { rel, .. } => Some(*rel),
            Start::Unit => None,
        });
        self.weighted.set(mode == Mode::Delta);
        let mut p = p.clone();
        // With a single head, move all operations into its tail.
        if let [tail] = &mut p.tails[..] {
            tail.ops.splice(0..0, p.ops.drain(..));
        }
        let outer = if mode == Mode::Step { take_invariant(self.plan, &mut p) } else { Vec::new() };
        let out = self.ops(&p.vars, &outer, &[], self.whole_pipeline(&p, mode));
        self.weighted.set(false);
        self.start.set(None);
        self.direct.set(false);
        let (indexes, hoisted) = (self.build_read_indexes(), self.hoisted.take());
        quote!(#indexes #hoisted #out)
    }

    /// Whether a pipeline inserts into tables while nothing borrows the node. This holds if its start rows can be moved
    /// out of the node, and each probe either tests for existence or yields one row that is cheap to copy.
    fn puts_directly(&self, p: &Pipeline) -> bool {
        let puts =
            |t: &&anabranch_lang::plan::Tail| matches!(&t.emit, Emit::Row { rel, .. } if self.is_table(*rel));
        let start = match &p.start {
            Start::Unit => None,
            Start::Rows { rel, source: Source::New, .. } => Some(*rel),
            Start::Rows { rel, source: Source::All, .. } => match self.store(*rel).shape {
                Shape::Event { .. } => Some(*rel),
                _ => return false,
            },
            Start::Rows { source: Source::Change, .. } => return false,
        };
        if p.tails.iter().filter(puts).count() == 0 {
            return false;
        }
        let ops = p.ops.iter().chain(p.tails.iter().filter(puts).flat_map(|t| &t.ops));
        let apart = accesses(p).all(|rel| Some(rel) != start);
        apart
            && ops.into_iter().all(|op| match op {
                Op::If(_) | Op::Let(..) | Op::For(..) | Op::Absent(_) => true,
                Op::Probe(a) if a.once => true,
                Op::Probe(a) => self.gives_a_copy(a),
            })
    }
    fn gives_a_copy(&self, a: &Access) -> bool {
        let (stored, relation) = (self.store(a.rel), self.rel(a.rel));
        match &stored.shape {
            Shape::Instances(_) => true,
            Shape::Event { .. } => false,
            Shape::State { .. } if a.range.is_some() => false,
            Shape::State { .. } if a.version != Version::Now => a.version == Version::Old,
            Shape::State { .. } => match stored.access_path(relation, a.index) {
                AccessPath::Index(p) => match p.kind {
                    Kind::Set => true,
                    Kind::Map => p.rest.iter().all(|&c| self.is_copy(&relation.columns[c])),
                    _ => false,
                },
                _ => false,
            },
        }
    }

    fn whole_pipeline(&self, p: &Pipeline, mode: Mode) -> TokenStream {
        let start = format_ident!("__r");
        let columns: Vec<TokenStream> = match &p.start {
            Start::Unit => vec![],
            Start::Rows { cols, .. } => (0..cols.len()).map(|i| field_ref(&start, i)).collect(),
        };
        // The declarations for multicasts, each before an operation that all tails share.
        let mut shared = Vec::new();
        let tails = p.tails.iter().map(|tail| {
            self.blamed.set(tail.rule.or(p.rule));
            if let Some(broadcast) = self.broadcast(p, tail, &columns, mode) {
                return broadcast;
            }
            let multicast = receivers_loop(p, tail).map(|at| (at, self.fresh("encoded")));
            let emit = self.attempt(|| match (&tail.emit, &multicast) {
                (Emit::Send { rel, args, to }, Some((_, encoded))) => {
                    self.send(&p.vars, *rel, args, to, Some(encoded))
                }
                _ => self.emit(&p.vars, tail, mode, self.gives_distinct(p, tail, 8)),
            });
            let mut own = Vec::new();
            if let Some((at, encoded)) = multicast {
                match at.checked_sub(p.ops.len()) {
                    Some(at) => own.push((at, encoded)),
                    None => shared.push((at, encoded)),
                }
            }
            let fired = self.fired(tail);
            let body = self.ops_with_multicasts(&p.vars, &tail.ops, &columns, &own, quote!(#fired #emit));
            quote!({ #body })
        });
        let inner = quote!(#(#tails)*);
        self.blamed.set(p.rule.or_else(|| p.tails.first()?.rule));
        let body = self.ops_with_multicasts(&p.vars, &p.ops, &columns, &shared, inner);
        match &p.start {
            Start::Unit => quote!({ #body }),
            Start::Rows { rel, source, .. } => {
                self.rows(p, *rel, *source, &start, self.bind_start(p, &columns, body))
            }
        }
    }

    /// Wraps `inner` in code that matches the start row of a pipeline, given a reference to each column.
    pub(crate) fn bind_start(
        &self,
        p: &Pipeline,
        columns: &[TokenStream],
        inner: TokenStream,
    ) -> TokenStream {
        let Start::Rows { rel, cols, .. } = &p.start else { return inner };
        // Bind variables first, because the comparisons may use them.
        let (checks, binds): (Vec<_>, Vec<_>) =
            cols.iter().enumerate().partition(|(_, c)| matches!(c, Col::Check(_) | Col::Same(_)));
        let is_shared = &|c| self.is_shared(*rel, c);
        let inner = self.bind(&p.vars, &checks, columns, is_shared, inner);
        self.bind(&p.vars, &binds, columns, is_shared, inner)
    }

    /// Generates a prefetch pass over the start rows. It looks up the keys that the pipeline will insert or probe in
    /// large tables. The cache misses of many rows then overlap, which they rarely do when whole rules run.
    fn warm(&self, p: &Pipeline, row: &Ident, list: &TokenStream) -> TokenStream {
        let Start::Rows { rel: start, cols, .. } = &p.start else { return quote!() };
        let column =
            |s: &anabranch_lang::plan::Slot| cols.iter().position(|c| matches!(c, Col::Bind(x) if x == s));
        let mut fields = std::collections::BTreeSet::new();
        let mut loops = quote!();
        let mut look = |rel: RelIx, values: &[(usize, usize)]| {
            let Shape::State { indexes, .. } = &self.store(rel).shape else { return };
            let Some(first) = indexes.first() else { return };
            let is_alike = |v: &&(usize, usize)| self.is_shared(rel, v.0) == self.is_shared(*start, v.1);
            let place =
                |c: &usize| values.iter().find(|v| v.0 == *c).filter(is_alike).map(|v| field_ref(row, v.1));
            let Some(key) = first.prefix.iter().map(place).collect::<Option<Vec<_>>>() else { return };
            if first.kind == Kind::One || key.is_empty() || !fields.insert(first.whole().to_string()) {
                return;
            }
            let storage = first.read();
            loops.extend(quote! {
                if #storage.is_large() {
                    let mut __there = 0usize;
                    for #row in #list.iter() {
                        __there += #storage.warm(&(#(::core::clone::Clone::clone(#key),)*));
                    }
                    ::core::hint::black_box(__there);
                }
            });
        };
        for op in p.ops.iter().chain(p.tails.iter().flat_map(|t| &t.ops)) {
            if let Op::Probe(a) | Op::Absent(a) = op
                && a.version == Version::Now
            {
                let known = a.cols.iter().enumerate().filter_map(|(c, col)| match col {
                    Col::Check(PExpr::Var(s)) => Some((c, column(s)?)),
                    _ => None,
                });
                look(a.rel, &known.collect::<Vec<_>>());
            }
        }
        for tail in &p.tails {
            if let Emit::Row { rel, args } = &tail.emit
                && self.is_table(*rel)
            {
                let known = args.iter().enumerate().filter_map(|(c, arg)| match arg {
                    PExpr::Var(s) => Some((c, column(s)?)),
                    _ => None,
                });
                look(*rel, &known.collect::<Vec<_>>());
            }
        }
        loops
    }

    /// The outermost loop.
    fn rows(&self, p: &Pipeline, rel: RelIx, source: Source, row: &Ident, body: TokenStream) -> TokenStream {
        let stored = self.store(rel);
        match (source, &stored.shape) {
            (Source::Change, _) => quote!({ #body }),
            (Source::New, _) if self.direct.get() => {
                let news = field("n", rel);
                quote! {
                    let __news = ::core::mem::take(&mut self.#news);
                    for #row in __news.appeared() { #body }
                    self.#news = __news;
                }
            }
            (Source::New, _) => {
                let news = field("n", rel);
                quote!(for #row in self.#news.appeared() { #body })
            }
            (Source::All, Shape::Event { set }) if self.direct.get() => {
                let events = event_field(rel);
                let slice = if *set { quote!(.as_slice()) } else { quote!() };
                let warm = self.warm(p, row, &quote!(__list #slice));
                quote! {
                    let __list = ::core::mem::take(&mut self.#events);
                    #warm
                    for #row in __list #slice.iter() { #body }
                    self.#events = __list;
                }
            }
            (Source::All, Shape::Event { set }) => {
                let events = event_field(rel);
                let slice =
                    if *set { quote!(self.#events.as_slice().iter()) } else { quote!(self.#events.iter()) };
                quote!(for #row in #slice { #body })
            }
            (Source::All, _) => {
                // A scan of state reassembles the rows from an index.
                let known = [];
                let rows = match &stored.shape {
                    Shape::Instances(_) => self.candidates(rel, Version::Now, IndexIx(0), &known),
                    _ => self.rows_by_path(
                        rel,
                        stored.scan().expect("a scanned relation has storage"),
                        &known,
                        false,
                    ),
                };
                let columns = &rows.columns;
                rows.open(quote!(let #row = &(#(::core::clone::Clone::clone(#columns),)*); #body))
            }
        }
    }

    /// Whether a tail emits distinct rows. This requires that the event lists that it reads have no duplicates.
    fn gives_distinct(&self, p: &Pipeline, tail: &Tail, depth: usize) -> bool {
        let lists = anabranch_lang::plan::facts::distinct::events(self.plan, p, tail);
        tail.distinct
            && !matches!(p.start, Start::Rows { source: Source::Change, .. })
            && lists.into_iter().all(|rel| self.rows_distinct(rel, depth))
    }
    /// Whether a relation's list has no duplicates. The plan may leave duplicates that have no observable effect.
    fn rows_distinct(&self, rel: RelIx, depth: usize) -> bool {
        use anabranch_lang::plan::InputKind as I;
        match (&self.store(rel).shape, &self.rel(rel).class) {
            (Shape::Event { set: true }, _) => true,
            (_, Class::Input(I::Start | I::Request { .. } | I::Timer { .. })) => true,
            (_, Class::Event { aggregate: None }) if depth > 0 => {
                let mut writers = 0;
                let distinct = self.uses.heads(rel).iter().all(|&(q, tail)| match q.tails[tail].emit {
                    Emit::Next { .. } => false,
                    Emit::Row { .. } => {
                        writers += 1;
                        self.gives_distinct(q, &q.tails[tail], depth - 1)
                    }
                    _ => true,
                });
                distinct && writers == 1
            }
            _ => false,
        }
    }

    /// Wraps `inner` in the operations `ops`.
    pub fn ops(
        &self,
        vars: &[Variable],
        ops: &[Op],
        start: &[TokenStream],
        inner: TokenStream,
    ) -> TokenStream {
        self.ops_with_multicasts(vars, ops, start, &[], inner)
    }

    /// Like `ops`, and declares an `Encoded` for each multicast, before the operation with the given index.
    fn ops_with_multicasts(
        &self,
        vars: &[Variable],
        ops: &[Op],
        start: &[TokenStream],
        multicasts: &[(usize, Ident)],
        inner: TokenStream,
    ) -> TokenStream {
        ops.iter().enumerate().rev().fold(inner, |inner, (at, op)| {
            let encoded =
                multicasts.iter().filter(|multicast| multicast.0 == at).map(|multicast| &multicast.1);
            let code = self.attempt(|| self.op(vars, op, start, inner));
            quote!(#(let mut #encoded = __core::code::Encoded::default();)* #code)
        })
    }

    fn op(&self, vars: &[Variable], op: &Op, start: &[TokenStream], inner: TokenStream) -> TokenStream {
        match op {
            Op::Probe(access) if access.once => {
                let exists = self.exists(vars, access, start);
                quote!(if #exists { #inner })
            }
            Op::Probe(access) => self.access(vars, access, start, inner),
            Op::Absent(access) => {
                let exists = self.exists(vars, access, start);
                quote!(if !(#exists) { #inner })
            }
            Op::If(e) => {
                let value = self.value(vars, e);
                quote!(if #value { #inner })
            }
            // Patterns match by reference, so nothing is copied for them.
            Op::Let(col, PExpr::Var(s)) if !matches!(col, Col::Bind(_)) => {
                let name = slot(*s);
                self.bind(vars, &[(0, col)], &[quote!(#name)], &|_| holds_shared(vars, *s), inner)
            }
            Op::Let(col, e) => {
                let shared = if let Col::Bind(s) = col { shared_var(vars, *s) } else { None };
                let value = shared.map_or_else(|| self.value(vars, e), |ty| self.value_as(vars, e, ty));
                let name = self.fresh("x");
                let bound = self.bind(vars, &[(0, col)], &[quote!(&#name)], &|_| shared.is_some(), inner);
                let ty = match col {
                    Col::Bind(s) => annotated_type(vars, *s).map(|ty| quote!(: #ty)),
                    _ => None,
                };
                quote!({ let #name #ty = #value; #bound })
            }
            Op::For(col, e) => {
                let (mut name, value) = (self.fresh("x"), self.items(vars, e));
                // If the value is not iterable, the error must point at the user's code.
                let place = match e {
                    PExpr::Rust(e) => begin(e.expr.tokens.stream()),
                    PExpr::Var(s) => slot_span(vars, *s),
                    PExpr::Found(..) | PExpr::Missing(_) | PExpr::Sound(_) => name.span(),
                };
                name.set_span(place);
                let bound = self.bind(vars, &[(0, col)], &[quote!(&#name)], &|_| false, inner);
                let typed = match col {
                    Col::Bind(s) => {
                        annotated_type(vars, *s).map(|ty| quote_spanned!(place=> let _: &#ty = &#name;))
                    }
                    _ => None,
                };
                quote_spanned!(place=> for #name in #value { #typed #bound })
            }
        }
    }

    /// If a tail sends the same message to all instances, generates a broadcast that encodes it once.
    fn broadcast(
        &self,
        p: &Pipeline,
        tail: &anabranch_lang::plan::Tail,
        start: &[TokenStream],
        mode: Mode,
    ) -> Option<TokenStream> {
        let Emit::Send { rel, args, to: PExpr::Var(to) } = &tail.emit else { return None };
        if !matches!(mode, Mode::Step | Mode::Fix) || self.compared(*rel) {
            return None;
        }
        let (last, before) = tail.ops.split_last()?;
        let Op::Probe(Access { rel: instances, cols, exclude_start: false, .. }) = last else { return None };
        let Class::Instances(role) = &self.rel(*instances).class else { return None };
        // A part has the instances of the role that it was split from.
        let family = |role: anabranch_lang::ir::RoleId| self.protocol.family(role);
        let receiver = self.protocol.relation(*rel).role.map(family);
        if !matches!(&cols[..], [Col::Bind(s)] if s == to) || Some(family(*role)) != receiver {
            return None;
        }
        if args.iter().any(|a| slots(a).contains(to)) {
            return None;
        }
        let fired = self.fired(tail);
        let send = self.attempt(|| self.send_all(&p.vars, *rel, args));
        let body = self.ops(&p.vars, before, start, quote!(#fired #send));
        Some(quote!({ #body }))
    }

    /// The accumulator of a view.
    pub(crate) fn accumulator(&self, rel: RelIx) -> Accumulator {
        match &self.store(rel).shape {
            Shape::State { accumulator, .. } => *accumulator,
            _ => Accumulator::None,
        }
    }
}

/// If a tail sends one message in a loop, to varying receivers, returns the index of that loop among the operations of
/// the pipeline and the tail.
fn receivers_loop(p: &Pipeline, tail: &Tail) -> Option<usize> {
    let Emit::Send { args, .. } = &tail.emit else { return None };
    let (used, ops) =
        (Vec::from_iter(args.iter().flat_map(slots)), Vec::from_iter(p.ops.iter().chain(&tail.ops)));
    let binds_argument = |col: &Col| match col {
        Col::Bind(s) => used.contains(s),
        Col::Match(_, slots) => slots.iter().any(|(s, is_bound)| *is_bound && used.contains(s)),
        Col::Skip | Col::Check(_) | Col::Same(_) => false,
    };
    let last = ops.iter().rposition(|op| match op {
        Op::Probe(a) | Op::Absent(a) => a.cols.iter().any(binds_argument),
        Op::Let(col, _) | Op::For(col, _) => binds_argument(col),
        Op::If(_) => false,
    });
    let is_loop =
        |at: &usize| matches!(ops[*at], Op::For(..) | Op::Probe(Access { once: false, unique: false, .. }));
    (last.map_or(0, |last| last + 1)..ops.len()).find(is_loop)
}

/// Removes and returns the loop-invariant accesses that have at most one match, such as `next(n)` on a variable or
/// `!leader(_)`. They run once, outside the loop. No access moves past an expression, which may report an error or
/// generate a value.
fn take_invariant(plan: &RolePlan, p: &mut Pipeline) -> Vec<Op> {
    let is_plain =
        |cols: &[Col]| !cols.iter().any(|col| matches!(col, Col::Check(e) if !matches!(e, PExpr::Var(_))));
    if !matches!(&p.start, Start::Rows { cols, source: Source::All | Source::New, .. } if is_plain(cols)) {
        return Vec::new();
    }
    let ops = if let [tail] = &mut p.tails[..] { &mut tail.ops } else { &mut p.ops };
    let plain =
        ops.iter().take_while(|op| matches!(op, Op::Probe(a) | Op::Absent(a) if is_plain(&a.cols))).count();
    // Reading old rows collects all of them, so defer that until a row needs them.
    let is_free = |a: &Access| {
        (a.unique || a.version == Version::Now)
            && a.cols.iter().all(|col| matches!(col, Col::Skip | Col::Bind(_)))
    };
    let is_invariant = |op: &mut Op| match op {
        // An event's list may hold its only row twice.
        Op::Probe(a) => (a.once || a.unique && !is_event(&plan.relation(a.rel).class)) && is_free(a),
        Op::Absent(a) => is_free(a),
        Op::If(_) | Op::Let(..) | Op::For(..) => false,
    };
    ops.extract_if(..plain, is_invariant).collect()
}
