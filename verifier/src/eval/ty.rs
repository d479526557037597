//! Types, as far as the closed subset needs them: to wrap integers, and to know a lattice's bottom.

use anabranch_core::data::Bytes;
use anabranch_core::value::Value;
use anabranch_lang::ir::{Protocol, RoleId, Tokens};

/// A type. Parts that are not understood are [`Ty::Unknown`], which fits everything.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ty {
    /// `()`.
    Unit,
    /// `bool`.
    Bool,
    /// An integer type.
    Int(Width),
    /// `Duration`.
    Duration,
    /// `String`.
    Str,
    /// `Bytes`.
    Bytes,
    /// The address of a role's instance.
    Addr(u16),
    /// `Id`.
    Id,
    /// `Req`.
    Req,
    /// A tuple.
    Tuple(Vec<Ty>),
    /// `Option`.
    Option(Box<Ty>),
    /// `Vec`, or anything that is iterated over.
    List(Box<Ty>),
    /// A type that the program takes from the Rust around it.
    Named(String),
    /// Any other type, including that of an integer literal whose type cannot be inferred.
    Unknown,
}

/// An integer type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Width {
    /// Whether the type is signed.
    pub signed: bool,
    /// The number of bits.
    pub bits: u8,
}

impl Width {
    /// `u64`, the type of counts and lengths.
    pub(crate) const U64: Width = Width { signed: false, bits: 64 };

    /// Looks up an integer type by name. `usize` is 64 bits wide.
    pub fn named(name: &str) -> Option<Width> {
        let signed = match name.as_bytes().first()? {
            b'u' => false,
            b'i' => true,
            _ => return None,
        };
        let bits = match &name[1..] {
            "8" => 8,
            "16" => 16,
            "32" => 32,
            "64" | "size" => 64,
            "128" => 128,
            _ => return None,
        };
        Some(Width { signed, bits })
    }

    /// The least value.
    pub fn min(self) -> i128 {
        if self.signed { -1 << (self.bits - 1) } else { 0 }
    }

    /// The greatest value of the type that also fits in an `i128`.
    pub fn max(self) -> i128 {
        match (self.signed, self.bits) {
            (_, 128) => i128::MAX,
            (true, bits) => (1 << (bits - 1)) - 1,
            (false, bits) => (1 << bits) - 1,
        }
    }

    /// Whether `n` is in the type's range.
    pub fn holds(self, n: i128) -> bool {
        self.min() <= n && n <= self.max()
    }

    /// Wraps `n` to the type's range, as Rust's casts and wrapping operations do.
    pub(crate) fn wrap(self, n: i128) -> i128 {
        if self.bits == 128 {
            return n;
        }
        let low = n & ((1 << self.bits) - 1);
        if self.signed && low > self.max() { low - (1 << self.bits) } else { low }
    }
}

impl Ty {
    /// An integer type's width.
    pub fn width(&self) -> Option<Width> {
        match self {
            Ty::Int(width) => Some(*width),
            _ => None,
        }
    }

    /// The item type of a list or an `Option`.
    pub fn item(&self) -> Ty {
        match self {
            Ty::List(item) | Ty::Option(item) => (**item).clone(),
            _ => Ty::Unknown,
        }
    }

    /// Merges two partially known types of one value into the more specific type.
    pub fn or(self, other: Ty) -> Ty {
        match (self, other) {
            (Ty::Unknown, other) => other,
            (Ty::Option(a), Ty::Option(b)) => Ty::Option(Box::new(a.or(*b))),
            (Ty::List(a), Ty::List(b)) => Ty::List(Box::new(a.or(*b))),
            (Ty::Tuple(a), Ty::Tuple(b)) if a.len() == b.len() => {
                Ty::Tuple(a.into_iter().zip(b).map(|(a, b)| a.or(b)).collect())
            }
            (own, _) => own,
        }
    }

    /// Whether any part of the type is unknown.
    pub(crate) fn vague(&self) -> bool {
        match self {
            Ty::Unknown => true,
            Ty::Tuple(items) => items.iter().any(Ty::vague),
            Ty::Option(item) | Ty::List(item) => item.vague(),
            _ => false,
        }
    }

    /// `Default::default()`; for an address, instance 0.
    pub fn default(&self) -> Option<Value> {
        Some(match self {
            Ty::Unit => Value::Unit,
            Ty::Bool => Value::Bool(false),
            Ty::Int(_) => Value::Int(0),
            Ty::Duration => Value::Duration(Default::default()),
            Ty::Str => Value::str(""),
            Ty::Bytes => Value::Bytes(Bytes::new()),
            Ty::Addr(role) => Value::Addr(*role, 0),
            Ty::Id => Value::Id(Default::default()),
            Ty::Req => Value::Req(Default::default()),
            Ty::Tuple(items) => Value::Tuple(items.iter().map(Ty::default).collect::<Option<_>>()?),
            Ty::Option(_) => Value::Option(None),
            Ty::List(_) => Value::List([].into()),
            Ty::Named(_) | Ty::Unknown => return None,
        })
    }

    /// Parses a type, and resolves the protocol's aliases and roles.
    pub fn parse(tokens: &Tokens, protocol: &Protocol) -> Ty {
        match syn::parse2::<syn::Type>(tokens.stream().clone()) {
            Ok(ty) => Ty::of(&ty, protocol),
            Err(_) => Ty::Unknown,
        }
    }

    /// Like [`Ty::parse`], for a `syn` type.
    pub fn of(ty: &syn::Type, protocol: &Protocol) -> Ty {
        match ty {
            syn::Type::Tuple(t) if t.elems.is_empty() => Ty::Unit,
            syn::Type::Tuple(t) => Ty::Tuple(t.elems.iter().map(|t| Ty::of(t, protocol)).collect()),
            syn::Type::Paren(t) => Ty::of(&t.elem, protocol),
            syn::Type::Group(t) => Ty::of(&t.elem, protocol),
            syn::Type::Reference(t) => Ty::of(&t.elem, protocol),
            syn::Type::Slice(t) => Ty::List(Box::new(Ty::of(&t.elem, protocol))),
            syn::Type::Array(t) => Ty::List(Box::new(Ty::of(&t.elem, protocol))),
            syn::Type::Path(p) => {
                let Some(last) = p.path.segments.last() else { return Ty::Unknown };
                let argument = || match &last.arguments {
                    syn::PathArguments::AngleBracketed(a) => match a.args.first() {
                        Some(syn::GenericArgument::Type(t)) => Ty::of(t, protocol),
                        _ => Ty::Unknown,
                    },
                    _ => Ty::Unknown,
                };
                let name = last.ident.to_string();
                if let Some(width) = Width::named(&name) {
                    return Ty::Int(width);
                }
                match name.as_str() {
                    "bool" => Ty::Bool,
                    "String" | "str" => Ty::Str,
                    "Bytes" => Ty::Bytes,
                    "Image" if protocol.machines.iter().any(|machine| machine.lazy) => Ty::Bytes,
                    "Id" => Ty::Id,
                    "Req" => Ty::Req,
                    "Duration" => Ty::Duration,
                    "Option" => Ty::Option(Box::new(argument())),
                    "Vec" => Ty::List(Box::new(argument())),
                    "Arc" | "Box" | "Rc" => argument(),
                    _ => {
                        if let Some(role) = protocol.roles.iter().position(|r| r.name == name) {
                            return Ty::Addr(protocol.family(RoleId(role as u32)).0 as u16);
                        }
                        let alias = protocol.aliases.iter().find(|a| a.name == name);
                        alias.map_or(Ty::Named(name), |a| Ty::parse(&a.ty, protocol))
                    }
                }
            }
            _ => Ty::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapping_matches_rust_casts() {
        for n in [-300i128, -129, -128, -1, 0, 127, 128, 255, 256, 70_000] {
            assert_eq!(Width::named("u8").unwrap().wrap(n), i128::from(n as u8));
            assert_eq!(Width::named("i8").unwrap().wrap(n), i128::from(n as i8));
            assert_eq!(Width::named("u16").unwrap().wrap(n), i128::from(n as u16));
            assert_eq!(Width::named("i64").unwrap().wrap(n), i128::from(n as i64));
        }
    }
}
