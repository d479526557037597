//! How many instances of a role `require` permits, for tools that choose.

use crate::ir::{Constant, Expr, Head, Protocol, RoleId};
use syn::{BinOp, Expr as E, Lit};

impl Protocol {
    /// As many instances as wanted, or the first number that every `require ROLE.len() == 1;` permits.
    pub fn permitted_instances(&self, role: &str, wanted: u32) -> u32 {
        let mut numbers = [wanted].into_iter().chain(1..=wanted.max(16));
        numbers
            .find(|n| self.requires.iter().all(|require| permits(self, require, role, *n)))
            .unwrap_or(wanted)
    }

    /// The least number of instances above one that is permitted, if there is any.
    pub fn several_instances(&self, role: &str) -> u32 {
        (2..=16).find(|n| self.permitted_instances(role, *n) == *n).unwrap_or(1)
    }

    /// Whether the instances of a role send to each other, so that one alone does not show what the rules do.
    pub fn has_peers(&self, role: RoleId) -> bool {
        let own = |other: RoleId| self.family(other) == self.family(role);
        self.rules.iter().any(|rule| match &rule.head {
            Head::Send { rel, to, .. } => {
                own(rule.role) && self.relation(*rel).role.is_some_and(own) && to.tokens.0.to_string() != "me"
            }
            _ => false,
        })
    }
}

/// What depends on anything but this role's length and the defaults of params says nothing here.
fn permits(p: &Protocol, require: &Expr, role: &str, n: u32) -> bool {
    syn::parse2(require.tokens.0.clone()).ok().and_then(|e| value(p, &e, role, n.into())) != Some(0)
}

/// The value of an expression if a role has `n` instances, where that decides it. False is 0.
fn value(p: &Protocol, e: &E, role: &str, n: i64) -> Option<i64> {
    let of = |e: &E| value(p, e, role, n);
    match e {
        E::Path(name) => match p.params.iter().find(|param| name.path.is_ident(&param.name))?.default {
            Some(Constant::Rust(ref default)) => default.0.to_string().parse().ok(),
            _ => None,
        },
        E::Paren(inner) => of(&inner.expr),
        E::Lit(syn::ExprLit { lit: Lit::Int(number), .. }) => number.base10_parse().ok(),
        E::Unary(syn::ExprUnary { op: syn::UnOp::Not(_), expr, .. }) => Some((of(expr)? == 0).into()),
        E::MethodCall(call) if call.method == "len" => {
            matches!(&*call.receiver, E::Path(path) if path.path.is_ident(role)).then_some(n)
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
    fn each_role_takes_its_share_of_a_requirement() {
        for (require, permitted) in [
            ("a.len() == 1 && b.len() == 2", [1, 2]),
            ("4 <= a.len() && (a.len() % 2 == 1)", [5, 3]),
            ("a.len() == 1 || b.len() == 1", [3, 3]),
            ("a.len() >= 3 * f + 1", [4, 3]),
            ("!(b.len() > 2)", [3, 1]),
        ] {
            let p = crate::parse_str(&format!(
                "protocol p; role a; role b; param f: u64 = 1; require {require};"
            ))
            .protocol
            .unwrap();
            assert_eq!(["a", "b"].map(|role| p.permitted_instances(role, 3)), permitted, "{require}");
        }
    }
}
