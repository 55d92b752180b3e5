//! Encodes commands, questions and answers, for the log and for other hosts.
//!
//! Numbers are varints, so small numbers take one byte. Decoded keys and values share the memory of the bytes that they
//! were read from, so a large value is not copied. `docs/FORMATS.md` describes the format under "Commands and answers".
//!
//! # Invariants
//! - Decoding never panics, and never allocates more than a small multiple of the input, plus a few KiB for each
//!   level of nesting.

mod request;
mod response;

use bytes::Bytes;
use z4_machine::ReplicaFault;
use z4_types::ByteReader;

use crate::pair::{KeyValuePair, LeaseId, Revision};

pub(crate) use response::encode_whole_range;
pub use response::{decode_answer, encode_answer};

/// How deeply transactions can be nested. If they are nested more deeply, they have too many operations anyway.
const DEPTH_MAX: usize = crate::request::TXN_OPERATIONS_MAX + 1;

/// Room for the numbers around a key or value, so that a buffer seldom grows for them alone.
pub(crate) const NUMBERS_BYTES: usize = 24;

/// The bytes cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("these bytes are not a {0} of the key-value store: they come from a newer z4, or are damaged")]
pub struct MalformedBytes(&'static str);

impl From<z4_types::MalformedBytes> for MalformedBytes {
    fn from(malformed: z4_types::MalformedBytes) -> Self {
        Self(malformed.0)
    }
}

impl From<MalformedBytes> for ReplicaFault {
    fn from(malformed: MalformedBytes) -> Self {
        Self::corrupt(malformed.to_string())
    }
}

/// Decodes varints, lists and pairs from the front of some bytes.
pub(crate) struct Decoder<'a> {
    /// All bytes. Keys and values share their memory.
    whole: &'a Bytes,
    reader: ByteReader<'a>,
    what: &'static str,
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(whole: &'a Bytes, what: &'static str) -> Self {
        Self { whole, reader: ByteReader::new(whole), what }
    }

    pub(crate) fn malformed(&self) -> MalformedBytes {
        MalformedBytes(self.what)
    }

    pub(crate) fn byte(&mut self) -> Result<u8, MalformedBytes> {
        Ok(self.reader.u8(self.what)?)
    }

    #[inline]
    pub(crate) fn number(&mut self) -> Result<u64, MalformedBytes> {
        let mut number = 0;
        for shift in (0..63).step_by(7) {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        // There is room for only one bit of the tenth byte.
        let last = self.byte()?;
        if last <= 1 { Ok(number | u64::from(last) << 63) } else { Err(self.malformed()) }
    }

    pub(crate) fn signed(&mut self) -> Result<i64, MalformedBytes> {
        let number = self.number()?;
        Ok((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
    }

    pub(crate) fn bytes(&mut self) -> Result<Bytes, MalformedBytes> {
        let length = self.length()?;
        Ok(self.whole.slice_ref(self.reader.bytes(length, self.what)?))
    }

    /// Reads the number of items that follow. Each of them takes at least one byte.
    pub(crate) fn length(&mut self) -> Result<usize, MalformedBytes> {
        let length = usize::try_from(self.number()?).map_err(|_| MalformedBytes(self.what))?;
        if length <= self.reader.rest().len() { Ok(length) } else { Err(MalformedBytes(self.what)) }
    }

    pub(crate) fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, MalformedBytes>,
    ) -> Result<Vec<T>, MalformedBytes> {
        // Decoded items can be larger than their bytes. So a long list grows with the items and not in advance.
        let mut left = self.length()?;
        let mut items = Vec::with_capacity(left.min(crate::request::TXN_OPERATIONS_MAX));
        while left > 0 {
            items.push(item(self)?);
            left -= 1;
        }
        Ok(items)
    }

    pub(crate) fn end(self) -> Result<(), MalformedBytes> {
        Ok(self.reader.end(self.what)?)
    }

    pub(crate) fn pair(&mut self) -> Result<KeyValuePair, MalformedBytes> {
        Ok(KeyValuePair { key: self.bytes()?, ..self.version()? })
    }

    /// Reads a pair without its key.
    pub(crate) fn version(&mut self) -> Result<KeyValuePair, MalformedBytes> {
        Ok(KeyValuePair {
            key: Bytes::new(),
            value: self.bytes()?,
            created: Revision(self.number()?),
            modified: Revision(self.number()?),
            version: self.number()?,
            lease: LeaseId(self.number()?),
        })
    }
}

/// Encodes values by adding them to the end of some bytes.
pub(crate) struct Encoder(pub(crate) Vec<u8>);

impl Default for Encoder {
    /// Returns a writer with room for a short message.
    fn default() -> Self {
        Self(Vec::with_capacity(64))
    }
}

impl Encoder {
    pub(crate) fn byte(&mut self, byte: u8) {
        self.0.push(byte);
    }

    pub(crate) fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number.to_le_bytes()[0] | 0x80);
            number >>= 7;
        }
        self.0.push(number.to_le_bytes()[0]);
    }

    pub(crate) fn signed(&mut self, number: i64) {
        self.number(((number << 1) ^ (number >> 63)).cast_unsigned());
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.0.reserve(bytes.len() + NUMBERS_BYTES);
        self.number(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    pub(crate) fn list<T>(&mut self, items: &[T], mut item: impl FnMut(&mut Self, &T)) {
        self.number(items.len() as u64);
        items.iter().for_each(|it| item(self, it));
    }

    pub(crate) fn pair(&mut self, pair: &KeyValuePair) {
        self.bytes(&pair.key);
        self.version(&pair.value, [pair.created.0, pair.modified.0, pair.version, pair.lease.0]);
    }

    /// Writes a pair without its key. The numbers are created, modified, version and lease.
    pub(crate) fn version(&mut self, value: &[u8], numbers: [u64; 4]) {
        self.bytes(value);
        numbers.iter().for_each(|number| self.number(*number));
    }
}

/// Packs several flags into one byte. The first flag is the lowest bit.
pub(crate) fn flags<const N: usize>(flags: [bool; N]) -> u8 {
    flags.iter().rev().fold(0, |byte, flag| byte << 1 | u8::from(*flag))
}

pub(crate) fn flag(flags: u8, at: u8) -> bool {
    flags >> at & 1 != 0
}
