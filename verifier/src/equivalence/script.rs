//! Chooses the shapes of the scripts on which two protocols are compared. Short scripts cover each request and pair.

use super::comparison::Options;
use crate::random::Rng;
use crate::workload::script::Script;
use crate::workload::{Call, Requests};
use anabranch_core::node::Layout;
use anabranch_core::value::Value;

/// The shape of a script.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Template {
    /// The kinds of the first requests, as indexes into `Requests::all`. The other kinds are chosen at random.
    pub first: [Option<usize>; 3],
    /// Number of requests.
    pub requests: usize,
    /// Number of clients that share the requests.
    pub clients: usize,
    /// Maximum number of crashes.
    pub crashes: u32,
    /// Maximum number of timer rows that fire while anything else is in flight.
    pub timers: u32,
    /// If set, the first two requests go to different partitions: the routes of their first arguments differ in
    /// this bit.
    pub apart: Option<u32>,
}

impl Template {
    /// One request without faults.
    pub fn alone(request: usize) -> Template {
        Template {
            first: [Some(request), None, None],
            requests: 1,
            clients: 1,
            crashes: 0,
            timers: 0,
            apart: None,
        }
    }

    /// Overrides the counts that `options` specifies.
    pub(super) fn fixed(mut self, options: &Options) -> Template {
        self.requests = options.requests.unwrap_or(self.requests.max(options.clients.unwrap_or(1)));
        self.clients = options.clients.unwrap_or(self.clients).clamp(1, self.requests.max(1));
        self.crashes = options.crashes.unwrap_or(self.crashes);
        self.timers = options.timers.unwrap_or(self.timers);
        self
    }
}

/// All templates that specify their kinds of request:
/// - each request alone, with a crash and an early timer;
/// - each request after the request whose response it needs;
/// - every pair of requests, from one client and from two, with and without a crash.
///
/// Their number is cubic in the number of requests, so they are generated on demand.
pub fn templates(requests: &Requests, options: &Options) -> impl Iterator<Item = Template> {
    let kinds = requests.all.len();
    let alone = (0..kinds).map(|n| Template { crashes: 1, timers: 1, ..Template::alone(n) });
    // A request, preceded by one whose response it needs, preceded by any request that this one may need in turn.
    let chain = move |last: usize| {
        let sources = requests.sources(last).into_iter().filter(move |from| *from != last);
        sources.flat_map(move |from| (0..kinds).filter(move |x| *x != last).map(move |x| [x, from, last]))
    };
    let pairs = kinds * kinds;
    let step = (0..).map(|i| pairs / 2 + 1 + i).find(|s| gcd(*s, pairs) == 1).unwrap_or(1);
    // Visit the pairs in a scrambled order that depends on the seed.
    let pair = move |n: usize| {
        let (round, n) = (n / pairs, (n % pairs * step + options.seed as usize) % pairs);
        Template {
            first: [Some(n / kinds), Some(n % kinds), None],
            requests: 2,
            clients: [1, 2][(round + n) % 2],
            crashes: (round / 2) as u32,
            ..Template::alone(0)
        }
    };
    let all = alone.chain((0..kinds).flat_map(chain).map(three)).chain((0..4 * pairs).map(pair));
    all.map(move |plan| plan.fixed(options))
}

/// Three requests of one client, without faults.
fn three(kinds: [usize; 3]) -> Template {
    Template { first: kinds.map(Some), requests: 3, ..Template::alone(0) }
}

/// Templates that send one kind of request to each of two partitions, then another kind, which may query both.
pub fn across(kinds: usize, bit: u32) -> impl DoubleEndedIterator<Item = Template> {
    let all = (0..kinds).flat_map(move |twice| (0..kinds).map(move |last| [twice, twice, last]));
    all.filter(|first| first[0] != first[2]).map(move |first| Template { apart: Some(bit), ..three(first) })
}

/// Single-client templates that end with a request that is `unanswered` so far, after every pair of other requests.
pub(crate) fn ending_with(kinds: usize, unanswered: Vec<usize>) -> impl DoubleEndedIterator<Item = Template> {
    let before = move |last: usize| {
        let others = move || (0..kinds).filter(move |other| *other != last);
        others().flat_map(move |one| others().map(move |other| [one, other, last]))
    };
    unanswered.into_iter().flat_map(before).map(three)
}

/// Generates a random template.
pub fn any(options: &Options, rng: &mut Rng) -> Template {
    let (requests, clients) = (rng.within(2, 4), rng.within(1, 2));
    let (crashes, timers) = (rng.below(2) as u32, rng.below(2) as u32);
    Template { first: [None; 3], requests, clients, crashes, timers, apart: None }.fixed(options)
}

pub(super) fn gcd(a: usize, b: usize) -> usize {
    if b == 0 { a } else { gcd(b, a % b) }
}

/// Generates each client's requests from a template. `roles` gives the role that receives each kind of request.
pub fn script(
    requests: &Requests,
    plan: Template,
    layout: &Layout,
    roles: &[usize],
    rng: &mut Rng,
) -> Vec<Vec<Call>> {
    let (all, requests) = (requests, requests.some(rng));
    let mut script = Script::new(plan.clients, 60);
    for number in 0..plan.requests {
        let kind = plan.first.get(number).copied().flatten();
        let before = script.first(number % plan.clients).and_then(|call| call.args.first().cloned());
        script.ask(&requests, kind, layout, roles, rng, |args, rng| {
            let (Some(bit), 1, Some(kind), Some(before)) = (plan.apart, number, kind, before) else { return };
            let partition = |key: &Value| (key.route() >> bit) & 1;
            let mut keys = (0..16).map(|_| all.one(kind, rng, 1).args.remove(0));
            args[0] = keys.find(|key| partition(key) != partition(&before)).unwrap_or(before.clone());
        });
    }
    script.calls()
}
