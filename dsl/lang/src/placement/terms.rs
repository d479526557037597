//! Which values of one rule are equal: a congruence closure over uninterpreted functions.

use crate::ir::RelId;
use std::collections::BTreeMap;
use std::rc::Rc;

/// A value of a rule.
pub type Term = usize;

/// The number of the partition that evaluates the rule.
pub const HERE: Term = 0;

/// The greatest depth of an inferred formula. It keeps the number of facts finite.
const DEPTH: usize = 8;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Op {
    /// An argument of a formula, such as a column.
    Argument(usize),
    /// A value that equals no other.
    Unknown,
    /// [`HERE`].
    Here,
    /// A constant, an operator or a function.
    Pure(Rc<str>),
    /// A tuple, struct or variant, with the names of its fields. It determines their values.
    Build(Rc<str>, Rc<[String]>),
    Field(Rc<str>),
    /// `me` or a parameter, which may differ between nodes.
    OfNode(Rc<str>),
    /// The row under a key, which may differ between ticks. The flag is `old`.
    Lookup(RelId, bool),
    /// Each item of a list. Only homes use it, and only in shards, whose lists may hold several keys.
    Item,
    /// The stable hash that `routed by` takes.
    Hash,
    /// The partition that a hash or a number selects.
    Partition,
}

/// An expression over arguments.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Formula(pub Op, pub Vec<Formula>);

impl Formula {
    pub fn leaf(op: Op) -> Formula {
        Formula(op, Vec::new())
    }

    /// The partition that `routed by self` selects.
    pub fn routed(self) -> Formula {
        Formula(Op::Partition, vec![Formula(Op::Hash, vec![self])])
    }

    pub fn has(&self, test: &impl Fn(&Op) -> bool) -> bool {
        test(&self.0) || self.1.iter().any(|operand| operand.has(test))
    }
}

/// Two formulas over the columns of a relation that are equal in each of its rows.
pub type Fact = [Formula; 2];

/// The fact that a row is in the partition that `formula` gives.
pub fn home(formula: Formula) -> Fact {
    [formula, Formula::leaf(Op::Here)]
}

/// Whether a fact concerns all items of a list, which may have none.
pub fn is_of_items(fact: &Fact) -> bool {
    fact.iter().any(|side| side.has(&|op| *op == Op::Item))
}

#[derive(Clone)]
pub struct Terms {
    nodes: BTreeMap<(Op, Vec<Term>), Term>,
    parents: Vec<Term>,
    is_closed: bool,
}

impl Terms {
    pub fn new() -> Terms {
        let nodes = [((Op::Here, Vec::new()), HERE), ((Op::Partition, vec![HERE]), HERE)];
        Terms { nodes: nodes.into(), parents: vec![HERE], is_closed: true }
    }

    pub fn unknown(&mut self) -> Term {
        self.parents.push(self.parents.len());
        self.parents.len() - 1
    }

    pub fn apply(&mut self, op: Op, operands: &[Term]) -> Term {
        let key = (op, Vec::from_iter(operands.iter().map(|term| self.find(*term))));
        if let Some(known) = self.nodes.get(&key) {
            return *known;
        }
        let term = self.unknown();
        if let Op::Build(_, fields) = &key.0 {
            for (field, operand) in fields.iter().zip(operands) {
                self.nodes.insert((Op::Field(field.as_str().into()), vec![term]), *operand);
            }
        }
        self.is_closed &= !is_extreme(&key.0);
        self.nodes.insert(key, term);
        term
    }

    /// The value of a formula.
    pub fn add(&mut self, Formula(op, operands): &Formula, arguments: &[Term]) -> Term {
        match op {
            Op::Argument(at) => arguments[*at],
            Op::Unknown => self.unknown(),
            op => {
                let operands = Vec::from_iter(operands.iter().map(|operand| self.add(operand, arguments)));
                self.apply(op.clone(), &operands)
            }
        }
    }

    pub fn merge(&mut self, a: Term, b: Term) {
        let (a, b) = (self.find(a), self.find(b));
        // The least term names its class, so `HERE` always names its own.
        self.parents[a.max(b)] = a.min(b);
        self.is_closed &= a == b;
    }

    pub fn are_equal(&mut self, a: Term, b: Term) -> bool {
        self.close();
        self.find(a) == self.find(b)
    }

    pub fn assume(&mut self, facts: &[Fact], row: &[Term]) {
        for fact in facts {
            let [a, b] = fact.each_ref().map(|side| self.add(side, row));
            self.merge(a, b);
        }
    }

    pub fn proves(&mut self, fact: &Fact, row: &[Term]) -> bool {
        let [a, b] = fact.each_ref().map(|side| self.add(side, row));
        self.are_equal(a, b)
    }

    /// Whether something says which partition [`HERE`] is.
    pub fn is_placed(&mut self) -> bool {
        self.close();
        self.nodes.values().filter(|class| **class == HERE).count() > 2
    }

    /// Each term that equals one of several others, with those.
    pub fn choices(&self) -> Vec<(Term, Vec<Term>)> {
        let choice = |((op, operands), class): (&(Op, Vec<Term>), &Term)| match op {
            Op::Pure(name) if &**name == "if" => Some((*class, operands[1..].to_vec())),
            _ => is_extreme(op).then(|| (*class, operands.clone())).filter(|_| operands.len() == 2),
        };
        self.nodes.iter().filter_map(choice).collect()
    }

    /// Whether two matches of one tick that agree in these terms are in the same partition.
    pub fn fix_partition(&mut self, terms: &[Term]) -> bool {
        self.formulas(terms.iter().copied().enumerate(), |op| *op != Op::Here).contains_key(&HERE)
    }

    /// The equations between some columns of a row, which hold in every partition and at any time.
    pub fn equations(&mut self, row: &[Term], columns: &[usize]) -> Vec<Fact> {
        let names = self.formulas(columns.iter().map(|at| (*at, row[*at])), lasts);
        let columns = columns.iter().map(|at| (Formula::leaf(Op::Argument(*at)), self.find(row[*at])));
        let all = columns.chain(self.written(&names)).filter(|(_, class)| *class != HERE);
        let equation = |(formula, class)| Some([names.get(&class)?.clone(), formula]);
        let is_plain = |fact: &Fact| fact[0] != fact[1] && !is_of_items(fact);
        all.filter_map(equation).filter(is_plain).collect()
    }

    /// The formulas over some columns of a row that give [`HERE`].
    pub fn homes(&mut self, row: &[Term], columns: &[usize]) -> Vec<Fact> {
        let mut found = Vec::new();
        self.close();
        // Of equal columns, each is preferred once.
        let is_repeated =
            |at: &usize| columns.iter().any(|c| c < at && self.find(row[*c]) == self.find(row[*at]));
        for first in Vec::from_iter(columns.iter().copied().filter(is_repeated).map(Some).chain([None])) {
            let names = self.formulas(first.iter().chain(columns).map(|at| (*at, row[*at])), lasts);
            found.extend(self.written(&names).filter(|(_, class)| *class == HERE).map(|(at, _)| home(at)));
        }
        found.sort();
        found.dedup();
        found
    }

    /// Each operation whose operands have names, with its class.
    fn written(&self, names: &BTreeMap<Term, Formula>) -> impl Iterator<Item = (Formula, Term)> {
        self.nodes.iter().filter(|((op, _), _)| lasts(op)).filter_map(|((op, operands), class)| {
            let operands = operands.iter().map(|term| names.get(term).filter(|_| *term != HERE).cloned());
            Some((Formula(op.clone(), operands.collect::<Option<_>>()?), *class))
        })
    }

    /// The shallowest formula for each class that can be computed from the arguments.
    fn formulas(
        &mut self,
        arguments: impl Iterator<Item = (usize, Term)>,
        is_allowed: fn(&Op) -> bool,
    ) -> BTreeMap<Term, Formula> {
        self.close();
        let mut names = BTreeMap::new();
        for (at, term) in arguments {
            names.entry(self.find(term)).or_insert(Formula::leaf(Op::Argument(at)));
        }
        for _ in 0..DEPTH {
            let open =
                self.nodes.iter().filter(|((op, _), class)| is_allowed(op) && !names.contains_key(*class));
            let new = Vec::from_iter(open.filter_map(|((op, operands), class)| {
                let operands = operands.iter().map(|term| names.get(term).cloned()).collect::<Option<_>>()?;
                Some((*class, Formula(op.clone(), operands)))
            }));
            if new.is_empty() {
                break;
            }
            new.into_iter().for_each(|(class, formula)| _ = names.entry(class).or_insert(formula));
        }
        names
    }

    fn find(&self, mut term: Term) -> Term {
        while self.parents[term] != term {
            term = self.parents[term];
        }
        term
    }

    /// Makes equal what the same operation computes from equal operands.
    fn close(&mut self) {
        while !std::mem::replace(&mut self.is_closed, true) {
            for ((op, mut operands), class) in std::mem::take(&mut self.nodes) {
                operands.iter_mut().for_each(|term| *term = self.find(*term));
                if is_extreme(&op) && matches!(operands[..], [a, b] if a == b) {
                    self.merge(class, operands[0]);
                }
                if let Some(other) = self.nodes.insert((op, operands), self.find(class)) {
                    self.merge(class, other);
                }
            }
        }
    }
}

/// Whether an operation has the same value in every tick and every partition of an instance.
fn lasts(op: &Op) -> bool {
    !matches!(op, Op::Here | Op::Lookup(..))
}

fn is_extreme(op: &Op) -> bool {
    matches!(op, Op::Pure(name) if matches!(&**name, ".min" | ".max"))
}
