//! Measures the cost of an operation at the first node of each role, in process and without a network: CPU time and,
//! under callgrind, instructions. It covers the node's own work: decoding requests and messages, running ticks, and
//! encoding messages.
//!
//! `ticks PROTOCOL [CLIENTS [ROUNDS [ROLE]]]`. The work of `ROLE` is done in `counted`; see `benches/ticks.sh`.

use anabranch::core::id::Req;
use anabranch::core::node::{Answer, Layout, Node, NodeIndex, Outbox, Protocol, RoleLayout, Setup, TickArgs};
use anabranch::core::node::{RoleInfo, partition_of};
use anabranch::core::wire::Reader;
use anabranch_benches::protocols;
use anabranch_measure::{Shape, Workload};
use anabranch_multi_paxos::{multi_paxos, multi_paxos_scaled::multi_paxos_scaled};
use nix::time::ClockId;
use std::sync::Arc;
use std::time::Duration;

/// Roles with three instances. The others have one.
const REPLICATED: [&str; 3] = ["participant", "acceptor", "replica"];
const PARTITIONS: u32 = 5;
/// Initial rounds without requests, for elections.
const QUIET: u64 = 3000;

/// A node, with its pending input and output.
struct Seated {
    node: Box<dyn Node>,
    /// Pending requests. A request's number selects its arguments from the workload.
    requests: Vec<Req>,
    inbox: Vec<u8>,
    out: Outbox,
    cpu: Duration,
    ticks: u64,
}

struct World {
    nodes: Vec<Seated>,
    workload: Workload,
    now_ms: u64,
    replies: u64,
    counted: Option<usize>,
}

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let number = |i: usize, default: u64| args.get(i).and_then(|n| n.parse().ok()).unwrap_or(default);
    let (clients, rounds) = (number(1, 1024), number(2, 1000));
    let mut all = protocols::all();
    all.push(Arc::new(multi_paxos::protocol()));
    all.push(Arc::new(multi_paxos_scaled::protocol()));
    let Some(protocol) = all.iter().find(|p| args.first().is_some_and(|name| name == p.name())).cloned()
    else {
        let all: Vec<_> = all.iter().map(|protocol| protocol.name()).collect();
        eprintln!("usage: ticks PROTOCOL [CLIENTS [ROUNDS [ROLE]]], of {}", all.join(", "));
        std::process::exit(2);
    };
    let layout = Arc::new(layout(&*protocol));
    let roles: Vec<_> =
        (0..).zip(protocol.roles()).map(|(i, role)| (*role, layout.first(i) as usize)).collect();
    let mut world = World::new(&*protocol, &layout);
    (0..QUIET).for_each(|_| world.round());

    let request = &protocol.requests()[0];
    let (first, partitions) =
        (layout.first(request.role), layout.roles[usize::from(request.role)].partitions);
    // The warm-up lets bounded tables reach their bounds.
    let warm_up = 20_000u64.div_ceil(clients);
    for round in 0..warm_up + rounds {
        if round == warm_up {
            world.nodes.iter_mut().for_each(|seated| (seated.cpu, seated.ticks) = (Duration::ZERO, 0));
            world.replies = 0;
            world.counted =
                roles.iter().find(|role| args.get(3).is_some_and(|r| r == role.0)).map(|role| role.1);
        }
        for number in round * clients + 1..=(round + 1) * clients {
            let req = Req { session: 0x5e55_1011, number };
            let args = &world.workload.nth(number).args;
            let by = request.route.and_then(|route| route(req, &mut Reader::new(args))).unwrap_or(0);
            world.nodes[(first + partition_of(by, partitions)) as usize].requests.push(req);
        }
        world.round();
    }
    let operations = clients * rounds;
    assert_eq!(world.replies, operations, "each request has one reply");
    for (role, node) in roles {
        let Seated { cpu, ticks, .. } = &world.nodes[node];
        println!(
            "{:18} {clients:>5} clients  {role:12} {:>8.1} ns an operation, {:.1} operations a tick",
            protocol.name(),
            cpu.as_nanos() as f64 / operations as f64,
            operations as f64 / *ticks as f64
        );
    }
}

fn layout(protocol: &dyn Protocol) -> Layout {
    let size = |(role, info): (usize, &RoleInfo)| {
        let whole = protocol.roles()[info.whole.map_or(role, usize::from)];
        let instances = if REPLICATED.contains(&whole) { 3 } else { 1 };
        RoleLayout { instances, partitions: if info.partitioned { PARTITIONS } else { 1 } }
    };
    Layout { roles: protocol.role_infos().iter().enumerate().map(size).collect() }
}

impl World {
    fn new(protocol: &dyn Protocol, layout: &Arc<Layout>) -> World {
        let seated = |i| {
            let seat = layout.seat(NodeIndex(i)).expect("all nodes have seats");
            let mut node = protocol.node(Setup::first(layout.clone(), seat));
            // As in the runtime when durability is off.
            node.without_log();
            node.begin();
            let (requests, inbox, out) = Default::default();
            Seated { node, requests, inbox, out, cpu: Duration::ZERO, ticks: 0 }
        };
        let workload = Workload::new(protocol, layout, &[], &Shape::default()).expect("it takes requests");
        World {
            nodes: (0..layout.nodes()).map(seated).collect(),
            workload,
            now_ms: 0,
            replies: 0,
            counted: None,
        }
    }

    /// Advances the time by one millisecond, and runs the nodes until no message is in flight.
    fn round(&mut self) {
        self.now_ms += 1;
        for seated in &mut self.nodes {
            seated.node.fire_due(self.now_ms, usize::MAX);
        }
        let is_busy = |s: &Seated| s.node.has_input() || !s.inbox.is_empty() || !s.requests.is_empty();
        while self.nodes.iter().any(is_busy) {
            for at in 0..self.nodes.len() {
                if is_busy(&self.nodes[at]) {
                    self.turn(at);
                }
            }
        }
    }

    /// Runs a node on its pending input, and delivers its output.
    fn turn(&mut self, at: usize) {
        let seated = &mut self.nodes[at];
        let work = if self.counted == Some(at) { counted } else { step };
        let before = thread_cpu();
        let ticks = work(seated, &self.workload, self.now_ms);
        seated.cpu += thread_cpu() - before;
        seated.ticks += ticks;

        let mut out = std::mem::take(&mut seated.out);
        self.replies += out.replies.drain(..).filter(|r| matches!(r.answer, Answer::Reply(_))).count() as u64;
        for NodeIndex(to) in out.dirty.drain(..) {
            let batch = &mut out.batches[to as usize];
            self.nodes[to as usize].inbox.append(&mut batch.bytes);
            batch.ends.clear();
        }
        self.nodes[at].out = out;
    }
}

/// [`step`], under a name at which callgrind starts counting.
#[inline(never)]
fn counted(seated: &mut Seated, workload: &Workload, now_ms: u64) -> u64 {
    std::hint::black_box(step(seated, workload, now_ms))
}

/// Runs a macro-step, and returns its number of ticks.
#[inline(never)]
fn step(Seated { node, requests, inbox, out, .. }: &mut Seated, workload: &Workload, now_ms: u64) -> u64 {
    for req in requests.drain(..) {
        let request = workload.nth(req.number);
        node.request(request.tag, req, &mut Reader::new(&request.args)).expect("requests can be read");
    }
    node.deliver(&mut Reader::new(inbox)).expect("own frames can be read");
    inbox.clear();
    for ticks in 1.. {
        node.tick(&TickArgs { now_ms, seed: now_ms }, out).expect("the program keeps its own rules");
        if !node.deferred() {
            return ticks;
        }
    }
    unreachable!("macro-steps end")
}

/// The CPU time of the calling thread.
fn thread_cpu() -> std::time::Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().expect("every thread has this clock").into()
}
