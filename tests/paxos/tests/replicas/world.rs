//! One run: its clients, its faults and its checks. The seed determines all of it.

use super::net::{Net, Socket};
use super::process::{Process, identity};
use anabranch::Data;
use anabranch::core::host::client::{CallError, Client, To};
use anabranch::core::node::{Layout, Node, NodeIndex, Protocol, Setup};
use anabranch::core::replica::{Bug, PARTS, Slots};
use anabranch::core::{disk::SimDisk, value::Value, wal};
use anabranch_verifier::check::{linear, models::Builtin};
use anabranch_verifier::{history::Recorder, random::Rng};
use std::collections::{BTreeMap, BTreeSet};
use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};

/// When the faults end.
const CALM_MS: u64 = 7000;
/// Only the first two write, because a write would block a deposed primary's reads.
const CLIENTS: [NodeIndex; 5] = [NodeIndex(10), NodeIndex(11), NodeIndex(12), NodeIndex(13), NodeIndex(14)];

/// The WAL of a primary, from the group's first record on.
struct Epoch {
    records: Vec<Vec<u8>>,
    inherited: u64,
    committed: u64,
    /// The last `ordered` batch that it took: the sender's incarnation, and the batch's number.
    taken: Option<(u64, u64)>,
}

pub struct Run {
    pub protocol: &'static dyn Protocol,
    pub bug: Option<Bug>,
    /// Whether a primary that hears from no majority stops serving. Safety must not depend on that.
    pub halts: bool,
    pub layout: Arc<Layout>,
    pub slots: Slots,
    pub net: Rc<RefCell<Net>>,
    pub rng: Rng,
    pub now_ms: u64,
    epochs: BTreeMap<(NodeIndex, u64), Epoch>,
    /// By check: its first violation.
    pub violations: BTreeMap<&'static str, String>,
    pub counts: BTreeMap<&'static str, u64>,
    pub history: Recorder,
}

/// A replica's disks, its process, and until when it is down or paused.
type Machine = ([SimDisk; 3], Option<Process>, u64);

impl Run {
    pub fn now(&self) -> Duration {
        Duration::from_millis(self.now_ms)
    }

    pub fn setup(&self, node: NodeIndex) -> Setup {
        Setup::first(self.layout.clone(), self.layout.position(node.logical()).expect("a node"))
    }

    pub fn count(&mut self, what: &'static str, has_happened: bool) {
        *self.counts.entry(what).or_default() += u64::from(has_happened);
    }

    pub fn check(&mut self, name: &'static str, holds: bool, text: impl FnOnce() -> String) {
        if !holds {
            self.violations.entry(name).or_insert_with(|| format!("at {} ms: {}", self.now_ms, text()));
        }
    }

    /// A new primary must have the state after the first `inherited` records of its predecessor.
    pub fn promoted(&mut self, key: (NodeIndex, u64), inherited: u64, node: &dyn Node) {
        let earlier = self.epochs.range((key.0, 0)..key).next_back().into_iter();
        let records = Vec::from_iter(earlier.flat_map(|it| &it.1.records).take(inherited as usize).cloned());
        let mut expected = self.protocol.node(self.setup(key.0));
        wal::replay_records(&records.concat(), &mut *expected).expect("a node reads its records");
        let data = |node: &dyn Node| node.some_rows("data", 0, usize::MAX).map(BTreeSet::from_iter);
        let is_new =
            self.epochs.insert(key, Epoch { records, inherited, committed: 0, taken: None }).is_none();
        self.check("takeover", is_new && data(node) == data(&*expected), || {
            format!("{key:?} has another state")
        });
        self.count("failovers", inherited > 0);
    }

    /// A primary has run a round. Its `ordered` batches must come from one sender, which no other primary has heard.
    pub fn ran(&mut self, key: (NodeIndex, u64), records: Vec<Vec<u8>>, committed: u64, node: &dyn Node) {
        let is_deposed = self.epochs.range(key..(key.0, u64::MAX)).count() > 1;
        self.count("records of deposed primaries", is_deposed && !records.is_empty());
        let epoch = self.epochs.get_mut(&key).expect("a primary");
        epoch.records.extend(records);
        epoch.committed = committed;
        for row in node.some_rows("taken", 0, usize::MAX).into_iter().flatten() {
            let id = <(u64, u64)>::from_value(&row).expect("two columns");
            let is_shared =
                self.epochs.iter().any(|(at, it)| *at != key && it.taken.is_some_and(|it| it.0 == id.0));
            let before = self.epochs.get_mut(&key).expect("a primary").taken.replace(id);
            let follows =
                before.is_none_or(|last| last.0 == id.0) && node.some_rows("gaps", 0, 1) == Some(vec![]);
            self.check("ordered", follows && !is_shared, || format!("{key:?} took {id:?} after {before:?}"));
            self.count("ordered batches", before != Some(id));
        }
    }

    /// `asked` is the time of the client's last request, and whether it writes. Returns whether that has succeeded.
    fn act(&mut self, number: usize, client: &mut Client<Socket>, asked: &mut (u64, bool)) -> bool {
        let (now, now_us) = (self.now(), self.now_ms * 1000);
        for node in client.dials(now) {
            let socket = self.net.borrow_mut().dial(CLIENTS[number], node, client.next_replica(node, now));
            client.dialled(node, Ok(socket), now);
        }
        let ready = self.net.borrow_mut().ready.remove(&CLIENTS[number]);
        ready.into_iter().flatten().for_each(|node| client.ready(node, now));
        client.alarms(now);
        let (outcome, read) = (client.done.pop().map(|done| done.outcome), Option::<u64>::decode_all);
        match &outcome {
            Some(Ok(_)) if asked.1 => self.history.ok(number, now_us, Value::Unit),
            Some(Ok(reply)) => self.history.ok(number, now_us, read(reply).expect("a value").to_value()),
            Some(Err(CallError::Unknown(why))) => self.history.info(number, now_us, why),
            Some(Err(error)) => self.history.fail(number, now_us, &error.to_string()),
            None if !self.history.is_open(number) && self.rng.percent(10) => {
                *asked = (self.now_ms, number < 2 && self.rng.percent(50));
                let (key, value, mut args) = (self.rng.word() % 8, now_us + number as u64, Vec::new());
                let (name, row) =
                    if asked.1 { ("put", (key, value).to_value()) } else { ("get", key.to_value()) };
                self.history.invoke(number, now_us, name, row);
                (key, asked.1.then_some(value)).encode(&mut args);
                client.submit(self.protocol.requests[0].tag, &args, To::Any, 0, Duration::from_secs(1), now);
            }
            None => {}
        }
        client.flush(now);
        matches!(outcome, Some(Ok(_)))
    }

    /// Faults prefer primaries. They overlap, so a group may also lose its majority for a while.
    fn inject(&mut self, machines: &mut BTreeMap<NodeIndex, Machine>) {
        let replicas = Vec::from_iter(machines.keys().copied());
        let weight =
            |machine: &Machine| if machine.1.as_ref().is_some_and(|it| it.epoch > 0) { 8 } else { 1 };
        let likely = Vec::from_iter(machines.iter().flat_map(|(index, it)| vec![*index; weight(it)]));
        let (victim, kind) = (*self.rng.pick(&likely), self.rng.below(12));
        let until = CALM_MS.min(self.now_ms + self.rng.within(20, 1500) as u64);
        for (&index, (disks, process, resumes_ms)) in machines {
            match kind {
                // All machines lose power, or the victim does, or a disk is lost. That is always in the first member
                // slot, so that a majority keeps its disks.
                0..=3 if kind == 0 || index == if kind == 3 { victim.replica(0) } else { victim } => {
                    process.take().into_iter().for_each(|process| process.lose_power(disks, self));
                    for (disk, role) in disks.iter_mut().zip(PARTS).filter(|_| kind == 3) {
                        let last = wal::incarnation(&mut std::mem::take(disk));
                        wal::claim(disk, &identity(role), last + 100, true).expect("an empty disk");
                    }
                    self.count("lost disks", kind == 3);
                    *resumes_ms = until;
                }
                4 | 5 if index == victim => *resumes_ms = until,
                6 => process.iter().for_each(|it| it.replica.hand_over(None)),
                _ => {}
            }
        }
        // A machine without power may be silent. A partition leaves most readers with the victim, and may be one-way.
        let (outward, inward) = (matches!(kind, 2 | 7 | 9..), kind >= 8);
        for other in replicas.into_iter().chain(CLIENTS).filter(|&other| other != victim) {
            let is_likely = other.logical() == victim.logical() || CLIENTS[..2].contains(&other);
            let is_apart = kind == 2 || self.rng.percent(if is_likely { 85 } else { 25 });
            let cuts = &mut self.net.borrow_mut().cuts;
            cuts.extend((is_apart && outward).then_some(((victim, other), until)));
            cuts.extend((is_apart && inward).then_some(((other, victim), until)));
        }
    }
}

/// Each role of `protocol` has one node, with three or five replicas.
pub fn run(protocol: &'static dyn Protocol, bug: Option<Bug>, seed: u64) -> Run {
    let (nodes, slots) = (protocol.roles.len(), Slots::first(if seed % 4 == 3 { 5 } else { 3 }));
    let (layout, rng, history) = (Arc::new(Layout::of(&vec![1; nodes])), Rng::new(seed), Recorder::new(5));
    let (net, now_ms, epochs, violations, counts) = Default::default();
    let halts = seed % 2 == 1;
    let mut run =
        Run { protocol, bug, halts, layout, slots, net, rng, now_ms, epochs, violations, counts, history };
    let replicas = (0..nodes as u32).flat_map(|node| slots.iter().map(move |it| NodeIndex(node).replica(it)));
    let mut machines = BTreeMap::from_iter(replicas.map(|index| (index, Machine::default())));
    let mut clients = CLIENTS.map(|NodeIndex(session)| {
        let (layout, names) = (run.layout.clone(), vec![String::new(); nodes]);
        let mut client = Client::new(protocol, layout, &names, 0, 1 << 20, session.into(), run.now());
        client.set_replicas(&vec![slots; nodes]);
        (client, (0, false))
    });
    let (mut fault_ms, mut served, mut has_recovered) = (800, [false; 5], false);
    while !has_recovered && run.now_ms < CALM_MS + 15_000 {
        run.now_ms += 1;
        if (fault_ms..CALM_MS).contains(&run.now_ms) {
            run.inject(&mut machines);
            fault_ms += run.rng.within(50, 1200) as u64;
        }
        for (to, socket) in std::mem::take(&mut run.net.borrow_mut().unaccepted) {
            if let Some((_, Some(process), _)) = machines.get_mut(&to.whole()) {
                process.accept(to, socket, &run);
            }
        }
        run.net.borrow_mut().carry(&mut run.rng, run.now_ms);
        for (&index, (disks, process, resumes_ms)) in &mut machines {
            if run.now_ms >= *resumes_ms {
                process.get_or_insert_with(|| Process::start(index, disks, &mut run)).turn(&mut run);
            }
        }
        for (number, (client, asked)) in clients.iter_mut().enumerate() {
            served[number] |= run.act(number, client, asked) && asked.0 > CALM_MS + 300;
        }
        let mut statuses = machines.values().flat_map(|it| &it.1).map(|it| it.replica.status());
        has_recovered =
            served == [true; 5] && statuses.all(|it| it.is_healthy && it.primary.is_some() && it.lag == 0);
    }
    run.check("recovers", has_recovered, || format!("a replica lags, or a client is not served: {served:?}"));
    for [(one, earlier), (other, later)] in Vec::from_iter(std::mem::take(&mut run.epochs)).array_windows() {
        let holds = one.0 != other.0 || earlier.committed <= later.inherited;
        run.check("committed", holds, || format!("{other:?} lacks record {} of {one:?}", earlier.committed));
    }
    let verdict = linear::check(&Builtin::Map, run.history.history());
    run.check("linearizable", verdict.is_ok(), || verdict.to_string());
    run
}
