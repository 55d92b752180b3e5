//! The events in the feed of changes: when each one is written, and its words.
//!
//! **This file is a format.** Every replica writes these words into its rows, and replicas compare digests of them. So
//! a release that rewords one would differ from its neighbours. New rows store a code and its values instead
//! (ADR-0040). The `Display` of roles, placements and so on is here too, because the events contain it.

use std::fmt;

use z4_types::{HostId, Millis, ShardId, cut};

use crate::buckets::{BucketMove, BucketTable};
use crate::changes::ChangeEvent;
use crate::host::{HostLiveness, HostRecord, HostStatus};
use crate::placement::{HostTags, LearnerRule, PlacementRules, show_tags};
use crate::registry::Registry;
use crate::role::ReplicaRole;
use crate::shard::{Replica, ShardRecord};
use crate::versions::FormatVersions;

/// The longest text of a change, bytes. A longer one is cut, so that a page of the feed has a bounded size.
const CHANGE_TEXT_BYTES_MAX: usize = 2 << 10;

/// Kinds and texts of changes.
type Descriptions<'a> = Vec<(&'a str, String)>;

impl Registry {
    /// Returns the changes that one command has made to `before`, at the wall time `time`. They have no user yet.
    #[must_use]
    pub fn changes_since(&self, before: &Self, time: Millis) -> Vec<ChangeEvent> {
        let mut changes = Vec::new();
        let mut add = |host: Option<&HostId>, shard: Option<ShardId>, found: Descriptions<'_>| {
            for (kind, mut text) in found {
                text.truncate(cut(&text, CHANGE_TEXT_BYTES_MAX).len());
                let sequence = before.sequence + changes.len() as u64 + 1;
                let (kind, host, user) = (kind.into(), host.cloned(), String::new());
                changes.push(ChangeEvent { sequence, time, kind, host, shard, text, user });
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
        let has_switched = self.is_replication_automatic != old.is_replication_automatic;
        if self.is_replication_automatic {
            // The default of a new cluster is nobody's change.
            if has_switched && !old.is_new() {
                found.push(("replication-set", "the number of voters follows the number of hosts".into()));
            }
        } else if has_switched || self.replication != old.replication {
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
        found.extend(self.alerts.changes_since(&old.alerts));
        found.extend(
            (self.note.number != old.note.number).then(|| (&*self.note.kind, self.note.text.clone())),
        );
        found
    }

    fn of_host(&self, old: Option<&HostRecord>, new: &HostRecord) -> Descriptions<'static> {
        let id = &new.id;
        let address = &new.address;

        // A removed host that comes back counts as a new one.
        let Some(old) = old.filter(|old| old.is_member() || !new.is_member()) else {
            return vec![("host-added", format!("host {id} at {address} was added"))];
        };

        let mut found = Descriptions::new();
        if new.status != old.status {
            found.push(("host-status", format!("host {id} is {}", new.status)));
        }

        // A new directory also changes what the host has announced. One event is enough for both.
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
                HostLiveness::Up => "host-returned",
                HostLiveness::Missing => "host-missing",
                HostLiveness::Lost => "host-lost",
            };
            found.push((kind, self.liveness_text(new)));
        }
        found
    }

    /// Returns the kind and the text for the feed of changes.
    fn recovery_since(&self, old: &Self) -> Option<(&'static str, String)> {
        let (floor, at) = (self.policies.floor, self.recovery.backed_up_at);
        Some(match () {
            () if floor != old.policies.floor => (
                "recovery-begun",
                format!("a rescue or restore has begun; tokens and etags continue above {floor}"),
            ),
            () if old.recovery.is_settling && !self.recovery.is_settling => {
                ("recovery-finished", "the rescue or restore has finished".into())
            }
            () if old.policies.is_held && !self.policies.is_held => {
                ("recovery-released", "deliveries and schedules go on".into())
            }
            () if at != old.recovery.backed_up_at => {
                ("backup-made", format!("a backup of the state at {} is complete", at.rfc3339()))
            }
            () => return None,
        })
    }

    fn upgrade_since(&self, old: &Self) -> Vec<(&'static str, String)> {
        let mut found = Vec::new();
        if self.upgrade.is_held != old.upgrade.is_held {
            found.push((
                "upgrade-held",
                format!("upgrades are {}held", if old.upgrade.is_held { "no longer " } else { "" }),
            ));
        }
        if !old.upgrade.wanted.covers(&self.upgrade.wanted) {
            found.push(("upgrade-finishing", format!("the cluster goes to version {}", self.upgrade.wanted)));
        }
        if !old.upgrade.current.covers(&self.upgrade.current) {
            found.push(("upgrade-finished", format!("the cluster has version {}", self.upgrade.current)));
        }
        found
    }

    pub(crate) fn liveness_text(&self, host: &HostRecord) -> String {
        let (id, grace) = (&host.id, self.grace_ms.div_ceil(1000));
        match host.liveness {
            HostLiveness::Up => format!("host {id} is back"),
            HostLiveness::Missing => {
                format!("host {id} is missing; its replicas are replaced after a grace of {grace} s")
            }
            HostLiveness::Lost => format!(
                "host {id} is lost: it has been missing for longer than the grace; start it or remove it"
            ),
        }
    }
}

impl BucketTable {
    /// Returns the kind and the text for the feed of changes, if a command has changed `old`.
    fn change_since(&self, old: &Self) -> Option<(&'static str, String)> {
        let say = |BucketMove { buckets, from, to, .. }, verb| {
            format!("buckets {buckets} {verb} from shard {from} to shard {to}")
        };
        Some(match (old.current, self.current) {
            _ if self == old => return None,
            (None, Some(begun)) => ("buckets-moving", say(begun, "are being copied")),
            (Some(ended), None) => ("buckets-moved", say(ended, "have moved")),
            (_, Some(current)) if !self.of(current.to).eq(old.of(current.to)) => {
                ("buckets-switched", say(current, "were switched"))
            }
            _ => {
                let count = self.ways().count();
                ("buckets-planned", format!("{count} buckets have to move to other shards"))
            }
        })
    }
}

fn of_shard(old: Option<&ShardRecord>, new: &ShardRecord) -> Descriptions<'static> {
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

fn of_replica(shard: &ShardRecord, old: Option<&Replica>, new: &Replica) -> Descriptions<'static> {
    let say = |kind, what: &str| (kind, about(shard, new, what));
    let Some(old) = old else { return vec![say("replica-added", &format!("was added as a {}", new.role))] };
    let mut found = Descriptions::new();
    if (new.role, &new.group) != (old.role, &old.group) {
        found.push(match new.role {
            ReplicaRole::Leaving => say("replica-leaving", "is leaving"),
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

fn about(shard: &ShardRecord, replica: &Replica, what: &str) -> String {
    format!("replica {} of {shard} on {} {what}", replica.id, replica.host)
}

impl fmt::Display for HostStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Active => "active",
            Self::Draining => "draining",
            Self::Standby => crate::host::STANDBY,
            Self::Learner => "learner",
            Self::Removed => "removed",
        })
    }
}

impl fmt::Display for ReplicaRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Leaving => "leaving",
        })
    }
}

impl fmt::Display for ShardRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard {} ({})", self.id, self.name)
    }
}

impl fmt::Display for PlacementRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let filter = |tags: &HostTags| if tags.is_empty() { "any host".into() } else { show_tags(tags) };
        let mut parts = Vec::new();
        parts.extend(self.voters.map(|voters| format!("voters {voters}")));
        parts.extend(self.spread.iter().map(|key| format!("spread {key}")));
        parts.extend(self.required.iter().map(|(key, value)| format!("require {key}={value}")));
        parts.extend(self.forbidden.iter().map(|(key, value)| format!("forbid {key}={value}")));
        for (name, LearnerRule { count, tags }) in &self.learners {
            parts.push(format!("learners {name}: {count} on {}", filter(tags)));
        }
        parts.extend(self.cover.iter().map(|tags| format!("cover {}", filter(tags))));
        parts.extend(self.pinned.iter().map(|(host, role)| format!("pin {role} on {host}")));
        parts.extend(self.avoided.iter().map(|host| format!("avoid {host}")));
        if parts.is_empty() { f.write_str("default") } else { f.write_str(&parts.join("; ")) }
    }
}

/// Shows the cluster version, and the machines that are past their first one: `2, locks 3`.
impl fmt::Display for FormatVersions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.number.max(1))?;
        self.machines
            .iter()
            .filter(|(_, version)| **version > 1)
            .try_for_each(|(kind, version)| write!(f, ", {kind} {version}"))
    }
}
