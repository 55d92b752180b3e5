//! What the base stores about a shard besides its rows. `docs/FORMATS.md`, "Manifest", draws the bytes.

use z4_types::{ByteReader, Index, MalformedBytes, Term, put_long_bytes, put_u64};

/// Metadata of a shard: up to which log entry its rows contain all changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardMeta {
    /// Index of the last log entry whose changes the rows contain; 0 for none.
    pub applied: Index,
    /// Term of the last log entry whose changes the rows contain.
    pub term: Term,
    /// Digest of all changes up to that entry. Replicas that have applied the same entries have the same digest.
    pub digest: u64,
    /// The members of the shard's Raft group, as the consensus crate encodes them. The store does not look inside.
    pub conf: Vec<u8>,
    /// A summary of the log up to that entry.
    pub history: crate::TermHistory,
}

impl ShardMeta {
    /// Appends the bytes that the manifest and snapshots have.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        for field in [self.applied.0, self.term.0, self.digest] {
            put_u64(out, field);
        }
        put_long_bytes(out, &self.conf);
        self.history.put(out);
    }

    pub(crate) fn take(read: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let (applied, term) = (Index(read.u64("index")?), Term(read.u64("term")?));
        let (digest, conf) = (read.u64("digest")?, read.long_bytes("membership")?.to_vec());
        Ok(Self { applied, term, digest, conf, history: crate::TermHistory::take(read)? })
    }
}

/// The digest of a shard's state, which is updated with each change. `docs/FORMATS.md` has the exact function.
pub(crate) mod digest {
    use xxhash_rust::xxh3::xxh3_64;

    pub(crate) const INSERT: u64 = 1;
    pub(crate) const PUT: u64 = 2;
    pub(crate) const DELETE: u64 = 3;

    #[inline]
    pub(crate) fn fold(digest: u64, with: u64) -> u64 {
        (digest ^ with).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29)
    }

    #[inline]
    pub(crate) fn mutation(digest: u64, kind: u64, key: &[u8], value: Option<&[u8]>) -> u64 {
        let digest = fold(fold(digest, kind | (key.len() as u64) << 8), xxh3_64(key));
        value.map_or(digest, |value| fold(digest, xxh3_64(value)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_has_its_golden_value_and_tells_order_and_kind() {
        let one = digest::mutation(0, digest::INSERT, b"a", Some(b"1"));
        let two = digest::mutation(one, digest::DELETE, b"a", None);
        assert_ne!(one, digest::mutation(0, digest::PUT, b"a", Some(b"1")));
        assert_ne!(
            two,
            digest::mutation(
                digest::mutation(0, digest::DELETE, b"a", None),
                digest::INSERT,
                b"a",
                Some(b"1")
            )
        );
        assert_eq!(digest::fold(two, 1), 204_947_836_165_703_719);
    }
}
