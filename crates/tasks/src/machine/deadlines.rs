//! An index of when each bucket next has something to do.
//!
//! After every entry, the leader wants to know when to propose the next one. A shard can have a thousand buckets,
//! and asking each of them would take too long. So their answers are kept here, sorted by time. Only the buckets
//! that an entry has changed are asked again, and only when somebody needs the answer.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::{BucketId, Millis};

use crate::machine::TaskMachine;
use crate::{ReplicaFault, RowReader};

/// A set of buckets, each with a time, sorted by that time.
#[derive(Debug, Default)]
struct ByTime {
    order: BTreeSet<(Millis, BucketId)>,
    /// The time of each bucket in `order`.
    times: BTreeMap<BucketId, Millis>,
}

impl ByTime {
    fn set(&mut self, id: BucketId, at: Option<Millis>) {
        let before = match at {
            Some(at) => self.times.insert(id, at),
            None => self.times.remove(&id),
        };
        if before == at {
            return;
        }
        if let Some(before) = before {
            self.order.remove(&(before, id));
        }
        if let Some(at) = at {
            self.order.insert((at, id));
        }
    }

    fn first(&self) -> Option<Millis> {
        self.order.first().map(|(at, _)| *at)
    }
}

/// An index of when each bucket of a shard next has something to do.
#[derive(Debug, Default)]
pub(crate) struct PendingDeadlines {
    /// Buckets that a log entry has changed. We must compute again when they next have something to do.
    changed: BTreeSet<BucketId>,
    deadlines: ByTime,
    slots: ByTime,
}

impl PendingDeadlines {
    /// Notes that a log entry has changed a bucket.
    pub(crate) fn changed(&mut self, id: BucketId) {
        self.changed.insert(id);
    }

    /// Updates when each bucket next has something to do. Only buckets that a log entry has changed are asked.
    ///
    /// # Errors
    /// If storage fails.
    pub(crate) fn look(
        &mut self,
        machine: &TaskMachine,
        store: &dyn RowReader,
    ) -> Result<&Self, ReplicaFault> {
        while let Some(&id) = self.changed.first() {
            let (deadline, slot) = match machine.bucket(id) {
                Some(bucket) => (bucket.deadlines(store)?.first(), bucket.next_slot(store)?),
                None => (None, None),
            };
            self.deadlines.set(id, deadline);
            self.slots.set(id, slot);
            self.changed.remove(&id);
        }
        Ok(self)
    }

    /// Returns when the next `Advance` command has something to do.
    pub(crate) fn next_deadline(&self) -> Option<Millis> {
        self.deadlines.first()
    }

    /// Returns the next time at which a schedule creates a task.
    pub(crate) fn next_slot(&self) -> Option<Millis> {
        self.slots.first()
    }

    /// Returns the buckets with a schedule that has to create a task at `now` or before.
    pub(crate) fn slots_by(&self, now: Millis) -> impl Iterator<Item = BucketId> {
        self.slots.order.iter().take_while(move |(at, _)| *at <= now).map(|(_, id)| *id)
    }
}
