//! Parses `module name(parameters) { … }` and the arguments of its uses.

use super::{group, moved};
use crate::diag::Diagnostic;
use crate::syntax::lexical;
use crate::syntax::rules::docs_of;
use crate::syntax::statements::whole;
use crate::token::cursor::{Cursor, Raw, find_assign, flatten, is_punct, split_commas};
use proc_macro2::{Delimiter, Group, Ident, Span, TokenTree};

/// Keywords of declarations and rules. They keep their meaning within a module, so nothing in it may have these names.
pub(super) const WORDS: &[&str] = &[
    "after",
    "all",
    "always",
    "at",
    "by",
    "call",
    "durable",
    "early",
    "event",
    "eventually",
    "every",
    "fate",
    "forget",
    "ghost",
    "held",
    "jitter",
    "logged",
    "machine",
    "message",
    "module",
    "never",
    "new",
    "of",
    "old",
    "on",
    "once",
    "ordered",
    "param",
    "partitioned",
    "redirect",
    "refuse",
    "replicated",
    "reply",
    "request",
    "require",
    "resend",
    "role",
    "routed",
    "sealed",
    "sequencer",
    "shares",
    "sometimes",
    "table",
    "timer",
    "to",
    "var",
    "view",
    "within",
];

/// The kind of a parameter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Relation,
    Role,
    Columns,
    Type,
    Value,
    /// Modifiers of declarations, such as `(durable)` or `()`. It exists for [templates](super::template), so messages
    /// do not offer it.
    Keywords,
}

impl Kind {
    const ALL: [(&'static str, Kind, &'static str); 5] = [
        ("relation", Kind::Relation, "the name of a relation"),
        ("role", Kind::Role, "the name of a role"),
        ("columns", Kind::Columns, "columns in parentheses, as in `(slot: u64, by: server)`"),
        ("type", Kind::Type, "a type"),
        ("value", Kind::Value, "an expression or a duration"),
    ];

    fn what(self) -> &'static str {
        Kind::ALL
            .iter()
            .find(|(_, kind, _)| *kind == self)
            .map_or("keywords in parentheses", |(.., what)| what)
    }
}

/// A parameter.
#[derive(Clone, Debug)]
pub(super) struct Param {
    pub name: Ident,
    pub kind: Kind,
    /// The default argument.
    pub default: Option<Vec<TokenTree>>,
}

/// Where a module is defined, from nearest to farthest. A module can use modules of the same or a farther origin.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Origin {
    #[default]
    Protocol,
    File,
    Library,
}

/// A module.
#[derive(Debug)]
pub(super) struct Module {
    pub name: Ident,
    pub params: Vec<Param>,
    pub body: Vec<TokenTree>,
    pub origin: Origin,
    /// The span of its body, if it is defined in the protocol that uses it.
    pub span: Option<Span>,
}

/// The argument for a parameter in one use.
#[derive(Clone, Debug)]
pub(super) enum Bound {
    Tokens(Vec<TokenTree>),
    Columns(Vec<Column>),
}

/// A column in a `columns` argument.
#[derive(Clone, Debug)]
pub(super) struct Column {
    pub name: Ident,
    /// Its type, if that was given too.
    pub ty: Vec<TokenTree>,
    /// Its variable name in this use of the module.
    pub variable: String,
    /// Its name in durable tables, which does not depend on the rest of the protocol.
    pub stored: String,
}

impl Module {
    /// How many tokens a declaration has.
    pub(crate) const TOKENS: usize = 4;

    /// The declaration at the beginning of some tokens, if there is one.
    pub fn read(tokens: &[TokenTree], errors: &mut Vec<Diagnostic>) -> Option<Module> {
        let [
            TokenTree::Ident(word),
            TokenTree::Ident(name),
            TokenTree::Group(params),
            TokenTree::Group(body),
            ..,
        ] = tokens
        else {
            return None;
        };
        if word != "module"
            || params.delimiter() != Delimiter::Parenthesis
            || body.delimiter() != Delimiter::Brace
        {
            return None;
        }
        let mut read: Vec<Param> = Vec::new();
        for tokens in split_commas(&flatten(params.stream()), true) {
            match param(tokens, params.span()) {
                Ok(param) if read.iter().any(|p| p.name == param.name) => {
                    let text = format!("`{}` is a parameter twice", param.name);
                    errors.push(Diagnostic::error("duplicate", param.name.span(), text));
                }
                // Keep a parameter with an invalid name, to avoid follow-on errors at its uses.
                Ok(param) => {
                    errors.extend(named(&param.name).err());
                    read.push(param);
                }
                Err(error) => errors.push(error),
            }
        }
        Some(Module {
            name: name.clone(),
            params: read,
            body: flatten(body.stream()),
            origin: Origin::Protocol,
            span: Some(body.span()),
        })
    }

    /// Parses all modules in the text of a module file.
    pub fn all(text: &str, origin: Origin, errors: &mut Vec<Diagnostic>) -> Vec<Module> {
        let tokens = match crate::token::tokenize(text) {
            Ok(tokens) if let Some(error) = crate::token::limits::exceeded(&tokens) => {
                errors.push(error);
                return Vec::new();
            }
            Ok(tokens) => flatten(tokens),
            Err(error) => {
                errors.push(lexical(&error, text));
                return Vec::new();
            }
        };
        let mut out = Vec::new();
        for statement in
            tokens.split_inclusive(|t| matches!(t, TokenTree::Group(g) if g.delimiter() == Delimiter::Brace))
        {
            let (_, plain) = docs_of(statement);
            match Module::read(plain, errors).filter(|_| plain.len() == Module::TOKENS) {
                Some(module) => out.push(Module { origin, span: None, ..module }),
                None => errors.push(Diagnostic::error(
                    "syntax",
                    whole(plain),
                    "expected `module name(parameters) { … }`, and nothing else",
                )),
            }
        }
        out
    }

    /// A copy of the module in which every token has the span `at`, for using an external module.
    pub fn placed(&self, at: Span) -> Module {
        let moved = |tokens: &[TokenTree]| moved(tokens.iter().cloned().collect(), at);
        let name = |name: &Ident| {
            let mut name = name.clone();
            name.set_span(at);
            name
        };
        let param = |param: &Param| Param {
            name: name(&param.name),
            kind: param.kind,
            default: param.default.as_deref().map(moved),
        };
        Module {
            name: name(&self.name),
            params: self.params.iter().map(param).collect(),
            body: moved(&self.body),
            ..*self
        }
    }

    /// A copy of the module with the arguments in place of its [`Kind::Keywords`] parameters; `None` if it has none.
    pub(crate) fn with_keywords(&self, given: &[Option<Raw>]) -> Option<Module> {
        let mut body: Option<Vec<TokenTree>> = None;
        for (param, given) in self.params.iter().zip(given).filter(|(param, _)| param.kind == Kind::Keywords)
        {
            if let Some([TokenTree::Group(keywords)]) = given.as_ref().map(|raw| &raw.tokens[..]) {
                let before: &[TokenTree] = body.as_deref().unwrap_or(&self.body);
                body = Some(replaced(before, &param.name, keywords));
            }
        }
        body.map(|body| Module { name: self.name.clone(), params: self.params.clone(), body, ..*self })
    }

    /// The argument for each parameter, given by position or by name.
    pub fn arguments(&self, used: &Ident, group: &Group, errors: &mut Vec<Diagnostic>) -> Vec<Option<Raw>> {
        let inside = flatten(group.stream());
        let mut given: Vec<Option<Raw>> = self.params.iter().map(|_| None).collect();
        let mut rest = &inside[..];
        for i in 0.. {
            let Some(part) = split_commas(rest, false).first().copied() else { break };
            let named = match (part.first(), find_assign(part)) {
                (Some(TokenTree::Ident(name)), Some(1)) => Some(name),
                _ => None,
            };
            let span = part.first().map_or(group.span(), TokenTree::span);
            let at = match named {
                Some(name) => self.params.iter().position(|p| p.name == *name),
                None => Some(i).filter(|i| *i < self.params.len()),
            };
            // In a value, `<` is a comparison unless it is the first token.
            let is_value = at.is_some_and(|at| self.params[at].kind == Kind::Value);
            let is_value = is_value && !is_punct(part.get(if named.is_some() { 2 } else { 0 }), '<');
            let part = if is_value { part } else { split_commas(rest, true)[0] };
            rest = rest.get(part.len() + 1..).unwrap_or_default();
            let value = Raw::new(&part[if named.is_some() { 2 } else { 0 }..], span);
            let problem = match at {
                _ if value.is_empty() => "nothing is given here".to_owned(),
                Some(at) if given[at].is_some() => format!("`{}` is given twice", self.params[at].name),
                Some(at) => {
                    given[at] = Some(value);
                    continue;
                }
                None => match named {
                    Some(name) => format!("`module {used}` has no parameter `{name}`"),
                    None => format!("`module {used}` has {} parameters only", self.params.len()),
                },
            };
            errors.push(Diagnostic::error("module", span, problem).help(self.usage()));
        }
        given
    }

    /// The syntax for using the module, for help messages.
    pub fn usage(&self) -> String {
        let params: Vec<String> = self.params.iter().map(|p| p.name.to_string()).collect();
        format!("`use module {}({})`", self.name, params.join(", "))
    }
}

impl Param {
    /// Checks an argument against the parameter's kind, and binds it.
    pub fn bind(&self, given: &Raw) -> Result<Bound, Diagnostic> {
        match (self.kind, &given.tokens[..]) {
            (Kind::Relation | Kind::Role, [TokenTree::Ident(_)]) => {}
            (Kind::Relation, [TokenTree::Ident(_), dot, TokenTree::Ident(_)]) if is_punct(Some(dot), '.') => {
            }
            (Kind::Columns, [TokenTree::Group(g)]) if g.delimiter() == Delimiter::Parenthesis => {
                return columns(g).map(Bound::Columns);
            }
            (Kind::Type, _) if syn::parse2::<syn::Type>(given.stream()).is_ok() => {}
            // `Module::with_keywords` has left no use of the parameter.
            (Kind::Keywords, [TokenTree::Group(g)]) if g.delimiter() == Delimiter::Parenthesis => {
                return Ok(Bound::Tokens(Vec::new()));
            }
            (Kind::Value, [_, ..]) => return Ok(Bound::Tokens(operand(given))),
            _ => {
                let text = format!("`{}` stands for {}", self.name, self.kind.what());
                return Err(Diagnostic::error("module", given.span, text));
            }
        }
        Ok(Bound::Tokens(given.tokens.clone()))
    }
}

/// The tokens with the contents of `keywords` in place of each `name`.
fn replaced(tokens: &[TokenTree], name: &Ident, keywords: &Group) -> Vec<TokenTree> {
    let one = |tree: &TokenTree| match tree {
        TokenTree::Ident(word) if word == name => moved(keywords.stream(), word.span()),
        TokenTree::Group(g) => vec![group(g, replaced(&flatten(g.stream()), name, keywords))],
        _ => vec![tree.clone()],
    };
    tokens.iter().flat_map(one).collect()
}

/// `name: kind = default`.
fn param(tokens: &[TokenTree], outer: Span) -> Result<Param, Diagnostic> {
    let kinds = || {
        let all = Kind::ALL.iter().map(|(word, _, what)| format!("`{word}` ({what})"));
        format!("a parameter is `name: kind`; kinds are {}", all.collect::<Vec<_>>().join(", "))
    };
    let mut c = Cursor::new(tokens, outer);
    let name = c.ident("a parameter")?;
    if !c.eat(':') {
        return Err(c.expected("`:` and what the parameter stands for").help(kinds()));
    }
    let kind = match c.peek() {
        Some(TokenTree::Ident(word)) if word == "keywords" => Some(Kind::Keywords),
        Some(TokenTree::Ident(word)) => {
            Kind::ALL.iter().find(|(known, ..)| word == known).map(|(_, kind, _)| *kind)
        }
        _ => None,
    };
    let Some(kind) = kind else {
        return Err(c.expected("what the parameter stands for").help(kinds()));
    };
    c.bump();
    let default = if c.eat('=') {
        if c.is_empty() {
            return Err(c.expected("what the parameter stands for if nothing is given"));
        }
        Some(c.rest().to_vec())
    } else {
        c.finish("`=` or `,`")?;
        None
    };
    Ok(Param { name, kind, default })
}

/// Rejects names that are keywords of the language or of Rust.
pub(super) fn named(name: &Ident) -> Result<(), Diagnostic> {
    let text = name.to_string();
    let of_rust = !crate::names::is_name(&text);
    if of_rust || WORDS.contains(&text.as_str()) || crate::names::WORDS.contains(&text.as_str()) {
        let text =
            format!("`{text}` is a word of the language, or of Rust: nothing in a module is called so");
        return Err(Diagnostic::error("reserved", name.span(), text));
    }
    Ok(())
}

/// `(a: A, b: B)` or `(a, b)`.
fn columns(group: &Group) -> Result<Vec<Column>, Diagnostic> {
    let column = |part: &[TokenTree]| {
        let mut c = Cursor::new(part, group.span());
        let name = c.ident("a column")?;
        if name.to_string().starts_with("r#") {
            return Err(Diagnostic::error("reserved", name.span(), "a column's name cannot begin with `r#`"));
        }
        let ty = if c.eat(':') {
            if c.is_empty() {
                return Err(c.expected("a type"));
            }
            c.rest().to_vec()
        } else {
            c.finish("`:` or `,`")?;
            Vec::new()
        };
        Ok(Column { variable: name.to_string(), stored: name.to_string(), name, ty })
    };
    split_commas(&flatten(group.stream()), true).into_iter().map(column).collect()
}

/// A value for substitution into an expression. It is parenthesised unless it is a single operand or a range.
fn operand(given: &Raw) -> Vec<TokenTree> {
    let tight = |t: &TokenTree| !matches!(t, TokenTree::Punct(p) if !".:".contains(p.as_char()));
    let words = |pair: &[TokenTree]| matches!(pair, [TokenTree::Ident(_), TokenTree::Ident(_)]);
    if given.tokens.iter().all(tight) && !given.tokens.windows(2).any(words) {
        return given.tokens.clone();
    }
    let mut group = Group::new(Delimiter::Parenthesis, given.stream());
    group.set_span(given.span);
    vec![group.into()]
}
