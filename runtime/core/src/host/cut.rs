//! A node's share of a consistent cut, for backups.
//!
//! If all nodes are frozen at one moment, the ends of their WALs are what a power failure at that moment could leave.

use super::{Environment, Host};
use crate::link::points::Points;

/// The state of a frozen node, as a position in its WAL.
pub struct Cut {
    /// The last record.
    pub record: u64,
    /// The records of other nodes that the state depends on, and that may still be lost.
    on: Points,
}

impl<O: Environment> Host<O> {
    /// Stops or resumes ticks. A frozen node reads neither peers nor clients, and still releases its earlier outputs.
    pub fn freeze(&mut self, is_frozen: bool) {
        self.is_frozen = is_frozen;
    }

    /// See [`Host::freeze`].
    #[inline]
    pub fn is_frozen(&self) -> bool {
        self.is_frozen
    }

    /// Must be called if the environment no longer wants a snapshot for which input may be waiting.
    pub fn cancel_snapshot(&mut self) {
        self.durability.cancel_snapshot();
    }

    /// Returns the position of the current state, and starts to commit it.
    pub fn cut(&mut self) -> Cut {
        if self.outside.contested() {
            self.durability.append_fence(&mut self.outside, self.speculation.as_deref_mut());
        }
        let record = self.durability.appended();
        match &mut self.speculation {
            Some(speculation) => speculation.wait_for_state(record, &mut self.net),
            None => self.outside.sync(),
        }
        Cut {
            record,
            on: self.speculation.as_ref().map(|speculation| speculation.on.clone()).unwrap_or_default(),
        }
    }

    /// Whether the state at `cut` can no longer be lost, fenced or rolled back.
    pub fn is_committed(&self, cut: &Cut) -> bool {
        self.durability.durable() >= cut.record
            && self.speculation.as_ref().is_none_or(|speculation| speculation.certain(&cut.on))
    }
}
