//! The rules that say where the replicas of one shard may be.
//!
//! A placement does not name the hosts of a shard. It describes them: "three voters in different zones, on hosts
//! with SSDs". The plan turns that into replicas, and does so again whenever hosts come, go or fail.
//!
//! ```
//! # use z4_registry::PlacementRules;
//! let placement = PlacementRules::new().voters(3).spread("zone").learners("asia", 2, &[("region", "asia")]);
//! assert_eq!(placement.to_string(), "voters 3; spread zone; learners asia: 2 on region=asia");
//! ```

use std::collections::{BTreeMap, BTreeSet};

use z4_types::HostId;

use crate::command::check;
use crate::limits::{PLACEMENT_BYTES_MAX, REPLICATION_MAX};
use crate::refusal::RegistryRefusal;
use crate::role::ReplicaRole;

/// The tag over which voters are spread if a placement names no other.
const ZONE: &str = "zone";

/// Tags of a host, such as `zone=a`. Used as a filter, they match the hosts that have all of them.
pub type HostTags = BTreeMap<String, String>;

/// Where the replicas of a shard may be. The default is the cluster's number of voters, on any hosts, in as many
/// different zones as possible.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlacementRules {
    /// How many voters the shard should have. None: the cluster's replication setting.
    pub voters: Option<u32>,
    /// The tag over whose values the voters are spread. This is strict: the shard rather has too few voters than a
    /// majority in one place. None: they are spread over `zone` as far as the hosts allow.
    pub spread: Option<String>,
    /// Tags that the host of a voter must have. Learners have filters of their own.
    pub required: HostTags,
    /// A host with one of these tags gets no replica.
    pub forbidden: BTreeSet<(String, String)>,
    /// Read replicas, by a name of your choice.
    pub learners: BTreeMap<String, LearnerRule>,
    /// Every host with these tags gets a replica, also if it joins later. Those that are not voters are learners.
    pub cover: Option<HostTags>,
    /// Hosts that get a voter or a learner in any case. Pinned voters count towards `voters`. While a pinned host is
    /// lost or drained, another one takes its voter.
    pub pinned: BTreeMap<HostId, ReplicaRole>,
    /// Hosts that have a replica only if the shard lacks a voter and no other host can take it.
    pub avoided: BTreeSet<HostId>,
}

/// A number of read replicas on hosts with certain tags.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LearnerRule {
    /// How many there should be.
    pub count: u32,
    /// The tags that their hosts must have.
    pub tags: HostTags,
}

impl PlacementRules {
    /// Returns the default placement.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the number of voters.
    #[must_use]
    pub fn voters(mut self, voters: u32) -> Self {
        self.voters = Some(voters);
        self
    }

    /// Spreads the voters over the values of a tag, so that no value has a majority of them.
    #[must_use]
    pub fn spread(mut self, key: impl Into<String>) -> Self {
        self.spread = Some(key.into());
        self
    }

    /// Allows voters only on hosts with this tag.
    #[must_use]
    pub fn require(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.required.insert(key.into(), value.into());
        self
    }

    /// Allows no replica on hosts with this tag.
    #[must_use]
    pub fn forbid(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.forbidden.insert((key.into(), value.into()));
        self
    }

    /// Adds `count` read replicas on hosts that have all of `tags`.
    #[must_use]
    pub fn learners(mut self, name: impl Into<String>, count: u32, tags: &[(&str, &str)]) -> Self {
        self.learners.insert(name.into(), LearnerRule { count, tags: owned(tags) });
        self
    }

    /// Puts a replica on every host that has all of `tags`. Without tags, that is every host.
    #[must_use]
    pub fn cover(mut self, tags: &[(&str, &str)]) -> Self {
        self.cover = Some(owned(tags));
        self
    }

    /// Puts one of the voters on this host.
    #[must_use]
    pub fn pin(mut self, host: impl Into<String>) -> Self {
        self.pinned.insert(HostId(host.into()), ReplicaRole::Voter);
        self
    }

    /// Puts a learner on this host.
    #[must_use]
    pub fn pin_learner(mut self, host: impl Into<String>) -> Self {
        self.pinned.insert(HostId(host.into()), ReplicaRole::Learner);
        self
    }

    /// Uses this host for a replica only as a last resort.
    #[must_use]
    pub fn avoid(mut self, host: impl Into<String>) -> Self {
        self.avoided.insert(HostId(host.into()));
        self
    }

    /// Checks that the placement is well formed and does not contradict itself.
    pub(crate) fn check(&self) -> Result<(), RegistryRefusal> {
        let invalid = |text: String| Err(RegistryRefusal::Invalid(text));
        if self.to_string().len() > PLACEMENT_BYTES_MAX {
            return invalid(format!(
                "a placement can have {PLACEMENT_BYTES_MAX} bytes; use fewer or shorter tags"
            ));
        }
        let voters = self.voters.unwrap_or(REPLICATION_MAX);
        if !(1..=REPLICATION_MAX).contains(&voters) {
            return invalid(format!(
                "a shard can have 1 to {REPLICATION_MAX} voters, not {voters}; use an odd number"
            ));
        }
        if self.pinned_voters() > voters as usize {
            return invalid(format!(
                "{} voters are pinned, but there can be only {voters}",
                self.pinned_voters()
            ));
        }
        for (host, role) in &self.pinned {
            if *role == ReplicaRole::Leaving || self.avoided.contains(host) {
                return invalid(format!("host {host} is both pinned and unwanted; choose one"));
            }
        }
        for (key, value) in &self.forbidden {
            check::tags(&[(key.clone(), value.clone())].into())?;
            if self.required.get(key) == Some(value) {
                return invalid(format!("the tag {key}={value} is both required and forbidden; choose one"));
            }
        }
        for (name, learners) in &self.learners {
            check::word("the name of learners", name).and(check::tags(&learners.tags))?;
            if learners.count == 0 {
                return invalid(format!("the number of learners {name:?} is 0; leave them out instead"));
            }
        }
        check::word("the tag to spread over", self.spread_key())?;
        self.cover.iter().chain([&self.required]).try_for_each(check::tags)
    }

    /// Returns the tag over which the voters are spread.
    pub(crate) fn spread_key(&self) -> &str {
        self.spread.as_deref().unwrap_or(ZONE)
    }

    pub(crate) fn pinned_voters(&self) -> usize {
        self.pinned.values().filter(|role| **role == ReplicaRole::Voter).count()
    }
}

/// Reads tags from a text like `zone=a,disk=ssd`. An empty text has no tags.
///
/// # Errors
/// `Invalid` if a tag is malformed, or if a key is used twice.
pub fn parse_tags(text: &str) -> Result<HostTags, RegistryRefusal> {
    let mut tags = HostTags::new();
    for tag in text.split(',').map(str::trim).filter(|tag| !tag.is_empty()) {
        let Some((key, value)) = tag.split_once('=') else {
            return Err(RegistryRefusal::Invalid(format!(
                "{tag:?} is not a tag: write key=value, as in zone=a"
            )));
        };
        if tags.insert(key.trim().into(), value.trim().into()).is_some() {
            return Err(RegistryRefusal::Invalid(format!(
                "the tag {key:?} is given twice; keep one of them"
            )));
        }
    }
    check::tags(&tags)?;
    Ok(tags)
}

/// Returns tags in the form that [`parse_tags`] reads.
pub(crate) fn show_tags(tags: &HostTags) -> String {
    tags.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

fn owned(tags: &[(&str, &str)]) -> HostTags {
    tags.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}
