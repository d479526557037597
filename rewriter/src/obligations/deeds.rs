//! What a rule does, as far as that matters when it runs elsewhere: the one table that all obligations read.

use crate::analysis::{sides, walk};
use anabranch_dsl::ir::{
    AggregateFn, Expr, GroupId, Head, Hole, Literal, Pattern, Place, Protocol, RelId, RelationKind, Rule,
    RuleId, Version,
};
use anabranch_dsl::resolve::types::{INTEGERS, is_everybodys};
use anabranch_dsl::resolve::vars;
use anabranch_dsl::strata::{guarding, head_exprs};
use anabranch_dsl::syntax::cursor::{is_member, is_punct};
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::collections::BTreeSet;
use syn::ext::IdentExt as _;

/// What one rule reads, writes, draws, answers, redirects and sends.
pub(crate) struct Deeds<'p> {
    pub rule: &'p Rule,
    /// What it reads, static relations and look-ups too.
    pub reads: Vec<walk::Mention<'p>>,
    /// The relation of the node itself that it writes.
    pub writes: Option<RelId>,
    /// The message that it sends.
    pub sends: Option<RelId>,
    /// The request that it answers; a redirection is an answer too.
    pub answers: Option<RelId>,
    /// It sends the client elsewhere.
    pub redirects: bool,
    /// Where it reads `now_ms()`, which is the same in all rules of a tick.
    pub clock: Option<Place>,
    /// Where it draws `unique()` or `random()`: one value for each binding.
    pub draws: Option<Place>,
    /// The `on` block with whose other rules it shares what the prefix draws.
    pub shares: Option<GroupId>,
    /// The `on` block with whose other rules it does all or nothing: one of them calculates from the prefix what may have no value.
    pub whole: Option<GroupId>,
    /// The types among which it chooses by the tick's seed, hence alike in all rules of a tick. `None` for any, and where it numbers
    /// what the body matches.
    pub lots: Vec<(Option<String>, Place)>,
    /// Where it numbers all bindings of the tick.
    pub numbers: Option<Place>,
    /// Where it tells a node's first tick from others without `start`: by `replaced`, because something is new or not yet old that came of no input, or
    /// because it keeps what holds only until the first input.
    pub starts: Option<Place>,
    /// It does nothing but note that the node was replaced, and no rule sees when that note comes.
    pub notes_loss: bool,
}

impl<'p> Deeds<'p> {
    /// Those of all rules of a protocol.
    pub fn of(p: &'p Protocol) -> Vec<Deeds<'p>> {
        let initial = sides::initial(p);
        let first =
            FirstTick { statics: sides::statics(p), spontaneous: sides::spontaneous(p, &initial), initial };
        walk::ids(p).map(|id| Deeds::of_rule(p, &first, id)).collect()
    }

    /// Whether it does something once for a whole tick, that several ticks would do once each.
    pub fn is_of_tick(&self, p: &Protocol) -> bool {
        self.draws.is_some()
            || self.numbers.is_some()
            || !self.lots.is_empty()
            || self.sends.is_some_and(|rel| p.relation(rel).delivery.once)
    }

    fn of_rule(p: &'p Protocol, first: &FirstTick, id: RuleId) -> Deeds<'p> {
        let rule = &p.rules[id.index()];
        let reads = walk::mentions(rule);
        let drawn = |e: &Expr| takes(e, |h| matches!(h, Hole::Unique | Hole::Random | Hole::NowMs));
        let prefix = rule.on.filter(|(_, n)| walk::body_exprs(&rule.body[..*n]).into_iter().any(drawn));
        let mut deeds = Deeds {
            rule,
            writes: sides::local_head(p, rule),
            sends: matches!(rule.head, Head::Send { .. }).then(|| rule.head.relation()).flatten(),
            answers: matches!(rule.head, Head::Reply { .. } | Head::Refuse { .. } | Head::Redirect { .. })
                .then(|| rule.head.relation())
                .flatten(),
            redirects: matches!(rule.head, Head::Redirect { .. }),
            clock: place(rule, |h| matches!(h, Hole::NowMs)),
            draws: place(rule, |h| matches!(h, Hole::Unique | Hole::Random)),
            shares: prefix.map(|(group, _)| group),
            whole: rule.on.map(|(group, _)| group).filter(|group| all_or_nothing(p, *group)),
            lots: Vec::new(),
            numbers: None,
            starts: first.told(p, rule),
            notes_loss: notes_loss(p, rule),
            reads,
        };
        deeds.lots(p);
        deeds
    }

    /// `choose` and `index`.
    fn lots(&mut self, p: &Protocol) {
        for hole in head_exprs(&self.rule.head).into_iter().flat_map(walk::holes) {
            let Hole::Aggregate(a) = hole else { continue };
            match a.function {
                AggregateFn::Choose => self.lots.push((lot(p, self.rule, &a.args[0]), a.place)),
                AggregateFn::Index | AggregateFn::IndexBy => {
                    self.numbers = Some(a.place);
                    self.lots.push((None, a.place));
                }
                _ => {}
            }
        }
    }
}

/// The type of what a rule chooses among, if no other type's values are chosen like those: 1 is 1 in every type that can hold it.
fn lot(p: &Protocol, rule: &Rule, what: &Expr) -> Option<String> {
    let chosen = |x: &Pattern| matches!(x, Pattern::Var(v) if Some(&v.name) == what.var.as_ref());
    let bound = rule.body.iter().find_map(|literal| match literal {
        Literal::Atom(a) if !a.negated => {
            let column = a.args.iter().position(chosen)?;
            Some(p.relation(a.rel).columns[column].ty.0.to_string())
        }
        _ => None,
    });
    let ty = bound.filter(|ty| is_everybodys(p, ty))?;
    match ty.as_str() {
        "Req" | "Id" => Some(ty),
        number if INTEGERS.contains(&number) => Some("u64".into()),
        _ => None,
    }
}

/// What a node has, and derives, without any input.
struct FirstTick {
    statics: BTreeSet<RelId>,
    initial: BTreeSet<RelId>,
    spontaneous: BTreeSet<RelId>,
}

impl FirstTick {
    /// Where a rule tells a node's first tick from others.
    fn told(&self, p: &Protocol, rule: &Rule) -> Option<Place> {
        let keeps = sides::unprompted(p, rule, &self.initial).is_some_and(|rel| p.relation(rel).is_table());
        // An input in the first tick may hide what the table would have got from a first tick without.
        if keeps && !sides::only_gains(p, rule, &self.statics) {
            return Some(rule.place);
        }
        rule.body.iter().find_map(|literal| self.read(p, literal))
    }

    fn read(&self, p: &Protocol, literal: &Literal) -> Option<Place> {
        let inside = walk::body_mentions(std::slice::from_ref(literal));
        // A join becomes true with the last of its rows.
        let may_hold = |m: &walk::Mention<'_>| m.may_hold(&self.initial);
        let fixed = inside.iter().all(|m| self.statics.contains(&m.rel));
        let first = |m: &&walk::Mention<'_>| {
            let comes = self.spontaneous.contains(&m.rel);
            match m.form {
                _ if m.joined => fixed || comes && inside.iter().all(may_hold),
                walk::Form::Atom { version: Version::New, .. } => comes || self.statics.contains(&m.rel),
                walk::Form::Atom { version: Version::Old, .. } => comes,
                _ => p.roles.iter().any(|role| role.replaced == Some(m.rel)),
            }
        };
        inside.iter().find(first).map(|m| m.place)
    }
}

/// Whether an `on` block does nothing for some matches of its prefix, since one of its rules calculates from that what may have no
/// value.
pub(crate) fn all_or_nothing(p: &Protocol, group: GroupId) -> bool {
    let rules = || p.rules.iter().filter(|r| r.on.is_some_and(|(g, _)| g == group));
    rules().count() > 1 && rules().any(|rule| !guarding(rule).is_empty())
}

/// Whether a rule is `t(..) <= replaced()`, `t` is durable, and read only as it is now. Then it could as well have been written in a
/// tick of its own, before anything else came. If `t` were volatile, that would depend on who has a disk, and on who writes to it
/// first: until then, a node is told again after each crash.
fn notes_loss(p: &Protocol, rule: &Rule) -> bool {
    let ([Literal::Atom(atom)], Head::Now { rel, args }) = (&rule.body[..], &rule.head) else { return false };
    // An id is as good at any time.
    let timeless = !args.iter().any(|e| takes(e, |hole| *hole != Hole::Unique));
    let note = p.role(rule.role).replaced == Some(atom.rel) && !atom.negated && timeless;
    note && p.relation(*rel).is_table() && p.relation(*rel).durable && !seen_to_change(p, *rel)
}

/// Whether some rule reads `old` or `new` of a table, or of what holds as long as its rows do: views, and tables that rules without an
/// event write.
fn seen_to_change(p: &Protocol, table: RelId) -> bool {
    let mut over = BTreeSet::from([table]);
    loop {
        let before = over.len();
        for rule in &p.rules {
            let read = walk::mentions(rule);
            if let Head::Now { rel, .. } = &rule.head
                && read.iter().any(|m| over.contains(&m.rel))
                && !read.iter().any(|m| m.drives(p))
            {
                over.insert(*rel);
            }
        }
        if over.len() == before {
            break;
        }
    }
    let change = |m: &walk::Mention<'_>| {
        over.contains(&m.rel) && (m.joined || m.atom.is_some_and(|atom| atom.version != Version::Now))
    };
    p.rules.iter().any(|rule| walk::mentions(rule).iter().any(change))
}

fn takes(e: &Expr, what: impl Fn(&Hole) -> bool) -> bool {
    walk::holes(e).into_iter().any(what)
}

/// The first expression of a rule with such a hole.
fn place(rule: &Rule, what: impl Fn(&Hole) -> bool + Copy) -> Option<Place> {
    walk::exprs(rule).into_iter().find(|e| takes(e, what)).map(|e| e.place)
}

/// Where a protocol reads what changes when a role is partitioned: the number of a node's partition in its own rules, and
/// how many partitions it has, or which one takes a value, anywhere.
pub(crate) fn counts_partitions(p: &Protocol, role: anabranch_dsl::ir::RoleId) -> Option<(String, Place)> {
    let name = &p.role(role).name;
    let asks = |e: &Expr, own: bool| {
        let mut found = None;
        each(e, &mut |e| found = found.take().or_else(|| partitions(e.tokens.0.clone(), name, own)));
        found.map(|what| (what, e.place))
    };
    let rules = p.rules.iter().flat_map(|r| walk::exprs(r).into_iter().map(move |e| (e, r.role == role)));
    let timers = p.relations.iter().filter_map(|r| match &r.kind {
        RelationKind::Timer(t) => Some((r.role == Some(role), &t.rows)),
        _ => None,
    });
    let rows = timers.flat_map(|(own, rows)| walk::body_exprs(rows).into_iter().map(move |e| (e, own)));
    let rest = anabranch_dsl::check::walk::other_exprs(p).into_iter().map(|e| (e, false));
    rules.chain(rows).chain(rest).find_map(|(e, own)| asks(e, own))
}

/// An expression and those inside of its look-ups and aggregates.
fn each<'e>(e: &'e Expr, see: &mut dyn FnMut(&'e Expr)) {
    see(e);
    for hole in &e.holes {
        match hole {
            Hole::Lookup { args, .. } => args.iter().for_each(|e| each(e, see)),
            Hole::Aggregate(a) => a.args.iter().for_each(|e| each(e, see)),
            Hole::Unique | Hole::NowMs | Hole::Random => {}
        }
    }
}

fn partitions(tokens: TokenStream, role: &str, own: bool) -> Option<String> {
    const HARMLESS: [&str; 8] = ["len", "is_empty", "majority", "at", "of", "after", "iter", "contains"];
    let free = vars::free(&syn::parse2(tokens.clone()).ok()?);
    let uses = |name: &str| free.iter().filter(|f| f.ident.unraw() == name).count();
    if own && uses("partition") > 0 {
        return Some("partition".into());
    }
    let called = methods(tokens, role);
    match called.iter().find(|method| !HARMLESS.contains(&method.as_str())) {
        Some(method) => Some(format!("{role}.{method}")),
        // Whoever is handed the role may ask it.
        None => (uses(role) > called.len()).then(|| role.into()),
    }
}

/// The methods that are called on a name.
fn methods(tokens: TokenStream, name: &str) -> Vec<String> {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    let at = |i: usize| match &tokens[i..] {
        [TokenTree::Group(inner), ..] => methods(inner.stream(), name),
        [TokenTree::Ident(of), _, TokenTree::Ident(method), ..]
            if of == name && !is_member(&tokens, i) && is_punct(tokens.get(i + 1), '.') =>
        {
            vec![method.to_string()]
        }
        _ => Vec::new(),
    };
    (0..tokens.len()).flat_map(at).collect()
}

/// The functions of the user that an expression calls: they must be pure, which only their author knows.
pub(crate) fn functions(e: &Expr) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    each(e, &mut |e| all.extend(syn::parse2(e.tokens.0.clone()).iter().flat_map(functions_in)));
    all
}

/// Whether an expression calls a function of the user, or a method that is not known to take all values; or has an index that nobody looks after.
pub(crate) fn may_panic(e: &Expr) -> bool {
    /// Arithmetic among them has no value where Rust's would panic.
    const HARMLESS: &str = "abs abs_diff after all and_then any as_bytes as_deref as_millis as_ref as_secs as_slice as_str at chain clone cloned \
        collect contains copied count div_ceil div_euclid ends_with enumerate filter filter_map find first flat_map flatten get into into_iter \
        is_empty is_err is_none is_none_or is_ok is_ok_and is_some is_some_and iter last len majority map map_or map_or_else max min \
        next_multiple_of of ok ok_or or or_else position pow rem_euclid rev saturating_add saturating_mul saturating_sub skip starts_with \
        take then then_some to_owned to_string to_vec unwrap_or unwrap_or_default unwrap_or_else wrapping_add wrapping_mul wrapping_sub zip";
    fn within(tokens: TokenStream, mut unwatched: bool) -> bool {
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        (0..tokens.len()).any(|i| match &tokens[i] {
            TokenTree::Ident(name) if i > 0 && is_punct(tokens.get(i - 1), '.') => {
                let round = matches!(tokens.get(i + 1), Some(TokenTree::Group(g)) if g.delimiter() == Delimiter::Parenthesis);
                let name = name.to_string();
                (round || is_punct(tokens.get(i + 1), ':'))
                    && !name.starts_with("checked_")
                    && !HARMLESS.split(' ').any(|known| known == name)
            }
            TokenTree::Group(g) => {
                let index = g.delimiter() == Delimiter::Bracket && i > 0 && !matches!(tokens[i - 1], TokenTree::Punct(_));
                index && unwatched || within(g.stream(), unwatched || g.delimiter() == Delimiter::Brace)
            }
            // A closure begins, or an `||`, or an `if let`.
            token => {
                unwatched |= is_punct(Some(token), '|') || matches!(token, TokenTree::Ident(word) if word == "let");
                false
            }
        })
    }
    let mut found = false;
    each(e, &mut |e| found |= within(e.tokens.0.clone(), false));
    found || !functions(e).is_empty()
}

/// Whether a function of the standard types panics for some arguments.
pub(crate) fn is_partial(function: &syn::Path) -> bool {
    let names: Vec<String> = function.segments.iter().rev().map(|s| s.ident.to_string()).collect();
    match &names[..] {
        [name, of, ..] if of == "Duration" => {
            matches!(
                name.as_str(),
                "new" | "from_mins" | "from_hours" | "from_nanos_u128" | "from_secs_f32" | "from_secs_f64"
            )
        }
        [name, _, ..] => name == "with_capacity",
        _ => false,
    }
}

/// The same as [`functions`], of plain Rust.
pub(crate) fn functions_in(e: &syn::Expr) -> BTreeSet<String> {
    struct Calls(BTreeSet<String>);
    /// Methods whose last argument is a function, as in `and_then(draw)`.
    const TAKE_ONE: &str = "all and_then any filter filter_map flat_map fold is_none_or is_ok_and is_some_and map map_err map_or \
        map_or_else max_by_key min_by_key ok_or_else or_else position reduce sort_by_key then unwrap_or_else";
    impl Calls {
        fn note(&mut self, function: &syn::Expr) {
            let syn::Expr::Path(p) = function else { return };
            let names: Vec<String> = p.path.segments.iter().map(|s| s.ident.to_string()).collect();
            // Constructors, and what the types of every protocol offer.
            let known = names.last().is_some_and(|last| last.starts_with(char::is_uppercase))
                || matches!(names.first().map(String::as_str), Some("Bytes" | "String" | "Duration" | "Vec"));
            if !known || is_partial(&p.path) {
                self.0.insert(names.join("::"));
            }
        }
    }
    impl<'a> syn::visit::Visit<'a> for Calls {
        fn visit_expr_call(&mut self, call: &'a syn::ExprCall) {
            self.note(&call.func);
            syn::visit::visit_expr_call(self, call);
        }
        fn visit_expr_method_call(&mut self, call: &'a syn::ExprMethodCall) {
            if let Some(last) =
                call.args.last().filter(|_| TAKE_ONE.split(' ').any(|name| call.method == name))
            {
                self.note(last);
            }
            syn::visit::visit_expr_method_call(self, call);
        }
        fn visit_expr_macro(&mut self, m: &'a syn::ExprMacro) {
            let name = m.mac.path.segments.last().map(|s| s.ident.to_string()).unwrap_or_default();
            if !matches!(name.as_str(), "matches" | "format" | "vec") {
                self.0.insert(format!("{name}!"));
                return;
            }
            // What is no expression there (a pattern of `matches!`) calls nothing.
            let tokens: Vec<_> = m.mac.tokens.clone().into_iter().collect();
            let comma = |t: &proc_macro2::TokenTree| matches!(t, proc_macro2::TokenTree::Punct(p) if p.as_char() == ',');
            for part in tokens.split(comma) {
                if let Ok(parsed) = syn::parse2::<syn::Expr>(part.iter().cloned().collect()) {
                    syn::visit::Visit::visit_expr(self, &parsed);
                }
            }
        }
    }
    let mut calls = Calls(BTreeSet::new());
    syn::visit::Visit::visit_expr(&mut calls, e);
    calls.0
}
