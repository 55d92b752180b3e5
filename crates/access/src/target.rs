//! What a role is about: some queues, some keys, some shards, or the cluster.

use crate::name_set::{NameSet, Range, beginning_with, only};
use crate::verb::{Verb, VerbSet};

/// What a role allows verbs on. A pattern is a name, or the beginning of names followed by `*`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum GrantTarget {
    /// The queues that match a pattern, with their tasks, schedules and events.
    Queues(String),
    /// A range of keys, as etcd writes it.
    Keys {
        /// The first key.
        key: Vec<u8>,
        /// The first key after the range. Empty for only `key`, and one zero byte for no end.
        end: Vec<u8>,
    },
    /// The shards whose names match a pattern.
    Shards(String),
    /// The cluster, with its hosts, its users and all its shards.
    Cluster,
}

/// A kind of [`GrantTarget`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TargetKind {
    /// Queues.
    Queues,
    /// Keys.
    Keys,
    /// Shards.
    Shards,
    /// The cluster.
    Cluster,
}

impl TargetKind {
    pub(crate) const ALL: [Self; 4] = [Self::Queues, Self::Keys, Self::Shards, Self::Cluster];

    /// Returns the verbs that mean something here.
    #[must_use]
    pub fn verbs(self) -> VerbSet {
        use Verb::{
            Audit, Change, Configure, Consume, ManageUsers, Monitor, Operate, Push, Read, ReadPayloads,
        };
        let verbs: &[Verb] = match self {
            Self::Queues => &[Push, Consume, Read, ReadPayloads, Change, Configure],
            Self::Keys => &[Read, Change],
            Self::Shards => &[Monitor, Operate],
            Self::Cluster => &[Monitor, Operate, Audit, ManageUsers],
        };
        verbs.iter().copied().collect()
    }
}

impl GrantTarget {
    /// Returns the target of all keys that begin with `prefix`.
    #[must_use]
    pub fn key_prefix(prefix: &[u8]) -> Self {
        let (key, end) = beginning_with(prefix);
        Self::Keys { key: if key.is_empty() { vec![0] } else { key }, end: end.unwrap_or(vec![0]) }
    }

    /// Returns the kind of the target.
    #[must_use]
    pub fn realm(&self) -> TargetKind {
        match self {
            Self::Queues(_) => TargetKind::Queues,
            Self::Keys { .. } => TargetKind::Keys,
            Self::Shards(_) => TargetKind::Shards,
            Self::Cluster => TargetKind::Cluster,
        }
    }

    /// Returns the names in `realm` that belong to the target.
    #[must_use]
    pub fn names(&self, realm: TargetKind) -> NameSet {
        self.range(realm).into_iter().collect()
    }

    pub(crate) fn range(&self, realm: TargetKind) -> Option<Range> {
        Some(match (self, realm) {
            (Self::Queues(pattern), TargetKind::Queues) | (Self::Shards(pattern), TargetKind::Shards) => {
                pattern
                    .strip_suffix('*')
                    .map_or_else(|| only(pattern.as_bytes()), |prefix| beginning_with(prefix.as_bytes()))
            }
            (Self::Keys { key, end }, TargetKind::Keys) => keys(key, end),
            (Self::Cluster, TargetKind::Cluster | TargetKind::Shards) => beginning_with(&[]),
            _ => return None,
        })
    }
}

/// Converts a range of keys as etcd writes it.
pub(crate) fn keys(key: &[u8], end: &[u8]) -> Range {
    let (from, to) = match end {
        [] => only(key),
        [0] => (key.into(), None),
        end => (key.into(), Some(end.into())),
    };
    // No key is empty, so a range from the first possible key is the same as one from the beginning.
    (if from == [0] { Vec::new() } else { from }, to)
}
