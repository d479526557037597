//! Decides whether all rows that a clause uses are in one partition.

use super::clause::{Access, Clause, Read};
use super::rows::{Rows, Spread};
use super::terms::{Fact, Formula, Op, Terms, home, is_of_items};
use crate::ir::Protocol;

/// Why a clause may lack rows.
#[derive(Clone, Copy)]
pub enum Lack<'c> {
    /// These rows may be in another partition.
    Elsewhere(&'c Read),
    /// The rows behind one `new` may be in several partitions.
    Edge(&'c Read),
    /// The rows of one group may be in several partitions.
    Group,
    /// One row may be in several partitions.
    Repeated(&'c Read),
    /// These rows are shares.
    Share(&'c Read),
    /// All partitions evaluate the clause, and may derive different rows.
    Varies,
}

/// The matches of a clause.
pub struct Meeting<'c> {
    /// What is equal in each. `HERE` is the partition that finds the match.
    pub terms: Terms,
    pub spread: Spread,
    pub lack: Option<Lack<'c>>,
    /// Whether the key of a request selects the shard that evaluates the clause.
    pub has_key: bool,
}

/// `None` if the clause never matches. If it `may_miss` matches, only those that it finds must be right.
pub fn meet<'c>(p: &Protocol, clause: &'c Clause<'_>, known: &[Rows], may_miss: bool) -> Option<Meeting<'c>> {
    let mut m = Meeting { terms: clause.terms.clone(), spread: Spread::Whole, lack: None, has_key: false };
    let (mut open, rows) = (Vec::new(), |read: &Read| &known[read.rel.index()]);
    for read in &clause.reads {
        let is_match = read.access == Access::Match;
        match &rows(read).equations {
            None if is_match => return None,
            None => continue,
            Some(equations) if is_match => m.terms.assume(equations, &read.row),
            Some(_) => {}
        }
        match rows(read).spread {
            Some(Spread::Divided | Spread::AtHome) => open.push(read),
            Some(Spread::Shares) => m.lack = m.lack.or(Some(Lack::Share(read))),
            // A shard has only rows of its own, so their homes say which shard it is.
            Some(Spread::Whole) if p.is_sharded() && is_match => {
                m.terms.assume(rows(read).homes(), &read.row)
            }
            Some(Spread::Whole) if p.is_sharded() && read.access == Access::Lookup => {
                let of_items =
                    Vec::from_iter(rows(read).homes().iter().filter(|at| is_of_items(at)).cloned());
                m.terms.assume(&of_items, &read.row);
            }
            Some(Spread::Whole) => {}
            _ if !is_match => {}
            Some(Spread::Local) => {
                m.terms.assume(rows(read).homes(), &read.row);
                m.spread = Spread::Local;
            }
            // Only exempt rules derive it. Their author says that its rows are where they are needed.
            None => {
                let any = Vec::from_iter((0..read.row.len()).map(|at| home(argument(at).routed())));
                m.terms.assume(&any, &read.row);
                m.spread = Spread::Local;
            }
        }
    }
    if m.spread == Spread::Whole && m.terms.is_placed() {
        m.spread = if p.is_sharded() { Spread::Local } else { Spread::Divided };
    }
    m.has_key = m.spread == Spread::Local;
    // Without a key, a shard reads all rows that it has.
    let may_miss = may_miss || p.is_sharded() && !m.has_key;
    let edges = Vec::from_iter(open.iter().filter_map(|read| Some((*read, read.edge.as_ref()?))));

    // A row that is in one partition says which partition finds the match.
    let is_found = |read: &Read| read.access == Access::Match || may_miss && read.access == Access::Delete;
    let is_anchor = |read: &Read| is_found(read) && rows(read).spread == Some(Spread::Divided);
    while let Some(at) =
        open.iter().position(|read| is_anchor(read)).filter(|_| may_miss || m.spread == Spread::Whole)
    {
        let anchor = open.remove(at);
        m.terms.assume(rows(anchor).homes(), &anchor.row);
        if m.spread == Spread::Whole {
            m.spread = Spread::Divided;
            if rows(anchor).homes().is_empty()
                && clause.has_event
                && !p.relation(anchor.rel).is_event()
                && !may_miss
            {
                m.lack = m.lack.or(Some(Lack::Repeated(anchor)));
            }
        }
    }
    // Without such a row, all partitions evaluate the clause. Each deletes its own rows.
    if m.spread == Spread::Whole && open.iter().all(|read| read.access == Access::Delete) {
        open.clear();
    }
    // If it also tests for a row, only the home of that row gets the right result.
    if m.spread == Spread::Whole && !open.is_empty() && !p.is_sharded() {
        let is_bound = |read: &Read, [at, _]: &Fact| {
            !at.has(&|op| matches!(op, Op::Argument(c) if read.open.contains(c)))
        };
        let mut all = open.iter().flat_map(|read| rows(read).homes().iter().map(move |at| (*read, at)));
        if let Some((read, at)) = all.find(|(read, at)| is_bound(read, at)) {
            m.terms.assume(std::slice::from_ref(at), &read.row);
        }
        m.spread = Spread::AtHome;
    }

    // All other rows must have a home in that partition.
    let (here, mut choices) =
        (home(argument(0).routed()), [clause.terms.choices(), clause.choices.clone()].concat());
    loop {
        let mut has_all =
            |(_, values): &(_, Vec<_>)| values.iter().all(|value| m.terms.proves(&here, &[*value]));
        if let Some(at) = choices.iter().position(&mut has_all) {
            m.terms.assume(std::slice::from_ref(&here), &[choices.remove(at).0]);
            continue;
        }
        let Some(at) = open.iter().position(|read| is_here(&mut m.terms, read, rows(read))) else { break };
        let read = open.remove(at);
        if read.access == Access::Match && rows(read).spread == Some(Spread::Divided) {
            m.terms.assume(rows(read).homes(), &read.row);
        }
    }
    let is_split = |edge: &(&Read, &Vec<_>)| !may_miss && !m.terms.fix_partition(edge.1);
    let split = edges.into_iter().find(is_split).map(|(read, _)| Lack::Edge(read));
    let is_divided = matches!(m.spread, Spread::Divided | Spread::AtHome);
    let group = clause.group.as_ref().filter(|group| is_divided && !m.terms.fix_partition(group));
    m.lack =
        open.first().map(|read| Lack::Elsewhere(read)).or(split).or(m.lack).or(group.map(|_| Lack::Group));
    if m.spread == Spread::Whole
        && clause.varies
        && clause.head.is_some()
        && !clause.is_output()
        && !p.is_sharded()
    {
        m.lack = m.lack.or(Some(Lack::Varies));
    }
    Some(m)
}

/// Whether every row that fits `read` has a home in the partition that finds the match.
fn is_here(terms: &mut Terms, read: &Read, rows: &Rows) -> bool {
    let has_home =
        |terms: &mut Terms| rows.homes().iter().any(|at| !is_of_items(at) && terms.proves(at, &read.row));
    has_home(terms)
        // Such a row need not exist, so its equations say nothing about the match.
        || read.access != Access::Match && {
            let mut supposed = terms.clone();
            rows.equations.iter().for_each(|equations| supposed.assume(equations, &read.row));
            has_home(&mut supposed)
        }
}

fn argument(at: usize) -> Formula {
    Formula::leaf(Op::Argument(at))
}
