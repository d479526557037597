//! What every cut owes, whichever rewrite makes it.
//!
//! A rewrite is a *cut*, which says where each rule of a role runs afterwards, and a *mechanism*, which carries the facts that
//! cross. Its own file argues about order alone: why a client cannot tell when facts arrive. All else follows from where a
//! rule runs ([`Run`]) and from what it does ([`Effects`]), and is asked here, once.
//!
//! Of a rule, a cut changes the *node* that runs it, or the *ticks* in which it runs:
//!
//! | ticks | of the original they are |
//! |---|---|
//! | [`Ticks::Own`] | ticks, at the same moment |
//! | [`Ticks::Late`] | pieces of ticks: facts come one by one, after the tick that they belong to |
//! | [`Ticks::Units`] | whole ticks in their order, later |
//! | [`Ticks::Held`] | whole ticks in their order, which count as later than they were |
//! | [`Ticks::Steps`] | one tick in all partitions at once |
//! | [`Ticks::Sealed`] | as `Units`, but each rule keeps its matches until then by itself: it is in no block any more |
//!
//! | item | asks |
//! |---|---|
//! | `heads` | rules with the same head that is local to the role run on one node |
//! | `stream` | `ordered` messages to one role are sent, and those to this role taken, by one node: a unit is whole |
//! | `once` | so are messages that say `once` (or `logged`), in whole ticks: equal ones of two nodes or ticks would arrive twice |
//! | `event-driven` | every rule that does something has an event: a node without events sleeps |
//! | `ends` | no macro-step of the role is seen to run for ever: it would stop the other rules too |
//! | `start` | each part has a first tick of its own: what `start` sets off stays within it and is not durable, and no rule tells that tick from others in another way. That a lost disk is noted is no harm where nothing comes before it. [`start`] has the argument and two exceptions |
//! | `gone` | what hears that a client has gone runs where its request is taken, in its own ticks |
//! | `clock` | `now_ms()` is read on one node, in its own ticks, and then no timer acts in ticks that run at another time than they count: or time would run backwards |
//! | `pure` | what runs late takes nothing from its tick: facts of two ticks may meet in one |
//! | `draws` | what several rules draw together is drawn once: those of an `on` block stay together, and so do those that choose by one tick's seed |
//! | `block` | an `on` block that does nothing where something in it has no value stays whole: each half would know of its own |
//! | `answers` | the first answer to a request is one that could be the first before ([`answers`]) |
//! | `calls` | what calls a function outside, and what takes its answers, stays where it was or in its key's partition, in its own ticks: answers come to the node that called |
//! | `place` | nobody reads a partition's number, or how many there are, of a role that becomes partitioned |
//!
//! What a crash of one part means is [`crate::analysis::fate`]'s (`durable`). New names come from
//! [`anabranch_lang::fresh`]. How often a message may arrive is the language's affair: unless it says `once`, one that is given in
//! several ways may repeat, so no cut has to prove that two rules, or two facts, never send the same.

mod answers;
mod effects;
mod start;

pub(crate) use answers::{commute, has_req};
pub(crate) use effects::{Effects, all_or_nothing};

use crate::analysis::rust::has_bare_number;
use crate::analysis::{Against, Cone, Side, Sides, walk};
use crate::cohash::Assume;
use crate::routing::is_input;
use crate::verdict::{Assumption, Evidence, Item};
use anabranch_lang::ir::{
    Call, GroupId, Head, Literal, Place, Protocol, RelId, RelationKind, RoleId, Rule, RuleId, Schedule, Timer,
};
use anabranch_lang::print::body_text;
use anabranch_lang::resolve::typed::{Known, typed};
use std::collections::{BTreeMap, BTreeSet};

/// Which node runs a rule.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Node {
    /// What keeps the role's name; if the role is partitioned, nothing stays.
    Stays,
    /// The new part.
    Moves,
    /// One of several partitions, which the facts that the rule reads choose.
    Partition,
}

/// In which ticks it runs.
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

/// A role that is cut, as far as its obligations go.
pub(crate) struct Cutting<'p> {
    pub p: &'p Protocol,
    pub role: RoleId,
    /// What each rule of the protocol does.
    pub effects: Vec<Effects<'p>>,
    /// Where each rule of the role runs.
    pub runs: BTreeMap<RuleId, Run>,
    /// Which node takes each message and request.
    pub taken: BTreeMap<RelId, Node>,
    /// Tables of which each node may have one of its own, since nobody reads them.
    pub unread: BTreeSet<RelId>,
    /// Partitions wait for a sequencer at times, and at their start.
    pub sequenced: bool,
    /// What the keys of partitions need not have in common.
    pub assume: Assume,
}

/// What an obligation is called, and what finds it broken.
type Owed = (&'static str, fn(&Cutting<'_>) -> Result<(), Against>);

/// All of them but `answers`, which may leave something to be taken on trust.
const OWED: &[Owed] = &[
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
    ("draws", draws),
    ("block", block),
    ("pure", pure),
];

/// Checks them.
pub(crate) fn check(c: &Cutting<'_>) -> Result<(), Against> {
    OWED.iter().try_for_each(|(_, check)| check(c))
}

/// Checks the last one, `answers`. Gives what it leaves to be taken on trust, and what can then be said of all.
pub(crate) fn answers(
    c: &Cutting<'_>,
    rewrite: &'static str,
) -> Result<(Vec<Evidence>, Vec<Assumption>), Against> {
    let assumed = [answers::check(c)?, prompt(c.p, &c.shifted()), late(c)].concat();
    // Most protocols call nobody, and need not be told about it.
    let said = |name: &&str| match *name {
        "calls" => c.p.relations.iter().any(|r| r.call == Some(Call::Made)),
        "gone" => c.p.watched().next().is_some(),
        "block" => c.rules().any(|(_, effects, _)| effects.whole.is_some()),
        _ => true,
    };
    let all: Vec<&str> = OWED.iter().map(|(name, _)| *name).filter(said).chain(["answers"]).collect();
    let because = format!("the obligations common to all splits and partitionings hold ({})", all.join(", "));
    let evidence = |name, because| Evidence { item: Item { rewrite, name }, because, rules: Vec::new() };
    let exceptions = start::exception(c).into_iter().chain(answers::exceptions(c));
    let exceptions = exceptions.map(|(name, because)| evidence(name, because.into()));
    Ok((std::iter::once(evidence("owed", because)).chain(exceptions).collect(), assumed))
}

/// The `forget` rules that get their events late, and then read other rows than they would have.
fn late(c: &Cutting<'_>) -> Vec<Assumption> {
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
type Running = (RuleId, Run);

impl<'p> Cutting<'p> {
    /// A role that is split in two. What depends on what crosses runs in other ticks: `down` on the side that reads it, `up`
    /// on the one that derives it.
    pub fn split(s: &Sides<'p>, cone: &Cone, up: Ticks, down: Ticks) -> Cutting<'p> {
        let node = |side: Side| if side == Side::Stays { Node::Stays } else { Node::Moves };
        let run = |(id, side): (&RuleId, &Side)| {
            let ticks = match *side == s.up {
                true => up,
                // A unit is the whole input of whoever takes units; of facts, only the cone depends on.
                false if down == Ticks::Units || cone.rules.contains(id) => down,
                false => Ticks::Own,
            };
            (*id, Run { node: node(*side), ticks })
        };
        Cutting {
            p: s.p,
            role: s.role,
            effects: Effects::of(s.p),
            runs: s.rules.iter().map(run).collect(),
            taken: s.relations.iter().map(|(rel, side)| (*rel, node(*side))).collect(),
            unread: s.unread.clone(),
            sequenced: false,
            assume: Assume::default(),
        }
    }

    /// The rules whose ticks stay whole, and run at another time than they count.
    fn shifted(&self) -> Vec<RuleId> {
        let shifted = |run: &Run| matches!(run.ticks, Ticks::Units | Ticks::Held | Ticks::Sealed);
        self.runs.iter().filter(|(_, run)| shifted(run)).map(|(id, _)| *id).collect()
    }

    /// A role whose rules run as given.
    pub fn running(p: &'p Protocol, role: RoleId, run: impl Fn(RuleId) -> Run) -> Cutting<'p> {
        Cutting {
            p,
            role,
            effects: Effects::of(p),
            runs: p.rules_of(role).map(|(id, _)| (id, run(id))).collect(),
            taken: BTreeMap::new(),
            unread: BTreeSet::new(),
            sequenced: false,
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
    fn apart<K: Ord>(&self, group: impl Fn(&Effects<'p>) -> Option<K>) -> Option<(K, Running, Running)> {
        self.unlike(|a, b| a.node != b.node, group)
    }

    /// The same, or in other ticks: a sealed answer leaves the sequencer later than what it belongs to.
    fn parted<K: Ord>(&self, group: impl Fn(&Effects<'p>) -> Option<K>) -> Option<(K, Running, Running)> {
        self.unlike(|a, b| a != b, group)
    }

    /// The same for the rules of a block.
    fn broken_up(
        &self,
        block: impl Fn(&Effects<'p>) -> Option<GroupId>,
    ) -> Option<(GroupId, Running, Running)> {
        self.unlike(|a, b| a != b || a.ticks == Ticks::Sealed, block)
    }

    fn unlike<K: Ord>(
        &self,
        differ: impl Fn(Run, Run) -> bool,
        group: impl Fn(&Effects<'p>) -> Option<K>,
    ) -> Option<(K, Running, Running)> {
        let mut first: BTreeMap<K, Running> = BTreeMap::new();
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

fn heads(c: &Cutting<'_>) -> Result<(), Against> {
    let bundled = |rel: RelId| {
        let machine = c.p.machines.iter().find(|m| m.inputs().contains(&rel));
        machine.map_or(rel, |m| m.feed)
    };
    let head = |d: &Effects<'_>| d.writes.filter(|rel| !c.unread.contains(rel)).map(bundled);
    let Some((rel, (one, run), (other, _))) = c.apart(head) else { return Ok(()) };
    let (moved, stays) = if run.node == Node::Stays { (other, one) } else { (one, other) };
    Err(Against::new("heads", c.place(moved), format!("the rules of `{}` cannot be separated", c.name(rel)))
        .here("this rule moves")
        .label(c.place(stays), "this one stays")
        .help(format!(
            "let all rules of `{0}` move or stay together: in a plan, name `{0}` as a whole",
            c.name(rel)
        )))
}

fn stream(c: &Cutting<'_>) -> Result<(), Against> {
    let to = |d: &Effects<'_>| {
        let message = c.p.relation(d.sends?);
        message.role.filter(|_| message.delivery.ordered)
    };
    if let Some((to, (one, _), (other, _))) = c.apart(to) {
        return Err(Against::new(
            "stream",
            c.place(other),
            format!("the ordered messages to `{}` cannot be sent by two parts", c.p.role(to).name),
        )
        .here("sent by one part")
        .label(c.place(one), "sent by the other")
        .help("a unit of the stream is what one tick sends: move all its heads, or none"));
    }
    // A unit that arrives is taken whole, too.
    let ordered = c.taken.iter().filter(|(rel, _)| c.p.relation(**rel).delivery.ordered);
    let taken: BTreeMap<Node, RelId> = ordered.map(|(rel, node)| (*node, *rel)).rev().collect();
    if let (Some(stays), Some(moves)) = (taken.get(&Node::Stays), taken.get(&Node::Moves)) {
        let (stays, moves) = (c.p.relation(*stays), c.p.relation(*moves));
        return Err(Against::new(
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

fn once(c: &Cutting<'_>) -> Result<(), Against> {
    let word = |rel: RelId| {
        let delivery = c.p.relation(rel).delivery;
        let words = [("once", delivery.once), ("logged", delivery.logged), ("ordered", delivery.ordered)];
        words.into_iter().find(|(_, said)| *said).map(|(word, _)| word)
    };
    let sent = |d: &Effects<'_>| d.sends.filter(|rel| word(*rel).is_some());
    let twice = |rel: RelId, place| {
        let (name, word) = (c.name(rel), word(rel).unwrap_or_default());
        // A stream has its own item, for what it asks besides.
        let item = if word == "ordered" { "ordered" } else { "once" };
        let message =
            format!("`{name}` is {word}: the messages of one tick must not be spread over two ticks");
        Against::new(item, place, message)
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
    match c.parted(sent) {
        None => Ok(()),
        Some((rel, (one, _), (other, _))) => Err(twice(rel, c.place(other))
            .here("sent in one tick")
            .label(c.place(one), "sent in another")
            .help(format!("let one rule send it{}", without(rel)))),
    }
}

fn event_driven(c: &Cutting<'_>) -> Result<(), Against> {
    for (id, effects, _) in c.rules() {
        let acts = match &effects.rule.head {
            Head::Now { rel, .. } => c.p.relation(*rel).is_event(),
            Head::Nothing => false,
            _ => true,
        };
        if acts && !effects.reads.iter().any(|m| m.drives(c.p)) {
            let message = "this rule has an effect without a triggering event";
            return Err(
                Against::new("event-driven", c.place(id), message).help("give it an event, or a timer")
            );
        }
    }
    Ok(())
}

fn ends(c: &Cutting<'_>) -> Result<(), Against> {
    let mut warnings = Vec::new();
    anabranch_lang::check::endless::check(c.p, &mut warnings);
    let start = |place: Place| (place.0.start().line, place.0.start().column);
    let mine = |w: &anabranch_lang::diag::Diagnostic| {
        c.runs.keys().any(|id| start(c.place(*id)) == start(Place(w.primary.0)))
    };
    match warnings.into_iter().find(mine) {
        None => Ok(()),
        Some(w) => Err(Against::new("ends", Place(w.primary.0), w.message)
            .here("in the original this stops all rules of the role")
            .help("drive it with a timer")),
    }
}

/// To the rules it is a message that the request's node sends to itself. Partitions get it [where the request went](crate::cohash).
fn gone(c: &Cutting<'_>) -> Result<(), Against> {
    for (request, gone) in c.p.watched() {
        for (id, _, run) in c.rules().filter(|(_, effects, _)| effects.reads.iter().any(|m| m.rel == gone)) {
            let elsewhere =
                [request, gone].iter().any(|rel| c.taken.get(rel).is_some_and(|node| *node != run.node));
            if elsewhere || c.sequenced || run.ticks != Ticks::Own {
                let message = format!(
                    "`{}` would be delivered later, or on a different node than its request",
                    c.name(gone)
                );
                return Err(Against::new("gone", c.place(id), message)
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

fn calls(c: &Cutting<'_>) -> Result<(), Against> {
    let called = |rel: &RelId| c.p.relation(*rel).call.is_some_and(|part| part != Call::Gone);
    for (id, effects, run) in c.rules() {
        let Some(rel) = effects.writes.into_iter().chain(effects.reads.iter().map(|m| m.rel)).find(called)
        else {
            continue;
        };
        // Partitions must call under their own keys, which co-hashing sees to.
        if c.sequenced || run.node == Node::Moves || run.ticks != Ticks::Own {
            // It stays, and what it sends is held back.
            if run.node == Node::Stays && run.ticks == Ticks::Held {
                let message = format!(
                    "the output of this part waits for the other part, but `{}` cannot wait",
                    c.name(rel)
                );
                return Err(Against::new("calls", c.place(id), message)
                    .here("calls an external function, or receives its response")
                    .help("use another rewrite to split off the rules that make no calls"));
            }
            let message = format!("`{}` would be called, or answered, on another node or later", c.name(rel));
            return Err(Against::new("calls", c.place(id), message)
                .here("this rule would move")
                .label(c.p.relation(rel).place, "responses go to the node that made the call")
                .help("do not move the rules that make calls or receive their responses; such a role can be partitioned by a key of its calls, without a sequencer"));
        }
    }
    Ok(())
}

fn place(c: &Cutting<'_>) -> Result<(), Against> {
    // A split says where each relation goes; a role without rules has no other sign of it.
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
        return Err(Against::new("place", read.place, message)
            .here("read here")
            .help("leave this rule where it is"));
    }
    match effects::counts_partitions(c.p, c.role) {
        None => Ok(()),
        Some((what, place)) => Err(Against::new(
            "place",
            place,
            format!("`{what}` has a different value once `{}` is partitioned", c.p.role(c.role).name),
        )
        .here("read here")
        .help("partition a protocol that counts partitions by hand: declare the role `partitioned`, and route its messages")),
    }
}

fn clock(c: &Cutting<'_>) -> Result<(), Against> {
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
        return Err(Against::new("clock", place, message).here("reads the clock").help(format!(
            "send the time in a column, or wait with a timer (`after delay while ..`, which restarts after a crash){or}"
        )));
    }
    let Some((first, run, place)) = found.first() else { return Ok(()) };
    if let Some(&(id, timer)) = acts(c.p, &c.shifted()).first() {
        let message = format!(
            "`{}` may fire too early relative to `now_ms()`, because a part learns of events late",
            c.name(timer)
        );
        return Err(Against::new("clock", c.place(id), message)
            .here("has an effect when it fires")
            .label(*place, "the time is read here")
            .help("keep the timer in the part that reads the time, or do not read the time"));
    }
    match found.iter().find(|(_, other, _)| other.node != run.node) {
        None => Ok(()),
        Some((other, ..)) => {
            Err(Against::new("clock", c.place(*other), "two parts that read `now_ms()` have two clocks")
                .here("read on one side")
                .label(c.place(*first), "and on the other")
                .help("read the time in one rule, and pass it on in a column"))
        }
    }
}

/// Whether a relation is an event that only rules hear of. Others are acts themselves: commands of a machine, calls, and what the application is told.
fn passes_on(r: &anabranch_lang::ir::Relation) -> bool {
    r.kind == RelationKind::Event && r.call.is_none() && !r.durable
}

/// The timers that some rules read, each with a rule by which it does something, there or where an event crosses to. What a timer that repeats only sends is a retry, which could come at any time;
/// unless some rule tells the time, and so that it cannot have fired.
fn acts(p: &Protocol, rules: &[RuleId]) -> Vec<(RuleId, RelId)> {
    let timed = Effects::of(p).iter().any(|effects| effects.clock.is_some());
    let acting = (0..p.relations.len() as u32).map(RelId).filter_map(|timer| {
        let RelationKind::Timer(Timer { schedule, .. }) = &p.relation(timer).kind else { return None };
        let retries = !timed && !matches!(schedule, Schedule::After { .. });
        let mut led = BTreeSet::from([timer]);
        loop {
            let before = led.len();
            for id in walk::ids(p) {
                let rule = &p.rules[id.index()];
                let follows = |rel: RelId| {
                    led.contains(&rel) && walk::readers(p, timer).iter().any(|id| rules.contains(id))
                };
                match &rule.head {
                    _ if !walk::mentions(rule).iter().any(|m| follows(m.rel)) => {}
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

/// What is taken on trust of timers in ticks that count at another time than they run: a lease, say, seems longer or shorter then.
pub(crate) fn prompt(p: &Protocol, rules: &[RuleId]) -> Vec<Assumption> {
    let name = |(_, timer): (RuleId, RelId)| Assumption::Timer { name: p.relation(timer).name.clone() };
    acts(p, rules).into_iter().map(name).collect()
}

fn pure(c: &Cutting<'_>) -> Result<(), Against> {
    for (id, effects, run) in c.rules().filter(|(_, _, run)| run.ticks == Ticks::Late) {
        // Groups of one tick choose alike. Inputs and timers may come apart in the original, too, if nobody else has seen them together.
        let derived = |m: &walk::Mention<'_>| {
            let relation = c.p.relation(m.rel);
            let comes = is_input(relation) || matches!(relation.kind, RelationKind::Timer(_));
            m.drives(c.p) && (!comes || c.is_shared(m.rel, run.node))
        };
        let told = |rel: &RelId| c.p.relation(*rel).is_event() && c.p.relation(*rel).durable;
        let tells = match effects.writes.is_some_and(|rel| c.p.relation(rel).kind.is_machine_input()) {
            true => "feeds a durable state machine in tick order",
            false => "notifies the application in tick order",
        };
        let chooses =
            effects.lots.first().map(|(_, place)| *place).filter(|_| effects.reads.iter().any(derived));
        let what = [
            ("generates a value", effects.draws),
            ("reads the clock", effects.clock),
            ("numbers the facts of one tick", effects.numbers),
            ("chooses by the seed of its tick", chooses),
            (tells, effects.writes.filter(told).map(|_| c.place(id))),
        ];
        if let Some((what, place)) = what.into_iter().find_map(|(what, place)| Some((what, place?))) {
            return Err(Against::new(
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

fn draws(c: &Cutting<'_>) -> Result<(), Against> {
    if let Some((_, (one, _), (other, _))) = c.broken_up(|d| d.shares) {
        return Err(Against::new(
            "draws",
            c.place(other),
            "the rules of this `on` block share a generated value",
        )
        .here("this rule and the other would generate different values")
        .label(c.place(one), "on the other side, or earlier")
        .help("name what the rule sends (`naming`): the generated value is then in an event that both rules read"));
    }
    for (id, effects, _) in c.rules().filter(|(_, _, run)| run.ticks == Ticks::Steps) {
        if let Some(place) = effects.draws.or(effects.lots.first().map(|(_, place)| *place)) {
            return Err(Against::new(
                "draws",
                place,
                "each partition would generate, choose or number separately",
            )
            .here("here")
            .label(c.place(id), "this runs in all partitions")
            .help("do it in an event that does not involve the partitions, and read that event"));
        }
    }
    // An id is routed by the first column of its event, and a timer leaves its durations behind.
    let unnamed =
        |m: &&walk::Mention<'_>| c.p.relation(m.rel).named() == 0 && !c.p.relation(m.rel).columns.is_empty();
    for (_, effects, run) in c.rules() {
        let elsewhere = c.sequenced || run.ticks != Ticks::Own || run.node == Node::Moves;
        let timer = effects.reads.iter().filter(unnamed).find(|m| elsewhere || c.is_shared(m.rel, run.node));
        if let (Some(place), Some(timer)) = (effects.draws, timer) {
            return Err(Against::new(
                "draws",
                place,
                "an id that is generated here would be routed by a different value",
            )
            .here("generated here")
            .label(timer.place, "this timer has no column but its duration")
            .help("give the timer a column"));
        }
    }
    // Rules that choose among the same values in one tick choose the same: not so on two nodes, which have two seeds.
    let all = || {
        c.rules().flat_map(|(id, effects, run)| {
            effects.lots.iter().map(move |(lots, place)| (id, run, lots, place))
        })
    };
    for (id, run, lots, place) in all() {
        let before = all().take_while(|(earlier, ..)| *earlier != id);
        let alike = |others: &Option<String>| lots.is_none() || others.is_none() || lots == others;
        for (other, there, ..) in before.filter(|(_, _, others, _)| alike(others)) {
            let own = run.ticks == Ticks::Own && there.ticks == Ticks::Own;
            if there != run && !own {
                return Err(Against::new(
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

fn block(c: &Cutting<'_>) -> Result<(), Against> {
    let Some((_, (one, _), (other, _))) = c.broken_up(|d| d.whole) else { return Ok(()) };
    let message =
        "the rules of this `on` block fire all or nothing, but an arithmetic error would stop only one part";
    Err(Against::new("block", c.place(other), message)
        .here("this rule and the other would be separated")
        .label(c.place(one), "the other rule; a calculation in their block may fail")
        .help("calculate it before the brace, `on .., let next = n + 1 {`: then it is a condition of both parts"))
}

/// A literal in the prefix of a block has the type that any of its rules gives it. So such a block must stay whole.
pub(crate) fn keeps_types(before: &Protocol, after: &Protocol) -> Result<(), Against> {
    let binds = |literal: &Literal| matches!(literal, Literal::Let(..) | Literal::For(..));
    // A block is known again by what its prefix binds, and by its size: its events may have other names.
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
        let untold = |literal: &Literal| {
            let (Literal::Let(pattern, e) | Literal::For(pattern, e)) = literal else { return None };
            let is_inferred = || {
                has_bare_number(&e.tokens.0)
                    || syn::parse2(e.tokens.0.clone()).is_ok_and(|e| crate::keys::takes_its_type(&e))
            };
            let is_open =
                |name: &String| alone.get(name).map_or_else(is_inferred, |told| told.known == Known::Guessed);
            anabranch_lang::ir::query::vars(pattern).into_iter().find(is_open)
        };
        let Some(name) = rule.body[..rule.on.map_or(0, |on| on.1)].iter().find_map(untold) else { continue };
        // Of all such blocks: what is left of one may be as large as another one was.
        let own = block(before, rule).map(|(bindings, _)| bindings);
        let sizes = |p: &Protocol| {
            let mut all = Vec::from_iter(p.rules.iter().filter_map(|other| block(p, other)));
            all.retain(|(bindings, size)| Some(bindings) == own.as_ref() && *size > 1);
            all.sort();
            all
        };
        if sizes(before) != sizes(after) {
            return Err(Against::new(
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
