//! What the base stores about a shard besides its rows. `docs/FORMATS.md`, "Base", "Tables", draws the bytes.

use z4_types::{Index, Reader, Term, put_long_bytes, put_u64};

/// The newest version of the metadata record that the database file has for each shard.
pub(crate) const RECORD_VERSION: u8 = 1;

/// Metadata of a shard: up to which log entry its rows contain all changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Meta {
    /// Index of the last log entry whose changes the rows contain; 0 for none.
    pub applied: Index,
    /// Term of the last log entry whose changes the rows contain.
    pub term: Term,
    /// Digest of all changes up to that entry. Replicas that have applied the same entries have the same digest.
    pub digest: u64,
    /// The members of the shard's Raft group, as the consensus crate encodes them. The store does not look inside.
    pub conf: Vec<u8>,
}

/// How many rows and bytes a shard has in the database file. Used for estimates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
}

/// Why a record cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Undecodable {
    Newer(u8),
    Malformed,
}

impl From<z4_types::Malformed> for Undecodable {
    fn from(_: z4_types::Malformed) -> Self {
        Self::Malformed
    }
}

pub(crate) fn encode_meta(meta: &Meta, size: Size) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(45 + meta.conf.len());
    bytes.push(RECORD_VERSION);
    for field in [meta.applied.0, meta.term.0, meta.digest, size.rows, size.bytes] {
        put_u64(&mut bytes, field);
    }
    put_long_bytes(&mut bytes, &meta.conf);
    bytes
}

pub(crate) fn decode_meta(bytes: &[u8]) -> Result<(Meta, Size), Undecodable> {
    let mut reader = Reader::new(body(bytes)?);
    let mut field = || reader.u64("meta");
    let (applied, term, digest, rows, bytes) = (field()?, field()?, field()?, field()?, field()?);
    let conf = reader.long_bytes("membership")?.to_vec();
    reader.end("meta")?;
    Ok((Meta { applied: Index(applied), term: Term(term), digest, conf }, Size { rows, bytes }))
}

fn body(bytes: &[u8]) -> Result<&[u8], Undecodable> {
    match bytes.split_first() {
        Some((&RECORD_VERSION, rest)) => Ok(rest),
        Some((&version, _)) if version > RECORD_VERSION => Err(Undecodable::Newer(version)),
        _ => Err(Undecodable::Malformed),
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
    fn a_meta_record_has_its_golden_bytes_and_reads_back() {
        let meta =
            Meta { applied: Index(0x0102), term: Term(3), digest: 0xA1B2_C3D4_E5F6_0718, conf: vec![7, 8] };
        let size = Size { rows: 5, bytes: 600 };
        let bytes = encode_meta(&meta, size);
        #[rustfmt::skip]
        let golden = [
            1,
            2, 1, 0, 0, 0, 0, 0, 0,
            3, 0, 0, 0, 0, 0, 0, 0,
            0x18, 0x07, 0xF6, 0xE5, 0xD4, 0xC3, 0xB2, 0xA1,
            5, 0, 0, 0, 0, 0, 0, 0,
            88, 2, 0, 0, 0, 0, 0, 0,
            2, 0, 0, 0, 7, 8,
        ];
        assert_eq!(bytes, golden);
        assert_eq!(decode_meta(&bytes), Ok((meta, size)));
    }

    #[test]
    fn a_newer_or_malformed_record_is_told_apart() {
        assert_eq!(decode_meta(&[2, 0]), Err(Undecodable::Newer(2)));
        assert_eq!(decode_meta(&[1, 0]), Err(Undecodable::Malformed));
        assert_eq!(decode_meta(&[]), Err(Undecodable::Malformed));
        let mut long = encode_meta(&Meta::default(), Size::default());
        long.push(0);
        assert_eq!(decode_meta(&long), Err(Undecodable::Malformed));
    }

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
