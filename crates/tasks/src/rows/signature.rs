//! A summary of a task's metadata in 64 bits, so that a search need not read most tasks.
//!
//! To find the task of one user among thousands, we would have to read the body of each, with its payload. An index by
//! metadata would avoid that, but it would cost a row for each pair of each task. So the row by which a new task waits
//! has a Bloom filter instead: each pair sets four bits. If a bit of the wanted pair is missing, so is the pair.
//! Otherwise the body decides. With three pairs about one task in a thousand is read in vain, with ten pairs one in
//! twenty.
//!
//! # Caveats
//! - Only tasks that have not changed since they were created have a signature, and not those that have a group and
//!   were due at once. All others are read.
//!
//! Sources: Bloom, "Space/time trade-offs in hash coding with allowable errors" (1970); ADR-0024.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// A Bloom filter of pairs of metadata. It is stored, so the way to compute it must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MetadataBloom(pub(crate) u64);

impl MetadataBloom {
    /// Stands in where nothing is stored. It rules nothing out.
    pub(crate) const UNKNOWN: Self = Self(u64::MAX);

    /// Returns the signature of these names and values.
    pub(crate) fn of<T: AsRef<[u8]>>(pairs: impl Iterator<Item = (T, T)>) -> Self {
        let hashes = pairs.map(|(name, value)| xxh3_64_with_seed(value.as_ref(), xxh3_64(name.as_ref())));
        let places = hashes.flat_map(|hash| [0, 6, 12, 18].map(|shift| (hash >> shift) % 64));
        Self(places.fold(0, |bits, place| bits | 1 << place))
    }

    /// Returns false if a task with this signature certainly lacks one of the `wanted` pairs.
    pub(crate) fn may_have(self, wanted: Self) -> bool {
        self.0 & wanted.0 == wanted.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_never_hides_a_pair_and_rules_out_nearly_all_others() {
        let of = |pairs: &[(&str, &str)]| MetadataBloom::of(pairs.iter().copied());
        let mut in_vain = 0;
        for n in 0..10_000 {
            let (user, other) = (format!("user{n}"), format!("user{}", n + 1));
            let task = of(&[("campaign", "spring"), ("tenant", "7"), ("user", &user)]);
            assert!(task.may_have(of(&[("user", &user), ("tenant", "7")])));
            in_vain += u32::from(task.may_have(of(&[("user", &other)])));
        }
        assert!(in_vain < 30, "{in_vain}");
        assert_eq!(
            of(&[("user", "ann")]),
            MetadataBloom(0x0008_0000_1080_0001),
            "stored signatures stay valid"
        );
    }
}
