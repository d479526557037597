//! Expands the delivery options of scaled protocols into plain rules.
//!
//! Call [`expand`] before planning, code generation or interpretation. It is the identity on protocols without such
//! options. It handles `logged` messages ([`logged`]), `ordered` messages ([`ordered`]) between parts of an instance
//! that share fate, and `held` parts. Options that parse but are not implemented (`sealed`, `replicated`, other
//! streams) are rejected, because ignoring them would silently give wrong behaviour.
//!
//! The added rules are modules in the `*.anabranch` files of this directory. The Rust code chooses the modules and
//! their arguments.

mod held;
pub mod logged;
pub mod ordered;

use crate::diag::Diagnostic;
use crate::effects::{pinned, unpinned};
use crate::expr::may_fail;
use crate::fresh::Names;
use crate::ir::Origins;
use crate::ir::{
    Atom, Column, Delivery, Expr, Head, Literal, Pattern, Place, Protocol, RelId, Relation, RelationKind,
    RoleId, Routing, Rule, Tokens, Var, Version,
};
use crate::token::cursor::is_member;
use crate::use_module;
use proc_macro2::{Group, Ident, Span, TokenStream, TokenTree};
use std::collections::BTreeMap;

/// Returns an equivalent protocol in plain rules. Its spans refer to the generated text.
///
/// # Errors
/// One for each use of an option that is not implemented.
pub fn expand(p: &Protocol) -> Result<Protocol, Vec<Diagnostic>> {
    expand_traced(p).map(|(plain, _)| plain)
}

/// Like [`expand`], and also maps each plain rule to the source rule that it comes from.
///
/// # Errors
/// As [`expand`].
pub fn expand_traced(p: &Protocol) -> Result<(Protocol, Origins), Vec<Diagnostic>> {
    let unknown = unknown(p);
    if !unknown.is_empty() {
        return Err(unknown);
    }
    let logged = p.relations.iter().any(|r| r.delivery.logged);
    let is_streamed = p.relations.iter().any(|r| r.delivery.ordered) || p.roles.iter().any(|r| r.held);
    if !logged && !is_streamed {
        return Ok((p.clone(), Origins::identity(p)));
    }
    // The added rules take several messages as one input.
    let p = pinned(p);
    let (p, origins) = if logged { logged::expand_traced(&p)? } else { (p.clone(), Origins::identity(&p)) };
    if !is_streamed {
        return Ok((unpinned(&p), origins));
    }
    ordered::expand_traced(&p).map(|(plain, next)| (unpinned(&plain), origins.then(&next)))
}

/// A helper module for both `logged` and `ordered` messages, which computes a fallible routing.
const ROUTED: &str = "
    module routed(source: role, sent: relation, row: columns, there: value, known: relation) {
        at source {
            event known(row => to: u64);
            known(row, or_cancel!(there)) <= sent(_, row);
        }
    }";

/// The module arguments that describe a message.
struct Carried {
    /// A variable for each column: `(c0, c1)`.
    row: String,
    /// The same with types: `(c0: u64, c1: bool)`.
    typed_row: String,
    /// The row as one value.
    fact: String,
    /// The type of that value.
    fact_type: String,
    /// The type of a list of such values.
    facts_type: String,
    /// The partitions that the row goes to, as an iterable expression.
    partitions: String,
}

impl Carried {
    /// `sent` is the event of the role `source` that replaces sending the message.
    fn of(
        p: &Protocol,
        m: &Relation,
        [source, sent]: [&str; 2],
        names: &mut Names,
        uses: &mut Vec<String>,
    ) -> Carried {
        let mut local = names.clone();
        let vars: Vec<String> = (0..m.columns.len()).map(|i| local.fresh(&format!("c{i}"))).collect();
        let types: Vec<String> = m.columns.iter().map(|c| c.ty.stream().to_string()).collect();
        let typed_row = typed_row(vars.iter().zip(&types));
        let role = m.role.map_or("", |r| &p.role(r).name);
        let mut one = |e: &Expr, partition: &dyn Fn(&str) -> String| {
            let there = partition(&columns_in(e, &m.columns, &vars));
            if !may_fail(e.tokens.stream()) {
                return format!("[{there}]");
            }
            // An arithmetic error must route by 0, but inline it would derive nothing.
            let known = names.declare(&format!("{sent}_there"));
            uses.push(use_module!("routed", known; source, sent, row = typed_row, there, known));
            format!("[{known}[{}].unwrap_or({})]", vars.join(", "), partition("0u64"))
        };
        let partitions = match &m.routing {
            None | Some(Routing::Own) => "[0u64]".to_owned(),
            Some(Routing::By(e)) => one(e, &|key| format!("{role}.partition_of({key})")),
            Some(Routing::To(e)) => one(e, &|number| format!("({number}) % {role}.partitions()")),
            Some(Routing::All) => format!("0..{role}.partitions()"),
        };
        let (row, fact) = (format!("({})", vars.join(", ")), nested(&vars, "true"));
        let fact_type = nested(&types, "bool");
        Carried { row, typed_row, fact, facts_type: format!("Vec<{fact_type}>"), fact_type, partitions }
    }
}

/// Variables with their types, as a `columns` argument.
fn typed_row<'a>(columns: impl Iterator<Item = (&'a String, impl std::fmt::Display)>) -> String {
    format!("({})", Vec::from_iter(columns.map(|(var, ty)| format!("{var}: {ty}"))).join(", "))
}

/// Turns the messages that `which` selects into events, and makes their sending rules derive a local event instead.
/// Returns these local events, by message and sender.
fn divert(
    out: &mut Protocol,
    names: &mut Names,
    which: impl Fn(Delivery) -> bool,
) -> BTreeMap<(RelId, RoleId), RelId> {
    let mut diverted = BTreeMap::new();
    for i in 0..out.rules.len() {
        let Head::Send { rel, args, to } = out.rules[i].head.clone() else { continue };
        let (message, sender) = (out.relation(rel).clone(), out.rules[i].role);
        if !which(message.delivery) {
            continue;
        }
        let columns = message.columns.iter().map(|c| c.ty.clone());
        let (types, place) =
            (Vec::from_iter([address(out, &message)].into_iter().chain(columns)), message.place);
        let declare = |out: &mut Protocol, names: &mut Names| {
            event(out, names.declare(&format!("{}_out", message.name)), sender, types.clone(), place)
        };
        let mut sent = *diverted.entry((rel, sender)).or_insert_with(|| declare(out, names));
        // An event with an aggregate has one rule.
        if args.iter().any(crate::ir::query::has_aggregate) {
            let own = declare(out, names);
            let vars = names.columns(&out.relation(own).columns);
            let head = Head::Now { rel: sent, args: vars.iter().map(|v| Expr::variable(v, place)).collect() };
            out.rules.push(passes_on(sender, head, own, &vars, place));
            sent = own;
        }
        out.rules[i].head = Head::Now { rel: sent, args: [to].into_iter().chain(args).collect() };
    }
    for relation in out.relations.iter_mut().filter(|r| which(r.delivery)) {
        relation.kind = RelationKind::Event;
        relation.delivery = Delivery::default();
        relation.routing = None;
        // A message's key is not enforced at run time, but an event's would be.
        relation.key = None;
    }
    diverted
}

/// A rule that derives `head` for each row of the event `rel`.
fn passes_on(role: RoleId, head: Head, rel: RelId, vars: &[String], place: Place) -> Rule {
    let args = vars.iter().map(|name| Pattern::Var(Var { name: name.clone(), place })).collect();
    let atom = Atom { rel, version: Version::Now, negated: false, args, at: None, place };
    Rule { role, head, body: vec![Literal::Atom(atom)], on: None, docs: Vec::new(), place }
}

/// The text of a tuple of any length, nested as needed. Returns `none` if there are no items.
fn nested(items: &[String], none: &str) -> String {
    match items {
        [] => none.to_owned(),
        [one] => one.clone(),
        few if few.len() <= 8 => format!("({})", few.join(", ")),
        many => format!("({}, {})", many[..7].join(", "), nested(&many[7..], none)),
    }
}

/// The address type of the role that receives a message or request.
fn address(p: &Protocol, input: &Relation) -> Tokens {
    Tokens::name(&p.role(p.family(input.role.expect("messages and requests belong to a role"))).name)
}

/// Declares an event.
fn event(
    out: &mut Protocol,
    name: String,
    role: RoleId,
    types: impl IntoIterator<Item = Tokens>,
    place: Place,
) -> RelId {
    let column = |(i, ty)| Column { name: format!("c{i}"), ty, lattice: None, first: None, place };
    out.relations.push(Relation {
        name,
        docs: Vec::new(),
        role: Some(role),
        kind: RelationKind::Event,
        columns: types.into_iter().enumerate().map(column).collect(),
        key: None,
        durable: false,
        ghost: false,
        routing: None,
        equations: Vec::new(),
        delivery: Delivery::default(),
        replicated: false,
        call: None,
        declared_by: None,
        place,
    });
    RelId(out.relations.len() as u32 - 1)
}

/// The text of an expression over a message's columns, with `variables` substituted for the columns.
fn columns_in(e: &Expr, columns: &[Column], variables: &[String]) -> String {
    fn go(tokens: TokenStream, seen: &dyn Fn(&Ident) -> Option<Ident>) -> TokenStream {
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        let renamed = tokens.iter().cloned().enumerate().map(|(at, token)| match token {
            TokenTree::Ident(i) if !is_member(&tokens, at) => TokenTree::Ident(seen(&i).unwrap_or(i)),
            TokenTree::Group(g) => TokenTree::Group(Group::new(g.delimiter(), go(g.stream(), seen))),
            other => other,
        });
        renamed.collect()
    }
    let used = || columns.iter().zip(variables).filter(|(column, _)| e.vars.contains(&column.name));
    // Names inside a struct literal or a format string cannot be substituted, so bind them with `let`.
    let text = e.tokens.stream().to_string();
    if text.contains('{') {
        let lets = used().map(|(column, variable)| format!("let {} = {variable}.clone(); ", column.name));
        return format!("{{ {}{text} }}", lets.collect::<String>());
    }
    let seen = |i: &Ident| {
        used().find(|(c, _)| *i == c.name).map(|(_, variable)| Ident::new(variable, Span::call_site()))
    };
    go(e.tokens.stream().clone(), &seen).to_string()
}

/// Reports options that parse but are not implemented.
fn unknown(p: &Protocol) -> Vec<Diagnostic> {
    let mut found = Vec::new();
    let mut refuse = |word: &'static str, place: Place, name: &str, help: &str| {
        let message = format!("`{name}` is {word}, which does not run yet");
        found.push(Diagnostic::error("does-not-run", place.0, message).help(help));
    };
    for role in &p.roles {
        if role.sequencer {
            refuse(
                "a sequencer",
                role.place,
                &role.name,
                "partial partitioning writes its sequencer as plain rules",
            );
        }
    }
    for rule in p.rules.iter().filter(|rule| p.role(rule.role).held) {
        if let Head::Send { rel, .. } = &rule.head
            && p.relation(*rel).delivery.logged
        {
            let help = "after a crash it would leave without what it was held for: let the part send it";
            refuse("logged, and sent by a role that is held", rule.place, &p.relation(*rel).name, help);
        }
    }
    for relation in &p.relations {
        if relation.delivery.sealed {
            refuse(
                "sealed",
                relation.place,
                &relation.name,
                "count the parts, and take them when all are here",
            );
        }
        if relation.replicated {
            refuse(
                "replicated",
                relation.place,
                &relation.name,
                "send its rows to all partitions: `routed to all`",
            );
        }
    }
    found
}

#[cfg(test)]
mod tests {
    /// Asserts that expansion fails, with one error that names each of `words`.
    #[track_caller]
    fn refused(program: &str, words: &[&str]) {
        let outcome = crate::parse_str(program);
        let p = outcome.protocol.unwrap_or_else(|| panic!("{:?}", outcome.diagnostics));
        let errors = super::expand(&p).expect_err("it does not run");
        assert_eq!(errors.len(), words.len(), "{errors:?}");
        for (error, word) in errors.iter().zip(words) {
            assert!(error.message.contains(word), "{} is not about {word}", error.message);
        }
    }

    #[test]
    fn unimplemented_options_are_rejected() {
        let rules = "at a { tell(me, x) @ me <~ go(x); } at b { table t(x: u64); t(x) <= tell(_, x); }";
        let program = |role: &str, delivery: &str| {
            format!(
                "protocol p; role a, shares fate; role b of a, shares fate{role}; message go(x: u64) to a; \
                 message tell(from: a, x: u64) to b{delivery}; {rules}"
            )
        };
        refused(&program("", " ordered, logged"), &["ordered and logged"]);
        refused(&program("", " sealed"), &["sealed"]);
        refused(&program(", sequencer", ""), &["sequencer"]);
        let plain = crate::parse_str(&program("", "")).protocol.expect("a protocol");
        assert_eq!(super::expand(&plain).expect("plain rules run"), plain);
    }
}
