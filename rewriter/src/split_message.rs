//! Splits a message by the guards of its readers, so that a later step can separate them.
//!
//! ```text
//! preempted(p) <= vote(b, p), if b < p;      becomes   preempted(p) <= vote_2(b, p), if b < p;
//! accepts(b)   <= vote(b, p), if b >= p;               (unchanged)
//! vote(b, p) @ to <~ body;                             vote(b, p)   @ to <~ body, if !(b < p);
//!                                                      vote_2(b, p) @ to <~ body, if b < p;
//! ```
//!
//! **Precondition.**
//!
//! | item | requires |
//! |---|---|
//! | `plain` | the message is neither `ordered` nor `logged`, and each reader has one positive atom of it |
//! | `guard` | the moved readers all test one comparison of the message's columns that cannot fail, and all others test the opposite |
//! | `sender` | each sending rule implies the comparison or its opposite; or it generates no value, and has variables in these columns |
//! | `block` | an `on` block with readers of both kinds shares no value, and is not all-or-nothing; a sender's arithmetic still cancels its block |
//!
//! **Argument.** Each message is still sent as often as before, under one of two names. The readers that no longer see it did not
//! match it.

use crate::Moved;
use crate::analysis::{Violation, rust, walk};
use crate::obligations::Effects;
use crate::routing::{closed, spaced};
use crate::split::{finish, plain};
use crate::typed_literals::with_type;
use crate::verdict::{Evidence, Item, Justification, Outcome, Rewritten};
use anabranch_lang::effects::guards::{COLUMN, Comparison, Guards};
use anabranch_lang::expr;
use anabranch_lang::fresh::Names;
use anabranch_lang::ir::{
    Atom, Column, Expr, Head, Literal, Pattern, Protocol, RelId, Relation, RelationKind, RoleId, Rule,
    RuleId, Tokens, Var, Version,
};
use anabranch_lang::strata::fallible_prefix_exprs;
use anabranch_lang::substitute::{Values, substitute_all};
use std::collections::BTreeSet;

/// The rewrite's name in precondition items and plans.
pub(crate) const NAME: &str = "split_message";

/// The arguments of the step.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SplitMessage {
    /// The role that receives the message.
    pub role: String,
    /// The message.
    pub message: String,
    /// The name of the new message.
    pub into: String,
    /// The heads of the rules that read the new message.
    pub heads: Vec<Moved>,
}

impl SplitMessage {
    /// Lets the rules with these heads read the new message `into`.
    pub fn new(role: &str, message: &str, into: &str, heads: Vec<Moved>) -> SplitMessage {
        SplitMessage { role: role.into(), message: message.into(), into: into.into(), heads }
    }
}

/// Splits a message.
pub fn split_message(p: &Protocol, step: &SplitMessage) -> Outcome {
    let done = Division::of(p, step).and_then(|division| Ok((division.apply(p, step)?, division)));
    let (protocol, division) = done.map_err(|why| why.refuse(NAME))?;
    let names =
        p.relation(division.message).columns.iter().map(|column| Tokens::name(&column.name).stream().clone());
    let guard = division.condition(names, true).map_or(String::new(), |guard| spaced(guard.tokens.stream()));
    let evidence = Evidence {
        item: Item { rewrite: NAME, name: "guard" },
        because: format!("every reader of `{}` tests `{guard}` or its opposite", step.message),
        rules: division.moved.into_iter().collect(),
    };
    let title =
        format!("{NAME}: `{}` to {} is sent as `{}` if `{guard}`", step.message, step.role, step.into);
    Ok(Rewritten {
        protocol,
        justification: Justification { title, established: vec![evidence], ..Justification::default() },
        queued_inputs: Vec::new(),
    })
}

/// For each message of a role that can be split, the step that moves the readers with the lower total `weight`.
pub fn candidates(p: &Protocol, role: RoleId, weight: impl Fn(RuleId) -> f64) -> Vec<SplitMessage> {
    let messages = (0..)
        .map(RelId)
        .zip(&p.relations)
        .filter(|(_, r)| r.role == Some(role) && r.kind == RelationKind::Message);
    let candidate = |(message, relation): (RelId, &Relation)| {
        let readers = readers(p, message).ok()?;
        let sides = readers
            .iter()
            .flat_map(|(_, guards)| &guards.comparisons)
            .filter_map(|guard| side(&readers, guard));
        let total = |side: &BTreeSet<RuleId>| side.iter().map(|id| weight(*id)).sum::<f64>();
        let lighter = sides.min_by(|a, b| total(a).total_cmp(&total(b)))?;
        let heads = lighter.iter().map(|id| moved(p, *id)).collect::<Option<_>>()?;
        let into = Names::of(p).declare(&relation.name);
        Some(SplitMessage::new(&p.role(role).name, &relation.name, &into, heads))
    };
    messages.filter_map(candidate).collect()
}

/// How a plan names exactly this rule.
fn moved(p: &Protocol, id: RuleId) -> Option<Moved> {
    let head = |rule: &Rule| Some(p.relation(rule.head.relation()?).name.split('.').next()?.to_owned());
    let rule = &p.rules[id.index()];
    let alike = Vec::from_iter(
        p.rules_of(rule.role).filter(|(_, other)| head(other) == head(rule)).map(|(id, _)| id),
    );
    Some(Moved {
        head: head(rule)?,
        rule: alike.iter().position(|other| *other == id).filter(|_| alike.len() > 1),
    })
}

fn readers(p: &Protocol, message: RelId) -> Result<Vec<(RuleId, Guards)>, Violation> {
    let relation = p.relation(message);
    if relation.delivery.ordered
        || relation.delivery.logged
        || relation.delivery.sealed
        || relation.call.is_some()
    {
        let text = format!("`{}` is `ordered`, `logged` or the result of a call", relation.name);
        return Err(Violation::new("plain", relation.place, text).help("leave this step out"));
    }
    let reader = |id: RuleId| {
        let rule = &p.rules[id.index()];
        let mentions = Vec::from_iter(walk::mentions(rule).into_iter().filter(|m| m.rel == message));
        match mentions[..] {
            [walk::Mention { atom: Some(atom), .. }] if !atom.negated => {
                Ok((id, Guards::of_atom(p, &rule.body, atom)))
            }
            _ => Err(Violation::new(
                "plain",
                rule.place,
                format!("this rule reads more of `{}` than one row", relation.name),
            )
            .help("derive an event under the guard, and read that event here")),
        }
    };
    walk::readers(p, message)
        .into_iter()
        .filter(|id| p.rules[id.index()].head != Head::Nothing)
        .map(reader)
        .collect()
}

/// The readers that test a guard, if any sender can evaluate it, and all other readers test its opposite.
fn side(readers: &[(RuleId, Guards)], guard: &Comparison) -> Option<BTreeSet<RuleId>> {
    let e = closed(&guard.text())?;
    let is_known =
        |name: &expr::Free| name.ident.to_string().starts_with(COLUMN) || expr::is_constant(&name.ident);
    let is_total = rust::fails(&e).is_none() && !rust::may_stop(&e);
    let (with, without): (Vec<_>, Vec<_>) = readers.iter().partition(|(_, guards)| guards.implies(guard));
    let divides = !without.is_empty() && without.iter().all(|(_, guards)| guards.contradicts(guard));
    (divides && is_total && expr::free(e.tokens.expr()?).iter().all(is_known))
        .then(|| with.iter().map(|(id, _)| *id).collect())
}

/// A message, with the readers that move to the new one.
struct Division {
    message: RelId,
    moved: BTreeSet<RuleId>,
    /// The condition that rows of the new message satisfy.
    guard: Comparison,
}

impl Division {
    fn of(p: &Protocol, step: &SplitMessage) -> Result<Division, Violation> {
        let is_it = |r: &Relation| {
            r.kind == RelationKind::Message
                && r.name == step.message
                && r.role.is_some_and(|role| p.role(role).name == step.role)
        };
        let Some(message) = p.relations.iter().position(is_it).map(|index| RelId(index as u32)) else {
            let text = format!("`{}` receives no message `{}`", step.role, step.message);
            return Err(Violation::new("cut", p.place, text).help("`role` is the receiver of `message`"));
        };
        let (readers, place) = (readers(p, message)?, p.relation(message).place);
        let is_named = |id: &RuleId| {
            let names = |own: Moved| {
                step.heads
                    .iter()
                    .any(|h| h.head == own.head && h.rule.is_none_or(|n| n == own.rule.unwrap_or(0)))
            };
            moved(p, *id).is_some_and(names)
        };
        let moved: BTreeSet<RuleId> = readers.iter().map(|(id, _)| *id).filter(is_named).collect();
        let mut guards = readers.iter().flat_map(|(_, guards)| &guards.comparisons);
        match guards.find(|guard| side(&readers, guard).as_ref() == Some(&moved)) {
            Some(guard) => Ok(Division { message, guard: guard.clone(), moved }),
            None => Err(Violation::new("guard", place, format!("no guard separates the readers of `{}` as `move` does", step.message))
                .help("let the moved rules test a comparison of the message's own columns, without arithmetic or calls, and let all others test the opposite")),
        }
    }

    /// The guard, or its negation, over these values of the columns.
    fn condition(
        &self,
        columns: impl Iterator<Item = proc_macro2::TokenStream>,
        holds: bool,
    ) -> Option<Expr> {
        let values: Values =
            columns.enumerate().map(|(index, value)| (format!("{COLUMN}{index}"), value)).collect();
        let guard = substitute_all(&self.guard.text().parse().ok()?, &values)?;
        closed(&if holds { guard.to_string() } else { format!("!({guard})") })
    }

    fn apply(&self, p: &Protocol, step: &SplitMessage) -> Result<Protocol, Violation> {
        let (relation, effects) = (p.relation(self.message), Effects::of(p));
        if !Names::of(p).is_free(&step.into) {
            let text = format!("`{}` is not available as the name of a message", step.into);
            return Err(Violation::new("cut", relation.place, text).help("choose another name for `into`"));
        }
        let (mut out, new) = (p.clone(), RelId(p.relations.len() as u32));
        out.relations.push(Relation { name: step.into.clone(), docs: Vec::new(), ..relation.clone() });
        for id in &self.moved {
            let rule = &p.rules[id.index()];
            let in_prefix = |(_, prefix): &(_, usize)| {
                walk::body_mentions(&rule.body[..*prefix]).iter().any(|m| m.rel == self.message)
            };
            let members = Vec::from_iter(walk::ids(p).filter(|other| p.rules[other.index()].on == rule.on));
            if rule.on.filter(in_prefix).is_some() && !members.iter().all(|other| self.moved.contains(other))
            {
                if effects[id.index()].whole.or(effects[id.index()].shares).is_some() {
                    return Err(Violation::new(
                        "block",
                        rule.place,
                        "the rules of this `on` block share a generated value, or fire all or nothing",
                    )
                    .help("write a block for each guard"));
                }
                members.iter().for_each(|other| out.rules[other.index()].on = None);
            }
            walk::rename_in(&mut out.rules[id.index()].body, &mut |rel| {
                *rel = if *rel == self.message { new } else { *rel }
            });
        }
        for id in walk::writers(p, self.message).into_iter().rev() {
            let mut copy = out.rules[id.index()].clone();
            let Head::Send { rel, args, .. } = &mut copy.head else { continue };
            *rel = new;
            let guards = Guards::of_head(&out, &copy.body, args);
            if guards.implies(&self.guard) {
                out.rules[id.index()] = copy;
            } else if !guards.contradicts(&self.guard) {
                let [with, without] = self.at_sender(p, &effects[id.index()], args)?;
                out.rules[id.index()].body.push(Literal::If(without));
                copy.body.push(Literal::If(with));
                let cancels = |rule: &Rule| fallible_prefix_exprs(rule).len();
                if effects[id.index()].whole.is_some() && cancels(&copy) != cancels(&p.rules[id.index()]) {
                    return Err(Violation::new("block", copy.place, "behind the guard, an arithmetic error in this rule would no longer cancel its `on` block")
                        .help("calculate it before the brace: `on .., let rest = have - n {`"));
                }
                crate::naming::insert(&mut out, id.index() + 1, Rule { docs: Vec::new(), ..copy });
            }
        }
        finish(&out)
    }

    /// The guard and its negation, over the arguments of a sending rule.
    fn at_sender(&self, p: &Protocol, sender: &Effects<'_>, args: &[Expr]) -> Result<[Expr; 2], Violation> {
        let value = |(e, column): (&Expr, &Column)| match e.tokens.expr() {
            _ if e.var.is_some() || e.tokens == Tokens::name("me") => Some(e.tokens.stream().clone()),
            Some(literal @ syn::Expr::Lit(_)) => with_type(p, literal, &column.ty),
            _ => None,
        };
        // A column whose value cannot be substituted keeps its placeholder.
        let values = Vec::from_iter(args.iter().zip(&p.relation(self.message).columns).map(value));
        let values =
            || values.iter().map(|value| value.clone().unwrap_or(Tokens::name(COLUMN).stream().clone()));
        let generates =
            sender.generates_value.is_some() || sender.numbers.is_some() || !sender.choice_types.is_empty();
        let has_placeholder =
            |e: &Expr| rust::words(e.tokens.stream()).iter().any(|word| word.starts_with(COLUMN));
        match [true, false].map(|holds| self.condition(values(), holds)) {
            [Some(with), Some(without)] if !generates && !has_placeholder(&with) => Ok([with, without]),
            _ => Err(Violation::new(
                "sender",
                sender.rule.place,
                "this rule generates a value, or computes a column that the guard tests",
            )
            .here("it would be evaluated once for each of the two messages")
            .help("derive the message's row in an event, and send it from there")),
        }
    }
}

/// For validation: the result of the step, with both messages travelling under the original's name. Each is dropped at its sender, and
/// hidden from its readers, unless it satisfies its side of the guard.
pub(crate) fn rejoined(before: &Protocol, after: &Protocol, step: &SplitMessage) -> Option<Protocol> {
    let division = Division::of(before, step).ok()?;
    let find =
        |name: &str| after.relations.iter().position(|r| r.kind == RelationKind::Message && r.name == name);
    let [old, new] = [find(&step.message)?, find(&step.into)?].map(|index| RelId(index as u32));
    let (mut out, mut names, relation) = (after.clone(), Names::of(after), after.relation(old));
    let (receiver, place) = (relation.role?, relation.place);
    let address = Column {
        name: names.fresh("to"),
        ty: Tokens::name(&after.role(after.family(receiver)).name),
        lattice: None,
        first: None,
        place,
    };
    let mut columns = [&relation.columns[..], &[address]].concat();
    let variables = names.columns(&columns);
    columns.iter_mut().zip(&variables).for_each(|(column, name)| column.name.clone_from(name));
    let width = relation.columns.len();
    let exprs = Vec::from_iter(variables.iter().map(|name| Expr::variable(name, place)));
    for (side, holds) in [(old, false), (new, true)] {
        let guard = Literal::If(
            division.condition(variables.iter().map(|name| Tokens::name(name).stream().clone()), holds)?,
        );
        let guarded = |role, head, rel, width: usize| {
            let args = variables[..width]
                .iter()
                .map(|name| Pattern::Var(Var { name: name.clone(), place }))
                .collect();
            let atom =
                Literal::Atom(Atom { rel, version: Version::Now, negated: false, args, at: None, place });
            Rule { role, head, body: vec![atom, guard.clone()], on: None, docs: Vec::new(), place }
        };
        let mut event = |out: &mut Protocol, role, width: usize| {
            out.relations.push(plain(
                &names.fresh("rejoined"),
                Some(role),
                RelationKind::Event,
                columns[..width].to_vec(),
                place,
            ));
            RelId(out.relations.len() as u32 - 1)
        };
        let arrived = event(&mut out, receiver, width);
        for id in walk::readers(after, side) {
            walk::rename_in(&mut out.rules[id.index()].body, &mut |rel| {
                *rel = if *rel == side { arrived } else { *rel }
            });
        }
        out.rules.push(guarded(
            receiver,
            Head::Now { rel: arrived, args: exprs[..width].to_vec() },
            old,
            width,
        ));
        for id in walk::writers(after, side) {
            let Rule { role, head: Head::Send { args, to, .. }, .. } = &after.rules[id.index()] else {
                continue;
            };
            let sent = event(&mut out, *role, width + 1);
            out.rules[id.index()].head =
                Head::Now { rel: sent, args: [&args[..], std::slice::from_ref(to)].concat() };
            let head = Head::Send { rel: old, args: exprs[..width].to_vec(), to: exprs[width].clone() };
            out.rules.push(guarded(*role, head, sent, width + 1));
        }
    }
    finish(&out).ok()
}
