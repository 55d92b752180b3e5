//! What a user has used on this host, and whether one more push fits into the quota.
//!
//! The rate of pushes is a token bucket that holds one second. A batch may overdraw it, and the next one then waits
//! until the debt is paid.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use z4_access::Quota;
use z4_types::HostId;
use z4_types::values::{count, things};

/// After how long a user should try again who has too many tasks or connections.
pub(crate) const QUOTA_WAIT: Duration = Duration::from_secs(1);
/// Results, follow-ups and schedules are stopped only at this multiple of a quota. Unlike a push, they cannot just
/// wait.
pub(crate) const HARD_LIMIT_FACTOR: u64 = 2;
/// For the same reason, follow-ups can use this much of the rate in advance.
const FOLLOW_UP_BURST: Duration = Duration::from_secs(60);

/// What a user has used. It outlives changes of the user.
#[derive(Default)]
pub(crate) struct Usage {
    pushes: Mutex<Pushes>,
    pub(crate) connections: AtomicU64,
    /// When this host last refused the user because of a quota, and which quota that was.
    pub(crate) last_refusal: Mutex<Option<(z4_types::Millis, String)>>,
    pub(crate) ledgers: Mutex<crate::storage_ledger::StorageLedgers>,
    pub(crate) series: Mutex<crate::audit_series::AuditSeries>,
    /// When the next password may be tried for this user. It is locked while one is.
    pub(crate) next_password: tokio::sync::Mutex<Option<Instant>>,
}

/// A number of tasks, and the bytes of their payloads.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Amount {
    pub(crate) tasks: u64,
    pub(crate) bytes: u64,
}

#[derive(Default)]
pub(crate) struct Pushes {
    /// When the bucket will be full again, and at which rate. A debt from another rate is forgotten.
    full_at: Option<(Instant, u64)>,
    /// All that the user has pushed through this host while there was a quota.
    pub(crate) here: Amount,
    /// What was stored at the last round, and the value of `here` when that round began.
    pub(crate) stored: (Amount, Amount),
    /// The tasks of `here` on the other hosts, at the last round.
    pub(crate) elsewhere: BTreeMap<HostId, u64>,
}

/// One of a user's connections. It counts until this value is dropped.
pub struct CountedConnection(pub(crate) Arc<Usage>);

impl Amount {
    pub(crate) fn of<'a>(tasks: impl IntoIterator<Item = &'a z4_tasks::command::NewTask>) -> Self {
        let amounts = tasks.into_iter().map(|task| Self { tasks: 1, bytes: task.payload.len() as u64 });
        amounts.fold(Self::default(), Self::plus)
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self { tasks: self.tasks + other.tasks, bytes: self.bytes + other.bytes }
    }

    fn minus(self, other: Self) -> Self {
        Self { tasks: self.tasks - other.tasks, bytes: self.bytes - other.bytes }
    }
}

/// The error says which quota is exceeded, and how long to wait.
pub(crate) type QuotaResult = Result<(), (String, Duration)>;

impl Pushes {
    /// Counts a push, unless it is above the quota.
    pub(crate) fn admit(&mut self, quota: &Quota, push: Amount, now: Instant) -> QuotaResult {
        self.admit_within(1, Duration::from_secs(1), quota, push, now)
    }

    /// Does the same for the follow-ups of an ack.
    pub(crate) fn admit_follow_ups(&mut self, quota: &Quota, push: Amount, now: Instant) -> QuotaResult {
        self.admit_within(HARD_LIMIT_FACTOR, FOLLOW_UP_BURST, quota, push, now)
    }

    fn admit_within(
        &mut self,
        factor: u64,
        burst: Duration,
        quota: &Quota,
        push: Amount,
        now: Instant,
    ) -> QuotaResult {
        let stored = self.stored.0.plus(self.here.minus(self.stored.1)).plus(push);
        for (limit, stored, unit) in
            [(quota.tasks, stored.tasks, "stored task"), (quota.bytes, stored.bytes, "stored byte")]
        {
            if limit > 0 && stored > limit.saturating_mul(factor) {
                return Err((
                    format!("{}, and its queues would have {}", things(limit, unit), count(stored)),
                    QUOTA_WAIT,
                ));
            }
        }
        let debt = self.debt(quota, now);
        if let Some(wait) = debt.checked_sub(burst) {
            return Err((
                format!("{} pushes a second", quota.pushes_per_second),
                wait.max(Duration::from_millis(10)),
            ));
        }
        self.take(quota, push.tasks, now);
        self.here = self.here.plus(push);
        Ok(())
    }

    pub(crate) fn take(&mut self, quota: &Quota, tasks: u64, now: Instant) {
        let span = tasks
            .saturating_mul(1_000_000_000)
            .checked_div(quota.pushes_per_second)
            .map(Duration::from_nanos);
        self.full_at = span.map(|span| (now + self.debt(quota, now) + span, quota.pushes_per_second));
    }

    fn debt(&self, quota: &Quota, now: Instant) -> Duration {
        let full_at = self.full_at.filter(|(_, rate)| *rate == quota.pushes_per_second);
        full_at.map_or(Duration::ZERO, |(at, _)| at.saturating_duration_since(now))
    }
}

impl Usage {
    pub(crate) fn pushes(&self) -> MutexGuard<'_, Pushes> {
        self.pushes.lock()
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_holds_for_any_size_of_batch() {
        let (quota, began) = (Quota { pushes_per_second: 100, ..Quota::default() }, Instant::now());
        for tasks in [1, 30, 250] {
            let mut pushes = Pushes::default();
            for ms in 0..60_000 {
                drop(pushes.admit(&quota, Amount { tasks, bytes: 0 }, began + Duration::from_millis(ms)));
            }
            assert!((6_000..=6_100 + tasks).contains(&pushes.here.tasks), "{tasks}: {}", pushes.here.tasks);
        }
    }

    #[test]
    fn a_new_rate_begins_without_debt() {
        let (mut pushes, now) = (Pushes::default(), Instant::now());
        let mut admit = |pushes_per_second| {
            pushes
                .admit(&Quota { pushes_per_second, ..Quota::default() }, Amount { tasks: 500, bytes: 0 }, now)
                .is_ok()
        };
        assert!(admit(1) && !admit(1) && admit(1_000));
    }

    #[test]
    fn pushes_count_as_stored_until_the_next_round() {
        let (quota, mut pushes) = (Quota { tasks: 10, bytes: 100, ..Quota::default() }, Pushes::default());
        let admit = |pushes: &mut Pushes, tasks, bytes| {
            pushes.admit(&quota, Amount { tasks, bytes }, Instant::now()).is_ok()
        };
        assert!(
            admit(&mut pushes, 6, 10)
                && !admit(&mut pushes, 5, 10)
                && !admit(&mut pushes, 1, 91)
                && admit(&mut pushes, 4, 90)
        );
        pushes.stored = (Amount { tasks: 9, bytes: 0 }, pushes.here);
        assert!(admit(&mut pushes, 1, 100) && !admit(&mut pushes, 1, 0));
    }
}
