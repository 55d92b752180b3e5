//! Carries the verdict about a queue's failures over the restart of a replica.
//!
//! A replica counts failures in memory, so one that has just started knows of none. It often becomes the leader again
//! within seconds, and the queue would look cured until its next retries. So the verdict is kept in the shard's
//! history, which a new replica fetches from the others. It stands until the replica can judge for itself.

use serde::{Deserialize, Serialize};
use z4_tasks::{FailingAttempts, FailureRatio, QueueSample};
use z4_types::{DurationMs, Millis};

/// An inherited verdict lasts at most this long, which is the default limit of a back-off.
const INHERITED_FOR: DurationMs = DurationMs::from_secs(3_600);

/// What a replica has last said about the failures of a queue.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct FailureVerdict {
    at: Millis,
    /// Without its error, which may quote a task that is erased later.
    failing: Option<FailingAttempts>,
    interrupted: Option<FailureRatio>,
    expiring: Option<FailureRatio>,
    /// Whether this replica has made it. It is false in a history that has come from another host.
    #[serde(skip)]
    is_own: bool,
}

impl FailureVerdict {
    /// Returns the verdict after a new reading.
    pub(super) fn next(before: Option<Box<Self>>, queue: &QueueSample, now: Millis) -> Option<Box<Self>> {
        let own = queue.troubles.as_deref().map(|troubles| Self {
            at: now,
            failing: troubles.failing.clone().map(|failing| FailingAttempts { error: None, ..failing }),
            interrupted: troubles.interrupted,
            expiring: troubles.expiring,
            is_own: true,
        });
        let own =
            own.filter(|own| own.failing.is_some() || own.interrupted.is_some() || own.expiring.is_some());

        let has_seen_success = queue.longest_success.is_some();
        let still_stands = |verdict: &Self| {
            let has_tasks = queue.stats.backlog() > 0 || verdict.expiring.is_some();
            !verdict.is_own && !has_seen_success && has_tasks && now.since(verdict.at) < INHERITED_FOR
        };
        own.map(Box::new).or_else(|| before.filter(|verdict| still_stands(verdict)))
    }

    /// Adds an inherited verdict to a reading.
    pub(super) fn add_to(&self, queue: &mut QueueSample) {
        if !self.is_own {
            let troubles = queue.troubles.get_or_insert_default();
            troubles.failing.clone_from(&self.failing);
            troubles.interrupted = self.interrupted;
            troubles.expiring = self.expiring;
        }
    }
}
