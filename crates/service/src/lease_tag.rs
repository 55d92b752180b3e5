//! The ids of the leases of the key-value store on a secured cluster (ADR-0050).
//!
//! ```text
//! lease id = 0 · 1 · 23 bits from the user's name · 39 random bits      for a user with a quota of bytes
//!            0 · 0 · 62 random bits                                     for all others on a secured cluster
//! ```
//! A lease has no owner in the store. The tag in its id is how the quota finds it.

use ring::digest::{SHA256, digest};

use crate::tokens::random;

const TAGGED: i64 = 1 << 62;
const RANDOM_PART: i64 = (1 << 39) - 1;

/// The upper bits of the ids of a user's leases.
#[derive(Clone, Copy)]
pub(crate) struct LeaseTag(i64);

impl LeaseTag {
    pub(crate) fn of(user: &str) -> Self {
        Self(TAGGED | (i64::from_le_bytes(hash(user.as_bytes())) & i64::MAX & !RANDOM_PART))
    }

    /// Returns a random id with this tag, or with none.
    pub(crate) fn draw_id(tag: Option<Self>) -> i64 {
        let drawn = i64::from_le_bytes(random());
        tag.map_or(drawn & (TAGGED - 1), |tag| tag.0 | (drawn & RANDOM_PART))
    }

    pub(crate) fn is_any_on(lease: i64) -> bool {
        lease >= TAGGED
    }

    pub(crate) fn is_on(self, lease: i64) -> bool {
        lease & !RANDOM_PART == self.0
    }
}

/// Returns the first bytes of a SHA-256.
pub(crate) fn hash<const BYTES: usize>(bytes: &[u8]) -> [u8; BYTES] {
    *digest(&SHA256, bytes).as_ref().first_chunk().expect("SHA-256 is longer")
}
