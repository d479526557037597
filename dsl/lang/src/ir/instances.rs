//! Evaluates `require` to find how many instances of each role are permitted, for tools that choose a deployment.

use crate::expr::idents;
use crate::ir::{Constant, Head, Invariant, Param, Pattern, Protocol, RelationKind, RoleId, Tokens};
use proc_macro2::Literal;
use quote::ToTokens;
use std::collections::{BTreeMap, BTreeSet};
use syn::{BinOp, Expr as E, Lit};

/// The number of instances of each role.
type Instances = BTreeMap<String, u32>;

/// Limits of the search: the instances of one role, and the number of attempts.
const MOST: u32 = 1024;
const TRIES: u32 = 100_000;

impl Protocol {
    /// Completes `given` with a number of instances for every other role that is not a part. Each gets `preferred`, or
    /// else the least number for which no `require` is false. Earlier roles have priority. If no choice satisfies the
    /// requirements, every role gets `preferred`.
    pub fn permitted_instances(&self, given: &Instances, preferred: impl Fn(RoleId) -> u32) -> Instances {
        let named: BTreeSet<&str> =
            self.required_names().iter().filter_map(|name| self.whole_named(name)).collect();
        let roles = self.roles.iter().zip(0..).filter(|(role, _)| role.part_of.is_none());
        let preferences = roles.map(|(role, id)| (role.name.clone(), preferred(RoleId(id))));
        let preferences: Vec<_> = preferences.filter(|(name, _)| !given.contains_key(name)).collect();
        let open: Vec<_> = preferences.iter().filter(|(name, _)| named.contains(name.as_str())).collect();
        let mut chosen = given.clone();
        Search { p: self, requires: self.parsed_requires(), tries: TRIES }.choose(&open, &mut chosen);
        preferences.into_iter().chain(chosen).collect()
    }

    /// The names that occur in some `require`.
    pub(crate) fn required_names(&self) -> BTreeSet<String> {
        let mut named = BTreeSet::new();
        self.requires.iter().for_each(|require| idents(require.tokens.stream(), &mut named));
        named
    }

    /// Sets the default of an integer param that a `require` uses. This module evaluates `require` with the defaults.
    pub fn set_default(&mut self, name: &str, n: i128) {
        let required = self.required_names().contains(name);
        let is_target = |param: &&mut Param| {
            required && param.name == name && param.ty.stream().to_string() != "Duration"
        };
        if let Some(param) = self.params.iter_mut().find(is_target) {
            param.default =
                Some(Constant::Rust(Tokens::new(Literal::i128_unsuffixed(n).into_token_stream())));
        }
    }

    /// Whether the value `n` is known to be permitted for a param, regardless of the other params and the instances.
    pub fn permits(&self, name: &str, n: i128) -> bool {
        let known = |param: &syn::Path| i64::try_from(n).ok().filter(|_| param.is_ident(name));
        let mut open = Vec::from_iter(self.parsed_requires().into_iter().map(|(e, _)| e));
        while let Some(e) = open.pop() {
            let mut named = BTreeSet::new();
            idents(&e.to_token_stream(), &mut named);
            match e {
                E::Binary(both) if matches!(both.op, BinOp::And(_)) => open.extend([*both.left, *both.right]),
                _ if named.contains(name) && value_with(self, &e, &Instances::new(), &known) != Some(1) => {
                    return false;
                }
                _ => {}
            }
        }
        true
    }

    /// The text of a `require` that is false with these instances. A condition that needs more than instance counts,
    /// param defaults and arithmetic is ignored.
    pub fn forbids(&self, instances: &Instances) -> Option<String> {
        let is_false = |(e, _): &(E, String)| value(self, e, instances) == Some(0);
        self.parsed_requires().into_iter().find(is_false).map(|(_, text)| text)
    }

    /// The least permitted number of instances from 2 to 16, or 1 if there is none.
    pub fn several_instances(&self, role: &str) -> u32 {
        let with = |n: u32| self.permitted_instances(&[(role.to_owned(), n)].into(), |_| 1);
        (2..=16).find(|n| self.forbids(&with(*n)).is_none()).unwrap_or(1)
    }

    fn parsed_requires(&self) -> Vec<(E, String)> {
        let all = self.requires.iter().map(|require| &require.tokens);
        all.filter_map(|tokens| Some((tokens.expr()?.clone(), tokens.stream().to_string()))).collect()
    }

    /// The role that determines the number of instances of `role`: for a part, the role that it was split from.
    fn whole_named(&self, role: &str) -> Option<&str> {
        let at = self.roles.iter().position(|known| known.name == role)?;
        Some(&self.role(self.family(RoleId(at as u32))).name)
    }

    /// Whether a role takes requests and its instances are unrelated: no key selects among them, they exchange no
    /// messages, no rule iterates over them, and no property compares them. Several instances would be separate
    /// services.
    pub fn has_unrelated_instances(&self, role: RoleId) -> bool {
        let own = |other: RoleId| self.family(other) == self.family(role);
        let requests =
            self.relations.iter().filter(|r| r.role.is_some_and(own)).filter_map(|r| match &r.kind {
                RelationKind::Request(request) => Some(request),
                _ => None,
            });
        let mut requests = requests.peekable();
        let mut atoms = self.rules.iter().flat_map(|rule| crate::ir::query::atoms(&rule.body));
        let listed = atoms
            .any(|(atom, _)| matches!(self.relation(atom.rel).kind, RelationKind::Instances(of) if own(of)));
        let compares = |property: &Invariant| {
            let atoms = crate::ir::query::atoms(&property.body).into_iter();
            let mut places = atoms.filter_map(|(atom, _)| match &atom.at {
                Some(Pattern::Var(at)) if self.relation(atom.rel).role.is_some_and(own) => Some(&at.name),
                _ => None,
            });
            places.next().is_some_and(|first| places.any(|other| other != first))
        };
        requests.peek().is_some()
            && requests.all(|request| request.by.is_none())
            && !listed
            && !self.has_peers(role)
            && !self.invariants.iter().any(compares)
    }

    /// Whether a message to another role carries an address of this role, so that several instances would interact
    /// there.
    pub fn is_named_to_others(&self, role: RoleId) -> bool {
        let own = |other: RoleId| self.family(other) == self.family(role);
        let messages =
            self.relations.iter().filter(|r| r.kind == RelationKind::Message && !r.role.is_some_and(own));
        messages
            .flat_map(|r| &r.columns)
            .any(|c| c.ty.stream().to_string() == self.role(self.family(role)).name)
    }

    /// Whether the instances of a role send to each other, so that a single instance does not exercise the rules.
    pub fn has_peers(&self, role: RoleId) -> bool {
        let own = |other: RoleId| self.family(other) == self.family(role);
        self.rules.iter().any(|rule| match &rule.head {
            Head::Send { rel, to, .. } => {
                own(rule.role)
                    && self.relation(*rel).role.is_some_and(own)
                    && to.tokens.stream().to_string() != "me"
            }
            _ => false,
        })
    }
}

struct Search<'p> {
    p: &'p Protocol,
    requires: Vec<(E, String)>,
    tries: u32,
}

impl Search<'_> {
    /// Adds a number of instances for each role in `open`. If no choice works, adds nothing and returns `false`.
    fn choose(&mut self, open: &[&(String, u32)], chosen: &mut Instances) -> bool {
        if self.tries == 0 || self.requires.iter().any(|(e, _)| value(self.p, e, chosen) == Some(0)) {
            return false;
        }
        let [(role, preferred), later @ ..] = open else { return true };
        let found = [*preferred].into_iter().chain(1..=MOST).any(|n| {
            self.tries = self.tries.saturating_sub(1);
            chosen.insert(role.clone(), n);
            self.choose(later, chosen)
        });
        if !found {
            chosen.remove(role);
        }
        found
    }
}

/// The value of an expression, if these instances and the param defaults determine it. False is 0.
fn value(p: &Protocol, e: &E, instances: &Instances) -> Option<i64> {
    value_with(p, e, instances, &|name| match p
        .params
        .iter()
        .find(|param| name.is_ident(&param.name))?
        .default
    {
        Some(Constant::Rust(ref default)) => default.stream().to_string().parse().ok(),
        _ => None,
    })
}

/// Like `value`, with the values of params supplied by `param`.
fn value_with(
    p: &Protocol,
    e: &E,
    instances: &Instances,
    param: &dyn Fn(&syn::Path) -> Option<i64>,
) -> Option<i64> {
    let of = |e: &E| value_with(p, e, instances, param);
    match e {
        E::Path(name) => param(&name.path),
        E::Paren(inner) => of(&inner.expr),
        E::Lit(syn::ExprLit { lit: Lit::Int(number), .. }) => number.base10_parse().ok(),
        E::Unary(syn::ExprUnary { op: syn::UnOp::Not(_), expr, .. }) => Some((of(expr)? == 0).into()),
        E::Cast(cast) => of(&cast.expr),
        E::MethodCall(call) => {
            let E::Path(role) = &*call.receiver else { return None };
            let n = i64::from(*instances.get(p.whole_named(&role.path.get_ident()?.to_string())?)?);
            (call.method == "len").then_some(n).or((call.method == "majority").then_some(n / 2 + 1))
        }
        E::Binary(both) => {
            let (a, b) = (of(&both.left), of(&both.right));
            Some(match both.op {
                BinOp::And(_) if a == Some(0) || b == Some(0) => 0,
                BinOp::And(_) => a? & b?,
                BinOp::Or(_) => a? | b?,
                BinOp::Eq(_) => (a? == b?).into(),
                BinOp::Ne(_) => (a? != b?).into(),
                BinOp::Ge(_) => (a? >= b?).into(),
                BinOp::Gt(_) => (a? > b?).into(),
                BinOp::Le(_) => (a? <= b?).into(),
                BinOp::Lt(_) => (a? < b?).into(),
                BinOp::Add(_) => a?.checked_add(b?)?,
                BinOp::Sub(_) => a?.checked_sub(b?)?,
                BinOp::Div(_) => a?.checked_div(b?)?,
                BinOp::Mul(_) => a?.checked_mul(b?)?,
                BinOp::Rem(_) => a?.checked_rem(b?)?,
                _ => return None,
            })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn instances_are_chosen_together() {
        for (require, permitted) in [
            ("a.len() == 1 && b.len() == 2", [1, 2]),
            ("4 <= a.len() && (a.len() % 2 == 1)", [5, 3]),
            ("a.len() == 1 || b.len() == 1", [3, 1]),
            ("a.len() == 2 * b.len()", [2, 1]),
            ("b.len() - 1 > a.len()", [3, 5]),
            ("a.majority() >= 3 && b.len() / 2 == 50", [4, 100]),
            ("a.len() > b.len() && b.len() > a.len()", [3, 3]),
            ("a.len() >= 3 * f + 1", [4, 3]),
            ("!(b.len() > 2)", [3, 1]),
        ] {
            let p = crate::parse_str(&format!(
                "protocol p; role a; role b; param f: u64 = 1; require {require};"
            ))
            .protocol
            .unwrap();
            let found = p.permitted_instances(&Default::default(), |_| 3);
            assert_eq!([found["a"], found["b"]], permitted, "{require}");
            assert_eq!(p.forbids(&found).is_some(), require.ends_with("&& b.len() > a.len()"), "{require}");
        }
    }
}
