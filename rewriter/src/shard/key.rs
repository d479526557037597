//! The key of a request: one of its arguments, or the key that a state machine assigns to its command.

use super::{MEMBERSHIP, requests};
use crate::analysis::{Violation, rust};
use anabranch_lang::ir::{Column, Expr, Machine, Protocol, RelId, Relation, RoleId, Tokens};
use anabranch_lang::token::cursor::is_punct;
use proc_macro2::{Group, TokenStream, TokenTree};
use quote::{ToTokens, quote};
use std::collections::BTreeSet;
use std::fmt;

/// The key of a `shard` step. Plans write it as `ARGUMENT` or `MACHINE.key`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum ShardKey {
    /// The argument of the requests that has this name.
    Argument(String),
    /// The key that the state machine with this name gives to its commands.
    Machine(String),
}

impl From<&str> for ShardKey {
    fn from(text: &str) -> ShardKey {
        match text.strip_suffix(".key") {
            Some(machine) => ShardKey::Machine(machine.into()),
            None => ShardKey::Argument(text.into()),
        }
    }
}

impl fmt::Display for ShardKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ShardKey::Argument(name) => f.write_str(name),
            ShardKey::Machine(name) => write!(f, "{name}.key"),
        }
    }
}

/// A [`ShardKey`] that was looked up in a protocol.
pub(super) enum Key {
    Column(String),
    /// The type that implements `Machine`, and the type of its commands, as [`plain`] gives it.
    Command {
        machine: String,
        command: String,
    },
}

/// The keys that all requests of a protocol have: state machines first, then arguments in their order.
pub fn candidates(p: &Protocol) -> Vec<ShardKey> {
    let keyed = Vec::from_iter(requests(p).filter(|(_, r)| r.name != MEMBERSHIP));
    let machines = Vec::from_iter(p.machines.iter().map(|m| Key::of_machine(p, m)));
    // Two different commands may concern the same data.
    let is_command = |c: &Column| {
        machines
            .iter()
            .any(|key| matches!(key, Key::Command { command, .. } if *command == plain(p, c.ty.stream())))
    };
    // A request that uses the rows of a second key does not commute with the requests for that key.
    let has_twin = |c: &Column| {
        let inputs =
            (0..p.roles.len() as u32).flat_map(|role| crate::carry::inputs(p, RoleId(role), &c.name));
        inputs.into_iter().any(|(input, _)| keyed.iter().any(|(request, _)| *request == input))
    };
    let columns =
        keyed.iter().take(1).flat_map(|(_, r)| &r.columns[1..]).filter(|c| !is_command(c) && !has_twin(c));
    let all = p
        .machines
        .iter()
        .map(|m| ShardKey::Machine(m.name.clone()))
        .chain(columns.map(|c| ShardKey::Argument(c.name.clone())));
    all.filter(|name| Key::find(p, name).is_ok_and(|key| key.columns(p, &keyed).is_ok())).collect()
}

/// A type without the protocol's aliases, and without spaces.
pub(super) fn plain(p: &Protocol, ty: &TokenStream) -> String {
    without_spaces(&without_aliases(p, ty.clone()))
}

fn without_spaces(ty: &impl ToTokens) -> String {
    ty.to_token_stream().to_string().replace(' ', "")
}

fn without_aliases(p: &Protocol, ty: TokenStream) -> TokenStream {
    let one = |tree: TokenTree| match &tree {
        TokenTree::Group(group) => {
            TokenTree::from(Group::new(group.delimiter(), without_aliases(p, group.stream()))).into()
        }
        TokenTree::Ident(name) if let Some(alias) = p.aliases.iter().find(|alias| name == &alias.name) => {
            without_aliases(p, alias.ty.stream().clone())
        }
        _ => TokenStream::from(tree),
    };
    ty.into_iter().map(one).collect()
}

/// The `T` in the type `wrapper<T>`.
fn wrapped_type(ty: &TokenStream, wrapper: &str) -> Option<TokenStream> {
    match &Vec::from_iter(ty.clone())[..] {
        [TokenTree::Ident(name), open, inner @ .., close]
            if name == wrapper && is_punct(Some(open), '<') && is_punct(Some(close), '>') =>
        {
            Some(inner.iter().cloned().collect())
        }
        _ => None,
    }
}

/// The `C` in the type `Option<(Req, C)>`, which is the input of `Sessions`.
fn session_command(input: &TokenStream) -> Option<TokenStream> {
    let TokenTree::Group(pair) = wrapped_type(input, "Option")?.into_iter().next()? else { return None };
    match &Vec::from_iter(pair.stream())[..] {
        [TokenTree::Ident(req), comma, command @ ..] if req == "Req" && is_punct(Some(comma), ',') => {
            Some(command.iter().cloned().collect())
        }
        _ => None,
    }
}

impl Key {
    pub fn find(p: &Protocol, key: &ShardKey) -> Result<Key, Violation> {
        let name = match key {
            ShardKey::Machine(name) => name.as_str(),
            ShardKey::Argument(name) => {
                let arguments =
                    BTreeSet::from_iter(requests(p).flat_map(|(_, r)| &r.columns[1..]).map(|c| &*c.name));
                if !arguments.contains(name.as_str()) {
                    let help = format!("the arguments are `{}`", Vec::from_iter(arguments).join("`, `"));
                    let message = format!("no request has an argument `{name}`");
                    return Err(Violation::new("keyed", p.place, message).help(help));
                }
                return Ok(Key::Column(name.clone()));
            }
        };
        let machine = p.machines.iter().find(|m| m.name == name).ok_or_else(|| {
            Violation::new("keyed", p.place, format!("there is no state machine `{name}`"))
                .help("write the name of an argument, or `NAME.key` for a `machine NAME(..)`")
        })?;
        Ok(Key::of_machine(p, machine))
    }

    /// Clients send the commands of the state machine that `Sessions` wraps.
    fn of_machine(p: &Protocol, machine: &Machine) -> Key {
        let last = p.relation(machine.feed).columns.last();
        let input = last.map(|c| without_aliases(p, c.ty.stream().clone())).unwrap_or_default();
        let written = machine.implementation.stream();
        let inner = wrapped_type(written, "Sessions").zip(session_command(&input));
        let (machine, command) = inner.unwrap_or_else(|| (written.clone(), input));
        Key::Command { machine: without_spaces(&machine), command: without_spaces(&command) }
    }

    pub(crate) fn is_column(&self) -> bool {
        matches!(self, Key::Column(_))
    }

    /// For each of some requests, the column that has the key.
    pub fn columns(
        &self,
        p: &Protocol,
        requests: &[(RelId, &Relation)],
    ) -> Result<Vec<(RelId, usize)>, Violation> {
        let mut found: Vec<(RelId, usize)> = Vec::new();
        for (id, request) in requests {
            let has_key = |i: &usize| match self {
                Key::Column(name) => request.columns[*i].name == *name,
                Key::Command { command, .. } => plain(p, request.columns[*i].ty.stream()) == *command,
            };
            let [column] = Vec::from_iter((1..request.columns.len()).filter(has_key))[..] else {
                let (name, what) = (&request.name, self.argument());
                return Err(Violation::new("keyed", request.place, format!("`{name}` has no {what}, so no single shard can take it"))
                    .help(format!("if it may concern only one shard, add `per_shard = [\"{name}\"]` to the step; callers then name the shard")));
            };
            let own = &request.columns[column];
            if let Some(first) = found.first().map(|(rel, i)| &p.relation(*rel).columns[*i])
                && plain(p, first.ty.stream()) != plain(p, own.ty.stream())
            {
                return Err(Violation::new(
                    "keyed",
                    own.place,
                    format!("`{}` has two types, whose values are routed differently", own.name),
                )
                .label(first.place, "the other type")
                .help("give it the same type in all requests"));
            }
            found.push((*id, column));
        }
        match found.is_empty() {
            true => Err(Violation::new("keyed", p.place, "no request is left to be routed by the key")),
            false => Ok(found),
        }
    }

    fn argument(&self) -> String {
        match self {
            Key::Column(name) => format!("argument `{name}`"),
            Key::Command { machine, command } => {
                format!("single argument of type `{command}`, the command of `{machine}`")
            }
        }
    }

    /// The routing expression of a request, given the column that has the key.
    pub fn expression(&self, column: &Column) -> Expr {
        let variable = Expr::variable(&column.name, column.place);
        let Key::Command { machine, .. } = self else { return variable };
        let (ty, command): (TokenStream, _) = (machine.parse().unwrap_or_default(), variable.tokens.stream());
        let call = quote!(anabranch::core::machine::key::<#ty>(&#command));
        // A comma would end the routing.
        let tokens = if rust::has_punct(&ty, ',') { quote!((#call)) } else { call };
        Expr { tokens: Tokens::new(tokens), var: None, ..variable }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Key::Column(name) => write!(f, "the argument `{name}`"),
            Key::Command { machine, .. } => write!(f, "`{machine}::key` of the command"),
        }
    }
}
