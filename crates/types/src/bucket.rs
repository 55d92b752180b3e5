//! Buckets: how queues are spread over shards.
//!
//! We must find the shard of a queue by the queue's name alone, and we want to add shards later. If the hash of the
//! name chose the shard directly, adding a shard would send nearly every queue to another one. So the hash chooses one
//! of 1,024 buckets, whose number never changes, and a small table says which shard holds each bucket. A new shard
//! takes over some buckets, one at a time, and all other queues stay where they are.
//!
//! ```text
//! "acme/emails" ──hash──> bucket 783 ──table of the registry──> shard 3
//! ```

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::QueueName;

/// Queues are divided into this many buckets, which are the units that can be moved between shards. The number can
/// never change, because task ids contain the bucket.
pub const BUCKETS: u16 = 1_024;

/// The number of a bucket. Each queue belongs to a bucket, and each bucket is stored in one shard. Invariant: below
/// [`BUCKETS`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BucketId(u16);

impl BucketId {
    /// Returns the bucket of a queue: the upper 10 bits of a hash of its name.
    ///
    /// The hash is FNV-1a with 64 bits, mixed once more. Without the mixing, `mail-1` to `mail-9` would be in the
    /// same bucket, because the last character hardly changes the upper bits of FNV-1a.
    #[must_use]
    pub fn of(queue: &QueueName) -> Self {
        Self::of_name(queue.as_str())
    }

    /// Returns the bucket of the queue with this name, which must be a valid name.
    #[must_use]
    pub fn of_name(queue: &str) -> Self {
        let mut hash = 0xcbf2_9ce4_8422_2325_u64;
        for byte in queue.bytes() {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        hash = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self((hash >> (64 - BUCKETS.trailing_zeros())) as u16)
    }

    /// Returns the bucket of the queue with this number. The upper half of a queue's number is that of its bucket.
    #[must_use]
    pub const fn of_queue(queue: u32) -> Self {
        Self((queue >> 16) as u16 % BUCKETS)
    }

    /// Returns the bucket with this number, or None if the number is too large.
    #[must_use]
    pub const fn new(number: u16) -> Option<Self> {
        if number < BUCKETS { Some(Self(number)) } else { None }
    }

    /// Returns the number of the bucket.
    #[must_use]
    pub const fn number(self) -> u16 {
        self.0
    }

    /// Returns all buckets, in order.
    pub fn all() -> impl DoubleEndedIterator<Item = Self> + ExactSizeIterator {
        (0..BUCKETS).map(Self)
    }
}

impl fmt::Display for BucketId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_keeps_its_bucket_for_ever() {
        // Computed by another program: a change here would lose every queue.
        let bucket = |name| BucketId::of(&QueueName::new(name).expect("a valid name")).number();
        assert_eq!(["mail", "acme/emails", "größe ✓"].map(bucket), [528, 783, 764]);
    }

    #[test]
    fn names_that_differ_in_one_character_go_to_different_buckets() {
        let bucket = |name: String| BucketId::of(&QueueName::new(&name).expect("a valid name"));
        let buckets: std::collections::BTreeSet<_> = (0..10).map(|n| bucket(format!("mail-{n}"))).collect();
        assert_eq!(buckets.len(), 10);
    }

    #[test]
    fn queues_spread_over_all_buckets() {
        let mut seen = [0_u32; BUCKETS as usize];
        for n in 0..50 * u32::from(BUCKETS) {
            let queue = QueueName::new(&format!("team-{n}/mail")).expect("a valid name");
            seen[usize::from(BucketId::of(&queue).number())] += 1;
        }
        assert!(seen.iter().all(|n| (20..90).contains(n)), "{seen:?}");
    }

    #[test]
    fn only_numbers_of_buckets_are_buckets() {
        assert_eq!(BucketId::new(BUCKETS), None);
        assert_eq!(BucketId::all().last(), BucketId::new(BUCKETS - 1));
        assert_eq!(BucketId::all().len(), 1_024);
    }
}
