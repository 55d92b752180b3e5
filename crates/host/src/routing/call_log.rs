//! Logs a sample of the calls that an outage has delayed or failed, each in a span that says what the call was about.
//!
//! Creating a span allocates and formats its fields. So a call only carries borrowed [`CallLabels`], and gets its span
//! when there is something to log. A call that succeeds at the first attempt never gets here.

use std::time::Duration;

use z4_env::LogLimiter;
use z4_types::{ErrorKind, HostId, QueueName, RequestId};

use super::{Route, Router};
use crate::error::Error;

/// How often a failed call is logged, and how often a delayed one.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Shorter delays are normal when a leader hands over or a bucket moves.
const DELAY_MIN: Duration = Duration::from_millis(500);

/// What the log says about a call.
#[derive(Debug, Clone, Copy, Default)]
pub struct CallLabels<'a> {
    /// The name of its RPC.
    pub rpc: Option<&'static str>,
    /// The queue that it pushes to.
    pub queue: Option<&'a QueueName>,
    /// Its request id.
    pub request: Option<&'a RequestId>,
}

pub(super) struct CallLog {
    failed: LogLimiter,
    delayed: LogLimiter,
}

impl Default for CallLog {
    fn default() -> Self {
        Self { failed: LogLimiter::new(LOG_INTERVAL), delayed: LogLimiter::new(LOG_INTERVAL) }
    }
}

impl Router {
    /// Logs a call that `host` has answered after a retry.
    #[cold]
    pub(super) fn log_delayed(
        &self,
        route: &Route<'_>,
        took: Duration,
        host: Option<&HostId>,
        error: Option<&Error>,
    ) {
        if took >= DELAY_MIN
            && let Some(suppressed) = self.call_log.delayed.allow(self.local.clock.monotonic_ns())
        {
            let _span = self.call_span(route).entered();
            tracing::info!(
                millis = took.as_millis() as u64,
                answered_by = %host.unwrap_or(&self.own),
                last_error = error.map(tracing::field::display),
                suppressed,
                "a call succeeded after retries"
            );
        }
    }

    /// Logs a call that nobody has answered. Refusals are the caller's business.
    #[cold]
    pub(super) fn log_failed(&self, route: &Route<'_>, took: Duration, error: &Error) {
        let is_outage = matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::OutcomeUnknown);
        let is_expected = matches!(error, Error::Stopping | Error::NotJoined | Error::BucketMoved(_));
        if !is_outage || is_expected {
            return;
        }

        if let Some(suppressed) = self.call_log.failed.allow(self.local.clock.monotonic_ns()) {
            let _span = self.call_span(route).entered();
            tracing::info!(millis = took.as_millis() as u64, %error, suppressed, "a call failed");
        }
    }

    fn call_span(&self, route: &Route<'_>) -> tracing::Span {
        let CallLabels { rpc, queue, request } = route.labels;
        tracing::info_span!(
            "call",
            rpc,
            shard = route.to.shard(&self.local.registry()).ok().map(|shard| shard.0),
            queue = queue.map(tracing::field::display),
            request = request.map(|request| format!("{:032x}", request.0)),
        )
    }
}
