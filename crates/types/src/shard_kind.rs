//! The kind of a shard: which state machine its replicas run.

use std::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::limits::SHARD_KIND_BYTES_MAX;

/// The kind of a shard: the name of the state machine that it runs. A letter, then letters, digits and `-`, all
/// lower case, 1 to 32 bytes.
///
/// A host looks up by the kind which state machine it has to run. [`ShardKind::REGISTRY`] and [`ShardKind::TASKS`]
/// belong to z4. If you add a state machine, define a constant for its kind:
/// ```
/// # use z4_types::ShardKind;
/// const COUNTER: ShardKind = ShardKind::literal("counter");
/// assert_eq!(ShardKind::new("counter"), Ok(COUNTER));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardKind(
    /// The name, padded with zeros. So it can be copied without an allocation, and kinds are sorted like their
    /// names.
    [u8; SHARD_KIND_BYTES_MAX],
);

/// The error for a text that is not a valid name of a shard kind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid kind of shard: use a lower-case letter, then lower-case letters, digits and '-', at most \
     {SHARD_KIND_BYTES_MAX} characters"
)]
pub struct InvalidShardKind(String);

impl ShardKind {
    /// The kind of shard 0, which knows all hosts, all shards, and where their replicas are.
    pub const REGISTRY: Self = Self::literal("registry");
    /// The kind of shards that store queues and their tasks.
    pub const TASKS: Self = Self::literal("tasks");

    /// Returns `text` as a shard kind, if it is valid.
    ///
    /// # Errors
    /// If `text` is not a valid name.
    pub fn new(text: &str) -> Result<Self, InvalidShardKind> {
        Self::of(text.as_bytes()).ok_or_else(|| InvalidShardKind(text.into()))
    }

    /// Returns `text` as a shard kind. Use this for constants: if the text is not valid, the program does not
    /// compile.
    ///
    /// # Panics
    /// Panics if `text` is not valid.
    #[must_use]
    pub const fn literal(text: &'static str) -> Self {
        match Self::of(text.as_bytes()) {
            Some(kind) => kind,
            None => panic!("this is no kind of shard: see ShardKind"),
        }
    }

    const fn of(text: &[u8]) -> Option<Self> {
        if text.is_empty() || text.len() > SHARD_KIND_BYTES_MAX || !text[0].is_ascii_lowercase() {
            return None;
        }
        let (mut bytes, mut at) = ([0; SHARD_KIND_BYTES_MAX], 0);
        while at < text.len() {
            if !(text[at].is_ascii_lowercase() || text[at].is_ascii_digit() || text[at] == b'-') {
                return None;
            }
            bytes[at] = text[at];
            at += 1;
        }
        Some(Self(bytes))
    }

    /// Returns the name of the shard kind.
    #[must_use]
    pub fn as_str(&self) -> &str {
        let len = self.0.iter().position(|byte| *byte == 0).unwrap_or(self.0.len());
        std::str::from_utf8(&self.0[..len]).expect("a kind is ASCII")
    }
}

impl fmt::Display for ShardKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for ShardKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Serialize for ShardKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for ShardKind {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(&String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_short_plain_texts() {
        let longest = "k".repeat(SHARD_KIND_BYTES_MAX);
        for text in ["tasks", "kv", "lock-2", "a", &longest] {
            assert_eq!(ShardKind::new(text).expect("is one").as_str(), text);
        }
        for text in ["", "Tasks", "2nd", "-a", "a_b", "a b", "é", "a\0", &format!("{longest}k")] {
            assert_eq!(ShardKind::new(text), Err(InvalidShardKind(text.into())));
        }
        assert!(ShardKind::REGISTRY < ShardKind::TASKS);
        assert_eq!(format!("{:>6} {:?}", ShardKind::TASKS, ShardKind::TASKS), " tasks tasks");
    }
}
