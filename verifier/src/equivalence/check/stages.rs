//! The stages of a comparison. Each adds to one [`Checked`], within its share of the budget, and none goes on after a difference.

mod targeted;

use super::{Checked, Evidence, FIXED, Two, Wanted};
use crate::equivalence::course::{Course, Turn};
use crate::equivalence::effects::Effects;
use crate::equivalence::lockstep::Parting;
use crate::equivalence::long::Trouble;
use crate::equivalence::scopes::{Firings, Weather, each_role, layout, needed, sizes, timers, weathers};
use crate::equivalence::script::{Plan, across, owed, plans, script};
use crate::equivalence::{Budget, Compared, Pair, Verdict, Worlds, deep, lockstep, long, some_or_all};
use crate::explore::command::{dealt, have_places, outlast_clients};
use crate::random::Dice;
use crate::workload::Requests;
use crate::world::ask::is_told;
use crate::world::flow::draws_apart;
use crate::world::{Call, Scope, System};
use anabranch_core::node::Layout;
use anabranch_lang::ir::query;
use anabranch_lang::ir::{Protocol, RelationKind, RoleId};
use std::collections::{BTreeMap, BTreeSet};

/// Worlds that know more states of nodes than this begin anew: each holds a whole engine.
const MOST: usize = 20_000;

/// Instances by role.
type Size = BTreeMap<String, u32>;

/// The place of a size among all, and a reading.
type Variant = (usize, usize);

/// How large a search is, roughly: the place of its size among all; requests, clients, at how many moments nodes may crash, and how
/// often timers fire.
type Shape = (usize, [usize; 4]);

/// Whether what was too large is no larger than something.
fn too_large(known: &[Shape], shape: &Shape) -> bool {
    known.iter().any(|(size, all)| *size == shape.0 && all.iter().zip(&shape.1).all(|(a, b)| a <= b))
}

fn sized(size: &Size, base: &System, derived: &System, wanted: &Wanted) -> Result<Worlds, String> {
    let sized = |system: &System| system.clone().sized(layout(&system.protocol, size, &wanted.partitions));
    Worlds::new(&Pair { base: sized(base), derived: sized(derived), scope: Scope::default() })
}

/// What a difference rests on beside the requests: with more firings the base may show it, too.
fn bounds(scope: &Scope) -> String {
    let each = |firings: &Firings| {
        firings.iter().map(|(name, n)| format!("{name}={n}")).collect::<Vec<_>>().join(",")
    };
    match (each(&scope.limits), each(&scope.anew)) {
        (limits, _) if limits.is_empty() => String::new(),
        (limits, anew) if scope.crashes == 0 || anew.is_empty() => {
            format!("  timer firings are limited in both protocols (`--firings`): {limits}\n")
        }
        (limits, anew) => format!(
            "  timer firings are limited in both protocols (`--firings`): {limits}; after a crash: {anew}\n"
        ),
    }
}

/// What all stages know.
pub(super) struct Stages<'a> {
    read: &'a dyn Fn(usize) -> &'a Two,
    readings: usize,
    requests: &'a Requests,
    wanted: &'a Wanted,
    base: &'a Protocol,
    derived: &'a Protocol,
    /// Who takes each request.
    roles: Vec<usize>,
    sizes: Vec<Size>,
    /// The place of the size with one instance of each role, if there is one.
    smallest: usize,
    /// A search of the base sees at most so many.
    states: usize,
    /// It goes no further. What its nodes do is found out once, so this is not said in states alone.
    patience: usize,
    course: Course<'a>,
    /// Whether the base has an end of states while its timers fire freely.
    ends: bool,
    partitioned: bool,
    draws: u32,
    /// Timers after which rules have forgotten a request.
    forgets: Vec<String>,
    effects: Effects,
}

impl<'a> Stages<'a> {
    /// Finds out which timers it takes to answer. That is bounded, and does not count.
    pub fn new(
        read: &'a dyn Fn(usize) -> &'a Two,
        readings: usize,
        requests: &'a Requests,
        wanted: &'a Wanted,
    ) -> Result<Stages<'a>, String> {
        let (base, derived) = (&*read(0).base.protocol, &*read(0).derived.protocol);
        let role = |name: &str| {
            let found =
                base.relations.iter().find(|r| r.name == name && matches!(r.kind, RelationKind::Request(_)));
            found.and_then(|r| r.role).map_or(0, RoleId::index)
        };
        let roles: Vec<usize> = requests.all.iter().map(|r| role(&r.name)).collect();
        let sizes = sizes(wanted, base, derived)?;
        let smallest = sizes.iter().position(|size| size.values().all(|n| *n == 1)).unwrap_or(0);
        let (states, patience) =
            ((wanted.budget / 20).clamp(3000, 30_000), wanted.budget.clamp(50_000, 500_000));
        let mut small = sized(&sizes[smallest], &read(0).base, &read(0).derived, wanted)?;
        small.base.patience = patience;
        let alone = (0..requests.all.len().min(4)).map(|request| {
            let (mut dice, layout) = (Dice::new(wanted.seed), &small.base.system.layout);
            script(requests, Plan::alone(request), layout, &roles, &mut dice).remove(0).remove(0)
        });
        let alone: Vec<Call> = alone.collect();
        let (needed, ends) = needed(&mut small, &alone, wanted, states / 4)?;
        Ok(Stages {
            read,
            readings,
            requests,
            wanted,
            base,
            derived,
            roles,
            sizes,
            smallest,
            states,
            patience,
            course: Course::new(plans(requests, wanted), weathers(base, &needed, ends, wanted), wanted),
            ends,
            partitioned: derived.roles.iter().any(|role| role.partitioned),
            draws: if draws_apart(base) { 2 } else { 1 },
            forgets: outlast_clients(&read(0).base, &Scope::default()),
            effects: Effects::of(base),
        })
    }

    /// Goes through those that apply.
    pub fn run(&self, checked: &mut Checked) -> Result<(), String> {
        let Stages { wanted, base, ends, .. } = *self;
        checked.limited = !ends || !wanted.limits.is_empty();
        if checked.named {
            return self.named(checked);
        }
        let free = wanted.scripts.is_none() && wanted.clients.is_none_or(|n| n == 1);
        let peers = base.roles.iter().zip(0..).any(|(role, id)| {
            let instances = wanted.instances.get(&role.name).copied();
            base.has_peers(RoleId(id)) && instances.unwrap_or_else(|| base.several_instances(&role.name)) > 1
        });
        // Of one or two instances a majority is all.
        let mut words = BTreeSet::new();
        base.rules
            .iter()
            .flat_map(query::exprs)
            .for_each(|e| anabranch_lang::expr::idents(&e.tokens.0, &mut words));
        let needs_three = !ends || peers || words.contains("majority");
        if free && needs_three {
            self.long_runs(checked, wanted.budget / if ends { 48 } else { 24 })?;
        }
        self.short_lists(checked, if free && !ends { wanted.budget / 3 } else { wanted.budget })?;
        if !free || wanted.requests.is_some() {
            checked.left_out = Some(match free {
                true => "longer request sequences (omit `--requests` to include them)",
                false => {
                    "longer request sequences and long runs (omit `--seeds` and `--clients` to include them)"
                }
            });
            return self.effects_and_races(checked, &[], true);
        }
        let mut dice = Dice::new(wanted.seed);
        let grown = self.grown_lists(checked, &mut dice)?;
        let before = checked.looked;
        self.lockstep(checked, &mut dice)?;
        let request_cost = (checked.looked - before) / (checked.lockstep.max(1) * lockstep::LENGTH);
        let with_timers = grown
            .iter()
            .filter_map(|calls| self.with_timers(&self.chosen(std::slice::from_ref(calls), 0, 0)));
        self.while_they_fit(checked, &mut self.worlds((self.smallest, 0))?, with_timers)?;
        let mut pairs_fit = true;
        if wanted.clients.is_none() {
            self.races(checked, &grown)?;
            pairs_fit = self.unmet_pairs(checked)?;
        }
        if needs_three {
            self.single_requests(checked, &mut dice)?;
        }
        // Single requests never meet. Where two were too much to go through, long runs have to do.
        if checked.longest < 2 && checked.long == 0 {
            let until = checked.looked + wanted.budget / 3;
            checked.long_runs(self.worlds((0, 0))?, self.requests, &self.roles, wanted, until, false)?;
        }
        self.effects_and_races(checked, &grown, pairs_fit)?;
        self.respelled_lists(checked)?;
        self.repeated_lists(checked, request_cost)
    }

    /// Long runs of short lists, with one to three instances of each role.
    fn long_runs(&self, checked: &mut Checked, sixteenth: usize) -> Result<(), String> {
        // Instances of each role, the reading, whether in turns, and the share in sixteenths. Where a node is alone, no other makes up for it.
        let kinds = [
            (2, 0, false, 2),
            (1, 0, false, 2),
            (2, 0, true, 7),
            (3, 0, true, 1),
            (3, 0, false, 2),
            (2, 1 % self.readings, false, 2),
        ];
        let mut until = checked.looked;
        for (size, reading, in_turns, share) in kinds {
            let size = each_role(self.wanted, self.base, self.derived, &|_| size);
            let Two { base, derived, .. } = (self.read)(reading);
            let pair = sized(size.as_ref().unwrap_or(&self.sizes[0]), base, derived, self.wanted)?;
            until += share * sixteenth;
            checked.long_runs(pair, self.requests, &self.roles, self.wanted, until, in_turns)?;
        }
        Ok(())
    }

    /// Each request by itself, with many arguments and three instances of each role. Other long runs of that size cost so much that there are few.
    fn single_requests(&self, checked: &mut Checked, dice: &mut Dice) -> Result<(), String> {
        let Ok(size) = each_role(self.wanted, self.base, self.derived, &|_| 3) else { return Ok(()) };
        let Two { base, derived, .. } = (self.read)(0);
        let (mut pair, until) =
            (sized(&size, base, derived, self.wanted)?, checked.looked + self.wanted.budget / 10);
        for kind in (0..self.requests.all.len()).cycle() {
            if checked.is_done(until) {
                break;
            }
            let calls = script(self.requests, Plan::alone(kind), &pair.base.system.layout, &self.roles, dice)
                .remove(0);
            // With the same dice all runs begin alike, and what nodes do there is known.
            checked.long_run(&mut pair, calls, 0, Trouble::None, &[], &mut Dice::new(self.wanted.seed))?;
        }
        Ok(())
    }

    /// The list that was asked for, in each size that has the instances which it names.
    fn named(&self, checked: &mut Checked) -> Result<(), String> {
        let wanted = self.wanted;
        let fits = |size: &usize| have_places(&wanted.asks, self.base, &self.layout(*size));
        let sizes: Vec<usize> = (0..self.sizes.len()).filter(fits).collect();
        if sizes.is_empty() {
            return Err(
                "a request names an instance that does not exist\n  help: add instances with `--nodes ROLE=N`".into()
            );
        }
        let pauses = self.requests.pauses();
        for &size in &sizes {
            let lists = dealt(&wanted.asks, wanted.clients.unwrap_or(1), self.base, &self.layout(size));
            let ways = [false, true].into_iter().take(1 + usize::from(self.partitioned));
            let ways = ways.flat_map(|way| pauses.iter().map(move |pause| (way, *pause)));
            for ((mirrored, pause), clients) in ways.flat_map(|way| lists.iter().map(move |list| (way, list)))
            {
                if checked.different.is_some() {
                    return Ok(());
                }
                let scope = self.chosen(clients, wanted.crashes.unwrap_or(0), pause);
                checked.crashes |= scope.crashes > 0;
                let mut pair = self.worlds((size, 0))?;
                pair.mirror(mirrored);
                let budget = self.allow(&mut pair);
                let compared = self.compare(&mut pair, (size, 0), &scope, budget, true, wanted.seed)?;
                let too_large = compared.open[0];
                checked.add(clients, compared);
                checked.saw(&pair);
                if too_large && clients.len() == 1 && scope.crashes > 0 {
                    checked.repairs(&mut pair, clients, budget.base, &mut Dice::new(wanted.seed))?;
                }
                if let Some(scope) =
                    self.with_timers(&scope).filter(|_| !too_large && checked.different.is_none())
                {
                    self.in_all_orders(checked, &mut pair, (size, 0), &scope)?;
                }
                if clients.len() == 1 && wanted.asks.len() > 1 && checked.different.is_none() {
                    self.at_rest(checked, &mut pair, (size, 0), &scope)?;
                }
            }
        }
        let lists = dealt(&wanted.asks, wanted.clients.unwrap_or(1), self.base, &self.layout(sizes[0]));
        let crashes = BTreeSet::from([0, wanted.crashes.unwrap_or(0)]);
        let scopes =
            lists.iter().flat_map(|clients| crashes.iter().map(move |n| self.chosen(clients, *n, 0)));
        self.compare_effects(checked, sizes[0], scopes)?;
        if checked.different.is_some() {
            return Ok(());
        }
        self.named_in_time(checked, sizes[0])
    }

    /// The same with the other timers, the shorter pauses and a timer that overtakes messages, for a tenth of the budget.
    fn named_in_time(&self, checked: &mut Checked, size: usize) -> Result<(), String> {
        let wanted = self.wanted;
        let lists = dealt(&wanted.asks, wanted.clients.unwrap_or(1), self.base, &self.layout(size));
        let Some(clients) = lists.first().filter(|_| checked.open.is_none()) else { return Ok(()) };
        let (crashes, timers) = (wanted.crashes.unwrap_or(0), wanted.timers.unwrap_or(0));
        let plan = Plan { clients: clients.len(), crashes, timers, ..Plan::alone(0) };
        let pauses = self.requests.all_pauses().filter(|pause| !self.requests.pauses().contains(pause));
        let pauses = pauses.map(|pause| self.chosen(clients, crashes, pause));
        // Where the base comes to an end, all timers have fired freely.
        let weathers = self.course.weathers(&plan).iter().skip(1).filter(|_| !self.ends);
        let (mut pair, until) = (self.worlds((size, 0))?, checked.looked + wanted.budget / 10);
        let overtakes = wanted.timers.is_none() && !self::timers(self.base).is_empty();
        let early = overtakes
            .then(|| self.scope(clients, Plan { timers: 1, ..plan }, &self.course.weathers(&plan)[0]));
        let mut scopes =
            pauses.chain(weathers.map(|weather| self.scope(clients, plan, weather))).chain(early);
        while !checked.is_done(until)
            && let Some(scope) = scopes.next()
        {
            if !self.in_all_orders(checked, &mut pair, (size, 0), &scope)? {
                break;
            }
        }
        // The list itself was gone through.
        if checked.open.take().is_some() || checked.different.is_none() && scopes.next().is_some() {
            checked.left_out = Some("some timer schedules (raise `--max-states` to include them)");
        }
        Ok(())
    }

    /// Single requests, pairs and a few more, each in many scopes.
    fn short_lists(&self, checked: &mut Checked, budget: usize) -> Result<(), String> {
        let Stages { wanted, requests, ref sizes, ref course, states, .. } = *self;
        let before = checked.looked;
        // What could not be gone through, of the base and of the derived protocol.
        let (mut large, mut many): (Vec<Shape>, Vec<Shape>) = (Vec::new(), Vec::new());
        let mut known: BTreeMap<(Variant, bool), Worlds> = BTreeMap::new();
        // What pairs do not answer, or cannot show, has the second half of the budget.
        let mut unanswered: Option<Vec<Plan>> = None;
        'scripts: for number in 0..wanted.scripts.unwrap_or(usize::MAX) {
            if checked.is_done(before + budget) {
                break;
            }
            if unanswered.is_none() && wanted.requests.is_none() && checked.looked >= before + budget / 2 {
                let (found, kinds) = (checked.unanswered(), requests.all.len());
                let found: Vec<usize> =
                    (0..kinds).filter(|n| found.contains(&&*requests.all[*n].name)).collect();
                let across = across(if self.partitioned { kinds } else { 0 }, (self.read)(0).derived.parting);
                unanswered = Some([across, owed(kinds, &found)].concat());
            }
            let besides = unanswered.as_mut().and_then(Vec::pop).map(|plan| course.besides(number, plan));
            let Some(turn) = besides.or_else(|| course.turn(number)) else { continue };
            let Turn { number, mut plan, weather, dice, step } = turn;
            let start = if course.timed { self.smallest } else { 0 };
            let mut tried = 0;
            let (clients, compared) = loop {
                let size = (start + step + tried) % sizes.len();
                let crashes = plan.crashes as usize * if weather.still { 1 } else { 2 };
                let shape = (size, [plan.requests, plan.clients, crashes, weather.weight(wanted)]);
                let last = tried + 1 >= sizes.len() && (plan.requests < 2 || wanted.requests.is_some());
                if too_large(&large, &shape) && !last {
                    tried += 1;
                    if tried == sizes.len() {
                        tried = 0;
                        plan.requests -= 1;
                        plan.clients = plan.clients.min(plan.requests);
                    }
                    continue;
                }
                if too_large(&large, &shape) && checked.histories.1 > 0 {
                    checked.looked += FIXED;
                    continue 'scripts;
                }
                // Scripts in one size and under one reading share what is known of single nodes.
                // Counted round in step, each size would always meet the same reading.
                let shift = if sizes.len().is_multiple_of(self.readings) { step / sizes.len() } else { 0 };
                let variant = (size, (step + shift) % self.readings);
                let same = (variant, plan.crashes > 0);
                if known.values().map(|worlds| worlds.derived.effort().1).sum::<usize>() > MOST {
                    known.clear();
                }
                let mut pair = known.remove(&same).map_or_else(|| self.worlds(variant), Ok)?;
                let mut dice = dice.clone();
                let clients = script(requests, plan, &self.layout(size), &self.roles, &mut dice);
                let scope =
                    Scope { pause: requests.pause(&mut dice), ..self.scope(&clients, plan, &weather) };
                (pair.base.patience, pair.derived.patience) = (self.patience, 2 * states);
                let derived = if too_large(&many, &shape) { 0 } else { states / 5 };
                let (budget, seed) = (Budget { derived, base: states }, wanted.seed ^ number as u64);
                let compared = self.compare(&mut pair, variant, &scope, budget, last, seed)?;
                if !compared.open[0] || last {
                    checked.saw(&pair);
                }
                known.insert(same, pair);
                match compared.open {
                    // To find a size costs nothing: it is bounded.
                    [true, _] if !last => large.push(shape),
                    [_, open] => {
                        if open && derived > 0 {
                            many.push(shape);
                        }
                        checked.crashes |= plan.crashes > 0;
                        break (clients, compared);
                    }
                }
            };
            checked.add(&clients, compared);
        }
        Ok(())
    }

    /// Lists that [grow](deep), as they are and with a read at their end twice; long runs of them with a crash. Gives the lists.
    fn grown_lists(&self, checked: &mut Checked, dice: &mut Dice) -> Result<Vec<Vec<Call>>, String> {
        let (wanted, variant) = (self.wanted, (self.smallest, 0));
        let (mut pair, until) = (self.worlds(variant)?, checked.looked + wanted.budget / 5);
        let (mut lists, mut watched, mut grown) = (Vec::new(), Vec::new(), Vec::new());
        // Once the base is too large to be gone through, long runs have to do.
        let (mut fits, mut pairs) = (self.ends, false);
        let alone = |calls: &Vec<Call>| self.chosen(std::slice::from_ref(calls), 0, 0);
        while !checked.is_done(until) {
            // An unlucky argument bars a way, so lists grow anew while there is time.
            if lists.is_empty() {
                let (most, looked) = (checked.looked + (until - checked.looked) / 3, &mut checked.looked);
                let found =
                    deep::lists(&mut pair.base, self.requests, &self.roles, pairs, dice, looked, most)?;
                pairs = !pairs;
                lists = found.deep;
                grown.extend(lists.iter().cloned());
                watched.extend(found.watched);
                lists.retain(|calls| calls.len() > 2);
                lists.reverse();
            }
            let Some(calls) = lists.pop() else { break };
            pair.mirror(self.partitioned && !pair.base.system.mirrored);
            fits = fits && self.in_all_orders(checked, &mut pair, variant, &alone(&calls))?;
            if !fits {
                checked.long_run(&mut pair, calls, 0, Trouble::Delays, &[], dice)?;
            }
        }
        // No long run would come upon the one order that matters here.
        watched.sort_by_key(Vec::len);
        self.while_they_fit(checked, &mut pair, watched.iter().map(alone))?;
        if self.ends && wanted.crashes != Some(0) && !timers(self.base).is_empty() {
            checked.repairs(&mut pair, &grown, wanted.budget / 5, dice)?;
        }
        Ok(grown)
    }

    /// A second client asks one request of a list, too. It may come in the tick of any other, in a state that pairs do not reach.
    fn races(&self, checked: &mut Checked, lists: &[Vec<Call>]) -> Result<(), String> {
        let mut races: Vec<[Vec<Call>; 2]> = Vec::new();
        for calls in lists {
            for (place, call) in calls.iter().enumerate().skip(1) {
                let race = [calls[..=place].to_vec(), vec![call.clone()]];
                if !call.args.iter().any(is_told) && !races.contains(&race) {
                    races.push(race);
                }
            }
        }
        races.sort_by_key(|[first, _]| first.len());
        let scopes = races.iter().filter(|_| self.ends).map(|clients| self.chosen(clients, 0, 0));
        self.while_they_fit(checked, &mut self.worlds((self.smallest, 0))?, scopes)?;
        Ok(())
    }

    /// Two clients ask the pairs that the budget of short lists did not reach. Returns false if one is too large.
    fn unmet_pairs(&self, checked: &mut Checked) -> Result<bool, String> {
        let (layout, mut dice) = (self.layout(self.smallest), Dice::new(self.wanted.seed));
        let kind = |name| self.requests.all.iter().position(|request| request.name == name);
        let scopes = checked.unmet.clone().into_iter().map(|(a, b)| {
            let plan = Plan { first: [kind(a), kind(b), None], requests: 2, clients: 2, ..Plan::alone(0) };
            self.chosen(&script(self.requests, plan, &layout, &self.roles, &mut dice), 0, 0)
        });
        self.while_they_fit(checked, &mut self.worlds((self.smallest, 0))?, scopes)
    }

    /// Compares scopes of the smallest size, for a tenth of the budget, until one is too large. Returns false in that case.
    fn while_they_fit(
        &self,
        checked: &mut Checked,
        pair: &mut Worlds,
        scopes: impl Iterator<Item = Scope>,
    ) -> Result<bool, String> {
        let until = checked.looked + self.wanted.budget / 10;
        for scope in scopes {
            pair.mirror(self.partitioned && !pair.base.system.mirrored);
            if checked.is_done(until) {
                break;
            }
            if !self.in_all_orders(checked, pair, (self.smallest, 0), &scope)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// [Long lists](lockstep) that both run once; what is left of one whose answers part is compared.
    fn lockstep(&self, checked: &mut Checked, dice: &mut Dice) -> Result<(), String> {
        let (until, mut fit) = (checked.looked + self.wanted.budget / 5, [self.ends, true]);
        while !checked.is_done(until) {
            // Few states of nodes come twice, so each list has worlds of its own.
            let variant = (dice.below(self.sizes.len()), dice.below(self.readings));
            let (mut pair, may_crash) = (self.worlds(variant)?, self.wanted.crashes != Some(0));
            let parting = lockstep::parting(
                &mut pair,
                self.requests,
                &self.roles,
                may_crash,
                dice,
                &mut checked.looked,
            )?;
            self.after_lockstep(checked, &mut pair, variant, parting, &mut fit, dice)?;
        }
        Ok(())
    }

    /// Counts a list that both protocols have run once, and compares the part of it whose responses diverged.
    ///
    /// `fit` says whether the original could be explored so far: with any client, and with one that waits for all messages.
    fn after_lockstep(
        &self,
        checked: &mut Checked,
        pair: &mut Worlds,
        variant: Variant,
        parting: Option<Parting>,
        fit: &mut [bool; 2],
        dice: &mut Dice,
    ) -> Result<(), String> {
        checked.looked += FIXED;
        checked.lockstep += 1;
        checked.saw(pair);
        let Some(Parting { calls, how }) = parting else { return Ok(()) };
        let chosen = self.chosen(std::slice::from_ref(&calls), u32::from(how.restart.is_some()), how.pause);
        let scope = Scope { still: true, ..chosen };
        fit[0] = fit[0] && self.in_all_orders(checked, pair, variant, &scope)?;
        if fit[1] && checked.different.is_none() {
            fit[1] = self.at_rest(checked, pair, variant, &scope)?;
        }
        if !fit[1] && checked.different.is_none() {
            let outcome = long::compare_settled(pair, &calls, &how, dice)?;
            checked.add_long(pair, outcome);
        }
        Ok(())
    }

    /// The same as [`Stages::in_all_orders`] for a client that lets all messages arrive before it asks. In some order the base, too, answers
    /// without a change that is still on its way; then it does not.
    fn at_rest(
        &self,
        checked: &mut Checked,
        pair: &mut Worlds,
        variant: Variant,
        scope: &Scope,
    ) -> Result<bool, String> {
        let scope = Scope { still: true, settled: true, ..scope.clone() };
        let fits = self.in_all_orders(checked, pair, variant, &scope)?;
        if checked.different.is_some() {
            checked.evidence = Evidence::AtRest;
        }
        Ok(fits)
    }

    /// Whether all of the base could be seen, so that the scope counts.
    fn in_all_orders(
        &self,
        checked: &mut Checked,
        pair: &mut Worlds,
        variant: Variant,
        scope: &Scope,
    ) -> Result<bool, String> {
        let budget = self.allow(pair);
        let compared = self.compare(pair, variant, scope, budget, false, self.wanted.seed)?;
        let fits = !compared.open[0];
        if fits {
            checked.add(&scope.clients, compared);
            checked.saw(pair);
        } else if checked.named {
            checked.open.get_or_insert("the original has too many states".into());
        }
        Ok(fits)
    }

    /// What one scope may take. A list that was named has the budget to itself.
    fn allow(&self, pair: &mut Worlds) -> Budget {
        let (all, states) = (self.wanted.budget, self.states);
        let (patience, budget) = match self.wanted.asks.is_empty() {
            true => ((self.patience, 2 * states), Budget { derived: states / 5, base: states }),
            false => ((4 * all, 4 * all), Budget { derived: all / 10, base: all / 10 }),
        };
        (pair.base.patience, pair.derived.patience) = patience;
        budget
    }

    /// Compares one scope. `variant` is that of the pair.
    fn compare(
        &self,
        pair: &mut Worlds,
        (size, reading): Variant,
        scope: &Scope,
        budget: Budget,
        last: bool,
        seed: u64,
    ) -> Result<Compared, String> {
        let some = self.states / 3;
        pair.again(scope)?;
        let mut compared = some_or_all(pair, budget, some, last, seed);
        let mut bounded = bounds(&pair.base.scope);
        // A crash that has no part in it would send the reader the wrong way.
        if compared.verdict.refuted() && scope.crashes > 0 {
            pair.again(&Scope { crashes: 0, anew: BTreeMap::new(), ..scope.clone() })?;
            let plain = some_or_all(pair, budget, some, false, seed);
            if plain.verdict.refuted() {
                (compared, bounded) = (plain, bounds(&pair.base.scope));
            }
        }
        if compared.verdict.refuted()
            && let Two { late: Some(late), derived, .. } = (self.read)(reading)
        {
            let mut late = sized(&self.sizes[size], late, derived, self.wanted)?;
            late.mirror(pair.base.system.mirrored);
            // A `forget` may never happen, also when all has come to rest.
            late.again(&Scope { settled: false, ..scope.clone() })?;
            let again = some_or_all(&mut late, Budget { base: 8 * budget.base, ..budget }, some, false, seed);
            compared.looked += again.looked;
            // What could not be gone through takes nothing back.
            if !again.open[0] {
                compared = Compared { looked: compared.looked, ..again };
            }
        }
        if let Verdict::Counterexample(found) = &mut compared.verdict {
            found.talk += &bounded;
        }
        // Rules that have forgotten a request answer it anew, which no client lives to see.
        let may_fire =
            |timer: &String| scope.limits.get(timer) != Some(&0) || scope.anew.get(timer) > Some(&0);
        let repeated = |name: &str| {
            let mut all = self.base.relations.iter();
            all.any(|r| r.name == name && matches!(&r.kind, RelationKind::Request(q) if q.resend))
        };
        compared.contradicts.take_if(|request| repeated(request) && self.forgets.iter().any(may_fire));
        Ok(compared)
    }

    fn scope(&self, clients: &[Vec<Call>], plan: Plan, weather: &Weather) -> Scope {
        // Requests of two clients may come together: whoever counts or numbers them tells the difference.
        let meet = plan.clients > 1 && plan.crashes == 0;
        // A timer that the derived protocol has under another name fires freely there.
        let both = timers(self.derived);
        let shared = |firings: &Firings| {
            let named = |name: &String| both.contains(name) || self.wanted.limits.contains_key(name);
            firings.iter().filter(|(name, _)| named(name)).map(|(name, n)| (name.clone(), *n)).collect()
        };
        Scope {
            clients: clients.to_vec(),
            crashes: plan.crashes,
            timers: plan.timers,
            limits: shared(&weather.firings),
            anew: shared(&weather.anew),
            frail: weather.frail.clone(),
            still: weather.still,
            unhurried: true,
            draws: self.draws,
            repeats: self.wanted.repeats,
            hasty: self.wanted.repeats.saturating_sub(1),
            together: self.wanted.together.max(if meet { 2 } else { 0 }),
            ..Scope::default()
        }
    }

    /// A scope in which ticks take one input, but a timer may fire in the tick of a request; none if there is no such timer.
    fn with_timers(&self, scope: &Scope) -> Option<Scope> {
        (self.ends && scope.together < 2 && !timers(self.base).is_empty())
            .then(|| Scope { together: 2, ..scope.clone() })
    }

    /// Requests that were chosen are compared in the first weather: with the timers that it takes to answer. Any node may crash.
    fn chosen(&self, clients: &[Vec<Call>], crashes: u32, pause: u64) -> Scope {
        let timers = self.wanted.timers.unwrap_or(0);
        let plan = Plan { clients: clients.len(), crashes, timers, ..Plan::alone(0) };
        Scope { pause, frail: None, ..self.scope(clients, plan, &self.course.weathers(&plan)[0]) }
    }

    fn worlds(&self, (size, reading): Variant) -> Result<Worlds, String> {
        let Two { base, derived, .. } = (self.read)(reading);
        sized(&self.sizes[size], base, derived, self.wanted)
    }

    fn layout(&self, size: usize) -> Layout {
        layout(self.base, &self.sizes[size], &self.wanted.partitions)
    }
}
