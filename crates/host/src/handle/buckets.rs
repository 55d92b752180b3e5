//! Splitting task shards, and following the buckets while they move (ADR-0022).

use z4_registry::{BucketCommand, BucketProgress, Command};
use z4_types::ShardId;

use super::Handle;
use crate::error::Error;

impl Handle {
    /// Creates a task shard with this name, which gets half of the buckets of `shard`. They move in the background: see
    /// [`Handle::bucket_progress`]. Repeating the call changes nothing.
    ///
    /// # Errors
    /// `Registry` if the shard cannot be split or the name cannot be used; `NoPeerPort`; otherwise as [`Handle::change`].
    pub async fn split_shard(&self, shard: ShardId, name: String) -> Result<ShardId, Error> {
        self.shared.cluster.as_ref().ok_or(Error::NoPeerPort)?;
        self.change(Command::Buckets(BucketCommand::Split { shard, name: name.clone() })).await?;
        self.newest_registry().await?.shard_named(&name).map(|new| new.id).ok_or(Error::Unknown)
    }

    /// Returns how many buckets a task shard has and how many still have to move, as far as this host knows.
    #[must_use]
    pub fn bucket_progress(&self, shard: ShardId) -> BucketProgress {
        self.registry().buckets.progress(shard)
    }
}
