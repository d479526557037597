//! Two-phase commit, driven tick by tick without a runtime.

use anabranch::Bytes;
use anabranch::core::data::Data;
use anabranch::core::id::{Id, Req};
use anabranch::core::node::{Answer, Layout, Node, NodeIndex, NodePosition, Outbox, Setup, TickArgs};
use anabranch::core::value::Value;
use anabranch::core::wal::{Catalog, Recovered, push_tick};
use anabranch::core::wire::Reader;
use anabranch_protocols::two_pc::two_pc;
use std::collections::VecDeque;
use std::sync::Arc;

struct World {
    nodes: Vec<Box<dyn Node>>,
    queue: VecDeque<(usize, Vec<u8>)>,
    replies: Vec<(Req, bool)>,
    logs: Vec<Vec<Vec<u8>>>,
    applied: Vec<usize>,
    now: u64,
}

fn node(layout: &Arc<Layout>, i: u32, incarnation: u64) -> Box<dyn Node> {
    let position = layout.position(NodeIndex(i)).unwrap();
    two_pc::protocol().node(Setup { incarnation, ..Setup::first(layout.clone(), position) })
}

impl World {
    fn new(participants: u32) -> World {
        let layout = Arc::new(Layout::of(&[1, participants]));
        assert_eq!(two_pc::protocol().check(&layout, &Default::default()), Vec::<String>::new());
        let mut nodes = (0..layout.nodes()).map(|i| node(&layout, i, 1)).collect::<Vec<_>>();
        nodes.iter_mut().for_each(|n| n.trace(true));
        let logs = vec![Vec::new(); nodes.len()];
        World {
            nodes,
            queue: VecDeque::new(),
            replies: Vec::new(),
            logs,
            applied: vec![0; 1 + participants as usize],
            now: 0,
        }
    }
    fn commit(&mut self, number: u64, payload: &[u8]) {
        let tag = two_pc::protocol().requests[0].tag;
        let mut args = Vec::new();
        Bytes::copy_from_slice(payload).encode(&mut args);
        self.nodes[0].request(tag, Req { session: 7, number }, &mut Reader::new(&args)).unwrap();
    }
    fn tick(&mut self, i: usize) {
        let mut out = Outbox::default();
        loop {
            self.nodes[i].tick(&TickArgs { now_ms: self.now, seed: 5 }, &mut out).unwrap();
            if !self.nodes[i].deferred() {
                break;
            }
        }
        for to in out.dirty {
            self.queue.push_back((to.0 as usize, out.batches[to.0 as usize].bytes.clone()));
        }
        for reply in out.replies {
            let Answer::Reply(bytes) = reply.answer else { panic!("{reply:?}") };
            self.replies.push((reply.req, bool::decode_all(&bytes).unwrap()));
        }
        self.applied[i] += out.events.ends.len();
        if !out.log.is_empty() {
            self.logs[i].push(out.log);
        }
    }
    fn run(&mut self) {
        for i in 0..self.nodes.len() {
            if self.nodes[i].has_input() {
                self.tick(i);
            }
        }
        while let Some((to, bytes)) = self.queue.pop_front() {
            self.nodes[to].deliver(&mut Reader::new(&bytes)).unwrap();
            self.tick(to);
        }
    }
    fn rows(&self, i: usize, table: &str) -> usize {
        self.nodes[i].rows(table).unwrap_or_else(|| panic!("no table {table}")).len()
    }
}

#[test]
fn commits_and_aborts() {
    let mut world = World::new(3);
    for n in 0..10 {
        world.commit(n, if n % 5 == 4 { b"no" } else { b"yes" });
    }
    world.run();
    let mut replies = world.replies.clone();
    replies.sort();
    let expected: Vec<_> = (0..10).map(|number| (Req { session: 7, number }, number % 5 != 4)).collect();
    assert_eq!(replies, expected);
    for i in 1..4 {
        assert_eq!((world.rows(i, "prepared"), world.applied[i]), (0, 8));
    }
    for table in ["active", "yes", "owed"] {
        assert_eq!(world.rows(0, table), 0, "{table}");
    }
    assert_eq!(world.rows(0, "refused"), 2);
}

#[test]
fn a_silent_participant_means_abort_after_patience() {
    let mut world = World::new(2);
    world.commit(1, b"x");
    world.tick(0);
    let lost = world.queue.pop_back().unwrap();
    world.run();
    assert!(world.replies.is_empty());
    assert_eq!(world.nodes[0].next_due_ms(), Some(500));
    world.now = 499;
    assert_eq!(world.nodes[0].fire_due(499, 10), 0);
    world.now = 500;
    assert_eq!(world.nodes[0].fire_due(500, 10), 1);
    world.tick(0);
    world.run();
    assert_eq!(world.replies, [(Req { session: 7, number: 1 }, false)]);
    // The other participant prepares late, is in doubt, and asks the coordinator.
    world.nodes[lost.0].deliver(&mut Reader::new(&lost.1)).unwrap();
    world.tick(lost.0);
    world.run();
    assert_eq!(world.rows(lost.0, "prepared"), 1);
    world.now = 1000;
    assert_eq!(world.nodes[lost.0].waiting().len(), 1);
    let waiting = world.nodes[lost.0].waiting()[0].clone();
    assert!(world.nodes[lost.0].fire(waiting.timer, &waiting.row));
    world.tick(lost.0);
    world.run();
    assert_eq!((world.rows(lost.0, "prepared"), world.applied[lost.0]), (0, 0));
}

#[test]
fn durable_state_is_recovered_from_wal_and_snapshot() {
    let mut world = World::new(3);
    for n in 0..4 {
        world.commit(n, b"payload");
    }
    world.tick(0);
    let batches: Vec<_> = world.queue.drain(..).collect();
    for (to, bytes) in &batches {
        world.nodes[*to].deliver(&mut Reader::new(bytes)).unwrap();
        world.tick(*to);
    }
    let layout = Arc::new(Layout::of(&[1, 3]));
    // Recover from the WAL alone, and then from a snapshot.
    let mut fresh = node(&layout, 1, 2);
    for record in &world.logs[1] {
        fresh.replay(&mut Reader::new(record)).unwrap();
    }
    fresh.begin();
    assert_eq!(fresh.rows("prepared"), world.nodes[1].rows("prepared"));
    assert_eq!(fresh.rows("prepared").unwrap().len(), 4);
    let image = world.nodes[1].image();
    let mut copy = node(&layout, 1, 2);
    copy.restore(image.into()).unwrap();
    copy.begin();
    assert_eq!(copy.rows("prepared"), world.nodes[1].rows("prepared"));
    // A restarted participant is in doubt about all four.
    let mut out = Outbox::default();
    copy.tick(&TickArgs { now_ms: 0, seed: 0 }, &mut out).unwrap();
    assert_eq!(copy.waiting().len(), 4);
}

#[test]
fn malformed_messages_change_nothing() {
    let mut world = World::new(1);
    let tag = two_pc::protocol().messages.iter().find(|m| m.name == "ack").unwrap().tag;
    let mut good = Vec::new();
    anabranch::core::wire::put_varint(u64::from(tag), &mut good);
    Id::default().encode(&mut good);
    0u8.encode(&mut good);
    let mut bad = good.clone();
    bad.extend_from_slice(&good[..good.len() - 1]);
    assert!(world.nodes[0].deliver(&mut Reader::new(&bad)).is_err());
    assert!(!world.nodes[0].has_input());
    assert_eq!(world.nodes[0].deliver(&mut Reader::new(&good)), Ok(1));
    assert!(world.nodes[0].deliver(&mut Reader::new(&[0xfe])).is_err());
}

#[test]
fn thunks_evaluate_the_programs_expressions() {
    let protocol = two_pc::protocol();
    let env = anabranch::core::node::Env {
        layout: Arc::new(Layout::of(&[1, 3])),
        position: NodePosition { role: 1, instance: 2, partition: 0 },
        params: [("patience".to_string(), Value::Int(500))].into(),
    };
    let payload = |text: &'static [u8]| [Value::Bytes(Bytes::from_static(text))];
    // Only `acceptable(&payload)` depends on the payload; constants need no values.
    let all = |text: &'static [u8]| -> Vec<Option<Value>> {
        (0..200).map(|leaf| protocol.leaves().eval(leaf, &payload(text), &env).ok()).collect()
    };
    let (no, yes) = (all(b"no"), all(b"yes"));
    let differ: Vec<_> = no
        .iter()
        .zip(&yes)
        .filter(|(a, b)| a != b)
        .filter(|(a, _)| !matches!(a, Some(Value::Bytes(_))))
        .collect();
    // The prefix of an `on` block has leaves of its own in each rule of the block.
    let differs = (&Some(Value::Bool(false)), &Some(Value::Bool(true)));
    assert_eq!(differ, [differs, differs]);
}

/// A later version. It has a new first role, participants record when they prepared and vote after a delay, and the
/// coordinator has no `owed` table.
mod later {
    anabranch::protocol! {
        protocol two_pc;
        role watcher;
        role coordinator;
        role participant;
        request commit(payload: Bytes) -> (committed: bool) at coordinator;
        message prepare(from: coordinator, txn: Id, payload: Bytes) to participant;
        message vote(txn: Id, by: participant) to coordinator;
        message decide(txn: Id, commit: bool) to participant;
        at coordinator {
            table active(txn: Id => req: Req);
            event begin(txn: Id, req: Req, payload: Bytes);
            begin(unique(), req, payload) <= commit(req, payload);
            on begin(txn, req, payload) {
                active(txn, req) <=;
                prepare(me, txn, payload) @ p <~ participant(p);
            }
            on vote(txn, p), active(txn, req) {
                decide(txn, true) @ p <~;
                reply commit(req, true) <~;
            }
        }
        at participant {
            durable event applied(txn: Id, payload: Bytes);
            durable table prepared(txn: Id => payload: Bytes, from: coordinator, since: u64 = 0);
            timer ripe(txn: Id, c: coordinator) after 10ms while prepared(txn, _, c, _);
            prepared(txn, payload, c, now) <= prepare(c, txn, payload), let now = now_ms();
            vote(txn, me) @ c <~ ripe(txn, c);
            on decide(txn, commit), prepared(txn, payload, ..) {
                applied(txn, payload) <= if commit;
                prepared(txn, ..) <-;
            }
        }
    }
}

#[test]
fn a_later_version_goes_on_from_what_was_logged() {
    let mut world = World::new(3);
    (0..4).for_each(|n| world.commit(n, b"payload"));
    world.tick(0);
    let batches: Vec<_> = world.queue.drain(..).collect();
    for (to, bytes) in &batches {
        world.nodes[*to].deliver(&mut Reader::new(bytes)).unwrap();
        world.tick(*to);
    }
    let before = world.nodes[1].rows("prepared").unwrap();
    let image = world.nodes[1].image();
    let mut record = Vec::new();
    world.logs[1].iter().for_each(|changes| push_tick(&mut record, &mut changes.clone()));
    let catalog = Catalog::of(two_pc::protocol(), 1).encode();
    for (snapshot, records) in [(None, vec![(1, record)]), (Some(image.into()), Vec::new())] {
        let recovered = Recovered {
            segments: Default::default(),
            incarnation: 2,
            replaced: false,
            snapshot,
            records,
            catalogs: vec![(0, catalog.clone())],
            tick: 1,
            cut: None,
            ends: Vec::new(),
        };
        let protocol = later::two_pc::protocol();
        let mut node = protocol.node(Setup {
            incarnation: 2,
            ..Setup::first(
                Arc::new(Layout::of(&[1, 1, 3])),
                NodePosition { role: 2, instance: 0, partition: 0 },
            )
        });
        assert_eq!(recovered.rebuild(protocol, 2, node.as_mut()), Ok(Vec::new()));
        node.begin();
        let rows = node.rows("prepared").unwrap();
        let expected = before.iter().map(|row| {
            let Value::Tuple(row) = row else { panic!("{row:?}") };
            // The coordinator's role has a different index in this version.
            Value::tuple([row[0].clone(), row[2].clone(), Value::Addr(1, 0), Value::Int(0)])
        });
        assert_eq!(rows, expected.collect::<Vec<_>>());
        assert_eq!(rows.len(), 4);
    }
    // The new coordinator shares no durable table with the old one, and recovery names the dropped table.
    let recovered = Recovered {
        segments: Default::default(),
        incarnation: 2,
        replaced: false,
        snapshot: Some(world.nodes[0].image().into()),
        records: Vec::new(),
        catalogs: vec![(0, Catalog::of(two_pc::protocol(), 0).encode())],
        tick: 0,
        cut: None,
        ends: Vec::new(),
    };
    let protocol = later::two_pc::protocol();
    let mut node = protocol.node(Setup {
        incarnation: 2,
        ..Setup::first(Arc::new(Layout::of(&[1, 1, 3])), NodePosition { role: 1, instance: 0, partition: 0 })
    });
    let gone = vec!["`owed` is dropped".to_string()];
    assert_eq!(recovered.rebuild(protocol, 1, node.as_mut()), Ok(gone));
}
