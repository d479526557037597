//! The storage for a simulated run, and the checks of its transactions.

use anabranch::Bytes;
use anabranch::core::value::Value;
use anabranch_read_atomic::Version;
use anabranch_read_atomic::check::{ReadVersion, fracture};
use anabranch_read_atomic::storage::{Answer, Change, Memory, Storage};
use anabranch_read_atomic::versions::read_record;
use anabranch_verifier::sim::{Check, RunEnd};
use std::collections::BTreeMap;
use std::io::Error;
use std::sync::{Arc, Mutex};

/// A storage in which every seventh change fails before, during or after its effect. It remembers every commit record.
#[derive(Default)]
pub struct World {
    memory: Memory,
    notes: Mutex<Notes>,
}

#[derive(Default)]
struct Notes {
    changes: usize,
    records: BTreeMap<Version, Vec<String>>,
    wrong: Option<String>,
}

impl World {
    /// Resets the storage for the next run.
    pub fn clear(&self) {
        self.memory.all().clear();
        *self.notes.lock().unwrap() = Notes::default();
    }
}

impl Storage for World {
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>> {
        self.memory.read(names)
    }

    fn change(&self, mut changes: Vec<Change>) -> Answer<'_, ()> {
        let mut notes = self.notes.lock().unwrap();
        notes.changes += 1;
        let fails = notes.changes.is_multiple_of(7);
        if fails {
            changes.truncate(notes.changes / 7 % 3);
        }
        for (name, value) in &changes {
            let Some(Ok((version, keys))) = value.as_ref().map(|value| read_record(name, value)) else {
                continue;
            };
            let missing = |key: &&String| {
                let name = format!("{}/{key}", name.replacen("commit", "data", 1));
                !self.memory.all().contains_key(&name)
            };
            if let Some(key) = keys.iter().find(missing) {
                notes.wrong = Some(format!("{version:?} has its record, and {key:?} has no such version"));
            }
            notes.records.insert(version, keys);
        }
        let changed = self.memory.change(changes);
        if fails { Box::pin(std::future::ready(Err(Error::other("the disk is full")))) } else { changed }
    }

    fn list(&self, prefix: String, after: String, most: usize) -> Answer<'_, Vec<String>> {
        self.memory.list(prefix, after, most)
    }
}

/// Checks every read of every transaction, and every acknowledged commit.
pub struct Transactions(pub Arc<World>);

/// What clients know of a transaction.
#[derive(Default)]
struct Transaction {
    /// The keys that it tried to write, each with whether the write was acknowledged.
    written: BTreeMap<String, bool>,
    seen: Vec<ReadVersion>,
}

fn version(value: &Value) -> Version {
    match value {
        Value::Tuple(parts) => match parts[..] {
            [Value::Int(at), Value::Int(txn)] => (at as u64, txn as u128),
            _ => panic!("{value:?} is no version"),
        },
        _ => panic!("{value:?} is no version"),
    }
}

impl Check for Transactions {
    fn name(&self) -> &'static str {
        "read atomicity"
    }

    /// Long enough for superseded versions to be deleted.
    fn rest_us(&self) -> u64 {
        2_000_000
    }

    fn end(&mut self, end: &RunEnd<'_>) -> Result<(), String> {
        let notes = self.0.notes.lock().unwrap();
        if let Some(wrong) = &notes.wrong {
            return Err(wrong.clone());
        }
        let mut all: BTreeMap<i128, Transaction> = BTreeMap::new();
        // Each transaction has one client, which sends one request at a time, so this is the order of execution.
        for call in end.calls {
            let args = end.args(call);
            let Some(Value::Int(txn)) = args.first() else { continue };
            let transaction = all.entry(*txn).or_default();
            let reply = end.reply(call);
            match (end.shapes.request(call.tag).name, &args[1..], reply.as_deref()) {
                ("put", [Value::Str(key), _], reply) => {
                    let acknowledged = transaction.written.entry(key.to_string()).or_default();
                    *acknowledged |= reply.is_some();
                }
                ("get", [Value::Str(key)], Some([_, seen])) => {
                    transaction.read(*txn, key, version(seen), &notes.records)?;
                }
                ("commit", [], Some([Value::Int(at)])) => {
                    let acknowledged = transaction.written.iter().find(|(_, acknowledged)| **acknowledged);
                    let recorded = notes.records.get(&(*at as u64, *txn as u128));
                    if let Some((key, _)) = acknowledged
                        && !recorded.is_some_and(|keys| keys.contains(key))
                    {
                        return Err(format!(
                            "{txn} was committed, and its {key:?} is not in the record: {recorded:?}"
                        ));
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl Transaction {
    fn read(
        &mut self,
        txn: i128,
        key: &str,
        version: Version,
        records: &BTreeMap<Version, Vec<String>>,
    ) -> Result<(), String> {
        let own = version == (0, txn as u128);
        match self.written.get(key) {
            Some(true) if !own => return Err(format!("{txn} wrote {key:?} and read {version:?}")),
            None if own => return Err(format!("{txn} read a {key:?} of its own, and wrote none")),
            _ if own => return Ok(()),
            _ => {}
        }
        let write_set = match records.get(&version) {
            Some(keys) => keys.clone(),
            None if version == (0, 0) => Vec::new(),
            None => return Err(format!("{txn} read {key:?} at {version:?}, which was never committed")),
        };
        if let Some(before) = self.seen.iter().find(|seen| seen.key == key && seen.version != version) {
            return Err(format!("{txn} read {key:?} at {:?}, and then at {version:?}", before.version));
        }
        self.seen.push(ReadVersion { key: key.to_string(), version, write_set });
        fracture(&self.seen).map_or(Ok(()), |fracture| Err(format!("{txn}: {fracture}")))
    }
}
