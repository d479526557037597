//! The RESP proxy's state for one client, without I/O. It takes request bytes, and produces [`Unit`]s and replies.
//!
//! - Consecutive data commands are collected in one unit.
//! - Other commands (`PING`, `MULTI`, `HELLO` …) are handled here. Their replies follow those of earlier commands.
//! - Transactions and `PING` do not end a unit. Their replies are held until the unit's replies arrive.
//! - With [`Order::Shard`], consecutive data commands are collected in one unit per shard. Any other command is a
//!   barrier.

use crate::commands::{self, Op};
use crate::glob::fits;
use crate::kv::{Unit, wrong_number};
use crate::resp::{Parser, REQUEST_BYTES, Replies, WHOLE_BYTES, first_reply, integer};
use crate::slot::{shard, slot};
use anabranch::Bytes;
use anabranch::Data;
use anabranch::core::wire::Reader;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Once};

/// The Redis version reported to clients. The tests compare replies with that version.
const VERSION: &str = "7.0.15";
/// A unit of this size is submitted before more requests are parsed.
const UNIT_BYTES: usize = 64 << 10;
/// Replies above this size are sent before more requests are parsed.
const REPLY_BYTES: usize = 1 << 20;
/// Maximum size of a request before authentication.
const UNAUTHENTICATED_BYTES: usize = 16 << 10;
/// Memory overhead counted for each buffered key or command.
const KEPT_BYTES: usize = 40;
/// No key ever has this version.
const NO_VERSION: u64 = u64::MAX;
/// The commands that the session handles without the store, each with its Redis arity.
#[rustfmt::skip]
const LOCAL_COMMANDS: [(&str, i8); 17] = [
    ("auth", -2), ("client", -2), ("command", -1), ("config", -2), ("discard", 1), ("echo", 2), ("exec", 1), ("hello", -1), ("info", -1),
    ("multi", 1), ("ping", -1), ("quit", -1), ("reset", 1), ("select", 2), ("shard", -1), ("unwatch", 1), ("watch", -2),
];

/// The reply to data commands after a refused `SELECT`.
const NO_DATABASE: &str = "ERR this connection asked for another database, and the store has only database 0: \
                           configure the client for it, or send SELECT 0";
/// The reply to a command that would add data to a full shard, in Redis' wording.
const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";
/// The commands that load or run scripts.
const SCRIPTING: [&str; 7] = ["eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro", "script"];

/// What the caller of [`Session::take`] must do next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Next {
    /// Send the replies, and receive more.
    Read,
    /// Send the replies, yield to other clients, and continue with the buffered input.
    Send,
    /// Submit the units, and report their results to the session.
    Submit,
    /// Send the replies, and close the connection.
    Close,
}

/// The order in which one connection's pipelined commands take effect. Replies are always in the order of the requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum Order {
    /// All commands keep their order, so a pipeline waits at each change of shard.
    #[default]
    Connection,
    /// Commands keep their order within each shard, and shards work in parallel.
    Shard,
}

/// The result of submitting a unit.
#[derive(Debug)]
pub enum Ended {
    /// The unit was executed, and produced these replies.
    Done(Bytes),
    /// The unit was not executed, and never will be. Holds the shard's name for messages, and the reason.
    NotDone(String, String),
    /// The unit may or may not have been executed.
    Unknown,
}

/// The state of one client connection.
#[derive(Debug, Default)]
pub struct Session {
    id: u64,
    durable: bool,
    /// The password that clients must send first, if any.
    password: Option<Arc<[u8]>>,
    /// Whether the client has authenticated.
    authenticated: bool,
    /// Whether the last `SELECT` was refused. Some libraries ignore that error, and would then use database 0 by
    /// mistake.
    select_refused: bool,
    /// The number of shards; 0 also means one.
    shards: usize,
    /// By shard: whether it is full.
    full: Arc<[Arc<AtomicBool>]>,
    /// The shard selected by `SHARD`, for commands without keys.
    chosen: Option<usize>,
    /// Size of the replies computed for transactions since the last yield. They cost as much time as replies that are
    /// sent.
    aside_bytes: usize,
    /// The hash slot that all keys of the current transaction must share, including watched keys.
    slot: Option<usize>,
    parser: Parser,
    name: Vec<u8>,
    /// Replies to be sent.
    pub out: Replies,
    order: Order,
    unit: Unit,
    /// The open units for shards other than that of `unit`.
    others: Vec<Unit>,
    /// With [`Order::Shard`]: the shard of each data command in the open units, unless it is in a transaction.
    sequence: Vec<usize>,
    /// Number of replies expected for the submitted unit.
    expected_replies: u64,
    /// Local replies produced while the unit was open, each with the number of the unit's replies that precede it.
    between: Vec<(u64, Vec<u8>)>,
    between_bytes: usize,
    /// Set between `MULTI` and `EXEC`.
    transaction: Option<Transaction>,
    /// The keys of a `WATCH` whose versions the unit is fetching.
    watching: Vec<Bytes>,
    watched: Vec<(Bytes, u64)>,
    /// Memory used by the watched keys.
    watched_bytes: usize,
}

#[derive(Debug, Default)]
struct Transaction {
    commands: Vec<Vec<u8>>,
    bytes: usize,
    /// Whether a queued command was invalid, so that `EXEC` must abort.
    broken: bool,
    adds_data: bool,
}

impl Session {
    /// Creates the session of a client with the unique `id`. `durable` is reported by `CONFIG GET appendonly`.
    pub fn new(id: u64, durable: bool) -> Session {
        Session { id, durable, ..Session::default() }
    }

    /// Requires the client to authenticate with `password`, if one is given.
    pub fn with_password(self, password: Option<Arc<[u8]>>) -> Session {
        Session { password, ..self }
    }

    /// Sets the number of shards.
    pub fn with_shards(self, shards: usize) -> Session {
        Session { shards, ..self }
    }

    /// Sets the order of pipelined commands. With [`Order::Shard`], use [`Session::units`] and [`Session::all_ended`].
    pub fn with_order(self, order: Order) -> Session {
        Session { order, ..self }
    }

    /// Sets the flags, by shard, that make the session refuse commands that add data.
    pub fn with_full_flags(self, full: Arc<[Arc<AtomicBool>]>) -> Session {
        Session { full, ..self }
    }

    fn is_full(&self, shard: usize) -> bool {
        self.full.get(shard).is_some_and(|is_full| is_full.load(Relaxed))
    }

    /// Like `shard`, but also refuses to add data to a full shard.
    fn admit(&mut self, op: Op, args: &[&[u8]], within: bool) -> Result<usize, &'static str> {
        let shard = self.shard(op, args, within)?;
        if self.is_full(shard) && op.adds_data() { Err(OUT_OF_MEMORY) } else { Ok(shard) }
    }

    /// Returns the shard for a command, or the error to reply with. With several shards, all keys must share a hash
    /// slot even if one shard owns all their slots, so that programs keep working when the number of shards changes. In
    /// a transaction (`within`), they must also share the slot of its other keys.
    fn shard(&mut self, op: Op, args: &[&[u8]], within: bool) -> Result<usize, &'static str> {
        if self.select_refused && op != Op::Time {
            return Err(NO_DATABASE);
        }
        op.check_size(args)?;
        // Any shard can respond to `TIME`.
        if self.shards <= 1 || op == Op::Time {
            return Ok(self.chosen.unwrap_or(0));
        }
        let mut slots = op.keys(args).map(slot);
        let Some(first) = slots.next() else {
            if within {
                return Err(
                    "ERR this is about all keys, which several groups of nodes share: it cannot stand in a transaction",
                );
            }
            return self.chosen.ok_or("ERR this is about all keys, which several groups of nodes share: choose one by SHARD 0 and so on");
        };
        let own = self.slot.filter(|_| within).unwrap_or(first);
        if first != own || slots.any(|slot| slot != own) {
            return Err("CROSSSLOT Keys in request don't hash to the same slot");
        }
        if within {
            self.slot = Some(own);
        }
        Ok(shard(own, self.shards))
    }

    fn needs_auth(&self) -> bool {
        self.password.is_some() && !self.authenticated
    }

    /// Checks the credentials. As in Redis, if no password is set, the default user may send any.
    fn check_password(&mut self, user: &[u8], supplied: &[u8]) -> Result<(), &'static str> {
        // Constant-time comparison: the duration does not reveal where the first difference is.
        let same = |own: &Arc<[u8]>| {
            own.len() == supplied.len() && own.iter().zip(supplied).fold(0, |all, (a, b)| all | (a ^ b)) == 0
        };
        if user != b"default" || !self.password.as_ref().is_none_or(same) {
            return Err("WRONGPASS invalid username-password pair or user is disabled.");
        }
        self.authenticated = true;
        Ok(())
    }

    /// Processes requests from `input`. Returns the number of bytes consumed, and what the caller must do next.
    pub fn take(&mut self, input: &[u8]) -> (usize, Next) {
        let (mut words, mut at) = (Vec::new(), 0);
        loop {
            if self.out.bytes.len() + self.aside_bytes > REPLY_BYTES {
                self.aside_bytes = 0;
                return (at, Next::Send);
            }
            let most = if self.needs_auth() { UNAUTHENTICATED_BYTES } else { WHOLE_BYTES };
            let length = match self.parser.request(&input[at..], most, &mut words) {
                Ok(Some(length)) => length,
                // Earlier commands get their replies first.
                _ if self.unit.count > 0 => return (at, Next::Submit),
                Ok(None) => return (at, Next::Read),
                Err(why) => {
                    self.out.error(&format!("ERR Protocol error: {why}"));
                    return (at, Next::Close);
                }
            };
            let Some((name, args)) = words.split_first() else {
                at += length;
                continue;
            };
            let (op, args) = match Op::named(name).filter(|op| op.takes(args.len())) {
                None if name.eq_ignore_ascii_case(b"EVAL")
                    && let Some(op) = Op::of_script(args) =>
                {
                    (Some(op), &args[2..])
                }
                op => (op, args),
            };
            let op = op.filter(|_| !self.needs_auth());
            let next = match op {
                Some(op) if self.transaction.is_none() => {
                    let shard = self.admit(op, args, false);
                    // A command for another shard, or an invalid one, waits until the open unit has completed.
                    if self.unit.count > 0
                        && shard != Ok(self.unit.shard)
                        && !shard.is_ok_and(|shard| self.switch_to(shard))
                    {
                        return (at, Next::Submit);
                    }
                    match shard {
                        Ok(shard) => {
                            self.unit.shard = shard;
                            if self.unit.count == 0 {
                                // Encoded commands are shorter than their RESP requests.
                                let units = if self.order == Order::Shard { self.shards.max(1) } else { 1 };
                                self.unit.commands.reserve((input.len() - at).min(UNIT_BYTES) / units);
                            }
                            if self.order == Order::Shard {
                                self.sequence.push(shard);
                            }
                            self.unit.push(op, args);
                        }
                        Err(why) => self.out.error(why),
                    }
                    None
                }
                _ if self.unit.count == 0 => self.answer(op, name, args),
                _ if self.others.is_empty() && (op.is_some() || self.joins_unit(name)) => {
                    let (before, count) = (self.out.bytes.len(), self.unit.count);
                    let next = self.answer(op, name, args);
                    self.between_bytes += self.out.bytes.len() - before + KEPT_BYTES;
                    self.between.push((count, self.out.bytes.drain(before..).collect()));
                    next
                }
                _ => return (at, Next::Submit),
            };
            at += length;
            if let Some(next) = next.or((self.unit_bytes() >= UNIT_BYTES).then_some(Next::Submit)) {
                return (at, next);
            }
        }
    }

    /// Continues with the unit of another shard, if the order permits that and no barrier is open.
    fn switch_to(&mut self, shard: usize) -> bool {
        let has_barrier = self.others.is_empty()
            && (self.sequence.len() as u64 != self.unit.count || !self.between.is_empty());
        if self.order != Order::Shard || has_barrier {
            return false;
        }
        match self.others.iter_mut().find(|unit| unit.shard == shard) {
            Some(unit) => std::mem::swap(unit, &mut self.unit),
            None => self.others.push(std::mem::take(&mut self.unit)),
        }
        true
    }

    /// Whether a connection command can be handled while a unit is open: it must not depend on the unit's outcome, or
    /// change the unit's shard or RESP version.
    fn joins_unit(&self, name: &[u8]) -> bool {
        match own(name) {
            Some(("multi" | "discard" | "ping" | "echo", _)) => true,
            Some(("exec", _)) => self.transaction_shard() == self.unit.shard,
            _ => false,
        }
    }

    /// The shard of the current transaction. A transaction without keys can run on any shard.
    fn transaction_shard(&self) -> usize {
        self.slot.map_or(self.chosen.unwrap_or(0), |slot| shard(slot, self.shards.max(1)))
    }

    fn unit_bytes(&self) -> usize {
        let others: usize = self.others.iter().map(|unit| unit.commands.len()).sum();
        self.unit.commands.len() + others + self.between_bytes
    }

    /// Memory held for this client in bytes, excluding unsent replies.
    pub fn bytes(&self) -> usize {
        let queued = self.transaction.as_ref().map_or(0, |transaction| transaction.bytes);
        self.parser.bytes() + self.unit_bytes() + self.watched_bytes + queued + self.name.len()
    }

    /// Takes the unit to submit.
    pub fn unit(&mut self) -> Unit {
        let unit = std::mem::take(&mut self.unit);
        self.expected_replies = unit.count;
        Unit { resp3: self.out.resp3, ..unit }
    }

    /// Takes the units to submit, at most one per shard.
    pub fn units(&mut self) -> Vec<Unit> {
        let (last, resp3) = (self.unit(), self.out.resp3);
        self.others.drain(..).map(|unit| Unit { resp3, ..unit }).chain([last]).collect()
    }

    /// Records the shard and result of each of the [units](Session::units). Returns false if an outcome is unknown: the
    /// replies then end before that unit's first command, and the connection must be closed.
    pub fn all_ended(&mut self, ended: &[(usize, Ended)]) -> bool {
        match ended {
            [(_, Ended::Done(replies))] => self.done(replies),
            [(_, Ended::NotDone(place, why))] => self.not_done(place, why),
            [(_, Ended::Unknown)] => return false,
            _ => return self.interleave(ended),
        }
        true
    }

    /// Puts the replies of several shards in the order of their requests.
    fn interleave(&mut self, ended: &[(usize, Ended)]) -> bool {
        let mut read = vec![0; ended.len()];
        for shard in self.sequence.drain(..) {
            let Some(at) = ended.iter().position(|(of, _)| *of == shard) else { return false };
            match &ended[at].1 {
                Ended::Done(replies) => {
                    let Some((reply, _)) = first_reply(&replies[read[at]..]) else { return false };
                    self.out.bytes.extend_from_slice(reply);
                    read[at] += reply.len();
                }
                Ended::NotDone(place, why) => self.out.error(&try_again(place, why)),
                Ended::Unknown => return false,
            }
        }
        true
    }

    /// Records the replies to the submitted unit.
    pub fn done(&mut self, replies: &[u8]) {
        if self.watching.is_empty() {
            return self.merge(replies);
        }
        let mut versions = Reader::new(replies);
        for key in std::mem::take(&mut self.watching) {
            self.watched.push((key, versions.varint().unwrap_or(NO_VERSION)));
        }
        self.out.ok();
    }

    /// Records that the unit was not executed, and never will be. `place` names its shard if there are several.
    pub fn not_done(&mut self, place: &str, why: &str) {
        if !std::mem::take(&mut self.watching).is_empty() {
            self.watch_failed();
        }
        let mut errors = Replies::default();
        (0..self.expected_replies).for_each(|_| errors.error(&try_again(place, why)));
        self.merge(&errors.bytes);
    }

    /// Merges the unit's replies with the local ones, in the order of the requests.
    fn merge(&mut self, mut replies: &[u8]) {
        let mut sent = 0;
        for (before, own) in std::mem::take(&mut self.between) {
            for _ in std::mem::replace(&mut sent, before)..before {
                let (reply, rest) = first_reply(replies).unwrap_or((replies, &[]));
                self.out.bytes.extend_from_slice(reply);
                replies = rest;
            }
            self.out.bytes.extend(own);
        }
        self.between_bytes = 0;
        self.sequence.clear();
        self.out.bytes.extend_from_slice(replies);
    }

    /// Makes the next `EXEC` abort. The client may have pipelined the transaction, which must not run without its
    /// `WATCH`.
    fn watch_failed(&mut self) {
        let failed = (Bytes::new(), NO_VERSION);
        if self.watched.last() != Some(&failed) {
            self.watched.push(failed);
        }
    }

    /// Handles connection commands, transactions and invalid commands.
    fn answer(&mut self, op: Option<Op>, name: &[u8], args: &[&[u8]]) -> Option<Next> {
        if op.is_none() && !self.needs_auth() {
            warn_about_scripts(name);
        }
        match (name.to_ascii_uppercase().as_slice(), args) {
            // Guards against cross-protocol attacks: a web page can make a browser send an HTTP request with commands
            // in its body.
            (b"POST" | b"HOST:", _) => return Some(Next::Close),
            (upper, _) if self.needs_auth() && !matches!(upper, b"AUTH" | b"HELLO" | b"QUIT" | b"RESET") => {
                self.out.error("NOAUTH Authentication required.");
            }
            // After an error, a library may fall back on `GET` and `SET`, and lose increments.
            (b"EVAL", [script, ..]) if op.is_none() && script.windows(6).any(|word| word == b"INCRBY") => {
                return Some(Next::Close);
            }
            (b"QUIT", _) => {
                self.out.ok();
                return Some(Next::Close);
            }
            (b"RESET", []) => {
                let turn = (std::mem::take(&mut self.out.bytes), self.aside_bytes);
                let fresh =
                    Session::new(self.id, self.durable).with_shards(self.shards).with_order(self.order);
                *self = fresh.with_password(self.password.take()).with_full_flags(self.full.clone());
                (self.out.bytes, self.aside_bytes) = turn;
                self.out.simple("RESET");
            }
            (b"EXEC", []) => self.exec(),
            (b"EXEC", _) => {
                self.discard();
                self.out.error("EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command");
            }
            (b"DISCARD", []) if self.transaction.is_some() => {
                self.discard();
                self.out.ok();
            }
            (b"DISCARD", []) => self.out.error("ERR DISCARD without MULTI"),
            (b"MULTI", []) if self.transaction.is_some() => {
                self.out.error("ERR MULTI calls can not be nested")
            }
            (b"MULTI", []) => {
                self.transaction = Some(Transaction::default());
                self.out.ok();
            }
            (b"WATCH", [_, ..]) if self.transaction.is_some() => {
                self.out.error("ERR WATCH inside MULTI is not allowed");
            }
            (b"WATCH", keys @ [_, ..]) => {
                let bytes = self.watched_bytes + keys.iter().map(|key| key.len() + KEPT_BYTES).sum::<usize>();
                let shard = match bytes > REQUEST_BYTES {
                    true => Err("ERR the keys under WATCH take at most 8 MiB here"),
                    false => self.shard(Op::Versions, keys, true),
                };
                match shard {
                    Ok(shard) => (self.unit.shard, self.watched_bytes) = (shard, bytes),
                    Err(why) => {
                        self.out.error(why);
                        self.watch_failed();
                        return None;
                    }
                }
                self.watching = keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
                self.unit.push(Op::Versions, keys);
                return Some(Next::Submit);
            }
            (upper, _) if self.transaction.is_none() => self.run_local(upper, name, args),
            _ => {
                let shard = op.map_or(Ok(0), |op| self.admit(op, args, true));
                let reply = if op.is_none() { self.aside(name, args) } else { None };
                // Redis finds extra arguments of PING only when it executes the transaction.
                let later =
                    || matches!(own(name), Some(("ping", arity)) if commands::fits(*arity, args.len()));
                let (op, args) = match &reply {
                    Some(error) if error.starts_with(b"-") && !later() => {
                        self.transaction.as_mut()?.broken = true;
                        self.out.bytes.extend_from_slice(error);
                        return None;
                    }
                    Some(reply) => (Some(Op::Reply), &[reply.as_slice()][..]),
                    None => (op, args),
                };
                // A transaction and its watched keys form one command, in a batch that other clients share.
                let room = REQUEST_BYTES.saturating_sub(self.watched_bytes);
                let length: usize = args.iter().map(|arg| arg.len() + 1).sum();
                let Some(transaction) = &mut self.transaction else { return None };
                match (op, shard) {
                    (Some(_), Err(why)) => {
                        transaction.broken = true;
                        self.out.error(why);
                    }
                    (Some(op), _) if transaction.bytes + length <= room => {
                        let mut command = Vec::new();
                        commands::write(op, args, &mut command);
                        transaction.bytes += command.len() + KEPT_BYTES;
                        transaction.commands.push(command);
                        transaction.adds_data |= op.adds_data();
                        self.out.simple("QUEUED");
                    }
                    (Some(_), _) => {
                        transaction.broken = true;
                        self.out.error("ERR a transaction takes at most 8 MiB here");
                    }
                    (None, _) => {
                        transaction.broken = true;
                        match own(name).is_some_and(|(_, arity)| commands::fits(*arity, args.len())) {
                            true => {
                                self.out.error("ERR this command cannot stand between MULTI and EXEC here")
                            }
                            false => self.out.error(&invalid_command(name, args)),
                        }
                    }
                }
            }
        }
        None
    }

    /// Computes the reply to a connection command in a transaction, or returns `None` if the command is not allowed
    /// there. The transaction may still abort, so the command must have no effect.
    fn aside(&mut self, name: &[u8], args: &[&[u8]]) -> Option<Vec<u8>> {
        let upper = name.to_ascii_uppercase();
        let before = self.out.bytes.len();
        match upper.as_slice() {
            // The keys stay watched until `EXEC`.
            b"UNWATCH" if args.is_empty() => self.out.ok(),
            b"CLIENT" if args.first().is_some_and(|what| what.eq_ignore_ascii_case(b"SETNAME")) => {
                return None;
            }
            b"PING" | b"ECHO" | b"SELECT" | b"CLIENT" | b"COMMAND" | b"CONFIG" | b"INFO" => {
                self.run_local(&upper, name, args);
            }
            _ => return None,
        }
        self.aside_bytes += self.out.bytes.len() - before;
        Some(self.out.bytes.split_off(before))
    }

    fn discard(&mut self) {
        (self.transaction, self.slot) = (None, None);
        (self.watched, self.watched_bytes) = (Vec::new(), 0);
    }

    fn exec(&mut self) {
        let Some(transaction) = self.transaction.take() else {
            return self.out.error("ERR EXEC without MULTI");
        };
        let mut watched = Vec::new();
        self.watched.encode(&mut watched);
        self.unit.shard = self.transaction_shard();
        self.discard();
        if transaction.broken {
            return self.out.error("EXECABORT Transaction discarded because of previous errors.");
        }
        if transaction.adds_data && self.is_full(self.unit.shard) {
            return self.out.error(&format!("EXECABORT Transaction discarded because of: {OUT_OF_MEMORY}"));
        }
        let commands = transaction.commands.iter().map(Vec::as_slice);
        let args: Vec<&[u8]> = [watched.as_slice()].into_iter().chain(commands).collect();
        self.unit.push(Op::Exec, &args);
    }

    /// Handles the commands that do not involve the store.
    fn run_local(&mut self, upper: &[u8], name: &[u8], args: &[&[u8]]) {
        let out = &mut self.out;
        match (upper, args) {
            (b"PING", []) => out.simple("PONG"),
            (b"PING" | b"ECHO", [text]) => out.bulk(text),
            (b"UNWATCH", []) => {
                out.ok();
                self.discard();
            }
            (b"SELECT", [number]) => {
                let number = integer(number);
                // A queued `SELECT 0` does not clear the flag, because its transaction may be discarded.
                self.select_refused = number != Some(0) || (self.select_refused && self.transaction.is_some());
                match number {
                    Some(0) => out.ok(),
                    Some(_) => out.error("ERR DB index is out of range"),
                    None => out.error("ERR value is not an integer or out of range"),
                }
            }
            (b"AUTH", [supplied]) if self.password.is_some() => self.auth(b"default", supplied),
            (b"AUTH", [_]) => out.error(
                "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
                 configuration is correct?",
            ),
            (b"AUTH", [user, supplied]) => self.auth(user, supplied),
            (b"SHARD", []) => out.count(self.shards.max(1)),
            (b"SHARD", [number]) => match integer(number).and_then(|number| usize::try_from(number).ok()) {
                Some(number) if number < self.shards.max(1) => {
                    self.chosen = Some(number);
                    out.ok();
                }
                _ => out.error("ERR there is no such group of nodes"),
            },
            (b"HELLO", options) => self.hello(options),
            (b"CLIENT", [what, rest @ ..]) => match (what.to_ascii_uppercase().as_slice(), rest) {
                (b"ID", []) => out.int(self.id as i64),
                (b"GETNAME", []) if self.name.is_empty() => out.null(),
                (b"GETNAME", []) => out.bulk(&self.name),
                (b"SETNAME", [name]) => match checked_name(name) {
                    Ok(name) => {
                        self.name = name;
                        out.ok();
                    }
                    Err(why) => out.error(why),
                },
                (b"SETINFO", [_, _]) => out.ok(),
                (b"NO-EVICT" | b"NO-TOUCH", [how]) => match how.to_ascii_uppercase().as_slice() {
                    b"ON" | b"OFF" => out.ok(),
                    _ => out.error("ERR syntax error"),
                },
                _ => out.error(&unknown_subcommand(name, what)),
            },
            (b"COMMAND", []) => describe(&names(), out),
            (b"COMMAND", [what, rest @ ..]) => match (what.to_ascii_uppercase().as_slice(), rest) {
                (b"COUNT", []) => out.count(names().len()),
                (b"LIST", []) => {
                    let names = names();
                    out.array(names.len());
                    names.iter().for_each(|name| out.bulk(name.as_bytes()));
                }
                (b"INFO", []) => describe(&names(), out),
                (b"INFO", names) if names.len() <= 1000 => describe(names, out),
                _ => out.error(&unknown_subcommand(name, what)),
            },
            (b"CONFIG", [what, params @ ..]) if what.eq_ignore_ascii_case(b"GET") && !params.is_empty() => {
                let durable: &[u8] = if self.durable { b"yes" } else { b"no" };
                let settings: [(&[u8], &[u8]); 2] = [(b"save", b""), (b"appendonly", durable)];
                let asked = |setting: &(&[u8], &[u8])| params.iter().any(|p| fits(&p.to_ascii_lowercase(), setting.0));
                let found: Vec<_> = settings.into_iter().filter(asked).collect();
                out.map(found.len());
                for (name, value) in found {
                    out.bulk(name);
                    out.bulk(value);
                }
            }
            (b"CONFIG", [what]) if what.eq_ignore_ascii_case(b"GET") => out.error(&wrong_number("config|get")),
            (b"CONFIG", [what, ..]) => out.error(&unknown_subcommand(name, what)),
            (b"INFO", _) => out.bulk(
                format!("# Server\r\nredis_version:{VERSION}\r\nredis_mode:standalone\r\narch_bits:64\r\n\
                     # Persistence\r\nloading:0\r\n# Replication\r\nrole:master\r\n# Cluster\r\ncluster_enabled:0\r\n")
                    .as_bytes(),
            ),
            _ => out.error(&invalid_command(name, args)),
        }
    }

    fn auth(&mut self, user: &[u8], supplied: &[u8]) {
        match self.check_password(user, supplied) {
            Ok(()) => self.out.ok(),
            Err(why) => self.out.error(why),
        }
    }

    fn hello(&mut self, mut options: &[&[u8]]) {
        let (mut resp3, mut name) = (self.out.resp3, None);
        if let [version, rest @ ..] = options {
            resp3 = match integer(version) {
                Some(2) => false,
                Some(3) => true,
                Some(_) => return self.out.error("NOPROTO unsupported protocol version"),
                None => return self.out.error("ERR Protocol version is not an integer or out of range"),
            };
            options = rest;
        }
        while let [option, ..] = options {
            let taken = match (option.to_ascii_uppercase().as_slice(), &options[1..]) {
                (b"AUTH", [user, supplied, rest @ ..]) => self.check_password(user, supplied).map(|()| rest),
                (b"SETNAME", [given, rest @ ..]) => checked_name(given).map(|given| {
                    name = Some(given);
                    rest
                }),
                _ => Err("ERR Syntax error in HELLO"),
            };
            match taken {
                Ok(rest) => options = rest,
                Err(why) => return self.out.error(why),
            }
        }
        if self.needs_auth() {
            return self
                .out
                .error("NOAUTH HELLO must be called with the client already authenticated, or with AUTH");
        }
        if let Some(name) = name {
            self.name = name;
        }
        let out = &mut self.out;
        out.resp3 = resp3;
        out.map(7);
        for (name, value) in [("server", "redis"), ("version", VERSION)] {
            out.bulk(name.as_bytes());
            out.bulk(value.as_bytes());
        }
        out.bulk(b"proto");
        out.int(if resp3 { 3 } else { 2 });
        out.bulk(b"id");
        out.int(self.id as i64);
        for (name, value) in [("mode", "standalone"), ("role", "master")] {
            out.bulk(name.as_bytes());
            out.bulk(value.as_bytes());
        }
        out.bulk(b"modules");
        out.array(0);
    }
}

/// Warns once per process, because a library that hides the error repeats the command for every operation.
fn warn_about_scripts(name: &[u8]) {
    static WARNING: Once = Once::new();
    let Some(command) = SCRIPTING.iter().find(|command| command.as_bytes().eq_ignore_ascii_case(name)) else {
        return;
    };
    WARNING.call_once(|| {
        tracing::warn!(
            "refused a client's {}, because the store runs no scripts. A library that falls back to GET and SET loses \
             concurrent updates without an error. Use INCRBY or WATCH; see docs/kv.md",
            command.to_ascii_uppercase()
        );
    });
}

fn try_again(place: &str, why: &str) -> String {
    format!("TRYAGAIN not done{place}: {why}")
}

fn checked_name(name: &[u8]) -> Result<Vec<u8>, &'static str> {
    match name.iter().all(u8::is_ascii_graphic) {
        true => Ok(name.to_vec()),
        false => Err("ERR Client names cannot contain spaces, newlines or special characters."),
    }
}

fn unknown_subcommand(name: &[u8], what: &[u8]) -> String {
    let (name, what) = (String::from_utf8_lossy(name), String::from_utf8_lossy(what));
    format!("ERR {name} does not know '{what}' here")
}

fn own(name: &[u8]) -> Option<&'static (&'static str, i8)> {
    LOCAL_COMMANDS.iter().find(|own| own.0.as_bytes().eq_ignore_ascii_case(name))
}

/// The names of all commands.
fn names() -> Vec<String> {
    Op::all().map(Op::name).chain(LOCAL_COMMANDS.iter().map(|own| own.0.to_string())).collect()
}

/// Writes the reply to `COMMAND INFO`.
fn describe(names: &[impl AsRef<[u8]>], out: &mut Replies) {
    out.array(names.len());
    for name in names.iter().map(AsRef::as_ref) {
        match (Op::named(name), own(name)) {
            (Some(op), _) => op.describe(out),
            (_, Some(("watch", arity))) => commands::describe("watch", *arity, &[], [1, -1, 1], out),
            (_, Some((name, arity))) => commands::describe(name, *arity, &[], [0; 3], out),
            _ => out.null(),
        }
    }
}

/// The error message for an unknown command, or for a known one with the wrong number of arguments.
fn invalid_command(name: &[u8], args: &[&[u8]]) -> String {
    let is_known = Op::named(name).is_some() || own(name).is_some();
    let name = String::from_utf8_lossy(name);
    if is_known {
        return wrong_number(&name.to_ascii_lowercase());
    }
    let mut text = format!("ERR unknown command '{name:.128}', with args beginning with: ");
    for arg in args {
        if text.len() > 256 {
            break;
        }
        text.push_str(&format!("'{:.128}' ", String::from_utf8_lossy(arg)));
    }
    text
}
