//! The steps that all decouplings share: cut the role, check the obligations and the precondition, and split.

use crate::analysis::{Cone, CrossingKind, Side, Sides, Violation, fate, walk};
use crate::cut::Cut;
use crate::obligations::{self, DividedRole, Ticks};
use crate::split;
use crate::verdict::{Assumption, Evidence, Item, Justification, Outcome, Rewritten};
use anabranch_lang::ir::{Hole, Pattern, Protocol, Rule, RuleId};
use std::collections::BTreeSet;

/// The implementation of a [`Decoupling`](crate::Decoupling). Each has its own file, with its soundness argument.
pub(crate) struct Method {
    /// Its name in precondition items and plans.
    pub name: &'static str,
    /// How facts cross the split.
    pub(crate) carries: Carries,
    /// Checks the precondition under which the arrival time of those facts is unobservable.
    pub(crate) check_precondition: fn(&Sides<'_>, &Cone, &Cut) -> Result<Established, Violation>,
}

/// How facts travel from one part to the other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Carries {
    /// No facts cross.
    Nothing,
    /// As individual messages. A stateful part needs them `once`, however often a fact was derived. A stateless part
    /// does not: the output that it derives from a duplicate could also have been sent twice in the original.
    Facts { once: bool },
    /// A stream of whole ticks; the part has no inputs of its own.
    Units,
    /// A stream of whole ticks; the upstream part holds its outputs until the ticks are acknowledged.
    HeldUnits,
}

/// The facts and assumptions that a rewrite's argument depends on.
#[derive(Default)]
pub(crate) struct Established {
    pub established: Vec<(&'static str, String, Vec<RuleId>)>,
    pub assumptions: Vec<Assumption>,
    /// The rules whose functions must be pure.
    pub pure: Vec<RuleId>,
}

impl Established {
    /// Records that a precondition item holds, and why.
    pub fn record(&mut self, item: &'static str, because: impl Into<String>, rules: &[RuleId]) {
        self.established.push((item, because.into(), rules.to_vec()));
    }
}

impl Method {
    /// Splits off a part.
    pub fn split(&self, p: &Protocol, cut: &Cut) -> Outcome {
        self.checked_split(p, cut).map_err(|why| why.refuse(self.name))
    }

    fn checked_split(&self, p: &Protocol, cut: &Cut) -> Result<Rewritten, Violation> {
        let sides = match self.carries {
            Carries::Nothing | Carries::Facts { .. } => Sides::of(p, cut, Side::Stays)?,
            Carries::Units => Sides::relayed(p, cut, Side::Stays)?,
            Carries::HeldUnits => Sides::fed(p, cut)?,
        };
        let cone = Cone::of(&sides);
        // Even a forced cut must keep each relation on one side.
        let forced = |why: &Violation| cut.force && why.item != "heads";
        let judged = self.judge(&sides, &cone, cut);
        let (mut established, mut assumptions) = match judged {
            Err(why) if forced(&why) => Default::default(),
            judged => judged?,
        };
        let mut fate = match fate::fate(&sides) {
            Err(_) if cut.force => fate::Fate::shared("forced"),
            fate => fate?,
        };
        if sides.streamed {
            // A stream restarts at both ends with each incarnation, so losing a unit equals never running its tick.
            fate.shared = true;
            fate.logged.clear();
        }
        established.push(self.evidence("durable", fate.because.clone(), Vec::new()));
        let protocol = split::split(&sides, cut, &fate, self.carries == Carries::Facts { once: true })?;
        assumptions.sort();
        assumptions.dedup();
        let title = format!("{}: split {} off {}", self.name, cut.part, cut.role);
        Ok(Rewritten {
            protocol,
            justification: Justification { title, established, assumptions, tables: Vec::new() },
            queued_inputs: Vec::new(),
        })
    }

    fn evidence(&self, name: &'static str, because: String, rules: Vec<RuleId>) -> Evidence {
        Evidence { item: Item { rewrite: self.name, name }, because, rules }
    }

    fn judge(
        &self,
        s: &Sides<'_>,
        cone: &Cone,
        cut: &Cut,
    ) -> Result<(Vec<Evidence>, Vec<Assumption>), Violation> {
        let (up, down) = match self.carries {
            Carries::Nothing => (Ticks::Own, Ticks::Own),
            Carries::Facts { .. } => (Ticks::Own, Ticks::Late),
            Carries::Units => (Ticks::Own, Ticks::Units),
            Carries::HeldUnits => (Ticks::Held, Ticks::Own),
        };
        let divided_role = DividedRole::split(s, cone, up, down);
        obligations::check(&divided_role)?;
        if self.carries != Carries::Nothing {
            one_way(s)?;
            carried(s)?;
        }
        let proved = (self.check_precondition)(s, cone, cut)?;
        let (mut established, mut assumptions) = obligations::answers(&divided_role, self.name)?;
        if self.carries != Carries::Nothing {
            let because = "facts cross the split in one direction only".into();
            established.push(self.evidence("independent", because, Vec::new()));
        }
        established.extend(
            proved.established.into_iter().map(|(name, because, rules)| self.evidence(name, because, rules)),
        );
        assumptions.extend(proved.assumptions);
        let exprs = proved.pure.iter().flat_map(|id| walk::exprs(s.rule(*id)));
        let functions: BTreeSet<String> = exprs.flat_map(crate::analysis::rust::functions).collect();
        assumptions.extend(functions.into_iter().map(|function| Assumption::Pure { function }));
        Ok((established, assumptions))
    }
}

/// Checks that each crossing relation can be sent as a message without changing its meaning.
fn carried(s: &Sides<'_>) -> Result<(), Violation> {
    for c in &s.crossings {
        if s.relation(c.rel).ghost {
            return Err(Violation::new(
                "heads",
                c.place,
                format!("`{}` is ghost state, which no message carries", s.name(c.rel)),
            )
            .here("read by the other part")
            .help("move it together with the rules that read it"));
        }
        // An id is routed like the first column of its event, and the message for an edge omits the `_` columns.
        let projects = |m: &walk::Mention<'_>| {
            m.rel == c.rel && m.atom.is_some_and(|a| !matches!(a.args.first(), Some(Pattern::Var(_))))
        };
        let generates_value = |rule: &&Rule| {
            walk::exprs(rule).into_iter().flat_map(walk::holes).any(|hole| *hole == Hole::Unique)
                && walk::mentions(rule).iter().any(projects)
        };
        if matches!(&c.kind, CrossingKind::Edge(wild) if wild.contains(&true))
            && let Some(rule) = c.rules.iter().map(|id| s.rule(*id)).find(generates_value)
        {
            return Err(Violation::new(
                "draws",
                rule.place,
                "the ids that this generates would be routed by a different value",
            )
            .label(c.place, "it crosses the split without the omitted columns")
            .help("put a variable in its first column"));
        }
    }
    Ok(())
}

/// Checks that the upstream part reads nothing of the downstream part.
fn one_way(s: &Sides<'_>) -> Result<(), Violation> {
    let Some(c) = s.crossings.iter().find(|c| c.to == s.up) else { return Ok(()) };
    let (half, other) = if s.up == Side::Stays { ("stays", "moves") } else { ("moves", "stays") };
    let mut why = Violation::new(
        "independent",
        c.place,
        format!("the part that {half} reads `{}`, which {other}", s.name(c.rel)),
    )
    .here("read here");
    if let Some(id) = s.written_at(c.rel) {
        why = why.label(s.rule(id).place, format!("`{}` is derived here", s.name(c.rel)));
    }
    for rule in &c.rules {
        why = why.label(s.rule(*rule).place, format!("by a rule that {half}"));
    }
    Err(why.help("facts may cross the split in one direction only: move the reader too, or move neither"))
}
