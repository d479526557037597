//! Which plan comes when, and in which weather.
//!
//! The plans have their turns one after the other, each time in another weather. What has seen all weathers leaves its place to
//! chance. Where timers matter, one client with several requests comes first, in all weathers: that is little to see, and reaches
//! most rules.

use super::check::Wanted;
use super::scopes::Weather;
use super::script::{Plan, any, gcd};
use crate::random::Dice;

/// The order of all that is tried.
pub struct Course<'w> {
    wanted: &'w Wanted,
    plans: Vec<Plan>,
    first: Vec<Plan>,
    /// Those without a crash, and those with one.
    weathers: [Vec<Weather>; 2],
    /// Whether timers matter.
    pub timed: bool,
}

/// What is tried at one time.
pub struct Turn {
    /// Another one for each turn of the plans that come first, and of the others.
    pub number: usize,
    /// What clients ask.
    pub plan: Plan,
    /// What happens beside.
    pub weather: Weather,
    /// What the requests' arguments are drawn with.
    pub dice: Dice,
    /// Sizes and readings change with it. Where timers matter each weather comes once before that: what single nodes do is known
    /// by and by.
    pub step: usize,
}

impl<'w> Course<'w> {
    /// The course of some plans through some weathers.
    pub fn new(plans: Vec<Plan>, weathers: [Vec<Weather>; 2], wanted: &'w Wanted) -> Course<'w> {
        let timed = weathers[0].len() > 2;
        let first = plans.iter().filter(|plan| timed && plan.clients == 1 && plan.requests > 1);
        Course { wanted, first: first.copied().collect(), plans, weathers, timed }
    }

    /// Those that a plan can have.
    pub fn weathers(&self, plan: &Plan) -> &[Weather] {
        &self.weathers[usize::from(plan.crashes > 0)]
    }

    /// A turn of a plan that is tried besides.
    pub fn besides(&self, number: usize, plan: Plan) -> Turn {
        let (weather, dice) = (self.weathers[0][0].clone(), Dice::part(self.wanted.seed, number as u64));
        Turn { number, plan, weather, dice, step: 0 }
    }

    /// What comes at a place, if anything.
    pub fn turn(&self, place: usize) -> Option<Turn> {
        let most = self.weathers[0].len().max(self.weathers[1].len());
        let (still, plans, number) = match place.checked_sub(self.first.len() * most) {
            Some(rest) => (false, &self.plans, rest),
            None => (true, &self.first, place),
        };
        let (turn, place) = (number / plans.len(), number % plans.len());
        let like = |some: &[Plan]| {
            some.iter().filter(|plan| (plan.crashes > 0) == (plans[place].crashes > 0)).count()
        };
        let (weathers, count) = (self.weathers(&plans[place]), like(plans));
        let stride = (count..).find(|stride| gcd(*stride, weathers.len()) == 1).unwrap_or(1);
        let (plan, weather, dice) = if turn < weathers.len() {
            let weather = &weathers[(like(&plans[..place]) + turn * stride) % weathers.len()];
            (plans[place], weather, Dice::part(self.wanted.seed, place as u64))
        } else if still {
            return None;
        } else {
            let mut dice = Dice::part(self.wanted.seed, number as u64);
            let plan = any(self.wanted, &mut dice);
            (plan, dice.pick(self.weathers(&plan)), dice)
        };
        let step = if self.timed { turn * count / weathers.len() } else { number };
        Some(Turn { number, plan, weather: Weather { still, ..weather.clone() }, dice, step })
    }
}
