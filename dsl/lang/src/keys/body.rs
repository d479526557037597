//! Computes the closure of functional dependencies: all terms of a body that the given terms determine (fix).
//!
//! A body is a list of implications between terms, and a list of matched rows, whose relations' dependencies are looked
//! up during the computation. It is independent of variables and rules, so both the IR ([`super::rule`]) and lowered
//! pipelines (`plan::facts::closure`) can use it.

use crate::ir::AggregateFn;

/// A value in a body: a variable, a column, an item, or the incarnation ([`HERE`]) or tick ([`NOW`]) of the binding.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Term(u32);

/// One incarnation of one node. It determines `me`, the partition and the parameters.
pub const HERE: Term = Term(0);
/// One tick of an incarnation. It determines [`HERE`].
pub const NOW: Term = Term(1);

/// A set of a relation's columns, with [`HERE`] and [`NOW`] before the first.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Columns(u64);

impl Columns {
    /// Only the incarnation.
    pub const HERE: Columns = Columns(1);
    /// The incarnation and the tick.
    pub const NOW: Columns = Columns(3);
    /// Relations with at least this many columns are not analysed.
    pub const WIDEST: usize = 62;

    /// All columns of a relation.
    pub fn all(width: usize) -> Columns {
        (0..width).fold(Columns::default(), Columns::with)
    }
    /// With one more column.
    pub fn with(self, column: usize) -> Columns {
        assert!(column < Columns::WIDEST);
        Columns(self.0 | 4 << column)
    }
    /// Without a column.
    pub fn without(self, column: usize) -> Columns {
        Columns(self.0 & !(4 << column))
    }
    /// The union.
    pub fn and(self, other: Columns) -> Columns {
        Columns(self.0 | other.0)
    }
    /// The intersection.
    pub fn common(self, other: Columns) -> Columns {
        Columns(self.0 & other.0)
    }
    /// Whether `other` is a subset of this set.
    pub fn has(self, other: Columns) -> bool {
        self.0 & other.0 == other.0
    }
    /// Whether the set contains `column`.
    pub fn contains(self, column: usize) -> bool {
        column < Columns::WIDEST && self.0 >> 2 >> column & 1 == 1
    }
    /// Positions among [`HERE`], [`NOW`] and the columns.
    fn positions(self) -> impl Iterator<Item = usize> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let first = rest.trailing_zeros() as usize;
            rest &= rest.wrapping_sub(1);
            (first < 64).then_some(first)
        })
    }
}

/// Rows that agree in `from` agree in `to`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Dependency {
    /// The determining columns.
    pub from: Columns,
    /// The determined columns.
    pub to: Columns,
}

impl Dependency {
    /// The dependency that the first `key` columns are a key within a tick.
    pub fn key(key: usize, width: usize) -> Dependency {
        Dependency { from: Columns::all(key).and(Columns::NOW), to: Columns::all(width) }
    }
}

/// The closure of `columns` under the dependencies `known`.
pub fn close(known: &[Dependency], mut columns: Columns) -> Columns {
    loop {
        let before = columns;
        for d in known {
            if columns.has(d.from) {
                columns = columns.and(d.to);
            }
        }
        if columns == before {
            return columns;
        }
    }
}

/// How a value is matched by a pattern or in a column.
#[derive(Clone, Debug)]
pub enum Cell {
    /// `_`.
    Any,
    /// The value equals this variable.
    Is(Term),
    /// The value is a function of these terms.
    Of(Vec<Term>),
    /// A pattern. The value determines these variables. If the flag is set, the pattern omits nothing, so they also
    /// determine the value.
    Parts(Vec<Term>, bool),
}

/// The value of an expression.
#[derive(Clone, Debug, Default)]
pub struct Value {
    /// The terms that determine the value.
    pub of: Vec<Term>,
    /// The terms that can be recovered from the value.
    pub determines: Vec<Term>,
}

/// A body in the form that the closure needs. `R` identifies relations.
#[derive(Clone, Debug)]
pub struct Body<R> {
    terms: u32,
    steps: Vec<(Vec<Term>, Vec<Term>)>,
    reads: Vec<(R, Vec<Term>)>,
    /// The terms that identify a combination of matched rows.
    rows: Vec<Term>,
}

impl<R: Copy> Default for Body<R> {
    fn default() -> Body<R> {
        Body { terms: 2, steps: vec![(vec![NOW], vec![HERE])], reads: vec![], rows: vec![] }
    }
}

impl<R: Copy> Body<R> {
    /// A new term.
    pub fn term(&mut self) -> Term {
        self.terms += 1;
        Term(self.terms - 1)
    }

    /// Records that the terms `from` determine the terms `to`.
    pub fn fixes(&mut self, from: Vec<Term>, to: Vec<Term>) {
        if !to.is_empty() {
            self.steps.push((from, to));
        }
    }

    /// The term of an expression's value.
    pub fn value(&mut self, value: Value) -> Term {
        if let ([of], [determines]) = (&value.of[..], &value.determines[..])
            && of == determines
        {
            return *of;
        }
        let term = self.term();
        self.fixes(value.of, vec![term]);
        self.fixes(vec![term], value.determines);
        term
    }

    fn cell(&mut self, cell: Cell) -> Term {
        match cell {
            Cell::Any => self.term(),
            Cell::Is(term) => term,
            Cell::Of(from) => self.value(Value { of: from, determines: vec![] }),
            Cell::Parts(vars, whole) => {
                let term = self.term();
                if whole {
                    self.fixes(vars.clone(), vec![term]);
                }
                self.fixes(vec![term], vars);
                term
            }
        }
    }

    /// Records a match of a row of `rel`. With `projected`, columns matched by `_` do not distinguish matches.
    pub fn read(&mut self, rel: R, cells: Vec<Cell>, projected: bool) -> Vec<Term> {
        let mut terms = vec![HERE, NOW];
        for cell in cells {
            let counts = !(projected && matches!(cell, Cell::Any));
            let term = self.cell(cell);
            terms.push(term);
            if counts {
                self.rows.push(term);
            }
        }
        let columns = terms[2..].to_vec();
        self.reads.push((rel, terms));
        columns
    }

    /// Records a match of a value, from a `let` or from the two sides of `==`.
    pub fn bind(&mut self, cell: Cell, value: Value) {
        let value = self.value(value);
        let cell = self.cell(cell);
        self.fixes(vec![value], vec![cell]);
        self.fixes(vec![cell], vec![value]);
    }

    /// Records a match of a list item. Items are known to be distinct only in a `range`.
    pub fn item(&mut self, cell: Cell, range: bool) {
        let item = self.cell(cell);
        let place = self.term();
        self.fixes(vec![place], vec![item]);
        if range {
            self.fixes(vec![item], vec![place]);
        }
        self.rows.push(place);
    }

    /// Records an aggregate over the bindings of a group. `binding` holds all variables of a binding.
    pub fn aggregate(
        &mut self,
        function: AggregateFn,
        group: &[Term],
        args: &[Term],
        binding: &[Term],
    ) -> Term {
        let result = self.term();
        let now = |terms: &[Term]| terms.iter().copied().chain([NOW]).collect::<Vec<_>>();
        // `index` numbers the tick's bindings or their distinct arguments. Other aggregates have one value per group.
        let numbered = match function {
            AggregateFn::Index => binding,
            AggregateFn::IndexBy => args,
            _ => {
                self.fixes(now(group), vec![result]);
                return result;
            }
        };
        self.fixes(now(&[result]), numbered.to_vec());
        self.fixes(now(numbered), vec![result]);
        result
    }

    /// How many terms a combination of matched rows has so far.
    pub fn matched(&self) -> usize {
        self.rows.len()
    }

    /// Records a projection: the terms that identify a match are replaced by `to`, starting at position `from`.
    pub fn project(&mut self, from: usize, to: Vec<Term>) {
        self.rows.truncate(from);
        self.rows.extend(to);
    }

    /// All terms that `given` determines.
    pub fn fixed<'k>(
        &self,
        known: impl Fn(R) -> &'k [Dependency],
        given: impl IntoIterator<Item = Term>,
    ) -> Fixed {
        let mut fixed = Fixed(vec![false; self.terms as usize]);
        given.into_iter().for_each(|t| fixed.add(t));
        loop {
            let mut more = false;
            for (from, to) in &self.steps {
                if from.iter().all(|t| fixed.has(*t)) {
                    to.iter().for_each(|t| more |= !std::mem::replace(&mut fixed.0[t.0 as usize], true));
                }
            }
            for (rel, terms) in &self.reads {
                for d in known(*rel) {
                    if d.from.positions().all(|i| fixed.has(terms[i])) {
                        for i in d.to.positions() {
                            more |= !std::mem::replace(&mut fixed.0[terms[i].0 as usize], true);
                        }
                    }
                }
            }
            if !more {
                return fixed;
            }
        }
    }

    /// Whether `fixed` determines the combination of matched rows.
    pub fn single(&self, fixed: &Fixed) -> bool {
        self.rows.iter().all(|t| fixed.has(*t))
    }
}

/// A set of determined terms.
#[derive(Clone, Debug)]
pub struct Fixed(Vec<bool>);

impl Fixed {
    /// Whether `term` is determined.
    pub fn has(&self, term: Term) -> bool {
        self.0[term.0 as usize]
    }
    fn add(&mut self, term: Term) {
        self.0[term.0 as usize] = true;
    }
}
