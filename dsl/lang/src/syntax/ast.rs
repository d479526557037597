//! The syntax tree of a protocol, before name resolution.
//!
//! Types, patterns and expressions are still tokens ([`Raw`]). Their meaning depends on which names are relations,
//! which is known only after the whole protocol is parsed.

use crate::ir::{Constant, Delivery, PropertyKind, Schedule, Version};
use crate::token::cursor::Raw;
use proc_macro2::{Ident, Span, TokenTree};

/// A protocol.
#[derive(Debug)]
pub struct Protocol {
    /// The name after `protocol`.
    pub name: Ident,
    /// Doc comment.
    pub docs: Vec<String>,
    /// Everything else, in source order.
    pub items: Vec<Item>,
}

/// A declaration or rule outside or inside an `at` block.
#[derive(Debug)]
pub enum Item {
    /// `use a::b;`, as written, without the semicolon.
    Use(Raw),
    /// `type T = U;`
    Alias(Ident, Raw),
    /// `role r;`
    Role(Role),
    /// `param p: T = d;`, and whether it is `agreed`.
    Param(Ident, Raw, Option<Constant>, bool),
    /// `rename a to b;` or `drop a;`. The resolver fills in its role.
    Migration(crate::ir::Migration),
    /// `require condition;`. Without a condition it is `sharded;`, which requires equal numbers of partitions.
    Require(Raw),
    /// Any declared relation.
    Relation(Box<Relation>),
    /// `machine m(..) -> (..) = T;`
    Machine(Box<Machine>),
    /// `at r { … }`
    At(Ident, Vec<Item>),
    /// A rule.
    Rule(Rule),
    /// `on body { … }`
    On(On),
    /// A property, such as `never n(..) <= …;`.
    Never(Never),
    /// A declaration that failed to parse. Uses of its name cause no further errors.
    Broken(Ident),
}

/// A declared role.
#[derive(Debug)]
pub struct Role {
    /// Its name.
    pub name: Ident,
    /// Doc comment.
    pub docs: Vec<String>,
    /// `of whole`.
    pub of: Option<Ident>,
    /// `partitioned`.
    pub partitioned: Option<Span>,
    /// `shares fate`.
    pub shares_fate: Option<Span>,
    /// `held`.
    pub held: Option<Span>,
    /// `sequencer`.
    pub sequencer: Option<Span>,
}

/// `routed ..`.
#[derive(Debug)]
pub enum Routing {
    /// `routed by e`.
    By(Raw),
    /// `routed to e`.
    To(Raw),
    /// `routed to all`.
    All(Span),
    /// `routed to partition`.
    Own,
}

/// A declared relation.
#[derive(Debug)]
pub struct Relation {
    /// Its name.
    pub name: Ident,
    /// Doc comment.
    pub docs: Vec<String>,
    /// The kind of relation.
    pub kind: Kind,
    /// `durable`.
    pub durable: Option<Span>,
    /// `ghost`.
    pub ghost: Option<Span>,
    /// `replicated`.
    pub replicated: Option<Span>,
    /// `routed ..`.
    pub routing: Option<Routing>,
    /// The equations after `where`.
    pub equations: Vec<Raw>,
    /// `once`, `ordered`, `logged`, `sealed`.
    pub delivery: Delivery,
    /// Its columns, unless they follow from the first rule.
    pub columns: Vec<Column>,
    /// Columns before `=>`.
    pub key: Option<usize>,
    /// The first rule, if the declaration is one.
    pub rule: Option<Rule>,
    /// The declaration.
    pub span: Span,
}

/// What kind of relation is declared.
#[derive(Debug)]
pub enum Kind {
    /// `message m(..) to role;`
    Message(Ident),
    /// `request r(..) -> (..) else E at role by k, resend, early;`
    Request {
        /// The role that takes the request.
        at: Ident,
        /// The columns of the reply.
        reply: Vec<Column>,
        /// Type of a refusal.
        error: Option<Raw>,
        /// `by column`.
        by: Option<Ident>,
        /// `, resend`.
        resend: bool,
        /// `, early`.
        early: bool,
    },
    /// `call f(..) -> (..) at role;`
    Call {
        /// The role that makes the call.
        at: Ident,
        /// Columns of the result.
        reply: Vec<Column>,
    },
    /// `event`.
    Event,
    /// `table`.
    Table,
    /// `var`, with its initial value.
    Var(Option<Raw>),
    /// `view`.
    View,
    /// `timer`: its schedule, each computed duration with the name of the column that will hold it, and its `while`
    /// body.
    Timer(Schedule, Vec<(&'static str, Raw)>, Vec<Literal>),
}

/// A column with its type.
#[derive(Clone, Debug)]
pub struct Column {
    /// Its name.
    pub name: Ident,
    /// Its type.
    pub ty: Raw,
    /// `= value`.
    pub first: Option<Constant>,
}

/// A state machine.
#[derive(Debug)]
pub struct Machine {
    /// Its name.
    pub name: Ident,
    /// `durable`.
    pub durable: bool,
    /// `replicated`.
    pub replicated: bool,
    /// The input columns: slot and command.
    pub feed: Vec<Column>,
    /// The output column.
    pub done: Vec<Column>,
    /// The Rust type.
    pub implementation: Raw,
    /// Doc comment.
    pub docs: Vec<String>,
    /// The declaration.
    pub span: Span,
}

/// A relation's name in a rule: `r` or `m.done`.
#[derive(Clone, Debug)]
pub struct Name {
    /// `r`, or the name before the dot.
    pub base: Ident,
    /// The name after the dot.
    pub part: Option<Ident>,
}

impl Name {
    /// As written.
    pub fn text(&self) -> String {
        match &self.part {
            Some(part) => format!("{}.{part}", self.base),
            None => self.base.to_string(),
        }
    }
    /// The span of the whole name.
    pub fn span(&self) -> Span {
        self.part
            .as_ref()
            .map_or(self.base.span(), |p| crate::token::cursor::join(self.base.span(), p.span()))
    }
}

/// The keyword before a head, if any.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verb {
    /// `r(..) op`.
    Plain,
    /// `reply r(..) <~`.
    Reply,
    /// `refuse r(..) <~`.
    Refuse,
    /// `redirect r(..) <~`.
    Redirect,
    /// `forget r(..) <-`.
    Forget,
}

/// The operator between head and body.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Op {
    /// `<=`
    Now,
    /// `<+`
    Next,
    /// `<-`
    Delete,
    /// `<~`
    Send,
}

impl Op {
    /// As written.
    pub fn text(self) -> &'static str {
        match self {
            Op::Now => "<=",
            Op::Next => "<+",
            Op::Delete => "<-",
            Op::Send => "<~",
        }
    }
}

/// The left side of a rule.
#[derive(Debug)]
pub struct Head {
    /// `reply` and the like.
    pub verb: Verb,
    /// The relation.
    pub name: Name,
    /// The arguments; in a declaration with `=>`, those before it.
    pub args: Raw,
    /// In a declaration with `=>`, the arguments after it.
    pub values: Option<Raw>,
    /// The receiver.
    pub to: Option<Raw>,
    /// The operator.
    pub op: Op,
    /// The span of the operator.
    pub(crate) op_span: Span,
    /// The span of everything before the operator.
    pub span: Span,
}

/// A rule.
#[derive(Debug)]
pub struct Rule {
    /// Doc comment.
    pub docs: Vec<String>,
    /// Left side.
    pub head: Head,
    /// Right side, without the prefix of an enclosing `on`.
    pub body: Vec<Literal>,
    /// The span of the whole rule.
    pub span: Span,
}

/// An `on` block.
#[derive(Debug)]
pub struct On {
    /// Doc comment.
    pub docs: Vec<String>,
    /// The literals that begin the body of every rule in the block.
    pub prefix: Vec<Literal>,
    /// The rules.
    pub rules: Vec<Rule>,
    /// `on` and the prefix.
    pub span: Span,
}

/// A part of a body.
#[derive(Clone, Debug)]
pub enum Literal {
    /// An atom.
    Atom(Atom),
    /// `new (..)`.
    NewJoin(Vec<Literal>, Span),
    /// `if e`.
    If(Raw),
    /// `let p = e`.
    Let(Raw, Raw),
    /// `for p in e`.
    For(Raw, Raw),
    /// A literal that failed to parse. It may have bound any variable.
    Broken,
}

/// An atom.
#[derive(Clone, Debug)]
pub struct Atom {
    /// `!`.
    pub negated: bool,
    /// `old`, `new` or nothing.
    pub version: Version,
    /// The relation.
    pub name: Name,
    /// Its arguments.
    pub args: Raw,
    /// `at p`.
    pub at: Option<Raw>,
    /// The atom.
    pub span: Span,
}

impl Atom {
    /// The role of `at every role`, if the atom has that form.
    pub fn every(&self) -> Option<&Ident> {
        match &self.at.as_ref()?.tokens[..] {
            [TokenTree::Ident(every), TokenTree::Ident(role)] if every == "every" => Some(role),
            _ => None,
        }
    }
}

/// An invariant or another property.
#[derive(Debug)]
pub struct Never {
    /// `never`, `sometimes` or `eventually`.
    pub kind: PropertyKind,
    /// Its name.
    pub name: Ident,
    /// The values to report.
    pub args: Raw,
    /// The condition that `kind` refers to.
    pub body: Vec<Literal>,
    /// Doc comment.
    pub docs: Vec<String>,
    /// The span of the whole property.
    pub span: Span,
}
