//! Expands modules: reusable rules that replace each `use module`.
//!
//! Expansion works on tokens, before parsing, so a module may contain anything that a protocol may, and later stages
//! know nothing of modules. `declared` parses declarations and arguments. [`filling`] substitutes the arguments for the
//! parameters, and prefixes the module's own names with the name of the use. These names do not depend on the rest of
//! the protocol, since durable tables are identified by name.

mod declared;
mod filling;
pub mod template;

use super::Files;
use super::rules::docs_of;
use super::statements::statements;
use crate::diag::Diagnostic;
use crate::ir::Protocol;
use crate::token::cursor::{flatten, is_punct, is_word, join, span_of};
use declared::{Module, Origin, named};
use filling::{Filling, declared, flat_statements, relations};
use proc_macro2::{Delimiter, Group, Ident, Literal, Punct, Spacing, Span, TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// Modules that every protocol may use, each with its text.
pub const LIBRARY: &[(&str, &str)] = &[
    ("backoff", include_str!("../../../library/backoff.anabranch")),
    ("configuration", include_str!("../../../library/configuration.anabranch")),
    ("deliver", include_str!("../../../library/deliver.anabranch")),
    ("election", include_str!("../../../library/election.anabranch")),
    ("failure_detector", include_str!("../../../library/failure_detector.anabranch")),
    ("gossip", include_str!("../../../library/gossip.anabranch")),
    ("pick", include_str!("../../../library/pick.anabranch")),
    ("pre_vote", include_str!("../../../library/pre_vote.anabranch")),
    ("quorum", include_str!("../../../library/quorum.anabranch")),
    ("retry", include_str!("../../../library/retry.anabranch")),
    ("sessions", include_str!("../../../library/sessions.anabranch")),
    ("transactions", include_str!("../../../library/transactions.anabranch")),
    ("turns", include_str!("../../../library/turns.anabranch")),
];

/// One use of a module, recorded so that diagnostics can point at both the use and the definition.
#[derive(Debug)]
pub(crate) struct Used {
    /// The module's name.
    name: String,
    /// The span of the module's body, if its tokens keep their spans.
    body: Option<Span>,
    /// The span of its name after `use module`. All tokens of an external module get this span.
    at: Span,
    /// The span of each argument, with the name of its parameter.
    arguments: Vec<(Span, Ident)>,
}

/// The paths of module files as the protocol writes them, by the [`Span::file`] of their tokens.
pub(crate) type Paths = BTreeMap<String, String>;

/// Expands all modules in a protocol. Returns the tokens and the uses.
///
/// With `paths`, the tokens of module files keep their spans, and the files are recorded there.
pub(crate) fn expand(
    trees: Vec<TokenTree>,
    files: Files,
    paths: Option<&mut Paths>,
    errors: &mut Vec<Diagnostic>,
) -> (Vec<TokenTree>, Vec<Used>) {
    let mut expander = Expander {
        own: BTreeMap::new(),
        globals: BTreeSet::new(),
        declared: BTreeSet::new(),
        mentioned: BTreeMap::new(),
        names: BTreeMap::new(),
        used: Vec::new(),
        top: Vec::new(),
        unread: false,
        paths,
        errors,
    };
    let rest = expander.declarations(&trees, files);
    if !has_use(&rest) {
        expander.unused();
        return (rest, Vec::new());
    }
    expander.globals(&rest);
    expander.declared =
        flat_statements(&rest).iter().filter_map(|s| declared(s)).map(ToString::to_string).collect();
    mentioned(&rest, &mut expander.mentioned);
    let before = expander.errors.len();
    let out = loop {
        let mut out = expander.uses(&rest, &Scope::default());
        out.append(&mut expander.top);
        // A module may declare a role or parameter that other uses must see. If so, expand again.
        let known = expander.globals.len();
        expander.globals(&out);
        if expander.globals.len() == known || expander.errors.len() > before {
            break out;
        }
        (expander.names, expander.used) = (BTreeMap::new(), Vec::new());
    };
    expander.unused();
    (out, expander.used)
}

/// Labels each diagnostic about a module's text or argument with the module's use or declaration. Drops `unused`
/// warnings about external modules, which are not the user's errors.
pub(crate) fn places(used: &[Used], diagnostics: &mut Vec<Diagnostic>) {
    let foreign = |u: &Used, span: Span| u.body.is_none() && within(span, u.at);
    diagnostics.retain(|d| d.code != "unused" || !used.iter().any(|u| foreign(u, d.primary.0)));
    // An argument of the wrong kind also causes a syntax error in the module's text. Drop that error.
    let misfits: Vec<Span> = diagnostics.iter().filter(|d| d.code == "module").map(|d| d.primary.0).collect();
    diagnostics.retain(|d| {
        d.code != "syntax" || !misfits.iter().any(|at| within(*at, d.primary.0) && within(d.primary.0, *at))
    });
    // If the user redeclares something that the module declares, all other errors are follow-on errors.
    for u in used {
        let given = |span: Span| u.arguments.iter().any(|(at, _)| within(span, *at));
        let is_cause = |d: &Diagnostic| {
            d.code == "duplicate" && (given(d.primary.0) || d.labels.iter().any(|(at, _)| given(*at)))
        };
        if let Some(cause) = diagnostics.iter_mut().find(|d| is_cause(d)) {
            cause.help = Some(format!("`module {}` declares it: remove your declaration", u.name));
            diagnostics.retain(|d| d.code == "duplicate");
        }
    }
    for d in diagnostics {
        if d.code == "missing-event" && used.iter().any(|u| foreign(u, d.primary.0)) {
            d.help = Some("the module expects an event: declare it with `event`".into());
        }
        if d.code == "routing" && used.iter().any(|u| foreign(u, d.primary.0)) {
            d.help = Some("that would have to stand in the module's text: leave the role whole and let `anabranch rewrite` partition it, or use a copy of the module".into());
        }
        let mut open = vec![d.primary.0];
        let mut seen: Vec<(usize, usize)> = Vec::new();
        while let Some(place) = open.pop() {
            for u in used {
                let start = (u.at.start().line, u.at.start().column);
                if u.body.is_some_and(|body| within(place, body)) && !seen.contains(&start) {
                    seen.push(start);
                    d.labels.push((u.at, format!("`module {}` is used here", u.name)));
                    open.push(u.at);
                }
            }
        }
        for u in used {
            if foreign(u, d.primary.0) && d.primary.1.is_empty() {
                d.primary.1 = format!("in the rules of `module {}`", u.name);
            }
            let Some((_, param)) = u.arguments.iter().find(|(span, _)| within(d.primary.0, *span)) else {
                continue;
            };
            if u.body.is_some() {
                d.labels.push((param.span(), format!("it stands for this parameter of `module {}`", u.name)));
            } else if d.primary.1.is_empty() {
                d.primary.1 = format!("it stands for `{param}` in `module {}`", u.name);
            }
        }
    }
}

/// Removes a module's routings from roles that are not partitioned, which the module cannot know in advance.
pub(crate) fn unroute(used: &[Used], p: &mut Protocol) {
    let (mut changed, is_sharded) = (false, p.is_sharded());
    for relation in p.relations.iter_mut().filter(|r| r.routing.is_some()) {
        let stays_in_shard = is_sharded && !matches!(relation.kind, crate::ir::RelationKind::Request(_));
        let whole = relation.role.is_some_and(|role| stays_in_shard || !p.roles[role.index()].partitioned);
        let place = relation.place.0;
        let of = |u: &Used| {
            within(place, u.body.unwrap_or(u.at)) || u.arguments.iter().any(|(at, _)| within(place, *at))
        };
        if whole && used.iter().any(of) {
            (relation.routing, changed) = (None, true);
        }
    }
    if changed {
        crate::ir::number_leaves(p);
    }
}

fn within(inner: Span, outer: Span) -> bool {
    let start = |s: Span| (s.start().line, s.start().column);
    let end = |s: Span| (s.end().line, s.end().column);
    start(outer) <= start(inner) && end(inner) <= end(outer) && inner.file() == outer.file()
}

/// Whether a module is used somewhere in a protocol.
fn has_use(tokens: &[TokenTree]) -> bool {
    tokens.windows(2).any(|pair| is_word(pair.first(), "use") && is_word(pair.get(1), "module"))
        || tokens.iter().any(|t| matches!(t, TokenTree::Group(g) if g.delimiter() == Delimiter::Brace && has_use(&flatten(g.stream()))))
}

/// Collects every name, with the span of its first occurrence.
fn mentioned(tokens: &[TokenTree], out: &mut BTreeMap<String, Span>) {
    for tree in tokens {
        match tree {
            TokenTree::Ident(i) => {
                out.entry(i.to_string()).or_insert(i.span());
            }
            TokenTree::Group(g) => mentioned(&flatten(g.stream()), out),
            _ => {}
        }
    }
}

/// The context of a `use module`.
#[derive(Clone, Default)]
struct Scope {
    /// In an `at` block.
    inside: bool,
    /// Where the text was written.
    origin: Origin,
    /// The name of the enclosing use.
    name: Option<String>,
    /// The enclosing modules.
    around: Vec<(String, Origin)>,
}

struct Expander<'a> {
    /// The protocol's modules, and those of files that it names.
    own: BTreeMap<String, Rc<Module>>,
    /// The protocol's roles, parameters and imports, which are never variables.
    globals: BTreeSet<String>,
    /// All names that the protocol declares.
    declared: BTreeSet<String>,
    /// All names in the protocol's text.
    mentioned: BTreeMap<String, Span>,
    /// The names of uses.
    names: BTreeMap<String, Span>,
    used: Vec<Used>,
    /// The global statements of modules that are used inside `at` blocks.
    top: Vec<TokenTree>,
    /// Whether some module file could not be read.
    unread: bool,
    /// Present if the tokens of module files keep their spans.
    paths: Option<&'a mut Paths>,
    errors: &'a mut Vec<Diagnostic>,
}

impl Expander<'_> {
    /// Removes the declarations of modules from a protocol, and records them.
    fn declarations(&mut self, tokens: &[TokenTree], files: Files) -> Vec<TokenTree> {
        let mut out = Vec::new();
        let mut at = 0;
        while at < tokens.len() {
            if let [TokenTree::Ident(word), TokenTree::Literal(path), ..] = &tokens[at..]
                && word == "use"
            {
                undocument(&mut out);
                self.file(path, files);
                at += 2;
            } else if let Some(module) = Module::read(&tokens[at..], self.errors) {
                undocument(&mut out);
                self.declare(module);
                at += Module::TOKENS;
            } else {
                out.push(tokens[at].clone());
                at += 1;
            }
        }
        out
    }

    /// `use "path";`
    fn file(&mut self, literal: &Literal, files: Files) {
        let syn::Lit::Str(path) = syn::Lit::new(literal.clone()) else {
            self.errors.push(Diagnostic::error("syntax", literal.span(), "expected a file's path in quotes"));
            return;
        };
        let text = match files(&path.value()) {
            Ok(text) => text,
            Err(problem) => {
                self.unread = true;
                self.errors.push(Diagnostic::error("module", literal.span(), problem.to_string()));
                return;
            }
        };
        let mut errors = Vec::new();
        let modules = Module::all(&text, Origin::File, &mut errors);
        if let Some(paths) = &mut self.paths {
            let spans =
                modules.iter().map(|module| module.name.span()).chain(errors.iter().map(|d| d.primary.0));
            paths.extend(spans.map(|span| (span.file(), path.value())));
            modules.into_iter().for_each(|module| self.declare(module));
        } else {
            modules.iter().for_each(|module| self.declare(module.placed(literal.span())));
            // Spans in another file are meaningless in this one.
            errors.iter_mut().for_each(|d| (d.primary.0, d.labels) = (literal.span(), Vec::new()));
        }
        self.errors.extend(errors);
    }

    fn declare(&mut self, module: Module) {
        match self.own.get(&module.name.to_string()) {
            Some(first) => self.errors.push(
                Diagnostic::error(
                    "duplicate",
                    module.name.span(),
                    format!("`module {}` is declared twice", module.name),
                )
                .label(first.name.span(), "the first declaration"),
            ),
            None => {
                self.own.insert(module.name.to_string(), Rc::new(module));
            }
        }
    }

    fn globals(&mut self, tokens: &[TokenTree]) {
        for pair in tokens.windows(2) {
            if let [TokenTree::Ident(word), TokenTree::Ident(name)] = pair
                && (word == "role" || word == "param")
            {
                self.globals.insert(name.to_string());
            }
        }
        for statement in statements(tokens, &mut Vec::new()) {
            let (_, plain) = docs_of(statement);
            if is_word(plain.first(), "use") && !is_word(plain.get(1), "module") {
                let text: TokenStream = plain.iter().cloned().collect();
                self.globals.extend(crate::names::imported(&text));
            }
        }
    }

    /// Replaces each `use module` by its expansion.
    fn uses(&mut self, tokens: &[TokenTree], scope: &Scope) -> Vec<TokenTree> {
        let mut out: Vec<TokenTree> = Vec::new();
        let mut at = 0;
        while at < tokens.len() {
            match &tokens[at..] {
                [TokenTree::Ident(word), TokenTree::Ident(_), TokenTree::Group(block), ..]
                    if word == "at" && block.delimiter() == Delimiter::Brace =>
                {
                    let inside = flatten(block.stream());
                    out.extend_from_slice(&tokens[at..at + 2]);
                    if has_use(&inside) {
                        let inside = self.uses(&inside, &Scope { inside: true, ..scope.clone() });
                        out.push(group(block, inside));
                    } else {
                        out.push(tokens[at + 2].clone());
                    }
                    at += 3;
                }
                [
                    TokenTree::Ident(word),
                    TokenTree::Ident(module),
                    TokenTree::Ident(name),
                    TokenTree::Group(arguments),
                    rest @ ..,
                ] if word == "use"
                    && module == "module"
                    && arguments.delimiter() == Delimiter::Parenthesis =>
                {
                    at += 4;
                    let called = match rest {
                        [TokenTree::Ident(word), TokenTree::Ident(called), ..] if word == "as" => {
                            at += 2;
                            called
                        }
                        _ => name,
                    };
                    if !is_punct(tokens.get(at), ';') {
                        let last = tokens[at - 1].span();
                        self.errors.push(Diagnostic::error("syntax", last, "expected `;` after this").help(
                            "`use module name(arguments);`, or `use module name(arguments) as other;`",
                        ));
                    }
                    undocument(&mut out);
                    out.extend(self.instance(name, arguments, called, scope));
                }
                _ => {
                    out.push(tokens[at].clone());
                    at += 1;
                }
            }
        }
        out
    }

    /// The expansion of one use of a module.
    fn instance(&mut self, name: &Ident, arguments: &Group, called: &Ident, scope: &Scope) -> Vec<TokenTree> {
        let text = name.to_string();
        let Some(module) = self.find(name, scope.origin) else {
            if self.unread {
                return Vec::new();
            }
            let own = self.own.keys().map(String::as_str);
            let known: Vec<&str> = own.chain(LIBRARY.iter().map(|(name, _)| *name)).collect();
            self.errors.push(
                Diagnostic::error("module", name.span(), format!("unknown module `{text}`"))
                    .help(format!("there are: {}", known.join(", "))),
            );
            return Vec::new();
        };
        let origin = module.origin;
        let keeps_spans = origin == Origin::File && self.paths.is_some();
        let module =
            if module.span.is_none() && !keeps_spans { Rc::new(module.placed(name.span())) } else { module };
        if scope.around.contains(&(text.clone(), origin)) {
            self.errors.push(
                Diagnostic::error("module", name.span(), format!("`module {text}` uses itself"))
                    .label(module.name.span(), "declared here"),
            );
            return Vec::new();
        }
        // The name of a use is only a prefix of other names, so it may be a keyword.
        if let (Err(error), true) = (named(called), called.to_string().starts_with("r#")) {
            self.errors.push(error);
            return Vec::new();
        }
        let called = match &scope.name {
            Some(outer) => Ident::new(&format!("{outer}_{called}"), called.span()),
            None => called.clone(),
        };
        if let Some(first) = self.names.get(&called.to_string()) {
            self.errors.push(
                Diagnostic::error("duplicate", called.span(), format!("two modules are used as `{called}`"))
                    .label(*first, "the first")
                    .help(format!(
                        "what they declare needs different names: `use module {text}(..) as other;`"
                    )),
            );
            return Vec::new();
        }
        self.names.insert(called.to_string(), called.span());
        let given = module.arguments(name, arguments, self.errors);
        self.used.push(Used {
            name: text.clone(),
            body: match keeps_spans {
                true => span_of(&module.body).map(|body| join(module.name.span(), body)),
                false => module.span,
            },
            at: name.span(),
            arguments: given
                .iter()
                .zip(&module.params)
                .filter_map(|(given, param)| Some((given.as_ref()?.span, param.name.clone())))
                .collect(),
        });
        // Keywords decide what a statement declares, so they are substituted first.
        let module = module.with_keywords(&given).map_or(module, Rc::new);
        let declares = self.declares(&module, std::slice::from_ref(&text));
        // An external module must not read the user's relations, or its meaning would depend on its user.
        if origin != Origin::Protocol {
            let known =
                |name: &Ident| declares.contains(name) || module.params.iter().any(|p| p.name == *name);
            let foreign = relations(&module.body)
                .into_iter()
                .find(|name| self.declared.contains(&name.to_string()) && !known(name));
            if let Some(foreign) = foreign {
                let text = format!("`module {text}` reads `{foreign}`, which is none of its parameters");
                self.errors.push(Diagnostic::error("module", name.span(), text));
                return Vec::new();
            }
        }
        let filling = Filling::new(&module, &called, given, &declares, &self.globals, self.errors);
        let Some(mut filling) = filling else { return Vec::new() };
        filling.moves_arguments = keeps_spans;
        for hidden in filling.hidden() {
            if let Some(place) = self.mentioned.get(hidden) {
                self.errors.push(
                    Diagnostic::error("module", *place, format!("`{hidden}` belongs to `module {text}`"))
                        .label(name.span(), "which is used here")
                        .help("a module shows only what it is given a name for"),
                );
            }
        }
        let filled = filling.fill(&module.body, self.errors);
        let within = Scope {
            origin,
            name: Some(called.to_string()),
            around: scope.around.iter().cloned().chain([(text, origin)]).collect(),
            ..*scope
        };
        let filled = self.uses(&filled, &within);
        self.place(name, &filled, scope.inside)
    }

    /// Resolves a module name in text whose origin is `from`.
    fn find(&self, name: &Ident, from: Origin) -> Option<Rc<Module>> {
        let own = self.own.get(&name.to_string()).filter(|module| module.origin >= from).cloned();
        own.or_else(|| {
            let (_, text) = LIBRARY.iter().find(|(known, _)| name == known)?;
            let mut errors = Vec::new();
            let module = Module::all(text, Origin::Library, &mut errors).pop();
            assert!(errors.is_empty(), "the library is right: {errors:?}");
            module.map(Rc::new)
        })
    }

    /// The names that a module declares, directly or through modules that it uses. `around` lists the enclosing
    /// modules.
    fn declares(&self, module: &Module, around: &[String]) -> Vec<Ident> {
        let mut out = Vec::new();
        for statement in flat_statements(&module.body) {
            out.extend(declared(&statement).cloned());
            let [TokenTree::Ident(word), _, TokenTree::Ident(name), TokenTree::Group(arguments), ..] =
                &statement[..]
            else {
                continue;
            };
            if word != "use" || around.iter().any(|outer| name == outer) {
                continue;
            }
            let Some(inner) = self.find(name, module.origin) else { continue };
            let around: Vec<String> = around.iter().cloned().chain([name.to_string()]).collect();
            let declares = self.declares(&inner, &around);
            let given = inner.arguments(name, arguments, &mut Vec::new());
            for (param, given) in inner.params.iter().zip(given) {
                if let Some([TokenTree::Ident(given)]) = given.as_ref().map(|raw| &raw.tokens[..])
                    && declares.contains(&param.name)
                {
                    out.push(given.clone());
                }
            }
        }
        out
    }

    /// Positions a module's statements: those of a role stay in place, and global ones move out of `at` blocks.
    fn place(&mut self, name: &Ident, tokens: &[TokenTree], inside: bool) -> Vec<TokenTree> {
        let mut out = Vec::new();
        for statement in statements(tokens, self.errors) {
            let global = is_global(docs_of(statement).1);
            if !global && !inside {
                self.errors.push(
                    Diagnostic::error(
                        "module",
                        name.span(),
                        format!("`module {name}` has rules for one role"),
                    )
                    .help("use it inside `at role { … }`"),
                );
                return Vec::new();
            }
            let to = if global && inside { &mut self.top } else { &mut out };
            let semicolon = TokenTree::from(Punct::new(';', Spacing::Alone));
            if to.is_empty() {
                to.push(semicolon.clone());
            }
            to.extend_from_slice(statement);
            to.push(semicolon);
        }
        out
    }

    /// Warns of unused modules, whose contents have not been checked.
    fn unused(&mut self) {
        for module in self.own.values().filter(|module| module.span.is_some()) {
            let name = &module.name;
            if !self.used.iter().any(|u| *name == u.name && u.body.is_some()) {
                let text = format!("`module {name}` is never used, and not checked");
                self.errors.push(Diagnostic::warning("unused", name.span(), text));
            }
        }
    }
}

/// Whether a statement belongs outside `at` blocks.
fn is_global(statement: &[TokenTree]) -> bool {
    const WORDS: [&str; 9] =
        ["message", "request", "call", "role", "param", "type", "never", "sometimes", "eventually"];
    match statement {
        [TokenTree::Ident(word), TokenTree::Ident(_), ..] if WORDS.iter().any(|w| word == w) => true,
        [TokenTree::Ident(word), TokenTree::Ident(_), TokenTree::Group(block)] => {
            word == "at" && block.delimiter() == Delimiter::Brace
        }
        [TokenTree::Ident(word), ..] => word == "use" || word == "require",
        _ => false,
    }
}

/// Removes the doc comment at the end of `out`, whose item is being removed.
fn undocument(out: &mut Vec<TokenTree>) {
    while let [.., hash, TokenTree::Group(doc)] = &out[..]
        && is_punct(Some(hash), '#')
        && doc.delimiter() == Delimiter::Bracket
    {
        out.truncate(out.len() - 2);
    }
}

/// A group with the brackets and span of `around`, and the contents `inside`.
fn group(around: &Group, inside: Vec<TokenTree>) -> TokenTree {
    let mut group = Group::new(around.delimiter(), inside.into_iter().collect());
    group.set_span(around.span());
    group.into()
}

/// Gives all tokens the span `to`.
fn moved(tokens: TokenStream, to: Span) -> Vec<TokenTree> {
    let one = |tree| {
        let mut tree = match tree {
            TokenTree::Group(g) => {
                Group::new(g.delimiter(), moved(g.stream(), to).into_iter().collect()).into()
            }
            tree => tree,
        };
        tree.set_span(to);
        tree
    };
    flatten(tokens).into_iter().map(one).collect()
}
