//! Parses the declarations inside `at` blocks: tables, vars, events, views, state machines and migrations.

use super::ast::{Column, Item, Kind, Machine, Relation};
use super::items::reserved;
use super::routes::routing;
use super::rules;
use super::timers::timer;
use crate::diag::Diagnostic;
use crate::ir::{Migration, Place};
use crate::token::cursor::{Cursor, Raw, find_fat_arrow, split_commas};
use proc_macro2::{Delimiter, Group, Ident, Span, TokenTree};

/// Parses a `table`, `var`, `event`, `view`, `timer` or `machine`.
pub(super) fn local(
    docs: Vec<String>,
    tokens: &[TokenTree],
    c: &mut Cursor,
    errors: &mut Vec<Diagnostic>,
) -> Result<Item, Diagnostic> {
    let start = c.span();
    let (mut durable, mut ghost, mut replicated) = (None, None, None);
    loop {
        if let Some(span) = c.eat_word("durable") {
            durable = Some(span);
        } else if let Some(span) = c.eat_word("ghost") {
            ghost = Some(span);
        } else if let Some(span) = c.eat_word("replicated") {
            replicated = Some(span);
        } else {
            break;
        }
    }
    let word = c.ident("`table`, `var` or `machine`")?;
    let what = word.to_string();
    let name = c.ident("a name")?;
    if let (Some(span), false) = (durable, matches!(what.as_str(), "table" | "var" | "machine" | "event")) {
        return Err(Diagnostic::error(
            "syntax",
            span,
            format!(
                "only a `table`, `var`, `machine` or `event` can be durable, not {} `{what}`",
                article(&what)
            ),
        ));
    }
    if let (Some(span), false) = (ghost, matches!(what.as_str(), "table" | "var" | "view")) {
        return Err(Diagnostic::error(
            "syntax",
            span,
            format!("only a `table`, `var` or `view` can be ghost, not {} `{what}`", article(&what)),
        ));
    }
    if let (Some(span), false) = (replicated, matches!(what.as_str(), "table" | "var" | "machine")) {
        return Err(Diagnostic::error(
            "syntax",
            span,
            format!("only a `table`, `var` or `machine` can be replicated, not {} `{what}`", article(&what)),
        ));
    }
    if what == "machine" {
        let machine = machine(docs, c, start, durable.is_some(), name)?;
        return Ok(Item::Machine(Box::new(Machine { replicated: replicated.is_some(), ..machine })));
    }
    // The first rule may be the declaration.
    if matches!(what.as_str(), "event" | "view") && rules::find_op(c.rest()).is_some() {
        let from = tokens.len() - c.rest().len() - 1;
        let Some(rule) = rules::rule(Vec::new(), &tokens[from..], false, true, errors) else {
            // Declare it anyway, to avoid follow-on errors at its uses.
            return Ok(Item::Relation(Box::new(Relation {
                name,
                docs,
                kind: if what == "event" { Kind::Event } else { Kind::View },
                durable,
                ghost,
                replicated,
                routing: None,
                equations: Vec::new(),
                delivery: Default::default(),
                columns: Vec::new(),
                key: None,
                rule: None,
                span: start,
            })));
        };
        let key = rule.head.values.as_ref().map(|_| split_commas(&rule.head.args.tokens, false).len());
        return Ok(Item::Relation(Box::new(Relation {
            name,
            docs,
            kind: if what == "event" { Kind::Event } else { Kind::View },
            durable,
            ghost,
            replicated,
            routing: None,
            equations: Vec::new(),
            delivery: Default::default(),
            columns: Vec::new(),
            key,
            span: rule.head.span,
            rule: Some(rule),
        })));
    }
    if what == "var" && !c.at_group(Delimiter::Parenthesis) {
        return Err(c.expected("columns in parentheses").help(format!("`var {name}(n: u64) = 0;`")));
    }
    let (columns, key) = if what == "timer" && !c.at_group(Delimiter::Parenthesis) {
        (Vec::new(), None)
    } else {
        columns(c.group(Delimiter::Parenthesis, "columns in parentheses")?)?
    };
    let (mut routes, mut equations) = (None, Vec::new());
    let kind = match what.as_str() {
        "table" => {
            routes = routing(c)?;
            equations = super::routes::equations(c)?;
            Kind::Table
        }
        "event" => Kind::Event,
        "view" => Kind::View,
        "var" => {
            routes = routing(c)?;
            let first = if c.eat('=') {
                let rest = c.rest();
                if rest.is_empty() {
                    return Err(c.expected("the first value"));
                }
                c.take(rest.len());
                Some(Raw::new(rest, c.last_span()))
            } else {
                None
            };
            Kind::Var(first)
        }
        "timer" => timer(c, errors)?,
        _ => {
            return Err(Diagnostic::error(
                "syntax",
                word.span(),
                format!("expected `table`, `var` or `machine`, found `{what}`"),
            ));
        }
    };
    c.finish("`;`")?;
    Ok(Item::Relation(Box::new(Relation {
        span: crate::token::cursor::join(start, c.last_span()),
        name,
        docs,
        kind,
        durable,
        ghost,
        replicated,
        routing: routes,
        equations,
        delivery: Default::default(),
        columns,
        key,
        rule: None,
    })))
}

/// Parses `rename a to b`, `rename t.a to b`, `drop a` or `drop t.a`.
pub(super) fn migration(c: &mut Cursor, inside: bool) -> Result<Item, Diagnostic> {
    let word = c.ident("`rename` or `drop`")?;
    if !inside {
        return Err(Diagnostic::error("syntax", word.span(), format!("`{word}` belongs to a role"))
            .help("write it inside `at role { … }`"));
    }
    let relation = c.ident("a table")?;
    let column = c.eat('.').then(|| c.ident("a column")).transpose()?;
    let to = match word == "rename" {
        true if c.eat_word("to").is_none() => return Err(c.expected("`to` and the new name")),
        true => Some(c.ident("the new name")?.to_string()),
        false => None,
    };
    c.finish("`;`")?;
    Ok(Item::Migration(Migration {
        role: String::new(),
        relation: relation.to_string(),
        column: column.map(|column| column.to_string()),
        to,
        place: Place(relation.span()),
    }))
}

fn article(word: &str) -> &'static str {
    if word.starts_with(['a', 'e', 'i', 'o', 'u']) { "an" } else { "a" }
}

fn machine(
    docs: Vec<String>,
    c: &mut Cursor,
    start: Span,
    durable: bool,
    name: Ident,
) -> Result<Machine, Diagnostic> {
    let (feed, _) = columns(c.group(Delimiter::Parenthesis, "`(slot: u64, command: Type)`")?)?;
    if !c.eat_pair(['-', '>']) {
        return Err(c.expected("`->` and the output's column"));
    }
    let (done, _) = columns(c.group(Delimiter::Parenthesis, "the output's column in parentheses")?)?;
    if !c.eat('=') {
        return Err(c.expected("`=` and the machine's Rust type"));
    }
    if c.is_empty() {
        return Err(c.expected("the machine's Rust type"));
    }
    let implementation = Raw::new(c.rest(), c.span());
    for (columns, n, shape) in [(&feed, 2, "(slot: u64, command: Type)"), (&done, 1, "(output: Type)")] {
        if columns.len() != n {
            return Err(Diagnostic::error("machine", name.span(), format!("a machine has the shape `machine {name}(slot: u64, command: Type) -> (output: Type) = Implementation`"))
                .help(format!("write `{shape}`; several values go into a tuple")));
        }
    }
    Ok(Machine {
        name,
        durable,
        replicated: false,
        feed,
        done,
        span: crate::token::cursor::join(start, implementation.span),
        implementation,
        docs,
    })
}

/// Parses `(a: A, b: B => c: C)`. Returns the columns and the number of them before `=>`.
pub(super) fn columns(group: &Group) -> Result<(Vec<Column>, Option<usize>), Diagnostic> {
    let inside = Raw::inside(group);
    let column = |tokens: &[TokenTree]| -> Result<Column, Diagnostic> {
        let mut c = Cursor::new(tokens, group.span());
        let name = c.ident("a column `name: Type`")?;
        if !c.eat(':') {
            return Err(Diagnostic::error(
                "syntax",
                name.span(),
                format!("column `{name}` needs a type: `{name}: Type`"),
            ));
        }
        if c.is_empty() {
            return Err(c.expected("a type"));
        }
        if c.at_word("sender") && c.look(1).is_some() {
            return Err(reserved(c.span(), "sender"));
        }
        let (ty, first) = super::globals::typed(c.rest())?;
        Ok(Column { name, ty: Raw::new(ty, c.span()), first })
    };
    let list = |tokens: &[TokenTree]| {
        split_commas(tokens, true).into_iter().map(column).collect::<Result<Vec<_>, _>>()
    };
    match find_fat_arrow(&inside.tokens) {
        Some(i) => {
            let mut columns = list(&inside.tokens[..i])?;
            let key = columns.len();
            let values = list(&inside.tokens[i + 2..])?;
            if values.is_empty() {
                return Err(Diagnostic::error(
                    "syntax",
                    inside.tokens[i].span(),
                    "no column after `=>`: all columns are the key",
                )
                .help("remove `=>`: a table without it is a set of rows"));
            }
            columns.extend(values);
            Ok((columns, Some(key)))
        }
        None => Ok((list(&inside.tokens)?, None)),
    }
}
