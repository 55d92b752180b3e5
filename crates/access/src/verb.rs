//! What a call wants to do.

use std::fmt;

/// What a call wants to do. Its number is stored, so new ones go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verb {
    /// Create tasks.
    Push,
    /// Lease tasks with their payloads, and settle their leases.
    Consume,
    /// Read tasks without their payloads and results, queues, schedules and events. Read keys with their values.
    Read,
    /// See the payloads and results of the tasks that one can read.
    ReadPayloads,
    /// Change, cancel or purge tasks. Put or delete keys.
    Change,
    /// Change the settings of queues, groups, policies or schedules.
    Configure,
    /// See hosts, shards and metrics.
    Monitor,
    /// Change hosts, shards and replicas.
    Operate,
    /// Read the audit trail.
    Audit,
    /// See and change users and roles. Whoever may do that can get every other right.
    ManageUsers,
}

/// A set of verbs, with one bit for each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VerbSet(pub u32);

impl Verb {
    /// All verbs, in the order of their numbers.
    pub const ALL: [Self; 10] = [
        Self::Push,
        Self::Consume,
        Self::Read,
        Self::ReadPayloads,
        Self::Change,
        Self::Configure,
        Self::Monitor,
        Self::Operate,
        Self::Audit,
        Self::ManageUsers,
    ];

    /// Returns the name that people use, such as `read-payloads`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Push => "push",
            Self::Consume => "consume",
            Self::Read => "read",
            Self::ReadPayloads => "read-payloads",
            Self::Change => "change",
            Self::Configure => "configure",
            Self::Monitor => "monitor",
            Self::Operate => "operate",
            Self::Audit => "audit",
            Self::ManageUsers => "manage-users",
        }
    }

    /// Returns the verb with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|verb| verb.name() == name)
    }
}

impl VerbSet {
    /// Returns whether `verb` is in the set.
    #[must_use]
    pub fn contains(self, verb: Verb) -> bool {
        self.0 & 1 << verb as u32 != 0
    }

    /// Returns the verbs in the set.
    pub fn iter(self) -> impl Iterator<Item = Verb> {
        Verb::ALL.into_iter().filter(move |verb| self.contains(*verb))
    }
}

impl FromIterator<Verb> for VerbSet {
    fn from_iter<All: IntoIterator<Item = Verb>>(verbs: All) -> Self {
        Self(verbs.into_iter().fold(0, |bits, verb| bits | 1 << verb as u32))
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
