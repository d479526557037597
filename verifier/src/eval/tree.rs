//! Expression trees for the closed subset of Rust.
//!
//! All variables are slots of one frame: first the expression's own variables, then its holes, then the bindings of
//! closures, `let` and `match` in order of nesting.

use super::pattern::Pat;
use super::ty::{Ty, Width};
use anabranch_core::value::Value;
use std::sync::Arc;

/// An expression.
#[derive(Clone, Debug)]
pub enum Tree {
    /// A constant.
    Const(Value),
    /// A variable, a hole, or a local binding.
    Slot(usize),
    /// A parameter of the deployment.
    Param(String),
    /// `me`, as an address of the given role. A part uses the addresses of the role it was split from.
    Me(u16),
    /// This partition.
    Partition,
    /// A tuple, or a struct.
    Tuple(Vec<Tree>),
    /// `vec![..]`.
    List(Vec<Tree>),
    /// `Some(e)`.
    Some(Box<Tree>),
    /// An enum variant: its index, name and fields.
    Make(u32, String, Vec<Tree>),
    /// `e.0`.
    Field(Box<Tree>, usize),
    /// `e[i]`.
    At(Box<Tree>, Box<Tree>),
    /// `!e`, on booleans and integers.
    Not(Box<Tree>, Option<Width>),
    /// `-e`.
    Neg(Box<Tree>, Option<Width>),
    /// A binary operation; integers wrap at the width, if it is known.
    Binary(Op, Box<Tree>, Box<Tree>, Option<Width>),
    /// `if c { a } else { b }`.
    If(Box<Tree>, Box<Tree>, Box<Tree>),
    /// `match e { … }`, and `let` with what follows it. The arms bind slots from the given one on.
    Match(Box<Tree>, usize, Vec<Arm>),
    /// A sequence of statements, with the value of the last.
    Seq(Vec<Tree>),
    /// `x = e`.
    Set(Target, Box<Tree>),
    /// `x.push(e)`, or `x.extend(e)` if the flag is set.
    Grow(Target, Box<Tree>, bool),
    /// `for p in e { … }`.
    For(Box<Pat>, usize, Box<Tree>, Box<Tree>),
    /// `return e`.
    Return(Box<Tree>),
    /// `e?` of an option.
    Try(Box<Tree>),
    /// `a..b` (or `a..=b`): the numbers as a list.
    Range(Box<Tree>, Box<Tree>, bool),
    /// `e.zip(n..)`, or `(n..).zip(e)` if the flag is set.
    Number(Box<Tree>, Box<Tree>, bool),
    /// `e as T`.
    Cast(Box<Tree>, Width),
    /// `format!`: literal strings, each optionally followed by a value.
    Format(Vec<(String, Option<Tree>)>),
    /// A method call; `Width` is the receiver's.
    Method(Method, Box<Tree>, Vec<Tree>, Option<Width>),
    /// `|p| e`: binds the pattern's variables to slots from the given one on. Only as an argument.
    Closure(Box<Pat>, usize, Box<Tree>),
    /// A method of a role. The second field is the role whose addresses the method returns.
    Role(u16, u16, RoleMethod, Vec<Tree>),
    /// A call of an interpreted function.
    Call(Arc<Function>, Vec<Tree>),
    /// A call of an uninterpreted function, by name. See [`super::symbol`].
    Symbol(String, Vec<Tree>, Ty),
    /// Converts the symbols in a value to concrete values of a known type.
    Settle(Ty, Box<Tree>),
}

impl Tree {
    /// Calls `each` on this tree and all its subtrees, including the bodies of called functions.
    pub fn visit(&self, each: &mut dyn FnMut(&Tree)) {
        each(self);
        match self {
            Tree::Const(_) | Tree::Slot(_) | Tree::Param(_) | Tree::Me(_) | Tree::Partition => {}
            Tree::Tuple(all) | Tree::List(all) | Tree::Make(_, _, all) | Tree::Seq(all) => {
                all.iter().for_each(|t| t.visit(each));
            }
            Tree::Symbol(_, all, _) | Tree::Role(_, _, _, all) => all.iter().for_each(|t| t.visit(each)),
            Tree::Some(t) | Tree::Field(t, _) | Tree::Not(t, _) | Tree::Neg(t, _) | Tree::Set(_, t) => {
                t.visit(each)
            }
            Tree::Grow(_, t, _) | Tree::Return(t) | Tree::Try(t) | Tree::Cast(t, _) => t.visit(each),
            Tree::Closure(_, _, t) | Tree::Settle(_, t) => t.visit(each),
            Tree::At(a, b) | Tree::Binary(_, a, b, _) | Tree::For(_, _, a, b) => {
                [a, b].iter().for_each(|t| t.visit(each))
            }
            Tree::Range(a, b, _) | Tree::Number(a, b, _) => [a, b].iter().for_each(|t| t.visit(each)),
            Tree::If(a, b, c) => [a, b, c].iter().for_each(|t| t.visit(each)),
            Tree::Match(t, _, arms) => {
                t.visit(each);
                for arm in arms {
                    arm.guard.iter().chain([&arm.body]).for_each(|t| t.visit(each));
                }
            }
            Tree::Format(parts) => parts.iter().filter_map(|p| p.1.as_ref()).for_each(|t| t.visit(each)),
            Tree::Method(_, t, all, _) => {
                t.visit(each);
                all.iter().for_each(|t| t.visit(each));
            }
            Tree::Call(function, all) => {
                function.body.visit(each);
                all.iter().for_each(|t| t.visit(each));
            }
        }
    }
}

/// The variants of `std::cmp::Ordering`.
pub(crate) const ORDERINGS: [&str; 3] = ["Less", "Equal", "Greater"];

/// The target of an assignment: a slot, and a path of fields within it.
pub type Target = (usize, Vec<usize>);

/// An arm of a `match`.
#[derive(Clone, Debug)]
pub struct Arm {
    /// The pattern.
    pub pattern: Pat,
    /// `if …`.
    pub guard: Option<Tree>,
    /// The expression that is evaluated if the arm matches.
    pub body: Tree,
}

/// A function of the Rust around a program.
#[derive(Clone, Debug)]
pub struct Function {
    /// The name, which also names the symbol that replaces a failed call.
    pub name: String,
    /// The parameters, which bind the first slots.
    pub params: Vec<Pat>,
    /// The body.
    pub body: Tree,
    /// The return type.
    pub output: Ty,
}

/// A binary operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum Op {
    Add,
    Sub,
    Mul,
    Div,
    Rem,
    And,
    Or,
    BitAnd,
    BitOr,
    BitXor,
    Shl,
    Shr,
    Eq,
    Ne,
    Lt,
    Le,
    Gt,
    Ge,
}

/// A method of a role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum RoleMethod {
    Len,
    Majority,
    At,
    Of,
    After,
    Partitions,
    PartitionOf,
}

macro_rules! methods {
    ($($variant:ident $($name:literal)*;)*) => {
        /// A method of a value.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[allow(missing_docs)]
        pub enum Method { $($variant),* }
        impl Method {
            /// Looks up a method by name.
            pub fn named(name: &str) -> Option<Method> {
                match name { $($($name)|* => Some(Method::$variant),)* _ => None }
            }
        }
    };
}
methods! {
    WrappingAdd "wrapping_add" "wrapping_add_signed"; WrappingSub "wrapping_sub"; WrappingMul "wrapping_mul";
    SaturatingAdd "saturating_add" "saturating_add_signed"; SaturatingSub "saturating_sub"; SaturatingMul "saturating_mul";
    CheckedAdd "checked_add" "checked_add_signed"; CheckedSub "checked_sub"; CheckedMul "checked_mul"; CheckedDiv "checked_div"; Fits "try_from";
    AbsDiff "abs_diff"; DivCeil "div_ceil"; RemEuclid "rem_euclid"; Pow "pow"; Min "min"; Max "max"; Clamp "clamp";
    IsZero "is_zero"; Millis "as_millis"; Secs "as_secs";
    UnwrapOr "unwrap_or"; UnwrapOrDefault "unwrap_or_default"; UnwrapOrElse "unwrap_or_else"; Unwrap "unwrap" "expect";
    IsSome "is_some"; IsNone "is_none"; IsSomeAnd "is_some_and"; IsNoneOr "is_none_or";
    Map "map"; FlatMap "flat_map" "filter_map"; MapOr "map_or"; AndThen "and_then"; Filter "filter"; Flatten "flatten"; OrElse "or"; Then "then";
    ThenSome "then_some"; ToOption "ok"; IsOk "is_ok"; IsErr "is_err";
    Index "index"; Len "len" "count"; IsEmpty "is_empty"; First "first" "next"; Last "last"; Get "get" "nth"; Contains "contains";
    StartsWith "starts_with"; EndsWith "ends_with"; Sum "sum"; Any "any"; All "all"; Find "find"; Position "position";
    Zip "zip"; Enumerate "enumerate"; Skip "skip"; Take "take"; Chain "chain"; Rev "rev"; ToString "to_string"; Read "read"; ToBytes "Bytes::from";
    Trim "trim"; Lower "to_lowercase"; Upper "to_uppercase"; Words "split_whitespace"; Lines "lines"; Split "split"; SplitOnce "split_once";
    StripPrefix "strip_prefix"; StripSuffix "strip_suffix"; Replace "replace"; Join "join" "concat";
    Cmp "cmp"; Sorted "sorted"; SortedBy "sorted_by"; SortedByKey "sorted_by_key"; MinByKey "min_by_key"; MaxByKey "max_by_key";
    Dedup "deduplicated"; Fold "fold"; TakeWhile "take_while"; SkipWhile "skip_while";
    Same "clone" "iter" "into_iter" "copied" "cloned" "as_ref" "as_deref" "as_str" "as_slice" "to_owned" "to_vec" "into" "collect";
}
