//! The labels of a delivered task, which stay encoded until a door needs them.
//!
//! Decoding costs two allocations per label. A shard runs on a single thread, so we leave that work to the doors, which
//! run on many.

use serde::ser::SerializeSeq as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use z4_types::{ByteReader, put_long_text};

/// Pairs of names and values, sorted by name. Between hosts, they have the format of a `Vec<(String, String)>`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EncodedLabels {
    /// Each name and each value with its length, as in a body row. Invariant: has `count` pairs of UTF-8 texts.
    bytes: Box<[u8]>,
    count: u32,
}

impl EncodedLabels {
    /// Copies labels that were validated when their task was read.
    pub(crate) fn copy(bytes: &[u8], count: u32) -> Self {
        Self { bytes: bytes.into(), count }
    }

    /// Returns the number of labels.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count as usize
    }

    /// Returns the length of all names and values, in bytes.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        self.bytes.len() - self.count() * 2 * size_of::<u32>()
    }

    /// Returns the value of a label.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        let (_, value) = raw_pairs(&self.bytes, self.count).find(|(other, _)| *other == name.as_bytes())?;
        Some(text(value))
    }

    /// Returns the task's type, if it has one.
    #[must_use]
    pub fn task_type(&self) -> Option<&str> {
        self.get(z4_types::TYPE_LABEL)
    }

    /// Returns the names and values in order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        raw_pairs(&self.bytes, self.count).map(|(name, value)| (text(name), text(value)))
    }

    /// Returns a decoded copy.
    #[must_use]
    pub fn to_vec(&self) -> Vec<(String, String)> {
        self.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }
}

/// Returns the first `count` names and values in encoded labels, which must have that many.
#[inline]
pub(crate) fn raw_pairs(bytes: &[u8], count: u32) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut reader = ByteReader::new(bytes);
    let mut next =
        move || reader.u32("").and_then(|len| reader.bytes(len as usize, "")).expect("was validated");
    (0..count).map(move |_| (next(), next()))
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("was validated")
}

impl From<&[(String, String)]> for EncodedLabels {
    fn from(labels: &[(String, String)]) -> Self {
        let mut bytes = Vec::new();
        for (name, value) in labels {
            put_long_text(&mut bytes, name);
            put_long_text(&mut bytes, value);
        }
        Self { bytes: bytes.into(), count: labels.len() as u32 }
    }
}

impl Serialize for EncodedLabels {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut pairs = serializer.serialize_seq(Some(self.count()))?;
        self.iter().try_for_each(|pair| pairs.serialize_element(&pair))?;
        pairs.end()
    }
}

impl<'de> Deserialize<'de> for EncodedLabels {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Vec::<(String, String)>::deserialize(deserializer)?.as_slice().into())
    }
}
