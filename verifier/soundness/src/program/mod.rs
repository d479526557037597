//! Generates random programs near the preconditions of the rewrites, small enough to explore all orders of events.
//!
//! [`wires`] combines a few rules at random, by the types of their columns, between clients and a peer that observes
//! the number, order and contents of its messages. [`shapes`] builds programs from the constructs that the finer
//! preconditions mention, and [`relaxed`] from those that their exceptions mention.

mod relaxed;
mod shapes;
mod wires;

use anabranch_verifier::random::Rng;
use std::fmt;

/// A program as removable lines, with the requests that clients may make.
#[derive(Clone, Debug)]
pub struct Source {
    /// Parameters, requests and messages.
    pub frame: Vec<String>,
    /// Roles with their declarations and rules.
    pub roles: Vec<(&'static str, Vec<String>)>,
    /// The requests that clients may make, with the number of their arguments.
    pub calls: Vec<(String, usize)>,
    /// The argument values: few, so that keys collide, and near the program's constants.
    pub values: Vec<u64>,
    /// Roles with more than one instance.
    pub sizes: Vec<(&'static str, u32)>,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "protocol random;")?;
        for (role, _) in &self.roles {
            writeln!(f, "role {role};")?;
        }
        for line in &self.frame {
            writeln!(f, "{line}")?;
        }
        for (role, lines) in &self.roles {
            writeln!(f, "at {role} {{")?;
            for line in lines {
                writeln!(f, "    {line}")?;
            }
            writeln!(f, "}}")?;
        }
        Ok(())
    }
}

impl Source {
    fn lines_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.frame.iter_mut().chain(self.roles.iter_mut().flat_map(|(_, lines)| lines))
    }

    /// The programs with one line or one body literal removed.
    pub fn smaller(&self) -> Vec<Source> {
        let count = self.clone().lines_mut().count();
        let mut all = Vec::new();
        for i in 0..count {
            let mut less = self.clone();
            less.lines_mut().nth(i).expect("counted").clear();
            less.frame.retain(|l| !l.is_empty());
            less.roles.iter_mut().for_each(|(_, lines)| lines.retain(|l| !l.is_empty()));
            all.push(less);
        }
        for i in 0..count {
            let line = self.clone().lines_mut().nth(i).expect("counted").clone();
            for shorter in without_literal(&line) {
                let mut less = self.clone();
                *less.lines_mut().nth(i).expect("counted") = shorter;
                all.push(less);
            }
        }
        all
    }
}

/// A rule without one of the literals of its body, each in turn.
fn without_literal(rule: &str) -> Vec<String> {
    let Some(at) = ["<~ ", "<= ", "<+ ", "<- "].iter().filter_map(|op| rule.find(op)).min() else {
        return Vec::new();
    };
    let (head, body) = rule.split_at(at + 3);
    let Some(body) = body.strip_suffix(';') else { return Vec::new() };
    let (mut depth, mut start, mut literals) = (0, 0, Vec::new());
    for (i, c) in body.char_indices() {
        match c {
            '(' | '[' => depth += 1,
            ')' | ']' => depth -= 1,
            ',' if depth == 0 => {
                literals.push(body[start..i].trim());
                start = i + 1;
            }
            _ => {}
        }
    }
    literals.push(body[start..].trim());
    let less = |i: usize| {
        let mut rest = literals.clone();
        rest.remove(i);
        format!("{head}{};", rest.join(", "))
    };
    if literals.len() < 2 { Vec::new() } else { (0..literals.len()).map(less).collect() }
}

/// A name for a column: usually `plain`, otherwise one that could clash with generated rules.
fn column(d: &mut Rng, plain: &'static str) -> &'static str {
    let dangerous = ["partition", "instance", "me_", "base_", "x0", "c0", "number", "part", "unit"];
    if d.percent(70) { plain } else { d.pick::<&str>(&dangerous) }
}

/// From this seed on, most programs are near the exceptions to the preconditions.
pub const RELAXED: u64 = 2_000_000;

/// From this seed on, programs have two keys, totals, redirections or guarded messages.
pub const ACROSS_KEYS: u64 = 3_000_000;

/// The program of a seed.
pub fn program(seed: u64) -> Source {
    let mut dice = Rng::part(seed, 20);
    if seed >= ACROSS_KEYS {
        return relaxed::program(&mut dice, relaxed::ACROSS_KEYS);
    }
    if seed >= RELAXED && dice.percent(95) {
        return relaxed::program(&mut dice, relaxed::EXCEPTIONS);
    }
    if dice.percent(70) { wires::program(&mut dice) } else { shapes::program(&mut dice) }
}
