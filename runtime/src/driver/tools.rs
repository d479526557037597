//! Handles queries from tools: statistics, the contents of a table, and the membership.
//!
//! The first byte of a response says what follows: 0 for a complete result, 1 for a chunk of the requested rows, 2 for
//! an error message. A tool reads a large table by requesting the rows after those that it has. The node keeps working
//! between chunks, so the table may change. The response to `find` has only the rows that begin with a key, and ends with
//! the number of candidates examined so far, as eight bytes.

use super::Driver;
use crate::calls::Calling;
use crate::data_dir::Store;
use crate::memory::Memory;
use crate::metrics::{NodeStats, PeerStats, ResponseStats, Usage};
use anabranch_core::data::Schema;
use anabranch_core::host::PeerStatus;
use anabranch_core::node::NodeIndex;
use anabranch_core::replica::SLOTS;
use anabranch_core::value::Value;
use anabranch_core::wire::Reader;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

/// The maximum number of rows per response: a few milliseconds of work.
const PORTION: usize = 4096;
/// The maximum size of a response, unless a single row is larger.
const PORTION_BYTES: usize = 1 << 20;
/// The maximum number of rows of `alarm` or `warning` that are reported.
const ALARMS: usize = 8;
/// The length to which byte strings are truncated in brief output.
const BEGINNING: usize = 64;

impl Driver {
    #[cold]
    pub(super) fn answer(&mut self, question: &str, now: Duration) -> Vec<u8> {
        let words: Vec<&str> = question.split(' ').collect();
        match words[..] {
            ["stats"] => response(
                0,
                &serde_json::to_vec(&self.stats(now, Usage::now(self.is_embedded)))
                    .expect("counters are plain data"),
            ),
            ["met"] => {
                let met = self.peers.iter().filter(|peer| self.host.has_met(**peer));
                response(
                    0,
                    Vec::from_iter(met.map(|peer| self.host.peer(*peer, now).name)).join(" ").as_bytes(),
                )
            }
            ["backup", id, ref step @ ..] => match self.back_up(id, step, now) {
                Ok(Some(result)) => response(0, &result),
                Ok(None) => response(1, b""),
                Err(why) => response(2, why.as_bytes()),
            },
            ["directory"] => response(0, self.host.directory().to_string().as_bytes()),
            ["seat", _, _, stays]
                if stays.parse().is_ok_and(|stays| self.host.next_directory().is_absent(stays)) =>
            {
                response(2, b"the node that was to take over from it has been removed in the meantime")
            }
            ["seat", node, address, ..] => self.set_member_slot(node, address),
            ["probe"] => match self
                .host
                .outside
                .directory
                .as_ref()
                .map_or(Ok(()), |file| file.keep(self.host.directory()))
            {
                Ok(()) => response(0, b""),
                Err(error) => response(2, error.to_string().as_bytes()),
            },
            ["replica", slot, address] => self.set_replica(slot, address, now),
            ["hand-over", to] if let Some(wal) = self.host.outside.replicated() => {
                wal.hand_over(to.parse().ok());
                response(0, b"")
            }
            ["join", replica, ..] => {
                let directory = question.splitn(3, ' ').nth(2).and_then(|text| text.parse().ok());
                match (replica.parse().map(NodeIndex), directory, self.host.outside.worker.on_join.get()) {
                    (Ok(replica), Some(directory), Some(join)) => match join(replica, directory) {
                        Ok(()) => response(0, b""),
                        Err(why) => response(2, why.as_bytes()),
                    },
                    _ => response(2, b"this process cannot start further replicas"),
                }
            }
            ["rows" | "find", ..] if self.is_standby() => {
                response(2, format!("{} is a standby: ask its primary", self.name).as_bytes())
            }
            ["rows", name, skip, shape, how] => {
                self.rows(name, skip.parse().unwrap_or(0), shape, how == "brief", None)
            }
            ["find", name, skip, shape, key] => {
                self.rows(name, skip.parse().unwrap_or(0), shape, false, Some(key))
            }
            _ => response(2, b"unknown question"),
        }
    }

    fn is_standby(&self) -> bool {
        self.primary.is_some() && self.incarnation == 0
    }

    fn set_replica(&mut self, slot: &str, address: &str, now: Duration) -> Vec<u8> {
        let (world, address) = (&self.host.outside, (address != "-").then(|| address.parse()).transpose());
        let (Some((local, None)), Ok(slot @ ..SLOTS), Ok(address)) = (&world.replica, slot.parse(), address)
        else {
            return response(2, b"unknown question");
        };
        if !local.replica.status().is_primary {
            return response(2, format!("{} is not the primary", self.name).as_bytes());
        }
        local.change(slot, address, &world.located, &world.names, self.clock_ms(now));
        response(0, local.known().directory.to_string().as_bytes())
    }

    fn set_member_slot(&mut self, node: &str, address: &str) -> Vec<u8> {
        let address = if address == "-" { Ok(None) } else { address.parse().map(Some) };
        let (Ok(node), Ok(address)) = (node.parse(), address) else {
            return response(2, b"unknown question");
        };
        // The file of a client may have ports that are forwarded to the nodes.
        let hosts = self.host.outside.addresses.iter().map(SocketAddr::ip).filter(|ip| !ip.is_loopback());
        let has_several_hosts = BTreeSet::from_iter(hosts).len() > 1;
        if let Some(address) = address.filter(|at: &SocketAddr| has_several_hosts && at.ip().is_loopback()) {
            let help = "give the address at which they reach the node, as in its own deployment file";
            return response(
                2,
                format!("nodes on other hosts cannot reach {address}\n  help: {help}").as_bytes(),
            );
        }
        match self.host.change(node, address) {
            Ok(()) => response(0, b""),
            Err(why) => response(2, why.to_string().as_bytes()),
        }
    }

    #[cold]
    pub(super) fn stats(&self, now: Duration, usage: Usage) -> NodeStats {
        let Usage { cpu_us: (cpu_user_us, cpu_system_us), thread_cpu_us, rss_bytes } = usage;
        let network = &self.host.outside.worker.network;
        let worker = self.has_workers.then_some(network.address);
        let mut counters = self.host.counted();
        let seen: Vec<PeerStatus<'_>> = self.peers.iter().map(|&node| self.host.peer(node, now)).collect();
        let store = self.host.outside.store.as_ref();
        if let Some(store) = store {
            (counters.log_writes, counters.syncs) = store.writes_and_syncs();
        }
        let memory = Memory::latest();
        let mut stats = NodeStats {
            node: self.name.clone(),
            version: self.version.clone(),
            incarnation: self.incarnation,
            ready: self.host.is_ready(),
            waiting: self.host.is_waiting() && self.host.missing_members().is_empty(),
            uptime_ms: now.as_millis() as u64,
            clock_ms: self.clock_ms(now),
            cpu_user_us,
            cpu_system_us,
            slowed_cpu_ns: crate::slow::charged().as_nanos() as u64,
            worker,
            worker_cpu_us: worker.map_or(0, |_| thread_cpu_us),
            rss_bytes,
            memory: memory.stats(),
            pid: std::process::id(),
            peers: seen.iter().filter(|seen| !seen.absent).map(peer).collect(),
            absent: seen.iter().filter(|seen| seen.absent).map(|seen| seen.name.to_string()).collect(),
            arbiter: self.host.fencing_coordinator().map(str::to_string),
            lag_ms: self.host.lag(now).as_millis() as u64,
            disk: store.map(Store::disk_stats),
            pressed: self.host.has_backpressure(),
            full: self.host.is_full(),
            crowded: self.host.is_crowded(),
            in_doubt: self.host.is_in_doubt(),
            failing: self.host.outside.calling.iter().flat_map(Calling::failing).collect(),
            alarms: self
                .barrier_alarm(now)
                .or_else(|| self.host.divergence_alarm())
                .map_or_else(|| self.view_texts("alarm"), |alarm| vec![alarm]),
            warnings: (self.view_texts("warning").into_iter())
                .chain(self.host.warnings())
                .chain(self.host.outside.security.warning())
                .chain(self.host.outside.calling.as_ref().and_then(Calling::warning))
                .chain(self.host.outside.store.as_ref().and_then(Store::warning))
                .chain(memory.warning())
                .collect(),
            replica: None,
            counters,
            responses: self.requests.iter().flat_map(|&(tag, name)| self.responses(tag, name)).collect(),
            table_rows: if self.is_standby() { BTreeMap::new() } else { self.table_rows() },
        };
        self.describe_replica(&mut stats);
        stats
    }

    fn responses(&self, tag: u16, name: &'static str) -> impl Iterator<Item = ResponseStats> {
        let all = ["reply", "refusal", "redirect"].into_iter().zip(self.host.responses(tag));
        all.map(move |(outcome, responses)| ResponseStats {
            request: name.into(),
            outcome: outcome.into(),
            responses,
        })
    }

    /// The sizes of the tables that are not ghosts.
    fn table_rows(&self) -> BTreeMap<String, u64> {
        let sizes =
            self.host.node().table_sizes().into_iter().filter(|(name, _)| self.tables.contains_key(*name));
        sizes.map(|(name, rows)| (name.to_string(), rows as u64)).collect()
    }

    /// Names the members that the node has halted for, or waits for at the restart barrier.
    fn barrier_alarm(&self, now: Duration) -> Option<String> {
        let missing = self.host.missing_members().into_iter().map(|node| self.host.peer(node, now).name);
        let missing = Vec::from_iter(missing).join(", ");
        if !missing.is_empty() {
            return Some(format!(
                "it takes no work without these nodes, which share its fate: {missing}; start them, or check the network"
            ));
        }
        self.host.is_waiting().then(|| {
            let awaited = self.host.awaited_members().into_iter().map(|node| self.host.peer(node, now));
            let (names, connected): (Vec<&str>, Vec<bool>) =
                awaited.map(|seen| (seen.name, seen.connected)).unzip();
            let help = match connected.contains(&false) {
                true => "start them, or check the network",
                false => "check that they reach all other members, and run the same release of Anabranch",
            };
            format!("it waits for nodes that share its fate: {}; {help}", names.join(", "))
        })
    }

    fn view_texts(&self, view: &str) -> Vec<String> {
        let text = |row: Value| match &row {
            Value::Tuple(columns) => match &columns[..] {
                [Value::Str(why)] => Some(why.to_string()),
                _ => None,
            },
            _ => None,
        };
        self.host.node().some_rows(view, 0, ALARMS).into_iter().flatten().filter_map(text).collect()
    }

    fn rows(&self, name: &str, skip: usize, shape: &str, brief: bool, key: Option<&str>) -> Vec<u8> {
        let kept = |name: &str| self.host.node().some_rows(name, 0, 0).is_some();
        let Some(schema) = self.tables.get(name).filter(|_| kept(name)) else {
            let names: Vec<&str> = self.tables.keys().map(String::as_str).filter(|name| kept(name)).collect();
            let (what, why) = match self.tables.contains_key(name) {
                true => ("keeps no rows of", ", since its rules need no list of them"),
                false => ("has no table or view", ""),
            };
            let message = format!("`{}` {what} `{name}`{why}; it has {}", self.role, names.join(", "));
            return response(2, message.as_bytes());
        };
        if shape != format!("{:016x}", Schema::fingerprint("", [schema])) {
            let message = format!(
                "`{name}` has other columns in the version that the node runs: ask with that program"
            );
            return response(2, message.as_bytes());
        }
        let Some(first_columns) = decode_key(schema, key.unwrap_or("")) else {
            return response(2, format!("the key does not fit the columns of `{name}`").as_bytes());
        };
        let rows = self.host.node().candidate_rows(name, &first_columns, skip, PORTION).unwrap_or_default();
        let portion = |is_partial: bool, bytes: &[u8], examined: usize| {
            let mut payload = response(u8::from(is_partial), bytes);
            if key.is_some() {
                payload.extend((skip.saturating_add(examined) as u64).to_le_bytes());
            }
            payload
        };
        let mut bytes = Vec::new();
        for (at, row) in rows.iter().enumerate().filter(|(_, row)| row.columns().starts_with(&first_columns))
        {
            let start = bytes.len();
            let encoded = match brief {
                true => schema.encode(&shortened(row), &mut bytes),
                false => schema.encode(row, &mut bytes),
            };
            if let Err(mismatch) = encoded {
                return response(2, format!("a row of `{name}` has another shape: {mismatch}").as_bytes());
            }
            if start > 0 && bytes.len() > PORTION_BYTES {
                return portion(true, &bytes[..start], at);
            }
        }
        portion(rows.len() == PORTION, &bytes, rows.len())
    }
}

/// Decodes the first columns of a row, from their wire form in hexadecimal.
fn decode_key(row: &Schema, text: &str) -> Option<Vec<Value>> {
    let (Schema::Tuple(columns), Ok(bytes)) = (row, hex::decode(text)) else { return None };
    let (mut input, mut key) = (Reader::new(&bytes), Vec::new());
    while !input.is_empty() {
        key.push(columns.get(key.len())?.decode(&mut input).ok()?);
    }
    Some(key)
}

fn peer(seen: &PeerStatus<'_>) -> PeerStats {
    PeerStats {
        node: seen.name.to_string(),
        connected: seen.connected,
        silent_ms: seen.silent.as_millis() as u64,
        queued_bytes: seen.queued as u64,
        pressed: seen.pressed,
        given_up: seen.given_up,
        awaited: seen.awaited,
        arbiter: seen.is_fencing_coordinator,
        cut_off: seen.cut_off,
        stuck: seen.stuck,
        refusal: seen.refusal.map(str::to_string),
    }
}

/// Truncates byte strings, which can have many megabytes, as in the arguments and results of functions.
fn shortened(value: &Value) -> Value {
    let each = |items: &[Value]| items.iter().map(shortened).collect();
    match value {
        Value::Bytes(bytes) => Value::Bytes(bytes.slice_ref(&bytes[..bytes.len().min(BEGINNING)])),
        Value::Tuple(items) => Value::Tuple(each(items)),
        Value::Option(Some(item)) => Value::Option(Some(Box::new(shortened(item)))),
        other => other.clone(),
    }
}

fn response(code: u8, bytes: &[u8]) -> Vec<u8> {
    let mut payload = Vec::with_capacity(bytes.len() + 1);
    payload.push(code);
    payload.extend_from_slice(bytes);
    payload
}
