//! All programs that differ from a given one in a single rule or table.

use anabranch_lang::ir::query::body_vars;
use anabranch_lang::ir::{Column, Expr, Head, Literal, Protocol, RelationKind, Rule, Tokens, Version};
use anabranch_lang::print::{print, rule_text};
use anabranch_lang::resolve::typed::{Vars, typed};
use anabranch_lang::resolve::types::INTEGERS;

/// A changed program. It need not pass the checks of the language.
pub struct Mutant {
    /// What was changed, in words.
    pub change: String,
    protocol: Protocol,
}

impl Mutant {
    /// The program's text.
    pub fn text(&self) -> String {
        print(&self.protocol)
    }
}

/// Gives each mutant of a program in turn.
pub fn each(p: &Protocol, visit: &mut dyn FnMut(Mutant)) {
    let types = typed(p).rules;
    for (index, rule) in p.rules.iter().enumerate() {
        let is_sibling = |other: &Rule| rule.on.is_some() && other.on == rule.on;
        let prefix = rule.on.map_or(0, |(_, length)| length);
        // The prefix of a block is changed once, for all of its rules.
        let from = if p.rules[..index].iter().any(is_sibling) { prefix } else { 0 };
        let changed = [literals(rule, from), heads(p, rule), shadows(p, rule, &types[index])];
        for changed in changed.into_iter().flatten() {
            let mut protocol = p.clone();
            for sibling in protocol.rules.iter_mut().filter(|other| is_sibling(other)) {
                sibling.body[..prefix].clone_from_slice(&changed.body[..prefix]);
            }
            let change = format!("rule {index} becomes `{}`", rule_text(p, &changed));
            protocol.rules[index] = changed;
            visit(Mutant { change, protocol });
        }
    }
    for (index, table) in p.relations.iter().enumerate().filter(|(_, r)| r.is_table()) {
        let mut protocol = p.clone();
        protocol.relations[index].durable ^= true;
        let now = if table.durable { "volatile" } else { "durable" };
        visit(Mutant { change: format!("`{}` becomes {now}", table.name), protocol });
    }
}

/// Negates a literal, or lets it read another version of its relation, or both.
fn literals(rule: &Rule, from: usize) -> Vec<Rule> {
    let mut all = Vec::new();
    for (index, literal) in rule.body.iter().enumerate().skip(from) {
        let mut variants = Vec::new();
        match literal {
            Literal::If(e) => variants.push(Literal::If(wrapped(e, "!(_)"))),
            Literal::Atom(atom) => {
                for version in [Version::Now, Version::New, Version::Old] {
                    let with = |negated| anabranch_lang::ir::Atom { negated, version, ..atom.clone() };
                    variants.extend([false, true].map(with).map(Literal::Atom));
                }
            }
            Literal::NewJoin(..) | Literal::Let(..) | Literal::For(..) => {}
        }
        for variant in variants.into_iter().filter(|variant| variant != literal) {
            let mut changed = rule.clone();
            changed.body[index] = variant;
            all.push(changed);
        }
    }
    all
}

/// Adds an aggregate or arithmetic to a column of the head. The arithmetic may fail, or map two values to one.
fn heads(p: &Protocol, rule: &Rule) -> Vec<Rule> {
    let mut all = Vec::new();
    for (index, column) in columns(p, rule).iter().enumerate() {
        let templates: &[&str] = match is_integer(&column.ty) {
            true => &["count()", "max(_)", "(_) % 2", "(_) - 1"],
            false => &["choose(_)"],
        };
        all.extend(templates.iter().filter_map(|template| with_column(rule, index, template)));
    }
    all
}

/// Binds the name of a param or of a variable again: in a condition, and around a column of the head.
fn shadows(p: &Protocol, rule: &Rule, types: &Vars) -> Vec<Rule> {
    let variables = body_vars(&rule.body).into_iter().map(|variable| variable.name.clone());
    let integers =
        Vec::from_iter(variables.filter(|name| types.get(name).is_some_and(|t| is_integer(&t.ty))));
    let Some(value) = integers.first() else { return Vec::new() };
    let mut all = Vec::new();
    for param in p.params.iter().filter(|param| is_integer(&param.ty)) {
        let condition = format!("matches!({value}, {0} if {0} % 2 == 1)", param.name);
        let mut changed = rule.clone();
        changed.body.push(Literal::If(wrapped(&Expr::variable(value, rule.place), &condition)));
        all.push(changed);
    }
    for (index, arg) in args(&mut rule.clone()).iter().enumerate() {
        let Some(name) = arg.vars.iter().find(|name| integers.contains(name)) else { continue };
        let other = integers.iter().find(|other| *other != name && types[*other].ty == types[name].ty);
        let template = format!("match {} {{ {name} => _ }}", other.cloned().unwrap_or(format!("{name} / 2")));
        all.extend(with_column(rule, index, &template));
    }
    all
}

fn is_integer(ty: &Tokens) -> bool {
    INTEGERS.contains(&&*ty.stream().to_string())
}

fn columns<'p>(p: &'p Protocol, rule: &Rule) -> &'p [Column] {
    match (&rule.head, rule.head.relation().map(|rel| p.relation(rel))) {
        (Head::Reply { .. }, Some(relation)) if let RelationKind::Request(request) = &relation.kind => {
            &request.reply
        }
        (_, relation) => relation.map_or(&[], |relation| &relation.columns),
    }
}

fn args(rule: &mut Rule) -> &mut [Expr] {
    match &mut rule.head {
        Head::Now { args, .. }
        | Head::Next { args, .. }
        | Head::Send { args, .. }
        | Head::Reply { args, .. } => args,
        _ => &mut [],
    }
}

fn with_column(rule: &Rule, index: usize, template: &str) -> Option<Rule> {
    let mut changed = rule.clone();
    let arg = args(&mut changed).get_mut(index)?;
    *arg = wrapped(arg, template);
    Some(changed)
}

/// A template with the expression in place of its `_`. Only the tokens are right, which is enough to print it.
fn wrapped(e: &Expr, template: &str) -> Expr {
    let inner = e.tokens.stream().to_string();
    let text = template.replace("(_)", &format!("({inner})")).replace("=> _", &format!("=> {inner}"));
    Expr { tokens: Tokens::new(text.parse().expect("a template is made of tokens")), var: None, ..e.clone() }
}
