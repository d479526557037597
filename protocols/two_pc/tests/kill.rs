//! Kills the coordinator and participants with `kill -9` at random times under load, then does a rolling upgrade to the
//! next version of the program.
//!
//! Checks, round by round and after all processes are back: no transaction is committed at one participant and
//! aborted at another, no acknowledged commit is lost, no acknowledged abort was applied, every
//! transaction ends. Reports how many transactions were in doubt at each kill.
//!
//! ```text
//! cargo test -p anabranch-protocols --test kill                       # 5 rounds under group commit, and as many under speculation
//! cargo test -p anabranch-protocols --test kill -- --durability speculative --rounds 200 --seed 7
//! ```
//!
//! Without libtest's harness: this program is also the node process.

#[path = "../../../runtime/tests/support/soak.rs"]
mod soak;

use anabranch::Bytes;
use anabranch::client::{CallError, Completion, LoadClient, LoadOptions};
use anabranch::control::Control;
use anabranch::core::data::Data;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::{Deployment, Durability};
use anabranch::launch::{Cluster, LaunchOptions, child};
use anabranch_protocols::two_pc::two_pc;
use anabranch_test_support::Rng;
use anabranch_test_support::TempDir;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

const PARTICIPANTS: u32 = 3;
const CLIENTS: usize = 64;

fn main() {
    let args: Vec<String> = std::env::args().collect();
    if args.get(1).is_some_and(|arg| arg == "node") {
        let version: fn() -> Arc<dyn Protocol> =
            if args.get(2).is_some_and(|arg| arg == "next") { next } else { protocol };
        std::process::exit(child(|name| (name == "two_pc").then(version)));
    }
    soak::run("kill", &["--rounds", "--seed", "--durability"], false, test);
}

fn test() {
    let args: Vec<String> = std::env::args().collect();
    let option = |name: &str| args.get(args.iter().position(|arg| arg == name)? + 1);
    let number = |name: &str| option(name)?.parse().ok();
    let (rounds, seed) = (number("--rounds").unwrap_or(5), number("--seed").unwrap_or(1));
    for (name, durability) in
        [("group-commit", Durability::GroupCommit), ("speculative", Durability::Speculative)]
    {
        if option("--durability").is_some_and(|requested| requested != name) {
            continue;
        }
        println!("{name}:");
        let directory = TempDir::new("kill");
        Harness::new(&directory, durability, seed).run(rounds);
        // A failure skips this, so the data stays for debugging.
    }
}

fn protocol() -> Arc<dyn Protocol> {
    Arc::new(two_pc::protocol())
}

/// The next version, which stores another column per transaction.
fn next() -> Arc<dyn Protocol> {
    Arc::new(newer::two_pc::protocol())
}

struct Harness {
    cluster: Cluster,
    /// The version that each node runs.
    versions: Vec<Arc<dyn Protocol>>,
    client: LoadClient,
    events: PathBuf,
    random: Rng,
    commit: u16,
    next: u64,
    /// How each transaction ended for its client: committed, aborted, or unknown.
    outcomes: BTreeMap<u64, Option<bool>>,
    in_doubt: Vec<usize>,
}

impl Harness {
    fn new(directory: &Path, durability: Durability, seed: u64) -> Harness {
        let protocol = protocol();
        let mut deployment =
            Deployment::local(protocol.as_ref(), &[1, PARTICIPANTS]).durable_in(&directory.join("data"));
        deployment = deployment.with_param("patience", Value::Int(200));
        deployment.durability = durability;
        deployment.events_dir = Some(directory.join("events"));
        // Small enough for snapshots and truncation to happen now and then.
        deployment.limits.snapshot_bytes = 1 << 20;
        let options = LaunchOptions::this_program(&["node"]).expect("this program");
        let cluster = Cluster::launch(protocol.clone(), deployment, options, &mut |_| {}).expect("launch");
        let options = LoadOptions { timeout: Duration::from_secs(20), ..LoadOptions::default() };
        let client = LoadClient::connect(protocol.as_ref(), cluster.deployment(), options).expect("connect");
        Harness {
            cluster,
            versions: vec![protocol.clone(); 1 + PARTICIPANTS as usize],
            client,
            events: directory.join("events"),
            random: Rng(seed),
            commit: protocol.requests[0].tag,
            next: 0,
            outcomes: BTreeMap::new(),
            in_doubt: Vec::new(),
        }
    }

    fn run(mut self, rounds: u64) {
        let start = Instant::now();
        for round in 1..=rounds {
            let (calm, down) = (self.random.below(400) + 20, self.random.below(200));
            self.load(Duration::from_millis(calm));
            let victims = self.kill();
            self.load(Duration::from_millis(down));
            for &node in &victims {
                self.cluster.restart(node).expect("restart");
            }
            self.load(Duration::from_millis(100));
            for &node in &victims {
                self.cluster.wait_ready(node).expect("ready");
            }
            let ended = self.cluster.ended();
            assert!(ended.is_empty(), "round {round}: nodes ended by themselves: {ended:?}");
            // A full check is slow, so run it only occasionally.
            if round % 10 == 0 || round == rounds {
                self.settle(round);
                self.check(round);
            }
        }
        self.upgrade();
        self.settle(rounds + 1);
        self.check(rounds + 1);
        let committed = self.committed();
        let aborted = self.outcomes.values().filter(|&&o| o == Some(false)).count();
        let unknown = self.outcomes.values().filter(|o| o.is_none()).count();
        println!(
            "{rounds} rounds in {:.1} s: {} transactions, {committed} committed, {aborted} aborted, {unknown} unknown to their client",
            start.elapsed().as_secs_f64(),
            self.outcomes.len(),
        );
        println!("in doubt at the kills: {:?}", self.in_doubt);
        assert!(committed > 0 && aborted > 0 && unknown > 0, "all three outcomes occurred");
        // Under speculation, votes are sent before they are durable. Transactions are then in doubt so briefly that a
        // short run may see none.
        let in_doubt = self.in_doubt.iter().any(|&n| n > 0);
        let speculates = self.cluster.deployment().durability == Durability::Speculative;
        assert!(in_doubt || speculates, "no kill left a transaction in doubt");
        for ended in self.cluster.stop(Duration::from_secs(10)) {
            assert!(ended.orderly, "{ended:?}");
        }
    }

    /// Upgrades one node at a time, under load.
    fn upgrade(&mut self) {
        let options = LaunchOptions::this_program(&["node", "next"]).expect("this program");
        self.cluster.upgrade(next(), options);
        for node in (0..=PARTICIPANTS).map(NodeIndex) {
            self.load(Duration::from_millis(100));
            self.cluster.kill(node);
            self.versions[node.0 as usize] = next();
            self.cluster.restart(node).expect("restart");
            self.cluster.wait_ready(node).expect("it gets on with the others");
            let (before, until) = (self.committed(), Instant::now() + Duration::from_secs(60));
            while self.committed() == before {
                assert!(Instant::now() < until, "nothing commits since node {} is newer", node.0);
                self.load(Duration::from_millis(100));
            }
        }
    }

    fn committed(&self) -> usize {
        self.outcomes.values().filter(|&&outcome| outcome == Some(true)).count()
    }

    /// Runs closed-loop clients for `duration`.
    fn load(&mut self, duration: Duration) {
        let until = Instant::now() + duration;
        let mut done = Vec::new();
        while Instant::now() < until {
            while self.client.open() < CLIENTS {
                let n = self.next;
                self.next += 1;
                // Some are refused by the application's hook.
                let payload = if n.is_multiple_of(7) { format!("no {n}") } else { n.to_string() };
                let mut args = Vec::new();
                Bytes::from(payload).encode(&mut args);
                self.client.submit(self.commit, &args, None, n);
            }
            let rest = until.saturating_duration_since(Instant::now());
            self.client.poll(rest, &mut done).expect("poll");
            self.note(&mut done);
        }
    }

    fn note(&mut self, done: &mut Vec<Completion>) {
        for completion in done.drain(..) {
            let outcome = match completion.outcome {
                Ok(reply) => Some(bool::decode_all(&reply).expect("an answer")),
                Err(CallError::Unknown(_)) => None,
                Err(CallError::NotSent(_)) => continue,
                Err(CallError::Refused(_)) => panic!("two_pc refuses nothing"),
            };
            self.outcomes.insert(completion.token, outcome);
        }
    }

    /// Kills one or more nodes, and returns them.
    fn kill(&mut self) -> Vec<NodeIndex> {
        let all = 1 + PARTICIPANTS;
        let mut victims: Vec<NodeIndex> =
            (0..all).filter(|_| self.random.below(3) == 0).map(NodeIndex).collect();
        if victims.is_empty() {
            victims.push(NodeIndex(self.random.below(all.into()) as u32));
        }
        for &node in &victims {
            self.cluster.kill(node);
        }
        // Count the transactions that are in doubt at the surviving participants.
        let mut doubtful = BTreeSet::new();
        for participant in (1..all).map(NodeIndex).filter(|node| !victims.contains(node)) {
            let rows = self.rows(participant, "prepared");
            doubtful.extend(rows.iter().map(|row| format!("{row:?}")));
        }
        self.in_doubt.push(doubtful.len());
        victims
    }

    fn rows(&self, node: NodeIndex, table: &str) -> Vec<Value> {
        let version = &self.versions[node.0 as usize];
        let asked = Control::connect(version.as_ref(), self.cluster.deployment(), node);
        asked.and_then(|mut control| control.rows(table)).expect("rows")
    }

    /// Whether the node has no output left that waits for the disk.
    fn has_delivered_events(&self, node: NodeIndex) -> bool {
        let version = &self.versions[node.0 as usize];
        let mut control =
            Control::connect(version.as_ref(), self.cluster.deployment(), node).expect("it runs");
        // Output that has waited for less than a millisecond shows no lag yet.
        std::thread::sleep(Duration::from_millis(5));
        control.stats().expect("stats").lag_ms == 0
    }

    /// Waits until every request has ended, and no transaction is in flight.
    fn settle(&mut self, round: u64) {
        let until = Instant::now() + Duration::from_secs(60);
        let mut done = Vec::new();
        while self.client.open() > 0 {
            self.client.poll(Duration::from_millis(100), &mut done).expect("poll");
            self.note(&mut done);
        }
        let mut tables = vec![(NodeIndex(0), "active"), (NodeIndex(0), "owed")];
        tables.extend((1..=PARTICIPANTS).map(|i| (NodeIndex(i), "prepared")));
        loop {
            let left: Vec<(NodeIndex, &str, usize)> =
                tables.iter().map(|&(node, table)| (node, table, self.rows(node, table).len())).collect();
            // Tables change at once, but the application gets its events only once the changes are durable.
            if left.iter().all(|&(_, _, rows)| rows == 0)
                && (1..=PARTICIPANTS).all(|i| self.has_delivered_events(NodeIndex(i)))
            {
                return;
            }
            assert!(Instant::now() < until, "round {round}: transactions do not end: {left:?}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn check(&self, round: u64) {
        let applied: Vec<BTreeMap<u64, String>> =
            (0..PARTICIPANTS).map(|i| read(&self.events.join(format!("participant.{i}.events")))).collect();
        for n in 0..self.next {
            let at: Vec<bool> = applied.iter().map(|a| a.contains_key(&n)).collect();
            let ids: BTreeSet<&String> = applied.iter().filter_map(|a| a.get(&n)).collect();
            assert!(ids.len() <= 1, "round {round}: request {n} became several transactions: {ids:?}");
            let (all, none) = (at.iter().all(|&a| a), !at.iter().any(|&a| a));
            assert!(all || none, "round {round}: transaction {n} is split: {at:?}");
            match self.outcomes.get(&n) {
                Some(Some(true)) => {
                    assert!(all, "round {round}: transaction {n} was acknowledged and is lost")
                }
                Some(Some(false)) => {
                    assert!(none, "round {round}: transaction {n} was aborted and is applied")
                }
                Some(None) | None => {}
            }
            assert!(
                none || !n.is_multiple_of(7),
                "round {round}: transaction {n} was refused and is applied"
            );
        }
    }
}

/// The transactions that a participant delivered to its application: their ids, by request number.
fn read(path: &Path) -> BTreeMap<u64, String> {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let mut applied = BTreeMap::new();
    for line in text.lines() {
        let row = line.strip_prefix("applied(").and_then(|l| l.strip_suffix(')')).expect("a row");
        let (id, payload) = row.split_once(", ").expect("two columns");
        let digits: String = payload.chars().filter(char::is_ascii_digit).collect();
        let n = digits.parse().expect("a request's number");
        let other = applied.insert(n, id.to_string());
        // After a crash, events are delivered again.
        assert!(other.is_none_or(|other| other == id), "{n} was applied as two transactions");
    }
    applied
}

/// Two-phase commit with an additional durable column, and the same messages as the shipped version.
mod newer {
    anabranch::protocol! {
        protocol two_pc;
        use anabranch_protocols::two_pc::acceptable;

        role coordinator;
        role participant;
        param patience: Duration = 500ms;

        request commit(payload: Bytes) -> (committed: bool) at coordinator;
        message prepare(from: coordinator, txn: Id, payload: Bytes) to participant;
        message vote(txn: Id, by: participant, yes: bool) to coordinator;
        message decide(from: coordinator, txn: Id, commit: bool) to participant;
        message ack(txn: Id, by: participant) to coordinator;
        message inquire(txn: Id, by: participant) to coordinator;

        at coordinator {
            table active(txn: Id => req: Req);
            table yes(txn: Id, by: participant);
            durable table owed(txn: Id, to: participant);
            event begin(txn: Id, req: Req, payload: Bytes);
            event end(txn: Id, ok: bool);
            timer overdue(txn: Id) after patience while active(txn, _);
            timer nag(txn: Id, to: participant) every 200ms..5s while owed(txn, to);

            begin(unique(), req, payload) <= commit(req, payload);
            on begin(txn, req, payload) {
                active(txn, req) <=;
                prepare(me, txn, payload) @ p <~ participant(p);
            }

            yes(txn, by) <= vote(txn, by, true), active(txn, _);
            view ballots(txn => count(by)) <= yes(txn, by);
            view unanimous(txn) <= ballots(txn, n), if n == participant.len();

            end(txn, true) <= new unanimous(txn);
            end(txn, false) <= vote(txn, _, false), active(txn, _);
            end(txn, false) <= overdue(txn), !unanimous(txn);
            event decided(txn, ok, req) <= end(txn, ok), active(txn, req);
            on decided(txn, ok, req) {
                owed(txn, p) <= participant(p), if ok;
                decide(me, txn, ok) @ p <~ participant(p);
                reply commit(req, ok) <~;
                active(txn, _) <-;
                yes(txn, _) <-;
            }

            owed(txn, by) <- ack(txn, by);
            decide(me, txn, true) @ p <~ nag(txn, p);
            event settled(txn, p) <= inquire(txn, p), !active(txn, _);
            decide(me, txn, true) @ p <~ settled(txn, p), owed(txn, p);
            decide(me, txn, false) @ p <~ settled(txn, p), !owed(txn, p);
        }

        at participant {
            durable table prepared(txn: Id => from: coordinator, payload: Bytes, version: u64 = 1);
            durable event applied(txn: Id, payload: Bytes);
            timer doubt(txn: Id, c: coordinator) every 500ms..10s while prepared(txn, c, ..);

            on prepare(c, txn, payload), let ok = acceptable(&payload) {
                prepared(txn, c, payload, 2) <= if ok;
                vote(txn, me, ok) @ c <~;
            }

            on decide(_, txn, commit), prepared(txn, _, payload, _) {
                applied(txn, payload) <= if commit;
                prepared(txn, ..) <-;
            }
            ack(txn, me) @ c <~ decide(c, txn, true);
            inquire(txn, me) @ c <~ doubt(txn, c);
        }
    }
}
