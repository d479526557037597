//! Runs the interpreter's state machines. Each command is applied once, in slot order, in the first tick in which all
//! earlier slots are filled.

use super::Program;
use super::body::rows_of;
use crate::engine::Facts;
use crate::machines::MachineState;
use anabranch_core::node::Broken;
use anabranch_core::value::Value;
use anabranch_lang::ir::*;
use std::collections::BTreeMap;

impl Program {
    /// The role's state machines, in their initial state.
    pub(crate) fn fresh_machines(&self) -> BTreeMap<MachineId, MachineState> {
        crate::machines::fresh(&self.protocol, self.role, &*self.leaves)
    }

    /// A state machine after a tick, with its `done` rows.
    fn run(
        &self,
        declared: &Machine,
        before: &MachineState,
        now: &Facts,
    ) -> Result<(MachineState, Vec<Vec<Value>>), Broken> {
        let mut state = before.clone();
        let done = state.run(declared, |input| rows_of(now, input))?;
        Ok((state, done))
    }

    /// Adds the state machines' outputs to *now*. Called once all their inputs are final.
    pub(crate) fn give_outputs(
        &self,
        outputs: &[RelId],
        machines: &BTreeMap<MachineId, MachineState>,
        now: &mut Facts,
    ) -> Result<(), Broken> {
        for (id, before) in machines {
            let declared = &self.protocol.machines[id.index()];
            if !outputs.iter().any(|output| declared.outputs().contains(output)) {
                continue;
            }
            let (state, done) = self.run(declared, before, now)?;
            let next = Value::Int(i128::from(state.next));
            for output in outputs {
                if *output == declared.done {
                    now.entry(*output).or_default().extend(done.iter().cloned());
                } else if *output == declared.next {
                    now.insert(*output, [vec![next.clone()]].into());
                } else if *output == declared.saved {
                    let saved = rows_of(now, declared.save)
                        .iter()
                        .map(|row| vec![row[0].clone(), next.clone(), Value::Bytes(state.machine.save())]);
                    let saved: Vec<_> = saved.collect();
                    now.entry(*output).or_default().extend(saved);
                } else if *output == declared.answer {
                    let answer = |row: &Vec<Value>| Some(vec![row[0].clone(), state.machine.ask(&row[0])?]);
                    let answers: Vec<_> = rows_of(now, declared.ask).iter().filter_map(answer).collect();
                    now.entry(*output).or_default().extend(answers);
                }
            }
        }
        Ok(())
    }

    /// The state machines after a tick.
    pub(crate) fn advance_machines(
        &self,
        machines: &BTreeMap<MachineId, MachineState>,
        now: &Facts,
    ) -> BTreeMap<MachineId, MachineState> {
        let after = machines.iter().map(|(id, before)| {
            let (state, _) =
                self.run(&self.protocol.machines[id.index()], before, now).expect("ran in this tick before");
            (*id, state)
        });
        after.collect()
    }
}
