//! The bound on a round's requests, which keeps a tick short.
//!
//! A tick that takes all open requests passes them on all at once, so the nodes on their path take turns instead of
//! working at the same time. A round therefore takes only as many requests as fit into [`TICK`]. Cheap requests still
//! come in large batches.
//!
//! A round also has a cost that does not depend on its inputs, and short rounds pay that more often. So the bound
//! keeps this fixed cost below a share of the round. A *probe*, which is a round with one request, measures it.

use std::time::Duration;

/// The time for which a round takes requests, in nanoseconds like all times here.
const TICK: u64 = 250_000;
/// A round may be this many times as long as its fixed cost.
const AMORTISED: u64 = 8;
/// The approximate cost of a write to a peer.
const WRITE: u64 = 4000;
/// The approximate cost of passing over a connection whose requests must wait.
const SKIP: u64 = 30;
/// One in this many long rounds is followed by a probe.
const PROBE_EVERY: u32 = 64;
/// Requests get at least this share of a round's inputs, so that the messages of peers cannot starve them.
const LEAST_SHARE: u64 = 8;

/// The last three measurements of a cost. Preemption only adds time, so the lowest counts.
#[derive(Default)]
struct Cost(Option<[u64; 3]>);

impl Cost {
    fn record(&mut self, ns: u64) {
        let [_, older, last] = self.0.unwrap_or([ns; 3]);
        self.0 = Some([older, last, ns]);
    }

    fn get(&self) -> u64 {
        self.0.map_or(0, |[a, b, c]| a.min(b).min(c))
    }
}

/// What a round has done.
pub(super) struct Round {
    /// The time of its macro-steps.
    pub took: Duration,
    /// Its requests and messages.
    pub inputs: u64,
    /// The peers that it writes to.
    pub writes: usize,
    /// The connections with input that it left for later.
    pub waiting: usize,
}

pub(super) struct Quota {
    /// The requests that this round may take, and has taken.
    limit: u64,
    taken: u64,
    /// False if the limit is constant.
    adapts: bool,
    per_input: Cost,
    fixed: Cost,
    /// The long rounds until the next probe.
    until_probe: u32,
}

impl Quota {
    pub fn new(constant: Option<u64>) -> Quota {
        let (per_input, fixed) = Default::default();
        let limit = constant.map_or(u64::MAX, |limit| limit.max(1));
        Quota { limit, taken: 0, adapts: constant.is_none(), per_input, fixed, until_probe: 0 }
    }

    #[inline]
    pub fn take(&mut self) {
        self.taken += 1;
    }

    #[inline]
    pub fn is_spent(&self) -> bool {
        self.taken >= self.limit
    }

    /// Whether the round should start no further frame. It would have to split that frame, and each piece would then
    /// cost a write at every later node.
    #[inline]
    pub(crate) fn is_nearly_spent(&self) -> bool {
        self.is_near_limit(self.taken)
    }

    #[inline]
    fn is_near_limit(&self, requests: u64) -> bool {
        requests >= self.limit - self.limit / 4
    }

    /// Ends the round's reading. Returns its number of requests if the round must be timed for [`Quota::adapt`]. Under
    /// light load it need not, which saves reading the clock.
    #[inline]
    pub(crate) fn end_reading(&mut self) -> Option<u64> {
        let taken = std::mem::take(&mut self.taken);
        (self.adapts && taken >= self.limit.min(2)).then_some(taken)
    }

    /// Sets the next round's limit.
    pub(crate) fn adapt(&mut self, requests: u64, round: &Round) {
        let (took, inputs) = (round.took.as_nanos() as u64, round.inputs.max(requests));
        if self.limit == 1 {
            self.fixed.record(took.saturating_sub(self.per_input.get().saturating_mul(inputs)));
        } else {
            self.per_input.record(took.saturating_sub(self.fixed.get()) / inputs);
            if took > TICK || self.is_near_limit(requests) {
                let Some(later) = self.until_probe.checked_sub(1) else {
                    (self.limit, self.until_probe) = (1, PROBE_EVERY);
                    return;
                };
                self.until_probe = later;
            }
        }
        let fixed =
            self.fixed.get().saturating_add(WRITE * round.writes as u64 + SKIP * round.waiting as u64);
        let fitting = TICK.max(fixed.saturating_mul(AMORTISED)) / self.per_input.get().max(1);
        self.limit = fitting.max((inputs - requests) / LEAST_SHARE).max(2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The mean batch of a node with 10,000 open requests, and with these costs in nanoseconds.
    fn batch(fixed: u64, per_request: u64, writes: usize) -> u64 {
        let mut quota = Quota::new(None);
        let round = |number: u64| {
            while !quota.is_spent() && quota.taken < 10_000 {
                quota.take();
            }
            let requests = quota.end_reading().unwrap();
            let preempted = if number % 10 == 9 { 3_000_000 } else { 0 };
            let took = Duration::from_nanos(fixed + per_request * requests + preempted);
            quota.adapt(requests, &Round { took, inputs: requests, writes, waiting: 1 });
            requests
        };
        Vec::from_iter((0..1100).map(round))[100..].iter().sum::<u64>() / 1000
    }

    #[test]
    fn a_round_takes_what_fits_into_a_tick() {
        assert!((1200..=1260).contains(&batch(1000, 200, 1)));
        assert!((11..=12).contains(&batch(1000, 20_000, 1)));
        assert!((1..=2).contains(&batch(1000, 2_000_000, 1)));
    }

    #[test]
    fn a_fixed_cost_is_spread_over_a_larger_batch() {
        assert!(batch(2_000_000, 1000, 1) > 9000);
        assert!(batch(1000, 1000, 40) > 1200);
    }
}
