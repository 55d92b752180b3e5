//! Plans a rescue: chooses the copy that each shard continues from after hosts are lost for good (ADR-0038).
//!
//! The plan depends only on what the surviving hosts have. So a rescue that was interrupted is simply planned again,
//! and shards that have a majority by then are left alone.
//!
//! # Not here
//! - Asking the hosts, and carrying out the plan: `recovery/rescue.rs` in `z4-service`, and the simulator.
//!
//! Sources: "loss of quorum recovery" in CockroachDB, and "online unsafe recovery" in TiKV.

use serde::{Deserialize, Serialize};
use z4_multiraft::{ReplicaCondition, ReplicaStatus};
use z4_registry::SurvivingReplicas;
use z4_store::TermHistory;
use z4_types::{ByteReader, HostId, Index, Millis, PlantedBug, ShardId};

/// A replica on a surviving host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SurvivingReplica {
    /// Its host.
    pub host: HostId,
    /// Its shard.
    pub shard: ShardId,
    /// Its id.
    pub replica: u64,
    /// The term and the index of the last entry of its log.
    pub end: (u64, Index),
    /// The wall time of the last command that it has applied, or 0.
    pub changed_at: Millis,
    /// Damage that is not repaired, or a difference from other replicas.
    pub trouble: Option<String>,
    applied: Index,
    /// The voters that it knows, and during a change also the former ones.
    voters: [Vec<u64>; 2],
    history: Vec<u8>,
    is_stuck: bool,
    is_working: bool,
}

/// What a rescue does with a shard.
#[derive(Debug, Clone)]
pub enum RescueAction {
    /// Nothing, because it has a majority.
    Intact,
    /// The first of these becomes the only voter, and the others follow it. What it does not have is lost.
    Continues(Vec<SurvivingReplica>),
    /// Its copies differ. The operator must give up the hosts of one side.
    Forked,
    /// It has no copy that works, so it can only begin again.
    Lost,
}

/// What a surviving host sees of one that is said to be lost. Of several sightings, the greatest counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reachability {
    /// It cannot be asked, for this reason. So it may well be running.
    Unknown(String),
    /// Its machine says that nothing listens at its port.
    Stopped,
    /// It runs with empty directories.
    Empty,
    /// It runs with its data.
    Running,
}

impl SurvivingReplica {
    /// Describes the replicas of `host`.
    pub fn all(host: &HostId, driver: &mut z4_multiraft::Driver<crate::HostMachine>) -> Vec<Self> {
        let times = driver.applied_times().map(|time| time.wall);
        let describe = |(status, changed_at): (ReplicaStatus, Millis)| {
            let mut history = Vec::new();
            status.history.put(&mut history);
            Self {
                host: host.clone(),
                shard: status.shard,
                replica: status.replica,
                end: (status.last_term.0, status.last),
                changed_at,
                trouble: status.trouble,
                applied: status.applied,
                voters: [status.membership.voters, status.membership.voters_outgoing],
                history,
                is_stuck: status.condition == ReplicaCondition::Stuck,
                is_working: status.condition == ReplicaCondition::Working,
            }
        };
        driver.status().into_iter().zip(times).map(describe).collect()
    }

    /// Returns whether the replica has data, and has lost none of it.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.applied > Index(0) && self.is_working && self.trouble.is_none()
    }

    /// Returns whether a rescue could recover the shard from this replica.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        self.applied > Index(0) && !self.is_stuck
    }

    fn history(&self) -> TermHistory {
        TermHistory::take(&mut ByteReader::new(&self.history)).unwrap_or_default()
    }
}

impl RescueAction {
    /// Decides what happens to a shard, given all its surviving replicas.
    #[must_use]
    pub fn of(copies: &[SurvivingReplica]) -> Self {
        let usable = copies.iter().filter(|copy| copy.is_usable());
        let Some(newest) = usable.max_by_key(|copy| copy.applied) else { return Self::Lost };
        if copies.iter().any(|one| copies.iter().any(|other| one.history().fork(&other.history()).is_some()))
        {
            return Self::Forked;
        }
        let works = |id: &&u64| copies.iter().any(|copy| copy.replica == **id && copy.is_working);
        if newest
            .voters
            .iter()
            .all(|voters| voters.is_empty() || 2 * voters.iter().filter(works).count() > voters.len())
        {
            return Self::Intact;
        }
        Self::from_best(copies)
    }

    /// Continues from the longest log, even if the shard has a majority.
    #[must_use]
    pub fn from_best(copies: &[SurvivingReplica]) -> Self {
        let usable = || copies.iter().filter(|copy| copy.is_usable());
        let best = match PlantedBug::RescueTakesAnyCopy.is_on() {
            true => usable().next(),
            false => usable().max_by_key(|copy| (copy.end, copy.trouble.is_none())),
        };
        let Some(best) = best else { return Self::Lost };
        // One that is ahead but stuck would never take the entries of the others.
        let follows = |copy: &&SurvivingReplica| copy.replica != best.replica && copy.end <= best.end;
        Self::Continues([best].into_iter().chain(copies.iter().filter(follows)).cloned().collect())
    }

    /// Returns what the registry must know about `shard`, if anything.
    #[must_use]
    pub fn survivors(&self, shard: ShardId) -> Option<SurvivingReplicas> {
        match self {
            Self::Intact | Self::Forked => None,
            Self::Continues(copies) => {
                Some(SurvivingReplicas { shard, replicas: copies.iter().map(|copy| copy.replica).collect() })
            }
            Self::Lost => Some(SurvivingReplicas { shard, replicas: Vec::new() }),
        }
    }
}
