//! The nodes of the e-graph.

use anabranch_lang::ir::RelId;
use egg::{Id, Language, Symbol};

/// In an expression, `req.__k` is the argument `k` of the request with this `Req`.
pub(super) const ARGUMENT: &str = "__";

/// An operation, applied to the classes of its operands.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct Node {
    pub op: Op,
    pub(crate) children: Vec<Id>,
}

/// What a node computes. A symbol is the source text of the name, path, literal or operator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) enum Op {
    /// A value of which nothing is known. The number makes it differ from all others.
    Unknown(u32),
    /// Like `Unknown`, for a column that an atom matches with a pattern.
    Column(u32),
    /// A variable of the rule.
    Variable(Symbol),
    /// A literal, or a path that is no variable.
    Constant(Symbol),
    Tuple,
    /// A call of a capitalized path, such as `Some`.
    Constructor(Symbol),
    Call(Symbol),
    /// A method, with its turbofish. The receiver is the first operand.
    Method(Symbol),
    Binary(Symbol),
    Unary(Symbol),
    /// `as` with this type.
    Cast(Symbol),
    /// `.name`
    Field(Symbol),
    /// `.0`
    Element(usize),
    /// The request's argument with this name, as a function of its `Req`. Proofs may use it, but no node can compute it.
    Argument(Symbol),
    /// A field that a struct pattern matches: the struct, and the field.
    StructPart(Symbol, Symbol),
    /// An operand that a constructor's pattern matches: the constructor, and the position.
    ConstructorPart(Symbol, usize),
    /// What any other pattern binds: the pattern, and the variable.
    Binding(Symbol, Symbol),
    /// Any other expression, as an uninterpreted function of its variables.
    Opaque(Symbol),
    /// The row of a relation under a key, in this tick.
    Lookup(RelId),
    /// The same among its `old` rows.
    OldLookup(RelId),
    /// A value column under a key, in a table whose rows never change.
    Kept(RelId, usize),
    /// `unique()`: the number of its expression, and of its hole.
    Unique(u32, usize),
    NowMs,
    /// The routing value of the operand.
    Route,
    /// The partition whose number is the operand.
    Partition,
}

impl Op {
    /// The operation that `.member` stands for.
    pub fn member(member: &syn::Member) -> Op {
        match member {
            syn::Member::Unnamed(position) => Op::Element(position.index as usize),
            syn::Member::Named(name) => {
                let name = name.to_string();
                match name.strip_prefix(ARGUMENT) {
                    Some(argument) => Op::Argument(argument.into()),
                    None => Op::Field(name.as_str().into()),
                }
            }
        }
    }

    pub(crate) fn is_constant(self) -> bool {
        matches!(self, Op::Constant(_))
    }

    /// Its text, if it is a numeric literal.
    pub fn number(self) -> Option<&'static str> {
        let Op::Constant(text) = self else { return None };
        Some(text.as_str()).filter(|text| text.starts_with(|c: char| c.is_ascii_digit()))
    }

    /// Whether it is written with a dot and without a call.
    pub(crate) fn is_member(self) -> bool {
        matches!(self, Op::Field(_) | Op::Element(_) | Op::Argument(_))
    }

    /// Whether its value is a component of its operand.
    pub(crate) fn is_projection(self) -> bool {
        self.is_member() || matches!(self, Op::StructPart(..) | Op::ConstructorPart(..) | Op::Binding(..))
    }

    /// Whether its operands are the components of its value.
    pub(crate) fn is_construction(self) -> bool {
        matches!(self, Op::Tuple | Op::Constructor(_))
    }
}

impl Language for Node {
    type Discriminant = Op;

    fn discriminant(&self) -> Op {
        self.op
    }

    fn matches(&self, other: &Node) -> bool {
        self.op == other.op && self.children.len() == other.children.len()
    }

    fn children(&self) -> &[Id] {
        &self.children
    }

    fn children_mut(&mut self) -> &mut [Id] {
        &mut self.children
    }
}
