//! Expands `held` parts: a tick's outputs wait until the receivers have taken the part's `ordered` units, up to and
//! including those of that tick.
//!
//! Ticks that send units are numbered. A tick's other outputs (messages and responses) are stored in a table under its
//! number, or under the number of the last earlier tick that sent units. They are released when no unit of that tick or
//! an earlier one is unacknowledged, which may be immediately. Receivers acknowledge units in [`super::ordered`].
//!
//! Equal facts from ticks that wait for the same unit are sent once. A receiver could observe that anyway, since the
//! copies might arrive together. Messages to the node itself also wait, although they need not. The first response to a
//! request must win, and outputs that are released together have no order, so later responses are dropped while one is
//! waiting.

use super::{address, event, passes_on, typed_row};
use crate::fresh::Names;
use crate::ir::query::atoms;
use crate::ir::{Expr, Head, Protocol, RelId, RelationKind, RoleId, Rule, Tokens};
use crate::use_module;
use std::collections::BTreeMap;

/// The relations through which a held part's streams report their unacknowledged units.
pub(super) struct Held {
    pub streams: String,
    pub now: String,
    pub open: String,
}

impl Held {
    /// Rewrites all remaining outputs of a part so that they are held.
    pub fn new(out: &mut Protocol, role: RoleId, names: &mut Names, uses: &mut Vec<String>) -> Held {
        let source = out.role(role).name.clone();
        let called = names.stem(&format!("{source}_held"));
        let all = ["streams", "now", "last", "open", "least", "waits", "free"];
        let [streams, now, last, open, least, waits, free] =
            all.map(|name| names.fresh(&format!("{called}_{name}")));
        uses.push(use_module!("ticks", called; source, streams, now, last, open, least, waits, free));
        let racing: BTreeMap<RelId, String> = racing(out, role)
            .map(|rel| (rel, names.fresh(&format!("{}_responded", out.relation(rel).name))))
            .collect();
        uses.extend(racing.values().map(|responded| use_module!("answered", responded; source, responded)));
        for i in 0..out.rules.len() {
            let (mut head, place) = (out.rules[i].head.clone(), out.rules[i].place);
            let Some(rel) = head.relation().filter(|_| out.rules[i].role == role) else { continue };
            let Some((types, values)) = output(out, &mut head) else { continue };
            let made = names.stem(&format!("{}_hold", out.relation(rel).name));
            let leaves = names.fresh(&format!("{made}_leaves"));
            let [before, after] =
                [&made, &leaves].map(|name| event(out, name.clone(), role, types.clone(), place));

            // The rule derives its output as an event instead, and a new rule sends it once it is released.
            let vars = names.columns(&out.relation(before).columns);
            let swap =
                |(value, var): (&mut Expr, &String)| std::mem::replace(value, Expr::variable(var, place));
            out.rules[i].head =
                Head::Now { rel: before, args: values.into_iter().zip(&vars).map(swap).collect() };
            out.rules.push(passes_on(role, head, after, &vars, place));

            let row = typed_row(vars.iter().zip(types.iter().map(Tokens::stream)));
            uses.push(match racing.get(&rel) {
                None => use_module!("hold", made; source, made, row, leaves, now, last, least, waits, free),
                Some(responded) => use_module!("hold_first", made;
                    source, made, row, req = vars[0], responded, leaves, now, last, least, waits, free),
            });
        }
        Held { streams, now, open }
    }
}

/// The requests to which two rules may respond in different ticks.
fn racing(p: &Protocol, role: RoleId) -> impl Iterator<Item = RelId> {
    (0..p.relations.len() as u32).map(RelId).filter(move |rel| {
        let RelationKind::Request(request) = &p.relation(*rel).kind else { return false };
        let rules: Vec<&Rule> =
            p.rules_of(role).map(|(_, r)| r).filter(|r| r.head.relation() == Some(*rel)).collect();
        let at_once =
            |rule: &&Rule| atoms(&rule.body).iter().any(|(atom, _)| atom.rel == *rel && !atom.negated);
        rules.len() > 1 && (request.resend || !rules.iter().all(at_once))
    })
}

/// The types and values of a head that sends a message or a response.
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
