//! The feed of changes: what each command has changed in the registry, as numbered events.
//!
//! Commands do not describe their own changes. A command can have consequences that it knows nothing about: removing
//! a host moves replicas. So the registry before the command is compared with the one after it. All replicas of shard
//! 0 get the same events with the same numbers, and a reader can continue on any host.
//!
//! # Not here
//! - Finding and wording the events: `stored_texts.rs`.
//! - Storing and following the events: `z4-host`.
//! - Measured loads. They change all the time and would push everything else out of the feed.
//! - The claims of leaders. They only prepare changes of members, which have their own events.

use z4_types::{HostId, Millis, ShardId};

/// One change of the registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeEvent {
    /// The number of the change. The first one has 1, and there are no gaps.
    pub sequence: u64,
    /// The wall time at which the command was proposed.
    pub time: Millis,
    /// What has happened, for programs: `host-missing`, `shard-created`, … `docs/FORMATS.md` lists all kinds.
    pub kind: String,
    /// The host that the change is about, if any.
    pub host: Option<HostId>,
    /// The shard that the change is about, if any.
    pub shard: Option<ShardId>,
    /// What has happened, for people.
    pub text: String,
    /// The user whose command has caused the change. Empty if z4 has made it by itself.
    pub user: String,
}

impl ChangeEvent {
    /// Returns whether the change is only about hosts, shards and replicas. The others name queues and users.
    #[must_use]
    pub fn is_about_placement(&self) -> bool {
        let subject = self.kind.split('-').next().unwrap_or_default();
        [
            "host",
            "shard",
            "replica",
            "replication",
            "grace",
            "invitation",
            "buckets",
            "damage",
            "recovery",
            "backup",
            "upgrade",
        ]
        .contains(&subject)
    }
}
