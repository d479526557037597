//! Runs a state machine for one tick, on behalf of the interpreter and the executor. Compiled nodes have their own
//! runner, and are compared with both.

use crate::engine::Row;
use anabranch_core::data::Data;
use anabranch_core::machine::ErasedMachine;
use anabranch_core::node::{Broken, Leaves};
use anabranch_core::value::Value;
use anabranch_lang::ir::{Machine, MachineId, Protocol, RelId, RoleId};
use std::collections::{BTreeMap, BTreeSet};

/// The state of a state machine between two ticks.
pub(crate) struct MachineState {
    /// The first slot not yet applied.
    pub next: u64,
    /// The state machine itself.
    pub machine: Box<dyn ErasedMachine>,
    /// Commands that arrived out of order, by slot.
    early: BTreeMap<u64, Value>,
    /// The snapshot that is being received in chunks: its slot, its total length, and the bytes received so far.
    incoming: Option<(u64, u64, Vec<u8>)>,
}

impl Clone for MachineState {
    fn clone(&self) -> MachineState {
        let (early, incoming) = (self.early.clone(), self.incoming.clone());
        MachineState { next: self.next, machine: self.machine.fork(), early, incoming }
    }
}

/// Creates the state machines of a role, in their initial state.
pub fn fresh(protocol: &Protocol, role: RoleId, leaves: &dyn Leaves) -> BTreeMap<MachineId, MachineState> {
    let all = protocol.machines.iter().zip(0..).filter(|(m, _)| m.role == role);
    all.map(|(m, i)| {
        let machine = leaves.machine(i).unwrap_or_else(|| panic!("the state machine `{}`", m.name));
        (MachineId(i), MachineState { next: 0, machine, early: BTreeMap::new(), incoming: None })
    })
    .collect()
}

impl MachineState {
    /// All state that determines the state machine's future behaviour.
    pub fn image(&self) -> [Value; 3] {
        let early = self.early.iter().map(|(slot, c)| Value::tuple([slot.to_value(), c.clone()]));
        [Value::Bytes(self.machine.save()), Value::tuple(early), self.incoming.to_value()]
    }

    /// Processes the rows of a tick, and returns the rows of `done`. Applies the greatest `load` if it advances `next`,
    /// then the snapshot chunks in order, then commands while there is one for the next slot.
    pub fn run<'a>(
        &mut self,
        declared: &Machine,
        rows: impl Fn(RelId) -> &'a BTreeSet<Row>,
    ) -> Result<Vec<Row>, Broken> {
        let name = &declared.name;
        let number =
            |value: &Value| u64::from_value(value).unwrap_or_else(|| panic!("a number, not {value:?}"));
        let no_image = |by: &str| Broken { message: format!("`{name}.{by}` was given no snapshot") };
        if let Some([next, Value::Bytes(image)]) = rows(declared.load).last().map(Vec::as_slice)
            && number(next) > self.next
        {
            self.jump(number(next), image).ok_or_else(|| no_image("load"))?;
        }
        for row in declared.part.into_iter().flat_map(&rows) {
            let [next, length, at, Value::Bytes(bytes)] = row.as_slice() else { continue };
            let [next, length, at] = [next, length, at].map(number);
            if next <= self.next {
                continue;
            }
            if at == 0 {
                self.incoming = Some((next, length, Vec::new()));
            }
            if let Some(incoming) =
                self.incoming.as_mut().filter(|c| (c.0, c.1, c.2.len() as u64) == (next, length, at))
            {
                incoming.2.extend_from_slice(bytes);
            }
            if let Some((.., image)) = self.incoming.take_if(|c| c.2.len() as u64 >= c.1) {
                self.jump(next, &image).ok_or_else(|| no_image("part"))?;
            }
        }
        for row in rows(declared.feed) {
            let slot = number(&row[0]);
            if slot >= self.next
                && self.early.insert(slot, row[1].clone()).is_some_and(|other| other != row[1])
            {
                return Err(Broken { message: format!("two commands for slot {slot} of `{name}`") });
            }
        }
        let mut done = Vec::new();
        while let Some(command) = self.early.remove(&self.next) {
            let output = self.machine.apply(self.next, &command).expect("commands have the machine's type");
            done.push(vec![self.next.to_value(), output]);
            self.next += 1;
        }
        self.incoming.take_if(|incoming| incoming.0 <= self.next);
        Ok(done)
    }

    fn jump(&mut self, next: u64, image: &[u8]) -> Option<()> {
        self.machine.load(image).then(|| (self.next, self.early) = (next, self.early.split_off(&next)))
    }
}
