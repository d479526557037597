//! Finds the rewrites that spread a role's work over more nodes, their gains, and the obstacles to the other rewrites.
//!
//! [`rewrite_options`] tries every rewrite. [`outlook`] sorts the results by importance, and merges equal reasons. [`table`]
//! renders the summary that `anabranch explain` prints first.

mod alternatives;
mod table;

pub use alternatives::{alternatives, alternatives_text};
pub use table::table;

use crate::analysis::arguments::sent_by_clients;
use crate::plan::profile::is_skewed;
use crate::plan::traffic::Traffic;
use crate::plan::{Rewrite, Trials, apply_rewrite, file};
use crate::routing::is_input;
use crate::{Cut, Decoupling, Item, Justification, Naming, Refusal, carry, cohash, cuts, partial};
use anabranch_lang::fresh::Names;
use anabranch_lang::ir::query;
use anabranch_lang::ir::{Head, Hole, Protocol, Relation, RelationKind, Role, RoleId, Rule, Version};
use anabranch_lang::syntax::modules::LIBRARY;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A candidate rewrite of a role, with its verdict.
#[derive(Debug)]
pub struct RewriteOption {
    /// The rewrite, as a plan step.
    pub rewrite: Rewrite,
    /// A preparatory step, if any, which changes no behaviour by itself.
    pub before: Option<Rewrite>,
    /// A one-line description.
    pub title: String,
    /// Why the rewrite is sound, or the rule that prevents it.
    pub verdict: Result<Justification, Box<Refusal>>,
    /// If all decouplings refuse the cut: the precondition items that fail for the other decouplings.
    pub also: Vec<Item>,
    /// How much work it takes off one node, if it is accepted.
    pub gain: Option<Gain>,
}

/// How much work a rewrite takes off one node. The numbers are counted in the source, not measured or estimated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Gain {
    /// Partitions run rules, each for its own keys.
    Keys {
        /// The number of partitioned rules. One node runs the other rules for all partitions.
        rules: usize,
        /// The number of rules in the role.
        of: usize,
    },
    /// A new part takes over some rules.
    Part {
        /// The number of rules that move.
        rules: usize,
        /// The number of rules in the role.
        of: usize,
        /// The number of message, request and response types that the role no longer handles.
        messages: usize,
        /// The number of such types in the original role.
        of_messages: usize,
        /// The number of new message types between the two parts.
        between: usize,
        /// The work that the role saves per request, as `rewrite --auto` estimates it ([`mod@crate::plan::auto`]).
        relieves: i64,
    },
}

impl fmt::Display for Gain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Gain::Keys { of: 0, .. } => write!(f, "each partition receives the messages for its own keys"),
            Gain::Keys { rules: 1, of: 1 } => write!(f, "its only rule is sharded by key"),
            Gain::Keys { rules, of } if rules == of => {
                write!(f, "all {of} rules are sharded by key")
            }
            Gain::Keys { rules, of } => {
                write!(f, "{rules} of {of} rules are sharded by key; one node runs the rest")
            }
            Gain::Part { rules, of, messages, of_messages, between, .. } => {
                write!(f, "{rules} of {of} rules")?;
                if *messages > 0 {
                    write!(f, ", {messages} of its {of_messages} message types")?;
                }
                if *between > 0 { write!(f, "; message types between the parts: {between}") } else { Ok(()) }
            }
        }
    }
}

impl RewriteOption {
    /// The steps to write into a plan.
    pub fn step(&self) -> String {
        let all = self.before.iter().chain([&self.rewrite]);
        Vec::from_iter(all.map(file::write_step)).join("\n")
    }

    /// Whether it moves single rules of a head, which its title writes as `name#0`.
    pub fn moves_single_rules(&self) -> bool {
        matches!(&self.rewrite, Rewrite::Split(_, cut) if cut.heads.iter().any(|moved| moved.rule.is_some()))
    }

    /// Whether it partitions the role, rather than splitting it.
    pub fn partitions(&self) -> bool {
        self.rewrite.is_partitioning()
    }

    /// Whether the rewrite pays off by itself: it reduces a node's work, and makes no response wait.
    pub fn relieves(&self) -> bool {
        let decoupling = match self.rewrite {
            Rewrite::Split(decoupling, _) => Some(decoupling),
            _ => None,
        };
        match self.gain {
            Some(Gain::Keys { .. }) => true,
            // The executor's ordered steps may be what prevents partitioning the remaining part.
            Some(Gain::Part { .. }) if decoupling == Some(Decoupling::InOrder) => true,
            Some(Gain::Part { relieves, .. }) => {
                relieves > 0 && !decoupling.is_some_and(Decoupling::delays_responses)
            }
            None => false,
        }
    }
}

/// The number of cuts examined per role, best first. Each takes time proportional to the size of the protocol.
pub(crate) const CUTS_EXAMINED: usize = 24;
/// How many keys of a role are tried with a sequencer.
const KEYS_SEQUENCED: usize = 4;

/// All candidate rewrites of a role: partitionings first, then cuts by decreasing gain.
///
/// For a cut, only the first decoupling that accepts it is reported. If none does, the result has the refusal of the
/// monotone rewrite, which requires least of the rules, and the items that fail for the others. A key that co-hashing
/// refuses is tried with a sequencer.
pub fn rewrite_options(p: &Protocol, role: RoleId) -> Vec<RewriteOption> {
    let mut options = Vec::new();
    let mut candidates = cohash::find_keys(p, role);
    candidates.sort_by_cached_key(|key| key.verdict.is_err() || is_skewed(p, &key.routings));
    let refused =
        candidates.iter().filter(|c| c.verdict.is_err()).flat_map(|c| std::iter::once(&c.key).chain(&c.also));
    let mut likely: Vec<String> = refused.cloned().collect();
    let sent = sent_by_clients(p, role);
    likely.sort_by_cached_key(|key| {
        let is_natural = cohash::nearest_key::is_natural(p, role, key);
        Reverse((is_natural && sent.contains(key), is_natural, cohash::known(p, role, key)))
    });
    likely.truncate(KEYS_SEQUENCED);
    for candidate in candidates {
        options.extend(key_options(
            p,
            role,
            [vec![candidate.key], candidate.also].concat(),
            &likely,
            candidate.verdict,
        ));
    }
    options.sort_by_key(
        |option| matches!(&option.rewrite, Rewrite::Partial { key, .. } if is_only_request_id(p, role, key)),
    );
    if !options
        .iter()
        .any(|option| matches!(option.rewrite, Rewrite::Cohash { .. }) && option.verdict.is_ok())
    {
        // `carry` costs less than a sequencer.
        options.splice(0..0, carry::candidate(p, role).map(|key| carried(p, role, &key)));
    }
    let (trials, traffic, names) = (Trials::on(p), Traffic::of(p), Names::of(p));
    let mut all: Vec<(usize, Cut)> = cuts::cuts(p, &p.role(role).name).into_iter().enumerate().collect();
    all.sort_by_cached_key(|(_, cut)| Reverse(traffic.saving(cut)));
    all.truncate(CUTS_EXAMINED);
    all.sort();
    options.extend(all.iter().filter_map(|(_, cut)| split_option(&trials, role, &traffic, &names, cut)));
    options.sort_by_key(|option| match option.gain {
        _ if option.partitions() => (0, Reverse(0)),
        Some(Gain::Part { relieves, .. }) => (1, Reverse(relieves)),
        _ => (2, Reverse(0)),
    });
    options
}

fn split_option(
    trials: &Trials<'_>,
    role: RoleId,
    traffic: &Traffic<'_>,
    names: &Names,
    cut: &Cut,
) -> Option<RewriteOption> {
    let p = trials.p;
    let moved: Vec<String> = cut.heads.iter().map(|h| format!("`{h}`")).collect();
    let titled = |name: &str| format!("{name}: split {} off {}", moved.join(", "), cut.role);
    let gain = |relieves: i64, after: &Protocol| Some(part(p, role, traffic, cut, relieves, after));
    let (mut refused, mut also): (Option<RewriteOption>, Vec<Item>) = (None, Vec::new());
    for decoupling in Decoupling::ALL {
        let (rewrite, title) = (Rewrite::Split(decoupling, cut.clone()), titled(decoupling.name()));
        match trials.apply(&rewrite) {
            Ok(done) => {
                // `general` is an assumption, so it is proposed only where it is needed.
                let plain = Rewrite::Split(decoupling, Cut { general: false, ..cut.clone() });
                let needless = !decoupling.delays_responses() || trials.apply(&plain).is_ok();
                let rewrite = if needless { plain } else { rewrite };
                let gain = gain(traffic.saving(cut), &done.protocol);
                let verdict = Ok(done.justification);
                return Some(RewriteOption { rewrite, before: None, title, verdict, also: Vec::new(), gain });
            }
            Err(refusal) if decoupling == Decoupling::Monotone => {
                let verdict = Err(refusal);
                refused = Some(RewriteOption {
                    rewrite,
                    before: None,
                    title,
                    verdict,
                    also: Vec::new(),
                    gain: None,
                });
            }
            // Few programs have an in-order executor, so this refusal is not informative.
            Err(_) if decoupling == Decoupling::InOrder => {}
            Err(refusal) => also.push(refusal.item),
        }
    }
    // A sending rule may be able to move if its contents are first computed into an event.
    if let Some((naming, named)) = named(trials, names, cut) {
        let relieves = Traffic::of(&named).saving(cut);
        let rewrite = Rewrite::Split(Decoupling::Functional, cut.clone());
        if relieves > 0
            && let Ok(done) = apply_rewrite(&named, &rewrite)
        {
            let (title, gain) = (titled("naming, functional"), gain(relieves, &done.protocol));
            let (before, verdict) = (Some(naming), Ok(done.justification));
            return Some(RewriteOption { rewrite, before, title, verdict, also: Vec::new(), gain });
        }
    }
    refused.map(|option| RewriteOption { also, ..option })
}

/// If a cut moves only one message or response: the naming step that gives it an event, and the resulting protocol.
fn named(trials: &Trials<'_>, names: &Names, cut: &Cut) -> Option<(Rewrite, Protocol)> {
    let [moved] = &cut.heads[..] else { return None };
    let event = names.clone().declare(&format!("{}_due", moved.head));
    let rules = moved.rule.into_iter().collect();
    let naming = Rewrite::Naming(Naming { role: cut.role.clone(), head: moved.head.clone(), rules, event });
    let done = trials.apply(&naming).ok()?;
    Some((naming, done.protocol))
}

/// The gain of a split, from comparing the protocol before and after it.
fn part(
    p: &Protocol,
    role: RoleId,
    traffic: &Traffic<'_>,
    cut: &Cut,
    relieves: i64,
    after: &Protocol,
) -> Gain {
    let (before, left) = (handled(p, &cut.role), handled(after, &cut.role));
    let new = |name: &str| p.relations.iter().all(|r| r.name != name);
    let between = after.relations.iter().filter(|r| r.kind == RelationKind::Message && new(&r.name)).count();
    Gain::Part {
        rules: traffic.moved(role, cut).len(),
        of: rules(p, role),
        messages: before.difference(&left).count(),
        of_messages: before.len(),
        between,
        relieves,
    }
}

/// The messages, requests and responses that a role receives (`true`) and sends.
fn handled(p: &Protocol, role: &str) -> BTreeSet<(bool, String)> {
    let Some(role) = p.roles.iter().position(|r| r.name == role).map(|i| RoleId(i as u32)) else {
        return BTreeSet::new();
    };
    let taken = p.relations.iter().filter(|r| r.role == Some(role) && is_input(r));
    let sent = p.rules_of(role).filter(|(_, r)| sends(r)).filter_map(|(_, r)| r.head.relation());
    let sent = sent.map(|rel| (false, p.relation(rel).name.clone()));
    taken.map(|r| (true, r.name.clone())).chain(sent).collect()
}

fn sends(rule: &Rule) -> bool {
    matches!(rule.head, Head::Send { .. } | Head::Reply { .. } | Head::Refuse { .. } | Head::Redirect { .. })
}

fn rules(p: &Protocol, role: RoleId) -> usize {
    p.rules_of(role).filter(|(_, r)| r.head != Head::Nothing).count()
}

/// Reports co-hashing by `keys`, which share one verdict. If it is refused, tries each `likely` key with a sequencer.
fn key_options(
    p: &Protocol,
    role: RoleId,
    keys: Vec<String>,
    likely: &[String],
    verdict: Result<Justification, Box<Refusal>>,
) -> Vec<RewriteOption> {
    let name = &p.role(role).name;
    let of = |key: &str| format!("partition {name} by {key}");
    let all = rules(p, role);
    let rewrite = Rewrite::cohash(name, &keys[0]);
    let more = keys.len().saturating_sub(3);
    let first = keys[..keys.len() - more].join(" or ");
    let title = of(&if more == 0 { first } else { format!("{first} (and {more} more)") });
    let gain = verdict.is_ok().then_some(Gain::Keys { rules: all, of: all });
    let whole = RewriteOption { rewrite, before: None, title, verdict, also: Vec::new(), gain };
    if whole.verdict.is_ok() {
        return vec![whole];
    }
    let mut options = vec![whole];
    let mut refused: Vec<Item> = Vec::new();
    for option in keys
        .iter()
        .filter(|key| likely.contains(key))
        .map(|key| sequenced(p, role, key))
        .filter(|option| !is_needless(option))
    {
        // One refusal of a kind is enough.
        match &option.verdict {
            Err(refusal) if refused.contains(&refusal.item) => continue,
            Err(refusal) => refused.push(refusal.item),
            Ok(_) => {}
        }
        options.push(option);
    }
    options
}

/// Whether a key is `req`, and no message or table has it. A sequencer would then hold all state, so other keys come first.
pub(crate) fn is_only_request_id(p: &Protocol, role: RoleId, key: &str) -> bool {
    let mut kept = p
        .relations
        .iter()
        .filter(|r| r.role == Some(role) && (r.is_table() || r.kind == RelationKind::Message));
    key == "req" && kept.all(|r| r.columns.iter().all(|column| column.name != key))
}

/// Tries a key with `carry`.
fn carried(p: &Protocol, role: RoleId, key: &str) -> RewriteOption {
    let (name, all) = (&p.role(role).name, rules(p, role));
    let rewrite = Rewrite::carry(name, key);
    let verdict = apply_rewrite(p, &rewrite).map(|done| done.justification);
    let gain = verdict.is_ok().then_some(Gain::Keys { rules: all, of: all });
    let title = format!("partition {name} by {key}, carrying rows between two keys");
    RewriteOption { rewrite, before: None, title, verdict, also: Vec::new(), gain }
}

/// Tries a key with a sequencer.
fn sequenced(p: &Protocol, role: RoleId, key: &str) -> RewriteOption {
    let (name, all) = (&p.role(role).name, rules(p, role));
    let rewrite = Rewrite::Partial { role: name.clone(), key: key.into(), sequencer: sequencer(p, name) };
    let verdict = apply_rewrite(p, &rewrite).map(|done| done.justification);
    let gain =
        verdict.as_ref().ok().map(|done| Gain::Keys { rules: all.saturating_sub(led(p, done)), of: all });
    let title = format!("partition {name} by {key}, with a sequencer");
    RewriteOption { rewrite, before: None, title, verdict, also: Vec::new(), gain }
}

/// Whether the refusal only says that a sequencer would not help, which is not worth reporting.
fn is_needless(option: &RewriteOption) -> bool {
    option.verdict.as_ref().is_err_and(|refusal| refusal.item.name == "needless")
}

/// The number of rules that a sequencer runs: its own, and the sealed rules that send.
fn led(p: &Protocol, justification: &Justification) -> usize {
    let led = justification.established.iter().flat_map(|e| {
        let (own, sealed) =
            (e.item == Item { rewrite: partial::NAME, name: "independent" }, e.item.rewrite == "sealing");
        e.rules.iter().filter(move |id| own || sealed && sends(&p.rules[id.index()]))
    });
    led.collect::<BTreeSet<_>>().len()
}

/// A name for a role's sequencer.
pub(crate) fn sequencer(p: &Protocol, role: &str) -> String {
    Names::of(p).declare(&format!("{role}_sequencer"))
}

/// The parts of a split that can be partitioned, each with its finest key that is not skewed.
fn keys_after(p: &Protocol, option: &RewriteOption) -> Option<Vec<(String, String)>> {
    let Rewrite::Split(_, cut) = &option.rewrite else { return None };
    let mut steps = option.before.iter().chain([&option.rewrite]);
    let after =
        steps.try_fold(p.clone(), |p, step| apply_rewrite(&p, step).map(|done| done.protocol)).ok()?;
    let halves =
        after.roles.iter().zip(0..).filter(|(role, _)| role.name == cut.role || role.name == cut.part);
    let key = |(role, id): (&Role, u32)| {
        let found = cohash::find_keys(&after, RoleId(id))
            .into_iter()
            .find(|key| key.verdict.is_ok() && !is_skewed(&after, &key.routings))?;
        Some((if role.name == cut.role { "the rest" } else { "that part" }.to_owned(), found.key))
    };
    Some(halves.filter_map(key).collect())
}

/// The possible rewrites of a role, and the obstacles to the others.
#[derive(Debug)]
pub struct Outlook {
    /// The role.
    pub role: String,
    /// Whether the role is already partitioned.
    pub partitioned: bool,
    /// All candidate rewrites, as [`rewrite_options`] returns them.
    pub options: Vec<RewriteOption>,
    /// The key that would partition the role without the rules that the first obstacles name.
    pub nearly: Option<String>,
    /// The key that those obstacles concern, unless they rule out every key.
    pub tried: Option<String>,
    /// If the role has no key: the best splits by title, each with the keys that partition its parts.
    pub then: BTreeMap<String, Vec<(String, String)>>,
    /// If the role can be partitioned by a column of ids: the columns that route those ids, such as `join(mode)`.
    /// Columns that hold a `Req` or an id are omitted.
    pub spread: BTreeSet<String>,
    /// If the role can be partitioned: whether the partitions of an instance then share fate.
    pub(crate) share_fate: bool,
    /// The distinct reasons for refusals. Those that prevent any partitioning come first, then those that prevent the
    /// most splits.
    pub obstacles: Vec<Obstacle>,
}

/// A reason for refusal, with all rewrites that it prevents.
#[derive(Debug)]
pub struct Obstacle {
    /// The refusal, at its first source location.
    pub refusal: Refusal,
    /// All source locations with this reason: line and column, from 1.
    pub places: Vec<(usize, usize)>,
    /// Whether it prevents partitioning the role by any key.
    pub whole: bool,
    /// The partitionings that it rules out, by title.
    pub keys: Vec<String>,
    /// The keys of those partitionings that have a sequencer.
    sequenced_keys: Vec<String>,
    /// The splits that it prevents, each as the heads that would move.
    pub splits: Vec<HeadList>,
}

impl Obstacle {
    /// Describes the rewrites that it prevents, listing at most `named` splits.
    pub fn prevents(&self, role: &Outlook, named: usize) -> Vec<String> {
        let by = role.tried.as_ref().map_or(String::new(), |key| format!(" by `{key}`"));
        let mut out = match self.whole {
            true => vec![format!("partitioning {}{by}", role.role)],
            false => self.keys.clone(),
        };
        let all = role.options.iter().filter(|option| !option.partitions()).count();
        let n = self.splits.len();
        if n > 1 && n == all {
            out.push(format!("all {n} ways to split {}", role.role));
        } else {
            // Different rules of one head have the same name here.
            let mut seen = BTreeSet::new();
            let splits = Vec::from_iter(self.splits.iter().filter(|heads| seen.insert(heads.shown.clone())));
            out.extend(splits.iter().take(named).map(|heads| format!("splitting off just {heads}")));
            out.extend((splits.len() > named).then(|| format!("{} other splits", splits.len() - named)));
        }
        out
    }
}

const UNDIVIDED: &str = "none: no key that clients send reaches this role, and a copy of this state for each request or sender would change \
    behaviour. Keep the role on one node, and give it little other work";

impl Refusal {
    /// A warning to show with the advice. Following advice edits the rules, and no check compares that edit with the
    /// original.
    pub fn caution(&self) -> Option<&'static str> {
        let keeps_behaviour = matches!(
            self.item.name,
            "key" | "types" | "cut" | "needless" | "divided" | "checks" | "bug" | "keyed" | "whole"
        );
        (self.diagnostic.help.is_some() && !keeps_behaviour && !self.help_warns)
            .then_some("this edit may change behaviour: compare the result with `verify --against`")
    }
}

/// Tries all rewrites of a role, and collects the obstacles.
pub fn outlook(p: &Protocol, role: RoleId) -> Outlook {
    outlook_by(p, role, None)
}

/// Like [`outlook`]. If a key is given, only partitionings by that key are tried.
pub fn outlook_by(p: &Protocol, role: RoleId, key: Option<&str>) -> Outlook {
    let only = |key: &str| {
        let rewrite = Rewrite::cohash(&p.role(role).name, key);
        let verdict = apply_rewrite(p, &rewrite).map(|done| done.justification);
        let carried =
            (verdict.is_err() && !carry::inputs(p, role, key).is_empty()).then(|| carried(p, role, key));
        key_options(p, role, vec![key.into()], &[key.into()], verdict).into_iter().chain(carried).collect()
    };
    let mut options = key.map_or_else(|| rewrite_options(p, role), only);
    let (mut obstacles, mut nearly, mut tried) = (Vec::new(), None, None);
    let (partitioned, mut then) = (p.role(role).partitioned, BTreeMap::new());
    if !partitioned && !options.iter().any(|option| option.partitions() && option.verdict.is_ok()) {
        let best =
            options.iter().filter(|option| option.verdict.is_ok() && option.relieves()).take(table::SPLITS);
        then.extend(best.filter_map(|option| Some((option.title.clone(), keys_after(p, option)?))));
        let near = cohash::near(p, role, key);
        (nearly, tried) = (near.key, near.tried);
        near.refusals.iter().for_each(|refusal| obstacle(&mut obstacles, refusal, true).whole = true);
        // The key that the obstacles concern may not have been tried with a sequencer yet.
        let sequenced = tried.as_ref().map(|key| sequenced(p, role, key));
        options.extend(sequenced.filter(|option| {
            !is_needless(option) && options.iter().all(|other| other.title != option.title)
        }));
    }
    let plainly = |option: &RewriteOption| {
        matches!(option.rewrite, Rewrite::Cohash { .. } | Rewrite::Carry { .. }) && option.verdict.is_ok()
    };
    if !partitioned && obstacles.is_empty() && !options.iter().any(plainly) {
        // A small edit may make the sequencer unnecessary.
        let near = cohash::near(p, role, key);
        let requested = |key: &String| {
            let by = |r: &Relation| matches!(&r.kind, RelationKind::Request(q) if q.by.is_some_and(|by| r.columns[by].name == *key));
            p.relations.iter().any(|r| r.role == Some(role) && by(r))
        };
        let offered = |key: &String| {
            options.iter().any(|option| {
                option.verdict.is_ok()
                    && matches!(&option.rewrite, Rewrite::Partial { key: other, .. } if other == key)
            })
        };
        if near.key.is_some() || near.tried.as_ref().is_some_and(|key| requested(key) && !offered(key)) {
            (nearly, tried) = (near.key, near.tried);
            near.refusals.iter().for_each(|refusal| obstacle(&mut obstacles, refusal, true).whole = true);
        }
    }
    let splits = |option: &RewriteOption, cut: &Cut| {
        option.verdict.is_ok()
            && matches!(&option.rewrite, Rewrite::Split(_, other) if HeadList::of(other) == HeadList::of(cut))
    };
    for option in &options {
        let Err(refusal) = &option.verdict else { continue };
        let obstacle = obstacle(&mut obstacles, refusal, false);
        match &option.rewrite {
            // A cut that separates the rules of one head was a bad candidate, and says nothing about the program.
            Rewrite::Split(_, cut)
                if refusal.item.name == "heads" || options.iter().any(|option| splits(option, cut)) => {}
            Rewrite::Split(_, cut) => obstacle.splits.push(HeadList::of(cut)),
            Rewrite::Partial { key, .. } => {
                obstacle.keys.push(option.title.clone());
                obstacle.sequenced_keys.push(key.clone());
            }
            _ => obstacle.keys.push(option.title.clone()),
        }
    }
    obstacles.retain(|o| o.whole || !o.keys.is_empty() || !o.splits.is_empty() && key.is_none());
    obstacles.sort_by_key(|o| (!o.whole, Reverse(o.splits.len())));
    // Without a key that clients send, state that all inputs share is the purpose of the role.
    if !options.iter().any(|option| option.partitions() && option.verdict.is_ok())
        && sent_by_clients(p, role).is_empty()
        && let Some(at) = obstacles.iter().position(|o| o.whole && o.refusal.is_keyless)
    {
        let mut shared = obstacles.remove(at);
        (shared.refusal.diagnostic.help, shared.refusal.help_warns) = (Some(UNDIVIDED.into()), true);
        obstacles.retain(|o| !o.whole);
        obstacles.insert(0, shared);
        tried = None;
    }
    for Refusal { diagnostic, help_warns, .. } in obstacles.iter_mut().map(|o| &mut o.refusal) {
        // All rules of a library module have the source location of the module's name, and users cannot edit them.
        let name = diagnostic.primary.0.source_text().unwrap_or_default();
        if LIBRARY.iter().any(|(module, _)| *module == name) && p.relations.iter().all(|r| r.name != name) {
            // The cause may be a rule of the user's.
            let is_own =
                diagnostic.labels.iter().any(|(at, _)| at.start().line != diagnostic.primary.0.start().line);
            *help_warns &= is_own;
            let first =
                diagnostic.help.take().filter(|_| is_own).map_or(String::new(), |help| help + "; or, as ");
            diagnostic.help = Some(
                first
                    + &format!(
                        "this is in the library module `{name}`: use that module in a separate role, or write the rules that you need with your key"
                    ),
            );
        }
    }
    let by_id = |option: &RewriteOption| match &option.rewrite {
        Rewrite::Cohash { key, .. } | Rewrite::Partial { key, .. } => {
            let mut columns = p.relations.iter().filter(|r| r.role == Some(role)).flat_map(|r| &r.columns);
            columns.any(|c| c.name == *key && c.ty.stream().to_string() == "Id")
        }
        _ => false,
    };
    let best = options.iter().find(|option| option.partitions() && option.verdict.is_ok());
    let spread = if best.is_some_and(by_id) { ids_spread_by(p) } else { BTreeSet::new() };
    let after = best.and_then(|option| apply_rewrite(p, &option.rewrite).ok());
    let share_fate = after.is_some_and(|done| done.protocol.role(role).shares_fate);
    Outlook {
        role: p.role(role).name.clone(),
        partitioned,
        options,
        nearly,
        tried,
        then,
        spread,
        share_fate,
        obstacles,
    }
}

/// The columns that route generated ids, and may have few values. An id is routed like the first column of the event
/// that generates it.
fn ids_spread_by(p: &Protocol) -> BTreeSet<String> {
    let generates_value = |rule: &&Rule| {
        query::exprs(rule).into_iter().flat_map(query::holes).any(|hole| *hole == Hole::Unique)
    };
    let first = |rule: &Rule| {
        let atoms = query::atoms(&rule.body).into_iter().map(|(atom, _)| atom);
        let event = atoms.filter(|atom| !atom.negated).map(|atom| (atom, p.relation(atom.rel)));
        let (_, event) = event.into_iter().find(|(atom, r)| r.is_event() || atom.version == Version::New)?;
        let column =
            event.columns.first().filter(|c| !matches!(&*c.ty.stream().to_string(), "Req" | "Id"))?;
        Some(format!("{}({})", event.name, column.name))
    };
    p.rules.iter().filter(generates_value).filter_map(first).collect()
}

/// Finds or adds the obstacle for a refusal: the one with the same item and message, at any location. An obstacle to
/// partitioning the `whole` role gets no locations that only prevent other keys or splits.
fn obstacle<'a>(all: &'a mut Vec<Obstacle>, refusal: &Refusal, whole: bool) -> &'a mut Obstacle {
    let start = refusal.diagnostic.primary.0.start();
    let place = (start.line, start.column + 1);
    let same = |o: &Obstacle| {
        o.refusal.item.name == refusal.item.name
            && o.refusal.diagnostic.message == refusal.diagnostic.message
            && (whole || !o.whole || o.places.contains(&place))
    };
    let at = all.iter().position(same).unwrap_or_else(|| {
        let refusal = refusal.clone();
        all.push(Obstacle {
            refusal,
            places: Vec::new(),
            whole: false,
            keys: Vec::new(),
            sequenced_keys: Vec::new(),
            splits: Vec::new(),
        });
        all.len() - 1
    });
    let found = &mut all[at];
    if !found.places.contains(&place) {
        found.places.push(place);
    }
    found
}

/// The heads that a cut moves, as a short list.
#[derive(PartialEq, Eq, Debug)]
pub struct HeadList {
    /// The first few names, each in backticks.
    shown: Vec<String>,
    /// The number of further names.
    more: usize,
}

impl HeadList {
    fn of(cut: &Cut) -> HeadList {
        const SHOWN: usize = 4;
        let mut shown: Vec<String> = Vec::new();
        for head in &cut.heads {
            let name = format!("`{}`", head.head);
            if !shown.contains(&name) {
                shown.push(name);
            }
        }
        let more = shown.len().saturating_sub(SHOWN);
        shown.truncate(SHOWN);
        HeadList { shown, more }
    }
}

impl fmt::Display for HeadList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown.join(", "))?;
        if self.more > 0 { write!(f, " and {} more", self.more) } else { Ok(()) }
    }
}
