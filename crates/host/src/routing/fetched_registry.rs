//! Keeps the registry of an outlier up to date, although its own replica cannot apply anything.
//!
//! An outlier still passes calls on. With an old registry, it would do that for users who were removed, and to shards
//! that have given their queues away. So it fetches the leader's copy, and calls use that until its replica has caught
//! up. The controller goes on with the replica's copy.
//!
//! Sources: ADR-0045.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::Router;
use crate::error::Error;
use crate::registry_shard::{Query, SHARD, read_registry, read_sequence};

/// How often we ask for the number of the last change. The registry itself is fetched only if that is new.
const FETCH_INTERVAL: Duration = Duration::from_millis(100);
/// After this long without an answer, the registry counts as outdated. An election fits into it.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// A host that is well again gives up the fetched copy after this long without a leader. A rescue may follow, and go
/// back to an older registry.
const KEPT_MAX: Duration = Duration::from_secs(10);

impl Router {
    /// Returns whether this host is an outlier that cannot get the newest registry. It may then have missed that a
    /// user has lost a right.
    #[must_use]
    pub fn has_outdated_registry(&self) -> bool {
        self.is_registry_outdated.load(Relaxed)
    }

    /// Fetches the registry whenever that is needed, until the future is dropped.
    pub(crate) async fn keep_registry_fresh(self: Arc<Self>) {
        let mut fresh_at = Instant::now();
        loop {
            sleep(FETCH_INTERVAL).await;
            let is_outlier = self.local.is_outlier();
            let is_behind = is_outlier || self.local.fetched_registry.read().is_some();
            if !is_behind || matches!(timeout(FETCH_TIMEOUT, self.fetch_registry()).await, Ok(Ok(()))) {
                fresh_at = Instant::now();
            }

            self.is_registry_outdated.store(is_outlier && fresh_at.elapsed() >= FETCH_TIMEOUT, Relaxed);
            if !is_outlier && fresh_at.elapsed() >= KEPT_MAX {
                *self.local.fetched_registry.write() = None;
            }
        }
    }

    async fn fetch_registry(self: &Arc<Self>) -> Result<(), Error> {
        let ask = |query: Query| self.query_with_retries(SHARD, query.encode().into());
        let newest = read_sequence(&ask(Query::Sequence).await?.bytes)?;

        if newest <= self.local.applied_registry().sequence {
            *self.local.fetched_registry.write() = None;
        } else if newest != self.local.registry().sequence {
            let registry = read_registry(&ask(Query::Whole).await?.bytes)?;
            *self.local.fetched_registry.write() = Some(Arc::new(registry));
        }
        Ok(())
    }
}
