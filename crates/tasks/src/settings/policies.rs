//! Policies: settings for all queues whose names match a pattern.
//!
//! A pattern is the name of a queue, or a prefix that ends in `*`. The pattern `acme/*` matches every queue below
//! `acme`, at any depth, and `*` matches all queues. Only a few patterns can match a given name: `acme/mail/slow`
//! is matched by itself, `acme/mail/*`, `acme/*` and `*`. So these are looked up, and the cost does not depend on
//! the number of policies.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{EffectiveSettings, QueueSettings};
use crate::codec::{ByteReader, MalformedBytes, put_len, put_long_text, put_u64};

/// The policies of a cluster: settings for all queues whose names match a pattern. Every shard has a copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policies {
    /// Increases with every change of the policies, so that old ones never replace newer ones. 0: no policies were
    /// ever set.
    pub version: u64,
    /// The settings of each policy, by the pattern that the names of queues must match.
    pub list: BTreeMap<String, QueueSettings>,
    /// Tokens and etags are above this number. A rescue or a restore raises it.
    pub floor: u64,
    /// Whether nothing is delivered and no schedule fires, as after a restore.
    pub is_held: bool,
    /// How many bytes of recent tasks the shard may keep. Cluster version 1 keeps none.
    pub recent_bytes: u64,
}

const IS_HELD: u8 = 1;
const HAS_RECENT_BYTES: u8 = 2;

impl Policies {
    /// Returns whether a shard that has `known` needs these. Its share of the recent tasks changes without a new
    /// version.
    #[must_use]
    pub fn replace(&self, known: &Self) -> bool {
        let has_new_share = self.recent_bytes > 0 && self.recent_bytes != known.recent_bytes;
        self.version > known.version || (self.version == known.version && has_new_share)
    }

    /// Returns the policies that match the name of a queue, the most specific one first.
    pub fn matching<'p>(&'p self, name: &'p str) -> impl Iterator<Item = (&'p str, &'p QueueSettings)> {
        let levels = name.rmatch_indices('/').map(|(at, _)| at + 1).chain([0]);
        let below = levels.map(|end| format!("{}*", &name[..end]));
        std::iter::once(name.to_owned())
            .chain(below)
            .filter_map(|pattern| self.list.get_key_value(&pattern))
            .map(|(pattern, settings)| (pattern.as_str(), settings))
    }

    /// Returns the settings that apply to the queue `name`. `own` are the settings that somebody has made for the
    /// queue itself.
    #[must_use]
    pub fn resolve(&self, name: &str, own: Option<&QueueSettings>) -> EffectiveSettings {
        let mut settings = own.cloned().unwrap_or_default();
        for (_, weaker) in self.matching(name) {
            settings.fill_from(weaker);
        }
        settings.into()
    }

    /// Appends the encoded policies (`docs/FORMATS.md`, "Log entry": set policies).
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_u64(out, self.version);
        put_u64(out, self.floor);
        let bit = |is_set, bit| if is_set { bit } else { 0 };
        out.push(bit(self.is_held, IS_HELD) | bit(self.recent_bytes > 0, HAS_RECENT_BYTES));
        if self.recent_bytes > 0 {
            put_u64(out, self.recent_bytes);
        }
        put_len(out, self.list.len());
        for (pattern, settings) in &self.list {
            put_long_text(out, pattern);
            settings.put(out);
        }
    }

    /// Reads encoded policies.
    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let version = reader.u64("policies version")?;
        let floor = reader.u64("floor")?;
        let flags = reader.u8("policies flags")?;
        let recent_bytes = if flags & HAS_RECENT_BYTES != 0 { reader.u64("recent bytes")? } else { 0 };

        let mut list = BTreeMap::new();
        for _ in 0..reader.u32("policies count")? {
            let pattern = reader.long_text("policy pattern")?.to_owned();
            list.insert(pattern, QueueSettings::read(reader)?);
        }
        Ok(Self { version, list, floor, is_held: flags & IS_HELD != 0, recent_bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policies(patterns: &[(&str, u32)]) -> Policies {
        let settings = |max| QueueSettings { max_attempts: Some(max), ..QueueSettings::default() };
        let list = patterns.iter().map(|(pattern, max)| ((*pattern).to_owned(), settings(*max)));
        Policies { version: 1, list: list.collect(), ..Policies::default() }
    }

    #[test]
    fn the_longest_literal_part_is_most_specific() {
        let policies =
            policies(&[("*", 1), ("acme/*", 2), ("acme/mail/*", 3), ("acme/mail", 4), ("acme/m*", 5)]);
        let matching = |name| policies.matching(name).map(|(pattern, _)| pattern).collect::<Vec<_>>();
        assert_eq!(matching("acme/mail"), ["acme/mail", "acme/*", "*"]);
        assert_eq!(matching("acme/mail/slow"), ["acme/mail/*", "acme/*", "*"]);
        assert_eq!(matching("acme"), ["*"], "a level below is meant, not the level itself");
        assert_eq!(matching("/"), ["*"]);
        assert_eq!(policies.resolve("acme/mail/slow", None).max_attempts, 3);
    }

    #[test]
    fn each_field_is_looked_for_on_its_own() {
        let mut policies = policies(&[("*", 1)]);
        let events = QueueSettings { events: Some(9), ..QueueSettings::default() };
        policies.list.insert("acme/*".into(), events);
        let own = QueueSettings { group_weight: Some(5), ..QueueSettings::default() };
        let effective = policies.resolve("acme/x", Some(&own));
        assert_eq!((effective.group_weight, effective.events, effective.max_attempts), (5, 9, 1));
    }
}
