//! `held` parts: what a tick sends waits until the units of its streams, up to and including the tick's own, are taken.
//!
//! Ticks that send units are numbered. What a tick makes leave besides (messages, answers) is kept in a table under its
//! number, or under that of the last tick before it that sent units, and leaves when no unit of that tick or an earlier
//! one is open; at once if none is. The receivers' answers close units ([`super::ordered`]).
//!
//! Equal facts of ticks that wait for the same unit leave as one, which a receiver may see without this too: they may
//! arrive together. Messages to the node itself wait as well, though none would have to.

use super::{address, event};
use crate::fresh::Names;
use crate::ir::{
    Atom, Expr, Head, Literal, Pattern, Protocol, RelationKind, RoleId, Rule, Tokens, Var, Version,
};

/// The relations by which the streams of a part say what it waits for.
pub(super) struct Held {
    pub streams: String,
    pub now: String,
    pub open: String,
}

impl Held {
    /// Lets everything wait that a part still sends.
    pub fn new(out: &mut Protocol, role: RoleId, names: &mut Names, uses: &mut Vec<String>) -> Held {
        let source = out.role(role).name.clone();
        let called = names.stem(&format!("{source}_held"));
        let all = ["streams", "now", "last", "open", "least", "waits", "free"];
        let all = all.map(|name| names.fresh(&format!("{called}_{name}")));
        uses.push(format!("ticks({source}, {}) as {called}", all.join(", ")));
        let [streams, now, last, open, least, waits, free] = all;
        for i in 0..out.rules.len() {
            let (mut head, place) = (out.rules[i].head.clone(), out.rules[i].place);
            let Some(rel) = head.relation().filter(|_| out.rules[i].role == role) else { continue };
            let Some((types, values)) = output(out, &mut head) else { continue };
            let made = names.stem(&format!("{}_hold", out.relation(rel).name));
            let leaves = names.fresh(&format!("{made}_leaves"));
            let [before, after] =
                [&made, &leaves].map(|name| event(out, name.clone(), role, types.clone(), place));

            // The rule now derives what its head said, and another one says that when it may leave.
            let vars = names.columns(&out.relation(before).columns);
            let swap =
                |(value, var): (&mut Expr, &String)| std::mem::replace(value, Expr::variable(var, place));
            out.rules[i].head =
                Head::Now { rel: before, args: values.into_iter().zip(&vars).map(swap).collect() };
            let args = vars.iter().map(|name| Pattern::Var(Var { name: name.clone(), place })).collect();
            let atom = Atom { rel: after, version: Version::Now, negated: false, args, at: None, place };
            out.rules.push(Rule {
                role,
                head,
                body: vec![Literal::Atom(atom)],
                on: None,
                docs: Vec::new(),
                place,
            });

            let row: Vec<String> =
                vars.iter().zip(&types).map(|(var, ty)| format!("{var}: {}", ty.0)).collect();
            let row = row.join(", ");
            uses.push(format!(
                "hold({source}, {made}, ({row}), {leaves}, {now}, {last}, {least}, {waits}, {free}) as {made}"
            ));
        }
        Held { streams, now, open }
    }
}

/// The types and values in a head that makes something leave.
fn output<'h>(p: &Protocol, head: &'h mut Head) -> Option<(Vec<Tokens>, Vec<&'h mut Expr>)> {
    let relation = p.relation(head.relation()?);
    let of_req = Tokens::name("Req");
    Some(match (head, &relation.kind) {
        (Head::Send { args, to, .. }, _) => {
            let types = relation.columns.iter().map(|c| c.ty.clone());
            [(address(p, relation), to)].into_iter().chain(types.zip(args)).unzip()
        }
        (Head::Reply { req, args, .. }, RelationKind::Request(request)) => {
            let types = request.reply.iter().map(|c| c.ty.clone());
            [(of_req, req)].into_iter().chain(types.zip(args)).unzip()
        }
        (Head::Refuse { req, error, .. }, RelationKind::Request(request)) => {
            (vec![of_req, request.error.clone()?], vec![req, error])
        }
        (Head::Redirect { req, to, .. }, _) => (vec![of_req, address(p, relation)], vec![req, to]),
        _ => return None,
    })
}
