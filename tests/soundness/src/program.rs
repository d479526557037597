//! Generates ordinary programs from the whole language, without regard to any precondition.
//!
//! Each program has a random handful of relations, so that its few rules combine them in many ways. Columns are keys or
//! values, and only columns of one sort are joined. A table may lack writers or readers, and have rows from an earlier version.
//! Some programs are invalid, which the campaign counts.

use crate::idioms::{self, IDIOMS, Idiom};
use anabranch_verifier::random::Rng;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Request,
    Message,
    Timer,
    Event,
    Table,
    Var,
    Lattice,
    View,
}

#[derive(Clone)]
struct Relation {
    name: &'static str,
    kind: Kind,
    /// One letter for each column: `r` for a `Req`, `k` for a key, `v` for a value, `s` for a signed value.
    sorts: &'static str,
    /// The declaration after the name.
    columns: &'static str,
}

/// The relations to choose from, each with the percentage of large programs that have it.
const RELATIONS: [(usize, &str, Kind, &str, &str); 30] = [
    (100, "put", Kind::Request, "rkv", "(k: u64, v: u64)"),
    (45, "get", Kind::Request, "rk", "(k: u64)"),
    (50, "swap", Kind::Request, "rkk", "(k: u64, j: u64)"),
    (60, "all", Kind::Request, "r", "()"),
    (20, "set", Kind::Request, "rv", "(v: u64)"),
    (8, "book", Kind::Request, "rks", "(k: u64, s: i32)"),
    (30, "pass", Kind::Message, "kv", "(k: u64, v: u64) to node"),
    (10, "hint", Kind::Message, "v", "(v: u64) to node"),
    (10, "tick", Kind::Timer, "", " every 1s"),
    (10, "due", Kind::Timer, "k", "(k: u64)"),
    (15, "touched", Kind::Event, "kv", "(k: u64, v: u64)"),
    (41, "happened", Kind::Event, "", "()"),
    (12, "amount", Kind::Event, "v", "(v: u64)"),
    (5, "later", Kind::Event, "k", "(k: u64)"),
    (10, "archive", Kind::Table, "kkv", "(j: u64, k: u64 => v: u64)"),
    (10, "links", Kind::Table, "kk", "(k: u64, j: u64)"),
    (8, "zone", Kind::Table, "kk", "(k: u64 => z: u64 = 0)"),
    (8, "cents", Kind::Table, "ks", "(k: u64 => s: i32)"),
    (90, "data", Kind::Table, "kv", "(k: u64 => v: u64)"),
    (45, "member", Kind::Table, "k", "(k: u64)"),
    (20, "pairs", Kind::Table, "kv", "(k: u64, v: u64)"),
    (8, "values", Kind::Table, "v", "(v: u64)"),
    (10, "open", Kind::Table, "rk", "(req: Req, k: u64)"),
    (15, "peak", Kind::Lattice, "kv", "(k: u64 => v: Max<u64>)"),
    (41, "top", Kind::Lattice, "v", "(v: Max<u64>)"),
    (45, "total", Kind::Var, "v", "(v: u64)"),
    (35, "level", Kind::View, "kv", "(k: u64 => v: u64)"),
    (12, "marked", Kind::View, "k", "(k: u64)"),
    (20, "summary", Kind::View, "v", "(=> v: u64)"),
    (10, "busy", Kind::View, "", "()"),
];

/// Rules that fill relations, each with the relations that it needs.
const PLAIN: [(&[&str], &str); 8] = [
    (&["data"], "data(k, max(v)) <+ put(_, k, v);"),
    (&["member"], "member(k) <+ put(_, k, _);"),
    (&["pairs"], "pairs(k, v) <= put(_, k, v);"),
    (&["pass"], "pass(k, v) @ me <~ put(_, k, v);"),
    (&["touched"], "touched(k, v) <= put(_, k, v);"),
    (&["amount"], "amount(v) <= put(_, _, v);"),
    (&["happened"], "happened() <= put(..);"),
    (&["data", "swap"], "data(j, max(v)) <+ swap(_, k, j), data(k, v);"),
];

/// The program of a seed. Each rule or block is one line.
pub fn program(seed: u64) -> String {
    let mut rng = Rng::part(seed, 0);
    // The more rules a program has, the more likely one of them prevents a rewrite.
    let idiom = rng.percent(40).then(|| *rng.pick(IDIOMS));
    let density = if idiom.is_some() { *rng.pick(&[0, 0, 20, 50]) } else { *rng.pick(&[35, 50, 70, 100]) };
    // In some programs everything has a key, as in a store; in others nothing has two.
    let (is_keyed, careful_percent) = (rng.percent(35), *rng.pick(&[70, 90, 100, 100]));
    let chosen = RELATIONS.iter().filter(|(percent, name, _, sorts, _)| match *name {
        _ if let Some((needed, _)) = idiom => {
            needed.contains(name) || *percent >= 90 || rng.percent(*percent) && rng.percent(density)
        }
        "swap" => rng.percent(if is_keyed { 90 } else { 10 }),
        _ if is_keyed => sorts.contains('k') && (rng.percent(*percent) || *percent > 30 && rng.percent(50)),
        _ => rng.percent(*percent) && (*percent > 40 || rng.percent(density)),
    });
    let relations =
        chosen.map(|&(_, name, kind, sorts, columns)| Relation { name, kind, sorts, columns }).collect();
    Generator { rng, relations, careful_percent, bound: Vec::new() }.program(seed, idiom)
}

struct Generator {
    rng: Rng,
    relations: Vec<Relation>,
    /// The percentage of choices that a careful author would make: an event that has the head's key, a join on that key.
    careful_percent: usize,
    /// The variables of the current rule. Each begins with the letter of its sort.
    bound: Vec<String>,
}

const INPUTS: &[Kind] = &[Kind::Request, Kind::Message, Kind::Timer];
const STORED: &[Kind] = &[Kind::Table, Kind::Var, Kind::Lattice];
const STATE: &[Kind] = &[Kind::Table, Kind::Var, Kind::Lattice, Kind::View];

impl Generator {
    fn program(mut self, seed: u64, idiom: Option<Idiom>) -> String {
        let mut globals = vec![format!("protocol random_{seed};"), "role node;".into()];
        let (mut locals, durable_percent) = (Vec::new(), *self.rng.pick(&[0, 50, 100]));
        for Relation { name, kind, sorts, columns } in self.relations.clone() {
            let is_durable = ["archive", "zone", "links"].contains(&name)
                || self.rng.percent(durable_percent / if name == "peak" { 4 } else { 1 });
            let durable = if is_durable { "durable " } else { "" };
            match kind {
                Kind::Request => globals.push(format!("request {name}{columns} -> (v: u64) at node;")),
                Kind::Message => {
                    globals.push(format!("message {name}{columns}{};", self.of(&["", "", ", once"])))
                }
                Kind::Timer if sorts.is_empty() => locals.push(format!("timer {name}{columns};")),
                Kind::Timer => {
                    let rows = self.of(&["data(k, _)", "member(k)"]);
                    locals.push(format!(
                        "timer {name}{columns} {} 1s while {rows};",
                        self.of(&["every", "after"])
                    ));
                }
                Kind::Event => locals.push(format!(
                    "{}event {name}{columns};",
                    if self.rng.percent(10) { "durable " } else { "" }
                )),
                Kind::Var => {
                    locals.push(format!("{durable}var {name}{columns} = {};", self.of(&["0", "0", "3"])))
                }
                Kind::Lattice if sorts == "v" => locals.push(format!("{durable}var {name}{columns};")),
                Kind::Table | Kind::Lattice => locals.push(format!("{durable}table {name}{columns};")),
                Kind::View => locals.push(format!("view {name}{columns};")),
            }
        }
        let (given, rules) = idiom.unwrap_or_default();
        locals.extend(idioms::choose(rules, &mut self.rng).lines().map(String::from));
        let has_plain_reply = idiom.is_some() && self.rng.percent(70);
        locals.extend(has_plain_reply.then(|| "reply put(r, 0) <~ put(r, ..);".into()));
        for relation in
            self.relations.clone().into_iter().filter(|relation| !has_plain_reply || relation.name != "put")
        {
            let is_unwritten =
                relation.name == "archive" || relation.kind == Kind::Table && self.rng.percent(8);
            if is_unwritten || given.contains(&relation.name) || idiom.is_some() && relation.name == "data" {
                continue;
            }
            let least =
                usize::from(PLAIN.iter().all(|(names, _)| *names != [relation.name]) || self.rng.percent(25));
            for _ in 0..least + usize::from(relation.kind != Kind::Request && self.rng.percent(20)) {
                locals.extend(self.rule(&relation));
            }
        }
        for (names, rule) in PLAIN {
            if names.iter().all(|name| self.relations.iter().any(|relation| relation.name == *name))
                && !given.contains(&names[0])
                && self.rng.percent(75)
            {
                locals.push(rule.into());
            }
        }
        for _ in 0..2 * usize::from(self.relations.iter().any(|relation| relation.name == "pass")) {
            let (message, head) = (self.any(&[Kind::Message]), self.any(STORED));
            let body = self.body_of(message, 0);
            let effect = head.and_then(|head| self.effect(&head, false)).filter(|(_, own)| own.is_empty());
            locals.extend(effect.map(|(effect, _)| format!("{effect} {body};")));
        }
        if idiom.is_none() && self.rng.percent(35) {
            let (name, body) = (self.of(&["alarm", "warning"]), self.body(false));
            locals.push(format!("view {name}(why: String);\n{name}(String::from(\"look\")) <= {body};"));
        }
        if self.rng.percent(if idiom.is_none() { 25 } else { 5 }) {
            globals.push(
                "role peer;\nrequest heard() -> (v: u64) at peer;\nmessage tell(k: u64, v: u64) to peer;"
                    .into(),
            );
            let body = self.body(true);
            locals.push(format!("tell({}, {}) @ peer.at(0) <~ {body};", self.key(), self.value()));
            let echo =
                match self.relations.iter().any(|relation| relation.name == "pass") && self.rng.percent(50) {
                    true => "pass(k, v / 4) @ node.at(0) <~ tell(k, v), if v > 3;\n",
                    false => "",
                };
            globals.push(format!(
                "at peer {{\nvar told(n: u64) = 0;\ntold(n + count()) <+ tell(..), told(n);\n{echo}reply heard(r, n) <~ heard(r), told(n);\n}}"
            ));
        }
        format!("{}\nat node {{\n{}\n}}\n", globals.join("\n"), locals.join("\n"))
    }

    fn of(&mut self, choices: &[&'static str]) -> &'static str {
        self.rng.pick::<&str>(choices)
    }

    fn any(&mut self, kinds: &[Kind]) -> Option<Relation> {
        let all = Vec::from_iter(self.relations.iter().filter(|relation| kinds.contains(&relation.kind)));
        (!all.is_empty()).then(|| Relation::clone(self.rng.pick::<&Relation>(&all)))
    }

    /// A rule or block that writes a relation, or responds to it.
    fn rule(&mut self, head: &Relation) -> Option<String> {
        let is_standing = head.kind == Kind::View
            || head.kind == Kind::Table && self.rng.percent(5)
            || head.kind == Kind::Lattice && self.rng.percent(35);
        let body = match head.kind {
            Kind::Timer => return None,
            Kind::Event if self.rng.percent(80) => {
                let input = self.any(INPUTS);
                self.body_of(input, 1)
            }
            Kind::Request => self.body_of(Some(head.clone()), head.sorts.len().min(2)),
            _ if is_standing => self.body(false),
            _ if head.sorts.contains('k') && self.rng.percent(self.careful_percent) => {
                let sources = Vec::from_iter(self.relations.iter().filter(|source| {
                    source.sorts.contains('k')
                        && !STATE.contains(&source.kind)
                        && (source.name != head.name || head.kind == Kind::Message)
                }));
                let source = Relation::clone(
                    self.rng.pick::<&Relation>(Some(&sources).filter(|all| !all.is_empty())?),
                );
                self.body_of(Some(source), 2)
            }
            Kind::Var | Kind::Lattice if self.rng.percent(50) => {
                let event = self.any(&[Kind::Event]).or_else(|| self.any(INPUTS));
                self.body_of(event, 2)
            }
            _ => self.body(true),
        };
        // A message that is forwarded for ever never settles.
        if head.kind == Kind::Message && body.starts_with(head.name) {
            let (value, key) =
                (self.variable('v')?, if head.sorts == "v" { String::new() } else { self.key() + ", " });
            return Some(format!(
                "{}({key}{value} / 2) @ node.after(me) <~ {body}, if {value} > 1;",
                head.name
            ));
        }
        let prefix = self.bound.clone();
        let (effect, own) = self.effect(head, is_standing)?;
        if is_standing || self.rng.percent(75) {
            return Some(format!("{effect} {body}{}{own};", if own.is_empty() { "" } else { ", " }));
        }
        self.bound = prefix;
        let other = self.any(&[Kind::Table, Kind::Var, Kind::Lattice, Kind::Message])?;
        let (second, its_own) = self.effect(&other, false)?;
        Some(format!("on {body} {{ {effect} {own}; {second} {its_own}; }}"))
    }

    /// A head with its operator, and a literal that it needs.
    fn effect(&mut self, head: &Relation, is_standing: bool) -> Option<(String, String)> {
        let Relation { name, kind, sorts, .. } = *head;
        if kind == Kind::Request {
            return Some((
                format!("reply {name}({}, {}) <~", self.variable('r')?, self.value()),
                String::new(),
            ));
        }
        if kind == Kind::Var && self.rng.percent(85) {
            let update = self.of(&[
                "n + #",
                "n + #",
                "n + 1",
                "n.max(#)",
                "n.saturating_add(#)",
                "n.wrapping_add(#)",
                "n / 2 + #",
            ]);
            return Some((
                format!("{name}({}) <+", update.replace('#', &self.aggregate(80))),
                format!("{name}(n)"),
            ));
        }
        let deletes = kind == Kind::Table && !is_standing && self.rng.percent(20);
        let mut args = Vec::new();
        for sort in sorts.chars() {
            args.push(match sort {
                _ if deletes && (sort != 'k' || !self.rng.percent(self.careful_percent)) => "_".into(),
                'r' => self.variable('r')?,
                'k' => self.key(),
                's' => self.variable('s').unwrap_or_else(|| "-1".into()),
                _ => self.aggregate(if kind == Kind::Message { 10 } else { 50 }),
            });
        }
        let operator = match kind {
            Kind::Message => self.of(&["@ me <~", "@ me <~", "@ node.after(me) <~"]),
            _ if deletes => "<-",
            _ if is_standing || kind == Kind::Event && self.rng.percent(90) => "<=",
            _ if kind == Kind::Var || name == "data" => "<+",
            _ => self.of(&["<=", "<=", "<+"]),
        };
        Some((format!("{name}({}) {operator}", args.join(", ")), String::new()))
    }

    fn body(&mut self, has_event: bool) -> String {
        let first = match self.rng.below(100) {
            _ if !has_event => None,
            ..50 => self.any(INPUTS),
            50..93 => self.any(&[Kind::Event, Kind::Message]).or_else(|| self.any(INPUTS)),
            _ => self.any(STATE),
        };
        self.body_of(first, 2)
    }

    /// A body that begins with an event, or else with state, and has up to `more` further literals.
    fn body_of(&mut self, event: Option<Relation>, more: usize) -> String {
        self.bound.clear();
        let is_driven = event.is_some();
        let mut literals = Vec::from_iter(match event {
            Some(state) if STATE.contains(&state.kind) => Some(format!("new {}", self.atom(&state, false))),
            Some(event) => Some(self.atom(&event, false)),
            None => self.any(&[Kind::Table]).map(|table| self.atom(&table, false)),
        });
        if literals.first().is_some_and(|first| first.starts_with("pass"))
            && self.rng.percent(self.careful_percent)
        {
            literals.extend(self.variable('v').map(|v| format!("if {v} {} 1", self.of(&[">", "<="]))));
        }
        for _ in 0..self.rng.within(0, more).max(usize::from(more > 0 && self.rng.percent(40))) {
            // Rules mostly read rows, and read a total only to answer a request without a key.
            let is_query = literals.first().is_some_and(|first| first.starts_with("all"));
            let (mut state, choice) = (self.any(STATE), self.rng.below(100));
            if state.as_ref().is_some_and(|state| state.sorts.contains('k') == is_query)
                && self.rng.percent(self.careful_percent)
            {
                state =
                    self.any(if is_query { &[Kind::Var, Kind::Lattice, Kind::View] } else { &[Kind::Table] });
            }
            literals.extend(match choice {
                ..45 => state.map(|state| self.atom(&state, false)),
                45..70 => state.map(|state| {
                    format!(
                        "!{}{}",
                        if is_driven { self.of(&["", "", "old "]) } else { "" },
                        self.atom(&state, true)
                    )
                }),
                70..74 if is_driven => state.map(|state| format!("old {}", self.atom(&state, false))),
                74..78 if is_driven => self
                    .any(&[Kind::Event])
                    .map(|event| format!("{}{}", self.of(&["", "!"]), self.atom(&event, true))),
                _ => self
                    .variable('v')
                    .map(|v| format!("if {v} {} {}", self.of(&[">", "<=", "==", "!="]), self.value())),
            });
        }
        literals.join(", ")
    }

    fn atom(&mut self, relation: &Relation, binds_nothing: bool) -> String {
        let known = self.bound.clone();
        let mut args = Vec::new();
        for sort in relation.sorts.chars() {
            let earlier =
                Vec::from_iter(known.iter().filter(|name| name.starts_with(sort) && !args.contains(*name)));
            let may_be_later = args.is_empty() && relation.sorts.starts_with("kk");
            args.push(match sort {
                _ if !earlier.is_empty()
                    && !(may_be_later && self.rng.percent(50))
                    && self.rng.percent(if sort == 'v' { 5 } else { self.careful_percent }) =>
                {
                    self.rng.pick(&earlier).to_string()
                }
                _ if binds_nothing
                    || relation.kind != Kind::Request && !self.rng.percent(self.careful_percent) =>
                {
                    "_".into()
                }
                _ => {
                    self.bound.push(format!("{sort}{}", self.bound.len()));
                    self.bound[self.bound.len() - 1].clone()
                }
            });
        }
        format!("{}({})", relation.name, args.join(", "))
    }

    fn variable(&mut self, sort: char) -> Option<String> {
        let all = Vec::from_iter(self.bound.iter().filter(|name| name.starts_with(sort)));
        (!all.is_empty()).then(|| self.rng.pick(&all).to_string())
    }

    fn key(&mut self) -> String {
        let form = if self.rng.percent(5) { self.of(&["@ / 2", "@ % 2", "@ + 1"]) } else { "@" };
        self.variable('k').map_or_else(|| "1".into(), |key| form.replace('@', &key))
    }

    fn value(&mut self) -> String {
        let [a, b] =
            [(); 2].map(|()| self.variable('v').unwrap_or_else(|| self.of(&["1u64", "2u64"]).into()));
        let keyed = self.any(STATE).filter(|relation| relation.columns.contains("=>"));
        match (self.rng.below(100), keyed) {
            (..6, Some(table)) => {
                let key = Vec::from_iter((1..table.sorts.len()).map(|_| self.key()));
                format!("({}[{}].unwrap_or(0) as u64)", table.name, key.join(", "))
            }
            (..40, _) if let Some(signed) = self.variable('s') => format!("({signed} as u64)"),
            (..65, _) => a,
            (..72, _) => self
                .of(&["@ * #", "9 / @", "3 - @", "(u64::MAX - @)", "@.wrapping_sub(#)"])
                .replace('@', &a)
                .replace('#', &b),
            _ => self
                .of(&["@ / 2", "@ % 3", "@.min(#)", "@.saturating_add(#)", "@ + 1", "@ - #", "@.max(#)"])
                .replace('@', &a)
                .replace('#', &b),
        }
    }

    /// With this probability an aggregate, and otherwise a plain value.
    fn aggregate(&mut self, percent: usize) -> String {
        let (value, key) = (self.value(), self.variable('k').unwrap_or_else(|| "1u64".into()));
        let forms = [
            "sum(#)",
            "sum(#)",
            "max(#)",
            "max(#)",
            "min(#)",
            "count()",
            "count(@)",
            "count(#)",
            "max(@ => #)",
        ];
        if self.rng.percent(percent) {
            self.of(&forms).replace('#', &value).replace('@', &key)
        } else {
            value
        }
    }
}
