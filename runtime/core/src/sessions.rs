//! `Sessions<M>`: deduplicates client requests, so that a state machine executes each once even if it is chosen for
//! several slots.

use crate::data::{Bytes, Data};
use crate::id::Req;
use crate::machine::{Machine, Pieces, whole};
use crate::wire::{Reader, put_varint, varint_len};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::iter::once;
use std::time::Duration;

/// How many outcomes are remembered per session: more than a client ever has in flight. A request further behind its
/// session's newest is treated as a duplicate, and gets no response. So a client acknowledges responses by skipping
/// numbers.
pub const REMEMBERED: u64 = 4096;

/// How long a session is remembered after its last request, measured by the timestamps in request numbers. Clients
/// retry a request for at most half of this time; the other half allows for clock skew.
pub const REMEMBERED_FOR: Duration = Duration::from_secs(600);

/// The length in bytes above which an outcome counts as long. Long outcomes are limited to [`LONG_BYTES`] in total,
/// because every snapshot contains them. Beyond that limit the oldest are dropped, and retries of their requests are
/// recognised but get no response.
pub const LONG: u64 = 4 << 10;
/// The limit on the total size of remembered [`LONG`] outcomes.
pub const LONG_BYTES: u64 = 64 << 20;

/// Wraps a state machine so that a duplicate [`Req`] gets the recorded outcome of its first execution. Snapshots
/// include the outcomes, so a replica that installs one also recognises duplicates. The command `None` is a no-op.
///
/// Each session keeps a set of request numbers with their outcomes, not only the highest number, because its requests
/// may be chosen out of order.
///
/// Sessions expire. Clients derive request numbers from the time, so the greatest number seen is a clock on which all
/// replicas agree. A session is forgotten when its last request is [`REMEMBERED_FOR`] behind that clock. A request of
/// that age from an unknown session may be a duplicate, so it is not executed and gets no response.
///
/// A client's later requests acknowledge the responses that it has received, every 256 KiB, and replicas then drop
/// them. After long responses, a client may therefore have only 2048 requests open. A client that exits leaves the
/// responses of its last two round trips or four milliseconds, and about 512 KiB more.
#[derive(Clone, Debug)]
pub struct Sessions<M: Machine> {
    machine: M,
    /// The greatest request number so far.
    latest: u64,
    sessions: BTreeMap<u64, Session<M::Output>>,
    /// The expiry queue: the value of `latest` at each session's last check, and the session. Oldest first.
    queue: VecDeque<(u64, u64)>,
    /// The remembered long outcomes, oldest first, with their lengths. `long_bytes` is the sum of the lengths.
    long: VecDeque<(Req, u64)>,
    long_bytes: u64,
    /// A buffer for measuring the encoded length of outcomes.
    scratch: Vec<u8>,
    /// During an incremental load, the length of the inner state machine's snapshot, which comes first.
    loading: Option<usize>,
}

#[derive(Clone, Debug)]
struct Session<O> {
    /// The value of `latest` at the session's last request.
    used: u64,
    /// Sorted by request number, which is nearly always the arrival order. `None` is a long outcome that was dropped.
    outcomes: VecDeque<(u64, Option<O>)>,
}

// A derived impl would require `M::Output: Default`.
impl<M: Machine> Default for Sessions<M> {
    fn default() -> Sessions<M> {
        Sessions {
            machine: M::default(),
            latest: 0,
            sessions: BTreeMap::new(),
            queue: VecDeque::new(),
            long: VecDeque::new(),
            long_bytes: 0,
            loading: None,
            scratch: Vec::new(),
        }
    }
}

impl<M: Machine> Sessions<M> {
    /// The wrapped machine.
    pub fn machine(&self) -> &M {
        &self.machine
    }
    /// Sessions last used before this request number have expired.
    fn horizon(&self) -> u64 {
        self.latest.saturating_sub(REMEMBERED_FOR.as_micros() as u64)
    }
    /// `Some` if the request counts as a duplicate, with its outcome unless that was dropped.
    fn recorded(&self, req: &Req) -> Option<Option<M::Output>> {
        let session = self.sessions.get(&req.session).filter(|session| session.used >= self.horizon())?;
        match session.outcomes.binary_search_by_key(&req.number, |(n, _)| *n) {
            Ok(at) => Some(session.outcomes[at].1.clone()),
            Err(_) => (req.number < session.outcomes.back()?.0.saturating_sub(REMEMBERED)).then_some(None),
        }
    }
    /// Accounts for a new outcome if it is long, and drops the oldest long outcomes to stay within `LONG_BYTES`.
    fn weigh(&mut self, req: Req, outcome: &M::Output) {
        outcome.encode(&mut self.scratch);
        let bytes = self.scratch.len() as u64;
        self.scratch.clear();
        if bytes <= LONG {
            return;
        }
        self.scratch.shrink_to(1 << 20);
        self.long_bytes += bytes;
        while self.long_bytes > LONG_BYTES
            && let Some((old, bytes)) = self.long.pop_front()
        {
            self.long_bytes -= bytes;
            let Some(Session { outcomes, .. }) = self.sessions.get_mut(&old.session) else { continue };
            if let Ok(at) = outcomes.binary_search_by_key(&old.number, |(n, _)| *n) {
                outcomes[at].1 = None;
            }
        }
        self.long.push_back((req, bytes));
    }
    /// Frees expired sessions lazily. A session that was used since its last check is queued again.
    fn clean(&mut self) {
        let horizon = self.horizon();
        while let Some(&(then, session)) = self.queue.front()
            && then < horizon
        {
            self.queue.pop_front();
            match self.sessions.get(&session) {
                Some(known) if known.used >= horizon => self.queue.push_back((known.used, session)),
                _ => drop(self.sessions.remove(&session)),
            }
        }
    }
}

/// A session as stored in a snapshot: its id, its last use, and its outcomes by request number.
type Record<O> = (u64, u64, Vec<(u64, O)>);

impl<M: Machine> Machine for Sessions<M> {
    type Command = Option<(Req, M::Command)>;
    type Output = Option<(Req, M::Output)>;

    fn apply(&mut self, slot: u64, command: &Self::Command) -> Self::Output {
        let (req, command) = command.as_ref()?;
        if req.number > self.latest {
            self.latest = req.number;
            self.clean();
        }
        let (latest, horizon) = (self.latest, self.horizon());
        let session = match self.sessions.entry(req.session) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(_) if req.number < horizon => return None,
            Entry::Vacant(place) => {
                self.queue.push_back((latest, req.session));
                place.insert(Session { used: latest, outcomes: VecDeque::new() })
            }
        };
        if session.used < horizon {
            // The session has expired, but is not freed yet.
            if req.number < horizon {
                return None;
            }
            session.outcomes.clear();
        }
        session.used = latest;
        let outcomes = &mut session.outcomes;
        let newest = outcomes.back().map_or(0, |(n, _)| *n);
        let at = match outcomes.back() {
            Some((last, _)) if req.number <= *last => {
                match outcomes.binary_search_by_key(&req.number, |(n, _)| *n) {
                    Ok(at) => return Some((*req, outcomes[at].1.clone()?)),
                    Err(at) => at,
                }
            }
            _ => outcomes.len(),
        };
        if req.number < newest.saturating_sub(REMEMBERED) {
            return None;
        }
        let outcome = self.machine.apply(slot, command);
        let record = (req.number, Some(outcome.clone()));
        if at == outcomes.len() {
            outcomes.push_back(record)
        } else {
            outcomes.insert(at, record)
        }
        let oldest = newest.max(req.number).saturating_sub(REMEMBERED);
        while outcomes.front().is_some_and(|(n, _)| *n < oldest) {
            outcomes.pop_front();
        }
        self.weigh(*req, &outcome);
        Some((*req, outcome))
    }

    /// Returns the recorded outcome if the request was executed. A read-only command is not recorded, so a retry
    /// executes it again. `Some(None)` means that the command may change the state.
    fn ask(&self, command: &Self::Command) -> Option<Self::Output> {
        let (req, command) = command.as_ref()?;
        let outcome = match self.recorded(req) {
            Some(recorded) => Some(recorded?),
            None => self.machine.ask(command),
        };
        Some(outcome.map(|outcome| (*req, outcome)))
    }

    fn key(command: &Self::Command) -> Option<Bytes> {
        M::key(&command.as_ref()?.1)
    }

    fn retain(&mut self, owns: impl Fn(&[u8]) -> bool) {
        self.machine.retain(owns);
    }

    /// The output has the `Req`, which determines the command.
    fn digest(_: &Self::Command, output: &Self::Output, out: &mut Vec<u8>) {
        output.encode(out);
    }

    fn knows(command: &Self::Command) -> bool {
        command.as_ref().is_none_or(|(_, command)| M::knows(command))
    }

    fn save(&self) -> Bytes {
        whole(self.pieces())
    }

    fn pieces(&self) -> (usize, impl Pieces + use<M>) {
        let ((length, state), mut head) = (self.machine.pieces(), Vec::new());
        put_varint(self.loading.unwrap_or(length) as u64, &mut head);
        let rest = if self.loading.is_some() { Vec::new() } else { self.record() };
        (head.len() + length + rest.len(), once(head.into()).chain(state).chain(once(rest.into())))
    }

    fn load(image: &[u8]) -> Option<Self> {
        let mut input = Reader::new(image);
        Sessions::with_record(M::load(input.bytes().ok()?)?, input)
    }

    fn load_some(&mut self, at: usize, bytes: &[u8]) -> usize {
        let mut input = Reader::new(bytes);
        let Some(length) = self.loading.or_else(|| Some(input.varint().ok()? as usize)) else { return 0 };
        let (at, rest) = (at.saturating_sub(varint_len(length as u64)), input.rest());
        let taken = self.machine.load_some(at, &rest[..rest.len().min(length - at)]);
        if taken == 0 {
            return 0;
        }
        self.loading = Some(length);
        bytes.len() - rest.len() + taken
    }

    fn load_rest(self, at: usize, rest: &[u8]) -> Option<Self> {
        let (length, mut input) = (self.loading?, Reader::new(rest));
        let at = at - varint_len(length as u64);
        Sessions::with_record(self.machine.load_rest(at, input.take(length - at).ok()?)?, input)
    }
}

impl<M: Machine> Sessions<M> {
    /// Encodes the session table, which follows the inner state machine in a snapshot.
    fn record(&self) -> Vec<u8> {
        let mut rest = Vec::new();
        self.latest.encode(&mut rest);
        let horizon = self.horizon();
        let known = self.sessions.iter().filter(|(_, session)| session.used >= horizon);
        let (mut record, mut dropped) = (Vec::<Record<M::Output>>::new(), Vec::new());
        for (&session, Session { used, outcomes }) in known {
            let kept = outcomes.iter().filter_map(|(number, outcome)| Some((*number, outcome.clone()?)));
            record.push((session, *used, kept.collect()));
            let gone = outcomes.iter().filter(|(_, outcome)| outcome.is_none());
            dropped.extend(gone.map(|&(number, _)| Req { session, number }));
        }
        record.encode(&mut rest);
        // The rest is optional, and snapshots without it are valid.
        if !self.long.is_empty() {
            (Vec::from(self.long.clone()), dropped).encode(&mut rest);
        }
        rest
    }

    fn with_record(machine: M, mut input: Reader<'_>) -> Option<Self> {
        let latest = u64::decode(&mut input).ok()?;
        let record = Vec::<Record<M::Output>>::decode(&mut input).ok()?;
        let (long, dropped): (Vec<(Req, u64)>, Vec<Req>) = match input.rest() {
            [] => Default::default(),
            _ => Data::decode(&mut input).ok()?,
        };
        if !input.rest().is_empty() {
            return None;
        }
        let mut queue: Vec<(u64, u64)> = record.iter().map(|(session, used, _)| (*used, *session)).collect();
        queue.sort_unstable();
        let mut sessions = BTreeMap::new();
        for (session, used, outcomes) in record {
            if !outcomes.is_sorted_by(|a, b| a.0 < b.0) {
                return None;
            }
            let outcomes = outcomes.into_iter().map(|(number, outcome)| (number, Some(outcome))).collect();
            sessions.insert(session, Session { used, outcomes });
        }
        for Req { session, number } in dropped {
            let outcomes = &mut sessions.get_mut(&session)?.outcomes;
            let at = outcomes.binary_search_by_key(&number, |(n, _)| *n).err()?;
            outcomes.insert(at, (number, None));
        }
        let long_bytes = long.iter().try_fold(0u64, |all, (_, bytes)| all.checked_add(*bytes))?;
        Some(Sessions {
            machine,
            latest,
            sessions,
            queue: queue.into(),
            long: long.into(),
            long_bytes,
            scratch: Vec::new(),
            loading: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Debug, Default)]
    struct Adder(u64);
    impl Machine for Adder {
        type Command = u64;
        type Output = u64;
        fn apply(&mut self, _: u64, n: &u64) -> u64 {
            self.0 += n;
            self.0
        }
        fn ask(&self, n: &u64) -> Option<u64> {
            (*n == 0).then_some(self.0)
        }
        fn save(&self) -> Bytes {
            self.0.to_le_bytes().to_vec().into()
        }
        fn load(image: &[u8]) -> Option<Adder> {
            Some(Adder(u64::from_le_bytes(image.try_into().ok()?)))
        }
    }

    /// Counts its commands. The output of command `n` is `n` bytes long.
    #[derive(Clone, Debug, Default)]
    struct Talker(Adder);
    impl Machine for Talker {
        type Command = u64;
        type Output = Bytes;
        fn apply(&mut self, slot: u64, n: &u64) -> Bytes {
            self.0.apply(slot, &1);
            vec![0; *n as usize].into()
        }
        fn save(&self) -> Bytes {
            self.0.save()
        }
        fn load(image: &[u8]) -> Option<Talker> {
            Adder::load(image).map(Talker)
        }
    }

    #[test]
    fn long_outcomes_are_bounded_and_duplicates_still_recognised() {
        let mut sessions = Sessions::<Talker>::default();
        let command = |number| Some((req(number), if number == 1 { 100 } else { LONG_BYTES / 3 }));
        (1..10).for_each(|number| assert!(sessions.apply(number, &command(number)).is_some()));
        let image = sessions.save();
        assert!((image.len() as u64) < LONG_BYTES);
        let mut loaded = Sessions::<Talker>::load(&image).expect("its own image");
        assert_eq!(loaded.save(), image);
        let answered = (1..10).filter(|&number| loaded.apply(10, &command(number)).is_some());
        assert_eq!(answered.collect::<Vec<_>>(), [1, 8, 9]);
        assert_eq!(loaded.machine().0.0, 9);
    }

    fn req(number: u64) -> Req {
        Req { session: 7, number }
    }

    #[test]
    fn reads_are_not_recorded() {
        let mut m = Sessions::<Adder>::default();
        let req = |number| Req { session: 7, number };
        m.apply(0, &Some((req(1), 5)));
        let before = m.save();
        assert_eq!(m.ask(&Some((req(2), 0))), Some(Some((req(2), 5))));
        // `ask` does not execute a write, and does not use up the request number.
        assert_eq!(m.ask(&Some((req(2), 3))), Some(None));
        assert_eq!(m.save(), before);
        assert_eq!(m.apply(1, &Some((req(2), 3))), Some((req(2), 8)));
    }

    #[test]
    fn a_duplicate_gets_the_recorded_outcome_even_after_a_snapshot() {
        let mut m = Sessions::<Adder>::default();
        assert_eq!(m.apply(0, &Some((req(2), 5))), Some((req(2), 5)));
        assert_eq!(m.apply(1, &Some((req(1), 1))), Some((req(1), 6)), "out of order is no repeat");
        assert_eq!(m.apply(2, &None), None);
        let mut again = Sessions::<Adder>::load(&m.save()).expect("an image that was saved");
        assert_eq!(again.apply(3, &Some((req(2), 5))), Some((req(2), 5)));
        assert_eq!(again.machine().0, 6);
        assert_eq!(again.ask(&Some((req(2), 5))), Some(Some((req(2), 5))));
        assert!(Sessions::<Adder>::load(&m.save()[1..]).is_none());
    }

    #[test]
    fn recorded_outcomes_are_bounded() {
        let mut m = Sessions::<Adder>::default();
        for n in 1..=3 * REMEMBERED {
            m.apply(n, &Some((req(n), 1)));
        }
        assert!(m.sessions[&7].outcomes.len() as u64 <= REMEMBERED + 1);
        assert_eq!(m.apply(0, &Some((req(1), 1))), None, "too old to tell: not executed again");
        assert_eq!(m.ask(&Some((req(1), 1))), None);
    }

    const LONG: u64 = REMEMBERED_FOR.as_micros() as u64;

    #[test]
    fn a_duplicate_from_an_expired_session_is_not_executed() {
        let mut m = Sessions::<Adder>::default();
        let (old, other) = (req(1 << 50), |number| Req { session: 8, number });
        assert_eq!(m.apply(0, &Some((old, 5))), Some((old, 5)));
        let later = other((1 << 50) + LONG);
        assert_eq!(m.apply(1, &Some((later, 1))), Some((later, 6)));
        assert_eq!(m.apply(2, &Some((old, 5))), Some((old, 5)), "just remembered, and used again");
        let later = other((1 << 50) + 2 * LONG + 1);
        assert_eq!(m.apply(3, &Some((later, 1))), Some((later, 7)));
        assert_eq!(m.apply(4, &Some((old, 5))), None);
        assert_eq!(m.machine().0, 7);
        // An expired session that sends a new request is served.
        let new = req((1 << 50) + 2 * LONG);
        assert_eq!(m.apply(5, &Some((new, 1))), Some((new, 8)));
        assert_eq!(m.apply(6, &Some((old, 5))), None, "known again, and as little as before");
    }

    #[test]
    fn expired_sessions_are_freed() {
        let mut m = Sessions::<Adder>::default();
        for client in 0..10_000 {
            let req = Req { session: client, number: client * LONG / 100 };
            m.apply(client, &Some((req, 1)));
            // This session stays active.
            let stays = Req { session: u64::MAX, number: client + 1 };
            assert!(m.apply(client, &Some((stays, 1))).is_some());
        }
        assert!(m.sessions.len() < 110 && m.queue.len() == m.sessions.len(), "{}", m.sessions.len());
    }

    /// Deduplication must not depend on when memory was freed: a replica restored from a snapshot agrees with the
    /// original.
    #[test]
    fn a_restored_snapshot_deduplicates_identically() {
        let mut rng = anabranch_test_support::Rng(5);
        let (mut m, mut now) = (Sessions::<Adder>::default(), 1 << 50);
        let (mut done, mut refused) = (Vec::new(), 0);
        for slot in 0..3000 {
            now += rng.below(LONG / 20);
            let repeat = rng.below(3) == 0 && !done.is_empty();
            let fresh = Req { session: rng.below(40), number: now - rng.below(LONG / 2) };
            let req = if repeat { done[rng.below(done.len() as u64) as usize] } else { fresh };
            let mut twin = Sessions::<Adder>::load(&m.save()).expect("an image that was saved");
            let outcome = m.apply(slot, &Some((req, 1)));
            assert_eq!(twin.apply(slot, &Some((req, 1))), outcome);
            assert_eq!(twin.save(), m.save());
            refused += u32::from(outcome.is_none());
            done.push(req);
        }
        let distinct: std::collections::BTreeSet<Req> = done.iter().copied().collect();
        assert!(m.machine().0 <= distinct.len() as u64, "nothing was executed twice");
        assert!(refused > 100, "{refused}");
    }
}
