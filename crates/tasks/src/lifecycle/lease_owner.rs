//! Which consumer a lease belongs to.
//!
//! Each consumer chooses an id when it starts, and sends it whenever it connects. Leases contain a hash of this
//! id. If a consumer disconnects and does not come back, the leader finds its leases by this hash and gives its
//! tasks to others. This also works for a new leader after a crash (ADR-0013).

use serde::{Deserialize, Serialize};
use z4_types::QueueName;

/// Identifies the consumer that has a lease, by a hash of its id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaseOwner(pub u64);

impl LeaseOwner {
    /// Stands for "no consumer". A lease without a consumer stays until it is settled or expires.
    pub const NONE: Self = Self(0);

    /// Returns the owner for the consumer `id` of a queue. It is never [`LeaseOwner::NONE`].
    ///
    /// The hash is FNV-1a with 64 bits. Collisions are easy to construct, so compare owners only within one queue.
    #[must_use]
    pub fn of(queue: &QueueName, id: &str) -> Self {
        let text = queue.as_str().bytes().chain([0]).chain(id.bytes());
        let hash = text.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
        });
        Self(hash.max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_is_of_a_queue_and_an_id() {
        let queue = |name| QueueName::new(name).expect("valid");
        let owner = LeaseOwner::of(&queue("a"), "b");
        assert_eq!(owner, LeaseOwner::of(&queue("a"), "b"));
        assert!(owner != LeaseOwner::of(&queue("ab"), "") && owner != LeaseOwner::of(&queue("a"), "c"));
    }
}
