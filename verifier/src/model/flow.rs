//! Static analyses of the rules: which inputs generate ids, which roles' ticks depend on a seed, which roles act in
//! their first tick, and whether the instances of a role are interchangeable.
//!
//! All analyses are conservative.

use anabranch_lang::ir::query::{
    atoms, body_exprs, nested_body_exprs, nested_exprs, nested_literals, pattern_vars,
};
use anabranch_lang::ir::summary::{Generated, Mention, Summary};
use anabranch_lang::ir::*;
use proc_macro2::TokenStream;
use std::collections::BTreeSet;

/// The results of the analyses that every search needs. The searches of one protocol share them.
pub(crate) struct Analyses {
    /// For each role, the inputs whose ticks may generate ids.
    pub minting: Vec<BTreeSet<RelId>>,
    pub generated_into: Vec<BTreeSet<RelId>>,
    pub seeded: Vec<bool>,
    /// For each role, whether its rules call `random()`.
    pub calls_random: Vec<bool>,
    /// For each role, whether a tick with only `start` may have an effect.
    pub starting: Vec<bool>,
    /// For each role, whether it reads `start`.
    pub alone: Vec<bool>,
    /// For each role and timer, the relations that must be non-empty for the timer to have rows from the first tick on.
    pub timers: Vec<Vec<Vec<RelId>>>,
    /// For each role: the root of its family, if neither the protocol nor clients distinguish its instances.
    pub symmetric: Vec<Option<u16>>,
    /// Whether ids may be renamed.
    pub has_opaque_ids: bool,
    /// See [`compares_random_values`].
    pub compares_random_values: bool,
}

impl Analyses {
    pub fn of(p: &Protocol) -> Analyses {
        let roles = || (0..p.roles.len() as u32).map(RoleId);
        let asked = |root: u16| {
            let mut requests = p.relations.iter().filter(|r| matches!(r.kind, RelationKind::Request(_)));
            requests.any(|r| r.role.is_some_and(|role| p.family(role).0 as u16 == root))
        };
        let roots = roles().map(|role| p.family(role).0 as u16);
        Analyses {
            minting: roles().map(|r| minting(p, r)).collect(),
            generated_into: roles().map(|r| generated_into(p, r)).collect(),
            seeded: roles().map(|r| seeded(p, r)).collect(),
            calls_random: roles().map(|r| calls_random(p, r)).collect(),
            starting: roles().map(|r| reads_start(p, r) || has_standing_rules(p, r)).collect(),
            alone: roles().map(|r| reads_start(p, r)).collect(),
            timers: roles().map(|r| timers(p, r)).collect(),
            symmetric: roots.map(|root| (!asked(root) && interchangeable(p, root)).then_some(root)).collect(),
            has_opaque_ids: ids_are_opaque(p),
            compares_random_values: compares_random_values(p),
        }
    }
}

/// The rules of a role that may fire in a tick with an event of `from`, or in the deferred ticks after it. `summaries`
/// has all rules of the role.
fn reached(
    p: &Protocol,
    role: RoleId,
    summaries: &[(RuleId, &Rule, Summary<'_>)],
    from: RelId,
) -> BTreeSet<RuleId> {
    let mut changed = BTreeSet::from([from]);
    let mut rules = BTreeSet::new();
    loop {
        let before = (changed.len(), rules.len());
        for (id, rule, summary) in summaries {
            let event_driven = summary.driving_event.is_some();
            // A change to a looked-up relation triggers a rule without a driving event, and any rule that has
            // `new (..)`.
            let follows = !event_driven || summary.reads.iter().any(|read| read.joined);
            let triggers = |read: &Mention<'_>| {
                let fires = if read.atom.is_some() { !event_driven || read.drives(p) } else { follows };
                fires && changed.contains(&read.rel)
            };
            let is_standing =
                !event_driven && rule.head.relation().is_some_and(|rel| p.relation(rel).is_table());
            if is_standing && from == p.role(role).start || summary.reads.iter().any(triggers) {
                rules.insert(*id);
                if let Head::Now { rel, .. } | Head::Next { rel, .. } | Head::Delete { rel, .. } = &rule.head
                {
                    changed.insert(*rel);
                }
            }
        }
        for machine in p.machines.iter().filter(|m| m.role == role) {
            if machine.inputs().iter().any(|r| changed.contains(r)) {
                changed.extend(machine.outputs());
            }
        }
        if before == (changed.len(), rules.len()) {
            return rules;
        }
    }
}

/// The head relations of a role's rules that generate an id.
pub(crate) fn generated_into(p: &Protocol, role: RoleId) -> BTreeSet<RelId> {
    p.rules_of(role)
        .filter(|(_, rule)| Summary::of(p, rule).generates.id.is_some())
        .filter_map(|(_, rule)| rule.head.relation())
        .collect()
}

/// The inputs of a role (messages, requests, timers, `start`) whose ticks may generate an id.
pub(crate) fn minting(p: &Protocol, role: RoleId) -> BTreeSet<RelId> {
    let inputs = (0..p.relations.len() as u32).map(RelId).filter(|r| {
        let relation = p.relation(*r);
        let input = matches!(
            relation.kind,
            RelationKind::Message | RelationKind::Request(_) | RelationKind::Timer(_) | RelationKind::Start
        );
        input && relation.role == Some(role)
    });
    let summaries = Vec::from_iter(p.rules_of(role).map(|(id, rule)| (id, rule, Summary::of(p, rule))));
    let generating = summaries.iter().filter(|(.., summary)| summary.generates.id.is_some());
    let generating = BTreeSet::from_iter(generating.map(|(id, ..)| *id));
    let mints = |input: &RelId| {
        !generating.is_empty() && !reached(p, role, &summaries, *input).is_disjoint(&generating)
    };
    inputs.filter(mints).collect()
}

/// Whether a role's ticks depend on their seed.
pub(crate) fn seeded(p: &Protocol, role: RoleId) -> bool {
    let depends = |h: &Hole| match h {
        Hole::Random => true,
        Hole::Aggregate(a) => matches!(a.function, AggregateFn::Choose | AggregateFn::Index),
        _ => false,
    };
    p.rules_of(role).any(|(_, rule)| nested_exprs(rule).iter().any(|e| e.holes.iter().any(depends)))
}

/// Whether a role's rules call `random()`.
pub(crate) fn calls_random(p: &Protocol, role: RoleId) -> bool {
    p.rules_of(role).any(|(_, rule)| Summary::of(p, rule).generates.random.is_some())
}

/// Whether a protocol generates at most one random number per input: in a single rule or `on` block, from one request
/// or message alone. The protocol can then generate each number in a tick of its own, so a search may try several
/// numbers.
pub(crate) fn compares_random_values(p: &Protocol) -> bool {
    let random =
        |literal: &Literal| Generated::by(body_exprs(std::slice::from_ref(literal))).random.is_some();
    let mut blocks = BTreeSet::new();
    for (number, rule) in p.rules.iter().enumerate() {
        if Summary::of(p, rule).generates.random.is_none() {
            continue;
        }
        let before = rule.body.iter().position(random).unwrap_or(rule.body.len());
        let taken = |literal: &Literal| match literal {
            Literal::Atom(atom) => {
                matches!(p.relation(atom.rel).kind, RelationKind::Request(_) | RelationKind::Message)
            }
            _ => false,
        };
        if before != 1 || !taken(&rule.body[0]) {
            return false;
        }
        blocks.insert(rule.on.map_or((None, number), |(group, _)| (Some(group), 0)));
    }
    blocks.len() <= 1
}

/// Whether a role's rules read `start`.
pub(crate) fn reads_start(p: &Protocol, role: RoleId) -> bool {
    let start = p.role(role).start;
    p.rules_of(role).any(|(_, rule)| atoms(&rule.body).iter().any(|(a, _)| a.rel == start))
}

/// Whether a role has table rules without an event, which may fire in a tick without input.
pub(crate) fn has_standing_rules(p: &Protocol, role: RoleId) -> bool {
    p.rules_of(role).any(|(_, rule)| {
        let table = matches!(&rule.head, Head::Now { rel, .. } if p.relation(*rel).is_table());
        let event = |(a, joined): &(&Atom, bool)| {
            *joined || a.version == Version::New || p.relation(a.rel).is_event()
        };
        table && !atoms(&rule.body).iter().any(event)
    })
}

/// For each timer of a role: the relations that must be non-empty for the timer to have rows.
pub(crate) fn timers(p: &Protocol, role: RoleId) -> Vec<Vec<RelId>> {
    let mine = p.relations.iter().filter(|r| r.role == Some(role));
    let rows = mine.filter_map(|r| if let RelationKind::Timer(t) = &r.kind { Some(&t.rows) } else { None });
    let held = |rows: &Vec<Literal>| {
        let all = atoms(rows).into_iter().filter(|(a, _)| !a.negated).map(|(a, _)| a.rel);
        all.filter(|r| !matches!(p.relation(*r).kind, RelationKind::Instances(_))).collect()
    };
    rows.map(held).collect()
}

/// Whether a family of roles may swap its instances: addresses are compared for equality only, and nothing chooses
/// among them or orders them.
pub(crate) fn interchangeable(p: &Protocol, family: u16) -> bool {
    let own = |name: &str| {
        let of = |i: usize| p.family(RoleId(i as u32)).0 as u16;
        p.roles.iter().enumerate().any(|(i, r)| r.name == name && of(i) == family)
    };
    // An id contains the node that generated it, but rules cannot observe that: see `ids_are_opaque`.
    let harmless = |word: &str| word == "Id" || p.roles.iter().any(|r| !own(&r.name) && word == r.name);
    let holds = |ty: &str| holds(p, ty, &harmless, 0);
    !p.roles.iter().any(|r| own(&r.name) && r.partitioned) && never_inspects(p, &holds, &own)
}

/// Whether rules generate ids, and can observe their order or their routes. The model tries only one of each.
pub fn observes_generated_ids(p: &Protocol) -> bool {
    (0..p.roles.len() as u32).any(|role| !minting(p, RoleId(role)).is_empty()) && !ids_are_opaque(p)
}

/// Whether generated ids may be renamed, because rules only compare them for equality.
pub(crate) fn ids_are_opaque(p: &Protocol) -> bool {
    let harmless = |word: &str| p.roles.iter().any(|r| word == r.name);
    let holds = |ty: &str| holds(p, ty, &harmless, 0);
    let seeded = (0..p.roles.len() as u32).any(|r| seeded(p, RoleId(r)));
    !seeded && !p.roles.iter().any(|r| r.partitioned) && never_inspects(p, &holds, &|_| false)
}

/// Whether rules only ever compare values of the types that `holds` selects for equality.
///
/// A variable holds such a value if the type of the column that binds it does. Any type other than the basic ones is
/// assumed to hold one. An expression over such a variable is assumed to inspect the value, unless it is the variable
/// itself, an equality, or the size of a role.
fn never_inspects(p: &Protocol, holds: &dyn Fn(&str) -> bool, own: &dyn Fn(&str) -> bool) -> bool {
    let holds = |ty: &Tokens| holds(&ty.stream().to_string().replace(' ', ""));
    // These break symmetry: a lattice orders values, an address `var` starts at instance 0, a state machine has hidden
    // state, and a parameter names a specific value.
    let lattice = |r: &Relation| {
        let var = matches!(r.kind, RelationKind::Var(_));
        r.columns.iter().any(|c| (var || c.lattice.is_some()) && holds(&c.ty))
    };
    if p.relations.iter().any(lattice)
        || !p.machines.is_empty()
        || p.params.iter().any(|param| holds(&param.ty))
    {
        return false;
    }
    let timers = p
        .relations
        .iter()
        .filter_map(|r| if let RelationKind::Timer(t) = &r.kind { Some((&t.rows, &[][..])) } else { None });
    let others = p
        .invariants
        .iter()
        .map(|i| (&i.body, &i.args[..]))
        .chain(timers)
        .map(|(body, args)| (body, args.iter().chain(nested_body_exprs(body)).collect(), None));
    let bodies = p.rules.iter().map(|r| (&r.body, nested_exprs(r), Some(&r.head))).chain(others);
    // Only generated ids are renamed, but all addresses are, including those from external functions.
    let of_addresses = p.roles.iter().any(|role| own(&role.name));
    let is_answer = |r: &&Relation| of_addresses && r.call == Some(Call::Done);
    if p.relations.iter().filter(is_answer).any(|r| r.columns.iter().any(|c| holds(&c.ty))) {
        return false;
    }
    let finds = |hole: &Hole| matches!(hole, Hole::Lookup { rel, args, .. } if p.relation(*rel).columns[args.len()..].iter().any(|c| holds(&c.ty)));
    for (body, exprs, head) in bodies {
        let mut named = BTreeSet::new();
        for (atom, _) in atoms(body) {
            let columns = &p.relation(atom.rel).columns;
            for (arg, column) in atom.args.iter().zip(columns) {
                if holds(&column.ty) {
                    named.extend(pattern_vars(arg));
                }
            }
            if let Some(Pattern::Var(v)) = &atom.at {
                named.insert(v.name.as_str());
            }
        }
        let made = made_up(body);
        let is_made = |e: &Expr| of_addresses && makes_up(e, &made);
        if of_addresses && !named.is_disjoint(&made)
            || places(p, body, head, &exprs).into_iter().any(|(ty, e)| holds(&ty) && is_made(e))
        {
            return false;
        }
        // A variable bound by an expression over an address may also be an address.
        for literal in nested_literals(body) {
            if let Literal::Let(pattern, e) | Literal::For(pattern, e) = literal {
                let from = e.vars.iter().any(|v| named.contains(v.as_str()));
                if from || words(e.tokens.stream()).contains("me") || !e.holes.is_empty() {
                    named.extend(pattern_vars(pattern));
                }
            }
        }
        let has_one = |e: &Expr| {
            e.vars.iter().any(|v| named.contains(v.as_str()))
                || words(e.tokens.stream()).contains("me")
                || e.holes.iter().any(finds)
        };
        for e in exprs {
            let (words, looks) = (words(e.tokens.stream()), has_one(e));
            if ["at", "of", "after", "index"].iter().any(|m| words.contains(*m))
                && (looks || words.iter().any(|w| own(w)))
            {
                return false;
            }
            for hole in &e.holes {
                if let Hole::Aggregate(a) = hole {
                    let over = a.args.iter().any(has_one);
                    let counts = matches!(a.function, AggregateFn::Count | AggregateFn::CountDistinct);
                    let numbers = matches!(a.function, AggregateFn::Index);
                    if over && !counts || numbers && !named.is_empty() {
                        return false;
                    }
                }
                if matches!(hole, Hole::Random) && !named.is_empty() {
                    return false;
                }
            }
            // A function that receives the role can pick any of its instances.
            let text = e.tokens.stream().to_string().replace(' ', "");
            let is_passed =
                |role: &String| [',', ')'].iter().any(|end| text.contains(&format!("{role}{end}")));
            if words.iter().any(|word| own(word) && is_passed(word))
                || looks && (is_made(e) || !is_plain_expression(e.tokens.stream()))
            {
                return false;
            }
        }
    }
    true
}

/// Whether an expression may construct an address that it was not given: through a function, a constant, or a variable
/// in `made`.
fn makes_up(e: &Expr, made: &BTreeSet<&str>) -> bool {
    let is_given = |word: &String| {
        let is_variant = word.starts_with(char::is_uppercase) && word.contains(char::is_lowercase);
        is_variant || word.starts_with("__hole") || e.vars.contains(word) && !made.contains(word.as_str())
    };
    let text = e.tokens.stream().to_string();
    // Any other lowercase word is a parameter, a role, a field or a Rust keyword.
    let is_unknown = |word: &String| {
        word.starts_with(char::is_uppercase)
            || made.contains(word.as_str())
            || !HARMLESS.contains(&word.as_str())
                && ["(", "!", "::"]
                    .iter()
                    .any(|next| text.replace(' ', "").replace("!=", "").contains(&format!("{word}{next}")))
    };
    let aggregated =
        |hole: &Hole| matches!(hole, Hole::Aggregate(a) if a.args.iter().any(|e| makes_up(e, made)));
    words(e.tokens.stream()).iter().any(|word| !is_given(word) && is_unknown(word))
        || e.holes.iter().any(aggregated)
}

/// The variables bound by expressions for which [`makes_up`] holds.
fn made_up(body: &[Literal]) -> BTreeSet<&str> {
    let mut made = BTreeSet::new();
    for literal in nested_literals(body) {
        if let Literal::Let(pattern, e) | Literal::For(pattern, e) = literal
            && makes_up(e, &made)
        {
            made.extend(pattern_vars(pattern));
        }
    }
    made
}

/// The expressions that fill a column or name a receiver, each with the type expected there.
fn places<'r>(
    p: &Protocol,
    body: &'r [Literal],
    head: Option<&'r Head>,
    exprs: &[&'r Expr],
) -> Vec<(Tokens, &'r Expr)> {
    let given = |args: &'r [Expr]| Vec::from_iter(args.iter().map(Some));
    let value = |arg: &'r Pattern| if let Pattern::Value(e) = arg { Some(e) } else { None };
    let mut rows =
        Vec::from_iter(atoms(body).into_iter().map(|(a, _)| (a.rel, a.args.iter().map(value).collect())));
    for hole in exprs.iter().flat_map(|e| &e.holes) {
        if let Hole::Lookup { rel, args, .. } = hole {
            rows.push((*rel, given(args)));
        }
    }
    match head {
        Some(Head::Now { rel, args } | Head::Next { rel, args } | Head::Send { rel, args, .. }) => {
            rows.push((*rel, given(args)))
        }
        Some(Head::Delete { rel, args, .. }) => rows.push((*rel, args.iter().map(Option::as_ref).collect())),
        _ => {}
    }
    let columns = rows.into_iter().flat_map(|(rel, args)| p.relation(rel).columns.iter().zip(args));
    let mut all = Vec::from_iter(columns.filter_map(|(column, arg)| Some((column.ty.clone(), arg?))));
    let nodes = atoms(body).into_iter().filter_map(|(a, _)| Some((a.rel, value(a.at.as_ref()?)?)));
    let receiver = if let Some(Head::Send { rel, to, .. }) = head { Some((*rel, to)) } else { None };
    let address = |rel| p.role(p.relation(rel).role?).name.parse().ok().map(Tokens::new);
    all.extend(nodes.chain(receiver).filter_map(|(rel, e)| Some((address(rel)?, e))));
    all
}

/// Methods that neither order nor construct addresses.
const HARMLESS: [&str; 6] = ["len", "majority", "is_some", "is_none", "clone", "unwrap_or"];

/// Whether a type may contain a type that is neither in [`PLAIN`] nor `harmless`. The protocol's own aliases are
/// resolved, but other types are not.
fn holds(p: &Protocol, ty: &str, harmless: &dyn Fn(&str) -> bool, depth: usize) -> bool {
    let word = |c: char| c.is_alphanumeric() || c == '_';
    ty.split(|c| !word(c)).filter(|w| !w.is_empty()).any(|w| {
        let alias = p.aliases.iter().position(|a| a.name == w);
        let known = PLAIN.contains(&w) || harmless(w);
        // A depth beyond the number of aliases means that they form a cycle.
        let is_harmless = |i: usize| {
            depth < p.aliases.len() && !holds(p, &p.aliases[i].ty.stream().to_string(), harmless, depth + 1)
        };
        !known && !alias.is_some_and(is_harmless)
    })
}

/// Basic types and containers that hold no address themselves.
const PLAIN: &[&str] = &[
    "u8", "u16", "u32", "u64", "u128", "i8", "i16", "i32", "i64", "i128", "bool", "String", "Bytes", "Req",
    "Duration", "Option", "Vec",
];

fn words(tokens: &TokenStream) -> BTreeSet<String> {
    let mut out = BTreeSet::new();
    anabranch_lang::expr::idents(tokens, &mut out);
    out
}

/// Whether an expression cannot order addresses: it has only names, literals, tuples, fields, `Some`, [`HARMLESS`]
/// methods, and operators without `<` or `>`.
fn is_plain_expression(tokens: &TokenStream) -> bool {
    let text = tokens.to_string();
    let ordered = text.replace("&&", "").replace("==", "").replace("!=", "").replace("->", "");
    let calls = ["min", "max", "cmp", "hash", "sort"];
    !ordered.contains('<')
        && !ordered.contains('>')
        && !calls.iter().any(|c| text.contains(c))
        && syn::parse2::<syn::Expr>(tokens.clone()).is_ok_and(|e| plain(&e))
}

fn plain(e: &syn::Expr) -> bool {
    match e {
        syn::Expr::Path(_) | syn::Expr::Lit(_) => true,
        syn::Expr::Tuple(t) => t.elems.iter().all(plain),
        syn::Expr::Paren(e) => plain(&e.expr),
        syn::Expr::Unary(e) => plain(&e.expr),
        syn::Expr::Reference(e) => plain(&e.expr),
        syn::Expr::Field(e) => plain(&e.base),
        syn::Expr::Binary(e) => plain(&e.left) && plain(&e.right),
        syn::Expr::MethodCall(m) => {
            plain(&m.receiver)
                && m.args.iter().all(plain)
                && HARMLESS.contains(&m.method.to_string().as_str())
        }
        syn::Expr::Call(c) => {
            matches!(&*c.func, syn::Expr::Path(p) if p.path.is_ident("Some")) && c.args.iter().all(plain)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn distinguishable_instances_are_not_interchangeable() {
        let swaps = |more: &str| {
            let text = format!(
                "protocol p; role w; role b; message hi(k: u64, from: w) to b;
                at b {{ table first(k: u64 => who: w); first(k, x) <= hi(k, x); }} {more}"
            );
            super::interchangeable(&anabranch_lang::reparse(&text).unwrap(), 0)
        };
        assert!(swaps(""));
        assert!(swaps("at b { view all(k) <= first(k, _), if k >= w.len(); }"));
        assert!(!swaps("param boss: w; never bad() <= first(_, x) at _, if x == boss;"));
        assert!(!swaps("message go() to w; at b { go() @ crate::home(w, k) <~ hi(k, _); }"));
        assert!(!swaps("never bad() <= b(_), if count(<= first(_, x) at _, if x.index() == 1) > 0;"));
        assert!(!swaps("at b { timer t(k: u64) after 1s while first(k, x), if x.index() == 1; }"));
        assert!(!swaps("at b { view less(k) <= first(k, _), if first[1] < first[2]; }"));
        assert!(!swaps("at b { view low(min(first[k])) <= first(k, _); }"));
        assert!(!swaps("never bad() <= first(_, x) at _, let y = w::default(), if x != y;"));
        assert!(!swaps("never bad() <= first(_, x) at _, if x != crate::BOSS;"));
        assert!(!swaps("at b { first(k + 1, Default::default()) <= hi(k, _); }"));
        assert!(!swaps("message go() to w; at b { go() @ crate::home(k) <~ hi(k, _); }"));
        assert!(swaps("at b { first(crate::next(k), x) <= hi(k, x); }"));
    }
}
