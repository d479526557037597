//! The printer: IR to canonical DSL text.
//!
//! Canonical text is the form that is hashed, stored and emitted. It depends only on the IR, not on spans or source
//! layout, and reads like a hand-written program. Parsing it gives the same IR, in the numbering of [`normalize`]. A
//! relation that its first rule declares is printed that way, with inferred types. If a rewrite has changed the rules
//! that inference used, [`settle`](crate::driver::settle) makes the types explicit.
//!
//! Read next: [`order`] for the order of statements, and [`rule`] and [`decl`] for single statements. The formatter
//! ([`crate::fmt`]) decides spaces and line breaks.

mod decl;
pub mod order;
mod rule;

pub use order::{normalize, prune, read_by};
pub use rule::{body_text, operator, rule_text};

use crate::ir::{Protocol, Relation};
use crate::token::lex::{Kind, Tok};
use order::Entry;
use rule::fixed;

/// The canonical text of a protocol, as the contents of a `protocol!` block.
pub fn print(ir: &Protocol) -> String {
    let mut printer = Printer::new(ir);
    printer.protocol();
    crate::layout::arrange(&printer.out, 0)
}

/// The canonical text, wrapped in `anabranch::protocol! { … }`.
pub fn print_macro(ir: &Protocol) -> String {
    let mut printer = Printer::new(ir);
    printer.protocol();
    format!("anabranch::protocol! {{\n{}}}\n", crate::layout::arrange(&printer.out, 4))
}

/// An expression without lookups or aggregates, on one line.
pub fn expr_text(e: &crate::ir::Expr) -> String {
    let tokens = crate::token::lex::from_stream(e.tokens.stream());
    crate::layout::arrange(&tokens, 0).lines().collect()
}

/// The tokens of the canonical text without its comments. Unlike the text, they do not depend on the formatter.
pub fn tokens_without_comments(ir: &Protocol) -> Vec<String> {
    let mut bare = ir.clone();
    bare.docs.clear();
    bare.roles.iter_mut().for_each(|role| role.docs.clear());
    bare.relations.iter_mut().for_each(|relation| relation.docs.clear());
    bare.rules.iter_mut().for_each(|rule| rule.docs.clear());
    bare.invariants.iter_mut().for_each(|invariant| invariant.docs.clear());
    let mut printer = Printer::new(&bare);
    printer.protocol();
    printer.out.into_iter().map(|token| token.text).collect()
}

/// The declaration of a message, request or call as in the canonical text, without comments and line breaks.
pub fn declaration_text(ir: &Protocol, relation: &Relation) -> Option<String> {
    let mut printer = Printer::new(ir);
    printer.statement(&[], printer.communication(relation)?, ";");
    Some(crate::layout::arrange(&printer.out, 0).lines().collect())
}

pub(crate) struct Printer<'a> {
    ir: &'a Protocol,
    out: Vec<Tok>,
    /// An empty line comes before the next statement.
    gap: bool,
}

impl<'a> Printer<'a> {
    fn new(ir: &'a Protocol) -> Printer<'a> {
        Printer { ir, out: Vec::new(), gap: false }
    }

    /// A statement with its documentation; `end` is `;` or `{`.
    fn statement(&mut self, docs: &[String], mut toks: Vec<Tok>, end: &str) {
        for line in docs.iter().filter(|line| *line != crate::ir::EXEMPT) {
            let text = if line.is_empty() { "///".to_string() } else { format!("/// {line}") };
            self.line(vec![Tok::new(Kind::LineComment, text)]);
        }
        if crate::ir::is_exempt(docs) {
            self.line(vec![Tok::new(Kind::LineComment, crate::ir::EXEMPT.trim_end())]);
        }
        let kind = if end == "{" { Kind::Open } else { Kind::Op };
        toks.push(Tok::new(kind, end));
        self.line(toks);
    }

    fn line(&mut self, mut toks: Vec<Tok>) {
        if let Some(first) = toks.first_mut() {
            first.newlines = 1 + usize::from(std::mem::take(&mut self.gap));
        }
        self.out.extend(toks);
    }

    fn close(&mut self) {
        self.gap = false;
        self.line(vec![Tok::new(Kind::Close, "}")]);
    }

    fn section(&mut self, statements: Vec<(&[String], Vec<Tok>)>) {
        for (docs, toks) in statements {
            self.statement(docs, toks, ";");
        }
        self.gap = true;
    }

    fn protocol(&mut self) {
        let ir = self.ir;
        let none: &[String] = &[];
        self.statement(&ir.docs, fixed(&format!("protocol {}", ir.name)), ";");
        self.section(ir.uses.iter().map(|u| (none, self.use_(u.stream()))).collect());
        let sharded = ir.is_sharded().then(|| (none, fixed("sharded")));
        self.section(
            sharded.into_iter().chain(ir.roles.iter().map(|r| (&r.docs[..], self.role(r)))).collect(),
        );
        self.section(ir.params.iter().map(|p| (none, self.param(p))).collect());
        self.section(ir.aliases.iter().map(|a| (none, self.alias(a))).collect());
        let requires =
            ir.requires.iter().map(|e| (none, fixed("require").into_iter().chain(self.expr(e)).collect()));
        self.section(requires.collect());
        let communication = |r: &'a Relation| Some((&r.docs[..], self.communication(r)?));
        self.section(ir.relations.iter().filter_map(communication).collect());
        for (role, entries) in ir.roles.iter().zip(order::arrange(ir)) {
            let migrations = Vec::from_iter(ir.migrations.iter().filter(|m| m.role == role.name));
            if entries.is_empty() && migrations.is_empty() {
                continue;
            }
            self.statement(none, fixed(&format!("at {}", role.name)), "{");
            self.gap = false;
            migrations.iter().for_each(|m| self.statement(none, fixed(&m.to_string()), ";"));
            self.entries(&entries);
            self.close();
            self.gap = true;
        }
        self.section(ir.invariants.iter().map(|i| (&i.docs[..], self.invariant(i))).collect());
    }

    fn use_(&self, tokens: &proc_macro2::TokenStream) -> Vec<Tok> {
        crate::token::lex::from_stream(tokens)
    }

    fn alias(&self, alias: &crate::ir::Alias) -> Vec<Tok> {
        let mut out = fixed(&format!("type {} =", alias.name));
        out.extend(crate::token::lex::from_stream(alias.ty.stream()));
        out
    }

    /// Prints the contents of an `at` block. An empty line precedes a declaration that follows a rule, a documented
    /// rule, and a rule after an `on` block.
    fn entries(&mut self, entries: &[Entry]) {
        let ir = self.ir;
        for (i, entry) in entries.iter().enumerate() {
            match entry {
                Entry::Declare(rel) => {
                    let relation = ir.relation(*rel);
                    let after_rule = i > 0 && !matches!(entries[i - 1], Entry::Declare(_));
                    self.gap = after_rule;
                    let toks = self.local(relation).expect("only declared relations are arranged");
                    self.statement(&relation.docs, toks, ";");
                }
                Entry::Rule(id, declares) => {
                    let rule = &ir.rules[id.index()];
                    let mut docs = &rule.docs;
                    let mut toks = Vec::new();
                    if let (true, Some(rel)) = (*declares, rule.head.relation()) {
                        let relation = ir.relation(rel);
                        docs = &relation.docs;
                        toks.extend(fixed(&Self::qualifiers(relation)));
                        toks.extend(fixed(Self::keyword(relation).unwrap_or("")));
                    }
                    self.gap = i > 0 && (self.gap || !docs.is_empty());
                    toks.extend(self.rule(rule, 0, *declares));
                    self.statement(docs, toks, ";");
                }
                Entry::On(n, first, rules) => {
                    let first = &ir.rules[first.index()];
                    let mut toks = fixed("on");
                    toks.extend(self.body(&first.body[..*n]));
                    let docs = if rules.is_empty() { &first.docs[..] } else { &[] };
                    self.statement(docs, toks, "{");
                    for rule in rules {
                        let rule = &ir.rules[rule.index()];
                        let toks = self.rule(rule, *n, false);
                        self.statement(&rule.docs, toks, ";");
                    }
                    self.close();
                    self.gap = true;
                }
            }
        }
        self.gap = false;
    }

    /// Whether a relation always has its own declaration, instead of being declared by a rule.
    fn is_persistent(relation: &Relation) -> bool {
        use crate::ir::RelationKind::*;
        matches!(relation.kind, Table | Var(_) | Timer(_) | MachineFeed(_))
    }
}
