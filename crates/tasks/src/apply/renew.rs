//! After a rescue or a restore, a shard has forgotten a part of its past, but its clients have not. So it raises the
//! numbers that they compare: lease tokens and etags (ADR-0038).

use z4_types::{ClusterVersion, CounterFloor, PlantedBug};

use crate::bucket::Bucket;
use crate::rows::{Definition, Meta, key};
use crate::{Policies, ReplicaFault, RowStore, TaskMachine};

/// The counter of task ids has 48 bits, so it cannot follow the floor. It skips more ids than can have been lost.
const SKIPPED_IDS: u64 = 1 << 32;

impl TaskMachine {
    /// Applies the log entry with which a rescue or a restore begins.
    ///
    /// # Errors
    /// As [`TaskMachine::apply`].
    pub fn renew(
        &mut self,
        store: &mut dyn RowStore,
        CounterFloor { floor, is_restore }: CounterFloor,
    ) -> Result<(), ReplicaFault> {
        // A running copy would miss these writes, so it has to start again.
        self.stop_copying();
        self.start(store, self.time)?;
        let is_held = is_restore || self.policies.is_held;
        self.replace_policies(store, Policies { floor, is_held, ..(*self.policies).clone() })?;
        self.finish(store, 0)
    }
}

impl Meta {
    /// Raises the counters to `floor`. Returns false if they were already raised.
    pub(crate) fn raise(&mut self, floor: u64) -> bool {
        let is_lower = self.floor < floor && !PlantedBug::NumbersGoBack.is_on();
        if is_lower {
            (self.floor, self.next_token, self.spent_etag) =
                (floor, self.next_token.max(floor), self.spent_etag.max(floor));
            self.next_counter = (self.next_counter + SKIPPED_IDS).max(self.counter_floor());
        }
        is_lower
    }

    /// Returns the lowest id counter that a task can have been given since the last restore or rescue.
    pub(crate) fn counter_floor(&self) -> u64 {
        self.floor / 1_000
    }
}

impl Bucket {
    /// Raises all numbers to the floor of the policies.
    pub(crate) fn raise(&mut self, store: &mut dyn RowStore) -> Result<(), ReplicaFault> {
        let floor = self.policies.floor;
        if !self.raise_counters(store)? {
            return Ok(());
        }
        for number in self.queues.numbers() {
            self.configure(store, number, |config| config.revision = config.revision.max(floor))?;
        }
        let ([from, to], mut keys) = (key::span(b's', self.id), Vec::new());
        store.scan(&from, Some(&to), &mut |key, _| {
            keys.push(key.to_vec());
            true
        })?;
        for key in keys {
            let value = store.get(&key)?.unwrap_or_default().into_owned();
            let Definition { etag, created_at, paused, schedule } = Definition::read(&value)?;
            self.write_definition(
                store,
                key::read_schedule_of(&key)?,
                etag.max(floor),
                created_at,
                paused.as_ref(),
                &schedule.to_schedule(),
            );
        }
        Ok(())
    }

    /// Raises the bucket's counters to the floor of the policies. Returns false if they were already raised.
    pub(crate) fn raise_counters(&mut self, store: &mut dyn RowStore) -> Result<bool, ReplicaFault> {
        // The old floor is the only trace of a restore that has left no record.
        let has_unrecorded_losses = self.version >= ClusterVersion::THIRD
            && self.meta.floor < self.policies.floor
            && self.predates_unrecorded_restore(store, 1)?;
        let first_skipped = if has_unrecorded_losses { 1 } else { self.meta.next_counter };
        let is_raised = self.meta.raise(self.policies.floor);
        // Lost tasks have such ids, and must not pass for tasks that were done.
        self.skip_ids(store, vec![(first_skipped, self.meta.next_counter - 1)])?;
        Ok(is_raised)
    }
}
