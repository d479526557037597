//! Runs the executor's state machines, which apply commands in slot order.

use super::Exec;
use crate::engine::Row;
use anabranch_core::node::Broken;
use anabranch_core::value::Value;
use anabranch_lang::ir::MachineId;

impl Exec {
    /// Applies this tick's commands and snapshots to a state machine, and updates its `done` and `next`.
    pub(crate) fn run_machine(&mut self, id: MachineId) -> Result<(), Broken> {
        let declared = &self.protocol.machines[id.index()];
        let rel = |source| self.plan.of[&source];
        let (done, next) = (rel(declared.done), rel(declared.next));
        let state = self.machines.get_mut(&id).expect("created when the incarnation began");
        let was = state.next;
        let outputs = state.run(declared, |input| &self.stores[rel(input).index()].rows)?;
        let now = state.next;
        for row in outputs {
            self.append(done, row, "the machine")?;
        }
        let int = |n: u64| Value::Int(i128::from(n));
        if was != now {
            self.apply(next, &vec![int(was)], false);
            self.apply(next, &vec![int(now)], true);
        }
        Ok(())
    }

    /// Answers this tick's `ask` and `save` rows from the state machine's current state.
    pub(crate) fn answer_machine(&mut self, id: MachineId) -> Result<(), Broken> {
        let declared = &self.protocol.machines[id.index()];
        let rel = |source| self.rel(source).expect("parts of machines are in the plan");
        let (save, saved) = (rel(declared.save), rel(declared.saved));
        let (ask, answer) = (rel(declared.ask), rel(declared.answer));
        let state = &self.machines[&id];
        let output = |row: &Row| Some(vec![row[0].clone(), state.machine.ask(&row[0])?]);
        let answers: Vec<Row> = self.stores[ask.index()].rows.iter().filter_map(output).collect();
        let saves = self.stores[save.index()].rows.clone();
        let image =
            (!saves.is_empty()).then(|| [Value::Int(state.next.into()), Value::Bytes(state.machine.save())]);
        for row in answers {
            self.append(answer, row, "the machine")?;
        }
        for (row, image) in saves.iter().zip(image.iter().cycle()) {
            self.append(saved, [&row[..1], image].concat(), "the machine")?;
        }
        Ok(())
    }
}
