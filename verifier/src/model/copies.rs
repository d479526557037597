//! Adds derivation counts to the messages of an engine that only reports how many copies it sent.

use crate::engine::{Engine, Facts, Input, Outcome};
use crate::interp::DerivationCounter;
use anabranch_core::node::Broken;
use anabranch_core::value::Value;

/// An engine, with an observer that counts the derivations of its messages.
pub(super) struct Counted {
    pub engine: Box<dyn Engine>,
    pub counter: DerivationCounter,
    pub incarnation: u64,
    pub tick: u64,
}

impl Engine for Counted {
    fn tick(&mut self, input: &Input) -> Result<Outcome, Broken> {
        let before = self.engine.resting();
        let mut outcome = self.engine.tick(input)?;
        if !outcome.sent.is_empty() || outcome.deferred {
            let moment = (input.args, self.incarnation, self.tick);
            for (sent, derivations) in self.counter.look(&before, &outcome.facts, moment) {
                outcome.sent.entry(sent).and_modify(|copies| *copies = derivations.max(*copies));
            }
        }
        if !outcome.deferred {
            self.counter.rest();
        }
        self.tick += 1;
        Ok(outcome)
    }
    fn resting(&self) -> Facts {
        self.engine.resting()
    }
    fn fork(&self) -> Box<dyn Engine> {
        Box::new(Counted { engine: self.engine.fork(), counter: self.counter.clone(), ..*self })
    }
    fn hidden(&self) -> Option<Vec<Value>> {
        self.engine.hidden()
    }
    fn crash(&mut self) {
        self.engine.crash();
        self.counter.rest();
        (self.incarnation, self.tick) = (self.incarnation + 1, 0);
    }
    fn recover(&mut self, durable: &Facts) -> bool {
        self.counter.rest();
        (self.incarnation, self.tick) = (self.incarnation + 1, 0);
        self.engine.recover(durable)
    }
    fn bound(&mut self, rows: usize) -> bool {
        self.engine.bound(rows)
    }
}
