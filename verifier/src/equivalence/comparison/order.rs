//! Orders the templates and assigns their fault profiles.
//!
//! Templates are tried round-robin, with a different fault profile in each round. Once a template has had all its
//! profiles, a random template takes its place. If timers matter, templates with one client and several requests
//! come first, under all profiles: they have few states and reach most rules.

use super::Options;
use super::result::FIXED;
use crate::equivalence::scopes::FaultProfile;
use crate::equivalence::script::{Template, any, gcd, templates};
use crate::random::Rng;
use crate::workload::Requests;

/// An upper bound on the cases of a stage whose share is at most the budget, since each case costs [`FIXED`] or more.
pub(super) fn most_cases(options: &Options) -> usize {
    options.budget / FIXED + 1
}

/// The order in which templates and fault profiles are tried.
pub struct Order<'w> {
    options: &'w Options,
    templates: Vec<Template>,
    first: Vec<Template>,
    /// The profiles without a crash, and those with a crash.
    fault_profiles: [Vec<FaultProfile>; 2],
    /// Whether timers matter.
    pub timed: bool,
}

/// One combination of a template and a fault profile to try.
pub struct Turn {
    /// The index of this turn. The templates that come first are counted separately from the others.
    pub number: usize,
    /// The template of the clients' requests.
    pub template: Template,
    /// The crashes and timer firings.
    pub profile: FaultProfile,
    /// The RNG that generates the requests' arguments.
    pub rng: Rng,
    /// Selects the instance counts and the interpretation of uninterpreted functions. If timers matter, it advances
    /// only after each profile has been used once, so that these turns share the cached steps of individual nodes.
    pub step: usize,
}

impl<'w> Order<'w> {
    /// Creates the order for the given requests and fault profiles. It omits the templates that the budget cannot reach.
    pub fn new(
        requests: &Requests,
        fault_profiles: [Vec<FaultProfile>; 2],
        options: &'w Options,
    ) -> Order<'w> {
        let (timed, most) = (fault_profiles[0].len() > 2, most_cases(options));
        let first =
            templates(requests, options).filter(|template| template.clients == 1 && template.requests > 1);
        let first = if timed { first.take(most).collect() } else { Vec::new() };
        Order {
            options,
            first,
            templates: templates(requests, options).take(most).collect(),
            fault_profiles,
            timed,
        }
    }

    /// The fault profiles that apply to a template.
    pub(crate) fn fault_profiles(&self, template: &Template) -> &[FaultProfile] {
        &self.fault_profiles[usize::from(template.crashes > 0)]
    }

    /// A turn for an extra template outside the order, under the first profile without a crash.
    pub(crate) fn besides(&self, number: usize, template: Template) -> Turn {
        let (profile, rng) = (self.fault_profiles[0][0].clone(), Rng::part(self.options.seed, number as u64));
        Turn { number, template, profile, rng, step: 0 }
    }

    /// The turn at position `place`, or `None` if that position is skipped.
    pub fn turn(&self, place: usize) -> Option<Turn> {
        let most = self.fault_profiles[0].len().max(self.fault_profiles[1].len());
        let (quiescent_crashes, templates, number) = match place.checked_sub(self.first.len() * most) {
            Some(rest) => (false, &self.templates, rest),
            None => (true, &self.first, place),
        };
        let (turn, place) = (number / templates.len(), number % templates.len());
        let like = |some: &[Template]| {
            some.iter().filter(|template| (template.crashes > 0) == (templates[place].crashes > 0)).count()
        };
        let (fault_profiles, count) = (self.fault_profiles(&templates[place]), like(templates));
        let stride = (count..).find(|stride| gcd(*stride, fault_profiles.len()) == 1).unwrap_or(1);
        let (template, profile, rng) = if turn < fault_profiles.len() {
            let profile = &fault_profiles[(like(&templates[..place]) + turn * stride) % fault_profiles.len()];
            (templates[place], profile, Rng::part(self.options.seed, place as u64))
        } else if quiescent_crashes {
            return None;
        } else {
            let mut rng = Rng::part(self.options.seed, number as u64);
            let template = any(self.options, &mut rng);
            (template, rng.pick(self.fault_profiles(&template)), rng)
        };
        let step = if self.timed { turn * count / fault_profiles.len() } else { number };
        Some(Turn {
            number,
            template,
            profile: FaultProfile { quiescent_crashes, ..profile.clone() },
            rng,
            step,
        })
    }
}
