//! Reads of the registry: its newest state, and the feed of its changes.
//!
//! To keep a picture of the cluster without missing anything, read the registry and follow from its number:
//! ```no_run
//! # async fn follow(handle: z4_host::HostHandle) -> Result<(), z4_host::Error> {
//! let registry = handle.newest_registry().await?;
//! let mut changes = handle.follow_changes(Some(registry.sequence));
//! loop {
//!     for change in changes.next().await? {
//!         println!("{} {}", change.sequence, change.text);
//!     }
//! }
//! # }
//! ```

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use z4_registry::{ChangeEvent, Registry};
use z4_types::Index;

use super::HostHandle;
use crate::error::Error;
use crate::registry_shard::{self, Query, SHARD};

/// How often a follower of the feed looks at the number of this host's registry. That costs one read of memory.
const FOLLOW_PAUSE: Duration = Duration::from_millis(25);
/// How often we wait for this host's copy to catch up. The pauses grow by 1 ms each and add up to two seconds.
const CATCH_UP_PAUSES: u64 = 63;

/// Follows the changes of the registry. See [`HostHandle::follow_changes`].
pub struct RegistryWatch {
    handle: HostHandle,
    /// The number of the last change that the reader has.
    after: u64,
}

impl HostHandle {
    /// Returns a registry with every change that was made before this call. Unlike [`HostHandle::registry`], this needs
    /// a majority of the registry's voters.
    ///
    /// # Errors
    /// As [`HostHandle::query`].
    pub async fn newest_registry(&self) -> Result<Arc<Registry>, Error> {
        // The registry can have megabytes, and our copy is at most a moment behind. So we only ask for the number.
        let newest =
            registry_shard::read_sequence(&self.query(SHARD, Query::Sequence.encode()).await?.bytes)?;
        for pause_ms in 1..=CATCH_UP_PAUSES {
            let registry = self.registry();
            if registry.sequence >= newest {
                return Ok(registry);
            }
            sleep(Duration::from_millis(pause_ms)).await;
        }
        self.router().read_newest_registry().await.map(Arc::new)
    }

    /// Returns up to `limit` changes of the registry that follow the one with the number `after`, and at most 256.
    /// With 0, they begin with the oldest one that is kept. The last 65,536 are kept.
    ///
    /// # Errors
    /// `Registry` with `ChangesGone` if the next change is no longer kept, or with `Invalid` if there has been no
    /// change `after` yet. Otherwise as [`HostHandle::query`].
    pub async fn changes(&self, after: u64, limit: usize) -> Result<Vec<ChangeEvent>, Error> {
        let query = Query::Changes { after, limit: limit as u64 };
        registry_shard::read_changes(&self.query(SHARD, query.encode()).await?.bytes)
    }

    /// Returns the same as [`HostHandle::changes`], but from this host's copy if possible. That works without a
    /// majority, and the newest changes may be missing.
    ///
    /// # Errors
    /// As [`HostHandle::changes`].
    pub async fn changes_stale(&self, after: u64, limit: usize) -> Result<Vec<ChangeEvent>, Error> {
        let query = Query::Changes { after, limit: limit as u64 };
        let read = self.query_stale(SHARD, query.encode(), Index(0));
        let answer = self.router().unless_outlier(SHARD, read).await;
        match answer.and_then(|answer| registry_shard::read_changes(&answer.bytes)) {
            Ok(changes) => Ok(changes),
            // The replica here has no rows yet, is stuck, or is behind the host from which the reader came.
            Err(_) => self.changes(after, limit).await,
        }
    }

    /// Follows the changes of the registry: each one once, in order. `after` is the number of the last one that the
    /// caller has, from any host. With 0 the feed begins with the oldest change that is kept, and with None it
    /// begins now.
    #[must_use]
    pub fn follow_changes(&self, after: Option<u64>) -> RegistryWatch {
        RegistryWatch { handle: self.clone(), after: after.unwrap_or_else(|| self.registry().sequence) }
    }
}

impl RegistryWatch {
    /// Waits for the next changes, and returns at least one. Dropping the future loses nothing.
    ///
    /// # Errors
    /// As [`HostHandle::changes`].
    pub async fn next(&mut self) -> Result<Vec<ChangeEvent>, Error> {
        loop {
            self.handle.refuse_if_idle()?;
            if self.handle.registry().sequence != self.after {
                let changes = self.handle.changes_stale(self.after, usize::MAX).await?;
                if let Some(last) = changes.last() {
                    self.after = last.sequence;
                    return Ok(changes);
                }
            }
            sleep(FOLLOW_PAUSE).await;
        }
    }
}
