//! A partitioned store in plain rules, with the requests of MultiPaxos so that the same clients can check it.

use anabranch::Bytes;
use anabranch_protocols::multi_paxos::kv::{Command, KvStore, Outcome};

pub fn key_of(command: &Command) -> Bytes {
    anabranch::core::machine::key::<KvStore>(command).expect("each command has a key")
}

/// The outcome of a command, and the next value of its key.
pub fn execute(command: Command, value: Option<Bytes>) -> (Outcome, Option<Bytes>) {
    match command {
        Command::Get(_) => (Outcome::Value(value.clone()), value),
        Command::Put(_, next) => (Outcome::Value(value), Some(next)),
        Command::Delete(_) => (Outcome::Value(value), None),
        Command::CompareAndSet(_, old, new) if *old == value => {
            (Outcome::Swapped(true), Some((*new).clone()))
        }
        Command::CompareAndSet(..) => (Outcome::Swapped(false), value),
    }
}

anabranch::protocol! {
    /// Executes one command for each key in a tick.
    protocol partitioned_store;
    use crate::store::{execute, key_of};
    use anabranch_protocols::multi_paxos::kv::{Command, Outcome};

    role server, partitioned;

    request submit(command: Command) -> (outcome: Outcome) at server routed by key_of(&command);
    request read(command: Command) -> (outcome: Outcome) at server routed by key_of(&command);

    at server {
        durable table entries(key: Bytes => value: Bytes) routed by key;
        event due(key: Bytes, req: Req, command: Command);
        event deferred(key: Bytes, req: Req, command: Command);
        event chosen(key: Bytes => first: (Req, Command));
        event executed(key: Bytes => req: Req, result: (Outcome, Option<Bytes>));

        due(key_of(&command), req, command) <= submit(req, command);
        due(key, req, command) <= deferred(key, req, command);
        chosen(key, min((req, command))) <= due(key, req, command);
        deferred(key, req, command) <+ due(key, req, command), chosen(key, (winner, _)), if req != winner;

        executed(key, req, execute(command, entries[key])) <= chosen(key, (req, command));
        entries(key, value) <+ executed(key, _, (_, Some(value)));
        entries(key, _) <- executed(key, _, (_, None));
        reply submit(req, outcome) <~ executed(_, req, (outcome, _));
        reply read(req, Outcome::Value(entries[key])) <~ read(req, command), let key = key_of(&command);
    }
}
