//! Resolves the declarations of relations, in canonical order.

use super::Resolver;
use super::globals::is_duration;
use super::names;
use super::types::{self, Ty};
use crate::diag::Diagnostic;
use crate::ir::{
    Call, Column, Constant, Lattice, Machine, MachineId, OnError, Place, RelId, Relation, RelationKind,
    Request, RoleId, Timer, Tokens,
};
use crate::syntax::ast::{self, Item, Kind};
use crate::token::cursor::{Raw, split_commas};
use proc_macro2::{Ident, TokenTree};
use quote::ToTokens;
use std::collections::{BTreeMap, BTreeSet};

impl Resolver {
    /// Declares all relations, in canonical order.
    pub(super) fn relations(&mut self, ast: &ast::Protocol, errors: &mut Vec<Diagnostic>) {
        for i in 0..self.protocol.roles.len() {
            let role = &self.protocol.roles[i];
            let (name, place, id) = (role.name.clone(), role.place, RoleId(i as u32));
            // A part has the instances of the role that it was split from.
            let whole = &self.protocol.role(self.protocol.family(id)).name;
            let address = (
                Column {
                    name: "instance".into(),
                    ty: Tokens::name(whole),
                    lattice: None,
                    first: None,
                    place,
                },
                Some(Ty::known(whole)),
            );
            self.push(plain(&name, None, RelationKind::Instances(id), None, place), vec![address]);
            let n = self.column("n", "u64", place);
            self.push(plain("start", Some(id), RelationKind::Start, None, place), vec![n]);
        }
        let mut anywhere = BTreeSet::new();
        ast.items.iter().for_each(|item| mentioned(item, &mut anywhere));
        for item in &ast.items {
            if let Item::Relation(relation) = item {
                self.communication(relation, errors);
                self.gone(relation, &anywhere);
            }
        }
        let locals = self.locals(ast, errors);
        let mut by_role: BTreeMap<RoleId, BTreeSet<String>> = BTreeMap::new();
        locals.iter().for_each(|(owner, item)| mentioned(item, by_role.entry(*owner).or_default()));
        let mentions = |role: RoleId, name: &str| by_role.get(&role).is_some_and(|all| all.contains(name));
        let mut role = None;
        let mut late: Vec<(RoleId, &ast::Relation)> = Vec::new();
        for (owner, item) in &locals {
            if role != Some(*owner) {
                late.drain(..).for_each(|(owner, relation)| self.local(owner, relation, errors));
                role = Some(*owner);
            }
            match item {
                Item::Relation(relation) if relation.rule.is_some() => late.push((*owner, relation)),
                Item::Relation(relation) => self.local(*owner, relation, errors),
                Item::Machine(machine) => {
                    let named = |part: &str| mentions(*owner, &format!("{}.{part}", machine.name));
                    self.machine(*owner, machine, named, errors);
                }
                Item::Migration(migration) => {
                    let role = self.protocol.role(self.protocol.family(*owner)).name.clone();
                    self.protocol.migrations.push(crate::ir::Migration { role, ..migration.clone() });
                }
                _ => {}
            }
        }
        late.drain(..).for_each(|(owner, relation)| self.local(owner, relation, errors));
        let roles = &self.names.roles;
        self.protocol.migrations.sort_by_key(|migration| roles.get(&migration.role));
        // Declare `replaced()` only for the roles that mention it.
        for i in 0..self.protocol.roles.len() {
            let id = RoleId(i as u32);
            if mentions(id, "replaced") {
                let place = self.protocol.roles[i].place;
                let rel =
                    self.push(plain("replaced", Some(id), RelationKind::Start, None, place), Vec::new());
                self.protocol.roles[i].replaced = Some(rel);
                self.names.locals[i].insert("replaced".into(), rel);
            }
        }
    }

    fn column(&self, name: &str, ty: &str, place: Place) -> (Column, Option<Ty>) {
        (
            Column { name: name.into(), ty: Tokens::name(ty), lattice: None, first: None, place },
            Some(Ty::known(ty)),
        )
    }

    fn push(&mut self, mut relation: Relation, columns: Vec<(Column, Option<Ty>)>) -> RelId {
        let (columns, written) = columns.into_iter().unzip();
        relation.columns = columns;
        self.protocol.relations.push(relation);
        self.written.push(written);
        RelId(self.protocol.relations.len() as u32 - 1)
    }

    /// Resolves declared columns, with their types and lattices.
    fn columns(
        &mut self,
        columns: &[ast::Column],
        lattices: bool,
        errors: &mut Vec<Diagnostic>,
    ) -> Vec<(Column, Option<Ty>)> {
        let mut out: Vec<(Column, Option<Ty>)> = Vec::new();
        for column in columns {
            if !crate::names::WORDS.contains(&column.name.to_string().as_str()) {
                errors.extend(names::forbidden(&column.name));
            }
            let name = column.name.to_string();
            if let Some((first, _)) = out.iter().find(|(c, _)| c.name == name) {
                errors.push(names::duplicate(&column.name, first.place.0));
            }
            let place = Place(column.name.span());
            let mut lattice = None;
            let mut parsed = None;
            if let Ok(syn::Type::Path(p)) = syn::parse2::<syn::Type>(column.ty.stream())
                && let (Some(last), 1) = (p.path.segments.last(), p.path.segments.len())
                && !self.names.imported.contains(&last.ident.to_string())
                && let syn::PathArguments::AngleBracketed(args) = &last.arguments
                && let (Some(syn::GenericArgument::Type(inner)), 1) = (args.args.first(), args.args.len())
            {
                lattice = match last.ident.to_string().as_str() {
                    "Max" => Some(Lattice::Max),
                    "Min" => Some(Lattice::Min),
                    _ => None,
                };
                if lattice.is_some() {
                    let raw =
                        Raw { tokens: inner.to_token_stream().into_iter().collect(), span: column.ty.span };
                    parsed = self.parse_type(&raw, errors);
                    if !lattices {
                        errors.push(
                            Diagnostic::error(
                                "lattice",
                                column.ty.span,
                                format!("`{}` merges only in tables and vars", last.ident),
                            )
                            .help(format!(
                                "declare the column as `{name}: {}`",
                                types::compact_type_text(&inner.to_token_stream().to_string())
                            )),
                        );
                    }
                }
            }
            if lattice.is_none() {
                parsed = self.parse_type(&column.ty, errors);
            }
            // An invalid type is already reported, and unifies with everything.
            let (ty, tokens) =
                parsed.unwrap_or_else(|| (Ty::Opaque(column.ty.stream()), Tokens::new(column.ty.stream())));
            let first = column.first.clone();
            if matches!(first, Some(Constant::Millis(_))) && !is_duration(&tokens) {
                errors.push(
                    Diagnostic::error("type", place.0, format!("the first value of `{name}` is a duration"))
                        .help(format!("`{name}: Duration = …`")),
                );
            }
            out.push((Column { name, ty: tokens, lattice, first, place }, Some(ty)));
        }
        out
    }

    fn communication(&mut self, ast: &ast::Relation, errors: &mut Vec<Diagnostic>) {
        no_firsts(&ast.columns, errors);
        if let Kind::Call { at, reply } = &ast.kind {
            return self.call(ast, at, reply, errors);
        }
        if let Kind::Request { reply, .. } = &ast.kind {
            no_firsts(reply, errors);
        }
        let mut columns = self.columns(&ast.columns, false, errors);
        let place = Place(ast.name.span());
        let (role, kind) = match &ast.kind {
            Kind::Message(role) => (self.role(role, errors), RelationKind::Message),
            Kind::Request { at, reply, error, by, resend, early } => {
                let mut chosen = None;
                if let Some(by) = by {
                    chosen = columns.iter().position(|(c, _)| by == &c.name).map(|i| i + 1);
                    if chosen.is_none() {
                        errors.push(Diagnostic::error(
                            "unknown-column",
                            by.span(),
                            format!("`{}` has no column `{by}`", ast.name),
                        ));
                    }
                }
                if let Some((column, _)) = columns.iter().find(|(c, _)| c.name == "req") {
                    errors.push(
                        Diagnostic::error(
                            "duplicate",
                            column.place.0,
                            "every request has a first column `req` already",
                        )
                        .help("name this one differently"),
                    );
                }
                columns.insert(0, self.column("req", "Req", place));
                let reply = self.columns(reply, false, errors).into_iter().map(|(c, _)| c).collect();
                let error =
                    error.as_ref().and_then(|raw| self.parse_type(raw, errors)).map(|(_, tokens)| tokens);
                (
                    self.role(at, errors),
                    RelationKind::Request(Request {
                        reply,
                        error,
                        resend: *resend,
                        early: *early,
                        by: chosen,
                    }),
                )
            }
            _ => return,
        };
        if !self.names.declare(&ast.name, errors) {
            return;
        }
        // Declare the name even if the role is unknown, to avoid follow-on errors.
        let role = (!self.protocol.roles.is_empty()).then_some(role.unwrap_or(RoleId(0)));
        let mut relation = plain(&ast.name.to_string(), role, kind, ast.key, place);
        relation.docs = ast.docs.clone();
        relation.delivery = ast.delivery;
        let id = self.push(relation, columns);
        self.names.globals.insert(ast.name.to_string(), id);
    }

    /// Declares `r.gone` for the request that was just declared, if a rule reads it. Only then do nodes and clients
    /// track it.
    fn gone(&mut self, ast: &ast::Relation, mentioned: &BTreeSet<String>) {
        let declared = |r: &&Relation| ast.name == r.name && matches!(r.kind, RelationKind::Request(_));
        let Some(request) = self.protocol.relations.last().filter(declared) else { return };
        let name = format!("{}.gone", ast.name);
        if mentioned.contains(&name) {
            let mut gone = plain(&name, request.role, RelationKind::Message, None, request.place);
            gone.call = Some(Call::Gone);
            let types = self.written.last().expect("each relation has its types");
            let columns = request.columns.iter().cloned().zip(types.iter().cloned()).collect();
            let id = self.push(gone, columns);
            self.names.globals.insert(name, id);
        }
    }

    /// Declares a call: the invocation, and its `done` and `failed` events, which repeat its key.
    fn call(&mut self, ast: &ast::Relation, at: &Ident, reply: &[ast::Column], errors: &mut Vec<Diagnostic>) {
        no_firsts(reply, errors);
        let place = Place(ast.name.span());
        let columns = self.columns(&ast.columns, false, errors);
        let results = self.columns(reply, false, errors);
        let role = self.role(at, errors);
        if !self.names.declare(&ast.name, errors) {
            return;
        }
        let role = (!self.protocol.roles.is_empty()).then_some(role.unwrap_or(RoleId(0)));
        let key = &columns[..ast.key.unwrap_or(columns.len())];
        let done = key.iter().cloned().chain(results).collect();
        let failed = key.iter().cloned().chain([self.column("why", "String", place)]).collect();
        let parts: [(Call, &str, RelationKind, Vec<_>); 3] = [
            (Call::Made, "", RelationKind::Event, columns),
            (Call::Done, ".done", RelationKind::Message, done),
            (Call::Failed, ".failed", RelationKind::Message, failed),
        ];
        for (part, suffix, kind, mut columns) in parts {
            let made = part == Call::Made;
            if !made {
                unique_names(&mut columns);
            }
            let name = format!("{}{suffix}", ast.name);
            let mut relation = plain(&name, role, kind, ast.key.filter(|_| made), place);
            relation.docs = if made { ast.docs.clone() } else { Vec::new() };
            relation.call = Some(part);
            let id = self.push(relation, columns);
            self.names.globals.insert(name, id);
        }
    }

    /// Whether a role may use a name for a relation of its own.
    fn claim(&mut self, role: RoleId, ident: &Ident, errors: &mut Vec<Diagnostic>) -> bool {
        errors.extend(names::forbidden(ident));
        let name = ident.to_string();
        let first = match self.names.locals[role.index()].get(&name) {
            Some(rel) => Some(self.protocol.relations[rel.index()].place.0),
            None => self.names.declared.get(&name).copied(),
        };
        if let Some(first) = first {
            errors.push(names::duplicate(ident, first));
        }
        first.is_none()
    }

    fn local(&mut self, role: RoleId, ast: &ast::Relation, errors: &mut Vec<Diagnostic>) {
        if !self.claim(role, &ast.name, errors) {
            return;
        }
        if !(ast.durable.is_some() && matches!(ast.kind, Kind::Table | Kind::Event)) {
            no_firsts(&ast.columns, errors);
        }
        let place = Place(ast.name.span());
        let lattices = matches!(ast.kind, Kind::Table | Kind::Var(_));
        let mut columns = match &ast.rule {
            None => self.columns(&ast.columns, lattices, errors),
            Some(rule) => derived_columns(&rule.head),
        };
        let mut key = ast.key;
        let kind = match &ast.kind {
            Kind::Event => RelationKind::Event,
            Kind::Table => {
                key = table_key(&columns, key, &ast.name, errors);
                RelationKind::Table
            }
            Kind::View => RelationKind::View,
            Kind::Var(first) => {
                if let Some(k) = key.filter(|k| *k > 0) {
                    errors.push(
                        Diagnostic::error(
                            "key",
                            columns[k - 1].0.place.0,
                            format!("var `{}` has one row and therefore no key", ast.name),
                        )
                        .help("declare a `table`"),
                    );
                }
                key = Some(0);
                let bottom = columns.iter().all(|(c, _)| c.lattice == Some(Lattice::Max));
                if first.is_none() && !bottom {
                    errors.push(
                        Diagnostic::error("var", ast.name.span(), format!("var `{}` needs a first value", ast.name))
                            .help(format!("`var {}(..) = value;`; only `Max<..>` columns start by themselves, at the least value", ast.name)),
                    );
                }
                if columns.iter().any(|(c, _)| c.lattice.is_some())
                    && columns.iter().any(|(c, _)| c.lattice.is_none())
                {
                    errors.push(
                        Diagnostic::error(
                            "lattice",
                            ast.name.span(),
                            format!("some columns of `{}` merge and some are replaced", ast.name),
                        )
                        .help("declare two vars"),
                    );
                }
                let mut r = self.rules(errors);
                RelationKind::Var(first.as_ref().and_then(|raw| r.still(None, raw)))
            }
            Kind::Timer(schedule, computed, rows) => {
                let mut schedule = schedule.clone();
                for (column, raw) in computed {
                    let name = match &raw.tokens[..] {
                        [TokenTree::Ident(name)] => Some(name),
                        _ => None,
                    };
                    let param = name.and_then(|name| self.protocol.params.iter().find(|p| name == &p.name));
                    let Some(name) = name.filter(|_| param.is_some() || rows.is_empty()) else {
                        columns.push(self.column(column, "Duration", Place(raw.span)));
                        continue;
                    };
                    schedule.name(column, name);
                    match param {
                        None => errors.push(
                            Diagnostic::error(
                                "unknown-param",
                                name.span(),
                                format!("unknown parameter `{name}`"),
                            )
                            .help(format!("declare it: `param {name}: Duration = 500ms;`")),
                        ),
                        Some(p) if !is_duration(&p.ty) => errors.push(
                            Diagnostic::error("type", name.span(), format!("`{name}` is not a `Duration`"))
                                .label(p.place.0, "declared here"),
                        ),
                        Some(_) => {}
                    }
                }
                RelationKind::Timer(Timer { schedule, rows: Vec::new() })
            }
            Kind::Message(_) | Kind::Request { .. } | Kind::Call { .. } => return,
        };
        if columns.is_empty() && matches!(kind, RelationKind::Var(_)) {
            errors.push(Diagnostic::error("var", ast.name.span(), "a var holds at least one value"));
        }
        if key == Some(columns.len()) && !matches!(kind, RelationKind::Var(_)) {
            errors.push(
                Diagnostic::error(
                    "syntax",
                    ast.name.span(),
                    format!("no column of `{}` follows `=>`: all columns are the key", ast.name),
                )
                .help("remove `=>`: without it, a relation is a set of rows"),
            );
        }
        unique_names(&mut columns);
        let mut relation = plain(&ast.name.to_string(), Some(role), kind, key, place);
        relation.docs = ast.docs.clone();
        relation.durable = ast.durable.is_some();
        relation.ghost = ast.ghost.is_some();
        relation.replicated = ast.replicated.is_some();
        let id = self.push(relation, columns);
        self.names.locals[role.index()].insert(ast.name.to_string(), id);
        if ast.replicated.is_some() {
            let whole = self.protocol.family(role);
            for other in (0..self.protocol.roles.len() as u32).map(RoleId) {
                if other != role && self.protocol.family(other) == whole {
                    self.names.shared[other.index()].insert(ast.name.to_string(), id);
                }
            }
        }
    }

    fn machine(
        &mut self,
        role: RoleId,
        ast: &ast::Machine,
        named: impl Fn(&str) -> bool,
        errors: &mut Vec<Diagnostic>,
    ) {
        if !self.claim(role, &ast.name, errors) {
            return;
        }
        no_firsts(&ast.feed, errors);
        no_firsts(&ast.done, errors);
        let place = Place(ast.name.span());
        let name = ast.name.to_string();
        let id = MachineId(self.protocol.machines.len() as u32);
        let feed = self.columns(&ast.feed, false, errors);
        let mut done = self.columns(&ast.done, false, errors);
        if feed[0].0.ty.stream().to_string() != "u64" {
            errors.push(Diagnostic::error("machine", feed[0].0.place.0, "slots are `u64`"));
        }
        let slot = feed[0].clone();
        let command = feed[1].clone();
        let mut answer = vec![command.clone(), done[0].clone()];
        unique_names(&mut answer);
        done.insert(0, slot);
        unique_names(&mut done);
        if let Err(error) = syn::parse2::<syn::Type>(ast.implementation.stream()) {
            errors.push(Diagnostic::error("syntax", error.span(), format!("this is not a type: {error}")));
        }
        let n = self.column("n", "u64", place);
        let bytes = self.column("image", "Bytes", place);
        let lazy = named("image");
        if lazy && named("saved") {
            let message = format!("rules read both `{name}.image` and `{name}.saved`");
            let help = format!("keep `{name}.image`: `image.read(0, u64::MAX)` gives all bytes");
            errors.push(Diagnostic::error("machine", place.0, message).help(help));
        }
        let (saved, image) =
            if lazy { ("image", self.column("image", "Image", place)) } else { ("saved", bytes.clone()) };
        let piece = [("n", "u64"), ("length", "u64"), ("at", "u64"), ("bytes", "Bytes")];
        let piece = piece.map(|(name, ty)| self.column(name, ty, place)).to_vec();
        // The tag's type follows from the rules.
        let tag = (
            Column {
                name: "tag".into(),
                ty: Tokens::new(quote::quote!(_)),
                lattice: None,
                first: None,
                place,
            },
            None,
        );
        let mut part =
            |suffix: &str, kind: RelationKind, key: Option<usize>, columns: Vec<(Column, Option<Ty>)>| {
                let full = if suffix.is_empty() { name.clone() } else { format!("{name}.{suffix}") };
                let mut relation = plain(&full, Some(role), kind, key, place);
                relation.durable = ast.durable;
                let id = self.push(relation, columns);
                self.names.locals[role.index()].insert(full, id);
                id
            };
        let machine = Machine {
            name: name.clone(),
            role,
            durable: ast.durable,
            replicated: ast.replicated,
            implementation: Tokens::new(ast.implementation.stream()),
            feed: part("", RelationKind::MachineFeed(id), None, feed),
            done: part("done", RelationKind::MachineDone(id), None, done),
            next: part("next", RelationKind::MachineNext(id), Some(0), vec![n.clone()]),
            save: part("save", RelationKind::MachineSave(id), None, vec![tag.clone()]),
            saved: part(saved, RelationKind::MachineSaved(id), None, vec![tag, n.clone(), image]),
            lazy,
            load: part("load", RelationKind::MachineLoad(id), None, vec![n, bytes]),
            ask: part("ask", RelationKind::MachineAsk(id), None, vec![command]),
            answer: part("answer", RelationKind::MachineAnswer(id), None, answer),
            part: named("part").then(|| part("part", RelationKind::MachineLoad(id), None, piece)),
            place,
        };
        let feed = machine.feed.index();
        self.protocol.relations[feed].docs = ast.docs.clone();
        self.protocol.machines.push(machine);
    }
}

/// Collects the names of the atoms and heads in an item's rules.
fn mentioned(item: &Item, out: &mut BTreeSet<String>) {
    fn in_body(body: &[ast::Literal], out: &mut BTreeSet<String>) {
        for literal in body {
            match literal {
                ast::Literal::Atom(atom) => _ = out.insert(atom.name.text()),
                ast::Literal::NewJoin(all, _) => in_body(all, out),
                _ => {}
            }
        }
    }
    fn in_rule(rule: &ast::Rule, out: &mut BTreeSet<String>) {
        out.insert(rule.head.name.text());
        in_body(&rule.body, out);
    }
    match item {
        Item::At(_, items) => items.iter().for_each(|item| mentioned(item, out)),
        Item::Rule(rule) => in_rule(rule, out),
        Item::On(on) => {
            in_body(&on.prefix, out);
            on.rules.iter().for_each(|rule| in_rule(rule, out));
        }
        Item::Relation(relation) => relation.rule.iter().for_each(|rule| in_body(&rule.body, out)),
        _ => {}
    }
}

/// Rejects column defaults, which are allowed only for durable rows.
fn no_firsts(columns: &[ast::Column], errors: &mut Vec<Diagnostic>) {
    for column in columns.iter().filter(|column| column.first.is_some()) {
        let message =
            format!("`{}` has a first value, which only columns of durable tables take", column.name);
        errors.push(
            Diagnostic::error("misplaced", column.name.span(), message)
                .help("it is for rows that an earlier version of the program wrote without this column"),
        );
    }
}

fn plain(name: &str, role: Option<RoleId>, kind: RelationKind, key: Option<usize>, place: Place) -> Relation {
    Relation {
        name: name.to_string(),
        docs: Vec::new(),
        role,
        kind,
        columns: Vec::new(),
        key,
        durable: false,
        ghost: false,
        routing: None,
        equations: Vec::new(),
        delivery: Default::default(),
        replicated: false,
        call: None,
        declared_by: None,
        place,
    }
}

/// The columns that a head declares: a variable's name, an aggregate's, or `c0`, `c1`, … by position.
fn derived_columns(head: &ast::Head) -> Vec<(Column, Option<Ty>)> {
    let values = head.values.as_ref().map_or(&[][..], |v| &v.tokens);
    let parts = split_commas(&head.args.tokens, false).into_iter().chain(split_commas(values, false));
    let named = parts.enumerate().map(|(i, part)| {
        let unmarked = match part {
            [TokenTree::Ident(mark), _, TokenTree::Group(inner)]
                if [OnError::Cancel, OnError::Stop].iter().any(|known| mark == known.name()) =>
            {
                Vec::from_iter(inner.stream())
            }
            _ => part.to_vec(),
        };
        let name = match &unmarked[..] {
            [TokenTree::Ident(name)]
                if !["me", "partition", "_", "true", "false"].iter().any(|word| name == word) =>
            {
                name.to_string()
            }
            [TokenTree::Ident(f), TokenTree::Group(_)] if crate::names::is_name(&f.to_string()) => {
                f.to_string()
            }
            _ => format!("c{i}"),
        };
        let span = part.first().map_or(head.span, |t| t.span());
        (
            Column {
                name,
                ty: Tokens::new(quote::quote!(_)),
                lattice: None,
                first: None,
                place: Place(span),
            },
            None,
        )
    });
    named.collect()
}

/// Makes generated column names distinct.
fn unique_names(columns: &mut [(Column, Option<Ty>)]) {
    let mut seen = BTreeSet::new();
    for (column, _) in columns {
        let base = column.name.clone();
        let mut n = 2;
        while !seen.insert(column.name.clone()) {
            column.name = format!("{base}{n}");
            n += 1;
        }
    }
}

/// A table with lattice columns is keyed by the others.
fn table_key(
    columns: &[(Column, Option<Ty>)],
    key: Option<usize>,
    name: &Ident,
    errors: &mut Vec<Diagnostic>,
) -> Option<usize> {
    let first = columns.iter().position(|(c, _)| c.lattice.is_some());
    let Some(first) = first else { return key };
    if let Some((plain, _)) = columns[first..].iter().find(|(c, _)| c.lattice.is_none()) {
        errors.push(
            Diagnostic::error(
                "lattice",
                plain.place.0,
                format!("column `{}` of `{name}` follows one that merges", plain.name),
            )
            .label(columns[first].0.place.0, "this one merges")
            .help("the columns that merge come last: the others are their key"),
        );
    } else if let Some(k) = key.filter(|k| *k != first) {
        let (plain, _) = &columns[k.min(first)];
        let what = if k < first {
            "is neither part of the key nor merges"
        } else {
            "merges, so it cannot be part of the key"
        };
        errors.push(
            Diagnostic::error(
                "lattice",
                plain.place.0,
                format!("column `{}` of `{name}` {what}", plain.name),
            )
            .help("a table with columns that merge is keyed by all others"),
        );
    }
    Some(first)
}
