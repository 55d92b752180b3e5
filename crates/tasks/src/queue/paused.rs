//! The record of a paused queue or schedule: since when, why, and by whom.

use serde::{Deserialize, Serialize};
use z4_machine::bug_log::{self, BugLog, WorkScope};
use z4_types::{Millis, ShardTime};

use crate::clock::{BucketTime, Elapsed};
use crate::{ReplicaFault, RowReader};

/// Who has paused a queue or schedule, when and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseInfo {
    /// When the queue or schedule was paused. Pausing it again sets a new time.
    pub since: Millis,
    /// Why the queue or schedule was paused, as a text for people.
    pub note: String,
    /// Who paused the queue or schedule.
    pub author: String,
    /// If the circuit breaker has paused the queue: when the circuit breaker tries a delivery again. `None`: the
    /// pause lasts until somebody resumes the queue. In the state machine this is elapsed time. Callers get it as
    /// wall clock time.
    pub until: Option<Millis>,
}

impl PauseInfo {
    /// The author of the pause that is shown for all queues while deliveries are held.
    pub const BY_RESTORE: &str = "<restore>";

    /// Returns that pause, if `policies` hold deliveries.
    pub(crate) fn by_restore(policies: &crate::Policies) -> Option<Self> {
        let since = z4_types::CounterFloor::time_of(policies.floor);
        policies.is_held.then(|| Self {
            since,
            note: String::new(),
            author: Self::BY_RESTORE.into(),
            until: None,
        })
    }

    /// The author of the pause that is shown for quarantined work.
    pub const BY_QUARANTINE: &str = "<quarantine>";

    /// Describes the quarantine of any of `scopes` as a pause, with `until` in wall clock time.
    pub(crate) fn by_quarantine(
        store: &dyn RowReader,
        scopes: &[WorkScope],
        time: ShardTime,
    ) -> Result<Option<Self>, ReplicaFault> {
        let records = BugLog::decode(store.get(bug_log::KEY)?.as_deref())?.records.into_iter();
        let current =
            records.filter(|record| time.elapsed < record.until && scopes.contains(&record.culprit.scope));
        Ok(current.max_by_key(|record| record.until).map(|record| Self {
            since: record.at.wall,
            note: format!("z4 hit a bug ({})", record.culprit.operation),
            author: Self::BY_QUARANTINE.into(),
            until: Some(time.wall_at(record.until)),
        }))
    }

    /// Returns the end of a pause that has not been converted for callers yet.
    pub(crate) fn stored_until(&self) -> Option<Elapsed> {
        self.until.map(|until| Elapsed(until.0))
    }

    /// Converts the end of a pause (`until`) from elapsed time to wall clock time, to show it to a caller.
    pub(crate) fn shown(mut self, time: BucketTime) -> Self {
        self.until = self.stored_until().map(|until| time.wall_at(until));
        self
    }
}
