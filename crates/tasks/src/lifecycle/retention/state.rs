//! What a bucket keeps in memory about finished tasks. Only the parent module can access the fields.

use std::cell::{Ref, RefCell};
use std::collections::BTreeSet;

use z4_types::Millis;

/// Which of a bucket's queues must delete a finished task next.
#[derive(Debug, Default)]
pub(crate) struct EvictionOrder {
    /// The queues that keep finished tasks, each with a time. Before that time, none of the queue's finished tasks
    /// has to be deleted.
    pub(super) queues: RefCell<BTreeSet<(Millis, u32)>>,
    /// How many finished tasks were kept since the current log entry began. For each of them, the entry deletes a few
    /// old ones.
    pub(super) kept_in_entry: u32,
}

impl EvictionOrder {
    pub(crate) fn begin_entry(&mut self) {
        self.kept_in_entry = 0;
    }

    pub(crate) fn kept_in_entry(&self) -> u32 {
        self.kept_in_entry
    }

    pub(crate) fn queues(&self) -> Ref<'_, BTreeSet<(Millis, u32)>> {
        self.queues.borrow()
    }
}
