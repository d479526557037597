//! Generates random rules.

use super::program::Generator;
use super::source::{Block, Rule};
use super::types::{Kind, Rel, T};

/// The variables of a rule under construction, and what it reads.
#[derive(Clone, Default, Debug)]
pub(super) struct Scope {
    pub vars: Vec<(String, T)>,
    pub body: Vec<String>,
    /// Relations read, and whether strictly.
    pub reads: Vec<(usize, bool)>,
    /// Whether the body has an event, which allows generated values and look-ups in events.
    pub event: bool,
    /// May use `unique()`, `random()`, `now_ms()`.
    pub nondeterministic: bool,
    next: usize,
}

impl Scope {
    pub fn fresh(&mut self, ty: &T) -> String {
        let name = [
            "a", "b", "c", "d", "f", "g", "h", "i", "j", "k", "l", "o", "q", "r", "s", "u", "w", "x", "y",
            "z",
        ]
        .get(self.next)
        .map_or_else(|| format!("x{}", self.next), |s| s.to_string());
        self.next += 1;
        self.vars.push((name.clone(), ty.clone()));
        name
    }
    pub fn of(&self, ty: &T) -> Vec<String> {
        self.vars.iter().filter(|(_, t)| t == ty).map(|(n, _)| n.clone()).collect()
    }
}

impl Generator {
    /// A constant of a type.
    pub fn constant(&mut self, ty: &T) -> Option<String> {
        Some(match ty {
            T::Num if self.rng.percent(12) => "limit".into(),
            T::Num => self.rng.below(3).to_string(),
            T::Bool => self.rng.pick(&["true", "false"]).to_string(),
            T::Addr => "me".into(),
            T::Int => self.rng.pick(&["0", "1", "-1"]).to_string(),
            _ => return None,
        })
    }

    /// A constant for use in a pattern.
    fn compared(&mut self, ty: &T) -> Option<String> {
        match ty {
            T::Str => Some(self.rng.pick(&["\"a\"", "\"bc\"", "\"\""]).to_string()),
            _ => self.constant(ty),
        }
    }

    /// A pattern for a column, which binds a variable or compares.
    fn pattern(&mut self, ty: &T, scope: &mut Scope, bind: bool) -> String {
        let known = scope.of(ty);
        match self.rng.below(100) {
            0..42 if !known.is_empty() => self.rng.pick(&known).clone(),
            0..60 if bind && *ty == T::Opt => match self.rng.below(4) {
                0 => "None".into(),
                1 => "Some(_)".into(),
                _ => format!("Some({})", self.inner(scope)),
            },
            0..60 if bind && *ty == T::Pair => match self.rng.below(3) {
                0 => format!("({}, _)", self.inner(scope)),
                1 => format!("(_, {})", self.inner(scope)),
                _ => format!("({}, {})", self.inner(scope), self.inner(scope)),
            },
            0..60 if bind && *ty == T::Alias => {
                let at = if self.rng.percent(40) { "_".into() } else { scope.fresh(&T::Addr) };
                format!("({}, {at})", self.inner(scope))
            }
            0..80 if bind => scope.fresh(ty),
            80..88 => self.compared(ty).unwrap_or_else(|| "_".into()),
            _ => "_".into(),
        }
    }

    /// A number within a nested pattern: a new variable, a bound variable, or a constant.
    fn inner(&mut self, scope: &mut Scope) -> String {
        let known = scope.of(&T::Num);
        match self.rng.below(10) {
            0..3 if !known.is_empty() => self.rng.pick(&known).clone(),
            0..4 => self.rng.below(3).to_string(),
            _ => scope.fresh(&T::Num),
        }
    }

    fn args(&mut self, rel: &Rel, scope: &mut Scope, bind: bool) -> String {
        let mut args: Vec<String> = rel.cols.iter().map(|ty| self.pattern(ty, scope, bind)).collect();
        let trailing = args.iter().rev().take_while(|a| *a == "_").count();
        if trailing > 0 && self.rng.percent(25) {
            args.truncate(args.len() - trailing);
            args.push("..".into());
        }
        args.join(", ")
    }

    /// Adds a positive atom, plain or `new`. A lattice column is read exactly, ignored, or compared monotonically.
    fn atom(&mut self, rel: usize, version: &str, scope: &mut Scope) {
        let decl = self.rels[rel].clone();
        let Some(max) = decl.lattice else {
            let args = self.args(&decl, scope, true);
            scope.body.push(format!("{version}{}({args})", decl.name));
            scope.reads.push((rel, false));
            return;
        };
        let (last, rest) = decl.cols.split_last().expect("a lattice column");
        let mut args: Vec<String> = rest.iter().map(|ty| self.pattern(ty, scope, true)).collect();
        match self.rng.below(3) {
            0 => {
                args.push("_".into());
                scope.body.push(format!("{version}{}({})", decl.name, args.join(", ")));
                scope.reads.push((rel, false));
            }
            1 => {
                let level = scope.fresh(last);
                scope.vars.pop();
                args.push(level.clone());
                let bound = self.expr(last, scope, 1);
                let op = if max { ">=" } else { "<=" };
                scope.body.push(format!("{version}{}({})", decl.name, args.join(", ")));
                scope.body.push(format!("if {level} {op} {bound}"));
                scope.reads.push((rel, false));
            }
            _ => {
                args.push(scope.fresh(last));
                scope.body.push(format!("{version}{}({})", decl.name, args.join(", ")));
                scope.reads.push((rel, true));
            }
        }
    }

    /// State relations that rules read.
    fn state(&self) -> Vec<usize> {
        self.of(&[Kind::Table, Kind::View, Kind::Var, Kind::Next, Kind::Table, Kind::View])
    }

    fn event(&mut self) -> usize {
        let kinds = match self.rng.below(20) {
            0 => Kind::Start,
            1..3 => Kind::Timer,
            3..5 => Kind::Done,
            5 => Kind::Saved,
            6..8 => Kind::Request,
            8..13 => Kind::Event,
            _ => Kind::Message,
        };
        let all = self.of(&[kinds]);
        let all = if all.is_empty() { self.of(&[Kind::Message]) } else { all };
        *self.rng.pick(&all)
    }

    /// Adds the event that drives a rule.
    fn drive(&mut self, scope: &mut Scope) {
        scope.event = true;
        scope.nondeterministic = true;
        let state = self.state();
        match self.rng.below(100) {
            0..18 => {
                let rel = *self.rng.pick(&state);
                self.atom(rel, "new ", scope);
            }
            18..25 => {
                let mut inner = Scope { next: scope.next, ..Scope::default() };
                for _ in 0..2 {
                    let rel = *self.rng.pick(&state);
                    self.atom(rel, "", &mut inner);
                }
                if self.rng.percent(30) && !inner.of(&T::Num).is_empty() {
                    let x = self.rng.pick(&inner.of(&T::Num)).clone();
                    if self.rng.percent(50) {
                        inner.body.push(format!("if {x} < 2"));
                    } else {
                        let z = inner.fresh(&T::Num);
                        inner.body.push(format!("let {z} = ({x} + 1) % 3"));
                    }
                }
                scope.body.push(format!("new ({})", inner.body.join(", ")));
                scope.vars.extend(inner.vars);
                scope.reads.extend(inner.reads);
                scope.next = inner.next;
            }
            _ => {
                let rel = self.event();
                self.atom(rel, "", scope);
            }
        }
    }

    /// Adds one random literal.
    fn literal(&mut self, scope: &mut Scope) {
        let state = self.state();
        match self.rng.below(100) {
            0..34 => {
                let rel = *self.rng.pick(&state);
                self.atom(rel, "", scope);
            }
            34..40 if scope.event => {
                let rel = self.event();
                self.atom(rel, "", scope);
            }
            40..44 if scope.event => {
                let rel = *self.rng.pick(&state);
                self.atom(rel, "new ", scope);
            }
            44..52 if scope.event => {
                let rel = self.rels[*self.rng.pick(&state)].clone();
                let args = self.args(&rel, scope, true);
                scope.body.push(format!("old {}({args})", rel.name));
            }
            52..57 if scope.event => {
                let rel = self.rels[*self.rng.pick(&state)].clone();
                let args = self.args(&rel, scope, false);
                scope.body.push(format!("!old {}({args})", rel.name));
            }
            57..60 if scope.event => {
                let rel = *self.rng.pick(&state);
                let decl = self.rels[rel].clone();
                let args = self.args(&decl, scope, false);
                scope.body.push(format!("!new {}({args})", decl.name));
                scope.reads.push((rel, true));
            }
            60..74 => {
                let rel =
                    if scope.event && self.rng.percent(25) { self.event() } else { *self.rng.pick(&state) };
                let decl = self.rels[rel].clone();
                let args = self.args(&decl, scope, false);
                scope.body.push(format!("!{}({args})", decl.name));
                scope.reads.push((rel, true));
            }
            74..82 => {
                let condition = self.expr(&T::Bool, scope, 2);
                scope.body.push(format!("if {condition}"));
            }
            82..86 => {
                let instances = self.of(&[Kind::Instances]);
                let rel = *self.rng.pick(&instances);
                self.atom(rel, "", scope);
            }
            86..91 if !scope.of(&T::List).is_empty() => {
                let list = self.rng.pick(&scope.of(&T::List)).clone();
                let x = scope.fresh(&T::Num);
                scope.body.push(format!("for {x} in {list}"));
            }
            86..91 => {
                let (low, high) = (self.rng.below(2), self.expr(&T::Num, scope, 1));
                let x = scope.fresh(&T::Num);
                scope.body.push(format!("for {x} in {low}u64..({high}).min(3)"));
            }
            92 => {
                let Some(found) = self.look_up_pair(scope) else { return };
                let (x, y) = (scope.fresh(&T::Num), scope.fresh(&T::Num));
                scope.body.push(format!("let Some(({x}, {y})) = {found}"));
            }
            91..95 => {
                let e = self.expr(&T::Opt, scope, 1);
                if e == "None" {
                    return;
                }
                let e = suffixed(&e);
                let x = scope.fresh(&T::Num);
                scope.body.push(format!("let Some({x}) = {e}"));
            }
            _ => {
                let ty = self.rng.pick(&[T::Num, T::Num, T::Num, T::Bool, T::Pair, T::Str, T::Int]).clone();
                let e = self.expr(&ty, scope, 2);
                let e = if ty == T::Int { format!("({e}) as i64") } else { suffixed(&e) };
                let x = scope.fresh(&ty);
                scope.body.push(format!("let {x} = {e}"));
            }
        }
    }

    /// Generates a body that is driven by an event if `event` is set, and otherwise reads only state.
    pub fn body(&mut self, event: bool) -> Scope {
        let mut scope = Scope::default();
        if event {
            self.drive(&mut scope);
        } else {
            let state = self.state();
            let rel = *self.rng.pick(&state);
            self.atom(rel, "", &mut scope);
        }
        for _ in 0..[0, 1, 1, 2, 2, 3][self.rng.below(6)] {
            self.literal(&mut scope);
        }
        scope
    }

    /// A look-up, if some keyed relation has a single value column of type `ty`.
    fn look_up(&mut self, ty: &T, scope: &mut Scope, depth: usize) -> Option<String> {
        self.look_up_of(std::slice::from_ref(ty), scope, depth)
    }

    /// A look-up in a relation with two numeric value columns, which yields a tuple.
    fn look_up_pair(&mut self, scope: &mut Scope) -> Option<String> {
        self.look_up_of(&[T::Num, T::Num], scope, 1)
    }

    fn look_up_of(&mut self, types: &[T], scope: &mut Scope, depth: usize) -> Option<String> {
        let fits = |r: &Rel| {
            if !r.ready || r.ghost && !self.sees_ghosts {
                return false;
            }
            let key = if r.kind == Kind::Var { Some(0) } else { r.key };
            let key = key.or(r.lattice.map(|_| r.cols.len() - 1));
            (r.is_state() || r.kind == Kind::Event && scope.event)
                && key.is_some_and(|k| r.cols[k..] == *types)
        };
        let all: Vec<usize> = (0..self.rels.len()).filter(|i| fits(&self.rels[*i])).collect();
        if all.is_empty() {
            return None;
        }
        let rel = *self.rng.pick(&all);
        let decl = self.rels[rel].clone();
        // A lattice table supports look-ups only if it declares a key.
        if decl.lattice.is_some() && decl.kind != Kind::Var && decl.key.is_none() {
            return None;
        }
        if !decl.cols.iter().all(|t| self.fills(t, scope)) {
            return None;
        }
        let key: Vec<String> =
            decl.cols[..decl.cols.len() - types.len()].iter().map(|t| self.expr(t, scope, depth)).collect();
        scope.reads.push((rel, true));
        Some(format!("{}[{}]", decl.name, key.join(", ")))
    }

    /// An expression of type `ty` over the variables of `scope`.
    pub fn expr(&mut self, ty: &T, scope: &mut Scope, depth: usize) -> String {
        let known = scope.of(ty);
        // Generating a new id from a binding that contains an id could repeat forever within one tick.
        let given = matches!(ty, T::Req | T::TellReq | T::Bytes | T::List | T::Id);
        if !known.is_empty() && (given || depth == 0 || self.rng.percent(55)) {
            return self.rng.pick(&known).clone();
        }
        let depth = depth.saturating_sub(1);
        let leaf = depth == 0 && self.rng.percent(50);
        match ty {
            T::Num if leaf => self.constant(ty).expect("numbers have constants"),
            T::Int if leaf => self.constant(ty).expect("numbers have constants"),
            T::Num => match self.rng.below(17) {
                13 if !scope.of(&T::Str).is_empty() => {
                    let strings = scope.of(&T::Str);
                    format!("{}.len() as u64", self.rng.pick(&strings))
                }
                14 if !scope.of(&T::Int).is_empty() => {
                    let numbers = scope.of(&T::Int);
                    format!("{}.max(0) as u64", self.rng.pick(&numbers))
                }
                15 if !scope.of(&T::Alias).is_empty() => {
                    let aliases = scope.of(&T::Alias);
                    format!("{}.0", self.rng.pick(&aliases))
                }
                0 => format!("({} + 1) % 3", self.expr(&T::Num, scope, depth)),
                1 => format!(
                    "({} + {}) % 3",
                    self.expr(&T::Num, scope, depth),
                    self.expr(&T::Num, scope, depth)
                ),
                2 => format!("{}.max({})", self.operand(scope), self.expr(&T::Num, scope, depth)),
                // Underflows if the operand is 0.
                3 if !scope.of(&T::Num).is_empty() && self.rng.percent(30) => {
                    let numbers = scope.of(&T::Num);
                    format!("({} - 1)", self.rng.pick(&numbers))
                }
                3 => format!("{}.saturating_sub(1)", self.operand(scope)),
                4 if !scope.of(&T::Pair).is_empty() => {
                    let pairs = scope.of(&T::Pair);
                    format!("{}.{}", self.rng.pick(&pairs), self.rng.below(2))
                }
                5 if !scope.of(&T::Opt).is_empty() => {
                    let options = scope.of(&T::Opt);
                    format!("{}.unwrap_or({})", self.rng.pick(&options), self.rng.below(3))
                }
                6 if !scope.of(&T::Addr).is_empty() => {
                    let addresses = scope.of(&T::Addr);
                    format!("{}.index()", self.rng.pick(&addresses))
                }
                7 if !scope.of(&T::Bool).is_empty() => {
                    let bools = scope.of(&T::Bool);
                    format!(
                        "if {} {{ 1 }} else {{ {} }}",
                        self.rng.pick(&bools),
                        self.expr(&T::Num, scope, depth)
                    )
                }
                8 if !scope.of(&T::List).is_empty() => {
                    let lists = scope.of(&T::List);
                    format!("{}.len() as u64", self.rng.pick(&lists))
                }
                9 | 10 => match self.look_up(&T::Num, scope, depth) {
                    Some(found) => format!("{found}.unwrap_or({})", self.rng.below(3)),
                    None => "0".into(),
                },
                11 if scope.nondeterministic => self.rng.pick(&["random() % 3", "now_ms() % 3"]).to_string(),
                12 => self.rng.pick(&["node.len()", "peer.majority()", "limit"]).to_string(),
                _ => self.constant(ty).expect("numbers have constants"),
            },
            T::Bool => match self.rng.below(6) {
                0 => self.rng.pick(&["true", "false"]).to_string(),
                1 if !scope.of(&T::Int).is_empty() && self.rng.percent(50) => {
                    let numbers = scope.of(&T::Int);
                    format!("{} < 0", self.rng.pick(&numbers))
                }
                1 => format!("{} != {}", self.operand(scope), self.expr(&T::Num, scope, depth)),
                2 => format!("{} <= {}", self.operand(scope), self.expr(&T::Num, scope, depth)),
                3 => format!(
                    "{} == {} || {} > 1",
                    self.operand(scope),
                    self.expr(&T::Num, scope, 0),
                    self.operand(scope)
                ),
                4 if !scope.of(&T::Addr).is_empty() => {
                    let addresses = scope.of(&T::Addr);
                    format!("{} == me", self.rng.pick(&addresses))
                }
                5 if !scope.of(&T::Str).is_empty() => {
                    let strings = scope.of(&T::Str);
                    let text = self.rng.pick(&strings).clone();
                    self.rng.pick(&["X.is_empty()", "X == \"a\"", "X != \"bc\""]).replace('X', &text)
                }
                _ => format!("{} < 2", self.operand(scope)),
            },
            T::Str => match self.rng.below(4) {
                0 => format!("{}.to_string()", self.operand(scope)),
                1 => "String::new()".into(),
                _ => format!("String::from(\"{}\")", self.rng.pick(&["a", "bc"])),
            },
            T::Int => match self.rng.below(4) {
                0 => format!("{} as i64 - 1", self.operand(scope)),
                1 if !scope.of(&T::Int).is_empty() => {
                    let numbers = scope.of(&T::Int);
                    format!("(-{}).clamp(-1, 1)", self.rng.pick(&numbers))
                }
                2 if !scope.of(&T::Int).is_empty() => {
                    let numbers = scope.of(&T::Int);
                    let (x, y) = (self.rng.pick(&numbers).clone(), self.rng.pick(&numbers).clone());
                    format!("({x} - {y}).min(1).max(-1)")
                }
                _ => self.constant(ty).expect("numbers have constants"),
            },
            T::Alias => {
                format!("({}, {})", self.expr(&T::Num, scope, depth), self.expr(&T::Addr, scope, depth))
            }
            T::Opt => match self.rng.below(4) {
                0 => match self.look_up(&T::Num, scope, depth) {
                    Some(found) => found,
                    None => "None".into(),
                },
                1 => format!("{}.checked_sub(1)", self.operand(scope)),
                2 if self.rng.percent(30) => "None".into(),
                _ => format!("Some({})", self.expr(&T::Num, scope, depth)),
            },
            T::Pair => {
                format!("({}, {})", self.expr(&T::Num, scope, depth), self.expr(&T::Num, scope, depth))
            }
            T::Addr => match self.rng.below(5) {
                4 if !scope.of(&T::Alias).is_empty() => {
                    let aliases = scope.of(&T::Alias);
                    format!("{}.1", self.rng.pick(&aliases))
                }
                0 => format!("node.at({})", self.rng.below(2)),
                1 => format!("node.of({})", self.operand(scope)),
                2 => "node.after(me)".into(),
                _ => "me".into(),
            },
            T::Peer => match self.rng.below(2) {
                0 => format!("peer.at({})", self.rng.below(3)),
                _ => format!("peer.of({})", self.operand(scope)),
            },
            T::Id => "unique()".into(),
            T::Req | T::TellReq | T::Bytes | T::List => unreachable!("only from the body"),
        }
    }

    /// A number to call a method on. A literal needs a type suffix for that.
    fn operand(&mut self, scope: &Scope) -> String {
        let known = scope.of(&T::Num);
        if known.is_empty() || self.rng.percent(10) {
            format!("{}u64", self.rng.below(3))
        } else {
            self.rng.pick(&known).clone()
        }
    }

    /// Whether a head column of type `ty` can be filled. Values of some types can only come from the body.
    fn fills(&self, ty: &T, scope: &Scope) -> bool {
        match ty {
            T::Id => scope.nondeterministic || !scope.of(ty).is_empty(),
            T::Req | T::TellReq | T::Bytes | T::List => !scope.of(ty).is_empty(),
            _ => true,
        }
    }

    /// Records the dependency edges of a rule for `head`. `random()` and `unique()` depend on all variables, so a rule
    /// that uses them reads lattice columns exactly. All reads of a rule with `unique()` count as strict, because new
    /// ids that derive new ids would never reach a fixpoint.
    fn reads(&mut self, head: usize, scope: &Scope, text: &str, prefix: &[String]) {
        let nondeterministic = |s: &str| s.contains("unique()") || s.contains("random()");
        let texts = || [text].into_iter().chain(scope.body.iter().chain(prefix).map(String::as_str));
        let (nondeterministic, mints) =
            (texts().any(nondeterministic), texts().any(|s| s.contains("unique()")));
        for (read, strict) in &scope.reads {
            let strict = *strict || mints || nondeterministic && self.rels[*read].lattice.is_some();
            self.edges.push((*read, head, strict));
        }
    }

    fn finish(&mut self, head: usize, text: String, scope: Scope) -> bool {
        self.reads(head, &scope, &text, &[]);
        self.push_rule(Rule { head: text, body: scope.body });
        true
    }

    /// `head(..) <= body`.
    pub fn now_rule(&mut self, head: usize) -> bool {
        let rel = self.rels[head].clone();
        let event = match rel.kind {
            Kind::View => false,
            Kind::Table => self.rng.percent(85),
            _ => true,
        };
        let mut scope = self.body(event);
        if !rel.cols.iter().all(|t| self.fills(t, &scope)) {
            return false;
        }
        let args = self.head_args(&rel, &mut scope, "<=");
        self.finish(head, format!("{}({}) <=", rel.name, args.join(", ")), scope)
    }

    /// Head arguments. In keyed relations, the values mostly follow from the key, or the rule is guarded.
    fn head_args(&mut self, rel: &Rel, scope: &mut Scope, op: &str) -> Vec<String> {
        let Some(key) = rel.key.filter(|_| rel.lattice.is_none()) else {
            return rel.cols.iter().map(|t| self.expr(t, scope, 2)).collect();
        };
        let mut args: Vec<String> = rel.cols[..key].iter().map(|t| self.expr(t, scope, 1)).collect();
        let careful = self.rng.percent(88);
        for ty in &rel.cols[key..] {
            if careful && *ty == T::Num && op == "<+" && self.rng.percent(60) {
                let e = self.expr(ty, &mut Scope { nondeterministic: false, ..scope.clone() }, 0);
                // In an aggregated head, look-ups and generated values cannot be mixed: a generated value belongs to
                // the group.
                if args.iter().any(|a| a.contains('[')) && args.iter().any(|a| a.contains("()")) {
                    args.push(self.constant(ty).expect("numbers have constants"));
                    continue;
                }
                args.push(format!("{}({e})", self.rng.pick(&["min", "max", "min"])));
            } else if careful && *ty != T::Id {
                // A function of the first key column.
                let mut only = Scope {
                    vars: scope.vars.iter().filter(|(n, _)| args.first() == Some(n)).cloned().collect(),
                    ..Scope::default()
                };
                args.push(self.expr(ty, &mut only, 0));
                scope.reads.extend(only.reads);
            } else {
                args.push(self.expr(ty, scope, 2));
            }
        }
        if careful && op == "<=" && rel.kind == Kind::Table && scope.event {
            let mut guard: Vec<String> = args[..key]
                .iter()
                .map(|a| if scope.vars.iter().any(|(n, _)| n == a) { a.clone() } else { "_".into() })
                .collect();
            guard.extend(rel.cols[key..].iter().map(|_| "_".to_string()));
            scope.body.push(format!("!old {}({})", rel.name, guard.join(", ")));
        }
        args.iter().zip(&rel.cols).map(|(a, _)| a.clone()).collect()
    }

    /// `view v(x, count(y)) <= body`, the head's only rule. Reads are strict.
    pub fn aggregated(&mut self, head: usize) -> bool {
        let rel = self.rels[head].clone();
        let event = rel.kind == Kind::Event;
        let mut scope = self.body(event);
        let numbers = scope.of(&T::Num);
        if numbers.is_empty() {
            return false;
        }
        let mut cols = Vec::new();
        let mut args = Vec::new();
        let groups = scope.vars.clone();
        for _ in 0..self.rng.below(3).min(groups.len()) {
            let (name, ty) = self.rng.pick(&groups).clone();
            if !matches!(ty, T::Bytes | T::Req | T::TellReq) {
                cols.push(ty);
                args.push(name);
            }
        }
        let keyed = self.rng.percent(50);
        let first = args.len();
        for i in 0..self.rng.within(1, 2) {
            let x = self.rng.pick(&numbers).clone();
            let y = self.rng.pick(&numbers).clone();
            let (ty, text) = match self.rng.below(if event && i == 0 { 13 } else { 10 }) {
                0 => (T::Num, "count()".to_string()),
                1 | 2 => (T::Num, format!("count({x})")),
                3 => (T::Num, format!("sum({x})")),
                4 => (T::Num, format!("min({x})")),
                5 => (T::Num, format!("max({x})")),
                6 => (T::Num, format!("max({x} => {y})")),
                7 => (T::Num, format!("min({x} => {y})")),
                8 => (T::List, format!("collect({x})")),
                9 => (T::Num, format!("first_gap({x})")),
                10 => (T::Num, format!("choose({x})")),
                11 => (T::Num, "index()".to_string()),
                _ => (T::Num, format!("index({x})")),
            };
            cols.push(ty);
            args.push(text);
        }
        let mut list = String::new();
        // With `index` a group has several rows.
        let keyed = keyed && first > 0 && !args.iter().any(|a| a.starts_with("index"));
        for (i, arg) in args.iter().enumerate() {
            list.push_str(if i == 0 {
                ""
            } else if i == first && keyed {
                " => "
            } else {
                ", "
            });
            list.push_str(arg);
        }
        let own = &mut self.rels[head];
        own.cols = cols;
        own.key = keyed.then_some(first);
        own.ready = true;
        scope.reads.iter_mut().for_each(|r| r.1 = true);
        let word = rel.word.expect("declared by its rule");
        self.finish(head, format!("{word} {}({list}) <=", rel.name), scope)
    }

    /// Transitive closure of a table or view with two columns of numbers, as a view.
    pub fn closure(&mut self) -> bool {
        let two = |r: &Rel| {
            matches!(r.kind, Kind::Table | Kind::View)
                && r.cols == [T::Num, T::Num]
                && r.lattice.is_none()
                && !r.ghost
        };
        let all: Vec<usize> = (0..self.rels.len()).filter(|i| two(&self.rels[*i])).collect();
        if all.is_empty() || self.rels.iter().any(|r| r.name == "path") {
            return false;
        }
        let edge = *self.rng.pick(&all);
        let name = self.rels[edge].name.clone();
        self.rels.push(Rel::new("path", Kind::View, vec![T::Num, T::Num]));
        let path = self.rels.len() - 1;
        self.source.declarations.push("view path(c0: u64, c1: u64)".into());
        self.push_rule(Rule { head: "path(a, b) <=".into(), body: vec![format!("{name}(a, b)")] });
        let step = match self.rng.below(3) {
            0 => vec!["path(a, b)".to_string(), format!("{name}(b, c)")],
            1 => vec![format!("{name}(a, b)"), "path(b, c)".into()],
            _ => vec!["path(a, b)".into(), "path(b, c)".into()],
        };
        self.push_rule(Rule { head: "path(a, c) <=".into(), body: step });
        self.edges.extend([(edge, path, false), (path, path, false)]);
        true
    }

    /// `t(k, _) <- body`.
    pub fn delete_rule(&mut self) -> bool {
        let tables = self.of(&[Kind::Table]);
        let head = *self.rng.pick(&tables);
        self.delete_rule_of(head)
    }

    /// Like `delete_rule`, for the table `head`.
    pub fn delete_rule_of(&mut self, head: usize) -> bool {
        let rel = self.rels[head].clone();
        let scope = self.body(true);
        let Some(text) = self.delete_head(&rel, &scope) else { return false };
        self.push_rule(Rule { head: text, body: scope.body });
        true
    }

    fn delete_head(&mut self, rel: &Rel, scope: &Scope) -> Option<String> {
        let args: Vec<String> = (rel.cols.iter())
            .map(|t| {
                let known = scope.of(t);
                if known.is_empty() || self.rng.percent(30) {
                    "_".into()
                } else {
                    self.rng.pick(&known).clone()
                }
            })
            .collect();
        if args.iter().all(|a| a == "_") && self.rng.percent(85) {
            return None;
        }
        let forget = if self.rng.percent(15) { "forget " } else { "" };
        Some(format!("{forget}{}({}) <-", rel.name, args.join(", ")))
    }

    /// `head(..) <+ body`.
    pub fn next_rule(&mut self) -> bool {
        let heads = self.of(&[Kind::Table, Kind::Var, Kind::Table, Kind::Event]);
        let head = *self.rng.pick(&heads);
        self.next_rule_of(head)
    }

    /// Like `next_rule`, for the relation `head`.
    pub fn next_rule_of(&mut self, head: usize) -> bool {
        let rel = self.rels[head].clone();
        if rel.aggregate {
            return false;
        }
        let mut scope = self.body(true);
        // An event that always schedules itself would never let the macro-step end, so bound the count.
        if rel.kind == Kind::Event || rel.kind == Kind::Var || rel.lattice.is_some() || self.rng.percent(30) {
            let Some(x) = scope.of(&T::Num).first().cloned() else { return false };
            scope.body.push(format!("if {x} < 2"));
        }
        if !rel.cols.iter().all(|t| self.fills(t, &scope)) {
            return false;
        }
        let args = self.head_args(&rel, &mut scope, "<+");
        self.push_rule(Rule { head: format!("{}({}) <+", rel.name, args.join(", ")), body: scope.body });
        true
    }

    /// `m(..) @ to <~ body`.
    pub fn send_rule(&mut self) -> bool {
        let messages = self.of(&[Kind::Message, Kind::Out, Kind::Out]);
        let rel = self.rels[*self.rng.pick(&messages)].clone();
        let mut scope = self.body(true);
        let Some(text) = self.send_head(&rel, &mut scope) else { return false };
        self.push_rule(Rule { head: text, body: scope.body });
        true
    }

    fn send_head(&mut self, rel: &Rel, scope: &mut Scope) -> Option<String> {
        if !rel.cols.iter().all(|t| self.fills(t, scope)) {
            return None;
        }
        if rel.cols.contains(&T::Num) && self.rng.percent(15) {
            return self.folded_send(rel, scope);
        }
        let args: Vec<String> = rel.cols.iter().map(|t| self.expr(t, scope, 2)).collect();
        let to = self.expr(if rel.kind == Kind::Out { &T::Peer } else { &T::Addr }, scope, 1);
        Some(format!("{}({}) @ {to} <~", rel.name, args.join(", ")))
    }

    /// An expression around an aggregate of a number.
    fn folded(&mut self, scope: &Scope) -> Option<String> {
        let numbers = scope.of(&T::Num);
        let x = if numbers.is_empty() { return None } else { self.rng.pick(&numbers).clone() };
        let y = self.rng.pick(&numbers).clone();
        let form = *self.rng.pick(&[
            "count(X)",
            "count()",
            "max(X)",
            "min(X) + 1",
            "Y + count(X)",
            "sum(X) % 3",
            "max(X => Y)",
            "first_gap(X)",
        ]);
        Some(form.replace('X', &x).replace('Y', &y))
    }

    /// A message with an aggregate in one column. The other columns are variables or constants, and form the group.
    fn folded_send(&mut self, rel: &Rel, scope: &Scope) -> Option<String> {
        let place = rel.cols.iter().position(|t| *t == T::Num).expect("a number");
        let mut args = Vec::new();
        for (i, ty) in rel.cols.iter().enumerate() {
            if i == place {
                args.push(self.folded(scope)?);
                continue;
            }
            let known = scope.of(ty);
            args.push(if known.is_empty() { self.constant(ty)? } else { self.rng.pick(&known).clone() });
        }
        let to = if rel.kind == Kind::Out { "peer.at(1)" } else { "me" };
        Some(format!("{}({}) @ {to} <~", rel.name, args.join(", ")))
    }

    /// `reply ask(req, ..) <~ body`.
    pub fn reply_rule(&mut self) -> bool {
        let mut scope = self.body(true);
        let tell_reqs = scope.of(&T::TellReq);
        if !tell_reqs.is_empty() {
            let req = self.rng.pick(&tell_reqs).clone();
            let head = match self.rng.below(4) {
                0 => format!("redirect tell({req}, {}) <~", self.expr(&T::Addr, &mut scope, 1)),
                _ => format!("reply tell({req}) <~"),
            };
            self.push_rule(Rule { head, body: scope.body });
            return true;
        }
        let reqs = scope.of(&T::Req);
        if reqs.is_empty() {
            return false;
        }
        let req = self.rng.pick(&reqs).clone();
        let head = match self.rng.below(6) {
            0 => format!("refuse ask({req}, {}) <~", self.expr(&T::Num, &mut scope, 1)),
            3 => format!("redirect ask({req}, {}) <~", self.expr(&T::Addr, &mut scope, 1)),
            1 | 2 => match self.folded(&scope) {
                Some(e) => format!("reply ask({req}, {e}) <~"),
                None => return false,
            },
            _ => format!("reply ask({req}, {}) <~", self.expr(&T::Num, &mut scope, 2)),
        };
        self.push_rule(Rule { head, body: scope.body });
        true
    }

    /// `kv(slot, c) <= body` or another input of the state machine, if the program has one.
    pub fn feed_rule(&mut self) -> bool {
        let inputs = self.of(&[Kind::Feed, Kind::Save]);
        if inputs.is_empty() {
            return false;
        }
        let head = *self.rng.pick(&inputs);
        let rel = self.rels[head].clone();
        let mut scope = self.body(true);
        let args: Vec<String> = rel.cols.iter().map(|t| self.expr(t, &mut scope, 1)).collect();
        self.finish(head, format!("{}({}) <=", rel.name, args.join(", ")), scope)
    }

    /// `on body { … }`.
    pub fn block(&mut self) -> bool {
        let mut prefix = self.body(true);
        let generates_value = self.rng.percent(35);
        if generates_value {
            let ty = self.rng.pick(&[T::Id, T::Num]).clone();
            let e = if ty == T::Id { "unique()" } else { "random() % 3" };
            let x = prefix.fresh(&ty);
            prefix.body.push(format!("let {x} = {e}"));
        }
        let mut rules = Vec::new();
        for _ in 0..self.rng.within(1, 3) {
            let mut scope = Scope { body: vec![], ..prefix.clone() };
            if self.rng.percent(25) {
                self.literal(&mut scope);
            }
            let head = match self.rng.below(5) {
                0 | 1 => {
                    let tables = self.of(&[Kind::Table]);
                    let rel = self.rels[*self.rng.pick(&tables)].clone();
                    let Some(text) = self.delete_head(&rel, &scope) else { continue };
                    text
                }
                2 => {
                    let messages = self.of(&[Kind::Message, Kind::Out]);
                    let rel = self.rels[*self.rng.pick(&messages)].clone();
                    let Some(text) = self.send_head(&rel, &mut scope) else { continue };
                    text
                }
                _ => {
                    let heads = self.of(&[Kind::Table, Kind::Event]);
                    let head = *self.rng.pick(&heads);
                    let rel = self.rels[head].clone();
                    if rel.aggregate || !rel.cols.iter().all(|t| self.fills(t, &scope)) {
                        continue;
                    }
                    let args = self.head_args(&rel, &mut scope, "<=");
                    let text = format!("{}({}) <=", rel.name, args.join(", "));
                    self.reads(head, &scope, &text, &prefix.body);
                    text
                }
            };
            rules.push(Rule { head, body: scope.body });
        }
        if rules.is_empty() {
            return false;
        }
        self.source.rules.push(Block { prefix: prefix.body, rules });
        true
    }
}

/// Adds type suffixes to the bare numbers of a `let` expression. Rust cannot call a method on an untyped number.
fn suffixed(e: &str) -> String {
    // An expression with a cast already has its types.
    if e.contains(" as ") {
        return e.into();
    }
    let mut out = String::new();
    let mut last = ' ';
    // Keys of look-ups have the types of their columns.
    let mut inside = 0;
    let mut chars = e.chars().peekable();
    while let Some(c) = chars.next() {
        out.push(c);
        match c {
            '[' => inside += 1,
            ']' => inside -= 1,
            _ => {}
        }
        let number =
            inside == 0 && c.is_ascii_digit() && !last.is_alphanumeric() && last != '.' && last != '_';
        if number && !chars.peek().is_some_and(|next| next.is_alphanumeric()) {
            out.push_str("u64");
        }
        last = c;
    }
    out
}
