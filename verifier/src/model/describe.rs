//! Describes runs as text.

use super::{Move, World};
use crate::engine::Row;
use anabranch_core::value::Value;
use anabranch_lang::ir::{Call, RelId};
use std::fmt::Write;

impl World {
    /// Formats a value, with role names in addresses.
    pub fn show(&self, value: &Value) -> String {
        value.named(&self.system.protocol.roles.iter().map(|role| &*role.name).collect::<Vec<_>>())
    }

    pub(crate) fn show_row(&self, rel: RelId, row: &Row) -> String {
        let p = &self.system.protocol;
        let (relation, roles) = (p.relation(rel), Vec::from_iter(p.roles.iter().map(|role| &*role.name)));
        let show = |(at, value): (usize, &Value)| {
            let schema = relation
                .columns
                .get(at)
                .and_then(|column| self.system.schemas.get(&column.ty.stream().to_string()));
            let fitting = schema.filter(|schema| schema.encode(value, &mut Vec::new()).is_ok());
            fitting.map_or_else(|| value.named(&roles), |schema| schema.print(value, &roles))
        };
        format!("{}({})", relation.name, Vec::from_iter(row.iter().enumerate().map(show)).join(", "))
    }

    fn show_fact(&self, fact: u32) -> String {
        let fact = self.facts.get(fact);
        self.show_row(fact.rel, &fact.row)
    }

    /// Lists the nodes' rows after `moves`, a few for each relation. Returns an empty string if a move fails.
    pub(crate) fn rows_after(&mut self, moves: &[Move]) -> String {
        const SHOWN: usize = 8;
        let first = self.first();
        let Some(state) = moves.iter().try_fold(first, |state, chosen| self.make(&state, chosen)?.state.ok())
        else {
            return String::new();
        };
        let mut out = String::new();
        for key in state.locals.iter().map(|local| self.locals.key(*local)).filter(|key| !key.rows.is_empty())
        {
            let mut seen = vec![0; self.system.protocol.relations.len()];
            let shown = key.rows.iter().filter(|row| {
                let seen = &mut seen[self.facts.get(**row).rel.index()];
                *seen += 1;
                *seen <= SHOWN
            });
            let mut rows: Vec<String> = shown.map(|row| self.show_fact(*row)).collect();
            let more = key.rows.len() - rows.len();
            rows.extend((more > 0).then(|| format!("and {more} more")));
            let _ = writeln!(out, "then {} has {}", self.system.node_name(key.node), rows.join(", "));
        }
        out
    }

    /// Describes `moves` step by step, starting from the initial state.
    pub fn describe_moves(&mut self, moves: &[Move]) -> String {
        let mut out = String::new();
        let mut state = self.first();
        for (i, chosen) in moves.iter().enumerate() {
            let _ = write!(out, "{:3}. ", i + 1);
            match chosen {
                Move::Tick { node, flights, fired, crash, .. } => {
                    let name = self.system.node_name(*node);
                    let taken = flights.iter().map(|f| self.show_fact(self.messages.get(f.message).fact));
                    let fires = fired.iter().map(|f| format!("timer {}", self.show_fact(*f)));
                    let all: Vec<String> = taken.chain(fires).collect();
                    let what = if all.is_empty() {
                        "starts".to_string()
                    } else {
                        format!("receives {}", all.join(", "))
                    };
                    let _ = write!(out, "{name} {what}");
                    if let Some(k) = crash {
                        let _ = write!(
                            out,
                            " and crashes after tick {}, which may lose what it sends and answers",
                            k + 1
                        );
                    }
                    let _ = writeln!(out);
                }
                Move::Crash { node, lost } => {
                    let name = self.system.node_name(*node);
                    let lost = if *lost == 0 { "" } else { ", and responses in flight are lost" };
                    let _ = writeln!(out, "{name} crashes and restarts{lost}");
                }
                Move::GiveUp { client } => {
                    let _ = writeln!(out, "client.{client} times out: the outcome is unknown");
                }
                Move::Pause => {
                    let _ = writeln!(out, "{} ms pass", self.scope.pause);
                }
                Move::AskAgain { client, to } => {
                    let _ = writeln!(out, "client.{client} retries at {}", self.system.node_name(*to));
                }
            }
            let Some(moved) = self.make(&state, chosen) else {
                let _ = writeln!(out, "     which is not possible in that state");
                return out;
            };
            if let Some(step) = &moved.step {
                let ticks = match chosen {
                    Move::Tick { crash: Some(k), .. } => *k as usize + 1,
                    _ => step.ticks.len(),
                };
                for tick in &step.ticks[..ticks.min(step.ticks.len())] {
                    for flight in &tick.sent {
                        let message = *self.messages.get(flight.message);
                        let (fact, to) = (self.show_fact(message.fact), self.system.node_name(message.to));
                        let _ = match self.system.protocol.relation(self.facts.get(message.fact).rel).call {
                            Some(Call::Gone) => continue,
                            Some(_) => {
                                writeln!(out, "       makes an external call, which will return {fact}")
                            }
                            None if flight.risk => writeln!(out, "       sends {fact} to {to} again"),
                            None => writeln!(out, "       sends {fact} to {to}"),
                        };
                    }
                    for (client, attempt, answer) in &tick.answered {
                        let given = self.answers.get(*answer);
                        let values: Vec<String> = given.values.iter().map(|v| self.show(v)).collect();
                        let verb = if given.refused { "refuses" } else { "answers" };
                        let req = self.system.req(*client as usize, *attempt);
                        let _ = writeln!(
                            out,
                            "       {verb} {req:?} of client.{client}: {}",
                            if values.is_empty() { "done".into() } else { values.join(", ") }
                        );
                    }
                    for (client, _, to) in &tick.redirected {
                        let _ = writeln!(out, "       redirects client.{client} to instance {to}");
                    }
                }
            }
            if let (Move::Crash { .. }, Ok(next)) = (chosen, &moved.state) {
                for flight in state.net.iter().filter(|flight| !flight.risk && !next.net.contains(flight)) {
                    let message = *self.messages.get(flight.message);
                    let (fact, to) = (self.show_fact(message.fact), self.system.node_name(message.to));
                    let _ = writeln!(out, "       which may lose {fact} to {to}");
                }
            }
            match moved.state {
                Ok(next) => state = next,
                Err(message) => {
                    let _ = writeln!(out, "       and fails: {message}");
                    return out;
                }
            }
        }
        out
    }
}
