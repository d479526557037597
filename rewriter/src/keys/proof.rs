//! Congruence closure, and queries on it: equality, equal routing, determination, expressibility, and explanations.

use super::op::{ARGUMENT, Node, Op};
use super::{Closure, Term, Using};
use crate::verdict::Assumption;
use anabranch_lang::ir::{Expr, RelId};
use anabranch_lang::keys::body::Body;
use egg::FlatTerm;
use std::collections::{BTreeMap, BTreeSet};

impl Closure<'_> {
    /// Closes the graph under congruence, and under equality of the fields of equal tuples and constructors.
    pub(super) fn close(&mut self) {
        loop {
            if self.closed == self.size() {
                return;
            }
            self.graph.rebuild();
            self.closed = self.size();
            let mut found: Vec<(egg::Id, egg::Id, &str)> = Vec::new();
            for class in self.graph.classes() {
                // Tuples and constructors are equal only if their parts are.
                let mut made: BTreeMap<(Op, usize), &Node> = BTreeMap::new();
                for node in &class.nodes {
                    if !self.constructors.contains(&node.op) {
                        continue;
                    }
                    let first = *made.entry((node.op, node.children.len())).or_insert(node);
                    let pairs = first.children.iter().zip(&node.children);
                    found.extend(pairs.map(|(a, b)| (*a, *b, "parts of equals")));
                }
                for node in &class.nodes {
                    // A field of a tuple that is constructed in this rule.
                    let (Op::Element(i), [of]) = (node.op, &node.children[..]) else { continue };
                    let of = &self.graph[*of];
                    let whole = of.nodes.iter().find(|n| n.op == Op::Tuple && n.children.len() > i);
                    found.extend(whole.map(|n| (class.id, n.children[i], "a part of a tuple")));
                }
            }
            for (a, b, reason) in found {
                if self.graph.find(a) != self.graph.find(b) {
                    self.graph.union_trusted(a, b, reason);
                }
            }
        }
    }

    fn size(&self) -> [usize; 3] {
        [self.graph.nodes().len(), self.graph.number_of_classes(), self.constructors.len()]
    }

    /// Whether two terms are equal in every binding.
    pub fn equal(&self, a: Term, b: Term) -> bool {
        self.graph.find(a.0) == self.graph.find(b.0)
    }

    /// A variable of the rule that has this value.
    pub(crate) fn called(&self, t: Term) -> Option<&str> {
        self.vars.iter().find(|(_, var)| self.equal(**var, t)).map(|(name, _)| name.as_str())
    }

    /// Whether two terms have the same routing value in every binding: they are equal, or are generated ids that
    /// inherit equal routing values.
    pub fn routed_alike(&mut self, a: Term, b: Term) -> bool {
        let (a, b) = (self.route(a), self.route(b));
        self.equal(a, b)
    }

    /// The routing value of a term.
    pub fn route(&mut self, t: Term) -> Term {
        let route = self.node(Op::Route, &[t]);
        self.close();
        route
    }

    /// Adds an equation.
    pub(crate) fn state(&mut self, a: Term, b: Term, reason: &str) {
        self.merge(a, b, reason);
        self.close();
    }

    /// The term for a value under a key, in a table whose rows never change.
    pub(crate) fn kept(&mut self, table: RelId, value: usize, key: &[Term]) -> Term {
        self.node(Op::Kept(table, value), key)
    }

    /// The term for the partition with this number, which differs from every routing value.
    pub(crate) fn partition(&mut self, number: Term) -> Term {
        let partition = self.node(Op::Partition, &[number]);
        self.close();
        partition
    }

    /// A value of which nothing is known.
    pub(crate) fn unknown(&mut self) -> Term {
        self.fresh(Op::Unknown)
    }

    /// The distinct equations that prove two terms equal. Empty if they are the same term.
    pub fn because(&mut self, a: Term, b: Term) -> BTreeSet<String> {
        let mut out = BTreeSet::new();
        if self.equal(a, b) && a != b {
            let mut explanation = self.graph.explain_id_equivalence(a.0, b.0);
            explanation.make_flat_explanation().iter().for_each(|t| reasons(t, &mut out));
        }
        out
    }

    /// Whether the rule already computes an expression over these columns, so that adding it creates no new node.
    pub(crate) fn computes(&mut self, e: &Expr, columns: &[(&str, Term)]) -> bool {
        let before = self.graph.total_size();
        self.over(e, columns);
        self.graph.total_size() == before
    }

    /// Whether values of `base` determine the value of `t` in every binding, by constants and pure functions.
    pub fn determines(&self, base: &[Term], t: Term) -> bool {
        let mut body: Body<RelId> = Body::default();
        let of: BTreeMap<egg::Id, _> = self.graph.classes().map(|c| (c.id, body.term())).collect();
        let term = |id: egg::Id| of[&self.graph.find(id)];
        for class in self.graph.classes() {
            for node in &class.nodes {
                // A look-up is a function of its key for one tick only.
                let is_lookup = matches!(node.op, Op::Lookup(_) | Op::OldLookup(_));
                if node.op.is_constant() || !node.children.is_empty() && !is_lookup {
                    body.fixes(node.children.iter().map(|c| term(*c)).collect(), vec![term(class.id)]);
                }
            }
        }
        body.fixed(|_| &[], base.iter().map(|t| term(t.0))).has(term(t.0))
    }

    /// A Rust expression over the given names whose value is routed like `t`, the shortest one.
    pub fn express(&mut self, t: Term, names: &[(&str, Term)], using: Using) -> Option<String> {
        // Compare routing values, so that ids with an inherited routing count: any `route(x)` in the class qualifies.
        let route = self.route(t);
        let routed = self.graph[self.graph.find(route.0)].nodes.iter().filter(|n| n.op == Op::Route);
        let routed: Vec<egg::Id> = routed.map(|n| self.graph.find(n.children[0])).collect();
        if !routed.iter().any(|class| self.may_express(*class, names)) {
            return None;
        }
        let best = self.expressions(names, using);
        let mut found: Vec<&String> = routed.iter().filter_map(|class| best.get(class)).collect();
        found.sort_by_key(|text| (text.len(), (*text).clone()));
        found.first().map(|text| (*text).clone())
    }

    /// Like [`Closure::express_value`], but may also use strings, negative numbers and named constants. Its literals
    /// have no types yet.
    pub(crate) fn express_with_constants(&self, t: Term, names: &[(&str, Term)]) -> Option<String> {
        let number = |class: egg::Id| self.graph[class].nodes.iter().find_map(|node| node.op.number());
        // A unit variant or `None` may lack a type that nothing can give it.
        let is_item =
            |text: &str| text.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_');
        let write = |node: &Node| match (node.op, &node.children[..]) {
            (Op::Unary(sign), [of]) if sign.as_str() == "-" => {
                number(*of).map(|number| format!("(-{number})"))
            }
            (Op::Constant(text), _) if text.as_str().starts_with('"') || is_item(text.as_str()) => {
                Some(text.to_string())
            }
            _ => None,
        };
        let open = self
            .graph
            .classes()
            .filter(|class| !self.is_named(class.id, names) && number(class.id).is_none());
        let constants = Vec::from_iter(
            open.filter_map(|class| Some((class.nodes.iter().find_map(write)?, Term(class.id)))),
        );
        let all = names.iter().copied().chain(constants.iter().map(|(text, term)| (text.as_str(), *term)));
        self.express_value(t, &Vec::from_iter(all), Using::Columns)
    }

    /// Whether a term is a constant, or is calculated from one.
    pub(crate) fn has_constant(&self, t: Term) -> bool {
        self.has_node(t.0, Op::is_constant)
            || self.operands(t, &[]).into_iter().any(|class| self.has_node(class, Op::is_constant))
    }

    /// Whether a term is calculated from a variable that equals a constant and is none of `names`. An expression over `names` has
    /// the constant in its place, without the variable's type.
    pub(crate) fn has_constant_variable(&self, t: Term, names: &[(&str, Term)]) -> bool {
        self.operands(t, names).into_iter().any(|class| {
            let is_variable = self.has_node(class, |op| matches!(op, Op::Variable(_)) || op.is_member());
            is_variable && self.has_node(class, Op::is_constant) && !self.is_named(class, names)
        })
    }

    fn is_named(&self, class: egg::Id, names: &[(&str, Term)]) -> bool {
        names.iter().any(|(_, term)| self.equal(*term, Term(class)))
    }

    fn has_node(&self, class: egg::Id, test: fn(Op) -> bool) -> bool {
        self.graph[class].nodes.iter().any(|node| test(node.op))
    }

    /// The classes that a term is calculated from, down to `names`.
    fn operands(&self, t: Term, names: &[(&str, Term)]) -> BTreeSet<egg::Id> {
        let (mut seen, mut open) = (BTreeSet::new(), vec![self.graph.find(t.0)]);
        while let Some(class) = open.pop() {
            let nodes = self.graph[class].nodes.iter().filter(|_| !self.is_named(class, names));
            let children = nodes.flat_map(|node| &node.children).map(|child| self.graph.find(*child));
            open.extend(children.filter(|child| seen.insert(*child)));
        }
        seen
    }

    /// A Rust expression over the given names whose value is `t`, the shortest one.
    pub(crate) fn express_value(&self, t: Term, names: &[(&str, Term)], using: Using) -> Option<String> {
        let class = self.graph.find(t.0);
        self.may_express(class, names).then(|| self.expressions(names, using).remove(&class))?
    }

    /// A quick test that spares writing all expressions: a class can be written only if it is named, or computed from classes
    /// that can.
    fn may_express(&self, class: egg::Id, names: &[(&str, Term)]) -> bool {
        let (mut seen, mut open) = (BTreeSet::from([class]), vec![class]);
        while let Some(class) = open.pop() {
            let nodes = &self.graph[class].nodes;
            let is_number = |node: &Node| node.op.number().is_some();
            if names.iter().any(|(_, term)| self.graph.find(term.0) == class) || nodes.iter().any(is_number) {
                return true;
            }
            let children = nodes.iter().flat_map(|node| &node.children).map(|child| self.graph.find(*child));
            open.extend(children.filter(|child| seen.insert(*child)));
        }
        false
    }

    /// The shortest expression over the given names for each class that has one.
    fn expressions(&self, names: &[(&str, Term)], using: Using) -> BTreeMap<egg::Id, String> {
        let mut best: BTreeMap<egg::Id, String> = BTreeMap::new();
        for (name, term) in names {
            let class = self.graph.find(term.0);
            let entry = best.entry(class).or_insert_with(|| (*name).to_owned());
            if name.len() < entry.len() {
                *entry = (*name).to_owned();
            }
        }
        let mut ids: Vec<egg::Id> = self.graph.classes().map(|c| c.id).collect();
        // A name has a type, which an equal literal may lack.
        ids.retain(|id| !best.contains_key(id));
        ids.sort();
        let usable = |node: &&Node| using == Using::Arguments || !matches!(node.op, Op::Argument(_));
        loop {
            let mut changed = false;
            for id in &ids {
                for node in self.graph[*id].nodes.iter().filter(usable) {
                    let Some(text) = self.write(node, &best) else { continue };
                    let better = best.get(id).is_none_or(|known| (text.len(), &text) < (known.len(), known));
                    if better {
                        best.insert(*id, text);
                        changed = true;
                    }
                }
            }
            if !changed {
                return best;
            }
        }
    }

    /// The purity assumptions for the user functions in the rule's terms.
    pub fn assumed(&self) -> BTreeSet<Assumption> {
        self.functions.iter().map(|f| Assumption::Pure { function: f.clone() }).collect()
    }

    fn write(&self, node: &Node, known: &BTreeMap<egg::Id, String>) -> Option<String> {
        if let Some(number) = node.op.number() {
            return Some(number.to_owned());
        }
        let is_method = matches!(node.op, Op::Method(_));
        if !(is_method
            || node.op.is_member()
            || matches!(node.op, Op::Tuple | Op::Call(_) | Op::Cast(_) | Op::Binary(_)))
        {
            return None;
        }
        let is_this = |args: &[Term]| {
            args.iter()
                .map(|arg| self.graph.find(arg.0))
                .eq(node.children.iter().map(|id| self.graph.find(*id)))
        };
        let shapes = self.shapes.get(&node.op).into_iter().flatten().find(|(args, _)| is_this(args));
        let mut args = Vec::new();
        for (i, child) in node.children.iter().enumerate() {
            let text = known.get(&self.graph.find(*child))?;
            let shape = shapes.and_then(|(_, around)| around.get(i));
            args.push(
                shape.map_or_else(|| text.clone(), |(before, behind)| format!("{before}{text}{behind}")),
            );
        }
        if (is_method || node.op.is_member()) && args[0].starts_with(['&', '*']) {
            args[0] = format!("({})", args[0]);
        }
        Some(match (node.op, &args[..]) {
            (Op::Tuple, [one]) => format!("({one},)"),
            (Op::Tuple, [_, ..]) => format!("({})", args.join(", ")),
            (Op::Field(name), [of]) => format!("{of}.{name}"),
            (Op::Element(position), [of]) => format!("{of}.{position}"),
            (Op::Argument(name), [of]) => format!("{of}.{ARGUMENT}{name}"),
            (Op::Call(function), [_, ..]) => format!("{function}({})", args.join(", ")),
            (Op::Method(method), [of, more @ ..]) if of.contains(char::is_alphabetic) => {
                format!("{of}.{method}({})", more.join(", "))
            }
            (Op::Cast(ty), [of]) => format!("({of} as {ty})"),
            (Op::Binary(operator), [a, b]) => format!("({a} {operator} {b})"),
            _ => return None,
        })
    }
}

fn reasons(term: &FlatTerm<Node>, out: &mut BTreeSet<String>) {
    out.extend(term.backward_rule.iter().chain(&term.forward_rule).map(|r| r.to_string()));
    term.children.iter().for_each(|c| reasons(c, out));
}
