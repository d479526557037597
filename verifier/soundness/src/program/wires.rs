//! Generates programs of a few rules, combined by the types of their columns.
//!
//! Clients call `node`, which derives events, keeps tables and sends to `peer`. The peer counts and stores its
//! messages, reports to clients, and may respond with its count. So duplicated or reordered messages are observable.
//! Rules with one head are often near copies of each other, and then derive the same fact in one tick or in two.

use super::{Source, column};
use anabranch_verifier::random::Rng;

/// The type of a column.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Ty {
    /// The identity of a request, by its number.
    Req(usize),
    /// A number, used for both keys and values.
    Number,
}

/// A relation that rules read.
#[derive(Clone, Debug)]
struct Sig {
    name: String,
    columns: Vec<Ty>,
    /// An event, and not a table.
    event: bool,
}

/// A rule in parts.
#[derive(Clone, Debug)]
struct Rule {
    head: String,
    args: Vec<String>,
    /// The operator, preceded by the receiver for messages.
    op: String,
    body: Vec<String>,
}

impl Rule {
    fn text(&self) -> String {
        format!("{}({}){} {};", self.head, self.args.join(", "), self.op, self.body.join(", "))
    }
}

struct Maker<'d> {
    d: &'d mut Rng,
    /// Names of variables that hold numbers.
    numbers: [&'static str; 3],
    /// Names of columns that hold numbers.
    columns: [&'static str; 2],
    constants: Vec<u64>,
    param: Option<&'static str>,
    frame: Vec<String>,
    node: Vec<String>,
    relations: Vec<Sig>,
}

/// Generates a program.
pub fn program(d: &mut Rng) -> Source {
    let first = column(d, "k");
    let second = match column(d, "v") {
        same if same == first => "w",
        other => other,
    };
    let numbers = *d.pick(&[["k", "v", "w"], ["k", "v", "w"], ["x0", "x1", "c1"], ["n", "i", "h0"]]);
    let param = match d.below(5) {
        0 => Some(*d.pick(&["limit", "x2", "c0", "q", "era", "least"])),
        _ => None,
    };
    let constant = d.within(1, 6) as u64;
    let mut maker = Maker {
        d,
        numbers,
        columns: [first, second],
        constants: vec![constant],
        param,
        frame: Vec::new(),
        node: Vec::new(),
        relations: Vec::new(),
    };
    maker.program()
}

impl Maker<'_> {
    fn program(&mut self) -> Source {
        if let Some(param) = self.param {
            self.frame.push(format!("param {param}: u64 = {};", self.constants[0]));
        }
        let requests = self.d.within(1, 2);
        let mut calls = Vec::new();
        for q in 0..requests {
            let columns = vec![Ty::Number; if self.d.percent(25) { 2 } else { 1 }];
            let name = ["a", "b"][q].to_string();
            let resend = if self.d.percent(12) { ", resend" } else { "" };
            let declared = self.declared(&columns);
            self.frame.push(format!("request {name}({declared}) -> (n: u64) at node{resend};"));
            calls.push((name.clone(), columns.len()));
            let columns = [vec![Ty::Req(q)], columns].concat();
            self.relations.push(Sig { name, columns, event: true });
        }
        self.state();
        let outside = self.d.percent(12);
        if outside {
            self.frame.push("call far(k: u64) -> (n: u64) at node;".into());
            let columns = vec![Ty::Number, Ty::Number];
            self.relations.push(Sig { name: "far.done".into(), columns, event: true });
        }
        for i in 0..self.d.within(1, 3) {
            self.event(i);
        }
        let answers = self.d.percent(40);
        let peer = self.sends(answers);
        for q in 0..requests {
            self.answers(q, answers);
        }
        if outside {
            self.outside();
        }
        let sizes = self.extras(&mut calls);
        if !peer.is_empty() {
            calls.push(("get".into(), 0));
        }
        // Near the constants, and few.
        let c = self.constants[0];
        let mut values = vec![1, c, c + 1];
        values.extend(c.checked_sub(1).filter(|v| *v > 0));
        values.sort_unstable();
        values.dedup();
        while values.len() > 3 {
            let out = self.d.below(values.len());
            values.remove(out);
        }
        let mut node = std::mem::take(&mut self.node);
        let mut seen = std::collections::BTreeSet::new();
        node.retain(|line| seen.insert(line.clone()));
        let roles = vec![("node", node), ("peer", peer)];
        Source { frame: std::mem::take(&mut self.frame), roles, calls, values, sizes }
    }

    fn declared(&self, columns: &[Ty]) -> String {
        let mut number = 0;
        let one = |ty: &Ty| match ty {
            Ty::Req(q) => format!("r{q}: Req"),
            Ty::Number => {
                number += 1;
                format!("{}: u64", self.columns.get(number - 1).unwrap_or(&"z"))
            }
        };
        columns.iter().map(one).collect::<Vec<_>>().join(", ")
    }

    /// Tables and variables, without their rules.
    fn state(&mut self) {
        for _ in 0..self.d.below(3) {
            let name = (*self.d.pick(&["seen", "base", "kept", "order", "step"])).to_string();
            if self.relations.iter().any(|r| r.name == name) {
                continue;
            }
            let mut columns = vec![Ty::Number];
            if self.d.percent(35) {
                columns.push(Ty::Number);
            } else if self.d.percent(25) {
                columns.insert(0, Ty::Req(0));
            }
            let durable = if self.d.percent(25) { "durable " } else { "" };
            let mut declared = self.declared(&columns);
            if columns.len() == 2 && self.d.percent(50) {
                declared = declared.replacen(", ", " => ", 1);
            }
            self.node.push(format!("{durable}table {name}({declared});"));
            self.relations.push(Sig { name, columns, event: false });
        }
    }

    /// Adds an event that is derived from existing relations.
    fn event(&mut self, i: usize) {
        let source = self.driver(None);
        let mut columns = Vec::new();
        if let Some(Ty::Req(q)) = source.columns.iter().find(|t| matches!(t, Ty::Req(_)))
            && self.d.percent(50)
        {
            columns.push(Ty::Req(*q));
        }
        columns.extend(vec![Ty::Number; if self.d.percent(25) { 2 } else { 1 }]);
        let to = Sig { name: format!("e{i}"), columns, event: true };
        let declared = self.declared(&to.columns);
        self.node.push(format!("event {}({declared});", to.name));
        let op = if self.d.percent(85) { " <=" } else { " <+" };
        let first = self.rule(&to, &source, op);
        self.add(&first);
        if self.d.percent(45) {
            let twin = self.twin(&first, &to);
            self.add(&twin);
        }
        self.relations.push(to);
    }

    fn add(&mut self, rule: &Rule) {
        self.node.push(rule.text());
    }

    /// Picks an event of `node`, which carries the `Req` of `request` if that is given.
    fn driver(&mut self, request: Option<usize>) -> Sig {
        let fits = |r: &&Sig| request.is_none_or(|q| r.columns.contains(&Ty::Req(q)));
        let events: Vec<Sig> = self.relations.iter().filter(|r| r.event).filter(fits).cloned().collect();
        let tables: Vec<Sig> = self.relations.iter().filter(|r| !r.event).filter(fits).cloned().collect();
        if !tables.is_empty() && self.d.percent(15) {
            let mut edge = self.d.pick(&tables).clone();
            edge.name = format!("new {}", edge.name);
            return edge;
        }
        self.d.pick(&events).clone()
    }

    /// An atom, with the variables that it binds.
    fn atom(&mut self, of: &Sig, bound: &mut Vec<(String, Ty)>, driver: bool) -> String {
        let mut args = Vec::new();
        for ty in &of.columns {
            let known: Vec<String> = bound.iter().filter(|(_, t)| t == ty).map(|(v, _)| v.clone()).collect();
            let name = match ty {
                Ty::Req(q) => format!("r{q}"),
                Ty::Number => {
                    let free = self.numbers.iter().find(|v| !bound.iter().any(|(b, _)| b == *v));
                    free.map_or("_".into(), |v| (*v).to_string())
                }
            };
            if !driver && !known.is_empty() && self.d.percent(80) {
                args.push(self.d.pick(&known).clone());
            } else if self.d.percent(if driver { 10 } else { 30 }) || known.contains(&name) {
                args.push("_".into());
            } else {
                if name != "_" {
                    bound.push((name.clone(), *ty));
                }
                args.push(name);
            }
        }
        format!("{}({})", of.name, args.join(", "))
    }

    fn number(&mut self, bound: &[(String, Ty)]) -> String {
        let known: Vec<&String> = bound.iter().filter(|(_, t)| *t == Ty::Number).map(|(v, _)| v).collect();
        if known.is_empty() || self.d.percent(6) {
            return self.constants[0].to_string();
        }
        let var = (*self.d.pick(&known)).clone();
        match self.d.below(36) {
            0..=2 => format!("{var} + 1"),
            3..=5 => format!("{var} % 2"),
            // These values change if the role is partitioned later.
            6 => "partition".into(),
            7 => "node.partitions()".into(),
            _ => var,
        }
    }

    /// An optional further literal for a body.
    fn more(&mut self, bound: &mut Vec<(String, Ty)>) -> Option<String> {
        let numbers: Vec<String> =
            bound.iter().filter(|(_, t)| *t == Ty::Number).map(|(v, _)| v.clone()).collect();
        let tables: Vec<Sig> = self.relations.iter().filter(|r| !r.event).cloned().collect();
        match self.d.below(10) {
            0..=2 if !numbers.is_empty() => {
                let (var, op) = (self.d.pick(&numbers).clone(), *self.d.pick(&[">", "<=", "==", "!="]));
                let against = match self.param {
                    Some(param) if self.d.percent(60) => param.to_string(),
                    _ => self.constants[0].to_string(),
                };
                Some(format!("if {var} {op} {against}"))
            }
            3..=5 if !tables.is_empty() => {
                let table = self.d.pick(&tables).clone();
                Some(match self.d.below(4) {
                    0 => {
                        let held = bound.len();
                        let atom = self.atom(&table, bound, false);
                        // A negated atom binds nothing.
                        let atom = bound[held..].iter().fold(atom, |atom, (var, _)| {
                            atom.replace(&format!("({var}"), "(_").replace(&format!(" {var}"), " _")
                        });
                        bound.truncate(held);
                        format!("!{atom}")
                    }
                    1 => format!("old {}", self.atom(&table, bound, false)),
                    _ => self.atom(&table, bound, false),
                })
            }
            _ => None,
        }
    }

    /// A rule for a relation, from an event.
    fn rule(&mut self, to: &Sig, source: &Sig, op: &str) -> Rule {
        let mut bound = Vec::new();
        let mut body = vec![self.atom(source, &mut bound, true)];
        body.extend(self.more(&mut bound));
        let args = to.columns.iter().map(|ty| match ty {
            Ty::Req(q) => {
                let name = format!("r{q}");
                // The driving event has the `Req`, but its atom may have omitted it.
                if !bound.iter().any(|(b, _)| *b == name) {
                    let place = source.columns.iter().position(|t| t == ty);
                    if let Some(place) = place {
                        body[0] = named(&body[0], place, &name);
                        bound.push((name.clone(), *ty));
                    }
                }
                name
            }
            Ty::Number => self.number(&bound),
        });
        let args = args.collect();
        // Keep the edge beside the state, or make it an edge of the join, so that either may arrive last.
        if let [edge, other] = &body[..]
            && let Some(edge) = edge.strip_prefix("new ")
            && !["!", "old ", "if "].iter().any(|start| other.starts_with(start))
            && self.d.percent(60)
        {
            body = vec![format!("new ({edge}, {other})")];
        }
        Rule { head: to.name.clone(), args, op: op.into(), body }
    }

    /// Another rule for the same head: a near copy, or an unrelated rule.
    fn twin(&mut self, rule: &Rule, to: &Sig) -> Rule {
        let mut twin = rule.clone();
        match self.d.below(6) {
            // The same columns, swapped.
            0 if twin.args.len() > 1 && to.columns.iter().all(|t| *t == Ty::Number) => twin.args.reverse(),
            // One more condition.
            1 => twin.body.push(format!("if {} > 0", self.constants[0])),
            2 if rule.op == " <=" => twin.op = " <+".into(),
            _ => {
                let request =
                    to.columns.iter().find_map(|t| if let Ty::Req(q) = t { Some(*q) } else { None });
                let source = self.driver(request);
                twin = self.rule(to, &source, &rule.op);
            }
        }
        twin
    }

    /// Messages to the peer, and the peer.
    fn sends(&mut self, answers: bool) -> Vec<String> {
        let wide = self.d.percent(25);
        let columns = vec![Ty::Number; if wide { 2 } else { 1 }];
        let to = Sig { name: "out".into(), columns, event: true };
        let once = if self.d.percent(15) { ", once" } else { "" };
        let declared = self.declared(&to.columns);
        self.frame.push(format!("message out({declared}) to peer{once};"));
        let source = self.driver(None);
        let mut rules = vec![self.rule(&to, &source, " <~")];
        if self.d.percent(60) {
            let mut twin = self.twin(&rules[0], &to);
            twin.op = " <~".into();
            rules.push(twin);
        }
        for mut rule in rules {
            match self.d.below(4) {
                0 => rule.body.insert(0, "peer(p)".into()),
                1 => rule.op = " @ peer.at(0) <~".into(),
                _ => rule.body.push("peer(p)".into()),
            }
            if rule.op == " <~" {
                rule.op = " @ p <~".into();
            }
            self.add(&rule);
        }
        // A table without a rule is empty: each gets one or two.
        let tables: Vec<Sig> = self.relations.iter().filter(|r| !r.event).cloned().collect();
        for table in tables {
            let request = table.columns.iter().find_map(|t| if let Ty::Req(q) = t { Some(*q) } else { None });
            let source = self.driver(request);
            let op = *self.d.pick(&[" <=", " <=", " <+"]);
            let rule = self.rule(&table, &source, op);
            self.add(&rule);
            if self.d.percent(25) {
                let source = self.driver(request);
                let gone = self.rule(&table, &source, " <-");
                self.add(&gone);
            }
        }
        let wild = if wide { "k, _" } else { "k" };
        let mut peer = vec!["var n(n: u64) = 0;".to_string(), "n(n + 1) <+ out(..), n(n);".into()];
        self.frame.push("request get() -> (n: u64) at peer;".into());
        if self.d.percent(25) {
            peer.push("var last(k: u64) = 0;".into());
            peer.push(format!("last(max(k)) <+ out({wild});"));
            peer.push("reply get(r, k) <~ get(r), last(k);".into());
        } else {
            peer.push("reply get(r, n) <~ get(r), n(n);".into());
        }
        if answers {
            self.frame.push("message back(k: u64, n: u64) to node;".into());
            peer.push(format!("back(k, n) @ p <~ out({wild}), n(n), node(p);"));
            let columns = vec![Ty::Number, Ty::Number];
            self.relations.push(Sig { name: "back".into(), columns, event: true });
        }
        peer
    }

    /// Adds the rules that respond to a request.
    fn answers(&mut self, q: usize, answers: bool) {
        let name = ["a", "b"][q];
        let to = Sig { name: format!("reply {name}"), columns: vec![Ty::Req(q), Ty::Number], event: true };
        if answers && self.d.percent(50) {
            // Respond once the peer has counted.
            self.node.push(format!("table held{q}(r{q}: Req, k: u64);"));
            let wild = if self.relations[q].columns.len() == 3 { ", _" } else { "" };
            self.node.push(format!("held{q}(r, k) <= {name}(r, k{wild});"));
            self.node.push(format!("reply {name}(r, n) <~ back(k, n), held{q}(r, k);"));
            return;
        }
        let source = if self.d.percent(40) { self.relations[q].clone() } else { self.driver(Some(q)) };
        let rule = self.rule(&to, &source, " <~");
        self.add(&rule);
        if self.d.percent(25) {
            let twin = self.twin(&rule, &to);
            self.node.push(Rule { op: " <~".into(), ..twin }.text());
        }
    }

    /// Adds an external call, and perhaps a client that waits for its result.
    fn outside(&mut self) {
        let source = self.driver(Some(0));
        let to = Sig { name: "far".into(), columns: vec![Ty::Number], event: true };
        let call = self.rule(&to, &source, " <~");
        self.add(&call);
        let failed = match self.d.below(3) {
            0 => "on far.failed(..) {}",
            1 => "reply a(r, 0) <~ far.failed(k, _), waits(r, k);",
            _ => "far(k + 1) <~ far.failed(k, _), if k < 3;",
        };
        let wild = if self.relations[0].columns.len() == 3 { ", _" } else { "" };
        if self.d.percent(60) || failed.starts_with("reply") {
            self.node.push("table waits(r: Req, k: u64);".into());
            self.node.push(format!("waits(r, k) <= a(r, k{wild});"));
            self.node.push("reply a(r, n) <~ far.done(k, n), waits(r, k);".into());
        }
        self.node.push(failed.into());
    }

    /// Adds an optional feature: shared ids, redirects, counters or aggregates.
    fn extras(&mut self, calls: &mut Vec<(String, usize)>) -> Vec<(&'static str, u32)> {
        let wild = if self.relations[0].columns.len() == 3 { ", _" } else { "" };
        match self.d.below(12) {
            // The same id is stored and sent.
            0 | 1 => {
                self.frame.push("request c(k: u64) -> (n: u64) at node;".into());
                self.frame.push("message ask(id: Id, k: u64) to peer;".into());
                self.frame.push("message told(id: Id, k: u64) to node;".into());
                self.node.push("table open(id: Id => r: Req);".into());
                self.node.push(
                    "on c(r, k), let id = unique() { open(id, r) <=; ask(id, k) @ p <~ peer(p); }".into(),
                );
                self.node.push("reply c(r, k) <~ told(id, k), open(id, r);".into());
                self.frame.push("at peer { told(id, k) @ p <~ ask(id, k), node(p); }".into());
                calls.push(("c".into(), 1));
                Vec::new()
            }
            // The peer redirects the request to another instance.
            2 => {
                self.frame.push("message tell(r: Req) to peer;".into());
                self.node.push(format!("tell(r) @ p <~ a(r, _{wild}), if me == node.at(0), peer(p);"));
                if self.d.percent(50) {
                    let source = self.driver(Some(0));
                    let to = Sig { name: "tell".into(), columns: vec![Ty::Req(0)], event: true };
                    let mut rule = self.rule(&to, &source, " @ peer.at(0) <~");
                    rule.body.push("if me == node.at(0)".into());
                    self.add(&rule);
                }
                self.frame.push("at peer { redirect a(r, node.at(1)) <~ tell(r); }".into());
                vec![("node", 2)]
            }
            // A counter, which reveals the order of requests.
            3 | 4 => {
                let source = self.driver(Some(0));
                let place = source.columns.iter().position(|t| *t == Ty::Req(0)).unwrap_or(0);
                let blank = format!("{}({})", source.name, vec!["_"; source.columns.len()].join(", "));
                let event = named(&blank, place, "r");
                self.node.push("var hits(n: u64) = 0;".into());
                self.node.push(format!("hits(n + 1) <+ {blank}, hits(n);"));
                self.node.push(format!("reply a(r, n) <~ {event}, hits(n);"));
                Vec::new()
            }
            // An aggregate over the requests of one tick.
            5 => {
                self.node.push("event all(n: u64);".into());
                let what = *self.d.pick(&["count(r)", "count()", "max(k)", "choose(k)"]);
                self.node.push(format!("all({what}) <= a(r, k{wild});"));
                self.node.push(format!("reply a(r, n) <~ a(r, _{wild}), all(n);"));
                Vec::new()
            }
            _ => Vec::new(),
        }
    }
}

/// An atom with a name in place of one of its arguments.
fn named(atom: &str, place: usize, name: &str) -> String {
    let Some((head, args)) = atom.trim_end_matches(')').split_once('(') else { return atom.into() };
    let mut args: Vec<&str> = args.split(", ").collect();
    args[place] = name;
    format!("{head}({})", args.join(", "))
}
