//! Patterns of the closed subset.

use super::items::{Fields, Shape};
use super::parse::{ParseContext, UnknownSyntax};
use super::run::EvalContext;
use super::symbol::is_symbol;
use super::ty::{Ty, Width};
use anabranch_core::value::Value;

/// A pattern over one value.
#[derive(Clone, Debug)]
pub enum Pat {
    /// `_`.
    Wild,
    /// Binds the variable with this position among the pattern's variables.
    Bind(usize),
    /// `name @ p`.
    At(usize, Box<Pat>),
    /// Matches a value equal to this constant.
    Const(Value),
    /// Matches a value equal to this parameter.
    Param(String),
    /// Matches this instance's address.
    Me,
    /// A range of integers, both ends included.
    Within(i128, i128),
    /// A tuple: the patterns of its first items and, if there is a `..`, of its last items.
    Tuple(Vec<Pat>, Option<Vec<Pat>>),
    /// Some fields of a struct, by position.
    Parts(Vec<(usize, Pat)>),
    /// `Some(p)`.
    Some(Box<Pat>),
    /// A variant of an enum, with some of its fields by position.
    Variant(String, String, Vec<(usize, Pat)>),
    /// `p | q`.
    Or(Vec<Pat>),
}

impl Pat {
    /// Parses a pattern over a value of type `ty`. New names are appended to `names` with their types;
    /// `known` restricts what counts as a variable (others compare as parameters).
    pub fn parse(
        pat: &syn::Pat,
        ty: &Ty,
        known: Option<&[String]>,
        names: &mut Vec<(String, Ty)>,
        about: &ParseContext<'_>,
    ) -> Result<Pat, UnknownSyntax> {
        let unknown = || Err(UnknownSyntax(format!("the pattern `{}`", quote::quote!(#pat))));
        match pat {
            syn::Pat::Wild(_) => Ok(Pat::Wild),
            syn::Pat::Paren(p) => Pat::parse(&p.pat, ty, known, names, about),
            syn::Pat::Reference(p) => Pat::parse(&p.pat, ty, known, names, about),
            syn::Pat::Type(p) => {
                Pat::parse(&p.pat, &ty.clone().or(Ty::of(&p.ty, about.protocol)), known, names, about)
            }
            syn::Pat::Ident(p) if p.by_ref.is_none() || p.mutability.is_none() => {
                let name = p.ident.to_string();
                if name == "None" {
                    return Ok(Pat::Const(Value::Option(None)));
                }
                if anabranch_lang::expr::is_constant(&p.ident) && p.subpat.is_none() {
                    let constant = about.items.and_then(|items| items.written(&name, about.protocol));
                    return match constant.map(|constant| &constant.body.stmts[..]) {
                        Some([syn::Stmt::Expr(syn::Expr::Lit(e), None)]) => {
                            super::parse::literal(&e.lit, ty).map(|(value, _)| Pat::Const(value))
                        }
                        None if about.only_enum_with(&name).is_some() => {
                            parts(&p.ident.clone().into(), Vec::new(), ty, known, names, about)
                        }
                        _ => unknown(),
                    };
                }
                if known.is_some_and(|known| !known.contains(&name)) {
                    if name == "me" {
                        return Ok(Pat::Me);
                    }
                    return if about.protocol.params.iter().any(|p| p.name == name) {
                        Ok(Pat::Param(name))
                    } else {
                        unknown()
                    };
                }
                let place = names.iter().position(|(n, _)| *n == name).unwrap_or_else(|| {
                    names.push((name, ty.clone()));
                    names.len() - 1
                });
                Ok(match &p.subpat {
                    None => Pat::Bind(place),
                    Some((_, p)) => Pat::At(place, Box::new(Pat::parse(p, ty, known, names, about)?)),
                })
            }
            syn::Pat::Lit(p) => super::parse::literal(&p.lit, ty).map(|(value, _)| Pat::Const(value)),
            syn::Pat::Range(p) => {
                let end = |e: &Option<Box<syn::Expr>>| match e.as_deref() {
                    None => Ok(None),
                    Some(syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Int(n), .. })) => n
                        .base10_parse::<i128>()
                        .map(Some)
                        .map_err(|_| UnknownSyntax(format!("the number {n}"))),
                    Some(_) => Err(UnknownSyntax(format!("the pattern `{}`", quote::quote!(#pat)))),
                };
                let width = ty.width().unwrap_or(Width { signed: true, bits: 128 });
                let closed = matches!(p.limits, syn::RangeLimits::Closed(_));
                let to = end(&p.end)?.map_or(width.max(), |to| if closed { to } else { to - 1 });
                Ok(Pat::Within(end(&p.start)?.unwrap_or(width.min()), to))
            }
            syn::Pat::Tuple(p) if p.elems.is_empty() => Ok(Pat::Const(Value::Unit)),
            syn::Pat::Tuple(p) => {
                let types = match ty {
                    Ty::Tuple(types) => types.clone(),
                    _ => vec![],
                };
                let rest = p.elems.iter().position(|p| matches!(p, syn::Pat::Rest(_)));
                let mut item = |i: usize| {
                    let from_end = p.elems.len() - i;
                    let index =
                        if rest.is_some_and(|r| i > r) { types.len().checked_sub(from_end) } else { Some(i) };
                    let ty = index.and_then(|i| types.get(i)).cloned().unwrap_or(Ty::Unknown);
                    Pat::parse(&p.elems[i], &ty, known, names, about)
                };
                match rest {
                    None => Ok(Pat::Tuple((0..p.elems.len()).map(item).collect::<Result<_, _>>()?, None)),
                    Some(rest) => {
                        let first = (0..rest).map(&mut item).collect::<Result<_, _>>()?;
                        Ok(Pat::Tuple(
                            first,
                            Some((rest + 1..p.elems.len()).map(item).collect::<Result<_, _>>()?),
                        ))
                    }
                }
            }
            syn::Pat::TupleStruct(p) if p.path.is_ident("Some") && p.elems.len() == 1 => {
                Ok(Pat::Some(Box::new(Pat::parse(&p.elems[0], &ty.item(), known, names, about)?)))
            }
            syn::Pat::TupleStruct(p) => {
                let last = p.elems.len().saturating_sub(1);
                let rest = matches!(p.elems.last(), Some(syn::Pat::Rest(_)));
                let some = if rest { last } else { p.elems.len() };
                let all = p.elems.iter().take(some).enumerate().map(|(i, p)| (i.to_string(), p));
                parts(&p.path, all.collect(), ty, known, names, about)
            }
            syn::Pat::Struct(p) => {
                let field = |f: &syn::FieldPat| match &f.member {
                    syn::Member::Named(name) => name.to_string(),
                    syn::Member::Unnamed(index) => index.index.to_string(),
                };
                let all = p.fields.iter().map(|f| (field(f), &*f.pat)).collect();
                parts(&p.path, all, ty, known, names, about)
            }
            syn::Pat::Path(p) if p.path.is_ident("None") => Ok(Pat::Const(Value::Option(None))),
            syn::Pat::Path(p) => parts(&p.path, Vec::new(), ty, known, names, about),
            syn::Pat::Or(p) => {
                let cases = p.cases.iter().map(|p| Pat::parse(p, ty, known, names, about));
                Ok(Pat::Or(cases.collect::<Result<_, _>>()?))
            }
            _ => unknown(),
        }
    }

    /// Matches a value. `bound[i]` holds variable `i`, which is set at its first occurrence and compared at later ones.
    /// A symbol is converted to a concrete value as far as the pattern inspects it.
    pub fn matches(&self, value: &Value, bound: &mut [Option<Value>], scene: &EvalContext<'_>) -> bool {
        if is_symbol(value) {
            let view = |ty: Ty| scene.reading.concrete_value(&ty, value);
            let plain = match self {
                Pat::Tuple(all, rest) => {
                    view(Ty::Tuple(vec![Ty::Unknown; all.len() + rest.as_ref().map_or(0, Vec::len)]))
                }
                Pat::Some(_) | Pat::Const(Value::Option(_)) => view(Ty::Option(Box::new(Ty::Unknown))),
                Pat::Const(Value::Bool(_)) => view(Ty::Bool),
                Pat::Const(Value::Int(_)) | Pat::Within(..) => view(Ty::Int(Width::U64)),
                Pat::Variant(ty, ..) => view(Ty::Named(ty.clone())),
                Pat::Parts(parts) => {
                    let most = parts.iter().map(|(i, _)| i + 1).max().unwrap_or(0);
                    view(Ty::Tuple(vec![Ty::Unknown; most]))
                }
                _ => value.clone(),
            };
            if !is_symbol(&plain) {
                return self.matches(&plain, bound, scene);
            }
        }
        match (self, value) {
            (Pat::Wild, _) => true,
            (Pat::Bind(i), _) => match &bound[*i] {
                Some(earlier) => earlier == value,
                None => {
                    bound[*i] = Some(value.clone());
                    true
                }
            },
            (Pat::At(i, p), _) => {
                Pat::Bind(*i).matches(value, bound, scene) && p.matches(value, bound, scene)
            }
            (Pat::Const(c), _) => c == value,
            (Pat::Param(name), _) => scene.env.params.get(name) == Some(value),
            (Pat::Me, _) => {
                matches!(value, Value::Addr(_, instance) if *instance == scene.env.position.instance)
            }
            (Pat::Within(from, to), Value::Int(n)) => from <= n && n <= to,
            // An open range, and a `u128` above `i128::MAX`.
            (Pat::Within(_, to), Value::Bytes(_)) => *to == i128::MAX,
            (Pat::Tuple(all, None), Value::Tuple(items)) => {
                all.len() == items.len()
                    && all.iter().zip(items.iter()).all(|(p, v)| p.matches(v, bound, scene))
            }
            (Pat::Tuple(first, Some(last)), Value::Tuple(items)) => {
                first.len() + last.len() <= items.len()
                    && first.iter().zip(items.iter()).all(|(p, v)| p.matches(v, bound, scene))
                    && last
                        .iter()
                        .zip(&items[items.len() - last.len()..])
                        .all(|(p, v)| p.matches(v, bound, scene))
            }
            (Pat::Parts(parts), Value::Tuple(items)) => {
                parts.iter().all(|(i, p)| items.get(*i).is_some_and(|v| p.matches(v, bound, scene)))
            }
            (Pat::Some(p), Value::Option(Some(v))) => p.matches(v, bound, scene),
            (Pat::Variant(_, name, parts), Value::Variant(_, is, items)) if !is_symbol(value) => {
                **is == **name
                    && parts.iter().all(|(i, p)| items.get(*i).is_some_and(|v| p.matches(v, bound, scene)))
            }
            // For an unknown enum, the interpretation decides separately for each variant whether it matches.
            (Pat::Variant(_, name, parts), _) if is_symbol(value) => {
                scene.reading.truth_value(&scene.reading.symbol(name, vec![value.clone()]))
                    && parts.iter().all(|(i, p)| {
                        p.matches(&scene.reading.symbol(&format!(".{i}"), vec![value.clone()]), bound, scene)
                    })
            }
            (Pat::Or(cases), _) => cases.iter().any(|p| {
                // A case that fails leaves nothing bound.
                let mut attempt = bound.to_vec();
                let matched = p.matches(value, &mut attempt, scene);
                if matched {
                    bound.clone_from_slice(&attempt);
                }
                matched
            }),
            _ => false,
        }
    }

    /// The number of variables in the pattern.
    pub fn size(&self) -> usize {
        let most = |all: &mut dyn Iterator<Item = &Pat>| all.map(Pat::size).max().unwrap_or(0);
        match self {
            Pat::Bind(i) => i + 1,
            Pat::At(i, p) => p.size().max(i + 1),
            Pat::Tuple(first, last) => most(&mut first.iter().chain(last.iter().flatten())),
            Pat::Some(p) => p.size(),
            Pat::Or(cases) => most(&mut cases.iter()),
            Pat::Parts(parts) | Pat::Variant(_, _, parts) => most(&mut parts.iter().map(|(_, p)| p)),
            Pat::Wild | Pat::Const(_) | Pat::Param(_) | Pat::Me | Pat::Within(..) => 0,
        }
    }
}

/// Parses a pattern that destructures a struct or an enum variant.
fn parts(
    path: &syn::Path,
    fields: Vec<(String, &syn::Pat)>,
    ty: &Ty,
    known: Option<&[String]>,
    names: &mut Vec<(String, Ty)>,
    about: &ParseContext<'_>,
) -> Result<Pat, UnknownSyntax> {
    let given: Vec<String> = fields.iter().map(|(name, _)| name.clone()).collect();
    let found = about
        .constructor(path, &given, ty)
        .ok_or_else(|| UnknownSyntax(format!("the pattern `{}`", quote::quote!(#path))))?;
    let mut out = Vec::new();
    for (name, pat) in fields {
        let place = found.fields.iter().position(|(field, _)| *field == name);
        let Some(place) = place else { return Err(UnknownSyntax(format!("the field `{name}`"))) };
        out.push((place, Pat::parse(pat, &found.fields[place].1, known, names, about)?));
    }
    Ok(match found.variant {
        Some((_, variant)) => Pat::Variant(found.ty, variant, out),
        None => Pat::Parts(out),
    })
}

/// A struct or enum variant that an expression constructs or a pattern matches.
pub(crate) struct Constructor {
    /// The type.
    pub ty: String,
    /// For an enum, the variant's index and name.
    pub variant: Option<(u32, String)>,
    /// The fields.
    pub fields: Vec<(String, Ty)>,
}

impl Constructor {
    /// Looks up the variant `name` in a type's shape. For a struct, `name` must be `None`.
    pub fn of(ty: &str, name: Option<&str>, shape: &Shape) -> Option<Constructor> {
        match (shape, name) {
            (Fields::Struct(fields), None) => {
                Some(Constructor { ty: ty.into(), variant: None, fields: fields.clone() })
            }
            (Fields::Enum(variants), Some(name)) => {
                let place = variants.iter().position(|(n, _)| n == name)?;
                let variant = Some((place as u32, name.to_string()));
                Some(Constructor { ty: ty.into(), variant, fields: variants[place].1.clone() })
            }
            _ => None,
        }
    }
}
