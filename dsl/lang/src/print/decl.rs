//! Prints declarations as tokens.

use super::rule::{bracketed, call, commas, fixed};
use crate::ir::{
    Call, Column, Constant, Delay, Delivery, Lattice, Literal, Machine, Param, Pattern, Relation,
    RelationKind, Request, Role, Routing, Schedule, Timer,
};
use crate::token::lex::{Tok, from_stream};

pub(super) fn column(column: &Column) -> Vec<Tok> {
    let mut out = fixed(&column.name);
    out.extend(fixed(":"));
    let lattice = match column.lattice {
        None => "",
        Some(Lattice::Max) => "Max<",
        Some(Lattice::Min) => "Min<",
    };
    out.extend(fixed(lattice));
    out.extend(from_stream(column.ty.stream()));
    out.extend(fixed(if column.lattice.is_some() { ">" } else { "" }));
    out.extend(column.first.iter().flat_map(assigned));
    out
}

/// `= value`
fn assigned(value: &Constant) -> Vec<Tok> {
    let mut out = fixed("=");
    out.extend(match value {
        Constant::Millis(n) => millis(*n),
        Constant::Rust(tokens) => from_stream(tokens.stream()),
    });
    out
}

fn columns(columns: &[Column]) -> Vec<Tok> {
    commas(columns.iter().map(column))
}

/// The columns of a relation, with `=>` after the key. A key that lattice columns imply is omitted.
fn keyed(relation: &Relation) -> Vec<Tok> {
    let all = &relation.columns;
    let key = relation.key.filter(|k| !(all[*k..].iter().all(|c| c.lattice.is_some())));
    let Some(key) = key else { return columns(all) };
    let mut out = columns(&all[..key]);
    out.extend(fixed("=>"));
    out.extend(columns(&all[key..]));
    out
}

pub(super) fn millis(n: u64) -> Vec<Tok> {
    let units = [(3_600_000, "h"), (60_000, "min"), (1000, "s")];
    let unit = units.iter().find(|(scale, _)| n > 0 && n.is_multiple_of(*scale));
    fixed(&unit.map_or_else(|| format!("{n}ms"), |(scale, unit)| format!("{}{unit}", n / scale)))
}

impl super::Printer<'_> {
    fn schedule(&self, timer: &Timer) -> Vec<Tok> {
        let of = |column: &str, literal: &Literal| match literal {
            Literal::Let(Pattern::Var(v), e) if v.name == column => Some(self.expr(e)),
            _ => None,
        };
        let delay = |word: &str, delay: &Delay| {
            let mut out = fixed(word);
            out.extend(match delay {
                Delay::Millis(n) => millis(*n),
                Delay::Param(name) => fixed(name),
                Delay::Column(column) => {
                    timer.parts().1.iter().find_map(|l| of(column, l)).unwrap_or_default()
                }
            });
            out
        };
        let (mut out, jitter) = match &timer.schedule {
            Schedule::After { delay: d, jitter } => (delay("after", d), jitter),
            Schedule::Every { from, to, jitter } => {
                let mut out = delay("every", from);
                out.extend(to.iter().flat_map(|to| delay("..", to)));
                (out, jitter)
            }
        };
        out.extend(jitter.iter().flat_map(|j| delay("jitter", j)));
        out
    }

    pub(super) fn role(&self, role: &Role) -> Vec<Tok> {
        let mut out = format!("role {}", role.name);
        if let Some(whole) = role.part_of {
            out += &format!(" of {}", self.ir.role(whole).name);
        }
        let words = [
            (role.partitioned && !self.ir.is_sharded(), "partitioned"),
            (role.shares_fate, "shares fate"),
            (role.held, "held"),
            (role.sequencer, "sequencer"),
        ];
        for (_, word) in words.iter().filter(|(is_set, _)| *is_set) {
            out += &format!(", {word}");
        }
        fixed(&out)
    }

    /// `routed ..`.
    fn routing(&self, relation: &Relation) -> Vec<Tok> {
        let (words, e) = match &relation.routing {
            None => return Vec::new(),
            Some(Routing::All) => return fixed("routed to all"),
            Some(Routing::Own) => return fixed("routed to partition"),
            Some(Routing::By(e)) => ("routed by", e),
            Some(Routing::To(e)) => ("routed to", e),
        };
        let mut out = fixed(words);
        out.extend(self.expr(e));
        out
    }

    /// `, once`, `, ordered` and so on.
    fn delivery(relation: &Relation) -> Vec<Tok> {
        let Delivery { once, ordered, logged, sealed } = relation.delivery;
        let words = [(once, "once"), (ordered, "ordered"), (logged, "logged"), (sealed, "sealed")];
        words.iter().filter(|(is_set, _)| *is_set).flat_map(|(_, word)| fixed(&format!(", {word}"))).collect()
    }

    pub(super) fn param(&self, param: &Param) -> Vec<Tok> {
        let mut out = fixed(&format!("{}param {}:", if param.agreed { "agreed " } else { "" }, param.name));
        out.extend(from_stream(param.ty.stream()));
        out.extend(param.default.iter().flat_map(assigned));
        out
    }

    /// `message …`, `request …` or `call …`; `None` for other relations.
    pub(super) fn communication(&self, relation: &Relation) -> Option<Vec<Tok>> {
        let role = &self.ir.role(relation.role?).name;
        match relation.call {
            None => {}
            Some(Call::Made) => return Some(self.call(relation, role)),
            Some(Call::Done | Call::Failed | Call::Gone) => return None,
        }
        match &relation.kind {
            RelationKind::Message => {
                let mut out = fixed("message");
                out.extend(call(&relation.name, keyed(relation)));
                out.extend(fixed(&format!("to {role}")));
                out.extend(self.routing(relation));
                out.extend(Self::delivery(relation));
                Some(out)
            }
            RelationKind::Request(request) => Some(self.request(relation, request, role)),
            _ => None,
        }
    }

    fn call(&self, relation: &Relation, role: &str) -> Vec<Tok> {
        let mut out = fixed("call");
        out.extend(call(&relation.name, keyed(relation)));
        out.extend(fixed("->"));
        // `done` repeats the key before the results.
        let key = relation.key.unwrap_or(relation.columns.len());
        let done = self.ir.of_call(relation, Call::Done).map(|rel| self.ir.relation(rel));
        let results = done.and_then(|done| done.columns.get(key..)).unwrap_or_default();
        out.extend(bracketed("(", columns(results), ")"));
        out.extend(fixed(&format!("at {role}")));
        out
    }

    fn request(&self, relation: &Relation, request: &Request, role: &str) -> Vec<Tok> {
        let mut out = fixed("request");
        // The first column is the implicit `Req`.
        out.extend(call(&relation.name, columns(&relation.columns[1..])));
        out.extend(fixed("->"));
        out.extend(bracketed("(", columns(&request.reply), ")"));
        if let Some(error) = &request.error {
            out.extend(fixed("else"));
            out.extend(from_stream(error.stream()));
        }
        out.extend(fixed(&format!("at {role}")));
        if let Some(by) = request.by {
            out.extend(fixed(&format!("by {}", relation.columns[by].name)));
        }
        out.extend(self.routing(relation));
        if request.resend {
            out.extend(fixed(", resend"));
        }
        if request.early {
            out.extend(fixed(", early"));
        }
        out
    }

    /// The qualifiers before the relation's keyword, such as `durable`.
    pub(super) fn qualifiers(relation: &Relation) -> String {
        let words =
            [(relation.durable, "durable"), (relation.ghost, "ghost"), (relation.replicated, "replicated")];
        let present: Vec<&str> = words.iter().filter(|(is_set, _)| *is_set).map(|(_, word)| *word).collect();
        present.join(" ")
    }

    /// The keyword that declares a relation of a role. `None` for other kinds of relation.
    pub(super) fn keyword(relation: &Relation) -> Option<&'static str> {
        match relation.kind {
            RelationKind::Event => Some("event"),
            RelationKind::Table => Some("table"),
            RelationKind::Var(_) => Some("var"),
            RelationKind::View => Some("view"),
            RelationKind::Timer(_) => Some("timer"),
            _ => None,
        }
    }

    /// The separate declaration of a relation of a role. `None` for implicit and global relations.
    pub(super) fn local(&self, relation: &Relation) -> Option<Vec<Tok>> {
        let mut out = fixed(&Self::qualifiers(relation));
        match &relation.kind {
            RelationKind::MachineFeed(id) => {
                return Some(self.machine(&self.ir.machines[id.index()], relation));
            }
            RelationKind::Var(first) => {
                out.extend(fixed("var"));
                out.extend(call(&relation.name, columns(&relation.columns)));
                out.extend(self.routing(relation));
                if let Some(first) = first {
                    out.extend(fixed("="));
                    out.extend(self.expr(first));
                }
            }
            RelationKind::Timer(timer) => {
                out.extend(fixed("timer"));
                out.extend(match &relation.columns[..relation.named()] {
                    [] => fixed(&relation.name),
                    named => call(&relation.name, columns(named)),
                });
                out.extend(self.schedule(timer));
                if let (rows @ [_, ..], _) = timer.parts() {
                    out.extend(fixed("while"));
                    out.extend(self.body(rows));
                }
            }
            _ => {
                out.extend(fixed(Self::keyword(relation)?));
                out.extend(call(&relation.name, keyed(relation)));
                out.extend(self.routing(relation));
                for (at, equation) in relation.equations.iter().enumerate() {
                    out.extend(fixed(if at == 0 { "where" } else { "," }));
                    out.extend(self.expr(equation));
                }
            }
        }
        Some(out)
    }

    fn machine(&self, machine: &Machine, feed: &Relation) -> Vec<Tok> {
        let words = [(machine.durable, "durable"), (machine.replicated, "replicated"), (true, "machine")];
        let mut out =
            Vec::from_iter(words.iter().filter(|(is_set, _)| *is_set).flat_map(|(_, word)| fixed(word)));
        out.extend(call(&machine.name, columns(&feed.columns)));
        out.extend(fixed("->"));
        // `done` repeats the slot before the state machine's output.
        let done = &self.ir.relation(machine.done).columns;
        out.extend(bracketed("(", columns(&done[1..]), ")"));
        out.extend(fixed("="));
        out.extend(from_stream(machine.implementation.stream()));
        out
    }
}
