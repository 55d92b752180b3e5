//! The feed of changes: what each command has changed in the registry, as numbered events.
//!
//! Commands do not describe their own changes. A command can have consequences that it knows nothing about: removing
//! a host moves replicas. So the registry before the command is compared with the one after it. All replicas of shard
//! 0 get the same events with the same numbers, and a reader can continue on any host.
//!
//! # Not here
//! - Storing and following the events: `z4-host`.
//! - Measured loads. They change all the time and would push everything else out of the feed.
//! - The claims of leaders. They only prepare changes of members, which have their own events.

use z4_types::{HostId, Millis, ShardId, cut};

use crate::host::{Host, Liveness};
use crate::placement::show_tags;
use crate::registry::Registry;
use crate::role::Role;
use crate::shard::{Replica, Shard};

/// The longest text of a change, bytes. A longer one is cut, so that a page of the feed has a bounded size.
const CHANGE_TEXT_BYTES_MAX: usize = 2 << 10;

/// One change of the registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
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

impl Change {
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

/// Kinds and texts of changes.
type Descriptions<'a> = Vec<(&'a str, String)>;

impl Registry {
    /// Returns the changes that one command has made to `before`, at the wall time `time`. They have no user yet.
    #[must_use]
    pub fn changes_since(&self, before: &Self, time: Millis) -> Vec<Change> {
        let mut changes = Vec::new();
        let mut add = |host: Option<&HostId>, shard: Option<ShardId>, found: Descriptions<'_>| {
            for (kind, mut text) in found {
                text.truncate(cut(&text, CHANGE_TEXT_BYTES_MAX).len());
                let sequence = before.sequence + changes.len() as u64 + 1;
                let (kind, host, user) = (kind.into(), host.cloned(), String::new());
                changes.push(Change { sequence, time, kind, host, shard, text, user });
            }
        };
        add(None, None, self.of_cluster(before));
        for host in &self.hosts {
            add(Some(&host.id), None, self.of_host(before.host(&host.id), host));
        }
        for id in self.shards.changed_since(&before.shards) {
            let Some(new) = self.shard(id) else {
                add(None, Some(id), vec![("shard-deleted", format!("{} was deleted", before.shards[id]))]);
                continue;
            };
            add(None, Some(id), of_shard(before.shard(id), new));
            let old = before.replicas_of(id);
            for gone in old.iter().filter(|old| new.replicas.iter().all(|each| each.id != old.id)) {
                add(Some(&gone.host), Some(id), vec![("replica-removed", about(new, gone, "was removed"))]);
            }
            for replica in &new.replicas {
                let old = old.iter().find(|old| old.id == replica.id);
                add(Some(&replica.host), Some(id), of_replica(new, old, replica));
            }
        }
        changes
    }

    fn of_cluster(&self, old: &Self) -> Descriptions<'_> {
        let mut found = Descriptions::new();
        if self.replication != old.replication {
            found.push(("replication-set", format!("shards have {} voters by default", self.replication)));
        }
        if self.grace_ms != old.grace_ms {
            found.push((
                "grace-set",
                format!("the grace for missing hosts is {} s", self.grace_ms.div_ceil(1000)),
            ));
        }
        if self.policies.version != old.policies.version {
            let (now, then) = (&self.policies.list, &old.policies.list);
            for pattern in now.keys().filter(|pattern| now.get(*pattern) != then.get(*pattern)) {
                found.push(("policy-set", format!("the policy for {pattern} was set")));
            }
            for pattern in then.keys().filter(|pattern| !now.contains_key(*pattern)) {
                found.push(("policy-deleted", format!("the policy for {pattern} was deleted")));
            }
        }
        for ended in old.invited.iter().filter(|each| !self.invited.contains(each)) {
            found.push(("invitation-ended", format!("the invitation for {} has ended", ended.address)));
        }
        for new in self.invited.iter().filter(|each| !old.invited.contains(each)) {
            found.push(("host-invited", format!("the host at {} may join", new.address)));
        }
        found.extend(self.recovery_since(old));
        found.extend(self.upgrade_since(old));
        found.extend(self.buckets.change_since(&old.buckets));
        found.extend(self.access.changes_since(&old.access));
        found.extend(
            (self.note.number != old.note.number).then(|| (&*self.note.kind, self.note.text.clone())),
        );
        found
    }

    fn of_host(&self, old: Option<&Host>, new: &Host) -> Descriptions<'static> {
        let (id, address) = (&new.id, &new.address);
        let Some(old) = old.filter(|old| old.is_member() || !new.is_member()) else {
            return vec![("host-added", format!("host {id} at {address} was added"))];
        };
        let mut found = Descriptions::new();
        if new.status != old.status {
            found.push(("host-status", format!("host {id} is {}", new.status)));
        }
        if new.former != old.former {
            found.push(("host-replaced", format!("host {id} has a new data directory")));
        } else if (new.instance, new.announced, address, &new.doors, &new.kinds)
            != (old.instance, old.announced, &old.address, &old.doors, &old.kinds)
        {
            let kinds: String = new.kinds.iter().flat_map(|kind| [", ", kind.as_str()]).collect();
            found.push(("host-announced", format!("host {id} is at {address} and runs tasks{kinds}")));
        }
        if (&new.tags, new.tagged_by_operator) != (&old.tags, old.tagged_by_operator) {
            let tags = if new.tags.is_empty() {
                "no tags".into()
            } else {
                format!("the tags {}", show_tags(&new.tags))
            };
            found.push(("host-tagged", format!("host {id} has {tags}")));
        }
        if new.secured != old.secured {
            found.push((
                "host-secured",
                format!("host {id} is {}secured", if new.secured { "" } else { "no longer " }),
            ));
        }
        if new.liveness != old.liveness {
            let kind = match new.liveness {
                Liveness::Up => "host-returned",
                Liveness::Missing => "host-missing",
                Liveness::Lost => "host-lost",
            };
            found.push((kind, self.liveness_text(new)));
        }
        found
    }
}

fn of_shard(old: Option<&Shard>, new: &Shard) -> Descriptions<'static> {
    let Some(old) = old else {
        return vec![(
            "shard-created",
            format!("{new} of kind {} was created; placement: {}", new.kind, new.rules()),
        )];
    };
    let mut found = Descriptions::new();
    if (&new.placement, &new.adjusted) != (&old.placement, &old.adjusted) {
        found.push(("shard-updated", format!("{new} has a new placement: {}", new.rules())));
    }
    if new.preferred_leader != old.preferred_leader {
        let preferred = new.replicas.iter().find(|replica| Some(replica.id) == new.preferred_leader);
        let host = preferred.map_or("any voter", |replica| &replica.host.0);
        found.push(("shard-updated", format!("{new} should be led by {host}")));
    }
    if let Some(index) = new.failed_at().filter(|index| old.failed_at() != Some(*index)) {
        found.push(("shard-failed", format!("all replicas of {new} failed at entry {index}")));
    }
    found
}

fn of_replica(shard: &Shard, old: Option<&Replica>, new: &Replica) -> Descriptions<'static> {
    let say = |kind, what: &str| (kind, about(shard, new, what));
    let Some(old) = old else { return vec![say("replica-added", &format!("was added as a {}", new.role))] };
    let mut found = Descriptions::new();
    if (new.role, &new.group) != (old.role, &old.group) {
        found.push(match new.role {
            Role::Leaving => say("replica-leaving", "is leaving"),
            role => say("replica-role", &format!("should become a {role}")),
        });
    }
    if new.observed != old.observed {
        let what = new.observed.map_or("is no longer a member".into(), |role| format!("is a {role} now"));
        found.push(say("replica-observed", &what));
    }
    if new.stopped != old.stopped {
        found.push(match &new.stopped {
            Some(stop) => say("replica-stopped", &format!("stopped at entry {}: {}", stop.index, stop.text)),
            None => say("replica-resumed", "runs again"),
        });
    }
    found
}

fn about(shard: &Shard, replica: &Replica, what: &str) -> String {
    format!("replica {} of {shard} on {} {what}", replica.id, replica.host)
}
