//! Parses the declarations outside `at` blocks: `use`, types, roles, parameters, messages, requests and calls.

use super::ast::{Column, Item, Kind, Relation, Role};
use super::items::{global, reserved};
use super::locals::columns;
use super::routes::{delivery, routing};
use super::timers::millis;
use crate::diag::Diagnostic;
use crate::ir::{Constant, Tokens};
use crate::token::cursor::{Cursor, Raw, is_word};
use proc_macro2::{Delimiter, TokenTree};

pub(super) fn use_(
    tokens: &[TokenTree],
    inside: bool,
    errors: &mut Vec<Diagnostic>,
) -> Result<Item, Diagnostic> {
    if is_word(tokens.get(1), "module") {
        return Err(Diagnostic::error("syntax", tokens[1].span(), "expected `use module name(arguments);`"));
    }
    if inside {
        return Err(global("use", tokens[0].span()));
    }
    let raw = Raw::new(tokens, tokens[0].span());
    let mut stream = raw.stream();
    stream.extend(quote::quote!(;));
    if let Err(error) = syn::parse2::<syn::ItemUse>(stream) {
        errors.push(Diagnostic::error("syntax", error.span(), error.to_string()));
    }
    Ok(Item::Use(raw))
}

pub(super) fn alias(c: &mut Cursor, inside: bool) -> Result<Item, Diagnostic> {
    if inside {
        return Err(global("type", c.span()));
    }
    c.bump();
    let name = c.ident("the alias")?;
    if !c.eat('=') {
        return Err(c.expected("`=`"));
    }
    if c.is_empty() {
        return Err(c.expected("a type"));
    }
    Ok(Item::Alias(name, Raw::new(c.rest(), c.span())))
}

pub(super) fn role(docs: Vec<String>, c: &mut Cursor, inside: bool) -> Result<Item, Diagnostic> {
    if inside {
        return Err(global("role", c.span()));
    }
    c.bump();
    let name = c.ident("the role")?;
    let mut role =
        Role { name, docs, of: None, partitioned: None, shares_fate: None, held: None, sequencer: None };
    if c.eat_word("of").is_some() {
        role.of = Some(c.ident("the role that this one is a part of")?);
    }
    while c.eat(',') {
        let span = c.span();
        let word = c.ident("`partitioned`, `shares fate`, `held` or `sequencer`")?;
        let slot = match word.to_string().as_str() {
            "partitioned" => &mut role.partitioned,
            "shares" => {
                if c.eat_word("fate").is_none() {
                    return Err(c.expected("`fate`"));
                }
                &mut role.shares_fate
            }
            "held" => &mut role.held,
            "sequencer" => &mut role.sequencer,
            _ => {
                return Err(Diagnostic::error(
                    "syntax",
                    span,
                    format!("expected `partitioned`, `shares fate`, `held` or `sequencer`, found `{word}`"),
                ));
            }
        };
        if slot.replace(span).is_some() {
            return Err(Diagnostic::error("syntax", span, format!("`{word}` stands here twice")));
        }
    }
    if c.at_word("partitioned") || c.at_word("shares") || c.at_word("held") || c.at_word("sequencer") {
        return Err(c.expected("`,` before this word"));
    }
    c.finish("`,` or `;`")?;
    Ok(Item::Role(role))
}

pub(super) fn param(c: &mut Cursor, inside: bool) -> Result<Item, Diagnostic> {
    if inside {
        return Err(global("param", c.span()));
    }
    let is_agreed = c.eat_word("agreed").is_some();
    c.bump();
    let name = c.ident("the parameter")?;
    if !c.eat(':') {
        return Err(c.expected("`:` and a type"));
    }
    let rest = c.rest();
    let (ty, default) = typed(rest)?;
    if ty.is_empty() {
        return Err(c.expected("a type"));
    }
    Ok(Item::Param(name.clone(), Raw::new(ty, name.span()), default, is_agreed))
}

/// `Type = value`, where the value may be missing.
pub(super) fn typed(tokens: &[TokenTree]) -> Result<(&[TokenTree], Option<Constant>), Diagnostic> {
    let is_assign = |token| crate::token::cursor::is_punct(Some(token), '=');
    let Some(at) = tokens.iter().position(is_assign) else { return Ok((tokens, None)) };
    let value = match &tokens[at + 1..] {
        [] => return Err(Diagnostic::error("syntax", tokens[at].span(), "expected a value after `=`")),
        [TokenTree::Literal(literal)] => match millis(literal)? {
            Some(millis) => Constant::Millis(millis),
            None => Constant::Rust(Tokens::new(TokenTree::from(literal.clone()).into())),
        },
        tokens => Constant::Rust(Tokens::new(tokens.iter().cloned().collect())),
    };
    Ok((&tokens[..at], Some(value)))
}

/// `message`, `request` and `call`.
pub(super) fn communication(docs: Vec<String>, c: &mut Cursor, word: &str) -> Result<Item, Diagnostic> {
    let (request, call) = (word == "request", word == "call");
    let start = c.span();
    c.bump();
    let name = c.ident("a name")?;
    let group = c.group(Delimiter::Parenthesis, "columns in parentheses")?;
    let (columns, key) = columns(group)?;
    if key.is_some() && request {
        return Err(Diagnostic::error(
            "syntax",
            group.span(),
            "a request has no key but its `req`: `=>` stands in tables, views, events, messages and calls",
        ));
    }
    let mut routes = None;
    let mut declared_delivery = Default::default();
    let kind = if call {
        let reply = answer(c)?;
        if c.eat_word("at").is_none() {
            return Err(c.expected("`at` and the role that makes the call"));
        }
        Kind::Call { at: c.ident("a role")?, reply }
    } else if request {
        let reply = answer(c)?;
        let error = if let Some(span) = c.eat_word("else") {
            let n = c.rest().iter().position(|t| is_word(Some(t), "at")).unwrap_or(c.rest().len());
            if n == 0 {
                return Err(c.expected("the type of a refusal"));
            }
            Some(Raw::new(c.take(n), span))
        } else {
            None
        };
        if c.eat_word("at").is_none() {
            return Err(c.expected("`at` and the role that takes the request"));
        }
        let at = c.ident("a role")?;
        let several = "`by` names one column: the first of a key will do, or one that holds a tuple";
        let by = c
            .eat_word("by")
            .map(|_| c.ident("a column of the request").map_err(|e| e.help(several)))
            .transpose()?;
        if by.is_some() && c.at_group(proc_macro2::Delimiter::Parenthesis) {
            return Err(c
                .expected("`;`")
                .help("`by` names a column: let the client compute the key, and send it along"));
        }
        one_per(c)?;
        routes = routing(c)?;
        let (mut resend, mut early) = (false, false);
        while c.eat(',') {
            if c.eat_word("resend").is_some() {
                resend = true;
            } else if c.eat_word("early").is_some() {
                early = true;
            } else {
                one_per(c)?;
                return Err(c.expected("`resend` or `early`"));
            }
        }
        Kind::Request { at, reply, error, by, resend, early }
    } else {
        if c.eat_word("to").is_none() {
            return Err(c.expected("`to` and the role that receives the message"));
        }
        let role = c.ident("a role")?;
        routes = routing(c)?;
        declared_delivery = delivery(c)?;
        Kind::Message(role)
    };
    one_per(c)?;
    c.finish("`;`")?;
    Ok(Item::Relation(Box::new(Relation {
        span: crate::token::cursor::join(start, c.last_span()),
        name,
        docs,
        kind,
        durable: None,
        ghost: None,
        replicated: None,
        routing: routes,
        equations: Vec::new(),
        delivery: declared_delivery,
        columns,
        key,
        rule: None,
    })))
}

/// `-> (columns)`.
fn answer(c: &mut Cursor) -> Result<Vec<Column>, Diagnostic> {
    if !c.eat_pair(['-', '>']) {
        return Err(c.expected("`->` and the columns of the answer"));
    }
    let group = c.group(Delimiter::Parenthesis, "the columns of the answer in parentheses")?;
    match columns(group)? {
        (reply, None) => Ok(reply),
        _ => Err(Diagnostic::error("syntax", group.span(), "an answer has no key")),
    }
}

fn one_per(c: &Cursor) -> Result<(), Diagnostic> {
    if c.at_word("one") { Err(reserved(c.span(), "one per")) } else { Ok(()) }
}
