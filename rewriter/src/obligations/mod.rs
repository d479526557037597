//! The proof obligations of every cut, whichever rewrite makes it.
//!
//! A rewrite consists of a *cut*, which says where each rule of a role runs afterwards, and a *mechanism*, which
//! carries the facts that cross. A rewrite's own file argues only about order: why a client cannot observe when facts
//! arrive. All other conditions follow from where a rule runs ([`Run`]) and what it does ([`Effects`]), and are checked
//! here.
//!
//! A cut changes the *node* that runs a rule, or the *ticks* in which the rule runs:
//!
//! | ticks | relation to the original's ticks |
//! |---|---|
//! | [`Ticks::Own`] | the same ticks, at the same time |
//! | [`Ticks::Late`] | pieces of ticks: facts arrive one by one, after the tick that they belong to |
//! | [`Ticks::Units`] | whole ticks in order, but later |
//! | [`Ticks::Held`] | whole ticks in order, which logically happen later than they run |
//! | [`Ticks::Steps`] | one tick in all partitions at once |
//! | [`Ticks::Sealed`] | like `Units`, but each rule stores its own matches until then, and so leaves its `on` block |
//!
//! | item | requires |
//! |---|---|
//! | `heads` | rules with the same local head run on one node |
//! | `stream` | one node sends all `ordered` messages to a role, and one node receives those to this role, so that units stay whole |
//! | `once` | one node sends a `once` (or `logged`) message, in whole ticks: equal messages from two nodes or ticks would arrive twice |
//! | `event-driven` | every rule with an effect has an event, since a node without events sleeps |
//! | `ends` | no macro-step of the role is known to run forever, which in the original would stop the other rules too |
//! | `start` | each part has its own first tick, so the effects of `start` stay within the part and are not durable, and no rule detects that tick in another way. Recording a lost disk is harmless if nothing precedes it. [`start`] has the argument and two exceptions |
//! | `gone` | a rule that reads `gone` runs on the node that receives the request, in that node's own ticks |
//! | `clock` | `now_ms()` is read on one node, in its own ticks, and then no timer acts in ticks whose logical time differs from their real time; otherwise time could run backwards |
//! | `pure` | a rule that runs late takes no values from its tick, since facts of two ticks may meet in one |
//! | `draws` | a shared value is generated once: the rules of an `on` block stay together, and so do rules that choose by the same tick's seed |
//! | `block` | an `on` block that an arithmetic error cancels stays whole, since each part would see only its own errors |
//! | `arithmetic` | where a value from outside can stop the node, all effects of the input stay in the tick that takes it |
//! | `answers` | the first response to a request could also be the first in the original ([`answers`]) |
//! | `calls` | rules that make an external call or receive its result stay where they were, or in their key's partition, in that node's own ticks: results go to the node that called |
//! | `place` | no rule reads the partition number or the partition count of a role that becomes partitioned |
//!
//! [`crate::analysis::fate`] handles the crash of one part (`durable`). New names come from [`anabranch_lang::fresh`].
//! The language lets a message with several derivations arrive several times, unless it is declared `once`. So no cut
//! has to prove that two rules, or two facts, never send the same message.

mod answers;
mod arithmetic;
mod effects;
mod start;

pub(crate) use answers::{commute, has_req};
pub(crate) use arithmetic::{keeps_inputs_whole, separated, stops_only_as_before};
pub(crate) use effects::{Effects, all_or_nothing};

use crate::analysis::rust::has_bare_number;
use crate::analysis::{Cone, Side, Sides, Violation, walk};
use crate::cohash::Assume;
use crate::routing::is_input;
use crate::verdict::{Assumption, Evidence, Item};
use anabranch_lang::ir::summary::Generated;
use anabranch_lang::ir::{
    Call, GroupId, Head, Literal, Place, Protocol, RelId, RelationKind, RoleId, Rule, RuleId, Schedule, Timer,
};
use anabranch_lang::print::body_text;
use anabranch_lang::resolve::typed::{Known, typed};
use std::collections::{BTreeMap, BTreeSet};

/// Which node runs a rule.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Node {
    /// The remaining part, which keeps the role's name. A partitioned role has none.
    Stays,
    /// The new part.
    Moves,
    /// One of several partitions, selected by the facts that the rule reads.
    Partition,
}

/// The ticks in which a rule runs; see the module documentation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Ticks {
    Own,
    Late,
    Units,
    Held,
    Steps,
    Sealed,
}

/// Where and when a rule runs once its role is cut.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Run {
    pub node: Node,
    pub ticks: Ticks,
}

/// A cut role, in the form that the obligations check.
pub(crate) struct DividedRole<'p> {
    pub p: &'p Protocol,
    pub role: RoleId,
    /// The effects of each rule of the protocol.
    pub(crate) effects: Vec<Effects<'p>>,
    /// Where each rule of the role runs.
    pub runs: BTreeMap<RuleId, Run>,
    /// Which node takes each message and request.
    pub taken: BTreeMap<RelId, Node>,
    /// Unread tables, of which each node may have its own copy.
    pub(crate) unread: BTreeSet<RelId>,
    /// Whether partitions wait for a sequencer, at their start and during steps.
    pub(crate) sequenced: bool,
    /// The rules whose aggregates the sequencer combines. Their sums are assumed not to overflow.
    pub combined: BTreeSet<RuleId>,
    /// The plan's assumptions.
    pub assume: Assume,
}

/// The name of an obligation, and the function that checks it.
type Obligation = (&'static str, fn(&DividedRole<'_>) -> Result<(), Violation>);

/// All obligations except `answers`, which may also return assumptions, and `arithmetic`.
const OBLIGATIONS: &[Obligation] = &[
    ("heads", heads),
    ("stream", stream),
    ("once", once),
    ("event-driven", event_driven),
    ("ends", ends),
    ("start", start::check),
    ("calls", calls),
    ("gone", gone),
    ("place", place),
    ("clock", clock),
    ("draws", generates_value),
    ("block", block),
    ("pure", pure),
];

/// Checks all obligations except `answers` and `arithmetic`.
pub(crate) fn check(c: &DividedRole<'_>) -> Result<(), Violation> {
    OBLIGATIONS.iter().try_for_each(|(_, check)| check(c))
}

/// Checks the last obligations, `answers` and `arithmetic`. Returns the evidence for all obligations, and the remaining assumptions.
pub(crate) fn answers(
    c: &DividedRole<'_>,
    rewrite: &'static str,
) -> Result<(Vec<Evidence>, Vec<Assumption>), Violation> {
    let assumed = [answers::check(c)?, timer_assumptions(c.p, &c.shifted()), late(c)].concat();
    arithmetic::check(c)?;
    // Mention these obligations only for protocols that use the feature.
    let applies = |name: &&str| match *name {
        "calls" => c.p.relations.iter().any(|r| r.call == Some(Call::Made)),
        "gone" => c.p.watched().next().is_some(),
        "block" => c.rules().any(|(_, effects, _)| effects.whole.is_some()),
        _ => true,
    };
    let all: Vec<&str> =
        OBLIGATIONS.iter().map(|(name, _)| *name).filter(applies).chain(["answers"]).collect();
    let because = format!("the obligations common to all splits and partitionings hold ({})", all.join(", "));
    let evidence = |name, because| Evidence { item: Item { rewrite, name }, because, rules: Vec::new() };
    let exceptions = start::exception(c).into_iter().chain(answers::exceptions(c));
    let exceptions = exceptions.map(|(name, because)| evidence(name, because.into()));
    Ok((std::iter::once(evidence("owed", because)).chain(exceptions).collect(), assumed))
}

/// The assumptions for `forget` rules that get their events late, and may then read other rows than in the original.
fn late(c: &DividedRole<'_>) -> Vec<Assumption> {
    let statics = crate::analysis::sides::statics(c.p);
    let late = c.rules().filter_map(|(id, effects, run)| {
        let rule = &c.p.rules[id.index()];
        let forgets = run.ticks == Ticks::Late && matches!(rule.head, Head::Delete { forget: true, .. });
        let reads = || effects.reads.iter().any(|m| !m.drives(c.p) && !statics.contains(&m.rel));
        (forgets && reads()).then(|| Assumption::Late { rule: anabranch_lang::print::rule_text(c.p, rule) })
    });
    late.collect()
}

/// A rule and how it runs.
type RuleRun = (RuleId, Run);

impl<'p> DividedRole<'p> {
    /// A role that is split in two. Upstream rules run in the ticks `up`, and downstream rules that depend on crossing
    /// facts run in the ticks `down`.
    pub fn split(s: &Sides<'p>, cone: &Cone, up: Ticks, down: Ticks) -> DividedRole<'p> {
        let node = |side: Side| if side == Side::Stays { Node::Stays } else { Node::Moves };
        let run = |(id, side): (&RuleId, &Side)| {
            let ticks = match *side == s.up {
                true => up,
                // A unit is its receiver's whole input. Individual facts affect only the cone.
                false if down == Ticks::Units || cone.rules.contains(id) => down,
                false => Ticks::Own,
            };
            (*id, Run { node: node(*side), ticks })
        };
        DividedRole {
            p: s.p,
            role: s.role,
            effects: Effects::of(s.p),
            runs: s.rules.iter().map(run).collect(),
            taken: s.relations.iter().map(|(rel, side)| (*rel, node(*side))).collect(),
            unread: s.unread.clone(),
            sequenced: false,
            combined: BTreeSet::new(),
            assume: Assume::default(),
        }
    }

    /// The rules whose ticks stay whole, but whose logical time differs from their real time.
    fn shifted(&self) -> Vec<RuleId> {
        let shifted = |run: &Run| matches!(run.ticks, Ticks::Units | Ticks::Held | Ticks::Sealed);
        self.runs.iter().filter(|(_, run)| shifted(run)).map(|(id, _)| *id).collect()
    }

    /// A role whose rules run as given.
    pub fn running(p: &'p Protocol, role: RoleId, run: impl Fn(RuleId) -> Run) -> DividedRole<'p> {
        DividedRole {
            p,
            role,
            effects: Effects::of(p),
            runs: p.rules_of(role).map(|(id, _)| (id, run(id))).collect(),
            taken: BTreeMap::new(),
            unread: BTreeSet::new(),
            sequenced: false,
            combined: BTreeSet::new(),
            assume: Assume::default(),
        }
    }

    /// Whether another node than this one takes or reads a relation.
    fn is_shared(&self, rel: RelId, node: Node) -> bool {
        self.taken.get(&rel).is_some_and(|taker| *taker != node)
            || self
                .rules()
                .any(|(_, effects, run)| run.node != node && effects.reads.iter().any(|m| m.rel == rel))
    }

    fn rules(&self) -> impl Iterator<Item = (RuleId, &Effects<'p>, Run)> {
        self.runs.iter().map(|(id, run)| (*id, &self.effects[id.index()], *run))
    }

    fn name(&self, rel: RelId) -> &'p str {
        &self.p.relation(rel).name
    }

    fn place(&self, id: RuleId) -> Place {
        self.p.rules[id.index()].place
    }

    /// The first rule of a group that runs on another node than the group's first.
    fn apart<K: Ord>(&self, group: impl Fn(&Effects<'p>) -> Option<K>) -> Option<(K, RuleRun, RuleRun)> {
        self.unlike(|a, b| a.node != b.node, group)
    }

    /// Like `apart`, but other ticks count too: a sealed response leaves the sequencer later than the rest of its tick.
    fn separated_over_ticks<K: Ord>(
        &self,
        group: impl Fn(&Effects<'p>) -> Option<K>,
    ) -> Option<(K, RuleRun, RuleRun)> {
        self.unlike(|a, b| a != b, group)
    }

    /// Like `separated_over_ticks`, for the rules of a block. A sealed rule always leaves its block.
    fn separated_block(
        &self,
        block: impl Fn(&Effects<'p>) -> Option<GroupId>,
    ) -> Option<(GroupId, RuleRun, RuleRun)> {
        self.unlike(|a, b| a != b || a.ticks == Ticks::Sealed, block)
    }

    fn unlike<K: Ord>(
        &self,
        differ: impl Fn(Run, Run) -> bool,
        group: impl Fn(&Effects<'p>) -> Option<K>,
    ) -> Option<(K, RuleRun, RuleRun)> {
        let mut first: BTreeMap<K, RuleRun> = BTreeMap::new();
        for (id, effects, run) in self.rules() {
            let Some(key) = group(effects) else { continue };
            match first.get(&key) {
                Some(found) if differ(found.1, run) => return Some((key, *found, (id, run))),
                Some(_) => {}
                None => drop(first.insert(key, (id, run))),
            }
        }
        None
    }
}

fn heads(c: &DividedRole<'_>) -> Result<(), Violation> {
    let bundled = |rel: RelId| {
        let machine = c.p.machines.iter().find(|m| m.inputs().contains(&rel));
        machine.map_or(rel, |m| m.feed)
    };
    let head = |d: &Effects<'_>| d.writes.filter(|rel| !c.unread.contains(rel)).map(bundled);
    let Some((rel, (one, run), (other, _))) = c.apart(head) else { return Ok(()) };
    let (moved, stays) = if run.node == Node::Stays { (other, one) } else { (one, other) };
    Err(Violation::new(
        "heads",
        c.place(moved),
        format!("the rules of `{}` cannot be separated", c.name(rel)),
    )
    .here("this rule moves")
    .label(c.place(stays), "this one stays")
    .help(format!(
        "let all rules of `{0}` move or stay together: in a plan, name `{0}` as a whole",
        c.name(rel)
    )))
}

fn stream(c: &DividedRole<'_>) -> Result<(), Violation> {
    let to = |d: &Effects<'_>| {
        let message = c.p.relation(d.sends?);
        message.role.filter(|_| message.delivery.ordered)
    };
    if let Some((to, (one, _), (other, _))) = c.apart(to) {
        return Err(Violation::new(
            "stream",
            c.place(other),
            format!("the ordered messages to `{}` cannot be sent by two parts", c.p.role(to).name),
        )
        .here("sent by one part")
        .label(c.place(one), "sent by the other")
        .help("a unit of the stream is what one tick sends: move all its heads, or none"));
    }
    // An incoming unit must also be received by one node.
    let ordered = c.taken.iter().filter(|(rel, _)| c.p.relation(**rel).delivery.ordered);
    let taken: BTreeMap<Node, RelId> = ordered.map(|(rel, node)| (*node, *rel)).rev().collect();
    if let (Some(stays), Some(moves)) = (taken.get(&Node::Stays), taken.get(&Node::Moves)) {
        let (stays, moves) = (c.p.relation(*stays), c.p.relation(*moves));
        return Err(Violation::new(
            "stream",
            moves.place,
            format!(
                "`{}` and `{}` may arrive in one unit, which a single part must receive",
                moves.name, stays.name
            ),
        )
        .here("received by the part that moves")
        .label(stays.place, "received by the part that stays")
        .help("receive all ordered messages in one part, and forward what the other needs"));
    }
    Ok(())
}

fn once(c: &DividedRole<'_>) -> Result<(), Violation> {
    let word = |rel: RelId| {
        let delivery = c.p.relation(rel).delivery;
        let words = [("once", delivery.once), ("logged", delivery.logged), ("ordered", delivery.ordered)];
        words.into_iter().find(|(_, is_declared)| *is_declared).map(|(word, _)| word)
    };
    let sent = |d: &Effects<'_>| d.sends.filter(|rel| word(*rel).is_some());
    let twice = |rel: RelId, place| {
        let (name, word) = (c.name(rel), word(rel).unwrap_or_default());
        // Streams have their own item, since they have further requirements.
        let item = if word == "ordered" { "ordered" } else { "once" };
        let message =
            format!("`{name}` is {word}: the messages of one tick must not be spread over two ticks");
        Violation::new(item, place, message)
    };
    let without = |rel| match word(rel) {
        Some("once") => "; or remove `once` if its receiver tolerates duplicates",
        _ => "",
    };
    if let Some((rel, (one, _), (other, _))) = c.apart(sent) {
        return Err(twice(rel, c.place(other))
            .here("sent by one part")
            .label(c.place(one), "sent by the other")
            .help(format!("move all rules that send it, or none{}", without(rel))));
    }
    for (id, effects, run) in c.rules().filter(|(_, _, run)| matches!(run.ticks, Ticks::Late | Ticks::Steps))
    {
        if let Some(rel) = sent(effects) {
            return Err(twice(rel, c.place(id))
                .here(match run.ticks {
                    Ticks::Steps => "sent by each partition",
                    _ => "sent in different ticks than in the original",
                })
                .help(format!("leave this rule where it is{}", without(rel))));
        }
    }
    match c.separated_over_ticks(sent) {
        None => Ok(()),
        Some((rel, (one, _), (other, _))) => Err(twice(rel, c.place(other))
            .here("sent in one tick")
            .label(c.place(one), "sent in another")
            .help(format!("let one rule send it{}", without(rel)))),
    }
}

fn event_driven(c: &DividedRole<'_>) -> Result<(), Violation> {
    for (id, effects, _) in c.rules() {
        let acts = match &effects.rule.head {
            Head::Now { rel, .. } => c.p.relation(*rel).is_event(),
            Head::Nothing => false,
            _ => true,
        };
        if acts && !effects.reads.iter().any(|m| m.drives(c.p)) {
            let message = "this rule has an effect without a triggering event";
            return Err(
                Violation::new("event-driven", c.place(id), message).help("give it an event, or a timer")
            );
        }
    }
    Ok(())
}

fn ends(c: &DividedRole<'_>) -> Result<(), Violation> {
    let mut warnings = Vec::new();
    anabranch_lang::check::endless::check(c.p, &mut warnings);
    let start = |place: Place| (place.0.start().line, place.0.start().column);
    let is_relevant = |w: &anabranch_lang::diag::Diagnostic| {
        c.runs.keys().any(|id| start(c.place(*id)) == start(Place(w.primary.0)))
    };
    match warnings.into_iter().find(is_relevant) {
        None => Ok(()),
        Some(w) => Err(Violation::new("ends", Place(w.primary.0), w.message)
            .here("in the original this stops all rules of the role")
            .help("drive it with a timer")),
    }
}

/// For the rules, `gone` is a message that the request's node sends to itself. It arrives at
/// [the request's partition](crate::cohash).
fn gone(c: &DividedRole<'_>) -> Result<(), Violation> {
    for (request, gone) in c.p.watched() {
        for (id, _, run) in c.rules().filter(|(_, effects, _)| effects.reads.iter().any(|m| m.rel == gone)) {
            let elsewhere =
                [request, gone].iter().any(|rel| c.taken.get(rel).is_some_and(|node| *node != run.node));
            if elsewhere || c.sequenced || run.ticks != Ticks::Own {
                let message = format!(
                    "`{}` would be delivered later, or on a different node than its request",
                    c.name(gone)
                );
                return Err(Violation::new("gone", c.place(id), message)
                    .here("read here")
                    .label(
                        c.p.relation(request).place,
                        "only the node that receives this request learns that its client is gone",
                    )
                    .help("keep this rule with the rules that receive the request"));
            }
        }
    }
    Ok(())
}

fn calls(c: &DividedRole<'_>) -> Result<(), Violation> {
    let called = |rel: &RelId| c.p.relation(*rel).call.is_some_and(|part| part != Call::Gone);
    for (id, effects, run) in c.rules() {
        let Some(rel) = effects.writes.into_iter().chain(effects.reads.iter().map(|m| m.rel)).find(called)
        else {
            continue;
        };
        // Partitions must make calls with their own keys, which co-hashing ensures.
        if c.sequenced || run.node == Node::Moves || run.ticks != Ticks::Own {
            // The rule stays, but its part's outputs are held.
            if run.node == Node::Stays && run.ticks == Ticks::Held {
                let message = format!(
                    "the output of this part waits for the other part, but `{}` cannot wait",
                    c.name(rel)
                );
                return Err(Violation::new("calls", c.place(id), message)
                    .here("calls an external function, or receives its response")
                    .help("use another rewrite to split off the rules that make no calls"));
            }
            let message = format!("`{}` would be called, or answered, on another node or later", c.name(rel));
            return Err(Violation::new("calls", c.place(id), message)
                .here("this rule would move")
                .label(c.p.relation(rel).place, "responses go to the node that made the call")
                .help("do not move the rules that make calls or receive their responses; such a role can be partitioned by a key of its calls, without a sequencer"));
        }
    }
    Ok(())
}

fn place(c: &DividedRole<'_>) -> Result<(), Violation> {
    // Only a split fills `taken`. For a role without rules, nothing else distinguishes it from a partitioning.
    if !c.taken.is_empty() && c.runs.values().all(|run| run.node != Node::Partition) {
        let mut later = c.rules().filter(|(.., run)| run.ticks != Ticks::Own);
        let read = later.find_map(|(_, d, _)| {
            walk::mentions(d.rule).into_iter().find(|m| c.p.relation(m.rel).replicated)
        });
        let Some(read) = read else { return Ok(()) };
        let message = format!(
            "`{}` is replicated, and would be read at a different time than in the original",
            c.name(read.rel)
        );
        return Err(Violation::new("place", read.place, message)
            .here("read here")
            .help("leave this rule where it is"));
    }
    match effects::counts_partitions(c.p, c.role) {
        None => Ok(()),
        Some((what, place)) => Err(Violation::new(
            "place",
            place,
            format!("`{what}` has a different value once `{}` is partitioned", c.p.role(c.role).name),
        )
        .here("read here")
        .help("partition a protocol that counts partitions by hand: declare the role `partitioned`, and route its messages")),
    }
}

fn clock(c: &DividedRole<'_>) -> Result<(), Violation> {
    let found: Vec<(RuleId, Run, Place)> =
        c.rules().filter_map(|(id, d, run)| Some((id, run, d.clock?))).collect();
    for (id, run, place) in &found {
        let mut or = "";
        let (message, place) = match run {
            Run { node: Node::Partition, .. } if !c.assume.clocks => {
                or = "; if times are compared within one key only, set `assume = [\"clocks\"]` in the plan's `cohash`";
                ("each partition has a clock of its own", c.place(*id))
            }
            Run { ticks: Ticks::Units, .. } => {
                ("the part receives a unit later than the tick that sent it", *place)
            }
            Run { ticks: Ticks::Sealed, .. } => {
                ("this rule would run later, when all partitions have reported", *place)
            }
            Run { ticks: Ticks::Held, .. } => {
                ("this tick would get a later time than in the original", *place)
            }
            _ => continue,
        };
        return Err(Violation::new("clock", place, message).here("reads the clock").help(format!(
            "send the time in a column, or wait with a timer (`after delay while ..`, which restarts after a crash){or}"
        )));
    }
    let Some((first, run, place)) = found.first() else { return Ok(()) };
    if let Some(&(id, timer)) = acts(c.p, &c.shifted()).first() {
        let message = format!(
            "`{}` may fire too early relative to `now_ms()`, because a part learns of events late",
            c.name(timer)
        );
        return Err(Violation::new("clock", c.place(id), message)
            .here("has an effect when it fires")
            .label(*place, "the time is read here")
            .help("keep the timer in the part that reads the time, or do not read the time"));
    }
    match found.iter().find(|(_, other, _)| other.node != run.node) {
        None => Ok(()),
        Some((other, ..)) => {
            Err(Violation::new("clock", c.place(*other), "two parts that read `now_ms()` have two clocks")
                .here("read on one side")
                .label(c.place(*first), "and on the other")
                .help("read the time in one rule, and pass it on in a column"))
        }
    }
}

/// Whether a relation is an event that only rules observe. Other events are effects themselves: state machine commands,
/// calls, and notifications of the application.
fn passes_on(r: &anabranch_lang::ir::Relation) -> bool {
    r.kind == RelationKind::Event && r.call.is_none() && !r.durable
}

/// The timers that these rules read, each with a rule through which it has an effect, there or across the split. A
/// periodic timer that only sends counts as a retry, which could happen at any time. That does not hold if a rule reads
/// the clock, and so can tell that the timer cannot have fired yet.
fn acts(p: &Protocol, rules: &[RuleId]) -> Vec<(RuleId, RelId)> {
    let timed = p.rules.iter().any(|rule| Generated::by(walk::exprs(rule)).clock.is_some());
    let read = rules.iter().flat_map(|id| walk::mentions(&p.rules[id.index()])).map(|m| m.rel);
    let acting = BTreeSet::from_iter(read).into_iter().filter_map(|timer| {
        let RelationKind::Timer(Timer { schedule, .. }) = &p.relation(timer).kind else { return None };
        let retries = !timed && !matches!(schedule, Schedule::After { .. });
        let mut led = BTreeSet::from([timer]);
        loop {
            let before = led.len();
            for id in walk::ids(p) {
                let rule = &p.rules[id.index()];
                match &rule.head {
                    _ if !walk::mentions(rule).iter().any(|m| led.contains(&m.rel)) => {}
                    Head::Send { .. } if retries => {}
                    Head::Nothing => {}
                    Head::Now { rel, .. } | Head::Next { rel, .. } if passes_on(p.relation(*rel)) => {
                        _ = led.insert(*rel)
                    }
                    _ => return Some((id, timer)),
                }
            }
            if led.len() == before {
                return None;
            }
        }
    });
    acting.collect()
}

/// The assumptions for timers in ticks whose logical time differs from their real time. A lease, for example, then
/// appears longer or shorter.
pub(crate) fn timer_assumptions(p: &Protocol, rules: &[RuleId]) -> Vec<Assumption> {
    let name = |(_, timer): (RuleId, RelId)| Assumption::Timer { name: p.relation(timer).name.clone() };
    acts(p, rules).into_iter().map(name).collect()
}

fn pure(c: &DividedRole<'_>) -> Result<(), Violation> {
    for (id, effects, run) in c.rules().filter(|(_, _, run)| run.ticks == Ticks::Late) {
        // Groups in one tick make the same choice. Inputs and timers may be spread over ticks in the original too,
        // unless another node has seen them together.
        let derived = |m: &walk::Mention<'_>| {
            let relation = c.p.relation(m.rel);
            let comes = is_input(relation) || matches!(relation.kind, RelationKind::Timer(_));
            m.drives(c.p) && (!comes || c.is_shared(m.rel, run.node))
        };
        let is_durable_event = |rel: &RelId| c.p.relation(*rel).is_event() && c.p.relation(*rel).durable;
        let machine_effect = match effects.writes.is_some_and(|rel| c.p.relation(rel).kind.is_machine_input())
        {
            true => "feeds a durable state machine in tick order",
            false => "notifies the application in tick order",
        };
        let chooses = effects
            .choice_types
            .first()
            .map(|(_, place)| *place)
            .filter(|_| effects.reads.iter().any(derived));
        let what = [
            ("generates a value", effects.generates_value),
            ("reads the clock", effects.clock),
            ("numbers the facts of one tick", effects.numbers),
            ("chooses by the seed of its tick", chooses),
            (machine_effect, effects.writes.filter(is_durable_event).map(|_| c.place(id))),
        ];
        if let Some((what, place)) = what.into_iter().find_map(|(what, place)| Some((what, place?))) {
            return Err(Violation::new(
                "pure",
                place,
                format!("this {what}, but facts that cross the split are regrouped into different ticks"),
            )
            .here("here")
            .label(c.place(id), "in this rule")
            .help("compute it into an event in the part that sends the fact, and send that event across the split"));
        }
    }
    Ok(())
}

fn generates_value(c: &DividedRole<'_>) -> Result<(), Violation> {
    if let Some((_, (one, _), (other, _))) = c.separated_block(|d| d.shares) {
        return Err(Violation::new(
            "draws",
            c.place(other),
            "the rules of this `on` block share a generated value",
        )
        .here("this rule and the other would generate different values")
        .label(c.place(one), "on the other side, or earlier")
        .help("name what the rule sends (`naming`): the generated value is then in an event that both rules read"));
    }
    for (id, effects, _) in c.rules().filter(|(_, _, run)| run.ticks == Ticks::Steps) {
        if let Some(place) = effects.generates_value.or(effects.choice_types.first().map(|(_, place)| *place))
        {
            return Err(Violation::new(
                "draws",
                place,
                "each partition would generate, choose or number separately",
            )
            .here("here")
            .label(c.place(id), "this runs in all partitions")
            .help("do it in an event that does not involve the partitions, and read that event"));
        }
    }
    // An id is routed by the first column of its event, and a timer's duration columns do not cross.
    let unnamed =
        |m: &&walk::Mention<'_>| c.p.relation(m.rel).named() == 0 && !c.p.relation(m.rel).columns.is_empty();
    for (_, effects, run) in c.rules() {
        let elsewhere = c.sequenced || run.ticks != Ticks::Own || run.node == Node::Moves;
        let timer = effects.reads.iter().filter(unnamed).find(|m| elsewhere || c.is_shared(m.rel, run.node));
        if let (Some(place), Some(timer)) = (effects.generates_value, timer) {
            return Err(Violation::new(
                "draws",
                place,
                "an id that is generated here would be routed by a different value",
            )
            .here("generated here")
            .label(timer.place, "this timer has no column but its duration")
            .help("give the timer a column"));
        }
    }
    // Rules that choose among the same values in one tick make the same choice. Two nodes have different seeds, and
    // would not.
    let all = || {
        c.rules().flat_map(|(id, effects, run)| {
            effects.choice_types.iter().map(move |(choice_types, place)| (id, run, choice_types, place))
        })
    };
    for (id, run, choice_types, place) in all() {
        let before = all().take_while(|(earlier, ..)| *earlier != id);
        let alike =
            |others: &Option<String>| choice_types.is_none() || others.is_none() || choice_types == others;
        for (other, there, ..) in before.filter(|(_, _, others, _)| alike(others)) {
            let own = run.ticks == Ticks::Own && there.ticks == Ticks::Own;
            if there != run && !own {
                return Err(Violation::new(
                    "draws",
                    *place,
                    "two rules that choose in one tick may make the same choice",
                )
                .here("on one side")
                .label(c.place(other), "on the other side")
                .help("choose once, into an event, and let both read that"));
            }
        }
    }
    Ok(())
}

fn block(c: &DividedRole<'_>) -> Result<(), Violation> {
    let Some((_, (one, _), (other, _))) = c.separated_block(|d| d.whole) else { return Ok(()) };
    let message =
        "the rules of this `on` block fire all or nothing, but an arithmetic error would stop only one part";
    Err(Violation::new("block", c.place(other), message)
        .here("this rule and the other would be separated")
        .label(c.place(one), "the other rule; a calculation in their block may fail")
        .help("calculate it before the brace, `on .., let next = n + 1 {`: then it is a condition of both parts"))
}

/// A literal in the prefix of a block has the type that any of its rules gives it. So such a block must stay whole.
pub(crate) fn keeps_types(before: &Protocol, after: &Protocol) -> Result<(), Violation> {
    let binds = |literal: &Literal| matches!(literal, Literal::Let(..) | Literal::For(..));
    // Identify a block by its prefix's bindings and its size, since its events may have been renamed.
    let block = |p: &Protocol, rule: &Rule| {
        let mut bindings = rule.body[..rule.on?.1].to_vec();
        bindings.retain(binds);
        Some((body_text(p, &bindings), p.rules.iter().filter(|other| other.on == rule.on).count()))
    };
    if !before.rules.iter().any(|rule| rule.on.is_some_and(|on| rule.body[..on.1].iter().any(binds))) {
        return Ok(());
    }
    let mut apart = before.clone();
    apart.rules.iter_mut().for_each(|rule| rule.on = None);
    anabranch_lang::ir::number_leaves(&mut apart);
    for (rule, alone) in before.rules.iter().zip(typed(&apart).rules) {
        let is_untyped_literal = |literal: &Literal| {
            let (Literal::Let(pattern, e) | Literal::For(pattern, e)) = literal else { return None };
            let is_inferred = || {
                has_bare_number(e.tokens.stream()) || e.tokens.expr().is_some_and(crate::keys::takes_its_type)
            };
            let is_open = |name: &String| {
                alone.get(name).map_or_else(is_inferred, |inferred| inferred.known == Known::Guessed)
            };
            anabranch_lang::ir::query::vars(pattern).into_iter().find(is_open)
        };
        let Some(name) = rule.body[..rule.on.map_or(0, |on| on.1)].iter().find_map(is_untyped_literal) else {
            continue;
        };
        // Compare all such blocks, since the remainder of one may have the former size of another.
        let own = block(before, rule).map(|(bindings, _)| bindings);
        let sizes = |p: &Protocol| {
            let mut all = Vec::from_iter(p.rules.iter().filter_map(|other| block(p, other)));
            all.retain(|(bindings, size)| Some(bindings) == own.as_ref() && *size > 1);
            all.sort();
            all
        };
        if sizes(before) != sizes(after) {
            return Err(Violation::new(
                "block",
                rule.place,
                format!("the type of `{name}` may depend on another rule of this `on` block"),
            )
            .here("the block would not stay whole")
            .help("write the type where it is bound: `1u64`, `parse::<u64>()`"));
        }
    }
    Ok(())
}
