//! The key of a request: one of its arguments, or the key that a state machine assigns to its command.

use super::{MEMBERSHIP, requests};
use crate::analysis::Violation;
use anabranch_lang::ir::{Column, Expr, Machine, Protocol, RelId, Relation, RoleId, Tokens};
use proc_macro2::{Group, TokenStream, TokenTree};
use quote::quote;
use std::collections::BTreeSet;
use std::fmt;

pub(super) enum Key {
    Column(String),
    /// The type that implements `Machine`, and the type of its commands, as [`plain`] gives it.
    Command {
        machine: String,
        command: String,
    },
}

/// The keys that all requests of a protocol have, as plans write them: state machines first, then arguments in their order.
pub fn candidates(p: &Protocol) -> Vec<String> {
    let keyed = Vec::from_iter(requests(p).filter(|(_, r)| r.name != MEMBERSHIP));
    let machines = Vec::from_iter(p.machines.iter().map(|m| Key::of_machine(p, m)));
    // Two different commands may concern the same data.
    let is_command = |c: &Column| {
        machines
            .iter()
            .any(|key| matches!(key, Key::Command { command, .. } if *command == plain(p, &c.ty.0)))
    };
    // A request that uses the rows of a second key does not commute with the requests for that key.
    let has_twin = |c: &Column| {
        let inputs =
            (0..p.roles.len() as u32).flat_map(|role| crate::carry::inputs(p, RoleId(role), &c.name));
        inputs.into_iter().any(|(input, _)| keyed.iter().any(|(request, _)| *request == input))
    };
    let columns =
        keyed.iter().take(1).flat_map(|(_, r)| &r.columns[1..]).filter(|c| !is_command(c) && !has_twin(c));
    let all = p.machines.iter().map(|m| format!("{}.key", m.name)).chain(columns.map(|c| c.name.clone()));
    all.filter(|name| Key::find(p, name).is_ok_and(|key| key.columns(p, &keyed).is_ok())).collect()
}

/// A type without the protocol's aliases, and without spaces.
pub(super) fn plain(p: &Protocol, ty: &TokenStream) -> String {
    fn expand(p: &Protocol, ty: TokenStream) -> TokenStream {
        let one = |tree: TokenTree| match &tree {
            TokenTree::Group(group) => {
                TokenTree::from(Group::new(group.delimiter(), expand(p, group.stream()))).into()
            }
            TokenTree::Ident(name)
                if let Some(alias) = p.aliases.iter().find(|alias| name == &alias.name) =>
            {
                expand(p, alias.ty.0.clone())
            }
            _ => TokenStream::from(tree),
        };
        ty.into_iter().map(one).collect()
    }
    expand(p, ty.clone()).to_string().replace(' ', "")
}

impl Key {
    pub fn find(p: &Protocol, text: &str) -> Result<Key, Violation> {
        let Some(name) = text.strip_suffix(".key") else {
            let arguments =
                BTreeSet::from_iter(requests(p).flat_map(|(_, r)| &r.columns[1..]).map(|c| &*c.name));
            if !arguments.contains(text) {
                let help = format!("the arguments are `{}`", Vec::from_iter(arguments).join("`, `"));
                return Err(Violation::new("keyed", p.place, format!("no request has an argument `{text}`"))
                    .help(help));
            }
            return Ok(Key::Column(text.into()));
        };
        let machine = p.machines.iter().find(|m| m.name == name).ok_or_else(|| {
            Violation::new("keyed", p.place, format!("there is no state machine `{name}`"))
                .help("write the name of an argument, or `NAME.key` for a `machine NAME(..)`")
        })?;
        Ok(Key::of_machine(p, machine))
    }

    /// Clients send the commands of the state machine that `Sessions` wraps.
    fn of_machine(p: &Protocol, machine: &Machine) -> Key {
        let fed = p.relation(machine.feed).columns.last().map(|c| plain(p, &c.ty.0)).unwrap_or_default();
        let written = machine.implementation.0.to_string().replace(' ', "");
        let inside = |text: &str, open: &str, close: &str| {
            Some(text.strip_prefix(open)?.strip_suffix(close)?.to_owned())
        };
        let (machine, command) = inside(&written, "Sessions<", ">")
            .zip(inside(&fed, "Option<(Req,", ")>"))
            .unwrap_or((written, fed));
        Key::Command { machine, command }
    }

    pub fn is_column(&self) -> bool {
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
                Key::Command { command, .. } => plain(p, &request.columns[*i].ty.0) == *command,
            };
            let [column] = Vec::from_iter((1..request.columns.len()).filter(has_key))[..] else {
                let (name, what) = (&request.name, self.argument());
                return Err(Violation::new("keyed", request.place, format!("`{name}` has no {what}, so no single shard can take it"))
                    .help(format!("if it may concern only one shard, add `per_shard = [\"{name}\"]` to the step; callers then name the shard")));
            };
            let own = &request.columns[column];
            if let Some(first) = found.first().map(|(rel, i)| &p.relation(*rel).columns[*i])
                && plain(p, &first.ty.0) != plain(p, &own.ty.0)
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
        let (ty, command): (TokenStream, _) = (machine.parse().unwrap_or_default(), &variable.tokens.0);
        let call = quote!(anabranch::core::machine::key::<#ty>(&#command));
        // A comma would end the routing.
        let tokens = if machine.contains(',') { quote!((#call)) } else { call };
        Expr { tokens: Tokens(tokens), var: None, ..variable }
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
