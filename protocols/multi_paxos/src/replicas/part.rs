//! The nodes of a replica's parts: those of the rules, connected to their [`Member`].
//!
//! The proposer gets its requests here instead of from a client, so the host around it is an ordinary one.

use super::leader::{Group, Order, Report};
use super::member::Member;
use super::rules;
use super::standby::within;
use anabranch::core::code::items;
use anabranch::core::node::{
    Broken, Descriptor, Layout, Leaves, Node, Outbox, Protocol, Setup, TickArgs, TimerRow,
};
use anabranch::core::replica::{Bug, PROPOSER, STANDBY, Slots};
use anabranch::core::tables::machine;
use anabranch::core::value::Value;
use anabranch::core::wal::SnapshotChunks;
use anabranch::core::wire::{Reader, WireError};
use anabranch::{Data, Req};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A slot holds many records, so a group needs fewer slots than one with a slot for each request.
const PARAMS: [(&str, i128); 4] =
    [("keep_bytes", 16_000_000), ("window", 16_384), ("at_once", 64), ("fewest", 3)];

/// The protocol of one replica's parts.
pub struct Parts(pub Arc<Member>);

impl Protocol for Parts {
    fn descriptor(&self) -> &Descriptor {
        rules::standby::protocol().descriptor()
    }
    fn check(&self, layout: &Layout, params: &BTreeMap<String, Value>) -> Vec<String> {
        rules::standby::protocol().check(layout, params)
    }
    fn node(&self, mut setup: Setup) -> Box<dyn Node> {
        setup.params.extend(PARAMS.map(|(name, value)| (name.into(), Value::Int(value))));
        let (member, role) = (self.0.clone(), setup.position.role);
        member.lose(role);
        let node = within(&member, || rules::standby::protocol().node(setup));
        Box::new(Part {
            node,
            member,
            role,
            requests: 0,
            is_recovering: true,
            report_at: 0,
            is_observed: true,
            is_behind: false,
        })
    }
    fn leaves(&self) -> &dyn Leaves {
        rules::standby::protocol().leaves()
    }
}

struct Part {
    node: Box<dyn Node>,
    member: Arc<Member>,
    role: u16,
    requests: u64,
    /// Only the first tick can begin a recovery.
    is_recovering: bool,
    /// At the proposer: when the next report is due, and whether the tables were read since the last.
    report_at: u64,
    is_observed: bool,
    /// At the standby: it can replay more of its backlog.
    is_behind: bool,
}

impl Drop for Part {
    fn drop(&mut self) {
        self.member.lose(self.role);
    }
}

fn slot(address: &Value) -> Option<u8> {
    if let Value::Addr(_, instance) = address { u8::try_from(*instance).ok() } else { None }
}

impl Part {
    fn has_rows(&self, table: &str) -> bool {
        self.node.some_rows(table, 0, 1).is_some_and(|rows| !rows.is_empty())
    }

    /// The fields of the tuple that is a table's only value.
    fn fields(&self, table: &str, count: usize) -> Option<Vec<Value>> {
        let row = self.node.some_rows(table, 0, 1)?.pop()?;
        Some(items(&items(&row, 1)?[0], count)?.to_vec())
    }

    fn group(&self) -> Group {
        let mut group = Group { is_changing: self.has_rows("change_requests"), ..Group::default() };
        for row in self.node.some_rows("reports", 0, usize::MAX).into_iter().flatten() {
            if let Some([by, latest]) = items(&row, 2)
                && let Some(known) = slot(by).and_then(|by| group.reports.get_mut(usize::from(by)))
            {
                *known = <(u64, Report)>::from_value(latest);
            }
        }
        if let Some([_, Value::List(acceptors), Value::List(standbys)]) = self.fields("members", 3).as_deref()
        {
            let [one, other] =
                [acceptors, standbys].map(|list| Slots::from_iter(list.iter().filter_map(slot)).0);
            (group.voting, group.partly_voting) = (Slots(one & other), Slots(one | other));
        }
        group.top = self.fields("top", 4).filter(|top| top[1] != Value::Int(0)).and_then(|top| slot(&top[2]));
        group
    }

    fn give_orders(&mut self, now: u64) {
        self.member.is_due.store(false, Ordering::Release);
        let (member, mut orders) = (&*self.member, Vec::new());
        let mut shared = member.shared();
        shared.orders(member, now, &mut |order| orders.push(order));
        (self.report_at, self.is_observed) =
            (shared.leader.report_at, shared.leader.report_at == self.report_at);
        let takes_over = shared.wal.is_none() && shared.outdated.is_none();
        drop(shared);
        for order in orders {
            let mut args = Vec::new();
            let name = match order {
                Order::Report(report) => ("report", report.encode(&mut args)).0,
                Order::Submit(command) => ("submit", command.encode(&mut args)).0,
                Order::Transfer(to) => ("transfer", u32::from(to).encode(&mut args)).0,
                Order::Membership(slots, adds) => {
                    let members = Vec::from_iter(slots.iter().map(u32::from));
                    ("membership", (members.clone(), members, adds).encode(&mut args)).0
                }
            };
            if takes_over && name == "submit" && member.has(Bug::EarlyTakeover) {
                use anabranch::core::replica::Replica as _;
                member.inspect(&mut |node, _| member.shared().outdated = Some(node.fork()));
            }
            let mut requests = rules::standby::protocol().descriptor().requests.iter();
            let tag = requests.find(|request| request.name == name).expect("the rules have the request").tag;
            self.requests += 1;
            let req = Req { session: member.setup.boot ^ now, number: self.requests };
            self.node.request(tag, req, &mut Reader::new(&args)).expect("the arguments fit the request");
        }
    }

    fn observe(&mut self, now: u64) {
        let round = self.fields("leading", 4).and_then(|ballot| u64::from_value(&ballot[1]));
        let (member, mut shared) = (&*self.member, self.member.shared());
        let has_changed = shared.leader.lead(round, now);
        if has_changed || !self.is_observed || shared.leader.is_waiting() {
            let before = shared.duty(member);
            shared.observe(member, self.group(), now);
            if shared.duty(member) != before {
                member.wake_primary();
            }
        }
        self.is_observed = true;
        member.is_due.fetch_or(has_changed, Ordering::AcqRel);
    }
}

impl Node for Part {
    fn tick(&mut self, args: &TickArgs, out: &mut Outbox) -> Result<(), Broken> {
        match self.role {
            STANDBY => within(&self.member, || self.node.tick(args, out))?,
            PROPOSER
                if !self.node.deferred()
                    && (self.member.is_due.load(Ordering::Acquire) || args.now_ms >= self.report_at) =>
            {
                self.give_orders(args.now_ms);
                self.node.tick(args, out)?;
            }
            _ => self.node.tick(args, out)?,
        }
        out.replies.clear();
        if self.is_recovering {
            self.is_recovering = self.role != PROPOSER && (self.node.deferred() || self.has_rows("alarm"));
            self.member.shared().healthy[usize::from(self.role)] = !self.is_recovering;
        }
        if self.role == STANDBY {
            if self.member.is_spare_due.swap(false, Ordering::Relaxed) {
                self.member.update_spare();
            }
            self.is_behind = self.member.catch_up();
            let is_transferring = self.has_rows("sent_upto") || self.node.incoming_snapshot_bytes() > 0;
            self.member.is_transferring.store(is_transferring, Ordering::Relaxed);
        } else if self.role == PROPOSER && !self.node.deferred() {
            self.observe(args.now_ms);
        }
        Ok(())
    }
    fn has_input(&self) -> bool {
        self.node.has_input()
            || self.is_behind
            || self.role == PROPOSER && self.member.is_due.load(Ordering::Acquire)
            || self.role == STANDBY && self.member.is_spare_due.load(Ordering::Relaxed)
    }
    fn next_due_ms(&mut self) -> Option<u64> {
        self.node.next_due_ms().into_iter().chain((self.role == PROPOSER).then_some(self.report_at)).min()
    }
    fn fire_due(&mut self, now_ms: u64, limit: usize) -> usize {
        self.member.is_due.fetch_or(self.role == PROPOSER && now_ms >= self.report_at, Ordering::AcqRel);
        self.node.fire_due(now_ms, limit)
    }
    fn restore(&mut self, snapshot: SnapshotChunks) -> Result<(), WireError> {
        within(&self.member, || self.node.restore(snapshot))
    }
    fn replay(&mut self, record: &mut Reader<'_>) -> Result<(), WireError> {
        within(&self.member, || self.node.replay(record))
    }
    fn load_part(&mut self, tag: u64, part: &machine::Part) -> bool {
        within(&self.member, || self.node.load_part(tag, part))
    }
    /// A fork serves only to write a snapshot.
    fn fork(&self) -> Box<dyn Node> {
        self.node.fork()
    }

    fn deliver(&mut self, messages: &mut Reader<'_>) -> Result<u32, WireError> {
        self.node.deliver(messages)
    }
    fn request(&mut self, tag: u16, _: Req, _: &mut Reader<'_>) -> Result<(), WireError> {
        Err(WireError::UnknownTag(tag))
    }
    fn deferred(&self) -> bool {
        self.node.deferred()
    }
    fn waiting(&self) -> Vec<TimerRow> {
        self.node.waiting()
    }
    fn fire(&mut self, timer: u16, row: &Value) -> bool {
        self.node.fire(timer, row)
    }
    fn snapshot(&self, put: &mut dyn FnMut(&[u8])) {
        self.node.snapshot(put);
    }
    fn durable_rows(&self) -> usize {
        self.node.durable_rows()
    }
    fn incoming_snapshot_bytes(&self) -> u64 {
        if self.node.incoming_snapshot_bytes() > 0 { u64::MAX } else { 0 }
    }
    fn begin(&mut self) {
        self.node.begin();
    }
    fn skip_ids(&mut self, upto: u64) {
        self.node.skip_ids(upto);
    }
    fn some_rows(&self, relation: &str, skip: usize, most: usize) -> Option<Vec<Value>> {
        self.node.some_rows(relation, skip, most)
    }
    fn facts(&self) -> BTreeMap<&'static str, Vec<Value>> {
        self.node.facts()
    }
    fn trace(&mut self, on: bool) {
        self.node.trace(on);
    }
}
