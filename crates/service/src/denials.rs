//! Counts the callers who were refused, and logs some of them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use z4_access::{TargetKind, Verb};
use z4_env::LogLimiter;

use z4_types::Failure;

/// The shortest time between two log lines of each kind. Those in between are only counted.
const LOG_GAP: Duration = Duration::from_secs(1);

/// How many callers a host has refused since its start.
#[derive(Debug, Clone, Default)]
pub struct DenialCounts {
    /// Calls without a valid login, by the reason of their failure.
    pub logins: BTreeMap<String, u64>,
    /// Calls of users who lacked a verb on this kind of resource.
    pub rights: BTreeMap<(Verb, TargetKind), u64>,
    /// Pushes and connections above a quota.
    pub quotas: u64,
    /// Tasks whose queue had too many tasks or groups already.
    pub tasks: u64,
}

pub(crate) struct Denials {
    counts: Mutex<DenialCounts>,
    /// Unauthenticated clients have their own, so that they cannot hide what a user tries.
    logins: LogLimiter,
    users: LogLimiter,
}

impl Default for Denials {
    fn default() -> Self {
        Self { counts: Mutex::default(), logins: LogLimiter::new(LOG_GAP), users: LogLimiter::new(LOG_GAP) }
    }
}

impl Denials {
    pub(crate) fn count_login(&self, uptime: Duration, from: SocketAddr, failure: &Failure) {
        *self.counts().logins.entry(failure.reason.to_string()).or_default() += 1;
        if let Some(others) = self.logins.allow(uptime.as_nanos() as u64) {
            tracing::warn!(%from, reason = %failure.reason, others, "refused a call without a valid login");
        }
    }

    /// Counts the refusal of a user. `lacks` is `None` for a quota.
    pub(crate) fn count_user(&self, uptime: Duration, lacks: Option<(Verb, TargetKind)>, failure: &Failure) {
        match lacks {
            Some(right) => *self.counts().rights.entry(right).or_default() += 1,
            None => self.counts().quotas += 1,
        }
        if let Some(others) = self.users.allow(uptime.as_nanos() as u64) {
            tracing::warn!(others, "refused: {}", failure.message);
        }
    }

    pub(crate) fn counts(&self) -> parking_lot::MutexGuard<'_, DenialCounts> {
        self.counts.lock()
    }
}
