//! Blocks: a few sorted rows with a checksum, the unit in which the base is read and cached.
//!
//! The bytes that all keys of a block begin with are stored once. A table at the end says where each key and value
//! ends, so a key is found by binary search. `docs/FORMATS.md`, "Block", draws the bytes.
//!
//! On disk, a block can be wrapped in a compressed one. That has a checksum of its own, and claims to have no rows.

use std::cmp::Ordering;

use xxhash_rust::xxh3::xxh3_64_with_seed;
use z4_compress::{Compressor, decompress};
use z4_types::{put_len, put_u64};

/// Length of the last three fields: the length of the prefix, the number of rows, and the checksum.
const TRAILER_BYTES: usize = 16;
/// If keys and values are longer than this together, the numbers in the table have 32 bits instead of 16.
const NARROW_BYTES_MAX: usize = 0x7FFF;

/// What a block says about a key: its value, or `None` for a tombstone.
pub(crate) type Value<'v> = Option<&'v [u8]>;

/// A block whose checksum was verified.
pub(super) struct Block {
    bytes: Box<[u8]>,
    prefix: usize,
    rows: usize,
    /// Where the table begins, which is also where the last value ends.
    table: usize,
}

impl Block {
    /// Returns the block in `bytes`, or `None` if they are damaged or were written with another `seed`.
    pub(super) fn parse(bytes: Vec<u8>, seed: u64) -> Option<Self> {
        let (checked, check) = bytes.split_last_chunk::<8>()?;
        if xxh3_64_with_seed(checked, seed) != u64::from_le_bytes(*check) {
            return None;
        }
        let (rest, rows) = checked.split_last_chunk::<4>()?;
        if *rows == [0; 4] {
            return Self::parse(decompress(rest, u32::MAX as usize)?, seed);
        }

        let (rest, prefix) = rest.split_last_chunk::<4>()?;
        let (prefix, rows) = (u32::from_le_bytes(*prefix) as usize, u32::from_le_bytes(*rows) as usize);
        let narrow = rest.len().checked_sub(rows * 4)?;
        let table = if narrow <= NARROW_BYTES_MAX { narrow } else { narrow.checked_sub(rows * 4)? };
        (prefix <= table).then(|| Self { bytes: bytes.into(), prefix, rows, table })
    }

    /// Returns the length of a block with a single row, whose key is empty.
    pub(super) const fn bytes_for(value_bytes: usize) -> usize {
        value_bytes + 4 + TRAILER_BYTES
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn rows(&self) -> usize {
        self.rows
    }

    /// Returns a number of the table: where a key or a value ends, and whether it is marked as a tombstone.
    #[inline]
    fn end(&self, number: usize) -> (usize, bool) {
        let field = if self.table <= NARROW_BYTES_MAX {
            let at = self.table + number * 2;
            usize::from(u16::from_le_bytes([self.bytes[at], self.bytes[at + 1]]))
        } else {
            let at = self.table + number * 4;
            u32::from_le_bytes(self.bytes[at..at + 4].try_into().expect("four bytes")) as usize
        };
        (field >> 1, field & 1 != 0)
    }

    #[inline]
    fn suffix(&self, row: usize) -> &[u8] {
        let start = if row == 0 { self.prefix } else { self.end(row * 2 - 1).0 };
        &self.bytes[start..self.end(row * 2).0]
    }

    /// Replaces `key` by the key of a row.
    #[inline]
    pub(super) fn copy_key(&self, row: usize, key: &mut Vec<u8>) {
        key.clear();
        key.extend_from_slice(&self.bytes[..self.prefix]);
        key.extend_from_slice(self.suffix(row));
    }

    #[inline]
    pub(super) fn value(&self, row: usize) -> Value<'_> {
        let (end, is_tombstone) = self.end(row * 2 + 1);
        (!is_tombstone).then(|| &self.bytes[self.end(row * 2).0..end])
    }

    /// Returns a block that has only the row with `key`, if this one has it.
    pub(super) fn only(&self, key: &[u8]) -> Option<Self> {
        let (mut builder, mut bytes) = (BlockBuilder::default(), Vec::new());
        builder.push(key, self.value(self.search(key).ok()?));
        builder.finish(0, &mut bytes);
        Self::parse(bytes, 0)
    }

    /// Returns a block with the same values and empty keys. It cannot be searched.
    pub(super) fn without_keys(&self) -> Self {
        let (mut builder, mut bytes) = (BlockBuilder::default(), Vec::new());
        for row in 0..self.rows {
            builder.push(&[], self.value(row));
        }
        builder.finish(0, &mut bytes);
        Self::parse(bytes, 0).expect("was built just now")
    }

    /// Returns the row with `key`, or else the row before which it belongs, as `binary_search` of a slice does.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let prefix = &self.bytes[..self.prefix];
        let Some(suffix) = key.strip_prefix(prefix) else {
            return Err(if key < prefix { 0 } else { self.rows });
        };
        let (mut low, mut high) = (0, self.rows);
        while low < high {
            let middle = low.midpoint(high);
            match self.suffix(middle).cmp(suffix) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }
}

/// Collects the rows of the next block.
#[derive(Default)]
pub(super) struct BlockBuilder {
    /// Whole keys and values, one after the other.
    bytes: Vec<u8>,
    /// Where each row begins in `bytes`, the length of its key, and the length of its value.
    rows: Vec<(usize, usize, Option<usize>)>,
}

impl BlockBuilder {
    /// Adds a row. Keys must ascend.
    #[inline]
    pub(super) fn push(&mut self, key: &[u8], value: Value<'_>) {
        self.rows.push((self.bytes.len(), key.len(), value.map(<[u8]>::len)));
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value.unwrap_or_default());
    }

    pub(super) fn rows(&self) -> usize {
        self.rows.len()
    }

    /// Returns the length of all keys and values.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the key of the last row. There must be one.
    pub(super) fn last_key(&self) -> &[u8] {
        let (start, length, _) = self.rows[self.rows.len() - 1];
        &self.bytes[start..start + length]
    }

    /// Appends the block to `out`, and starts the next one. There must be a row.
    pub(super) fn finish(&mut self, seed: u64, out: &mut Vec<u8>) {
        let (begin, prefix) = (out.len(), shared_bytes(&self.bytes[..self.rows[0].1], self.last_key()));
        out.extend_from_slice(&self.bytes[..prefix]);
        for &(start, key, value) in &self.rows {
            out.extend_from_slice(&self.bytes[start + prefix..start + key + value.unwrap_or(0)]);
        }
        let (is_narrow, mut end) = (out.len() - begin <= NARROW_BYTES_MAX, prefix);
        for &(_, key, value) in &self.rows {
            let key_end = end + key - prefix;
            end = key_end + value.unwrap_or(0);
            for field in [key_end << 1, end << 1 | usize::from(value.is_none())] {
                if is_narrow {
                    out.extend_from_slice(&(field as u16).to_le_bytes())
                } else {
                    put_len(out, field)
                }
            }
        }
        put_len(out, prefix);
        put_len(out, self.rows.len());
        let check = xxh3_64_with_seed(&out[begin..], seed);
        put_u64(out, check);
        self.bytes.clear();
        self.rows.clear();
    }
}

/// Compresses the block in `out[begin..]`, if that saves enough space.
pub(super) fn compress(compressor: &mut Compressor, seed: u64, out: &mut Vec<u8>, begin: usize) {
    let Some(frame) = compressor.compress(&out[begin..]) else { return };
    out.truncate(begin);
    out.extend_from_slice(&frame);
    put_len(out, 0);
    let check = xxh3_64_with_seed(&out[begin..], seed);
    put_u64(out, check);
}

/// Returns the length of the longest prefix that two keys have in common.
#[inline]
pub(super) fn shared_bytes(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(rows: &[(&[u8], Value<'_>)]) -> Vec<u8> {
        let (mut builder, mut bytes) = (BlockBuilder::default(), Vec::new());
        rows.iter().for_each(|(key, value)| builder.push(key, *value));
        builder.finish(7, &mut bytes);
        bytes
    }

    #[test]
    fn a_block_has_its_golden_bytes_and_is_valid_only_with_its_seed() {
        let bytes = block(&[(b"key1", Some(b"one")), (b"key2", None)]);
        assert_eq!(&bytes[..24], b"key1one2\x08\0\x0E\0\x10\0\x11\0\x03\0\0\0\x02\0\0\0");
        assert_eq!(bytes[24..], xxh3_64_with_seed(&bytes[..24], 7).to_le_bytes());
        assert!(Block::parse(bytes.clone(), 8).is_none());
        let block = Block::parse(bytes, 7).expect("is valid");
        let found = [&b"a"[..], b"ke", b"key", b"key1", b"key10", b"key2", b"z"].map(|key| block.search(key));
        assert_eq!(found, [Err(0), Err(0), Err(0), Ok(0), Err(1), Ok(1), Err(2)]);
        assert_eq!([block.value(0), block.value(1)], [Some(&b"one"[..]), None]);
    }

    #[test]
    fn every_byte_of_a_compressed_block_is_checked() {
        let mut bytes = block(&[(b"key", Some(&[b'x'; 900]))]);
        compress(&mut Compressor::default(), 7, &mut bytes, 0);
        assert!(bytes.len() < 100);
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(Block::parse(damaged, 7).is_none());
        }
        assert!(Block::parse(bytes.clone(), 8).is_none());
        assert_eq!(Block::parse(bytes, 7).expect("is valid").value(0), Some(&[b'x'; 900][..]));
    }

    #[test]
    fn rows_are_read_back_at_every_length_around_the_limit_of_narrow_tables() {
        for length in NARROW_BYTES_MAX - 20..NARROW_BYTES_MAX + 20 {
            let value = vec![9; length];
            let block = Block::parse(block(&[(b"a", Some(&value)), (b"b", None)]), 7).expect("is valid");
            assert_eq!((block.value(0), block.value(1)), (Some(&value[..]), None));
            assert_eq!(block.search(b"b"), Ok(1));
        }
    }
}
