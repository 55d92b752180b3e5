//! A set of buckets, with one bit for each.

use std::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::bucket::{BUCKETS, BucketId};

/// A set of buckets. It is displayed in runs, such as `0-255,300`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct BucketSet([u8; Self::BYTES]);

impl BucketSet {
    /// The size of an encoded set.
    pub const BYTES: usize = BUCKETS as usize / 8;
    /// The set without any bucket.
    pub const NONE: Self = Self([0; Self::BYTES]);
    /// The set of all buckets.
    pub const ALL: Self = Self([u8::MAX; Self::BYTES]);

    /// Reads an encoded set. Returns `None` if the length is wrong.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Returns the encoded set. Bucket 0 is the lowest bit of the first byte.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns whether the set contains `bucket`.
    #[inline]
    #[must_use]
    pub fn contains(&self, bucket: BucketId) -> bool {
        self.0[usize::from(bucket.number() / 8)] & 1 << (bucket.number() % 8) != 0
    }

    /// Returns the buckets in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = BucketId> {
        BucketId::all().filter(|bucket| self.contains(*bucket))
    }

    /// Returns the smallest bucket, or `None` if the set is empty.
    #[must_use]
    pub fn first(&self) -> Option<BucketId> {
        self.iter().next()
    }

    /// Returns the buckets that are in at least one of the two sets.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] | other.0[at]))
    }

    /// Returns the buckets that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] & other.0[at]))
    }

    /// Returns the buckets that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] & !other.0[at]))
    }

    /// Returns the first and the last bucket of each run of neighbours.
    #[must_use]
    pub fn runs(&self) -> Vec<(BucketId, BucketId)> {
        let all: Vec<BucketId> = self.iter().collect();
        all.chunk_by(|a, b| a.number() + 1 == b.number()).map(|run| (run[0], run[run.len() - 1])).collect()
    }
}

impl Default for BucketSet {
    fn default() -> Self {
        Self::NONE
    }
}

impl From<BucketId> for BucketSet {
    fn from(bucket: BucketId) -> Self {
        Self::from_iter([bucket])
    }
}

impl FromIterator<BucketId> for BucketSet {
    fn from_iter<I: IntoIterator<Item = BucketId>>(buckets: I) -> Self {
        let mut set = Self::NONE;
        for bucket in buckets {
            set.0[usize::from(bucket.number() / 8)] |= 1 << (bucket.number() % 8);
        }
        set
    }
}

impl fmt::Display for BucketSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |(first, last)| if first == last { format!("{first}") } else { format!("{first}-{last}") };
        f.write_str(&self.runs().into_iter().map(text).collect::<Vec<_>>().join(","))
    }
}

impl fmt::Debug for BucketSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{self}}}")
    }
}

impl Serialize for BucketSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for BucketSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_bytes(<&[u8]>::deserialize(deserializer)?)
            .ok_or_else(|| D::Error::custom("not a set of buckets"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_are_combined_and_shown_in_runs() {
        let some: BucketSet = [0, 7, 8, 1_023].into_iter().filter_map(BucketId::new).collect();
        let rest = BucketSet::ALL.without(&some);
        assert_eq!([some.to_string(), rest.to_string()], ["0,7-8,1023", "1-6,9-1022"]);
        assert_eq!((some.union(&rest), some.intersection(&rest)), (BucketSet::ALL, BucketSet::NONE));
        assert_eq!(BucketSet::from_bytes(some.as_bytes()), Some(some));
    }
}
