//! Where a call has to go: to a shard, or to whichever shard holds a bucket.

use z4_host::Handle;
use z4_types::{BucketId, ShardId};

/// What a call is about. The shard of a bucket is looked up for each attempt, because buckets move (ADR-0022).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// This shard.
    Shard(ShardId),
    /// This bucket. If another host answers BUCKET_MOVED, the call is repeated.
    Bucket(BucketId),
    /// This bucket and others that are thought to be in the same shard. BUCKET_MOVED is returned to the caller, which
    /// has to divide the request again. Long polls use this too, to shorten their wait before they are repeated.
    Buckets(BucketId),
}

impl Destination {
    /// Returns the shard to ask now.
    #[must_use]
    pub fn shard(self, handle: &Handle) -> ShardId {
        match self {
            Self::Shard(shard) => shard,
            Self::Bucket(bucket) | Self::Buckets(bucket) => handle.shard_of_bucket(bucket),
        }
    }
}

impl From<ShardId> for Destination {
    fn from(shard: ShardId) -> Self {
        Self::Shard(shard)
    }
}

impl From<BucketId> for Destination {
    fn from(bucket: BucketId) -> Self {
        Self::Bucket(bucket)
    }
}
