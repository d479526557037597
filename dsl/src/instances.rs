//! How many instances of a role `require` permits, for tools that choose.

use crate::ir::{Expr, Protocol};
use syn::{BinOp, Expr as E, Lit};

impl Protocol {
    /// As many instances as wanted, or the first number that every `require ROLE.len() == 1;` permits.
    pub fn permitted_instances(&self, role: &str, wanted: u32) -> u32 {
        let mut numbers = [wanted].into_iter().chain(1..=wanted.max(16));
        numbers.find(|n| self.requires.iter().all(|require| permits(require, role, *n))).unwrap_or(wanted)
    }
}

/// What compares anything but a role's length with a number says nothing here.
fn permits(require: &Expr, role: &str, n: u32) -> bool {
    let Ok(E::Binary(test)) = syn::parse2(require.tokens.0.clone()) else { return true };
    let (E::MethodCall(len), E::Lit(number)) = (&*test.left, &*test.right) else { return true };
    let Lit::Int(number) = &number.lit else { return true };
    let of = matches!(&*len.receiver, E::Path(path) if path.path.is_ident(role));
    let number = number.base10_parse::<u32>().ok().filter(|_| of && len.method == "len");
    let Some(number) = number else { return true };
    match test.op {
        BinOp::Eq(_) => n == number,
        BinOp::Ge(_) => n >= number,
        BinOp::Gt(_) => n > number,
        BinOp::Le(_) => n <= number,
        BinOp::Lt(_) => n < number,
        _ => true,
    }
}
