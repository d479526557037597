//! The constants that a program mentions.

use crate::durations::unit_ms;
use anabranch_core::data::Bytes;
use anabranch_core::value::Value;
use anabranch_lang::ir::query;
use anabranch_lang::ir::visit::Visit;
use anabranch_lang::ir::{Constant, Head, Literal, NestedPattern, Pattern, Protocol, RelationKind, Rule};
use anabranch_lang::token::cursor::is_member;
use proc_macro2::{TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The offsets from the start of a run, in milliseconds, of the deadlines that clients send.
pub(super) const AHEAD_MS: [u64; 3] = [200, 700, 2000];

/// The literals in a program's rules, timers, initial values and parameters. Properties are excluded: they only
/// observe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Constants {
    /// Integers, also negative ones.
    pub(crate) ints: BTreeSet<i128>,
    /// Strings.
    pub(crate) strs: BTreeSet<String>,
    /// Durations.
    pub durations: BTreeSet<Duration>,
    /// Byte strings.
    pub bytes: BTreeSet<Bytes>,
    /// For each enum, the variants that rules construct or match, with their number of fields: `Command::Put(k, v)`.
    pub variants: BTreeMap<String, BTreeMap<String, usize>>,
    /// Whether rules read the clock, and so may compare an argument with it.
    pub clock: bool,
    /// The names of variables and columns that bound a range in a `for`. Such an argument determines a number of rows.
    pub(crate) lengths: BTreeSet<String>,
    /// Params that are numbers, or durations in milliseconds.
    params: BTreeMap<String, i128>,
    /// The factors by which names are multiplied: 1000 in `ttl * 1000` and in `Duration::from_secs(ttl)`.
    factors: BTreeSet<(String, i128)>,
}

impl Constants {
    /// Collects the constants of a program.
    pub fn of(protocol: &Protocol) -> Constants {
        Constants::default().and(protocol)
    }

    /// Adds the constants of another program.
    pub fn and(self, protocol: &Protocol) -> Constants {
        let mut out = self;
        for rule in &protocol.rules {
            // Skip the text of refusals and alarms. No rule compares with it, and as an argument it would look like an
            // error.
            let head = rule.head.relation().map(|rel| protocol.relation(rel).name.as_str());
            let is_message =
                matches!(rule.head, Head::Refuse { .. }) || matches!(head, Some("alarm" | "warning"));
            for expr in if is_message { query::body_exprs(&rule.body) } else { query::exprs(rule) } {
                out.expr(expr);
            }
            out.patterns(&rule.body);
            let ranges = rule.body.iter().filter_map(|literal| match literal {
                Literal::For(_, e) if e.tokens.stream().to_string().contains("..") => Some(&e.vars),
                _ => None,
            });
            for name in ranges.flatten() {
                out.lengths.insert(name.clone());
                for (atom, _) in query::atoms(&rule.body) {
                    let columns = atom.args.iter().zip(&protocol.relation(atom.rel).columns);
                    let bound = columns.filter(|(arg, _)| matches!(arg, Pattern::Var(v) if v.name == *name));
                    out.lengths.extend(bound.map(|(_, column)| column.name.clone()));
                }
            }
        }
        for relation in &protocol.relations {
            match &relation.kind {
                RelationKind::Var(Some(first)) => out.expr(first),
                RelationKind::Timer(timer) => {
                    query::body_exprs(&timer.rows).into_iter().for_each(|e| out.expr(e));
                    out.patterns(&timer.rows);
                }
                _ => {}
            }
        }
        for param in &protocol.params {
            let number = match &param.default {
                Some(Constant::Rust(tokens)) => {
                    out.tokens(tokens.stream().clone());
                    product(&Vec::from_iter(tokens.stream().clone())).1
                }
                Some(Constant::Millis(ms)) => {
                    out.durations.insert(Duration::from_millis(*ms));
                    Some((*ms).into())
                }
                None => None,
            };
            out.params.extend(number.map(|n| (param.name.clone(), n)));
        }
        protocol.rules.iter().for_each(|rule| out.texts(protocol, rule));
        out
    }

    /// If a rule inspects a string, adds strings that contain the rule's literals, and strings whose lengths are its
    /// numbers.
    fn texts(&mut self, protocol: &Protocol, rule: &Rule) {
        const LONGEST: i128 = 1024;
        let atoms = query::atoms(&rule.body);
        for (arg, column) in
            atoms.iter().flat_map(|(a, _)| a.args.iter().zip(&protocol.relation(a.rel).columns))
        {
            let ty = column.ty.stream().to_string();
            let (Pattern::Var(var), "String" | "Bytes") = (arg, ty.as_str()) else { continue };
            for e in query::exprs(rule).into_iter().filter(|e| e.vars.contains(&var.name)) {
                let (text, mut own, mut words) =
                    (e.tokens.stream().to_string(), Constants::default(), BTreeSet::new());
                own.expr(e);
                anabranch_lang::expr::idents(e.tokens.stream(), &mut words);
                let calls = |method: &str| text.contains(&format!("{} . {method}", var.name));
                let numbers = own.ints.iter().chain(words.iter().filter_map(|word| self.params.get(word)));
                let lengths =
                    numbers.filter(|n| calls("len") && (0..=LONGEST).contains(*n)).flat_map(|n| [*n, n + 1]);
                let long = lengths.map(|n| "a".repeat(n as usize));
                if ty == "Bytes" {
                    self.bytes.extend(long.map(Bytes::from));
                    continue;
                }
                self.strs.extend(long);
                if ["starts_with", "ends_with", "contains", "strip_", "split", "find"].into_iter().any(calls)
                {
                    self.strs
                        .extend(own.strs.iter().flat_map(|part| [format!("{part}a"), format!("a{part}")]));
                    self.strs.insert("ab".into());
                }
            }
        }
    }

    /// The time spans in milliseconds that rules may compare with, in ascending order. Empty if rules do not read the
    /// clock.
    pub fn spans(&self) -> Vec<u64> {
        const YEAR: u64 = 366 * 86_400_000;
        let durations = self.durations.iter().map(|d| d.as_millis().try_into().unwrap_or(0));
        let scaled = self.factors.iter().filter_map(|(name, by)| self.params.get(name)?.checked_mul(*by));
        let ints = self.ints.iter().copied().chain(scaled).map(|n| n.try_into().unwrap_or(0));
        let all = durations.chain(ints).chain(AHEAD_MS).filter(|ms| self.clock && (10..=YEAR).contains(ms));
        all.collect::<BTreeSet<u64>>().into_iter().collect()
    }

    /// The pauses to try: zero, and one that outlasts all [spans](Constants::spans) if there are any.
    pub fn pauses(&self) -> Vec<u64> {
        [0].into_iter().chain(self.spans().pop().map(|span| span + 1)).collect()
    }

    /// Adds the parameters that a deployment sets.
    pub fn set(&mut self, params: &BTreeMap<String, Value>) {
        for (name, value) in params {
            self.add(value);
            if let Value::Int(n) = value {
                self.params.insert(name.clone(), *n);
            }
        }
    }

    /// Adds the parts of a value.
    fn add(&mut self, value: &Value) {
        match value {
            Value::Int(n) => drop(self.ints.insert(*n)),
            Value::Duration(d) => drop(self.durations.insert(*d)),
            Value::Str(s) => drop(self.strs.insert(s.to_string())),
            Value::Bytes(b) => drop(self.bytes.insert(b.clone())),
            Value::Tuple(items) | Value::List(items) | Value::Variant(_, _, items) => {
                items.iter().for_each(|item| self.add(item));
            }
            Value::Option(Some(item)) => self.add(item),
            _ => {}
        }
    }

    fn expr(&mut self, expr: &anabranch_lang::ir::Expr) {
        use anabranch_lang::ir::Hole;
        self.tokens(expr.tokens.stream().clone());
        for hole in &expr.holes {
            match hole {
                Hole::Lookup { args, .. } => args.iter().for_each(|e| self.expr(e)),
                Hole::Aggregate(a) => a.args.iter().for_each(|e| self.expr(e)),
                Hole::NowMs => self.clock = true,
                Hole::Unique | Hole::Random => {}
            }
        }
    }

    fn patterns(&mut self, body: &[Literal]) {
        struct Nested<'c>(&'c mut Constants);
        impl Visit<'_> for Nested<'_> {
            fn pattern(&mut self, pattern: &Pattern) {
                if let Pattern::Nested(NestedPattern { tokens, .. }) = pattern {
                    self.0.tokens(tokens.stream().clone());
                }
            }
            fn expr(&mut self, _: &anabranch_lang::ir::Expr) {}
        }
        Nested(self).body(body);
    }

    /// Records the factor by which the names in a product are multiplied.
    fn scale(&mut self, term: &[TokenTree], unit: u64) {
        let (names, by) = product(term);
        let by = by.unwrap_or(1).saturating_mul(unit.into());
        self.factors.extend(names.into_iter().filter(|_| by > 1).map(|name| (name, by)));
    }

    /// Adds the constants in a stream of Rust tokens.
    pub(crate) fn tokens(&mut self, tokens: TokenStream) {
        let all: Vec<TokenTree> = tokens.into_iter().collect();
        let is = |i: usize, c: char| matches!(all.get(i), Some(TokenTree::Punct(p)) if p.as_char() == c);
        let ends_term =
            |token: &TokenTree| matches!(token, TokenTree::Punct(p) if !"*.".contains(p.as_char()));
        all.split(ends_term).for_each(|term| self.scale(term, 1));
        // In `60 * 60 * 1000`, the product is the constant that matters.
        let mut product = None;
        for (i, token) in all.iter().enumerate() {
            let factor = product.take();
            match token {
                TokenTree::Punct(_) if is(i, '*') => product = factor,
                // No rule compares with the template of a `format!`.
                TokenTree::Group(group) if i > 1 && is(i - 1, '!') && all[i - 2].to_string() == "format" => {
                    self.tokens(group.stream().into_iter().skip(1).collect());
                }
                TokenTree::Group(group) => self.tokens(group.stream()),
                // The `0` of `pair.0` is a field, not a number.
                TokenTree::Literal(_) if is_member(&all, i) => {}
                TokenTree::Literal(literal) => match syn::Lit::new(literal.clone()) {
                    syn::Lit::Int(n) => {
                        if let Ok(n) = n.base10_parse::<i128>() {
                            product = n.checked_mul(factor.unwrap_or(1));
                            self.ints.extend([n].into_iter().chain(product));
                            if i > 2 && is(i - 1, '<') && is(i - 2, '<') && n < 64 {
                                self.ints.extend(
                                    self::product(&all[i - 3..i - 2]).1.and_then(|by| by.checked_mul(1 << n)),
                                );
                            }
                            // `-5` and `x - 5` look alike here; both numbers may matter.
                            if i > 0 && is(i - 1, '-') {
                                self.ints.insert(-n);
                            }
                        }
                    }
                    syn::Lit::Str(s) => drop(self.strs.insert(s.value())),
                    syn::Lit::Char(c) => drop(self.strs.insert(c.value().into())),
                    syn::Lit::ByteStr(s) => drop(self.bytes.insert(Bytes::from(s.value()))),
                    syn::Lit::Byte(b) => drop(self.ints.insert(i128::from(b.value()))),
                    _ => {}
                },
                TokenTree::Ident(name) if name == "is_empty" => drop(self.strs.insert(String::new())),
                // `Type::Variant`, alone or with fields.
                TokenTree::Ident(name) if i > 2 && is(i - 1, ':') && is(i - 2, ':') => {
                    let TokenTree::Ident(ty) = &all[i - 3] else { continue };
                    let (ty, name) = (ty.to_string(), name.to_string());
                    let upper = |s: &str| s.starts_with(|c: char| c.is_ascii_uppercase());
                    self.ints.extend(limit(&ty, &name));
                    self.durations.extend(duration(&name, all.get(i + 1)));
                    if let (Some(unit), Some(TokenTree::Group(argument))) = (unit_ms(&name), all.get(i + 1)) {
                        self.scale(&Vec::from_iter(argument.stream()), unit);
                    }
                    // Skip functions of modules, and constants.
                    if !upper(&ty) || !upper(&name) || !name.contains(|c: char| c.is_ascii_lowercase()) {
                        continue;
                    }
                    let fields = match all.get(i + 1) {
                        Some(TokenTree::Group(g)) => fields(g.stream()),
                        _ => 0,
                    };
                    let known = self.variants.entry(ty).or_default().entry(name).or_default();
                    *known = fields.max(*known);
                }
                _ => {}
            }
        }
    }
}

/// The names that the factors of a product begin with, and the product of its literals if it has any.
fn product(term: &[TokenTree]) -> (Vec<String>, Option<i128>) {
    let (mut names, mut literals) = (Vec::new(), Vec::new());
    for factor in term.split(|token| matches!(token, TokenTree::Punct(p) if p.as_char() == '*')) {
        match factor.first() {
            Some(TokenTree::Ident(name)) => names.push(name.to_string()),
            Some(TokenTree::Literal(literal)) => {
                if let syn::Lit::Int(n) = syn::Lit::new(literal.clone()) {
                    literals.extend(n.base10_parse::<i128>());
                }
            }
            _ => {}
        }
    }
    (names, literals.into_iter().reduce(i128::saturating_mul))
}

/// The value of an expression such as `Duration::from_secs(5 * 60)`.
fn duration(function: &str, argument: Option<&TokenTree>) -> Option<Duration> {
    let unit = unit_ms(function)?;
    let TokenTree::Group(argument) = argument? else { return None };
    let mut inside = Constants::default();
    inside.tokens(argument.stream());
    Some(Duration::from_millis(u64::try_from(inside.ints.pop_last()?).ok()?.checked_mul(unit)?))
}

/// The value of a constant such as `u64::MAX`.
fn limit(ty: &str, name: &str) -> Option<i128> {
    let bits: u32 =
        ty.strip_prefix(['u', 'i'])?.replace("size", "64").parse().ok().filter(|n| (8..=64).contains(n))?;
    match (ty.starts_with('i'), name) {
        (signed, "MAX") => Some((1 << (bits - u32::from(signed))) - 1),
        (true, "MIN") => Some(-(1 << (bits - 1))),
        _ => None,
    }
}

/// The number of comma-separated items.
fn fields(tokens: TokenStream) -> usize {
    let comma = |t: &TokenTree| matches!(t, TokenTree::Punct(p) if p.as_char() == ',');
    let all: Vec<TokenTree> = tokens.into_iter().collect();
    all.split(comma).filter(|part| !part.is_empty()).count()
}
