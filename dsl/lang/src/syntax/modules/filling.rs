//! Hygienic substitution for one use of a module: arguments replace parameters, and every name keeps its meaning.
//!
//! Four kinds of name collision are possible:
//! - A declaration of the module may collide with one of the protocol, or of another use. It is prefixed with the name
//!   of the use.
//! - A variable of the module may collide with a name in an argument or, in an external module, with a role or
//!   parameter of the protocol. The variable gets a numeric suffix.
//! - A column argument may collide with a variable of the module. The column gets a numeric suffix.
//! - In a module of the protocol, a closure, block or `match` may shadow a param that a value argument uses. The module
//!   may use the param elsewhere, so nothing can be renamed, and this is an error.

use super::declared::{Bound, Column, Kind, Module, WORDS, named};
use super::{group, moved};
use crate::diag::Diagnostic;
use crate::expr::{captured, free, is_constant};
use crate::names::numbered;
use crate::syntax::rules::{docs_of, find_op};
use crate::syntax::statements::statements;
use crate::token::cursor::{Raw, flatten, is_member, is_pair, is_punct, is_word};
use proc_macro2::{Delimiter, Group, Ident, Punct, Spacing, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use syn::parse::{ParseStream, Parser};

/// The substitution for the names of a module.
#[derive(Default)]
pub(super) struct Filling {
    params: BTreeMap<String, Bound>,
    /// The new names of the module's own declarations.
    own: BTreeMap<String, String>,
    /// The new names of variables that would collide.
    variables: BTreeMap<String, String>,
    /// Whether an argument gets the span of the name that it replaces, so that a rule lies in one file.
    pub moves_arguments: bool,
}

/// The syntactic context of tokens, which decides how column arguments are written there.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    /// A declaration outside its parentheses, where keywords are never names.
    Declaration,
    /// The columns of a declaration: each with its type.
    Columns,
    /// `use module name(…)`.
    Use,
    /// The arguments of a `use module`: columns as they were given.
    Given,
    /// Anything else: variables.
    Rule,
}

impl Filling {
    /// Binds parameters, and chooses names. `declares` are the names that the module declares, `globals` the protocol's
    /// roles, parameters and imports.
    pub fn new(
        module: &Module,
        called: &Ident,
        given: Vec<Option<Raw>>,
        declares: &[Ident],
        globals: &BTreeSet<String>,
        errors: &mut Vec<Diagnostic>,
    ) -> Option<Filling> {
        let before = errors.len();
        let mut filling = Filling::default();
        // Defaults may refer to the module's own declarations.
        let own = declares.iter().filter(|name| module.params.iter().all(|param| param.name != **name));
        filling.own = own.map(|name| (name.to_string(), hidden(called, name))).collect();
        let mut words = BTreeSet::new();
        crate::expr::idents(&module.body.iter().cloned().collect(), &mut words);
        for word in ["unique", "random", "now_ms"] {
            if module.span.is_none() && globals.contains(word) && words.contains(word) {
                let text = format!("this module means the language's `{word}()`, which the protocol hides");
                errors.push(
                    Diagnostic::error("module", called.span(), text).help("import yours under another name"),
                );
            }
        }
        let mut defaults = Vec::new();
        for (param, given) in module.params.iter().zip(given) {
            let given = match (given, &param.default) {
                (Some(given), _) => given,
                (None, Some(default)) if is_word(default.first(), "_") => {
                    filling.own.insert(param.name.to_string(), hidden(called, &param.name));
                    continue;
                }
                // The module's author wrote the default, so it cannot refer to the user's column names.
                (None, Some(default)) if matches!(param.kind, Kind::Value | Kind::Type) => {
                    filling.params.insert(param.name.to_string(), Bound::Tokens(Vec::new()));
                    defaults.push((param, default));
                    continue;
                }
                (None, Some(default)) => {
                    Raw::new(&filling.tokens(default, Part::Rule, false, errors), param.name.span())
                }
                (None, None) => {
                    let text = format!("`{}` is missing", param.name);
                    errors.push(Diagnostic::error("module", called.span(), text).help(module.usage()));
                    continue;
                }
            };
            match param.bind(&given) {
                Ok(bound) => {
                    filling.params.insert(param.name.to_string(), bound);
                }
                Err(error) => errors.push(error),
            }
        }
        for name in declares {
            let text = name.to_string();
            if !filling.params.contains_key(&text) {
                errors.extend(named(name).err());
                filling.own.insert(text.clone(), hidden(called, name));
            }
        }
        if errors.len() > before {
            return None;
        }
        let mut here = BTreeSet::new();
        for statement in flat_statements(&module.body) {
            variables(&statement, part(&statement), &mut here);
        }
        here.retain(|name| !filling.params.contains_key(name) && !filling.own.contains_key(name));
        let columns = filling.name_columns(module, globals, &here, errors);
        for (param, default) in defaults {
            match param
                .bind(&Raw::new(&filling.tokens(default, Part::Rule, false, errors), param.name.span()))
            {
                Ok(bound) => _ = filling.params.insert(param.name.to_string(), bound),
                Err(error) => errors.push(error),
            }
        }
        filling.name_variables(module, globals, &here, &columns);
        for (param, bound) in &filling.params {
            let Bound::Tokens(tokens) = bound else { continue };
            let mut shared = BTreeSet::new();
            variables(tokens, Part::Rule, &mut shared);
            shared.retain(|name| here.contains(name) && !filling.variables.contains_key(name));
            for name in &shared {
                errors.extend(hidden_at(&module.body, param, name).map(|place| {
                    let text = format!("what is given for `{param}` speaks of `{name}`, which means something else in the module");
                    Diagnostic::error("module", tokens[0].span(), text)
                        .label(place.span(), format!("`{name}` is bound around this"))
                        .help("give the module's variable another name")
                }));
            }
        }
        (errors.len() == before).then_some(filling)
    }

    /// The relation arguments that the module looks up. A variable with such a name would be indexed instead.
    fn looked_up(&self, module: &Module) -> BTreeSet<String> {
        let mut read = Vec::new();
        relations_in(&module.body, false, &BTreeSet::new(), &mut read);
        let given = read.iter().filter_map(|name| match self.params.get(&name.to_string())? {
            Bound::Tokens(tokens) => Some(tokens.first()?.to_string()),
            Bound::Columns(_) => None,
        });
        given.collect()
    }

    /// Names the column arguments so that they differ from each other and from `here`, the module's variables. Returns
    /// the names.
    fn name_columns(
        &mut self,
        module: &Module,
        globals: &BTreeSet<String>,
        here: &BTreeSet<String>,
        errors: &mut Vec<Diagnostic>,
    ) -> BTreeSet<String> {
        let is_free = |n: &str| {
            syn::parse_str::<Ident>(n).is_ok() && n != "me" && n != "partition" && !here.contains(n)
        };
        let looked_up = self.looked_up(module);
        let (mut variables, mut stored, mut renamed) = (BTreeSet::new(), BTreeSet::new(), BTreeMap::new());
        for param in &module.params {
            let Some(Bound::Columns(columns)) = self.params.get_mut(&param.name.to_string()) else {
                continue;
            };
            for column in columns {
                let name = column.name.to_string();
                let preferred = if is_constant(&column.name) { name.to_lowercase() } else { name.clone() };
                let others = [&variables, globals, &looked_up];
                column.variable =
                    numbered(&preferred, |n| is_free(n) && others.iter().all(|all| !all.contains(n)));
                column.stored = numbered(&preferred, |n| is_free(n) && !stored.contains(n));
                variables.insert(column.variable.clone());
                stored.insert(column.stored.clone());
                renamed.entry(name).or_insert_with(|| column.variable.clone());
            }
        }
        // A value argument may refer to the column arguments of the same use.
        renamed.retain(|name, variable| name != variable);
        let names = Filling { variables: renamed, ..Filling::default() };
        for param in module.params.iter().filter(|p| p.kind == Kind::Value) {
            if let Some(Bound::Tokens(tokens)) = self.params.get_mut(&param.name.to_string()) {
                let mut spoken = BTreeSet::new();
                self::variables(tokens, Part::Rule, &mut spoken);
                for name in spoken.intersection(globals).filter(|name| names.variables.contains_key(*name)) {
                    let text = format!(
                        "`{name}` may mean the protocol's own, or the column that `module {}` is given",
                        module.name
                    );
                    errors.push(
                        Diagnostic::error("module", tokens[0].span(), text)
                            .help("give the column another name"),
                    );
                }
                *tokens = names.tokens(tokens, Part::Rule, false, errors);
            }
        }
        variables
    }

    /// Renames the module's variables that collide with names in the arguments.
    fn name_variables(
        &mut self,
        module: &Module,
        globals: &BTreeSet<String>,
        here: &BTreeSet<String>,
        columns: &BTreeSet<String>,
    ) {
        let mut brought = self.looked_up(module);
        for param in module.params.iter().filter(|p| p.kind == Kind::Value) {
            if let Some(Bound::Tokens(tokens)) = self.params.get(&param.name.to_string()) {
                variables(tokens, Part::Rule, &mut brought);
                let mut looked_up = Vec::new();
                relations_in(tokens, false, &BTreeSet::new(), &mut looked_up);
                brought.extend(looked_up.iter().map(ToString::to_string));
            }
        }
        // A module in the protocol sees the protocol's names, but an external module does not.
        if module.span.is_some() {
            brought.retain(|name| !globals.contains(name));
        } else {
            brought.extend(globals.iter().cloned());
        }
        for name in here.intersection(&brought) {
            let free = |n: &str| [here, columns, &brought, globals].iter().all(|all| !all.contains(n));
            self.variables.insert(name.clone(), numbered(name, free));
        }
    }

    /// The substitution for declaring a durable table. Data directories identify its columns by name, and they cannot
    /// collide with a variable there.
    fn for_storage(&self) -> Filling {
        let (mut params, mut names) = (self.params.clone(), Filling::default());
        for bound in params.values_mut() {
            let Bound::Columns(columns) = bound else { continue };
            for column in columns.iter_mut().filter(|column| column.variable != column.stored) {
                names.variables.insert(
                    std::mem::replace(&mut column.variable, column.stored.clone()),
                    column.stored.clone(),
                );
            }
        }
        for bound in params.values_mut() {
            let Bound::Tokens(tokens) = bound else { continue };
            *tokens = names.tokens(tokens, Part::Rule, false, &mut Vec::new());
        }
        Filling { params, own: self.own.clone(), variables: BTreeMap::new(), ..*self }
    }

    /// The new names of the module's private declarations.
    pub fn hidden(&self) -> impl Iterator<Item = &String> {
        self.own.values()
    }

    /// The module's body, with all names substituted.
    pub fn fill(&self, body: &[TokenTree], errors: &mut Vec<Diagnostic>) -> Vec<TokenTree> {
        let mut out = Vec::new();
        for statement in statements(body, errors) {
            let (_, plain) = docs_of(statement);
            if is_word(plain.first(), "use") && !is_word(plain.get(1), "module") {
                errors.push(
                    Diagnostic::error("module", plain[0].span(), "a module imports nothing")
                        .help("write a full path, or `use` it in the protocol"),
                );
                continue;
            }
            out.extend_from_slice(&statement[..statement.len() - plain.len()]);
            match at_block(plain) {
                Some((role, block)) => {
                    out.push(plain[0].clone());
                    out.extend(self.tokens(&[role.clone().into()], Part::Rule, false, errors));
                    out.push(group(block, self.fill(&flatten(block.stream()), errors)));
                }
                None if is_word(plain.first(), "durable") && !is_word(plain.get(1), "event") => {
                    out.extend(self.for_storage().tokens(plain, part(plain), false, errors));
                }
                None => out.extend(self.tokens(plain, part(plain), false, errors)),
            }
            out.push(Punct::new(';', Spacing::Alone).into());
        }
        out
    }

    /// Substitutes each name in `tokens`. `fields` means that they are the fields of a struct literal or pattern.
    fn tokens(
        &self,
        tokens: &[TokenTree],
        mut part: Part,
        fields: bool,
        errors: &mut Vec<Diagnostic>,
    ) -> Vec<TokenTree> {
        let mut out: Vec<TokenTree> = Vec::new();
        let (mut at, mut brackets) = (0, 0);
        while let Some(tree) = tokens.get(at) {
            let before = at.checked_sub(1).and_then(|i| tokens.get(i));
            let next = tokens.get(at + 1);
            match tree {
                TokenTree::Ident(name) => {
                    if part == Part::Declaration && name == "while" {
                        part = Part::Rule;
                    }
                    let first = at == 0 || is_punct(before, ',');
                    let field =
                        fields && first && is_punct(next, ':') && !is_pair(tokens, at + 1, [':', ':']);
                    let param = part == Part::Given
                        && first
                        && is_punct(next, '=')
                        && !is_pair(tokens, at + 1, ['=', '=']);
                    let new = if field || param { None } else { self.instead(tokens, at, part, errors) };
                    match new {
                        None => out.push(tree.clone()),
                        Some(mut new) => {
                            if self.moves_arguments {
                                new = moved(new.into_iter().collect(), name.span());
                            }
                            // `Point { x }` binds `x` to the field of that name.
                            if fields && first && (next.is_none() || is_punct(next, ',')) {
                                out.extend([tree.clone(), Punct::new(':', Spacing::Alone).into()]);
                            }
                            // An empty list also removes an adjacent comma.
                            if new.is_empty() && is_punct(next, ',') {
                                at += 1;
                            } else if new.is_empty() && is_punct(out.last(), ',') {
                                out.pop();
                            }
                            // A range is given without parentheses, for timers.
                            let range = (0..new.len()).any(|i| is_pair(&new, i, ['.', '.']));
                            match range && is_punct(next, '.') && !is_pair(tokens, at + 1, ['.', '.']) {
                                true => out.push(
                                    Group::new(Delimiter::Parenthesis, new.into_iter().collect()).into(),
                                ),
                                false => out.extend(new),
                            }
                        }
                    }
                }
                TokenTree::Group(g) => {
                    let answer = at > 1 && is_pair(tokens, at - 2, ['-', '>']);
                    let parenthesis = g.delimiter() == Delimiter::Parenthesis;
                    let is_argument = !matches!(before, Some(TokenTree::Ident(_)))
                        && (next.is_none() || is_punct(next, ','));
                    let inner = match part {
                        Part::Use => Part::Given,
                        Part::Given if is_argument => Part::Given,
                        Part::Declaration if parenthesis && (brackets == 0 || answer) => Part::Columns,
                        _ => Part::Rule,
                    };
                    brackets += 1;
                    let inside = flatten(g.stream());
                    if is_punct(before, '!') && at > 1 && matches!(tokens[at - 2], TokenTree::Ident(_)) {
                        self.strings(&inside, errors);
                    }
                    let of_struct = g.delimiter() == Delimiter::Brace
                        && matches!(before, Some(TokenTree::Ident(name)) if is_constant(name))
                        && !is_word(next, "else");
                    out.push(group(g, self.tokens(&inside, inner, of_struct, errors)));
                }
                _ => out.push(tree.clone()),
            }
            at += 1;
        }
        out
    }

    /// The substitution for the name at position `at`, if any.
    fn instead(
        &self,
        tokens: &[TokenTree],
        at: usize,
        part: Part,
        errors: &mut Vec<Diagnostic>,
    ) -> Option<Vec<TokenTree>> {
        let TokenTree::Ident(name) = &tokens[at] else { return None };
        if part == Part::Use || is_member(tokens, at) || is_keyword(tokens, at, part) {
            return None;
        }
        let text = name.to_string();
        match self.params.get(&text) {
            // Only a name can begin a path.
            Some(Bound::Tokens(ty))
                if is_pair(tokens, at + 1, [':', ':'])
                    && syn::Path::parse_mod_style.parse2(ty.iter().cloned().collect()).is_err() =>
            {
                return Some(quote::quote!(<#(#ty)*>).into_iter().collect());
            }
            Some(Bound::Tokens(tokens)) => return Some(tokens.clone()),
            Some(Bound::Columns(columns)) => return Some(list(name, columns, part, errors)),
            None => {}
        }
        let variable = || self.variables.get(&text).filter(|_| !is_called(tokens, at));
        let new = self.own.get(&text).or_else(variable)?;
        Some(vec![Ident::new(new, name.span()).into()])
    }

    /// Rejects format strings that capture a name which may be substituted.
    fn strings(&self, tokens: &[TokenTree], errors: &mut Vec<Diagnostic>) {
        for tree in tokens {
            let TokenTree::Literal(literal) = tree else { continue };
            for name in captured(literal) {
                let text = name.to_string();
                if self.params.contains_key(&text)
                    || self.own.contains_key(&text)
                    || self.variables.contains_key(&text)
                {
                    let text = format!("`{{{text}}}` in a string is not replaced when the module is used");
                    errors.push(
                        Diagnostic::error("module", name.span(), text)
                            .help("write `{}` in the string, and the value behind it"),
                    );
                }
            }
        }
    }
}

/// Finds a use of `param` inside an expression that binds `name`.
fn hidden_at(tokens: &[TokenTree], param: &str, name: &str) -> Option<Ident> {
    let leading = |input: ParseStream<'_>| {
        let expr: syn::Expr = input.parse()?;
        input.parse::<proc_macro2::TokenStream>().map(|_| expr)
    };
    // Rules are not parsed yet, so an expression may begin anywhere.
    (0..tokens.len()).find_map(|at| {
        let expr = leading.parse2(tokens[at..].iter().cloned().collect());
        let mut names = expr.iter().flat_map(free);
        let here = names.find(|found| found.ident == param && found.around.contains(name));
        here.map(|found| found.ident).or_else(|| match &tokens[at] {
            TokenTree::Group(g) => hidden_at(&flatten(g.stream()), param, name),
            _ => None,
        })
    })
}

/// The name of a module's private declaration in the use `called`.
fn hidden(called: &Ident, name: &Ident) -> String {
    if !is_constant(name) {
        return format!("{called}_{name}");
    }
    // Type names are in CamelCase.
    let called = called.to_string();
    let words = called.split('_').map(|word| {
        let mut letters = word.chars();
        letters.next().map_or(String::new(), |first| first.to_uppercase().chain(letters).collect())
    });
    let front = String::from_iter(words);
    format!("{}{front}{name}", if front.starts_with(char::is_alphabetic) { "" } else { "Of" })
}

/// Column arguments as a comma-separated list.
fn list(param: &Ident, columns: &[Column], part: Part, errors: &mut Vec<Diagnostic>) -> Vec<TokenTree> {
    let mut out: Vec<TokenTree> = Vec::new();
    for column in columns {
        if !out.is_empty() {
            out.push(Punct::new(',', Spacing::Alone).into());
        }
        out.push(Ident::new(&column.variable, column.name.span()).into());
        if matches!(part, Part::Columns | Part::Given) && !column.ty.is_empty() {
            out.push(Punct::new(':', Spacing::Alone).into());
            out.extend_from_slice(&column.ty);
        } else if part == Part::Columns {
            let text =
                format!("`{}` needs a type here: the module has a table or message with it", column.name);
            errors.push(
                Diagnostic::error("module", column.name.span(), text)
                    .label(param.span(), "which is declared with these columns")
                    .help(format!("write `{}: Type`", column.name)),
            );
        }
    }
    out
}

/// `at role { … }`.
fn at_block(statement: &[TokenTree]) -> Option<(&Ident, &Group)> {
    match statement {
        [TokenTree::Ident(at), TokenTree::Ident(role), TokenTree::Group(block)]
            if at == "at" && block.delimiter() == Delimiter::Brace =>
        {
            Some((role, block))
        }
        _ => None,
    }
}

/// The statements of a module, also those in `at` blocks, without comments.
pub(super) fn flat_statements(body: &[TokenTree]) -> Vec<Vec<TokenTree>> {
    let mut out = Vec::new();
    for statement in statements(body, &mut Vec::new()) {
        let (_, plain) = docs_of(statement);
        match at_block(plain) {
            Some((_, block)) => out.extend(flat_statements(&flatten(block.stream()))),
            None => out.push(plain.to_vec()),
        }
    }
    out
}

/// The names under which a module reads or writes relations.
pub(super) fn relations(body: &[TokenTree]) -> Vec<Ident> {
    let all = flat_statements(body);
    let mut variables = BTreeSet::new();
    all.iter().for_each(|statement| self::variables(statement, part(statement), &mut variables));
    let mut out = Vec::new();
    for statement in all.iter().filter(|statement| part(statement) != Part::Use) {
        relations_in(statement, true, &variables, &mut out);
    }
    out
}

/// Collects the relation names in `tokens`. `literals` means that they are not inside an expression, where `f(x)` is a
/// call.
fn relations_in(tokens: &[TokenTree], literals: bool, variables: &BTreeSet<String>, out: &mut Vec<Ident>) {
    for (at, tree) in tokens.iter().enumerate() {
        match (tree, tokens.get(at + 1)) {
            (TokenTree::Ident(name), Some(TokenTree::Group(g))) if !is_member(tokens, at) => {
                let read = g.delimiter() == Delimiter::Bracket && !variables.contains(&name.to_string());
                if read || (literals && g.delimiter() == Delimiter::Parenthesis) {
                    out.push(name.clone());
                }
            }
            (TokenTree::Group(g), _) => {
                let joined = at > 0 && is_word(tokens.get(at - 1), "new");
                let literals = literals && (joined || g.delimiter() == Delimiter::Brace);
                relations_in(&flatten(g.stream()), literals, variables, out);
            }
            _ => {}
        }
    }
}

/// The keyword of a declaration, and the tokens after it.
fn declaration(statement: &[TokenTree]) -> Option<(String, &[TokenTree])> {
    let modifier =
        |t: &&TokenTree| ["durable", "ghost", "replicated", "agreed"].iter().any(|w| is_word(Some(t), w));
    let skipped = statement.iter().take_while(modifier).count();
    match &statement[skipped..] {
        [TokenTree::Ident(word), rest @ ..] if matches!(rest.first(), Some(TokenTree::Ident(_))) => {
            Some((word.to_string(), rest))
        }
        _ => None,
    }
}

/// The name that a statement declares.
pub(super) fn declared(statement: &[TokenTree]) -> Option<&Ident> {
    let (word, mut rest) = declaration(statement)?;
    match word.as_str() {
        "table" | "var" | "event" | "view" | "timer" | "machine" | "message" | "request" | "call"
        | "role" | "param" | "type" | "never" | "sometimes" => {}
        "eventually"
            if is_word(rest.first(), "always") && matches!(rest.get(1), Some(TokenTree::Ident(_))) =>
        {
            rest = &rest[1..];
        }
        "eventually" => {}
        _ => return None,
    }
    match rest.first() {
        Some(TokenTree::Ident(name)) => Some(name),
        _ => None,
    }
}

/// The context of a statement's tokens outside its brackets.
fn part(statement: &[TokenTree]) -> Part {
    match declaration(statement).as_ref().map(|(word, _)| word.as_str()) {
        Some("use") => Part::Use,
        Some(
            "table" | "var" | "timer" | "machine" | "message" | "request" | "call" | "role" | "param"
            | "type",
        ) => Part::Declaration,
        Some("event" | "view") if find_op(statement).is_none() => Part::Declaration,
        _ => Part::Rule,
    }
}

/// The names in some tokens that may be variables or columns.
fn variables(tokens: &[TokenTree], part: Part, out: &mut BTreeSet<String>) {
    for (at, tree) in tokens.iter().enumerate() {
        match tree {
            TokenTree::Ident(name) => {
                let text = name.to_string();
                let read = matches!(tokens.get(at + 1), Some(TokenTree::Group(g)) if g.delimiter() == Delimiter::Bracket);
                let other = is_constant(name)
                    || text == "me"
                    || text == "partition"
                    || text.starts_with("r#")
                    || syn::parse_str::<Ident>(&text).is_err();
                if !read
                    && !other
                    && !is_member(tokens, at)
                    && !is_called(tokens, at)
                    && !is_keyword(tokens, at, part)
                {
                    out.insert(text);
                }
            }
            TokenTree::Group(g) => variables(&flatten(g.stream()), Part::Rule, out),
            _ => {}
        }
    }
}

/// Whether the name at position `at` is that of a relation, function, macro or Rust module.
fn is_called(tokens: &[TokenTree], at: usize) -> bool {
    match tokens.get(at + 1) {
        Some(TokenTree::Group(g)) => g.delimiter() == Delimiter::Parenthesis,
        Some(TokenTree::Punct(p)) if p.as_char() == '!' => {
            matches!(tokens.get(at + 2), Some(TokenTree::Group(_)))
        }
        _ => is_pair(tokens, at + 1, [':', ':']),
    }
}

/// Whether the word at position `at` acts as a keyword: anywhere in a declaration outside brackets, and elsewhere
/// before a name or literal.
fn is_keyword(tokens: &[TokenTree], at: usize, part: Part) -> bool {
    WORDS.iter().any(|word| is_word(tokens.get(at), word))
        && (part == Part::Declaration
            || match tokens.get(at + 1) {
                Some(TokenTree::Ident(next)) => next != "as" && next != "in" && next != "if",
                next => matches!(next, Some(TokenTree::Literal(_))),
            })
}
