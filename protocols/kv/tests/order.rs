//! Pipelines over several shards: `Order::Shard` gives the replies of the default order, in fewer rounds.

use anabranch::core::machine::Machine;
use anabranch_kv::kv::{Command, KvStore};
use anabranch_kv::session::{Ended, Next, Order, Session};

const SHARDS: usize = 4;

/// A connection and its shards, without sockets or logs between them.
struct Shards {
    session: Session,
    stores: [KvStore; SHARDS],
    rounds: u64,
    /// A shard whose units fail, and the result that they get.
    failing: Option<(usize, fn() -> Ended)>,
}

impl Shards {
    fn new(order: Order) -> Shards {
        let session = Session::new(1, false).with_shards(SHARDS).with_order(order);
        Shards { session, stores: Default::default(), rounds: 0, failing: None }
    }

    /// The replies to a pipeline, up to the point where the connection is closed.
    fn replies(&mut self, pipeline: &str) -> String {
        let mut input = pipeline.as_bytes();
        loop {
            let (used, next) = self.session.take(input);
            input = &input[used..];
            if next != Next::Submit || !self.round() {
                return String::from_utf8(std::mem::take(&mut self.session.out.bytes)).unwrap();
            }
        }
    }

    fn round(&mut self) -> bool {
        self.rounds += 1;
        let mut ended = Vec::new();
        // Shards may finish in any order.
        for unit in self.session.units().into_iter().rev() {
            let (shard, mut batch) = (unit.shard, Vec::new());
            unit.write(&mut batch);
            let command = Command { now: 1_700_000_000_000, batch: batch.into() };
            ended.push(match self.failing {
                Some((failing, how)) if failing == shard => (shard, how()),
                _ => (shard, Ended::Done(self.stores[shard].apply(self.rounds, &command).replies)),
            });
        }
        self.session.all_ended(&ended)
    }
}

fn increments() -> String {
    (0..64).map(|n| format!("INCRBY k{} {n}\n", n % 16)).collect()
}

#[test]
fn a_pipeline_of_data_commands_takes_one_round() {
    let [mut strict, mut split] = [Order::Connection, Order::Shard].map(Shards::new);
    assert_eq!(split.replies(&increments()), strict.replies(&increments()));
    assert!(split.rounds == 1 && strict.rounds > 32, "{} and {}", split.rounds, strict.rounds);
}

#[test]
fn random_pipelines_have_the_same_replies_in_both_orders() {
    let commands = [
        "INCR K",
        "GET K",
        "APPEND K 1",
        "DEL K",
        "MGET K K",
        "MSET K 1 x 2",
        "HSET hK f 1",
        "HGETALL hK",
        "PING",
        "MULTI",
        "EXEC",
        "DISCARD",
        "WATCH K",
        "UNWATCH",
        "HELLO 2",
        "HELLO 3",
        "GET",
        "NONSENSE",
        "RESET",
        "SHARD 2",
        "DBSIZE",
    ];
    let mut state = 1u64;
    let mut below = |n: usize| {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (state >> 33) as usize % n
    };
    for _ in 0..300 {
        let [mut strict, mut split] = [Order::Connection, Order::Shard].map(Shards::new);
        for _ in 0..4 {
            let mut line = |_| {
                let among = if below(4) == 0 { commands.len() } else { 8 };
                let command = commands[below(among)].replace(" K", " kK");
                command.replace('K', &below(8).to_string()) + "\n"
            };
            let pipeline: String = (0..30).map(&mut line).collect();
            assert_eq!(split.replies(&pipeline), strict.replies(&pipeline), "{pipeline}");
        }
    }
}

#[test]
fn an_unavailable_shard_fails_only_its_own_commands() {
    let failing = Some((1, (|| Ended::NotDone(String::new(), "down".into())) as fn() -> Ended));
    let [strict, split] = [Order::Connection, Order::Shard]
        .map(|order| Shards { failing, ..Shards::new(order) }.replies(&increments()));
    assert!(split.contains("-TRYAGAIN") && split.contains(':') && split.lines().count() == 64, "{split}");
    assert_eq!(split, strict);
}

#[test]
fn replies_end_before_the_first_unknown_outcome() {
    let all = Shards::new(Order::Shard).replies(&increments());
    let mut lengths = Vec::from_iter((0..SHARDS).map(|shard| {
        let mut shards = Shards { failing: Some((shard, || Ended::Unknown)), ..Shards::new(Order::Shard) };
        let replies = shards.replies(&increments());
        assert!(all.starts_with(&replies), "{replies}");
        replies.lines().count()
    }));
    lengths.sort_unstable();
    assert!(lengths[0] == 0 && lengths.is_sorted_by(|a, b| a < b) && lengths[3] < 16, "{lengths:?}");
}
