//! The record of a paused queue or schedule: since when, why, and by whom.

use serde::{Deserialize, Serialize};
use z4_types::{Millis, Time};

/// Who has paused a queue or schedule, when and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Paused {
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

impl Paused {
    /// The author of the pause that is shown for all queues while deliveries are held.
    pub const BY_RESTORE: &str = "<restore>";

    /// Returns that pause, if `policies` hold deliveries.
    pub(crate) fn by_restore(policies: &crate::Policies) -> Option<Self> {
        let since = z4_types::Renewal::time_of(policies.floor);
        policies.is_held.then(|| Self {
            since,
            note: String::new(),
            author: Self::BY_RESTORE.into(),
            until: None,
        })
    }

    /// Converts the end of a pause (`until`) from elapsed time to wall clock time, to show it to a caller.
    pub(crate) fn shown(mut self, time: Time) -> Self {
        self.until = self.until.map(|until| time.wall_at(until));
        self
    }
}
